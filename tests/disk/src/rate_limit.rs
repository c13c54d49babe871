//! Byte and operation rates, as enforced by Linux's block throttling or a network volume.

use bytes::Bytes;
use corelog_base::io::Step;

/// Larger reads and writes count as several operations.
const OPERATION_BYTES_MAX: u64 = 256 << 10;

/// The limits of a device.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct RateLimit {
    /// Sustained throughput.
    pub bytes_per_second: u64,
    /// Sustained rate of operations.
    pub operations_per_second: u64,
    /// An idle device saves up the allowance of this many microseconds.
    pub burst_us: u64,
    /// The allowance is granted for a time slice of this many microseconds at once, as by Linux's `io.max`.
    pub slice_us: u64,
    /// The operations that a sync adds to a durable write.
    pub sync_operations: u64,
    /// Whether reads and writes share the limits. Otherwise each direction has them.
    pub is_shared: bool,
    /// Whether the times for operations and for bytes add up, like seeks and transfers.
    pub is_rotational: bool,
    /// The device is twice as fast for this many bytes.
    pub credit_bytes: u64,
}

impl RateLimit {
    /// A basic cloud volume as the benchmarks emulate it, with a control group.
    pub const CLOUD_VOLUME: Self =
        Self { slice_us: 100_000, sync_operations: 2, is_shared: false, ..Self::shared(125_000_000, 3_000, 0) };
    /// A smaller one, with other proportions.
    pub const SMALL_VOLUME: Self =
        Self { bytes_per_second: 60_000_000, operations_per_second: 1_000, ..Self::CLOUD_VOLUME };
    /// A volume with one limit for reads and writes.
    pub const SHARED_VOLUME: Self = Self::shared(125_000_000, 3_000, 40_000);
    /// A volume whose burst credits run out.
    pub const BURST_VOLUME: Self = Self { credit_bytes: 2_000_000_000, ..Self::SHARED_VOLUME };
    /// A local NVMe drive.
    pub const NVME: Self = Self::shared(2_000_000_000, 500_000, 0);
    /// A hard disk behind a write cache.
    pub const HARD_DISK: Self = Self { is_rotational: true, ..Self::shared(180_000_000, 500, 20_000) };

    /// Returns plain token buckets for reads and writes together.
    pub const fn shared(bytes_per_second: u64, operations_per_second: u64, burst_us: u64) -> Self {
        Self {
            bytes_per_second,
            operations_per_second,
            burst_us,
            slice_us: 1,
            sync_operations: 0,
            is_shared: true,
            is_rotational: false,
            credit_bytes: 0,
        }
    }
}

/// Token buckets that admit steps in order. Each is represented by the time at which it is full again.
#[derive(Clone, Debug)]
pub struct RateLimiter {
    limit: RateLimit,
    /// The buckets for bytes and operations: of writes, and of reads if they have their own.
    full_us: [[u64; 2]; 2],
}

impl RateLimiter {
    /// Creates an idle device.
    pub fn new(limit: RateLimit) -> Self {
        Self { limit, full_us: [[0; 2]; 2] }
    }

    /// Charges a step and returns how long it waits for its tokens.
    pub fn delay_us(&mut self, now_us: u64, step: &Step) -> u64 {
        let limit = self.limit;
        let (bytes, is_synced) = match step {
            Step::Read { len, .. } => (*len as u64, false),
            Step::Write { data, durable, .. } => (data.iter().map(Bytes::len).sum::<usize>() as u64, *durable),
            Step::Sync { .. } | Step::SyncDir { .. } | Step::SyncAll { .. } => (0, true),
            _ => return 0,
        };
        let transfers = if limit.is_rotational { 1 } else { bytes.div_ceil(OPERATION_BYTES_MAX) };
        let operations = (transfers + u64::from(is_synced) * limit.sync_operations).max(1);

        let speed = if limit.credit_bytes > 0 { 2 } else { 1 };
        self.limit.credit_bytes = limit.credit_bytes.saturating_sub(bytes);
        let operations_us = operations * 1_000_000 / (speed * limit.operations_per_second);
        let seek_us = if limit.is_rotational { operations_us } else { 0 };
        let bytes_us = seek_us + bytes * 1_000_000 / (speed * limit.bytes_per_second);

        let slice_start = |us: u64| us - us % limit.slice_us;
        let direction = usize::from(!limit.is_shared && matches!(step, Step::Read { .. }));
        let [bytes_full_us, operations_full_us] = &mut self.full_us[direction];
        *bytes_full_us = slice_start(now_us).max(*bytes_full_us) + bytes_us;
        *operations_full_us = slice_start(now_us).max(*operations_full_us) + operations_us;
        slice_start(*bytes_full_us.max(operations_full_us)).saturating_sub(now_us + limit.burst_us)
    }
}

#[cfg(test)]
mod tests {
    use corelog_base::io::FileId;

    use super::*;

    #[test]
    fn either_limit_delays_steps_after_the_burst() {
        let limit = RateLimit::shared(1_000_000, 100, 20_000);
        let mut limiter = RateLimiter::new(limit);
        let read = |len| Step::Read { file: FileId(1), offset: 0, len };

        assert_eq!([1, 1, 1].map(|len| limiter.delay_us(0, &read(len))), [0, 0, 10_000]);
        assert_eq!([100_000, 1].map(|len| limiter.delay_us(9_000_000, &read(len))), [80_000, 80_001]);
    }
}
