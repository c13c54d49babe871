//! Directed cluster plans for failures that replicated logs have had. The seed varies timing and settings.

use std::time::Duration;

use corelog_base::config::SegmentReads;

use super::super::history::ShutdownKind::{self, Killed, PowerCut, Stopped};
use super::super::random::Random;
use super::super::workload::{LOG_DIRS, Operation, TopicSpec};
use super::cluster::{ALL, Roles, member, producer, topic};
use super::{ClientPlan, Direction, DiskChange, Fault, Plan, Target, Trigger};

/// A fixed sequence of faults, or a dense workload with random faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Scenario {
    /// The leader is cut off while clients still reach it, then loses power
    IsolatedLeader,
    /// The leader can send but not receive, until the clients have made progress without it
    DeafLeader,
    /// The same for the active controller, which is also a broker, and resigns only after a session timeout
    DeafController,
    /// The ISR shrinks to the leader, which then loses its unsynced records (KIP-966)
    LastReplicaStanding,
    /// Each node in turn loses its unsynced records
    UnsyncedLoss,
    /// Leaders are paused and killed while producers retry
    PauseAndKill,
    /// The leader is deposed while a sync is in flight
    DeposedWhileSyncing,
    /// Leadership changes repeatedly while followers lag (KIP-101, KIP-279)
    RepeatedFailover,
    /// The group coordinator moves away and back
    MovingCoordinator,
    /// All replicas but one fail while the metadata quorum lives
    OneSurvivor,
    /// All nodes lose power at once
    PowerLoss,
    /// The leader returns with an empty disk
    EmptyDisk,
    /// The segments of all replicas are corrupted again and again, beside crashes and elections
    AllReplicasCorrupt,
    /// A disk loses records, a clock jumps or a disk fills up during maintenance, an outage or a demotion, and nothing is lost
    OverlappingFaults,
    /// The disks of some or all replicas lose records, on a cluster with random faults
    LossyDisks,
    /// Up to all journals lose different batches of transactional and compacted topics, metadata logs are corrupted, and nothing is lost
    CorruptJournals,
    /// The nodes are restarted one after another
    RollingRestart,
    /// A compacted partition is copied to a new leader while its old leader is away
    CompactedMoves,
    /// A new metadata quorum is forced on a survivor that may lag, on a cluster with random faults
    ForcedQuorum,
    /// Transactions, with random faults
    Transactions,
    /// A consumer group (KIP-848) with some classic members, on a cluster with random faults
    ConsumerGroups,
    /// A streams group (KIP-1071) with standby tasks, on a cluster with random faults
    StreamsGroups,
    /// Share groups, with random faults
    Queues,
    /// A share group that is ordered by key, with random faults
    KeyOrder,
    /// Conditional produce, with random faults
    Conditional,
    /// The imports of a migration, with random faults
    Import,
    /// Imports between the truncations of fail-backs, with random faults and a corrupt journal
    FailBack,
    /// Producers beside a catch-up reader, compaction and scrubbing, on one node with a rate-limited disk
    LimitedDisk,
    /// Producers offer 32 shards more than their disk takes, and must get 90% of its throughput
    SaturatedDisk,
    /// Large bursts that stay in the journal until write-back is required, with random faults
    Backlog,
    /// The load and the stalls of a disk rise and fall, so that a backlog begins and ends, and the node crashes
    Overload,
    /// One shard stops under load, and the producers that do not use it go on
    StalledShard,
    /// Replicas move between the log directories of one node with random faults, and some are offline between its runs
    LogDirs,
    /// Tiered topics, with random faults of the nodes and of the object store
    Tiering,
    /// An operator starts older copies of a tiered node, swaps its store, adds partitions and restores
    Copies,
    /// Scheduled delivery, with random faults
    Schedules,
    /// Leaders move between shards and brokers without a failure, under producers without idempotence
    PlannedMoves,
    /// Partitions keep moving between the shards of one node, which refuse some of the new idempotent producers
    RefusedMoves,
    /// One node has a slow or hung disk, or one link is broken, and the clients must recover while that lasts
    SickNode,
    /// All disks are slow or overloaded for ten minutes, and no node may be demoted
    AllSlow,
    /// The balancer fills new brokers under random faults, and then replaces a lost one
    Balancer,
}

