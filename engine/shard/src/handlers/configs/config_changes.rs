//! Validation and metadata proposals common to AlterConfigs and IncrementalAlterConfigs.
//!
//! Each resource is updated atomically and independently of the others. The response is sent once the changes are
//! durable and every shard has applied them.
//!
//! A large request is handled in *turns*. After each, it queues again behind the other metadata writes.

mod mirror_state;
pub(crate) mod tls_check;

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_base::config::{
    BrokerConfig, ClientMetricsConfig, GroupConfig, Kind, ScheduleConfig, TOPIC_KEYS, broker_list_default, check_group,
    client_metrics_list_default, group_list_default, is_tls_store_key,
};
use corelog_base::limits;
use corelog_metadata::controller::{self, ConfigChange, ConfigOperation, ConfigRules, InvalidConfig, Rejection};
use corelog_metadata::ids::BrokerId;
use corelog_metadata::quorum::ProposalId;
use corelog_metadata::{CORDONED_LOG_DIRS, ConfigResource, MIN_INSYNC_REPLICAS, MetadataRecord};
use corelog_wire::acl::AclOperation;
use corelog_wire::api::describe_configs::{
    BROKER_LOGGER_RESOURCE, BROKER_RESOURCE, CLIENT_METRICS_RESOURCE, GROUP_RESOURCE, TOPIC_RESOURCE,
};
use corelog_wire::error_code::ErrorCode;

use crate::context::Context;
use crate::handlers::access::denial;
use crate::handlers::configs::broker_loggers;
use crate::handlers::configs::resources::{authorize, check_broker_id, invalid_request, unknown_resource};
use crate::handlers::proposals::Proposals;
use crate::handlers::topics::{data_flows, schedule_target};
use crate::handlers::write_permit::{WritePermit, permit_timed_out, queue};
use crate::handlers::{Attempt, HandlerResult, ReplyTo, RequestContext};

/// The [cost](Resource::cost) after which a turn ends.
const TURN_COST: usize = 64 << 10;

/// A config resource and its requested change.
pub(super) struct Resource<'a> {
    pub(super) kind: i8,
    pub(super) name: &'a str,
    pub(super) change: Result<ConfigChange<'a>, Rejection>,
}

impl<'a> Resource<'a> {
    /// Estimates the work of validating and applying the change, in bytes of values.
    fn cost(&self) -> usize {
        const BASE: usize = 256;
        let bytes = |operation: &ConfigOperation<'_>| match operation {
            ConfigOperation::Set(value) | ConfigOperation::Append(value) | ConfigOperation::Subtract(value) => {
                value.len()
            }
            ConfigOperation::Delete => 0,
        };
        BASE + match &self.change {
            Ok(ConfigChange::Incremental(operations)) => operations.iter().map(|(key, it)| key.len() + bytes(it)).sum(),
            Ok(ConfigChange::Replacement(configs)) => configs.iter().map(|(key, value)| key.len() + value.len()).sum(),
            Err(_) => 0,
        }
    }

    /// Distinguishes resources. `1` and `01` name the same broker.
    fn identity(&self) -> (i8, Result<i32, &'a str>) {
        match self.name.parse() {
            Ok(id) if self.kind == BROKER_RESOURCE => (self.kind, Ok(id)),
            _ => (self.kind, Err(self.name)),
        }
    }
}

/// Encodes the response of AlterConfigs or IncrementalAlterConfigs.
pub(super) type Encode = fn(&ReplyTo, &[ResourceOutcome]) -> HandlerResult;

/// Dynamic broker configs including this request's changes. The key `None` holds the cluster-wide defaults.
type BrokerOverrides = BTreeMap<Option<BrokerId>, BTreeMap<String, String>>;

/// Changes made by earlier resources of the same turn.
#[derive(Default)]
struct StagedChanges {
    broker_overrides: BrokerOverrides,
    /// Number of newly configured groups and subscriptions. `subscriptions` counts only the latter.
    added: usize,
    subscriptions: usize,
    /// Topics with their new `corelog.schedule.target`.
    targets: Vec<(String, Option<String>)>,
}

/// The result for one resource.
#[derive(Clone, Debug)]
pub(super) struct ResourceOutcome {
    pub(super) kind: i8,
    pub(super) name: String,
    pub(super) outcome: Result<(), Rejection>,
}

