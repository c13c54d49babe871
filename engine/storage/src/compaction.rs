//! Log compaction (`cleanup.policy=compact`), following the rules of Kafka's `LogCleaner`.
//!
//! One partition is compacted at a time, the dirtiest first (`selection`). A job maps each key in the dirty range to
//! its latest offset (`offset_map`), copies the log without superseded records (`filter`), and swaps each new
//! segment for its sources ([`replacement`]).
//!
//! A *round* begins at most once per `log.cleaner.backoff.ms`. It has write-back seal all closed segments of the
//! partitions that are due and write them to both checkpoint slots, and then compacts those partitions.
//!
//! Invariants:
//! - Source segments are below the last stable offset and sealed in both checkpoint slots.
//! - Offsets never change, and every offset stays within the range of some segment.
//! - A poll processes `WORK_BYTES_PER_POLL` or one batch. Memory use is the offset map plus I/O buffers.
//! - Files are written only while the job holds the partition's job slot.
//! - A journaled replacement is always completed. Before that, an I/O error or abort leaves the log unchanged.

mod filter;
mod job;
mod offset_map;
mod output;
pub mod repair;
pub mod replacement;
mod selection;
mod source;
mod swap;
mod transactions;

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::format;

use corelog_base::config::{CleanerConfig, Ratio};
use corelog_base::io::{IoResult, LogLevel, OpId};
use corelog_base::token_bucket::TokenBucket;
use corelog_base::types::{Instant, Micros, Now};
use job::{CompactionJob, CompactionStage, StepResult};
use offset_map::OffsetMap;
use repair::Repairer;
pub use replacement::Replacement;
use selection::Priority;
use source::Source;
use transactions::Transactions;

use crate::disk_space::DiskSpace;
use crate::job_slots::JobSlots;
use crate::journal::Journal;
use crate::log_table::LogTable;
use crate::read::Reads;
use crate::removal::Removals;
use crate::submit::Io;
use crate::tail_cache::TailCache;
use crate::writeback::WriteBack;
use crate::{LogEvents, PartitionId, StorageError};

/// Decompressed bytes processed per poll. A single batch may exceed this.
const WORK_BYTES_PER_POLL: usize = 64 << 10;
/// Bounds on the size of one read or write.
const CHUNK_BYTES_MIN: u64 = 4 << 10;
const CHUNK_BYTES_MAX: u64 = 512 << 10;
/// Partitions scanned per poll.
const PARTITIONS_PER_POLL: usize = 1_000;
/// Delay before a blocked step is retried.
const RETRY_DELAY: Micros = Micros::from_millis(100);
/// Checkpoints that a round may request: one for each slot.
const CHECKPOINTS_MAX: u32 = 2;
/// The interval between scans while a round waits for the backlog to be copied.
const BACKLOG_CHECK_INTERVAL: Micros = Micros::from_millis(100);

/// A job starts if its worst-case output divided by this fits on disk. The actual output is usually small.
const OPTIMISTIC_SPACE_DIVISOR: u64 = 8;

pub use corelog_base::metrics::CleanerStats;

/// Selects partitions for compaction and runs one job at a time.
#[derive(Debug)]
pub(crate) struct Compactor {
    /// Memory limit of the offset map.
    map_bytes_max: u64,
    secret: (u64, u64),
    /// Time of the next scan.
    due_at: Instant,
    scan: Option<Scan>,
    job: Option<Box<CompactionJob>>,
    /// Replaces corrupt segments. It never works on the same partition as `job`.
    pub(crate) repairer: Repairer,
    pacer: Pacer,
    /// Earliest start of the next round.
    next_round_at: Instant,
    /// Checkpoints that the current round may still request.
    checkpoints_left: u32,
    /// Generation of the requested checkpoint, after which the partitions are scanned again.
    awaited_generation: Option<u64>,
}

/// Settings, rate limit, timers and counters, which outlive individual jobs.
#[derive(Debug)]
struct Pacer {
    config: CleanerConfig,
    throttle: TokenBucket,
    /// Earliest retry of a failed swap.
    retry_at: Instant,
    /// Time of the next poll, if no completion will trigger one.
    wake_at: Option<Instant>,
    stats: CleanerStats,
}

