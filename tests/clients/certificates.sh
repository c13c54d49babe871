# Creates test certificates with openssl. Sourced by the scripts that use TLS; files go into the directory $pki.
# shellcheck shell=bash
# shellcheck disable=SC2034,SC2154 # The sourcing script sets $pki and uses $password.

password=changeit

# Runs a command, and shows its output only if it fails.
quietly() { "$@" >"$pki/output" 2>&1 || { cat "$pki/output" >&2; return 1; }; }

# authority NAME: creates NAME.key and the self-signed NAME.crt.
authority() {
    quietly openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30 -subj "/CN=$1" \
        -keyout "$pki/$1.key" -out "$pki/$1.crt"
}

# sign NAME [EXTENSION]: signs NAME.csr with the authority $issuer for $days days. Without an extension, OpenSSL before
# 3.2 creates a version 1 certificate.
sign() {
    local extension=()
    [ $# -lt 2 ] || { echo "$2" >"$pki/extension" && extension=(-extfile "$pki/extension"); }
    quietly openssl x509 -req -in "$pki/$1.csr" -CA "$pki/${issuer:-ca}.crt" -CAkey "$pki/${issuer:-ca}.key" \
        -days "${days:-30}" "${extension[@]}" -out "$pki/$1.crt"
}

# certificate NAME SUBJECT [EXTENSION]: creates NAME.key of the type $key, NAME.crt, and NAME.pem with both.
certificate() {
    local type=(ec -pkeyopt ec_paramgen_curve:P-256)
    [ -z "${key-}" ] || type=("$key")
    quietly openssl req -newkey "${type[@]}" -nodes -utf8 -multivalue-rdn -subj "$2" -keyout "$pki/$1.key" -out "$pki/$1.csr"
    sign "$1" "${@:3}"
    cat "$pki/$1.key" "$pki/$1.crt" >"$pki/$1.pem"
}
