//! Measurement of commit latency against its recent minimum.

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use core::sync::atomic::AtomicU64;
use core::sync::atomic::Ordering::Relaxed;

use corelog_base::types::{Instant, Micros};

use super::sustained_rate::{DeviceTotals, Usage};
use crate::JournalWatermarks;

/// A device counts as busy for at least this long after a commit. A shard reports its commits only once per such period, so
/// each report covers two periods.
///
/// Commits pause while producers wait for a replica whose rate limit stalls it, for up to 100 ms on Linux. Unpaced work in such
/// a pause would use up this device's allowance, and stall the other replicas in turn.
pub(super) const BUSY_TIME: Micros = Micros::from_millis(150);
/// The minimum latency covers one to two windows of this length.
const WINDOW: Micros = Micros::from_secs(10);
/// With at most this many bytes in flight, a commit shows the latency of the device rather than its throughput.
const SMALL_COMMIT_BYTES: u64 = 512 << 10;
/// Large commits are expected to take longer, as on a device with this throughput.
const BYTES_PER_MICROSECOND: u64 = 512;
/// A commit is *delayed* beyond twice the minimum latency plus this.
const DELAY_MARGIN: Micros = Micros(500);
/// A commit is *stalled* beyond four times the minimum latency plus this.
const STALL_MARGIN: Micros = Micros::from_millis(4);

/// A saturated device takes long for the bytes in flight, and is not sick unless it is slower than this, in bytes per microsecond.
const SATURATED_BYTES_PER_MICROSECOND: u64 = 16;

/// The total length of intervals that several shards report, with overlaps counted once.
#[derive(Debug, Default)]
struct SharedDuration {
    total: AtomicU64,
    counted_until: AtomicU64,
}

impl SharedDuration {
    fn add(&self, from: Instant, to: Instant) {
        let counted_until = self.counted_until.fetch_max(to.0, Relaxed);
        let uncounted_from = from.0.max(counted_until);
        self.total.fetch_add(to.0.saturating_sub(uncounted_from), Relaxed);
    }

    fn get(&self) -> Micros {
        Micros(self.total.load(Relaxed))
    }
}

/// The I/O and the commit delay of all shards on a storage device.
///
/// Times are monotonic, in microseconds. The values only guide pacing, so they need no memory ordering.
#[derive(Debug)]
pub struct Device {
    shards: u32,
    busy_until: AtomicU64,
    /// The total time for which any commit was delayed, and stalled.
    delay: SharedDuration,
    stalled: SharedDuration,
    committed_bytes: AtomicU64,
    write_back_cost: AtomicU64,
    written_back_bytes: AtomicU64,
}

impl Device {
    /// Creates the state of an idle device that `shards` shards use.
    pub fn new(shards: u32) -> Self {
        Self {
            shards,
            busy_until: AtomicU64::new(0),
            delay: SharedDuration::default(),
            stalled: SharedDuration::default(),
            committed_bytes: AtomicU64::new(0),
            write_back_cost: AtomicU64::new(0),
            written_back_bytes: AtomicU64::new(0),
        }
    }

    pub(crate) fn shards(&self) -> u32 {
        self.shards
    }

    /// Adds a shard's use of the device since its last call, and returns the new totals.
    pub(super) fn record_use(&self, now: Instant, added: Usage) -> DeviceTotals {
        let add = |total: &AtomicU64, amount: u64| total.fetch_add(amount, Relaxed) + amount;
        let usage = Usage {
            committed_bytes: add(&self.committed_bytes, added.committed_bytes),
            write_back_cost: add(&self.write_back_cost, added.write_back_cost),
            written_back_bytes: add(&self.written_back_bytes, added.written_back_bytes),
        };
        DeviceTotals { at: now, usage, delay: self.delay.get(), stalled: self.stalled.get() }
    }
}

/// The commits that one iteration submitted.
#[derive(Clone, Copy, Debug)]
struct Submission {
    last_sequence: u64,
    at: Instant,
    /// Includes earlier commits in flight, for which these may wait.
    in_flight_bytes: u64,
}

/// The minimum of the current and the previous window.
#[derive(Clone, Copy, Debug)]
struct RecentMinimum {
    current: u64,
    previous: u64,
    window_end: Instant,
}

impl RecentMinimum {
    const EMPTY: Self = Self { current: u64::MAX, previous: u64::MAX, window_end: Instant::ZERO };

    /// Adds a sample and returns the minimum.
    ///
    /// Only a small commit starts a window. On a saturated device all commits are large and slow, and their latency would
    /// come to count as normal.
    fn update(&mut self, now: Instant, sample: u64, in_flight_bytes: u64) -> u64 {
        if now >= self.window_end && in_flight_bytes <= SMALL_COMMIT_BYTES {
            *self = Self { current: sample, previous: self.current, window_end: now + WINDOW };
        }
        self.current = self.current.min(sample);
        self.current.min(self.previous)
    }
}

