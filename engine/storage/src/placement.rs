//! Direct placement: keeps the active segments of busy partitions open, so that commits can write to them.
//!
//! A batch whose segment is open is *staged* in the journal, which decides per commit whether to write it there. Any other
//! batch is journaled and written back later, so nothing ever waits for a file. A *run* is the staged batches of one
//! segment in one commit; see [`crate::journal::runs`].
//!
//! Invariants:
//! - A file is created only once the first batch of its segment is durable in the journal, so recovery knows the segment.
//! - A commit writes only to allocated space in a file whose name is durable, so a full disk cannot fail it.
//! - A segment with buffered writes gets no direct ones, since the kernel does not keep concurrent ones coherent.
//! - A file is closed only after its commits have completed and its buffered writes are synced.

mod load;

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use alloc::{format, vec};
use core::ops::RangeInclusive;

use corelog_base::io::{FileId, IoResult, LogLevel, OpId, OpenMode, Step, StorageTask};
use corelog_base::types::{Instant, Micros, Offset};
use load::{Load, Totals};

use crate::disk_space::DiskSpace;
use crate::job_slots::unlock;
use crate::journal::Journal;
use crate::journal::runs::SegmentFile;
use crate::log::directory_lock::{Holder, LockToken};
use crate::log::partition_log::PartitionLog;
use crate::log::placed::PlacementMode;
use crate::log_table::LogTable;
use crate::removal::Removals;
use crate::submit::Io;
use crate::tail_cache::TailCache;
use crate::writeback::WriteBack;
use crate::{LogLimits, PartitionId, StorageError};

/// Operations in flight at once.
const IN_FLIGHT_MAX: usize = 4;
/// Interval of the search for files that are no longer needed.
const SWEEP_INTERVAL: Micros = Micros::from_secs(1);
/// A file is closed after this many sweeps without a placed run.
const IDLE_SWEEPS_MAX: u8 = 10;
/// A file grows by this many of the smallest runs: 128 MiB if direct, which is the largest extent of ext4.
const GROWTH_RUNS: u64 = 4096;
/// With up to this many files on a congested device, short runs are placed too. A commit takes about one operation per
/// file, so the commit interval can still keep them within the rate of a small network volume.
const SHORT_RUN_FILES_MAX: usize = 24;
/// With this many files on a congested device, segments roll instead of growing. See [`Growth::may_roll`].
const ROLL_FILES_MIN: usize = 8;
/// A segment below `segment.bytes` divided by this grows even then, which bounds the number of segments.
const ROLL_SIZE_DIVISOR: u64 = 16;
/// The unused space in all files is about the free space divided by this, and at most [`UNUSED_BYTES_MAX`].
const FREE_SPACE_DIVISOR: u64 = 16;
const UNUSED_BYTES_MAX: u64 = 2 << 30;

/// A partition and the base offset of one of its segments.
type SegmentKey = (PartitionId, Offset);

fn segments_of(id: PartitionId) -> RangeInclusive<SegmentKey> {
    (id, Offset(0))..=(id, Offset::MAX)
}

/// The purpose of an operation in flight.
#[derive(Debug)]
enum FileJob {
    /// Opens the file and allocates `len` bytes.
    Open {
        file: FileId,
        len: u64,
        lock: LockToken,
    },
    /// Extends the allocation to `len` bytes.
    Grow {
        len: u64,
        lock: LockToken,
    },
    /// Syncs the buffered writes of a file that is to be closed.
    Sync,
    /// Returns the unused space of an idle file.
    Shrink {
        lock: LockToken,
    },
    Close,
}

/// The way in which files get more space.
#[derive(Clone, Copy)]
struct Growth {
    /// The largest allocation, in bytes.
    bytes_max: u64,
    /// Whether a new segment is better than a second allocation. An ext4 inode holds four extents, which is about one
    /// allocation. With more, every commit logs another block per file: with 16 files, 40% of all device operations.
    may_roll: bool,
}

/// The next step for a file in the queue.
enum NextStep {
    Submit(FileJob, Vec<Step>),
    /// The file stays in the queue.
    Wait,
    /// The file needs nothing for now.
    Done,
    /// The file was never opened, and is no longer wanted.
    Forget,
}

