//! Consumer group metrics, named as in kafka_exporter.
//!
//! Lag joins the coordinator shard's committed offsets with the owning shard's high watermarks. It is reported only for
//! partitions with an in-sync replica on this node, within the cardinality limit.

use std::collections::HashMap;
use std::fmt::Error;

use super::Families;
use crate::metrics::aggregator::Page;

pub(super) fn encode(page: &Page, out: &mut Families<'_>) -> Result<(), Error> {
    let groups = || page.snapshots().flat_map(|(_, reactor)| &reactor.shard.groups);
    let omitted =
        page.snapshots().map(|(_, reactor)| reactor.shard.group_count - reactor.shard.groups.len() as u64).sum();
    out.gauge("corelog_groups_omitted", "Groups omitted from per-group metrics by the cardinality limit.")?
        .sample(&[], omitted)?;
    if groups().next().is_none() {
        return Ok(());
    }
    let mut family = out.gauge("kafka_consumergroup_members", "Members of a consumer group.")?;
    for group in groups() {
        family.sample(&[("consumergroup", &group.group)], group.members)?;
    }
    let mut family = out.gauge("corelog_group_state", "1 for the group's current state.")?;
    for group in groups() {
        family.sample(&[("consumergroup", &group.group), ("state", group.state)], 1)?;
    }
    let mut family = out.gauge("corelog_group_epoch", "Group epoch or generation; it rises with each rebalance.")?;
    for group in groups() {
        family.sample_i64(&[("consumergroup", &group.group), ("type", group.group_type)], group.epoch.into())?;
    }
    let mut family = out.gauge("kafka_consumergroup_current_offset", "Committed offset.")?;
    for group in groups() {
        for (topic, partition, offset) in &group.committed {
            let partition = partition.to_string();
            let labels = [("consumergroup", &*group.group), ("topic", topic), ("partition", &partition)];
            family.sample_i64(&labels, offset.0)?;
        }
    }
    let mut ends: HashMap<(&str, i32), i64> = HashMap::new();
    for (_, reactor) in page.snapshots() {
        let end = |partition: &corelog_shard::metrics::PartitionStats| {
            ((&*reactor.shard.topics[partition.topic].name, partition.index), partition.high_watermark.0)
        };
        ends.extend(reactor.shard.partitions.iter().filter(|partition| partition.is_in_sync).map(end));
    }
    let mut family = out.gauge("kafka_consumergroup_lag", "High watermark minus committed offset.")?;
    for group in groups() {
        for (topic, partition, offset) in &group.committed {
            let Some(end) = ends.get(&(topic, *partition)) else { continue };
            let partition = partition.to_string();
            let labels = [("consumergroup", &*group.group), ("topic", topic), ("partition", &partition)];
            // Clients can commit arbitrary offsets.
            family.sample_i64(&labels, end.saturating_sub(offset.0).max(0))?;
        }
    }
    Ok(())
}
