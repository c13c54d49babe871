//! Scatter-gather of requests that span shards: forwarding, and a bound on the forwarded bytes.
//!
//! A Produce request needs *credit* from each owner of its partitions. There is credit while that owner and the request's
//! connection together hold less than is left of the shard's budget, so neither can use it up. This is the dynamic
//! threshold of [`corelog_base::fair_limit`]. A small part is guaranteed to every owner, since one frame can exceed the budget.

use alloc::collections::BTreeMap;

use corelog_base::limits;
use corelog_base::types::{ConnectionId, IdMap, RequestId, ShardId};

use crate::context::Context;
use crate::handlers::messages::ShardRequest;
use crate::handlers::{ApiSpec, Env, Request};

/// Request frames held by other shards. Per-connection limits do not count them, so their total is bounded here.
#[derive(Debug, Default)]
pub(super) struct ForwardedRequests {
    frames: BTreeMap<(RequestId, ShardId), usize>,
    bytes: usize,
    /// Any one owner keeps the whole frame in memory, so each is charged for all of it.
    by_owner: IdMap<ShardId, usize>,
    /// Has no zeros.
    by_connection: IdMap<ConnectionId, usize>,
}

impl ForwardedRequests {
    /// Sends a request to `owner` and counts its frame until [`Self::release`].
    pub(super) fn forward(&mut self, env: &mut Env<'_>, owner: ShardId, request: Request) {
        let is_exempt = ApiSpec::of_frame(&request.frame).is_some_and(|api| api.awaits_rebalance);
        let bytes = if is_exempt { 0 } else { request.frame.len() };

        // All owners share one frame.
        if bytes > 0 && !self.is_forwarded(request.id) {
            self.bytes += bytes;
            *self.by_connection.entry(request.id.connection).or_default() += bytes;
        }
        *self.by_owner.entry(owner).or_default() += bytes;
        let previous = self.frames.insert((request.id, owner), bytes);
        assert!(previous.is_none(), "request forwarded to the same shard twice");
        env.send_request(owner, ShardRequest::Handle(request));
    }

    /// Stops counting a frame once all owners have released it. An owner releases a Produce request twice: when it is
    /// appended, and when it completes.
    pub(super) fn release(&mut self, owner: ShardId, id: RequestId) {
        let Some(bytes @ 1..) = self.frames.remove(&(id, owner)) else { return };
        *self.by_owner.get_mut(&owner).expect("charged with the frame") -= bytes;
        if self.is_forwarded(id) {
            return;
        }

        self.bytes -= bytes;
        let held = self.by_connection.get_mut(&id.connection).expect("charged with the frame");
        *held -= bytes;
        if *held == 0 {
            self.by_connection.remove(&id.connection);
        }
    }

    fn is_forwarded(&self, id: RequestId) -> bool {
        self.frames.range((id, ShardId(0))..).next().is_some_and(|((next, _), _)| *next == id)
    }

    /// Whether another shard has yet to apply a request of the connection, which may have timed out here.
    pub(super) fn has_any_of(&self, connection: ConnectionId) -> bool {
        let next = self.frames.range((RequestId { connection, number: 0 }, ShardId(0))..).next();
        next.is_some_and(|((id, _), _)| id.connection == connection)
    }

    /// Whether every connection has credit from every owner, so that a request need not be decoded to find out.
    #[inline]
    pub(super) fn has_credit_for_all(&self, cx: &Context<'_>) -> bool {
        self.bytes == 0 || 3 * self.bytes < budget(cx)
    }

    /// Whether a connection may forward a Produce request to `owner`. `None` stands for one that holds nothing.
    pub(super) fn has_credit(&self, cx: &Context<'_>, owner: ShardId, connection: Option<ConnectionId>) -> bool {
        let of_owner = self.by_owner.get(&owner).copied().unwrap_or(0);
        let of_connection = connection.and_then(|id| self.by_connection.get(&id)).copied().unwrap_or(0);
        let guaranteed = budget(cx) / (2 * cx.topology.shard_count as usize);
        of_owner + of_connection < budget(cx).saturating_sub(self.bytes).max(guaranteed)
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.frames.len()
    }
}

/// Whether the five requests that a producer has in flight would exceed its credit, were they all like this one.
pub(super) fn is_large(cx: &Context<'_>, request: &Request) -> bool {
    5 * request.frame.len() > budget(cx) / 3
}

/// Returns the shard's budget in bytes. One owner can get half of it, and one connection a third.
fn budget(cx: &Context<'_>) -> usize {
    let half = cx.config.memory.frames / limits::FORWARDED_MEMORY_DIVISOR / u64::from(cx.topology.shard_count);
    2 * (half as usize).max(limits::FORWARDED_BYTES_MIN)
}

#[cfg(test)]
mod tests;
