//! Disk reads for fetches and timestamp lookups that miss the tail cache.
//!
//! A job loads the segment's index ([`cache`]) and scans from the indexed position ([`search`]). Every returned batch
//! is verified (CRC, offsets, leader epoch). Zero-copy fetches read only batch headers and return a file range
//! ([`zero_copy`]). A `read_committed` fetch then searches the transaction indexes ([`completion`]).
//!
//! Invariants:
//! - Buffers in flight stay within the memory limit; further jobs queue in FIFO order.
//! - A read never passes the flushed offset; later data is in the tail cache.
//! - No read starts during a compaction swap, and reads that overlap one are repeated.
//! - An index entry is trusted only if the batch at its position matches; otherwise the whole segment is scanned.
//! - Every opened file is closed or handed over with its file range.

mod cache;
mod completion;
mod search;
mod timestamps;
mod zero_copy;

use self::search::{Next, advance};
use crate::io::{ENOENT, FileId, FileRange, IoResult, LogLevel, OpId, OpenMode, Step, StorageTask, is_data_error};
use crate::storage::log::aborted::{AbortedFile, AbortedSearch};
use crate::storage::log::index::{OffsetEntry, SegmentIndex, TimeEntry};
use crate::storage::log::index_files;
use crate::storage::log::partition_log::PartitionLog;
use crate::storage::log::segment::Segment;
use crate::storage::partitions::Partitions;
use crate::storage::read::cache::{ReadCache, is_corrupt};
use crate::storage::read::timestamps::{find_in_tail, largest_timestamp, later, segment_to_scan};
use crate::storage::read::zero_copy::HeaderScan;
use crate::storage::submit::{Io, opened_files};
use crate::storage::{
    Bound, Fetched, FoundOffset, LogEvents, Lookup, PartitionId, ReadId, ReadRequest, SegmentRange, paths,
};
use crate::storage::{Read, TimestampTarget};
use crate::types::{Instant, Offset};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;
use alloc::vec::Vec;
use corelog_wire::error_code::ErrorCode;

/// Maximum size of one read, unless a single batch is larger.
const READ_BYTES_MAX: u64 = 1 << 20;
/// Minimum size of one read.
const READ_BYTES_MIN: u64 = 64 << 10;
/// Bytes of cached batches that timestamp lookups may scan per iteration. A compressed batch uses the whole budget.
const LOOKUP_BYTES_PER_ITERATION: usize = 64 << 10;

#[derive(Clone, Copy, Debug)]
enum Purpose {
    Fetch {
        from: Offset,
        max_bytes: usize,
        min_one_batch: bool,
    },
    Time {
        at_ms: i64,
    },
    /// The largest timestamp in the on-disk part of one segment, at or after offset `from`.
    MaxTimestamp {
        from: Offset,
        best: Option<FoundOffset>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Index,
    /// Reading batch headers for a zero-copy fetch.
    Headers {
        position: u64,
        len: u64,
        reads: u32,
    },
    /// Reading batches. Unless `trusted`, `position` is an unverified index entry, and an error restarts the scan.
    Data {
        position: u64,
        len: u64,
        trusted: bool,
    },
    /// Reading a transaction index, after the batches.
    Aborted(AbortedFile),
}

#[derive(Debug)]
struct Job {
    id: ReadId,
    partition: PartitionId,
    purpose: Purpose,
    /// Exclusive upper bound on the offsets returned.
    end: Offset,
    segment: Offset,
    stage: Stage,
    /// Base offset of the next batch, if known; only a lower bound in a compacted segment.
    expected: Option<Offset>,
    /// Last offset of the first batch, according to the offset index.
    offset_hint: Option<Offset>,
    /// Last offset and largest timestamp of a batch at or after the start position, according to the time index.
    time_hint: Option<(Offset, i64)>,
    reserved: usize,
    /// The partition's file generation when the job started.
    file_generation: u64,
    /// Files opened by the operation in flight.
    opened: Vec<FileId>,
    /// Whether the result should be a file range.
    is_zero_copy: bool,
    is_follower: bool,
    /// The segment file, kept open for a zero-copy result.
    file: Option<FileId>,
    /// Whether the result includes the aborted transactions.
    is_read_committed: bool,
    /// In [`Stage::Aborted`], the batches and the search for their aborted transactions.
    unfiltered: Option<Box<(Fetched, AbortedSearch)>>,
}

impl Job {
    /// Moves a lookup's bound up to the current one: per-segment timestamp maxima describe only the current log.
    fn refresh_bound(&mut self, p: &PartitionLog, bound: Bound<'_>) {
        if !matches!(self.purpose, Purpose::Fetch { .. }) {
            self.end = bound(p);
        }
    }
}

/// The start of a scan, as suggested by the indexes.
struct IndexHint {
    /// `None` means the start of the segment.
    entry: Option<OffsetEntry>,
    /// See [`Job::time_hint`].
    time_hint: Option<(Offset, i64)>,
}

/// An operation in flight whose partition was removed.
#[derive(Debug)]
struct Abandoned {
    reserved: usize,
    opened: Vec<FileId>,
    file: Option<FileId>,
}

/// The parts of the store that reads borrow.
pub(super) struct ReadContext<'a> {
    pub(super) io: Io<'a>,
    pub(super) events: &'a mut LogEvents,
}

