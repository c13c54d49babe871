"""Feeds pipelines continuously while nodes and workers are killed, then checks their output. The arguments name them."""

import logging
import re
import signal
import subprocess
import sys
import time
from collections import Counter
from concurrent import futures

from confluent_kafka import ConsumerGroupTopicPartitions, IsolationLevel, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic, OffsetSpec
from harness import CACHE, JAVA, REFERENCE, Failure, Process, is_in_sync, require_running, run_scenario, start_cluster
from pipeline import KEYS, PARTITIONS, Pipeline, Reader

WAIT_SECONDS = 600
REQUEST_SECONDS = 5
FEED_INTERVAL_SECONDS = 0.2

# A worker exits on a fatal error, such as a transaction that timed out on a loaded machine, and is restarted up to
# this many times.
EXITS_MAX = 10

STREAMS_SETTINGS = """\
group.streams.num.standby.replicas=1
group.streams.min.heartbeat.interval.ms=1000
group.streams.heartbeat.interval.ms=1000
group.streams.min.session.timeout.ms=15000
group.streams.session.timeout.ms=15000
"""


class Scenario:
    def __init__(self, names, directory):
        self.started = time.monotonic()
        self.nodes, self.bootstrap = start_cluster([STREAMS_SETTINGS] * 3, REFERENCE)
        self.pipelines = [Pipeline(name, self.bootstrap, directory) for name in names]
        self.workers = [worker for pipeline in self.pipelines for worker in pipeline.workers]
        self.log = logging.getLogger("librdkafka")
        self.log.addHandler(logging.FileHandler(directory / "librdkafka.log"))
        self.config = {"bootstrap.servers": self.bootstrap, "reconnect.backoff.max.ms": 500, "logger": self.log}
        self.admin = AdminClient(self.config)
        self.producer = Producer({**self.config, "enable.idempotence": True, "message.timeout.ms": 0})
        self.next_feed = float("inf")
        self.exits = Counter()
        self.failures = 0

    def check(self, label, expected, actual):
        if expected == actual:
            print(f"ok      {label}")
        else:
            print(f"FAILED  {label}\n        expected {expected}\n        not      {actual}")
            self.failures += 1

    def step(self):
        """Feeds the input, reads the output and restarts the workers that have exited."""
        def on_delivery(error, _):
            if error:
                raise Failure(f"an input was not written: {error}")

        if time.monotonic() >= self.next_feed:
            self.next_feed = time.monotonic() + FEED_INTERVAL_SECONDS
            for pipeline in self.pipelines:
                pipeline.feed(self.producer, on_delivery)
        self.producer.poll(0.05)
        self.admin.poll(0)
        for pipeline in self.pipelines:
            if pipeline.reader:
                pipeline.reader.poll()
        require_running(*self.nodes)
        for worker in filter(Process.has_exited, self.workers):
            self.exits[worker] += 1
            if self.exits[worker] > EXITS_MAX:
                raise Failure(f"{worker.name} exited {self.exits[worker]} times:\n{worker.tail(20)}")
            print(f"        {worker.name} exited and is restarted: {worker.tail(1)}")
            worker.start()

    def wait(self, label, condition):
        """Returns the first true result of `condition`, which may fail while a node is unreachable."""
        deadline, error = time.monotonic() + WAIT_SECONDS, ""
        while time.monotonic() < deadline:
            self.step()
            try:
                if result := condition():
                    return result
            except (KafkaException, futures.TimeoutError) as exception:
                error = f" ({exception!r})"
                # The admin client keeps stale leaders after an error, and can then outlast its request timeout.
                self.admin = AdminClient(self.config)
        raise Failure(f"timed out: {label}{error}")

    def wait_for_progress(self, label):
        """Waits until the output has all inputs so far, and a later input of every key."""
        count = len(self.pipelines[0].expected) + KEYS
        try:
            self.wait(label, lambda: all(len(p.expected) >= count and p.has_processed(count) for p in self.pipelines))
        except Failure:
            for pipeline in self.pipelines:
                if not pipeline.has_processed(count):
                    print(f"        {pipeline.name}: {pipeline.violations(pipeline.reader.values)}")
                    print(*(worker.tail(10) for worker in pipeline.workers), sep="\n")
            raise
        print(f"ok      progress {label} (at {time.monotonic() - self.started:.0f} s)")

    def wait_for_replicas(self):
        self.wait("all replicas are in sync", lambda: is_in_sync(self.admin))

    def end_offsets(self, topic, isolation=IsolationLevel.READ_UNCOMMITTED):
        request = {TopicPartition(topic, index): OffsetSpec.latest() for index in range(PARTITIONS)}
        results = self.admin.list_offsets(request, isolation_level=isolation)
        return [results[partition].result(REQUEST_SECONDS).offset for partition in request]

    def start(self):
        self.wait_for_replicas()
        topics = [topic for pipeline in self.pipelines for topic in (pipeline.input, pipeline.output)]
        for future in self.admin.create_topics([NewTopic(topic, PARTITIONS, 3) for topic in topics]).values():
            future.result()
        for topic in topics:
            self.wait(f"{topic} has leaders", lambda: self.end_offsets(topic))
        # Every input starts with an aborted record, which must not reach the output.
        aborter = Producer({**self.config, "transactional.id": "aborter"})
        aborter.init_transactions(WAIT_SECONDS)
        aborter.begin_transaction()
        for pipeline in self.pipelines:
            for index in range(PARTITIONS):
                aborter.produce(pipeline.input, "aborted", str(index), index)
        aborter.flush(WAIT_SECONDS)
        aborter.abort_transaction(WAIT_SECONDS)
        for pipeline in self.pipelines:
            pipeline.reader = Reader(self.bootstrap, pipeline.output, "read_committed", self.log)
        self.next_feed = 0
        self.step()
        for worker in self.workers:
            worker.start()
        self.wait_for_progress("after the start")

    def inject_faults(self):
        # Killing each node in turn moves every partition leader and every coordinator at least once.
        for node in self.nodes:
            self.wait_for_replicas()
            node.kill()
            if node is self.nodes[1]:
                # The successors must end transactions whose coordinator or partitions have no leader yet.
                for pipeline in self.pipelines:
                    pipeline.workers[0].kill()
                    pipeline.workers[0].start()
                self.wait_for_progress(f"after killing {node.name} and a worker of each pipeline")
            else:
                self.wait_for_progress(f"after killing {node.name}")
            node.start()
        self.wait_for_replicas()

        # A suspended worker resumes after a successor has taken over its transactional id.
        workers = [pipeline.workers[1] for pipeline in self.pipelines if pipeline.kind.is_plain_client]
        zombies = [worker.child for worker in workers]
        if zombies:
            for worker in workers:
                worker.child.send_signal(signal.SIGSTOP)
                worker.start()
            self.wait_for_progress("after replacing suspended workers")
            for zombie in zombies:
                zombie.send_signal(signal.SIGCONT)
            self.wait("the replaced workers are fenced and exit", lambda: all(zombie.poll() is not None for zombie in zombies))
            self.wait_for_progress("after the replaced workers resumed and were fenced")

        for node in self.nodes:
            node.kill()
        for node in self.nodes:
            node.start()
        self.wait_for_progress("after killing all nodes")

    def verify(self, pipeline):
        name, total = pipeline.name, len(pipeline.expected)
        self.wait(f"{name} processes the last input", lambda: pipeline.has_processed(total))

        def stable_end_offsets():
            ends = self.end_offsets(pipeline.output)
            return ends == self.end_offsets(pipeline.output, IsolationLevel.READ_COMMITTED) and ends

        ends = self.wait(f"{name} leaves no transaction open", stable_end_offsets)

        def read(reader):
            self.wait(f"{pipeline.output} is read to its end", lambda: reader.has_reached(ends))
            reader.consumer.close()
            return pipeline.violations(reader.values)

        live, pipeline.reader = pipeline.reader, None
        claim = f"{name}: each of {total} inputs {'exactly' if pipeline.kind.is_exactly_once else 'at least'} once"
        self.check(f"{claim}, read during the faults", {}, read(live))
        self.check(f"{claim}, read afterwards", {}, read(Reader(self.bootstrap, pipeline.output, "read_committed", self.log)))
        if pipeline.kind.is_plain_client:
            found = read(Reader(self.bootstrap, pipeline.output, "read_uncommitted", self.log))
            self.check(f"{name}: the same check finds duplicates with read_uncommitted", ["duplicated"], list(found))

            def has_committed_input():
                request = [ConsumerGroupTopicPartitions(name)]
                offsets = self.admin.list_consumer_group_offsets(request, require_stable=True)[name].result(REQUEST_SECONDS)
                committed = sorted((one.partition, one.offset) for one in offsets.topic_partitions)
                return committed == list(enumerate(self.end_offsets(pipeline.input)))

            self.wait(f"{name} commits the end of its input", has_committed_input)
            print(f"ok      {name}: the committed offsets are the end of the input")

    def verify_streams_group(self, pipeline):
        """Describes and deletes the group with kafka-streams-groups."""
        name = pipeline.name

        def tool(*arguments):
            command = [*JAVA, "-cp", f"{CACHE}/jars/*", "org.apache.kafka.tools.streams.StreamsGroupCommand"]
            command += ["--bootstrap-server", self.bootstrap, "--timeout", "60000", *arguments]
            return subprocess.run(command, capture_output=True, text=True, timeout=WAIT_SECONDS).stdout

        def internal_topics():
            topics = self.admin.list_topics(timeout=REQUEST_SECONDS).topics.values()
            return sorted((it.topic.split("-")[-1], len(it.partitions)) for it in topics if it.topic.startswith(f"{name}-KSTREAM"))

        def has_standbys():
            members = tool("--describe", "--group", name, "--members")
            tasks = {role: re.findall(rf"{role}: *((?:\d+:\[[\d,]+\];? *)+)", members) for role in ("ACTIVE", "STANDBY")}
            counts = {role: [len(re.findall(r"\d+[,\]]", it)) for it in found] for role, found in tasks.items()}
            print(f"        tasks per member: {counts}")
            return counts["ACTIVE"] == [PARTITIONS] * 2 and sum(counts["STANDBY"]) == PARTITIONS

        self.check(f"{name}: internal topics", [("changelog", PARTITIONS), ("repartition", PARTITIONS)], internal_topics())
        self.wait(f"{name} has balanced active tasks, and a standby of each stateful one", has_standbys)
        self.check(f"{name}: offsets of the input are described", PARTITIONS, tool("--describe", "--group", name).count(f" {pipeline.input} "))
        for worker in pipeline.workers:
            worker.kill()
        self.wait(f"the members of {name} expire", lambda: re.search(rf"{name} +Empty", tool("--list", "--state")))
        tool("--delete", "--group", name, "--delete-all-internal-topics")
        self.wait(f"the internal topics of {name} are deleted", lambda: not internal_topics())
        self.check(f"{name}: the group is deleted", False, name in tool("--list"))

    def run(self):
        self.start()
        self.inject_faults()
        self.next_feed = float("inf")
        for pipeline in self.pipelines:
            self.verify(pipeline)
            if pipeline.kind.is_streams_group:
                self.verify_streams_group(pipeline)
        if self.failures:
            raise Failure(f"{self.failures} checks")


run_scenario(lambda directory: Scenario(sys.argv[1:], directory).run())
