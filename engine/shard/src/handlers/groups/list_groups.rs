//! ListGroups handler: gathers groups from all shards, filtered by state and type.

use alloc::vec::Vec;

use corelog_base::types::ShardId;
use corelog_coordinator::group::requests::GroupListing;
use corelog_wire::acl::AclOperation;
use corelog_wire::api::list_groups::{ListGroupsRequest, ListGroupsResponse, ListedGroup};
use corelog_wire::error_code::ErrorCode;

use crate::context::Context;
use crate::handlers::delayed::{DelayedOperation, Gathered, Status, TryComplete, Wait};
use crate::handlers::{Env, HandlerResult, ReplyTo, RequestContext, RequestError, Services, SubResponse};
use crate::security::Resource;

/// A request waiting for sub-responses.
#[derive(Debug)]
pub(crate) struct DelayedListGroups {
    to: ReplyTo,
    pending_shards: Vec<ShardId>,
    found: Result<Vec<GroupListing>, ErrorCode>,
}

pub(crate) fn handle(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let coordinator = &mut services.coordinator;
    let request: ListGroupsRequest<'_> = request_cx.decode()?;
    request_cx.check_entries(request.states_filter.len() + request.types_filter.len())?;

    let matches_filter = |filter: &corelog_wire::array::Array<'_, &str>, name: &str| {
        filter.is_empty() || filter.iter().any(|requested| requested.trim().eq_ignore_ascii_case(name))
    };
    let found = coordinator.list(&mut cx.for_coordinator()).map(|mut groups| {
        groups.retain(|listed| {
            matches_filter(&request.types_filter, listed.group_type)
                && matches_filter(&request.states_filter, listed.state)
        });
        if !request_cx.is_allowed(cx, AclOperation::Describe, Resource::Cluster) {
            groups.retain(|listed| request_cx.is_allowed(cx, AclOperation::Describe, Resource::Group(&listed.group)));
        }
        groups
    });
    if request_cx.is_subrequest {
        return Ok(HandlerResult::SubResponse(SubResponse::ListGroups(found)));
    }

    let pending = DelayedListGroups { to: request_cx.to, pending_shards: cx.topology.others().collect(), found };
    if pending.pending_shards.is_empty() {
        return Ok(pending.on_complete(services, cx));
    }

    let wait = Wait::new(request_cx.body.remaining() * 2).shards(pending.pending_shards.clone());
    Ok(wait.delay(pending))
}

impl DelayedOperation for DelayedListGroups {
    fn on_complete(self, _: &mut Services, _: &mut Context<'_>) -> HandlerResult {
        let groups = match &self.found {
            Ok(groups) => groups,
            Err(error_code) => {
                return self
                    .to
                    .respond(&ListGroupsResponse { error_code: *error_code, ..ListGroupsResponse::default() });
            }
        };

        let rows: Vec<_> = groups
            .iter()
            .map(|it| ListedGroup {
                group_id: &it.group,
                protocol_type: &it.protocol_type,
                group_state: it.state,
                group_type: it.group_type,
            })
            .collect();
        self.to.respond(&ListGroupsResponse { groups: (&rows).into(), ..ListGroupsResponse::default() })
    }
}

impl TryComplete<Gathered<Self>> for DelayedListGroups {
    fn try_complete(&mut self, _: &mut Env<'_>, Gathered(from, found): Gathered<Self>) -> Status {
        self.pending_shards.retain(|shard| *shard != from);
        match (&mut self.found, found) {
            (Ok(groups), Ok(more)) => groups.extend(more),
            (found @ Ok(_), Err(error)) => *found = Err(error),
            (Err(_), _) => {}
        }
        Status::complete_if(self.pending_shards.is_empty())
    }
}
