//! A rolling upgrade from the previous release to this build, under an idempotent producer and a consumer group.
//!
//! In each mixed state, both releases lead partitions, follow, coordinate groups and act as the controller. In the end, the
//! logs must hold every acknowledged record exactly once and in order, and no committed offset may be lost.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use corelog_tests::harness::broker::binary;
use corelog_tests::harness::cluster::Cluster;
use corelog_tests::harness::cluster_client::ClusterClient;
use corelog_tests::harness::wait_until;
use nix::sys::signal::Signal;
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};

use crate::cluster_faults::history::History;
use crate::cluster_faults::load::{self, Timeouts};
use crate::cluster_faults::{OFFSETS_TOPIC, PARTITIONS};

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
    cluster: Cluster,
    history: History,
    /// The number of completed calls of [`Self::exercise`], and the offset that the idle groups have committed.
    rounds: i64,
    started: Instant,
}

impl Upgrade {
    /// Forms a cluster of the previous release.
    fn start() -> Self {
        let options = Cluster::small()
            .binary(&previous_binary())
            .set("offsets.topic.num.partitions", &IDLE_GROUPS.len().to_string())
            .set("group.initial.rebalance.delay.ms", "0")
            .set("leader.imbalance.check.interval.seconds", "1")
            .set("log.segment.bytes", "1048576");
        let cluster = Cluster::start_with(3, options);
        let upgrade = Self { cluster, history: History::new("load"), rounds: 0, started: Instant::now() };

        let mut client = upgrade.client();
        client.wait_for_brokers(&NODES);
        client.wait_for_voters(&NODES);
        client.create_topic(upgrade.history.name, PARTITIONS, 3);
        upgrade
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
        assert!(self.cluster.node_mut(node).stop().success());

        // The new release has to catch up on records that it missed.
        self.history.wait_for_progress();

        self.cluster.node_mut(node).change_options(|options| options.binary(&binary()));
        self.cluster.restart(node);
        assert_eq!(self.release(node), Release::Current);
        self.wait_until_balanced();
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
        self.history.wait_for_progress();
        self.cluster.node(node).signal(Signal::SIGCONT);
        self.wait_until_balanced();
    }

    /// Waits until every node leads some partitions of the load and of the offsets topic, and follows the others in sync.
    fn wait_until_balanced(&self) {
        for node in NODES {
            let mut client = ClusterClient::new(&self.cluster.node(node).bootstrap());
            client.wait_for_brokers(&NODES);
            for topic in [self.history.name, OFFSETS_TOPIC] {
                let partitions =
                    client.wait_for_partitions(topic, |it| it.isr.len() == 3 && it.leader == Some(it.replicas[0]));
                assert!(partitions.iter().any(|it| it.leader == Some(node)), "node {node} leads nothing of {topic}");
            }
        }
    }

    /// Checks the earlier commits, and then writes metadata, records and offsets through all nodes.
    fn exercise(&mut self) {
        self.check_commits();
        self.rounds += 1;

        let topic = format!("round-{}", self.rounds);
        let mut client = self.client();
        client.create_topic(&topic, 3, 3);
        client.wait_in_sync(&topic, 3);

        for group in IDLE_GROUPS {
            self.commit(group, self.rounds);
        }
        self.history.wait_for_progress();
        self.wait_until_balanced();
    }

    fn commit(&self, group: &str, offset: i64) {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", self.cluster.bootstrap()).set("group.id", group);
        let consumer: BaseConsumer = config.create().unwrap();

        let mut offsets = TopicPartitionList::new();
        offsets.add_partition_offset(self.history.name, 0, Offset::Offset(offset)).unwrap();
        wait_until("the offset is committed", || consumer.commit(&offsets, CommitMode::Sync).is_ok());
    }

    fn check_commits(&self) {
        if self.rounds == 0 {
            return;
        }
        let mut client = self.client();
        self.history.check_commits(&mut client);
        for group in IDLE_GROUPS {
            assert_eq!(client.committed_offsets(group), [(0, self.rounds)], "group {group}");
        }
    }

    /// Compares the cluster's state with the history, once the producer has stopped.
    fn verify(&self) {
        self.history.wait_until_consumed();
        self.check_commits();

        let mut client = self.client();
        for round in 1..=self.rounds {
            client.wait_in_sync(&format!("round-{round}"), 3);
        }
        self.log(&format!("{} records verified", self.history.check_log(&mut client)));
    }
}

/// Returns the broker of the previous release, building it if necessary.
fn previous_binary() -> PathBuf {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../previous-release");
    let output = Command::new(script).stderr(Stdio::inherit()).output().unwrap();
    assert!(output.status.success(), "the previous release is not available");
    String::from_utf8(output.stdout).unwrap().trim_end().into()
}

#[test]
#[ignore = "long tier"]
fn records_and_commits_survive_a_rolling_upgrade() {
    let mut upgrade = Upgrade::start();
    let bootstrap = upgrade.cluster.bootstrap();
    let producer = load::librdkafka_producer(&bootstrap, Timeouts::Short, &upgrade.history);
    let _consumer = load::librdkafka_consumer(&bootstrap, Timeouts::Short, &upgrade.history);
    upgrade.history.wait_for_progress();
    upgrade.exercise();

    for node in [1, 2] {
        upgrade.upgrade(node);
        for release in [Release::Previous, Release::Current] {
            upgrade.exercise_with_controller(release);
        }
    }
    upgrade.upgrade(3);
    upgrade.exercise();

    drop(producer);
    upgrade.verify();
}
