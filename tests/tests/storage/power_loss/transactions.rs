//! Power loss during random scripts of interleaved transactions, with truncation, log start changes, producer expiration
//! and compaction. After each recovery, the last stable offset, the aborted transactions and the committed records must
//! equal those of the last acknowledged state or a later one.
//!
//! `CORELOG_SEEDS=n` runs n scripts and checks every I/O boundary.

use std::collections::{BTreeMap, BTreeSet};

use corelog_base::config::Ratio;
use corelog_base::types::{LeaderEpoch, Micros, Offset};
use corelog_storage::{AbortedTransaction, AckPoint, PartitionId, Reserve};
use corelog_tests::harness::{by_tier, env_number};
use corelog_tests::sim::random::Random;
use corelog_wire::record_batch::{
    BatchBuilder, ControlRecord, ControlType, NewRecord, batches, end_transaction_marker,
};

use super::store::{BACKLOG_COVERAGE, Store, parse};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    /// The high watermark is the durable end, and any offset may be truncated, as after an unclean election.
    Unclean,
    /// The high watermark lags, and only offsets above it are truncated.
    Replicated,
    /// Likewise, with compaction.
    Compacted,
}

/// A batch of one record.
#[derive(Clone, Copy, Debug)]
enum Entry {
    Record { producer: Option<i64>, key: i64 },
    Marker { producer: i64, is_commit: bool },
}

#[derive(Clone, Copy, Debug)]
struct Transaction {
    producer: i64,
    first: i64,
    /// The marker's offset, and whether it commits.
    end: Option<(i64, bool)>,
}

/// A state of the log. An entry's index is its offset.
#[derive(Clone, Default)]
struct Model {
    start: i64,
    entries: Vec<Entry>,
    /// Distinguishes the states of one length before and after a truncation.
    leader_epochs: Vec<i32>,
}

impl Model {
    fn end(&self) -> i64 {
        self.entries.len() as i64
    }

    /// Returns the transactions, and the offset and key of each record that is not aborted.
    fn evaluate(&self) -> (Vec<Transaction>, BTreeMap<i64, i64>) {
        let mut all = Vec::new();
        let mut records = BTreeMap::new();
        let mut open: BTreeMap<i64, Vec<i64>> = BTreeMap::new();
        for (offset, entry) in (0..).zip(&self.entries) {
            match *entry {
                Entry::Record { producer, key } => {
                    records.insert(offset, key);
                    producer.into_iter().for_each(|producer| open.entry(producer).or_default().push(offset));
                }
                Entry::Marker { producer, is_commit } => {
                    let Some(offsets) = open.remove(&producer) else { continue };
                    all.push(Transaction { producer, first: offsets[0], end: Some((offset, is_commit)) });
                    records.retain(|offset, _| is_commit || !offsets.contains(offset));
                }
            }
        }
        all.extend(open.into_iter().map(|(producer, offsets)| Transaction { producer, first: offsets[0], end: None }));
        (all, records)
    }
}

/// Returns the offsets of the records that a consumer delivers from one fetch.
fn deliver(bytes: &[u8], aborted: &[AbortedTransaction]) -> Vec<i64> {
    let mut ahead = aborted.to_vec();
    let mut aborting = BTreeSet::new();
    let mut offsets = Vec::new();
    for batch in batches(bytes).map(Result::unwrap) {
        aborting.extend(ahead.extract_if(.., |it| it.first_offset.0 <= batch.last_offset()).map(|it| it.producer_id));
        for record in batch.records(batch.payload()).map(Result::unwrap) {
            if !batch.attributes().is_control() {
                offsets.extend((!aborting.contains(&batch.producer_id())).then_some(record.offset));
            } else if ControlRecord::parse(&record).unwrap().control_type == ControlType::Abort {
                aborting.remove(&batch.producer_id());
            }
        }
    }
    offsets
}

