//! Routing of group requests to the coordinating shard.
//!
//! A request for one group is forwarded to that group's shard. A request for several groups is scattered, and the
//! origin shard merges the results in [`ShardResults`](crate::handlers::subrequest::ShardResults).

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
