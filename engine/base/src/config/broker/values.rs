//! The values that are set for broker keys, by source.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};

use super::dynamic::{Dynamic, Values};
use super::per_listener::PREFIX;
use super::row;
use crate::config::{ConfigKey, TopicConfig, Value};

/// The static and dynamic values of a broker, from which the settings of its components are derived.
#[derive(Clone, Debug, Default)]
pub struct BrokerValues {
    /// Static values, set at startup.
    pub(super) explicit: Values,
    /// Static values of keys with a listener prefix, by lower-case name.
    pub(in crate::config) per_listener: BTreeMap<String, Value>,
    pub(in crate::config) dynamic: Dynamic,
}

impl BrokerValues {
    /// Returns the static value of a key, if one was set.
    #[must_use]
    pub fn explicit(&self, name: &str) -> Option<String> {
        self.explicit.get(name).map(ToString::to_string)
    }

    /// Returns the highest-precedence value set for a key, not counting its default.
    pub(in crate::config) fn effective_value(&self, name: &str) -> Option<&Value> {
        let Dynamic { per_broker, cluster } = &self.dynamic;
        per_broker.values.get(name).or_else(|| cluster.values.get(name)).or_else(|| self.explicit.get(name))
    }

    pub(super) fn is_set(&self, name: &str) -> bool {
        self.explicit.contains_key(name)
    }

    /// Returns the value that a topic inherits for a key: that of the first synonym that is set, or else the default.
    #[must_use]
    pub fn topic_default(&self, row: &ConfigKey<TopicConfig>) -> Option<String> {
        for synonym in row.synonyms {
            if let Some(value) = self.effective_value(synonym.name) {
                return Some(row.kind.normalize(&value.scaled(synonym.factor)).to_string());
            }
        }
        row.default.map(ToString::to_string)
    }

    /// Returns the value of `key` for the listener named `listener`: `listener.name.<listener>.<key>`, else `<key>`,
    /// else the default. `None` if the key is unset and has no default.
    ///
    /// # Panics
    /// If `key` is not a broker key.
    #[must_use]
    pub fn listener_value(&self, listener: &str, key: &str) -> Option<Value> {
        let row = row(key).expect("key is known");
        let set = self.prefixed_value(&format!("{PREFIX}{listener}.{key}")).or_else(|| self.effective_value(key));
        set.cloned().or_else(|| row.parse(row.default?).ok())
    }

    /// Like [`Self::listener_value`], but `listener.name.<listener>.<mechanism>.<key>` takes precedence.
    #[must_use]
    pub fn mechanism_value(&self, listener: &str, mechanism: &str, key: &str) -> Option<Value> {
        let set = self.prefixed_value(&format!("{PREFIX}{listener}.{mechanism}.{key}"));
        set.cloned().or_else(|| self.listener_value(listener, key))
    }

    /// Returns the value of a key with a listener prefix, without any fallback. Case is ignored.
    #[must_use]
    pub fn prefixed_value(&self, name: &str) -> Option<&Value> {
        let name = name.to_ascii_lowercase();
        let levels = [&self.dynamic.per_broker.per_listener, &self.dynamic.cluster.per_listener, &self.per_listener];
        levels.into_iter().find_map(|values| values.get(&name))
    }

    /// Whether `process.roles` includes `role`. A node has both roles by default.
    pub(super) fn has_role(&self, role: &str) -> bool {
        self.explicit.get("process.roles").is_none_or(|roles| roles.list().iter().any(|it| it == role))
    }

    pub(super) fn inter_broker_name(&self) -> String {
        let name = self.explicit("inter.broker.listener.name").or(self.explicit("security.inter.broker.protocol"));
        name.map_or("PLAINTEXT".into(), |name| name.to_ascii_uppercase())
    }

    /// Whether the static configuration has a private key for the listener.
    pub(super) fn has_static_key(&self, listener: &str) -> bool {
        let prefix = format!("listener.name.{}.", listener.to_ascii_lowercase());
        let keys = ["ssl.keystore.location", "ssl.keystore.key"];
        keys.iter().any(|key| self.is_set(key) || self.per_listener.contains_key(&format!("{prefix}{key}")))
    }
}
