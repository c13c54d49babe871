//! Random plans for a cluster of three to seven nodes.
//!
//! Runs are short and faults dense, so that they overlap with elections, catch-up and each other.

use std::ops::Range;
use std::time::Duration;

use corelog_base::config::{ClusterConfig, Endpoint, SegmentReads};
use corelog_base::types::Durability;
use corelog_client::group_member::GroupConfig;
use corelog_client::producer::{Acks, ProducerConfig};

use super::super::clock::Clock;
use super::super::history::{ShutdownKind, TopicRules};
use super::super::random::Random;
use super::super::workload::{Operation, ProducerPlan, TopicSpec};
use super::super::world::host;
use super::{
    ClientPlan, Direction, DiskPlan, Fault, NodePlan, Plan, SLOWDOWNS, Target, Trigger, fault_rates, small_config,
};

/// Duration of the fault phase in milliseconds.
const LENGTH_MS: Range<usize> = 5_000..12_000;

/// The port of every peer listener.
const PEER_PORT: u16 = 9093;

const JOURNAL_FILE_BYTES: u64 = 64 << 10;

/// Every node.
pub(super) const ALL: Target = Target::Nodes(u8::MAX);

/// The irreversible changes of a run. Combining them could destroy the metadata quorum or the last intact copy.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Theme {
    None,
    /// One node loses its disk.
    Wipe,
    /// One replica's segment is corrupted.
    Corruption,
    /// Nodes and voters come and go.
    Membership,
}

/// The roles of a node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Roles {
    Both,
    Broker,
    Controller,
}

impl Plan {
    /// Generates a random cluster plan.
    pub fn cluster(seed: u64) -> Self {
        let mut random = Random::for_stream(seed, 0);
        let theme = *random.one_of(&[Theme::None, Theme::None, Theme::Wipe, Theme::Corruption, Theme::Membership]);
        let (both, brokers, controllers) =
            *random.one_of(&[(3, 0, 0), (3, 0, 0), (3, 0, 0), (3, 1, 0), (3, 2, 0), (5, 0, 0), (2, 2, 1), (0, 3, 3)]);
        let mut roles =
            [vec![Roles::Controller; controllers], vec![Roles::Both; both], vec![Roles::Broker; brokers]].concat();
        let founders = roles.len();
        if theme == Theme::Membership {
            roles.push(*random.one_of(&[Roles::Both, Roles::Broker]));
        }
        let mut plan = Self::with_nodes(seed, &mut random, &roles);
        plan.nodes[founders..].iter_mut().for_each(|node| node.is_initial = false);
        plan.length = Duration::from_millis(random.within(&LENGTH_MS) as u64);
        plan.topics = topics(&mut random, theme);
        if theme == Theme::None && random.chance(25) {
            plan.disk = DiskPlan::TransientErrors;
            plan.fault_rates = fault_rates(&mut random, plan.disk);
        }
        if theme == Theme::Corruption {
            // A range that is corrupted after its verification would reach the consumers.
            plan.nodes.iter_mut().for_each(|node| node.config.segment_reads = SegmentReads::Direct);
        }
        if theme == Theme::Corruption || seed.is_multiple_of(4) {
            plan.nodes.iter_mut().for_each(|node| node.config.scrub.interval_ms = 1_000);
        }
        let clients = clients(&mut random, &plan.topics, theme);
        let mut faults: Vec<_> =
            (0..3 + random.below(10)).map(|_| fault(&mut random, roles.len(), clients.len())).collect();
        let downtime = Duration::from_millis(1 + random.below(2_000) as u64);
        let any = Target::Node(random.below(founders));
        match theme {
            Theme::None => {}
            Theme::Wipe => {
                faults.push((*random.one_of(&[Target::Leader, Target::Controller, any]), Fault::Wipe(downtime)))
            }
            Theme::Corruption => faults.push((*random.one_of(&[Target::Leader, Target::Follower(0)]), Fault::Corrupt)),
            Theme::Membership => {
                faults.push((Target::Node(founders), Fault::Join));
                if roles[founders - 1] == Roles::Broker && both + brokers > 3 {
                    faults.push((Target::Node(founders - 1), Fault::Retire));
                }
            }
        }
        let length_us = plan.length.as_micros() as usize;
        let timed = faults.into_iter().map(|(target, fault)| {
            // Corruption needs a sealed segment.
            let from = if fault == Fault::Corrupt { length_us / 2 } else { 0 };
            (Duration::from_micros(random.within(&(from..length_us)) as u64), target, fault)
        });
        plan.set_workload(clients, timed.collect());
        plan.with_some_transactions()
            .with_some_consumer_protocol()
            .with_optional_acls()
            .with_some_epoch_producers()
            .with_some_compacted_moves()
            .with_some_backlog()
            .with_some_healing()
    }

