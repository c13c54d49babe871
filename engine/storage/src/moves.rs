//! Moving a replica to another log directory while it is in use (KIP-113).
//!
//! The files are copied to a *future* directory in the target. The last part is copied with the partition's directory
//! locked, so appends continue in the journal and the tail cache. Neither the journal nor the checkpoint names a log
//! directory, so a rename commits the move. The backlog stays in the journal, and is later written to the new directory.
//!
//! Invariants:
//! - The copy gets the partition's name only when it is durable and has every byte that recovery needs from the source.
//! - While both directories have that name, neither is written, and a marker tells recovery which one is the copy.
//! - Before the commit, an error only abandons the move. After it, the move is completed, if necessary by recovery.

mod copy;

use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use alloc::{format, vec};

use copy::{CHUNK_BYTES, FileCopier};
use corelog_base::io::{
    Action, EWOULDBLOCK, FileId, IoResult, LogLevel, Mark, Step, StorageTask, is_full, is_transient,
};
use corelog_base::token_bucket::TokenBucket;
use corelog_base::types::{Instant, Micros};
use spin::mutex::SpinMutex;

use crate::compaction::Compactor;
use crate::drain::is_drained;
use crate::job_slots::{JobSlots, unlock};
use crate::log::directory_lock::{Holder, LockToken};
use crate::log::partition_log::PartitionLog;
use crate::log_dirs::LogDirs;
use crate::log_table::LogTable;
use crate::paths::{self, MovePaths};
use crate::read::Reads;
use crate::removal::Removals;
use crate::submit::{Io, opened_files};
use crate::writeback::steps::write_partition_metadata;
use crate::{PartitionId, StorageError};

/// Retry delay after a transient error.
const RETRY_DELAY: Micros = Micros::from_secs(1);

/// The progress of a move, as DescribeLogDirs reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FutureReplica {
    /// The partition.
    pub id: PartitionId,
    /// The number of the target log directory.
    pub log_dir: u8,
    /// The bytes of segments that the copy has.
    pub size_bytes: u64,
    /// The number of offsets from the first incomplete segment of the copy to the log end.
    pub offset_lag: i64,
}

/// The limit on the moves of a node. All shards share it.
pub type MoveThrottle = Arc<SpinMutex<TokenBucket>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MoveStage {
    /// Creating an empty future directory, from which recovery restarts the move.
    Preparing,
    /// Waiting for earlier moves, and for compaction and truncation to leave the files alone.
    Queued,
    /// Copying the flushed data.
    Copying,
    /// Waiting for the partition's other tasks, in order to lock its directory.
    Draining,
    /// Copying the rest. From here until [`Self::Purging`], the directory is locked.
    Completing,
    /// Taking the partition's name in the target, and creating the marker.
    Reserving,
    /// Renaming the copy.
    Committing,
    /// Renaming the obsolete directory, and removing the marker.
    Retiring,
    /// Removing the obsolete directory.
    Purging,
    /// Removing the future directory of a move that will not be committed.
    Abandoning,
}

/// The move of one replica.
struct MoveJob {
    id: PartitionId,
    target: u8,
    paths: MovePaths,
    stage: MoveStage,
    copier: FileCopier,
    /// The log's file generation when copying began. A truncation changes it.
    file_generation: u64,
    /// Held from the job's turn in [`MoveStage::Queued`] on.
    move_lock: Option<LockToken>,
    /// Held from [`MoveStage::Completing`] on.
    commit_lock: Option<LockToken>,
    /// Whether the partition has a directory. Valid while `commit_lock` is held.
    owns_dir: bool,
    /// Whether an empty directory of this job holds the partition's name in the target.
    has_reservation: bool,
    is_cancelled: bool,
    /// The steps that complete the current stage, from the commit on.
    remaining: Vec<Step>,
    /// The name of the obsolete directory while it is removed.
    obsolete: Option<String>,
}

/// The parts of the store that moves borrow.
pub(crate) struct MoveContext<'a> {
    pub(crate) io: Io<'a>,
    pub(crate) partitions: &'a mut LogTable,
    pub(crate) slots: &'a JobSlots,
    pub(crate) removals: &'a mut Removals,
    pub(crate) reads: &'a mut Reads,
    pub(crate) compactor: &'a Compactor,
    pub(crate) log_dirs: &'a LogDirs,
}

