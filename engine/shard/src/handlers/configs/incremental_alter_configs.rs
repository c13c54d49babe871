//! IncrementalAlterConfigs handler (KIP-339). Changes individual keys of a resource. See [`super::config_changes`].

use alloc::format;
use alloc::vec::Vec;

use corelog_metadata::controller::{ConfigChange, ConfigOperation, Rejection};
use corelog_wire::api::incremental_alter_configs::{
    APPEND_OPERATION, AlterConfigsResource, AlterConfigsResourceResponse, AlterableConfig, DELETE_OPERATION,
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse, SET_OPERATION, SUBTRACT_OPERATION,
};

use crate::context::Context;
use crate::handlers::configs::config_changes::{self, Resource, ResourceOutcome};
use crate::handlers::configs::resources::invalid_request;
use crate::handlers::write_permit::WritePermit;
use crate::handlers::{HandlerResult, ReplyTo, RequestContext, RequestError, Services};

pub(crate) fn handle(
    _: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: IncrementalAlterConfigsRequest<'_> = request_cx.decode()?;
    let entries = |resource: AlterConfigsResource<'_>| 1 + resource.configs.len();
    request_cx.check_entries(request.resources.iter().map(entries).sum())?;
    request_cx.check_config_work(request.resources.len())?;
    if request_cx.attempt.permit == WritePermit::Deferred {
        return Ok(request_cx.queue_for_metadata(None));
    }
    let resources = request.resources.iter().map(resource).collect();
    Ok(config_changes::alter(cx, request_cx, respond, resources, request.validate_only))
}

fn resource<'a>(resource: AlterConfigsResource<'a>) -> Resource<'a> {
    Resource { kind: resource.resource_type, name: resource.resource_name, change: change(&resource) }
}

fn change<'a>(resource: &AlterConfigsResource<'a>) -> Result<ConfigChange<'a>, Rejection> {
    let is_null = |config: &AlterableConfig<'_>| config.value.is_none() && config.config_operation != DELETE_OPERATION;
    config_changes::reject_null_values(resource.configs.iter().filter(is_null).map(|config| config.name))?;
    let operation = |config: AlterableConfig<'a>| {
        let value = config.value.unwrap_or_default();
        let operation = match config.config_operation {
            SET_OPERATION => ConfigOperation::Set(value),
            DELETE_OPERATION => ConfigOperation::Delete,
            APPEND_OPERATION => ConfigOperation::Append(value),
            SUBTRACT_OPERATION => ConfigOperation::Subtract(value),
            other => return Err(invalid_request(format!("Unknown operations type {other}"))),
        };
        Ok((config.name, operation))
    };
    Ok(ConfigChange::Incremental(resource.configs.iter().map(operation).collect::<Result<Vec<_>, _>>()?))
}

fn respond(to: &ReplyTo, resources: &[ResourceOutcome]) -> HandlerResult {
    let responses: Vec<_> = resources
        .iter()
        .map(|resource| AlterConfigsResourceResponse {
            error_code: resource.error_code(),
            error_message: resource.error_message(),
            resource_type: resource.kind,
            resource_name: &resource.name,
        })
        .collect();
    to.respond(&IncrementalAlterConfigsResponse { responses: (&responses).into(), ..Default::default() })
}

#[cfg(test)]
mod tests;
