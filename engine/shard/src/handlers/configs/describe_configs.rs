//! DescribeConfigs: settings of topics, of this broker, of groups and of subscriptions to metrics, each with its value, its source and what it means.
//!
//! Every resource is described or refused on its own. The broker without a name stands for all brokers: it has what was set
//! for all of them while they ran. A broker has no loggers whose levels could be set.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_replication::controller::Rejection;
use corelog_replication::ids::BrokerId;
use corelog_replication::metadata::{ConfigResource, topic_name};
use corelog_wire::api::describe_configs::{
    BOOLEAN_TYPE, BROKER_LOGGER_RESOURCE, BROKER_RESOURCE, CLASS_TYPE, CLIENT_METRICS_RESOURCE, DOUBLE_TYPE,
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResourceResult, DescribeConfigsResponse,
    DescribeConfigsResult, DescribeConfigsSynonym, GROUP_RESOURCE, INT_TYPE, LIST_TYPE, LONG_TYPE, PASSWORD_TYPE,
    SHORT_TYPE, STRING_TYPE, TOPIC_RESOURCE,
};
use corelog_wire::decoder::Decoder;
use corelog_wire::encoder::{EncodeError, Encoder};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::message::Message;

use crate::config::{
    ConfigDescription, ConfigPlace, Kind, describe_broker, describe_client_metrics, describe_cluster, describe_group,
    describe_topic,
};
use crate::context::Context;
use crate::handlers::{HandlerResult, RequestContext, RequestError, Services};
use crate::limits;

/// Answers at once.
pub(crate) fn handle(
    _: &mut Services,
    cx: &mut Context<'_>,
    call: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: DescribeConfigsRequest<'_> = call.decode()?;
    let entries = |resource: DescribeConfigsResource<'_>| 1 + resource.configuration_keys.map_or(0, |keys| keys.len());
    call.check_entries(request.resources.iter().map(entries).sum())?;
    // A tool may ask for all topics at once. So each resource becomes an answer of its own: what describes it takes many times
    // as much memory, and is gone before the next one is described.
    let version = call.to.version;
    let mut left = limits::DESCRIBED_BYTES_MAX;
    let mut answers = Vec::with_capacity(request.resources.len());
    // What describes one topic without settings of its own describes all of them, and most are.
    let mut usual: Option<Vec<ConfigDescription>> = None;
    for resource in request.resources {
        let is_usual = is_usual_topic(cx, &resource);
        let described = match usual.take_if(|_| is_usual) {
            _ if left == 0 => Err(too_many()),
            Some(usual) => Ok(usual),
            None => describe(cx, &resource),
        };
        let mut answer = answer_alone(&request, &resource, &described, version);
        if let Ok(bytes) = &answer {
            left = left.checked_sub(bytes.len()).unwrap_or_else(|| {
                answer = answer_alone(&request, &resource, &Err(too_many()), version);
                0
            });
        }
        match answer {
            Ok(answer) => answers.push(answer),
            Err(error) => return Err(RequestError::Encode { api: call.to.api, version, error }),
        }
        if is_usual {
            usual = described.ok();
        }
    }
    let result = |answer| {
        let answer = DescribeConfigsResponse::decode(&mut Decoder::new(answer), version).expect("it was just written");
        answer.results.first().expect("it has one result")
    };
    let results: Vec<DescribeConfigsResult<'_>> = answers.iter().map(|answer| result(answer)).collect();
    Ok(call.to.respond(&DescribeConfigsResponse { results: (&results).into(), ..Default::default() }))
}

/// Whether it is a topic without settings of its own, and all of them are asked for.
fn is_usual_topic(cx: &Context<'_>, resource: &DescribeConfigsResource<'_>) -> bool {
    let topic = || cx.metadata.image().topic_by_name(resource.resource_name);
    resource.resource_type == TOPIC_RESOURCE
        && resource.configuration_keys.is_none_or(|keys| keys.is_empty())
        && topic().is_some_and(|topic| topic.configs().is_empty())
}

/// The answer to a request for this resource alone.
fn answer_alone(
    request: &DescribeConfigsRequest<'_>,
    resource: &DescribeConfigsResource<'_>,
    described: &Result<Vec<ConfigDescription>, Rejection>,
    version: i16,
) -> Result<Bytes, EncodeError> {
    let configs = described.as_deref().unwrap_or_default();
    let synonyms: Vec<Vec<DescribeConfigsSynonym<'_>>> = match request.include_synonyms {
        true => configs.iter().map(synonyms).collect(),
        false => vec![Vec::new(); configs.len()],
    };
    let rows = configs.iter().zip(&synonyms);
    let rows: Vec<_> = rows.map(|(config, synonyms)| row(config, synonyms, request.include_documentation)).collect();
    let refused = described.as_ref().err();
    let result = DescribeConfigsResult {
        error_code: refused.map_or(ErrorCode::NONE, |rejection| rejection.code),
        error_message: refused.map(|rejection| rejection.message.as_str()),
        resource_type: resource.resource_type,
        resource_name: resource.resource_name,
        configs: (&rows).into(),
    };
    let mut encoder = Encoder::new();
    DescribeConfigsResponse { results: (&[result]).into(), ..Default::default() }.encode(&mut encoder, version)?;
    Ok(encoder.into_segments().into_iter().next().expect("a message has bytes, and nothing was spliced in"))
}

