//! The quantities that a device limits.

use core::ops::AddAssign;

use corelog_base::io::Step;
use corelog_base::types::{Instant, Micros};

/// Network volumes count up to this size as one operation.
pub(super) const OPERATION_BYTES_MAX: u64 = 256 << 10;
/// A sync writes the file system's log and flushes the device's cache.
const SYNC_OPERATIONS: u64 = 2;

/// An amount of I/O, or an amount per second: the bytes and operations of writes, then those of reads and writes together.
///
/// Some devices limit each direction, and others the sum. A bound on each of the four covers both kinds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Load(pub(super) [u64; 4]);

impl Load {
    #[inline]
    pub(super) const fn writes(bytes: u64, operations: u64) -> Self {
        Self([bytes, operations, bytes, operations])
    }

    pub(super) fn of(step: &Step) -> Self {
        match step {
            Step::Write { data, durable, .. } => {
                let bytes: u64 = data.iter().map(|buffer| buffer.len() as u64).sum();
                Self::writes(bytes, bytes.div_ceil(OPERATION_BYTES_MAX) + u64::from(*durable) * SYNC_OPERATIONS)
            }
            Step::Read { len, .. } => Self([0, 0, *len as u64, (*len as u64).div_ceil(OPERATION_BYTES_MAX)]),
            Step::Sync { .. } | Step::SyncAll { .. } | Step::SyncDir { .. } => Self::writes(0, SYNC_OPERATIONS),
            Step::CreateDir { .. } => Self::writes(0, 1),
            // These change only cached metadata, which a later sync writes.
            Step::Open { .. }
            | Step::Close { .. }
            | Step::Share { .. }
            | Step::Allocate { .. }
            | Step::SetLen { .. }
            | Step::Rename { .. }
            | Step::RemoveFile { .. }
            | Step::RemoveDir { .. } => Self::default(),
        }
    }

    pub(super) fn written_bytes(self) -> u64 {
        self.0[0]
    }

    pub(super) fn write_operations(self) -> u64 {
        self.0[1]
    }

    pub(super) fn bytes(self) -> u64 {
        self.0[2]
    }

    pub(super) fn operations(self) -> u64 {
        self.0[3]
    }

    /// Combines each quantity with the same one of `other`.
    #[inline]
    pub(super) fn zip(self, other: Self, combine: impl Fn(u64, u64) -> u64) -> Self {
        Self(core::array::from_fn(|at| combine(self.0[at], other.0[at])))
    }

    pub(super) fn percent(self, percent: u64) -> Self {
        Self(self.0.map(|amount| amount.saturating_mul(percent) / 100))
    }

    /// Changes the write operations to `percent` of their number.
    pub(super) fn scale_write_operations(self, percent: u64) -> Self {
        let writes = (self.write_operations() * percent).div_ceil(100);
        let all = (self.operations() * percent).div_ceil(100).min(writes)
            + self.operations().saturating_sub(self.write_operations());
        Self([self.written_bytes(), writes, self.bytes(), all])
    }

    /// Adds as many reads as there are writes.
    pub(super) fn with_reads(mut self) -> Self {
        self += Self([0, 0, self.written_bytes(), self.write_operations()]);
        self
    }

    pub(super) fn per_second(self, elapsed: Micros) -> Self {
        Self(self.0.map(|amount| amount.saturating_mul(1_000_000) / elapsed.0))
    }

    /// Returns the highest percentage that a quantity has of the same one in `whole`.
    pub(super) fn percent_of(self, whole: Self) -> u64 {
        self.zip(whole, |part, whole| part * 100 / whole.max(1)).0.into_iter().fold(0, u64::max)
    }
}

impl AddAssign for Load {
    #[inline]
    fn add_assign(&mut self, other: Self) {
        *self = self.zip(other, u64::wrapping_add);
    }
}

/// A *virtual clock* for each quantity of a rate: the time in microseconds until which it is used up.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Clock(Load);

impl Clock {
    /// Adds the time that `load` takes at `rate`, where 0 is no limit. Unused time before `from` is lost.
    pub(super) fn advance(&mut self, from: Instant, load: Load, rate: Load) -> Self {
        let times = load.zip(rate, |amount, rate| (amount * 1_000_000).checked_div(rate).unwrap_or(0));
        self.0 = self.0.zip(times, |clock, time| clock.max(from.0) + time);
        *self
    }

    /// Returns the time from which the quantities that `load` needs are available.
    pub(super) fn due(self, load: Load) -> Instant {
        let times = self.0.zip(load, |clock, amount| if amount > 0 { clock } else { 0 });
        Instant(times.0.into_iter().fold(0, u64::max))
    }
}
