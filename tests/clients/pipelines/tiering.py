"""Tiered storage on an S3 server while nodes and the store are killed.

The behaviour of `object_store` that the checks name was observed with its version 0.14.2.
"""

import json
import os
import shutil
import subprocess
from collections import Counter

from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from harness import CACHE, CORELOG, JAVA, Failure, Process, free_port, is_in_sync, run_scenario, start_cluster, wait_until
from s3 import BUCKET, SECRET, Proxy, SeaweedFs

KAFKA_TOOL = [*JAVA, "-Xmx256m", "-cp", f"{CACHE}/jars/*"]
URL = f"s3://{BUCKET}/cluster"
TOPIC, PARTITIONS, RECORDS_PER_STEP = "events", 3, 1500
NODE_CONFIGS = f"""\
remote.log.storage.system.enable=true
corelog.remote.storage.url={URL}
remote.log.manager.task.interval.ms=500
corelog.remote.chunk.bytes=131072
"""
TOPIC_CONFIGS = ["remote.storage.enable=true", "segment.bytes=1048576", "local.retention.bytes=0", "corelog.remote.upload.interval.ms=1000"]


def expect(label, condition, details=""):
    if not condition:
        raise Failure(f"{label}: {details}")
    print(f"ok      {label}")


def start_check(url, **variables):
    """Starts `corelog check`. A variable of None is removed."""
    environment = {name: value for name, value in {**os.environ, **variables}.items() if value is not None}
    return subprocess.Popen([CORELOG, "check", "--remote-storage", url], env=environment, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)


def expect_check(label, check, *messages):
    output = check.communicate()[0]
    expect(f"corelog check: {label}", all(message in output for message in messages) and SECRET not in output, output)


class Readers:
    """A Java and a librdkafka consumer that start at the beginning of the topic."""

    def __init__(self, scenario):
        self.scenario = scenario
        options = ["--bootstrap-server", scenario.bootstrap, "--topic", TOPIC, "--from-beginning", "--isolation-level", "read_committed"]
        self.java = Process(scenario.directory, "java-consumer", [*KAFKA_TOOL, "org.apache.kafka.tools.consumer.ConsoleConsumer", *options])
        self.java.log.unlink(missing_ok=True)
        self.java.start()
        self.librdkafka = Consumer({**scenario.config, "group.id": "unused", "enable.auto.commit": False, "auto.offset.reset": "error"})
        self.librdkafka.assign([TopicPartition(TOPIC, partition, OFFSET_BEGINNING) for partition in range(PARTITIONS)])
        self.values = []

    def poll(self):
        """Returns the values that each has read."""
        for message in self.librdkafka.consume(10000, 0.2):
            if message.error():
                raise Failure(f"librdkafka reported an error to the application: {message.error()}")
            self.values.append(message.value().decode())
        if self.java.has_exited():
            raise Failure(f"the Java consumer has exited:\n{self.java.tail(20)}")
        return self.values, [line for line in self.java.log.read_text().split("\n")[:-1] if line.startswith("value-")]

    def expect_all(self, label):
        produced = Counter(self.scenario.produced)
        self.scenario.wait(f"the consumers {label}", lambda: all(len(read) >= produced.total() for read in self.poll()))
        counts = [Counter(read) for read in self.poll()]
        differences = [value[:30] for read in counts for value in (read - produced) + (produced - read)]
        expect(f"Java and librdkafka read all {produced.total()} records once {label}", not differences, differences[:10])
        self.java.kill()
        self.librdkafka.close()


