//! Ignored keys for transactions and coordinators.

use super::*;

pub(super) const KEYS: &[ConfigKey<BrokerConfig>] = keys! {
    "add.partitions.to.txn.retry.backoff.max.ms", Int(0, I32_MAX) => Some("100"),
        "Maximum time for broker-side retries of AddPartitionsToTxn.";
    "add.partitions.to.txn.retry.backoff.ms", Int(1, I32_MAX) => Some("20"),
        "Backoff between broker-side retries of AddPartitionsToTxn.";
    "group.coordinator.append.linger.ms", Int(-1, I32_MAX) => Some("-1"),
        "Write batching delay of the group coordinator; -1 for adaptive.";
    "group.coordinator.background.threads", Int(1, I32_MAX) => Some("2"),
        "Number of threads for the group coordinator's long computations.";
    "group.coordinator.cached.buffer.max.bytes", Int(524_288, I32_MAX) => Some("1048588"),
        "Maximum write buffer that the group coordinator retains for reuse.";
    "group.coordinator.threads", Int(1, I32_MAX) => Some("4"),
        "Number of threads of the group coordinator.";
    "group.streams.topology.description.plugin.class", Class => None,
        "Class that keeps descriptions of streams topologies.";
    "offsets.topic.compression.codec", Int(I32_MIN, I32_MAX) => Some("0"),
        "The codec of the offsets topic, as a number.";
    "share.coordinator.append.linger.ms", Int(-1, I32_MAX) => Some("-1"),
        "Write batching delay of the share coordinator; -1 for adaptive.";
    "share.coordinator.cached.buffer.max.bytes", Int(524_288, I32_MAX) => Some("1048588"),
        "Maximum write buffer that the share coordinator retains for reuse.";
    "share.coordinator.state.topic.compression.codec", Int(I32_MIN, I32_MAX) => Some("0"),
        "The codec of the share state topic, as a number.";
    "share.coordinator.threads", Int(1, I32_MAX) => Some("1"),
        "Number of threads of the share coordinator.";
    "share.coordinator.write.timeout.ms", Int(1, I32_MAX) => Some("5000"),
        "How long a write of the share coordinator waits for its replicas.";
    "share.fetch.purgatory.purge.interval.requests", Int(I32_MIN, I32_MAX) => Some("1000"),
        "Requests between purges of the ShareFetch purgatory.";
    "transaction.abort.timed.out.transaction.cleanup.interval.ms", Int(1, I32_MAX) => Some("10000"),
        "Interval between checks for timed-out transactions. Corelog aborts each at its timeout.";
    "transaction.partition.verification.enable", Boolean => Some("true"),
        "Whether a partition's membership in a transaction is verified before appending. Corelog always verifies it.";
    "transaction.remove.expired.transaction.cleanup.interval.ms", Int(1, I32_MAX) => Some("3600000"),
        "Interval between checks for expired transactional ids. Corelog removes each when it expires.";
    "transaction.two.phase.commit.enable", Boolean => Some("false"),
        "Whether transactions may join an external two-phase commit.";
};
