//! CreateTopics validation and placement (KIP-4, KIP-464).
//!
//! Topics succeed or fail independently, except for the per-request partition limit. Checks run in Kafka's order:
//! duplicates, name, existence, configs, then partitions and replicas.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use corelog_wire::error_code::ErrorCode;

use super::assignment::{check_new_replicas, check_partition_limit, check_replica_count, new_partitions, place};
use super::{InvalidConfig, Rejection};
use crate::ids::TopicId;
use crate::placement::Placement;
use crate::{ApplyError, BrokerList, MetadataImage, MetadataRecord, encoding, limits, topic_name};

/// Reserved name of Kafka's metadata log.
const METADATA_TOPIC: &str = "__cluster_metadata";

/// Sentinel that selects the broker default.
const USE_DEFAULT: i32 = -1;

/// One topic of a CreateTopics request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewTopic<'a> {
    /// The topic name.
    pub name: &'a str,
    /// Partitions, or -1 for the default. Must be -1 with `assignments`.
    pub num_partitions: i32,
    /// Replicas of each partition, or -1 for the default. Must be -1 with `assignments`.
    pub replication_factor: i16,
    /// The manual replica assignment, or empty for automatic placement.
    pub assignments: Vec<NewAssignment>,
    /// Config overrides.
    pub configs: Vec<(&'a str, Option<&'a str>)>,
}

/// The manual replica assignment of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewAssignment {
    /// The partition.
    pub partition_index: i32,
    /// The brokers, the preferred leader first.
    pub broker_ids: Vec<i32>,
}

/// Broker defaults and limits for new topics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TopicDefaults {
    /// Kafka's `num.partitions`; above 0.
    pub num_partitions: i32,
    /// Kafka's `default.replication.factor`; above 0.
    pub replication_factor: i16,
    /// The cluster-wide partition limit.
    pub partitions_max: usize,
}

/// The CreateTopics result for one topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicResult {
    /// The topic name.
    pub name: String,
    /// The validated topic, or the error.
    pub outcome: Result<CreatedTopic, Rejection>,
}

/// A topic that passed validation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreatedTopic {
    /// The generated topic id.
    pub topic_id: TopicId,
    /// The partition count.
    pub num_partitions: i32,
    /// The replica count of each partition.
    pub replication_factor: i16,
    /// The records to propose as one log entry. Empty if `validate_only` is set.
    pub records: Vec<MetadataRecord>,
}

/// Validates a new topic's config overrides. The error's message is sent to the client.
pub type CheckConfigs<'a> = &'a dyn Fn(&BTreeMap<&str, &str>) -> Result<(), InvalidConfig>;

/// Validates a CreateTopics request and returns one result per distinct name, in request order.
///
/// # Panics
/// If a default is not positive, or `random_id` keeps returning reserved or used ids.
pub fn create_topics(
    image: &MetadataImage,
    topics: &[NewTopic<'_>],
    defaults: &TopicDefaults,
    random_id: &mut dyn FnMut() -> TopicId,
    check_configs: CheckConfigs<'_>,
    validate_only: bool,
) -> Vec<TopicResult> {
    assert!(defaults.num_partitions > 0 && defaults.replication_factor > 0, "defaults must be positive");
    let mut occurrences: BTreeMap<&str, usize> = BTreeMap::new();
    for topic in topics {
        *occurrences.entry(topic.name).or_insert(0) += 1;
    }
    let too_many = requested_partitions(topics, defaults) > limits::PARTITIONS_PER_REQUEST_MAX;
    let mut request = Request {
        image,
        defaults,
        placement: Placement::new(image),
        check_configs,
        names: BTreeSet::new(),
        ids: BTreeSet::new(),
        partitions: image.partition_count(),
    };

    let mut results = Vec::with_capacity(occurrences.len());
    for topic in topics {
        let outcome = match occurrences.remove(topic.name) {
            // The first occurrence of the name has produced the result.
            None => continue,
            Some(1) if too_many => {
                Err(Rejection::new(ErrorCode::POLICY_VIOLATION, "Excessively large number of partitions per request."))
            }
            Some(1) => request.create(topic, random_id, validate_only),
            Some(_) => Err(Rejection::new(ErrorCode::INVALID_REQUEST, "Duplicate topic name.")),
        };
        results.push(TopicResult { name: topic.name.to_string(), outcome });
    }
    results
}

/// Sums the requested partitions, ignoring invalid counts.
fn requested_partitions(topics: &[NewTopic<'_>], defaults: &TopicDefaults) -> usize {
    let of_topic = |topic: &NewTopic<'_>| {
        if !topic.assignments.is_empty() {
            return topic.assignments.len();
        }
        let count = if topic.num_partitions == USE_DEFAULT { defaults.num_partitions } else { topic.num_partitions };
        usize::try_from(count).unwrap_or(0)
    };
    topics.iter().fold(0, |sum: usize, topic| sum.saturating_add(of_topic(topic)))
}

/// Validation state of one request.
struct Request<'a> {
    image: &'a MetadataImage,
    defaults: &'a TopicDefaults,
    placement: Placement,
    check_configs: CheckConfigs<'a>,
    /// Collision keys of the topics accepted so far.
    names: BTreeSet<String>,
    ids: BTreeSet<TopicId>,
    /// Total partitions, including the topics accepted so far.
    partitions: usize,
}

