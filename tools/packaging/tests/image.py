"""Runs the image `corelog` with Podman, alone, under Testcontainers and as the services of the Compose file.

usage: image.py, as PID 1 of new mount, network and PID namespaces, and with the Podman configuration of `run`

Podman schedules health checks with systemd, which is absent here, so this script triggers them. Podman logs an error about that at
each start and stop.
"""

import json
import os
import re
import subprocess
from pathlib import Path

from namespaces import run, wait_until
from testcontainers.community.kafka import KafkaContainer
from testcontainers.core.config import ConnectionMode, testcontainers_config

COMPOSE = ["podman-compose", "--project-name", "corelog", "--file", Path(__file__).resolve().parent.parent / "compose.yaml"]
CORELOG = os.environ["CORELOG_BIN"]
SERVICES = ["corelog-1", "corelog-2", "corelog-3"]
NODES = [f"corelog_{service}_1" for service in SERVICES]


def succeeds(*command):
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


def inspect(container):
    return json.loads(run("podman", "inspect", container))[0]


def is_healthy(container):
    assert inspect(container)["State"]["Running"], f"{container} has exited"
    succeeds("podman", "healthcheck", "run", container)
    # During the start period, the status of the command does not show a failed check.
    return inspect(container)["State"]["Health"]["Log"][-1]["ExitCode"] == 0


def logs(container):
    return run("podman", "logs", container, stderr=subprocess.STDOUT)


def stop(*containers):
    """Sends SIGTERM, and checks that the brokers shut down by themselves."""
    run("podman", "stop", "--time", "60", *containers)
    assert [inspect(container)["State"]["ExitCode"] for container in containers] == [0] * len(containers)


def produce_and_check(client, count):
    """Appends record number `count`, and checks that the topic has all records up to it."""
    run(*client, "produce", "events", input=f"{count}\n")
    assert run(*client, "consume", "events", "--exit").split() == [str(number) for number in range(1, count + 1)]


def start_single(*options):
    """Runs the command of docs/installation.md."""
    documented = "-d -p 127.0.0.1:9092:9092 -v corelog:/var/lib/corelog --stop-timeout 60".split()
    run("podman", "run", "--name", "single", *documented, *options, "corelog")
    wait_until("the node is healthy", lambda: is_healthy("single"))


def test_single_node():
    start_single()
    produce_and_check([CORELOG], 1)
    produce_and_check(["podman", "exec", "--interactive", "single", "corelog"], 2)

    status = run("podman", "exec", "single", "cat", "/proc/1/status")
    for expected in ["Name:\tcorelog", "Uid:\t10001\t10001", "Gid:\t10001\t10001", "CapEff:\t0000000000000000", "Seccomp:\t2"]:
        assert expected in status, status
    assert "epoll" in logs("single"), "the default seccomp profile forbids io_uring"
    run("podman", "exec", "single", "grep", "-q", "BEGIN CERTIFICATE", "/etc/ssl/certs/ca-certificates.crt")
    stop("single")

    # The data is in the volume, not in the container.
    run("podman", "rm", "single")
    start_single("--security-opt", "seccomp=unconfined")
    assert "io_uring" in run("podman", "exec", "single", "ls", "-l", "/proc/1/fd")
    produce_and_check([CORELOG], 3)

    run("podman", "kill", "single")
    run("podman", "wait", "single")
    run("podman", "start", "single")
    wait_until("the node has recovered", lambda: is_healthy("single"))
    produce_and_check([CORELOG], 4)
    stop("single")
    run("podman", "rm", "single")


def test_memory_limit():
    """Without settings, the broker must size itself by the container's limit and not by the machine."""
    limit = 512 << 20
    start_single("--memory", str(limit))
    budget = re.search(r"memory_bytes=(\d+)", logs("single"))[1]
    assert int(budget) < limit, budget
    stop("single")
    run("podman", "rm", "single")


def test_testcontainers():
    """Testcontainers uses Docker's API, which Podman serves too."""
    socket = Path("/run/podman.sock")
    service = subprocess.Popen(["podman", "system", "service", "--time", "0", f"unix://{socket}"])
    wait_until("Podman listens", socket.exists)
    os.environ["DOCKER_HOST"] = f"unix://{socket}"
    # Ryuk, its container for cleaning up, would have to be pulled.
    testcontainers_config.ryuk_disabled = True
    # Otherwise it looks for a gateway if the test itself runs in a container.
    testcontainers_config.connection_mode_override = ConnectionMode.docker_host
    testcontainers_config.tc_host_override = "127.0.0.1"

    image = "localhost/corelog:7.6.0"
    run("podman", "tag", "corelog", image)
    for kafka in [KafkaContainer(image), KafkaContainer(image).with_kraft()]:
        kafka.start(timeout=120)
        produce_and_check(["env", f"CORELOG_BOOTSTRAP={kafka.get_bootstrap_server()}", CORELOG], 1)
        kafka.stop()
    service.terminate()
    service.wait()


def wait_for_cluster():
    wait_until("all nodes are healthy", lambda: all(is_healthy(node) for node in NODES))
    run(CORELOG, "cluster", "health", "--wait", "120")


def test_compose():
    # These are the names that `podman-compose build` would give.
    run("podman", "tag", "corelog", *[f"corelog_{service}" for service in SERVICES])
    run(*COMPOSE, "up", "--detach", "--no-build", SERVICES[0])
    wait_until("the admin port is open", lambda: succeeds("curl", "--fail", "--noproxy", "*", "http://127.0.0.1:9644/healthz"))
    assert not is_healthy(NODES[0]), "a node without its seeds is not ready"
    run(*COMPOSE, "up", "--detach", "--no-build", *SERVICES[1:])
    wait_for_cluster()

    host = inspect(NODES[0])["HostConfig"]
    assert (host["ReadonlyRootfs"], host["Memory"]) == (True, 768 << 20), host
    in_network = ["podman", "exec", "--interactive", "--env", "CORELOG_BOOTSTRAP=corelog-1:9092", NODES[1], "corelog"]
    produce_and_check([CORELOG], 1)
    produce_and_check(in_network, 2)
    assert run(CORELOG, "topic", "list").split() == ["events", "1", "3"]

    # A restarted container gets another address, which the other nodes must look up.
    run("podman", "kill", NODES[2])
    produce_and_check([CORELOG], 3)
    run("podman", "start", NODES[2])
    wait_for_cluster()

    stop(*NODES)
    run(*COMPOSE, "down")
    run(*COMPOSE, "up", "--detach", "--no-build")
    wait_for_cluster()
    produce_and_check([CORELOG], 4)


run("mount", "-t", "tmpfs", "tmpfs", "/run")
run("ip", "link", "set", "lo", "up")
try:
    for test in [test_single_node, test_memory_limit, test_testcontainers, test_compose]:
        print("==", test.__name__, flush=True)
        test()
except BaseException:
    for container in run("podman", "ps", "--all", "--format", "{{.Names}}").split():
        print(f"== log of {container}\n{logs(container)}")
    raise
finally:
    # This also removes their control groups, which would outlive the namespaces.
    run("podman", "rm", "--all", "--force", "--time", "0")
print("== passed")
