//! The lag of a partition in time: the age of the newest state of the source that the copy has reached.
//!
//! It is measured with the mirror's clock, so it is right for idle partitions and for records with any timestamps. It grows
//! while either cluster is out of reach. Times are Unix milliseconds.

use std::collections::VecDeque;

/// Samples are at least the lag divided by this apart, so their number grows only with its logarithm.
const RESOLUTION: i64 = 16;

#[derive(Debug)]
pub(super) struct Lag {
    /// The copy has all records that the source had at this time.
    complete_ms: i64,
    /// The start of the measurement, until the copy has reached a sample.
    started_ms: Option<i64>,
    /// End offsets of the source that the copy has yet to reach, with their times.
    samples: VecDeque<(i64, i64)>,
    /// Whether an error that needs the operator has stopped the copy.
    pub(super) is_stopped: bool,
}

impl Lag {
    pub(super) fn new(now_ms: i64) -> Self {
        Self { complete_ms: now_ms, started_ms: Some(now_ms), samples: VecDeque::new(), is_stopped: false }
    }

    /// Records that the source ended at or below `end` at `at_ms`. `next_ms` is the timestamp of the next batch to copy.
    pub(super) fn handle_source_end(&mut self, at_ms: i64, end: i64, next_ms: Option<i64>) {
        // Only timestamps tell the age of a backlog from before this process.
        if let (Some(started_ms), Some(next_ms @ 0..)) = (self.started_ms, next_ms) {
            self.complete_ms = next_ms.min(started_ms);
        }

        match self.samples.back_mut() {
            Some((last_end, last_ms)) if *last_end == end => *last_ms = at_ms,
            Some((_, last_ms)) if at_ms - *last_ms <= (at_ms - self.complete_ms) / RESOLUTION => {}
            _ => self.samples.push_back((end, at_ms)),
        }
    }

    pub(super) fn handle_copied(&mut self, copied_end: i64) {
        while let Some(&(end, at_ms)) = self.samples.front()
            && end <= copied_end
        {
            self.complete_ms = at_ms;
            self.started_ms = None;
            self.samples.pop_front();
        }
    }

    pub(super) fn seconds(&self, now_ms: i64) -> f64 {
        (now_ms - self.complete_ms).max(0) as f64 / 1e3
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uses_timestamps_only_for_the_initial_backlog() {
        let mut lag = Lag::new(60_000);
        lag.handle_source_end(61_000, 10, Some(1_000));
        lag.handle_copied(9);
        assert_eq!(lag.seconds(61_000), 60.0);

        lag.handle_copied(10);
        lag.handle_source_end(62_000, 11, Some(1_000));
        assert_eq!(lag.seconds(62_000), 1.0);

        // An idle source, and then a silent one.
        lag.handle_source_end(90_000, 11, None);
        lag.handle_copied(11);
        assert_eq!([lag.seconds(90_000), lag.seconds(95_000)], [0.0, 5.0]);
    }

    #[test]
    fn long_backlog_takes_few_samples() {
        let mut lag = Lag::new(0);
        for second in 1..=100_000 {
            lag.handle_source_end(second * 1_000, second, None);
            lag.handle_copied(second / 2);
            assert!(lag.samples.len() < 100);
        }
        assert!((50_000.0..53_000.0).contains(&lag.seconds(100_000_000)));
    }
}
