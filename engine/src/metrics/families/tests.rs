use std::collections::BTreeSet;

use corelog_base::metrics::{
    CommittedStats, ControlStats, GroupSnapshot, NodeStats, PartitionCounts, PartitionStats, QUOTA_STATS_MAX,
    QuotaKind, QuotaStats, ReplicationStats, ShareProgress, ShareRequestCounts, TopicStats, WindowStats,
};
use corelog_base::types::Offset;
use corelog_wire::ids::TopicId;

use super::super::aggregator::Aggregator;
use super::super::collector::{Phase, ReactorSnapshot};
use super::encode;

fn topic(name: &str, records_in: u64) -> TopicStats {
    let counts = PartitionCounts { records_in, ..PartitionCounts::default() };
    TopicStats { id: TopicId([7; 16]), name: name.to_owned(), partitions: 1, counts }
}

fn partition(topic: usize, index: i32, high_watermark: i64) -> PartitionStats {
    PartitionStats {
        topic,
        index,
        bytes: 100,
        segments: 1,
        log_start_offset: Offset(0),
        log_end_offset: Offset(high_watermark),
        high_watermark: Offset(high_watermark),
        last_stable_offset: Offset(high_watermark - 2),
        open_transactions: 1,
        is_leader: true,
        is_in_sync: true,
        is_preferred: true,
        replicas: 4,
        replication_factor: 3,
        in_sync_replicas: 3,
        min_isr: 3,
    }
}

fn committed(topic: &str, partition: i32, offset: i64, lag_ms: Option<i64>) -> CommittedStats {
    CommittedStats { topic: topic.to_owned(), partition, offset: Offset(offset), lag_ms }
}

/// Two shards with partitions of one topic. Shard 0 also has a group and counts from a deleted topic.
fn snapshots() -> [ReactorSnapshot; 2] {
    let mut snapshots = [ReactorSnapshot::default(), ReactorSnapshot::default()];
    snapshots[0].cpu_us = 1_500_000;
    snapshots[0].shard.node = Some(NodeStats { node_id: 4, topics: 1, partitions: 3, metadata_offset: 9 });
    snapshots[0].shard.total.records_in = 15;
    for (reactor, records_in) in snapshots.iter_mut().zip([5, 7]) {
        reactor.shard.total.records_in += records_in;
        reactor.shard.topics.push(topic("a\"b", records_in));
    }
    snapshots[0].shard.partitions = vec![partition(0, 0, 5)];
    snapshots[0].shard.partition_count = 2;
    snapshots[1].shard.partitions = vec![partition(0, 1, 7)];
    snapshots[1].shard.partition_count = 1;
    let committed =
        vec![committed("a\"b", 1, 3, Some(2_500)), committed("a\"b", 0, 9, Some(0)), committed("gone", 0, 1, None)];
    snapshots[0].shard.groups.push(GroupSnapshot {
        group: "g".to_owned(),
        group_type: "consumer",
        state: "Stable",
        epoch: 3,
        members: 2,
        committed,
    });
    snapshots[0].shard.group_count = 3;
    snapshots
}

fn page(aggregator: &mut Aggregator) -> String {
    encode(aggregator.page(Phase::Serving, 1))
}

