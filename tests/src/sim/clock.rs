//! A machine's clocks, as functions of simulated time.

use corelog_base::types::Instant;

/// The unit of [`Clock::drift_ppm`].
const MILLION: u128 = 1_000_000;

/// A monotonic clock with its own origin and rate, and the offset of the wall clock. The default is exact.
#[derive(Clone, Copy, Debug, Default)]
pub struct Clock {
    /// The monotonic reading at simulated time zero.
    pub origin_us: u64,
    /// Rate error in parts per million.
    pub drift_ppm: i32,
    /// Offset of the wall clock.
    pub skew_ms: i64,
}

impl Clock {
    fn rate(self) -> u128 {
        MILLION.saturating_add_signed(self.drift_ppm.into())
    }

    /// Returns the monotonic reading at simulated time `now_us`.
    pub(super) fn read(self, now_us: u64) -> Instant {
        Instant(self.origin_us + (u128::from(now_us) * self.rate() / MILLION) as u64)
    }

    /// Returns the first simulated time at which the clock reads at least `reading_us`.
    pub(super) fn time_of(self, reading_us: u64) -> u64 {
        let elapsed = u128::from(reading_us.saturating_sub(self.origin_us));
        u64::try_from((elapsed * MILLION).div_ceil(self.rate())).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadlines_are_reached_exactly() {
        for drift_ppm in [-50_000, 0, 7, 50_000] {
            let clock = Clock { origin_us: 1_000, drift_ppm, skew_ms: 0 };
            for reading in [1_001, 54_321, 987_654_321] {
                let at = clock.time_of(reading);
                assert!(clock.read(at - 1).0 < reading && reading <= clock.read(at).0);
            }
        }
    }
}
