//! StreamsGroupTopologyDescriptionUpdate handler (KIP-1331). Responds as Kafka does without a description plugin.

use corelog_wire::acl::AclOperation;
use corelog_wire::api::streams_group_topology_description_update::{
    StreamsGroupTopologyDescriptionUpdateRequest, StreamsGroupTopologyDescriptionUpdateResponse,
};
use corelog_wire::error_code::ErrorCode;

use crate::context::Context;
use crate::handlers::{HandlerResult, RequestContext, RequestError, Services};
use crate::security::Resource;

pub(crate) fn handle(
    _: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: StreamsGroupTopologyDescriptionUpdateRequest<'_> = request_cx.decode()?;
    let (error_code, error_message) =
        match request_cx.authorize(cx, AclOperation::Read, Resource::Group(request.group_id)) {
            Ok(()) => (
                ErrorCode::UNSUPPORTED_VERSION,
                Some("The broker has no streams group topology description plugin configured."),
            ),
            Err(denied) => (denied, None),
        };
    Ok(request_cx.to.respond(&StreamsGroupTopologyDescriptionUpdateResponse {
        throttle_time_ms: 0,
        error_code,
        error_message,
    }))
}
