//! Journal writer tests with manually ordered I/O completions.

use alloc::collections::VecDeque;
use alloc::string::ToString;
use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::ids::Ids;
use corelog_base::io::{Action, EIO, ENOSPC, FileId, IoError, OpId, Step, Steps};
use corelog_base::types::{Instant, LeaderEpoch, Offset};

use super::format::{CommitHeader, Durability, EntryKind, FLAG_CLOSING, FileHeader, JournalKind};
use super::inspect::{Part, inspect};
use super::ring::{Ring, Slot};
use super::writer::{Journal, NewEntry, StartState};
use super::{COMMIT_BYTES_MAX, Geometry, LINGER, PREPARE_RETRY, UNSYNCED_COMMITS_MAX, UNWRITTEN_BYTES_MAX};

const BLOCK: usize = 4096;

struct Fixture {
    journal: Journal,
    ids: Ids,
    in_flight: Vec<(OpId, Steps)>,
}

impl Fixture {
    /// A journal over `files` prepared files of `blocks` blocks that does not grow.
    fn new(files: usize, blocks: u64) -> Self {
        Self::growing_to(files, files, blocks)
    }

    /// Like `new`, but may grow to `files_max` files.
    fn growing_to(files_max: usize, files: usize, blocks: u64) -> Self {
        Self::with_batching(0, files_max, files, blocks)
    }

    /// Like `growing_to`, but delays small commits.
    fn with_batching(batch_bytes: usize, files_max: usize, files: usize, blocks: u64) -> Self {
        let mut ids = Ids::new();
        let slots: Vec<Slot> = (0..files).map(|_| Slot::Ready(ids.file())).collect();
        let geometry = Geometry {
            block: BLOCK,
            file_len: blocks * BLOCK as u64,
            files_max,
            depth: 4,
            batch_bytes,
            zero_copy_bytes: usize::MAX,
            kind: JournalKind::Shard,
            id: Default::default(),
            directory: 42,
            secret: None,
            dir: "shard-0".to_string(),
        };
        let archiver = super::archiver::Archiver::new(Default::default(), geometry.id, Default::default());
        let ring = Ring::new(geometry.clone(), slots, Default::default(), VecDeque::new(), 1, archiver);
        let origin = StartState {
            incarnation: 1,
            end: 0,
            end_crc: 0,
            end_ordinal: 0,
            marked_durable: 0,
            next_ordinal: 1,
            files: 0,
        };
        Self { journal: Journal::new(geometry, ring, origin), ids, in_flight: Vec::new() }
    }

    /// Returns the entry's sequence.
    fn append_and_submit(&mut self, level: Durability, len: usize) -> u64 {
        let sequence = self.append(level, len);
        self.submit();
        sequence
    }

    fn append(&mut self, level: Durability, len: usize) -> u64 {
        let payload = vec![7; len];
        let entry = NewEntry {
            kind: EntryKind::RaftEntries,
            level,
            topic_id: [0; 16],
            partition: 0,
            leader_epoch: LeaderEpoch(0),
            base_offset: Offset(0),
            last_offset: Offset(0),
            segment_base_offset: Offset(0),
            payload_crc: crc32c::crc32c(&payload),
        };
        self.journal.append(entry, &[&payload]).sequence
    }

    fn submit(&mut self) {
        self.submit_at(Instant::ZERO);
    }

    fn submit_at(&mut self, now: Instant) {
        let mut actions = Vec::new();
        self.journal.submit_pending(now, 0, &mut self.ids, &mut actions);
        self.collect_io(actions);
    }

    fn collect_io(&mut self, actions: Vec<Action>) {
        for action in actions {
            let Action::Io { op, steps } = action else { panic!("unexpected action {action:?}") };
            self.in_flight.push((op, steps));
        }
    }

    /// Completes the in-flight operation at `index`.
    fn complete(&mut self, index: usize) {
        let (op, _) = self.in_flight.remove(index);
        let mut actions = Vec::new();
        assert_eq!(self.journal.completed(op, &Ok(Vec::new()), &mut self.ids, &mut actions), Ok(true));
        self.collect_io(actions);
    }

