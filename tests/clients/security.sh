#!/usr/bin/env bash
# TLS with third-party clients, and with stores made by keytool and openssl. Starts its own broker, with one listener per
# store format. To add checks, append a section before `finish`.
#
# usage: security.sh [--kafka]
#
#   --kafka    run against Apache Kafka, to confirm the expectations; omits Corelog's own features
set -euo pipefail
cd "$(dirname "$0")"
. ./dependencies.sh
. ./check.sh
. ./certificates.sh
install_jars
install_venv
install_go
install_node
. ./tools.sh
run=tls pki=$scratch pid=
trap '[ -z "$pid" ] || { kill $pid; wait $pid; } || true; rm -rf "$scratch"' EXIT
is_kafka=$([ "${1-}" = --kafka ] && echo true || echo false)
names='subjectAltName=DNS:localhost,IP:127.0.0.1'
leaf='basicConstraints=CA:false'

keytool() { quietly command keytool -J-XX:TieredStopAtLevel=1 -J-XX:+UseSerialGC -noprompt -storepass $password "$@"; }
inline() { tr '\n' ' ' <"$pki/$1"; }

authority ca
authority stranger
certificate middle /CN=middle basicConstraints=CA:true
key=rsa:2048 certificate server /CN=broker "$names"
certificate renewed /CN=broker "$names"
certificate renamed /CN=other "$names"
certificate alice /O=Example/OU=Users/CN=Alice "$leaf"
key=rsa:2048 certificate old /CN=old
issuer=middle certificate chained /CN=chained "$leaf"
cat "$pki/middle.crt" >>"$pki/chained.pem"
certificate odd '/DC=org/C=DE/L= K\+ln #1 /O=A, "B" <C>=D;\\/OU=x+UID=y/emailAddress=a@b.c/serialNumber=7/CN=Zoë' "$leaf"
days=-1 certificate expired /CN=expired "$leaf"
days=-1 certificate expired-old /CN=expired
issuer=stranger certificate foreign /CN=foreign "$leaf"
issuer=alice certificate forged /CN=admin "$leaf"
cat "$pki/alice.crt" >>"$pki/forged.pem"
certificate for-servers /CN=for-servers extendedKeyUsage=serverAuth

# The steps of Kafka's documentation: a key from keytool, and a certificate without extensions from openssl.
keytool -keystore "$pki/server.jks" -storetype JKS -genkeypair -keyalg EC -keypass key-secret -alias broker -dname CN=localhost
keytool -keystore "$pki/server.jks" -certreq -keypass key-secret -alias broker -file "$pki/tutorial.csr"
sign tutorial
cat "$pki/ca.crt" >>"$pki/tutorial.crt"
keytool -keystore "$pki/server.jks" -importcert -keypass key-secret -alias broker -file "$pki/tutorial.crt"
keytool -keystore "$pki/trust.jks" -storetype JKS -importcert -alias ca -file "$pki/ca.crt"
keytool -keystore "$pki/trust.p12" -importcert -alias ca -file "$pki/ca.crt"
keytool -keystore "$pki/self.p12" -genkeypair -keyalg RSA -alias self -dname CN=self -ext SAN=IP:127.0.0.1
for name in server renewed renamed; do
    quietly openssl pkcs12 -export -in "$pki/$name.pem" -certfile "$pki/ca.crt" -passout pass:$password -out "$pki/$name.p12"
done
quietly openssl pkcs12 -export -legacy -in "$pki/alice.pem" -passout pass:$password -out "$pki/alice.p12"
quietly openssl pkcs8 -topk8 -v1 PBE-SHA1-3DES -in "$pki/server.key" -passout pass:$password -out "$pki/server.3des"
quietly openssl pkcs8 -topk8 -in "$pki/alice.key" -passout pass:$password -out "$pki/alice.aes"
cp "$pki/server.pem" "$pki/watched.pem"

