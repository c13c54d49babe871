//! Admin workload: creates, writes to, expands, reconfigures and deletes topics, and sends DeleteRecords.

use std::collections::BTreeMap;
use std::time::Duration;

use corelog_base::types::Durability;
use corelog_client::admin::{self, ApiError, ConfigChange, NewTopic, Resource};
use corelog_client::call::{Call, CallError, CallId};
use corelog_client::connection::Response;
use corelog_wire::api::describe_configs::{BROKER_RESOURCE, TOPIC_RESOURCE};
use corelog_wire::api::incremental_alter_configs::SET_OPERATION;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::NewRecord;

use super::super::history::TopicRules;
use super::super::values;
use super::WorkloadContext;

/// Maximum number of topics that the workload owns.
const TOPICS_MAX: usize = 4;

/// Length of a config value that exceeds a journal block.
const LONG_SETTING: usize = 4_397;

/// Dynamic broker configs, with valid and invalid values. Any accepted value must leave a broker that works and can
/// restart.
const BROKER_CONFIGS: [(&str, &[&str]); 8] = [
    ("compression.type", &["producer", "lz4"]),
    ("log.cleaner.backoff.ms", &["0", "5000"]),
    ("log.cleaner.io.buffer.size", &["1", "65536", "1073741824"]),
    ("log.flush.interval.messages", &["1", "9223372036854775807"]),
    ("log.index.interval.bytes", &["0", "1024", "100000"]),
    ("log.index.size.max.bytes", &["100", "10485760"]),
    ("log.segment.bytes", &["14", "16384", "1073741824"]),
    ("message.max.bytes", &["16384", "1000000000"]),
];

/// A request in flight.
#[derive(Clone, Debug)]
enum Operation {
    Create(String, i32),
    Delete(String),
    CreatePartitions(String, i32),
    ConfigureTopic,
    /// Alters the cluster-wide default.
    ConfigureBroker,
    DeleteRecords(i32, i64),
    /// Holds the topics that must be listed.
    ListTopics(Vec<String>),
}

/// Sends random admin requests.
pub struct Admin {
    /// Used in topic names and as the sender id.
    number: u32,
    /// Name and partition count of the DeleteRecords target.
    trimmed: Option<(String, i32)>,
    interval: Duration,
    next_at: Option<Duration>,
    calls: BTreeMap<CallId, Operation>,
    /// Names and partition counts of the owned topics.
    topics: Vec<(String, i32)>,
    created: u32,
}

impl Admin {
    /// Creates a workload with a unique `number` and a mean `interval` between requests.
    pub fn new(number: u32, interval: Duration, trimmed: Option<(String, i32)>) -> Self {
        let next_at = Some(interval);
        Self { number, trimmed, interval, next_at, calls: BTreeMap::new(), topics: Vec::new(), created: 0 }
    }

    pub(super) fn next_at(&self) -> Option<Duration> {
        self.next_at
    }

    pub(super) fn finish(&mut self) {
        self.next_at = None;
    }

    pub(super) fn pending_work(&self) -> Option<String> {
        self.calls.values().next().map(|operation| format!("no response to {operation:?}"))
    }

    pub(super) fn step(&mut self, cx: &mut WorkloadContext<'_>) {
        super::producer::take_deliveries(cx);
        let ids: Vec<CallId> = self.calls.keys().copied().collect();
        for id in ids {
            if let Some(result) = cx.client.take_response(id) {
                let operation = self.calls.remove(&id).expect("listed");
                self.handle_response(operation, result, cx);
            }
        }
        if self.next_at.is_some_and(|at| at <= cx.now) {
            self.send_random_request(cx);
            let delay_max_us = 2 * self.interval.as_micros() as usize;
            self.next_at = Some(cx.now + Duration::from_micros(1 + cx.random.below(delay_max_us) as u64));
        }
    }

