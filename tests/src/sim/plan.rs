//! Simulation plans: the configuration, clients and faults generated from a seed.
//!
//! The plan is generated before the run, so a failure can be shrunk by removing clients and faults ([`Plan::without`])
//! while keeping the rest.

mod backlog;
mod cluster;
mod compaction;
mod conditional;
mod consumer_groups;
mod fault_free;
mod forced_quorum;
mod healing;
mod limited_disk;
mod minority;
mod overlapping;
mod overload;
mod planned_moves;
mod producers;
mod queues;
mod scenarios;
mod schedules;
mod stalled_shard;
mod steady;
mod tiering;
mod transactions;

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use corelog_base::config::{AuthorizerConfig, BrokerConfig, MemoryBudget};
use corelog_base::io::EIO;
use corelog_base::types::Durability;
use corelog_client::group_member::GroupConfig;
use corelog_client::group_member::assignor::Assignor;
use corelog_client::producer::{Acks, ProducerConfig};
use corelog_wire::compression::Compression;
pub use healing::{SICK_FOR, SICK_FROM};
pub use minority::{MinorityFault, MinorityPlan};
pub use scenarios::{Nodes, Scenario};
pub use transactions::TARGET_TRANSACTIONAL_ID;

use super::clock::Clock;
use super::disk::{FaultKind, FaultRate, RateLimit, StepKind};
use super::history::{QueueRules, ShutdownKind, TopicRules};
use super::random::Random;
use super::workload::{EpochProducerPlan, Operation, PlainProducerPlan, ProducerPlan, TopicSpec, TransactionPlan};

/// Duration of the fault phase in seconds.
const SECONDS: Range<usize> = 20..90;

/// The normal client request timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// A timeout longer than any run.
pub const LONG_TIMEOUT: Duration = Duration::from_secs(1_800);

/// Partition count of the wide topic, whose log tails together exceed a journal file.
const WIDE_PARTITIONS: Range<usize> = 50..250;

/// The path fragment that matches segments and their indexes.
pub const SEGMENT_PATH: &str = "topics/";

/// Choices of path fragment and disk latency multiplier.
const SLOWDOWNS: [(&str, u64); 6] =
    [("", 1), ("", 1), ("", 50), ("/journal-", 200), ("/checkpoint-", 5_000), (SEGMENT_PATH, 200)];

/// A client's workload and parameters.
#[derive(Clone, Debug)]
pub enum ClientPlan {
    /// Produces records.
    Producer(ProducerPlan, ProducerConfig),
    /// Reads a topic.
    Reader(String),
    /// Reads a topic from the start, without seeks.
    SequentialReader(String),
    /// Reads a partition from the start with a fetch wait that never expires.
    LongPollReader(String, i32),
    /// Reads as a member of a group.
    Member(GroupConfig),
    /// Sends admin requests: mean interval, and the DeleteRecords topic with its partition count.
    Admin(Duration, Option<(String, i32)>),
    /// Competes for the offsets of a topic with conditional batches.
    ConditionalProducer(String),
    /// Sends duplicates and sequence gaps to a topic.
    DuplicateProducer(String),
    /// Pipelines idempotent batches, and raises its epoch after sequence errors.
    EpochProducer(EpochProducerPlan),
    /// Pipelines Produce requests: topic, partition, mean interval and maximum in flight.
    PipelinedProducer(String, i32, Duration, usize),
    /// Pipelines and retries without idempotence.
    PlainProducer(PlainProducerPlan),
    /// Reads in a fetch session: topic and partition count.
    SessionReader(String, i32),
    /// Uses topics while they are being created.
    TopicCreationRacer,
    /// Commits offsets for a topic with a stale generation.
    SingleMemberGroup(String),
    /// Looks up offsets by timestamp: topic and partition count.
    TimestampLookup(String, i32),
    /// Moves replicas between log directories.
    Mover,
    /// Sets client quotas during the fault phase.
    QuotaAdmin,
    /// Administers a cluster: the random operations, a topic that is not reassigned, and the mean interval.
    Operator(Vec<Operation>, Option<String>, Duration),
    /// Checks the responses of a cluster's leaders, followers and coordinator.
    Observer,
    /// Processes records as a member of a share group.
    QueueMember(QueueRules),
    /// Sets up share groups and reads their dead letters.
    QueueObserver(Vec<QueueRules>),
    /// Runs transactions.
    TransactionalProducer(TransactionPlan),
    /// Delivers late requests and checks the effects of transactions.
    TransactionObserver,
    /// Revokes and restores its own access to a topic.
    AclProber,
    /// Writes to the schedule, in transactions if it has a transactional id.
    ScheduleProducer(Option<std::sync::Arc<str>>),
    /// Creates and changes the schedule, and waits for its deliveries. It must not crash.
    ScheduleAdmin,
    /// Imports a topic and checks the copy. It must not crash.
    Importer,
    /// An importer whose topic fails back again and again.
    FailBackImporter,
    /// Overwrites, adds and deletes keys of a compacted topic.
    KeyDeleter,
}

