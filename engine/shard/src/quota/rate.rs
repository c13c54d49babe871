//! Sampled rate and token bucket, with Kafka's semantics. Times are monotonic milliseconds.
//!
//! Samples are ordered by start time, and there are at most `count + 1`. A rate is averaged over at least `count - 1`
//! windows, however recent the first sample.

use alloc::collections::VecDeque;

/// Number and length of the sample windows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Windows {
    /// At least 1.
    pub(crate) count: u32,
    pub(crate) length_ms: u64,
}

impl Windows {
    /// Total length in seconds.
    pub(crate) fn span_s(self) -> f64 {
        f64::from(self.count) * self.length_ms as f64 / 1_000.0
    }
}

/// Equivalent of Kafka's `Rate` over a `WindowedSum`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Rate {
    samples: VecDeque<Sample>,
}

/// Usage within one window.
#[derive(Clone, Copy, Debug)]
struct Sample {
    begin_ms: u64,
    last_ms: u64,
    sum: f64,
}

impl Rate {
    /// Records usage. A negative `amount` is a refund.
    pub(crate) fn record(&mut self, windows: Windows, amount: f64, now_ms: u64) {
        match self.samples.back_mut().filter(|sample| now_ms.saturating_sub(sample.begin_ms) < windows.length_ms) {
            Some(sample) => {
                sample.sum += amount;
                sample.last_ms = now_ms;
            }
            None => {
                self.samples.push_back(Sample { begin_ms: now_ms, last_ms: now_ms, sum: amount });
                if self.samples.len() > windows.count as usize + 1 {
                    self.samples.pop_front();
                }
            }
        }
    }

    /// Returns the idle time needed to bring the rate down to `limit`.
    pub(crate) fn excess_ms(&mut self, windows: Windows, limit: f64, now_ms: u64) -> u64 {
        let span_ms = self.span_ms(windows, now_ms);
        let rate = self.sum() / (span_ms / 1_000.0);
        if rate <= limit {
            return 0;
        }
        let excess = (rate - limit) / limit * span_ms;
        // Round to nearest, like Kafka. The cast saturates.
        (excess + 0.5) as u64
    }

    /// Returns the usage per second.
    pub(crate) fn per_second(&self, windows: Windows, now_ms: u64) -> f64 {
        let mut unexpired = self.clone();
        let span_ms = unexpired.span_ms(windows, now_ms);
        let sum = unexpired.sum();
        if sum > 0.0 { sum / (span_ms / 1_000.0) } else { 0.0 }
    }

    /// Returns `true` if there is unexpired usage.
    pub(crate) fn is_used(&mut self, windows: Windows, now_ms: u64) -> bool {
        self.expire(windows, now_ms);
        self.sum() > 0.0
    }

    fn sum(&self) -> f64 {
        self.samples.iter().map(|sample| sample.sum).sum()
    }

    fn expire(&mut self, windows: Windows, now_ms: u64) {
        let span_ms = u64::from(windows.count) * windows.length_ms;
        while self.samples.front().is_some_and(|sample| now_ms.saturating_sub(sample.last_ms) >= span_ms) {
            self.samples.pop_front();
        }
    }

    /// Returns the averaging period: the elapsed time, padded to `count - 1` full windows.
    fn span_ms(&mut self, windows: Windows, now_ms: u64) -> f64 {
        self.expire(windows, now_ms);
        let elapsed_ms = self.samples.front().map_or(0, |sample| now_ms.saturating_sub(sample.begin_ms));
        let full = elapsed_ms / windows.length_ms;
        let missing = u64::from(windows.count - 1).saturating_sub(full);
        (elapsed_ms + missing * windows.length_ms).max(1) as f64
    }
}

/// Equivalent of Kafka's `TokenBucket` (KIP-599).
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TokenBucket {
    /// Balance and time of its last update. `None` is a full bucket.
    state: Option<(f64, u64)>,
}

