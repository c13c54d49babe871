//! Truncating, resetting, assigning and dropping a replica's log (KIP-101).
//!
//! All four journal one entry with the partition's complete new state, which supersedes its earlier entries. Retained
//! batches are therefore flushed and sealed first, but may stay in the backlog.
//! The log continues in a new segment, so no flushed block is rewritten.
//!
//! The two halves of a handover are jobs too. A release ends before that entry, and a takeover is a
//! truncation that discards nothing. So is a rebuild, which only replaces the state of producers and transactions.
//!
//! Invariants:
//! - During a job, the partition has no appends, reads or new log start offsets, and its compaction is aborted.
//! - Nothing is discarded before the entry is durable. A journaled job is always completed, if necessary by recovery.
//! - No checkpoint starts between the entry and the end of the job, so a checkpoint covers exactly the entries that
//!   were durable when it started.

pub mod files;
mod prefix;
mod rebuild;

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use corelog_base::io::{FileId, IoResult, LogLevel, OpId, Step, StorageTask, is_transient};
use corelog_base::types::{Instant, Micros, Now, Offset};
use prefix::{Prefix, Source};
use rebuild::Rebuild;

use crate::backlog::read::{Round, RunningRound};
use crate::checkpoint::PartitionCheckpoint;
use crate::compaction::Compactor;
use crate::drain::is_drained;
use crate::job_slots::{JobSlots, unlock};
use crate::journal::{EntryKind, Journal, NewEntry};
use crate::log::aborted_search::AbortedFile;
use crate::log::backlog::files_of;
use crate::log::directory_lock::{Holder, LockToken};
use crate::log::index_files;
use crate::log::partition_log::PartitionLog;
use crate::log::producer_state::ProducerState;
use crate::log_table::LogTable;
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
    Release { identity: u64 },
    TakeOver,
    Rebuild,
}

#[derive(Clone, Copy)]
enum TruncationStage {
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

/// The result of advancing a job.
enum Progress {
    /// The job continues in this stage at once.
    Next(TruncationStage),
    /// The job waits for a later poll.
    Wait,
    /// The job needs this operation.
    Submit(Vec<Step>),
    /// The change is journaled, and no file needs to change.
    Complete,
}

/// The change of one partition.
struct TruncationJob {
    id: PartitionId,
    change: Change,
    stage: TruncationStage,
    /// Held for the whole job.
    lock: LockToken,
    /// Held once the state is journaled.
    commit_lock: Option<LockToken>,
    /// The retained batches; `None` if the log is emptied.
    prefix: Option<Prefix>,
    /// The scan of a [`Change::Rebuild`].
    rebuild: Option<Rebuild>,
    /// Held during each of its operations, since it writes files.
    rebuild_lock: Option<LockToken>,
    /// The read from the backlog that the prefix waits for.
    round: Option<RunningRound>,
    /// The producers with which an emptied log begins.
    producers: ProducerState,
    /// The state that a takeover has yet to journal.
    arrived: Option<PartitionCheckpoint>,
    /// The journaled state.
    state: Option<PartitionCheckpoint>,
    /// Whether the partition had a directory when the state was journaled.
    owns_dir: bool,
}

/// The parts of the store that truncation borrows.
pub(crate) struct TruncationContext<'a> {
    pub(crate) io: Io<'a>,
    pub(crate) partitions: &'a mut LogTable,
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
    waiting: Vec<TruncationJob>,
    in_flight: BTreeMap<OpId, (TruncationJob, Vec<FileId>)>,
    /// Number of jobs that have a round.
    rounds: usize,
    /// Number of jobs in [`TruncationStage::Journaled`].
    journaled: usize,
    pub(crate) retry_at: Option<Instant>,
    /// Dropped partitions, which the store must remove before the next checkpoint.
    pub(crate) dropped: Vec<PartitionId>,
    /// Released partitions, which it must remove at once, without their files.
    pub(crate) released: Vec<PartitionId>,
}