/// The result of advancing a job.
enum Progress {
    /// The job has changed its stage.
    Next,
    /// The job waits for another task.
    Wait,
    Submit(Vec<Step>),
    Done,
}

/// The moves of a shard, in the order of their requests. They copy one after another, with one operation in flight.
#[derive(Default)]
pub(crate) struct Moves {
    jobs: VecDeque<MoveJob>,
    /// The index of the job with an operation in flight, and the files that it opens.
    in_flight: Option<(usize, Vec<FileId>)>,
    bytes_per_second: Option<u64>,
    /// The time before which the throttle allows no copying.
    throttled_until: Instant,
    /// The time before which nothing starts, because of the throttle or an error.
    pub(crate) wake_at: Option<Instant>,
}

impl Moves {
    #[inline]
    pub(crate) fn is_idle(&self) -> bool {
        self.jobs.is_empty()
    }

    /// Replaces any earlier move of `log` with one to `target`, which may be its current directory.
    pub(crate) fn add(&mut self, log: &PartitionLog, target: u8) {
        let current = self.jobs.iter_mut().find(|job| job.id == log.id() && !job.is_cancelled);
        match current {
            Some(job) if job.target == target && job.stage != MoveStage::Abandoning => return,
            Some(job) => job.is_cancelled = true,
            None if log.log_dir == target => return,
            None => {}
        }

        // An earlier move may be past its commit, so even a move to the current directory needs a job.
        self.wake_at = None;
        self.jobs.push_back(MoveJob {
            id: log.id(),
            target,
            paths: MovePaths::new(target, log.topic(), log.topic_id(), log.index()),
            stage: MoveStage::Preparing,
            copier: FileCopier::default(),
            file_generation: 0,
            move_lock: None,
            commit_lock: None,
            owns_dir: false,
            has_reservation: false,
            is_cancelled: false,
            remaining: Vec::new(),
            obsolete: None,
        });
    }

    /// Cancels the moves of a log, unless they are past their commit.
    pub(crate) fn cancel(&mut self, id: PartitionId) {
        for job in self.jobs.iter_mut().filter(|job| job.id == id) {
            job.is_cancelled = true;
            self.wake_at = None;
        }
    }

    /// Sets the node's rate. A new rate forgives the debt from the old one.
    pub(crate) fn set_rate(&mut self, bytes_per_second: Option<u64>, throttle: &MoveThrottle) {
        if self.bytes_per_second != bytes_per_second {
            self.bytes_per_second = bytes_per_second;
            self.throttled_until = Instant::ZERO;
            self.wake_at = None;
            throttle.lock().reset();
        }
    }

