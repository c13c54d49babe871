//! Effective topic configuration.
//!
//! Metadata stores only a topic's overrides, as text. [`TopicConfig::with_overrides`] applies them to the broker
//! defaults.

mod keys;
mod partitioning;
mod schedule;
mod tiering;

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use corelog_wire::compression::Compression;
use corelog_wire::limits::FRAME_BYTES_MAX_DEFAULT;
use corelog_wire::mirror::Phase;
use corelog_wire::record_batch::TimestampType;
pub(super) use keys::DECOMPRESSED_RECORD_BYTES_MAX;
pub use keys::TOPIC_KEYS;
pub use partitioning::KeyPartitioning;
pub use schedule::ScheduleConfig;
pub use tiering::TieringConfig;

use super::error::{ConfigError, ConfigErrorKind};
use super::key::{ConfigKey, Effect, Value, out_of_range, set_defaults};
use crate::limits;
use crate::types::Durability;

/// The topic config that allows brokers to drop corrupt records without an intact copy.
pub const LOST_OFFSETS_CONFIG: &str = "corelog.lost.offsets";

/// Parses the value of [`LOST_OFFSETS_CONFIG`].
fn parse_lost_offsets(text: &str) -> Option<Vec<(i32, Range<i64>)>> {
    let mut ranges = Vec::new();
    for item in text.split_terminator(',') {
        let (partition, offsets) = item.trim().split_once(':')?;
        let (first, last) = offsets.split_once('-')?;
        let partition = partition.parse().ok()?;
        let offsets = first.parse().ok()?..last.parse::<i64>().ok()?.checked_add(1)?;
        if partition < 0 || offsets.is_empty() {
            return None;
        }
        ranges.push((partition, offsets));
    }
    Some(ranges)
}

/// `cleanup.policy`. With neither flag set, records are kept forever.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CleanupPolicy {
    /// Delete segments by age and size.
    pub delete: bool,
    /// Retain at least the latest record of each key. Records without a key are rejected.
    pub compact: bool,
}

/// Fixed-point fraction from 0 to 1, in parts per billion.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ratio(u32);

const RATIO_PARTS: u32 = 1_000_000_000;

impl Ratio {
    /// Converts a number from 0 to 1, rounding down.
    #[must_use]
    pub fn new(fraction: f64) -> Self {
        Self((fraction * f64::from(RATIO_PARTS)) as u32)
    }

    /// Returns `part / whole`, capped at 1, or 0 if `whole` is 0.
    #[must_use]
    pub fn of(part: u64, whole: u64) -> Self {
        match whole {
            0 => Self(0),
            whole => Self((u128::from(part.min(whole)) * u128::from(RATIO_PARTS) / u128::from(whole)) as u32),
        }
    }

    /// Returns the value in parts per billion.
    #[must_use]
    pub fn parts(self) -> u64 {
        self.0.into()
    }

    /// Returns the value as a number from 0 to 1.
    #[must_use]
    pub fn fraction(self) -> f64 {
        f64::from(self.0) / f64::from(RATIO_PARTS)
    }
}

/// The replicas of a topic whose replication is throttled (KIP-73).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ThrottledReplicas {
    /// The empty list.
    #[default]
    None,
    /// `*`.
    All,
    /// Sorted pairs of partition and broker.
    Listed(Arc<[(i32, i32)]>),
}

impl ThrottledReplicas {
    /// Parses `*` or a list of `PARTITION:BROKER` pairs.
    fn parse(items: &[String]) -> Result<Self, ConfigErrorKind> {
        // `parse` alone would accept a sign.
        let number =
            |text: &str| if text.bytes().all(|byte| byte.is_ascii_digit()) { text.parse::<i32>().ok() } else { None };
        let pair = |item: &String| {
            let pair = item.split_once(':').and_then(|(partition, broker)| number(partition).zip(number(broker)));
            pair.ok_or_else(|| format!("\"{item}\" is neither PARTITION:BROKER nor *"))
        };
        match items {
            [] => Ok(Self::None),
            [first, ..] if first == "*" => Ok(Self::All),
            items => {
                let mut pairs = items.iter().map(pair).collect::<Result<Vec<_>, _>>()?;
                pairs.sort_unstable();
                Ok(Self::Listed(pairs.into()))
            }
        }
    }

