//! The compaction filter: decides which records of a batch to retain (Kafka's `Cleaner.cleanInto`).
//!
//! The latest record of each key is retained, unless it is a tombstone past its delete horizon (KIP-534). So are
//! records beyond the offset map. Offsets never change.

use alloc::vec::Vec;

use corelog_base::types::Offset;
use corelog_wire::record_batch::{
    CompactedBatchBuilder, HEADER_LEN, Record, RecordBatch, RecordsError, without_records,
};

use crate::compaction::offset_map::OffsetMap;

/// Inputs to the filter other than the batch and the offset map.
#[derive(Clone, Copy, Debug)]
pub(super) struct FilterContext {
    /// Wall-clock start time of the compaction.
    pub(super) now_ms: i64,
    /// `delete.retention.ms`.
    pub(super) delete_retention_ms: i64,
    /// The batch is aborted data, or a transaction marker whose data is gone.
    pub(super) is_discardable: bool,
    /// Retain the header even without records: this is the last batch of its producer or of the cleaned range.
    pub(super) keep_header: bool,
    /// No follower needs the batch's tombstones or marker beyond their delete horizon.
    pub(super) may_expire: bool,
}

/// The result of filtering a batch.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum FilteredBatch {
    /// Drop the batch.
    Dropped,
    /// Copy the batch unmodified.
    Unchanged(MaxTimestamp),
    /// Write this uncompressed batch, after recompressing it with the original codec.
    Changed(Vec<u8>, MaxTimestamp),
    /// Write only this header.
    Emptied([u8; HEADER_LEN]),
}

/// The first retained record with the largest timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MaxTimestamp {
    pub(super) timestamp_ms: i64,
    pub(super) offset: Offset,
}

impl MaxTimestamp {
    /// The value for a batch without records.
    pub(super) const NONE: Self = Self { timestamp_ms: -1, offset: Offset::NONE };
}

/// Filters a batch, given its decompressed `payload`.
///
/// # Errors
/// The records are malformed.
pub(super) fn filter(
    batch: &RecordBatch<'_>,
    payload: &[u8],
    keys: &OffsetMap,
    context: FilterContext,
) -> Result<FilteredBatch, RecordsError> {
    let is_control = batch.attributes().is_control();
    let horizon_ms = batch.attributes().has_delete_horizon().then(|| batch.base_timestamp());
    let is_expired = context.may_expire && horizon_ms.is_some_and(|at_ms| at_ms <= context.now_ms);

    // One byte per record, since a batch may hold a million.
    let mut kept: Vec<bool> = Vec::new();
    let mut has_tombstones = false;
    let mut newest: Option<MaxTimestamp> = None;
    for record in batch.records(payload) {
        let record = record?;
        // Retain records beyond the offset map: a tombstone there may still shadow earlier values.
        let is_mapped = Offset(record.offset) <= keys.latest();
        let retain = if is_control {
            !(context.is_discardable && is_expired)
        } else if context.is_discardable {
            false
        } else {
            let is_expired_tombstone = record.value.is_none() && is_expired;
            !is_mapped || (is_newest(&record, keys) && !is_expired_tombstone)
        };
        kept.push(retain);
        if !retain {
            continue;
        }

        has_tombstones |= record.value.is_none();
        if newest.is_none_or(|newest| newest.timestamp_ms < record.timestamp) {
            newest = Some(MaxTimestamp { timestamp_ms: record.timestamp, offset: Offset(record.offset) });
        }
    }

    let Some(newest) = newest else {
        if !context.keep_header {
            return Ok(FilteredBatch::Dropped);
        }
        if kept.is_empty() {
            // It was emptied before.
            return Ok(FilteredBatch::Unchanged(MaxTimestamp::NONE));
        }
        return Ok(FilteredBatch::Emptied(without_records(batch)));
    };

    // The delete horizon starts once a tombstone's earlier values, or a marker's data, have been removed.
    let is_mapped = Offset(batch.last_offset()) <= keys.latest();
    let expires = (has_tombstones && is_mapped) || (is_control && context.is_discardable);
    let set_horizon_ms = context.now_ms.saturating_add(context.delete_retention_ms);
    let new_horizon_ms = (expires && horizon_ms.is_none()).then_some(set_horizon_ms);
    if kept.iter().all(|retain| *retain) && new_horizon_ms.is_none() {
        // Reads compare the time index with the header, which may differ from the records if only it was validated.
        return Ok(FilteredBatch::Unchanged(MaxTimestamp { timestamp_ms: batch.max_timestamp(), ..newest }));
    }

    let mut compacted = CompactedBatchBuilder::new(batch, new_horizon_ms.or(horizon_ms));
    for (record, retain) in batch.records(payload).zip(kept) {
        if retain {
            compacted.keep(batch, &record?);
        }
    }
    Ok(FilteredBatch::Changed(compacted.finish(batch), newest))
}

