//! The repair of one segment, with the test in the role of the other replicas.

use std::ops::Range;

use corelog_base::types::{LeaderEpoch, Micros, Offset};
use corelog_storage::compaction::repair::{
    Excerpt, Patch, PatchKind, RepairEvent, RepairOutcome, RepairRequest, Unusable, Wanted,
};
use corelog_storage::log::producer_state::{BatchKind, Producer, ProducerBatch};
use corelog_storage::{PartitionId, Reserve};
use corelog_tests::harness::by_tier;
use corelog_tests::sim::disk::{Fault, StepKind};
use corelog_wire::record_batch::{
    BatchBuilder, ControlType, HEADER_LEN, NewRecord, batches, end_transaction_marker, without_records,
};

use super::store::{Store, parse};

const SEGMENT: &str = "topics/t-0/00000000000000000000.log";
const ID: PartitionId = PartitionId(0);
const REQUEST: RepairRequest = RepairRequest { id: ID, segment: Offset(0), surveys: true, fills_gap: false };
const COUNT: i64 = 20;

/// A store whose first segment has [`COUNT`] batches of one record and of equal size, which are not cached.
struct Case {
    store: Store,
    batches: Vec<Vec<u8>>,
    request: RepairRequest,
}

fn batch(offset: i64, timestamp: i64, value: &[u8]) -> Vec<u8> {
    let mut builder = BatchBuilder::new().base_offset(offset).leader_epoch(0);
    builder.append(&NewRecord { timestamp, key: Some(&[offset as u8 % 8]), value: Some(value), headers: &[] });
    builder.build()
}

fn excerpt(batches: &[Vec<u8>]) -> Excerpt {
    Excerpt { batches: batches.concat(), complete_end: Offset::MAX, compacted_end: Offset(0), first_dirty: Offset(0) }
}

impl Case {
    fn new() -> Self {
        Self::with_values(|_| vec![7; 900])
    }

    fn with_values(value: fn(i64) -> Vec<u8>) -> Self {
        let mut store = Store::new(0, 1 << 20);
        let batches: Vec<_> = (0..COUNT).map(|offset| batch(offset, store.now.wall_ms, &value(offset))).collect();
        for bytes in &batches {
            store.logs.append_as_follower(store.now, ID, &parse(bytes), Reserve::Denied).unwrap();
        }

        let mut case = Self { store, batches, request: REQUEST };
        assert_eq!(case.repair(0..0, &PatchKind::Missing), (RepairOutcome::Intact, vec![]));
        case.store = case.store.reopen(case.store.disk.restart(0)).unwrap();
        case
    }

    fn position(&self, offset: usize) -> usize {
        offset * self.batches[0].len()
    }

    fn flip(&mut self, offset: usize, at: usize) {
        let at = self.position(offset) + at;
        self.store.disk.corrupt(SEGMENT, |bytes| bytes[at] ^= 1);
    }

    fn begin(&mut self) {
        let store = &mut self.store;
        store.expects_corruption = true;
        for _ in 0..10 {
            if store.logs.begin_repair(store.now, self.request, &mut store.actions) {
                return;
            }
            store.run_until_idle();
        }
        panic!("the segment is not sealed");
    }

    fn next_event(&mut self) -> RepairEvent {
        self.store.run_until_idle();
        self.store.logs.poll_repair().expect("the repair makes progress")
    }

    fn select(&self, wanted: &Wanted, excerpt: &Excerpt) -> Result<Patch, Unusable> {
        wanted.select(self.store.logs.partition(ID), excerpt, self.store.now.wall_ms, false)
    }

    /// Supplies one batch, or `otherwise` within `lost`.
    fn supply(&mut self, wanted: &Wanted, lost: &Range<i64>, otherwise: &PatchKind) {
        let patch = if lost.contains(&wanted.from.0) {
            Patch { end: Offset(lost.end), kind: otherwise.clone() }
        } else {
            self.select(wanted, &excerpt(&self.batches[wanted.from.0 as usize..][..1])).unwrap()
        };
        self.store.logs.patch(patch);
    }

