//! Dumps shard and metadata journal files.
//!
//! Every commit and file header records the highest sequence known to be durable. An invalid commit at or below the
//! highest such mark in any file of the journal is corruption. Above it, it is a torn write left by a crash. Files that
//! the checkpoint needs neither for replay nor for the backlog may contain anything.

use std::collections::BTreeSet;
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use corelog_storage::journal::JournalId;
use corelog_storage::journal::format::{COMMIT_HEADER_LEN, FILE_HEADER_LEN, FileHeader};
use corelog_storage::journal::inspect::{Part, inspect};
use corelog_storage::superblock::BLOCK_MIN;
use corelog_wire::record_batch::RecordBatch;

use super::ab_file::{first_ordinal_needed, newest_checkpoint};
use super::segment::show_records;
use super::{DumpError, Options, Report};
use crate::data_dir::entries_with_prefix;

/// Maximum configurable journal file size.
const JOURNAL_BYTES_MAX: u64 = 4 << 30;

pub(super) fn dump(
    path: &Path,
    file: &File,
    len: u64,
    options: Options,
    report: &mut Report<'_>,
) -> Result<(), DumpError> {
    if len > JOURNAL_BYTES_MAX {
        return report.fault(JOURNAL_BYTES_MAX, format_args!("file too large for a journal ({len} bytes)"));
    }

    let bytes = read(file, len).map_err(DumpError::Unreadable)?;
    let parts = inspect(&bytes, BLOCK_MIN);
    let header = parts.iter().find_map(|part| if let Part::File(header) = part { Some(header) } else { None });
    let incarnation = header.map_or(u64::MAX, |header| header.incarnation);
    let first_needed = path.parent().and_then(first_ordinal_needed);
    let mut cursor = Cursor { next: first_sequence(header, &parts), commit: 0..0, sequence: 0 };
    // Finding the mark reads all files of the journal, so it waits for the first invalid part.
    let mut mark = None;
    let mut has_backlog = None;
    let mut commits = 0_u64;
    let mut entries = 0_u64;

    for part in &parts {
        match part {
            Part::Commit(offset, commit) => {
                commits += 1;
                cursor.advance(*offset, commit.sequence, commit.body_len);
            }
            Part::Entry(..) => entries += 1,
            Part::Corrupt(range, reason) => {
                let sequence = cursor.sequence_at(range);
                let mark = *mark.get_or_insert_with(|| durable_sequence(path, &parts, incarnation));
                let at = range.start;
                if sequence > mark {
                    report.line(format_args!(
                        "  torn write at byte {at} ({reason}); commit {sequence} was not known durable"
                    ))?;
                } else if let (Some(header), Some(first)) = (header, first_needed)
                    && header.ordinal < first
                    && !*has_backlog.get_or_insert_with(|| may_hold_backlog(path, &parts))
                {
                    report.line(format_args!(
                        "  invalid data at byte {at} ({reason}), but the file is obsolete: replay starts at \
                         ordinal {first}"
                    ))?;
                } else {
                    report.fault(at, format_args!("{reason}; commits up to {mark} were known durable"))?;
                }
                continue;
            }
            _ => {}
        }
        show_part(part, &bytes, options, report)?;
    }

    // A preallocated file has no header to state its length. An empty file may still be awaiting allocation.
    if header.is_none()
        && let Some(expected) = sibling_file_len(path)
        && (1..expected).contains(&len)
    {
        report.fault(len, format_args!("file is truncated; other journal files have {expected} bytes"))?;
    }
    report.line(format_args!("  {commits} commits with {entries} entries, {len} bytes"))
}

/// Returns whether the file at `path` has records of a segment with a backlog in the shard's checkpoint.
fn may_hold_backlog(path: &Path, parts: &[Part]) -> bool {
    let Some(checkpoint) = path.parent().and_then(newest_checkpoint) else { return false };
    let mut segments = BTreeSet::new();
    for partition in &checkpoint.partitions {
        segments.extend(partition.backlog.iter().map(|span| (partition.topic_id, partition.index, span.segment)));
    }

    parts.iter().any(|part| {
        let Part::Entry(_, entry) = part else { return false };
        segments.contains(&(entry.topic_id, entry.partition, entry.segment_base_offset))
    })
}

