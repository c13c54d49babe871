//! Per-listener settings: `listener.name.<listener>.<key>` and `listener.name.<listener>.<mechanism>.<key>` (KIP-103,
//! KIP-226).

use alloc::string::String;

use super::{BrokerConfig, row};
use crate::config::{ConfigError, ConfigKey, Value};

pub(super) const PREFIX: &str = "listener.name.";

/// A broker key with a listener prefix.
pub(in crate::config) struct ListenerKey {
    /// The full name, in lower case.
    pub(in crate::config) name: String,
    /// The key without its prefix.
    pub(in crate::config) row: &'static ConfigKey<BrokerConfig>,
}

impl ListenerKey {
    /// Returns `None` unless `name` is a known broker key with a listener prefix.
    pub(in crate::config) fn parse(name: &str) -> Option<Self> {
        let (_listener, key) = name.strip_prefix(PREFIX)?.split_once('.')?;
        let is_per_mechanism =
            |row: &&ConfigKey<_>| row.name.starts_with("sasl.") || row.name == "connections.max.reauth.ms";
        let row = row(key).or_else(|| row(key.split_once('.')?.1).filter(is_per_mechanism))?;
        Some(Self { name: name.to_ascii_lowercase(), row })
    }

    /// Parses a value. An error names the key with its prefix.
    pub(in crate::config) fn value(&self, text: &str) -> Result<Value, ConfigError> {
        let check = |value| match self.row.name {
            "principal.builder.class" => super::authorizer::check_principal_builder(&value).map(|()| value),
            _ => Ok(value),
        };
        self.row.kind.parse(text).and_then(check).map_err(|kind| ConfigError::new(&self.name, kind))
    }

    /// Whether the prefix has an effect on this key.
    pub(in crate::config) fn is_honoured(&self) -> bool {
        let prefixes = ["ssl.", "sasl.", "connections.max.reauth.ms", "principal.builder.class"];
        let is_security = prefixes.iter().any(|prefix| self.row.name.starts_with(prefix));
        (is_security && !super::has_no_effect(self.row)) || super::sockets::is_listener_limit(self.row.name)
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;

    #[test]
    fn most_specific_value_wins() {
        let mut config = BrokerConfig::default();
        let text = |value: Option<Value>| value.map(|value| value.to_string());
        assert_eq!(text(config.values.listener_value("A", "ssl.client.auth")).unwrap(), "none");
        assert_eq!(config.values.mechanism_value("A", "PLAIN", "sasl.jaas.config"), None);
        for (key, value) in [
            ("sasl.jaas.config", "all"),
            ("listener.name.a.sasl.jaas.config", "listener"),
            ("listener.name.a.scram-sha-256.sasl.jaas.config", "mechanism"),
        ] {
            config.set(key, value).unwrap();
        }
        for (listener, mechanism, expected) in
            [("A", "SCRAM-SHA-256", "mechanism"), ("A", "PLAIN", "listener"), ("B", "SCRAM-SHA-256", "all")]
        {
            assert_eq!(text(config.values.mechanism_value(listener, mechanism, "sasl.jaas.config")).unwrap(), expected);
        }
        let error = config.set("listener.name.a.ssl.client.auth", "yes").unwrap_err();
        assert_eq!(error.key, "listener.name.a.ssl.client.auth");
    }
}