#[test]
fn broker_metrics_are_summed_over_shards() {
    let mut aggregator = Aggregator::new(3);
    aggregator.begin_scrape();
    for (reactor, snapshot) in snapshots().into_iter().enumerate() {
        aggregator.record(reactor, snapshot);
    }
    let mut control = ReactorSnapshot::default();
    control.shard.control = Some(ControlStats { is_active_controller: true, ..ControlStats::default() });
    aggregator.record(2, control);
    assert!(aggregator.is_complete());
    let page = page(&mut aggregator);
    for line in [
        "kafka_server_brokertopicmetrics_messagesin_total 27",
        "kafka_server_brokertopicmetrics_messagesin_total{topic=\"a\\\"b\"} 12",
        "corelog_topic_leaders{topic=\"a\\\"b\"} 2",
        "kafka_topic_partition_leader{topic=\"a\\\"b\",partition=\"1\"} 4",
        "kafka_topic_partition_under_replicated_partition{topic=\"a\\\"b\",partition=\"1\"} 1",
        "kafka_cluster_partition_underreplicated{topic=\"a\\\"b\",partition=\"1\"} 0",
        "kafka_cluster_partition_atminisr{topic=\"a\\\"b\",partition=\"1\"} 1",
        "kafka_consumergroup_current_offset_sum{consumergroup=\"g\",topic=\"a\\\"b\"} 12",
        "kafka_server_replicamanager_partitioncount 3",
        "kafka_controller_kafkacontroller_activecontrollercount 1",
        "kafka_controller_kafkacontroller_globalpartitioncount 3",
        "kafka_log_log_logendoffset{topic=\"a\\\"b\",partition=\"1\"} 7",
        "kafka_cluster_partition_laststableoffsetlag{topic=\"a\\\"b\",partition=\"1\"} 2",
        "corelog_partition_open_transactions{topic=\"a\\\"b\",partition=\"1\"} 1",
        "kafka_consumergroup_members{consumergroup=\"g\"} 2",
        "kafka_consumergroup_lag{consumergroup=\"g\",topic=\"a\\\"b\",partition=\"1\"} 4",
        "kafka_consumergroup_lag{consumergroup=\"g\",topic=\"a\\\"b\",partition=\"0\"} 0",
        "corelog_group_lag_seconds{consumergroup=\"g\",topic=\"a\\\"b\",partition=\"0\"} 0.0",
        "corelog_group_lag_max_seconds{consumergroup=\"g\",topic=\"a\\\"b\"} 2.5",
        "corelog_partitions_omitted 1",
        "corelog_groups_omitted 2",
        "corelog_group_state{consumergroup=\"g\",state=\"Stable\"} 1",
        "corelog_shard_cpu_seconds_total{shard=\"0\"} 1.5",
        "corelog_shard_responding{shard=\"1\"} 1",
        "corelog_phase{phase=\"serving\"} 1",
    ] {
        assert!(page.lines().any(|have| have == line), "{line} is not in\n{page}");
    }
    assert!(!page.contains("kafka_consumergroup_lag{consumergroup=\"g\",topic=\"gone\""), "unknown partition");
    assert!(!page.contains("seconds{consumergroup=\"g\",topic=\"gone\""), "an unknown lag is not zero");
    assert!(page.ends_with("# EOF\n"));
}

#[test]
fn cluster_metrics_follow_roles_and_the_control_plane() {
    let mut aggregator = Aggregator::new(3);
    for (index, mut reactor) in snapshots().into_iter().enumerate() {
        let n = index as u64 + 1;
        reactor.shard.replication = ReplicationStats {
            leaders: n,
            under_replicated: 2 * n,
            under_min_isr: 3 * n,
            isr_shrinks: 4 * n,
            isr_expands: 5 * n,
            follower_lag_max: 6 * n,
            bytes_in: 7 * n,
            bytes_out: 8 * n,
            reassignment_bytes_in: 9 * n,
            reassignment_bytes_out: 10 * n,
            failed_isr_updates: 11 * n,
            failed_partitions: 12 * n,
            ..ReplicationStats::default()
        };
        reactor.shard.logs.counts.invalid.crc = n;
        reactor.shard.cleaner.uncleanable_bytes = 2 * n;
        reactor.shard.share_topics.push(("q".to_owned(), ShareRequestCounts { fetches: n, ..Default::default() }));
        let replica = &mut reactor.shard.partitions[0];
        replica.is_leader = false;
        replica.is_in_sync = index == 1;
        aggregator.record(index, reactor);
    }
    assert!(page(&mut aggregator).contains("activecontrollercount 0\n"), "the control plane has not responded");
    let mut control = ReactorSnapshot::default();
    control.shard.control = Some(ControlStats {
        is_active_controller: true,
        controller_id: Some(7),
        offline_partitions: 5,
        active_brokers: 2,
        fenced_brokers: 1,
        commit_latency: WindowStats { mean: Some(1_500.0), ..WindowStats::default() },
        ..ControlStats::default()
    });
    aggregator.record(2, control);
    let page = page(&mut aggregator);
    for line in [
        "kafka_server_replicamanager_leadercount 3",
        "kafka_server_replicamanager_underreplicatedpartitions 6",
        "kafka_server_replicamanager_underminisrpartitioncount 9",
        "kafka_server_replicamanager_isrshrinks_total 12",
        "kafka_server_replicamanager_isrexpands_total 15",
        "kafka_server_replicafetchermanager_maxlag{clientId=\"Replica\"} 12",
        "kafka_server_brokertopicmetrics_replicationbytesin_total 21",
        "kafka_server_brokertopicmetrics_replicationbytesout_total 24",
        "kafka_controller_kafkacontroller_activecontrollercount 1",
        "kafka_controller_kafkacontroller_activebrokercount 2",
        "kafka_controller_kafkacontroller_fencedbrokercount 1",
        "kafka_controller_kafkacontroller_offlinepartitionscount 5",
        "kafka_server_raftmetrics_current_leader 7",
        "kafka_server_raftmetrics_commit_latency_avg 1.5",
        "kafka_server_raftmetrics_election_latency_avg NaN",
        "kafka_server_brokertopicmetrics_reassignmentbytesin_total 27",
        "kafka_server_brokertopicmetrics_reassignmentbytesout_total 30",
        "kafka_server_replicamanager_failedisrupdates_total 33",
        "kafka_server_replicafetchermanager_failedpartitionscount{clientId=\"Replica\"} 36",
        "kafka_server_brokertopicmetrics_invalidmessagecrcrecords_total 3",
        "kafka_server_brokertopicmetrics_totalsharefetchrequests_total{topic=\"q\"} 3",
        "kafka_log_logcleanermanager_uncleanable_bytes 6",
        "kafka_log_log_logendoffset{topic=\"a\\\"b\",partition=\"0\"} 5",
    ] {
        assert!(page.lines().any(|have| have == line), "{line} is not in\n{page}");
    }
    assert!(!page.contains("kafka_topic_partition_current_offset{"), "only leaders report it");
    let lags: Vec<_> = page.lines().filter(|line| line.starts_with("kafka_consumergroup_lag{")).collect();
    assert!(matches!(lags[..], [lag] if lag.ends_with("partition=\"1\"} 4")), "only in-sync replicas: {lags:?}");
}

