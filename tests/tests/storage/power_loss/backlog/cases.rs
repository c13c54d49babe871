//! Directed tests of the backlog: device bytes, disk use, shutdown, corruption, I/O errors and the formats.

mod archive;

use corelog_base::config::{BrokerConfig, WriteBackPolicy};
use corelog_base::io::{EIO, ENOSPC};
use corelog_base::types::{LeaderEpoch, Micros, Offset};
use corelog_shard::recovery::{RecoveryEvent, recover};
use corelog_shard::shard::StartErrorKind;
use corelog_storage::journal::EntryKind;
use corelog_storage::journal::inspect::{Part, inspect};
use corelog_storage::scrub::Integrity;
use corelog_storage::{FollowerAppendError, Reserve, TimestampTarget, Volume};
use corelog_tests::harness::by_tier;
use corelog_tests::sim::backlogs::Backlogs;
use corelog_tests::sim::disk::{Fault, FaultDisk, StepKind};
use corelog_tests::sim::snapshots;
use corelog_wire::record_batch::batches;

use crate::formats;
use crate::power_loss::model::{BLOCK, config};
use crate::power_loss::store::{PARTITIONS, Store, TOPIC, build, parse};

const FIRST_SEGMENT: &str = "topics/t-0/00000000000000000000.log";
const JOURNAL_FILE_BYTES: u64 = 128 << 10;
const FIRST_TIMESTAMP: i64 = 1_700_000_000_001;

/// The number of batches in [`filled`]. They take six journal files.
const FILLED: i64 = 72;

/// Returns the batch at `offset`, which has one record.
fn batch(offset: i64) -> Vec<u8> {
    build(offset, LeaderEpoch(0), FIRST_TIMESTAMP + offset, 9_000, None)
}

/// Returns settings with an unlimited backlog.
fn deferring(journal_file: u64, memory: u64) -> BrokerConfig {
    let mut config = config(journal_file, memory);
    config.write_back = WriteBackPolicy::Required;
    config
}

/// Returns a store after a shutdown, whose partition 0 has [`FILLED`] batches. Nearly all of them are in the backlog.
fn filled(segment_bytes: u64) -> Store {
    let mut store = Store::with_config(deferring(JOURNAL_FILE_BYTES, 1 << 20), 0, segment_bytes, false);
    (0..FILLED / 4).for_each(|_| store.commit(0, 4));
    store.stop();

    // The batches in the newest journal file are too few to be flushed.
    let stats = store.logs.stats();
    assert!(stats.backlog_bytes + stats.dirty_bytes > FILLED as u64 * 9_000, "{stats:?}");
    assert!(stats.dirty_bytes < JOURNAL_FILE_BYTES && stats.backlog_written_bytes == 0, "{stats:?}");
    store
}

fn is_journal(path: &str) -> bool {
    path.starts_with("shard-0/journal") || path.starts_with("backlog/")
}

/// Returns the path of the journal file that has the batch at `offset`, and its position there.
fn find_in_journal(disk: &FaultDisk, offset: i64) -> (String, usize) {
    let header = &batch(offset)[..61];
    let mut found = Vec::new();
    for path in disk.paths().into_iter().filter(|path| is_journal(path)) {
        let position = disk.bytes(&path).unwrap().windows(header.len()).position(|window| window == header);
        found.extend(position.map(|position| (path, position)));
    }
    assert_eq!(found.len(), 1, "batch {offset} was carried");
    found.remove(0)
}

impl Store {
    fn append_next(&mut self, index: usize) {
        let id = self.id(index);
        self.append_batch(index, &batch(self.logs.log_end_offset(id).0));
    }

    fn append_batch(&mut self, index: usize, bytes: &[u8]) {
        let id = self.id(index);
        while !self.logs.has_capacity(bytes.len()) {
            assert!(self.step(), "the store is idle without capacity");
        }
        self.logs.append_as_follower(self.now, id, &parse(bytes), Reserve::Denied).unwrap();
    }

    /// Appends `count` batches in one commit.
    fn commit(&mut self, index: usize, count: usize) {
        (0..count).for_each(|_| self.append_next(index));
        self.run_until_idle();
    }

    fn run_for_a_second(&mut self) {
        self.now.monotonic += Micros::from_secs(1);
        self.run_until_idle();
    }

    /// Reports the disk's free space, as the shard does once a second.
    fn measure_free_space(&mut self) {
        let volume = Volume { total_bytes: self.disk.total_bytes(), free_bytes: self.disk.free_bytes() };
        self.logs.set_free_bytes(volume, volume.free_bytes, &mut Vec::new());
    }

