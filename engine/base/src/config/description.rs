//! Builds DescribeConfigs entries: effective value, source and synonyms (KIP-226).
//!
//! Values are formatted as in Kafka, and passwords are never returned. Synonyms are in precedence order: topic
//! override, dynamic per-broker, dynamic cluster-wide, static, default. As in Kafka, broker synonyms are listed only
//! from the first entry with the primary name: if only `log.retention.hours` is set, `retention.ms` is reported as a
//! default.

use alloc::borrow::Cow;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use corelog_wire::api::describe_configs::{
    CLIENT_METRICS_SOURCE, DEFAULT_SOURCE, DYNAMIC_BROKER_SOURCE, DYNAMIC_DEFAULT_BROKER_SOURCE, GROUP_SOURCE,
    STATIC_BROKER_SOURCE, TOPIC_SOURCE,
};
use corelog_wire::mirror;

use super::broker::{BrokerConfig, ListenerKey, Values, is_dynamic, is_reloadable, row, rows};
use super::client_metrics::CLIENT_METRICS_KEYS;
use super::group::{GROUP_KEYS, INTERNAL_GROUP_KEYS};
use super::key::{ConfigKey, Effect, Kind, Value};
use super::overrides::INTERNAL_SEGMENT_BYTES;
use super::topic::{ScheduleConfig, TOPIC_KEYS, TopicConfig};

/// One entry of a DescribeConfigs response.
#[derive(Clone, Debug, PartialEq)]
pub struct ConfigDescription {
    /// Key name.
    pub name: Cow<'static, str>,
    /// Effective value; `None` if null or sensitive.
    pub value: Option<String>,
    /// Protocol id of the value's config source.
    pub source: i8,
    /// Value type.
    pub kind: Kind,
    /// Documentation.
    pub doc: Cow<'static, str>,
    /// Whether the key is reported as read-only.
    pub read_only: bool,
    /// All values set for the key, highest precedence first.
    pub synonyms: Vec<ConfigSynonym>,
}

impl ConfigDescription {
    /// Returns `true` for passwords.
    #[must_use]
    pub fn is_sensitive(&self) -> bool {
        self.kind == Kind::Password
    }
}

/// The value of a key at one config source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigSynonym {
    /// Key name at that source.
    pub name: Cow<'static, str>,
    /// `None` if sensitive.
    pub value: Option<String>,
    /// Protocol id of the config source.
    pub source: i8,
}

impl ConfigDescription {
    /// Describes state of the cluster that Kafka's APIs have no field for.
    #[must_use]
    pub fn read_only(name: String, value: &str, doc: &'static str) -> Self {
        Self {
            name: name.into(),
            value: Some(value.into()),
            source: DYNAMIC_DEFAULT_BROKER_SOURCE,
            kind: Kind::Text,
            doc: doc.into(),
            read_only: true,
            synonyms: Vec::new(),
        }
    }
}

/// Dynamic-only keys, which Kafka describes only when they are set.
const SHOWN_WHEN_SET: [&str; 3] = [
    "follower.replication.throttled.rate",
    "leader.replication.throttled.rate",
    "replica.alter.log.dirs.io.max.bytes.per.second",
];

/// Describes the requested keys of a topic with the given overrides.
pub fn describe_topic(
    broker: &BrokerConfig,
    overrides: &BTreeMap<String, String>,
    is_requested: impl Fn(&str) -> bool,
) -> Vec<ConfigDescription> {
    let (_, ignored) = broker.topic_defaults.with_stored(overrides);
    let describe = |row: &'static ConfigKey<TopicConfig>| {
        let mut synonyms = Vec::new();
        let is_valid = !ignored.iter().any(|error| error.key == row.name);
        if is_valid && let Some(text) = overrides.get(row.name) {
            let value = row.parse(text).map_or_else(|_| text.clone(), |value| value.to_string());
            synonyms.push(ConfigSynonym { name: row.name.into(), value: Some(value), source: TOPIC_SOURCE });
        }
        let own_value = synonyms.first().and_then(|synonym| synonym.value.clone());

        let names: Vec<&'static str> = row.synonyms.iter().map(|synonym| synonym.name).collect();
        if let Some(first) = names.first() {
            synonyms.extend(broker_synonyms(broker, &names, first));
        }

        let implied_value = ScheduleConfig::implied_value(overrides, row.name).map(String::from);
        ConfigDescription {
            name: row.name.into(),
            value: own_value.or(implied_value).or_else(|| broker.values.topic_default(row)),
            source: synonyms.first().map_or(DEFAULT_SOURCE, |synonym| synonym.source),
            kind: row.kind,
            doc: documentation(row),
            // MirrorMaker copies writable keys to target clusters, which may not know Corelog's.
            read_only: row.name.starts_with("corelog."),
            synonyms,
        }
    };
    let mut all: Vec<_> = described_topic_keys(overrides).filter(|row| is_requested(row.name)).map(describe).collect();

    for (name, value) in overrides.iter().filter(|(name, _)| mirror::is_continuation(name) && is_requested(name)) {
        let description = ConfigDescription::read_only(name.clone(), value, "Continues corelog.mirror.state.");
        all.push(ConfigDescription { source: TOPIC_SOURCE, ..description });
    }
    all
}

