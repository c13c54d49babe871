//! Upgrades from the previous release to this build, under the clients of [`Workload`].
//!
//! In each mixed state of a cluster, both releases lead partitions, follow, coordinate and act as the controller. In the end,
//! the logs must hold every acknowledged record exactly once and in order, and no committed offset may be lost.

mod features;
mod queue;
mod scheduled;
mod tiered;
mod transactions;
mod workload;

use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

use corelog_tests::harness::broker::{ANY_PORT, Broker, Options, binary, http_get, new_work_dir, previous_binary};
use corelog_tests::harness::cluster::Cluster;
use corelog_tests::harness::cluster_client::ClusterClient;
use corelog_tests::harness::{WAIT_MAX, wait_until};
use nix::sys::signal::Signal;
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use tempfile::TempDir;

use crate::cluster_faults::OFFSETS_TOPIC;
use workload::{TOPIC, Workload};

const NODES: [i32; 3] = [1, 2, 3];

/// Groups without members, one in each partition of the offsets topic. An active group would hide the loss of an offset by
/// committing again.
const IDLE_GROUPS: [&str; 3] = ["a", "b", "c"];

/// At least one of the two remaining nodes runs the wanted release, so about every second election has that result.
const ELECTIONS_MAX: usize = 30;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Release {
    Previous,
    Current,
}

struct Upgrade {
    /// Dropped before the cluster, because the producers flush.
    workload: Workload,
    cluster: Cluster,
    /// The object store of tiered storage.
    _store: TempDir,
    /// The number of completed calls of [`Self::exercise`], and the offset that the idle groups have committed.
    rounds: i64,
    started: Instant,
}

impl Upgrade {
    /// Forms a cluster of the previous release, and starts the workload.
    fn start() -> Self {
        let store = new_work_dir();
        let cluster = Cluster::start_with(3, previous_options(store.path()));
        let mut client = ClusterClient::new(&cluster.bootstrap());
        client.wait_for_brokers(&NODES);
        client.wait_for_voters(&NODES);

        let workload = Workload::start(&cluster.bootstrap(), 3);
        workload.wait_for_progress();
        tiered::create(&cluster.bootstrap(), 3);
        scheduled::create(&cluster.bootstrap(), 3);
        Self { workload, cluster, _store: store, rounds: 0, started: Instant::now() }
    }

    fn client(&self) -> ClusterClient {
        ClusterClient::new(&self.cluster.bootstrap())
    }

    fn log(&self, step: &str) {
        println!("{:5.1?} {step}", self.started.elapsed());
    }

    /// Returns the release of a running node, according to the kernel.
    fn release(&self, node: i32) -> Release {
        let executable = fs::read_link(format!("/proc/{}/exe", self.cluster.node(node).process_id())).unwrap();
        if executable == fs::canonicalize(binary()).unwrap() { Release::Current } else { Release::Previous }
    }

    /// Follows the documented procedure of a rolling restart.
    fn upgrade(&mut self, node: i32) {
        self.log(&format!("upgrade node {node}"));
        assert_eq!(self.release(node), Release::Previous);
        let bootstrap = self.cluster.bootstrap();
        corelog(&bootstrap, &format!("cluster health --wait {}", WAIT_MAX.as_secs()), "").unwrap();
        self.wait_for_probe(node, "/safe-to-stop", 200);
        assert!(self.cluster.node_mut(node).stop().success());

        // The new release has to catch up on records that it missed.
        self.workload.wait_for_progress();
        let problems = corelog(&bootstrap, "cluster health", "").unwrap_err();
        assert!(problems.contains(&format!("node {node} is")) && problems.contains("under-replicated"), "{problems}");
        for other in NODES.into_iter().filter(|other| *other != node) {
            self.wait_for_probe(other, "/safe-to-stop", 503);
        }

        self.cluster.node_mut(node).change_options(|options| options.binary(&binary()));
        self.cluster.restart(node);
        assert_eq!(self.release(node), Release::Current);

        self.wait_for_probe(node, "/in-sync", 200);
        for any in NODES {
            self.wait_for_probe(any, "/safe-to-stop", 200);
        }
        self.wait_until_balanced();
    }

