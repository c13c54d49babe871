//! A log's *backlog*: the flushed bytes that are still in the journal, and not yet in the segment files.
//!
//! Invariants:
//! - The spans are in log order, and cover the log from the written point to the flush point without a gap.
//! - A span lists every batch that overlaps its blocks, so it can be copied or read without another span.
//! - The first ordinals of consecutive spans in one journal never decrease, so the first of them needs the oldest file.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::ops::Range;

use corelog_base::types::Offset;
use rkyv::{Archive, Deserialize, Serialize};

use crate::journal::extent::Content;
use crate::journal::{Extent, FileSet, JournalId};

/// A deferred write to a segment file. All positions are bytes in that segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Span {
    /// Base offset of the segment.
    pub segment: Offset,
    /// The offset from which the log is not in the segment files until this span is.
    pub offset: Offset,
    /// The position of the first listed batch, which may begin before `from`.
    pub start: u32,
    /// The end of the batches that are flushed with this span. A further one may overlap its last block.
    pub end: u32,
    /// The first byte to write, a multiple of the block size.
    pub from: u32,
    /// The end of the write, a multiple of the block size. It includes padding if the span seals the segment.
    pub to: u32,
    /// Whether the segment ends at `end`.
    pub seals: bool,
    /// Whether the span begins the segment, and its entry has the producer snapshot, if there are producers.
    pub has_snapshot: bool,
    /// Whether the span seals the segment, and its entry has the index files.
    pub has_indexes: bool,
    /// The height of its node in the tree of spans; 0 if its list has the extents of batches.
    pub level: u8,
    /// The ordinal and position of the second copy of a node, or zeros.
    pub mirror: (u64, u32),
    /// The journal that has its list and its batches.
    pub journal: JournalId,
    /// The ordinal of the oldest file of that journal that this or a later span needs.
    pub first_ordinal: u64,
    /// The extents of the batches, with which the span's journal entry starts.
    pub list: Extent,
    /// The length of the files that follow them, or 0.
    pub files_len: u32,
    /// The CRC-32C of these files.
    pub files_checksum: u32,
}

impl Span {
    /// Returns whether its list has [spans](super::span_tree) instead of extents.
    pub(crate) fn is_merged(&self) -> bool {
        self.level > 0
    }

    /// Returns whether its positions are consistent.
    pub(crate) fn is_ordered(&self) -> bool {
        self.start <= self.from.min(self.end) && self.from.max(self.end) <= self.to
    }

    /// Returns the size of its list and its files.
    pub(crate) fn entry_len(&self) -> u32 {
        self.list.len.saturating_add(self.files_len)
    }

    /// Returns the bytes that the segment file lacks, without padding.
    pub(crate) fn unwritten(&self) -> Range<u64> {
        // After accepted data loss, a sealed segment may end before its flushed length.
        let end = if self.seals { self.end.max(self.from) } else { self.to };
        self.from.into()..end.into()
    }

    /// Returns the ordinals of the journal files that may have its batches and its list, which follows them.
    pub(crate) fn ordinals(&self) -> Range<u64> {
        self.first_ordinal..self.list.ordinal.max(self.mirror.0).saturating_add(1)
    }

    /// Returns the location of the snapshot and the indexes, if its entry has any.
    pub(crate) fn files(&self) -> Option<Extent> {
        let position = self.list.position.saturating_add(self.list.len);
        let Self { files_len: len, files_checksum: checksum, .. } = *self;
        (len > 0).then_some(Extent { ordinal: self.list.ordinal, position, len, checksum, content: Content::Files })
    }

    /// Returns whether the deferred write has left a producer snapshot or complete indexes in the partition's directory.
    pub(crate) fn has_written_files(&self) -> bool {
        (self.from == 0 && !self.has_snapshot) || (self.seals && !self.has_indexes)
    }

    /// Returns whether `next` can be the next span of the log.
    pub(crate) fn is_followed_by(&self, next: &Self) -> bool {
        if self.seals {
            next.segment > self.segment && next.from == 0
        } else {
            next.segment == self.segment && next.from == self.to && next.start == self.end
        }
    }

    pub(crate) fn bytes(&self) -> u64 {
        u64::from(self.to - self.from)
    }
}

