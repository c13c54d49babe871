//! File operations of write-back, ordered for crash safety.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;
use corelog_base::ids::Ids;
use corelog_base::io::{Buffers, EEXIST, IoError, OpenMode, Step, WRITE_PIECE_BYTES, is_transient};
use corelog_base::types::Offset;
use corelog_wire::buffer::{ALIGN, AlignedBuf};

use crate::backlog::files::SpanFiles;
use crate::backlog::read::RangeData;
use crate::log::aborted;
use crate::log::backlog::Span;
use crate::log::index::{OffsetEntry, SegmentIndex};
use crate::log::index_files::{self, NewEntries};
use crate::log::partition_log::{PartitionLog, WriteBackPlan};
use crate::log::producer_snapshot::{self, ProducerEntry};
use crate::log::segment::Segment;
use crate::{FlushPoint, paths};

/// Preallocation doubles a segment file, by at most this much at a time.
const ALLOCATION_BYTES: u64 = 64 << 20;
/// The same for writes below [`LARGE_WRITE_BYTES`], which come from many partitions.
const SMALL_ALLOCATION_BYTES: u64 = 2 << 20;
const LARGE_WRITE_BYTES: u64 = 256 << 10;
/// Smaller writes do not preallocate.
const ALLOCATING_WRITE_BYTES_MIN: u64 = 32 << 10;
/// Minimum free space for preallocation.
const ALLOCATION_FREE_BYTES_MIN: u64 = 16 * ALLOCATION_BYTES;

/// Returns the preallocated size of a file holding `len` bytes.
fn allocation(len: u64, step_max: u64) -> u64 {
    if len < step_max && len > 0 { len.next_power_of_two() } else { len.next_multiple_of(step_max) }
}

/// Returns the size to preallocate before a write to `range` of a segment, if the file should grow.
pub(crate) fn preallocation(p: &PartitionLog, range: Range<u64>, free_bytes: u64, block: usize) -> Option<u64> {
    let len = range.end - range.start;
    let step_max = if len < LARGE_WRITE_BYTES { SMALL_ALLOCATION_BYTES } else { ALLOCATION_BYTES };
    let target = allocation(range.end, step_max);
    let limit = p.config.segment_bytes.next_multiple_of(block as u64).max(range.end);
    let is_small = len < ALLOCATING_WRITE_BYTES_MIN;
    if is_small || target <= allocation(range.start, step_max) || free_bytes < ALLOCATION_FREE_BYTES_MIN {
        return None;
    }
    Some(target.min(limit))
}

/// The place where the batches of a plan go.
#[derive(Clone, Copy)]
pub(crate) enum Destination {
    /// The segment file, which is first preallocated to this size.
    Segment { allocate: Option<u64> },
    /// They stay in the journal, possibly with the segment's producer snapshot and indexes.
    Backlog { has_snapshot: bool, has_indexes: bool },
}

/// One write to a `.log` file.
pub(crate) struct SegmentData {
    /// Base offset of the segment.
    pub(crate) segment: Offset,
    /// The position of `data`, which is whole blocks.
    pub(crate) from: u64,
    pub(crate) data: Buffers,
    /// The final length of the file, if this is its last write.
    pub(crate) seal: Option<u64>,
    /// The size to preallocate.
    pub(crate) allocate: Option<u64>,
}

/// Returns the steps that write and sync `plan`. `indexed` is the number of offset and time entries to write (all of
/// them when sealing).
pub(crate) fn write_back_steps(
    p: &PartitionLog,
    plan: &WriteBackPlan,
    indexed: Option<(usize, usize)>,
    destination: Destination,
    ids: &mut Ids,
) -> Vec<Step> {
    let dir = p.dir();
    let mut steps = Vec::with_capacity(12);
    if !p.has_dir {
        create_dir(p, ids, &mut steps);
    }

    let writes_snapshot = plan.from == 0 && !matches!(destination, Destination::Backlog { has_snapshot: true, .. });
    if writes_snapshot {
        write_base_snapshot(p, &dir, ids, &mut steps);
    }

    // Usually the first write to the segment syncs the directory for these files.
    if matches!(destination, Destination::Backlog { .. }) && (writes_snapshot || !p.has_dir) {
        steps.push(Step::SyncDir { path: dir.clone() });
    }

    if let Destination::Segment { allocate } = destination {
        let WriteBackPlan { segment, from, to, seal, .. } = *plan;
        let mut data = Buffers::new();
        if from < to {
            p.tail.slices(segment, from, to, &mut data);
        }
        write_segment(p, SegmentData { segment, from, data, seal, allocate }, ids, &mut steps);
    }

    append_aborted(p, &dir, plan.after.offset, ids, &mut steps);
    if let Destination::Backlog { has_indexes: true, .. } = destination {
        return steps;
    }

    if let Some(count) = indexed {
        let current = &p.segments[p.segment_of(plan.segment)];
        let new = NewEntries { index: &current.index, count, existing: current.index_written };
        index_files::write_steps(&dir, current.base_offset, new, plan.seal.is_some(), ids, &mut steps);
    }

    if plan.seal.is_some() {
        if let Destination::Segment { .. } = destination {
            write_epochs(p, plan.after.offset, ids, &mut steps);
        }
        steps.push(Step::SyncDir { path: dir });
    }
    steps
}

