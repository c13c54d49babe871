//! Disk reads for fetches and timestamp lookups that miss the tail cache.
//!
//! A job loads the segment's index ([`cache`]) and scans from the indexed position ([`search`]). Every batch that is read
//! for a [`fetch`] is verified (CRC, offsets, leader epoch). Segment [`files`] stay open, and sequential fetches read
//! [`ahead`]. Bytes that are not yet in their file come from the [`backlog`].
//!
//! Invariants:
//! - Buffers in flight, and the reads started per iteration, are limited; further jobs queue in FIFO order.
//! - A read never passes the flushed offset; later data is in the tail cache.
//! - No read starts during a compaction swap, and reads that overlap one are repeated.
//! - An index entry is trusted only if the batch at its position matches; otherwise the whole segment is scanned.
//! - The page cache is not assumed to be coherent with direct writes. A file range covers only bytes that were
//!   [`verified`] through it after they were flushed, and only a direct read can declare a batch corrupt.

mod ahead;
mod backlog;
mod cache;
mod fetch;
mod files;
mod journal_ahead;
mod lookup;
pub(crate) mod pool;
mod search;
mod timestamps;
mod verified;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use alloc::{format, vec};

use corelog_base::io::{
    ENOENT, FileId, IoError, IoResult, LogLevel, OpId, OpenMode, SharedFile, Step, StorageTask, is_data_error,
    is_transient,
};
use corelog_base::metrics::ReadCounts;
use corelog_base::types::{Instant, Micros, Offset};
use corelog_wire::error_code::ErrorCode;

pub(crate) use self::search::check_batch;
use self::search::{ScanResult, advance};
use crate::batch_search::BatchSearcher;
use crate::log::aborted_search::{AbortedFile, AbortedSearch};
use crate::log::index::{OffsetEntry, SegmentIndex, TimeEntry};
use crate::log::index_files;
use crate::log::partition_log::PartitionLog;
use crate::log::segment::Segment;
use crate::log_table::LogTable;
use crate::read::ahead::ReadAhead;
use crate::read::backlog::BacklogReads;
use crate::read::cache::{ReadCache, is_corrupt};
use crate::read::fetch::Gathered;
use crate::read::files::OpenSegments;
use crate::read::pool::PoolMember;
use crate::read::verified::VerifiedRanges;
use crate::submit::{Io, opened_files};
use crate::{
    Fetched, FoundOffset, LogEvents, Lookup, PartitionId, Read, ReadId, ReadOwner, ReadRequest, TimestampTarget,
};

/// Maximum size of one read, unless a single batch is larger.
const READ_BYTES_MAX: u64 = 1 << 20;
/// The same for a fetch through the page cache while there are commits. They wait for the core while the kernel allocates and
/// copies the pages of a read, and again while its batches are verified.
const BUSY_READ_BYTES_MAX: u64 = 256 << 10;
/// Minimum size of one read.
const READ_BYTES_MIN: u64 = 64 << 10;
/// Bytes of reads started per iteration; the last may exceed it. The kernel copies cached pages during submission.
const READ_BYTES_PER_ITERATION: usize = 1 << 20;
/// Limits on the reads in flight, which may all complete in the same iteration.
const IN_FLIGHT_BYTES_MAX: usize = 8 << 20;
const IN_FLIGHT_MAX: usize = 128;
/// Interval between checks for unused files and read-ahead.
const EXPIRY_INTERVAL: Micros = Micros::from_secs(1);

/// A partition and the base offset of one of its segments.
type SegmentKey = (PartitionId, Offset);

/// The object of a job's search.
#[derive(Clone, Copy, Debug)]
enum Purpose {
    /// Batches. See [`ReadRequest`] for the fields.
    Fetch { from: Offset, max_bytes: usize, min_one_batch: bool },
    /// The first record with a timestamp of at least `at_ms`.
    Time { at_ms: i64 },
    /// The largest timestamp in the on-disk part of one segment, at or after offset `from`.
    MaxTimestamp { from: Offset, best: Option<FoundOffset> },
}

/// The file that a job reads next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReadStage {
    /// Loading the offset and time indexes.
    Index,
    /// Reading batches. Unless `trusted`, `position` is an unverified index entry, and an error restarts the scan.
    Data { position: u64, len: u64, trusted: bool },
    /// Reading a transaction index, after the batches.
    Aborted(AbortedFile),
}

/// The batches of a `read_committed` fetch, and the search for the aborted transactions that overlap them.
#[derive(Debug)]
struct Unfiltered {
    records: Fetched,
    search: AbortedSearch,
}

