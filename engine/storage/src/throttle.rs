//! I/O rate limit of compaction and scrubbing.

use corelog_base::types::{Instant, Micros};

/// Delays each operation by the time cost of the previous one. Idle time earns no credit.
#[derive(Debug, Default)]
pub(crate) struct Throttle {
    free_at: Instant,
}

impl Throttle {
    /// Charges `bytes` of I/O.
    pub(crate) fn charge(&mut self, bytes: u64, bytes_per_second: u64, now: Instant) {
        let cost = u128::from(bytes) * 1_000_000 / u128::from(bytes_per_second.max(1));
        let cost = Micros(u64::try_from(cost).unwrap_or(u64::MAX));
        self.free_at = self.free_at.max(now).saturating_add(cost);
    }

    /// Returns the time at which the next operation may start, if it is in the future.
    pub(crate) fn wait_until(&self, now: Instant) -> Option<Instant> {
        (self.free_at > now).then_some(self.free_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_rate_without_burst_credit() {
        let mut throttle = Throttle::default();
        let mut now = Instant(5_000_000);
        let mut bytes = 0_u64;
        while now < Instant(15_000_000) {
            match throttle.wait_until(now) {
                Some(at) => now = at,
                None => {
                    throttle.charge(70_000, 1_000_000, now);
                    bytes += 70_000;
                }
            }
        }
        assert!((9_900_000..=10_070_000).contains(&bytes), "{bytes} bytes in ten seconds");
        now += Micros::from_secs(100);
        throttle.charge(1_000_000, 1_000_000, now);
        assert_eq!(throttle.wait_until(now), Some(now + Micros::from_secs(1)));
        throttle.charge(u64::MAX, 1, now);
        assert_eq!(throttle.wait_until(now), Some(Instant::MAX));
        let mut free = Throttle::default();
        free.charge(1 << 30, u64::MAX, Instant(7));
        assert_eq!(free.wait_until(Instant(7)), None);
    }
}
