//! Lock-free collection of metrics snapshots from the reactor threads.
//!
//! The scraper signals an eventfd that each reactor polls. The reactor copies its counters and publishes the snapshot
//! in a mailbox. Requests that arrive while a snapshot is being built are coalesced.

use std::collections::VecDeque;
use std::fmt;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use corelog_shard::metrics::Figures;
use nix::sys::eventfd::{EfdFlags, EventFd};

use crate::runtime::backend::IoBackend;
use crate::runtime::mesh::Mailbox;
use crate::stats::Counts;

/// Node-wide limit on partitions with their own time series. The rest only contribute to topic totals.
pub(super) const PARTITIONS_MAX: usize = 10_000;

/// Snapshot of the metrics of one reactor and its shard.
#[derive(Clone, Debug, Default)]
pub struct HostFigures {
    /// Event loop counters.
    pub counts: Counts,
    /// Thread CPU time in microseconds.
    pub cpu_us: u64,
    /// Calls of `io_uring_enter` or `epoll_wait`.
    pub ring_enters: u64,
    /// The I/O backend in use.
    pub io_backend: IoBackend,
    /// I/O operations in flight.
    pub ring_in_flight: u64,
    /// Operations waiting for submission queue space.
    pub ring_backlog: u64,
    /// Open connections.
    pub connections: u64,
    /// Requests over 16 KiB waiting for memory.
    pub frames_waiting: u64,
    /// Bytes of partially received small requests.
    pub unfinished_bytes: u64,
    /// Bytes held by requests over 16 KiB, node-wide.
    pub frame_bytes: u64,
    /// Metrics of the shard.
    pub shard: Figures,
}

/// Lifecycle phase of the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Phase {
    /// Opening and recovering the data directory.
    Recovering,
    /// Serving clients.
    Serving,
    /// Shutting down, on request or after a fatal error.
    Stopping,
}

/// Request signal and response mailbox of one reactor.
struct Window {
    wanted: EventFd,
    answer: Mailbox<HostFigures>,
}

struct Shared {
    windows: Box<[Window]>,
    phase: AtomicU8,
    /// Signalled when a snapshot is published.
    rung: EventFd,
    /// Each shard's portion of [`PARTITIONS_MAX`].
    partitions_max: usize,
}

/// Cloneable handle that connects the reactors to the scraper and holds the node's [`Phase`].
#[derive(Clone)]
pub struct Panel(Arc<Shared>);

impl fmt::Debug for Panel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MetricsCollector").field("shards", &self.hosts()).field("phase", &self.phase()).finish()
    }
}

impl Panel {
    /// Creates a collector with one channel per shard.
    ///
    /// # Errors
    /// Fails if an eventfd cannot be created.
    pub fn new(hosts: usize) -> io::Result<Self> {
        assert!(hosts > 0, "a node has at least one shard");
        let event = || EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK);
        let window = || -> io::Result<Window> { Ok(Window { wanted: event()?, answer: Mailbox::new() }) };
        Ok(Self(Arc::new(Shared {
            windows: (0..hosts).map(|_| window()).collect::<io::Result<_>>()?,
            phase: AtomicU8::new(Phase::Recovering as u8),
            rung: event()?,
            partitions_max: PARTITIONS_MAX.div_ceil(hosts),
        })))
    }

    /// Returns the number of shards.
    pub fn hosts(&self) -> usize {
        self.0.windows.len()
    }

    /// Returns the current lifecycle phase.
    pub fn phase(&self) -> Phase {
        match self.0.phase.load(Ordering::Acquire) {
            phase if phase == Phase::Recovering as u8 => Phase::Recovering,
            phase if phase == Phase::Serving as u8 => Phase::Serving,
            _ => Phase::Stopping,
        }
    }

    /// Advances to `phase`. Earlier phases are ignored.
    pub fn enter(&self, phase: Phase) {
        self.0.phase.fetch_max(phase as u8, Ordering::AcqRel);
    }

    /// Requests a snapshot from every reactor.
    pub(super) fn ask(&self) {
        for window in &self.0.windows {
            // Fails only if the 64-bit counter overflows.
            let _ = window.wanted.write(1);
        }
    }

    /// Takes the latest snapshot that a shard published since the previous call.
    pub(super) fn take(&self, host: usize) -> Option<HostFigures> {
        let answer = &self.0.windows[host].answer;
        let mut batch = answer.take()?;
        let newest = batch.0.pop_back();
        batch.0.clear();
        answer.give_back(batch);
        newest
    }

    /// Returns the descriptor that becomes readable when a snapshot is published.
    pub(super) fn bell(&self) -> BorrowedFd<'_> {
        self.0.rung.as_fd()
    }

    /// Returns the descriptor that a reactor polls for scrape requests.
    pub(crate) fn wanted(&self, host: usize) -> RawFd {
        self.0.windows[host].wanted.as_raw_fd()
    }

    fn publish(&self, host: usize, figures: HostFigures) {
        self.0.windows[host].answer.put(&mut VecDeque::from([figures]));
        let _ = self.0.rung.write(1);
    }
}

/// A snapshot being built over several event loop iterations.
pub(crate) struct Scrape {
    figures: HostFigures,
    /// Cursor into the shard's partitions.
    next: usize,
}

impl Scrape {
    /// Starts from a snapshot that lacks only topic and partition metrics.
    pub(crate) fn new(figures: HostFigures) -> Self {
        Self { figures, next: 0 }
    }

    /// Adds one chunk of partitions. Publishes the snapshot and returns `None` after the last chunk.
    ///
    /// `collect_chunk` takes the cursor and the partition limit, and returns the next cursor.
    pub(crate) fn go_on(
        mut self,
        panel: &Panel,
        host: usize,
        some: impl FnOnce(usize, usize, &mut Figures) -> Option<usize>,
    ) -> Option<Self> {
        match some(self.next, panel.0.partitions_max, &mut self.figures.shard) {
            Some(next) => {
                assert!(next > self.next, "scrape cursor must advance");
                self.next = next;
                Some(self)
            }
            None => {
                panel.publish(host, self.figures);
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
        let panel = Panel::new(1).unwrap();
        assert_eq!(panel.phase(), Phase::Recovering);
        for (entered, phase) in [
            (Phase::Serving, Phase::Serving),
            (Phase::Recovering, Phase::Serving),
            (Phase::Stopping, Phase::Stopping),
            (Phase::Serving, Phase::Stopping),
        ] {
            panel.enter(entered);
            assert_eq!(panel.phase(), phase);
        }
    }

    #[test]
    fn scrape_is_incremental_and_latest_snapshot_wins() {
        let panel = Panel::new(2).unwrap();
        assert!(panel.take(1).is_none());
        for answer in 1..=2 {
            let figures = HostFigures { cpu_us: answer, ..HostFigures::default() };
            let mut scrape = Some(Scrape::new(figures));
            let mut turns = 0;
            while let Some(left) = scrape {
                turns += 1;
                scrape = left.go_on(&panel, 1, |from, partitions_max, figures| {
                    assert_eq!((from, partitions_max), (turns - 1, PARTITIONS_MAX / 2));
                    figures.partition_count += 1;
                    (turns < 3).then_some(turns)
                });
                assert_eq!(scrape.is_none(), turns == 3);
            }
        }
        let figures = panel.take(1).unwrap();
        assert_eq!((figures.cpu_us, figures.shard.partition_count), (2, 3));
        assert!(panel.take(1).is_none() && panel.take(0).is_none());
    }
}
