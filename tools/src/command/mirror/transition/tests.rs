//! A seeded model of one partition in two clusters, which fail over and back.
//!
//! Commands and mirrors act on outdated observations: any request may be lost, or be delivered again much later. The checker
//! compares what a `read_committed` consumer gets from both logs, and accounts for every committed record.

use std::collections::{BTreeMap, BTreeSet};

use corelog_wire::record_batch::import::imported_producer_id;

use super::*;

#[derive(Clone, Copy, Debug)]
enum Entry {
    /// A transactional record with a unique value. Values that are equal modulo [`KEYS`] have the same key.
    Record(u32),
    Marker {
        is_commit: bool,
    },
    Compacted,
}

const KEYS: u32 = 7;

#[derive(Clone)]
enum Request {
    Store(MirrorState),
    Import { epoch: u32, from: usize, entries: Vec<(i64, Entry)> },
}

#[derive(Default)]
struct Site {
    state: MirrorState,
    /// The producer id and the entry at each offset.
    log: Vec<(i64, Entry)>,
    uncompacted_from: usize,
    /// Every request that was ever sent.
    sent: Vec<Request>,
}

impl Site {
    /// Returns the committed values by offset, and the records of each producer's open transaction.
    fn read(&self) -> (BTreeMap<usize, u32>, BTreeMap<i64, Vec<usize>>) {
        let mut values = BTreeMap::new();
        let mut committed = BTreeMap::new();
        let mut open = BTreeMap::<_, Vec<_>>::new();
        for (offset, &(producer, entry)) in self.log.iter().enumerate() {
            match entry {
                Entry::Record(value) => {
                    values.insert(offset, value);
                    open.entry(producer).or_default().push(offset);
                }
                Entry::Marker { is_commit } => {
                    let offsets = open.remove(&producer).unwrap_or_default();
                    if is_commit {
                        committed.extend(offsets.iter().map(|at| (*at, values[at])));
                    }
                }
                Entry::Compacted => {}
            }
        }
        (committed, open)
    }

    fn latest_values(&self) -> BTreeMap<u32, u32> {
        self.read().0.into_values().map(|value| (value % KEYS, value)).collect()
    }

    fn end(&self) -> Fork {
        let (_, open) = self.read();
        let stable = open.values().map(|offsets| offsets[0]).min().unwrap_or(self.log.len());
        Fork { end: self.log.len() as i64, open: open.len() as u32, stable: stable as i64 }
    }

    fn compact(&mut self) {
        let stable = self.end().stable as usize;
        let mut keys = BTreeSet::new();
        for (offset, value) in self.read().0.range(..stable).rev() {
            if !keys.insert(value % KEYS) {
                self.log[*offset].1 = Entry::Compacted;
            }
        }
        self.uncompacted_from = self.uncompacted_from.max(stable);
    }

    /// The rules of a broker.
    fn handle(&mut self, request: Request) {
        match request {
            Request::Store(state) if state.epoch > self.state.epoch => {
                if state.phase == Phase::Truncating {
                    self.log.truncate(state.forks[0].end as usize);
                    self.uncompacted_from = self.uncompacted_from.min(self.log.len());
                }
                self.state = MirrorState::parse(&state.to_string()).unwrap();
            }
            Request::Import { epoch, from, entries } if epoch == self.state.epoch && from <= self.log.len() => {
                self.log.extend(entries.into_iter().skip(self.log.len() - from));
            }
            Request::Store(_) | Request::Import { .. } => {}
        }
    }

    fn send(&mut self, random: &mut fastrand::Rng, request: Request) {
        self.sent.push(request.clone());
        if random.bool() {
            self.handle(request);
        }
        self.handle(self.sent[random.usize(..self.sent.len())].clone());
    }

    fn copy_from(&mut self, random: &mut fastrand::Rng, source: &Self) {
        let epoch = self.state.epoch;
        let from = self.log.len();
        let entries = source.log[from..].iter().take(random.usize(1..9));
        let entries = entries.map(|(id, entry)| (imported_producer_id(*id, epoch), *entry)).collect();
        self.send(random, Request::Import { epoch, from, entries });
    }

    /// Runs a fail-over or fail-back. Returns the saved values.
    fn switch(&mut self, random: &mut fastrand::Rng, first: &MirrorState) -> BTreeSet<u32> {
        while self.state.epoch < first.epoch {
            self.send(random, Request::Store(first.clone()));
        }

        let mut saved = BTreeSet::new();
        while let Some(step) = next_step(&self.state, &[self.end()], 0) {
            let request = match step {
                Step::Enter(state) | Step::Finish(state) => Request::Store(state),
                Step::Abort => {
                    let entries = self.read().1.into_keys().map(|id| (id, Entry::Marker { is_commit: false }));
                    Request::Import { epoch: self.state.epoch, from: self.log.len(), entries: entries.collect() }
                }
                Step::Save => {
                    let fork = self.state.forks[0];
                    saved.extend(self.read().0.split_off(&(fork.stable as usize)).into_values());
                    let uncompacted_from = Some(self.uncompacted_from as i64);
                    let former = FormerLog {
                        start: 0,
                        log: self.end(),
                        is_rewritten: false,
                        uncompacted_from,
                        may_miss_tombstones: false,
                    };
                    let point = truncation_point(fork, former).unwrap_or_default();
                    Request::Store(successor(&self.state, Phase::Truncating, vec![point]))
                }
            };
            self.send(random, request);
        }
        assert_eq!(self.end().open, 0);
        saved
    }
}

