//! DescribeConfigs handler for topics, brokers, groups and client metrics subscriptions.
//!
//! Each resource succeeds or fails independently. An empty broker name selects the dynamic cluster-wide defaults.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use alloc::{format, vec};

use bytes::Bytes;
use corelog_base::config::{
    BrokerConfig, ConfigDescription, ConfigSynonym, Kind, Loggers, describe_broker, describe_client_metrics,
    describe_cluster, describe_group, describe_topic,
};
use corelog_base::limits;
use corelog_metadata::controller::Rejection;
use corelog_metadata::{ConfigResource, TopicImage, topic_name};
use corelog_wire::acl::AclOperation;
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

use crate::context::Context;
use crate::handlers::configs::resources::{authorize, check_broker_id, invalid_request};
use crate::handlers::offload::offload;
use crate::handlers::{HandlerResult, ReplyTo, RequestContext, RequestError, Services};

/// The resources that a shard describes itself. Each has up to hundreds of keys, so more go to the worker thread.
const LIGHT_RESOURCES_MAX: usize = 32;

/// The state of a resource that its description needs, apart from the broker's config.
#[derive(Clone)]
enum Source {
    Topic(Arc<TopicImage>),
    /// With the demotions.
    Cluster(Arc<[ConfigDescription]>),
    Broker,
    Group(Arc<BTreeMap<String, String>>),
    ClientMetrics(Arc<BTreeMap<String, String>>),
    Loggers(Arc<Loggers>),
}

pub(crate) fn handle(
    _: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: DescribeConfigsRequest<'_> = request_cx.decode()?;
    let entries = |resource: DescribeConfigsResource<'_>| 1 + resource.configuration_keys.map_or(0, |keys| keys.len());
    request_cx.check_entries(request.resources.iter().map(entries).sum())?;

    // A resource that is repeated shares its state.
    let mut distinct = BTreeMap::new();
    let mut sources = Vec::with_capacity(request.resources.len());
    for DescribeConfigsResource { resource_type: kind, resource_name: name, .. } in request.resources {
        let source = distinct.entry((kind, name)).or_insert_with(|| {
            authorize(cx, request_cx, AclOperation::DescribeConfigs, kind, name).and_then(|()| find(cx, kind, name))
        });
        sources.push(source.clone());
    }

    let to = request_cx.to;
    if sources.len() <= LIGHT_RESOURCES_MAX {
        return Ok(respond(to, cx.config, &request, sources));
    }
    let config = cx.config.clone();
    let body = request_cx.request.frame.slice_ref(request_cx.body.rest());
    Ok(offload(cx, 2 * body.len() + size_of_val(&*sources), move || {
        match DescribeConfigsRequest::decode(&mut Decoder::new(&body), to.version) {
            Ok(request) => respond(to, &config, &request, sources),
            Err(error) => HandlerResult::Close(RequestError::Decode { api: to.api, version: to.version, error }),
        }
    }))
}

