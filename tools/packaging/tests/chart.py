"""Lints and renders the Helm chart, and runs the rendered StatefulSet through a rolling update under load.

usage: chart.py WORK-DIRECTORY, as PID 1 of new mount, network and PID namespaces, with `helm` on the PATH

No Kubernetes is used. This script does the work of the kubelet, the StatefulSet controller and DNS: each pod has its own network
and PID namespace, a read-only root, and the arguments, variables, volumes, probes and hook of the manifest. This machine's /usr
with CORELOG_BIN stands for the image.
"""

import http.client
import itertools
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

import yaml
from namespaces import add_bridge, add_network, confined, run, stop, wait_until

PACKAGING = Path(__file__).resolve().parent.parent
CORELOG = os.environ["CORELOG_BIN"]
WORK = Path(sys.argv[1])
DOMAIN = "events-corelog.shop.svc.cluster.local"
SMALL = {"cores": 1, "memory": "256MiB", "config": {"corelog.journal.file.bytes": 8388608}}
EXTENDED = {
    "schemaRegistry": {"enabled": True},
    "httpGateway": {"enabled": True},
    "extraEnv": [{"name": "PARTITIONS", "value": "3"}],
    "extraArgs": ["--set=num.partitions=$(PARTITIONS)"],
}
SECURED = SMALL | {
    "tls": {"secretName": "certificate"},
    "sasl": {"secretName": "admin"},
    "racksFromZones": True,
    "serviceMonitor": {"enabled": True, "labels": {"release": "prometheus"}},
}


def render(values, version="1.35.0"):
    """Returns the manifests by kind, and the service of the HTTP ports as `HttpService`."""
    options = [PACKAGING / "chart", "--namespace", "shop", "--kube-version", version, "--values", "-"]
    text = run("helm", "template", "events", *options, input=json.dumps(values), stderr=subprocess.PIPE)
    run("helm", "lint", "--strict", *options, input=json.dumps(values))
    return {("Http" if it["metadata"]["name"].endswith("-http") else "") + it["kind"]: it for it in yaml.safe_load_all(text)}


def create_secrets():
    """Returns the secrets that docs/kubernetes.md asks for."""
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -days 2".split()
    run(*request, *"-subj /CN=ca -keyout ca.key -out ca.crt".split(), cwd=WORK, stderr=subprocess.DEVNULL)
    leaf = f"-subj /CN=corelog -CA ca.crt -CAkey ca.key -addext subjectAltName=DNS:{DOMAIN},DNS:*.{DOMAIN}"
    run(*request, *leaf.split(), "-keyout", "tls.key", "-out", "tls.crt", cwd=WORK, stderr=subprocess.DEVNULL)

    files = {name: (WORK / name).read_text() for name in ["ca.crt", "tls.crt", "tls.key"]}
    files["tls-combined.pem"] = files["tls.key"] + files["tls.crt"]
    return {"events-corelog-peer": {"secret": "0123456789abcdef"}, "admin": {"password": "hunter2"}, "certificate": files}


