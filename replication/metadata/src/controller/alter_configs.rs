//! AlterConfigs and IncrementalAlterConfigs validation (KIP-133, KIP-226, KIP-339).
//!
//! Each resource is altered atomically, and the resulting configs are validated as a whole. Checks run in Kafka's
//! order: operations, topic name, configs, topic existence. As in Kafka, an invalid topic config is INVALID_CONFIG and
//! an invalid broker config is INVALID_REQUEST.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use corelog_wire::error_code::ErrorCode;

use super::Rejection;
use crate::ids::{BrokerId, TopicId};
use crate::{ConfigResource, MetadataImage, MetadataRecord, encoding, limits, topic_name};

/// An IncrementalAlterConfigs operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfigOperation<'a> {
    /// Sets the value.
    Set(&'a str),
    /// Reverts to the default.
    Delete,
    /// Adds comma-separated elements to a list, skipping duplicates.
    Append(&'a str),
    /// Removes comma-separated elements from a list.
    Subtract(&'a str),
}

/// A change to a resource's configs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfigChange<'a> {
    /// Alters individual keys (IncrementalAlterConfigs).
    Incremental(Vec<(&'a str, ConfigOperation<'a>)>),
    /// Replaces all overrides (AlterConfigs).
    Replacement(Vec<(&'a str, &'a str)>),
}

impl ConfigChange<'_> {
    /// Rejects duplicate keys with INVALID_REQUEST.
    pub fn check_keys(&self) -> Result<(), Rejection> {
        let mut seen = BTreeSet::new();
        let duplicate = match self {
            Self::Incremental(operations) => operations.iter().map(|(key, _)| *key).find(|key| !seen.insert(*key)),
            Self::Replacement(all) => all.iter().map(|(key, _)| *key).find(|key| !seen.insert(*key)),
        };
        match duplicate {
            None => Ok(()),
            Some(_) => Err(Rejection::new(ErrorCode::INVALID_REQUEST, "Error due to duplicate config keys")),
        }
    }

    fn apply_to(
        &self,
        before: &BTreeMap<String, String>,
        rules: &dyn ConfigRules,
    ) -> Result<BTreeMap<String, String>, Rejection> {
        match self {
            Self::Incremental(operations) => apply_operations(before, operations, rules),
            Self::Replacement(all) => Ok(all.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect()),
        }
    }
}

/// A config validation failure. The config definitions, and so the concrete error types, live in the caller's crate.
pub type InvalidConfig = Box<dyn core::error::Error>;

/// The config definitions of a resource type.
pub trait ConfigRules {
    /// Returns the built-in default of a LIST config, or `None` for other types.
    fn list_default(&self, key: &str) -> Option<&str>;

    /// Validates a complete set of overrides. The error's message is sent to the client.
    fn check(&self, configs: &BTreeMap<String, String>) -> Result<(), InvalidConfig>;
}

/// The result of altering a topic's configs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AlteredConfigs {
    /// The records to propose as one log entry. Empty if nothing changes.
    pub records: Vec<MetadataRecord>,
    /// The topic.
    pub topic_id: TopicId,
    /// All overrides after the change.
    pub configs: BTreeMap<String, String>,
}

/// Validates a topic config change. `current` is the topic's id and overrides, including pending proposals, or `None`
/// if the topic does not exist.
///
/// # Errors
/// INVALID_REQUEST for a duplicate key or empty name, INVALID_CONFIG for an invalid config or operation,
/// INVALID_TOPIC_EXCEPTION, or UNKNOWN_TOPIC_OR_PARTITION.
pub fn alter_topic_configs(
    name: &str,
    current: Option<(TopicId, &BTreeMap<String, String>)>,
    change: &ConfigChange<'_>,
    rules: &dyn ConfigRules,
) -> Result<AlteredConfigs, Rejection> {
    change.check_keys()?;
    let none = BTreeMap::new();
    let before = current.map_or(&none, |(_, configs)| configs);
    let configs = change.apply_to(before, rules)?;

    if name.is_empty() {
        return Err(Rejection::new(ErrorCode::INVALID_REQUEST, "Default topic resources are not allowed."));
    }
    topic_name::validate(name)?;
    rules.check(&configs).map_err(|error| Rejection::new(ErrorCode::INVALID_CONFIG, error.to_string()))?;
    let (topic_id, _) = current.ok_or_else(|| Rejection::unknown_topic(name))?;

    let records = diff_records(before, &configs, |key, value| MetadataRecord::TopicConfig { topic_id, key, value });
    if !records.is_empty() {
        // Rejects a change that does not fit into a log entry.
        encoding::encode(&records)?;
    }
    Ok(AlteredConfigs { records, topic_id, configs })
}

