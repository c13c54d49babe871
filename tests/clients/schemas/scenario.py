"""Records with schemas, exchanged between clients while nodes are killed.

Each client is a worker that reads one JSON request per line, with `brokers`, `registry`, `topic`, `format`, `schema`, `imports`
and, for Protobuf, the directory `generated` with protoc's output. It creates new clients for each, so that nothing is cached.

    "action": "write", "value": V       registers the schema under TOPIC-value, produces V and responds {"result": OFFSET}
    "action": "read", "offsets": [...]  responds {"result": [V, ...]}

A failure is {"error": TEXT, "status": HTTP_STATUS}.
"""

import json
import os
import re
import select
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from confluent_kafka import Producer

import built_in
from harness import CACHE, Failure, Process, free_port, run_scenario, start_cluster, wait_until

HERE = Path(__file__).resolve().parent
WAIT_SECONDS = 300
FORMATS = ["AVRO", "PROTOBUF", "JSON"]
# Python and JavaScript can put the schema's GUID in a header instead of its id in the value.
HEADER_WRITERS = ["python", "javascript"]

MONEY = 'syntax = "proto3"; package shop; message Money { string currency = 1; sint32 cents = 2; }'
ORDER = """\
syntax = "proto3";
package shop;
import "shop/money.proto";

// Clients differ in whether they send comments and JSON names.
message Order {
  enum State { NEW = 0; PAID = 1; }
  message Line { int32 count = 1; }
  %s written_by = 1;
  Money price = 2;
  map<string, Line> lines = 3;
  State state = 4;
  repeated double weights = 5;
  oneof delivery { string address = 6; int32 store = 7; }
  optional bool gift = 8;
  %s
}
"""


def schema_text(format, notes, is_incompatible):
    """Returns the schema with `notes` optional fields. The incompatible one changes the type of `written_by`."""
    names = [f"note{index}" for index in range(notes)]
    if format == "PROTOBUF":
        return ORDER % ("int32" if is_incompatible else "string", " ".join(f"string {name} = {9 + at};" for at, name in enumerate(names)))
    if format == "JSON":
        properties = {name: {"type": "string"} for name in names}
        properties["writtenBy"] = {"type": "integer" if is_incompatible else "string"}
        properties |= {"price": {"$ref": "#/definitions/money"}, "weights": {"type": "array", "items": {"type": "number"}}}
        money = {"type": "object", "required": ["currency", "cents"]}
        schema = {"$schema": "http://json-schema.org/draft-07/schema#", "title": "Order", "type": "object", "properties": properties}
        return json.dumps(schema | {"additionalProperties": False, "definitions": {"money": money}}, indent=2)

    money = {"type": "record", "name": "Money", "fields": [{"name": "currency", "type": "string"}, {"name": "cents", "type": "long"}]}
    fields = [
        {"name": "writtenBy", "type": "int" if is_incompatible else "string"},
        {"name": "price", "type": money},
        {"name": "weights", "type": {"type": "array", "items": "double"}},
        *({"name": name, "type": ["null", "string"], "default": None} for name in names),
    ]
    return json.dumps({"type": "record", "name": "Order", "namespace": "shop", "fields": fields}, indent=2)


def value_of(format, notes, written_by):
    value = {"writtenBy": written_by, "price": {"currency": "€", "cents": -1250}, "weights": [0.5, -2.25]}
    if format == "PROTOBUF":
        value |= {"lines": {"tea": {"count": 3}}, "state": 1, "store": 7, "gift": True}
    return value | {f"note{index}": f"note {index}" for index in range(notes)}


def canonical(value):
    """Removes the differences that Protobuf's JSON mapping allows: the spelling of field names, and enums by name."""
    return {name.replace("_b", "B"): 1 if field == "PAID" else field for name, field in value.items()}


class Worker:
    def __init__(self, directory, name, command):
        self.log = directory / f"{name}.log"
        self.child = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=self.log.open("w"), text=True)
        Process.children.append(self.child)

    def call(self, request):
        print(json.dumps(request), file=self.child.stdin, flush=True)
        line = select.select([self.child.stdout], [], [], WAIT_SECONDS)[0] and self.child.stdout.readline()
        return json.loads(line) if line else {"error": f"no response; see {self.log}"}


