//! Write-ahead journal: a ring of preallocated, recycled files with group commit.
//!
//! All partitions of a shard append to one journal, so that one sync covers them. Write-back later moves their records to
//! segment files. Until it has, the files with such records are kept in the `archive`, and their [`extent`]s can be read.
//!
//! Entries are grouped into *commits*, numbered by *sequence* and chained by checksum. A file has a fixed *slot* (its
//! name) and gets a new *ordinal* each time it is reused. An *incarnation* is one run of the broker. Each commit
//! carries a *durability mark*, the highest sequence then durable, which lets [`scan`] tell a torn tail from lost data.
//!
//! Invariants:
//! - Commits are submitted in order, each to its own blocks. No block is written twice under one ordinal.
//! - A commit is durable only once all earlier commits are.
//! - The file with the last durable commit is never recycled, because the next incarnation chains from it.
//! - After a failed write or sync, nothing more is written or acknowledged.
//!
//! Fault model: unsynced writes may be lost, reordered or torn at any block. Blocks may be corrupted and reads may
//! fail.

pub(crate) mod archive;
mod archiver;
mod commit;
pub mod compact_entry;
mod demand;
pub mod extent;
mod file_set;
pub mod format;
pub mod fragments;
pub mod inspect;
mod reader;
mod ring;
pub mod scan;
pub(crate) mod search;
mod start;
mod tag;
pub mod writer;
#[cfg(test)]
mod writer_tests;

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;

use corelog_base::io::{FileId, IoError, Step};
use corelog_base::types::Micros;
use corelog_wire::buffer::{ALIGN, AlignedBuf};
pub use extent::Extent;
pub use file_set::{FileSet, JournalFile, JournalId};
pub use format::{Durability, EntryHeader, EntryKind, JournalKind};
pub(crate) use ring::BacklogSpace;
pub use scan::{Corruption, Files, OpenError, RecoveredJournal, ScannedEntry};
pub use tag::SecretTag;
pub(crate) use writer::CommitTimes;
pub use writer::{EntryLocation, Journal, NewEntry};

/// Maximum commit size in bytes, unless a single entry is larger.
pub const COMMIT_BYTES_MAX: usize = 1 << 20;
/// Buffered and in-flight bytes above which producers get back-pressure.
pub const UNWRITTEN_BYTES_MAX: usize = 16 << 20;
/// Default for [`Geometry::batch_bytes`].
pub const BATCH_BYTES_MAX: usize = 128 << 10;
/// Default for [`Geometry::zero_copy_bytes`]. Below it, copying is cheaper than an extra iovec.
pub const ZERO_COPY_BYTES_MIN: usize = 16 << 10;
/// Maximum time a small commit waits for more entries when all of its entries have `memory` durability.
pub const LINGER: Micros = Micros::from_millis(1);
/// Idle time after which a *closing commit* is written: an empty one whose mark shows that the last one was durable.
pub const CLOSE_AFTER: Micros = Micros::from_millis(100);

/// Returns that time for one of `shards` journals. Under a light load that is spread over many, nearly every commit would get a
/// closing commit, so a node writes at most 40 per second, or one for each shard.
pub(crate) fn close_after(shards: u32) -> Micros {
    Micros::from_millis(25 * u64::from(shards)).clamp(CLOSE_AFTER, Micros::from_secs(1))
}
/// Maximum number of files in a ring. File names have four digits.
pub const SLOTS_MAX: u32 = 10_000;
/// Maximum file size in bytes. Positions in a file have 32 bits.
pub const FILE_BYTES_MAX: u64 = corelog_base::limits::JOURNAL_FILE_BYTES_MAX;
/// Default number of commits in flight.
pub const DEPTH: usize = 4;
/// Number of written but unsynced commits that forces a sync.
pub const UNSYNCED_COMMITS_MAX: usize = 1024;
/// Delay before retrying file preparation after running out of space.
pub const PREPARE_RETRY: Micros = Micros::from_secs(10);
/// Size of each write when zero-filling a file.
const ZERO_FILL_BYTES: usize = 1 << 20;

