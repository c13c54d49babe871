//! Group coordinator for the `__consumer_offsets` partitions that this shard leads.
//!
//! [`crate::runtime`] loads the partitions and appends changes to them as Kafka-format [`records`]. [`state`] implements
//! membership, and [`offsets`] holds committed offsets. [`requests`] and [`membership`] are the interface for the API
//! handlers. All but classic groups are stored through a [`writer`].
//!
//! Invariants:
//! - Offset commits and group creations and deletions become visible only once the high watermark has passed them.
//! - Every delayed request gets exactly one response, even if its partition is unloaded or the broker shuts down.
//! - State and the work per call are bounded by [`corelog_base::limits`]. Leftover work sets an immediate deadline.

mod changes;
pub mod membership;
pub mod offsets;
mod partition;
mod records;
mod replay;
pub mod requests;
mod share_tasks;
pub mod state;
pub mod stats;
mod writer;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_base::config::BrokerConfig;
use corelog_base::internal_topics::OFFSETS_TOPIC;
use corelog_base::io::{Action, LogLevel};
use corelog_base::limits;
use corelog_base::types::{Instant, Micros, RequestId};
use corelog_metadata::TopicImage;
use corelog_partition::{Fetched, PartitionId, ReadId, ReadOwner};
use corelog_wire::error_code::ErrorCode;

use self::changes::{Change, ChangeSet};
use self::offsets::Offsets;
use self::offsets::expiration::Expiration;
use self::offsets::transactional::Verifications;
use self::partition::{GroupEntry, Partition};
use self::share_tasks::ShareTasks;
use self::state::classic::{Effect, GroupSettings, JoinResponse, PersistTicket, StoredGroup, SyncResponse};
use self::writer::Held;
use crate::context::Context;
use crate::runtime::{Event, Runtime, Waiter, Write};

/// Completion of a delayed request.
#[derive(Debug)]
pub enum Reply {
    Join(RequestId, JoinResponse),
    Sync(RequestId, SyncResponse),
    /// A write was committed or failed.
    Written(Waiter, Result<(), ErrorCode>),
}

impl Reply {
    pub fn request(&self) -> RequestId {
        match self {
            Self::Join(request, _) | Self::Sync(request, _) => *request,
            Self::Written(waiter, _) => waiter.request,
        }
    }
}

/// The group coordinator of one shard.
#[derive(Debug)]
pub struct GroupCoordinator {
    runtime: Runtime<Change>,
    /// Assigned partitions, by index.
    partitions: BTreeMap<i32, Partition>,
    /// Replayed partitions whose groups are being rebuilt, with the last group done.
    restoring: VecDeque<(i32, Option<Arc<str>>)>,
    expiration: Expiration,
    verifications: Verifications,
    share_tasks: ShareTasks,
    /// Group timers as (deadline, partition, group id). At most one per group; it may fire early.
    deadlines: BTreeSet<(Instant, i32, Arc<str>)>,
    /// The groups whose writers may have a batch to write.
    changed: BTreeSet<(i32, Arc<str>)>,
    /// The rest of [`limits::GROUP_WORK_PER_ITERATION`].
    budget: usize,
    /// The number of topic creations and deletions so far.
    topic_changes: u64,
    replies: VecDeque<Reply>,
    /// Number of groups in all partitions.
    groups: usize,
    /// Estimated bytes used by groups and offsets, excluding members.
    memory: usize,
    members_memory: usize,
    /// Rate limit for the memory warning.
    next_warning: Instant,
    rng_state: u64,
    is_stopping: bool,
}

impl GroupCoordinator {
    /// Creates an empty coordinator. `seed` is used to generate member ids.
    pub fn new(seed: u64) -> Self {
        Self {
            runtime: Runtime::new(OFFSETS_TOPIC, ReadOwner::GroupCoordinator, |config| config.groups.load_buffer_bytes),
            partitions: BTreeMap::new(),
            restoring: VecDeque::new(),
            expiration: Expiration::default(),
            verifications: Verifications::default(),
            share_tasks: ShareTasks::default(),
            deadlines: BTreeSet::new(),
            changed: BTreeSet::new(),
            budget: limits::GROUP_WORK_PER_ITERATION,
            topic_changes: 0,
            replies: VecDeque::new(),
            groups: 0,
            memory: 0,
            members_memory: 0,
            next_warning: Instant::ZERO,
            rng_state: seed ^ 0x6772_6f75_7073,
            is_stopping: false,
        }
    }