/// The result of altering broker, group or client metrics configs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AlteredBrokerConfigs {
    /// The records to propose as one log entry. Empty if nothing changes.
    pub records: Vec<MetadataRecord>,
    /// All overrides after the change.
    pub configs: BTreeMap<String, String>,
}

/// Validates a config change for `broker`, or for the cluster-wide defaults if `None`. `before` holds the current
/// overrides, including pending proposals.
///
/// # Errors
/// INVALID_REQUEST for a duplicate key or invalid config, INVALID_CONFIG for a list operation on another type.
pub fn alter_broker_configs(
    broker: Option<BrokerId>,
    before: &BTreeMap<String, String>,
    change: &ConfigChange<'_>,
    rules: &dyn ConfigRules,
) -> Result<AlteredBrokerConfigs, Rejection> {
    change.check_keys()?;

    let configs = change.apply_to(before, rules)?;
    rules.check(&configs).map_err(|error| Rejection::new(ErrorCode::INVALID_REQUEST, error.to_string()))?;

    let records = diff_records(before, &configs, |key, value| match broker {
        Some(broker_id) => MetadataRecord::PerBrokerConfig { broker_id, key, value },
        None => MetadataRecord::BrokerConfig { key, value },
    });
    if !records.is_empty() {
        encoding::encode(&records)?;
    }
    Ok(AlteredBrokerConfigs { records, configs })
}

/// Validates a config change for a group or client metrics subscription. `added` is the number of new resources in
/// pending proposals.
///
/// # Errors
/// INVALID_REQUEST for a duplicate key or empty name, INVALID_CONFIG for an invalid config or operation,
/// POLICY_VIOLATION if the resource count or size limit is exceeded.
pub fn alter_resource_configs(
    image: &MetadataImage,
    added: usize,
    resource: &ConfigResource,
    before: &BTreeMap<String, String>,
    change: &ConfigChange<'_>,
    rules: &dyn ConfigRules,
) -> Result<AlteredBrokerConfigs, Rejection> {
    change.check_keys()?;
    if resource.name().is_empty() {
        let message = match resource {
            ConfigResource::Group(_) => "Default group resources are not allowed.",
            ConfigResource::ClientMetrics(_) => "Subscription name can't be empty",
        };
        return Err(Rejection::new(ErrorCode::INVALID_REQUEST, message));
    }

    let configs = change.apply_to(before, rules)?;
    rules.check(&configs).map_err(|error| Rejection::new(ErrorCode::INVALID_CONFIG, error.to_string()))?;

    let is_new = before.is_empty() && !configs.is_empty();
    if is_new && image.resource_configs().len() + added >= limits::CONFIG_RESOURCES_MAX {
        let max = limits::CONFIG_RESOURCES_MAX;
        let message = format!("The limit of {max} group and client metrics resources is reached.");
        return Err(Rejection::new(ErrorCode::POLICY_VIOLATION, message));
    }

    let name = resource.name();
    let bytes: usize = configs.iter().map(|(key, value)| name.len() + key.len() + value.len()).sum();
    if bytes > limits::RESOURCE_CONFIG_BYTES_MAX {
        let message =
            format!("The config size {bytes} exceeds the limit of {} bytes.", limits::RESOURCE_CONFIG_BYTES_MAX);
        return Err(Rejection::new(ErrorCode::POLICY_VIOLATION, message));
    }

    let records = diff_records(before, &configs, |key, value| MetadataRecord::ResourceConfig {
        resource: resource.clone(),
        key,
        value,
    });
    if !records.is_empty() {
        encoding::encode(&records)?;
    }
    Ok(AlteredBrokerConfigs { records, configs })
}