/// Returns the sequence of a file's first commit. Without a header, it is inferred from the recognizable commits.
fn first_sequence(header: Option<&FileHeader>, parts: &[Part]) -> u64 {
    if let Some(header) = header {
        return header.first_sequence;
    }

    let unchained = parts
        .iter()
        .filter_map(|part| if let Part::Unchained(_, commit) = part { Some(commit.sequence) } else { None });
    unchained.min().unwrap_or(0)
}

/// Prints a valid part of the file with the contents `bytes`.
fn show_part(part: &Part, bytes: &[u8], options: Options, report: &mut Report<'_>) -> Result<(), DumpError> {
    let is_detail = matches!(part, Part::Entry(..) | Part::Commit(..) | Part::Unchained(..));
    if !(is_detail && options.summary) {
        report.line(format_args!("  {part}"))?;
    }

    if let Part::Entry(offset, entry) = part
        && options.records
        && entry.kind.is_records()
    {
        let start = *offset as usize;
        if let Some(Ok((batch, _))) = bytes.get(start..).map(RecordBatch::split_from) {
            show_records(&batch, start as u64, options, report)?;
        }
    }
    Ok(())
}

fn read(file: &File, len: u64) -> std::io::Result<Vec<u8>> {
    let mut bytes = vec![0; usize::try_from(len).expect("at most 4 GiB")];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(bytes)
}

/// Current position in the commit chain.
struct Cursor {
    /// Next expected sequence.
    next: u64,
    /// Byte range of the last commit.
    commit: Range<u64>,
    /// Sequence of the last commit.
    sequence: u64,
}

impl Cursor {
    fn advance(&mut self, offset: u64, sequence: u64, body_len: u64) {
        self.commit = offset..offset.saturating_add(COMMIT_HEADER_LEN as u64).saturating_add(body_len);
        self.sequence = sequence;
        self.next = sequence + 1;
    }

    /// Returns the sequence of the commit that the corrupt `range` belongs to.
    fn sequence_at(&self, range: &Range<u64>) -> u64 {
        if self.commit.contains(&range.start) { self.sequence } else { self.next }
    }
}

/// Returns the highest sequence of `incarnation` that any file of the journal records as durable.
fn durable_sequence(path: &Path, parts: &[Part], incarnation: u64) -> u64 {
    // A file is archived only once its commits are durable. Its many neighbours belong to several journals.
    if path.file_name().and_then(|name| JournalId::parse_archive_name(0, name.to_str()?)).is_some() {
        let sequence = |part: &Part| if let Part::Commit(_, commit) = part { commit.sequence } else { 0 };
        return parts.iter().map(sequence).max().unwrap_or(0);
    }

    let highest_mark = |parts: &[Part]| parts.iter().map(|part| mark_in(part, incarnation)).max().unwrap_or(0);
    let mut mark = highest_mark(parts);

    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let Some(dir) = path.parent() else { return mark };
    for other in entries_with_prefix(dir, "journal-") {
        if other == path {
            continue;
        }

        let Ok(file) = File::open(&other) else { continue };
        let Ok(len) = file.metadata().map(|metadata| metadata.len()) else { continue };
        if let Ok(bytes) = read(&file, len.min(JOURNAL_BYTES_MAX))
            && FileHeader::decode(&bytes).is_ok()
        {
            mark = mark.max(highest_mark(&inspect(&bytes, BLOCK_MIN)));
        }
    }
    mark
}

/// Returns the journal file length recorded in a sibling file's header.
fn sibling_file_len(path: &Path) -> Option<u64> {
    let path = std::path::absolute(path).ok()?;
    for sibling in entries_with_prefix(path.parent()?, "journal-") {
        let Ok(file) = File::open(sibling) else { continue };
        let mut start = [0; FILE_HEADER_LEN];
        if file.read_exact_at(&mut start, 0).is_ok()
            && let Ok(header) = FileHeader::decode(&start)
        {
            return Some(header.file_len);
        }
    }
    None
}

fn mark_in(part: &Part, incarnation: u64) -> u64 {
    match part {
        // A later incarnation continues after the last recovered commit.
        Part::File(header) if header.incarnation > incarnation => header.previous_end.max(header.durable_sequence),
        Part::File(header) => header.durable_sequence,
        Part::Commit(_, commit) | Part::Unchained(_, commit) => commit.durable_sequence,
        Part::Retired(_) | Part::Entry(..) | Part::Stale(_) | Part::Blank(_) | Part::Other(_) | Part::Corrupt(..) => 0,
    }
}
