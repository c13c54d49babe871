//! Validates and applies the overrides of topics and groups, whose defaults and bounds come from the broker.
//!
//! Overrides are validated when they are set. Broker bounds can change later, so stored values are checked again when
//! they are applied.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use corelog_wire::mirror;

use super::broker::{BrokerConfig, is_broker_key, row};
use super::error::{ConfigError, ConfigErrorKind, Hint};
use super::group::{GROUP_KEYS, GroupConfig};
use super::key::{ConfigKey, Effect, Kind, Value, find, unknown};
use super::topic::{TOPIC_KEYS, TopicConfig};

/// The topic key with which Kafka's tests and those of applications get small segments. It is described only if it is set.
pub(super) static INTERNAL_SEGMENT_BYTES: ConfigKey<TopicConfig> = ConfigKey {
    name: "internal.segment.bytes",
    kind: Kind::Int(1, i32::MAX as i64),
    default: None,
    synonyms: &[],
    doc: "Replaces `segment.bytes`, without its minimum. Intended for tests.",
    effect: Effect::Field(|_, _| Ok(())),
};

impl TopicConfig {
    /// Applies and validates a topic's overrides, as for CreateTopics and AlterConfigs. Fails on the first invalid one.
    pub fn with_overrides(&self, overrides: &BTreeMap<String, String>) -> Result<Self, ConfigError> {
        let mut config = self.clone();
        for (name, text) in overrides {
            config.set(name, text)?;
        }
        config.check(|name| overrides.contains_key(name))?;
        config.apply_internal_segment_bytes(overrides);
        config.apply_schedule();
        Ok(config)
    }

    /// Applies overrides loaded from metadata. Those that are no longer valid are skipped and returned as errors, so
    /// that they cannot prevent startup. Compaction lags that conflict with a changed default are kept.
    #[must_use]
    pub fn with_stored(&self, overrides: &BTreeMap<String, String>) -> (Self, Vec<ConfigError>) {
        // Try all together first: an override may be valid only in combination with another.
        if let Ok(config) = self.with_overrides(overrides) {
            return (config, Vec::new());
        }

        let mut config = self.clone();
        let mut ignored = Vec::new();
        for (name, text) in overrides {
            // Only the broker's minimum segment size can reject a stored value. The compaction lags are not compared,
            // because dropping one could let compaction remove records earlier than the topic's owner allowed.
            let is_checked = |key: &str| key == "segment.bytes" && name == "segment.bytes";

            let mut changed = config.clone();
            match changed.set(name, text).and_then(|()| changed.check(is_checked)) {
                Ok(()) => config = changed,
                Err(error) => ignored.push(error),
            }
        }
        config.apply_internal_segment_bytes(overrides);
        config.apply_schedule();
        (config, ignored)
    }

    /// Call after the checks: this key takes precedence over `segment.bytes`, and is exempt from its minimum.
    fn apply_internal_segment_bytes(&mut self, overrides: &BTreeMap<String, String>) {
        if let Some(Ok(bytes)) =
            overrides.get(INTERNAL_SEGMENT_BYTES.name).map(|text| INTERNAL_SEGMENT_BYTES.parse(text))
        {
            self.segment_bytes = bytes.unsigned();
        }
    }

    fn set(&mut self, name: &str, text: &str) -> Result<(), ConfigError> {
        if name == INTERNAL_SEGMENT_BYTES.name {
            return INTERNAL_SEGMENT_BYTES.parse(text).map(drop);
        }
        // Only a change of the state reads these.
        if mirror::is_continuation(name) {
            return Ok(());
        }
        let row = find(TOPIC_KEYS, name).ok_or_else(|| unknown_topic_key(name))?;
        let value = row.parse(text)?;
        self.apply(row, &value)
    }
}

fn unknown_topic_key(name: &str) -> ConfigError {
    if is_broker_key(name) {
        return ConfigError::new(name, ConfigErrorKind::UnknownKey("topic", Hint::BrokerKey));
    }
    unknown(name, TOPIC_KEYS, "topic")
}

impl GroupConfig {
    /// Applies a group's stored overrides to the broker's defaults. Invalid ones are skipped, and numbers are capped
    /// at the broker's bounds, which may have changed since they were set.
    #[must_use]
    pub fn with_overrides(broker: &BrokerConfig, overrides: &BTreeMap<String, String>) -> Self {
        let mut config = broker.groups.defaults.clone();
        for (name, text) in overrides {
            let Some(row) = find(GROUP_KEYS, name) else { continue };
            let Ok(mut value) = row.parse(text) else { continue };
            if let Value::Number(number) = &mut value {
                let (min, max) = bounds(broker, name);
                *number = (*number).max(min.unwrap_or(i64::MIN)).min(max.unwrap_or(i64::MAX));
            }

            // `check_group` has reported any error to the client that set the value. Here, the default stays in effect.
            let _ = config.set(row, &value);
        }
        config
    }
}

