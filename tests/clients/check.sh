# Assertion helpers that print one line per check. Sourced by the test scripts.
# shellcheck shell=bash

scratch=$(mktemp -d "${TMPDIR:-/tmp}/corelog-clients-XXXXXX")
trap 'rm -rf "$scratch"' EXIT
failures=0

# within SECONDS COMMAND...: runs a command with a timeout, in the foreground so that Ctrl-C reaches it.
within() { timeout --foreground --kill-after=5 "$@"; }

# assert_same_file LABEL EXPECTED_FILE ACTUAL_FILE
assert_same_file() {
    if cmp -s "$2" "$3"; then
        echo "ok      $1"
    else
        echo "FAILED  $1"
        diff "$2" "$3" | head -10 | cut -c 1-200 | sed 's/^/        /' || true
        failures=$((failures + 1))
    fi
}

# assert_equal LABEL EXPECTED ACTUAL
assert_equal() {
    printf '%s\n' "$2" >"$scratch/expected"
    printf '%s\n' "$3" >"$scratch/actual"
    assert_same_file "$1" "$scratch/expected" "$scratch/actual"
}

# assert_eventually LABEL EXPECTED COMMAND...: repeats a command until it prints EXPECTED, for up to 90 s.
assert_eventually() {
    local label=$1 expected=$2 deadline=$((SECONDS + 90))
    shift 2
    until "$@" >"$scratch/polled" || true; [ "$(cat "$scratch/polled")" = "$expected" ] || [ $SECONDS -gt $deadline ]; do
        sleep 0.2
    done
    assert_equal "$label" "$expected" "$(cat "$scratch/polled")"
}

finish() {
    if [ "$failures" -gt 0 ]; then
        echo "$failures failed"
        exit 1
    fi
}
