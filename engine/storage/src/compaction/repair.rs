//! Repair of a corrupt segment: writes it again, with batches from other copies in the place of its holes.
//!
//! A job *surveys* the file, *probes* whether any hole can be filled, and only then *rewrites* it. The partition layer finds the
//! copies. The new file is installed like the output of a compaction.
//!
//! Invariants:
//! - Every valid batch is kept, unless the marker that aborts it needs its offset. The old file stays until the new one is durable.
//! - Offsets without a copy stay unreadable, until the operator gives them up.
//! - A segment that gets its own batches back keeps its metadata, so a rename commits it. Any other is journaled.
//! - Memory use is two chunks and two patches, whatever the size of the holes.

mod markers;
mod patch;
pub(crate) mod survey;

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::ops::Range;

use corelog_base::io::{FileId, IoResult, LogLevel, OpId, Step, StorageTask, is_full, is_transient};
use corelog_base::types::{Instant, Now, Offset};
use corelog_wire::record_batch::{self, HEADER_LEN, RecordBatch, import};
use markers::{MarkerScan, Markers, Placement};
pub use patch::{EXCERPT_BYTES_MAX, Excerpt, Patch, PatchKind, Unusable, Wanted};
use survey::{CHUNK_BYTES, NeedsRead, Survey, Window};

use super::filter::MaxTimestamp;
use super::output::Output;
use super::replacement::{self, Replacement};
use super::{CompactionContext, RETRY_DELAY, swap};
use crate::log::directory_lock::{Holder, LockToken};
use crate::log::partition_log::PartitionLog;
use crate::log::segment::{Hole, Segment, can_span};
use crate::read::check_batch;
use crate::submit::opened_files;
use crate::writeback::steps::{is_retriable, write_small_file};
use crate::{PartitionId, StorageError};

/// An empty file in the data directory, which makes the next start look for temporary files in all partitions.
pub(crate) const REWRITE_MARKER: &str = "repaired";

/// A segment with more holes is not repaired.
const HOLES_MAX: usize = 1 << 16;

/// The segment to repair.
#[derive(Clone, Copy, Debug)]
pub struct RepairRequest {
    /// Its partition.
    pub id: PartitionId,
    /// Its base offset.
    pub segment: Offset,
    /// Whether to survey it even if its holes are known.
    pub surveys: bool,
    /// Whether to fill the [gap](PartitionLog::gaps) after it too, which succeeds or fails as a whole.
    pub fills_gap: bool,
}

/// The output of a repair.
#[derive(Debug, PartialEq, Eq)]
pub enum RepairEvent {
    /// It waits for [`crate::LogStore::patch`]. The offsets start over whenever the rewrite begins.
    Wants(Wanted),
    /// It has ended.
    Ended(RepairOutcome),
}

/// The end of a repair.
#[derive(Debug, PartialEq, Eq)]
pub enum RepairOutcome {
    /// The segment has no hole.
    Intact,
    /// The patches are in the segment.
    Rewritten,
    /// No patch had any contents.
    Unchanged,
    /// The segment has changed, or another task needs it.
    Interrupted,
    /// The new file cannot be written, for this reason.
    Failed(String),
}

/// Returns whether a segment is sealed in both checkpoint slots, and otherwise has write-back work towards that.
pub(crate) fn prepare(now: Now, request: RepairRequest, cx: &mut CompactionContext<'_>) -> bool {
    let log = &mut cx.partitions[request.id];
    if is_busy(log) || cx.slots.is_stopping {
        return false;
    }

    let base = request.segment;
    if base < log.compaction.checkpointed_end() {
        // The search for lost markers reads the next segment's producer snapshot.
        let next = log.segments[log.segment_of(base) + 1].base_offset;
        return !(markers::may_be_given_up(log, base) && cx.write_back.request_files(log, next + 1));
    }

    if base == log.active().base_offset {
        cx.tails.roll(log, now.wall_ms);
    }
    let end = log.segments[log.segment_of(base) + 1].base_offset;
    if log.flushed.segment < end {
        log.compaction.round_end = log.compaction.round_end.max(end);
        cx.write_back.track(cx.journal.newest_ordinal().unwrap_or(0), log.id());
        cx.journal.request_sync(cx.io.ids, cx.io.actions);
    }
    if !cx.write_back.request_files(log, end) {
        cx.write_back.request_pass_if_idle();
    }
    false
}