read -r plain controller pem mutual jks mapped self admin < <(python3 -c '
import socket
sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(8)]
print(*(it.getsockname()[1] for it in sockets))')
listeners=PLAINTEXT://127.0.0.1:$plain,PEM://127.0.0.1:$pem,MUTUAL://127.0.0.1:$mutual,JKS://localhost:$jks
listeners=$listeners,MAPPED://127.0.0.1:$mapped,SELF://127.0.0.1:$self
cat >"$scratch/server.properties" <<END
listeners=$listeners,CONTROLLER://127.0.0.1:$controller
advertised.listeners=$listeners
controller.listener.names=CONTROLLER
controller.quorum.voters=1@127.0.0.1:$controller
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,PEM:SSL,MUTUAL:SSL,JKS:SSL,MAPPED:SSL,SELF:SSL
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
allow.everyone.if.no.acl.found=true
super.users=User:ANONYMOUS
group.initial.rebalance.delay.ms=0
listener.name.pem.ssl.keystore.type=PEM
listener.name.pem.ssl.keystore.location=$pki/watched.pem
listener.name.mutual.ssl.client.auth=required
listener.name.mutual.ssl.keystore.type=PKCS12
listener.name.mutual.ssl.keystore.location=$pki/server.p12
listener.name.mutual.ssl.keystore.password=$password
listener.name.mutual.ssl.truststore.location=$pki/trust.p12
listener.name.mutual.ssl.truststore.password=$password
listener.name.jks.ssl.client.auth=requested
listener.name.jks.ssl.enabled.protocols=TLSv1.2
listener.name.jks.ssl.cipher.suites=TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256
listener.name.jks.ssl.keystore.location=$pki/server.jks
listener.name.jks.ssl.keystore.password=$password
listener.name.jks.ssl.key.password=key-secret
listener.name.jks.ssl.truststore.location=$pki/trust.jks
listener.name.mapped.ssl.client.auth=required
listener.name.mapped.ssl.principal.mapping.rules=RULE:^CN=(.*?),OU=Users,O=(.*)\$/\$1@\$2/L
listener.name.mapped.ssl.keystore.type=PEM
listener.name.mapped.ssl.keystore.key=$(inline server.3des)
listener.name.mapped.ssl.key.password=$password
listener.name.mapped.ssl.keystore.certificate.chain=$(inline server.crt)
listener.name.mapped.ssl.truststore.type=PEM
listener.name.mapped.ssl.truststore.certificates=$(inline ca.crt)
listener.name.self.ssl.keystore.location=$pki/self.p12
listener.name.self.ssl.keystore.password=$password
END
if $is_kafka; then
    KAFKA_PROPERTIES=$scratch/server.properties ./kafka.sh "$plain" "$scratch/kafka" >"$scratch/ready" 2>&1 &
else
    "$corelog" start --config "$scratch/server.properties" --data-dir "$scratch/data" --cores 2 --memory 256M \
        --metrics "127.0.0.1:$admin" --set corelog.journal.file.bytes=8388608 --set corelog.admin.security.protocol=SSL \
        --set "listener.name.admin.ssl.keystore.location=$pki/server.pem" >"$scratch/ready" 2>"$scratch/log" &
fi
pid=$!
until grep -q ^ready "$scratch/ready"; do
    kill -0 $pid 2>/dev/null || { cat "$scratch/ready" "$scratch/log"; pid=; exit 1; }
    sleep 0.1
done

is_logged() { grep -Eq "$1" "$scratch/log" && echo logged; }
assert_logged() { $is_kafka || assert_eventually "the log explains: $1" logged is_logged "$1"; }

# properties NAME [PROPERTY]...: writes the client properties for NAME.pem, or without a certificate for `-`.
config=$scratch/client.properties
properties() { { if [ "$1" = - ]; then client_properties; else client_properties "$1"; fi; printf '%s\n' "${@:2}"; } >"$config"; }
# cli HOST:PORT ARGUMENT...: runs corelog like `tool`.
cli() {
    status=0
    within 120 "$corelog" "${@:2}" -b "$1" --command-config "$config" <"${input:-/dev/null}" >"$scratch/out" 2>"$scratch/stderr" || status=$?
}
java_tool() { tool "$2" --bootstrap-server "$1" --command-config "$config" "${@:3}"; }
topics() { java_tool "$1" org.apache.kafka.tools.TopicCommand "${@:2}"; }

