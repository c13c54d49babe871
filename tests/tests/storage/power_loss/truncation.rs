//! Power loss during random scripts that append as a follower, truncate, reset, drop and re-create replicas.
//!
//! The scripts drive the log store directly, with write-back, reads and compaction running. A recovered log must equal
//! its last acknowledged state or a later one. `CORELOG_SEEDS=n` runs n scripts and checks every I/O boundary.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use corelog_shard::config::BrokerConfig;
use corelog_shard::io::{Action, ENOSPC, LogLevel};
use corelog_shard::recovery::{StartOptions, recover};
use corelog_shard::storage::journal::inspect::inspect;
use corelog_shard::storage::{
    AckPoint, Fetched, FollowerAppendError, LogStore, Lookup, PartitionId, Read, ReadId, ReadRequest, TimestampTarget,
    TruncateError,
};
use corelog_shard::types::{Durability, LeaderEpoch, Micros, Now, Offset};
use corelog_tests::harness::{by_tier, env_number};
use corelog_tests::sim::disk::{Advance, Fault, FaultDisk, StepKind};
use corelog_tests::sim::random::Random;
use corelog_wire::ids::TopicId;
use corelog_wire::record_batch::{BatchBuilder, NewRecord, RecordBatch, batches};

use super::model::{BLOCK, config};
use super::world::World;

const TOPIC: TopicId = TopicId([1; 16]);
const PARTITIONS: usize = 3;
const COMPACTED: usize = 2;

/// A state of a log. It also lists the batches below the log start, which determine the producer state.
#[derive(Clone, Default)]
struct Model {
    start: i64,
    end: i64,
    assigned_at: u64,
    batches: Vec<Rc<[u8]>>,
}

fn parse(bytes: &[u8]) -> RecordBatch<'_> {
    RecordBatch::split_from(bytes).unwrap().0
}

