"""Measures slow aiokafka consumers that replay many remote partitions of one broker. See ../remote-replay.sh."""

import argparse
import asyncio
import json
import subprocess
import time
import urllib.request
from pathlib import Path

from aiokafka import AIOKafkaConsumer, TopicPartition
from confluent_kafka import Producer
from processes import CORELOG, Failure, Process, free_port, run_scenario, wait_until
from s3 import BUCKET, Proxy, SeaweedFs

TOPIC, RECORD_BYTES = "replay", 10_000

parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
parser.add_argument("--partitions", type=int, default=48, help="partitions of the topic")
parser.add_argument("--records", type=int, default=600, help="records of 10 kB in each partition")
parser.add_argument("--batch-bytes", type=int, default=100_000, help="the producer's batch.size")
parser.add_argument("--consumers", type=int, default=4, help="consumers that divide the partitions")
parser.add_argument("--work", type=float, default=3, help="seconds that a consumer works after each fetch")
parser.add_argument("--prefetch", action="store_true", help="keep fetching during the work")
parser.add_argument("--memory", default="1G", help="memory of the broker's one shard")
parser.add_argument("--store", help="URL of the store, instead of a local SeaweedFS")
parser.add_argument("--latency", type=int, default=30, help="milliseconds added to each download from SeaweedFS")
parser.add_argument("--writer", type=Path, default=CORELOG, help="absolute path of the broker that uploads the records")
options = parser.parse_args()
bootstrap, metrics = (f"127.0.0.1:{free_port()}" for _ in range(2))


def corelog(*arguments, check=True):
    return subprocess.run([CORELOG, *arguments, "--bootstrap", bootstrap], capture_output=True, text=True, check=check)


def metric(name):
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{metrics}/metrics") as page:
        return sum(int(line.split()[-1]) for line in page if line.startswith(f"corelog_shard_remote_{name}{{".encode()))


def start_store(directory):
    """Starts SeaweedFS, and returns the proxy through which brokers reach it."""
    store = SeaweedFs(directory)
    store.start()
    wait_until("the bucket is created", lambda: store.request("PUT") is not None)
    proxy = Proxy(store.port)
    proxy.set_environment()
    return proxy


def start_broker(binary, directory):
    settings = {
        "remote.log.storage.system.enable": "true",
        "remote.log.manager.task.interval.ms": 1000,
        "corelog.remote.storage.url": options.store or f"s3://{BUCKET}/replay",
    }
    command = [binary, "start", "--data-dir", "data", "--cores", 1, "--memory", options.memory, "--listen", bootstrap, "--metrics", metrics]
    broker = Process(directory, "broker", command + [f"--set={key}={value}" for key, value in settings.items()])
    broker.start()
    wait_until("the broker responds", lambda: corelog("topic", "list", check=False).returncode == 0)
    return broker


def upload():
    corelog("topic", "create", TOPIC, f"--partitions={options.partitions}")
    producer = Producer({"bootstrap.servers": bootstrap, "batch.size": options.batch_bytes, "linger.ms": 100, "enable.idempotence": True})
    for partition in range(options.partitions):
        for _ in range(options.records):
            producer.produce(TOPIC, bytes(RECORD_BYTES), partition=partition)
        producer.flush()

    def local_bytes():
        return sum(it["bytes"] for it in json.loads(corelog("cluster", "log-dirs", "--topic", TOPIC, "--json").stdout))

    corelog("config", "set", f"topic:{TOPIC}", "remote.storage.enable=true", "local.retention.ms=1")
    wait_until("all records are only in the store", lambda: local_bytes() == 0)


async def consume(number):
    """Reads a consumer's partitions, and returns the number of fetches that had records."""
    positions = {TopicPartition(TOPIC, it): 0 for it in range(number, options.partitions, options.consumers)}
    rounds = 0
    async with AIOKafkaConsumer(bootstrap_servers=bootstrap, auto_offset_reset="earliest") as consumer:
        consumer.assign(list(positions))
        while min(positions.values()) < options.records:
            fetched = await consumer.getmany(timeout_ms=120_000)
            if not fetched:
                raise Failure(f"no progress at {positions}")
            for partition, records in fetched.items():
                if records[0].offset != positions[partition]:
                    raise Failure(f"{partition} continues at {records[0].offset} instead of {positions[partition]}")
                positions[partition] += len(records)
            rounds += 1
            if not options.prefetch:
                consumer.pause(*positions)
            await asyncio.sleep(options.work)
            consumer.resume(*positions)
    return rounds


async def consume_all():
    return await asyncio.gather(*map(consume, range(options.consumers)))


def measure(directory):
    proxy = None if options.store else start_store(directory)
    writer = start_broker(options.writer, directory)
    upload()
    writer.child.terminate()
    writer.child.wait()

    if proxy:
        proxy.latency_seconds = options.latency / 1000
    start_broker(CORELOG, directory)
    start = time.monotonic()
    rounds = asyncio.run(consume_all())
    seconds = time.monotonic() - start
    downloaded, stored = metric("downloaded_bytes_total"), metric("log_bytes")
    print(f"{seconds:.1f} s, fetch rounds {rounds}, downloaded {downloaded / stored:.2f} times {stored / 1e6:.0f} MB, {metric('errors_total')} errors")


run_scenario("remote-replay", measure)
