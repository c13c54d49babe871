#!/usr/bin/env bash
# Apache Kafka's own tools against a broker: kafka-producer-perf-test with every codec and acknowledgement, kafka-get-offsets
# for every kind of offset, and the console consumer on an assigned partition.
#
# usage: java.sh HOST:PORT
set -euo pipefail
cd "$(dirname "$0")"
. ./dependencies.sh
. ./check.sh
. ./tools.sh
broker=$1
run=$(date +%s)-$$
count=20000

offsets_of() { tool org.apache.kafka.tools.GetOffsetShell --bootstrap-server "$broker" "$@"; }
console() { tool org.apache.kafka.tools.consumer.ConsoleConsumer --bootstrap-server "$broker" --topic "java-console-$run" --partition 0 "$@"; }

# perf TOPIC PROPERTY...
perf() {
    local topic=$1
    shift
    seconds=120 tool org.apache.kafka.tools.ProducerPerformance --topic "$topic" --num-records $count --record-size 200 --throughput -1 \
        --bootstrap-server "$broker" --command-property "$@"
    assert_equal "producer-perf-test $*" "$count records sent" "$(grep -o '^[0-9]* records sent' "$scratch/out" | tail -1)"
    grep -v SLF4J "$scratch/stderr" | head -5 || true
}

offsets_of --version
echo "Kafka $(cat "$scratch/out")"
for codec in none gzip snappy lz4 zstd; do
    perf "java-$codec-$run" acks=all compression.type=$codec
done
perf "java-acks-1-$run" acks=1 enable.idempotence=false
perf "java-acks-0-$run" acks=0 enable.idempotence=false
end_offset() { offsets_of --topic "java-acks-0-$run" && cut -d: -f3 "$scratch/out"; }
assert_eventually "records without acknowledgement are written" $count end_offset
before=$(date +%s%3N)

# offsets LABEL TIME EXPECTED: checks kafka-get-offsets for all topics of this run.
offsets() {
    offsets_of --topic "java-.*-$run" --time "$2"
    sed "s/-$run//" "$scratch/out" | sort >"$scratch/offsets"
    for topic in acks-0 acks-1 gzip lz4 none snappy zstd; do
        echo "java-$topic:0:$3"
    done >"$scratch/expected"
    assert_same_file "get-offsets $1" "$scratch/expected" "$scratch/offsets"
}
offsets latest -1 $count
offsets earliest -2 0
offsets earliest-local -4 0
offsets "since 1970" 0 0
# Kafka returns no offset for a timestamp after the last record.
offsets_of --topic "java-.*-$run" --time "$((before + 3600000))"
assert_equal "get-offsets for a future time" "" "$(cat "$scratch/out")"
# The maximum timestamp is in the last batch.
offsets_of --topic "java-none-$run" --time -3
last=$(cut -d: -f3 "$scratch/out")
assert_equal "get-offsets max-timestamp" yes "$([ "${last:-0}" -gt 0 ] && [ "$last" -lt $count ] && echo yes)"

seq 1 5000 | sed 's/^/line /' >"$scratch/lines"
within 120 kcat -b "$broker" -P -t "java-console-$run" -z lz4 -l "$scratch/lines"
console --offset 0 --max-messages 5000 --timeout-ms 30000
assert_same_file "console consumer from the start" "$scratch/lines" "$scratch/out"
console --offset 4321 --max-messages 679 --timeout-ms 30000 --command-property check.crcs=true
tail -n +4322 "$scratch/lines" >"$scratch/tail"
assert_same_file "console consumer from inside a batch" "$scratch/tail" "$scratch/out"
finish