impl Truncations {
    pub(crate) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.in_flight.is_empty() && self.dropped.is_empty()
    }

    pub(crate) fn blocks_checkpoint(&self) -> bool {
        self.journaled > 0
    }

    pub(crate) fn add(&mut self, log: &mut PartitionLog, change: Change) {
        self.waiting.push(TruncationJob {
            id: log.id(),
            change,
            stage: TruncationStage::Draining,
            lock: log.lock.acquire(Holder::Truncation),
            commit_lock: None,
            prefix: None,
            rebuild: None,
            rebuild_lock: None,
            round: None,
            producers: ProducerState::default(),
            arrived: None,
            state: None,
            owns_dir: false,
        });
    }

    /// Sets the producers with which the reset that was just added leaves the log.
    pub(crate) fn set_producers(&mut self, id: PartitionId, producers: ProducerState) {
        let job = self.waiting.last_mut().filter(|job| job.id == id).expect("the reset was just added");
        job.producers = producers;
    }

    /// Starts giving an empty log the `state` that another shard has released.
    pub(crate) fn take_over(&mut self, log: &mut PartitionLog, state: PartitionCheckpoint) {
        self.add(log, Change::TakeOver);
        self.waiting.last_mut().expect("a job was just added").arrived = Some(state);
    }

    pub(crate) fn poll(&mut self, now: Now, cx: &mut TruncationContext<'_>) {
        if self.retry_at.is_some_and(|at| at > now.monotonic) {
            return;
        }
        self.retry_at = None;

        for mut job in core::mem::take(&mut self.waiting) {
            loop {
                match self.step(now, &mut job, cx) {
                    Ok(Progress::Next(stage)) => {
                        job.stage = stage;
                        continue;
                    }
                    Ok(Progress::Wait) => self.waiting.push(job),
                    Ok(Progress::Submit(steps)) => {
                        let opened = opened_files(&steps);
                        self.in_flight.insert(cx.io.submit(StorageTask::Truncation, steps), (job, opened));
                    }
                    Ok(Progress::Complete) => self.finish(job, Ok(()), cx),
                    Err(error) => self.finish(job, Err(error), cx),
                }
                break;
            }
        }
    }

    /// Does the work of the job's current stage.
    fn step(
        &mut self,
        now: Now,
        job: &mut TruncationJob,
        cx: &mut TruncationContext<'_>,
    ) -> Result<Progress, TruncateError> {
        // Even a cancelled job waits for its reads.
        if job.round.as_mut().is_some_and(|round| !round.poll(cx.journal, &mut cx.io)) {
            return Ok(Progress::Wait);
        }
        let read = job.round.take().map(|round| round.finish().pop().flatten().unwrap_or_default());
        self.rounds -= usize::from(read.is_some());

        let log = cx.partitions.get(job.id).ok_or(TruncateError::Cancelled)?;
        if cx.slots.is_stopping && job.state.is_none() {
            return Err(TruncateError::Cancelled);
        }

        if let (Some(data), Some(prefix)) = (read, &mut job.prefix) {
            if let Some(error) = data.error {
                cx.io.log(LogLevel::Error, format!("{error}; retrying the truncation"));
                self.retry_at = Some(now.monotonic + RETRY_DELAY);
                return Ok(Progress::Wait);
            }
            prefix.handle_backlog_read(log, &data, cx.io.block)?;
        }

        let may_submit = self.in_flight.len() + self.rounds < IN_FLIGHT_MAX;
        Ok(match (job.stage, &mut job.prefix) {
            (TruncationStage::Draining, _) => job.drain(now, cx),
            (TruncationStage::Sealing(segment), _) if log.flushed.segment > segment => {
                Progress::Next(TruncationStage::Scanning)
            }
            (TruncationStage::Sealing(_), _) if cx.write_back.is_out_of_space() => return Err(TruncateError::DiskFull),
            (TruncationStage::Sealing(_), _) => {
                // Write-back takes only batches that are durable in the journal.
                if log.tail.batches().back().is_some_and(|last| last.sequence > cx.journal.durable_sequence()) {
                    cx.journal.request_sync(cx.io.ids, cx.io.actions);
                } else {
                    cx.write_back.request_pass_if_idle();
                }
                Progress::Wait
            }
            (TruncationStage::Scanning | TruncationStage::LoadingAborted | TruncationStage::LoadingIndex, _)
                if !may_submit =>
            {
                Progress::Wait
            }
            (TruncationStage::Scanning, None) if job.change == Change::Rebuild => job.advance_rebuild(cx)?,
            (TruncationStage::Scanning | TruncationStage::LoadingAborted | TruncationStage::LoadingIndex, None) => {
                Progress::Next(TruncationStage::Ready)
            }
            (TruncationStage::Scanning, Some(prefix)) => match prefix.next_read(log, &mut cx.io) {
                Some(Source::File(steps)) => Progress::Submit(steps),
                Some(Source::Backlog(request, mode)) => {
                    let round = Round::new([request].into(), mode, cx.io.block);
                    job.round = Some(RunningRound::new(round, StorageTask::Truncation));
                    self.rounds += 1;
                    Progress::Next(TruncationStage::Scanning)
                }
                None => Progress::Next(TruncationStage::LoadingAborted),
            },
            (TruncationStage::LoadingAborted, Some(prefix)) => {
                let file = AbortedFile::of(log, log.segment_of(prefix.segment.base_offset));
                if file.summary.count > 0 {
                    Progress::Submit(file.read_steps(log, cx.io.ids))
                } else {
                    Progress::Next(TruncationStage::LoadingIndex)
                }
            }
            (TruncationStage::LoadingIndex, Some(prefix)) => {
                let segment = &log.segments[log.segment_of(prefix.segment.base_offset)];
                Progress::Submit(index_files::read_steps(&log.dir(), segment, cx.io.ids))
            }
            (TruncationStage::Ready, _) => match job.change {
                Change::Release { identity } => release(now, job.id, identity, cx)?,
                _ => self.journal_state(now, job, cx)?,
            },
            (TruncationStage::Journaled(sequence), _) if !may_submit || sequence > cx.journal.durable_sequence() => {
                Progress::Wait
            }
            (TruncationStage::Journaled(_), _) if matches!(job.change, Change::TakeOver | Change::Rebuild) => {
                Progress::Complete
            }
            (TruncationStage::Journaled(_), prefix) => {
                let state = job.state.as_ref().expect("the state was journaled");
                let steps = files::steps(log, state, prefix.as_ref(), &mut cx.io);
                if steps.is_empty() { Progress::Complete } else { Progress::Submit(steps) }
            }
        })
    }

    /// Journals the partition's new state and locks its directory. From then on the job cannot fail.
    fn journal_state(
        &mut self,
        now: Now,
        job: &mut TruncationJob,
        cx: &mut TruncationContext<'_>,
    ) -> Result<Progress, TruncateError> {
        assert!(job.state.is_none(), "a job journals one state");
        let log = &mut cx.partitions[job.id];

        // Do not starve a pending checkpoint, unless it may need the space that this job frees.
        let awaits_checkpoint = cx.write_back.is_before_checkpoint() && !cx.write_back.is_out_of_space();
        if awaits_checkpoint || !log.lock.admits(Holder::TruncationCommit) {
            return Ok(Progress::Wait);
        }

        let Some((kind, state)) = job.new_state(log, cx.io.block) else {
            return await_copy(log, Offset::MAX, cx.write_back);
        };
        let payload = state.encode();
        if payload.len() > cx.journal.geometry().payload_max() / 2 {
            if !state.backlog.is_empty() {
                return await_copy(log, state.flushed_segment, cx.write_back);
            }
            if job.producers.remove_older_half() {
                return Ok(Progress::Next(TruncationStage::Ready));
            }

            remove_idle_producers(now, log, cx.producer_limit)?;
            return Ok(Progress::Next(TruncationStage::Ready));
        }
        if !cx.journal.has_reserve(payload.len()) {
            return Ok(Progress::Wait);
        }

        let entry = NewEntry {
            kind,
            level: Durability::Fsync,
            topic_id: log.topic_id().0,
            partition: log.index(),
            leader_epoch: log.leader_epoch(),
            base_offset: state.flushed_offset,
            // The entry has no batch, so the format uses this field for the replica's identity. Recovery reads the copy
            // in the payload.
            last_offset: Offset(state.assigned_at as i64),
            segment_base_offset: state.flushed_segment,
            payload_crc: crc32c::crc32c(&payload),
        };
        let location = cx.journal.append(entry, &[&payload]);

        job.commit_lock = Some(log.lock.acquire(Holder::TruncationCommit));
        job.state = Some(state);
        job.owns_dir = log.may_have_files();
        self.journaled += 1;
        Ok(Progress::Next(TruncationStage::Journaled(location.sequence)))
    }

    pub(crate) fn handle_completion(
        &mut self,
        now: Now,
        op: OpId,
        result: IoResult,
        cx: &mut TruncationContext<'_>,
    ) -> Result<(), StorageError> {
        if let Some(round) = self.waiting.iter_mut().filter_map(|job| job.round.as_mut()).find(|round| round.owns(op)) {
            round.handle_completion(op, result);
            return Ok(());
        }

        let (mut job, opened) = self.in_flight.remove(&op).expect("the operation is in flight");
        if result.is_err() {
            cx.io.close(opened);
        }
        if let Some(lock) = job.rebuild_lock.take() {
            unlock(lock, cx.partitions, cx.removals);
        }

        if let Err(error) = &result
            && is_transient(error)
        {
            cx.io.log(LogLevel::Error, format!("{error}; retrying the truncation"));
            self.retry_at = Some(now.monotonic + RETRY_DELAY);
            self.waiting.push(job);
            return Ok(());
        }

        if let TruncationStage::Journaled(_) = job.stage {
            // The change is in the journal and cannot be abandoned. After an error, recovery completes it.
            result.map_err(StorageError::Io)?;
            self.finish(job, Ok(()), cx);
            return Ok(());
        }

        match job.handle_read(result, cx) {
            // The job continues with the next poll.
            Ok(()) => self.waiting.push(job),
            Err(error) => self.finish(job, Err(error), cx),
        }
        Ok(())
    }

    /// Installs the journaled state, if there is one, and reports the outcome.
    fn finish(&mut self, job: TruncationJob, outcome: Result<(), TruncateError>, cx: &mut TruncationContext<'_>) {
        if let Some(lock) = job.commit_lock {
            self.journaled -= 1;
            if !job.owns_dir {
                // If the topic was deleted meanwhile, a directory of that name belongs to another topic.
                cx.removals.dirs.cancel(job.id);
            }
            unlock(lock, cx.partitions, cx.removals);
        }

        let Some(log) = cx.partitions.get_mut(job.id) else {
            return cx.events.truncated.push((job.id, Err(TruncateError::Cancelled)));
        };
        if job.change == Change::Drop && job.state.is_some() {
            // The log stays locked until the store removes it.
            self.dropped.push(job.id);
        } else if matches!(job.change, Change::Release { .. }) && outcome.is_ok() {
            return self.released.push(job.id);
        } else {
            log.lock.release(job.lock);
        }
        if let Err(TruncateError::Unreadable(segment, _)) = outcome {
            cx.events.corrupt.push(crate::CorruptSegment { id: job.id, segment, has_failed_task: true });
        }

        if let Some(state) = job.state {
            cx.tails.discard(log);

            // The state does not describe this process's files: a dropped replica's directory must still be removed.
            let has_dir = log.has_dir || (job.change == Change::TakeOver && state.has_dir);
            let file_generation = log.compaction.file_generation;
            let is_paused = log.compaction.is_paused;
            cx.tails.restore(log, &state);
            log.compaction.is_paused = is_paused;
            log.has_dir = has_dir;
            log.holes.clear();
            log.compaction.file_generation = file_generation + 1;

            // Until a checkpoint has these spans, recovery drops the last segment's indexes, and misses the loss of inherited files.
            if !state.backlog.is_empty() {
                cx.write_back.request_checkpoint();
            }

            log.durable_at = AckPoint::NOW;
            cx.producer_limit.request_scan();
            if job.change == Change::TakeOver {
                cx.journal.claim(&files_of(&state.backlog));
                log.is_arriving = false;
                log.has_partial_dir &= !has_dir;
                cx.producer_limit.add_open(log.producers.open_transactions());
            }
        }
        cx.events.truncated.push((job.id, outcome.map(|()| log.log_end)));

        // A log that returns to the shard that has released it must be in the next checkpoint with its new state.
        let key = (log.topic_id(), log.index());
        let identity = log.assigned_at;
        cx.partitions.has_deleted_records |= matches!(job.change, Change::Truncate(_) | Change::Reset(_));
        cx.partitions.released.confirm(key, identity);
    }
}

