//! One size limit for a reader's simultaneous reads from the backlogs of several logs.

use crate::{ReadId, ReadRequest};

/// The smallest share in bytes, which bounds the reads per byte of the result.
const SHARE_BYTES_MIN: usize = 1 << 10;

/// Divides a size limit among reads, which then return the batches of one stretch of the journal.
///
/// Each read gets an even share as its limit. The store moves bytes from the logs that have little in that stretch to those
/// that have much, so a result may be empty or exceed its share. Start all reads before the store's next poll.
#[derive(Debug)]
pub struct ReadPool {
    id: ReadId,
    share_bytes: usize,
    remaining_bytes: usize,
}

/// A read's membership in a [`ReadPool`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PoolMember {
    pub(super) pool: ReadId,
    /// The read's own limit.
    pub(super) max_bytes: usize,
}

impl ReadPool {
    /// Creates a pool of `bytes` for a number of `reads`. `id` must be new.
    pub fn new(id: ReadId, bytes: usize, reads: usize) -> Self {
        Self { id, share_bytes: (bytes / reads.max(1)).max(SHARE_BYTES_MIN), remaining_bytes: bytes }
    }

    /// Returns whether all bytes are assigned.
    pub fn is_empty(&self) -> bool {
        self.remaining_bytes == 0
    }

    /// Adds `request` to the pool, and lowers its limit to its share. Only the first may have `min_one_batch`.
    pub fn add(&mut self, request: &mut ReadRequest) {
        request.pool = Some(PoolMember { pool: self.id, max_bytes: request.max_bytes });
        request.max_bytes = request.max_bytes.min(self.share_bytes).min(self.remaining_bytes);
        self.remaining_bytes -= request.max_bytes;
    }
}
