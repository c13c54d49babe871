#!/usr/bin/env bash
# GSSAPI with MIT's KDC and the Java, librdkafka and Go clients. Starts its own KDC and broker.
#
# usage: kerberos.sh [--kafka]      (--kafka starts Apache Kafka instead of Corelog, to verify the expectations)
set -euo pipefail
cd "$(dirname "$0")"
. ./dependencies.sh
. ./check.sh
install_jars
install_go
run=kerberos
pids=()
trap '{ kill "${pids[@]}" && wait "${pids[@]}"; } 2>/dev/null || true; rm -rf "$scratch"' EXIT
is_kafka=$([ "${1-}" = --kafka ] && echo true || echo false)
read -r kdc plain controller main expiring < <(python3 -c '
import socket
sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(5)]
print(*(it.getsockname()[1] for it in sockets))')

export PATH=$PATH:/usr/sbin KRB5_CONFIG=$scratch/krb5.conf KRB5_KDC_PROFILE=$scratch/krb5.conf KRB5CCNAME=$scratch/cache
export KRB5RCACHEDIR=$scratch JAVA_TOOL_OPTIONS="-XX:TieredStopAtLevel=1 -Djava.security.krb5.conf=$scratch/krb5.conf"
. ./tools.sh
cat >"$KRB5_CONFIG" <<END
[libdefaults]
default_realm = CORELOG.TEST
dns_lookup_kdc = false
dns_canonicalize_hostname = false
rdns = false
udp_preference_limit = 1
[realms]
CORELOG.TEST = {
  kdc = 127.0.0.1:$kdc
  kdc_listen = 127.0.0.1:$kdc
  kdc_tcp_listen = 127.0.0.1:$kdc
  database_name = $scratch/database
  key_stash_file = $scratch/stash
}
[domain_realm]
localhost = CORELOG.TEST
END
kadmin() { kadmin.local "$@" >>"$scratch/kdc.log" 2>&1; }
kdb5_util create -s -P test >"$scratch/kdc.log" 2>&1
for name in kafka/localhost other/localhost alice App/Orders a/b/c; do
    kadmin addprinc -randkey $name
    kadmin ktadd -k "$scratch/${name%%/*}.keytab" $name
done
# The broker's keytab also has the key of another service.
kadmin ktadd -k "$scratch/kafka.keytab" other/localhost
krb5kdc -n >>"$scratch/kdc.log" 2>&1 &
pids+=($!)
log_in() { kinit -kt "$scratch/${1%%/*}.keytab" "$1" 2>&1; }
assert_eventually "the KDC issues tickets" "" log_in alice

# module PRINCIPAL: prints its JAAS login module.
module() {
    echo "com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true storeKey=true" \
        "keyTab=\"$scratch/${1%%/*}.keytab\" principal=\"$1@CORELOG.TEST\";"
}
# Sessions on the second listener last 3 s. It takes its login module from a JAAS file. GSSAPI is the default mechanism.
echo "KafkaServer { $(module kafka/localhost) };" >"$scratch/jaas.conf"
listeners=PLAINTEXT://localhost:$plain,MAIN://localhost:$main,EXPIRING://localhost:$expiring
cat >"$scratch/server.properties" <<END
listeners=$listeners,CONTROLLER://127.0.0.1:$controller
advertised.listeners=$listeners
controller.listener.names=CONTROLLER
controller.quorum.voters=1@127.0.0.1:$controller
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,MAIN:SASL_PLAINTEXT,EXPIRING:SASL_PLAINTEXT
sasl.kerberos.service.name=kafka
sasl.kerberos.principal.to.local.rules=RULE:[2:\$1-\$2@\$0](App-.*@CORELOG.TEST)s/@.*//L,DEFAULT
listener.name.main.gssapi.sasl.jaas.config=$(module kafka/localhost)
listener.name.expiring.connections.max.reauth.ms=3000
delegation.token.secret.key=hunter2
END
export KAFKA_OPTS=-Djava.security.auth.login.config=$scratch/jaas.conf
start=("$corelog" start --config "$scratch/server.properties" --data-dir "$scratch/data" --cores 2 --memory 256M --metrics off
    --set corelog.journal.file.bytes=8388608)
if $is_kafka; then
    JAVA_TOOL_OPTIONS="$JAVA_TOOL_OPTIONS $KAFKA_OPTS" KAFKA_PROPERTIES=$scratch/server.properties \
        ./kafka.sh "$plain" "$scratch/kafka" >"$scratch/ready" 2>"$scratch/log" &
