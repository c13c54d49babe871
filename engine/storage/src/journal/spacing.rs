//! Spaces commits out on a device that limits its operations per second.
//!
//! A synced commit takes two or three device operations, whatever its size. A volume with a rate limit serves them at full
//! speed until its allowance is used up, and then stalls. Repeated stalls therefore start a *hold*, during which commits keep
//! a minimum interval. If the stalls return right after it, the next hold is twice as long.
//!
//! The rate that commits reach while they stall shows the device's allowance. On a basic cloud volume, write-back needs half
//! of that. On a faster device, commits only stay a little below it.

use corelog_base::types::{Instant, Micros};

/// Minimum length of a measurement.
const WINDOW: Micros = Micros::from_millis(200);
/// A window is stalled if commits were stalled for its length divided by this.
const STALLED_DIVISOR: u64 = 25;
/// Consecutive stalled windows that start a hold. Any disk stalls now and then.
const STALLED_WINDOWS_MIN: u32 = 3;
/// Below this many commits per second on the device, a stall is due to bytes, and the interval would only add latency.
const COMMIT_RATE_MIN: u64 = 700;
/// So is a stall of commits that are larger than this on average. Network volumes count them as several operations.
const COMMIT_BYTES_MAX: u64 = 256 << 10;
/// The most commits per second that a basic cloud volume's 3,000 operations allow.
const BASIC_COMMIT_RATE: u64 = 1_500;
/// The interval on a faster device, as a percentage of the mean time between commits in a stalled window.
const FAST_INTERVAL_PERCENT: u64 = 125;
/// The interval for each shard on a basic volume.
const INTERVAL_PER_SHARD: Micros = Micros::from_millis(2);
const INTERVAL_MAX: Micros = Micros::from_millis(8);
const HOLD_MIN: Micros = Micros::from_secs(10);
const HOLD_MAX: Micros = Micros::from_secs(320);
/// For this long after a hold, one stalled window starts the next.
const PROBATION: Micros = Micros::from_secs(2);

/// The journal's counters at one time.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Totals {
    pub(crate) at: Instant,
    pub(crate) commits: u64,
    pub(crate) bytes: u64,
    pub(crate) stalled: Micros,
}

/// A period in which commits are spaced.
#[derive(Clone, Copy, Debug)]
struct Hold {
    interval: Micros,
    length: Micros,
    end: Instant,
}

/// Chooses the minimum time between the commits of one shard.
#[derive(Debug)]
pub(crate) struct CommitSpacing {
    shards: u32,
    basic_interval: Micros,
    window_start: Totals,
    stalled_windows: u32,
    last_hold: Option<Hold>,
}

impl CommitSpacing {
    /// Creates the state for a device that `shards` shards use.
    pub(crate) fn new(shards: u32) -> Self {
        let basic_interval = Micros(INTERVAL_PER_SHARD.0 * u64::from(shards)).min(INTERVAL_MAX);
        Self { shards, basic_interval, window_start: Totals::default(), stalled_windows: 0, last_hold: None }
    }

    #[inline]
    pub(crate) fn is_due(&self, now: Instant) -> bool {
        now >= self.window_start.at + WINDOW
    }

