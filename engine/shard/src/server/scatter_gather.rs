//! Scatter-gather of requests that span shards: forwarding, and a bound on the forwarded bytes.

use alloc::collections::BTreeMap;

use corelog_base::limits;
use corelog_base::types::{ConnectionId, RequestId, ShardId};

use crate::context::Context;
use crate::handlers::messages::ShardRequest;
use crate::handlers::{ApiSpec, Env, Request};

/// Request frames held by other shards. Per-connection limits do not count them, so their total is bounded here.
#[derive(Debug, Default)]
pub(super) struct ForwardedRequests {
    frames: BTreeMap<(RequestId, ShardId), usize>,
    bytes: usize,
}

impl ForwardedRequests {
    /// Sends a request to `owner` and counts its frame until [`Self::release`].
    pub(super) fn forward(&mut self, env: &mut Env<'_>, owner: ShardId, request: Request) {
        let is_exempt = ApiSpec::of_frame(&request.frame).is_some_and(|api| api.awaits_rebalance);
        let bytes = if is_exempt { 0 } else { request.frame.len() };

        // All owners share one frame.
        if !self.is_forwarded(request.id) {
            self.bytes += bytes;
        }
        let previous = self.frames.insert((request.id, owner), bytes);
        assert!(previous.is_none(), "request forwarded to the same shard twice");
        env.send_request(owner, ShardRequest::Handle(request));
    }

    /// Stops counting a frame once all owners have released it. An owner releases a Produce request twice: when it is
    /// appended, and when it completes.
    pub(super) fn release(&mut self, owner: ShardId, id: RequestId) {
        if let Some(bytes) = self.frames.remove(&(id, owner))
            && !self.is_forwarded(id)
        {
            self.bytes -= bytes;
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

    /// Whether further Produce requests must wait.
    pub(super) fn is_full(&self, cx: &Context<'_>) -> bool {
        let limit = cx.config.memory.frames / limits::FORWARDED_MEMORY_DIVISOR / u64::from(cx.topology.shard_count);
        self.bytes >= usize::try_from(limit).unwrap_or(usize::MAX).max(limits::FORWARDED_BYTES_MIN)
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.frames.len()
    }
}

#[cfg(test)]
mod tests;
