//! Routing of group requests to the coordinating shard.
//!
//! A request for one group is forwarded to that group's shard. A request for several groups is scattered, and the
//! origin shard merges the results in a [`PerGroup`].

use alloc::vec::Vec;

use corelog_base::types::ShardId;
use corelog_coordinator::group::GroupCoordinator;
use corelog_coordinator::runtime::routing::LocateError;
use corelog_wire::acl::ResourceType;
use corelog_wire::error_code::ErrorCode;

use crate::context::Context;
use crate::handlers::{ApiSpec, HandlerResult, RequestContext};
use crate::security::Resource;

/// Returns the group's `__consumer_offsets` partition if this shard coordinates the group.
pub(super) fn locate(
    coordinator: &mut GroupCoordinator,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
    group: &str,
) -> Result<i32, LocateError> {
    match coordinator.locate(&mut cx.for_coordinator(), group) {
        // The origin routed on stale metadata. Let the client rediscover the coordinator.
        Err(LocateError::OtherShard(_)) if request_cx.is_subrequest => {
            Err(LocateError::Rejected(ErrorCode::NOT_COORDINATOR))
        }
        found => found,
    }
}

/// Authorizes the operation that the API declares on groups.
pub(crate) fn authorize(cx: &Context<'_>, request_cx: &RequestContext<'_>, group: &str) -> Result<(), LocateError> {
    let operation = ApiSpec::of(request_cx.to.api).operation_on(ResourceType::Group);
    let operation = operation.expect("the API declares an operation on groups");
    request_cx.authorize(cx, operation, Resource::Group(group)).map_err(LocateError::Rejected)
}

/// Calls [`authorize`] and [`locate`], but rejects the empty group id, which can have offsets but no members.
pub(crate) fn locate_non_empty(
    coordinator: &mut GroupCoordinator,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
    group: &str,
) -> Result<i32, LocateError> {
    authorize(cx, request_cx, group)?;
    match group {
        "" => Err(LocateError::Rejected(ErrorCode::INVALID_GROUP_ID)),
        _ => locate(coordinator, cx, request_cx, group),
    }
}

/// Forwards or rejects a request for a group that this shard does not coordinate.
pub(crate) fn forward_or_reject(error: LocateError, reject: impl FnOnce(ErrorCode) -> HandlerResult) -> HandlerResult {
    match error {
        LocateError::OtherShard(shard) => HandlerResult::Forward(shard),
        LocateError::Rejected(error) => reject(error),
    }
}

/// Results per group or transactional id in request order, gathered from several shards.
#[derive(Debug)]
pub(crate) struct PerGroup<R> {
    is_subrequest: bool,
    results: Vec<R>,
    /// The shard responsible for each result.
    owners: Vec<Owner>,
    pending_shards: Vec<ShardId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Owner {
    Local,
    Remote(ShardId),
}

impl<R> PerGroup<R> {
    pub(crate) fn new(is_subrequest: bool, groups: usize) -> Self {
        Self {
            is_subrequest,
            results: Vec::with_capacity(groups),
            owners: Vec::with_capacity(groups),
            pending_shards: Vec::new(),
        }
    }

    /// Appends a group. `result` receives its partition, or the error to report unless another shard supplies a result.
    pub(crate) fn push(&mut self, found: Result<i32, LocateError>, result: impl FnOnce(Result<i32, ErrorCode>) -> R) {
        let (owner, result) = match found {
            Ok(index) => (Owner::Local, result(Ok(index))),
            Err(LocateError::OtherShard(shard)) => (Owner::Remote(shard), result(Err(ErrorCode::NOT_COORDINATOR))),
            // A sub-request also returns these errors to the origin.
            Err(LocateError::Rejected(error)) => (Owner::Local, result(Err(error))),
        };
        if let Owner::Remote(shard) = owner
            && !self.is_subrequest
            && !self.pending_shards.contains(&shard)
        {
            self.pending_shards.push(shard);
        }
        self.owners.push(owner);
        self.results.push(result);
    }

    pub(crate) fn len(&self) -> usize {
        self.results.len()
    }

    /// Returns the shards that have not responded.
    pub(crate) fn pending_shards(&self) -> &[ShardId] {
        &self.pending_shards
    }

    pub(crate) fn result_mut(&mut self, entry: usize) -> &mut R {
        &mut self.results[entry]
    }

    /// Merges the results of another shard. Returns whether all shards have responded.
    pub(crate) fn merge(&mut self, from: ShardId, results: Vec<(usize, R)>) -> bool {
        self.pending_shards.retain(|shard| *shard != from);
        for (entry, result) in results {
            // After a metadata change, a shard may report on a group that was not routed to it.
            if self.owners.get(entry) == Some(&Owner::Remote(from)) {
                self.results[entry] = result;
            }
        }
        self.pending_shards.is_empty()
    }

    /// Returns all results or, for a sub-request, `Err` with the local results and their indices.
    pub(crate) fn finish(self) -> Result<Vec<R>, Vec<(usize, R)>> {
        if !self.is_subrequest {
            return Ok(self.results);
        }
        let all = self.results.into_iter().enumerate().zip(self.owners);
        Err(all.filter(|(_, owner)| *owner == Owner::Local).map(|(result, _)| result).collect())
    }
}
