//! Write-back: flushes the tail cache to segment files, writes checkpoints and releases journal files.
//!
//! A *pass* starts when the journal is half full or enough data is dirty. Each partition with entries in the journal
//! files to be released is written in whole blocks. The remainder is *carried* (appended again at the journal's head),
//! or its segment is sealed. Once all of that is durable a checkpoint is synced, and only then are the journal files
//! released.
//!
//! The active segment gets only whole blocks, because a partial block would have to be rewritten, and a torn write could
//! then destroy flushed data. What a pass does with a partition whose records hold back a journal file:
//!
//! | dirty data in memory | has a whole block | has less |
//! |---|---|---|
//! | at most half of the limit | carry if that is cheap, else write | carry, else seal |
//! | more | write | carry, else seal |
//! | more, in very many partitions | write | seal |
//!
//! A write is *deferred* if its log already has a backlog, or if write-back is behind on a busy device. The records then stay
//! in the journal. See `crate::backlog`.
//!
//! A full disk delays a job without losing data. Other I/O errors are fatal, because the on-disk state is then unknown.

mod deferral;
mod foreign_dir;
mod segment_write;
pub mod steps;
mod syncfs;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};
use core::mem::discriminant;

use corelog_base::config::{LogDirSet, WriteBackPolicy};
use corelog_base::io::{Action, EEXIST, FileId, IoError, IoResult, LogLevel, Mark, OpId, Step, StorageTask, is_full};
use corelog_base::types::{Instant, Micros, Now, Offset};
use deferral::{DeferError, Deferrals};
use foreign_dir::ForeignDir;

use crate::ab_file::Slot;
use crate::backlog::copy::{Copier, CopyConditions, CopyContext};
use crate::backlog::{Age, BacklogLimits, BacklogStatus};
use crate::checkpoint::Checkpoint;
use crate::disk_space::DiskSpace;
use crate::job_slots::{JobSlots, unlock};
use crate::journal::format::ENTRY_HEADER_LEN;
use crate::journal::{BacklogSpace, EntryKind, EntryLocation, Journal, NewEntry};
use crate::log::directory_lock::{Holder, LockToken};
use crate::log::index_files;
use crate::log::partition_log::{PartitionLog, WriteBackPlan};
use crate::log::tail::Batch;
use crate::log_table::LogTable;
use crate::read::Reads;
use crate::removal::Removals;
use crate::scheduler::{COPY_PERCENT_MAX, Demand};
use crate::submit::{Io, opened_files, sync_all};
use crate::tail_cache::TailCache;
use crate::writeback::segment_write::{JournaledSpan, SegmentWrite};
use crate::writeback::steps::{
    Destination, apply_index_files, apply_write_back, finalize_steps, is_retriable, preallocation, strip_syncs,
    write_back_steps,
};
use crate::writeback::syncfs::SyncfsBatch;
use crate::{Durability, LogEvents, PartitionId, StorageError, checkpoint};

/// Maximum blocked partitions skipped per poll. A whole topic may be waiting for its predecessor's directories to go.
const SKIPPED_MAX: usize = 64;
/// Smaller tails are carried instead of written, while the pass's carry budget lasts.
const WRITE_THRESHOLD_BYTES: u64 = 256 << 10;
/// Tails of up to this many blocks get a larger carry budget.
const SMALL_TAIL_BLOCKS: u64 = 8;
/// While there is a backlog, the journal keeps this many more files for a large last batch, instead of carrying it. A producer
/// with large batches fills several files before it returns to a partition.
const LARGE_BATCH_FILES: u64 = 2;
/// Approximate limit on carried bytes that are not yet durable, since client writes queue after them.
const CARRY_IN_FLIGHT_BYTES: u64 = 4 << 20;
/// An active segment's index files are appended to after one to two times this many entries.
const INDEX_ENTRIES_BUFFERED: usize = 256;
/// The dirty bytes that start a pass, unless the tail cache is small or checkpoints are large.
const PASS_BYTES: u64 = 64 << 20;
/// A pass takes at least this many times the size of a checkpoint, as far as the tail cache allows.
const PASS_CHECKPOINTS: u64 = 128;
/// While further writes could be deferred, a pass on a busy device starts none beyond this many bytes. It must complete those
/// even if a peak begins.
const STARTED_BYTES_MAX: u64 = 8 << 20;
/// Journal files that the backlog no longer needs get a checkpoint of their own if no other frees them within this time.
const RELEASE_DELAY: Micros = Micros::from_secs(5);
/// Retry delay after a transient error such as a full disk.
const RETRY_DELAY: Micros = Micros::from_secs(1);
/// The time that the copier gets to free a journal file before an incomplete pass is repeated.
const INCOMPLETE_RETRY_DELAY: Micros = Micros::from_millis(50);
/// Retry delay while another shard removes the directory of a deleted topic with the same name.
const DIR_RETRY_DELAY: Micros = Micros::from_millis(10);

/// The purpose of an operation in flight.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "nearly all jobs are writes")]
enum WriteBackJob {
    /// Writes part of a segment. With `syncfs`, the write is durable only after the next [`Self::Syncfs`].
    WriteBack { write: SegmentWrite, syncfs: bool },
    /// Syncs the file system, and with it the `written` segments.
    Syncfs { written: Vec<SegmentWrite> },
    /// Reads the index files that a previous process began, before they are appended to.
    LoadIndex { lock: LockToken, segment: Offset },
    /// Completes the files of an active segment at shutdown.
    Finalize { lock: LockToken },
    /// Writes a checkpoint whose replay starts at `first_ordinal`.
    Checkpoint { first_ordinal: u64 },
}

/// The phase of the current pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pass {
    Idle,
    /// Writing or carrying partitions.
    Flushing(FlushProgress),
    /// Waiting for carried entries to become durable and for removals and segment swaps to finish.
    Carrying {
        target: u64,
        carried_sequence: u64,
    },
    /// The checkpoint is being written.
    Checkpointing,
}

/// The state of [`Pass::Flushing`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FlushProgress {
    /// The pass is to release the journal files below this ordinal.
    target: u64,
    /// The same, for a large batch of which only a partial block is unflushed.
    large_batch_target: u64,
    /// Bytes carried by this pass.
    carried_bytes: u64,
    /// The part of `carried_bytes` that is known to be durable.
    carried_durable: u64,
    /// The journal commit that must be durable before the checkpoint.
    carried_sequence: u64,
    /// The pass has fallen behind, and defers all of its remaining writes.
    is_behind: bool,
}

