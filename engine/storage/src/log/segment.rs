//! In-memory metadata of a log segment.
//!
//! A segment is *sealed* once it is fully written back, truncated to its length and synced. Later segments are at least
//! partly in the backlog or the tail cache. The last one is *active* and receives appends.

use core::ops::Range;

use corelog_base::types::{Instant, Offset};

use crate::log::aborted::AbortedSummary;
use crate::log::index::{OFFSET_ENTRY_BYTES, OffsetEntry, SegmentIndex, TimeEntry};

/// Largest valid offset. Leaves enough headroom that journal replay cannot overflow.
pub const OFFSET_MAX: Offset = Offset(i64::MAX >> 1);
/// Maximum number of offsets in a segment, limited by the 32-bit relative offsets of its indexes.
pub const SPAN_MAX: i64 = 1 << 31;
/// Upper bound on a segment's size, above any valid `segment.bytes`.
pub const SEGMENT_BYTES_MAX: u64 = 1 << 32;

/// Returns whether `from..to` is a valid offset range for a segment.
pub fn can_span(from: Offset, to: Offset) -> bool {
    Offset(0) <= from && from <= to && to <= OFFSET_MAX && to - from <= SPAN_MAX
}

/// Metadata of a segment, including its unflushed batches. After compaction its offset range may have gaps or no
/// batches at all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Segment {
    /// Offset of its first record, which names its files.
    pub base_offset: Offset,
    /// End offset (exclusive).
    pub next_offset: Offset,
    /// Length in bytes.
    pub len: u64,
    /// Largest timestamp of the first batch, or -1. The reference for `segment.ms`.
    pub first_timestamp_ms: i64,
    /// Largest timestamp in it, or -1.
    pub max_timestamp_ms: i64,
    /// Offset of the first record with that timestamp, or -1. For a replicated or replayed batch it is the batch's base
    /// offset, since finding the record would need decompression.
    pub offset_of_max_timestamp: Offset,
    /// Last offset of that record's batch; `None` if it was flushed by a previous process.
    pub last_offset_of_max_batch: Option<Offset>,
    /// Number of the compaction that wrote it, or 0 if it was never compacted.
    pub cleaned: u64,
    /// Whether it was replicated from a compacted log, with offset gaps.
    pub has_gaps: bool,
    /// Wall-clock time of the first append. The reference for `segment.ms` if records have no timestamps.
    pub created_ms: i64,
    /// Index entries not yet written. Empty once sealed.
    pub index: SegmentIndex,
    /// Number of offset and time entries in the index files of an unsealed segment.
    pub index_written: (usize, usize),
    /// Whether `index_written` is valid. For a recovered segment the files must be read first.
    pub index_loaded: bool,
    /// Number of times that this process has begun to rebuild the index files.
    pub index_rebuilds: u8,
    /// Earliest time of the next rebuild.
    pub index_rebuild_at: Instant,
    /// The entries of its transaction index for markers below the flushed offset.
    pub aborted: AbortedSummary,
    /// Number of further entries, which are only in the tail.
    pub aborted_unflushed: u32,
}

impl Segment {
    /// An empty segment that begins at `base_offset`.
    pub fn new(base_offset: Offset, now_ms: i64) -> Self {
        Self {
            base_offset,
            next_offset: base_offset,
            len: 0,
            first_timestamp_ms: -1,
            max_timestamp_ms: -1,
            offset_of_max_timestamp: Offset::NONE,
            last_offset_of_max_batch: None,
            cleaned: 0,
            has_gaps: false,
            created_ms: now_ms,
            index: SegmentIndex::default(),
            index_written: (0, 0),
            index_loaded: true,
            index_rebuilds: 0,
            index_rebuild_at: Instant::ZERO,
            aborted: AbortedSummary::EMPTY,
            aborted_unflushed: 0,
        }
    }