/// The number of nodes in a scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Nodes {
    /// A quorum of one, with durability probes and checks of each recovery
    One,
    /// Three or more
    Several,
}

pub(super) fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

pub(super) fn restart(end: ShutdownKind, downtime_ms: u64, stall_ms: u64) -> Fault {
    let trigger = if stall_ms == 0 { Trigger::Now } else { Trigger::AfterDiskStall(ms(stall_ms)) };
    Fault::Restart { end, shards: 2, downtime: ms(downtime_ms), recovery_power_cuts: 0, trigger }
}

fn isolate(duration_ms: u64) -> Fault {
    Fault::Partition(ALL, Direction::Both, ms(duration_ms))
}

impl Scenario {
    /// Returns the numbers of nodes on which the scenario runs. The first is the default.
    pub fn node_counts(self) -> &'static [Nodes] {
        match self {
            Self::Transactions
            | Self::Queues
            | Self::KeyOrder
            | Self::Conditional
            | Self::Import
            | Self::FailBack
            | Self::Backlog
            | Self::Tiering
            | Self::Schedules => &[Nodes::Several, Nodes::One],
            Self::LimitedDisk
            | Self::SaturatedDisk
            | Self::Overload
            | Self::StalledShard
            | Self::LogDirs
            | Self::RefusedMoves
            | Self::Copies => &[Nodes::One],
            _ => &[Nodes::Several],
        }
    }

    /// Returns the faults with their times in milliseconds, unless they are random.
    fn faults(self) -> Option<Vec<(u64, Target, Fault)>> {
        let repeat = |count: u64, period: u64, faults: &[(u64, Target, Fault)]| {
            let round =
                |round: u64| faults.iter().map(move |(at, to, fault)| (at + round * period, *to, fault.clone()));
            (0..count).flat_map(round).collect()
        };
        let broker = |index: u64| Target::Node(3 + index as usize);
        Some(match self {
            Self::CompactedMoves
            | Self::ForcedQuorum
            | Self::OverlappingFaults
            | Self::LossyDisks
            | Self::CorruptJournals
            | Self::Transactions
            | Self::ConsumerGroups
            | Self::StreamsGroups
            | Self::Queues
            | Self::KeyOrder
            | Self::Conditional
            | Self::Import
            | Self::FailBack
            | Self::LimitedDisk
            | Self::SaturatedDisk
            | Self::Backlog
            | Self::Tiering
            | Self::Copies
            | Self::Schedules
            | Self::PlannedMoves
            | Self::RefusedMoves
            | Self::SickNode
            | Self::AllSlow
            | Self::Balancer
            | Self::Overload
            | Self::StalledShard
            | Self::LogDirs => return None,
            Self::IsolatedLeader => {
                vec![(1_000, broker(0), isolate(3_000)), (3_500, broker(0), restart(PowerCut, 1_000, 0))]
            }
            // Their only fault is the lasting one of `Plan::minority`.
            Self::DeafLeader | Self::DeafController => Vec::new(),
            Self::LastReplicaStanding => vec![
                (1_000, Target::Follower(0), isolate(4_500)),
                (2_500, Target::Follower(1), isolate(3_000)),
                (4_500, Target::Leader, restart(PowerCut, 200, 500)),
            ],
            Self::UnsyncedLoss => (0..3).map(|n| (1_000 + 2_500 * n, broker(n), restart(PowerCut, 100, 300))).collect(),
            Self::PauseAndKill => repeat(
                2,
                4_000,
                &[(1_000, Target::Leader, Fault::Pause(ms(2_000))), (3_500, Target::Leader, restart(Killed, 300, 0))],
            ),
            Self::DeposedWhileSyncing => repeat(
                2,
                3_500,
                &[(1_000, Target::Leader, Fault::StallDisk(ms(2_500))), (1_100, Target::Leader, isolate(2_000))],
            ),
            Self::RepeatedFailover => repeat(
                5,
                1_500,
                &[
                    // The second follower gets records that the first lacks. The end of the stall then commits earlier
                    // ones, of which neither learns, so the second diverges above a stale high watermark.
                    (900, Target::Follower(0), Fault::StallDisk(ms(270))),
                    (1_000, Target::Leader, Fault::Partition(Target::Follower(0), Direction::Outbound, ms(400))),
                    (1_130, Target::Leader, Fault::Partition(Target::Follower(1), Direction::Outbound, ms(270))),
                    (1_300, Target::Leader, restart(Killed, 700, 0)),
                ],
            ),
            Self::MovingCoordinator => repeat(3, 3_000, &[(1_500, Target::Coordinator, isolate(1_800))]),
            Self::OneSurvivor => vec![
                (2_000, Target::AllButOneFollower, restart(PowerCut, 6_000, 0)),
                (4_000, ALL, Fault::ExpectCommits(ms(3_900))),
            ],
            Self::PowerLoss => vec![(2_000, ALL, restart(PowerCut, 500, 0)), (6_000, ALL, restart(PowerCut, 500, 200))],
            Self::EmptyDisk => vec![(2_000, Target::Leader, Fault::Wipe(ms(50)))],
            Self::AllReplicasCorrupt => {
                let corrupt = (0..9).map(|n| (4_000 + n, broker(n % 3), Fault::Corrupt));
                let crashes = [
                    (4_700, Target::Leader, restart(PowerCut, 300, 0)),
                    (5_500, Target::Follower(0), restart(Killed, 100, 0)),
                ];
                repeat(3, 2_300, &corrupt.chain(crashes).collect::<Vec<_>>())
            }
            Self::RollingRestart => {
                (0..6).map(|n| (1_000 + 1_500 * n, Target::Node(n as usize), restart(Stopped, 200, 0))).collect()
            }
        })
    }
}