struct Script {
    store: Store,
    id: PartitionId,
    mode: Mode,
    random: Random,
    /// The last acknowledged state and the later ones. One without an `AckPoint` awaits its truncation.
    states: Vec<(Option<AckPoint>, Model)>,
    /// One in this many I/O boundaries is checked.
    stride: usize,
    /// Upper bound on the size of a record.
    size_max: usize,
    coverage: BTreeSet<&'static str>,
}

impl Script {
    /// Asserts that `store` is in one of the states, and returns that state.
    fn verify(&self, store: &mut Store, high_watermark: Offset) -> Model {
        let id = store.id(0);
        store.committed = high_watermark;
        let log = store.logs.partition(id);
        let is_current = |model: &&Model| {
            (model.start, model.end()) == (log.log_start().0, log.log_end().0)
                && (model.start == model.end()
                    || model.leader_epochs.last().copied() == log.epochs().latest().map(|it| it.0))
        };
        let Some(model) = self.states.iter().map(|(_, model)| model).rfind(is_current) else {
            let ranges: Vec<_> = self.states.iter().map(|(_, model)| model.start..model.end()).collect();
            panic!("{}..{} is none of {ranges:?}: {:?}", log.log_start(), log.log_end(), store.recovery_events);
        };
        let (transactions, records) = model.evaluate();
        let stable_end = |end: i64| {
            let unstable = transactions.iter().filter(|it| it.end.is_none_or(|(marker, _)| marker >= end));
            unstable.map(|it| it.first.max(model.start)).fold(end, i64::min)
        };
        // Only an unclean truncation can lose the start of a transaction, and only if that was deleted.
        let is_exact = |first: i64| self.mode != Mode::Unclean || first >= model.start;
        for end in high_watermark.0.min(model.end())..=model.end() {
            let found = log.last_stable_offset(Offset(end)).0;
            let expected = stable_end(end);
            let is_known = transactions.iter().all(|it| it.end.is_some() || is_exact(it.first));
            assert!(found == expected || !is_known && found > expected, "{found} at {end}: {transactions:?}");
        }
        for open in transactions.iter().filter(|it| it.end.is_none() && is_exact(it.first)) {
            let first = log.producers().get(open.producer).and_then(|producer| producer.transaction_first_offset);
            assert_eq!(first, Some(Offset(open.first)));
        }
        let mut from = model.start;
        let end = stable_end(model.end());
        let mut delivered = Vec::new();
        while from < end {
            let (bytes, aborted) = store.read_committed(id, Offset(from), Offset(end));
            let Some(last) = batches(&bytes).last() else { break };
            let next = last.unwrap().next_offset();
            let overlaps = |it: &&Transaction| it.first < next && it.end.is_some_and(|end| !end.1 && end.0 >= from);
            let expected = transactions.iter().filter(overlaps).map(|it| (it.producer, it.first, it.end.unwrap().0));
            let expected: Vec<_> = expected.collect();
            let found: Vec<_> =
                aborted.iter().map(|it| (it.producer_id, it.first_offset.0, it.last_offset.0)).collect();
            match self.mode {
                Mode::Compacted => assert!(found.iter().all(|it| expected.contains(it)), "{found:?} {expected:?}"),
                _ if expected.iter().all(|it| is_exact(it.1)) => assert_eq!(found, expected, "from {from}"),
                _ => {}
            }
            delivered.extend(deliver(&bytes, &aborted));
            from = next;
        }
        // Compaction may remove a record only for a later one of its key that is committed.
        let newest: BTreeMap<i64, i64> = records.range(..end).map(|(offset, key)| (*key, *offset)).collect();
        let is_retained = |(offset, key): &(&i64, &i64)| {
            self.mode != Mode::Compacted || newest[*key] == **offset || delivered.contains(offset)
        };
        let expected: Vec<i64> = records.range(model.start..end).filter(is_retained).map(|it| *it.0).collect();
        assert_eq!(delivered, expected);
        model.clone()
    }