/// Returns whether this is the latest record of its key. Records without a key are dropped.
fn is_newest(record: &Record<'_>, keys: &OffsetMap) -> bool {
    record.key.is_some_and(|key| keys.newest(key).is_none_or(|newest| newest <= Offset(record.offset)))
}

#[cfg(test)]
mod tests {
    use corelog_wire::record_batch::{BatchBuilder, ControlType, NewRecord, end_transaction_marker};

    use super::*;

    const NOW: i64 = 1_000_000;

    const PLAIN: FilterContext = FilterContext {
        now_ms: NOW,
        delete_retention_ms: 500,
        is_discardable: false,
        keep_header: false,
        may_expire: true,
    };

    /// A batch at offset 10 with these keys; those that are `true` have a value.
    fn batch(records: &[(Option<&str>, bool)]) -> Vec<u8> {
        let mut builder = BatchBuilder::new().base_offset(10).producer(4, 0, 7);
        for (at, (key, value)) in records.iter().enumerate() {
            let value = value.then_some(&b"v"[..]);
            let timestamp = NOW - 100 + (at as i64 * 3) % 5;
            builder.append(&NewRecord { timestamp, key: key.map(str::as_bytes), value, headers: &[] });
        }
        builder.build()
    }

    /// Builds an offset map that is complete up to `latest`.
    fn keys(entries: &[(&str, i64)], latest: i64) -> OffsetMap {
        let mut keys = OffsetMap::new(10, 1 << 20, 900_000_000, Offset(0), (3, 4));
        while keys.initialize(usize::MAX) > 0 {}
        let mut entries = entries.to_vec();
        entries.sort_by_key(|(_, offset)| *offset);
        for (key, offset) in entries {
            assert!(keys.put(key.as_bytes(), Offset(offset)));
            keys.complete_to(Offset(offset));
        }
        keys.complete_to(Offset(latest));
        keys
    }

    fn offsets(outcome: &FilteredBatch) -> Vec<i64> {
        let FilteredBatch::Changed(bytes, _) = outcome else { panic!("{outcome:?}") };
        let (batch, _) = RecordBatch::split_from(bytes).unwrap();
        batch.records(batch.payload()).map(|record| record.unwrap().offset).collect()
    }

    fn run(bytes: &[u8], keys: &OffsetMap, context: FilterContext) -> FilteredBatch {
        let (batch, _) = RecordBatch::split_from(bytes).unwrap();
        filter(&batch, batch.payload(), keys, context).unwrap()
    }

    #[test]
    fn retains_latest_record_per_key() {
        let bytes = batch(&[(Some("a"), true), (Some("b"), true), (None, true), (Some("c"), true), (Some("a"), true)]);
        let outcome = run(&bytes, &keys(&[("a", 14), ("b", 20), ("c", 5)], 30), PLAIN);
        assert_eq!(offsets(&outcome), [13, 14]);
        let FilteredBatch::Changed(rewritten, newest) = outcome else { unreachable!() };
        let (after, _) = RecordBatch::split_from(&rewritten).unwrap();
        assert_eq!((after.base_offset(), after.last_offset(), after.last_sequence()), (10, 14, 11));
        assert_eq!(newest, MaxTimestamp { timestamp_ms: NOW - 96, offset: Offset(13) });
        assert_eq!(after.max_timestamp(), NOW - 96);
        // Records beyond the offset map are retained.
        assert_eq!(offsets(&run(&bytes, &keys(&[("a", 10), ("b", 11)], 12), PLAIN)), [10, 11, 13, 14]);
        assert!(matches!(run(&bytes, &keys(&[], 9), PLAIN), FilteredBatch::Unchanged(_)));
    }

    #[test]
    fn drops_empty_batch_unless_header_is_needed() {
        let bytes = batch(&[(Some("a"), true), (Some("b"), true)]);
        let all = keys(&[("a", 20), ("b", 21)], 30);
        assert_eq!(run(&bytes, &all, PLAIN), FilteredBatch::Dropped);
        let needed = FilterContext { keep_header: true, ..PLAIN };
        let FilteredBatch::Emptied(header) = run(&bytes, &all, needed) else { panic!("expected an emptied batch") };
        assert!(matches!(
            run(&header, &all, needed),
            FilteredBatch::Unchanged(MaxTimestamp { offset: Offset::NONE, .. })
        ));
        assert_eq!(run(&header, &all, PLAIN), FilteredBatch::Dropped);
    }

