//! Metadata replay: applies log entries to the image, rolls back invalid ones and computes deltas.

mod remote;
mod replicas;

use alloc::borrow::ToOwned;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::borrow::Borrow;

use corelog_wire::acl::AclBinding;
use corelog_wire::mirror::{self, MirrorState};

use crate::broker::{BrokerImage, NodeImage};
use crate::credentials::CredentialsUndo;
use crate::delta::{MetadataChange, MetadataDelta};
use crate::error::{ApplyError, check_key};
use crate::facts::Fact;
use crate::ids::{BrokerEpoch, BrokerId, DirectoryId, MetadataOffset, PartitionIndex, ProducerId, TopicId};
use crate::image::ELR_DISABLED;
use crate::image::{MIN_INSYNC_REPLICAS, MetadataImage};
use crate::partition::PartitionAssignment;
use crate::record::MetadataRecord;
use crate::remote::RemoteLog;
use crate::resource::{ConfigResource, QuotaEntity, QuotaLimit};
use crate::topic::TopicImage;

/// The previous value of everything an entry modifies, saved on first modification. Used for rollback and for the
/// delta.
#[derive(Default)]
struct UndoLog {
    topics: BTreeMap<TopicId, Option<Arc<TopicImage>>>,
    /// Partitions changed in place, of topics that are not in `topics`. Saving the topic would force a copy of it.
    partitions: BTreeMap<TopicId, BTreeMap<PartitionIndex, PartitionAssignment>>,
    broker_configs: BTreeMap<String, Option<String>>,
    per_broker_configs: BTreeMap<(BrokerId, String), Option<String>>,
    brokers: BTreeMap<BrokerId, Option<BrokerImage>>,
    unregistered: BTreeMap<BrokerId, Option<DirectoryId>>,
    nodes: BTreeMap<BrokerId, Option<NodeImage>>,
    features: BTreeMap<String, Option<i16>>,
    resource_configs: BTreeMap<ConfigResource, BTreeMap<String, String>>,
    quotas: BTreeMap<QuotaEntity, BTreeMap<String, QuotaLimit>>,
    /// Whether each ACL was present.
    acls: BTreeMap<Arc<AclBinding>, bool>,
    next_producer_id: Option<ProducerId>,
    remote_logs: BTreeMap<(TopicId, PartitionIndex), Option<Arc<RemoteLog>>>,
    /// Not part of the delta: shards look credentials up in the image.
    credentials: CredentialsUndo,
    /// Undone in reverse order.
    facts: Vec<Fact>,
}

impl UndoLog {
    /// Saves the state that `topic` had before the entry, unless it is saved already.
    fn save_topic(&mut self, topic: &Arc<TopicImage>) {
        self.topics.entry(topic.id).or_insert_with(|| {
            let mut old = Arc::clone(topic);

            // Earlier records of this entry may have changed partitions in place.
            for partition in self.partitions.remove(&topic.id).unwrap_or_default().into_values() {
                Arc::make_mut(&mut old).replace_partition(partition);
            }
            Some(old)
        });
    }
}

impl MetadataImage {
    /// Applies the entry at `offset`. The cost is proportional to the change, except that records about a broker scan
    /// all partitions. Drop a delta before applying the next entry, or the topics in it are copied when they change.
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

