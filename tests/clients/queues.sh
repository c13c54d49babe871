#!/usr/bin/env bash
# Runs kafka-console-share-consumer and kafka-share-groups against a broker.
#
# usage: queues.sh HOST:PORT
set -euo pipefail
cd "$(dirname "$0")"
. ./dependencies.sh
. ./check.sh
. ./tools.sh
broker=$1
run=$(date +%s)-$$
topic=jobs-$run
group=workers-$run
tools=org.apache.kafka.tools

groups() { tool $tools.consumer.group.ShareGroupCommand --bootstrap-server "$broker" "$@"; }
reset() { groups --reset-offsets --group "$group" --topic "$topic" --execute "$@"; }
# console COUNT OPTION...
console() { standalone_tool $tools.consumer.ConsoleShareConsumer --bootstrap-server "$broker" --topic "$topic" --group "$group" --max-messages "$@"; }
describe() { groups --describe --group "$group" --offsets; }
# Prints the described start offset and lag.
position() { plain | awk '$2 == "jobs" { print $4, $5 }'; }

tool $tools.TopicCommand --bootstrap-server "$broker" --create --topic "$topic" --partitions 1
tool $tools.TopicCommand --bootstrap-server "$broker" --create --topic "dlq.$run" --partitions 1 --config errors.deadletterqueue.group.enable=true
tool $tools.ConfigCommand --bootstrap-server "$broker" --alter --entity-type groups --entity-name "$group" --add-config \
    "errors.deadletterqueue.topic.name=dlq.$run,errors.deadletterqueue.copy.record.enable=true"
assert_matches "configs --entity-type groups" "^Completed updating config for group workers"
seq 1 6 | within 120 kcat -b "$broker" -P -t "$topic" -X linger.ms=500

reset --to-earliest
assert_matches "share-groups --reset-offsets creates the group" "^workers jobs 0 0$"
describe
assert_equal "share-groups --describe --offsets" "0 6" "$(position)"
console 6
assert_output "console-share-consumer" "$(seq 1 6)"
describe
assert_equal "accepted records are no lag" 0 "$(position | cut -d' ' -f2)"
groups --list --state
assert_matches "share-groups --list --state" "^workers Empty$"

reset --to-latest
seq 7 8 | within 120 kcat -b "$broker" -P -t "$topic" -X linger.ms=500
console 4 --release --formatter-property print.delivery=true
assert_output "console-share-consumer --release" $'Delivery:1 7\nDelivery:1 8\nDelivery:2 7\nDelivery:2 8'
console 2 --reject
assert_output "console-share-consumer --reject" $'7\n8'
headers="__dlq.errors.topic=$topic,__dlq.errors.partition=0,__dlq.errors.offset"
assert_equal "the dead-letter topic has the rejected records" "7 $headers=6"$'\n'"8 $headers=7" \
    "$(within 120 kcat -b "$broker" -C -t "dlq.$run" -c 2 -q -f '%s %h\n' | cut -d, -f1-3)"

groups --delete-offsets --group "$group" --topic "$topic"
assert_matches "share-groups --delete-offsets" "^jobs Successful$"
describe
assert_equal "no offsets are left" "0 " "$status $(position)"
reset --to-earliest
groups --delete --group "$group"
assert_matches "share-groups --delete" "^Deletion of requested share groups \('workers'\) was successful"
groups --list
assert_equal "the deleted group is not listed" "" "$(grep "$run" "$scratch/out" || true)"
finish
