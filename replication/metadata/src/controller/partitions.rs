//! Validation of ElectLeaders (KIP-460) and AlterPartitionReassignments (KIP-455).
//!
//! Error messages are repeated for each partition, so they include at most the start of a topic name.

use alloc::format;

use corelog_wire::error_code::ErrorCode;

use super::Rejection;
use super::assignment::{check_replicas, invalid_assignment};
use crate::ids::{PartitionIndex, TopicId};
use crate::{MetadataImage, MetadataRecord, PartitionAssignment, limits};

/// Checks that an election would change the leader of a partition, and returns the entry for
/// [`MetadataRecord::ElectLeaders`].
///
/// # Errors
/// UNKNOWN_TOPIC_OR_PARTITION, ELECTION_NOT_NEEDED, PREFERRED_LEADER_NOT_AVAILABLE or ELIGIBLE_LEADERS_NOT_AVAILABLE.
pub fn elect_leader(
    image: &MetadataImage,
    topic: &str,
    index: i32,
    is_unclean: bool,
) -> Result<(TopicId, PartitionIndex), Rejection> {
    let unknown = |message| Rejection::new(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, message);
    let found = image.topic_by_name(topic).ok_or_else(|| unknown(format!("No such topic as {topic:.64}")))?;
    let Some(partition) = found.partition(PartitionIndex(index)) else {
        return Err(unknown(format!("No such partition as {topic:.64}-{index}")));
    };

    let preferred = partition.replicas[0];
    let choices = partition.unclean_choices();
    let is_needed = if is_unclean { !choices.is_empty() } else { partition.leader != Some(preferred) };
    if !is_needed {
        Err(Rejection::new(ErrorCode::ELECTION_NOT_NEEDED, "Leader election not needed for topic partition."))
    } else if !is_unclean && !partition.isr.contains(&preferred) {
        Err(Rejection::new(ErrorCode::PREFERRED_LEADER_NOT_AVAILABLE, "The preferred leader was not available."))
    } else if is_unclean && !image.available_replicas(found.id(), partition).iter().any(|id| choices.contains(id)) {
        Err(Rejection::new(ErrorCode::ELIGIBLE_LEADERS_NOT_AVAILABLE, "No replica of the partition is available."))
    } else {
        Ok((found.id(), partition.index))
    }
}

/// Returns the record that moves a partition to `target`, or that cancels its reassignment if `target` is `None`.
/// Returns `None` if the partition already has the target assignment.
///
/// # Errors
/// UNKNOWN_TOPIC_OR_PARTITION, NO_REASSIGNMENT_IN_PROGRESS, INVALID_REPLICA_ASSIGNMENT, or INVALID_REPLICATION_FACTOR
/// if the factor would change without `allow_factor_change`.
pub fn reassign(
    image: &MetadataImage,
    topic: &str,
    index: i32,
    target: Option<&[i32]>,
    allow_factor_change: bool,
) -> Result<Option<MetadataRecord>, Rejection> {
    let (topic_id, partition) = find(image, topic, index)?;
    let record = |target| MetadataRecord::Reassign { topic_id, partition: partition.index, target };
    let Some(target) = target else {
        if !partition.is_reassigning() {
            return Err(Rejection::new(
                ErrorCode::NO_REASSIGNMENT_IN_PROGRESS,
                "No partition reassignment is in progress.",
            ));
        }
        if !partition.can_cancel_reassignment() {
            return Err(invalid_assignment("cannot be reverted without an unclean leader election"));
        }
        return Ok(Some(record(None)));
    };

    let target = check_replicas(image, target)?;
    let factor = partition.target().count();
    if !allow_factor_change && target.len() != factor {
        let message = format!("The replication factor is changed from {factor} to {}", target.len());
        return Err(Rejection::new(ErrorCode::INVALID_REPLICATION_FACTOR, message));
    }

    let added = target.iter().filter(|id| !partition.replicas.contains(id)).count();
    if partition.replicas.len() + added > limits::REPLICAS_WHILE_REASSIGNING_MAX {
        return Err(invalid_assignment("adds too many replicas to the reassignment in progress"));
    }

    if partition.target().eq(target.iter().copied()) {
        return Ok(None);
    }
    Ok(Some(record(Some(target.into_vec()))))
}

fn find<'a>(
    image: &'a MetadataImage,
    topic: &str,
    index: i32,
) -> Result<(TopicId, &'a PartitionAssignment), Rejection> {
    let unknown = |message| Rejection::new(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, message);
    let topic = image.topic_by_name(topic).ok_or_else(|| unknown("Unable to find a topic with this name.".into()))?;
    let Some(partition) = topic.partition(PartitionIndex(index)) else {
        return Err(unknown(format!("Unable to find partition {index}.")));
    };
    Ok((topic.id(), partition))
}
