//! Metadata replay: applies log entries to the image, rolls back invalid ones and computes deltas.

use alloc::borrow::ToOwned;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::borrow::Borrow;
use core::num::TryFromIntError;

use super::delta::{MetadataChange, MetadataDelta};
use super::image::{BrokerImage, MetadataImage, check_broker, check_key, check_quota};
use super::record::{MetadataRecord, PartitionAssignment};
use super::resource::{ConfigResource, QuotaEntity, QuotaLimit};
use super::topic::TopicImage;
use crate::ids::{BrokerId, MetadataOffset, PartitionIndex, ProducerId, TopicId};

/// The reason an entry was rejected. The image is unchanged except for its offset and term.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum ApplyError {
    #[error("Topic '{0}' already exists.")]
    TopicExists(String),
    #[error("Topic '{0}' collides with existing topic: {1}")]
    TopicNameCollision(String, String),
    #[error("Topic ID {0} already exists.")]
    TopicIdExists(TopicId),
    #[error("This server does not host this topic ID: {0}")]
    UnknownTopicId(TopicId),
    #[error("Partition {1} is not the next partition of topic ID {0}.")]
    UnexpectedPartitionIndex(TopicId, PartitionIndex),
    #[error("Broker ID {0} is not registered.")]
    UnknownBroker(BrokerId),
    #[error("A newer incarnation of broker {0} is registered.")]
    StaleIncarnation(BrokerId),
    #[error("The producer ID block is empty or does not start at the next free ID.")]
    ProducerIdConflict,
    #[error("Epoch overflow in partition {1} of topic ID {0}.")]
    EpochExhausted(TopicId, PartitionIndex),
    #[error("Malformed metadata: {0}")]
    Malformed(&'static str),
}

impl From<TryFromIntError> for ApplyError {
    fn from(_: TryFromIntError) -> Self {
        Self::Malformed("a number is out of range")
    }
}

/// The previous value of everything an entry modifies, saved on first modification. Used for rollback and for the
/// delta.
#[derive(Default)]
struct UndoLog {
    topics: BTreeMap<TopicId, Option<Arc<TopicImage>>>,
    broker_configs: BTreeMap<String, Option<String>>,
    per_broker_configs: BTreeMap<(BrokerId, String), Option<String>>,
    brokers: BTreeMap<BrokerId, Option<BrokerImage>>,
    features: BTreeMap<String, Option<i16>>,
    resource_configs: BTreeMap<ConfigResource, BTreeMap<String, String>>,
    quotas: BTreeMap<QuotaEntity, BTreeMap<String, QuotaLimit>>,
    next_producer_id: Option<ProducerId>,
}

impl MetadataImage {
    /// Applies the entry at `offset`. The cost is proportional to the change, except for
    /// [`MetadataRecord::RaiseLeaderEpochs`], which scans all partitions.
    ///
    /// # Errors
    /// An invalid record rejects the whole entry. The image still advances to `offset`, and replay can continue.
    ///
    /// # Panics
    /// If `offset` is not the next offset or `term` decreases.
    pub fn apply(
        &mut self,
        offset: MetadataOffset,
        term: u64,
        records: &[MetadataRecord],
    ) -> Result<MetadataDelta, ApplyError> {
        assert_eq!(offset, self.offset.next(), "gap in the metadata log");
        assert!(term >= self.term, "term decreased");
        self.offset = offset;
        self.term = term;

        let mut undo = UndoLog::default();
        for record in records {
            if let Err(error) = self.apply_record(record, &mut undo) {
                self.roll_back(undo);
                return Err(error);
            }
        }
        Ok(MetadataDelta { offset, changes: self.changes_since(undo) })
    }

