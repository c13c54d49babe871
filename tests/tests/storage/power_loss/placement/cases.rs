//! Directed tests of placement: device bytes, corruption, I/O errors and the format.

use corelog_base::io::{EIO, ENOSPC};
use corelog_base::types::{Durability, LeaderEpoch, Micros, Offset};
use corelog_shard::recovery::{RecoveryEvent, StartOptions, recover};
use corelog_shard::shard::StartErrorKind;
use corelog_storage::Reserve;
use corelog_storage::Volume;
use corelog_storage::journal::format::ENTRY_HEADER_LEN;
use corelog_storage::journal::inspect::{Part, inspect};
use corelog_storage::journal::{EntryHeader, EntryKind};
use corelog_tests::harness::by_tier;
use corelog_tests::sim::disk::{Fault, FaultDisk, StepKind};
use corelog_wire::record_batch::{ProduceRules, batches, validate};

use crate::formats;
use crate::power_loss::model::{BLOCK, placing_config};
use crate::power_loss::store::{PARTITIONS, Store, TOPIC, build, parse};

const FIRST_SEGMENT: &str = "topics/t-0/00000000000000000000.log";
const FIXTURE: &str = "v4-placed";

/// Returns the batch at `offset`. It has one record and is large enough to be placed.
fn batch(offset: i64) -> Vec<u8> {
    build(offset, LeaderEpoch(0), 1_700_000_000_001 + offset, 9_000, None)
}

/// Returns a store that starts a write-back pass only on request. Partition 0 has `count` batches, each in its own commit.
fn filled(level: Durability, segment_bytes: u64, count: usize) -> Store {
    let config = placing_config(256 << 10, 16 << 20);
    let mut store = Store::with_config(config, 0, segment_bytes, false);
    store.set_durability(0, level);
    (0..count).for_each(|_| store.commit(0, 1));
    assert!(store.logs.stats().placed_bytes > 0);
    store
}

/// Flips a bit of the batch at `offset`, which is in the first segment.
fn corrupt(disk: &mut FaultDisk, offset: usize) {
    disk.corrupt(FIRST_SEGMENT, |bytes| bytes[offset * batch(0).len() + 100] ^= 1);
}

fn fault(on: StepKind, path: &str, errno: i32) -> Fault {
    Fault { on, path: path.to_owned(), skip: 0, times: 1, errno }
}

impl Store {
    fn set_durability(&mut self, index: usize, level: Durability) {
        let mut config = self.logs.partition(self.id(index)).config().clone();
        config.durability = level;
        self.logs.reconfigure(self.id(index), config);
    }

    fn append_next(&mut self, index: usize) {
        let id = self.id(index);
        let bytes = batch(self.logs.log_end_offset(id).0);
        assert!(self.logs.has_capacity(bytes.len()));
        self.logs.append_as_follower(self.now, id, &parse(&bytes), Reserve::Denied).unwrap();
    }

    /// Appends `count` batches in one commit.
    fn commit(&mut self, index: usize, count: usize) {
        (0..count).for_each(|_| self.append_next(index));
        self.run_until_idle();
    }

    /// Waits for the closing commit, which marks all others as durable.
    fn mark_durable(&mut self) {
        self.now.monotonic += Micros::from_millis(200);
        self.run_until_idle();
    }

    fn stop(&mut self) {
        self.logs.begin_stop();
        self.run_until_idle();
        assert!(self.logs.is_stopped());
    }

    /// Verifies the batches of a partition and returns their offsets.
    fn offsets(&mut self, index: usize) -> Vec<i64> {
        let bytes = self.read_all(self.id(index));
        let found: Vec<_> = batches(&bytes).map(Result::unwrap).collect();
        assert!(found.iter().all(|found| found.as_bytes() == batch(found.base_offset())));
        found.iter().map(|found| found.base_offset()).collect()
    }
}

