//! Metrics named after Kafka's MBeans: `kafka.server`, `kafka.network`, `kafka.log` and `kafka.controller`.

use std::fmt::Error;

use corelog_shard::metrics::{PartitionCounts, PartitionStats};

use super::Families;
use crate::metrics::aggregator::{Page, QUANTILES};

pub(super) fn encode(page: &Page, out: &mut Families<'_>) -> Result<(), Error> {
    topics(page, out)?;
    requests(page, out)?;
    partitions(page, out)?;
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
    ("messagesin", "Records appended.", |counts| counts.records_in),
    ("bytesin", "Bytes of record batches appended, as stored.", |counts| counts.bytes_in),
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

const PARTITIONS: [PartitionFamily; 6] = [
    ("kafka_log_log_size", "Log size in bytes, including data awaiting write-back.", |p| {
        i64::try_from(p.bytes).unwrap_or(i64::MAX)
    }),
    ("kafka_log_log_numlogsegments", "Number of log segments.", |p| i64::try_from(p.segments).unwrap_or(i64::MAX)),
    ("kafka_log_log_logstartoffset", "Log start offset.", |p| p.log_start_offset.0),
    ("kafka_log_log_logendoffset", "Log end offset.", |p| p.log_end_offset.0),
    ("kafka_topic_partition_oldest_offset", "Earliest readable offset.", |p| p.log_start_offset.0),
    ("kafka_topic_partition_current_offset", "High watermark.", |p| p.high_watermark.0),
];

fn partitions(page: &Page, out: &mut Families<'_>) -> Result<(), Error> {
    for (name, help, value) in PARTITIONS {
        let mut family = out.gauge(name, help)?;
        for (_, reactor) in page.snapshots() {
            for partition in &reactor.shard.partitions {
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

fn node(page: &Page, out: &mut Families<'_>) -> Result<(), Error> {
    let partitions = page.snapshots().map(|(_, reactor)| reactor.shard.partition_count).sum();
    let replica_manager = "kafka_server_replicamanager_";
    for (name, help, value) in [
        ("partitioncount", "Partitions with a replica on this node.", partitions),
        ("leadercount", "Partitions that this node leads.", partitions),
        // Without replication, the only replica is always in sync.
        ("underreplicatedpartitions", "Partitions with out-of-sync replicas.", 0),
        ("underminisrpartitioncount", "Partitions whose ISR is smaller than min.insync.replicas.", 0),
    ] {
        out.gauge(&format!("{replica_manager}{name}"), help)?.sample(&[], value)?;
    }
    let Some(node) = page.snapshots().find_map(|(_, reactor)| reactor.shard.node) else { return Ok(()) };
    let controller = "kafka_controller_kafkacontroller_";
    for (name, help, value) in [
        ("activecontrollercount", "1 on the active controller.", 1),
        ("activebrokercount", "Registered brokers.", node.brokers),
        ("globaltopiccount", "Topics in the cluster.", node.topics),
        ("globalpartitioncount", "Partitions in the cluster.", node.partitions),
        ("offlinepartitionscount", "Partitions without a leader.", 0),
    ] {
        out.gauge(&format!("{controller}{name}"), help)?.sample(&[], value)?;
    }
    let dirty = page.snapshots().map(|(_, reactor)| reactor.shard.cleaner.max_dirty_ratio).fold(0.0, f64::max);
    let name = "kafka_log_logcleanermanager_max_dirty_percent";
    out.gauge(name, "Highest dirty ratio of any compacted partition, in percent.")?.sample_f64(&[], dirty * 100.0)?;
    let uncleanable = page.snapshots().map(|(_, reactor)| reactor.shard.cleaner.uncleanable_partitions).sum();
    let name = "kafka_log_logcleanermanager_uncleanable_partitions_count";
    out.gauge(name, "Partitions that cannot be compacted.")?.sample(&[], uncleanable)?;
    out.gauge("kafka_brokers", "Registered brokers.")?.sample(&[], node.brokers)?;
    out.gauge("corelog_metadata_offset", "Last applied offset of the metadata log.")?.sample(&[], node.metadata_offset)
}