impl TokenBucket {
    /// Withdraws `tokens`, which may overdraw the bucket. If `strict`, fails while the balance is negative.
    ///
    /// Returns whether the tokens were granted, and the throttle time in milliseconds.
    pub(crate) fn take(&mut self, windows: Windows, limit: f64, tokens: f64, strict: bool, now_ms: u64) -> (bool, u64) {
        let capacity = windows.span_s() * limit;
        let balance = match self.state {
            Some((balance, at_ms)) => (balance + limit * now_ms.saturating_sub(at_ms) as f64 / 1_000.0).min(capacity),
            None => capacity,
        };

        let wait_ms = |balance: f64| if balance < 0.0 { (-balance / limit * 1_000.0 + 0.5) as u64 } else { 0 };
        if strict && balance < 0.0 {
            self.state = Some((balance, now_ms));
            return (false, wait_ms(balance));
        }

        self.state = Some((balance - tokens, now_ms));
        (true, if strict { 0 } else { wait_ms(balance - tokens) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOWS: Windows = Windows { count: 11, length_ms: 1_000 };

    #[test]
    fn burst_is_throttled() {
        let mut rate = Rate::default();
        rate.record(WINDOWS, 10_000.0, 500);
        assert_eq!(rate.excess_ms(WINDOWS, 1_000.0, 500), 0, "ten windows' worth");
        rate.record(WINDOWS, 5_000.0, 500);
        // 15,000 in 10 s is 50% over the limit.
        assert_eq!(rate.excess_ms(WINDOWS, 1_000.0, 500), 5_000);
        assert_eq!(rate.excess_ms(WINDOWS, 1_000.0, 5_500), 5_000, "padded to ten windows");
        // After ten windows, the actual elapsed time is used.
        assert_eq!(rate.excess_ms(WINDOWS, 1_400.0, 11_000), 214);
        assert_eq!(rate.excess_ms(WINDOWS, 1_000.0, 11_499), 4_001);
        assert_eq!(rate.excess_ms(WINDOWS, 1_000.0, 11_500), 0, "the sample is too old");
        assert!(rate.samples.is_empty());
    }

    #[test]
    fn refund_cancels_usage() {
        let mut rate = Rate::default();
        rate.record(WINDOWS, 50_000.0, 0);
        rate.record(WINDOWS, -50_000.0, 10);
        assert_eq!(rate.excess_ms(WINDOWS, 1.0, 20), 0);
    }

    #[test]
    fn samples_are_bounded() {
        let mut rate = Rate::default();
        for second in 0..100 {
            rate.record(WINDOWS, 1_000.0, second * 1_000);
            assert!(rate.samples.len() <= 12);
            assert_eq!(rate.excess_ms(WINDOWS, 1_200.0, second * 1_000), 0);
        }
        assert!(rate.excess_ms(WINDOWS, 900.0, 99_000) > 0);
        let one = Windows { count: 1, length_ms: 1_000 };
        let mut rate = Rate::default();
        rate.record(one, 5.0, 7);
        assert!(rate.excess_ms(one, 1_000.0, 7) > 0, "a millisecond at least");
    }

    #[test]
    fn bucket_can_be_overdrawn() {
        let mut bucket = TokenBucket::default();
        assert_eq!(bucket.take(WINDOWS, 5.0, 100.0, true, 0), (true, 0), "exceeds the capacity of 55");
        assert_eq!(bucket.take(WINDOWS, 5.0, 1.0, true, 1_000), (false, 8_000));
        assert_eq!(bucket.take(WINDOWS, 5.0, 1.0, false, 1_000), (true, 8_200));
        assert_eq!(bucket.take(WINDOWS, 5.0, 1.0, true, 9_200), (true, 0));
        assert_eq!(bucket.take(WINDOWS, 5.0, 0.0, true, 1_000_000), (true, 0));
        assert_eq!(bucket.take(WINDOWS, 5.0, 55.0, false, 1_000_000), (true, 0), "refill stops at capacity");
        assert_eq!(bucket.take(WINDOWS, 5.0, 5.0, false, 1_000_000), (true, 1_000));
    }
}