fn is_busy(log: &PartitionLog) -> bool {
    log.is_truncating() || log.lock.is_held_by(Holder::Move)
}

/// Runs one repair at a time.
#[derive(Debug, Default)]
pub(crate) struct Repairer {
    job: Option<Box<Job>>,
    /// The operation in flight, and the files that it opens.
    in_flight: Option<(OpId, Vec<FileId>)>,
    pub(crate) event: Option<RepairEvent>,
    pub(super) wake_at: Option<Instant>,
}

#[derive(Debug)]
struct Job {
    request: RepairRequest,
    stage: Stage,
    window: Window,
    /// The holes that the current stage has yet to pass.
    holes: VecDeque<Hole>,
    /// The position in the old file and the offset up to which the current stage is done.
    position: u64,
    offset: Offset,
    /// The end offset of the new segment.
    end: Offset,
    /// The first offset of the patch that is awaited.
    awaited: Option<Offset>,
    /// The patches that have arrived, each with its first offset: the awaited one, and the one that has ended the probe.
    patches: Vec<(Offset, Patch)>,
    has_missing: bool,
    /// The transaction markers that take the place of lost ones.
    markers: Markers,
    output: Option<Output>,
    /// Held during a write, and from the commit to the end.
    lock: Option<LockToken>,
}

#[derive(Debug)]
enum Stage {
    Surveying(Survey),
    Probing,
    FindingMarkers(Box<MarkerScan>),
    Rewriting,
    /// The last write has started.
    Written,
    /// The files are renamed once the journal has made `sequence` durable and it is `retry_at`.
    Committed {
        replacement: Option<Replacement>,
        sequence: u64,
        steps_done: usize,
        retry_at: Instant,
    },
}

/// The result of one step.
enum Progress {
    /// This many bytes were processed.
    Worked(usize),
    Submit(Vec<Step>),
    /// A patch or the journal causes the next poll.
    Wait,
    Retry,
    Report(RepairEvent),
}

impl From<RepairOutcome> for Progress {
    fn from(outcome: RepairOutcome) -> Self {
        Self::Report(RepairEvent::Ended(outcome))
    }
}

impl Repairer {
    #[inline]
    pub(super) fn partition(&self) -> Option<PartitionId> {
        self.job.as_ref().map(|job| job.request.id)
    }

    pub(super) fn is_replacing(&self) -> bool {
        self.job.as_ref().is_some_and(|job| matches!(job.stage, Stage::Committed { .. }))
    }

    pub(super) fn owns(&self, op: OpId) -> bool {
        self.in_flight.as_ref().is_some_and(|(own, _)| *own == op)
    }

    pub(crate) fn begin(&mut self, log: &PartitionLog, request: RepairRequest) {
        assert!(self.job.is_none() && self.event.is_none(), "one repair runs at a time");
        let segment = log.sealed(request.segment).expect("the segment was prepared");
        let mut job = Job {
            request,
            stage: Stage::Surveying(Survey::new(segment)),
            window: Window::new(segment),
            holes: VecDeque::new(),
            position: 0,
            offset: segment.base_offset,
            end: segment.next_offset,
            awaited: None,
            patches: Vec::new(),
            has_missing: false,
            markers: Markers::default(),
            output: None,
            lock: None,
        };

        job.rewind(log, segment);
        if !request.surveys && !job.holes.is_empty() {
            job.stage = Stage::Probing;
        }
        self.job = Some(Box::new(job));
        self.wake_at = Some(Instant::ZERO);
    }

    pub(crate) fn handle_patch(&mut self, patch: Patch) {
        let Some(job) = &mut self.job else { return };
        let from = job.awaited.take().expect("a patch was requested");
        assert!(from < patch.end && patch.end <= job.holes[0].offsets.end, "a patch is within its hole");
        job.patches.push((from, patch));
        self.wake_at = Some(Instant::ZERO);
    }

