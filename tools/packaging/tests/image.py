"""Builds the image with Buildah, and runs it alone and as the services of the Compose file.

usage: image.py SYSTEM.tar WORK-DIRECTORY, as PID 1 of new mount, network and PID namespaces

No registry or container engine is used. A minimal Debian system replaces both base images, and CORELOG_BIN the compilation.
Each container has its own network and PID namespace and a read-only root, and the command, environment, user, volumes,
published ports and health check that the image and the Compose file specify.
"""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import yaml
from namespaces import add_bridge, add_network, confined, run, stop, wait_until

PACKAGING = Path(__file__).resolve().parent.parent
CORELOG = os.environ["CORELOG_BIN"]
SYSTEM, WORK = map(Path, sys.argv[1:])


def build_image():
    """Returns the root directory and the configuration of the image."""

    def buildah(*arguments):
        storage = ["--root", WORK / "storage", "--runroot", WORK / "run", "--storage-driver", "vfs"]
        return run("buildah", *storage, *arguments)

    dockerfile = (PACKAGING / "Dockerfile").read_text()
    toolchain = re.search(r'channel = "(.*)"', (PACKAGING / "../../rust-toolchain.toml").read_text())[1]
    builder, base = re.findall(r"^FROM (\S+)", dockerfile, re.MULTILINE)
    assert f"rust:{toolchain}-" in builder, f"{builder} is not Rust {toolchain}"

    # The stand-in for the Rust image has a `cargo` that accepts only the expected build, and delivers the binary.
    cargo = WORK / "cargo"
    cargo.write_text(
        '#!/bin/sh -e\n[ "$*" = "build --locked --profile dist -p corelog" ]\n'
        "[ -e Cargo.lock ]\n[ -e .cargo/config.toml ]\n[ ! -e target ]\ninstall -D /corelog target/dist/corelog\n"
    )
    container = buildah("from", "scratch")
    buildah("add", container, SYSTEM, "/")
    buildah("config", "--env", "PATH=/usr/local/bin:/usr/sbin:/usr/bin", container)
    buildah("commit", "--quiet", container, base)
    root = Path(buildah("mount", container))
    cargo.chmod(0o755)
    shutil.copy(cargo, root / "usr/local/bin")
    shutil.copy(root / "usr/bin/true", root / "usr/local/bin/strip")
    shutil.copy(CORELOG, root / "corelog")
    (root / "etc/ssl/certs").mkdir(parents=True, exist_ok=True)
    (root / "etc/ssl/certs/ca-certificates.crt").touch()
    buildah("commit", "--quiet", "--rm", container, builder)

    options = ["--isolation", "chroot", "--format", "docker", "--pull-never", "--tag", "corelog"]
    files = ["--file", PACKAGING / "Dockerfile", "--ignorefile", PACKAGING / "Dockerfile.dockerignore"]
    print(buildah("build", *options, *files, PACKAGING.parent.parent))
    config = json.loads(buildah("inspect", "--type", "image", "corelog"))["Docker"]["config"]
    return Path(buildah("mount", buildah("from", "--pull-never", "corelog"))), config


def load_services():
    """Validates the Compose file against the schema, and returns its services with anchors and variables resolved."""
    # Debian 12 has Compose 1.29, whose schema predates the project name.
    text = re.sub(r"^name: .*", "", (PACKAGING / "compose.yaml").read_text(), flags=re.MULTILINE)
    config = run("docker-compose", "--file", "-", "config", input=text, cwd=PACKAGING)
    return yaml.safe_load(config)["services"]