/// The nodes that a fault applies to, chosen when it is due. Replica roles refer to the first topic's first partition.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Target {
    /// The node with this index and id.
    Node(usize),
    /// A bit mask of nodes.
    Nodes(u8),
    /// The leader.
    Leader,
    /// One of the followers.
    Follower(usize),
    /// All followers.
    Followers,
    /// All replicas except the first follower.
    AllButOneFollower,
    /// The coordinator of the observer's group.
    Coordinator,
    /// The coordinator of [`TARGET_TRANSACTIONAL_ID`].
    TransactionCoordinator,
    /// The leader of the first partition of `__share_group_state`.
    ShareCoordinator,
    /// The leader of the topic of [`ClientPlan::KeyDeleter`].
    TombstoneLeader,
    /// The leader of the first partition of the schedule.
    ScheduleLeader,
    /// The active controller.
    Controller,
}

/// The traffic that a network partition holds back, as seen from its target.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Direction {
    /// All traffic.
    Both,
    /// Traffic to the target.
    Inbound,
    /// Traffic from the target.
    Outbound,
}

/// The trigger of a restart fault.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Trigger {
    /// Immediately.
    Now,
    /// Shortly after the broker opens a file whose path contains this fragment.
    Writing(&'static str),
    /// At the end of a disk stall, which exposes acknowledgements that did not wait for the disk.
    AfterDiskStall(Duration),
    /// As soon as a checkpoint retains journal files for a backlog. Only [`Scenario::Overload`] watches for that.
    Backlog,
}

/// A change to a disk while its node is without power.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum DiskChange {
    /// A bit flips in the journal, in a batch of the first partition that this many others follow.
    FlipBit(usize),
    /// A bit flips in the journal for each partition, in a committed batch that stays intact on the other replicas.
    FlipBits,
    /// The last commit of the metadata journal that is known to be durable loses a block.
    CorruptMetadata,
    /// The shards return to the state of [`Fault::SnapshotDisk`].
    Restore,
    /// An empty directory takes the place of the disk.
    Unmount,
    /// The unmounted disk is back.
    Mount,
}

/// A scheduled fault.
#[derive(Clone, Debug, PartialEq)]
pub enum Fault {
    /// Restarts the broker.
    Restart {
        /// The kind of shutdown.
        end: ShutdownKind,
        /// Shard count after the restart.
        shards: u32,
        /// Delay before the restart.
        downtime: Duration,
        /// Number of power cuts during recovery.
        recovery_power_cuts: u32,
        /// Armed at the fault's scheduled time.
        trigger: Trigger,
    },
    /// Resets each connection with this probability in percent.
    Reset(u32),
    /// Like `Reset`, but neither end is notified.
    Blackhole(u32),
    /// Adds network latency: delay and duration.
    SlowNetwork(Duration, Duration),
    /// Stalls a core.
    StallCore(u32, Duration),
    /// Stalls the disk.
    StallDisk(Duration),
    /// Slows down the disk's flushes: delay and duration.
    SlowDisk(Duration, Duration),
    /// Limits the disk's rates until the faults end.
    LimitDisk(RateLimit),
    /// Moves some of the node's replicas to other shards.
    MoveShards,
    /// Sets the wall clock skew in milliseconds.
    Clock(i64),
    /// Crashes and restarts a client.
    ClientCrash(usize),
    /// Temporarily removes all free disk space.
    DiskFull(Duration),
    /// Temporarily stops a client from reading responses.
    StallClient(usize, Duration),
    /// Stalls all cores of a process.
    Pause(Duration),
    /// Cuts the network between the target and other nodes. Clients are unaffected.
    Partition(Target, Direction, Duration),
    /// Drops all packets between the target and the clients. The other nodes still reach it.
    ClientPartition(Duration),
    /// Kills a node, which returns with an empty disk after this downtime.
    Wipe(Duration),
    /// Cuts the power of a node, which returns with a changed disk after this downtime.
    ChangeDisk(DiskChange, Duration),
    /// Not a fault: saves the disk of a running node.
    SnapshotDisk,
    /// Corrupts a sealed segment.
    Corrupt,
    /// Starts a node that is not yet a member.
    Join,
    /// Drains, stops and unregisters a broker.
    Retire,
    /// Stops all nodes, and forces a new metadata quorum on the target.
    ForceQuorum {
        /// The nodes that return with empty disks.
        lost: Target,
    },
    /// Not a fault: asserts that the first partition commits records within this time.
    ExpectCommits(Duration),
}