    fn complete_all(&mut self) {
        while !self.in_flight.is_empty() {
            self.complete(0);
        }
    }

    fn write(&self, index: usize) -> (FileId, u64, &Bytes, bool) {
        match &self.in_flight[index].1[..] {
            [Step::Write { file, offset, data, durable }] => (*file, *offset, &data[0], *durable),
            other => panic!("not a write: {other:?}"),
        }
    }

    fn synced(&self, index: usize) -> Vec<FileId> {
        let file = |step: &Step| match step {
            Step::Sync { file } => *file,
            other => panic!("not a sync: {other:?}"),
        };
        self.in_flight[index].1.iter().map(file).collect()
    }

    fn watermarks(&self) -> (u64, u64) {
        (self.journal.written_sequence(), self.journal.durable_sequence())
    }
}

#[test]
fn watermarks_advance_without_gaps() {
    let mut fixture = Fixture::new(3, 16);
    for sequence in 1..=3 {
        assert_eq!(fixture.append_and_submit(Durability::Fsync, 10), sequence);
    }
    assert!((0..3).all(|index| fixture.write(index).3), "each is written durably");
    fixture.complete(2);
    fixture.complete(1);
    assert_eq!(fixture.watermarks(), (0, 0));
    fixture.complete(0);
    assert_eq!(fixture.watermarks(), (3, 3));
    assert!(fixture.in_flight.is_empty(), "nothing had to be synced");
}

#[test]
fn weaker_durability_skips_sync() {
    let mut fixture = Fixture::new(3, 16);
    fixture.append_and_submit(Durability::Write, 10);
    fixture.append_and_submit(Durability::Memory, 10);
    assert!(!fixture.write(0).3 && !fixture.write(1).3);
    fixture.complete_all();
    assert_eq!(fixture.watermarks(), (2, 0));
    assert!(fixture.journal.reached(2, Durability::Write) && !fixture.journal.reached(1, Durability::Fsync));
    assert!(fixture.journal.reached(3, Durability::Memory));
}

#[test]
fn durable_commit_waits_for_sync_of_predecessors() {
    let mut fixture = Fixture::new(3, 16);
    fixture.append_and_submit(Durability::Write, 10);
    fixture.append_and_submit(Durability::Fsync, 10);
    fixture.append_and_submit(Durability::Write, 10);
    fixture.complete(1);
    assert_eq!((fixture.watermarks(), fixture.in_flight.len()), ((0, 0), 2), "first write is in flight");
    fixture.complete(0);
    assert_eq!((fixture.watermarks(), fixture.synced(1)), ((2, 0), vec![FileId(1)]));
    // The third write completes after the sync was submitted, so it is not covered.
    fixture.complete(0);
    fixture.complete(0);
    assert_eq!(fixture.watermarks(), (3, 2));
    assert!(fixture.in_flight.is_empty(), "third commit needs no sync");
    let mut actions = Vec::new();
    assert_eq!(fixture.journal.request_sync(&mut fixture.ids, &mut actions), 3);
    fixture.collect_io(actions);
    fixture.complete(0);
    assert_eq!(fixture.watermarks(), (3, 3));
}

#[test]
fn sync_covers_all_dirty_files() {
    let mut fixture = Fixture::new(4, 4);
    fixture.append_and_submit(Durability::Write, 6000);
    fixture.append_and_submit(Durability::Write, 6000);
    fixture.append_and_submit(Durability::Fsync, 6000);
    assert_eq!(fixture.write(1).0, FileId(2));
    fixture.complete_writes();
    assert_eq!(fixture.synced(0), [FileId(1), FileId(2)]);
    fixture.complete(0);
    assert_eq!(fixture.watermarks(), (3, 3));
}

impl Fixture {
    fn complete_writes(&mut self) {
        while let Some(index) = self.in_flight.iter().position(|(_, steps)| matches!(steps[0], Step::Write { .. })) {
            self.complete(index);
        }
    }
}