impl ResourceOutcome {
    pub(super) fn error_code(&self) -> ErrorCode {
        self.outcome.as_ref().err().map_or(ErrorCode::NONE, |rejection| rejection.code)
    }

    pub(super) fn error_message(&self) -> Option<&str> {
        self.outcome.as_ref().err().map(|rejection| rejection.message.as_str())
    }
}

/// The progress of a request.
#[derive(Clone, Debug)]
pub(crate) struct Altered {
    /// One for each resource. Those from `next` on have failed only if they are duplicates.
    outcomes: Vec<ResourceOutcome>,
    next: usize,
}

impl Altered {
    fn new(resources: &[Resource<'_>]) -> Self {
        let mut occurrences: BTreeMap<_, usize> = BTreeMap::new();
        for resource in resources {
            *occurrences.entry(resource.identity()).or_insert(0) += 1;
        }

        let mut outcomes = Vec::with_capacity(resources.len());
        for resource in resources {
            let outcome = match occurrences[&resource.identity()] {
                1 => Ok(()),
                _ => Err(invalid_request("Each resource must appear at most once.".to_string())),
            };
            outcomes.push(ResourceOutcome { kind: resource.kind, name: resource.name.to_string(), outcome });
        }
        Self { outcomes, next: 0 }
    }
}

/// Validates the changes of the next turn and, unless `validate_only` is set, proposes the valid ones and waits for them.
pub(super) fn alter(
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
    encode: Encode,
    resources: Vec<Resource<'_>>,
    validate_only: bool,
) -> HandlerResult {
    let mut altered = match &request_cx.attempt.altered {
        Some(earlier) => Altered::clone(earlier),
        None => match tls_check::start(cx, request_cx, encode, &resources) {
            Some(delayed) => return delayed,
            None => Altered::new(&resources),
        },
    };

    // Without a controller, each further turn would wait for its own timeout.
    if altered.next > 0 && request_cx.attempt.permit == WritePermit::TimedOut {
        for resource in &mut altered.outcomes[altered.next..] {
            resource.outcome = Err(permit_timed_out());
        }
        return encode(&request_cx.to, &altered.outcomes);
    }

    let mut proposals = Proposals::default();
    let mut staged = StagedChanges::default();
    let mut cost = 0;
    while cost < TURN_COST
        && let Some(resource) = resources.get(altered.next)
    {
        let outcome = &mut altered.outcomes[altered.next].outcome;
        if outcome.is_ok() {
            let result = authorize(cx, request_cx, AclOperation::AlterConfigs, resource.kind, resource.name)
                .and_then(|()| alter_resource(cx, request_cx, resource, validate_only, &mut staged));
            match result {
                Ok(Some(proposal)) => proposals.insert(proposal, altered.next),
                Ok(None) => {}
                Err(rejection) => *outcome = Err(rejection),
            }
            cost += resource.cost();
        }
        altered.next += 1;
    }

    let to = request_cx.to;
    let unfinished = (altered.next < resources.len()).then(|| request_cx.request.clone());
    let weight = request_cx.request.frame.len() + size_of_val(&*altered.outcomes);
    proposals.respond_when_done(cx, weight, move |_, failures| {
        for (index, mut rejection) in failures {
            if rejection.code == ErrorCode::UNKNOWN_TOPIC_ID {
                // The topic was deleted concurrently, and the client identified it by name.
                rejection.code = ErrorCode::UNKNOWN_TOPIC_OR_PARTITION;
            }
            altered.outcomes[index].outcome = Err(rejection);
        }

        let Some(request) = unfinished else { return encode(&to, &altered.outcomes) };
        queue(request, Attempt { altered: Some(Arc::new(altered)), ..Attempt::default() }, None)
    })
}

/// Returns the proposal to wait for, if any.
fn alter_resource(
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
    resource: &Resource<'_>,
    validate_only: bool,
    staged: &mut StagedChanges,
) -> Result<Option<ProposalId>, Rejection> {
    let change = resource.change.as_ref().map_err(Clone::clone)?;
    change.check_keys()?;
    match resource.kind {
        TOPIC_RESOURCE => alter_topic(cx, request_cx, resource.name, change, validate_only, staged),
        BROKER_RESOURCE => {
            let broker = match resource.name {
                "" => None,
                name => Some(registered_node(cx, name)?),
            };
            alter_brokers(cx, broker, change, validate_only, &mut staged.broker_overrides)
        }
        GROUP_RESOURCE => {
            let group = ConfigResource::Group(resource.name.to_string());
            alter_group_or_subscription(cx, request_cx, group, change, validate_only, staged)
        }
        CLIENT_METRICS_RESOURCE => {
            let subscription = ConfigResource::ClientMetrics(resource.name.to_string());
            alter_group_or_subscription(cx, request_cx, subscription, change, validate_only, staged)
        }
        BROKER_LOGGER_RESOURCE => {
            check_broker_id(cx, resource.name)?;
            let ConfigChange::Incremental(operations) = change else { return Err(unknown_resource(resource.kind)) };
            broker_loggers::alter(cx.loggers, operations, validate_only)?;
            if !validate_only {
                broker_loggers::audit(cx, request_cx, operations);
            }
            Ok(None)
        }
        other => Err(unknown_resource(other)),
    }
}

fn alter_topic(
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
    name: &str,
    change: &ConfigChange<'_>,
    validate_only: bool,
    staged: &mut StagedChanges,
) -> Result<Option<ProposalId>, Rejection> {
    let current = cx.metadata.image().topic_by_name(name).map(|topic| (topic.id(), topic.configs()));
    let mut altered = controller::alter_topic_configs(name, current, change, &TopicRules(cx.config))?;
    if let Some((_, before)) = current {
        let config = |configs| cx.config.topic_defaults.with_stored(configs).0;
        config(&altered.configs).tiering.check_change(&config(before).tiering).map_err(invalid_config)?;

        for (key, value) in altered.configs.iter().filter(|(key, value)| before.get(*key) != Some(value)) {
            data_flows::authorize_config(cx, request_cx, name, key, value).map_err(denial)?;
        }

        let truncation = mirror_state::check_change(cx, request_cx, &altered)?;
        altered.records.extend(truncation);

        let target = ScheduleConfig::target_of(&altered.configs);
        if target != ScheduleConfig::target_of(before) {
            check_new_target(cx, name, target, staged)?;
        }
    }
    propose(cx, &altered.records, validate_only)
}

/// Checks a change of the target to which `topic` delivers its records, and stages it.
fn check_new_target(
    cx: &Context<'_>,
    topic: &str,
    target: Option<&str>,
    staged: &mut StagedChanges,
) -> Result<(), Rejection> {
    if let Some(target) = target {
        let earlier = staged.targets.iter().map(|(topic, target)| (topic.as_str(), target.as_deref()));
        let changed = earlier.chain([(topic, Some(target))]).collect();
        schedule_target::check(cx.metadata.image(), topic, target, &changed)?;
    }

    staged.targets.push((topic.into(), target.map(String::from)));
    Ok(())
}

/// Alters the configs of one broker, or the cluster-wide defaults if `broker` is `None`.
fn alter_brokers(
    cx: &mut Context<'_>,
    broker: Option<BrokerId>,
    change: &ConfigChange<'_>,
    validate_only: bool,
    broker_overrides: &mut BrokerOverrides,
) -> Result<Option<ProposalId>, Rejection> {
    let node = broker.unwrap_or(BrokerId(cx.config.node_id));
    let image = cx.metadata.image();
    let configs = |target, applied| broker_overrides.get(&target).cloned().unwrap_or(applied);
    let cluster_wide = configs(None, image.broker_configs().clone());
    let per_broker = configs(Some(node), image.configs_of_broker(node));
    let (before, other) = if broker.is_some() { (per_broker, cluster_wide) } else { (cluster_wide, per_broker) };
    let rules = BrokerRules { config: cx.config, other, is_per_broker: broker.is_some() };
    let altered = controller::alter_broker_configs(broker, &before, change, &rules)?;
    for record in &altered.records {
        check_scope(cx, record)?;
    }

    let proposal = propose(cx, &altered.records, validate_only)?;
    broker_overrides.insert(broker, altered.configs);
    Ok(proposal)
}

/// Returns this broker's configuration after a change to its own configs, if that is valid.
fn preview(cx: &Context<'_>, change: &ConfigChange<'_>) -> Option<BrokerConfig> {
    let node = BrokerId(cx.config.node_id);
    let image = cx.metadata.image();
    let rules = BrokerRules { config: cx.config, other: image.broker_configs().clone(), is_per_broker: true };
    let altered = controller::alter_broker_configs(Some(node), &image.configs_of_broker(node), change, &rules).ok()?;
    let mut config = cx.config.clone();
    config.set_dynamic(&rules.other, &altered.configs);
    Some(config)
}

/// Parses the name of a broker resource. Any node can alter the configs of a registered one: with `bootstrap.controllers`, the
/// Java client sends those of every controller to the active one (KIP-919).
fn registered_node(cx: &Context<'_>, name: &str) -> Result<BrokerId, Rejection> {
    let image = cx.metadata.image();
    match name.parse().map(BrokerId) {
        Ok(id) if image.brokers().contains_key(&id) || image.nodes().contains_key(&id) => Ok(id),
        _ => check_broker_id(cx, name),
    }
}

/// Checks the broker configs that are valid only per broker or only cluster-wide.
fn check_scope(cx: &Context<'_>, record: &MetadataRecord) -> Result<(), Rejection> {
    // Eligible leader replicas are safe only if all nodes use the same minimum (KIP-966).
    let is_min_isr = |key: &str| key == MIN_INSYNC_REPLICAS && cx.config.has_peers();
    match record {
        MetadataRecord::BrokerConfig { key, value: None } if is_min_isr(key) => {
            Err(invalid_config(format!("Cluster-level {key} cannot be removed while ELR is enabled.")))
        }
        MetadataRecord::PerBrokerConfig { key, value: Some(_), .. } if is_min_isr(key) => {
            Err(invalid_config(format!("Broker-level {key} cannot be altered while ELR is enabled.")))
        }
        MetadataRecord::BrokerConfig { key, value: Some(_) } if key == CORDONED_LOG_DIRS => {
            Err(invalid_request(format!("{key} cannot be a cluster default; a broker id must be specified")))
        }
        MetadataRecord::PerBrokerConfig { broker_id, key, value: Some(dirs) } if key == CORDONED_LOG_DIRS => {
            check_cordoned(cx, *broker_id, dirs.trim())
        }
        // Only that broker can check its stores.
        MetadataRecord::PerBrokerConfig { broker_id, key, value: Some(_) }
            if is_tls_store_key(key) && broker_id.0 != cx.config.node_id =>
        {
            Err(invalid_request(format!("{key} must be sent to broker {broker_id}")))
        }
        _ => Ok(()),
    }
}

/// Only a broker knows its own directories. A fenced one cannot be asked, so any broker may cordon it with `*`.
fn check_cordoned(cx: &Context<'_>, broker: BrokerId, dirs: &str) -> Result<(), Rejection> {
    let is_wildcard = matches!(dirs, "" | "*");
    if broker.0 != cx.config.node_id && (!is_wildcard || cx.metadata.image().is_unfenced(broker)) {
        return Err(invalid_request(format!("{CORDONED_LOG_DIRS} must be sent to broker {broker}")));
    }
    cx.config.log_dirs.check_cordoned(dirs).map_err(|error| invalid_request(error.to_string()))
}

fn alter_group_or_subscription(
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
    resource: ConfigResource,
    change: &ConfigChange<'_>,
    validate_only: bool,
    staged: &mut StagedChanges,
) -> Result<Option<ProposalId>, Rejection> {
    let image = cx.metadata.image();
    let none = BTreeMap::new();
    let before = image.resource_configs().get(&resource).unwrap_or(&none);
    let is_subscription = |resource: &ConfigResource| matches!(resource, ConfigResource::ClientMetrics(_));
    let subscriptions = || image.resource_configs().keys().filter(|of| is_subscription(of)).count();

    // Check the limit first, because compiling the match patterns is expensive.
    if before.is_empty()
        && is_subscription(&resource)
        && subscriptions() + staged.subscriptions >= limits::CLIENT_METRICS_MAX
    {
        let message = format!("limit of {} client metrics subscriptions reached", limits::CLIENT_METRICS_MAX);
        return Err(Rejection { code: ErrorCode::POLICY_VIOLATION, message });
    }

    let rules = ResourceRules { config: cx.config, resource: &resource };
    let altered = controller::alter_resource_configs(image, staged.added, &resource, before, change, &rules)?;

    let [old, new] = [before, &altered.configs].map(|configs| GroupConfig::with_overrides(cx.config, configs));
    let starts_copying = new.dead_letter_copies_record && !old.dead_letter_copies_record;
    if let Some(topic) = &new.dead_letter_topic
        && (starts_copying || new.dead_letter_topic != old.dead_letter_topic)
    {
        data_flows::authorize_write(cx, request_cx, topic).map_err(denial)?;
    }

    let is_new = before.is_empty() && !altered.configs.is_empty();
    staged.added += usize::from(is_new);
    staged.subscriptions += usize::from(is_new && is_subscription(&resource));
    if is_subscription(&resource)
        && !ClientMetricsConfig::parse(&altered.configs).is_ok_and(|config| config.has_valid_interval())
    {
        return Err(invalid_request(
            "Invalid value for configuration interval.ms: interval must be between 100 and 3600000".to_string(),
        ));
    }
    propose(cx, &altered.records, validate_only)
}

/// Proposes `records` unless there are none or `validate_only` is set.
fn propose(
    cx: &mut Context<'_>,
    records: &[MetadataRecord],
    validate_only: bool,
) -> Result<Option<ProposalId>, Rejection> {
    if validate_only || records.is_empty() {
        return Ok(None);
    }
    Ok(Some(cx.metadata.propose(records)?))
}

/// Validation rules for group and client metrics configs.
struct ResourceRules<'a> {
    config: &'a BrokerConfig,
    resource: &'a ConfigResource,
}