/// Returns the number of fail-backs that kept the log up to the fork, and that saved records.
fn run(seed: u64) -> (u32, u32) {
    let random = &mut fastrand::Rng::with_seed(seed);
    let is_compacted = random.bool();
    let mut primary = Site::default();
    let mut standby = Site::default();
    let mut values = 0..;
    let mut write = |random: &mut fastrand::Rng, site: &mut Site| {
        let is_marker = random.u8(..3) == 0;
        let entry =
            if is_marker { Entry::Marker { is_commit: random.bool() } } else { Entry::Record(values.next().unwrap()) };
        site.log.push((random.i64(0..3), entry));
    };

    let mut incremental = 0;
    let mut diverged = 0;
    for _ in 0..6 {
        for _ in 0..random.u8(..20) {
            write(random, &mut primary);
            standby.copy_from(random, &primary);
        }
        standby.switch(random, &successor(&standby.state, Phase::Fencing, Vec::new()));

        // The primary loses the end of its log, or goes on without knowing of the fail-over.
        let has_lost = !is_compacted && random.u8(..5) == 0;
        if has_lost {
            primary.log.truncate(primary.log.len().saturating_sub(random.usize(..9)));
        }
        for _ in 0..random.u8(..12) {
            write(random, &mut standby);
            if !has_lost {
                write(random, &mut primary);
            }
        }
        if is_compacted && random.bool() {
            primary.compact();
        }

        std::mem::swap(&mut primary, &mut standby);
        let (before, _) = standby.read();
        let saved = standby.switch(random, &begin_fail_back(&standby.state, &primary.state, 1));
        let is_incremental = standby.end().end >= primary.state.forks[0].end;
        assert!(is_incremental || is_compacted || has_lost, "seed {seed}: copied again");
        while standby.log.len() < primary.log.len() {
            standby.copy_from(random, &primary);
        }

        assert_eq!(standby.end(), primary.end(), "seed {seed}");
        assert_eq!(standby.latest_values(), primary.latest_values(), "seed {seed}");
        if !is_compacted {
            let (after, _) = standby.read();
            assert_eq!(after, primary.read().0, "seed {seed}");
            for (offset, value) in before {
                assert!(after.get(&offset) == Some(&value) || saved.contains(&value), "seed {seed}: lost {value}");
            }
        }
        incremental += u32::from(is_incremental);
        diverged += u32::from(!saved.is_empty());
    }
    (incremental, diverged)
}

#[test]
fn round_trips_converge_and_lose_no_committed_record() {
    let results: Vec<_> = (0..300).map(run).collect();
    assert!(results.iter().any(|(incremental, diverged)| *incremental == 6 && *diverged > 3));
    assert!(results.iter().any(|(incremental, _)| *incremental < 6));
}

#[test]
fn forks_are_corrected_if_the_markers_would_end_elsewhere() {
    let state = |text| MirrorState::parse(text).unwrap();
    let log = [Fork { end: 12, open: 1, stable: 4 }];
    assert_eq!(next_step(&state("2:aborting:0:11/2/3"), &log, 0), Some(Step::Abort));
    assert_eq!(next_step(&state("2:aborting:0:10"), &log, 0), Some(Step::Enter(state("3:aborting:0:12/1/4"))));
    assert_eq!(next_step(&state("5:truncating:0:12"), &log, 0), Some(Step::Enter(state("6:truncating:0:0"))));
}

#[test]
fn truncation_of_a_wide_topic_fits_into_a_metadata_entry() {
    use corelog_metadata::{MetadataRecord, encoding};

    let topic_id = corelog_wire::ids::TopicId::ZERO;
    let busy = Fork { end: 1 << 40, open: 10, stable: 1 << 40 };
    for (fork, partitions) in [(busy, 25_000), (Fork::at(0), 98_000)] {
        let state = forked(&MirrorState::default(), Phase::Truncating, vec![fork; partitions], 1 << 41);
        assert_eq!(state.forks.len(), partitions);

        let mut records = vec![MetadataRecord::TruncateLogs { topic_id, ends: vec![fork.end; partitions] }];
        for (key, value) in state.to_configs(partitions) {
            records.push(MetadataRecord::TopicConfig { topic_id, key, value });
        }
        encoding::encode(&records).unwrap();
    }
}

#[test]
fn widest_topic_fails_over_without_forks() {
    let logs = vec![Fork::at(1 << 40); 100_000];
    let state = forked(&MirrorState::default(), Phase::Aborting, logs.clone(), 0);
    assert_eq!(next_step(&state, &logs, 0), Some(Step::Finish(MirrorState::parse("2:failed-over:0").unwrap())));
}

#[test]
fn doubtful_logs_are_copied_again() {
    let fork = Fork::at(5);
    let intact = FormerLog {
        start: 5,
        log: Fork::at(9),
        is_rewritten: false,
        uncompacted_from: Some(5),
        may_miss_tombstones: false,
    };
    assert_eq!(truncation_point(fork, intact), Ok(fork));
    assert!(truncation_point(fork, FormerLog { start: 6, ..intact }).is_err());
    assert!(truncation_point(fork, FormerLog { is_rewritten: true, ..intact }).is_err());
    assert!(truncation_point(fork, FormerLog { uncompacted_from: None, ..intact }).is_err());
    assert!(truncation_point(fork, FormerLog { may_miss_tombstones: true, ..intact }).is_err());
}