    /// Runs a repair. Returns its outcome, and the offsets that it has asked for.
    fn repair(&mut self, lost: Range<i64>, otherwise: &PatchKind) -> (RepairOutcome, Vec<i64>) {
        self.begin();
        self.finish(&lost, otherwise)
    }

    fn finish(&mut self, lost: &Range<i64>, otherwise: &PatchKind) -> (RepairOutcome, Vec<i64>) {
        let mut asked = Vec::new();
        loop {
            match self.next_event() {
                RepairEvent::Wants(wanted) => {
                    asked.push(wanted.from.0);
                    self.supply(&wanted, lost, otherwise);
                }
                RepairEvent::Ended(outcome) => return (outcome, asked),
            }
        }
    }

    #[track_caller]
    fn assert_repairs(&mut self, offsets: Range<i64>) {
        assert_eq!(self.repair(0..0, &PatchKind::Missing), (RepairOutcome::Rewritten, offsets.collect()));
        assert!(self.store.disk.bytes(SEGMENT) == Some(self.batches.concat()));
        assert!(self.store.read_all(ID) == self.batches.concat());
    }

    /// Returns the offsets from which a read fails.
    fn unreadable(&mut self) -> Vec<i64> {
        (0..COUNT).filter(|offset| self.store.read(ID, Offset(*offset), Offset(COUNT)).is_none()).collect()
    }

    fn first_wanted(&mut self) -> Wanted {
        self.begin();
        let RepairEvent::Wants(wanted) = self.next_event() else { panic!("the segment is corrupt") };
        wanted
    }

    fn compact(&mut self) {
        let mut config = self.store.logs.partition(ID).config().clone();
        config.cleanup_policy.compact = true;
        self.store.expects_corruption = true;
        self.store.logs.reconfigure(ID, config);
        for _ in 0..5 {
            self.store.now.monotonic = self.store.now.monotonic.saturating_add(Micros::from_secs(1));
            self.store.run_until_idle();
        }
    }
}

#[test]
fn only_the_corrupt_batches_are_fetched() {
    let mut case = Case::new();
    for offset in [0, 9, COUNT - 1] {
        for at in (0..=HEADER_LEN).filter(|at| *at < 27 || at % 10 == 1) {
            case.flip(offset as usize, at);
            case.assert_repairs(offset..offset + 1);
        }
    }

    let size = case.position(1) as i64;
    case.store.disk.corrupt(SEGMENT, |bytes| bytes[4096..8192].fill(0));
    case.assert_repairs(4096 / size..8192 / size + 1);
    case.store.disk.corrupt(SEGMENT, |bytes| bytes.truncate(15_000));
    case.assert_repairs(15_000 / size..COUNT);
    case.store.disk.erase(SEGMENT);
    case.assert_repairs(0..COUNT);

    assert_eq!(case.store.logs.partition(ID).segments()[0].cleaned, 0, "reads still reject any gap");
    case.store.check_indexes();
}

#[test]
fn failed_read_is_repeated_by_block() {
    let mut case = Case::new();
    case.begin();
    case.store.disk.inject(Fault { on: StepKind::Read, path: SEGMENT.into(), skip: 0, times: 4, errno: 5 });
    let first_block = (0..=4096 / case.position(1) as i64).collect();
    assert_eq!(case.finish(&(0..0), &PatchKind::Missing), (RepairOutcome::Rewritten, first_block));
    assert!(case.store.read_all(ID) == case.batches.concat());
}

#[test]
fn batch_within_a_corrupt_record_is_not_kept() {
    let mut case = Case::with_values(|offset| batch(offset + 1, 0, &[1; 800]));
    case.flip(5, 30);
    case.assert_repairs(5..6);
}

