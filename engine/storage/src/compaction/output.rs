//! Buffered writer of a compacted segment and its indexes.

use alloc::vec;
use alloc::vec::Vec;

use corelog_base::ids::Ids;
use corelog_base::io::{OpenMode, Step};
use corelog_base::types::Offset;
use corelog_wire::buffer::{ALIGN, AlignedBuf};
use corelog_wire::record_batch::RecordBatch;

use crate::compaction::filter::MaxTimestamp;
use crate::log::aborted::{self, AbortedSummary, AbortedTransaction};
use crate::log::index_files::{self, NewEntries};
use crate::log::partition_log::PartitionLog;
use crate::log::segment::{AppendedToSegment, Segment};
use crate::paths;

/// A compacted segment under construction.
pub(super) struct Output {
    /// The compaction number in its temporary file names.
    pub(super) number: u64,
    pub(super) segment: Segment,
    /// Whether any batch was modified or dropped.
    pub(super) is_changed: bool,
    /// The end of the last batch that may have lost a tombstone or marker to its delete horizon.
    pub(super) expired_end: Option<Offset>,
    /// Buffered bytes, starting at file position `written`.
    pending: AlignedBuf,
    written: u64,
    /// The block size of the disk.
    block: usize,
    /// `index.interval.bytes`.
    index_interval_bytes: u64,
    /// `segment.index.bytes`.
    index_bytes_max: u64,
}

impl core::fmt::Debug for Output {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "segment {} of cleaning {}, {} bytes", self.segment.base_offset, self.number, self.segment.len)
    }
}

impl Output {
    pub(super) fn new(p: &PartitionLog, number: u64, base_offset: Offset, created_ms: i64, block: usize) -> Self {
        Self {
            number,
            segment: Segment::new(base_offset, created_ms),
            is_changed: false,
            expired_end: None,
            pending: aligned_buffer(0, block),
            written: 0,
            block,
            index_interval_bytes: p.config.index_interval_bytes,
            index_bytes_max: p.config.segment_index_bytes,
        }
    }

    /// Appends one batch, whose largest record timestamp is `newest`.
    pub(super) fn append(&mut self, bytes: &[u8], newest: MaxTimestamp) {
        let (batch, rest) = RecordBatch::split_from(bytes).expect("the batch is valid");
        assert!(rest.is_empty(), "one batch at a time");

        let appended = AppendedToSegment {
            base_offset: Offset(batch.base_offset()),
            last_offset: Offset(batch.last_offset()),
            size: bytes.len() as u64,
            max_timestamp_ms: newest.timestamp_ms,
            offset_of_max_timestamp: newest.offset,
        };
        let is_index_full = self.segment.is_index_full(self.index_bytes_max);
        self.segment.append(appended, if is_index_full { u64::MAX } else { self.index_interval_bytes });

        // A batch without records is not indexed by time, but its header still tells a repair the age of the segment.
        if self.segment.len == bytes.len() as u64 {
            self.segment.first_timestamp_ms = batch.max_timestamp();
        }

        if self.pending.remaining() < bytes.len() {
            let wanted = (self.pending.len() + bytes.len()).max(self.pending.capacity() * 2);
            let mut larger = aligned_buffer(wanted, self.block);
            larger.extend_from_slice(&self.pending);
            self.pending = larger;
        }
        self.pending.extend_from_slice(bytes);
    }

    /// Returns the number of buffered bytes.
    pub(super) fn pending(&self) -> usize {
        self.pending.len()
    }

    /// Returns the steps that write all whole blocks in the buffer.
    pub(super) fn write_steps(&mut self, p: &PartitionLog, ids: &mut Ids) -> Vec<Step> {
        let whole = self.pending.len() - self.pending.len() % self.block;
        let mut rest = aligned_buffer(self.pending.capacity(), self.block);
        rest.extend_from_slice(&self.pending[whole..]);
        let mut data = core::mem::replace(&mut self.pending, rest);
        data.truncate(whole);

        let (file, mut steps) = self.open(p, ids);
        if whole > 0 {
            steps.push(Step::Write { file, offset: self.written, data: [data.freeze()].into(), durable: false });
        }
        self.written += whole as u64;
        steps.push(Step::Close { file });
        steps
    }

    /// Ends the segment at `next_offset`. Returns the steps that write the remaining data and the indexes, and sync
    /// them.
    pub(super) fn finish_steps(
        &mut self,
        p: &PartitionLog,
        next_offset: Offset,
        aborted: &[AbortedTransaction],
        ids: &mut Ids,
    ) -> Vec<Step> {
        self.segment.next_offset = next_offset;
        self.segment.aborted = AbortedSummary::EMPTY.extended(aborted);
        self.segment.complete();

        let mut data = core::mem::replace(&mut self.pending, aligned_buffer(0, self.block));
        let len = data.len().next_multiple_of(self.block);
        let (file, mut steps) = self.open(p, ids);
        if len > 0 {
            if data.capacity() < len {
                let mut larger = aligned_buffer(len, self.block);
                larger.extend_from_slice(&data);
                data = larger;
            }
            data.pad_with_zeros_to(len);
            steps.push(Step::Write { file, offset: self.written, data: [data.freeze()].into(), durable: false });
        }
        steps.push(Step::SetLen { file, len: self.segment.len });
        steps.push(Step::Sync { file });
        steps.push(Step::Close { file });

        let dir = p.dir();
        let index = &self.segment.index;
        let count = (index.offsets_from(0).len(), index.times_from(0).len());
        let new = NewEntries { index, count, existing: (0, 0) };
        let name = |extension: &str| paths::cleaned_file(&dir, self.segment.base_offset, extension, self.number);
        steps.extend(aborted::write_steps(name(aborted::EXTENSION), AbortedSummary::EMPTY, aborted, ids));
        index_files::write_steps_named(name, new, true, ids, &mut steps);
        steps.push(Step::SyncDir { path: dir });
        steps
    }

    /// Returns the steps that open the output file, truncating it before the first write.
    fn open(&self, p: &PartitionLog, ids: &mut Ids) -> (corelog_base::io::FileId, Vec<Step>) {
        let file = ids.file();
        let dir = p.dir();
        let path = paths::cleaned_file(&dir, self.segment.base_offset, "log", self.number);
        let mut steps = vec![Step::Open { file, path, mode: OpenMode::WRITE }];
        if self.written == 0 {
            steps.push(Step::SetLen { file, len: 0 });
        }
        (file, steps)
    }
}

/// Allocates a buffer aligned for direct I/O.
fn aligned_buffer(capacity: usize, block: usize) -> AlignedBuf {
    AlignedBuf::with_capacity_and_align(capacity, block.max(ALIGN))
}
