//! Reads a partition's committed records into its index.

use alloc::borrow::Cow;
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;
use corelog_base::io::LogLevel;
use corelog_base::io::spawn;
use corelog_base::job::JobHandle;
use corelog_base::types::Offset;
use corelog_partition::{Fetched, PartitionId, ReadId, ReadOwner};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::RecordBatch;
use corelog_wire::schedule::BATCH_BYTES_MAX;

use super::Shared;
use super::checkpoint::Delivered;
use super::index::{Index, Scan};
use super::placement::Placement;
use crate::context::Context;
use crate::share::chunk::Chunk;
use crate::share::reader::{Reader, Wanted};

/// The decompressed bytes after which a scan leaves the rest of a read to the next step.
const STEP_BYTES_MAX: usize = 1 << 20;

/// Returns batches from the start of `range`, or `None` while a disk read is in flight.
pub(super) fn read(
    cx: &mut Context<'_>,
    shared: &mut Shared,
    (log, reader): (PartitionId, &mut Reader),
    range: Range<Offset>,
    max_bytes: usize,
    is_read_committed: bool,
) -> Result<Option<Arc<Chunk>>, ErrorCode> {
    let wanted = Wanted {
        first: range.start,
        soft_end: range.end,
        readable_end: range.end,
        max_bytes,
        read_ahead_bytes: max_bytes,
        is_read_committed,
        owner: ReadOwner::Schedule,
    };
    let chunk = reader.read(cx, log, wanted);
    if let Some(read) = reader.in_flight() {
        shared.reads.insert(read, log);
    }
    chunk
}

/// A batch that a scan has stopped at, because it is not light.
#[derive(Debug)]
struct HeavyBatch {
    base_offset: Offset,
    /// Its decompression, with [`Shared::worker_permit`], once that was available. A failure yields no bytes.
    job: Option<(JobHandle<Vec<u8>>, Arc<()>)>,
}

impl HeavyBatch {
    fn new(cx: &mut Context<'_>, shared: &Shared, base_offset: Offset, bytes: Bytes) -> Self {
        if Arc::strong_count(&shared.worker_permit) > 1 {
            return Self { base_offset, job: None };
        }
        let job = spawn(cx.actions, move || {
            let (batch, _) = RecordBatch::split_from(&bytes).expect("the chunk has read the header");
            batch.decompressed_payload(BATCH_BYTES_MAX).unwrap_or_default().into_owned()
        });
        Self { base_offset, job: Some((job, Arc::clone(&shared.worker_permit))) }
    }

    /// Returns whether the scan can start the job, or take its result.
    fn is_ready(&mut self, shared: &Shared) -> bool {
        match &mut self.job {
            Some((job, _)) => job.poll(),
            None => Arc::strong_count(&shared.worker_permit) == 1,
        }
    }
}

/// An index with the reads of its two scans.
#[derive(Debug)]
pub(super) struct Scanner {
    pub(super) index: Index,
    log: PartitionId,
    tail: Reader,
    refill: Reader,
    /// Indexed by [`Scan`].
    heavy: [Option<HeavyBatch>; 2],
    /// Covers the records that were read since the index was last empty.
    placement: Option<Placement>,
    has_warned: bool,
}

impl Scanner {
    pub(super) fn new(log: PartitionId, start: Offset, delay_ms: i64) -> Self {
        let index = Index::new(start, delay_ms);
        Self {
            index,
            log,
            tail: Reader::default(),
            refill: Reader::default(),
            heavy: [None, None],
            placement: None,
            has_warned: false,
        }
    }

    pub(super) fn awaits_worker(&self) -> bool {
        self.heavy.iter().any(Option::is_some)
    }

    pub(super) fn handle_read(&mut self, read: ReadId, result: &Result<Fetched, ErrorCode>) {
        self.tail.handle_read(read, result);
        self.refill.handle_read(read, result);
    }

