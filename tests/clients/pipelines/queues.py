"""Share groups while nodes and members are killed.

Each client has a group of its own on the same topic. A worker rejects multiples of 50, releases the first delivery of
multiples of 7, accepts the rest, and prints `accept VALUE DELIVERY_COUNT` before it sends an acceptance.
"""

import json
import logging
import os
import subprocess
import sys
import time
from concurrent import futures
from pathlib import Path

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic, ResourceType
from harness import CACHE, KAFKA_JAVA, REFERENCE, Failure, Process, is_in_sync, require_running, run_scenario, start_cluster

HERE = Path(__file__).resolve().parent
WAIT_SECONDS = 300
TOPIC, DEAD_LETTERS, PARTITIONS = "jobs", "dlq.jobs", 3
GROUP_CONFIGS = {
    "share.auto.offset.reset": "earliest",
    "share.delivery.count.limit": "10",
    "errors.deadletterqueue.topic.name": DEAD_LETTERS,
    "errors.deadletterqueue.copy.record.enable": "true",
}
NODE_CONFIGS = """\
share.coordinator.state.topic.num.partitions=6
group.share.min.heartbeat.interval.ms=500
group.share.heartbeat.interval.ms=500
group.share.min.session.timeout.ms=5000
group.share.session.timeout.ms=5000
"""
COMMANDS = {
    "java": [*KAFKA_JAVA, "QueueWorker"],
    "librdkafka": [sys.executable, "-u", HERE / "librdkafka_queue.py"],
    "go": [CACHE / "go-client"],
}


class Scenario:
    def __init__(self, directory):
        self.nodes, bootstrap = start_cluster([NODE_CONFIGS] * 3, REFERENCE)
        log = logging.getLogger("librdkafka")
        log.addHandler(logging.FileHandler(directory / "librdkafka.log"))
        self.config = {"bootstrap.servers": bootstrap, "reconnect.backoff.max.ms": 500, "logger": log}
        self.producer = Producer({**self.config, "enable.idempotence": True, "message.timeout.ms": 0})
        self.reader = Consumer({**self.config, "group.id": "unused", "enable.auto.commit": False})
        self.workers = {name: Process(directory, name, [*command, bootstrap, "queue", TOPIC, name]) for name, command in COMMANDS.items()}
        self.dead_letters = {name: set() for name in COMMANDS}
        self.produced = 0

    def wait(self, label, condition):
        deadline, error = time.monotonic() + WAIT_SECONDS, ""
        while time.monotonic() < deadline:
            self.producer.poll(0)
            for message in self.reader.consume(1000, 0.2):
                if not message.error():
                    self.dead_letters[dict(message.headers())["__dlq.errors.group"].decode()].add(int(message.value()))
            require_running(*self.nodes, *self.workers.values())
            try:
                if condition():
                    return
            except (KafkaException, futures.TimeoutError) as exception:
                error = f" ({exception!r})"
        raise Failure(f"timed out: {label}{error}; unfinished: { {name: sorted(self.unfinished(name))[:10] for name in COMMANDS} }")

    def accepted(self, name):
        """Returns the value and delivery count of each acceptance."""
        lines = (line.split() for line in self.workers[name].log.read_text().split("\n")[:-1]) if self.workers[name].log.exists() else ()
        return [(int(words[1]), int(words[2])) for words in lines if len(words) == 3 and words[0] == "accept"]

    def unfinished(self, name):
        return set(range(self.produced)) - {value for value, _ in self.accepted(name)} - self.dead_letters[name]

    def produce(self, count):
        for value in range(self.produced, self.produced + count):
            self.producer.produce(TOPIC, str(value), partition=value % PARTITIONS)
        self.produced += count

    def drain(self, label):
        self.wait(label, lambda: not any(map(self.unfinished, COMMANDS)))
        print(f"ok      all {self.produced} records are accepted or dead-lettered {label}")

    def wait_for_replicas(self):
        self.wait("all replicas are in sync", lambda: is_in_sync(AdminClient(self.config)))

    def start(self):
        self.wait_for_replicas()
        admin = AdminClient(self.config)
        topics = [NewTopic(TOPIC, PARTITIONS, 3), NewTopic(DEAD_LETTERS, 1, 3, config={"errors.deadletterqueue.group.enable": "true"})]
        entries = [ConfigEntry(key, value, incremental_operation=AlterConfigOpType.SET) for key, value in GROUP_CONFIGS.items()]
        groups = [ConfigResource(ResourceType.GROUP, name, incremental_configs=entries) for name in COMMANDS]
        for future in [*admin.create_topics(topics).values(), *admin.incremental_alter_configs(groups).values()]:
            future.result()
        self.reader.assign([TopicPartition(DEAD_LETTERS, 0, OFFSET_BEGINNING)])
        for worker in self.workers.values():
            worker.start()
        self.produce(300)
        self.drain("after the start")

    def restart(self, processes):
        for process in processes:
            process.kill()
        for process in processes:
            process.start()

    def run(self):
        self.start()
        for node in self.nodes:
            self.wait_for_replicas()
            # Workers take a few milliseconds per record, so they hold locks when the node dies.
            self.produce(600)
            self.wait("the workers are busy", lambda: any(len(self.unfinished(name)) < 550 for name in COMMANDS))
            node.kill()
            if node is self.nodes[1]:
                self.restart(self.workers.values())
            self.produce(300)
            self.drain(f"after killing {node.name}{' and the members' * (node is self.nodes[1])}")
            node.start()
        self.wait_for_replicas()

        self.wait("the groups have no lag", self.has_no_lag)
        before, first = {name: len(self.accepted(name)) for name in COMMANDS}, self.produced
        self.restart([*self.workers.values(), *self.nodes])
        self.produce(300)
        self.drain("after killing all nodes and members")
        for name in COMMANDS:
            accepted = self.accepted(name)
            if repeated := [value for value, _ in accepted[before[name]:] if value < first]:
                raise Failure(f"{name} got accepted records again: {repeated[:10]}")
            if early := [value for value, count in accepted if value % 7 == 0 and count < 2]:
                raise Failure(f"{name} got released records with delivery count 1: {early[:10]}")
            if unexpected := self.dead_letters[name] ^ set(range(0, self.produced, 50)):
                raise Failure(f"{name}: the dead letters are not the rejected records: {sorted(unexpected)[:10]}")
            print(f"ok      {name}: nothing accepted came back after the restart, and the rejected records are the dead letters")

    def has_no_lag(self):
        def lag(name):
            command = [os.environ["CORELOG_BIN"], "group", "describe", name, "--json", "--bootstrap", self.config["bootstrap.servers"]]
            output = subprocess.run(command, capture_output=True, check=False).stdout
            return output and [partition["lag"] for partition in json.loads(output)["partitions"]]

        return all(lag(name) == [0] * PARTITIONS for name in COMMANDS)


run_scenario(lambda directory: Scenario(directory).run())
