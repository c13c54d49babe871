//! Rebuilds the segment metadata and producer state at a truncation offset.
//!
//! At or above the flushed offset, the tail's descriptors suffice. Below it, batches are read and verified, starting at
//! the nearest segment with a valid producer snapshot.

use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::io::{OpenMode, Step};
use corelog_base::types::Offset;
use corelog_wire::record_batch::{MalformedBatch, RecordBatch};

use crate::backlog::read::{Mode, RangeData, RangeRequest, Stretch};
use crate::log::aborted::AbortedSummary;
use crate::log::index::{OffsetEntry, SegmentIndex};
use crate::log::partition_log::{NewBatch, PartitionLog};
use crate::log::producer_snapshot;
use crate::log::producer_state::{BatchKind, LastWrite, Producer, ProducerState};
use crate::log::segment::{AppendedToSegment, Segment};
use crate::log::tail::Batch;
use crate::submit::Io;
use crate::{TruncateError, paths};

/// Size of one read, unless a batch is larger. Larger producer snapshots are ignored.
const CHUNK_BYTES: usize = 1 << 20;
/// Limits on the spans, and on the part of the journal, of one read from the backlog.
const CHUNK_SPANS_MAX: usize = 8;
const CHUNK_JOURNAL_BYTES_MAX: u64 = 16 << 20;

#[derive(Clone, Copy)]
enum NextRead {
    Snapshot,
    /// This many bytes of batches.
    Batches(usize),
}

/// The source of the next bytes that the scan needs.
pub(super) enum Source {
    File(Vec<Step>),
    Backlog(RangeRequest, Mode),
}

/// The part of a log that a truncation retains.
pub(super) struct Prefix {
    /// The new log end offset. The requested offset until the first removed batch is found.
    pub(super) end: Offset,
    /// The retained part of the segment being scanned; finally, of the segment being cut.
    pub(super) segment: Segment,
    producers: ProducerState,
    next: Option<NextRead>,
    /// The length up to which the segment's file was valid when the last read began.
    written_len: u64,
}

impl Prefix {
    /// Starts rebuilding the state at `offset`. It is complete at once unless that is below the flushed offset.
    pub(super) fn new(log: &PartitionLog, offset: Offset) -> Self {
        let base = log.segments[log.segment_of(offset)].base_offset;
        let flushed = log.flushed;
        let mut prefix = Self {
            end: offset,
            segment: Segment::new(base, 0),
            producers: ProducerState::default(),
            next: None,
            written_len: 0,
        };
        if offset < flushed.offset {
            let needs_producers = offset < log.producers.transactional_end
                || log.producers.iter().any(|(_, producer)| prefix.cuts(log, producer));
            prefix.next = Some(if needs_producers { NextRead::Snapshot } else { NextRead::Batches(CHUNK_BYTES) });
            return prefix;
        }

        prefix.producers = log.flushed_producers.clone();
        if base == flushed.segment {
            prefix.segment.len = flushed.offset_position;
            prefix.segment.first_timestamp_ms = flushed.first_timestamp_ms;
            prefix.segment.max_timestamp_ms = flushed.max_timestamp_ms;
            prefix.segment.offset_of_max_timestamp = flushed.offset_of_max_timestamp;
        }

        for batch in log.unflushed() {
            let Batch { base_offset, last_offset, max_timestamp_ms, .. } = *batch;
            if last_offset >= offset {
                prefix.end = offset.min(base_offset);
                break;
            }
            if let Some(producer) = batch.producer {
                prefix.producers.append(producer, base_offset, last_offset, max_timestamp_ms, LastWrite::Unknown);
            }
            if batch.segment == base {
                let size = batch.size.into();
                let offset_of_max_timestamp = batch.offset_of_max_timestamp;
                let max_timestamp_ms = batch.record_timestamp_ms();
                let appended =
                    AppendedToSegment { base_offset, last_offset, size, max_timestamp_ms, offset_of_max_timestamp };
                prefix.segment.append(appended, u64::MAX);
            }
        }
        prefix
    }

