#!/usr/bin/env bash
# confluent-kafka 2.16.1 (librdkafka): after a leader change, an idempotent producer can send a batch ahead of a retry.
#
# The thread of the new leader waits until no request is in flight. The thread of the old one lowers that count before it
# queues the failed batch again (rd_kafka_msgbatch_handle_Produce_result). A broker that responds to the gap with
# OUT_OF_ORDER_SEQUENCE_NUMBER makes the producer raise its epoch, and repeat the unacknowledged batches of all partitions.
#
# Seen, with librdkafka's mock broker, which accepts the gap, on two busy cores:
#   after 27 leader changes, sequence 523 reached the new leader before the retry of 520 to 522
#
# This is a race between two threads, which the debug log makes more likely. Needs Python 3 with venv.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
python3 -m venv venv
venv/bin/pip -q install confluent-kafka==2.16.1
timeout 600 venv/bin/python - 2>debug.log <<'EOF'
import ctypes, glob, time
from confluent_kafka import Producer

PARTITIONS = 8

lib = ctypes.CDLL(glob.glob("venv/lib/*/site-packages/confluent_kafka.libs/librdkafka*")[0])
lib.rd_kafka_new.restype = lib.rd_kafka_mock_cluster_new.restype = ctypes.c_void_p
lib.rd_kafka_mock_cluster_bootstraps.restype = ctypes.c_char_p
mock = ctypes.c_void_p(lib.rd_kafka_mock_cluster_new(ctypes.c_void_p(lib.rd_kafka_new(0, None, None, 0)), 2))
lib.rd_kafka_mock_topic_create(mock, b"t", PARTITIONS, 2)

early = []

def report(error, record):
    if not error and record.offset() is not None and record.offset() < int(record.value()):
        early.append(f"record {int(record.value())} is at offset {record.offset()}")

producer = Producer({"bootstrap.servers": lib.rd_kafka_mock_cluster_bootstraps(mock).decode(), "enable.idempotence": True,
    "linger.ms": 0, "retry.backoff.ms": 1, "retry.backoff.max.ms": 1, "on_delivery": report, "debug": "eos,msg,topic"})
number = changes = 0
while not early:
    changes += 1
    for partition in range(PARTITIONS):
        lib.rd_kafka_mock_partition_set_leader(mock, b"t", partition, 1 + changes % 2)
    for _ in range(20):
        for partition in range(PARTITIONS):
            producer.produce("t", str(number), partition=partition)
        number += 1
        time.sleep(0.0001)
    producer.flush(10)
print(f"after {changes} leader changes, {early[0]}")
EOF
