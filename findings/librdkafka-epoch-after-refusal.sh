#!/usr/bin/env bash
# confluent-kafka 2.16.1 (librdkafka): no Produce error fails a record of an idempotent producer and keeps its epoch.
#
# The new epoch applies to all partitions. A batch of another topic that waits for its retry is sent again in that epoch,
# so a broker that has already stored it cannot recognize it. The Java client keeps the old epoch for such a batch.
#
# Seen, with librdkafka's mock broker:
#   each of the error codes -1 and 1 to 133 ends in success, a raised epoch or a fatal error
#   after REQUEST_TIMED_OUT for one topic and INVALID_RECORD for another, the first record is sent in epochs 0 and 1
#
# Needs Python 3 with venv.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
python3 -m venv venv
venv/bin/pip -q install confluent-kafka==2.16.1
timeout 600 venv/bin/python - <<'EOF'
import collections, ctypes, glob, logging, re
from confluent_kafka import KafkaException, Producer

lib = ctypes.CDLL(glob.glob("venv/lib/*/site-packages/confluent_kafka.libs/librdkafka*")[0])
lib.rd_kafka_new.restype = lib.rd_kafka_mock_cluster_new.restype = ctypes.c_void_p
lib.rd_kafka_mock_cluster_bootstraps.restype = ctypes.c_char_p
mock = ctypes.c_void_p(lib.rd_kafka_mock_cluster_new(ctypes.c_void_p(lib.rd_kafka_new(0, None, None, 0)), 1))

class Run(logging.Handler):
    """A producer and its debug log."""

    def __init__(self, backoff_ms):
        super().__init__()
        self.text, self.errors = "", []
        logger = logging.Logger("run")
        logger.addHandler(self)
        self.producer = Producer({"bootstrap.servers": lib.rd_kafka_mock_cluster_bootstraps(mock).decode(), "logger": logger,
            "enable.idempotence": True, "debug": "eos,msg", "retry.backoff.ms": backoff_ms, "retry.backoff.max.ms": backoff_ms})

    def emit(self, record):
        self.text += record.getMessage() + "\n"

    def send(self, topic, code):
        lib.rd_kafka_mock_push_request_errors_array(mock, 0, ctypes.c_size_t(1), (ctypes.c_int * 1)(code))
        self.producer.produce(topic, b"value", partition=0, on_delivery=lambda error, _: self.errors.append(error))

def outcome(code):
    run = Run(10)
    run.send("t", code)
    try:
        assert run.producer.flush(60) == 0
    except (KafkaException, SystemError):
        assert "Fatal" in run.text
        return "fatal"
    return "success" if run.errors[0] is None else "raised epoch" if "epoch bump" in run.text else f"{code} keeps the epoch"

outcomes = collections.Counter(outcome(code) for code in [-1, *range(1, 134)])
print(outcomes)
assert set(outcomes) == {"success", "raised epoch", "fatal"}

run = Run(5000)
run.send("ordinary", 7)
while "encountered error" not in run.text:
    run.producer.poll(0.05)
run.send("refused", 87)
run.producer.flush(60)
epochs = re.findall(r"ordinary \[0\]: Produce MessageSet.*Epoch:(\d+)", run.text)
print(epochs)
assert epochs == ["0", "1"]
EOF
