//! What a partition knows of its cleaning.

use crate::storage::checkpoint::PartitionCheckpoint;

/// How far a partition is cleaned, and what of it may be.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cleaning {
    /// The number of the last replacement of segments, 0 for none. They grow, and some may be missing.
    pub cleanings: u64,
    /// Up to where it was cleaned (Kafka's cleaner-offset-checkpoint): records from here on have not been compared with
    /// those before.
    pub first_dirty: i64,
    /// The last number that a cleaned segment was given in the life of the process, whether it came to count or not.
    given: u64,
    /// Segments are being replaced: their files are not to be opened by name.
    pub(in crate::storage) switching: bool,
    /// +1 whenever segments were replaced, in the life of the process: what was read before is of other files.
    pub(in crate::storage) switches: u64,
    /// The segments below it are sealed in the newest checkpoint.
    sealed: i64,
    /// And in the one before, which counts when the newest is lost.
    sealed_before: i64,
    /// What the checkpoint says that is being written.
    sealed_next: i64,
    /// Something in it cannot be cleaned. Tried again by the next process.
    pub(in crate::storage) is_uncleanable: bool,
    /// The last cleaning was given up for want of space: the next one waits until there is enough for all that may stay.
    pub(in crate::storage) lacked_room: bool,
}

impl Cleaning {
    /// As a checkpoint has it. What the other copy of it says is not known.
    pub(in crate::storage) fn restore(saved: &PartitionCheckpoint) -> Self {
        Self {
            cleanings: saved.cleanings,
            first_dirty: saved.first_dirty,
            sealed: saved.flushed_segment,
            sealed_next: saved.flushed_segment,
            ..Self::default()
        }
    }

    /// A number for the files of a cleaned segment, which no others have or had: those may still be on their way out.
    pub(in crate::storage) fn next_number(&mut self) -> u64 {
        self.given = self.given.max(self.cleanings) + 1;
        self.given
    }

    /// A checkpoint is being written, in which the segments below `flushed_segment` are sealed.
    pub(in crate::storage) fn checkpoint_begun(&mut self, flushed_segment: i64) {
        self.sealed_next = flushed_segment;
    }

    /// It is on stable storage, in the place of the older copy.
    pub(in crate::storage) fn checkpoint_written(&mut self) {
        self.sealed_before = core::mem::replace(&mut self.sealed, self.sealed_next);
    }

    /// Segments that begin below this are sealed whichever copy of the checkpoint a start finds. Others may not be replaced: a
    /// start would write them anew, from the journal.
    pub fn settled(&self) -> i64 {
        self.sealed.min(self.sealed_before)
    }
}