fn respond(
    to: ReplyTo,
    config: &BrokerConfig,
    request: &DescribeConfigsRequest<'_>,
    sources: Vec<Result<Source, Rejection>>,
) -> HandlerResult {
    // Encode each resource immediately to bound memory: a request may list every topic, and descriptions are much
    // larger than their encoding.
    let version = to.version;
    let mut remaining_bytes = limits::DESCRIBED_BYTES_MAX;
    let mut responses = Vec::with_capacity(request.resources.len());

    // Topics without overrides have identical descriptions, so compute that one once.
    let mut cached_defaults: Option<Vec<ConfigDescription>> = None;
    for (resource, source) in request.resources.iter().zip(sources) {
        let uses_defaults = resource.configuration_keys.is_none_or(|keys| keys.is_empty())
            && matches!(&source, Ok(Source::Topic(topic)) if topic.configs().is_empty());
        let cached = if uses_defaults { cached_defaults.take() } else { None };
        let described = if remaining_bytes == 0 {
            Err(response_too_large())
        } else {
            source.map(|source| cached.unwrap_or_else(|| describe(config, &resource, &source)))
        };

        let mut response = encode_single(request, &resource, &described, version);
        if let Ok(bytes) = &response {
            if let Some(rest) = remaining_bytes.checked_sub(bytes.len()) {
                remaining_bytes = rest;
            } else {
                remaining_bytes = 0;
                response = encode_single(request, &resource, &Err(response_too_large()), version);
            }
        }

        match response {
            Ok(response) => responses.push(response),
            Err(error) => return HandlerResult::Close(RequestError::Encode { api: to.api, version, error }),
        }

        if uses_defaults {
            cached_defaults = described.ok();
        }
    }

    // The decoded results only borrow from their encodings.
    let result = |response| {
        let response = DescribeConfigsResponse::decode(&mut Decoder::new(response), version).expect("encoded above");
        response.results.first().expect("one result per resource")
    };
    let results: Vec<DescribeConfigsResult<'_>> = responses.iter().map(|response| result(response)).collect();
    to.respond(&DescribeConfigsResponse { results: (&results).into(), ..Default::default() })
}

/// Encodes a response containing only this resource.
fn encode_single(
    request: &DescribeConfigsRequest<'_>,
    resource: &DescribeConfigsResource<'_>,
    described: &Result<Vec<ConfigDescription>, Rejection>,
    version: i16,
) -> Result<Bytes, EncodeError> {
    let configs = described.as_deref().unwrap_or_default();
    let synonyms: Vec<Vec<DescribeConfigsSynonym<'_>>> =
        if request.include_synonyms { configs.iter().map(synonyms).collect() } else { vec![Vec::new(); configs.len()] };
    let rows = configs.iter().zip(&synonyms);
    let rows: Vec<_> = rows.map(|(config, synonyms)| row(config, synonyms, request.include_documentation)).collect();
    let rejected = described.as_ref().err();
    let result = DescribeConfigsResult {
        error_code: rejected.map_or(ErrorCode::NONE, |rejection| rejection.code),
        error_message: rejected.map(|rejection| rejection.message.as_str()),
        resource_type: resource.resource_type,
        resource_name: resource.resource_name,
        configs: (&rows).into(),
    };
    let mut encoder = Encoder::new();
    DescribeConfigsResponse { results: (&[result]).into(), ..Default::default() }.encode(&mut encoder, version)?;
    Ok(encoder.into_segments().into_iter().next().expect("the encoding is a single segment"))
}

/// Requested of the cluster's default broker resource, selects a read-only entry `<key>.<broker id>` for each demoted broker.
const DEMOTIONS_KEY: &str = "corelog.demoted";

fn describe_demotion((broker, reason): (corelog_metadata::ids::BrokerId, &str)) -> ConfigDescription {
    ConfigDescription::read_only(
        alloc::format!("{DEMOTIONS_KEY}.{broker}"),
        reason,
        "The reason why the broker is demoted.",
    )
}

/// Like [`DEMOTIONS_KEY`], for an entry `<key>.<broker id>.<partition>.<topic>` for each replica with unrepaired records.
const UNREPAIRED_KEY: &str = "corelog.unrepaired";

/// Returns the read-only entries of the cluster's default broker resource.
fn describe_faults(image: &corelog_metadata::MetadataImage) -> Vec<ConfigDescription> {
    let mut entries: Vec<_> = image.demotions().map(describe_demotion).collect();
    for (broker, (topic, index), ranges) in image.unrepaired() {
        let ranges: Vec<_> = ranges
            .iter()
            .map(|it| alloc::format!("{}-{}{}", it.start, it.end - 1, if it.is_lost { "" } else { "?" }))
            .collect();
        entries.push(ConfigDescription::read_only(
            alloc::format!("{UNREPAIRED_KEY}.{broker}.{index}.{topic}"),
            &ranges.join(","),
            "The corrupt offsets of a replica. Those with a question mark may still have an intact copy.",
        ));
    }
    entries
}

