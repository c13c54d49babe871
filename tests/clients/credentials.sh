#!/usr/bin/env bash
# Generated certificates, OAuth tokens and key sets: a broker must accept and refuse the same ones as Kafka. Then
# revocation lists, expiry metrics and readiness. Starts its own broker.
#
# usage: credentials.sh [--kafka]
#
#   --kafka    run against Apache Kafka, to confirm the expectations; omits Corelog's own features
set -euo pipefail
cd "$(dirname "$0")"
. ./dependencies.sh
. ./check.sh
install_jars
run=credentials
pids=()
trap '{ kill "${pids[@]}" && wait "${pids[@]}"; } 2>/dev/null || true; rm -rf "$scratch"' EXIT
system=$([ "${1-}" = --kafka ] && echo kafka || echo corelog)
corelog=$(realpath -m "$corelog")
. ./tools.sh
cd "$scratch"

certificates() { python3 -B "$clients/certificate_forms.py" "$@" || failures=$((failures + 1)); }
tokens() { python3 -B "$clients/token_forms.py" "$@" || failures=$((failures + 1)); }
certificates write
mkdir tokens
cd tokens && tokens write && cd ..
finish

declare -A ports=()
mapfile -t servers < <(cut -d' ' -f2 servers)
listeners=(clients revocation main anonymous "${servers[@]}")
read -r -a free < <(python3 -c '
import socket
sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(32)]
print(*(it.getsockname()[1] for it in sockets))')
for name in "${listeners[@]}" plaintext controller admin provider; do ports[$name]=${free[${#ports[@]}]}; done

# The provider's certificate is marked as an authority, and its URL redirects.
jwks=https://localhost:${ports[provider]}/moved/tokens/main.jwks
start_provider() {
    python3 -B "$clients/token_forms.py" serve "${ports[provider]}" server-authority.pem 2>provider.log &
    pids+=($!)
}
oauth=org.apache.kafka.common.security.oauthbearer
endpoints=PLAINTEXT://localhost:${ports[plaintext]} protocols=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT
for name in "${listeners[@]}"; do
    protocol=SSL
    case $name in
        clients | revocation) echo "listener.name.$name.ssl.client.auth=required" ;;
        main | anonymous)
            protocol=SASL_PLAINTEXT
            echo "listener.name.$name.oauthbearer.sasl.server.callback.handler.class=$oauth.OAuthBearerValidatorCallbackHandler"
            echo "listener.name.$name.oauthbearer.sasl.jaas.config=$oauth.OAuthBearerLoginModule required" \
                "unsecuredLoginStringClaim_sub=x ssl.truststore.type=PEM ssl.truststore.location=\"$scratch/ca.pem\";"
            ;;
        *) echo "listener.name.$name.ssl.keystore.location=$scratch/server-$name.pem" ;;
    esac
    endpoints+=,${name^^}://localhost:${ports[$name]} protocols+=,${name^^}:$protocol
done >server.properties
cat >>server.properties <<END
listeners=$endpoints,CONTROLLER://127.0.0.1:${ports[controller]}
advertised.listeners=$endpoints
listener.security.protocol.map=$protocols
controller.listener.names=CONTROLLER
controller.quorum.voters=1@127.0.0.1:${ports[controller]}
num.network.threads=1
connection.failed.authentication.delay.ms=0
ssl.keystore.type=PEM
ssl.keystore.location=$scratch/server-plain.pem
ssl.truststore.type=PEM
ssl.truststore.location=$scratch/trusted.pem
listener.name.revocation.ssl.crl.location=$scratch/revoked.pem
sasl.enabled.mechanisms=OAUTHBEARER
sasl.oauthbearer.expected.issuer=provider
sasl.oauthbearer.expected.audience=brokers
sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms=500
listener.name.main.oauthbearer.sasl.oauthbearer.jwks.endpoint.url=$jwks
listener.name.anonymous.oauthbearer.sasl.oauthbearer.jwks.endpoint.url=file://$scratch/tokens/anonymous.jwks
END

if [ "$system" = kafka ]; then
    start_provider
    JAVA_TOOL_OPTIONS="-XX:TieredStopAtLevel=1 -Dorg.apache.kafka.sasl.oauthbearer.allowed.urls=$jwks,file://$scratch/tokens/anonymous.jwks" \
        KAFKA_PROPERTIES=$scratch/server.properties "$clients/kafka.sh" "${ports[plaintext]}" "$scratch/kafka" >ready 2>log &
else
    "$corelog" start --config server.properties --data-dir data --cores 1 --memory 256M --metrics "127.0.0.1:${ports[admin]}" \
        --set corelog.journal.file.bytes=8388608 --set sasl.oauthbearer.jwks.endpoint.refresh.ms=1000 >ready 2>log &
fi
pids+=($!)
until grep -qs ^ready ready; do
    kill -0 "${pids[-1]}" 2>/dev/null || { cat ready log; exit 1; }
    sleep 0.1
done

