//! Broker keys of committed offsets, and of classic, consumer (KIP-848), share (KIP-932) and streams (KIP-1071) groups.

use alloc::string::String;

use super::BrokerConfig;
use crate::config::key::{I32_MAX, I32_MIN, keys};
use crate::config::{ConfigError, ConfigErrorKind, ConfigKey, ConsumerAssignor, GroupConfig};

pub(super) const GROUP_COORDINATOR_KEYS: &[ConfigKey<BrokerConfig>] = keys! {
    "group.min.session.timeout.ms", Int(I32_MIN, I32_MAX) => Some("6000"),
        "Minimum session timeout of a classic group member.",
        |config, value| config.groups.session_timeout_ms_min = value.int();
    "group.max.session.timeout.ms", Int(I32_MIN, I32_MAX) => Some("1800000"),
        "Maximum session timeout of a classic group member.",
        |config, value| config.groups.session_timeout_ms_max = value.int();
    "group.initial.rebalance.delay.ms", Int(I32_MIN, I32_MAX) => Some("3000"),
        "How long the first rebalance of a new classic group waits for more members.",
        |config, value| config.groups.initial_rebalance_delay_ms = value.int();
    "group.max.size", Int(1, I32_MAX) => Some("2147483647"),
        "Maximum number of members in a classic group.",
        |config, value| config.groups.members_max = value.size();
    "offset.metadata.max.bytes", Int(I32_MIN, I32_MAX) => Some("4096"),
        "Maximum length of the metadata of a committed offset.",
        |config, value| config.groups.offset_metadata_max = usize::try_from(value.number()).unwrap_or(0);
    "offsets.commit.timeout.ms", Int(1, I32_MAX) => Some("5000"),
        "Timeout for an offset commit to become durable.",
        |config, value| config.groups.commit_timeout_ms = value.number();
    "offsets.retention.minutes", Int(1, I32_MAX) => Some("10080"),
        "Retention time of an empty group's committed offsets.",
        |config, value| config.groups.offsets_retention_ms = value.number() * 60_000;
    "offsets.retention.check.interval.ms", Long(1, i64::MAX) => Some("600000"),
        "Interval between checks for expired offsets.",
        |config, value| config.groups.offsets_check_interval_ms = value.unsigned();
    "offsets.topic.num.partitions", Int(1, I32_MAX) => Some("50"),
        "Partition count with which `__consumer_offsets` is created.",
        |config, value| config.groups.topic_partitions = value.int();
    "offsets.topic.segment.bytes", Int(1, I32_MAX) => Some("104857600"),
        "Segment size with which `__consumer_offsets` is created.",
        |config, value| config.groups.topic_segment_bytes = value.unsigned();
    "offsets.load.buffer.size", Int(1, I32_MAX) => Some("5242880"),
        "Read size in bytes for loading `__consumer_offsets`. Capped at 1 MiB.",
        |config, value| config.groups.load_buffer_bytes = value.size();
    "group.consumer.assignors", List(&[]) => Some("uniform,range"),
        "The assignors that KIP-848 consumer groups can choose from, the default first.",
        |config, value| {
            let parse = |name: &String| {
                ConsumerAssignor::parse(name)
                    .ok_or_else(|| ConfigErrorKind::NotOneOf(name.clone(), &["uniform", "range"]))
            };
            if value.list().is_empty() {
                return Err("must name at least one assignor".into());
            }
            config.groups.consumer_assignors = value.list().iter().map(parse).collect::<Result<_, _>>()?;
        };
    "group.consumer.max.size", Int(1, I32_MAX) => Some("2147483647"),
        "Maximum number of members of a KIP-848 consumer group.",
        |config, value| config.groups.consumer_members_max = value.size();
    "group.consumer.migration.policy",
        AnyCase(&["DISABLED", "DOWNGRADE", "UPGRADE", "BIDIRECTIONAL"]) => Some("bidirectional"),
        "Allowed migration directions between the classic and consumer protocols.",
        |config, value| {
            let allows =
                |direction: &str| [direction, "bidirectional"].iter().any(|it| value.text().eq_ignore_ascii_case(it));
            config.groups.allows_upgrade = allows("upgrade");
            config.groups.allows_downgrade = allows("downgrade");
        };
    "group.coordinator.rebalance.protocols",
        List(&["consumer", "classic", "share", "streams"]) => Some("classic,consumer,streams"),
        "Enabled rebalance protocols.",
        |config, value| {
            config.groups.is_consumer_protocol_enabled = value.list().iter().any(|it| it == "consumer");
            config.groups.is_streams_protocol_enabled = value.list().iter().any(|it| it == "streams");
        };
    "group.share.assignors", List(&[]) => Some("simple"),
        "The assignor of share groups.",
        |_, value| {
            let class = "org.apache.kafka.coordinator.group.assignor.SimpleAssignor";
            if !matches!(value.list(), [name] if name == "simple" || name == class) {
                return Err("must be simple".into());
            }
        };
    "group.share.max.share.sessions", Int(1, I32_MAX) => Some("2000"),
        "Maximum number of share sessions of a broker.",
        |config, value| config.groups.share_sessions_max = value.size();
    "group.share.max.size", Int(1, 1000) => Some("200"),
        "Maximum number of members of a share group.",
        |config, value| config.groups.share_members_max = value.size();
    "group.streams.assignors", List(&[]) => Some("sticky"),
        "The assignor of streams groups.",
        |_, value| {
            let is_class = |name: &str| name.starts_with("org.apache.kafka.") && name.ends_with(".StickyTaskAssignor");
            if !matches!(value.list(), [name] if name == "sticky" || is_class(name)) {
                return Err("must be sticky".into());
            }
        };
    "group.streams.max.size", Int(1, I32_MAX) => Some("2147483647"),
        "Maximum number of members of a streams group.",
        |config, value| config.groups.streams_members_max = value.size();
};