    /// Verifies all flushed batches of a partition.
    fn check_integrity(&mut self, index: usize) -> Integrity {
        for _ in 0..5 {
            match self.logs.check_integrity(self.now.monotonic, self.id(index)) {
                Integrity::Unknown => self.run_for_a_second(),
                verdict => return verdict,
            }
        }
        panic!("the check does not end");
    }

    fn stop(&mut self) {
        self.logs.begin_stop();
        self.run_until_idle();
        assert!(self.logs.is_stopped());
    }

    fn restart(&self) -> Self {
        self.reopen(self.disk.restart(0)).unwrap()
    }

    /// Restarts with a limit that requires the whole backlog to be copied.
    fn restart_without_backlog(&mut self) -> Self {
        self.config.journal.backlog_bytes_max = 0;
        self.restart()
    }

    /// Runs until the backlog is empty, and calls `probe` after each disk step.
    fn drain(&mut self, mut probe: impl FnMut(&Self)) {
        for _ in 0..30 {
            while self.step() {
                probe(self);
            }
            if self.logs.stats().backlog_bytes == 0 {
                return;
            }
            self.now.monotonic += Micros::from_secs(1);
        }
        panic!("the backlog is not copied: {:?}", self.logs.stats());
    }

    /// Verifies the batches of a partition and returns their offsets.
    fn offsets(&mut self, index: usize) -> Vec<i64> {
        let bytes = self.read_all(self.id(index));
        let found: Vec<_> = batches(&bytes).map(Result::unwrap).collect();
        assert!(found.iter().all(|found| found.as_bytes() == batch(found.base_offset())));
        found.iter().map(|found| found.base_offset()).collect()
    }

    /// Returns the concatenated segment files of partition 0.
    fn segment_files(&self) -> Vec<u8> {
        let mut paths = self.disk.paths();
        paths.retain(|path| path.starts_with("topics/t-0/") && path.ends_with(".log"));
        paths.sort();
        paths.iter().flat_map(|path| self.disk.bytes(path).unwrap()).collect()
    }
}

#[test]
fn deferred_records_are_written_once() {
    let mut store = Store::with_config(deferring(1 << 20, 16 << 20), 0, 8 << 20, false);
    for _ in 0..60 {
        (0..16).for_each(|number| store.append_next(number % 2));
        store.run_until_idle();
    }
    store.stop();

    let ratio = store.written_bytes as f64 / (60 * 16 * batch(0).len()) as f64;
    assert!((1.0..=1.15).contains(&ratio), "{ratio:.3} device bytes per record byte");
    assert!(store.logs.stats().backlog_files > 4);
}

#[test]
fn small_batches_cost_little_more_than_their_size() {
    const COMMITS: i64 = 40;
    const BATCHES_PER_COMMIT: i64 = 500;

    let small = |offset| build(offset, LeaderEpoch(0), FIRST_TIMESTAMP, 200, None);
    let mut store = Store::with_config(deferring(1 << 20, 16 << 20), 0, 8 << 20, false);
    for number in 0..COMMITS * BATCHES_PER_COMMIT {
        store.append_batch(number as usize % 2, &small(number / 2));
        if (number + 1) % BATCHES_PER_COMMIT == 0 {
            store.run_until_idle();
        }
    }
    store.stop();

    let ratio = store.written_bytes as f64 / (COMMITS * BATCHES_PER_COMMIT) as f64 / small(0).len() as f64;
    assert!((1.0..=1.15).contains(&ratio), "{ratio:.3} device bytes per byte of a segment");
}

#[test]
fn large_last_batches_are_not_carried() {
    const BUSY: usize = 20;
    const ROUNDS: i64 = 8;
    const BATCH_BYTES: usize = 100_000;

    let mut store = Store::with_config(deferring(1 << 20, 8 << 20), 0, 8 << 20, false);
    let config = store.logs.partition(store.id(0)).config().clone();
    for index in PARTITIONS..PARTITIONS + BUSY {
        store.logs.create(TOPIC, "t", index as i32, LeaderEpoch(0), config.clone());
    }

    // Like librdkafka on a saturated broker, the producer fills two journal files before it returns to a partition.
    for offset in 0..ROUNDS {
        for index in PARTITIONS..PARTITIONS + BUSY {
            store.append_batch(index, &build(offset, LeaderEpoch(0), FIRST_TIMESTAMP, BATCH_BYTES, None));
            store.run_until_idle();
        }
    }

    // The first pass has no backlog yet, so it may carry a batch or roll a segment.
    let journals = store.disk.paths().into_iter().filter(|path| is_journal(path));
    let parts = journals.flat_map(|path| inspect(&store.disk.bytes(&path).unwrap(), BLOCK));
    let carried = parts.filter(|part| part.to_string().contains("CarriedRecords")).count();
    assert!(carried <= 2, "{carried} batches were carried");
    assert!(store.logs.iter().all(|log| log.segments().len() <= 2));
}

