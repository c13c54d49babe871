//! Applies committed metadata changes to the shard's logs, configuration, quotas and services.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::net::IpAddr;

use corelog_base::config::{BrokerConfig, TopicConfig, is_ignored, is_ignored_for_groups};
use corelog_base::io::{Action, LogLevel};
use corelog_base::types::Now;
use corelog_metadata::controller::CONNECTION_CREATION_RATE;
use corelog_metadata::ids::BrokerId;
use corelog_metadata::{
    ApplyError, ConfigResource, MetadataChange, MetadataDelta, MetadataImage, PartitionAssignment, QuotaName,
    TopicImage,
};
use corelog_partition::ReplicaHandle;
use corelog_partition::context::ReplicaContext;
use corelog_partition::replica_manager::Replicas;
use corelog_storage::LogStore;

use super::Shard;

/// Stored as set, even if it exceeds the limit that the broker enforces.
const MAX_MESSAGE_BYTES: &str = "max.message.bytes";

impl Shard {
    /// Applies the result of a metadata entry to this shard. A rejected entry only advances the offset.
    pub(super) fn apply_metadata(
        &mut self,
        now: Now,
        delta: Result<MetadataDelta, ApplyError>,
        actions: &mut Vec<Action>,
    ) {
        if let Ok(delta) = &delta {
            self.apply_delta(now, delta, actions);
        }
        self.logs.set_metadata_offset(self.metadata.image().offset().0);
        if self.topology.is_metadata_shard() && !self.config.log_dirs.offline_replicas.is_empty() {
            self.review_offline_replicas(actions);
        }

        let (server, _, mut env) = self.split(now, actions);
        super::announce_role_changes(server, &mut env);
    }

    /// Tells the node when nothing in its offline log directories is needed any more, so that they can be replaced.
    fn review_offline_replicas(&self, actions: &mut Vec<Action>) {
        let image = self.metadata.image();
        let mut offline = self.config.log_dirs.offline_replicas.iter();
        if !offline.any(|(key, identity)| image.has_replica(self.node, *key, *identity)) {
            actions.push(Action::ReleaseOfflineDirs);
        }
    }

