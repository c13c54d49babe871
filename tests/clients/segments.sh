#!/usr/bin/env bash
# Verifies a data directory with Kafka's DumpLogSegments: batches, offset continuity, codecs, indexes and producer
# snapshots. Compacted, transactional and internal topics are checked separately, because they have gaps or markers.
#
# usage: segments.sh DATA_DIR            after a clean stop
#        segments.sh DATA_DIR sealed     while the broker runs: the segments that write-back has finished
set -euo pipefail
data=$(cd "$1" && pwd)
sealed=${2-}
cd "$(dirname "$0")"
. ./dependencies.sh
. ./check.sh

dump() {
    within 300 java -Xmx512m -XX:+UseSerialGC -cp "$jars/*" org.apache.kafka.tools.DumpLogSegments "$@" >"$scratch/printed" 2>&1 ||
        echo "exception: the tool ended with status $?" >>"$scratch/printed"
    grep -v SLF4J "$scratch/printed"
}

# Lists the partition files that match a pattern, excluding internal, compacted and transactional topics.
files() { find "$data" -type f -name "$1" -path '*-[0-9]*/*' ! -path '*/__*' ! -path '*/compacted*' ! -path '*/txn-*' | sort; }
# Compacted topics are identified by their name prefix.
compacted() { find "$data" -type f -name "$1" -path '*/compacted*-[0-9]*/*' | sort; }
# Keeps the segments that precede their partition's newest index. Write-back creates a segment's index after it has sealed
# the previous segment.
only_sealed() {
    awk '
        { dir = $0; sub(/\/[^\/]*$/, "", dir); base = $0; sub(/\.[a-z]*$/, "", base) }
        /\.index$/ { newest[dir] = base; next }
        base < newest[dir]
    ' <(files '*.index') -
}
# Lists the selected segments' index files with the given extension.
indexes() { files "*.$1" | grep -Fx -f <(sed "s/log$/$1/" "$scratch/logs") || true; }
joined() { paste -s -d, -; }

files '*.log' >"$scratch/logs"
if [ "$sealed" = sealed ]; then
    only_sealed <"$scratch/logs" >"$scratch/sealed"
    mv "$scratch/sealed" "$scratch/logs"
fi
indexes index >"$scratch/indexes"
indexes timeindex >"$scratch/time-indexes"
files '*.snapshot' >"$scratch/snapshots"
echo "$(wc -l <"$scratch/logs") segments, $(wc -l <"$scratch/indexes") offset indexes, $(wc -l <"$scratch/time-indexes") time indexes"
assert_equal "there are segments" yes "$([ -s "$scratch/logs" ] && echo yes)"
assert_equal "an offset index for each" "$(sed 's/\.log$//' "$scratch/logs")" "$(sed 's/\.index$//' "$scratch/indexes")"
assert_equal "a time index for each" "$(sed 's/\.log$//' "$scratch/logs")" "$(sed 's/\.timeindex$//' "$scratch/time-indexes")"

dump --deep-iteration --files "$(joined <"$scratch/logs")" >"$scratch/batches"
# The tool prints "-1 is followed by" for any segment with a nonzero base offset, including Kafka's own. Ignore it.
error_patterns='mismatch|is followed by|out of order|isvalid: false|invalid bytes|exception|not sane|corrupt|could not|error'
error_patterns="$error_patterns|not found|schema|unknown"
assert_equal "no errors in batches and records" "" "$(sed '/^  -1 is followed by/d; s/__dlq\.errors//g' "$scratch/batches" | grep -iE "$error_patterns" | head -5)"
assert_equal "every segment was read" "$(cat "$scratch/logs")" "$(sed -n 's/^Dumping //p' "$scratch/batches")"

# Check record counts, and offset continuity across batches and segments.
awk -v OFS=' ' '
    /^Dumping / {
        segment = $2
        split(segment, parts, "/"); name = parts[length(parts)]; sub(/\.log$/, "", name)
        dir = segment; sub(/\/[^\/]*$/, "", dir)
        if (dir in next_offset && name + 0 != next_offset[dir]) print segment, "begins after a gap at", next_offset[dir]
        next_offset[dir] = name + 0
    }
    /^\| offset: / { deep++ }
    /^baseOffset: / {
        if ($2 != next_offset[dir]) print segment, "goes from", next_offset[dir], "to", $2
        next_offset[dir] = $4 + 1
        counted += $6
    }
    END { if (deep != counted) print deep + 0, "records in batches of", counted }
' "$scratch/batches" >"$scratch/gaps"
assert_equal "contiguous offsets and matching record counts" "" "$(head -5 "$scratch/gaps")"
echo "$(grep -c '^baseOffset: ' "$scratch/batches" || true) batches, $(grep -c '^| offset: ' "$scratch/batches" || true) records"