/// A full disk or a crash leaves a snapshot of zeros, and its producers expire before the write is repeated.
#[test]
fn incomplete_snapshot_without_producers_is_removed() {
    for backlog_bytes_max in [0, u64::MAX] {
        let mut store = Store::with_config(deferring(JOURNAL_FILE_BYTES, 1 << 20), 0, 100_000, false);
        store.logs.set_backlog_limit(backlog_bytes_max);
        let mut incomplete = None;
        for offset in 0..FILLED {
            store.append_batch(0, &batch(offset));

            if let (None, Some(third)) = (&incomplete, store.logs.partition(store.id(0)).segments().get(2)) {
                let path = format!("topics/t-0/{:020}.snapshot", third.base_offset.0);
                store.disk.replace(&path, &[0; 56]);
                incomplete = Some(path);
            }
            store.run_until_idle();
        }

        store.logs.set_backlog_limit(0);
        store.drain(|_| {});
        assert_eq!(store.disk.bytes(&incomplete.unwrap()), None, "with a backlog of {backlog_bytes_max} bytes");
    }
}

#[test]
fn small_segments_get_their_files_from_the_journal() {
    let mut store = Store::with_config(deferring(JOURNAL_FILE_BYTES, 1 << 20), 0, 100_000, false);
    for offset in (0..2 * FILLED).step_by(2) {
        store.append_batch(0, &build(offset, LeaderEpoch(0), FIRST_TIMESTAMP + offset, 4_500, Some(offset / 5)));
        store.run_until_idle();
    }
    let mut files = store.disk.paths();
    files.retain(|path| path.starts_with("topics/t-0/"));
    assert_eq!(files, ["topics/t-0/partition.metadata"]);

    // A snapshot outlasts the segments that it describes.
    let second = store.logs.partition(store.id(0)).segments()[1].base_offset;
    store.logs.begin_log_start(store.id(0), second);
    store.stop();

    let mut store = store.restart_without_backlog();
    store.drain(|_| {});
    store.stop();
    store.check_indexes();
    let segments = store.logs.partition(store.id(0)).segments().len();
    assert_eq!(snapshots::check(&store.disk, &Backlogs::default()).snapshots, segments + 1);
}

#[test]
fn backlog_outlasts_a_shutdown_and_becomes_segment_files() {
    let mut store = filled(200_000).restart();
    assert!(store.recovery_events.contains(&RecoveryEvent::Backlog));
    assert_eq!(store.offsets(0), Vec::from_iter(0..FILLED));
    for offset in (0..FILLED).step_by(5) {
        let timestamp = FIRST_TIMESTAMP + offset;
        assert_eq!(
            store.lookup(store.id(0), TimestampTarget::At(timestamp), Offset(FILLED)),
            Some((offset, timestamp))
        );
    }
    let stats = store.logs.stats();
    assert!(stats.backlog_read_bytes > 0 && stats.backlog_written_bytes == 0, "{stats:?}");

    let mut store = store.restart_without_backlog();
    store.drain(|_| {});
    store.stop();
    assert_eq!(store.logs.stats().backlog_files, 0);
    assert!(store.segment_files() == Vec::from_iter((0..FILLED).flat_map(batch)));
    store.check_indexes();
}

#[test]
fn power_loss_while_the_backlog_is_copied_and_its_files_are_reused() {
    let mut store = filled(200_000).restart_without_backlog();
    let mut number = 0;
    let mut check = |store: &Store| {
        number += 1;
        if number % by_tier(17, 5, 1) == 0 {
            let durable_end = store.logs.durable_end_offset(store.id(0)).0;
            let offsets = store.crash(number).offsets(0);
            assert!(offsets.starts_with(&Vec::from_iter(0..durable_end)), "step {number}: {offsets:?}");
        }
    };

    store.drain(&mut check);
    assert!(store.logs.stats().backlog_written_bytes > 0);
    for _ in 0..10 {
        (0..4).for_each(|_| store.append_next(0));
        store.drain(&mut check);
    }
}

