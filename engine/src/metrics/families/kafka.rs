//! Metrics named after Kafka's MBeans: `kafka.server`, `kafka.network`, `kafka.log`, `kafka.cluster` and `kafka.controller`.
//!
//! Names and labels are those of the JMX exporter with Strimzi's rules. `tools/tests/cli/monitoring/families.txt` lists them.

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
            let labels = [("listener", listener.as_str()), ("networkProcessor", &*shard.to_string())];
            family.sample(&labels, *connections)?;
        }
    }
    Ok(())
}

/// Name suffix, help text and accessor of a `BrokerTopicMetrics` counter.
type TopicFamily = (&'static str, &'static str, fn(&PartitionCounts) -> u64);

const TOPICS: [TopicFamily; 10] = [
    ("messagesin", "Records appended as the leader.", |counts| counts.records_in),
    ("bytesin", "Bytes of record batches appended as the leader, as stored.", |counts| counts.bytes_in),
    ("bytesout", "Bytes of record batches read for consumers.", |counts| counts.bytes_out),
    ("bytesrejected", "Bytes of record batches rejected as too large.", |counts| counts.bytes_rejected),
    ("producemessageconversions", "Always 0: records are not converted between formats.", |_| 0),
    ("fetchmessageconversions", "Always 0: records are not converted between formats.", |_| 0),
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
    let mut family = out.gauge("corelog_topic_leaders", "Partitions of a topic that this node leads.")?;
    for (name, topic) in &page.topics {
        family.sample(&[("topic", name)], topic.partitions)?;
    }
    out.gauge("corelog_topics_omitted", "Topics omitted from per-topic metrics by the cardinality limit.")?
        .sample(&[], page.topics_omitted)
}

/// Returns the values of the `request` label for an API. Followers do not use Fetch, so each one is also a FetchConsumer.
fn request_names(api: &str) -> impl Iterator<Item = &str> {
    [api].into_iter().chain((api == "Fetch").then_some("FetchConsumer"))
}

