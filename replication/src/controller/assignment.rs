//! Replica assignment helpers for CreateTopics and CreatePartitions.

use alloc::format;
use alloc::vec::Vec;

use corelog_wire::error_code::ErrorCode;

use super::Rejection;
use crate::ids::{BrokerId, PartitionIndex, TopicId};
use crate::limits;
use crate::metadata::PartitionAssignment;

/// Returns an INVALID_REPLICA_ASSIGNMENT error for one partition.
fn invalid_assignment(partition: i32, problem: &str) -> Rejection {
    let message = format!("Partition {partition}: The manual partition assignment {problem}.");
    Rejection::new(ErrorCode::INVALID_REPLICA_ASSIGNMENT, message)
}

/// Validates the manual assignment of one partition. `brokers` are the registered brokers, sorted.
pub(super) fn check_replicas(
    brokers: &[BrokerId],
    partition: i32,
    broker_ids: &[i32],
) -> Result<Vec<BrokerId>, Rejection> {
    let reject = |problem: &str| Err(invalid_assignment(partition, problem));
    if broker_ids.is_empty() {
        return reject("includes an empty replica list");
    }
    if broker_ids.len() > limits::REPLICAS_PER_PARTITION_MAX {
        return reject(&format!("includes more than {} replicas", limits::REPLICAS_PER_PARTITION_MAX));
    }
    let mut replicas = Vec::with_capacity(broker_ids.len());
    for id in broker_ids.iter().copied().map(BrokerId) {
        if replicas.contains(&id) {
            return reject(&format!("includes the broker {id} more than once"));
        }
        if brokers.binary_search(&id).is_err() {
            return reject(&format!("includes broker {id}, but no such broker is registered"));
        }
        replicas.push(id);
    }
    Ok(replicas)
}

/// Checks that a manually assigned partition has the topic's replication factor.
pub(super) fn check_replica_count(partition: i32, count: usize, factor: usize) -> Result<(), Rejection> {
    if count != factor {
        let problem = format!("of {count} replica(s) is not consistent with previous partitions ({factor})");
        return Err(invalid_assignment(partition, &problem));
    }
    Ok(())
}

/// Checks that `factor` replicas can be placed on `brokers` brokers.
pub(super) fn check_replication_factor(factor: usize, brokers: usize) -> Result<(), Rejection> {
    let reason = if factor > brokers {
        format!("only {brokers} broker(s) are registered")
    } else if factor > limits::REPLICAS_PER_PARTITION_MAX {
        format!("the maximum is {}", limits::REPLICAS_PER_PARTITION_MAX)
    } else {
        return Ok(());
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

/// Derives the placement start index from the random topic id.
pub(super) fn first_broker(topic_id: TopicId) -> u64 {
    (u128::from_le_bytes(topic_id.0) >> 64) as u64
}

/// Creates partitions numbered from `first`, each led by its first replica.
pub(super) fn new_partitions(first: i32, replicas: Vec<Vec<BrokerId>>) -> Vec<PartitionAssignment> {
    let assign = |(index, replicas): (i32, Vec<BrokerId>)| PartitionAssignment::new(PartitionIndex(index), &replicas);
    (first..).zip(replicas).map(assign).collect()
}
