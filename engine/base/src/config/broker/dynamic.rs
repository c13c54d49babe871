//! Dynamic broker configuration (KIP-226).
//!
//! Precedence is per-broker, cluster-wide, static, default. Dynamic values are stored in the metadata log. Any that
//! have become invalid are skipped and reported, so that they cannot prevent startup.
//!
//! Of the listener and security keys, only key stores, trust stores and connection limits are dynamic. As in the file,
//! unknown keys and those without an effect are accepted, unless they look like security settings.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::sockets::is_listener_limit;
use super::{BrokerConfig, ListenerKey, has_no_effect, is_reloadable, row, undocumented};
use crate::config::error::{ConfigError, ConfigErrorKind};
use crate::config::key::Value;
use crate::limits::{LISTENER_CONFIGS_MAX, UNKNOWN_CONFIG_BYTES_MAX, UNKNOWN_CONFIGS_MAX};

/// Values by key name.
pub(in crate::config) type Values = BTreeMap<&'static str, Value>;

/// The values that are set for one broker, or for all.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::config) struct Level {
    /// The keys without a listener prefix.
    pub(in crate::config) values: Values,
    /// The keys with a listener prefix, by lower-case name.
    pub(in crate::config) per_listener: BTreeMap<String, Value>,
    /// The unknown keys. Their values may be secrets, and are never described.
    pub(in crate::config) unknown: BTreeSet<String>,
}

impl Level {
    /// Parses the stored values, and adds an error to `rejected` for each invalid one.
    fn parse(configs: &BTreeMap<String, String>, is_per_broker: bool, rejected: &mut Vec<ConfigError>) -> Self {
        let mut level = Self::default();
        for (name, text) in configs {
            if let Err(error) = level.insert(name, text, is_per_broker) {
                rejected.push(error);
            }
        }
        level
    }

    fn insert(&mut self, name: &str, text: &str, is_per_broker: bool) -> Result<(), ConfigError> {
        let needs_broker = || Err(ConfigError::new(name, "can be updated only for a single broker"));
        if let Some(row) = row(name) {
            if is_reloadable(name) {
                return Err(ConfigError::new(
                    name,
                    "can be updated only per listener, with the prefix listener.name.<name>.",
                ));
            }
            if !is_dynamic(name) {
                if !has_no_effect(row) || !PER_BROKER_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) {
                    return Err(ConfigError::new(name, ConfigErrorKind::NotDynamic));
                }
                if !is_per_broker {
                    return needs_broker();
                }
            }
            self.values.insert(row.name, row.parse(text)?);
        } else if let Some(key) = ListenerKey::parse(name) {
            let is_for_all_brokers = is_listener_limit(key.row.name) || key.row.name == "num.network.threads";
            if key.is_honoured() && !is_for_all_brokers && !is_tls_store_key(name) {
                return Err(ConfigError::new(name, ConfigErrorKind::NotDynamic));
            }
            if !is_per_broker && !is_for_all_brokers {
                return needs_broker();
            }
            if self.per_listener.len() >= LISTENER_CONFIGS_MAX {
                return Err(ConfigError::new(
                    name,
                    format!("at most {LISTENER_CONFIGS_MAX} keys can have a listener prefix"),
                ));
            }
            let value = key.value(text).map_err(|error| ConfigError::new(name, error.kind))?;
            self.per_listener.insert(key.name, value);
        } else {
            self.check_unknown(name, text)?;
            self.unknown.insert(name.into());
        }
        Ok(())
    }

    fn check_unknown(&self, name: &str, text: &str) -> Result<(), ConfigError> {
        // First, because the search for a similar key is slow.
        if self.unknown.len() >= UNKNOWN_CONFIGS_MAX || name.len() + text.len() > UNKNOWN_CONFIG_BYTES_MAX {
            let message = format!(
                "at most {UNKNOWN_CONFIGS_MAX} unknown keys of {UNKNOWN_CONFIG_BYTES_MAX} bytes each can be set"
            );
            return Err(ConfigError::new(name, message));
        }
        if undocumented::is_accepted(name) {
            return Ok(());
        }

        // The metadata log has entries of its own, whose names start with `#`.
        let is_name = name.starts_with(char::is_alphanumeric) && !name.contains(char::is_control);
        let error = super::unknown(name);
        match error.kind {
            ConfigErrorKind::UnknownKey(_, hint) if is_name && undocumented::tolerates_unknown(name, hint) => Ok(()),
            _ => Err(error),
        }
    }
}

/// Dynamically set values.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::config) struct Dynamic {
    /// For this broker.
    pub(in crate::config) per_broker: Level,
    /// For all brokers.
    pub(in crate::config) cluster: Level,
}

