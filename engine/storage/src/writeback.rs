//! Write-back: decides when records go from the journal to their segments, and when journal files are released.
//!
//! | module | task |
//! |---|---|
//! | `pass` | flushes the tail cache, once enough is dirty or the journal is half full |
//! | `copier` | reads the backlog, which passes leave in the journal if the device has no time |
//! | `writer` | writes the bytes of both to segments |
//! | `checkpointer` | ends each pass, and releases journal files |
//! | `merges` | keeps the number of spans small |
//! | `erasure` | removes deleted records from the journal |

mod checkpointer;
mod context;
mod copier;
mod deferral;
mod erasure;
mod foreign_dir;
mod merges;
mod pass;
pub mod steps;
mod writer;

use alloc::collections::VecDeque;
use alloc::string::String;
use core::mem::discriminant;

use checkpointer::Checkpointer;
pub(crate) use context::WriteBackContext;
use copier::{Copier, CopyConditions};
use corelog_base::config::WriteBackPolicy;
use corelog_base::io::{IoResult, OpId, OpOwner, StorageTask};
use corelog_base::types::{Instant, Micros, Offset};
use erasure::Erasure;
use merges::Merges;
use pass::{JournaledLogs, LARGE_BATCH_FILES, Pass, Writing};
use writer::{Outcome, SegmentWriter, is_writable};

use crate::backlog::{BacklogLimits, BacklogStatus};
use crate::journal::{BacklogSpace, Journal};
use crate::log::partition_log::PartitionLog;
use crate::scheduler::{COPY_PERCENT_MAX, Demand};
use crate::tail_cache::TailCache;
use crate::{LogLimits, PartitionId, StorageError};

/// The dirty bytes that start a pass, unless the tail cache is small or checkpoints are large.
const PASS_BYTES: u64 = 64 << 20;
/// A pass takes at least this many times the size of a checkpoint, as far as the tail cache allows.
const PASS_CHECKPOINTS: u64 = 128;
/// The journal may grow by this many files while passes are paced, since each then lasts nearly until the next.
const PACED_FILES: usize = 3;
/// Journal files that the backlog no longer needs get a checkpoint of their own if no other frees them within this time.
const RELEASE_DELAY: Micros = Micros::from_secs(5);
/// The time that the copier gets to free a journal file before an incomplete pass is repeated.
const INCOMPLETE_RETRY_DELAY: Micros = Micros::from_millis(50);
/// The share of the device for copies whose locks a pass may be waiting for.
const BLOCKING_COPY_PERCENT: u64 = 10;
/// With more shards, a pass does not wait for spare bandwidth. Each would start writes that it must complete, and together those
/// would take the device for seconds.
const WAITING_SHARDS_MAX: u32 = 4;

/// The phase of the current pass.
#[derive(Debug)]
enum Phase {
    Idle,
    Flushing(Pass),
    /// Waiting for its journal entries, for removals and segment swaps, and then for its checkpoint.
    Checkpointing(Pass),
}

/// The phase of shutdown. Nothing is written after the journal's closing commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Shutdown {
    Running,
    /// Waiting for the running pass to end and for the journal to be durable.
    Draining,
    /// The pass that writes the last checkpoint is running.
    LastPass,
    /// Completing the files of the active segments.
    Finalizing,
    /// Closing the journal.
    Closing,
    Done,
}

/// State outside write-back that checkpoints and shutdown depend on.
#[derive(Clone, Copy)]
pub(crate) struct StoreStatus {
    pub(crate) metadata_offset: u64,
    /// A journaled segment replacement or truncation is incomplete.
    pub(crate) is_replacing: bool,
    /// Shutdown has begun, and no read or compaction remains that could cause further I/O.
    pub(crate) may_close: bool,
}