#[test]
fn large_appends_are_written_once() {
    for (is_leader, level) in [(true, Durability::Fsync), (false, Durability::Fsync), (false, Durability::Write)] {
        let config = placing_config(512 << 10, 64 << 20);
        let mut store = Store::with_config(config, 0, 8 << 20, false);
        (0..2).for_each(|index| store.set_durability(index, level));

        let mut record_bytes = 0;
        for number in 0..300 {
            let id = store.id(number % 2);
            let base = if is_leader { 0 } else { store.logs.log_end_offset(id).0 };
            let bytes = build(base, LeaderEpoch(0), store.now.wall_ms + 1, 120_000, None);
            assert!(store.logs.has_capacity(bytes.len()));
            if is_leader {
                let rules = ProduceRules { now_ms: store.now.wall_ms, ..ProduceRules::default() };
                let (batch, validated) = validate(&bytes, &rules).unwrap();
                store.logs.append(store.now, id, &batch, &validated, Reserve::Denied).unwrap();
            } else {
                store.logs.append_as_follower(store.now, id, &parse(&bytes), Reserve::Denied).unwrap();
            }
            record_bytes += bytes.len();
            store.run_until_idle();
        }
        store.stop();

        let ratio = store.written_bytes as f64 / record_bytes as f64;
        println!("leader: {is_leader}, {level:?}: {ratio:.3} device bytes per record byte");
        assert!((1.0..=1.15).contains(&ratio));
    }
}

/// Commits 60 batches to each of `busy` partitions, with 128 KiB of preallocation per file. Checks partition 0 after a
/// crash at each commit, and returns its number of segments.
fn count_segments(busy: usize) -> usize {
    let mut store = Store::with_config(placing_config(256 << 10, 16 << 20), 0, 1 << 20, false);
    let config = store.logs.partition(store.id(0)).config().clone();
    for index in PARTITIONS..busy {
        store.logs.create(TOPIC, "t", index as i32, LeaderEpoch(0), config.clone());
    }

    for offset in 0..60 {
        let stats = store.logs.stats();
        let free_bytes = 16 * busy as u64 * (128 << 10) + stats.dirty_bytes + 2 * stats.journal_file_bytes;
        store.logs.set_free_bytes(Volume { total_bytes: 1 << 40, free_bytes }, free_bytes, &mut Vec::new());
        (0..busy).for_each(|index| store.append_next(index));
        store.run_until_idle();

        let mut recovered = store.reopen(store.disk.restart(offset as u64)).unwrap();
        assert_eq!(recovered.offsets(0), Vec::from_iter(0..=offset));
    }
    store.logs.partition(store.id(0)).segments().len()
}

#[test]
fn many_busy_segments_roll_instead_of_growing() {
    assert_eq!(count_segments(4), 1);
    assert!((3..=5).contains(&count_segments(8)));
}

/// Checks that `disk` opens only with consent and then has the `expected` offsets, and that no later crash loses more.
fn check_loss(store: &Store, disk: &FaultDisk, expected: &[i64]) {
    let error = store.reopen(disk.clone()).err().expect("the loss is reported");
    assert!(error.kind == StartErrorKind::Corrupt, "{}", error.message);
    assert!(error.message.contains("topics/t-0/") || error.message.contains("journal is corrupt"), "{}", error.message);

    // A change of the shard count rewrites the segments during recovery.
    for shards in [1, 2] {
        for disk in store.interrupt_accepting_loss(disk, shards) {
            assert_eq!(store.reopen_accepting_loss(disk).offsets(0), expected, "{shards} shards");
        }
    }

    let mut accepted = store.reopen_accepting_loss(disk.clone());
    accepted.logs.request_checkpoint();
    let mut seed = 0;
    while (0..by_tier(3, 1, 1)).all(|_| accepted.step()) {
        seed += 1;
        check_crash_after_loss(store, &accepted.disk.restart(seed), expected, seed);
    }
    accepted.run_until_idle();
    assert_eq!(accepted.offsets(0), expected);

    let end = accepted.logs.log_end_offset(accepted.id(0)).0;
    (0..3).for_each(|_| accepted.commit(0, 1));
    let expected = [expected, &[end, end + 1, end + 2]].concat();
    assert_eq!(accepted.crash(1).offsets(0), expected);
    accepted.stop();

    let mut restarted = accepted.crash(2);
    assert_eq!(restarted.offsets(0), expected);
    assert!(!restarted.has_salvage_files());
}