    /// Returns a plan with random timing, settings and clocks, but without topics, clients and faults.
    pub(super) fn with_nodes(seed: u64, random: &mut Random, roles: &[Roles]) -> Self {
        let (heartbeat, session) = *random.one_of(&[("250", "1000"), ("250", "1000"), ("100", "600"), ("250", "3000")]);
        let settings = [
            ("broker.heartbeat.interval.ms", heartbeat),
            ("broker.session.timeout.ms", session),
            ("replica.lag.time.max.ms", *random.one_of(&["500", "500", "1500", "10000"])),
            ("controlled.shutdown.enable", *random.one_of(&["true", "true", "true", "false"])),
            ("leader.imbalance.check.interval.seconds", *random.one_of(&["1", "300"])),
            ("min.insync.replicas", *random.one_of(&["1", "2"])),
            ("corelog.segment.reads", *random.one_of(&["direct", "splice"])),
            ("offsets.topic.num.partitions", "2"),
            ("offsets.topic.segment.bytes", "16384"),
            ("log.cleaner.backoff.ms", "1000"),
        ];
        let config = small_config(JOURNAL_FILE_BYTES, &settings);
        let racks = *random.one_of(&[0, 0, 2, 3]);
        let endpoint = |node: usize| Endpoint { host: host(node), port: PEER_PORT };
        let node = |(index, role): (usize, &Roles)| {
            let mut config = config.clone();
            config.node_id = index as i32;
            config.replication.rack = (racks > 0).then(|| format!("rack-{}", index % racks));
            config.cluster = Some(ClusterConfig {
                peer_listen: endpoint(index),
                peer_advertised: endpoint(index),
                seeds: (0..3).map(endpoint).collect(),
                static_voters: Vec::new(),
                initial_voters: None,
                is_broker: *role != Roles::Controller,
                is_controller: *role != Roles::Broker,
                secret: None,
                listeners: None,
            });
            let clock = Clock {
                origin_us: random.below(1 << 40) as u64,
                drift_ppm: *random.one_of(&[0, 100, -100, 50_000, -50_000]),
                skew_ms: random.below(2_000) as i64 - 1_000,
            };
            let disk_slowdown = if random.chance(40) { *random.one_of(&SLOWDOWNS) } else { ("", 1) };
            NodePlan { config, shards: shards(random), clock, disk_slowdown, disk_rates: Vec::new(), is_initial: true }
        };
        Self {
            seed,
            nodes: roles.iter().enumerate().map(node).collect(),
            scenario: None,
            disk: DiskPlan::Healthy,
            message_delay_us: *random.one_of(&[40, 40, 5_000]),
            poll_delay_us: *random.one_of(&[60, 2_000]),
            fault_rates: Vec::new(),
            is_probed: false,
            topics: Vec::new(),
            request_timeout: Duration::from_secs(*random.one_of(&[2, 5])),
            latency_max: None,
            clients: Vec::new(),
            faults: Vec::new(),
            length: Duration::ZERO,
        }
    }
}

fn shards(random: &mut Random) -> u32 {
    *random.one_of(&[1, 1, 2, 3])
}

/// Returns a topic with three replicas at the default durability.
pub(super) fn topic(name: &str, partitions: i32, configs: &[(&str, &str)]) -> TopicSpec {
    let level = match configs.iter().find(|(key, _)| *key == "corelog.durability") {
        Some((_, "write")) => Durability::Write,
        Some((_, "memory")) => Durability::Memory,
        _ => Durability::Fsync,
    };
    let rules =
        TopicRules { name: name.to_owned(), level, is_compacted: name == "keyed", has_retention: name == "short" };
    let configs = [("segment.bytes", "16384"), ("segment.ms", "1500")].iter().chain(configs);
    let configs = configs.map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
    TopicSpec { rules, partitions, replication_factor: Some(3), configs }
}

fn topics(random: &mut Random, theme: Theme) -> Vec<TopicSpec> {
    let retention = *random.one_of(&[("retention.bytes", "4000"), ("retention.ms", "2000")]);
    let durability = *random.one_of(&["write", "memory"]);
    let mut topics = Vec::new();
    for (name, chance, configs) in [
        ("plain", 100, &[][..]),
        ("trimmed", 30, &[]),
        ("short", 25, &[retention]),
        ("keyed", 30, &[("cleanup.policy", "compact"), ("min.cleanable.dirty.ratio", "0.1")]),
        ("weak", 20, &[("corelog.durability", durability)]),
        ("unclean", 20, &[("unclean.leader.election.enable", "true")]),
    ] {
        let min_isr = [("min.insync.replicas", *random.one_of(&["1", "2"]))];
        let configs = [configs, if random.chance(70) { &min_isr } else { &[] }].concat();
        let mut topic = topic(name, 1 + random.below(2) as i32, &configs);
        if (name, theme) != ("plain", Theme::Corruption) {
            topic.replication_factor = Some(*random.one_of(&[3, 3, 3, 3, 2, 2, 1]));
        }
        if random.chance(chance) {
            topics.push(topic);
        }
    }
    topics
}

