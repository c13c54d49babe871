//! CreateTopics handler.
//!
//! The controller validates each topic independently, and each valid one becomes one metadata log entry. The response
//! is sent after the entries are applied, so the topics are immediately usable.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use corelog_base::config::{BrokerConfig, Synonym, TOPIC_KEYS};
use corelog_base::ids::random_topic_id;
use corelog_metadata::controller::{self, CreatedTopic, InvalidConfig, NewAssignment, NewTopic, Rejection};
use corelog_metadata::quorum::ProposalId;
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
use crate::handlers::delayed::{DelayedOperation, Expired, ProposalResult, Status, TryComplete, Wait};
use crate::handlers::topics::metadata;
use crate::handlers::write_permit::{WritePermit, permit_timed_out};
use crate::handlers::{Env, HandlerResult, ReplyTo, RequestContext, RequestError, Services};
use crate::security::Resource;

/// First version that supports `THROTTLING_QUOTA_EXCEEDED`.
const FIRST_WITH_THROTTLING: i16 = 6;

/// Broker config sources, highest precedence first.
const BROKER_SOURCES: [i8; 3] = [DYNAMIC_BROKER_SOURCE, DYNAMIC_DEFAULT_BROKER_SOURCE, STATIC_BROKER_SOURCE];

/// A CreateTopics request waiting for its metadata proposals.
#[derive(Debug)]
pub(crate) struct DelayedCreateTopics {
    to: ReplyTo,
    topics: Vec<Topic>,
    waiting: BTreeMap<ProposalId, usize>,
    throttle_ms: u32,
}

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
    let deadline = request_cx.write_deadline(request.timeout_ms);
    if request_cx.attempt.permit == WritePermit::Deferred {
        return Ok(request_cx.queue_for_metadata(Some(deadline)));
    }
    let may_create_all = request_cx.is_allowed(cx, AclOperation::Create, Resource::Cluster);
    let (topics, denied): (Vec<NewTopic<'_>>, Vec<_>) = request.topics.iter().map(new_topic).partition(|topic| {
        may_create_all || request_cx.authorize(cx, AclOperation::Create, Resource::Topic(topic.name)).is_ok()
    });
    let config = cx.config;
    let results = controller::create_topics(
        cx.metadata.image(),
        &topics,
        &metadata::topic_defaults(config),
        &mut || random_topic_id(&mut services.topic_creator.rng_state),
        &|configs| check_configs(config, configs),
        request.validate_only,
    );
    let by_name: BTreeMap<&str, &NewTopic<'_>> = topics.iter().map(|topic| (topic.name, topic)).collect();
    let mut pending = DelayedCreateTopics {
        to: request_cx.to,
        topics: Vec::with_capacity(results.len()),
        waiting: BTreeMap::new(),
        throttle_ms: 0,
    };
    for mut result in results {
        if request_cx.attempt.permit == WritePermit::TimedOut {
            result.outcome = Err(permit_timed_out());
        }
        let partitions = result.outcome.as_ref().map_or(0, |created| created.num_partitions);
        if partitions > 0 && !request.validate_only {
            let strict = request_cx.to.version >= FIRST_WITH_THROTTLING;
            let charge =
                cx.quotas.charge_mutations(request_cx.to.client, partitions as usize, strict, cx.now.monotonic);
            pending.throttle_ms = pending.throttle_ms.max(charge.throttle_ms);
            if charge.rejected {
                result.outcome = Err(quota_exceeded());
            }
        }
        if let Ok(created) = &mut result.outcome
            && !request.validate_only
        {
            match cx.metadata.propose(&core::mem::take(&mut created.records)) {
                Ok(proposal) => {
                    pending.waiting.insert(proposal, pending.topics.len());
                }
                Err(error) => result.outcome = Err(error.into()),
            }
        }
        let configs = by_name.get(result.name.as_str()).map(|topic| requested_configs(topic)).unwrap_or_default();
        let is_described = request_cx.is_allowed(cx, AclOperation::DescribeConfigs, Resource::Topic(&result.name));
        pending.topics.push(Topic { name: result.name, outcome: result.outcome, configs, is_described });
    }
    pending.topics.extend(denied.iter().map(|topic| Topic {
        name: topic.name.to_string(),
        outcome: Err(denial(ErrorCode::TOPIC_AUTHORIZATION_FAILED)),
        configs: BTreeMap::new(),
        is_described: false,
    }));
    if pending.waiting.is_empty() {
        return Ok(pending.on_complete(services, cx));
    }
    let wait = Wait::new(request_cx.body.remaining() * 2)
        .deadline(Some(deadline))
        .proposals(pending.waiting.keys().copied().collect());
    Ok(wait.delay(pending))
}