    /// Iterates over the moves that have yet to change a replica's directory.
    pub(crate) fn futures<'a>(&'a self, partitions: &'a LogTable) -> impl Iterator<Item = FutureReplica> {
        self.jobs.iter().filter_map(|job| {
            let log = partitions.get(job.id)?;
            if job.is_cancelled || job.stage == MoveStage::Abandoning || log.log_dir == job.target {
                return None;
            }
            let (size_bytes, offset_lag) = job.copier.progress(log);
            Some(FutureReplica { id: job.id, log_dir: job.target, size_bytes, offset_lag })
        })
    }

    /// Starts the next operation, if there is one.
    #[inline(never)]
    pub(crate) fn poll(&mut self, now: Instant, cx: &mut MoveContext<'_>) {
        if self.in_flight.is_some() || self.wake_at.is_some_and(|at| at > now) {
            return;
        }
        self.wake_at = None;

        while let Some(at) = self.next_job(cx) {
            let job = &mut self.jobs[at];
            let is_paced = job.stage == MoveStage::Copying && !job.is_unwanted(cx) && !cx.slots.is_stopping;
            if is_paced && now < self.throttled_until {
                // The limit lets the removal of a deleted partition's copy start soon.
                self.wake_at = Some(self.throttled_until.min(now + RETRY_DELAY));
                return;
            }

            let chunk_bytes = self.bytes_per_second.unwrap_or(u64::MAX).clamp(1, CHUNK_BYTES);
            match job.step(chunk_bytes, cx) {
                Progress::Next => {}
                Progress::Wait => return,
                Progress::Submit(steps) => {
                    self.in_flight = Some((at, opened_files(&steps)));
                    cx.io.submit(StorageTask::Move, steps);
                    return;
                }
                Progress::Done => drop(self.jobs.remove(at)),
            }
        }
    }

    /// Returns the index of the job to advance. Write-back may wait for one that holds a lock, so that goes first. Then
    /// the future directories are created and removed, in the order of the requests.
    fn next_job(&self, cx: &MoveContext<'_>) -> Option<usize> {
        let is_brief =
            |job: &MoveJob| matches!(job.stage, MoveStage::Preparing | MoveStage::Abandoning) || job.is_unwanted(cx);
        if self.jobs.front()?.commit_lock.is_some() {
            return Some(0);
        }
        Some(self.jobs.iter().position(is_brief).unwrap_or(0))
    }

    /// Handles the completion of the operation in flight. Fails if a commit has begun and cannot be completed.
    pub(crate) fn handle_completion(
        &mut self,
        now: Instant,
        mut result: IoResult,
        cx: &mut MoveContext<'_>,
    ) -> Result<(), StorageError> {
        let (at, opened) = self.in_flight.take().expect("an operation is in flight");
        let job = &mut self.jobs[at];
        if result.is_err() {
            cx.io.close(opened);
        }

        if matches!(job.stage, MoveStage::Copying | MoveStage::Completing) {
            // The job is about to end or to start over, so the result does not matter.
            let Some(log) = cx.partitions.get(job.id).filter(|log| !job.is_outdated(log)) else { return Ok(()) };
            match job.copier.handle_completion(log, result) {
                Ok(bytes) => {
                    if let Some(rate) = self.bytes_per_second {
                        let mut throttle = cx.log_dirs.move_throttle.lock();
                        throttle.pace(bytes, rate, now);
                        self.throttled_until = throttle.wait_until(now).unwrap_or(now);
                    }
                    return Ok(());
                }
                Err(error) => result = Err(error),
            }
        }

        match (job.stage, result) {
            // Recovery removes whatever remains.
            (MoveStage::Purging | MoveStage::Abandoning, _) => drop(self.jobs.remove(at)),
            (_, Ok(_)) => job.complete_stage(cx),
            (MoveStage::Committing | MoveStage::Retiring, Err(error)) => {
                if !is_transient(&error) {
                    return Err(StorageError::Io(error));
                }
                job.remaining.drain(..error.step);
                cx.io.log(LogLevel::Error, format!("{error}; retrying"));
                self.wake_at = Some(now + RETRY_DELAY);
            }
            (MoveStage::Copying, Err(error)) if error.errno == EWOULDBLOCK => {
                cx.io.actions.push(Action::Mark(Mark::MoveReadRepeated));
                self.wake_at = Some(now + RETRY_DELAY);
            }
            (MoveStage::Copying, Err(error)) if is_transient(&error) && !is_full(&error) => {
                self.wake_at = Some(now + RETRY_DELAY);
            }
            (stage, Err(error)) => {
                job.has_reservation = stage == MoveStage::Reserving && error.step > 0;
                job.fail(&error, cx);
            }
        }
        Ok(())
    }
}

impl MoveJob {
    /// Returns whether the move was cancelled or its partition removed, and it can still be abandoned.
    fn is_unwanted(&self, cx: &MoveContext<'_>) -> bool {
        let is_decided = matches!(
            self.stage,
            MoveStage::Committing | MoveStage::Retiring | MoveStage::Purging | MoveStage::Abandoning
        );
        !is_decided && (self.is_cancelled || cx.partitions.get(self.id).is_none())
    }

    /// Returns whether the copy may have records that a truncation removes. None changes a file under the lock.
    fn is_outdated(&self, log: &PartitionLog) -> bool {
        self.commit_lock.is_none() && (log.is_truncating() || log.compaction.file_generation != self.file_generation)
    }