impl Fault {
    /// The number of [`Self::KINDS`] that apply to a single node.
    pub const SINGLE_NODE_KINDS: usize = 13;

    /// Report labels of all fault kinds.
    pub const KINDS: [&str; 26] = [
        "fault: clean shutdown",
        "fault: kill",
        "fault: power cut",
        "fault: connection reset",
        "fault: connection blackholed",
        "fault: slow network",
        "fault: core stall",
        "fault: disk stall",
        "fault: clock jump",
        "fault: client crash",
        "fault: disk full",
        "fault: client stall",
        "fault: shard moves",
        "fault: pause",
        "fault: network partition",
        "fault: disk wiped",
        "fault: corruption",
        "fault: node added",
        "fault: node removed",
        "fault: client partition",
        "fault: slow disk",
        "limited disk",
        "availability check",
        "forced quorum",
        "disk changed",
        "disk saved",
    ];

    /// Returns the report label.
    pub fn label(&self) -> &'static str {
        Self::KINDS[match self {
            Self::Restart { end, .. } => *end as usize,
            Self::Reset(_) => 3,
            Self::Blackhole(_) => 4,
            Self::SlowNetwork(..) => 5,
            Self::StallCore(..) => 6,
            Self::StallDisk(_) => 7,
            Self::Clock(_) => 8,
            Self::ClientCrash(_) => 9,
            Self::DiskFull(_) => 10,
            Self::StallClient(..) => 11,
            Self::MoveShards => 12,
            Self::Pause(_) => 13,
            Self::Partition(..) => 14,
            Self::Wipe(_) => 15,
            Self::Corrupt => 16,
            Self::Join => 17,
            Self::Retire => 18,
            Self::ClientPartition(_) => 19,
            Self::SlowDisk(..) => 20,
            Self::LimitDisk(_) => 21,
            Self::ExpectCommits(_) => 22,
            Self::ForceQuorum { .. } => 23,
            Self::ChangeDisk(..) => 24,
            Self::SnapshotDisk => 25,
        }]
    }
}

/// Disk behaviour during the fault phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskPlan {
    /// No random faults.
    Healthy,
    /// Reported errors, transient bad reads and stalls. No data may be lost.
    TransientErrors,
    /// Silent corruption of one class of files. Data may be lost, but wrong data must never be served.
    SilentCorruption,
}