/// The error for a client over its controller mutation quota (KIP-599).
pub(super) fn quota_exceeded() -> Rejection {
    let message = "The throttling quota has been exceeded.".to_string();
    Rejection { code: ErrorCode::THROTTLING_QUOTA_EXCEEDED, message }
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

/// Validates topic overrides, including cross-key constraints.
pub(super) fn check_configs(config: &BrokerConfig, configs: &BTreeMap<&str, &str>) -> Result<(), InvalidConfig> {
    let overrides = configs.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect();
    config
        .topic_defaults
        .with_overrides(&overrides)
        .map(|_| ())
        .map_err(|error| error.client_message(&overrides).into())
}

impl DelayedOperation for DelayedCreateTopics {
    fn on_complete(self, _: &mut Services, cx: &mut Context<'_>) -> HandlerResult {
        let with_configs = self.to.version >= 5;
        let rows: Vec<Vec<EffectiveConfig<'_>>> = self
            .topics
            .iter()
            .map(|topic| match topic.outcome.is_ok() && with_configs {
                true => effective_configs(cx.config, &topic.configs),
                false => Vec::new(),
            })
            .collect();
        let configs: Vec<Vec<CreatableTopicConfigs<'_>>> =
            rows.iter().map(|rows| rows.iter().map(EffectiveConfig::response).collect()).collect();
        let topics: Vec<_> =
            self.topics.iter().zip(&configs).map(|(topic, configs)| topic.response(self.to.version, configs)).collect();
        let throttle_time_ms = i32::try_from(self.throttle_ms).unwrap_or(i32::MAX);
        let response = CreateTopicsResponse { topics: (&topics).into(), throttle_time_ms };
        self.to.respond_throttled(&response, self.throttle_ms)
    }
}

impl TryComplete<ProposalResult> for DelayedCreateTopics {
    fn try_complete(&mut self, _: &mut Env<'_>, ProposalResult(proposal, outcome): ProposalResult) -> Status {
        if let Some(index) = self.waiting.remove(&proposal)
            && let Err(rejection) = outcome
        {
            self.topics[index].outcome = Err(rejection);
        }
        Status::complete_if(self.waiting.is_empty())
    }
}

impl TryComplete<Expired> for DelayedCreateTopics {
    /// Times out the pending topics. Their proposals may still be applied.
    fn try_complete(&mut self, _: &mut Env<'_>, _: Expired) -> Status {
        for index in core::mem::take(&mut self.waiting).into_values() {
            let message = "request timed out; the topic may still be created".to_string();
            self.topics[index].outcome = Err(Rejection { code: ErrorCode::REQUEST_TIMED_OUT, message });
        }
        Status::Complete
    }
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
            read_only: false,
            config_source: self.source,
            is_sensitive: false,
        }
    }
}

/// Resolves every topic config: topic override first, then broker config, then default.
fn effective_configs<'a>(broker: &BrokerConfig, overrides: &BTreeMap<String, String>) -> Vec<EffectiveConfig<'a>> {
    let row = |name: &'static str, value: Option<String>, source| EffectiveConfig { name, value, source };
    TOPIC_KEYS
        .iter()
        .map(|key| {
            if let Some(value) = overrides.get(key.name) {
                return row(key.name, Some(value.clone()), TOPIC_SOURCE);
            }
            let set = |source| Some((key.synonyms.iter().find_map(|it| broker_value(broker, source, it))?, source));
            match BROKER_SOURCES.into_iter().find_map(set) {
                Some((value, source)) => row(key.name, Some(value), source),
                None => row(key.name, key.default.map(ToString::to_string), DEFAULT_SOURCE),
            }
        })
        .collect()
}

/// Returns the value of a broker synonym at `source`, converted to the topic config's unit.
fn broker_value(broker: &BrokerConfig, source: i8, synonym: &Synonym) -> Option<String> {
    let text = broker.value_at(source, synonym.name)?;
    match text.parse::<i64>() {
        // -1 means "no limit" in every unit.
        Ok(number) if number > 0 => Some(number.saturating_mul(synonym.factor).to_string()),
        _ => Some(text),
    }
}

#[cfg(test)]
mod tests;
