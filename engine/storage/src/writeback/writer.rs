//! The only writer of a shard's segments. Its bytes come from the tail cache or from the backlog.
//!
//! With many partitions, a sync for each file costs more than the writes. They then omit it, and share one `syncfs`.
//!
//! Invariants:
//! - A write holds its log's lock from its start until it is durable, and only then changes the log.
//! - A deferred write is durable only once its extent list, and with it every listed batch, is.
//! - A full disk delays a write without losing data. Other I/O errors are fatal, because the on-disk state is then unknown.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use alloc::{format, vec};

use corelog_base::io::{Action, EEXIST, FileId, IoError, IoResult, LogLevel, Mark, OpId, Step, StorageTask, is_full};
use corelog_base::types::{Instant, Micros, Offset};

use super::context::WriteBackContext;
use super::deferral::{DeferError, JournaledSpan, defer};
use super::foreign_dir::ForeignDir;
use super::steps::{
    Destination, SpanData, apply_index_files, apply_write_back, copy_steps, finalize_steps, is_retriable,
    preallocation, strip_syncs, write_back_steps,
};
use crate::job_slots::unlock;
use crate::log::backlog::Span;
use crate::log::directory_lock::{Holder, LockToken};
use crate::log::index_files;
use crate::log::partition_log::{PartitionLog, WriteBackPlan};
use crate::removal::Removals;
use crate::submit::{opened_files, sync_all};
use crate::{PartitionId, StorageError};

/// An active segment's index files are appended to after one to two times this many entries.
const INDEX_ENTRIES_BUFFERED: usize = 256;
/// Approximate limit on the extent lists that are not yet durable, in bytes.
const LIST_BYTES_MAX: u32 = 256 << 10;
/// A `syncfs` is due after this many writes, or once they have the tail cache's size divided by this.
const UNSYNCED_WRITES_MAX: usize = 1024;
const UNSYNCED_DIVISOR: u64 = 16;
/// On ext4 it writes a metadata block of each file, all at once, and commits wait behind them. So beside commits, it is also due
/// once those take the device this long.
const SYNC_TIME: Micros = Micros::from_millis(16);
/// The further operations for a segment's two indexes, which are buffered until the sync.
const INDEX_OPERATIONS: usize = 6;
/// Retry delay after a transient error such as a full disk.
pub(super) const RETRY_DELAY: Micros = Micros::from_secs(1);
/// Retry delay while another shard removes the directory of a deleted topic with the same name.
const DIR_RETRY_DELAY: Micros = Micros::from_millis(10);

/// The effect of a write on its log.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "most writes are flushes")]
enum Change {
    /// Moves the flush point, and writes this many offset and time index entries.
    Flush { plan: WriteBackPlan, indexed: (usize, usize), deferred: Option<JournaledSpan> },
    /// Removes the first spans from the backlog.
    Copy(Vec<Span>),
    /// Reads the index files of a segment that a previous process began, before they are appended to.
    LoadIndex(Offset),
    /// Completes the files of the active segment at shutdown.
    Finalize,
}

impl Change {
    /// Returns the bytes that go to the `.log` file while commits may run.
    fn bytes(&self) -> u64 {
        match self {
            Self::Flush { plan, deferred: None, .. } => plan.to - plan.from,
            Self::Copy(spans) => spans.iter().map(Span::bytes).sum(),
            Self::Flush { .. } | Self::LoadIndex(_) | Self::Finalize => 0,
        }
    }

    fn is_copy(&self) -> bool {
        matches!(self, Self::Copy(_))
    }
}

#[derive(Debug)]
struct Write {
    lock: LockToken,
    log_dir: u8,
    change: Change,
}

/// A write's operation in flight.
#[derive(Debug)]
struct Running {
    write: Write,
    opened: Vec<FileId>,
    needs_syncfs: bool,
}

/// The writes that wait for the next `syncfs`.
#[derive(Debug, Default)]
struct Unsynced {
    writes: Vec<Write>,
    bytes: u64,
    indexes: usize,
}

impl Unsynced {
    fn push(&mut self, write: Write) {
        // The batches of a deferred write also stay in memory until the sync.
        let (bytes, has_indexes) = match &write.change {
            Change::Flush { plan, indexed, .. } => (plan.to - plan.from, *indexed != (0, 0)),
            Change::Copy(spans) => (write.change.bytes(), spans.iter().any(|span| span.has_indexes)),
            Change::LoadIndex(_) | Change::Finalize => (0, false),
        };
        self.bytes += bytes;
        self.indexes += usize::from(has_indexes);
        self.writes.push(write);
    }

