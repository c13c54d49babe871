//! Crashes during random scripts in which a follower defers write-back, at changing durability levels.
//!
//! A recovered log must be a prefix of the appended one, and include every batch that was acknowledged at a level that
//! survives the crash. The follower then fetches the lost batches again, or others with the same offsets. Meanwhile the log
//! is trimmed and truncated, the disk fills up and file descriptors run out.
//!
//! `CORELOG_SEEDS=n` runs n scripts and checks every I/O boundary.

mod cases;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

use corelog_base::io::ENOSPC;
use corelog_base::types::{Durability, LeaderEpoch, Micros, Offset};
use corelog_storage::{AckPoint, FollowerAppendError, Reserve, TimestampTarget, TruncateError};
use corelog_tests::harness::{by_tier, env_number};
use corelog_tests::sim::disk::{Fault, FaultDisk, StepKind};
use corelog_tests::sim::random::Random;

use super::store::{BACKLOG_COVERAGE, CAPACITY, Store, build, parse};

const PARTITIONS: usize = 2;
const EMFILE: i32 = 24;

/// The guarantee that an acknowledgement gives.
#[derive(Clone, Copy)]
enum Guarantee {
    Records { end: i64, level: Durability },
    LogStart(i64),
}

/// The bounds within which a log must recover.
#[derive(Clone, Default)]
struct Model {
    /// The leader's log from offset 0. After a crash, it is ahead of the follower's.
    batches: Vec<Rc<[u8]>>,
    pending: VecDeque<(AckPoint, Guarantee)>,
    appended_end: i64,
    written_end: i64,
    synced_end: i64,
    requested_start: i64,
    synced_start: i64,
    /// The producer state reflects all batches from this offset on.
    producers_from: i64,
}

impl Model {
    /// Returns the number of batches below `offset`.
    fn count_below(&self, offset: i64) -> usize {
        self.batches.partition_point(|batch| parse(batch).base_offset() < offset)
    }

    fn acknowledge(&mut self, guarantee: Guarantee) {
        match guarantee {
            Guarantee::Records { end, level: Durability::Fsync } => self.synced_end = end,
            Guarantee::Records { end, level: Durability::Write } => self.written_end = end,
            Guarantee::Records { level: Durability::Memory, .. } => {}
            Guarantee::LogStart(offset) => self.synced_start = offset,
        }
    }

    /// Checks the offsets of a recovered log. They must survive any further crash.
    fn recover(&mut self, store: &Store, index: usize, is_killed: bool) {
        let log = store.logs.partition(store.id(index));
        let start = log.log_start().0;
        let end = log.log_end().0;
        let starts = self.synced_start..=self.requested_start;
        let ends = if is_killed { self.written_end.max(self.synced_end) } else { self.synced_end }..=self.appended_end;
        assert!(starts.contains(&start) && ends.contains(&end), "log {index}: {start}..{end}, {starts:?}, {ends:?}");

        // The log may have lost unsynced batches below its start offset.
        if start == end && end > *ends.start() {
            self.producers_from = end;
        }
        self.pending.clear();
        self.synced_start = start;
        self.requested_start = start;
        self.synced_end = end;
        self.written_end = end;
        self.appended_end = end;
    }

    /// Checks the batches, a timestamp lookup and the producer state of a recovered log.
    fn verify(&self, store: &mut Store, index: usize) {
        let id = store.id(index);
        let appended = &self.batches[..self.count_below(self.appended_end)];
        let live = &appended[self.count_below(self.synced_start)..];
        assert!(store.read_all(id) == live.concat(), "log {index} differs");

        if let Some(middle) = live.get(live.len() / 2) {
            let timestamp = parse(middle).max_timestamp();
            let first = live.iter().map(|batch| parse(batch)).find(|batch| batch.max_timestamp() >= timestamp);
            let found = store.lookup(id, TimestampTarget::At(timestamp), Offset(self.appended_end));
            assert_eq!(found, first.map(|batch| (batch.base_offset(), batch.max_timestamp())), "log {index}");
        }

        let known = appended[self.count_below(self.producers_from)..].iter().map(|batch| parse(batch));
        let newest: BTreeMap<_, _> = known.map(|batch| (batch.producer_id(), batch.base_offset())).collect();
        for (&producer, &offset) in newest.range(0..) {
            let state = store.logs.partition(id).producers().get(producer);
            let found = state.and_then(|state| state.batches.back()).map(|batch| batch.base_offset.0);
            assert_eq!(found, Some(offset), "log {index}, producer {producer}");
        }
    }
}

type Models = [Model; PARTITIONS];

struct Script {
    store: Store,
    models: Models,
    random: Random,
    /// Each partition's durability level, and whether it has `flush.messages=1`.
    settings: [(Durability, bool); PARTITIONS],
    /// One in this many I/O boundaries is checked.
    stride: u64,
    coverage: BTreeSet<&'static str>,
}

/// Returns the disk without its newest checkpoint.
fn without_newer_checkpoint(mut disk: FaultDisk) -> Option<FaultDisk> {
    let generation = |path: &String| Some(u64::from_le_bytes(disk.bytes(path)?.get(16..24)?.try_into().ok()?));
    let newer = disk.paths().into_iter().filter(|path| path.contains("/checkpoint-")).max_by_key(generation)?;
    disk.erase(&newer);
    Some(disk)
}