class Container:
    def __init__(self, name, number, service):
        self.name, self.address, self.service = name, add_network(name, number), service
        self.proxies = []
        for port in service["ports"]:
            host, published, target = port.removesuffix("/tcp").split(":")
            proxy = ["socat", f"TCP-LISTEN:{published},bind={host},fork,reuseaddr", f"TCP:{self.address}:{target}"]
            self.proxies.append(subprocess.Popen(proxy, stderr=subprocess.DEVNULL))
        self.root = WORK / name
        self.root.mkdir()
        run("mount", "--bind", "-o", "ro", IMAGE, self.root)
        run("mount", "--rbind", "/dev", self.root / "dev")
        run("mount", "--bind", "-o", "ro", "/sys", self.root / "sys")
        run("mount", "--bind", HOSTS, self.root / "etc/hosts")
        for volume in service["volumes"]:
            source, target = volume.split(":")[:2]
            # A new volume starts as a copy of the image's directory, including its owner.
            run("cp", "-aT", f"{IMAGE}{target}", WORK / source)
            run("mount", "--bind", WORK / source, f"{self.root}{target}")

    def command(self, *command):
        user, group = CONFIG["User"].split(":")
        environment = CONFIG["Env"] + [f"{key}={value}" for key, value in self.service["environment"].items()]
        return [*confined(self.name, self.root, CONFIG["WorkingDir"], user, group), "env", "-i", *environment, *command]

    def start(self):
        # As in Docker's DNS, a name resolves only once its container runs.
        with HOSTS.open("a") as hosts:
            print(self.address, self.name, file=hosts)
        self.process = subprocess.Popen(self.command(*CONFIG["Entrypoint"], *CONFIG["Cmd"]))

    def stop(self, how):
        return stop(self.process, how)

    def is_healthy(self):
        assert self.process.poll() is None, f"{self.name} has exited"
        kind, *check = CONFIG["Healthcheck"]["Test"]
        assert kind == "CMD"
        return subprocess.run(self.command(*check), stderr=subprocess.DEVNULL, check=False).returncode == 0


def produce_and_check(client, topic, count):
    """Appends record number `count`, and checks that the topic has all records up to it."""
    run(*client, "produce", topic, input=f"{count}\n")
    assert run(*client, "consume", topic, "--exit").split() == [str(number) for number in range(1, count + 1)]


def is_in_sync():
    status = subprocess.run([CORELOG, "cluster", "status", "--json"], capture_output=True, check=False)
    nodes = json.loads(status.stdout)["nodes"] if status.returncode == 0 else []
    return [(node["state"], node["outOfSync"]) for node in nodes] == [("up", 0)] * 3


def test_single_node():
    service = {"ports": ["127.0.0.1:9092:9092"], "volumes": ["data:/var/lib/corelog"], "environment": {}}
    node = Container("single", 9, service)
    # The broker must also run without sysfs.
    run("umount", node.root / "sys")
    for count in [1, 2]:
        node.start()
        wait_until("the node is healthy", node.is_healthy)
        produce_and_check([CORELOG], "events", count)
        assert node.stop(signal.SIGTERM) == 0
    node.proxies[0].kill()
    node.proxies[0].wait()


def test_compose():
    nodes = [Container(name, number, service) for number, (name, service) in enumerate(load_services().items(), 1)]
    for node in nodes:
        assert Path(node.service["build"]["context"], node.service["build"]["dockerfile"]).samefile(PACKAGING / "Dockerfile")
    nodes[0].start()
    probe = ["socat", "-u", "/dev/null", f"TCP:{nodes[0].address}:9644"]
    wait_until("the admin port is open", lambda: subprocess.run(probe, capture_output=True, check=False).returncode == 0)
    assert not nodes[0].is_healthy(), "a node without its seeds is not ready"
    for node in nodes[1:]:
        node.start()
    wait_until("all nodes are healthy", lambda: all(node.is_healthy() for node in nodes) and is_in_sync())
    from_host, from_network = [CORELOG], nodes[0].command("corelog")
    produce_and_check(from_host, "events", 1)
    produce_and_check(from_network, "events", 2)
    assert run(CORELOG, "topic", "list").split() == ["events", "1", "3"]

    nodes[2].stop(signal.SIGKILL)
    produce_and_check(from_host, "events", 3)
    nodes[2].start()
    wait_until("the killed node is in sync", is_in_sync)

    assert [node.stop(signal.SIGTERM) for node in nodes] == [0, 0, 0]
    for node in nodes:
        node.start()
    wait_until("the cluster has restarted", is_in_sync)
    produce_and_check(from_host, "events", 4)


run("mount", "-t", "tmpfs", "tmpfs", "/run")
IMAGE, CONFIG = build_image()
(IMAGE / "etc/hosts").touch()
HOSTS = WORK / "hosts"
HOSTS.write_text("127.0.0.1 localhost\n")
add_bridge()
for test in [test_single_node, test_compose]:
    print("==", test.__name__, flush=True)
    test()
print("== passed")
