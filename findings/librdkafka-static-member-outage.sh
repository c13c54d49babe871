#!/usr/bin/env bash
# librdkafka 2.12.1 with Apache Kafka 4.4.0: the only static member of a classic group is fenced after a broker outage.
#
# When no heartbeat succeeds for `session.timeout.ms`, librdkafka clears its member id and queues a revocation for the
# application. Until the application polls, heartbeats continue with the instance id and an empty member id. Kafka finds
# the instance id under the earlier member id and responds with FENCED_INSTANCE_ID, a fatal error for the consumer.
#
# Seen, with a consumer that does not poll during a broker restart that outlasts its session timeout:
#   without group.instance.id    rejoins and is assigned its partition again
#   with group.instance.id       "Fatal error: Broker: Static consumer fenced by other consumer with same
#                                group.instance.id"
#
# Needs Java 17, Maven and Python 3 with venv.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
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
python3 -m venv venv
venv/bin/pip -q install confluent-kafka==2.12.1
venv/bin/python - "$port" "${kafka[@]}" kafka.Kafka server.properties <<'EOF'
import subprocess, sys, time
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, libversion

assert libversion()[0] == "2.12.1"
common = {"bootstrap.servers": f"127.0.0.1:{sys.argv[1]}", "log_level": 0, "reconnect.backoff.max.ms": 200}

def start():
    return subprocess.Popen(sys.argv[2:], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

def subscribe(group, **extra):
    timeouts = {"session.timeout.ms": 6000, "heartbeat.interval.ms": 200}
    consumer, assignments = Consumer({**common, **timeouts, "group.id": group, **extra}), []
    consumer.subscribe(["t"], on_assign=lambda _, partitions: assignments.extend(partitions))
    return consumer, assignments

def next_assignment(consumer, assignments):
    assignments.clear()
    for _ in range(1200):
        try:
            message = consumer.poll(0.1)
            error = message.error() if message is not None else None
        except KafkaException as exception:
            error = exception.args[0]
        if error and (error.fatal() or error.code() == KafkaError._FATAL):
            return error.str()
        if assignments:
            return "assigned"
    return "timed out"

broker = start()
try:
    producer = Producer(common)
    producer.produce("t", b"record")
    assert producer.flush(120) == 0
    members = [subscribe("dynamic"), subscribe("static", **{"group.instance.id": "i"})]
    assert [next_assignment(*member) for member in members] == ["assigned"] * 2
    broker.terminate()
    broker.wait()
    time.sleep(8)
    broker = start()
    # A third group is served once the coordinator has loaded the first two.
    assert next_assignment(*subscribe("probe")) == "assigned"
    time.sleep(2)
    dynamic, static = (next_assignment(*member) for member in members)
    print(f"dynamic: {dynamic}\nstatic: {static}")
    assert dynamic == "assigned" and "Static consumer fenced" in static
finally:
    broker.kill()
    broker.wait()
EOF
