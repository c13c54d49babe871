"""Conditional produce and key order with the examples of the guides. See ../README.md.

Processes with the same name append to the same log, so its lines are in the order of their events.
"""

import logging
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient
from harness import KAFKA_JAVA, Failure, Process, run_scenario, start_cluster, wait_until

HERE = Path(__file__).resolve().parent
DOCS = HERE.parents[2] / "docs"
LANGUAGES = "java", "python"
NODE_CONFIGS = "share.coordinator.state.topic.num.partitions=3\n"


def check(label, expected, actual):
    if expected != actual:
        raise Failure(f"{label}:\n        expected {str(expected)[:500]}\n        got      {str(actual)[:500]}")
    print(f"ok      {label}")


def blocks(guide, language):
    return re.findall(rf"^```{language}\n(.*?)^```$", (DOCS / guide).read_text(), re.DOTALL | re.MULTILINE)


def find(process, pattern):
    """Returns the matches of `pattern` with whole lines of the log."""
    return re.findall(rf"^{pattern}\n", process.log.read_text(), re.MULTILINE)


class Scenario:
    def __init__(self, directory):
        self.directory = directory
        self.nodes, self.bootstrap = start_cluster([NODE_CONFIGS] * 3)
        log = logging.getLogger("librdkafka")
        log.addHandler(logging.FileHandler(directory / "librdkafka.log"))
        self.config = {"bootstrap.servers": self.bootstrap, "reconnect.backoff.max.ms": 500, "logger": log}

        # An example starts with a comment that names its file.
        shutil.copytree(HERE / "conditional", directory, dirs_exist_ok=True)
        for guide in "coordination.md", "queues.md":
            for code in blocks(guide, "java") + blocks(guide, "python"):
                (directory / code.split()[1]).write_text(code)
        sources = directory.glob("*.java")
        subprocess.run([*KAFKA_JAVA, "com.sun.tools.javac.Main", "-proc:none", *sources], check=True)

    def shell(self, script):
        environment = {**os.environ, "CORELOG_BOOTSTRAP": self.bootstrap}
        result = subprocess.run(["bash", "-ec", script], env=environment, capture_output=True, text=True, timeout=300, check=False)
        if result.returncode != 0:
            raise Failure(f"{script}: {result.stderr}")
        return result.stdout

    def start(self, language, program, name, log=None):
        java = [*KAFKA_JAVA, program.capitalize()]
        command = java if language == "java" else [sys.executable, "-u", f"{program}.py"]
        process = Process(self.directory, log or f"{program}-{language}", [*command, self.bootstrap, name])
        process.start()
        return process

    def wait(self, label, processes, condition):
        """Waits for `condition`, while all of `processes` must keep running."""
        wait_until(label, condition, [*self.nodes, *processes])

    def wait_for_exit(self, processes):
        wait_until(f"{processes[0].name} exits", lambda: all(map(Process.has_exited, processes)))
        for process in processes:
            if process.child.returncode != 0:
                raise Failure(f"{process.name} failed:\n{process.tail(20)}")

    def metadata(self):
        return AdminClient(self.config).list_topics(timeout=60)

    def refusals(self):
        processes = []
        for language in LANGUAGES:
            self.shell(f"corelog topic create {language} --partitions 1 --config corelog.conditional.produce=true")
            processes.append(self.start(language, "refusals", language))
        self.wait_for_exit(processes)

        for language, process in zip(LANGUAGES, processes):
            def refused(expected, end):
                message = f"Record 0 of the batch expects offset {expected}, but the log end offset is {end}"
                return f"refused org.apache.kafka.common.InvalidRecordException: {message}" if language == "java" else "refused INVALID_RECORD"

            # The markers have the offsets 3 and 4.
            idempotent = [refused(9, 0), "stored 0", refused(0, 1), "stored 1"]
            transactional = ["stored 2", "committed", refused(3, 4), "aborted", *["stored 5"] * (language == "java"), "committed"]
            check(f"{language}: producers continue after a refusal", idempotent + transactional, find(process, "result: (.*)"))

    def election(self):
        first = self.start("python", "election", "first")
        self.wait("the only candidate leads", [first], lambda: find(first, r"first leads with token \d+"))
        second = self.start("java", "election", "second")
        first.kill()
        self.wait("a candidate takes over from a killed leader", [second], lambda: find(second, r"second leads with token \d+"))
        second.kill()
        tokens = [int(token) for process in (first, second) for token in find(process, r"\w+ leads with token (\d+)")]
        check("the leaders' tokens rise", sorted(set(tokens)), tokens)

    def membership(self):
        def has_members(process, names):
            return find(process, "members: (.*)")[-1:] == [names]

        java, python = members = [self.start(language, "membership", language) for language in LANGUAGES]
        self.wait("members see each other", members, lambda: all(has_members(it, "java python") for it in members))
        java.kill()
        self.wait("a killed member is removed", [python], lambda: has_members(python, "python"))
        python.kill()

    def watch(self):
        command = re.search(r'`(echo "log\.level:debug".*?)`', (DOCS / "coordination.md").read_text())[1]
        self.shell(command)
        watchers = [self.start(language, "watch", language) for language in LANGUAGES]

        def have_seen(*levels):
            return all(tuple(find(it, r"log\.level is (\w+)")) == levels for it in watchers)

        self.wait("watchers read a setting", watchers, lambda: have_seen("debug"))
        self.shell(command.replace("debug", "info"))
        self.wait("watchers see its change", watchers, lambda: have_seen("debug", "info"))
        for watcher in watchers:
            watcher.kill()

    def key_order(self):
        self.shell(next(script for script in blocks("queues.md", "sh") if "accounts" in script))
        workers = [self.start(language, "bookkeeper", language, log="bookkeepers") for language in LANGUAGES]
        producer = Producer({**self.config, "enable.idempotence": True})
        sent = {f"account-{index}": [] for index in range(20)}

        def booked(client=r"\w+"):
            return find(workers[0], rf"{client} booked (\S+) (\d+)")

        def have_shared_the_work():
            if len(booked()) < sum(map(len, sent.values())):
                return False
            if min(len(booked("Java")), len(booked("Python"))) >= 50:
                return True
            for account, events in list(sent.items()) * 10:
                events.append(str(len(events)))
                producer.produce("accounts", events[-1], account)
            producer.flush()
            return False

        self.wait("Java and Python share the keys of a partition", workers, have_shared_the_work)
        received = {account: [] for account in sent}
        for account, event in booked():
            received[account].append(event)
        check("each key is processed in order", sent, received)
        for worker in workers:
            worker.kill()

    def competition(self):
        names = {"java": "java", "python1": "python", "python2": "python"}
        processes = [self.start(language, "competitor", name, log="competitors") for name, language in names.items()]

        def turns():
            return [len(find(processes[0], rf"{name} left \d+")) for name in names]

        def wait_for_progress(label):
            before = turns()
            self.wait(f"all competitors progress {label}", processes, lambda: all(new >= old + 3 for old, new in zip(before, turns())))

        wait_for_progress("after the start")
        leader = self.nodes[self.metadata().topics["coordination"].partitions[0].leader - 1]
        leader.kill()
        wait_for_progress("after the leader is killed")
        for node in self.nodes:
            if node is not leader:
                node.kill()
        for node in self.nodes:
            node.start()
        wait_for_progress("after all nodes are killed")
        (self.directory / "stop").touch()
        self.wait_for_exit(processes)

        counts = sorted(map(int, find(processes[0], r"\w+ counted (\d+)")))
        stored = re.findall(r"^counter (\d+)$", self.shell(r"corelog consume coordination --exit --format '%k %s\n'"), re.MULTILINE)
        check("the counter has every increment once", list(range(1, int(stored[-1]) + 1)), counts)

        events = find(processes[0], r"(\w+) (entered|left) (\d+)")
        turns_in_order = [(name, event, token) for name, _, token in events[::2] for event in ("entered", "left")]
        check("holders of the lock do not overlap", turns_in_order, events)
        tokens = [int(token) for _, _, token in events[::2]]
        check("each holder has a higher token", sorted(set(tokens)), tokens)

    def run(self):
        wait_until("the cluster has formed", lambda: len(self.metadata().brokers) == 3)
        self.shell(next(script for script in blocks("coordination.md", "sh") if "create coordination" in script))
        for part in self.refusals, self.election, self.membership, self.watch, self.key_order, self.competition:
            part()


run_scenario(lambda directory: Scenario(directory).run())