impl Plan {
    /// Adds an importer, and a producer that competes with it for the journal.
    fn configure_import(&mut self, _: &mut Random) -> Vec<ClientPlan> {
        let topic = TopicSpec { replication_factor: self.is_cluster().then_some(3), ..topic("plain", 1, &[]) };
        let clients = vec![ClientPlan::Importer, producer(&topic, 100, true)];
        self.topics.push(topic);
        clients
    }

    /// Returns the plan of [`Scenario::FailBack`].
    fn fail_back(seed: u64, is_cluster: bool) -> Self {
        let mut plan = Self::dense(seed, is_cluster, Target::Leader, |plan, random| {
            let mut clients = plan.configure_import(random);
            clients[0] = ClientPlan::FailBackImporter;
            clients
        });

        // The node is down for long enough to miss a fail-back.
        if is_cluster && seed % 2 == 1 {
            let mut random = Random::for_stream(seed, 0);
            let at = ms(random.within(&(500..3_000)) as u64);
            let fault = Fault::ChangeDisk(DiskChange::FlipBits, ms(random.within(&(500..3_000)) as u64));
            plan.faults.push((plan.unused_number(), at, Target::Node(0), fault));
        }
        plan
    }

    /// Returns a number that no client or fault has.
    fn unused_number(&self) -> usize {
        let numbers =
            self.clients.iter().map(|(number, _)| *number).chain(self.faults.iter().map(|(number, ..)| *number));
        numbers.max().map_or(0, |last| last + 1)
    }

    /// Gives three log directories and a workload of moves to a random plan, or to one with a backlog.
    fn log_dirs(seed: u64) -> Self {
        let mut plan =
            if seed % 2 == 1 { Self::generate(seed) } else { Self::scenario(Scenario::Backlog, Nodes::One, seed) };
        plan.nodes[0].config.set("log.dirs", &LOG_DIRS.join(",")).expect("the list is valid");
        plan.clients.push((plan.unused_number(), ClientPlan::Mover));
        plan
    }