/// A segment file that is open or about to be.
struct PlacementFile {
    /// `None` before it is open, and while it is being closed.
    file: Option<FileId>,
    mode: PlacementMode,
    /// Allocated length in bytes.
    allocated: u64,
    /// The segment length at which the file should grow.
    grow_at: u64,
    /// The commit that must be durable before the file is opened, once its sync was requested.
    open_after: Option<u64>,
    /// The last commit that uses the file, or 0.
    sequence: u64,
    has_unsynced_writes: bool,
    /// Whether it is in the queue or has an operation in flight.
    is_scheduled: bool,
    /// Whether it takes no more batches, and is to be closed.
    is_retired: bool,
    idle_sweeps: u8,
}

/// The parts of the store that placement borrows.
pub(crate) struct PlacementContext<'a> {
    pub(crate) io: Io<'a>,
    pub(crate) partitions: &'a mut LogTable,
    pub(crate) journal: &'a mut Journal,
    pub(crate) tails: &'a mut TailCache,
    pub(crate) disk: &'a DiskSpace,
    pub(crate) removals: &'a mut Removals,
    pub(crate) write_back: &'a mut WriteBack,
}

/// The segment files that a shard's commits may write to.
pub(crate) struct PlacementFiles {
    load: Load,
    files: BTreeMap<SegmentKey, PlacementFile>,
    files_max: usize,
    /// The files that need an operation.
    queue: VecDeque<SegmentKey>,
    in_flight: BTreeMap<OpId, (SegmentKey, FileJob)>,
    next_sweep: Instant,
}

impl PlacementFiles {
    pub(crate) fn new(limits: &LogLimits) -> Self {
        Self {
            load: Load::new(limits.placement),
            files: BTreeMap::new(),
            files_max: limits.placement_files_max,
            queue: VecDeque::new(),
            in_flight: BTreeMap::new(),
            next_sweep: Instant::ZERO,
        }
    }

    /// Returns whether the load justifies placing any batches.
    #[inline]
    pub(crate) fn is_active(&self) -> bool {
        self.load.allows(PlacementMode::Direct)
    }

    /// Returns the number of files that are open or about to be.
    #[inline]
    pub(crate) fn file_count(&self) -> usize {
        self.files.len()
    }

    /// Returns whether a partition has a file that is open or about to be.
    pub(crate) fn has_files(&self, id: PartitionId) -> bool {
        self.files.range(segments_of(id)).next().is_some()
    }

    /// Returns the file for which the next batch of `log`, of `size` bytes, can be staged in `mode`. Without one, starts
    /// opening or growing it if the partition is busy enough.
    pub(crate) fn file_for(
        &mut self,
        log: &mut PartitionLog,
        size: u64,
        mode: PlacementMode,
        journal: &Journal,
    ) -> Option<SegmentFile> {
        if !self.load.allows(mode) {
            return None;
        }
        let key = (log.id(), log.active().base_offset);
        let files = self.files.len();
        let Some(state) = self.files.get_mut(&key) else {
            self.request_file(log, size, mode, journal);
            return None;
        };

        let end = log.active().len + size;
        if state.mode != mode {
            state.retire(key, &mut self.queue);
        } else if end > state.grow_at {
            state.schedule(key, &mut self.queue);
        }

        if state.is_retired || end > state.allocated {
            return None;
        }
        Some(SegmentFile { file: state.file?, mode, run_bytes_min: self.run_bytes_min(mode, files, journal) })
    }

    /// Returns the size from which a run is placed while there are that many `files`.
    fn run_bytes_min(&self, mode: PlacementMode, files: usize, journal: &Journal) -> usize {
        if mode == PlacementMode::Direct && files <= SHORT_RUN_FILES_MAX && self.load.is_limited() {
            journal.geometry().short_run_bytes_min()
        } else {
            journal.geometry().run_bytes_min(mode)
        }
    }

