#!/usr/bin/env bash
# Apache Kafka 4.4.0: a timestamp lookup misses all records after a segment whose records have no timestamp (-1).
#
# Seen, with three segments of one record each, looking up 5000:
#   timestamps 4000, 5000, 6000    offset 1
#   timestamps -1, 5000, 6000      offset -1 (no such record)
#
# Needs Java 17, Maven and Python 3.
set -euo pipefail
dir=$(mktemp -d)
pid=
trap '[ -z "$pid" ] || { kill -KILL $pid; wait $pid; } 2>/dev/null || true; rm -rf "$dir"' EXIT
cd "$dir"
cat >pom.xml <<'EOF'
<project><modelVersion>4.0.0</modelVersion><groupId>finding</groupId><artifactId>finding</artifactId><version>1</version>
<dependencies><dependency><groupId>org.apache.kafka</groupId><artifactId>kafka_2.13</artifactId><version>4.4.0</version>
</dependency></dependencies></project>
EOF
mvn -B -q -ntp org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies -DoutputDirectory=jars
read -r port controller < <(python3 -c '
import socket
print(*(it.getsockname()[1] for it in [socket.create_server(("127.0.0.1", 0)) for _ in range(2)]))')
cat >server.properties <<EOF
process.roles=broker,controller
node.id=1
controller.quorum.voters=1@127.0.0.1:$controller
listeners=PLAINTEXT://127.0.0.1:$port,CONTROLLER://127.0.0.1:$controller
controller.listener.names=CONTROLLER
log.dirs=data
EOF
python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check confluent-kafka==2.16.1
kafka=(java -Xmx384m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -cp 'jars/*')
"${kafka[@]}" kafka.tools.StorageTool format -t AAAAAAAAAAAAAAAAAAAAAA -c server.properties >/dev/null 2>&1
"${kafka[@]}" kafka.Kafka server.properties >/dev/null 2>&1 &
pid=$!
timeout 300 venv/bin/python - "$port" <<'EOF'
import socket, struct, sys
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic

def offset(topic, timestamp):
    with socket.create_connection(("127.0.0.1", int(sys.argv[1])), 60) as connection, connection.makefile("rb") as stream:
        request = struct.pack(">hhihxibbb", 2, 9, 0, -1, -1, 0, 2, len(topic) + 1) + topic.encode()
        request += struct.pack(">biiqxxx", 2, 0, -1, timestamp)
        connection.sendall(struct.pack(">i", len(request)) + request)
        error, _, found = struct.unpack(">hqq", stream.read(struct.unpack(">i", stream.read(4))[0])[-25:-7])
        return None if error else found

config = {"bootstrap.servers": f"127.0.0.1:{sys.argv[1]}", "log_level": 0}
admin, producer = AdminClient(config), Producer(config)
found = []
for first in (-1, 4000):
    topic = f"t{len(found)}"
    admin.create_topics([NewTopic(topic, 1, 1, config={"segment.bytes": 1048576, "retention.ms": -1})], request_timeout=200)[topic].result()
    for timestamp in (first, 5000, 6000):
        producer.produce(topic, bytes(600_000), timestamp=timestamp)
        producer.flush()
    assert offset(topic, -1) == 3
    found.append(offset(topic, 5000))
print(found)
assert found == [-1, 1]
EOF
