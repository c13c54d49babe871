//! Broker keys of consumer (KIP-848), share (KIP-932) and streams (KIP-1071) groups.

use alloc::string::String;

use super::BrokerConfig;
use super::keys::field;
use crate::config::Kind::{AnyCase, Int, List};
use crate::config::{ConfigError, ConfigErrorKind, ConfigKey, ConsumerAssignor, Effect, GroupConfig};

const I32_MAX: i64 = i32::MAX as i64;

/// Builds the rows of keys that are defaults or bounds of group keys. The group keys look them up by name.
macro_rules! group_defaults {
    ($($name:literal, $kind:expr => $default:literal, $doc:literal;)*) => {
        &[$(ConfigKey {
            name: $name,
            kind: $kind,
            default: Some($default),
            synonyms: &[],
            doc: $doc,
            effect: Effect::Field(|_, _| Ok(())),
        }),*]
    };
}

pub(super) const GROUP_COORDINATOR_KEYS: &[ConfigKey<BrokerConfig>] = &[
    field(
        "group.consumer.assignors",
        List(&[]),
        Some("uniform,range"),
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
            Ok(())
        },
    ),
    field(
        "group.consumer.max.size",
        Int(1, I32_MAX),
        Some("2147483647"),
        "Maximum number of members of a KIP-848 consumer group.",
        |config, value| {
            config.groups.consumer_members_max = value.size();
            Ok(())
        },
    ),
    field(
        "group.consumer.migration.policy",
        AnyCase(&["DISABLED", "DOWNGRADE", "UPGRADE", "BIDIRECTIONAL"]),
        Some("bidirectional"),
        "Allowed migration directions between the classic and consumer protocols.",
        |config, value| {
            let allows =
                |direction: &str| [direction, "bidirectional"].iter().any(|it| value.text().eq_ignore_ascii_case(it));
            config.groups.allows_upgrade = allows("upgrade");
            config.groups.allows_downgrade = allows("downgrade");
            Ok(())
        },
    ),
    field(
        "group.coordinator.rebalance.protocols",
        List(&["consumer", "classic", "share", "streams"]),
        Some("classic,consumer,streams"),
        "Enabled rebalance protocols.",
        |config, value| {
            config.groups.is_consumer_protocol_enabled = value.list().iter().any(|it| it == "consumer");
            config.groups.is_streams_protocol_enabled = value.list().iter().any(|it| it == "streams");
            Ok(())
        },
    ),
    field("group.share.assignors", List(&[]), Some("simple"), "The assignor of share groups.", |_, value| match value
        .list()
    {
        [name] if name == "simple" || name == "org.apache.kafka.coordinator.group.assignor.SimpleAssignor" => Ok(()),
        _ => Err("must be simple".into()),
    }),
    field(
        "group.share.max.share.sessions",
        Int(1, I32_MAX),
        Some("2000"),
        "Maximum number of share sessions of a broker.",
        |config, value| {
            config.groups.share_sessions_max = value.size();
            Ok(())
        },
    ),
    field(
        "group.share.max.size",
        Int(1, 1000),
        Some("200"),
        "Maximum number of members of a share group.",
        |config, value| {
            config.groups.share_members_max = value.size();
            Ok(())
        },
    ),
    field("group.streams.assignors", List(&[]), Some("sticky"), "The assignor of streams groups.", |_, value| {
        match value.list() {
            [name]
                if name == "sticky"
                    || name.starts_with("org.apache.kafka.") && name.ends_with(".StickyTaskAssignor") =>
            {
                Ok(())
            }
            _ => Err("must be sticky".into()),
        }
    }),
    field(
        "group.streams.max.size",
        Int(1, I32_MAX),
        Some("2147483647"),
        "Maximum number of members of a streams group.",
        |config, value| {
            config.groups.streams_members_max = value.size();
            Ok(())
        },
    ),
];