#[test]
fn records_without_a_copy_stay_unreadable_until_they_are_given_up() {
    let mut case = Case::new();
    case.flip(10, 16);
    case.flip(11, 16);
    let corrupt = case.store.disk.bytes(SEGMENT);
    assert_eq!(case.repair(10..12, &PatchKind::Missing).0, RepairOutcome::Unchanged);
    assert!(case.store.disk.bytes(SEGMENT) == corrupt);
    assert_eq!(case.unreadable(), [10, 11]);

    // They do not keep their neighbours from being repaired.
    for offset in [3, 9, 12] {
        case.flip(offset, 100);
    }
    assert_eq!(case.repair(10..12, &PatchKind::Missing).0, RepairOutcome::Rewritten);
    case.store = case.store.crash(1);
    assert_eq!(case.unreadable(), [10, 11]);
    assert_eq!(case.repair(10..12, &PatchKind::Missing), (RepairOutcome::Unchanged, vec![10]));

    assert_eq!(case.repair(10..12, &PatchKind::GivenUp).0, RepairOutcome::Rewritten);
    let mut all = case.store.read_all(ID);
    let filler: Vec<_> = all.drain(case.position(10)..case.position(10) + HEADER_LEN).collect();
    assert_eq!(
        (parse(&filler).base_offset(), parse(&filler).next_offset(), parse(&filler).record_count()),
        (10, 12, 0)
    );
    assert!(all == [&case.batches[..10], &case.batches[12..]].concat().concat());
    assert_eq!(case.store.logs.partition(ID).compaction().compacted_end, Offset(0), "followers need no reset");
}

#[test]
fn crash_at_any_step_leaves_the_old_or_the_new_segment() {
    for lost in [0..0, 10..11] {
        let mut case = Case::new();
        case.flip(3, 100);
        case.flip(10, 100);
        case.begin();

        for step in 0.. {
            case.store.step();
            let event = case.store.logs.poll_repair();
            for seed in 0..by_tier(1, 2, 20) {
                let mut crashed =
                    Case { store: case.store.crash(100 * step + seed), batches: case.batches.clone(), ..case };
                assert!(!crashed.store.disk.paths().iter().any(|path| path.ends_with(".cleaned")), "step {step}");
                let unreadable = crashed.unreadable();
                let may_be_old = !matches!(event, Some(RepairEvent::Ended(_)));
                assert!(unreadable.is_empty() || (may_be_old && unreadable == [3, 10]), "step {step}: {unreadable:?}");
            }
            match event {
                Some(RepairEvent::Wants(wanted)) => case.supply(&wanted, &lost, &PatchKind::GivenUp),
                Some(RepairEvent::Ended(_)) => break,
                None => assert!(step < 200, "the repair ends"),
            }
        }
    }
}

#[test]
fn diverged_or_incomplete_copy_is_not_used() {
    let mut case = Case::new();
    case.flip(5, 100);
    case.flip(6, 100);
    let wanted = case.first_wanted();

    let other_epoch = super::store::build(5, LeaderEpoch(1), 0, 900, None);
    assert_eq!(case.select(&wanted, &excerpt(&[other_epoch])), Err(Unusable::LacksUntil(Offset(7))));
    assert_eq!(case.select(&wanted, &excerpt(&case.batches[6..])), Err(Unusable::LacksUntil(Offset(6))));

    let mut corrupt = excerpt(&case.batches[5..]);
    corrupt.batches[100] ^= 1;
    assert_eq!(case.select(&wanted, &corrupt), Err(Unusable::Incompatible));
}

#[test]
fn compacted_copy_fills_a_hole_unless_tombstones_may_have_expired() {
    let mut case = Case::new();
    case.flip(11, 100);
    case.flip(12, 100);
    case.compact();
    let wanted = case.first_wanted();
    let compacted =
        Excerpt { compacted_end: Offset(COUNT), first_dirty: Offset(COUNT), ..excerpt(&case.batches[12..]) };

    let log = case.store.logs.partition(ID);
    let expired_ms = case.store.now.wall_ms + log.config().delete_retention_ms;
    assert_eq!(wanted.select(log, &compacted, expired_ms, false), Err(Unusable::Incompatible));

    case.store.logs.patch(case.select(&wanted, &compacted).unwrap());
    assert_eq!(case.next_event(), RepairEvent::Ended(RepairOutcome::Rewritten));
    case.compact();
    assert!(case.store.read_all(ID) == case.batches[12..].concat(), "compaction goes on");
}

