//! Table of topic configuration keys.

use alloc::string::ToString;

use corelog_metadata::topic_name;
use corelog_wire::compression::Compression;
use corelog_wire::partitioner::PARTITIONER_CONFIG;
use corelog_wire::record_batch::conditional::CONDITIONAL_CONFIG;
use corelog_wire::record_batch::import;
use corelog_wire::schedule;

use super::{CleanupPolicy, Durability, KeyPartitioning, Ratio, ScheduleConfig, ThrottledReplicas, TopicConfig};
use crate::config::key::{ConfigKey, Effect, Kind, Synonym};

const fn same(name: &'static str) -> Synonym {
    Synonym { name, factor: 1 }
}

const fn times(name: &'static str, factor: i64) -> Synonym {
    Synonym { name, factor }
}

const MINUTE_MS: i64 = 60_000;
const HOUR_MS: i64 = 60 * MINUTE_MS;
const I32_MAX: i64 = i32::MAX as i64;
/// Kafka's limit: the maximum size of a Java array.
pub(in crate::config) const DECOMPRESSED_RECORD_BYTES_MAX: i64 = I32_MAX - 8;

/// All topic keys of Kafka 4.4, plus Corelog's own.
pub const TOPIC_KEYS: &[ConfigKey<TopicConfig>] = &[
    ConfigKey {
        name: "cleanup.policy",
        kind: Kind::List(&["delete", "compact"]),
        default: Some("delete"),
        synonyms: &[same("log.cleanup.policy")],
        doc: "Log cleanup policy: `delete` removes segments by age and size, `compact` retains the latest \
         record of each key. An empty list retains everything.",
        effect: Effect::Field(|config, value| {
            let has = |word: &str| value.list().iter().any(|item| item == word);
            config.cleanup_policy = CleanupPolicy { delete: has("delete"), compact: has("compact") };
            Ok(())
        }),
    },
    ConfigKey {
        name: "compression.gzip.level",
        kind: Kind::Int(-1, 9),
        default: Some("-1"),
        synonyms: &[same("compression.gzip.level")],
        doc: "Level used when the broker recompresses with gzip; -1 for the codec default.",
        effect: Effect::Field(|config, value| match value.number() {
            0 => Err("0 is not a level; use 1 (fastest) to 9 (smallest), or -1 for the default".into()),
            level => {
                config.gzip_level = i32::try_from(level).expect("the key's range fits 32 bits");
                Ok(())
            }
        }),
    },
    ConfigKey {
        name: "compression.lz4.level",
        kind: Kind::Int(1, 17),
        default: Some("9"),
        synonyms: &[same("compression.lz4.level")],
        doc: "Level used when the broker recompresses with lz4.",
        effect: Effect::Ignored,
    },
    ConfigKey {
        name: "compression.type",
        kind: Kind::Choice(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]),
        default: Some("producer"),
        synonyms: &[same("compression.type")],
        doc: "Codec for stored batches. `producer` stores them as sent; other values recompress on append, \
         with the decompressed batch limited to an eighth of the broker's memory.",
        effect: Effect::Field(|config, value| {
            config.compression = Compression::from_name(value.text());
            Ok(())
        }),
    },
    ConfigKey {
        name: "compression.zstd.level",
        kind: Kind::Int(-131_072, 22),
        default: Some("3"),
        synonyms: &[same("compression.zstd.level")],
        doc: "Level used when the broker recompresses with zstd.",
        effect: Effect::Field(|config, value| {
            config.zstd_level = value.int();
            Ok(())
        }),
    },
    ConfigKey {
        name: "delete.retention.ms",
        kind: Kind::Long(0, i64::MAX),
        default: Some("86400000"),
        synonyms: &[same("log.cleaner.delete.retention.ms")],
        doc: "Tombstone retention time, counted from the first compaction that sees the tombstone.",
        effect: Effect::Field(|config, value| {
            config.delete_retention_ms = value.number();
            Ok(())
        }),
    },
    ConfigKey {
        name: "errors.deadletterqueue.group.enable",
        kind: Kind::Boolean,
        default: Some("false"),
        synonyms: &[],
        doc: "Whether share groups may use this topic as a dead-letter queue.",
        effect: Effect::Field(|config, value| {
            config.accepts_dead_letters = value.boolean();
            Ok(())
        }),
    },
    ConfigKey {
        name: "file.delete.delay.ms",
        kind: Kind::Long(0, i64::MAX),
        default: Some("60000"),
        synonyms: &[same("log.segment.delete.delay.ms")],
        doc: "Delay before the files of a deleted segment are removed.",
        effect: Effect::Ignored,
    },
    ConfigKey {
        name: "flush.messages",
        kind: Kind::Long(1, i64::MAX),
        default: Some("9223372036854775807"),
        synonyms: &[same("log.flush.interval.messages")],
        doc: "Number of records after which a sync is forced before acknowledging, if `corelog.durability` is \
         weaker than `fsync`. 1 syncs every batch.",
        effect: Effect::Field(|config, value| {
            config.flush_messages = value.unsigned();
            Ok(())
        }),
    },
    ConfigKey {
        name: "flush.ms",
        kind: Kind::Long(0, i64::MAX),
        default: Some("9223372036854775807"),
        synonyms: &[same("log.flush.interval.ms"), same("log.flush.scheduler.interval.ms")],
        doc: "Maximum time until appended records are synced, if `corelog.durability` is weaker than `fsync`. \
         0 syncs before acknowledging.",
        effect: Effect::Field(|config, value| {
            config.flush_ms = value.unsigned();
            Ok(())
        }),
    },
    ConfigKey {
        name: "follower.replication.throttled.replicas",
        kind: Kind::List(&[]),
        default: Some(""),
        synonyms: &[],
        doc: "Replicas subject to `follower.replication.throttled.rate`: `*` or a list of PARTITION:BROKER.",
        effect: Effect::Field(|config, value| {
            config.follower_throttled = ThrottledReplicas::parse(value.list())?;
            Ok(())
        }),
    },
    ConfigKey {
        name: "index.interval.bytes",
        kind: Kind::Int(0, I32_MAX),
        default: Some("4096"),
        synonyms: &[same("log.index.interval.bytes")],
        doc: "Bytes of records between two entries of the offset index.",
        effect: Effect::Field(|config, value| {
            config.index_interval_bytes = value.unsigned();
            Ok(())
        }),
    },
    ConfigKey {
        name: "leader.replication.throttled.replicas",
        kind: Kind::List(&[]),
        default: Some(""),
        synonyms: &[],
        doc: "Replicas subject to `leader.replication.throttled.rate`: `*` or a list of PARTITION:BROKER.",
        effect: Effect::Field(|config, value| {
            config.leader_throttled = ThrottledReplicas::parse(value.list())?;
            Ok(())
        }),
    },
    ConfigKey {
        name: "local.retention.bytes",
        kind: Kind::Long(-2, i64::MAX),
        default: Some("-2"),
        synonyms: &[same("log.local.retention.bytes")],
        doc: "With tiered storage, the size in bytes above which uploaded segments are deleted locally; -2 for `retention.bytes`.",
        effect: Effect::Field(|config, value| {
            config.tiering.local_retention_bytes = value.number();
            Ok(())
        }),
    },
    ConfigKey {
        name: "local.retention.ms",
        kind: Kind::Long(-2, i64::MAX),
        default: Some("-2"),
        synonyms: &[same("log.local.retention.ms")],
        doc: "With tiered storage, the age at which uploaded segments are deleted locally; -2 for `retention.ms`.",
        effect: Effect::Field(|config, value| {
            config.tiering.local_retention_ms = value.number();
            Ok(())
        }),
    },
    ConfigKey {
        name: "max.compaction.lag.ms",
        kind: Kind::Long(1, i64::MAX),
        default: Some("9223372036854775807"),
        synonyms: &[same("log.cleaner.max.compaction.lag.ms")],
        doc: "Maximum time until a record becomes eligible for compaction. The active segment rolls at this age.",
        effect: Effect::Field(|config, value| {
            config.max_compaction_lag_ms = value.number();
            Ok(())
        }),
    },
    ConfigKey {
        name: "max.decompressed.message.bytes",
        kind: Kind::Int(1, DECOMPRESSED_RECORD_BYTES_MAX),
        default: Some("2147483639"),
        synonyms: &[same("max.decompressed.message.bytes")],
        doc: "Maximum decompressed size of one record in a compressed batch.",
        effect: Effect::Field(|config, value| {
            config.max_decompressed_record_bytes = value.size();
            Ok(())
        }),
    },
    ConfigKey {
        name: "max.message.bytes",
        kind: Kind::Int(0, I32_MAX),
        default: Some("1048588"),
        synonyms: &[same("message.max.bytes")],
        doc: "Maximum size of a record batch as sent. Also capped at a quarter of the broker's memory.",
        effect: Effect::Field(|config, value| {
            config.max_message_bytes = value.size();
            Ok(())
        }),
    },
    ConfigKey {
        name: "message.timestamp.after.max.ms",
        kind: Kind::Long(0, i64::MAX),
        default: Some("3600000"),
        synonyms: &[same("log.message.timestamp.after.max.ms")],
        doc: "Maximum amount by which a record timestamp may be ahead of the broker's clock. Ignored with \
         LogAppendTime.",
        effect: Effect::Field(|config, value| {
            config.timestamp_after_max_ms = value.number();
            Ok(())
        }),
    },
    ConfigKey {
        name: "message.timestamp.before.max.ms",
        kind: Kind::Long(0, i64::MAX),
        default: Some("9223372036854775807"),
        synonyms: &[same("log.message.timestamp.before.max.ms")],
        doc: "Maximum amount by which a record timestamp may lag the broker's clock. Ignored with LogAppendTime.",
        effect: Effect::Field(|config, value| {
            config.timestamp_before_max_ms = value.number();
            Ok(())
        }),
    },
    ConfigKey {
        name: "message.timestamp.type",
        kind: Kind::Choice(&["CreateTime", "LogAppendTime"]),
        default: Some("CreateTime"),
        synonyms: &[same("log.message.timestamp.type")],
        doc: "Whether records carry the producer's time or the time at which the broker appended them.",
        effect: Effect::Field(|config, value| {
            config.log_append_time = value.text() == "LogAppendTime";
            Ok(())
        }),
    },
    ConfigKey {
        name: "min.cleanable.dirty.ratio",
        kind: Kind::Double(0.0, 1.0),
        default: Some("0.5"),
        synonyms: &[same("log.cleaner.min.cleanable.ratio")],
        doc: "Uncompacted fraction of a log at which it becomes eligible for compaction.",
        effect: Effect::Field(|config, value| {
            config.min_cleanable_dirty_ratio = Ratio::new(value.double());
            Ok(())
        }),
    },
    ConfigKey {
        name: "min.compaction.lag.ms",
        kind: Kind::Long(0, i64::MAX),
        default: Some("0"),
        synonyms: &[same("log.cleaner.min.compaction.lag.ms")],
        doc: "Minimum age of a record before it can be compacted.",
        effect: Effect::Field(|config, value| {
            config.min_compaction_lag_ms = value.number();
            Ok(())
        }),
    },
    ConfigKey {
        name: "min.insync.replicas",
        kind: Kind::Int(1, I32_MAX),
        default: Some("1"),
        synonyms: &[same("min.insync.replicas")],
        doc: "Minimum ISR size for produce requests with acks=all. Capped at the replication factor.",
        effect: Effect::Field(|config, value| {
            config.min_insync_replicas = value.int();
            Ok(())
        }),
    },
    ConfigKey {
        name: "preallocate",
        kind: Kind::Boolean,
        default: Some("false"),
        synonyms: &[same("log.preallocate")],
        doc: "Whether segment files are preallocated.",
        effect: Effect::Ignored,
    },
    ConfigKey {
        name: "remote.copy.lag.bytes",
        kind: Kind::Long(-1, i64::MAX),
        default: Some("-1"),
        synonyms: &[same("log.remote.copy.lag.bytes")],
        doc: "A closed segment is uploaded at the latest when this many bytes follow it; -1 for the local retention.",
        effect: Effect::Field(|config, value| {
            config.tiering.copy_lag_bytes = value.number();
            Ok(())
        }),
    },
    ConfigKey {
        name: "remote.copy.lag.ms",
        kind: Kind::Long(-1, i64::MAX),
        default: Some("0"),
        synonyms: &[same("log.remote.copy.lag.ms")],
        doc: "A closed segment is uploaded at the latest when its newest record is this old; -1 for the local retention.",
        effect: Effect::Field(|config, value| {
            config.tiering.copy_lag_ms = value.number();
            Ok(())
        }),
    },
    ConfigKey {
        name: "remote.log.copy.disable",
        kind: Kind::Boolean,
        default: Some("false"),
        synonyms: &[],
        doc: "Whether uploads to tiered storage are suspended.",
        effect: Effect::Field(|config, value| {
            config.tiering.is_copy_disabled = value.boolean();
            Ok(())
        }),
    },
    ConfigKey {
        name: "remote.log.delete.on.disable",
        kind: Kind::Boolean,
        default: Some("false"),
        synonyms: &[],
        doc: "Whether tiered storage may be disabled, which deletes the remote segments.",
        effect: Effect::Field(|config, value| {
            config.tiering.deletes_on_disable = value.boolean();
            Ok(())
        }),
    },
    ConfigKey {
        name: "remote.storage.enable",
        kind: Kind::Boolean,
        default: Some("false"),
        synonyms: &[],
        doc: "Whether old segments are kept in the object store.",
        effect: Effect::Field(|config, value| {
            config.tiering.is_enabled = value.boolean();
            Ok(())
        }),
    },
    ConfigKey {
        name: "retention.bytes",
        kind: Kind::Long(i64::MIN, i64::MAX),
        default: Some("-1"),
        synonyms: &[same("log.retention.bytes")],
        doc: "The size in bytes above which the oldest segments of a partition are removed. Negative: no limit.",
        effect: Effect::Field(|config, value| {
            config.retention_bytes = value.number();
            Ok(())
        }),
    },
    ConfigKey {
        name: "retention.ms",
        kind: Kind::Long(-1, i64::MAX),
        default: Some("604800000"),
        synonyms: &[
            same("log.retention.ms"),
            times("log.retention.minutes", MINUTE_MS),
            times("log.retention.hours", HOUR_MS),
        ],
        doc: "The age in milliseconds at which a segment is removed. -1: no limit.",
        effect: Effect::Field(|config, value| {
            config.retention_ms = value.number();
            Ok(())
        }),
    },
    ConfigKey {
        name: "segment.bytes",
        kind: Kind::Int(1, I32_MAX),
        default: Some("1073741824"),
        synonyms: &[same("log.segment.bytes")],
        doc: "Maximum segment size. At least 1 MiB (see `corelog.segment.bytes.min`).",
        effect: Effect::Field(|config, value| {
            config.segment_bytes = value.unsigned();
            Ok(())
        }),
    },
    ConfigKey {
        name: "segment.index.bytes",
        kind: Kind::Int(4, I32_MAX),
        default: Some("10485760"),
        synonyms: &[same("log.index.size.max.bytes")],
        doc: "Maximum index file size. A full index rolls the segment.",
        effect: Effect::Field(|config, value| {
            config.segment_index_bytes = value.unsigned();
            Ok(())
        }),
    },
    ConfigKey {
        name: "segment.jitter.ms",
        kind: Kind::Long(0, i64::MAX),
        default: Some("0"),
        synonyms: &[same("log.roll.jitter.ms"), times("log.roll.jitter.hours", HOUR_MS)],
        doc: "Maximum random reduction of `segment.ms`, so that segments do not all roll at once.",
        effect: Effect::Field(|config, value| {
            config.segment_jitter_ms = value.number();
            Ok(())
        }),
    },
    ConfigKey {
        name: "segment.ms",
        kind: Kind::Long(1, i64::MAX),
        default: Some("604800000"),
        synonyms: &[same("log.roll.ms"), times("log.roll.hours", HOUR_MS)],
        doc: "The age in milliseconds at which a segment is rolled even when it is not full.",
        effect: Effect::Field(|config, value| {
            config.segment_ms = value.number();
            Ok(())
        }),
    },
    ConfigKey {
        name: "unclean.leader.election.enable",
        kind: Kind::Boolean,
        default: Some("false"),
        synonyms: &[same("unclean.leader.election.enable")],
        doc: "Whether an out-of-sync replica may become leader.",
        // The controller reads the value from the metadata image.
        effect: Effect::Field(|_, _| Ok(())),
    },
    ConfigKey {
        name: CONDITIONAL_CONFIG,
        kind: Kind::Boolean,
        default: Some("false"),
        synonyms: &[],
        doc: "Whether a record with the header `corelog-expected-offset` is appended only if it gets that offset.",
        effect: Effect::Field(|config, value| {
            config.is_conditional = value.boolean();
            Ok(())
        }),
    },
    ConfigKey {
        name: "corelog.durability",
        kind: Kind::Choice(&["fsync", "write", "memory"]),
        default: Some("fsync"),
        synonyms: &[same("corelog.durability")],
        doc: "Where records must be before they are acknowledged and visible: `fsync` on stable storage, `write` written \
              but not flushed (lost in a power cut), `memory` in the broker's memory (lost with the process).",
        effect: Effect::Field(|config, value| {
            config.durability = match value.text() {
                "write" => Durability::Write,
                "memory" => Durability::Memory,
                _ => Durability::Fsync,
            };
            Ok(())
        }),
    },
    ConfigKey {
        name: PARTITIONER_CONFIG,
        kind: Kind::List(KeyPartitioning::CHOICES),
        default: Some(""),
        synonyms: &[],
        doc: "The partitioner that producers must use. Any value but `none` also fixes the partition count. The \
         broker sets it for schedules and ordered queues.",
        effect: Effect::Field(|config, value| {
            config.key_partitioning = KeyPartitioning::parse(value.list())?;
            Ok(())
        }),
    },
    ConfigKey {
        name: import::ACTIVE_CONFIG,
        kind: Kind::Boolean,
        default: Some("false"),
        synonyms: &[],
        doc: "Whether `corelog migrate` is copying this topic. It is then read-only, without retention or compaction.",
        effect: Effect::Field(|config, value| {
            config.is_migrating = value.boolean();
            Ok(())
        }),
    },
    ConfigKey {
        name: import::SOURCE_CONFIG,
        kind: Kind::Text,
        default: Some(""),
        synonyms: &[],
        doc: "The cluster id and topic id from which `corelog migrate` copied this topic, and its offsets at the cutover.",
        // Only the tool reads it.
        effect: Effect::Field(|_, _| Ok(())),
    },
    ConfigKey {
        name: "corelog.produce.validation",
        kind: Kind::Choice(&["full", "header"]),
        default: Some("full"),
        synonyms: &[],
        doc: "Validation of produced batches: `full` checks every record, `header` only the batch header and checksum \
              unless another config needs the records. Use `header` only for trusted producers.",
        effect: Effect::Field(|config, value| {
            config.trusts_producers = value.text() == "header";
            Ok(())
        }),
    },
    ConfigKey {
        name: "corelog.remote.restore.from",
        kind: Kind::Text,
        default: Some(""),
        synonyms: &[],
        doc: "Set by `corelog restore`: the id of the topic whose remote segments the partitions take over.",
        effect: Effect::Field(|config, value| {
            config.tiering.restore_from = match value.text() {
                "" => None,
                id => Some(id.parse().map_err(|_| "not a topic id")?),
            };
            Ok(())
        }),
    },
    ConfigKey {
        name: "corelog.remote.upload.interval.ms",
        kind: Kind::Long(-1, i64::MAX),
        default: Some("-1"),
        synonyms: &[],
        doc: "With tiered storage, the interval at which all committed records are uploaded, also those of the active \
         segment. It bounds the data that a restore lacks. -1 uploads only closed segments.",
        effect: Effect::Field(|config, value| {
            config.tiering.upload_interval_ms = value.number();
            Ok(())
        }),
    },
    ConfigKey {
        name: schedule::DELAY_CONFIG,
        kind: Kind::Long(0, i64::MAX),
        default: Some("0"),
        synonyms: &[],
        doc: "In a schedule, the time after its append at which a record without the header `corelog-deliver-at` is due.",
        effect: Effect::Field(|config, value| {
            config.schedule.delay_ms = value.number();
            Ok(())
        }),
    },
    ConfigKey {
        name: schedule::TARGET_CONFIG,
        kind: Kind::Text,
        default: Some(""),
        synonyms: &[],
        doc: "Makes the topic a schedule: each of its records is appended to the named topic when it is due.",
        effect: Effect::Field(|config, value| {
            let target = ScheduleConfig::parse_target(value.text());
            target.map_or(Ok(()), topic_name::validate).map_err(|error| error.to_string())?;
            config.schedule.target = target.map(Into::into);
            Ok(())
        }),
    },
];
