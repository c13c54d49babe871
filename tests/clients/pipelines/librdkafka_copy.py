"""Consume-transform-produce with librdkafka. Aborts one transaction in five after writing its records and offsets."""

import contextlib
import itertools
import os
import sys
import threading
import time

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

WATCHDOG_SECONDS = 10


def exit_with(reason):
    """Exits without closing the clients. The supervisor starts a successor, which aborts the open transaction."""
    print(reason, flush=True)
    os._exit(1)


@contextlib.contextmanager
def watchdog(label):
    timer = threading.Timer(WATCHDOG_SECONDS, exit_with, [f"{label} made no progress for {WATCHDOG_SECONDS} s"])
    timer.start()
    try:
        yield
    finally:
        timer.cancel()


def retry(call, *arguments):
    while True:
        try:
            return call(*arguments)
        except KafkaException as exception:
            if not exception.args[0].retriable():
                raise


def copy(bootstrap, name, instance):
    common = {"bootstrap.servers": bootstrap, "reconnect.backoff.max.ms": 500}
    producer = Producer({
        **common, "transactional.id": instance, "transaction.timeout.ms": 30000,
        # The producer looks for a new group coordinator only if the cached one has expired and a connection changes state.
        "metadata.max.age.ms": 1000, "connections.max.idle.ms": 3000,
    })
    retry(producer.init_transactions)
    consumer = Consumer({
        **common, "group.id": name, "group.instance.id": instance, "isolation.level": "read_committed",
        "enable.auto.commit": False, "auto.offset.reset": "earliest", "heartbeat.interval.ms": 500,
    })
    # The messages of one transaction. A rebalance discards them, because consumption restarts at the committed offsets.
    messages = []
    consumer.subscribe([f"{name}-in"], on_revoke=lambda *_: messages.clear())
    for number in itertools.count():
        messages.clear()
        while (message := consumer.poll(0 if messages else 1)) is not None or not messages:
            if message is not None and message.error():
                raise KafkaException(message.error())
            if message is not None:
                messages.append(message)
        group = consumer.consumer_group_metadata()
        first = {message.partition(): message.offset() for message in reversed(messages)}
        last = {message.partition(): message.offset() for message in messages}
        offsets = [TopicPartition(f"{name}-in", partition, offset + 1) for partition, offset in last.items()]
        producer.begin_transaction()
        try:
            for message in messages:
                producer.produce(f"{name}-out", message.value(), message.value())
            producer.flush()
            # This call can outlast its timeout while the group coordinator is down (librdkafka issues 5456 and 5511).
            with watchdog("send_offsets_to_transaction"):
                retry(producer.send_offsets_to_transaction, offsets, group)
            # Keeps the transaction open, so that most faults interrupt one.
            time.sleep(0.1)
            if number % 5 != 0:
                retry(producer.commit_transaction)
                continue
        except KafkaException as exception:
            if not exception.args[0].txn_requires_abort():
                raise
            print(exception, flush=True)
        retry(producer.abort_transaction)
        for partition, offset in first.items():
            consumer.seek(TopicPartition(f"{name}-in", partition, offset))


try:
    copy(*sys.argv[1:4])
except KafkaException as fatal:
    exit_with(fatal)