    /// Returns a node to the previous release, with an empty data directory.
    fn roll_back(&mut self, node: i32) {
        self.log(&format!("roll back node {node}"));
        assert!(self.cluster.node_mut(node).stop().success());
        assert_no_errors_logged(self.cluster.node(node));

        self.cluster.add(node);
        assert_eq!(self.release(node), Release::Previous);
        self.wait_until_balanced();
    }

    fn wait_for_probe(&self, node: i32, path: &str, status: u16) {
        wait_until(&format!("{path} of node {node} has status {status}"), || {
            http_get(self.cluster.node(node).metrics(), path).unwrap().starts_with(&format!("HTTP/1.1 {status}"))
        });
    }

    /// Replaces the controller until a node of `release` has that role throughout a call of [`Self::exercise`].
    fn exercise_with_controller(&mut self, release: Release) {
        for _ in 0..ELECTIONS_MAX {
            let controller = self.client().wait_for_voters(&NODES);
            if self.release(controller) != release {
                self.pause(controller);
                continue;
            }

            self.log(&format!("  the controller is node {controller} ({release:?})"));
            self.exercise();

            // A stall of the machine can cause an election.
            if self.client().wait_for_voters(&NODES) == controller {
                return;
            }
        }
        panic!("no node of {release:?} stayed the controller after {ELECTIONS_MAX} elections");
    }

    /// Pauses a node until the others have taken over. Unlike after an exit, the next controller is chosen at random.
    fn pause(&self, node: i32) {
        self.log(&format!("  pause node {node}"));
        self.cluster.node(node).signal(Signal::SIGSTOP);
        self.workload.history.wait_for_progress();
        self.cluster.node(node).signal(Signal::SIGCONT);
        self.wait_until_balanced();
    }

    /// Waits until every node leads some partitions of the load and of the coordinators' topics, and follows the others in sync.
    fn wait_until_balanced(&self) {
        for node in NODES {
            let mut client = ClusterClient::new(&self.cluster.node(node).bootstrap());
            client.wait_for_brokers(&NODES);
            for topic in [TOPIC, OFFSETS_TOPIC, "__transaction_state", "__share_group_state"] {
                let partitions =
                    client.wait_for_partitions(topic, |it| it.isr.len() == 3 && it.leader == Some(it.replicas[0]));
                assert!(partitions.iter().any(|it| it.leader == Some(node)), "node {node} leads nothing of {topic}");
            }
        }
    }

    /// Checks the earlier commits, and then writes metadata, records and offsets through all nodes.
    fn exercise(&mut self) {
        self.check_commits();
        tiered::append_and_check(&self.cluster.bootstrap(), self.rounds);
        scheduled::consume_and_produce(&self.cluster.bootstrap(), self.rounds);
        features::check_working(&self.cluster.bootstrap(), 3, self.rounds);
        self.rounds += 1;

        let topic = format!("round-{}", self.rounds);
        let mut client = self.client();
        client.create_topic(&topic, 3, 3);
        client.wait_in_sync(&topic, 3);

        for group in IDLE_GROUPS {
            self.commit(group, self.rounds);
        }
        self.workload.wait_for_progress();
        self.wait_until_balanced();
    }

    fn commit(&self, group: &str, offset: i64) {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", self.cluster.bootstrap()).set("group.id", group);
        let consumer: BaseConsumer = config.create().unwrap();

        let mut offsets = TopicPartitionList::new();
        offsets.add_partition_offset(TOPIC, 0, Offset::Offset(offset)).unwrap();
        wait_until("the offset is committed", || consumer.commit(&offsets, CommitMode::Sync).is_ok());
    }

    fn check_commits(&self) {
        if self.rounds == 0 {
            return;
        }
        let mut client = self.client();
        self.workload.history.check_commits(&mut client);
        for group in IDLE_GROUPS {
            assert_eq!(client.committed_offsets(group), [(0, self.rounds)], "group {group}");
        }
    }

