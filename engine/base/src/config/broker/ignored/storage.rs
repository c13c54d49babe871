//! Ignored keys for logs and tiered storage.

use super::*;

pub(super) const KEYS: &[ConfigKey<BrokerConfig>] = keys! {
    "log.dir.failure.timeout.ms", Long(1, i64::MAX) => Some("30000"),
        "How long a broker tries to report a failed directory before it stops.";
    "log.flush.offset.checkpoint.interval.ms", Int(0, I32_MAX) => Some("60000"),
        "Interval between recovery point checkpoints.";
    "log.flush.start.offset.checkpoint.interval.ms", Int(0, I32_MAX) => Some("60000"),
        "Interval between log start offset checkpoints.";
    "log.preallocate", Boolean => Some("false"),
        "Default of `preallocate`.";
    "remote.log.index.file.cache.total.size.bytes", Long(1, i64::MAX) => Some("1073741824"),
        "Size of the local cache of remote indexes.";
    "remote.log.manager.copier.thread.pool.size", Int(1, I32_MAX) => Some("10"),
        "Number of threads that copy segments to remote storage.";
    "remote.log.manager.expiration.thread.pool.size", Int(1, I32_MAX) => Some("10"),
        "Number of threads that remove segments from remote storage.";
    "remote.log.manager.follower.thread.pool.size", Int(1, I32_MAX) => Some("2"),
        "Number of threads that serve followers of partitions in remote storage.";
    "remote.log.manager.thread.pool.size", Int(1, I32_MAX) => Some("2"),
        "Number of threads of the manager of remote storage.";
    "remote.log.metadata.custom.metadata.max.bytes", Int(0, I32_MAX) => Some("128"),
        "Maximum size of a remote segment's custom metadata.";
    "remote.log.metadata.manager.class.name", Text => Some("org.apache.kafka.server.log.remote.metadata.storage.TopicBasedRemoteLogMetadataManager"),
        "Class that keeps the metadata of remote segments.";
    "remote.log.metadata.manager.class.path", Text => None,
        "Class path of the remote log metadata manager.";
    "remote.log.metadata.manager.impl.prefix", Text => Some("rlmm.config."),
        "Config prefix of the remote log metadata manager.";
    "remote.log.metadata.manager.listener.name", Text => None,
        "Listener used by the remote log metadata manager.";
    "remote.log.reader.max.pending.tasks", Int(1, I32_MAX) => Some("100"),
        "Maximum number of queued remote reads.";
    "remote.log.reader.threads", Int(1, I32_MAX) => Some("10"),
        "Number of threads that read from remote storage.";
    "remote.log.storage.manager.class.name", Text => None,
        "Remote storage manager class.";
    "remote.log.storage.manager.class.path", Text => None,
        "Class path of the remote storage manager.";
    "remote.log.storage.manager.impl.prefix", Text => Some("rsm.config."),
        "Config prefix of the remote storage manager.";
};