echo "-- clients"
python3 -c 'for n in [*range(1, 300), 16379, 16380, *[60000] * 5]: print(str(n).ljust(n, "x"))' >"$scratch/lines"
count=$(wc -l <"$scratch/lines")
export TLS_CA=$pki/ca.crt KAFKAJS_NO_PARTITIONER_WARNING=1
for listener in PEM MUTUAL; do
    broker=127.0.0.1:$pem identity=- librdkafka=(security.protocol=SSL "ssl.ca.location=$TLS_CA")
    if [ $listener = MUTUAL ]; then
        export TLS_IDENTITY=$pki/alice.pem
        broker=127.0.0.1:$mutual identity=alice
        librdkafka+=("ssl.certificate.location=$pki/alice.crt" "ssl.key.location=$pki/alice.key")
    fi
    properties $identity
    for client in java kcat confluent go node corelog; do
        topic=$client-$listener
        cli "$broker" topic create "$topic"
        case $client in
            java)
                input=$scratch/lines java_tool "$broker" "${console_producer[@]}" --topic "$topic"
                java_tool "$broker" org.apache.kafka.tools.consumer.ConsoleConsumer --topic "$topic" --from-beginning --max-messages "$count"
                ;;
            kcat)
                within 120 kcat -b "$broker" "${librdkafka[@]/#/-X}" -P -t "$topic" -l "$scratch/lines"
                within 120 kcat -b "$broker" "${librdkafka[@]/#/-X}" -C -t "$topic" -c "$count" -q >"$scratch/out"
                ;;
            confluent) within 120 "$venv/bin/python" round_trip.py "$topic" "bootstrap.servers=$broker" "${librdkafka[@]}" <"$scratch/lines" >"$scratch/out" ;;
            go | node)
                program=("$go_client")
                [ $client = go ] || program=(node "$node_client/client.js")
                within 120 "${program[@]}" "$broker" write "$topic" none <"$scratch/lines"
                within 120 "${program[@]}" "$broker" read "$topic" "$count" >"$scratch/out"
                ;;
            corelog)
                input=$scratch/lines cli "$broker" produce "$topic"
                cli "$broker" consume "$topic" --exit
                ;;
        esac
        assert_same_file "$client produces and consumes on $listener" "$scratch/lines" "$scratch/out"
    done
done

echo "-- stores and host names"
# assert_connects LABEL HOST:PORT: with Java and with Corelog's client.
assert_connects() {
    topics "$2" --list --topic go-PEM
    assert_output "$1 (Java)" go-PEM
    cli "$2" topic list
    assert_equal "$1 (corelog)" "0 " "$status $(cat "$scratch/stderr")"
}
# assert_refused LABEL HOST:PORT PATTERN: the pattern is for Corelog's client.
assert_refused() {
    topics "$2" --list
    assert_matches "$1 (Java)" "SSL handshake failed|Failed to process post-handshake messages"
    cli "$2" topic list
    assert_fails "$1 (corelog)" "$3"
}
properties - ssl.truststore.type=JKS "ssl.truststore.location=$pki/trust.jks"
assert_connects "JKS, version 1 certificate, common name, TLS 1.2" "localhost:$jks"
assert_refused "wrong host name" "127.0.0.1:$jks" "not valid for name"
properties - ssl.endpoint.identification.algorithm=
assert_connects "host name verification off" "127.0.0.1:$jks"
assert_refused "untrusted broker" "127.0.0.1:$self" UnknownIssuer
properties - ssl.truststore.type=PKCS12 "ssl.truststore.location=$pki/self.p12" ssl.truststore.password=$password
assert_connects "self-signed PKCS#12 store from keytool" "127.0.0.1:$self"
properties - ssl.keystore.type=PKCS12 "ssl.keystore.location=$pki/alice.p12" ssl.keystore.password=$password ssl.protocol=TLSv1.2
assert_connects "legacy PKCS#12 client store, TLS 1.2" "127.0.0.1:$mutual"
# Java 17 cannot decrypt this key.
properties - "ssl.keystore.key=$(inline alice.aes)" "ssl.keystore.certificate.chain=$(inline alice.crt)" ssl.key.password=$password
cli "127.0.0.1:$mutual" topic list
assert_equal "inline key with PBES2" 0 "$status"

# s_client PORT OPTION...: prints the details of a handshake.
s_client() { within 60 openssl s_client -connect "127.0.0.1:$1" "${@:2}" </dev/null 2>&1 || true; }
negotiated() { s_client "$@" | sed -n 's/^New, //p'; }
assert_equal "configured suite" "TLSv1.2, Cipher is ECDHE-ECDSA-CHACHA20-POLY1305" "$(negotiated "$jks")"
assert_equal "disabled version" "(NONE), Cipher is (NONE)" "$(negotiated "$jks" -tls1_3)"
assert_equal "default version" "TLSv1.3, Cipher is TLS_AES_256_GCM_SHA384" "$(negotiated "$pem")"
assert_equal "TLS 1.1" "(NONE), Cipher is (NONE)" "$(negotiated "$pem" -tls1_1 -cipher DEFAULT@SECLEVEL=0)"

