//! Table of the broker configuration keys that Corelog implements.

use alloc::borrow::ToOwned;
use alloc::format;
use alloc::string::String;

use super::listeners::{parse_endpoints, parse_protocols};
use super::{BrokerConfig, JOURNAL_FILE_COUNT_MAX, JOURNAL_FILE_COUNT_MIN, SegmentReads, WriteBackPolicy};
use crate::config::key::{ConfigKey, I32_MAX, I32_MIN, Kind, Value, keys};
use crate::config::memory::{MEMORY_BYTES_MIN, MemoryBudget};
use crate::config::topic::{DECOMPRESSED_RECORD_BYTES_MAX, Ratio};
use crate::limits;
use crate::types::Micros;

const COMPRESSION_TYPE: Kind = Kind::Choice(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]);
pub(super) const JOURNAL_FILE_BYTES_MIN: i64 = 16 << 10;
/// A file must fit a batch after the data carried over from the previous file.
const SHARD_JOURNAL_FILE_BYTES_MIN: i64 = 32 << 10;
pub(super) const JOURNAL_FILE_BYTES_MAX: i64 = limits::JOURNAL_FILE_BYTES_MAX as i64;

pub(super) fn optional(value: &Value) -> Option<String> {
    Some(value.text().to_owned()).filter(|text| !text.is_empty())
}

