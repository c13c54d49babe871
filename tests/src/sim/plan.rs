//! What a seed stands for: the node, the clients and the faults of one run.
//!
//! Everything is drawn once, before the run, and each client and fault has randomness of its own. So a run can be repeated
//! without some of them ([`Plan::without`]), and the others do as before: that is how a failure is made smaller.

mod steady;

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use corelog_client::group_member::{GroupConfig, assignor::Assignor};
use corelog_client::producer::{Acks, ProducerConfig};
use corelog_shard::config::{BrokerConfig, MemoryBudget};
use corelog_shard::io::EIO;
use corelog_shard::types::Durability;
use corelog_wire::compression::Compression;

use super::disk::{Hazard, Mishap, StepKind};
use super::history::{End, TopicRules};
use super::random::Random;
use super::workload::{FoundedTopic, ProducerPlan};

/// How long the faults last, in seconds.
const SECONDS: Range<usize> = 20..90;

/// How long clients wait for an answer where something may have gone wrong.
const PATIENCE: Duration = Duration::from_secs(15);

/// How long they wait who are sure that it will come: longer than any run goes on behind its faults.
pub const LISTENING: Duration = Duration::from_secs(1_800);

/// How many partitions a wide topic has: their tails together are more than a journal file holds.
const WIDE: Range<usize> = 50..250;

/// Where disks are slow, and how many times.
const SLOWNESS: [(&str, u64); 6] =
    [("", 1), ("", 1), ("", 50), ("/journal-", 200), ("/checkpoint-", 5_000), ("topics/", 200)];

/// What a client does, and how it is set up.
#[derive(Clone, Debug)]
pub enum ClientPlan {
    /// Writes.
    Producer(ProducerPlan, ProducerConfig),
    /// Reads a topic.
    Reader(String),
    /// Reads a partition from the beginning, and waits for each record as long as it takes.
    Listener(String, i32),
    /// Reads as a member of a group.
    Member(GroupConfig),
    /// Creates, changes and deletes; removes records of a topic with so many partitions.
    Admin(Duration, Option<(String, i32)>),
    /// Writes batches to a topic twice, and such before which others are missing.
    Repeater(String),
    /// Writes to a partition without waiting for answers, about so often and with so many requests under way.
    Streamer(String, i32, Duration, usize),
    /// Reads a topic with so many partitions in one fetch session.
    SessionReader(String, i32),
    /// Looks at topics while they are created, and uses them at once.
    Scout,
    /// Is the only member of a group, and commits offsets of a topic when it must not.
    Loner(String),
    /// Asks for records of a topic with so many partitions by their time.
    TimeSeeker(String, i32),
    /// Gives everybody quotas while the faults last.
    Limiter,
}

/// When a broker ends.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Moment {
    /// At once.
    Now,
    /// Soon after it has begun to write a file whose path has this in it.
    Writing(&'static str),
    /// After the disk has stood still for so long: whatever was answered meanwhile must have been there before.
    StandingStill(Duration),
}

/// Something that goes wrong.
#[derive(Clone, Debug, PartialEq)]
pub enum Fault {
    /// The broker ends and comes back with so many shards after some time. The power may go again while it starts, so
    /// many times.
    Restart {
        /// How it ends.
        end: End,
        /// With how many shards it comes back.
        shards: u32,
        /// How long it is away.
        away: Duration,
        /// How often its start is cut.
        cuts: u32,
        /// When, from the fault's time on.
        moment: Moment,
    },
    /// Connections of clients break, each with this probability in percent.
    Reset(u32),
    /// The same, and neither end hears of it.
    Cut(u32),
    /// The network takes so much longer for some time.
    SlowNetwork(Duration, Duration),
    /// A core stands still.
    StallCore(u32, Duration),
    /// The disk completes nothing.
    StallDisk(Duration),
    /// The clock on the wall is off by so many milliseconds from now on.
    Clock(i64),
    /// A client's process dies, and another takes its place.
    ClientDies(usize),
    /// Others take all the space that there is on the disk, for some time.
    Full(Duration),
    /// A client takes no answers for some time.
    Deaf(usize, Duration),
}

impl Fault {
    /// The words of all kinds.
    pub const KINDS: [&str; 12] = [
        "the broker is stopped",
        "the broker is killed",
        "the power is cut",
        "connections break",
        "connections break silently",
        "the network is slow",
        "a core stands still",
        "the disk stands still",
        "the clock jumps",
        "a client dies",
        "the disk is full",
        "a client does not read",
    ];

    /// What it is, in words.
    pub fn words(&self) -> &'static str {
        Self::KINDS[match self {
            Self::Restart { end, .. } => *end as usize,
            Self::Reset(_) => 3,
            Self::Cut(_) => 4,
            Self::SlowNetwork(..) => 5,
            Self::StallCore(..) => 6,
            Self::StallDisk(_) => 7,
            Self::Clock(_) => 8,
            Self::ClientDies(_) => 9,
            Self::Full(_) => 10,
            Self::Deaf(..) => 11,
        }]
    }
}