    /// Returns whether the replica of `partition` on `broker` is throttled.
    #[must_use]
    #[inline]
    pub fn contains(&self, partition: i32, broker: i32) -> bool {
        match self {
            Self::None => false,
            Self::All => true,
            Self::Listed(pairs) => pairs.binary_search(&(partition, broker)).is_ok(),
        }
    }
}

/// Broker-imposed limits on topic configuration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TopicBounds {
    /// The smallest `segment.bytes`.
    pub segment_bytes_min: u64,
    /// Largest record batch accepted, regardless of `max.message.bytes`.
    pub message_bytes_max: u64,
    /// Largest record batch that the memory budget allows.
    pub memory_message_bytes_max: u64,
    /// `socket.request.max.bytes` as configured. No client can send a larger batch.
    pub socket_request_bytes_max: u64,
    /// `remote.log.storage.system.enable`.
    pub has_remote_storage: bool,
}

impl TopicBounds {
    /// Tells what a batch of `bytes`, above [`Self::message_bytes_max`], requires.
    #[must_use]
    pub fn requirement(&self, bytes: u64) -> String {
        let remedy = if bytes > limits::BATCH_BYTES_MAX as u64 {
            "no broker accepts more than 1 GiB".into()
        } else if bytes > self.memory_message_bytes_max {
            let needed = (bytes * limits::REQUEST_MEMORY_DIVISOR).div_ceil(1 << 20);
            format!("{bytes} bytes need --memory {needed}MiB")
        } else {
            String::from("more needs a larger corelog.journal.file.bytes")
        };
        format!("the broker limit is {} bytes; {remedy}", self.message_bytes_max)
    }
}

/// Effective configuration of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicConfig {
    /// `cleanup.policy`.
    pub cleanup_policy: CleanupPolicy,
    /// `retention.ms`; negative for unlimited.
    pub retention_ms: i64,
    /// `retention.bytes`, per partition; negative for unlimited.
    pub retention_bytes: i64,
    /// `delete.retention.ms`: tombstone retention time.
    pub delete_retention_ms: i64,
    /// `errors.deadletterqueue.group.enable`.
    pub accepts_dead_letters: bool,
    /// `min.compaction.lag.ms`.
    pub min_compaction_lag_ms: i64,
    /// `max.compaction.lag.ms`.
    pub max_compaction_lag_ms: i64,
    /// `min.cleanable.dirty.ratio`.
    pub min_cleanable_dirty_ratio: Ratio,
    /// `segment.bytes`. Larger batches are rejected.
    pub segment_bytes: u64,
    /// `segment.ms`: a segment is rolled when its first record is this old.
    pub segment_ms: i64,
    /// `segment.jitter.ms`: maximum random amount subtracted from `segment_ms`.
    pub segment_jitter_ms: i64,
    /// `segment.index.bytes`: the largest size of an index file; a full index rolls the segment.
    pub segment_index_bytes: u64,
    /// `index.interval.bytes`: bytes of records between two index entries.
    pub index_interval_bytes: u64,
    /// `max.message.bytes` as configured. [`Self::message_bytes_max`] is the enforced limit.
    pub max_message_bytes: usize,
    /// `max.decompressed.message.bytes`: limit on one decompressed record.
    pub max_decompressed_record_bytes: usize,
    /// `message.timestamp.type` is LogAppendTime: records carry the broker's time.
    pub log_append_time: bool,
    /// `message.timestamp.before.max.ms`: how far a record's timestamp may lie in the past.
    pub timestamp_before_max_ms: i64,
    /// `message.timestamp.after.max.ms`: how far a record's timestamp may lie in the future.
    pub timestamp_after_max_ms: i64,
    /// `compression.type`; `None` keeps the producer's codec.
    pub compression: Option<Compression>,
    /// `compression.gzip.level`; -1 for the codec default.
    pub gzip_level: i32,
    /// `compression.zstd.level`.
    pub zstd_level: i32,
    /// `flush.messages`: records between forced syncs, at any durability level.
    pub flush_messages: u64,
    /// `flush.ms`: maximum time until a sync, at any durability level.
    pub flush_ms: u64,
    /// `min.insync.replicas`.
    pub min_insync_replicas: i32,
    /// `leader.replication.throttled.replicas`.
    pub leader_throttled: ThrottledReplicas,
    /// `follower.replication.throttled.replicas`.
    pub follower_throttled: ThrottledReplicas,
    /// `corelog.conditional.produce`: records may name the offset that they must get.
    pub is_conditional: bool,
    /// `corelog.key.partitioner`.
    pub key_partitioning: KeyPartitioning,
    /// `corelog.produce.validation` is `header`. See [`Self::validates_header_only`].
    pub trusts_producers: bool,
    /// `corelog.durability`.
    pub durability: Durability,
    /// `corelog.migration.active`: only imports change the log.
    pub is_migrating: bool,
    /// The epoch in `corelog.mirror.state`, which every import must have.
    pub mirror_epoch: u32,
    /// The phase in `corelog.mirror.state`.
    pub mirror_phase: Phase,
    /// [`LOST_OFFSETS_CONFIG`]: partition indexes, each with offsets that the operator has given up.
    pub lost_offsets: Vec<(i32, Range<i64>)>,
    /// Tiered storage.
    pub tiering: TieringConfig,
    /// Scheduled delivery.
    pub schedule: ScheduleConfig,
    /// Broker-imposed limits.
    pub bounds: TopicBounds,
}

