//! Checks producer snapshots against their segments after a clean shutdown.

use std::collections::BTreeMap;

use corelog_base::types::{Offset, ProducerEpoch};
use corelog_storage::log::producer_snapshot::{ProducerEntry, decode};
use corelog_wire::record_batch::{ControlRecord, ControlType, RecordBatch};

use super::backlogs::Backlogs;
use super::disk::FaultDisk;

/// Snapshot counts over all partitions.
#[derive(Clone, Copy, Debug, Default)]
pub struct SnapshotCounts {
    /// Snapshots at a segment's base offset or the log end offset.
    pub snapshots: usize,
    /// Orphaned snapshots left by a power cut.
    pub strays: usize,
}

/// A partition's files by their offsets.
#[derive(Default)]
struct Dir {
    logs: BTreeMap<i64, Vec<u8>>,
    snapshots: BTreeMap<i64, Vec<u8>>,
    /// The log continues in the journal, which may also have the snapshot at the end of `logs`.
    has_backlog: bool,
}

/// Checks each snapshot against the producer state rebuilt from the segments. `disk` has only complete files.
pub fn check(disk: &FaultDisk, backlogs: &Backlogs) -> SnapshotCounts {
    check_with(disk, backlogs, |_| false, false, false)
}

/// Like [`check`]. With `may_truncate`, snapshots may be missing: recovery repeats a truncation without writing one.
/// With `may_evict`, producers may be missing too. For compacted partitions only the last snapshot is checked, because older
/// ones may refer to removed batches.
pub(super) fn check_with(
    disk: &FaultDisk,
    backlogs: &Backlogs,
    is_compacted: impl Fn(&str) -> bool,
    may_truncate: bool,
    may_evict: bool,
) -> SnapshotCounts {
    let mut dirs: BTreeMap<String, Dir> = BTreeMap::new();
    for path in disk.paths().into_iter().filter(|path| is_replica_file(path)) {
        let (dir, name) = path.rsplit_once('/').expect("path has a directory");
        let Some((Offset(offset), extension)) = corelog_storage::paths::parse_name(name) else { continue };
        let has_backlog = backlogs.first_incomplete(dir).is_some();
        let dir = dirs.entry(dir.to_owned()).or_insert(Dir { has_backlog, ..Dir::default() });
        let bytes = disk.bytes(&path).expect("listed file exists");
        match extension {
            "log" => drop(dir.logs.insert(offset, bytes)),
            "snapshot" => drop(dir.snapshots.insert(offset, bytes)),
            _ => {}
        }
    }
    let mut found = SnapshotCounts::default();
    for (name, dir) in &dirs {
        match is_compacted(&format!("{name}/")) {
            true => check_compacted(name, dir),
            false => check_dir(name, dir, may_truncate, may_evict, &mut found),
        }
    }
    found
}

/// Checks that compaction kept each producer's last batch, which carries its sequence number.
fn check_compacted(name: &str, dir: &Dir) {
    let batches: Vec<RecordBatch<'_>> = dir.logs.values().flat_map(|bytes| batches_of(bytes)).collect();
    let (Some(first), Some(last)) = (dir.logs.keys().next(), batches.last()) else { return };
    let Some(snapshot) = dir.snapshots.get(&last.next_offset()) else { return };
    let producers = decode(snapshot).unwrap_or_else(|error| panic!("{name}: the last snapshot: {error}"));
    for producer in producers.iter().filter(|producer| producer.last_offset.0 >= *first) {
        let is_last = |batch: &RecordBatch<'_>| {
            batch.producer_id() == producer.producer_id && batch.last_offset() == producer.last_offset.0
        };
        assert!(batches.iter().any(is_last), "{name}: missing last batch of {producer:?}");
    }
}