#[test]
fn segment_keeps_its_age_if_its_first_batch_is_missing() {
    let mut case = Case::new();
    case.flip(0, 100);
    case.flip(15, 100);
    assert_eq!(case.repair(0..1, &PatchKind::Missing).0, RepairOutcome::Rewritten);
    case.store = case.store.crash(1);
    case.compact();

    let wanted = case.first_wanted();
    let compacted =
        Excerpt { compacted_end: Offset(COUNT), first_dirty: Offset(COUNT), ..excerpt(&case.batches[12..]) };
    assert_eq!(case.select(&wanted, &compacted).map(|patch| patch.end), Ok(Offset(1)));

    let log = case.store.logs.partition(ID);
    let expired_ms = case.store.now.wall_ms + log.config().delete_retention_ms;
    assert_eq!(wanted.select(log, &compacted, expired_ms, false), Err(Unusable::Incompatible));
}

#[test]
fn segment_keeps_its_age_if_its_first_batch_has_no_records() {
    let mut case = Case::new();
    case.flip(0, 100);
    case.first_wanted();

    let written_ms = case.store.now.wall_ms - 1;
    let emptied = without_records(&parse(&batch(0, written_ms, &[])));
    case.store.logs.patch(Patch { end: Offset(1), kind: PatchKind::Equivalent(emptied.to_vec().into()) });
    assert_eq!(case.next_event(), RepairEvent::Ended(RepairOutcome::Rewritten));
    assert_eq!(case.store.logs.partition(ID).segments()[0].first_timestamp_ms, written_ms);
}

#[test]
fn superseded_records_of_a_copy_are_compacted_again() {
    let mut case = Case::new();
    case.compact();
    case.flip(0, 100);
    let wanted = case.first_wanted();
    assert_eq!(wanted.offsets(), Offset(0)..Offset(13));

    let log = case.store.logs.partition(ID);
    let expired_ms = case.store.now.wall_ms + log.config().delete_retention_ms;
    assert_eq!(wanted.select(log, &excerpt(&case.batches), expired_ms, false), Err(Unusable::Incompatible));
    assert!(wanted.select(log, &excerpt(&case.batches[12..]), expired_ms, false).is_ok());

    case.store.logs.patch(case.select(&wanted, &excerpt(&case.batches)).unwrap());
    assert_eq!(case.next_event(), RepairEvent::Ended(RepairOutcome::Rewritten));
    case.store = case.store.crash(1);
    case.compact();
    assert!(case.store.read_all(ID) == case.batches[12..].concat());
}

/// One batch for each word: transactional records, commit, abort or idempotent records, and the producer.
const TRANSACTIONS: &str = "t1 t2 c1 t1 a2 i4 t2 a1 t3 c2 t1 c3 a3 t2 a2 i4 i5";

impl Case {
    /// Journals [`TRANSACTIONS`], each batch in a commit of its own.
    fn with_transactions(segment_bytes: u64) -> Self {
        let mut store = Store::new(0, segment_bytes);
        let timestamp = store.now.wall_ms;
        let mut batches = Vec::new();
        for (word, offset) in TRANSACTIONS.split(' ').zip(0_i64..) {
            let (kind, producer) = word.split_at(1);
            let producer = producer.parse().unwrap();
            let mut bytes = match kind {
                "c" => end_transaction_marker(ControlType::Commit, producer, 0, 0, timestamp),
                "a" => end_transaction_marker(ControlType::Abort, producer, 0, 0, timestamp),
                _ => {
                    let mut builder =
                        BatchBuilder::new().producer(producer, 0, offset as i32).transactional(kind == "t");
                    builder.append(&NewRecord { timestamp, key: None, value: Some(&[7; 1_200]), headers: &[] });
                    builder.build()
                }
            };
            bytes[..8].copy_from_slice(&offset.to_be_bytes());
            bytes[12..16].fill(0);
            store.logs.append_as_follower(store.now, ID, &parse(&bytes), Reserve::Denied).unwrap();
            store.run_until_idle();
            batches.push(bytes);
        }
        Self { store, batches, request: REQUEST }
    }

