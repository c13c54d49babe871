//! The queue that serializes metadata writes.
//!
//! Invariants:
//! - A write is validated only while no other is in flight, against metadata that is durable and applied on every shard.
//!   No response therefore depends on state that could still be lost.
//! - A write first waits for a barrier that was requested after it arrived. The image then contains every
//!   change that was acknowledged through another broker.
//! - Queued writes are served round-robin across connections, and in order within one.
//! - Every queued write is also in the purgatory and counts towards its connection's limits.

use alloc::collections::BTreeSet;
use core::ops::Bound;

use corelog_base::types::{ConnectionId, RequestId};
use corelog_control::metadata::{Metadata, Operation};
use corelog_metadata::quorum::ProposalId;

#[derive(Debug, Default)]
pub(super) struct MetadataWriteQueue {
    waiting: BTreeSet<RequestId>,
    last_served: Option<ConnectionId>,
    /// Writes that wait for the next barrier.
    unsynced: BTreeSet<RequestId>,
    /// The barrier in flight, and the writes that wait for it.
    barrier: Option<(ProposalId, BTreeSet<RequestId>)>,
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
        self.unsynced.remove(&id);
        if let Some((_, writes)) = &mut self.barrier {
            writes.remove(&id);
        }
    }

    /// Queues a write that needs a barrier.
    pub(super) fn push_unsynced(&mut self, id: RequestId) {
        self.unsynced.insert(id);
    }

    /// Requests a barrier if writes need one and none is in flight.
    pub(super) fn poll_barrier(&mut self, metadata: &mut Metadata) {
        if self.barrier.is_none() && !self.unsynced.is_empty() {
            let id = metadata.request(Operation::Barrier).expect("a barrier is always accepted");
            self.barrier = Some((id, core::mem::take(&mut self.unsynced)));
        }
    }

    /// Returns the writes that waited for `id` if that is the barrier.
    pub(super) fn take_synced(&mut self, id: ProposalId) -> BTreeSet<RequestId> {
        match self.barrier.take_if(|(barrier, _)| *barrier == id) {
            Some((_, writes)) => writes,
            None => BTreeSet::new(),
        }
    }

    /// Removes the oldest request of the next connection in round-robin order.
    pub(super) fn pop(&mut self) -> Option<RequestId> {
        let first = self.waiting.first()?;
        let start = match self.last_served {
            Some(connection) => Bound::Excluded(RequestId { connection, number: u64::MAX }),
            None => Bound::Unbounded,
        };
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
