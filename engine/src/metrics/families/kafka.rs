//! Metrics named after Kafka's MBeans: `kafka.server`, `kafka.network`, `kafka.log` and `kafka.controller`.

use std::fmt::Error;

use corelog_shard::metrics::{ControlStats, PartitionCounts, PartitionStats, ReplicationStats};

use super::Families;
use crate::metrics::aggregator::{Page, QUANTILES};

pub(super) fn encode(page: &Page, out: &mut Families<'_>) -> Result<(), Error> {
    topics(page, out)?;
    requests(page, out)?;
    partitions(page, out)?;
    replication(page, out)?;
    node(page, out)?;
    let mut family = out.gauge("kafka_server_socket_server_metrics_connection_count", "Open connections.")?;
    for (shard, stats) in page.snapshots() {
        for (listener, connections) in &stats.listener_connections {
            let labels = [("listener", listener.as_str()), ("network_processor", &*shard.to_string())];
            family.sample(&labels, *connections)?;
        }
    }
    Ok(())
}

/// Name suffix, help text and accessor of a `BrokerTopicMetrics` counter.
type TopicFamily = (&'static str, &'static str, fn(&PartitionCounts) -> u64);

const TOPICS: [TopicFamily; 7] = [
    ("messagesin", "Records appended as the leader.", |counts| counts.records_in),
    ("bytesin", "Bytes of record batches appended as the leader, as stored.", |counts| counts.bytes_in),
    ("bytesout", "Bytes of record batches read for consumers.", |counts| counts.bytes_out),
    ("totalproducerequests", "Produce requests, counted per partition.", |counts| counts.produce_requests),
    ("failedproducerequests", "Failed produce requests, counted per partition.", |counts| {
        counts.failed_produce_requests
    }),
    ("totalfetchrequests", "Fetch requests that read the log, counted per partition.", |counts| counts.fetch_requests),
    ("failedfetchrequests", "Failed fetch requests, counted per partition.", |counts| counts.failed_fetch_requests),
];

fn topics(page: &Page, out: &mut Families<'_>) -> Result<(), Error> {
    let mut total = PartitionCounts::default();
    page.snapshots().for_each(|(_, stats)| total.add(&stats.shard.total));
    for (name, help, count) in TOPICS {
        let name = format!("kafka_server_brokertopicmetrics_{name}");
        let mut family = out.counter(&name, help)?;
        family.sample(&[], count(&total))?;
        for (name, topic) in &page.topics {
            family.sample(&[("topic", name)], count(&topic.counts))?;
        }
    }
    let mut family = out.gauge("kafka_topic_partitions", "Partitions of a topic that this node leads.")?;
    for (name, topic) in &page.topics {
        family.sample(&[("topic", name)], topic.partitions)?;
    }
    out.gauge("corelog_topics_omitted", "Topics omitted from per-topic metrics by the cardinality limit.")?
        .sample(&[], page.topics_omitted)
}

fn requests(page: &Page, out: &mut Families<'_>) -> Result<(), Error> {
    let mut family = out.counter("kafka_network_requestmetrics_requests", "Completed requests.")?;
    for (api, stats) in page.requests.iter() {
        for (version, count) in stats.versions.iter().enumerate().filter(|(_, count)| **count > 0) {
            family.sample(&[("request", api.name()), ("version", &version.to_string())], *count)?;
        }
    }
    let name = "kafka_network_requestmetrics_totaltimems";
    let help = "Request latency in milliseconds, from receipt to response send, over roughly the last minute.";
    let mut family = out.gauge(name, help)?;
    for times in &page.recent {
        for (quantile, us) in QUANTILES.iter().zip(times.quantiles_us) {
            family.sample_f64(&[("request", times.api), ("quantile", quantile)], us as f64 / 1e3)?;
        }
    }
    // Exposed as a gauge because a counter's name must end in `_total`.
    let mut family =
        out.gauge("kafka_network_requestmetrics_totaltimems_count", "Completed requests since startup.")?;
    for (api, stats) in page.requests.iter() {
        family.sample(&[("request", api.name())], stats.latency.count())?;
    }
    let help = "Request latency, from receipt to response send.";
    let mut family = out.histogram("corelog_request_seconds", help)?;
    for (api, stats) in page.requests.iter() {
        family.sample(&[("request", api.name())], &stats.latency)?;
    }
    Ok(())
}

/// Name, help text and accessor of a per-partition gauge.
type PartitionFamily = (&'static str, &'static str, fn(&PartitionStats) -> i64);

const PARTITIONS: [PartitionFamily; 8] = [
    ("kafka_log_log_size", "Log size in bytes, including data awaiting write-back.", |p| {
        i64::try_from(p.bytes).unwrap_or(i64::MAX)
    }),
    ("kafka_log_log_numlogsegments", "Number of log segments.", |p| i64::try_from(p.segments).unwrap_or(i64::MAX)),
    ("kafka_log_log_logstartoffset", "Log start offset.", |p| p.log_start_offset.0),
    ("kafka_log_log_logendoffset", "Log end offset.", |p| p.log_end_offset.0),
    ("kafka_topic_partition_oldest_offset", "Earliest readable offset.", |p| p.log_start_offset.0),
    ("kafka_topic_partition_current_offset", "High watermark.", |p| p.high_watermark.0),
    ("kafka_cluster_partition_laststableoffsetlag", "High watermark minus last stable offset.", |p| {
        p.high_watermark - p.last_stable_offset
    }),
    ("corelog_partition_open_transactions", "Transactions with records but no marker.", |p| p.open_transactions.into()),
];

