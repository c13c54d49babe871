//! Finds the offsets and timestamps of one of Kafka's segments.

use bytes::Buf;
use corelog_base::io::FileId;
use corelog_base::limits::SCANNED_BATCH_BYTES_MAX;
use corelog_base::types::Offset;
use corelog_storage::checkpoint::SealedSegment;
use corelog_storage::log::segment::can_span;
use corelog_storage::paths;
use corelog_wire::record_batch::find_max_timestamp;

use crate::batches::{Header, Reader, Reading};
use crate::{Error, Files};

const OFFSET_ENTRY_BYTES: u64 = 8;
const TIME_ENTRY_BYTES: u64 = 12;

/// The lengths of a segment's files. A missing index has length 0.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SegmentFiles {
    pub(super) base_offset: Offset,
    pub(super) log: u64,
    pub(super) index: u64,
    pub(super) time_index: u64,
    pub(super) has_transaction_index: bool,
}

/// How much of a segment is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Depth {
    /// The first batch, if it is complete, since Kafka is writing the segment.
    First,
    /// The first and the last batches, and the one with the largest timestamp, as far as the indexes lead to them.
    Indexed,
    /// The header of every batch.
    Headers,
    /// Every byte, since Kafka had not synced the segment when it was killed.
    Recovered,
}

/// The result of reading a segment.
#[derive(Debug)]
pub(super) struct Summary {
    pub(super) segment: SealedSegment,
    /// The base offset and leader epoch of the first and the last of each run of batches that were read and share an epoch.
    pub(super) epochs: Vec<(Offset, i32)>,
    pub(super) depth: Depth,
    /// The size in the current format of the batches that were read.
    pub(super) converted_len: u64,
    /// Whether it must be rewritten, because a batch has an older format or the wrong leader epoch.
    pub(super) needs_rewrite: bool,
    /// The first batch with the largest timestamp.
    newest: Option<Header>,
}

impl Summary {
    pub(super) fn new(base_offset: Offset, now_ms: i64, depth: Depth) -> Self {
        let segment = SealedSegment {
            base_offset,
            next_offset: base_offset,
            len: 0,
            max_timestamp_ms: -1,
            offset_of_max_timestamp: Offset::NONE,
            created_ms: now_ms,
            first_timestamp_ms: -1,
            cleaned: 0,
            // No file tells whether the topic has ever been compacted.
            has_gaps: depth == Depth::Indexed,
        };
        Self { segment, epochs: Vec::new(), depth, converted_len: 0, needs_rewrite: false, newest: None }
    }

    fn add(&mut self, path: &str, header: Header) -> Result<(), Error> {
        let segment = &mut self.segment;
        if header.base_offset < segment.next_offset || !can_span(segment.base_offset, header.next_offset) {
            return Err(Error::damaged(path, format_args!("the batch at byte {} is out of order", header.position)));
        }

        if header.position == 0 {
            segment.first_timestamp_ms = header.max_timestamp_ms;
        }
        segment.has_gaps |= header.base_offset > segment.next_offset;
        segment.next_offset = header.next_offset;
        segment.len = header.end();
        self.converted_len += header.converted_size;
        if header.max_timestamp_ms > segment.max_timestamp_ms {
            segment.max_timestamp_ms = header.max_timestamp_ms;
            self.newest = Some(header);
        }

        if let [.., (_, first), (_, second)] = self.epochs[..]
            && first == header.epoch
            && second == header.epoch
        {
            self.epochs.pop();
        }
        self.epochs.push((header.base_offset, header.epoch));
        Ok(())
    }
}

