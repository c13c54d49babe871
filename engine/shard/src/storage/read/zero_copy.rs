//! Locates the byte range of a zero-copy fetch in a sealed segment.
//!
//! The start comes from the index and a few batch headers. The end comes from the index alone; a wrong entry only
//! truncates the last batch, which the protocol allows. The range always contains the whole requested batch. Any
//! inconsistency falls back to a verified read.

use crate::storage::log::index::SegmentIndex;
use crate::storage::log::partition_log::PartitionLog;
use crate::types::{LeaderEpoch, Offset};
use corelog_wire::record_batch::{BatchSpan, HEADER_LEN};

/// Size of the first header read. Index entries are about 4 KiB apart.
pub(super) const FIRST_READ_BYTES: u64 = 8 << 10;
/// Size of each further header read.
pub(super) const NEXT_READ_BYTES: u64 = 64 << 10;
/// Header reads before falling back to a verified read.
pub(super) const HEADER_READS_MAX: u32 = 16;
/// A `read_committed` range lists the aborted transactions up to the end of its segment, so it may have only this many.
pub(super) const ABORTED_MAX: u32 = 256;
/// Segments larger than this are expected to have index entries.
const INDEXED_BYTES_MIN: u64 = 64 << 10;

/// The result of scanning batch headers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HeaderScan {
    /// The batch containing the requested offset.
    Found { position: u64, size: usize },
    /// The next header is beyond the buffer; continue at `position`.
    Continue { position: u64, expected: Offset },
    /// The headers are inconsistent, or the batch is missing.
    Inconsistent,
}

/// Returns whether a segment is sealed, non-empty and entirely below `end`.
pub(super) fn is_eligible(p: &PartitionLog, base_offset: Offset, end: Offset) -> bool {
    p.sealed(base_offset).is_some_and(|segment| segment.len > 0 && segment.next_offset <= end)
}

/// Returns whether a segment's index is unexpectedly empty.
pub(super) fn is_index_lost(p: &PartitionLog, base_offset: Offset, index: &SegmentIndex) -> bool {
    index.offsets_from(0).is_empty() && p.segments[p.segment_of(base_offset)].len > INDEXED_BYTES_MIN
}

/// Scans `bytes`, read at `position` of a segment, for the batch containing `from`.
///
/// If known, `expected` is the first batch's minimum base offset and `offset_hint` its last offset according to the
/// index.
pub(super) fn scan_headers(
    p: &PartitionLog,
    base_offset: Offset,
    from: Offset,
    mut position: u64,
    (mut expected, offset_hint): (Option<Offset>, Option<Offset>),
    mut bytes: &[u8],
) -> HeaderScan {
    let segment = &p.segments[p.segment_of(base_offset)];
    let begin = position;
    loop {
        let left = segment.len.saturating_sub(position);
        if left < HEADER_LEN as u64 {
            return HeaderScan::Inconsistent;
        }
        let span = match BatchSpan::read(bytes) {
            Ok(span) => span,
            Err(_) if bytes.len() < HEADER_LEN && position > begin => {
                return HeaderScan::Continue { position, expected: expected.expect("a batch was passed") };
            }
            Err(_) => return HeaderScan::Inconsistent,
        };
        let (base, last) = (Offset(span.base_offset), Offset(span.last_offset));
        let follows = match expected.or((position == 0).then_some(base_offset)) {
            Some(expected) => segment.can_follow(expected, base),
            None => base >= base_offset && offset_hint.is_none_or(|offset| offset == last),
        };
        let in_order = follows && base <= last && last < segment.next_offset;
        let epoch_fits =
            base < p.log_start || p.epochs.epoch_at(base).is_none_or(|epoch| epoch == LeaderEpoch(span.leader_epoch));
        if !in_order || !epoch_fits || span.size as u64 > left {
            return HeaderScan::Inconsistent;
        }
        if last >= from {
            // A batch may start above `from` after a compaction gap, but not at an indexed position.
            let is_first = position == begin && expected.is_none() && position > 0;
            return match is_first && base > from {
                true => HeaderScan::Inconsistent,
                false => HeaderScan::Found { position, size: span.size },
            };
        }
        position += span.size as u64;
        expected = Some(last + 1);
        bytes = bytes.get(span.size..).unwrap_or_default();
    }
}

/// Returns the length to send from `position`: at most `max_bytes`, but at least the first batch's `size`.
pub(super) fn len_to_send(
    p: &PartitionLog,
    base_offset: Offset,
    index: Option<&SegmentIndex>,
    position: u64,
    size: usize,
    max_bytes: usize,
) -> usize {
    let end_of_segment = p.segments[p.segment_of(base_offset)].len;
    let limit = position + max_bytes as u64;
    let end = match limit >= end_of_segment {
        true => end_of_segment,
        false => index.and_then(|index| index.last_position_until(limit)).map_or(0, u64::from),
    };
    let len = end.saturating_sub(position).max(size as u64);
    usize::try_from(len).expect("a segment is shorter than the address space")
}

#[cfg(test)]
mod tests;
