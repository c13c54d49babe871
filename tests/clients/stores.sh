#!/usr/bin/env bash
# Creates the certificates and stores of suites/security.rs in the working directory, with openssl and keytool.
set -euo pipefail
# shellcheck source=certificates.sh
. "$(dirname "$0")/certificates.sh"
pki=$PWD
names='subjectAltName=DNS:localhost,IP:127.0.0.1'
leaf='basicConstraints=CA:false'

keytool() { quietly command keytool -J-XX:TieredStopAtLevel=1 -J-XX:+UseSerialGC -noprompt -storepass $password "$@"; }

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
