#!/usr/bin/env bash
# `corelog consume --group` and Kafka's console consumer in one group: each record is read once, and each member takes
# over when the other leaves.
#
# usage: mixed.sh HOST:PORT
set -euo pipefail
cd "$(dirname "$0")"
. ./dependencies.sh
. ./check.sh
broker=$1
run=$(date +%s)-$$
topic=mixed-$run
group=mixed-$run
lines=0

corelog() { within 120 "$corelog" "$@" --bootstrap "$broker"; }
# These use exec so that signals reach the consumer; call them only in the background.
corelog_member() { exec timeout --kill-after=5 120 "$corelog" consume "$topic" --group "$group" --bootstrap "$broker"; }
java_member() {
    exec timeout --kill-after=5 120 java -Xmx256m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -cp "$jars/*" \
        org.apache.kafka.tools.consumer.ConsoleConsumer --bootstrap-server "$broker" --topic "$topic" --group "$group" \
        --from-beginning --command-property client.id=java
}
# write COUNT: produces the next COUNT numbers, spread evenly over the partitions.
write() {
    local partition
    for partition in 0 1 2 3; do
        seq $((lines + partition + 1)) 4 $((lines + $1)) | within 120 kcat -b "$broker" -P -t "$topic" -p $partition
    done
    lines=$((lines + $1))
}
# Prints the client ID of each partition's owner, sorted.
readers() { corelog group describe "$group" | awk '$1 == "'"$topic"'" { print $7 }' | sort | tr '\n' ' '; }
count() { cat "$@" | wc -l; }

corelog topic create "$topic" --partitions 4 >/dev/null
corelog_member >"$scratch/ours" 2>"$scratch/ours-stderr" &
first=$!
java_member >"$scratch/java" 2>"$scratch/java-stderr" &
second=$!
trap 'kill $first $second 2>/dev/null || true; rm -rf "$scratch"' EXIT
assert_eventually "both members have partitions" "corelog corelog java java " readers
write 40
assert_eventually "corelog's member reads its part" 20 count "$scratch/ours"
assert_eventually "Java's member reads its part" 20 count "$scratch/java"

kill -TERM $second
wait $second || true
assert_eventually "corelog's member takes over" "corelog corelog corelog corelog " readers
write 40
assert_eventually "corelog's member reads all partitions" 60 count "$scratch/ours"

java_member >"$scratch/java-again" 2>"$scratch/java-stderr" &
second=$!
assert_eventually "Java's member comes back" "corelog corelog java java " readers
kill -TERM $first
wait $first || true
assert_eventually "Java's member takes over" "java java java java " readers
write 40
assert_eventually "Java's member reads all partitions" 40 count "$scratch/java-again"
kill -TERM $second
wait $second || true
assert_equal "each record was read once" "$(seq 1 $lines)" "$(sort -n "$scratch/ours" "$scratch/java" "$scratch/java-again")"
finish