/// The disk reads of a shard, queued and in flight.
#[derive(Debug, Default)]
pub(super) struct Reads {
    limit_bytes: usize,
    reserved_bytes: usize,
    next_id: u64,
    jobs: BTreeMap<OpId, Job>,
    abandoned: BTreeMap<OpId, Abandoned>,
    waiting: VecDeque<Job>,
    /// Jobs waiting for a compaction swap to finish.
    awaiting_swap: Vec<Job>,
    cache: ReadCache,
    /// Index reads in flight whose files have since been written.
    outdated: BTreeSet<OpId>,
    /// Segments with missing or corrupt index files.
    suspects: Vec<(PartitionId, Offset)>,
    /// Segments with a missing or corrupt transaction index.
    pub(super) corrupt_aborted: Vec<(PartitionId, Offset)>,
    /// Timestamp lookups deferred by the scan budget.
    lookups: VecDeque<(ReadId, PartitionId, TimestampTarget)>,
    /// Scan budget used in this iteration.
    searched_bytes: usize,
    /// Segments excluded from zero-copy reads after a failed send.
    zero_copy_disabled: BTreeSet<(PartitionId, Offset)>,
}

impl Reads {
    pub(super) fn new(limit_bytes: usize) -> Self {
        Self { limit_bytes, cache: ReadCache::new(limit_bytes), ..Self::default() }
    }

    /// Memory of reads in flight.
    pub(super) fn reserved_bytes(&self) -> usize {
        self.reserved_bytes
    }

    /// Memory of cached indexes.
    pub(super) fn index_bytes(&self) -> usize {
        self.cache.index_bytes
    }

    /// Returns the partition of an operation in flight, and whether it reads for a follower.
    pub(super) fn reader_of(&self, op: OpId) -> Option<(PartitionId, bool)> {
        self.jobs.get(&op).map(|job| (job.partition, job.is_follower))
    }

    /// Starts a fetch from the segment files.
    pub(super) fn fetch(
        &mut self,
        partition: &PartitionLog,
        request: ReadRequest,
        is_read_committed: bool,
        cx: &mut ReadContext<'_>,
    ) -> Read {
        let ReadRequest { from, end, max_bytes, min_one_batch, zero_copy: is_zero_copy, is_follower } = request;
        let segment = segment_for(partition, from);
        let purpose = Purpose::Fetch { from, max_bytes, min_one_batch };
        let base_offset = segment.base_offset;
        let is_zero_copy = is_zero_copy
            && zero_copy::is_eligible(partition, base_offset, end)
            && !(is_read_committed && segment.aborted.count > zero_copy::ABORTED_MAX)
            && !self.zero_copy_disabled.contains(&(partition.id, base_offset));
        let mut job = Self::new_job(self.new_id(), partition, purpose, end, base_offset, is_zero_copy);
        job.is_follower = is_follower;
        job.is_read_committed = is_read_committed && from < partition.producers.transactional_end;
        match self.cache.take_cursor(partition.id, from) {
            Some((base, position)) if base == base_offset && !is_zero_copy => {
                job.expected = Some(from);
                job.stage = Stage::Data { position, len: read_len(&purpose, cx.io.block), trusted: true };
            }
            _ => self.set_first_stage(partition, &mut job, cx.io.block),
        }
        let id = job.id;
        self.submit(partition, job, cx);
        Read::Pending(id)
    }

