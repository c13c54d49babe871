#!/usr/bin/env bash
# Runs the examples of docs/schedules.md, and reads the schedule and its target with other clients.
#
# usage: schedules.sh HOST:PORT
set -euo pipefail
cd "$(dirname "$0")"
. ./dependencies.sh
. ./check.sh
install_java
install_venv
broker=$1

# example LANGUAGE: prints the guide's code in that language.
example() { sed -n "/^\`\`\`$1\$/,/^\`\`\`\$/{/^\`\`\`/!p}" ../../docs/schedules.md; }
run_java() { within 120 java "@$java_options" "$@"; }
# The guide has cancelled the second order and the record for tomorrow, so neither may appear.
delivered() { within 60 kcat -b "$broker" -C -t reminders -e -q -X isolation.level=read_uncommitted | LC_ALL=C sort; }

mkdir "$scratch/bin"
ln -s "$(realpath "$corelog")" "$scratch/bin/corelog"
example sh >"$scratch/guide"
example java >"$scratch/Expiry.java"
example python >"$scratch/retries.py"

assert_equal "the commands deliver the record with the topic's delay" "after the topic's delay" \
    "$(PATH=$scratch/bin:$PATH CORELOG_BOOTSTRAP=$broker within 120 bash -euo pipefail "$scratch/guide" | tail -1)"
run_java "$scratch/Expiry.java" "$broker" 2>"$scratch/stderr" || cat "$scratch/stderr"
assert_equal "Python gets its retries" $'attempt 1\nattempt 2\nattempt 3' \
    "$(within 120 "$venv/bin/python" "$scratch/retries.py" "$broker")"
assert_eventually "the target has each due record once" $'after the topic\'s delay\norder-1 has expired\nretry\nretry\nretry' delivered

# Ten records, among the checkpoints and a transaction marker.
for level in read_committed read_uncommitted; do
    assert_equal "librdkafka skips the checkpoints with $level" 10 \
        "$(within 60 kcat -b "$broker" -C -t reminders-later -e -q -X isolation.level=$level -f '%o\n' | wc -l)"
done
assert_equal "Java skips the checkpoints" 10 "$(run_java org.apache.kafka.tools.consumer.ConsoleConsumer --bootstrap-server "$broker" \
    --topic reminders-later --partition 0 --offset earliest --isolation-level read_committed --max-messages 10 2>/dev/null | wc -l)"

# The broker and librdkafka's copy of Java's partitioner choose the same partitions.
for topic in by-broker by-client; do "$corelog" topic create $topic --partitions 7 --bootstrap "$broker" >/dev/null; done
"$corelog" topic create by-broker-later --config corelog.schedule.target=by-broker --bootstrap "$broker" >/dev/null
for topic in by-broker-later by-client; do
    seq -f 'key-%g:value' 50 | within 60 kcat -b "$broker" -P -t $topic -K : -X partitioner=murmur2_random
done
placement() { within 60 kcat -b "$broker" -C -t "$1" -e -q -f '%k %p\n' | sort; }
assert_eventually "keys go to the partitions of Java's partitioner" "$(placement by-client)" placement by-broker

# Cancellations reach the records of librdkafka's default partitioner, or are refused.
cli() { within 60 "$corelog" "$@" --bootstrap "$broker"; }
with_id() { within 60 kcat -b "$broker" -P -t expiries-later -K : -Z -H corelog-schedule-id=a "$@"; }
outcome() { if "$@" >/dev/null 2>&1; then echo accepted; else echo refused; fi; }
expired() { within 60 kcat -b "$broker" -C -t expiries -e -q; }
cli topic create expiries >/dev/null
cli topic create expiries-later --partitions 3 --config corelog.schedule.target=expiries --config corelog.schedule.delay.ms=3600000 >/dev/null
seq -f 'key-%g:cancelled' 100 | with_id
assert_equal "a schedule cannot grow" refused "$(outcome cli topic alter expiries-later --partitions 4)"
assert_equal "another partitioner cannot cancel" refused "$(seq -f 'key-%g:' 100 | outcome with_id -X partitioner=murmur2_random)"
seq -f 'key-%g:' 50 | with_id
seq -f 'key-%g:' 51 100 | cli produce expiries-later --key-separator : --schedule-id a --tombstones
for partition in 0 1 2; do echo last | cli produce expiries-later --partition $partition; done
cli topic alter expiries-later --config corelog.schedule.delay.ms=0 >/dev/null
assert_eventually "no cancelled record is delivered" $'last\nlast\nlast' expired
finish