    /// Borrows the replicas together with the state that they operate on.
    fn replication<'a>(&'a mut self, now: Now, actions: &'a mut Vec<Action>) -> (&'a mut Replicas, ReplicaContext<'a>) {
        let Self { topology, logs, replicas, metadata, config, .. } = self;
        (replicas, ReplicaContext::new(now, *topology, logs, metadata, config, actions))
    }

    /// Makes the logs and roles of some partitions match their assignments.
    fn reconcile<'p>(
        &mut self,
        now: Now,
        topic: &TopicImage,
        partitions: impl IntoIterator<Item = &'p PartitionAssignment>,
        actions: &mut Vec<Action>,
    ) {
        for partition in partitions {
            let (replicas, mut cx) = self.replication(now, actions);
            replicas.reconcile(&mut cx, topic, partition);

            if let Some(id) = self.logs.find(topic.id(), partition.index.0) {
                let replica = ReplicaHandle::new(self.logs.partition(id), &self.replicas);
                self.services.schedules.handle_replica_change(replica);
            }
        }
    }

    fn record_owner_changes(&mut self, now: Now, delta: &MetadataDelta, actions: &mut Vec<Action>) {
        let (replicas, cx) = self.replication(now, actions);
        for change in &delta.changes {
            let MetadataChange::PartitionsChanged { topic, previous, .. } = change else { continue };
            for previous in previous {
                let current = topic.partition(previous.index).expect("a changed partition exists");
                if current.shards != previous.shards {
                    replicas.handle_owner_change(&cx, topic.id(), previous, current);
                }
            }
        }
    }

    fn apply_delta(&mut self, now: Now, delta: &MetadataDelta, actions: &mut Vec<Action>) {
        self.record_owner_changes(now, delta, actions);
        let has_demotion = delta.changes.contains(&MetadataChange::DemotionsChanged);
        if has_demotion || delta.changes.iter().any(|change| matches!(change, MetadataChange::BrokerRegistered(_))) {
            self.replicas.update_demotions(self.metadata.image());
        }

        // Every shard applies each change, so only one of them warns about it.
        let should_warn = self.topology.is_metadata_shard();
        let mut broker_changed = false;
        let mut affects_all_replicas = false;
        for change in &delta.changes {
            match change {
                MetadataChange::TopicDeleted(topic) => self.remove_topic(now, topic, actions),
                MetadataChange::TopicCreated(topic) => {
                    self.services.coordinator.topic_created();
                    let config = topic_config(&self.config, topic, actions);
                    if should_warn {
                        warn_if_message_bytes_capped(topic, &config, actions);
                    }
                    self.reconcile(now, topic, topic.partitions(), actions);
                }
                MetadataChange::PartitionsAdded { topic, first } => {
                    self.reconcile(now, topic, topic.partitions().iter().filter(|it| it.index >= *first), actions);
                }
                MetadataChange::TopicConfigChanged { topic, keys } => {
                    let config = topic_config(&self.config, topic, actions);
                    if should_warn && keys.iter().any(|key| key == MAX_MESSAGE_BYTES) {
                        warn_if_message_bytes_capped(topic, &config, actions);
                    }
                    reconfigure_topic(&mut self.logs, topic, &config);
                    self.replicas.partitioner_changes.handle_config_change(topic.id());

                    // `min.insync.replicas` may have changed.
                    self.reconcile(now, topic, topic.partitions(), actions);
                }
                MetadataChange::PartitionsChanged { topic, partitions, .. } => {
                    self.reconcile(now, topic, partitions.iter().filter_map(|index| topic.partition(*index)), actions);
                }
                MetadataChange::BrokerConfigChanged { key, value } => {
                    broker_changed = true;
                    if should_warn && value.is_some() {
                        warn_if_ignored(key, actions);
                    }
                }
                MetadataChange::PerBrokerConfigChanged { broker_id, key, value } => {
                    let is_local = *broker_id == self.node;
                    broker_changed |= is_local;
                    if should_warn && is_local && value.is_some() {
                        warn_if_ignored(key, actions);
                    }
                }
                MetadataChange::BrokerRegistered(_)
                | MetadataChange::BrokerUnregistered(_)
                | MetadataChange::DemotionsChanged => affects_all_replicas = true,
                MetadataChange::RemoteLogChanged(topic_id, index) => {
                    self.replicas.tiering().handle_remote_change(*topic_id, *index);
                    if let Some(topic) = self.metadata.image().topic_by_id(*topic_id).cloned() {
                        self.reconcile(now, &topic, topic.partition(*index), actions);
                    }
                }
                MetadataChange::AclsChanged => {
                    if let Some(authorizer) = &mut self.authorizer {
                        authorizer.invalidate();
                    }
                }
                // Nothing in a shard depends on these.
                MetadataChange::NodesChanged
                | MetadataChange::NextProducerIdRaised(_)
                | MetadataChange::FeatureLevelChanged { .. } => {}
                MetadataChange::ResourceConfigChanged { resource, configs } => match resource {
                    ConfigResource::ClientMetrics(name) => self.services.telemetry.set(name, configs),
                    ConfigResource::Group(name) if should_warn => warn_if_ignored_for_group(name, configs, actions),
                    ConfigResource::Group(_) => {}
                },
                MetadataChange::ClientQuotaChanged { entity, limits } => {
                    self.quotas.set(entity, limits);
                    self.connection_limits_changed |= entity.ip.is_some();
                }
            }
        }

        if broker_changed {
            self.reconfigure(actions);
        }
        if broker_changed || affects_all_replicas {
            let (replicas, mut cx) = self.replication(now, actions);
            replicas.reconcile_all(&mut cx);
        }
    }

    /// Removes the logs of a deleted topic, and the coordinators' state for it.
    fn remove_topic(&mut self, now: Now, topic: &Arc<TopicImage>, actions: &mut Vec<Action>) {
        for partition in topic.partitions() {
            if let Some(id) = self.logs.find(topic.id(), partition.index.0) {
                self.services.shares.unload_log(id);
                let (replicas, mut cx) = self.replication(now, actions);
                replicas.remove(&mut cx, id);
            }
        }

        self.replicas.handle_topic_deleted(topic.id());
        self.services.coordinator.topic_deleted(topic);
        self.services.share_coordinator.handle_topic_deleted();
        self.services.share_topics.remove(&topic.id());
    }

    /// Applies the current dynamic broker configuration.
    fn reconfigure(&mut self, actions: &mut Vec<Action>) {
        self.connection_limits_changed = true;

        // Only the metadata shard logs the warnings.
        let mut ignored = Vec::new();
        let actions = if self.topology.is_metadata_shard() { actions } else { &mut ignored };
        for message in set_dynamic(&mut self.config, self.metadata.image(), self.node) {
            actions.push(Action::Log { level: LogLevel::Warn, message });
        }

        self.logs.log_dirs.usable = self.config.log_dirs.usable();
        self.logs.set_move_rate(self.config.log_dirs.move_throttle);
        self.logs.set_producer_expiration(self.config.producers.expiration_ms);
        self.logs.set_cleaner(self.config.cleaner);
        self.logs.set_backlog_limit(self.config.journal.backlog_bytes_max);

        // Topics inherit their defaults from the broker.
        for topic in self.metadata.image().topics() {
            let config = topic_config(&self.config, topic, actions);
            reconfigure_topic(&mut self.logs, topic, &config);
        }
    }
}

