//! The settings of the handlers for topics, fetches and idempotent producers, and of quotas.

use super::BrokerConfig;
use crate::config::ConfigKey;
use crate::config::key::{I32_MAX, keys};

/// Creation, deletion and description of topics.
#[derive(Clone, Copy, Debug, Default)]
pub struct TopicsConfig {
    /// `num.partitions`.
    pub num_partitions: i32,
    /// `default.replication.factor`.
    pub replication_factor: i16,
    /// `auto.create.topics.enable`.
    pub auto_create: bool,
    /// `delete.topic.enable`.
    pub allows_deletion: bool,
    /// `max.request.partition.size.limit`: page size of DescribeTopicPartitions.
    pub described_partitions_max: i32,
}

/// Limits of Fetch requests.
#[derive(Clone, Copy, Debug, Default)]
pub struct FetchConfig {
    /// `fetch.max.bytes`.
    pub bytes_max: usize,
    /// `max.incremental.fetch.session.cache.slots`.
    pub sessions_max: usize,
}

/// Retention of the state of idempotent producers.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProducersConfig {
    /// `producer.id.expiration.ms`: how long an idle producer's state is kept.
    pub expiration_ms: u64,
    /// `corelog.producer.id.expiration.min.ms`: how long it is kept when memory is short.
    pub expiration_min_ms: u64,
    /// `corelog.producer.states.max`: producer states per shard, or `None` to derive the limit from the memory budget.
    pub states_max: Option<usize>,
}

/// Sample windows of quotas.
#[derive(Clone, Copy, Debug, Default)]
pub struct QuotasConfig {
    /// `quota.window.num` and `quota.window.size.seconds`.
    pub client_windows: (u32, u32),
    /// `controller.quota.window.num` and `controller.quota.window.size.seconds`.
    pub mutation_windows: (u32, u32),
}

pub(super) const REQUEST_KEYS: &[ConfigKey<BrokerConfig>] = keys! {
    "num.partitions", Int(1, I32_MAX) => Some("1"),
        "Default partition count of new topics.",
        |config, value| config.topics.num_partitions = value.int();
    "default.replication.factor", Int(1, i16::MAX as i64) => Some("1"),
        "Default replication factor of new topics.",
        |config, value| {
            config.topics.replication_factor = i16::try_from(value.number()).expect("the key's range fits 16 bits");
        };
    "auto.create.topics.enable", Boolean => Some("true"),
        "Whether a Metadata request for an unknown topic creates it.",
        |config, value| config.topics.auto_create = value.boolean();
    "delete.topic.enable", Boolean => Some("true"),
        "Whether topics can be deleted.",
        |config, value| config.topics.allows_deletion = value.boolean();
    "max.request.partition.size.limit", Int(1, I32_MAX) => Some("2000"),
        "Maximum number of partitions in a DescribeTopicPartitions response.",
        |config, value| config.topics.described_partitions_max = value.int();
    "fetch.max.bytes", Int(1024, I32_MAX) => Some("57671680"),
        "Broker-side cap on the size of a fetch response.",
        |config, value| config.fetch.bytes_max = value.size();
    "max.incremental.fetch.session.cache.slots", Int(0, I32_MAX) => Some("1000"),
        "Maximum number of cached incremental fetch sessions.",
        |config, value| config.fetch.sessions_max = value.size();
    "producer.id.expiration.ms", Int(1, I32_MAX) => Some("86400000"),
        "Idle time after which a producer's state expires.",
        |config, value| config.producers.expiration_ms = value.unsigned();
    "quota.window.num", Int(1, I32_MAX) => Some("11"),
        "Number of sample windows for client quotas. Capped at 1000.",
        |config, value| config.quotas.client_windows.0 = value.unsigned() as u32;
    "quota.window.size.seconds", Int(1, I32_MAX) => Some("1"),
        "Length of a sample window for client quotas.",
        |config, value| config.quotas.client_windows.1 = value.unsigned() as u32;
    "controller.quota.window.num", Int(1, I32_MAX) => Some("11"),
        "Burst size of controller mutation quotas, in windows. Capped at 1000.",
        |config, value| config.quotas.mutation_windows.0 = value.unsigned() as u32;
    "controller.quota.window.size.seconds", Int(1, I32_MAX) => Some("1"),
        "Length of a window for controller mutation quotas.",
        |config, value| config.quotas.mutation_windows.1 = value.unsigned() as u32;
    "corelog.producer.id.expiration.min.ms", Int(1, I32_MAX) => Some("600000"),
        "Time for which a producer's state is kept even if memory is short or its record timestamps are old. Must \
         exceed the `delivery.timeout.ms` of idempotent producers.",
        |config, value| config.producers.expiration_min_ms = value.unsigned();
    "corelog.producer.states.max", Int(8, I32_MAX) => None,
        "Number of producer states, one per producer and partition, at which a shard refuses new producers. By \
         default, as many as fit into an eighth of the memory budget at 1 KiB each.",
        |config, value| config.producers.states_max = Some(value.size());
};