fn describe(cx: &Context<'_>, resource: &DescribeConfigsResource<'_>) -> Result<Vec<ConfigDescription>, Rejection> {
    // No keys at all mean every key, as null does.
    let keys = resource.configuration_keys.filter(|keys| !keys.is_empty());
    let keys: Option<BTreeSet<&str>> = keys.map(|keys| keys.iter().collect());
    let wanted = |name: &str| keys.as_ref().is_none_or(|keys| keys.contains(name));
    let name = resource.resource_name;
    match resource.resource_type {
        TOPIC_RESOURCE => {
            topic_name::validate(name)?;
            let topic = cx.metadata.image().topic_by_name(name).ok_or_else(|| unknown_topic(name))?;
            Ok(describe_topic(cx.config, topic.configs(), wanted))
        }
        BROKER_RESOURCE if name.is_empty() => Ok(describe_cluster(cx.config, wanted)),
        BROKER_RESOURCE => {
            check_broker_id(cx, name)?;
            Ok(describe_broker(cx.config, wanted))
        }
        GROUP_RESOURCE | CLIENT_METRICS_RESOURCE if name.is_empty() => {
            Err(invalid_request("the resource has no name".to_string()))
        }
        GROUP_RESOURCE => {
            let own = own_configs(cx, &ConfigResource::Group(name.to_string()));
            Ok(describe_group(cx.config, &own, wanted))
        }
        CLIENT_METRICS_RESOURCE => {
            let own = own_configs(cx, &ConfigResource::ClientMetrics(name.to_string()));
            Ok(describe_client_metrics(cx.config, &own, wanted))
        }
        // The log levels of a broker; it has none that can be set.
        BROKER_LOGGER_RESOURCE => check_broker_id(cx, name).map(|_| Vec::new()),
        other => Err(unknown_resource(other)),
    }
}

fn own_configs(cx: &Context<'_>, resource: &ConfigResource) -> BTreeMap<String, String> {
    cx.metadata.image().resource_configs().get(resource).cloned().unwrap_or_default()
}

pub(super) fn unknown_topic(name: &str) -> Rejection {
    Rejection { code: ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, message: format!("there is no topic '{name}'") }
}

pub(super) fn unknown_resource(resource_type: i8) -> Rejection {
    invalid_request(format!("there are no resources of type {resource_type}"))
}

pub(super) fn invalid_request(message: String) -> Rejection {
    Rejection { code: ErrorCode::INVALID_REQUEST, message }
}

/// Whether a resource's name is that of this broker: a broker speaks for itself only.
pub(super) fn check_broker_id(cx: &Context<'_>, name: &str) -> Result<BrokerId, Rejection> {
    let node = cx.config.node_id;
    match name.parse::<i32>() {
        Ok(id) if id == node => Ok(BrokerId(id)),
        Ok(id) => Err(invalid_request(format!("this is broker {node}, not {id}"))),
        Err(_) => Err(invalid_request(format!("a broker's id is a number, not '{name}'"))),
    }
}

fn too_many() -> Rejection {
    let max = limits::DESCRIBED_BYTES_MAX >> 20;
    invalid_request(format!("an answer describes settings of {max} MiB; ask for fewer resources or keys at a time"))
}

fn synonyms<'a>(config: &'a ConfigDescription) -> Vec<DescribeConfigsSynonym<'a>> {
    let synonym = |place: &'a ConfigPlace| DescribeConfigsSynonym {
        name: place.name,
        value: place.value.as_deref(),
        source: place.source,
    };
    config.places.iter().map(synonym).collect()
}

fn row<'r>(
    config: &'r ConfigDescription,
    synonyms: &'r [DescribeConfigsSynonym<'r>],
    with_docs: bool,
) -> DescribeConfigsResourceResult<'r> {
    DescribeConfigsResourceResult {
        name: config.name,
        value: config.value.as_deref(),
        read_only: config.read_only,
        config_source: config.source,
        is_sensitive: config.is_sensitive(),
        synonyms: synonyms.into(),
        config_type: type_of(config.kind),
        documentation: with_docs.then_some(&*config.doc),
    }
}

fn type_of(kind: Kind) -> i8 {
    match kind {
        Kind::Boolean => BOOLEAN_TYPE,
        Kind::Short(..) => SHORT_TYPE,
        Kind::Int(..) => INT_TYPE,
        Kind::Long(..) => LONG_TYPE,
        Kind::Double(..) => DOUBLE_TYPE,
        Kind::Text | Kind::Choice(_) | Kind::AnyCase(_) => STRING_TYPE,
        Kind::Password => PASSWORD_TYPE,
        Kind::Class => CLASS_TYPE,
        Kind::List(_) => LIST_TYPE,
    }
}

#[cfg(test)]
mod tests;
