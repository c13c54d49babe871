//! Truncating, resetting, assigning and dropping a replica's log (KIP-101).
//!
//! All four journal one entry with the partition's complete new state, which supersedes its earlier entries. Retained
//! batches are therefore sealed in segments first. The log continues in a new segment, so no flushed block is rewritten.
//!
//! Invariants:
//! - During a job, the partition has no appends, reads or new log start offsets, and its compaction is aborted.
//! - Nothing is discarded before the entry is durable. A journaled job is always completed, if necessary by recovery.
//! - No checkpoint starts between the entry and the end of the job, so a checkpoint covers exactly the entries that
//!   were durable when it started.

pub mod files;
mod prefix;

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use corelog_base::io::{FileId, IoResult, LogLevel, OpId, Step, StorageTask, is_transient};
use corelog_base::types::{Instant, Micros, Now, Offset};
use prefix::Prefix;

use crate::checkpoint::PartitionCheckpoint;
use crate::compaction::Compactor;
use crate::job_slots::JobSlots;
use crate::journal::{EntryKind, Journal, NewEntry};
use crate::log::aborted::AbortedFile;
use crate::log::index_files;
use crate::log::partition_log::PartitionLog;
use crate::partitions::Partitions;
use crate::producer_limit::ProducerLimit;
use crate::removal::Removals;
use crate::submit::{Io, opened_files};
use crate::tail_cache::TailCache;
use crate::writeback::WriteBack;
use crate::{AckPoint, Durability, LogEvents, PartitionId, StorageError, TruncateError};

/// Operations in flight at once.
const IN_FLIGHT_MAX: usize = 8;
/// Retry delay after a transient error such as a full disk.
const RETRY_DELAY: Micros = Micros::from_secs(1);

/// The requested change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Truncate(Offset),
    Reset(Offset),
    Create { assigned_at: u64 },
    Drop,
}

#[derive(Clone, Copy)]
enum Stage {
    /// Waiting for the partition's other tasks.
    Draining,
    /// Waiting for write-back to seal the segment with this base offset.
    Sealing(Offset),
    /// Reading segments until the prefix is complete.
    Scanning,
    /// Reading the transaction index of the segment being cut.
    LoadingAborted,
    /// Reading the index files of the segment being cut.
    LoadingIndex,
    /// Waiting for journal space and the directory lock.
    Ready,
    /// The directory is locked. The files are changed once this commit sequence is durable.
    Journaled(u64),
}

struct Job {
    id: PartitionId,
    change: Change,
    stage: Stage,
    /// The retained batches; `None` if the log is emptied.
    prefix: Option<Prefix>,
    /// The journaled state.
    state: Option<PartitionCheckpoint>,
    /// Whether the partition had a directory when the state was journaled.
    owns_dir: bool,
}

/// The parts of the store that truncation borrows.
pub(crate) struct TruncationContext<'a> {
    pub(crate) io: Io<'a>,
    pub(crate) partitions: &'a mut Partitions,
    pub(crate) journal: &'a mut Journal,
    pub(crate) tails: &'a mut TailCache,
    pub(crate) slots: &'a JobSlots,
    pub(crate) removals: &'a mut Removals,
    pub(crate) write_back: &'a mut WriteBack,
    pub(crate) producer_limit: &'a mut ProducerLimit,
    pub(crate) compactor: &'a Compactor,
    pub(crate) events: &'a mut LogEvents,
}

/// The unfinished jobs of a shard, at most one per partition.
#[derive(Default)]
pub(crate) struct Truncations {
    waiting: Vec<Job>,
    in_flight: BTreeMap<OpId, (Job, Vec<FileId>)>,
    /// Number of jobs in [`Stage::Journaled`].
    journaled: usize,
    pub(crate) retry_at: Option<Instant>,
    /// Dropped partitions, which the store must remove before the next checkpoint.
    pub(crate) dropped: Vec<PartitionId>,
}

