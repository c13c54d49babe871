//! The lock on a partition's directory, through which the background tasks exclude each other.
//!
//! Nothing blocks: a task that finds the lock taken tries again in a later poll. A *writer* changes the files, and there is at
//! most one. The other holders announce longer work, so that conflicting tasks do not start. [`Holder::waits_for`] has the
//! rules.

use crate::PartitionId;

/// A task that can hold a [`DirectoryLock`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Holder {
    /// Writes a segment from memory or from the backlog, and holds the lock until that is durable.
    WriteBack,
    /// Writes compacted output, or swaps it for its sources.
    Compaction,
    /// Writes a rebuilt offset, time or transaction index.
    IndexRepair,
    /// A truncation, reset, assignment or drop, from its request to its end. The log has no appends or disk reads.
    Truncation,
    /// Its last part, from the journal entry on, which changes the files.
    TruncationCommit,
    /// A move to another log directory, from its turn to copy to its end.
    Move,
    /// The last part of a move, which copies the rest and switches the directories.
    MoveCommit,
}

/// The holders that change the files.
const WRITERS: u16 = Holder::WriteBack.bit()
    | Holder::Compaction.bit()
    | Holder::IndexRepair.bit()
    | Holder::TruncationCommit.bit()
    | Holder::MoveCommit.bit();

impl Holder {
    const fn bit(self) -> u16 {
        1 << self as u16
    }

    /// Returns the holders during which this one must not start. It may overlap all others.
    #[inline]
    const fn waits_for(self) -> u16 {
        match self {
            Self::WriteBack | Self::IndexRepair | Self::TruncationCommit | Self::MoveCommit => WRITERS,
            // Truncations and moves read the segments before they become writers.
            Self::Compaction => WRITERS | Self::Truncation.bit() | Self::Move.bit(),
            // These start at once, and then wait for the running tasks. A truncation makes a move start over.
            Self::Truncation | Self::Move => self.bit(),
        }
    }
}

/// Proof that a task holds the lock of a partition, and the only means of releasing it.
#[derive(Debug)]
#[must_use = "the directory stays locked until the token is released"]
pub(crate) struct LockToken {
    id: PartitionId,
    holder: Holder,
}

impl LockToken {
    pub(crate) fn partition(&self) -> PartitionId {
        self.id
    }

    pub(crate) fn is_writer(&self) -> bool {
        self.holder.bit() & WRITERS != 0
    }
}

/// The tasks that are working in one partition's directory.
#[derive(Debug)]
pub(crate) struct DirectoryLock {
    id: PartitionId,
    /// One bit for each [`Holder`].
    holders: u16,
}

impl DirectoryLock {
    pub(crate) fn new(id: PartitionId) -> Self {
        Self { id, holders: 0 }
    }

    #[inline]
    pub(crate) fn is_held_by(&self, holder: Holder) -> bool {
        self.holders & holder.bit() != 0
    }

    /// Returns whether a task is changing the files, so that none of them may be removed.
    #[inline]
    pub(crate) fn has_writer(&self) -> bool {
        self.holders & WRITERS != 0
    }

    /// Returns whether `holder` may acquire the lock now.
    #[inline]
    pub(crate) fn admits(&self, holder: Holder) -> bool {
        self.holders & holder.waits_for() == 0
    }

    /// Adds a holder, which the lock must [admit](Self::admits).
    pub(crate) fn acquire(&mut self, holder: Holder) -> LockToken {
        assert!(self.admits(holder), "{holder:?} must wait for a holder of {self:?}");
        self.holders |= holder.bit();
        LockToken { id: self.id, holder }
    }

    /// Removes a holder. Tasks call [`crate::job_slots::unlock`], which also handles a deleted partition.
    pub(crate) fn release(&mut self, token: LockToken) {
        assert!(token.id == self.id && self.is_held_by(token.holder), "{token:?} does not hold {self:?}");
        self.holders &= !token.holder.bit();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_releases_only_its_holder() {
        let mut lock = DirectoryLock::new(PartitionId(0));
        let write = lock.acquire(Holder::WriteBack);
        let truncation = lock.acquire(Holder::Truncation);
        assert!(!lock.admits(Holder::TruncationCommit));

        lock.release(write);
        assert!(lock.admits(Holder::TruncationCommit) && !lock.admits(Holder::Compaction));

        lock.release(truncation);
        assert!(lock.admits(Holder::Compaction));
    }

    #[test]
    #[should_panic(expected = "MoveCommit must wait")]
    fn second_writer_panics() {
        let mut lock = DirectoryLock::new(PartitionId(0));
        let _tokens = [Holder::WriteBack, Holder::MoveCommit].map(|holder| lock.acquire(holder));
    }

    #[test]
    #[should_panic(expected = "does not hold")]
    fn token_of_another_partition_panics() {
        let [mut first, mut second] = [0, 1].map(|id| DirectoryLock::new(PartitionId(id)));
        let _own = first.acquire(Holder::WriteBack);
        first.release(second.acquire(Holder::WriteBack));
    }
}