/// Checks a disk that crashed after a loss was accepted. Until the next checkpoint, that loss may need consent again.
fn check_crash_after_loss(store: &Store, disk: &FaultDisk, expected: &[i64], seed: u64) {
    let mut again = store.reopen(disk.clone()).unwrap_or_else(|_| store.reopen_accepting_loss(disk.clone()));
    assert_eq!(again.offsets(0), expected, "second crash at step {seed}");

    // The third crash follows new appends, and comes at a different point of the pass each time.
    let end = again.logs.log_end_offset(again.id(0));
    again.logs.request_checkpoint();
    again.append_next(0);
    while again.logs.durable_end_offset(again.id(0)) == end {
        assert!(again.step());
    }
    for _ in 0..seed * 7 % 40 {
        again.step();
    }
    let offsets = store.reopen_accepting_loss(again.disk.restart(seed)).offsets(0);
    assert_eq!(offsets, [expected, &[end.0]].concat(), "third crash at step {seed}");
}

#[test]
fn corrupt_durable_run_is_data_loss() {
    let mut store = filled(Durability::Fsync, 1 << 20, 6);
    store.commit(0, 2);
    store.mark_durable();
    for lost in [4, 6, 7] {
        let mut disk = store.disk.restart(0);
        corrupt(&mut disk, lost as usize);
        check_loss(&store, &disk, &Vec::from_iter((0..8).filter(|offset| *offset != lost)));
    }
}

#[test]
fn corrupt_buffered_run_is_data_loss_once_synced() {
    let mut store = filled(Durability::Write, 1 << 20, 6);
    let mut disk = store.disk.kill(0);
    corrupt(&mut disk, 4);
    assert_eq!(store.reopen(disk).unwrap().offsets(0), [0, 1, 2, 3]);

    store.set_durability(0, Durability::Fsync);
    store.commit(0, 1);
    store.mark_durable();
    let mut disk = store.disk.restart(0);
    corrupt(&mut disk, 4);
    check_loss(&store, &disk, &[0, 1, 2, 3, 5, 6]);
}

#[test]
fn missing_segment_is_data_loss() {
    // Each segment has five batches, of which the journal has the first.
    let mut store = filled(Durability::Fsync, 48 << 10, 10);
    store.mark_durable();
    for (base, expected) in [(0, 5..10), (5, 0..6)] {
        let mut disk = store.disk.restart(0);
        disk.erase(&format!("topics/t-0/{base:020}.log"));
        check_loss(&store, &disk, &Vec::from_iter(expected));
    }
}

#[test]
fn placed_batches_survive_the_loss_of_an_earlier_reference() {
    let mut store = filled(Durability::Fsync, 1 << 20, 8);
    store.mark_durable();

    let mut disk = store.disk.restart(0);
    let mut found = journal_entries(&disk).into_iter();
    let (path, at, _) =
        found.find(|(.., entry)| entry.kind == EntryKind::Reference && entry.base_offset.0 == 4).unwrap();
    disk.corrupt(&path, |bytes| bytes[at as usize + ENTRY_HEADER_LEN] ^= 1);
    check_loss(&store, &disk, &[0, 1, 2, 3, 5, 6, 7]);
}

#[test]
fn accepting_a_loss_needs_space_for_the_batches_that_move() {
    let mut store = filled(Durability::Fsync, 1 << 20, 6);
    store.mark_durable();
    let mut disk = store.disk.restart(0);
    corrupt(&mut disk, 3);

    let mut full = disk.clone();
    full.inject(fault(StepKind::Write, "salvage/", ENOSPC));
    let options = StartOptions { accept_loss: true, ..Store::options(store.now, 1) };
    let error = recover(&mut full, store.config.clone(), &options).err().expect("the start fails");
    assert!(error.message.contains("free disk space"), "{}", error.message);
    assert_eq!(store.reopen_accepting_loss(full.kill(0)).offsets(0), [0, 1, 2, 4, 5]);
}

#[test]
fn transient_read_error_is_no_torn_write() {
    let store = filled(Durability::Write, 1 << 20, 6);
    let mut disk = store.disk.kill(0);
    // The whole range fails, and then its first block.
    disk.inject(Fault { times: 2, ..fault(StepKind::Read, FIRST_SEGMENT, EIO) });
    assert_eq!(store.reopen(disk).unwrap().offsets(0), [0, 1, 2, 3, 4, 5]);
}

