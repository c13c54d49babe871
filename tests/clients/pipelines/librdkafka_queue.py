"""The librdkafka worker of queues.py. Arguments: BOOTSTRAP queue TOPIC GROUP."""

import sys
import time

from confluent_kafka import AcknowledgeType, KafkaException, ShareConsumer

bootstrap, _, topic, group = sys.argv[1:]
consumer = ShareConsumer({
    "bootstrap.servers": bootstrap,
    "group.id": group,
    "share.acknowledgement.mode": "explicit",
    "reconnect.backoff.max.ms": 500,
    "log_level": 0,
})
consumer.subscribe([topic])
while True:
    try:
        for message in consumer.poll(0.5):
            value, count = int(message.value()), message.delivery_count()
            time.sleep(0.002)
            if value % 50 == 0:
                consumer.acknowledge(message, AcknowledgeType.REJECT)
            elif value % 7 == 0 and count == 1:
                consumer.acknowledge(message, AcknowledgeType.RELEASE)
            else:
                print(f"accept {value} {count}\n", end="")
                consumer.acknowledge(message, AcknowledgeType.ACCEPT)
    except KafkaException as error:
        print(error)