class Pod:
    def __init__(self, index):
        self.index, self.name = index, f"events-corelog-{index}"
        self.network = f"pod{next(NUMBERS)}"
        self.address = add_network(self.network, int(self.network[3:]))
        self.volumes = WORK / self.network
        self.root = self.volumes / "root"
        for directory in ["usr", "dev", "sys", "proc", "opt", "etc/corelog/config", "etc/corelog/tls", "var/lib/corelog"]:
            (self.root / directory).mkdir(parents=True)
        for directory in ["bin", "sbin", "lib", "lib64"]:
            (self.root / directory).symlink_to(f"usr/{directory}")
        shutil.copy(PACKAGING / "image/usr/bin/corelog-entrypoint", self.root / "opt")
        files = {"opt/corelog": CORELOG, "etc/hosts": "/etc/hosts"}
        for target in files:
            (self.root / target).touch()

        run("mount", "--bind", "-o", "ro", self.root, self.root)
        for target, source in (files | {"usr": "/usr", "sys": "/sys"}).items():
            run("mount", "--bind", "-o", "ro", source, self.root / target)
        run("mount", "--rbind", "/dev", self.root / "dev")
        with open("/etc/hosts", "a") as hosts:
            print(self.address, f"{self.name}.{DOMAIN}", DOMAIN, file=hosts)

    def start(self, manifests):
        self.spec = manifests["StatefulSet"]["spec"]["template"]["spec"]
        (self.container,) = self.spec["containers"]
        for mount in self.container["volumeMounts"]:
            self.mount(mount, manifests["ConfigMap"])

        image = re.search(r"^ENV ((?:.*\\\n)*.*)", (PACKAGING / "Dockerfile").read_text(), re.MULTILINE)[1]
        self.environment = dict(pair.split("=", 1) for pair in image.split() if pair != "\\")
        for variable in self.container["env"]:
            self.environment[variable["name"]] = self.value(variable)
        self.process = subprocess.Popen(self.command("corelog-entrypoint", *self.container["args"]))

    def mount(self, mount, config_map):
        directory = self.volumes / mount["name"]
        if not directory.exists():
            directory.mkdir()
            run("mount", "--bind", directory, f"{self.root}{mount['mountPath']}")

        volume = next((volume for volume in self.spec["volumes"] if volume["name"] == mount["name"]), None)
        if volume is None:
            # A new persistent volume belongs to root, and to the group in fsGroup.
            (directory / "lost+found").mkdir(mode=0o700, exist_ok=True)
            os.chown(directory, 0, self.spec["securityContext"]["fsGroup"])
            directory.chmod(0o2775)
            return
        assert "secret" in volume or volume["configMap"]["name"] == config_map["metadata"]["name"]
        files = SECRETS[volume["secret"]["secretName"]] if "secret" in volume else config_map["data"]
        for name, text in files.items():
            (directory / name).write_text(text)

    def value(self, variable):
        if "value" in variable:
            return self.expand(variable["value"])
        if reference := variable["valueFrom"].get("secretKeyRef"):
            return SECRETS[reference["name"]][reference["key"]]
        return {
            "metadata.name": self.name,
            "metadata.labels['apps.kubernetes.io/pod-index']": str(self.index),
            "metadata.labels['topology.kubernetes.io/zone']": f"zone-{self.index % 3}",
        }[variable["valueFrom"]["fieldRef"]["fieldPath"]]

    def expand(self, text):
        return re.sub(r"\$\((\w+)\)", lambda match: self.environment[match[1]], text)

    def command(self, *command):
        user, group = (self.spec["securityContext"][key] for key in ["runAsUser", "runAsGroup"])
        environment = ["PATH=/opt:/usr/bin", *(f"{key}={value}" for key, value in self.environment.items())]
        return [*confined(self.network, self.root, "/", user, group), "env", "-i", *environment, *map(self.expand, command)]

    def get(self, path, port="admin"):
        (number,) = (it["containerPort"] for it in self.container["ports"] if it["name"] == port)
        connection = http.client.HTTPConnection(self.address, number, timeout=30)
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read().decode()

    def passes(self, probe):
        assert self.process.poll() is None, f"{self.name} has exited"
        try:
            return self.get(**self.container[probe]["httpGet"])[0] == 200
        except OSError:
            return False

    def wait_until_ready(self):
        wait_until(f"{self.name} is ready", lambda: self.passes("readinessProbe"))

    def begin_deletion(self):
        return subprocess.Popen(self.command(*self.container["lifecycle"]["preStop"]["exec"]["command"]))

    def delete(self):
        assert self.begin_deletion().wait(120) == 0
        assert 'error="NOT_ENOUGH_REPLICAS"' not in self.get("/metrics")[1], f"{self.name} has refused writes"
        assert stop(self.process, signal.SIGTERM) == 0