echo "-- client certificates"
properties -
assert_refused "missing certificate" "127.0.0.1:$mutual" "CertificateRequired|BadCertificate"
assert_logged "listener MUTUAL failed: peer sent no certificates"
# Java would withhold these certificates, or refuse to load them.
for name in expired expired-old foreign forged for-servers; do
    for version in TLSv1.2 TLSv1.3; do
        properties $name ssl.enabled.protocols=$version
        cli "127.0.0.1:$mutual" topic list
        assert_fails "$name certificate with $version" "TLS failed"
    done
done
assert_logged "listener MUTUAL failed: .*certificate expired"
properties foreign
cli "localhost:$jks" topic list
assert_fails "a requested certificate is still verified" "TLS failed"

# assert_principal NAME HOST:PORT PRINCIPAL: only that principal may describe the topic.
assert_principal() {
    local topic=for-$1-${2##*:}
    : >"$config"
    cli "127.0.0.1:$plain" topic create "$topic"
    java_tool "127.0.0.1:$plain" org.apache.kafka.tools.AclCommand --add --topic "$topic" --operation Describe --allow-principal "User:$3"
    properties "$1"
    assert_eventually "principal $3" "$topic" visible "$2" "$topic"
}
visible() { cli "$1" topic list && cut -f1 "$scratch/out" | grep -x "$2"; }
assert_principal alice "127.0.0.1:$mutual" "CN=Alice,OU=Users,O=Example"
assert_principal alice "127.0.0.1:$mapped" "alice@example"
assert_principal old "127.0.0.1:$mutual" "CN=old"
assert_principal old "localhost:$jks" "CN=old"
assert_principal chained "127.0.0.1:$mutual" "CN=chained"
assert_principal odd "127.0.0.1:$mutual" \
    'CN=Zoë,2.5.4.5=#130137,1.2.840.113549.1.9.1=#16056140622e63,OU=x+UID=y,O=A\, \"B\" \<C\>\=D\;\\,L=\ K\+ln \#1\ ,C=DE,DC=org'
assert_equal "other principals are denied" "" "$(visible "127.0.0.1:$mutual" "for-alice-$mutual")"
cli "127.0.0.1:$mapped" topic list --timeout 10
assert_fails "no mapping rule matches" .
assert_logged "no rule of ssl.principal.mapping.rules matches"

echo "-- wrong protocol"
cli "127.0.0.1:$plain" topic list
assert_fails "TLS client on a plaintext listener" "may not use TLS"
assert_logged "received a TLS handshake on a listener without TLS"
: >"$config"
cli "127.0.0.1:$pem" topic list
assert_fails "plaintext client on a TLS listener" "the listener requires TLS"
assert_logged "listener PEM failed: the other side does not use TLS"

echo "-- reloading"
presented() { s_client "$1" | openssl x509; }
configs() { java_tool "127.0.0.1:$plain" org.apache.kafka.tools.ConfigCommand --entity-type brokers --entity-name 1 "$@"; }
store=listener.name.mutual.ssl.keystore
for path in renamed.p12 ca.crt missing.p12; do
    configs --alter --add-config "$store.location=$pki/$path"
    assert_fails "kafka-configs rejects $path" "InvalidRequestException.*Validation of dynamic config update"
done
assert_equal "the old certificate stays" "$(cat "$pki/server.crt")" "$(presented "$mutual")"
configs --alter --add-config "$store.location=$pki/renewed.p12,$store.password=$password"
assert_eventually "kafka-configs replaces the certificate" "$(cat "$pki/renewed.crt")" presented "$mutual"
configs --describe
# Kafka 4.4.0 showed the static location here.
$is_kafka || assert_matches "the location is described" "^ $store.location=$pki/renewed.p12 sensitive=false"
assert_matches "the password is not" "^ $store.password=null sensitive=true"
configs --alter --delete-config "$store.location"
assert_eventually "the static certificate returns" "$(cat "$pki/server.crt")" presented "$mutual"
if ! $is_kafka; then
    cat "$pki/server.key" "$pki/renewed.crt" >"$pki/watched.pem"
    assert_logged "listener PEM keeps its previous TLS settings: .*does not match the certificate"
    assert_equal "a bad file keeps the old certificate" "$(cat "$pki/server.crt")" "$(presented "$pem")"
    cp "$pki/renewed.pem" "$pki/watched.pem"
    assert_eventually "a changed file is reloaded" "$(cat "$pki/renewed.crt")" presented "$pem"
    assert_equal "HTTPS on the admin listener" ready "$(curl -sS --noproxy '*' --cacert "$pki/ca.crt" "https://127.0.0.1:$admin/readyz")"
    assert_equal "no password is logged" "" "$(grep -e $password -e key-secret "$scratch/log")"
fi
finish
