//! Determines how much of a segment file must be valid.
//!
//! The shard checkpoint is authoritative. Without one, as for copied files, every segment except the last in its
//! directory is assumed to be sealed.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use corelog_base::types::Offset;
use corelog_storage::checkpoint::{Checkpoint, PartitionCheckpoint};
use corelog_storage::compaction::Replacement;
use corelog_storage::journal::format::{EntryHeader, EntryKind, FILE_HEADER_LEN, FileHeader};
use corelog_storage::journal::inspect::{Part, inspect};
use corelog_storage::log::aborted::AbortedSummary;
use corelog_storage::paths::{parse_cleaned_name, parse_name};
use corelog_storage::superblock::BLOCK_MIN;

use super::ab_file::{first_ordinal_needed, newest_checkpoint};
use crate::data_dir::entries_with_prefix;

/// The part of a segment that must be valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Extent {
    /// Checkpointed as sealed with this length.
    Sealed { len: u64, cleaned: bool },
    /// Being written back: complete batches up to `batches_end`, then a partial batch up to `position`.
    Flushed { batches_end: u64, position: u64, has_gaps: bool },
    /// The bytes `from..to` are in the journal's backlog. The file is valid only below `from`, and may be missing if that is 0.
    Deferred { from: u64, to: u64, has_gaps: bool },
    /// Not referenced by the checkpoint, so nothing needs to be valid.
    Unknown,
    /// No checkpoint, but a later segment exists, so the whole file must be valid.
    Earlier { len: u64 },
    /// No checkpoint and no later segment.
    Last,
}

impl Extent {
    /// Returns whether a batch starting at `position` must be valid.
    pub(super) fn covers(&self, position: u64) -> bool {
        match *self {
            Self::Sealed { len, .. } | Self::Earlier { len } => position < len,
            Self::Flushed { batches_end, .. } => position < batches_end,
            Self::Deferred { from, .. } => position < from,
            Self::Unknown | Self::Last => false,
        }
    }

    /// Returns the number of bytes to read of a file with `len` bytes.
    pub(super) fn readable_len(&self, len: u64) -> u64 {
        if let Self::Deferred { from, .. } = *self { from.min(len) } else { len }
    }

    /// Returns whether the segment's indexes may have entries for batches that are only in the journal.
    ///
    /// A write-back pass that defers the records writes their index entries before its checkpoint.
    pub(super) fn may_continue_in_journal(&self) -> bool {
        matches!(self, Self::Deferred { .. } | Self::Flushed { .. } | Self::Unknown)
    }

    /// Describes a mismatch between the file length and the checkpoint.
    pub(super) fn length_mismatch(&self, len: u64) -> Option<String> {
        match *self {
            Self::Sealed { len: expected, .. } if expected != len => {
                Some(format!("the checkpoint expects {expected} bytes, the file has {len}"))
            }
            Self::Flushed { position, .. } | Self::Deferred { from: position, .. } if position > len => {
                Some(format!("the checkpoint expects at least {position} bytes, the file has {len}"))
            }
            _ => None,
        }
    }

    /// Returns whether compaction may have left offset gaps.
    pub(super) fn may_have_gaps(&self) -> bool {
        !matches!(
            self,
            Self::Sealed { cleaned: false, .. }
                | Self::Flushed { has_gaps: false, .. }
                | Self::Deferred { has_gaps: false, .. }
        )
    }

    pub(super) fn explain(&self) -> String {
        match self {
            Self::Sealed { len, cleaned: true } => format!("cleaned segment of {len} bytes"),
            Self::Sealed { len, cleaned: false } => format!("sealed segment of {len} bytes"),
            Self::Flushed { position, .. } => format!("active segment, checkpointed up to byte {position}"),
            Self::Deferred { from, to, .. } => {
                format!(
                    "bytes {from} to {to} of the segment are not written back; they are in the shard's journal files"
                )
            }
            Self::Unknown => "not in the checkpoint: not yet flushed, or orphaned".to_owned(),
            Self::Earlier { .. } => "no checkpoint; assumed sealed because a later segment exists".to_owned(),
            Self::Last => "no checkpoint; the flushed position is unknown".to_owned(),
        }
    }
}

