//! Validation and description of GROUP and CLIENT_METRICS config resources.
//!
//! Overrides are validated when they are set. Broker bounds can change later, so users of a value must check it again.

mod client_metrics;
mod group;

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use client_metrics::CLIENT_METRICS_KEYS;
pub use client_metrics::{ClientMetricsConfig, MatchField};
use corelog_wire::api::describe_configs::{CLIENT_METRICS_SOURCE, GROUP_SOURCE};
use group::{GROUP_KEYS, INTERNAL_GROUP_KEYS};
pub use group::{GroupConfig, MembershipConfig, ShareOffsetReset};

use super::broker::{BrokerConfig, row};
use super::description::{ConfigDescription, describe_resource};
use super::error::ConfigError;
use super::key::{ConfigKey, Effect, Kind, Value, find};

/// Validates a group's overrides. Fails on the first invalid one.
pub fn check_group(broker: &BrokerConfig, configs: &BTreeMap<String, String>) -> Result<(), ConfigError> {
    let number = |key: &str| configs.get(key).and_then(|text| text.trim().parse::<i64>().ok());
    for (name, text) in configs {
        if INTERNAL_GROUP_KEYS.contains(&name.as_str()) {
            continue;
        }
        let Some(key) = find(GROUP_KEYS, name) else { return Err(unknown(name, GROUP_KEYS, "group")) };
        let value = key.parse(text)?;
        GroupConfig::default().set(key, &value).map_err(|kind| ConfigError::new(name, kind))?;
        if let Value::Number(value) = value {
            check_bounds(broker, name, value)?;
        }
    }
    for protocol in ["consumer", "share", "streams"] {
        let (session, heartbeat) =
            (format!("{protocol}.session.timeout.ms"), format!("{protocol}.heartbeat.interval.ms"));
        if !configs.contains_key(&session) && !configs.contains_key(&heartbeat) {
            continue;
        }
        let broker_default = |key: &str| broker_number(broker, &format!("group.{key}"));
        let session_ms = number(&session).or_else(|| broker_default(&session));
        let heartbeat_ms = number(&heartbeat).or_else(|| broker_default(&heartbeat));
        if session_ms <= heartbeat_ms {
            return Err(ConfigError::new(&session, format!("must be greater than {heartbeat}")));
        }
    }
    Ok(())
}

/// Returns the broker's `group.PROTOCOL.min.*` and `group.PROTOCOL.max.*` for a group key.
fn bounds(broker: &BrokerConfig, name: &str) -> (Option<i64>, Option<i64>) {
    let Some((protocol, rest)) = name.split_once('.') else { return (None, None) };
    let rest = if rest == "num.standby.replicas" { "standby.replicas" } else { rest };
    let bound = |which: &str| broker_number(broker, &format!("group.{protocol}.{which}.{rest}"));
    (bound("min"), bound("max"))
}

fn check_bounds(broker: &BrokerConfig, name: &str, value: i64) -> Result<(), ConfigError> {
    let requirement = match bounds(broker, name) {
        (Some(min), Some(max)) if !(min..=max).contains(&value) => format!("in the range {min} to {max} inclusive"),
        (Some(min), None) if value < min => format!("greater than or equal to {min}"),
        (None, Some(max)) if value > max => format!("less than or equal to {max}"),
        _ => return Ok(()),
    };
    Err(ConfigError::new(name, format!("must be {requirement}")))
}

/// Returns the effective value of an integer broker key.
fn broker_number(broker: &BrokerConfig, name: &str) -> Option<i64> {
    match broker.effective_value(name) {
        Some(Value::Number(number)) => Some(*number),
        _ => row(name)?.default?.parse().ok(),
    }
}

/// Describes the requested keys of a group with the given overrides.
pub fn describe_group(
    broker: &BrokerConfig,
    overrides: &BTreeMap<String, String>,
    is_requested: impl Fn(&str) -> bool,
) -> Vec<ConfigDescription> {
    describe_resource(broker, GROUP_KEYS, overrides, GROUP_SOURCE, is_requested)
}

/// Describes the requested keys of a client metrics subscription.
pub fn describe_client_metrics(
    broker: &BrokerConfig,
    overrides: &BTreeMap<String, String>,
    is_requested: impl Fn(&str) -> bool,
) -> Vec<ConfigDescription> {
    describe_resource(broker, CLIENT_METRICS_KEYS, overrides, CLIENT_METRICS_SOURCE, is_requested)
}

/// Returns the default of a list-valued group key, or `None` for other keys.
#[must_use]
pub fn group_list_default(name: &str) -> Option<&'static str> {
    list_default(GROUP_KEYS, name)
}

/// Returns the default of a list-valued client metrics key, or `None` for other keys.
#[must_use]
pub fn client_metrics_list_default(name: &str) -> Option<&'static str> {
    list_default(CLIENT_METRICS_KEYS, name)
}

fn list_default<C>(table: &'static [ConfigKey<C>], name: &str) -> Option<&'static str> {
    let row = find(table, name)?;
    matches!(row.kind, Kind::List(_)).then_some(row.default.unwrap_or(""))
}

/// Returns `true` if the group key has no effect.
#[must_use]
pub fn is_ignored_for_groups(name: &str) -> bool {
    find(GROUP_KEYS, name).is_none_or(|row| matches!(row.effect, Effect::Ignored))
}

fn unknown<C>(name: &str, table: &'static [ConfigKey<C>], resource: &'static str) -> ConfigError {
    ConfigError::unknown(name, resource, table.iter().map(|row| row.name))
}

/// Splits a comma-separated list into trimmed, non-empty elements.
fn split_list(text: &str) -> impl Iterator<Item = String> {
    text.split(',').map(|word| word.trim().to_string()).filter(|word| !word.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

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
    fn overrides_take_precedence() {
        let broker = BrokerConfig::default();
        let overrides = configs(&[("consumer.session.timeout.ms", "50000")]);
        let all = describe_group(&broker, &overrides, |_| true);
        assert_eq!(all.len(), GROUP_KEYS.len());
        let of = |name: &str| all.iter().find(|it| it.name == name).unwrap();
        let session = of("consumer.session.timeout.ms");
        assert_eq!((session.value.as_deref(), session.source), (Some("50000"), GROUP_SOURCE));
        assert_eq!(of("share.session.timeout.ms").value.as_deref(), Some("45000"));
        let metrics =
            describe_client_metrics(&broker, &configs(&[("interval.ms", "100")]), |name| name == "interval.ms");
        assert_eq!((metrics[0].value.as_deref(), metrics[0].source), (Some("100"), CLIENT_METRICS_SOURCE));
    }
}