    /// Corrupts the batch at `offset` in all files whose path contains `part`.
    fn corrupt_batch(&mut self, part: &str, offset: i64) {
        let batch = &self.batches[offset as usize];
        for path in self.store.disk.paths().iter().filter(|path| path.contains(part)) {
            self.store.disk.corrupt(path, |bytes| {
                if let Some(at) = bytes.windows(batch.len()).position(|window| window == batch) {
                    bytes[at + HEADER_LEN] ^= 1;
                }
            });
        }
    }

    fn select_segment(&mut self, offset: i64) {
        let log = self.store.logs.partition(ID);
        self.request.segment = log.segments()[log.segment_of(Offset(offset))].base_offset;
    }
}

/// Describes the producers of a log, and the aborted transactions that a consumer gets at each offset.
fn derived_state(store: &mut Store) -> Vec<String> {
    let log = store.logs.partition(ID);
    let describe = |(id, it): (i64, &Producer)| format!("{id} {:?} {:?}", it.transaction_first_offset, it.batches);
    let mut state: Vec<_> = log.producers().iter().map(describe).collect();
    for offset in (0..log.last_stable_offset(log.log_end()).0).map(Offset) {
        state.push(format!("{:?}", store.read_committed(ID, offset, offset + 1).1));
    }
    state
}

#[test]
fn producers_and_transactions_include_a_filled_gap_after_a_crash_at_any_step() {
    for lost in 1..16 {
        let mut case = Case::with_transactions(4_096);
        let expected = derived_state(&mut case.store);
        case.corrupt_batch("shard-0/journal", lost);
        case.store = case.store.reopen_accepting_loss(case.store.disk.restart(0));
        case.store.logs.request_checkpoint();

        case.select_segment(lost - 1);
        case.request.fills_gap = true;
        assert_eq!(case.repair(0..0, &PatchKind::Missing), (RepairOutcome::Rewritten, vec![lost]));

        let mut store = case.store;
        store.logs.rebuild(ID, &mut store.actions).unwrap();
        for step in 0.. {
            if step % by_tier(15, 15, 1) == lost % by_tier(15, 15, 1) {
                let mut crashed = store.crash(step as u64);
                if crashed.logs.partition(ID).needs_rebuild() {
                    crashed.logs.rebuild(ID, &mut crashed.actions).unwrap();
                    crashed.run_until_idle();
                }
                assert_eq!(derived_state(&mut crashed), expected, "offset {lost}, step {step}");
            }
            if !store.step() {
                break;
            }
        }
        assert!(!store.logs.partition(ID).needs_rebuild());
        assert_eq!(derived_state(&mut store), expected, "offset {lost}");
    }
}

/// Returns the offset of each transactional batch, and whether its producer's next marker commits it.
fn outcomes(log: &[u8]) -> Vec<(i64, Option<bool>)> {
    let all: Vec<_> =
        batches(log).flatten().filter_map(|it| Some((it.base_offset(), ProducerBatch::of(&it)?))).collect();
    let mut outcomes = Vec::new();
    for (at, (offset, batch)) in all.iter().enumerate().filter(|(_, (_, it))| it.kind == BatchKind::Transactional) {
        let outcome = all[at..].iter().find_map(|(_, later)| match later.kind {
            BatchKind::Marker { is_commit, .. } if later.producer_id == batch.producer_id => Some(is_commit),
            _ => None,
        });
        outcomes.push((*offset, outcome));
    }
    outcomes
}

