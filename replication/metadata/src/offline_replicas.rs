//! The replicas that brokers report as offline because of a failed log directory.
//!
//! A broker publishes them as a [`Fact`] when it registers. Such a replica leaves the ISR and is not
//! elected, like that of a fenced broker. It may stay in the ELR, because its records come back with the directory.

use alloc::collections::{BTreeMap, BTreeSet};

use crate::facts::{Fact, OfflineReplicas};
use crate::ids::{BrokerId, PartitionIndex, TopicId};
use crate::partition::BrokerList;
use crate::{BrokerImage, MetadataImage, PartitionAssignment, limits, v0_4};

impl BrokerImage {
    /// Returns the fact that publishes up to [`limits::OFFLINE_REPLICAS_MAX`] offline `replicas`, each with its identity.
    #[must_use]
    pub fn offline_replicas_fact(&self, replicas: &BTreeMap<(TopicId, i32), u64>) -> Fact {
        if replicas.is_empty() {
            return Fact::OfflineReplicas(self.id, None);
        }
        let registration = (self.directory_id, self.incarnation);
        let replicas = replicas.clone().into_iter().take(limits::OFFLINE_REPLICAS_MAX).collect();
        Fact::OfflineReplicas(self.id, Some(OfflineReplicas { registration, replicas }))
    }
}

impl MetadataImage {
    /// Returns the offline replicas that a broker has published with its current registration.
    fn published_replicas(&self, id: BrokerId) -> Option<&BTreeMap<(TopicId, i32), u64>> {
        let offline = self.facts.offline_replicas.get(&id)?;
        let broker = self.brokers.get(&id)?;
        (offline.registration == (broker.directory_id, broker.incarnation)).then_some(&offline.replicas)
    }

    /// Returns whether `broker` still has the replica with this identity, given by topic id and partition.
    #[must_use]
    pub fn has_replica(&self, broker: BrokerId, (topic_id, index): (TopicId, i32), identity: u64) -> bool {
        self.partition(topic_id, PartitionIndex(index)).is_some_and(|partition| partition.has_replica(broker, identity))
    }

    /// Returns the replicas of a partition that elections must pass over, because they are published as offline.
    pub(crate) fn unelectable_replicas(&self, topic_id: TopicId, partition: &PartitionAssignment) -> BrokerList {
        let is_offline = |id: &BrokerId| {
            let identity =
                self.published_replicas(*id).and_then(|replicas| replicas.get(&(topic_id, partition.index.0)));
            identity == Some(&partition.assigned_at(*id))
        };

        let offline: BrokerList = partition.replicas.iter().copied().filter(is_offline).collect();
        if !offline.is_empty() && self.nodes.values().any(|node| node.peer_version < v0_4::OFFLINE_ELECTIONS_VERSION) {
            return BrokerList::new();
        }
        offline
    }

    /// Returns the replicas that an unclean election could choose.
    #[must_use]
    pub fn available_replicas(&self, topic_id: TopicId, partition: &PartitionAssignment) -> BrokerList {
        let offline = self.unelectable_replicas(topic_id, partition);
        partition.replicas.iter().copied().filter(|id| self.is_unfenced(*id) && !offline.contains(id)).collect()
    }

    /// Returns the published replicas that have not been replaced since.
    #[must_use]
    pub fn offline_replicas(&self) -> BTreeSet<(TopicId, PartitionIndex, BrokerId)> {
        let mut offline = BTreeSet::new();
        for &id in self.facts.offline_replicas.keys() {
            for (&(topic_id, index), &identity) in self.published_replicas(id).into_iter().flatten() {
                if self.has_replica(id, (topic_id, index), identity) {
                    offline.insert((topic_id, PartitionIndex(index), id));
                }
            }
        }
        offline
    }
}
