//! The metadata image: cluster state built by replaying the log.
//!
//! Invariants:
//! - The name and id indexes agree. Partition indexes are contiguous from 0.
//! - Entries apply atomically and deterministically. A rejected entry only advances the offset and term.
//! - Epochs, producer ids and the offset never decrease.
//!
//! Topics are reference-counted and copied on write, so deltas can hold them cheaply.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use core::ops::Bound;

use crate::acl::Acls;
use crate::broker::{BrokerEndpoint, BrokerImage, NodeImage};
use crate::credentials::Credentials;
use crate::facts::Facts;
use crate::feature::Feature;
use crate::ids::{BrokerId, DirectoryId, MetadataOffset, PartitionIndex, ProducerId, TopicId};
use crate::partition::PartitionAssignment;
use crate::remote::RemoteLog;
use crate::resource::{ConfigResource, QuotaEntity, QuotaLimit};
use crate::topic::TopicImage;
use crate::topic_name;

/// The topic config and cluster-wide broker config that sets the minimum ISR size.
pub const MIN_INSYNC_REPLICAS: &str = "min.insync.replicas";

/// The per-broker config that excludes a broker from new assignments (KIP-1066).
pub const CORDONED_LOG_DIRS: &str = "cordoned.log.dirs";
/// The entry of [`MetadataImage::features`] that is present while `eligible.leader.replicas.version` is 0. An entry
/// under that name would be absent both at level 0 and in a cluster that has never changed it.
pub const ELR_DISABLED: &str = "eligible.leader.replicas.disabled";

/// All metadata at one offset of the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MetadataImage {
    pub(crate) offset: MetadataOffset,
    pub(crate) term: u64,
    pub(crate) topics: BTreeMap<TopicId, Arc<TopicImage>>,
    pub(crate) names: BTreeMap<Arc<str>, TopicId>,
    /// Topic names containing '.' or '_', indexed by [`topic_name::collision_key`].
    names_by_collision_key: BTreeMap<String, BTreeSet<Arc<str>>>,
    partition_count: usize,
    pub(crate) broker_configs: BTreeMap<String, String>,
    pub(crate) per_broker_configs: BTreeMap<(BrokerId, String), String>,
    pub(crate) brokers: BTreeMap<BrokerId, BrokerImage>,
    /// The directories of brokers that were unregistered while they had replicas. Detects a return with a new disk.
    pub(crate) unregistered: BTreeMap<BrokerId, DirectoryId>,
    pub(crate) nodes: BTreeMap<BrokerId, NodeImage>,
    pub(crate) next_producer_id: ProducerId,
    pub(crate) features: BTreeMap<String, i16>,
    /// Group and client metrics configs. Inner maps are never empty.
    pub(crate) resource_configs: BTreeMap<ConfigResource, BTreeMap<String, String>>,
    /// Client quotas. Inner maps are never empty.
    pub(crate) quotas: BTreeMap<QuotaEntity, BTreeMap<String, QuotaLimit>>,
    pub(crate) facts: Facts,
    pub(crate) acls: Acls,
    pub(crate) credentials: Credentials,
    pub(crate) remote_logs: BTreeMap<(TopicId, PartitionIndex), Arc<RemoteLog>>,
}

impl MetadataImage {
    /// The offset of the last entry applied; 0 before the first.
    #[must_use]
    pub fn offset(&self) -> MetadataOffset {
        self.offset
    }