    fn send_random_request(&mut self, cx: &mut WorkloadContext<'_>) {
        let topic_index = self.topics.len().checked_sub(1).map(|last| cx.random.below(last + 1));
        match (cx.random.below(9), topic_index) {
            (0 | 1, _) if self.topics.len() < TOPICS_MAX => {
                self.created += 1;
                self.create(format!("own-{}-{}", self.number, self.created), cx);
            }
            (2, Some(index)) => {
                let (name, _) = self.topics.swap_remove(index);
                cx.history.begin_delete(&name);
                self.send(Operation::Delete(name.clone()), admin::delete_topics(vec![name]), cx);
            }
            (3, Some(index)) => {
                let (name, partitions) = &mut self.topics[index];
                *partitions += 1;
                let name = name.clone();
                let partitions = *partitions;
                cx.history.begin_extend(&name, partitions);
                let call = admin::create_partitions(vec![(name.clone(), partitions)], false);
                self.send(Operation::CreatePartitions(name, partitions), call, cx);
            }
            (4, Some(index)) => {
                let name = self.topics[index].0.clone();
                let bytes = 16_384 << cx.random.below(4);
                let change = ConfigChange {
                    name: "segment.bytes".into(),
                    operation: SET_OPERATION,
                    value: Some(format!("{bytes}")),
                };
                let resource = Resource { kind: TOPIC_RESOURCE, name };
                self.send(Operation::ConfigureTopic, admin::alter_configs(vec![(resource, vec![change])], false), cx);
            }
            (5, _) => self.delete_records(cx),
            (7, _) => {
                let (name, values) = cx.random.one_of(&BROKER_CONFIGS);
                let value = Some((*cx.random.one_of(values)).to_owned());
                let change = ConfigChange { name: (*name).to_owned(), operation: SET_OPERATION, value };
                let resource = Resource { kind: BROKER_RESOURCE, name: String::new() };
                self.send(Operation::ConfigureBroker, admin::alter_configs(vec![(resource, vec![change])], false), cx);
            }
            (6, _) => self.send(
                Operation::ListTopics(self.topics.iter().map(|(name, _)| name.clone()).collect()),
                admin::describe_topics(None),
                cx,
            ),
            (_, Some(index)) => {
                let topic = self.topics[index].0.clone();
                self.write(&topic, cx);
            }
            _ => {}
        }
    }

    fn create(&mut self, name: String, cx: &mut WorkloadContext<'_>) {
        // A long value forces the metadata journal to roll to a new file.
        let long = if cx.random.chance(70) { format!("{:0LONG_SETTING$}:0", 0) } else { String::new() };
        let partitions = 1 + cx.random.below(3) as i32;
        let configs = [("segment.bytes", "16384"), ("leader.replication.throttled.replicas", &long)];
        let configs = configs.map(|(key, value)| (key.to_owned(), value.to_owned())).to_vec();
        let topic = NewTopic { name: name.clone(), partitions: Some(partitions), configs, ..NewTopic::default() };
        cx.history.begin_create(&name);
        self.send(Operation::Create(name, partitions), admin::create_topics(vec![topic], false), cx);
    }

    fn send(&mut self, operation: Operation, call: Call, cx: &mut WorkloadContext<'_>) {
        let id = cx.client.call(cx.now, call);
        self.calls.insert(id, operation);
    }

    fn delete_records(&mut self, cx: &mut WorkloadContext<'_>) {
        let Some((topic, partitions)) = &self.trimmed else { return };
        let partition = cx.random.below(*partitions as usize) as i32;
        // Usually advance the log start offset only slightly.
        let log_start = cx.history.known_log_start(topic, partition);
        let visible = cx.history.visible(topic, partition);
        let first = if cx.random.chance(80) { log_start } else { 0 };
        let left = (visible - first).max(0) as usize;
        let offset = first + cx.random.below(if first > 0 { left / 8 } else { left } + 1) as i64;
        cx.history.begin_delete_records(topic, partition, offset);
        let call = admin::delete_records(topic, partition, offset);
        self.send(Operation::DeleteRecords(partition, offset), call, cx);
    }

    /// Returns whether the DeleteRecords target is below the `fsync` durability level.
    fn may_lose_trimmed_records(&self, cx: &WorkloadContext<'_>) -> bool {
        let Some((name, _)) = &self.trimmed else { return false };
        cx.history.topics().any(|(rules, _)| rules.name == *name && rules.level != Durability::Fsync)
    }

    fn write(&self, topic: &str, cx: &mut WorkloadContext<'_>) {
        let mut value = Vec::new();
        for _ in 0..1 + cx.random.below(4) {
            let number = cx.history.next_record();
            values::write_value(number, &mut value);
            let record = NewRecord { timestamp: cx.wall_ms, value: Some(&value), ..NewRecord::default() };
            if cx.client.produce(cx.now, topic, None, &record, number.into()).is_ok() {
                cx.history.sent(self.number, 0, true, cx.wall_ms);
            }
        }
    }