    /// `operations_per_second` is the capacity of a device that has commits.
    fn is_full(&self, tail_bytes: usize, operations_per_second: Option<u64>) -> bool {
        let operations = (self.writes.len() + self.indexes * INDEX_OPERATIONS) as u64;
        self.writes.len() >= UNSYNCED_WRITES_MAX
            || self.bytes >= tail_bytes as u64 / UNSYNCED_DIVISOR
            || operations_per_second.is_some_and(|rate| operations >= rate * SYNC_TIME.0 / 1_000_000)
    }
}

/// The state of the writes from one source. A copy that fails must not hold up the checkpoint that would free space for it.
#[derive(Debug, Default)]
pub(super) struct Source {
    /// Whether new writes share a `syncfs`.
    pub(super) uses_syncfs: bool,
    /// The writes that hold a lock.
    pub(super) pending: usize,
    /// Those of them whose own operation is queued or in flight, and their size.
    pub(super) running: usize,
    pub(super) running_bytes: u64,
    /// No write may start before this time.
    pub(super) retry_at: Option<Instant>,
    /// The last write found no space. During shutdown, any failure that may last counts.
    pub(super) is_out_of_space: bool,
}

impl Source {
    /// Delays the next write after `error`.
    ///
    /// # Errors
    /// The error is not one that may pass.
    pub(super) fn handle_error(
        &mut self,
        now: Instant,
        error: &IoError,
        cx: &mut WriteBackContext<'_>,
    ) -> Result<(), StorageError> {
        if !is_retriable(error) {
            return Err(StorageError::Io(error.clone()));
        }
        if error.errno == EEXIST {
            self.retry_at = Some(now + DIR_RETRY_DELAY);
            return Ok(());
        }

        let hint = if is_full(error) { " (is the disk full?)" } else { "" };
        cx.io.log(LogLevel::Error, format!("{error}{hint}; retrying"));
        self.retry_at = Some(now + RETRY_DELAY);

        // A lack of file descriptors or memory may last, so shutdown must time out on it as on a full disk.
        self.is_out_of_space |= is_full(error) || cx.slots.is_stopping;
        Ok(())
    }
}

/// The end of a write from the tail cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Durable,
    /// It must be started again, before those of other logs.
    Interrupted,
    /// Its first step has failed, so other logs may fare better.
    Refused,
}

/// The writes of a shard that are not yet durable.
#[derive(Debug, Default)]
pub(super) struct SegmentWriter {
    pub(super) tail: Source,
    pub(super) backlog: Source,
    running: BTreeMap<OpId, Running>,
    unsynced: Unsynced,
    syncing: Option<(OpId, Vec<Write>)>,
    /// The deferred writes that wait only for the journal, and the size of their lists.
    journaling: VecDeque<(JournaledSpan, Write)>,
    pub(super) list_bytes: u32,
    ended: VecDeque<(PartitionId, Outcome)>,
    foreign_dir: ForeignDir,
    /// The bytes from the backlog since startup.
    pub(super) copied_bytes: u64,
}

/// Returns whether a write may lock a log's directory, and no deleted partition has one of that name.
pub(super) fn is_writable(log: &PartitionLog, removals: &Removals) -> bool {
    log.lock.admits(Holder::WriteBack) && (log.has_dir || !removals.dirs.contains(&log.dir()))
}

impl SegmentWriter {
    pub(super) fn is_syncing(&self) -> bool {
        self.syncing.is_some()
    }

    pub(super) fn is_writing(&self) -> bool {
        !self.running.is_empty() || self.is_syncing()
    }

    pub(super) fn owns(&self, op: OpId) -> bool {
        self.running.contains_key(&op) || self.syncing.as_ref().is_some_and(|(syncing, _)| *syncing == op)
    }

    /// Iterates over the spans of the copies that are not yet durable.
    pub(super) fn copies(&self) -> impl Iterator<Item = (PartitionId, &Vec<Span>)> {
        let running = self.running.values().map(|running| &running.write);
        let syncing = self.syncing.iter().flat_map(|(_, writes)| writes);
        running.chain(&self.unsynced.writes).chain(syncing).filter_map(|write| {
            let Change::Copy(spans) = &write.change else { return None };
            Some((write.lock.partition(), spans))
        })
    }

