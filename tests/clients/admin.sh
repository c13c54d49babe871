#!/usr/bin/env bash
# Runs Kafka's administration tools and the Java admin client against a broker. The expected output is Apache Kafka's.
#
# usage: admin.sh HOST:PORT
set -euo pipefail
cd "$(dirname "$0")"
. ./dependencies.sh
. ./check.sh
. ./tools.sh
broker=$1
run=$(date +%s)-$$
topic=admin-$run
placed=placed-$run
records=records-$run

topics() { tool org.apache.kafka.tools.TopicCommand --bootstrap-server "$broker" "$@"; }
configs() { tool org.apache.kafka.tools.ConfigCommand --bootstrap-server "$broker" "$@"; }
offsets() { tool org.apache.kafka.tools.GetOffsetShell --bootstrap-server "$broker" "$@"; }

# Extracts `partition leader replicas isr` lines from the output of kafka-topics.
described() { sed -n 's/.*Partition: \([0-9]*\)\tLeader: \([0-9]*\)\tReplicas: \([0-9,]*\)\tIsr: \([0-9,]*\).*/\1 \2 \3 \4/p' "$scratch/out"; }
partitions() { for partition in $(seq 0 $(($1 - 1))); do echo "$partition 1 1 1"; done; }

topics --create --topic "$topic" --partitions 3 --config retention.ms=1234567
assert_output "topics --create" "Created topic admin."
topics --create --topic "$topic" --partitions 3
# Scripts match on these terms in Kafka's error messages.
assert_fails "topics --create, existing topic" "already exists"
topics --create --topic "bad/name-$run"
assert_fails "topics --create, invalid name" "invalid"
topics --create --topic "wrong-$run" --replication-factor 99
assert_fails "topics --create, too many replicas" "replication factor"
topics --create --topic "$topic" --if-not-exists
assert_output "topics --create --if-not-exists" ""
topics --create --topic "$placed" --replica-assignment 1,1
assert_output "topics --create --replica-assignment" "Created topic placed."
topics --create --topic "wrong-$run" --replica-assignment 1,77
assert_fails "topics --create, unknown broker" "77"
topics --create --topic "wrong-$run" --config retention.mss=1
assert_fails "topics --create, unknown config" "retention.mss"
topics --list
assert_equal "topics --list" "admin-$run placed-$run" "$(grep -- "-$run$" "$scratch/out" | tr '\n' ' ' | sed 's/ $//')"
topics --describe --topic "$topic"
assert_equal "topics --describe" "$(partitions 3)" "$(described)"
assert_equal "topics --describe, head" yes \
    "$(grep -Eq "^Topic: $topic.*PartitionCount: 3.*ReplicationFactor: 1.*Configs: .*retention.ms=1234567" "$scratch/out" && echo yes)"
topics --alter --topic "$topic" --partitions 5
assert_equal "topics --alter" "0" "$status"
topics --describe --topic "$topic"
assert_equal "topics --describe with more partitions" "$(partitions 5)" "$(described)"
topics --alter --topic "$topic" --partitions 2
assert_fails "topics --alter to fewer partitions" "5 partition"
topics --describe --under-replicated-partitions --topic "$topic"
assert_output "topics --describe --under-replicated-partitions" ""

configs --entity-type topics --entity-name "$topic" --alter \
    --add-config 'segment.ms=70000,cleanup.policy=[compact,delete]' --delete-config retention.ms
assert_output "configs --alter" "Completed updating config for topic admin."
configs --entity-type topics --entity-name "$topic" --describe
assert_equal "configs --describe" "cleanup.policy=compact,delete segment.ms=70000" \
    "$(sed -n 's/^  \([^ ]*\) .*/\1/p' "$scratch/out" | grep -E '^(cleanup|segment|retention)' | sort | tr '\n' ' ' | sed 's/ $//')"
