//! The archive: any number of files, shared among shards and layouts.

use corelog_shard::recovery::recover_without_backlog;
use corelog_storage::LogStore;

use super::*;
use crate::power_loss::backlog::EMFILE;

fn count_files(disk: &FaultDisk, prefix: &str) -> usize {
    disk.paths().iter().filter(|path| path.starts_with(prefix)).count()
}

fn leave_free(disk: &mut FaultDisk, files: u64) {
    disk.set_capacity(disk.total_bytes() - disk.free_bytes() + files * JOURNAL_FILE_BYTES);
}

/// Returns a running store whose partitions 0 and 2 have `count` batches each, in the same journal files.
fn interleaved(config: BrokerConfig, count: i64) -> Store {
    let mut store = Store::with_config(config, 0, 200_000, false);
    store.interleave(count);
    store
}

fn unlimited() -> BrokerConfig {
    deferring(JOURNAL_FILE_BYTES, 2 << 20)
}

impl Store {
    fn interleave(&mut self, count: i64) {
        // Such small journal files have so much padding that the oldest would be copied.
        self.disk.inject(Fault {
            on: StepKind::Open,
            path: ".log".to_owned(),
            skip: 0,
            times: u32::MAX,
            errno: EMFILE,
        });
        for _ in 0..count / 6 {
            (0..6).for_each(|_| self.append_next(0));
            self.commit(2, 6);
        }
        self.disk.heal();
    }

    fn assert_has(&mut self, count: i64) {
        for index in [0, 2] {
            assert_eq!(self.offsets(index), Vec::from_iter(0..count), "partition {index}");
        }
    }

    /// Restarts with two shards. Returns the one that has partitions 0 and 2, and the other.
    fn with_two_shards(&self) -> (Self, LogStore) {
        let mut disk = self.disk.restart(0);
        let (mut node, _) = recover(&mut disk, self.config.clone(), &Self::options(self.now, 2)).unwrap();
        node.logs.sort_by_key(|(_, logs)| logs.find(TOPIC, 0).is_none());
        (Self::of(node.logs.remove(0).1, disk, self.config.clone(), self.now), node.logs.remove(0).1)
    }
}

#[test]
fn ring_and_startup_do_not_grow_with_the_backlog() {
    let startup_steps = |store: &Store| store.restart().disk.boundaries();
    let mut store = interleaved(unlimited(), 120);
    let before = startup_steps(&store);
    store.interleave(600);

    assert!(count_files(&store.disk, "backlog/") > 100);
    assert!(count_files(&store.disk, "shard-0/") < 14, "{:?}", store.disk.paths());
    assert!(startup_steps(&store) < before + 40, "{before} steps before, {} after", startup_steps(&store));
    assert_eq!(store.logs.stats().backlog_written_bytes, 0);

    for index in [0, 2] {
        store.logs.begin_log_start(store.id(index), Offset(720));
    }
    (0..7).for_each(|_| store.run_for_a_second());
    assert_eq!(count_files(&store.disk, "backlog/"), 0);
}

#[test]
fn loss_of_any_file_or_marker_is_detected() {
    let mut store = interleaved(unlimited(), 48);
    store.stop();
    assert!(count_files(&store.disk, "shard-0/vacant-") > 0);

    for path in store.disk.paths().into_iter().filter(|path| is_journal(path) || path.contains("/vacant-")) {
        let mut disk = store.disk.restart(0);
        disk.erase(&path);
        assert!(store.reopen(disk).is_err(), "{path} is missing");

        if path.starts_with("backlog/") {
            let mut disk = store.disk.restart(0);
            disk.corrupt(&path, |bytes| bytes.truncate(BLOCK));
            assert!(store.reopen(disk).is_err_and(|error| error.message.contains(&path)), "{path} is truncated");
        }
    }
}

