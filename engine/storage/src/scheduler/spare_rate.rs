//! Congestion control for background I/O.
//!
//! The signal is the fraction of a period for which commits were delayed. A rate-limited device gives no warning before its
//! limit, so the rate grows slowly after a decrease, and faster the longer no delay follows.

use corelog_base::types::{Instant, Micros};

/// The interval between adjustments. Linux enforces I/O limits in slices of up to this length.
const PERIOD: Micros = Micros::from_millis(100);
/// The lowest rate of all shards together, and of one shard, in bytes per second.
const DEVICE_RATE_MIN: u64 = 16 << 20;
const SHARD_RATE_MIN: u64 = 2 << 20;
const RATE_MAX: u64 = 64 << 30;
/// The delay that background work may add, in millionths of the time: 1%, to protect the 99th percentile.
const DELAY_TOLERANCE: u64 = 10_000;
/// A device that delays commits for more of the time than this, even at the lowest rate, has nothing to spare.
const SATURATED_DELAY: u64 = 400_000;
/// Optional work waits while the delay at the lowest rate is above this.
const OPTIONAL_DELAY_MAX: u64 = 100_000;
/// The rate grows by `growth / GROWTH_DIVISOR` per period.
const GROWTH_DIVISOR: u64 = 128;
const GROWTH_MAX: u64 = 32;
/// The baseline approaches the delay by this fraction per period, but rises only near the lowest rate.
const BASELINE_DIVISOR: u64 = 4;
/// It also loses this fraction, so that lasting delay is measured at the lowest rate again from time to time.
const BASELINE_EXPIRY_DIVISOR: u64 = 512;

/// An estimate of the rate that a shard's background work can use without delaying commits.
#[derive(Debug)]
pub(super) struct SpareRate {
    rate: u64,
    rate_min: u64,
    growth: u64,
    /// The usual delay at the lowest rate, in millionths of the time. Pacing cannot remove it.
    baseline: u64,
    /// Whether work has waited for tokens in this period.
    has_demand: bool,
    period_end: Instant,
    /// The device's total delay when the period began.
    delay_before: Micros,
}

impl SpareRate {
    pub(super) fn new(shards: u32) -> Self {
        let rate_min = (DEVICE_RATE_MIN / u64::from(shards)).max(SHARD_RATE_MIN);
        Self {
            rate: rate_min,
            rate_min,
            growth: 0,
            baseline: 0,
            has_demand: false,
            period_end: Instant::ZERO,
            delay_before: Micros::ZERO,
        }
    }

    /// Returns the rate in bytes per second.
    pub(super) fn get(&self) -> u64 {
        self.rate
    }

    /// Returns the lower bound of the rate.
    pub(super) fn lowest(&self) -> u64 {
        self.rate_min
    }

    /// Returns whether the rate is at or near its lower bound.
    pub(super) fn is_lowest(&self) -> bool {
        self.rate <= self.rate_min + self.rate_min / 8
    }

    /// Returns whether the device has shown that it has time for work that need not be done.
    pub(super) fn admits_optional_work(&self) -> bool {
        !self.is_lowest() && self.baseline <= OPTIONAL_DELAY_MAX
    }

    pub(super) fn record_demand(&mut self) {
        self.has_demand = true;
    }

    #[inline]
    pub(super) fn is_due(&self, now: Instant) -> bool {
        now >= self.period_end
    }

    /// Adjusts the rate, given the device's total delay.
    pub(super) fn update(&mut self, now: Instant, total_delay: Micros) {
        let length = PERIOD.0 + now.saturating_duration_since(self.period_end).0;
        let delay = total_delay.saturating_sub(self.delay_before).0.min(length).saturating_mul(1_000_000) / length;

        // Delay ends a period of growth at once. After a decrease, the device gets a whole period to recover.
        let is_congested = delay > 2 * self.baseline + DELAY_TOLERANCE || self.baseline > SATURATED_DELAY;
        let ends_early = is_congested && self.growth > 0;
        if !self.is_due(now) && !ends_early {
            return;
        }
        self.period_end = now + PERIOD;
        self.delay_before = total_delay;

        self.baseline -= self.baseline.saturating_sub(delay) / BASELINE_DIVISOR;
        self.baseline -= self.baseline / BASELINE_EXPIRY_DIVISOR;
        if self.is_lowest() {
            self.baseline += delay.saturating_sub(self.baseline) / BASELINE_DIVISOR;
        }

        if is_congested {
            self.growth = 0;
            self.rate -= self.rate / 3;
        } else if self.has_demand {
            self.growth = (self.growth + 1).min(GROWTH_MAX);
            self.rate += self.rate * self.growth / GROWTH_DIVISOR;
        } else {
            // A rate that is not used is not tested either.
            self.growth = self.growth.saturating_sub(1);
            self.rate -= self.rate / 8;
        }
        self.rate = self.rate.clamp(self.rate_min, RATE_MAX);
        self.has_demand = false;
    }
}
