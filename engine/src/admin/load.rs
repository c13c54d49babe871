//! Samples the node's load for the charts of the web console.
//!
//! The shards return the samples in DescribeCluster responses. A console therefore reads those of all brokers over the
//! Kafka protocol, with its visitor's credentials.

use std::collections::VecDeque;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Instant;

use corelog_base::metrics::{Histogram, LoadSource};
use corelog_http::{SAMPLE_INTERVAL, SAMPLES_MAX};
use corelog_wire::api::describe_cluster::{LoadSample, ShardLoad};
use corelog_wire::api_key::ApiKey;
use tokio::sync::Mutex;

use crate::metrics::{ReactorSnapshot, Scope, Scraper};

/// The load of the last hour.
#[derive(Debug, Default)]
pub(crate) struct LoadHistory(RwLock<Samples>);

#[derive(Debug, Default)]
struct Samples {
    /// With the end of their intervals, oldest first.
    node: VecDeque<(Instant, LoadSample)>,
    /// Of the latest sample.
    shards: Vec<ShardLoad>,
}

impl LoadHistory {
    fn record(&self, now: Instant, (sample, shards): (LoadSample, Vec<ShardLoad>)) {
        let mut samples = self.0.write().unwrap_or_else(PoisonError::into_inner);
        if samples.node.len() == SAMPLES_MAX {
            samples.node.pop_front();
        }
        samples.node.push_back((now, sample));
        samples.shards = shards;
    }

    fn recent_at(&self, now: Instant, window_ms: i32) -> (Vec<LoadSample>, Vec<ShardLoad>) {
        // A shard must not wait for the admin thread. The lock is taken for an instant in each interval.
        let Ok(samples) = self.0.try_read() else { return Default::default() };

        let mut recent = Vec::new();
        for (at, sample) in &samples.node {
            let age_ms = now.saturating_duration_since(*at).as_millis().try_into().unwrap_or(i32::MAX);
            if age_ms <= window_ms {
                recent.push(LoadSample { age_ms, ..*sample });
            }
        }
        (recent, samples.shards.clone())
    }
}

impl LoadSource for LoadHistory {
    fn recent(&self, window_ms: i32) -> (Vec<LoadSample>, Vec<ShardLoad>) {
        self.recent_at(Instant::now(), window_ms)
    }
}

/// The metrics of one shard that the samples need.
#[derive(Clone, Default)]
struct Counters {
    /// False if the shard missed the scrape, so that the values are older.
    is_current: bool,
    cpu_us: u64,
    requests: u64,
    records: u64,
    bytes_in: u64,
    bytes_out: u64,
    produce_latency: Histogram,
    replicas: u64,
    connections: u64,
}

impl Counters {
    fn new(reactor: &ReactorSnapshot, is_current: bool) -> Self {
        let shard = &reactor.shard;
        Self {
            is_current,
            cpu_us: reactor.cpu_us,
            requests: shard.requests.iter().map(|(_, api)| api.latency.count()).sum(),
            records: shard.total.records_in,
            bytes_in: shard.total.bytes_in,
            bytes_out: shard.total.bytes_out,
            produce_latency: shard.requests.get(ApiKey::Produce).latency.clone(),
            replicas: shard.partition_count,
            connections: reactor.connections,
        }
    }
}

pub(super) async fn sample_loop(history: Arc<LoadHistory>, scraper: Arc<Mutex<Scraper>>) {
    let mut previous: Option<(Instant, Vec<Counters>)> = None;
    loop {
        tokio::time::sleep(SAMPLE_INTERVAL).await;
        let scraper = super::scrape(&scraper, Scope::Local).await;
        let shards = scraper.snapshots().filter(|(reactor, _)| reactor.shard.control.is_none());
        let now = Instant::now();
        let current: Vec<_> = shards.map(|(it, is_current)| Counters::new(it, is_current)).collect();

        if let Some((then, before)) = previous.filter(|(_, before)| before.len() == current.len()) {
            history.record(now, sample(&before, &current, (now - then).as_secs_f64()));
        }
        previous = Some((now, current));
    }
}

fn sample(before: &[Counters], after: &[Counters], seconds: f64) -> (LoadSample, Vec<ShardLoad>) {
    let rate = |before: u64, after: u64| after.saturating_sub(before) as f64 / seconds;
    let mut node = LoadSample::default();
    let mut shards = Vec::new();
    let mut latency = Histogram::default();
    for (before, after) in before.iter().zip(after) {
        let shard = ShardLoad {
            is_responsive: after.is_current,
            cpu: (rate(before.cpu_us, after.cpu_us) / 1e6).min(1.0),
            requests: rate(before.requests, after.requests),
            replicas: after.replicas.cast_signed(),
            connections: after.connections.cast_signed(),
        };
        shards.push(shard);

        node.produced_bytes += rate(before.bytes_in, after.bytes_in);
        node.consumed_bytes += rate(before.bytes_out, after.bytes_out);
        node.records += rate(before.records, after.records);
        node.requests += shard.requests;
        latency.add(&after.produce_latency.since(&before.produce_latency));
        if shard.is_responsive {
            node.shard_count += 1;
            node.cpu_total += shard.cpu;
            node.cpu_max = node.cpu_max.max(shard.cpu);
        }
    }

    node.produce_median_us = latency.quantile_us(0.5).map_or(-1, u64::cast_signed);
    node.produce_p99_us = latency.quantile_us(0.99).map_or(-1, u64::cast_signed);
    (node, shards)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_rates_over_the_interval() {
        let mut before = Counters::new(&ReactorSnapshot { cpu_us: 7_000_000, ..Default::default() }, true);
        before.produce_latency.record(1_000_000);
        let mut after =
            Counters { cpu_us: 8_000_000, requests: 40, records: 400, bytes_in: 4_000, bytes_out: 8, ..before.clone() };
        after.produce_latency.record(2);
        let stalled = Counters::default();

        let (node, shards) = sample(&[before.clone(), before, stalled.clone()], &[after.clone(), after, stalled], 4.0);
        assert_eq!(
            [node.produced_bytes, node.consumed_bytes, node.records, node.requests],
            [2_000.0, 4.0, 200.0, 20.0]
        );
        assert_eq!([node.produce_median_us, node.produce_p99_us], [2, 2]);
        assert_eq!((node.shard_count, node.cpu_total, node.cpu_max), (2, 0.5, 0.25));
        assert_eq!(Vec::from_iter(shards.iter().map(|shard| shard.is_responsive)), [true, true, false]);
    }

    #[test]
    fn history_is_bounded_and_never_blocks_a_reader() {
        let history = LoadHistory::default();
        let mut now = Instant::now();
        for _ in 0..2 * SAMPLES_MAX {
            history.record(now, Default::default());
            now += SAMPLE_INTERVAL;
        }
        assert_eq!(history.recent_at(now, i32::MAX).0.len(), SAMPLES_MAX);
        assert_eq!(Vec::from_iter(history.recent_at(now, 12_000).0.iter().map(|it| it.age_ms)), [10_000, 5_000]);

        let _writer = history.0.write().unwrap();
        assert!(history.recent_at(now, i32::MAX).0.is_empty());
    }
}