    fn handle_response(
        &mut self,
        operation: Operation,
        result: Result<Response, CallError>,
        cx: &mut WorkloadContext<'_>,
    ) {
        let response = match result {
            Ok(response) => response,
            // The outcome is unknown, so stop using the topic.
            Err(_) => {
                match &operation {
                    Operation::Create(name, _) => cx.history.abandon_create(name),
                    Operation::CreatePartitions(name, _) => {
                        cx.history.begin_delete(name);
                        self.topics.retain(|(topic, _)| topic != name);
                    }
                    _ => {}
                }
                return;
            }
        };
        let outcome = match &operation {
            Operation::Create(..) => {
                admin::decode_create_topics(&response).map(|all| rejection(all.into_iter().map(|one| one.result)))
            }
            Operation::Delete(_) => {
                admin::decode_delete_topics(&response).map(|all| rejection(all.into_iter().map(|one| one.result)))
            }
            Operation::CreatePartitions(..) => {
                admin::decode_create_partitions(&response).map(|all| rejection(all.into_iter().map(|one| one.result)))
            }
            Operation::ConfigureTopic | Operation::ConfigureBroker => {
                admin::decode_alter_configs(&response).map(|all| rejection(all.into_iter().map(|(_, result)| result)))
            }
            Operation::DeleteRecords(partition, offset) => {
                admin::decode_delete_records(&response).map(|result| match result {
                    Ok(low) => {
                        let topic = self.trimmed.as_ref().map_or("", |(topic, _)| topic);
                        if low < *offset {
                            cx.history.fail(format!(
                                "{topic}-{partition}: low watermark {low} is below the requested {offset}"
                            ));
                        }
                        cx.history.observe_offsets(topic, *partition, low, 0);
                        None
                    }
                    Err(error) => Some(ApiError { error, message: None }),
                })
            }
            Operation::ListTopics(expected) => admin::decode_describe_topics(&response).map(|topics| {
                let exists = |name: &String| topics.iter().any(|topic| topic.name == *name);
                let lost = expected.iter().find(|name| !exists(name) && !cx.history.may_be_deleted(name));
                lost.map(|name| ApiError { error: ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, message: Some(name.clone()) })
            }),
        };
        match (outcome, operation) {
            (Ok(None), Operation::Create(name, partitions)) => {
                let rules = TopicRules {
                    name: name.clone(),
                    level: Durability::Fsync,
                    is_compacted: false,
                    has_retention: false,
                };
                cx.history.create(rules, partitions);
                self.write(&name, cx);
                self.topics.push((name, partitions));
            }
            (Ok(None), Operation::CreatePartitions(name, partitions)) => cx.history.extend(&name, partitions),
            (Ok(None), Operation::Delete(name)) => {
                cx.history.deleted(&name);
                // Recreate the topic while its old files still exist. Skip this if records are in flight, because they
                // could end up in either topic.
                if self.next_at.is_some() && cx.client.is_drained() {
                    self.create(name, cx);
                }
            }
            (Ok(None), _) => {}
            // The metadata log was full; the request had no effect.
            (Ok(Some(rejection)), operation) if rejection.error == ErrorCode::THROTTLING_QUOTA_EXCEEDED => {
                match operation {
                    Operation::Create(name, _) => cx.history.abandon_create(&name),
                    Operation::CreatePartitions(name, partitions) => {
                        let extended = self.topics.iter_mut().find(|topic| *topic == &(name.clone(), partitions));
                        extended.into_iter().for_each(|topic| topic.1 -= 1);
                    }
                    _ => {}
                }
            }
            // The disk is slow, or the partition moves to another shard. The history allows either outcome.
            (Ok(Some(rejection)), Operation::DeleteRecords(..))
                if [ErrorCode::REQUEST_TIMED_OUT, ErrorCode::NOT_LEADER_OR_FOLLOWER].contains(&rejection.error) => {}
            // A crash has taken the log end below the offset since the request was built.
            (Ok(Some(rejection)), Operation::DeleteRecords(..))
                if rejection.error == ErrorCode::OFFSET_OUT_OF_RANGE && self.may_lose_trimmed_records(cx) => {}
            // The value conflicts with other settings.
            (Ok(Some(rejection)), Operation::ConfigureBroker)
                if [ErrorCode::INVALID_CONFIG, ErrorCode::INVALID_REQUEST].contains(&rejection.error) => {}
            (Ok(Some(rejection)), operation) => cx.history.fail(format!("{operation:?} was rejected: {rejection}")),
            (Err(error), operation) => cx.history.fail(format!("malformed response to {operation:?}: {error}")),
        }
    }
}

/// Returns the first error.
fn rejection(results: impl Iterator<Item = Result<(), ApiError>>) -> Option<ApiError> {
    results.filter_map(Result::err).next()
}