#[test]
fn transactions_keep_their_outcomes_when_markers_are_given_up() {
    for (segment_bytes, count) in [(4_096, 1), (1 << 20, 1), (1 << 20, 3)] {
        let mut intact = Case::with_transactions(segment_bytes);
        intact.select_segment(16);
        assert_eq!(intact.repair(0..0, &PatchKind::Missing).0, RepairOutcome::Intact);

        for lost in (0..15).map(|first| first..first + count) {
            let store = intact.store.reopen(intact.store.disk.restart(0)).unwrap();
            let mut case = Case { store, batches: intact.batches.clone(), request: REQUEST };
            for offset in lost.clone() {
                case.corrupt_batch(".log", offset);
            }
            let mut config = case.store.logs.partition(ID).config().clone();
            config.lost_offsets.push((0, lost.clone()));
            case.store.logs.reconfigure(ID, config);

            case.select_segment(lost.start);
            assert_eq!(case.repair(lost.clone(), &PatchKind::GivenUp).0, RepairOutcome::Rewritten);
            let mut expected = outcomes(&case.batches.concat());
            expected.retain(|(offset, _)| !lost.contains(offset));
            assert_eq!(outcomes(&case.store.read_all(ID)), expected, "{lost:?} in segments of {segment_bytes} bytes");
        }
    }
}

#[test]
fn transactions_that_are_open_at_a_given_up_gap_are_aborted() {
    // The lost offsets, and the records that stay committed. Without a loss, those are 0, 6 and 8.
    for (lost, committed) in
        [(2..3, &[6, 8][..]), (4..5, &[0, 6, 8]), (4..6, &[0, 6, 8]), (7..8, &[0, 8]), (14..15, &[0, 6, 8])]
    {
        // The second time, the journal has also lost the preceding batch, of which there is a copy.
        let logs = [lost.start, lost.start - 1].map(|gap_start| {
            let mut case = Case::with_transactions(4_096);
            for offset in gap_start..lost.end {
                case.corrupt_batch("shard-0/journal", offset);
            }
            case.store = case.store.reopen_accepting_loss(case.store.disk.restart(0));
            case.store.logs.request_checkpoint();
            let mut config = case.store.logs.partition(ID).config().clone();
            config.lost_offsets.push((0, lost.clone()));
            case.store.logs.reconfigure(ID, config);

            case.select_segment(gap_start - 1);
            case.request.fills_gap = true;
            assert_eq!(case.repair(lost.clone(), &PatchKind::GivenUp).0, RepairOutcome::Rewritten, "{lost:?}");
            let mut store = case.store;
            store.logs.rebuild(ID, &mut store.actions).unwrap();
            store.run_until_idle();

            let log = store.read_all(ID);
            let mut visible = Vec::new();
            for (offset, outcome) in outcomes(&log) {
                match outcome {
                    Some(true) => visible.push(offset),
                    Some(false) if Offset(offset) < store.logs.partition(ID).last_stable_offset(Offset(17)) => {
                        assert!(!store.read_committed(ID, Offset(offset), Offset(offset + 1)).1.is_empty());
                    }
                    Some(false) => {}
                    None => assert!(offset >= lost.end, "{lost:?} leaves {offset} open"),
                }
            }
            assert_eq!(visible, committed, "{lost:?}");
            log
        });
        assert!(logs[0] == logs[1], "{lost:?}");
    }
}

#[test]
fn corrupt_last_commit_is_not_a_torn_write_if_a_checkpoint_followed_it() {
    for has_checkpoint in [false, true] {
        let mut case = Case::with_transactions(1 << 20);
        if has_checkpoint {
            case.store.logs.request_checkpoint();
            case.store.run_until_idle();
        }
        case.corrupt_batch("shard-0/journal", 16);
        assert_eq!(case.store.reopen(case.store.disk.restart(0)).is_err(), has_checkpoint);
    }
}