/// A machine.
#[derive(Clone, Debug)]
pub struct NodePlan {
    /// The broker's settings.
    pub config: BrokerConfig,
    /// Initial shard count.
    pub shards: u32,
    /// The machine's clocks.
    pub clock: Clock,
    /// Path fragment and latency multiplier. A slow journal lets other writes overtake it, slow checkpoints let the
    /// journal fill up, and slow segments make I/O race with topic deletion.
    pub disk_slowdown: (&'static str, u64),
    /// The limits of each log directory's disk. Empty for one disk without limits.
    pub disk_rates: Vec<RateLimit>,
    /// False if the node starts only with a [`Fault::Join`].
    pub is_initial: bool,
}

impl NodePlan {
    fn single(config: BrokerConfig, shards: u32, disk_slowdown: (&'static str, u64)) -> Self {
        Self { config, shards, clock: Clock::default(), disk_slowdown, disk_rates: Vec::new(), is_initial: true }
    }
}

/// The complete input of a simulation run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Seeds all randomness in the run.
    pub seed: u64,
    /// One node, or the nodes of a cluster.
    pub nodes: Vec<NodePlan>,
    /// The scenario of a directed plan.
    pub scenario: Option<Scenario>,
    /// The class of disk faults.
    pub disk: DiskPlan,
    /// Maximum delay of a cross-shard message.
    pub message_delay_us: usize,
    /// Maximum delay between an event and the core's next iteration. Longer delays batch more events.
    pub poll_delay_us: usize,
    /// Random disk faults.
    pub fault_rates: Vec<FaultRate>,
    /// Enables durability probes, which require a healthy disk.
    pub is_probed: bool,
    /// The initial topics.
    pub topics: Vec<TopicSpec>,
    /// Client request timeout. A long one keeps retries from hiding requests that the broker dropped.
    pub request_timeout: Duration,
    /// The bound on the latency of requests other than long polls, if it is checked.
    pub latency_max: Option<Duration>,
    /// The clients, each with its number.
    pub clients: Vec<(usize, ClientPlan)>,
    /// The faults, each with its number, time and target.
    pub faults: Vec<(usize, Duration, Target, Fault)>,
    /// Duration of the fault phase.
    pub length: Duration,
}

impl Plan {
    /// Generates a random plan.
    pub fn generate(seed: u64) -> Self {
        Self::without_transactions(seed)
            .with_some_transactions()
            .with_some_consumer_protocol()
            .with_optional_acls()
            .with_some_epoch_producers()
            .with_some_backlog()
            .with_some_healing()
    }

    fn without_transactions(seed: u64) -> Self {
        let mut random = Random::for_stream(seed, 0);
        let shards = 1 + random.below(3) as u32;
        let journal_file = *random.one_of(&[64 << 10, 96 << 10, 256 << 10]);
        let topics = topics(&mut random, journal_file);
        let length = Duration::from_secs(random.within(&SECONDS) as u64);
        let clients: Vec<_> = clients(&mut random, &topics).into_iter().enumerate().collect();
        let faults = faults(&mut random, length, clients.len());
        let disk = *random.one_of(&[
            DiskPlan::Healthy,
            DiskPlan::Healthy,
            DiskPlan::TransientErrors,
            DiskPlan::SilentCorruption,
        ]);
        let fault_rates = fault_rates(&mut random, disk);
        let faults =
            (clients.len()..).zip(faults).map(|(number, (at, fault))| (number, at, Target::Node(0), fault)).collect();
        let mut config = config(&mut random, journal_file);
        if seed % 4 == 3 {
            // The larger batches become fragments, for which the ring grows.
            config.set("corelog.journal.file.bytes", "32768").expect("the size is valid");
        }
        if seed % 5 == 4 {
            config.set("log.dirs", "/a,/b,/c").expect("the list is valid");
        }
        let disk_slowdown = *random.one_of(&SLOWDOWNS);
        let message_delay_us = *random.one_of(&[40, 40, 5_000]);
        let request_timeout = *random.one_of(&[REQUEST_TIMEOUT, LONG_TIMEOUT]);
        let poll_delay_us = *random.one_of(&[60, 2_000]);
        Self {
            seed,
            nodes: vec![NodePlan::single(config, shards, disk_slowdown)],
            scenario: None,
            disk,
            message_delay_us,
            poll_delay_us,
            fault_rates,
            is_probed: disk == DiskPlan::Healthy,
            topics,
            request_timeout,
            latency_max: None,
            clients,
            faults,
            length,
        }
    }

    /// Adds the authorizer and its workload to some plans. No fault targets that client, which must keep its state.
    fn with_optional_acls(mut self) -> Self {
        // Silent corruption may lose acknowledged ACLs.
        if self.disk == DiskPlan::SilentCorruption || !Random::for_stream(self.seed, 0xac1).chance(35) {
            return self;
        }
        for node in &mut self.nodes {
            let super_users = ["User:ANONYMOUS".to_owned()].into();
            node.config.authorizer = AuthorizerConfig { is_enabled: true, super_users, allows_without_acl: true };
        }
        self.clients.push((self.clients.len() + self.faults.len(), ClientPlan::AclProber));
        self
    }

    /// Returns true if the plan has several nodes.
    pub fn is_cluster(&self) -> bool {
        self.nodes.len() > 1
    }

