//! Reads a partition's committed records into its index.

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
use corelog_wire::decoder::Decoder;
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
/// The bytes of a heavy batch that one step indexes. They can be 9,000 records.
const SLICE_BYTES: usize = 64 << 10;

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

/// The progress of a scan within a batch.
#[derive(Debug)]
struct Cursor {
    scan: Scan,
    /// Records below this offset are ignored.
    first: Offset,
    /// The lowest offset that the next record may have. An imported batch may have offsets that are out of order.
    next: i64,
    /// The position of the next record in the payload.
    position: usize,
    unread: usize,
    /// The records that are unread or invalid.
    skipped: u64,
}

impl Cursor {
    fn new(scan: Scan, batch: &RecordBatch<'_>, first: Offset) -> Self {
        let count = batch.record_count().unsigned_abs();
        let next = first.0.max(batch.base_offset());
        Self { scan, first, next, position: 0, unread: count as usize, skipped: count.into() }
    }
}

/// A heavy batch that is decompressed, and partly indexed.
#[derive(Debug)]
struct OpenBatch {
    bytes: Bytes,
    payload: Vec<u8>,
    cursor: Cursor,
    /// Keeps other partitions from decompressing a batch meanwhile.
    _permit: Arc<()>,
}

/// Returns the bytes that a batch with this decompressed `payload` counts for in a scan, besides its stored size.
fn expansion(batch: &RecordBatch<'_>, payload: &[u8]) -> usize {
    // Decompression may have failed only at its end.
    let decompressed_bytes = if payload.is_empty() { BATCH_BYTES_MAX } else { payload.len() };
    decompressed_bytes.saturating_sub(batch.payload().len())
}

/// Returns the size of the valid record at the start of `records`. Its length prefix is a zigzag varint.
fn record_size(records: &[u8]) -> usize {
    let mut decoder = Decoder::new(records);
    match decoder.uvarint() {
        Ok(length) => records.len() - decoder.remaining() + length as usize / 2,
        Err(_) => records.len(),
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
    open: Option<OpenBatch>,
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
            open: None,
            placement: None,
            has_warned: false,
        }
    }

    pub(super) fn awaits_worker(&self) -> bool {
        self.heavy.iter().any(Option::is_some)
    }

    /// Returns whether a batch is partly indexed. The index must not be used or scanned until [`Self::continue_batch`] ends that.
    pub(super) fn has_open_batch(&self) -> bool {
        self.open.is_some()
    }

    /// Indexes the next slice of the open batch, if there is one.
    pub(super) fn continue_batch(&mut self, cx: &mut Context<'_>, shared: &mut Shared, delivered: &Delivered) {
        let Some(mut open) = self.open.take() else { return };
        let (batch, _) = RecordBatch::split_from(&open.bytes).expect("the chunk has read the header");
        if !self.scan_batch(&batch, &open.payload, &mut open.cursor, SLICE_BYTES, delivered) {
            self.open = Some(open);
            return;
        }

        let Cursor { scan, first, skipped, .. } = open.cursor;
        let bytes = open.bytes.len() + expansion(&batch, &open.payload);
        self.finish_step(cx, shared, scan, first..Offset(batch.next_offset()), bytes, skipped);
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
        assert!(self.open.is_none(), "scans alternate only between batches");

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
                let mut cursor = Cursor::new(scan, &batch, first);
                if let Some(HeavyBatch { job: Some((job, _permit)), .. }) =
                    heavy.take_if(|it| it.base_offset == base_offset)
                {
                    self.open =
                        Some(OpenBatch { bytes: contents.clone(), payload: job.into_result(), cursor, _permit });
                    end = base_offset;
                    break;
                }
                let Some(payload) = batch.light_payload().map(Result::unwrap_or_default) else {
                    self.heavy[scan as usize] = Some(HeavyBatch::new(cx, shared, base_offset, contents.clone()));
                    end = base_offset;
                    break;
                };

                self.scan_batch(&batch, &payload, &mut cursor, usize::MAX, delivered);
                bytes += expansion(&batch, &payload);
                skipped += cursor.skipped;
            }
            if bytes >= STEP_BYTES_MAX {
                end = batch.end;
                break;
            }
        }

        if end <= first {
            return Ok(false);
        }
        self.finish_step(cx, shared, scan, first..end, bytes, skipped);
        Ok(true)
    }

    /// Records that a scan has passed `offsets`, which had `skipped` invalid records.
    fn finish_step(
        &mut self,
        cx: &mut Context<'_>,
        shared: &mut Shared,
        scan: Scan,
        offsets: Range<Offset>,
        bytes: usize,
        skipped: u64,
    ) {
        self.reader(scan).release_below(offsets.end);
        self.index.handle_scanned(scan, offsets.end, bytes);
        shared.stats.scanned_bytes += bytes as u64;
        if scan == Scan::Tail && skipped > 0 {
            shared.stats.skipped += skipped;
            self.warn_of_skipped(cx, offsets);
        }
    }

    /// Passes about `bytes_max` of the records at `cursor` to the index. Returns whether the batch has ended.
    fn scan_batch(
        &mut self,
        batch: &RecordBatch<'_>,
        payload: &[u8],
        cursor: &mut Cursor,
        bytes_max: usize,
        delivered: &Delivered,
    ) -> bool {
        if payload.len() > BATCH_BYTES_MAX {
            return true;
        }

        let start = cursor.position;
        for record in batch.records(&payload[start..]).with_any_offsets().take(cursor.unread).map_while(Result::ok) {
            if cursor.position - start >= bytes_max {
                return false;
            }
            cursor.position += record_size(&payload[cursor.position..]);
            cursor.unread -= 1;

            if record.offset < cursor.first.0 {
                cursor.skipped -= 1;
            } else if (cursor.next..batch.next_offset()).contains(&record.offset) {
                cursor.next = record.offset + 1;
                cursor.skipped -= u64::from(self.index.handle_record(cursor.scan, &record, delivered).is_ok());
                if cursor.scan == Scan::Tail
                    && let Some(placement) = &mut self.placement
                {
                    placement.handle_record(&record);
                }
            }
        }
        true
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
