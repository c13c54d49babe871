//! LeaveGroup handler.

use alloc::vec;
use alloc::vec::Vec;

use corelog_coordinator::group::state::classic::LeavingMember;
use corelog_wire::api::leave_group::{LeaveGroupRequest, LeaveGroupResponse, MemberResponse};
use corelog_wire::error_code::ErrorCode;

use super::routing::{forward_or_reject, locate_non_empty};
use crate::context::Context;
use crate::handlers::{HandlerResult, RequestContext, RequestError, Services};
use crate::security::Resource;

/// The first version in which several members leave at once.
const FIRST_WITH_MEMBERS: i16 = 3;

pub(crate) fn handle(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let coordinator = &mut services.coordinator;
    let request: LeaveGroupRequest<'_> = request_cx.decode()?;
    request_cx.check_entries(request.members.len())?;

    let respond =
        |error_code| request_cx.to.respond(&LeaveGroupResponse { error_code, ..LeaveGroupResponse::default() });
    let index = match locate_non_empty(coordinator, cx, request_cx, request.group_id) {
        Ok(index) => index,
        Err(reason) => return Ok(forward_or_reject(reason, respond)),
    };

    let has_members = request_cx.to.version >= FIRST_WITH_MEMBERS;
    let leaving: Vec<LeavingMember<'_>> = if has_members {
        request
            .members
            .iter()
            .map(|it| {
                let reason = it.reason.filter(|reason| !reason.is_empty());
                LeavingMember { member_id: it.member_id, instance_id: it.group_instance_id, reason }
            })
            .collect()
    } else {
        vec![LeavingMember { member_id: request.member_id, instance_id: None, reason: None }]
    };

    // An administrator's removal of a member looks like the member's own request.
    let result = coordinator.leave(&mut cx.for_coordinator(), index, request.group_id, &leaving);
    if result.as_ref().is_ok_and(|errors| errors.contains(&ErrorCode::NONE)) {
        request_cx.audit_frequent_change(cx, "remove_members", Resource::Group(request.group_id));
    }

    match result {
        Err(error) => Ok(respond(error)),
        Ok(errors) if !has_members => Ok(respond(errors.first().copied().unwrap_or(ErrorCode::NONE))),
        Ok(errors) => {
            let members: Vec<_> = leaving
                .iter()
                .zip(errors)
                .map(|(it, error_code)| MemberResponse {
                    member_id: it.member_id,
                    group_instance_id: it.instance_id,
                    error_code,
                })
                .collect();
            Ok(request_cx
                .to
                .respond(&LeaveGroupResponse { members: (&members).into(), ..LeaveGroupResponse::default() }))
        }
    }
}