/// The write-back and shutdown state machine of a shard.
#[derive(Debug)]
pub(crate) struct WriteBack {
    phase: Phase,
    journaled: JournaledLogs,
    writer: SegmentWriter,
    copier: Copier,
    is_copier_active: bool,
    checkpointer: Checkpointer,
    merges: Merges,
    erasure: Erasure,
    syncfs_partitions_min: usize,
    /// Size of the largest append blocked by the dirty limit since the last pass began.
    blocked_bytes: usize,
    /// Dirty bytes above which a pass starts.
    dirty_trigger: u64,
    /// The input after which a pass is due, in bytes.
    pass_bytes: u64,
    /// A task waits for a checkpoint.
    checkpoint_wanted: bool,
    /// The `target` of the last pass, and whether the last one that ended was incomplete.
    last_target: u64,
    was_incomplete: bool,
    /// Whether the last pass had to leave the device to commits.
    is_paced: bool,
    backlog_limits: BacklogLimits,
    /// As of the last poll that had a pass or a backlog.
    backlog_status: BacklogStatus,
    /// The time of the pass that frees the journal files which the backlog no longer needs.
    release_at: Option<Instant>,
    stop: Shutdown,
    to_finalize: VecDeque<PartitionId>,
}

impl WriteBack {
    /// Creates the state for a shard directory whose newest checkpoint has `generation`.
    pub(crate) fn new(dir: String, incarnation: u64, generation: u64, limits: &LogLimits) -> Self {
        let pass_bytes = pass_bytes(limits.tail_bytes, 0);
        Self {
            phase: Phase::Idle,
            journaled: JournaledLogs::default(),
            writer: SegmentWriter::default(),
            copier: Copier::default(),
            is_copier_active: false,
            checkpointer: Checkpointer::new(dir, incarnation, generation),
            merges: Merges::default(),
            erasure: Erasure::new(limits.erase_deadline),
            syncfs_partitions_min: limits.syncfs_partitions_min,
            blocked_bytes: 0,
            dirty_trigger: pass_bytes,
            pass_bytes,
            checkpoint_wanted: false,
            last_target: 0,
            was_incomplete: false,
            is_paced: false,
            backlog_limits: BacklogLimits::new(limits),
            backlog_status: BacklogStatus::default(),
            release_at: None,
            stop: Shutdown::Running,
            to_finalize: VecDeque::new(),
        }
    }

    #[inline]
    pub(crate) fn is_out_of_space(&self) -> bool {
        self.writer.tail.is_out_of_space || self.writer.backlog.is_out_of_space
    }

    /// Returns whether an operation on a segment or a checkpoint is in flight.
    pub(crate) fn is_writing(&self) -> bool {
        self.writer.is_writing() || self.checkpointer.is_writing()
    }

    pub(crate) fn set_backlog_limit(&mut self, bytes: u64) {
        self.backlog_limits.bytes_max = bytes;
    }

    /// Returns the number of checkpoints and `syncfs` calls in flight.
    pub(crate) fn syncs_in_flight(&self) -> usize {
        usize::from(self.checkpointer.is_writing()) + usize::from(self.writer.is_syncing())
    }

    /// Returns the bytes that were copied from the backlog since startup.
    pub(crate) fn copied_bytes(&self) -> u64 {
        self.writer.copied_bytes
    }

    /// Returns the time since the oldest deletion whose records may remain in the journal.
    pub(crate) fn unerased_age(&self) -> Micros {
        self.erasure.age
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let copy_at = self.writer.backlog.retry_at.or(self.copier.check_at);
        Instant::earliest([self.writer.tail.retry_at, self.release_at, copy_at, self.erasure.check_at])
    }

    /// Returns the generation of the newest durable checkpoint.
    pub(crate) fn generation(&self) -> u64 {
        self.checkpointer.generation
    }

    #[inline]
    fn is_idle(&self) -> bool {
        matches!(self.phase, Phase::Idle)
    }

    #[inline]
    fn is_flushing(&self) -> bool {
        matches!(self.phase, Phase::Flushing(_))
    }

    /// Requests a pass after the running one, if any. Returns the generation of the checkpoint in which it ends.
    pub(crate) fn request_checkpoint(&mut self) -> u64 {
        self.checkpoint_wanted = true;
        self.generation() + if self.is_idle() { 1 } else { 2 }
    }

    /// Requests a pass unless one is running.
    pub(crate) fn request_pass_if_idle(&mut self) {
        self.checkpoint_wanted |= self.is_idle();
    }

    /// Returns whether the pass has finished flushing and is about to write its checkpoint.
    pub(crate) fn is_before_checkpoint(&self) -> bool {
        matches!(self.phase, Phase::Checkpointing(_)) && !self.checkpointer.is_writing()
    }

