//! File inspection for `corelog dump`: detects the file type and dispatches to its module.
//!
//! Files are never modified. Their contents are untrusted: every size is bounded by the file length.

mod ab_file;
mod aborted;
mod extent;
mod index;
mod journal;
mod producers;
mod report;
mod segment;
mod superblock;
mod text;

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use corelog_storage::paths::parse_cleaned_name;
use extent::{Extent, base_offset, extent_of};
pub(crate) use report::Report;

/// Output verbosity.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Options {
    /// Print individual records as well as batches.
    pub(crate) records: bool,
    /// Print only totals and corruption.
    pub(crate) summary: bool,
}

/// An error that prevents dumping a file. Corruption goes to the [`Report`] instead.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DumpError {
    #[error("cannot be read: {0}")]
    Unreadable(io::Error),
    #[error("is not written back yet; its records are in the shard's journal files")]
    InBacklog,
    #[error("has an unrecognized file type")]
    Unknown,
    #[error("cannot write the output: {0}")]
    Output(io::Error),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FileKind {
    Segment,
    OffsetIndex,
    TimeIndex,
    TransactionIndex,
    ProducerSnapshot,
    EpochCheckpoint,
    PartitionMetadata,
    Superblock,
    Journal,
    Checkpoint,
    Snapshot,
}

/// Prints and verifies one file.
pub(crate) fn dump(path: &Path, options: Options, report: &mut Report<'_>) -> Result<(), DumpError> {
    let mut file = File::open(path).map_err(|error| open_error(path, error))?;
    let metadata = file.metadata().map_err(DumpError::Unreadable)?;
    if metadata.is_dir() {
        return Err(DumpError::Unreadable(io::Error::from(io::ErrorKind::IsADirectory)));
    }

    let len = metadata.len();
    let mut start = Vec::new();
    file.by_ref().take(4).read_to_end(&mut start).map_err(DumpError::Unreadable)?;
    let kind = detect_kind(path, &start).ok_or(DumpError::Unknown)?;

    match kind {
        FileKind::Segment => segment::dump(path, &file, len, options, report),
        FileKind::OffsetIndex => index::dump_offsets(path, &file, len, options, report),
        FileKind::TimeIndex => index::dump_times(path, &file, len, options, report),
        FileKind::TransactionIndex => aborted::dump(path, &file, len, options, report),
        FileKind::ProducerSnapshot => producers::dump(path, &file, len, options, report),
        FileKind::EpochCheckpoint => text::dump_epochs(&file, len, report),
        FileKind::PartitionMetadata => text::dump_metadata(&file, len, report),
        FileKind::Superblock => superblock::dump(&file, len, report),
        FileKind::Journal => journal::dump(path, &file, len, options, report),
        FileKind::Checkpoint => ab_file::dump_checkpoint(&file, len, options, report),
        FileKind::Snapshot => ab_file::dump_snapshot(&file, len, options, report),
    }
}

/// Tells a segment that is only in the journal from a missing file.
fn open_error(path: &Path, error: io::Error) -> DumpError {
    let is_in_backlog = error.kind() == io::ErrorKind::NotFound
        && detect_kind(path, &[]) == Some(FileKind::Segment)
        && matches!(extent_of(path, 0, base_offset(path)), Extent::Deferred { from: 0, .. });
    if is_in_backlog { DumpError::InBacklog } else { DumpError::Unreadable(error) }
}

/// Detects the file type by magic number, falling back to the file name.
fn detect_kind(path: &Path, start: &[u8]) -> Option<FileKind> {
    match start {
        b"CLSB" => return Some(FileKind::Superblock),
        b"CLJF" => return Some(FileKind::Journal),
        b"CLCP" => return Some(FileKind::Checkpoint),
        b"CLMS" => return Some(FileKind::Snapshot),
        _ => {}
    }
    let name = path.file_name()?.to_str()?;

    // Compaction output is named like a segment file plus a suffix.
    let cleaned = parse_cleaned_name(name).map(|(_, extension, _)| extension);
    match (name, cleaned.or(path.extension().and_then(|extension| extension.to_str()))) {
        ("leader-epoch-checkpoint", _) => Some(FileKind::EpochCheckpoint),
        ("partition.metadata", _) => Some(FileKind::PartitionMetadata),
        ("superblock-a" | "superblock-b", _) => Some(FileKind::Superblock),
        ("checkpoint-a" | "checkpoint-b", _) => Some(FileKind::Checkpoint),
        ("snapshot-a" | "snapshot-b", _) => Some(FileKind::Snapshot),
        (_, Some("log")) => Some(FileKind::Segment),
        (_, Some("index")) => Some(FileKind::OffsetIndex),
        (_, Some("timeindex")) => Some(FileKind::TimeIndex),
        (_, Some("txnindex")) => Some(FileKind::TransactionIndex),
        (_, Some("snapshot")) => Some(FileKind::ProducerSnapshot),
        _ if name.starts_with("journal-") => Some(FileKind::Journal),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_kind_by_magic_then_name() {
        let kind = |name: &str, start: &[u8]| detect_kind(Path::new(name), start);
        assert_eq!(kind("saved", b"CLJF"), Some(FileKind::Journal));
        assert_eq!(kind("shard-0/journal-0003", b"\0\0\0\0"), Some(FileKind::Journal));
        assert_eq!(kind("topics/a-0/00000000000000000000.log", b"\0\0\0\0"), Some(FileKind::Segment));
        assert_eq!(kind("00000000000000000000.timeindex", b""), Some(FileKind::TimeIndex));
        assert_eq!(kind("00000000000000000007.snapshot", b""), Some(FileKind::ProducerSnapshot));
        assert_eq!(kind("00000000000000000007.index.3.cleaned", b""), Some(FileKind::OffsetIndex));
        assert_eq!(kind("metadata/snapshot-a", b""), Some(FileKind::Snapshot));
        assert_eq!(kind("leader-epoch-checkpoint", b"0\n1\n"), Some(FileKind::EpochCheckpoint));
        assert_eq!(kind("notes.txt", b"note"), None);
    }
}