/// Batches without a producer have one record with a common key. All other keys are unique.
fn build(base: i64, epoch: LeaderEpoch, timestamp: i64, size: usize, producer: Option<i64>) -> Vec<u8> {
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

/// The log store of a single shard and its disk.
struct Store {
    logs: LogStore,
    disk: FaultDisk,
    now: Now,
    actions: Vec<Action>,
    reads: BTreeMap<ReadId, Option<Fetched>>,
    truncated: BTreeMap<PartitionId, Result<Offset, TruncateError>>,
}

impl Store {
    fn config() -> BrokerConfig {
        let mut config = config(128 << 10, 1 << 20);
        config.set("log.cleaner.backoff.ms", "500").unwrap();
        config.set("log.index.interval.bytes", "1024").unwrap();
        config
    }

    fn options(now: Now, shards: u32) -> StartOptions {
        let advertised = ("broker.example".to_owned(), 9092);
        StartOptions {
            now,
            seed: 7,
            cluster_id: [7; 16],
            directory_id: [8; 16],
            advertised: vec![advertised],
            shards,
            accept_loss: false,
            is_joining: false,
            force_new_quorum: false,
        }
    }

    fn new(seed: u64, segment_bytes: u64) -> Self {
        let mut world = World::new(Self::config(), seed, 0);
        world.create("t", PARTITIONS as i32, Durability::Fsync, segment_bytes, None);
        world.node.run_until_idle();
        Self::start(world.node.disk.kill(seed), world.node.now)
    }

    fn start(mut disk: FaultDisk, now: Now) -> Self {
        let logs = recover(&mut disk, Self::config(), &Self::options(now, 1)).unwrap().0.logs.remove(0).1;
        Self { logs, disk, now, actions: Vec::new(), reads: BTreeMap::new(), truncated: BTreeMap::new() }
    }

    fn id(&self, index: usize) -> PartitionId {
        self.logs.find(TOPIC, index as i32).unwrap()
    }

    /// Polls the store and completes one disk step. Returns `false` if there was none.
    fn step(&mut self) -> bool {
        self.logs.advance_watermarks(self.now, &mut self.actions);
        self.logs.poll(self.now, &|log| log.durable_end, &mut self.actions);
        for action in self.actions.drain(..) {
            match action {
                Action::Io { op, steps } => self.disk.submit(op, steps),
                Action::Log { level: LogLevel::Error | LogLevel::Warn, message } => {
                    assert!(message.contains("errno 28"), "{message}")
                }
                _ => {}
            }
        }
        let events = self.logs.take_events();
        self.reads.extend(events.reads.into_iter().map(|(id, result)| (id, result.ok())));
        self.truncated.extend(events.truncated);
        match self.disk.advance() {
            Advance::Idle | Advance::PowerOff => return false,
            Advance::Stepped => {}
            Advance::Done(op, result) => {
                self.logs.handle_completion(self.now, op, result, &|log| log.durable_end, &mut self.actions).unwrap()
            }
        }
        true
    }

    fn run_until_idle(&mut self) {
        while self.step() {}
    }

    fn begin_read(&mut self, id: PartitionId, from: Offset) -> Read {
        let end = self.logs.durable_end_offset(id);
        self.logs.read(
            id,
            ReadRequest { from, end, max_bytes: 9_000, min_one_batch: true, zero_copy: false },
            &mut self.actions,
        )
    }

    fn read_all(&mut self, id: PartitionId) -> Vec<u8> {
        let (mut all, mut from) = (Vec::new(), self.logs.log_start_offset(id));
        loop {
            let bytes = match self.begin_read(id, from) {
                Read::Records { segments, .. } => segments.concat(),
                Read::Pending(read) => {
                    self.run_until_idle();
                    let Some(Fetched::Memory(pieces)) = &self.reads[&read] else { panic!("read at {from} failed") };
                    pieces.concat()
                }
                other => panic!("{other:?} at {from}"),
            };
            let Some(last) = batches(&bytes).last() else { return all };
            from = Offset(last.unwrap().next_offset());
            all.extend_from_slice(&bytes);
        }
    }

    /// Asserts that a partition is in one of `states`, and returns that state.
    fn verify(&mut self, index: usize, states: &[(Option<AckPoint>, Model)]) -> Model {
        let id = self.id(index);
        let bytes = self.read_all(id);
        let log = self.logs.partition(id);
        let found: Vec<_> = batches(&bytes).map(Result::unwrap).filter(|batch| batch.record_count() > 0).collect();
        let matches = |model: &&Model| {
            let is_compacted = |b: &RecordBatch<'_>| {
                index == COMPACTED && b.producer_id() < 0 && found.iter().all(|f| f.base_offset() != b.base_offset())
            };
            let expected =
                model.batches.iter().map(|b| parse(b)).filter(|b| b.last_offset() >= model.start && !is_compacted(b));
            (model.start, model.end, model.assigned_at) == (log.log_start.0, log.log_end.0, log.assigned_at)
                && expected.map(|b| b.as_bytes()).eq(found.iter().map(RecordBatch::as_bytes))
        };
        // Empty logs can differ in their producers alone.
        let has_producers = |model: &&Model| {
            let all = model.batches.iter().map(|b| parse(b)).filter(|b| b.producer_id() >= 0);
            let mut last: BTreeMap<_, _> =
                all.map(|b| (b.producer_id(), (b.base_offset(), b.base_sequence()))).collect();
            log.producers
                .iter()
                .all(|(id, p)| last.remove(&id) == p.batches.back().map(|b| (b.base_offset.0, b.base_sequence)))
                && last.values().all(|(offset, _)| *offset < model.start)
        };
        let ranges: Vec<_> =
            states.iter().map(|(_, m)| (m.start..m.end, m.assigned_at, matches(&m), has_producers(&m))).collect();
        let model = states.iter().map(|(_, model)| model).filter(matches).find(has_producers);
        let model = model.unwrap_or_else(|| {
            panic!("partition {index}, {}..{}, is none of {ranges:?}: {:?}", log.log_start, log.log_end, log.segments)
        });
        for batch in &found {
            assert_eq!(
                log.epochs.epoch_at(Offset(batch.last_offset())),
                Some(LeaderEpoch(batch.partition_leader_epoch()))
            );
        }
        assert!(
            log.epochs.latest().map(|epoch| epoch.0) <= model.batches.last().map(|b| parse(b).partition_leader_epoch())
        );
        assert!(log.high_watermark_hint <= log.log_end);
        if let Lookup::Done(newest) =
            self.logs.lookup_timestamp(id, TimestampTarget::Max, Offset(model.end), &mut self.actions)
        {
            assert_eq!(newest.map(|record| record.timestamp_ms), found.last().map(RecordBatch::max_timestamp));
        }
        model.clone()
    }
}

