//! A topic's settings for tiered storage (KIP-405), and the rules that Kafka 4.4.0 applies to them.

use alloc::format;
use alloc::string::String;

use corelog_wire::ids::TopicId;

use super::TopicConfig;
use crate::config::error::ConfigError;

/// The value of `local.retention.*` that stands for that of `retention.*`.
const INHERITED: i64 = -2;

/// The tiering keys of a topic, as they are set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TieringConfig {
    /// `remote.storage.enable`.
    pub is_enabled: bool,
    /// `remote.log.copy.disable`.
    pub is_copy_disabled: bool,
    /// `remote.log.delete.on.disable`.
    pub deletes_on_disable: bool,
    /// `corelog.remote.upload.interval.ms`, or -1.
    pub upload_interval_ms: i64,
    /// `corelog.remote.restore.from`.
    pub restore_from: Option<TopicId>,
    pub(super) local_retention_ms: i64,
    pub(super) local_retention_bytes: i64,
    pub(super) copy_lag_ms: i64,
    pub(super) copy_lag_bytes: i64,
}

impl TieringConfig {
    /// Checks that a topic may change from `before` to these settings.
    ///
    /// # Errors
    /// The message of an `INVALID_CONFIG` error.
    pub fn check_change(&self, before: &Self) -> Result<(), String> {
        if before.is_enabled && !self.is_enabled && !self.deletes_on_disable {
            return Err(
                "It is invalid to disable remote storage without deleting remote data. To keep the data and stop \
                        uploading, set remote.log.copy.disable=true. To delete it, also set \
                        remote.log.delete.on.disable=true."
                    .into(),
            );
        }
        Ok(())
    }
}

impl TopicConfig {
    /// Returns the effective `local.retention.ms`; negative for unlimited.
    #[must_use]
    pub fn local_retention_ms(&self) -> i64 {
        if self.tiering.local_retention_ms == INHERITED { self.retention_ms } else { self.tiering.local_retention_ms }
    }

    /// Returns the effective `local.retention.bytes`; negative for unlimited.
    #[must_use]
    pub fn local_retention_bytes(&self) -> i64 {
        let bytes = self.tiering.local_retention_bytes;
        if bytes == INHERITED { self.retention_bytes } else { bytes }
    }

    /// Returns the effective `remote.copy.lag.ms`; negative if age never causes an upload.
    #[must_use]
    pub fn copy_lag_ms(&self) -> i64 {
        if self.tiering.copy_lag_ms < 0 { self.local_retention_ms() } else { self.tiering.copy_lag_ms }
    }

    /// Returns the effective `remote.copy.lag.bytes`; negative if size never causes an upload.
    #[must_use]
    pub fn copy_lag_bytes(&self) -> i64 {
        if self.tiering.copy_lag_bytes < 0 { self.local_retention_bytes() } else { self.tiering.copy_lag_bytes }
    }

    /// Checks the constraints between the tiering keys and the others. None applies while tiering is off.
    pub(super) fn check_tiering(&self) -> Result<(), ConfigError> {
        let tiering = &self.tiering;
        if !tiering.is_enabled {
            return Ok(());
        }
        if !self.bounds.has_remote_storage {
            let message = "Tiered Storage functionality is disabled in the broker";
            return Err(ConfigError::new("remote.storage.enable", message));
        }
        if self.cleanup_policy.compact {
            return Err(ConfigError::new("cleanup.policy", "Remote log storage is unsupported for compacted topics"));
        }

        for (unit, total, local, lag) in [
            ("ms", self.retention_ms, self.local_retention_ms(), tiering.copy_lag_ms),
            ("bytes", self.retention_bytes, self.local_retention_bytes(), tiering.copy_lag_bytes),
        ] {
            let local_key = format!("local.retention.{unit}");
            if total >= 0 && !(0..=total).contains(&local) {
                return Err(ConfigError::new(&local_key, format!("must not exceed retention.{unit} ({total})")));
            }
            if tiering.is_copy_disabled && local != total {
                let message = format!("must be -2 or equal retention.{unit} while remote.log.copy.disable is true");
                return Err(ConfigError::new(&local_key, message));
            }
            if local >= 0 && lag > local {
                let message = format!("must not exceed the effective {local_key} ({local})");
                return Err(ConfigError::new(&format!("remote.copy.lag.{unit}"), message));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;
    use alloc::string::{String, ToString};

    use crate::config::BrokerConfig;

    fn is_valid(pairs: &str) -> bool {
        let mut broker = BrokerConfig::default();
        broker.set("remote.log.storage.system.enable", "true").unwrap();
        let pairs = pairs.split(' ').filter_map(|pair| pair.split_once('='));
        let overrides: BTreeMap<String, String> = pairs.map(|(key, value)| (key.to_string(), value.into())).collect();
        broker.topic_defaults.with_overrides(&overrides).is_ok()
    }

    /// Each was observed as INVALID_CONFIG from Kafka 4.4.0, and as accepted with tiering off.
    #[test]
    fn conflicts_are_those_of_kafka_4_4_0() {
        for pairs in [
            "cleanup.policy=compact",
            "cleanup.policy=compact,delete",
            "retention.ms=1000 local.retention.ms=1001",
            "retention.ms=1000 local.retention.ms=-1",
            "retention.bytes=1000 local.retention.bytes=1001",
            "retention.bytes=1000 local.retention.bytes=-1",
            "remote.log.copy.disable=true local.retention.ms=1000",
            "remote.log.copy.disable=true local.retention.bytes=1000",
            "local.retention.ms=1000 remote.copy.lag.ms=1001",
            "local.retention.bytes=1000 remote.copy.lag.bytes=1001",
        ] {
            assert!(is_valid(pairs), "{pairs} without tiering");
            assert!(!is_valid(&alloc::format!("remote.storage.enable=true {pairs}")), "{pairs}");
        }
        for pairs in [
            "cleanup.policy=",
            "retention.ms=-1 local.retention.ms=-1 remote.copy.lag.ms=5000",
            "remote.log.copy.disable=true",
            "remote.log.copy.disable=true retention.ms=1000 local.retention.ms=1000",
            "local.retention.ms=1000 remote.copy.lag.ms=-1",
        ] {
            assert!(is_valid(&alloc::format!("remote.storage.enable=true {pairs}")), "{pairs}");
        }
    }

    #[test]
    fn a_broker_without_a_store_keeps_a_topic_tiered() {
        let overrides = [("remote.storage.enable".to_string(), "true".to_string())].into();
        let (config, _) = BrokerConfig::default().topic_defaults.with_stored(&overrides);
        assert!(config.tiering.is_enabled, "it would otherwise delete the remote segments");
    }
}
