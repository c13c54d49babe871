//! Dumps the sparse segment indexes: `.index` (offset to position) and `.timeindex` (timestamp to offset).
//!
//! Entries are verified against the segment if it exists, except those for batches that are only in the journal. A corrupt
//! index slows reads but loses no records.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use corelog_wire::record_batch::RecordBatch;

use super::extent::{Extent, base_offset, extent_of, segment_of};
use super::segment::read_batch;
use super::{DumpError, Options, Report};

const OFFSET_ENTRY_BYTES: usize = 8;
const TIME_ENTRY_BYTES: usize = 12;
/// Kafka's maximum index size. Larger files are not read.
const INDEX_BYTES_MAX: u64 = 2 << 30;

/// The batch header fields that index entries are verified against.
#[derive(Clone, Copy, Debug)]
struct Batch {
    position: u64,
    base_offset: i64,
    last_offset: i64,
    max_timestamp: i64,
}

/// The readable batches of a segment file.
struct Segment {
    batches: Vec<Batch>,
    /// The position after the last batch.
    end: u64,
    /// Whether further batches may be in the journal.
    is_partial: bool,
}

impl Segment {
    /// Returns whether an entry for `position` can be verified.
    fn covers_position(&self, position: u64) -> bool {
        !self.is_partial || position < self.end
    }

    /// Returns whether an entry for `offset` can be verified.
    fn covers_offset(&self, offset: i64) -> bool {
        !self.is_partial || self.batches.last().is_some_and(|last| offset <= last.last_offset)
    }
}

/// Reads the segment file at `path`. Returns `None` if it is missing.
fn read_segment(path: &Path, extent: &Extent) -> Result<Option<Segment>, DumpError> {
    let Ok(file) = File::open(path) else { return Ok(None) };
    let len = extent.readable_len(file.metadata().map_err(DumpError::Unreadable)?.len());

    let mut position = 0;
    let mut found = Vec::new();
    let mut buffer = Vec::new();
    while position < len && read_batch(&file, len, position, &mut buffer)?.is_ok() {
        let (batch, _) = RecordBatch::split_from(&buffer).expect("the batch was just read");
        found.push(Batch {
            position,
            base_offset: batch.base_offset(),
            last_offset: batch.last_offset(),
            max_timestamp: batch.max_timestamp(),
        });
        position += batch.size() as u64;
    }
    Ok(Some(Segment { batches: found, end: position, is_partial: extent.may_continue_in_journal() }))
}

/// Reads the index entries, without the preallocated zeros that follow them.
fn read_entries(file: &File, len: u64, entry_bytes: usize, report: &mut Report<'_>) -> Result<Vec<u8>, DumpError> {
    if len > INDEX_BYTES_MAX {
        report.fault(INDEX_BYTES_MAX, format_args!("file too large for an index ({len} bytes)"))?;
        return Ok(Vec::new());
    }

    let mut bytes = vec![0; usize::try_from(len).expect("at most 2 GiB")];
    file.read_exact_at(&mut bytes, 0).map_err(DumpError::Unreadable)?;

    let used = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| (last + 1).next_multiple_of(entry_bytes));
    if used > bytes.len() {
        let whole = bytes.len() / entry_bytes * entry_bytes;
        report
            .fault(whole as u64, format_args!("the last entry has {} of {entry_bytes} bytes", bytes.len() - whole))?;
    } else if used < bytes.len() {
        report.line(format_args!("  from byte {used} on: {} reserved bytes, all zero", bytes.len() - used))?;
    }
    bytes.truncate(used / entry_bytes * entry_bytes);
    Ok(bytes)
}

/// Returns the base offset and the segment, printing a note if either is unavailable.
fn context(path: &Path, report: &mut Report<'_>) -> Result<(i64, Option<Segment>), DumpError> {
    let base = base_offset(path);
    let segment_path = segment_of(path);
    let segment_len = segment_path.metadata().map_or(0, |metadata| metadata.len());
    let extent = extent_of(&segment_path, segment_len, base);

    let segment = read_segment(&segment_path, &extent)?;
    if matches!(extent, Extent::Deferred { .. }) {
        report.line(format_args!("  {}; checking only the order of their entries", extent.explain()))?;
    } else if segment.is_none() {
        report.line(format_args!("  segment not found; checking only the order of entries"))?;
    }

    if base.is_none() {
        report.line(format_args!("  no base offset in the file name; offsets are relative"))?;
    }
    Ok((base.map_or(0, |base| base.0), segment))
}