struct Script {
    store: Store,
    random: Random,
    /// Each partition's last acknowledged state and the later ones. Those without an `AckPoint` await an event.
    states: [Vec<(Option<AckPoint>, Model)>; PARTITIONS],
    ids: [PartitionId; PARTITIONS],
    /// One in this many I/O boundaries is checked.
    stride: usize,
    coverage: BTreeSet<&'static str>,
}

impl Script {
    /// Returns the store after a power loss or kill, and sometimes an interrupted recovery or a change of the shard count.
    fn crash(&self, seed: u64) -> Store {
        let (mut random, now) = (Random::new(seed), self.store.now);
        let mut disk = if random.chance(75) { self.store.disk.restart(seed) } else { self.store.disk.kill(seed) };
        if random.chance(30) {
            let options = Store::options(now, 1 + random.below(2) as u32);
            let mut recovered = disk.clone();
            recover(&mut recovered, Store::config(), &options).unwrap();
            disk.cut_at(random.below(recovered.boundaries() as usize * 3 / 2) as u64);
            drop(recover(&mut disk, Store::config(), &options));
            disk = disk.restart(seed);
        }
        Store::start(disk, now)
    }

    fn step(&mut self) -> bool {
        let moved = self.store.step();
        for (states, id) in self.states.iter_mut().zip(self.ids) {
            if let Some(end) = self.store.truncated.remove(&id) {
                let (ack, model) = states.last_mut().unwrap();
                if end != Err(TruncateError::Cancelled) {
                    assert_eq!(end, Ok(Offset(model.end)));
                    *ack = Some(AckPoint::NOW);
                }
            }
            let acknowledged = states.iter().rposition(|(ack, _)| ack.is_some_and(|ack| self.store.logs.reached(ack)));
            states.drain(..acknowledged.unwrap());
        }
        let seed = self.random.next_u64();
        if moved && seed.is_multiple_of(self.stride as u64) {
            let mut store = self.crash(seed);
            (0..PARTITIONS).for_each(|index| drop(store.verify(index, &self.states[index])));
        }
        moved
    }

    /// Checks the store and continues the script from its state.
    fn resume(&mut self) {
        self.ids = std::array::from_fn(|index| self.store.id(index));
        self.states =
            std::array::from_fn(|index| vec![(Some(AckPoint::NOW), self.store.verify(index, &self.states[index]))]);
    }

    fn request(&mut self, index: usize, number: i64) {
        let Self { store, random, states, ids, coverage, .. } = self;
        let (id, states) = (ids[index], &mut states[index]);
        let (Some(_), mut model) = states.last().unwrap().clone() else { return };
        let log = store.logs.partition(id);
        let (epoch, mut config, durable_end) = (log.leader_epoch, log.config.clone(), log.durable_end);
        config.cleanup_policy.compact = index == COMPACTED;
        let near = model
            .batches
            .iter()
            .rev()
            .take([3, 20][random.below(2)])
            .map(|b| parse(b).base_offset())
            .collect::<Vec<_>>();
        let offset = near
            .get(random.below(near.len().max(1)))
            .map_or(0, |base| base + random.below(3) as i64 - 1)
            .max(model.start);
        let mut ack = None;
        match random.below(100) {
            0..10 if offset < model.end => {
                coverage.insert(match Offset(offset) {
                    offset if log.segments[log.segment_of(offset)].cleaned > 0 => "compacted segment",
                    offset if offset < log.flushed.segment => "sealed segment",
                    offset if offset < log.flushed.offset => "flushed blocks",
                    _ => "tail",
                });
                let removed =
                    model.batches.split_off(model.batches.partition_point(|b| parse(b).last_offset() < offset));
                model.end = removed.first().map_or(offset, |b| offset.min(parse(b).base_offset()));
                model.start = model.start.min(model.end);
                store.logs.truncate(id, Offset(offset), &mut store.actions).unwrap();
                store.logs.set_leader_epoch(id, LeaderEpoch(epoch.0 + 1));
            }
            10 => {
                coverage.insert("reset");
                let start = random.below(60) as i64;
                model = Model { start, end: start, batches: Vec::new(), ..model };
                store.logs.reset(id, Offset(start), &mut store.actions).unwrap();
            }
            11 => return self.recreate(index, number as u64),
            12..14 if offset <= durable_end.0 && offset > model.start => {
                let Some(point) = store.logs.try_begin_log_start(id, Offset(offset)) else { return };
                (model.start, ack) = (offset, Some(point));
            }
            14..24 => return drop(store.begin_read(id, Offset(offset))),
            _ if !store.logs.has_capacity(8_000) => return,
            choice => {
                let base = model.end
                    + match choice {
                        24 => 1 << 32,
                        25..35 => 3,
                        _ => 0,
                    };
                if choice == 24 {
                    // A checkpoint can include the new segment without its first batch.
                    states.push((None, Model { end: base, ..model.clone() }));
                }
                let producer = random.chance(60).then(|| random.below(4) as i64);
                let bytes = build(base, epoch, store.now.wall_ms + number, random.below(3_000), producer);
                store.logs.reconfigure(id, config);
                store.logs.set_high_watermark_hint(id, durable_end);
                ack = Some(store.logs.append_as_follower(store.now, id, &parse(&bytes)).unwrap().ack);
                model.end = parse(&bytes).next_offset();
                model.batches.push(bytes.into());
            }
        }
        states.push((ack, model));
    }

