//! Settings that Kafka reads on one role, but that Corelog applies on the other.
//!
//! Brokers validate new topics, which Kafka's controller does, and the controller adds replicas to the internal topics, which
//! Kafka's brokers create. So each role publishes its values as [facts](Fact), except for defaults.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::str::FromStr;

use corelog_metadata::ids::BrokerId;
use corelog_metadata::{CORDONED_LOG_DIRS, Fact, MetadataImage, MetadataRecord};

use super::{BrokerConfig, row};
use crate::internal_topics::{OFFSETS_TOPIC, SHARE_STATE_TOPIC, TRANSACTION_STATE_TOPIC};

const NUM_PARTITIONS: &str = "num.partitions";
const REPLICATION_FACTOR: &str = "default.replication.factor";
const DELETE_TOPICS: &str = "delete.topic.enable";
const OFFSETS_FACTOR: &str = "offsets.topic.replication.factor";
const TRANSACTION_FACTOR: &str = "transaction.state.log.replication.factor";
const SHARE_FACTOR: &str = "share.coordinator.state.topic.replication.factor";

/// The settings for topics that come from the active controller's configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ControllerDefaults {
    /// `num.partitions`.
    pub num_partitions: i32,
    /// `default.replication.factor`.
    pub replication_factor: i16,
    /// `delete.topic.enable`.
    pub delete_topics: bool,
}

impl ControllerDefaults {
    /// Returns the active controller's settings for topics.
    #[must_use]
    pub fn new(config: &BrokerConfig, image: &MetadataImage) -> Self {
        let own = Self {
            num_partitions: config.topics.num_partitions,
            replication_factor: config.topics.replication_factor,
            delete_topics: config.topics.allows_deletion,
        };
        if image.nodes().values().filter(|node| node.is_controller).all(|node| node.id.0 == config.node_id) {
            return own;
        }

        let facts = image.facts();
        Self {
            num_partitions: facts.num_partitions.unwrap_or_else(|| default(NUM_PARTITIONS)).max(1),
            replication_factor: facts.default_replication_factor.unwrap_or_else(|| default(REPLICATION_FACTOR)).max(1),
            delete_topics: facts.delete_topics.unwrap_or_else(|| default(DELETE_TOPICS)),
        }
    }

    /// Returns the records with which the active controller brings its facts in `image` up to date.
    #[must_use]
    pub fn fact_changes(config: &BrokerConfig, image: &MetadataImage) -> Vec<MetadataRecord> {
        let facts = [
            Fact::NumPartitions(unless_default(NUM_PARTITIONS, config.topics.num_partitions)),
            Fact::DefaultReplicationFactor(unless_default(REPLICATION_FACTOR, config.topics.replication_factor)),
            Fact::DeleteTopics(unless_default(DELETE_TOPICS, config.topics.allows_deletion)),
        ];
        facts.into_iter().filter(|fact| !image.facts().contains(fact)).map(MetadataRecord::Fact).collect()
    }
}

/// Returns the facts that a broker publishes when it registers.
#[must_use]
pub fn broker_facts(config: &BrokerConfig) -> Vec<Fact> {
    let id = BrokerId(config.node_id);
    let log_dirs = u32::from(config.log_dirs.count());
    let listener = config.internal_listeners().and_then(|listeners| listeners.inter_broker.clone());
    let factor = |key, factor: usize| unless_default(key, factor as u16);
    Vec::from([
        Fact::CordonedLogDirs(id, config.values.explicit(CORDONED_LOG_DIRS)),
        Fact::LogDirCount(id, (log_dirs > 1).then_some(log_dirs)),
        Fact::InterBrokerListener(id, listener),
        Fact::OffsetsFactor(id, factor(OFFSETS_FACTOR, config.replication.internal_replication_factor)),
        Fact::TransactionStateFactor(id, factor(TRANSACTION_FACTOR, config.transactions.topic_replication_factor)),
        Fact::ShareStateFactor(id, factor(SHARE_FACTOR, config.share.topic_replication_factor)),
    ])
}

/// Returns each internal topic with the lowest replication factor that a registered broker configures for it.
#[must_use]
pub fn internal_replication_factors(image: &MetadataImage) -> [(&'static str, usize); 3] {
    let lowest = |key, published: &BTreeMap<BrokerId, u16>| {
        let factors = image.brokers().keys().map(|id| published.get(id).copied().unwrap_or_else(|| default(key)));
        factors.min().map_or(1, usize::from)
    };
    let facts = image.facts();
    [
        (OFFSETS_TOPIC, lowest(OFFSETS_FACTOR, &facts.offsets_factors)),
        (TRANSACTION_STATE_TOPIC, lowest(TRANSACTION_FACTOR, &facts.transaction_state_factors)),
        (SHARE_STATE_TOPIC, lowest(SHARE_FACTOR, &facts.share_state_factors)),
    ]
}

fn default<T: FromStr>(key: &str) -> T {
    row(key).and_then(|row| row.default?.parse().ok()).expect("the key has a default")
}

fn unless_default<T: FromStr + PartialEq>(key: &str, value: T) -> Option<T> {
    (value != default(key)).then_some(value)
}