/// Waits while the copier writes the segments of `log` below offset `end`.
fn await_copy(log: &PartitionLog, end: Offset, write_back: &mut WriteBack) -> Result<Progress, TruncateError> {
    if write_back.is_out_of_space() {
        return Err(TruncateError::DiskFull);
    }
    write_back.request_files(log, end);
    Ok(Progress::Wait)
}

/// Captures the state of a log whose records are all in sealed segments, once no task works on its files and another shard
/// can read its backlog.
fn release(
    now: Now,
    id: PartitionId,
    identity: u64,
    cx: &mut TruncationContext<'_>,
) -> Result<Progress, TruncateError> {
    let log = &mut cx.partitions[id];
    if !is_drained(log, cx.removals, cx.compactor) || log.lock.is_held_by(Holder::Move) {
        return Ok(Progress::Wait);
    }
    assert_eq!(log.flushed.offset, log.log_end, "a released log has nothing to replay");

    let own_spans = log.backlog.spans().iter().filter(|span| span.journal == cx.journal.id());
    if let Some(last) = own_spans.map(|span| span.ordinals().end - 1).max()
        && !cx.journal.has_archived(last)
    {
        if cx.write_back.is_out_of_space() || !cx.journal.can_grow() || cx.journal.has_failed_to_archive() {
            return Err(TruncateError::DiskFull);
        }

        if cx.journal.newest_ordinal() == Some(last) {
            cx.journal.end_file();
        } else if cx.journal.replay_ordinal() <= last {
            cx.write_back.request_pass_if_idle();
        }
        return Ok(Progress::Wait);
    }

    // The new shard could not refuse a state that does not fit into its journal.
    let state = PartitionCheckpoint::capture(log);
    if state.encode().len() > cx.journal.geometry().payload_max() / 2 {
        if !state.backlog.is_empty() {
            return await_copy(log, state.flushed_segment, cx.write_back);
        }
        remove_idle_producers(now, log, cx.producer_limit)?;
        return Ok(Progress::Next(TruncationStage::Ready));
    }

    let log_dir = log.log_dir;
    cx.partitions.released.push(state, identity, log_dir);
    Ok(Progress::Complete)
}

