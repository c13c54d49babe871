//! The upload of one segment: reads the local log, and writes chunks and then their index.
//!
//! It uses the log store's read path, so every batch is verified, and the aborted transactions come with the batches.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::store::StoreRequestId;
use corelog_base::token_bucket::Ticket;
use corelog_base::types::{Instant, Micros, Offset};
use corelog_metadata::remote::{RemoteChange, RemoteLog, RemoteSegment, RemoteState};
use corelog_storage::checkpoint::ProducerCheckpoint;
use corelog_storage::log::partition_log::PartitionLog;
use corelog_storage::log::producer_state::{LastWrite, ProducerBatch, ProducerState};
use corelog_storage::{Fetched, PartitionId, Read, ReadId, ReadOwner, ReadRequest};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::{batches, crc_of};

use crate::context::Context;
use crate::format::{Aborted, Chunk, SegmentIndex};
use crate::keys;
use crate::policy;
use crate::quota::Quota;
use crate::requests::{Owner, Requests};

/// Objects that a shard's uploads write at once. Each is in memory twice while it is verified.
const WRITES_MAX: usize = 6;
/// The size of a local read, which is the work of one upload in one iteration of the event loop.
const READ_BYTES: usize = 256 << 10;
/// The rate of an upload that has neither a backlog after it nor an interval to keep. A burst at full speed would
/// raise the producers' latency.
const PACED_BYTES_PER_MICROSECOND: usize = 64;

/// The result of advancing an upload.
#[derive(Debug)]
pub(crate) enum Progress {
    /// It continues after a read or a write has ended.
    Waiting,
    /// It continues at this time.
    Paused(Instant),
    /// All objects are verified. This change records them.
    Done(RemoteChange),
    /// The local log or the store failed.
    Failed,
}

/// An upload in progress.
#[derive(Debug)]
pub(crate) struct Upload {
    partition: PartitionId,
    /// The segment so far. It ends after the last batch that was read.
    segment: RemoteSegment,
    directory: String,
    /// Batches from this offset on belong to the next upload, unless there is none before it.
    target: Offset,
    index: SegmentIndex,
    epochs: Vec<(i32, i64)>,
    producers: ProducerState,
    /// The batches of the next chunk, and their largest timestamp.
    chunk: Vec<u8>,
    chunk_max_timestamp_ms: i64,
    /// Set once the next chunk is complete and charged to the quota.
    ticket: Option<Ticket>,
    read: Option<ReadId>,
    read_result: Option<Result<Fetched, ErrorCode>>,
    next_read_at: Instant,
    has_read_all: bool,
    writes: BTreeSet<StoreRequestId>,
    has_failed: bool,
}

impl Upload {
    /// Begins to upload the records from the end of `remote` to `target`. `producers` is the state before them.
    pub(crate) fn new(
        log: &PartitionLog,
        remote: &RemoteLog,
        target: Offset,
        producers: ProducerState,
        attempt: u64,
    ) -> Self {
        let config = &log.config().tiering;
        assert!(config.is_enabled && !config.is_copy_disabled, "the topic allows uploads");
        assert!(!log.is_truncating(), "the local log is stable");
        assert_eq!(remote.state, RemoteState::Open);
        assert!(Offset(remote.end()) < target, "an upload extends the remote log");
        assert!(target <= log.last_stable_offset(log.committed_end()), "only stable records are uploaded");

        let segment = RemoteSegment {
            base_offset: remote.end(),
            // The local log starts later only if its earlier segments were lost.
            end_offset: remote.end().max(log.log_start().0),
            bytes: 0,
            max_timestamp_ms: -1,
            uploaded_ms: 0,
            topic_id: log.topic_id().0,
            version: remote.version,
            attempt,
            index_bytes: 0,
            index_crc: 0,
        };
        Self {
            partition: log.id(),
            directory: keys::segment(&segment, log.index()),
            segment,
            target,
            index: SegmentIndex::default(),
            epochs: Vec::new(),
            producers,
            chunk: Vec::new(),
            chunk_max_timestamp_ms: -1,
            ticket: None,
            read: None,
            read_result: None,
            next_read_at: Instant::ZERO,
            has_read_all: false,
            writes: BTreeSet::new(),
            has_failed: false,
        }
    }

