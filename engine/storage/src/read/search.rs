//! Scans and verifies segment data for a fetch or timestamp lookup.
//!
//! Returned batches are complete and have valid offsets, leader epoch and checksum. If an index entry proves wrong, the
//! scan restarts at the beginning of the segment. Corruption is reported with its file and position.

use alloc::format;
use alloc::string::String;
use core::fmt::Display;
use core::ops::ControlFlow::{self, Break, Continue};

use bytes::Bytes;
use corelog_base::types::{LeaderEpoch, Offset};
use corelog_wire::record_batch::{MalformedBatch, RecordBatch};

use crate::batch_search::{BatchSearcher, SearchError};
use crate::log::partition_log::PartitionLog;
use crate::read::timestamps::later;
use crate::read::{Purpose, ReadJob, ReadStage};
use crate::{FoundOffset, TimestampTarget};

/// The result of scanning one buffer.
pub(super) enum ScanResult {
    /// The scan needs the `len` bytes at `position`, where it expects a batch with the base offset `expected`.
    At { position: u64, len: u64, expected: Option<Offset> },
    /// An index entry may be wrong, so the segment must be scanned from its beginning.
    Restart,
    /// The result of a fetch.
    Batches(VerifiedBatches),
    /// The result of a lookup by timestamp.
    Found(FoundOffset),
    /// The lookup for this target must wait for the worker thread.
    Pending(TimestampTarget),
    /// The flushed part of the segment has nothing more to return.
    Exhausted,
    /// The segment is corrupt, as described by this log message.
    Corrupt(String),
}

/// Consecutive batches of a segment. There are none if the first one exceeds the fetch's size limit or upper bound.
pub(super) struct VerifiedBatches {
    pub(super) bytes: Bytes,
    /// The position in the segment at which they end.
    pub(super) end: u64,
    /// The offset at which the next fetch starts.
    pub(super) next: Offset,
}

/// The range of the buffer that a fetch returns, and the offset after it.
#[derive(Clone, Copy)]
struct Selection {
    start: usize,
    stop: usize,
    next: Offset,
}

/// A scan of one buffer, batch by batch.
struct BufferScan<'a> {
    log: &'a PartitionLog,
    job: &'a mut ReadJob,
    block: usize,
    /// The result of the read. Its first `skip` bytes precede the first batch.
    data: &'a Bytes,
    skip: usize,
    /// The part of `data` from the first batch on, without unflushed bytes. Indexes below refer to it.
    bytes: &'a [u8],
    /// The position of `bytes` in the segment.
    start: u64,
    /// The number of bytes that were requested from `start` on.
    requested: u64,
    /// The end of the segment's flushed batches.
    end: u64,
    /// Whether `start` is known to begin a batch. Until then, an error may be the fault of the index.
    is_trusted: bool,
    /// The index of the current batch.
    at: usize,
    /// See [`ReadJob::expected`].
    expected: Option<Offset>,
    selected: Option<Selection>,
    /// The index of the last batch that was skipped.
    last_skipped: Option<usize>,
}

/// Scans `data`, which starts at the block containing the job's position. A max-timestamp lookup accumulates its result
/// in `job`.
pub(super) fn advance(
    log: &PartitionLog,
    job: &mut ReadJob,
    data: &Bytes,
    block: usize,
    searcher: &mut BatchSearcher,
) -> ScanResult {
    let mut scan = BufferScan::new(log, job, data, block);
    while scan.position() < scan.end {
        if let Break(result) = scan.visit_batch(searcher) {
            return result;
        }
    }

    match scan.selected {
        Some(selection) => scan.batches(selection),
        None => ScanResult::Exhausted,
    }
}

