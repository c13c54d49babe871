"""Test data and assertions for the Python clients."""

import random
import sys
import time

CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
RUN = f"{int(time.time())}-{random.randrange(1 << 32)}"

# Default message.max.bytes minus the batch header and the framing of one record.
BIG = 1_048_588 - 61 - 11

failures = 0


def varied(count):
    """Returns (key, value, headers, timestamp) tuples, one millisecond apart, including null and empty fields."""
    source = random.Random(count)
    start = int(time.time() * 1000) - 60_000
    records = []
    for i in range(count):
        key = None if i % 3 == 0 else f"key-{i}".encode()
        if i % 11 == 5 and key is not None:  # aiokafka requires a key or a value
            value = None
        elif i % 5 == 0:
            value = source.randbytes(i * 7 % 2000)
        else:
            value = bytes([97 + i % 26]) * (i % 500)
        headers = [(f"header-{h % 2}", b"%d/%d" % (i, h)) for h in range(i % 4)]
        records.append((key, value, headers, start + i))
    return records


def check(label, expected, actual):
    """Prints the result of a check and, on failure, the first difference."""
    global failures
    if expected == actual:
        print(f"ok      {label}", flush=True)
        return
    failures += 1
    print(f"FAILED  {label}", flush=True)
    if isinstance(expected, list) and isinstance(actual, list):
        print(f"        {len(expected)} expected, {len(actual)} read")
        for index, (a, b) in enumerate(zip(expected, actual)):
            if a != b:
                print(f"        at {index}: {str(a)[:300]}\n        not   {str(b)[:300]}")
                break
    else:
        print(f"        expected {str(expected)[:300]}\n        not      {str(actual)[:300]}")


def numbered(records, first=0):
    """Prefixes each record with its expected offset."""
    return [(first + i, *record) for i, record in enumerate(records)]


def finish():
    if failures:
        print(f"{failures} failed")
    sys.exit(1 if failures else 0)