fn check_dir(name: &str, dir: &Dir, may_truncate: bool, may_evict: bool, found: &mut SnapshotCounts) {
    let batches: Vec<RecordBatch<'_>> = dir.logs.values().flat_map(|bytes| batches_of(bytes)).collect();
    let Some(first) = dir.logs.keys().next().copied() else { return };
    let end = batches.last().map_or(first, |batch| batch.next_offset());
    let first_producer = batches.iter().find(|batch| batch.producer_id() >= 0).map_or(i64::MAX, |b| b.base_offset());
    let log_end = if dir.has_backlog { None } else { Some(&end) };
    for &offset in dir.logs.keys().skip(1).chain(log_end).filter(|offset| **offset > first_producer) {
        assert!(may_truncate || may_evict || dir.snapshots.contains_key(&offset), "{name}: no snapshot at {offset}");
    }
    let mut left = &batches[..];
    let mut expected = BTreeMap::new();
    for (&offset, bytes) in &dir.snapshots {
        let below = left.partition_point(|batch| batch.base_offset() < offset);
        add_producers(&mut expected, &left[..below]);
        left = &left[below..];
        let context = format!("{name}: the snapshot at {offset}");
        let is_at_boundary = offset == end || dir.logs.contains_key(&offset);
        let producers = match decode(bytes) {
            Ok(producers) => producers,
            Err(error) => {
                // Retention may delete a segment before recovery has sealed it again.
                assert!(!is_at_boundary || offset == first, "{context}: {error}");
                found.strays += 1;
                continue;
            }
        };
        match is_at_boundary {
            true => found.snapshots += 1,
            false => found.strays += 1,
        }
        // The state of a transactional producer also depends on its deleted batches.
        if first > 0 && batches.iter().any(|batch| batch.attributes().is_transactional()) {
            continue;
        }
        // Producers that are absent from the log must have last written before its start.
        let (present, before): (Vec<&ProducerEntry>, Vec<&ProducerEntry>) =
            producers.iter().partition(|p| expected.contains_key(&p.producer_id));
        assert!(
            before.iter().all(|p| p.last_offset.0 < first),
            "{context} has unknown producers: {before:?}, {expected:?}"
        );
        if may_evict {
            // An evicted producer that returns starts without its coordinator epoch, or with only a marker.
            for producer in present.iter().filter(|producer| producer.last_sequence >= 0) {
                let logged = expected[&producer.producer_id];
                let logged = ProducerEntry { coordinator_epoch: producer.coordinator_epoch, ..logged };
                assert_eq!(**producer, logged, "{context} does not match the log");
            }
            continue;
        }
        assert_eq!(present, expected.values().collect::<Vec<_>>(), "{context} does not match the log");
    }
}

/// Parses batches up to the first incomplete or malformed one.
pub fn batches_of(bytes: &[u8]) -> Vec<RecordBatch<'_>> {
    let mut left = bytes;
    let mut found = vec![];
    while let Ok((batch, rest)) = RecordBatch::split_from(left) {
        found.push(batch);
        left = rest;
    }
    found
}

/// Returns whether a batch is a marker, and if so whether it commits and its coordinator epoch.
pub(super) fn marker_of(batch: &RecordBatch<'_>) -> Option<(bool, i32)> {
    if !batch.attributes().is_control() {
        return None;
    }
    let record = batch.records(batch.payload()).next()?.ok()?;
    let control = ControlRecord::parse(&record)?;
    Some((control.control_type == ControlType::Commit, control.coordinator_epoch?))
}

/// Applies `batches` to the producer state.
fn add_producers(producers: &mut BTreeMap<i64, ProducerEntry>, batches: &[RecordBatch<'_>]) {
    for batch in batches.iter().filter(|batch| batch.producer_id() >= 0) {
        let before = producers.get(&batch.producer_id()).copied();
        let mut entry = ProducerEntry {
            producer_id: batch.producer_id(),
            producer_epoch: ProducerEpoch(batch.producer_epoch()),
            last_sequence: batch.last_sequence(),
            last_offset: Offset(batch.last_offset()),
            offset_delta: batch.last_offset_delta(),
            timestamp_ms: batch.max_timestamp(),
            coordinator_epoch: before.map_or(-1, |it| it.coordinator_epoch),
            transaction_first_offset: Offset::NONE,
        };
        if let Some((_, coordinator_epoch)) = marker_of(batch) {
            let last = before.filter(|it| it.producer_epoch == entry.producer_epoch);
            (entry.last_sequence, entry.last_offset, entry.offset_delta) =
                last.map_or((-1, Offset::NONE, 0), |it| (it.last_sequence, it.last_offset, it.offset_delta));
            entry.coordinator_epoch = coordinator_epoch;
        } else if batch.attributes().is_transactional() {
            let open = before.map(|it| it.transaction_first_offset).filter(|first| *first != Offset::NONE);
            entry.transaction_first_offset = open.unwrap_or(Offset(batch.base_offset()));
        }
        producers.insert(batch.producer_id(), entry);
    }
}

/// Returns whether a path is in the directory of a replica. The copy of an unfinished move and a quarantined directory are not.
pub(super) fn is_replica_file(path: &str) -> bool {
    path.contains("topics/") && !path.contains("-future/") && !path.contains("/stray.")
}
