//! Admin workload: creates, writes to, expands, reconfigures and deletes topics, and sends DeleteRecords.

use std::collections::BTreeMap;
use std::time::Duration;

use corelog_client::admin::{self, Change, NewTopic, Refused, Resource};
use corelog_client::call::{Call, CallError, CallId};
use corelog_client::connection::Answer;
use corelog_shard::types::Durability;
use corelog_wire::api::describe_configs::{BROKER_RESOURCE, TOPIC_RESOURCE};
use corelog_wire::api::incremental_alter_configs::SET_OPERATION;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::NewRecord;

use super::super::history::TopicRules;
use super::super::values;
use super::Scene;

/// Maximum number of topics that the workload owns.
const TOPICS_MAX: usize = 4;

/// Length of a config value that exceeds a journal block.
const LONG_SETTING: usize = 4_397;

/// Dynamic broker configs, with valid and invalid values. Any accepted value must leave a broker that works and can
/// restart.
const TUNED: [(&str, &[&str]); 8] = [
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
enum Wish {
    Create(String, i32),
    Delete(String),
    Extend(String, i32),
    Configure,
    /// Alters the cluster-wide default.
    Tune,
    RemoveBelow(i32, i64),
    /// Holds the topics that must be listed.
    Look(Vec<String>),
}

/// Sends random admin requests.
pub struct Admin {
    /// Used in topic names and as the sender id.
    number: u32,
    /// Name and partition count of the DeleteRecords target.
    trimmed: Option<(String, i32)>,
    interval: Duration,
    next_at: Option<Duration>,
    calls: BTreeMap<CallId, Wish>,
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

    pub(super) fn waits_for(&self) -> Option<String> {
        self.calls.values().next().map(|wish| format!("no response to {wish:?}"))
    }

    pub(super) fn step(&mut self, scene: &mut Scene<'_>) {
        super::producer::take_deliveries(scene);
        let ids: Vec<CallId> = self.calls.keys().copied().collect();
        for id in ids {
            if let Some(result) = scene.client.take_answer(id) {
                let wish = self.calls.remove(&id).expect("listed");
                self.answered(wish, result, scene);
            }
        }
        if self.next_at.is_some_and(|at| at <= scene.now) {
            self.send_random_request(scene);
            let mean = 2 * self.interval.as_micros() as usize;
            self.next_at = Some(scene.now + Duration::from_micros(1 + scene.random.below(mean) as u64));
        }
    }

    fn send_random_request(&mut self, scene: &mut Scene<'_>) {
        let some = self.topics.len().checked_sub(1).map(|last| scene.random.below(last + 1));
        match (scene.random.below(9), some) {
            (0 | 1, _) if self.topics.len() < TOPICS_MAX => {
                self.created += 1;
                self.create(format!("own-{}-{}", self.number, self.created), scene);
            }
            (2, Some(index)) => {
                let (name, _) = self.topics.swap_remove(index);
                scene.history.doom(&name);
                self.ask(Wish::Delete(name.clone()), admin::delete_topics(vec![name]), scene);
            }
            (3, Some(index)) => {
                let (name, partitions) = &mut self.topics[index];
                *partitions += 1;
                let (name, partitions) = (name.clone(), *partitions);
                let call = admin::create_partitions(vec![(name.clone(), partitions)], false);
                self.ask(Wish::Extend(name, partitions), call, scene);
            }
            (4, Some(index)) => {
                let name = self.topics[index].0.clone();
                let bytes = 16_384 << scene.random.below(4);
                let change =
                    Change { name: "segment.bytes".into(), operation: SET_OPERATION, value: Some(format!("{bytes}")) };
                let resource = Resource { kind: TOPIC_RESOURCE, name };
                self.ask(Wish::Configure, admin::alter_configs(vec![(resource, vec![change])], false), scene);
            }
            (5, _) => self.remove_records(scene),
            (7, _) => {
                let (name, values) = scene.random.one_of(&TUNED);
                let value = Some((*scene.random.one_of(values)).to_owned());
                let change = Change { name: (*name).to_owned(), operation: SET_OPERATION, value };
                let resource = Resource { kind: BROKER_RESOURCE, name: String::new() };
                self.ask(Wish::Tune, admin::alter_configs(vec![(resource, vec![change])], false), scene);
            }
            (6, _) => self.ask(
                Wish::Look(self.topics.iter().map(|(name, _)| name.clone()).collect()),
                admin::describe_topics(None),
                scene,
            ),
            (_, Some(index)) => {
                let topic = self.topics[index].0.clone();
                self.write(&topic, scene);
            }
            _ => {}
        }
    }

    fn create(&mut self, name: String, scene: &mut Scene<'_>) {
        // A long value forces the metadata journal to roll to a new file.
        let long = if scene.random.chance(70) { format!("{:0LONG_SETTING$}:0", 0) } else { String::new() };
        let partitions = 1 + scene.random.below(3) as i32;
        let configs = [("segment.bytes", "16384"), ("leader.replication.throttled.replicas", &long)];
        let configs = configs.map(|(key, value)| (key.to_owned(), value.to_owned())).to_vec();
        let topic = NewTopic { name: name.clone(), partitions: Some(partitions), configs, ..NewTopic::default() };
        scene.history.announce(&name);
        self.ask(Wish::Create(name, partitions), admin::create_topics(vec![topic], false), scene);
    }

    fn ask(&mut self, wish: Wish, call: Call, scene: &mut Scene<'_>) {
        let id = scene.client.call(scene.now, call);
        self.calls.insert(id, wish);
    }

    fn remove_records(&mut self, scene: &mut Scene<'_>) {
        let Some((topic, partitions)) = &self.trimmed else { return };
        let partition = scene.random.below(*partitions as usize) as i32;
        // Usually advance the log start offset only slightly.
        let (begins_at, visible) = (scene.history.begins_at(topic, partition), scene.history.visible(topic, partition));
        let first = if scene.random.chance(80) { begins_at } else { 0 };
        let left = (visible - first).max(0) as usize;
        let offset = first + scene.random.below(if first > 0 { left / 8 } else { left } + 1) as i64;
        scene.history.remove_below(topic, partition, offset);
        let call = admin::delete_records(topic, partition, offset);
        self.ask(Wish::RemoveBelow(partition, offset), call, scene);
    }

    fn write(&self, topic: &str, scene: &mut Scene<'_>) {
        let mut value = Vec::new();
        for _ in 0..1 + scene.random.below(4) {
            let number = scene.history.next_record();
            values::write_value(number, &mut value);
            let record = NewRecord { timestamp: scene.wall_ms, value: Some(&value), ..NewRecord::default() };
            if scene.client.produce(scene.now, topic, None, &record, number.into()).is_ok() {
                scene.history.sent(self.number, 0, true, scene.wall_ms);
            }
        }
    }

    fn answered(&mut self, wish: Wish, result: Result<Answer, CallError>, scene: &mut Scene<'_>) {
        let answer = match result {
            Ok(answer) => answer,
            // The outcome is unknown, so stop using the topic.
            Err(_) => {
                match &wish {
                    Wish::Create(name, _) => scene.history.abandon(name),
                    Wish::Extend(name, _) => {
                        scene.history.doom(name);
                        self.topics.retain(|(topic, _)| topic != name);
                    }
                    _ => {}
                }
                return;
            }
        };
        let outcome = match &wish {
            Wish::Create(..) => {
                admin::topics_created(&answer).map(|all| refusal(all.into_iter().map(|one| one.result)))
            }
            Wish::Delete(_) => admin::topics_deleted(&answer).map(|all| refusal(all.into_iter().map(|one| one.result))),
            Wish::Extend(..) => {
                admin::partitions_created(&answer).map(|all| refusal(all.into_iter().map(|one| one.result)))
            }
            Wish::Configure | Wish::Tune => {
                admin::configs_altered(&answer).map(|all| refusal(all.into_iter().map(|(_, result)| result)))
            }
            Wish::RemoveBelow(partition, offset) => admin::records_deleted(&answer).map(|result| match result {
                Ok(low) => {
                    let topic = self.trimmed.as_ref().map_or("", |(topic, _)| topic);
                    if low < *offset {
                        scene
                            .history
                            .fail(format!("{topic}-{partition}: low watermark {low} is below the requested {offset}"));
                    }
                    scene.history.told(topic, *partition, low, 0);
                    None
                }
                Err(error) => Some(Refused { error, message: None }),
            }),
            Wish::Look(expected) => admin::topics_described(&answer).map(|topics| {
                let is_there = |name: &String| topics.iter().any(|topic| topic.name == *name);
                let lost = expected.iter().find(|name| !is_there(name) && !scene.history.is_doomed(name));
                lost.map(|name| Refused { error: ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, message: Some(name.clone()) })
            }),
        };
        match (outcome, wish) {
            (Ok(None), Wish::Create(name, partitions)) => {
                let rules =
                    TopicRules { name: name.clone(), level: Durability::Fsync, is_compacted: false, is_limited: false };
                scene.history.create(rules, partitions);
                self.write(&name, scene);
                self.topics.push((name, partitions));
            }
            (Ok(None), Wish::Extend(name, partitions)) => scene.history.extend(&name, partitions),
            (Ok(None), Wish::Delete(name)) => {
                scene.history.deleted(&name);
                // Recreate the topic while its old files still exist. Skip this if records are in flight, because they
                // could end up in either topic.
                if self.next_at.is_some() && scene.client.is_drained() {
                    self.create(name, scene);
                }
            }
            (Ok(None), _) => {}
            // The metadata log was full; the request had no effect.
            (Ok(Some(why)), wish) if why.error == ErrorCode::THROTTLING_QUOTA_EXCEEDED => match wish {
                Wish::Create(name, _) => scene.history.abandon(&name),
                Wish::Extend(name, partitions) => {
                    let extended = self.topics.iter_mut().find(|topic| *topic == &(name.clone(), partitions));
                    extended.into_iter().for_each(|topic| topic.1 -= 1);
                }
                _ => {}
            },
            // The disk is slow. The history allows either outcome.
            (Ok(Some(why)), Wish::RemoveBelow(..)) if why.error == ErrorCode::REQUEST_TIMED_OUT => {}
            // The value conflicts with other settings.
            (Ok(Some(why)), Wish::Tune)
                if [ErrorCode::INVALID_CONFIG, ErrorCode::INVALID_REQUEST].contains(&why.error) => {}
            (Ok(Some(why)), wish) => scene.history.fail(format!("{wish:?} was rejected: {why}")),
            (Err(error), wish) => scene.history.fail(format!("malformed response to {wish:?}: {error}")),
        }
    }
}

/// Returns the first error.
fn refusal(results: impl Iterator<Item = Result<(), Refused>>) -> Option<Refused> {
    results.filter_map(Result::err).next()
}