    #[test]
    fn retains_tombstone_until_delete_horizon() {
        let bytes = batch(&[(Some("a"), false), (Some("b"), true)]);
        let map = keys(&[("a", 10), ("b", 11)], 30);
        let first = run(&bytes, &map, PLAIN);
        assert_eq!(offsets(&first), [10, 11]);
        let FilteredBatch::Changed(marked, _) = first else { unreachable!() };
        let (view, _) = RecordBatch::split_from(&marked).unwrap();
        assert!(view.attributes().has_delete_horizon());
        assert_eq!((view.base_timestamp(), view.max_timestamp()), (NOW + 500, NOW - 97));
        let at = |now_ms| run(&marked, &map, FilterContext { now_ms, ..PLAIN });
        assert!(matches!(at(NOW + 499), FilteredBatch::Unchanged(_)), "the horizon is set once");
        assert_eq!(offsets(&at(NOW + 500)), [11]);
        let needed = FilterContext { now_ms: NOW + 500, may_expire: false, ..PLAIN };
        assert!(matches!(run(&marked, &map, needed), FilteredBatch::Unchanged(_)), "a follower has not copied it");
        let FilteredBatch::Changed(rest, _) = at(NOW + 500) else { unreachable!() };
        let (view, _) = RecordBatch::split_from(&rest).unwrap();
        assert_eq!((view.attributes().has_delete_horizon(), view.base_timestamp()), (true, NOW + 500));
        let newer = keys(&[("a", 25), ("b", 26)], 30);
        assert_eq!(run(&marked, &newer, PLAIN), FilteredBatch::Dropped);
    }

    #[test]
    fn delete_horizon_starts_once_tombstone_is_mapped() {
        let bytes = batch(&[(Some("a"), true), (Some("b"), false)]);
        assert!(matches!(run(&bytes, &keys(&[("a", 10)], 10), PLAIN), FilteredBatch::Unchanged(_)), "b is not mapped");
        let FilteredBatch::Changed(marked, _) = run(&bytes, &keys(&[("a", 10), ("b", 11)], 11), PLAIN) else {
            panic!("expected a delete horizon")
        };
        let late = FilterContext { now_ms: NOW + 500, ..PLAIN };
        assert!(matches!(run(&marked, &keys(&[("a", 10)], 10), late), FilteredBatch::Unchanged(_)), "b is not mapped");
        assert_eq!(offsets(&run(&marked, &keys(&[], 11), late)), [10]);
    }

    #[test]
    fn retains_marker_with_its_data_then_until_horizon() {
        let bytes = end_transaction_marker(ControlType::Commit, 4, 0, 1, NOW - 5);
        let map = keys(&[], 30);
        assert!(matches!(run(&bytes, &map, PLAIN), FilteredBatch::Unchanged(_)), "its data is there");
        let discardable = FilterContext { is_discardable: true, ..PLAIN };
        let FilteredBatch::Changed(marked, _) = run(&bytes, &map, discardable) else {
            panic!("expected a delete horizon")
        };
        let (view, _) = RecordBatch::split_from(&marked).unwrap();
        assert!(view.attributes().is_control() && view.attributes().has_delete_horizon());
        let at = |now_ms, keep_header| run(&marked, &map, FilterContext { now_ms, keep_header, ..discardable });
        assert!(matches!(at(NOW + 499, false), FilteredBatch::Unchanged(_)));
        assert_eq!(at(NOW + 500, false), FilteredBatch::Dropped);
        assert!(matches!(at(NOW + 500, true), FilteredBatch::Emptied(_)));
        let aborted = batch(&[(Some("a"), true)]);
        assert_eq!(
            run(&aborted, &keys(&[("a", 10)], 30), discardable),
            FilteredBatch::Dropped,
            "data that was aborted"
        );
    }

    #[test]
    fn rejects_malformed_records() {
        let mut bytes = batch(&[(Some("a"), true)]);
        let last = bytes.len() - 1;
        bytes.truncate(last);
        bytes[8..12].copy_from_slice(&(last as i32 - 12).to_be_bytes());
        let (view, _) = RecordBatch::split_from(&bytes).unwrap();
        assert!(filter(&view, view.payload(), &keys(&[], 0), PLAIN).is_err());
    }
}