impl Dynamic {
    /// Iterates over the keys without a listener prefix. A key may appear twice.
    fn names(&self) -> impl Iterator<Item = &'static str> {
        self.per_broker.values.keys().chain(self.cluster.values.keys()).copied()
    }

    /// Whether there is a value for the key.
    fn has(&self, name: &str) -> bool {
        self.per_broker.values.contains_key(name) || self.cluster.values.contains_key(name)
    }
}

/// Whether the key can be changed while the broker runs.
pub(in crate::config) fn is_dynamic(name: &str) -> bool {
    DYNAMIC.binary_search(&name).is_ok()
}

/// Whether `name` is a dynamic key such as `listener.name.ssl.ssl.keystore.location`.
#[must_use]
pub fn is_tls_store_key(name: &str) -> bool {
    ListenerKey::parse(name).is_some_and(|key| key.name == name && is_reloadable(key.row.name))
}

/// Returns the built-in default of a list-valued broker key, or `None` for other keys.
#[must_use]
pub fn broker_list_default(name: &str) -> Option<&'static str> {
    row(name)?.list_default()
}

/// Returns `true` if the broker key is unknown or has no effect.
#[must_use]
pub fn is_ignored(name: &str) -> bool {
    match ListenerKey::parse(name) {
        Some(key) => !key.is_honoured(),
        None => row(name).is_none_or(has_no_effect),
    }
}

impl BrokerConfig {
    /// Replaces all dynamic values. Returns an error for each invalid one; its key falls back to a lower-precedence
    /// value.
    pub fn set_dynamic(
        &mut self,
        cluster: &BTreeMap<String, String>,
        per_broker: &BTreeMap<String, String>,
    ) -> Vec<ConfigError> {
        let mut rejected = Vec::new();
        let after = Dynamic {
            cluster: Level::parse(cluster, false, &mut rejected),
            per_broker: Level::parse(per_broker, true, &mut rejected),
        };

        // A key that has lost its dynamic value is applied too, so that it falls back.
        let touched: BTreeSet<&'static str> = self.values.dynamic.names().chain(after.names()).collect();
        self.values.dynamic = after;
        for name in touched {
            if let Err(error) = self.apply_key(name) {
                rejected.push(error);
                self.remove_dynamic(name);
            }
        }
        self.derive();

        // Values that are valid alone may conflict. Drop them one at a time until the configuration is consistent.
        while let Err(error) = self.check_constraints() {
            let Some(name) = self.conflicting_key(&error) else { break };
            self.remove_dynamic(name);
            rejected.push(ConfigError { key: name.to_string(), ..error });
            self.derive();
        }
        rejected
    }

    /// Finds the dynamic key to drop to resolve `error`: the key that it names, or else one that conflicts with it.
    fn conflicting_key(&self, error: &ConfigError) -> Option<&'static str> {
        if let Some(named) = row(&error.key).filter(|row| self.values.dynamic.has(row.name)) {
            return Some(named.name);
        }

        self.values.dynamic.names().find(|name| {
            let mut without = self.clone();
            without.remove_dynamic(name);
            without.derive();
            without.check_constraints().as_ref() != Err(error)
        })
    }

    /// Removes the dynamic values of a key, and applies its static value.
    fn remove_dynamic(&mut self, name: &'static str) {
        let per_broker = self.values.dynamic.per_broker.values.remove(name);
        let cluster = self.values.dynamic.cluster.values.remove(name);
        if per_broker.is_some() || cluster.is_some() {
            self.apply_key(name).expect("static value was valid at startup");
        }
    }
}

/// Prefixes of the security keys that Kafka can update for a single broker. Those without an effect are accepted.
const PER_BROKER_PREFIXES: [&str; 4] = ["sasl.kerberos.", "sasl.login.refresh.", "ssl.provider", "ssl.secure.random."];

