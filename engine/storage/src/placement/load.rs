//! Decides from a shard's write load whether to place batches, and how often to commit them.
//!
//! With bandwidth to spare, the journal alone has the lowest latency: one write, and no file system metadata. Placement
//! begins when the shard writes much, or when the device is *congested*, which shows as stalled commits.
//!
//! A placed commit takes about two device operations per segment, whatever its size. A volume with a rate limit serves
//! them at full speed until its allowance is used up, and then stalls. So commits on a congested device are spaced out
//! until the stalls end, and the interval then shrinks again, slowly at first.

use corelog_base::config::PlacementPolicy;
use corelog_base::types::{Instant, Micros};

use crate::log::placed::PlacementMode;

/// Minimum length of a measurement.
const WINDOW: Micros = Micros::from_millis(200);
/// Write rate from which the second write is avoided even on a device that keeps up, in bytes per second.
const BUSY_RATE: u64 = 32 << 20;
/// Stalls below this write rate are not caused by the second write.
const CONGESTED_RATE_MIN: u64 = 512 << 10;
/// A window is stalled if commits were stalled for its length divided by this.
const STALLED_DIVISOR: u64 = 25;
/// Consecutive stalled windows that mean congestion. Any disk stalls now and then.
const STALLED_WINDOWS_MIN: u32 = 3;
/// How long placement outlasts its cause.
const HOLD: Micros = Micros::from_secs(30);
/// The longest interval between commits.
const INTERVAL_MAX: Micros = Micros::from_millis(12);

/// The journal's counters at one time.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Totals {
    pub(super) at: Instant,
    /// Bytes that commits wrote to the journal and to segments.
    pub(super) bytes: u64,
    pub(super) commits: u64,
    pub(super) stalled: Micros,
}

#[derive(Debug)]
pub(super) struct Load {
    policy: PlacementPolicy,
    window_start: Totals,
    stalled_windows: u32,
    /// Consecutive windows without a stall.
    calm_windows: u64,
    /// The write rate at which the device was last congested, in bytes per second.
    congested_rate: u64,
    busy_until: Instant,
    congested_until: Instant,
    allows_direct: bool,
    allows_buffered: bool,
    commit_interval: Micros,
}

impl Load {
    pub(super) fn new(policy: PlacementPolicy) -> Self {
        Self {
            policy,
            window_start: Totals::default(),
            stalled_windows: 0,
            calm_windows: 0,
            congested_rate: 0,
            busy_until: Instant::ZERO,
            congested_until: Instant::ZERO,
            allows_direct: policy == PlacementPolicy::Always,
            allows_buffered: policy == PlacementPolicy::Always,
            commit_interval: Micros(0),
        }
    }

    #[inline]
    pub(super) fn allows(&self, mode: PlacementMode) -> bool {
        match mode {
            PlacementMode::Direct => self.allows_direct,
            PlacementMode::Buffered => self.allows_buffered,
        }
    }

    /// Returns the minimum time between commits with small runs.
    pub(super) fn commit_interval(&self) -> Micros {
        self.commit_interval
    }

    #[inline]
    pub(super) fn is_due(&self, now: Instant) -> bool {
        now >= self.window_start.at + WINDOW
    }

    /// Ends a window. Call this only if [`Self::is_due`].
    #[cold]
    pub(super) fn update(&mut self, totals: Totals) {
        let start = core::mem::replace(&mut self.window_start, totals);
        let now = totals.at;
        let elapsed = now.0 - start.at.0;
        let rate = (totals.bytes - start.bytes).saturating_mul(1_000_000) / elapsed;

        let is_stalled = totals.stalled.0 - start.stalled.0 >= elapsed / STALLED_DIVISOR && rate >= CONGESTED_RATE_MIN;
        self.stalled_windows = if is_stalled { self.stalled_windows.saturating_add(1) } else { 0 };
        self.calm_windows = if is_stalled { 0 } else { self.calm_windows + 1 };

        if self.stalled_windows >= STALLED_WINDOWS_MIN {
            self.congested_rate = rate;
            self.congested_until = now + HOLD;
        } else if now < self.congested_until && rate >= self.congested_rate / 2 {
            // Placement has ended the stalls, and they would return without it.
            self.congested_until = now + HOLD;
        }
        if rate >= BUSY_RATE {
            self.busy_until = now + HOLD;
        }

        let is_congested = now < self.congested_until;
        if self.policy == PlacementPolicy::Auto {
            self.allows_direct = is_congested || now < self.busy_until;
            // Buffered writes cost a copy and a system call per run, which only a congested device justifies.
            self.allows_buffered = is_congested;
        }

        let commit_period = elapsed / (totals.commits - start.commits).max(1);
        self.commit_interval = if is_congested { self.next_interval(commit_period) } else { Micros(0) };
    }

    /// Returns the interval that follows a window with one commit per `commit_period` microseconds.
    fn next_interval(&self, commit_period: u64) -> Micros {
        let interval = self.commit_interval.0;
        let next = match self.stalled_windows {
            0 => interval - (interval * self.calm_windows.min(500)).div_ceil(1_000),
            1..STALLED_WINDOWS_MIN => interval + interval / 8,
            STALLED_WINDOWS_MIN.. => interval.max(commit_period) * 9 / 8,
        };
        Micros(next).min(INTERVAL_MAX)
    }
}