/// The next step of a pass for one partition.
enum FlushAction {
    /// The pass needs nothing more from the partition.
    Done,
    /// Write to its segment, or defer that.
    Write(WriteBackPlan),
    /// Append its batches in the files to be released, which take `bytes`, to the journal again.
    Carry { bytes: u64 },
    /// Roll the active segment, because only sealing writes a partial block.
    Roll,
    /// Wait until its batches are durable in the journal.
    AwaitJournal,
    /// Wait until its directory is unlocked, or that of a deleted partition with the same name is gone.
    AwaitDirectory,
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

/// The parts of the store that write-back borrows.
pub(crate) struct WriteBackContext<'a> {
    pub(crate) io: Io<'a>,
    pub(crate) partitions: &'a mut LogTable,
    pub(crate) journal: &'a mut Journal,
    pub(crate) tails: &'a mut TailCache,
    pub(crate) disk: &'a mut DiskSpace,
    pub(crate) slots: &'a mut JobSlots,
    pub(crate) removals: &'a mut Removals,
    pub(crate) reads: &'a mut Reads,
    pub(crate) events: &'a mut LogEvents,
}

impl WriteBackContext<'_> {
    fn for_copier(&mut self) -> CopyContext<'_> {
        let Self { io, partitions, journal, tails, disk, removals, events, .. } = self;
        CopyContext { io: io.reborrow(), partitions, journal, tails, disk, removals, events }
    }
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
    /// The shard directory, which has the checkpoints.
    dir: String,
    incarnation: u64,
    /// The generation of the newest durable checkpoint.
    generation: u64,
    /// The operations in flight, each with the files that it opens.
    jobs: BTreeMap<OpId, (WriteBackJob, Vec<FileId>)>,
    /// The partitions with entries in each journal file, by ascending ordinal.
    by_journal_file: VecDeque<(u64, Vec<PartitionId>)>,
    /// Size of the largest append blocked by the dirty limit since the last pass began.
    blocked_bytes: usize,
    syncfs_partitions_min: usize,
    pass: Pass,
    syncfs: SyncfsBatch,
    /// Each attempt at the current checkpoint must first make the removals in these log directories durable.
    unsynced_removals: LogDirSet,
    /// The partitions that the current pass has yet to handle.
    queue: VecDeque<PartitionId>,
    to_finalize: VecDeque<PartitionId>,
    /// Dirty bytes above which a pass starts.
    dirty_trigger: u64,
    /// The input after which a pass is due, in bytes.
    pass_bytes: u64,
    backlog_limits: BacklogLimits,
    /// Both as of the last poll that had a pass or a backlog.
    backlog_status: BacklogStatus,
    backlog_space: BacklogSpace,
    deferrals: Deferrals,
    pub(crate) copier: Copier,
    /// The time of the pass that frees the journal files which the backlog no longer needs.
    release_at: Option<Instant>,
    /// The size of the backlog in bytes, and its age, at the last checkpoint of this process.
    checkpointed_backlog: Option<(u64, Option<Age>)>,
    /// Write every whole block: an append is blocked although little is dirty.
    writes_all: bool,
    /// Also seal segments to flush partial blocks, since the blocked append needs that memory too.
    seals_all: bool,
    /// There are so many partitions that their partial blocks alone take significant memory.
    has_many_partitions: bool,
    /// The cleaner waits for a checkpoint.
    checkpoint_wanted: bool,
    /// The running pass has left out a log because the journal is full.
    is_incomplete: bool,
    /// The last pass that ended was incomplete.
    was_incomplete: bool,
    /// The `target` of the last pass.
    last_target: u64,
    retry_at: Option<Instant>,
    /// The last write-back found no space. During shutdown, any failure that may last counts.
    out_of_space: bool,
    foreign_dir: ForeignDir,
    stop: Shutdown,
}

impl WriteBack {
    /// Creates the state for a shard directory whose newest checkpoint has `generation`.
    pub(crate) fn new(dir: String, incarnation: u64, generation: u64, limits: &crate::LogLimits) -> Self {
        let pass_bytes = pass_bytes(limits.tail_bytes, 0);
        Self {
            dir,
            incarnation,
            generation,
            jobs: BTreeMap::new(),
            by_journal_file: VecDeque::new(),
            blocked_bytes: 0,
            syncfs_partitions_min: limits.syncfs_partitions_min,
            pass: Pass::Idle,
            syncfs: SyncfsBatch::default(),
            unsynced_removals: LogDirSet::default(),
            queue: VecDeque::new(),
            to_finalize: VecDeque::new(),
            dirty_trigger: pass_bytes,
            pass_bytes,
            backlog_limits: BacklogLimits::new(limits),
            backlog_status: BacklogStatus::default(),
            backlog_space: BacklogSpace::Enough,
            deferrals: Deferrals::default(),
            copier: Copier::default(),
            release_at: None,
            checkpointed_backlog: None,
            writes_all: false,
            seals_all: false,
            has_many_partitions: false,
            checkpoint_wanted: false,
            is_incomplete: false,
            was_incomplete: false,
            last_target: 0,
            retry_at: None,
            out_of_space: false,
            foreign_dir: ForeignDir::default(),
            stop: Shutdown::Running,
        }
    }

    #[inline]
    pub(crate) fn is_out_of_space(&self) -> bool {
        self.out_of_space || self.copier.is_out_of_space()
    }

    pub(crate) fn set_backlog_limit(&mut self, bytes: u64) {
        self.backlog_limits.bytes_max = bytes;
    }

    /// Returns the number of checkpoints and `syncfs` calls in flight.
    pub(crate) fn syncs_in_flight(&self) -> usize {
        self.jobs
            .values()
            .filter(|(job, _)| matches!(job, WriteBackJob::Checkpoint { .. } | WriteBackJob::Syncfs { .. }))
            .count()
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        Instant::earliest([self.retry_at, self.release_at, self.copier.next_deadline()])
    }