impl<'a> BufferScan<'a> {
    fn new(log: &'a PartitionLog, job: &'a mut ReadJob, data: &'a Bytes, block: usize) -> Self {
        let ReadStage::Data { position, len, trusted } = job.stage else {
            unreachable!("the caller handles the other stages")
        };

        // A read covers whole blocks, and is short if the file is truncated.
        let end = log.flushed_len(job.segment);
        let skip = (position % block as u64) as usize;
        let readable = (end.saturating_sub(position) as usize).min(data.len().saturating_sub(skip));
        let bytes = &data[skip.min(data.len())..][..readable];

        let expected = if position == 0 { job.expected.or(Some(job.segment)) } else { job.expected };
        Self {
            log,
            job,
            block,
            data,
            skip,
            bytes,
            start: position,
            requested: len,
            end,
            is_trusted: trusted,
            at: 0,
            expected,
            selected: None,
            last_skipped: None,
        }
    }

    /// Returns the position of the current batch in the segment.
    fn position(&self) -> u64 {
        self.start + self.at as u64
    }

    /// Verifies the current batch, applies the job to it and moves past it, unless the scan ends there.
    fn visit_batch(&mut self, searcher: &mut BatchSearcher) -> ControlFlow<ScanResult> {
        let batch = match RecordBatch::split_from(&self.bytes[self.at..]) {
            Ok((batch, _)) => batch,
            Err(MalformedBatch::Incomplete(needed)) if self.is_plausible_size(needed) => {
                return Break(self.handle_incomplete(needed));
            }
            Err(error) => return Break(self.handle_invalid(&error)),
        };

        let is_wanted = self.is_wanted(&batch);
        self.verify(&batch, is_wanted)?;

        if Offset(batch.last_offset()) >= self.job.end {
            return Break(match self.job.purpose {
                Purpose::Fetch { .. } => self.batches_before(&batch),
                Purpose::Time { .. } | Purpose::MaxTimestamp { .. } => ScanResult::Exhausted,
            });
        }

        match self.job.purpose {
            _ if !is_wanted => self.last_skipped = Some(self.at),
            Purpose::Fetch { from, max_bytes, min_one_batch } => self.select(&batch, from, max_bytes, min_one_batch)?,
            Purpose::Time { at_ms } => self.find_timestamp(searcher, &batch, at_ms)?,
            Purpose::MaxTimestamp { from, best } => self.raise_max_timestamp(searcher, &batch, from, best)?,
        }

        self.expected = Some(Offset(batch.next_offset()));
        self.at += batch.size();
        Continue(())
    }

    /// Returns whether the current batch can have `size` bytes. No checksum covers its length field.
    fn is_plausible_size(&self, size: usize) -> bool {
        self.position() + size as u64 <= self.end && size <= self.log.config.stored_batch_bytes_max()
    }

    /// Returns whether the batch's header suggests that it has a record for the job.
    fn is_wanted(&self, batch: &RecordBatch<'_>) -> bool {
        let last_offset = Offset(batch.last_offset());
        match self.job.purpose {
            Purpose::Fetch { from, .. } => last_offset >= from,
            Purpose::Time { at_ms } => batch.max_timestamp() >= at_ms && last_offset >= self.log.log_start,
            Purpose::MaxTimestamp { from, best } => {
                best.is_none_or(|best| best.timestamp_ms < batch.max_timestamp()) && last_offset >= from
            }
        }
    }

    /// Checks the current batch against the index entries that positioned the scan, and against the log's metadata.
    fn verify(&mut self, batch: &RecordBatch<'_>, is_wanted: bool) -> ControlFlow<ScanResult> {
        if contradicts_index(self.job, batch, self.position(), self.expected) {
            return Break(ScanResult::Restart);
        }

        // If the batch matches the offset entry, later errors are the segment's and not the index's. This does not
        // validate a time entry.
        self.is_trusted |= self.at == 0
            && self.start > 0
            && self.job.offset_hint == Some(Offset(batch.last_offset()))
            && self.job.time_hint.is_none();

        // Skipped batches need no checksum verification unless the search relies on their timestamps.
        let needs_crc = is_wanted || !matches!(self.job.purpose, Purpose::Fetch { .. });
        // A corrupt index may point into the middle of a verified batch.
        let is_verified = self.job.is_verified && (self.expected.is_some() || self.start == 0);
        match check_batch(self.log, self.job.segment, batch, self.expected, needs_crc && !is_verified) {
            Ok(()) => Continue(()),
            Err(error) => Break(self.handle_invalid(&error)),
        }
    }

