//! The replicas that brokers report as offline because of a failed log directory.
//!
//! A broker publishes them as [facts](MetadataImage::fact) when it registers. Such a replica leaves the ISR and is not
//! elected, like that of a fenced broker. It may stay in the ELR, because its records come back with the directory.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::ids::{BrokerId, PartitionIndex, TopicId};
use crate::partition::BrokerList;
use crate::{BrokerImage, MetadataImage, MetadataRecord, PartitionAssignment};

/// With a number appended, the key of a fact.
const FACT_PREFIX: &str = "#offline.replicas.";
/// These limits keep a value within a string, and all of them within the entry of the registration.
const REPLICAS_PER_FACT: usize = 500;
const FACTS_MAX: usize = 20;
/// Older nodes ignore the facts when they derive the state of partitions, and all nodes must derive the same.
const ELECTIONS_PEER_VERSION: u16 = 3;

/// Returns the beginning of a fact's value, which makes it obsolete with the next registration.
fn registration_tag(broker: &BrokerImage) -> String {
    format!("{:032x}/{}", u128::from_be_bytes(broker.directory_id.0), broker.incarnation.0)
}

fn replica_text(topic_id: TopicId, index: i32, identity: u64) -> String {
    format!("{topic_id}:{index}:{identity}")
}

/// Parses one replica into topic id, partition and identity.
fn parse_replica(text: &str) -> Option<(TopicId, PartitionIndex, u64)> {
    let mut fields = text.split(':');
    Some((fields.next()?.parse().ok()?, PartitionIndex(fields.next()?.parse().ok()?), fields.next()?.parse().ok()?))
}

impl MetadataImage {
    /// Returns the records that publish up to 10,000 offline `replicas` of a registering broker. Each has its identity.
    #[must_use]
    pub fn offline_replica_facts(
        &self,
        broker: &BrokerImage,
        replicas: &BTreeMap<(TopicId, i32), u64>,
    ) -> Vec<MetadataRecord> {
        let texts: Vec<_> =
            replicas.iter().map(|(&(id, index), &identity)| replica_text(id, index, identity)).collect();
        let mut chunks = texts.chunks(REPLICAS_PER_FACT);

        let mut records = Vec::new();
        for number in 0..FACTS_MAX {
            let key = format!("{FACT_PREFIX}{number}");
            let value = chunks.next().map(|chunk| format!("{} {}", registration_tag(broker), chunk.join(" ")));
            if value.is_some() || self.fact(broker.id, &key).is_some() {
                records.push(MetadataRecord::PerBrokerConfig { broker_id: broker.id, key, value });
            }
        }
        records
    }

    /// Returns whether `broker` still has the replica with this identity, given by topic id and partition.
    #[must_use]
    pub fn has_replica(&self, broker: BrokerId, (topic_id, index): (TopicId, i32), identity: u64) -> bool {
        self.partition(topic_id, PartitionIndex(index)).is_some_and(|partition| partition.has_replica(broker, identity))
    }

    /// Returns the replicas of a partition that elections must pass over, because they are published as offline.
    pub(crate) fn unelectable_replicas(&self, topic_id: TopicId, partition: &PartitionAssignment) -> BrokerList {
        let is_offline = |id: &BrokerId| {
            // The first fact is present whenever any is, so a healthy broker costs one lookup.
            let mut facts = (0..FACTS_MAX).map_while(|number| self.fact(*id, &format!("{FACT_PREFIX}{number}")));
            facts.any(|value| {
                let mut words = value.split(' ');
                let replica = replica_text(topic_id, partition.index.0, partition.assigned_at(*id));
                self.brokers.get(id).map(registration_tag).as_deref() == words.next() && words.any(|it| it == replica)
            })
        };

        let offline: BrokerList = partition.replicas.iter().copied().filter(is_offline).collect();
        if !offline.is_empty() && self.nodes.values().any(|node| node.peer_version < ELECTIONS_PEER_VERSION) {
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
        for ((id, _), value) in self.per_broker_configs.iter().filter(|((_, key), _)| key.starts_with(FACT_PREFIX)) {
            let mut words = value.split(' ');
            if self.brokers.get(id).map(registration_tag).as_deref() != words.next() {
                continue;
            }
            for (topic_id, index, identity) in words.filter_map(parse_replica) {
                if self.has_replica(*id, (topic_id, index.0), identity) {
                    offline.insert((topic_id, index, *id));
                }
            }
        }
        offline
    }
}