fn requests(page: &Page, out: &mut Families<'_>) -> Result<(), Error> {
    let mut family = out.counter("kafka_network_requestmetrics_requests", "Completed requests.")?;
    for (api, stats) in page.requests.iter() {
        for (version, count) in stats.versions.iter().enumerate().filter(|(_, count)| **count > 0) {
            for request in request_names(api.name()) {
                family.sample(&[("request", request), ("version", &version.to_string())], *count)?;
            }
        }
    }
    let name = "kafka_network_requestmetrics_totaltimems";
    let help = "Request latency in milliseconds, from receipt to response send, over roughly the last minute.";
    let mut family = out.gauge(name, help)?;
    for times in &page.recent {
        for (quantile, us) in QUANTILES.iter().zip(times.quantiles_us) {
            for request in request_names(times.api) {
                family.sample_f64(&[("request", request), ("quantile", quantile)], us as f64 / 1e3)?;
            }
        }
    }
    // The JMX exporter appends `_total` since version 1.0. As counters, both would be the same family.
    for suffix in ["count", "count_total"] {
        let name = format!("{name}_{suffix}");
        let mut family = out.gauge(&name, "Completed requests since startup.")?;
        for (api, stats) in page.requests.iter() {
            for request in request_names(api.name()) {
                family.sample(&[("request", request)], stats.latency.count())?;
            }
        }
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

const PARTITIONS: [PartitionFamily; 11] = [
    ("kafka_log_log_size", "Log size in bytes, including data awaiting write-back.", |p| {
        i64::try_from(p.bytes).unwrap_or(i64::MAX)
    }),
    ("kafka_log_log_numlogsegments", "Number of log segments.", |p| i64::try_from(p.segments).unwrap_or(i64::MAX)),
    ("kafka_log_log_logstartoffset", "Log start offset.", |p| p.log_start_offset.0),
    ("kafka_log_log_logendoffset", "Log end offset.", |p| p.log_end_offset.0),
    ("kafka_cluster_partition_replicascount", "Replication factor.", |p| p.replication_factor as i64),
    ("kafka_cluster_partition_insyncreplicascount", "Size of the ISR.", |p| p.in_sync_replicas as i64),
    ("kafka_cluster_partition_underreplicated", "1 if the ISR is below the replication factor.", |p| {
        (p.in_sync_replicas < p.replication_factor).into()
    }),
    ("kafka_cluster_partition_atminisr", "1 if the ISR is exactly min.insync.replicas.", |p| {
        (p.in_sync_replicas == p.min_isr).into()
    }),
    ("kafka_cluster_partition_underminisr", "1 if the ISR is below min.insync.replicas.", |p| {
        (p.in_sync_replicas < p.min_isr).into()
    }),
    ("kafka_cluster_partition_laststableoffsetlag", "High watermark minus last stable offset.", |p| {
        p.high_watermark - p.last_stable_offset
    }),
    ("corelog_partition_open_transactions", "Transactions with records but no marker.", |p| p.open_transactions.into()),
];

fn partitions(page: &Page, out: &mut Families<'_>) -> Result<(), Error> {
    for (name, help, value) in PARTITIONS {
        let mut family = out.gauge(name, help)?;
        // Kafka's followers report 0 in `kafka.cluster`, which is not worth a series.
        let is_per_replica = name.starts_with("kafka_log_");
        for (topic, partition) in page.replicas().filter(|(_, it)| is_per_replica || it.is_leader) {
            family.sample_partition(topic, partition.index, value(partition))?;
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

const REPLICATION_GAUGES: [ReplicationFamily; 8] = [
    ("replicamanager_leadercount", "Partitions that this node leads.", |it| it.leaders),
    ("replicamanager_underreplicatedpartitions", "Led partitions with out-of-sync replicas.", |it| it.under_replicated),
    ("replicamanager_atminisrpartitioncount", "Led partitions whose ISR is exactly min.insync.replicas.", |it| {
        it.at_min_isr
    }),
    ("replicamanager_reassigningpartitions", "Led partitions that are being reassigned.", |it| it.reassigning),
    ("replicamanager_offlinereplicacount", "Corrupt replicas that wait for repair.", |it| it.corrupt_replicas),
    ("replicamanager_produceridcount", "Producer ids, counted per replica.", |it| it.producer_ids),
    ("replicamanager_partitionswithlatetransactionscount", "Led partitions with a hanging transaction.", |it| {
        it.late_transactions
    }),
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
        .sample(&[("clientId", "Replica")], shards().map(|it| it.follower_lag_max).max().unwrap_or(0))
}

fn node(page: &Page, out: &mut Families<'_>) -> Result<(), Error> {
    let Some(node) = page.snapshots().find_map(|(_, reactor)| reactor.shard.node) else { return Ok(()) };
    let standalone =
        ControlStats { is_active_controller: true, active_brokers: node.brokers, ..ControlStats::default() };
    let control = page.snapshots().find_map(|(_, reactor)| reactor.shard.control);
    // A control plane that has not responded yet must not make its node look like the active controller.
    let control = control.unwrap_or(if node.is_standalone { standalone } else { ControlStats::default() });
    for (name, help, value) in [
        ("activecontrollercount", "Active controllers", 1),
        ("activebrokercount", "Registered brokers that are not fenced", control.active_brokers),
        ("fencedbrokercount", "Registered brokers that are fenced", control.fenced_brokers),
        ("globaltopiccount", "Topics in the cluster", node.topics),
        ("globalpartitioncount", "Partitions in the cluster", node.partitions),
        ("offlinepartitionscount", "Partitions without a leader", control.offline_partitions),
        (
            "preferredreplicaimbalancecount",
            "Partitions that their preferred replica does not lead",
            page.cluster().map_or(0, |cluster| cluster.imbalanced_partitions),
        ),
    ] {
        let (name, help) = (
            format!("kafka_controller_kafkacontroller_{name}"),
            format!("{help}; 0 unless this is the active controller."),
        );
        out.gauge(&name, &help)?.sample(&[], if control.is_active_controller { value } else { 0 })?;
    }
    let name = "kafka_controller_controllerstats_uncleanleaderelections";
    out.counter(name, "Elections of a replica that may lack committed records.")?
        .sample(&[], control.elections.unclean)?;
    let name = "kafka_controller_controllerstats_electionfromeligibleleaderreplicas";
    out.counter(name, "Elections of an eligible leader replica.")?.sample(&[], control.elections.from_elr)?;
    for name in ["lastappliedrecordoffset", "lastcommittedrecordoffset"] {
        let name = format!("kafka_controller_kafkacontroller_{name}");
        out.gauge(&name, "Last offset of the metadata log that this node has applied.")?
            .sample(&[], node.metadata_offset)?;
    }
    if !node.is_standalone {
        quorum(&control, out)?;
    }
    let dirty = page.snapshots().map(|(_, reactor)| reactor.shard.cleaner.max_dirty_ratio).fold(0.0, f64::max);
    let name = "kafka_log_logcleanermanager_max_dirty_percent";
    out.gauge(name, "Highest dirty ratio of any compacted partition, in percent.")?.sample_f64(&[], dirty * 100.0)?;
    let uncleanable = page.snapshots().map(|(_, reactor)| reactor.shard.cleaner.uncleanable_partitions).sum();
    let name = "kafka_log_logcleanermanager_uncleanable_partitions_count";
    out.gauge(name, "Partitions that cannot be compacted.")?.sample(&[], uncleanable)?;
    out.gauge("corelog_metadata_offset", "Last applied offset of the metadata log.")?.sample(&[], node.metadata_offset)
}

fn quorum(control: &ControlStats, out: &mut Families<'_>) -> Result<(), Error> {
    out.gauge("kafka_server_raftmetrics_current_leader", "Node id of the active controller, or -1.")?
        .sample_i64(&[], control.controller_id.map_or(-1, i64::from))?;
    let state = match (control.is_active_controller, control.is_voter, control.controller_id) {
        (true, ..) => "leader",
        (false, false, _) => "observer",
        (false, true, Some(_)) => "follower",
        (false, true, None) => "unattached",
    };
    out.gauge("kafka_server_raftmetrics_current_state", "Role of this node in the metadata quorum. Always 1.")?
        .sample(&[("current_state", state)], 1)?;
    for (name, help, value) in [
        ("number_of_voters", "Voters of the metadata quorum.", control.voters),
        ("current_epoch", "Term of the metadata quorum.", control.term),
        ("high_watermark", "Offset after the last applied entry of the metadata log.", control.metadata_offset + 1),
        ("log_end_offset", "Offset after the last entry of the metadata log.", control.last_offset + 1),
    ] {
        out.gauge(&format!("kafka_server_raftmetrics_{name}"), help)?.sample(&[], value)?;
    }
    Ok(())
}