class Scenario:
    def __init__(self, directory):
        self.directory, self.nodes, self.produced = directory, [], []
        self.store = SeaweedFs(directory)
        self.store.start()
        self.proxy = Proxy(self.store.port)
        self.proxy.set_environment()
        self.wait("the bucket is created", lambda: self.store.request("PUT") is not None)

    def wait(self, label, condition):
        wait_until(label, condition, [self.store, *self.nodes])

    def corelog(self, *arguments):
        result = subprocess.run([CORELOG, *map(str, arguments), "--bootstrap", self.bootstrap], capture_output=True, text=True, check=False)
        if result.returncode:
            raise Failure(f"corelog {arguments}: {result.stderr}")
        return result.stdout

    def start_nodes(self, prefix, settings=""):
        self.nodes, self.bootstrap = start_cluster([NODE_CONFIGS + settings] * 3, prefix=prefix)
        self.config = {"bootstrap.servers": self.bootstrap, "reconnect.backoff.max.ms": 500, "log_level": 0, "error_cb": lambda _: None}
        self.producer = Producer({**self.config, "enable.idempotence": True, "message.timeout.ms": 0})
        self.wait_for_replicas()

    def wait_for_replicas(self):
        self.wait("all replicas are in sync", lambda: is_in_sync(self.producer))

    def wait_for_uploads(self):
        def local_bytes():
            return sum(directory["bytes"] for directory in json.loads(self.corelog("cluster", "log-dirs", "--topic", TOPIC, "--json")))

        self.wait("all records are only in the store", lambda: local_bytes() == 0)

    def new_values(self):
        values = [f"value-{number}-{'x' * 500}" for number in range(len(self.produced), len(self.produced) + RECORDS_PER_STEP)]
        self.produced += values
        return values

    def produce(self, fault=lambda: None):
        """Produces with both clients, causes `fault` while they are connected, and waits for the acknowledgements."""
        options = ["--bootstrap-server", self.bootstrap, "--topic", TOPIC, "--request-timeout-ms", "30000", "--message-send-max-retries", "100000"]
        with (self.directory / "java-producer.log").open("a") as log:
            command = [*KAFKA_TOOL, "org.apache.kafka.tools.ConsoleProducer", *options, "--command-property", "delivery.timeout.ms=300000"]
            java = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=log, stderr=log, text=True)
        Process.children.append(java)

        for step in (fault, java.stdin.close):
            # The values exceed the pipe's buffer, so this returns once Java is sending.
            print(*self.new_values(), sep="\n", file=java.stdin, flush=True)
            for number, value in enumerate(self.new_values()):
                self.producer.produce(TOPIC, value, partition=number % PARTITIONS)
            step()
        self.wait("the records are acknowledged", lambda: self.producer.flush(0.2) == 0 and java.poll() is not None)

    def check_command(self):
        closed = f"http://127.0.0.1:{free_port()}"
        self.wait("the store accepts writes", lambda: "list, write, read, delete" in start_check(URL).communicate()[0])
        expect_check("a working store", start_check(URL), "list, write, read, delete")
        expect_check("a missing bucket", start_check("s3://missing/prefix"), "cannot list", "create the bucket")
        expect_check("a wrong secret", start_check(URL, AWS_SECRET_ACCESS_KEY="wrong"), "correct AWS_ACCESS_KEY_ID")
        expect_check("an unknown key", start_check(URL, AWS_ACCESS_KEY_ID="wrong"), "correct AWS_ACCESS_KEY_ID")
        without_keys = start_check(URL, AWS_ACCESS_KEY_ID=None, AWS_SECRET_ACCESS_KEY=None, AWS_METADATA_ENDPOINT=closed)
        expect_check("no credentials", without_keys, "set AWS_ACCESS_KEY_ID")
        expect_check("a wrong endpoint", start_check(URL, AWS_ENDPOINT_URL=closed), "Connection refused", "AWS_ENDPOINT_URL")

    def kill_nodes(self):
        for node in self.nodes:
            self.produce(node.kill)
            if node is self.nodes[1]:
                shutil.rmtree(self.directory / node.name)
            node.start()
            self.wait_for_replicas()
        self.wait_for_uploads()
        expect("the emptied node starts after the remote log", "after its remote log" in self.nodes[1].output())
        Readers(self).expect_all("after each node was killed")

    def kill_store(self):
        self.produce(self.store.kill)
        print("ok      producers go on without the store")

        # This empties the caches.
        for node in self.nodes:
            node.kill()
        for node in self.nodes:
            node.start()
        self.wait_for_replicas()
        readers = Readers(self)

        # The library's retries end after seconds, so the brokers must have their own.
        def has_failed_twice():
            readers.poll()
            return max(node.output().count("/index: ") for node in self.nodes) >= 2

        self.wait("reads have failed for ten seconds", has_failed_twice)
        self.store.start()
        readers.expect_all("after the store and all nodes were killed")
        self.wait_for_uploads()
        print("ok      uploads resume after an outage that outlasts the retries of object_store")

    def topic_keys(self):
        """Returns the keys that the brokers have written."""
        return {key for key in self.store.keys("cluster") or [] if not key.endswith((".plan", ".pin"))}

    def restore(self):
        self.corelog("group", "reset-offsets", "billing", "--topic", TOPIC, "--to", "100", "--execute")
        saved = [TOPIC, str(PARTITIONS), str(len(self.produced))]

        def is_saved():
            row = self.corelog("restore", "--from", URL, "--dry-run").splitlines()[-1].split()
            return [row[0], *row[2:4]] == saved and any(key.endswith(".offsets") for key in self.store.keys("cluster") or [])

        self.wait("the manifests and offsets are saved", is_saved)
        for node in self.nodes:
            node.kill()

        old_keys = self.topic_keys()
        self.start_nodes("restored", "corelog.remote.restore.enable=true\n")
        first = len(self.proxy.requests)
        self.corelog("restore", "--from", URL)
        expect("the restore downloads no records", not any(path.endswith(".log") for _, path, _ in self.proxy.requests[first:]))
        group = Consumer({**self.config, "group.id": "billing"})
        offsets = [it.offset for it in group.committed([TopicPartition(TOPIC, partition) for partition in range(PARTITIONS)], 60)]
        group.close()
        expect("the group's offsets are restored", offsets == [100] * PARTITIONS, offsets)

        self.produce()
        self.wait_for_uploads()
        Readers(self).expect_all("from the restored cluster")
        self.corelog("topic", "delete", TOPIC)
        self.wait("the new objects are deleted", lambda: self.topic_keys() == old_keys)
        print("ok      deleting the topic deletes the objects that the restored cluster wrote")

    def check_requests(self):
        requests = self.proxy.requests
        expect("writes whose response was lost did no harm", self.proxy.lost_responses > 0)
        # A retried conditional write can fail against itself, and some servers ignore the condition.
        conditional = [path for method, path, headers in requests if method == "PUT" and headers & {"if-match", "if-none-match"}]
        expect("no write is conditional", not conditional, conditional[:3])
        # Buckets with Object Lock require this.
        expect("every write has a checksum", all("x-amz-checksum-sha256" in headers for method, _, headers in requests if method == "PUT"))
        # By default object_store deletes with a POST, which Garage 2.2.0 fails for a missing key.
        expect("there are no bulk deletions or multipart uploads", {method for method, _, _ in requests} == {"GET", "HEAD", "PUT", "DELETE"})
        # SeaweedFS 4.18 lists out of order, and skips keys after start-after.
        expect("no listing relies on the order of keys", not any("start-after" in path for _, path, _ in requests))

    def run(self):
        self.check_command()
        # object_store resumes a download after its own timeout.
        slow = start_check(f"s3://{BUCKET}/slow")
        Process.children.append(slow)

        self.start_nodes("first")
        self.corelog("topic", "create", TOPIC, "--partitions", PARTITIONS, *(f"--config={config}" for config in TOPIC_CONFIGS))
        self.kill_nodes()
        expect_check("a download that never ends", slow, "cannot read from", "no complete response within 60 s")
        self.kill_store()
        self.restore()
        self.check_requests()


run_scenario(lambda directory: Scenario(directory).run())