/// Dumps an `.index` file.
pub(super) fn dump_offsets(
    path: &Path,
    file: &File,
    len: u64,
    options: Options,
    report: &mut Report<'_>,
) -> Result<(), DumpError> {
    let (base, segment) = context(path, report)?;
    let bytes = read_entries(file, len, OFFSET_ENTRY_BYTES, report)?;

    let mut last: Option<(i64, u64)> = None;
    for (number, entry) in bytes.as_chunks::<OFFSET_ENTRY_BYTES>().0.iter().enumerate() {
        let at = (number * OFFSET_ENTRY_BYTES) as u64;
        let offset = base + i64::from(be_u32(entry, 0));
        let position = u64::from(be_u32(entry, 4));
        if !options.summary {
            report.line(format_args!("  offset {offset} at position {position}"))?;
        }

        if last.is_some_and(|(last_offset, last_position)| offset <= last_offset || position <= last_position) {
            report.fault(at, format_args!("offset {offset} at {position} is out of order"))?;
        } else if let Some(segment) = &segment
            && segment.covers_position(position)
        {
            let batches = &segment.batches;
            let found = batches.binary_search_by_key(&position, |batch| batch.position).map(|index| batches[index]);
            match found {
                Err(_) => report.fault(at, format_args!("no batch of the segment begins at position {position}"))?,
                Ok(batch) if !(batch.base_offset..=batch.last_offset).contains(&offset) => report.fault(
                    at,
                    format_args!(
                        "the batch at position {position} has offsets {} to {}, not {offset}",
                        batch.base_offset, batch.last_offset
                    ),
                )?,
                Ok(_) => {}
            }
        }
        last = Some((offset, position));
    }
    report.line(format_args!("  {} entries", bytes.len() / OFFSET_ENTRY_BYTES))
}

/// Dumps a `.timeindex` file.
pub(super) fn dump_times(
    path: &Path,
    file: &File,
    len: u64,
    options: Options,
    report: &mut Report<'_>,
) -> Result<(), DumpError> {
    let (base, segment) = context(path, report)?;
    let bytes = read_entries(file, len, TIME_ENTRY_BYTES, report)?;

    let mut last: Option<(i64, i64)> = None;
    for (number, entry) in bytes.as_chunks::<TIME_ENTRY_BYTES>().0.iter().enumerate() {
        let at = (number * TIME_ENTRY_BYTES) as u64;
        let timestamp = (i64::from(be_u32(entry, 0)) << 32) | i64::from(be_u32(entry, 4));
        let offset = base + i64::from(be_u32(entry, 8));
        if !options.summary {
            report.line(format_args!("  timestamp {timestamp} at offset {offset}"))?;
        }

        if last.is_some_and(|(last_timestamp, last_offset)| timestamp <= last_timestamp || offset < last_offset) {
            report.fault(at, format_args!("timestamp {timestamp} at {offset} is out of order"))?;
        } else if let Some(segment) = &segment
            && segment.covers_offset(offset)
        {
            let batches = &segment.batches;
            let index = batches.partition_point(|batch| batch.last_offset < offset);
            match batches.get(index).filter(|batch| batch.base_offset <= offset) {
                None => report.fault(at, format_args!("the segment has no offset {offset}"))?,
                Some(batch) if batch.max_timestamp != timestamp => report.fault(
                    at,
                    format_args!(
                        "the batch with offset {offset} has timestamp {}, not {timestamp}",
                        batch.max_timestamp
                    ),
                )?,
                Some(_) => {}
            }
        }
        last = Some((timestamp, offset));
    }
    report.line(format_args!("  {} entries", bytes.len() / TIME_ENTRY_BYTES))
}

fn be_u32(bytes: &[u8], at: usize) -> u32 {
    u32::from_be_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}
