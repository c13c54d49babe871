//! Consumer group metrics, named as in kafka_exporter.
//!
//! A group's coordinator reports it.

use std::fmt::Error;

use corelog_base::metrics::{CommittedStats, GROUP_LABEL_BYTES_MAX, GroupSnapshot};

use super::Families;
use crate::metrics::aggregator::Page;

/// Node-wide limit on the committed offsets that have series of their own. The sums per topic have no limit.
const COMMITTED_MAX: usize = 25_000;

pub(super) fn encode(page: &Page, out: &mut Families<'_>) -> Result<(), Error> {
    let listed = choose_details(page.snapshots().flat_map(|(_, reactor)| &reactor.shard.groups).collect());
    let groups = || listed.iter().map(|(group, _)| group);

    let detailed = listed.iter().filter(|(_, is_detailed)| *is_detailed).count() as u64;
    let omitted = page.snapshots().map(|(_, reactor)| reactor.shard.group_count).sum::<u64>() - detailed;
    out.gauge("corelog_groups_omitted", "Groups omitted from per-partition metrics by the cardinality limit.")?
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
    let name = "kafka_consumergroup_current_offset";
    encode_offsets(out, name, "Committed offset", &listed, |_, _, offset| Some(offset))?;
    let ends = page.high_watermarks();
    // Clients can commit arbitrary offsets.
    let lag = |topic: &str, index, offset| Some(ends.get(&(topic, index))?.saturating_sub(offset).max(0));
    encode_offsets(out, "kafka_consumergroup_lag", "High watermark minus committed offset", &listed, lag)?;
    encode_time_lags(out, &listed)
}

/// Encodes the lag in seconds where it is known, and its maximum per topic.
fn encode_time_lags(out: &mut Families<'_>, groups: &[(&GroupSnapshot, bool)]) -> Result<(), Error> {
    let mut family = out.gauge("corelog_group_lag_seconds", "Age of the next record from the committed offset on.")?;
    for (group, _) in groups.iter().filter(|(_, is_detailed)| *is_detailed) {
        for committed in &group.committed {
            let Some(lag_ms) = committed.lag_ms else { continue };
            let index = committed.partition.to_string();
            let labels = [("consumergroup", &*group.group), ("topic", &committed.topic), ("partition", &index)];
            family.sample_f64(&labels, lag_ms as f64 / 1e3)?;
        }
    }

    let mut family =
        out.gauge("corelog_group_lag_max_seconds", "Greatest lag in seconds among a topic's partitions.")?;
    for (group, _) in groups {
        for of_topic in group.committed.chunk_by(|a, b| a.topic == b.topic) {
            let Some(lag_ms) = of_topic.iter().filter_map(|it| it.lag_ms).max() else { continue };
            family
                .sample_f64(&[("consumergroup", &group.group), ("topic", &of_topic[0].topic)], lag_ms as f64 / 1e3)?;
        }
    }
    Ok(())
}

/// Returns each group with whether all its offsets fit within [`COMMITTED_MAX`]. Those with members come first.
fn choose_details(mut groups: Vec<&GroupSnapshot>) -> Vec<(&GroupSnapshot, bool)> {
    groups.sort_by_key(|group| group.members == 0);

    let mut remaining = COMMITTED_MAX;
    let mut chosen = Vec::new();
    for group in groups {
        let fits = group.committed.len() <= remaining && group.group.len() <= GROUP_LABEL_BYTES_MAX;
        if fits {
            remaining -= group.committed.len();
        }
        chosen.push((group, fits));
    }
    chosen
}

/// Encodes a value that depends on topic, partition and committed offset, and its sum per topic as `NAME_sum`.
fn encode_offsets(
    out: &mut Families<'_>,
    name: &str,
    help: &str,
    groups: &[(&GroupSnapshot, bool)],
    value: impl Fn(&str, i32, i64) -> Option<i64>,
) -> Result<(), Error> {
    let mut sums = Vec::new();
    let mut family = out.gauge(name, &format!("{help}."))?;
    for (group, is_detailed) in groups {
        for of_topic in group.committed.chunk_by(|a, b| a.topic == b.topic) {
            let topic = &*of_topic[0].topic;
            let mut sum = None::<i64>;
            for CommittedStats { partition: index, offset, .. } in of_topic {
                let Some(value) = value(topic, *index, offset.0) else { continue };
                sum = Some(sum.unwrap_or(0).saturating_add(value));
                if *is_detailed {
                    let index = index.to_string();
                    let labels = [("consumergroup", &*group.group), ("topic", topic), ("partition", &index)];
                    family.sample_i64(&labels, value)?;
                }
            }
            sums.extend(sum.map(|sum| ([("consumergroup", &*group.group), ("topic", topic)], sum)));
        }
    }
    let name = format!("{name}_sum");
    let mut family = out.gauge(&name, &format!("{help}, summed over a topic's partitions."))?;
    sums.iter().try_for_each(|(labels, sum)| family.sample_i64(labels, *sum))
}
