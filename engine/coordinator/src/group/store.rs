//! The groups of a shard, together with everything that has to follow a change to one of them: its records, its timer,
//! its memory usage and the responses that wait for it.
//!
//! This file changes, converts and removes groups. [`persistence`] writes their records and applies the results.

mod persistence;

use alloc::collections::{BTreeSet, VecDeque};
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::internal_topics::OFFSETS_TOPIC;
use corelog_base::io::LogLevel;
use corelog_base::limits;
use corelog_base::types::{Principal, RequestId};
use corelog_partition::ReadOwner;
use corelog_wire::error_code::ErrorCode;

use super::changes::{Change, ChangeSet};
use super::partition::Partition;
use super::replies::ReplyQueue;
use super::state::classic::{ClassicGroup, Effect, Sanitized, StoredGroup, StoredMember};
use super::state::consumer::Consumer;
use super::state::heartbeat_protocol::{AnyHeartbeatGroup, GroupContext, HeartbeatGroup, Rejection};
use super::state::share::Share;
use super::state::{AnyGroup, GroupType};
use super::table::GroupTable;
use super::timers::GroupTimers;
use super::{records, settings};
use crate::context::{Context, TopicAuthorizer};
use crate::runtime::{Runtime, Waiter};

/// A partition of `__consumer_offsets` and a group id.
pub(super) type GroupKey = (i32, Arc<str>);

