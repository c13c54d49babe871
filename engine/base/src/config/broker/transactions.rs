//! Transaction coordinator configuration.

use super::BrokerConfig;
use crate::config::ConfigKey;
use crate::config::key::{I32_MAX, keys};

/// Settings of the transaction coordinator and of `__transaction_state`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TransactionsConfig {
    /// `transaction.max.timeout.ms`.
    pub timeout_ms_max: i32,
    /// `transactional.id.expiration.ms`.
    pub id_expiration_ms: i64,
    /// `transaction.state.log.num.partitions`.
    pub topic_partitions: i32,
    /// `transaction.state.log.replication.factor`.
    pub topic_replication_factor: usize,
    /// `transaction.state.log.min.isr`.
    pub topic_min_isr: i32,
    /// `transaction.state.log.segment.bytes`.
    pub topic_segment_bytes: u64,
    /// `transaction.state.log.load.buffer.size`: bytes read at once from the topic.
    pub load_buffer_bytes: usize,
}

pub(super) const TRANSACTION_KEYS: &[ConfigKey<BrokerConfig>] = keys! {
    "transaction.max.timeout.ms", Int(1, I32_MAX) => Some("900000"),
        "Maximum transaction timeout that a producer may request.",
        |config, value| config.transactions.timeout_ms_max = value.int();
    "transactional.id.expiration.ms", Int(1, I32_MAX) => Some("604800000"),
        "Idle time after which a transactional id expires.",
        |config, value| config.transactions.id_expiration_ms = value.number();
    "transaction.state.log.num.partitions", Int(1, I32_MAX) => Some("50"),
        "Partition count with which `__transaction_state` is created.",
        |config, value| config.transactions.topic_partitions = value.int();
    "transaction.state.log.replication.factor", Short(1, i16::MAX as i64) => Some("3"),
        "Replication factor of `__transaction_state`. With fewer brokers, replicas are added as brokers join.",
        |config, value| config.transactions.topic_replication_factor = value.size();
    "transaction.state.log.min.isr", Int(1, I32_MAX) => Some("2"),
        "Minimum ISR size with which `__transaction_state` is created. Capped at its replica count.",
        |config, value| config.transactions.topic_min_isr = value.int();
    "transaction.state.log.segment.bytes", Int(1, I32_MAX) => Some("104857600"),
        "Segment size with which `__transaction_state` is created.",
        |config, value| config.transactions.topic_segment_bytes = value.unsigned();
    "transaction.state.log.load.buffer.size", Int(1, I32_MAX) => Some("5242880"),
        "Read size in bytes for loading `__transaction_state`. Capped at 1 MiB.",
        |config, value| config.transactions.load_buffer_bytes = value.size();
};