#[test]
fn request_sync_covers_buffered_entries() {
    let mut fixture = Fixture::new(3, 16);
    fixture.append(Durability::Memory, 10);
    let mut actions = Vec::new();
    assert_eq!(fixture.journal.request_sync(&mut fixture.ids, &mut actions), 1);
    assert!(actions.is_empty());
    fixture.submit();
    assert!(fixture.write(0).3);
    fixture.complete(0);
    assert_eq!(fixture.watermarks(), (1, 1));
}

#[test]
fn memory_level_commit_lingers() {
    let mut fixture = Fixture::with_batching(4 * BLOCK, 3, 3, 16);
    fixture.append(Durability::Memory, 10);
    fixture.submit_at(Instant(100));
    fixture.append(Durability::Memory, 10);
    fixture.submit_at(Instant(99) + LINGER);
    assert!(fixture.in_flight.is_empty());
    assert_eq!(fixture.journal.next_deadline(), Some(Instant(100) + LINGER));
    fixture.submit_at(Instant(100) + LINGER);
    assert_eq!((fixture.in_flight.len(), fixture.journal.submitted_sequence()), (1, 1), "both went in one write");
    fixture.complete(0);

    fixture.append(Durability::Memory, 10);
    fixture.submit_at(Instant(5_000));
    fixture.append(Durability::Write, 10);
    fixture.submit_at(Instant(5_000));
    assert_eq!(fixture.in_flight.len(), 1, "an awaited entry ends the linger");
    fixture.complete(0);

    fixture.append(Durability::Memory, 4 * BLOCK);
    fixture.submit_at(Instant(6_000));
    assert_eq!(fixture.in_flight.len(), 1, "a large commit does not linger");
}

#[test]
fn unsynced_commit_limit_forces_sync() {
    let mut fixture = Fixture::new(3, 4096);
    for _ in 0..UNSYNCED_COMMITS_MAX {
        fixture.append_and_submit(Durability::Write, 1);
        fixture.complete(0);
    }
    assert_eq!(fixture.in_flight.len(), 1);
    fixture.complete(0);
    assert_eq!(fixture.journal.durable_sequence(), UNSYNCED_COMMITS_MAX as u64);
}

#[test]
fn entries_accumulate_at_full_depth() {
    let mut fixture = Fixture::new(3, 1024);
    for _ in 0..4 {
        fixture.append_and_submit(Durability::Fsync, 10);
    }
    assert_eq!((0..5).map(|_| fixture.append_and_submit(Durability::Fsync, 10)).collect::<Vec<_>>(), [5; 5]);
    assert_eq!(fixture.in_flight.len(), 4);
    fixture.complete(0);
    assert_eq!(fixture.in_flight.len(), 3, "a completion alone submits nothing");
    fixture.submit();
    let (header, _) = CommitHeader::decode(fixture.write(3).2).unwrap();
    assert_eq!((header.sequence, header.entries, header.durable_sequence), (5, 5, 1));
}

#[test]
fn commit_size_is_bounded() {
    let mut fixture = Fixture::new(3, 4096);
    let third = COMMIT_BYTES_MAX / 3;
    let sequences: Vec<u64> = (0..5).map(|_| fixture.append(Durability::Fsync, third)).collect();
    assert_eq!(sequences, [1, 1, 2, 2, 3]);
    assert_eq!(fixture.append(Durability::Fsync, 3 * COMMIT_BYTES_MAX), 4);
    assert_eq!(fixture.append(Durability::Fsync, 1), 5);
    fixture.submit();
    assert_eq!(fixture.in_flight.len(), 4);
    fixture.complete_all();
    fixture.submit();
    fixture.complete_all();
    assert_eq!(fixture.watermarks(), (5, 5));
}

#[test]
fn unwritten_bytes_cause_backpressure() {
    let mut fixture = Fixture::new(3, 8192);
    assert!(fixture.journal.has_capacity(UNWRITTEN_BYTES_MAX), "a single large one passes");
    while fixture.journal.has_capacity(1 << 20) {
        fixture.append(Durability::Memory, 1 << 20);
    }
    assert!(fixture.journal.has_reserve(1 << 20));
    fixture.submit();
    fixture.complete_all();
    assert!(fixture.journal.has_capacity(1 << 20));
}

