//! Sequential, verifying reader of the segments being compacted.
//!
//! A batch with an invalid length, offset, leader epoch or checksum fails the compaction, so corruption is never copied.

use alloc::format;
use alloc::string::String;

use bytes::Bytes;
use corelog_base::io::FileId;
use corelog_base::types::Offset;
use corelog_wire::record_batch::{MalformedBatch, RecordBatch};

use crate::log::aborted_search::{AbortedFile, AbortedSearch};
use crate::log::partition_log::PartitionLog;
use crate::log::segment::Segment;
use crate::read::check_batch;

/// A cursor into a segment file, with its read buffer.
#[derive(Debug)]
pub(super) struct Source {
    /// The base offset of the segment.
    pub(super) segment: Offset,
    /// Where the next batch begins, in bytes.
    pub(super) position: u64,
    /// Buffered bytes starting at `position`.
    pub(super) data: Bytes,
    /// Base offset of the next batch; only a lower bound in a compacted segment.
    expected: Offset,
    /// Bytes requested from `position` on. Exceeds the buffer's length after a short read.
    requested: u64,
    /// The file of the read in flight.
    pub(super) reading: Option<FileId>,
    /// The search for the segment's aborted transactions, which precedes its batches.
    pub(super) aborted: AbortedStage,
}

/// Progress of the search for a segment's aborted transactions.
#[derive(Debug)]
pub(super) enum AbortedStage {
    NotStarted,
    Searching(AbortedSearch),
    /// This transaction index is being read.
    Reading(AbortedSearch, AbortedFile),
    Done,
}

/// The result of [`Source::next`].
#[derive(Debug)]
pub(super) enum SourceItem {
    /// A batch of this many bytes at the front of the data.
    Batch(usize),
    /// This many bytes must be read first.
    Read(u64),
    /// End of the segment.
    End,
    /// The segment is corrupt, as described by this log message.
    Corrupt(String),
}

impl Source {
    /// The beginning of a segment.
    pub(super) fn new(base_offset: Offset) -> Self {
        Self {
            segment: base_offset,
            position: 0,
            data: Bytes::new(),
            expected: base_offset,
            requested: 0,
            reading: None,
            aborted: AbortedStage::NotStarted,
        }
    }

    /// Peeks at the next batch. Reads are `chunk` bytes long unless the batch is larger.
    pub(super) fn next(&self, p: &PartitionLog, segment: &Segment, chunk: u64) -> SourceItem {
        if self.position == segment.len {
            return SourceItem::End;
        }
        let left = segment.len - self.position;
        let corrupt = |reason: &str| {
            let path = p.segment_path(segment.base_offset);
            SourceItem::Corrupt(format!("{path} is corrupt: batch at byte {}: {reason}", self.position))
        };

        let batch = match RecordBatch::split_from(&self.data) {
            Ok((batch, _)) => batch,
            Err(MalformedBatch::Incomplete(needed))
                if needed as u64 <= left && needed <= p.config.stored_batch_bytes_max() =>
            {
                if self.requested >= needed as u64 {
                    return corrupt("unexpected end of file");
                }
                return SourceItem::Read(chunk.max(needed as u64).min(left));
            }
            Err(error) => return corrupt(&format!("{error}")),
        };

        match check_batch(p, segment.base_offset, &batch, Some(self.expected), true) {
            Ok(()) => SourceItem::Batch(batch.size()),
            Err(error) => corrupt(&format!("{error}")),
        }
    }

    /// Records that a read of `len` bytes has started.
    pub(super) fn begin_read(&mut self, len: u64, file: FileId) {
        self.requested = len;
        self.reading = Some(file);
    }

    /// Fills the buffer from the result of a block-aligned read.
    pub(super) fn fill(&mut self, read: &Bytes, block: u64) {
        let skipped = ((self.position % block) as usize).min(read.len());
        self.data = read.slice(skipped..read.len().min(skipped + self.requested as usize));
    }

    /// Advances past the first buffered batch.
    pub(super) fn advance_past(&mut self, batch: &RecordBatch<'_>) {
        let size = batch.size();
        self.expected = Offset(batch.next_offset());
        self.position += size as u64;
        self.requested = self.requested.saturating_sub(size as u64);
        self.data = self.data.slice(size..);
    }
}
