//! Rate, mean and maximum of recent samples, like Kafka's `SampledStat`.

use crate::types::Instant;

/// Length of one interval: Kafka's default `metrics.sample.window.ms`.
const INTERVAL_US: u64 = 30_000_000;

/// The samples of the current and the previous interval, that is, of the last 30 to 60 seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Window {
    intervals: [Interval; 2],
    total: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Interval {
    number: u64,
    count: u64,
    sum: u64,
    max: u64,
}

/// The statistics of a [`Window`] at one time.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct WindowStats {
    /// Sum of all samples since startup.
    pub total: u64,
    /// Sum of the recent samples per second.
    pub rate: f64,
    /// Mean of the recent samples, if there are any.
    pub mean: Option<f64>,
    /// Largest recent sample.
    pub max: Option<f64>,
}

impl Window {
    /// Records one sample.
    pub fn record(&mut self, now: Instant, value: u64) {
        let number = now.0 / INTERVAL_US;
        let interval = &mut self.intervals[(number % 2) as usize];
        if interval.number != number {
            *interval = Interval { number, ..Interval::default() };
        }

        interval.count += 1;
        interval.sum += value;
        interval.max = interval.max.max(value);
        self.total += value;
    }

    /// Returns the statistics at `now`.
    pub fn stats(&self, now: Instant) -> WindowStats {
        let recent = || self.intervals.iter().filter(|it| it.count > 0 && it.number + 1 >= now.0 / INTERVAL_US);
        let count: u64 = recent().map(|it| it.count).sum();
        let sum: u64 = recent().map(|it| it.sum).sum();
        WindowStats {
            total: self.total,
            rate: sum as f64 * 1e6 / (INTERVAL_US + now.0 % INTERVAL_US) as f64,
            mean: if count > 0 { Some(sum as f64 / count as f64) } else { None },
            max: recent().map(|it| it.max).max().map(|max| max as f64),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_expire_after_two_intervals() {
        let mut window = Window::default();
        let at = |seconds: u64| Instant(seconds * 1_000_000);
        [(5, 70), (31, 20), (39, 30)].into_iter().for_each(|(seconds, value)| window.record(at(seconds), value));
        assert_eq!(window.stats(at(40)), WindowStats { total: 120, rate: 3.0, mean: Some(40.0), max: Some(70.0) });
        window.record(at(61), 10);
        assert_eq!(window.stats(at(60)), WindowStats { total: 130, rate: 2.0, mean: Some(20.0), max: Some(30.0) });
        assert_eq!(window.stats(at(120)), WindowStats { total: 130, ..WindowStats::default() });
    }
}
