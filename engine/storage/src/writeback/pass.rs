//! A *pass* frees the tail cache's dirty memory and the journal files that recovery would replay.
//!
//! Each partition with entries in those files is flushed in whole blocks, because a partial block would have to be rewritten,
//! and a torn write could then destroy flushed data. The remainder is *carried* (appended again at the journal's head), or
//! its segment is sealed:
//!
//! | dirty data in memory | has a whole block | has less |
//! |---|---|---|
//! | at most half of the limit | carry if that is cheaper than a write, else flush | carry, else seal |
//! | more | flush | carry, else seal |
//! | more, in very many partitions or in large partly flushed batches | flush | seal |
//!
//! A flush goes to the segment while the device keeps up, and is otherwise [deferred](super::deferral).

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use corelog_base::types::Offset;

use super::context::WriteBackContext;
use super::copier::Copier;
use super::deferral::{self, DeferError};
use super::writer::{Outcome, SegmentWriter, is_writable};
use crate::journal::format::ENTRY_HEADER_LEN;
use crate::journal::{EntryKind, EntryLocation, Journal, NewEntry};
use crate::log::partition_log::{PartitionLog, WriteBackPlan};
use crate::log::tail::Batch;
use crate::{Durability, PartitionId};

/// Maximum blocked partitions skipped per poll. A whole topic may be waiting for its predecessor's directories to go.
const SKIPPED_MAX: usize = 64;
/// The bytes of extent lists after which a poll ends. They describe 3,000 batches, which takes about a millisecond.
const POLL_LIST_BYTES_MAX: u32 = 32 << 10;
/// Smaller tails are carried instead of written, while the pass's carry budget lasts.
const WRITE_THRESHOLD_BYTES: u64 = 256 << 10;
/// Tails of up to this many blocks get a larger carry budget.
const SMALL_TAIL_BLOCKS: u64 = 8;
/// While there is a backlog, the journal keeps this many more files for a large last batch, instead of carrying it. A producer
/// with large batches fills several files before it returns to a partition.
pub(super) const LARGE_BATCH_FILES: u64 = 2;
/// Approximate limit on carried bytes that are not yet durable, since client writes queue after them.
const CARRY_IN_FLIGHT_BYTES: u64 = 4 << 20;
/// The same for a paced pass, which also carries no larger tail. A burst would use up the device's time slice.
const PACED_CARRY_BYTES: u64 = 32 << 10;
/// While further writes could be deferred, a pass on a busy device starts none beyond this many bytes. It must complete those
/// even if a peak begins.
const STARTED_BYTES_MAX: u64 = 8 << 20;

/// The partitions with entries in each journal file that recovery would replay, by its ordinal.
#[derive(Debug, Default)]
pub(super) struct JournaledLogs(BTreeMap<u64, Vec<PartitionId>>);

impl JournaledLogs {
    pub(super) fn insert(&mut self, ordinal: u64, id: PartitionId) {
        let listed = self.0.entry(ordinal).or_default();
        if listed.last() != Some(&id) {
            listed.push(id);
        }
    }

    pub(super) fn remove_below(&mut self, ordinal: u64) {
        self.0 = self.0.split_off(&ordinal);
    }
}

/// Whether the flushes of logs without a backlog go to their segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Writing {
    /// The backlog may not grow, or the device has nothing else to do.
    Unlimited,
    /// A few at a time, since the rest may yet be deferred.
    Paced,
    Deferred,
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

/// The state of a pass until its checkpoint.
#[derive(Debug)]
pub(super) struct Pass {
    /// The pass is to release the journal files below this ordinal.
    pub(super) target: u64,
    /// The same, for a large batch of which only a partial block is unflushed.
    large_batch_target: u64,
    /// The partitions that it has yet to handle.
    queue: VecDeque<PartitionId>,
    /// The bytes that it has carried, and the part of them that is known to be durable.
    carried_bytes: u64,
    carried_durable: u64,
    /// The last journal commit when it began.
    first_sequence: u64,
    /// The journal commit that must be durable before the checkpoint.
    pub(super) sequence: u64,
    pub(super) writing: Writing,
    /// Flush every whole block: an append is blocked although little is dirty.
    pub(super) writes_all: bool,
    /// Also seal segments to flush partial blocks, since the blocked append needs that memory too.
    seals_all: bool,
    /// There are so many partitions that their partial blocks alone take significant memory.
    has_many_partitions: bool,
    /// It has left out a log because the journal is full.
    pub(super) is_incomplete: bool,
}