def corelog(request, *arguments, input=""):
    environment = os.environ | {"CORELOG_BOOTSTRAP": request["brokers"], "CORELOG_SCHEMA_REGISTRY": request["registry"]}
    command = [os.environ["CORELOG_BIN"], *arguments, "--json"]
    output = subprocess.run(command, input=input, env=environment, capture_output=True, text=True, timeout=WAIT_SECONDS, check=True)
    return [json.loads(line) for line in output.stdout.splitlines()]


class CommandLine:
    """The same requests, carried out by `corelog`."""

    def call(self, request):
        try:
            return {"result": self.write(request) if request["action"] == "write" else self.read(request)}
        except subprocess.CalledProcessError as error:
            status = re.search(r"HTTP status (\d+)", error.stderr)
            return {"error": error.stderr, "status": status and int(status[1])}

    def write(self, request):
        def register(subject, text, *options):
            [added] = corelog(request, "schema", "register", subject, "-", "--format", request["format"], *options, input=text)
            return f"{subject}@{added['version']}"

        references = [f"--reference={name}={register(name, text)}" for name, text in request["imports"].items()]
        version = register(f"{request['topic']}-value", request["schema"], *references)
        [summary] = corelog(request, "produce", request["topic"], "--value-schema", version, input=json.dumps(request["value"]))
        return summary["partitions"][0]["firstOffset"]

    def read(self, request):
        records = corelog(request, "consume", request["topic"], "--exit", "--decode")
        return [record["value"] for record in records if record["offset"] in request["offsets"]]


def can_read(reader, format, writer, has_header):
    if has_header:
        return reader in [*HEADER_WRITERS, "corelog"]
    # @kafkajs/confluent-schema-registry 4.1.0 writes no Protobuf message indexes.
    return (format, writer) != ("PROTOBUF", "kafkajs") or reader in ["kafkajs", "corelog"]