/// The parts of the store that compaction borrows.
pub(crate) struct CompactionContext<'a> {
    pub(crate) io: Io<'a>,
    pub(crate) partitions: &'a mut LogTable,
    pub(crate) journal: &'a mut Journal,
    pub(crate) tails: &'a mut TailCache,
    pub(crate) disk: &'a mut DiskSpace,
    pub(crate) slots: &'a mut JobSlots,
    pub(crate) removals: &'a mut Removals,
    pub(crate) reads: &'a mut Reads,
    pub(crate) write_back: &'a mut WriteBack,
    pub(crate) events: &'a mut LogEvents,
}

/// An incremental scan for the dirtiest partition.
#[derive(Debug, Default)]
struct Scan {
    /// The partition id at which the next poll continues.
    next: usize,
    begins_round: bool,
    /// The partition to compact.
    best: Option<(Priority, PartitionId)>,
    /// This and the next three fields are published in [`CleanerStats`].
    dirtiest: Ratio,
    cleanable: u64,
    uncleanable: u64,
    uncleanable_bytes: u64,
    /// Some segment of this round is not yet sealed in both checkpoint slots.
    needs_checkpoint: bool,
    /// Some segment of this round is in the backlog, so checkpoints do not help yet.
    awaits_backlog: bool,
}

impl Pacer {
    fn chunk_bytes(&self) -> u64 {
        (self.config.buffer_bytes / 2).clamp(CHUNK_BYTES_MIN, CHUNK_BYTES_MAX)
    }

    fn backoff(&self) -> Micros {
        Micros::from_millis(self.config.backoff_ms).max(RETRY_DELAY)
    }

    fn wake_at(&mut self, at: Instant) {
        self.wake_at = Some(self.wake_at.map_or(at, |wake_at| wake_at.min(at)));
    }
}

impl Compactor {
    /// Creates an idle compactor. `seed` keys the offset map's hash and must be secret.
    pub(crate) fn new(config: CleanerConfig, map_bytes_max: u64, seed: u64) -> Self {
        Self {
            map_bytes_max,
            secret: (seed.rotate_left(32) ^ 0x7365_676d_656e_7473, seed.wrapping_mul(0x9e37_79b9_7f4a_7c15)),
            due_at: Instant::ZERO,
            scan: None,
            job: None,
            repairer: Repairer::default(),
            pacer: Pacer {
                config,
                throttle: TokenBucket::default(),
                retry_at: Instant::ZERO,
                wake_at: None,
                stats: CleanerStats::default(),
            },
            next_round_at: Instant::ZERO,
            checkpoints_left: 0,
            awaited_generation: None,
        }
    }

    pub(crate) fn reconfigure(&mut self, config: CleanerConfig) {
        if config.bytes_per_second != self.pacer.config.bytes_per_second {
            // Discard the delay accumulated at the old rate.
            self.pacer.throttle = TokenBucket::default();
        }
        self.pacer.config = config;
    }

    pub(crate) fn stats(&self) -> CleanerStats {
        self.pacer.stats
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.job.is_none() && self.repairer.partition().is_none()
    }

    pub(crate) fn is_compacting(&self, id: PartitionId) -> bool {
        self.job.as_ref().is_some_and(|job| job.id == id) || self.repairer.partition() == Some(id)
    }

    /// Returns whether a journaled replacement is incomplete, which blocks checkpoints.
    pub(crate) fn is_replacing(&self) -> bool {
        self.repairer.is_replacing()
            || matches!(
                self.job.as_ref().map(|job| &job.stage),
                Some(CompactionStage::Journaled { .. } | CompactionStage::Swapping { .. })
            )
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let due = (self.pacer.config.is_enabled && self.job.is_none()).then_some(self.due_at);
        Instant::earliest([self.pacer.wake_at, due, self.repairer.wake_at])
    }

    /// Handles the completion of the job's one operation in flight.
    pub(crate) fn handle_completion(
        &mut self,
        now: Now,
        op: OpId,
        result: IoResult,
        cx: &mut CompactionContext<'_>,
    ) -> Result<(), StorageError> {
        if self.repairer.owns(op) {
            return self.repairer.handle_completion(now.monotonic, result, cx);
        }

        let mut job = self.job.take().expect("a job outlives its I/O");
        match job.handle_completion(now, result, &mut self.pacer, cx)? {
            StepResult::Continue | StepResult::Wait => self.job = Some(job),
            end => self.finish_job(now, *job, end, cx),
        }
        Ok(())
    }