/// Returns the store after a kill or a power loss, and updates the models.
fn crash(store: &Store, models: &mut Models, seed: u64) -> Store {
    let is_killed = seed % 4 == 3;
    let store = if is_killed { store.reopen(store.disk.kill(seed)).unwrap() } else { store.crash(seed) };
    for (index, model) in models.iter_mut().enumerate() {
        model.recover(&store, index, is_killed);
    }
    store
}

impl Script {
    fn step(&mut self) -> bool {
        let moved = self.store.step();
        for model in &mut self.models {
            while let Some((_, guarantee)) = model.pending.pop_front_if(|(ack, _)| self.store.logs.reached(*ack)) {
                model.acknowledge(guarantee);
            }
        }

        let seed = self.random.next_u64();
        if moved && seed.is_multiple_of(self.stride) {
            self.check_crash(&mut Random::new(seed));
        }
        moved
    }

    /// Crashes a copy of the store.
    fn check_crash(&mut self, random: &mut Random) {
        if random.chance(15) {
            self.check_older_checkpoint(random.next_u64());
        }

        let mut models = self.models.clone();
        let mut store = crash(&self.store, &mut models, random.next_u64());
        if random.chance(15) {
            let steps_max = *random.one_of(&[4, 40]);
            for _ in 0..random.below(steps_max) {
                store.step();
            }
            store = crash(&store, &mut models, random.next_u64());
        }
        for (index, model) in models.iter().enumerate() {
            model.verify(&mut store, index);
        }
        self.coverage.extend(store.backlog_coverage());
        self.coverage.extend(self.store.backlog_coverage());
    }

    /// Checks that recovery from the older checkpoint loses nothing, unless it lacks the journal files.
    fn check_older_checkpoint(&mut self, seed: u64) {
        let Some(disk) = without_newer_checkpoint(self.store.disk.restart(seed)) else { return };
        match self.store.reopen(disk) {
            Ok(mut store) => {
                self.coverage.insert("older checkpoint");
                for (index, mut model) in self.models.clone().into_iter().enumerate() {
                    model.recover(&store, index, false);
                    model.verify(&mut store, index);
                }
            }
            Err(error) => assert!(!error.message.contains("topics/"), "{}", error.message),
        }
    }

    fn append(&mut self, index: usize) {
        let Self { store, random, coverage, .. } = self;
        let model = &mut self.models[index];
        let id = store.id(index);
        if !store.logs.has_capacity(50_000) {
            return;
        }

        let next = model.count_below(model.appended_end);
        if next < model.batches.len() && random.chance(85) {
            coverage.insert("same batch again");
        } else {
            let size_max = *random.one_of(&[300, 300, 3_000, 3_000, 12_000, 24_000]);
            let producer = random.chance(60).then(|| random.below(6) as i64);
            let timestamp = store.now.wall_ms + 20 * model.appended_end + random.below(1_000) as i64;
            let bytes = build(model.appended_end, LeaderEpoch(0), timestamp, random.below(size_max), producer);
            model.batches.truncate(next);
            model.batches.push(bytes.into());
        }

        // The check above also passes if a batch of that size would be refused for lack of disk space.
        if !store.logs.has_capacity(model.batches[next].len()) {
            return;
        }

        let (durability, is_flushed) = self.settings[index];
        let level = if is_flushed { Durability::Fsync } else { durability };
        let log = store.logs.partition(id);
        let mut config = log.config().clone();
        config.durability = durability;
        config.flush_messages = if is_flushed { 1 } else { u64::MAX };
        store.logs.reconfigure(id, config);

        let batch = parse(&model.batches[next]);
        let is_fragmented = batch.size() as u64 > store.config.journal.file_bytes / 4;
        let ack = match store.logs.append_as_follower(store.now, id, &batch, Reserve::Denied) {
            // The journal could not grow for it. The follower fetches it again.
            Err(FollowerAppendError::DiskFull) if is_fragmented && store.disk.counts().contains_key("no space") => {
                return;
            }
            result => result.unwrap().ack,
        };
        if is_fragmented {
            coverage.insert("fragments");
        }
        model.appended_end = batch.next_offset();
        model.pending.push_back((ack, Guarantee::Records { end: model.appended_end, level }));
    }

    /// Returns a batch boundary at or shortly before `end`, and not below the log start offset.
    fn offset_near(&mut self, index: usize, end: i64) -> i64 {
        let model = &self.models[index];
        let count = model.count_below(end).saturating_sub(self.random.below(4));
        model.batches[..count].last().map_or(0, |batch| parse(batch).next_offset()).max(model.requested_start)
    }

    fn trim(&mut self, index: usize) {
        let id = self.store.id(index);
        let offset = self.offset_near(index, self.store.logs.durable_end_offset(id).0);
        if let Some(ack) = self.store.logs.try_begin_log_start(id, Offset(offset)) {
            self.models[index].requested_start = offset;
            self.models[index].pending.push_back((ack, Guarantee::LogStart(offset)));
        }
    }

