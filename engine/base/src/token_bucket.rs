//! The token bucket behind the configured limits on byte rates.

use crate::types::{Instant, Micros};

/// One byte in tokens. Bytes per second times microseconds are tokens, so frequent refills lose nothing to rounding.
const BYTE: i128 = 1_000_000;

/// A place in the sequence of a bucket's transfers.
#[derive(Clone, Copy, Debug)]
pub struct Ticket(i128);

/// A byte allowance that may be overdrawn, so that a transfer of any size makes progress. It starts empty.
#[derive(Debug, Default)]
pub struct TokenBucket {
    bytes_per_second: u64,
    refilled_at: Instant,
    /// The sum of all refills.
    earned: i128,
    /// The sum of all charges, and of the tokens that exceeded the capacity.
    spent: i128,
}

impl TokenBucket {
    /// Adds the allowance since the last call, up to a balance of `capacity` bytes, and sets the rate from now on.
    pub fn refill(&mut self, now: Instant, bytes_per_second: u64, capacity: u64) {
        let elapsed = now.saturating_duration_since(self.refilled_at);
        self.earned += i128::from(self.bytes_per_second) * i128::from(elapsed.0);
        self.spent = self.spent.max(self.earned - i128::from(capacity) * BYTE);

        self.refilled_at = self.refilled_at.max(now);
        self.bytes_per_second = bytes_per_second.max(1);
    }

    /// Returns the balance in bytes, or 0 if the bucket is overdrawn.
    pub fn available(&self) -> u64 {
        u64::try_from((self.earned - self.spent).max(0) / BYTE).unwrap_or(u64::MAX)
    }

    /// Charges a transfer, or refunds it if `bytes` is negative.
    pub fn charge(&mut self, bytes: i64) {
        self.spent += i128::from(bytes) * BYTE;
    }

    /// Charges a transfer to a bucket that saves nothing up while it is idle.
    pub fn pace(&mut self, bytes: u64, bytes_per_second: u64, now: Instant) {
        self.refill(now, bytes_per_second, 0);
        self.spent += i128::from(bytes) * BYTE;
    }

    /// Drops the debt, the balance and the rate. All tickets are then due.
    pub fn reset(&mut self) {
        let total = self.earned.max(self.spent);
        *self = Self { earned: total, spent: total, ..Self::default() };
    }

    /// Returns the place after all transfers that were charged so far.
    pub fn next_ticket(&self) -> Ticket {
        Ticket(self.spent)
    }

    /// Returns the time by which the transfers before `ticket` are paid, if that is after `now`.
    pub fn ticket_due(&self, ticket: Ticket, now: Instant) -> Option<Instant> {
        let wait = (ticket.0 - self.earned).max(0) / i128::from(self.bytes_per_second.max(1));
        let due = self.refilled_at.saturating_add(Micros(u64::try_from(wait).unwrap_or(u64::MAX)));
        (due > now).then_some(due)
    }

    /// Returns the time at which the next transfer may start, if that is after `now`.
    pub fn wait_until(&self, now: Instant) -> Option<Instant> {
        self.ticket_due(self.next_ticket(), now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oversized_transfers_average_out_to_the_rate() {
        let mut bucket = TokenBucket::default();
        let mut sent = 0;
        for millis in 0..100_000 {
            bucket.refill(Instant(millis * 1_000), 500, 100);
            if bucket.available() > 0 {
                bucket.charge(2_000);
                sent += 2_000;
            }
        }
        assert_eq!(sent, 50_000);
    }

    #[test]
    fn pacing_earns_no_credit_and_takes_extreme_values() {
        let mut bucket = TokenBucket::default();
        for now in [Instant(5), Instant(100_000_000)] {
            bucket.pace(1_000, 1_000, now);
            assert_eq!(bucket.wait_until(now), Some(now + Micros::from_secs(1)));
        }

        let now = Instant(200_000_000);
        bucket.pace(1 << 30, u64::MAX, now);
        assert_eq!(bucket.wait_until(now), None);
        bucket.pace(u64::MAX, 1, now);
        assert_eq!(bucket.wait_until(now), Some(Instant::MAX));
        bucket.reset();
        assert_eq!(bucket.wait_until(now), None);
    }
}
