//! A log store on a simulated disk, driven directly as a follower drives it.

use std::collections::{BTreeMap, BTreeSet};

use corelog_base::config::{BrokerConfig, MemoryBudget, WriteBackPolicy};
use corelog_base::io::{Action, LogLevel, Step};
use corelog_base::types::{LeaderEpoch, Now, Offset};
use corelog_metadata::ids::{BrokerId, DirectoryId, Incarnation, PartitionIndex};
use corelog_metadata::{BrokerEndpoint, MetadataRecord, PartitionAssignment, PreviousShutdown};
use corelog_shard::recovery::{RecoveryEvent, StartOptions, recover};
use corelog_shard::shard::StartError;
use corelog_storage::{
    AbortedTransaction, Fetched, FoundOffset, LogStore, Lookup, PartitionId, Read, ReadId, ReadOwner, ReadRequest,
    Reserve, StorageError, TimestampTarget, TruncateError,
};
use corelog_tests::sim::backlogs::Backlogs;
use corelog_tests::sim::disk::{Advance, FaultDisk};
use corelog_tests::sim::random::Random;
use corelog_wire::ids::TopicId;
use corelog_wire::record_batch::{BatchBuilder, NewRecord, RecordBatch, batches};

use super::model::{config, with_backlog};
use super::world::World;

pub(super) const TOPIC: TopicId = TopicId([1; 16]);
/// The metadata has this node lead partition 0 and follow partition 2. Partition 1 is assigned to another broker.
pub(super) const PARTITIONS: usize = 3;
/// The size of a disk that is not full.
pub(super) const CAPACITY: u64 = 2 << 40;
/// The store counts as idle after this many polls without I/O, even if it asks for another.
const IDLE_POLLS_MAX: usize = 8;
/// The coverage labels that a script with a backlog must reach.
pub(super) const BACKLOG_COVERAGE: [&str; 3] = ["backlog recovered", "backlog read", "backlog written"];

pub(super) fn parse(bytes: &[u8]) -> RecordBatch<'_> {
    RecordBatch::split_from(bytes).unwrap().0
}

/// Batches without a producer have one record with a common key. All other keys are unique.
pub(super) fn build(base: i64, epoch: LeaderEpoch, timestamp: i64, size: usize, producer: Option<i64>) -> Vec<u8> {
    let mut builder = BatchBuilder::new().base_offset(base).leader_epoch(epoch.0);
    if let Some(id) = producer {
        builder = builder.producer(id, 0, size as i32);
    }
    for index in 0..producer.map_or(1, |_| 2) {
        let key = producer.map_or(-1, |_| base + index).to_be_bytes();
        builder.append(&NewRecord {
            timestamp,
            key: Some(&key),
            value: Some(&vec![timestamp as u8; size]),
            headers: &[],
        });
    }
    builder.build()
}

fn written_bytes(step: &Step) -> usize {
    let Step::Write { data, .. } = step else { return 0 };
    data.iter().map(|piece| piece.len()).sum()
}

/// The log store of a single shard and its disk.
pub(super) struct Store {
    pub(super) logs: LogStore,
    pub(super) disk: FaultDisk,
    pub(super) now: Now,
    pub(super) actions: Vec<Action>,
    reads: BTreeMap<ReadId, Option<Fetched>>,
    pub(super) truncated: BTreeMap<PartitionId, Result<Offset, TruncateError>>,
    lookups: BTreeMap<ReadId, Option<FoundOffset>>,
    pub(super) corrupt: Vec<PartitionId>,
    /// Allows warnings and errors in the log.
    pub(super) expects_corruption: bool,
    /// Caps the high watermark of every partition.
    pub(super) committed: Offset,
    /// The settings of the next start.
    pub(super) config: BrokerConfig,
    pub(super) recovery_events: BTreeSet<RecoveryEvent>,
    /// Total size of the writes since recovery.
    pub(super) written_bytes: usize,
    /// Consecutive polls without disk I/O.
    idle_polls: usize,
}

impl Store {
    pub(super) fn config() -> BrokerConfig {
        let mut config = config(128 << 10, 1 << 20);
        config.set("log.cleaner.backoff.ms", "500").unwrap();
        config.set("log.index.interval.bytes", "1024").unwrap();
        config
    }

