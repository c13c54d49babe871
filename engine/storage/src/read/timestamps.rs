//! Timestamp lookups served from the tail cache and segment metadata.

use core::cmp::{Ordering, Reverse};

use corelog_base::types::Offset;
use corelog_wire::record_batch::RecordBatch;

use crate::batch_search::{BatchSearcher, SearchError};
use crate::log::partition_log::PartitionLog;
use crate::log::segment::Segment;
use crate::log::tail::Batch;
use crate::{FoundOffset, TimestampTarget};

/// Finds the first cached record below `end` with a timestamp of at least `at_ms`.
pub(super) fn find_in_tail(
    p: &PartitionLog,
    at_ms: i64,
    end: Offset,
    searcher: &mut BatchSearcher,
) -> Result<Option<FoundOffset>, SearchError> {
    let visible = |b: &&Batch| b.last_offset < end;
    for batch in p.tail.batches().iter().take_while(visible) {
        if batch.max_timestamp_ms < at_ms || batch.last_offset < p.log_start {
            continue;
        }

        let bytes = p.tail.copy(batch);
        let Ok((view, _)) = RecordBatch::split_from(&bytes) else { continue };
        let found = searcher.find(p.id(), &view, TimestampTarget::At(at_ms), p.log_start)?;
        if let Some((offset, timestamp_ms)) = found {
            return Ok(Some(FoundOffset { offset: Offset(offset), timestamp_ms, leader_epoch: batch.leader_epoch }));
        }
    }
    Ok(None)
}

/// Finds the largest timestamp below `end` (KIP-734) and a lower bound on the offset of its first record, using only
/// in-memory state. See [`segment_to_scan`] for the cases that need a disk read.
pub(super) fn largest_timestamp(
    p: &PartitionLog,
    end: Offset,
    searcher: &mut BatchSearcher,
) -> Result<Option<FoundOffset>, SearchError> {
    // On a tie the lower offset wins.
    let mut best: Option<(i64, Reverse<Offset>)> = None;
    let mut consider = |timestamp_ms: i64, offset: Offset| {
        if timestamp_ms >= 0 {
            best = best.max(Some((timestamp_ms, Reverse(offset))));
        }
    };

    let visible = p.log_start..end;
    for segment in &p.segments {
        if visible.contains(&segment.offset_of_max_timestamp) {
            consider(segment.max_timestamp_ms, segment.offset_of_max_timestamp);
        }
    }

    // The maximum of an unsealed segment may not be visible yet, so its flushed part and its batches count too.
    if visible.contains(&p.flushed.offset_of_max_timestamp) {
        consider(p.flushed.max_timestamp_ms, p.flushed.offset_of_max_timestamp);
    }
    for batch in p.tail.batches() {
        if batch.last_offset < end && batch.offset_of_max_timestamp >= p.log_start {
            consider(batch.record_timestamp_ms(), batch.offset_of_max_timestamp);
        }
    }

    // If the log starts within a batch and after its maximum, the remaining records must be decoded.
    if let Some(batch) = p.tail.batches().get(p.tail.find(p.log_start))
        && batch.base_offset < p.log_start
        && batch.offset_of_max_timestamp < p.log_start
        && batch.last_offset < end
        && let Ok((view, _)) = RecordBatch::split_from(&p.tail.copy(batch))
        && let Some((offset, timestamp_ms)) = searcher.find(p.id(), &view, TimestampTarget::Max, p.log_start)?
    {
        consider(timestamp_ms, Offset(offset));
    }

    let Some((timestamp_ms, Reverse(offset))) = best else { return Ok(None) };
    let leader_epoch = p.epochs.epoch_at(offset).unwrap_or(p.leader_epoch());
    Ok(Some(FoundOffset { offset, timestamp_ms, leader_epoch }))
}

/// Returns the base offset of the next segment above `after` that must be scanned: its recorded maximum is below the log
/// start or at or above `end`, and its records in between could match or exceed `known`.
pub(super) fn segment_to_scan(
    p: &PartitionLog,
    known: Option<FoundOffset>,
    after: Offset,
    end: Offset,
) -> Option<Offset> {
    let needs_scan = |segment: &&Segment| {
        let begin = segment.base_offset.max(p.log_start);
        let in_memory = p.tail.first_offset().unwrap_or(p.log_end) <= begin;
        let (max_ms, offset) = match segment.base_offset.cmp(&p.flushed.segment) {
            Ordering::Less => (segment.max_timestamp_ms, segment.offset_of_max_timestamp),
            Ordering::Equal => (p.flushed.max_timestamp_ms, p.flushed.offset_of_max_timestamp),
            Ordering::Greater => return false,
        };
        let is_hidden = max_ms >= 0 && !(p.log_start..end).contains(&offset);
        let may_exceed = known.is_none_or(|known| known.timestamp_ms <= max_ms);
        segment.base_offset > after && begin < end && segment.len > 0 && !in_memory && is_hidden && may_exceed
    };

    let boundaries = [p.log_start, end].map(|offset| &p.segments[p.segment_of(offset)]);
    boundaries.into_iter().find(needs_scan).map(|segment| segment.base_offset)
}

/// Returns the record with the larger timestamp, or the lower offset on a tie.
pub(super) fn later(a: Option<FoundOffset>, b: Option<FoundOffset>) -> Option<FoundOffset> {
    let key = |found: &FoundOffset| (found.timestamp_ms, Reverse(found.offset));
    a.into_iter().chain(b).max_by_key(key)
}
