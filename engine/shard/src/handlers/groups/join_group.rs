//! JoinGroup handler: responds when the join phase of the rebalance completes.

use alloc::format;
use alloc::vec::Vec;

use corelog_coordinator::group::state::classic::{JoinParams, JoinResponse};
use corelog_wire::api::join_group::{JoinGroupRequest, JoinGroupResponse, JoinGroupResponseMember};
use corelog_wire::error_code::ErrorCode;

use super::routing::{forward_or_reject, locate_non_empty};
use crate::context::Context;
use crate::handlers::delayed::{DelayedOperation, GroupJoined, Status, TryComplete, Wait};
use crate::handlers::{Env, HandlerResult, ReplyTo, RequestContext, RequestError, Services};

/// The first version that returns `MEMBER_ID_REQUIRED` to new dynamic members (KIP-394).
const FIRST_WITH_MEMBER_ID_REQUIRED: i16 = 4;
/// The first version with a nullable protocol name.
const FIRST_WITH_NULLABLE_PROTOCOL: i16 = 7;
/// The first version with `skip_assignment` (KIP-814).
const FIRST_WITH_SKIPPED_ASSIGNMENT: i16 = 9;

/// A request waiting for the join phase to complete.
#[derive(Debug)]
pub(crate) struct DelayedJoinGroup {
    to: ReplyTo,
    result: Option<JoinResponse>,
}

pub(crate) fn handle(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let coordinator = &mut services.coordinator;
    let request: JoinGroupRequest<'_> = request_cx.decode()?;
    request_cx.check_entries(request.protocols.len())?;

    let pending = DelayedJoinGroup { to: request_cx.to, result: None };
    let error_response = |error| pending.error_response(error, request.member_id);
    let index = match locate_non_empty(coordinator, cx, request_cx, request.group_id) {
        Ok(index) => index,
        Err(reason) => return Ok(forward_or_reject(reason, error_response)),
    };

    let bounds = cx.config.groups.session_timeout_ms_min..=cx.config.groups.session_timeout_ms_max;
    if !bounds.contains(&request.session_timeout_ms) {
        return Ok(error_response(ErrorCode::INVALID_SESSION_TIMEOUT));
    }

    let version = request_cx.to.version;
    let client_host = format!("/{}", request_cx.session().address.ip());
    let params = JoinParams {
        member_id: request.member_id,
        instance_id: request.group_instance_id,
        client_id: request_cx.client_id.unwrap_or_default(),
        client_host: &client_host,
        session_timeout_ms: request.session_timeout_ms,
        rebalance_timeout_ms: match request.rebalance_timeout_ms {
            -1 => request.session_timeout_ms,
            timeout_ms => timeout_ms,
        },
        protocol_type: request.protocol_type,
        protocols: request.protocols.iter().map(|protocol| (protocol.name, protocol.metadata)).collect(),
        requires_known_member_id: version >= FIRST_WITH_MEMBER_ID_REQUIRED && request.group_instance_id.is_none(),
        supports_skip_assignment: version >= FIRST_WITH_SKIPPED_ASSIGNMENT,
        reason: request.reason.filter(|reason| !reason.is_empty()),
        new_member_id: coordinator.generate_member_id(),
    };
    let sender = &request_cx.session().principal;
    match coordinator.join(&mut cx.for_coordinator(), index, request.group_id, params, sender, request_cx.request.id) {
        Ok(()) => Ok(Wait::new(0).delay(pending)),
        Err(error) => Ok(error_response(error)),
    }
}

impl DelayedJoinGroup {
    fn error_response(&self, error_code: ErrorCode, member_id: &str) -> HandlerResult {
        self.to.respond(&JoinGroupResponse {
            error_code,
            member_id,
            protocol_name: self.name(None),
            ..JoinGroupResponse::default()
        })
    }

    fn name<'a>(&self, name: Option<&'a str>) -> Option<&'a str> {
        name.or((self.to.version < FIRST_WITH_NULLABLE_PROTOCOL).then_some(""))
    }
}

impl DelayedOperation for DelayedJoinGroup {
    fn on_complete(self, _: &mut Services, _: &mut Context<'_>) -> HandlerResult {
        let result = self.result.as_ref().expect("set before completion");
        let members: Vec<_> = result
            .members
            .iter()
            .map(|member| JoinGroupResponseMember {
                member_id: &member.member_id,
                group_instance_id: member.instance_id.as_deref(),
                metadata: &member.metadata,
            })
            .collect();
        self.to.respond(&JoinGroupResponse {
            error_code: result.error,
            generation_id: result.generation,
            protocol_type: result.protocol_type.as_deref(),
            protocol_name: self.name(result.protocol_name.as_deref()),
            leader: &result.leader,
            // Never set for versions that lack the field.
            skip_assignment: result.skip_assignment,
            member_id: &result.member_id,
            members: (&members).into(),
            ..JoinGroupResponse::default()
        })
    }
}

impl TryComplete<GroupJoined> for DelayedJoinGroup {
    fn try_complete(&mut self, _: &mut Env<'_>, GroupJoined(result): GroupJoined) -> Status {
        self.result = Some(result);
        Status::Complete
    }
}