impl TopicConfig {
    /// Returns whether a fail-back may be about to truncate the logs. Nothing but that may change them.
    #[must_use]
    pub fn is_failing_back(&self) -> bool {
        self.is_migrating && matches!(self.mirror_phase, Phase::Saving | Phase::Truncating)
    }

    /// Kafka's defaults, within the given bounds.
    pub(super) fn defaults(bounds: TopicBounds) -> Self {
        let mut config = Self {
            cleanup_policy: CleanupPolicy { delete: true, compact: false },
            retention_ms: 0,
            retention_bytes: 0,
            delete_retention_ms: 0,
            accepts_dead_letters: false,
            min_compaction_lag_ms: 0,
            max_compaction_lag_ms: 0,
            min_cleanable_dirty_ratio: Ratio::default(),
            segment_bytes: 0,
            segment_ms: 0,
            segment_jitter_ms: 0,
            segment_index_bytes: 0,
            index_interval_bytes: 0,
            max_message_bytes: 0,
            max_decompressed_record_bytes: 0,
            log_append_time: false,
            timestamp_before_max_ms: 0,
            timestamp_after_max_ms: 0,
            compression: None,
            gzip_level: 0,
            zstd_level: 0,
            flush_messages: 0,
            flush_ms: 0,
            min_insync_replicas: 0,
            leader_throttled: ThrottledReplicas::None,
            follower_throttled: ThrottledReplicas::None,
            is_conditional: false,
            key_partitioning: KeyPartitioning::Unset,
            trusts_producers: false,
            durability: Durability::Fsync,
            is_migrating: false,
            mirror_epoch: 0,
            mirror_phase: Phase::Following,
            lost_offsets: Vec::new(),
            tiering: TieringConfig::default(),
            schedule: ScheduleConfig::default(),
            bounds,
        };
        set_defaults(TOPIC_KEYS, &mut config);
        config
    }

    /// Returns the age at which a segment rolls: `segment.ms` minus a jitter derived from `random`, capped by
    /// `max.compaction.lag.ms` for compacted topics.
    #[must_use]
    #[inline]
    pub fn roll_ms(&self, random: u64) -> i64 {
        let jitter_ms = random.checked_rem(self.segment_jitter_ms.min(self.segment_ms).unsigned_abs()).unwrap_or(0);
        let segment_ms = self.segment_ms - jitter_ms as i64;
        if self.cleanup_policy.compact { segment_ms.min(self.max_compaction_lag_ms) } else { segment_ms }
    }

    /// Returns `message.timestamp.type`.
    #[must_use]
    #[inline]
    pub fn timestamp_type(&self) -> TimestampType {
        if self.log_append_time { TimestampType::LogAppendTime } else { TimestampType::CreateTime }
    }

    /// Returns the codec and level to recompress a batch with, or `None` to store it as is.
    #[must_use]
    #[inline]
    pub fn target_compression(&self, from: Compression) -> Option<(Compression, Option<i32>)> {
        let to = self.compression.filter(|to| *to != from)?;
        let level = match to {
            Compression::Gzip => Some(self.gzip_level).filter(|level| *level != -1),
            Compression::Zstd => Some(self.zstd_level),
            // These encoders have no levels.
            Compression::None | Compression::Snappy | Compression::Lz4 => None,
        };
        Some((to, level))
    }

