//! The reads through the page cache, on a device that has commits.
//!
//! They are not paced, since they may not need the device at all. But a commit's cache flush waits for the reads that the device
//! has accepted, so only a few are in flight.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use corelog_base::io::{Action, OpId, Step};
use corelog_base::types::{Instant, Micros};

use super::load::Load;

/// No read starts while those in flight take the device this long, unless they are fewer bytes than the minimum.
const IN_FLIGHT_TIME: Micros = Micros::from_millis(2);
const IN_FLIGHT_BYTES_MIN: u64 = 512 << 10;
/// Readers that had to wait are expected back within this time, with their next Fetch.
const CONTENTION_TIME: Micros = Micros::from_millis(200);

#[derive(Debug, Default)]
pub(super) struct BufferedReads {
    waiting: VecDeque<(OpId, Vec<Step>, u64)>,
    /// The bytes of each operation in flight, and their sum.
    in_flight: BTreeMap<OpId, u64>,
    in_flight_bytes: u64,
    /// Until then, readers want all of the device.
    pub(super) contended_until: Instant,
}

impl BufferedReads {
    /// Queues an operation that reads `bytes`.
    pub(super) fn push(&mut self, op: OpId, steps: Vec<Step>, bytes: u64) {
        self.waiting.push_back((op, steps, bytes));
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Starts the operations that a device of this `capacity` has room for. Any others wait for a completion.
    pub(super) fn poll(&mut self, now: Instant, capacity: Load, actions: &mut Vec<Action>) {
        let bytes_max = IN_FLIGHT_BYTES_MIN.max(capacity.bytes() / 1_000_000 * IN_FLIGHT_TIME.0);
        while self.in_flight_bytes < bytes_max
            && let Some((op, steps, bytes)) = self.waiting.pop_front()
        {
            self.in_flight.insert(op, bytes);
            self.in_flight_bytes += bytes;
            actions.push(Action::Io { op, steps: steps.into() });
        }

        if self.has_waiting() {
            self.contended_until = now + CONTENTION_TIME;
        }
    }

    /// Ignores operations that were not queued here.
    pub(super) fn handle_completion(&mut self, op: OpId) {
        self.in_flight_bytes -= self.in_flight.remove(&op).unwrap_or(0);
    }
}
