//! Runs scrapes on the admin thread: requests snapshots, waits for them and encodes the result.

use std::io;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;

use super::aggregator::{Aggregator, Page};
use super::{MetricsCollector, Phase, families};
use crate::runtime::clock;

/// A shard that takes longer than this to publish a snapshot is reported as unresponsive.
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(1);

/// The values that a scrape refreshes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// Those that the shards have in memory.
    Local,
    /// Also the lag of groups, which needs calls to other nodes and reads from logs.
    WithLag,
}

/// Runs one scrape at a time. Requests that arrive during a scrape reuse its result.
pub(crate) struct Scraper {
    collector: MetricsCollector,
    /// The collector's non-blocking eventfd, which reads like a pipe of 8-byte counters.
    published: pipe::Receiver,
    aggregator: Aggregator,
    finished_at: Option<Instant>,
    /// The last scrape, once encoded.
    encoded: Option<Bytes>,
}

impl Scraper {
    /// Must be called within a Tokio runtime.
    pub(crate) fn new(collector: MetricsCollector) -> io::Result<Self> {
        let published = pipe::Receiver::from_owned_fd_unchecked(collector.published_fd().try_clone_to_owned()?)?;
        Ok(Self {
            aggregator: Aggregator::new(collector.shard_count()),
            collector,
            published,
            finished_at: None,
            encoded: None,
        })
    }

    /// Scrapes all shards, unless a scrape that covers `scope` has finished since `requested_at`.
    pub(crate) async fn refresh(&mut self, requested_at: Instant, scope: Scope) {
        let includes_lag = scope == Scope::WithLag;
        if self.finished_at > Some(requested_at) && (self.collector.includes_lag() || !includes_lag) {
            return;
        }
        // No reactor runs during recovery.
        if !matches!(self.phase(), Phase::Discovering | Phase::Recovering) {
            // Late responses to an earlier scrape must not count for this one.
            self.take_snapshots();
            self.aggregator.begin_scrape();
            self.collector.request_snapshots(includes_lag);
            let deadline = tokio::time::Instant::now() + SCRAPE_TIMEOUT;
            while !self.aggregator.is_complete() {
                let Ok(Ok(_)) = tokio::time::timeout_at(deadline, self.published.read_u64()).await else {
                    break;
                };
                self.take_snapshots();
            }
            self.aggregator.finish_scrape();
        }
        self.finished_at = Some(Instant::now());
        self.encoded = None;
    }

    fn take_snapshots(&mut self) {
        for shard in 0..self.collector.shard_count() {
            if let Some(snapshot) = self.collector.take(shard) {
                self.aggregator.record(shard, snapshot);
            }
        }
    }

    pub(crate) fn phase(&self) -> Phase {
        self.collector.phase()
    }

    /// Returns the latest snapshot of each shard that has one, and whether it is from the last scrape.
    pub(crate) fn snapshots(&self) -> impl Iterator<Item = (&super::ReactorSnapshot, bool)> {
        self.aggregator.snapshots()
    }

    /// Returns the shards that missed the last scrape.
    pub(crate) fn unresponsive_shards(&self) -> impl Iterator<Item = usize> {
        self.aggregator.unresponsive()
    }

    /// Returns a listener that refuses all OAuth tokens for lack of keys.
    pub(crate) fn listener_without_keys(&self) -> Option<String> {
        self.collector.credentials().jwks.into_iter().find(|(_, jwks)| !jwks.has_keys).map(|(listener, _)| listener)
    }

    /// Returns the last scrape in Prometheus text format.
    pub(crate) fn encode(&mut self) -> Bytes {
        let encode = || {
            let page = self.aggregator.page(self.collector.phase(), clock::monotonic_us());
            families::encode(Page {
                credentials: self.collector.credentials(),
                services: self.collector.services(),
                ..page
            })
            .into()
        };
        self.encoded.get_or_insert_with(encode).clone()
    }
}
