//! Measurement window and per-interval statistics.
//!
//! A latency is included in the result if its record was scheduled within the window, however late the response
//! arrives.

use std::collections::{BTreeMap, BTreeSet};

use hdrhistogram::Histogram;

use super::schedule::{Due, SECOND};
use crate::outcome::Traffic;

/// Counter of scheduled records still unacknowledged at the end of the run.
pub const OVERDUE: &str = "overdue records";
/// Counter of load generator CPU time, in nanoseconds.
pub const GENERATOR_CPU: &str = "own CPU ns";
/// Counter of the nanoseconds for which a worker was runnable, but waited for a core.
pub const GENERATOR_WAIT: &str = "generator wait";
/// Counter of acknowledged batches.
pub const BATCHES: &str = "batches";
/// Counter of Produce requests.
pub const PRODUCE_REQUESTS: &str = "Produce requests";
/// Counter of the Fetch requests of measured consumers.
pub const FETCH_REQUESTS: &str = "Fetch requests";
/// The records that consumers have yet to receive at the end of an interval. Its sum over several intervals means nothing.
pub const BACKLOG: &str = "backlog";

/// Larger latencies are clamped to this. Records can wait in a backlog for hours.
const LATENCY_MAX: u64 = 86_400 * SECOND;

/// Creates a nanosecond latency histogram. All have the same bounds, so they can be merged.
pub fn histogram() -> Histogram<u64> {
    let histogram = Histogram::new_with_bounds(1, LATENCY_MAX, 3);
    histogram.expect("valid bounds")
}

/// Interval index for responses that arrive after the window.
pub const LATE: i64 = i64::MAX;

/// Time after the window during which the backlog is still sent, in nanoseconds.
pub const GRACE_PERIOD: u64 = 10 * SECOND;

/// A record of the warm-up that completes after it counts if it took longer than this, in nanoseconds. Otherwise, an overloaded
/// broker that spends the window on the backlog of the warm-up would show no latency on the time line.
const WARM_UP_LATENCY_MAX: u64 = 5 * SECOND;

/// Measurement window, in nanoseconds on the load generator's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Window {
    /// The end of the warm-up.
    pub begins: u64,
    /// The end of the measurement.
    pub ends: u64,
    /// Length of a reporting interval.
    pub interval: u64,
}

impl Window {
    /// Returns the index of the interval containing `now`; negative during warm-up.
    pub fn interval_of(&self, now: u64) -> i64 {
        if now >= self.ends {
            return LATE;
        }
        (i128::from(now) - i128::from(self.begins)).div_euclid(i128::from(self.interval)) as i64
    }

    /// Returns the end time of an interval.
    pub fn end_of(&self, interval: i64) -> u64 {
        if interval == LATE {
            return u64::MAX;
        }
        let end = i128::from(self.begins) + (i128::from(interval) + 1) * i128::from(self.interval);
        end.clamp(0, i128::from(self.ends)) as u64
    }

    /// Whether to record the latency of a record that was scheduled at `due` and completes at `now`.
    fn includes_latency(&self, due: u64, now: u64) -> bool {
        due < self.ends && (now < self.begins || due >= self.begins || now - due > WARM_UP_LATENCY_MAX)
    }

    /// Whether `now` is within the window.
    pub fn contains(&self, now: u64) -> bool {
        (self.begins..self.ends).contains(&now)
    }
}

/// Counters and latency histograms of an interval.
#[derive(Clone, Debug, Default)]
pub struct IntervalStats {
    /// Acknowledged records.
    pub input: Traffic,
    /// Consumed records.
    pub output: Traffic,
    /// Latency histograms by name.
    pub times: BTreeMap<&'static str, Histogram<u64>>,
    /// Additional counters by name.
    pub counts: BTreeMap<&'static str, u64>,
    /// Longest time between two acknowledgements that ended in this interval, in nanoseconds.
    pub longest_gap: u64,
    /// Events for the time line.
    pub events: BTreeSet<String>,
}