pub(super) const GROUP_DEFAULT_KEYS: &[ConfigKey<BrokerConfig>] = group_defaults! {
    "group.consumer.assignment.interval.ms", Int(0, I32_MAX) => "1000",
        "Minimum time between assignments of a KIP-848 consumer group.";
    "group.consumer.heartbeat.interval.ms", Int(1, I32_MAX) => "5000",
        "Heartbeat interval for members of KIP-848 consumer groups.";
    "group.consumer.max.assignment.interval.ms", Int(0, I32_MAX) => "15000",
        "Maximum assignment interval that a consumer group may set.";
    "group.consumer.max.heartbeat.interval.ms", Int(1, I32_MAX) => "15000",
        "Maximum heartbeat interval that a consumer group may set.";
    "group.consumer.max.session.timeout.ms", Int(1, I32_MAX) => "60000",
        "Maximum session timeout that a consumer group may set.";
    "group.consumer.min.assignment.interval.ms", Int(0, I32_MAX) => "0",
        "Minimum assignment interval that a consumer group may set.";
    "group.consumer.min.heartbeat.interval.ms", Int(1, I32_MAX) => "5000",
        "Minimum heartbeat interval that a consumer group may set.";
    "group.consumer.min.session.timeout.ms", Int(1, I32_MAX) => "45000",
        "Minimum session timeout that a consumer group may set.";
    "group.consumer.session.timeout.ms", Int(1, I32_MAX) => "45000",
        "Session timeout for members of a KIP-848 consumer group.";
    "group.share.assignment.interval.ms", Int(0, I32_MAX) => "1000",
        "Minimum time between assignments of a share group.";
    "group.share.delivery.count.limit", Int(2, 10) => "5",
        "Maximum delivery attempts per record in a share group.";
    "group.share.heartbeat.interval.ms", Int(1, I32_MAX) => "5000",
        "Heartbeat interval for members of share groups.";
    "group.share.max.assignment.interval.ms", Int(0, I32_MAX) => "15000",
        "Maximum assignment interval that a share group may set.";
    "group.share.max.delivery.count.limit", Int(5, 25) => "10",
        "Maximum delivery limit that a share group may set.";
    "group.share.max.heartbeat.interval.ms", Int(1, I32_MAX) => "15000",
        "Maximum heartbeat interval that a share group may set.";
    "group.share.max.partition.max.record.locks", Int(2000, 10_000) => "4000",
        "Maximum number of locked records per partition that a share group may set.";
    "group.share.max.record.lock.duration.ms", Int(30_000, 3_600_000) => "60000",
        "Maximum record lock duration that a share group may set.";
    "group.share.max.session.timeout.ms", Int(1, I32_MAX) => "60000",
        "Maximum session timeout that a share group may set.";
    "group.share.min.assignment.interval.ms", Int(0, I32_MAX) => "0",
        "Minimum assignment interval that a share group may set.";
    "group.share.min.delivery.count.limit", Int(2, 5) => "2",
        "Minimum delivery limit that a share group may set.";
    "group.share.min.heartbeat.interval.ms", Int(1, I32_MAX) => "5000",
        "Minimum heartbeat interval that a share group may set.";
    "group.share.min.partition.max.record.locks", Int(100, 2000) => "100",
        "Minimum number of locked records per partition that a share group may set.";
    "group.share.min.record.lock.duration.ms", Int(1000, 30_000) => "15000",
        "Minimum record lock duration that a share group may set.";
    "group.share.min.session.timeout.ms", Int(1, I32_MAX) => "45000",
        "Minimum session timeout that a share group may set.";
    "group.share.partition.max.record.locks", Int(100, 10_000) => "2000",
        "How many records of a partition a share group may have locked.";
    "group.share.record.lock.duration.ms", Int(1000, 3_600_000) => "30000",
        "Duration of a share group's record acquisition lock.";
    "group.share.session.timeout.ms", Int(1, I32_MAX) => "45000",
        "Session timeout for members of a share group.";
    "group.streams.assignment.interval.ms", Int(0, I32_MAX) => "1000",
        "Minimum time between assignments of a streams group.";
    "group.streams.heartbeat.interval.ms", Int(1, I32_MAX) => "5000",
        "Heartbeat interval for members of streams groups.";
    "group.streams.initial.rebalance.delay.ms", Int(0, I32_MAX) => "3000",
        "How long the first rebalance of a new streams group waits for more members.";
    "group.streams.max.assignment.interval.ms", Int(0, I32_MAX) => "15000",
        "Maximum assignment interval that a streams group may set.";
    "group.streams.max.heartbeat.interval.ms", Int(1, I32_MAX) => "15000",
        "Maximum heartbeat interval that a streams group may set.";
    "group.streams.max.session.timeout.ms", Int(1, I32_MAX) => "60000",
        "Maximum session timeout that a streams group may set.";
    "group.streams.max.standby.replicas", Int(0, I32_MAX) => "2",
        "Maximum number of standby replicas that a streams group may set.";
    "group.streams.min.assignment.interval.ms", Int(0, I32_MAX) => "0",
        "Minimum assignment interval that a streams group may set.";
    "group.streams.min.heartbeat.interval.ms", Int(1, I32_MAX) => "5000",
        "Minimum heartbeat interval that a streams group may set.";
    "group.streams.min.session.timeout.ms", Int(1, I32_MAX) => "45000",
        "Minimum session timeout that a streams group may set.";
    "group.streams.num.standby.replicas", Int(0, I32_MAX) => "0",
        "Standby replicas of each task of a streams group.";
    "group.streams.rack.aware.assignment.tags", List(&[]) => "",
        "Tags of clients over which standby replicas are spread.";
    "group.streams.session.timeout.ms", Int(1, I32_MAX) => "45000",
        "Session timeout for members of a streams group.";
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