#[test]
fn first_commit_includes_file_header() {
    let mut fixture = Fixture::new(3, 8);
    fixture.append_and_submit(Durability::Fsync, 13_000);
    fixture.append_and_submit(Durability::Fsync, 13_000);
    let (file, offset, bytes, _) = fixture.write(1);
    assert_eq!((file, offset), (FileId(2), 0));
    let header = FileHeader::decode(bytes).unwrap();
    assert_eq!((header.slot, header.ordinal, header.first_sequence, header.slots), (1, 2, 2, 3));
    let (commit, _) = CommitHeader::decode(&bytes[BLOCK..]).unwrap();
    let (_, first) = CommitHeader::decode(&fixture.write(0).2[BLOCK..]).unwrap();
    assert_eq!((commit.predecessor, header.predecessor, commit.ordinal), (first, first, 2));
}

#[test]
fn producers_cannot_use_reserve_file() {
    let mut fixture = Fixture::new(3, 8);
    let len = 4 * BLOCK;
    fixture.append_and_submit(Durability::Fsync, len);
    fixture.append_and_submit(Durability::Fsync, len);
    assert!(!fixture.journal.has_capacity(len) && fixture.journal.has_reserve(len));
    assert!(fixture.journal.has_capacity(BLOCK / 2), "the rest of the file may be used");
    fixture.complete_all();
    fixture.append_and_submit(Durability::Fsync, len);
    assert!(!fixture.journal.has_capacity(1) && !fixture.journal.has_reserve(len));
    assert_eq!(fixture.journal.files_in_use(), 3);

    // A released file is free once a later file has a durable commit.
    fixture.journal.release(3);
    assert_eq!((fixture.journal.oldest_ordinal(), fixture.journal.files_free()), (Some(2), 1));
    fixture.complete_all();
    assert_eq!((fixture.journal.oldest_ordinal(), fixture.journal.files_free()), (Some(3), 2));
    assert!(fixture.journal.has_capacity(len));
    assert_eq!(fixture.journal.bytes_in_use(), 5 * BLOCK as u64);

    // The newest file can be released after rolling.
    fixture.journal.roll_file();
    fixture.journal.release(4);
    fixture.append_and_submit(Durability::Fsync, 10);
    assert_eq!(fixture.journal.files_in_use(), 2);
    fixture.complete_all();
    assert_eq!((fixture.journal.oldest_ordinal(), fixture.journal.newest_ordinal()), (Some(4), Some(4)));
}

#[test]
fn idle_journal_writes_one_closing_commit() {
    let mut fixture = Fixture::new(3, 4);
    assert_eq!(fixture.journal.next_deadline(), None, "there is nothing to mark");
    fixture.append_and_submit(Durability::Fsync, 10);
    assert_eq!(fixture.journal.next_deadline(), None, "it is not idle");
    fixture.complete(0);
    let deadline = fixture.journal.next_deadline().unwrap();
    let mut actions = Vec::new();
    fixture.journal.close_if_idle(Instant(deadline.0 - 1), 9, &mut fixture.ids, &mut actions);
    assert!(actions.is_empty());
    fixture.journal.close_if_idle(deadline, 9, &mut fixture.ids, &mut actions);
    fixture.collect_io(actions);
    let (_, offset, bytes, durable) = fixture.write(0);
    let (header, _) = CommitHeader::decode(bytes).unwrap();
    assert!(durable && offset == 2 * BLOCK as u64 && header.flags == FLAG_CLOSING && header.entries == 0);
    assert_eq!((header.durable_sequence, header.metadata_offset), (1, 9));
    fixture.complete(0);
    assert_eq!(fixture.journal.next_deadline(), None);

    // The last block of each file is reserved for a closing commit.
    fixture.append_and_submit(Durability::Fsync, 10);
    assert_eq!(fixture.journal.newest_ordinal(), Some(2));
    fixture.complete_all();
}