fn apply_operations(
    before: &BTreeMap<String, String>,
    operations: &[(&str, ConfigOperation<'_>)],
    rules: &dyn ConfigRules,
) -> Result<BTreeMap<String, String>, Rejection> {
    let mut configs = before.clone();
    for (key, operation) in operations {
        let elements = |verb: &str| {
            let Some(default) = rules.list_default(key) else {
                let message = format!("Can't {verb} to key {key} because its type is not LIST.");
                return Err(Rejection::new(ErrorCode::INVALID_CONFIG, message));
            };
            Ok(split(before.get(*key).map_or(default, String::as_str)).collect::<Vec<&str>>())
        };
        let value = match operation {
            ConfigOperation::Set(value) => value.to_string(),
            ConfigOperation::Delete => {
                configs.remove(*key);
                continue;
            }
            ConfigOperation::Append(added) => {
                let mut list = elements("APPEND")?;
                let mut known: BTreeSet<&str> = list.iter().copied().collect();
                list.extend(split(added).filter(|element| known.insert(element)));
                list.join(",")
            }
            ConfigOperation::Subtract(removed) => {
                let mut list = elements("SUBTRACT")?;
                let removed: BTreeSet<&str> = split(removed).collect();
                list.retain(|element| !removed.contains(element));
                list.join(",")
            }
        };
        configs.insert(key.to_string(), value);
    }
    Ok(configs)
}

fn split(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|element| !element.is_empty())
}

/// Returns a record for each key that is set or changed, followed by one for each key that is removed.
fn diff_records(
    before: &BTreeMap<String, String>,
    after: &BTreeMap<String, String>,
    record: impl Fn(String, Option<String>) -> MetadataRecord,
) -> Vec<MetadataRecord> {
    let set = after.iter().filter(|(key, value)| before.get(*key) != Some(*value));
    let set = set.map(|(key, value)| record(key.clone(), Some(value.clone())));
    let unset = before.keys().filter(|key| !after.contains_key(*key)).map(|key| record(key.clone(), None));
    set.chain(unset).collect()
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;

    struct Rules;

    impl ConfigRules for Rules {
        fn list_default(&self, key: &str) -> Option<&str> {
            match key {
                "list" => Some("a"),
                "empty" => Some(""),
                _ => None,
            }
        }

        fn check(&self, configs: &BTreeMap<String, String>) -> Result<(), InvalidConfig> {
            match configs.iter().find(|(key, value)| key.as_str() == "bad" || value.as_str() == "bad") {
                Some((key, _)) => Err(format!("invalid {key}").into()),
                None => Ok(()),
            }
        }
    }

    const ID: TopicId = TopicId([7; 16]);

    fn map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect()
    }

    fn alter(before: &[(&str, &str)], change: ConfigChange<'_>) -> Result<AlteredConfigs, ErrorCode> {
        let before = map(before);
        alter_topic_configs("t", Some((ID, &before)), &change, &Rules).map_err(|rejection| rejection.code)
    }

    fn operation<'a>(key: &'a str, operation: ConfigOperation<'a>) -> ConfigChange<'a> {
        ConfigChange::Incremental(vec![(key, operation)])
    }

    fn record(key: &str, value: Option<&str>) -> MetadataRecord {
        MetadataRecord::TopicConfig { topic_id: ID, key: key.to_string(), value: value.map(ToString::to_string) }
    }

    #[test]
    fn appends_to_and_subtracts_from_lists() {
        let cases = [
            (None, ConfigOperation::Append("b"), "a,b"),
            (None, ConfigOperation::Append("a"), "a"),
            (None, ConfigOperation::Subtract("a"), ""),
            (Some("x,y"), ConfigOperation::Append("y, z,z"), "x,y,z"),
            (Some("x,y,z"), ConfigOperation::Subtract("z,x,q"), "y"),
            (Some(""), ConfigOperation::Append("b"), "b"),
        ];
        for (before, change, after) in cases {
            let before: Vec<(&str, &str)> = before.map(|value| ("list", value)).into_iter().collect();
            let altered = alter(&before, operation("list", change.clone())).unwrap();
            assert_eq!(altered.configs, map(&[("list", after)]), "{before:?} {change:?}");
        }
        assert_eq!(alter(&[], operation("number", ConfigOperation::Append("1"))), Err(ErrorCode::INVALID_CONFIG));
        assert_eq!(alter(&[], operation("number", ConfigOperation::Subtract("1"))), Err(ErrorCode::INVALID_CONFIG));
    }

    #[test]
    fn only_differences_are_proposed() {
        let before = [("a", "1"), ("b", "2"), ("c", "3")];
        let changes = vec![
            ("a", ConfigOperation::Set("1")),
            ("b", ConfigOperation::Set("9")),
            ("c", ConfigOperation::Delete),
            ("d", ConfigOperation::Delete),
        ];
        let altered = alter(&before, ConfigChange::Incremental(changes)).unwrap();
        assert_eq!(altered.records, [record("b", Some("9")), record("c", None)]);
        assert_eq!(altered.configs, map(&[("a", "1"), ("b", "9")]));
        let altered = alter(&before, ConfigChange::Replacement(vec![("b", "2"), ("e", "5")])).unwrap();
        assert_eq!(altered.records, [record("e", Some("5")), record("a", None), record("c", None)]);
        assert_eq!(alter(&before, ConfigChange::Replacement(vec![])).unwrap().records.len(), 3);
        assert_eq!(alter(&before, ConfigChange::Incremental(vec![])).unwrap().records, []);
    }

    #[test]
    fn invalid_change_is_rejected_atomically() {
        let set = |key| (key, ConfigOperation::Set("1"));
        let rejected = [
            (ConfigChange::Incremental(vec![set("a"), set("bad")]), ErrorCode::INVALID_CONFIG),
            (ConfigChange::Incremental(vec![set("a"), set("a")]), ErrorCode::INVALID_REQUEST),
            (ConfigChange::Replacement(vec![("a", "1"), ("a", "2")]), ErrorCode::INVALID_REQUEST),
            (ConfigChange::Replacement(vec![("a", "bad")]), ErrorCode::INVALID_CONFIG),
        ];
        for (change, code) in rejected {
            assert_eq!(alter(&[("x", "1")], change.clone()), Err(code), "{change:?}");
        }
        // Existing overrides are validated too.
        assert_eq!(alter(&[("x", "bad")], operation("a", ConfigOperation::Set("1"))), Err(ErrorCode::INVALID_CONFIG));
        assert!(alter(&[("x", "bad")], operation("x", ConfigOperation::Delete)).is_ok());
        let long = "v".repeat(crate::limits::STRING_BYTES_MAX + 1);
        assert_eq!(alter(&[], operation("a", ConfigOperation::Set(&long))), Err(ErrorCode::INVALID_REQUEST));
    }

    #[test]
    fn alters_cluster_and_per_broker_configs() {
        let before = map(&[("a", "1")]);
        let change = ConfigChange::Incremental(vec![("a", ConfigOperation::Delete), ("b", ConfigOperation::Set("2"))]);
        let all = alter_broker_configs(None, &before, &change, &Rules).unwrap();
        let of_all = |key: &str, value: Option<&str>| MetadataRecord::BrokerConfig {
            key: key.to_string(),
            value: value.map(ToString::to_string),
        };
        assert_eq!((all.records, all.configs), (vec![of_all("b", Some("2")), of_all("a", None)], map(&[("b", "2")])));
        let one = alter_broker_configs(Some(BrokerId(3)), &before, &change, &Rules).unwrap();
        assert!(
            one.records
                .iter()
                .all(|record| matches!(record, MetadataRecord::PerBrokerConfig { broker_id: BrokerId(3), .. }))
        );
        let code = |change| alter_broker_configs(None, &before, &change, &Rules).unwrap_err().code;
        assert_eq!(code(operation("bad", ConfigOperation::Set("1"))), ErrorCode::INVALID_REQUEST);
        assert_eq!(code(operation("a", ConfigOperation::Append("1"))), ErrorCode::INVALID_CONFIG);
        assert_eq!(code(ConfigChange::Replacement(vec![("b", "1"), ("b", "2")])), ErrorCode::INVALID_REQUEST);
    }

    #[test]
    fn alters_group_and_client_metrics_configs() {
        let image = MetadataImage::default();
        let group = ConfigResource::Group("g".to_string());
        let before = map(&[("a", "1")]);
        let change = ConfigChange::Incremental(vec![("a", ConfigOperation::Delete), ("b", ConfigOperation::Set("2"))]);
        let altered = alter_resource_configs(&image, 0, &group, &before, &change, &Rules).unwrap();
        let of_group = |key: &str, value: Option<&str>| MetadataRecord::ResourceConfig {
            resource: group.clone(),
            key: key.to_string(),
            value: value.map(ToString::to_string),
        };
        assert_eq!(altered.records, vec![of_group("b", Some("2")), of_group("a", None)]);
        let code = |resource: &ConfigResource, change| {
            alter_resource_configs(&image, 0, resource, &before, &change, &Rules).unwrap_err().code
        };
        assert_eq!(code(&group, operation("bad", ConfigOperation::Set("1"))), ErrorCode::INVALID_CONFIG);
        let nameless = ConfigResource::ClientMetrics(String::new());
        assert_eq!(code(&nameless, operation("a", ConfigOperation::Set("1"))), ErrorCode::INVALID_REQUEST);
    }

    #[test]
    fn topic_existence_is_checked_last() {
        let code = |name: &str, key: &str| {
            let change = operation(key, ConfigOperation::Set("1"));
            alter_topic_configs(name, None, &change, &Rules).unwrap_err().code
        };
        assert_eq!(code("t", "a"), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
        assert_eq!(code("t", "bad"), ErrorCode::INVALID_CONFIG);
        assert_eq!(code("not/a/name", "bad"), ErrorCode::INVALID_TOPIC_EXCEPTION);
        assert_eq!(code("", "bad"), ErrorCode::INVALID_REQUEST);
    }
}