    /// Advances a scan by at most one read of `range`, which is its unread part. Returns whether it advanced.
    pub(super) fn step(
        &mut self,
        cx: &mut Context<'_>,
        shared: &mut Shared,
        scan: Scan,
        range: Range<Offset>,
        delivered: &Delivered,
    ) -> Result<bool, ErrorCode> {
        // A scan that pauses or fails gives up its permit.
        let mut heavy = self.heavy[scan as usize].take();
        if range.is_empty() {
            return Ok(false);
        }

        // Retention may have removed finished records.
        let first = range.start.max(cx.partitions.replica(self.log).offsets().log_start);
        if first >= range.end {
            self.index.handle_scanned(scan, range.end, 0);
            return Ok(true);
        }

        if heavy.as_mut().is_some_and(|heavy| !heavy.is_ready(shared)) {
            self.heavy[scan as usize] = heavy;
            return Ok(false);
        }

        let log = self.log;
        let max_bytes = self.index.read_bytes();
        let Some(chunk) = read(cx, shared, (log, self.reader(scan)), first..range.end, max_bytes, true)? else {
            self.heavy[scan as usize] = heavy;
            return Ok(false);
        };

        self.placement.get_or_insert_with(|| Placement::new(cx, log));
        let mut end = chunk.offsets.end;
        let mut bytes = 0;
        let mut skipped = 0;
        for batch in chunk.batches_from(first) {
            bytes += batch.bytes.len();
            if batch.is_deliverable {
                let contents = chunk.contiguous(batch);
                let (batch, _) = RecordBatch::split_from(&contents).expect("the chunk has read the header");
                let base_offset = Offset(batch.base_offset());
                let payload = match heavy.take_if(|heavy| heavy.base_offset == base_offset) {
                    Some(HeavyBatch { job, .. }) => job.map(|(job, _)| Cow::Owned(job.into_result())),
                    None => batch.light_payload().map(Result::unwrap_or_default),
                };
                let Some(payload) = payload else {
                    self.heavy[scan as usize] = Some(HeavyBatch::new(cx, shared, base_offset, contents.clone()));
                    end = base_offset;
                    break;
                };

                // Decompression may have failed only at its end.
                let decompressed_bytes = if payload.is_empty() { BATCH_BYTES_MAX } else { payload.len() };
                bytes += decompressed_bytes.saturating_sub(batch.payload().len());
                skipped += self.scan_batch(scan, &batch, &payload, first, delivered);
            }
            if bytes >= STEP_BYTES_MAX {
                end = batch.end;
                break;
            }
        }

        if end <= first {
            return Ok(false);
        }
        self.reader(scan).release_below(end);
        self.index.handle_scanned(scan, end, bytes);
        shared.stats.scanned_bytes += bytes as u64;
        if scan == Scan::Tail && skipped > 0 {
            shared.stats.skipped += skipped;
            self.warn_of_skipped(cx, first..end);
        }
        Ok(true)
    }

    /// Passes the records from offset `first` on to the index. Returns how many are invalid.
    fn scan_batch(
        &mut self,
        scan: Scan,
        batch: &RecordBatch<'_>,
        payload: &[u8],
        first: Offset,
        delivered: &Delivered,
    ) -> u64 {
        let count = batch.record_count().unsigned_abs().into();
        if payload.len() > BATCH_BYTES_MAX {
            return count;
        }

        // An imported batch may have offsets that are out of order.
        let mut next = first.0.max(batch.base_offset());
        let mut valid = 0;
        for record in batch.records(payload).with_any_offsets().map_while(Result::ok) {
            if record.offset < first.0 {
                valid += 1;
            } else if (next..batch.next_offset()).contains(&record.offset) {
                next = record.offset + 1;
                valid += u64::from(self.index.handle_record(scan, &record, delivered).is_ok());
                if scan == Scan::Tail
                    && let Some(placement) = &mut self.placement
                {
                    placement.handle_record(&record);
                }
            }
        }
        count - valid
    }

    /// Restricts the topic to the partitioners that match this partition, if it has pending records.
    pub(super) fn publish_placement(&mut self, cx: &mut Context<'_>) {
        if self.index.is_empty() {
            self.placement = None;
        } else if let Some(placement) = &mut self.placement {
            placement.publish(cx);
        }
    }

    fn reader(&mut self, scan: Scan) -> &mut Reader {
        match scan {
            Scan::Tail => &mut self.tail,
            Scan::Refill => &mut self.refill,
        }
    }

    /// Produce refuses such records, so they were stored before the topic became a schedule.
    fn warn_of_skipped(&mut self, cx: &mut Context<'_>, offsets: Range<Offset>) {
        if !core::mem::replace(&mut self.has_warned, true) {
            let replica = cx.partitions.replica(self.log);
            let message = format!(
                "schedule {}-{} skips records with a malformed header or in an oversized batch, first within offsets \
                 {offsets:?}",
                replica.topic(),
                replica.index(),
                offsets = offsets.start.0..offsets.end.0,
            );
            cx.log(LogLevel::Warn, message);
        }
    }
}
