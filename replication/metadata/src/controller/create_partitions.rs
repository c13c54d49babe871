//! CreatePartitions validation and placement (KIP-195).
//!
//! Topics succeed or fail independently. Checks run in Kafka's order: duplicate name, unknown topic, partition count,
//! assignment count, then each assignment.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use alloc::{format, vec};

use corelog_wire::error_code::ErrorCode;

use super::Rejection;
use super::assignment::{check_new_replicas, check_partition_limit, check_replica_count, new_partitions, place};
use crate::placement::Placement;
use crate::{BrokerList, MetadataImage, MetadataRecord, TopicImage, encoding, limits};

/// One topic of a CreatePartitions request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewPartitions<'a> {
    /// The topic name.
    pub name: &'a str,
    /// The new total partition count.
    pub count: i32,
    /// The replicas of each new partition, preferred leader first, or `None` for automatic placement.
    pub assignments: Option<Vec<Vec<i32>>>,
}

/// The CreatePartitions result for one topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionsResult {
    /// The topic name.
    pub name: String,
    /// The records to propose as one log entry, or the error.
    pub outcome: Result<Vec<MetadataRecord>, Rejection>,
}

/// Validates a CreatePartitions request and returns one result per distinct name, in request order. `partitions_max` is
/// the cluster-wide partition limit.
#[must_use]
pub fn create_partitions(
    image: &MetadataImage,
    topics: &[NewPartitions<'_>],
    partitions_max: usize,
) -> Vec<PartitionsResult> {
    let mut occurrences: BTreeMap<&str, usize> = BTreeMap::new();
    for topic in topics {
        *occurrences.entry(topic.name).or_insert(0) += 1;
    }

    let mut request = Request { image, placement: Placement::new(image), partitions_max, added: 0 };
    let mut results = Vec::with_capacity(occurrences.len());
    for topic in topics {
        let outcome = match occurrences.remove(topic.name) {
            // The first occurrence of the name has produced the result.
            None => continue,
            Some(1) => request.add(topic),
            Some(_) => Err(Rejection::new(ErrorCode::INVALID_REQUEST, "Duplicate topic name.")),
        };
        results.push(PartitionsResult { name: topic.name.to_string(), outcome });
    }
    results
}

/// Validation state of one request.
struct Request<'a> {
    image: &'a MetadataImage,
    placement: Placement,
    partitions_max: usize,
    /// Partitions added by earlier topics in the request.
    added: usize,
}

impl Request<'_> {
    fn add(&mut self, requested: &NewPartitions<'_>) -> Result<Vec<MetadataRecord>, Rejection> {
        let NewPartitions { name, count, .. } = requested;
        let unknown =
            || Rejection::new(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, "This server does not host this topic-partition.");
        let topic = self.image.topic_by_name(name).ok_or_else(unknown)?;
        let existing = topic.partitions().len();
        let additional = match usize::try_from(requested.count).ok().and_then(|count| count.checked_sub(existing)) {
            Some(additional @ 1..) => additional,
            Some(0) => {
                let message = format!("Topic already has {existing} partition(s).");
                return Err(Rejection::new(ErrorCode::INVALID_PARTITIONS, message));
            }
            None => {
                let message = format!(
                    "The topic {name} currently has {existing} partition(s); {count} would not be an increase."
                );
                return Err(Rejection::new(ErrorCode::INVALID_PARTITIONS, message));
            }
        };

        if let Some(assignments) = requested.assignments.as_ref().filter(|assignments| assignments.len() != additional)
        {
            let message = format!(
                "Attempted to add {additional} additional partition(s), but only {} assignment(s) were specified.",
                assignments.len()
            );
            return Err(Rejection::new(ErrorCode::INVALID_REPLICA_ASSIGNMENT, message));
        }

        self.check_bounds(existing, additional)?;
        let replicas = match &requested.assignments {
            Some(assignments) => self.validate_assignments(topic, assignments)?,
            None => place(&self.placement, topic.id(), existing..existing + additional, replication_factor(topic))?,
        };

        let first = i32::try_from(existing).expect("a topic's partitions are bounded");
        let partitions = new_partitions(first, replicas);
        let records = vec![MetadataRecord::AddPartitions { topic_id: topic.id(), partitions }];

        // Rejects a change that does not fit into a log entry.
        encoding::encode(&records)?;
        self.added += additional;
        Ok(records)
    }

    fn check_bounds(&self, existing: usize, additional: usize) -> Result<(), Rejection> {
        let reject = |message| Err(Rejection::new(ErrorCode::POLICY_VIOLATION, message));
        if self.added.saturating_add(additional) > limits::PARTITIONS_PER_REQUEST_MAX {
            let max = limits::PARTITIONS_PER_REQUEST_MAX;
            return reject(format!("Excessively large number of additional partitions per request (maximum {max})."));
        }
        if existing.saturating_add(additional) > limits::PARTITIONS_PER_TOPIC_MAX {
            return reject(format!("A topic can have at most {} partitions.", limits::PARTITIONS_PER_TOPIC_MAX));
        }
        check_partition_limit(self.image.partition_count() + self.added, additional, self.partitions_max)
    }

    fn validate_assignments(&self, topic: &TopicImage, assignments: &[Vec<i32>]) -> Result<Vec<BrokerList>, Rejection> {
        let factor = replication_factor(topic);
        let mut all = Vec::with_capacity(assignments.len());
        for broker_ids in assignments {
            let replicas = check_new_replicas(self.image, broker_ids)?;
            check_replica_count(replicas.len(), factor)?;
            all.push(replicas);
        }
        Ok(all)
    }
}

/// New partitions inherit the replica count of partition 0.
fn replication_factor(topic: &TopicImage) -> usize {
    topic.partitions()[0].target().count()
}