#[test]
fn files_stay_readable_while_archiving_fails() {
    for (on, path, skip) in [
        (StepKind::CreateDir, "backlog", 0),
        (StepKind::Open, "vacant-", 1),
        (StepKind::Rename, "journal-", 1),
        (StepKind::SyncDir, "backlog", 0),
    ] {
        let mut store = interleaved(unlimited(), 0);
        store.disk.inject(Fault { on, path: path.to_owned(), skip, times: 1, errno: ENOSPC });
        store.interleave(FILLED);
        let archived = count_files(&store.disk, "backlog/");
        store.assert_has(FILLED);
        assert!(store.logs.stats().backlog_read_bytes > 0);
        store.restart().assert_has(FILLED);

        store.run_for_a_second();
        assert!(count_files(&store.disk, "backlog/") > archived, "{on:?} was not retried");
        store.restart().assert_has(FILLED);
    }
}

#[test]
fn change_of_core_count_copies_nothing() {
    let store = interleaved(unlimited(), 120);
    let mut disk = store.disk.restart(0);
    leave_free(&mut disk, 6);

    for shards in [2, 1, 2] {
        recover(&mut disk, store.config.clone(), &Store::options(store.now, shards)).unwrap();
        disk = disk.restart(shards.into());
    }
    assert!(!disk.paths().iter().any(|path| path.ends_with(".log")), "{:?}", disk.paths());

    let mut store = store.reopen(disk).unwrap();
    store.interleave(24);
    store.assert_has(144);
    store.logs.set_backlog_limit(0);
    store.drain(|_| {});
    assert_eq!(count_files(&store.disk, "backlog/"), 0);
    store.restart().assert_has(144);
}

#[test]
fn export_frees_files_as_it_goes() {
    let store = interleaved(unlimited(), 120);
    let export =
        |disk: &mut FaultDisk| recover_without_backlog(disk, store.config.clone(), &Store::options(store.now, 2));

    let mut disk = store.disk.restart(0);
    leave_free(&mut disk, 8);
    let (node, _) = export(&mut disk).unwrap();
    assert!(node.logs.iter().flat_map(|(_, logs)| logs.iter()).all(|log| log.written_point().offset == Offset(120)));
    assert_eq!(count_files(&disk, "backlog/"), 0);

    for boundary in (0..disk.boundaries()).step_by(by_tier(149, 37, 1)) {
        let mut disk = store.disk.restart(0);
        disk.cut_at(boundary);
        drop(export(&mut disk));
        store.reopen(disk.restart(boundary)).unwrap().assert_has(120);
    }
}

#[test]
fn backlog_moves_to_another_shard_and_the_last_claim_frees_it() {
    let (mut store, mut other) = interleaved(unlimited(), 24).with_two_shards();
    store.interleave(24);
    let mut number = 0;
    let mut check = |store: &Store| {
        number += 1;
        if number % by_tier(23, 7, 1) == 0 {
            store.crash(number).assert_has(48);
        }
    };

    let config = store.logs.partition(store.id(0)).config().clone();
    store.logs.release(store.id(0), 1, &mut store.actions).unwrap();
    while store.step() {
        check(&store);
    }
    let released = store.logs.poll_released().expect("the log is released");
    assert_eq!(store.logs.stats().backlog_written_bytes, 0);

    // The new shard cannot write a checkpoint, so only its journal has the spans.
    std::mem::swap(&mut store.logs, &mut other);
    store.disk.inject(Fault { on: StepKind::Open, path: "checkpoint".to_owned(), skip: 0, times: 1, errno: ENOSPC });
    store.logs.take_over(store.now, released, LeaderEpoch(0), config);
    while store.step() {
        check(&store);
    }

    std::mem::swap(&mut store.logs, &mut other);
    store.logs.confirm_release((TOPIC, 0), 1);
    store.logs.set_backlog_limit(0);
    store.drain(&mut check);
    assert_eq!(store.logs.stats().backlog_files, 0);
    store.restart().assert_has(48);

    std::mem::swap(&mut store.logs, &mut other);
    assert_eq!(store.offsets(0), Vec::from_iter(0..48));
    store.logs.set_backlog_limit(0);
    store.drain(&mut check);
    store.run_for_a_second();
    assert_eq!(count_files(&store.disk, "backlog/"), 0);
    store.restart().assert_has(48);
}
