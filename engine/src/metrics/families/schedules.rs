//! Metrics of scheduled delivery, reported by the leaders of the schedules' partitions.

use std::fmt::Error;

use corelog_base::metrics::{Histogram, ScheduleStats};

use super::Families;
use crate::metrics::aggregator::Page;

pub(super) fn encode(page: &Page, out: &mut Families<'_>) -> Result<(), Error> {
    let shards = || page.snapshots().map(|(_, reactor)| &reactor.shard.schedules);
    let partitions = || shards().flat_map(|shard| &shard.partitions);
    let sum = |value: fn(&ScheduleStats) -> u64| shards().map(value).sum::<u64>();
    if partitions().next().is_none() && sum(|it| it.scanned_bytes) == 0 {
        return Ok(());
    }

    let mut family = out.counter("corelog_schedule_records", "Records of schedules, by outcome.")?;
    family.sample(&[("event", "delivered")], sum(|it| it.delivered))?;
    family.sample(&[("event", "skipped")], sum(|it| it.skipped))?;
    out.counter("corelog_schedule_scanned_bytes", "Bytes of log that were read to find due records.")?
        .sample(&[], sum(|it| it.scanned_bytes))?;
    out.gauge("corelog_schedule_memory_bytes", "Memory of the pending records that are due next.")?
        .sample(&[], sum(|it| it.memory_bytes))?;

    let mut lateness = Histogram::default();
    for shard in shards() {
        lateness.add(&shard.lateness);
    }
    out.histogram(
        "corelog_schedule_lateness_seconds",
        "Time from a record's due time until its target has committed it.",
    )?
    .sample(&[], &lateness)?;

    if partitions().next().is_none() {
        return Ok(());
    }
    let mut family =
        out.gauge("corelog_schedule_pending_records", "Records of a schedule that are not delivered yet.")?;
    for it in partitions() {
        family.sample(&[("topic", &it.topic), ("partition", &it.partition.to_string())], it.pending)?;
    }
    let mut family = out.gauge("corelog_schedule_overdue_seconds", "Time for which the next record has been due.")?;
    for it in partitions() {
        let seconds = it.overdue_ms as f64 / 1e3;
        family.sample_f64(&[("topic", &it.topic), ("partition", &it.partition.to_string())], seconds)?;
    }
    Ok(())
}
