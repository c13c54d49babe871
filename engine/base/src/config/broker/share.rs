//! Share coordinator and dead-letter configuration.

use alloc::string::String;

use super::BrokerConfig;
use crate::config::ConfigKey;
use crate::config::key::{I32_MAX, keys};

/// Settings of the share coordinator, of `__share_group_state` and of dead-letter topics.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShareConfig {
    /// `errors.deadletterqueue.auto.create.topics.enable`.
    pub creates_dead_letter_topics: bool,
    /// `errors.deadletterqueue.topic.name.prefix`.
    pub dead_letter_prefix: String,
    /// `share.coordinator.load.buffer.size`: bytes read at once from the topic.
    pub load_buffer_bytes: usize,
    /// `share.coordinator.snapshot.update.records.per.snapshot`.
    pub updates_per_snapshot: usize,
    /// `share.coordinator.state.topic.prune.interval.ms`.
    pub prune_interval_ms: u64,
    /// `share.coordinator.state.topic.min.isr`.
    pub topic_min_isr: i32,
    /// `share.coordinator.state.topic.num.partitions`.
    pub topic_partitions: i32,
    /// `share.coordinator.state.topic.replication.factor`.
    pub topic_replication_factor: usize,
    /// `share.coordinator.state.topic.segment.bytes`.
    pub topic_segment_bytes: u64,
}

pub(super) const SHARE_KEYS: &[ConfigKey<BrokerConfig>] = keys! {
    "errors.deadletterqueue.auto.create.topics.enable", Boolean => Some("false"),
        "Whether a missing dead-letter topic is created when it is first needed.",
        |config, value| config.share.creates_dead_letter_topics = value.boolean();
    "errors.deadletterqueue.topic.name.prefix", Text => Some("dlq."),
        "Required name prefix of dead-letter topics.",
        |config, value| config.share.dead_letter_prefix = value.text().into();
    "share.coordinator.load.buffer.size", Int(1, I32_MAX) => Some("5242880"),
        "Read size in bytes for loading `__share_group_state`. Capped at 1 MiB.",
        |config, value| config.share.load_buffer_bytes = value.size();
    "share.coordinator.snapshot.update.records.per.snapshot", Int(0, 500) => Some("500"),
        "Updates of a share partition's state between snapshots of it.",
        |config, value| config.share.updates_per_snapshot = value.size();
    "share.coordinator.state.topic.min.isr", Short(1, 32_767) => Some("2"),
        "Minimum ISR size with which `__share_group_state` is created. Capped at its replica count.",
        |config, value| config.share.topic_min_isr = value.int();
    "share.coordinator.state.topic.num.partitions", Int(1, I32_MAX) => Some("50"),
        "Partition count with which `__share_group_state` is created.",
        |config, value| config.share.topic_partitions = value.int();
    "share.coordinator.state.topic.prune.interval.ms", Int(1, I32_MAX) => Some("300000"),
        "Interval at which superseded records of `__share_group_state` are deleted.",
        |config, value| config.share.prune_interval_ms = value.unsigned();
    "share.coordinator.state.topic.replication.factor", Short(1, 32_767) => Some("3"),
        "Replication factor of `__share_group_state`. With fewer brokers, replicas are added as brokers join.",
        |config, value| config.share.topic_replication_factor = value.size();
    "share.coordinator.state.topic.segment.bytes", Int(1, I32_MAX) => Some("104857600"),
        "Segment size with which `__share_group_state` is created.",
        |config, value| config.share.topic_segment_bytes = value.unsigned();
};
