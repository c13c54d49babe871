#!/usr/bin/env bash
# Moves replicas between log directories with kafka-reassign-partitions and kafka-log-dirs. Starts its own broker.
#
# usage: log-dirs.sh [--kafka]      (--kafka starts Apache Kafka instead of Corelog, to verify the expectations)
set -euo pipefail
cd "$(dirname "$0")"
. ./dependencies.sh
. ./check.sh
install_jars
run=$$
pid=
trap '{ kill -KILL $pid && wait $pid; } 2>/dev/null || true; rm -rf "$scratch"' EXIT
. ./tools.sh

is_open() { (exec 3<>"/dev/tcp/127.0.0.1/$1") 2>/dev/null; }
ports=()
for ((port = 10000 + RANDOM % 9000; ${#ports[@]} < 2; port++)); do is_open $port || ports+=("$port"); done
broker=127.0.0.1:${ports[0]}
cat >"$scratch/server.properties" <<END
process.roles=broker,controller
node.id=1
controller.quorum.voters=1@127.0.0.1:${ports[1]}
listeners=PLAINTEXT://$broker,CONTROLLER://127.0.0.1:${ports[1]}
controller.listener.names=CONTROLLER
log.dirs=$scratch/a,$scratch/b
offsets.topic.replication.factor=1
END
if [ "${1:-}" = --kafka ]; then
    kafka=(java -Xmx384m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -cp "$jars/*")
    "${kafka[@]}" kafka.tools.StorageTool format -t AAAAAAAAAAAAAAAAAAAAAA -c "$scratch/server.properties" >"$scratch/broker.log" 2>&1
    "${kafka[@]}" kafka.Kafka "$scratch/server.properties" >>"$scratch/broker.log" 2>&1 &
else
    "$corelog" start --config "$scratch/server.properties" --cores 2 --memory 256M --metrics off \
        --set corelog.journal.file.bytes=8388608 >"$scratch/broker.log" 2>&1 &
fi
pid=$!
listens() { is_open "${ports[0]}" && echo yes; }
assert_eventually "the broker starts" yes listens

# Prints the directories that list the partition, with + for a future replica.
listed() {
    tool org.apache.kafka.tools.LogDirsCommand --bootstrap-server "$broker" --describe --topic-list moved
    grep '^{' "$scratch/out" | python3 -c '
import json, sys
(broker,) = json.load(sys.stdin)["brokers"]
print(*sorted(it["logDir"][-1] + "+" * replica["isFuture"] for it in broker["logDirs"] for replica in it["partitions"]))'
}
reassign() {
    tool org.apache.kafka.tools.reassign.ReassignPartitionsCommand --bootstrap-server "$broker" \
        --reassignment-json-file "$scratch/plan.json" "$@"
}
throttle() {
    tool org.apache.kafka.tools.ConfigCommand --bootstrap-server "$broker" --describe --entity-type brokers --entity-name 1
    grep -Eo '^ *replica.alter.log.dirs.io.max.bytes.per.second=[0-9]+' "$scratch/out" | cut -d= -f2
}

tool org.apache.kafka.tools.TopicCommand --bootstrap-server "$broker" --create --topic moved --partitions 1
seq -f '%01000g' 40000 >"$scratch/records"
input=$scratch/records tool "${console_producer[@]}" --bootstrap-server "$broker" --topic moved
listed >"$scratch/source"
source=$(<"$scratch/source")
target=$(tr ab ba <<<"$source")
cat >"$scratch/plan.json" <<END
{"version": 1, "partitions": [{"topic": "moved", "partition": 0, "replicas": [1], "log_dirs": ["$scratch/$target"]}]}
END

reassign --execute --replica-alter-log-dirs-throttle 1000
assert_matches "reassign-partitions --execute" "Successfully started moving log directory to $scratch/$target for replica moved-0"
assert_eventually "log-dirs shows the future replica" "$(printf '%s\n' "$source" "$target+" | sort | paste -sd' ')" listed
reassign --verify
assert_matches "reassign-partitions --verify, throttled" "Reassignment of replica moved-0-1 is still in progress"

reassign --cancel
assert_eventually "reassign-partitions --cancel" "$source" listed

reassign --execute --replica-alter-log-dirs-throttle 500000000
assert_eventually "the throttle is set" 500000000 throttle
assert_eventually "the move ends" "$target" listed
reassign --verify
assert_matches "reassign-partitions --verify" "Reassignment of replica moved-0-1 completed successfully"
assert_eventually "the throttle is removed" "" throttle

tool org.apache.kafka.tools.consumer.ConsoleConsumer --bootstrap-server "$broker" --topic moved --partition 0 --offset earliest \
    --max-messages 40000
assert_same_file "the records are intact" "$scratch/records" "$scratch/out"
finish