    /// Requests a pass that frees enough dirty memory for an append of `bytes`.
    pub(crate) fn request_capacity(&mut self, bytes: usize) {
        self.blocked_bytes = self.blocked_bytes.max(bytes).max(1);
    }

    /// Has a log's segments below offset `end` copied from the backlog. Returns false if none of them is in it.
    pub(crate) fn request_files(&mut self, log: &PartitionLog, end: Offset) -> bool {
        let is_in_backlog = log.backlog.has_segment_below(end);
        if is_in_backlog && self.stop == Shutdown::Running {
            self.copier.request(log.id(), end);
            self.is_copier_active = true;
        }
        is_in_backlog
    }

    /// Returns the work that cannot wait for spare bandwidth.
    pub(crate) fn demand(&self, journal: &Journal, tails: &TailCache) -> Demand {
        // Appends wait or fail until the running pass ends.
        let blocks_appends = match &self.phase {
            Phase::Idle => false,
            Phase::Flushing(pass) | Phase::Checkpointing(pass) => {
                self.blocked_bytes > 0 || pass.writes_all || self.writer.tail.is_out_of_space
            }
        };

        // The margins admit a large batch, and leave time for the checkpoint.
        let lacks_memory = tails.dirty_bytes() >= tails.dirty_bytes_max() as u64 / 8 * 7
            || (self.backlog_status.may_grow && tails.dirty_bytes() >= 2 * self.dirty_trigger);
        let lacks_files = journal.prepared_bytes() + journal.growth_bytes() <= journal.geometry().file_len / 4
            || journal.awaits_files()
            || journal.is_low_on_files();

        let mut copy_percent = self.backlog_status.copy_percent;
        if self.copier.is_awaited() {
            copy_percent = COPY_PERCENT_MAX;
        } else if self.is_flushing() && self.writer.backlog.running > 0 {
            copy_percent = copy_percent.max(BLOCKING_COPY_PERCENT);
        }
        Demand {
            copy_percent,
            is_urgent: blocks_appends || lacks_memory || lacks_files,
            is_backlog_cached: tails.keeps_backlog(),
        }
    }

    /// Records that a partition has an entry in the journal file with this ordinal.
    pub(crate) fn track(&mut self, ordinal: u64, id: PartitionId) {
        self.journaled.insert(ordinal, id);
    }

    pub(crate) fn begin_stop(&mut self) {
        if self.stop == Shutdown::Running {
            self.stop = Shutdown::Draining;
            self.release_at = None;
            self.copier.cancel_requests();
        }
    }

    #[inline]
    pub(crate) fn is_stopped(&self) -> bool {
        self.stop == Shutdown::Done
    }

    /// Starts or advances a pass, the copier and shutdown.
    pub(crate) fn poll(&mut self, now: Instant, status: StoreStatus, cx: &mut WriteBackContext<'_>) {
        self.checkpoint_wanted |= self.erasure.poll(now, self.checkpointer.generation, cx);
        self.writer.poll_journal(cx);

        self.is_copier_active |= !cx.tails.backlog().is_empty();
        if self.is_copier_active || cx.journal.backlog_files() > 0 || !self.is_idle() || self.release_at.is_some() {
            self.assess_backlog(cx);
            self.poll_release(now, cx);
        }

        // Loop over transitions that need no I/O, since no completion would trigger the next poll.
        self.writer.tail.retry_at.take_if(|at| *at <= now);
        while self.writer.tail.retry_at.is_none() {
            let before = (discriminant(&self.phase), self.stop);
            self.poll_pass(now, status, cx);
            self.poll_shutdown(now, status, cx);
            if before == (discriminant(&self.phase), self.stop) {
                break;
            }
        }

        if self.is_copier_active {
            let conditions = CopyConditions {
                status: self.backlog_status,
                uses_spare: self.backlog_limits.policy == WriteBackPolicy::Spare
                    && !cx.tails.backlog().is_held(cx.journal),
                round_bytes: self.pass_bytes,
                has_space: cx.disk.available >= self.pass_bytes && !self.writer.backlog.is_out_of_space,
                syncfs_partitions_min: self.syncfs_partitions_min,
            };
            self.is_copier_active = self.copier.poll(now, conditions, &mut self.writer, cx);
        }
        self.writer.poll_syncfs(now, self.is_flushing(), cx);
    }