    #[cold]
    pub(super) fn poll(&mut self, now: Instant, cx: &mut CompactionContext<'_>) {
        self.wake_at = None;
        let Some(job) = &mut self.job else { return };
        let mut worked = 0;
        while self.in_flight.is_none() && self.wake_at.is_none() {
            match job.step(now, cx) {
                Progress::Worked(bytes) => {
                    worked += bytes;
                    self.wake_at = (worked >= CHUNK_BYTES).then_some(Instant::ZERO);
                }
                Progress::Submit(steps) => {
                    let opened = opened_files(&steps);
                    self.in_flight = Some((cx.io.submit(StorageTask::Compaction, steps), opened));
                }
                Progress::Wait => return,
                Progress::Retry => self.wake_at = Some(now + RETRY_DELAY),
                Progress::Report(event) => return self.report(event, cx),
            }
        }
    }

    /// # Errors
    /// A committed replacement cannot be completed.
    pub(super) fn handle_completion(
        &mut self,
        now: Instant,
        result: IoResult,
        cx: &mut CompactionContext<'_>,
    ) -> Result<(), StorageError> {
        let (_, opened) = self.in_flight.take().expect("an operation is in flight");
        let job = self.job.as_mut().expect("a job outlives its I/O");
        if result.is_err() {
            cx.io.close(opened);
        }

        if let Stage::Committed { replacement, steps_done, retry_at, .. } = &mut job.stage {
            match result {
                Ok(_) => {
                    if let Some(log) = cx.partitions.get_mut(job.request.id) {
                        log.holes.retain(|hole| hole.segment != job.request.segment);
                        log.compaction.is_uncleanable = false;
                    }
                    job.output = None;
                    swap::finish(job.request.id, replacement.as_ref(), cx);
                    self.report(RepairEvent::Ended(RepairOutcome::Rewritten), cx);
                }
                Err(error) if is_retriable(&error) => {
                    cx.io.log(LogLevel::Error, error.to_string() + "; retrying");
                    *steps_done += error.step;
                    *retry_at = now + RETRY_DELAY;
                }
                Err(error) => return Err(StorageError::Io(error)),
            }
            return Ok(());
        }

        let result = match (job.lock.take(), &mut job.stage) {
            (Some(lock), _) => {
                cx.slots.release(lock, cx.partitions, cx.removals);
                result.map(drop)
            }
            (None, Stage::FindingMarkers(scan)) => scan.handle_read(result, cx.io.block),
            (None, _) => job.window.handle_read(result, cx.io.block),
        };
        if let Err(error) = result {
            let may_retry = is_transient(&error) && !is_full(&error);
            let outcome = if may_retry { RepairOutcome::Interrupted } else { RepairOutcome::Failed(error.to_string()) };
            self.report(RepairEvent::Ended(outcome), cx);
        }
        Ok(())
    }

    fn report(&mut self, event: RepairEvent, cx: &mut CompactionContext<'_>) {
        if let RepairEvent::Ended(_) = event {
            let Job { request, output, lock, .. } = *self.job.take().expect("a job is running");
            if let (Some(output), Some(log)) = (output, cx.partitions.get(request.id)) {
                let steps = replacement::removal_steps(log, request.segment, output.number);
                cx.removals.remove_files(request.id, steps, &mut cx.io);
            }
            if let Some(lock) = lock {
                cx.slots.release(lock, cx.partitions, cx.removals);
            }
        }

        self.event = Some(event);
        cx.events.has_repair_event = true;
    }
}

impl Job {
    /// Returns to the start of the segment.
    fn rewind(&mut self, log: &PartitionLog, segment: &Segment) {
        let base = segment.base_offset;
        self.holes = log.holes.iter().filter(|hole| hole.segment == base).cloned().collect();
        self.window = Window::new(segment);
        self.position = 0;
        self.offset = base;

        let gap = segment.next_offset..log.segments[log.segment_of(base) + 1].base_offset;
        if self.request.fills_gap && !gap.is_empty() && can_span(base, gap.end) {
            self.end = gap.end;
            self.holes.push_back(Hole { segment: base, bytes: segment.len..segment.len, offsets: gap });
        }
    }

