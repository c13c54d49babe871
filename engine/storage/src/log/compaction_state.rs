//! Per-partition compaction progress.

use corelog_base::types::Offset;

/// Tracks how far a partition is compacted and which segments may be replaced.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CompactionState {
    /// Number of the last committed replacement, or 0. Numbers increase and may have gaps.
    pub cleanings: u64,
    /// First offset that has not been compacted (Kafka's `cleaner-offset-checkpoint`).
    pub first_dirty: Offset,
    /// From this offset on, the log is as its leaders wrote it. Below it, compaction here or on the replica that it was
    /// copied from may have removed tombstones, markers and the first batches of leader epochs.
    pub compacted_end: Offset,
    /// Set by the replica layer: a follower still needs the tombstones and markers from this offset on, even expired ones.
    pub retained_from: Option<Offset>,
    /// A replacement that removes expired tombstones or markers is journaled, but reads still see its sources.
    pub is_expiring: bool,
    /// The last number allocated by this process, committed or not.
    last_number: u64,
    /// A swap is in progress, so segment files must not be opened.
    pub(crate) is_swapping: bool,
    /// Incremented before and after each swap. Reads that observe a change are stale.
    pub(crate) file_generation: u64,
    /// The segments below it are sealed in the newest checkpoint.
    sealed: Offset,
    /// The same for the older checkpoint slot, which recovery uses if the newer one is lost.
    sealed_before: Offset,
    /// The same for the checkpoint being written.
    sealed_next: Offset,
    /// End of the closed segments that the cleaner's current round covers. Write-back seals them in its next pass.
    pub(crate) round_end: Offset,
    /// Compaction failed and is disabled until the next restart.
    pub(crate) is_uncleanable: bool,
    /// See [`crate::LogStore::set_compaction_paused`].
    pub(crate) is_paused: bool,
    /// The last job ran out of disk space, so the next one requires space for its worst case.
    pub(crate) ran_out_of_space: bool,
}

impl CompactionState {
    /// Restores the state from a checkpoint, assuming that nothing is sealed in the other slot.
    pub(crate) fn restore(cleanings: u64, first_dirty: Offset, compacted_end: Offset, flushed_segment: Offset) -> Self {
        Self {
            cleanings,
            first_dirty,
            compacted_end,
            sealed: flushed_segment,
            sealed_next: flushed_segment,
            ..Self::default()
        }
    }

    /// Records that batches below `end` may have been removed or rewritten.
    pub(crate) fn raise_compacted_end(&mut self, end: Offset) {
        self.compacted_end = self.compacted_end.max(end);
    }

    /// Returns whether expired tombstones and markers below `end` may be removed.
    pub(crate) fn may_expire(&self, end: Offset) -> bool {
        self.retained_from.is_none_or(|retained_from| end <= retained_from)
    }

    /// Allocates a number for temporary files. Numbers are not reused, since old files may still await removal.
    pub(crate) fn next_number(&mut self) -> u64 {
        self.last_number = self.last_number.max(self.cleanings) + 1;
        self.last_number
    }

    /// A checkpoint is being written, in which the segments below `flushed_segment` are sealed.
    pub(crate) fn checkpoint_begun(&mut self, flushed_segment: Offset) {
        self.sealed_next = flushed_segment;
    }

    /// Records that the checkpoint is durable and has overwritten the older slot.
    pub(crate) fn checkpoint_written(&mut self) {
        self.sealed_before = core::mem::replace(&mut self.sealed, self.sealed_next);
    }

    /// Returns the offset below which segments are sealed in both checkpoint slots. Later segments must not be
    /// replaced, because recovery could rewrite them from the journal.
    pub fn checkpointed_end(&self) -> Offset {
        self.sealed.min(self.sealed_before)
    }
}
