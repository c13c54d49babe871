"""Takes a cluster from ZooKeeper to KRaft on Kafka 3.9, and then to 4.4, to Corelog and back. Consumers must see no difference."""

import os
import shutil
import signal
import socket
import subprocess
from pathlib import Path

from adoption import check, passed, refusal
from confluent_kafka import Consumer, ConsumerGroupTopicPartitions, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic
from harness import CACHE, CORELOG, JAVA, Failure, Node, Process, free_port, run_scenario, wait_until

OLD_JAVA = [*JAVA, "-Xmx384m", "-cp", f"{CACHE}/kafka-3.9/*"]
CODECS = ["none", "gzip", "snappy", "lz4"]
TIMESTAMP = 1_500_000_000_000
COMPACTED = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0", "delete.retention.ms": "0"}

# The default is message format v1, also for __consumer_offsets.
TOPICS = {
    "v0": {"message.format.version": "0.9.0"},
    "v1": {},
    "append-time": {"message.timestamp.type": "LogAppendTime"},
    # Its only segment has format v1, and then v2. The adoption closes it, and only the lag keeps it from being compacted.
    "upgraded": {"cleanup.policy": "compact", "min.compaction.lag.ms": str(2**42)},
    # Its only segment has format v2, v1 and v2.
    "downgraded": {"message.format.version": "2.8"},
    # Kafka 4.4 compacts it, and so converts format v1 to batches without a leader epoch.
    "cleaned": {"segment.ms": "1000"},
    # Compaction empties its first segment.
    "head": {"segment.ms": "1000"},
    # Compaction empties all of its segments.
    "emptied": {"segment.ms": "1000"},
}


