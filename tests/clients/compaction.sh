#!/usr/bin/env bash
# Reads a compacted topic with Kafka's console consumer: each key keeps its latest value at its original offset.
#
# usage: compaction.sh HOST:PORT
set -euo pipefail
cd "$(dirname "$0")"
. ./dependencies.sh
. ./check.sh
. ./tools.sh
broker=$1
run=$(date +%s)-$$
topic=compacted-$run

tool org.apache.kafka.tools.TopicCommand --bootstrap-server "$broker" --create --topic "$topic" --partitions 1 \
    --config cleanup.policy=compact --config segment.ms=200 --config min.cleanable.dirty.ratio=0.01 \
    --config delete.retention.ms=0 --config min.compaction.lag.ms=0
assert_output "topics --create with compaction" "Created topic compacted."
# Write 100 values for each of ten keys, then one tombstone.
seq 0 999 | sed 's/.*\(.\)$/key-\1:&/' | within 120 kcat -b "$broker" -P -t "$topic" -K: -z lz4
printf 'key-3:\n' | within 120 kcat -b "$broker" -P -t "$topic" -K: -Z
seq 990 999 | grep -v '3$' | sed 's/.*\(.\)$/key-\1 & Offset:&/' >"$scratch/latest"

# The active segment is never compacted, so keep producing to roll it.
read_keys() {
    echo "other:$(date +%N)" | within 120 kcat -b "$broker" -P -t "$topic" -K:
    tool org.apache.kafka.tools.consumer.ConsoleConsumer --bootstrap-server "$broker" --topic "$topic" --partition 0 \
        --offset earliest --timeout-ms 2000 --formatter-property print.key=true --formatter-property print.offset=true
    sed -n 's/^\(Offset:[0-9]*\)\tkey-\([0-9]\)\t\(.*\)$/key-\2 \3 \1/p' "$scratch/out" | sort
}
assert_eventually "console consumer on a compacted topic" "$(<"$scratch/latest")" read_keys
tool org.apache.kafka.tools.GetOffsetShell --bootstrap-server "$broker" --topic "$topic" --time -2
assert_output "get-offsets of a compacted topic" "compacted:0:0"
finish