admin() { curl -sS --noproxy '*' "http://127.0.0.1:${ports[admin]}/$1"; }
metric() { admin metrics | grep -F "$1{listener=\"$2\"}" | cut -d' ' -f2; }
if [ "$system" = corelog ]; then
    echo "-- readiness"
    assert_eventually "not ready without the JWKS" "not ready: listener MAIN has no keys from its JWKS" admin readyz
    assert_equal "the metric shows the failure" "0 1" "$(metric corelog_jwks_up MAIN) $(metric corelog_jwks_up ANONYMOUS)"
    start_provider
    assert_eventually "ready with the JWKS" ready admin readyz
    assert_eventually "the metric shows the recovery" 1 metric corelog_jwks_up MAIN
    kill "${pids[-1]}"
    unset 'pids[-1]'
    assert_eventually "the metric shows a later failure" 0 metric corelog_jwks_up MAIN
    assert_equal "ready with the keys that were loaded before" ready "$(admin readyz)"
fi

echo "-- client certificates"
certificates check clients "${ports[clients]}" "$system"
echo "-- tokens"
cd tokens
for name in main anonymous; do tokens check $name "${ports[$name]}" "$system"; done
cd ..

# verdicts LISTENER [PROPERTY]...: prints whether the Java client and then corelog can connect.
verdicts() {
    local options=(--bootstrap-server "localhost:${ports[$1]}" --command-config "$scratch/client.properties")
    printf '%s\n' security.protocol=SSL ssl.truststore.type=PEM "ssl.truststore.location=$scratch/ca.pem" "${@:2}" >client.properties
    tool org.apache.kafka.tools.TopicCommand "${options[@]}" --list
    if [ "$status" -eq 0 ]; then echo accepted; elif grep -q 'SSL handshake failed' out stderr; then echo refused; fi
    corelog_verdict "$1"
}
corelog_verdict() {
    if within 120 "$corelog" topic list -b "localhost:${ports[$1]}" --command-config client.properties >out 2>&1; then
        echo accepted
    elif grep -q 'TLS failed' out; then
        echo refused
    fi
}
echo "-- server certificates, with the Java client and corelog"
while read -r verdict name; do
    verdicts "$name" >verdict
    assert_equal "$verdict: $name" "$verdict $verdict" "$(xargs <verdict)"
done <servers
for version in TLSv1.2 TLSv1.3; do
    verdicts clients ssl.enabled.protocols=$version ssl.keystore.type=PEM "ssl.keystore.location=$scratch/client-p521.pem" >verdict
    assert_equal "P-521 client key with $version" "accepted accepted" "$(xargs <verdict)"
done
[ "$system" = corelog ] || { finish && exit; }

echo "-- revocation"
certificates check revocation "${ports[revocation]}" "$system"
assert_equal "the log names the reason" yes "$(grep -q 'listener REVOCATION failed: .*Revoked' log && echo yes)"

# From here on, the lists come from `openssl ca`.
touch index
echo 01 >number
printf '%s\n' '[ca]' default_ca=own '[own]' database=index crlnumber=number default_md=sha256 certificate=ca.pem \
    private_key=level0-P-256.key >ca.conf
revoke() { openssl ca -config ca.conf -revoke "$1" 2>/dev/null && openssl ca -config ca.conf -gencrl -crldays 7 2>/dev/null; }
assert_equal "a certificate before its revocation" accepted "$(corelog_verdict revocation)"
revoke client-p521.pem | openssl crl -outform DER -out next
mv next revoked.pem
assert_eventually "a changed list is reloaded, also in DER" refused corelog_verdict revocation
assert_equal "other listeners are unaffected" accepted "$(corelog_verdict clients)"
unix_time() { date +%s -d "$(cut -d= -f2)"; }
assert_equal "the list's next update is a metric" "$(openssl crl -inform DER -in revoked.pem -noout -nextupdate | unix_time)" \
    "$(metric corelog_tls_crl_next_update_timestamp_seconds REVOCATION)"
echo corrupt >revoked.pem
is_logged() { grep -q "$1" log && echo yes; }
assert_eventually "a corrupt list is reported" yes is_logged "listener REVOCATION keeps its previous TLS settings: ssl.crl.location"
assert_equal "the previous list stays in force" refused "$(corelog_verdict revocation)"
revoke server-plain.pem >servers.crl
echo "ssl.crl.location=$scratch/servers.crl" >>client.properties
assert_equal "corelog refuses a revoked broker only" "refused accepted" "$(corelog_verdict plain) $(corelog_verdict authority)"

echo "-- expiry"
alerted=$(grep -Eo 'corelog_(tls|jwks)_[a-z_]+' "$clients/../../tools/packaging/monitoring/alerts.yml" | sort -u)
assert_equal "the alert rules use these metrics" "$alerted" "$(admin metrics | grep -Eo '^corelog_(tls|jwks)_[a-z_]+' | sort -u)"
assert_equal "the certificate's expiry is a metric" "$(openssl x509 -in server-plain.pem -noout -enddate | unix_time)" \
    "$(metric corelog_tls_certificate_expiry_timestamp_seconds PLAIN)"
mv renewed.pem server-plain.pem
assert_eventually "the metric follows a reload, and covers the chain" "$(openssl x509 -in renewed-issuer.pem -noout -enddate | unix_time)" \
    metric corelog_tls_certificate_expiry_timestamp_seconds PLAIN
finish
