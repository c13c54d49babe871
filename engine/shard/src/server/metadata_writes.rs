//! The queue that serializes metadata writes.
//!
//! Invariants:
//! - A write is validated only while no other is in flight, against metadata that is durable and applied on every shard.
//!   No response therefore depends on state that could still be lost.
//! - Queued writes are served round-robin across connections, and in order within one.
//! - Every queued write is also in the purgatory and counts towards its connection's limits.

use alloc::collections::BTreeSet;
use core::ops::Bound;

use crate::types::{ConnectionId, RequestId};

#[derive(Debug, Default)]
pub(super) struct MetadataWriteQueue {
    waiting: BTreeSet<RequestId>,
    last_served: Option<ConnectionId>,
}

impl MetadataWriteQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn push(&mut self, id: RequestId) {
        assert!(self.waiting.insert(id), "request queued twice");
    }

    pub(super) fn remove(&mut self, id: RequestId) {
        self.waiting.remove(&id);
    }

    /// Removes the oldest request of the next connection in round-robin order.
    pub(super) fn pop(&mut self) -> Option<RequestId> {
        let first = self.waiting.first()?;
        let after = |connection| Bound::Excluded(RequestId { connection, number: u64::MAX });
        let start = self.last_served.map_or(Bound::Unbounded, after);
        let next = *self.waiting.range((start, Bound::Unbounded)).next().unwrap_or(first);
        self.waiting.remove(&next);
        self.last_served = Some(next.connection);
        Some(next)
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }
}

#[cfg(test)]
mod tests;