    /// Does the work of the current stage.
    fn step(&mut self, chunk_bytes: u64, cx: &mut MoveContext<'_>) -> Progress {
        if self.is_unwanted(cx) {
            self.abandon(cx);
        }

        match self.stage {
            MoveStage::Committing | MoveStage::Retiring => Progress::Submit(self.remaining.clone()),
            MoveStage::Purging => {
                self.obsolete.take().map_or(Progress::Done, |path| Progress::Submit(vec![Step::RemoveDir { path }]))
            }
            MoveStage::Abandoning => Progress::Submit(self.removal_steps()),
            MoveStage::Preparing => self.prepare(cx),

            // The future directory stays, so the next start repeats the move.
            MoveStage::Queued | MoveStage::Copying | MoveStage::Draining | MoveStage::Completing
                if cx.slots.is_stopping =>
            {
                self.release(cx);
                Progress::Done
            }
            MoveStage::Queued => self.begin_copy(cx),
            MoveStage::Copying | MoveStage::Draining if self.is_outdated(&cx.partitions[self.id]) => {
                self.release(cx);
                self.copier = FileCopier::default();
                self.stage = MoveStage::Preparing;
                Progress::Next
            }
            MoveStage::Copying | MoveStage::Completing => {
                let log = &cx.partitions[self.id];
                let is_locked = self.commit_lock.is_some();
                if let Some(steps) = self.copier.next_steps(log, &self.paths.future, is_locked, chunk_bytes, &mut cx.io)
                {
                    return Progress::Submit(steps);
                }
                self.stage = if is_locked { MoveStage::Reserving } else { MoveStage::Draining };
                Progress::Next
            }
            MoveStage::Draining => self.drain(cx),

            // A rename would replace an empty directory that another shard has just created for a topic of this name.
            MoveStage::Reserving => Progress::Submit(vec![
                Step::CreateDir { path: self.paths.target.clone(), is_new: true },
                Step::SyncDir { path: self.paths.future.clone() },
                Step::CreateDir { path: self.paths.marker.clone(), is_new: false },
                Step::SyncDir { path: paths::topics(self.target) },
            ]),
        }
    }

    fn prepare(&mut self, cx: &mut MoveContext<'_>) -> Progress {
        let log = &cx.partitions[self.id];
        if log.log_dir == self.target {
            return Progress::Done;
        }

        let mut steps = self.removal_steps();
        steps.push(Step::CreateDir { path: self.paths.future.clone(), is_new: true });
        steps.push(Step::SyncDir { path: paths::topics(self.target) });
        write_partition_metadata(log, &self.paths.future, cx.io.ids, &mut steps);
        Progress::Submit(steps)
    }

    /// Returns the steps that remove all that the move has created. Without the future directory, the marker would claim
    /// that the move is committed, so it goes first.
    fn removal_steps(&self) -> Vec<Step> {
        let sync = || Step::SyncDir { path: paths::topics(self.target) };
        let mut steps = vec![Step::RemoveDir { path: self.paths.marker.clone() }, sync()];
        if self.has_reservation {
            steps.push(Step::RemoveDir { path: self.paths.target.clone() });
        }
        steps.extend([Step::RemoveDir { path: self.paths.future.clone() }, sync()]);
        steps
    }

    /// Pauses the partition's compaction, as Kafka does, and starts copying once its files are stable.
    fn begin_copy(&mut self, cx: &mut MoveContext<'_>) -> Progress {
        let log = &mut cx.partitions[self.id];
        if self.move_lock.is_none() {
            self.move_lock = Some(log.lock.acquire(Holder::Move));
        }
        if log.is_truncating() || cx.compactor.is_compacting(self.id) {
            return Progress::Wait;
        }

        // A full log directory would stop all producers of the node.
        let volume = cx.log_dirs.volumes.get(usize::from(self.target));
        if volume.is_some_and(|volume| volume.free_bytes < log.size_bytes()) {
            self.fail(&"the target has too little free space", cx);
            return Progress::Next;
        }

        self.file_generation = log.compaction.file_generation;
        self.stage = MoveStage::Copying;
        Progress::Next
    }