    /// Finds a record by timestamp below offset `end`, or defers the lookup if the scan budget is exhausted.
    pub(super) fn lookup(
        &mut self,
        p: &PartitionLog,
        target: TimestampTarget,
        end: Offset,
        cx: &mut ReadContext<'_>,
    ) -> Lookup {
        let id = self.new_id();
        if !self.lookups.is_empty() || self.searched_bytes >= LOOKUP_BYTES_PER_ITERATION {
            self.lookups.push_back((id, p.id, target));
            return Lookup::Pending(id);
        }
        self.start_lookup(id, p, target, end, cx)
    }

    fn start_lookup(
        &mut self,
        id: ReadId,
        partition: &PartitionLog,
        target: TimestampTarget,
        end: Offset,
        cx: &mut ReadContext<'_>,
    ) -> Lookup {
        let (purpose, segment) = match target {
            TimestampTarget::Max => return self.find_max(id, partition, None, Offset::NONE, end, cx),
            TimestampTarget::At(at_ms) => {
                let begin = |s: &Segment| s.base_offset.max(partition.log_start);
                let is_candidate = |s: &&Segment| s.len > 0 && s.max_timestamp_ms >= at_ms && s.next_offset > begin(s);
                let candidate = partition.segments.iter().find(is_candidate).filter(|s| begin(s) < end);
                let Some(segment) = candidate else { return Lookup::Done(None) };
                if partition.cached_from().is_some_and(|first| first <= begin(segment)) {
                    return match find_in_tail(partition, at_ms, end, &mut self.searched_bytes) {
                        Ok(found) => Lookup::Done(found),
                        Err(_) => Lookup::Failed(ErrorCode::CORRUPT_MESSAGE),
                    };
                }
                (Purpose::Time { at_ms }, segment.base_offset)
            }
        };
        self.start_scan(id, partition, purpose, segment, end, cx)
    }

    /// Continues a max-timestamp lookup that found `best` in the segments up to `scanned`.
    fn find_max(
        &mut self,
        id: ReadId,
        p: &PartitionLog,
        best: Option<FoundOffset>,
        scanned: Offset,
        end: Offset,
        cx: &mut ReadContext<'_>,
    ) -> Lookup {
        let best = best.filter(|found| found.offset >= p.log_start);
        let known = later(best, largest_timestamp(p, end, &mut self.searched_bytes));
        if let Some(segment) = segment_to_scan(p, known, scanned, end) {
            return self.start_scan(id, p, Purpose::MaxTimestamp { from: p.log_start, best }, segment, end, cx);
        }
        match known {
            // The in-memory state identifies only the batch.
            Some(found) if known != best => self.start_lookup(id, p, TimestampTarget::At(found.timestamp_ms), end, cx),
            _ => Lookup::Done(known),
        }
    }

    fn start_scan(
        &mut self,
        id: ReadId,
        p: &PartitionLog,
        purpose: Purpose,
        segment: Offset,
        end: Offset,
        cx: &mut ReadContext<'_>,
    ) -> Lookup {
        let mut job = Self::new_job(id, p, purpose, end, segment, false);
        self.set_first_stage(p, &mut job, cx.io.block);
        self.submit(p, job, cx);
        Lookup::Pending(id)
    }

    /// Resets the scan budget.
    pub(super) fn reset_lookup_budget(&mut self) {
        self.searched_bytes = 0;
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        (!self.lookups.is_empty()).then_some(Instant::ZERO)
    }

    fn new_id(&mut self) -> ReadId {
        self.next_id += 1;
        ReadId(self.next_id)
    }