    fn step(&mut self, now: Instant, cx: &mut CompactionContext<'_>) -> Progress {
        let RepairRequest { id, segment: base, .. } = self.request;
        let Some(log) = cx.partitions.get_mut(id) else { return RepairOutcome::Interrupted.into() };
        let is_committed = matches!(self.stage, Stage::Committed { .. });
        let Some(segment) = log.sealed(base) else { return RepairOutcome::Interrupted.into() };
        if !is_committed && (is_busy(log) || cx.slots.is_stopping) {
            return RepairOutcome::Interrupted.into();
        }

        let result = match &mut self.stage {
            Stage::Surveying(survey) if survey.holes.len() > HOLES_MAX => {
                return RepairOutcome::Failed("it has too many corrupt parts".into()).into();
            }
            Stage::Surveying(survey) if survey.is_complete(segment) => {
                let holes = core::mem::take(&mut survey.holes);
                return self.finish_survey(log, holes);
            }
            Stage::Surveying(survey) => survey.step(log, segment, &mut self.window).map(Progress::Worked),
            Stage::Probing => return self.probe(log, cx.io.block),
            Stage::FindingMarkers(scan) => {
                return match scan.advance(log, segment, &mut cx.io) {
                    Ok(Some(steps)) => Progress::Submit(steps),
                    Ok(None) => {
                        self.markers = scan.finish(log, segment);
                        self.stage = Stage::Rewriting;
                        Progress::Worked(0)
                    }
                    Err(markers::Corrupt::Batch) => RepairOutcome::Interrupted.into(),
                    Err(markers::Corrupt::Index) => {
                        RepairOutcome::Failed("its transaction index is corrupt too".into()).into()
                    }
                };
            }
            Stage::Rewriting => {
                let is_last = self.holes.is_empty() && self.position == segment.len;
                if is_last || self.output().pending() >= CHUNK_BYTES.max(cx.io.block) {
                    return self.write(is_last, cx);
                }
                self.rewrite(log, cx.io.block)
            }
            Stage::Written => return self.commit(cx),
            Stage::Committed { sequence, .. } if *sequence > cx.journal.durable_sequence() => return Progress::Wait,
            Stage::Committed { retry_at, .. } if now < *retry_at => return Progress::Retry,
            &mut Stage::Committed { steps_done, .. } => {
                swap::begin(log, &[base], cx.reads);
                return Progress::Submit(
                    replacement::repair_steps(log, base, self.output().number).split_off(steps_done),
                );
            }
        };
        result.unwrap_or_else(|NeedsRead(position)| {
            Progress::Submit(self.window.read_steps(log, base, position, &mut cx.io))
        })
    }

    fn output(&mut self) -> &mut Output {
        self.output.as_mut().expect("the rewrite has begun")
    }

    fn finish_survey(&mut self, log: &mut PartitionLog, holes: Vec<Hole>) -> Progress {
        let base = self.request.segment;
        log.holes.retain(|hole| hole.segment != base);
        log.holes.extend(holes);

        self.rewind(log, &log.segments[log.segment_of(base)]);
        self.stage = Stage::Probing;
        if self.holes.is_empty() {
            log.compaction.is_uncleanable = false;
            return RepairOutcome::Intact.into();
        }
        Progress::Worked(0)
    }

    /// Returns the next patch of the first hole, with its first offset.
    ///
    /// # Errors
    /// There is none yet, or the hole is done.
    fn next_patch(&mut self, log: &PartitionLog) -> Result<(Offset, Patch), Progress> {
        if self.awaited.is_some() {
            return Err(Progress::Wait);
        }

        let hole = &self.holes[0];
        let floor = self.offset.max(hole.offsets.start);
        let from = floor.max(log.log_start);
        if from >= hole.offsets.end {
            self.position = hole.bytes.end;
            self.offset = hole.offsets.end;
            self.holes.pop_front();
            return Err(Progress::Worked(HEADER_LEN));
        }

        self.patches.retain(|(start, _)| *start >= from);
        let Some((_, patch)) = self.patches.pop_if(|(start, _)| *start == from) else {
            self.awaited = Some(from);
            return Err(Progress::Report(RepairEvent::Wants(Wanted { hole: hole.clone(), from, floor })));
        };
        if hole.bytes.is_empty() && patch.kind == PatchKind::Missing {
            return Err(RepairOutcome::Unchanged.into());
        }

        self.offset = patch.end;
        Ok((from, patch))
    }