/// What the disk is like while the faults last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskPlan {
    /// It does what it says.
    Sound,
    /// Now and then it says that something failed, or errs once when it reads, or stands still. Nothing may be lost by it.
    Troubled,
    /// It lies or rots in one kind of places: what it holds alone may be lost. Nothing wrong may ever be served.
    Lying,
}

/// See the module's description.
#[derive(Clone, Debug)]
pub struct Plan {
    /// From which all of it follows.
    pub seed: u64,
    /// With how many shards the broker begins.
    pub shards: u32,
    /// The broker's settings.
    pub config: BrokerConfig,
    /// What kind of disk it has.
    pub disk: DiskPlan,
    /// How many times as long as a fast disk it takes for files with this in their path: with a slow one more is under way at a
    /// time; where the journal alone is slow, everything else is there before it; where checkpoints are, journals fill up
    /// while one is made; and where segments are, topics go and come while somebody still works on their files.
    pub disk_slowness: (&'static str, u64),
    /// How long what one shard tells another is under way, in microseconds at most.
    pub mail_us: usize,
    /// How long after an event a core takes its next turn, in microseconds at most: a busy one gathers more for it.
    pub turn_us: usize,
    /// What goes wrong with it by chance.
    pub hazards: Vec<Hazard>,
    /// Whether moments are looked at as if the power went: that takes a disk which does what it says.
    pub is_probed: bool,
    /// What is there from the beginning.
    pub topics: Vec<FoundedTopic>,
    /// How long clients wait for an answer. With a long time nothing that the broker has forgotten begins anew by itself: only
    /// who lost his connection asks again.
    pub patience: Duration,
    /// The clients, each with its number.
    pub clients: Vec<(usize, ClientPlan)>,
    /// The faults, each with its number and its time.
    pub faults: Vec<(usize, Duration, Fault)>,
    /// When the faults are over, and everything has to come to its end.
    pub length: Duration,
}

impl Plan {
    /// Draws a plan.
    pub fn draw(seed: u64) -> Self {
        let mut random = Random::of(seed, 0);
        let shards = 1 + random.below(3) as u32;
        let journal_file = *random.one_of(&[64 << 10, 96 << 10, 256 << 10]);
        let topics = topics(&mut random, journal_file);
        let length = Duration::from_secs(random.within(&SECONDS) as u64);
        let clients: Vec<_> = clients(&mut random, &topics).into_iter().enumerate().collect();
        let faults = faults(&mut random, length, clients.len());
        let disk = *random.one_of(&[DiskPlan::Sound, DiskPlan::Sound, DiskPlan::Troubled, DiskPlan::Lying]);
        let hazards = hazards(&mut random, disk);
        let faults = (clients.len()..).zip(faults).map(|(number, (at, fault))| (number, at, fault)).collect();
        let config = config(&mut random, journal_file);
        let disk_slowness = *random.one_of(&SLOWNESS);
        let mail_us = *random.one_of(&[40, 40, 5_000]);
        let patience = *random.one_of(&[PATIENCE, LISTENING]);
        let turn_us = *random.one_of(&[60, 2_000]);
        Self {
            seed,
            shards,
            config,
            disk,
            disk_slowness,
            mail_us,
            turn_us,
            hazards,
            is_probed: disk == DiskPlan::Sound,
            topics,
            patience,
            clients,
            faults,
            length,
        }
    }