#[test]
fn backlog_stays_readable_on_a_full_disk() {
    let mut store = filled(200_000).restart_without_backlog();
    store.disk.inject(Fault { on: StepKind::Write, path: ".log".to_owned(), skip: 0, times: u32::MAX, errno: ENOSPC });
    (0..3).for_each(|_| store.run_for_a_second());
    assert!(store.logs.stats().backlog_bytes > 0);
    assert_eq!(store.offsets(0), Vec::from_iter(0..FILLED));
    assert_eq!(store.restart().offsets(0), Vec::from_iter(0..FILLED));

    store.disk.heal();
    store.drain(|_| {});
    assert_eq!(store.restart().offsets(0), Vec::from_iter(0..FILLED));
}

#[test]
fn copy_outlasts_failing_reads() {
    let mut store = filled(200_000).restart();
    store.disk.inject(Fault { on: StepKind::Read, path: "journal".to_owned(), skip: 0, times: u32::MAX, errno: EIO });
    store.logs.set_backlog_limit(0);
    (0..2).for_each(|_| store.run_for_a_second());
    assert_eq!(store.logs.stats().backlog_written_bytes, 0);

    store.disk.heal();
    store.drain(|_| {});
    store.stop();
    assert!(store.segment_files() == Vec::from_iter((0..FILLED).flat_map(batch)));
}

#[test]
fn corrupt_batch_affects_no_other() {
    const CORRUPT: i64 = 5;
    const FLIPPED: usize = 100;

    let mut store = filled(1 << 20);
    let (path, position) = find_in_journal(&store.disk, CORRUPT);
    store.disk.corrupt(&path, |bytes| bytes[position + FLIPPED] ^= 1);

    let mut store = store.restart();
    store.expects_corruption = true;
    let id = store.id(0);
    for offset in 0..FILLED {
        let expected = (offset != CORRUPT).then(|| batch(offset));
        assert!(store.read(id, Offset(offset), Offset(FILLED)) == expected, "offset {offset}");
    }
    assert!(store.corrupt.contains(&id));

    // The batch is copied as it is, so that the segment can be repaired like any other.
    let mut store = store.restart_without_backlog();
    store.expects_corruption = true;
    store.drain(|_| {});
    store.stop();
    let mut expected = Vec::from_iter((0..FILLED).flat_map(batch));
    expected[CORRUPT as usize * batch(0).len() + FLIPPED] ^= 1;
    assert!(store.disk.bytes(FIRST_SEGMENT) == Some(expected));
}

#[test]
fn scrubber_verifies_the_backlog_without_copying_it() {
    let stopped = filled(200_000);
    let mut store = stopped.restart();
    assert_eq!(store.check_integrity(0), Integrity::Intact);
    let stats = store.logs.stats();
    assert_eq!(stats.scrub.bytes + stats.dirty_bytes, FILLED as u64 * batch(0).len() as u64);
    assert_eq!(stats.backlog_written_bytes, 0);

    // The length field and a record, in the first and in a later segment.
    for (offset, flipped) in [(0, 9), (5, 100), (41, 10)] {
        let mut disk = stopped.disk.restart(0);
        let (path, position) = find_in_journal(&disk, offset);
        disk.corrupt(&path, |bytes| bytes[position + flipped] ^= 1);

        let mut store = stopped.reopen(disk).unwrap();
        store.expects_corruption = true;
        assert_eq!(store.check_integrity(0), Integrity::Corrupt, "offset {offset}");
        assert!(store.corrupt.contains(&store.id(0)));
    }
}