impl ConfigRules for ResourceRules<'_> {
    fn list_default(&self, key: &str) -> Option<&str> {
        match self.resource {
            ConfigResource::Group(_) => group_list_default(key),
            ConfigResource::ClientMetrics(_) => client_metrics_list_default(key),
        }
    }

    fn check(&self, configs: &BTreeMap<String, String>) -> Result<(), InvalidConfig> {
        let checked = match self.resource {
            ConfigResource::Group(_) => check_group(self.config, configs),
            ConfigResource::ClientMetrics(_) => ClientMetricsConfig::parse(configs).map(|_| ()),
        };
        checked.map_err(|error| error.client_message(configs).into())
    }
}

/// Validation rules for topic configs.
struct TopicRules<'a>(&'a BrokerConfig);

impl ConfigRules for TopicRules<'_> {
    fn list_default(&self, key: &str) -> Option<&str> {
        let row = TOPIC_KEYS.iter().find(|row| row.name == key)?;
        matches!(row.kind, Kind::List(_)).then_some(row.default.unwrap_or(""))
    }

    fn check(&self, configs: &BTreeMap<String, String>) -> Result<(), InvalidConfig> {
        self.0.topic_defaults.with_overrides(configs).map(|_| ()).map_err(|error| error.client_message(configs).into())
    }
}