configs --entity-type topics --entity-name "$topic" --alter --add-config retention.mss=1
assert_fails "configs --alter, unknown config" "retention.mss"
configs --entity-type topics --entity-name "$topic" --describe --all
assert_equal "configs --describe --all" "retention.ms=604800000 segment.ms=70000" \
    "$(sed -n 's/^  \([^ ]*\) .*/\1/p' "$scratch/out" | grep -E '^(segment.ms|retention.ms)=' | sort | tr '\n' ' ' | sed 's/ $//')"
configs --entity-type brokers --entity-name 1 --describe --all
assert_equal "configs --describe --all of a broker" yes \
    "$(grep -Eq '^  num.partitions=1 sensitive=false synonyms=\{' "$scratch/out" && echo yes)"
configs --entity-type broker-loggers --entity-name 1 --alter --add-config root=ERROR
configs --entity-type broker-loggers --entity-name 1 --describe
assert_matches "configs --describe of loggers" "^ root=ERROR sensitive=false"
configs --entity-type broker-loggers --entity-name 1 --alter --add-config root=WARN

standalone_tool org.apache.kafka.tools.VerifiableProducer --bootstrap-server "$broker" --topic "$records" --max-messages 20 --acks -1
assert_equal "verifiable producer" "0 20 sent, 20 acked" \
    "$status $(sed -n 's/.*"tool_data","sent":\([0-9]*\),"acked":\([0-9]*\).*/\1 sent, \2 acked/p' "$scratch/out")"
offsets --topic "$records"
assert_output "get-offsets" "records:0:20"
deletion() { echo "{\"version\":1,\"partitions\":[{\"topic\":\"$records\",\"partition\":0,\"offset\":$1}]}" >"$scratch/json"; }
deletion 7
tool org.apache.kafka.tools.DeleteRecordsCommand --bootstrap-server "$broker" --offset-json-file "$scratch/json"
assert_equal "delete-records" "0 records-0 7" \
    "$status $(sed -n "s/^partition: \(.*\)-$run-0\tlow_watermark: \([0-9]*\)$/\1-0 \2/p" "$scratch/out")"
deletion 21
tool org.apache.kafka.tools.DeleteRecordsCommand --bootstrap-server "$broker" --offset-json-file "$scratch/json"
assert_equal "delete-records beyond the end" yes "$(grep -q OffsetOutOfRange "$scratch/out" "$scratch/stderr" && echo yes)"
offsets --topic "$records" --time -2
assert_output "get-offsets after the deletion" "records:0:7"

tool org.apache.kafka.tools.LogDirsCommand --bootstrap-server "$broker" --describe --topic-list "$records,$topic"
grep '^{' "$scratch/out" >"$scratch/json" || true
assert_equal "log-dirs" "1 directory, 6 partitions, no lag, size yes" "$(python3 - "$scratch/json" "$records-0" <<'END'
import json, sys
with open(sys.argv[1]) as file:
    (broker,) = json.load(file)["brokers"]
partitions = [partition for directory in broker["logDirs"] for partition in directory["partitions"]]
sizes = {partition["partition"]: partition["size"] for partition in partitions}
lag = any(partition["offsetLag"] or partition["isFuture"] for partition in partitions)
size = sizes.pop(sys.argv[2]) > 0 and not any(sizes.values())
print(f"{len(broker['logDirs'])} directory, {len(partitions)} partitions, {'a' if lag else 'no'} lag, size {'yes' if size else 'no'}")
END
)"