    /// Compares the backlog with its limits, and lets the journal grow as far as they allow.
    fn assess_backlog(&mut self, cx: &mut WriteBackContext<'_>) {
        let mut status = self.backlog_limits.status(cx.tails.backlog(), cx.journal, cx.disk);

        // Without room for its extent list, a log can be written only once its backlog is copied. That holds even if
        // the backlog has no journal file of its own yet.
        let lacks_list_space = self.was_incomplete && !cx.tails.backlog().is_empty();

        // Only another copy shows that the disk has space again.
        let is_exhausted = self.writer.backlog.is_out_of_space && !cx.tails.backlog().is_empty();
        let is_overdue = self.erasure.must_copy(cx.tails.backlog().oldest()) && !cx.tails.backlog().is_held(cx.journal);
        if lacks_list_space || is_exhausted || is_overdue {
            status.copy_percent = COPY_PERCENT_MAX;
        }
        self.backlog_status = status;
        cx.tails.keep_backlog(self.backlog_limits.policy == WriteBackPolicy::Spare);

        // Besides the files of a pass, the journal needs the previous one, the reserve, and room while the pass runs.
        let mut extension = 0;
        if status.may_grow && !cx.tails.backlog().is_empty() {
            let window = self.pass_files(cx.journal) + LARGE_BATCH_FILES as usize + 5;
            extension = window.saturating_sub(cx.journal.geometry().files_max);
        } else if status.may_grow && self.is_paced {
            extension = PACED_FILES;
        }

        let space = if is_exhausted {
            BacklogSpace::Exhausted
        } else if !status.may_grow {
            BacklogSpace::Short
        } else {
            BacklogSpace::Enough
        };
        cx.journal.set_extension(extension, space);
    }

    /// Returns the number of journal files that the input between two passes fills while there is a backlog.
    fn pass_files(&self, journal: &Journal) -> usize {
        let geometry = journal.geometry();
        (self.pass_bytes.div_ceil(geometry.file_len) as usize).clamp(geometry.files_max / 2, geometry.files_max)
    }

    /// Requests a checkpoint if that may free journal files which the backlog no longer needs.
    fn poll_release(&mut self, now: Instant, cx: &mut WriteBackContext<'_>) {
        if !self.checkpointer.may_free_files(cx) || !self.is_idle() || self.stop != Shutdown::Running {
            self.release_at = None;
            return;
        }

        let is_urgent = cx.tails.backlog().is_empty() || !self.backlog_status.may_grow || cx.journal.is_low_on_files();
        if is_urgent || now >= *self.release_at.get_or_insert(now + RELEASE_DELAY) {
            self.release_at = None;
            self.checkpoint_wanted = true;
        }
    }

    fn poll_pass(&mut self, now: Instant, status: StoreStatus, cx: &mut WriteBackContext<'_>) {
        if self.is_idle() && self.stop == Shutdown::Running && self.pass_is_due(cx) {
            self.begin_pass(cx);
        }
        if self.is_flushing() {
            self.flush(now, cx);
        }

        // A checkpoint ends the replay of older entries, so their file operations must be complete.
        if let Phase::Checkpointing(pass) = &self.phase
            && !self.checkpointer.is_writing()
            && pass.sequence <= cx.journal.durable_sequence()
            && cx.removals.files.is_empty()
            && cx.removals.dirs.are_renames_durable()
            && !status.is_replacing
        {
            let len = self.checkpointer.begin(pass.target, status.metadata_offset, cx);
            self.pass_bytes = pass_bytes(cx.tails.limit(), len);
        }
    }

    fn pass_is_due(&self, cx: &WriteBackContext<'_>) -> bool {
        self.journal_needs_release(cx)
            || cx.tails.dirty_bytes() > self.dirty_trigger
            || (self.blocked_bytes > 0 && cx.tails.dirty_bytes() > 0)
            || self.checkpoint_wanted
    }