/// Makes the state of `log` smaller.
///
/// # Errors
/// [`TruncateError::StateTooLarge`] rather than forget a producer that may retry.
fn remove_idle_producers(now: Now, log: &mut PartitionLog, limit: &ProducerLimit) -> Result<(), TruncateError> {
    let producers_before = log.producers.len();
    log.remove_producers(|producer| producer.idle_since(now.monotonic, limit.retry_window).is_some());
    if log.producers.len() == producers_before { Err(TruncateError::StateTooLarge) } else { Ok(()) }
}

impl TruncationJob {
    /// Waits for the partition's other tasks. Then has write-back seal the last segment that is kept, if any.
    fn drain(&mut self, now: Now, cx: &mut TruncationContext<'_>) -> Progress {
        let log = &mut cx.partitions[self.id];
        if log.log_start_pending.is_some() || !is_drained(log, cx.removals, cx.compactor) {
            return Progress::Wait;
        }

        let segment = match self.change {
            // Retention has deleted everything before a gap that contains the offset.
            Change::Truncate(offset) if offset < log.segments[0].base_offset => None,
            Change::Truncate(offset) => Some(self.prefix.insert(Prefix::new(log, offset)).segment.base_offset),
            Change::Release { .. } | Change::Rebuild if log.active().len > 0 => Some(log.active().base_offset),
            Change::Release { .. } | Change::Rebuild => {
                log.segments.iter().nth_back(1).map(|segment| segment.base_offset)
            }
            Change::Reset(_) | Change::Create { .. } | Change::Drop | Change::TakeOver => None,
        };
        let Some(segment) = segment else { return Progress::Next(TruncationStage::Ready) };

        if segment == log.active().base_offset {
            cx.tails.roll(log, now.wall_ms);
        }
        cx.write_back.track(cx.journal.newest_ordinal().unwrap_or(0), log.id());
        Progress::Next(TruncationStage::Sealing(segment))
    }