    fn verify(&mut self) {
        self.workload.verify();
        self.check_commits();
        scheduled::finish(&self.cluster.bootstrap(), self.rounds);

        let mut client = self.client();
        for round in 1..=self.rounds {
            client.wait_in_sync(&format!("round-{round}"), 3);
        }
        for node in NODES {
            assert_no_errors_logged(self.cluster.node(node));
        }
    }
}

fn previous_options(store: &Path) -> Options {
    tiered::configure(Cluster::small(), store)
        .binary(&previous_binary())
        .metrics()
        .set("offsets.topic.num.partitions", &IDLE_GROUPS.len().to_string())
        .set("transaction.state.log.num.partitions", "3")
        .set("share.coordinator.state.topic.num.partitions", "3")
        .set("group.initial.rebalance.delay.ms", "0")
        .set("leader.imbalance.check.interval.seconds", "1")
        .set("log.segment.bytes", "1048576")
}

/// Runs a command of this build. Returns its standard output, or all output if it fails.
fn corelog(bootstrap: &str, line: &str, input: &str) -> Result<String, String> {
    let mut command = Command::new("timeout");
    command.arg((2 * WAIT_MAX).as_secs().to_string()).arg(binary()).args(line.split(' '));
    command.env("CORELOG_BOOTSTRAP", bootstrap).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();

    let output = child.wait_with_output().unwrap();
    let [out, err] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    if output.status.success() { Ok(out) } else { Err(out + &err) }
}

/// A node that cannot read its data fetches it from the others, which would hide the incompatibility.
fn assert_no_errors_logged(broker: &Broker) {
    let log = broker.stderr();
    for line in log.lines() {
        assert!(!["corrupt", "repair", "ERROR"].iter().any(|word| line.contains(word)), "{line}");
    }
}

#[test]
#[ignore = "long tier"]
fn a_cluster_is_upgraded_node_by_node_long_tier() {
    let mut upgrade = Upgrade::start();
    upgrade.exercise();

    for node in [1, 2] {
        upgrade.upgrade(node);
        for release in [Release::Previous, Release::Current] {
            upgrade.exercise_with_controller(release);
        }
    }
    upgrade.roll_back(2);
    upgrade.exercise();

    upgrade.upgrade(2);
    upgrade.upgrade(3);
    upgrade.exercise();

    upgrade.verify();
}

/// Ends a single node of the previous release with `stop`, and continues on its data directory with this build.
fn upgrade_single_node(stop: impl FnOnce(&mut Broker)) {
    // The ports stay reserved on 127.0.0.1 while the broker is down.
    let reserved = Cluster::new(0, Options::new());
    let address = reserved.address(1);
    let store = new_work_dir();
    let mut broker = previous_options(store.path()).cores(2).spawn(address);
    broker.wait_ready();
    let mut workload = Workload::start(&broker.bootstrap(), 1);
    workload.wait_for_progress();
    tiered::create(&broker.bootstrap(), 1);
    tiered::append_and_check(&broker.bootstrap(), 0);
    scheduled::create(&broker.bootstrap(), 1);
    scheduled::consume_and_produce(&broker.bootstrap(), 0);

    stop(&mut broker);
    broker.change_options(|options| options.binary(&binary()));
    broker.restart_at(address);
    workload.wait_for_progress();
    features::check_working(&broker.bootstrap(), 1, 0);
    tiered::append_and_check(&broker.bootstrap(), 1);
    scheduled::finish(&broker.bootstrap(), 1);
    workload.verify();
    drop(workload);
    assert!(broker.stop().success());
    assert_no_errors_logged(&broker);

    // The changelog rules out a downgrade.
    let failure =
        previous_options(store.path()).try_start(broker.copy_data(), ANY_PORT).err().expect("the downgrade is refused");
    assert!(failure.stderr.contains("unsupported format version"), "{failure:?}");
}

#[test]
#[ignore = "long tier"]
fn a_single_node_is_upgraded_after_a_shutdown_long_tier() {
    upgrade_single_node(|broker| assert!(broker.stop().success()));
}

#[test]
#[ignore = "long tier"]
fn a_single_node_is_upgraded_after_a_crash_long_tier() {
    upgrade_single_node(Broker::kill);
}