    /// Advances the current job or scan. Only offsets below `bound` are compacted.
    #[inline]
    pub(crate) fn poll(&mut self, now: Now, cx: &mut CompactionContext<'_>) {
        if self.repairer.partition().is_some() {
            self.repairer.poll(now.monotonic, cx);
        }

        self.pacer.wake_at = None;
        if let Some(job) = self.job.take() {
            return self.run_job(now, job, cx);
        }
        if !self.pacer.config.is_enabled || cx.slots.is_stopping {
            self.scan = None;
            if cx.slots.is_stopping {
                // Cancel the scan timer.
                self.due_at = Instant::MAX;
            }
            return;
        }

        if self.scan.is_none() {
            if self.awaited_generation.take_if(|awaited| *awaited <= cx.write_back.generation()).is_some() {
                self.scan = Some(Scan::default());
            } else if now.monotonic >= self.due_at {
                // A new round would move the end that the checkpoints must reach, which could starve a busy partition.
                let begins_round = self.awaited_generation.is_none() && now.monotonic >= self.next_round_at;
                self.scan = Some(Scan { begins_round, ..Scan::default() });
            }
        }
        if let Some(scan) = self.scan.take() {
            self.scan_partitions(now, scan, cx);
        }
    }

    fn scan_partitions(&mut self, now: Now, mut scan: Scan, cx: &mut CompactionContext<'_>) {
        let available = if cx.write_back.is_out_of_space() { 0 } else { cx.disk.available };
        let (page, next) = cx.partitions.page_mut(scan.next, PARTITIONS_PER_POLL);
        for partition in page {
            if !partition.config.cleanup_policy.compact
                || partition.config.is_failing_back()
                || partition.compaction.is_paused
            {
                continue;
            }
            if partition.compaction.is_uncleanable {
                scan.uncleanable += 1;
                let dirty = selection::log_to_clean(partition, partition.committed_end(), None, now.wall_ms);
                scan.uncleanable_bytes += dirty.map_or(0, |it| it.dirty_bytes);
                continue;
            }

            // Appends roll a segment that exceeds `max.compaction.lag.ms`, but an idle partition has none.
            if scan.begins_round && selection::is_active_overdue(partition, now.wall_ms) {
                cx.tails.roll(partition, now.wall_ms);
                cx.write_back.track(cx.journal.newest_ordinal().unwrap_or(0), partition.id());
            }

            let Some(all) = selection::log_to_clean(partition, partition.committed_end(), None, now.wall_ms) else {
                continue;
            };
            scan.dirtiest = scan.dirtiest.max(all.ratio);
            if !all.is_due {
                continue;
            }
            scan.cleanable += 1;

            // Compacting only a part could leave the rest below `min.cleanable.dirty.ratio`, so wait for all of it.
            if scan.begins_round {
                partition.compaction.round_end = all.bound;
            }
            let checkpointed = partition.compaction.checkpointed_end();
            let round_end = partition.compaction.round_end.min(all.bound);
            if checkpointed < round_end {
                if cx.write_back.request_files(partition, round_end) {
                    scan.awaits_backlog = true;
                } else {
                    scan.needs_checkpoint = true;
                }
                continue;
            }

            let ready = selection::log_to_clean(partition, partition.committed_end(), Some(checkpointed), now.wall_ms);
            let divisor = if partition.compaction.ran_out_of_space { 1 } else { OPTIMISTIC_SPACE_DIVISOR };
            if let Some(ready) = ready
                && ready.is_due
                && selection::group_bytes_max(partition) / divisor <= available
                && scan.best.is_none_or(|(best, _)| best < ready.priority())
            {
                scan.best = Some((ready.priority(), partition.id()));
            }
        }

        if let Some(next) = next {
            scan.next = next;
            self.scan = Some(scan);
            return self.pacer.wake_at(Instant::ZERO);
        }

        self.pacer.stats.cleanable_partitions = scan.cleanable;
        self.pacer.stats.uncleanable_partitions = scan.uncleanable;
        self.pacer.stats.uncleanable_bytes = scan.uncleanable_bytes;
        self.pacer.stats.max_dirty_ratio = scan.dirtiest.fraction();
        self.due_at = now.monotonic.saturating_add(self.pacer.backoff());

        if scan.begins_round {
            self.checkpoints_left = CHECKPOINTS_MAX;
            self.next_round_at = self.due_at;
        }
        if scan.awaits_backlog && !cx.write_back.is_out_of_space() {
            // The round stays open, and keeps its checkpoints, until the segments are written.
            self.checkpoints_left = CHECKPOINTS_MAX;
            self.next_round_at = self.due_at;
            self.due_at = self.due_at.min(now.monotonic + BACKLOG_CHECK_INTERVAL);
        } else if scan.needs_checkpoint && self.checkpoints_left > 0 && self.awaited_generation.is_none() {
            self.checkpoints_left -= 1;
            self.awaited_generation = Some(cx.write_back.request_checkpoint());
        }

        if let Some((_, id)) = scan.best
            && !self.is_compacting(id)
        {
            self.start_job(now, id, cx);
        }
    }

