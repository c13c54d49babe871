//! The active controller's periodic tasks. Each returns the records of one log entry, or none if there is nothing to do.

use alloc::vec;
use alloc::vec::Vec;

use crate::ids::{BrokerId, PartitionIndex, TopicId};
use crate::placement::Placement;
use crate::{MetadataImage, MetadataRecord, PartitionAssignment, TopicImage, limits};

const UNCLEAN_ELECTION: &str = "unclean.leader.election.enable";

/// Makes `configured`, the active controller's static `min.insync.replicas`, the cluster default if there is none.
#[must_use]
pub fn default_min_isr(image: &MetadataImage, configured: u32) -> Vec<MetadataRecord> {
    if image.default_min_isr().is_some() {
        return Vec::new();
    }
    vec![MetadataRecord::DefaultMinIsr(configured)]
}

/// Moves leadership to preferred replicas that are in sync (`auto.leader.rebalance.enable`), except to `excluded`
/// brokers.
#[must_use]
pub fn balance_leaders(image: &MetadataImage, excluded: &[BrokerId]) -> Vec<MetadataRecord> {
    let is_needed = |partition: &PartitionAssignment| {
        let preferred = partition.replicas[0];
        let may_lead = partition.isr.contains(&preferred) && !excluded.contains(&preferred);
        partition.leader != Some(preferred) && may_lead && !partition.is_reassigning()
    };
    elect(false, image.topics().flat_map(|topic| select(topic, is_needed)))
}

/// Elects out-of-sync replicas for offline partitions of topics that [allow](allows_unclean_election) it on the active `controller`.
#[must_use]
pub fn elect_unclean_leaders(
    image: &MetadataImage,
    controller: BrokerId,
    enabled_by_default: bool,
) -> Vec<MetadataRecord> {
    let is_due = |topic: &TopicImage, partition: &PartitionAssignment| {
        if partition.leader.is_some() || !allows_unclean_election(image, topic, controller, enabled_by_default) {
            return false;
        }

        // A candidate is about to be elected cleanly. The others can be compared once they have reported their logs.
        let available = image.available_replicas(topic.id(), partition);
        let is_awaited = |id: &BrokerId| partition.is_candidate(*id) || partition.recovery.log(*id).is_none();
        let must_wait = image.tracks_recovery() && available.iter().any(is_awaited);
        !available.is_empty() && !must_wait
    };
    elect(true, image.topics().flat_map(|topic| select(topic, move |partition| is_due(topic, partition))))
}

/// Returns the value of `unclean.leader.election.enable`.
///
/// As in Kafka, the precedence is the topic, the dynamic configs of `node`, the cluster-wide configs, and then
/// `enabled_by_default`.
#[must_use]
pub fn allows_unclean_election(
    image: &MetadataImage,
    topic: &TopicImage,
    node: BrokerId,
    enabled_by_default: bool,
) -> bool {
    let own = image.per_broker_configs().get(&(node, UNCLEAN_ELECTION.into()));
    let value = topic.configs().get(UNCLEAN_ELECTION).or(own).or(image.broker_configs().get(UNCLEAN_ELECTION));
    value.map_or(enabled_by_default, |value| value.trim().eq_ignore_ascii_case("true"))
}

/// Adds replicas to the partitions of an internal topic that have fewer than `factor`, as far as unfenced brokers are
/// available. Also spreads their preferred leaders.
#[must_use]
pub fn grow_internal_topic(image: &MetadataImage, name: &str, factor: usize) -> Vec<MetadataRecord> {
    let Some(topic) = image.topic_by_name(name) else { return Vec::new() };
    let factor = factor.min(limits::REPLICAS_PER_PARTITION_MAX);
    let placement = Placement::new(image);

    let mut records = Vec::new();
    for (index, partition) in topic.partitions().iter().enumerate() {
        let is_stable = partition.leader.is_some() && !partition.is_reassigning();
        // Replay rejects a target with an unregistered broker, and with it the whole entry.
        if !is_stable || !partition.replicas.iter().all(|id| image.brokers().contains_key(id)) {
            continue;
        }

        let mut target = partition.replicas.clone();
        placement.grow(index, &mut target, factor);
        let count = target.len();
        if count > partition.replicas.len() {
            target.sort_unstable();
            target.rotate_left(index % count);
            let target = Some(target.into_vec());
            records.push(MetadataRecord::Reassign { topic_id: topic.id(), partition: partition.index, target });
        }
    }
    records.truncate(limits::PARTITION_CHANGES_PER_ENTRY_MAX);
    records
}

fn select(
    topic: &TopicImage,
    is_selected: impl Fn(&PartitionAssignment) -> bool,
) -> impl Iterator<Item = (TopicId, PartitionIndex)> {
    topic.partitions().iter().filter(move |it| is_selected(it)).map(|partition| (topic.id(), partition.index))
}

fn elect(is_unclean: bool, partitions: impl Iterator<Item = (TopicId, PartitionIndex)>) -> Vec<MetadataRecord> {
    let partitions: Vec<_> = partitions.take(limits::PARTITION_CHANGES_PER_ENTRY_MAX).collect();
    if partitions.is_empty() {
        return Vec::new();
    }
    vec![MetadataRecord::ElectLeaders { is_unclean, partitions }]
}