class Scenario:
    def __init__(self, directory):
        self.directory = directory
        addresses = [f"127.0.0.1:{free_port()}" for _ in range(3)]
        self.nodes, brokers = start_cluster([f"corelog.schema.registry.listener={it}" for it in addresses])
        self.urls = [f"http://{address}" for address in addresses]
        self.target = {"brokers": brokers, "registry": ",".join(self.urls)}
        self.clients = {
            "python": Worker(directory, "python", [sys.executable, HERE / "python_worker.py"]),
            "javascript": Worker(directory, "javascript", ["node", CACHE / "schemas-node/worker.js", "confluent"]),
            "kafkajs": Worker(directory, "kafkajs", ["node", CACHE / "schemas-node/worker.js", "kafkajs"]),
            "go": Worker(directory, "go", [CACHE / "schemas-go"]),
            "corelog": CommandLine(),
        }
        # By format and offset: the writer, whether it used a header, and the value.
        self.written = {format: {} for format in FORMATS}

    def requests(self, notes, is_incompatible=False):
        """Returns the common part of a request for each format, after running protoc."""
        generated = self.directory / f"generated-{notes}-{is_incompatible}"
        if not generated.exists():
            (generated / "shop").mkdir(parents=True)
            (generated / "shop/money.proto").write_text(MONEY)
            (generated / "order.proto").write_text(schema_text("PROTOBUF", notes, is_incompatible))
            options = ["-I.", "--python_out=.", "--descriptor_set_out=descriptors", "shop/money.proto", "order.proto"]
            subprocess.run([sys.executable, "-m", "grpc_tools.protoc", *options], cwd=generated, check=True)

        def request(format):
            imports = {"shop/money.proto": MONEY} if format == "PROTOBUF" else {}
            schema = {"format": format, "schema": schema_text(format, notes, is_incompatible), "imports": imports}
            return self.target | schema | {"topic": format.lower(), "generated": str(generated)}

        return [request(format) for format in FORMATS]

    def call(self, name, request):
        response = self.clients[name].call(request)
        if "error" in response:
            raise Failure(f"{name} cannot {request['action']} {request['format']}: {response['error']}")
        return response["result"]

    def in_all_clients(self, work, meanwhile=lambda: None):
        with ThreadPoolExecutor(len(self.clients)) as pool:
            results = pool.map(work, self.clients)
            meanwhile()
            list(results)

    def write_all(self, notes, meanwhile=lambda: None):
        requests = self.requests(notes)

        def write(name):
            for request in requests:
                for has_header in [False, True] if name in HEADER_WRITERS else [False]:
                    value = value_of(request["format"], notes, name)
                    offset = self.call(name, request | {"action": "write", "value": value, "header": has_header})
                    self.written[request["format"]][offset] = (name, has_header, value)

        self.in_all_clients(write, meanwhile)

    def read_all(self, notes):
        requests = self.requests(notes)

        def read(name):
            for request in requests:
                format = request["format"]
                records = sorted(self.written[format].items())
                expected = {offset: value for offset, (*origin, value) in records if can_read(name, format, *origin)}
                values = self.call(name, request | {"action": "read", "offsets": list(expected)})
                if [canonical(value) for value in values] != list(expected.values()):
                    raise Failure(f"{name} read {format} as {values}, not {list(expected.values())}")

        self.in_all_clients(read)

    def refuse_all(self, notes):
        requests = self.requests(notes, is_incompatible=True)

        def write(name):
            for request in requests:
                response = self.clients[name].call(request | {"action": "write", "value": value_of(request["format"], notes, 1)})
                # KafkaJS has the status only in its message.
                is_conflict = response.get("status") == 409 or "409" in response.get("error", "")
                if not is_conflict or not re.search("written_?[bB]y", response["error"]):
                    raise Failure(f"{name} got {response} for an incompatible {request['format']} schema")

        self.in_all_clients(write)

    def check_versions(self, count, urls):
        """Checks that all clients have registered the same schemas, whether as text or as descriptors, and that nodes agree."""
        for format in FORMATS:
            lists = [corelog(self.target | {"registry": url}, "schema", "list", f"{format.lower()}-value")[0] for url in urls]
            if len(lists[0]) != count or any(other != lists[0] for other in lists):
                raise Failure(f"expected {count} versions of {format} on every node, got {lists}")

    def check_built_in_imports(self):
        text, records = built_in.samples()
        [added] = corelog(self.target, "schema", "register", "built-in-value", "-", "--format", "PROTOBUF", input=text)
        corelog(self.target, "topic", "create", "built-in", "--partitions", "1")
        producer = Producer({"bootstrap.servers": self.target["brokers"]})
        for payload, _ in records:
            producer.produce("built-in", b"\0" + added["id"].to_bytes(4, "big") + b"\0" + payload)
        producer.flush(WAIT_SECONDS)

        values = [record["value"] for record in corelog(self.target, "consume", "built-in", "--exit", "--decode")]
        if values != [expected for _, expected in records]:
            raise Failure(f"corelog read the built-in types as {values}, not {records}")

    def kill_after_next_write(self, node):
        count = len(self.written[FORMATS[0]])
        wait_until("a client has written", lambda: len(self.written[FORMATS[0]]) > count)
        self.nodes[node].kill()

    def partitions(self, topic):
        try:
            return corelog(self.target, "topic", "describe", topic)[0][0]["partitions"]
        except subprocess.CalledProcessError:
            return []

    def run(self):
        wait_until("the nodes are ready", lambda: all(node.output().startswith("ready ") for node in self.nodes))
        for format in FORMATS:
            corelog(self.target, "topic", "create", format.lower(), "--partitions", "1")

        self.write_all(0)
        self.check_versions(1, self.urls)
        self.read_all(0)
        print("ok      all clients register the same schemas, and read each other's records in all formats")
        self.check_built_in_imports()
        print("ok      the built-in imports agree with the Python client's descriptors")

        for notes in [1, 2]:
            victim = self.partitions("_schemas")[0]["leader"] - 1
            survivors = [url for url in self.urls if url != self.urls[victim]]
            # Clients try the URLs in order.
            self.target["registry"] = ",".join([self.urls[victim], *survivors])
            self.write_all(notes, meanwhile=lambda: self.kill_after_next_write(victim))
            # Python and JavaScript spend seconds on the dead URL for every request.
            self.target["registry"] = ",".join(survivors)
            self.refuse_all(notes)
            self.check_versions(notes + 1, survivors)
            self.read_all(notes)
            print(f"ok      node {victim + 1}, the leader of _schemas, is killed: new fields are accepted, a changed type is refused")

            self.nodes[victim].start()
            topics = ["_schemas", *(format.lower() for format in FORMATS)]
            wait_until("the node is in sync", lambda: all([len(it["isr"]) for it in self.partitions(topic)] == [3] for topic in topics))
            self.check_versions(notes + 1, self.urls)
            print(f"ok      node {victim + 1} has all versions after its restart")


run_scenario(lambda directory: Scenario(directory).run())
