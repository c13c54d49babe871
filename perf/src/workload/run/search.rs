//! The search for the highest sustainable rate.
//!
//! Short trials double the rate until one fails, and then bisect. Caches can absorb an excess for the length of a trial, so the
//! result must also pass a trial of the workload's full duration. If it does not, the rate is lowered until it does.

use super::definition::RATE_MAX;
use crate::load::context::END_TO_END;
use crate::load::worker_pool::Measurement;
use crate::outcome::Trial;

const FIRST_RATE: u64 = 10_000;
const RATE_MIN: u64 = 10;

/// Bisection ends when the failed rate is at most this much above the sustained one.
const PRECISION: f64 = 1.07;

/// The fraction of the scheduled records that producers and consumers must handle within a trial.
const SUSTAINED_FRACTION: f64 = 0.98;

/// The factor on the rate after each failed full trial. The search fails after the last.
const RETREATS: [f64; 5] = [0.9, 0.85, 0.75, 0.6, 0.5];

/// The next thing to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// A short trial at this rate.
    Probe(u64),
    /// A trial of the full duration.
    Confirm(u64),
    Found(u64),
    NotFound,
}

#[derive(Debug)]
pub(super) struct Search {
    step: Step,
    highest_sustained: Option<u64>,
    lowest_failed: Option<u64>,
    is_retry: bool,
    retreats: usize,
}

impl Search {
    pub(super) fn new() -> Self {
        Self {
            step: Step::Probe(FIRST_RATE),
            highest_sustained: None,
            lowest_failed: None,
            is_retry: false,
            retreats: 0,
        }
    }

    pub(super) fn step(&self) -> Step {
        self.step
    }

    /// Takes the result of the current step.
    pub(super) fn handle_trial(&mut self, trial: &Trial) {
        self.step = match self.step {
            Step::Probe(rate) => self.after_probe(rate, trial.is_sustained),
            Step::Confirm(rate) if trial.is_sustained => Step::Found(rate),
            Step::Confirm(rate) => {
                let factor = RETREATS.get(self.retreats).copied().unwrap_or(0.0);
                self.retreats += 1;
                let lower = (trial.achieved.min(rate as f64) * factor) as u64;
                if lower < RATE_MIN { Step::NotFound } else { Step::Confirm(lower) }
            }
            Step::Found(_) | Step::NotFound => panic!("the search is over"),
        };
    }

    fn after_probe(&mut self, rate: u64, is_sustained: bool) -> Step {
        // One stall, or a JVM that is still compiling, must not end the doubling.
        self.is_retry = !is_sustained && !self.is_retry && self.lowest_failed.is_none();
        if self.is_retry {
            return Step::Probe(rate);
        }

        if is_sustained {
            self.highest_sustained = Some(rate);
        } else {
            self.lowest_failed = Some(rate);
        }
        match (self.highest_sustained, self.lowest_failed) {
            (None, _) if rate / 4 < RATE_MIN => Step::NotFound,
            (None, _) => Step::Probe(rate / 4),
            (Some(low), None) if low * 2 <= RATE_MAX => Step::Probe(low * 2),
            (Some(low), Some(high)) if high as f64 > low as f64 * PRECISION + 1.0 => Step::Probe(low.midpoint(high)),
            (Some(low), _) => Step::Confirm(low),
        }
    }
}

/// Judges a measurement at the `offered` rate. The limit applies to the end-to-end latency or, without consumers, to the producers'.
pub(super) fn judge(measured: &Measurement, offered: u64, subscriptions: u32, p99_limit_ms: Option<f64>) -> Trial {
    let stats = &measured.stats;
    let required = (offered as f64 * measured.seconds * SUSTAINED_FRACTION) as u64;
    let has_kept_up = stats.input.records >= required && stats.output.records >= required * u64::from(subscriptions);

    let limited = stats.times.get(END_TO_END).or(stats.times.values().next());
    let p99_ms = limited.map_or(f64::INFINITY, |times| times.value_at_quantile(0.99) as f64 / 1e6);
    Trial {
        offered,
        achieved: stats.input.records as f64 / measured.seconds,
        latencies: stats.percentiles(),
        is_sustained: has_kept_up && p99_limit_ms.is_none_or(|limit| p99_ms <= limit),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::interval_stats::histogram;

    /// Searches a broker that takes `burst` records per second in a short trial and `steady` in a full one, and none in trial `stall`.
    fn find(burst: u64, steady: u64, stall: Option<usize>) -> Option<u64> {
        let mut search = Search::new();
        for number in 0..30 {
            let (offered, capacity) = match search.step() {
                Step::Probe(rate) => (rate, if stall == Some(number) { 0 } else { burst }),
                Step::Confirm(rate) => (rate, steady),
                Step::Found(rate) => return Some(rate),
                Step::NotFound => return None,
            };
            let achieved = offered.min(capacity) as f64;
            search.handle_trial(&Trial { offered, achieved, is_sustained: offered <= capacity, ..Trial::default() });
        }
        panic!("too many trials")
    }

    #[test]
    fn finds_the_steady_capacity() {
        for (burst, steady, stall) in
            [(300, 300, None), (777_000, 777_000, None), (777_000, 777_000, Some(2)), (5_000_000, 600_000, None)]
        {
            let found = find(burst, steady, stall).unwrap();
            assert!((steady * 9 / 10..=steady).contains(&found), "{found} of {steady}");
        }
        assert_eq!(find(0, 0, None), None);
        assert_eq!(find(50_000, 0, None), None);
    }

    #[test]
    fn producers_consumers_and_latency_all_count() {
        let is_sustained = |input, output, limit| {
            let mut measured = Measurement { seconds: 10.0, ..Measurement::default() };
            measured.stats.input.records = input;
            measured.stats.output.records = output;
            measured.stats.times.entry(END_TO_END).or_insert_with(histogram).record(8_000_000).unwrap();
            judge(&measured, 100, 2, limit).is_sustained
        };
        assert!(is_sustained(995, 1990, None) && is_sustained(995, 1990, Some(10.0)));
        assert!(!is_sustained(950, 1990, None));
        assert!(!is_sustained(995, 1900, None));
        assert!(!is_sustained(995, 1990, Some(5.0)));
    }
}
