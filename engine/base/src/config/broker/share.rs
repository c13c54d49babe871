//! Share coordinator and dead-letter configuration.

use alloc::string::String;

use super::BrokerConfig;
use super::keys::field;
use crate::config::{ConfigKey, Kind};

const I32_MAX: i64 = i32::MAX as i64;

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

/// Builds the table from `name, type => default, documentation, field = conversion;` entries.
macro_rules! keys {
    ($($name:literal, $kind:expr => $default:literal, $doc:literal, $field:ident = $($convert:ident).+;)*) => {
        &[$(field($name, $kind, Some($default), $doc, |config, value| {
            config.share.$field = value$(.$convert())+;
            Ok(())
        })),*]
    };
}

pub(super) const SHARE_KEYS: &[ConfigKey<BrokerConfig>] = keys! {
    "errors.deadletterqueue.auto.create.topics.enable", Kind::Boolean => "false",
        "Whether a missing dead-letter topic is created when it is first needed.", creates_dead_letter_topics = boolean;
    "errors.deadletterqueue.topic.name.prefix", Kind::Text => "dlq.",
        "Required name prefix of dead-letter topics.", dead_letter_prefix = text.into;
    "share.coordinator.load.buffer.size", Kind::Int(1, I32_MAX) => "5242880",
        "Read size in bytes for loading `__share_group_state`. Capped at 1 MiB.", load_buffer_bytes = size;
    "share.coordinator.snapshot.update.records.per.snapshot", Kind::Int(0, 500) => "500",
        "Updates of a share partition's state between snapshots of it.", updates_per_snapshot = size;
    "share.coordinator.state.topic.min.isr", Kind::Short(1, 32_767) => "2",
        "Minimum ISR size with which `__share_group_state` is created. Capped at its replica count.",
        topic_min_isr = int;
    "share.coordinator.state.topic.num.partitions", Kind::Int(1, I32_MAX) => "50",
        "Partition count with which `__share_group_state` is created.", topic_partitions = int;
    "share.coordinator.state.topic.prune.interval.ms", Kind::Int(1, I32_MAX) => "300000",
        "Interval at which superseded records of `__share_group_state` are deleted.", prune_interval_ms = unsigned;
    "share.coordinator.state.topic.replication.factor", Kind::Short(1, 32_767) => "3",
        "Replication factor of `__share_group_state`. With fewer brokers, replicas are added as brokers join.",
        topic_replication_factor = size;
    "share.coordinator.state.topic.segment.bytes", Kind::Int(1, I32_MAX) => "104857600",
        "Segment size with which `__share_group_state` is created.", topic_segment_bytes = unsigned;
};