    /// Asks for patches until one is worth a rewrite.
    fn probe(&mut self, log: &mut PartitionLog, block: usize) -> Progress {
        if !self.holes.is_empty() {
            let (from, patch) = match self.next_patch(log) {
                Ok(next) => next,
                Err(progress) => return progress,
            };
            self.has_missing |= patch.kind == PatchKind::Missing;
            match &patch.kind {
                PatchKind::Missing => return Progress::Worked(0),
                PatchKind::Identical(bytes) | PatchKind::Equivalent(bytes) if bytes.is_empty() => {
                    return Progress::Worked(0);
                }
                PatchKind::Identical(_) | PatchKind::Equivalent(_) | PatchKind::GivenUp => {
                    self.patches.push((from, patch))
                }
            }
        } else if self.has_missing {
            return RepairOutcome::Unchanged.into();
        }

        let number = log.compaction.next_number();
        let segment = &log.segments[log.segment_of(self.request.segment)];
        self.output = Some(Output::new(log, number, segment.base_offset, segment.created_ms, block));
        self.rewind(log, segment);
        self.stage = if markers::may_be_given_up(log, segment.base_offset) {
            Stage::FindingMarkers(MarkerScan::new(log, segment).into())
        } else {
            Stage::Rewriting
        };
        Progress::Worked(0)
    }

    /// Adds the next batch of the old file, or the next patch, to the output.
    fn rewrite(&mut self, log: &PartitionLog, block: usize) -> Result<Progress, NeedsRead> {
        if self.holes.front().is_some_and(|hole| hole.bytes.start == self.position) {
            return Ok(match self.next_patch(log) {
                Ok((from, patch)) => self.add_patch(log, from, &patch, block),
                Err(progress) => progress,
            });
        }

        let is_valid = |batch: &RecordBatch<'_>| {
            let precedes = |hole: &Hole| {
                self.position + batch.size() as u64 <= hole.bytes.start && batch.next_offset() <= hole.offsets.start.0
            };
            check_batch(log, self.request.segment, batch, Some(self.offset), true).is_ok()
                && self.holes.front().is_none_or(precedes)
        };
        let Some(batch) = self.window.batch_at(log, self.position)?.filter(is_valid) else {
            return Ok(RepairOutcome::Interrupted.into());
        };

        append(log, &batch, &mut self.markers, self.output.as_mut().expect("the rewrite has begun"));
        self.position += batch.size() as u64;
        self.offset = Offset(batch.next_offset());
        Ok(Progress::Worked(batch.size()))
    }

    /// Adds a patch of the first hole, which begins at offset `from`, to the output.
    fn add_patch(&mut self, log: &PartitionLog, from: Offset, patch: &Patch, block: usize) -> Progress {
        let output = self.output.as_mut().expect("the rewrite has begun");
        let is_gap = self.holes[0].bytes.is_empty();
        if is_gap && patch.kind == PatchKind::GivenUp {
            let segment = &log.segments[log.segment_of(self.request.segment)];
            match self.markers.abort_open(log, segment, from..patch.end) {
                Placement::InGap => {}
                Placement::InOutput => {
                    *output = Output::new(log, output.number, segment.base_offset, segment.created_ms, block);
                    self.rewind(log, segment);
                    return Progress::Worked(0);
                }
                Placement::Impossible => {
                    return RepairOutcome::Failed("it has too few offsets to abort the open transactions".into())
                        .into();
                }
            }
        }
        Progress::Worked(apply(log, from, patch, &mut self.markers, output))
    }

    fn write(&mut self, is_last: bool, cx: &mut CompactionContext<'_>) -> Progress {
        let log = &mut cx.partitions[self.request.id];
        let output = self.output.as_mut().expect("the rewrite has begun");
        let bytes = output.pending() as u64;
        if cx.disk.available < bytes || output.segment.len > u32::MAX.into() {
            return RepairOutcome::Failed("there is no space for the new segment".into()).into();
        }
        if !log.lock.admits(Holder::Compaction) || !cx.slots.has_capacity() {
            return Progress::Retry;
        }
        cx.disk.available -= bytes;

        let mut steps = Vec::new();
        if bytes == output.segment.len {
            write_small_file(REWRITE_MARKER.into(), Vec::new(), cx.io.ids, &mut steps);
            steps.push(Step::SyncDir { path: String::new() });
        }
        if is_last {
            steps.extend(output.finish_steps(log, self.end, &[], cx.io.ids));
            self.stage = Stage::Written;
        } else {
            steps.extend(output.write_steps(log, cx.io.ids));
        }

        self.lock = Some(cx.slots.acquire(log, Holder::Compaction));
        Progress::Submit(steps)
    }

    fn commit(&mut self, cx: &mut CompactionContext<'_>) -> Progress {
        let RepairRequest { id, segment: base, .. } = self.request;
        let log = &cx.partitions[id];
        if !log.lock.admits(Holder::Compaction) || !cx.slots.has_capacity() {
            return Progress::Retry;
        }

        let old = &log.segments[log.segment_of(base)];
        let output = self.output();
        let mut replacement = None;
        let mut sequence = 0;
        if output.is_changed || output.segment.len != old.len {
            // A placeholder has no timestamp. Without one, the next repair would have to assume that tombstones have expired.
            if output.segment.first_timestamp_ms < 0 {
                output.segment.first_timestamp_ms = old.first_timestamp_ms;
            }

            // A patch may have records that this log had already found to be superseded.
            let first_dirty = log.compaction.first_dirty.min(base);
            let new =
                Replacement { aborted: old.aborted, ..Replacement::new(output.number, &output.segment, first_dirty) };
            let Some(journaled) = swap::journal(id, &new, cx) else { return Progress::Retry };
            replacement = Some(new);
            sequence = journaled;
        }

        self.lock = Some(cx.slots.acquire(&mut cx.partitions[id], Holder::Compaction));
        self.stage = Stage::Committed { replacement, sequence, steps_done: 0, retry_at: Instant::ZERO };
        Progress::Worked(0)
    }
}

