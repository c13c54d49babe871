"""The Python worker: confluent-kafka. See scenario.py for the protocol."""

import importlib
import json
import os
import sys

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.schema_registry import SchemaRegistryClient, header_schema_id_serializer
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import json_format

WAIT_SECONDS = 120


def generated_class(request):
    sys.path.insert(0, request["generated"])
    return importlib.import_module("order_pb2").Order


def write(request, registry):
    value = request["value"]
    conf = {"schema.id.serializer": header_schema_id_serializer} if request.get("header") else None
    if request["format"] == "AVRO":
        serializer = AvroSerializer(registry, request["schema"], conf=conf)
    elif request["format"] == "JSON":
        serializer = JSONSerializer(request["schema"], registry, conf=conf)
    else:
        order = generated_class(request)
        serializer = ProtobufSerializer(order, registry, conf=conf)
        value = json_format.ParseDict(value, order())

    context = SerializationContext(request["topic"], MessageField.VALUE, [])
    encoded = serializer(value, context)
    reports = []
    producer = Producer({"bootstrap.servers": request["brokers"]})
    producer.produce(request["topic"], encoded, headers=context.headers, on_delivery=lambda *report: reports.append(report))
    producer.flush(WAIT_SECONDS)
    [(error, message)] = reports
    assert not error, error
    return message.offset()


def read(request, registry):
    if request["format"] == "AVRO":
        deserializer = AvroDeserializer(registry)
    elif request["format"] == "JSON":
        deserializer = JSONDeserializer(None, schema_registry_client=registry)
    else:
        deserializer = ProtobufDeserializer(generated_class(request), schema_registry_client=registry)

    consumer = Consumer({"bootstrap.servers": request["brokers"], "group.id": "unused", "enable.auto.commit": False})
    consumer.assign([TopicPartition(request["topic"], 0, 0)])
    values = []
    while len(values) < len(request["offsets"]):
        message = consumer.poll(WAIT_SECONDS)
        if not message.error() and message.offset() in request["offsets"]:
            value = deserializer(message.value(), SerializationContext(message.topic(), MessageField.VALUE, message.headers()))
            values.append(value if isinstance(value, dict) else json_format.MessageToDict(value))
    return values


for line in sys.stdin:
    # A process can import only one version of the generated code.
    if os.fork() == 0:
        request = json.loads(line)
        try:
            action = write if request["action"] == "write" else read
            response = {"result": action(request, SchemaRegistryClient({"url": request["registry"]}))}
        except Exception as error:
            response = {"error": repr(error), "status": getattr(error, "http_status_code", None)}
        print(json.dumps(response), flush=True)
        os._exit(0)
    if os.wait()[1] != 0:
        sys.exit("a request crashed")