    /// Adds the current batch to the result of a fetch from offset `from`, if it fits.
    fn select(
        &mut self,
        batch: &RecordBatch<'_>,
        from: Offset,
        max_bytes: usize,
        min_one_batch: bool,
    ) -> ControlFlow<ScanResult> {
        // The gap before the first batch may be an illusion: if the skipped batch is corrupt, it may contain `from`.
        if self.selected.is_none()
            && Offset(batch.base_offset()) > from
            && let Some(skipped) = self.last_skipped
            && !is_intact(&self.bytes[skipped..])
        {
            return Break(self.corrupt(skipped, &InvalidBatch::Checksum));
        }

        let start = self.selected.map_or(self.at, |selection| selection.start);
        let stop = self.at + batch.size();
        let is_required = min_one_batch && self.selected.is_none();
        if stop - start > max_bytes && !is_required {
            return Break(self.batches_before(batch));
        }

        self.selected = Some(Selection { start, stop, next: Offset(batch.next_offset()) });
        Continue(())
    }

    /// Ends the scan at the current batch's first record with a timestamp of at least `at_ms`, if it has one.
    fn find_timestamp(
        &self,
        searcher: &mut BatchSearcher,
        batch: &RecordBatch<'_>,
        at_ms: i64,
    ) -> ControlFlow<ScanResult> {
        match self.search(searcher, batch, TimestampTarget::At(at_ms), self.log.log_start)? {
            Some(found) => Break(ScanResult::Found(found)),
            None => Continue(()),
        }
    }

    /// Replaces the job's `best` if the current batch has a later timestamp at or after offset `from`.
    fn raise_max_timestamp(
        &mut self,
        searcher: &mut BatchSearcher,
        batch: &RecordBatch<'_>,
        from: Offset,
        best: Option<FoundOffset>,
    ) -> ControlFlow<ScanResult> {
        // The header describes a whole batch. The record is looked up once the largest timestamp is known.
        let found = if Offset(batch.base_offset()) < from {
            self.search(searcher, batch, TimestampTarget::Max, from)?
        } else if batch.record_count() > 0 && batch.max_timestamp() >= 0 {
            Some(found_in(batch, (batch.base_offset(), batch.max_timestamp())))
        } else {
            None
        };
        self.job.purpose = Purpose::MaxTimestamp { from, best: later(best, found) };
        Continue(())
    }

    fn search(
        &self,
        searcher: &mut BatchSearcher,
        batch: &RecordBatch<'_>,
        target: TimestampTarget,
        from: Offset,
    ) -> ControlFlow<ScanResult, Option<FoundOffset>> {
        match searcher.find(self.log.id(), batch, target, from) {
            Ok(record) => Continue(record.map(|record| found_in(batch, record))),
            Err(SearchError::Pending) => Break(ScanResult::Pending(target)),
            Err(SearchError::Corrupt(error)) => Break(self.corrupt(self.at, &error)),
        }
    }

    /// Ends the scan at a batch of `needed` bytes that is only partly in the buffer.
    fn handle_incomplete(&self, needed: usize) -> ScanResult {
        if let Some(selection) = self.selected {
            return self.batches(selection);
        }
        let is_first = self.at == 0;
        if is_first && self.bytes.len() >= needed {
            return self.corrupt(0, &"invalid length");
        }

        // Read again from the start of this batch, enough to hold all of it.
        let len = (needed as u64).max(self.job.read_len(self.job.purpose, self.block));
        if is_first && self.requested >= len {
            // That much was already requested, so the file is truncated.
            return self.handle_invalid(&"unexpected end of file");
        }
        ScanResult::At { position: self.position(), len, expected: self.expected }
    }