    /// Queues the opening of the active segment, if the open commit has enough of its bytes for a run.
    fn request_file(&mut self, log: &mut PartitionLog, size: u64, mode: PlacementMode, journal: &Journal) {
        let commit_bytes = log.placement.last_commit.add(journal.open_sequence(), size);
        let is_busy = commit_bytes >= self.run_bytes_min(mode, self.files.len() + 1, journal) as u64;
        if !is_busy || self.files.len() >= self.files_max || log.lock.is_held_by(Holder::MoveDrain) {
            return;
        }

        let key = (log.id(), log.active().base_offset);
        let state = PlacementFile {
            file: None,
            mode,
            allocated: 0,
            grow_at: u64::MAX,
            open_after: None,
            sequence: 0,
            has_unsynced_writes: false,
            is_scheduled: false,
            is_retired: false,
            idle_sweeps: 0,
        };
        self.files.entry(key).or_insert(state).schedule(key, &mut self.queue);
    }

    /// Records that commit `sequence` has a batch for the active segment of `log`, and whether its run is placed so far.
    pub(crate) fn handle_staged(&mut self, log: &PartitionLog, sequence: u64, is_placed: bool) {
        let state = self.files.get_mut(&(log.id(), log.active().base_offset)).expect("the batch has a file");
        state.sequence = sequence;
        if is_placed {
            state.idle_sweeps = 0;
            state.has_unsynced_writes = state.mode == PlacementMode::Buffered;
        }
    }

    /// Makes the open commit sync all buffered writes of a partition, and closes their files afterwards.
    #[cold]
    pub(crate) fn sync_buffered(&mut self, id: PartitionId, journal: &mut Journal) {
        for (&key, state) in self.files.range_mut(segments_of(id)) {
            if let Some(file) = state.file
                && state.has_unsynced_writes
            {
                state.sequence = journal.sync_with_open_commit(file);
                state.retire(key, &mut self.queue);
            }
        }
    }

    /// Starts closing the files of a partition.
    pub(crate) fn close_partition(&mut self, id: PartitionId) {
        for (&key, state) in self.files.range_mut(segments_of(id)) {
            state.retire(key, &mut self.queue);
        }
    }

    /// Starts closing all files, and opens no more.
    pub(crate) fn begin_stop(&mut self) {
        self.files_max = 0;
        for (&key, state) in &mut self.files {
            state.retire(key, &mut self.queue);
        }
    }

