//! Recovery events, used for diagnostics and as simulator coverage targets.

use core::fmt;

/// A condition that recovery detected and handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RecoveryEvent {
    /// There was no data directory.
    NewDirectory,
    /// One copy of the superblock was not intact.
    InvalidSuperblockCopy,
    /// One copy of a checkpoint or metadata snapshot was not intact.
    InvalidSlot,
    /// A journal ended in incomplete, unacknowledged commits.
    TornJournal,
    /// A journal held records that the segments lacked.
    Records,
    /// Replayed records had been carried forward from a recycled journal file.
    CarriedRecords,
    /// A checkpoint had records that are only in the journal.
    Backlog,
    /// A journal had a newer log start offset than the checkpoint.
    LogStart,
    /// A journal had a segment replacement newer than the checkpoint.
    Replacement,
    /// A compacted segment still had its temporary name.
    CleanedSegment,
    /// A journal held records of a topic that is deleted.
    DeletedTopic,
    /// A deleted topic had left a directory.
    DeletedDir,
    /// A partition directory was not in any checkpoint.
    UnknownDir,
    /// The shard count changed.
    ShardCountChanged,
    /// An interrupted shard count change had left directories.
    OrphanedLayout,
}

impl RecoveryEvent {
    /// All variants.
    pub const ALL: [Self; 15] = [
        Self::NewDirectory,
        Self::InvalidSuperblockCopy,
        Self::InvalidSlot,
        Self::TornJournal,
        Self::Records,
        Self::CarriedRecords,
        Self::Backlog,
        Self::LogStart,
        Self::Replacement,
        Self::CleanedSegment,
        Self::DeletedTopic,
        Self::DeletedDir,
        Self::UnknownDir,
        Self::ShardCountChanged,
        Self::OrphanedLayout,
    ];

    /// Returns whether the condition also follows a clean shutdown, which does not wait for a checkpoint or for deletions.
    #[must_use]
    pub const fn is_routine(self) -> bool {
        match self {
            Self::NewDirectory
            | Self::Records
            | Self::CarriedRecords
            | Self::Backlog
            | Self::LogStart
            | Self::Replacement
            | Self::CleanedSegment
            | Self::DeletedTopic
            | Self::DeletedDir
            | Self::UnknownDir => true,
            Self::InvalidSuperblockCopy
            | Self::InvalidSlot
            | Self::TornJournal
            | Self::ShardCountChanged
            | Self::OrphanedLayout => false,
        }
    }

    /// Returns a short description.
    #[must_use]
    pub const fn description(self) -> &'static str {
        match self {
            Self::NewDirectory => "no data directory",
            Self::InvalidSuperblockCopy => "an invalid superblock copy",
            Self::InvalidSlot => "an invalid checkpoint or snapshot slot",
            Self::TornJournal => "a torn journal tail",
            Self::Records => "records to replay",
            Self::CarriedRecords => "carried records to replay",
            Self::Backlog => "a backlog in the journal",
            Self::LogStart => "a log start offset to replay",
            Self::Replacement => "a segment replacement to replay",
            Self::CleanedSegment => "temporary compacted segments",
            Self::DeletedTopic => "records of a deleted topic",
            Self::DeletedDir => "a directory of a deleted topic",
            Self::UnknownDir => "a partition newer than the checkpoint",
            Self::ShardCountChanged => "a changed number of shards or log directories",
            Self::OrphanedLayout => "orphaned shard directories",
        }
    }
}

impl fmt::Display for RecoveryEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.description())
    }
}