impl Request<'_> {
    fn create(
        &mut self,
        topic: &NewTopic<'_>,
        random_id: &mut dyn FnMut() -> TopicId,
        validate_only: bool,
    ) -> Result<CreatedTopic, Rejection> {
        self.check_name(topic.name)?;
        // The last value of a duplicate key wins.
        let configs = topic.configs.iter().copied().collect();
        self.check_configs(&configs)?;
        let topic_id = self.generate_topic_id(random_id);
        let replicas =
            if topic.assignments.is_empty() { self.place(topic, topic_id)? } else { self.validate_assignments(topic)? };
        let partitions = replicas.len();
        check_partition_limit(self.partitions, partitions, self.defaults.partitions_max)?;

        let num_partitions = i32::try_from(partitions).expect("bounded by the request limit");
        let replication_factor = i16::try_from(replicas[0].len()).expect("bounded by the replica limit");
        let records = records(topic.name, topic_id, replicas, &configs);

        // Rejects a topic that does not fit into a log entry.
        encoding::encode(&records)?;

        self.partitions += partitions;
        self.ids.insert(topic_id);
        self.names.extend(topic_name::collision_key(topic.name));
        let records = if validate_only { Vec::new() } else { records };
        Ok(CreatedTopic { topic_id, num_partitions, replication_factor, records })
    }

    fn check_name(&self, name: &str) -> Result<(), Rejection> {
        if name == METADATA_TOPIC {
            return Err(Rejection::new(
                ErrorCode::INVALID_REQUEST,
                format!("Creation of internal topic {name} is prohibited."),
            ));
        }
        topic_name::validate(name)?;
        if self.image.topic_by_name(name).is_some() {
            return Err(Rejection::from(&ApplyError::TopicExists(name.to_string())));
        }
        let collision =
            |other: &str| Rejection::from(&ApplyError::TopicNameCollision(name.to_string(), other.to_string()));
        if let Some(other) = self.image.colliding_topic(name) {
            return Err(collision(other));
        }
        match topic_name::collision_key(name) {
            Some(key) if self.names.contains(&key) => Err(collision(&key)),
            _ => Ok(()),
        }
    }

    fn check_configs<'c>(&self, configs: &BTreeMap<&'c str, Option<&'c str>>) -> Result<(), Rejection> {
        let rejected = |message| Rejection::new(ErrorCode::INVALID_CONFIG, message);
        let mut non_null = BTreeMap::new();
        for (key, value) in configs {
            let Some(value) = value else {
                return Err(rejected(format!("Null value not supported for topic configs: {key}")));
            };
            non_null.insert(*key, *value);
        }
        (self.check_configs)(&non_null).map_err(|error| rejected(error.to_string()))
    }

    fn generate_topic_id(&self, random_id: &mut dyn FnMut() -> TopicId) -> TopicId {
        for _ in 0..limits::TOPIC_ID_ATTEMPTS_MAX {
            let id = random_id();
            if !is_reserved(id) && self.image.topic_by_id(id).is_none() && !self.ids.contains(&id) {
                return id;
            }
        }
        panic!("the source of topic ids is not random");
    }

    fn place(&self, topic: &NewTopic<'_>, topic_id: TopicId) -> Result<Vec<BrokerList>, Rejection> {
        let factor = match topic.replication_factor {
            -1 => self.defaults.replication_factor,
            factor => factor,
        };
        let factor = match usize::try_from(factor) {
            Ok(factor @ 1..) => factor,
            _ => {
                let message = "Replication factor must be larger than 0 (-1 selects the default).";
                return Err(Rejection::new(ErrorCode::INVALID_REPLICATION_FACTOR, message));
            }
        };
        let count = match topic.num_partitions {
            USE_DEFAULT => self.defaults.num_partitions,
            count => count,
        };
        let count = match usize::try_from(count) {
            Ok(count @ 1..) => count,
            _ => {
                let message = "Number of partitions has an invalid non-positive value (-1 selects the default).";
                return Err(Rejection::new(ErrorCode::INVALID_PARTITIONS, message));
            }
        };
        place(&self.placement, topic_id, 0..count, factor)
    }

    fn validate_assignments(&self, topic: &NewTopic<'_>) -> Result<Vec<BrokerList>, Rejection> {
        if topic.replication_factor != -1 || topic.num_partitions != USE_DEFAULT {
            let message = "A manual partition assignment requires replication factor and numPartitions set to -1.";
            return Err(Rejection::new(ErrorCode::INVALID_REQUEST, message));
        }

        let reject = |message: String| Rejection::new(ErrorCode::INVALID_REPLICA_ASSIGNMENT, message);
        let mut by_index = BTreeMap::new();
        for NewAssignment { partition_index, broker_ids } in &topic.assignments {
            let replicas = check_new_replicas(self.image, broker_ids)?;
            if by_index.insert(*partition_index, replicas).is_some() {
                return Err(reject(format!(
                    "Found multiple manual partition assignments for partition {partition_index}"
                )));
            }
        }

        if !by_index.keys().copied().eq(0..topic.assignments.len() as i32) {
            return Err(reject("partitions must form a consecutive 0-based integer sequence".to_string()));
        }
        for replicas in by_index.values() {
            check_replica_count(replicas.len(), by_index[&0].len())?;
        }
        Ok(by_index.into_values().collect())
    }
}

/// Kafka reserves ids 0 and 1, and avoids ids that start with a dash because they look like command-line options.
fn is_reserved(id: TopicId) -> bool {
    u128::from_be_bytes(id.0) <= 1 || id.to_string().starts_with('-')
}

fn records(
    name: &str,
    topic_id: TopicId,
    replicas: Vec<BrokerList>,
    configs: &BTreeMap<&str, Option<&str>>,
) -> Vec<MetadataRecord> {
    let mut records = Vec::with_capacity(1 + configs.len());
    let partitions = new_partitions(0, replicas);
    records.push(MetadataRecord::Topic { name: name.to_string(), topic_id, partitions });
    for (key, value) in configs {
        records.push(MetadataRecord::TopicConfig {
            topic_id,
            key: key.to_string(),
            value: value.map(ToString::to_string),
        });
    }
    records
}
