"""Consume-transform-produce with librdkafka. Aborts every fifth transaction after writing its records and offsets."""

import faulthandler
import itertools
import sys
import time

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

bootstrap, name, instance = sys.argv[1:4]
common = {"bootstrap.servers": bootstrap, "reconnect.backoff.max.ms": 500}
producer = Producer({**common, "transactional.id": instance, "transaction.timeout.ms": 30000})
producer.init_transactions()
consumer = Consumer({
    **common, "group.id": name, "group.instance.id": instance, "isolation.level": "read_committed",
    "enable.auto.commit": False, "auto.offset.reset": "earliest", "heartbeat.interval.ms": 500,
})
# The messages of one transaction. A rebalance discards them, because consumption restarts at the committed offsets.
messages = []
consumer.subscribe([f"{name}-in"], on_revoke=lambda *_: messages.clear())


def retry(call):
    while True:
        try:
            return call()
        except KafkaException as exception:
            if not exception.args[0].retriable():
                raise


for number in itertools.count(1):
    faulthandler.cancel_dump_traceback_later()
    messages.clear()
    while (message := consumer.poll(0 if messages else 1)) is not None or not messages:
        if message is not None and message.error():
            raise KafkaException(message.error())
        if message is not None:
            messages.append(message)
    first = {message.partition(): message.offset() for message in reversed(messages)}
    last = {message.partition(): message.offset() for message in messages}
    # Shows the call in which a transaction is stuck.
    faulthandler.dump_traceback_later(60)
    producer.begin_transaction()
    try:
        for message in messages:
            producer.produce(f"{name}-out", message.value(), message.value())
        producer.flush()
        offsets = [TopicPartition(f"{name}-in", partition, offset + 1) for partition, offset in last.items()]
        # librdkafka can keep waiting for a killed group coordinator without looking up its successor. The timeout ends
        # the worker, which is then restarted.
        producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata(), 10)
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