    fn step(&mut self) -> bool {
        let moved = self.store.step();
        if let Some(Ok(_)) = self.store.truncated.remove(&self.id) {
            self.states.last_mut().unwrap().0 = Some(AckPoint::NOW);
        }
        let is_reached = |(ack, _): &(Option<AckPoint>, Model)| ack.is_some_and(|ack| self.store.logs.reached(ack));
        self.states.drain(..self.states.iter().rposition(is_reached).unwrap());
        let seed = self.random.next_u64();
        if moved && seed.is_multiple_of(self.stride as u64) {
            let mut store = self.store.crash(seed);
            self.verify(&mut store, self.store.committed);
            self.coverage.extend(store.backlog_coverage());
            self.coverage.extend(self.store.backlog_coverage());
        }
        moved
    }

    /// Checks `store` and continues the script with it.
    fn resume(&mut self, mut store: Store) {
        let model = self.verify(&mut store, self.store.committed);
        self.id = store.id(0);
        let log = store.logs.partition(self.id);
        self.coverage
            .extend(log.segments().iter().any(|it| it.cleaned > 0 && it.aborted.count > 0).then_some("compacted"));
        let mut config = log.config().clone();
        config.cleanup_policy.compact = self.mode == Mode::Compacted;
        config.delete_retention_ms = 0;
        config.min_cleanable_dirty_ratio = Ratio::new(0.05);
        store.logs.reconfigure(self.id, config);
        store.logs.set_replicated_end(self.id, store.committed);
        store.logs.set_producer_expiration(if self.random.chance(50) { 0 } else { u64::MAX });
        self.store = store;
        self.states = vec![(Some(AckPoint::NOW), model)];
    }

    fn request(&mut self) {
        let Self { store, id, mode, random, states, coverage, .. } = self;
        let (Some(_), mut model) = states.last().unwrap().clone() else { return };
        let id = *id;
        let log = store.logs.partition(id);
        let epoch = log.leader_epoch();
        let high_watermark = log.durable_end().min(store.committed);
        let lowest = if *mode == Mode::Unclean { model.start } else { store.committed.0 };
        let back = [3, 30][random.below(2)];
        let offset = (model.end() - 1 - random.below(back) as i64).max(lowest);
        let ack = match random.below(100) {
            0..4 if offset < model.end() => {
                let is_marker = |entry: &Entry| matches!(entry, Entry::Marker { is_commit: false, .. });
                if model.entries.split_off(offset as usize).iter().any(is_marker) {
                    coverage.insert(if Offset(offset) < log.flushed().offset {
                        "flushed abort"
                    } else {
                        "unflushed abort"
                    });
                }
                model.leader_epochs.truncate(offset as usize);
                store.logs.truncate(id, Offset(offset), &mut store.actions).unwrap();
                store.logs.set_leader_epoch(id, LeaderEpoch(epoch.0 + 1));
                None
            }
            4 if *mode != Mode::Compacted && high_watermark.0 - 5 > model.start => {
                model.start = (model.start + 1 + random.below(80) as i64).min(high_watermark.0 - 5);
                let Some(point) = store.logs.try_begin_log_start(id, Offset(model.start)) else { return };
                Some(point)
            }
            5..12 if *mode != Mode::Unclean => {
                store.committed = store.committed.max(log.durable_end() - random.below(12) as i64);
                store.logs.set_replicated_end(id, store.committed);
                return store.logs.set_high_watermark_hint(id, store.committed);
            }
            _ if !store.logs.has_capacity(self.size_max + 1_000) => return,
            choice => {
                // Producer 0 rarely ends its transactions, so that they span segments.
                let producer = random.below(5) as i64;
                let entry = match choice {
                    70.. if producer > 0 || choice >= 90 => Entry::Marker { producer, is_commit: random.chance(50) },
                    _ => {
                        Entry::Record { producer: random.chance(85).then_some(producer), key: random.below(25) as i64 }
                    }
                };
                let bytes = encode(entry, model.end(), epoch, store.now.wall_ms, random.below(self.size_max));
                model.entries.push(entry);
                model.leader_epochs.push(epoch.0);
                Some(store.logs.append_as_follower(store.now, id, &parse(&bytes), Reserve::Denied).unwrap().ack)
            }
        };
        states.push((ack, model));
    }