/// A fetch or timestamp lookup that reads from disk.
#[derive(Debug)]
struct ReadJob {
    id: ReadId,
    partition: PartitionId,
    purpose: Purpose,
    /// Exclusive upper bound on the offsets returned.
    end: Offset,
    /// Base offset of the segment being read.
    segment: Offset,
    stage: ReadStage,
    /// Base offset of the next batch, if known; only a lower bound in a compacted segment.
    expected: Option<Offset>,
    /// Last offset of the first batch, according to the offset index.
    offset_hint: Option<Offset>,
    /// Last offset and largest timestamp of a batch at or after the start position, according to the time index.
    time_hint: Option<(Offset, i64)>,
    /// The size of the next or running read in bytes, which counts towards the memory limit while it runs.
    reserved: usize,
    /// The maximum size of a fetch's reads, unless a single batch is larger.
    read_bytes_max: u64,
    /// The partition's file generation when the job started.
    file_generation: u64,
    /// Files opened by the operation in flight.
    opened: Vec<FileId>,
    /// Whether the result may be a file range.
    is_zero_copy: bool,
    is_follower: bool,
    /// Whether the reads bypass the page cache.
    is_direct: bool,
    /// Whether the bytes that are being scanned are known to have valid CRCs.
    is_verified: bool,
    /// Whether the fetch starts where an earlier one ended.
    is_sequential: bool,
    /// Whether the operation in flight opens the segment.
    is_opening: bool,
    /// The segment file, while it is being read.
    file: Option<SharedFile>,
    /// The batches that a fetch has found so far.
    gathered: Option<Gathered>,
    /// Whether the result includes the aborted transactions.
    is_read_committed: bool,
    /// Set in [`ReadStage::Aborted`].
    unfiltered: Option<Box<Unfiltered>>,
    /// Set until the first read of a fetch that shares its size limit.
    pool: Option<PoolMember>,
    /// The size of the next read from the journal, while a job that has left its pool looks for its first batch.
    seek_bytes: Option<u64>,
}

impl ReadJob {
    fn new(id: ReadId, partition: &PartitionLog, purpose: Purpose, end: Offset, segment: Offset) -> Self {
        Self {
            id,
            partition: partition.id(),
            purpose,
            end,
            segment,
            stage: ReadStage::Index,
            expected: None,
            offset_hint: None,
            time_hint: None,
            reserved: 0,
            read_bytes_max: READ_BYTES_MAX,
            file_generation: partition.compaction.file_generation,
            opened: Vec::new(),
            is_zero_copy: false,
            is_follower: false,
            is_direct: true,
            is_verified: false,
            is_sequential: false,
            is_opening: false,
            file: None,
            gathered: None,
            is_read_committed: false,
            unfiltered: None,
            pool: None,
            seek_bytes: None,
        }
    }

    fn key(&self) -> SegmentKey {
        (self.partition, self.segment)
    }

    /// Returns the size of its reads for `purpose` in bytes, unless a batch needs more.
    fn read_len(&self, purpose: Purpose, block: usize) -> u64 {
        let wanted = match purpose {
            Purpose::Fetch { max_bytes, .. } => (max_bytes as u64).min(self.read_bytes_max).max(READ_BYTES_MIN),
            Purpose::Time { .. } => READ_BYTES_MIN,
            Purpose::MaxTimestamp { .. } => READ_BYTES_MAX,
        };
        wanted + block as u64
    }

    /// Moves a lookup's bound up to the current one: per-segment timestamp maxima describe only the current log.
    fn refresh_bound(&mut self, p: &PartitionLog) {
        if !matches!(self.purpose, Purpose::Fetch { .. }) {
            self.end = p.committed_end();
        }
    }
}

/// The start of a scan, as suggested by the indexes.
struct IndexHint {
    /// `None` means the start of the segment.
    entry: Option<OffsetEntry>,
    /// See [`ReadJob::time_hint`].
    time_hint: Option<(Offset, i64)>,
}

/// The parts of the store that reads borrow.
pub(crate) struct ReadContext<'a> {
    pub(crate) io: Io<'a>,
    pub(crate) events: &'a mut LogEvents,
}

/// The disk reads of a shard, queued and in flight.
#[derive(Debug, Default)]
pub(crate) struct Reads {
    /// The memory limit of the reads in flight, and their memory.
    limit_bytes: usize,
    reserved_bytes: usize,
    next_id: u64,
    /// Jobs in flight.
    jobs: BTreeMap<OpId, ReadJob>,
    /// Jobs in flight whose partition was removed.
    abandoned: BTreeMap<OpId, ReadJob>,
    /// Completed read-ahead that a job has claimed.
    claimed: VecDeque<(OpId, IoResult)>,
    /// Jobs waiting for memory or for the next iteration's budget.
    waiting: VecDeque<ReadJob>,
    /// Jobs waiting for a compaction swap to finish.
    awaiting_swap: Vec<ReadJob>,
    backlog: BacklogReads,
    cache: ReadCache,
    files: OpenSegments,
    verified: VerifiedRanges,
    ahead: ReadAhead,
    /// Whether `corelog.segment.reads` is `splice`.
    uses_page_cache: bool,
    /// Bytes of the reads started since the last poll.
    started_bytes: usize,
    /// The time of the last poll.
    now: Instant,
    expire_at: Instant,
    pub(crate) counts: ReadCounts,
    /// Index reads in flight whose files have since been written.
    outdated: BTreeSet<OpId>,
    /// Segments with missing or corrupt index files.
    suspects: Vec<(PartitionId, Offset)>,
    /// Segments with a missing or corrupt transaction index.
    pub(crate) corrupt_aborted: Vec<(PartitionId, Offset)>,
    /// Timestamp lookups deferred by the scan budget.
    lookups: VecDeque<(ReadId, PartitionId, TimestampTarget)>,
    /// Timestamp lookups that have reached a batch for the worker thread.
    awaiting_worker: VecDeque<(ReadId, PartitionId, TimestampTarget)>,
    searcher: BatchSearcher,
}