    /// Returns the generation of the newest durable checkpoint.
    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }

    /// Requests a pass after the running one, if any. Returns the generation of the checkpoint in which it ends.
    pub(crate) fn request_checkpoint(&mut self) -> u64 {
        self.checkpoint_wanted = true;
        self.generation + if self.pass == Pass::Idle { 1 } else { 2 }
    }

    /// Requests a pass unless one is running.
    pub(crate) fn request_pass_if_idle(&mut self) {
        self.checkpoint_wanted |= self.pass == Pass::Idle;
    }

    /// Returns whether the pass has finished flushing and is about to write its checkpoint.
    pub(crate) fn is_before_checkpoint(&self) -> bool {
        matches!(self.pass, Pass::Carrying { .. })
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
        }
        is_in_backlog
    }

    /// Returns the work that cannot wait for spare bandwidth.
    pub(crate) fn demand(&self, journal: &Journal, tails: &TailCache) -> Demand {
        // Appends wait or fail until the running pass ends.
        let blocks_appends =
            self.pass != Pass::Idle && (self.blocked_bytes > 0 || self.writes_all || self.out_of_space);

        // The margins admit a large batch, and leave time for the checkpoint.
        let lacks_memory = tails.dirty_bytes() >= tails.dirty_bytes_max() as u64 / 8 * 7
            || (self.backlog_status.may_grow && tails.dirty_bytes() >= 2 * self.dirty_trigger);
        let lacks_files = journal.prepared_bytes() + journal.growth_bytes() <= journal.geometry().file_len / 4
            || journal.awaits_files()
            || journal.is_low_on_files();

        Demand {
            copy_percent: if self.copier.is_awaited() { COPY_PERCENT_MAX } else { self.backlog_status.copy_percent },
            is_urgent: blocks_appends || lacks_memory || lacks_files,
        }
    }

    /// Returns the size of the writes to segments that are queued or in flight.
    fn started_bytes(&self) -> u64 {
        let mut bytes = 0;
        for (job, _) in self.jobs.values() {
            if let WriteBackJob::WriteBack { write: SegmentWrite { plan, deferred: None, .. }, .. } = job {
                bytes += plan.to - plan.from;
            }
        }
        bytes
    }

    /// Records that a partition has an entry in the journal file with this ordinal.
    pub(crate) fn track(&mut self, ordinal: u64, id: PartitionId) {
        let at = self.by_journal_file.partition_point(|(o, _)| *o < ordinal);
        match self.by_journal_file.get_mut(at).filter(|(o, _)| *o == ordinal) {
            Some((_, listed)) if listed.last() == Some(&id) => {}
            Some((_, listed)) => listed.push(id),
            None => self.by_journal_file.insert(at, (ordinal, vec![id])),
        }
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

    fn submit(&mut self, job: WriteBackJob, steps: Vec<Step>, cx: &mut WriteBackContext<'_>) {
        let opened = opened_files(&steps);
        self.jobs.insert(cx.io.submit(StorageTask::WriteBack, steps), (job, opened));
    }

    /// Starts or advances a pass, and shutdown.
    pub(crate) fn poll(&mut self, now: Now, status: StoreStatus, cx: &mut WriteBackContext<'_>) {
        if self.pass != Pass::Idle {
            while let Some(write) = self.deferrals.poll_durable(cx.journal.durable_sequence()) {
                self.written_back(write, cx);
            }
        }

        let has_backlog = !cx.tails.backlog().is_empty() || cx.journal.backlog_files() > 0;
        let is_exhausted = self.backlog_space == BacklogSpace::Exhausted;
        if has_backlog || is_exhausted || self.pass != Pass::Idle || self.release_at.is_some() {
            self.assess_backlog(cx);
            self.poll_release(now.monotonic, cx);
        }

        self.retry_at.take_if(|at| *at <= now.monotonic);
        if self.retry_at.is_none() {
            self.poll_phases(now, status, cx);
        }

        if !cx.tails.backlog().is_empty() || self.copier.has_work() {
            let conditions = CopyConditions {
                policy: self.backlog_limits.policy,
                status: self.backlog_status,
                is_pass_flushing: matches!(self.pass, Pass::Flushing(_)),
                is_stopping: self.stop != Shutdown::Running,
            };
            self.copier.poll(now.monotonic, conditions, &mut cx.for_copier());
        }
    }

    /// Compares the backlog with its limits, and lets the journal grow as far as they allow.
    fn assess_backlog(&mut self, cx: &mut WriteBackContext<'_>) {
        let mut status = self.backlog_limits.status(cx.tails.backlog(), cx.journal, cx.disk);

        // Without room for its extent list, a log can be written only once its backlog is copied. That holds even if
        // the backlog has no journal file of its own yet.
        let lacks_list_space = self.was_incomplete && !cx.tails.backlog().is_empty();

        // Only another copy shows that the disk has space again.
        let is_exhausted = self.copier.is_out_of_space() && !cx.tails.backlog().is_empty();
        if lacks_list_space || is_exhausted {
            status.copy_percent = COPY_PERCENT_MAX;
        }
        self.backlog_status = status;

        // Besides the files of a pass, the journal needs the previous one, the reserve, and room while the pass runs.
        let mut extension = 0;
        if status.may_grow && !cx.tails.backlog().is_empty() {
            let window = self.pass_files(cx.journal) + LARGE_BATCH_FILES as usize + 5;
            extension = window.saturating_sub(cx.journal.geometry().files_max);
        }

        self.backlog_space = if is_exhausted {
            BacklogSpace::Exhausted
        } else if !status.may_grow {
            BacklogSpace::Short
        } else {
            BacklogSpace::Enough
        };
        cx.journal.set_extension(extension, self.backlog_space);
    }

    /// Returns the number of journal files that the input between two passes fills while there is a backlog.
    fn pass_files(&self, journal: &Journal) -> usize {
        let geometry = journal.geometry();
        (self.pass_bytes.div_ceil(geometry.file_len) as usize).clamp(geometry.files_max / 2, geometry.files_max)
    }

    /// Requests a checkpoint if that may free journal files which the backlog no longer needs.
    fn poll_release(&mut self, now: Instant, cx: &mut WriteBackContext<'_>) {
        let backlog = cx.tails.backlog();

        // A deleted topic can leave unused files behind older ones that are still needed.
        let file_len = cx.journal.geometry().file_len;
        let has_shrunk = |(bytes, age)| age != backlog.oldest() || bytes >= backlog.bytes() + file_len;
        let may_free = cx.journal.backlog_files() > 0 && self.checkpointed_backlog.is_none_or(has_shrunk);
        if !may_free || self.pass != Pass::Idle || self.stop != Shutdown::Running {
            self.release_at = None;
            return;
        }

        let is_urgent = backlog.is_empty() || !self.backlog_status.may_grow || cx.journal.is_low_on_files();
        if is_urgent || now >= *self.release_at.get_or_insert(now + RELEASE_DELAY) {
            self.release_at = None;
            self.checkpoint_wanted = true;
        }
    }

    fn poll_phases(&mut self, now: Now, status: StoreStatus, cx: &mut WriteBackContext<'_>) {
        // Loop over transitions that need no I/O, since no completion would trigger the next poll.
        loop {
            let step = |wb: &WriteBack| (discriminant(&wb.pass), wb.stop);
            let before = step(self);
            self.poll_pass(now.monotonic, status, cx);
            self.poll_shutdown(now, status, cx);
            if before == step(self) {
                break;
            }
        }
    }

    fn poll_pass(&mut self, now: Instant, status: StoreStatus, cx: &mut WriteBackContext<'_>) {
        if self.pass == Pass::Idle && self.pass_is_due(cx) {
            self.begin_pass(cx);
        }
        if let Pass::Flushing(progress) = self.pass {
            self.pass = self.flush_queue(now, progress, cx);
        }

        // A checkpoint ends the replay of older entries, so their file operations must be complete.
        if let Pass::Carrying { target, carried_sequence } = self.pass
            && carried_sequence <= cx.journal.durable_sequence()
            && cx.removals.files.is_empty()
            && cx.removals.dirs.are_renames_durable()
            && !status.is_replacing
        {
            self.begin_checkpoint(target, status, cx);
        }
    }

    fn pass_is_due(&self, cx: &WriteBackContext<'_>) -> bool {
        match self.stop {
            Shutdown::Running => {
                self.journal_needs_release(cx)
                    || cx.tails.dirty_bytes() > self.dirty_trigger
                    || (self.blocked_bytes > 0 && cx.tails.dirty_bytes() > 0)
                    || self.checkpoint_wanted
            }
            // Shutdown starts its last pass itself.
            Shutdown::Draining | Shutdown::LastPass | Shutdown::Finalizing | Shutdown::Closing | Shutdown::Done => {
                false
            }
        }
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
        assert!(self.pass == Pass::Idle, "one pass runs at a time");
        self.assess_backlog(cx);
        let is_requested = core::mem::take(&mut self.checkpoint_wanted);

        let mut target = cx.journal.newest_ordinal().unwrap_or(0);
        let mut large_batch_target = target;

        // The last batch of a busy partition ends in a partial block, so it stays unflushed. With many partitions, most of
        // those are in the previous file, and carrying them would be a second write. A requested pass may have to
        // release a corrupt file, so it leaves none.
        let has_room = !cx.journal.is_low_on_files() && !cx.journal.awaits_files();
        if self.is_deferring(cx) && has_room && !is_requested && self.stop == Shutdown::Running {
            target = cx.journal.previous_ordinal().unwrap_or(target);
            large_batch_target = target.saturating_sub(LARGE_BATCH_FILES);
        }
        self.last_target = target;

        // With more dirty data than this, the normal rules free enough memory.
        let is_mostly_clean = cx.tails.dirty_bytes() <= cx.tails.limit() as u64 / 2;
        // The previous pass may already have freed enough.
        let wanted = core::mem::take(&mut self.blocked_bytes);
        let is_blocked = wanted > 0 && !cx.tails.has_room(wanted);
        self.writes_all = is_blocked && is_mostly_clean;

        // Entries that are not carried, such as log start offsets, must also be durable before their file is released.
        let carried_sequence = cx.journal.request_sync(cx.io.ids, cx.io.actions);

        // The partitions in the oldest journal files go first.
        let mut seen = BTreeSet::new();
        self.queue.clear();
        for &id in self.by_journal_file.iter().flat_map(|(_, ids)| ids) {
            if seen.insert(id) {
                self.queue.push_back(id);
            }
        }

        // Writing whole blocks leaves less than one block per partition.
        let partial_block_bytes = self.queue.len() * cx.io.block;
        self.has_many_partitions = partial_block_bytes > cx.tails.limit() / 4;
        self.seals_all = self.writes_all && partial_block_bytes + wanted > cx.tails.dirty_bytes_max();

        self.syncfs.begin_pass(self.queue.len() >= self.syncfs_partitions_min, cx.tails.limit());
        self.pass = Pass::Flushing(FlushProgress {
            target,
            large_batch_target,
            carried_bytes: 0,
            carried_durable: 0,
            carried_sequence,
            is_behind: false,
        });
    }

    /// Handles queued partitions as far as the limits on I/O in flight allow. Returns the next phase of the pass.
    fn flush_queue(&mut self, now: Instant, mut progress: FlushProgress, cx: &mut WriteBackContext<'_>) -> Pass {
        let freed_files = cx.journal.oldest_ordinal().map_or(0, |oldest| progress.target.saturating_sub(oldest));
        if progress.carried_sequence <= cx.journal.durable_sequence() {
            progress.carried_durable = progress.carried_bytes;
        }

        // Each completed write frees some memory. If that ended the deferring, a saturated device would write all records twice.
        let is_optional = self.is_writing_optional(now, cx);
        progress.is_behind |= is_optional && self.is_behind(cx);
        let prefers_deferring = match self.backlog_limits.policy {
            WriteBackPolicy::Required => self.backlog_status.may_grow,
            WriteBackPolicy::Spare => is_optional && progress.is_behind,
        };

        // Skipped partitions and carried entries both wait for I/O, whose completion triggers another poll.
        let mut skipped = VecDeque::new();
        while cx.slots.has_capacity()
            && self.deferrals.has_capacity()
            && skipped.len() < SKIPPED_MAX
            && progress.carried_bytes - progress.carried_durable < CARRY_IN_FLIGHT_BYTES
        {
            let Some(id) = self.queue.pop_front() else { break };
            let Some(log) = cx.partitions.get(id) else { continue };

            // A segment file has no holes, so a log with a backlog defers in any case.
            let needs_files = log.is_truncating() || cleaner_awaits_seal(log);
            let defers = !log.backlog.is_empty() || (prefers_deferring && !needs_files);
            if is_optional && !defers && self.started_bytes() > STARTED_BYTES_MAX {
                self.queue.push_front(id);
                break;
            }

            match self.choose_action(log, &progress, freed_files, defers, cx) {
                FlushAction::Done => {}
                FlushAction::Write(plan) => {
                    if !self.begin_write_back(id, plan, defers, cx) {
                        skipped.push_back(id);
                    }
                }
                FlushAction::Carry { bytes } => {
                    let sequence = self.carry(id, progress.target, cx);
                    progress.carried_bytes += bytes;
                    progress.carried_sequence = progress.carried_sequence.max(sequence);
                }
                FlushAction::Roll => {
                    let log = &mut cx.partitions[id];
                    // The first append sets the time of the new segment.
                    cx.tails.roll(log, 0);
                    self.queue.push_front(id);
                }
                FlushAction::AwaitJournal => {
                    // Below the fsync durability level, nothing else may request this sync.
                    cx.journal.request_sync(cx.io.ids, cx.io.actions);
                    skipped.push_back(id);
                }
                FlushAction::AwaitDirectory => skipped.push_back(id),
            }
        }
        self.queue.append(&mut skipped);

        if let Some(written) = self.syncfs.take_due() {
            let steps = sync_all(written.iter().map(|write| write.log_dir).collect());
            self.submit(WriteBackJob::Syncfs { written }, steps, cx);
        }

        if self.queue.is_empty() && cx.slots.in_use() == 0 && self.syncfs.is_idle() && self.deferrals.is_idle() {
            Pass::Carrying { target: progress.target, carried_sequence: progress.carried_sequence }
        } else {
            Pass::Flushing(progress)
        }
    }

    /// Returns whether writes to segments compete with commits, and could be deferred instead.
    fn is_writing_optional(&self, now: Instant, cx: &WriteBackContext<'_>) -> bool {
        self.backlog_status.may_grow && self.stop == Shutdown::Running && cx.io.scheduler.is_device_busy(now)
    }

    /// Returns whether the spare bandwidth is too little for the running pass.
    fn is_behind(&self, cx: &WriteBackContext<'_>) -> bool {
        // Once there is a backlog, even the guaranteed share would be taken from producers.
        if !cx.tails.backlog().is_empty() && !cx.io.scheduler.has_spare() {
            return true;
        }

        // This leaves time for the writes that have started.
        cx.tails.dirty_bytes() > self.dirty_trigger / 2 * 3 || self.demand(cx.journal, cx.tails).is_urgent
    }

    /// Decides the next step for a partition, in a pass that is to release `freed_files` journal files.
    fn choose_action(
        &self,
        log: &PartitionLog,
        progress: &FlushProgress,
        freed_files: u64,
        defers: bool,
        cx: &WriteBackContext<'_>,
    ) -> FlushAction {
        if !log.lock.admits(Holder::WriteBack) || cx.removals.dirs.contains(&log.dir()) {
            return FlushAction::AwaitDirectory;
        }

        let durable = cx.journal.durable_sequence();
        let batches_max = if defers { deferral::batches_max(cx.journal) } else { usize::MAX };
        let small_plan = match log.plan_write_back(durable, cx.io.block as u64, batches_max) {
            Some(plan) if plan.seal.is_some() || plan.to - plan.from >= WRITE_THRESHOLD_BYTES => {
                return FlushAction::Write(plan);
            }
            // The limit on its batches may have kept it small, and more remains.
            Some(plan) if defers && log.unflushed().nth(batches_max).is_some() => return FlushAction::Write(plan),
            plan => plan,
        };
        if cleaner_awaits_seal(log) {
            // There is no plan that seals the segment, so some of its batches are not durable yet.
            return FlushAction::AwaitJournal;
        }

        // Many small tails can fill the dirty budget. Then each of them is written, and if necessary sealed early.
        // So can the last batches of many partitions, which are kept whole for the sake of a partial block.
        let must_unpin = cx.tails.must_unpin(log);
        let is_under_pressure = must_unpin || self.writes_all || cx.tails.dirty_bytes() > cx.tails.limit() as u64 / 2;
        let seals = must_unpin || self.seals_all || (is_under_pressure && self.has_many_partitions);
        let is_large = |batch: &Batch| u64::from(batch.size) > SMALL_TAIL_BLOCKS * cx.io.block as u64;
        let ends_in_large_batch = small_plan.is_none() && log.unflushed().next().is_some_and(is_large);
        let target = if ends_in_large_batch { progress.large_batch_target } else { progress.target };
        let blocks_release = log.is_needed_below(target, cx.journal.geometry().whole_batch_max());
        let must_free_memory = is_under_pressure && log.unflushed().next().is_some();
        if !blocks_release && !must_free_memory {
            return FlushAction::Done;
        }

        // Carrying releases journal files without a small write to each segment, but frees no memory. A deferred write
        // is cheaper than either.
        let has_whole_blocks = small_plan.is_some();
        let may_carry = if has_whole_blocks { !is_under_pressure && !defers } else { !seals };
        if blocks_release
            && may_carry
            && let Some(bytes) = bytes_to_carry(log, has_whole_blocks, progress, freed_files, cx.journal)
        {
            return FlushAction::Carry { bytes };
        }

        match small_plan {
            Some(plan) => FlushAction::Write(plan),
            None if !blocks_release && !seals => FlushAction::Done,
            None if log.unflushed().any(|batch| batch.sequence > durable) => FlushAction::AwaitJournal,
            None => FlushAction::Roll,
        }
    }

    /// Re-appends a partition's unflushed batches from journal files below `target`. Returns the last commit sequence.
    fn carry(&mut self, id: PartitionId, target: u64, cx: &mut WriteBackContext<'_>) -> u64 {
        let p = &mut cx.partitions[id];
        cx.tails.shrink(p);

        let carried: Vec<_> = p.unflushed().filter(|b| b.ordinal < target).copied().collect();
        let mut sequence = 0;
        for batch in carried {
            let location = carry_batch(p, &batch, cx.journal);
            sequence = location.sequence;
            self.track(location.ordinal, id);
        }
        sequence
    }

    /// Starts writing `plan`, unless the segment's index files must be read first. The partition is then requeued. Returns
    /// false if it must wait for the journal or for its backlog.
    fn begin_write_back(
        &mut self,
        id: PartitionId,
        plan: WriteBackPlan,
        defers: bool,
        cx: &mut WriteBackContext<'_>,
    ) -> bool {
        let p = &mut cx.partitions[id];
        let segment = &p.segments[p.segment_of(plan.segment)];
        let (offset_entries, time_entries) = index_files::entries_below(segment, &plan);

        // With one threshold, partitions with equal rates would all write their indexes in the same pass.
        let entries_max = INDEX_ENTRIES_BUFFERED + id.0 as usize % INDEX_ENTRIES_BUFFERED;
        let writes_index = plan.seal.is_some() || offset_entries >= entries_max;
        if writes_index && !segment.index_loaded {
            let steps = index_files::read_steps(&p.dir(), segment, cx.io.ids);
            let lock = cx.slots.acquire(p, Holder::WriteBack);
            self.submit(WriteBackJob::LoadIndex { lock, segment: plan.segment }, steps, cx);
            return true;
        }

        let deferred = match defers.then(|| self.deferrals.journal(p, &plan, cx.journal)) {
            Some(Ok(deferred)) => Some(deferred),
            None => None,
            Some(Err(_)) if p.backlog.is_empty() => None,
            Some(Err(DeferError::ListTooLarge)) => {
                // The only way forward is a direct write.
                self.copier.request(id, Offset::MAX);
                return false;
            }
            Some(Err(DeferError::JournalFull)) if cx.journal.is_preparing() => return false,
            Some(Err(DeferError::JournalFull)) => {
                // Only a checkpoint frees journal files, so this pass must end without the log.
                self.is_incomplete = true;
                return true;
            }
        };

        let destination = match (deferred, plan.seal) {
            (Some(JournaledSpan { span, .. }), _) => {
                Destination::Backlog { has_snapshot: span.has_snapshot, has_indexes: span.has_indexes }
            }
            (None, Some(_)) => Destination::Segment { allocate: None },
            (None, None) => {
                Destination::Segment { allocate: preallocation(p, plan.from..plan.to, cx.disk.available, cx.io.block) }
            }
        };
        let indexed = writes_index.then_some((offset_entries, time_entries));
        let mut steps = write_back_steps(p, &plan, indexed, destination, cx.io.ids);

        let lock = cx.slots.acquire(p, Holder::WriteBack);
        let write = SegmentWrite { lock, log_dir: p.log_dir(), plan, indexed: indexed.unwrap_or_default(), deferred };
        if steps.is_empty() {
            cx.slots.release_slot();
            self.files_written(write, cx);
            return true;
        }

        let syncfs = self.syncfs.begin();
        if syncfs {
            strip_syncs(&mut steps);
        }
        self.submit(WriteBackJob::WriteBack { write, syncfs }, steps, cx);
        true
    }

    /// Handles the completion of an operation of the copier.
    pub(crate) fn handle_copy_completion(
        &mut self,
        now: Instant,
        op: OpId,
        result: IoResult,
        cx: &mut WriteBackContext<'_>,
    ) -> Result<(), StorageError> {
        self.copier.handle_completion(now, op, result, &mut cx.for_copier())
    }

    /// Handles the completion of an operation. Fails unless its error, if any, is one that may pass.
    pub(crate) fn handle_completion(
        &mut self,
        now: Now,
        op: OpId,
        result: IoResult,
        cx: &mut WriteBackContext<'_>,
    ) -> Result<(), StorageError> {
        let (job, opened) = self.jobs.remove(&op).expect("the operation is in flight");

        match (job, result) {
            // Indexes are only hints, so unreadable files count as empty.
            (WriteBackJob::LoadIndex { lock, segment }, result) => {
                if result.is_err() {
                    cx.io.close(opened);
                }
                let id = lock.partition();
                if let Some(p) = cx.partitions.get_mut(id) {
                    apply_index_files(p, segment, &result.unwrap_or_default());
                    self.queue.push_front(id);
                }
                cx.slots.release(lock, cx.partitions, cx.removals);
            }
            (job, Err(error)) => self.job_failed(now, job, opened, &error, cx)?,
            (WriteBackJob::WriteBack { write, syncfs: true }, Ok(_)) => {
                cx.slots.release_slot();
                self.syncfs.ended(Some(write));
            }
            (WriteBackJob::WriteBack { write, syncfs: false }, Ok(_)) => {
                cx.slots.release_slot();
                self.files_written(write, cx);
            }
            (WriteBackJob::Syncfs { written }, Ok(_)) => {
                self.syncfs.synced();
                for write in written {
                    self.files_written(write, cx);
                }
            }
            (WriteBackJob::Finalize { lock }, Ok(_)) => {
                if let Some(p) = cx.partitions.get_mut(lock.partition()) {
                    p.has_dir = true;
                }
                cx.slots.release(lock, cx.partitions, cx.removals);
            }
            (WriteBackJob::Checkpoint { first_ordinal }, Ok(_)) => {
                self.out_of_space = false;
                self.checkpoint_written(first_ordinal, cx);

                self.was_incomplete = core::mem::take(&mut self.is_incomplete);
                if self.was_incomplete {
                    self.checkpoint_wanted = true;
                    self.retry_at = Some(now.monotonic + INCOMPLETE_RETRY_DELAY);
                }
            }
        }
        Ok(())
    }

    /// Schedules the retry of a failed job.
    fn job_failed(
        &mut self,
        now: Now,
        job: WriteBackJob,
        opened: Vec<FileId>,
        error: &IoError,
        cx: &mut WriteBackContext<'_>,
    ) -> Result<(), StorageError> {
        if !is_retriable(error) {
            return Err(StorageError::Io(error.clone()));
        }

        let is_path_taken = error.errno == EEXIST;
        if !is_path_taken {
            let hint = if is_full(error) { " (is the disk full?)" } else { "" };
            cx.io.log(LogLevel::Error, format!("{error}{hint}; retrying"));

            // A lack of file descriptors or memory may last, so shutdown must time out on it as on a full disk.
            self.out_of_space |= is_full(error) || cx.slots.is_stopping;
        }
        cx.io.close(opened);

        self.retry_at = Some(now.monotonic + if is_path_taken { DIR_RETRY_DELAY } else { RETRY_DELAY });

        if is_path_taken
            && let WriteBackJob::WriteBack { write: SegmentWrite { lock, .. }, .. } | WriteBackJob::Finalize { lock } =
                &job
        {
            self.handle_path_taken(now, lock.partition(), error, cx);
        }

        match job {
            WriteBackJob::WriteBack { write, syncfs } => {
                if syncfs {
                    self.syncfs.ended(None);
                }
                cx.slots.release_slot();
                self.requeue(write.lock, error.step > 0, cx);
            }
            WriteBackJob::Syncfs { written } => {
                self.syncfs.synced();
                for write in written.into_iter().rev() {
                    self.requeue(write.lock, true, cx);
                }
            }
            WriteBackJob::Finalize { lock } => {
                let id = lock.partition();
                Self::mark_partial_dir(id, error.step > 0, cx);
                self.to_finalize.push_back(id);
                cx.slots.release(lock, cx.partitions, cx.removals);
            }
            WriteBackJob::Checkpoint { first_ordinal, .. } => {
                self.pass = Pass::Carrying { target: first_ordinal, carried_sequence: 0 };
            }
            WriteBackJob::LoadIndex { .. } => {}
        }
        Ok(())
    }

    /// Handles the failure to create a partition's directory because one of that name exists.
    fn handle_path_taken(&mut self, now: Now, id: PartitionId, error: &IoError, cx: &mut WriteBackContext<'_>) {
        // If the partition was deleted meanwhile, the directory is not its to remove.
        cx.removals.dirs.cancel(id);

        let is_resolved = |id: PartitionId| cx.partitions.get(id).is_none_or(|log| log.has_dir);
        if self.foreign_dir.record_conflict(id, now.monotonic, is_resolved) {
            let message = format!("{error}: the path exists and does not belong to this broker; move it away");
            cx.io.log(LogLevel::Error, message);

            // Let shutdown time out, as it does on a full disk.
            self.out_of_space |= cx.slots.is_stopping;
        }
    }

    /// Requeues a partition after a failed write or sync. `has_begun` means that the first step succeeded.
    fn requeue(&mut self, lock: LockToken, has_begun: bool, cx: &mut WriteBackContext<'_>) {
        let id = lock.partition();
        Self::mark_partial_dir(id, has_begun, cx);
        if has_begun {
            self.queue.push_front(id);
        } else {
            self.queue.push_back(id);
        }
        unlock(lock, cx.partitions, cx.removals);
    }

    /// Records that a failed job has already created the directory, which is its first step.
    fn mark_partial_dir(id: PartitionId, has_begun: bool, cx: &mut WriteBackContext<'_>) {
        if let Some(p) = cx.partitions.get_mut(id) {
            p.has_partial_dir |= has_begun && !p.has_dir;
        }
    }

    /// Continues a write-back whose files are durable.
    fn files_written(&mut self, write: SegmentWrite, cx: &mut WriteBackContext<'_>) {
        if write.deferred.is_some() { self.deferrals.push(write) } else { self.written_back(write, cx) }
    }

    /// Advances a partition's flush point after its write-back became durable.
    fn written_back(&mut self, write: SegmentWrite, cx: &mut WriteBackContext<'_>) {
        let SegmentWrite { lock, plan, indexed, deferred, .. } = write;
        self.out_of_space = false;
        let id = lock.partition();
        unlock(lock, cx.partitions, cx.removals);
        let Some(p) = cx.partitions.get_mut(id) else { return };

        assert!(deferred.is_some() || p.backlog.is_empty(), "a segment file has no holes");
        cx.tails.update(p, |log, _| {
            apply_write_back(log, &plan, indexed);
            if let Some(JournaledSpan { span, .. }) = deferred {
                log.backlog.push(span);
            }
        });
        if deferred.is_some() {
            cx.io.actions.push(Action::Mark(Mark::WriteBackDeferred));
        }

        cx.tails.handle_written_back(p);
        if indexed != (0, 0) || plan.seal.is_some() {
            cx.reads.index_written(id, plan.segment);
        }

        // One job has a size limit and stays within a segment, so the partition may need another.
        if let Pass::Flushing(FlushProgress { target, .. }) = self.pass {
            let blocks_release = p.is_needed_below(target, cx.journal.geometry().whole_batch_max());
            let is_stopping = self.stop != Shutdown::Running;
            let is_awaited = p.is_truncating() || cleaner_awaits_seal(p);
            let has_more = cx.tails.dirty_bytes() > self.pass_bytes / 2 || cx.tails.must_unpin(p);
            if blocks_release || is_stopping || is_awaited || has_more {
                self.queue.push_back(id);
            }
        }
    }

    fn begin_checkpoint(&mut self, target: u64, status: StoreStatus, cx: &mut WriteBackContext<'_>) {
        // The flushed offset only covers durable journal entries, so the checkpoint cannot be ahead of the journal.
        let first_ordinal = Self::first_needed_ordinal(cx).min(target);
        let generation = self.generation + 1;
        for p in cx.partitions.iter_mut() {
            p.compaction.checkpoint_begun(p.written_point().segment);
        }

        let partitions = cx.partitions.capture();
        let journal_end = (self.incarnation, cx.journal.durable_sequence());
        self.checkpointed_backlog = Some((cx.tails.backlog().bytes(), cx.tails.backlog().oldest()));

        let checkpoint =
            Checkpoint { metadata_offset: status.metadata_offset, journal_end, partitions, ..Checkpoint::default() };
        let (backlog_files, archived_files) = cx.journal.begin_checkpoint(first_ordinal, &checkpoint.needed_files());
        let content = Checkpoint { backlog_files, archived_files, ..checkpoint }.to_bytes();
        self.pass_bytes = pass_bytes(cx.tails.limit(), content.len());

        let version = checkpoint::KIND.version;
        let incarnation = self.incarnation;
        let slot = Slot { version, generation, first_ordinal, incarnation, content };
        let mut steps = checkpoint::KIND.write(&self.dir, &slot, cx.io.block, cx.io.ids);

        // The checkpoint forgets the deleted segments, so their files must not reappear after it.
        self.unsynced_removals = self.unsynced_removals.iter().chain(cx.removals.take_unsynced().iter()).collect();
        steps.splice(..0, sync_all(self.unsynced_removals));

        self.pass = Pass::Checkpointing;
        self.submit(WriteBackJob::Checkpoint { first_ordinal }, steps, cx);
    }

    /// Returns the ordinal of the oldest journal file that has an unflushed batch, or else of the newest file.
    fn first_needed_ordinal(cx: &WriteBackContext<'_>) -> u64 {
        let needed = cx.partitions.iter().filter_map(PartitionLog::oldest_needed_ordinal).min();
        needed.unwrap_or(u64::MAX).min(cx.journal.newest_ordinal().unwrap_or(0))
    }

    /// Ends the pass by releasing the journal files that the durable checkpoint does not need.
    fn checkpoint_written(&mut self, first_ordinal: u64, cx: &mut WriteBackContext<'_>) {
        assert!(self.pass == Pass::Checkpointing, "a pass waits for its checkpoint");
        self.generation += 1;
        self.unsynced_removals = LogDirSet::default();
        for log in cx.partitions.iter_mut() {
            log.compaction.checkpoint_written();
        }

        cx.journal.set_checkpoint_generation(self.generation);
        cx.journal.release(first_ordinal);
        while self.by_journal_file.front().is_some_and(|(ordinal, _)| *ordinal < first_ordinal) {
            self.by_journal_file.pop_front();
        }

        // The data that this pass left dirty must not start the next one at once.
        self.dirty_trigger = self.pass_bytes.max(cx.tails.dirty_bytes() + self.pass_bytes / 4);
        self.pass = Pass::Idle;
        self.assess_backlog(cx);
    }

    fn poll_shutdown(&mut self, now: Now, status: StoreStatus, cx: &mut WriteBackContext<'_>) {
        match self.stop {
            Shutdown::Running | Shutdown::Done => {}
            Shutdown::Draining => {
                cx.journal.request_sync(cx.io.ids, cx.io.actions);
                if self.pass == Pass::Idle && cx.journal.is_idle() {
                    self.begin_pass(cx);
                    self.stop = Shutdown::LastPass;
                }
            }
            Shutdown::LastPass => {
                if self.pass == Pass::Idle {
                    let unfinalized =
                        cx.partitions.iter().filter(|p| p.log_end > p.log_start || p.may_have_files()).map(|p| p.id());
                    self.to_finalize = unfinalized.collect();
                    self.stop = Shutdown::Finalizing;
                }
            }
            Shutdown::Finalizing => self.finalize_segments(status, cx),
            Shutdown::Closing => {
                if cx.journal.close(now.monotonic, status.metadata_offset, cx.io.ids, cx.io.actions) {
                    self.stop = Shutdown::Done;
                }
            }
        }
    }

    /// Writes the unflushed rest of each active segment and truncates the files to their exact length, so that
    /// external tools can read them. Recovery still takes these bytes from the journal.
    fn finalize_segments(&mut self, status: StoreStatus, cx: &mut WriteBackContext<'_>) {
        while cx.slots.has_capacity() {
            let Some(id) = self.to_finalize.pop_front() else { break };
            let Some(p) = cx.partitions.get_mut(id) else { continue };
            let dir = p.dir();
            if !p.lock.admits(Holder::WriteBack) || cx.removals.dirs.contains(&dir) {
                self.to_finalize.push_back(id);
                break;
            }

            // Shutdown does not wait for the backlog, nor for a log that the last pass left out.
            if !p.backlog.is_empty() || p.flushed.segment != p.active().base_offset {
                continue;
            }

            let lock = cx.slots.acquire(p, Holder::WriteBack);
            let active = p.active();
            if !active.index_loaded {
                let job = WriteBackJob::LoadIndex { lock, segment: active.base_offset };
                let steps = index_files::read_steps(&dir, active, cx.io.ids);
                self.to_finalize.push_back(id);
                self.submit(job, steps, cx);
                continue;
            }

            let steps = finalize_steps(p, &dir, cx.io.block, cx.io.ids);
            self.submit(WriteBackJob::Finalize { lock }, steps, cx);
        }

        let is_written = self.to_finalize.is_empty() && cx.slots.in_use() == 0;
        if is_written && status.may_close && self.copier.is_idle() && cx.removals.is_idle() {
            self.stop = Shutdown::Closing;
        }
    }
}