/// Dynamically updatable keys, sorted.
const DYNAMIC: &[&str] = &[
    "background.threads",
    "compression.gzip.level",
    "compression.lz4.level",
    "compression.type",
    "compression.zstd.level",
    "config.providers",
    "cordoned.log.dirs",
    "corelog.balancer.mode",
    "corelog.durability",
    "corelog.journal.backlog.max.bytes",
    "errors.deadletterqueue.auto.create.topics.enable",
    "errors.deadletterqueue.topic.name.prefix",
    "follower.fetch.last.tiered.offset.enable",
    "follower.replication.throttled.rate",
    "group.consumer.assignment.interval.ms",
    "group.coordinator.cached.buffer.max.bytes",
    "group.share.assignment.interval.ms",
    "group.streams.assignment.interval.ms",
    "leader.replication.throttled.rate",
    "log.cleaner.backoff.ms",
    "log.cleaner.dedupe.buffer.size",
    "log.cleaner.delete.retention.ms",
    "log.cleaner.io.buffer.load.factor",
    "log.cleaner.io.buffer.size",
    "log.cleaner.io.max.bytes.per.second",
    "log.cleaner.max.compaction.lag.ms",
    "log.cleaner.min.cleanable.ratio",
    "log.cleaner.min.compaction.lag.ms",
    "log.cleaner.threads",
    "log.cleanup.policy",
    "log.flush.interval.messages",
    "log.flush.interval.ms",
    "log.index.interval.bytes",
    "log.index.size.max.bytes",
    "log.local.retention.bytes",
    "log.local.retention.ms",
    "log.message.timestamp.after.max.ms",
    "log.message.timestamp.before.max.ms",
    "log.message.timestamp.type",
    "log.preallocate",
    "log.remote.copy.lag.bytes",
    "log.remote.copy.lag.ms",
    "log.retention.bytes",
    "log.retention.ms",
    "log.roll.jitter.ms",
    "log.roll.ms",
    "log.segment.bytes",
    "log.segment.delete.delay.ms",
    "max.connection.creation.rate",
    "max.connections",
    "max.connections.per.ip",
    "max.connections.per.ip.overrides",
    "max.decompressed.message.bytes",
    "message.max.bytes",
    "metric.reporters",
    "min.insync.replicas",
    "num.io.threads",
    "num.network.threads",
    "num.recovery.threads.per.data.dir",
    "num.replica.fetchers",
    "producer.id.expiration.ms",
    "remote.fetch.max.wait.ms",
    "remote.list.offsets.request.timeout.ms",
    "remote.log.index.file.cache.total.size.bytes",
    "remote.log.manager.copier.thread.pool.size",
    "remote.log.manager.copy.max.bytes.per.second",
    "remote.log.manager.expiration.thread.pool.size",
    "remote.log.manager.fetch.max.bytes.per.second",
    "remote.log.manager.follower.thread.pool.size",
    "remote.log.reader.threads",
    "replica.alter.log.dirs.io.max.bytes.per.second",
    "share.coordinator.cached.buffer.max.bytes",
    "transaction.partition.verification.enable",
    "unclean.leader.election.enable",
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::broker::rows;

    fn map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect()
    }

    fn names(rejected: &[ConfigError]) -> Vec<&str> {
        rejected.iter().map(|error| error.key.as_str()).collect()
    }

    #[test]
    fn dynamic_keys_are_sorted_and_known() {
        assert!(DYNAMIC.is_sorted());
        assert!(DYNAMIC.iter().all(|name| row(name).is_some()));
        assert!(rows().filter(|row| is_dynamic(row.name)).count() == DYNAMIC.len());
    }

    #[test]
    fn precedence_and_fallback() {
        let mut config = BrokerConfig::default();
        config.set("log.retention.hours", "1").unwrap();
        config.set("max.connections", "10").unwrap();
        let effective =
            |config: &BrokerConfig| (config.topic_defaults.retention_ms, config.network.connections.total_max);
        assert_eq!(effective(&config), (3_600_000, 10));
        let cluster = map(&[("log.retention.ms", "7"), ("max.connections", "20")]);
        assert_eq!(config.set_dynamic(&cluster, &BTreeMap::new()), []);
        assert_eq!(effective(&config), (7, 20));
        assert_eq!(config.set_dynamic(&cluster, &map(&[("log.retention.ms", "-5"), ("max.connections", "30")])), []);
        assert_eq!(effective(&config), (-1, 30));
        assert_eq!(config.set_dynamic(&cluster, &BTreeMap::new()), []);
        assert_eq!(effective(&config), (7, 20));
        assert_eq!(config.set_dynamic(&BTreeMap::new(), &BTreeMap::new()), []);
        assert_eq!(effective(&config), (3_600_000, 10));
    }

    #[test]
    fn deleting_any_dynamic_value_restores_the_static_configuration() {
        let none = BTreeMap::new();
        let mut original = BrokerConfig::default();
        original.set_dynamic(&none, &none);
        for name in DYNAMIC {
            let mut accepted = 0;
            for value in [
                "1",
                "3",
                "2000000",
                "0.3",
                "true",
                "false",
                "compact",
                "gzip",
                "LogAppendTime",
                "memory",
                "*",
                "h:1",
                "on",
            ] {
                let mut config = original.clone();
                accepted += usize::from(config.set_dynamic(&none, &map(&[(name, value)])).is_empty());
                assert_eq!(config.set_dynamic(&none, &none), []);
                assert!(format!("{config:?}") == format!("{original:?}"), "{name}={value}");
            }
            assert!(accepted > 0, "{name}");
        }
    }

    #[test]
    fn invalid_values_are_skipped_and_reported() {
        let mut config = BrokerConfig::default();
        let per_broker = map(&[
            ("num.partitions", "3"),
            ("log.retention.ms", "soon"),
            ("ssl.no.such.key", "1"),
            ("listeners", "PLAINTEXT://:1"),
            ("log.roll.ms", "0"),
            ("log.segment.bytes", "10"),
            ("log.cleanup.policy", "compact"),
        ]);
        let rejected = config.set_dynamic(&BTreeMap::new(), &per_broker);
        let mut keys = names(&rejected);
        keys.sort_unstable();
        let expected =
            ["listeners", "log.retention.ms", "log.roll.ms", "log.segment.bytes", "num.partitions", "ssl.no.such.key"];
        assert_eq!(keys, expected);
        assert!(config.topic_defaults.cleanup_policy.compact, "valid values still apply");
        assert_eq!(config.topic_defaults.segment_bytes, 1 << 30);
        assert_eq!(config.validate(), Ok(()));
    }

    #[test]
    fn conflicts_with_static_values_are_rejected() {
        let mut config = BrokerConfig::default();
        config.set("log.cleaner.min.compaction.lag.ms", "10000").unwrap();
        config.set("max.connections.per.ip", "0").unwrap();
        config.set("max.connections.per.ip.overrides", "127.0.0.1:100").unwrap();
        assert_eq!(config.validate(), Ok(()));
        for (key, value) in [("log.cleaner.max.compaction.lag.ms", "5000"), ("max.connections.per.ip.overrides", "")] {
            let rejected = config.set_dynamic(&map(&[("log.retention.ms", "7000")]), &map(&[(key, value)]));
            assert_eq!(names(&rejected), [key]);
            assert_eq!((config.validate(), config.topic_defaults.retention_ms), (Ok(()), 7_000));
        }
    }

    #[test]
    fn oversized_message_limit_is_accepted_with_a_warning() {
        let mut config = BrokerConfig::default();
        config.set("corelog.memory.bytes", "134217728").unwrap();
        for (value, enforced) in [("5000", 5_000), ("2147483647", 32 << 20)] {
            assert_eq!(config.set_dynamic(&map(&[("message.max.bytes", value)]), &BTreeMap::new()), []);
            assert_eq!(config.topic_defaults.message_bytes_max(), enforced);
            assert_eq!(config.check_message_bytes().is_ok(), enforced == 5_000);
        }
    }

    #[test]
    fn errors_suggest_a_fix() {
        let message = |name: &str| Level::default().insert(name, "1", false).unwrap_err().to_string();
        assert!(message("num.partitions").contains("cannot be updated dynamically"));
        assert!(message("listener.name.a.ssl.client.auth").contains("set it at startup"));
        assert!(message("ssl.keystore.location").contains("only per listener"));
        assert!(message("listener.name.a.ssl.keystore.location").contains("only for a single broker"));
        assert!(message("ssl.provider").contains("only for a single broker"));
        assert!(message("corelog.durabilty").ends_with("unknown broker config name; did you mean corelog.durability?"));
        assert!(message("#log.dirs").contains("unknown broker config name"));
    }

    #[test]
    fn unknown_and_ineffective_keys_are_accepted() {
        let cluster = map(&[
            ("confluent.balancer.enable", "true"),
            ("log.message.format.version", "3.0"),
            ("listener.name.a.num.network.threads", "4"),
        ]);
        let per_broker =
            map(&[("retention.ms", "1"), ("ssl.provider", "SunJSSE"), ("listener.name.a.num.io.threads", "1")]);
        let mut config = BrokerConfig::default();
        assert_eq!(config.set_dynamic(&cluster, &per_broker), []);
        assert!(cluster.keys().chain(per_broker.keys()).all(|name| is_ignored(name)));
        assert_eq!(config.topic_defaults.retention_ms, 604_800_000);

        let many = (0..=UNKNOWN_CONFIGS_MAX).map(|number| (format!("v.{number}"), String::new())).collect();
        assert_eq!(config.set_dynamic(&many, &map(&[("v", &"x".repeat(UNKNOWN_CONFIG_BYTES_MAX))])).len(), 2);
    }

    #[test]
    fn listener_limits_have_all_levels() {
        let key = "listener.name.plaintext.max.connections";
        let mut config = BrokerConfig::default();
        config.set(key, "1").unwrap();
        assert_eq!(config.unused().count(), 0);
        for (cluster, per_broker, expected) in
            [(&[(key, "2")][..], &[(key, "3")][..], 3), (&[(key, "2")], &[], 2), (&[], &[], 1)]
        {
            assert_eq!(config.set_dynamic(&map(cluster), &map(per_broker)), []);
            assert_eq!(config.network.connections.listeners[0].total_max, Some(expected));
        }
    }
}