impl Reads {
    pub(crate) fn new(memory_bytes: usize, uses_page_cache: bool) -> Self {
        Self {
            limit_bytes: memory_bytes.min(IN_FLIGHT_BYTES_MAX),
            cache: ReadCache::new(memory_bytes),
            verified: VerifiedRanges::new(memory_bytes),
            ahead: ReadAhead::new(memory_bytes),
            backlog: BacklogReads::new(memory_bytes),
            uses_page_cache,
            ..Self::default()
        }
    }

    /// Memory of reads in flight and of read-ahead.
    pub(crate) fn reserved_bytes(&self) -> usize {
        self.reserved_bytes + self.ahead.memory() + self.backlog.memory()
    }

    /// Returns the bytes that were read from the journal since startup.
    pub(crate) fn backlog_bytes(&self) -> u64 {
        self.backlog.read_bytes
    }

    /// Memory of cached indexes and verified ranges.
    pub(crate) fn index_bytes(&self) -> usize {
        self.cache.index_bytes + self.verified.memory
    }

    /// Number of segment files that are open for reading.
    pub(crate) fn open_files(&self) -> usize {
        self.files.open()
    }

    /// Returns the partition of an operation in flight, and whether it reads for a follower.
    pub(crate) fn reader_of(&self, op: OpId) -> Option<(PartitionId, bool)> {
        self.jobs.get(&op).map(|job| (job.partition, job.is_follower))
    }

    /// Starts a fetch from the segment files.
    pub(crate) fn fetch(
        &mut self,
        partition: &PartitionLog,
        request: ReadRequest,
        is_read_committed: bool,
        cx: &mut ReadContext<'_>,
    ) -> Read {
        let ReadRequest { from, end, max_bytes, min_one_batch, zero_copy, owner, pool } = request;
        let id = self.new_id(owner);
        let purpose = Purpose::Fetch { from, max_bytes, min_one_batch };
        let mut job = ReadJob::new(id, partition, purpose, end, partition.segment_for(from).base_offset);
        job.is_zero_copy = zero_copy;
        job.pool = pool;
        job.is_follower = owner.is_copy();
        job.is_read_committed = is_read_committed && from < partition.producers.transactional_end;

        // Each read from the backlog starts with an extent list, so those stay large.
        let is_in_file = partition.backlog.spans().front().is_none_or(|span| from < span.offset);
        if self.uses_page_cache && is_in_file && cx.io.scheduler.is_device_busy(self.now) {
            job.read_bytes_max = BUSY_READ_BYTES_MAX;
        }

        if job.pool.is_some() {
            self.backlog.unstarted.push_back(job);
        } else {
            self.read_segment(partition, job, cx);
        }
        Read::Pending(id)
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let can_start = self.waiting.front().is_some_and(|job| self.fits(job.reserved));
        let can_search = !self.awaiting_worker.is_empty() && self.searcher.is_idle();
        let has_work = can_start || can_search || !self.lookups.is_empty() || !self.claimed.is_empty();
        if has_work { Some(Instant::ZERO) } else { self.backlog.next_deadline() }
    }

    pub(crate) fn new_id(&mut self, owner: ReadOwner) -> ReadId {
        self.next_id += 1;
        ReadId::new(self.next_id, owner)
    }

    /// Whether a read of `bytes` fits the limits on reads in flight. A single read always does, however large.
    fn fits(&self, bytes: usize) -> bool {
        self.reserved_bytes == 0 || self.reserved_bytes + bytes <= self.limit_bytes && self.jobs.len() < IN_FLIGHT_MAX
    }

    fn may_start(&self, bytes: usize) -> bool {
        self.started_bytes < READ_BYTES_PER_ITERATION && self.fits(bytes)
    }

    /// Whether the reads of a segment bypass the page cache.
    fn is_direct(&self, key: SegmentKey) -> bool {
        !self.uses_page_cache || self.verified.is_suspect(key, self.now)
    }