    /// Updates the metadata and indexes for an appended batch.
    #[inline(always)]
    pub fn append(&mut self, batch: AppendedToSegment, index_interval_bytes: u64) {
        assert!(batch.base_offset >= self.next_offset, "batch offsets must increase");

        if self.len == 0 {
            self.first_timestamp_ms = batch.max_timestamp_ms;
        }
        if batch.max_timestamp_ms > self.max_timestamp_ms {
            self.max_timestamp_ms = batch.max_timestamp_ms;
            self.offset_of_max_timestamp = batch.offset_of_max_timestamp;
            self.last_offset_of_max_batch = Some(batch.last_offset);
        }

        // Index entries have 32-bit positions.
        if let Ok(position) = u32::try_from(self.len) {
            let entry = OffsetEntry { relative_offset: self.relative(batch.last_offset), position };
            self.index.append(index_interval_bytes, entry, batch.size, self.largest_time());
        }

        self.len += batch.size;
        self.next_offset = batch.last_offset + 1;
    }

    /// Adds the final time index entry when the segment is rolled.
    pub fn complete(&mut self) {
        self.index.append_time(self.largest_time());
    }

    /// Returns whether `base_offset` is valid where `expected` is the next offset. Only compaction leaves gaps.
    pub fn can_follow(&self, expected: Offset, base_offset: Offset) -> bool {
        let may_have_gaps = self.cleaned > 0 || self.has_gaps;
        base_offset == expected || (may_have_gaps && base_offset > expected)
    }

    /// Returns whether another entry would take the offset index above `bytes_max`.
    #[inline]
    pub(crate) fn is_index_full(&self, bytes_max: u64) -> bool {
        (self.index_entries() as u64 + 1) * OFFSET_ENTRY_BYTES as u64 > bytes_max
    }

    /// Returns the number of offset index entries, written or not.
    pub fn index_entries(&self) -> usize {
        self.index_written.0 + self.index.offsets_from(0).len()
    }

    fn largest_time(&self) -> Option<TimeEntry> {
        let timestamp_ms = self.max_timestamp_ms;
        self.last_offset_of_max_batch.map(|o| TimeEntry { timestamp_ms, relative_offset: self.relative(o) })
    }

    /// Converts an offset to the relative form used in indexes.
    pub fn relative(&self, offset: Offset) -> u32 {
        u32::try_from(offset - self.base_offset).expect("a segment spans fewer than 2^31 offsets and holds this one")
    }
}

/// A part of a segment file that has no valid batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hole {
    /// Base offset of the segment.
    pub segment: Offset,
    /// The positions between the valid batches before and after it.
    pub bytes: Range<u64>,
    /// The offsets between those batches.
    pub offsets: Range<Offset>,
}

/// The batch metadata passed to [`Segment::append`].
#[derive(Clone, Copy, Debug)]
pub struct AppendedToSegment {
    /// Offset of its first record.
    pub base_offset: Offset,
    /// Offset of its last record.
    pub last_offset: Offset,
    /// Size in bytes.
    pub size: u64,
    /// Its largest timestamp.
    pub max_timestamp_ms: i64,
    /// Offset of the record with that timestamp.
    pub offset_of_max_timestamp: Offset,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_cleaned_segment_has_gaps() {
        let mut segment = Segment::new(Offset(100), 7);
        assert!(
            segment.can_follow(Offset(110), Offset(110))
                && !segment.can_follow(Offset(110), Offset(111))
                && !segment.can_follow(Offset(110), Offset(109))
        );
        segment.cleaned = 1;
        assert!(
            segment.can_follow(Offset(110), Offset(110))
                && segment.can_follow(Offset(110), Offset(111))
                && !segment.can_follow(Offset(110), Offset(109))
        );
    }

    #[test]
    fn tracks_max_timestamp_and_end() {
        let mut segment = Segment::new(Offset(100), 7);
        let batch = |base: i64, ts| AppendedToSegment {
            base_offset: Offset(base),
            last_offset: Offset(base + 9),
            size: 5_000,
            max_timestamp_ms: ts,
            offset_of_max_timestamp: Offset(base + 3),
        };
        segment.append(batch(100, 50), 4_096);
        segment.append(batch(110, 90), 4_096);
        segment.append(batch(120, 70), 4_096);
        assert_eq!((segment.len, segment.next_offset, segment.first_timestamp_ms), (15_000, Offset(130), 50));
        assert_eq!((segment.max_timestamp_ms, segment.offset_of_max_timestamp), (90, Offset(113)));
        assert_eq!(segment.index.offsets_from(0).len(), 2);
        let times = segment.index.times_from(0);
        assert!(times.iter().map(|t| t.relative_offset).eq([19]), "the batch is named by its last offset: {times:?}");
    }
}