#[test]
fn corrupt_list_or_files_of_a_span_lose_no_record() {
    // The batches of the second size are in fragments.
    for size in [9_000, 40_000] {
        let record = |offset| build(offset, LeaderEpoch(0), FIRST_TIMESTAMP + offset, size, None);
        let mut stopped = Store::with_config(deferring(JOURNAL_FILE_BYTES, 2 << 20), 0, 200_000, false);
        for offset in 0..FILLED / 2 {
            stopped.append_batch(0, &record(offset));
            stopped.append_batch(2, &batch(offset));
            stopped.run_until_idle();
        }
        stopped.stop();

        // The files of the spans that were already copied are gone.
        let end = stopped.logs.partition(stopped.id(0)).written_point().offset + 10;

        // The first byte of a span's entry is in its list, and the last one in its files if it has any.
        for is_last_byte in [false, true] {
            let mut disk = stopped.disk.restart(0);
            let mut flips = 0;
            for path in disk.paths().into_iter().filter(|path| is_journal(path)) {
                for part in inspect(&disk.bytes(&path).unwrap(), BLOCK) {
                    let Part::Entry(at, header) = part else { continue };
                    if header.kind == EntryKind::Extents && header.partition == 0 && header.base_offset < end {
                        let flipped = at as usize + if is_last_byte { header.payload_len as usize - 1 } else { 0 };
                        disk.corrupt(&path, |bytes| bytes[flipped] ^= 1);
                        flips += 1;
                    }
                }
            }
            assert!(flips > 0);

            let mut store = stopped.reopen(disk).unwrap();
            store.expects_corruption = true;
            store.logs.set_backlog_limit(0);

            // The copier tries each corrupt span five times, a second apart.
            (0..4 * flips).for_each(|_| store.run_for_a_second());
            store.drain(|_| {});
            store.stop();
            assert!(store.corrupt.is_empty());
            assert!(store.segment_files() == Vec::from_iter((0..FILLED / 2).flat_map(record)), "size {size}");
        }
    }
}

#[test]
fn appends_never_wait_for_good_while_the_disk_fills() {
    for files in 6..24 {
        let mut store = Store::with_config(deferring(JOURNAL_FILE_BYTES, 1 << 20), 0, 200_000, false);
        store.expects_corruption = true;
        let used = store.disk.total_bytes() - store.disk.free_bytes();
        store.disk.set_capacity(used + files * JOURNAL_FILE_BYTES);

        let id = store.id(0);
        for offset in 0.. {
            for second in 0.. {
                store.measure_free_space();
                store.run_for_a_second();
                if store.logs.has_capacity(9_100) {
                    break;
                }
                assert!(second < 30, "with {files} files: {:?}", store.logs.stats());
            }

            match store.logs.append_as_follower(store.now, id, &parse(&batch(offset)), Reserve::Denied) {
                Ok(_) => {}
                Err(FollowerAppendError::DiskFull) => break,
                Err(error) => panic!("{error:?}"),
            }
        }
    }
}

#[test]
fn deleting_records_frees_a_disk_that_another_process_has_filled() {
    let mut store = Store::with_config(deferring(1 << 20, 8 << 20), 0, 1 << 20, false);
    store.expects_corruption = true;
    for _ in 0..60 {
        store.commit(0, 1);
        store.commit(2, 20);
    }
    assert!(store.logs.stats().backlog_files > 6);

    store.disk.set_capacity(store.disk.total_bytes() - store.disk.free_bytes());
    store.logs.begin_log_start(store.id(2), Offset(1200));
    for _ in 0..20 {
        store.measure_free_space();
        store.run_for_a_second();
    }

    assert!(store.disk.free_bytes() > 4 << 20, "{} bytes are free: {:?}", store.disk.free_bytes(), store.logs.stats());
    assert_eq!(store.restart().offsets(0), Vec::from_iter(0..60));
}

#[test]
fn missing_journal_file_is_data_loss() {
    let store = filled(200_000);
    let mut disk = store.disk.restart(0);
    disk.erase(&find_in_journal(&disk, 41).0);
    let error = store.reopen(disk.clone()).err().expect("the loss is reported");
    assert!(error.kind == StartErrorKind::Corrupt, "{}", error.message);

    let mut accepted = store.reopen_accepting_loss(disk);
    accepted.expects_corruption = true;
    accepted.commit(0, 1);
    accepted.stop();

    // The loss needs no consent again, and the batches that have neither bytes nor a list in that file are kept.
    let mut restarted = accepted.restart();
    restarted.expects_corruption = true;
    for offset in [1, 70, FILLED] {
        let found = restarted.read(restarted.id(0), Offset(offset), Offset(offset + 1));
        assert!(found == Some(batch(offset)), "offset {offset}");
    }
}

/// Returns the store's disk without the directory of partition 0.
fn without_directory(store: &Store) -> FaultDisk {
    let mut disk = store.disk.restart(0);
    for path in disk.paths().iter().filter(|path| path.starts_with("topics/t-0/")) {
        disk.erase(path);
    }
    disk.erase("topics/t-0");
    disk
}

