//! Finds the partitions that an entry may take from a running leader, which must drain them first.

use alloc::collections::BTreeSet;

use crate::ids::{BrokerId, PartitionIndex, TopicId};
use crate::{MetadataImage, MetadataRecord, PartitionAssignment};

/// Partitions by topic and index.
pub type PartitionSet = BTreeSet<(TopicId, PartitionIndex)>;

/// The effect of planned records on leaders.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct PlannedChange {
    /// The partitions whose leader may move. This errs on the side of including one.
    pub partitions: PartitionSet,
    /// Whether the leaders move to other brokers, and not only to other shards.
    pub is_transfer: bool,
}

impl PlannedChange {
    /// Returns the effect of `records`, or `None` if they move no leader, even after other changes of `image`.
    ///
    /// A fencing does not show whether it is planned: see [`Self::of_shutdown`].
    #[must_use]
    pub fn of(image: &MetadataImage, records: &[MetadataRecord]) -> Option<Self> {
        let mut change = Self { partitions: PartitionSet::new(), is_transfer: true };
        // Records without an epoch also apply to a later leader.
        let mut is_unconditional = false;
        for record in records {
            match record {
                MetadataRecord::ElectLeaders { is_unclean: false, partitions } => {
                    is_unconditional = true;
                    for &(topic_id, index) in partitions {
                        change.add_if(image, topic_id, index, |_, _| true);
                    }
                }
                MetadataRecord::Reassign { topic_id, partition, target } => {
                    is_unconditional = true;
                    change.add_if(image, *topic_id, *partition, |it, leader| match target {
                        // With a new replica, it completes only in a later ISR change.
                        Some(target) => !target.contains(&leader) && target.iter().all(|id| it.replicas.contains(id)),
                        None => it.adding.contains(&leader),
                    });
                }
                MetadataRecord::AlterIsr { changes, .. } => {
                    for isr in changes.iter().filter(|isr| !isr.add.is_empty()) {
                        change.add_if(image, isr.topic_id, isr.partition, |it, leader| {
                            it.partition_epoch == isr.partition_epoch && it.removing.contains(&leader)
                        });
                    }
                }
                MetadataRecord::TransferLeaders { transfers, .. } => {
                    for transfer in transfers {
                        change.add_if(image, transfer.topic_id, transfer.partition, |it, _| {
                            it.leader_epoch == transfer.leader_epoch
                        });
                    }
                }
                MetadataRecord::MoveToShards { broker_id, moves } => {
                    change.is_transfer = false;
                    for request in moves {
                        change.add_if(image, request.topic_id, request.partition, |it, leader| {
                            it.leader_epoch == request.leader_epoch && leader == *broker_id
                        });
                    }
                }
                MetadataRecord::UnregisterBroker { broker_id } => {
                    change.partitions.extend(Self::of_shutdown(image, &[*broker_id]).partitions);
                }
                _ => {}
            }
        }
        (is_unconditional || !change.partitions.is_empty()).then_some(change)
    }

    /// Returns the effect of a controlled shutdown. Scans all partitions.
    #[must_use]
    pub fn of_shutdown(image: &MetadataImage, brokers: &[BrokerId]) -> Self {
        let mut partitions = PartitionSet::new();
        for topic in image.topics() {
            let led = topic.partitions().iter().filter(|it| it.leader.is_some_and(|leader| brokers.contains(&leader)));
            partitions.extend(led.map(|partition| (topic.id(), partition.index)));
        }
        Self { partitions, is_transfer: true }
    }

    fn add_if(
        &mut self,
        image: &MetadataImage,
        topic_id: TopicId,
        index: PartitionIndex,
        moves_leader: impl Fn(&PartitionAssignment, BrokerId) -> bool,
    ) {
        if let Some(partition) = image.partition(topic_id, index)
            && partition.leader.is_some_and(|leader| moves_leader(partition, leader))
        {
            self.partitions.insert((topic_id, index));
        }
    }
}
