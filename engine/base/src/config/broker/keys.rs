//! Table of the broker configuration keys that Corelog implements.

use alloc::borrow::ToOwned;
use alloc::format;
use alloc::string::String;

use super::listeners::{parse_endpoints, parse_protocols};
use super::values::per_ip_overrides;
use super::{BrokerConfig, JOURNAL_FILE_COUNT_MAX, JOURNAL_FILE_COUNT_MIN, SegmentReads, WriteBackPolicy};
use crate::config::ConfigErrorKind;
use crate::config::key::{ConfigKey, Effect, Kind, Value};
use crate::config::memory::{MEMORY_BYTES_MIN, MemoryBudget};
use crate::config::topic::{DECOMPRESSED_RECORD_BYTES_MAX, Ratio};
use crate::limits;
use crate::types::Micros;

const COMPRESSION_TYPE: Kind = Kind::Choice(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]);
pub(super) const JOURNAL_FILE_BYTES_MIN: i64 = 16 << 10;
/// A file must fit a batch after the data carried over from the previous file.
const SHARD_JOURNAL_FILE_BYTES_MIN: i64 = 32 << 10;
pub(super) const JOURNAL_FILE_BYTES_MAX: i64 = limits::JOURNAL_FILE_BYTES_MAX as i64;
const I32_MAX: i64 = i32::MAX as i64;
const I32_MIN: i64 = i32::MIN as i64;

/// `None` for Kafka's "negative means never".
fn limit(value: &Value) -> Option<u64> {
    u64::try_from(value.number()).ok()
}

pub(super) fn optional(value: &Value) -> Option<String> {
    Some(value.text().to_owned()).filter(|text| !text.is_empty())
}

/// Defines a key that supplies the default of a topic key.
pub(super) const fn topic_default(
    name: &'static str,
    kind: Kind,
    default: Option<&'static str>,
    doc: &'static str,
) -> ConfigKey<BrokerConfig> {
    ConfigKey { name, kind, default, synonyms: &[], doc, effect: Effect::TopicDefault }
}

/// Defines a key with a setter.
pub(super) const fn field(
    name: &'static str,
    kind: Kind,
    default: Option<&'static str>,
    doc: &'static str,
    set: fn(&mut BrokerConfig, &Value) -> Result<(), ConfigErrorKind>,
) -> ConfigKey<BrokerConfig> {
    ConfigKey { name, kind, default, synonyms: &[], doc, effect: Effect::Field(set) }
}

/// Defines a key that is looked up when it is needed.
pub(super) const fn looked_up(
    name: &'static str,
    kind: Kind,
    default: Option<&'static str>,
    doc: &'static str,
) -> ConfigKey<BrokerConfig> {
    field(name, kind, default, doc, |_, _| Ok(()))
}