    fn truncate(&mut self, index: usize) {
        let id = self.store.id(index);
        let offset = self.offset_near(index, self.models[index].appended_end);
        let model = &mut self.models[index];
        if offset == model.appended_end {
            return;
        }
        model.pending.clear();
        model.synced_end = model.synced_end.min(offset);
        model.written_end = model.written_end.min(offset);
        model.producers_from = model.requested_start;

        self.store.logs.truncate(id, Offset(offset), &mut self.store.actions).unwrap();
        self.heal_until(|store| !store.truncated.is_empty());
        let result = self.store.truncated.remove(&id).unwrap();
        if result != Err(TruncateError::DiskFull) {
            assert_eq!(result, Ok(Offset(offset)));
            self.models[index].appended_end = offset;
            self.models[index].synced_end = offset;
        }
    }

    /// Ends the faults and runs the store until `is_done`.
    fn heal_until(&mut self, is_done: impl Fn(&Store) -> bool) {
        self.store.disk.heal();
        self.store.disk.set_capacity(CAPACITY);
        let deadline = self.store.now.monotonic + Micros::from_secs(30);
        while !is_done(&self.store) {
            if !self.step() {
                self.store.now.monotonic += Micros::from_millis(500);
                assert!(self.store.now.monotonic < deadline, "the store is stuck");
            }
        }
    }

    /// Stops the store, which makes everything durable.
    fn stop(&mut self) {
        self.store.logs.begin_stop();
        self.heal_until(|store| store.logs.is_stopped());
        self.store.check_indexes();
        if self.store.logs.stats().backlog_bytes > 0 {
            self.coverage.insert("shutdown with a backlog");
        }
        for model in &mut self.models {
            model.synced_end = model.appended_end;
        }
        self.restart();
    }

    /// Waits until the background work is done, which includes the retirement of journal files.
    fn idle(&mut self) {
        for _ in 0..11 {
            while self.step() {}
            self.store.now.monotonic += Micros::from_secs(1);
        }
    }

    fn restart(&mut self) {
        self.store = crash(&self.store, &mut self.models, self.random.next_u64());
    }

    fn act(&mut self) {
        let index = self.random.below(PARTITIONS);
        let disk = &mut self.store.disk;
        match self.random.below(200) {
            0 => self.stop(),
            1..7 => self.restart(),
            7..10 => self.truncate(index),
            10..24 => self.trim(index),
            24..36 => {
                let levels = [Durability::Fsync, Durability::Write, Durability::Write, Durability::Memory];
                self.settings[index] = (*self.random.one_of(&levels), self.random.chance(25));
            }
            36..38 => disk.set_capacity(disk.total_bytes() - disk.free_bytes()),
            38..58 => disk.set_capacity(CAPACITY),
            58..61 => {
                let (on, errno) = *self.random.one_of(&[(StepKind::Open, EMFILE), (StepKind::Write, ENOSPC)]);
                disk.inject(Fault { on, path: ".log".to_owned(), skip: 0, times: 1, errno });
            }
            61 => self.idle(),
            62..85 => (0..PARTITIONS).for_each(|index| self.append(index)),
            _ => (0..=self.random.below(3)).for_each(|_| self.append(index)),
        }
    }

    fn run(seed: u64, stride: u64) -> BTreeSet<&'static str> {
        println!("CORELOG_SEED={seed}");
        let mut script = Self {
            store: Store::with_backlog(seed, [96 << 10, 512 << 10][seed as usize % 2]),
            models: Models::default(),
            random: Random::new(seed),
            settings: [(Durability::Fsync, false), (Durability::Write, false)],
            stride,
            coverage: BTreeSet::new(),
        };
        for _ in 0..400 {
            script.act();
            script.store.now.monotonic += Micros::from_millis(60);
            let steps_max = *script.random.one_of(&[3, 30, 30]);
            for _ in 0..script.random.below(steps_max) {
                script.step();
            }
        }
        script.stop();
        script.coverage.extend(script.store.disk.counts().contains_key("no space").then_some("full disk"));
        script.coverage
    }
}

#[test]
fn scripts_survive_crashes() {
    let (count, stride) =
        env_number("CORELOG_SEEDS").map_or((by_tier(3, 8, 48), by_tier(37, 17, 3)), |count| (count, 1));
    if let Some(seed) = env_number("CORELOG_SEED") {
        return drop(Script::run(seed, stride));
    }
    let coverage: BTreeSet<_> = (0..count).flat_map(|seed| Script::run(seed, stride)).collect();
    assert!(BACKLOG_COVERAGE.iter().all(|label| coverage.contains(label)), "{coverage:?}");
    assert!(count < 3 || coverage.len() == 5 + BACKLOG_COVERAGE.len(), "{coverage:?}");
}

/// In this script, the older checkpoint names a file of the backlog that was since retired and prepared again.
#[test]
#[ignore = "full tier"]
fn an_emptied_journal_file_is_not_taken_for_one_with_a_corrupt_header() {
    assert!(Script::run(12, 3).contains("older checkpoint"));
}
