//! The rate that a device has shown that it can sustain.
//!
//! Shared volumes delay commits now and then at any load. That keeps the [spare rate](super::spare_rate) low, since it cannot
//! tell such delay from congestion. But staying well below a rate that the device has reached before causes no congestion.
//! While that leaves write-back too little, it *probes* by exceeding the rate, until the device is saturated.
//!
//! The estimate can be too high: a probe overshoots, burst credits run out, and reads may have a limit of their own. A device that
//! is only a little over its limit stalls as a shared one does. A *trial* tells them apart: it lowers the estimate to the rate
//! that was recently written, and restores it if the stalls go on.

use corelog_base::types::{Instant, Micros};

/// The length of a measurement. It is long enough that the burst which a rate limit allows does not count for much.
const WINDOW: Micros = Micros::from_secs(1);
/// A device is saturated if it delays commits for more than this percentage of the time, in this many samples in a row.
const SATURATED_PERCENT: u64 = 40;
const SATURATED_SAMPLES: u32 = 2;
/// The percentage of the sustained rate that commits and write-back may take together, usually and in a probe.
const USABLE_PERCENT: u64 = 75;
const PROBE_PERCENT: u64 = 125;
/// A device that sustains this many times the rate of its commits needs no probe: copying a backlog outpaces them.
const SUFFICIENT_FACTOR: u64 = 5;
/// The time without probes after saturation. A probe that reaches the limit delays far less than 1% of its commits.
const PROBE_PAUSE: Micros = Micros::from_secs(120);
/// The windows by which stalls are judged, and the length of a trial. They cover several of the copier's rounds.
const RECENT_WINDOWS: usize = 5;
/// The stalled time per second that write-back may add, in microseconds.
const STALL_TOLERANCE: u64 = 30_000;
/// The baseline approaches a lower stall level by this fraction per window.
const BASELINE_DIVISOR: u64 = 4;

/// The I/O of commits and write-back.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    pub(super) committed_bytes: u64,
    /// In the scheduler's tokens, which include reads and operations.
    pub(super) write_back_cost: u64,
    pub(super) written_back_bytes: u64,
}

/// The counters of all shards on a device at one time.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct DeviceTotals {
    pub(super) at: Instant,
    pub(super) usage: Usage,
    pub(super) delay: Micros,
    pub(super) stalled: Micros,
}

/// The measurements of one window, per second.
#[derive(Clone, Copy, Debug, Default)]
struct Window {
    written_bytes: u64,
    stalled_micros: u64,
}

/// A running trial, with the values from before it.
#[derive(Clone, Copy, Debug)]
struct Trial {
    remaining_windows: usize,
    stall_level: u64,
    rate: u64,
    may_probe_at: Instant,
}

/// An estimate of the rate that commits leave unused. Rates are in bytes per second.
#[derive(Debug, Default)]
pub(super) struct SustainedRate {
    rate: u64,
    /// The rate of the commits since the previous sample, so that a peak takes effect at once.
    commit_rate: u64,
    previous: DeviceTotals,
    window_start: DeviceTotals,
    /// The latest first.
    recent: [Window; RECENT_WINDOWS],
    /// The [stall level](Self::stall_level) that a lower rate does not remove.
    baseline: u64,
    trial: Option<Trial>,
    delayed_samples: u32,
    may_probe_at: Instant,
}

impl SustainedRate {
    /// Returns the rate that the write-back of all shards together may use.
    pub(super) fn unused(&self) -> u64 {
        let is_probing = self.previous.at >= self.may_probe_at && self.rate < SUFFICIENT_FACTOR * self.commit_rate;
        let percent = if is_probing { PROBE_PERCENT } else { USABLE_PERCENT };
        (self.rate / 100 * percent).saturating_sub(self.commit_rate)
    }

