//! AlterConfigs handler. Replaces all configs of a resource; omitted keys revert to their defaults. See
//! [`super::config_changes`].

use alloc::vec::Vec;

use corelog_metadata::controller::{ConfigChange, Rejection};
use corelog_wire::api::alter_configs::{
    AlterConfigsRequest, AlterConfigsResource, AlterConfigsResourceResponse, AlterConfigsResponse,
};

use crate::context::Context;
use crate::handlers::configs::config_changes::{self, Resource, ResourceOutcome};
use crate::handlers::write_permit::WritePermit;
use crate::handlers::{HandlerResult, ReplyTo, RequestContext, RequestError, Services};

pub(crate) fn handle(
    _: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: AlterConfigsRequest<'_> = request_cx.decode()?;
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
    let null_configs = resource.configs.iter().filter(|config| config.value.is_none());
    config_changes::reject_null_values(null_configs.map(|config| config.name))?;
    let configs = resource.configs.iter().map(|config| (config.name, config.value.unwrap_or_default()));
    Ok(ConfigChange::Replacement(configs.collect()))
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
    to.respond(&AlterConfigsResponse { responses: (&responses).into(), ..Default::default() })
}

#[cfg(test)]
mod tests {
    use alloc::string::{String, ToString};

    use corelog_base::types::ConnectionId;
    use corelog_wire::api::alter_configs::AlterableConfig;
    use corelog_wire::api::describe_configs::{BROKER_LOGGER_RESOURCE, BROKER_RESOURCE, TOPIC_RESOURCE};
    use corelog_wire::api_key::ApiKey;
    use corelog_wire::error_code::ErrorCode;

    use super::*;
    use crate::server::testing::{NODE_ID, TestBroker, decode};

    type Setting<'a> = (&'a str, Option<&'a str>);

    fn send(
        host: &mut TestBroker,
        id: ConnectionId,
        version: i16,
        validate_only: bool,
        resources: &[(i8, &str, &[Setting<'_>])],
    ) {
        let configs: Vec<Vec<AlterableConfig<'_>>> = resources
            .iter()
            .map(|(_, _, settings)| settings.iter().map(|&(name, value)| AlterableConfig { name, value }).collect())
            .collect();
        let resources: Vec<_> = resources
            .iter()
            .zip(&configs)
            .map(|((resource_type, resource_name, _), configs)| AlterConfigsResource {
                resource_type: *resource_type,
                resource_name,
                configs: configs.into(),
            })
            .collect();
        host.send(id, version, &AlterConfigsRequest { resources: (&resources).into(), validate_only });
    }

    fn results(host: &mut TestBroker, id: ConnectionId, version: i16) -> Vec<(String, ErrorCode)> {
        let reply = host.reply(id);
        let response: AlterConfigsResponse<'_> = decode(ApiKey::AlterConfigs, version, &reply);
        response.responses.iter().map(|one| (one.resource_name.to_string(), one.error_code)).collect()
    }

    #[test]
    fn all_versions_replace_configs() {
        let mut host = TestBroker::new();
        let topic = host.create_topic("t", 1, &[("retention.ms", "5"), ("max.message.bytes", "7")]);
        let id = host.open(1);
        for version in 0..=2 {
            let size = (1000 + i32::from(version)).to_string();
            send(&mut host, id, version, false, &[(TOPIC_RESOURCE, "t", &[("max.message.bytes", Some(&size))])]);
            assert_eq!(host.try_reply(id), None, "nothing is acknowledged before it is durable");
            host.apply_metadata();
            assert_eq!(results(&mut host, id, version), [("t".to_string(), ErrorCode::NONE)]);
            let partition = host.partition(topic, 0);
            let effective = host.logs().partition(partition).config().clone();
            assert_eq!((effective.max_message_bytes.to_string(), effective.retention_ms), (size, 604_800_000));
        }
        host.restart();
        let configs = host.image().topic_by_name("t").unwrap().configs().clone();
        assert_eq!(configs.into_iter().collect::<Vec<_>>(), [("max.message.bytes".to_string(), "1002".to_string())]);
        let id = host.open(2);
        send(&mut host, id, 2, false, &[(TOPIC_RESOURCE, "t", &[])]);
        host.apply_metadata();
        assert!(host.image().topic_by_name("t").unwrap().configs().is_empty());
    }

    #[test]
    fn invalid_resources_change_nothing() {
        let mut host = TestBroker::new();
        host.create_topic("t", 1, &[("retention.ms", "5")]);
        let id = host.open(1);
        let node = NODE_ID.to_string();
        let cases: &[(i8, &str, &[Setting<'_>], ErrorCode)] = &[
            (TOPIC_RESOURCE, "t", &[("segment.ms", Some("7")), ("retention.ms", Some("x"))], ErrorCode::INVALID_CONFIG),
            (TOPIC_RESOURCE, "none", &[], ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
            (TOPIC_RESOURCE, "null", &[("segment.ms", None)], ErrorCode::INVALID_REQUEST),
            (TOPIC_RESOURCE, "twice", &[("a", Some("1")), ("a", Some("2"))], ErrorCode::INVALID_REQUEST),
            (BROKER_RESOURCE, &node, &[("num.partitions", Some("7"))], ErrorCode::INVALID_REQUEST),
            (BROKER_RESOURCE, "", &[], ErrorCode::NONE),
            (BROKER_LOGGER_RESOURCE, &node, &[], ErrorCode::INVALID_REQUEST),
        ];
        let resources: Vec<_> = cases.iter().map(|(kind, name, settings, _)| (*kind, *name, *settings)).collect();
        send(&mut host, id, 2, false, &resources);
        let expected: Vec<_> = cases.iter().map(|(_, name, _, code)| (name.to_string(), *code)).collect();
        assert_eq!(results(&mut host, id, 2), expected);
        send(&mut host, id, 2, true, &[(TOPIC_RESOURCE, "t", &[])]);
        assert_eq!(results(&mut host, id, 2), [("t".to_string(), ErrorCode::NONE)]);
        assert_eq!(host.apply_metadata(), 0);
        assert_eq!(host.image().topic_by_name("t").unwrap().configs().len(), 1);
    }
}
