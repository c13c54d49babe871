//! Checks index files against their segments after a clean shutdown.

use std::collections::BTreeMap;

use corelog_shard::storage::log::index::{SegmentIndex, encode_offsets, encode_times};

use super::disk::FaultDisk;
use super::snapshots::batches_of;

/// Checks all offset and time indexes, and returns the total number of entries.
pub fn check(disk: &FaultDisk) -> usize {
    check_with(disk, |_| false)
}

/// Like [`check`]. The index files of a segment for which `is_torn` holds may end with bytes that the broker ignores.
pub fn check_with(disk: &FaultDisk, is_torn: impl Fn(&str) -> bool) -> usize {
    let logs = disk.paths().into_iter().filter(|path| path.contains("topics/") && path.ends_with(".log"));
    logs.map(|path| check_segment(disk, &path, is_torn(&path))).sum()
}

/// Returns the segment's path if a log line reports that a write of its rebuilt index files failed (seed 838).
pub(super) fn failed_rewrite(line: &str) -> Option<&str> {
    Some(line.strip_prefix("cannot rebuild the corrupt index files of ")?.split_once(": Write of ")?.0)
}

fn check_segment(disk: &FaultDisk, path: &str, is_torn: bool) -> usize {
    let log = disk.bytes(path).expect("listed file exists");
    let read = |extension| disk.bytes(&path.replace(".log", extension)).unwrap_or_default();
    let (offsets, times) = (read(".index"), read(".timeindex"));
    let index = SegmentIndex::decode(&offsets, &times, log.len() as u64);
    if !is_torn {
        assert_eq!(encode_offsets(index.offsets_from(0)), offsets, "{path}: invalid offset index");
        assert_eq!(encode_times(index.times_from(0)), times, "{path}: invalid time index");
    }
    let base =
        path.rsplit('/').next().and_then(|name| name[..20].parse::<i64>().ok()).expect("file name is the base offset");
    let mut by_position = BTreeMap::new();
    let mut by_time = BTreeMap::new();
    let (mut position, mut largest) = (0, -1);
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