tool org.apache.kafka.tools.BrokerApiVersionsCommand --bootstrap-server "$broker"
# APIs whose version ranges are the same in Kafka 4.3 and 4.4.
checked="Produce|Fetch|ListOffsets|Metadata|Offset(Commit|Fetch|Delete|ForLeaderEpoch)|FindCoordinator|(Join|Leave|Sync)Group"
checked="$checked|Heartbeat|(Describe|List)Groups|(Create|Delete)Topics|DeleteRecords|(Incremental)?AlterConfigs|DescribeConfigs"
checked="$checked|AlterReplicaLogDirs|DescribeLogDirs|CreatePartitions|ElectLeaders|ListPartitionReassignments"
checked="$checked|(Describe|Alter)ClientQuotas|Describe(Quorum|Cluster|Producers|TopicPartitions)"
checked="$checked|(Describe|Create|Delete)Acls|DescribeUserScramCredentials"
ranges() { sed -n 's/^\t\([A-Za-z]*\)([0-9]*): \([0-9]*\)\( to [0-9]*\)\{0,1\} .*/\1 \2\3/p' "$scratch/out"; }
assert_equal "broker-api-versions" "$(cat <<'END'
Produce 0 to 13
Fetch 4 to 18
ListOffsets 1 to 11
Metadata 0 to 13
OffsetCommit 2 to 10
OffsetFetch 1 to 10
FindCoordinator 0 to 6
JoinGroup 0 to 9
Heartbeat 0 to 4
LeaveGroup 0 to 5
SyncGroup 0 to 5
DescribeGroups 0 to 6
ListGroups 0 to 5
CreateTopics 2 to 7
DeleteTopics 1 to 6
DeleteRecords 0 to 2
OffsetForLeaderEpoch 2 to 4
DescribeAcls 1 to 3
CreateAcls 1 to 3
DeleteAcls 1 to 3
DescribeConfigs 1 to 4
AlterConfigs 0 to 2
AlterReplicaLogDirs 1 to 2
DescribeLogDirs 1 to 5
CreatePartitions 0 to 3
ElectLeaders 0 to 2
IncrementalAlterConfigs 0 to 1
ListPartitionReassignments 0
OffsetDelete 0
DescribeClientQuotas 0 to 1
AlterClientQuotas 0 to 1
DescribeUserScramCredentials 0
DescribeQuorum 0 to 2
DescribeCluster 0 to 2
DescribeProducers 0
DescribeTopicPartitions 0
END
)" "$(ranges | grep -E "^($checked) ")"
tool org.apache.kafka.tools.ClusterTool list-endpoints --bootstrap-server "$broker"
assert_equal "cluster list-endpoints" "1 ${broker##*:} unfenced broker" \
    "$(awk '$1 == "1" { print $1, $3, $5, $6 }' "$scratch/out")"

tool org.apache.kafka.tools.FeatureCommand --bootstrap-server "$broker" describe
# The feature set varies by broker, so check only that each level is within its supported range.
assert_equal "features describe" "0" "$status$(plain | awk '
    !/^Feature: .* SupportedMinVersion: .* SupportedMaxVersion: .* FinalizedVersionLevel: / || ($2 != "metadata.version" && ($8 < $4 || $8 > $6))')"
