//! Power loss during random scripts that append as a follower, truncate, reset, drop and re-create replicas.
//!
//! The scripts drive the log store directly, with write-back, reads, compaction and, in some, moves running.
//! A recovered log must equal
//! its last acknowledged state or a later one, even where the metadata does not assign the replica to this node.
//! `CORELOG_SEEDS=n` runs n scripts and checks every I/O boundary.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use corelog_base::io::ENOSPC;
use corelog_base::types::{LeaderEpoch, Micros, Offset};
use corelog_storage::journal::inspect::inspect;
use corelog_storage::{AckPoint, FollowerAppendError, PartitionId, Reserve, TimestampTarget, TruncateError};
use corelog_tests::harness::{by_tier, env_number};
use corelog_tests::sim::disk::{Fault, StepKind};
use corelog_tests::sim::random::Random;
use corelog_wire::record_batch::{RecordBatch, batches};

use super::model::BLOCK;
use super::store::{BACKLOG_COVERAGE, PARTITIONS, Store, TOPIC, build, filled, parse};

const COMPACTED: usize = 2;

/// A state of a log. It also lists the batches below the log start, which determine the producer state.
#[derive(Clone, Default)]
struct Model {
    start: i64,
    end: i64,
    assigned_at: u64,
    batches: Vec<Rc<[u8]>>,
}

impl Store {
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
            (model.start, model.end, model.assigned_at) == (log.log_start().0, log.log_end().0, log.assigned_at())
                && expected.map(|b| b.as_bytes()).eq(found.iter().map(RecordBatch::as_bytes))
        };
        // Empty logs can differ in their producers alone.
        let has_producers = |model: &&Model| {
            let all = model.batches.iter().map(|b| parse(b)).filter(|b| b.producer_id() >= 0);
            let mut last: BTreeMap<_, _> =
                all.map(|b| (b.producer_id(), (b.base_offset(), b.base_sequence()))).collect();
            log.producers()
                .iter()
                .all(|(id, p)| last.remove(&id) == p.batches.back().map(|b| (b.base_offset.0, b.base_sequence)))
                && last.values().all(|(offset, _)| *offset < model.start)
        };
        let ranges: Vec<_> =
            states.iter().map(|(_, m)| (m.start..m.end, m.assigned_at, matches(&m), has_producers(&m))).collect();
        let model = states.iter().map(|(_, model)| model).filter(matches).find(has_producers);
        let model = model.unwrap_or_else(|| {
            panic!(
                "partition {index}, {}..{}, is none of {ranges:?}: {:?}",
                log.log_start(),
                log.log_end(),
                log.segments()
            )
        });
        for batch in &found {
            assert_eq!(
                log.epochs().epoch_at(Offset(batch.last_offset())),
                Some(LeaderEpoch(batch.partition_leader_epoch()))
            );
        }
        assert!(
            log.epochs().latest().map(|epoch| epoch.0)
                <= model.batches.last().map(|b| parse(b).partition_leader_epoch())
        );
        assert!(log.high_watermark_hint() <= log.log_end());
        let newest = self.lookup(id, TimestampTarget::Max, Offset(model.end));
        assert_eq!(newest.map(|(_, timestamp)| timestamp), found.last().map(RecordBatch::max_timestamp));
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
    /// Upper bound on the size of a record.
    size_max: usize,
    coverage: BTreeSet<&'static str>,
}

