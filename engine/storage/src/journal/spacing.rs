//! Spaces commits out on a device that limits its operations per second.
//!
//! A synced commit takes two or three device operations, whatever its size. A volume with a rate limit serves them at full
//! speed until its allowance is used up, and then stalls. Repeated stalls therefore start a *hold*, during which commits keep
//! a minimum interval. If the stalls return right after it, the next hold is twice as long.
//!
//! The usual interval leaves room for write-back. If it lowers the throughput, because the producers have no further requests to
//! send meanwhile, commits instead stay only a little below the rate that they reached while they stalled.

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
/// The usual interval lowers the throughput if less than this percentage remains.
const THROUGHPUT_PERCENT_MIN: u64 = 75;
/// The interval in that case, as a percentage of the mean time between commits in a stalled window.
const SHORT_INTERVAL_PERCENT: u64 = 125;
/// The usual interval for each shard on the device, which leaves half of a basic cloud volume's 3,000 operations per second.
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
    /// Of the appended batches.
    pub(crate) bytes: u64,
    pub(crate) stalled: Micros,
}

/// A period in which commits are spaced.
#[derive(Clone, Copy, Debug)]
struct Hold {
    interval: Micros,
    length: Micros,
    end: Instant,
    /// The bytes per second in the last stalled window, or 0 once the next window was compared with it.
    throughput: u64,
    short_interval: Micros,
}

/// Chooses the minimum time between the commits of one shard.
#[derive(Debug)]
pub(crate) struct CommitSpacing {
    shards: u32,
    usual_interval: Micros,
    window_start: Totals,
    stalled_windows: u32,
    last_hold: Option<Hold>,
}

impl CommitSpacing {
    /// Creates the state for a device that `shards` shards use.
    pub(crate) fn new(shards: u32) -> Self {
        let usual_interval = Micros(INTERVAL_PER_SHARD.0 * u64::from(shards)).min(INTERVAL_MAX);
        Self { shards, usual_interval, window_start: Totals::default(), stalled_windows: 0, last_hold: None }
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
        let bytes = totals.bytes - start.bytes;
        let rate = commits * u64::from(self.shards) * 1_000_000 / elapsed;

        let may_lack_operations = rate >= COMMIT_RATE_MIN && bytes <= commits * COMMIT_BYTES_MAX;
        let is_stalled = may_lack_operations && totals.stalled.0 - start.stalled.0 >= elapsed / STALLED_DIVISOR;
        self.stalled_windows = if is_stalled { self.stalled_windows.saturating_add(1) } else { 0 };
        let keeps_stalling = self.stalled_windows >= STALLED_WINDOWS_MIN;

        let throughput = bytes * 1_000_000 / elapsed;
        let length = match &mut self.last_hold {
            Some(hold) if now < hold.end && !keeps_stalling => {
                if throughput * 100 < hold.throughput * THROUGHPUT_PERCENT_MIN {
                    hold.interval = hold.short_interval;
                }
                // Later changes of the throughput have other causes.
                hold.throughput = 0;
                return hold.interval;
            }
            Some(hold) if now < hold.end => hold.length,
            Some(hold) if now < hold.end + PROBATION && is_stalled => Micros(2 * hold.length.0).min(HOLD_MAX),
            _ if keeps_stalling => HOLD_MIN,
            _ => return Micros::ZERO,
        };

        let interval = self.usual_interval;
        let short_interval = Micros(elapsed * SHORT_INTERVAL_PERCENT / 100 / commits).min(interval);
        self.last_hold = Some(Hold { interval, length, end: now + length, throughput, short_interval });
        self.stalled_windows = 0;
        interval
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

    /// Returns the interval after 40 windows, for producers that have a fixed amount in each commit.
    fn run_with_waiting_producers(stalls_below: Micros) -> Micros {
        let mut spacing = CommitSpacing::new(1);
        let mut totals = Totals::default();
        let mut interval = Micros::ZERO;
        for _ in 0..40 {
            totals.at += WINDOW;
            totals.commits += WINDOW.0 / interval.0.max(200);
            totals.bytes = totals.commits * 1_000;
            totals.stalled.0 += if interval < stalls_below { WINDOW.0 / 2 } else { 0 };
            interval = spacing.update(totals);
        }
        interval
    }

    #[test]
    fn producers_that_wait_for_commits_get_the_shortest_interval_without_stalls() {
        assert_eq!(run_with_waiting_producers(Micros(1)), Micros(250));
        assert_eq!(run_with_waiting_producers(Micros(300)), Micros(312));
    }

    #[test]
    fn spacing_ends_with_the_stalls() {
        assert_eq!(run(50, |window, _| window < 5).1, INTERVAL_PER_SHARD);
        assert_eq!(run(60, |window, _| window < 5).1, Micros::ZERO);
    }
}