/// The contents of the first spans of a log, which are in one segment.
#[derive(Debug)]
pub(crate) struct SpanData {
    pub(crate) spans: Vec<Span>,
    blocks: Buffers,
    pub(super) files: SpanFiles,
}

impl SpanData {
    /// Returns the bytes that go to the `.log` file.
    pub(super) fn bytes(&self) -> u64 {
        self.spans.iter().map(Span::bytes).sum()
    }

    /// Takes the batches of `spans`, without their files, from the log's tail, if that has all of them.
    pub(super) fn from_tail(log: &PartitionLog, spans: &[Span]) -> Option<Self> {
        let first = spans[0];
        if spans.iter().any(|span| span.is_merged() || span.seals)
            || !log.tail.has_batch_at(first.segment, first.start.into())
        {
            return None;
        }

        let mut blocks = Buffers::new();
        for span in spans.iter().filter(|span| span.bytes() > 0) {
            log.tail.slices(span.segment, span.from.into(), span.to.into(), &mut blocks);
        }
        Some(Self { spans: spans.to_vec(), blocks, files: SpanFiles::default() })
    }
}

impl From<RangeData> for SpanData {
    fn from(RangeData { spans, bytes, files, .. }: RangeData) -> Self {
        Self { spans, blocks: if bytes.is_empty() { Buffers::new() } else { [bytes].into() }, files }
    }
}

/// Returns the steps that make the spans of `data` durable in their segment's files.
pub(crate) fn copy_steps(
    log: &PartitionLog,
    data: SpanData,
    free_bytes: u64,
    block: usize,
    ids: &mut Ids,
) -> Vec<Step> {
    let SpanData { spans, blocks: data, files } = data;
    let from = u64::from(spans[0].from);
    let last = spans[spans.len() - 1];
    let seal = last.seals.then_some(u64::from(last.end));

    // Recovery may have found the directory missing.
    let mut steps = Vec::new();
    if !log.has_dir {
        create_dir(log, ids, &mut steps);
    }

    // The first write to the segment syncs the directory for this file too.
    let path = |extension| paths::file(&log.dir(), last.segment, extension);
    if !files.snapshot.is_empty() {
        write_small_file(path("snapshot"), files.snapshot, ids, &mut steps);
    } else if spans[0].has_snapshot {
        write_producer_snapshot(&log.dir(), last.segment, &[], ids, &mut steps);
    }

    let allocate = if last.seals { None } else { preallocation(log, from..last.to.into(), free_bytes, block) };
    write_segment(log, SegmentData { segment: last.segment, from, data, seal, allocate }, ids, &mut steps);

    if last.has_indexes {
        write_small_file(path("index"), files.offset_index, ids, &mut steps);
        write_small_file(path("timeindex"), files.time_index, ids, &mut steps);
        steps.push(Step::SyncDir { path: log.dir() });
    }
    if last.seals {
        write_epochs(log, log.segments[log.segment_of(last.segment)].next_offset, ids, &mut steps);
    }
    steps
}

/// Adds the steps that make a write to a `.log` file durable.
fn write_segment(p: &PartitionLog, write: SegmentData, ids: &mut Ids, steps: &mut Vec<Step>) {
    let SegmentData { segment, from, data, seal, allocate } = write;
    let file = ids.file();
    // Avoid `O_CREAT` where possible: io_uring hands such opens to a worker thread.
    let mode = OpenMode { create: from == 0, ..OpenMode::WRITE };
    steps.push(Step::Open { file, path: p.segment_path(segment), mode });
    if from == 0 {
        steps.push(Step::SyncDir { path: p.dir() });
    }
    if let Some(len) = allocate {
        steps.push(Step::Allocate { file, len });
    }

    // One small write uses `RWF_DSYNC`, which saves the worker wake-up of a separate sync.
    let len: u64 = data.iter().map(|piece| piece.len() as u64).sum();
    let durable = seal.is_none() && len <= WRITE_PIECE_BYTES;
    if len > 0 {
        steps.push(Step::Write { file, offset: from, data, durable });
    }
    if let Some(len) = seal {
        // Cut off the padding of the last block and any preallocated space.
        steps.push(Step::SetLen { file, len });
    }
    if !durable {
        steps.push(Step::Sync { file });
    }
    steps.push(Step::Close { file });
}