    /// The raft term of the last entry applied; 0 before the first.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.term
    }

    /// The topic with this name.
    #[must_use]
    pub fn topic_by_name(&self, name: &str) -> Option<&Arc<TopicImage>> {
        let id = self.names.get(name)?;
        Some(self.topics.get(id).expect("name index is consistent"))
    }

    /// The topic with this id.
    #[must_use]
    pub fn topic_by_id(&self, id: TopicId) -> Option<&Arc<TopicImage>> {
        self.topics.get(&id)
    }

    /// All topics, sorted by name.
    pub fn topics(&self) -> impl ExactSizeIterator<Item = &Arc<TopicImage>> {
        self.names.values().map(|id| self.topics.get(id).expect("name index is consistent"))
    }

    /// The topics whose names sort after `name`, in that order.
    pub fn topics_after(&self, name: &str) -> impl Iterator<Item = &Arc<TopicImage>> {
        let after = self.names.range::<str, _>((Bound::Excluded(name), Bound::Unbounded));
        after.map(|(_, id)| self.topics.get(id).expect("name index is consistent"))
    }

    /// One partition of the topic with this id.
    #[must_use]
    pub fn partition(&self, id: TopicId, index: PartitionIndex) -> Option<&PartitionAssignment> {
        self.topic_by_id(id)?.partition(index)
    }

    /// The remote logs, including those of deleted topics that may still have objects.
    #[must_use]
    pub fn remote_logs(&self) -> &BTreeMap<(TopicId, PartitionIndex), Arc<RemoteLog>> {
        &self.remote_logs
    }

    /// Returns whether every registered node has a feature.
    #[must_use]
    pub fn supports(&self, feature: Feature) -> bool {
        self.nodes.values().all(|node| node.peer_version >= feature.peer_version())
    }

    /// Iterates over [`crate::Facts::unrepaired`] with the topics' names, without the replicas that no longer exist.
    pub fn unrepaired(&self) -> impl Iterator<Item = (BrokerId, (&str, PartitionIndex), &[crate::UnrepairedRange])> {
        self.facts.unrepaired.iter().filter_map(|(&(broker, (topic_id, index)), ranges)| {
            let topic = self.topic_by_id(topic_id)?;
            topic.partition(index)?.replicas.contains(&broker).then_some((broker, (topic.name(), index), &ranges[..]))
        })
    }

    /// Returns whether partitions have a [`crate::RecoveryState`]. Entries that a node of release 0.4.0 may apply, or may have
    /// applied before any node was registered, follow the rules of that release.
    #[must_use]
    pub fn tracks_recovery(&self) -> bool {
        !self.nodes.is_empty() && self.supports(Feature::LogRecovery)
    }

    /// The total partition count across all topics.
    #[must_use]
    pub fn partition_count(&self) -> usize {
        self.partition_count
    }

    /// Finds another topic whose name differs from `name` only in `.` versus `_`.
    #[must_use]
    pub fn colliding_topic(&self, name: &str) -> Option<&str> {
        let others = self.names_by_collision_key.get(&topic_name::collision_key(name)?)?;
        others.iter().map(AsRef::as_ref).find(|other: &&str| *other != name)
    }

    /// A topic's config overrides, or `None` if the topic does not exist.
    #[must_use]
    pub fn topic_configs(&self, id: TopicId) -> Option<&BTreeMap<String, String>> {
        self.topic_by_id(id).map(|topic| topic.configs())
    }

    /// The cluster-wide dynamic broker configs.
    #[must_use]
    pub fn broker_configs(&self) -> &BTreeMap<String, String> {
        &self.broker_configs
    }

    /// The per-broker dynamic configs, by broker and key.
    #[must_use]
    pub fn per_broker_configs(&self) -> &BTreeMap<(BrokerId, String), String> {
        &self.per_broker_configs
    }

    /// The dynamic configs of one broker.
    #[must_use]
    pub fn configs_of_broker(&self, id: BrokerId) -> BTreeMap<String, String> {
        let mut configs = BTreeMap::new();
        for ((broker, key), value) in &self.per_broker_configs {
            if *broker == id {
                configs.insert(key.clone(), value.clone());
            }
        }
        configs
    }

    /// The state that nodes have published for one another.
    #[must_use]
    pub fn facts(&self) -> &Facts {
        &self.facts
    }

    /// Returns the endpoint at which a broker accepts replicas, unless it does so on a peer listener.
    #[must_use]
    pub fn inter_broker_endpoint(&self, id: BrokerId) -> Option<&BrokerEndpoint> {
        self.brokers.get(&id)?.endpoint(self.facts.inter_broker_listeners.get(&id)?)
    }

    /// Returns the endpoint of broker `id` for a broker whose own inter-broker listener is `listener`.
    ///
    /// As in Kafka, that is the listener of the same name, so the setting can change one broker at a time. A broker without
    /// such a listener is reached at its [own](Self::inter_broker_endpoint).
    #[must_use]
    pub fn replication_endpoint(&self, id: BrokerId, listener: Option<&str>) -> Option<&BrokerEndpoint> {
        let own = self.inter_broker_endpoint(id)?;
        let same_name = listener.and_then(|name| self.brokers[&id].endpoint(name));
        Some(same_name.unwrap_or(own))
    }

    /// Returns the names that the registered brokers have as their inter-broker listener.
    #[must_use]
    pub fn inter_broker_listeners(&self) -> BTreeSet<String> {
        self.brokers.keys().filter_map(|id| self.facts.inter_broker_listeners.get(id)).cloned().collect()
    }

    /// The brokers that have registered.
    #[must_use]
    pub fn brokers(&self) -> &BTreeMap<BrokerId, BrokerImage> {
        &self.brokers
    }

    /// Returns whether a broker is registered and not fenced.
    #[must_use]
    pub fn is_unfenced(&self, id: BrokerId) -> bool {
        self.brokers.get(&id).is_some_and(|broker| !broker.is_fenced)
    }

    /// Returns whether a broker must not receive new replicas, because all its log directories are cordoned.
    #[must_use]
    pub fn is_cordoned(&self, id: BrokerId) -> bool {
        let dynamic = self.per_broker_configs.get(&(id, CORDONED_LOG_DIRS.to_string()));
        let Some(list) = dynamic.or(self.facts.cordoned_log_dirs.get(&id)) else { return false };

        let dirs = list.split(',').map(str::trim).filter(|dir| !dir.is_empty());
        let cordoned: BTreeSet<_> = dirs.map(|dir| dir.trim_end_matches('/')).collect();
        cordoned.contains("*")
            || cordoned.len() >= self.facts.log_dir_counts.get(&id).map_or(1, |count| *count as usize)
    }

    /// Returns the unfenced brokers that have a listener with this name, each with its endpoint, in id order.
    pub fn endpoints<'a>(&'a self, listener: &'a str) -> impl Iterator<Item = (BrokerId, &'a BrokerEndpoint)> {
        let unfenced = self.brokers.values().filter(|broker| !broker.is_fenced);
        unfenced.filter_map(|broker| Some((broker.id, broker.endpoint(listener)?)))
    }

    /// The cluster members.
    #[must_use]
    pub fn nodes(&self) -> &BTreeMap<BrokerId, NodeImage> {
        &self.nodes
    }

    /// Returns a partition's effective `min.insync.replicas`, which is capped at its replication factor. Replicas that
    /// a reassignment adds raise the cap only when it completes.
    #[must_use]
    pub fn min_isr(&self, topic: &TopicImage, partition: &PartitionAssignment) -> usize {
        match partition.replication_factor() {
            1 => 1,
            factor => self.configured_min_isr(topic).min(factor),
        }
    }

    /// The cluster-wide `min.insync.replicas`, if it is set.
    #[must_use]
    pub fn default_min_isr(&self) -> Option<usize> {
        parse_min_isr(&self.broker_configs)
    }

    pub(crate) fn configured_min_isr(&self, topic: &TopicImage) -> usize {
        parse_min_isr(&topic.configs).or_else(|| self.default_min_isr()).unwrap_or(1)
    }

    /// Returns whether replicas that leave an ISR below its minimum stay eligible as leaders (KIP-966).
    #[must_use]
    pub fn is_elr_enabled(&self) -> bool {
        !self.features.contains_key(ELR_DISABLED)
    }

    /// The first unallocated producer id.
    #[must_use]
    pub fn next_producer_id(&self) -> ProducerId {
        self.next_producer_id
    }

    /// The levels of the finalized features.
    #[must_use]
    pub fn features(&self) -> &BTreeMap<String, i16> {
        &self.features
    }

    /// Group and client metrics configs, by resource.
    #[must_use]
    pub fn resource_configs(&self) -> &BTreeMap<ConfigResource, BTreeMap<String, String>> {
        &self.resource_configs
    }

    /// Client quotas, by entity.
    #[must_use]
    pub fn quotas(&self) -> &BTreeMap<QuotaEntity, BTreeMap<String, QuotaLimit>> {
        &self.quotas
    }

    /// The ACLs.
    #[must_use]
    pub fn acls(&self) -> &Acls {
        &self.acls
    }

    /// SCRAM credentials and delegation tokens.
    #[must_use]
    pub fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    pub(crate) fn insert_topic(&mut self, topic: Arc<TopicImage>) {
        if let Some(key) = topic_name::collision_key(&topic.name) {
            self.names_by_collision_key.entry(key).or_default().insert(Arc::clone(&topic.name));
        }

        self.partition_count += topic.partitions.len();
        let same_name = self.names.insert(Arc::clone(&topic.name), topic.id);
        let same_id = self.topics.insert(topic.id, topic);
        assert!(same_name.is_none() && same_id.is_none(), "duplicate topic name or id");
    }

    pub(crate) fn add_to_partition_count(&mut self, more: usize) {
        self.partition_count += more;
    }

    pub(crate) fn remove_topic(&mut self, id: TopicId) -> Option<Arc<TopicImage>> {
        let topic = self.topics.remove(&id)?;
        let named = self.names.remove(&topic.name);
        assert_eq!(named, Some(id), "name index is inconsistent");

        self.partition_count -= topic.partitions.len();
        if let Some(key) = topic_name::collision_key(&topic.name) {
            let colliding = self.names_by_collision_key.get_mut(&key).expect("collision index is consistent");
            colliding.remove(&topic.name);
            if colliding.is_empty() {
                self.names_by_collision_key.remove(&key);
            }
        }
        Some(topic)
    }
}

fn parse_min_isr(configs: &BTreeMap<String, String>) -> Option<usize> {
    configs.get(MIN_INSYNC_REPLICAS)?.trim().parse().ok().filter(|count| *count > 0)
}
