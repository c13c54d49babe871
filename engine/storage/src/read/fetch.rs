//! The stages of a fetch from disk.
//!
//! A fetch collects batches from one segment, one read at a time. A zero-copy fetch returns their file range instead of
//! the bytes, and skips the reads of ranges that are already [`verified`]. With `read_committed`, the last stage finds
//! the aborted transactions that overlap the batches.

use alloc::boxed::Box;
use alloc::{format, vec};

use corelog_base::io::{FileRange, LogLevel, SharedFile, StorageTask};
use corelog_base::types::Offset;
use corelog_wire::error_code::ErrorCode;

use super::ahead::{Prefetch, Target};
use super::cache::Cursor;
use super::search::VerifiedBatches;
use super::verified::{self, Extent};
use super::{Purpose, ReadContext, ReadJob, ReadStage, Reads, Unfiltered, data_step, finish};
use crate::log::aborted_search::{AbortedFile, AbortedSearch};
use crate::log::partition_log::PartitionLog;
use crate::{Fetched, SegmentRange, Slices};

/// The batches of a fetch that needs several reads.
#[derive(Debug)]
pub(super) struct Gathered {
    /// The fetch as requested. The job's purpose describes the rest.
    pub(super) purpose: Purpose,
    records: Fetched,
    next: Offset,
}

impl Gathered {
    /// Adds the `records` that directly follow, and end before offset `next`.
    fn extend(&mut self, records: Fetched, next: Offset) {
        self.next = next;
        match (&mut self.records, records) {
            (Fetched::FileRange(all), Fetched::FileRange(more)) => {
                all.range.len += more.range.len;
                all.next_offset = next;
            }
            (Fetched::Memory(all), Fetched::Memory(slices)) => all.extend(slices),
            _ => unreachable!("a fetch returns either a file range or memory"),
        }
    }
}

impl ReadJob {
    /// Returns the offset and the size limits of a fetch.
    pub(super) fn request(&self) -> (Offset, usize, bool) {
        let Purpose::Fetch { from, max_bytes, min_one_batch } = self.purpose else { unreachable!("not a fetch") };
        (from, max_bytes, min_one_batch)
    }

    fn target(&self, from: Offset) -> Target {
        Target { segment: self.key(), from, is_direct: self.is_direct }
    }
}

fn file_range(file: SharedFile, Extent { position, len, next }: Extent) -> Fetched {
    Fetched::FileRange(SegmentRange { range: FileRange { file, position, len }, next_offset: next })
}

impl Reads {
    /// Starts or continues a fetch in the job's segment.
    pub(super) fn read_segment(&mut self, p: &PartitionLog, mut job: ReadJob, cx: &mut ReadContext<'_>) {
        let (from, ..) = job.request();
        if self.files.take_failed(job.key()) {
            self.set_suspect(job.key());
        }
        job.is_direct = self.is_direct(job.key());
        job.file = None;

        // The previous fetch of a sequential reader has left its end position, and may have started this read.
        let cursor = self.cache.cursor(p.id(), from).filter(|cursor| cursor.segment == job.segment);
        let prefetch = self.ahead.claim(job.target(from));
        job.is_sequential |= cursor.is_some() || prefetch.is_some();
        if let Some(Prefetch { op, file, position, len, bytes, result, .. }) = prefetch {
            job.stage = ReadStage::Data { position, len, trusted: true };
            job.expected = Some(from);
            job.file = Some(file);
            job.reserved = bytes;
            self.reserved_bytes += bytes;
            self.jobs.insert(op, job);
            if let Some(result) = result {
                self.claimed.push_back((op, result));
            }
            return;
        }

        let verified = self.find_verified(p, &job);
        if let Some(extent) = verified
            && let Some(file) = self.files.get(job.key(), false, self.now)
        {
            return self.handle_verified(p, job, file, extent, cx);
        }

        // A known position saves the index lookup.
        match cursor.map(|cursor| cursor.position).or(verified.map(|extent| extent.position)) {
            Some(position) => {
                job.expected = cursor.map(|cursor| cursor.offset);
                job.stage = ReadStage::Data { position, len: job.read_len(job.purpose, cx.io.block), trusted: true };
            }
            None => self.set_first_stage(p, &mut job, cx.io.block),
        }
        self.submit(p, job, cx);
    }

