use corelog_shard::types::Offset;
use std::collections::BTreeSet;

use corelog_shard::metrics::{GroupFigures, NodeFigures, PartitionCounts, PartitionFigures, TopicFigures};
use corelog_wire::ids::TopicId;

use super::super::aggregator::Report;
use super::super::collector::{HostFigures, Phase};
use super::encode;

fn topic(name: &str, records_in: u64) -> TopicFigures {
    let counts = PartitionCounts { records_in, ..PartitionCounts::default() };
    TopicFigures { id: TopicId([7; 16]), name: name.to_owned(), partitions: 1, counts }
}

fn partition(topic: usize, index: i32, high_watermark: i64) -> PartitionFigures {
    PartitionFigures {
        topic,
        index,
        bytes: 100,
        segments: 1,
        log_start_offset: Offset(0),
        log_end_offset: Offset(high_watermark),
        high_watermark: Offset(high_watermark),
    }
}

/// Two shards with partitions of one topic. Shard 0 also has a group and counts from a deleted topic.
fn hosts() -> [HostFigures; 2] {
    let mut hosts = [HostFigures::default(), HostFigures::default()];
    hosts[0].cpu_us = 1_500_000;
    hosts[0].shard.node = Some(NodeFigures { topics: 1, partitions: 3, brokers: 1, metadata_offset: 9 });
    hosts[0].shard.total.records_in = 15;
    for (reactor, records_in) in hosts.iter_mut().zip([5, 7]) {
        reactor.shard.total.records_in += records_in;
        reactor.shard.topics.push(topic("a\"b", records_in));
    }
    hosts[0].shard.partitions = vec![partition(0, 0, 5)];
    hosts[0].shard.partition_count = 2;
    hosts[1].shard.partitions = vec![partition(0, 1, 7)];
    hosts[1].shard.partition_count = 1;
    let committed =
        vec![("a\"b".to_owned(), 1, Offset(3)), ("a\"b".to_owned(), 0, Offset(9)), ("gone".to_owned(), 0, Offset(1))];
    hosts[0].shard.groups.push(GroupFigures { group: "g".to_owned(), state: "Stable", members: 2, committed });
    hosts[0].shard.group_count = 3;
    hosts
}

fn page(aggregator: &mut Report) -> String {
    encode(aggregator.page(Phase::Serving, 1))
}

#[test]
fn broker_metrics_are_summed_over_shards() {
    let mut aggregator = Report::new(2);
    aggregator.asked();
    for (reactor, figures) in hosts().into_iter().enumerate() {
        aggregator.answered(reactor, figures);
    }
    assert!(aggregator.is_complete());
    let page = page(&mut aggregator);
    for line in [
        "kafka_server_brokertopicmetrics_messagesin_total 27",
        "kafka_server_brokertopicmetrics_messagesin_total{topic=\"a\\\"b\"} 12",
        "kafka_topic_partitions{topic=\"a\\\"b\"} 2",
        "kafka_server_replicamanager_partitioncount 3",
        "kafka_controller_kafkacontroller_activecontrollercount 1",
        "kafka_controller_kafkacontroller_globalpartitioncount 3",
        "kafka_log_log_logendoffset{topic=\"a\\\"b\",partition=\"1\"} 7",
        "kafka_consumergroup_members{consumergroup=\"g\"} 2",
        "kafka_consumergroup_lag{consumergroup=\"g\",topic=\"a\\\"b\",partition=\"1\"} 4",
        "kafka_consumergroup_lag{consumergroup=\"g\",topic=\"a\\\"b\",partition=\"0\"} 0",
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
    assert!(page.ends_with("# EOF\n"));
}

#[test]
fn lag_saturates_for_extreme_offsets() {
    for (offset, lag) in [(i64::MIN, i64::MAX), (-1, 8), (i64::MAX, 0)] {
        let mut aggregator = Report::new(2);
        let [mut first, second] = hosts();
        first.shard.groups[0].committed = vec![("a\"b".to_owned(), 1, Offset(offset))];
        aggregator.answered(0, first);
        aggregator.answered(1, second);
        let line = format!("kafka_consumergroup_lag{{consumergroup=\"g\",topic=\"a\\\"b\",partition=\"1\"}} {lag}");
        assert!(page(&mut aggregator).lines().any(|have| have == line), "{line}");
    }
}

#[test]
fn unresponsive_shard_keeps_last_snapshot() {
    let mut aggregator = Report::new(2);
    let [first, second] = hosts();
    aggregator.answered(0, first);
    aggregator.answered(1, second);
    aggregator.asked();
    aggregator.answered(0, hosts()[0].clone());
    assert!(!aggregator.is_complete());
    aggregator.give_up();
    assert_eq!(aggregator.silent().collect::<Vec<_>>(), [1]);
    let page = page(&mut aggregator);
    assert!(page.contains("corelog_shard_responding{shard=\"1\"} 0\n"));
    assert!(page.contains("kafka_server_brokertopicmetrics_messagesin_total 27\n"), "counters are monotonic");
}

/// Required by both exposition formats.
#[test]
fn families_are_contiguous_and_samples_unique() {
    let mut aggregator = Report::new(2);
    hosts().into_iter().enumerate().for_each(|(reactor, figures)| aggregator.answered(reactor, figures));
    let page = page(&mut aggregator);
    let (mut families, mut samples, mut family) = (BTreeSet::new(), BTreeSet::new(), "");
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
    let page = encode(Report::new(3).page(Phase::Recovering, 1));
    assert!(
        page.contains("corelog_phase{phase=\"recovering\"} 1\n") && page.contains("process_resident_memory_bytes ")
    );
    assert!(page.contains("corelog_shard_responding{shard=\"2\"} 0\n"));
}