fn partitions(page: &Page, out: &mut Families<'_>) -> Result<(), Error> {
    for (name, help, value) in PARTITIONS {
        let mut family = out.gauge(name, help)?;
        for (_, reactor) in page.snapshots() {
            // kafka_exporter has one series per partition of the cluster; `kafka.log` has one per replica.
            let is_per_replica = name.starts_with("kafka_log_");
            for partition in reactor.shard.partitions.iter().filter(|it| is_per_replica || it.is_leader) {
                let topic = &reactor.shard.topics[partition.topic].name;
                family
                    .sample_i64(&[("topic", topic), ("partition", &partition.index.to_string())], value(partition))?;
            }
        }
    }
    let omitted = page
        .snapshots()
        .map(|(_, reactor)| reactor.shard.partition_count - reactor.shard.partitions.len() as u64)
        .sum();
    out.gauge("corelog_partitions_omitted", "Partitions omitted from per-partition metrics by the cardinality limit.")?
        .sample(&[], omitted)
}

/// Name after `kafka_server_`, help text and accessor of a replication metric that is summed over the shards.
type ReplicationFamily = (&'static str, &'static str, fn(&ReplicationStats) -> u64);

const REPLICATION_GAUGES: [ReplicationFamily; 3] = [
    ("replicamanager_leadercount", "Partitions that this node leads.", |it| it.leaders),
    ("replicamanager_underreplicatedpartitions", "Led partitions with out-of-sync replicas.", |it| it.under_replicated),
    ("replicamanager_underminisrpartitioncount", "Led partitions whose ISR is below min.insync.replicas.", |it| {
        it.under_min_isr
    }),
];

const REPLICATION_COUNTERS: [ReplicationFamily; 4] = [
    ("replicamanager_isrshrinks", "ISR changes of led partitions that removed a follower.", |it| it.isr_shrinks),
    ("replicamanager_isrexpands", "ISR changes of led partitions that added a follower.", |it| it.isr_expands),
    ("brokertopicmetrics_replicationbytesin", "Bytes of record batches appended as a follower.", |it| it.bytes_in),
    ("brokertopicmetrics_replicationbytesout", "Bytes of record batches sent to followers.", |it| it.bytes_out),
];

fn replication(page: &Page, out: &mut Families<'_>) -> Result<(), Error> {
    let partitions = page.snapshots().map(|(_, reactor)| reactor.shard.partition_count).sum();
    out.gauge("kafka_server_replicamanager_partitioncount", "Partitions with a replica on this node.")?
        .sample(&[], partitions)?;
    let shards = || page.snapshots().map(|(_, reactor)| &reactor.shard.replication);
    for (name, help, value) in REPLICATION_GAUGES {
        out.gauge(&format!("kafka_server_{name}"), help)?.sample(&[], shards().map(value).sum())?;
    }
    for (name, help, value) in REPLICATION_COUNTERS {
        out.counter(&format!("kafka_server_{name}"), help)?.sample(&[], shards().map(value).sum())?;
    }
    let help = "Largest lag of a follower of this node, in offsets. Kafka reports it on the follower instead.";
    out.gauge("kafka_server_replicafetchermanager_maxlag", help)?
        .sample(&[("clientid", "Replica")], shards().map(|it| it.follower_lag_max).max().unwrap_or(0))
}

fn node(page: &Page, out: &mut Families<'_>) -> Result<(), Error> {
    let Some(node) = page.snapshots().find_map(|(_, reactor)| reactor.shard.node) else { return Ok(()) };
    let standalone =
        ControlStats { is_active_controller: true, active_brokers: node.brokers, ..ControlStats::default() };
    let control = page.snapshots().find_map(|(_, reactor)| reactor.shard.control);
    // A control plane that has not responded yet must not make its node look like the active controller.
    let control = control.unwrap_or(if node.is_standalone { standalone } else { ControlStats::default() });
    let controller = "kafka_controller_kafkacontroller_";
    for (name, help, value) in [
        ("activecontrollercount", "1 on the active controller.", u64::from(control.is_active_controller)),
        ("activebrokercount", "Registered brokers that are not fenced.", control.active_brokers),
        ("fencedbrokercount", "Registered brokers that are fenced.", control.fenced_brokers),
        ("globaltopiccount", "Topics in the cluster.", node.topics),
        ("globalpartitioncount", "Partitions in the cluster.", node.partitions),
        ("offlinepartitionscount", "Partitions without a leader.", control.offline_partitions),
    ] {
        out.gauge(&format!("{controller}{name}"), help)?.sample(&[], value)?;
    }
    if !node.is_standalone {
        out.gauge("kafka_server_raftmetrics_current_leader", "Node id of the active controller, or -1.")?
            .sample_i64(&[], control.controller_id.map_or(-1, i64::from))?;
        out.gauge("kafka_server_raftmetrics_number_of_voters", "Voters of the metadata quorum.")?
            .sample(&[], control.voters)?;
    }
    let dirty = page.snapshots().map(|(_, reactor)| reactor.shard.cleaner.max_dirty_ratio).fold(0.0, f64::max);
    let name = "kafka_log_logcleanermanager_max_dirty_percent";
    out.gauge(name, "Highest dirty ratio of any compacted partition, in percent.")?.sample_f64(&[], dirty * 100.0)?;
    let uncleanable = page.snapshots().map(|(_, reactor)| reactor.shard.cleaner.uncleanable_partitions).sum();
    let name = "kafka_log_logcleanermanager_uncleanable_partitions_count";
    out.gauge(name, "Partitions that cannot be compacted.")?.sample(&[], uncleanable)?;
    out.gauge("kafka_brokers", "Registered brokers that are not fenced.")?.sample(&[], control.active_brokers)?;
    out.gauge("corelog_metadata_offset", "Last applied offset of the metadata log.")?.sample(&[], node.metadata_offset)
}