# Check per client: librdkafka falls back to no compression if the broker seems not to support a codec.
for codec in {kcat,confluent,aiokafka,go,node,java}-{none,gzip,snappy,lz4,zstd}; do
    grep -q -- "/$codec-" "$scratch/logs" || continue
    # librdkafka leaves a batch uncompressed if that is smaller, and timing decides how many small batches it sends.
    awk -v codec="/$codec-" '/^Dumping / { ours = index($2, codec) } ours && /^baseOffset: /' "$scratch/batches" |
        sort -k6,6rn >"$scratch/by-count"
    assert_equal "$codec: the batch with the most records uses the codec" "compresscodec: ${codec#*-}" \
        "$(head -1 "$scratch/by-count" | grep -oi 'compresscodec: [a-z0-9]*' | tr '[:upper:]' '[:lower:]')"
done

dump --verify-index-only --files "$(joined <"$scratch/indexes")" >"$scratch/dumped"
assert_equal "no errors in offset indexes" "" "$(grep -iE "$error_patterns" "$scratch/dumped" | head -5)"
dump --verify-index-only --files "$(joined <"$scratch/time-indexes")" >"$scratch/dumped"
assert_equal "no errors in time indexes" "" "$(grep -iE "$error_patterns" "$scratch/dumped" | head -5)"
dump --index-sanity-check --files "$(cat "$scratch/indexes" "$scratch/time-indexes" | joined)" >"$scratch/dumped"
assert_equal "indexes pass Kafka's startup sanity check" \
    "$(cat "$scratch/indexes" "$scratch/time-indexes" | wc -l)" "$(grep -cE ' (passed sanity check|is empty)\.$' "$scratch/dumped" || true)"
dump --files "$(joined <"$scratch/snapshots")" >"$scratch/producers"
assert_equal "no errors in producer snapshots" "" "$(grep -iE "$error_patterns" "$scratch/producers" | head -5)"
assert_equal "every producer snapshot was read" "$(cat "$scratch/snapshots")" "$(sed -n 's/^Dumping //p' "$scratch/producers")"

# Once a partition has idempotent producers, a snapshot must exist at each segment base and, after a shutdown, at the
# log end. It must record each producer's last batch before that offset.
awk -v sealed="$sealed" '
    function begin_of(path) { sub(/.*\//, "", path); sub(/\..*/, "", path); return path + 0 }
    function value(name, i) { for (i = 1; i < NF; i++) if ($i == name ":") return $(i + 1); return -1 }
    # Fills `last` with the state of each producer before offset `end`, and returns the producer count.
    function producers(dir, end, last, i, n) {
        split("", last)
        for (i = 0; i < batches[dir] && base[dir, i] < end; i++) {
            if (!(id[dir, i] in last)) n++
            last[id[dir, i]] = state[dir, i]
        }
        return n + 0
    }
    function check_snapshot(n, i, last) {
        # The active segment of a running broker was not dumped, so later snapshots cannot be checked.
        if (sealed != "" && at > end[dir]) return
        n = producers(dir, at, last)
        if (n != lines) print snapshot, "lists", lines, "producers, the batches", n
        for (i in found) if (found[i] != last[i]) print snapshot, "has producer", i ":", found[i], "and the batches:", last[i]
        checked[dir, at] = 1
    }
    function require_snapshot(dir, at, last) {
        if (producers(dir, at, last) > 0 && !((dir, at) in checked)) print dir, "has no snapshot at", at
    }
    /^Dumping / {
        if (snapshot != "") check_snapshot()
        snapshot = $2 ~ /\.snapshot$/ ? $2 : ""
        lines = 0; split("", found)
        dir = $2; sub(/\/[^\/]*$/, "", dir)
        at = begin_of($2)
        if (snapshot == "") { dir_of[$2] = dir; begin[$2] = at }
    }
    /^baseOffset: / {
        end[dir] = value("lastOffset") + 1
        if (value("producerId") < 0) next
        base[dir, batches[dir] + 0] = value("baseOffset")
        id[dir, batches[dir] + 0] = value("producerId")
        state[dir, batches[dir] + 0] = value("producerEpoch") " " value("lastSequence") " " value("lastOffset")
        batches[dir]++
    }
    /^producerId: / { lines++; found[$2] = value("producerEpoch") " " value("lastSequence") " " value("lastOffset") }
    END {
        if (snapshot != "") check_snapshot()
        for (segment in dir_of) if (begin[segment] > 0) require_snapshot(dir_of[segment], begin[segment])
        for (dir in end) require_snapshot(dir, end[dir])
    }
' "$scratch/batches" "$scratch/producers" >"$scratch/wrong"
assert_equal "producer snapshots match the batches" "" "$(head -5 "$scratch/wrong")"
echo "$(wc -l <"$scratch/snapshots") producer snapshots, $(grep -c '^producerId: ' "$scratch/producers" || true) producers in them"

# __consumer_offsets is compacted, so gaps are allowed.
find "$data" -type f -name '*.log' -path '*/__consumer_offsets-*/*' -size +0 | sort >"$scratch/groups"
if [ -z "$sealed" ] && [ -s "$scratch/groups" ]; then
    dump --offsets-decoder --files "$(joined <"$scratch/groups")" >"$scratch/decoded"
    assert_equal "no errors in the records of groups" "" \
        "$(grep -v 'is followed by' "$scratch/decoded" | grep -v '^ *Non-consecutive offsets' | grep -iE "$error_patterns" |
            grep -v '^| offset: ' | head -5)"
    grep '^| offset: ' "$scratch/decoded" | grep -v ' endTxnMarker: ' >"$scratch/group-records" || true
    offset='\{"type":"1","data":\{"group":".*","topic":".*","partition":[0-9]+\}\} payload: (<DELETE>|\{"version":"[0-4]","data":\{"offset":.*)'
    group='\{"type":"2","data":\{"group":".*"\}\} payload: (<DELETE>|\{"version":"[0-4]","data":\{"protocolType":.*)'
    # Consumer, share and streams groups have record types from 3 on.
    other='\{"type":"[0-9]+","data":\{"groupId":".*\}\} payload: (<DELETE>|\{"version":"[0-9]+","data":\{.*)'
    assert_equal "every record of groups is decoded" "" "$(grep -vE " key: ($offset|$group|$other)\$" "$scratch/group-records" | head -5 | cut -c 1-200)"
    assert_equal "there are offsets and groups" "yes yes" "$(grep -q '"type":"1"' "$scratch/group-records" && echo yes) $(
        grep -q '"type":"2"' "$scratch/group-records" && echo yes)"
    echo "$(wc -l <"$scratch/group-records") records of groups"
