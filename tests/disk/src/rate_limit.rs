//! Byte and operation rates, as enforced by Linux's block throttling or a network volume.

use bytes::Bytes;
use corelog_base::io::Step;

/// Larger reads and writes count as several operations.
const OPERATION_BYTES_MAX: u64 = 256 << 10;

/// The limits of a device, for reads and writes together.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct RateLimit {
    /// Sustained throughput.
    pub bytes_per_second: u64,
    /// Sustained rate of reads, writes and syncs.
    pub operations_per_second: u64,
    /// An idle device saves up the allowance of this many microseconds.
    pub burst_us: u64,
}

/// Two token buckets that admit steps in order. Each is represented by the time at which it is full again.
#[derive(Clone, Debug)]
pub(super) struct RateLimiter {
    limit: RateLimit,
    bytes_full_us: u64,
    operations_full_us: u64,
}

impl RateLimiter {
    pub(super) fn new(limit: RateLimit) -> Self {
        Self { limit, bytes_full_us: 0, operations_full_us: 0 }
    }

    /// Charges a step and returns how long it waits for its tokens.
    pub(super) fn delay_us(&mut self, now_us: u64, step: &Step) -> u64 {
        let bytes = match step {
            Step::Read { len, .. } => *len as u64,
            Step::Write { data, .. } => data.iter().map(Bytes::len).sum::<usize>() as u64,
            Step::Sync { .. } | Step::SyncDir { .. } | Step::SyncAll => 0,
            _ => return 0,
        };
        let operations = bytes.div_ceil(OPERATION_BYTES_MAX).max(1);

        let RateLimit { bytes_per_second, operations_per_second, burst_us } = self.limit;
        self.bytes_full_us = self.bytes_full_us.max(now_us) + bytes * 1_000_000 / bytes_per_second;
        self.operations_full_us = self.operations_full_us.max(now_us) + operations * 1_000_000 / operations_per_second;
        self.bytes_full_us.max(self.operations_full_us).saturating_sub(now_us + burst_us)
    }
}

#[cfg(test)]
mod tests {
    use corelog_base::io::FileId;

    use super::*;

    #[test]
    fn either_limit_delays_steps_after_the_burst() {
        let limit = RateLimit { bytes_per_second: 1_000_000, operations_per_second: 100, burst_us: 20_000 };
        let mut limiter = RateLimiter::new(limit);
        let read = |len| Step::Read { file: FileId(1), offset: 0, len };

        assert_eq!([1, 1, 1].map(|len| limiter.delay_us(0, &read(len))), [0, 0, 10_000]);
        assert_eq!([100_000, 1].map(|len| limiter.delay_us(9_000_000, &read(len))), [80_000, 80_001]);
    }
}
