//! State machine of one compaction job: map keys, copy surviving records, journal the replacement, swap files.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::io::{FileId, IoError, IoResult, LogLevel, Step, StorageTask, is_data_error, spawn};
use corelog_base::job::JobHandle;
use corelog_base::types::{Instant, Now, Offset};
use corelog_wire::compression::{Compression, CompressionError};
use corelog_wire::limits::{BATCH_RECORDS_MAX_DEFAULT, DECOMPRESSED_BATCH_BYTES_MAX_DEFAULT, LIGHT_BATCH_BYTES_MAX};
use corelog_wire::record_batch::{RecordBatch, RecordsError, Reencoding};

use crate::compaction::filter::{FilterContext, FilteredBatch, MaxTimestamp};
use crate::compaction::offset_map::OffsetMap;
use crate::compaction::output::Output;
use crate::compaction::replacement::Replacement;
use crate::compaction::source::{AbortedStage, Source, SourceItem};
use crate::compaction::transactions::Transactions;
use crate::compaction::{CompactionContext, Pacer, RETRY_DELAY, filter, replacement, selection, swap};
use crate::log::aborted_search::AbortedSearch;
use crate::log::directory_lock::{Holder, LockToken};
use crate::log::partition_log::PartitionLog;
use crate::submit::opened_files;
use crate::writeback::steps::is_retriable;
use crate::{PartitionId, StorageError};

/// Decompression limit: the limit for produced batches, plus timestamp deltas widened by an earlier compaction.
const CLEANED_BYTES_MAX: usize = DECOMPRESSED_BATCH_BYTES_MAX_DEFAULT + 8 * BATCH_RECORDS_MAX_DEFAULT;

/// The compaction of one partition.
#[derive(Debug)]
pub(super) struct CompactionJob {
    pub(super) id: PartitionId,
    pub(super) now_ms: i64,
    pub(super) delete_retention_ms: i64,
    pub(super) first_dirty: Offset,
    /// End offset of the last cleanable segment.
    pub(super) bound: Offset,
    pub(super) offset_map: OffsetMap,
    pub(super) transactions: Transactions,
    pub(super) source: Source,
    /// Remaining groups of source segments. The first is in progress.
    pub(super) groups: VecDeque<Vec<Offset>>,
    pub(super) stage: CompactionStage,
    pub(super) bytes_read: u64,
    pub(super) bytes_written: u64,
    /// The work on the source's next batch, if that is not light. The worker thread has the offset map meanwhile.
    pub(super) offloaded: Option<JobHandle<(OffsetMap, Result<Processed, RecordsError>)>>,
    /// The files that the write in flight opens.
    pub(super) writing: Option<Vec<FileId>>,
    /// Held, with a job slot, during a write, and from the journal entry of a replacement to the end of its swap.
    pub(super) lock: Option<LockToken>,
}

#[derive(Debug)]
pub(super) enum CompactionStage {
    /// Building the offset map.
    Mapping,
    /// Filtering segment `at` of the current group into `output`.
    Copying { output: Output, at: usize, encoding: Option<Box<Encoding>> },
    /// A write of the output is in flight; the final one if `last`.
    Writing { output: Output, at: usize, last: bool },
    /// The output is durable under its temporary name.
    Written(Output),
    /// The replacement is journaled and the job holds the partition's slot. `done` counts swap steps that succeeded in
    /// earlier attempts.
    Journaled { sequence: u64, replacement: Replacement, sources: Vec<Offset>, done: usize },
    /// The renames and removals are in flight.
    Swapping { sequence: u64, replacement: Replacement, sources: Vec<Offset>, done: usize },
}

/// A filtered batch being recompressed.
pub(super) struct Encoding {
    pub(super) plain: Vec<u8>,
    pub(super) work: Reencoding,
    pub(super) newest: MaxTimestamp,
}