    /// Returns whether the journal is short of files, and a pass could release more of them than the last one.
    #[inline]
    fn journal_needs_release(&self, cx: &WriteBackContext<'_>) -> bool {
        let journal = &*cx.journal;
        let used = journal.files_in_use();
        if used < 2 {
            return false;
        }
        let filled = journal.newest_ordinal().unwrap_or(0).saturating_sub(self.last_target) as usize;
        if filled == 0 {
            return false;
        }

        let is_due = if self.is_deferring(cx) {
            // The last pass may have kept earlier files on purpose.
            filled.min(used - 1) > self.pass_files(journal)
        } else {
            used > journal.geometry().files_max / 2
        };
        is_due || journal.is_low_on_files() || journal.awaits_files()
    }

    /// Returns whether there is a backlog that may grow, and the journal with it.
    #[inline]
    fn is_deferring(&self, cx: &WriteBackContext<'_>) -> bool {
        !cx.tails.backlog().is_empty() && self.backlog_status.may_grow
    }

    fn begin_pass(&mut self, cx: &mut WriteBackContext<'_>) {
        assert!(self.is_idle(), "one pass runs at a time");
        self.assess_backlog(cx);

        // A requested pass may have to release a corrupt file, so it keeps none.
        let is_requested = core::mem::take(&mut self.checkpoint_wanted) || self.stop != Shutdown::Running;
        let has_room = !cx.journal.is_low_on_files() && !cx.journal.awaits_files();
        let keeps_files = self.is_deferring(cx) && has_room && !is_requested;

        let pass = Pass::new(&self.journaled, keeps_files, core::mem::take(&mut self.blocked_bytes), cx);
        self.last_target = pass.target;
        self.writer.tail.uses_syncfs = pass.remaining() >= self.syncfs_partitions_min;
        self.phase = Phase::Flushing(pass);
    }

    fn flush(&mut self, now: Instant, cx: &mut WriteBackContext<'_>) {
        let writing = self.choose_writing(now, cx);
        self.is_paced = writing != Writing::Unlimited && self.backlog_limits.policy == WriteBackPolicy::Spare;
        let Phase::Flushing(mut pass) = core::mem::replace(&mut self.phase, Phase::Idle) else {
            unreachable!("a pass is flushing");
        };

        // Each completed write frees some memory. If that ended the deferring, a saturated device would write all records twice.
        if pass.writing != Writing::Deferred || writing == Writing::Unlimited {
            pass.writing = writing;
        }
        while let Some((id, outcome)) = self.writer.poll_ended() {
            pass.handle_write(id, outcome, self.pass_bytes / 2, cx);
        }
        pass.poll(&mut self.journaled, &mut self.writer, &mut self.copier, cx);

        if pass.remaining() > 0 || self.writer.tail.pending > 0 {
            self.phase = Phase::Flushing(pass);
            return;
        }
        pass.sequence = pass.sequence.max(self.merges.advance(self.backlog_status.may_grow, cx));
        self.phase = Phase::Checkpointing(pass);
    }

    /// Decides whether the device has time for the writes of the running pass.
    fn choose_writing(&self, now: Instant, cx: &WriteBackContext<'_>) -> Writing {
        if !self.backlog_status.may_grow {
            return Writing::Unlimited;
        }
        if self.backlog_limits.policy == WriteBackPolicy::Required {
            return Writing::Deferred;
        }

        // If the commits have ceased because appends wait for this pass, the device only looks idle.
        let is_urgent = self.demand(cx.journal, cx.tails).is_urgent;
        let was_busy = matches!(&self.phase, Phase::Flushing(pass) if pass.writing != Writing::Unlimited);
        let is_busy = cx.io.scheduler.is_device_busy(now) || (was_busy && is_urgent);
        if self.stop != Shutdown::Running || !is_busy {
            return Writing::Unlimited;
        }

        // Once there is a backlog, even the guaranteed share would be taken from producers.
        let has_many_shards = cx.io.scheduler.commits.shards > WAITING_SHARDS_MAX;
        let is_saturated = (has_many_shards || !cx.tails.backlog().is_empty()) && !cx.io.scheduler.has_spare();
        // This leaves time for the writes that have started.
        let is_behind = cx.tails.dirty_bytes() > self.dirty_trigger / 2 * 3 || is_urgent;
        if is_saturated || is_behind { Writing::Deferred } else { Writing::Paced }
    }

