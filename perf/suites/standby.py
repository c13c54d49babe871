#!/usr/bin/env python3
"""Compares `corelog mirror` with MirrorMaker 2 over a delayed link: records per CPU second of the tool, and lag.

Each tool runs beside a new Corelog target, and reads a new Corelog source through the proxy of delayed_links.py. The lag is
measured outside the tools: it is the time from an end offset of a source partition until the target has reached it, sampled every
20 ms. The CPU time leaves out the warm-up and Java's JIT compilers. Prints one line of JSON for each tool.
"""

import argparse
import asyncio
import collections
import json
import os
import struct
import subprocess
import tempfile
import time
from asyncio.subprocess import DEVNULL
from pathlib import Path

from delayed_links import HOST, Link, free_ports

ROOT = Path(__file__).resolve().parents[2]
TOPIC = "load"
SAMPLE_SECONDS = 0.02
CATCH_UP_SECONDS_MAX = 180
INSTALL = '. tests/clients/dependencies.sh && install_pipeline mirror >&2 && printf %s "$cache/pipelines/mirror"'


def mirror_maker(options, directory, source, target):
    """Returns the command of a MirrorMaker with large batches and no side tasks. It logs an error for the disabled checkpoints."""
    jars = options.jars or subprocess.check_output(["bash", "-c", INSTALL], cwd=ROOT, text=True)
    topics = ["", "checkpoints.topic.", "heartbeats.topic.", "offset-syncs.topic.", "offset.storage.", "status.storage.", "config.storage."]
    settings = f"""clusters=a,b a.bootstrap.servers={source} b.bootstrap.servers={target} a->b.enabled=true tasks.max=4
        replication.policy.class=org.apache.kafka.connect.mirror.IdentityReplicationPolicy
        emit.heartbeats.enabled=false emit.checkpoints.enabled=false sync.topic.acls.enabled=false
        b.producer.batch.size=524288 b.producer.linger.ms=20 a.consumer.max.poll.records=5000 a.consumer.receive.buffer.bytes=-1"""
    file = Path(directory, "mirror.properties")
    file.write_text("\n".join(settings.split() + [f"{it}replication.factor=1" for it in topics]))
    # A compiler thread that ends would take its name with it, and count as work.
    java = ["java", "-Xmx1g", "-XX:-UseDynamicNumberOfCompilerThreads", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error"]
    return [*java, "-cp", f"{jars}/*", "org.apache.kafka.connect.mirror.MirrorMaker", file, "--clusters", "b"]


def node(options, directory, ports):
    settings = [
        f"log.dirs={directory}/{ports.client}",
        f"listeners=PLAINTEXT://{HOST}:{ports.client},FAR://{HOST}:{ports.internal}",
        f"advertised.listeners=PLAINTEXT://{HOST}:{ports.client},FAR://{HOST}:{ports.proxy}",
        "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,FAR:PLAINTEXT",
    ]
    return [options.corelog, "start", "--cores=1", "--memory=1G", "--metrics=off", "--log=error", *(f"--set={it}" for it in settings)]


def cpu_seconds(pid):
    def ticks(stat):
        return sum(map(int, stat.rpartition(")")[2].split()[11:13]))

    threads = [it.read_text() for it in Path(f"/proc/{pid}/task").glob("*/stat")]
    compilers = sum(ticks(it) for it in threads if "CompilerThre" in it)
    return (ticks(Path(f"/proc/{pid}/stat").read_text()) - compilers) / os.sysconf("SC_CLK_TCK")


async def end_offsets(connection, partitions):
    """Sends ListOffsets version 1. A partition that does not exist has the offset -1."""
    reader, writer = connection
    request = struct.pack(f">hhihiih{len(TOPIC)}si", 2, 1, 0, 0, -1, 1, len(TOPIC), TOPIC.encode(), partitions)
    request += b"".join(struct.pack(">iq", index, -1) for index in range(partitions))
    writer.write(struct.pack(">i", len(request)) + request)
    response = await reader.readexactly(*struct.unpack(">i", await reader.readexactly(4)))
    return [offset for *_, offset in sorted(struct.iter_unpack(">ihqq", response[-22 * partitions :]))]


async def measure(options, pid, source, target):
    pending = [collections.deque() for _ in range(options.partitions)]
    lags = []

    async def sample_target():
        await asyncio.sleep(SAMPLE_SECONDS)
        ends = await end_offsets(target, options.partitions)
        for samples, end in zip(pending, ends):
            while samples and samples[0][0] <= end:
                lags.append(time.monotonic() - samples.popleft()[1])
        return sum(ends)

    first = await sample_target()
    cpu_before = cpu_seconds(pid)
    started = time.monotonic()
    while (now := time.monotonic()) < started + options.seconds:
        for samples, end in zip(pending, await end_offsets(source, options.partitions)):
            samples.append((end, now))
        records = await sample_target() - first
    cpu = cpu_seconds(pid) - cpu_before

    while any(pending):
        await sample_target()
    lags.sort()
    return {
        "MB/s": round(records * options.record_bytes / (now - started) / 1e6, 1),
        "records per CPU second": round(records / cpu),
        "p50 lag ms": round(lags[len(lags) // 2] * 1000),
        "p99 lag ms": round(lags[len(lags) * 99 // 100] * 1000),
    }


async def run(options, tool, directory, start):
    source, target, _ = free_ports().values()
    await asyncio.get_running_loop().create_server(lambda: Link(port=source.internal), HOST, source.proxy)
    near, far, standby = (f"{HOST}:{port}" for port in (source.client, source.proxy, target.client))
    command = [options.corelog, "mirror", f"--from={far}", f"--bootstrap={standby}"]
    if tool == "mirror-maker":
        command = mirror_maker(options, directory, far, standby)

    connections = []
    for ports in (source, target):
        if not await (await start(node(options, directory, ports), subprocess.PIPE)).stdout.readline():
            raise RuntimeError("a node did not start")
        connections.append(await asyncio.open_connection(HOST, ports.client))
    create = [options.corelog, "topic", "create", TOPIC, f"--partitions={options.partitions}", "-b", near]
    subprocess.run(create, stdout=DEVNULL, check=True)
    subprocess.run([options.corelog, "produce", TOPIC, "-b", near], input=b"first\n", check=True)

    # The load begins once the tool is copying, so that its start leaves no backlog.
    process = await start(command)
    while sum(await end_offsets(connections[1], options.partitions)) < 1:
        if process.returncode is not None:
            raise RuntimeError(f"{tool} has exited")
        await asyncio.sleep(0.2)
    load = f"""bench produce --existing --topic {TOPIC} --idempotent --linger 5 --record-size {options.record_bytes} -b {near}
        --rate {int(options.mb * 1e6 / options.record_bytes)} --warm-up 0 --duration {options.warm_up + options.seconds + 2}"""
    await start([options.corelog, *load.split()])
    await asyncio.sleep(options.warm_up)
    return await measure(options, process.pid, *connections)


async def main(options):
    Link.delay_seconds = options.round_trip_ms / 2000
    processes = []

    async def start(command, stdout=DEVNULL):
        processes.append(await asyncio.create_subprocess_exec(*command, stdout=stdout))
        return processes[-1]

    for tool in options.tools:
        with tempfile.TemporaryDirectory(dir=options.dir) as directory:
            try:
                limit = options.warm_up + options.seconds + CATCH_UP_SECONDS_MAX
                result = await asyncio.wait_for(run(options, tool, directory, start), limit)
                print(json.dumps({"tool": tool} | result), flush=True)
            finally:
                while processes:
                    process = processes.pop()
                    if process.returncode is None:
                        process.kill()
                    await process.wait()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("corelog")
    parser.add_argument("--tools", nargs="+", choices=["mirror", "mirror-maker"], default=["mirror", "mirror-maker"])
    parser.add_argument("--jars", help="libs/ of a Kafka release; default: the version in tests/clients/pipelines/mirror")
    parser.add_argument("--dir", default=".", help="takes twice the bytes that are produced")
    for name, default in {"mb": 20, "round-trip-ms": 30, "record-bytes": 200, "partitions": 8, "warm-up": 40, "seconds": 30}.items():
        parser.add_argument(f"--{name}", type=int, default=default, help="default: %(default)s")
    asyncio.run(main(parser.parse_args()))