    /// Returns whether the producer may lose a batch or marker.
    fn cuts(&self, log: &PartitionLog, producer: &Producer) -> bool {
        producer.batches.back().is_some_and(|batch| batch.last_offset >= self.end)
            || (producer.is_transactional() && self.end < log.producers.transactional_end)
    }

    /// Returns the source of the next read if that is not a file.
    fn in_backlog(&self, log: &PartitionLog) -> Option<Source> {
        let Segment { base_offset: segment, len: position, .. } = self.segment;
        match self.next? {
            NextRead::Snapshot => {
                let span = log.backlog.spans().iter().find(|span| span.segment == segment && span.has_snapshot)?;
                Some(Source::Backlog(RangeRequest::for_files(*span), Mode::Copy))
            }
            NextRead::Batches(len) if log.backlog.contains(segment, position) => {
                let range = position..position + len as u64;
                let request = RangeRequest::for_fetch(&log.backlog, segment, range, CHUNK_SPANS_MAX);
                let stretch = Stretch { len_max: CHUNK_JOURNAL_BYTES_MAX, bytes_max: len as u64, min_one_batch: true };
                Some(Source::Backlog(request, Mode::Fetch(stretch)))
            }
            NextRead::Batches(_) => None,
        }
    }

    /// Returns the source of the next read, or `None` if the prefix is complete.
    pub(super) fn next_read(&mut self, log: &PartitionLog, io: &mut Io<'_>) -> Option<Source> {
        self.written_len = u64::MAX;
        if let Some(source) = self.in_backlog(log) {
            return Some(source);
        }

        let written = log.written_point();
        if written.segment == self.segment.base_offset {
            self.written_len = written.offset_position;
        }
        let (extension, mode, len) = match self.next? {
            NextRead::Snapshot => ("snapshot", OpenMode::READ_BUFFERED, CHUNK_BYTES),
            NextRead::Batches(len) => ("log", OpenMode::READ, len.next_multiple_of(io.block) + io.block),
        };
        let file = io.ids.file();
        let path = paths::file(&log.dir(), self.segment.base_offset, extension);
        let offset = self.segment.len - self.segment.len % io.block as u64;
        Some(Source::File(vec![
            Step::Open { file, path, mode },
            Step::Read { file, offset, len },
            Step::Close { file },
        ]))
    }

    /// Consumes the result of a read from the backlog.
    pub(super) fn handle_backlog_read(
        &mut self,
        log: &PartitionLog,
        data: &RangeData,
        block: usize,
    ) -> Result<(), TruncateError> {
        match self.in_backlog(log) {
            Some(_) if data.is_outdated(&log.backlog) => Ok(()),
            Some(Source::Backlog(_, Mode::Copy)) => self.handle_read(log, &data.files.snapshot, block),
            Some(_) => self.handle_read(log, &data.bytes, block),
            // The bytes were copied meanwhile, so their journal file may be gone.
            None => Ok(()),
        }
    }

    /// Consumes the result of [`Self::next_read`], which is empty if the read failed.
    pub(super) fn handle_read(&mut self, log: &PartitionLog, data: &[u8], block: usize) -> Result<(), TruncateError> {
        let Some(NextRead::Batches(requested)) = self.next else {
            self.handle_snapshot(log, data);
            return Ok(());
        };
        let skipped = self.segment.len as usize % block;
        let data = data.get(skipped..).unwrap_or_default();
        let len = (self.written_len - self.segment.len).min(data.len() as u64);
        self.handle_batches(log, &data[..len as usize], requested)
    }

    /// Starts the scan from the segment's producer snapshot, or tries the previous segment if that is unusable.
    fn handle_snapshot(&mut self, log: &PartitionLog, data: &[u8]) {
        let at = log.segment_of(self.segment.base_offset);
        let snapshot = producer_snapshot::restore(data, log.segments[at].base_offset);

        // Compaction may have removed the markers of the snapshot's open transactions, but only after their records.
        let is_compacted = log.compaction.compacted_end > Offset(0)
            && log.segments.range(at..=log.segment_of(self.end).max(at)).any(|s| s.cleaned > 0);
        if at > 0 && snapshot.as_ref().is_none_or(|state| is_compacted && state.open_transactions() > 0) {
            self.segment = Segment::new(log.segments[at - 1].base_offset, 0);
            return;
        }

        self.producers = snapshot.unwrap_or_default();
        if is_compacted {
            self.producers.clear_open_transactions();
        }
        self.next = Some(NextRead::Batches(CHUNK_BYTES));
    }

