#!/usr/bin/env bash
# Manages ACLs and user quotas with Kafka's tools, and checks what its clients may then do. The expected output is Apache
# Kafka's. The broker must have the authorizer, `allow.everyone.if.no.acl.found=true` and no ACL on the cluster.
#
# usage: acls.sh HOST:PORT
set -euo pipefail
cd "$(dirname "$0")"
. ./dependencies.sh
. ./check.sh
. ./tools.sh
broker=$1
run=$(date +%s)-$$
topic=guarded-$run
group=readers-$run

acls() { tool org.apache.kafka.tools.AclCommand --bootstrap-server "$broker" "$@"; }
topics() { tool org.apache.kafka.tools.TopicCommand --bootstrap-server "$broker" "$@"; }
configs() { tool org.apache.kafka.tools.ConfigCommand --bootstrap-server "$broker" "$@"; }
produce() {
    input=$scratch/record tool "${console_producer[@]}" --bootstrap-server "$broker" --topic "$topic" --sync
}
consume() {
    tool org.apache.kafka.tools.consumer.ConsoleConsumer --bootstrap-server "$broker" --topic "$topic" --group "$group" \
        --from-beginning --max-messages 1
}
echo hello >"$scratch/record"

topics --create --topic "$topic"
acls --add --allow-principal User:other --operation All --topic "$topic" --group "$group"
assert_equal "acls --add" 0 "$status"
acls --list --topic "$topic"
# shellcheck disable=SC2016 # Kafka prints these backticks.
assert_output "acls --list" 'Current ACLs for resource `ResourcePattern(resourceType=TOPIC, name=guarded, patternType=LITERAL)`:
 (principal=User:other, host=*, operation=ALL, permissionType=ALLOW)'
topics --list
assert_equal "a denied topic is not listed" "" "$(plain | grep guarded || true)"
produce
assert_fails "producer without ACLs" "TopicAuthorizationException"

acls --add --allow-principal User:ANONYMOUS --allow-host 127.0.0.0/8 --producer --topic "$topic" --resource-pattern-type prefixed
produce
assert_output "producer with a prefixed ACL for its network" ""
consume
assert_equal "consumer without ACLs" "" "$(plain)"
acls --add --allow-principal 'User:*' --consumer --topic "$topic" --group "$group"
consume
assert_output "consumer with ACLs" "hello"
acls --list --topic "$topic" --resource-pattern-type match
assert_equal "acls --list of all matching patterns" 6 "$(grep -c principal= "$scratch/out")"
topics --alter --topic "$topic" --partitions 2
assert_fails "topics --alter without Alter" "[Aa]uthorization"
configs --entity-type topics --entity-name "$topic" --alter --add-config retention.ms=1000000
assert_fails "configs --alter without AlterConfigs" "TopicAuthorizationException"

acls --add --deny-principal User:ANONYMOUS --operation Write --topic "$topic"
produce
assert_fails "a denial overrides the permission" "TopicAuthorizationException"
topics --delete --topic "$topic"
assert_output "topics --delete is open while the cluster has no ACL" ""
acls --remove --force --topic "$topic" --resource-pattern-type match
acls --list --topic "$topic" --resource-pattern-type match
assert_output "acls --remove" ""

quotas() { configs --entity-type users --entity-name "user-$run" --entity-type clients --entity-name app "$@"; }
quotas --alter --add-config producer_byte_rate=1024
quotas --describe
assert_output "configs of a user's client" "Quota configs for user-principal 'user', client-id 'app' are producer_byte_rate=1024.0"
finish