    /// Ends the scan at an invalid batch.
    #[inline(always)]
    fn handle_invalid(&self, reason: &impl Display) -> ScanResult {
        match self.selected {
            // Return the intact prefix. The next fetch reports the corruption.
            Some(selection) => self.batches(selection),
            None if self.is_trusted => self.corrupt(self.at, reason),
            None => ScanResult::Restart,
        }
    }

    /// Ends a fetch before the current batch.
    #[inline(always)]
    fn batches_before(&self, batch: &RecordBatch<'_>) -> ScanResult {
        let empty = Selection { start: self.at, stop: self.at, next: Offset(batch.base_offset()) };
        self.batches(self.selected.unwrap_or(empty))
    }

    #[inline(always)]
    fn batches(&self, Selection { start, stop, next }: Selection) -> ScanResult {
        let bytes = self.data.slice(self.skip + start..self.skip + stop);
        ScanResult::Batches(VerifiedBatches { bytes, end: self.start + stop as u64, next })
    }

    /// Reports the batch at index `at` as corrupt.
    #[inline(always)]
    fn corrupt(&self, at: usize, reason: &impl Display) -> ScanResult {
        ScanResult::Corrupt(corruption_message(self.log, self.job.segment, self.start + at as u64, reason))
    }
}

/// Describes a record of `batch`, given its offset and timestamp.
fn found_in(batch: &RecordBatch<'_>, (offset, timestamp_ms): (i64, i64)) -> FoundOffset {
    FoundOffset { offset: Offset(offset), timestamp_ms, leader_epoch: LeaderEpoch(batch.partition_leader_epoch()) }
}

fn is_intact(bytes: &[u8]) -> bool {
    RecordBatch::split_from(bytes).is_ok_and(|(batch, _)| batch.has_valid_crc())
}

/// Returns whether `batch` contradicts the index entries that positioned the scan, which could then miss its target.
fn contradicts_index(job: &ReadJob, batch: &RecordBatch<'_>, position: u64, expected: Option<Offset>) -> bool {
    let base = Offset(batch.base_offset());
    let last = Offset(batch.last_offset());
    let is_indexed_start = position > 0 && expected.is_none();
    if is_indexed_start && job.offset_hint.is_some_and(|offset| offset != last) {
        return true;
    }

    match job.purpose {
        Purpose::Fetch { from, .. } | Purpose::MaxTimestamp { from, .. } => is_indexed_start && base > from,
        Purpose::Time { .. } => {
            let Some((hinted_offset, hinted_ms)) = job.time_hint else { return false };
            if expected.is_some_and(|expected| expected > hinted_offset) {
                return false;
            }

            // A time entry names the batch that has the largest timestamp so far. An emptied batch retains the
            // timestamp of its removed records, which is not indexed.
            let largest_ms = if batch.record_count() == 0 { -1 } else { batch.max_timestamp() };
            if last < hinted_offset { largest_ms > hinted_ms } else { last != hinted_offset || largest_ms != hinted_ms }
        }
    }
}

/// The reason why a batch on disk does not belong to its log.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidBatch {
    #[error("unexpected offsets {0} to {1}")]
    Offsets(Offset, Offset),
    #[error("unexpected leader epoch {0} at offset {1}")]
    LeaderEpoch(LeaderEpoch, Offset),
    #[error("checksum mismatch")]
    Checksum,
}

