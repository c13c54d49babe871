//! The broker's settings for tiered storage (KIP-405).

use alloc::string::String;

use super::BrokerConfig;
use super::keys::optional;
use crate::config::key::{I32_MAX, keys};
use crate::config::{ConfigError, ConfigKey};
use crate::types::Micros;

const ENABLE_KEY: &str = "remote.log.storage.system.enable";
const URL_KEY: &str = "corelog.remote.storage.url";

/// The object store, and the timing of the work on it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RemoteConfig {
    /// `remote.log.storage.system.enable`.
    pub is_enabled: bool,
    /// `corelog.remote.storage.url`.
    pub url: Option<String>,
    /// `corelog.remote.restore.enable`.
    pub allows_restore: bool,
    /// `corelog.remote.orphan.grace.ms`.
    pub orphan_grace: Micros,
    /// `corelog.remote.chunk.bytes`.
    pub chunk_bytes: usize,
    /// `remote.log.manager.task.interval.ms`.
    pub task_interval: Micros,
    /// `remote.fetch.max.wait.ms`.
    pub fetch_wait: Micros,
    /// `remote.list.offsets.request.timeout.ms`.
    pub lookup_timeout: Micros,
    /// `remote.log.manager.copy.*`.
    pub copy_quota: RemoteQuota,
    /// `remote.log.manager.fetch.*`.
    pub fetch_quota: RemoteQuota,
}

/// A limit on a broker's transfers in one direction (KIP-956).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RemoteQuota {
    /// `max.bytes.per.second`, unless it is unlimited.
    pub bytes_per_second: Option<u64>,
    windows: u64,
    window_seconds: u64,
}

impl RemoteQuota {
    /// Returns the time for which unused quota is kept.
    #[must_use]
    pub fn burst(&self) -> Micros {
        duration((self.windows * self.window_seconds).saturating_mul(1_000))
    }
}

impl RemoteConfig {
    pub(super) fn check(&self) -> Result<(), ConfigError> {
        match &self.url {
            None if self.is_enabled => Err(ConfigError::new(
                ENABLE_KEY,
                "needs corelog.remote.storage.url, such as s3://bucket/prefix; Java plugins cannot be loaded",
            )),
            Some(url) if !url.starts_with("s3://") && !url.starts_with("file:///") => {
                Err(ConfigError::new(URL_KEY, "must be s3://BUCKET/PREFIX or file:///DIRECTORY"))
            }
            Some(_) | None => Ok(()),
        }
    }
}

/// Converts milliseconds. A year is as good as forever, and cannot overflow.
fn duration(ms: u64) -> Micros {
    Micros::from_millis(ms.min(365 * 86_400_000))
}

/// Converts a rate limit, whose largest value means that there is none.
fn rate(bytes_per_second: u64) -> Option<u64> {
    (bytes_per_second < i64::MAX as u64).then_some(bytes_per_second)
}

pub(super) const REMOTE_KEYS: &[ConfigKey<BrokerConfig>] = keys! {
    "corelog.remote.chunk.bytes", Int(1_024, 64 << 20) => Some("4194304"),
        "Size of the objects into which a segment is divided. Capped at 1/256 of a shard's memory.",
        |config, value| config.remote.chunk_bytes = value.size();
    "corelog.remote.orphan.grace.ms", Long(0, i64::MAX) => Some("86400000"),
        "How long a partition's leader keeps an uploaded segment that the metadata does not record.",
        |config, value| config.remote.orphan_grace = duration(value.unsigned());
    "corelog.remote.restore.enable", Boolean => Some("false"),
        "Whether `corelog restore` may be used. While it is set, whoever can create a topic can read the whole bucket.",
        |config, value| config.remote.allows_restore = value.boolean();
    URL_KEY, Text => None,
        "The object store: `s3://BUCKET/PREFIX`, or `file:///DIRECTORY` on a file system that all brokers share.",
        |config, value| config.remote.url = optional(value);
    "log.local.retention.bytes", Long(-2, i64::MAX) => Some("-2"),
        "Default of `local.retention.bytes`.", TopicDefault;
    "log.local.retention.ms", Long(-2, i64::MAX) => Some("-2"),
        "Default of `local.retention.ms`.", TopicDefault;
    "log.remote.copy.lag.bytes", Long(-1, i64::MAX) => Some("-1"),
        "Default of `remote.copy.lag.bytes`.", TopicDefault;
    "log.remote.copy.lag.ms", Long(-1, i64::MAX) => Some("0"),
        "Default of `remote.copy.lag.ms`.", TopicDefault;
    "remote.fetch.max.wait.ms", Int(1, I32_MAX) => Some("500"),
        "How long a fetch waits for the object store. A later result is kept for the next fetch.",
        |config, value| config.remote.fetch_wait = duration(value.unsigned());
    "remote.list.offsets.request.timeout.ms", Long(1, i64::MAX) => Some("30000"),
        "How long a timestamp lookup or a share group's read waits for the object store.",
        |config, value| config.remote.lookup_timeout = duration(value.unsigned());
    "remote.log.manager.copy.max.bytes.per.second", Long(1, i64::MAX) => Some("9223372036854775807"),
        "Limit on the rate at which the broker uploads records.",
        |config, value| config.remote.copy_quota.bytes_per_second = rate(value.unsigned());
    "remote.log.manager.copy.quota.window.num", Int(1, I32_MAX) => Some("11"),
        "Number of windows for which unused remote copy quota is kept.",
        |config, value| config.remote.copy_quota.windows = value.unsigned();
    "remote.log.manager.copy.quota.window.size.seconds", Int(1, I32_MAX) => Some("1"),
        "Length of a window of the remote copy quota.",
        |config, value| config.remote.copy_quota.window_seconds = value.unsigned();
    "remote.log.manager.fetch.max.bytes.per.second", Long(1, i64::MAX) => Some("9223372036854775807"),
        "Limit on the rate at which the broker downloads records for consumers.",
        |config, value| config.remote.fetch_quota.bytes_per_second = rate(value.unsigned());
    "remote.log.manager.fetch.quota.window.num", Int(1, I32_MAX) => Some("11"),
        "Number of windows for which unused remote fetch quota is kept.",
        |config, value| config.remote.fetch_quota.windows = value.unsigned();
    "remote.log.manager.fetch.quota.window.size.seconds", Int(1, I32_MAX) => Some("1"),
        "Length of a window of the remote fetch quota.",
        |config, value| config.remote.fetch_quota.window_seconds = value.unsigned();
    "remote.log.manager.task.interval.ms", Long(1, i64::MAX) => Some("30000"),
        "Interval at which tiered partitions are checked for uploads and retention, and group offsets are saved.",
        |config, value| config.remote.task_interval = duration(value.unsigned());
    ENABLE_KEY, Boolean => Some("false"),
        "Whether topics may use tiered storage.",
        |config, value| config.remote.is_enabled = value.boolean();
};