    fn apply_record(&mut self, record: &MetadataRecord, undo: &mut UndoLog) -> Result<(), ApplyError> {
        match record {
            MetadataRecord::Topic { name, topic_id, partitions } => {
                self.create_topic(name, *topic_id, partitions, undo)
            }
            MetadataRecord::AddPartitions { topic_id, partitions } => {
                self.topic_mut(*topic_id, undo)?.add_partitions(partitions)?;
                self.add_to_partition_count(partitions.len());
                Ok(())
            }
            MetadataRecord::RemoveTopic { topic_id } => self.delete_topic(*topic_id, undo),
            MetadataRecord::TopicConfig { topic_id, key, value } => {
                check_key(key)?;
                let topic = self.topic_mut(*topic_id, undo)?;
                set_or_remove(&mut topic.configs, key.as_str(), value.clone());
                Ok(())
            }
            MetadataRecord::BrokerConfig { key, value } => {
                check_key(key)?;
                let old = set_or_remove(&mut self.broker_configs, key.as_str(), value.clone());
                undo.broker_configs.entry(key.clone()).or_insert(old);
                Ok(())
            }
            MetadataRecord::PerBrokerConfig { broker_id, key, value } => {
                check_key(key)?;
                let config_key = (*broker_id, key.clone());
                let old = set_or_remove(&mut self.per_broker_configs, &config_key, value.clone());
                undo.per_broker_configs.entry(config_key).or_insert(old);
                Ok(())
            }
            MetadataRecord::ProducerIdBlock { broker_id, first_producer_id, next_producer_id } => {
                self.allocate_producer_ids(*broker_id, *first_producer_id, *next_producer_id, undo)
            }
            MetadataRecord::RegisterBroker { broker_id, incarnation, endpoints, directory_id } => {
                let broker = BrokerImage {
                    id: *broker_id,
                    incarnation: *incarnation,
                    endpoints: endpoints.clone(),
                    directory_id: *directory_id,
                };
                self.register_broker(broker, undo)
            }
            MetadataRecord::RaiseLeaderEpochs { broker_id } => self.raise_leader_epochs(*broker_id, undo),
            MetadataRecord::FeatureLevel { name, level } => {
                check_key(name)?;
                if *level < 0 {
                    return Err(ApplyError::Malformed("a feature level is negative"));
                }
                let old = set_or_remove(&mut self.features, name.as_str(), (*level != 0).then_some(*level));
                undo.features.entry(name.clone()).or_insert(old);
                Ok(())
            }
            MetadataRecord::ResourceConfig { resource, key, value } => {
                check_key(resource.name())?;
                check_key(key)?;
                let old = set_nested(&mut self.resource_configs, resource, key, value.clone());
                undo.resource_configs.entry(resource.clone()).or_insert(old);
                Ok(())
            }
            MetadataRecord::ClientQuota { entity, key, value } => {
                check_key(key)?;
                check_quota(entity, *value)?;
                let old = set_nested(&mut self.quotas, entity, key, *value);
                undo.quotas.entry(entity.clone()).or_insert(old);
                Ok(())
            }
        }
    }

    fn create_topic(
        &mut self,
        name: &str,
        id: TopicId,
        partitions: &[PartitionAssignment],
        undo: &mut UndoLog,
    ) -> Result<(), ApplyError> {
        if self.names.contains_key(name) {
            return Err(ApplyError::TopicExists(name.to_string()));
        }
        // The controller checks this too, but concurrent proposals can still collide.
        if let Some(other) = self.colliding_topic(name) {
            return Err(ApplyError::TopicNameCollision(name.to_string(), other.to_string()));
        }
        // Reusing an id deleted in the same entry would hide the deletion from the delta.
        if self.topics.contains_key(&id) || undo.topics.contains_key(&id) {
            return Err(ApplyError::TopicIdExists(id));
        }
        let topic = TopicImage::new(name, id, partitions.to_vec(), BTreeMap::new())?;
        undo.topics.entry(id).or_insert(None);
        self.insert_topic(Arc::new(topic));
        Ok(())
    }

    fn delete_topic(&mut self, id: TopicId, undo: &mut UndoLog) -> Result<(), ApplyError> {
        let topic = self.remove_topic(id).ok_or(ApplyError::UnknownTopicId(id))?;
        undo.topics.entry(id).or_insert(Some(topic));
        Ok(())
    }