pub(super) const GROUP_DEFAULT_KEYS: &[ConfigKey<BrokerConfig>] = keys! {
    "group.consumer.assignment.interval.ms", Int(0, I32_MAX) => Some("1000"),
        "Minimum time between assignments of a KIP-848 consumer group.", LookedUp;
    "group.consumer.heartbeat.interval.ms", Int(1, I32_MAX) => Some("5000"),
        "Heartbeat interval for members of KIP-848 consumer groups.", LookedUp;
    "group.consumer.max.assignment.interval.ms", Int(0, I32_MAX) => Some("15000"),
        "Maximum assignment interval that a consumer group may set.", LookedUp;
    "group.consumer.max.heartbeat.interval.ms", Int(1, I32_MAX) => Some("15000"),
        "Maximum heartbeat interval that a consumer group may set.", LookedUp;
    "group.consumer.max.session.timeout.ms", Int(1, I32_MAX) => Some("60000"),
        "Maximum session timeout that a consumer group may set.", LookedUp;
    "group.consumer.min.assignment.interval.ms", Int(0, I32_MAX) => Some("0"),
        "Minimum assignment interval that a consumer group may set.", LookedUp;
    "group.consumer.min.heartbeat.interval.ms", Int(1, I32_MAX) => Some("5000"),
        "Minimum heartbeat interval that a consumer group may set.", LookedUp;
    "group.consumer.min.session.timeout.ms", Int(1, I32_MAX) => Some("45000"),
        "Minimum session timeout that a consumer group may set.", LookedUp;
    "group.consumer.session.timeout.ms", Int(1, I32_MAX) => Some("45000"),
        "Session timeout for members of a KIP-848 consumer group.", LookedUp;
    "group.share.assignment.interval.ms", Int(0, I32_MAX) => Some("1000"),
        "Minimum time between assignments of a share group.", LookedUp;
    "group.share.delivery.count.limit", Int(2, 10) => Some("5"),
        "Maximum delivery attempts per record in a share group.", LookedUp;
    "group.share.heartbeat.interval.ms", Int(1, I32_MAX) => Some("5000"),
        "Heartbeat interval for members of share groups.", LookedUp;
    "group.share.max.assignment.interval.ms", Int(0, I32_MAX) => Some("15000"),
        "Maximum assignment interval that a share group may set.", LookedUp;
    "group.share.max.delivery.count.limit", Int(5, 25) => Some("10"),
        "Maximum delivery limit that a share group may set.", LookedUp;
    "group.share.max.heartbeat.interval.ms", Int(1, I32_MAX) => Some("15000"),
        "Maximum heartbeat interval that a share group may set.", LookedUp;
    "group.share.max.partition.max.record.locks", Int(2000, 10_000) => Some("4000"),
        "Maximum number of locked records per partition that a share group may set.", LookedUp;
    "group.share.max.record.lock.duration.ms", Int(30_000, 3_600_000) => Some("60000"),
        "Maximum record lock duration that a share group may set.", LookedUp;
    "group.share.max.session.timeout.ms", Int(1, I32_MAX) => Some("60000"),
        "Maximum session timeout that a share group may set.", LookedUp;
    "group.share.min.assignment.interval.ms", Int(0, I32_MAX) => Some("0"),
        "Minimum assignment interval that a share group may set.", LookedUp;
    "group.share.min.delivery.count.limit", Int(2, 5) => Some("2"),
        "Minimum delivery limit that a share group may set.", LookedUp;
    "group.share.min.heartbeat.interval.ms", Int(1, I32_MAX) => Some("5000"),
        "Minimum heartbeat interval that a share group may set.", LookedUp;
    "group.share.min.partition.max.record.locks", Int(100, 2000) => Some("100"),
        "Minimum number of locked records per partition that a share group may set.", LookedUp;
    "group.share.min.record.lock.duration.ms", Int(1000, 30_000) => Some("15000"),
        "Minimum record lock duration that a share group may set.", LookedUp;
    "group.share.min.session.timeout.ms", Int(1, I32_MAX) => Some("45000"),
        "Minimum session timeout that a share group may set.", LookedUp;
    "group.share.partition.max.record.locks", Int(100, 10_000) => Some("2000"),
        "How many records of a partition a share group may have locked.", LookedUp;
    "group.share.record.lock.duration.ms", Int(1000, 3_600_000) => Some("30000"),
        "Duration of a share group's record acquisition lock.", LookedUp;
    "group.share.session.timeout.ms", Int(1, I32_MAX) => Some("45000"),
        "Session timeout for members of a share group.", LookedUp;
    "group.streams.assignment.interval.ms", Int(0, I32_MAX) => Some("1000"),
        "Minimum time between assignments of a streams group.", LookedUp;
    "group.streams.heartbeat.interval.ms", Int(1, I32_MAX) => Some("5000"),
        "Heartbeat interval for members of streams groups.", LookedUp;
    "group.streams.initial.rebalance.delay.ms", Int(0, I32_MAX) => Some("3000"),
        "How long the first rebalance of a new streams group waits for more members.", LookedUp;
    "group.streams.max.assignment.interval.ms", Int(0, I32_MAX) => Some("15000"),
        "Maximum assignment interval that a streams group may set.", LookedUp;
    "group.streams.max.heartbeat.interval.ms", Int(1, I32_MAX) => Some("15000"),
        "Maximum heartbeat interval that a streams group may set.", LookedUp;
    "group.streams.max.session.timeout.ms", Int(1, I32_MAX) => Some("60000"),
        "Maximum session timeout that a streams group may set.", LookedUp;
    "group.streams.max.standby.replicas", Int(0, I32_MAX) => Some("2"),
        "Maximum number of standby replicas that a streams group may set.", LookedUp;
    "group.streams.min.assignment.interval.ms", Int(0, I32_MAX) => Some("0"),
        "Minimum assignment interval that a streams group may set.", LookedUp;
    "group.streams.min.heartbeat.interval.ms", Int(1, I32_MAX) => Some("5000"),
        "Minimum heartbeat interval that a streams group may set.", LookedUp;
    "group.streams.min.session.timeout.ms", Int(1, I32_MAX) => Some("45000"),
        "Minimum session timeout that a streams group may set.", LookedUp;
    "group.streams.num.standby.replicas", Int(0, I32_MAX) => Some("0"),
        "Standby replicas of each task of a streams group.", LookedUp;
    "group.streams.rack.aware.assignment.tags", List(&[]) => Some(""),
        "Tags of clients over which standby replicas are spread.", LookedUp;
    "group.streams.session.timeout.ms", Int(1, I32_MAX) => Some("45000"),
        "Session timeout for members of a streams group.", LookedUp;
};

/// Checks that the default heartbeat intervals are shorter than the sessions.
pub(super) fn check_defaults(defaults: &GroupConfig) -> Result<(), ConfigError> {
    let protocols = [
        ("group.consumer.session.timeout.ms", defaults.consumer),
        ("group.share.session.timeout.ms", defaults.share),
        ("group.streams.session.timeout.ms", defaults.streams),
    ];
    match protocols.into_iter().find(|(_, it)| it.session_timeout_ms <= it.heartbeat_interval_ms) {
        Some((key, _)) => Err(ConfigError::new(key, "must be greater than the heartbeat interval")),
        None => Ok(()),
    }
}
