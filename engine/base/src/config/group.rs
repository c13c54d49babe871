//! Per-group keys of consumer (KIP-848), share (KIP-932) and streams (KIP-1071) groups.

use alloc::string::String;
use alloc::vec::Vec;

use super::error::ConfigErrorKind;
use super::key::{ConfigKey, Effect, I32_MAX, Kind, Value, find, keys, set_defaults};

/// The effective configuration of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupConfig {
    /// The `consumer.*` keys.
    pub consumer: MembershipConfig,
    /// The `share.*` keys that concern membership.
    pub share: MembershipConfig,
    /// `share.auto.offset.reset`.
    pub share_offset_reset: ShareOffsetReset,
    /// `share.delivery.count.limit`.
    pub share_delivery_count_limit: i32,
    /// `share.isolation.level` is `read_committed`.
    pub share_reads_committed: bool,
    /// `share.partition.max.record.locks`.
    pub share_record_locks_max: usize,
    /// `share.record.lock.duration.ms`.
    pub share_lock_duration_ms: i32,
    /// `share.renew.acknowledge.enable`.
    pub share_allows_renew: bool,
    /// `corelog.share.ordered`.
    pub share_order: ShareOrder,
    /// `corelog.share.retry.backoff.ms`.
    pub share_retry_backoff_ms: u64,
    /// `errors.deadletterqueue.topic.name`; `None` if empty.
    pub dead_letter_topic: Option<String>,
    /// `errors.deadletterqueue.copy.record.enable`.
    pub dead_letter_copies_record: bool,
    /// The `streams.*` keys that concern membership.
    pub streams: MembershipConfig,
    /// `streams.initial.rebalance.delay.ms`.
    pub streams_initial_delay_ms: u64,
    /// `streams.num.standby.replicas`.
    pub standby_replicas: usize,
    /// `streams.rack.aware.assignment.tags`.
    pub rack_aware_tags: Vec<String>,
}

/// The timing of a group's membership protocol. All values are non-negative.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MembershipConfig {
    /// `PROTOCOL.assignment.interval.ms`: minimum time between target assignments.
    pub assignment_interval_ms: i32,
    /// `PROTOCOL.heartbeat.interval.ms`.
    pub heartbeat_interval_ms: i32,
    /// `PROTOCOL.session.timeout.ms`.
    pub session_timeout_ms: i32,
}

/// The position at which a share group starts to read a topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ShareOffsetReset {
    /// The log end offset.
    #[default]
    Latest,
    /// The log start offset.
    Earliest,
    /// The first record that is at most this many milliseconds old.
    ByDuration(i64),
}

/// The records of a partition that a share group processes one after another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ShareOrder {
    /// `false`: none.
    #[default]
    None,
    /// `true`: all.
    Partition,
    /// `key`: those with the same key.
    Key,
}

impl GroupConfig {
    /// Returns the configuration of a group without overrides. `broker_value` returns the value of a broker key that is set.
    pub(super) fn from_synonyms<'a>(broker_value: impl Fn(&str) -> Option<&'a Value>) -> Self {
        let mut config = Self::default();
        set_defaults(GROUP_KEYS, &mut config);
        for row in GROUP_KEYS {
            if let Some(value) = row.synonyms.iter().find_map(|synonym| broker_value(synonym.name)) {
                config.set(row, value).expect("keys with a synonym accept every value of their type");
            }
        }
        config
    }

    pub(super) fn set(&mut self, row: &ConfigKey<Self>, value: &Value) -> Result<(), ConfigErrorKind> {
        match row.effect {
            Effect::Field(set) => set(self, value),
            Effect::TopicDefault | Effect::Ignored => Ok(()),
        }
    }
}

/// Returns the default of a list-valued group key, or `None` for other keys.
#[must_use]
pub fn group_list_default(name: &str) -> Option<&'static str> {
    find(GROUP_KEYS, name)?.list_default()
}

/// Returns `true` if the group key has no effect.
#[must_use]
pub fn is_ignored_for_groups(name: &str) -> bool {
    find(GROUP_KEYS, name).is_none_or(|row| matches!(row.effect, Effect::Ignored))
}

/// Keys that Kafka describes only if they are set.
pub(super) const INTERNAL_GROUP_KEYS: &[&str] = &[
    "consumer.assignor.offload.enable",
    "share.assignor.offload.enable",
    "streams.acceptable.recovery.lag",
    "streams.assignor.offload.enable",
    "streams.num.warmup.replicas",
    "streams.task.offset.interval.ms",
];

