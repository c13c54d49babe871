//! Applies the records of Kafka's metadata log.

use std::collections::BTreeMap;
use std::sync::Arc;

use corelog_metadata::{MetadataImage, MetadataRecord, encoding};
use corelog_wire::acl::AclBinding;

use super::records::{PartitionChange, Record};
use crate::cluster::{Partition, Position, Topic, Voter, encode_settings};
use crate::{Cluster, Error};

/// The state after the records so far.
#[derive(Default)]
pub(super) struct Replay {
    pub(super) has_footer: bool,
    /// The records of an open metadata transaction (KIP-868). They are dropped unless it ends.
    transaction: Option<Vec<Record>>,
    voters: Vec<Voter>,
    /// The name and the partitions of each topic, by id. A snapshot has the partitions in any order.
    topics: BTreeMap<[u8; 16], (String, BTreeMap<i32, Partition>)>,
    /// By topic name.
    topic_configs: BTreeMap<String, BTreeMap<String, String>>,
    features: BTreeMap<String, i16>,
    next_producer_id: i64,
    acls: BTreeMap<[u8; 16], AclBinding>,
    is_migrating_from_zookeeper: bool,
    /// Has only the [`Record::Setting`]s.
    settings: MetadataImage,
}

impl Replay {
    /// Returns the problem if the record does not fit the state.
    pub(super) fn apply(&mut self, record: Record) -> Result<(), String> {
        match (record, &mut self.transaction) {
            (Record::Ignored, _) => {}
            (Record::SnapshotFooter, _) => self.has_footer = true,
            (Record::Voters(voters), _) => self.voters = voters,
            (Record::BeginTransaction, transaction) => *transaction = Some(Vec::new()),
            (Record::AbortTransaction, transaction) => *transaction = None,
            (Record::EndTransaction, transaction) => {
                return transaction.take().into_iter().flatten().try_for_each(|record| self.apply(record));
            }
            (record, Some(transaction)) => transaction.push(record),

            (Record::Topic { name, id }, None) => {
                self.topics.insert(id, (name, BTreeMap::new()));
            }
            (Record::RemoveTopic(id), None) => {
                let (name, _) = self.topics.remove(&id).ok_or("an unknown topic is removed")?;
                self.topic_configs.remove(&name);
            }
            (Record::TopicConfig { topic, key, value }, None) => {
                let configs = self.topic_configs.entry(topic).or_default();
                match value {
                    Some(value) => configs.insert(key, value),
                    None => configs.remove(&key),
                };
            }
            (Record::Partition { topic_id, index, state }, None) => {
                self.topics.get_mut(&topic_id).ok_or("a partition has an unknown topic")?.1.insert(index, state);
            }
            (Record::PartitionChange { topic_id, index, change }, None) => {
                let partition = self.topics.get_mut(&topic_id).and_then(|(_, partitions)| partitions.get_mut(&index));
                apply_change(partition.ok_or("an unknown partition is changed")?, change);
            }
            (Record::ClearElr(topic), None) => self.clear_elr(&topic),
            (Record::FeatureLevel(name, 0), None) => {
                self.features.remove(&name);
            }
            (Record::FeatureLevel(name, level), None) => {
                self.features.insert(name, level);
            }
            (Record::NextProducerId(id), None) => self.next_producer_id = id,
            (Record::Acl(id, binding), None) => {
                self.acls.insert(id, binding);
            }
            (Record::RemoveAcl(id), None) => {
                self.acls.remove(&id);
            }
            (Record::IsMigratingFromZooKeeper(is_migrating), None) => self.is_migrating_from_zookeeper = is_migrating,
            (Record::Setting(record), None) => return self.apply_setting(record),
        }
        Ok(())
    }

    fn clear_elr(&mut self, topic: &str) {
        let topics = self.topics.values_mut().filter(|(name, _)| topic.is_empty() || name == topic);
        for partition in topics.flat_map(|(_, partitions)| partitions.values_mut()) {
            partition.elr.clear();
            partition.last_known_elr.clear();
        }
    }

    fn apply_setting(&mut self, record: MetadataRecord) -> Result<(), String> {
        let records = [record];
        encoding::encode(&records).map_err(|error| error.to_string())?;
        self.settings.apply(self.settings.offset().next(), 0, &records).map(drop).map_err(|error| error.to_string())
    }

    /// Returns the metadata at the end of the log, which is `position`.
    pub(super) fn finish(mut self, position: Position) -> Result<Cluster, Error> {
        if self.is_migrating_from_zookeeper {
            return Err(Error::blocked("the migration from ZooKeeper is not finalized"));
        }
        for binding in std::mem::take(&mut self.acls).into_values() {
            let applied = self.apply_setting(MetadataRecord::Acl(Arc::new(binding)));
            applied.map_err(|problem| Error::blocked(format!("Corelog cannot represent an ACL: {problem}")))?;
        }

        let mut topics = Vec::new();
        for (id, (name, partitions)) in self.topics {
            if !partitions.keys().copied().eq(0..partitions.len() as i32) {
                return Err(Error::damaged("the metadata log", format_args!("topic {name} lacks a partition")));
            }
            let configs = self.topic_configs.remove(&name).unwrap_or_default();
            let is_tiered =
                configs.get("remote.storage.enable").is_some_and(|it| it.trim().eq_ignore_ascii_case("true"));
            topics.push(Topic { name, id, configs, partitions: partitions.into_values().collect(), is_tiered });
        }

        Ok(Cluster {
            position,
            voters: self.voters,
            topics,
            next_producer_id: self.next_producer_id,
            kafka_features: self.features,
            settings: encode_settings(&self.settings),
        })
    }
}

/// The record carries no epochs. Each one that names a leader, even the same or none, starts a leader epoch.
fn apply_change(partition: &mut Partition, change: PartitionChange) {
    partition.leader_epoch = partition.leader_epoch.saturating_add(change.has_leader.into());
    partition.partition_epoch = partition.partition_epoch.saturating_add(1);

    for (list, new) in [
        (&mut partition.isr, change.isr),
        (&mut partition.replicas, change.replicas),
        (&mut partition.removing, change.removing),
        (&mut partition.adding, change.adding),
        (&mut partition.elr, change.elr),
        (&mut partition.last_known_elr, change.last_known_elr),
    ] {
        if let Some(new) = new {
            *list = new;
        }
    }
}