/// Returns the keys that responses list for a topic with the given overrides: an internal key only if it is set.
pub fn described_topic_keys(
    overrides: &BTreeMap<String, String>,
) -> impl Iterator<Item = &'static ConfigKey<TopicConfig>> {
    let internal = overrides.contains_key(INTERNAL_SEGMENT_BYTES.name).then_some(&INTERNAL_SEGMENT_BYTES);
    TOPIC_KEYS.iter().chain(internal)
}

/// Describes the requested keys of a group with the given overrides.
pub fn describe_group(
    broker: &BrokerConfig,
    overrides: &BTreeMap<String, String>,
    is_requested: impl Fn(&str) -> bool,
) -> Vec<ConfigDescription> {
    let is_shown =
        |name: &str| is_requested(name) && (!INTERNAL_GROUP_KEYS.contains(&name) || overrides.contains_key(name));
    describe_resource(broker, GROUP_KEYS, overrides, GROUP_SOURCE, is_shown)
}

/// Describes the requested keys of a client metrics subscription.
pub fn describe_client_metrics(
    broker: &BrokerConfig,
    overrides: &BTreeMap<String, String>,
    is_requested: impl Fn(&str) -> bool,
) -> Vec<ConfigDescription> {
    describe_resource(broker, CLIENT_METRICS_KEYS, overrides, CLIENT_METRICS_SOURCE, is_requested)
}

/// Describes the requested keys of a group or client metrics subscription.
fn describe_resource<C>(
    broker: &BrokerConfig,
    table: &'static [ConfigKey<C>],
    overrides: &BTreeMap<String, String>,
    own_source: i8,
    is_requested: impl Fn(&str) -> bool,
) -> Vec<ConfigDescription> {
    let describe = |row: &'static ConfigKey<C>| {
        let own_value =
            overrides.get(row.name).map(|text| row.parse(text).map_or(text.clone(), |value| value.to_string()));
        let mut synonyms: Vec<ConfigSynonym> = Vec::new();
        if own_value.is_some() {
            synonyms.push(ConfigSynonym { name: row.name.into(), value: own_value.clone(), source: own_source });
        }

        let names: Vec<&'static str> = row.synonyms.iter().map(|synonym| synonym.name).collect();
        if let Some(first) = names.first() {
            synonyms.extend(broker_synonyms(broker, &names, first));
        } else if own_source == GROUP_SOURCE
            && let Some(default) = row.default
        {
            synonyms.push(ConfigSynonym { name: row.name.into(), value: Some(default.into()), source: DEFAULT_SOURCE });
        }

        let broker_value = names.iter().find_map(|name| broker.values.effective_value(name)).map(ToString::to_string);
        ConfigDescription {
            name: row.name.into(),
            value: own_value.or(broker_value).or_else(|| row.default.map(ToString::to_string)),
            source: synonyms.first().map_or(DEFAULT_SOURCE, |synonym| synonym.source),
            kind: row.kind,
            doc: documentation(row),
            read_only: false,
            synonyms,
        }
    };
    table.iter().filter(|row| is_requested(row.name)).map(describe).collect()
}

/// Returns the value of a broker key at one config source.
#[must_use]
pub fn value_at(broker: &BrokerConfig, source: i8, name: &str) -> Option<String> {
    let of = |values: &Values| values.get(name).map(ToString::to_string);
    match source {
        DYNAMIC_BROKER_SOURCE => of(&broker.values.dynamic.per_broker.values),
        DYNAMIC_DEFAULT_BROKER_SOURCE => of(&broker.values.dynamic.cluster.values),
        STATIC_BROKER_SOURCE => broker.static_value(name),
        _ => row(name)?.default.map(ToString::to_string),
    }
}

