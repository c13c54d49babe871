#!/usr/bin/env python3
"""Measures the throughput of one partition with three replicas, by the round trip between the nodes.

Usage: delayed_links.py CORELOG SECONDS ROUND_TRIP_MS...

Replication passes through a proxy in this process, also with a round trip of 0, which is the baseline. The proxy acknowledges
TCP segments at once, so the result shows the limit of replication credit, and not that of TCP's window.
"""

import asyncio
import collections
import socket
import sys
import tempfile
from asyncio.subprocess import DEVNULL, PIPE

HOST = "127.0.0.1"
# The producers have 40 MB in flight, which is more than the credit.
LOAD = """bench produce --partitions 1 --replication-factor 3 --clients 8 --record-size 10000 --batch-bytes 1000000 --warm-up 2
    --topic-config min.insync.replicas=3 --topic-config segment.bytes=33554432 --topic-config retention.bytes=67108864"""
Ports = collections.namedtuple("Ports", "client controller internal proxy")


class Link(asyncio.Protocol):
    """One side of a proxied connection. It passes its input to the other side after a delay."""

    delay_seconds = 0

    def __init__(self, port=None, other=None):
        self.port = port
        self.other = other
        self.chunks = collections.deque()

    def connection_made(self, transport):
        self.transport = transport
        if self.other is None:
            transport.pause_reading()
            self.connecting = asyncio.create_task(self.connect())

    async def connect(self):
        try:
            _, self.other = await asyncio.get_running_loop().create_connection(lambda: Link(other=self), HOST, self.port)
            self.transport.resume_reading()
        except OSError:
            self.transport.close()

    def data_received(self, data):
        self.chunks.append(data)
        asyncio.get_running_loop().call_later(Link.delay_seconds, lambda: self.other.transport.write(self.chunks.popleft()))

    def connection_lost(self, error):
        if self.other is not None:
            self.other.transport.close()


def free_ports():
    """Returns the ports of three nodes, by node id."""
    sockets = {node: [socket.create_server((HOST, 0)) for _ in Ports._fields] for node in (1, 2, 3)}
    return {node: Ports(*(it.getsockname()[1] for it in own)) for node, own in sockets.items()}


async def start_node(corelog, directory, node, ports):
    own = ports[node]
    await asyncio.get_running_loop().create_server(lambda: Link(port=own.internal), HOST, own.proxy)
    settings = [
        f"node.id={node}",
        "process.roles=broker,controller",
        f"log.dirs={directory}/{node}",
        f"listeners=CLIENT://{HOST}:{own.client},INTERNAL://{HOST}:{own.internal},CONTROLLER://{HOST}:{own.controller}",
        f"advertised.listeners=CLIENT://{HOST}:{own.client},INTERNAL://{HOST}:{own.proxy}",
        "listener.security.protocol.map=CLIENT:PLAINTEXT,INTERNAL:PLAINTEXT,CONTROLLER:PLAINTEXT",
        "inter.broker.listener.name=INTERNAL",
        "controller.listener.names=CONTROLLER",
        "controller.quorum.voters=" + ",".join(f"{voter}@{HOST}:{it.controller}" for voter, it in ports.items()),
        "log.retention.check.interval.ms=500",
        "corelog.write.back=required",
    ]
    options = ["--cores=1", "--memory=512M", "--metrics=off", "--log=error", *(f"--set={it}" for it in settings)]
    return await asyncio.create_subprocess_exec(corelog, "start", *options, stdout=DEVNULL)


async def main(corelog, seconds, *round_trips_ms):
    ports = free_ports()
    with tempfile.TemporaryDirectory(dir=".") as directory:
        nodes = [await start_node(corelog, directory, node, ports) for node in ports]
        try:
            await asyncio.sleep(5)
            for run, round_trip_ms in enumerate(round_trips_ms):
                Link.delay_seconds = float(round_trip_ms) / 2000
                options = [f"--duration={seconds}", f"--topic=run-{run}", f"--bootstrap={HOST}:{ports[1].client}"]
                bench = await asyncio.create_subprocess_exec(corelog, *LOAD.split(), *options, stdout=PIPE)
                output, _ = await bench.communicate()
                if bench.returncode != 0:
                    raise RuntimeError("the benchmark failed")
                print(f"round trip of {round_trip_ms} ms:\n{output.decode()}", flush=True)
        finally:
            for node in nodes:
                if node.returncode is None:
                    node.kill()
                await node.wait()


if __name__ == "__main__":
    if len(sys.argv) < 4:
        sys.exit(__doc__)
    asyncio.run(main(*sys.argv[1:]))