impl Truncations {
    pub(crate) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.in_flight.is_empty() && self.dropped.is_empty()
    }

    pub(crate) fn blocks_checkpoint(&self) -> bool {
        self.journaled > 0
    }

    pub(crate) fn add(&mut self, log: &mut PartitionLog, change: Change) {
        log.is_truncating = true;
        self.waiting.push(Job {
            id: log.id,
            change,
            stage: Stage::Draining,
            prefix: None,
            state: None,
            owns_dir: false,
        });
    }

    pub(crate) fn poll(&mut self, now: Now, cx: &mut TruncationContext<'_>) {
        if self.retry_at.is_some_and(|at| at > now.monotonic) {
            return;
        }
        self.retry_at = None;
        for mut job in core::mem::take(&mut self.waiting) {
            match self.advance(now, &mut job, cx) {
                Ok(None) => self.waiting.push(job),
                Ok(Some(steps)) if steps.is_empty() => self.finish(job, Ok(()), cx),
                Ok(Some(steps)) => {
                    let opened = opened_files(&steps);
                    self.in_flight.insert(cx.io.submit(StorageTask::Truncation, steps), (job, opened));
                }
                Err(error) => self.finish(job, Err(error), cx),
            }
        }
    }

    /// Returns the job's next operation (empty if it is complete), or `None` if it must wait.
    fn advance(
        &mut self,
        now: Now,
        job: &mut Job,
        cx: &mut TruncationContext<'_>,
    ) -> Result<Option<Vec<Step>>, TruncateError> {
        let log = cx.partitions.get_mut(job.id).ok_or(TruncateError::Cancelled)?;
        if cx.slots.is_stopping && job.state.is_none() {
            return Err(TruncateError::Cancelled);
        }
        let may_submit = self.in_flight.len() < IN_FLIGHT_MAX;
        loop {
            job.stage = match (job.stage, &job.prefix) {
                (Stage::Draining, _) => {
                    let has_removals = log.log_start_pending.is_some() || cx.removals.files.pending_count(log.id) > 0;
                    if log.busy || has_removals || cx.compactor.is_compacting(log.id) {
                        return Ok(None);
                    }
                    match job.change {
                        // Retention has deleted everything before a gap that contains the offset.
                        Change::Truncate(offset) if offset < log.segments[0].base_offset => Stage::Ready,
                        Change::Truncate(offset) => {
                            let segment = job.prefix.insert(Prefix::new(log, offset)).segment.base_offset;
                            if segment == log.active().base_offset {
                                log.roll(now.wall_ms);
                                cx.tails.dirty_bytes += log.tail.segment_memory();
                                cx.tails.closed_chunks.push(log.id, 1);
                            }
                            cx.write_back.track(cx.journal.newest_ordinal().unwrap_or(0), log.id);
                            Stage::Sealing(segment)
                        }
                        Change::Reset(_) | Change::Create { .. } | Change::Drop => Stage::Ready,
                    }
                }
                (Stage::Sealing(segment), _) if log.flushed.segment > segment => Stage::Scanning,
                (Stage::Sealing(_), _) if cx.write_back.is_out_of_space() => return Err(TruncateError::DiskFull),
                (Stage::Sealing(_), _) => {
                    if log.tail.batches().back().is_some_and(|last| last.sequence > cx.journal.durable_sequence()) {
                        cx.journal.request_sync(cx.io.ids, cx.io.actions);
                    } else {
                        cx.write_back.request_pass_if_idle();
                    }
                    return Ok(None);
                }
                (Stage::Scanning | Stage::LoadingAborted | Stage::LoadingIndex, _) if !may_submit => return Ok(None),
                (Stage::Scanning | Stage::LoadingAborted | Stage::LoadingIndex, None) => Stage::Ready,
                (Stage::Scanning, Some(prefix)) => match prefix.next_read(log, &mut cx.io) {
                    Some(steps) => return Ok(Some(steps)),
                    None => Stage::LoadingAborted,
                },
                (Stage::LoadingAborted, Some(prefix)) => {
                    let file = AbortedFile::of(log, log.segment_of(prefix.segment.base_offset));
                    if file.summary.count > 0 {
                        return Ok(Some(file.read_steps(log, cx.io.ids)));
                    }
                    Stage::LoadingIndex
                }
                (Stage::LoadingIndex, Some(prefix)) => {
                    let segment = &log.segments[log.segment_of(prefix.segment.base_offset)];
                    return Ok(Some(index_files::read_steps(&log.dir(), segment, cx.io.ids)));
                }
                (Stage::Ready, _) => {
                    // Do not starve a pending checkpoint, unless it may need the space that this job frees.
                    if log.busy || cx.write_back.is_before_checkpoint() && !cx.write_back.is_out_of_space() {
                        return Ok(None);
                    }
                    let (kind, state) = job.new_state(log, cx.io.block);
                    let payload = state.encode();
                    if payload.len() > cx.journal.geometry().payload_max() / 2 {
                        // Rather than forget a producer that may retry, fail: the replica is then copied again.
                        let (before, window) = (log.producers.len(), cx.producer_limit.retry_window);
                        log.remove_producers(|producer| producer.idle_since(now.monotonic, window).is_some());
                        if log.producers.len() == before {
                            return Err(TruncateError::StateTooLarge);
                        }
                        continue;
                    }
                    if !cx.journal.has_reserve(payload.len()) {
                        return Ok(None);
                    }
                    let entry = NewEntry {
                        kind,
                        level: Durability::Fsync,
                        topic_id: log.topic_id.0,
                        partition: log.index,
                        leader_epoch: log.leader_epoch,
                        base_offset: state.flushed_offset,
                        last_offset: Offset(state.assigned_at as i64),
                        segment_base_offset: state.flushed_segment,
                        payload_crc: crc32c::crc32c(&payload),
                    };
                    (log.busy, job.state, job.owns_dir) = (true, Some(state), log.may_have_files());
                    self.journaled += 1;
                    Stage::Journaled(cx.journal.append(entry, &[&payload]).sequence)
                }
                (Stage::Journaled(sequence), prefix) => {
                    let state = job.state.as_ref().filter(|_| may_submit && sequence <= cx.journal.durable_sequence());
                    return Ok(state.map(|state| files::steps(log, state, prefix.as_ref(), &mut cx.io)));
                }
            };
        }
    }

    pub(crate) fn handle_completion(
        &mut self,
        now: Now,
        op: OpId,
        result: IoResult,
        cx: &mut TruncationContext<'_>,
    ) -> Result<(), StorageError> {
        let (mut job, opened) = self.in_flight.remove(&op).expect("the operation is in flight");
        if result.is_err() {
            cx.io.close(opened);
        }
        let mut outcome = None;
        match (job.stage, result, cx.partitions.get(job.id).zip(job.prefix.as_mut())) {
            (_, Err(error), _) if is_transient(&error) => {
                cx.io.log(LogLevel::Error, format!("{error}; retrying the truncation"));
                self.retry_at = Some(now.monotonic + RETRY_DELAY);
            }
            (Stage::Journaled(_), Err(error), _) => return Err(StorageError::Io(error)),
            (Stage::Journaled(_), Ok(_), _) => outcome = Some(Ok(())),
            (_, _, None) => outcome = Some(Err(TruncateError::Cancelled)),
            (Stage::LoadingAborted, result, Some((log, prefix))) => {
                outcome = prefix.load_aborted(log, &result.unwrap_or_default().concat()).err().map(Err);
                job.stage = Stage::LoadingIndex;
            }
            (Stage::LoadingIndex, result, Some((_, prefix))) => {
                prefix.load_index(&result.unwrap_or_default());
                job.stage = Stage::Ready;
            }
            (_, result, Some((log, prefix))) => {
                let data = result.unwrap_or_default().pop().unwrap_or_default();
                outcome = prefix.handle_read(log, &data, cx.io.block).err().map(Err);
            }
        }
        match outcome {
            Some(outcome) => self.finish(job, outcome, cx),
            None => self.waiting.push(job),
        }
        Ok(())
    }

    /// Installs the journaled state, if there is one, and reports the outcome.
    fn finish(&mut self, job: Job, outcome: Result<(), TruncateError>, cx: &mut TruncationContext<'_>) {
        if job.state.is_some() {
            self.journaled -= 1;
            if !job.owns_dir {
                // If the topic was deleted meanwhile, a directory of that name belongs to another topic.
                cx.removals.dirs.cancel(job.id);
            }
            JobSlots::unlock(job.id, cx.partitions, cx.removals);
        }
        let Some(log) = cx.partitions.get_mut(job.id) else {
            return cx.events.truncated.push((job.id, Err(TruncateError::Cancelled)));
        };
        log.is_truncating = false;
        if let Err(TruncateError::Unreadable(..)) = outcome {
            cx.events.corrupt.push(job.id);
        }
        if let Some(state) = job.state {
            cx.tails.memory -= log.tail.memory();
            cx.tails.dirty_bytes -= log.dirty_bytes();
            cx.tails.set_dirty(log, false);
            log.tail.drop_before(Offset::MAX, &mut cx.tails.pool);
            let (has_dir, file_generation) = (log.has_dir, log.compaction.file_generation);
            state.restore(log);
            (log.has_dir, log.compaction.file_generation) = (has_dir, file_generation + 1);
            log.durable_at = AckPoint::NOW;
            cx.producer_limit.request_scan();
            if job.change == Change::Drop {
                log.is_truncating = true;
                self.dropped.push(job.id);
            }
        }
        cx.events.truncated.push((job.id, outcome.map(|()| log.log_end)));
    }
}

impl Job {
    fn new_state(&self, log: &PartitionLog, block: usize) -> (EntryKind, PartitionCheckpoint) {
        let (kind, offset, assigned_at) = match self.change {
            Change::Truncate(offset) => (EntryKind::Truncate, offset, log.assigned_at),
            Change::Reset(offset) => (EntryKind::Reset, offset, log.assigned_at),
            Change::Create { assigned_at } => (EntryKind::Create, Offset(0), assigned_at),
            Change::Drop => (EntryKind::Drop, Offset(0), 0),
        };
        let mut new = log.empty_at(self.prefix.as_ref().map_or(offset, |prefix| prefix.end), block);
        new.assigned_at = assigned_at;
        new.has_dir = log.has_dir && self.change != Change::Drop;
        new.compaction.cleanings = log.compaction.cleanings;
        if let Some(prefix) = &self.prefix {
            prefix.copy(log, &mut new);
        }
        (kind, PartitionCheckpoint::capture(&new))
    }
}
