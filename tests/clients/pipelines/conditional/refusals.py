"""Sends conditional records, alone and in transactions, and prints the results. Arguments: BOOTSTRAP TOPIC."""

import sys

from confluent_kafka import KafkaException, Producer

bootstrap, topic = sys.argv[1:]


def send(producer, offset):
    def report(error, record):
        print("result:", f"refused {error.name()}" if error else f"stored {record.offset()}")

    producer.produce(topic, "value", headers={"corelog-expected-offset": str(offset)}, on_delivery=report)
    producer.flush()


idempotent = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True})
for offset in 9, 0, 0, 1:
    send(idempotent, offset)

transactional = Producer({"bootstrap.servers": bootstrap, "transactional.id": topic})
transactional.init_transactions()
for offset in 2, 3, 5:
    transactional.begin_transaction()
    send(transactional, offset)
    try:
        transactional.commit_transaction()
        print("result: committed")
    except KafkaException:
        transactional.abort_transaction()
        print("result: aborted")