    /// Loads or unloads a partition after this shard gained or lost leadership of a log. Call before truncating it.
    pub fn handle_leadership_change(&mut self, cx: &mut Context<'_>, id: PartitionId) {
        if self.runtime.handle_leadership_change(cx, id) {
            self.refresh(cx);
        }
    }

    /// Loads and unloads partitions to match the replicas' roles.
    fn refresh(&mut self, cx: &mut Context<'_>) {
        if self.runtime.refresh(cx) {
            // Empty partitions finish loading immediately.
            self.load(cx);
        }
    }

    fn load(&mut self, cx: &mut Context<'_>) {
        self.runtime.load(cx);
        self.handle_events(cx);
        self.restore(cx);
    }

    /// Handles a completed read. Ignores reads that the coordinator did not start.
    pub fn handle_read(&mut self, cx: &mut Context<'_>, read: ReadId, result: &Result<Fetched, ErrorCode>) {
        self.runtime.handle_read(cx, read, result);
        self.handle_events(cx);
    }

    fn handle_events(&mut self, cx: &mut Context<'_>) {
        while let Some(event) = self.runtime.poll_event() {
            match event {
                Event::Assigned(index) => drop(self.partitions.insert(index, Partition::default())),
                Event::Replay(index, records) => self.replay(cx, index, &records),
                Event::Replayed(index) => self.restoring.push_back((index, None)),
                Event::Committed(Write { partition, changes, waiters }) => {
                    changes.into_iter().for_each(|change| self.apply(cx, partition, change));
                    self.reply_to(&waiters, Ok(()));
                }
                Event::Failed(write, error) => self.handle_write_error(cx, write, error),
                Event::Unassigned(index, waiters) => {
                    self.reply_to(&waiters, Err(ErrorCode::NOT_COORDINATOR));
                    self.unload(cx, index);
                    self.cancel_share_tasks(cx, index);
                }
            }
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

    /// Unloads a partition, failing its delayed requests with `NOT_COORDINATOR`.
    fn unload(&mut self, cx: &mut Context<'_>, index: i32) {
        let Some(mut partition) = self.partitions.remove(&index) else { return };
        self.restoring.retain(|(partition, _)| *partition != index);
        self.verifications.handle_unload(index);
        partition.marker_tickets.iter().for_each(|ticket| cx.calls.respond(*ticket, ErrorCode::NOT_LEADER_OR_FOLLOWER));
        self.fail_requests(cx, index, &mut partition, ErrorCode::NOT_COORDINATOR);
        for entry in partition.take_groups().into_values() {
            self.groups -= 1;
            self.memory -= entry.memory();
            self.members_memory -= entry.members_memory;
        }
        self.deadlines.retain(|(_, partition, _)| *partition != index);
    }

    /// Fails the requests that wait for the groups of a partition, which the caller has taken out of the coordinator.
    fn fail_requests(&mut self, cx: &mut Context<'_>, index: i32, partition: &mut Partition, error: ErrorCode) {
        let mut effects = Vec::new();
        for (name, entry) in partition.groups_mut() {
            entry.group.classic_mut().into_iter().for_each(|group| group.shut_down(error, &mut effects));
            entry.writer.take_held().into_iter().for_each(|held| self.release(cx, index, name, held, Err(error)));
        }
        effects.into_iter().for_each(|effect| self.emit(cx, effect));
    }

    /// Begins shutdown: fails waiting members and rejects new requests. Queued writes still complete.
    pub fn stop(&mut self, cx: &mut Context<'_>) {
        self.is_stopping = true;
        let mut partitions = core::mem::take(&mut self.partitions);
        for (index, partition) in &mut partitions {
            self.fail_requests(cx, *index, partition, ErrorCode::COORDINATOR_NOT_AVAILABLE);
        }
        self.partitions = partitions;
        self.deadlines.clear();
    }

    /// Runs loading, timers and expiration, then appends queued writes. Call at the end of each iteration.
    pub fn poll(&mut self, cx: &mut Context<'_>) {
        self.refresh(cx);
        self.load(cx);
        self.expire(cx);
        self.expire_writes(cx);
        self.expire_offsets(cx);
        self.poll_share_tasks(cx);
        self.flush(cx);
        self.apply_committed(cx);
        self.budget = limits::GROUP_WORK_PER_ITERATION;
    }

    /// Returns the deadline for [`Self::poll`], or [`Instant::ZERO`] if work is pending.
    pub fn next_deadline(&self) -> Option<Instant> {
        let timer = self.deadlines.first().map(|(at, ..)| *at);
        let has_work = !self.restoring.is_empty() || !self.changed.is_empty() && !self.runtime.is_busy();
        [
            self.runtime.next_deadline(),
            has_work.then_some(Instant::ZERO),
            self.expiration.next_deadline(),
            self.share_tasks.next_deadline(),
            timer,
        ]
        .into_iter()
        .flatten()
        .min()
    }

    pub fn poll_reply(&mut self) -> Option<Reply> {
        self.replies.pop_front()
    }

    /// Applies the writes that have been committed and completes their requests.
    pub fn apply_committed(&mut self, cx: &mut Context<'_>) {
        self.runtime.poll_committed(cx);
        self.handle_events(cx);
    }

    /// Fails the rebalances whose metadata is not committed in time. Other requests have their own timeouts.
    fn expire_writes(&mut self, cx: &mut Context<'_>) {
        while let Some(write) = self.runtime.poll_overdue(cx.now.monotonic) {
            let stored = write.changes.iter().filter_map(|change| match change {
                Change::Stored { group, ticket } => Some((write.partition, Arc::clone(group), *ticket)),
                Change::Offset { .. }
                | Change::PendingOffset { .. }
                | Change::Marker { .. }
                | Change::Created { .. }
                | Change::Records { .. }
                | Change::Deleted { .. } => None,
            });
            for (index, name, ticket) in stored.collect::<Vec<_>>() {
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
        if self.entry(index, name).is_some_and(|entry| !entry.writer.has_records()) {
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
        let Some(group) = self.entry_mut(index, name).and_then(|entry| entry.group.classic_mut()) else { return };
        let mut effects = Vec::new();
        group.persisted(cx.now, ticket, result, &mut effects);
        self.apply_effects(cx, index, name, effects);
    }

    fn entry(&self, index: i32, group: &str) -> Option<&GroupEntry> {
        self.partitions.get(&index)?.entry(group)
    }

    fn entry_mut(&mut self, index: i32, group: &str) -> Option<&mut GroupEntry> {
        self.partitions.get_mut(&index)?.entry_mut(group)
    }

    fn apply(&mut self, cx: &mut Context<'_>, index: i32, change: Change) {
        if let Some(group) = change.group() {
            let Some(entry) = self.partitions.get_mut(&index).and_then(|it| it.entry_mut(group)) else { return };
            entry.pending -= 1;
            entry.is_stored = true;
        }
        match change {
            Change::Offset { group, topic, partition, committed } => {
                self.update_offsets(index, &group, |offsets| match committed {
                    Some(committed) => drop(offsets.set(&topic, partition, committed)),
                    None => drop(offsets.remove(&topic, partition)),
                });
            }
            Change::PendingOffset { group, topic, partition, producer_id, offset } => {
                self.apply_pending_offset(index, producer_id, (&group, &topic, partition), offset);
            }
            Change::Marker { marker, ticket } => {
                self.apply_marker(index, marker.producer_id, marker.is_commit);
                self.finish_marker(cx, index, ticket, ErrorCode::NONE);
            }
            Change::Created { .. } => {}
            Change::Stored { group, ticket } => self.handle_stored(cx, index, &group, ticket, Ok(())),
            Change::Records { group } => self.handle_group_written(cx, index, &group, Ok(())),
            Change::Deleted { group } => self.remove_group(index, &group),
        }
    }

    /// Changes the offsets of a group, if it exists, and accounts for their memory.
    fn update_offsets(&mut self, index: i32, group: &str, change: impl FnOnce(&mut Offsets)) {
        let Some(entry) = self.partitions.get_mut(&index).and_then(|it| it.entry_mut(group)) else { return };
        self.memory -= entry.offsets.memory();
        change(&mut entry.offsets);
        self.memory += entry.offsets.memory();
    }

    /// Rolls back a failed write and fails its requests.
    fn handle_write_error(&mut self, cx: &mut Context<'_>, write: Write<Change>, error: ErrorCode) {
        let Write { partition: index, changes, waiters } = write;
        for change in changes {
            if let Change::Marker { ticket, .. } = change {
                self.finish_marker(cx, index, ticket, error);
            }
            let Some(partition) = self.partitions.get_mut(&index) else { continue };
            let Some(name) = change.group().cloned() else { continue };
            let Some(entry) = partition.entry_mut(&name) else { continue };
            entry.pending -= 1;
            match change {
                Change::Stored { ticket, .. } => self.handle_stored(cx, index, &name, ticket, Err(error)),
                Change::Records { .. } => self.handle_group_written(cx, index, &name, Err(error)),
                // Undo the deletion. The group was empty, so its stored state is complete.
                Change::Deleted { .. } => match entry.group.modern_mut() {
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
        self.reply_to(&waiters, Err(error));
    }

    fn reply_to(&mut self, waiters: &[Waiter], result: Result<(), ErrorCode>) {
        self.replies.extend(waiters.iter().map(|waiter| Reply::Written(*waiter, result)));
    }

    /// Executes a group's effects, then updates its memory usage and timer.
    fn apply_effects(&mut self, cx: &mut Context<'_>, index: i32, name: &Arc<str>, effects: Vec<Effect<RequestId>>) {
        let mut failed = Vec::new();
        for effect in effects {
            match effect {
                Effect::Persist { ticket, stored } => {
                    failed.extend(self.persist(cx, index, name, ticket, stored).err().map(|error| (ticket, error)));
                }
                effect => self.emit(cx, effect),
            }
        }
        failed.into_iter().for_each(|(ticket, error)| self.persisted(cx, index, name, ticket, Err(error)));
        self.update_memory_usage(index, name);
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
        let Some(entry) = self.entry_mut(index, name) else { return Ok(()) };
        let record = records::group(name, Some(&stored));
        entry.stored = stored.members.is_empty().then_some(stored);
        let record = record.map_err(|_| ErrorCode::UNKNOWN_SERVER_ERROR)?;
        if !entry.writer.has_records() {
            let mut set = ChangeSet::default();
            set.push(record, Change::Stored { group: Arc::clone(name), ticket });
            return self.write(cx, index, set, None);
        }
        // The record must not overtake those of the group's conversion.
        entry
            .writer
            .failure()
            .or((record.size_max() > bytes_max).then_some(ErrorCode::UNKNOWN_SERVER_ERROR))
            .map_or(Ok(()), Err)?;
        entry.writer.push([record]);
        self.hold(cx, index, name, Held::Stored(ticket));
        Ok(())
    }

    /// Updates the memory accounted to a group and its members.
    fn update_memory_usage(&mut self, index: i32, name: &str) {
        let Some(entry) = self.partitions.get_mut(&index).and_then(|partition| partition.entry_mut(name)) else {
            return;
        };
        let (group, members) = entry.group.memory(name);
        self.memory = self.memory + group - core::mem::replace(&mut entry.group_memory, group);
        self.members_memory = self.members_memory + members - core::mem::replace(&mut entry.members_memory, members);
    }

    /// Executes a response or log effect.
    fn emit(&mut self, cx: &mut Context<'_>, effect: Effect<RequestId>) {
        match effect {
            Effect::Join { waiter, response } => self.replies.push_back(Reply::Join(waiter, response)),
            Effect::Sync { waiter, response } => self.replies.push_back(Reply::Sync(waiter, response)),
            Effect::Log(level, message) => cx.actions.push(Action::Log { level, message }),
            // Only reached for groups that are shutting down.
            Effect::Persist { .. } => {}
        }
    }

    /// Queues a change set for the next flush.
    fn write(
        &mut self,
        cx: &mut Context<'_>,
        index: i32,
        set: ChangeSet,
        waiter: Option<Waiter>,
    ) -> Result<(), ErrorCode> {
        let partition = self.partitions.get_mut(&index).ok_or(ErrorCode::NOT_COORDINATOR)?;
        let groups: Vec<Arc<str>> = set.changes().iter().filter_map(|change| change.group().cloned()).collect();
        self.runtime.write(cx, index, set, waiter)?;
        for group in groups {
            partition.entry_mut(&group).expect("changed group exists").pending += 1;
        }
        Ok(())
    }

    /// Appends queued batches while the log has capacity.
    pub fn flush(&mut self, cx: &mut Context<'_>) {
        let timeout = Micros::from_millis(cx.config.groups.commit_timeout_ms.unsigned_abs());
        self.write_groups(cx);
        self.runtime.flush(cx, cx.now.monotonic.saturating_add(timeout));
        self.handle_events(cx);
    }

    /// Fires due group timers.
    fn expire(&mut self, cx: &mut Context<'_>) {
        for _ in 0..limits::GROUP_TIMERS_PER_ITERATION {
            if self.deadlines.first().is_none_or(|(at, ..)| *at > cx.now.monotonic) {
                break;
            }
            let (_, index, name) = self.deadlines.pop_first().expect("checked above");
            let Some(entry) = self.partitions.get_mut(&index).and_then(|partition| partition.entry_mut(&name)) else {
                continue;
            };
            entry.timer = None;
            let mut effects = Vec::new();
            entry.group.classic_mut().into_iter().for_each(|group| group.expire(cx.now, &mut effects));
            self.with_group(cx, index, &name, |group, gx| group.modern_mut().map(|group| group.poll(gx)));
            self.expire_writer(cx, index, &name);
            self.apply_effects(cx, index, &name, effects);
            self.handle_group_change(cx, index, &name);
        }
    }

    /// Schedules a group's timer. A postponed deadline is not rescheduled; the timer just fires early once.
    fn set_timer(&mut self, index: i32, name: &Arc<str>) {
        let Some(entry) = self.partitions.get_mut(&index).and_then(|partition| partition.entry_mut(name)) else {
            return;
        };
        let deadlines = entry.group.next_deadline().into_iter().chain(entry.writer.deadline());
        let Some(at) = deadlines.min().filter(|_| !self.is_stopping) else { return };
        match entry.timer {
            Some(timer) if timer <= at => return,
            Some(timer) => {
                self.deadlines.remove(&(timer, index, Arc::clone(name)));
            }
            None => {}
        }
        entry.timer = Some(at);
        self.deadlines.insert((at, index, Arc::clone(name)));
    }

    fn remove_group(&mut self, index: i32, name: &Arc<str>) {
        let Some(entry) = self.partitions.get_mut(&index).and_then(|partition| partition.remove(name)) else { return };
        self.groups -= 1;
        self.memory -= entry.memory();
        self.members_memory -= entry.members_memory;
        if let Some(timer) = entry.timer {
            self.deadlines.remove(&(timer, index, Arc::clone(name)));
        }
    }

    /// Removes a group that has no records, pending writes or members.
    fn remove_if_unused(&mut self, index: i32, name: &Arc<str>) {
        let Some(entry) = self.partitions.get_mut(&index).and_then(|partition| partition.entry_mut(name)) else {
            return;
        };
        if !entry.is_stored && entry.pending == 0 && !entry.is_writing() && entry.group.is_empty_and_idle() {
            self.remove_group(index, name);
        }
    }

    /// Creates the group if needed and returns its interned id.
    fn get_or_create_group(&mut self, cx: &mut Context<'_>, index: i32, group: &str) -> Result<Arc<str>, ErrorCode> {
        let partition = self.partitions.get_mut(&index).ok_or(ErrorCode::NOT_COORDINATOR)?;
        if let Some(name) = partition.name_of(group) {
            return Ok(name);
        }
        if self.groups >= limits::GROUPS_PER_SHARD_MAX {
            self.warn_memory_full(cx);
            return Err(ErrorCode::COORDINATOR_NOT_AVAILABLE);
        }
        self.groups += 1;
        let name: Arc<str> = group.into();
        partition.insert(Arc::clone(&name), GroupEntry::new(cx.now, group));
        self.update_memory_usage(index, &name);
        Ok(name)
    }

    fn is_offset_memory_full(&self, cx: &Context<'_>) -> bool {
        self.memory as u64
            >= cx.config.memory.total / limits::OFFSETS_MEMORY_DIVISOR / u64::from(cx.topology.shard_count)
    }

    /// Returns whether a member may grow from `before` bytes (0 if new) to `bytes`. Over budget, new members are
    /// rejected, but existing ones may grow until usage is twice the budget, so that their groups can still rebalance.
    fn has_memory_for_member(&self, cx: &Context<'_>, before: usize, bytes: usize) -> bool {
        let budget = cx.config.memory.total / limits::MEMBERS_MEMORY_DIVISOR / u64::from(cx.topology.shard_count);
        match self.members_memory as u64 {
            used if used < budget => true,
            used if used < 2 * budget => before > 0,
            _ => before >= bytes && before > 0,
        }
    }

    /// Logs a rate-limited warning, since the error that clients see does not reveal the cause.
    fn warn_memory_full(&mut self, cx: &mut Context<'_>) {
        if cx.now.monotonic < self.next_warning {
            return;
        }
        self.next_warning = cx.now.monotonic + limits::GROUPS_FULL_WARNING_INTERVAL;
        let (groups, offsets, members) = (self.groups, self.memory >> 10, self.members_memory >> 10);
        let message = format!(
            "group coordinator memory is full, rejecting consumers: {groups} groups use {offsets} KiB and \
             their members {members} KiB; delete unused groups, lower offsets.retention.minutes or raise \
             --memory"
        );
        cx.actions.push(Action::Log { level: LogLevel::Warn, message });
    }
}

fn settings(config: &BrokerConfig) -> GroupSettings {
    GroupSettings {
        min_session_timeout_ms: config.groups.session_timeout_ms_min,
        max_session_timeout_ms: config.groups.session_timeout_ms_max,
        initial_rebalance_delay_ms: config.groups.initial_rebalance_delay_ms,
        max_size: config.groups.members_max,
    }
}
