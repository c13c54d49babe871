//! The replicas that brokers report as offline because of a failed log directory.
//!
//! A broker publishes them as [facts](MetadataImage::fact) when it registers. They only inform clients: elections ignore them.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::ids::{BrokerId, PartitionIndex, TopicId};
use crate::{BrokerImage, MetadataImage, MetadataRecord};

/// With a number appended, the key of a fact.
const FACT_PREFIX: &str = "#offline.replicas.";
/// These limits keep a value within a string, and all of them within the entry of the registration.
const REPLICAS_PER_FACT: usize = 500;
const FACTS_MAX: usize = 20;

/// Returns the beginning of a fact's value, which makes it obsolete with the next registration.
fn registration_tag(broker: &BrokerImage) -> String {
    format!("{:032x}/{}", u128::from_be_bytes(broker.directory_id.0), broker.incarnation.0)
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
        let texts: Vec<_> = replicas.iter().map(|((id, index), identity)| format!("{id}:{index}:{identity}")).collect();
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
                if self.partition(topic_id, index).is_some_and(|partition| partition.has_replica(*id, identity)) {
                    offline.insert((topic_id, index, *id));
                }
            }
        }
        offline
    }
}