/// Checks a stored batch's offsets and leader epoch, and its checksum if `needs_crc`.
pub(crate) fn check_batch(
    p: &PartitionLog,
    segment: Offset,
    batch: &RecordBatch<'_>,
    expected: Option<Offset>,
    needs_crc: bool,
) -> Result<(), InvalidBatch> {
    let base = Offset(batch.base_offset());
    let segment = &p.segments[p.segment_of(segment)];
    let inside = base >= segment.base_offset
        && Offset(batch.next_offset()) <= segment.next_offset
        && batch.last_offset_delta() >= 0;
    // The checksum does not cover the base offset, so compare it with the preceding batch.
    if !inside || !expected.is_none_or(|expected| segment.can_follow(expected, base)) {
        return Err(InvalidBatch::Offsets(base, Offset(batch.last_offset())));
    }

    let epoch = LeaderEpoch(batch.partition_leader_epoch());
    if base >= p.log_start && p.epochs.epoch_at(base).is_some_and(|known| known != epoch) {
        return Err(InvalidBatch::LeaderEpoch(epoch, base));
    }

    if needs_crc && !batch.has_valid_crc() {
        return Err(InvalidBatch::Checksum);
    }
    Ok(())
}

#[cold]
fn corruption_message(p: &PartitionLog, segment: Offset, position: u64, reason: &impl Display) -> String {
    let path = p.segment_path(segment);
    let copy = if p.backlog.contains(segment, position) { "the journal's copy of " } else { "" };
    format!("{copy}{path} is corrupt: batch at byte {position}: {reason}")
}

#[cfg(test)]
pub(super) mod tests {
    use alloc::vec;
    use alloc::vec::Vec;

    use corelog_base::config::TopicConfig;
    use corelog_wire::ids::TopicId;
    use corelog_wire::record_batch::{self, BatchBuilder, NewRecord};

    use super::*;
    use crate::checkpoint::{PartitionCheckpoint, SealedSegment};
    use crate::{PartitionId, ReadId};

    const BLOCK: usize = 4_096;

    /// A partition with one sealed segment, and the bytes of that segment: batches of these value lengths.
    pub(in crate::read) fn sealed(lengths: &[usize]) -> (PartitionLog, Vec<u8>) {
        let mut bytes = Vec::new();
        for (offset, len) in (0..).zip(lengths) {
            let mut builder = BatchBuilder::new();
            builder.append(&NewRecord { timestamp: 1_000 + offset, value: Some(&vec![7; *len]), ..Default::default() });
            let mut batch = builder.build();
            // The base offset is not covered by the checksum.
            batch[..8].copy_from_slice(&offset.to_be_bytes());
            bytes.extend_from_slice(&batch);
        }
        let end = lengths.len() as i64;
        let saved = PartitionCheckpoint {
            topic_id: [1; 16],
            topic: String::from("orders"),
            index: 0,
            log_start: Offset(0),
            has_dir: true,
            flushed_segment: Offset(end),
            flushed_position: 0,
            flushed_offset: Offset(end),
            flushed_offset_position: 0,
            first_timestamp_ms: -1,
            max_timestamp_ms: -1,
            offset_of_max_timestamp: Offset::NONE,
            created_ms: 0,
            sealed: vec![SealedSegment {
                base_offset: Offset(0),
                next_offset: Offset(end),
                len: bytes.len() as u64,
                max_timestamp_ms: 999 + end,
                offset_of_max_timestamp: Offset(end - 1),
                created_ms: 0,
                first_timestamp_ms: 1_000,
                cleaned: 0,
                has_gaps: false,
            }],
            epochs: Vec::new(),
            producers: Vec::new(),
            cleanings: 0,
            first_dirty: Offset(0),
            has_gaps: false,
            assigned_at: 0,
            high_watermark_hint: Offset(0),
            transactions: Default::default(),
            backlog: Vec::new(),
            rebuild_from: None,
        };
        let id = TopicId(saved.topic_id);
        let mut partition =
            PartitionLog::new(PartitionId(0), id, saved.topic.clone(), 0, BLOCK, TopicConfig::default());
        saved.restore(&mut partition);
        (partition, bytes)
    }

    fn job(p: &PartitionLog, purpose: Purpose, stage: ReadStage) -> ReadJob {
        ReadJob { stage, ..ReadJob::new(ReadId(1), p, purpose, p.log_end, Offset(0)) }
    }

