//! Ignored keys for controllers, replication, threads, metrics and quotas.

use super::*;

pub(super) const KEYS: &[ConfigKey<BrokerConfig>] = keys! {
    "alter.config.policy.class.name", Class => None,
        "Policy class that validates config changes.";
    "alter.log.dirs.replication.quota.window.num", Int(1, I32_MAX) => Some("11"),
        "Number of sample windows for the log directory move quota.";
    "alter.log.dirs.replication.quota.window.size.seconds", Int(1, I32_MAX) => Some("1"),
        "Sample window length for the log directory move quota.";
    "background.threads", Int(1, I32_MAX) => Some("10"),
        "Number of threads for background work.";
    "client.quota.callback.class", Class => None,
        "Callback class that resolves client quotas.";
    "controller.quorum.append.linger.ms", Int(0, I32_MAX) => Some("25"),
        "Write batching delay of the leader of the quorum.";
    "controller.quorum.auto.join.enable", Boolean => Some("false"),
        "Whether a controller joins the quorum automatically.";
    "controller.quorum.election.backoff.max.ms", Int(0, I32_MAX) => Some("1000"),
        "Maximum backoff between elections.";
    "controller.quorum.fetch.max.bytes", Int(1, I32_MAX) => Some("1048576"),
        "Maximum size of a metadata log fetch.";
    "controller.quorum.fetch.snapshot.max.bytes", Int(1, I32_MAX) => Some("1048576"),
        "Maximum size of a metadata snapshot fetch.";
    "controller.quorum.retry.backoff.ms", Int(0, I32_MAX) => Some("20"),
        "Retry backoff for quorum requests.";
    "controller.socket.timeout.ms", Int(I32_MIN, I32_MAX) => Some("30000"),
        "Timeout for a request to the controller.";
    "create.topic.policy.class.name", Class => None,
        "Policy class that validates topic creation.";
    "delete.records.purgatory.purge.interval.requests", Int(I32_MIN, I32_MAX) => Some("1"),
        "Requests between purges of the DeleteRecords purgatory.";
    "fetch.purgatory.purge.interval.requests", Int(I32_MIN, I32_MAX) => Some("1000"),
        "Requests between purges of the Fetch purgatory.";
    "follower.fetch.last.tiered.offset.enable", Boolean => Some("false"),
        "Whether a new follower starts after the last tiered offset.";
    "initial.broker.registration.timeout.ms", Int(I32_MIN, I32_MAX) => Some("60000"),
        "How long a broker tries to register before it gives up.";
    "inter.broker.listener.name", Text => None,
        "Listener for inter-broker traffic. Must be an advertised listener.";
    "kafka.metrics.polling.interval.secs", Int(1, I32_MAX) => Some("10"),
        "Polling interval of legacy metrics reporters.";
    "kafka.metrics.reporters", List(&[]) => Some(""),
        "Legacy metrics reporter classes.";
    "metadata.log.max.record.bytes.between.snapshots", Long(1, i64::MAX) => Some("20971520"),
        "Bytes of metadata records after which a snapshot is made.";
    "metadata.log.max.snapshot.interval.ms", Long(0, i64::MAX) => Some("3600000"),
        "Maximum time between metadata snapshots.";
    "metadata.log.segment.bytes", Int(8_388_608, I32_MAX) => Some("1073741824"),
        "Maximum segment of the metadata log.";
    "metadata.log.segment.ms", Long(i64::MIN, i64::MAX) => Some("604800000"),
        "The age at which a segment of the metadata log is rolled.";
    "metadata.max.idle.interval.ms", Int(0, I32_MAX) => Some("500"),
        "Interval between no-op records in an idle metadata log.";
    "metadata.max.retention.bytes", Long(i64::MIN, i64::MAX) => Some("104857600"),
        "Bytes of metadata log and snapshots that are kept.";
    "metadata.max.retention.ms", Long(i64::MIN, i64::MAX) => Some("604800000"),
        "How long metadata log and snapshots are kept.";
    "metric.reporters", List(&[]) => Some("org.apache.kafka.common.metrics.JmxReporter"),
        "Classes of metrics reporters.";
    "metrics.num.samples", Int(1, I32_MAX) => Some("2"),
        "Number of samples for a metric.";
    "metrics.recording.level", Text => Some("INFO"),
        "Metrics verbosity level.";
    "metrics.sample.window.ms", Long(1, i64::MAX) => Some("30000"),
        "Length of a metrics sample window.";
    "num.io.threads", Int(1, I32_MAX) => Some("8"),
        "Number of request handler threads. Corelog uses one thread per core.";
    "num.network.threads", Int(1, I32_MAX) => Some("3"),
        "Number of network threads. Corelog uses one thread per core.";
    "num.recovery.threads.per.data.dir", Int(1, I32_MAX) => Some("2"),
        "Number of log recovery threads per directory.";
    "num.replica.alter.log.dirs.threads", Int(I32_MIN, I32_MAX) => None,
        "Number of threads that move replicas between directories.";
    "num.replica.fetchers", Int(1, I32_MAX) => Some("1"),
        "Number of threads that fetch from each leader.";
    "producer.purgatory.purge.interval.requests", Int(I32_MIN, I32_MAX) => Some("1000"),
        "Requests between purges of the Produce purgatory.";
    "queued.max.requests", Int(1, I32_MAX) => Some("500"),
        "Maximum number of queued requests.";
    "replica.fetch.backoff.ms", Int(0, I32_MAX) => Some("1000"),
        "Backoff after a failed follower fetch.";
    "replica.fetch.max.bytes", Int(0, I32_MAX) => Some("1048576"),
        "Per-partition size limit of a follower fetch.";
    "replica.fetch.min.bytes", Int(I32_MIN, I32_MAX) => Some("1"),
        "Minimum size of a follower fetch response.";
    "replica.fetch.response.max.bytes", Int(0, I32_MAX) => Some("10485760"),
        "Maximum size of a follower fetch response.";
    "replica.fetch.wait.max.ms", Int(I32_MIN, I32_MAX) => Some("500"),
        "Maximum wait time of a follower fetch.";
    "replica.high.watermark.checkpoint.interval.ms", Long(i64::MIN, i64::MAX) => Some("5000"),
        "Interval between high watermark checkpoints.";
    "replica.socket.receive.buffer.bytes", Int(I32_MIN, I32_MAX) => Some("65536"),
        "The receive buffer of connections between brokers.";
    "replication.quota.window.num", Int(1, I32_MAX) => Some("11"),
        "Number of samples for the quota on replication.";
    "replication.quota.window.size.seconds", Int(1, I32_MAX) => Some("1"),
        "Sample window length for replication quotas.";
    "socket.connection.setup.timeout.max.ms", Long(i64::MIN, i64::MAX) => Some("30000"),
        "Maximum timeout for outbound connection setup.";
};
