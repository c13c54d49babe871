//! Group coordinator configuration.

use alloc::vec::Vec;

use super::group::GroupConfig;

/// Settings of the group coordinator and of `__consumer_offsets`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupsConfig {
    /// `group.min.session.timeout.ms`.
    pub session_timeout_ms_min: i32,
    /// `group.max.session.timeout.ms`.
    pub session_timeout_ms_max: i32,
    /// `group.initial.rebalance.delay.ms`.
    pub initial_rebalance_delay_ms: i32,
    /// `group.max.size`.
    pub members_max: usize,
    /// `offset.metadata.max.bytes`, counted in UTF-16 code units as in Kafka.
    pub offset_metadata_max: usize,
    /// `offsets.commit.timeout.ms`: how long a commit waits to become durable.
    pub commit_timeout_ms: i64,
    /// `offsets.retention.minutes`, in milliseconds.
    pub offsets_retention_ms: i64,
    /// `offsets.retention.check.interval.ms`.
    pub offsets_check_interval_ms: u64,
    /// `offsets.topic.num.partitions`.
    pub topic_partitions: i32,
    /// `offsets.topic.segment.bytes`.
    pub topic_segment_bytes: u64,
    /// `offsets.load.buffer.size`: bytes read at once from the topic.
    pub load_buffer_bytes: usize,
    /// `group.coordinator.rebalance.protocols` includes `consumer`.
    pub is_consumer_protocol_enabled: bool,
    /// `group.consumer.assignors`, the default first. Not empty.
    pub consumer_assignors: Vec<ConsumerAssignor>,
    /// `group.consumer.max.size`.
    pub consumer_members_max: usize,
    /// `group.consumer.migration.policy` allows converting a classic group with members.
    pub allows_upgrade: bool,
    /// `group.consumer.migration.policy` allows converting a consumer group with members.
    pub allows_downgrade: bool,
    /// `group.share.max.size`.
    pub share_members_max: usize,
    /// `group.share.max.share.sessions`.
    pub share_sessions_max: usize,
    /// `group.coordinator.rebalance.protocols` includes `streams`.
    pub is_streams_protocol_enabled: bool,
    /// `group.streams.max.size`.
    pub streams_members_max: usize,
    /// Configuration of a group without overrides.
    pub defaults: GroupConfig,
}

/// A server-side assignor of consumer groups (KIP-848).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConsumerAssignor {
    /// Balances the partition count of the members and moves as few partitions as possible.
    Uniform,
    /// Gives each member a range of every topic, so that topics of the same size are co-partitioned.
    Range,
}

impl ConsumerAssignor {
    /// Returns the name that clients use.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
        }
    }

    /// Looks up an assignor by name or by Kafka's class name.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        match name {
            "uniform" | "org.apache.kafka.coordinator.group.assignor.UniformAssignor" => Some(Self::Uniform),
            "range" | "org.apache.kafka.coordinator.group.assignor.RangeAssignor" => Some(Self::Range),
            _ => None,
        }
    }
}