#[test]
fn missing_directory_is_no_loss_if_the_backlog_has_all_of_its_files() {
    let store = filled(200_000);
    let mut store = store.reopen(without_directory(&store)).unwrap().restart_without_backlog();
    store.drain(|_| {});
    store.stop();
    assert!(store.segment_files() == Vec::from_iter((0..FILLED).flat_map(batch)));
    store.check_indexes();
}

#[test]
fn missing_directory_is_refused_although_the_backlog_has_its_records() {
    // The first segment is too large for its indexes to be deferred.
    let mut store = Store::with_config(deferring(1 << 20, 16 << 20), 0, 5 << 20, false);
    (0..40).for_each(|_| store.commit(0, 16));
    store.stop();

    let disk = without_directory(&store);
    let error = store.reopen(disk.clone()).err().expect("the loss is reported");
    assert!(error.message.contains("topics/t-0 is missing"), "{}", error.message);

    let mut accepted = store.reopen_accepting_loss(disk);
    accepted.expects_corruption = true;
    assert_eq!(accepted.offsets(0), Vec::from_iter(0..640));
}

#[test]
fn lowering_the_limit_completes_write_back_under_load() {
    let mut store = filled(200_000).restart();
    store.logs.set_backlog_limit(0);
    (0..8).for_each(|_| store.commit(0, 4));
    assert_eq!(store.logs.stats().backlog_bytes, 0);

    store.stop();
    assert!(store.segment_files() == Vec::from_iter((0..FILLED + 32).flat_map(batch)));
}

#[test]
fn segments_that_expire_without_a_sync_do_not_outlast_the_next_checkpoint() {
    let mut store = filled(200_000);
    store.config.syncfs_partitions_min = 1;
    let mut store = store.restart_without_backlog();
    store.drain(|_| {});
    let has_first_segment =
        |disk: &FaultDisk| disk.paths().iter().any(|path| path.contains("t-0/00000000000000000000"));
    assert!(has_first_segment(&store.disk));

    store.logs.begin_log_start(store.id(0), Offset(FILLED / 2));
    store.run_until_idle();
    store.logs.request_checkpoint();
    store.run_until_idle();

    for seed in 0..20 {
        assert!(!has_first_segment(&store.crash(seed).disk), "seed {seed}");
    }
}

#[test]
fn files_behind_an_older_backlog_are_freed_without_copying_it() {
    let mut store = Store::with_config(deferring(1 << 20, 16 << 20), 0, 8 << 20, false);
    store.commit(0, FILLED as usize);
    (0..100).for_each(|_| store.commit(2, 16));
    assert!(store.logs.stats().backlog_files > 10);

    store.disk.inject(Fault { on: StepKind::Write, path: ".log".to_owned(), skip: 0, times: u32::MAX, errno: ENOSPC });
    store.logs.begin_log_start(store.id(2), Offset(1600));
    (0..8).for_each(|_| store.run_for_a_second());

    // Partition 0 needs the files from its batches to their list, which the first pass wrote.
    let stats = store.logs.stats();
    assert!(stats.backlog_files <= 3 && stats.backlog_written_bytes == 0, "{stats:?}");

    // The freed files are reused.
    store.disk.heal();
    store.run_for_a_second();
    for seed in 0..10 {
        (0..10).for_each(|_| store.commit(2, 16));
        assert_eq!(store.crash(seed).offsets(0), Vec::from_iter(0..FILLED), "seed {seed}");
    }
}

#[test]
fn truncation_cuts_the_backlog_instead_of_copying_it() {
    // In the tail, within a span, and at the start of a segment.
    let stopped = filled(200_000);
    for end in [FILLED - 1, 50, stopped.logs.partition(stopped.id(0)).segments()[1].base_offset.0] {
        let mut store = stopped.restart();
        store.logs.truncate(store.id(0), Offset(end), &mut store.actions).unwrap();
        while store.truncated.is_empty() && store.step() {}
        assert_eq!(store.truncated[&store.id(0)], Ok(Offset(end)));
        assert_eq!(store.logs.stats().backlog_written_bytes, 0);

        store.commit(0, 2);
        assert_eq!(store.offsets(0), Vec::from_iter(0..end + 2));
        let mut store = store.restart_without_backlog();
        store.drain(|_| {});
        store.stop();
        assert!(store.segment_files() == Vec::from_iter((0..end + 2).flat_map(batch)), "end {end}");
    }
}

