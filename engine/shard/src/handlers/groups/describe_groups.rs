//! DescribeGroups handler.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::types::Session;
use corelog_coordinator::group::GroupCoordinator;
use corelog_coordinator::group::state::classic::{GroupState, GroupSummary, MemberDescription};
use corelog_wire::api::describe_groups::{
    DescribeGroupsRequest, DescribeGroupsResponse, DescribedGroup, DescribedGroupMember,
};
use corelog_wire::api::metadata::AUTHORIZED_OPERATIONS_OMITTED;
use corelog_wire::error_code::ErrorCode;

use super::routing::authorize;
use crate::context::Context;
use crate::handlers::described::has_duplicates;
use crate::handlers::gather::Collector;
use crate::handlers::subrequest::ShardResults;
use crate::handlers::{HandlerResult, ReplyTo, RequestContext, RequestError, Services};
use crate::security::Resource;

/// The first version that returns `GROUP_ID_NOT_FOUND` (KIP-1043).
const FIRST_WITH_GROUP_ID_NOT_FOUND: i16 = 6;

#[derive(Debug)]
pub(crate) struct GroupDescription {
    group: String,
    error: ErrorCode,
    message: Option<String>,
    state: &'static str,
    protocol_type: String,
    protocol_name: String,
    members: Vec<Member>,
}

#[derive(Debug)]
struct Member {
    member_id: String,
    instance_id: Option<String>,
    client_id: String,
    client_host: String,
    metadata: Bytes,
    assignment: Bytes,
}

pub(crate) fn handle(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let coordinator = &mut services.coordinator;
    let request: DescribeGroupsRequest<'_> = request_cx.decode()?;
    request_cx.check_entries(request.groups.len())?;

    let mut room = services.described.room(cx, has_duplicates(request.groups));
    let mut groups = ShardResults::new(request_cx.is_subrequest, request.groups.len());
    for group in request.groups {
        let found =
            authorize(cx, request_cx, group).and_then(|()| coordinator.locate(&mut cx.for_coordinator(), group));
        groups.push(room.admit(cx, request_cx.session(), found), |location| match location {
            Err(error) => GroupDescription::with_error(group, error),
            Ok(index) => describe(coordinator, index, group, request_cx.to.version, &mut room.remaining),
        });
    }

    let session = request.include_authorized_operations.then(|| request_cx.session().clone());
    let to = request_cx.to;
    let weight = request_cx.body.remaining() * 2 + services.described.charge(room);
    Ok(groups.respond_when_done(cx, weight, move |cx, groups| respond(cx, to, session.as_ref(), &groups)))
}

/// Describes a group and charges its estimated size to `remaining`.
fn describe(
    coordinator: &GroupCoordinator,
    index: i32,
    group: &str,
    version: i16,
    remaining: &mut usize,
) -> GroupDescription {
    if *remaining == 0 {
        return GroupDescription::with_error(group, ErrorCode::UNKNOWN_SERVER_ERROR);
    }
    let described = match coordinator.describe(index, group) {
        Ok(described) => described,
        Err(reason) => return GroupDescription::unknown(group, reason, version),
    };

    let Some(rest) = remaining.checked_sub(estimated_size(&described)) else {
        // Skip the remaining groups: sizing one costs almost as much as describing it.
        *remaining = 0;
        return GroupDescription::with_error(group, ErrorCode::UNKNOWN_SERVER_ERROR);
    };
    *remaining = rest;
    GroupDescription::new(group, &described)
}

/// Estimates the response bytes for a group's members.
fn estimated_size(described: &GroupSummary<'_>) -> usize {
    const MEMBER_BYTES: usize = 256;
    let string_bytes = |it: &MemberDescription<'_>| {
        it.member_id.len() + it.instance_id.map_or(0, str::len) + it.client_id.len() + it.client_host.len()
    };
    let member = |it: &MemberDescription<'_>| MEMBER_BYTES + string_bytes(it) + it.metadata.len() + it.assignment.len();
    let protocol_bytes = described.protocol_type.map_or(0, str::len) + described.protocol_name.map_or(0, str::len);
    protocol_bytes + described.members.iter().map(member).sum::<usize>()
}

impl GroupDescription {
    fn with_error(group: &str, error: ErrorCode) -> Self {
        Self {
            group: group.to_string(),
            error,
            message: None,
            state: "",
            protocol_type: String::new(),
            protocol_name: String::new(),
            members: Vec::new(),
        }
    }

    fn unknown(group: &str, reason: &str, version: i16) -> Self {
        let dead = Self { state: GroupState::Dead.name(), ..Self::with_error(group, ErrorCode::NONE) };
        if version >= FIRST_WITH_GROUP_ID_NOT_FOUND {
            let message = Some(format!("Group {group} {reason}."));
            Self { error: ErrorCode::GROUP_ID_NOT_FOUND, message, ..dead }
        } else {
            dead
        }
    }

    fn new(group: &str, described: &GroupSummary<'_>) -> Self {
        Self {
            state: described.state.name(),
            protocol_type: described.protocol_type.unwrap_or_default().to_string(),
            protocol_name: described.protocol_name.unwrap_or_default().to_string(),
            members: described.members.iter().map(Member::new).collect(),
            ..Self::with_error(group, ErrorCode::NONE)
        }
    }

    fn response<'r>(
        &'r self,
        members: &'r Vec<DescribedGroupMember<'r>>,
        operations: Option<i32>,
    ) -> DescribedGroup<'r> {
        DescribedGroup {
            error_code: self.error,
            error_message: self.message.as_deref(),
            group_id: &self.group,
            group_state: self.state,
            protocol_type: &self.protocol_type,
            protocol_data: &self.protocol_name,
            members: members.into(),
            authorized_operations: match operations {
                Some(operations) if self.error.is_none() => operations,
                _ => AUTHORIZED_OPERATIONS_OMITTED,
            },
        }
    }
}

impl Member {
    fn new(member: &MemberDescription<'_>) -> Self {
        Self {
            member_id: member.member_id.to_string(),
            instance_id: member.instance_id.map(ToString::to_string),
            client_id: member.client_id.to_string(),
            client_host: member.client_host.to_string(),
            metadata: member.metadata.clone(),
            assignment: member.assignment.clone(),
        }
    }

    fn response(&self) -> DescribedGroupMember<'_> {
        DescribedGroupMember {
            member_id: &self.member_id,
            group_instance_id: self.instance_id.as_deref(),
            client_id: &self.client_id,
            client_host: &self.client_host,
            member_metadata: &self.metadata,
            member_assignment: &self.assignment,
        }
    }
}

/// `session` is the client, if it asked for its authorized operations.
fn respond(cx: &Context<'_>, to: ReplyTo, session: Option<&Session>, groups: &[GroupDescription]) -> HandlerResult {
    let members: Vec<Vec<_>> = groups.iter().map(|it| it.members.iter().map(Member::response).collect()).collect();
    let described = groups.iter().zip(&members);
    let operations = |group| Some(cx.authorized_operations(session?, Resource::Group(group)));
    let groups: Vec<_> = described.map(|(it, members)| it.response(members, operations(&it.group))).collect();
    to.respond(&DescribeGroupsResponse { groups: (&groups).into(), ..DescribeGroupsResponse::default() })
}