    /// Verifies and applies the batches in `left`, the result of reading `requested` bytes after the scanned part.
    fn handle_batches(&mut self, log: &PartitionLog, mut left: &[u8], requested: usize) -> Result<(), TruncateError> {
        let at = log.segment_of(self.segment.base_offset);
        let source = &log.segments[at];
        let begin = self.segment.len;

        while self.segment.len < source.len && self.segment.next_offset < self.end {
            let position = self.segment.len;
            let unreadable = TruncateError::Unreadable(source.base_offset, position);
            let fits =
                |size: usize| position + size as u64 <= source.len && size <= log.config.stored_batch_bytes_max();
            let (batch, rest) = match RecordBatch::split_from(left) {
                Err(MalformedBatch::Incomplete(needed)) if fits(needed) && (position > begin || needed > requested) => {
                    self.next = Some(NextRead::Batches(needed.max(CHUNK_BYTES)));
                    return Ok(());
                }
                split => split.map_err(|_| unreadable)?,
            };

            let base_offset = Offset(batch.base_offset());
            let last_offset = Offset(batch.last_offset());
            let is_inside = (base_offset..source.next_offset).contains(&last_offset);
            if !is_inside || !source.can_follow(self.segment.next_offset, base_offset) || !batch.has_valid_crc() {
                return Err(unreadable);
            }
            if last_offset >= self.end {
                self.end = self.end.min(base_offset);
                break;
            }

            let new = NewBatch::of(&batch);
            // A long log has more producers than fit into memory. Those that expired matter only for their transactions.
            if let Some(producer) = new.producer
                && (producer.kind != BatchKind::Idempotent || log.producers.contains(producer.producer_id))
            {
                self.producers.append(producer, base_offset, last_offset, new.max_timestamp_ms, LastWrite::Unknown);
            }
            let appended = AppendedToSegment {
                base_offset,
                last_offset,
                size: new.size.into(),
                // An emptied batch retains the timestamp of its removed records.
                max_timestamp_ms: if batch.record_count() == 0 { -1 } else { new.max_timestamp_ms },
                offset_of_max_timestamp: base_offset + i64::from(new.max_timestamp_delta),
            };
            self.segment.append(appended, u64::MAX);
            left = rest;
        }

        if at < log.segment_of(self.end) {
            self.segment = Segment::new(log.segments[at + 1].base_offset, 0);
        } else {
            self.next = None;
        }
        Ok(())
    }

    /// Determines the retained entries of the cut segment's transaction index, given its contents.
    pub(super) fn load_aborted(&mut self, log: &PartitionLog, content: &[u8]) -> Result<(), TruncateError> {
        let base = self.segment.base_offset;
        let entries = log.segments[log.segment_of(base)].aborted.verify(content);
        let entries = entries.ok_or(TruncateError::Unreadable(base, self.segment.len))?;
        self.segment.aborted = AbortedSummary::EMPTY.extended(entries.iter().filter(|e| e.last_offset < self.end));
        Ok(())
    }

    /// Determines the retained entries of the cut segment's index files, and its final time entry.
    pub(super) fn load_index(&mut self, files: &[Bytes]) {
        let segment = &mut self.segment;
        let end = OffsetEntry {
            relative_offset: u32::try_from(self.end - segment.base_offset).unwrap_or(u32::MAX),
            position: u32::try_from(segment.len).unwrap_or(u32::MAX),
        };
        segment.index_written = segment.index.resume_after(&SegmentIndex::from_files(files, segment.len), end);
        segment.complete();
    }

