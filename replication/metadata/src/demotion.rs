//! Demotion: a broker that runs, but is far slower than its peers or cannot reach one of them, leads no partition and is in no ISR
//! that can do without it.
//!
//! A demoted broker stays registered and keeps replicating. The demotion is a [`Fact`], and takes effect
//! through ordinary leader transfers and ISR changes.
//!
//! Invariant: a demotion shrinks no ISR below `min.insync.replicas`, and leaves no partition without a leader. Only a follower that
//! does not reach its leader is removed from an ISR of [`ISR_MIN`].

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use crate::ids::{BrokerId, PartitionEpoch};
use crate::{BrokerList, Fact, IsrChange, LeaderTransfer, MetadataImage, MetadataRecord, limits};

/// The smallest ISR that slowness leaves, whatever `min.insync.replicas` allows.
pub const ISR_MIN: usize = 2;

impl MetadataImage {
    /// Iterates over the registered brokers that are demoted, each with the reason.
    pub fn demotions(&self) -> impl Iterator<Item = (BrokerId, &str)> {
        self.brokers.keys().filter_map(|id| Some((*id, self.facts.demotions.get(id)?.as_str())))
    }

    /// Returns the demoted brokers.
    #[must_use]
    pub fn demoted_brokers(&self) -> BrokerList {
        self.demotions().map(|(id, _)| id).collect()
    }
}

/// Returns the record that demotes a broker for `reason`, or that ends its demotion.
#[must_use]
pub fn set_demotion(broker_id: BrokerId, reason: Option<String>) -> MetadataRecord {
    MetadataRecord::Fact(Fact::Demotion(broker_id, reason))
}

/// Returns the records that take leaderships and ISR memberships from the `demoted` brokers, as many as fit into one entry.
///
/// Each of the `broken_links` is a broker, and another one that it does not reach. The `excluded` brokers get no leadership.
#[must_use]
pub fn evacuate(
    image: &MetadataImage,
    demoted: &[BrokerId],
    broken_links: &[(BrokerId, BrokerId)],
    excluded: &[BrokerId],
) -> Vec<MetadataRecord> {
    if demoted.is_empty() {
        return Vec::new();
    }

    let mut transfers: BTreeMap<BrokerId, Vec<LeaderTransfer>> = BTreeMap::new();
    let mut changes: BTreeMap<BrokerId, Vec<IsrChange>> = BTreeMap::new();
    let mut count = 0;
    let partitions = image.topics().flat_map(|topic| topic.partitions().iter().map(move |it| (topic, it)));
    for (topic, partition) in partitions {
        if count >= limits::PARTITION_CHANGES_PER_ENTRY_MAX {
            break;
        }
        let Some(mut leader) = partition.leader else { continue };
        let mut partition_epoch = partition.partition_epoch;

        let is_successor =
            |id: &&BrokerId| partition.isr.contains(id) && !demoted.contains(id) && !excluded.contains(id);
        if demoted.contains(&leader)
            && let Some(&successor) = partition.replicas.iter().find(is_successor)
        {
            let leader_epoch = partition.leader_epoch;
            let transfer = LeaderTransfer { topic_id: topic.id(), partition: partition.index, leader_epoch, successor };
            transfers.entry(leader).or_default().push(transfer);
            count += 1;

            // The ISR change applies to the result of the transfer.
            leader = successor;
            partition_epoch = PartitionEpoch(partition_epoch.0.saturating_add(1));
        }

        // A follower that is cut off stores nothing, so it goes first, and waiting for it would protect no record.
        let is_cut_off = |id: BrokerId| broken_links.contains(&(id, leader));
        let mut removable: BrokerList =
            partition.isr.iter().copied().filter(|id| demoted.contains(id) && *id != leader).collect();
        removable.sort_by_key(|id| !is_cut_off(*id));

        let min_isr = image.min_isr(topic, partition);
        let mut remove = Vec::new();
        for id in removable {
            let members_min = if is_cut_off(id) { min_isr } else { min_isr.max(ISR_MIN) };
            if partition.isr.len() - remove.len() > members_min {
                remove.push(id);
            }
        }
        if !remove.is_empty() {
            let topic_id = topic.id();
            let change = IsrChange { topic_id, partition: partition.index, partition_epoch, add: Vec::new(), remove };
            changes.entry(leader).or_default().push(change);
            count += 1;
        }
    }

    let transfers =
        transfers.into_iter().map(|(leader, transfers)| MetadataRecord::TransferLeaders { leader, transfers });
    transfers.chain(changes.into_iter().map(|(leader, changes)| MetadataRecord::AlterIsr { leader, changes })).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::PartitionIndex;
    use crate::testing::{Cluster, TOPIC};

    /// Returns the leader and the ISR of each partition after demoting `demoted`. Broker 5 does not reach broker 4.
    fn after_demoting(assignments: &[&[i32]], min_isr: u32, demoted: &[i32]) -> Vec<(i32, Vec<i32>)> {
        let mut cluster = Cluster::new(5);
        cluster.apply(&[MetadataRecord::DefaultMinIsr(min_isr)]);
        cluster.create("t", assignments);

        let demoted: Vec<BrokerId> = demoted.iter().copied().map(BrokerId).collect();
        let links = [(BrokerId(5), BrokerId(4))];
        cluster.apply(&evacuate(&cluster.image, &demoted, &links, &[]));
        assert_eq!(evacuate(&cluster.image, &demoted, &links, &[]), [], "one entry completes the change");

        let state = |index| {
            let partition = cluster.image.partition(TOPIC, PartitionIndex(index)).unwrap();
            (partition.leader.unwrap().0, partition.isr.iter().map(|id| id.0).collect())
        };
        (0..assignments.len() as i32).map(state).collect()
    }

    #[test]
    fn leaderships_and_isr_memberships_are_taken() {
        let after = after_demoting(&[&[1, 2, 3], &[3, 1, 2], &[2, 3, 4]], 1, &[1]);
        assert_eq!(after, [(2, [2, 3].into()), (3, [3, 2].into()), (2, [2, 3, 4].into())]);
    }

    #[test]
    fn follower_that_does_not_reach_its_leader_leaves_an_isr_of_two() {
        let after = after_demoting(&[&[5, 4], &[4, 5], &[3, 5]], 1, &[5]);
        assert_eq!(after, [(4, [4].into()), (4, [4].into()), (3, [3, 5].into())]);
        assert_eq!(after_demoting(&[&[4, 5]], 2, &[5]), [(4, [4, 5].into())]);
        assert_eq!(after_demoting(&[&[4, 1, 5]], 1, &[1, 5]), [(4, [4, 1].into())]);
    }

    #[test]
    fn isr_keeps_two_members_and_the_minimum() {
        assert_eq!(after_demoting(&[&[1, 2]], 1, &[1]), [(2, [1, 2].into())]);
        assert_eq!(after_demoting(&[&[1]], 1, &[1]), [(1, [1].into())]);
        assert_eq!(after_demoting(&[&[1, 2, 3]], 3, &[1]), [(2, [1, 2, 3].into())]);
        assert_eq!(after_demoting(&[&[1, 2, 3]], 1, &[1, 2]), [(3, [2, 3].into())]);
    }
}