    /// Returns whether the limits allow another write from the tail cache.
    pub(super) fn has_capacity(&self, cx: &WriteBackContext<'_>) -> bool {
        cx.slots.has_capacity() && self.list_bytes < LIST_BYTES_MAX
    }

    /// Starts writing `plan`, or deferring it if `defers`.
    ///
    /// # Errors
    /// The write cannot be deferred, but must be because the log has a backlog.
    pub(super) fn begin_flush(
        &mut self,
        id: PartitionId,
        plan: WriteBackPlan,
        defers: bool,
        cx: &mut WriteBackContext<'_>,
    ) -> Result<(), DeferError> {
        let log = &cx.partitions[id];
        let segment = &log.segments[log.segment_of(plan.segment)];
        let (offset_entries, time_entries) = index_files::entries_below(segment, &plan);

        // With one threshold, partitions with equal rates would all write their indexes in the same pass.
        let entries_max = INDEX_ENTRIES_BUFFERED + id.0 as usize % INDEX_ENTRIES_BUFFERED;
        let writes_index = plan.seal.is_some() || offset_entries >= entries_max;
        if writes_index && !segment.index_loaded {
            let steps = index_files::read_steps(&log.dir(), segment, cx.io.ids);
            self.begin(id, Change::LoadIndex(plan.segment), steps, cx);
            return Ok(());
        }

        let deferred = match defers.then(|| defer(log, &plan, cx.journal)) {
            Some(Ok(deferred)) => Some(deferred),
            Some(Err(error)) if log.has_backlog() => return Err(error),
            Some(Err(_)) | None => None,
        };
        let destination = match (deferred, plan.seal) {
            (Some(JournaledSpan { span, .. }), _) => {
                Destination::Backlog { has_snapshot: span.has_snapshot, has_indexes: span.has_indexes }
            }
            (None, Some(_)) => Destination::Segment { allocate: None },
            (None, None) => Destination::Segment {
                allocate: preallocation(log, plan.from..plan.to, cx.disk.available, cx.io.block),
            },
        };

        let indexed = writes_index.then_some((offset_entries, time_entries));
        let steps = write_back_steps(log, &plan, indexed, destination, cx.io.ids);
        self.begin(id, Change::Flush { plan, indexed: indexed.unwrap_or_default(), deferred }, steps, cx);
        Ok(())
    }

    /// Starts writing the first spans of a log.
    pub(super) fn begin_copy(&mut self, id: PartitionId, data: SpanData, cx: &mut WriteBackContext<'_>) {
        let change = Change::Copy(data.spans.clone());
        let steps = copy_steps(&cx.partitions[id], data, cx.disk.available, cx.io.block, cx.io.ids);
        cx.disk.available = cx.disk.available.saturating_sub(change.bytes());
        self.begin(id, change, steps, cx);
    }

    /// Starts writing the unflushed rest of the active segment, and truncating its files to their exact length, so that
    /// external tools can read them. Recovery still takes these bytes from the journal.
    pub(super) fn begin_finalize(&mut self, id: PartitionId, cx: &mut WriteBackContext<'_>) {
        let log = &cx.partitions[id];
        let active = log.active();
        let (change, steps) = if active.index_loaded {
            (Change::Finalize, finalize_steps(log, &log.dir(), cx.io.block, cx.io.ids))
        } else {
            (Change::LoadIndex(active.base_offset), index_files::read_steps(&log.dir(), active, cx.io.ids))
        };
        self.begin(id, change, steps, cx);
    }

    fn source(&mut self, change: &Change) -> &mut Source {
        if change.is_copy() { &mut self.backlog } else { &mut self.tail }
    }

    fn begin(&mut self, id: PartitionId, change: Change, mut steps: Vec<Step>, cx: &mut WriteBackContext<'_>) {
        // A copy may wait long for bandwidth, so it takes no slot from the other tasks.
        let log = &mut cx.partitions[id];
        let takes_slot = !change.is_copy() && !steps.is_empty();
        let lock =
            if takes_slot { cx.slots.acquire(log, Holder::WriteBack) } else { log.lock.acquire(Holder::WriteBack) };
        let write = Write { lock, log_dir: log.log_dir, change };

        let source = self.source(&write.change);
        source.pending += 1;
        if steps.is_empty() {
            return self.handle_synced(write, cx);
        }
        source.running += 1;
        source.running_bytes += write.change.bytes();

        let needs_syncfs = source.uses_syncfs && matches!(write.change, Change::Flush { .. } | Change::Copy(_));
        if needs_syncfs {
            strip_syncs(&mut steps);
        }
        let task = if write.change.is_copy() { StorageTask::Backlog } else { StorageTask::WriteBack };
        let opened = opened_files(&steps);
        self.running.insert(cx.io.submit(task, steps), Running { write, opened, needs_syncfs });
    }

