#!/usr/bin/env bash
# Runs Kafka's consumer group tools and its console and verifiable consumers against a broker. suites/groups.rs covers
# groups with running members.
#
# usage: groups.sh HOST:PORT
set -euo pipefail
cd "$(dirname "$0")"
. ./dependencies.sh
. ./check.sh
. ./tools.sh
broker=$1
run=$(date +%s)-$$
topic=topic-$run
group=group-$run

groups() { tool org.apache.kafka.tools.consumer.group.ConsumerGroupCommand --bootstrap-server "$broker" "$@"; }
reset() { groups --reset-offsets --group "$group" "$@"; }
console() { tool org.apache.kafka.tools.consumer.ConsoleConsumer --bootstrap-server "$broker" "$@"; }
# lines FIRST LAST PARTITION: produces the numbers FIRST to LAST.
lines() { seq "$1" "$2" | within 120 kcat -b "$broker" -P -t "$topic" -p "$3"; }
offsets_head="GROUP TOPIC PARTITION CURRENT-OFFSET LOG-END-OFFSET LAG CONSUMER-ID HOST CLIENT-ID"
reset_head="GROUP TOPIC PARTITION NEW-OFFSET"
rows() { printf '\ngroup topic 0 %s\ngroup topic 1 %s' "$1" "$2"; }

tool org.apache.kafka.tools.TopicCommand --bootstrap-server "$broker" --create --topic "$topic" --partitions 2
assert_output "topics --create" "Created topic topic."
lines 1 30 0
between=$(date -u +%Y-%m-%dT%H:%M:%S.%3N)
lines 31 40 0
lines 1 10 1

tool org.apache.kafka.tools.VerifiableConsumer --bootstrap-server "$broker" --topic "$topic" --group-id "$group" \
    --max-messages 50 --reset-policy earliest --session-timeout 10000
assert_equal "verifiable consumer" "0 2 assigned, 50 consumed, committed, shutdown" "$status $(python3 - "$scratch/out" <<'END'
import json, sys
with open(sys.argv[1]) as file:
    events = [json.loads(line) for line in file if line.startswith("{")]
events_named = lambda name: [event for event in events if event["name"] == name]
assigned = max(len(event["partitions"]) for event in events_named("partitions_assigned"))
committed = {offset["partition"]: offset["offset"] for event in events_named("offsets_committed") if event["success"] for offset in event["offsets"]}
print(f"{assigned} assigned, {sum(event['count'] for event in events_named('records_consumed'))} consumed,"
      f" {'committed' if committed == {0: 40, 1: 10} else committed}, {'shutdown' if events_named('shutdown_complete') else 'none'}")
END
)"

groups --list
assert_matches "consumer-groups --list" "^group$"
groups --list --state
assert_matches "consumer-groups --list --state" "^group Empty$"
groups --list --state Empty --type classic
assert_matches "consumer-groups --list of a state and a type" "^group Classic Empty$"
groups --list --state Stable
assert_equal "consumer-groups --list of another state" "" "$(plain | grep '^group ' || true)"
groups --list --type consumer
assert_equal "consumer-groups --list of another type" "" "$(plain | grep '^group ' || true)"
groups --describe --group "$group"
assert_lines "consumer-groups --describe" "$offsets_head
group topic 0 40 40 0 - - -
group topic 1 10 10 0 - - -"
groups --describe --group "$group" --state
assert_output "consumer-groups --describe --state" "GROUP COORDINATOR (ID) ASSIGNMENT-STRATEGY STATE #MEMBERS
group $broker (1) - Empty 0"
groups --describe --group "$group" --members
assert_output "consumer-groups --describe --members" "GROUP CONSUMER-ID HOST CLIENT-ID #PARTITIONS"
groups --describe --group "none-$run"
assert_matches "consumer-groups --describe, unknown group" "GroupIdNotFoundException: Group none not found"

reset --topic "$topic" --to-earliest --dry-run
assert_lines "reset-offsets --to-earliest --dry-run" "$reset_head$(rows 0 0)"
groups --describe --group "$group" --offsets
assert_matches "reset-offsets --dry-run resets nothing" "^group topic 0 40 40 0 "
reset --topic "$topic" --to-earliest --execute
assert_lines "reset-offsets --to-earliest" "$reset_head$(rows 0 0)"
groups --describe --group "$group" --offsets
assert_matches "consumer-groups --describe after a reset" "^group topic 0 0 40 40 - - -$"
reset --topic "$topic:0" --to-offset 7 --execute
assert_output "reset-offsets --to-offset of one partition" "$reset_head
group topic 0 7"
reset --all-topics --shift-by 5 --execute
assert_lines "reset-offsets --shift-by" "$reset_head$(rows 12 5)"
reset --topic "$topic" --shift-by -6 --execute
assert_matches "reset-offsets --shift-by backwards, no further than the start" "^group topic 1 0$"
reset --topic "$topic" --to-datetime "$between" --execute
assert_lines "reset-offsets --to-datetime" "$reset_head$(rows 30 0)"
reset --topic "$topic" --by-duration PT1H --dry-run
assert_lines "reset-offsets --by-duration" "$reset_head$(rows 0 0)"
reset --topic "$topic" --to-current --export --dry-run
assert_lines "reset-offsets --to-current --export" "topic,0,30
topic,1,0"
printf '%s,0,33\n%s,1,3\n' "$topic" "$topic" >"$scratch/csv"
reset --from-file "$scratch/csv" --execute
assert_lines "reset-offsets --from-file" "$reset_head$(rows 33 3)"
reset --topic "$topic" --to-offset 1000 --dry-run
assert_matches "reset-offsets --to-offset beyond the end goes to the end" "^group topic 0 40$"
groups --reset-offsets --all-groups --topic "$topic" --to-latest --dry-run
assert_matches "reset-offsets --all-groups --to-latest" "^group topic 0 40$"
groups --describe --group "$group" --offsets
assert_matches "consumer-groups --describe after all resets" "^group topic 0 33 40 7 - - -$"

