//! Broker, topic and partition metrics, named as in kafka_exporter.
//!
//! Each series comes from one node of a cluster: that of a partition from its leader, and all others from the active
//! controller.

use std::fmt::Error;

use corelog_base::metrics::PartitionStats;

use super::Families;
use crate::metrics::aggregator::Page;

/// Name after `kafka_topic_partition_`, help text, the value on a leader, and the value without one, given the replica count.
type PartitionFamily = (&'static str, &'static str, fn(&PartitionStats) -> i64, fn(u64) -> Option<i64>);

const PARTITIONS: [PartitionFamily; 6] = [
    ("oldest_offset", "Earliest readable offset.", |it| it.log_start_offset.0, |_| None),
    ("current_offset", "High watermark.", |it| it.high_watermark.0, |_| None),
    ("replicas", "Number of replicas.", |it| it.replicas as i64, |replicas| Some(replicas as i64)),
    ("in_sync_replica", "Number of in-sync replicas.", |it| it.in_sync_replicas as i64, |_| Some(0)),
    ("leader_is_preferred", "1 if the preferred replica leads.", |it| it.is_preferred.into(), |_| Some(0)),
    (
        "under_replicated_partition",
        "1 if a replica is not in sync.",
        |it| (it.in_sync_replicas < it.replicas).into(),
        |_| Some(1),
    ),
];

pub(super) fn encode(page: &Page, out: &mut Families<'_>) -> Result<(), Error> {
    let leaders = || page.replicas().filter(|(_, partition)| partition.is_leader);
    for (name, help, value, offline_value) in PARTITIONS {
        let name = format!("kafka_topic_partition_{name}");
        let mut family = out.gauge(&name, help)?;
        for (topic, partition) in leaders() {
            family.sample_partition(topic, partition.index, value(partition))?;
        }
        let Some(cluster) = page.cluster() else { continue };
        for &(topic, index, replicas) in &cluster.offline {
            if let Some(value) = offline_value(replicas) {
                family.sample_partition(&cluster.topics[topic].0, index, value)?;
            }
        }
    }
    if let Some(node) = page.snapshots().find_map(|(_, reactor)| reactor.shard.node) {
        let mut family = out.gauge("kafka_topic_partition_leader", "Node id of the leader.")?;
        for (topic, partition) in leaders() {
            family.sample_partition(topic, partition.index, node.node_id.into())?;
        }
    }
    let Some(cluster) = page.cluster() else { return Ok(()) };
    out.gauge("kafka_brokers", "Registered brokers that are not fenced.")?.sample(&[], cluster.brokers.len() as u64)?;
    let mut family = out.gauge("kafka_broker_info", "Advertised address of a broker's first listener. Always 1.")?;
    for (id, address) in &cluster.brokers {
        family.sample(&[("address", address), ("id", &id.to_string())], 1)?;
    }
    let mut family = out.gauge("kafka_topic_partitions", "Partitions of a topic.")?;
    for (topic, partitions) in &cluster.topics {
        family.sample(&[("topic", topic)], *partitions)?;
    }
    Ok(())
}