    fn allocate_producer_ids(
        &mut self,
        owner: BrokerId,
        first: ProducerId,
        next: ProducerId,
        undo: &mut UndoLog,
    ) -> Result<(), ApplyError> {
        if !self.brokers.contains_key(&owner) {
            return Err(ApplyError::UnknownBroker(owner));
        }
        if first != self.next_producer_id || next <= first {
            return Err(ApplyError::ProducerIdConflict);
        }
        undo.next_producer_id.get_or_insert(self.next_producer_id);
        self.next_producer_id = next;
        Ok(())
    }

    fn register_broker(&mut self, broker: BrokerImage, undo: &mut UndoLog) -> Result<(), ApplyError> {
        let id = broker.id;
        check_broker(&broker)?;
        let known = self.brokers.get(&id);
        if known.is_some_and(|known| known.incarnation > broker.incarnation) {
            return Err(ApplyError::StaleIncarnation(id));
        }
        let old = self.brokers.insert(id, broker);
        undo.brokers.entry(id).or_insert(old);
        Ok(())
    }

    fn raise_leader_epochs(&mut self, leader: BrokerId, undo: &mut UndoLog) -> Result<(), ApplyError> {
        let leads = |topic: &TopicImage| topic.partitions.iter().any(|partition| partition.leader == leader);
        let led: Vec<TopicId> = self.topics.values().filter(|topic| leads(topic)).map(|topic| topic.id).collect();
        for id in led {
            let topic = self.topic_mut(id, undo)?;
            for partition in Arc::make_mut(&mut topic.partitions) {
                if partition.leader != leader {
                    continue;
                }
                let exhausted = ApplyError::EpochExhausted(id, partition.index);
                let (Some(leader_epoch), Some(partition_epoch)) =
                    (partition.leader_epoch.next(), partition.partition_epoch.next())
                else {
                    return Err(exhausted);
                };
                partition.leader_epoch = leader_epoch;
                partition.partition_epoch = partition_epoch;
            }
        }
        Ok(())
    }

    /// Saves the topic in the undo log and returns it for modification.
    fn topic_mut(&mut self, id: TopicId, undo: &mut UndoLog) -> Result<&mut TopicImage, ApplyError> {
        let topic = self.topics.get_mut(&id).ok_or(ApplyError::UnknownTopicId(id))?;
        undo.topics.entry(id).or_insert_with(|| Some(Arc::clone(topic)));
        Ok(Arc::make_mut(topic))
    }

    fn roll_back(&mut self, undo: UndoLog) {
        // Remove all modified topics before restoring any, because a name may have been reused.
        for id in undo.topics.keys() {
            self.remove_topic(*id);
        }
        for topic in undo.topics.into_values().flatten() {
            self.insert_topic(topic);
        }
        for (key, old) in undo.broker_configs {
            set_or_remove(&mut self.broker_configs, key.as_str(), old);
        }
        for (config_key, old) in undo.per_broker_configs {
            set_or_remove(&mut self.per_broker_configs, &config_key, old);
        }
        for (id, old) in undo.brokers {
            match old {
                Some(broker) => self.brokers.insert(id, broker),
                None => self.brokers.remove(&id),
            };
        }
        for (name, old) in undo.features {
            set_or_remove(&mut self.features, name.as_str(), old);
        }
        for (resource, old) in undo.resource_configs {
            set_or_remove(&mut self.resource_configs, &resource, (!old.is_empty()).then_some(old));
        }
        for (entity, old) in undo.quotas {
            set_or_remove(&mut self.quotas, &entity, (!old.is_empty()).then_some(old));
        }
        if let Some(old) = undo.next_producer_id {
            self.next_producer_id = old;
        }
    }