def install(values):
    """Starts the pods of a new release, in place of those of the last one."""
    Path("/etc/hosts").write_text("127.0.0.1 localhost\n")
    manifests = render(values)
    pods = [Pod(index) for index in range(manifests["StatefulSet"]["spec"]["replicas"])]
    pods[0].start(manifests)
    wait_until("the first pod is alive", lambda: pods[0].passes("livenessProbe"))
    if len(pods) > 1:
        assert not pods[0].passes("readinessProbe"), "a node without its seeds is not ready"
        assert pods[0].begin_deletion().wait(60) == 0, "and can be deleted at once"

    for pod in pods[1:]:
        pod.start(manifests)
    for pod in pods:
        pod.wait_until_ready()
    return pods


def test_manifests():
    default = render({})
    assert set(default) == {"ConfigMap", "Service", "StatefulSet", "PodDisruptionBudget", "NetworkPolicy"}
    secured = render(SECURED)
    labels = secured["StatefulSet"]["spec"]["template"]["metadata"]["labels"]
    assert secured["Service"]["spec"]["selector"] == secured["NetworkPolicy"]["spec"]["podSelector"]["matchLabels"] == labels
    for kind in ["StatefulSet", "PodDisruptionBudget", "ServiceMonitor"]:
        assert secured[kind]["spec"]["selector"]["matchLabels"] == labels, kind
    assert secured["Service"]["metadata"]["labels"].items() >= labels.items()
    assert secured["ServiceMonitor"]["metadata"]["labels"]["release"] == "prometheus"

    closed = render({"networkPolicy": {"clients": [], "monitoring": []}, "requireSeparateMachines": False})
    assert [bool(rule["from"]) for rule in closed["NetworkPolicy"]["spec"]["ingress"]] == [True]

    extended = render({"httpGateway": {"enabled": True}, "serviceAccountName": "s3", "extraEnvFrom": [{"secretRef": {"name": "a"}}]})
    assert extended["HttpService"]["spec"] == {"selector": labels, "ports": [{"name": "http-gateway", "port": 8082}]}
    assert extended["NetworkPolicy"]["spec"]["ingress"][1]["ports"] == [{"port": 9092}, {"port": 8082}]
    pod = extended["StatefulSet"]["spec"]["template"]["spec"]
    assert (pod["serviceAccountName"], pod["containers"][0]["envFrom"]) == ("s3", [{"secretRef": {"name": "a"}}])

    version = run(CORELOG, "--version").split()[1]
    assert default["StatefulSet"]["spec"]["template"]["spec"]["containers"][0]["image"] == f"corelog:{version}"

    for values, kubernetes, message in [({"sasl": {"secretName": "a"}}, "1.35.0", "needs tls"), (SECURED, "1.34.0", "1.35")]:
        try:
            render(values, kubernetes)
        except subprocess.CalledProcessError as error:
            assert message in error.stderr, error.stderr
        else:
            raise AssertionError(f"{values} is accepted")


def test_mirror_manifests():
    assert "Deployment" not in render({})
    manifests = render(SECURED | {"mirror": {"from": "a:9092,b:9092", "secretName": "clients"}})
    pod = manifests["Deployment"]["spec"]["template"]
    assert "--from=a:9092,b:9092" in pod["spec"]["containers"][0]["args"]
    assert pod["spec"]["volumes"][0]["secret"] == {"secretName": "clients"}
    assert pod["metadata"]["labels"] == manifests["PodMonitor"]["spec"]["selector"]["matchLabels"]
    assert pod["metadata"]["labels"] != manifests["Service"]["spec"]["selector"], "clients would connect to the mirror"


def test_single_node():
    (pod,) = install(SMALL | EXTENDED | {"replicas": 1})
    run(CORELOG, "produce", "events", "--bootstrap", DOMAIN, input="hello\n")
    assert run(*pod.command("corelog", "consume", "events", "--exit")) == "hello"

    assert pod.get("/subjects", "schema-registry") == (200, "[]")
    assert '"events"' in pod.get("/topics", "http-gateway")[1]
    assert 'kafka_topic_partitions{topic="events"} 3' in pod.get("/metrics")[1]
    pod.delete()


