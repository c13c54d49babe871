#!/usr/bin/env bash
# confluent-kafka 2.16.1 (librdkafka) with Apache Kafka 4.4.0: a valid transaction fails because the previous one had a
# refused record.
#
# After INVALID_RECORD, librdkafka requires an abort, but neither raises the producer epoch nor reuses the sequence number.
# It notices the gap when it is about to send the next transaction's record, fails that transaction too, and only then
# raises the epoch.
#
# Seen, for four transactions of one record on a compacted topic, of which only the second has no key:
#   committed, INVALID_RECORD, OUT_OF_ORDER_SEQUENCE_NUMBER ("skipped sequence numbers"), committed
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
transaction.state.log.num.partitions=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
log.cleanup.policy=compact
EOF
kafka=(java -Xmx384m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -cp 'jars/*')
"${kafka[@]}" kafka.tools.StorageTool format -t AAAAAAAAAAAAAAAAAAAAAA -c server.properties >/dev/null 2>&1
python3 -m venv venv
venv/bin/pip -q install confluent-kafka==2.16.1
venv/bin/python - "$port" "${kafka[@]}" kafka.Kafka server.properties <<'EOF'
import subprocess, sys
from confluent_kafka import KafkaException, Producer

def transact(key):
    producer.begin_transaction()
    producer.produce("t", b"value", key)
    try:
        producer.commit_transaction(120)
        return "committed"
    except KafkaException as exception:
        print(exception)
        producer.abort_transaction(120)
        return exception.args[0].name()

broker = subprocess.Popen(sys.argv[2:], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
try:
    config = {"bootstrap.servers": f"127.0.0.1:{sys.argv[1]}", "log_level": 0, "reconnect.backoff.max.ms": 200}
    producer = Producer({**config, "transactional.id": "id"})
    producer.init_transactions(180)
    results = [transact(key) for key in (b"key", None, b"key", b"key")]
    print(results)
    assert results == ["committed", "INVALID_RECORD", "OUT_OF_ORDER_SEQUENCE_NUMBER", "committed"]
finally:
    broker.kill()
    broker.wait()
EOF