def is_open(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


class Cluster:
    """A broker, its controller and ZooKeeper."""

    def __init__(self, directory):
        self.directory = directory
        self.running = {}
        self.port, self.removed_port, self.controller_port, self.zookeeper_port = (free_port() for _ in range(4))
        self.client = {"bootstrap.servers": f"127.0.0.1:{self.port}", "log_level": 0, "reconnect.backoff.max.ms": 500}
        self.admin = None

        self.listener = f"PLAINTEXT://127.0.0.1:{self.port}"
        self.zookeeper = f"zookeeper.connect=127.0.0.1:{self.zookeeper_port}\nzookeeper.connection.timeout.ms=120000\n"
        self.quorum = f"controller.quorum.voters=9@127.0.0.1:{self.controller_port}\ncontroller.listener.names=CONTROLLER\n"
        self.controller = f"""{self.quorum}\
process.roles=controller
node.id=9
listeners=CONTROLLER://127.0.0.1:{self.controller_port}
metadata.max.idle.interval.ms=0
"""
        self.broker = f"""\
listeners={self.listener},REMOVED://127.0.0.1:{self.removed_port}
advertised.listeners={self.listener}
offsets.topic.num.partitions=1
offsets.topic.replication.factor=1
log.retention.ms=-1
log.cleaner.backoff.ms=500
log.cleaner.dedupe.buffer.size=4000000
log.segment.delete.delay.ms=0
"""
        self.kraft_broker = f"{self.broker}{self.quorum}process.roles=broker\nnode.id=1\n"

    def config(self, name):
        return self.directory / f"{name}.properties"

    def configure(self, name, settings):
        self.config(name).write_text(f"""{settings}
log.dirs={self.directory / name}
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,REMOVED:PLAINTEXT,CONTROLLER:PLAINTEXT
corelog.journal.file.bytes=8388608
""")

    def start_kafka(self, version, *names):
        for name in names:
            self.running[name] = Node(self.config(name), kafka=version).start()

    def start_corelog(self, name, argument):
        self.running[name] = Node(self.config(name), argument).start()

    def stop(self, *names):
        for name in names:
            process = self.running.pop(name)
            process.signal(signal.SIGTERM)
            wait_until(f"{name} stops", process.has_exited)

    def wait_until(self, label, condition):
        wait_until(label, condition, self.running.values())

    def await_in_sync(self, brokers=1):
        def is_in_sync():
            metadata = self.admin.list_topics(timeout=3)
            partitions = [it for topic in metadata.topics.values() for it in topic.partitions.values()]
            return len(metadata.brokers) == brokers and all(it.leader >= 0 and len(it.isrs) == len(it.replicas) for it in partitions)

        self.admin = AdminClient(self.client)
        self.wait_until("all replicas are in sync", is_in_sync)

    def alter(self, kind, name, configs):
        entries = [ConfigEntry(key, value, incremental_operation=AlterConfigOpType.SET) for key, value in configs.items()]
        resource = ConfigResource(kind, name, incremental_configs=entries)
        self.admin.incremental_alter_configs([resource])[resource].result()

    def write(self, topic, keys, codec="none", at=0, has_values=True):
        """Writes one batch, with timestamps from `at` milliseconds after TIMESTAMP."""
        producer = Producer({**self.client, "compression.type": codec, "linger.ms": 1000})
        producer.list_topics(topic, timeout=60)
        errors = []
        for number, key in enumerate(keys):
            value = key * 40 if has_values else None
            producer.produce(topic, value, key, 0, timestamp=TIMESTAMP + at + number, on_delivery=lambda error, _: errors.append(error))
        producer.flush(120)
        if errors != [None] * len(keys):
            raise Failure(f"writing to {topic}: {errors}")

    def first_segment(self, topic):
        try:
            return (self.directory / f"broker/{topic}-0/{0:020}.log").read_bytes()
        except FileNotFoundError:
            # The cleaner is replacing it.
            return None

    def served(self):
        """Returns a line for the offsets of each topic, for each of its records, and for the committed offset."""
        consumer = Consumer({**self.client, "group.id": "old", "enable.auto.commit": False, "auto.offset.reset": "error", "check.crcs": True})
        lines = []
        for topic in TOPICS:
            start, end = consumer.get_watermark_offsets(TopicPartition(topic, 0), timeout=60)
            lines.append(f"{topic} {start}..{end}")
            consumer.assign([TopicPartition(topic, 0, 0)])
            offset = -1
            while topic != "emptied" and offset + 1 < end:
                message = consumer.poll(60)
                if message is None or message.error():
                    raise Failure(f"reading {topic} after offset {offset}: {message and message.error()}")
                offset = message.offset()

                # For a missing timestamp, librdkafka reports 0 in format v0 and -1 in v2.
                timestamp = max(message.timestamp()[1], 0)
                lines.append(f"{topic} {offset} {timestamp} {message.key().decode()} {(message.value() or b'null').decode()}")

        lines.append(f"committed {consumer.committed([TopicPartition('v1', 0)], timeout=60)[0].offset}")
        consumer.close()
        return lines


def write_old_formats(cluster):
    zookeeper = ["-Dzookeeper.admin.enableServer=false", "org.apache.zookeeper.server.ZooKeeperServerMain", cluster.config("zookeeper")]
    address = f"clientPortAddress=127.0.0.1\nclientPort={cluster.zookeeper_port}\n"
    cluster.config("zookeeper").write_text(f"{address}dataDir={cluster.directory}/zookeeper\n")
    cluster.running["zookeeper"] = Process(cluster.directory, "zookeeper", [*OLD_JAVA, *zookeeper]).start()

    # From protocol version 3.0 on, Kafka writes only format v2.
    versions = "inter.broker.protocol.version=2.8\nlog.message.format.version=0.10.2"
    cluster.configure("broker", f"{cluster.broker}{cluster.zookeeper}broker.id=1\n{versions}")
    cluster.start_kafka("3.9", "broker")
    cluster.await_in_sync()
    for created in cluster.admin.create_topics([NewTopic(name, 1, 1, config=config) for name, config in TOPICS.items()]).values():
        created.result()

    for topic in ["v0", "v1", "append-time"]:
        for codec in CODECS:
            cluster.write(topic, "abc", codec)
        cluster.write(topic, "d", has_values=False)
    for topic in ["upgraded", "downgraded", "cleaned"]:
        cluster.write(topic, "aba", "gzip")
        cluster.write(topic, "cd")

    cluster.alter("topic", "downgraded", {"message.format.version": "0.10.2"})
    cluster.wait_until("the downgrade", lambda: not (cluster.directory / "broker/downgraded-0/leader-epoch-checkpoint").exists())
    cluster.write("downgraded", "ef")

    offsets = [ConsumerGroupTopicPartitions("old", [TopicPartition("v1", 0, 7)])]
    cluster.wait_until("the commit", lambda: not cluster.admin.alter_consumer_group_offsets(offsets)["old"].result().topic_partitions[0].error)

    for number, key in enumerate("aab"):
        cluster.write("head", key, at=number * 10_000)

    # The cleaner merges segments unless their indexes are too large for one.
    cluster.alter("topic", "head", {**COMPACTED, "segment.index.bytes": "12"})
    cluster.wait_until("the first segment is empty", lambda: cluster.first_segment("head") == b"")
    cluster.alter("topic", "head", {"cleanup.policy": "delete", "segment.index.bytes": "1024"})

    # Compaction drops messages without a key, and leaves no empty batch in format v1. Only a write rolls a segment, so the last
    # one is emptied as by a follower's truncation.
    cluster.write("emptied", [None] * 2, has_values=False)
    cluster.write("emptied", "a", at=10_000)
    cluster.alter("topic", "emptied", COMPACTED)
    cluster.wait_until("compaction leaves nothing", lambda: cluster.first_segment("emptied") == b"")
    cluster_id = cluster.admin.list_topics(timeout=60).cluster_id
    cluster.stop("broker")
    for extension in ["log", "timeindex"]:
        (cluster.directory / f"broker/emptied-0/{2:020}.{extension}").write_bytes(b"")
    passed("Kafka 3.9 has written formats v0 and v1")
    return cluster_id


def migrate(cluster, cluster_id):
    """Follows KIP-866."""
    migration = f"{cluster.zookeeper}zookeeper.metadata.migration.enable=true\ninter.broker.listener.name=PLAINTEXT\n"
    cluster.configure("controller", cluster.controller + migration)
    storage = [*OLD_JAVA, "kafka.tools.StorageTool", "format", f"--cluster-id={cluster_id}", "-c", cluster.config("controller")]
    subprocess.run(storage, check=True, capture_output=True, timeout=300)

    cluster.configure("broker", f"{cluster.broker}{cluster.quorum}{migration}broker.id=1\ninter.broker.protocol.version=3.9")
    cluster.start_kafka("3.9", "controller", "broker")
    log = cluster.directory / f"broker/__cluster_metadata-0/{0:020}.log"

    # The value of an EndTransaction record, with its length.
    cluster.wait_until("the metadata is copied", lambda: log.exists() and b"\x08\x01\x18\0\0" in log.read_bytes().partition(b"emptied")[2])
    cluster.await_in_sync()

    cluster.stop("broker")
    cluster.configure("broker", cluster.kraft_broker)
    cluster.start_kafka("3.9", "broker")
    cluster.await_in_sync()
    check("an unfinished migration is refused", "not finalized" in run_check(cluster), True)

    cluster.stop("controller", "zookeeper")
    cluster.configure("controller", cluster.controller)
    cluster.start_kafka("3.9", "controller")

    # A ZkMigrationState record with POST_MIGRATION.
    cluster.wait_until("the migration is finalized", lambda: b"\x0a\x01\x15\0\x03\0" in log.read_bytes())
    check("meta.properties keeps its version", "version=0" in (cluster.directory / "broker/meta.properties").read_text(), True)


def upgrade(cluster):
    cluster.stop("broker", "controller")
    cluster.start_kafka("4.4", "controller", "broker")
    cluster.await_in_sync()
    for topic in ["upgraded", "downgraded", "cleaned"]:
        cluster.write(topic, "xy", at=10_000)
    cluster.alter("topic", "cleaned", COMPACTED)
    cluster.wait_until("a batch of format v2 has epoch -1", lambda: (cluster.first_segment("cleaned") or b"")[12:17] == b"\xff\xff\xff\xff\2")

    cluster.alter("broker", "1", {"listeners": cluster.listener})
    cluster.wait_until("the listener is removed", lambda: not is_open(cluster.removed_port))


def run_check(cluster):
    command = [CORELOG, "check", "--config", cluster.config("broker"), "--cores", "1"]
    return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=120, check=False).stdout