    /// Returns the changes that turn `old`, an earlier image of the same log, into this one.
    #[must_use]
    pub fn delta_since(&self, old: &Self) -> MetadataDelta {
        let undo = UndoLog {
            topics: old_values(&old.topics, &self.topics).collect(),
            partitions: BTreeMap::new(),
            broker_configs: old_values(&old.broker_configs, &self.broker_configs).collect(),
            per_broker_configs: old_values(&old.per_broker_configs, &self.per_broker_configs).collect(),
            brokers: old_values(&old.brokers, &self.brokers).collect(),
            unregistered: BTreeMap::new(),
            credentials: CredentialsUndo::default(),
            facts: old_values(&old.facts.demotions, &self.facts.demotions)
                .map(|(id, reason)| Fact::Demotion(id, reason))
                .collect(),
            nodes: old_values(&old.nodes, &self.nodes).collect(),
            features: old_values(&old.features, &self.features).collect(),
            resource_configs: (old_values(&old.resource_configs, &self.resource_configs))
                .map(|(resource, configs)| (resource, configs.unwrap_or_default()))
                .collect(),
            quotas: (old_values(&old.quotas, &self.quotas))
                .map(|(entity, limits)| (entity, limits.unwrap_or_default()))
                .collect(),
            acls: (old.acls.iter().chain(self.acls.iter()))
                .map(|acl| (Arc::clone(acl), old.acls.contains(acl)))
                .collect(),
            remote_logs: old_values(&old.remote_logs, &self.remote_logs).collect(),
            next_producer_id: Some(old.next_producer_id).filter(|old| *old != self.next_producer_id),
        };
        MetadataDelta { offset: self.offset, changes: self.changes_since(undo) }
    }

    /// Applies a record of a snapshot.
    pub(crate) fn restore(&mut self, record: &MetadataRecord) -> Result<(), ApplyError> {
        self.apply_record(record, &mut UndoLog::default())
    }

