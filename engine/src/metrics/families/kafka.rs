//! Metrics named after Kafka's MBeans: `kafka.server`, `kafka.network`, `kafka.log`, `kafka.cluster` and `kafka.controller`.
//!
//! Names and labels are those of the JMX exporter with Strimzi's rules. `tools/tests/cli/monitoring/families.txt` lists them.

use std::collections::BTreeMap;
use std::fmt::Error;

use corelog_base::metrics::{
    ApiStats, BrokerState, ControlStats, Histogram, PartitionCounts, PartitionStats, ReplicationStats,
    ShareRequestCounts,
};
use corelog_base::types::Instant;
use corelog_wire::record_batch::InvalidRecords;

use super::Families;
use crate::metrics::aggregator::{Page, QUANTILES, Quantiles, RecentRequests, TOPICS_MAX};
use crate::stats::ListenerStats;

pub(super) fn encode(page: &Page, out: &mut Families<'_>) -> Result<(), Error> {
    topics(page, out)?;
    requests(page, out)?;
    partitions(page, out)?;
    replication(page, out)?;
    node(page, out)?;
    share_requests(page, out)?;
    connections(page, out)
}

/// Name suffix, help text and accessor of a per-listener metric.
type ListenerFamily = (&'static str, &'static str, fn(&ListenerStats, Instant) -> f64);

const LISTENERS: [ListenerFamily; 5] = [
    ("count", "Open connections.", |it, _| it.open as f64),
    ("creation_total", "Established connections.", |it, now| it.created.stats(now).total as f64),
    ("creation_rate", "Established connections per second.", |it, now| it.created.stats(now).rate),
    ("close_total", "Closed connections.", |it, now| it.closed.stats(now).total as f64),
    ("close_rate", "Closed connections per second.", |it, now| it.closed.stats(now).rate),
];

fn connections(page: &Page, out: &mut Families<'_>) -> Result<(), Error> {
    for (name, help, value) in LISTENERS {
        let name = format!("kafka_server_socket_server_metrics_connection_{name}");
        let mut family = match name.strip_suffix("_total") {
            Some(name) => out.counter(name, help)?,
            None => out.gauge(&name, help)?,
        };
        for (shard, reactor) in page.snapshots() {
            for listener in &reactor.listeners {
                let labels = [("listener", listener.name.as_str()), ("networkProcessor", &*shard.to_string())];
                match value(listener, Instant(page.now_us)) {
                    rate if name.ends_with("_rate") => family.sample_f64(&labels, rate)?,
                    count => family.sample(&labels, count as u64)?,
                }
            }
        }
    }
    Ok(())
}

/// Name suffix, help text and accessor of a counter of share requests.
type ShareFamily = (&'static str, &'static str, fn(&ShareRequestCounts) -> u64);

const SHARE_REQUESTS: [ShareFamily; 4] = [
    ("totalsharefetch", "Share fetches, counted per topic.", |it| it.fetches),
    ("failedsharefetch", "Failed share fetches, counted per topic.", |it| it.failed_fetches),
    ("totalshareacknowledgement", "Requests with acknowledgements, counted per topic.", |it| it.acknowledgements),
    ("failedshareacknowledgement", "Requests with failed acknowledgements, counted per topic.", |it| {
        it.failed_acknowledgements
    }),
];

