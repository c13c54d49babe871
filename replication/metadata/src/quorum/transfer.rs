//! Chunked snapshot transfer from the leader to a lagging node (compare KIP-630).
//!
//! One chunk is in flight per receiver. Each acknowledgement names the next position that the receiver needs.

use alloc::vec::Vec;

use super::message::{Body, Chunk};
use super::types::{Snapshot, SnapshotMeta};

/// The snapshot bytes in one message. A receiver accepts smaller chunks too.
pub(super) const CHUNK_BYTES: usize = 1 << 20;

/// The leader's side of a transfer.
pub(super) struct Upload {
    pub(super) snapshot: Snapshot,
    pub(super) chunk_bytes: usize,
    pub(super) position: usize,
    /// Ticks since the position last advanced.
    pub(super) idle_ticks: usize,
}

impl Upload {
    pub(super) fn chunk(&self) -> Body {
        let Snapshot { meta, membership, data } = self.snapshot.clone();
        let size = data.len() as u64;
        let position = self.position as u64;
        let data = data.slice(self.position..data.len().min(self.position + self.chunk_bytes));
        Body::SnapshotChunk(Chunk { meta, size, position, membership, data })
    }
}

/// The receiver's side of a transfer. Valid within one term, because leaders may serialize an image differently.
pub(super) struct Download {
    pub(super) meta: SnapshotMeta,
    pub(super) data: Vec<u8>,
}