/// Returns the journal files that `spans` may need.
pub(crate) fn files_of<'a>(spans: impl IntoIterator<Item = &'a Span>) -> FileSet {
    spans.into_iter().map(|span| (span.journal, span.ordinals())).collect()
}

/// The point up to which a log is durable in its segment files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WrittenPoint {
    /// Base offset of the first segment whose file is incomplete. Later segments have no file.
    pub segment: Offset,
    /// The valid length of that file, a multiple of the block size.
    pub position: u64,
    /// The offset of the first batch that is not entirely in the files.
    pub offset: Offset,
    /// The byte position of that batch.
    pub offset_position: u64,
}

impl WrittenPoint {
    /// Returns the point of a log whose first span is `span`.
    pub(crate) fn before(span: &Span) -> Self {
        Self {
            segment: span.segment,
            position: span.from.into(),
            offset: span.offset,
            offset_position: span.start.into(),
        }
    }
}

/// The spans of one log.
#[derive(Debug, Default)]
pub struct Backlog {
    spans: VecDeque<Span>,
    bytes: u64,
}

impl Backlog {
    /// Returns whether the segment files have all flushed bytes.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// Returns the number of spans.
    #[inline]
    pub fn len(&self) -> usize {
        self.spans.len()
    }

    /// Returns the bytes that remain to be written to the segment files.
    #[inline]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the spans, oldest first.
    #[inline]
    pub fn spans(&self) -> &VecDeque<Span> {
        &self.spans
    }

    /// Returns whether a segment with a base offset below `end` has a span.
    pub(crate) fn has_segment_below(&self, end: Offset) -> bool {
        self.spans.front().is_some_and(|span| span.segment < end)
    }

    /// Returns whether a batch at `position` of a segment would be beyond the written point.
    #[inline]
    pub(crate) fn contains(&self, segment: Offset, position: u64) -> bool {
        self.spans.front().is_some_and(|span| (segment, position) >= (span.segment, span.start.into()))
    }

    /// Returns at most `count_max` spans with the first flushed batches in `range` of a segment.
    pub(crate) fn spans_of(&self, segment: Offset, range: Range<u64>, count_max: usize) -> Vec<Span> {
        let first = self.spans.partition_point(|span| (span.segment, span.end.into()) <= (segment, range.start));
        let overlaps = |span: &&Span| span.segment == segment && u64::from(span.start) < range.end;
        self.spans.range(first..).take_while(overlaps).take(count_max).copied().collect()
    }

    /// Returns whether the index files of a segment are still in the journal.
    pub(crate) fn has_indexes(&self, segment: Offset) -> bool {
        self.span_at(segment, Offset::MAX).is_some_and(|span| span.has_indexes)
    }

    /// Returns the last span of a segment that starts at or before `offset`.
    pub(crate) fn span_at(&self, segment: Offset, offset: Offset) -> Option<&Span> {
        let end = self.spans.partition_point(|span| (span.segment, span.offset) <= (segment, offset));
        self.spans.get(end.checked_sub(1)?).filter(|span| span.segment == segment)
    }

    /// Returns the spans of a log that ends after `len` bytes of `segment`, and seals that. Returns `None` if the end is in a node.
    ///
    /// The last span keeps its list, whose further batches lie beyond its end.
    pub(crate) fn cut(&self, segment: Offset, len: u64, block: usize) -> Option<Self> {
        let mut kept = Self::default();
        for span in self.spans.iter().take_while(|span| (span.segment, span.from.into()) < (segment, len.max(1))) {
            if span.segment < segment || u64::from(span.to) < len || (span.seals && u64::from(span.end) == len) {
                kept.push(*span);
                continue;
            }
            if span.is_merged() {
                return None;
            }

            let end = u32::try_from(len).expect("the span has this position");
            kept.push(Span { end, to: end.next_multiple_of(block as u32), seals: true, has_indexes: false, ..*span });
            break;
        }
        Some(kept)
    }

