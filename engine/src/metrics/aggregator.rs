//! Aggregation of per-shard snapshots into node-wide metrics.
//!
//! An unresponsive shard keeps its last snapshot, so counters never decrease. Latency quantiles cover about the last
//! minute and are computed from a bounded history.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use corelog_base::metrics::{ApiStats, Histogram, PartitionCounts, RequestStats};
use corelog_wire::api_key::ApiKey;

use super::collector::{Phase, ReactorSnapshot};
use super::process::ProcessStats;
use crate::stats::{CredentialStats, ServiceStats};

/// Limit on topics with their own time series.
pub(super) const TOPICS_MAX: usize = 2_000;
/// Window of the latency quantiles.
const QUANTILE_WINDOW_US: u64 = 60_000_000;
/// Minimum interval between history entries.
const HISTORY_INTERVAL_US: u64 = 10_000_000;

/// The latest snapshot of each shard, and the request latency history.
#[derive(Debug)]
pub(super) struct Aggregator {
    shards: Vec<ShardEntry>,
    /// Timestamped request statistics of earlier scrapes, oldest first.
    history: VecDeque<(u64, RequestStats)>,
}

#[derive(Clone, Debug, Default)]
struct ShardEntry {
    snapshot: Option<Arc<ReactorSnapshot>>,
    /// Whether the shard responded to the last scrape.
    is_responsive: bool,
    /// Whether a snapshot request is outstanding.
    is_pending: bool,
}

impl Aggregator {
    pub(super) fn new(shards: usize) -> Self {
        Self { shards: vec![ShardEntry::default(); shards], history: VecDeque::new() }
    }

    /// Marks every shard as pending.
    pub(super) fn begin_scrape(&mut self) {
        self.shards.iter_mut().for_each(|shard| shard.is_pending = true);
    }

    /// Stores a shard's snapshot.
    pub(super) fn record(&mut self, shard: usize, mut snapshot: ReactorSnapshot) {
        // A partition deleted mid-scrape is missing from both the live and the removed totals.
        if let Some(before) = &self.shards[shard].snapshot {
            snapshot.shard.total.raise_to(&before.shard.total);
        }
        self.shards[shard] = ShardEntry { snapshot: Some(Arc::new(snapshot)), is_responsive: true, is_pending: false };
    }

    /// Returns `true` if no shard is pending.
    pub(super) fn is_complete(&self) -> bool {
        self.shards.iter().all(|shard| !shard.is_pending)
    }

    /// Marks the pending shards as unresponsive.
    pub(super) fn finish_scrape(&mut self) {
        for shard in self.shards.iter_mut().filter(|shard| shard.is_pending) {
            shard.is_responsive = false;
            shard.is_pending = false;
        }
    }

    /// Returns the latest snapshot of each shard that has one, and whether it is from the last scrape.
    pub(super) fn snapshots(&self) -> impl Iterator<Item = (&ReactorSnapshot, bool)> {
        self.shards.iter().filter_map(|shard| Some((&**shard.snapshot.as_ref()?, shard.is_responsive)))
    }

    /// Returns the shards that missed the last scrape.
    pub(super) fn unresponsive(&self) -> impl Iterator<Item = usize> {
        self.shards.iter().enumerate().filter(|(_, shard)| !shard.is_responsive).map(|(shard, _)| shard)
    }

    /// Builds the contents of a `/metrics` response.
    pub(super) fn page(&mut self, phase: Phase, now_us: u64) -> Page {
        let mut requests = RequestStats::default();
        self.shards.iter().flat_map(|shard| &shard.snapshot).for_each(|shard| requests.add(&shard.shard.requests));
        let recent = self.recent(&requests, now_us);
        let shards = self.shards.iter().map(|shard| (shard.snapshot.clone(), shard.is_responsive)).collect();
        let (topics, topics_omitted) = self.topics();
        Page {
            phase,
            now_us,
            process: ProcessStats::sample(),
            shards,
            requests,
            recent,
            topics,
            topics_omitted,
            credentials: CredentialStats::default(),
            services: Vec::new(),
        }
    }