    fn changes_since(&self, undo: UndoLog) -> Vec<MetadataChange> {
        let mut deletions = Vec::new();
        let mut changes = Vec::new();
        for (id, old) in undo.topics {
            match (old, self.topics.get(&id)) {
                (None, None) => {}
                (None, Some(new)) => changes.push(MetadataChange::TopicCreated(Arc::clone(new))),
                (Some(old), None) => deletions.push(MetadataChange::TopicDeleted(old)),
                (Some(old), Some(new)) => push_topic_changes(&old, new, &mut changes),
            }
        }
        for (key, old) in undo.broker_configs {
            let value = self.broker_configs.get(&key).cloned();
            if value != old {
                changes.push(MetadataChange::BrokerConfigChanged { key, value });
            }
        }
        for ((broker_id, key), old) in undo.per_broker_configs {
            let config_key = (broker_id, key);
            let value = self.per_broker_configs.get(&config_key).cloned();
            if value != old {
                changes.push(MetadataChange::PerBrokerConfigChanged { broker_id, key: config_key.1, value });
            }
        }
        for (id, old) in undo.brokers {
            let new = self.brokers.get(&id).expect("broker is registered");
            if old.as_ref() != Some(new) {
                changes.push(MetadataChange::BrokerRegistered(new.clone()));
            }
        }
        for (name, old) in undo.features {
            let level = self.features.get(&name).copied();
            if level != old {
                changes.push(MetadataChange::FeatureLevelChanged { name, level: level.unwrap_or(0) });
            }
        }
        for (resource, old) in undo.resource_configs {
            let configs = self.resource_configs.get(&resource).cloned().unwrap_or_default();
            if configs != old {
                changes.push(MetadataChange::ResourceConfigChanged { resource, configs });
            }
        }
        for (entity, old) in undo.quotas {
            let limits = self.quotas.get(&entity).cloned().unwrap_or_default();
            if limits != old {
                changes.push(MetadataChange::ClientQuotaChanged { entity, limits });
            }
        }
        if undo.next_producer_id.is_some() {
            changes.push(MetadataChange::NextProducerIdRaised(self.next_producer_id));
        }
        deletions.append(&mut changes);
        deletions
    }
}

/// Appends the differences between two versions of a topic.
fn push_topic_changes(old: &Arc<TopicImage>, new: &Arc<TopicImage>, changes: &mut Vec<MetadataChange>) {
    let keys: BTreeSet<&String> = old.configs.keys().chain(new.configs.keys()).collect();
    let keys: Vec<String> =
        keys.into_iter().filter(|key| old.configs.get(*key) != new.configs.get(*key)).cloned().collect();
    if !keys.is_empty() {
        changes.push(MetadataChange::TopicConfigChanged { topic: Arc::clone(new), keys });
    }
    if new.partitions.len() > old.partitions.len() {
        let first = new.partitions[old.partitions.len()].index;
        changes.push(MetadataChange::PartitionsAdded { topic: Arc::clone(new), first });
    }
    if !Arc::ptr_eq(&old.partitions, &new.partitions) {
        let pairs = old.partitions.iter().zip(new.partitions.iter());
        let partitions: Vec<PartitionIndex> = pairs
            .filter(|(old, new)| old.leader_epoch != new.leader_epoch)
            .map(|(_, partition)| partition.index)
            .collect();
        if !partitions.is_empty() {
            changes.push(MetadataChange::LeaderEpochsRaised { topic: Arc::clone(new), partitions });
        }
    }
}

/// Sets or removes a value in a nested map and returns the previous inner map. Drops the inner map if it becomes empty.
fn set_nested<K: Ord + Clone, V: Clone>(
    map: &mut BTreeMap<K, BTreeMap<String, V>>,
    outer_key: &K,
    key: &str,
    value: Option<V>,
) -> BTreeMap<String, V> {
    let values = map.entry(outer_key.clone()).or_default();
    let old = values.clone();
    set_or_remove(values, key, value);
    if values.is_empty() {
        map.remove(outer_key);
    }
    old
}

fn set_or_remove<K: Ord + Borrow<Q>, Q: Ord + ToOwned<Owned = K> + ?Sized, V>(
    map: &mut BTreeMap<K, V>,
    key: &Q,
    value: Option<V>,
) -> Option<V> {
    match value {
        Some(value) => map.insert(key.to_owned(), value),
        None => map.remove(key),
    }
}