    /// Returns whether a produced batch with this codec is stored without reading its records. That needs
    /// `corelog.produce.validation=header`, and no other config that depends on the records.
    #[must_use]
    #[inline]
    pub fn validates_header_only(&self, compression: Compression) -> bool {
        if !self.trusts_producers {
            return false;
        }

        let reads_keys = self.cleanup_policy.compact
            || !matches!(self.key_partitioning, KeyPartitioning::Unset | KeyPartitioning::None);
        let reads_headers = self.is_conditional || self.is_schedule();
        // The batch header has only the largest timestamp.
        let limits_age = !self.log_append_time && self.timestamp_before_max_ms != i64::MAX;
        let limits_size = self.max_decompressed_record_bytes < DECOMPRESSED_RECORD_BYTES_MAX as usize;
        let recompresses = self.target_compression(compression).is_some();
        !(reads_keys || reads_headers || limits_age || limits_size || recompresses)
    }

    /// Returns the enforced batch size limit: `max.message.bytes`, capped by [`TopicBounds`].
    #[must_use]
    #[inline]
    pub fn message_bytes_max(&self) -> usize {
        let bound = usize::try_from(self.bounds.message_bytes_max).unwrap_or(usize::MAX);
        self.max_message_bytes.min(bound)
    }

    /// Checks that `max.message.bytes` is within [`TopicBounds`].
    ///
    /// This is not part of override validation: rejecting the value would break tools that copy configs from another
    /// cluster.
    pub fn check_message_bytes(&self) -> Result<(), ConfigError> {
        let largest = (self.max_message_bytes as u64).min(self.bounds.socket_request_bytes_max);
        if largest > self.bounds.message_bytes_max {
            return Err(ConfigError::new("max.message.bytes", self.bounds.requirement(largest)));
        }
        Ok(())
    }

    /// Returns the size above which a stored batch is considered corrupt. Allows for batches accepted under a larger
    /// memory budget, such as the leader's.
    #[must_use]
    #[inline]
    pub fn stored_batch_bytes_max(&self) -> usize {
        let allowed = (self.bounds.memory_message_bytes_max as usize).max(self.max_message_bytes);
        allowed.clamp(FRAME_BYTES_MAX_DEFAULT, limits::BATCH_BYTES_MAX)
    }

    /// Returns the limit on the decompressed size of a batch that is recompressed in memory.
    #[must_use]
    #[inline]
    pub fn reencoded_bytes_max(&self) -> usize {
        (self.bounds.memory_message_bytes_max as usize / 2).max(self.message_bytes_max())
    }

    /// Applies a parsed value.
    pub(super) fn apply(&mut self, row: &ConfigKey<Self>, value: &Value) -> Result<(), ConfigError> {
        match &row.effect {
            Effect::Field(set) => set(self, value).map_err(|kind| ConfigError::new(row.name, kind)),
            Effect::TopicDefault | Effect::Ignored => Ok(()),
        }
    }

    /// Checks broker limits and cross-key constraints for the selected keys.
    pub(super) fn check(&self, is_selected: impl Fn(&str) -> bool) -> Result<(), ConfigError> {
        let bounds = &self.bounds;
        if is_selected("segment.bytes") && self.segment_bytes < bounds.segment_bytes_min {
            let got = clamped(self.segment_bytes);
            let min = clamped(bounds.segment_bytes_min);
            return Err(ConfigError::new("segment.bytes", out_of_range(got, min, i64::MAX)));
        }

        if is_selected(corelog_wire::schedule::TARGET_CONFIG) && self.is_schedule() {
            self.check_schedule(&is_selected)?;
        }
        if is_selected("remote.storage.enable") {
            self.check_tiering()?;
        }

        let min_ms = self.min_compaction_lag_ms;
        let max_ms = self.max_compaction_lag_ms;
        if let Some(key) = ["min.compaction.lag.ms", "max.compaction.lag.ms"].into_iter().find(|key| is_selected(key))
            && min_ms > max_ms
        {
            let message = format!(
                "conflict topic config setting min.compaction.lag.ms ({min_ms}) > max.compaction.lag.ms ({max_ms})"
            );
            return Err(ConfigError::new(key, message));
        }
        Ok(())
    }
}

fn clamped(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