/// Adds the steps that write the leader epochs that begin below `end`, for external tools.
pub(crate) fn write_epochs(p: &PartitionLog, end: Offset, ids: &mut Ids, steps: &mut Vec<Step>) {
    let epochs = p.epochs.to_checkpoint_file(end);
    write_small_file(format!("{}/leader-epoch-checkpoint", p.dir()), epochs.into_bytes(), ids, steps);
}

/// Returns whether a failed write-back may succeed later.
pub(crate) fn is_retriable(error: &IoError) -> bool {
    is_transient(error) || error.errno == EEXIST
}

/// Adds the steps that make the flushed segment's transaction index durable for the markers below `end`.
fn append_aborted(p: &PartitionLog, dir: &str, end: Offset, ids: &mut Ids, steps: &mut Vec<Step>) {
    if p.unflushed_aborted(end).next().is_none() {
        return;
    }
    let existing = p.segments[p.segment_of(p.flushed.segment)].aborted;
    let path = paths::file(dir, p.flushed.segment, aborted::EXTENSION);
    steps.extend(aborted::write_steps(path, existing, p.unflushed_aborted(end), ids));
    if existing.count == 0 {
        steps.push(Step::SyncDir { path: String::from(dir) });
    }
}

/// The steps that remove the files of segments.
pub(crate) fn removal_steps(p: &PartitionLog, deleted: &[Segment]) -> Vec<Step> {
    let dir = p.dir();
    let mut steps = Vec::new();
    for segment in deleted {
        for extension in paths::SEGMENT_EXTENSIONS {
            steps.push(Step::RemoveFile { path: paths::file(&dir, segment.base_offset, extension) });
        }
    }
    steps
}

/// Updates the log after `plan` became durable and `indexed` entries were written.
pub(crate) fn apply_write_back(p: &mut PartitionLog, plan: &WriteBackPlan, indexed: (usize, usize)) {
    p.has_dir = true;
    let at = p.segment_of(plan.segment);
    let aborted = p.segments[at].aborted.extended(p.unflushed_aborted(plan.after.offset));
    p.written_back(plan.after);

    let segment = &mut p.segments[at];
    segment.aborted_unflushed -= aborted.count - segment.aborted.count;
    segment.aborted = aborted;

    let (offset_entries, time_entries) = indexed;
    segment.index.drop_written(offset_entries, time_entries);
    segment.index_written.0 += offset_entries;
    segment.index_written.1 += time_entries;
    if plan.seal.is_some() {
        assert!(segment.index.memory() == 0, "the whole index of a sealed segment is in its files");
        segment.index = SegmentIndex::default();
        segment.index_loaded = false;
    }
}

/// Reconciles the flushed segment's in-memory index with the contents of its index files.
pub(crate) fn apply_index_files(p: &mut PartitionLog, base_offset: Offset, files: &[Bytes]) {
    let FlushPoint { segment, offset, offset_position, .. } = p.flushed;
    assert!(segment == base_offset, "only the flushed segment is partly written");

    let at = p.segment_of(base_offset);
    let segment = &mut p.segments[at];
    let position = u32::try_from(offset_position).unwrap_or(u32::MAX);
    let end = OffsetEntry { relative_offset: segment.relative(offset), position };
    segment.index_written = segment.index.resume_after(&SegmentIndex::from_files(files, offset_position), end);
    segment.index_loaded = true;
}

