//! A journal entry that awaits replay.

use bytes::Bytes;
use corelog_base::types::Durability;

use crate::journal::EntryHeader;
use crate::log::placed::PlacementMode;

pub(super) struct ReplayEntry {
    pub(super) header: EntryHeader,
    pub(super) payload: Bytes,
    /// The ordinal of its journal file.
    pub(super) ordinal: u64,
    /// The first commit that was to sync the batch. For a carried batch, that may be an earlier one than its own.
    pub(super) sync_sequence: Option<u64>,
    /// Whether the journal has only a reference to the batch.
    pub(super) is_referenced: bool,
    /// Set if the payload is a batch that was verified in its segment.
    pub(super) placed: Option<PlacedBatch>,
}

/// The place of a batch that its commit wrote to the segment.
#[derive(Clone, Copy)]
pub(super) struct PlacedBatch {
    pub(super) position: u64,
    pub(super) mode: PlacementMode,
}

impl ReplayEntry {
    pub(super) fn new(header: &EntryHeader, payload: Bytes, ordinal: u64) -> Self {
        let sync_sequence = (header.level == Durability::Fsync).then_some(header.sequence);
        Self { header: *header, payload, ordinal, sync_sequence, is_referenced: false, placed: None }
    }
}