    /// Adds a sample.
    pub(super) fn update(&mut self, totals: DeviceTotals) {
        let previous = core::mem::replace(&mut self.previous, totals);
        let elapsed = totals.at.saturating_duration_since(previous.at);
        self.commit_rate = per_second(totals.usage.committed_bytes - previous.usage.committed_bytes, elapsed);

        let is_delayed = totals.delay.saturating_sub(previous.delay).0 > elapsed.0 / 100 * SATURATED_PERCENT;
        self.delayed_samples = if is_delayed { self.delayed_samples.saturating_add(1) } else { 0 };
        if self.delayed_samples >= SATURATED_SAMPLES {
            // The device's limit may have fallen.
            self.rate = self.recent[0].written_bytes.max(self.rate / 2);
            self.may_probe_at = totals.at + PROBE_PAUSE;
            self.trial = None;
        }

        if totals.at >= self.window_start.at + WINDOW {
            self.end_window(totals);
            self.judge_stalls(totals.at);
        }
    }

    fn end_window(&mut self, end: DeviceTotals) {
        let start = core::mem::replace(&mut self.window_start, end);
        let elapsed = end.at.saturating_duration_since(start.at);
        let committed = end.usage.committed_bytes - start.usage.committed_bytes;
        let cost = committed + end.usage.write_back_cost - start.usage.write_back_cost;
        let written = committed + end.usage.written_back_bytes - start.usage.written_back_bytes;

        self.rate = self.rate.max(per_second(cost, elapsed));
        self.recent.rotate_right(1);
        self.recent[0] = Window {
            written_bytes: per_second(written, elapsed),
            stalled_micros: per_second(end.stalled.0 - start.stalled.0, elapsed),
        };
    }

    /// Returns the stalled time of the second worst recent window. Any disk stalls once in a while.
    fn stall_level(&self) -> u64 {
        let mut stalls = self.recent.map(|window| window.stalled_micros);
        stalls.sort_unstable();
        stalls[RECENT_WINDOWS - 2]
    }

    /// Starts, continues or ends a trial.
    fn judge_stalls(&mut self, now: Instant) {
        let stall_level = self.stall_level();
        match &mut self.trial {
            Some(trial) if trial.remaining_windows > 1 => trial.remaining_windows -= 1,
            Some(trial) => {
                let has_helped = stall_level < trial.stall_level / 2;
                if !has_helped {
                    self.rate = self.rate.max(trial.rate);
                    self.may_probe_at = trial.may_probe_at;
                }
                self.baseline = stall_level;
                self.trial = None;
            }
            None if stall_level > 2 * self.baseline + STALL_TOLERANCE => {
                self.trial = Some(Trial {
                    remaining_windows: RECENT_WINDOWS,
                    stall_level,
                    rate: self.rate,
                    may_probe_at: self.may_probe_at,
                });

                // The other windows may precede a fall of the limit.
                let stalled = self.recent.iter().filter(|window| window.stalled_micros >= stall_level);
                let written = stalled.map(|window| window.written_bytes).max().expect("a window has that level");
                self.rate = self.rate.min(written);
                self.may_probe_at = now + PROBE_PAUSE;
            }
            None => self.baseline -= self.baseline.saturating_sub(stall_level) / BASELINE_DIVISOR,
        }
    }
}