    /// Scans a log whose segments are all sealed.
    fn advance_rebuild(&mut self, cx: &mut TruncationContext<'_>) -> Result<Progress, TruncateError> {
        let log = &mut cx.partitions[self.id];
        if !log.lock.admits(Holder::IndexRepair) {
            return Ok(Progress::Wait);
        }

        // The backlog has outdated producer snapshots, which the copier would write over the new ones.
        if log.has_backlog() {
            return await_copy(log, Offset::MAX, cx.write_back);
        }

        let rebuild = self.rebuild.get_or_insert_with(|| Rebuild::new(log));
        let Some(steps) = rebuild.advance(log, &mut cx.io)? else { return Ok(Progress::Next(TruncationStage::Ready)) };
        self.rebuild_lock = Some(log.lock.acquire(Holder::IndexRepair));
        Ok(Progress::Submit(steps))
    }

    /// Adds the result of a read to the prefix. A failed read counts as an empty file, with the effect given below.
    fn handle_read(&mut self, result: IoResult, cx: &TruncationContext<'_>) -> Result<(), TruncateError> {
        if let (Some(log), Some(rebuild)) = (cx.partitions.get(self.id), &mut self.rebuild) {
            return rebuild.handle_completion(log, result, cx.io.block);
        }

        let (Some(log), Some(prefix)) = (cx.partitions.get(self.id), &mut self.prefix) else {
            return Err(TruncateError::Cancelled);
        };
        let mut data = result.unwrap_or_default();

        match self.stage {
            TruncationStage::Scanning => {
                // Without a producer snapshot, the scan starts a segment earlier. Without batches, the log is unreadable.
                prefix.handle_read(log, &data.pop().unwrap_or_default(), cx.io.block)?;
            }
            TruncationStage::LoadingAborted => {
                // The segment is known to have aborted transactions, so without them the log is unreadable.
                prefix.load_aborted(log, &data.concat())?;
                self.stage = TruncationStage::LoadingIndex;
            }
            TruncationStage::LoadingIndex => {
                // Missing index entries only make reads scan more of the segment.
                prefix.load_index(&data);
                self.stage = TruncationStage::Ready;
            }
            TruncationStage::Draining
            | TruncationStage::Sealing(_)
            | TruncationStage::Ready
            | TruncationStage::Journaled(_) => unreachable!("these stages read nothing"),
        }
        Ok(())
    }