/// Gives the local replicas of a topic their new configuration.
fn reconfigure_topic(logs: &mut LogStore, topic: &TopicImage, config: &TopicConfig) {
    for partition in topic.partitions() {
        if let Some(id) = logs.find(topic.id(), partition.index.0) {
            logs.reconfigure(id, config.clone());
        }
    }
}

/// Applies the dynamic broker configuration in `image` and returns warnings for the values that cannot take effect.
pub(crate) fn set_dynamic(config: &mut BrokerConfig, image: &MetadataImage, node: BrokerId) -> Vec<String> {
    let rejected = config.set_dynamic(image.broker_configs(), &image.configs_of_broker(node));
    let mut warnings: Vec<String> =
        rejected.iter().map(|error| format!("ignoring dynamic broker config: {error}")).collect();

    // An excessive limit is still stored and described as set.
    if let Err(error) = config.check_message_bytes() {
        warnings.push(format!("{error}; larger batches are rejected"));
    }
    warnings
}

/// Returns the connection creation rate quotas per second. `None` is the default for all addresses.
pub(super) fn ip_rates(image: &MetadataImage) -> Vec<(Option<IpAddr>, u32)> {
    let mut rates = Vec::new();
    for (entity, limits) in image.quotas() {
        let Some(ip) = &entity.ip else { continue };
        let Some(rate) = limits.get(CONNECTION_CREATION_RATE) else { continue };
        let address = match ip {
            QuotaName::Default => None,
            QuotaName::Named(ip) => {
                let Ok(address) = ip.parse() else { continue };
                Some(address)
            }
        };
        rates.push((address, rate.value() as u32));
    }
    rates
}

/// Warns about group configs that are accepted but ignored.
fn warn_if_ignored_for_group(name: &str, configs: &BTreeMap<String, String>, actions: &mut Vec<Action>) {
    let ignored: Vec<&str> = configs.keys().map(String::as_str).filter(|key| is_ignored_for_groups(key)).collect();
    if !ignored.is_empty() {
        let message = format!("group {name}: these configs have no effect in this version: {}", ignored.join(", "));
        actions.push(Action::Log { level: LogLevel::Warn, message });
    }
}

/// Warns if a topic's `max.message.bytes` override exceeds the limit that the broker enforces.
fn warn_if_message_bytes_capped(topic: &TopicImage, config: &TopicConfig, actions: &mut Vec<Action>) {
    if let Err(error) = config.check_message_bytes()
        && topic.configs().contains_key(MAX_MESSAGE_BYTES)
    {
        let message = format!("topic {}: {error}; larger batches are rejected", topic.name());
        actions.push(Action::Log { level: LogLevel::Warn, message });
    }
}

/// Warns about a dynamic broker config that is accepted but ignored.
fn warn_if_ignored(key: &str, actions: &mut Vec<Action>) {
    if is_ignored(key) {
        let message = format!("broker config {key} is unknown, or has no effect in this version of Corelog");
        actions.push(Action::Log { level: LogLevel::Warn, message });
    }
}

/// Returns a topic's effective configuration, warning about stored overrides that are no longer valid.
pub(crate) fn topic_config(config: &BrokerConfig, topic: &TopicImage, actions: &mut Vec<Action>) -> TopicConfig {
    let (effective, ignored) = config.topic_defaults.with_stored(topic.configs());
    for error in ignored {
        let message = format!("topic {}: {error}; using the broker default", topic.name());
        actions.push(Action::Log { level: LogLevel::Warn, message });
    }
    effective
}
