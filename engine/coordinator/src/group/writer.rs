//! Writes the records of [heartbeat protocol](super::state::heartbeat_protocol) groups, and holds responses until they are committed.
//!
//! Such a group changes in memory first. Its changes are encoded together once its previous ones are committed, and
//! are retried until they are committed too, so nothing is ever rolled back.
//!
//! Invariants:
//! - A group has at most one batch in flight, so the log always has a prefix of its records.
//! - A successful response is sent only after every change that preceded it is committed.
//! - While a group's writes fail, it accepts no requests that add state.

use alloc::collections::VecDeque;
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_base::io::LogLevel;
use corelog_base::limits;
use corelog_base::types::{Instant, Micros, RequestId};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::HEADER_LEN;

use super::changes::{Change, ChangeSet};
use super::partition::GroupEntry;
use super::state::classic::{JoinResponse, PersistTicket, Sanitized, SyncResponse};
use super::{GroupCoordinator, Reply};
use crate::context::Context;
use crate::runtime::{NewRecord, Waiter};

/// Delay before a failed write is repeated.
const RETRY_DELAY: Micros = Micros::from_millis(200);

/// Something that waits for a group's records.
#[derive(Debug)]
pub(super) enum Held {
    Written(Waiter),
    Join(RequestId, JoinResponse),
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
    /// Queues records after all others, to convert the group to another type.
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

    pub(super) fn take_held(&mut self) -> Vec<Held> {
        self.held.append(&mut self.held_next);
        core::mem::take(&mut self.held)
    }
}

impl GroupEntry {
    fn is_dirty(&self) -> bool {
        self.group.heartbeat_group().is_some_and(|group| group.is_dirty())
    }

    /// Returns whether the group has changes that only its writer will commit.
    pub(super) fn is_writing(&self) -> bool {
        self.writer.has_records() || self.is_dirty()
    }
}

impl GroupCoordinator {
    /// Releases `held` once the group's changes so far are committed or have failed.
    pub(super) fn hold(&mut self, cx: &mut Context<'_>, index: i32, name: &Arc<str>, held: Held) {
        let entry = self.entry_mut(index, name).expect("group exists");
        match entry.writer.failure {
            Some(error) => self.release(cx, index, name, held, Err(error)),
            None if entry.is_dirty() => entry.writer.held_next.push(held),
            None if entry.writer.has_records() => entry.writer.held.push(held),
            None => self.release(cx, index, name, held, Ok(())),
        }
    }

    pub(super) fn release(
        &mut self,
        cx: &mut Context<'_>,
        index: i32,
        name: &Arc<str>,
        held: Held,
        result: Result<(), ErrorCode>,
    ) {
        self.replies.push_back(match (held, result) {
            (Held::Written(waiter), result) => Reply::Written(waiter, result),
            (Held::Join(request, response), Ok(())) => Reply::Join(request, response),
            (Held::Join(request, response), Err(error)) => {
                Reply::Join(request, JoinResponse::rejected(error, &response.member_id))
            }
            (Held::Sync(request, response), Ok(())) => Reply::Sync(request, response),
            (Held::Sync(request, _), Err(error)) => Reply::Sync(request, SyncResponse::rejected(error)),
            (Held::ShareTask, result) => {
                return self.share_tasks.written.push_back(((index, Arc::clone(name)), result));
            }
            (Held::Stored(ticket), result) => return self.persisted(cx, index, name, ticket, result),
        });
    }

    /// Passes the next batch of each changed group to the runtime.
    pub(super) fn write_groups(&mut self, cx: &mut Context<'_>) {
        while !self.runtime.is_busy() {
            let Some((index, name)) = self.changed.pop_first() else { break };
            if let Err(error) = self.write_group(cx, index, &name) {
                self.handle_group_written(cx, index, &name, Err(error));
            }
            self.set_timer(index, &name);
        }
    }

    /// Returns the bytes of records that fit in a batch.
    pub(super) fn record_bytes_max(&self, cx: &Context<'_>, index: i32) -> usize {
        self.runtime.batch_bytes_max(cx, index).saturating_sub(HEADER_LEN)
    }

    fn write_group(&mut self, cx: &mut Context<'_>, index: i32, name: &Arc<str>) -> Result<(), ErrorCode> {
        let bytes_max = self.record_bytes_max(cx, index);
        let Some(GroupEntry { group, writer, .. }) = self.entry_mut(index, name) else { return Ok(()) };
        if writer.in_flight > 0 || writer.deadline.is_some() {
            return Ok(());
        }
        if let Some(group) = group.modern_mut().filter(|group| group.is_dirty() && !writer.has_records()) {
            writer.push(group.take_records(bytes_max).ok_or(ErrorCode::UNKNOWN_SERVER_ERROR)?);
        }
        let mut bytes = 0;
        let fitting = writer.records.iter().take_while(|record| {
            let is_first = bytes == 0;
            bytes += record.size_max();
            is_first || bytes <= bytes_max.min(limits::GROUP_WRITE_BYTES_MAX)
        });
        let records: Vec<_> = fitting.cloned().collect();
        if records.is_empty() {
            return Ok(());
        }
        let timeout = Micros::from_millis(cx.config.groups.commit_timeout_ms.unsigned_abs());
        (writer.in_flight, writer.deadline) = (records.len(), Some(cx.now.monotonic.saturating_add(timeout)));
        let mut set = ChangeSet::default();
        set.push_all(records, Change::Records { group: Arc::clone(name) });
        self.write(cx, index, set, None)
    }

    /// Handles the result of a group's batch.
    pub(super) fn handle_group_written(
        &mut self,
        cx: &mut Context<'_>,
        index: i32,
        name: &Arc<str>,
        result: Result<(), ErrorCode>,
    ) {
        let Some(GroupEntry { writer, .. }) = self.entry_mut(index, name) else { return };
        let written = core::mem::take(&mut writer.in_flight);
        let previous_failure = core::mem::replace(&mut writer.failure, result.err());
        writer.deadline = result.is_err().then(|| cx.now.monotonic.saturating_add(RETRY_DELAY));
        let released = match result {
            Ok(()) if written < writer.records.len() => {
                writer.records.drain(..written);
                Vec::new()
            }
            Ok(()) => {
                writer.records = VecDeque::new();
                core::mem::take(&mut writer.held)
            }
            Err(_) => writer.take_held(),
        };
        if result == Err(ErrorCode::UNKNOWN_SERVER_ERROR) && previous_failure != result.err() {
            let message =
                format!("group {} cannot be stored; check max.message.bytes of __consumer_offsets", Sanitized(name));
            cx.log(LogLevel::Error, message);
        }
        released.into_iter().for_each(|held| self.release(cx, index, name, held, result));
        self.handle_group_change(cx, index, name);
    }

    /// Fails the held responses if the batch in flight is overdue, or allows the next attempt.
    pub(super) fn expire_writer(&mut self, cx: &mut Context<'_>, index: i32, name: &Arc<str>) {
        let Some(GroupEntry { writer, .. }) = self.entry_mut(index, name) else { return };
        if writer.deadline.take_if(|at| *at <= cx.now.monotonic).is_some() && writer.in_flight > 0 {
            let error = *writer.failure.insert(ErrorCode::COORDINATOR_NOT_AVAILABLE);
            writer.take_held().into_iter().for_each(|held| self.release(cx, index, name, held, Err(error)));
        }
    }
}