#[test]
fn every_group_has_its_total_lag_and_active_ones_have_details() {
    let mut snapshots = snapshots();
    let active = snapshots[0].shard.groups.pop().unwrap();
    for number in 0..9_000 {
        snapshots[0].shard.groups.push(GroupSnapshot { group: format!("old-{number}"), members: 0, ..active.clone() });
    }
    snapshots[0].shard.groups.push(active);
    snapshots[0].shard.group_count = 9_001;

    let mut aggregator = Aggregator::new(2);
    let [first, second] = snapshots;
    aggregator.record(0, first);
    aggregator.record(1, second);
    let page = page(&mut aggregator);
    assert_eq!(page.lines().filter(|line| line.starts_with("kafka_consumergroup_lag_sum{")).count(), 9_001);
    assert!(page.contains("kafka_consumergroup_lag{consumergroup=\"g\""));
    assert!(!page.contains("kafka_consumergroup_lag{consumergroup=\"old-8999\""));
    assert!(page.contains("corelog_groups_omitted 668\n"));
}

#[test]
fn lag_needs_neither_a_short_group_id_nor_a_loaded_share_partition() {
    let [mut first, second] = snapshots();
    let long = "g".repeat(300);
    first.shard.groups[0].group.clone_from(&long);
    for (partition, finished) in [(0, 3), (1, 4)] {
        first.shard.other_high_watermarks.push(("jobs".to_owned(), partition, Offset(10)));
        let group = "workers".to_owned();
        let topic = "jobs".to_owned();
        first.shard.share_progress.push(ShareProgress {
            group,
            topic,
            partition,
            finished: Offset(finished),
            lag_ms: Some(1_500 / finished),
        });
    }

    let mut aggregator = Aggregator::new(2);
    aggregator.record(0, first);
    aggregator.record(1, second);
    let page = page(&mut aggregator);
    assert!(page.contains(&format!("kafka_consumergroup_lag_sum{{consumergroup=\"{long}\"")));
    assert!(!page.contains(&format!("kafka_consumergroup_lag{{consumergroup=\"{long}\"")));
    assert!(page.contains("corelog_share_lag_sum{group=\"workers\",topic=\"jobs\"} 13\n"));
    assert!(page.contains("corelog_share_lag_max_seconds{group=\"workers\",topic=\"jobs\"} 0.5\n"));
}

