//! Token bucket for throttled replication (KIP-73).

use corelog_base::types::{Instant, Micros};

use crate::context::ReplicaContext;

/// The bytes per second and node by which paced moves outrun the appends of a shard.
const MOVE_RATE: u64 = 16 << 20;
/// The time over which the rate of those appends is measured.
const INPUT_WINDOW: Micros = Micros::from_secs(1);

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
    /// The start of the current measurement of appends, and the shard's appended bytes at that time.
    input_since: (Instant, u64),
    /// The result of the last one, in bytes per second.
    input_rate: u64,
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

    /// Returns the rate for moves that pace themselves, or `None` while the shard has no appends that they could delay. It exceeds
    /// the rate of the appends, so every move ends.
    pub(crate) fn move_rate(&mut self, cx: &ReplicaContext<'_>) -> Option<u64> {
        let (since, bytes) = self.input_since;
        let elapsed = cx.now.monotonic.saturating_duration_since(since);
        if elapsed >= INPUT_WINDOW {
            self.input_rate = (cx.logs.appended_bytes() - bytes).saturating_mul(1000).div_ceil(elapsed.as_millis());
            self.input_since = (cx.now.monotonic, cx.logs.appended_bytes());
        }
        (self.input_rate > 0).then(|| self.input_rate + cx.per_shard(MOVE_RATE))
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