    /// Returns the version of the remote log that it extends.
    pub(crate) fn version(&self) -> u64 {
        self.segment.version
    }

    /// Takes the result of a local read. Returns whether the read was this upload's.
    pub(crate) fn handle_read(&mut self, read: ReadId, result: &Result<Fetched, ErrorCode>) -> bool {
        let is_own = self.read.take_if(|own| *own == read).is_some();
        if is_own {
            self.read_result = Some(result.clone());
        }
        is_own
    }

    pub(crate) fn handle_written(&mut self, id: StoreRequestId, is_verified: bool) {
        if self.writes.remove(&id) {
            self.has_failed |= !is_verified;
        }
    }

    pub(crate) fn poll(&mut self, cx: &mut Context<'_>, requests: &mut Requests, quota: &mut Quota) -> Progress {
        if let Some(result) = self.read_result.take() {
            self.has_failed |= result.ok().and_then(|fetched| self.add(cx, &fetched)).is_none();
        }
        if self.has_failed {
            return Progress::Failed;
        }
        if self.read.is_some() {
            return Progress::Waiting;
        }

        // A read returns whole batches, so a chunk rarely fills up exactly.
        let is_full = self.chunk.len() >= cx.chunk_bytes() / 8 * 7;
        if !self.chunk.is_empty() && (is_full || self.has_read_all) {
            let ticket = *self.ticket.get_or_insert_with(|| quota.charge(self.chunk.len()));
            if let Some(until) = quota.wait_until(ticket) {
                return Progress::Paused(until);
            }
            if requests.upload_writes() >= WRITES_MAX {
                return Progress::Waiting;
            }
            self.ticket = None;
            self.write_chunk(cx, requests);
        }
        if !self.has_read_all {
            return self.read_next(cx);
        }

        if self.index.chunks.is_empty() {
            return Progress::Failed;
        }
        if self.segment.index_bytes == 0 {
            self.write_index(cx, requests);
        }
        if !self.writes.is_empty() {
            return Progress::Waiting;
        }
        let uploaded_ms = policy::uploaded_ms(cx.logs.partition(self.partition), &self.segment, cx.now.wall_ms);
        let segment = RemoteSegment { uploaded_ms, ..self.segment };
        Progress::Done(RemoteChange::Append { segments: [segment].into(), epochs: core::mem::take(&mut self.epochs) })
    }

    fn read_next(&mut self, cx: &mut Context<'_>) -> Progress {
        let now = cx.now.monotonic;
        if now < self.next_read_at {
            return Progress::Paused(self.next_read_at);
        }

        let log = cx.logs.partition(self.partition);
        let max_bytes = READ_BYTES.min(cx.chunk_bytes() - self.chunk.len());
        let has_backlog = log.segments().back().is_some_and(|active| active.base_offset > self.target);
        if !has_backlog && log.config().tiering.upload_interval_ms < 0 {
            self.next_read_at = now + Micros((max_bytes / PACED_BYTES_PER_MICROSECOND) as u64);
        }

        let request = ReadRequest {
            from: Offset(self.segment.end_offset),
            end: log.last_stable_offset(log.committed_end()),
            max_bytes,
            min_one_batch: true,
            zero_copy: false,
            owner: ReadOwner::Tiering,
            pool: None,
        };
        match cx.logs.read_committed(self.partition, request, cx.actions) {
            (Read::Records { segments, .. }, aborted) => {
                self.read_result = Some(Ok(Fetched::Memory(segments).with_aborted(aborted)));
                Progress::Paused(now + Micros(1))
            }
            (Read::Pending(read), _) => {
                self.read = Some(read);
                Progress::Waiting
            }
            (Read::OutOfRange | Read::Failed(_), _) => Progress::Failed,
        }
    }