/// Returns the extent of the `len`-byte segment at `path`.
pub(super) fn extent_of(path: &Path, len: u64, base: Option<Offset>) -> Extent {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let (Some(dir), Some(base)) = (path.parent(), base) else { return Extent::Last };
    let cleaned_name = path.file_name().and_then(|name| parse_cleaned_name(name.to_str()?));
    let number = cleaned_name.map(|(_, _, number)| number);

    match by_checkpoint(dir, base, number, len) {
        Some(extent) => extent,
        None if is_last(dir, base) => Extent::Last,
        None => Extent::Earlier { len },
    }
}

/// Looks the segment up in the shard checkpoints. `number` is set for compaction output that has not been renamed yet,
/// which is live only once its replacement is journaled.
fn by_checkpoint(dir: &Path, base: Offset, number: Option<u64>, len: u64) -> Option<Extent> {
    let name = dir.file_name()?.to_str()?;
    let topics = dir.parent().filter(|topics| topics.file_name().is_some_and(|name| name == "topics"))?;

    let mut has_checkpoint = false;
    for shard in entries_with_prefix(topics.parent()?, "shard-") {
        let Some(checkpoint) = newest_checkpoint(&shard) else { continue };
        has_checkpoint = true;
        let Some(partition) = find_partition(&checkpoint, name) else { continue };

        // Read the journal only if the file's length may be the result of a truncation.
        let is_unchanged = partition.sealed.iter().any(|segment| segment.base_offset == base && segment.len == len)
            || (partition.flushed_segment == base && partition.flushed_position <= len)
            || backlog_of(partition, base).is_some_and(|backlog| backlog.start <= len);
        let truncated = if is_unchanged { None } else { newest_state(&shard, partition, checkpoint.journal_end) };
        let partition = truncated.as_ref().unwrap_or(partition);

        if let Some(number) = number {
            return Some(compaction_output(&shard, partition, base, number));
        }
        if let Some(backlog) = backlog_of(partition, base) {
            let sealed = partition.sealed.iter().find(|segment| segment.base_offset == base);
            let has_gaps = sealed.map_or(partition.has_gaps, |sealed| sealed.has_gaps);
            return Some(Extent::Deferred { from: backlog.start, to: backlog.end, has_gaps });
        }
        if partition.flushed_segment == base {
            return Some(Extent::Flushed {
                batches_end: partition.flushed_offset_position,
                position: partition.flushed_position,
                has_gaps: partition.has_gaps,
            });
        }
        if let Some(sealed) = partition.sealed.iter().find(|segment| segment.base_offset == base) {
            let newer = if sealed.len == len { None } else { newest_replacement(&shard, partition, base) };
            let current = newer.as_ref().map_or(sealed, |newer| &newer.segment);
            return Some(Extent::Sealed { len: current.len, cleaned: current.cleaned > 0 || current.has_gaps });
        }
    }
    has_checkpoint.then_some(Extent::Unknown)
}

/// Returns the bytes of the segment at `base` that are in the backlog.
fn backlog_of(partition: &PartitionCheckpoint, base: Offset) -> Option<Range<u64>> {
    let spans = || partition.backlog.iter().filter(|span| span.segment == base);
    let from = spans().map(|span| span.from).min()?;
    let to = spans().map(|span| span.to).max()?;
    Some(u64::from(from)..u64::from(to))
}

/// Returns the extent of replacement `number` of the segment at `base`.
fn compaction_output(shard: &Path, partition: &PartitionCheckpoint, base: Offset, number: u64) -> Extent {
    for segment in &partition.sealed {
        if segment.base_offset == base && segment.cleaned == number {
            return Extent::Sealed { len: segment.len, cleaned: true };
        }
    }

    match newest_replacement(shard, partition, base) {
        Some(newer) if newer.number == number => Extent::Sealed { len: newer.segment.len, cleaned: true },
        Some(_) | None => Extent::Unknown,
    }
}

fn find_partition<'a>(checkpoint: &'a Checkpoint, dir_name: &str) -> Option<&'a PartitionCheckpoint> {
    checkpoint.partitions.iter().find(|partition| format!("{}-{}", partition.topic, partition.index) == dir_name)
}