impl Encoding {
    /// Compresses about `budget` bytes and returns itself, or appends the finished batch to `output`.
    fn step(mut self: Box<Self>, output: &mut Output, budget: &mut isize) -> Option<Box<Self>> {
        let (batch, _) = RecordBatch::split_from(&self.plain).expect("the filter builds valid batches");
        let done = self.work.step(&batch, (*budget).unsigned_abs());
        *budget -= done as isize;
        if done > 0 {
            return Some(self);
        }

        output.append(&self.work.finish(&batch), self.newest);
        None
    }
}

impl core::fmt::Debug for Encoding {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "{} bytes", self.plain.len())
    }
}

/// The result of one step.
pub(super) enum StepResult {
    /// Waiting for a completion or a later poll.
    Wait,
    /// Ready for the next step.
    Continue,
    /// Compacted as far as the offset map reached.
    Complete,
    /// Aborted; retried after the backoff.
    Aborted,
    /// Failed for the given reason; the partition becomes uncleanable.
    Failed(String),
}

/// The work on the records of one batch.
#[derive(Clone, Copy)]
enum BatchTask {
    Map { first_dirty: Offset, is_discardable: bool },
    Filter(FilterContext),
}

/// The result of a [`BatchTask`].
pub(super) enum Processed {
    Mapped,
    /// The offset map has no room for one of the batch's keys, which ends the mapping.
    MapFull,
    Filtered(FilteredBatch, FilterContext),
}