    /// Returns the plan of a scenario. With fixed faults it has three voters and three brokers, and no partition may
    /// lose committed records.
    ///
    /// # Panics
    /// If the scenario does not [allow](Scenario::node_counts) `nodes`.
    pub fn scenario(scenario: Scenario, nodes: Nodes, seed: u64) -> Self {
        assert!(scenario.node_counts().contains(&nodes), "{scenario:?} does not run on {nodes:?} nodes");
        let is_cluster = nodes == Nodes::Several;
        let Some(faults) = scenario.faults() else {
            let plan = match scenario {
                Scenario::Overload => Self::overload(seed),
                Scenario::StalledShard => Self::stalled_shard(seed),
                Scenario::PlannedMoves => Self::planned_moves(seed),
                Scenario::RefusedMoves => Self::refused_moves(seed),
                Scenario::SickNode => Self::sick_node(seed),
                Scenario::AllSlow => Self::all_slow(seed),
                Scenario::Balancer => Self::balancer(seed),
                Scenario::CompactedMoves => Self::compacted_moves(seed),
                Scenario::ConsumerGroups => Self::dense_consumer_groups(seed),
                Scenario::ForcedQuorum => Self::forced_quorum(seed),
                Scenario::OverlappingFaults => Self::overlapping_faults(seed),
                Scenario::LossyDisks => Self::lossy_disks(seed),
                Scenario::CorruptJournals => Self::corrupt_journals(seed),
                Scenario::LimitedDisk => Self::limited_disk(seed),
                Scenario::SaturatedDisk => Self::saturated_disk(seed),
                Scenario::LogDirs => Self::log_dirs(seed),
                Scenario::StreamsGroups => Self::dense_streams_groups(seed),
                Scenario::Queues => Self::dense_queues(seed, is_cluster),
                Scenario::KeyOrder => Self::dense_key_order(seed, is_cluster),
                Scenario::Conditional => Self::dense(seed, is_cluster, Target::Leader, Self::configure_conditional),
                Scenario::Schedules => Self::dense_schedules(seed, is_cluster),
                Scenario::Copies => Self::dense_tiering(seed, false),
                Scenario::Tiering => Self::dense_tiering(seed, is_cluster),
                Scenario::Import => Self::dense(seed, is_cluster, Target::Leader, Self::configure_import),
                Scenario::FailBack => Self::fail_back(seed, is_cluster),
                Scenario::Backlog => Self::dense(seed, is_cluster, Target::Leader, Self::configure_backlog),
                _ => Self::dense_transactions(seed, is_cluster),
            };
            return Self { scenario: Some(scenario), ..plan };
        };
        let mut random = Random::for_stream(seed, 0);
        let roles = match scenario {
            Scenario::DeafController => vec![Roles::Both; 3],
            _ => [[Roles::Controller; 3], [Roles::Broker; 3]].concat(),
        };
        let mut plan = Self::with_nodes(seed, &mut random, &roles);
        for node in &mut plan.nodes {
            if scenario == Scenario::DeafController {
                node.config.set("controller.quorum.fetch.timeout.ms", "1000").expect("the value is valid");
            }
            node.disk_slowdown = ("", 1);
            let replication = &mut node.config.replication;
            replication.session_timeout_ms = 1_000;
            replication.replica_lag_time_max_ms = 500;
            replication.leader_imbalance_check_ms = 1_000;
            if scenario == Scenario::AllReplicasCorrupt {
                node.config.segment_reads = SegmentReads::Direct;
                node.config.scrub.interval_ms = 1_000;
            }
        }
        let configs: &[_] = match scenario {
            Scenario::LastReplicaStanding | Scenario::UnsyncedLoss => {
                &[("min.insync.replicas", "2"), ("corelog.durability", "write")]
            }
            _ => &[("min.insync.replicas", "1")],
        };
        let keyed = topic("keyed", 1, &[("cleanup.policy", "compact"), ("min.cleanable.dirty.ratio", "0.1")]);
        let topic = topic("plain", 3, configs);
        let operator = ClientPlan::Operator(vec![Operation::ElectPreferred], None, ms(2_000));
        let reader = ClientPlan::Reader(topic.rules.name.clone());
        let mut clients = vec![
            ClientPlan::Observer,
            producer(&topic, 50, true),
            producer(&topic, 100, false),
            reader,
            member(),
            operator,
        ];
        let last_ms = faults.iter().map(|(at, ..)| *at).max().unwrap_or(0);
        plan.topics = vec![topic];
        if scenario == Scenario::AllReplicasCorrupt {
            clients.extend([producer(&keyed, 100, true), ClientPlan::Reader(keyed.rules.name.clone())]);
            plan.topics.push(keyed);
        }
        plan.length = ms(last_ms + 4_500);
        plan.scenario = Some(scenario);
        plan.request_timeout = ms(2_000);
        plan.set_workload(clients, faults.into_iter().map(|(at, target, fault)| (ms(at), target, fault)).collect());
        plan
    }
}