fi

find "$data" -type f -name '*.log' -path '*/__transaction_state-*/*' -size +0 | sort >"$scratch/transactions"
if [ -z "$sealed" ] && [ -s "$scratch/transactions" ]; then
    dump --transaction-log-decoder --files "$(joined <"$scratch/transactions")" >"$scratch/dumped"
    assert_equal "no errors in the records of transactions" "" "$(grep -v '^Dumping ' "$scratch/dumped" | grep -iE "$error_patterns" | head -5)"
    grep '^| offset: ' "$scratch/dumped" >"$scratch/decoded" || true
    state='\{"type":"0","data":\{"transactionalId":".*"\}\} payload: \{"version":"1","data":\{"producerId":[0-9]+,.*'
    assert_equal "every record of transactions is decoded" "" "$(grep -vE " key: $state\$" "$scratch/decoded" | head -5 | cut -c 1-200)"
    # A completion can share the record of the next change.
    assert_equal "there are committed and aborted transactions" "Empty Ongoing PrepareAbort PrepareCommit" \
        "$(grep -o '"transactionStatus":"[A-Za-z]*' "$scratch/decoded" | cut -d'"' -f4 | grep -v Complete | sort -u | paste -s -d' ' -)"
    dump --deep-iteration --files "$(find "$data" -type f -path '*/txn-*' \( -name '*.log' -o -name '*.txnindex' -o -name '*.snapshot' \) | joined)" >"$scratch/dumped"
    assert_equal "no errors in the files of transactional topics" "" "$(grep -v 'is followed by' "$scratch/dumped" | grep -iE "$error_patterns" | head -5)"
    assert_equal "there are markers and aborted transactions" "yes yes" "$(grep -q 'endTxnMarker: COMMIT' "$scratch/dumped" && echo yes) $(
        grep -q 'lastStableOffset: ' "$scratch/dumped" && echo yes)"
fi

# Check compacted topics only after shutdown, because a running cleaner may replace their segments.
compacted '*.log' >"$scratch/compacted"
if [ -z "$sealed" ] && [ -s "$scratch/compacted" ]; then
    dump --deep-iteration --files "$(joined <"$scratch/compacted")" >"$scratch/dumped"
    assert_equal "no errors in compacted segments" "" \
        "$(grep -v 'is followed by' "$scratch/dumped" | grep -v '^ *Non-consecutive offsets' | grep -iE "$error_patterns" | head -5)"
    assert_equal "every compacted segment was read" "$(cat "$scratch/compacted")" "$(sed -n 's/^Dumping //p' "$scratch/dumped")"
    for extension in index timeindex; do
        dump --verify-index-only --files "$(compacted "*.$extension" | joined)" >"$scratch/dumped"
        assert_equal "no errors in each $extension of a compacted topic" "" "$(grep -iE "$error_patterns" "$scratch/dumped" | head -5)"
    done
    echo "$(wc -l <"$scratch/compacted") compacted segments"
fi
finish