/// The implemented broker keys of Kafka 4.4, plus Corelog's own, except those in the module of a component.
pub const BROKER_KEYS: &[ConfigKey<BrokerConfig>] = keys! {
    "node.id", Int(0, I32_MAX) => Some("1"),
        "Id of this node. Cannot be changed for an existing data directory.",
        |config, value| config.node_id = value.int();
    "broker.id", Int(-1, I32_MAX) => Some("-1"),
        "Legacy alias of `node.id`, which takes precedence. -1 means unset.",
        |config, value| {
            if value.number() >= 0 && !config.values.is_set("node.id") {
                config.node_id = value.int();
            }
        };
    "listeners", List(&[]) => Some("PLAINTEXT://127.0.0.1:9092"),
        "Listen addresses, as NAME://HOST:PORT. An empty host binds all interfaces; port 0 selects a free port. \
         Controller listeners serve no clients.",
        |config, value| config.listeners.configured = parse_endpoints(value)?;
    "advertised.listeners", List(&[]) => None,
        "Address given to the clients of each listener, by default its listen address. An empty host stands for the \
         host name, and port 0 for the bound port.",
        |config, value| {
            config.listeners.advertised = parse_endpoints(value)?;
            if let Some(listener) = config.listeners.advertised.iter().find(|it| it.endpoint.is_wildcard()) {
                return Err(format!("clients cannot connect to {}; use a routable host", listener.endpoint).into());
            }
        };
    "controller.listener.names", List(&[]) => None,
        "Names of the controller's entries in `listeners`. In a cluster, the first is the peer listener.",
        |config, value| {
            config.listeners.controller_names = value.list().iter().map(|name| name.to_ascii_uppercase()).collect();
        };
    "listener.security.protocol.map",
        Text => Some("SASL_SSL:SASL_SSL,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT"),
        "Security protocol of each listener name.",
        |config, value| config.listeners.protocols = parse_protocols(value.text())?;
    "log.retention.check.interval.ms", Long(1, i64::MAX) => Some("300000"),
        "Interval between retention checks.",
        |config, value| config.retention_check_interval_ms = value.unsigned();
    "log.cleaner.enable", Boolean => Some("true"),
        "Whether compacted topics are cleaned.", LookedUp;
    "log.cleaner.threads", Int(0, I32_MAX) => Some("1"),
        "0 turns compaction off. Otherwise each shard compacts its own partitions.", LookedUp;
    "producer.id.expiration.check.interval.ms", Int(1, I32_MAX) => Some("600000"),
        "Longest interval between checks for expired producers. The same check applies retention.", LookedUp;
    "config.providers", List(&[]) => Some(""),
        "Names of the providers that resolve references in static values.", LookedUp;
    "log.cleaner.backoff.ms", Long(0, i64::MAX) => Some("15000"),
        "Time for which a shard's log cleaner waits when no log needs compaction.",
        |config, value| config.cleaner.backoff_ms = value.unsigned();
    "log.cleaner.dedupe.buffer.size", Long(i64::MIN, i64::MAX) => Some("134217728"),
        "Size in bytes of each shard's compaction offset map, at 24 bytes per key. Capped at 1/16 of the shard's \
         memory. Logs with more keys take several passes.",
        |config, value| config.cleaner.offset_map_bytes = value.number().max(0).unsigned_abs();
    "log.cleaner.io.buffer.load.factor", Double(f64::MIN, f64::MAX) => Some("0.9"),
        "Maximum load factor of the compaction offset map. Capped at 0.95.",
        |config, value| config.cleaner.load_factor = Ratio::new(value.double().clamp(0.0, 1.0));
    "log.cleaner.io.buffer.size", Int(0, I32_MAX) => Some("524288"),
        "Size in bytes of the log cleaner's I/O buffers. Capped at 1 MiB, unless a batch is larger.",
        |config, value| config.cleaner.buffer_bytes = value.unsigned();
    "log.cleaner.io.max.bytes.per.second", Double(f64::MIN, f64::MAX) => Some("1.7976931348623157E308"),
        "Limit on the combined read and write rate of each shard's log cleaner.",
        |config, value| config.cleaner.bytes_per_second = (value.double() as u64).max(1);
    "log.cleaner.delete.retention.ms", Long(0, i64::MAX) => Some("86400000"),
        "Default of `delete.retention.ms`.", TopicDefault;
    "log.cleaner.max.compaction.lag.ms", Long(1, i64::MAX) => Some("9223372036854775807"),
        "Default of `max.compaction.lag.ms`.", TopicDefault;
    "log.cleaner.min.cleanable.ratio", Double(0.0, 1.0) => Some("0.5"),
        "Default of `min.cleanable.dirty.ratio`.", TopicDefault;
    "log.cleaner.min.compaction.lag.ms", Long(0, i64::MAX) => Some("0"),
        "Default of `min.compaction.lag.ms`.", TopicDefault;
    "telemetry.max.bytes", Int(1, I32_MAX) => Some("1048576"),
        "Maximum size of a client telemetry push.",
        |config, value| config.telemetry_bytes_max = value.size();
    "log.cleanup.policy", List(&["delete", "compact"]) => Some("delete"),
        "Default of `cleanup.policy`.", TopicDefault;
    "log.retention.ms", Long(i64::MIN, i64::MAX) => None,
        "Default of `retention.ms`.", TopicDefault;
    "log.retention.minutes", Int(I32_MIN, I32_MAX) => None,
        "Default of `retention.ms` in minutes, where `log.retention.ms` is not set.", TopicDefault;
    "log.retention.hours", Int(I32_MIN, I32_MAX) => Some("168"),
        "Default of `retention.ms` in hours, where neither `log.retention.ms` nor `log.retention.minutes` is set.",
        TopicDefault;
    "log.retention.bytes", Long(i64::MIN, i64::MAX) => Some("-1"),
        "Default of `retention.bytes`.", TopicDefault;
    "log.segment.bytes", Int(1, I32_MAX) => Some("1073741824"),
        "Default of `segment.bytes`.", TopicDefault;
    "log.roll.ms", Long(1, i64::MAX) => None,
        "Default of `segment.ms`.", TopicDefault;
    "log.roll.hours", Int(1, I32_MAX) => Some("168"),
        "Default of `segment.ms` in hours, where `log.roll.ms` is not set.", TopicDefault;
    "log.roll.jitter.ms", Long(0, i64::MAX) => None,
        "Default of `segment.jitter.ms`.", TopicDefault;
    "log.roll.jitter.hours", Int(0, I32_MAX) => Some("0"),
        "Default of `segment.jitter.ms` in hours, where `log.roll.jitter.ms` is not set.", TopicDefault;
    "log.index.size.max.bytes", Int(4, I32_MAX) => Some("10485760"),
        "Default of `segment.index.bytes`.", TopicDefault;
    "log.index.interval.bytes", Int(0, I32_MAX) => Some("4096"),
        "Default of `index.interval.bytes`.", TopicDefault;
    "log.segment.delete.delay.ms", Long(0, i64::MAX) => Some("60000"),
        "Default of `file.delete.delay.ms`.", TopicDefault;
    "message.max.bytes", Int(0, I32_MAX) => Some("1048588"),
        "Default of `max.message.bytes`.", TopicDefault;
    "max.decompressed.message.bytes", Int(1, DECOMPRESSED_RECORD_BYTES_MAX) => Some("2147483639"),
        "Default of the topic config of the same name.", TopicDefault;
    "log.message.timestamp.type", Choice(&["CreateTime", "LogAppendTime"]) => Some("CreateTime"),
        "Default of `message.timestamp.type`.", TopicDefault;
    "log.message.timestamp.before.max.ms", Long(0, i64::MAX) => Some("9223372036854775807"),
        "Default of `message.timestamp.before.max.ms`.", TopicDefault;
    "log.message.timestamp.after.max.ms", Long(0, i64::MAX) => Some("3600000"),
        "Default of `message.timestamp.after.max.ms`.", TopicDefault;
    "log.flush.interval.messages", Long(1, i64::MAX) => Some("9223372036854775807"),
        "Default of `flush.messages`.", TopicDefault;
    "log.flush.interval.ms", Long(i64::MIN, i64::MAX) => None,
        "Default of `flush.ms`; `log.flush.scheduler.interval.ms` where it is not set.", TopicDefault;
    "log.flush.scheduler.interval.ms", Long(i64::MIN, i64::MAX) => Some("9223372036854775807"),
        "Default of `log.flush.interval.ms`.", TopicDefault;
    "compression.type", COMPRESSION_TYPE => Some("producer"),
        "Default of the topic config of the same name.", TopicDefault;
    "compression.gzip.level", Int(-1, 9) => Some("-1"),
        "Default of the topic config of the same name. 0 is not a level.", TopicDefault;
    "compression.lz4.level", Int(1, 17) => Some("9"),
        "Default of the topic config of the same name.", TopicDefault;
    "compression.zstd.level", Int(-131_072, 22) => Some("3"),
        "Default of the topic config of the same name.", TopicDefault;
    "min.insync.replicas", Int(1, I32_MAX) => Some("1"),
        "Default of the topic config of the same name.", TopicDefault;
    "corelog.durability", Choice(&["fsync", "write", "memory"]) => Some("fsync"),
        "Default of the topic config of the same name.", TopicDefault;
    "corelog.memory.bytes", Long(MEMORY_BYTES_MIN as i64, 1 << 50) => Some("1073741824"),
        "Memory budget of the broker (`--memory`). Resident memory stays below this plus a small fixed overhead.",
        |config, value| config.memory = MemoryBudget::from_total(value.unsigned());
    "corelog.memory.touch", Boolean => Some("false"),
        "Whether to prefault the tail cache (half the memory budget) at startup, like Java's AlwaysPreTouch. Useful \
         on virtual machines with slow page faults.",
        |config, value| config.touch_memory = value.boolean();
    "corelog.journal.file.bytes", Long(SHARD_JOURNAL_FILE_BYTES_MIN, JOURNAL_FILE_BYTES_MAX) => Some("67108864"),
        "Size of a journal file, a multiple of 4096. Fixed when the data directory is created.",
        |config, value| config.journal.file_bytes = value.unsigned();
    "corelog.journal.files.max", Int(JOURNAL_FILE_COUNT_MIN as i64, JOURNAL_FILE_COUNT_MAX as i64) => None,
        "Maximum number of journal files per shard that recovery replays, at least 3. By default, those of all shards \
         together are sized to a quarter of the memory budget, up to 1 GiB. Files of the backlog are not counted.",
        |config, value| config.journal_files_max = Some(value.size());
    "corelog.journal.backlog.max.bytes", Long(-1, i64::MAX) => Some("-1"),
        "Maximum size of a shard's backlog: records that are in the journal and not yet in their segment files. -1 \
         leaves disk space as the limit. 0 disables the backlog, so that producers wait for write-back.",
        |config, value| config.journal.backlog_bytes_max = u64::try_from(value.number()).unwrap_or(u64::MAX);
    "corelog.journal.erase.max.ms", Long(300_000, 1 << 40) => None,
        "Time within which deleted records leave the journal, even if producers must be slowed to copy the backlog. By \
         default they stay for as long as a backlog shares their files.",
        |config, value| config.journal.erase_deadline = Some(Micros::from_millis(value.unsigned()));
    "corelog.journal.shrink.delay.ms", Int(0, I32_MAX) => Some("60000"),
        "Least time for which a journal keeps files above corelog.journal.files.max after it last needed them for \
         open transactions, a large batch or a restart.",
        |config, value| config.journal.shrink_delay = Micros::from_millis(value.unsigned());
    "corelog.metadata.journal.file.bytes", Long(JOURNAL_FILE_BYTES_MIN, JOURNAL_FILE_BYTES_MAX) => Some("8388608"),
        "Size of a metadata log file, a multiple of 4096. Fixed when the data directory is created.",
        |config, value| config.journal.metadata_file_bytes = value.unsigned();
    "corelog.schedule.memory.bytes", Long(1, i64::MAX) => None,
        "Memory for the records of schedules that are due next. By default, an eighth of the memory budget.",
        |config, value| config.schedule_memory_bytes = Some(value.unsigned());
    "corelog.log.format", Choice(&["text", "json"]) => Some("text"),
        "Format of the lines that the broker writes to standard error.", LookedUp;
    "corelog.write.back", Choice(&["spare", "required"]) => Some("spare"),
        "When records are written from the journal to their segment files. `spare` does so whenever the disk has \
         spare bandwidth. `required` does so only when something needs the files, so that records with a short \
         retention are written once.",
        |config, value| {
            config.write_back = match value.text() {
                "required" => WriteBackPolicy::Required,
                _ => WriteBackPolicy::Spare,
            };
        };
    "corelog.segment.reads", Choice(&["direct", "splice"]) => Some("splice"),
        "Read path for data outside the tail cache. `splice` reads through the page cache, verifies a range on its \
         first read and sends it without copying, unless the connection uses TLS. `direct` bypasses the page cache and \
         verifies every read. Falls back to `direct` if splice is unavailable.",
        |config, value| {
            config.segment_reads = match value.text() {
                "splice" => SegmentReads::Splice,
                _ => SegmentReads::Direct,
            };
        };
    "corelog.disk.bytes.per.second", Long(1_000_000, 1 << 40) => None,
        "Write throughput of each disk, within which background I/O is paced. By default it is measured.",
        |config, value| config.disk_limits.bytes_per_second = value.unsigned();
    "corelog.disk.operations.per.second", Int(100, I32_MAX) => None,
        "Write operations per second (IOPS) of each disk, within which commits and background I/O are paced. By \
         default they are measured.",
        |config, value| config.disk_limits.operations_per_second = value.unsigned();
    "corelog.scrub.bytes.per.second", Long(0, i64::MAX) => Some("4194304"),
        "Rate at which each shard verifies its segments in the background. 0 disables the scrubber.",
        |config, value| config.scrub.bytes_per_second = value.unsigned();
    "corelog.scrub.interval.ms", Long(1, i64::MAX) => Some("604800000"),
        "Least time between the starts of two scrubs. The first starts at most ten minutes after the broker.",
        |config, value| config.scrub.interval_ms = value.unsigned();
    "corelog.syncfs.partitions.min", Int(1, I32_MAX) => Some("64"),
        "Number of partitions in a write-back at which one syncfs replaces per-file syncs. syncfs also waits for \
         other processes' writes, so raise this on a busy shared file system.",
        |config, value| config.syncfs_partitions_min = value.size();
    "corelog.segment.bytes.min", Int(1, I32_MAX) => Some("1048576"),
        "Minimum accepted `segment.bytes`. Values below Kafka's 1 MiB are intended for tests.",
        |config, value| config.segment_bytes_min = value.unsigned();
};