    /// The same run without some clients and faults, and over earlier.
    pub fn without(mut self, left_out: &BTreeSet<usize>, length: Option<Duration>) -> Self {
        self.clients.retain(|(number, _)| !left_out.contains(number));
        self.length = length.map_or(self.length, |length| length.min(self.length));
        let length = self.length;
        self.faults.retain(|(number, at, _)| !left_out.contains(number) && *at < length);
        self
    }
}

fn config(random: &mut Random, journal_file: u64) -> BrokerConfig {
    let drawn = [
        ("corelog.segment.reads", *random.one_of(&["direct", "splice"])),
        ("corelog.syncfs.partitions.min", *random.one_of(&["1", "3", "1000"])),
        ("corelog.journal.files.max", *random.one_of(&["3", "4", "4"])),
        ("connections.max.idle.ms", *random.one_of(&["600000", "600000", "600000", "2000"])),
    ];
    let mut config = small_config(journal_file, &drawn);
    if random.chance(30) {
        // Not enough for the largest batch.
        config.memory.reads = journal_file / 8;
    }
    config
}

/// Everything as small as it goes with journal files of this length, so that what is rare in life is common here.
fn small_config(journal_file: u64, settings: &[(&str, &str)]) -> BrokerConfig {
    let mut config = BrokerConfig::default();
    let small = [
        ("corelog.segment.bytes.min", "4096"),
        ("message.max.bytes", &(journal_file / 4).to_string()),
        ("corelog.journal.file.bytes", &journal_file.to_string()),
        ("corelog.journal.files.max", "4"),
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

fn topics(random: &mut Random, journal_file: u64) -> Vec<FoundedTopic> {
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
        let partitions = random.within(if name == "wide" { &WIDE } else { &(1..4) }) as i32;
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
        let (is_compacted, is_limited) = (name == "keyed", name == "short");
        let rules = TopicRules { name: name.to_owned(), level, is_compacted, is_limited };
        topics.push(FoundedTopic { rules, partitions, configs });
    }
    topics
}

fn producer(random: &mut Random, topic: &FoundedTopic) -> ClientPlan {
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
    // Who writes a lot at once does so seldom.
    let (burst, pause) = *random.one_of(&[(2, 1), (2, 1), (4, 1), (4, 1), (20, 2), (20, 2), (200, 20)]);
    let plan = ProducerPlan {
        topic: topic.rules.name.clone(),
        interval: pause * Duration::from_millis(*random.one_of(&[30, 70, 150, 500])),
        burst: 1..burst,
        keys,
        is_idempotent,
    };
    ClientPlan::Producer(plan, config)
}

fn clients(random: &mut Random, topics: &[FoundedTopic]) -> Vec<ClientPlan> {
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
    // Of this topic nothing goes.
    let plain = &topics[0];
    let (name, partition) = (&plain.rules.name, random.below(plain.partitions as usize) as i32);
    for client in [
        ClientPlan::Repeater(name.clone()),
        streamer(random, name, partition),
        ClientPlan::Listener(name.clone(), partition),
        ClientPlan::SessionReader(name.clone(), plain.partitions),
        ClientPlan::Loner(name.clone()),
        ClientPlan::Scout,
        ClientPlan::TimeSeeker(name.clone(), plain.partitions),
    ] {
        if random.chance(30) {
            clients.push(client);
        }
    }
    if random.chance(15) {
        clients.push(ClientPlan::Limiter);
    }
    clients
}

fn streamer(random: &mut Random, topic: &str, partition: i32) -> ClientPlan {
    let (interval_ms, requests_max) = *random.one_of(&[(100, 30), (100, 30), (5, 500)]);
    ClientPlan::Streamer(topic.to_owned(), partition, Duration::from_millis(interval_ms), requests_max)
}

fn hazards(random: &mut Random, disk: DiskPlan) -> Vec<Hazard> {
    let hazard = |what, on, path: &str, per_million| Hazard { what, on, path: path.to_owned(), per_million };
    match disk {
        DiskPlan::Sound => Vec::new(),
        DiskPlan::Troubled => vec![
            hazard(Mishap::FlippedRead, StepKind::Read, "topics/", 3_000),
            hazard(Mishap::ShortRead, StepKind::Read, "topics/", 3_000),
            hazard(Mishap::Error(EIO), StepKind::Read, "topics/", 3_000),
            hazard(Mishap::Stall { ms_max: 3_000 }, StepKind::Write, "", 50),
            hazard(Mishap::Error(EIO), *random.one_of(&[StepKind::Write, StepKind::Sync]), "", 100),
            hazard(Mishap::ShortWrite, StepKind::Write, "", 50),
        ],
        DiskPlan::Lying => {
            // The superblock is written and read rarely.
            let places = [("topics/", 300), ("shard-", 300), ("metadata/", 300), ("superblock", 100_000)];
            let (path, often) = *random.one_of(&places);
            let on = *random.one_of(&[StepKind::Read, StepKind::Write]);
            vec![
                hazard(Mishap::Rot, on, path, often),
                hazard(Mishap::LostWrite, StepKind::Write, path, often / 3),
                hazard(Mishap::MisdirectedWrite, StepKind::Write, path, often / 3),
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
            let end = *random.one_of(&[End::PowerCut, End::PowerCut, End::Killed, End::Killed, End::Stopped]);
            let shards = 1 + random.below(3) as u32;
            let cuts = if random.chance(30) { 1 + random.below(3) as u32 } else { 0 };
            // What goes wrong between two writes needs an end just there.
            let moment = match random.below(8) {
                _ if end == End::Stopped => Moment::Now,
                0 | 1 => Moment::Writing("/checkpoint-"),
                2 => Moment::Writing("/snapshot-"),
                3 => Moment::Writing(".cleaned"),
                4 => Moment::Writing("/journal-"),
                5 | 6 => Moment::StandingStill(Duration::from_millis(1 + random.below(1_000) as u64)),
                _ => Moment::Now,
            };
            Fault::Restart { end, shards, away: short, cuts, moment }
        }
        6 | 7 => Fault::Reset(*random.one_of(&[20, 100])),
        8 => Fault::Cut(*random.one_of(&[20, 100])),
        9 => Fault::SlowNetwork(Duration::from_millis(1 + random.below(800) as u64), 3 * short),
        10 => Fault::StallCore(random.below(3) as u32, 3 * short),
        11 => Fault::StallDisk(3 * short),
        // Less than an hour apart, so that no record is from too far in the future.
        12 => Fault::Clock(random.below(3_000_000) as i64 - 1_500_000),
        13 => Fault::Full(3 * short),
        14 | 15 => Fault::Deaf(random.below(clients), 5 * short),
        _ => Fault::ClientDies(random.below(clients)),
    }
}
