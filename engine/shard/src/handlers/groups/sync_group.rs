//! SyncGroup handler: responds once the leader's assignment is durable.

use corelog_coordinator::group::state::classic::{SyncParams, SyncResponse};
use corelog_wire::api::sync_group::{SyncGroupRequest, SyncGroupResponse};
use corelog_wire::error_code::ErrorCode;

use super::routing::{forward_or_reject, locate_non_empty};
use crate::context::Context;
use crate::handlers::delayed::{DelayedOperation, GroupSynced, Status, TryComplete, Wait};
use crate::handlers::{Env, HandlerResult, ReplyTo, RequestContext, RequestError, Services};

/// The first version that requires the protocol type and name (KIP-559).
const FIRST_WITH_PROTOCOL: i16 = 5;

/// A request waiting for the leader's assignment.
#[derive(Debug)]
pub(crate) struct DelayedSyncGroup {
    to: ReplyTo,
    result: Option<SyncResponse>,
}

pub(crate) fn handle(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let coordinator = &mut services.coordinator;
    let request: SyncGroupRequest<'_> = request_cx.decode()?;
    request_cx.check_entries(request.assignments.len())?;

    let pending = DelayedSyncGroup { to: request_cx.to, result: None };
    let error_response =
        |error_code| pending.to.respond(&SyncGroupResponse { error_code, ..SyncGroupResponse::default() });
    let lacks_protocol = request.protocol_type.is_none() || request.protocol_name.is_none();
    if request_cx.to.version >= FIRST_WITH_PROTOCOL && lacks_protocol {
        return Ok(error_response(ErrorCode::INCONSISTENT_GROUP_PROTOCOL));
    }

    let index = match locate_non_empty(coordinator, cx, request_cx, request.group_id) {
        Ok(index) => index,
        Err(reason) => {
            // Clients do not expect COORDINATOR_LOAD_IN_PROGRESS here. Make them rejoin, as Kafka 3.x does.
            return Ok(forward_or_reject(reason, |error| match error {
                ErrorCode::COORDINATOR_LOAD_IN_PROGRESS => error_response(ErrorCode::REBALANCE_IN_PROGRESS),
                error => error_response(error),
            }));
        }
    };

    let params = SyncParams {
        member_id: request.member_id,
        instance_id: request.group_instance_id,
        generation: request.generation_id,
        protocol_type: request.protocol_type,
        protocol_name: request.protocol_name,
        assignments: request.assignments.iter().map(|it| (it.member_id, it.assignment)).collect(),
    };
    match coordinator.sync(&mut cx.for_coordinator(), index, request.group_id, params, request_cx.request.id) {
        Ok(()) => Ok(Wait::new(0).delay(pending)),
        Err(error) => Ok(error_response(error)),
    }
}

impl DelayedOperation for DelayedSyncGroup {
    fn on_complete(self, _: &mut Services, _: &mut Context<'_>) -> HandlerResult {
        let result = self.result.as_ref().expect("set before completion");
        self.to.respond(&SyncGroupResponse {
            error_code: result.error,
            protocol_type: result.protocol_type.as_deref(),
            protocol_name: result.protocol_name.as_deref(),
            assignment: &result.assignment,
            ..SyncGroupResponse::default()
        })
    }
}

impl TryComplete<GroupSynced> for DelayedSyncGroup {
    fn try_complete(&mut self, _: &mut Env<'_>, GroupSynced(result): GroupSynced) -> Status {
        self.result = Some(result);
        Status::Complete
    }
}