pub(super) const GROUP_KEYS: &[ConfigKey<GroupConfig>] = keys! {
    "consumer.assignment.interval.ms", Int(0, I32_MAX) => Some("1000"), of "group.consumer.assignment.interval.ms",
        "Minimum time between assignments of the consumer group.",
        |config, value| config.consumer.assignment_interval_ms = value.int();
    "consumer.heartbeat.interval.ms", Int(1, I32_MAX) => Some("5000"), of "group.consumer.heartbeat.interval.ms",
        "Heartbeat interval for members of the consumer group.",
        |config, value| config.consumer.heartbeat_interval_ms = value.int();
    "consumer.session.timeout.ms", Int(1, I32_MAX) => Some("45000"), of "group.consumer.session.timeout.ms",
        "Session timeout for members of the consumer group.",
        |config, value| config.consumer.session_timeout_ms = value.int();
    "corelog.share.ordered", AnyCase(&["false", "true", "key"]) => Some("false"),
        "Whether a record is delivered only after the previous one of its partition (true) or of its key (key) is \
         finished.",
        |config, value| config.share_order = share_order(value.text());
    "corelog.share.retry.backoff.ms", Int(0, I32_MAX) => Some("0"),
        "Delay before a record is delivered again after it was released or its lock expired.",
        |config, value| config.share_retry_backoff_ms = value.unsigned();
    "errors.deadletterqueue.copy.record.enable", Boolean => Some("false"),
        "Whether dead-letter records include the original record's contents.",
        |config, value| config.dead_letter_copies_record = value.boolean();
    "errors.deadletterqueue.topic.name", Text => Some(""),
        "Dead-letter topic of the share group; empty to disable.",
        |config, value| config.dead_letter_topic = dead_letter_topic(value.text())?;
    "share.assignment.interval.ms", Int(0, I32_MAX) => Some("1000"), of "group.share.assignment.interval.ms",
        "Minimum time between assignments of the share group.",
        |config, value| config.share.assignment_interval_ms = value.int();
    "share.auto.offset.reset", Text => Some("latest"),
        "Initial position of the share group: latest, earliest, or by_duration: followed by an ISO 8601 \
         duration.",
        |config, value| config.share_offset_reset = offset_reset(value.text())?;
    "share.delivery.count.limit", Int(2, I32_MAX) => Some("5"), of "group.share.delivery.count.limit",
        "Maximum delivery attempts per record.",
        |config, value| config.share_delivery_count_limit = value.int();
    "share.heartbeat.interval.ms", Int(1, I32_MAX) => Some("5000"), of "group.share.heartbeat.interval.ms",
        "Heartbeat interval for members of the share group.",
        |config, value| config.share.heartbeat_interval_ms = value.int();
    "share.isolation.level", Choice(&["read_committed", "read_uncommitted"]) => Some("read_uncommitted"),
        "Whether the share group gets records of transactions that are not committed.",
        |config, value| config.share_reads_committed = value.text() == "read_committed";
    "share.partition.max.record.locks", Int(100, I32_MAX) => Some("2000"), of "group.share.partition.max.record.locks",
        "Maximum number of acquired records per partition.",
        |config, value| config.share_record_locks_max = value.size();
    "share.record.lock.duration.ms", Int(1000, I32_MAX) => Some("30000"), of "group.share.record.lock.duration.ms",
        "Duration of a record acquisition lock.",
        |config, value| config.share_lock_duration_ms = value.int();
    "share.renew.acknowledge.enable", Boolean => Some("true"),
        "Whether members may renew acquisition locks.",
        |config, value| config.share_allows_renew = value.boolean();
    "share.session.timeout.ms", Int(1, I32_MAX) => Some("45000"), of "group.share.session.timeout.ms",
        "Session timeout for members of the share group.",
        |config, value| config.share.session_timeout_ms = value.int();
    "streams.assignment.interval.ms", Int(0, I32_MAX) => Some("1000"), of "group.streams.assignment.interval.ms",
        "Minimum time between assignments of the streams group.",
        |config, value| config.streams.assignment_interval_ms = value.int();
    "streams.assignor.name", Text => Some("sticky"),
        "The assignor of the streams group; the first of the broker's if none is set.",
        |_config, value| check_assignor(value.text())?;
    "streams.heartbeat.interval.ms", Int(1, I32_MAX) => Some("5000"), of "group.streams.heartbeat.interval.ms",
        "Heartbeat interval for members of the streams group.",
        |config, value| config.streams.heartbeat_interval_ms = value.int();
    "streams.initial.rebalance.delay.ms", Int(0, I32_MAX) => Some("3000"), of "group.streams.initial.rebalance.delay.ms",
        "How long the first rebalance of the streams group waits for more members.",
        |config, value| config.streams_initial_delay_ms = value.unsigned();
    "streams.num.standby.replicas", Int(0, I32_MAX) => Some("0"), of "group.streams.num.standby.replicas",
        "Standby replicas of each task of the streams group.",
        |config, value| config.standby_replicas = value.size();
    "streams.rack.aware.assignment.tags", List(&[]) => Some(""), of "group.streams.rack.aware.assignment.tags",
        "Tags of members over which standby replicas are spread.",
        |config, value| config.rack_aware_tags = value.list().to_vec();
    "streams.session.timeout.ms", Int(1, I32_MAX) => Some("45000"), of "group.streams.session.timeout.ms",
        "Session timeout for members of the streams group.",
        |config, value| config.streams.session_timeout_ms = value.int();
    "consumer.assignor.offload.enable", Boolean => None,
        "Whether assignments of the consumer group are computed on another thread.";
    "share.assignor.offload.enable", Boolean => None,
        "Whether assignments of the share group are computed on another thread.";
    "streams.assignor.offload.enable", Boolean => None,
        "Whether assignments of the streams group are computed on another thread.";
    "streams.acceptable.recovery.lag", Kind::Long(0, i64::MAX) => Some("10000"),
        "Lag up to which a member counts as caught up with a task.";
    "streams.num.warmup.replicas", Int(0, I32_MAX) => Some("2"),
        "Warm-up tasks of the streams group.";
    "streams.task.offset.interval.ms", Int(1, I32_MAX) => Some("60000"),
        "Interval at which members report the offsets of their tasks.";
};