    fn apply_record(&mut self, record: &MetadataRecord, undo: &mut UndoLog) -> Result<(), ApplyError> {
        match record {
            MetadataRecord::Topic { name, topic_id, partitions } => {
                self.create_topic(name, *topic_id, partitions, undo)
            }
            MetadataRecord::AddPartitions { topic_id, partitions } => {
                let partitions = self.new_partitions(partitions, self.min_isr_of(*topic_id)?)?;
                self.topic_mut(*topic_id, undo)?.add_partitions(&partitions)?;
                self.add_to_partition_count(partitions.len());
                Ok(())
            }
            MetadataRecord::RemoveTopic { topic_id } => self.delete_topic(*topic_id, undo),
            MetadataRecord::TopicConfig { topic_id, key, value } => {
                self.set_topic_config(*topic_id, key, value.clone(), undo)
            }
            MetadataRecord::ReplaceTopicConfig { topic_id, key, expected, value } => {
                if self.topic_by_id(*topic_id).is_none_or(|topic| topic.configs.get(key) != expected.as_ref()) {
                    return Ok(());
                }
                self.set_topic_config(*topic_id, key, Some(value.clone()), undo)
            }
            MetadataRecord::BrokerConfig { key, value } => self.set_broker_config(key, value.clone(), undo),
            MetadataRecord::DefaultMinIsr(count) => match self.default_min_isr() {
                Some(_) => Ok(()),
                None => self.set_broker_config(MIN_INSYNC_REPLICAS, Some((*count).max(1).to_string()), undo),
            },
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
            MetadataRecord::RegisterBroker {
                broker_id,
                incarnation,
                endpoints,
                directory_id,
                rack,
                shard_count,
                previous,
            } => {
                let broker = BrokerImage {
                    id: *broker_id,
                    incarnation: *incarnation,
                    endpoints: endpoints.clone(),
                    directory_id: *directory_id,
                    rack: rack.clone(),
                    shard_count: (*shard_count).max(1),
                    epoch: BrokerEpoch(self.offset.0),
                    is_fenced: false,
                };
                self.register_broker(broker, *previous, undo)
            }
            MetadataRecord::ReplicasLost { broker_id, partitions } => self.lose_replicas(*broker_id, partitions, undo),
            MetadataRecord::ReportLogs { broker_id, epoch, reports } => {
                self.report_logs((*broker_id, *epoch), reports, undo)
            }
            MetadataRecord::FenceBrokers { brokers } => self.set_fenced(brokers, true, undo),
            MetadataRecord::UnfenceBroker { broker_id, epoch } => self.set_fenced(&[(*broker_id, *epoch)], false, undo),
            MetadataRecord::UnregisterBroker { broker_id } => self.unregister_broker(*broker_id, undo),
            MetadataRecord::RegisterNode(node) => {
                node.check()?;
                undo.nodes.entry(node.id).or_insert(self.nodes.insert(node.id, node.clone()));
                Ok(())
            }
            MetadataRecord::UnregisterNode { node_id } => {
                undo.nodes.entry(*node_id).or_insert(self.nodes.remove(node_id));
                Ok(())
            }
            MetadataRecord::AlterIsr { leader, changes } => {
                for change in changes {
                    self.update_partition(change.topic_id, change.partition, undo, |it| it.alter_isr(*leader, change))?;
                }
                Ok(())
            }
            MetadataRecord::ElectLeaders { is_unclean, partitions } => {
                self.elect_leaders(partitions, *is_unclean, undo)
            }
            MetadataRecord::TransferLeaders { leader, transfers } => {
                for transfer in transfers {
                    self.update_partition(transfer.topic_id, transfer.partition, undo, |it| {
                        it.transfer_leader(*leader, transfer)
                    })?;
                }
                Ok(())
            }
            MetadataRecord::MoveToShards { broker_id, moves } => {
                for request in moves {
                    self.update_partition(request.topic_id, request.partition, undo, |it| {
                        it.move_to_shard(*broker_id, request)
                    })?;
                }
                Ok(())
            }
            MetadataRecord::LoadShards { .. } => Err(ApplyError::Malformed("a record of a snapshot is in the log")),
            MetadataRecord::Reassign { topic_id, partition, target } => {
                self.reassign(*topic_id, *partition, target.as_deref(), undo)
            }
            MetadataRecord::ResetReplica { broker_id, topic_id, partition, assigned_at } => {
                self.update_partition(*topic_id, *partition, undo, |it| it.reset_replica(*broker_id, *assigned_at))
            }
            MetadataRecord::ReplicaRepaired { broker_id, epoch, topic_id, partition } => {
                if self.brokers.get(broker_id).is_none_or(|broker| broker.epoch != *epoch) {
                    return Ok(());
                }
                self.update_partition(*topic_id, *partition, undo, |it| it.end_repair(*broker_id))
            }
            MetadataRecord::TruncateLogs { topic_id, ends } => self.truncate_logs(*topic_id, ends, undo),
            MetadataRecord::RaiseLeaderEpochs { broker_id } => {
                self.update_partitions(undo, |it| it.leader == Some(*broker_id), |_, it| it.bump_leader_epoch())
            }
            MetadataRecord::FeatureLevel { name, level } => {
                check_key(name)?;
                if *level < 0 {
                    return Err(ApplyError::Malformed("a feature level is negative"));
                }
                let enabled_level = if *level == 0 { None } else { Some(*level) };
                let old = set_or_remove(&mut self.features, name.as_str(), enabled_level);
                undo.features.entry(name.clone()).or_insert(old);
                if name == ELR_DISABLED {
                    self.update_partitions(undo, |partition| !partition.elr.is_empty(), |_, _| {})?;
                }
                Ok(())
            }
            MetadataRecord::ResourceConfig { resource, key, value } => {
                check_key(resource.name())?;
                check_key(key)?;
                let old = set_nested(&mut self.resource_configs, resource, key, value.clone());
                undo.resource_configs.entry(resource.clone()).or_insert(old);
                Ok(())
            }
            MetadataRecord::Fact(fact) => {
                undo.facts.push(self.facts.replace(fact.clone()));
                Ok(())
            }
            MetadataRecord::Remote(record) => self.change_remote_log(record, undo),
            MetadataRecord::Credential(record) => {
                self.credentials.apply(record, &mut undo.credentials);
                Ok(())
            }
            MetadataRecord::ClientQuota { entity, key, value } => {
                check_key(key)?;
                if !entity.is_valid() || value.is_some_and(|limit| !limit.is_valid()) {
                    return Err(ApplyError::Malformed("invalid client quota entity or value"));
                }
                let old = set_nested(&mut self.quotas, entity, key, *value);
                undo.quotas.entry(entity.clone()).or_insert(old);
                Ok(())
            }
            MetadataRecord::Acl(acl) | MetadataRecord::RemoveAcl(acl) => {
                check_key(&acl.name)?;
                let was_present = self.acls.set(acl, matches!(record, MetadataRecord::Acl(_)));
                undo.acls.entry(Arc::clone(acl)).or_insert(was_present);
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

        let partitions = self.new_partitions(partitions, self.default_min_isr().unwrap_or(1))?;
        let topic = TopicImage::new(name, id, partitions, BTreeMap::new())?;
        undo.topics.entry(id).or_insert(None);
        self.insert_topic(Arc::new(topic));
        Ok(())
    }

    fn delete_topic(&mut self, id: TopicId, undo: &mut UndoLog) -> Result<(), ApplyError> {
        let topic = self.remove_topic(id).ok_or(ApplyError::UnknownTopicId(id))?;
        undo.save_topic(&topic);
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

    fn set_topic_config(
        &mut self,
        id: TopicId,
        key: &str,
        value: Option<String>,
        undo: &mut UndoLog,
    ) -> Result<(), ApplyError> {
        check_key(key)?;
        let min_isr = self.min_isr_of(id)?;
        let configs = &mut self.topic_mut(id, undo)?.configs;

        // Of concurrent changes, only one applies. Epochs are 0 as long as any node lacks this rule.
        if key == mirror::STATE_CONFIG
            && let Some(old) = configs.get(key).and_then(|text| MirrorState::parse(text))
            && let Some(new) = value.as_deref().and_then(MirrorState::parse)
            && old.epoch > 0
            && new.epoch <= old.epoch
        {
            return Err(ApplyError::StaleMirrorEpoch(old.epoch));
        }

        set_or_remove(configs, key, value);
        if key == replicas::LOST_OFFSETS_KEY {
            self.lost_offsets_changed(id, undo)?;
        }
        self.min_isr_changed(id, min_isr, undo)
    }

    fn truncate_logs(&mut self, id: TopicId, ends: &[i64], undo: &mut UndoLog) -> Result<(), ApplyError> {
        for (index, &end) in (0..).map(PartitionIndex).zip(ends) {
            if end < 0 {
                return Err(ApplyError::Malformed("an offset is negative"));
            }
            if self.remote_logs.get(&(id, index)).is_some_and(|remote| remote.end() > end) {
                return Err(ApplyError::TruncatesRemoteLog(index));
            }
            // Only the leader's records were saved.
            if self.partition(id, index).is_some_and(|it| !it.recovery.ahead.is_empty()) {
                return Err(ApplyError::TruncatesReplicaAhead(index));
            }
            self.update_partition(id, index, undo, |it| it.truncate(end))?;
        }
        Ok(())
    }

    fn set_broker_config(&mut self, key: &str, value: Option<String>, undo: &mut UndoLog) -> Result<(), ApplyError> {
        check_key(key)?;

        let mut old_min_isrs = Vec::new();
        if key == MIN_INSYNC_REPLICAS {
            old_min_isrs.extend(self.topics.values().map(|topic| (topic.id, self.configured_min_isr(topic))));
        }

        let old = set_or_remove(&mut self.broker_configs, key, value);
        undo.broker_configs.entry(key.to_string()).or_insert(old);
        for (id, old_min_isr) in old_min_isrs {
            self.min_isr_changed(id, old_min_isr, undo)?;
        }
        Ok(())
    }

    fn min_isr_of(&self, id: TopicId) -> Result<usize, ApplyError> {
        self.topics.get(&id).map(|topic| self.configured_min_isr(topic)).ok_or(ApplyError::UnknownTopicId(id))
    }

    /// Saves the topic in the undo log and returns it for modification.
    fn topic_mut(&mut self, id: TopicId, undo: &mut UndoLog) -> Result<&mut TopicImage, ApplyError> {
        let topic = self.topics.get_mut(&id).ok_or(ApplyError::UnknownTopicId(id))?;
        undo.save_topic(topic);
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
        for (id, partitions) in undo.partitions {
            let topic = Arc::make_mut(self.topics.get_mut(&id).expect("a removed topic is saved as a whole"));
            for partition in partitions.into_values() {
                topic.replace_partition(partition);
            }
        }

        for (id, old) in undo.brokers {
            set_or_remove(&mut self.brokers, &id, old);
        }
        for (id, old) in undo.unregistered {
            set_or_remove(&mut self.unregistered, &id, old);
        }
        for (id, old) in undo.nodes {
            set_or_remove(&mut self.nodes, &id, old);
        }

        for (name, old) in undo.features {
            set_or_remove(&mut self.features, name.as_str(), old);
        }
        for (resource, old) in undo.resource_configs {
            set_or_remove(&mut self.resource_configs, &resource, non_empty(old));
        }
        for (entity, old) in undo.quotas {
            set_or_remove(&mut self.quotas, &entity, non_empty(old));
        }
        for (acl, was_present) in undo.acls {
            self.acls.set(&acl, was_present);
        }
        for (key, old) in undo.remote_logs {
            set_or_remove(&mut self.remote_logs, &key, old);
        }
        for fact in undo.facts.into_iter().rev() {
            self.facts.replace(fact);
        }
        self.credentials.roll_back(undo.credentials);
        if let Some(old) = undo.next_producer_id {
            self.next_producer_id = old;
        }
    }

    /// Returns the differences between the saved values and the current ones.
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
        for (id, old) in undo.partitions {
            let topic = Arc::clone(&self.topics[&id]);
            let (partitions, previous) = old.into_iter().unzip();
            changes.push(MetadataChange::PartitionsChanged { topic, partitions, previous });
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
            match self.brokers.get(&id) {
                new if new == old.as_ref() => {}
                Some(new) => changes.push(MetadataChange::BrokerRegistered(new.clone())),
                None => changes.push(MetadataChange::BrokerUnregistered(id)),
            }
        }
        if undo.facts.iter().any(|old| matches!(old, Fact::Demotion(..)) && !self.facts.contains(old)) {
            changes.push(MetadataChange::DemotionsChanged);
        }
        if undo.nodes.iter().any(|(id, old)| self.nodes.get(id) != old.as_ref()) {
            changes.push(MetadataChange::NodesChanged);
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
        if undo.acls.iter().any(|(acl, was_present)| self.acls.contains(acl) != *was_present) {
            changes.push(MetadataChange::AclsChanged);
        }
        for (key, old) in undo.remote_logs {
            if self.remote_logs.get(&key) != old.as_ref() {
                changes.push(MetadataChange::RemoteLogChanged(key.0, key.1));
            }
        }
        if undo.next_producer_id.is_some() {
            changes.push(MetadataChange::NextProducerIdRaised(self.next_producer_id));
        }

        deletions.append(&mut changes);
        deletions
    }
}

/// Returns the keys of both maps, each with its value in `old`.
fn old_values<'a, K: Ord + Clone, V: Clone>(
    old: &'a BTreeMap<K, V>,
    new: &'a BTreeMap<K, V>,
) -> impl Iterator<Item = (K, Option<V>)> + 'a {
    old.keys().chain(new.keys()).map(|key| (key.clone(), old.get(key).cloned()))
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
        let mut partitions = Vec::new();
        let mut previous = Vec::new();
        for (before, after) in old.partitions.iter().zip(new.partitions.iter()) {
            if before.partition_epoch != after.partition_epoch {
                partitions.push(before.index);
                previous.push(before.clone());
            }
        }
        if !partitions.is_empty() {
            changes.push(MetadataChange::PartitionsChanged { topic: Arc::clone(new), partitions, previous });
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

fn non_empty<V>(map: BTreeMap<String, V>) -> Option<BTreeMap<String, V>> {
    if map.is_empty() { None } else { Some(map) }
}

/// Inserts `value`, or removes the key if it is `None`. Returns the previous value.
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