    fn new_job(
        id: ReadId,
        partition: &PartitionLog,
        purpose: Purpose,
        end: Offset,
        segment: Offset,
        is_zero_copy: bool,
    ) -> Job {
        Job {
            id,
            partition: partition.id,
            purpose,
            end,
            segment,
            stage: Stage::Index,
            expected: None,
            offset_hint: None,
            time_hint: None,
            reserved: 0,
            file_generation: partition.compaction.file_generation,
            opened: Vec::new(),
            is_zero_copy,
            is_follower: false,
            file: None,
            is_read_committed: false,
            unfiltered: None,
        }
    }

    fn set_first_stage(&self, p: &PartitionLog, job: &mut Job, block: usize) {
        let Some(IndexHint { entry, time_hint }) = self.indexed_position(p, job.segment, &job.purpose) else {
            job.stage = Stage::Index;
            return;
        };
        let position = entry.map_or(0, |entry| entry.position.into());
        job.offset_hint = entry.map(|entry| job.segment + i64::from(entry.relative_offset));
        job.time_hint = time_hint;
        // A sealed segment has no index entries in memory other than the cached files.
        let index = self.cache.indexes.get(&(p.id, job.segment));
        job.is_zero_copy =
            job.is_zero_copy && index.is_some_and(|index| !zero_copy::is_index_lost(p, job.segment, index));
        job.stage = if job.is_zero_copy {
            Stage::Headers { position, len: zero_copy::FIRST_READ_BYTES, reads: 1 }
        } else {
            Stage::Data { position, len: read_len(&job.purpose, block), trusted: position == 0 }
        };
    }