    pub(super) fn options(now: Now, shards: u32) -> StartOptions {
        let advertised = ("broker.example".to_owned(), 9092);
        StartOptions {
            now,
            seed: 7,
            entropy: [9; 32],
            cluster_id: [7; 16],
            directory_id: [8; 16],
            advertised: vec![advertised],
            shards,
            accept_loss: false,
            is_joining: false,
            initial_voters: Vec::new(),
            force_new_quorum: false,
        }
    }

    pub(super) fn new(seed: u64, segment_bytes: u64) -> Self {
        Self::create(seed, segment_bytes, false)
    }

    /// Like [`Self::new`], but partition 0 can have a follower.
    pub(super) fn create(seed: u64, segment_bytes: u64, is_replicated: bool) -> Self {
        Self::with_config(Self::config(), seed, segment_bytes, is_replicated)
    }

    /// Like [`Self::new`], with a backlog. The seed also selects its limit, the memory budget and the `syncfs` threshold.
    pub(super) fn with_backlog(seed: u64, segment_bytes: u64) -> Self {
        let mut random = Random::new(seed);
        let mut config = Self::config();
        config.syncfs_partitions_min = *random.one_of(&[1, 1_000]);
        config.memory = MemoryBudget::from_total(*random.one_of(&[1 << 20, 4 << 20]));
        Self::with_config(with_backlog(config, seed), seed, segment_bytes, false)
    }

    /// Like [`Self::new`], with three log directories. Odd seeds have a backlog.
    pub(super) fn with_log_dirs(seed: u64, segment_bytes: u64) -> Self {
        let mut config = Self::config();
        config.set("log.dirs", "/a,/b,/c").unwrap();
        if seed % 2 == 1 {
            config = with_backlog(config, seed);
        }
        Self::with_config(config, seed, segment_bytes, false)
    }

    pub(super) fn with_config(config: BrokerConfig, seed: u64, segment_bytes: u64, is_replicated: bool) -> Self {
        let mut world = World::new(config.clone(), seed, 0);
        let local = BrokerId(world.model.config.node_id);
        let other = BrokerId(77);
        let register = MetadataRecord::RegisterBroker {
            broker_id: other,
            incarnation: Incarnation(1),
            endpoints: vec![BrokerEndpoint { listener: "PLAINTEXT".into(), host: "other".into(), port: 9092 }],
            directory_id: DirectoryId([77; 16]),
            rack: None,
            shard_count: 1,
            previous: PreviousShutdown::Clean,
        };
        let first: &[BrokerId] = if is_replicated { &[local, other] } else { &[local] };
        let replicas: [&[BrokerId]; PARTITIONS] = [first, &[other], &[other, local]];
        let partitions = (0..).zip(replicas).map(|(i, on)| PartitionAssignment::new(PartitionIndex(i), on)).collect();
        let key = "segment.bytes".to_owned();
        let value = Some(segment_bytes.to_string());
        world.node.propose(&[
            register,
            MetadataRecord::Topic { name: "t".to_owned(), topic_id: TOPIC, partitions },
            MetadataRecord::TopicConfig { topic_id: TOPIC, key, value },
        ]);
        world.node.run_until_idle();
        Self::open(world.node.disk.kill(seed), config, &Self::options(world.node.now, 1)).unwrap()
    }

    pub(super) fn start(disk: FaultDisk, now: Now) -> Self {
        Self::open(disk, Self::config(), &Self::options(now, 1)).unwrap()
    }

    /// Recovers a store with the same settings from `disk`, which gets free space.
    pub(super) fn reopen(&self, mut disk: FaultDisk) -> Result<Self, StartError> {
        disk.set_capacity(CAPACITY);
        Self::open(disk, self.config.clone(), &Self::options(self.now, 1))
    }

    pub(super) fn reopen_accepting_loss(&self, disk: FaultDisk) -> Self {
        let options = StartOptions { accept_loss: true, ..Self::options(self.now, 1) };
        Self::open(disk, self.config.clone(), &options).unwrap()
    }

    fn open(mut disk: FaultDisk, config: BrokerConfig, options: &StartOptions) -> Result<Self, StartError> {
        let (mut node, report) = recover(&mut disk, config.clone(), options)?;
        let mut logs = node.logs.remove(0).1;
        let topic_config = logs.iter().next().unwrap().config().clone();
        if logs.find(TOPIC, 1).is_none() {
            logs.create(TOPIC, "t", 1, LeaderEpoch(0), topic_config);
        }
        // The scripts raise leader epochs without the metadata.
        for (id, epoch) in logs.iter().filter_map(|log| Some((log.id(), log.epochs().latest()?))).collect::<Vec<_>>() {
            logs.set_leader_epoch(id, epoch.max(logs.leader_epoch(id)));
        }
        Ok(Self { recovery_events: report.events, ..Self::of(logs, disk, config, options.now) })
    }