    /// Makes the reads of a segment bypass the page cache and verify every batch, for some time.
    pub(crate) fn set_suspect(&mut self, key: SegmentKey) {
        self.verified.set_suspect(key, self.now);
        self.ahead.remove(|segment| segment == key);
        self.files.remove(key);
    }

    /// Positions a job in its segment, or has it load the indexes first.
    fn set_first_stage(&self, p: &PartitionLog, job: &mut ReadJob, block: usize) {
        if p.backlog.has_indexes(job.segment) {
            return job.position_by_spans(p, block);
        }
        let Some(IndexHint { entry, time_hint }) = self.indexed_position(p, job.segment, &job.purpose) else {
            job.stage = ReadStage::Index;
            return;
        };

        let position = entry.map_or(0, |entry| entry.position.into());

        // A scan cannot pass a batch whose header is corrupt.
        if let Purpose::Fetch { from, .. } = job.purpose
            && let Some(hole) = p.holes.iter().rfind(|hole| hole.segment == job.segment && hole.offsets.end <= from)
            && hole.bytes.end > position
        {
            job.offset_hint = None;
            job.expected = Some(hole.offsets.end);
            job.stage =
                ReadStage::Data { position: hole.bytes.end, len: job.read_len(job.purpose, block), trusted: true };
            return;
        }

        job.offset_hint = entry.map(|entry| job.segment + i64::from(entry.relative_offset));
        job.time_hint = time_hint;
        job.stage = ReadStage::Data { position, len: job.read_len(job.purpose, block), trusted: position == 0 };
    }

    /// Looks up the start of a scan in the unwritten index entries, then in the cached index files. Returns `None` if
    /// the files must be loaded first.
    fn indexed_position(&self, p: &PartitionLog, base_offset: Offset, purpose: &Purpose) -> Option<IndexHint> {
        let segment = &p.segments[p.segment_of(base_offset)];
        let empty = SegmentIndex::default();
        let has_files = !segment.index_loaded || segment.index_written != (0, 0);
        let files = if has_files { self.cache.indexes.get(&(p.id(), base_offset)) } else { Some(&empty) };

        // A time entry yields an offset, and the offset index then yields the position.
        let (relative, time_hint) = match *purpose {
            Purpose::Fetch { from, .. } | Purpose::MaxTimestamp { from, .. } => {
                (u32::try_from(from.max(base_offset) - base_offset).unwrap_or(u32::MAX), None)
            }
            Purpose::Time { at_ms } => {
                let entry = match segment.index.entry_before_time(at_ms) {
                    Some(entry) => Some(entry),
                    None => files?.entry_before_time(at_ms),
                };
                let to_hint = |entry: TimeEntry| (base_offset + i64::from(entry.relative_offset), entry.timestamp_ms);
                (entry.map_or(0, |entry| entry.relative_offset), entry.map(to_hint))
            }
        };

        let entry = match segment.index.entry_before_offset(relative) {
            Some(entry) => Some(entry),
            None => files?.entry_before_offset(relative),
        };
        Some(IndexHint { entry, time_hint })
    }

    fn submit(&mut self, p: &PartitionLog, job: ReadJob, cx: &mut ReadContext<'_>) {
        // Strict FIFO order keeps large reads from starving.
        let is_first = self.waiting.is_empty();
        self.submit_as(is_first, p, job, cx);
    }

    /// Starts a job's next operation or queues it. `is_first` means that no queued job precedes it.
    fn submit_as(&mut self, is_first: bool, p: &PartitionLog, mut job: ReadJob, cx: &mut ReadContext<'_>) {
        job.file = None;
        if p.compaction.is_swapping {
            return self.awaiting_swap.push(job);
        }

        if let ReadStage::Data { position, .. } = job.stage
            && p.backlog.contains(job.segment, position)
        {
            job.is_direct = true;
            return self.backlog.push(job);
        }

        job.is_direct = self.is_direct(job.key());
        let file = self.files.get(job.key(), job.is_direct, self.now);
        let (steps, bytes) = stage_steps(p, &job, file.as_ref(), &mut cx.io);
        job.reserved = bytes;
        if !is_first {
            return self.waiting.push_back(job);
        }
        if !self.may_start(bytes) {
            return self.waiting.push_front(job);
        }

        job.is_opening = matches!(steps.last(), Some(Step::Share { .. }));
        job.file = file;
        self.start(job, steps, cx);
    }

    fn start(&mut self, mut job: ReadJob, steps: Vec<Step>, cx: &mut ReadContext<'_>) {
        self.reserved_bytes += job.reserved;
        if !job.is_opening {
            self.started_bytes += job.reserved;
        }
        job.opened = opened_files(&steps);
        self.jobs.insert(cx.io.submit(StorageTask::Read, steps), job);
    }