/// Adds a batch to the output, or the marker that replaces it.
fn append(log: &PartitionLog, batch: &RecordBatch<'_>, markers: &mut Markers, output: &mut Output) {
    let base = Offset(batch.base_offset());
    if !batch.attributes().is_control()
        && let Some(marker) = markers.replacing.get(&base).cloned()
    {
        append(log, &RecordBatch::split_from(&marker).expect("a marker is a batch").0, markers, output);
        return skip(log, base + 1..Offset(batch.next_offset()), output);
    }

    markers.observe(batch);
    let newest = MaxTimestamp { timestamp_ms: batch.max_timestamp(), offset: base };
    output.append(batch.as_bytes(), if batch.record_count() == 0 { MaxTimestamp::NONE } else { newest });
}

/// Adds a batch without records to the output, unless `offsets` is empty.
fn skip(log: &PartitionLog, offsets: Range<Offset>, output: &mut Output) {
    if !offsets.is_empty() {
        output.append(&placeholder(log, offsets, true), MaxTimestamp::NONE);
    }
}

/// Adds a patch that begins at offset `from` to the output. Returns its size.
fn apply(log: &PartitionLog, from: Offset, patch: &Patch, markers: &mut Markers, output: &mut Output) -> usize {
    output.is_changed |= !matches!(patch.kind, PatchKind::Identical(_));
    match &patch.kind {
        PatchKind::Identical(bytes) | PatchKind::Equivalent(bytes) => {
            for batch in record_batch::batches(bytes) {
                append(log, &batch.expect("a patch has whole batches"), markers, output);
            }
            bytes.len()
        }
        PatchKind::Missing => {
            output.append(&placeholder(log, from..patch.end, false), MaxTimestamp::NONE);
            HEADER_LEN
        }
        PatchKind::GivenUp => {
            let mut next = from;
            while let Some((&offset, marker)) = markers.batches.range(next..patch.end).next() {
                let marker = marker.clone();
                skip(log, next..offset, output);
                append(log, &RecordBatch::split_from(&marker).expect("a marker is a batch").0, markers, output);
                next = offset + 1;
            }
            skip(log, next..patch.end, output);
            HEADER_LEN
        }
    }
}

/// Returns a batch without records for `offsets`. Unless `is_readable`, its checksum is wrong, so that it is a hole again.
fn placeholder(log: &PartitionLog, offsets: Range<Offset>, is_readable: bool) -> [u8; HEADER_LEN] {
    const CRC: Range<usize> = 17..21;
    const LAST_OFFSET_DELTA: Range<usize> = 23..27;

    let epoch = log.epochs.epoch_at(offsets.start).unwrap_or_default();
    let delta = i32::try_from(offsets.end - offsets.start - 1).expect("a segment spans at most 2^31 offsets");
    let mut batch = import::empty_batch(offsets.start.0, epoch.0);
    batch[LAST_OFFSET_DELTA].copy_from_slice(&delta.to_be_bytes());

    let crc = record_batch::crc_of(&batch[CRC.end..]);
    batch[CRC].copy_from_slice(&if is_readable { crc } else { !crc }.to_be_bytes());
    batch
}