    /// Ends a window, and returns the interval for the next one. Call this only if [`Self::is_due`].
    #[cold]
    pub(crate) fn update(&mut self, totals: Totals) -> Micros {
        let start = core::mem::replace(&mut self.window_start, totals);
        let now = totals.at;
        let elapsed = now.0 - start.at.0;
        let commits = totals.commits - start.commits;
        let rate = commits * u64::from(self.shards) * 1_000_000 / elapsed;

        let may_lack_operations = rate >= COMMIT_RATE_MIN && totals.bytes - start.bytes <= commits * COMMIT_BYTES_MAX;
        let is_stalled = may_lack_operations && totals.stalled.0 - start.stalled.0 >= elapsed / STALLED_DIVISOR;
        self.stalled_windows = if is_stalled { self.stalled_windows.saturating_add(1) } else { 0 };
        let keeps_stalling = self.stalled_windows >= STALLED_WINDOWS_MIN;
        let interval = if rate > BASIC_COMMIT_RATE {
            Micros(elapsed * FAST_INTERVAL_PERCENT / 100 / commits).min(self.basic_interval)
        } else {
            self.basic_interval
        };

        let hold = match self.last_hold {
            Some(hold) if now < hold.end && keeps_stalling => Hold { interval: interval.max(hold.interval), ..hold },
            Some(hold) if now < hold.end => return hold.interval,
            Some(hold) if now < hold.end + PROBATION && is_stalled => {
                let length = Micros(2 * hold.length.0).min(HOLD_MAX);
                Hold { interval, length, end: now + length }
            }
            _ if keeps_stalling => Hold { interval, length: HOLD_MIN, end: now + HOLD_MIN },
            _ => return Micros::ZERO,
        };
        self.last_hold = Some(hold);
        self.stalled_windows = 0;
        hold.interval
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of stalled windows among `windows`, on a device that stalls as `stalls` says for an interval.
    fn run(windows: u64, stalls: impl Fn(u64, Micros) -> bool) -> (u64, Micros) {
        run_at(200, windows, stalls)
    }

    /// Like [`run`], with this many `commits` in each window.
    fn run_at(commits: u64, windows: u64, stalls: impl Fn(u64, Micros) -> bool) -> (u64, Micros) {
        let mut spacing = CommitSpacing::new(1);
        let mut totals = Totals::default();
        let mut interval = Micros::ZERO;
        let mut stalled_windows = 0;
        for window in 0..windows {
            totals.at += WINDOW;
            totals.commits += commits.min(WINDOW.0 / interval.0.max(1));
            if stalls(window, interval) {
                totals.stalled.0 += WINDOW.0 / 2;
                stalled_windows += 1;
            }
            interval = spacing.update(totals);
        }
        (stalled_windows, interval)
    }

    #[test]
    fn single_stalls_cause_no_spacing() {
        assert_eq!(run(100, |window, _| window % 3 != 0).1, Micros::ZERO);
    }

    #[test]
    fn stalls_of_few_commits_cause_no_spacing() {
        assert_eq!(run_at(100, 100, |_, _| true).1, Micros::ZERO);
    }

    #[test]
    fn stalls_of_large_commits_cause_no_spacing() {
        let mut spacing = CommitSpacing::new(1);
        for window in 1..10 {
            let at = Instant(window * WINDOW.0);
            let totals = Totals { at, commits: window * 200, bytes: (window * 200) << 20, stalled: Micros(at.0 / 2) };
            assert_eq!(spacing.update(totals), Micros::ZERO);
        }
    }

    #[test]
    fn limited_device_is_probed_ever_more_rarely() {
        let ten_minutes = 3_000;
        let (stalled_windows, interval) = run(ten_minutes, |_, interval| interval == Micros::ZERO);
        assert_eq!(stalled_windows, 8);
        assert_eq!(interval, INTERVAL_PER_SHARD);
    }

    #[test]
    fn fast_device_keeps_most_of_its_rate() {
        assert_eq!(run_at(1_000, 20, |_, interval| interval == Micros::ZERO).1, Micros(250));
    }

    #[test]
    fn interval_grows_until_the_stalls_end() {
        let (stalled_windows, interval) = run_at(1_000, 40, |_, interval| interval < Micros(300));
        assert_eq!((stalled_windows, interval), (6, Micros(312)));
    }

    #[test]
    fn spacing_ends_with_the_stalls() {
        assert_eq!(run(50, |window, _| window < 5).1, INTERVAL_PER_SHARD);
        assert_eq!(run(60, |window, _| window < 5).1, Micros::ZERO);
    }
}