fn share_requests(page: &Page, out: &mut Families<'_>) -> Result<(), Error> {
    let mut topics = BTreeMap::<&str, ShareRequestCounts>::new();
    for (topic, counts) in page.snapshots().flat_map(|(_, reactor)| &reactor.shard.share_topics) {
        topics.entry(topic).or_default().add(counts);
    }
    for (name, help, count) in SHARE_REQUESTS {
        let name = format!("kafka_server_brokertopicmetrics_{name}requests");
        let mut family = out.counter(&name, help)?;
        family.sample(&[], page.snapshots().map(|(_, reactor)| count(&reactor.shard.share_requests)).sum())?;
        for (&topic, counts) in topics.iter().take(TOPICS_MAX) {
            family.sample(&[("topic", topic)], count(counts))?;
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
    let mut invalid = InvalidRecords::default();
    page.snapshots().for_each(|(_, reactor)| invalid.add(&reactor.shard.logs.counts.invalid));
    for (name, help, count) in [
        ("invalidmagicnumber", "Produced batches with an unsupported magic byte.", invalid.magic),
        ("invalidmessagecrc", "Produced batches with a wrong CRC.", invalid.crc),
        ("invalidoffsetorsequence", "Produced batches with invalid offsets or sequences.", invalid.offset_or_sequence),
        ("nokeycompactedtopic", "Records without a key that were produced to a compacted topic.", invalid.no_key),
    ] {
        out.counter(&format!("kafka_server_brokertopicmetrics_{name}records"), help)?.sample(&[], count)?;
    }
    let conditional = || page.snapshots().map(|(_, reactor)| reactor.shard.logs.counts.conditional);
    let mut family =
        out.counter("corelog_conditional_batches", "Produced batches with an expected offset, by result.")?;
    family.sample(&[("result", "met")], conditional().map(|counts| counts.met).sum())?;
    family.sample(&[("result", "unmet")], conditional().map(|counts| counts.unmet).sum())?;
    family.sample(&[("result", "malformed")], conditional().map(|counts| counts.malformed).sum())?;
    let bumps = || page.snapshots().map(|(_, reactor)| reactor.shard.logs.counts.epoch_bumps);
    out.counter("corelog_conditional_mixed_producers", "Warnings about a refused producer with other partitions.")?
        .sample(&[], bumps().map(|counts| counts.mixed_producers).sum())?;
    out.counter("corelog_suspected_duplicates", "Producer epochs that start with a probable copy of a stored batch.")?
        .sample(&[], bumps().map(|counts| counts.suspected_duplicates).sum())?;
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

/// Name suffix, help text, recorded units per exported unit, and accessors of a histogram of `RequestMetrics`.
type RequestFamily =
    (&'static str, &'static str, f64, fn(&ApiStats) -> &Histogram, fn(&RecentRequests) -> Option<Quantiles>);

const REQUEST_HISTOGRAMS: [RequestFamily; 3] = [
    ("totaltimems", "Milliseconds from receipt to response send", 1e3, |it| &it.latency, |it| it.latency_us),
    ("requestbytes", "Request size in bytes", 1.0, |it| &it.bytes, |it| it.bytes),
    ("throttletimems", "Throttle time in milliseconds", 1.0, |it| &it.throttle, |it| it.throttle_ms),
];

fn requests(page: &Page, out: &mut Families<'_>) -> Result<(), Error> {
    let mut family = out.counter("kafka_network_requestmetrics_requests", "Completed requests.")?;
    for (api, stats) in page.requests.iter() {
        for (version, count) in stats.versions.iter().enumerate().filter(|(_, count)| **count > 0) {
            for request in request_names(api.name()) {
                family.sample(&[("request", request), ("version", &version.to_string())], *count)?;
            }
        }
    }
    let mut family = out.counter("kafka_network_requestmetrics_errors", "Error codes in responses, including NONE.")?;
    for (api, stats) in page.requests.iter() {
        for (error, count) in stats.errors() {
            family.sample(&[("request", api.name()), ("error", &error.to_string())], count)?;
        }
    }
    for (name, help, divisor, histogram, quantiles) in REQUEST_HISTOGRAMS {
        let name = format!("kafka_network_requestmetrics_{name}");
        let mut family = out.gauge(&name, &format!("{help}, over roughly the last minute."))?;
        for recent in &page.recent {
            for ((quantile, _), value) in QUANTILES.into_iter().zip(quantiles(recent).into_iter().flatten()) {
                for request in request_names(recent.api) {
                    family.sample_f64(&[("request", request), ("quantile", quantile)], value as f64 / divisor)?;
                }
            }
        }
        // The JMX exporter appends `_total` since version 1.0. As counters, both would be the same family.
        for suffix in ["count", "count_total"] {
            let name = format!("{name}_{suffix}");
            let mut family = out.gauge(&name, "Completed requests since startup.")?;
            for (api, stats) in page.requests.iter() {
                for request in request_names(api.name()) {
                    family.sample(&[("request", request)], histogram(stats).count())?;
                }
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
    ("replicamanager_offlinereplicacount", "Replicas that are corrupt or need an offline log directory.", |it| {
        it.corrupt_replicas + it.offline_replicas
    }),
    ("replicamanager_produceridcount", "Producer ids, counted per replica.", |it| it.producer_ids),
    ("replicamanager_partitionswithlatetransactionscount", "Led partitions with a hanging transaction.", |it| {
        it.late_transactions
    }),
    ("replicamanager_underminisrpartitioncount", "Led partitions whose ISR is below min.insync.replicas.", |it| {
        it.under_min_isr
    }),
];

const REPLICATION_COUNTERS: [ReplicationFamily; 7] = [
    ("replicamanager_failedisrupdates", "Proposed ISR changes that were not applied.", |it| it.failed_isr_updates),
    ("brokertopicmetrics_reassignmentbytesin", "Bytes appended to replicas that a reassignment adds.", |it| {
        it.reassignment_bytes_in
    }),
    ("brokertopicmetrics_reassignmentbytesout", "Bytes sent to replicas that a reassignment adds.", |it| {
        it.reassignment_bytes_out
    }),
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
    out.gauge("kafka_log_logmanager_offlinelogdirectorycount", "Log directories that have failed or are empty.")?
        .sample(&[], shards().map(|it| it.offline_log_dirs).sum())?;
    out.gauge("kafka_server_replicafetchermanager_failedpartitionscount", "Followers whose last append failed.")?
        .sample(&[("clientId", "Replica")], shards().map(|it| it.failed_partitions).sum())?;
    let help = "Largest lag of a follower of this node, in offsets. Kafka reports it on the follower instead.";
    out.gauge("kafka_server_replicafetchermanager_maxlag", help)?
        .sample(&[("clientId", "Replica")], shards().map(|it| it.follower_lag_max).max().unwrap_or(0))
}

fn node(page: &Page, out: &mut Families<'_>) -> Result<(), Error> {
    let Some(node) = page.snapshots().find_map(|(_, reactor)| reactor.shard.node) else { return Ok(()) };
    let control = page.snapshots().find_map(|(_, reactor)| reactor.shard.control);
    // A control plane that has not responded yet must not make its node look like the active controller.
    let control = control.unwrap_or_default();
    let registrations = page.cluster().map_or(&[][..], |cluster| &cluster.registrations);
    let stopping = registrations.iter().filter(|(_, state, _)| *state == BrokerState::ControlledShutdown).count();
    for (name, help, value) in [
        ("activecontrollercount", "Active controllers", 1),
        ("activebrokercount", "Registered brokers that are not fenced", control.active_brokers),
        ("fencedbrokercount", "Registered brokers that are fenced", control.fenced_brokers),
        ("controlledshutdownbrokercount", "Unfenced brokers in controlled shutdown", stopping as u64),
        ("globaltopiccount", "Topics in the cluster", node.topics),
        ("globalpartitioncount", "Partitions in the cluster", node.partitions),
        ("offlinepartitionscount", "Partitions without a leader", control.offline_partitions),
        (
            "preferredreplicaimbalancecount",
            "Partitions that their preferred replica does not lead",
            page.cluster().map_or(0, |cluster| cluster.imbalanced_partitions),
        ),
    ] {
        let name = format!("kafka_controller_kafkacontroller_{name}");
        let help = format!("{help}; 0 unless this is the active controller.");
        out.gauge(&name, &help)?.sample(&[], if control.is_active_controller { value } else { 0 })?;
    }
    let name = "kafka_controller_kafkacontroller_brokerregistrationstate";
    let mut family = out.gauge(name, "10: fenced, 20: in controlled shutdown, 30: active.")?;
    for (id, state, _) in registrations {
        family.sample(&[("broker", &id.to_string())], *state as u64)?;
    }
    let name = "kafka_controller_kafkacontroller_timesincelastheartbeatreceivedms";
    let mut family = out.gauge(name, "Milliseconds since a broker's last heartbeat or this controller's election.")?;
    for (id, silence) in registrations.iter().filter_map(|(id, _, silence)| Some((id, (*silence)?))) {
        family.sample(&[("broker", &id.to_string())], silence.as_millis())?;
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
    quorum(&control, out)?;
    healing(page, &control, out)?;
    let dirty = page.snapshots().map(|(_, reactor)| reactor.shard.cleaner.max_dirty_ratio).fold(0.0, f64::max);
    let name = "kafka_log_logcleanermanager_max_dirty_percent";
    out.gauge(name, "Highest dirty ratio of any compacted partition, in percent.")?.sample_f64(&[], dirty * 100.0)?;
    let uncleanable = page.snapshots().map(|(_, reactor)| reactor.shard.cleaner.uncleanable_partitions).sum();
    let name = "kafka_log_logcleanermanager_uncleanable_partitions_count";
    out.gauge(name, "Partitions that cannot be compacted.")?.sample(&[], uncleanable)?;
    let bytes = page.snapshots().map(|(_, reactor)| reactor.shard.cleaner.uncleanable_bytes).sum();
    out.gauge("kafka_log_logcleanermanager_uncleanable_bytes", "Dirty bytes of partitions that cannot be compacted.")?
        .sample(&[], bytes)?;
    out.gauge("corelog_metadata_offset", "Last applied offset of the metadata log.")?.sample(&[], node.metadata_offset)
}

fn healing(page: &Page, control: &ControlStats, out: &mut Families<'_>) -> Result<(), Error> {
    let help = "Demoted brokers; 0 unless this is the active controller.";
    out.gauge("corelog_demoted_brokers", help)?
        .sample(&[], if control.is_active_controller { control.demoted_brokers } else { 0 })?;

    let mut family =
        out.gauge("corelog_broker_demoted", "1 for each demoted broker. Only the active controller reports it.")?;
    if control.is_active_controller {
        for (id, reason) in page.snapshots().flat_map(|(_, reactor)| &reactor.shard.demotions) {
            family.sample(&[("broker", &id.to_string()), ("reason", reason)], 1)?;
        }
    }

    let mut family =
        out.gauge("corelog_unrepaired_offsets", "Corrupt offsets of this node for which it has found no intact copy.")?;
    for (topic, index, offsets) in page.snapshots().flat_map(|(_, reactor)| &reactor.shard.unrepaired) {
        let range = format!("{}-{}", offsets.start, offsets.end - 1);
        family.sample(
            &[("topic", topic), ("partition", &index.to_string()), ("offsets", &range)],
            offsets.end.abs_diff(offsets.start),
        )?;
    }

    out.gauge(
        "corelog_node_latency_seconds",
        "The latency by which the controller compares this node with its peers.",
    )?
    .sample_f64(&[], control.disk_latency_us as f64 / 1e6)?;
    out.counter("corelog_balancer_moves", "Reassignments that the balancer has started in this node's current term.")?
        .sample(&[], control.balancer_moves)
}

fn quorum(control: &ControlStats, out: &mut Families<'_>) -> Result<(), Error> {
    out.gauge("kafka_server_raftmetrics_current_leader", "Node id of the active controller, or -1.")?
        .sample_i64(&[], control.controller_id.map_or(-1, i64::from))?;
    out.gauge("corelog_isolated", "1 while this node receives no metadata and may have been replaced as a leader.")?
        .sample(&[], control.is_isolated.into())?;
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
        ("log_end_epoch", "Term of the last entry of the metadata log.", control.last_term),
    ] {
        out.gauge(&format!("kafka_server_raftmetrics_{name}"), help)?.sample(&[], value)?;
    }
    out.gauge("kafka_server_raftmetrics_current_vote", "Node id that this node voted for in this term, or -1.")?
        .sample_i64(&[], control.vote.map_or(-1, i64::from))?;
    if control.is_active_controller {
        out.gauge("kafka_server_raftmetrics_number_of_observers", "Members of the metadata quorum that do not vote.")?
            .sample(&[], control.observers)?;
        out.gauge("kafka_server_raftmetrics_uncommitted_voter_change", "1 while a membership change is uncommitted.")?
            .sample(&[], control.is_changing_membership.into())?;
    }
    let commit = control.commit_latency;
    let election = control.election_latency;
    let millis = |us: Option<f64>| us.map_or(f64::NAN, |us| us / 1e3);
    for (name, help, value) in [
        ("append_records_rate", "Metadata records committed per second as the leader.", control.appended_records.rate),
        ("fetch_records_rate", "Metadata records committed per second as a follower.", control.fetched_records.rate),
        ("commit_latency_avg", "Mean milliseconds from append to commit on the leader.", millis(commit.mean)),
        ("commit_latency_max_total", "Maximum milliseconds from append to commit on the leader.", millis(commit.max)),
        ("election_latency_avg", "Mean milliseconds from candidacy to a known leader.", millis(election.mean)),
        ("election_latency_max_total", "Maximum milliseconds from candidacy to a known leader.", millis(election.max)),
    ] {
        out.gauge(&format!("kafka_server_raftmetrics_{name}"), help)?.sample_f64(&[], value)?;
    }
    let name = "kafka_controller_kafkacontroller_newactivecontrollerscount";
    out.gauge(name, "Controller elections that this node has seen.")?.sample(&[], control.new_controllers)
}