#[test]
fn quiet_partitions_do_not_keep_journal_files() {
    const QUIET: usize = 40;
    /// The files that recovery replays, the slack of the backlog, and the files that await a checkpoint or are free.
    const JOURNAL_SLACK_BYTES: u64 = 16 * JOURNAL_FILE_BYTES;
    /// Each of a partition's files takes whole blocks.
    const PARTITION_SLACK_BYTES: u64 = 5 * BLOCK as u64;

    let mut store = Store::with_config(deferring(JOURNAL_FILE_BYTES, 2 << 20), 0, JOURNAL_FILE_BYTES, false);
    let mut config = store.logs.partition(store.id(0)).config().clone();
    for index in PARTITIONS..PARTITIONS + QUIET {
        store.logs.create(TOPIC, "t", index as i32, LeaderEpoch(0), config.clone());
    }
    config.retention_bytes = 4 * JOURNAL_FILE_BYTES as i64;
    store.logs.reconfigure(store.id(0), config);

    let used_bytes = |store: &Store| store.disk.total_bytes() - store.disk.free_bytes();
    let constant = used_bytes(&store) + JOURNAL_SLACK_BYTES + QUIET as u64 * PARTITION_SLACK_BYTES;

    // Each journal file gets a batch that is kept for ever.
    for round in 0..2 * QUIET {
        store.append_next(PARTITIONS + round % QUIET);
        (0..3).for_each(|_| store.commit(0, 4));
        store.run_for_a_second();

        let live: u64 = store.logs.iter().map(|log| log.size_bytes()).sum();
        assert!(used_bytes(&store) <= live * 5 / 4 + constant, "{} bytes for {live} live ones", used_bytes(&store));
    }

    let stats = store.logs.stats();
    assert!(stats.backlog_bytes > 0 && stats.backlog_written_bytes > 0, "{stats:?}");
    assert!(store.logs.log_start_offset(store.id(0)) > Offset(0), "retention has deleted segments");
    for index in PARTITIONS..PARTITIONS + QUIET {
        assert_eq!(store.offsets(index), [0, 1]);
    }
}

/// The number of batches in [`merged`].
const MERGED: i64 = 160;

/// Returns a store after a shutdown, whose partition 0 has had a span for each of its [`MERGED`] batches.
fn merged() -> Store {
    let mut store = Store::with_config(deferring(JOURNAL_FILE_BYTES, 2 << 20), 0, 1 << 20, false);

    // Such small journal files have so much padding that the oldest would be copied.
    store.disk.inject(Fault {
        on: StepKind::Open,
        path: ".log".to_owned(),
        skip: 0,
        times: u32::MAX,
        errno: super::EMFILE,
    });
    for _ in 0..MERGED {
        store.commit(0, 1);
        store.commit(2, 13);
        store.logs.request_checkpoint();
        store.run_until_idle();
    }
    store.disk.heal();
    store.stop();
    store
}

#[test]
fn merged_spans_are_read_and_copied_from_either_copy_of_their_nodes() {
    let stopped = merged();
    let spans = stopped.logs.partition(stopped.id(0)).backlog().spans();
    assert!(spans.len() < 32 && spans.iter().any(|span| span.level > 1), "{spans:?}");

    // Pair the copies of each node by their checksum.
    let mut nodes = std::collections::BTreeMap::<_, Vec<_>>::new();
    for path in stopped.disk.paths().into_iter().filter(|path| !path.starts_with("metadata")) {
        for part in inspect(&stopped.disk.bytes(&path).unwrap_or_default(), BLOCK) {
            if let Part::Entry(at, header) = part
                && header.kind == EntryKind::Extents
                && header.partition < 0
            {
                nodes.entry(header.payload_crc).or_default().push((path.clone(), at as usize));
            }
        }
    }
    nodes.retain(|_, copies| copies.len() == 2);
    assert!(nodes.len() > 30 && nodes.values().all(|copies| copies[0].0 != copies[1].0));

    let mut disk = stopped.disk.restart(0);
    for (number, copies) in nodes.values().enumerate() {
        let (path, at) = &copies[number % 2];
        disk.corrupt(path, |bytes| bytes[*at] ^= 1);
    }

    let mut store = stopped.reopen(disk).unwrap();
    assert_eq!(store.offsets(0), Vec::from_iter(0..MERGED));
    store.logs.begin_log_start(store.id(2), Offset(13 * MERGED));
    store.logs.set_backlog_limit(0);
    let mut number = 0;
    store.drain(|store| {
        number += 1;
        if number % by_tier(997, 397, 17) == 0 {
            assert_eq!(store.crash(number).offsets(0), Vec::from_iter(0..MERGED), "step {number}");
        }
    });
    store.stop();
    assert!(store.segment_files() == Vec::from_iter((0..MERGED).flat_map(batch)));
}