/// Describes the requested keys of this broker.
pub fn describe_broker(broker: &BrokerConfig, is_requested: impl Fn(&str) -> bool) -> Vec<ConfigDescription> {
    let describe = |row: &'static ConfigKey<BrokerConfig>| {
        let synonyms = broker_synonyms(broker, &names_of(row.name), row.name);
        let value = match row.name {
            // These are aliases.
            "node.id" | "broker.id" => Some(broker.node_id.to_string()),
            // The directory may come from the other key or from the command line.
            "log.dir" | "log.dirs" => Some(broker.log_dirs.paths().collect::<Vec<_>>().join(",")),
            "socket.request.max.bytes" => Some(broker.network.request_bytes_max.to_string()),
            name => broker
                .values
                .effective_value(name)
                .map(ToString::to_string)
                .or_else(|| row.default.map(ToString::to_string)),
        };
        ConfigDescription {
            name: row.name.into(),
            value: visible_value(row.kind, value),
            source: synonyms.first().map_or(DEFAULT_SOURCE, |synonym| synonym.source),
            kind: row.kind,
            doc: documentation(row),
            read_only: !is_dynamic(row.name) && !is_reloadable(row.name),
            synonyms,
        }
    };

    let is_shown = |name: &str| !SHOWN_WHEN_SET.contains(&name) || broker.values.effective_value(name).is_some();
    let mut described: Vec<_> =
        rows().filter(|row| is_requested(row.name) && is_shown(row.name)).map(describe).collect();

    let own = &broker.values.dynamic.per_broker;
    let cluster = &broker.values.dynamic.cluster;
    let levels = [
        (&own.per_listener, DYNAMIC_BROKER_SOURCE),
        (&cluster.per_listener, DYNAMIC_DEFAULT_BROKER_SOURCE),
        (&broker.values.per_listener, STATIC_BROKER_SOURCE),
    ];
    let prefixed: BTreeSet<_> = levels.iter().flat_map(|(values, _)| values.keys()).collect();
    for name in prefixed.into_iter().filter(|name| is_requested(name)) {
        described.push(describe_prefixed(broker, name, &levels));
    }

    let levels = [(&own.unknown, DYNAMIC_BROKER_SOURCE), (&cluster.unknown, DYNAMIC_DEFAULT_BROKER_SOURCE)];
    for name in own.unknown.union(&cluster.unknown).filter(|name| is_requested(name)) {
        described.push(describe_unknown(name, &levels));
    }
    described
}

/// Describes an unknown key, which is set at one of the `levels` at least. As in Kafka, it is sensitive.
fn describe_unknown(name: &str, levels: &[(&BTreeSet<String>, i8)]) -> ConfigDescription {
    let sources = levels.iter().filter(|(names, _)| names.contains(name)).map(|(_, source)| *source);
    let synonyms: Vec<_> =
        sources.map(|source| ConfigSynonym { name: name.to_string().into(), value: None, source }).collect();
    let ConfigSynonym { name, value, source } = synonyms[0].clone();
    let doc = "Unknown key, which has no effect.".into();
    ConfigDescription { name, value, source, kind: Kind::Password, doc, read_only: true, synonyms }
}

/// Describes a key with a listener prefix, which is set at one of the `levels` at least.
fn describe_prefixed(
    broker: &BrokerConfig,
    name: &str,
    levels: &[(&BTreeMap<String, Value>, i8)],
) -> ConfigDescription {
    let ListenerKey { name, row } = ListenerKey::parse(name).expect("stored keys are known");
    let own = levels.iter().filter_map(|&(values, source)| {
        let value = visible_value(row.kind, Some(values.get(&name)?.to_string()));
        Some(ConfigSynonym { name: name.clone().into(), value, source })
    });

    let synonyms: Vec<_> = own.chain(broker_synonyms(broker, &[row.name], row.name)).collect();
    let ConfigSynonym { name, value, source } = synonyms[0].clone();
    let doc = documentation(row);

    // Kafka reports every key with a listener prefix as read-only, even one that can be changed.
    ConfigDescription { name, value, source, kind: row.kind, doc, read_only: true, synonyms }
}