impl Script {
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
            let mut store = self.store.crash(seed);
            (0..PARTITIONS).for_each(|index| drop(store.verify(index, &self.states[index])));
            self.coverage.extend(store.backlog_coverage());
            self.coverage.extend(self.store.backlog_coverage());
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
        let id = ids[index];
        let states = &mut states[index];
        let (Some(_), mut model) = states.last().unwrap().clone() else { return };
        let log = store.logs.partition(id);
        let epoch = log.leader_epoch();
        let mut config = log.config().clone();
        let durable_end = log.durable_end();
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
                    offset if log.segments()[log.segment_of(offset)].cleaned > 0 => "compacted segment",
                    offset if offset < log.flushed().segment => "sealed segment",
                    offset if offset < log.flushed().offset => "flushed blocks",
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
                model.start = offset;
                ack = Some(point);
            }
            14..24 => return drop(store.begin_read(id, Offset(offset))),
            _ if !store.logs.has_capacity(2 * self.size_max + 2_000) => return,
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
                let bytes = build(base, epoch, store.now.wall_ms + number, random.below(self.size_max), producer);
                store.logs.reconfigure(id, config);
                store.logs.set_high_watermark_hint(id, durable_end);
                ack = Some(store.logs.append_as_follower(store.now, id, &parse(&bytes), Reserve::Denied).unwrap().ack);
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
            let config = self.store.logs.partition(id).config().clone();
            self.store.logs.drop_replica(id, &mut self.store.actions).unwrap();
            self.states[index].push((None, Model::default()));
            while self.step() && self.store.logs.exists(id) {}
            self.ids[index] = self.store.logs.create(TOPIC, "t", index as i32, LeaderEpoch(0), config);
        }
        self.store.logs.assign_replica(self.ids[index], assigned_at, &mut self.store.actions).unwrap();
        self.states[index].push((None, Model { assigned_at, ..Model::default() }));
    }

    fn run(seed: u64, stride: usize, has_backlog: bool) -> BTreeSet<&'static str> {
        let (store, size_max) = match has_backlog {
            true => (Store::with_backlog(seed, [64 << 10, 1 << 20][seed as usize % 2]), 14_000),
            false => (Store::new(seed, [16 << 10, 1 << 20][seed as usize % 2]), 3_000),
        };
        Self::run_on(store, size_max, seed, stride)
    }

    fn run_on(store: Store, size_max: usize, seed: u64, stride: usize) -> BTreeSet<&'static str> {
        println!("CORELOG_SEED={seed}");
        let ids = std::array::from_fn(|index| store.id(index));
        let states = std::array::from_fn(|_| vec![(Some(AckPoint::NOW), Model::default())]);
        let mut script =
            Self { store, random: Random::new(seed), states, ids, stride, size_max, coverage: BTreeSet::new() };
        for number in 1..=500 {
            let index = script.random.below(PARTITIONS);
            script.request(index, number);
            if script.store.config.log_dirs.count() > 1 && script.random.chance(8) {
                let log_dir = script.random.below(3) as u8;
                script.store.logs.move_replica(script.ids[index], log_dir);
            }
            script.store.now.monotonic = script.store.now.monotonic.saturating_add(Micros::from_millis(30));
            for _ in 0..script.random.below(30) {
                script.step();
            }
            match script.random.below(150) {
                0 => script.store = script.store.crash(number as u64),
                1 => {
                    script.store.logs.begin_stop();
                    while script.step() {}
                    assert!(script.store.logs.is_stopped());
                    script.store = script.store.crash(number as u64);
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
        return drop(Script::run(seed, stride, false));
    }
    let coverage: BTreeSet<_> = (0..count).flat_map(|seed| Script::run(seed, stride, false)).collect();
    assert!(count < 4 || coverage.len() == 6, "{coverage:?}");
}

#[test]
fn scripts_with_backlog_survive_power_loss() {
    let (count, stride) =
        env_number("CORELOG_SEEDS").map_or((by_tier(2, 4, 32), by_tier(61, 23, 7)), |count| (count, 1));
    if let Some(seed) = env_number("CORELOG_SEED") {
        return drop(Script::run(seed, stride, true));
    }
    let coverage: BTreeSet<_> = (0..count).flat_map(|seed| Script::run(seed, stride, true)).collect();
    assert!(BACKLOG_COVERAGE.iter().all(|label| coverage.contains(label)), "{coverage:?}");
    assert!(count < 4 || coverage.len() == 6 + BACKLOG_COVERAGE.len(), "{coverage:?}");
}

#[test]
fn scripts_with_moves_survive_power_loss() {
    let (count, stride) =
        env_number("CORELOG_SEEDS").map_or((by_tier(2, 4, 32), by_tier(97, 47, 7)), |count| (count, 11));
    for seed in env_number("CORELOG_SEED").map_or(0..count, |seed| seed..seed + 1) {
        let size_max = [3_000, 14_000][seed as usize % 2];
        let coverage = Script::run_on(Store::with_log_dirs(seed, 32 << 10), size_max, seed, stride);
        assert!(seed % 2 == 0 || coverage.contains("backlog written"), "{coverage:?}");
    }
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
    assert_eq!(store.logs.partition(id).high_watermark_hint(), Offset(50));
    assert!(Some(store.read_all(id)) == store.disk.bytes("topics/t-0/00000000000000000000.log"));
}

#[test]
fn corrupt_prefix_fails_truncation_but_not_reset() {
    let (mut store, id) = filled(30);
    store.disk.corrupt("topics/t-0/00000000000000000000.log", |bytes| bytes[100] ^= 1);
    store.logs.truncate(id, Offset(4), &mut store.actions).unwrap();
    store.run_until_idle();
    assert_eq!(store.truncated[&id], Err(TruncateError::Unreadable(Offset(0), 0)));
    assert_eq!((store.logs.log_end_offset(id), &store.corrupt[..]), (Offset(60), &[id][..]));
    store.logs.reset(id, Offset(4), &mut store.actions).unwrap();
    store.run_until_idle();
    assert_eq!(store.truncated[&id], Ok(Offset(4)));
    assert!(!store.disk.paths().iter().any(|path| path.ends_with(".log")));
}

#[test]
fn full_disk_fails_truncation_but_not_reset() {
    let (mut store, id) = filled(2);
    store.disk.inject(Fault { on: StepKind::Write, path: ".log".to_owned(), skip: 0, times: u32::MAX, errno: ENOSPC });
    store.logs.truncate(id, Offset(2), &mut store.actions).unwrap();
    store.run_until_idle();
    assert_eq!((store.truncated[&id], store.logs.log_end_offset(id)), (Err(TruncateError::DiskFull), Offset(4)));
    assert_eq!(store.corrupt, []);
    store.logs.reset(id, Offset(9), &mut store.actions).unwrap();
    store.run_until_idle();
    assert_eq!(store.truncated[&id], Ok(Offset(9)));
}

#[test]
fn truncation_of_deleted_topic_spares_its_successor() {
    // With 2 batches the truncation creates the directory; with 30 it exists.
    for (count, steps) in [2, 30].into_iter().flat_map(|n| (0..110).step_by(by_tier(13, 5, 1)).map(move |s| (n, s))) {
        let (mut store, old) = filled(count);
        store.logs.truncate(old, Offset(2), &mut store.actions).unwrap();
        for _ in 0..steps {
            store.step();
        }
        let config = store.logs.partition(old).config().clone();
        store.logs.remove(old, &mut store.actions);
        let new = store.logs.create(corelog_wire::ids::TopicId([9; 16]), "t", 0, LeaderEpoch(0), config);
        let bytes = build(0, LeaderEpoch(0), store.now.wall_ms, 9_000, None);
        store.logs.append_as_follower(store.now, new, &parse(&bytes), Reserve::Denied).unwrap();
        store.run_until_idle();
        store.logs.begin_stop();
        store.run_until_idle();
        assert!(store.logs.is_stopped() && store.truncated.contains_key(&old));
        let segments: Vec<_> = store.disk.paths().into_iter().filter(|path| path.ends_with(".log")).collect();
        assert_eq!(segments, ["topics/t-0/00000000000000000000.log"], "{count} batches, {steps} steps");
        assert!(store.disk.bytes(&segments[0]) == Some(bytes), "{count} batches, {steps} steps");
    }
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
        (batch(2, 0, 100 << 20), FollowerAppendError::TooLarge),
    ] {
        assert_eq!(logs.append_as_follower(now, id, &parse(&bytes), Reserve::Denied), Err(error));
    }
    assert_eq!(logs.truncate(id, Offset(-1), &mut actions), Err(TruncateError::BelowLogStart));
    assert_eq!(logs.reset(id, Offset(-1), &mut actions), Err(TruncateError::OutOfRange));
    assert_eq!(logs.assign_replica(id, 0, &mut actions), Err(TruncateError::StaleAssignment));
    logs.drop_replica(id, &mut actions).unwrap();
    assert_eq!(logs.truncate(id, Offset(2), &mut actions), Err(TruncateError::InProgress));
}