fn describe(config: &BrokerConfig, resource: &DescribeConfigsResource<'_>, source: &Source) -> Vec<ConfigDescription> {
    // An empty list selects all keys, like null.
    let keys = resource.configuration_keys.filter(|keys| !keys.is_empty());
    let keys: Option<BTreeSet<&str>> = keys.map(|keys| keys.iter().collect());
    let is_requested = |name: &str| keys.as_ref().is_none_or(|keys| keys.contains(name));
    match source {
        Source::Topic(topic) => describe_topic(config, topic.configs(), is_requested),
        Source::Cluster(faults) => {
            let mut configs = describe_cluster(config, is_requested);
            // Tools that copy the configs of a cluster must not find these.
            for key in [DEMOTIONS_KEY, UNREPAIRED_KEY] {
                if keys.as_ref().is_some_and(|keys| keys.contains(key)) {
                    configs.extend(faults.iter().filter(|entry| entry.name.starts_with(key)).cloned());
                }
            }
            configs
        }
        Source::Broker => describe_broker(config, is_requested),
        Source::Group(overrides) => describe_group(config, overrides, is_requested),
        Source::ClientMetrics(overrides) => describe_client_metrics(config, overrides, is_requested),
        Source::Loggers(loggers) => super::broker_loggers::describe(loggers, is_requested),
    }
}

fn find(cx: &Context<'_>, resource_type: i8, name: &str) -> Result<Source, Rejection> {
    let overrides =
        |resource| Arc::new(cx.metadata.image().resource_configs().get(&resource).cloned().unwrap_or_default());
    match resource_type {
        TOPIC_RESOURCE => {
            topic_name::validate(name)?;
            let topic = cx.metadata.image().topic_by_name(name).ok_or_else(|| unknown_topic(name))?;
            Ok(Source::Topic(Arc::clone(topic)))
        }
        BROKER_RESOURCE if name.is_empty() => Ok(Source::Cluster(describe_faults(cx.metadata.image()).into())),
        BROKER_RESOURCE => check_broker_id(cx, name).map(|_| Source::Broker),
        GROUP_RESOURCE if name.is_empty() => Err(invalid_request("Group name must not be empty".to_string())),
        CLIENT_METRICS_RESOURCE if name.is_empty() => {
            Err(invalid_request("Client metrics subscription name must not be empty".to_string()))
        }
        GROUP_RESOURCE => Ok(Source::Group(overrides(ConfigResource::Group(name.to_string())))),
        CLIENT_METRICS_RESOURCE => {
            Ok(Source::ClientMetrics(overrides(ConfigResource::ClientMetrics(name.to_string()))))
        }
        BROKER_LOGGER_RESOURCE => check_broker_id(cx, name).map(|_| Source::Loggers(Arc::clone(cx.loggers))),
        other => Err(invalid_request(format!("Unsupported resource type: {other}"))),
    }
}

fn unknown_topic(name: &str) -> Rejection {
    Rejection { code: ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, message: format!("The topic '{name}' does not exist.") }
}

fn response_too_large() -> Rejection {
    let max = limits::DESCRIBED_BYTES_MAX >> 20;
    invalid_request(format!("response exceeds {max} MiB; request fewer resources or keys"))
}

fn synonyms<'a>(config: &'a ConfigDescription) -> Vec<DescribeConfigsSynonym<'a>> {
    let synonym = |entry: &'a ConfigSynonym| DescribeConfigsSynonym {
        name: &entry.name,
        value: entry.value.as_deref(),
        source: entry.source,
    };
    config.synonyms.iter().map(synonym).collect()
}

fn row<'r>(
    config: &'r ConfigDescription,
    synonyms: &'r [DescribeConfigsSynonym<'r>],
    with_docs: bool,
) -> DescribeConfigsResourceResult<'r> {
    DescribeConfigsResourceResult {
        name: &config.name,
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