fn share_order(text: &str) -> ShareOrder {
    match &*text.to_ascii_lowercase() {
        "true" => ShareOrder::Partition,
        "key" => ShareOrder::Key,
        _ => ShareOrder::None,
    }
}

fn offset_reset(text: &str) -> Result<ShareOffsetReset, ConfigErrorKind> {
    match text {
        "latest" => Ok(ShareOffsetReset::Latest),
        "earliest" => Ok(ShareOffsetReset::Earliest),
        _ => (text.strip_prefix("by_duration:").and_then(duration_ms).map(ShareOffsetReset::ByDuration))
            .ok_or_else(|| "must be latest, earliest or by_duration:PnDTnHnMn.nS".into()),
    }
}

fn check_assignor(name: &str) -> Result<(), ConfigErrorKind> {
    if name == "sticky" {
        return Ok(());
    }
    let requirement =
        alloc::format!("'{name:.100}' is not a registered task assignor. Registered assignors are: [sticky]");
    Err(ConfigErrorKind::Requirement(requirement))
}

fn dead_letter_topic(name: &str) -> Result<Option<String>, ConfigErrorKind> {
    if name.starts_with("__") {
        return Err("DLQ topic name must not start with '__'".into());
    }
    Ok(if name.is_empty() { None } else { Some(name.into()) })
}

/// Parses an ISO 8601 duration of the form `PnDTnHnMn.nS` with at least one component.
fn duration_ms(text: &str) -> Option<i64> {
    let rest = text.strip_prefix('P').filter(|rest| !rest.is_empty() && !rest.ends_with('T'))?;
    let (days, time) = rest.split_once('T').unwrap_or((rest, ""));
    let days_ms = sum_components(days, &[('D', 86_400_000)])?;
    let time_ms = sum_components(time, &[('H', 3_600_000), ('M', 60_000), ('S', 1_000)])?;
    days_ms.checked_add(time_ms)
}

/// Adds up components such as `3H4M`. `units` has their letters in the required order, each with its milliseconds.
fn sum_components(mut text: &str, units: &[(char, i64)]) -> Option<i64> {
    let is_number = |digits: &str| !digits.is_empty() && digits.bytes().all(|digit| digit.is_ascii_digit());
    let mut total: i64 = 0;
    for (unit, factor) in units {
        let Some((number, rest)) = text.split_once(*unit) else { continue };
        let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
        // Only seconds may have a fraction.
        if !is_number(whole) || !is_number(fraction) || (*unit != 'S' && number.contains('.')) {
            return None;
        }

        let whole_ms = whole.parse::<i64>().ok()?.checked_mul(*factor)?;
        let fraction_ms = fraction.bytes().zip([100, 10, 1]).map(|(digit, ms)| i64::from(digit - b'0') * ms).sum();
        total = total.checked_add(whole_ms)?.checked_add(fraction_ms)?;
        text = rest;
    }
    if text.is_empty() { Some(total) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::BrokerConfig;

    #[test]
    fn iso_8601_durations() {
        for (good, ms) in [("P1D", 86_400_000), ("PT1H", 3_600_000), ("PT1M2.5S", 62_500), ("P2DT3H4M5S", 183_845_000)]
        {
            assert_eq!(duration_ms(good), Some(ms), "{good}");
        }
        for bad in ["", "P", "1D", "PT", "P1H", "PT1D", "P1.5D", "PT1S2M", "P1DT", "PT.S", "P999999999999999D"] {
            assert_eq!(duration_ms(bad), None, "{bad}");
        }
    }

    #[test]
    fn overrides_are_capped_at_the_broker_bounds() {
        let mut broker = BrokerConfig::default();
        broker.set("group.share.delivery.count.limit", "7").unwrap();
        let overrides = [("consumer.session.timeout.ms", "90000"), ("share.auto.offset.reset", "never")];
        let config = GroupConfig::with_overrides(&broker, &overrides.map(|(k, v)| (k.into(), v.into())).into());
        assert_eq!((config.consumer.session_timeout_ms, config.share.session_timeout_ms), (60_000, 45_000));
        assert_eq!((config.share_delivery_count_limit, config.share_offset_reset), (7, ShareOffsetReset::Latest));
    }
}
