//! Share group metrics (KIP-932), reported by the leaders of the partitions, and the total lag by the share coordinators.

use std::collections::BTreeMap;
use std::fmt::Error;

use corelog_base::metrics::{ShareCounts, SharePartitionStats};

use super::Families;
use crate::metrics::aggregator::Page;

type Gauge = (&'static str, &'static str, fn(&SharePartitionStats) -> i64);

const GAUGES: [Gauge; 5] = [
    ("corelog_share_start_offset", "Offset below which a share group has finished all records.", |it| {
        it.start_offset.0
    }),
    ("corelog_share_acquired_records", "Records that are locked by members of a share group.", |it| it.acquired),
    ("corelog_share_blocked_records", "Records that wait for an earlier one with the same key.", |it| it.blocked),
    ("corelog_share_deferred_keys", "Keys whose backlog was set aside for other keys.", |it| it.deferred_keys),
    ("corelog_share_lag", "Records below the high watermark that a share group has not finished.", |it| it.lag),
];

pub(super) fn encode(page: &Page, out: &mut Families<'_>) -> Result<(), Error> {
    let shards = || page.snapshots().map(|(_, reactor)| &reactor.shard);
    out.gauge("corelog_share_sessions", "Open share sessions.")?
        .sample(&[], shards().map(|it| it.share_sessions).sum())?;
    let sum = |count: fn(&ShareCounts) -> u64| shards().map(|shard| count(&shard.share)).sum();
    let mut family = out.counter("corelog_share_records", "Records processed by share groups, by event.")?;
    for (event, count) in [
        ("acquired", sum(|it| it.acquired)),
        ("accepted", sum(|it| it.accepted)),
        ("released", sum(|it| it.released)),
        ("rejected", sum(|it| it.rejected)),
        ("renewed", sum(|it| it.renewed)),
        ("dead_lettered", sum(|it| it.dead_letters)),
    ] {
        family.sample(&[("event", event)], count)?;
    }

    encode_total_lag(page, out)?;

    let partitions = || shards().flat_map(|shard| &shard.share_partitions);
    if partitions().next().is_none() {
        return Ok(());
    }
    for (name, help, value) in GAUGES {
        let mut family = out.gauge(name, help)?;
        for it in partitions() {
            let partition = it.partition.to_string();
            family.sample_i64(&[("group", &it.group), ("topic", &it.topic), ("partition", &partition)], value(it))?;
        }
    }
    Ok(())
}

/// A leader forgets a group that has stopped fetching, which is when an alert or an autoscaler needs its lag.
fn encode_total_lag(page: &Page, out: &mut Families<'_>) -> Result<(), Error> {
    let mut progress = page.snapshots().flat_map(|(_, reactor)| &reactor.shard.share_progress).peekable();
    if progress.peek().is_none() {
        return Ok(());
    }

    let ends = page.high_watermarks();
    let mut sums = BTreeMap::<_, i64>::new();
    let mut time_lags = BTreeMap::<_, i64>::new();
    for it in progress {
        if let Some(lag_ms) = it.lag_ms {
            let max = time_lags.entry((&*it.group, &*it.topic)).or_default();
            *max = lag_ms.max(*max);
        }

        let Some(end) = ends.get(&(&*it.topic, it.partition)) else { continue };
        let sum = sums.entry((&*it.group, &*it.topic)).or_default();
        *sum = sum.saturating_add(end.saturating_sub(it.finished.0).max(0));
    }

    let help = "Age of the oldest unfinished record of a share group in the partitions that this node coordinates.";
    let mut family = out.gauge("corelog_share_lag_max_seconds", help)?;
    for ((group, topic), lag_ms) in time_lags {
        family.sample_f64(&[("group", group), ("topic", topic)], lag_ms as f64 / 1e3)?;
    }

    let mut family =
        out.gauge("corelog_share_lag_sum", "Lag of a share group in the partitions that this node coordinates.")?;
    sums.into_iter().try_for_each(|((group, topic), sum)| family.sample_i64(&[("group", group), ("topic", topic)], sum))
}