/// Describes the requested dynamic cluster-wide defaults.
pub fn describe_cluster(broker: &BrokerConfig, is_requested: impl Fn(&str) -> bool) -> Vec<ConfigDescription> {
    let describe = |(&name, value): (&&'static str, &Value)| {
        let row = row(name).expect("dynamic keys are known");
        let mut synonyms = broker_synonyms(broker, &names_of(name), name);
        synonyms.retain(|synonym| synonym.source == DYNAMIC_DEFAULT_BROKER_SOURCE);
        ConfigDescription {
            name: name.into(),
            value: visible_value(row.kind, Some(value.to_string())),
            source: DYNAMIC_DEFAULT_BROKER_SOURCE,
            kind: row.kind,
            doc: documentation(row),
            read_only: false,
            synonyms,
        }
    };
    let cluster = &broker.values.dynamic.cluster;
    let mut described: Vec<_> = cluster.values.iter().filter(|(name, _)| is_requested(name)).map(describe).collect();
    for name in cluster.per_listener.keys().filter(|name| is_requested(name)) {
        let mut prefixed = describe_prefixed(broker, name, &[(&cluster.per_listener, DYNAMIC_DEFAULT_BROKER_SOURCE)]);
        prefixed.synonyms.retain(|synonym| synonym.source == DYNAMIC_DEFAULT_BROKER_SOURCE);
        described.push(prefixed);
    }
    for name in cluster.unknown.iter().filter(|name| is_requested(name)) {
        described.push(describe_unknown(name, &[(&cluster.unknown, DYNAMIC_DEFAULT_BROKER_SOURCE)]));
    }
    described
}

/// Returns the key's documentation, with a note if it is ignored.
fn documentation<C>(row: &ConfigKey<C>) -> Cow<'static, str> {
    match row.effect {
        Effect::Ignored => Cow::Owned(format!("{} It has no effect in this version of Corelog.", row.doc)),
        Effect::Field(_) | Effect::TopicDefault => Cow::Borrowed(row.doc),
    }
}

fn visible_value(kind: Kind, value: Option<String>) -> Option<String> {
    if kind == Kind::Password { None } else { value }
}