/// Returns an idempotent producer, or one with `acks=1`.
pub(super) fn producer(topic: &TopicSpec, interval_ms: u64, is_idempotent: bool) -> ClientPlan {
    let config = ProducerConfig {
        acks: if is_idempotent { Acks::All } else { Acks::Leader },
        linger: Duration::ZERO,
        batch_bytes: 4_000,
        buffer_bytes: 30_000,
        idempotent: is_idempotent,
        ..ProducerConfig::default()
    };
    let plan = ProducerPlan {
        topic: topic.rules.name.clone(),
        interval: Duration::from_millis(interval_ms),
        burst: 1..6,
        keys: if topic.rules.is_compacted { 20 } else { 0 },
        is_idempotent,
        padding_bytes: 0,
        is_committed_on_ack: is_idempotent,
    };
    ClientPlan::Producer(plan, config)
}

/// Returns a member of a group that reads the first topic.
pub(super) fn member() -> ClientPlan {
    let mut config = GroupConfig::new("group", vec!["plain".to_owned()]);
    config.session_timeout = Duration::from_secs(6);
    config.rebalance_timeout = Duration::from_secs(6);
    config.heartbeat_interval = Duration::from_secs(1);
    config.commit_interval = Some(Duration::from_millis(300));
    ClientPlan::Member(config)
}

fn clients(random: &mut Random, topics: &[TopicSpec], theme: Theme) -> Vec<ClientPlan> {
    let mut clients = vec![ClientPlan::Observer];
    for topic in topics {
        clients.push(producer(topic, *random.one_of(&[40, 100, 250]), true));
        if random.chance(40) {
            clients.push(producer(topic, 100, false));
        }
        if random.chance(50) {
            clients.push(ClientPlan::Reader(topic.rules.name.clone()));
        }
    }
    clients.extend(std::iter::repeat_n(member(), random.below(3)));
    let mut operations = vec![
        Operation::Reassign,
        Operation::Reassign,
        Operation::Throttle,
        Operation::ElectPreferred,
        Operation::SetMinIsr,
        Operation::Churn,
    ];
    operations.retain(|_| random.chance(60));
    if topics.iter().any(|topic| topic.rules.name == "trimmed") {
        operations.push(Operation::DeleteRecords);
    }
    if theme == Theme::Membership {
        operations.push(Operation::ChangeVoters);
    }
    let pinned = (theme == Theme::Corruption).then(|| "plain".to_owned());
    clients.push(ClientPlan::Operator(operations, pinned, Duration::from_millis(*random.one_of(&[150, 400]))));
    clients
}

pub(super) fn fault(random: &mut Random, nodes: usize, clients: usize) -> (Target, Fault) {
    let any = Target::Node(random.below(nodes));
    let some = Target::Nodes(random.next_u64() as u8);
    let follower = Target::Follower(random.below(2));
    let target = *random.one_of(&[
        any,
        any,
        any,
        Target::Leader,
        Target::Leader,
        follower,
        follower,
        Target::Followers,
        Target::Coordinator,
        Target::Controller,
        some,
    ]);
    let duration_max_ms = *random.one_of(&[100, 1_500, 3_000]);
    let duration = Duration::from_millis(1 + random.below(duration_max_ms) as u64);
    let fault = match random.below(24) {
        0..9 => {
            let end = *random.one_of(&[
                ShutdownKind::PowerCut,
                ShutdownKind::PowerCut,
                ShutdownKind::Killed,
                ShutdownKind::Killed,
                ShutdownKind::Stopped,
            ]);
            let trigger = match random.below(6) {
                _ if end == ShutdownKind::Stopped => Trigger::Now,
                0 => Trigger::Writing("/checkpoint-"),
                1 | 2 => Trigger::AfterDiskStall(Duration::from_millis(1 + random.below(500) as u64)),
                _ => Trigger::Now,
            };
            let recovery_power_cuts = u32::from(random.chance(10));
            let restart =
                Fault::Restart { end, shards: shards(random), downtime: duration, recovery_power_cuts, trigger };
            return (if random.chance(10) { ALL } else { target }, restart);
        }
        13 if random.chance(50) => Fault::ClientPartition(duration),
        9..14 => {
            let direction =
                *random.one_of(&[Direction::Both, Direction::Both, Direction::Inbound, Direction::Outbound]);
            Fault::Partition(*random.one_of(&[ALL, ALL, any, Target::Controller, Target::Leader]), direction, duration)
        }
        14 | 15 => Fault::Pause(duration),
        16 => Fault::StallCore(random.below(4) as u32, duration),
        17 | 18 => Fault::StallDisk(duration),
        19 => Fault::DiskFull(duration),
        20 => Fault::Clock(random.below(3_000_000) as i64 - 1_500_000),
        21 => return (any, random.one_of(&[Fault::Reset(20), Fault::Reset(100), Fault::Blackhole(50)]).clone()),
        22 => return (any, Fault::SlowNetwork(Duration::from_millis(1 + random.below(300) as u64), duration)),
        _ if random.chance(50) => return (any, Fault::StallClient(random.below(clients), duration)),
        // The observer, client 0, must remember its commits.
        _ => return (any, Fault::ClientCrash(random.below(clients).max(1))),
    };
    (target, fault)
}