    fn start_job(&mut self, now: Now, id: PartitionId, cx: &mut CompactionContext<'_>) {
        // The topic may have been deleted during the scan.
        let Some(p) = cx.partitions.get(id) else { return };
        let Some(range) =
            selection::log_to_clean(p, p.committed_end(), Some(p.compaction.checkpointed_end()), now.wall_ms)
        else {
            return;
        };
        let config = self.pacer.config;
        let bytes = config.offset_map_bytes.min(self.map_bytes_max);
        let offsets = (range.bound - range.first_dirty).unsigned_abs();
        let offset_map = OffsetMap::new(offsets, bytes, config.load_factor.parts(), range.first_dirty, self.secret);
        let first = (p.segments.iter()).find(|s| s.next_offset > range.first_dirty).expect("something is dirty");

        let job = CompactionJob {
            id,
            now_ms: now.wall_ms,
            delete_retention_ms: p.config.delete_retention_ms,
            first_dirty: range.first_dirty,
            bound: range.bound,
            offset_map,
            transactions: Transactions::default(),
            source: Source::new(first.base_offset),
            groups: VecDeque::new(),
            stage: CompactionStage::Mapping,
            bytes_read: 0,
            bytes_written: 0,
            offloaded: None,
            writing: None,
            lock: None,
        };
        self.run_job(now, Box::new(job), cx);
    }

    fn run_job(&mut self, now: Now, mut job: Box<CompactionJob>, cx: &mut CompactionContext<'_>) {
        let mut budget = WORK_BYTES_PER_POLL as isize;
        let end = loop {
            match job.step(now, &mut budget, &mut self.pacer, cx) {
                StepResult::Continue => {}
                StepResult::Wait => {
                    self.job = Some(job);
                    return;
                }
                end => break end,
            }
        };
        self.finish_job(now, *job, end, cx);
    }

    fn finish_job(&mut self, now: Now, job: CompactionJob, end: StepResult, cx: &mut CompactionContext<'_>) {
        let Some(p) = cx.partitions.get_mut(job.id) else { return };
        if let CompactionStage::Copying { output, .. }
        | CompactionStage::Writing { output, .. }
        | CompactionStage::Written(output) = &job.stage
        {
            let steps = replacement::removal_steps(p, output.segment.base_offset, output.number);
            cx.removals.remove_files(job.id, steps, &mut cx.io);
        }

        match end {
            StepResult::Complete => {
                p.compaction.ran_out_of_space = false;
                p.compaction.first_dirty = p.compaction.first_dirty.max(job.offset_map.latest() + 1);
                let stats = &mut self.pacer.stats;
                stats.cleanings += 1;
                stats.last_cleaned_ms = now.wall_ms;
                // Skip the backoff: more partitions may be due.
                self.due_at = now.monotonic;
                let message = format!(
                    "cleaned {}-{} up to offset {}: {:?}, {} bytes read, {} written",
                    p.topic(),
                    p.index(),
                    p.compaction.first_dirty,
                    job.offset_map,
                    job.bytes_read,
                    job.bytes_written
                );
                cx.io.log(LogLevel::Debug, message);
            }
            StepResult::Failed(reason) => {
                p.compaction.is_uncleanable = true;
                let message = format!("{}-{} is uncleanable until the next restart: {reason}", p.topic(), p.index());
                cx.io.log(LogLevel::Error, message);
            }
            // Back off, since the cause of the abort may persist.
            StepResult::Aborted => self.due_at = now.monotonic.saturating_add(self.pacer.backoff()),
            StepResult::Continue | StepResult::Wait => unreachable!("the job has ended"),
        }
    }
}