/// Validation rules for dynamic broker configs. `other` holds the level (cluster-wide or per-broker) that is not being
/// altered.
struct BrokerRules<'a> {
    config: &'a BrokerConfig,
    other: BTreeMap<String, String>,
    is_per_broker: bool,
}

impl ConfigRules for BrokerRules<'_> {
    fn list_default(&self, key: &str) -> Option<&str> {
        broker_list_default(key)
    }

    fn check(&self, configs: &BTreeMap<String, String>) -> Result<(), InvalidConfig> {
        let mut changed = self.config.clone();
        let (cluster, per_broker) = if self.is_per_broker { (&self.other, configs) } else { (configs, &self.other) };
        let rejected = changed.set_dynamic(cluster, per_broker);
        match rejected.into_iter().find(|error| configs.contains_key(&error.key)) {
            Some(error) => Err(error.client_message(configs).into()),
            None => Ok(()),
        }
    }
}

fn changed_keys<'a>(change: &ConfigChange<'a>) -> Vec<&'a str> {
    match change {
        ConfigChange::Incremental(operations) => operations.iter().map(|(key, _)| *key).collect(),
        ConfigChange::Replacement(all) => all.iter().map(|(key, _)| *key).collect(),
    }
}

fn invalid_config(message: String) -> Rejection {
    Rejection { code: ErrorCode::INVALID_CONFIG, message }
}

/// Fails with `INVALID_REQUEST` if `keys`, the keys with null values, is not empty.
pub(super) fn reject_null_values<'a>(keys: impl Iterator<Item = &'a str>) -> Result<(), Rejection> {
    let keys: Vec<&str> = keys.collect();
    if keys.is_empty() {
        Ok(())
    } else {
        Err(invalid_request(format!("Null value not supported for : {}", keys.join(", "))))
    }
}
