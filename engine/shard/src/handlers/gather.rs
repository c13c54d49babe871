//! The delayed operation of requests that wait only for other shards.
//!
//! A handler puts its local results into a [`Collector`], and passes the function that builds the response to
//! [`Collector::respond_when_done`]. That function runs on the origin shard, once all shards have responded. In a
//! sub-request, the local results are returned to the origin instead.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::fmt;

use corelog_base::types::ShardId;

use super::delayed::{DelayedOperation, Gather, Gathered, Routed, Status, TryComplete, Wait};
use super::{Delayed, Env, HandlerResult, Services};
use crate::context::Context;

/// The results of one request, collected from several shards.
pub(crate) trait Collector: Sized {
    /// The results of one shard.
    type Part;
    /// The results of all shards.
    type Whole;

    /// Returns the shards that have not responded.
    fn pending_shards(&self) -> &[ShardId];

    /// Adds the results of another shard.
    fn merge(&mut self, from: ShardId, part: Self::Part);

    /// Returns all results or, for a sub-request, `Err` with the local ones.
    fn finish(self) -> Result<Self::Whole, Self::Part>;

    /// Calls `respond` when no shard is pending, which may be now. `weight` is about the number of bytes held meanwhile.
    fn respond_when_done(
        self,
        cx: &Context<'_>,
        weight: usize,
        respond: impl FnOnce(&Context<'_>, Self::Whole) -> HandlerResult + Send + 'static,
    ) -> HandlerResult
    where
        DelayedGather<Self>: Gather<Results = Self::Part> + Routed<Gathered<DelayedGather<Self>>> + Into<Delayed>,
    {
        let shards: Vec<ShardId> = self.pending_shards().to_vec();
        let operation = DelayedGather { results: self, respond: Box::new(respond) };
        if shards.is_empty() {
            return operation.complete(cx);
        }
        Wait::new(weight).shards(shards).delay(operation)
    }
}

/// Builds the response. Produce and Fetch have operations of their own, so the allocation does not matter.
type Respond<T> = Box<dyn FnOnce(&Context<'_>, T) -> HandlerResult + Send>;

/// A request waiting for sub-responses.
pub(crate) struct DelayedGather<C: Collector> {
    results: C,
    respond: Respond<C::Whole>,
}

impl<C: Collector> DelayedGather<C>
where
    Self: Gather<Results = C::Part>,
{
    fn complete(self, cx: &Context<'_>) -> HandlerResult {
        match self.results.finish() {
            Ok(whole) => (self.respond)(cx, whole),
            Err(local) => HandlerResult::SubResponse(Self::sub_response(local)),
        }
    }
}

impl<C: Collector> fmt::Debug for DelayedGather<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DelayedGather").field("pending_shards", &self.results.pending_shards()).finish_non_exhaustive()
    }
}

impl<C: Collector> DelayedOperation for DelayedGather<C>
where
    Self: Gather<Results = C::Part>,
{
    fn on_complete(self, _: &mut Services, cx: &mut Context<'_>) -> HandlerResult {
        self.complete(cx)
    }
}

impl<C: Collector> TryComplete<Gathered<Self>> for DelayedGather<C>
where
    Self: Gather<Results = C::Part> + Routed<Gathered<Self>>,
{
    fn try_complete(&mut self, _: &mut Env<'_>, Gathered(from, part): Gathered<Self>) -> Status {
        self.results.merge(from, part);
        Status::complete_if(self.results.pending_shards().is_empty())
    }
}