    /// Continues a job whose segment was opened.
    fn handle_opened(&mut self, p: &PartitionLog, mut job: ReadJob, lease: bytes::Bytes, cx: &mut ReadContext<'_>) {
        let path = p.segment_path(job.segment);
        let file = self.files.insert(job.key(), job.is_direct, job.opened[0], path, lease, self.now);
        if let Some(extent) = self.find_verified(p, &job) {
            return self.handle_verified(p, job, file, extent, cx);
        }
        if self.started_bytes >= READ_BYTES_PER_ITERATION {
            return self.waiting.push_front(job);
        }

        let ReadStage::Data { position, len, .. } = job.stage else { unreachable!("only data reads open") };
        let (step, bytes) = data_step(p, job.segment, file.id(), (position, len), cx.io.block);
        job.reserved = bytes;
        job.file = Some(file);
        self.start(job, vec![step], cx);
    }

    /// Returns the next result of claimed read-ahead, unless those returned in this poll, `bytes`, exhaust the budget.
    pub(crate) fn poll_claimed(&mut self, bytes: &mut usize) -> Option<(OpId, IoResult)> {
        if *bytes as u64 >= BUSY_READ_BYTES_MAX {
            return None;
        }
        let (op, result) = self.claimed.pop_front()?;
        *bytes += result.iter().flatten().map(bytes::Bytes::len).sum::<usize>();
        self.counts.read_ahead_hits += 1;
        Some((op, result))
    }

    /// Starts deferred lookups and queued reads as far as the scan budget and the memory limit allow.
    #[inline]
    pub(crate) fn poll(&mut self, now: Instant, partitions: &LogTable, cx: &mut ReadContext<'_>) {
        self.now = now;
        if now >= self.expire_at {
            self.expire_at = now.saturating_add(EXPIRY_INTERVAL);
            self.files.expire(now);
            self.ahead.expire(now);
            self.backlog.ahead.expire(now);
        }
        if !self.awaiting_worker.is_empty()
            && self.searcher.poll(cx.io.actions)
            && self.searcher.has_budget()
            && let Some(lookup) = self.awaiting_worker.pop_front()
        {
            self.lookups.push_front(lookup);
        }
        while let Some((id, partition, target)) = self.lookups.pop_front_if(|_| self.searcher.has_budget()) {
            let p = &partitions[partition];
            report(self.start_lookup(id, p, target, p.committed_end(), cx), id, cx.events);
        }
        while self.waiting.front().is_some_and(|job| self.may_start(job.reserved))
            && let Some(mut job) = self.waiting.pop_front()
        {
            let p = &partitions[job.partition];
            job.refresh_bound(p);
            if job.file_generation != p.compaction.file_generation {
                self.restart(p, job, cx);
            } else if is_deleted(p, job.segment) {
                self.handle_deleted_segment(p, job, cx);
            } else {
                self.submit_as(true, p, job, cx);
            }
        }
        self.started_bytes = 0;
    }

    /// Restarts the jobs that waited for a compaction swap.
    pub(crate) fn segments_replaced(&mut self, p: &PartitionLog, cx: &mut ReadContext<'_>) {
        let unblocked: Vec<ReadJob> = self.awaiting_swap.extract_if(.., |job| job.partition == p.id()).collect();
        for job in unblocked {
            self.restart(p, job, cx);
        }
    }

    /// Restarts a job whose segment may have been replaced by compaction, or must be read again.
    fn restart(&mut self, p: &PartitionLog, mut job: ReadJob, cx: &mut ReadContext<'_>) {
        job.unfiltered = None;
        if let Some(gathered) = job.gathered.take() {
            job.purpose = gathered.purpose;
        }
        job.expected = None;
        job.time_hint = None;
        job.file_generation = p.compaction.file_generation;

        match job.purpose {
            Purpose::Fetch { from, .. } if from < p.log_start => finish_deleted(p, &job, from, cx.events),
            Purpose::Fetch { from, .. } => {
                job.segment = p.segment_for(from).base_offset;
                let from = from.max(job.segment);
                self.continue_fetch(p, job, from, cx);
            }
            Purpose::Time { .. } | Purpose::MaxTimestamp { .. } => {
                job.segment = p.segments[p.segment_of(job.segment.max(p.log_start))].base_offset;
                self.set_first_stage(p, &mut job, cx.io.block);
                self.submit(p, job, cx);
            }
        }
    }

    /// Continues a fetch at offset `at` of another segment, which may be in the tail cache.
    fn continue_fetch(&mut self, p: &PartitionLog, mut job: ReadJob, at: Offset, cx: &mut ReadContext<'_>) {
        let Purpose::Fetch { max_bytes, min_one_batch, .. } = job.purpose else { unreachable!("the job is a fetch") };
        if let Some(cached) = p.read_tail(at, job.end, max_bytes, min_one_batch) {
            return self.finish_from_tail(p, job, at, cached, cx);
        }
        self.set_first_stage(p, &mut job, cx.io.block);
        self.submit(p, job, cx);
    }

