"""Verifies a data directory with Kafka's DumpLogSegments. Writes scratch files to the working directory.

usage: segments.py JAVA_OPTIONS DATA_DIR KIND...   after a clean stop: checks all files, and requires those of each KIND
       segments.py JAVA_OPTIONS DATA_DIR sealed    while the broker runs: the segments that write-back has finished

KIND is plain, compacted, groups or transactions. Topics whose names start with `compacted` or `txn-` are not plain,
because they have gaps or markers.
"""

import re
import subprocess
import sys
from pathlib import Path

ERRORS = ("mismatch", "is followed by", "out of order", "isvalid: false", "invalid bytes", "exception", "not sane", "corrupt",
          "could not", "error", "not found", "schema", "unknown")
GAPS = r".*is followed by.*| *Non-consecutive offsets.*"

java_options, data, *required = sys.argv[1:]
tools = subprocess.Popen(["java", f"@{java_options}", "Tools"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)


def files(topics, *extensions):
    """Lists the files of the topics whose names start with a match of `topics`."""
    paths = (path for extension in extensions for path in Path(data).glob(f"**/*-[0-9]*/*.{extension}"))
    return sorted(path for path in paths if re.match(topics, path.parent.name))


def dump(paths, *options, ignored=r"  -1 is followed by.*"):
    """Returns the output for each file. It must report no error outside the `ignored` lines.

    The tool prints "-1 is followed by" for any segment with a nonzero base offset, including Kafka's own.
    """
    if not paths:
        return {}
    call = ["dump.out", "dump.err", "/dev/null", "300", "org.apache.kafka.tools.DumpLogSegments", *options]
    print(*call, "--files", ",".join(map(str, paths)), sep="\x1f", file=tools.stdin, flush=True)
    status = tools.stdout.readline()
    stdout = Path("dump.out").read_text()
    stderr = Path("dump.err").read_text()
    assert status == "0\n", stderr

    report = re.sub(rf"\n(SLF4J.*|Dumping .*|{ignored})", "", f"\n{stdout}{stderr}").replace("__dlq.errors", "").lower()
    for error in ERRORS:
        assert error not in report, [line for line in report.splitlines() if error in line][:5]

    _, *parts = re.split(r"\nDumping (.*)", f"\n{stdout}")
    assert parts[::2] == list(map(str, paths)), "not every file was read"
    print(f"ok      {len(paths)} files such as {paths[0].relative_to(data)}", *options)
    return dict(zip(paths, parts[1::2]))


def rows(text, first_field):
    """Parses the `name: value` pairs of the lines that start with `first_field`."""
    return [dict(re.findall(r"(\w+): (\S+)", line)) for line in re.findall(rf"\n({first_field}: .*)", text)]


def producer_states(batches):
    """Returns the last state of each producer, given batches or the entries of a snapshot."""
    idempotent = (it for it in batches if int(it["producerId"]) >= 0)
    return {it["producerId"]: (it["producerEpoch"], it.get("lastSequence"), it.get("lastOffset")) for it in idempotent}


def check_partition(directory, segments, snapshots):
    """Checks offsets, codec and producer snapshots, given the dumps by base offset."""
    batches = []
    end = min(segments)
    for base, text in segments.items():
        assert base == end, f"{directory}: segment {base} follows offset {end}"
        added = rows(text, "baseOffset")
        for batch in added:
            assert int(batch["baseOffset"]) == end, f"{directory}: {batch} follows offset {end}"
            end = int(batch["lastOffset"]) + 1
        assert text.count("\n| offset: ") == sum(int(it["count"]) for it in added), f"{directory}: record count of segment {base}"
        batches += added

    # librdkafka falls back to no compression if the broker seems not to support a codec, and for small batches.
    if codec := re.match(r"(?:kcat|confluent|aiokafka|go|node|java)-(none|gzip|snappy|lz4|zstd)-", directory.name):
        largest = max(batches, key=lambda it: int(it["count"]))
        assert largest["compresscodec"].lower() == codec[1], f"{directory}: {largest}"

    # Once a partition has idempotent producers, a snapshot must exist at each segment base and at the log end.
    for offset in {*segments, end, *snapshots}:
        if offset > end and "sealed" in required:
            continue
        expected = producer_states(it for it in batches if int(it["baseOffset"]) < offset)
        entries = rows(snapshots.get(offset, ""), "producerId")
        assert (len(entries), producer_states(entries)) == (len(expected), expected), f"{directory} at {offset}: {entries}, not {expected}"


def plain():
    topics = "(?!__|compacted|txn-)"
    logs = files(topics, "log")
    if "sealed" in required:
        # Write-back creates a segment's index after it has sealed the previous segment.
        logs = [log for log in logs if any(index.stem > log.stem for index in log.parent.glob("*.index"))]

    indexes = [log.with_suffix(suffix) for log in logs for suffix in (".index", ".timeindex")]
    for index in indexes:
        assert index.exists(), f"{index} is missing"
    dump(indexes, "--verify-index-only")
    for index, text in dump(indexes, "--index-sanity-check").items():
        assert re.search(r" (passed sanity check|is empty)\.", text), f"{index}: {text}"

    dumps = dump(logs, "--deep-iteration"), dump(files(topics, "snapshot"))
    for directory in {log.parent for log in logs}:
        segments, snapshots = ({int(path.stem): text for path, text in it.items() if path.parent == directory} for it in dumps)
        check_partition(directory, segments, snapshots)
    return bool(logs)


def compacted():
    dump(files("compacted", "index", "timeindex"), "--verify-index-only")
    return bool(dump(files("compacted", "log"), "--deep-iteration", ignored=GAPS))


def decode(topic, decoder, forms, **options):
    """Returns the dump of an internal topic, each of whose records must have one of the `forms`."""
    text = "".join(dump([log for log in files(topic, "log") if log.stat().st_size], decoder, **options).values())
    for record in re.findall(r"\n\| offset: .*", text):
        assert any(re.search(form, record) for form in forms), f"not decoded: {record}"
    return text


def groups():
    forms = (
        r' key: {"type":"1","data":{"group":".*","topic":".*","partition":\d+}} payload: (<DELETE>$|{"version":"[0-4]","data":{"offset":)',
        r' key: {"type":"2","data":{"group":".*"}} payload: (<DELETE>$|{"version":"[0-4]","data":{"protocolType":)',
        # Consumer, share and streams groups have record types from 3 on.
        r' key: {"type":"\d+","data":{"groupId":".*}} payload: (<DELETE>$|{"version":"\d+","data":{)',
        " endTxnMarker: ",
    )
    text = decode("__consumer_offsets", "--offsets-decoder", forms, ignored=rf"\| offset: .*|{GAPS}")
    return '"type":"1"' in text and '"type":"2"' in text


def transactions():
    form = r' key: {"type":"0","data":{"transactionalId":".*"}} payload: {"version":"1","data":{"producerId":\d+,'
    text = decode("__transaction_state", "--transaction-log-decoder", [form])
    # A completion can share the record of the next change.
    states = set(re.findall(r'"transactionStatus":"(?!Complete)(\w+)', text))
    expected = {"Empty", "Ongoing", "PrepareAbort", "PrepareCommit"}
    assert states <= expected, states

    text = "".join(dump(files("txn-", "log", "txnindex", "snapshot"), "--deep-iteration", ignored=GAPS).values())
    return states == expected and "endTxnMarker: COMMIT" in text and "lastStableOffset: " in text


# Each check returns whether it has seen all forms of its kind of data.
with tools:
    if "sealed" in required:
        assert plain(), "no segment is sealed"
    else:
        present = {check.__name__ for check in (plain, compacted, groups, transactions) if check()}
        assert present >= set(required), f"required {required}, found {present}"