/// Returns the shutdown steps that complete the active segment, its indexes, the epoch file and the producer snapshot.
pub(crate) fn finalize_steps(p: &PartitionLog, dir: &str, block: usize, ids: &mut Ids) -> Vec<Step> {
    let mut steps = Vec::new();
    if !p.has_dir {
        create_dir(p, ids, &mut steps);
    }

    let active = p.active();
    assert!(active.base_offset == p.flushed.segment, "the last pass sealed every complete segment");
    assert!(p.backlog.is_empty(), "the file reaches the flush point");
    let file = ids.file();
    steps.push(Step::Open { file, path: paths::file(dir, active.base_offset, "log"), mode: OpenMode::WRITE });
    let from = p.flushed.position;
    if from < active.len {
        let mut pieces = Vec::new();
        p.tail.slices(active.base_offset, from, active.len, &mut pieces);
        let len = (active.len - from) as usize;
        let mut data = AlignedBuf::with_capacity_and_align(len.next_multiple_of(block), block.max(ALIGN));
        for piece in &pieces {
            data.extend_from_slice(piece);
        }
        data.pad_with_zeros_to(len.next_multiple_of(block));
        steps.push(Step::Write { file, offset: from, data: [data.freeze()].into(), durable: false });
    }
    steps.push(Step::SetLen { file, len: active.len });
    steps.push(Step::Sync { file });
    steps.push(Step::Close { file });

    let count = (active.index.offsets_from(0).len(), active.index.times_from(0).len());
    let new = NewEntries { index: &active.index, count, existing: active.index_written };
    index_files::write_steps(dir, active.base_offset, new, true, ids, &mut steps);
    append_aborted(p, dir, p.log_end, ids, &mut steps);

    write_epochs(p, p.log_end, ids, &mut steps);
    if from == 0 && active.base_offset < p.log_end {
        write_base_snapshot(p, dir, ids, &mut steps);
    }
    write_producer_snapshot(dir, p.log_end, &producer_snapshot::producers_at_end(p), ids, &mut steps);

    // Recovery does not rely on these files: the journal still has their contents, and new directories are synced at
    // startup.
    strip_syncs(&mut steps);
    steps
}

/// Removes all syncs from `steps`.
pub(crate) fn strip_syncs(steps: &mut Vec<Step>) {
    steps.retain(|step| !matches!(step, Step::Sync { .. } | Step::SyncDir { .. }));
    for step in steps {
        if let Step::Write { durable, .. } = step {
            *durable = false;
        }
    }
}

/// Adds the steps that create a partition's directory with its `partition.metadata`.
pub(crate) fn create_dir(p: &PartitionLog, ids: &mut Ids, steps: &mut Vec<Step>) {
    let dir = &p.dir();

    // Fail if it exists: another shard may still be using the directory of a deleted topic with this name.
    steps.push(Step::CreateDir { path: String::from(dir), is_new: !p.has_partial_dir });
    steps.push(Step::SyncDir { path: paths::topics(p.log_dir) });
    write_partition_metadata(p, dir, ids, steps);
}

/// Adds the steps that write the file by which recovery identifies a partition directory.
pub(crate) fn write_partition_metadata(p: &PartitionLog, dir: &str, ids: &mut Ids, steps: &mut Vec<Step>) {
    let text = format!("version: 0\ntopic_id: {}\n", p.topic_id());
    write_small_file(format!("{dir}/partition.metadata"), text.into_bytes(), ids, steps);
}

/// Adds the steps that overwrite the file at `path` and sync it. The caller syncs the directory.
pub fn write_small_file(path: String, content: Vec<u8>, ids: &mut Ids, steps: &mut Vec<Step>) {
    let file = ids.file();
    let len = content.len() as u64;
    steps.push(Step::Open { file, path, mode: OpenMode::BUFFERED });
    steps.push(Step::SetLen { file, len });
    if len > 0 {
        steps.push(Step::Write { file, offset: 0, data: [Bytes::from(content)].into(), durable: false });
    }
    steps.push(Step::Sync { file });
    steps.push(Step::Close { file });
}

/// Adds the steps that write the producer snapshot of the segment that begins at the flush point. Until that point moves, the
/// checkpoint has the same state.
fn write_base_snapshot(p: &PartitionLog, dir: &str, ids: &mut Ids, steps: &mut Vec<Step>) {
    assert!(p.flushed.position == 0, "nothing of the segment is flushed");
    write_producer_snapshot(dir, p.flushed.segment, &producer_snapshot::flushed_producers(p), ids, steps);
}

/// Adds the steps that write a producer snapshot. Without producers, there is no file.
pub(crate) fn write_producer_snapshot(
    dir: &str,
    offset: Offset,
    producers: &[ProducerEntry],
    ids: &mut Ids,
    steps: &mut Vec<Step>,
) {
    let path = paths::file(dir, offset, "snapshot");
    if producers.is_empty() {
        // A failed write may have left an incomplete file, before the last producer expired.
        steps.push(Step::RemoveFile { path });
    } else {
        write_small_file(path, producer_snapshot::encode(producers), ids, steps);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preallocation_doubles_then_grows_linearly() {
        for (len, expected) in [
            (0, 0),
            (1, 1),
            (300 << 10, 512 << 10),
            (33 << 20, 64 << 20),
            (ALLOCATION_BYTES, ALLOCATION_BYTES),
            (ALLOCATION_BYTES + 1, 2 * ALLOCATION_BYTES),
        ] {
            assert_eq!(allocation(len, ALLOCATION_BYTES), expected, "{len}");
        }
    }
}