    /// Starts a `syncfs` if enough writes wait for it, or no further one would join them. A pass that `is_flushing` may need
    /// their locks, so the sync then waits for no copy.
    #[inline]
    pub(super) fn poll_syncfs(&mut self, now: Instant, is_flushing: bool, cx: &mut WriteBackContext<'_>) {
        if self.unsynced.writes.is_empty() || self.syncing.is_some() {
            return;
        }

        let expects_more = if is_flushing { self.tail.running > 0 } else { self.backlog.running > 0 };
        let capacity = cx.io.scheduler.is_device_busy(now).then(|| cx.io.scheduler.stats().operations_per_second);
        if !expects_more || self.unsynced.is_full(cx.tails.limit(), capacity) {
            let writes = core::mem::take(&mut self.unsynced).writes;
            let steps = sync_all(writes.iter().map(|write| write.log_dir).collect());
            self.syncing = Some((cx.io.submit(StorageTask::WriteBack, steps), writes));
        }
    }

    /// Completes the deferred writes whose lists have become durable.
    #[inline]
    pub(super) fn poll_journal(&mut self, cx: &mut WriteBackContext<'_>) {
        let durable = cx.journal.durable_sequence();
        while let Some((deferred, write)) = self.journaling.pop_front_if(|(deferred, _)| deferred.sequence <= durable) {
            self.list_bytes -= deferred.span.entry_len();
            self.handle_durable(write, cx);
        }
    }

    /// Returns a log whose write from the tail cache has ended.
    pub(super) fn poll_ended(&mut self) -> Option<(PartitionId, Outcome)> {
        self.ended.pop_front()
    }

    /// Handles the completion of an operation. Fails unless its error, if any, is one that may pass.
    pub(super) fn handle_completion(
        &mut self,
        now: Instant,
        op: OpId,
        result: IoResult,
        cx: &mut WriteBackContext<'_>,
    ) -> Result<(), StorageError> {
        if let Some((_, writes)) = self.syncing.take_if(|(syncing, _)| *syncing == op) {
            if let Err(error) = result {
                return self.handle_failure(now, writes, &error, Outcome::Interrupted, cx);
            }
            for write in writes {
                self.handle_synced(write, cx);
            }
            return Ok(());
        }

        let Running { write, opened, needs_syncfs } = self.running.remove(&op).expect("the write is in flight");
        let source = self.source(&write.change);
        source.running -= 1;
        source.running_bytes -= write.change.bytes();
        if !write.change.is_copy() {
            cx.slots.release_slot();
        }
        if result.is_err() {
            cx.io.close(opened);
        }

        if let Change::LoadIndex(segment) = write.change {
            // Indexes are only hints, so unreadable files count as empty.
            if let Some(log) = cx.partitions.get_mut(write.lock.partition()) {
                apply_index_files(log, segment, &result.unwrap_or_default());
            }
            self.end(write, Outcome::Interrupted, cx);
        } else if let Err(error) = result {
            let outcome = if error.step > 0 { Outcome::Interrupted } else { Outcome::Refused };
            self.handle_failure(now, vec![write], &error, outcome, cx)?;
        } else if needs_syncfs {
            self.unsynced.push(write);
        } else {
            self.handle_synced(write, cx);
        }
        Ok(())
    }

    /// Ends `writes` without changing their logs.
    fn handle_failure(
        &mut self,
        now: Instant,
        writes: Vec<Write>,
        error: &IoError,
        outcome: Outcome,
        cx: &mut WriteBackContext<'_>,
    ) -> Result<(), StorageError> {
        if writes.iter().any(|write| write.change.is_copy()) {
            self.backlog.handle_error(now, error, cx)?;
        }
        if writes.iter().any(|write| !write.change.is_copy()) {
            self.tail.handle_error(now, error, cx)?;
        }

        for write in writes.into_iter().rev() {
            let id = write.lock.partition();
            if error.errno == EEXIST {
                self.handle_path_taken(now, id, error, cx);
            }

            // Creating the directory is the first step.
            if let Some(log) = cx.partitions.get_mut(id) {
                log.has_partial_dir |= outcome == Outcome::Interrupted && !log.has_dir;
            }
            self.end(write, outcome, cx);
        }
        Ok(())
    }