fn per_second(amount: u64, elapsed: Micros) -> u64 {
    amount.saturating_mul(1_000_000) / elapsed.0.max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1_000_000;
    const PERIOD: Micros = Micros::from_millis(100);

    /// Adds a period with these rates, in which commits were stalled for `stalled`.
    fn advance(sustained: &mut SustainedRate, commits: u64, writes: u64, reads: u64, stalled: Micros) {
        let mut totals = sustained.previous;
        totals.at += PERIOD;
        totals.usage.committed_bytes += commits / 10;
        totals.usage.write_back_cost += (writes + reads) / 10;
        totals.usage.written_back_bytes += writes / 10;
        totals.delay.0 += stalled.0;
        totals.stalled.0 += stalled.0;
        sustained.update(totals);
    }

    /// Runs write-back at the unused rate for `periods` beside `commits` MB/s, on a device that allows `limit` MB/s and also
    /// stalls in every third period. Returns the unused rate in MB/s, and the number of periods above the limit.
    fn run(sustained: &mut SustainedRate, periods: u64, commits: u64, limit: u64) -> (u64, u64) {
        let available = (limit - commits) * MB;
        let mut saturated = 0;
        for period in 0..periods {
            let wanted = sustained.unused();
            let is_saturated = wanted > available;
            saturated += u64::from(is_saturated);

            let stalled = if is_saturated || period % 3 == 0 { Micros(PERIOD.0 / 2) } else { Micros::ZERO };
            advance(sustained, commits * MB, wanted.min(available), 0, stalled);
        }
        (sustained.unused() / MB, saturated)
    }

    /// Runs write-back for ten minutes on a device that stalls for the rest of a period once its allowance is used up, as with
    /// Linux's limits. After each second of writing, it reads for `read_periods` without a limit. Returns the stalled time.
    fn run_throttled(sustained: &mut SustainedRate, commits: u64, limit: u64, read_periods: u64) -> Micros {
        let available = (limit - commits) * MB;
        let before = sustained.previous.stalled;
        for period in 0..6_000 {
            let wanted = sustained.unused();
            if period % (10 + read_periods) >= 10 {
                advance(sustained, commits * MB, 0, wanted, Micros::ZERO);
            } else {
                let stalled = Micros(PERIOD.0 * wanted.saturating_sub(available) / wanted.max(1));
                advance(sustained, commits * MB, wanted.min(available), 0, stalled);
            }
        }
        sustained.previous.stalled.saturating_sub(before)
    }

    #[test]
    fn a_slight_overload_does_not_last() {
        for burst_rate in [0, 170, 200, 250, 600] {
            for commits in [10, 30, 60, 95] {
                for read_periods in [0, 15] {
                    let mut sustained = SustainedRate { rate: burst_rate * MB, ..SustainedRate::default() };
                    let stalled = run_throttled(&mut sustained, commits, 125, read_periods);

                    // At 170 MB/s, the usable rate exceeds the limit by less than the tolerance.
                    let percent_max = if burst_rate == 170 { 3 } else { 1 };
                    let case = (burst_rate, commits, read_periods);
                    assert!(stalled < Micros::from_secs(6 * percent_max), "{case:?}: {stalled:?}");
                }
            }
        }
    }

    #[test]
    fn write_back_keeps_up_at_a_third_of_the_limit_after_a_trial() {
        let mut sustained = SustainedRate { rate: 220 * MB, ..SustainedRate::default() };
        run_throttled(&mut sustained, 42, 125, 0);
        assert!((42 * MB..83 * MB).contains(&sustained.unused()), "{sustained:?}");
    }

    #[test]
    fn write_back_keeps_up_at_a_quarter_of_the_limit_despite_irregular_delay() {
        let mut sustained = SustainedRate::default();
        run(&mut sustained, 100, 32, 125);

        let (unused, saturated) = run(&mut sustained, 6_000, 32, 125);
        assert!(unused >= 32 && saturated <= 20, "{unused} MB/s, saturated in {saturated} periods");
    }

    #[test]
    fn light_load_never_saturates_the_device() {
        let (unused, saturated) = run(&mut SustainedRate::default(), 6_000, 10, 125);
        assert!(unused >= 25 && saturated == 0, "{unused} MB/s, saturated in {saturated} periods");
    }

    #[test]
    fn peak_takes_the_unused_rate_at_once() {
        let mut sustained = SustainedRate::default();
        run(&mut sustained, 100, 40, 125);
        assert_eq!(run(&mut sustained, 1, 100, 125).0, 0);
    }

    #[test]
    fn saturation_reveals_a_lower_limit() {
        let mut sustained = SustainedRate::default();
        run(&mut sustained, 100, 100, 400);
        run(&mut sustained, 30, 40, 125);
        assert_eq!(run(&mut sustained, 100, 40, 125).1, 0);
    }
}