    /// Handles the completion of an operation. Fails unless its error, if any, is one that may pass.
    pub(crate) fn handle_completion(
        &mut self,
        now: Instant,
        op: OpId,
        result: IoResult,
        cx: &mut WriteBackContext<'_>,
    ) -> Result<(), StorageError> {
        if self.writer.owns(op) {
            return self.writer.handle_completion(now, op, result, cx);
        }
        if op.owner() == OpOwner::Storage(StorageTask::Backlog) {
            self.copier.handle_completion(op, result);
            return Ok(());
        }

        match self.checkpointer.handle_completion(result, cx) {
            Ok(first_ordinal) => self.end_pass(now, first_ordinal, cx),
            Err(error) => self.writer.tail.handle_error(now, &error, cx)?,
        }
        Ok(())
    }

    /// Ends the pass, whose durable checkpoint replays the journal from `first_ordinal`.
    fn end_pass(&mut self, now: Instant, first_ordinal: u64, cx: &mut WriteBackContext<'_>) {
        let Phase::Checkpointing(pass) = core::mem::replace(&mut self.phase, Phase::Idle) else {
            unreachable!("a pass waits for its checkpoint");
        };
        self.writer.tail.is_out_of_space = false;
        self.journaled.remove_below(first_ordinal);

        // The data that this pass left dirty must not start the next one at once.
        self.dirty_trigger = self.pass_bytes.max(cx.tails.dirty_bytes() + self.pass_bytes / 4);

        self.was_incomplete = pass.is_incomplete;
        if pass.is_incomplete {
            self.checkpoint_wanted = true;
            self.writer.tail.retry_at = Some(now + INCOMPLETE_RETRY_DELAY);
        }
        self.assess_backlog(cx);
    }

    fn poll_shutdown(&mut self, now: Instant, status: StoreStatus, cx: &mut WriteBackContext<'_>) {
        match self.stop {
            Shutdown::Running | Shutdown::Done => {}
            Shutdown::Draining => {
                cx.journal.request_sync(cx.io.ids, cx.io.actions);
                if self.is_idle() && cx.journal.is_idle() {
                    self.begin_pass(cx);
                    self.stop = Shutdown::LastPass;
                }
            }
            Shutdown::LastPass => {
                if self.is_idle() {
                    let unfinalized =
                        cx.partitions.iter().filter(|p| p.log_end > p.log_start || p.may_have_files()).map(|p| p.id());
                    self.to_finalize = unfinalized.collect();
                    self.stop = Shutdown::Finalizing;
                }
            }
            Shutdown::Finalizing => self.finalize_segments(status, cx),
            Shutdown::Closing => {
                if cx.journal.close(now, status.metadata_offset, cx.io.ids, cx.io.actions) {
                    self.stop = Shutdown::Done;
                }
            }
        }
    }

    fn finalize_segments(&mut self, status: StoreStatus, cx: &mut WriteBackContext<'_>) {
        while let Some((id, outcome)) = self.writer.poll_ended() {
            if outcome != Outcome::Durable {
                self.to_finalize.push_back(id);
            }
        }

        while self.writer.has_capacity(cx)
            && let Some(id) = self.to_finalize.pop_front()
        {
            let Some(log) = cx.partitions.get(id) else { continue };
            if !is_writable(log, cx.removals) {
                self.to_finalize.push_back(id);
                break;
            }

            // Shutdown does not wait for the backlog, nor for a log that the last pass left out.
            if log.backlog.is_empty() && log.flushed.segment == log.active().base_offset {
                self.writer.begin_finalize(id, cx);
            }
        }

        let is_written = self.to_finalize.is_empty() && cx.slots.in_use() == 0;
        if is_written && status.may_close && self.copier.is_idle(&self.writer) && cx.removals.is_idle() {
            self.stop = Shutdown::Closing;
        }
    }
}

/// Returns the input after which a pass is due, given the sizes of the tail cache and of the last checkpoint.
fn pass_bytes(tail_bytes: usize, checkpoint_len: usize) -> u64 {
    let tail_bytes = tail_bytes as u64;
    let usual = PASS_BYTES.min(tail_bytes / 4);
    if tail_bytes < 2 * PASS_BYTES {
        // A small cache has no room for a longer pass.
        return usual;
    }

    // The rest of the dirty limit takes the appends while the pass runs.
    (PASS_CHECKPOINTS * checkpoint_len as u64).clamp(usual, tail_bytes / 3)
}
