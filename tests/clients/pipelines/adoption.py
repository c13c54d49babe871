"""Takes a Kafka cluster to Corelog and back, while the same clients keep running. streams/Adoption.java has those in Java."""

import argparse
import signal
import subprocess
import threading
import time
from collections import Counter

from confluent_kafka import Consumer, ElectionType, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from harness import CACHE, CORELOG, JAVA, Failure, Node, Process, free_port, run_scenario, wait_until

BROKERS = [1, 2, 3]
LOGIN = "org.apache.kafka.common.security.plain.PlainLoginModule required username=admin password=admin-secret user_admin=admin-secret;"
STARTED = time.monotonic()


def passed(label):
    print(f"ok      {label} ({time.monotonic() - STARTED:.0f} s)", flush=True)


def check(label, found, expected):
    if found != expected:
        raise Failure(f"{label}: expected {str(expected)[:3000]}, found {str(found)[:3000]}")
    passed(label)


class Cluster:
    """Three brokers with two log directories each. Either they form a dynamic quorum, or a fourth node is a static one."""

    def __init__(self, directory, options):
        self.directory = directory
        self.version = options.kafka
        self.kafka = [*JAVA, "-Xmx512m", "-cp", f"{CACHE}/{'jars' if options.kafka == '4.4' else 'kafka-' + options.kafka}/*"]
        self.ids = [*BROKERS, 4] if options.separate_controller else BROKERS
        self.running = {}

        clients = {node: f"127.0.0.1:{free_port()}" for node in BROKERS}
        voters = {node: f"127.0.0.1:{free_port()}" for node in ([4] if options.separate_controller else BROKERS)}
        self.bootstrap = ",".join(clients.values())
        if options.separate_controller:
            quorum = f"controller.quorum.voters=4@{voters[4]}"
            formatting = []
        else:
            quorum = f"controller.quorum.bootstrap.servers={','.join(voters.values())}"
            formatting = ["--initial-controllers", ",".join(f"{node}@{at}:node{node}{'A' * 17}" for node, at in voters.items())]

        for node in self.ids:
            roles = {"broker": ("CLIENT", clients.get(node)), "controller": ("CONTROLLER", voters.get(node))}
            roles = {role: f"{name}://{address}" for role, (name, address) in roles.items() if address}
            self.config(node).write_text(f"""\
process.roles={",".join(roles)}
node.id={node}
{quorum}
listeners={",".join(roles.values())}
advertised.listeners={",".join(roles.values())}
listener.security.protocol.map=CLIENT:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT
inter.broker.listener.name=CLIENT
controller.listener.names=CONTROLLER
sasl.mechanism.inter.broker.protocol=PLAIN
sasl.mechanism.controller.protocol=PLAIN
listener.name.client.sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256
listener.name.controller.sasl.enabled.mechanisms=PLAIN
listener.name.client.plain.sasl.jaas.config={LOGIN}
listener.name.controller.plain.sasl.jaas.config={LOGIN}
listener.name.client.scram-sha-256.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:admin
log.dirs={directory}/node-{node}a,{directory}/node-{node}b
log.cleaner.dedupe.buffer.size=4000000
default.replication.factor=3
min.insync.replicas={2 if node in BROKERS or options.kafka != "3.9" else 1}
offsets.topic.num.partitions=3
transaction.state.log.num.partitions=3
share.coordinator.state.topic.num.partitions=3
group.initial.rebalance.delay.ms=0
corelog.journal.file.bytes=8388608
""")
        storage = [*self.kafka, "kafka.tools.StorageTool", "format", "-t", "MkU3OEVBNTcwNTJENDM2Qg", *formatting, "-c"]
        self.run_everywhere("format", lambda node: [*storage, self.config(node)])

    def config(self, node):
        return self.directory / f"node-{node}.properties"

    def run_everywhere(self, name, command):
        processes = [Process(self.directory, f"{name}-{node}", command(node)).start() for node in self.ids]
        wait_until(name, lambda: all(it.has_exited() for it in processes) or any(it.child.poll() for it in processes))
        for process in processes:
            if process.child.poll():
                raise Failure(f"{process.name} failed:\n{process.tail(10)}")

    def start_kafka(self):
        self.running = {node: Node(self.config(node), kafka=self.version).start() for node in self.ids}

    def adopt(self):
        self.running = {node: Node(self.config(node), "--adopt").start() for node in self.ids}

    def signal(self, nodes, number):
        for node in nodes:
            self.running[node].signal(number)

    def stop(self):
        """Stops the brokers at once, as a service manager would: one that has lost its quorum by then is killed."""
        for nodes in ([node for node in self.running if node in BROKERS], [node for node in self.running if node not in BROKERS]):
            self.signal(nodes, signal.SIGTERM)
            deadline = time.monotonic() + 20
            wait_until("the stop", lambda: all(self.running[node].has_exited() for node in nodes) or time.monotonic() > deadline)
            for node in nodes:
                self.running.pop(node).kill()

    def login(self, user, **settings):
        mechanism = "PLAIN" if user == "admin" else "SCRAM-SHA-256"
        login = {"sasl.mechanism": mechanism, "sasl.username": user, "sasl.password": f"{user}-secret"}
        settings = {key.replace("_", "."): value for key, value in settings.items()}
        return {"bootstrap.servers": self.bootstrap, "security.protocol": "SASL_PLAINTEXT", "log_level": 0, **login, **settings}

    def partitions(self, topic=None):
        """Returns the metadata of the partitions, or None unless exactly the running brokers are listed."""
        for process in self.running.values():
            if process.has_exited():
                raise Failure(f"{process.name} has exited:\n{process.tail(15)}")
        admin = AdminClient(self.login("admin"))
        metadata = admin.list_topics(timeout=3)
        brokers = len(set(BROKERS) & set(self.running))
        topics = [found for name, found in metadata.topics.items() if topic in (None, name)]
        return [partition for found in topics for partition in found.partitions.values()] if len(metadata.brokers) == brokers else None

    def await_in_sync(self):
        def is_in_sync():
            partitions = self.partitions()
            return partitions is not None and all(it.leader >= 0 and len(it.isrs) == len(it.replicas) for it in partitions)

        wait_until("all replicas are in sync", is_in_sync)

    def read(self, topic, user="alice"):
        """Returns the committed values of each partition, up to its last stable offset."""
        consumer = Consumer(self.login(user, group_id="app-reader", enable_partition_eof=True, enable_auto_commit=False))
        values = {}

        def is_known():
            values.update((index, []) for index in consumer.list_topics(topic, timeout=3).topics[topic].partitions)
            return values

        wait_until(f"{user} finds {topic}", is_known)
        consumer.assign([TopicPartition(topic, index, 0) for index in values])
        unfinished = set(values)

        def is_complete():
            for message in consumer.consume(100_000, timeout=0.1):
                if message.error() is None:
                    values[message.partition()].append(message.value().decode())
                elif message.error().code() == KafkaError._PARTITION_EOF:
                    unfinished.discard(message.partition())
            return not unfinished

        wait_until(f"reading {topic}", is_complete)
        consumer.close()
        return [value for index in sorted(values) for value in values[index]]

    def write(self, producer, topic, values):
        errors = []
        for value in values:
            producer.produce(topic, value, key="key", on_delivery=lambda error, _: errors.append(error))
        producer.flush(120)
        if errors != [None] * len(values):
            raise Failure(f"writing to {topic}: {errors}")


