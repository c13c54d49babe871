//! CreateTopics handler.
//!
//! The controller validates each topic independently, and each valid one becomes one metadata log entry. The response
//! is sent after the entries are applied, so the topics are immediately usable.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use corelog_base::config::{BrokerConfig, ScheduleConfig, Synonym, described_topic_keys, value_at};
use corelog_metadata::controller::{CreatedTopic, NewAssignment, NewTopic, Rejection};
use corelog_wire::acl::AclOperation;
use corelog_wire::api::create_topics::{
    CreatableTopic, CreatableTopicConfigs, CreatableTopicResult, CreateTopicsRequest, CreateTopicsResponse,
};
use corelog_wire::api::describe_configs::{
    DEFAULT_SOURCE, DYNAMIC_BROKER_SOURCE, DYNAMIC_DEFAULT_BROKER_SOURCE, STATIC_BROKER_SOURCE, TOPIC_SOURCE,
};
use corelog_wire::error_code::ErrorCode;

use crate::context::Context;
use crate::handlers::access::denial;
use crate::handlers::topics::mutation_quota::MutationQuota;
use crate::handlers::topics::topic_proposals::{CreationApi, TopicProposals};
use crate::handlers::topics::{creator, data_flows};
use crate::handlers::write_permit::WritePermit;
use crate::handlers::{HandlerResult, ReplyTo, RequestContext, RequestError, Services};
use crate::security::Resource;

/// First version whose response has the topic's configs (KIP-525).
const FIRST_WITH_CONFIGS: i16 = 5;
/// First version that supports `THROTTLING_QUOTA_EXCEEDED`.
const FIRST_WITH_THROTTLING: i16 = 6;

/// Broker config sources, highest precedence first.
const BROKER_SOURCES: [i8; 3] = [DYNAMIC_BROKER_SOURCE, DYNAMIC_DEFAULT_BROKER_SOURCE, STATIC_BROKER_SOURCE];

const API: CreationApi = CreationApi {
    first_with_throttling: FIRST_WITH_THROTTLING,
    timeout_message: "request timed out; the topic may still be created",
};

#[derive(Debug)]
struct Topic {
    name: String,
    outcome: Result<CreatedTopic, Rejection>,
    /// The configs that the request sets.
    configs: BTreeMap<String, String>,
    /// Whether the client may see the configs, partition count and replication factor (KIP-525).
    is_described: bool,
}

pub(crate) fn handle(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: CreateTopicsRequest<'_> = request_cx.decode()?;
    let entries = |topic: CreatableTopic<'_>| {
        let replicas = topic.assignments.iter().map(|assignment| 1 + assignment.broker_ids.len()).sum::<usize>();
        1 + topic.configs.len() + replicas
    };
    request_cx.check_entries(request.topics.iter().map(entries).sum())?;
    request_cx.check_config_work(request.topics.iter().filter(|topic| !topic.configs.is_empty()).count())?;

    let deadline = request_cx.write_deadline(request.timeout_ms);
    if request_cx.attempt.permit == WritePermit::Deferred {
        return Ok(request_cx.queue_for_metadata(Some(deadline)));
    }

    let may_create_all = request_cx.is_allowed(cx, AclOperation::Create, Resource::Cluster);
    let (topics, denied): (Vec<NewTopic<'_>>, Vec<_>) = request.topics.iter().map(new_topic).partition(|topic| {
        let may_create =
            may_create_all || request_cx.authorize(cx, AclOperation::Create, Resource::Topic(topic.name)).is_ok();
        may_create && data_flows::may_configure(cx, request_cx, topic)
    });
    let results = creator::validate(cx, &topics, &mut services.topic_creator.rng_state, request.validate_only);
    let by_name: BTreeMap<&str, &NewTopic<'_>> = topics.iter().map(|topic| (topic.name, topic)).collect();

    let mut proposals = TopicProposals::new(&API, request_cx, deadline, request.validate_only);
    let mut topics = Vec::with_capacity(results.len());
    for result in results {
        let outcome = proposals.check_permit().and(result.outcome).and_then(|mut created| {
            let records = core::mem::take(&mut created.records);
            let partitions = usize::try_from(created.num_partitions).unwrap_or(0);
            proposals.propose(cx, topics.len(), &records, partitions)?;
            Ok(created)
        });

        let configs = by_name.get(result.name.as_str()).map(|topic| requested_configs(topic)).unwrap_or_default();
        let is_described = request_cx.is_allowed(cx, AclOperation::DescribeConfigs, Resource::Topic(&result.name));
        topics.push(Topic { name: result.name, outcome, configs, is_described });
    }

    topics.extend(denied.iter().map(|topic| Topic {
        name: topic.name.to_string(),
        outcome: Err(denial(ErrorCode::TOPIC_AUTHORIZATION_FAILED)),
        configs: BTreeMap::new(),
        is_described: false,
    }));

    let to = request_cx.to;
    Ok(proposals.respond_when_done(cx, move |cx, failures, quota| {
        for (index, rejection) in failures {
            topics[index].outcome = Err(rejection);
        }
        respond(&to, cx.config, &topics, quota)
    }))
}