    /// Handles a job whose segment was deleted by retention.
    fn handle_deleted_segment(&mut self, p: &PartitionLog, job: ReadJob, cx: &mut ReadContext<'_>) {
        match job.purpose {
            Purpose::Fetch { from, .. } => finish_deleted(p, &job, from, cx.events),
            Purpose::Time { .. } | Purpose::MaxTimestamp { .. } => self.next_segment(p, job, cx),
        }
    }

    /// Handles a completion that no job waits for: it is read-ahead or a read from the journal, or its partition was removed.
    pub(crate) fn handle_unclaimed(&mut self, op: OpId, result: IoResult, cx: &mut ReadContext<'_>) {
        let Some(result) = self.backlog.handle_completion(op, result, &mut cx.io) else { return };
        let Some(job) = self.abandoned.remove(&op) else { return self.ahead.handle_completion(op, result) };
        self.reserved_bytes -= job.reserved;
        if result.is_err() {
            cx.io.close(job.opened);
        }
    }

    /// Advances or finishes the job of a completed operation.
    pub(crate) fn handle_completion(
        &mut self,
        partition: &PartitionLog,
        op: OpId,
        result: IoResult,
        cx: &mut ReadContext<'_>,
    ) {
        let mut job = self.jobs.remove(&op).expect("the operation is in flight");
        job.refresh_bound(partition);
        self.reserved_bytes -= job.reserved;
        let is_opening = core::mem::take(&mut job.is_opening);

        let is_outdated = job.file_generation != partition.compaction.file_generation;
        if is_outdated || is_deleted(partition, job.segment) {
            if result.is_err() {
                cx.io.close(core::mem::take(&mut job.opened));
            }
            if is_outdated {
                self.outdated.remove(&op);
                return self.restart(partition, job, cx);
            }
            return self.handle_deleted_segment(partition, job, cx);
        }

        let files = match result {
            Ok(files) => files,
            Err(error) => {
                cx.io.close(core::mem::take(&mut job.opened));
                if job.stage != ReadStage::Index {
                    return self.handle_read_error(partition, job, &error, cx);
                }

                // The indexes are only hints, so the job goes on as if they were empty.
                if error.errno != ENOENT {
                    cx.io.log(LogLevel::Warn, format!("{error}"));
                }
                self.suspects.push((partition.id(), job.segment));
                Vec::new()
            }
        };
        if job.stage == ReadStage::Index {
            return self.handle_index(partition, job, op, &files, cx);
        }

        let data = files.into_iter().next().unwrap_or_default();
        if is_opening {
            self.handle_opened(partition, job, data, cx);
        } else if let ReadStage::Aborted(file) = job.stage {
            self.handle_aborted(partition, job, file, &data, cx);
        } else {
            self.handle_data(partition, job, &data, cx);
        }
    }

    /// Ends a job that could not read a segment or a transaction index.
    fn handle_read_error(&mut self, p: &PartitionLog, job: ReadJob, error: &IoError, cx: &mut ReadContext<'_>) {
        cx.io.log(LogLevel::Error, format!("{error}"));
        if is_transient(error) {
            // The process may have run out of descriptors.
            self.files.clear();
        }

        if is_data_error(error) {
            if let ReadStage::Aborted(file) = job.stage {
                self.corrupt_aborted.push((p.id(), file.segment));
            } else {
                self.set_suspect(job.key());
                cx.events.report_corrupt(p.id(), job.segment);
            }
        }
        self.fail(p, job, cx);
    }

    /// Continues a job with the index `files` that operation `op` has read.
    fn handle_index(
        &mut self,
        p: &PartitionLog,
        mut job: ReadJob,
        op: OpId,
        files: &[bytes::Bytes],
        cx: &mut ReadContext<'_>,
    ) {
        // Entries written during the read are neither in its result nor in memory, so it must be repeated.
        if !self.outdated.remove(&op) {
            let index = SegmentIndex::from_files(files, p.flushed_len(job.segment));
            if is_corrupt(p, job.segment, &index) {
                self.suspects.push((p.id(), job.segment));
            }
            self.cache.insert_index(p.id(), job.segment, index);
        }

        self.set_first_stage(p, &mut job, cx.io.block);
        self.submit(p, job, cx);
    }

