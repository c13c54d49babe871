//! Producer snapshots held against the segments beside them, once a broker has stopped.

use std::collections::BTreeMap;

use corelog_shard::storage::log::producer_snapshot::{ProducerEntry, decode};
use corelog_wire::record_batch::RecordBatch;

use super::disk::FaultDisk;

/// What was found in all partitions.
#[derive(Clone, Copy, Debug, Default)]
pub struct Found {
    /// Snapshots where a segment begins or the log ends.
    pub snapshots: usize,
    /// Those that a power cut left or brought back.
    pub strays: usize,
}

/// A partition's files by their offsets.
#[derive(Default)]
struct Folder {
    logs: BTreeMap<i64, Vec<u8>>,
    snapshots: BTreeMap<i64, Vec<u8>>,
}

/// Holds every snapshot of a disk against what the segments say of the producers up to there. Of compacted partitions only the
/// last one counts: what the others speak of may have been superseded since.
pub fn check(disk: &FaultDisk, is_compacted: impl Fn(&str) -> bool) -> Found {
    let mut folders: BTreeMap<String, Folder> = BTreeMap::new();
    for path in disk.paths().into_iter().filter(|path| path.starts_with("topics/")) {
        let (folder, name) = path.rsplit_once('/').expect("it lies in a folder");
        let Some((offset, extension)) = corelog_shard::storage::paths::parse_name(name) else { continue };
        let folder = folders.entry(folder.to_owned()).or_default();
        let bytes = disk.bytes(&path).expect("it is listed");
        match extension {
            "log" => drop(folder.logs.insert(offset, bytes)),
            "snapshot" => drop(folder.snapshots.insert(offset, bytes)),
            _ => {}
        }
    }
    let mut found = Found::default();
    for (name, folder) in &folders {
        match is_compacted(&format!("{name}/")) {
            true => check_compacted(name, folder),
            false => check_folder(name, folder, &mut found),
        }
    }
    found
}

/// Compaction keeps the last batch of every producer, which tells where the producer goes on.
fn check_compacted(name: &str, folder: &Folder) {
    let batches: Vec<RecordBatch<'_>> = folder.logs.values().flat_map(|bytes| batches_of(bytes)).collect();
    let (Some(first), Some(last)) = (folder.logs.keys().next(), batches.last()) else { return };
    let Some(snapshot) = folder.snapshots.get(&last.next_offset()) else { return };
    let producers = decode(snapshot).unwrap_or_else(|error| panic!("{name}: the last snapshot: {error}"));
    for producer in producers.iter().filter(|producer| producer.last_offset >= *first) {
        let is_last = |batch: &RecordBatch<'_>| {
            batch.producer_id() == producer.producer_id && batch.last_offset() == producer.last_offset
        };
        assert!(batches.iter().any(is_last), "{name}: the last batch of a producer is gone: {producer:?}");
    }
}

fn check_folder(name: &str, folder: &Folder, found: &mut Found) {
    let batches: Vec<RecordBatch<'_>> = folder.logs.values().flat_map(|bytes| batches_of(bytes)).collect();
    let Some(first) = folder.logs.keys().next().copied() else { return };
    let end = batches.last().map_or(first, |batch| batch.next_offset());
    let first_producer = batches.iter().find(|batch| batch.producer_id() >= 0).map_or(i64::MAX, |b| b.base_offset());
    for &offset in folder.logs.keys().skip(1).chain([&end]).filter(|offset| **offset > first_producer) {
        assert!(folder.snapshots.contains_key(&offset), "{name}: no snapshot at {offset}");
    }
    let mut left = &batches[..];
    let mut expected = BTreeMap::new();
    for (&offset, bytes) in &folder.snapshots {
        let below = left.partition_point(|batch| batch.base_offset() < offset);
        add_producers(&mut expected, &left[..below]);
        left = &left[below..];
        let what = format!("{name}: the snapshot at {offset}");
        let placed = offset == end || folder.logs.contains_key(&offset);
        let producers = match decode(bytes) {
            Ok(producers) => producers,
            Err(error) => {
                // Retention may take a segment away before the next start has sealed it again.
                assert!(!placed || offset == first, "{what}: {error}");
                found.strays += 1;
                continue;
            }
        };
        match placed {
            true => found.snapshots += 1,
            false => found.strays += 1,
        }
        // What was last written by the others is no longer in the log.
        let (there, before): (Vec<&ProducerEntry>, Vec<&ProducerEntry>) =
            producers.iter().partition(|p| expected.contains_key(&p.producer_id));
        assert!(before.iter().all(|p| p.last_offset < first), "{what} invents producers: {before:?}, {expected:?}");
        assert_eq!(there, expected.values().collect::<Vec<_>>(), "{what} is of another offset");
    }
}

/// The batches that a segment's bytes begin with.
pub fn batches_of(bytes: &[u8]) -> Vec<RecordBatch<'_>> {
    let mut left = bytes;
    let mut found = vec![];
    while let Ok((batch, rest)) = RecordBatch::split_from(left) {
        found.push(batch);
        left = rest;
    }
    found
}

/// Notes the producers of further batches, each as its last one says.
fn add_producers(producers: &mut BTreeMap<i64, ProducerEntry>, batches: &[RecordBatch<'_>]) {
    for batch in batches.iter().filter(|batch| batch.producer_id() >= 0) {
        let entry = ProducerEntry {
            producer_id: batch.producer_id(),
            producer_epoch: batch.producer_epoch(),
            last_sequence: batch.last_sequence(),
            last_offset: batch.last_offset(),
            offset_delta: batch.last_offset_delta(),
            timestamp_ms: batch.max_timestamp(),
            coordinator_epoch: -1,
            transaction_first_offset: -1,
        };
        producers.insert(batch.producer_id(), entry);
    }
}
