//! Converts estimated write operations to those of the device.
//!
//! The cost of a write depends on the file system, on the device's cache and on the other writes that share a sync. Estimates alone
//! would put the same limit at a different rate for each load.

use alloc::sync::Arc;

use corelog_base::io::WriteCounter;

use super::load::Load;

/// Bounds on the device's operations as a percentage of the estimate. More than that are those of other processes.
const PERCENT_MIN: u64 = 20;
const PERCENT_MAX: u64 = 200;
/// The sums lose their value divided by this in each period.
const DECAY_DIVISOR: u64 = 4;

#[derive(Debug)]
pub(super) struct Calibration {
    counter: Option<Arc<dyn WriteCounter>>,
    last_count: Option<u64>,
    /// Sums over recent periods, in hundredths of an operation.
    estimated: u64,
    counted: u64,
    percent: u64,
}

impl Calibration {
    pub(super) fn new(counter: Option<Arc<dyn WriteCounter>>) -> Self {
        Self { counter, last_count: None, estimated: 0, counted: 0, percent: 100 }
    }

    /// Ends a period of `estimated` write operations. Returns those of the device as a percentage of them.
    pub(super) fn end_period(&mut self, estimated: u64) -> u64 {
        let count = self.counter.as_ref().and_then(|counter| counter.operations());
        let last_count = core::mem::replace(&mut self.last_count, count);
        let counted = count.zip(last_count).map_or(0, |(count, last)| count.saturating_sub(last));

        // The counter stands still if the device's statistics are turned off.
        if counted == 0 || estimated == 0 {
            return self.percent;
        }

        let percent = (counted * 100 / estimated).clamp(PERCENT_MIN, PERCENT_MAX);
        self.estimated = self.estimated - self.estimated / DECAY_DIVISOR + estimated * 100;
        self.counted = self.counted - self.counted / DECAY_DIVISOR + estimated * percent;
        self.percent = self.counted * 100 / self.estimated;
        percent
    }

    /// Converts a rate of the device to estimated operations.
    pub(super) fn estimate(&self, rate: Load) -> Load {
        rate.scale_write_operations(100 * 100 / self.percent)
    }
}
