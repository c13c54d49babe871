#!/usr/bin/env bash
# Apache Kafka's cluster tools against three nodes, which this script starts from Kafka's own configuration keys.
#
# usage: cluster.sh [--kafka]      (--kafka starts Apache Kafka instead of Corelog, to verify the expectations)
set -euo pipefail
cd "$(dirname "$0")"
. ./dependencies.sh
. ./check.sh
install_jars
. ./tools.sh
system=${1:-corelog}
run=$$
racks=(- a b c)
declare -A pids=()
trap '{ kill -KILL "${pids[@]}" && wait "${pids[@]}"; } 2>/dev/null || true; rm -rf "$scratch"' EXIT

# Six free ports below the ephemeral range, so that no client takes the port of a stopped node.
ports=()
for ((port = 10000 + RANDOM % 9000; ${#ports[@]} < 6; port++)); do
    (exec 3<>"/dev/tcp/127.0.0.1/$port") 2>/dev/null || ports+=("$port")
done
client() { echo "127.0.0.1:${ports[$1 - 1]}"; }
peer() { echo "127.0.0.1:${ports[$1 + 2]}"; }
bootstrap=$(client 1),$(client 2),$(client 3)
kafka=(java -Xmx384m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -cp "$jars/*")

for id in 1 2 3; do
    cat >"$scratch/$id.properties" <<END
process.roles=broker,controller
node.id=$id
controller.quorum.bootstrap.servers=$(peer 1),$(peer 2),$(peer 3)
listeners=PLAINTEXT://$(client $id),CONTROLLER://$(peer $id)
advertised.listeners=PLAINTEXT://$(client $id),CONTROLLER://$(peer $id)
controller.listener.names=CONTROLLER
log.dirs=$scratch/$id
broker.rack=${racks[id]}
replica.selector.class=org.apache.kafka.common.replica.RackAwareReplicaSelector
auto.leader.rebalance.enable=false
END
    if [ "$system" = --kafka ]; then
        voters=$(for voter in 1 2 3; do echo "$voter@$(peer $voter):node${voter}AAAAAAAAAAAAAAAAA"; done | paste -sd,)
        "${kafka[@]}" kafka.tools.StorageTool format -t AAAAAAAAAAAAAAAAAAAAAA -c "$scratch/$id.properties" \
            --initial-controllers "$voters" >>"$scratch/$id.log" 2>&1
    fi
done

start_node() {
    if [ "$system" = --kafka ]; then
        "${kafka[@]}" kafka.Kafka "$scratch/$1.properties" >>"$scratch/$1.log" 2>&1 &
    else
        "$corelog" start --config "$scratch/$1.properties" --cores 1 --memory 256M --metrics off --log info,glommio=error \
            --set corelog.journal.file.bytes=8388608 >>"$scratch/$1.log" 2>&1 &
    fi
    pids[$1]=$!
}
stop_node() {
    kill -TERM "${pids[$1]}"
    within 120 tail --pid "${pids[$1]}" -s 0.1 -f /dev/null
    unset "pids[$1]"
}

# Like assert_eventually. Later checks depend on the result, so a timeout ends the suite.
eventually() {
    assert_eventually "$@"
    [ "$(cat "$scratch/polled")" != "$2" ] || return 0
    tail -n 15 "$scratch/stderr" "$scratch"/[123].log
    exit 1
}

tools=org.apache.kafka.tools
topics() { tool $tools.TopicCommand --bootstrap-server "$bootstrap" "$@"; }
reassign() { tool $tools.reassign.ReassignPartitionsCommand --bootstrap-server "$bootstrap" "$@"; }
elect() { tool $tools.LeaderElectionCommand --bootstrap-server "$bootstrap" "$@"; }
quorum() { tool $tools.MetadataQuorumCommand --bootstrap-server "$bootstrap" "$@"; }
cluster() { tool $tools.ClusterTool "$@" --bootstrap-server "$bootstrap"; }

# partitions OPTION...: prints topic, leader, replicas and sorted ISR of the partitions that kafka-topics describes.
partitions() {
    local topic leader replicas isr
    topics --describe "$@"
    plain | sed -En 's/^ ?Topic: (\S+) Partition: \S+ Leader: (\S+) Replicas: (\S+) Isr: ([0-9,]*).*/\1 \2 \3 \4/p' | sort |
        while read -r topic leader replicas isr; do echo "$topic $leader $replicas $(tr , '\n' <<<"$isr" | sort | paste -sd,)"; done
}
# Prints id, rack and state of each broker.
endpoints() {
    cluster list-endpoints --include-fenced-brokers
    plain | awk '$1 ~ /^[0-9]+$/ { print $1, $4, $5 }' | sort | paste -sd,
}
# Prints the ids of the voters and of the observers.
members() {
    quorum describe --status
    for set in Voters Observers; do
        echo "$set $(plain | grep "^Current$set" | grep -o '"id": [0-9]*' | cut -d' ' -f2 | sort | paste -sd,)"
    done | paste -sd' ' | sed 's/ *$//'
}
# Prints the throttle settings of the moved topic and of broker 1.
throttles() {
    for entity in "topics moved-$run" "brokers 1"; do
        tool $tools.ConfigCommand --bootstrap-server "$bootstrap" --describe --entity-type "${entity% *}" --entity-name "${entity#* }"
        plain | sed -En 's/^ ?([a-z]+)\.replication\.throttled\.([a-z]+=\S*) .*/\1 \2/p' | sort
    done
}
# produce TOPIC RECORDS: writes records of 1,000 bytes with acks=all.
produce() {
    seconds=120 tool $tools.ProducerPerformance --topic "$1-$run" --num-records "$2" --record-size 1000 --throughput -1 \
        --bootstrap-server "$bootstrap" --command-property acks=all
    assert_matches "producer-perf-test to $1" "^$2 records sent"
}
plan() { echo "{\"version\":1,\"partitions\":[{\"topic\":\"moved-$run\",\"partition\":0,\"replicas\":[$1]}]}" >"$scratch/plan.json"; }
with_plan() { reassign --reassignment-json-file "$scratch/plan.json" "$@"; }
output_of() { "$@" && plain; }

for id in 1 2 3; do start_node $id; done
eventually "cluster list-endpoints" "1 a unfenced,2 b unfenced,3 c unfenced" endpoints
eventually "metadata-quorum describe --status" "Voters 1,2,3 Observers" members
quorum describe --replication
assert_equal "metadata-quorum describe --replication" "0 Follower Follower Leader" \
    "$status $(plain | awk '$1 ~ /^[123]$/ { print $NF }' | sort | paste -sd' ')"
on_controller() { tool "$@" --bootstrap-controller "$(peer 2)"; }
tool $tools.MetadataQuorumCommand --bootstrap-controller "$(peer 2)" describe --status
assert_matches "metadata-quorum --bootstrap-controller" "^LeaderId: *[123]$"
on_controller $tools.ClusterTool list-endpoints
assert_equal "cluster list-endpoints --bootstrap-controller" "$(peer 1),$(peer 2),$(peer 3)" \
    "$(plain | awk '$1 ~ /^[0-9]+$/ { print $1, $2 ":" $3 }' | sort | cut -d' ' -f2 | paste -sd,)"
on_controller $tools.ConfigCommand --describe --all --entity-type brokers --entity-name 3
assert_matches "configs --bootstrap-controller" "broker.rack=c "
tool $tools.FeatureCommand --bootstrap-controller "$(peer 2)" describe
assert_matches "features --bootstrap-controller" "^Feature: metadata.version"
cluster cluster-id
assert_matches "cluster cluster-id" "^Cluster ID: [A-Za-z0-9_-]{22}$"

topics --create --topic "moved-$run" --replica-assignment 1:2
topics --create --topic "wide-$run" --replica-assignment 3:1:2
eventually "topics --create with an assignment" $'moved 1 1,2 1,2\nwide 3 3,1,2 1,2,3' partitions
produce moved 20000
produce wide 2000

# The leader is in rack c. Its redirect is small, so the records must come from the node with the most bytes.
seconds=120 tool $tools.ConsumerPerformance --bootstrap-server "$bootstrap" --topic "wide-$run" --num-records 2000 \
    --timeout 90000 --print-metrics --command-property client.rack=b
assert_equal "a consumer with client.rack fetches from a follower" "0 node-2" "$status $(plain |
    sed -En 's/^consumer-node-metrics:incoming-byte-total:.*node-id=(node-[0-9]+)\} : ([0-9]+).*/\2 \1/p' |
    awk '$1 > 1000000 { print $2 }')"

echo "{\"version\":1,\"topics\":[{\"topic\":\"moved-$run\"}]}" >"$scratch/topics.json"
reassign --generate --topics-to-move-json-file "$scratch/topics.json" --broker-list 2,3
assert_matches "reassign-partitions --generate" '"topic":"moved","partition":0,"replicas":\[(2,3|3,2)\]'

# At this rate the copy would take hours.
plan 3,2
with_plan --execute --throttle 1024
assert_matches "reassign-partitions --execute --throttle" "^Successfully started partition reassignment for moved-0$"
eventually "the throttle is set" \
    $'follower replicas=0:3\nleader replicas=0:1,0:2\nfollower rate=1024\nleader rate=1024' throttles
eventually "reassign-partitions --list" $'Current partition reassignments:\nmoved-0: replicas: 3,2,1. adding: 3. removing: 1.' \
    output_of reassign --list
with_plan --verify
assert_matches "reassign-partitions --verify, in progress" "^Reassignment of partition moved-0 is still in progress"
assert_equal "a replica being added is not under-replicated" "" "$(partitions --under-replicated-partitions)"
with_plan --cancel
assert_matches "reassign-partitions --cancel" "^Successfully cancelled partition reassignment for: moved-0$"
# shellcheck disable=SC2001 # Bash cannot substitute in the output of a command.
sorted_replicas() { sed 's/ 2,1 / 1,2 /' <<<"$(partitions --topic "moved-$run")"; }
eventually "cancelling restores the replicas" "moved 1 1,2 1,2" sorted_replicas
eventually "cancelling removes the throttle" "" throttles

with_plan --execute --throttle 1024
with_plan --execute --additional --throttle 1000000000
eventually "a higher throttle completes the reassignment" "moved 3 3,2 2,3" partitions --topic "moved-$run"
eventually "reassign-partitions --list, completed" "No partition reassignments found." output_of reassign --list
verified() { with_plan --verify && plain | grep '^Reassignment'; }
eventually "reassign-partitions --verify, completed" "Reassignment of partition moved-0 is completed." verified
eventually "verifying removes the throttle" "" throttles
end_offset() { output_of tool $tools.GetOffsetShell --bootstrap-server "$bootstrap" --topic "moved-$run"; }
eventually "the new leader has all records" "moved:0:20000" end_offset

stop_node 3
bootstrap=$(client 1),$(client 2)
under_replicated() { partitions --under-replicated-partitions --exclude-internal; }
eventually "topics --under-replicated-partitions" $'moved 2 3,2 2\nwide 1 3,1,2 1,2' under_replicated
eventually "cluster list-endpoints, one node stopped" "1 a unfenced,2 b unfenced,3 c fenced" endpoints
elect --election-type preferred --topic "wide-$run" --partition 0
assert_fails "leader-election, preferred replica stopped" PreferredLeaderNotAvailableException
elect --election-type unclean --topic "wide-$run" --partition 0
assert_output "leader-election, unclean election not needed" "Valid replica already elected for partitions wide-0"
produce wide 100
start_node 3
eventually "the restarted node catches up" $'moved 2 3,2 2,3\nwide 1 3,1,2 1,2,3' partitions --exclude-internal
elect --election-type preferred --topic "wide-$run" --partition 0
assert_output "leader-election" "Successfully completed leader election (PREFERRED) for partitions wide-0"
elect --election-type preferred --all-topic-partitions
assert_matches "leader-election --all-topic-partitions" "^Successfully completed leader election \(PREFERRED\) for .*moved-0"
eventually "the preferred replicas lead" $'moved 3 3,2 2,3\nwide 3 3,1,2 1,2,3' partitions --exclude-internal

quorum describe --replication
read -r id directory < <(plain | awk '$NF == "Follower" { print $1, $2 }' | sort | tail -1)
quorum remove-controller --controller-id "$id" --controller-directory-id "$directory"
assert_matches "metadata-quorum remove-controller" "Removed +KRaft controller $id with directory id $directory"
eventually "the removed voter is an observer" "Voters $(seq 3 | grep -v "$id" | paste -sd,) Observers $id" members
quorum remove-controller --controller-id "$id" --controller-directory-id "$directory"
assert_fails "metadata-quorum remove-controller, not a voter" VoterNotFoundException
# The tool reads the directory id from meta.properties, which only Kafka's data directories have.
mkdir "$scratch/identity"
printf 'version=1\ncluster.id=unused\nnode.id=%s\ndirectory.id=%s\n' "$id" "$directory" >"$scratch/identity/meta.properties"
sed "s|^log.dirs=.*|log.dirs=$scratch/identity|" "$scratch/$id.properties" >"$scratch/add.properties"
quorum --command-config "$scratch/add.properties" add-controller
assert_matches "metadata-quorum add-controller" "^Added controller $id with directory id $directory"
eventually "the added voter votes" "Voters 1,2,3 Observers" members
quorum --command-config "$scratch/add.properties" add-controller
assert_fails "metadata-quorum add-controller, already a voter" DuplicateVoterException

stop_node 3
cluster unregister --id 3
assert_output "cluster unregister" "Broker 3 is no longer registered."
eventually "the unregistered broker is not listed" "1 a unfenced,2 b unfenced" endpoints
cluster unregister --id 3
assert_fails "cluster unregister, unknown broker" BrokerIdNotRegisteredException
finish