#[test]
fn locked_segment_delays_recovery() {
    let store = filled(Durability::Fsync, 1 << 20, 4);
    let mut disk = store.disk.kill(0);
    disk.lock(FIRST_SEGMENT);
    assert_eq!(store.reopen(disk).err().map(|error| error.kind), Some(StartErrorKind::Locked));
}

/// Runs the store until it fails.
fn expect_fatal(store: &mut Store) {
    while let Ok(moved) = store.try_step() {
        assert!(moved, "the error must be fatal");
    }
}

#[test]
fn failed_segment_io_fails_its_commit() {
    for (level, on) in [(Durability::Fsync, StepKind::Write), (Durability::Write, StepKind::Sync)] {
        let mut store = filled(level, 1 << 20, 4);
        store.disk.inject(fault(on, FIRST_SEGMENT, EIO));
        store.set_durability(0, Durability::Fsync);
        store.append_next(0);
        expect_fatal(&mut store);
        assert_eq!(store.logs.durable_end_offset(store.id(0)), Offset(4));

        for seed in 0..8 {
            let offsets = store.reopen(store.disk.restart(seed)).unwrap().offsets(0);
            assert!([0, 1, 2, 3, 4].starts_with(&offsets) && (offsets.len() >= 4 || level == Durability::Write));
        }
    }
}

#[test]
fn failed_sync_of_buffered_runs_is_not_retried() {
    for (syncfs_min, path) in [("1000", FIRST_SEGMENT), ("1", "everything")] {
        let mut store = filled(Durability::Write, 1 << 20, 4);
        store.config.set("corelog.syncfs.partitions.min", syncfs_min).unwrap();
        let mut store = store.reopen(store.disk.kill(0)).unwrap();
        store.set_durability(0, Durability::Write);
        (0..3).for_each(|_| store.commit(0, 1));

        store.disk.inject(fault(StepKind::Sync, path, ENOSPC));
        store.logs.request_checkpoint();
        expect_fatal(&mut store);
        assert!(store.reopen(store.disk.restart(0)).unwrap().offsets(0).starts_with(&[0, 1, 2, 3]));
    }
}

/// Returns a store whose journal has references of both modes, and a log end entry that voids offsets 3 and 4 of partition 0.
fn write_fixture() -> Store {
    let config = placing_config(96 << 10, 16 << 20);
    let mut store = Store::with_config(config, 0, 48 << 10, false);
    store.set_durability(0, Durability::Write);
    for count in [1, 1, 1, 2] {
        store.commit(0, count);
        store.commit(2, count);
    }

    let mut disk = store.disk.kill(0);
    corrupt(&mut disk, 3);
    let mut store = store.reopen(disk).unwrap();
    while !has_log_end(&store.disk) {
        assert!(store.step());
    }
    // With the bit flipped back, only the entry ends the log.
    corrupt(&mut store.disk, 3);

    // The rest of these files is preallocated space.
    for path in ["metadata/snapshot-a", "metadata/snapshot-b"] {
        store.disk.corrupt(path, |bytes| bytes.truncate(BLOCK));
    }
    store
}

fn has_log_end(disk: &FaultDisk) -> bool {
    journal_entries(disk).iter().any(|(.., entry)| entry.kind == EntryKind::LogEnd)
}

/// Returns the entries of the journal, each with the path of its file and its position there.
fn journal_entries(disk: &FaultDisk) -> Vec<(String, u64, EntryHeader)> {
    let mut entries = Vec::new();
    for path in disk.paths().into_iter().filter(|path| path.starts_with("shard-0/journal")) {
        for part in inspect(&disk.bytes(&path).unwrap(), BLOCK) {
            if let Part::Entry(at, header) = part {
                entries.push((path.clone(), at, header));
            }
        }
    }
    entries
}

#[test]
fn fixture_with_references_opens() {
    let store = write_fixture();
    formats::save_if_requested(&store.disk, FIXTURE);

    for disk in [store.disk.kill(0), formats::load_fixture(FIXTURE)] {
        let mut store = store.reopen(disk).unwrap();
        assert!(store.recovery_events.contains(&RecoveryEvent::PlacedRecords));
        assert!(!store.recovery_events.contains(&RecoveryEvent::TornPlacement));
        assert_eq!(store.offsets(0), [0, 1, 2]);
        assert_eq!(store.offsets(2), [0, 1, 2, 3, 4]);
    }
}
