#!/usr/bin/env bash
# Apache Kafka 4.4.0: a valid OAuth token is refused if it expires more than about 292 years from now.
#
# An identity provider may mark a token that never expires with the end of the year 9999. The broker validates the
# token, but then converts the session lifetime to nanoseconds, which overflows. It closes the connection without a
# SaslAuthenticate response, so the client gets no authentication error.
#
# Seen, with tokens that differ only in `exp`:
#   in 290 years    error code 0
#   in 295 years    connection closed
#   year 9999       connection closed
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
read -r port plain controller < <(python3 -c '
import socket
print(*(it.getsockname()[1] for it in [socket.create_server(("127.0.0.1", 0)) for _ in range(3)]))')
# Kafka's validator of unsigned tokens needs no provider. The result is the same with signed ones.
cat >server.properties <<EOF
process.roles=broker,controller
node.id=1
controller.quorum.voters=1@127.0.0.1:$controller
listeners=SASL_PLAINTEXT://127.0.0.1:$port,PLAINTEXT://127.0.0.1:$plain,CONTROLLER://127.0.0.1:$controller
listener.security.protocol.map=SASL_PLAINTEXT:SASL_PLAINTEXT,PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT
controller.listener.names=CONTROLLER
log.dirs=data
sasl.enabled.mechanisms=OAUTHBEARER
listener.name.sasl_plaintext.oauthbearer.sasl.jaas.config=\
org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required unsecuredLoginStringClaim_sub="broker";
EOF
kafka=(java -Xmx384m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -cp 'jars/*')
"${kafka[@]}" kafka.tools.StorageTool format -t AAAAAAAAAAAAAAAAAAAAAA -c server.properties >/dev/null 2>&1
"${kafka[@]}" kafka.Kafka server.properties >/dev/null 2>&1 &
pid=$!
python3 - "$port" <<'EOF'
import base64, json, socket, struct, sys, time

def log_in(expiry):
    parts = ({"alg": "none"}, {"sub": "alice", "iat": int(time.time()) - 60, "exp": int(expiry)})
    token = b"".join(base64.urlsafe_b64encode(json.dumps(it).encode()).rstrip(b"=") + b"." for it in parts)
    message = b"n,,\1auth=Bearer " + token + b"\1\1"
    with socket.create_connection(("127.0.0.1", int(sys.argv[1])), 60) as connection, connection.makefile("rb") as stream:
        for key, body in ((17, b"\0\x0bOAUTHBEARER"), (36, struct.pack(">i", len(message)) + message)):
            connection.sendall(struct.pack(">ihhih", 10 + len(body), key, 1, 0, -1) + body)
            prefix = stream.read(4)
            if not prefix:
                return "closed"
            response = stream.read(struct.unpack(">i", prefix)[0])
        return struct.unpack(">h", response[4:6])[0]

for _ in range(600):
    try:
        log_in(time.time() + 3600)
        break
    except OSError:
        time.sleep(0.5)
year = 365 * 86400
seen = [log_in(expiry) for expiry in (time.time() + 290 * year, time.time() + 295 * year, 253402300799)]
print(seen)
assert seen == [0, "closed", "closed"]
EOF
