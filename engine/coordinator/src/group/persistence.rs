//! Connects the groups' [writers](super::writer) to the runtime: submits their batches and releases held responses.

use alloc::format;
use alloc::sync::Arc;

use corelog_base::io::LogLevel;
use corelog_base::types::Micros;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::HEADER_LEN;

use super::changes::{Change, ChangeSet};
use super::partition::GroupEntry;
use super::state::classic::{JoinResponse, Sanitized, SyncResponse};
use super::writer::Held;
use super::{GroupCoordinator, Reply};
use crate::context::Context;

impl GroupCoordinator {
    /// Releases `held` once the group's changes so far are committed or have failed.
    pub(super) fn hold(&mut self, cx: &mut Context<'_>, index: i32, name: &Arc<str>, held: Held) {
        let entry = self.table.entry_mut(index, name).expect("group exists");
        match entry.writer.failure() {
            Some(error) => self.release(cx, index, name, held, Err(error)),
            None if entry.is_dirty() => entry.writer.hold_for_next(held),
            None if entry.writer.has_records() => entry.writer.hold(held),
            None => self.release(cx, index, name, held, Ok(())),
        }
    }

    /// Completes `held` with the result of the write that it waited for.
    pub(super) fn release(
        &mut self,
        cx: &mut Context<'_>,
        index: i32,
        name: &Arc<str>,
        held: Held,
        result: Result<(), ErrorCode>,
    ) {
        match held {
            Held::Written(waiter) => self.replies.push(Reply::Written(waiter, result)),
            Held::Join(request, mut response) => {
                if let Err(error) = result {
                    response = JoinResponse::rejected(error, &response.member_id);
                }
                self.replies.push(Reply::Join(request, response));
            }
            Held::Sync(request, mut response) => {
                if let Err(error) = result {
                    response = SyncResponse::rejected(error);
                }
                self.replies.push(Reply::Sync(request, response));
            }
            Held::ShareTask => self.share_tasks.handle_written(index, name, result),
            Held::Stored(ticket) => self.persisted(cx, index, name, ticket, result),
        }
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
        let Some(GroupEntry { group, writer, .. }) = self.table.entry_mut(index, name) else { return Ok(()) };
        if !writer.can_write() {
            return Ok(());
        }

        // Changes are encoded only once the earlier records are committed, so that as many as possible share a write.
        if !writer.has_records()
            && let Some(group) = group.heartbeat_group_mut()
            && group.is_dirty()
        {
            let records = group.take_records(bytes_max).ok_or(ErrorCode::UNKNOWN_SERVER_ERROR)?;
            writer.push(records);
        }
        if !writer.has_records() {
            return Ok(());
        }

        let timeout = Micros::from_millis(cx.config.groups.commit_timeout_ms.unsigned_abs());
        let records = writer.begin_batch(bytes_max, cx.now.monotonic.saturating_add(timeout));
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
        let Some(GroupEntry { writer, .. }) = self.table.entry_mut(index, name) else { return };

        // The write is retried indefinitely, so only the first failure is logged.
        let too_large = ErrorCode::UNKNOWN_SERVER_ERROR;
        if result == Err(too_large) && writer.failure() != Some(too_large) {
            let message =
                format!("group {} cannot be stored; check max.message.bytes of __consumer_offsets", Sanitized(name));
            cx.log(LogLevel::Error, message);
        }

        for held in writer.handle_written(cx.now.monotonic, result) {
            self.release(cx, index, name, held, result);
        }
        self.handle_group_change(cx, index, name);
    }

    /// Fails the held responses if the batch in flight is overdue, or allows the next attempt.
    pub(super) fn expire_writer(&mut self, cx: &mut Context<'_>, index: i32, name: &Arc<str>) {
        let Some(GroupEntry { writer, .. }) = self.table.entry_mut(index, name) else { return };
        let Some(error) = writer.handle_timeout(cx.now.monotonic) else { return };
        for held in writer.take_held() {
            self.release(cx, index, name, held, Err(error));
        }
    }
}
