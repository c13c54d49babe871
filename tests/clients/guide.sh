#!/usr/bin/env bash
# Runs the commands of the guides in docs/security.md, with free ports.
set -euo pipefail
cd "$(dirname "$0")"
. ./dependencies.sh
. ./check.sh

# The guide's ports are 1909N and 1919N.
is_taken() { for port in "$1"{0,1}9{1,2,3}; do (exec 3<>"/dev/tcp/127.0.0.1/$port") 2>/dev/null && return; done; }
until prefix=$((20 + RANDOM % 12)) && ! is_taken $prefix; do :; done
guides=$PWD/../../docs/security.md
install_jars
mkdir "$scratch/bin"
ln -s "$(realpath "$corelog")" "$scratch/bin/corelog"
cat >"$scratch/bin/kafka-topics.sh" <<END
#!/bin/sh
exec java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC \$KAFKA_OPTS -cp '$jars/*' org.apache.kafka.tools.TopicCommand "\$@"
END
chmod +x "$scratch/bin/kafka-topics.sh"

# follow HEADING: enters a new directory and runs the commands of a section, with their output in `out` and `errors`.
follow() {
    cd "$(mktemp -d -p "$scratch")"
    # shellcheck disable=SC2016 # The generated script expands $(jobs -p), and the backticks are Markdown.
    {
        echo 'trap '\''kill -KILL $(jobs -p); wait'\'' EXIT'
        sed -n "/^## $1/,/^## /p" "$guides" | sed -n '/^```sh/,/^```/{/^```/!p}' | sed -E "s/:19([01]9)/:$prefix\1/g"
    } >guide
    local status=0
    PATH=$scratch/bin:$PATH within 180 bash -euo pipefail guide >out 2>errors || status=$?
    assert_equal "$1: every command succeeds" 0 "$status"
}

follow "From nothing to a secured cluster"
assert_equal "alice reads her record" hello "$(tail -1 out)"
assert_equal "alice may not manage users" 1 "$(grep -c 'cannot list users.*uthorization' errors)"
assert_equal "a client without the properties is refused" 1 "$(grep -c '^corelog: cannot connect.*requires TLS' errors)"
# shellcheck disable=SC2062 # The patterns come from standard input, so the glob names files.
assert_equal "no secret is logged" "" "$(cat ./*.secret | grep -lF -f - node-*.log out errors)"
[ "$failures" -eq 0 ] || tail -n 8 errors node-*.log

follow "With client certificates or OAuth"
assert_equal "billing reads the record, and Kafka's tool works with both files" "hello orders orders" "$(tail -3 out | xargs)"
assert_equal "billing may not write" 1 "$(grep -c 'User:billing (.*) needs Write on' errors)"
[ "$failures" -eq 0 ] || tail -n 8 errors broker.log
finish
