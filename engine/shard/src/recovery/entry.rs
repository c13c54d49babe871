//! A journal entry that awaits replay.

use bytes::Bytes;
use corelog_storage::journal::EntryHeader;
use corelog_storage::log::placed::PlacementMode;

pub(super) struct ReplayEntry {
    pub(super) header: EntryHeader,
    pub(super) payload: Bytes,
    /// The ordinal of its journal file.
    pub(super) ordinal: u64,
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
        Self { header: *header, payload, ordinal, placed: None }
    }
}