    /// Runs a job on a file with these bytes to its end.
    fn run(p: &PartitionLog, purpose: Purpose, start: (u64, bool), file: &[u8]) -> ScanResult {
        run_job(p, job(p, purpose, ReadStage::Index), start, file)
    }

    fn run_job(p: &PartitionLog, mut job: ReadJob, (position, trusted): (u64, bool), file: &[u8]) -> ScanResult {
        let purpose = job.purpose;
        job.stage = ReadStage::Data { position, len: job.read_len(purpose, BLOCK), trusted };
        for _ in 0..20 {
            let ReadStage::Data { position, len, .. } = job.stage else { panic!("there is no index stage here") };
            let block = BLOCK as u64;
            let from = position - position % block;
            let to = (position + len).min(p.flushed_len(Offset(0))).next_multiple_of(block);
            let cut = |at: u64| (at as usize).min(file.len());
            let data = Bytes::copy_from_slice(&file[cut(from)..cut(to)]);
            match advance(p, &mut job, &data, BLOCK, &mut BatchSearcher::default()) {
                ScanResult::At { position, len, expected } => {
                    job.stage = ReadStage::Data { position, len, trusted: true };
                    job.expected = expected;
                }
                ScanResult::Restart => {
                    assert!(!trusted, "a trusted scan does not restart");
                    job.expected = None;
                    job.time_hint = None;
                    job.stage = ReadStage::Data { position: 0, len: job.read_len(purpose, BLOCK), trusted: true };
                }
                end => return end,
            }
        }
        panic!("the read does not terminate on a file of {} bytes", file.len());
    }

    /// For any truncation point, complete batches are returned and the rest yields an error naming the file.
    #[test]
    fn truncated_file_yields_prefix_or_error() {
        // The second batch is larger than the first read.
        let lengths = [100, 150_000, 300];
        let (p, bytes) = sealed(&lengths);
        let mut ends = vec![0];
        let mut rest = bytes.as_slice();
        while !rest.is_empty() {
            rest = RecordBatch::split_from(rest).unwrap().1;
            ends.push(bytes.len() - rest.len());
        }
        let cuts = (0..bytes.len()).step_by(1_021).chain(ends.clone()).chain([bytes.len() - 1]);
        for cut in cuts {
            let file = &bytes[..cut];
            for (batch, from) in (0..).zip(0..lengths.len() as i64) {
                let purpose = Purpose::Fetch { from: Offset(from), max_bytes: 1, min_one_batch: true };
                // Start at the beginning, at the batch, and at a wrong index position.
                for start in [(0, true), (ends[batch] as u64, true), (ends[batch] as u64, false), (37, false)] {
                    let whole = ends[batch + 1] <= cut;
                    match run(&p, purpose, start, file) {
                        ScanResult::Batches(VerifiedBatches { bytes: found, .. }) => {
                            assert!(whole && found == bytes[ends[batch]..ends[batch + 1]], "batch {batch}, cut {cut}");
                        }
                        ScanResult::Corrupt(message) => {
                            assert!(!whole, "batch {batch}, cut {cut}: {message}");
                            assert!(message.contains("topics/orders-0/00000000000000000000.log"), "{message}");
                        }
                        _ => panic!("batch {batch}, cut {cut}: neither records nor an error"),
                    }
                }
            }
            match run(&p, Purpose::Time { at_ms: 1_002 }, (0, true), file) {
                ScanResult::Found(found) => {
                    assert!(cut == bytes.len() && found.offset == Offset(2), "cut {cut}: {found:?}")
                }
                ScanResult::Corrupt(_) => assert!(cut < bytes.len()),
                _ => panic!("cut {cut}: neither an offset nor an error"),
            }
        }
    }

    /// Searches a segment of three one-record batches, starting at batch `at`.
    fn found_from(at: usize, purpose: Purpose, time_hint: Option<(i64, i64)>) -> ScanResult {
        let (p, bytes) = sealed(&[100, 100, 100]);
        let mut job = job(&p, purpose, ReadStage::Index);
        job.time_hint = time_hint.map(|(offset, timestamp_ms)| (Offset(offset), timestamp_ms));
        run_job(&p, job, ((at * bytes.len() / 3) as u64, false), &bytes)
    }

