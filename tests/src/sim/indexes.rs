//! Checks index files against their segments after a clean shutdown.

use std::collections::BTreeMap;

use corelog_storage::log::index::{SegmentIndex, encode_offsets, encode_times};

use super::disk::FaultDisk;
use super::snapshots::{batches_of, is_replica_file};

/// Checks all offset and time indexes, and returns the total number of entries.
pub fn check(disk: &FaultDisk) -> usize {
    let logs = disk.paths().into_iter().filter(|path| is_replica_file(path) && path.ends_with(".log"));
    logs.map(|path| check_segment(disk, &path)).sum()
}

fn check_segment(disk: &FaultDisk, path: &str) -> usize {
    let log = disk.bytes(path).expect("listed file exists");
    let read = |extension| disk.bytes(&path.replace(".log", extension)).unwrap_or_default();
    let offsets = read(".index");
    let times = read(".timeindex");
    let index = SegmentIndex::decode(&offsets, &times, log.len() as u64);

    // A shutdown may come before a failed rebuild is retried (seed 838). Such a file may end with bytes that reads ignore.
    let is_torn = |extension| disk.has_failed_write(&path.replace(".log", extension));
    if !is_torn(".index") {
        assert_eq!(encode_offsets(index.offsets_from(0)), offsets, "{path}: invalid offset index");
    }
    if !is_torn(".timeindex") {
        assert_eq!(encode_times(index.times_from(0)), times, "{path}: invalid time index");
    }

    let base =
        path.rsplit('/').next().and_then(|name| name[..20].parse::<i64>().ok()).expect("file name is the base offset");
    let mut by_position = BTreeMap::new();
    let mut by_time = BTreeMap::new();
    let mut position = 0;
    let mut largest = -1;
    for batch in batches_of(&log) {
        by_position.insert(position, batch.last_offset() - base);
        // A batch emptied by compaction keeps the timestamp of its removed records.
        if batch.record_count() > 0 && batch.max_timestamp() > largest {
            largest = batch.max_timestamp();
            by_time.insert(largest, batch.last_offset() - base);
        }
        position += batch.size() as u64;
    }
    assert_eq!(position, log.len() as u64, "{path}: trailing bytes after the last batch");
    for entry in index.offsets_from(0) {
        let last = by_position.get(&entry.position.into());
        assert_eq!(last, Some(&entry.relative_offset.into()), "{path}: {entry:?}");
    }
    for entry in index.times_from(0) {
        assert_eq!(by_time.get(&entry.timestamp_ms), Some(&entry.relative_offset.into()), "{path}: {entry:?}");
    }
    index.offsets_from(0).len() + index.times_from(0).len()
}