    /// Returns the offset below which a job may return file ranges, if it may at all.
    ///
    /// The kernel reads a range until the receiver has it. Uncommitted records could be truncated by then.
    fn zero_copy_end(&self, p: &PartitionLog, job: &ReadJob) -> Option<Offset> {
        (job.is_zero_copy && !job.is_direct && self.files.has_capacity()).then(|| job.end.min(p.replicated_end()))
    }

    /// Whether `len` bytes are worth the system calls of a separate file range.
    fn is_worth_a_range(p: &PartitionLog, job: &ReadJob, len: usize) -> bool {
        len as u64 >= verified::stride(p) / 2 || (job.gathered.is_some() && len > 0)
    }

    /// Returns the batches that a zero-copy fetch can return without reading them.
    pub(super) fn find_verified(&self, p: &PartitionLog, job: &ReadJob) -> Option<Extent> {
        let end = self.zero_copy_end(p, job)?;
        let (from, max_bytes, min_one_batch) = job.request();
        let extent = self.verified.find(job.key(), (from, end), (max_bytes, min_one_batch), self.now)?;
        let is_empty_result = extent.len == 0 && end == job.end;
        (Self::is_worth_a_range(p, job, extent.len) || is_empty_result).then_some(extent)
    }

    /// Continues a fetch with the result of [`Self::find_verified`].
    pub(super) fn handle_verified(
        &mut self,
        p: &PartitionLog,
        mut job: ReadJob,
        file: SharedFile,
        extent: Extent,
        cx: &mut ReadContext<'_>,
    ) {
        self.counts.unread_bytes += extent.len as u64;
        job.file = Some(file.clone());
        let records = if extent.len > 0 { file_range(file, extent) } else { Fetched::empty() };
        self.gather(p, job, records, extent, cx);
    }

    /// Continues a fetch with batches that were read and verified.
    pub(super) fn handle_batches(
        &mut self,
        p: &PartitionLog,
        mut job: ReadJob,
        VerifiedBatches { bytes, end, next }: VerifiedBatches,
        cx: &mut ReadContext<'_>,
    ) {
        let read = Extent { position: end - bytes.len() as u64, len: bytes.len(), next };
        if self.zero_copy_end(p, &job).is_some_and(|end| next <= end) && Self::is_worth_a_range(p, &job, read.len) {
            let (from, ..) = job.request();
            let chunks = self.verified.insert(p, job.segment, (from, read.position), &bytes, self.now);

            // Stop at a chunk boundary, so that the next fetch starts at one.
            let has_more = next < job.end && end < p.file_len(job.segment);
            let extent = match chunks {
                Some(chunks) if has_more && chunks.len >= read.len / 2 => chunks,
                _ => read,
            };
            let file = job.file.clone().expect("the batches were read from it");
            return self.gather(p, job, file_range(file, extent), extent, cx);
        }

        if read.len == 0 {
            // The fetch will be repeated. Its offset may be within the batch that did not fit.
            self.cache
                .insert_cursor((p.id(), job.request().0), Cursor { segment: job.segment, position: end, offset: next });
        }

        // A result is either one file range or memory, so a range cannot be continued with these bytes.
        if job.is_zero_copy && job.gathered.is_some() {
            return self.finish_gathered(p, job, cx);
        }

        let mut slices = Slices::new();
        if !bytes.is_empty() {
            job.is_zero_copy = false;
            slices.push(bytes);
        }
        self.gather(p, job, Fetched::Memory(slices), read, cx);
    }

    /// Adds `records`, which are at `extent`, to a fetch. Then reads more or completes it.
    fn gather(
        &mut self,
        p: &PartitionLog,
        mut job: ReadJob,
        records: Fetched,
        extent: Extent,
        cx: &mut ReadContext<'_>,
    ) {
        let Extent { position, len, next } = extent;
        let end = position + len as u64;
        if len > 0 {
            self.cache.insert_cursor((p.id(), next), Cursor { segment: job.segment, position: end, offset: next });
        }

        let (_, max_bytes, _) = job.request();
        job.pool = None;
        match &mut job.gathered {
            None => job.gathered = Some(Gathered { purpose: job.purpose, records, next }),
            Some(_) if len == 0 => {}
            Some(gathered) => gathered.extend(records, next),
        }

        let needs_read = len > 0
            && next < job.end
            && end < p.flushed_len(job.segment)
            && !(job.is_zero_copy && self.verified.contains(job.key(), next, self.now));

        // A fetch above the size of one read goes on while a sizable part of its limit is left.
        let rest = max_bytes.saturating_sub(len);
        if needs_read && max_bytes as u64 > job.read_bytes_max && rest as u64 >= job.read_bytes_max / 4 {
            job.purpose = Purpose::Fetch { from: next, max_bytes: rest, min_one_batch: false };
            job.offset_hint = None;
            job.is_sequential = true;
            return self.read_segment(p, job, cx);
        }

        if needs_read && job.is_sequential && end < p.file_len(job.segment) {
            self.read_ahead(p, &job, next, end, cx);
        }
        self.finish_gathered(p, job, cx);
    }