/// Returns the entries that the transaction index at `path` must have, if its partition is in a shard checkpoint.
pub(super) fn aborted_summary(path: &Path) -> Option<AbortedSummary> {
    let path = std::path::absolute(path).ok()?;
    let (base, "txnindex") = parse_name(path.file_name()?.to_str()?)? else { return None };
    let dir = path.parent()?;
    let name = dir.file_name()?.to_str()?;
    let data_dir = dir.parent()?.parent()?;

    for shard in entries_with_prefix(data_dir, "shard-") {
        let Some(checkpoint) = newest_checkpoint(&shard) else { continue };
        let Some(partition) = find_partition(&checkpoint, name) else { continue };
        let truncated = newest_state(&shard, partition, checkpoint.journal_end);
        let partition = truncated.as_ref().unwrap_or(partition);

        if let Some(newer) = newest_replacement(&shard, partition, base) {
            return Some(newer.aborted);
        }
        let saved = partition.transactions.indexes.iter().find(|(segment, _)| *segment == base);
        return Some(saved.map_or(AbortedSummary::EMPTY, |(_, summary)| *summary));
    }
    None
}

/// Returns the latest compaction replacement at `base` journaled after the checkpoint.
fn newest_replacement(shard: &Path, partition: &PartitionCheckpoint, base: Offset) -> Option<Replacement> {
    let entries =
        journal_entries(shard, partition, |entry| entry.kind == EntryKind::Replaced && entry.base_offset == base);
    let replacements = entries.iter().filter_map(|(_, payload)| Replacement::decode(payload).ok());
    replacements
        .filter(|replacement| replacement.number > partition.cleanings)
        .max_by_key(|replacement| replacement.number)
}

/// Returns the state from the latest truncate, reset, create or drop entry after the checkpoint's `journal_end`.
fn newest_state(shard: &Path, partition: &PartitionCheckpoint, journal_end: (u64, u64)) -> Option<PartitionCheckpoint> {
    let commit = |entry: &EntryHeader| (entry.incarnation, entry.sequence);
    let entries = journal_entries(shard, partition, |entry| entry.kind.is_state() && commit(entry) > journal_end);
    let (_, payload) = entries.iter().max_by_key(|(entry, _)| commit(entry))?;
    PartitionCheckpoint::decode(payload).ok()
}

/// Returns the partition's matching entries and their payloads from the files that recovery replays, in no particular order.
fn journal_entries(
    shard: &Path,
    partition: &PartitionCheckpoint,
    is_match: impl Fn(&EntryHeader) -> bool,
) -> Vec<(EntryHeader, Vec<u8>)> {
    let first_replayed = first_ordinal_needed(shard).unwrap_or(0);
    let mut found = Vec::new();
    for file in entries_with_prefix(shard, "journal-") {
        // The files of a backlog can take most of the disk.
        if ordinal_of(&file).is_some_and(|ordinal| ordinal < first_replayed) {
            continue;
        }

        let Ok(bytes) = std::fs::read(file) else { continue };
        for part in inspect(&bytes, BLOCK_MIN) {
            let Part::Entry(offset, entry) = part else { continue };
            if entry.topic_id != partition.topic_id || entry.partition != partition.index || !is_match(&entry) {
                continue;
            }

            let start = offset as usize;
            if let Some(payload) = bytes.get(start..start + entry.payload_len as usize) {
                found.push((entry, payload.to_vec()));
            }
        }
    }
    found
}

/// Returns the ordinal in a journal file's header.
fn ordinal_of(path: &Path) -> Option<u64> {
    let mut start = [0; FILE_HEADER_LEN];
    File::open(path).ok()?.read_exact_at(&mut start, 0).ok()?;
    Some(FileHeader::decode(&start).ok()?.ordinal)
}

fn is_last(dir: &Path, base: Offset) -> bool {
    let Ok(entries) = dir.read_dir() else { return true };
    !entries.flatten().any(|entry| {
        let path = entry.path();
        path.extension().is_some_and(|extension| extension == "log") && base_offset(&path).is_some_and(|at| at > base)
    })
}

/// Parses the base offset from a segment file name.
pub(super) fn base_offset(path: &Path) -> Option<Offset> {
    Some(parse_name(path.file_name()?.to_str()?)?.0)
}

/// Returns the path of the segment that an index file belongs to.
pub(super) fn segment_of(path: &Path) -> PathBuf {
    let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    match parse_cleaned_name(name) {
        Some((_, extension, _)) => path.with_file_name(name.replacen(extension, "log", 1)),
        None => path.with_extension("log"),
    }
}