    /// Sets and numbers the clients and faults.
    fn set_workload(&mut self, clients: Vec<ClientPlan>, mut faults: Vec<(Duration, Target, Fault)>) {
        faults.sort_by_key(|(at, ..)| *at);
        let numbered = (clients.len()..).zip(faults);
        self.faults = numbered.map(|(number, (at, target, fault))| (number, at, target, fault)).collect();
        self.clients = clients.into_iter().enumerate().collect();
    }

    /// Removes the clients and faults with the given numbers, and optionally shortens the run.
    pub fn without(mut self, excluded: &BTreeSet<usize>, length: Option<Duration>) -> Self {
        self.clients.retain(|(number, _)| !excluded.contains(number));
        self.length = length.map_or(self.length, |length| length.min(self.length));
        let length = self.length;
        self.faults.retain(|(number, at, ..)| !excluded.contains(number) && *at < length);
        self
    }
}

fn config(random: &mut Random, journal_file: u64) -> BrokerConfig {
    let overrides = [
        ("corelog.segment.reads", *random.one_of(&["direct", "splice"])),
        ("corelog.scrub.interval.ms", if journal_file == 96 << 10 { "3000" } else { "604800000" }),
        ("corelog.syncfs.partitions.min", *random.one_of(&["1", "3", "1000"])),
        ("corelog.journal.files.max", *random.one_of(&["3", "4", "4"])),
        ("connections.max.idle.ms", *random.one_of(&["600000", "600000", "600000", "2000"])),
    ];
    let mut config = small_config(journal_file, &overrides);
    if random.chance(30) {
        // Not enough for the largest batch.
        config.memory.reads = journal_file / 8;
    }
    config
}

/// Returns a configuration with minimal sizes and intervals, so that rare events become frequent.
fn small_config(journal_file: u64, settings: &[(&str, &str)]) -> BrokerConfig {
    let mut config = BrokerConfig::default();
    let small = [
        ("corelog.segment.bytes.min", "4096"),
        ("corelog.connection.move.requests", "4"),
        ("message.max.bytes", &(journal_file / 4).to_string()),
        ("corelog.journal.file.bytes", &journal_file.to_string()),
        ("corelog.journal.files.max", "4"),
        ("corelog.journal.shrink.delay.ms", "1000"),
        ("corelog.metadata.journal.file.bytes", "16384"),
        ("log.retention.check.interval.ms", "1000"),
        ("log.index.interval.bytes", "1024"),
        ("log.cleaner.backoff.ms", "2000"),
        ("group.initial.rebalance.delay.ms", "100"),
        ("offsets.topic.num.partitions", "3"),
    ];
    for (key, value) in small.iter().chain(settings) {
        config.set(key, value).unwrap_or_else(|error| panic!("{error}"));
    }
    config.validate().unwrap_or_else(|error| panic!("{error}"));
    config.memory = MemoryBudget::from_total(journal_file * 16);
    config
}

fn topics(random: &mut Random, journal_file: u64) -> Vec<TopicSpec> {
    let mut topics = Vec::new();
    for (name, chance, level) in [
        ("plain", 100, Durability::Fsync),
        ("trimmed", 60, Durability::Fsync),
        ("short", 60, Durability::Fsync),
        ("keyed", 60, Durability::Fsync),
        ("written", 40, Durability::Write),
        ("memory", 30, Durability::Memory),
        ("wide", 8, Durability::Fsync),
    ] {
        // No smaller than the largest batch.
        let segment = journal_file / *random.one_of(&[1, 2, 4]);
        let partitions = random.within(if name == "wide" { &WIDE_PARTITIONS } else { &(1..4) }) as i32;
        if !random.chance(chance) {
            continue;
        }
        let level_name = ["fsync", "write", "memory"][level as usize];
        let mut configs = vec![("segment.bytes", segment.to_string()), ("corelog.durability", level_name.to_owned())];
        match name {
            "short" if random.chance(50) => configs.push(("retention.bytes", (2 * segment).to_string())),
            "short" => configs.extend([("retention.ms", "3000".to_owned()), ("segment.ms", "1000".to_owned())]),
            "keyed" => configs
                .extend([("cleanup.policy", "compact".to_owned()), ("min.cleanable.dirty.ratio", "0.1".to_owned())]),
            _ => {}
        }
        if random.chance(20) {
            let codec = *random.one_of(&["gzip", "snappy", "lz4", "zstd", "uncompressed"]);
            configs.push(("compression.type", codec.to_owned()));
        }
        let configs = configs.into_iter().map(|(key, value)| (key.to_owned(), value)).collect();
        let is_compacted = name == "keyed";
        let has_retention = name == "short";
        let rules = TopicRules { name: name.to_owned(), level, is_compacted, has_retention };
        topics.push(TopicSpec { rules, partitions, replication_factor: None, configs });
    }
    topics
}

fn producer(random: &mut Random, topic: &TopicSpec) -> ClientPlan {
    let is_idempotent = random.chance(70);
    let acks = match random.below(10) {
        _ if is_idempotent => Acks::All,
        0 => Acks::None,
        1..4 => Acks::Leader,
        _ => Acks::All,
    };
    let codecs = [Compression::None, Compression::None, Compression::None, Compression::Lz4, Compression::Snappy];
    let config = ProducerConfig {
        acks,
        compression: *random.one_of(&codecs),
        linger: Duration::from_millis(*random.one_of(&[0, 0, 5, 50])),
        batch_bytes: *random.one_of(&[500, 4_000, 12_000]),
        buffer_bytes: 200_000,
        idempotent: is_idempotent,
        ..ProducerConfig::default()
    };
    let keys = match &*topic.rules.name {
        "keyed" => 20,
        "wide" => 1_000,
        _ => *random.one_of(&[0, 0, 5]),
    };
    // Larger bursts are less frequent.
    let (burst, pause) = *random.one_of(&[(2, 1), (2, 1), (4, 1), (4, 1), (20, 2), (20, 2), (200, 20)]);
    let plan = ProducerPlan {
        topic: topic.rules.name.clone(),
        interval: pause * Duration::from_millis(*random.one_of(&[30, 70, 150, 500])),
        burst: 1..burst,
        keys,
        is_idempotent,
        padding_bytes: 0,
        is_committed_on_ack: true,
    };
    ClientPlan::Producer(plan, config)
}

fn clients(random: &mut Random, topics: &[TopicSpec]) -> Vec<ClientPlan> {
    let mut clients = Vec::new();
    for topic in topics {
        for _ in 0..1 + random.below(2) {
            clients.push(producer(random, topic));
        }
        clients.push(ClientPlan::Reader(topic.rules.name.clone()));
    }
    let groups = if random.chance(3) { 10 } else { random.below(3) };
    for group in 0..groups {
        let chosen = topics.iter().filter(|topic| !topic.rules.is_compacted && random.chance(60));
        let names: Vec<String> = chosen.map(|topic| topic.rules.name.clone()).collect();
        let is_cooperative = random.chance(50);
        if names.is_empty() {
            continue;
        }
        for member in 0..1 + random.below(3) {
            let mut config = GroupConfig::new(&format!("group-{group}"), names.clone());
            config.instance_id = random.chance(20).then(|| format!("static-{group}-{member}"));
            config.session_timeout = Duration::from_secs(6);
            config.rebalance_timeout = Duration::from_secs(10);
            config.heartbeat_interval = Duration::from_secs(1);
            config.commit_interval = Some(Duration::from_millis(*random.one_of(&[100, 1_000, 5_000])));
            if is_cooperative {
                config.assignors = vec![Assignor::CooperativeSticky];
            }
            clients.push(ClientPlan::Member(config));
        }
    }
    if random.chance(70) {
        let trimmed = topics.iter().find(|topic| topic.rules.name == "trimmed");
        let trimmed = trimmed.map(|topic| (topic.rules.name.clone(), topic.partitions));
        clients.push(ClientPlan::Admin(Duration::from_millis(*random.one_of(&[100, 500, 2_000])), trimmed));
    }
    // This topic never deletes records.
    let plain = &topics[0];
    let name = &plain.rules.name;
    let partition = random.below(plain.partitions as usize) as i32;
    for client in [
        ClientPlan::DuplicateProducer(name.clone()),
        pipelined_producer(random, name, partition),
        ClientPlan::LongPollReader(name.clone(), partition),
        ClientPlan::SessionReader(name.clone(), plain.partitions),
        ClientPlan::SingleMemberGroup(name.clone()),
        ClientPlan::TopicCreationRacer,
        ClientPlan::TimestampLookup(name.clone(), plain.partitions),
    ] {
        if random.chance(30) {
            clients.push(client);
        }
    }
    if random.chance(15) {
        clients.push(ClientPlan::QuotaAdmin);
    }
    clients
}

fn pipelined_producer(random: &mut Random, topic: &str, partition: i32) -> ClientPlan {
    let (interval_ms, requests_max) = *random.one_of(&[(100, 30), (100, 30), (5, 500)]);
    ClientPlan::PipelinedProducer(topic.to_owned(), partition, Duration::from_millis(interval_ms), requests_max)
}

fn fault_rates(random: &mut Random, disk: DiskPlan) -> Vec<FaultRate> {
    let rate = |kind, on, path: &str, per_million| FaultRate { kind, on, path: path.to_owned(), per_million };
    match disk {
        DiskPlan::Healthy => Vec::new(),
        DiskPlan::TransientErrors => vec![
            rate(FaultKind::FlippedRead, StepKind::Read, "topics/", 3_000),
            rate(FaultKind::ShortRead, StepKind::Read, "topics/", 3_000),
            rate(FaultKind::Error(EIO), StepKind::Read, "topics/", 3_000),
            rate(FaultKind::Stall { ms_max: 3_000 }, StepKind::Write, "", 50),
            rate(FaultKind::Error(EIO), *random.one_of(&[StepKind::Write, StepKind::Sync]), "", 100),
            rate(FaultKind::ShortWrite, StepKind::Write, "", 50),
        ],
        DiskPlan::SilentCorruption => {
            // The superblock is written and read rarely.
            let file_classes = [("topics/", 300), ("shard-", 300), ("metadata/", 300), ("superblock", 300_000)];
            let (path, per_million) = *random.one_of(&file_classes);
            let on = *random.one_of(&[StepKind::Read, StepKind::Write]);
            vec![
                rate(FaultKind::BitRot, on, path, per_million),
                rate(FaultKind::LostWrite, StepKind::Write, path, per_million / 3),
                rate(FaultKind::MisdirectedWrite, StepKind::Write, path, per_million / 3),
            ]
        }
    }
}

fn faults(random: &mut Random, length: Duration, clients: usize) -> Vec<(Duration, Fault)> {
    let count = random.below(12);
    let mut faults: Vec<_> = (0..count)
        .map(|_| {
            let at = Duration::from_micros(random.below(length.as_micros() as usize) as u64);
            (at, fault(random, clients))
        })
        .collect();
    faults.sort_by_key(|(at, _)| *at);
    faults
}

fn fault(random: &mut Random, clients: usize) -> Fault {
    let short = Duration::from_millis(1 + random.below(3_000) as u64);
    match random.below(18) {
        0..6 => {
            let end = *random.one_of(&[
                ShutdownKind::PowerCut,
                ShutdownKind::PowerCut,
                ShutdownKind::Killed,
                ShutdownKind::Killed,
                ShutdownKind::Stopped,
            ]);
            let shards = 1 + random.below(3) as u32;
            let recovery_power_cuts = if random.chance(30) { 1 + random.below(3) as u32 } else { 0 };
            // Aim crashes at the windows between dependent writes.
            let trigger = match random.below(8) {
                _ if end == ShutdownKind::Stopped => Trigger::Now,
                0 | 1 => Trigger::Writing("/checkpoint-"),
                2 => Trigger::Writing("/snapshot-"),
                3 => Trigger::Writing(".cleaned"),
                4 => Trigger::Writing("/journal-"),
                5 | 6 => Trigger::AfterDiskStall(Duration::from_millis(1 + random.below(1_000) as u64)),
                _ => Trigger::Now,
            };
            Fault::Restart { end, shards, downtime: short, recovery_power_cuts, trigger }
        }
        6 | 7 => Fault::Reset(*random.one_of(&[20, 100])),
        8 => Fault::Blackhole(*random.one_of(&[20, 100])),
        9 => Fault::SlowNetwork(Duration::from_millis(1 + random.below(800) as u64), 3 * short),
        10 => Fault::StallCore(random.below(3) as u32, 3 * short),
        11 => Fault::StallDisk(3 * short),
        // Less than an hour apart, so that no record is from too far in the future.
        12 => Fault::Clock(random.below(3_000_000) as i64 - 1_500_000),
        13 => Fault::DiskFull(3 * short),
        14 | 15 => Fault::StallClient(random.below(clients), 5 * short),
        _ => Fault::ClientCrash(random.below(clients)),
    }
}