class Applications:
    """The clients that run throughout."""

    def __init__(self, cluster, version):
        self.cluster = cluster
        self.acknowledged = 0
        self.consumed = set()
        self.errors = []
        self.is_producing = True

        streams = CACHE / "pipelines/streams"
        command = [*JAVA, "-Xmx384m", "-cp", f"{streams}/*:{streams}/classes", "Adoption", cluster.bootstrap, version]
        with (cluster.directory / "java.log").open("w") as log:
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": log}
            self.java = subprocess.Popen(command, cwd=cluster.directory, text=True, bufsize=1, **pipes)
        Process.children.append(self.java)

    def call(self, method):
        """Runs a method of Adoption.java. Each has timeouts of its own."""
        if self.java.poll() is None:
            print(method, file=self.java.stdin)
        result = self.java.stdout.readline().strip()
        if not result or self.errors:
            raise Failure(f"a client has failed in {method}: {self.errors or 'see java.log'}")
        return result

    def start(self):
        self.call("start")
        self.producing = threading.Thread(target=self.produce, daemon=True)
        self.producing.start()
        threading.Thread(target=self.consume, daemon=True).start()

    def produce(self):
        def delivered(error, _):
            self.acknowledged += 1
            self.errors += [error] if error else []

        producer = Producer(self.cluster.login("alice", enable_idempotence=True, message_timeout_ms=0, linger_ms=100))
        number = 0
        while self.is_producing:
            producer.produce("app-in", f"rdkafka-{number}", key=f"rdkafka-{number % 10}", on_delivery=delivered)
            producer.poll(0)
            time.sleep(0.02)
            number += 1
        producer.flush(300)

    def consume(self):
        consumer = Consumer(self.cluster.login("alice", group_id="app-rdkafka", auto_offset_reset="earliest"))
        consumer.subscribe(["app-out"])
        while True:
            self.consumed.update(message.value() for message in consumer.consume(1000, timeout=0.2) if message.error() is None)

    def progress(self):
        """Returns the counts of the Java and librdkafka producers, followed by those of the three consumers."""
        acknowledged, *consumed = map(int, self.call("progress").split())
        return [acknowledged, self.acknowledged, *consumed, len(self.consumed)]

    def await_progress(self, label):
        """Waits until every consumer has received as many records as had been acknowledged once both producers had advanced."""
        before = self.progress()
        wait_until(f"the producers {label}", lambda: all(now > then + 50 for now, then in zip(self.progress()[:2], before)))
        produced = sum(self.progress()[:2])
        wait_until(f"the consumers {label}", lambda: min(self.progress()[2:]) >= produced)
        passed(f"all clients make progress {label}")

    def finish(self):
        self.call("stopProducing")
        self.is_producing = False
        self.producing.join()
        java, rdkafka = self.progress()[:2]
        wait_until("the consumers finish", lambda: min(self.progress()[2:]) >= java + rdkafka)
        check("each consumer has received every record", self.progress()[2:], [java + rdkafka] * 3)
        check("the share group has not begun again", self.call("deliveriesOfFirst"), "1")

        inputs = [(client, number) for client, count in [("java", java), ("rdkafka", rdkafka)] for number in range(count)]
        for topic, expected in [("app-in", "{0}-{1}"), ("app-out", "{0}-{1} {2}")]:
            difference = Counter(self.cluster.read(topic))
            difference.subtract(expected.format(client, number, number // 10 + 1) for client, number in inputs)
            check(f"{topic} has each of {len(inputs)} records once", (+difference, -difference), ({}, {}))


def diverge(cluster):
    """Leaves node 1 killed, with records that the others have replaced. Returns the records that must remain."""
    careless = Producer(cluster.login("alice", acks=1))
    cluster.write(careless, "app-diverged", ["common"])
    wait_until("the first record is replicated", lambda: cluster.read("app-diverged") == ["common"])

    # The fetches that are waiting expire first.
    cluster.signal([2, 3], signal.SIGSTOP)
    time.sleep(1)
    cluster.write(careless, "app-diverged", ["unreplicated"] * 5)
    cluster.running.pop(1).kill()
    cluster.signal([2, 3], signal.SIGCONT)

    wait_until("another leader", lambda: any(it.leader in (2, 3) for it in cluster.partitions("app-diverged") or []))
    cluster.write(Producer(cluster.login("alice", enable_idempotence=True)), "app-diverged", ["replacement"])
    return cluster.read("app-diverged")


def read_from_node_1(cluster):
    admin = AdminClient(cluster.login("admin"))

    def leads():
        admin.elect_leaders(ElectionType.PREFERRED, [TopicPartition("app-diverged", 0)]).result()
        return any(it.leader == 1 for it in cluster.partitions("app-diverged") or [])

    wait_until("node 1 leads", leads)
    return cluster.read("app-diverged")


def check_settings(label, applications, expected):
    applications.cluster.await_in_sync()
    check(f"ids, assignments, configs, ACLs, users and quotas {label}", applications.call("describe"), expected)
    admin = AdminClient(applications.cluster.login("alice"))
    error = admin.list_topics("secret", timeout=60).topics["secret"].error
    check(f"a topic without an ACL is refused {label}", error and error.code(), KafkaError.TOPIC_AUTHORIZATION_FAILED)


def refusal(command):
    result = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    return result.stdout + result.stderr if result.returncode else ""


def round_trip(directory, options):
    cluster = Cluster(directory, options)
    cluster.start_kafka()
    applications = Applications(cluster, options.kafka)
    cluster.await_in_sync()
    applications.call("setUp")
    wait_until("the user exists on all brokers", lambda: all(cluster.read(topic) == [] for topic in ["app-in", "app-open"]))
    applications.start()
    applications.await_progress("on Kafka")
    applications.call("begin")
    applications.call("abort")
    applications.call("begin")
    settings = applications.call("describe")
    if options.kafka == "3.9":
        # This becomes a dynamic config, with the value of the brokers and not that of a dedicated controller.
        settings = settings.replace("=2000000, ", "=2000000, config  min.insync.replicas=2, ")

    report = subprocess.run([CORELOG, "check", "--config", cluster.config(2), "--cores", "1"], capture_output=True, text=True, check=False)
    check("the check passes while Kafka runs", "adoption: possible" in report.stdout or report.stdout + report.stderr, True)
    check("a start without --adopt names it", "--adopt" in Node(cluster.config(2)).refusal(), True)
    check("a running Kafka is not adopted", "in use by Kafka" in Node(cluster.config(2), "--adopt").refusal(), True)

    diverged = [] if options.clean_stop else diverge(cluster)
    cluster.stop()
    cluster.adopt()
    check_settings("on Corelog", applications, settings)
    check("the diverged replica has the leader's records", read_from_node_1(cluster), diverged)
    check("the open transaction is hidden", cluster.read("app-open"), [])
    applications.call("commit")
    applications.call("begin")
    applications.call("abort")
    applications.call("begin")
    applications.await_progress("on Corelog")
    applications.call("change")
    wait_until("the new user exists", lambda: cluster.read("app-late", "bob") == [])
    cluster.write(Producer(cluster.login("bob", enable_idempotence=True)), "app-late", ["late"])
    settings = applications.call("describe")

    export = lambda node: [CORELOG, "export", "--to-kafka", "--config", cluster.config(node)]
    check("a running Corelog is not exported", bool(refusal(export(2))), True)
    cluster.stop()
    check("Kafka refuses an adopted directory", bool(Node(cluster.config(2), kafka=options.kafka).refusal()), True)
    cluster.run_everywhere("export", export)
    cluster.start_kafka()
    check_settings("on Kafka again", applications, settings)
    check("a new user reads a new topic", cluster.read("app-late", "bob"), ["late"])
    check("the diverged replica keeps its records", read_from_node_1(cluster), diverged)
    check("aborted and open transactions are hidden", cluster.read("app-open"), ["transaction-2"])
    applications.call("commit")
    wait_until("the open transaction commits", lambda: cluster.read("app-open") == ["transaction-2", "transaction-4"])
    applications.await_progress("on Kafka again")
    applications.finish()

    cluster.stop()
    cluster.adopt()
    check_settings("after a second adoption", applications, settings)


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("--kafka", default="4.4")
    parser.add_argument("--separate-controller", action="store_true")
    parser.add_argument("--clean-stop", action="store_true")
    parsed = parser.parse_args()
    run_scenario(lambda directory: round_trip(directory, parsed))