/// Validates a group's overrides. Fails on the first invalid one.
pub fn check_group(broker: &BrokerConfig, configs: &BTreeMap<String, String>) -> Result<(), ConfigError> {
    let number = |key: &str| configs.get(key).and_then(|text| text.trim().parse::<i64>().ok());
    for (name, text) in configs {
        let Some(key) = find(GROUP_KEYS, name) else { return Err(unknown(name, GROUP_KEYS, "group")) };
        let value = key.parse(text)?;
        GroupConfig::default().set(key, &value).map_err(|kind| ConfigError::new(name, kind))?;
        if let Value::Number(value) = value {
            check_bounds(broker, name, value)?;
        }
        if name == "streams.rack.aware.assignment.tags" {
            check_tags(name, text)?;
        }
    }

    for protocol in ["consumer", "share", "streams"] {
        let session = format!("{protocol}.session.timeout.ms");
        let heartbeat = format!("{protocol}.heartbeat.interval.ms");
        if !configs.contains_key(&session) && !configs.contains_key(&heartbeat) {
            continue;
        }

        let broker_default = |key: &str| broker_number(broker, &format!("group.{key}"));
        let session_ms = number(&session).or_else(|| broker_default(&session));
        let heartbeat_ms = number(&heartbeat).or_else(|| broker_default(&heartbeat));
        if session_ms <= heartbeat_ms {
            return Err(ConfigError::new(
                &session,
                ConfigErrorKind::Requirement(format!("must be greater than {heartbeat}")),
            ));
        }
    }
    Ok(())
}

/// Rejects a list with an empty or repeated element.
fn check_tags(name: &str, text: &str) -> Result<(), ConfigError> {
    let mut seen = BTreeSet::new();
    for tag in text.split(',').map(str::trim) {
        if tag.is_empty() && !text.trim().is_empty() {
            return Err(ConfigError::new(name, "values must not be empty"));
        }
        if !seen.insert(tag) {
            return Err(ConfigError::new(
                name,
                ConfigErrorKind::Requirement("must not contain duplicate tag keys.".into()),
            ));
        }
    }
    Ok(())
}

/// Returns the broker's `group.PROTOCOL.min.*` and `group.PROTOCOL.max.*` for a group key.
fn bounds(broker: &BrokerConfig, name: &str) -> (Option<i64>, Option<i64>) {
    // The broker keys of these bounds are internal to Kafka, so its defaults apply.
    match name {
        "streams.num.warmup.replicas" => return (None, Some(20)),
        "streams.task.offset.interval.ms" => return (Some(15_000), None),
        _ => {}
    }

    let Some((protocol, rest)) = name.split_once('.') else { return (None, None) };
    let rest = if rest == "num.standby.replicas" { "standby.replicas" } else { rest };
    let bound = |which: &str| broker_number(broker, &format!("group.{protocol}.{which}.{rest}"));
    (bound("min"), bound("max"))
}

fn check_bounds(broker: &BrokerConfig, name: &str, value: i64) -> Result<(), ConfigError> {
    let requirement = match bounds(broker, name) {
        (Some(min), Some(max)) if !(min..=max).contains(&value) => format!("in the range {min} to {max} inclusive."),
        (Some(min), None) if value < min => format!("greater than or equal to {min}"),
        (None, Some(max)) if value > max => format!("less than or equal to {max}"),
        _ => return Ok(()),
    };
    Err(ConfigError::new(name, ConfigErrorKind::Requirement(format!("must be {requirement}"))))
}

