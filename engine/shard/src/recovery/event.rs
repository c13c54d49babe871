//! What starts come upon: said to whoever looks into one, and counted by the simulation, which has to reach all of it.

use core::fmt;

/// Something that a start came upon, and dealt with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Finding {
    /// There was no data directory.
    NewDirectory,
    /// One copy of the superblock was not intact.
    SuperblockCopy,
    /// One copy of a checkpoint or metadata snapshot was not intact.
    SavedCopy,
    /// Commits stood behind the end of a journal, or a part of one, that were never acknowledged.
    TornJournal,
    /// A journal held records that the segments lacked.
    Records,
    /// Among them records that had been appended again, so that an older file could be used anew.
    CarriedRecords,
    /// A journal had another beginning of a log than the checkpoint.
    LogStart,
    /// A journal knew of cleaned segments, and the checkpoint did not.
    Replacement,
    /// A cleaned segment had not got its name yet, or was never to count.
    CleanedSegment,
    /// A journal held records of a topic that is deleted.
    DeletedTopic,
    /// A deleted topic had left a folder.
    DeletedFolder,
    /// A partition had a folder that no checkpoint knew.
    UnknownFolder,
    /// The data directory was laid out for another number of shards.
    OtherLayout,
    /// A change of that number had been cut off, or had not removed what it left.
    LeftLayout,
}

impl Finding {
    /// All there are.
    pub const ALL: [Self; 14] = [
        Self::NewDirectory,
        Self::SuperblockCopy,
        Self::SavedCopy,
        Self::TornJournal,
        Self::Records,
        Self::CarriedRecords,
        Self::LogStart,
        Self::Replacement,
        Self::CleanedSegment,
        Self::DeletedTopic,
        Self::DeletedFolder,
        Self::UnknownFolder,
        Self::OtherLayout,
        Self::LeftLayout,
    ];

    /// In a few words.
    #[must_use]
    pub const fn words(self) -> &'static str {
        match self {
            Self::NewDirectory => "no data directory",
            Self::SuperblockCopy => "one copy of the superblock",
            Self::SavedCopy => "one copy of a checkpoint or snapshot",
            Self::TornJournal => "a journal with a torn end",
            Self::Records => "records that only a journal had",
            Self::CarriedRecords => "records that were carried to a newer journal file",
            Self::LogStart => "a log start that only a journal had",
            Self::Replacement => "a cleaning that only a journal had",
            Self::CleanedSegment => "cleaned segments without their names",
            Self::DeletedTopic => "records of a deleted topic",
            Self::DeletedFolder => "the folder of a deleted topic",
            Self::UnknownFolder => "a folder that no checkpoint had",
            Self::OtherLayout => "another number of shards",
            Self::LeftLayout => "leavings of another number of shards",
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.words())
    }
}
