//! Measures a consumer's lag as a time: the age of the next record that it will receive, or zero if there is none.
//!
//! The leader reads its log from the consumer's position, or from the log start if that is later. It skips the gaps and empty
//! batches of compaction, markers, and aborted transactions. Records beyond the last stable offset count, because they wait
//! for the consumer as well.
//!
//! Invariants:
//! - Every call gets its response within `TIMEOUT`. A call that expires at its sender would close the link to this broker.
//! - Queues, reads in flight, remembered progress and the work of a poll are bounded.
//! - Reads from the object store do not delay the searches of local logs.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use corelog_base::io::Action;
use corelog_base::types::{Instant, LeaderEpoch, Micros, Now, Offset};
use corelog_storage::{AbortedTransaction, Fetched, PartitionId, Read, ReadId, ReadOwner, ReadRequest};
use corelog_wire::compression::Compression;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::limits::LIGHT_BATCH_BYTES_MAX;
use corelog_wire::record_batch::{self, RecordBatch, find_offset_by_timestamp};

use crate::interface::Partitions;
use crate::rpc::{CallOutput, CallTicket, PartitionRpc};

const TIMEOUT: Micros = Micros::from_secs(2);
/// Limit on the waiting searches of each tier.
const QUEUED_MAX: usize = 16_384;
/// Limit on the reads in flight of each tier.
const READS_MAX: usize = 4;
/// The size of a search's first read. Each further one is twice as large, up to [`BYTES_PER_POLL`].
const FIRST_READ_BYTES: usize = 4 << 10;
const BYTES_PER_POLL: usize = 256 << 10;
/// Limit on each of the two generations of [`History`].
const REMEMBERED_MAX: usize = 8_192;

/// The start of a search. Committed records do not change within a leader epoch, except by compaction and retention.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Origin {
    log: PartitionId,
    epoch: LeaderEpoch,
    offset: Offset,
}

/// The state of a search.
#[derive(Clone, Copy, Debug)]
struct Progress {
    /// A consumer receives no record from the origin up to this offset.
    next: Offset,
    /// The timestamp of the record at `next` in Unix milliseconds, once that is found.
    timestamp_ms: Option<i64>,
}

/// The progress of recent searches that needed a disk. A consumer that has stopped thus causes no further reads, and a search
/// that has timed out is continued by the next.
#[derive(Debug, Default)]
struct History {
    newer: BTreeMap<Origin, Progress>,
    older: BTreeMap<Origin, Progress>,
}

impl History {
    fn get(&mut self, origin: Origin) -> Option<Progress> {
        let progress = self.newer.get(&origin).copied().or_else(|| self.older.remove(&origin))?;
        self.insert(origin, progress);
        Some(progress)
    }

    fn insert(&mut self, origin: Origin, progress: Progress) {
        self.newer.insert(origin, progress);
        if self.newer.len() == REMEMBERED_MAX {
            self.older = core::mem::take(&mut self.newer);
        }
    }
}

#[derive(Debug)]
struct Search {
    origin: Origin,
    progress: Progress,
    read_bytes: usize,
    /// The bound of the latest read.
    read_end: Offset,
    /// Whether that read was below the last stable offset, so that its records can no longer be aborted.
    is_stable: bool,
    /// `None` once the call has its response.
    ticket: Option<CallTicket>,
    deadline: Instant,
}

impl Search {
    fn respond(&mut self, calls: &mut PartitionRpc, lag_ms: Result<i64, ErrorCode>) {
        let Some(ticket) = self.ticket.take() else { return };
        match lag_ms {
            Ok(lag_ms) => calls.respond_with(ticket, CallOutput::TimeLag(lag_ms)),
            Err(code) => calls.respond(ticket, code),
        }
    }

    /// Returns the lag in milliseconds, or `None` if the log must be read.
    fn result(&mut self, now: Now, partitions: &Partitions<'_>) -> Option<Result<i64, ErrorCode>> {
        let Origin { log, epoch, .. } = self.origin;
        let is_leader = partitions.exists(log) && partitions.is_leader(log) && !partitions.is_stopping();
        if !is_leader || partitions.replica(log).leader_epoch() != epoch {
            return Some(Err(ErrorCode::NOT_LEADER_OR_FOLLOWER));
        }

        let replica = partitions.replica(log);
        let offsets = replica.offsets();
        if self.progress.next < offsets.log_start {
            self.progress = Progress { next: offsets.log_start, timestamp_ms: None };
        }
        match self.progress.timestamp_ms {
            Some(..0) => Some(Err(ErrorCode::INVALID_TIMESTAMP)),
            // The producer's clock may be ahead.
            Some(timestamp_ms) => Some(Ok(now.wall_ms.saturating_sub(timestamp_ms).max(0))),
            None if self.progress.next < offsets.high_watermark => None,
            None if replica.is_high_watermark_stale() => Some(Err(ErrorCode::OFFSET_NOT_AVAILABLE)),
            None => Some(Ok(0)),
        }
    }