/// Returns the effective value of an integer broker key.
fn broker_number(broker: &BrokerConfig, name: &str) -> Option<i64> {
    match broker.values.effective_value(name) {
        Some(Value::Number(number)) => Some(*number),
        _ => row(name)?.default?.parse().ok(),
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use corelog_wire::api::describe_configs::{CLIENT_METRICS_SOURCE, GROUP_SOURCE};

    use super::*;
    use crate::config::{describe_client_metrics, describe_group};

    fn configs(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect()
    }

    #[test]
    fn group_bounds_match_kafka() {
        let mut broker = BrokerConfig::default();
        let check = |broker: &BrokerConfig, pairs: &[(&str, &str)]| check_group(broker, &configs(pairs)).is_ok();
        for good in [
            &[("consumer.session.timeout.ms", "50000")][..],
            &[("consumer.heartbeat.interval.ms", "6000"), ("consumer.session.timeout.ms", "45000")],
            &[("share.record.lock.duration.ms", "15000")],
            &[("share.auto.offset.reset", "by_duration:P1DT2H")],
            &[("streams.num.standby.replicas", "2")],
            &[("consumer.assignor.offload.enable", "true")],
        ] {
            assert!(check(&broker, good), "{good:?}");
        }
        for bad in [
            &[("consumer.session.timeout.ms", "44999")][..],
            &[("consumer.session.timeout.ms", "60001")],
            &[("consumer.session.timeout.ms", "x")],
            &[("share.delivery.count.limit", "11")],
            &[("share.auto.offset.reset", "sometimes")],
            &[("share.auto.offset.reset", "by_duration:1D")],
            &[("streams.num.standby.replicas", "3")],
            &[("errors.deadletterqueue.topic.name", "__dlq")],
            &[("consumer.session", "1")],
        ] {
            assert!(!check(&broker, bad), "{bad:?}");
        }
        broker.set("group.consumer.min.session.timeout.ms", "1000").unwrap();
        assert!(check(&broker, &[("consumer.session.timeout.ms", "5001")]));
        assert!(!check(&broker, &[("consumer.session.timeout.ms", "5000")]), "a session lasts longer than a heartbeat");
    }

    #[test]
    fn group_errors_have_the_words_of_kafka() {
        for (key, value, expected) in [
            (
                "streams.session.timeout.ms",
                "1",
                "streams.session.timeout.ms must be in the range 45000 to 60000 inclusive.",
            ),
            ("streams.num.warmup.replicas", "25", "streams.num.warmup.replicas must be less than or equal to 20"),
            (
                "streams.task.offset.interval.ms",
                "1",
                "streams.task.offset.interval.ms must be greater than or equal to 15000",
            ),
            (
                "streams.assignor.name",
                "x",
                "streams.assignor.name 'x' is not a registered task assignor. Registered assignors are: [sticky]",
            ),
            ("streams.num.standby.replicas", "3", "streams.num.standby.replicas must be less than or equal to 2"),
            (
                "streams.rack.aware.assignment.tags",
                "a, a",
                "streams.rack.aware.assignment.tags must not contain duplicate tag keys.",
            ),
        ] {
            let configs = configs(&[(key, value)]);
            assert_eq!(check_group(&BrokerConfig::default(), &configs).unwrap_err().client_message(&configs), expected);
        }
        for (tags, is_valid) in [("", true), ("a,b", true), ("a,,b", false), ("a,", false)] {
            let configs = configs(&[("streams.rack.aware.assignment.tags", tags)]);
            assert_eq!(check_group(&BrokerConfig::default(), &configs).is_ok(), is_valid, "{tags}");
        }
    }

    #[test]
    fn group_defaults_and_internal_keys_are_described() {
        let all = describe_group(&BrokerConfig::default(), &configs(&[("streams.num.warmup.replicas", "1")]), |_| true);
        let of = |name: &str| all.iter().find(|it| it.name == name);
        assert_eq!(of("streams.num.warmup.replicas").unwrap().value.as_deref(), Some("1"));
        assert_eq!(of("streams.task.offset.interval.ms"), None);
        assert_eq!(of("streams.assignor.name").unwrap().value.as_deref(), Some("sticky"));

        let synonyms = &of("share.auto.offset.reset").unwrap().synonyms;
        assert_eq!(
            synonyms.iter().map(|it| (&*it.name, it.value.as_deref(), it.source)).collect::<Vec<_>>(),
            [("share.auto.offset.reset", Some("latest"), 5)]
        );
    }

    #[test]
    fn internal_segment_size_has_no_minimum() {
        let broker = BrokerConfig::default();
        let overrides = configs(&[("internal.segment.bytes", "100"), ("segment.bytes", "2000000")]);
        assert_eq!(broker.topic_defaults.with_overrides(&overrides).unwrap().segment_bytes, 100);
        assert!(broker.topic_defaults.with_overrides(&configs(&[("internal.segment.bytes", "0")])).is_err());

        let described =
            |overrides| crate::config::describe_topic(&broker, overrides, |name| name == "internal.segment.bytes");
        assert_eq!(described(&overrides)[0].value.as_deref(), Some("100"));
        assert_eq!(described(&BTreeMap::new()), []);
    }

    #[test]
    fn overrides_take_precedence() {
        let broker = BrokerConfig::default();
        let overrides = configs(&[("consumer.session.timeout.ms", "50000")]);
        let all = describe_group(&broker, &overrides, |_| true);
        assert_eq!(all.len(), GROUP_KEYS.len() - crate::config::group::INTERNAL_GROUP_KEYS.len());
        let of = |name: &str| all.iter().find(|it| it.name == name).unwrap();
        let session = of("consumer.session.timeout.ms");
        assert_eq!((session.value.as_deref(), session.source), (Some("50000"), GROUP_SOURCE));
        assert_eq!(of("share.session.timeout.ms").value.as_deref(), Some("45000"));
        let metrics =
            describe_client_metrics(&broker, &configs(&[("interval.ms", "100")]), |name| name == "interval.ms");
        assert_eq!((metrics[0].value.as_deref(), metrics[0].source), (Some("100"), CLIENT_METRICS_SOURCE));
    }
}
