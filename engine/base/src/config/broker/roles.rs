//! Settings that Kafka reads on one role, but that Corelog applies on the other.
//!
//! Brokers validate new topics, which Kafka's controller does, and the controller adds replicas to the internal topics, which
//! Kafka's brokers create. So each role publishes its values as [facts](MetadataImage::fact), except for defaults.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::str::FromStr;

use corelog_metadata::ids::BrokerId;
use corelog_metadata::{ACTIVE_CONTROLLER, INTER_BROKER_LISTENER_FACT, MetadataImage, MetadataRecord};

use super::{BrokerConfig, row};
use crate::internal_topics::{OFFSETS_TOPIC, SHARE_STATE_TOPIC, TRANSACTION_STATE_TOPIC};

const NUM_PARTITIONS: &str = "#num.partitions";
const REPLICATION_FACTOR: &str = "#default.replication.factor";
const DELETE_TOPICS: &str = "#delete.topic.enable";

/// A fact's key, and its value unless that is the default.
type Fact = (&'static str, Option<String>);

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

impl BrokerConfig {
    /// Returns the facts that a broker publishes when it registers.
    #[must_use]
    pub fn broker_facts(&self) -> Vec<Fact> {
        let mut facts: Vec<_> = self.internal_factors().map(|(_, key, factor)| fact(key, factor)).into();
        let listener = self.internal_listeners().and_then(|listeners| listeners.inter_broker.clone());
        facts.push((INTER_BROKER_LISTENER_FACT, listener));
        facts
    }

    /// Returns the records with which the active controller brings its facts in `image` up to date.
    #[must_use]
    pub fn controller_fact_changes(&self, image: &MetadataImage) -> Vec<MetadataRecord> {
        let facts = [
            fact(NUM_PARTITIONS, self.num_partitions),
            fact(REPLICATION_FACTOR, self.default_replication_factor),
            fact(DELETE_TOPICS, self.delete_topics),
        ];
        let mut records = Vec::new();
        for (key, value) in facts {
            if image.fact(ACTIVE_CONTROLLER, key) != value.as_deref() {
                records.push(MetadataRecord::PerBrokerConfig { broker_id: ACTIVE_CONTROLLER, key: key.into(), value });
            }
        }
        records
    }

    /// Returns the active controller's settings for topics.
    #[must_use]
    pub fn controller_defaults(&self, image: &MetadataImage) -> ControllerDefaults {
        let own = ControllerDefaults {
            num_partitions: self.num_partitions,
            replication_factor: self.default_replication_factor,
            delete_topics: self.delete_topics,
        };
        if image.nodes().values().filter(|node| node.is_controller).all(|node| node.id.0 == self.node_id) {
            return own;
        }

        let positive = |key| read::<i32>(image, ACTIVE_CONTROLLER, key).filter(|value| *value > 0);
        let replication_factor = positive(REPLICATION_FACTOR).and_then(|factor| i16::try_from(factor).ok());
        ControllerDefaults {
            num_partitions: positive(NUM_PARTITIONS).unwrap_or(own.num_partitions),
            replication_factor: replication_factor.unwrap_or(own.replication_factor),
            delete_topics: read(image, ACTIVE_CONTROLLER, DELETE_TOPICS).unwrap_or(own.delete_topics),
        }
    }

    /// Returns each internal topic with the lowest replication factor that a registered broker configures for it.
    #[must_use]
    pub fn internal_replication_factors(&self, image: &MetadataImage) -> [(&'static str, usize); 3] {
        let publishes = |id| image.nodes().contains_key(id);
        self.internal_factors().map(|(topic, key, own)| {
            let of_broker = |id| if publishes(id) { read(image, *id, key).unwrap_or(own) } else { own };
            (topic, image.brokers().keys().map(of_broker).min().unwrap_or(own))
        })
    }

    /// Returns each internal topic, the fact with its replication factor, and this node's value.
    fn internal_factors(&self) -> [(&'static str, &'static str, usize); 3] {
        [
            (OFFSETS_TOPIC, "#offsets.topic.replication.factor", self.replication.internal_replication_factor),
            (
                TRANSACTION_STATE_TOPIC,
                "#transaction.state.log.replication.factor",
                self.transactions.topic_replication_factor,
            ),
            (
                SHARE_STATE_TOPIC,
                "#share.coordinator.state.topic.replication.factor",
                self.share.topic_replication_factor,
            ),
        ]
    }
}

/// Returns the default of the broker key after which a fact is named.
fn default(fact: &str) -> &'static str {
    row(&fact[1..]).and_then(|row| row.default).expect("the key has a default")
}

fn fact(key: &'static str, value: impl ToString) -> Fact {
    (key, Some(value.to_string()).filter(|text| text != default(key)))
}

/// Returns the published value of a setting, or `None` if it is malformed.
fn read<T: FromStr>(image: &MetadataImage, node: BrokerId, key: &str) -> Option<T> {
    image.fact(node, key).unwrap_or_else(|| default(key)).parse().ok()
}