    /// Adds the span that follows the last one.
    pub(crate) fn push(&mut self, span: Span) {
        if let Some(last) = self.spans.back() {
            assert!(last.is_followed_by(&span), "{span:?} must continue {last:?}");
        }

        // A batch that was carried is in a later journal file than its successors.
        let is_later =
            |earlier: &&mut Span| earlier.journal == span.journal && earlier.first_ordinal > span.first_ordinal;
        for earlier in self.spans.iter_mut().rev().take_while(is_later) {
            earlier.first_ordinal = span.first_ordinal;
        }

        self.bytes += span.bytes();
        self.spans.push_back(span);
    }

    /// Returns the index of `spans`, unless any of them was copied, merged, cut or deleted.
    pub(crate) fn position(&self, spans: &[Span]) -> Option<usize> {
        let first = spans.first()?;
        let at = self.spans.partition_point(|span| (span.segment, span.from) < (first.segment, first.from));
        let key = |span: &Span| Span { first_ordinal: 0, ..*span };
        self.spans.range(at..).take(spans.len()).map(key).eq(spans.iter().map(key)).then_some(at)
    }

    /// Replaces the spans in `range` by their parent or their descendants.
    pub(crate) fn replace(&mut self, range: Range<usize>, spans: &[Span]) {
        let bytes = self.bytes;
        let rest = self.spans.split_off(range.start);
        self.bytes -= rest.iter().map(Span::bytes).sum::<u64>();
        for span in spans.iter().chain(rest.range(range.len()..)) {
            self.push(*span);
        }
        assert!(self.bytes == bytes, "the new spans have the same bytes");
    }

    /// Removes the first `count` spans, which are durable in their segment file.
    pub(crate) fn drop_written(&mut self, count: usize) {
        for span in self.spans.drain(..count) {
            self.bytes -= span.bytes();
        }
        if self.spans.len() < self.spans.capacity() / 4 {
            self.spans.shrink_to(2 * self.spans.len());
        }
    }

    /// Removes the spans of the segments before `segment`, which are deleted.
    pub(crate) fn drop_before(&mut self, segment: Offset) {
        self.drop_written(self.spans.partition_point(|span| span.segment < segment));
    }

    /// Removes the spans of the last segment, `segment`, which has lost its only batch.
    pub(crate) fn drop_segment(&mut self, segment: Offset) {
        while let Some(span) = self.spans.pop_back_if(|span| span.segment == segment) {
            self.bytes -= span.bytes();
        }
    }
}

#[cfg(test)]
mod tests {
    use corelog_base::config::TopicConfig;
    use corelog_wire::ids::TopicId;

    use super::*;
    use crate::log::partition_log::PartitionLog;
    use crate::log::segment::Segment;
    use crate::{FlushPoint, PartitionId};

    /// Returns the span of a whole segment, whose oldest batch is in journal file `first_ordinal`.
    fn span(segment: i64, first_ordinal: u64) -> Span {
        Span {
            segment: Offset(segment),
            offset: Offset(segment),
            start: 0,
            end: 4_000,
            from: 0,
            to: 4_096,
            seals: true,
            has_snapshot: true,
            has_indexes: true,
            files_len: 0,
            files_checksum: 0,
            level: 0,
            mirror: (0, 0),
            journal: JournalId::default(),
            first_ordinal,
            list: Extent { ordinal: 9, position: 0, len: 0, checksum: 0, content: Content::List },
        }
    }

    #[test]
    fn carried_batch_does_not_hide_the_older_file_of_its_successor() {
        let mut backlog = Backlog::default();
        for (segment, first_ordinal) in [(0, 2), (10, 7), (20, 4)] {
            backlog.push(span(segment, first_ordinal));
        }

        backlog.drop_written(1);
        assert_eq!(backlog.spans()[0].first_ordinal, 4);
    }

    #[test]
    fn segment_is_sealed_only_once_it_is_copied() {
        let mut log = PartitionLog::new(PartitionId(0), TopicId([1; 16]), "t".into(), 0, 4_096, TopicConfig::default());
        log.segments = [0, 10].map(|base_offset| Segment::new(Offset(base_offset), 0)).into();
        log.flushed = FlushPoint::begin(Offset(10));
        log.backlog.push(span(0, 1));
        assert!(log.sealed(Offset(0)).is_none());

        log.backlog.drop_written(1);
        assert!(log.sealed(Offset(0)).is_some());
    }
}