    /// Returns the state at the new end offset of a producer whose state at the log end is `current`.
    fn retained(&self, log: &PartitionLog, id: i64, current: &Producer) -> Option<Producer> {
        if !self.cuts(log, current) {
            return Some(current.clone());
        }

        let mut batches = current.batches.clone();
        batches.retain(|batch| batch.last_offset < self.end);
        let Some(rebuilt) = self.producers.get(id) else {
            // Its remaining batches precede the first segment.
            let last_timestamp_ms = batches.back()?.timestamp_ms;
            return Some(Producer { batches, last_timestamp_ms, transaction_first_offset: None, ..current.clone() });
        };

        // A snapshot has only the last batch of a producer, which may also retry the earlier ones.
        if rebuilt.epoch == current.epoch && rebuilt.batches.len() < batches.len() {
            return Some(Producer { batches, ..rebuilt.clone() });
        }
        Some(rebuilt.clone())
    }

    /// Copies the retained state of `log` into `new`, an empty log at the new end offset.
    pub(super) fn copy(&self, log: &PartitionLog, new: &mut PartitionLog) {
        for (id, producer) in log.producers.iter() {
            if let Some(retained) = self.retained(log, id, producer) {
                new.flushed_producers.restore(id, retained);
            }
        }

        if self.end < log.producers.transactional_end {
            // Removing a marker reopens its transaction, even if the producer has since expired.
            for (id, producer) in self.producers.iter().filter(|(_, p)| p.transaction_first_offset.is_some()) {
                if new.flushed_producers.get(id).is_none_or(|kept| kept.transaction_first_offset.is_none()) {
                    new.flushed_producers.restore(id, producer.clone());
                }
            }
        }

        new.flushed_producers.transactional_end = log.producers.transactional_end.min(self.end);
        new.unstable_markers = log.unstable_markers.clone();
        new.high_watermark_hint = log.high_watermark_hint.min(self.end);
        if self.end <= log.log_start {
            return;
        }

        new.log_start = log.log_start;
        new.rebuild_from = log.rebuild_from.filter(|from| *from < self.end);
        new.epochs = log.epochs.clone();
        new.compaction.first_dirty = log.compaction.first_dirty.min(self.end);
        for old in log.segments.iter().rev().filter(|old| old.base_offset < self.end) {
            let retained = if old.base_offset == self.segment.base_offset { &self.segment } else { old };
            let Segment { cleaned, has_gaps, created_ms, .. } = *old;
            let next_offset = old.next_offset.min(self.end);
            new.segments.push_front(Segment { next_offset, cleaned, has_gaps, created_ms, ..retained.clone() });
        }
    }
}

#[cfg(test)]
mod tests {
    use corelog_base::config::TopicConfig;
    use corelog_base::types::ProducerEpoch;
    use corelog_wire::ids::TopicId;

    use super::*;
    use crate::PartitionId;
    use crate::log::producer_state::ProducerBatch;

    /// Returns the state of a producer whose sequences equal their offsets.
    fn state(sequences: core::ops::Range<i32>) -> ProducerState {
        let mut state = ProducerState::default();
        for sequence in sequences {
            let batch = ProducerBatch::new(7, ProducerEpoch(0), sequence, 0).unwrap();
            state.append(batch, Offset(sequence.into()), Offset(sequence.into()), 0, LastWrite::Unknown);
        }
        state
    }

    #[test]
    fn producer_keeps_the_batches_that_a_snapshot_lacks() {
        let mut log = PartitionLog::new(PartitionId(0), TopicId([1; 16]), "t".into(), 0, 4_096, TopicConfig::default());
        log.producers = state(0..5);
        for rebuilt in [state(2..3), ProducerState::default()] {
            let prefix = Prefix {
                end: Offset(3),
                segment: Segment::new(Offset(3), 0),
                producers: rebuilt,
                next: None,
                written_len: 0,
            };
            let retained = prefix.retained(&log, 7, log.producers.get(7).unwrap());
            assert_eq!(retained.as_ref(), state(0..3).get(7));
        }
    }
}