/// The implemented broker keys of Kafka 4.4, plus Corelog's own, except those for membership and replication.
pub const BROKER_KEYS: &[ConfigKey<BrokerConfig>] = &[
    field(
        "node.id",
        Kind::Int(0, I32_MAX),
        Some("1"),
        "Id of this node. Cannot be changed for an existing data directory.",
        |config, value| {
            config.node_id = value.int();
            Ok(())
        },
    ),
    field(
        "broker.id",
        Kind::Int(-1, I32_MAX),
        Some("-1"),
        "Legacy alias of `node.id`, which takes precedence. -1 means unset.",
        |config, value| {
            if value.number() >= 0 && !config.is_set("node.id") {
                config.node_id = value.int();
            }
            Ok(())
        },
    ),
    field(
        "listeners",
        Kind::List(&[]),
        Some("PLAINTEXT://127.0.0.1:9092"),
        "Listen addresses, as NAME://HOST:PORT. An empty host binds all interfaces; port 0 selects a free \
         port. Controller listeners serve no clients.",
        |config, value| {
            config.listeners.configured = parse_endpoints(value)?;
            Ok(())
        },
    ),
    field(
        "advertised.listeners",
        Kind::List(&[]),
        None,
        "Address given to the clients of each listener, by default its listen address. An empty host stands for \
         the host name, and port 0 for the bound port.",
        |config, value| {
            config.listeners.advertised = parse_endpoints(value)?;
            match config.listeners.advertised.iter().find(|listener| listener.endpoint.is_wildcard()) {
                None => Ok(()),
                Some(listener) => {
                    Err(format!("clients cannot connect to {}; use a routable host", listener.endpoint).into())
                }
            }
        },
    ),
    field(
        "controller.listener.names",
        Kind::List(&[]),
        None,
        "Names of the controller's entries in `listeners`. In a cluster, the first is the peer listener.",
        |config, value| {
            config.listeners.controller_names = value.list().iter().map(|name| name.to_ascii_uppercase()).collect();
            Ok(())
        },
    ),
    field(
        "listener.security.protocol.map",
        Kind::Text,
        Some("SASL_SSL:SASL_SSL,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT"),
        "Security protocol of each listener name.",
        |config, value| {
            config.listeners.protocols = parse_protocols(value.text())?;
            Ok(())
        },
    ),
    field(
        "log.dir",
        Kind::List(&[]),
        Some("./corelog-data"),
        "Log directories. `log.dirs` takes precedence.",
        |config, value| if config.is_set("log.dirs") { Ok(()) } else { config.set_log_dirs(value.list()) },
    ),
    field(
        "log.dirs",
        Kind::List(&[]),
        None,
        "Log directories, usually one per disk. Directories can be added and reordered, but not removed.",
        |config, value| config.set_log_dirs(value.list()),
    ),
    field(
        "num.partitions",
        Kind::Int(1, I32_MAX),
        Some("1"),
        "Default partition count of new topics.",
        |config, value| {
            config.num_partitions = value.int();
            Ok(())
        },
    ),
    field(
        "default.replication.factor",
        Kind::Int(1, i16::MAX as i64),
        Some("1"),
        "Default replication factor of new topics.",
        |config, value| {
            config.default_replication_factor = i16::try_from(value.number()).expect("the key's range fits 16 bits");
            Ok(())
        },
    ),
    field(
        "auto.create.topics.enable",
        Kind::Boolean,
        Some("true"),
        "Whether a Metadata request for an unknown topic creates it.",
        |config, value| {
            config.auto_create_topics = value.boolean();
            Ok(())
        },
    ),
    field("delete.topic.enable", Kind::Boolean, Some("true"), "Whether topics can be deleted.", |config, value| {
        config.delete_topics = value.boolean();
        Ok(())
    }),
    field(
        "max.request.partition.size.limit",
        Kind::Int(1, I32_MAX),
        Some("2000"),
        "Maximum number of partitions in a DescribeTopicPartitions response.",
        |config, value| {
            config.request_partitions_max = value.int();
            Ok(())
        },
    ),
    field(
        "socket.request.max.bytes",
        Kind::Int(1, I32_MAX),
        Some("104857600"),
        "Maximum request size. Also capped at a quarter of the broker's memory.",
        |config, value| {
            config.socket_request_bytes_max = value.size();
            Ok(())
        },
    ),
    field(
        "max.connections",
        Kind::Int(0, I32_MAX),
        Some("2147483647"),
        "Maximum number of open connections. The file descriptor limit also applies.",
        |config, value| {
            config.connections.total_max = value.size();
            Ok(())
        },
    ),
    field(
        "max.connections.per.ip",
        Kind::Int(0, I32_MAX),
        Some("2147483647"),
        "Maximum number of open connections per IP address.",
        |config, value| {
            config.connections.per_ip_max = value.size();
            Ok(())
        },
    ),
    field(
        "max.connections.per.ip.overrides",
        Kind::Text,
        Some(""),
        "Overrides of `max.connections.per.ip`, as comma-separated HOST:COUNT pairs.",
        |config, value| {
            config.connections.per_ip_overrides = per_ip_overrides(value.text())?;
            Ok(())
        },
    ),
    field(
        "max.connection.creation.rate",
        Kind::Int(0, I32_MAX),
        Some("2147483647"),
        "Maximum number of connections accepted per second. Further connections are delayed.",
        |config, value| {
            config.connections.rate_max = value.size();
            Ok(())
        },
    ),
    field(
        "connections.max.idle.ms",
        Kind::Long(i64::MIN, i64::MAX),
        Some("600000"),
        "Idle time after which a connection is closed. Negative values disable the timeout.",
        |config, value| {
            config.connections_idle_ms_max = limit(value);
            Ok(())
        },
    ),
    field(
        "fetch.max.bytes",
        Kind::Int(1024, I32_MAX),
        Some("57671680"),
        "Broker-side cap on the size of a fetch response.",
        |config, value| {
            config.fetch_bytes_max = value.size();
            Ok(())
        },
    ),
    field(
        "max.incremental.fetch.session.cache.slots",
        Kind::Int(0, I32_MAX),
        Some("1000"),
        "Maximum number of cached incremental fetch sessions.",
        |config, value| {
            config.fetch_sessions_max = value.size();
            Ok(())
        },
    ),
    field(
        "log.retention.check.interval.ms",
        Kind::Long(1, i64::MAX),
        Some("300000"),
        "Interval between retention checks.",
        |config, value| {
            config.retention_check_interval_ms = value.unsigned();
            Ok(())
        },
    ),
    looked_up("log.cleaner.enable", Kind::Boolean, Some("true"), "Whether compacted topics are cleaned."),
    looked_up(
        "log.cleaner.threads",
        Kind::Int(0, I32_MAX),
        Some("1"),
        "0 turns compaction off. Otherwise each shard compacts its own partitions.",
    ),
    looked_up(
        "producer.id.expiration.check.interval.ms",
        Kind::Int(1, I32_MAX),
        Some("600000"),
        "Longest interval between checks for expired producers. The same check applies retention.",
    ),
    looked_up(
        "metadata.log.dir",
        Kind::Text,
        None,
        "The log directory that gets the metadata log at the first start, and the default of `log.dirs`.",
    ),
    looked_up(
        "config.providers",
        Kind::List(&[]),
        Some(""),
        "Names of the providers that resolve references in static values.",
    ),
    field(
        "log.cleaner.backoff.ms",
        Kind::Long(0, i64::MAX),
        Some("15000"),
        "Time for which a shard's log cleaner waits when no log needs compaction.",
        |config, value| {
            config.cleaner.backoff_ms = value.unsigned();
            Ok(())
        },
    ),
    field(
        "log.cleaner.dedupe.buffer.size",
        Kind::Long(i64::MIN, i64::MAX),
        Some("134217728"),
        "Size in bytes of each shard's compaction offset map, at 24 bytes per key. Capped at 1/16 of the \
         shard's memory. Logs with more keys take several passes.",
        |config, value| {
            config.cleaner.offset_map_bytes = value.number().max(0).unsigned_abs();
            Ok(())
        },
    ),
    field(
        "log.cleaner.io.buffer.load.factor",
        Kind::Double(f64::MIN, f64::MAX),
        Some("0.9"),
        "Maximum load factor of the compaction offset map. Capped at 0.95.",
        |config, value| {
            config.cleaner.load_factor = Ratio::new(value.double().clamp(0.0, 1.0));
            Ok(())
        },
    ),
    field(
        "log.cleaner.io.buffer.size",
        Kind::Int(0, I32_MAX),
        Some("524288"),
        "Size in bytes of the log cleaner's I/O buffers. Capped at 1 MiB, unless a batch is larger.",
        |config, value| {
            config.cleaner.buffer_bytes = value.unsigned();
            Ok(())
        },
    ),
    field(
        "log.cleaner.io.max.bytes.per.second",
        Kind::Double(f64::MIN, f64::MAX),
        Some("1.7976931348623157E308"),
        "Limit on the combined read and write rate of each shard's log cleaner.",
        |config, value| {
            config.cleaner.bytes_per_second = (value.double() as u64).max(1);
            Ok(())
        },
    ),
    topic_default(
        "log.cleaner.delete.retention.ms",
        Kind::Long(0, i64::MAX),
        Some("86400000"),
        "Default of `delete.retention.ms`.",
    ),
    topic_default(
        "log.cleaner.max.compaction.lag.ms",
        Kind::Long(1, i64::MAX),
        Some("9223372036854775807"),
        "Default of `max.compaction.lag.ms`.",
    ),
    topic_default(
        "log.cleaner.min.cleanable.ratio",
        Kind::Double(0.0, 1.0),
        Some("0.5"),
        "Default of `min.cleanable.dirty.ratio`.",
    ),
    topic_default(
        "log.cleaner.min.compaction.lag.ms",
        Kind::Long(0, i64::MAX),
        Some("0"),
        "Default of `min.compaction.lag.ms`.",
    ),
    field(
        "producer.id.expiration.ms",
        Kind::Int(1, I32_MAX),
        Some("86400000"),
        "Idle time after which a producer's state expires.",
        |config, value| {
            config.producer_id_expiration_ms = value.unsigned();
            Ok(())
        },
    ),
    field(
        "quota.window.num",
        Kind::Int(1, I32_MAX),
        Some("11"),
        "Number of sample windows for client quotas. Capped at 1000.",
        |config, value| {
            config.quota_windows.0 = value.unsigned() as u32;
            Ok(())
        },
    ),
    field(
        "quota.window.size.seconds",
        Kind::Int(1, I32_MAX),
        Some("1"),
        "Length of a sample window for client quotas.",
        |config, value| {
            config.quota_windows.1 = value.unsigned() as u32;
            Ok(())
        },
    ),
    field(
        "controller.quota.window.num",
        Kind::Int(1, I32_MAX),
        Some("11"),
        "Burst size of controller mutation quotas, in windows. Capped at 1000.",
        |config, value| {
            config.mutation_quota_windows.0 = value.unsigned() as u32;
            Ok(())
        },
    ),
    field(
        "controller.quota.window.size.seconds",
        Kind::Int(1, I32_MAX),
        Some("1"),
        "Length of a window for controller mutation quotas.",
        |config, value| {
            config.mutation_quota_windows.1 = value.unsigned() as u32;
            Ok(())
        },
    ),
    field(
        "telemetry.max.bytes",
        Kind::Int(1, I32_MAX),
        Some("1048576"),
        "Maximum size of a client telemetry push.",
        |config, value| {
            config.telemetry_bytes_max = value.size();
            Ok(())
        },
    ),
    topic_default(
        "log.cleanup.policy",
        Kind::List(&["delete", "compact"]),
        Some("delete"),
        "Default of `cleanup.policy`.",
    ),
    topic_default("log.retention.ms", Kind::Long(i64::MIN, i64::MAX), None, "Default of `retention.ms`."),
    topic_default(
        "log.retention.minutes",
        Kind::Int(i32::MIN as i64, I32_MAX),
        None,
        "Default of `retention.ms` in minutes, where `log.retention.ms` is not set.",
    ),
    topic_default(
        "log.retention.hours",
        Kind::Int(i32::MIN as i64, I32_MAX),
        Some("168"),
        "Default of `retention.ms` in hours, where neither `log.retention.ms` nor `log.retention.minutes` is set.",
    ),
    topic_default("log.retention.bytes", Kind::Long(i64::MIN, i64::MAX), Some("-1"), "Default of `retention.bytes`."),
    topic_default("log.segment.bytes", Kind::Int(1, I32_MAX), Some("1073741824"), "Default of `segment.bytes`."),
    topic_default("log.roll.ms", Kind::Long(1, i64::MAX), None, "Default of `segment.ms`."),
    topic_default(
        "log.roll.hours",
        Kind::Int(1, I32_MAX),
        Some("168"),
        "Default of `segment.ms` in hours, where `log.roll.ms` is not set.",
    ),
    topic_default("log.roll.jitter.ms", Kind::Long(0, i64::MAX), None, "Default of `segment.jitter.ms`."),
    topic_default(
        "log.roll.jitter.hours",
        Kind::Int(0, I32_MAX),
        Some("0"),
        "Default of `segment.jitter.ms` in hours, where `log.roll.jitter.ms` is not set.",
    ),
    topic_default(
        "log.index.size.max.bytes",
        Kind::Int(4, I32_MAX),
        Some("10485760"),
        "Default of `segment.index.bytes`.",
    ),
    topic_default(
        "log.index.interval.bytes",
        Kind::Int(0, I32_MAX),
        Some("4096"),
        "Default of `index.interval.bytes`.",
    ),
    topic_default(
        "log.segment.delete.delay.ms",
        Kind::Long(0, i64::MAX),
        Some("60000"),
        "Default of `file.delete.delay.ms`.",
    ),
    topic_default("message.max.bytes", Kind::Int(0, I32_MAX), Some("1048588"), "Default of `max.message.bytes`."),
    topic_default(
        "max.decompressed.message.bytes",
        Kind::Int(1, DECOMPRESSED_RECORD_BYTES_MAX),
        Some("2147483639"),
        "Default of the topic config of the same name.",
    ),
    topic_default(
        "log.message.timestamp.type",
        Kind::Choice(&["CreateTime", "LogAppendTime"]),
        Some("CreateTime"),
        "Default of `message.timestamp.type`.",
    ),
    topic_default(
        "log.message.timestamp.before.max.ms",
        Kind::Long(0, i64::MAX),
        Some("9223372036854775807"),
        "Default of `message.timestamp.before.max.ms`.",
    ),
    topic_default(
        "log.message.timestamp.after.max.ms",
        Kind::Long(0, i64::MAX),
        Some("3600000"),
        "Default of `message.timestamp.after.max.ms`.",
    ),
    topic_default(
        "log.flush.interval.messages",
        Kind::Long(1, i64::MAX),
        Some("9223372036854775807"),
        "Default of `flush.messages`.",
    ),
    topic_default(
        "log.flush.interval.ms",
        Kind::Long(i64::MIN, i64::MAX),
        None,
        "Default of `flush.ms`; `log.flush.scheduler.interval.ms` where it is not set.",
    ),
    topic_default(
        "log.flush.scheduler.interval.ms",
        Kind::Long(i64::MIN, i64::MAX),
        Some("9223372036854775807"),
        "Default of `log.flush.interval.ms`.",
    ),
    topic_default(
        "compression.type",
        COMPRESSION_TYPE,
        Some("producer"),
        "Default of the topic config of the same name.",
    ),
    topic_default(
        "compression.gzip.level",
        Kind::Int(-1, 9),
        Some("-1"),
        "Default of the topic config of the same name. 0 is not a level.",
    ),
    topic_default(
        "compression.lz4.level",
        Kind::Int(1, 17),
        Some("9"),
        "Default of the topic config of the same name.",
    ),
    topic_default(
        "compression.zstd.level",
        Kind::Int(-131_072, 22),
        Some("3"),
        "Default of the topic config of the same name.",
    ),
    topic_default(
        "min.insync.replicas",
        Kind::Int(1, I32_MAX),
        Some("1"),
        "Default of the topic config of the same name.",
    ),
    topic_default(
        "corelog.durability",
        Kind::Choice(&["fsync", "write", "memory"]),
        Some("fsync"),
        "Default of the topic config of the same name.",
    ),
    field(
        "group.min.session.timeout.ms",
        Kind::Int(I32_MIN, I32_MAX),
        Some("6000"),
        "Minimum session timeout of a classic group member.",
        |config, value| {
            config.groups.session_timeout_ms_min = value.int();
            Ok(())
        },
    ),
    field(
        "group.max.session.timeout.ms",
        Kind::Int(I32_MIN, I32_MAX),
        Some("1800000"),
        "Maximum session timeout of a classic group member.",
        |config, value| {
            config.groups.session_timeout_ms_max = value.int();
            Ok(())
        },
    ),
    field(
        "group.initial.rebalance.delay.ms",
        Kind::Int(I32_MIN, I32_MAX),
        Some("3000"),
        "How long the first rebalance of a new classic group waits for more members.",
        |config, value| {
            config.groups.initial_rebalance_delay_ms = value.int();
            Ok(())
        },
    ),
    field(
        "group.max.size",
        Kind::Int(1, I32_MAX),
        Some("2147483647"),
        "Maximum number of members in a classic group.",
        |config, value| {
            config.groups.members_max = value.size();
            Ok(())
        },
    ),
    field(
        "offset.metadata.max.bytes",
        Kind::Int(I32_MIN, I32_MAX),
        Some("4096"),
        "Maximum length of the metadata of a committed offset.",
        |config, value| {
            config.groups.offset_metadata_max = usize::try_from(value.number()).unwrap_or(0);
            Ok(())
        },
    ),
    field(
        "offsets.commit.timeout.ms",
        Kind::Int(1, I32_MAX),
        Some("5000"),
        "Timeout for an offset commit to become durable.",
        |config, value| {
            config.groups.commit_timeout_ms = value.number();
            Ok(())
        },
    ),
    field(
        "offsets.retention.minutes",
        Kind::Int(1, I32_MAX),
        Some("10080"),
        "Retention time of an empty group's committed offsets.",
        |config, value| {
            config.groups.offsets_retention_ms = value.number() * 60_000;
            Ok(())
        },
    ),
    field(
        "offsets.retention.check.interval.ms",
        Kind::Long(1, i64::MAX),
        Some("600000"),
        "Interval between checks for expired offsets.",
        |config, value| {
            config.groups.offsets_check_interval_ms = value.unsigned();
            Ok(())
        },
    ),
    field(
        "offsets.topic.num.partitions",
        Kind::Int(1, I32_MAX),
        Some("50"),
        "Partition count with which `__consumer_offsets` is created.",
        |config, value| {
            config.groups.topic_partitions = value.int();
            Ok(())
        },
    ),
    field(
        "offsets.topic.segment.bytes",
        Kind::Int(1, I32_MAX),
        Some("104857600"),
        "Segment size with which `__consumer_offsets` is created.",
        |config, value| {
            config.groups.topic_segment_bytes = value.unsigned();
            Ok(())
        },
    ),
    field(
        "offsets.load.buffer.size",
        Kind::Int(1, I32_MAX),
        Some("5242880"),
        "Read size in bytes for loading `__consumer_offsets`. Capped at 1 MiB.",
        |config, value| {
            config.groups.load_buffer_bytes = value.size();
            Ok(())
        },
    ),
    field(
        "corelog.memory.bytes",
        Kind::Long(MEMORY_BYTES_MIN as i64, 1 << 50),
        Some("1073741824"),
        "Memory budget of the broker (`--memory`). Resident memory stays below this plus a small fixed \
         overhead.",
        |config, value| {
            config.memory = MemoryBudget::from_total(value.unsigned());
            Ok(())
        },
    ),
    field(
        "corelog.memory.touch",
        Kind::Boolean,
        Some("false"),
        "Whether to prefault the tail cache (half the memory budget) at startup, like Java's \
         AlwaysPreTouch. Useful on virtual machines with slow page faults.",
        |config, value| {
            config.touch_memory = value.boolean();
            Ok(())
        },
    ),
    field(
        "corelog.journal.file.bytes",
        Kind::Long(SHARD_JOURNAL_FILE_BYTES_MIN, JOURNAL_FILE_BYTES_MAX),
        Some("67108864"),
        "Size of a journal file, a multiple of 4096. Fixed when the data directory is created.",
        |config, value| {
            config.journal.file_bytes = value.unsigned();
            Ok(())
        },
    ),
    field(
        "corelog.journal.files.max",
        Kind::Int(JOURNAL_FILE_COUNT_MIN as i64, JOURNAL_FILE_COUNT_MAX as i64),
        None,
        "Maximum number of journal files per shard that recovery replays, at least 3. By default, those of all shards \
         together are sized to a quarter of the memory budget, up to 1 GiB. Files of the backlog are not counted.",
        |config, value| {
            config.journal_files_max = Some(value.size());
            Ok(())
        },
    ),
    field(
        "corelog.journal.backlog.max.bytes",
        Kind::Long(-1, i64::MAX),
        Some("-1"),
        "Maximum size of a shard's backlog: records that are in the journal and not yet in their segment files. -1 leaves \
         disk space as the limit. 0 disables the backlog, so that producers wait for write-back.",
        |config, value| {
            config.journal.backlog_bytes_max = limit(value).unwrap_or(u64::MAX);
            Ok(())
        },
    ),
    field(
        "corelog.journal.shrink.delay.ms",
        Kind::Int(0, i32::MAX as i64),
        Some("60000"),
        "Least time for which a journal keeps files above corelog.journal.files.max after it last needed them \
         for open transactions, a large batch or a restart.",
        |config, value| {
            config.journal.shrink_delay = Micros::from_millis(value.unsigned());
            Ok(())
        },
    ),
    field(
        "corelog.metadata.journal.file.bytes",
        Kind::Long(JOURNAL_FILE_BYTES_MIN, JOURNAL_FILE_BYTES_MAX),
        Some("8388608"),
        "Size of a metadata log file, a multiple of 4096. Fixed when the data directory is created.",
        |config, value| {
            config.journal.metadata_file_bytes = value.unsigned();
            Ok(())
        },
    ),
    field(
        "corelog.producer.id.expiration.min.ms",
        Kind::Int(1, I32_MAX),
        Some("600000"),
        "Time for which a producer's state is kept even if memory is short or its record timestamps are old. Must \
         exceed the `delivery.timeout.ms` of idempotent producers.",
        |config, value| {
            config.producer_id_expiration_min_ms = value.unsigned();
            Ok(())
        },
    ),
    field(
        "corelog.producer.states.max",
        Kind::Int(8, I32_MAX),
        None,
        "Number of producer states, one per producer and partition, at which a shard refuses new producers. By \
         default, as many as fit into an eighth of the memory budget at 1 KiB each.",
        |config, value| {
            config.producer_states_max = Some(value.size());
            Ok(())
        },
    ),
    field(
        "corelog.schedule.memory.bytes",
        Kind::Long(1, i64::MAX),
        None,
        "Memory for the records of schedules that are due next. By default, an eighth of the memory budget.",
        |config, value| {
            config.schedule_memory_bytes = Some(value.unsigned());
            Ok(())
        },
    ),
    field(
        "corelog.log.format",
        Kind::Choice(&["text", "json"]),
        Some("text"),
        "Format of the lines that the broker writes to standard error.",
        |_, _| Ok(()),
    ),
    field(
        "corelog.write.back",
        Kind::Choice(&["spare", "required"]),
        Some("spare"),
        "When records are written from the journal to their segment files. `spare` does so whenever the disk has spare \
         bandwidth. `required` does so only when something needs the files, so that records with a short retention are \
         written once.",
        |config, value| {
            config.write_back = match value.text() {
                "required" => WriteBackPolicy::Required,
                _ => WriteBackPolicy::Spare,
            };
            Ok(())
        },
    ),
    field(
        "corelog.segment.reads",
        Kind::Choice(&["direct", "splice"]),
        Some("splice"),
        "Read path for data outside the tail cache. `splice` reads through the page cache, verifies a range on its \
         first read and sends it without copying, unless the connection uses TLS. `direct` bypasses the page cache \
         and verifies every read. Falls back to `direct` if splice is unavailable.",
        |config, value| {
            config.segment_reads = match value.text() {
                "splice" => SegmentReads::Splice,
                _ => SegmentReads::Direct,
            };
            Ok(())
        },
    ),
    field(
        "corelog.disk.bytes.per.second",
        Kind::Long(1_000_000, 1 << 40),
        None,
        "Write throughput of each disk, within which background I/O is paced. By default it is measured.",
        |config, value| {
            config.disk_limits.bytes_per_second = value.unsigned();
            Ok(())
        },
    ),
    field(
        "corelog.disk.operations.per.second",
        Kind::Int(100, I32_MAX),
        None,
        "Write operations per second (IOPS) of each disk, within which commits and background I/O are paced. By \
         default they are measured.",
        |config, value| {
            config.disk_limits.operations_per_second = value.unsigned();
            Ok(())
        },
    ),
    field(
        "corelog.scrub.bytes.per.second",
        Kind::Long(0, i64::MAX),
        Some("4194304"),
        "Rate at which each shard verifies its segments in the background. 0 disables the scrubber.",
        |config, value| {
            config.scrub.bytes_per_second = value.unsigned();
            Ok(())
        },
    ),
    field(
        "corelog.scrub.interval.ms",
        Kind::Long(1, i64::MAX),
        Some("604800000"),
        "Least time between the starts of two scrubs. The first starts at most ten minutes after the broker.",
        |config, value| {
            config.scrub.interval_ms = value.unsigned();
            Ok(())
        },
    ),
    field(
        "corelog.connection.move.requests",
        Kind::Int(0, i32::MAX as i64),
        Some("256"),
        "Number of Produce requests after which a producer's connection moves to the shard that owns the partitions \
         of three quarters of them. Doubles with each move. 0 disables moves.",
        |config, value| {
            config.connection_move_requests = value.unsigned();
            Ok(())
        },
    ),
    field(
        "corelog.syncfs.partitions.min",
        Kind::Int(1, I32_MAX),
        Some("64"),
        "Number of partitions in a write-back at which one syncfs replaces per-file syncs. syncfs also \
         waits for other processes' writes, so raise this on a busy shared file system.",
        |config, value| {
            config.syncfs_partitions_min = value.size();
            Ok(())
        },
    ),
    field(
        "corelog.segment.bytes.min",
        Kind::Int(1, I32_MAX),
        Some("1048576"),
        "Minimum accepted `segment.bytes`. Values below Kafka's 1 MiB are intended for tests.",
        |config, value| {
            config.segment_bytes_min = value.unsigned();
            Ok(())
        },
    ),
];
