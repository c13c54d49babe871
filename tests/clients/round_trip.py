"""Produces the lines of stdin to an empty topic with confluent-kafka, and prints what it consumes from there.

usage: round_trip.py TOPIC PROPERTY=VALUE...
"""

import sys

from confluent_kafka import Consumer, Producer, TopicPartition

topic, *properties = sys.argv[1:]
config = dict(item.split("=", 1) for item in properties)
lines = sys.stdin.read().splitlines()

producer = Producer(config | {"enable.idempotence": True})
for line in lines:
    producer.produce(topic, line)
producer.flush()

consumer = Consumer(config | {"group.id": topic})
consumer.assign([TopicPartition(topic, 0, 0)])
for message in consumer.consume(len(lines), timeout=60):
    print(message.error() or message.value().decode())
consumer.close()
