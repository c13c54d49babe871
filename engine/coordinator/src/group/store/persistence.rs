//! Writes the records of groups and applies the results.
//!
//! Offsets and classic groups pass change sets straight to the runtime. A heartbeat protocol group has a
//! [writer](crate::group::writer), whose batches are submitted and whose held responses are released here.

use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_base::io::LogLevel;
use corelog_base::types::Micros;
use corelog_partition::rpc::CallTicket;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::HEADER_LEN;

use super::GroupStore;
use crate::context::Context;
use crate::group::changes::{Change, ChangeSet};
use crate::group::partition::GroupEntry;
use crate::group::state::classic::{JoinResponse, PersistTicket, Sanitized, StoredGroup, SyncResponse};
use crate::group::writer::Held;
use crate::group::{Reply, records, settings};
use crate::runtime::{Waiter, Write};

impl GroupStore {
    /// Queues a change set for the next flush.
    pub(in crate::group) fn write(
        &mut self,
        cx: &mut Context<'_>,
        index: i32,
        set: ChangeSet,
        waiter: Option<Waiter>,
    ) -> Result<(), ErrorCode> {
        self.table.write(&mut self.runtime, cx, index, set, waiter)
    }

    /// Applies a committed write and completes its requests.
    pub(in crate::group) fn handle_committed(&mut self, cx: &mut Context<'_>, write: Write<Change>) {
        for change in write.changes {
            self.apply(cx, write.partition, change);
        }
        self.replies.push_written(&write.waiters, Ok(()));
    }

    /// Applies a committed change.
    fn apply(&mut self, cx: &mut Context<'_>, index: i32, change: Change) {
        if let Some(group) = change.group() {
            let Some(entry) = self.table.finish_change(index, group) else { return };
            entry.is_stored = true;
        }

        match change {
            Change::Offset { group, topic, partition, committed } => {
                self.table.update_offsets(index, &group, |offsets| match committed {
                    Some(committed) => drop(offsets.set(&topic, partition, committed)),
                    None => drop(offsets.remove(&topic, partition)),
                });
            }
            Change::PendingOffset { group, topic, partition, producer_id, offset } => {
                self.table.apply_pending_offset(index, producer_id, &group, &topic, partition, offset);
            }
            Change::Marker { marker, ticket } => {
                self.table.apply_marker(index, marker.producer_id, marker.is_commit);
                self.finish_marker(cx, index, ticket, ErrorCode::NONE);
            }
            Change::Created { .. } => {}
            Change::Stored { group, ticket } => self.handle_stored(cx, index, &group, ticket, Ok(())),
            Change::Records { group } => self.handle_group_written(cx, index, &group, Ok(())),
            Change::Deleted { group } => self.remove_group(index, &group),
        }
    }

    /// Rolls back a failed write and fails its requests.
    pub(in crate::group) fn handle_write_error(
        &mut self,
        cx: &mut Context<'_>,
        write: Write<Change>,
        error: ErrorCode,
    ) {
        let Write { partition: index, changes, waiters } = write;
        for change in changes {
            if let Change::Marker { ticket, .. } = change {
                self.finish_marker(cx, index, ticket, error);
            }

            let Some(name) = change.group().cloned() else { continue };
            let Some(entry) = self.table.finish_change(index, &name) else { continue };
            match change {
                Change::Stored { ticket, .. } => self.handle_stored(cx, index, &name, ticket, Err(error)),
                Change::Records { .. } => self.handle_group_written(cx, index, &name, Err(error)),
                // Undo the deletion. The group was empty, so its stored state is complete.
                Change::Deleted { .. } => match entry.group.heartbeat_group_mut() {
                    Some(group) => group.set_deleted(false),
                    None => entry.group = entry.restore_group(cx.now, &settings(cx.config), &name),
                },
                Change::Offset { .. }
                | Change::PendingOffset { .. }
                | Change::Marker { .. }
                | Change::Created { .. } => {}
            }
            self.handle_group_change(cx, index, &name);
            self.remove_if_unused(index, &name);
        }

        self.replies.push_written(&waiters, Err(error));
    }

    /// Responds to the call of a marker that was committed or failed.
    fn finish_marker(&mut self, cx: &mut Context<'_>, index: i32, ticket: CallTicket, code: ErrorCode) {
        if let Some(partition) = self.table.partitions.get_mut(&index) {
            partition.marker_tickets.retain(|pending| *pending != ticket);
            cx.calls.respond(ticket, code);
        }
    }