    fn read(&mut self, partitions: &mut Partitions<'_>, actions: &mut Vec<Action>) -> (Read, Vec<AbortedTransaction>) {
        let log = self.origin.log;
        let replica = partitions.replica(log);
        self.is_stable = self.progress.next < replica.last_stable_offset();
        self.read_end = replica.readable_end(self.is_stable);

        let request = ReadRequest {
            from: self.progress.next,
            end: self.read_end,
            max_bytes: self.read_bytes,
            min_one_batch: true,
            zero_copy: false,
            owner: ReadOwner::TimeLag,
            pool: None,
        };
        self.read_bytes = (2 * self.read_bytes).min(BYTES_PER_POLL);
        if self.is_stable {
            partitions.read_committed(log, request, actions)
        } else {
            (partitions.read(log, request, actions), Vec::new())
        }
    }

    /// Advances through the result of [`Self::read`]. Returns the work done, as a number of bytes.
    fn scan(&mut self, fetched: &Fetched) -> Result<usize, ErrorCode> {
        let bytes = fetched.slices().concat();
        if bytes.is_empty() {
            // Compaction has left no batch in the range.
            self.progress.next = self.read_end;
        }

        let mut work = bytes.len();
        for batch in record_batch::batches(&bytes) {
            let batch = batch.map_err(|_| ErrorCode::CORRUPT_MESSAGE)?;
            if is_delivered(&batch, fetched.aborted()) {
                // The size of a compressed batch does not tell the time that it takes.
                if batch.attributes().compression() != Some(Compression::None) {
                    work += BYTES_PER_POLL;
                }
                if let Some((offset, timestamp_ms)) = first_record(&batch, self.progress.next)? {
                    self.progress = Progress { next: Offset(offset), timestamp_ms: Some(timestamp_ms) };
                    break;
                }
            }
            self.progress.next = self.progress.next.max(Offset(batch.next_offset()));
        }
        Ok(work)
    }
}

/// Returns whether a `read_committed` consumer receives records of `batch`.
fn is_delivered(batch: &RecordBatch<'_>, aborted: &[AbortedTransaction]) -> bool {
    let contains_batch = |it: &AbortedTransaction| {
        it.producer_id == batch.producer_id() && (it.first_offset.0..=it.last_offset.0).contains(&batch.base_offset())
    };
    let attributes = batch.attributes();
    if batch.record_count() == 0 || attributes.is_control() {
        return false;
    }
    !attributes.is_transactional() || !aborted.iter().any(contains_batch)
}

/// Returns the offset and timestamp of the first record at or after `from`. In a batch that is too large for the event loop to
/// decode, every record counts as having the largest timestamp.
fn first_record(batch: &RecordBatch<'_>, from: Offset) -> Result<Option<(i64, i64)>, ErrorCode> {
    if !batch.may_be_light() {
        return Ok(Some((from.0.max(batch.base_offset()), batch.max_timestamp())));
    }
    find_offset_by_timestamp(batch, i64::MIN, from.0, LIGHT_BATCH_BYTES_MAX).map_err(|_| ErrorCode::CORRUPT_MESSAGE)
}

/// The searches that begin in local logs, or those that begin in the object store.
#[derive(Debug, Default)]
struct Tier {
    /// Ordered by deadline.
    queue: VecDeque<Search>,
    reads: BTreeMap<ReadId, Search>,
}

impl Tier {
    fn expire(&mut self, now: Instant, calls: &mut PartitionRpc) {
        while let Some(mut search) = self.queue.pop_front_if(|search| search.deadline <= now) {
            search.respond(calls, Err(ErrorCode::REQUEST_TIMED_OUT));
        }
        for search in self.reads.values_mut().filter(|search| search.deadline <= now) {
            search.respond(calls, Err(ErrorCode::REQUEST_TIMED_OUT));
        }
    }