quorum() { tool org.apache.kafka.tools.MetadataQuorumCommand --bootstrap-server "$broker" describe "$@"; }
quorum --status
assert_equal "metadata-quorum describe --status" "0 LeaderId: 1 MaxFollowerLag: 0 one voter no observers" "$status $(plain | awk '
    /^(LeaderId|MaxFollowerLag):/ { printf "%s ", $0 } /^CurrentVoters: \[{"id": 1[,}]/ { printf "one voter " }
    /^CurrentObservers: \[\]$/ { printf "no observers" }
')"
quorum --replication
assert_equal "metadata-quorum describe --replication" "0 1 0 Leader" "$status $(plain | awk '$1 == 1 { print $1, $4, $NF }')"

elect() { tool org.apache.kafka.tools.LeaderElectionCommand --bootstrap-server "$broker" --election-type preferred "$@"; }
elect --topic "$records" --partition 0
assert_output "leader-election" "Valid replica already elected for partitions records-0"
elect --topic "none-$run" --partition 0
assert_fails "leader-election, unknown topic" "UnknownTopicOrPartitionException"
tool org.apache.kafka.tools.reassign.ReassignPartitionsCommand --bootstrap-server "$broker" --list
assert_output "reassign-partitions --list" "No partition reassignments found."
seq 1 10 | within 120 kcat -b "$broker" -P -t "$records" -p 0 -X enable.idempotence=true
tool org.apache.kafka.tools.TransactionsCommand --bootstrap-server "$broker" describe-producers --topic "$records" --partition 0
assert_equal "transactions describe-producers" "0 epoch 0 sequence 9 no transaction" "$status $(plain | awk '
    $1 ~ /^[0-9]+$/ { print "epoch", $2, "sequence", $4, $NF == "None" ? "no transaction" : $NF }')"

quotas() { configs --entity-type clients "$@"; }
quotas --entity-name "slow-$run" --alter --add-config producer_byte_rate=200000,consumer_byte_rate=300000
assert_output "configs --alter of a client's quotas" "Completed updating config for client slow."
quotas --entity-name "slow-$run" --describe
assert_output "configs --describe of a client's quotas" \
    "Quota configs for client-id 'slow' are consumer_byte_rate=300000.0, producer_byte_rate=200000.0"
# perf CLIENT_ID: runs a producer and prints whether it was throttled.
perf() {
    tool org.apache.kafka.tools.ProducerPerformance --topic "$records" --num-records 3000 --record-size 1000 --throughput -1 \
        --bootstrap-server "$broker" --command-property "client.id=$1" batch.size=262144 --print-metrics
    sed -n 's/^producer-metrics:produce-throttle-time-max:.*: \([0-9.]*\)$/\1/p' "$scratch/out" | awk '{ print ($1 > 0 ? "throttled" : "not throttled") }'
}
assert_equal "a producer above its quota" "throttled" "$(perf "slow-$run")"
assert_equal "a producer without quota" "not throttled" "$(perf "fast-$run")"
quotas --entity-name "slow-$run" --alter --delete-config producer_byte_rate,consumer_byte_rate
assert_output "configs --delete-config of a client's quotas" "Completed updating config for client slow."
quotas --entity-name "slow-$run" --describe
assert_output "configs --describe after deleting the quotas" ""
quotas --entity-default --alter --add-config request_percentage=150
assert_output "configs --alter of the default quotas" "Completed updating default config for clients in the cluster."
quotas --entity-default --describe
assert_output "configs --describe of the default quotas" "Quota configs for the default client-id are request_percentage=150.0"
quotas --entity-default --alter --delete-config request_percentage
assert_equal "configs --delete-config of the default quotas" 0 "$status"
configs --entity-type users --describe
assert_output "configs --describe of all users" ""
tool org.apache.kafka.tools.AclCommand --bootstrap-server "$broker" --list
assert_matches "acls --list" "SecurityDisabledException: No Authorizer is configured"
configs --entity-type groups --entity-name "group-$run" --alter --add-config consumer.session.timeout.ms=50000
assert_output "configs --alter of a group" "Completed updating config for group group."
configs --entity-type groups --entity-name "group-$run" --describe
assert_matches "configs --describe of a group" "^ consumer.session.timeout.ms=50000 sensitive=false synonyms=.DYNAMIC_GROUP_CONFIG:"
metrics() { tool org.apache.kafka.tools.ClientMetricsCommand --bootstrap-server "$broker" "$@"; }
metrics --alter --name "metrics-$run" --metrics org.apache.kafka.producer. --interval 60000
assert_output "client-metrics --alter" "Altered client metrics config for metrics."
metrics --describe --name "metrics-$run"
assert_output "client-metrics --describe" "Client metrics configs for metrics are:
 interval.ms=60000
 match=
 metrics=org.apache.kafka.producer."
metrics --list
assert_matches "client-metrics --list" "^metrics$"
metrics --delete --name "metrics-$run"
assert_output "client-metrics --delete" "Deleted client metrics config for metrics."

topics --delete --topic "$topic"
assert_output "topics --delete" ""
topics --delete --topic "$topic"
assert_fails "topics --delete, unknown topic" "does not exist"
topics --list
assert_equal "topics --list after the deletion" "placed-$run records-$run" "$(grep -- "-$run$" "$scratch/out" | tr '\n' ' ' | sed 's/ $//')"

seconds=120 tool AdminCalls "$broker" "j$run"
cat "$scratch/out" "$scratch/stderr"
assert_equal "the Java admin client" 0 "$status"
finish