/// Times a shard's commits from their submission until they are written.
#[derive(Debug)]
pub(crate) struct CommitLatency {
    device: Arc<Device>,
    in_flight: VecDeque<Submission>,
    submitted: u64,
    /// The latency of commits with a sync, in microseconds.
    synced_minimum: RecentMinimum,
    /// The latency of commits without one, which can be much lower.
    unsynced_minimum: RecentMinimum,
    /// Earliest next update of [`Device::busy_until`]. One per commit would contend for its cache line.
    publish_at: Instant,
    /// A commit took no time. Such a clock cannot pace I/O, and in a test it may never advance.
    is_clock_coarse: bool,
    /// The total time for which a commit was stalled, counted up to `stalled_until`.
    stalled: Micros,
    stalled_until: Instant,
    /// The lowest [service time](Self::service_time) since it was last taken, and the value that was taken then.
    fastest: Option<Micros>,
    last_fastest: Micros,
}

impl CommitLatency {
    pub(super) fn new(device: Arc<Device>, sequence: u64) -> Self {
        Self {
            device,
            in_flight: VecDeque::new(),
            submitted: sequence,
            synced_minimum: RecentMinimum::EMPTY,
            unsynced_minimum: RecentMinimum::EMPTY,
            publish_at: Instant::ZERO,
            is_clock_coarse: false,
            stalled: Micros::ZERO,
            stalled_until: Instant::ZERO,
            fastest: None,
            last_fastest: Micros::ZERO,
        }
    }

    /// Records that the commits up to `sequence` have been submitted.
    #[inline]
    pub(crate) fn handle_submitted(&mut self, now: Instant, sequence: u64, in_flight_bytes: usize) {
        if sequence > self.submitted {
            self.submitted = sequence;
            let in_flight_bytes = in_flight_bytes as u64;
            self.in_flight.push_back(Submission { last_sequence: sequence, at: now, in_flight_bytes });
        }
    }

    /// Samples the latency of the commits that are now written.
    #[inline]
    pub(crate) fn handle_progress(&mut self, now: Instant, reached: JournalWatermarks) {
        while let Some(commit) = self.in_flight.pop_front_if(|commit| commit.last_sequence <= reached.written) {
            if now > commit.at {
                self.sample(now, commit, commit.last_sequence <= reached.durable);
            } else {
                self.is_clock_coarse = true;
                self.fastest = Some(Micros::ZERO);
            }
        }
    }

    fn sample(&mut self, now: Instant, commit: Submission, is_synced: bool) {
        if now >= self.publish_at {
            self.publish_at = now + BUSY_TIME;
            self.device.busy_until.fetch_max((self.publish_at + BUSY_TIME).0, Relaxed);
        }

        let service_time = self.service_time(now, commit);
        self.fastest = Some(self.fastest.map_or(service_time, |fastest| fastest.min(service_time)));

        let recent = if is_synced { &mut self.synced_minimum } else { &mut self.unsynced_minimum };
        let minimum = recent.update(now, now.0 - commit.at.0, commit.in_flight_bytes);
        let transferred_at = commit.at + Micros(commit.in_flight_bytes / BYTES_PER_MICROSECOND);
        let delayed_from = transferred_at + Micros(2 * minimum) + DELAY_MARGIN;
        if now <= delayed_from {
            return;
        }
        self.device.delay.add(delayed_from, now);

        let stalled_from = (transferred_at + Micros(4 * minimum) + STALL_MARGIN).max(self.stalled_until);
        if now > stalled_from {
            self.stalled.0 += now.0 - stalled_from.0;
            self.stalled_until = now;
            self.device.stalled.add(stalled_from, now);
        }
    }

    /// Returns the time that a commit has taken, without the part that saturation can explain.
    fn service_time(&self, now: Instant, commit: Submission) -> Micros {
        let queued = commit.in_flight_bytes * u64::from(self.device.shards) / SATURATED_BYTES_PER_MICROSECOND;
        now.saturating_duration_since(commit.at + Micros(queued))
    }

    /// Returns the lowest service time of the commits since the last call. If there were none, returns the previous result, or
    /// the age of a commit in flight if that is higher.
    pub(crate) fn take_service_time(&mut self, now: Instant) -> Micros {
        if let Some(fastest) = self.fastest.take() {
            self.last_fastest = fastest;
            return fastest;
        }
        let pending = self.in_flight.front().map(|commit| self.service_time(now, *commit));
        self.last_fastest.max(pending.unwrap_or_default())
    }

    #[inline]
    pub(super) fn stalled(&self) -> Micros {
        self.stalled
    }

    /// Returns whether the clock is too coarse to pace I/O.
    #[inline]
    pub(crate) fn is_clock_coarse(&self) -> bool {
        self.is_clock_coarse
    }

    pub(super) fn device(&self) -> &Device {
        &self.device
    }

    /// Returns the total time for which a commit of any shard was delayed.
    pub(super) fn device_delay(&self) -> Micros {
        self.device.delay.get()
    }

    /// Returns whether any shard has committed recently, or this one is waiting for a commit.
    pub(super) fn is_device_busy(&self, now: Instant) -> bool {
        if self.is_clock_coarse {
            return false;
        }
        now.0 < self.device.busy_until.load(Relaxed) || self.in_flight.front().is_some_and(|commit| commit.at < now)
    }
}