else
    # refusal SETTING: prints why the broker does not start with it.
    refusal() { within 60 "${start[@]}" --set "$1" 2>&1 | grep -o 'cannot use GSSAPI on listener MAIN: .*' | cut -d' ' -f7-9; }
    jaas=listener.name.main.gssapi.sasl.jaas.config
    assert_equal "no start without the principal's key" "No key table" "$(refusal "$jaas=$(module kafka/elsewhere)")"
    assert_equal "no start with a malformed rule" "sasl.kerberos.principal.to.local.rules: expected DEFAULT" \
        "$(refusal sasl.kerberos.principal.to.local.rules=RULE:x)"
    "${start[@]}" >"$scratch/ready" 2>"$scratch/log" &
fi
pids+=($!)
until grep -qs ^ready "$scratch/ready"; do
    kill -0 "${pids[-1]}" 2>/dev/null || { cat "$scratch/ready" "$scratch/log"; exit 1; }
    sleep 0.1
done

# as PRINCIPAL PORT CLASS ARGUMENT...: runs a Java tool.
as() {
    printf '%s\n' security.protocol=SASL_PLAINTEXT sasl.kerberos.service.name=kafka "sasl.jaas.config=$(module "$1")" >"$scratch/client"
    tool "org.apache.kafka.tools.$3" --bootstrap-server "localhost:$2" --command-config "$scratch/client" "${@:4}"
}
raw() { within 60 python3 kerberos_support.py "$@" 2>&1; }

echo "-- principals"
for pair in alice:alice App/Orders:app-orders kafka/localhost:kafka; do
    as "${pair%:*}" "$main" DelegationTokenCommand --create --max-life-time-period -1
    assert_matches "${pair%:*} is User:${pair#*:}" "^[^ ]{22} [^ ]{88} User:${pair#*:} "
done
# Kafka reports success and then closes the connection, so its client retries until it times out.
if ! $is_kafka; then
    as a/b/c "$main" TopicCommand --list
    assert_fails "a principal without a rule is refused" "no rule maps the Kerberos principal"
fi

echo "-- clients"
as alice "$main" TopicCommand --create --topic logins
echo kcat | within 60 kcat -P -b "localhost:$main" -t logins -X security.protocol=SASL_PLAINTEXT -X sasl.kerberos.min.time.before.relogin=0
assert_equal "franz-go produces for longer than a session lasts" produced \
    "$(within 120 "$go_client" "localhost:$expiring" sasl GSSAPI alice "$scratch/alice.keytab" go 2>&1)"
as alice "$main" consumer.ConsoleConsumer --topic logins --partition 0 --offset earliest --max-messages 3
assert_lines "Java reads the records of kcat and franz-go" $'kcat\ngo\ngo'
as alice "$expiring" ProducerPerformance --topic renewals --num-records 10 --throughput 2 --record-size 100000
assert_matches "Java produces for longer than a session lasts" '^10 records sent'

echo "-- bare sockets"
assert_equal "exchanges" "one-way: served
mutual: served
one-way without headers: served
mutual without headers: served
replayed: 58
altered ticket: 58
altered choice: 58
reflected offer: 58
confidentiality: 58
another service in the keytab: 58
no token: 58" "$(raw exchanges "$main")"
assert_equal "sessions" "lifetime: 3000
renewed: served
expired: closed" "$(raw sessions "$expiring")"

echo "-- new keys"
kadmin ktadd -k "$scratch/next.keytab" kafka/localhost
log_in alice
assert_equal "a key that the keytab lacks" 58 "$(raw login "$main")"
kadmin ktadd -k "$scratch/kafka.keytab" kafka/localhost
log_in alice
assert_equal "a key that was added without a restart" served "$(raw login "$main")"
if ! $is_kafka; then
    for line in 'event=login principal="User:app-orders".*GSSAPI' 'event=login_failed.*user="a/b/c@CORELOG.TEST"' 'event=login_failed.*replay'; do
        assert_equal "audited: $line" yes "$(grep -q "$line" "$scratch/log" && echo yes)"
    done
    status=0
    kill "${pids[-1]}" && wait "${pids[-1]}" || status=$?
    unset 'pids[-1]'
    assert_equal "the broker stops cleanly" 0 $status
fi
finish