    /// Adds the batches of a read to the chunk. Returns `None` if they are malformed.
    fn add(&mut self, cx: &Context<'_>, fetched: &Fetched) -> Option<()> {
        // A batch may span slices, so they are joined first.
        let begin = self.chunk.len();
        self.chunk.reserve_exact(cx.chunk_bytes().saturating_sub(begin).max(fetched.len()));
        for slice in fetched.slices() {
            self.chunk.extend_from_slice(slice);
        }

        let mut end = begin;
        for batch in batches(&self.chunk[begin..]) {
            let batch = batch.ok()?;
            if batch.base_offset() >= self.target.0 && self.segment.bytes > 0 {
                break;
            }
            end += batch.size();
            self.segment.bytes += batch.size() as u64;
            self.segment.end_offset = batch.next_offset();
            if batch.record_count() > 0 {
                self.chunk_max_timestamp_ms = self.chunk_max_timestamp_ms.max(batch.max_timestamp());
            }
            if self.epochs.last().is_none_or(|(epoch, _)| *epoch < batch.partition_leader_epoch()) {
                self.epochs.push((batch.partition_leader_epoch(), batch.base_offset()));
            }
            if let Some(producer) = ProducerBatch::of(&batch) {
                let base_offset = Offset(batch.base_offset());
                let last_offset = Offset(batch.last_offset());
                self.producers.append(producer, base_offset, last_offset, batch.max_timestamp(), LastWrite::Unknown);
            }
        }
        self.chunk.truncate(end);
        self.has_read_all = end == begin || self.segment.end_offset >= self.target.0;

        // A transaction that spans several reads is reported by each.
        let overlapping = fetched.aborted().iter().filter(|it| it.first_offset.0 < self.segment.end_offset);
        for aborted in overlapping.map(Aborted::of) {
            if let Err(at) = self.index.aborted.binary_search_by_key(&aborted.last_offset, |it| it.last_offset) {
                self.index.aborted.insert(at, aborted);
            }
        }

        // A segment may have more producers than fit into memory. Those that the log has expired are not needed.
        let current = cx.logs.partition(self.partition).producers();
        if self.has_read_all || self.producers.len() > 2 * current.len() {
            self.producers.retain_known(current);
        }
        Some(())
    }

    fn write_chunk(&mut self, cx: &mut Context<'_>, requests: &mut Requests) {
        assert!(!self.chunk.is_empty(), "a chunk has a batch");
        assert_eq!(self.segment.index_bytes, 0, "no chunk follows the index");

        let data = core::mem::take(&mut self.chunk);
        let max_timestamp_ms = core::mem::replace(&mut self.chunk_max_timestamp_ms, -1);
        self.segment.max_timestamp_ms = self.segment.max_timestamp_ms.max(max_timestamp_ms);

        let key = keys::chunk(&self.directory, self.index.chunks.len());
        let bytes = u32::try_from(data.len()).expect("a chunk exceeds its size by at most one batch");
        let end_offset = Offset(self.segment.end_offset);
        self.index.chunks.push(Chunk { end_offset, max_timestamp_ms, bytes, crc: crc_of(&data) });
        self.writes.insert(requests.write(Owner::Upload(self.partition), key, data.into(), cx.actions));
    }

    fn write_index(&mut self, cx: &mut Context<'_>, requests: &mut Requests) {
        let indexed_bytes: u64 = self.index.chunks.iter().map(|chunk| u64::from(chunk.bytes)).sum();
        let indexed_end = self.index.chunks.last().map(|chunk| chunk.end_offset.0);
        assert_eq!(indexed_bytes, self.segment.bytes, "every batch is in a chunk");
        assert_eq!(indexed_end, Some(self.segment.end_offset), "the last chunk ends the segment");

        self.index.producers = self.producers.iter().map(|(id, it)| ProducerCheckpoint::of(id, it)).collect();
        let data = self.index.encode();
        self.segment.index_bytes = u32::try_from(data.len()).expect("an archive is smaller than 2 GiB");
        self.segment.index_crc = crc_of(&data);
        let key = keys::index(&self.directory);
        self.writes.insert(requests.write(Owner::Upload(self.partition), key, data, cx.actions));
    }
}