/// Returns all broker synonyms of `name`, highest precedence first.
fn names_of(name: &'static str) -> Vec<&'static str> {
    let has_synonym = |row: &&ConfigKey<TopicConfig>| row.synonyms.iter().any(|synonym| synonym.name == name);
    match TOPIC_KEYS.iter().find(has_synonym) {
        Some(row) => row.synonyms.iter().map(|synonym| synonym.name).collect(),
        None => [name].into(),
    }
}

/// Lists the broker's values for `names` in precedence order, starting at the first one named `from`.
fn broker_synonyms(broker: &BrokerConfig, names: &[&'static str], from: &str) -> Vec<ConfigSynonym> {
    let mut synonyms = Vec::new();
    for source in [DYNAMIC_BROKER_SOURCE, DYNAMIC_DEFAULT_BROKER_SOURCE, STATIC_BROKER_SOURCE, DEFAULT_SOURCE] {
        for &name in names {
            let Some(value) = value_at(broker, source, name) else { continue };
            if synonyms.is_empty() && name != from {
                continue;
            }
            let kind = row(name).map_or(Kind::Text, |row| row.kind);
            synonyms.push(ConfigSynonym { name: name.into(), value: visible_value(kind, Some(value)), source });
        }
    }
    synonyms
}

#[cfg(test)]
mod tests {
    use corelog_wire::record_batch::TimestampType;

    use super::*;

    fn broker(pairs: &[(&str, &str)]) -> BrokerConfig {
        let mut config = BrokerConfig::default();
        for (key, value) in pairs {
            config.set(key, value).unwrap();
        }
        config
    }

    /// Value, source and synonyms of a key.
    type Described = (Option<String>, i8, Vec<(&'static str, String, i8)>);

    fn of_topic(broker: &BrokerConfig, overrides: &[(&str, &str)], key: &str) -> Described {
        let overrides = overrides.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect();
        only(describe_topic(broker, &overrides, |name| name == key))
    }

    fn only(mut described: Vec<ConfigDescription>) -> Described {
        assert_eq!(described.len(), 1);
        let config = described.remove(0);
        let value = |synonym: &ConfigSynonym| synonym.value.clone().unwrap();
        let name = |synonym: &ConfigSynonym| &*synonym.name.to_string().leak();
        let synonyms = config.synonyms.iter().map(|synonym| (name(synonym), value(synonym), synonym.source)).collect();
        (config.value, config.source, synonyms)
    }

    fn synonym(name: &'static str, value: &str, source: i8) -> (&'static str, String, i8) {
        (name, value.to_string(), source)
    }

    fn some(text: &str) -> Option<String> {
        Some(text.to_string())
    }

    #[test]
    fn synonyms_are_in_precedence_order() {
        let config = broker(&[("message.max.bytes", "2000")]);
        let below = [synonym("message.max.bytes", "2000", 4), synonym("message.max.bytes", "1048588", 5)];
        assert_eq!(of_topic(&config, &[], "max.message.bytes"), (some("2000"), 4, below.to_vec()));
        let mut all = below.to_vec();
        all.insert(0, synonym("max.message.bytes", "3000", 1));
        assert_eq!(of_topic(&config, &[("max.message.bytes", " 3000 ")], "max.message.bytes"), (some("3000"), 1, all));
    }

    #[test]
    fn synonyms_start_at_primary_name() {
        assert_eq!(of_topic(&broker(&[]), &[], "retention.ms"), (some("604800000"), 5, Vec::new()));
        let hours = broker(&[("log.retention.hours", "2")]);
        assert_eq!(of_topic(&hours, &[], "retention.ms"), (some("7200000"), 5, Vec::new()));
        let both = broker(&[("log.retention.hours", "2"), ("log.retention.ms", "5")]);
        let synonyms = [
            synonym("log.retention.ms", "5", 4),
            synonym("log.retention.hours", "2", 4),
            synonym("log.retention.hours", "168", 5),
        ];
        assert_eq!(of_topic(&both, &[], "retention.ms"), (some("5"), 4, synonyms.to_vec()));
        assert_eq!(only(describe_broker(&both, |name| name == "log.retention.hours")).2, synonyms[1..]);
        assert_eq!(only(describe_broker(&hours, |name| name == "log.retention.ms")), (None, 5, Vec::new()));
    }

    #[test]
    fn values_are_formatted_like_kafka() {
        let config = broker(&[]);
        for (key, text, visible_value) in [
            ("cleanup.policy", "compact, delete", "compact,delete"),
            ("min.cleanable.dirty.ratio", "1", "1.0"),
            ("min.cleanable.dirty.ratio", "0.25", "0.25"),
            ("preallocate", "TRUE", "true"),
        ] {
            assert_eq!(of_topic(&config, &[(key, text)], key).0, some(visible_value), "{key}");
        }
        let flush = of_topic(&config, &[], "flush.messages");
        assert_eq!(flush.2, [synonym("log.flush.interval.messages", "9223372036854775807", 5)]);
        assert_eq!(of_topic(&config, &[], "leader.replication.throttled.replicas"), (some(""), 5, Vec::new()));
    }

    #[test]
    fn invalid_override_is_not_reported() {
        let config = broker(&[]);
        let stored = [("segment.bytes", "65536")];
        assert_eq!(of_topic(&config, &stored, "segment.bytes").0, some("1073741824"));
        assert_eq!(of_topic(&config, &stored, "segment.bytes").1, DEFAULT_SOURCE);
    }

    #[test]
    fn message_size_is_reported_uncapped() {
        let stored = [("max.message.bytes", "2147483647")];
        let (value, source, _) = of_topic(&broker(&[]), &stored, "max.message.bytes");
        assert_eq!((value, source), (some("2147483647"), TOPIC_SOURCE));
    }

    #[test]
    fn all_keys_are_described() {
        let config = broker(&[("broker.id", "7"), ("log.message.timestamp.type", "LogAppendTime")]);
        let all = describe_topic(&config, &BTreeMap::new(), |_| true);
        assert!(all.iter().map(|config| &*config.name).eq(TOPIC_KEYS.iter().map(|row| row.name)));
        assert_eq!(config.topic_defaults.timestamp_type(), TimestampType::LogAppendTime);
        assert_eq!(of_topic(&config, &[], "message.timestamp.type").0, some("LogAppendTime"));
        let all = describe_broker(&config, |_| true);
        let rows = rows().map(|row| row.name);
        assert!(all.iter().map(|config| &*config.name).eq(rows.filter(|name| !SHOWN_WHEN_SET.contains(name))));
        assert_eq!(only(describe_broker(&config, |name| name == "node.id")).0, some("7"));
    }
}
