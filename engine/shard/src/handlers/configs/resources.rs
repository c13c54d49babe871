//! Authorization, broker names and errors that the handlers of config resources have in common.

use alloc::format;
use alloc::string::String;

use corelog_metadata::controller::Rejection;
use corelog_metadata::ids::BrokerId;
use corelog_wire::acl::AclOperation;
use corelog_wire::api::describe_configs::{GROUP_RESOURCE, TOPIC_RESOURCE};
use corelog_wire::error_code::ErrorCode;

use crate::context::Context;
use crate::handlers::RequestContext;
use crate::handlers::access::denial;
use crate::security::Resource;

/// Authorizes an operation on a config resource. All but topics and groups belong to the cluster.
pub(super) fn authorize(
    cx: &Context<'_>,
    request_cx: &RequestContext<'_>,
    operation: AclOperation,
    resource_type: i8,
    name: &str,
) -> Result<(), Rejection> {
    let resource = match resource_type {
        TOPIC_RESOURCE => Resource::Topic(name),
        GROUP_RESOURCE => Resource::Group(name),
        _ => Resource::Cluster,
    };
    request_cx.authorize(cx, operation, resource).map_err(denial)
}

/// Parses a broker resource name, which must be this broker's ID.
pub(super) fn check_broker_id(cx: &Context<'_>, name: &str) -> Result<BrokerId, Rejection> {
    let node = cx.config.node_id;
    match name.parse::<i32>() {
        Ok(id) if id == node => Ok(BrokerId(id)),
        Ok(id) => Err(invalid_request(format!("Unexpected broker id, expected {node}, but received {id}"))),
        Err(_) => Err(invalid_request(format!("Broker id must be an integer, but it is: {name}"))),
    }
}

pub(super) fn unknown_resource(resource_type: i8) -> Rejection {
    invalid_request(format!("Unknown resource type {resource_type}"))
}

pub(super) fn invalid_request(message: String) -> Rejection {
    Rejection { code: ErrorCode::INVALID_REQUEST, message }
}