    /// Assigns a replica again, usually after dropping it.
    fn recreate(&mut self, index: usize, assigned_at: u64) {
        let id = self.ids[index];
        if self.random.chance(70) {
            self.coverage.insert("drop");
            let config = self.store.logs.partition(id).config.clone();
            self.store.logs.drop_replica(id, &mut self.store.actions).unwrap();
            self.states[index].push((None, Model::default()));
            while self.step() && self.store.logs.exists(id) {}
            self.ids[index] = self.store.logs.create(TOPIC, "t", index as i32, LeaderEpoch(0), config);
        }
        self.store.logs.assign_replica(self.ids[index], assigned_at, &mut self.store.actions).unwrap();
        self.states[index].push((None, Model { assigned_at, ..Model::default() }));
    }

    fn run(seed: u64, stride: usize) -> BTreeSet<&'static str> {
        println!("CORELOG_SEED={seed}");
        let store = Store::new(seed, [16 << 10, 1 << 20][seed as usize % 2]);
        let (ids, states) = (
            std::array::from_fn(|index| store.id(index)),
            std::array::from_fn(|_| vec![(Some(AckPoint::NOW), Model::default())]),
        );
        let mut script = Self { store, random: Random::new(seed), states, ids, stride, coverage: BTreeSet::new() };
        for number in 1..=500 {
            let index = script.random.below(PARTITIONS);
            script.request(index, number);
            script.store.now.monotonic = script.store.now.monotonic.saturating_add(Micros::from_millis(30));
            for _ in 0..script.random.below(30) {
                script.step();
            }
            match script.random.below(150) {
                0 => script.store = script.crash(number as u64),
                1 => {
                    script.store.logs.begin_stop();
                    while script.step() {}
                    assert!(script.store.logs.is_stopped());
                    script.store = script.crash(number as u64);
                }
                2..6 => {
                    while script.step() {}
                    assert!(script.states.iter().all(|states| states.len() == 1), "an operation is stuck");
                }
                _ => continue,
            }
            script.resume();
        }
        script.coverage
    }
}

#[test]
fn scripts_survive_power_loss() {
    let (count, stride) =
        env_number("CORELOG_SEEDS").map_or((by_tier(4, 8, 32), by_tier(97, 23, 7)), |count| (count, 1));
    if let Some(seed) = env_number("CORELOG_SEED") {
        return drop(Script::run(seed, stride));
    }
    let coverage: BTreeSet<_> = (0..count).flat_map(|seed| Script::run(seed, stride)).collect();
    assert!(count < 4 || coverage.len() == 6, "{coverage:?}");
}

/// Returns a store whose first partition has `count` batches of two records and about 20 kB.
fn filled(count: i64) -> (Store, PartitionId) {
    let mut store = Store::new(0, 4 << 20);
    let id = store.id(0);
    for number in 0..count {
        let bytes = build(2 * number, LeaderEpoch(0), store.now.wall_ms + number, 10_000, Some(number % 2));
        store.run_until_idle();
        store.logs.append_as_follower(store.now, id, &parse(&bytes)).unwrap();
    }
    store.run_until_idle();
    (store, id)
}

