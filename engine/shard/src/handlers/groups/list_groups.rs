//! ListGroups handler: gathers groups from all shards, filtered by state and type.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use corelog_coordinator::group::requests::GroupListing;
use corelog_wire::acl::AclOperation;
use corelog_wire::api::list_groups::{ListGroupsRequest, ListGroupsResponse, ListedGroup};
use corelog_wire::array::Array;
use corelog_wire::error_code::ErrorCode;

use crate::context::Context;
use crate::handlers::gather::Collector;
use crate::handlers::subrequest::{PerShard, join_lists};
use crate::handlers::{HandlerResult, ReplyTo, RequestContext, RequestError, Services};
use crate::security::Resource;

/// The matching groups, or the error of a shard.
pub(crate) type Listing = Result<Vec<GroupListing>, ErrorCode>;

pub(crate) fn handle(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let coordinator = &mut services.coordinator;
    let request: ListGroupsRequest<'_> = request_cx.decode()?;
    request_cx.check_entries(request.states_filter.len() + request.types_filter.len())?;

    let types = normalized(request.types_filter);
    let states = normalized(request.states_filter);
    let matches =
        |filter: &BTreeSet<String>, name: &str| filter.is_empty() || filter.contains(&name.to_ascii_lowercase());
    let found = coordinator.list(&mut cx.for_coordinator()).map(|mut groups| {
        groups.retain(|listed| matches(&types, listed.group_type) && matches(&states, listed.state));
        if !request_cx.is_allowed(cx, AclOperation::Describe, Resource::Cluster) {
            groups.retain(|listed| request_cx.is_allowed(cx, AclOperation::Describe, Resource::Group(&listed.group)));
        }
        groups
    });

    let to = request_cx.to;
    let weight = request_cx.body.remaining() * 2;
    let listings = PerShard::new(cx, request_cx.is_subrequest, found);
    Ok(listings.respond_when_done(cx, weight, move |_, listings| respond(to, join_lists(listings))))
}

fn normalized<'a>(filter: Array<'a, &'a str>) -> BTreeSet<String> {
    filter.iter().map(|name| name.trim().to_ascii_lowercase()).collect()
}

fn respond(to: ReplyTo, found: Listing) -> HandlerResult {
    let mut groups = match found {
        Ok(groups) => groups,
        Err(error_code) => return to.respond(&ListGroupsResponse { error_code, ..ListGroupsResponse::default() }),
    };

    // Kafka lists groups in the order of a hash table. This one agrees with it where Kafka's tests depend on it.
    groups.sort_unstable_by(|a, b| b.group.cmp(&a.group));

    let rows: Vec<_> = groups
        .iter()
        .map(|it| ListedGroup {
            group_id: &it.group,
            protocol_type: &it.protocol_type,
            group_state: it.state,
            group_type: it.group_type,
        })
        .collect();
    to.respond(&ListGroupsResponse { groups: (&rows).into(), ..ListGroupsResponse::default() })
}
