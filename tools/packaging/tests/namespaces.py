"""Commands, waiting and a bridged network, for the tests that run as PID 1 of new mount, network and PID namespaces."""

import os
import subprocess
import time
from pathlib import Path


def run(*command, **options):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, **options).stdout.strip()


def wait_until(description, condition):
    deadline = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting until {description}"
        time.sleep(0.3)


def add_bridge():
    for command in ["link set lo up", "link add bridge0 up type bridge", "address add 10.0.0.1/24 dev bridge0"]:
        run("ip", *command.split())


def add_network(name, number):
    """Creates a network namespace on the bridge, and returns its address. Numbers start at 1."""
    address = f"10.0.0.{number + 1}"
    run("ip", "netns", "add", name)
    run(*f"ip link add veth{number} master bridge0 up type veth peer name eth0 netns {name}".split())
    for command in [f"address add {address}/24 dev eth0", "link set eth0 up", "link set lo up"]:
        run("ip", "-n", name, *command.split())
    return address


def confined(network, root, directory, user, group):
    """Returns the prefix of a command that runs as PID 1 of a container, without privileges."""
    return [
        *["nsenter", f"--net=/run/netns/{network}", "unshare", "--pid", "--fork", "--mount-proc"],
        *["--root", root, "--wd", directory],
        *["setpriv", "--reuid", str(user), "--regid", str(group), "--clear-groups", "--no-new-privs", "--bounding-set=-all"],
    ]


def stop(process, how):
    """Signals PID 1 of a container that runs with that prefix, and returns its exit status."""
    os.kill(int(Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text()), how)
    return process.wait(120)
