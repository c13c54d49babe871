//! Group coordinator for the `__consumer_offsets` partitions that this shard leads.
//!
//! [`crate::runtime`] loads the partitions and appends changes to them as Kafka-format records. [`state`] implements
//! membership, and [`offsets`] holds committed offsets. [`requests`] and [`membership`] are the interface for the API
//! handlers. This file is the event loop: it applies the runtime's events, timers and the effects of classic groups.
//!
//! A group is addressed by its id and `index`, the partition of `__consumer_offsets` that the id hashes to.
//!
//! Invariants:
//! - Offset commits and group creations and deletions become visible only once the high watermark has passed them.
//! - Every delayed request gets exactly one response, even if its partition is unloaded or the broker shuts down.
//! - State and the work per call are bounded by [`corelog_base::limits`]. Leftover work sets an immediate deadline.

mod changes;
pub mod membership;
mod memory;
pub mod offsets;
mod partition;
mod persistence;
mod records;
mod replay;
mod replies;
pub mod requests;
mod share_tasks;
pub mod state;
pub mod stats;
mod table;
mod timers;
mod writer;

use alloc::collections::{BTreeSet, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_base::config::BrokerConfig;
use corelog_base::internal_topics::OFFSETS_TOPIC;
use corelog_base::limits;
use corelog_base::types::{Instant, Micros, Now, RequestId};
use corelog_metadata::TopicImage;
use corelog_partition::ReadOwner;
use corelog_wire::error_code::ErrorCode;

use self::changes::{Change, ChangeSet};
use self::offsets::expiration::Expiration;
use self::offsets::transactional::Verifications;
use self::partition::Partition;
use self::replay::Restoration;
pub use self::replies::Reply;
use self::replies::ReplyQueue;
use self::share_tasks::ShareTasks;
use self::state::classic::{Effect, GroupSettings, PersistTicket, StoredGroup};
use self::table::GroupTable;
use self::timers::GroupTimers;
use self::writer::Held;
use crate::context::Context;
use crate::runtime::{Coordinator, Records, Runtime, StateMachine, Waiter, Write};

/// The group coordinator of one shard.
#[derive(Debug)]
pub struct GroupCoordinator {
    runtime: Runtime<Change>,
    table: GroupTable,
    /// Replayed partitions whose groups are being rebuilt.
    restoring: VecDeque<Restoration>,
    expiration: Expiration,
    verifications: Verifications,
    share_tasks: ShareTasks,
    timers: GroupTimers,
    /// The groups whose writers may have a batch to write.
    changed: BTreeSet<(i32, Arc<str>)>,
    /// The rest of [`limits::GROUP_WORK_PER_ITERATION`].
    budget: usize,
    /// The number of topic creations and deletions so far.
    topic_changes: u64,
    replies: ReplyQueue,
    /// The state of the generator of member ids.
    rng_state: u64,
    is_stopping: bool,
}

impl GroupCoordinator {
    /// Creates an empty coordinator. `seed` is used to generate member ids.
    pub fn new(seed: u64) -> Self {
        Self {
            runtime: Runtime::new(OFFSETS_TOPIC, ReadOwner::GroupCoordinator, |config| config.groups.load_buffer_bytes),
            table: GroupTable::default(),
            restoring: VecDeque::new(),
            expiration: Expiration::default(),
            verifications: Verifications::default(),
            share_tasks: ShareTasks::default(),
            timers: GroupTimers::default(),
            changed: BTreeSet::new(),
            budget: limits::GROUP_WORK_PER_ITERATION,
            topic_changes: 0,
            replies: ReplyQueue::default(),
            rng_state: seed ^ 0x6772_6f75_7073,
            is_stopping: false,
        }
    }

    /// Lets groups match their regular expressions again.
    pub fn topic_created(&mut self) {
        self.topic_changes += 1;
    }

    /// Schedules removal of a deleted topic's offsets.
    pub fn topic_deleted(&mut self, topic: &Arc<TopicImage>) {
        self.topic_changes += 1;
        self.expiration.topic_deleted(topic.name().into(), topic.id());
    }

    /// Fails the requests that wait for the groups of a partition, which the caller has taken out of the coordinator.
    fn fail_requests(&mut self, cx: &mut Context<'_>, index: i32, partition: &mut Partition, error: ErrorCode) {
        let mut effects = Vec::new();
        for (name, entry) in partition.groups_mut() {
            if let Some(group) = entry.group.classic_mut() {
                group.shut_down(error, &mut effects);
            }
            for held in entry.writer.take_held() {
                self.release(cx, index, name, held, Err(error));
            }
        }
        self.replies.emit_all(cx, effects);
    }

    /// Begins shutdown: fails waiting members and rejects new requests. Queued writes still complete.
    pub fn stop(&mut self, cx: &mut Context<'_>) {
        self.is_stopping = true;

        let mut partitions = core::mem::take(&mut self.table.partitions);
        for (index, partition) in &mut partitions {
            self.fail_requests(cx, *index, partition, ErrorCode::COORDINATOR_NOT_AVAILABLE);
        }
        self.table.partitions = partitions;
        self.timers.clear();
    }

    /// Runs loading, timers and expiration, then appends queued writes. Call at the end of each iteration.
    pub fn poll(&mut self, cx: &mut Context<'_>) {
        self.refresh(cx);
        self.load(cx);

        self.fire_timers(cx);
        self.expire_writes(cx);
        if self.is_stopping {
            self.expiration = Expiration::default();
        } else {
            self.expiration.poll(cx, &mut self.table, &mut self.runtime);
        }
        self.poll_share_tasks(cx);

        self.flush(cx);
        self.apply_committed(cx);
        self.budget = limits::GROUP_WORK_PER_ITERATION;
    }

    /// Returns the deadline for [`Self::poll`], or [`Instant::ZERO`] if work is pending.
    pub fn next_deadline(&self) -> Option<Instant> {
        let can_write = !self.changed.is_empty() && !self.runtime.is_busy();
        let has_work = can_write || !self.restoring.is_empty();
        let deadlines = [
            self.runtime.next_deadline(),
            has_work.then_some(Instant::ZERO),
            self.expiration.next_deadline(),
            self.share_tasks.next_deadline(),
            self.timers.next_deadline(),
        ];
        Instant::earliest(deadlines)
    }

    /// Returns the next completion of a delayed request.
    #[inline]
    pub fn poll_reply(&mut self) -> Option<Reply> {
        self.replies.pop()
    }

    /// Fails the rebalances whose metadata is not committed in time. Other requests have their own timeouts.
    fn expire_writes(&mut self, cx: &mut Context<'_>) {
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
    fn persisted(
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

    /// Applies a committed write and completes its requests.
    fn handle_committed(&mut self, cx: &mut Context<'_>, write: Write<Change>) {
        for change in write.changes {
            self.apply(cx, write.partition, change);
        }
        self.replies.push_written(&write.waiters, Ok(()));
    }

    /// Applies a committed change.
    fn apply(&mut self, cx: &mut Context<'_>, index: i32, change: Change) {
        if let Some(group) = change.group() {
            let Some(entry) = self.table.entry_mut(index, group) else { return };
            entry.pending -= 1;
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
    fn handle_write_error(&mut self, cx: &mut Context<'_>, write: Write<Change>, error: ErrorCode) {
        let Write { partition: index, changes, waiters } = write;
        for change in changes {
            if let Change::Marker { ticket, .. } = change {
                self.finish_marker(cx, index, ticket, error);
            }

            let Some(name) = change.group().cloned() else { continue };
            let Some(entry) = self.table.entry_mut(index, &name) else { continue };
            entry.pending -= 1;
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

    /// Executes a group's effects, then updates its memory usage and timer.
    fn apply_effects(&mut self, cx: &mut Context<'_>, index: i32, name: &Arc<str>, effects: Vec<Effect<RequestId>>) {
        let mut failed = Vec::new();
        for effect in effects {
            match effect {
                Effect::Persist { ticket, stored } => {
                    if let Err(error) = self.persist(cx, index, name, ticket, stored) {
                        failed.push((ticket, error));
                    }
                }
                effect => self.replies.emit(cx, effect),
            }
        }

        // A failure causes further effects, which must follow the ones above.
        for (ticket, error) in failed {
            self.persisted(cx, index, name, ticket, Err(error));
        }

        self.table.update_memory_usage(index, name);
        self.set_timer(index, name);
    }

    /// Writes a classic group's metadata.
    fn persist(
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

    /// Queues a change set for the next flush.
    fn write(
        &mut self,
        cx: &mut Context<'_>,
        index: i32,
        set: ChangeSet,
        waiter: Option<Waiter>,
    ) -> Result<(), ErrorCode> {
        self.table.write(&mut self.runtime, cx, index, set, waiter)
    }

    /// Appends queued batches while the log has capacity.
    pub fn flush(&mut self, cx: &mut Context<'_>) {
        let timeout = Micros::from_millis(cx.config.groups.commit_timeout_ms.unsigned_abs());
        self.write_groups(cx);
        self.runtime.flush(cx, cx.now.monotonic.saturating_add(timeout));
        self.handle_events(cx);
    }

    /// Fires due group timers.
    fn fire_timers(&mut self, cx: &mut Context<'_>) {
        for _ in 0..limits::GROUP_TIMERS_PER_ITERATION {
            let Some((index, name)) = self.timers.pop_due(cx.now.monotonic) else { break };
            let Some(entry) = self.table.entry_mut(index, &name) else { continue };
            entry.timer = None;

            // The group and its writer share the timer, so each checks its own deadlines.
            let mut effects = Vec::new();
            if let Some(group) = entry.group.classic_mut() {
                group.expire(cx.now, &mut effects);
            }
            self.with_group(cx, index, &name, |group, gx| {
                if let Some(group) = group.heartbeat_group_mut() {
                    group.poll(gx);
                }
            });
            self.expire_writer(cx, index, &name);

            self.apply_effects(cx, index, &name, effects);
            self.handle_group_change(cx, index, &name);
        }
    }

    /// Makes a group's timer fire no later than its next deadline.
    fn set_timer(&mut self, index: i32, name: &Arc<str>) {
        if self.is_stopping {
            return;
        }
        let Some(entry) = self.table.entry_mut(index, name) else { return };
        if let Some(at) = entry.next_deadline() {
            self.timers.schedule(index, name, &mut entry.timer, at);
        }
    }

    fn remove_group(&mut self, index: i32, name: &Arc<str>) {
        if let Some(entry) = self.table.remove(index, name)
            && let Some(at) = entry.timer
        {
            self.timers.cancel(index, name, at);
        }
    }

    /// Removes a group that has no records, pending writes or members.
    fn remove_if_unused(&mut self, index: i32, name: &Arc<str>) {
        let Some(entry) = self.table.entry(index, name) else { return };
        if !entry.is_stored && entry.pending == 0 && !entry.is_writing() && entry.group.is_empty_and_idle() {
            self.remove_group(index, name);
        }
    }
}

impl StateMachine for GroupCoordinator {
    type Change = Change;

    #[inline]
    fn runtime(&mut self) -> &mut Runtime<Change> {
        &mut self.runtime
    }

    fn assign(&mut self, index: i32) {
        self.table.assign(index);
    }

    fn replay(&mut self, now: Now, index: i32, records: &Records) -> usize {
        replay::replay(&mut self.table, now, index, records)
    }

    fn handle_replayed(&mut self, index: i32) {
        self.restoring.push_back(Restoration::new(index));
    }

    fn restore(&mut self, cx: &mut Context<'_>) {
        self.restore_groups(cx);
    }

    fn handle_written(&mut self, cx: &mut Context<'_>, write: Write<Change>, result: Result<(), ErrorCode>) {
        match result {
            Ok(()) => self.handle_committed(cx, write),
            Err(error) => self.handle_write_error(cx, write, error),
        }
    }

    /// Fails the partition's delayed requests with `NOT_COORDINATOR`.
    fn unload(&mut self, cx: &mut Context<'_>, index: i32, waiters: &[Waiter]) {
        self.replies.push_written(waiters, Err(ErrorCode::NOT_COORDINATOR));
        if let Some(mut partition) = self.table.take_partition(index) {
            self.restoring.retain(|restoration| restoration.index != index);
            self.verifications.handle_unload(index);
            for ticket in &partition.marker_tickets {
                cx.calls.respond(*ticket, ErrorCode::NOT_LEADER_OR_FOLLOWER);
            }
            self.fail_requests(cx, index, &mut partition, ErrorCode::NOT_COORDINATOR);

            self.table.discard(partition);
            self.timers.cancel_partition(index);
        }
        self.cancel_share_tasks(index);
    }
}

/// Returns the broker's settings for classic groups.
fn settings(config: &BrokerConfig) -> GroupSettings {
    GroupSettings {
        min_session_timeout_ms: config.groups.session_timeout_ms_min,
        max_session_timeout_ms: config.groups.session_timeout_ms_max,
        initial_rebalance_delay_ms: config.groups.initial_rebalance_delay_ms,
        max_size: config.groups.members_max,
    }
}
