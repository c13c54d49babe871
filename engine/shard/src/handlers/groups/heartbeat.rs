//! Heartbeat handler: renews a member's session and signals rebalances.

use corelog_wire::api::heartbeat::{HeartbeatRequest, HeartbeatResponse};
use corelog_wire::error_code::ErrorCode;

use super::routing::{forward_or_reject, locate_non_empty};
use crate::context::Context;
use crate::handlers::{HandlerResult, RequestContext, RequestError, Services};

pub(crate) fn handle(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let coordinator = &mut services.coordinator;
    let request: HeartbeatRequest<'_> = request_cx.decode()?;
    let respond = |error_code| request_cx.to.respond(&HeartbeatResponse { error_code, ..HeartbeatResponse::default() });
    let index = match locate_non_empty(coordinator, cx, request_cx, request.group_id) {
        Ok(index) => index,
        Err(reason) => {
            // As in Kafka, heartbeats succeed while the coordinator loads, so that members need not rejoin.
            let loading = |error| error == ErrorCode::COORDINATOR_LOAD_IN_PROGRESS;
            return Ok(forward_or_reject(reason, |error| {
                respond(if loading(error) { ErrorCode::NONE } else { error })
            }));
        }
    };

    let member = request.member_id;
    let instance = request.group_instance_id;
    Ok(respond(coordinator.heartbeat(
        &mut cx.for_coordinator(),
        index,
        request.group_id,
        member,
        instance,
        request.generation_id,
    )))
}