def test_rolling_update():
    pods = install(SECURED)
    (WORK / "admin.properties").write_text(
        f"security.protocol=SASL_SSL\nssl.truststore.type=PEM\nssl.truststore.location={WORK}/ca.crt\n"
        "sasl.mechanism=SCRAM-SHA-512\nsasl.username=admin\nsasl.password=hunter2\n"
    )
    os.environ.update(CORELOG_BOOTSTRAP=DOMAIN, CORELOG_COMMAND_CONFIG=str(WORK / "admin.properties"))

    def nodes(field):
        return [node[field] for node in json.loads(run(CORELOG, "cluster", "status", "--json"))["nodes"]]

    run(CORELOG, "cluster", "health", "--wait", "100")
    wait_until("all nodes vote", lambda: "observer" not in nodes("quorum"))
    assert nodes("rack") == ["zone-0", "zone-1", "zone-2"]
    run(CORELOG, "topic", "create", "orders", "--partitions", "6")

    producer = subprocess.Popen([CORELOG, "produce", "orders", "--key-separator", ":"], stdin=subprocess.PIPE, text=True)
    is_done = threading.Event()
    sent = []

    def load():
        while not is_done.wait(0.002):
            print(f"{len(sent)}:{'x' * 1000}", file=producer.stdin, flush=True)
            sent.append(len(sent))

    threading.Thread(target=load, daemon=True).start()

    # The StatefulSet controller replaces the pods from the highest ordinal down, each once the last one is ready.
    updated = render(SECURED | {"tls": {"secretName": "certificate", "combinedKey": "tls-combined.pem"}})
    assert updated["StatefulSet"]["spec"]["template"]["metadata"] != render(SECURED)["StatefulSet"]["spec"]["template"]["metadata"]
    for pod in reversed(pods):
        pod.delete()
        missed_from = len(sent)
        wait_until("the pod has missed some records", lambda: len(sent) > missed_from + 500)
        pod.start(updated)
        pod.wait_until_ready()

    # A deletion that bypasses the disruption budget waits for a pod that has crashed.
    stop(pods[0].process, signal.SIGKILL)
    wait_until("the crash is noticed", lambda: pods[1].get("/safe-to-stop")[0] == 503 and "fenced" in nodes("state"))
    hook = pods[1].begin_deletion()
    time.sleep(3)
    assert hook.poll() is None, "the hook does not wait"
    pods[0].start(updated)
    assert hook.wait(120) == 0

    scaled = render(SECURED | {"tls": {"secretName": "certificate", "combinedKey": "tls-combined.pem"}, "replicas": 4})
    assert scaled["StatefulSet"]["spec"]["template"] == updated["StatefulSet"]["spec"]["template"], "scaling restarts pods"
    pods.append(Pod(3))
    pods[3].start(scaled)
    pods[3].wait_until_ready()
    run(CORELOG, "cluster", "health", "--wait", "100")

    is_done.set()
    wait_until("the load has ended", lambda: threading.active_count() == 1)
    producer.stdin.close()
    assert producer.wait(120) == 0
    keys = run(CORELOG, "consume", "orders", "--exit", "--format", "%k\\n").split()
    assert sorted(map(int, keys)) == sent, "each record is stored once"
    print(f"{len(sent)} records were written without an error")


os.umask(0o022)
run("mount", "-t", "tmpfs", "tmpfs", "/run")
(WORK / "hosts").touch()
run("mount", "--bind", WORK / "hosts", "/etc/hosts")
add_bridge()
NUMBERS = itertools.count(1)
SECRETS = create_secrets()
for test in [test_manifests, test_mirror_manifests, test_single_node, test_rolling_update]:
    print("==", test.__name__, flush=True)
    test()
print("== passed")