impl IntervalStats {
    /// Records the latencies of records that completed at `now`.
    pub fn time(&mut self, window: &Window, name: &'static str, due: Due, now: u64) {
        for (at, count) in due.points().filter(|(at, _)| window.includes_latency(*at, now)) {
            self.times.entry(name).or_insert_with(histogram).saturating_record_n(now.saturating_sub(at).max(1), count);
        }
    }

    /// Like [`Self::time`], with the scheduled time of each record.
    pub fn time_each(&mut self, window: &Window, name: &'static str, due_times: &[u64], now: u64) {
        let mut included = due_times.iter().filter(|at| window.includes_latency(**at, now)).peekable();
        if included.peek().is_none() {
            return;
        }

        let times = self.times.entry(name).or_insert_with(histogram);
        for at in included {
            times.saturating_record(now.saturating_sub(*at).max(1));
        }
    }

    /// Marks an event on the time line.
    pub fn mark(&mut self, event: impl Into<String>) {
        self.events.insert(event.into());
    }

    /// Returns p50, p99, p99.9 and the maximum by latency name, in nanoseconds.
    pub fn percentiles(&self) -> BTreeMap<String, [u64; 4]> {
        let mut percentiles = BTreeMap::new();
        for (name, times) in &self.times {
            let at = |quantile| times.value_at_quantile(quantile);
            percentiles.insert((*name).to_owned(), [at(0.5), at(0.99), at(0.999), times.max()]);
        }
        percentiles
    }

    /// Adds to a named counter.
    pub fn count(&mut self, name: &'static str, count: u64) {
        *self.counts.entry(name).or_default() += count;
    }

    /// Returns a named counter; 0 if it was never added to.
    pub fn counter(&self, name: &str) -> u64 {
        self.counts.get(name).copied().unwrap_or(0)
    }

    /// Merges `other` into `self`.
    pub fn add(&mut self, other: &Self) {
        self.input += other.input;
        self.output += other.output;
        self.longest_gap = self.longest_gap.max(other.longest_gap);
        self.events.extend(other.events.iter().cloned());

        for (name, count) in &other.counts {
            self.count(name, *count);
        }
        for (name, times) in &other.times {
            let sum = self.times.entry(name).or_insert_with(histogram);
            sum.add(times).expect("all histograms have the same bounds");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOW: Window = Window { begins: 1000, ends: 2500, interval: 1000 };

    #[test]
    fn interval_zero_starts_after_warm_up() {
        let at = |now| WINDOW.interval_of(now);
        assert_eq!((at(0), at(999), at(1000), at(1999), at(2000), at(9000)), (-1, -1, 0, 0, 1, LATE));
        assert_eq!((WINDOW.end_of(-1), WINDOW.end_of(0), WINDOW.end_of(1)), (1000, 2000, 2500));
    }

    #[test]
    fn latency_is_attributed_by_due_time() {
        let count = |due: u64, now: u64| {
            let mut stats = IntervalStats::default();
            stats.time(&WINDOW, "ack", Due::now(due, 7), now);
            stats.times.get("ack").map_or(0, Histogram::len)
        };
        assert_eq!(count(10, 20), 7, "recorded in a warm-up interval");
        assert_eq!(count(10, 1500), 0);
        assert_eq!(count(1000, 99_000), 7, "late responses are included");
        assert_eq!(count(2500, 2600), 0);
    }

    #[test]
    fn stats_merge() {
        let mut one = IntervalStats { input: Traffic { records: 1, bytes: 10 }, ..Default::default() };
        one.time(&WINDOW, "ack", Due::now(1000, 2), 1100);
        let mut sum = one.clone();
        sum.add(&one);
        assert_eq!((sum.input.records, sum.input.bytes, sum.times["ack"].len()), (2, 20, 4));
    }
}
