//! Limits the data that commits have placed since the last checkpoint.
//!
//! Recovery reads that data into memory, as it does the journal. Its references take too little space for the size of the
//! journal to limit it.

use crate::journal::Journal;

/// The backlog that starts a pass, unless passes are expensive.
const TRIGGER_BYTES_MIN: u64 = 128 << 20;
/// The trigger is at least this much per partition of the last pass, each of which may need a sync.
const TRIGGER_BYTES_PER_PARTITION: u64 = 256 << 10;
/// The trigger is at least this many times the size of a checkpoint.
const TRIGGER_CHECKPOINTS: u64 = 32;
/// The backlog that blocks appends whatever the memory budget, as for the size of the journal.
const BYTES_MAX: u64 = 1 << 30;

/// All amounts are in bytes. The positions are readings of [`Journal::placed_bytes`].
#[derive(Debug)]
pub(crate) struct PlacedBacklog {
    bytes_max: u64,
    trigger: u64,
    /// The position at the start of the last pass that ended in a checkpoint.
    checkpointed: u64,
    /// The position at the start of the running pass.
    pass_start: u64,
}

impl PlacedBacklog {
    pub(super) fn new(tail_bytes: usize) -> Self {
        let bytes_max = (tail_bytes as u64 / 2).min(BYTES_MAX);
        Self { bytes_max, trigger: TRIGGER_BYTES_MIN, checkpointed: 0, pass_start: 0 }
    }

    #[inline]
    fn bytes(&self, journal: &Journal) -> u64 {
        journal.placed_bytes() - self.checkpointed
    }

    /// Returns whether appends must wait for a checkpoint.
    #[inline]
    pub(crate) fn is_full(&self, journal: &Journal) -> bool {
        self.bytes(journal) > self.bytes_max
    }

    /// Returns the bytes that can be placed until the backlog is nearly full.
    pub(crate) fn headroom(&self, journal: &Journal) -> u64 {
        (self.bytes_max / 8 * 7).saturating_sub(self.bytes(journal))
    }

    #[inline]
    pub(super) fn needs_pass(&self, journal: &Journal) -> bool {
        self.bytes(journal) > self.trigger.min(self.bytes_max / 2)
    }

    pub(super) fn begin_pass(&mut self, journal: &Journal, partitions: usize) {
        self.pass_start = journal.placed_bytes();
        self.trigger = TRIGGER_BYTES_MIN.max(partitions as u64 * TRIGGER_BYTES_PER_PARTITION);
    }

    pub(super) fn begin_checkpoint(&mut self, len: usize) {
        self.trigger = self.trigger.max(len as u64 * TRIGGER_CHECKPOINTS);
    }

    pub(super) fn checkpoint_written(&mut self) {
        self.checkpointed = self.pass_start;
    }
}
