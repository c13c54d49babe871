//! Token bucket for throttled replication (KIP-73).

use corelog_base::types::{Instant, Micros};

/// Unused allowance is kept for this long.
const BURST: Micros = Micros::from_millis(200);

/// One byte in the unit of [`Throttle::balance`]. A rate in bytes per second, times microseconds, is in that unit.
const BYTE: i128 = 1_000_000;

/// A byte allowance that may be overdrawn by one transfer.
#[derive(Debug, Default)]
pub(crate) struct Throttle {
    /// In millionths of a byte, so that frequent refills lose nothing to rounding.
    balance: i128,
    refilled_at: Instant,
}

impl Throttle {
    /// Returns the bytes that may be sent now at `rate` bytes per second.
    pub(crate) fn available(&mut self, now: Instant, rate: u64) -> usize {
        let elapsed = now.saturating_duration_since(self.refilled_at);
        self.refilled_at = now;

        // Even the lowest rate must be able to save up one byte.
        let earned = |time: Micros| i128::from(rate.max(1)).saturating_mul(i128::from(time.0));
        let balance_max = earned(BURST).max(BYTE);
        self.balance = self.balance.saturating_add(earned(elapsed)).min(balance_max);
        usize::try_from(self.balance.max(0) / BYTE).unwrap_or(usize::MAX)
    }

    /// Charges a transfer, or refunds it if `bytes` is negative.
    pub(crate) fn charge(&mut self, bytes: i64) {
        self.balance -= i128::from(bytes) * BYTE;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oversized_transfers_average_out_to_the_rate() {
        let mut throttle = Throttle::default();
        let mut sent = 0;
        for millis in 0..100_000 {
            if throttle.available(Instant(millis * 1_000), 500) > 0 {
                throttle.charge(2_000);
                sent += 2_000;
            }
        }
        assert!((50_000..=52_000).contains(&sent), "{sent}");
    }
}