#[test]
fn closed_journal_prepares_no_file() {
    let mut fixture = Fixture::growing_to(3, 2, 16);
    fixture.append_and_submit(Durability::Fsync, 10);
    let (op, steps) = fixture.in_flight.remove(0);
    assert!(matches!(steps[0], Step::Open { .. }), "another file is prepared: {steps:?}");
    let error = IoError { step: 1, errno: ENOSPC, what: "allocate".to_string() };
    let mut actions = Vec::new();
    assert_eq!(fixture.journal.completed(op, &Err(error), &mut fixture.ids, &mut actions), Ok(true));
    actions.retain(|action| !matches!(action, Action::Log { .. }));
    fixture.collect_io(actions);
    fixture.complete_all();

    let mut actions = Vec::new();
    assert!(!fixture.journal.close(Instant(1), 0, &mut fixture.ids, &mut actions), "closing commit is in flight");
    fixture.collect_io(actions);
    fixture.complete_all();
    let mut actions = Vec::new();
    assert!(fixture.journal.close(Instant(2), 0, &mut fixture.ids, &mut actions));
    assert_eq!(fixture.journal.next_deadline(), None);
    fixture.journal.submit_pending(Instant(2 * PREPARE_RETRY.0), 0, &mut fixture.ids, &mut actions);
    assert!(actions.is_empty(), "I/O after close: {actions:?}");
}

#[test]
fn failed_preparation_is_not_retried_once_the_file_is_unneeded() {
    let mut fixture = Fixture::new(3, 16);
    fixture.append_and_submit(Durability::Fsync, 10);
    fixture.journal.roll_file();
    fixture.append_and_submit(Durability::Fsync, 10);
    fixture.journal.request_reserve(14);
    fixture.submit_at(Instant(1));
    let (op, steps) = fixture.in_flight.pop().unwrap();
    assert!(matches!(steps[0], Step::Open { .. }), "the reserve needs another file: {steps:?}");
    let error = IoError { step: 0, errno: ENOSPC, what: "open".to_string() };
    let mut actions = Vec::new();
    assert_eq!(fixture.journal.completed(op, &Err(error), &mut fixture.ids, &mut actions), Ok(true));
    let Some(Action::Io { op: removal, .. }) = actions.pop() else { panic!("the partial file is removed") };
    assert_eq!(fixture.journal.completed(removal, &Ok(Vec::new()), &mut fixture.ids, &mut actions), Ok(true));
    fixture.submit_at(Instant(2));
    assert_eq!(fixture.journal.next_deadline(), Some(Instant(2) + PREPARE_RETRY));
    fixture.journal.request_reserve(0);
    assert_eq!(fixture.journal.next_deadline(), None, "a deadline without work would make the shard spin");
}

#[test]
fn commit_buffers_are_reused() {
    let mut fixture = Fixture::new(3, 1024);
    fixture.append_and_submit(Durability::Fsync, 10);
    fixture.complete(0);
    let mut addresses = Vec::new();
    for _ in 0..10 {
        fixture.append_and_submit(Durability::Fsync, 10);
        addresses.push(fixture.write(0).2.as_ptr());
        fixture.complete(0);
    }
    assert!(addresses.iter().all(|address| *address == addresses[0]));

    // A buffer that is still referenced is not reused.
    fixture.append_and_submit(Durability::Fsync, 10);
    let held = fixture.write(0).2.clone();
    fixture.complete(0);
    fixture.append_and_submit(Durability::Fsync, 10);
    assert_ne!(fixture.write(0).2.as_ptr(), held.as_ptr());
}

#[test]
fn write_error_is_permanent() {
    let mut fixture = Fixture::new(3, 16);
    fixture.append_and_submit(Durability::Fsync, 10);
    fixture.append_and_submit(Durability::Fsync, 10);
    let error = IoError { step: 0, errno: EIO, what: "write".to_string() };
    let (op, _) = fixture.in_flight.remove(1);
    let mut actions = Vec::new();
    let failure = fixture.journal.completed(op, &Err(error), &mut fixture.ids, &mut actions).unwrap_err();
    assert_eq!((failure.path.as_str(), failure.error.errno), ("shard-0/journal-0000", EIO));
    fixture.complete(0);
    assert_eq!(fixture.watermarks(), (0, 0), "later completions must not advance the watermarks");
    assert!(!fixture.journal.has_capacity(1) && !fixture.journal.has_reserve(1));
    fixture.append_and_submit(Durability::Fsync, 10);
    assert!(fixture.in_flight.is_empty());
}

