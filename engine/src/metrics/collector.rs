//! Lock-free collection of metrics snapshots from the reactor threads.
//!
//! The scraper signals an eventfd that each reactor polls. The reactor copies its counters and publishes the snapshot
//! in a mailbox. Requests that arrive while a snapshot is being built are coalesced.

use std::collections::VecDeque;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Arc, OnceLock};
use std::{fmt, io};

use corelog_base::metrics::MetricsSnapshot;
use nix::sys::eventfd::{EfdFlags, EventFd};

use crate::runtime::backend::IoBackend;
use crate::runtime::mesh::Mailbox;
use crate::stats::{CredentialStats, ListenerStats, ReactorStats, ServiceStats};

/// Node-wide limit on led partitions with their own time series, and again on other replicas. The rest only contribute
/// to topic totals.
pub(super) const PARTITIONS_MAX: usize = 12_000;

/// Snapshot of the metrics of one reactor and its shard.
#[derive(Clone, Debug, Default)]
pub struct ReactorSnapshot {
    /// Event loop counters.
    pub counts: ReactorStats,
    /// Thread CPU time in microseconds.
    pub cpu_us: u64,
    /// Calls of `io_uring_enter` or `epoll_wait`.
    pub ring_enters: u64,
    /// The I/O backend in use.
    pub io_backend: IoBackend,
    /// I/O operations in flight.
    pub ring_in_flight: u64,
    /// Operations waiting for submission queue space.
    pub ring_overflow: u64,
    /// Open connections.
    pub connections: u64,
    /// Connections by listener.
    pub listeners: Vec<ListenerStats>,
    /// Requests over 16 KiB waiting for memory.
    pub frames_waiting: u64,
    /// Bytes of partially received small requests.
    pub partial_request_bytes: u64,
    /// Bytes held by requests over 16 KiB, node-wide.
    pub frame_bytes: u64,
    /// Metrics of the shard.
    pub shard: MetricsSnapshot,
}

/// Lifecycle phase of the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Phase {
    /// Probing the seeds of a cluster.
    Discovering,
    /// Opening and recovering the data directory.
    Recovering,
    /// Catching up with the cluster's metadata and registering.
    Joining,
    /// Serving clients.
    Serving,
    /// Shutting down, on request or after a fatal error.
    Stopping,
}

/// Request signal and response mailbox of one reactor.
struct ScrapeChannel {
    request_fd: EventFd,
    response: Mailbox<ReactorSnapshot>,
}

struct Shared {
    channels: Box<[ScrapeChannel]>,
    phase: AtomicU8,
    includes_lag: AtomicBool,
    /// Signalled when a snapshot is published.
    published: EventFd,
    credentials: OnceLock<Box<dyn Fn() -> CredentialStats + Send + Sync>>,
    services: OnceLock<Box<dyn Fn() -> Vec<ServiceStats> + Send + Sync>>,
}

/// Cloneable handle that connects the reactors to the scraper and holds the node's [`Phase`].
#[derive(Clone)]
pub struct MetricsCollector(Arc<Shared>);

impl fmt::Debug for MetricsCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MetricsCollector").field("shards", &self.shard_count()).field("phase", &self.phase()).finish()
    }
}