    fn advance(
        &mut self,
        now: Now,
        partitions: &mut Partitions<'_>,
        calls: &mut PartitionRpc,
        actions: &mut Vec<Action>,
    ) {
        let mut work = 0;
        while work < BYTES_PER_POLL
            && self.reads.len() < READS_MAX
            && let Some(mut search) = self.queue.pop_front()
        {
            if let Some(result) = search.result(now, partitions) {
                search.respond(calls, result);
                continue;
            }

            let scanned = match search.read(partitions, actions) {
                (Read::Records { segments, .. }, aborted) => {
                    search.scan(&Fetched::Memory(segments).with_aborted(aborted))
                }
                (Read::Pending(read), _) => {
                    self.reads.insert(read, search);
                    continue;
                }
                (Read::OutOfRange, _) => Err(ErrorCode::OFFSET_OUT_OF_RANGE),
                (Read::Failed(code), _) => Err(code),
            };
            work += scanned.unwrap_or(0).max(FIRST_READ_BYTES);
            match scanned {
                Ok(_) => self.queue.push_front(search),
                Err(code) => search.respond(calls, Err(code)),
            }
        }
    }

    fn next_deadline(&self) -> Option<Instant> {
        if !self.queue.is_empty() && self.reads.len() < READS_MAX {
            return Some(Instant::ZERO);
        }
        let waiting = self.reads.values().chain(self.queue.front()).filter(|search| search.ticket.is_some());
        waiting.map(|search| search.deadline).min()
    }
}

/// Serves [`crate::rpc::Call::TimeLag`] for the partitions that a shard leads.
#[derive(Debug, Default)]
pub struct TimeLags {
    local: Tier,
    remote: Tier,
    history: History,
    deadline: Option<Instant>,
}

impl TimeLags {
    /// Responds to a call for a consumer at `offset`, or queues its search.
    pub fn handle_call(
        &mut self,
        now: Now,
        partitions: &Partitions<'_>,
        calls: &mut PartitionRpc,
        ticket: CallTicket,
        log: PartitionId,
        offset: Offset,
    ) {
        let replica = partitions.replica(log);
        let origin = Origin { log, epoch: replica.leader_epoch(), offset };
        let mut progress = self.history.get(origin).unwrap_or(Progress { next: offset, timestamp_ms: None });
        if replica.config().cleanup_policy.compact {
            // The record may have been removed since.
            progress.timestamp_ms = None;
        }

        let mut search = Search {
            origin,
            progress,
            read_bytes: FIRST_READ_BYTES,
            read_end: offset,
            is_stable: false,
            ticket: Some(ticket),
            deadline: now.monotonic + TIMEOUT,
        };
        if let Some(result) = search.result(now, partitions) {
            return search.respond(calls, result);
        }

        let tier = if search.progress.next < replica.local_log_start() { &mut self.remote } else { &mut self.local };
        if tier.queue.len() >= QUEUED_MAX {
            return search.respond(calls, Err(ErrorCode::REQUEST_TIMED_OUT));
        }
        tier.queue.push_back(search);
        self.deadline = Some(Instant::ZERO);
    }

    /// Handles a finished read of [`ReadOwner::TimeLag`].
    pub fn handle_read(&mut self, calls: &mut PartitionRpc, read: ReadId, result: &Result<Fetched, ErrorCode>) {
        let tier = if self.local.reads.contains_key(&read) { &mut self.local } else { &mut self.remote };
        let mut search = tier.reads.remove(&read).expect("every read has one result");
        self.deadline = Some(Instant::ZERO);

        match result.as_ref().map_err(|code| *code).and_then(|fetched| search.scan(fetched)) {
            // If retention has deleted the records meanwhile, the search continues at the new log start.
            Ok(_) | Err(ErrorCode::OFFSET_OUT_OF_RANGE) => {}
            Err(code) => return search.respond(calls, Err(code)),
        }
        if search.is_stable {
            self.history.insert(search.origin, search.progress);
        }

        // It goes ahead of the searches that have yet to start, so that their reads do not delay its response.
        let position = tier.queue.partition_point(|other| other.deadline < search.deadline);
        tier.queue.insert(position, search);
    }

    /// Advances the searches, and fails those whose time is over.
    pub fn poll(
        &mut self,
        now: Now,
        partitions: &mut Partitions<'_>,
        calls: &mut PartitionRpc,
        actions: &mut Vec<Action>,
    ) {
        for tier in [&mut self.local, &mut self.remote] {
            tier.expire(now.monotonic, calls);
            tier.advance(now, partitions, calls, actions);
        }
        self.deadline = Instant::earliest([self.local.next_deadline(), self.remote.next_deadline()]);
    }

    /// Returns the time by which [`Self::poll`] must be called.
    #[inline]
    pub fn next_deadline(&self) -> Option<Instant> {
        self.deadline
    }
}
