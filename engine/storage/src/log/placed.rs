//! A log's state of direct placement, above all the parts that commits have written, and that write-back therefore skips.

use alloc::vec::Vec;
use core::ops::Range;

use corelog_base::types::Offset;

use crate::FlushPoint;

/// The way in which a commit writes batches to their segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlacementMode {
    /// Whole blocks are written with direct I/O and synced. The journal gets the last partial block.
    Direct,
    /// All bytes are written to the page cache, and synced by write-back. Only below the `fsync` durability level.
    Buffered,
}

impl PlacementMode {
    /// Returns the bytes that a commit writes for batches at `range`. They start with the block that has the first batch.
    pub fn written_range(self, range: Range<u64>, block: usize) -> Range<u64> {
        let block = block as u64;
        let start = range.start - range.start % block;
        match self {
            Self::Direct => start..range.end - range.end % block,
            Self::Buffered => start..range.end,
        }
    }
}

/// The state of direct placement in one log.
#[derive(Debug, Default)]
pub(crate) struct PlacementState {
    /// The unflushed bytes that commits have written to the segments.
    pub(crate) ranges: PlacedRanges,
    /// Whether a segment may have buffered writes that no commit has synced.
    pub(crate) has_buffered_writes: bool,
    /// The log's share of a recent commit, which shows whether placement would pay.
    pub(crate) last_commit: CommitBytes,
    /// Whether placement waits for write-back to create the directory.
    pub(crate) wants_dir: bool,
}

/// The bytes that one log has in one commit.
#[derive(Debug, Default)]
pub(crate) struct CommitBytes {
    sequence: u64,
    bytes: u64,
}

impl CommitBytes {
    /// Counts `bytes` for commit `sequence`, which replaces any earlier commit. Returns the total for that commit.
    pub(crate) fn add(&mut self, sequence: u64, bytes: u64) -> u64 {
        if self.sequence != sequence {
            *self = Self { sequence, bytes: 0 };
        }
        self.bytes += bytes;
        self.bytes
    }
}

/// The placed byte ranges of a log that are not entirely flushed, in order, each with the base offset of its segment.
#[derive(Debug, Default)]
pub(crate) struct PlacedRanges(Vec<(Offset, Range<u64>)>);

impl PlacedRanges {
    /// Adds a result of [`PlacementMode::written_range`]. It may overlap the last one.
    pub(crate) fn add(&mut self, segment: Offset, range: Range<u64>) {
        match self.0.last_mut() {
            Some((last_segment, last)) if *last_segment == segment && range.start <= last.end => {
                assert!(last.start <= range.start, "ranges are added in order");
                last.end = last.end.max(range.end);
            }
            _ => self.0.push((segment, range)),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the position up to which a segment has `bytes` unplaced bytes, counting from position `from`.
    pub(crate) fn position_after_gaps(&self, segment: Offset, from: u64, bytes: u64) -> u64 {
        let mut end = from + bytes;
        for placed in self.of(segment) {
            if placed.start <= end {
                end += placed.end.saturating_sub(placed.start.max(from));
            }
        }
        end
    }

    /// Returns the end of the last range of a segment, or 0.
    pub(crate) fn end_of(&self, segment: Offset) -> u64 {
        self.of(segment).last().map_or(0, |range| range.end)
    }

    /// Iterates over the ranges of a segment.
    fn of(&self, segment: Offset) -> impl Iterator<Item = &Range<u64>> {
        self.0.iter().filter(move |(of, _)| *of == segment).map(|(_, range)| range)
    }

    /// Returns the parts of a segment's `range` that are not placed. Like `range`, each starts on a block boundary.
    pub(crate) fn gaps(&self, segment: Offset, range: Range<u64>, block: u64) -> Vec<Range<u64>> {
        let mut gaps = Vec::new();
        let mut at = range.start;
        for placed in self.of(segment).take_while(|placed| placed.start < range.end) {
            if at < placed.start {
                gaps.push(at..placed.start);
            }
            if placed.end >= range.end {
                return gaps;
            }
            at = at.max(placed.end - placed.end % block);
        }

        if at < range.end {
            gaps.push(at..range.end);
        }
        gaps
    }

    /// Forgets the ranges below the flush point.
    pub(crate) fn drop_flushed(&mut self, flushed: &FlushPoint) {
        self.0.retain(|(segment, range)| (*segment, range.end) > (flushed.segment, flushed.position));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gaps(placed: &[(u64, u64)], range: Range<u64>) -> Vec<(u64, u64)> {
        let mut ranges = PlacedRanges::default();
        ranges.add(Offset(0), 0..1000);
        for &(start, end) in placed {
            ranges.add(Offset(7), start..end);
        }
        ranges.gaps(Offset(7), range, 10).into_iter().map(|gap| (gap.start, gap.end)).collect()
    }

    #[test]
    fn gaps_are_the_complement_within_the_segment() {
        assert_eq!(gaps(&[], 10..50), [(10, 50)]);
        assert_eq!(gaps(&[(0, 20), (20, 30), (40, 60), (80, 90)], 10..70), [(30, 40), (60, 70)]);
        assert_eq!(gaps(&[(20, 90)], 10..70), [(10, 20)]);
    }

    #[test]
    fn partial_block_is_a_gap_only_if_more_data_follows() {
        assert_eq!(gaps(&[(0, 25)], 0..25), []);
        assert_eq!(gaps(&[(0, 25)], 0..26), [(20, 26)]);
    }
}