    /// Starts the first read of the fetch that is expected to follow `job`.
    fn read_ahead(&mut self, p: &PartitionLog, job: &ReadJob, from: Offset, position: u64, cx: &mut ReadContext<'_>) {
        let Some(file) = job.file.clone() else { return };
        let Some(gathered) = &job.gathered else { return };

        let target = job.target(from);
        let len = job.read_len(gathered.purpose, cx.io.block);
        let (step, bytes) = data_step(p, job.segment, file.id(), (position, len), cx.io.block);
        if self.ahead.accepts(target, bytes) {
            self.started_bytes += bytes;
            let op = cx.io.submit(StorageTask::Read, vec![step]);
            let target = Some(target);
            self.ahead.insert(Prefetch { op, target, file, position, len, bytes, started_at: self.now, result: None });
        }
    }

    /// Completes a fetch with the batches gathered so far.
    pub(super) fn finish_gathered(&mut self, p: &PartitionLog, mut job: ReadJob, cx: &mut ReadContext<'_>) {
        let Gathered { purpose, records, next } = job.gathered.take().expect("the fetch has read");
        job.purpose = purpose;
        job.file = None;
        self.finish_fetch(p, job, records, next, cx);
    }

    /// Completes a fetch with the result of reading the tail at offset `at`.
    pub(super) fn finish_from_tail(
        &mut self,
        p: &PartitionLog,
        job: ReadJob,
        at: Offset,
        (pieces, bytes): (Slices, usize),
        cx: &mut ReadContext<'_>,
    ) {
        let end = if bytes > 0 && job.is_read_committed { p.tail.end_of_read(at, bytes) } else { at };
        self.finish_fetch(p, job, Fetched::Memory(pieces), end, cx);
    }

    /// Completes a fetch with `records`, which are all below `end`.
    fn finish_fetch(
        &mut self,
        p: &PartitionLog,
        job: ReadJob,
        records: Fetched,
        end: Offset,
        cx: &mut ReadContext<'_>,
    ) {
        match job.purpose {
            Purpose::Fetch { from, .. } if job.is_read_committed && records.len() > 0 => {
                let unfiltered = Unfiltered { records, search: AbortedSearch::new(from, end) };
                self.search_aborted(p, job, Box::new(unfiltered), cx);
            }
            _ => cx.events.reads.push((job.id, Ok(records))),
        }
    }

    /// Completes a `read_committed` fetch, unless a transaction index must be read first.
    fn search_aborted(
        &mut self,
        p: &PartitionLog,
        mut job: ReadJob,
        mut unfiltered: Box<Unfiltered>,
        cx: &mut ReadContext<'_>,
    ) {
        while let Some(file) = unfiltered.search.advance(p) {
            let Some(entries) = self.cache.aborted(p.id(), file) else {
                job.stage = ReadStage::Aborted(file);
                job.unfiltered = Some(unfiltered);
                return self.submit(p, job, cx);
            };
            unfiltered.search.add(file, entries);
        }

        let Unfiltered { records, search } = *unfiltered;
        cx.events.reads.push((job.id, Ok(records.with_aborted(search.found))));
    }

    /// Handles the contents of a transaction index. If they are corrupt, no records are returned.
    pub(super) fn handle_aborted(
        &mut self,
        p: &PartitionLog,
        mut job: ReadJob,
        file: AbortedFile,
        data: &[u8],
        cx: &mut ReadContext<'_>,
    ) {
        let Some(entries) = file.summary.verify(data) else {
            cx.io.log(LogLevel::Error, format!("{} is corrupt: invalid length or checksum", file.path(p)));
            self.corrupt_aborted.push((p.id(), file.segment));
            return finish(&job, Err(ErrorCode::KAFKA_STORAGE_ERROR), cx.events);
        };

        let mut unfiltered = job.unfiltered.take().expect("the batches were read first");
        unfiltered.search.add(file, &entries);
        self.cache.insert_aborted(p.id(), file, entries);
        self.search_aborted(p, job, unfiltered, cx);
    }
}