impl MetricsCollector {
    /// Creates a collector with one channel per shard.
    ///
    /// # Errors
    /// Fails if an eventfd cannot be created.
    pub fn new(shard_count: usize) -> io::Result<Self> {
        assert!(shard_count > 0, "a node has at least one shard");
        let event = || EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK);
        let channel =
            || -> io::Result<ScrapeChannel> { Ok(ScrapeChannel { request_fd: event()?, response: Mailbox::new() }) };
        Ok(Self(Arc::new(Shared {
            channels: (0..shard_count).map(|_| channel()).collect::<io::Result<_>>()?,
            phase: AtomicU8::new(Phase::Recovering as u8),
            includes_lag: AtomicBool::new(false),
            published: event()?,
            credentials: OnceLock::new(),
            services: OnceLock::new(),
        })))
    }

    /// Returns the number of shards.
    pub fn shard_count(&self) -> usize {
        self.0.channels.len()
    }

    /// Returns the current lifecycle phase.
    pub fn phase(&self) -> Phase {
        match self.0.phase.load(Ordering::Acquire) {
            phase if phase == Phase::Discovering as u8 => Phase::Discovering,
            phase if phase == Phase::Recovering as u8 => Phase::Recovering,
            phase if phase == Phase::Joining as u8 => Phase::Joining,
            phase if phase == Phase::Serving as u8 => Phase::Serving,
            _ => Phase::Stopping,
        }
    }

    /// Steps back to [`Phase::Discovering`]. Call before any reactor runs.
    pub(crate) fn begin_discovery(&self) {
        self.0.phase.store(Phase::Discovering as u8, Ordering::Release);
    }

    /// Advances to `phase`. Earlier phases are ignored.
    pub fn enter(&self, phase: Phase) {
        self.0.phase.fetch_max(phase as u8, Ordering::AcqRel);
    }

    /// Sets the source of [`Self::credentials`].
    pub(crate) fn watch_credentials(&self, source: impl Fn() -> CredentialStats + Send + Sync + 'static) {
        assert!(self.0.credentials.set(Box::new(source)).is_ok(), "the source is set once");
    }

    /// Returns the current state of the certificates and OAuth keys. Takes locks, so it is not for reactors.
    pub(super) fn credentials(&self) -> CredentialStats {
        self.0.credentials.get().map(|source| source()).unwrap_or_default()
    }

    /// Sets the source of [`Self::services`].
    pub(crate) fn watch_services(&self, source: impl Fn() -> Vec<ServiceStats> + Send + Sync + 'static) {
        assert!(self.0.services.set(Box::new(source)).is_ok(), "the source is set once");
    }

    /// Returns the current state of the REST services. Takes locks, so it is not for reactors.
    pub(super) fn services(&self) -> Vec<ServiceStats> {
        self.0.services.get().map(|source| source()).unwrap_or_default()
    }

    /// Requests a snapshot from every reactor.
    pub(super) fn request_snapshots(&self, includes_lag: bool) {
        self.0.includes_lag.store(includes_lag, Ordering::Release);
        for channel in &self.0.channels {
            // Fails only if the 64-bit counter overflows.
            let _ = channel.request_fd.write(1);
        }
    }

    /// Returns whether the latest request is also for the lag of groups.
    pub(crate) fn includes_lag(&self) -> bool {
        self.0.includes_lag.load(Ordering::Acquire)
    }

    /// Takes the latest snapshot that a shard published since the previous call.
    pub(super) fn take(&self, shard_id: usize) -> Option<ReactorSnapshot> {
        let response = &self.0.channels[shard_id].response;
        let mut batch = response.take()?;
        let newest = batch.0.pop_back();
        batch.0.clear();
        response.recycle(batch);
        newest
    }

    /// Returns the descriptor that becomes readable when a snapshot is published.
    pub(super) fn published_fd(&self) -> BorrowedFd<'_> {
        self.0.published.as_fd()
    }

    /// Returns the descriptor that a reactor polls for scrape requests.
    pub(crate) fn request_fd(&self, shard_id: usize) -> RawFd {
        self.0.channels[shard_id].request_fd.as_raw_fd()
    }

    fn publish(&self, shard_id: usize, snapshot: ReactorSnapshot) {
        self.0.channels[shard_id].response.put(&mut VecDeque::from([snapshot]));
        let _ = self.0.published.write(1);
    }
}

/// A snapshot being built over several event loop iterations.
pub(crate) struct Scrape {
    snapshot: ReactorSnapshot,
    /// Cursor into the shard's partitions.
    next: usize,
}

impl Scrape {
    /// Starts from a snapshot that lacks only topic and partition metrics.
    pub(crate) fn new(snapshot: ReactorSnapshot) -> Self {
        Self { snapshot, next: 0 }
    }

    /// Adds one chunk of partitions. Publishes the snapshot and returns `None` after the last chunk.
    ///
    /// `collect_chunk` takes the cursor and the partition limit, and returns the next cursor.
    pub(crate) fn resume(
        mut self,
        collector: &MetricsCollector,
        shard_id: usize,
        collect_chunk: impl FnOnce(usize, usize, &mut MetricsSnapshot) -> Option<usize>,
    ) -> Option<Self> {
        match collect_chunk(self.next, PARTITIONS_MAX, &mut self.snapshot.shard) {
            Some(next) => {
                assert!(next > self.next, "scrape cursor must advance");
                self.next = next;
                Some(self)
            }
            None => {
                collector.publish(shard_id, self.snapshot);
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn phase_only_advances() {
        let collector = MetricsCollector::new(1).unwrap();
        assert_eq!(collector.phase(), Phase::Recovering);
        for (entered, phase) in [
            (Phase::Serving, Phase::Serving),
            (Phase::Recovering, Phase::Serving),
            (Phase::Stopping, Phase::Stopping),
            (Phase::Serving, Phase::Stopping),
        ] {
            collector.enter(entered);
            assert_eq!(collector.phase(), phase);
        }
    }

    #[test]
    fn scrape_is_incremental_and_latest_snapshot_wins() {
        let collector = MetricsCollector::new(2).unwrap();
        assert!(collector.take(1).is_none());
        for response in 1..=2 {
            let snapshot = ReactorSnapshot { cpu_us: response, ..ReactorSnapshot::default() };
            let mut scrape = Some(Scrape::new(snapshot));
            let mut iterations = 0;
            while let Some(left) = scrape {
                iterations += 1;
                scrape = left.resume(&collector, 1, |from, partitions_max, snapshot| {
                    assert_eq!((from, partitions_max), (iterations - 1, PARTITIONS_MAX));
                    snapshot.partition_count += 1;
                    (iterations < 3).then_some(iterations)
                });
                assert_eq!(scrape.is_none(), iterations == 3);
            }
        }
        let snapshot = collector.take(1).unwrap();
        assert_eq!((snapshot.cpu_us, snapshot.shard.partition_count), (2, 3));
        assert!(collector.take(1).is_none() && collector.take(0).is_none());
    }
}
