//! Aggregation of per-shard snapshots into node-wide metrics.
//!
//! An unresponsive shard keeps its last snapshot, so counters never decrease. Latency quantiles cover about the last
//! minute and are computed from a bounded history.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use corelog_shard::metrics::{PartitionCounts, Requests};

use super::collector::{HostFigures, Phase};
use super::process::Process;

/// Limit on topics with their own time series.
const TOPICS_MAX: usize = 2_000;
/// Window of the latency quantiles.
const RECENT_US: u64 = 60_000_000;
/// Minimum interval between history entries.
const KEEP_US: u64 = 10_000_000;

/// The latest snapshot of each shard, and the request latency history.
#[derive(Debug)]
pub(super) struct Report {
    hosts: Vec<Known>,
    /// Timestamped request statistics of earlier scrapes, oldest first.
    earlier: VecDeque<(u64, Requests)>,
}

#[derive(Clone, Debug, Default)]
struct Known {
    figures: Option<Arc<HostFigures>>,
    /// Whether the shard responded to the last scrape.
    responds: bool,
    /// Whether a snapshot request is outstanding.
    is_asked: bool,
}

impl Report {
    pub(super) fn new(hosts: usize) -> Self {
        Self { hosts: vec![Known::default(); hosts], earlier: VecDeque::new() }
    }

    /// Marks every shard as pending.
    pub(super) fn asked(&mut self) {
        self.hosts.iter_mut().for_each(|host| host.is_asked = true);
    }

    /// Stores a shard's snapshot.
    pub(super) fn answered(&mut self, host: usize, mut figures: HostFigures) {
        // A partition deleted mid-scrape is missing from both the live and the removed totals.
        if let Some(before) = &self.hosts[host].figures {
            figures.shard.total.keep(&before.shard.total);
        }
        self.hosts[host] = Known { figures: Some(Arc::new(figures)), responds: true, is_asked: false };
    }

    /// Returns `true` if no shard is pending.
    pub(super) fn is_complete(&self) -> bool {
        self.hosts.iter().all(|host| !host.is_asked)
    }

    /// Marks the pending shards as unresponsive.
    pub(super) fn give_up(&mut self) {
        for host in self.hosts.iter_mut().filter(|host| host.is_asked) {
            host.responds = false;
            host.is_asked = false;
        }
    }

    /// Returns the shards that missed the last scrape.
    pub(super) fn silent(&self) -> impl Iterator<Item = usize> {
        self.hosts.iter().enumerate().filter(|(_, host)| !host.responds).map(|(host, _)| host)
    }

    /// Builds the contents of a `/metrics` response.
    pub(super) fn page(&mut self, phase: Phase, now_us: u64) -> Page {
        let mut requests = Requests::default();
        self.hosts.iter().flat_map(|host| &host.figures).for_each(|host| requests.add(&host.shard.requests));
        let recent = self.recent(&requests, now_us);
        let hosts = self.hosts.iter().map(|host| (host.figures.clone(), host.responds)).collect();
        let (topics, topics_omitted) = self.topics();
        Page { phase, process: Process::look(), hosts, requests, recent, topics, topics_omitted }
    }

    /// Computes latency quantiles per API and updates the history.
    fn recent(&mut self, requests: &Requests, now_us: u64) -> Vec<RecentTimes> {
        // The baseline is the newest entry that is at least one window old.
        while self.earlier.get(1).is_some_and(|(at_us, _)| now_us - at_us >= RECENT_US) {
            self.earlier.pop_front();
        }
        let earlier = self.earlier.front().map(|(_, requests)| requests);
        let since = |(api, figures): (corelog_wire::api_key::ApiKey, &corelog_shard::metrics::ApiFigures)| {
            let times = match earlier {
                Some(earlier) => figures.latency.since(&earlier.of(api).latency),
                None => figures.latency.clone(),
            };
            let quantile_us = |part| times.quantile_us(part);
            Some(RecentTimes {
                api: api.name(),
                quantiles_us: [quantile_us(0.5)?, quantile_us(0.95)?, quantile_us(0.99)?, quantile_us(0.999)?],
            })
        };
        let recent = requests.iter().filter_map(since).collect();
        if self.earlier.back().is_none_or(|(at_us, _)| now_us - at_us >= KEEP_US) {
            self.earlier.push_back((now_us, requests.clone()));
        }
        recent
    }

    /// Sums topic counters over all shards. Also returns the number of entries omitted by [`TOPICS_MAX`].
    fn topics(&self) -> (BTreeMap<String, Topic>, u64) {
        let mut topics: BTreeMap<String, Topic> = BTreeMap::new();
        let mut omitted = 0;
        for host in self.hosts.iter().flat_map(|host| &host.figures) {
            for figures in &host.shard.topics {
                if topics.len() >= TOPICS_MAX && !topics.contains_key(&figures.name) {
                    omitted += 1;
                    continue;
                }
                let topic = topics.entry(figures.name.clone()).or_default();
                topic.partitions += figures.partitions;
                topic.counts.add(&figures.counts);
            }
        }
        (topics, omitted)
    }
}

/// Totals of one topic over all shards.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Topic {
    /// Partitions that this node leads.
    pub(super) partitions: u64,
    pub(super) counts: PartitionCounts,
}

/// Recent request latency of one API.
#[derive(Clone, Debug)]
pub(super) struct RecentTimes {
    pub(super) api: &'static str,
    /// One value per entry of [`QUANTILES`].
    pub(super) quantiles_us: [u64; 4],
}

/// Values of the `quantile` label.
pub(super) const QUANTILES: [&str; 4] = ["0.50", "0.95", "0.99", "0.999"];

/// Contents of one `/metrics` response.
#[derive(Debug)]
pub(super) struct Page {
    pub(super) phase: Phase,
    pub(super) process: Process,
    /// Per shard: the latest snapshot, and whether it is from this scrape.
    pub(super) hosts: Vec<(Option<Arc<HostFigures>>, bool)>,
    /// Summed over all shards.
    pub(super) requests: Requests,
    pub(super) recent: Vec<RecentTimes>,
    /// Topics by name.
    pub(super) topics: BTreeMap<String, Topic>,
    pub(super) topics_omitted: u64,
}

impl Page {
    /// Iterates over the available snapshots with their shard ids.
    pub(super) fn known(&self) -> impl Iterator<Item = (usize, &HostFigures)> {
        self.hosts.iter().enumerate().filter_map(|(host, (figures, _))| Some((host, &**figures.as_ref()?)))
    }
}
