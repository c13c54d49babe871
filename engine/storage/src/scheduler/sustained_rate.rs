//! The rate that a device has shown that it can sustain.
//!
//! Shared volumes delay commits now and then at any load. That keeps the [spare rate](super::spare_rate) low, since it cannot
//! tell such delay from congestion. But staying well below a rate that the device has reached before causes no congestion.
//! While that leaves write-back too little, it *probes* by exceeding the rate, until the device is saturated.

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

/// The counters of all shards on a device at one time.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct DeviceTotals {
    pub(super) at: Instant,
    pub(super) committed_bytes: u64,
    /// The cost of write-back, in the scheduler's tokens.
    pub(super) write_back_cost: u64,
    pub(super) delay: Micros,
}

/// An estimate of the rate that commits leave unused. Rates are in bytes per second.
#[derive(Debug, Default)]
pub(super) struct SustainedRate {
    rate: u64,
    /// The rate of the commits since the previous sample, so that a peak takes effect at once.
    commit_rate: u64,
    previous: DeviceTotals,
    window_start: DeviceTotals,
    last_window_rate: u64,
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
        self.commit_rate = per_second(totals.committed_bytes - previous.committed_bytes, elapsed);

        let is_delayed = totals.delay.saturating_sub(previous.delay).0 > elapsed.0 / 100 * SATURATED_PERCENT;
        self.delayed_samples = if is_delayed { self.delayed_samples.saturating_add(1) } else { 0 };
        if self.delayed_samples >= SATURATED_SAMPLES {
            // The device's limit may have fallen.
            self.rate = self.last_window_rate.max(self.rate - self.rate / 8);
            self.may_probe_at = totals.at + PROBE_PAUSE;
        }

        let start = self.window_start;
        let elapsed = totals.at.saturating_duration_since(start.at);
        if elapsed >= WINDOW {
            let used = totals.committed_bytes - start.committed_bytes + totals.write_back_cost - start.write_back_cost;
            self.last_window_rate = per_second(used, elapsed);
            self.rate = self.rate.max(self.last_window_rate);
            self.window_start = totals;
        }
    }
}

fn per_second(bytes: u64, elapsed: Micros) -> u64 {
    bytes.saturating_mul(1_000_000) / elapsed.0.max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1_000_000;
    const PERIOD: Micros = Micros::from_millis(100);

    /// Runs write-back at the unused rate for `periods` beside `commits` MB/s, on a device that allows `limit` MB/s and also
    /// stalls in every third period. Returns the unused rate in MB/s, and the number of periods above the limit.
    fn run(sustained: &mut SustainedRate, periods: u64, commits: u64, limit: u64) -> (u64, u64) {
        let mut totals = sustained.previous;
        let mut saturated = 0;
        for period in 0..periods {
            let wanted = commits * MB + sustained.unused();
            let is_saturated = wanted > limit * MB;
            saturated += u64::from(is_saturated);

            totals.at += PERIOD;
            totals.committed_bytes += commits * MB / 10;
            totals.write_back_cost += (wanted.min(limit * MB) - commits * MB) / 10;
            if is_saturated || period % 3 == 0 {
                totals.delay.0 += PERIOD.0 / 2;
            }
            sustained.update(totals);
        }
        (sustained.unused() / MB, saturated)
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