    /// Locks the partition's directory once no other task has work in it.
    fn drain(&mut self, cx: &mut MoveContext<'_>) -> Progress {
        let log = &mut cx.partitions[self.id];
        if !is_drained(log, cx.removals, cx.compactor) {
            return Progress::Wait;
        }

        self.commit_lock = Some(log.lock.acquire(Holder::MoveCommit));
        self.owns_dir = log.may_have_files();
        self.stage = MoveStage::Completing;
        Progress::Next
    }

    /// Enters the stage after the one whose operation has succeeded.
    fn complete_stage(&mut self, cx: &mut MoveContext<'_>) {
        match self.stage {
            MoveStage::Preparing => self.stage = MoveStage::Queued,
            MoveStage::Reserving => {
                self.has_reservation = true;
                if self.is_unwanted(cx) {
                    return self.abandon(cx);
                }
                let rename = Step::Rename { from: self.paths.future.clone(), to: self.paths.target.clone() };
                self.remaining = vec![rename, Step::SyncDir { path: paths::topics(self.target) }];
                self.stage = MoveStage::Committing;
            }
            MoveStage::Committing => self.switch(cx),
            MoveStage::Retiring => {
                self.release(cx);
                self.stage = MoveStage::Purging;
            }
            MoveStage::Queued
            | MoveStage::Copying
            | MoveStage::Draining
            | MoveStage::Completing
            | MoveStage::Purging
            | MoveStage::Abandoning => unreachable!("{:?} does not end with an operation", self.stage),
        }
    }

    /// Points the log to the committed copy, and plans the removal of the directory that is now obsolete.
    fn switch(&mut self, cx: &mut MoveContext<'_>) {
        assert!(self.commit_lock.is_some(), "the directory is locked");
        let had_files = self.owns_dir;
        let obsolete = match cx.partitions.get_mut(self.id) {
            Some(log) => {
                let source = (log.log_dir, log.dir());
                log.log_dir = self.target;
                log.has_dir = true;
                log.has_partial_dir = false;
                self.owns_dir = true;

                // Reads in flight may find the source gone. The new generation makes them start again.
                log.compaction.file_generation += 1;
                for segment in &log.segments {
                    cx.reads.segment_removed(self.id, segment.base_offset);
                }

                let message = format!("moved {}-{} to log directory {}", log.topic(), log.index(), self.target);
                cx.io.log(LogLevel::Info, message);
                cx.io.actions.push(Action::Mark(Mark::ReplicaMoved));
                had_files.then_some(source)
            }
            // The deletion of the topic has queued the removal of the source.
            None => Some((self.target, self.paths.target.clone())),
        };

        self.remaining.clear();
        if let Some((log_dir, from)) = obsolete {
            let to = self.paths.obsolete(log_dir);
            self.obsolete = Some(to.clone());
            self.remaining.push(Step::RemoveDir { path: to.clone() });
            self.remaining.push(Step::Rename { from, to });
            self.remaining.push(Step::SyncDir { path: paths::topics(log_dir) });
        }
        self.remaining.push(Step::RemoveDir { path: self.paths.marker.clone() });
        self.remaining.push(Step::SyncDir { path: paths::topics(self.target) });
        self.stage = MoveStage::Retiring;
    }

    fn fail(&mut self, cause: &dyn core::fmt::Display, cx: &mut MoveContext<'_>) {
        if let Some(log) = cx.partitions.get(self.id) {
            let name = format!("{}-{}", log.topic(), log.index());
            cx.io.log(LogLevel::Error, format!("cannot move {name} to log directory {}: {cause}", self.target));
        }
        self.abandon(cx);
    }

    fn abandon(&mut self, cx: &mut MoveContext<'_>) {
        self.release(cx);
        self.stage = MoveStage::Abandoning;
    }

    /// Lets the partition's other tasks go on.
    fn release(&mut self, cx: &mut MoveContext<'_>) {
        if self.commit_lock.is_some() && !self.owns_dir {
            // If the topic was deleted meanwhile, a directory of that name belongs to another topic.
            cx.removals.dirs.cancel(self.id);
        }
        for lock in [self.commit_lock.take(), self.move_lock.take()].into_iter().flatten() {
            unlock(lock, cx.partitions, cx.removals);
        }
    }
}
