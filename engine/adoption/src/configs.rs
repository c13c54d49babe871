//! Compares the effect of a cluster's configs in Kafka with their effect in Corelog.

use std::collections::BTreeMap;

use corelog_base::config::{BrokerConfig, ConfigErrorKind, is_ignored};
use corelog_metadata::ids::BrokerId;
use corelog_metadata::{MetadataImage, MetadataRecord};

use crate::cluster::encode_records;
use crate::{Cluster, Error, Findings};

const TIMESTAMP_LIMIT_KEY: &str = "log.message.timestamp.after.max.ms";

/// Adds the differences to `findings`. Returns the node's configuration with its dynamic values.
///
/// A value that Corelog does not apply would give way to another, which could delete or expose records. So it is a blocker.
pub(crate) fn check(
    file: &BrokerConfig,
    cluster: &Cluster,
    image: &MetadataImage,
    findings: &mut Findings,
) -> BrokerConfig {
    let per_broker = image.configs_of_broker(BrokerId(file.node_id));
    let dynamic_value = |key: &str| per_broker.get(key).or(image.broker_configs().get(key));

    let mut config = file.clone();
    for error in config.set_dynamic(image.broker_configs(), &per_broker) {
        let key = &error.key;
        if error.kind != ConfigErrorKind::NotDynamic {
            findings.blockers.push(format!("Corelog rejects the dynamic broker config: {error}"));
        } else if is_ignored(key) || dynamic_value(key).is_some_and(|value| has_value(file, key, value)) {
            findings.changes.push(format!("the dynamic broker config {key} is dropped, and only the file applies"));
        } else {
            // The value may be a secret.
            findings.blockers.push(format!(
                "the dynamic broker config {key} differs from the file, and Corelog takes it only from there; copy its value \
                 to the file"
            ));
        }
    }

    for topic in &cluster.topics {
        for error in config.topic_defaults.with_stored(&topic.configs).1 {
            if matches!(error.kind, ConfigErrorKind::UnknownKey(..)) {
                findings.changes.push(format!("topic {} loses its config {}", topic.name, error.key));
            } else {
                findings.blockers.push(format!("Corelog rejects the config of topic {}: {error}", topic.name));
            }
        }
    }

    let unused: Vec<&str> = config.unused().filter(|key| *key != "metadata.log.dir").collect();
    if !unused.is_empty() {
        findings.changes.push(format!("these settings have no effect: {}", unused.join(", ")));
    }
    if cluster.is_kafka_3()
        && file.values.explicit(TIMESTAMP_LIMIT_KEY).is_none()
        && dynamic_value(TIMESTAMP_LIMIT_KEY).is_none()
    {
        findings.changes.push(format!(
            "records whose timestamp is over an hour ahead are refused, as in Kafka 4 (KIP-1030); to accept them, set \
             {TIMESTAMP_LIMIT_KEY}={}",
            i64::MAX
        ));
    }
    config
}

/// Returns whether the file sets `key` to `value`, in any spelling.
fn has_value(file: &BrokerConfig, key: &str, value: &str) -> bool {
    let mut changed = file.clone();
    changed.set(key, value).is_ok()
        && changed.values.explicit(key) == file.values.explicit(key)
        && changed.values.prefixed_value(key) == file.values.prefixed_value(key)
}

/// Drops the configs that [`check`] announces as lost. With one of them, every later change of its broker or topic would be refused.
///
/// The result does not depend on the node's configuration, since all nodes must derive the same metadata.
pub(crate) fn drop_unsupported(cluster: &mut Cluster) -> Result<(), Error> {
    let mut defaults = BrokerConfig::default();
    for topic in &mut cluster.topics {
        for error in defaults.topic_defaults.with_stored(&topic.configs).1 {
            if matches!(error.kind, ConfigErrorKind::UnknownKey(..)) {
                topic.configs.remove(&error.key);
            }
        }
    }

    let mut settings = cluster.settings()?;
    settings.retain(|record| match record {
        MetadataRecord::BrokerConfig { key, value: Some(value) }
        | MetadataRecord::PerBrokerConfig { key, value: Some(value), .. } => {
            let errors = defaults.set_dynamic(&BTreeMap::new(), &BTreeMap::from([(key.clone(), value.clone())]));
            errors.iter().all(|error| error.kind != ConfigErrorKind::NotDynamic)
        }
        _ => true,
    });
    cluster.settings = encode_records(&settings);
    Ok(())
}
