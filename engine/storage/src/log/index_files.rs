//! Buffered reads and writes of a segment's index files.
//!
//! Entries are appended without syncing during write-back. The files are truncated and synced when the segment is
//! sealed.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::ids::Ids;
use corelog_base::io::{OpenMode, Step};
use corelog_base::types::Offset;
use corelog_wire::record_batch::HEADER_LEN;

use crate::log::index::{OFFSET_ENTRY_BYTES, SegmentIndex, TIME_ENTRY_BYTES, encode_offsets, encode_times};
use crate::log::partition_log::WriteBackPlan;
use crate::log::segment::Segment;
use crate::{FlushPoint, paths};

/// Returns how many unwritten offset and time entries refer to data that `plan` flushes.
pub fn entries_below(segment: &Segment, plan: &WriteBackPlan) -> (usize, usize) {
    let offsets = segment.index.offsets_from(0);
    let times = segment.index.times_from(0);
    if plan.seal.is_some() {
        return (offsets.len(), times.len());
    }

    let FlushPoint { offset, offset_position, .. } = plan.after;
    let relative = u32::try_from(offset - segment.base_offset).unwrap_or(u32::MAX);
    (
        offsets.partition_point(|e| u64::from(e.position) < offset_position),
        times.partition_point(|e| e.relative_offset < relative),
    )
}

/// Returns the steps that read the offset index and then the time index.
pub fn read_steps(dir: &str, segment: &Segment, ids: &mut Ids) -> Vec<Step> {
    const FILE_BYTES_MAX: usize = 10 << 20;

    // There is at most one entry per batch, and a batch has at least a header.
    let entries_max = (segment.len / HEADER_LEN as u64 + 1) as usize;
    let (offsets, times) = if segment.index_loaded { segment.index_written } else { (entries_max, entries_max) };
    let files = [("index", offsets.max(1) * OFFSET_ENTRY_BYTES), ("timeindex", times.max(1) * TIME_ENTRY_BYTES)];

    let mut steps = Vec::with_capacity(6);
    for (extension, len) in files {
        let file = ids.file();
        let path = paths::file(dir, segment.base_offset, extension);
        steps.push(Step::Open { file, path, mode: OpenMode::READ_BUFFERED });
        steps.push(Step::Read { file, offset: 0, len: len.min(FILE_BYTES_MAX) });
        steps.push(Step::Close { file });
    }
    steps
}

/// Index entries to append to a segment's files.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NewEntries<'a> {
    pub(crate) index: &'a SegmentIndex,
    /// Number of leading offset and time entries of `index` to write.
    pub(crate) count: (usize, usize),
    /// Number of offset and time entries already in the files.
    pub(crate) existing: (usize, usize),
}

/// Adds the steps that append to both index files. With `last`, they also truncate and sync the files.
pub(crate) fn write_steps(
    dir: &str,
    base_offset: Offset,
    new: NewEntries<'_>,
    last: bool,
    ids: &mut Ids,
    steps: &mut Vec<Step>,
) {
    write_steps_named(|extension| paths::file(dir, base_offset, extension), new, last, ids, steps);
}

/// Like [`write_steps`], with `name` mapping an extension to a path.
pub(crate) fn write_steps_named(
    name: impl Fn(&str) -> String,
    new: NewEntries<'_>,
    last: bool,
    ids: &mut Ids,
    steps: &mut Vec<Step>,
) {
    let offsets = encode_offsets(&new.index.offsets_from(0)[..new.count.0]);
    let times = encode_times(&new.index.times_from(0)[..new.count.1]);
    let files = [
        ("index", new.existing.0 * OFFSET_ENTRY_BYTES, offsets),
        ("timeindex", new.existing.1 * TIME_ENTRY_BYTES, times),
    ];

    for (extension, at, content) in files {
        let file = ids.file();
        let end = (at + content.len()) as u64;
        steps.push(Step::Open { file, path: name(extension), mode: OpenMode::BUFFERED });
        if !content.is_empty() {
            steps.push(Step::Write { file, offset: at as u64, data: [Bytes::from(content)].into(), durable: false });
        }
        if last {
            steps.push(Step::SetLen { file, len: end });
            steps.push(Step::Sync { file });
        }
        steps.push(Step::Close { file });
    }
}