    /// Continues a job with `data` from its segment.
    fn handle_data(&mut self, p: &PartitionLog, mut job: ReadJob, data: &bytes::Bytes, cx: &mut ReadContext<'_>) {
        let result = advance(p, &mut job, data, cx.io.block, &mut self.searcher);
        job.is_verified = false;

        match result {
            ScanResult::At { position, len, expected } => {
                job.stage = ReadStage::Data { position, len, trusted: true };
                job.expected = expected;
                self.submit(p, job, cx);
            }
            // The cached pages may be stale, so neither the index nor the segment is blamed yet.
            ScanResult::Restart | ScanResult::Corrupt(_) if !job.is_direct => {
                self.counts.page_cache_bypasses += 1;
                self.set_suspect(job.key());
                self.restart(p, job, cx);
            }
            ScanResult::Restart => {
                self.suspects.push((p.id(), job.segment));
                self.cache.remove_segment(p.id(), job.segment);

                job.expected = None;
                job.time_hint = None;
                job.stage = ReadStage::Data { position: 0, len: job.read_len(job.purpose, cx.io.block), trusted: true };
                self.submit(p, job, cx);
            }
            ScanResult::Batches(batches) => self.handle_batches(p, job, batches, cx),
            ScanResult::Pending(target) => report(self.await_worker(job.id, p, target, cx), job.id, cx.events),
            ScanResult::Found(found) => finish(&job, Ok(Some(found)), cx.events),
            ScanResult::Exhausted if job.gathered.is_some() => self.finish_gathered(p, job, cx),
            ScanResult::Exhausted => self.next_segment(p, job, cx),
            ScanResult::Corrupt(message) => {
                cx.io.log(LogLevel::Error, message);
                cx.events.report_corrupt(p.id(), job.segment);
                self.fail(p, job, cx);
            }
        }
    }

    /// Ends a job whose read failed. A fetch returns the batches before the failure, if there are any.
    fn fail(&mut self, p: &PartitionLog, job: ReadJob, cx: &mut ReadContext<'_>) {
        match job.gathered {
            Some(_) => self.finish_gathered(p, job, cx),
            None => finish(&job, Err(ErrorCode::KAFKA_STORAGE_ERROR), cx.events),
        }
    }

    /// Continues a job that reached the end of its segment's on-disk data.
    fn next_segment(&mut self, p: &PartitionLog, mut job: ReadJob, cx: &mut ReadContext<'_>) {
        let at_ms = match job.purpose {
            Purpose::Time { at_ms } => at_ms,
            Purpose::Fetch { from, max_bytes, min_one_batch } => {
                // A compacted segment may end before its offset range does, so try the next one. The rest of an
                // unsealed segment is in the tail cache.
                let is_sealed = job.segment < p.flushed.segment;
                let is_later = |s: &&Segment| is_sealed && s.base_offset > job.segment && s.len > 0;
                let Some(next) = p.segments.iter().find(is_later).map(|s| s.base_offset) else {
                    let at = from.max(job.segment);
                    let cached = p.read_tail(at, job.end, max_bytes, min_one_batch).unwrap_or_default();
                    return self.finish_from_tail(p, job, at, cached, cx);
                };
                job.segment = next;
                job.expected = None;
                job.time_hint = None;
                return self.continue_fetch(p, job, from.max(next), cx);
            }
            Purpose::MaxTimestamp { best, .. } => {
                return report(self.find_max(job.id, p, best, job.segment, job.end, cx), job.id, cx.events);
            }
        };

        // A lookup by timestamp goes on in the next segment that may have a match, unless the tail cache has all of it.
        let in_memory_from = p.cached_from().unwrap_or(p.log_end);
        let is_candidate =
            |s: &&Segment| s.base_offset > job.segment && s.max_timestamp_ms >= at_ms && s.base_offset < in_memory_from;
        if let Some(next) = p.segments.iter().find(is_candidate)
            && next.base_offset <= p.flushed.segment
            && next.base_offset < job.end
        {
            job.segment = next.base_offset;
            job.expected = None;
            self.set_first_stage(p, &mut job, cx.io.block);
            return self.submit(p, job, cx);
        }

        report(self.search_tail(job.id, p, at_ms, job.end, cx), job.id, cx.events);
    }

    /// Takes the segments whose index files were found missing or corrupt.
    pub(crate) fn take_suspects(&mut self) -> Vec<(PartitionId, Offset)> {
        core::mem::take(&mut self.suspects)
    }

    /// Invalidates the cached index of a segment, and any reads of it in flight.
    pub(crate) fn index_written(&mut self, partition: PartitionId, segment: Offset) {
        self.cache.remove_index(partition, segment);
        for (op, job) in &self.jobs {
            if job.key() == (partition, segment) && job.stage == ReadStage::Index {
                self.outdated.insert(*op);
            }
        }
    }

    /// Drops the state of a removed segment.
    pub(crate) fn segment_removed(&mut self, partition: PartitionId, segment: Offset) {
        self.cache.remove_segment(partition, segment);
        self.files.remove((partition, segment));
        self.verified.remove_segment((partition, segment));
        self.ahead.remove(|key| key == (partition, segment));
    }

