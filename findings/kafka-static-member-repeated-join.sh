#!/usr/bin/env bash
# Apache Kafka 4.4.0: a static member of a consumer group (KIP-848) is refused as its own rival if it repeats its join.
#
# A member joins with epoch 0, and does so again under the same member id if the response is lost or if it is fenced.
# A dynamic member then gets its assignment again. A static member gets UNRELEASED_INSTANCE_ID, which says that the
# instance id belongs to a member with its own id.
#
# Seen, sending the same ConsumerGroupHeartbeat v1 twice:
#   without an instance id    error codes 0, 0
#   with an instance id       error codes 0, 111 ("Static member a with instance id i cannot join the group because the
#                             instance id is owned by a member.")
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
offsets.topic.num.partitions=1
offsets.topic.replication.factor=1
EOF
kafka=(java -Xmx384m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -cp 'jars/*')
"${kafka[@]}" kafka.tools.StorageTool format -t AAAAAAAAAAAAAAAAAAAAAA -c server.properties >/dev/null 2>&1
"${kafka[@]}" kafka.Kafka server.properties >/dev/null 2>&1 &
pid=$!
python3 - "$port" <<'EOF'
import socket, struct, sys, time

def call(key, body):
    with socket.create_connection(("127.0.0.1", int(sys.argv[1])), 60) as connection, connection.makefile("rb") as stream:
        request = struct.pack(">hhih", key, 1, 0, -1) + body
        connection.sendall(struct.pack(">i", len(request)) + request)
        return stream.read(struct.unpack(">i", stream.read(4))[0])

def text(value):
    return b"\0" if value is None else bytes([len(value) + 1]) + value

def join(group, instance_id):
    fields = text(group) + text(b"a") + struct.pack(">i", 0) + text(instance_id) + text(None) + struct.pack(">i", 30000)
    response = call(68, b"\0" + fields + b"\2" + text(b"t") + text(None) + text(None) + b"\1\0")
    return struct.unpack(">h", response[9:11])[0], response[12:]

for _ in range(600):
    try:
        # FindCoordinator creates the offsets topic.
        call(10, b"\0\1g\0")
        if join(b"ready", None)[0] == 0:
            break
    except (OSError, struct.error):
        pass
    time.sleep(0.5)
dynamic = [join(b"dynamic", None) for _ in range(2)]
static = [join(b"static", b"i") for _ in range(2)]
print([code for code, _ in dynamic], [code for code, _ in static], static[1][1])
assert [code for code, _ in dynamic + static] == [0, 0, 0, 111] and b"owned by a member" in static[1][1]
EOF
