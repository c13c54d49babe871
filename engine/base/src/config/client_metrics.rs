//! Configuration of a client metrics subscription (KIP-714).

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::error::{ConfigError, ConfigErrorKind};
use super::key::{ConfigKey, Effect, I32_MAX, I32_MIN, find, keys, set_defaults, unknown};
use crate::limits::CLIENT_METRICS_MATCHES_MAX;
use crate::pattern::Pattern;

/// Valid push intervals.
const INTERVAL_MS: core::ops::RangeInclusive<u64> = 100..=3_600_000;

pub(super) const CLIENT_METRICS_KEYS: &[ConfigKey<ClientMetricsConfig>] = keys! {
    // The range is checked by `has_valid_interval`.
    "interval.ms", Int(I32_MIN, I32_MAX) => Some("300000"),
        "Interval between telemetry pushes.",
        |config, value| config.interval_ms = u64::try_from(value.number()).unwrap_or(0);
    "match", List(&[]) => Some(""),
        "Client selectors such as client_id=app.*, all of which must match. An empty list matches every client.",
        |config, value| {
            if value.list().len() > CLIENT_METRICS_MATCHES_MAX {
                return Err(format!("more than {CLIENT_METRICS_MATCHES_MAX} patterns").into());
            }
            config.matches = value.list().iter().map(|text| parse_match(text)).collect::<Result<_, _>>()?;
        };
    "metrics", List(&[]) => Some(""),
        "Name prefixes of the metrics to collect, or * for all.",
        |config, value| config.metrics = value.list().iter().flat_map(|text| split_list(text)).collect();
};

/// A parsed client metrics subscription.
#[derive(Clone, Debug)]
pub struct ClientMetricsConfig {
    /// Prefixes of names of metrics; `*` for all.
    pub metrics: Vec<String>,
    /// The time between two pushes, in milliseconds.
    pub interval_ms: u64,
    /// Client selectors, all of which must match.
    pub matches: Vec<(MatchField, Pattern)>,
}

/// Client attribute that a selector matches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MatchField {
    /// Broker-assigned instance id.
    ClientInstanceId,
    /// Client id from the request header.
    ClientId,
    /// Software name from ApiVersions.
    ClientSoftwareName,
    /// Software version from ApiVersions.
    ClientSoftwareVersion,
    /// Remote IP address.
    ClientSourceAddress,
    /// Remote port.
    ClientSourcePort,
}

impl MatchField {
    fn parse(name: &str) -> Option<Self> {
        Some(match name {
            "client_instance_id" => Self::ClientInstanceId,
            "client_id" => Self::ClientId,
            "client_software_name" => Self::ClientSoftwareName,
            "client_software_version" => Self::ClientSoftwareVersion,
            "client_source_address" => Self::ClientSourceAddress,
            "client_source_port" => Self::ClientSourcePort,
            _ => return None,
        })
    }
}

/// Returns the default of a list-valued client metrics key, or `None` for other keys.
#[must_use]
pub fn client_metrics_list_default(name: &str) -> Option<&'static str> {
    find(CLIENT_METRICS_KEYS, name)?.list_default()
}

/// Splits a comma-separated list into trimmed, non-empty elements.
fn split_list(text: &str) -> impl Iterator<Item = String> {
    text.split(',').map(|word| word.trim().to_string()).filter(|word| !word.is_empty())
}

fn parse_match(text: &str) -> Result<(MatchField, Pattern), ConfigErrorKind> {
    let parts: Vec<&str> = text.splitn(3, '=').collect();
    let [name, pattern] = parts[..] else {
        return Err(format!("Illegal client matching pattern: \"{text}\" is not SELECTOR=PATTERN").into());
    };
    let field = MatchField::parse(name.trim())
        .ok_or_else(|| format!("Illegal client matching pattern: unknown selector \"{}\"", name.trim()))?;
    let pattern = Pattern::from_java(pattern.trim())
        .map_err(|error| format!("Illegal client matching pattern: \"{}\": {error}", pattern.trim()))?;
    Ok((field, pattern))
}

impl ClientMetricsConfig {
    /// Parses a subscription. Fails on the first invalid key.
    pub fn parse(configs: &BTreeMap<String, String>) -> Result<Self, ConfigError> {
        let mut config = Self { metrics: Vec::new(), interval_ms: 0, matches: Vec::new() };
        set_defaults(CLIENT_METRICS_KEYS, &mut config);
        for (name, text) in configs {
            let Some(row) = find(CLIENT_METRICS_KEYS, name) else {
                return Err(unknown(name, CLIENT_METRICS_KEYS, "client metrics"));
            };
            let value = row.parse(text)?;
            if let Effect::Field(set) = &row.effect {
                set(&mut config, &value).map_err(|kind| ConfigError::new(name, kind))?;
            }
        }
        Ok(config)
    }

    /// Returns `true` if the push interval is in range. Separate from [`Self::parse`] because Kafka uses a different
    /// error code for it.
    #[must_use]
    pub fn has_valid_interval(&self) -> bool {
        INTERVAL_MS.contains(&self.interval_ms)
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;

    fn parse(pairs: &[(&str, &str)]) -> Result<ClientMetricsConfig, ConfigError> {
        ClientMetricsConfig::parse(&pairs.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect())
    }

    #[test]
    fn parsing_matches_kafka() {
        let config = parse(&[
            ("metrics", "org.apache.kafka.producer., *"),
            ("interval.ms", "100"),
            ("match", "client_software_version = 11\\.1.*, client_id=a"),
        ])
        .unwrap();
        assert_eq!(config.metrics, vec!["org.apache.kafka.producer.", "*"]);
        assert_eq!((config.interval_ms, config.has_valid_interval()), (100, true));
        assert_eq!(config.matches.len(), 2);
        assert!(config.matches[0].1.matches("11.1.7") && config.matches[0].0 == MatchField::ClientSoftwareVersion);
        let defaults = parse(&[]).unwrap();
        assert!(defaults.metrics.is_empty() && defaults.matches.is_empty() && defaults.interval_ms == 300_000);
        for interval in ["99", "3600001", "-5"] {
            assert!(!parse(&[("interval.ms", interval)]).unwrap().has_valid_interval());
        }
        for (key, value) in [
            ("interval.ms", "x"),
            ("match", "client_id"),
            ("match", "name=x"),
            ("match", "client_id=("),
            ("other", "1"),
        ] {
            assert_eq!(parse(&[(key, value)]).unwrap_err().key, key, "{value}");
        }
    }
}