    /// Writes a classic group's metadata.
    pub(super) fn persist(
        &mut self,
        cx: &mut Context<'_>,
        index: i32,
        name: &Arc<str>,
        ticket: PersistTicket,
        stored: StoredGroup,
    ) -> Result<(), ErrorCode> {
        let bytes_max = self.record_bytes_max(cx, index);
        let Some(entry) = self.table.entry_mut(index, name) else { return Ok(()) };
        let record = records::group(name, Some(&stored));
        entry.stored = if stored.members.is_empty() { Some(stored) } else { None };
        let record = record.map_err(|_| ErrorCode::UNKNOWN_SERVER_ERROR)?;

        if !entry.writer.has_records() {
            let mut set = ChangeSet::default();
            set.push(record, Change::Stored { group: Arc::clone(name), ticket });
            return self.write(cx, index, set, None);
        }

        // The record must not overtake those of the group's conversion.
        if let Some(error) = entry.writer.failure() {
            return Err(error);
        }
        if record.size_max() > bytes_max {
            return Err(ErrorCode::UNKNOWN_SERVER_ERROR);
        }
        entry.writer.push([record]);
        self.hold(cx, index, name, Held::Stored(ticket));
        Ok(())
    }

    /// Handles the result of a [`Change::Stored`]. If the group's writer has records, the group was converted since.
    fn handle_stored(
        &mut self,
        cx: &mut Context<'_>,
        index: i32,
        name: &Arc<str>,
        ticket: PersistTicket,
        result: Result<(), ErrorCode>,
    ) {
        if self.table.entry(index, name).is_some_and(|entry| !entry.writer.has_records()) {
            self.persisted(cx, index, name, ticket, result);
        }
    }

    /// Tells a classic group the result of its write.
    pub(super) fn persisted(
        &mut self,
        cx: &mut Context<'_>,
        index: i32,
        name: &Arc<str>,
        ticket: PersistTicket,
        result: Result<(), ErrorCode>,
    ) {
        let Some(group) = self.table.entry_mut(index, name).and_then(|entry| entry.group.classic_mut()) else { return };
        let mut effects = Vec::new();
        group.persisted(cx.now, ticket, result, &mut effects);
        self.apply_effects(cx, index, name, effects);
    }

    /// Fails the rebalances whose metadata is not committed in time. Other requests have their own timeouts.
    pub(in crate::group) fn expire_writes(&mut self, cx: &mut Context<'_>) {
        while let Some(write) = self.runtime.poll_overdue(cx.now.monotonic) {
            let index = write.partition;
            let mut overdue = Vec::new();
            for change in &write.changes {
                if let Change::Stored { group, ticket } = change {
                    overdue.push((Arc::clone(group), *ticket));
                }
            }

            for (name, ticket) in overdue {
                self.handle_stored(cx, index, &name, ticket, Err(ErrorCode::COORDINATOR_NOT_AVAILABLE));
            }
        }
    }

    /// Releases `held` once the group's changes so far are committed or have failed.
    pub(in crate::group) fn hold(&mut self, cx: &mut Context<'_>, index: i32, name: &Arc<str>, held: Held) {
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
            Held::ShareTask => self.share_events.written.push_back(((index, Arc::clone(name)), result)),
            Held::Stored(ticket) => self.persisted(cx, index, name, ticket, result),
        }
    }

    /// Returns whether [`Self::write_groups`] has work that it can do now.
    #[inline]
    pub(in crate::group) fn can_write_groups(&self) -> bool {
        !self.changed.is_empty() && !self.runtime.is_busy()
    }

    /// Passes the next batch of each changed group to the runtime.
    pub(in crate::group) fn write_groups(&mut self, cx: &mut Context<'_>) {
        while !self.runtime.is_busy() {
            let Some((index, name)) = self.changed.pop_first() else { break };
            if let Err(error) = self.write_group(cx, index, &name) {
                self.handle_group_written(cx, index, &name, Err(error));
            }
            self.set_timer(index, &name);
        }
    }

    /// Returns the bytes of records that fit in a batch.
    pub(in crate::group) fn record_bytes_max(&self, cx: &Context<'_>, index: i32) -> usize {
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
    fn handle_group_written(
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