impl Pass {
    /// Begins a pass that frees the memory for an append of `blocked_bytes`. If it `keeps_files`, it leaves the last few.
    pub(super) fn new(
        logs: &JournaledLogs,
        keeps_files: bool,
        blocked_bytes: usize,
        cx: &mut WriteBackContext<'_>,
    ) -> Self {
        // The last batch of a busy partition ends in a partial block, so it stays unflushed. With many partitions, most of
        // those are in the previous file, and carrying them would be a second write.
        let mut target = cx.journal.newest_ordinal().unwrap_or(0);
        let mut large_batch_target = target;
        if keeps_files {
            target = cx.journal.previous_ordinal().unwrap_or(target);
            large_batch_target = target.saturating_sub(LARGE_BATCH_FILES);
        }

        // The previous pass may already have freed enough. With much dirty data, the normal rules do.
        let is_blocked = blocked_bytes > 0 && !cx.tails.has_room(blocked_bytes);
        let writes_all = is_blocked && cx.tails.dirty_bytes() <= cx.tails.limit() as u64 / 2;

        // The partitions in the oldest journal files go first. Flushing leaves less than a block of each.
        let mut seen = BTreeSet::new();
        let queue: VecDeque<_> = logs.0.values().flatten().copied().filter(|id| seen.insert(*id)).collect();
        let partial_block_bytes = queue.len() * cx.io.block;

        // Entries that are not carried, such as log start offsets, must also be durable before their file is released.
        let sequence = cx.journal.request_sync(cx.io.ids, cx.io.actions);

        Self {
            target,
            large_batch_target,
            queue,
            carried_bytes: 0,
            carried_durable: 0,
            first_sequence: sequence,
            sequence,
            writing: Writing::Unlimited,
            writes_all,
            seals_all: writes_all && partial_block_bytes + blocked_bytes > cx.tails.dirty_bytes_max(),
            has_many_partitions: partial_block_bytes > cx.tails.limit() / 4,
            is_incomplete: false,
        }
    }

    /// Returns the number of partitions that wait for their turn.
    pub(super) fn remaining(&self) -> usize {
        self.queue.len()
    }

    /// Handles the end of a log's write. The pass goes on while more than `dirty_max` bytes are dirty.
    pub(super) fn handle_write(
        &mut self,
        id: PartitionId,
        outcome: Outcome,
        dirty_max: u64,
        cx: &WriteBackContext<'_>,
    ) {
        let Some(log) = cx.partitions.get(id) else { return };
        match outcome {
            Outcome::Interrupted => self.queue.push_front(id),
            Outcome::Refused => self.queue.push_back(id),
            Outcome::Durable => {
                // One write has a size limit and stays within a segment, so the partition may need another.
                let blocks_release = log.is_needed_below(self.target, cx.journal.geometry().whole_batch_max());

                // Paced writes are hardly faster than the input. If they followed it, the journal would fill before the checkpoint.
                let is_due = self.writing == Writing::Unlimited
                    || log.unflushed().next().is_some_and(|batch| batch.sequence <= self.first_sequence);
                let has_more = (is_due && cx.tails.dirty_bytes() > dirty_max) || cx.tails.must_unpin(log);
                if blocks_release || has_more || cx.slots.is_stopping || needs_files(log) {
                    self.queue.push_back(id);
                }
            }
        }
    }