groups --delete-offsets --group "$group" --topic "$topic:1"
assert_output "consumer-groups --delete-offsets" "Request succeeded for deleting offsets from group group.
TOPIC PARTITION STATUS
topic 1 Successful"
groups --describe --group "$group" --offsets
assert_output "consumer-groups --describe after the deletion" "$offsets_head
group topic 0 33 40 7 - - -"

tool org.apache.kafka.tools.GroupsCommand --bootstrap-server "$broker" --list
assert_matches "groups --list" "^group Classic consumer$"
groups --delete --group "$group"
assert_matches "consumer-groups --delete" "^Deletion of requested consumer groups .'group'. was successful.$"
groups --delete --group "$group"
assert_matches "consumer-groups --delete, unknown group" "GroupIdNotFoundException: The group id does not exist"
groups --list
assert_equal "consumer-groups --list after the deletion" "" "$(plain | grep -x group || true)"

console --topic "$topic" --group "console-$run" --from-beginning --max-messages 50 --timeout-ms 30000
assert_equal "console consumer in a group" "$( (seq 1 40; seq 1 10) | sort)" "$(grep -Ex '[0-9]+' "$scratch/out" | sort)"
groups --describe --group "console-$run" --offsets
assert_equal "console consumer in a group has committed" "console topic 0 40 40 0 console topic 1 10 10 0" \
    "$(plain | awk '/^console/ { print $1, $2, $3, $4, $5, $6 }' | sort | tr '\n' ' ' | sed 's/ $//')"

# The group's __consumer_offsets partition: abs(String.hashCode()) % 50.
partition=$(python3 - "console-$run" <<'END'
import sys
value = 0
for character in sys.argv[1]:
    value = (31 * value + ord(character)) & 0xFFFFFFFF
print((value if value < 1 << 31 else (1 << 32) - value) % 50)
END
)
stored() {
    console --topic __consumer_offsets --partition "$partition" --offset earliest --timeout-ms 4000 \
        --formatter "org.apache.kafka.tools.consumer.$1"
    # The formatter puts no line between records.
    sed 's/}{"key"/}\n{"key"/g' "$scratch/out" | grep "console-$run" >"$scratch/stored" || true
}
stored_offsets() {
    stored OffsetsMessageFormatter
    python3 - "$scratch/stored" <<'END'
import json, sys
last = {}
with open(sys.argv[1]) as file:
    for record in map(json.loads, file):
        key, value = record["key"], record["value"]
        assert key["type"] == 1 and value["version"] in (3, 4)
        last[key["data"]["partition"]] = value["data"]["offset"]
for partition in sorted(last):
    print(partition, last[partition], "consumer offset")
END
}
assert_eventually "console consumer with the offsets formatter" $'0 40 consumer offset\n1 10 consumer offset' stored_offsets
stored_generations() {
    stored GroupMetadataMessageFormatter
    python3 - "$scratch/stored" <<'END'
import json, sys
with open(sys.argv[1]) as file:
    records = [json.loads(line) for line in file]
assert all(record["key"]["type"] == 2 and record["value"]["version"] == 3 for record in records)
values = [record["value"]["data"] for record in records]
full = [value["generation"] for value in values if value["protocolType"] == "consumer" and value["protocol"] == "range"
        and len(value["members"]) == 1 and value["members"][0]["clientHost"] == "/127.0.0.1"]
last = values[-1]
if full and not last["members"] and last["protocol"] is None and last["generation"] > full[0]:
    print("a generation with range, then one without members")
else:
    print(values)
END
}
assert_eventually "console consumer with the group metadata formatter" \
    "a generation with range, then one without members" stored_generations

seconds=300 tool org.apache.kafka.tools.EndToEndLatency --bootstrap-server "$broker" --topic "$topic" --num-records 200 --producer-acks all \
    --record-size 100
assert_matches "end-to-end latency" "^Percentiles: 50th = [0-9]+, 99th = [0-9]+, 99.9th = [0-9]+$"
tool org.apache.kafka.tools.ConsumerPerformance --bootstrap-server "$broker" --topic "$topic" --num-records 250 \
    --group "perf-$run" --timeout 30000
assert_equal "consumer-perf-test" "0 250" "$status $(tail -1 "$scratch/out" | awk -F', ' '{ print $5 }')"
finish