    pub(super) fn of(logs: LogStore, disk: FaultDisk, config: BrokerConfig, now: Now) -> Self {
        let (actions, reads, truncated, lookups, corrupt) = Default::default();
        Self {
            logs,
            disk,
            now,
            actions,
            reads,
            truncated,
            lookups,
            corrupt,
            expects_corruption: false,
            committed: Offset::MAX,
            config,
            recovery_events: BTreeSet::new(),
            written_bytes: 0,
            idle_polls: 0,
        }
    }

    /// Returns those of [`BACKLOG_COVERAGE`] that this process has reached, if the backlog is forced.
    pub(super) fn backlog_coverage(&self) -> Vec<&'static str> {
        if self.config.write_back != WriteBackPolicy::Required {
            return Vec::new();
        }
        let stats = self.logs.stats();
        let is_recovered = self.recovery_events.contains(&RecoveryEvent::Backlog);
        let reached = [is_recovered, stats.backlog_read_bytes > 0, stats.backlog_written_bytes > 0];
        BACKLOG_COVERAGE
            .into_iter()
            .zip(reached)
            .filter(|(_, is_reached)| *is_reached)
            .map(|(label, _)| label)
            .collect()
    }

    /// Checks the indexes of the complete segment files after a shutdown.
    pub(super) fn check_indexes(&self) {
        corelog_tests::sim::indexes::check(&Backlogs::of([&self.logs]).complete_files(&self.disk));
    }

    /// Returns the store after a power loss or kill, and sometimes an interrupted recovery or a change of the shard count.
    pub(super) fn crash(&self, seed: u64) -> Self {
        let mut random = Random::new(seed);
        let now = self.now;
        let mut disk = if random.chance(75) { self.disk.restart(seed) } else { self.disk.kill(seed) };
        disk.set_capacity(CAPACITY);
        if random.chance(30) {
            let options = Self::options(now, 1 + random.below(2) as u32);
            let mut recovered = disk.clone();
            recover(&mut recovered, self.config.clone(), &options).unwrap();
            disk.cut_at(random.below(recovered.boundaries() as usize * 3 / 2) as u64);
            drop(recover(&mut disk, self.config.clone(), &options));
            disk = disk.restart(seed);
        }
        self.reopen(disk).unwrap()
    }

    pub(super) fn id(&self, index: usize) -> PartitionId {
        self.logs.find(TOPIC, index as i32).unwrap()
    }

    /// Polls the store and completes one disk step. Returns `false` if there was none.
    pub(super) fn step(&mut self) -> bool {
        self.try_step().unwrap()
    }

    /// Like [`Self::step`], but returns a fatal error.
    pub(super) fn try_step(&mut self) -> Result<bool, StorageError> {
        self.logs.advance_watermarks(self.now, &mut self.actions);
        self.apply_committed();
        self.logs.poll(self.now, &mut self.actions);
        let has_events = self.logs.has_events();
        let events = self.logs.take_events();
        for action in self.actions.drain(..) {
            match action {
                Action::Io { op, steps } => {
                    self.written_bytes += steps.iter().map(written_bytes).sum::<usize>();
                    self.disk.submit(op, steps);
                }
                Action::Run(job) => job.run(),
                Action::Log { level: LogLevel::Error | LogLevel::Warn, message } => {
                    let is_injected = message.contains("errno 28") || message.contains("errno 24");
                    assert!(is_injected || self.expects_corruption || !events.corrupt.is_empty(), "{message}")
                }
                _ => {}
            }
        }
        self.lookups.extend(events.lookups.into_iter().map(|(id, result)| (id, result.unwrap())));
        self.corrupt.extend(events.corrupt.iter().map(|it| it.id));
        self.reads.extend(events.reads.into_iter().map(|(id, result)| (id, result.ok())));
        self.truncated.extend(events.truncated);

        // Like a shard, poll again after events. Shutdown may have been waiting for the read that has just ended.
        let is_due = has_events || self.logs.next_deadline().is_some_and(|at| at <= self.now.monotonic);
        match self.disk.advance() {
            // Some work takes several polls without I/O between them.
            Advance::Idle if is_due && self.idle_polls < IDLE_POLLS_MAX => {
                self.idle_polls += 1;
                return Ok(true);
            }
            Advance::Idle | Advance::PowerOff => {
                self.idle_polls = 0;
                return Ok(false);
            }
            Advance::Stepped => {}
            Advance::Done(op, result) => self.logs.handle_completion(self.now, op, result, &mut self.actions)?,
        }
        self.idle_polls = 0;
        Ok(true)
    }

    /// Keeps retention and compaction below [`Self::committed`], as the replica layer does.
    fn apply_committed(&mut self) {
        if self.committed == Offset::MAX {
            return;
        }
        let ids: Vec<_> = self.logs.iter().map(|log| log.id()).collect();
        for id in ids {
            self.logs.set_replicated_end(id, self.committed);
        }
    }

    pub(super) fn run_until_idle(&mut self) {
        while self.step() {}
    }

    pub(super) fn begin_read(&mut self, id: PartitionId, from: Offset) -> Read {
        let end = self.logs.durable_end_offset(id);
        self.logs.read(
            id,
            ReadRequest {
                from,
                end,
                max_bytes: 9_000,
                min_one_batch: true,
                zero_copy: false,
                owner: ReadOwner::Request,
                pool: None,
            },
            &mut self.actions,
        )
    }

    /// Returns the batches of one read, or `None` if it failed.
    pub(super) fn read(&mut self, id: PartitionId, from: Offset, end: Offset) -> Option<Vec<u8>> {
        let request = ReadRequest {
            from,
            end,
            max_bytes: 9_000,
            min_one_batch: true,
            zero_copy: false,
            owner: ReadOwner::Request,
            pool: None,
        };
        match self.logs.read(id, request, &mut self.actions) {
            Read::Records { segments, .. } => Some(segments.concat()),
            Read::Pending(read) => {
                self.run_until_idle();
                let Fetched::Memory(pieces) = self.reads.remove(&read).unwrap()? else { panic!("a file range") };
                Some(pieces.concat())
            }
            other => panic!("{other:?} at {from}"),
        }
    }

    /// Returns the batches and aborted transactions of one read.
    pub(super) fn read_committed(
        &mut self,
        id: PartitionId,
        from: Offset,
        end: Offset,
    ) -> (Vec<u8>, Vec<AbortedTransaction>) {
        let request = ReadRequest {
            from,
            end,
            max_bytes: 9_000,
            min_one_batch: true,
            zero_copy: false,
            owner: ReadOwner::Request,
            pool: None,
        };
        match self.logs.read_committed(id, request, &mut self.actions) {
            (Read::Records { segments, .. }, aborted) => (segments.concat(), aborted),
            (Read::Pending(read), _) => {
                self.run_until_idle();
                let fetched = self.reads.remove(&read).unwrap().expect("the read succeeds");
                (fetched.slices().concat(), fetched.aborted().to_vec())
            }
            other => panic!("{other:?} at {from}"),
        }
    }

    /// Returns the offset and timestamp that a lookup below `end` finds.
    pub(super) fn lookup(&mut self, id: PartitionId, target: TimestampTarget, end: Offset) -> Option<(i64, i64)> {
        self.logs.reset_lookup_budget();
        let found = match self.logs.lookup_timestamp(id, ReadOwner::Request, target, end, &mut self.actions) {
            Lookup::Done(found) => found,
            Lookup::Pending(read) => {
                self.run_until_idle();
                self.lookups.remove(&read).unwrap()
            }
            Lookup::Failed(error) => panic!("{error}"),
        };
        found.map(|found| (found.offset.0, found.timestamp_ms))
    }

    pub(super) fn read_all(&mut self, id: PartitionId) -> Vec<u8> {
        let mut all = Vec::new();
        let mut from = self.logs.log_start_offset(id);
        loop {
            let bytes = self.read(id, from, self.logs.durable_end_offset(id)).expect("the read succeeds");
            let Some(last) = batches(&bytes).last() else { return all };
            from = Offset(last.unwrap().next_offset());
            all.extend_from_slice(&bytes);
        }
    }
}

/// Returns a store whose first partition has `count` batches of two records and about 20 kB.
pub(super) fn filled(count: i64) -> (Store, PartitionId) {
    let mut store = Store::new(0, 4 << 20);
    let id = store.id(0);
    for number in 0..count {
        let bytes = build(2 * number, LeaderEpoch(0), store.now.wall_ms + number, 10_000, Some(number % 2));
        store.run_until_idle();
        store.logs.append_as_follower(store.now, id, &parse(&bytes), Reserve::Denied).unwrap();
    }
    store.run_until_idle();
    (store, id)
}
