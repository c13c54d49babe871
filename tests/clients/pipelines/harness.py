"""The client processes of a scenario, and its requests to ../suites/scenario.rs, which runs the brokers."""

import json
import os
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

from confluent_kafka import KafkaException

CACHE = Path(os.environ["cache"])
CORELOG = os.environ["CORELOG_BIN"]
JAVA = ["java", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData"]
# With Kafka's jars and the classes of ../java.
KAFKA_JAVA = ["java", f"@{CACHE}/java/options"]
# The version of Kafka that replaces Corelog, to verify the expectations.
REFERENCE = "4.4" if os.environ.get("CORELOG_TEST_KAFKA") == "1" else None
CLUSTER_SETTINGS = """\
default.replication.factor=3
min.insync.replicas=2
offsets.topic.num.partitions=6
transaction.state.log.num.partitions=6
group.initial.rebalance.delay.ms=500
"""

# Only requests use the original stdout. Other output, also that of child processes, goes to stderr.
_requests = os.fdopen(os.dup(1), "w")
os.dup2(2, 1)
_lock = threading.Lock()


def _request(kind, **fields):
    with _lock:
        print(json.dumps({kind: fields}, default=str), file=_requests, flush=True)
        return json.loads(sys.stdin.readline())


def free_port():
    """Reserves a port until the scenario ends."""
    return int(_request("reserve_port"))


class Failure(Exception):
    pass


class Restartable:
    """A client or a broker. `child` is None before `start` and after `kill`."""

    child = None

    def kill(self):
        self.signal(signal.SIGKILL)
        wait_until(f"{self.name} is killed", self.has_exited, interval=0.005)
        self.child = None

    def has_exited(self):
        """Whether the process ended without a call of `kill`."""
        return self.child is not None and self.exit_status() is not None

    def tail(self, lines):
        return "\n".join(line[:300] for line in self.output().splitlines()[-lines:])


class Process(Restartable):
    """A command that runs in `directory` and appends its output to `name`.log there."""

    children = []

    def __init__(self, directory, name, command):
        self.name, self.command = name, [str(part) for part in command]
        self.log = directory / f"{name}.log"

    def start(self):
        with self.log.open("a") as log:
            print("== started", file=log, flush=True)
            self.child = subprocess.Popen(self.command, cwd=self.log.parent, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        Process.children.append(self.child)
        return self

    def signal(self, number):
        self.child.send_signal(number)

    def exit_status(self):
        return self.child.poll()

    def output(self):
        return self.log.read_text(errors="replace")


class Node(Restartable):
    """A broker with a properties file: Corelog with further `arguments`, or the version `kafka` of Apache Kafka."""

    def __init__(self, file, *arguments, kafka=None):
        self.name, self.file, self.arguments, self.kafka = Path(file).stem, file, arguments, kafka

    def start(self):
        if self.kafka:
            self.child = _request("start_kafka", file=self.file, version=self.kafka)
        else:
            self.child = _request("start_corelog", file=self.file, arguments=self.arguments, environment=dict(os.environ))
        return self

    def signal(self, number):
        _request("signal", node=self.child, number=number)

    def exit_status(self):
        return _request("exit_status", node=self.child)

    def output(self):
        """Returns the log of the latest start."""
        return _request("log", node=self.child)

    def refusal(self):
        """Starts a node that is expected to fail, and returns its log if it does."""
        wait_until(f"{self.name} refuses to start", self.start().has_exited)
        return self.output() if self.exit_status() else ""


def start_cluster(settings, kafka=None, prefix="node"):
    """Starts three nodes, each with one item of `settings`. Returns them and the bootstrap servers."""
    properties = [CLUSTER_SETTINGS + lines for lines in settings]
    files, bootstrap = _request("configure_cluster", prefix=prefix, properties=properties, is_kafka=bool(kafka))
    return [Node(file, kafka=kafka).start() for file in files], bootstrap


def require_running(*processes):
    for process in filter(Restartable.has_exited, processes):
        raise Failure(f"{process.name} exited with status {process.exit_status()}:\n{process.tail(20)}")


def is_in_sync(client):
    """Whether a client of librdkafka sees three brokers, and three in-sync replicas of every partition."""
    metadata = client.list_topics(timeout=5)
    partitions = [partition for topic in metadata.topics.values() for partition in topic.partitions.values()]
    return len(metadata.brokers) == 3 and all(len(partition.isrs) == 3 for partition in partitions)


def wait_until(label, condition, running=(), interval=0.2):
    """Polls `condition` for up to five minutes, in which none of `running` may exit. Errors of librdkafka count as false."""
    deadline, error = time.monotonic() + 300, ""
    while time.monotonic() < deadline:
        require_running(*running)
        try:
            if condition():
                return
        except KafkaException as exception:
            error = f" ({exception!r})"
        time.sleep(interval)
    raise Failure(f"timed out: {label}{error}")


def run_scenario(scenario):
    """Calls `scenario` with the directory of the test, and then ends all client processes."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    try:
        scenario(Path.cwd())
    finally:
        for child in Process.children:
            child.kill()
            child.wait()
