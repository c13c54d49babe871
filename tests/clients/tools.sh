# Runs Kafka's command-line tools in one JVM (java/Tools.java) and checks their output. Source this after
# dependencies.sh and check.sh.
# shellcheck shell=bash
# shellcheck disable=SC2154 # Those files and the sourcing script set $java_options, $scratch and $run.

install_java
# The default request timeout of 1.5 s is shorter than a slow fsync.
# shellcheck disable=SC2034 # The sourcing scripts use it.
console_producer=(org.apache.kafka.tools.ConsoleProducer --request-timeout-ms 30000)
coproc TOOLS { exec java "@$java_options" Tools 2>"$scratch/tools-stderr"; }
tools_in=${TOOLS[1]} tools_out=${TOOLS[0]}

# tool CLASS ARGUMENT...: runs a tool with stdin $input and timeout $seconds. Sets $status and writes $scratch/out and
# $scratch/stderr.
tool() {
    local call part
    call=$scratch/out$'\x1f'$scratch/stderr$'\x1f'${input:-/dev/null}$'\x1f'${seconds:-60}
    for part in "$@"; do call=$call$'\x1f'$part; done
    printf '%s\n' "$call" >&"$tools_in"
    read -r -t $((${seconds:-60} + 30)) status <&"$tools_out" || { echo "the tools JVM did not respond:" >&2; cat "$scratch/tools-stderr" >&2; exit 1; }
}

# standalone_tool CLASS ARGUMENT...: like `tool` but in a new JVM, for tools that print their result at JVM shutdown.
standalone_tool() {
    status=0
    within 120 java "@$java_options" "$@" \
        >"$scratch/out" 2>"$scratch/stderr" || status=$?
}

# Prints the last tool's output with run suffixes, member UUIDs and whitespace normalized.
plain() {
    sed -E "s/-$run//g; s/-[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}/-*/g; s/[ \t]+/ /g; s/ $//; /^$/d" "$scratch/out"
}
# assert_output LABEL EXPECTED: the tool succeeded with exactly this output.
assert_output() { assert_equal "$1" "0 $2" "$status $(plain)"; }
# assert_lines LABEL EXPECTED: like assert_output, ignoring line order.
assert_lines() { assert_equal "$1" "0 $(sort <<<"$2")" "$status $(plain | sort)"; }
# assert_matches LABEL PATTERN: an output line matches, regardless of the exit status.
# Not a pipeline: grep -q exits at the first match, and with pipefail the writer's SIGPIPE would count as a failure.
assert_matches() {
    assert_equal "$1" "yes" \
        "$(if grep -Eq "$2" <(plain); then echo yes; else { plain; grep -v SLF4J "$scratch/stderr"; } | head -8; fi)"
}
# assert_fails LABEL PATTERN: the tool failed with a matching message.
assert_fails() { assert_equal "$1" "failed yes" "$([ "$status" -ne 0 ] && echo failed) $(grep -Eq "$2" "$scratch/out" "$scratch/stderr" && echo yes)"; }