#[test]
fn ignores_foreign_completions() {
    let mut fixture = Fixture::new(3, 16);
    fixture.append_and_submit(Durability::Fsync, 10);
    let foreign = fixture.ids.op();
    assert_eq!(fixture.journal.completed(foreign, &Ok(Vec::new()), &mut fixture.ids, &mut Vec::new()), Ok(false));
    assert_eq!(fixture.watermarks(), (0, 0));
}

#[test]
fn inspect_lists_regions() {
    let mut fixture = Fixture::new(3, 8);
    fixture.append(Durability::Fsync, 100);
    fixture.append_and_submit(Durability::Write, 5000);
    fixture.append_and_submit(Durability::Fsync, 10);
    let mut file = vec![0; 8 * BLOCK];
    for index in 0..2 {
        let (_, offset, bytes, _) = fixture.write(index);
        file[offset as usize..][..bytes.len()].copy_from_slice(bytes);
    }
    let short = |parts: &[Part]| {
        let name = |part: &Part| match part {
            Part::File(header) => alloc::format!("file {}", header.ordinal),
            Part::Commit(at, header) => alloc::format!("{at}: commit {}", header.sequence),
            Part::Entry(at, header) => alloc::format!("{at}: entry {}", header.payload_len),
            other => other.to_string(),
        };
        parts.iter().map(name).collect::<Vec<_>>()
    };
    let intact = [
        "file 1",
        "4096: commit 1",
        "4272: entry 100",
        "4464: entry 5000",
        "12288: commit 2",
        "12464: entry 10",
        "16384 to 32768: blank",
    ];
    assert_eq!(short(&inspect(&file, BLOCK)), intact);

    file[5000] ^= 1;
    let parts = short(&inspect(&file, BLOCK));
    assert_eq!(parts[4], "4464 to 9464: CORRUPT: payload checksum mismatch");
    assert_eq!(parts.len(), intact.len() + 1);
    file[4100] ^= 1;
    let parts = short(&inspect(&file, BLOCK));
    assert_eq!(parts[1], "4096 to 8192: CORRUPT: commit header: checksum mismatch");
    assert!(parts[3].starts_with("12288: after chain break: commit 2 of incarnation 1, 1 entries"), "{parts:?}");
    file[0] = 0;
    assert_eq!(short(&inspect(&file, BLOCK))[0], "0 to 4096: CORRUPT: missing file header");
    assert_eq!(inspect(&[0; 100], BLOCK), [Part::Blank(0..100)]);
    assert!(inspect(&[], BLOCK).iter().all(|part| matches!(part, Part::Blank(_))));
}

#[test]
fn spaced_commits_overlap_on_a_slow_device() {
    let mut fixture = Fixture::with_batching(2 * BLOCK, 3, 3, 64);
    fixture.append(Durability::Fsync, 2 * BLOCK);
    fixture.submit_at(Instant(2_000));
    fixture.journal.set_commit_times(super::CommitTimes { small: Instant(4_000), any: Instant::ZERO });
    fixture.append(Durability::Fsync, 2 * BLOCK);

    fixture.submit_at(Instant(3_999));
    assert_eq!(fixture.in_flight.len(), 1);
    fixture.submit_at(Instant(4_000));
    assert_eq!(fixture.in_flight.len(), 2);
}

#[test]
fn sealed_commits_wait_for_the_byte_budget() {
    let mut fixture = Fixture::with_batching(2 * BLOCK, 3, 3, 64);
    fixture.journal.set_commit_times(super::CommitTimes { small: Instant::ZERO, any: Instant(4_000) });
    fixture.append(Durability::Fsync, 2 * BLOCK);
    fixture.journal.roll_file();

    fixture.submit_at(Instant(3_999));
    assert_eq!((fixture.in_flight.len(), fixture.journal.next_deadline()), (0, Some(Instant(4_000))));
    fixture.submit_at(Instant(4_000));
    assert_eq!((fixture.in_flight.len(), fixture.journal.next_deadline()), (1, None));
}
