#!/usr/bin/env bash
# Runs the commands of the cluster guide in docs/security.md, with free ports.
set -euo pipefail
cd "$(dirname "$0")"
. ./dependencies.sh
. ./check.sh

# The guide's ports are 1909N and 1919N.
is_taken() { for port in "$1"{0,1}9{1,2,3}; do (exec 3<>"/dev/tcp/127.0.0.1/$port") 2>/dev/null && return; done; }
until prefix=$((20 + RANDOM % 12)) && ! is_taken $prefix; do :; done
{
    echo 'trap '\''kill -KILL $(jobs -p); wait'\'' EXIT'
    sed -n '/^## From nothing to a secured cluster/,/^## /p' ../../docs/security.md | sed -n '/^```sh/,/^```/{/^```/!p}' |
        sed -E "s/:19([01]9)/:$prefix\1/g"
} >"$scratch/guide"
mkdir "$scratch/bin"
ln -s "$(realpath "$corelog")" "$scratch/bin/corelog"
cd "$scratch"
status=0
PATH=$scratch/bin:$PATH within 180 bash -euo pipefail guide >out 2>errors || status=$?
assert_equal "every command succeeds" 0 "$status"
assert_equal "alice reads her record" hello "$(tail -1 out)"
assert_equal "alice may not manage users" 1 "$(grep -c 'cannot list users.*uthorization' errors)"
assert_equal "a client without the properties is refused" 1 "$(grep -c '^corelog: cannot connect.*requires TLS' errors)"
assert_equal "no secret is logged" "" "$(cat ./*.secret | grep -lFf - node-*.log out errors)"
[ "$failures" -eq 0 ] || tail -n 8 errors node-*.log
finish
