"""The pipelines: their workers, input and expected output.

Input n has the key n % KEYS and the value n. A pipeline copies each value from the topic NAME-in to NAME-out. A stateful
one appends the number of inputs with that key so far. Workers take the arguments BOOTSTRAP NAME INSTANCE DIRECTORY.
"""

import sys
from collections import Counter
from dataclasses import dataclass
from pathlib import Path

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, TopicPartition
from harness import CACHE, JAVA, Process, free_port

PARTITIONS = 4
KEYS = 16


@dataclass
class Kind:
    # The directory with the jars, and the main class. Defaults to a client that is not written in Java.
    java: tuple = ()
    # Two workers share a group, abort one transaction in five, and commit offsets with the others.
    is_plain_client: bool = False
    is_stateful: bool = False
    # Two workers form a streams group (KIP-1071) with standby tasks.
    is_streams_group: bool = False
    # False if the engine's Kafka sink delivers at least once.
    is_exactly_once: bool = True


KINDS = {
    "java": Kind(("streams", "Copy"), is_plain_client=True),
    "librdkafka": Kind(is_plain_client=True),
    "go": Kind(is_plain_client=True),
    "streams": Kind(("streams", "Count"), is_stateful=True),
    "streams-protocol": Kind(("streams", "Count"), is_stateful=True, is_streams_group=True),
    "connect": Kind(("connect", "FileSource")),
    "flink": Kind(("flink", "Count"), is_stateful=True),
    "spark": Kind(("spark", "Copy"), is_exactly_once=False),
    "storm": Kind(("storm", "Copy"), is_exactly_once=False),
    "samza": Kind(("samza", "Copy"), is_exactly_once=False),
}

OPENED_PACKAGES = ["java.lang", "java.lang.invoke", "java.net", "java.nio", "java.util", "sun.nio.ch"]


class Reader:
    """Counts the values of a topic, from its beginning."""

    def __init__(self, bootstrap, topic, isolation, log):
        self.consumer = Consumer({
            "bootstrap.servers": bootstrap, "group.id": "unused", "enable.auto.commit": False,
            "isolation.level": isolation, "enable.partition.eof": True, "auto.offset.reset": "error",
            "reconnect.backoff.max.ms": 500, "fetch.wait.max.ms": 200, "logger": log,
        })
        self.consumer.assign([TopicPartition(topic, index, OFFSET_BEGINNING) for index in range(PARTITIONS)])
        self.values = Counter()
        self.ends = [-1] * PARTITIONS

    def poll(self):
        for message in self.consumer.consume(10000, 0):
            if not message.error():
                self.values[message.value().decode()] += 1
            elif message.error().code() == KafkaError._PARTITION_EOF:
                self.ends[message.partition()] = message.offset()
            else:
                raise KafkaException(message.error())

    def has_reached(self, ends):
        self.poll()
        return all(reached >= end for reached, end in zip(self.ends, ends))


class Pipeline:
    def __init__(self, name, bootstrap, directory):
        self.name, self.kind = name, KINDS[name]
        self.input, self.output = f"{name}-in", f"{name}-out"
        self.directory = directory / name
        self.directory.mkdir()
        self.expected = []
        # Reads the committed output during the faults.
        self.reader = None
        instances = [f"{name}-{index}" for index in range(2 if self.kind.is_plain_client or self.kind.is_streams_group else 1)]
        self.workers = [Process(directory, instance, self.command(bootstrap, instance)) for instance in instances]

    def command(self, bootstrap, instance):
        arguments = [self.name, instance, self.directory]
        if self.name == "go":
            return [CACHE / "go-client", bootstrap, "copy", self.name, instance]
        if self.name == "librdkafka":
            return [sys.executable, Path(__file__).with_name("librdkafka_copy.py"), bootstrap, *arguments]
        jars = CACHE / "pipelines" / self.kind.java[0]
        options = ["-Xmx1g", f"-Djava.io.tmpdir={self.directory}", f"-Dpipeline.port={free_port()}"]
        options += [f"--add-opens=java.base/{package}=ALL-UNNAMED" for package in OPENED_PACKAGES]
        return [*JAVA, *options, "-cp", f"{jars}/classes:{jars}/*", self.kind.java[1], bootstrap, *arguments]

    def feed(self, producer, on_delivery):
        """Writes one input for each key."""
        numbers = range(len(self.expected), len(self.expected) + KEYS)
        self.expected += [f"{n} {n // KEYS + 1}" if self.kind.is_stateful else str(n) for n in numbers]
        if self.name == "connect":
            with (self.directory / "input").open("a") as file:
                file.writelines(f"{n}\n" for n in numbers)
            return
        for n in numbers:
            producer.produce(self.input, str(n), str(n % KEYS), n % PARTITIONS, on_delivery=on_delivery)

    def has_processed(self, count):
        return all(value in self.reader.values for value in self.expected[:count])

    def violations(self, values):
        """Compares an output with the inputs. Returns the missing, unexpected and duplicated values, if any."""
        found = {
            "missing": [value for value in self.expected if value not in values],
            "unexpected": sorted(values.keys() - set(self.expected)),
            "duplicated": [value for value, count in values.items() if count > 1 and self.kind.is_exactly_once],
        }
        return {label: f"{len(wrong)}, such as {wrong[:5]}" for label, wrong in found.items() if wrong}