/// Decides whether a group of another type may be replaced, and builds its replacement.
pub type Convert<P> =
    fn(&GroupContext<'_>, &Arc<str>, &ClassicGroup<RequestId>) -> Option<Result<HeartbeatGroup<P>, Rejection>>;

/// The result of [`GroupStore::delete_group`].
pub(super) enum Deletion {
    /// The tombstones are queued, and the waiter gets their result.
    Queued,
    /// Nothing was done, because the state of the group's share partitions must be deleted first.
    HasShareState,
}

/// The inputs of the [share tasks](super::share_tasks), queued until their next poll.
#[derive(Debug, Default)]
pub(super) struct ShareEvents {
    /// Groups with subscribed partitions that have no state.
    pub(super) uninitialized: BTreeSet<GroupKey>,
    /// The results of the group writes that tasks wait for.
    pub(super) written: VecDeque<(GroupKey, Result<(), ErrorCode>)>,
}

/// The groups of one shard, and their writes to `__consumer_offsets`.
#[derive(Debug)]
pub(super) struct GroupStore {
    pub(super) runtime: Runtime<Change>,
    pub(super) table: GroupTable,
    pub(super) timers: GroupTimers,
    pub(super) replies: ReplyQueue,
    pub(super) share_events: ShareEvents,
    /// The groups whose writers may have a batch to write.
    changed: BTreeSet<GroupKey>,
    /// The rest of [`limits::GROUP_WORK_PER_ITERATION`].
    pub(super) budget: usize,
    /// The number of topic creations and deletions so far.
    pub(super) topic_changes: u64,
    pub(super) is_stopping: bool,
}

impl GroupStore {
    pub(super) fn new() -> Self {
        Self {
            runtime: Runtime::new(OFFSETS_TOPIC, ReadOwner::GroupCoordinator, |config| config.groups.load_buffer_bytes),
            table: GroupTable::default(),
            timers: GroupTimers::default(),
            replies: ReplyQueue::default(),
            share_events: ShareEvents::default(),
            changed: BTreeSet::new(),
            budget: limits::GROUP_WORK_PER_ITERATION,
            topic_changes: 0,
            is_stopping: false,
        }
    }

    /// See [`super::GroupCoordinator::update_group`].
    pub(super) fn update_group<P: GroupType, R>(
        &mut self,
        cx: &mut Context<'_>,
        index: i32,
        group: &str,
        create: Option<(Convert<P>, &Principal)>,
        change: impl FnOnce(&mut HeartbeatGroup<P>, &mut GroupContext<'_>) -> Result<R, Rejection>,
    ) -> Result<R, Rejection> {
        let is_new = self.table.entry(index, group).is_none();
        if is_new && create.is_none() {
            return Err(not_found(group));
        }

        let sender = create.map_or(&Principal::Anonymous, |(_, sender)| sender);
        let name = self.table.get_or_create_group(cx, index, group, sender)?;
        let outcome = self.with_group(cx, index, &name, |existing, gx| {
            if existing.is_deleted() {
                return Err(ErrorCode::COORDINATOR_NOT_AVAILABLE.into());
            }
            if let Some(existing) = P::of_mut(existing) {
                return Ok((change(existing, gx)?, None));
            }

            // The replacement is built separately, so that a failed change leaves the existing group as it is.
            let mut replacement = if is_new {
                HeartbeatGroup::new(Arc::clone(&name))
            } else {
                let converted = match (create, existing.classic()) {
                    (Some((convert, _)), Some(classic)) => convert(gx, &name, classic),
                    _ => None,
                };
                converted.unwrap_or_else(|| Err(wrong_type::<P>(group)))?
            };
            let result = change(&mut replacement, gx)?;
            Ok::<_, Rejection>((result, Some(P::wrap(replacement))))
        });

        let result = match outcome.expect("created above") {
            Ok((result, Some(replacement))) => {
                self.replace_classic(cx, index, &name, replacement, is_new);
                Ok(result)
            }
            Ok((result, None)) => Ok(result),
            Err(rejection) => Err(rejection),
        };

        self.handle_group_change(cx, index, &name);
        self.remove_if_unused(index, &name);
        result
    }

    /// Calls `operation` with a group, if it exists. Follow with [`Self::handle_group_change`] if it may change.
    pub(super) fn with_group<R>(
        &mut self,
        cx: &mut Context<'_>,
        index: i32,
        group: &str,
        operation: impl FnOnce(&mut AnyGroup, &mut GroupContext<'_>) -> R,
    ) -> Option<R> {
        let entry = self.table.partitions.get_mut(&index)?.entry_mut(group)?;
        let room = self.table.usage.rebalance_room(cx, entry);
        let config = cx.group_config(group);
        let topics_version = self.topic_changes + cx.authorizer.map_or(0, TopicAuthorizer::version);
        let mut actions = Vec::new();
        let mut gx =
            GroupContext { cx, config: &config, budget: &mut self.budget, room, topics_version, actions: &mut actions };
        let result = operation(&mut entry.group, &mut gx);
        cx.actions.append(&mut actions);
        Some(result)
    }

    /// Logs, converts, accounts for and schedules a group after it may have changed.
    pub(super) fn handle_group_change(&mut self, cx: &mut Context<'_>, index: i32, name: &Arc<str>) {
        let Some(entry) = self.table.entry_mut(index, name) else { return };
        let needs_state = match Share::of_mut(&mut entry.group) {
            Some(group) => core::mem::take(&mut group.protocol.needs_initialization),
            None => false,
        };
        if let Some(group) = entry.group.heartbeat_group_mut() {
            for message in group.take_log() {
                cx.log(LogLevel::Info, message);
            }
        }

        // The change may have removed the last member that uses the consumer protocol.
        if let Some(group) = Consumer::of(&entry.group)
            && group.is_dirty()
            && let Some(stored) = group.to_classic(cx)
        {
            self.downgrade(cx, index, name, Some(stored));
        }

        if needs_state {
            self.share_events.uninitialized.insert((index, Arc::clone(name)));
        }
        if self.table.entry(index, name).is_some_and(|entry| entry.is_writing()) {
            self.changed.insert((index, Arc::clone(name)));
        }

        self.table.update_memory_usage(index, name);
        self.set_timer(index, name);
    }

    /// Replaces a classic group. Its waiting members are told to rejoin.
    fn replace_classic(
        &mut self,
        cx: &mut Context<'_>,
        index: i32,
        name: &Arc<str>,
        mut group: AnyGroup,
        is_new: bool,
    ) {
        let bytes_max = self.record_bytes_max(cx, index);
        let entry = self.table.entry_mut(index, name).expect("group exists");
        if !is_new {
            // Encode the new group now, so that it is in the same batch as the tombstone if it fits.
            let tombstone = records::group(name, None).expect("a group id fits in a key");
            let records = group.heartbeat_group_mut().and_then(|group| group.take_records(bytes_max));
            entry.writer.push(core::iter::once(tombstone).chain(records.into_iter().flatten()));
        }

        entry.stored = None;
        let mut old = core::mem::replace(&mut entry.group, group);

        let mut effects = Vec::new();
        old.classic_mut().expect("group was classic").shut_down(ErrorCode::REBALANCE_IN_PROGRESS, &mut effects);
        self.replies.emit_all(cx, effects);
    }

    /// Replaces a heartbeat protocol group with the classic group `stored`, which rebalances, or with an empty one.
    pub(super) fn downgrade(&mut self, cx: &mut Context<'_>, index: i32, name: &Arc<str>, stored: Option<StoredGroup>) {
        let bytes_max = self.record_bytes_max(cx, index);
        let entry = self.table.entry_mut(index, name).expect("group exists");
        let mut group = match stored {
            Some(stored) => ClassicGroup::restore(cx.now, &settings(cx.config), (**name).into(), stored),
            None => ClassicGroup::new(cx.now, (**name).into()),
        };

        let mut stored = group.stored();
        if let Some(member) = stored.members.first() {
            // A classic record describes a stable group. This member expires on loading, which restarts the rebalance.
            stored.members.push(StoredMember {
                member_id: "departed".into(),
                instance_id: None,
                session_timeout_ms: 1,
                assignment: Bytes::new(),
                ..member.clone()
            });
        }

        let record = records::group(name, Some(&stored)).ok().filter(|record| record.size_max() <= bytes_max);
        let tombstones = entry.group.heartbeat_group().and_then(|group| group.tombstones().ok());
        // A group that is too large for one record stays as it is.
        let Some((tombstones, record)) = tombstones.zip(record) else { return };

        entry.writer.push(tombstones.into_iter().chain([record]));
        entry.stored = if stored.members.is_empty() { Some(stored) } else { None };

        let mut effects = Vec::new();
        group.rebalance_or_complete(cx.now, format_args!("converted from a consumer group"), &mut effects);
        entry.group = AnyGroup::Classic(group);
        cx.log(LogLevel::Info, format!("group {} was converted to a classic group", Sanitized(name)));
        self.changed.insert((index, Arc::clone(name)));
        self.apply_effects(cx, index, name, effects);
    }

    /// Executes a group's effects, then updates its memory usage and timer.
    pub(super) fn apply_effects(
        &mut self,
        cx: &mut Context<'_>,
        index: i32,
        name: &Arc<str>,
        effects: Vec<Effect<RequestId>>,
    ) {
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

        // The size of the parsed subscriptions is not known when the members are admitted.
        if let Some(entry) = self.table.partitions.get_mut(&index).and_then(|it| it.entry_mut(name)) {
            let bytes_max = entry.members_memory + self.table.usage.rebalance_room(cx, entry);
            if let Some(group) = entry.group.classic_mut()
                && group.members_memory() > bytes_max
            {
                group.set_subscribed_topics(None);
            }
        }

        self.table.update_memory_usage(index, name);
        self.set_timer(index, name);
    }

    /// Fires due group timers.
    pub(super) fn fire_timers(&mut self, cx: &mut Context<'_>) {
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
    pub(super) fn set_timer(&mut self, index: i32, name: &Arc<str>) {
        if self.is_stopping {
            return;
        }
        let Some(entry) = self.table.entry_mut(index, name) else { return };
        if let Some(at) = entry.next_deadline() {
            self.timers.schedule(index, name, &mut entry.timer, at);
        }
    }

    /// Deletes an empty group by writing tombstones for it and its offsets.
    pub(super) fn delete_group(
        &mut self,
        cx: &mut Context<'_>,
        index: i32,
        group: &str,
        waiter: Waiter,
    ) -> Result<Deletion, ErrorCode> {
        let (name, entry) = self.table.named_entry(index, group).ok_or(ErrorCode::GROUP_ID_NOT_FOUND)?;
        entry.group.check_delete()?;
        if Share::of(&entry.group).is_some_and(|it| !it.protocol.state.topics.is_empty()) {
            return Ok(Deletion::HasShareState);
        }
        if entry.is_writing() {
            // The tombstones must follow the group's records. Clients retry this error.
            return Err(entry.writer.failure().unwrap_or(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS));
        }

        let mut keys: Vec<(Arc<str>, i32)> =
            entry.offsets.iter().map(|(topic, partition, _)| (Arc::clone(topic), partition)).collect();
        keys.extend(entry.offsets.pending_partitions().map(|(topic, partition)| (Arc::clone(topic), partition)));
        // Uncommitted commits precede the tombstones in the log, so they need tombstones too.
        if entry.pending > 0 {
            let pending_keys = self.runtime.pending(index).filter_map(|change| change.offset_of(&name));
            keys.extend(pending_keys.map(|(topic, partition)| (Arc::clone(topic), partition)));
        }
        keys.sort_unstable();
        keys.dedup();

        let failed = |_| ErrorCode::UNKNOWN_SERVER_ERROR;
        let mut set = ChangeSet::default();
        for (topic, partition) in keys {
            // Split large deletions into several batches. The group's tombstone comes last.
            if set.bytes() >= limits::GROUP_BATCH_BYTES / 2 {
                self.write(cx, index, core::mem::take(&mut set), None)?;
            }
            set.offset(&name, topic, partition, None).map_err(failed)?;
        }

        set.removed(&name, &self.table.entry(index, group).expect("checked above").group).map_err(failed)?;
        self.write(cx, index, set, Some(waiter))?;
        self.table.entry_mut(index, group).expect("checked above").group.mark_deleted();
        Ok(Deletion::Queued)
    }

    fn remove_group(&mut self, index: i32, name: &Arc<str>) {
        if let Some(entry) = self.table.remove(index, name)
            && let Some(at) = entry.timer
        {
            self.timers.cancel(index, name, at);
        }
    }

    /// Removes a group that has no records, pending writes or members.
    pub(super) fn remove_if_unused(&mut self, index: i32, name: &Arc<str>) {
        let Some(entry) = self.table.entry(index, name) else { return };
        if !entry.is_stored && entry.pending == 0 && !entry.is_writing() && entry.group.is_empty_and_idle() {
            self.remove_group(index, name);
        }
    }

    /// Unloads a partition, failing its delayed requests with `NOT_COORDINATOR`.
    pub(super) fn unload(&mut self, cx: &mut Context<'_>, index: i32) {
        let Some(mut partition) = self.table.take_partition(index) else { return };
        for ticket in &partition.marker_tickets {
            cx.calls.respond(*ticket, ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
        self.fail_requests(cx, index, &mut partition, ErrorCode::NOT_COORDINATOR);

        self.table.discard(partition);
        self.timers.cancel_partition(index);
    }

    /// Fails the requests that wait for any group, and stops the timers.
    pub(super) fn stop(&mut self, cx: &mut Context<'_>) {
        self.is_stopping = true;

        let mut partitions = core::mem::take(&mut self.table.partitions);
        for (index, partition) in &mut partitions {
            self.fail_requests(cx, *index, partition, ErrorCode::COORDINATOR_NOT_AVAILABLE);
        }
        self.table.partitions = partitions;
        self.timers.clear();
    }

    /// Fails the requests that wait for the groups of a partition, which the caller has taken out of the table.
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
}

pub(super) fn not_found(group: &str) -> Rejection {
    Rejection::new(ErrorCode::GROUP_ID_NOT_FOUND, format!("Group {group} not found."))
}

pub(super) fn wrong_type<P: GroupType>(group: &str) -> Rejection {
    Rejection::new(ErrorCode::GROUP_ID_NOT_FOUND, format!("Group {group} is not a {} group.", P::NAME))
}