def adopt_and_export(cluster, served):
    cluster.start_corelog("controller", "--adopt")
    check("the removed listener blocks the adoption", "listeners differs" in Node(cluster.config("broker"), "--adopt").refusal(), True)
    cluster.configure("broker", f"{cluster.kraft_broker}listeners={cluster.listener}")
    cluster.start_corelog("broker", "--adopt")
    cluster.await_in_sync()
    check("Corelog serves what Kafka served", cluster.served(), served)
    check("the removed listener stays closed", is_open(cluster.removed_port), False)
    cluster.alter("topic", "v0", {"retention.bytes": "-1"})
    cluster.alter("broker", "1", {"max.connections": "1000"})

    listener = f"PLAINTEXT://127.0.0.1:{free_port()}"
    cluster.configure("added", f"{cluster.kraft_broker}node.id=2\nlisteners={listener}\nadvertised.listeners={listener}")
    cluster.start_corelog("added", f"--cluster-id={cluster.admin.list_topics(timeout=60).cluster_id}")
    cluster.await_in_sync(brokers=2)
    replicate = [CORELOG, "cluster", "replicate", "2", "--all-topics", "--execute", "-b", cluster.client["bootstrap.servers"]]
    check("a new replica copies every topic", refusal(replicate), "")
    cluster.await_in_sync(brokers=2)

    nodes = ["added", "broker", "controller"]
    cluster.stop(*nodes)
    exports = [Process(cluster.directory, name, [CORELOG, "export", "--to-kafka", "--config", cluster.config(name)]) for name in nodes]
    for export in exports:
        export.start()
    wait_until("the export", lambda: all(export.has_exited() for export in exports))
    check("all nodes are exported", [export.child.poll() for export in exports], [0, 0, 0])

    cluster.start_kafka("4.4", *nodes)
    cluster.await_in_sync(brokers=2)
    check("Kafka serves the same again", cluster.served(), served)


def history(directory):
    cluster = Cluster(directory)
    migrate(cluster, write_old_formats(cluster))
    upgrade(cluster)
    served = cluster.served()

    report = run_check(cluster)
    for expected in ["9 segments", "over an hour ahead", "old API versions", "BLOCKED  the dynamic broker config listeners"]:
        check(f"the check says `{expected}` while Kafka runs", expected in report or report, True)

    cluster.stop("broker", "controller")
    if keep := os.environ.get("CORELOG_TEST_KEEP"):
        shutil.copytree(directory, keep, symlinks=True)
        Path(keep, "broker/served.txt").write_text("\n".join(served) + "\n")
    adopt_and_export(cluster, served)


run_scenario(history)
