//! Who may change metadata: one request after the other.
//!
//! Invariants:
//! - A change is decided while no other is under way, on metadata that is durable and in force on every shard. So each builds
//!   on what the one before it left, and no answer tells of what might still be lost.
//! - Who finds others under way, or waiting, waits behind them: one request of each connection in turn, those of a connection
//!   in their order.
//! - Who waits has its place in the purgatory, and the bounds of its connection hold.

use alloc::collections::BTreeSet;
use core::ops::Bound;

use super::{Context, Front};
use crate::handlers::write_permit::{Turn, Unstarted};
use crate::handlers::{Outcome, Parked, Wait};
use crate::types::{ConnectionId, RequestId};

/// Requests that wait for their turn to change metadata.
#[derive(Debug, Default)]
pub(super) struct Changes {
    waiting: BTreeSet<RequestId>,
    /// Whose turn it was last, of those that had to wait.
    last: Option<ConnectionId>,
}

impl Changes {
    /// Whether nobody waits.
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// A request waits for its turn, at the longest until this time on the monotonic clock.
    pub(super) fn wait(&mut self, id: RequestId, request: Unstarted, deadline_us: Option<u64>) -> Outcome {
        let is_new = self.waiting.insert(id);
        assert!(is_new, "a request waits once");
        let weight = request.frame.len();
        Outcome::Wait(Parked::Change(request), Wait { deadline_us, weight, ..Wait::default() })
    }

    /// A connection is gone.
    pub(super) fn forget(&mut self, connection: ConnectionId) {
        self.waiting.retain(|request| request.connection != connection);
    }

    /// The first request of the connection behind the one whose turn it was last.
    fn take_next(&mut self) -> Option<RequestId> {
        let behind = self
            .last
            .map_or(Bound::Unbounded, |connection| Bound::Excluded(RequestId { connection, number: u64::MAX }));
        let next = *self.waiting.range((behind, Bound::Unbounded)).next().or_else(|| self.waiting.first())?;
        self.waiting.remove(&next);
        self.last = Some(next.connection);
        Some(next)
    }

    /// How many wait.
    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }
}

impl Front {
    /// Whether no change of the metadata is under way.
    pub(super) fn may_change(&self) -> bool {
        !self.purgatory.awaits_proposals()
    }

    /// Takes up the next request that waits for its turn. False if it is nobody's.
    pub(super) fn change_next(&mut self, cx: &mut Context<'_>) -> bool {
        if !self.may_change() {
            return false;
        }
        let Some(id) = self.changes.take_next() else { return false };
        let Some(Parked::Change(request)) = self.purgatory.take(id) else { unreachable!("it waits in the purgatory") };
        self.start_change(cx, id, &request, Turn::Now);
        true
    }

    /// The time of a request is up, and its turn has not come.
    pub(super) fn miss_turn(&mut self, cx: &mut Context<'_>, id: RequestId, request: &Unstarted) {
        self.changes.waiting.remove(&id);
        self.start_change(cx, id, request, Turn::Missed);
    }

    fn start_change(&mut self, cx: &mut Context<'_>, id: RequestId, request: &Unstarted, turn: Turn) {
        let Unstarted { frame, peer, since_us } = request;
        self.call_handler(cx, id, *peer, frame, |call| (call.turn, call.since_us) = (turn, *since_us));
        self.flush(cx, id.connection);
    }

    /// Nothing is changed any more: who still waits has been given up.
    pub(crate) fn end_changes(&mut self) {
        self.changes = Changes::default();
    }
}

#[cfg(test)]
mod tests;