    /// Fails all reads of a removed or truncated partition with `error` and drops its state.
    pub(crate) fn remove_partition(&mut self, partition: PartitionId, error: ErrorCode, cx: &mut ReadContext<'_>) {
        // Jobs in flight keep their memory reserved until their operations complete.
        for (op, job) in self.jobs.extract_if(.., |_, job| job.partition == partition) {
            self.outdated.remove(&op);
            finish(&job, Err(error), cx.events);
            self.abandoned.insert(op, job);
        }

        for job in self.backlog.take_jobs(partition) {
            finish(&job, Err(error), cx.events);
        }
        for job in self.waiting.iter().chain(&self.awaiting_swap) {
            if job.partition == partition {
                finish(job, Err(error), cx.events);
            }
        }
        self.waiting.retain(|job| job.partition != partition);
        self.awaiting_swap.retain(|job| job.partition != partition);

        for (id, ..) in self.lookups.iter().chain(&self.awaiting_worker).filter(|(_, of, _)| *of == partition) {
            cx.events.lookups.push((*id, Err(error)));
        }
        self.awaiting_worker.retain(|(_, of, _)| *of != partition);
        self.lookups.retain(|(_, of, _)| *of != partition);

        self.files.remove_partition(partition);
        self.verified.remove_partition(partition);
        self.ahead.remove(|key| key.0 == partition);
        self.cache.remove_partition(partition);
    }

    /// Whether nothing is being read.
    pub(crate) fn is_idle(&self) -> bool {
        self.lookups.is_empty()
            && self.awaiting_worker.is_empty()
            && self.jobs.is_empty()
            && self.abandoned.is_empty()
            && self.ahead.is_idle()
            && self.backlog.is_idle()
            && self.waiting.is_empty()
            && self.awaiting_swap.is_empty()
    }
}

/// Ends a fetch from `from` whose segment was deleted. If the records are in the object store, a client fetches them again.
fn finish_deleted(p: &PartitionLog, job: &ReadJob, from: Offset, events: &mut LogEvents) {
    if p.remote().is_some() && from >= p.first_offset() && job.id.owner() == ReadOwner::Request {
        events.reads.push((job.id, Ok(Fetched::empty())));
    } else {
        finish(job, Err(ErrorCode::OFFSET_OUT_OF_RANGE), events);
    }
}

/// Reports the result of a lookup, or the failure of any job.
fn finish(job: &ReadJob, found: Result<Option<FoundOffset>, ErrorCode>, events: &mut LogEvents) {
    match job.purpose {
        Purpose::Fetch { .. } => events.reads.push((job.id, Err(found.expect_err("a fetch finds no offset")))),
        Purpose::Time { .. } | Purpose::MaxTimestamp { .. } => events.lookups.push((job.id, found)),
    }
}

/// Reports the result of a deferred lookup, unless it is still pending.
fn report(lookup: Lookup, id: ReadId, events: &mut LogEvents) {
    match lookup {
        Lookup::Done(found) => events.lookups.push((id, Ok(found))),
        Lookup::Failed(error) => events.lookups.push((id, Err(error))),
        Lookup::Pending(_) => {}
    }
}

/// Returns the steps of a job's stage, and the bytes to reserve for them. `file` is its segment, if that is open.
fn stage_steps(p: &PartitionLog, job: &ReadJob, file: Option<&SharedFile>, io: &mut Io<'_>) -> (Vec<Step>, usize) {
    let steps = match job.stage {
        ReadStage::Index => index_files::read_steps(&p.dir(), &p.segments[p.segment_of(job.segment)], io.ids),
        ReadStage::Aborted(index) => index.read_steps(p, io.ids),
        ReadStage::Data { position, len, .. } => {
            let id = file.map_or_else(|| io.ids.file(), SharedFile::id);
            let (read, bytes) = data_step(p, job.segment, id, (position, len), io.block);
            if file.is_some() {
                return (vec![read], bytes);
            }

            // The memory of the later read is reserved already, which also bounds the files being opened.
            let mode = if job.is_direct { OpenMode::READ } else { OpenMode::READ_BUFFERED };
            let open = Step::Open { file: id, path: p.segment_path(job.segment), mode };
            return (vec![open, Step::Share { file: id }], bytes);
        }
    };

    let bytes = steps.iter().map(|step| if let Step::Read { len, .. } = step { *len } else { 0 }).sum();
    (steps, bytes)
}

/// Returns the step that reads the blocks covering `len` bytes at `position` of a segment, and its size.
fn data_step(
    p: &PartitionLog,
    segment: Offset,
    file: FileId,
    (position, len): (u64, u64),
    block: usize,
) -> (Step, usize) {
    let block = block as u64;
    let on_disk = p.file_len(segment);
    // In-memory index entries may point past the file. The read is then empty and the search continues in the tail.
    let offset = position.min(on_disk) / block * block;
    let len = ((position + len).min(on_disk).next_multiple_of(block) - offset) as usize;
    (Step::Read { file, offset, len }, len)
}

/// Whether the partition no longer has the segment that begins at `base_offset`.
fn is_deleted(p: &PartitionLog, base_offset: Offset) -> bool {
    p.segments[p.segment_of(base_offset)].base_offset != base_offset
}
