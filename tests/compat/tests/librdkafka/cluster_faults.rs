//! A cluster in network namespaces, under librdkafka and Java load, through faults and membership changes.
//!
//! Both producers and both consumer groups must make progress in every partition during each fault. In the end, the logs
//! must hold every acknowledged record exactly once and in order.

pub(crate) mod history;
mod lasting;
pub(crate) mod load;

use std::process::Command;
use std::thread;
use std::time::Instant;

use corelog_tests::harness::broker::binary;
use corelog_tests::harness::cluster::Cluster;
use corelog_tests::harness::cluster_client::ClusterClient;
use nix::sys::signal::Signal;

use corelog_tests::harness::network::{NETWORK, Network};
use history::History;
use load::{Load, Timeouts};

pub(crate) const PARTITIONS: i32 = 6;
pub(crate) const OFFSETS_TOPIC: &str = "__consumer_offsets";

struct Scenario {
    network: Network,
    cluster: Cluster,
    histories: [History; 2],
    started: Instant,
}

impl Scenario {
    /// Enters a network for four nodes, none of which runs yet.
    fn new() -> Self {
        let options = Cluster::small()
            .set("corelog.peer.secret", "the secret of this test")
            .set("offsets.topic.num.partitions", "1")
            .set("group.initial.rebalance.delay.ms", "0")
            .set("leader.imbalance.check.interval.seconds", "1")
            .set("log.segment.bytes", "1048576");
        Self {
            network: Network::enter(4),
            cluster: Cluster::new(3, options).in_network(NETWORK),
            histories: ["librdkafka", "java"].map(History::new),
            started: Instant::now(),
        }
    }

    /// Waits until nodes 1 to 3 have formed the cluster.
    fn wait_until_formed(&mut self) {
        self.cluster.wait_ready();
        let mut client = self.client(1);
        client.wait_for_brokers(&[1, 2, 3]);
        client.wait_for_voters(&[1, 2, 3]);
    }

    /// Creates the topic of each history.
    fn create_topics(&mut self, min_isr: i16) {
        self.wait_until_formed();
        for history in &self.histories {
            self.client(1).create_topic_with_min_isr(history.name, PARTITIONS, 3, min_isr);
        }
    }

    fn producers(&self, class_path: &str, timeouts: Timeouts) -> [Load; 2] {
        let bootstrap = self.cluster.bootstrap();
        let [native, java] = &self.histories;
        [
            load::librdkafka_producer(&bootstrap, timeouts, native),
            load::java_producer(class_path, &bootstrap, timeouts, java),
        ]
    }

    fn consumers(&self, class_path: &str, timeouts: Timeouts) -> [Load; 2] {
        let bootstrap = self.cluster.bootstrap();
        let [native, java] = &self.histories;
        [
            load::librdkafka_consumer(&bootstrap, timeouts, native),
            load::java_consumer(class_path, &bootstrap, timeouts, java),
        ]
    }

    /// Compares the logs and the committed offsets with the histories, once the producers have stopped.
    fn verify(&self, node: i32) {
        let mut client = self.client(node);
        for history in &self.histories {
            history.wait_until_consumed();
            history.check_commits(&mut client);
            self.log(&format!("{}: {} records verified", history.name, history.check_log(&mut client)));
        }
    }

    fn spawn(&mut self, node: i32) {
        self.cluster.spawn(node, self.network.place(node, self.cluster.options(node).cores(1 + node as u32 % 2)));
    }

    fn client(&self, node: i32) -> ClusterClient {
        ClusterClient::new(&self.cluster.node(node).bootstrap())
    }

    fn others(&self, node: i32) -> Vec<i32> {
        self.cluster.ids().into_iter().filter(|other| *other != node).collect()
    }

    /// Returns the broker that coordinates both groups.
    fn coordinator(&self) -> i32 {
        self.client(self.cluster.ids()[0]).wait_in_sync(OFFSETS_TOPIC, 3)[0].leader.unwrap()
    }

    fn controller(&self) -> i32 {
        self.client(self.cluster.ids()[0]).wait_for_voters(&[1, 2, 3])
    }

    fn log(&self, step: &str) {
        println!("{:5.1?} {step}", self.started.elapsed());
    }

    #[track_caller]
    fn wait_for_progress(&self) {
        self.histories.iter().for_each(History::wait_for_progress);
    }