    /// Looks up the start of a scan in the unwritten index entries, then in the cached index files. Returns `None` if
    /// the files must be loaded first.
    fn indexed_position(&self, p: &PartitionLog, base_offset: Offset, purpose: &Purpose) -> Option<IndexHint> {
        let segment = &p.segments[p.segment_of(base_offset)];
        let empty = SegmentIndex::default();
        let in_files = !segment.index_loaded || segment.index_written != (0, 0);
        let files = if in_files { self.cache.indexes.get(&(p.id, base_offset)) } else { Some(&empty) };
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

    fn submit(&mut self, p: &PartitionLog, job: Job, cx: &mut ReadContext<'_>) {
        // Strict FIFO order keeps large reads from starving.
        let is_first = self.waiting.is_empty();
        self.submit_as(is_first, p, job, cx);
    }

    fn submit_as(&mut self, is_first: bool, p: &PartitionLog, mut job: Job, cx: &mut ReadContext<'_>) {
        if p.compaction.is_swapping {
            return self.awaiting_swap.push(job);
        }
        let dir = p.dir();
        let segment = &p.segments[p.segment_of(job.segment)];
        let mut retained = job.file;
        let steps = match job.stage {
            Stage::Index => index_files::read_steps(&dir, segment, cx.io.ids),
            Stage::Aborted(file) => file.read_steps(p, cx.io.ids),
            Stage::Headers { position, len, .. } => {
                let mut steps = Vec::with_capacity(2);
                let file = retained.unwrap_or_else(|| cx.io.ids.file());
                if retained.is_none() {
                    let path = paths::file(&dir, job.segment, "log");
                    steps.push(Step::Open { file, path, mode: OpenMode::READ_BUFFERED });
                    retained = Some(file);
                }
                let len = len.min(segment.len.saturating_sub(position)) as usize;
                steps.push(Step::Read { file, offset: position, len });
                steps
            }
            Stage::Data { position, len, .. } => {
                let file = cx.io.ids.file();
                let block = cx.io.block as u64;
                let on_disk = on_disk_len(p, job.segment);
                // In-memory index entries may point past the file. The read is then empty and the search continues in
                // the tail.
                let offset = position.min(on_disk) / block * block;
                let end = (position + len).min(on_disk).next_multiple_of(block);
                let path = paths::file(&dir, job.segment, "log");
                let mut steps = Vec::with_capacity(4);
                steps.extend(retained.take().map(|file| Step::Close { file }));
                steps.push(Step::Open { file, path, mode: OpenMode::READ });
                steps.push(Step::Read { file, offset, len: (end - offset) as usize });
                steps.push(Step::Close { file });
                steps
            }
        };
        job.reserved = steps.iter().map(|s| if let Step::Read { len, .. } = s { *len } else { 0 }).sum();
        let fits = self.reserved_bytes == 0 || self.reserved_bytes + job.reserved <= self.limit_bytes;
        match (is_first, fits) {
            (true, true) => {}
            (true, false) => return self.waiting.push_front(job),
            (false, _) => return self.waiting.push_back(job),
        }
        self.reserved_bytes += job.reserved;
        job.file = retained;
        job.opened = opened_files(&steps);
        self.jobs.insert(cx.io.submit(StorageTask::Read, steps), job);
    }

    /// Starts deferred lookups and queued reads as far as the scan budget and the memory limit allow.
    #[inline]
    pub(super) fn poll(&mut self, partitions: &Partitions, bound: Bound<'_>, cx: &mut ReadContext<'_>) {
        while let Some((id, partition, target)) =
            self.lookups.pop_front_if(|_| self.searched_bytes < LOOKUP_BYTES_PER_ITERATION)
        {
            let p = &partitions[partition];
            report(self.start_lookup(id, p, target, bound(p), cx), id, cx.events);
        }
        while let Some(mut job) = self
            .waiting
            .pop_front_if(|job| self.reserved_bytes == 0 || self.reserved_bytes + job.reserved <= self.limit_bytes)
        {
            let p = &partitions[job.partition];
            job.refresh_bound(p, bound);
            if job.file_generation != p.compaction.file_generation {
                self.restart(p, job, cx);
            } else if is_deleted(p, job.segment) {
                self.handle_deleted_segment(p, job, cx);
            } else {
                self.submit_as(true, p, job, cx);
            }
        }
    }

    /// Restarts the jobs that waited for a compaction swap.
    pub(super) fn segments_replaced(&mut self, p: &PartitionLog, cx: &mut ReadContext<'_>) {
        let awaiting_swap = core::mem::take(&mut self.awaiting_swap);
        let (unblocked, others) = awaiting_swap.into_iter().partition(|job| job.partition == p.id);
        self.awaiting_swap = others;
        let unblocked: Vec<Job> = unblocked;
        unblocked.into_iter().for_each(|job| self.restart(p, job, cx));
    }

    /// Restarts a job whose segment may have been replaced by compaction.
    fn restart(&mut self, p: &PartitionLog, mut job: Job, cx: &mut ReadContext<'_>) {
        cx.io.close(job.file.take());
        job.unfiltered = None;
        (job.expected, job.time_hint, job.file_generation) = (None, None, p.compaction.file_generation);
        match job.purpose {
            Purpose::Fetch { from, .. } if from < p.log_start => {
                finish(&job, Err(ErrorCode::OFFSET_OUT_OF_RANGE), cx.events);
            }
            Purpose::Fetch { from, .. } => {
                job.segment = segment_for(p, from).base_offset;
                job.is_zero_copy = job.is_zero_copy && zero_copy::is_eligible(p, job.segment, job.end);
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
    fn continue_fetch(&mut self, p: &PartitionLog, mut job: Job, at: Offset, cx: &mut ReadContext<'_>) {
        let Purpose::Fetch { max_bytes, min_one_batch, .. } = job.purpose else { unreachable!("the job is a fetch") };
        if let Some(cached) = p.read_tail(at, job.end, max_bytes, min_one_batch) {
            return self.finish_from_tail(p, job, at, cached, cx);
        }
        self.set_first_stage(p, &mut job, cx.io.block);
        self.submit(p, job, cx);
    }

    /// Handles a job whose segment was deleted by retention.
    fn handle_deleted_segment(&mut self, p: &PartitionLog, mut job: Job, cx: &mut ReadContext<'_>) {
        cx.io.close(job.file.take());
        match job.purpose {
            Purpose::Fetch { .. } => finish(&job, Err(ErrorCode::OFFSET_OUT_OF_RANGE), cx.events),
            Purpose::Time { .. } | Purpose::MaxTimestamp { .. } => self.next_segment(p, job, cx),
        }
    }

    /// Releases the memory and files of a completed operation whose partition was removed.
    pub(super) fn abandoned(&mut self, op: OpId, failed: bool, cx: &mut ReadContext<'_>) {
        if let Some(abandoned) = self.abandoned.remove(&op) {
            self.reserved_bytes -= abandoned.reserved;
            let mut open: Vec<FileId> = abandoned.file.into_iter().collect();
            if failed {
                open.extend(abandoned.opened);
            }
            cx.io.close(open);
        }
    }

    /// Advances or finishes the job of a completed operation.
    pub(super) fn handle_completion(
        &mut self,
        partition: &PartitionLog,
        op: OpId,
        result: IoResult,
        bound: Bound<'_>,
        cx: &mut ReadContext<'_>,
    ) {
        let mut job = self.jobs.remove(&op).expect("the operation is in flight");
        job.refresh_bound(partition, bound);
        self.reserved_bytes -= job.reserved;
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
                if job.stage == Stage::Index {
                    if error.errno != ENOENT {
                        cx.io.log(LogLevel::Warn, format!("{error}"));
                    }
                    self.suspects.push((partition.id, job.segment));
                    Vec::new()
                } else {
                    cx.io.close(job.file.take());
                    cx.io.log(LogLevel::Error, format!("{error}"));
                    match job.stage {
                        _ if !is_data_error(&error) => {}
                        Stage::Aborted(file) => self.corrupt_aborted.push((partition.id, file.segment)),
                        _ => cx.events.corrupt.push(partition.id),
                    }
                    return finish(&job, Err(ErrorCode::KAFKA_STORAGE_ERROR), cx.events);
                }
            }
        };
        if job.stage == Stage::Index {
            // Entries written during the read are neither in its result nor in memory, so it must be repeated.
            if !self.outdated.remove(&op) {
                let index = SegmentIndex::from_files(&files, on_disk_len(partition, job.segment));
                if is_corrupt(partition, job.segment, &index) {
                    self.suspects.push((partition.id, job.segment));
                }
                self.cache.insert_index(partition.id, job.segment, index);
            }
            self.set_first_stage(partition, &mut job, cx.io.block);
            return self.submit(partition, job, cx);
        }
        let data = files.into_iter().next().unwrap_or_default();
        if let Stage::Headers { position, reads, .. } = job.stage {
            return self.handle_headers(partition, job, position, reads, &data, cx);
        }
        if let Stage::Aborted(file) = job.stage {
            return self.handle_aborted(partition, job, file, &data, cx);
        }
        match advance(partition, &mut job, &data, cx.io.block) {
            Next::At { position, len, expected } => {
                job.stage = Stage::Data { position, len, trusted: true };
                job.expected = expected;
                self.submit(partition, job, cx);
            }
            Next::Restart => {
                self.suspects.push((partition.id, job.segment));
                self.cache.remove_segment(partition.id, job.segment);
                let len = read_len(&job.purpose, cx.io.block);
                (job.expected, job.time_hint) = (None, None);
                job.stage = Stage::Data { position: 0, len, trusted: true };
                self.submit(partition, job, cx);
            }
            Next::Batches(bytes, end, next_offset) => {
                self.cache.insert_cursor((partition.id, next_offset), (job.segment, end as u64));
                let pieces = Some(bytes).into_iter().filter(|bytes| !bytes.is_empty()).collect();
                self.finish_fetch(partition, job, Fetched::Memory(pieces), next_offset, cx);
            }
            Next::Found(found) => finish(&job, Ok(Some(found)), cx.events),
            Next::Exhausted => self.next_segment(partition, job, cx),
            Next::Corrupt(message) => {
                cx.io.log(LogLevel::Error, message);
                cx.events.corrupt.push(partition.id);
                finish(&job, Err(ErrorCode::KAFKA_STORAGE_ERROR), cx.events);
            }
        }
    }

    /// Handles the batch headers read for a zero-copy fetch.
    fn handle_headers(
        &mut self,
        p: &PartitionLog,
        mut job: Job,
        position: u64,
        reads: u32,
        data: &[u8],
        cx: &mut ReadContext<'_>,
    ) {
        let Purpose::Fetch { from, max_bytes, min_one_batch } = job.purpose else {
            unreachable!("only fetches are zero-copy")
        };
        match zero_copy::scan_headers(p, job.segment, from, position, (job.expected, job.offset_hint), data) {
            HeaderScan::Found { size, .. } if size > max_bytes && !min_one_batch => {
                cx.io.close(job.file.take());
                cx.events.reads.push((job.id, Ok(Fetched::empty())));
            }
            HeaderScan::Found { position, size } => {
                let index = self.cache.indexes.get(&(p.id, job.segment));
                let len = zero_copy::len_to_send(p, job.segment, index, position, size, max_bytes);
                let file = job.file.expect("its headers were read");
                let range = FileRange { file, position, len };
                let found = SegmentRange { range, partition: p.id, segment: job.segment };
                // The offset index is not verified, so it must not narrow the search for aborted transactions.
                let end = p.segments[p.segment_of(job.segment)].next_offset;
                self.finish_fetch(p, job, Fetched::FileRange(found), end, cx);
            }
            HeaderScan::Continue { position, expected } if reads < zero_copy::HEADER_READS_MAX => {
                job.stage = Stage::Headers { position, len: zero_copy::NEXT_READ_BYTES, reads: reads + 1 };
                job.expected = Some(expected);
                self.submit(p, job, cx);
            }
            HeaderScan::Continue { .. } | HeaderScan::Inconsistent => {
                job.is_zero_copy = false;
                job.expected = None;
                self.set_first_stage(p, &mut job, cx.io.block);
                self.submit(p, job, cx);
            }
        }
    }

    /// Continues a job that reached the end of its segment's on-disk data.
    fn next_segment(&mut self, p: &PartitionLog, mut job: Job, cx: &mut ReadContext<'_>) {
        let at_ms = match job.purpose {
            Purpose::Time { at_ms } => at_ms,
            Purpose::Fetch { from, max_bytes, min_one_batch } => {
                cx.io.close(job.file.take());
                // A compacted segment may end before its offset range does, so try the next one. The rest of an
                // unsealed segment is in the tail cache.
                let is_sealed = job.segment < p.flushed.segment;
                let is_later = |s: &&Segment| is_sealed && s.base_offset > job.segment && s.len > 0;
                let Some(next) = p.segments.iter().find(is_later).map(|s| s.base_offset) else {
                    let at = from.max(job.segment);
                    let cached = p.read_tail(at, job.end, max_bytes, min_one_batch).unwrap_or_default();
                    return self.finish_from_tail(p, job, at, cached, cx);
                };
                (job.segment, job.expected, job.time_hint, job.is_zero_copy) = (next, None, None, false);
                return self.continue_fetch(p, job, from.max(next), cx);
            }
            Purpose::MaxTimestamp { best, .. } => {
                return report(self.find_max(job.id, p, best, job.segment, job.end, cx), job.id, cx.events);
            }
        };
        let in_memory_from = p.cached_from().unwrap_or(p.log_end);
        let next = (p.segments.iter())
            .find(|s| s.base_offset > job.segment && s.max_timestamp_ms >= at_ms && s.base_offset < in_memory_from);
        if let Some(next) = next.filter(|s| s.base_offset <= p.flushed.segment && s.base_offset < job.end) {
            job.segment = next.base_offset;
            job.expected = None;
            self.set_first_stage(p, &mut job, cx.io.block);
            return self.submit(p, job, cx);
        }
        let found = find_in_tail(p, at_ms, job.end, &mut self.searched_bytes);
        finish(&job, found.map_err(|_| ErrorCode::CORRUPT_MESSAGE), cx.events);
    }

    /// Takes the segments whose index files were found missing or corrupt.
    pub(super) fn take_suspects(&mut self) -> Vec<(PartitionId, Offset)> {
        core::mem::take(&mut self.suspects)
    }

    /// Invalidates the cached index of a segment, and any reads of it in flight.
    pub(super) fn index_written(&mut self, partition: PartitionId, segment: Offset) {
        self.cache.remove_index(partition, segment);
        let reading = |j: &Job| j.partition == partition && j.segment == segment && j.stage == Stage::Index;
        self.outdated.extend(self.jobs.iter().filter(|(_, j)| reading(j)).map(|(op, _)| *op));
    }

    /// Excludes a segment from zero-copy reads.
    pub(super) fn disable_zero_copy(&mut self, partition: PartitionId, segment: Offset) {
        self.zero_copy_disabled.insert((partition, segment));
    }

    /// Drops the state of a removed segment.
    pub(super) fn segment_removed(&mut self, partition: PartitionId, segment: Offset) {
        self.cache.remove_segment(partition, segment);
        self.zero_copy_disabled.remove(&(partition, segment));
    }

    /// Fails all reads of a removed or truncated partition with `error` and drops its state.
    pub(super) fn remove_partition(&mut self, partition: PartitionId, error: ErrorCode, cx: &mut ReadContext<'_>) {
        let ended: Vec<OpId> = self.jobs.iter().filter(|(_, j)| j.partition == partition).map(|(op, _)| *op).collect();
        for op in ended {
            self.outdated.remove(&op);
            if let Some(mut job) = self.jobs.remove(&op) {
                let (reserved, opened, file) = (job.reserved, core::mem::take(&mut job.opened), job.file.take());
                self.abandoned.insert(op, Abandoned { reserved, opened, file });
                finish(&job, Err(error), cx.events);
            }
        }
        let (cancelled, retained) =
            core::mem::take(&mut self.waiting).into_iter().partition(|j| j.partition == partition);
        self.waiting = retained;
        let mut cancelled: VecDeque<Job> = cancelled;
        let (awaiting_swap, others) =
            core::mem::take(&mut self.awaiting_swap).into_iter().partition(|j| j.partition == partition);
        self.awaiting_swap = others;
        let awaiting_swap: Vec<Job> = awaiting_swap;
        cancelled.extend(awaiting_swap);
        cx.io.close(cancelled.iter().filter_map(|job| job.file));
        cancelled.iter().for_each(|job| finish(job, Err(error), cx.events));
        for (id, ..) in self.lookups.iter().filter(|(_, of, _)| *of == partition) {
            cx.events.lookups.push((*id, Err(error)));
        }
        self.lookups.retain(|(_, of, _)| *of != partition);
        self.zero_copy_disabled.retain(|(p, _)| *p != partition);
        self.cache.remove_partition(partition);
    }

    /// Whether nothing is being read.
    pub(super) fn is_idle(&self) -> bool {
        self.lookups.is_empty()
            && self.jobs.is_empty()
            && self.abandoned.is_empty()
            && self.waiting.is_empty()
            && self.awaiting_swap.is_empty()
    }
}

/// Reports the result of a lookup, or the failure of any job.
fn finish(job: &Job, found: Result<Option<FoundOffset>, ErrorCode>, events: &mut LogEvents) {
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

fn read_len(purpose: &Purpose, block: usize) -> u64 {
    let wanted = match *purpose {
        Purpose::Fetch { max_bytes, .. } => (max_bytes as u64).clamp(READ_BYTES_MIN, READ_BYTES_MAX),
        Purpose::Time { .. } => READ_BYTES_MIN,
        Purpose::MaxTimestamp { .. } => READ_BYTES_MAX,
    };
    wanted + block as u64
}

/// Returns the first non-empty segment that ends after `from`, skipping gaps and segments emptied by compaction.
pub(super) fn segment_for(p: &PartitionLog, from: Offset) -> &Segment {
    let at = p.segment_of(from);
    let found = p.segments.range(at..).find(|s| s.next_offset > from && s.len > 0);
    found.unwrap_or(&p.segments[at])
}

/// Whether the partition no longer has the segment that begins at `base_offset`.
fn is_deleted(p: &PartitionLog, base_offset: Offset) -> bool {
    p.segments[p.segment_of(base_offset)].base_offset != base_offset
}

/// Bytes of whole batches that the file of a segment holds.
pub(super) fn on_disk_len(p: &PartitionLog, base_offset: Offset) -> u64 {
    if base_offset == p.flushed.segment { p.flushed.offset_position } else { p.segments[p.segment_of(base_offset)].len }
}