    fn run(seed: u64, stride: usize, has_backlog: bool) -> BTreeSet<&'static str> {
        println!("CORELOG_SEED={seed}");
        let mode = [Mode::Unclean, Mode::Replicated, Mode::Compacted][seed as usize % 3];
        let segment_bytes = if mode != Mode::Compacted && seed % 2 == 1 { 128 << 10 } else { 16 << 10 };
        let (mut store, size_max) = match has_backlog {
            true => (Store::with_backlog(seed, 6 * segment_bytes), 18_000),
            false => (Store::new(seed, segment_bytes), 3_000),
        };
        store.committed = if mode == Mode::Unclean { Offset::MAX } else { Offset(0) };
        let id = store.id(0);
        let states = vec![(Some(AckPoint::NOW), Model::default())];
        let mut script =
            Self { store, id, mode, random: Random::new(seed), states, stride, size_max, coverage: BTreeSet::new() };
        script.resume(script.store.crash(0));
        for number in 1..=600 {
            script.request();
            script.store.now.monotonic = script.store.now.monotonic.saturating_add(Micros::from_millis(30));
            script.store.now.wall_ms += 30;
            for _ in 0..script.random.below(30) {
                script.step();
            }
            match script.random.below(200) {
                0 => script.resume(script.store.crash(number)),
                1 => {
                    script.store.logs.begin_stop();
                    while script.step() {}
                    script.resume(script.store.crash(number));
                }
                2..8 => {
                    while script.step() {}
                    let placeholder = script.store.crash(number);
                    let running = std::mem::replace(&mut script.store, placeholder);
                    script.store.committed = running.committed;
                    script.resume(running);
                }
                _ => {}
            }
        }
        script.coverage
    }
}

fn encode(entry: Entry, offset: i64, epoch: LeaderEpoch, timestamp: i64, size: usize) -> Vec<u8> {
    let mut bytes = match entry {
        Entry::Marker { producer, is_commit } => {
            let outcome = if is_commit { ControlType::Commit } else { ControlType::Abort };
            end_transaction_marker(outcome, producer, 0, 1, timestamp)
        }
        Entry::Record { producer, key } => {
            let mut builder = BatchBuilder::new();
            if let Some(id) = producer {
                // Producer 1 has no sequences, like an offset commit.
                builder = builder.producer(id, 0, if id == 1 { -1 } else { offset as i32 }).transactional(true);
            }
            let key = key.to_be_bytes();
            let value = vec![7; size];
            builder.append(&NewRecord { timestamp, key: Some(&key), value: Some(&value), headers: &[] });
            builder.build()
        }
    };
    // The checksum covers neither field.
    bytes[..8].copy_from_slice(&offset.to_be_bytes());
    bytes[12..16].copy_from_slice(&epoch.0.to_be_bytes());
    bytes
}

#[test]
fn scripts_survive_power_loss() {
    let (count, stride) =
        env_number("CORELOG_SEEDS").map_or((by_tier(3, 9, 30), by_tier(97, 23, 7)), |count| (count, 1));
    if let Some(seed) = env_number("CORELOG_SEED") {
        return drop(Script::run(seed, stride, false));
    }
    let coverage: BTreeSet<_> = (0..count).flat_map(|seed| Script::run(seed, stride, false)).collect();
    assert!(count < 3 || coverage.len() == 3, "{coverage:?}");
}

#[test]
fn scripts_with_backlog_survive_power_loss() {
    let (count, stride) =
        env_number("CORELOG_SEEDS").map_or((by_tier(1, 3, 30), by_tier(61, 23, 7)), |count| (count, 1));
    if let Some(seed) = env_number("CORELOG_SEED") {
        return drop(Script::run(seed, stride, true));
    }
    let coverage: BTreeSet<_> = (0..count).flat_map(|seed| Script::run(seed, stride, true)).collect();
    assert!(BACKLOG_COVERAGE.iter().all(|label| coverage.contains(label)), "{coverage:?}");
    assert!(count < 3 || coverage.len() == 3 + BACKLOG_COVERAGE.len(), "{coverage:?}");
}