    #[test]
    fn stops_at_the_upper_bound() {
        let (p, bytes) = sealed(&[100; 4]);
        let below_2 =
            |purpose| run_job(&p, ReadJob { end: Offset(2), ..job(&p, purpose, ReadStage::Index) }, (0, true), &bytes);
        let fetched = below_2(Purpose::Fetch { from: Offset(0), max_bytes: 1 << 20, min_one_batch: true });
        assert!(
            matches!(fetched, ScanResult::Batches(VerifiedBatches { bytes: found, next: Offset(2), .. }) if found == bytes[..bytes.len() / 2])
        );
        assert!(
            matches!(below_2(Purpose::Time { at_ms: 1_001 }), ScanResult::Found(found) if found.offset == Offset(1))
        );
        assert!(matches!(below_2(Purpose::Time { at_ms: 1_002 }), ScanResult::Exhausted));
    }

    #[test]
    fn ignores_overshooting_index_entry() {
        for (from, at) in (0..3).flat_map(|from| (0..3).map(move |at| (from, at))) {
            let purpose = Purpose::Fetch { from: Offset(from), max_bytes: 1, min_one_batch: true };
            match found_from(at, purpose, None) {
                ScanResult::Batches(VerifiedBatches { bytes, next, .. }) => {
                    assert_eq!(
                        (RecordBatch::split_from(&bytes).unwrap().0.base_offset(), next),
                        (from, Offset(from + 1))
                    );
                }
                _ => panic!("offset {from} from batch {at}"),
            }
        }
        // Batch n has the timestamp 1,000 + n. Whatever a time entry claims, the first record that is late enough is found.
        for (at_ms, at) in (1_000..1_003).flat_map(|at_ms| (0..3).map(move |at| (at_ms, at))) {
            for time_hint in (0..3).flat_map(|offset| (998..1_003).map(move |ms| (offset, ms))).filter(|c| c.1 < at_ms)
            {
                match found_from(at, Purpose::Time { at_ms }, Some(time_hint)) {
                    ScanResult::Found(found) => {
                        assert_eq!(found.offset, Offset(at_ms - 1_000), "{time_hint:?} from batch {at}")
                    }
                    _ => panic!("time {at_ms} from batch {at}, {time_hint:?}"),
                }
            }
        }
    }

    #[test]
    fn emptied_batch_does_not_invalidate_time_entry() {
        let (p, bytes) = sealed(&[100, 100, 100]);
        let mut newest = BatchBuilder::new();
        newest.append(&NewRecord { timestamp: 9_000, ..Default::default() });
        let newest = newest.build();
        let emptied = record_batch::without_records(&RecordBatch::split_from(&newest).unwrap().0);
        let rest = record_batch::batches(&bytes).skip(1).flat_map(|batch| batch.unwrap().as_bytes().to_vec());
        let mut file: Vec<u8> = emptied.into_iter().chain(rest).collect();
        file.resize(bytes.len(), 0);
        // The index leads to the first batch; the largest timestamp up to the second one is 1,001.
        let mut job = job(&p, Purpose::Time { at_ms: 1_002 }, ReadStage::Index);
        job.time_hint = Some((Offset(1), 1_001));
        job.stage = ReadStage::Data { position: 0, len: 1 << 16, trusted: false };
        let ScanResult::Found(found) = advance(&p, &mut job, &Bytes::from(file), BLOCK, &mut BatchSearcher::default())
        else {
            panic!("expected an offset")
        };
        assert_eq!(found.offset, Offset(2));
    }

