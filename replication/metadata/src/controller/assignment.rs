//! Replica assignment helpers for CreateTopics, CreatePartitions and AlterPartitionReassignments.

use alloc::format;
use alloc::vec::Vec;
use core::ops::Range;

use corelog_wire::error_code::ErrorCode;

use super::Rejection;
use crate::ids::{BrokerId, PartitionIndex, TopicId};
use crate::placement::Placement;
use crate::{BrokerList, MetadataImage, PartitionAssignment, limits};

/// Returns an INVALID_REPLICA_ASSIGNMENT error in Kafka's words.
pub(super) fn invalid_assignment(problem: &str) -> Rejection {
    let message = format!("The manual partition assignment {problem}.");
    Rejection::new(ErrorCode::INVALID_REPLICA_ASSIGNMENT, message)
}

/// Validates the manual assignment of one partition.
pub(super) fn check_replicas(image: &MetadataImage, broker_ids: &[i32]) -> Result<BrokerList, Rejection> {
    let reject = |problem: &str| Err(invalid_assignment(problem));
    if broker_ids.is_empty() {
        return reject("includes an empty replica list");
    }
    if broker_ids.len() > limits::REPLICAS_PER_PARTITION_MAX {
        return reject(&format!("includes more than {} replicas", limits::REPLICAS_PER_PARTITION_MAX));
    }
    let mut replicas = BrokerList::new();
    for id in broker_ids.iter().copied().map(BrokerId) {
        if replicas.contains(&id) {
            return reject(&format!("includes the broker {id} more than once"));
        }
        if !image.brokers().contains_key(&id) {
            return reject(&format!("includes broker {id}, but no such broker is registered"));
        }
        if image.is_cordoned(id) {
            return reject(&format!("includes broker {id}, but all its log directories are cordoned"));
        }
        replicas.push(id);
    }
    Ok(replicas)
}

/// Like [`check_replicas`], for a new partition, which needs a broker that can lead it.
pub(super) fn check_new_replicas(image: &MetadataImage, broker_ids: &[i32]) -> Result<BrokerList, Rejection> {
    let replicas = check_replicas(image, broker_ids)?;
    if !replicas.iter().any(|id| image.is_unfenced(*id)) {
        return Err(invalid_assignment("includes only fenced brokers"));
    }
    Ok(replicas)
}

/// Checks that a manually assigned partition has the topic's replication factor.
pub(super) fn check_replica_count(count: usize, factor: usize) -> Result<(), Rejection> {
    if count != factor {
        let problem = format!(
            "includes a partition with {count} replica(s), but this is not consistent with previous partitions, which \
             have {factor} replica(s)"
        );
        return Err(invalid_assignment(&problem));
    }
    Ok(())
}

/// Chooses `factor` replicas for each of `partitions`.
pub(super) fn place(
    placement: &Placement,
    topic_id: TopicId,
    partitions: Range<usize>,
    factor: usize,
) -> Result<Vec<BrokerList>, Rejection> {
    let brokers = placement.capacity();
    let reason = if brokers == 0 {
        "all brokers are currently fenced or cordoned".into()
    } else if factor > brokers {
        format!("only {brokers} broker(s) are registered and not cordoned")
    } else if factor > limits::REPLICAS_PER_PARTITION_MAX {
        format!("the maximum is {}", limits::REPLICAS_PER_PARTITION_MAX)
    } else {
        return Ok(partitions.map(|partition| placement.place(topic_id, partition, factor)).collect());
    };
    let message =
        format!("Unable to replicate the partition: replication factor of {factor} cannot be reached, {reason}.");
    Err(Rejection::new(ErrorCode::INVALID_REPLICATION_FACTOR, message))
}

/// Checks the cluster-wide partition limit.
pub(super) fn check_partition_limit(existing: usize, additional: usize, max: usize) -> Result<(), Rejection> {
    if existing.saturating_add(additional) > max {
        let message = format!("Too many partitions: the cluster has {existing} and the limit is {max}.");
        return Err(Rejection::new(ErrorCode::POLICY_VIOLATION, message));
    }
    Ok(())
}

/// Creates partitions numbered from `first`, each led by its first replica.
pub(super) fn new_partitions(first: i32, replicas: Vec<BrokerList>) -> Vec<PartitionAssignment> {
    let assign = |(index, replicas): (i32, BrokerList)| PartitionAssignment::new(PartitionIndex(index), &replicas);
    (first..).zip(replicas).map(assign).collect()
}