    #[inline]
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        if self.files.is_empty() { None } else { Some(self.next_sweep) }
    }

    /// Measures the load, and opens, grows and closes files. `stalled` is the total time for which commits were stalled.
    #[inline]
    pub(crate) fn poll(&mut self, now: Instant, stalled: Micros, cx: &mut PlacementContext<'_>) {
        if self.load.is_due(now) {
            let bytes = cx.journal.submitted_bytes() + cx.journal.placed_bytes();
            self.load.update(Totals { at: now, bytes, commits: cx.journal.submitted_sequence(), stalled });
            cx.journal.set_run_intervals(self.load.commit_intervals());
        }
        if !self.files.is_empty() {
            self.poll_files(now, cx);
        }
    }

    fn poll_files(&mut self, now: Instant, cx: &mut PlacementContext<'_>) {
        if now >= self.next_sweep {
            self.next_sweep = now + SWEEP_INTERVAL;
            self.sweep(cx.partitions);
        }

        let growth = Growth {
            bytes_max: (cx.disk.available / FREE_SPACE_DIVISOR).min(UNUSED_BYTES_MAX) / self.files.len() as u64,
            may_roll: self.load.is_limited() && self.files.len() >= ROLL_FILES_MIN,
        };
        for _ in 0..self.queue.len() {
            if self.in_flight.len() >= IN_FLIGHT_MAX {
                break;
            }
            let key = self.queue.pop_front().expect("each file is taken once");
            let state = self.files.get_mut(&key).expect("a queued file exists");

            match state.next_step(key, growth, cx) {
                NextStep::Submit(job, steps) => {
                    self.in_flight.insert(cx.io.submit(StorageTask::Placement, steps), (key, job));
                }
                NextStep::Wait => self.queue.push_back(key),
                NextStep::Done => state.is_scheduled = false,
                NextStep::Forget => drop(self.files.remove(&key)),
            }
        }
    }

    /// Retires the files that are idle, or whose segment has rolled.
    fn sweep(&mut self, partitions: &LogTable) {
        for (&key, state) in &mut self.files {
            state.idle_sweeps = state.idle_sweeps.saturating_add(1);
            if state.idle_sweeps > IDLE_SWEEPS_MAX || !is_active_segment(key, partitions) {
                state.retire(key, &mut self.queue);
            }
        }
    }

    /// Handles the completion of an operation. Only a failed sync is an error: acknowledged writes may then be lost.
    pub(crate) fn handle_completion(
        &mut self,
        op: OpId,
        result: IoResult,
        cx: &mut PlacementContext<'_>,
    ) -> Result<(), StorageError> {
        let (key, job) = self.in_flight.remove(&op).expect("the operation is in flight");
        let state = self.files.get_mut(&key).expect("a file stays until its operation completes");
        state.is_scheduled = false;

        match job {
            FileJob::Open { file, len, lock } => {
                unlock(lock, cx.partitions, cx.removals);
                // Even after a failure, the file may be open.
                state.file = Some(file);
                state.handle_allocation(len, &result, &mut cx.io);
            }
            FileJob::Grow { len, lock } => {
                unlock(lock, cx.partitions, cx.removals);
                state.handle_allocation(len, &result, &mut cx.io);
            }
            FileJob::Sync => {
                result.map_err(StorageError::Io)?;
                state.has_unsynced_writes = false;
            }
            FileJob::Shrink { lock } => {
                // After a failure, sealing returns the space.
                unlock(lock, cx.partitions, cx.removals);
                state.allocated = 0;
            }
            FileJob::Close => {
                self.files.remove(&key);
                return Ok(());
            }
        }

        if state.is_retired {
            state.schedule(key, &mut self.queue);
        }
        Ok(())
    }
}

fn is_active_segment((id, segment): SegmentKey, partitions: &LogTable) -> bool {
    partitions.get(id).is_some_and(|log| log.active().base_offset == segment)
}

impl PlacementFile {
    fn schedule(&mut self, key: SegmentKey, queue: &mut VecDeque<SegmentKey>) {
        if !self.is_scheduled {
            self.is_scheduled = true;
            queue.push_back(key);
        }
    }

    fn retire(&mut self, key: SegmentKey, queue: &mut VecDeque<SegmentKey>) {
        self.is_retired = true;
        self.schedule(key, queue);
    }

    /// Decides the file's next operation.
    fn next_step(&mut self, key: SegmentKey, growth: Growth, cx: &mut PlacementContext<'_>) -> NextStep {
        self.is_retired |= !is_active_segment(key, cx.partitions);
        let (id, _) = key;

        match (self.file, self.is_retired) {
            (None, false) => self.open(id, growth.bytes_max, cx),
            (None, true) => NextStep::Forget,
            (Some(file), false) => self.grow(key, file, growth, cx),
            (Some(file), true) => self.close(key, file, cx),
        }
    }

    /// Provides space for further batches, in the open `file` or in a new segment.
    fn grow(&mut self, key: SegmentKey, file: FileId, growth: Growth, cx: &mut PlacementContext<'_>) -> NextStep {
        let (id, _) = key;
        let log = &mut cx.partitions[id];
        if !log.lock.admits(Holder::Allocation) {
            return NextStep::Wait;
        }
        let Some(len) = self.plan_growth(log, growth.bytes_max, cx.journal) else { return NextStep::Done };

        let is_large = log.active().len > log.config.segment_bytes / ROLL_SIZE_DIVISOR;
        if growth.may_roll && is_large && self.mode == PlacementMode::Direct {
            assert!(!log.is_truncating(), "a truncation retires the partition's files");
            // The first append sets the time of the new segment.
            cx.tails.roll(log, 0);
            self.is_retired = true;
            return self.close(key, file, cx);
        }

        let lock = log.lock.acquire(Holder::Allocation);
        NextStep::Submit(FileJob::Grow { len, lock }, vec![Step::Allocate { file, len }])
    }