fn new_topic(topic: CreatableTopic<'_>) -> NewTopic<'_> {
    let assignments = topic.assignments.iter().map(|assignment| NewAssignment {
        partition_index: assignment.partition_index,
        broker_ids: assignment.broker_ids.iter().collect(),
    });
    NewTopic {
        name: topic.name,
        num_partitions: topic.num_partitions,
        replication_factor: topic.replication_factor,
        assignments: assignments.collect(),
        configs: topic.configs.iter().map(|config| (config.name, config.value)).collect(),
    }
}

fn requested_configs(topic: &NewTopic<'_>) -> BTreeMap<String, String> {
    let set = |(key, value): &(&str, Option<&str>)| Some((key.to_string(), value.as_ref()?.to_string()));
    topic.configs.iter().filter_map(set).collect()
}

fn respond(to: &ReplyTo, config: &BrokerConfig, topics: &[Topic], quota: &MutationQuota) -> HandlerResult {
    let mut rows = Vec::with_capacity(topics.len());
    for topic in topics {
        let has_configs = topic.outcome.is_ok() && to.version >= FIRST_WITH_CONFIGS;
        rows.push(if has_configs { effective_configs(config, &topic.configs) } else { Vec::new() });
    }

    let configs: Vec<Vec<CreatableTopicConfigs<'_>>> =
        rows.iter().map(|rows| rows.iter().map(EffectiveConfig::response).collect()).collect();
    let topics: Vec<_> =
        topics.iter().zip(&configs).map(|(topic, configs)| topic.response(to.version, configs)).collect();
    let response = CreateTopicsResponse { topics: (&topics).into(), throttle_time_ms: quota.throttle_time_ms() };
    to.respond_throttled(&response, quota.throttle_ms)
}

impl Topic {
    fn response<'r>(&'r self, version: i16, configs: &'r [CreatableTopicConfigs<'r>]) -> CreatableTopicResult<'r> {
        let result = CreatableTopicResult { name: &self.name, ..CreatableTopicResult::default() };
        match &self.outcome {
            Ok(created) if !self.is_described => CreatableTopicResult {
                topic_id: created.topic_id,
                topic_config_error_code: ErrorCode::TOPIC_AUTHORIZATION_FAILED,
                ..result
            },
            Ok(created) => CreatableTopicResult {
                // As in Kafka, `validate_only` also returns an ID, which is never used.
                topic_id: created.topic_id,
                num_partitions: created.num_partitions,
                replication_factor: created.replication_factor,
                configs: Some(configs.into()),
                ..result
            },
            Err(rejection) => {
                let error_code = match rejection.code {
                    ErrorCode::THROTTLING_QUOTA_EXCEEDED if version < FIRST_WITH_THROTTLING => {
                        ErrorCode::REQUEST_TIMED_OUT
                    }
                    code => code,
                };
                CreatableTopicResult { error_code, error_message: Some(&rejection.message), ..result }
            }
        }
    }
}

/// The effective value and source of a topic config.
struct EffectiveConfig<'a> {
    name: &'a str,
    value: Option<String>,
    source: i8,
}

impl EffectiveConfig<'_> {
    fn response(&self) -> CreatableTopicConfigs<'_> {
        CreatableTopicConfigs {
            name: self.name,
            value: self.value.as_deref(),
            // As in DescribeConfigs.
            read_only: self.name.starts_with("corelog."),
            config_source: self.source,
            is_sensitive: false,
        }
    }
}

/// Resolves every topic config: topic override first, then broker config, then default.
fn effective_configs<'a>(broker: &BrokerConfig, overrides: &BTreeMap<String, String>) -> Vec<EffectiveConfig<'a>> {
    let resolve = |name, synonyms: &[Synonym], default: Option<&str>| {
        if let Some(value) = overrides.get(name) {
            return EffectiveConfig { name, value: Some(value.clone()), source: TOPIC_SOURCE };
        }
        if let Some(value) = ScheduleConfig::implied_value(overrides, name) {
            return EffectiveConfig { name, value: Some(value.into()), source: DEFAULT_SOURCE };
        }
        for source in BROKER_SOURCES {
            if let Some(value) = synonyms.iter().find_map(|synonym| broker_value(broker, source, synonym)) {
                return EffectiveConfig { name, value: Some(value), source };
            }
        }
        EffectiveConfig { name, value: default.map(ToString::to_string), source: DEFAULT_SOURCE }
    };
    described_topic_keys(overrides).map(|key| resolve(key.name, key.synonyms, key.default)).collect()
}

/// Returns the value of a broker synonym at `source`, converted to the topic config's unit.
fn broker_value(broker: &BrokerConfig, source: i8, synonym: &Synonym) -> Option<String> {
    let text = value_at(broker, source, synonym.name)?;
    match text.parse::<i64>() {
        // -1 means "no limit" in every unit.
        Ok(number) if number > 0 => Some(number.saturating_mul(synonym.factor).to_string()),
        _ => Some(text),
    }
}

#[cfg(test)]
mod tests;
