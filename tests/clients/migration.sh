#!/usr/bin/env bash
# Migrates a loaded Apache Kafka to Corelog, over SASL_SSL on both sides. The tool is killed and Kafka restarts meanwhile.
# The applications are in java/Migration.java.
#
# usage: migration.sh [3.9]      (default: the Kafka version of java/pom.xml)
set -euo pipefail
cd "$(dirname "$0")"
. ./dependencies.sh
. ./check.sh
. ./certificates.sh
version=${1-}
if [ -n "$version" ]; then
    jars=$cache/kafka-$version
    download_jars "$clients/java/kafka-$version/pom.xml" "$jars"
else
    install_jars
fi
pki=$scratch
declare -A pids=()
trap '{ kill -KILL -- "${pids[@]}"; wait; } 2>/dev/null || true; rm -rf "$scratch"' EXIT
export JDK_JAVA_OPTIONS="-XX:+UseSerialGC -XX:TieredStopAtLevel=1"

# Free ports below the ephemeral range, so that no client takes the port of the stopped broker.
ports=()
for ((port = 10000 + RANDOM % 9000; ${#ports[@]} < 6; port++)); do
    (exec 3<>"/dev/tcp/127.0.0.1/$port") 2>/dev/null || ports+=("$port")
done
source=127.0.0.1:${ports[0]} target=127.0.0.1:${ports[3]}

authority ca
certificate server /CN=broker subjectAltName=IP:127.0.0.1
# configure NAME USER PLAIN_PORT SECURE_PORT CONTROLLER_PORT: writes the properties of a broker and of its client.
configure() {
    local listeners=PLAINTEXT://127.0.0.1:$3,SASL_SSL://127.0.0.1:$4
    local login="org.apache.kafka.common.security.plain.PlainLoginModule required"
    cat >"$scratch/$1.properties" <<END
listeners=$listeners,CONTROLLER://127.0.0.1:$5
advertised.listeners=$listeners
controller.listener.names=CONTROLLER
controller.quorum.voters=1@127.0.0.1:$5
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SASL_SSL:SASL_SSL,CONTROLLER:PLAINTEXT
ssl.keystore.type=PEM
ssl.keystore.location=$pki/server.pem
sasl.enabled.mechanisms=PLAIN
listener.name.sasl_ssl.plain.sasl.jaas.config=$login user_$2="$2-secret";
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:ANONYMOUS;User:admin
group.initial.rebalance.delay.ms=0
offsets.topic.num.partitions=2
transaction.state.log.num.partitions=2
share.coordinator.state.topic.num.partitions=2
END
    {
        client_properties | sed s/=SSL/=SASL_SSL/
        printf '%s\n' sasl.mechanism=PLAIN "sasl.jaas.config=$login username=\"$2\" password=\"$2-secret\";"
    } >"$scratch/$1.client"
}
configure source reader "${ports[0]}" "${ports[1]}" "${ports[2]}"
configure target admin "${ports[3]}" "${ports[4]}" "${ports[5]}"
printf '%s\n' log.retention.ms=-1 log.cleaner.backoff.ms=300 log.cleaner.dedupe.buffer.size=4000000 \
    share.coordinator.state.topic.{replication.factor,min.isr}=1 >>"$scratch/source.properties"

# start NAME COMMAND...: runs a command in a process group of its own, with its output in $scratch/NAME.log.
start() {
    : >"$scratch/$1.log"
    set -m
    "${@:2}" >>"$scratch/$1.log" 2>&1 </dev/null &
    set +m
    pids[$1]=-$!
}
# await_line NAME PATTERN
await_line() {
    for _ in $(seq 3000); do
        ! grep -Eq "$2" "$scratch/$1.log" || return 0
        kill -0 -- "${pids[$1]}" 2>/dev/null || break
        sleep 0.1
    done
    grep -Eq "$2" "$scratch/$1.log" || { echo "FAILED  $1 did not print '$2':" && tail -20 "$scratch/$1.log" && exit 1; }
}
# await_exit NAME: sets $status.
await_exit() {
    within 300 tail --pid "${pids[$1]#-}" -s 0.1 -f /dev/null || { echo "FAILED  $1 still runs:" && tail "$scratch/$1.log" && exit 1; }
    status=0
    wait "${pids[$1]#-}" 2>/dev/null || status=$?
    unset "pids[$1]"
}
start_kafka() { start kafka env "KAFKA_JARS=$jars" "KAFKA_PROPERTIES=$scratch/source.properties" ./kafka.sh "${ports[0]}" "$scratch/kafka"; }
migrate=("$corelog" migrate --from "127.0.0.1:${ports[1]}" --from-config "$scratch/source.client"
    --bootstrap "127.0.0.1:${ports[4]}" --command-config "$scratch/target.client")

start_kafka
start corelog "$corelog" start --config "$scratch/target.properties" --data-dir "$scratch/data" --cores 1 --memory 256M \
    --metrics off --set corelog.journal.file.bytes=8388608
coproc APPLICATIONS { exec java -Xmx384m -cp "$jars/*" java/Migration.java "$source" "$target" 2>"$scratch/applications.log"; }
pids[applications]=$!
# step METHOD LABEL [EXPECTED]: runs a method of Migration.java. Later steps depend on it, so a failure ends the test.
step() {
    local result="no response"
    echo "$1" >&"${APPLICATIONS[1]}"
    read -r -t 600 result <&"${APPLICATIONS[0]}" || true
    assert_equal "$2" "${3:-ok}" "$result"
    [ "$failures" -eq 0 ] || { tail -n 20 "$scratch"/*.log && finish; }
}
await_line kafka ^ready
await_line corelog ^ready

step setUp "the source has topics, ACLs and quotas"
start plan "${migrate[@]}" --dry-run
await_exit plan
assert_equal "the plan has an inherited retention" "0 orders 3 1 0 create retention.ms=-1" "$status $(grep ^orders "$scratch/plan.log" | tr '\t' ' ')"
assert_equal "the plan lists the SCRAM user" 1 "$(grep -c '^not copied: the passwords of the SCRAM users alice' "$scratch/plan.log")"
assert_equal "a dry run creates nothing" "" "$("$corelog" topic list -b "$target")"
step sourceTopics "the source has no new internal topic" "[compacted, expired, orders, payments, stamped, trimmed]"

step startLoad "the source is under load and has compacted a topic"
start follow "${migrate[@]}"
step awaitOpenTransaction "an open transaction is copied, and stays hidden"
step writeToTarget "the target is read-only" PolicyViolationException
kill -KILL -- "${pids[follow]}"
await_exit follow
step overtakeCopy "the source deletes records while the tool is down"
start follow "${migrate[@]}"
await_line follow "^orders.*resume"
kill -TERM "${pids[kafka]#-}"
await_exit kafka
start_kafka
await_line kafka ^ready
step changeSource "the source restarts, and gets a topic, a partition, a config and an ACL"
if [ -z "$version" ]; then
    step configureShareGroup "the source has a share group"
    # Kafka stores a start offset only with a later acknowledgement.
    for _ in 1 2; do within 120 "$corelog" consume late --queue workers --count 3 -b "$source" >/dev/null; done
fi
start verify "${migrate[@]}" --verify
await_exit verify
assert_equal "verification under load" "0 1" "$status $(grep -c '^verified 11 partitions' "$scratch/verify.log" || cat "$scratch/verify.log")"

step stopLoad "the clients stop, one with an open transaction"
start cutover "${migrate[@]}" --cutover --idle 1
await_line cutover "waiting for an open transaction in payments"
step abortTransaction "the cutover waits for the transaction"
await_exit cutover
assert_equal "cutover" "0 1" "$status $(grep -c '^cut over 7 topics' "$scratch/cutover.log" || cat "$scratch/cutover.log")"
await_exit follow
assert_equal "the following process ends" "0 all topics are cut over" "$status $(grep -v ^corelog: "$scratch/follow.log" | tail -1)"

step compareRecords "records, timestamps and offsets are identical"
step compareSettings "configs, ACLs, quotas and group offsets are identical"
step sourceEpochIsHigher "the source's committed leader epoch does not exist on the target" true
step produceOnTarget "new producers do not collide with copied ones"
step continueGroup "the group continues with no gap and no duplicate"
if [ -z "$version" ]; then
    start_offset=$("$corelog" group describe workers -b "$source" | awk -F'\t' '$1 == "late" && $3 > 0 { print $3 }')
    assert_equal "the share group continues at its start offset" "${start_offset:-above 0}" \
        "$(within 120 "$corelog" consume late --queue workers --count 1 --format '%o' -b "$target")"
    step shareGroupConfig "its config is copied" earliest
fi
kill -TERM "${pids[corelog]#-}"
await_exit corelog
assert_equal "aborted transactions are indexed" "0 yes" "$status $([ -n "$(find "$scratch"/data/topics/payments-0 -name '*.txnindex' -size +0)" ] && echo yes)"
finish