#[test]
fn deleted_records_leave_the_disk_within_five_minutes() {
    let secret = build(0, LeaderEpoch(0), FIRST_TIMESTAMP - 1, 500, None);
    let has_secret = |disk: &FaultDisk| {
        let mut files = disk.paths().into_iter().filter_map(|path| disk.bytes(&path));
        files.any(|bytes| bytes.windows(61).any(|window| *window == secret[..61]))
    };

    // A backlog that is never copied stands for a device without spare bandwidth.
    for (policy, has_deadline) in
        [(WriteBackPolicy::Spare, false), (WriteBackPolicy::Required, false), (WriteBackPolicy::Required, true)]
    {
        for restarts in [false, true] {
            let mut config = config(JOURNAL_FILE_BYTES, 1 << 20);
            config.write_back = policy;
            config.journal.erase_deadline = has_deadline.then_some(Micros::from_secs(300));
            let mut store = Store::with_config(config, 0, 200_000, false);
            store.append_batch(2, &secret);
            store.commit(0, 8);
            store.logs.begin_log_start(store.id(2), Offset(1));
            store.run_until_idle();
            if restarts {
                store = store.restart();
            }
            assert!(has_secret(&store.disk));

            (0..300).for_each(|_| store.run_for_a_second());
            let remains = policy == WriteBackPolicy::Required && !has_deadline;
            let found = (has_secret(&store.disk.restart(0)), store.logs.stats().unerased_seconds > 0);
            assert_eq!(found, (remains, remains), "{policy:?}, deadline {has_deadline}, restart {restarts}");
            assert_eq!(store.restart().offsets(0), Vec::from_iter(0..8));
        }
    }
}

/// Returns a store with the settings of the fixtures.
fn fixture_store() -> Store {
    Store::with_config(deferring(96 << 10, 16 << 20), 0, 48 << 10, false)
}

#[test]
fn fixture_with_a_backlog_opens() {
    const FIXTURE: &str = "v6-backlog";

    let mut store = fixture_store();
    for _ in 0..2 {
        store.commit(0, 3);
        store.commit(2, 2);
        store.logs.request_checkpoint();
        store.run_until_idle();
    }
    store.commit(0, 1);

    formats::save_if_requested(&store.disk, FIXTURE);

    for disk in [store.disk.kill(0), formats::load_fixture(FIXTURE), formats::load_fixture("v5-backlog")] {
        let mut store = store.reopen(disk).unwrap();
        assert!(store.recovery_events.contains(&RecoveryEvent::Backlog));
        assert_eq!(store.offsets(0), [0, 1, 2, 3, 4, 5, 6]);
        assert_eq!(store.offsets(2), [0, 1, 2, 3]);
    }
}

/// Returns a data directory with references of release 0.3.0, and with these fields in its superblock.
fn directory_with_references(version: u8, is_clean: bool) -> FaultDisk {
    let mut disk = formats::load_fixture("v4-placed");
    for path in ["superblock-a", "superblock-b"] {
        disk.corrupt(path, |bytes| {
            bytes[8] = version;
            bytes[96] = is_clean.into();
            let crc = crc32c::crc32c(&bytes[8..256]);
            bytes[4..8].copy_from_slice(&crc.to_le_bytes());
        });
    }
    disk
}

#[test]
fn references_that_0_4_has_not_upgraded_are_refused() {
    let store = fixture_store();
    let contents = |disk: &FaultDisk| Vec::from_iter(disk.paths().into_iter().map(|path| (disk.bytes(&path), path)));
    let refusal = |disk: &mut FaultDisk| {
        recover(disk, store.config.clone(), &Store::options(store.now, 1)).err().expect("the start fails").message
    };

    // In the last case, 0.4.0 has crashed during its first start.
    for (version, is_clean) in [(4, true), (4, false), (5, false)] {
        let mut disk = directory_with_references(version, is_clean);
        let before = contents(&disk);
        let message = refusal(&mut disk);
        assert!(message.contains("start Corelog 0.4.0"), "{message}");
        assert!(contents(&disk) == before);
    }

    let message = refusal(&mut directory_with_references(5, true));
    assert!(message.contains("missing from the journal"), "{message}");
}