    /// Handles queued partitions as far as the limits on I/O in flight allow.
    pub(super) fn poll(
        &mut self,
        logs: &mut JournaledLogs,
        writer: &mut SegmentWriter,
        copier: &mut Copier,
        cx: &mut WriteBackContext<'_>,
    ) {
        if self.sequence <= cx.journal.durable_sequence() {
            self.carried_durable = self.carried_bytes;
        }

        // Skipped partitions, lists and carried entries all wait for I/O, whose completion triggers another poll.
        let mut skipped = VecDeque::new();
        let list_bytes_max = writer.list_bytes + POLL_LIST_BYTES_MAX;
        let carry_bytes_max = if self.writing == Writing::Paced { PACED_CARRY_BYTES } else { CARRY_IN_FLIGHT_BYTES };
        while writer.has_capacity(cx)
            && writer.list_bytes < list_bytes_max
            && skipped.len() < SKIPPED_MAX
            && self.carried_bytes - self.carried_durable < carry_bytes_max
            && let Some(id) = self.queue.pop_front()
        {
            let Some(log) = cx.partitions.get(id) else { continue };

            // A segment file has no holes, so a log with a backlog defers in any case.
            let defers = log.has_backlog() || (self.writing == Writing::Deferred && !needs_files(log));
            if !defers && self.writing != Writing::Unlimited && writer.tail.running_bytes > STARTED_BYTES_MAX {
                self.queue.push_front(id);
                break;
            }

            match self.choose_action(log, defers, cx) {
                FlushAction::Done => {}
                FlushAction::Write(plan) => match writer.begin_flush(id, plan, defers, cx) {
                    Ok(()) => {}
                    Err(DeferError::ListTooLarge) => {
                        // The only way forward is a write to the segment.
                        copier.request(id, Offset::MAX);
                        skipped.push_back(id);
                    }
                    Err(DeferError::JournalFull) if cx.journal.is_preparing() => skipped.push_back(id),
                    // Only a checkpoint frees journal files, so this pass must end without the log.
                    Err(DeferError::JournalFull) => self.is_incomplete = true,
                },
                FlushAction::Carry { bytes } => {
                    self.carried_bytes += bytes;
                    self.carry(id, logs, cx);
                }
                FlushAction::Roll => {
                    // The first append sets the time of the new segment.
                    cx.tails.roll(&mut cx.partitions[id], 0);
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
    }

    /// Decides the next step for a partition.
    fn choose_action(&self, log: &PartitionLog, defers: bool, cx: &WriteBackContext<'_>) -> FlushAction {
        if !is_writable(log, cx.removals) {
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
        let target = if ends_in_large_batch { self.large_batch_target } else { self.target };
        let blocks_release = log.is_needed_below(target, cx.journal.geometry().whole_batch_max());
        let must_free_memory = is_under_pressure && log.unflushed().next().is_some();
        if !blocks_release && !must_free_memory {
            return FlushAction::Done;
        }

        // Carrying releases journal files without a small write to each segment, but frees no memory. A deferred write
        // is cheaper than either.
        let has_whole_blocks = small_plan.is_some();
        let is_burst = self.writing == Writing::Paced
            && small_plan.as_ref().is_some_and(|plan| plan.to - plan.from > PACED_CARRY_BYTES);
        let may_carry = if has_whole_blocks { !is_under_pressure && !defers && !is_burst } else { !seals };
        if blocks_release
            && may_carry
            && let Some(bytes) = self.bytes_to_carry(log, has_whole_blocks, cx.journal)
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

    /// Returns the journal space that carrying a partition's batches takes, or `None` if they cannot be carried.
    fn bytes_to_carry(&self, log: &PartitionLog, has_whole_blocks: bool, journal: &Journal) -> Option<u64> {
        let geometry = journal.geometry();
        let mut count = 0;
        let mut bytes = 0;
        for batch in log.unflushed() {
            // A fragmented batch is never carried.
            if batch.size as usize > geometry.whole_batch_max() {
                return None;
            }
            if batch.ordinal < self.target {
                count += 1;
                bytes += u64::from(batch.size) + ENTRY_HEADER_LEN as u64;
            }
        }

        // Partial blocks cannot be written, so they get most of the carry budget.
        let is_small = bytes <= SMALL_TAIL_BLOCKS * geometry.block as u64;
        let mut budget = geometry.file_len / 4;
        if !has_whole_blocks && is_small && journal.files_free() > 1 {
            let freed_files = journal.oldest_ordinal().map_or(0, |oldest| self.target.saturating_sub(oldest));
            budget = budget.max(freed_files * geometry.file_len / 2);
        }

        let fits = self.carried_bytes + bytes <= budget && journal.has_reserve_for(count, bytes as usize);
        fits.then_some(bytes)
    }

    /// Appends a partition's unflushed batches in the files to be released to the journal again.
    fn carry(&mut self, id: PartitionId, logs: &mut JournaledLogs, cx: &mut WriteBackContext<'_>) {
        let log = &mut cx.partitions[id];
        cx.tails.shrink(log);

        let carried: Vec<_> = log.unflushed().filter(|batch| batch.ordinal < self.target).copied().collect();
        for batch in carried {
            let location = carry_batch(log, &batch, cx.journal);
            self.sequence = location.sequence;
            logs.insert(location.ordinal, id);
        }
    }
}

/// Returns whether a task waits for the segment files of `log`.
fn needs_files(log: &PartitionLog) -> bool {
    log.is_truncating() || cleaner_awaits_seal(log)
}

/// Returns whether the partition has a closed segment that is not sealed and that the cleaner's round covers.
fn cleaner_awaits_seal(p: &PartitionLog) -> bool {
    p.flushed.segment < p.compaction.round_end.min(p.active().base_offset)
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