#[test]
fn quota_series_are_merged_escaped_and_bounded() {
    let mut aggregator = Aggregator::new(2);
    for (shard, mut snapshot) in snapshots().into_iter().enumerate() {
        let stats = |client_id, rate, throttle_ms| QuotaStats { user: "u".to_owned(), client_id, rate, throttle_ms };
        let quotas = &mut snapshot.shard.quotas[QuotaKind::Fetch as usize];
        quotas.extend((1..QUOTA_STATS_MAX).map(|number| stats(format!("{shard}-{number}"), 100.0, 0.0)));
        quotas.push(stats("a\"\n\\".to_owned(), 7.0, 30.0 * shard as f64));
        aggregator.record(shard, snapshot);
    }

    let page = page(&mut aggregator);
    assert_eq!(page.matches("kafka_server_fetch_byte_rate{").count(), QUOTA_STATS_MAX);
    for line in [
        r#"kafka_server_fetch_byte_rate{user="u",client_id="a\"\\u000a\\"} 7.0"#,
        r#"kafka_server_fetch_throttle_time{user="u",client_id="a\"\\u000a\\"} 30.0"#,
        "corelog_quotas_omitted 499",
    ] {
        assert!(page.lines().any(|have| have == line), "{line}");
    }
}

#[test]
fn lag_saturates_for_extreme_offsets() {
    for (offset, lag) in [(i64::MIN, i64::MAX), (-1, 8), (i64::MAX, 0)] {
        let mut aggregator = Aggregator::new(2);
        let [mut first, second] = snapshots();
        first.shard.groups[0].committed = vec![committed("a\"b", 1, offset, None)];
        aggregator.record(0, first);
        aggregator.record(1, second);
        let line = format!("kafka_consumergroup_lag{{consumergroup=\"g\",topic=\"a\\\"b\",partition=\"1\"}} {lag}");
        assert!(page(&mut aggregator).lines().any(|have| have == line), "{line}");
    }
}

#[test]
fn unresponsive_shard_keeps_last_snapshot() {
    let mut aggregator = Aggregator::new(2);
    let [first, second] = snapshots();
    aggregator.record(0, first);
    aggregator.record(1, second);
    aggregator.begin_scrape();
    aggregator.record(0, snapshots()[0].clone());
    assert!(!aggregator.is_complete());
    aggregator.finish_scrape();
    assert_eq!(aggregator.unresponsive().collect::<Vec<_>>(), [1]);
    let page = page(&mut aggregator);
    assert!(page.contains("corelog_shard_responding{shard=\"1\"} 0\n"));
    assert!(page.contains("kafka_server_brokertopicmetrics_messagesin_total 27\n"), "counters are monotonic");
}

/// Required by both exposition formats.
#[test]
fn families_are_contiguous_and_samples_unique() {
    let mut aggregator = Aggregator::new(2);
    snapshots().into_iter().enumerate().for_each(|(reactor, snapshot)| aggregator.record(reactor, snapshot));
    let page = page(&mut aggregator);
    let mut families = BTreeSet::new();
    let mut samples = BTreeSet::new();
    let mut family = "";
    for line in page.lines().filter(|line| *line != "# EOF") {
        if let Some(help) = line.strip_prefix("# HELP ") {
            let (name, help) = help.split_once(' ').unwrap();
            assert!(families.insert(name), "duplicate family {name}");
            assert!(help.ends_with('.'), "{name}: {help}");
            family = name;
        } else if let Some(kind) = line.strip_prefix("# TYPE ") {
            let (name, kind) = kind.split_once(' ').unwrap();
            assert_eq!(name, family);
            assert!(matches!(kind, "counter" | "gauge" | "histogram"), "format 0.0.4 has no type {kind}");
        } else {
            let (sample, value) = line.rsplit_once(' ').unwrap();
            assert!(samples.insert(sample), "duplicate sample {sample}");
            let name = sample.split('{').next().unwrap();
            let suffix = name.strip_prefix(family).unwrap_or_else(|| panic!("{name} is outside family {family}"));
            assert!(matches!(suffix, "" | "_total" | "_bucket" | "_sum" | "_count"), "{name}");
            assert!(value.parse::<f64>().is_ok(), "{line}");
        }
    }
    assert!(families.len() > 50);
}

#[test]
fn process_metrics_are_available_during_recovery() {
    let page = encode(Aggregator::new(3).page(Phase::Recovering, 1));
    assert!(
        page.contains("corelog_phase{phase=\"recovering\"} 1\n") && page.contains("process_resident_memory_bytes ")
    );
    assert!(page.contains("corelog_shard_responding{shard=\"2\"} 0\n"));
}