/// Size and identity of a journal. Fixed for the life of a data directory, except for `files_max` and `depth`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Geometry {
    /// The block size in bytes: a power of two from 512 to 1 MiB.
    pub block: usize,
    /// The length of each file in bytes, a multiple of the block size.
    pub file_len: u64,
    /// Number of files up to which the ring grows, at least 3. The backlog, recovery, large batches and the *reserve*, which
    /// is the space that only internal entries may use, may exceed it for a time.
    pub files_max: usize,
    /// Maximum number of commits in flight, at least 1.
    pub depth: usize,
    /// A commit smaller than this is delayed while another is in flight.
    pub batch_bytes: usize,
    /// Record batches of at least this size are written without copying their whole blocks.
    pub zero_copy_bytes: usize,
    /// The type of the journal.
    pub kind: JournalKind,
    /// The owning shard and its layout; all zero for the metadata log.
    pub id: JournalId,
    /// First eight bytes of the directory id, little-endian. Stored in every file header, to detect foreign files.
    pub directory: u64,
    /// The tag of the commit headers, if the directory has one yet.
    pub secret: Option<SecretTag>,
    /// Directory of the files, relative to the data directory.
    pub dir: String,
}

/// An invalid [`Geometry`].
#[derive(Debug, thiserror::Error)]
enum GeometryError {
    #[error("invalid journal block size {0}")]
    BlockSize(usize),
    #[error("journal file size {len} must be a multiple of {block}, from 4 blocks to {FILE_BYTES_MAX} bytes")]
    FileSize { len: u64, block: usize },
    #[error("journal needs at least 3 files, but the limit is {0}")]
    TooFewFiles(usize),
    #[error("journal needs at least 1 commit in flight")]
    ZeroDepth,
}

impl Geometry {
    fn check(&self) -> Result<(), GeometryError> {
        if !self.block.is_power_of_two() || self.block < 512 || self.block > 1 << 20 {
            return Err(GeometryError::BlockSize(self.block));
        }
        let blocks = self.file_len / self.block as u64;
        if !self.file_len.is_multiple_of(self.block as u64) || blocks < 4 || self.file_len > FILE_BYTES_MAX {
            return Err(GeometryError::FileSize { len: self.file_len, block: self.block });
        }
        if self.files_max < 3 {
            return Err(GeometryError::TooFewFiles(self.files_max));
        }
        if self.depth == 0 {
            return Err(GeometryError::ZeroDepth);
        }
        Ok(())
    }

    /// The path of a file of the ring, relative to the data directory.
    pub fn path(&self, slot: u32) -> String {
        format!("{}/journal-{slot:04}", self.dir)
    }

    /// Returns the largest payload, in bytes, that fits into an empty file.
    pub fn payload_max(&self) -> usize {
        let headers = format::COMMIT_HEADER_LEN + format::ENTRY_HEADER_LEN;
        // The file header's block and the last block, which is kept for a closing commit.
        self.file_len as usize - 2 * self.block - headers
    }

    /// Adds the steps that overwrite whole blocks of a file with zeros. They are not synced.
    fn write_zeros(&self, file: FileId, range: Range<u64>, steps: &mut Vec<Step>) {
        let piece = ZERO_FILL_BYTES.min((range.end - range.start) as usize).max(self.block);
        let mut zeros = AlignedBuf::with_capacity_and_align(piece, self.block.max(ALIGN));
        zeros.pad_with_zeros_to(piece);
        let zeros = zeros.freeze();

        for offset in range.clone().step_by(piece) {
            let len = (range.end - offset).min(piece as u64) as usize;
            steps.push(Step::Write { file, offset, data: [zeros.slice(..len)].into(), durable: false });
        }
    }

    /// Returns the worst-case size of an entry with a payload of `len` bytes.
    fn entry_len(&self, len: usize) -> usize {
        let gap = if len >= self.zero_copy_bytes { self.block } else { 0 };
        format::ENTRY_HEADER_LEN + gap + len
    }
}

/// A fatal journal I/O error. The process must exit and recover from disk.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("error {context} {path}: {error}; restart the broker to recover")]
pub struct JournalError {
    /// File path, relative to the data directory.
    pub path: String,
    /// The failed operation.
    pub context: &'static str,
    /// The operating system's error.
    pub error: IoError,
}