    /// The checksum does not cover the base offset.
    #[test]
    fn detects_corrupt_base_offset() {
        let (p, bytes) = sealed(&[100; 40]);
        let batch = bytes.len() / 40;
        for (corrupted, bit) in (0..40).flat_map(|corrupted| (0..7).map(move |bit| (corrupted, bit))) {
            let mut file = bytes.clone();
            file[corrupted * batch + 7] ^= 1 << bit;
            for (from, indexed) in
                [(corrupted, 0), (corrupted, corrupted), (corrupted.saturating_sub(3), corrupted.saturating_sub(3))]
            {
                let purpose = Purpose::Fetch { from: Offset(from as i64), max_bytes: 10 * batch, min_one_batch: true };
                let mut job = job(&p, purpose, ReadStage::Index);
                job.offset_hint = Some(Offset(indexed as i64));
                match run_job(&p, job, ((indexed * batch) as u64, indexed == 0), &file) {
                    ScanResult::Batches(VerifiedBatches { bytes: found, next, .. }) => {
                        assert!(
                            from < corrupted && next == Offset(corrupted as i64),
                            "{corrupted} bit {bit} from {from}: up to {next}"
                        );
                        assert_eq!(found, bytes[from * batch..corrupted * batch]);
                    }
                    ScanResult::Corrupt(_) => assert!(from == corrupted, "{corrupted} bit {bit} from {from}"),
                    _ => panic!("{corrupted} bit {bit} from {from}: neither records nor an error"),
                }
            }
        }
    }

    #[test]
    fn returns_intact_prefix_and_keeps_valid_index() {
        let (p, bytes) = sealed(&[100; 4]);
        let batch = bytes.len() / 4;
        let purpose = |from| Purpose::Fetch { from, max_bytes: 1 << 20, min_one_batch: true };
        // Corrupt the magic byte, then a record.
        for (place, bits) in [(2 * batch + 16, 0xff), (3 * batch - 1, 1)] {
            let mut file = bytes.clone();
            file[place] ^= bits;
            let ScanResult::Batches(VerifiedBatches { bytes: found, next: Offset(2), .. }) =
                run(&p, purpose(Offset(0)), (0, true), &file)
            else {
                panic!("two are intact")
            };
            assert_eq!(found, bytes[..2 * batch]);
        }
        let mut file = bytes.clone();
        file[3 * batch - 1] ^= 1;
        let mut job =
            job(&p, purpose(Offset(2)), ReadStage::Data { position: 2 * batch as u64, len: 1 << 16, trusted: false });
        job.offset_hint = Some(Offset(2));
        let found = advance(&p, &mut job, &Bytes::from(file), BLOCK, &mut BatchSearcher::default());
        assert!(matches!(found, ScanResult::Corrupt(_)), "a valid index entry must not restart the scan");
    }

    #[test]
    fn corrupt_batch_is_not_mistaken_for_gap() {
        let (mut p, mut bytes) = sealed(&[100; 4]);
        p.segments[0].cleaned = 1;
        let batch = bytes.len() / 4;
        // Leave a gap at offset 2.
        bytes[2 * batch..2 * batch + 8].copy_from_slice(&3_i64.to_be_bytes());
        let purpose = Purpose::Fetch { from: Offset(2), max_bytes: 1, min_one_batch: true };
        let ScanResult::Batches(VerifiedBatches { bytes: found, .. }) = run(&p, purpose, (0, true), &bytes) else {
            panic!("a gap is not corruption")
        };
        assert_eq!(found, bytes[2 * batch..3 * batch]);
        // If the preceding batch is corrupt, it may have contained that offset.
        bytes[2 * batch - 1] ^= 1;
        let ScanResult::Corrupt(message) = run(&p, purpose, (0, true), &bytes) else {
            panic!("it may have held offset 2")
        };
        assert!(message.contains(&format!("at byte {batch}:")), "{message}");
        // Other offsets remain readable.
        let purpose = Purpose::Fetch { from: Offset(3), max_bytes: 1, min_one_batch: true };
        assert!(matches!(run(&p, purpose, (0, true), &bytes), ScanResult::Batches(..)));
    }
}
