"""Sends conditional records, alone and in transactions, and prints the results. Arguments: BOOTSTRAP TOPIC."""

import sys

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

bootstrap, topic = sys.argv[1:]


def send(producer, offset, label="result"):
    def report(error, record):
        print(f"{label}:", f"refused {error.name()}" if error else f"stored {record.offset()}")

    producer.produce(topic, "value", headers={"corelog-expected-offset": str(offset)}, on_delivery=report)
    producer.flush()


idempotent = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True})
for offset in 9, 0, 0, 1:
    send(idempotent, offset)

transactional = Producer({"bootstrap.servers": bootstrap, "transactional.id": topic})
transactional.init_transactions()


def transact(offset, label="result"):
    transactional.begin_transaction()
    send(transactional, offset, label)
    try:
        transactional.commit_transaction()
        print(f"{label}: committed")
        return True
    except KafkaException:
        transactional.abort_transaction()
        print(f"{label}: aborted")
        return False


transact(2)
transact(3)

# librdkafka keeps the gap in its sequence, and so fails the next transaction by itself. That one may have a marker too.
consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "unused", "isolation.level": "read_uncommitted"})
while not transact(consumer.get_watermark_offsets(TopicPartition(topic, 0))[1], "attempt"):
    pass
print("result: committed")
