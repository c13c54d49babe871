"""A record with every field and enum value of the Protobuf files that need no reference, from the Python client's descriptors."""

import importlib
import pkgutil

import google.type
from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory
from google.protobuf.descriptor import FieldDescriptor

CONFLUENT_MODULES = ["meta_pb2", "type.decimal_pb2", "type.variant_pb2"]


def files():
    modules = [f"google.type.{module.name}" for module in pkgutil.iter_modules(google.type.__path__)]
    modules += [f"confluent_kafka.schema_registry.confluent.{name}" for name in CONFLUENT_MODULES]
    return [importlib.import_module(name).DESCRIPTOR for name in modules]


def fill(message, order):
    """Sets every field to a value of its own. Of a oneof, the last field in `order` remains."""
    for field in order(message.DESCRIPTOR.fields):
        current = getattr(message, field.name)
        value = {FieldDescriptor.TYPE_STRING: field.name, FieldDescriptor.TYPE_BYTES: field.name.encode()}.get(field.type, field.number)
        if field.enum_type:
            current.extend(it.number for it in field.enum_type.values)
        elif field.message_type and field.message_type.GetOptions().map_entry:
            current[field.name] = field.name
        elif field.message_type:
            fill(current.add() if field.is_repeated else current, order)
        elif field.is_repeated:
            current.append(value)
        else:
            setattr(message, field.name, value)
    return message


def samples():
    """Returns the text of a schema, and records of it as pairs of bytes and JSON."""
    types = [it for file in files() for it in [*file.message_types_by_name.values(), *file.enum_types_by_name.values()]]
    fields = [{"name": f"f{at}", "number": at, "label": "LABEL_REPEATED", "type_name": f".{it.full_name}"} for at, it in enumerate(types, 1)]
    imports = [file.name for file in files()]

    file = descriptor_pb2.FileDescriptorProto(name="all.proto", dependency=imports, message_type=[{"name": "All", "field": fields}])
    descriptor = descriptor_pool.Default().AddSerializedFile(file.SerializeToString()).message_types_by_name["All"]
    messages = [fill(message_factory.GetMessageClass(descriptor)(), order) for order in [list, reversed]]

    text = "syntax = 'proto3';" + "".join(f"import '{name}';" for name in imports)
    text += "message All {" + "".join("repeated {type_name} {name} = {number};".format(**field) for field in fields) + "}"
    return text, [(message.SerializeToString(), json_format.MessageToDict(message, preserving_proto_field_name=True)) for message in messages]
