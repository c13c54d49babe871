//! Table of topic configuration keys.

use alloc::string::ToString;

use corelog_metadata::topic_name;
use corelog_wire::compression::Compression;
use corelog_wire::mirror::{self, MirrorState};
use corelog_wire::partitioner::PARTITIONER_CONFIG;
use corelog_wire::record_batch::conditional::CONDITIONAL_CONFIG;
use corelog_wire::record_batch::import;
use corelog_wire::schedule;

use super::{CleanupPolicy, Durability, KeyPartitioning, Ratio, ScheduleConfig, ThrottledReplicas, TopicConfig};
use crate::config::key::{ConfigKey, I32_MAX, keys};

const MINUTE_MS: i64 = 60_000;
const HOUR_MS: i64 = 60 * MINUTE_MS;
/// Kafka's limit: the maximum size of a Java array.
pub(in crate::config) const DECOMPRESSED_RECORD_BYTES_MAX: i64 = I32_MAX - 8;

/// All topic keys of Kafka 4.4, plus Corelog's own.
pub const TOPIC_KEYS: &[ConfigKey<TopicConfig>] = keys! {
    "cleanup.policy", List(&["delete", "compact"]) => Some("delete"), of "log.cleanup.policy",
        "Log cleanup policy: `delete` removes segments by age and size, `compact` retains the latest record of each \
         key. An empty list retains everything.",
        |config, value| {
            let has = |word: &str| value.list().iter().any(|item| item == word);
            config.cleanup_policy = CleanupPolicy { delete: has("delete"), compact: has("compact") };
        };
    "compression.gzip.level", Int(-1, 9) => Some("-1"), of "compression.gzip.level",
        "Level used when the broker recompresses with gzip; -1 for the codec default.",
        |config, value| {
            if value.number() == 0 {
                return Err("0 is not a level; use 1 (fastest) to 9 (smallest), or -1 for the default".into());
            }
            config.gzip_level = value.int();
        };
    "compression.lz4.level", Int(1, 17) => Some("9"), of "compression.lz4.level",
        "Level used when the broker recompresses with lz4.";
    "compression.type", Choice(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]) => Some("producer"),
        of "compression.type",
        "Codec for stored batches. `producer` stores them as sent; other values recompress on append, with the \
         decompressed batch limited to an eighth of the broker's memory.",
        |config, value| config.compression = Compression::from_name(value.text());
    "compression.zstd.level", Int(-131_072, 22) => Some("3"), of "compression.zstd.level",
        "Level used when the broker recompresses with zstd.",
        |config, value| config.zstd_level = value.int();
    "delete.retention.ms", Long(0, i64::MAX) => Some("86400000"), of "log.cleaner.delete.retention.ms",
        "Tombstone retention time, counted from the first compaction that sees the tombstone.",
        |config, value| config.delete_retention_ms = value.number();
    "errors.deadletterqueue.group.enable", Boolean => Some("false"),
        "Whether share groups may use this topic as a dead-letter queue.",
        |config, value| config.accepts_dead_letters = value.boolean();
    "file.delete.delay.ms", Long(0, i64::MAX) => Some("60000"), of "log.segment.delete.delay.ms",
        "Delay before the files of a deleted segment are removed.";
    "flush.messages", Long(1, i64::MAX) => Some("9223372036854775807"), of "log.flush.interval.messages",
        "Number of records after which a sync is forced before acknowledging, if `corelog.durability` is weaker than \
         `fsync`. 1 syncs every batch.",
        |config, value| config.flush_messages = value.unsigned();
    "flush.ms", Long(0, i64::MAX) => Some("9223372036854775807"),
        of "log.flush.interval.ms" | "log.flush.scheduler.interval.ms",
        "Maximum time until appended records are synced, if `corelog.durability` is weaker than `fsync`. 0 syncs \
         before acknowledging.",
        |config, value| config.flush_ms = value.unsigned();
    "follower.replication.throttled.replicas", List(&[]) => Some(""),
        "Replicas subject to `follower.replication.throttled.rate`: `*` or a list of PARTITION:BROKER.",
        |config, value| config.follower_throttled = ThrottledReplicas::parse(value.list())?;
    "index.interval.bytes", Int(0, I32_MAX) => Some("4096"), of "log.index.interval.bytes",
        "Bytes of records between two entries of the offset index.",
        |config, value| config.index_interval_bytes = value.unsigned();
    "leader.replication.throttled.replicas", List(&[]) => Some(""),
        "Replicas subject to `leader.replication.throttled.rate`: `*` or a list of PARTITION:BROKER.",
        |config, value| config.leader_throttled = ThrottledReplicas::parse(value.list())?;
    "local.retention.bytes", Long(-2, i64::MAX) => Some("-2"), of "log.local.retention.bytes",
        "With tiered storage, the size in bytes above which uploaded segments are deleted locally; -2 for \
         `retention.bytes`.",
        |config, value| config.tiering.local_retention_bytes = value.number();
    "local.retention.ms", Long(-2, i64::MAX) => Some("-2"), of "log.local.retention.ms",
        "With tiered storage, the age at which uploaded segments are deleted locally; -2 for `retention.ms`.",
        |config, value| config.tiering.local_retention_ms = value.number();
    "max.compaction.lag.ms", Long(1, i64::MAX) => Some("9223372036854775807"), of "log.cleaner.max.compaction.lag.ms",
        "Maximum time until a record becomes eligible for compaction. The active segment rolls at this age.",
        |config, value| config.max_compaction_lag_ms = value.number();
    "max.decompressed.message.bytes", Int(1, DECOMPRESSED_RECORD_BYTES_MAX) => Some("2147483639"),
        of "max.decompressed.message.bytes",
        "Maximum decompressed size of one record in a compressed batch.",
        |config, value| config.max_decompressed_record_bytes = value.size();
    "max.message.bytes", Int(0, I32_MAX) => Some("1048588"), of "message.max.bytes",
        "Maximum size of a record batch as sent. Also capped at a quarter of the broker's memory.",
        |config, value| config.max_message_bytes = value.size();
    "message.timestamp.after.max.ms", Long(0, i64::MAX) => Some("3600000"), of "log.message.timestamp.after.max.ms",
        "Maximum amount by which a record timestamp may be ahead of the broker's clock. Ignored with LogAppendTime.",
        |config, value| config.timestamp_after_max_ms = value.number();
    "message.timestamp.before.max.ms", Long(0, i64::MAX) => Some("9223372036854775807"),
        of "log.message.timestamp.before.max.ms",
        "Maximum amount by which a record timestamp may lag the broker's clock. Ignored with LogAppendTime.",
        |config, value| config.timestamp_before_max_ms = value.number();
    "message.timestamp.type", Choice(&["CreateTime", "LogAppendTime"]) => Some("CreateTime"),
        of "log.message.timestamp.type",
        "Whether records carry the producer's time or the time at which the broker appended them.",
        |config, value| config.log_append_time = value.text() == "LogAppendTime";
    "min.cleanable.dirty.ratio", Double(0.0, 1.0) => Some("0.5"), of "log.cleaner.min.cleanable.ratio",
        "Uncompacted fraction of a log at which it becomes eligible for compaction.",
        |config, value| config.min_cleanable_dirty_ratio = Ratio::new(value.double());
    "min.compaction.lag.ms", Long(0, i64::MAX) => Some("0"), of "log.cleaner.min.compaction.lag.ms",
        "Minimum age of a record before it can be compacted.",
        |config, value| config.min_compaction_lag_ms = value.number();
    "min.insync.replicas", Int(1, I32_MAX) => Some("1"), of "min.insync.replicas",
        "Minimum ISR size for produce requests with acks=all. Capped at the replication factor.",
        |config, value| config.min_insync_replicas = value.int();
    "preallocate", Boolean => Some("false"), of "log.preallocate",
        "Whether segment files are preallocated.";
    "remote.copy.lag.bytes", Long(-1, i64::MAX) => Some("-1"), of "log.remote.copy.lag.bytes",
        "A closed segment is uploaded at the latest when this many bytes follow it; -1 for the local retention.",
        |config, value| config.tiering.copy_lag_bytes = value.number();
    "remote.copy.lag.ms", Long(-1, i64::MAX) => Some("0"), of "log.remote.copy.lag.ms",
        "A closed segment is uploaded at the latest when its newest record is this old; -1 for the local retention.",
        |config, value| config.tiering.copy_lag_ms = value.number();
    "remote.log.copy.disable", Boolean => Some("false"),
        "Whether uploads to tiered storage are suspended.",
        |config, value| config.tiering.is_copy_disabled = value.boolean();
    "remote.log.delete.on.disable", Boolean => Some("false"),
        "Whether tiered storage may be disabled, which deletes the remote segments.",
        |config, value| config.tiering.deletes_on_disable = value.boolean();
    "remote.storage.enable", Boolean => Some("false"),
        "Whether old segments are kept in the object store.",
        |config, value| config.tiering.is_enabled = value.boolean();
    "retention.bytes", Long(i64::MIN, i64::MAX) => Some("-1"), of "log.retention.bytes",
        "The size in bytes above which the oldest segments of a partition are removed. Negative: no limit.",
        |config, value| config.retention_bytes = value.number();
    "retention.ms", Long(-1, i64::MAX) => Some("604800000"),
        of "log.retention.ms" | "log.retention.minutes" * MINUTE_MS | "log.retention.hours" * HOUR_MS,
        "The age in milliseconds at which a segment is removed. -1: no limit.",
        |config, value| config.retention_ms = value.number();
    "segment.bytes", Int(1, I32_MAX) => Some("1073741824"), of "log.segment.bytes",
        "Maximum segment size. At least 1 MiB (see `corelog.segment.bytes.min`).",
        |config, value| config.segment_bytes = value.unsigned();
    "segment.index.bytes", Int(4, I32_MAX) => Some("10485760"), of "log.index.size.max.bytes",
        "Maximum index file size. A full index rolls the segment.",
        |config, value| config.segment_index_bytes = value.unsigned();
    "segment.jitter.ms", Long(0, i64::MAX) => Some("0"), of "log.roll.jitter.ms" | "log.roll.jitter.hours" * HOUR_MS,
        "Maximum random reduction of `segment.ms`, so that segments do not all roll at once.",
        |config, value| config.segment_jitter_ms = value.number();
    "segment.ms", Long(1, i64::MAX) => Some("604800000"), of "log.roll.ms" | "log.roll.hours" * HOUR_MS,
        "The age in milliseconds at which a segment is rolled even when it is not full.",
        |config, value| config.segment_ms = value.number();
    // The controller reads the value from the metadata image.
    "unclean.leader.election.enable", Boolean => Some("false"), of "unclean.leader.election.enable",
        "Whether an out-of-sync replica may become leader.", LookedUp;
    CONDITIONAL_CONFIG, Boolean => Some("false"),
        "Whether a record with the header `corelog-expected-offset` is appended only if it gets that offset.",
        |config, value| config.is_conditional = value.boolean();
    "corelog.durability", Choice(&["fsync", "write", "memory"]) => Some("fsync"), of "corelog.durability",
        "Where records must be before they are acknowledged and visible: `fsync` on stable storage, `write` written \
         but not flushed (lost in a power cut), `memory` in the broker's memory (lost with the process).",
        |config, value| {
            config.durability = match value.text() {
                "write" => Durability::Write,
                "memory" => Durability::Memory,
                _ => Durability::Fsync,
            };
        };
    PARTITIONER_CONFIG, List(KeyPartitioning::CHOICES) => Some(""),
        "The partitioner that producers must use. Any value but `none` also fixes the partition count. The broker \
         sets it for schedules and ordered queues.",
        |config, value| config.key_partitioning = KeyPartitioning::parse(value.list())?;
    import::ACTIVE_CONFIG, Boolean => Some("false"),
        "Whether `corelog mirror` or `migrate` is copying this topic. It is then read-only, without its own retention.",
        |config, value| config.is_migrating = value.boolean();
    // Only the tool reads it.
    import::SOURCE_CONFIG, Text => Some(""),
        "The cluster id and topic id from which this topic was copied, and its offsets at the cutover.",
        LookedUp;
    mirror::STATE_CONFIG, Text => Some(""),
        "Set by `corelog mirror`: the progress of fail-overs and fail-backs, and the offsets at which the copies part.",
        |config, value| {
            let state = MirrorState::parse(value.text()).ok_or("not EPOCH:PHASE:TIME, followed by offsets")?;
            config.mirror_epoch = state.epoch;
            config.mirror_phase = state.phase;
        };
    super::LOST_OFFSETS_CONFIG, Text => Some(""),
        "Set by `corelog cluster give-up`: a list of PARTITION:FIRST-LAST. Corrupt records at these offsets are \
         dropped if no intact copy is found.",
        |config, value| {
            config.lost_offsets = super::parse_lost_offsets(value.text()).ok_or("not a list of PARTITION:FIRST-LAST")?;
        };
    "corelog.produce.validation", Choice(&["full", "header"]) => Some("full"),
        "Validation of produced batches: `full` checks every record, `header` only the batch header and checksum \
         unless another config needs the records. Use `header` only for trusted producers.",
        |config, value| config.trusts_producers = value.text() == "header";
    "corelog.remote.restore.from", Text => Some(""),
        "Set by `corelog restore`: the id of the topic whose remote segments the partitions take over.",
        |config, value| {
            config.tiering.restore_from = match value.text() {
                "" => None,
                id => Some(id.parse().map_err(|_| "not a topic id")?),
            };
        };
    "corelog.remote.upload.interval.ms", Long(-1, i64::MAX) => Some("-1"),
        "With tiered storage, the interval at which all committed records are uploaded, also those of the active \
         segment. It bounds the data that a restore lacks. -1 uploads only closed segments.",
        |config, value| config.tiering.upload_interval_ms = value.number();
    schedule::DELAY_CONFIG, Long(0, i64::MAX) => Some("0"),
        "In a schedule, the time after its append at which a record without the header `corelog-deliver-at` is due.",
        |config, value| config.schedule.delay_ms = value.number();
    schedule::TARGET_CONFIG, Text => Some(""),
        "Makes the topic a schedule: each of its records is appended to the named topic when it is due.",
        |config, value| {
            let target = ScheduleConfig::parse_target(value.text());
            target.map_or(Ok(()), topic_name::validate).map_err(|error| error.to_string())?;
            config.schedule.target = target.map(Into::into);
        };
};