    /// Returns the next step towards closing the open `file`.
    fn close(&mut self, (id, segment): SegmentKey, file: FileId, cx: &mut PlacementContext<'_>) -> NextStep {
        if self.sequence > cx.journal.written_sequence() {
            cx.journal.request_sync(cx.io.ids, cx.io.actions);
            return NextStep::Wait;
        }

        if let Some(log) = cx.partitions.get_mut(id) {
            if self.has_unsynced_writes {
                return NextStep::Submit(FileJob::Sync, vec![Step::Sync { file }]);
            }

            // An idle segment may not be sealed for days. The length is exact, since shutdown may already have set it.
            let len = log.active().len;
            if self.idle_sweeps > IDLE_SWEEPS_MAX && log.active().base_offset == segment && len < self.allocated {
                if !log.lock.admits(Holder::Placement) {
                    return NextStep::Wait;
                }
                let lock = log.lock.acquire(Holder::Placement);
                return NextStep::Submit(FileJob::Shrink { lock }, vec![Step::SetLen { file, len }]);
            }
        }

        self.file = None;
        NextStep::Submit(FileJob::Close, vec![Step::Close { file }])
    }

    /// Opens the active segment of a partition, as soon as that is allowed.
    fn open(&mut self, id: PartitionId, growth_max: u64, cx: &mut PlacementContext<'_>) -> NextStep {
        let log = &mut cx.partitions[id];
        let open_after = *self.open_after.get_or_insert_with(|| cx.journal.request_sync(cx.io.ids, cx.io.actions));
        if open_after > cx.journal.durable_sequence() || !log.lock.admits(Holder::Placement) {
            return NextStep::Wait;
        }

        // Write-back creates directories, because it can sync many of them at once. It needs a whole block to write.
        if !log.has_dir {
            log.placement.wants_dir = true;
            if log.active().len >= cx.io.block as u64 {
                cx.write_back.request_pass_if_idle();
            }
            return NextStep::Forget;
        }

        let Some(len) = self.plan_growth(log, growth_max, cx.journal) else { return NextStep::Done };
        let segment = log.active().base_offset;
        let is_new = log.flushed.segment < segment || log.flushed.position == 0;
        let direct = self.mode == PlacementMode::Direct;
        assert!(!(direct && log.active().is_buffered), "a buffered segment is rolled before any direct write");

        // The lock tells the next process whether a write of this one may still be in flight.
        let file = cx.io.ids.file();
        let mode = OpenMode { direct, create: is_new, write: true, lock: true };
        let mut steps = vec![Step::Open { file, path: log.segment_path(segment), mode }, Step::Allocate { file, len }];
        if is_new {
            steps.push(Step::SyncDir { path: log.dir() });
        }

        let lock = log.lock.acquire(Holder::Placement);
        if !direct {
            log.mark_buffered();
        }
        NextStep::Submit(FileJob::Open { file, len, lock }, steps)
    }

    /// Returns the next length of the file, or `None` if it cannot grow. It is then closed once it has been idle.
    fn plan_growth(&mut self, log: &PartitionLog, growth_max: u64, journal: &Journal) -> Option<u64> {
        let geometry = journal.geometry();
        let run_bytes = geometry.run_bytes_min(self.mode) as u64;
        let used = log.active().len;
        let growth = growth_max.min(GROWTH_RUNS * run_bytes);

        let from = used.max(self.allocated);
        let len = (from + growth).min(log.config.segment_bytes).next_multiple_of(geometry.block as u64);
        if growth < run_bytes || len <= from {
            self.grow_at = u64::MAX;
            return None;
        }

        // Growing early keeps batches from falling back to the journal meanwhile.
        self.grow_at = from + growth / 8 * 7;
        Some(len)
    }

    fn handle_allocation(&mut self, len: u64, result: &IoResult, io: &mut Io<'_>) {
        match result {
            Ok(_) => self.allocated = len,
            Err(error) => {
                // The next attempt follows when the file has been closed as idle. Write-back reports a lasting fault.
                self.grow_at = u64::MAX;
                io.log(LogLevel::Debug, format!("{error}; writing its records through the journal"));
            }
        }
    }
}
