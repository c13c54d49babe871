//! The uncommitted records of a [heartbeat protocol](super::state::heartbeat_protocol) group, and the responses that
//! wait for them.
//!
//! Such a group changes in memory first. Its changes are encoded together once its previous ones are committed, and
//! are retried until they are committed too, so nothing is ever rolled back.
//!
//! Invariants:
//! - A group has at most one batch in flight, so the log always has a prefix of its records.
//! - A successful response is sent only after every change that preceded it is committed.
//! - While a group's writes fail, it accepts no requests that add state.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use corelog_base::limits;
use corelog_base::types::{Instant, Micros, RequestId};
use corelog_wire::error_code::ErrorCode;

use super::state::classic::{JoinResponse, PersistTicket, SyncResponse};
use crate::runtime::{NewRecord, Waiter};

/// Delay before a failed write is repeated.
const RETRY_DELAY: Micros = Micros::from_millis(200);

/// Something that waits for a group's records.
#[derive(Debug)]
pub(super) enum Held {
    /// A request that needs only the result of the write.
    Written(Waiter),
    /// A JoinGroup response for a classic member of a consumer group.
    Join(RequestId, JoinResponse),
    /// A SyncGroup response for such a member.
    Sync(RequestId, SyncResponse),
    /// A write of a classic group that has to follow the records of its conversion.
    Stored(PersistTicket),
    /// The group's task in [`super::share_tasks`].
    ShareTask,
}

/// The uncommitted records of one group.
#[derive(Debug, Default)]
pub(super) struct GroupWriter {
    records: VecDeque<NewRecord>,
    /// The number of leading records that the runtime has.
    in_flight: usize,
    /// Released when `records` is empty.
    held: Vec<Held>,
    /// Waiting for changes that are not encoded yet.
    held_next: Vec<Held>,
    /// The time at which the batch in flight is overdue, or else that of the next attempt.
    deadline: Option<Instant>,
    /// The error of the last attempt, until one succeeds.
    failure: Option<ErrorCode>,
}

impl GroupWriter {
    /// Queues records after all others. They must include all of the group's changes so far.
    pub(super) fn push(&mut self, records: impl IntoIterator<Item = NewRecord>) {
        self.records.extend(records);
        self.held.append(&mut self.held_next);
    }

    pub(super) fn has_records(&self) -> bool {
        !self.records.is_empty()
    }

    pub(super) fn failure(&self) -> Option<ErrorCode> {
        self.failure
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// Holds something until the queued records are committed.
    pub(super) fn hold(&mut self, held: Held) {
        self.held.push(held);
    }

    /// Holds something until the records of the next [`Self::push`] are committed.
    pub(super) fn hold_for_next(&mut self, held: Held) {
        self.held_next.push(held);
    }

    pub(super) fn take_held(&mut self) -> Vec<Held> {
        self.held.append(&mut self.held_next);
        core::mem::take(&mut self.held)
    }

    /// Returns false while a batch is in flight or a retry is not due yet.
    pub(super) fn can_write(&self) -> bool {
        self.in_flight == 0 && self.deadline.is_none()
    }

    /// Returns the leading records that fit in `bytes_max`, but at least one, and considers them in flight until
    /// [`Self::handle_written`]. They are overdue at `deadline`.
    pub(super) fn begin_batch(&mut self, bytes_max: usize, deadline: Instant) -> Vec<NewRecord> {
        assert!(self.can_write() && self.has_records(), "a group has one batch in flight");

        let mut batch = Vec::new();
        let mut bytes = 0;
        for record in &self.records {
            bytes += record.size_max();
            if !batch.is_empty() && bytes > bytes_max.min(limits::GROUP_WRITE_BYTES_MAX) {
                break;
            }
            batch.push(record.clone());
        }

        self.in_flight = batch.len();
        self.deadline = Some(deadline);
        batch
    }

    /// Handles the result of an attempt to write, and returns everything that must be released with that result.
    pub(super) fn handle_written(&mut self, now: Instant, result: Result<(), ErrorCode>) -> Vec<Held> {
        let written = core::mem::take(&mut self.in_flight);
        self.failure = result.err();
        if result.is_err() {
            self.deadline = Some(now.saturating_add(RETRY_DELAY));
            return self.take_held();
        }

        self.deadline = None;
        if written < self.records.len() {
            self.records.drain(..written);
            return Vec::new();
        }

        // Unlike clearing the queue, this frees its buffer.
        self.records = VecDeque::new();
        core::mem::take(&mut self.held)
    }

    /// Handles the deadline if it has passed, which allows the next attempt. If instead the batch in flight is overdue,
    /// returns the error with which everything held must be released.
    pub(super) fn handle_timeout(&mut self, now: Instant) -> Option<ErrorCode> {
        self.deadline.take_if(|at| *at <= now)?;
        if self.in_flight == 0 {
            return None;
        }

        self.failure = Some(ErrorCode::COORDINATOR_NOT_AVAILABLE);
        self.failure
    }
}