impl BatchTask {
    fn run(self, batch: &RecordBatch<'_>, payload: &[u8], keys: &mut OffsetMap) -> Result<Processed, RecordsError> {
        match self {
            Self::Map { first_dirty, is_discardable } => map_batch(batch, payload, keys, first_dirty, is_discardable),
            Self::Filter(context) => Ok(Processed::Filtered(filter::filter(batch, payload, keys, context)?, context)),
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum BatchError {
    #[error(transparent)]
    Records(#[from] RecordsError),
    #[error(transparent)]
    Compression(#[from] CompressionError),
}

impl CompactionJob {
    /// Does one unit of work and charges it to `budget`.
    pub(super) fn step(
        &mut self,
        now: Now,
        budget: &mut isize,
        pacer: &mut Pacer,
        cx: &mut CompactionContext<'_>,
    ) -> StepResult {
        match &self.stage {
            CompactionStage::Journaled { .. } => return self.swap_segments(now, pacer, cx),
            CompactionStage::Swapping { .. } | CompactionStage::Writing { .. } => return StepResult::Wait,
            _ if self.source.reading.is_some() => return StepResult::Wait,
            CompactionStage::Mapping | CompactionStage::Copying { .. } | CompactionStage::Written(_) => {}
        }

        // Nothing is journaled in the remaining stages, so the job can be abandoned.
        let Some(p) = cx.partitions.get(self.id) else { return StepResult::Aborted };
        if !pacer.config.is_enabled || cx.slots.is_stopping || !p.config.cleanup_policy.compact {
            return StepResult::Aborted;
        }
        if p.is_truncating() || p.lock.is_held_by(Holder::Move) {
            return StepResult::Aborted;
        }

        if let Some(at) = pacer.throttle.wait_until(now.monotonic) {
            pacer.wake_at(at);
            return StepResult::Wait;
        }
        if *budget <= 0 {
            pacer.wake_at(Instant::ZERO);
            return StepResult::Wait;
        }

        if self.offloaded.is_some() {
            let Some(job) = self.offloaded.take_if(JobHandle::poll) else { return StepResult::Wait };
            let (offset_map, result) = job.into_result();
            self.offset_map = offset_map;
            return self.finish_batch(result, cx);
        }

        match &mut self.stage {
            CompactionStage::Mapping => {
                let zeroed = self.offset_map.initialize((*budget).unsigned_abs());
                if zeroed > 0 {
                    *budget -= zeroed as isize;
                    return StepResult::Continue;
                }
            }
            CompactionStage::Copying { output, encoding, .. } => {
                if let Some(unfinished) = encoding.take() {
                    *encoding = unfinished.step(output, budget);
                    return StepResult::Continue;
                }
                if output.pending() as u64 >= pacer.chunk_bytes().max(cx.io.block as u64) {
                    return self.write_output(now, false, pacer, cx);
                }
            }
            CompactionStage::Written(_) => return self.journal_replacement(now, pacer, cx),
            CompactionStage::Writing { .. } | CompactionStage::Journaled { .. } | CompactionStage::Swapping { .. } => {
                unreachable!("handled above")
            }
        }
        self.step_source(now, budget, pacer, cx)
    }

    /// Maps or copies the next batch of the source segment, or starts the read that must precede it.
    fn step_source(
        &mut self,
        now: Now,
        budget: &mut isize,
        pacer: &mut Pacer,
        cx: &mut CompactionContext<'_>,
    ) -> StepResult {
        let p = &cx.partitions[self.id];
        let segment = &p.segments[p.segment_of(self.source.segment)];
        if segment.base_offset != self.source.segment {
            // Retention deleted the segment.
            return StepResult::Aborted;
        }

        // The aborted transactions must be known before the segment's first batch.
        let search = match core::mem::replace(&mut self.source.aborted, AbortedStage::Done) {
            AbortedStage::NotStarted => Some(AbortedSearch::new(segment.base_offset, segment.next_offset)),
            AbortedStage::Searching(search) | AbortedStage::Reading(search, _) => Some(search),
            AbortedStage::Done => None,
        };
        if let Some(mut search) = search {
            if let Some(file) = search.advance(p) {
                let steps = file.read_steps(p, cx.io.ids);
                self.source.reading = opened_files(&steps).pop();
                self.source.aborted = AbortedStage::Reading(search, file);
                cx.io.submit(StorageTask::Compaction, steps);
                return StepResult::Wait;
            }
            self.transactions.begin_segment(search.found);
        }

        let size = match self.source.next(p, segment, pacer.chunk_bytes()) {
            SourceItem::Batch(size) => size,
            SourceItem::Read(len) => return self.read_source(now, len, pacer, cx),
            SourceItem::End => return self.segment_ended(now, pacer, cx),
            SourceItem::Corrupt(reason) => {
                cx.events.report_corrupt(self.id, self.source.segment);
                return StepResult::Failed(reason);
            }
        };

        let data = self.source.data.slice(..size);
        let (batch, _) = RecordBatch::split_from(&data).expect("the source validated the batch");
        let is_mapping = matches!(self.stage, CompactionStage::Mapping);
        if is_mapping && Offset(batch.last_offset()) < self.first_dirty && !batch.attributes().is_transactional() {
            *budget -= size as isize;
            return self.finish_batch(Ok(Processed::Mapped), cx);
        }

        let payload = match batch.light_payload().transpose() {
            Ok(payload) => payload,
            Err(error) => return self.finish_batch(Err(error), cx),
        };
        *budget -= payload.as_ref().map_or(LIGHT_BATCH_BYTES_MAX, |payload| payload.len().max(size)) as isize;

        // Only the payload of a marker matters here, and markers are light.
        let is_discardable = self.transactions.advance_past(&batch, payload.as_deref().unwrap_or_default());
        let task = if is_mapping {
            BatchTask::Map { first_dirty: self.first_dirty, is_discardable }
        } else {
            BatchTask::Filter(self.filter_context(p, &batch, is_discardable))
        };
        if let Some(payload) = payload {
            let result = task.run(&batch, &payload, &mut self.offset_map);
            return self.finish_batch(result, cx);
        }

        let data = data.clone();
        let mut offset_map = self.offset_map.take();
        self.offloaded = Some(spawn(cx.io.actions, move || {
            let (batch, _) = RecordBatch::split_from(&data).expect("the source validated the batch");
            let payload = batch.decompressed_payload(CLEANED_BYTES_MAX);
            let result = payload.and_then(|payload| task.run(&batch, &payload, &mut offset_map));
            (offset_map, result)
        }));
        StepResult::Wait
    }

    fn filter_context(&self, p: &PartitionLog, batch: &RecordBatch<'_>, is_discardable: bool) -> FilterContext {
        FilterContext {
            now_ms: self.now_ms,
            delete_retention_ms: self.delete_retention_ms,
            is_discardable,
            keep_header: p.producers.is_last_batch(batch) || Offset(batch.next_offset()) == self.bound,
            may_expire: p.compaction.may_expire(Offset(batch.next_offset())),
        }
    }

    /// Applies the result for the source's next batch, and moves past it.
    fn finish_batch(&mut self, result: Result<Processed, RecordsError>, cx: &mut CompactionContext<'_>) -> StepResult {
        let data = self.source.data.clone();
        let (batch, _) = RecordBatch::split_from(&data).expect("the source validated the batch");
        self.source.advance_past(&batch);

        let result = match result {
            Ok(Processed::Mapped) => Ok(()),
            Ok(Processed::MapFull) => return self.begin_copying(cx),
            Ok(Processed::Filtered(outcome, context)) => copy_batch(self, &batch, outcome, context),
            Err(error) => Err(error.into()),
        };
        match result {
            Ok(()) => StepResult::Continue,
            Err(reason) => StepResult::Failed(format!("the batch at offset {}: {reason}", batch.base_offset())),
        }
    }

    fn read_source(&mut self, now: Now, len: u64, pacer: &mut Pacer, cx: &mut CompactionContext<'_>) -> StepResult {
        let p = &cx.partitions[self.id];
        let Source { segment, position, .. } = self.source;
        let file = cx.io.read(StorageTask::Compaction, p.segment_path(segment), position, position + len);
        self.source.begin_read(len, file);

        self.bytes_read += len;
        pacer.stats.bytes_read += len;
        pacer.throttle.pace(len, pacer.config.bytes_per_second, now.monotonic);
        StepResult::Wait
    }

    /// Moves on to the next source segment or stage.
    fn segment_ended(&mut self, now: Now, pacer: &mut Pacer, cx: &mut CompactionContext<'_>) -> StepResult {
        let p = &cx.partitions[self.id];
        match &mut self.stage {
            CompactionStage::Mapping => {
                let at = p.segment_of(self.source.segment);
                self.offset_map.complete_to(p.segments[at].next_offset - 1);
                self.transactions.retained.clear();
                match p.segments.get(at + 1).filter(|next| next.next_offset <= self.bound) {
                    Some(next) => self.source = Source::new(next.base_offset),
                    None => return self.begin_copying(cx),
                }
                StepResult::Continue
            }
            CompactionStage::Copying { at, .. } => {
                *at += 1;
                match self.groups.front().and_then(|group| group.get(*at)) {
                    Some(&next) => self.source = Source::new(next),
                    None => return self.write_output(now, true, pacer, cx),
                }
                StepResult::Continue
            }
            CompactionStage::Writing { .. }
            | CompactionStage::Written(_)
            | CompactionStage::Journaled { .. }
            | CompactionStage::Swapping { .. } => {
                unreachable!("no segment is read in this stage")
            }
        }
    }

    /// Starts the copy phase once the offset map is complete or full.
    fn begin_copying(&mut self, cx: &mut CompactionContext<'_>) -> StepResult {
        let p = &cx.partitions[self.id];
        self.groups = selection::groups(p, self.offset_map.latest());
        self.transactions = Transactions::default();
        self.begin_group(cx)
    }

    /// Starts copying the next group of segments into a new output.
    fn begin_group(&mut self, cx: &mut CompactionContext<'_>) -> StepResult {
        let Some(group) = self.groups.front() else { return StepResult::Complete };
        let p = &cx.partitions[self.id];
        let find = |base: Offset| p.segments.iter().find(|s| s.base_offset == base);
        let Some(segments) = group.iter().map(|base| find(*base)).collect::<Option<Vec<_>>>() else {
            return StepResult::Aborted;
        };
        let created_ms = segments.last().expect("a group is not empty").created_ms;

        let number = cx.partitions[self.id].compaction.next_number();
        let output = Output::new(&cx.partitions[self.id], number, group[0], created_ms, cx.io.block);
        self.source = Source::new(group[0]);
        self.stage = CompactionStage::Copying { output, at: 0, encoding: None };
        StepResult::Continue
    }

    /// Writes the buffered output. With `last`, also finishes and syncs the segment.
    fn write_output(&mut self, now: Now, last: bool, pacer: &mut Pacer, cx: &mut CompactionContext<'_>) -> StepResult {
        if !cx.partitions[self.id].lock.admits(Holder::Compaction) || !cx.slots.has_capacity() {
            pacer.wake_at(now.monotonic + RETRY_DELAY);
            return StepResult::Wait;
        }

        let CompactionStage::Copying { mut output, at, .. } =
            core::mem::replace(&mut self.stage, CompactionStage::Mapping)
        else {
            unreachable!("output is written only while copying")
        };
        let p = &cx.partitions[self.id];
        let bytes = output.pending() as u64;

        // A job that started without space for its worst case leaves producers as much space as it has used.
        let headroom = if p.compaction.ran_out_of_space { 0 } else { output.segment.len };
        if cx.disk.available < bytes + headroom || cx.write_back.is_out_of_space() {
            let message = format!("compaction of {}-{} postponed: not enough disk space", p.topic(), p.index());
            cx.io.log(LogLevel::Warn, message);
            // Restore the stage so that the temporary files get removed.
            self.stage = CompactionStage::Copying { output, at, encoding: None };
            cx.partitions[self.id].compaction.ran_out_of_space = true;
            return StepResult::Aborted;
        }

        cx.disk.available -= bytes;
        let steps = if last {
            let last_source = self.groups.front().and_then(|group| group.last()).expect("a group is in progress");
            let end = p.segments[p.segment_of(*last_source)].next_offset;
            let aborted = core::mem::take(&mut self.transactions.retained);
            output.finish_steps(p, end, &aborted, cx.io.ids)
        } else {
            output.write_steps(p, cx.io.ids)
        };

        self.bytes_written += bytes;
        pacer.stats.bytes_written += bytes;
        pacer.throttle.pace(bytes, pacer.config.bytes_per_second, now.monotonic);
        self.lock = Some(cx.slots.acquire(&mut cx.partitions[self.id], Holder::Compaction));
        self.writing = Some(submit_write(steps, cx));
        self.stage = CompactionStage::Writing { output, at, last };
        StepResult::Wait
    }

    /// Journals the replacement once the output is durable, or discards an output identical to its source.
    fn journal_replacement(&mut self, now: Now, pacer: &mut Pacer, cx: &mut CompactionContext<'_>) -> StepResult {
        let CompactionStage::Written(output) = &self.stage else { unreachable!("`step` dispatches by stage") };
        let group = self.groups.front().expect("a group is in progress");
        let p = &cx.partitions[self.id];

        // Retention may have deleted some of the sources.
        let bases: Vec<Offset> = p.segments.iter().map(|s| s.base_offset).collect();
        let Some(at) = bases.iter().position(|base| *base == group[0]) else { return StepResult::Aborted };
        if !bases[at..].starts_with(group) {
            return StepResult::Aborted;
        }

        if !output.is_changed && group.len() == 1 {
            let steps = replacement::removal_steps(p, output.segment.base_offset, output.number);
            cx.removals.remove_files(self.id, steps, &mut cx.io);
            self.groups.pop_front();
            return self.begin_group(cx);
        }

        if output.expired_end.is_some_and(|end| !p.compaction.may_expire(end)) {
            // A follower that needs what the output lacks has subscribed since it was filtered.
            return StepResult::Aborted;
        }

        let is_expiring = output.expired_end.is_some();
        let is_last = self.groups.len() == 1;
        let first_dirty = if is_last { self.offset_map.latest() + 1 } else { p.compaction.first_dirty };
        let replacement = Replacement::new(output.number, &output.segment, first_dirty.max(p.compaction.first_dirty));
        let sources = group.clone();
        let Some(sequence) = swap::journal(self.id, &replacement, cx) else {
            pacer.wake_at(now.monotonic + RETRY_DELAY);
            return StepResult::Wait;
        };

        // The replacement can no longer be aborted, so subscriptions must take it into account.
        let compacted_end = replacement.segment.next_offset.max(self.offset_map.latest() + 1);
        cx.partitions[self.id].begin_replacement(compacted_end, is_expiring);

        self.lock = Some(cx.slots.acquire(&mut cx.partitions[self.id], Holder::Compaction));
        self.stage = CompactionStage::Journaled { sequence, replacement, sources, done: 0 };
        StepResult::Wait
    }

    /// Starts the file swap once the journal entry is durable.
    fn swap_segments(&mut self, now: Now, pacer: &mut Pacer, cx: &mut CompactionContext<'_>) -> StepResult {
        let CompactionStage::Journaled { sequence, replacement, sources, done } = &self.stage else {
            unreachable!("`step` dispatches by stage")
        };
        let Some(p) = cx.partitions.get_mut(self.id) else {
            // The topic was deleted. Unblock the removal of its directory.
            self.unlock(cx);
            return StepResult::Aborted;
        };

        if *sequence > cx.journal.durable_sequence() {
            return StepResult::Wait;
        }
        if now.monotonic < pacer.retry_at {
            let retry_at = pacer.retry_at;
            pacer.wake_at(retry_at);
            return StepResult::Wait;
        }

        let steps = replacement.steps(p, sources).split_off(*done);
        swap::begin(p, sources, cx.reads);
        self.writing = Some(submit_write(steps, cx));
        let sequence = *sequence;
        let replacement = replacement.clone();
        let sources = sources.clone();
        let done = *done;
        self.stage = CompactionStage::Swapping { sequence, replacement, sources, done };
        StepResult::Wait
    }

    fn unlock(&mut self, cx: &mut CompactionContext<'_>) {
        let lock = self.lock.take().expect("the job holds the lock");
        cx.slots.release(lock, cx.partitions, cx.removals);
    }

    /// Handles the completion of the read or write in flight. Fails if a journaled replacement cannot be completed.
    pub(super) fn handle_completion(
        &mut self,
        now: Now,
        result: IoResult,
        pacer: &mut Pacer,
        cx: &mut CompactionContext<'_>,
    ) -> Result<StepResult, StorageError> {
        let Some(opened) = self.writing.take() else { return Ok(self.handle_read(result, cx)) };
        if result.is_err() {
            cx.io.close(opened);
        }

        // A failed swap is retried, and no other task may use the files in between.
        let is_failed_swap = result.is_err() && matches!(self.stage, CompactionStage::Swapping { .. });
        if !is_failed_swap {
            self.unlock(cx);
        }

        match (core::mem::replace(&mut self.stage, CompactionStage::Mapping), result) {
            (CompactionStage::Writing { output, last: true, .. }, Ok(_)) => {
                self.stage = CompactionStage::Written(output)
            }
            (CompactionStage::Writing { output, at, .. }, Ok(_)) => {
                self.stage = CompactionStage::Copying { output, at, encoding: None }
            }
            (stage @ CompactionStage::Writing { .. }, Err(error)) => {
                self.stage = stage;
                return Ok(abort(&error, cx));
            }
            (CompactionStage::Swapping { replacement, .. }, Ok(_)) => {
                swap::finish(self.id, Some(&replacement), cx);
                self.groups.pop_front();
                if cx.partitions.get(self.id).is_none() {
                    return Ok(StepResult::Aborted);
                }
                return Ok(self.begin_group(cx));
            }
            (CompactionStage::Swapping { sequence, replacement, sources, done }, Err(error)) => {
                if !is_retriable(&error) {
                    return Err(StorageError::Io(error));
                }
                cx.io.log(LogLevel::Error, format!("{error}; retrying"));
                if cx.partitions.get(self.id).is_none() {
                    self.unlock(cx);
                    return Ok(StepResult::Aborted);
                }
                self.stage = CompactionStage::Journaled { sequence, replacement, sources, done: done + error.step };
                pacer.retry_at = now.monotonic + RETRY_DELAY;
            }
            (
                CompactionStage::Mapping
                | CompactionStage::Copying { .. }
                | CompactionStage::Written(_)
                | CompactionStage::Journaled { .. },
                _,
            ) => {
                unreachable!("no write is in flight in this stage")
            }
        }
        Ok(StepResult::Wait)
    }

    fn handle_read(&mut self, result: IoResult, cx: &mut CompactionContext<'_>) -> StepResult {
        let file = self.source.reading.take().expect("a read is in flight");
        let result = result.map(|read| read.into_iter().next().unwrap_or_default());
        let stage = core::mem::replace(&mut self.source.aborted, AbortedStage::Done);

        if let AbortedStage::Reading(mut search, index) = stage {
            let Some(entries) = result.as_ref().ok().and_then(|data| index.summary.verify(data)) else {
                // The job is repeated after the rebuild.
                if result.is_err() {
                    cx.io.close([file]);
                }
                cx.reads.corrupt_aborted.push((self.id, index.segment));
                return StepResult::Aborted;
            };
            search.add(index, &entries);
            self.source.aborted = AbortedStage::Searching(search);
            return StepResult::Wait;
        }

        match result {
            Ok(data) => {
                self.source.fill(&data, cx.io.block as u64);
                StepResult::Wait
            }
            Err(error) => {
                cx.io.close([file]);
                let exists = cx.partitions.get(self.id).is_some_and(|p| p.sealed(self.source.segment).is_some());
                if !exists {
                    // Retention or the deletion of the topic has removed the file.
                    return StepResult::Aborted;
                }
                if is_data_error(&error) {
                    cx.events.report_corrupt(self.id, self.source.segment);
                }
                abort(&error, cx)
            }
        }
    }
}

/// Starts a write and returns the value for [`CompactionJob::writing`]. Its completion releases the job slot.
fn submit_write(steps: Vec<Step>, cx: &mut CompactionContext<'_>) -> Vec<FileId> {
    let opened = opened_files(&steps);
    cx.io.submit(StorageTask::Compaction, steps);
    opened
}

/// Classifies an I/O error that occurred before the replacement was journaled.
fn abort(error: &IoError, cx: &mut CompactionContext<'_>) -> StepResult {
    if !is_retriable(error) {
        return StepResult::Failed(format!("{error}"));
    }
    cx.io.log(LogLevel::Warn, format!("compaction postponed: {error}"));
    StepResult::Aborted
}

/// Adds a batch's keys to the offset map.
fn map_batch(
    batch: &RecordBatch<'_>,
    payload: &[u8],
    keys: &mut OffsetMap,
    first_dirty: Offset,
    is_discardable: bool,
) -> Result<Processed, RecordsError> {
    if !batch.attributes().is_control() && !is_discardable {
        for record in batch.records(payload) {
            let record = record?;
            if Offset(record.offset) < first_dirty {
                continue;
            }
            if let Some(key) = record.key
                && !keys.put(key, Offset(record.offset))
            {
                return Ok(Processed::MapFull);
            }
            keys.complete_to(Offset(record.offset));
        }
    }

    keys.complete_to(Offset(batch.last_offset()));
    Ok(Processed::Mapped)
}

/// Copies the surviving records of a batch.
fn copy_batch(
    job: &mut CompactionJob,
    batch: &RecordBatch<'_>,
    outcome: FilteredBatch,
    context: FilterContext,
) -> Result<(), BatchError> {
    let CompactionStage::Copying { output, encoding, .. } = &mut job.stage else { unreachable!("the job is copying") };
    if !matches!(outcome, FilteredBatch::Unchanged(_)) {
        output.is_changed = true;
        if context.may_expire && batch.attributes().has_delete_horizon() {
            output.expired_end = Some(Offset(batch.next_offset()));
        }
    }

    match outcome {
        FilteredBatch::Dropped => {}
        FilteredBatch::Unchanged(newest) => output.append(batch.as_bytes(), newest),
        FilteredBatch::Emptied(header) => output.append(&header, MaxTimestamp::NONE),
        FilteredBatch::Changed(plain, newest) => match batch.attributes().compression().unwrap_or(Compression::None) {
            Compression::None => output.append(&plain, newest),
            codec => {
                let (view, _) = RecordBatch::split_from(&plain).expect("the filter builds valid batches");
                let work = Reencoding::new(&view, codec, None, usize::MAX)?;
                *encoding = Some(Box::new(Encoding { plain, work, newest }));
            }
        },
    }
    Ok(())
}