/// Reads a segment in `dir`. If its indexes are unusable, it reads more than `depth` asks for.
pub(super) fn summarize(
    files: &mut Files<'_>,
    dir: &str,
    segment: SegmentFiles,
    depth: Depth,
    now_ms: i64,
) -> Result<Summary, Error> {
    let path = paths::file(dir, segment.base_offset, "log");
    files.with_file(&path, |files, file| {
        let mut reader = Reader::new(files, file, &path, segment.log);
        let mut summary = Summary::new(segment.base_offset, now_ms, depth);

        if depth == Depth::First {
            match reader.header(0) {
                Ok(Some(header)) => summary.add(&path, header)?,
                Ok(None) | Err(Error::Blocked(_)) => {}
                Err(error) => return Err(error),
            }
        } else if depth == Depth::Recovered {
            reader.walk(Reading::Recovered, |header, _| summary.add(&path, header))?;
        } else if depth == Depth::Headers || !follow_indexes(&mut reader, dir, segment, &mut summary)? {
            summary = Summary::new(segment.base_offset, now_ms, Depth::Headers);
            reader.read_sequentially();
            add_headers(&mut reader, &path, 0, &mut summary)?;
        }

        if let Some(header) = summary.newest {
            let found = reader.with_batch(header, |batch| Ok(find_max_timestamp(batch, 0, SCANNED_BATCH_BYTES_MAX)))?;
            let found =
                found.ok_or_else(|| Error::damaged(&path, format_args!("byte {}: wrong checksum", header.position)))?;
            let offset = found.ok().flatten().map(|(offset, _)| Offset(offset));
            summary.segment.offset_of_max_timestamp = offset.unwrap_or(header.base_offset);
        }
        Ok(summary)
    })
}

fn add_headers(reader: &mut Reader<'_, '_>, path: &str, mut position: u64, summary: &mut Summary) -> Result<(), Error> {
    while let Some(header) = reader.header(position)? {
        summary.add(path, header)?;
        position = header.end();
    }
    Ok(())
}

/// Completes `summary` with few reads. Returns false if the indexes do not match the segment.
fn follow_indexes(
    reader: &mut Reader<'_, '_>,
    dir: &str,
    segment: SegmentFiles,
    summary: &mut Summary,
) -> Result<bool, Error> {
    let Some(first) = reader.header(0)? else { return Ok(true) };
    if segment.index == 0 || segment.time_index == 0 {
        return Ok(false);
    }

    // Kafka completes the time index when it closes a segment, so the last entry has the largest timestamp.
    let time_path = paths::file(dir, segment.base_offset, "timeindex");
    let last_entry = (segment.time_index / TIME_ENTRY_BYTES).saturating_sub(1) * TIME_ENTRY_BYTES;
    let mut entry = reader.files().with_file(&time_path, |files, file| files.read_at(file, last_entry, 12))?;
    let (Ok(timestamp_ms), Ok(relative_offset)) = (entry.try_get_i64(), entry.try_get_u32()) else { return Ok(false) };

    let index_path = paths::file(dir, segment.base_offset, "index");
    let [before_newest, before_last] = reader.files().with_file(&index_path, |files, file| {
        let entries = segment.index / OFFSET_ENTRY_BYTES;
        Ok::<_, Error>([floor(files, file, entries, relative_offset)?, floor(files, file, entries, u32::MAX)?])
    })?;

    let path = paths::file(dir, segment.base_offset, "log");
    let mut follow = || {
        summary.add(&path, first)?;
        let mut position = before_newest.max(first.end());
        while summary.segment.next_offset <= segment.base_offset + i64::from(relative_offset)
            && let Some(header) = reader.header(position)?
        {
            summary.add(&path, header)?;
            position = header.end();
        }

        let has_found_newest = summary.segment.max_timestamp_ms == timestamp_ms;
        add_headers(reader, &path, before_last.max(summary.segment.len), summary)?;
        Ok(has_found_newest && summary.segment.len == segment.log)
    };
    match follow() {
        // Reading every header tells a damaged index from a damaged segment.
        Err(Error::Blocked(_)) => Ok(false),
        result => result,
    }
}

/// Returns the position in the last entry of an offset index whose relative offset is at most `target`, or 0.
fn floor(files: &mut Files<'_>, file: FileId, entries: u64, target: u32) -> Result<u64, Error> {
    let mut position = 0;
    let mut range = 0..entries;

    // The entry is usually among the last ones.
    let mut step = 1;
    while !range.is_empty() {
        let at = range.end.saturating_sub(step).max(range.start.midpoint(range.end));
        let mut entry = files.read_at(file, at * OFFSET_ENTRY_BYTES, OFFSET_ENTRY_BYTES as usize)?;
        let (Ok(offset), Ok(found)) = (entry.try_get_u32(), entry.try_get_u32()) else { return Ok(0) };

        if offset <= target {
            position = found.into();
            range.start = at + 1;
        } else {
            range.end = at;
        }
        step = step.saturating_mul(4);
    }
    Ok(position)
}
