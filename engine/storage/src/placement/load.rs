//! Decides from a shard's write load whether to place batches, and how often to commit them.
//!
//! With bandwidth to spare, the journal alone has the lowest latency: one write, and no file system metadata. Placement
//! begins when the shard writes much, or when the device is *congested*, which shows as stalled commits.
//!
//! A placed commit takes about two device operations per segment, whatever its size. A volume with a rate limit serves
//! them at full speed until its allowance is used up, and then stalls. So commits on a congested device are spaced out
//! until the stalls end, and the interval then shrinks again.

use corelog_base::config::PlacementPolicy;
use corelog_base::types::{Instant, Micros};

use crate::journal::runs::RunIntervals;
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
/// The interval between commits with only buffered runs. Each takes one operation and one block, whatever its size. Their
/// stalls come from the kernel's write-back, so a longer interval would not end them.
const BUFFERED_INTERVAL: Micros = Micros::from_millis(1);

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

    /// Returns whether to treat the device as the bottleneck, and save its bytes and operations at other costs.
    pub(super) fn is_limited(&self) -> bool {
        self.policy == PlacementPolicy::Always || self.is_congested()
    }

    /// Returns whether the device was congested when the last window ended.
    fn is_congested(&self) -> bool {
        self.window_start.at < self.congested_until
    }

    /// Returns the minimum times between commits with small runs.
    pub(super) fn commit_intervals(&self) -> RunIntervals {
        let buffered = if self.is_congested() { BUFFERED_INTERVAL } else { Micros(0) };
        RunIntervals { direct: self.commit_interval, buffered }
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

        let is_congested = self.is_congested();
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
            0 => interval - interval.div_ceil(16),
            1..STALLED_WINDOWS_MIN => interval + interval / 8,
            STALLED_WINDOWS_MIN.. => interval.max(commit_period) * 9 / 8,
        };
        Micros(next).min(INTERVAL_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs `windows` at `rate` bytes per second, on a device that stalls for the time that it lacks at `commits_max` per
    /// window. Returns the total stall.
    fn run(load: &mut Load, windows: u64, rate: u64, commits_max: u64) -> Micros {
        let before = load.window_start.stalled;
        for _ in 0..windows {
            let period = load.commit_interval.0.max(500);
            let mut totals = load.window_start;
            totals.at += WINDOW;
            totals.bytes += rate * WINDOW.0 / 1_000_000;
            totals.commits += commits_max.min(WINDOW.0 / period);
            totals.stalled.0 += WINDOW.0.saturating_sub(commits_max * period);
            load.update(totals);
        }
        Micros(load.window_start.stalled.0 - before.0)
    }

    #[test]
    fn occasional_stall_is_not_congestion() {
        let mut load = Load::new(PlacementPolicy::Auto);
        for _ in 0..10 {
            run(&mut load, 1, 8 << 20, 10);
            run(&mut load, 3, 8 << 20, 1_000);
        }
        assert!(!load.allows(PlacementMode::Direct));
        assert_eq!(load.commit_interval, Micros(0));
    }

    #[test]
    fn high_rate_allows_only_direct_placement() {
        let mut load = Load::new(PlacementPolicy::Auto);
        run(&mut load, 1, 2 * BUSY_RATE, 1_000);
        assert!(load.allows(PlacementMode::Direct) && !load.allows(PlacementMode::Buffered));
    }

    #[test]
    fn commits_are_spaced_out_while_the_load_lasts() {
        let mut load = Load::new(PlacementPolicy::Auto);
        run(&mut load, 5, 8 << 20, 50);
        let stalled = run(&mut load, 500, 8 << 20, 50);
        assert!(stalled.0 < 500 * WINDOW.0 / 25, "{stalled:?}");
        assert!((3_500..5_000).contains(&load.commit_interval.0) && load.allows(PlacementMode::Buffered));

        run(&mut load, HOLD.0 / WINDOW.0, 1 << 20, 1_000);
        assert!(!load.allows(PlacementMode::Direct));
    }
}