    /// Returns the kind of the job's journal entry, and the state of `log` after the change, unless its spans cannot be cut.
    fn new_state(&self, log: &PartitionLog, block: usize) -> Option<(EntryKind, PartitionCheckpoint)> {
        let (kind, offset, assigned_at) = match self.change {
            Change::Truncate(offset) => (EntryKind::Truncate, offset, log.assigned_at),
            Change::Reset(offset) => (EntryKind::Reset, offset, log.assigned_at),
            Change::Create { assigned_at } => (EntryKind::Create, Offset(0), assigned_at),
            Change::Drop => (EntryKind::Drop, Offset(0), 0),
            Change::TakeOver => {
                return Some((EntryKind::Truncate, self.arrived.clone().expect("a takeover has a state")));
            }
            Change::Rebuild => {
                let mut state = PartitionCheckpoint { rebuild_from: None, ..PartitionCheckpoint::capture(log) };
                if let Some(rebuild) = &self.rebuild {
                    rebuild.apply(log, &mut state);
                }
                return Some((EntryKind::Truncate, state));
            }
            Change::Release { .. } => unreachable!("a release journals nothing"),
        };

        let mut new = log.empty_at(self.prefix.as_ref().map_or(offset, |prefix| prefix.end), block);
        new.assigned_at = assigned_at;
        new.has_dir = log.has_dir && self.change != Change::Drop;
        new.compaction.cleanings = log.compaction.cleanings;
        new.flushed_producers = self.producers.clone();
        if let Some(prefix) = &self.prefix {
            prefix.copy(log, &mut new);
        }
        if let Some(last) = new.segments.iter().nth_back(1) {
            new.backlog = log.backlog.cut(last.base_offset, last.len, block)?;
        }
        Some((kind, PartitionCheckpoint::capture(&new)))
    }
}