/// Returns the journal space that carrying a partition's batches takes, or `None` if they cannot be carried.
fn bytes_to_carry(
    log: &PartitionLog,
    has_whole_blocks: bool,
    progress: &FlushProgress,
    freed_files: u64,
    journal: &Journal,
) -> Option<u64> {
    let geometry = journal.geometry();
    let mut count = 0;
    let mut bytes = 0;
    for batch in log.unflushed() {
        // A fragmented batch is never carried.
        if batch.size as usize > geometry.whole_batch_max() {
            return None;
        }
        if batch.ordinal < progress.target {
            count += 1;
            bytes += u64::from(batch.size) + ENTRY_HEADER_LEN as u64;
        }
    }

    // Partial blocks cannot be written, so they get most of the carry budget.
    let is_small = bytes <= SMALL_TAIL_BLOCKS * geometry.block as u64;
    let mut budget = geometry.file_len / 4;
    if !has_whole_blocks && is_small && journal.files_free() > 1 {
        budget = budget.max(freed_files * geometry.file_len / 2);
    }

    let fits = progress.carried_bytes + bytes <= budget && journal.has_reserve_for(count, bytes as usize);
    fits.then_some(bytes)
}

/// Returns whether the partition has a closed segment that is not sealed and that the cleaner's round covers.
fn cleaner_awaits_seal(p: &PartitionLog) -> bool {
    p.flushed.segment < p.compaction.round_end.min(p.active().base_offset)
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

/// Appends an unflushed batch to the journal again, which must have room for it.
fn carry_batch(log: &mut PartitionLog, batch: &Batch, journal: &mut Journal) -> EntryLocation {
    // Replay accepts an offset gap only before a sparse entry.
    let has_gaps = log.segments[log.segment_of(batch.segment)].has_gaps;
    let entry = NewEntry {
        kind: if has_gaps { EntryKind::SparseRecords } else { EntryKind::CarriedRecords },
        level: Durability::Fsync,
        topic_id: log.topic_id().0,
        partition: log.index(),
        leader_epoch: batch.leader_epoch,
        base_offset: batch.base_offset,
        last_offset: batch.last_offset,
        segment_base_offset: batch.segment,
        payload_crc: batch.crc,
    };

    let location = journal.append(entry, &log.tail.pieces(batch));
    log.tail.relocate(batch.base_offset, location);
    location
}
