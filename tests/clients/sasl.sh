#!/usr/bin/env bash
# SASL with the Java, librdkafka, Go and Node clients, Kafka's tools and the corelog command. Starts its own broker.
#
# usage: sasl.sh [--kafka]      (--kafka starts Apache Kafka instead of Corelog, to verify the expectations)
set -euo pipefail
cd "$(dirname "$0")"
. ./dependencies.sh
. ./check.sh
install_jars
install_venv
install_go
install_node
system=${1:-corelog}
run=$$
pids=()
trap '{ kill -KILL "${pids[@]}" && wait "${pids[@]}"; } 2>/dev/null || true; rm -rf "$scratch"' EXIT

# eventually COMMAND...: repeats a command until it succeeds.
eventually() {
    local deadline=$((SECONDS + 120))
    until "$@" 2>/dev/null; do
        [ $SECONDS -lt $deadline ] || { echo "timed out: $*" && tail -5 "$scratch"/*.log && exit 1; }
        sleep 0.2
    done
}
is_open() { (exec 3<>"/dev/tcp/127.0.0.1/$1") 2>/dev/null; }

python3 sasl_support.py provider "$scratch" 2>"$scratch/provider.log" &
pids+=($!)
eventually test -s "$scratch/port"
provider=https://127.0.0.1:$(<"$scratch/port")
trust="ssl.truststore.type=PEM ssl.truststore.location=\"$scratch/provider.pem\""
urls=$(for name in jwks good expired forged issuer audience; do echo "file://$scratch/$name"; done | paste -sd,)
export JAVA_TOOL_OPTIONS=-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls=$urls,$provider/jwks,$provider/token
. ./tools.sh

ports=()
for ((port = 10000 + RANDOM % 9000; ${#ports[@]} < 3; port++)); do is_open $port || ports+=("$port"); done
# Sessions on the second listener last 3 s. It takes its users from a JAAS file and its keys from a file.
broker=127.0.0.1:${ports[0]} expiring=127.0.0.1:${ports[1]}
security=org.apache.kafka.common.security
declare -A modules=([PLAIN]=$security.plain.PlainLoginModule [OAUTHBEARER]=$security.oauthbearer.OAuthBearerLoginModule)
scram=$security.scram.ScramLoginModule
cat >"$scratch/jaas.conf" <<END
KafkaServer {
    ${modules[PLAIN]} required user_pat="hunter2"; // a comment
    $scram required;
};
END
cat >"$scratch/server.properties" <<END
process.roles=broker,controller
node.id=1
controller.quorum.voters=1@127.0.0.1:${ports[2]}
listeners=MAIN://$broker,EXPIRING://$expiring,CONTROLLER://127.0.0.1:${ports[2]}
listener.security.protocol.map=MAIN:SASL_PLAINTEXT,EXPIRING:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT
controller.listener.names=CONTROLLER
inter.broker.listener.name=MAIN
log.dirs=$scratch/data
offsets.topic.replication.factor=1
sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512,OAUTHBEARER
sasl.mechanism.inter.broker.protocol=PLAIN
listener.name.main.plain.sasl.jaas.config=${modules[PLAIN]} required username="pat" password="hunter2" user_pat="hunter2";
listener.name.main.oauthbearer.sasl.jaas.config=${modules[OAUTHBEARER]} required unsecuredLoginStringClaim_sub="x" $trust;
listener.name.main.oauthbearer.sasl.oauthbearer.jwks.endpoint.url=$provider/jwks
listener.name.expiring.oauthbearer.sasl.jaas.config=${modules[OAUTHBEARER]} required unsecuredLoginStringClaim_sub="x";
listener.name.expiring.oauthbearer.sasl.oauthbearer.jwks.endpoint.url=file://$scratch/jwks
listener.name.main.oauthbearer.sasl.server.callback.handler.class=$security.oauthbearer.OAuthBearerValidatorCallbackHandler
listener.name.expiring.oauthbearer.sasl.server.callback.handler.class=$security.oauthbearer.OAuthBearerValidatorCallbackHandler
listener.name.expiring.connections.max.reauth.ms=3000
sasl.oauthbearer.expected.issuer=provider
sasl.oauthbearer.expected.audience=brokers
delegation.token.secret.key=hunter2
END
export KAFKA_OPTS=-Djava.security.auth.login.config=$scratch/jaas.conf
if [ "$system" = --kafka ]; then
    kafka=(java -Xmx384m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 "$KAFKA_OPTS" -cp "$jars/*")
    "${kafka[@]}" kafka.tools.StorageTool format -t AAAAAAAAAAAAAAAAAAAAAA -c "$scratch/server.properties" \
        --add-scram 'SCRAM-SHA-512=[name=admin,password=hunter2]' >"$scratch/broker.log" 2>&1
    "${kafka[@]}" kafka.Kafka "$scratch/server.properties" >>"$scratch/broker.log" 2>&1 &
else
    KAFKA_CORELOG_SASL_INITIAL_PASSWORD=hunter2 "$corelog" start --config "$scratch/server.properties" --cores 2 --memory 256M \
        --metrics off --log debug,glommio=error --set corelog.journal.file.bytes=8388608 \
        --set corelog.sasl.initial.user=admin >"$scratch/broker.log" 2>&1 &
fi
pids+=($!)

# properties MECHANISM USER SECRET: writes client properties and prints their path. The secret of OAUTHBEARER names a
# token of the provider. The mechanism TOKEN is SCRAM with a delegation token.
properties() {
    local file mechanism=${1/TOKEN/SCRAM-SHA-256} options="username=\"$2\" password=\"$3\""
    file=$(mktemp -p "$scratch")
    [ "$1" != TOKEN ] || options+=" tokenauth=true"
    printf '%s\n' security.protocol=SASL_PLAINTEXT "sasl.mechanism=$mechanism" >"$file"
    if [ "$1" = OAUTHBEARER ]; then
        local url=file://$scratch/$3
        options=
        [ "$3" != hunter2 ] || url=$provider/token options="clientId=\"$2\" clientSecret=\"$3\" $trust"
        printf '%s\n' "sasl.oauthbearer.token.endpoint.url=$url" \
            "sasl.login.callback.handler.class=$security.oauthbearer.OAuthBearerLoginCallbackHandler" >>"$file"
    fi
    echo "sasl.jaas.config=${modules[$mechanism]-$scram} required $options;" >>"$file"
    echo "$file"
}
admin=$(properties SCRAM-SHA-512 admin hunter2)
as() { "$corelog" "${@:2}" --bootstrap "$broker" --command-config "$1" 2>&1; }
is_accepted() { as "$(properties "$@")" topic list >/dev/null; }
is_refused() { [[ $(as "$(properties "$@")" topic list) == *"authentication failed"* ]]; }
eventually is_accepted SCRAM-SHA-512 admin hunter2
as "$admin" topic create logins --partitions 1 >/dev/null

echo "-- users"
users() { tool org.apache.kafka.tools.ConfigCommand --bootstrap-server "$broker" --command-config "$admin" --entity-type users "$@"; }
users --alter --entity-name 'sam=x,y' --add-config 'SCRAM-SHA-256=[iterations=8192,password=hunter2]'
assert_output "kafka-configs sets a credential" "Completed updating config for user sam=x,y."
users --alter --entity-name sam --add-config 'SCRAM-SHA-256=[iterations=20000,password=hunter2]'
assert_fails "kafka-configs: too many iterations" "UnacceptableCredentialException"
users --alter --entity-name sam --delete-config SCRAM-SHA-512
assert_fails "kafka-configs: deleting a missing credential" "ResourceNotFoundException"
assert_equal "corelog user create" "created user sam" "$(echo hunter2 | as "$admin" user create sam)"
eventually is_accepted SCRAM-SHA-512 sam hunter2
assert_equal "corelog user create keeps an existing user" 1 "$(echo other | as "$admin" user create sam | grep -c 'already exists')"
users --describe --entity-name sam
assert_matches "kafka-configs describes it" "'sam' are (SCRAM-SHA-(256|512)=iterations=4096(, |$)){2}"
assert_equal "corelog user list" "sam=x,y SCRAM-SHA-256 8192" "$(as "$admin" user list | grep sam= | xargs)"

echo "-- delegation tokens"
tokens() { tool org.apache.kafka.tools.DelegationTokenCommand --bootstrap-server "$broker" --command-config "$@"; }
sam=$(properties SCRAM-SHA-256 sam hunter2)
tokens "$sam" --create --max-life-time-period -1 --renewer-principal User:pat
assert_matches "create" '^[^ ]{22} [^ ]{88} User:sam User:sam \[User:pat\] '
read -r token hmac _ < <(plain | tail -1)
eventually is_accepted TOKEN "$token" "$hmac"
tokens "$sam" --describe --owner-principal User:sam
assert_equal "describe" "$token $hmac" "$(plain | tail -1 | cut -d' ' -f1,2)"
tokens "$(properties PLAIN pat hunter2)" --renew --renew-time-period -1 --hmac "$hmac"
assert_matches "renew" "^Completed renew operation"
tokens "$admin" --renew --renew-time-period -1 --hmac "$hmac"
assert_fails "renew by another user" "DelegationTokenOwnerMismatchException"
tokens "$(properties TOKEN "$token" "$hmac")" --create --max-life-time-period -1
assert_fails "create with a token" "UnsupportedByAuthenticationException"

echo "-- logins"
# login CLIENT MECHANISM USER SECRET: prints `produced` after two records that are further apart than the lifetime of a
# session, or prints `refused`.
login() {
    local value="$1 $2" secret=$4
    [ "$2" != OAUTHBEARER ] || secret=$(cat "$scratch/$4" 2>/dev/null)
    case $1 in
        confluent) within 120 "$venv/bin/python" sasl_support.py confluent "$expiring" "$2" "$3" "$secret" "$value" ;;
        go) within 120 "$go_client" "$expiring" sasl "$2" "$3" "$secret" "$value" ;;
        node) within 120 node "$node_client/sasl.js" "$expiring" "$2" "$3" "$secret" "$value" ;;
        corelog) "$corelog" produce logins -b "$expiring" --command-config "$(properties "${@:2}")" 2>&1 \
            < <(echo "$value" && sleep 3.5 && echo "$value") | sed -n 's/.*authentication failed.*/refused/p' && echo produced ;;
    esac
}
good=("PLAIN pat hunter2" "SCRAM-SHA-256 sam hunter2" "SCRAM-SHA-512 sam hunter2" "OAUTHBEARER olive good" "TOKEN $token $hmac")
bad=("PLAIN pat wrong" "SCRAM-SHA-256 sam wrong" "SCRAM-SHA-512 nobody hunter2" "OAUTHBEARER olive expired" "TOKEN $token wrong")
expired_sessions() { grep -c 'session has expired' "$scratch/broker.log" || true; }
# Clients re-authenticate a few hundred milliseconds before the expiry, so a stall of the machine can expire a session.
# A client that does not re-authenticate fails every attempt.
for _ in 1 2 3; do
    expired_before=$(expired_sessions)
    logins=()
    for client in confluent go node corelog; do
        for index in "${!good[@]}"; do
            # These clients have no delegation tokens, and kafkajs does not read the error of OAUTHBEARER.
            [[ "$client ${good[index]}" != @(confluent|node)\ TOKEN* ]] || continue
            read -r -a right <<<"${good[index]}"
            read -r -a wrong <<<"${bad[index]}"
            [ "$client ${wrong[0]}" != "node OAUTHBEARER" ] || wrong=(PLAIN nobody hunter2)
            { login "$client" "${right[@]}" || true; login "$client" "${wrong[@]}" || true; } >"$scratch/login $client ${right[0]}" 2>&1 &
            logins+=($!)
            printf '%s\n' "$client ${right[0]}" "$client ${right[0]}" >>"$scratch/values"
        done
    done
    for credential in "${good[@]}" "OAUTHBEARER olive hunter2"; do
        read -r -a right <<<"$credential"
        echo "java ${right[0]}" | tee -a "$scratch/values" >"$scratch/input"
        input=$scratch/input tool "${console_producer[@]}" --bootstrap-server "$broker" --topic logins \
            --command-config "$(properties "${right[@]}")"
    done
    for credential in "${bad[@]}" "OAUTHBEARER olive "{forged,issuer,audience}; do
        read -r -a wrong <<<"$credential"
        tool org.apache.kafka.tools.TopicCommand --bootstrap-server "$broker" --list --command-config "$(properties "${wrong[@]}")"
        assert_fails "java ${wrong[0]} ${wrong[2]} is refused" "Authentication failed|invalid_token"
    done
    tool org.apache.kafka.tools.ProducerPerformance --bootstrap-server "$expiring" --topic renewals --num-records 10 --throughput 2 \
        --record-size 100000 --command-config "$sam"
    assert_matches "java produces for longer than a session lasts" '^10 records sent'
    status=0
    "$corelog" bench end-to-end --bootstrap "$expiring" --command-config "$sam" --rate 100 --duration 4 >"$scratch/out" 2>&1 || status=$?
    assert_equal "corelog bench re-authenticates" 0 "$status$([ $status -eq 0 ] || cat "$scratch/out")"
    for mechanism in PLAIN:pat SCRAM-SHA-256:sam SCRAM-SHA-512:sam; do
        # librdkafka before 2.6.1 sends a SCRAM nonce that Kafka 4 refuses.
        [[ $system != --kafka || $mechanism == PLAIN:* ]] || continue
        echo "kcat $mechanism" | tee -a "$scratch/values" | within 60 kcat -P -b "$broker" -t logins -X security.protocol=SASL_PLAINTEXT \
            -X "sasl.mechanism=${mechanism%:*}" -X "sasl.username=${mechanism#*:}" -X sasl.password=hunter2
    done
    wait "${logins[@]}"
    for file in "$scratch/login "*; do assert_equal "${file##*/}" $'produced\nrefused' "$(<"$file")"; done
    [ "$(expired_sessions)" -gt "$expired_before" ] || break
done
tool org.apache.kafka.tools.consumer.ConsoleConsumer --bootstrap-server "$broker" --topic logins --partition 0 --offset earliest \
    --max-messages "$(wc -l <"$scratch/values")" --command-config "$(properties TOKEN "$token" "$hmac")"
assert_lines "java reads the records of all clients" "$(<"$scratch/values")"
assert_equal "corelog gets a token from the provider" yes "$(is_accepted OAUTHBEARER olive hunter2 && echo yes)"
assert_equal "an unsigned token is refused" yes "$(is_refused OAUTHBEARER olive unsigned && echo yes)"
assert_equal "bare sockets" "handshake v0: b'' 0 34
short wrong message: None
GSSAPI: 33
no login: None
large frame: None" "$(python3 sasl_support.py raw "$broker" 2>&1)"

echo "-- revocation"
tokens "$sam" --expire --expiry-time-period -1 --hmac "$hmac"
assert_matches "expire a token" "^Completed expire operation"
eventually is_refused TOKEN "$token" "$hmac"
assert_equal "corelog user delete" "deleted user sam" "$(as "$admin" user delete sam)"
eventually is_refused SCRAM-SHA-512 sam hunter2
[ "$system" != --kafka ] || { finish && exit; }

cp "$scratch/rotated-jwks" "$scratch/jwks"
eventually is_accepted OAUTHBEARER olive rotated
assert_equal "a key that left the JWKS is refused" yes "$(is_refused OAUTHBEARER olive good && echo yes)"
assert_equal "no client let its session expire" "$expired_before" "$(expired_sessions)"
assert_equal "logins are audited" 2 "$(grep -Eo 'event=login principal="User:olive"|event=login_failed.*user="nobody"' \
    "$scratch/broker.log" | cut -d' ' -f1 | sort -u | wc -l)"
tool org.apache.kafka.tools.ConfigCommand --bootstrap-server "$broker" --command-config "$admin" --describe --all --entity-type brokers --entity-name 1
assert_matches "kafka-configs describes the broker" 'delegation.token.secret.key=null sensitive=true'
"$corelog" dump "$scratch"/data/metadata/journal-0000 >"$scratch/dump"
assert_equal "no secret in the log, the configs, the dump or the data" "" \
    "$(grep -rlaF -e hunter2 -e "$hmac" -e "$(<"$scratch/good")" "$scratch"/{broker.log,out,dump,data/metadata})"
finish