    /// Waits until the cluster works without `node`.
    #[track_caller]
    fn wait_for_failover(&self, node: i32) {
        let mut client = self.client(self.others(node)[0]);
        for history in &self.histories {
            client.wait_for_partitions(history.name, |it| it.leader.is_some() && !it.isr.contains(&node));
        }
        self.log("  leaders moved");
        self.wait_for_progress();
        self.histories.iter().for_each(|history| history.check_commits(&mut client));
        self.log("  clients continue");
    }

    /// Waits until every node sees all replicas in sync, and the preferred replicas lead again.
    #[track_caller]
    fn wait_for_recovery(&self) {
        for node in self.cluster.ids() {
            let mut client = self.client(node);
            client.wait_for_brokers(&self.cluster.ids());
            for topic in self.histories.iter().map(|history| history.name).chain([OFFSETS_TOPIC]) {
                client.wait_for_partitions(topic, |it| it.isr.len() == 3 && it.leader == Some(it.replicas[0]));
            }
        }
        self.wait_for_progress();
    }

    fn kill(&mut self, node: i32) {
        self.log(&format!("kill node {node}"));
        self.cluster.node_mut(node).kill();
        self.wait_for_failover(node);
        self.cluster.restart(node);
        self.wait_for_recovery();
    }

    fn pause(&self, node: i32) {
        self.log(&format!("pause node {node}"));
        self.cluster.node(node).signal(Signal::SIGSTOP);
        self.wait_for_failover(node);
        self.cluster.node(node).signal(Signal::SIGCONT);
        self.wait_for_recovery();
    }

    /// Drops the packets from the other nodes to `node`, and also those from `node` if `is_two_way`. Clients still reach it.
    fn isolate(&self, node: i32, is_two_way: bool) {
        self.log(&format!("isolate node {node} {}", if is_two_way { "both ways" } else { "one way" }));
        for other in self.others(node) {
            self.network.block(other, node);
            if is_two_way {
                self.network.block(node, other);
            }
        }
        self.wait_for_failover(node);
        self.network.heal();
        self.wait_for_recovery();
    }

    fn replace(&mut self, old: i32, new: i32) {
        self.log(&format!("add node {new}"));
        self.spawn(new);
        self.cluster.wait_ready();
        self.wait_for_recovery();
        self.log(&format!("drain node {old}"));
        self.run_cli(new, &["drain", &old.to_string(), "--execute"]);
        for topic in self.histories.iter().map(|history| history.name).chain([OFFSETS_TOPIC]) {
            self.client(new).wait_for_partitions(topic, |it| !it.replicas.contains(&old));
        }
        assert!(self.cluster.remove(old).stop().success());
        self.run_cli(new, &["remove", &old.to_string()]);
        self.client(new).wait_for_voters(&self.cluster.ids());
        self.wait_for_recovery();
    }

    fn restart_gracefully(&mut self, node: i32) {
        self.log(&format!("restart node {node}"));
        assert!(self.cluster.node_mut(node).stop().success());
        self.wait_for_failover(node);
        self.cluster.restart(node);
        self.wait_for_recovery();
    }

    fn run_cli(&self, node: i32, arguments: &[&str]) {
        let mut command = Command::new(binary());
        command.arg("cluster").args(arguments).args(["--bootstrap", &self.cluster.node(node).bootstrap()]);
        let output = command.output().unwrap();
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    }
}

fn run(class_path: &str) {
    let mut scenario = Scenario::new();
    (1..=3).for_each(|node| scenario.spawn(node));
    scenario.create_topics(2);
    let producers = scenario.producers(class_path, Timeouts::Short);
    let first_consumers = scenario.consumers(class_path, Timeouts::Short);
    scenario.wait_for_recovery();

    scenario.kill(scenario.coordinator());
    scenario.pause(scenario.controller());
    scenario.isolate(scenario.controller(), false);
    scenario.isolate(scenario.coordinator(), true);
    scenario.log("replace the consumers");
    drop(first_consumers);
    let _consumers = scenario.consumers(class_path, Timeouts::Short);
    scenario.replace(scenario.coordinator(), 4);
    scenario.cluster.ids().into_iter().for_each(|node| scenario.restart_gracefully(node));

    drop(producers);
    scenario.verify(4);
}

/// Runs a scenario in its own thread, which enters new namespaces.
fn run_in_thread(scenario: fn(&str)) {
    // The download needs the host's network.
    let class_path = load::class_path();
    thread::spawn(move || scenario(&class_path)).join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
}

#[test]
#[ignore = "needs root"]
fn acknowledged_records_and_commits_survive_needs_root() {
    run_in_thread(run);
}