#[test]
fn large_segment_is_cut_after_transient_error() {
    let (mut store, id) = filled(100);
    store.logs.set_high_watermark_hint(id, Offset(50));
    store.logs.truncate(id, Offset(141), &mut store.actions).unwrap();
    store.disk.inject(Fault { on: StepKind::Write, path: "140.snapshot".to_owned(), skip: 0, times: 1, errno: ENOSPC });
    store.run_until_idle();
    assert!(store.truncated.is_empty());
    store.now.monotonic = store.now.monotonic.saturating_add(Micros::from_secs(1));
    store.run_until_idle();
    assert_eq!(store.truncated[&id], Ok(Offset(140)));
    assert_eq!(corelog_tests::sim::indexes::check(&store.disk), 2 * 69);
    let journals = store.disk.paths().into_iter().filter(|path| path.starts_with("shard-0/journal"));
    let parts = journals.flat_map(|path| inspect(&store.disk.bytes(&path).unwrap(), BLOCK));
    assert!(parts.map(|part| part.to_string()).any(|line| line.contains("Truncate") && line.contains("log end 140")));
    let mut store = Store::start(store.disk.restart(1), store.now);
    assert_eq!(store.logs.partition(id).high_watermark_hint, Offset(50));
    assert!(Some(store.read_all(id)) == store.disk.bytes("topics/t-0/00000000000000000000.log"));
}

#[test]
fn corrupt_prefix_fails_truncation_but_not_reset() {
    let (mut store, id) = filled(30);
    store.disk.corrupt("topics/t-0/00000000000000000000.log", |bytes| bytes[100] ^= 1);
    store.logs.truncate(id, Offset(4), &mut store.actions).unwrap();
    store.run_until_idle();
    assert_eq!(store.truncated[&id], Err(TruncateError::Unreadable(Offset(0), 0)));
    assert_eq!(store.logs.log_end_offset(id), Offset(60));
    store.logs.reset(id, Offset(4), &mut store.actions).unwrap();
    store.run_until_idle();
    assert_eq!(store.truncated[&id], Ok(Offset(4)));
    assert!(!store.disk.paths().iter().any(|path| path.ends_with(".log")));
}

#[test]
fn topic_deletion_cancels_truncation() {
    for steps in (0..110).step_by(by_tier(7, 3, 1)) {
        let (mut store, id) = filled(2);
        store.logs.truncate(id, Offset(2), &mut store.actions).unwrap();
        for _ in 0..steps {
            store.step();
        }
        store.logs.remove(id, &mut store.actions);
        store.logs.begin_stop();
        store.run_until_idle();
        assert!(store.logs.is_stopped() && store.truncated.contains_key(&id));
        assert!(!store.disk.paths().iter().any(|path| path.starts_with("topics/")));
    }
}

#[test]
fn invalid_requests_are_rejected() {
    let (Store { mut logs, now, mut actions, .. }, id) = filled(1);
    let batch = |base, epoch, size| build(base, LeaderEpoch(epoch), 1, size, None);
    let mut corrupt = batch(2, 0, 100);
    corrupt[100] ^= 1;
    for (bytes, error) in [
        (corrupt, FollowerAppendError::Checksum),
        (batch(1, 0, 1), FollowerAppendError::Offset),
        (batch(i64::MAX - 1, 0, 1), FollowerAppendError::Offset),
        (batch(2, -1, 1), FollowerAppendError::LeaderEpoch),
        (batch(2, 99, 1), FollowerAppendError::LeaderEpoch),
        (batch(2, 0, 128 << 10), FollowerAppendError::TooLarge),
    ] {
        assert_eq!(logs.append_as_follower(now, id, &parse(&bytes)), Err(error));
    }
    assert_eq!(logs.truncate(id, Offset(-1), &mut actions), Err(TruncateError::BelowLogStart));
    assert_eq!(logs.reset(id, Offset(-1), &mut actions), Err(TruncateError::OutOfRange));
    assert_eq!(logs.assign_replica(id, 0, &mut actions), Err(TruncateError::StaleAssignment));
    logs.drop_replica(id, &mut actions).unwrap();
    assert_eq!(logs.truncate(id, Offset(2), &mut actions), Err(TruncateError::InProgress));
}