    /// Computes quantiles per API and updates the history.
    fn recent(&mut self, requests: &RequestStats, now_us: u64) -> Vec<RecentRequests> {
        // The baseline is the newest entry that is at least one window old.
        while self.history.get(1).is_some_and(|(at_us, _)| now_us - at_us >= QUANTILE_WINDOW_US) {
            self.history.pop_front();
        }
        let history = self.history.front().map(|(_, requests)| requests);
        let recent = |(api, stats): (ApiKey, &ApiStats)| {
            let before = history.map(|history| history.get(api));
            let quantiles = |histogram: fn(&ApiStats) -> &Histogram| {
                let all = histogram(stats);
                let recent = before.map_or_else(|| all.clone(), |before| all.since(histogram(before)));
                (recent.count() > 0).then(|| QUANTILES.map(|(_, part)| recent.quantile_us(part).unwrap_or(0)))
            };
            RecentRequests {
                api: api.name(),
                latency_us: quantiles(|it| &it.latency),
                bytes: quantiles(|it| &it.bytes),
                throttle_ms: quantiles(|it| &it.throttle),
            }
        };
        let recent = requests.iter().map(recent).collect();
        if self.history.back().is_none_or(|(at_us, _)| now_us - at_us >= HISTORY_INTERVAL_US) {
            self.history.push_back((now_us, requests.clone()));
        }
        recent
    }

    /// Sums topic counters over all shards. Also returns the number of entries omitted by [`TOPICS_MAX`].
    fn topics(&self) -> (BTreeMap<String, TopicTotals>, u64) {
        let mut topics: BTreeMap<String, TopicTotals> = BTreeMap::new();
        let mut omitted = 0;
        for shard in self.shards.iter().flat_map(|shard| &shard.snapshot) {
            for snapshot in &shard.shard.topics {
                if topics.len() >= TOPICS_MAX && !topics.contains_key(&snapshot.name) {
                    omitted += 1;
                    continue;
                }
                let topic = topics.entry(snapshot.name.clone()).or_default();
                topic.partitions += snapshot.partitions;
                topic.counts.add(&snapshot.counts);
            }
        }
        (topics, omitted)
    }
}

/// Totals of one topic over all shards.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TopicTotals {
    /// Partitions that this node leads.
    pub(super) partitions: u64,
    pub(super) counts: PartitionCounts,
}

/// Quantiles of the recent requests of one API, if there are any.
#[derive(Clone, Debug)]
pub(super) struct RecentRequests {
    pub(super) api: &'static str,
    pub(super) latency_us: Option<Quantiles>,
    pub(super) bytes: Option<Quantiles>,
    pub(super) throttle_ms: Option<Quantiles>,
}

/// One value per entry of [`QUANTILES`].
pub(super) type Quantiles = [u64; QUANTILES.len()];

/// Values of the `quantile` label, and their fractions.
pub(super) const QUANTILES: [(&str, f64); 6] =
    [("0.50", 0.5), ("0.95", 0.95), ("0.99", 0.99), ("0.999", 0.999), ("0.75", 0.75), ("0.98", 0.98)];

/// Contents of one `/metrics` response.
#[derive(Debug)]
pub(super) struct Page {
    pub(super) phase: Phase,
    /// Monotonic time of the scrape.
    pub(super) now_us: u64,
    pub(super) process: ProcessStats,
    /// Per shard: the latest snapshot, and whether it is from this scrape.
    pub(super) shards: Vec<(Option<Arc<ReactorSnapshot>>, bool)>,
    /// Summed over all shards.
    pub(super) requests: RequestStats,
    pub(super) recent: Vec<RecentRequests>,
    /// Topics by name.
    pub(super) topics: BTreeMap<String, TopicTotals>,
    pub(super) topics_omitted: u64,
    pub(super) credentials: CredentialStats,
    pub(super) services: Vec<ServiceStats>,
}

impl Page {
    /// Iterates over the available snapshots with their shard ids.
    pub(super) fn snapshots(&self) -> impl Iterator<Item = (usize, &ReactorSnapshot)> {
        self.shards.iter().enumerate().filter_map(|(shard, (snapshot, _))| Some((shard, &**snapshot.as_ref()?)))
    }
}
