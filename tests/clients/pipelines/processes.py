"""Child processes, the three-node cluster, and the frame of a scenario that uses them."""

import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from confluent_kafka import KafkaException

CACHE = Path(os.environ["CLIENTS_CACHE"])
CORELOG = Path(os.environ["CORELOG_BIN"]).resolve()
JAVA = ["java", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData"]
# With Kafka's jars and the classes of ../java. Needs `install_java` of ../dependencies.sh.
KAFKA_JAVA = ["java", f"@{CACHE}/java/options"]

_reservations = []


def free_port():
    """Reserves a port until this process ends, like `ReservedPort` of tests/harness."""
    reservation = socket.socket()
    reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reservation.bind(("127.0.0.1", 0))
    _reservations.append(reservation)
    return reservation.getsockname()[1]


class Process:
    """A restartable command that runs in `directory` and appends its output to `name`.log there."""

    children = []

    def __init__(self, directory, name, command):
        self.name, self.command = name, [str(part) for part in command]
        self.log = directory / f"{name}.log"
        self.child = None

    def start(self):
        with self.log.open("a") as log:
            print("== started", file=log, flush=True)
            self.child = subprocess.Popen(self.command, cwd=self.log.parent, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        Process.children.append(self.child)

    def kill(self):
        self.child.kill()
        self.child.wait()
        self.child = None

    def has_exited(self):
        """Whether the process ended without a call of `kill`."""
        return self.child is not None and self.child.poll() is not None

    def tail(self, lines):
        return "\n".join(line[:300] for line in self.log.read_text(errors="replace").splitlines()[-lines:])

    @staticmethod
    def kill_all():
        for child in Process.children:
            child.kill()
            child.wait()


def corelog_start(config, *arguments):
    """Returns the command that starts a small node from a properties file."""
    return [CORELOG, "start", "--config", config, "--cores", "1", "--memory", "256M", "--metrics", "off", *arguments]


def start_cluster(system, directory, settings="", arguments=([], [], [])):
    """Starts three nodes of `system`, corelog or kafka, with further `settings` lines and a list of `arguments` for each.

    Returns them and the bootstrap servers.
    """
    clients, peers = ([f"127.0.0.1:{free_port()}" for _ in range(3)] for _ in range(2))
    nodes = []
    for node, (client, peer) in enumerate(zip(clients, peers), 1):
        config = directory / f"node-{node}.properties"
        config.write_text(f"""\
process.roles=broker,controller
node.id={node}
controller.quorum.bootstrap.servers={",".join(peers)}
listeners=PLAINTEXT://{client},CONTROLLER://{peer}
advertised.listeners=PLAINTEXT://{client},CONTROLLER://{peer}
controller.listener.names=CONTROLLER
log.dirs={directory}/node-{node}
default.replication.factor=3
min.insync.replicas=2
offsets.topic.num.partitions=6
transaction.state.log.num.partitions=6
group.initial.rebalance.delay.ms=500
{settings}""")
        if system == "kafka":
            java = [*JAVA, "-Xmx512m", "-cp", f"{CACHE}/jars/*"]
            voters = ",".join(f"{voter}@{at}:node{voter}{'A' * 17}" for voter, at in enumerate(peers, 1))
            options = ["-t", "A" * 22, "-c", config, "--initial-controllers", voters]
            subprocess.run([*java, "kafka.tools.StorageTool", "format", *options], check=True, capture_output=True)
            command = [*java, "kafka.Kafka", config]
        else:
            command = corelog_start(config, "--log", "info,glommio=error", "--set", "corelog.journal.file.bytes=8388608")
        nodes.append(Process(directory, f"node-{node}", command + arguments[node - 1]))
        nodes[-1].start()
    return nodes, ",".join(clients)


class Failure(Exception):
    pass


def wait_until(label, condition):
    """Polls `condition` for up to five minutes. The errors of librdkafka's calls count as false."""
    deadline, error = time.monotonic() + 300, ""
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except KafkaException as exception:
            error = f" ({exception!r})"
        time.sleep(0.2)
    raise Failure(f"timed out: {label}{error}")


def run_scenario(name, scenario):
    """Calls `scenario` with a temporary directory, which is kept after a failure. Ends all processes."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    directory = Path(tempfile.mkdtemp(prefix=f"corelog-{name}-"))
    try:
        scenario(directory)
    except (Failure, KafkaException) as failure:
        print(f"FAILED  {failure}\n        logs and data are in {directory}")
        sys.exit(1)
    finally:
        Process.kill_all()
    shutil.rmtree(directory)
