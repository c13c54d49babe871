"""One group with members of three clients and both protocols, while members and nodes are killed."""

import logging
import os
import re
import subprocess
import sys
import time
from pathlib import Path

from confluent_kafka import Consumer, KafkaException, Producer
from confluent_kafka.admin import AdminClient, NewTopic
from harness import CACHE, KAFKA_JAVA, REFERENCE, Process, require_running, run_scenario, start_cluster

NAME, TOPIC, PARTITIONS = "mixed", "mixed-in", 12
WAIT_SECONDS = 300
SETTINGS = """\
group.consumer.heartbeat.interval.ms=500
group.consumer.min.heartbeat.interval.ms=500
group.consumer.session.timeout.ms=15000
group.consumer.min.session.timeout.ms=15000
"""


def librdkafka_member(bootstrap, client_id):
    def report(event):
        return lambda _, partitions: [print(event, it.partition) for it in partitions]

    config = {"bootstrap.servers": bootstrap, "group.id": NAME, "client.id": client_id, "group.protocol": "consumer"}
    consumer = Consumer({**config, "auto.offset.reset": "earliest", "auto.commit.interval.ms": 500, "reconnect.backoff.max.ms": 500})
    consumer.subscribe([f"^{NAME}-i."], on_assign=report("assigned"), on_revoke=report("revoked"), on_lost=report("revoked"))
    while True:
        if (message := consumer.poll(0.5)) and not message.error():
            print("read", message.value().decode())


def events(member, kinds):
    return re.findall(rf"^({kinds}) (\d+)$", member.log.read_text(errors="replace"), re.MULTILINE)


def owned(member):
    last = {partition: kind for kind, partition in events(member, "assigned|revoked")}
    return [int(partition) for partition, kind in last.items() if kind == "assigned"]


class Scenario:
    def __init__(self, directory):
        self.directory, self.started = directory, time.monotonic()
        self.nodes, self.bootstrap = start_cluster([SETTINGS] * 3, REFERENCE)
        self.config = {"bootstrap.servers": self.bootstrap, "reconnect.backoff.max.ms": 500, "logger": logging.getLogger()}
        self.producer = Producer({**self.config, "enable.idempotence": True, "message.timeout.ms": 0})
        self.members, self.written = {}, 0

    def wait(self, label, condition):
        deadline = time.monotonic() + WAIT_SECONDS
        while True:
            require_running(*self.nodes, *self.members.values())
            try:
                if result := condition():
                    print(f"ok      {label} (at {time.monotonic() - self.started:.0f} s)")
                    return result
            except KafkaException:
                pass
            if time.monotonic() > deadline:
                sys.exit(f"FAILED  {label}: { {it.name: owned(it) for it in self.alive()} }")
            self.producer.poll(0.3)

    def admin(self, call):
        admin = AdminClient(self.config)
        return [future.result() for future in call(admin).values()][0]

    def describe(self):
        return self.admin(lambda admin: admin.describe_consumer_groups([NAME], request_timeout=5))

    def alive(self):
        return [member for member in self.members.values() if member.child]

    def start(self, name):
        command = {
            "go": [CACHE / "go-client", self.bootstrap, "member", NAME, name],
            "librdkafka": [sys.executable, "-B", "-u", Path(__file__).resolve(), "member", self.bootstrap, name],
        }.get(name, [*KAFKA_JAVA, "Member", self.bootstrap, NAME, name, name.removeprefix("java-")])
        self.members[name] = Process(self.directory, name, command)
        self.members[name].start()

    def settle(self, label, group_type):
        """Waits until the live members have equal shares of the partitions, and have read all records."""
        for _ in range(4 * PARTITIONS):
            self.producer.produce(TOPIC, str(self.written), partition=self.written % PARTITIONS)
            self.written += 1

        def is_settled():
            shares = [owned(member) for member in self.alive()]
            read = {value for member in self.members.values() for _, value in events(member, "read")}
            is_even = all(len(share) == PARTITIONS // len(shares) for share in shares)
            if not is_even or sorted(sum(shares, [])) != list(range(PARTITIONS)) or len(read) < self.written:
                return False
            group = self.describe()
            return (group.type.name, group.state.name, len(group.members)) == (group_type, "STABLE", len(shares))

        self.wait(label, is_settled)

    def expect_output(self, label, command, pattern, count=1):
        def matches():
            output = subprocess.run(command, capture_output=True, text=True, timeout=120).stdout
            return len(re.findall(pattern, output, re.MULTILINE)) == count

        self.wait(label, matches)

    def run(self):
        topic = NewTopic(TOPIC, PARTITIONS, 3)
        self.wait("the cluster is up", lambda: len(self.producer.list_topics(timeout=5).brokers) == 3)
        self.admin(lambda admin: admin.create_topics([topic]))
        self.start("java-classic")
        self.settle("a classic member reads", "CLASSIC")
        for name in ["java-regex", "librdkafka", "go"]:
            self.start(name)
        self.settle("members of the consumer protocol upgrade the group", "CONSUMER")

        def tool(name, *arguments):
            return [*KAFKA_JAVA, f"org.apache.kafka.tools.{name}", "--bootstrap-server", self.bootstrap, *arguments]

        groups = tool("consumer.group.ConsumerGroupCommand", "--describe", "--group", NAME)
        corelog = [os.environ["CORELOG_BIN"], "group", "describe", NAME, "--bootstrap", self.bootstrap]
        self.expect_output("kafka-groups lists it", tool("GroupsCommand", "--list"), rf"^{NAME} +Consumer +consumer")
        self.expect_output("kafka-consumer-groups shows one classic member", [*groups, "--members", "--verbose"], r" false *$")
        self.expect_output("corelog group shows the members", [*corelog, "--members"], rf"{TOPIC}:\d+,\d+,\d+$", 4)
        self.expect_output("kafka-consumer-groups shows no lag", groups, rf"{TOPIC} +\d+ +8 +8 +0 ", PARTITIONS)

        coordinator = self.nodes[self.describe().coordinator.id - 1]
        coordinator.kill()
        self.members["java-regex"].kill()
        self.settle("the coordinator and a member are killed", "CONSUMER")
        coordinator.start()
        for node in self.nodes:
            node.kill()
        for node in self.nodes:
            node.start()
        self.start("java-consumer")
        self.settle("all nodes are killed and a member joins", "CONSUMER")
        for name in ["java-consumer", "librdkafka", "go"]:
            self.members[name].kill()
        self.settle("the group reverts when only the classic member is left", "CLASSIC")


if sys.argv[1:2] == ["member"]:
    librdkafka_member(*sys.argv[2:])
else:
    logging.basicConfig(filename="librdkafka-driver.log")
    run_scenario(lambda directory: Scenario(directory).run())