    /// Handles the failure to create a partition's directory because one of that name exists.
    fn handle_path_taken(&mut self, now: Instant, id: PartitionId, error: &IoError, cx: &mut WriteBackContext<'_>) {
        // If the partition was deleted meanwhile, the directory is not its to remove.
        cx.removals.dirs.cancel(id);

        let is_resolved = |id: PartitionId| cx.partitions.get(id).is_none_or(|log| log.has_dir);
        if self.foreign_dir.record_conflict(id, now, is_resolved) {
            let message = format!("{error}: the path exists and does not belong to this broker; move it away");
            cx.io.log(LogLevel::Error, message);

            // Let shutdown time out, as it does on a full disk.
            self.tail.is_out_of_space |= cx.slots.is_stopping;
        }
    }

    /// Continues a write whose files are durable.
    fn handle_synced(&mut self, write: Write, cx: &mut WriteBackContext<'_>) {
        if let Change::Flush { deferred: Some(deferred), .. } = write.change {
            self.list_bytes += deferred.span.entry_len();
            self.journaling.push_back((deferred, write));
        } else {
            self.handle_durable(write, cx);
        }
    }

    fn handle_durable(&mut self, write: Write, cx: &mut WriteBackContext<'_>) {
        let id = write.lock.partition();
        let Some(log) = cx.partitions.get_mut(id) else { return self.end(write, Outcome::Durable, cx) };
        log.has_dir = true;

        match &write.change {
            Change::Flush { plan, indexed, deferred } => {
                assert!(deferred.is_some() || log.backlog.is_empty(), "a segment file has no holes");
                cx.tails.update(log, |log, _| {
                    apply_write_back(log, plan, *indexed);
                    if let Some(deferred) = deferred {
                        log.backlog.push(deferred.span);
                        cx.io.actions.push(Action::Mark(Mark::WriteBackDeferred));
                    }
                });
                cx.tails.handle_written_back(log);
                if *indexed != (0, 0) || plan.seal.is_some() {
                    cx.reads.index_written(id, plan.segment);
                }
                self.tail.is_out_of_space = false;
            }
            Change::Copy(spans) => {
                assert!(log.backlog.position(spans) == Some(0), "the log was locked");
                cx.tails.update(log, |log, _| log.backlog.drop_written(spans.len()));
                cx.tails.handle_written_back(log);
                cx.io.actions.push(Action::Mark(Mark::BacklogWritten));
                self.copied_bytes += write.change.bytes();
                self.backlog.is_out_of_space = false;
            }
            Change::LoadIndex(_) | Change::Finalize => {}
        }
        self.end(write, Outcome::Durable, cx);
    }

    fn end(&mut self, write: Write, outcome: Outcome, cx: &mut WriteBackContext<'_>) {
        self.source(&write.change).pending -= 1;
        if !write.change.is_copy() {
            self.ended.push_back((write.lock.partition(), outcome));
        }
        unlock(write.lock, cx.partitions, cx.removals);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::FlushPoint;
    use crate::log::directory_lock::DirectoryLock;

    #[test]
    fn sync_is_due_by_writes_bytes_or_operations() {
        for (tail_bytes, capacity, indexed, expected) in [
            (1 << 30, None, (1, 1), 1024),
            (1 << 18, None, (0, 0), 4),
            (1 << 30, Some(1_000), (0, 0), 16),
            (1 << 30, Some(3_000), (1, 1), 7),
        ] {
            let mut unsynced = Unsynced::default();
            while !unsynced.is_full(tail_bytes, capacity) {
                let after = FlushPoint::begin(Offset(0));
                let plan = WriteBackPlan { segment: Offset(0), from: 0, to: 4096, seal: None, after };
                let lock = DirectoryLock::new(PartitionId(0)).acquire(Holder::WriteBack);
                unsynced.push(Write { lock, log_dir: 0, change: Change::Flush { plan, indexed, deferred: None } });
            }
            assert_eq!(unsynced.writes.len(), expected);
        }
    }
}
