//! Coordinator operations for the group API handlers. `index` is the partition returned by [`GroupCoordinator::locate`].

use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_base::fair_limit::Demand;
use corelog_base::ids::random_topic_id;
use corelog_base::internal_topics::OFFSETS_TOPIC;
use corelog_base::limits;
use corelog_base::types::{Principal, RequestId};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;

use super::changes::ChangeSet;
use super::offsets::{OffsetAndMetadata, Offsets, TOPIC_BYTES};
use super::partition::GroupEntry;
use super::state::classic::{Effect, GroupState, GroupSummary, JoinParams, LeavingMember, MemberSuffix, SyncParams};
use super::state::consumer::{Consumer, ConsumerGroup};
use super::state::heartbeat_protocol::partitions::TopicPartition;
use super::state::heartbeat_protocol::{GroupContext, Rejection};
use super::state::share::Share;
use super::state::share::state_partitions::StatePartitions;
use super::state::{AnyGroup, GroupType};
use super::store::Deletion;
use super::writer::Held;
use super::{GroupCoordinator, Reply, settings};
use crate::context::Context;
use crate::runtime::routing::{LocateError, Route, route};
use crate::runtime::{StateMachine, Waiter};
use crate::transaction::state::Producer;

/// The sender of an OffsetCommit or TxnOffsetCommit request.
#[derive(Clone, Copy, Debug)]
pub struct Committer<'a> {
    /// The client's identity.
    pub principal: &'a Principal,
    /// Empty for a non-member.
    pub member_id: &'a str,
    /// The `group.instance.id` of a static member.
    pub instance_id: Option<&'a str>,
    /// Negative for a non-member.
    pub generation: i32,
    /// The error for an unknown group, which depends on the request version.
    pub unknown_group_error: ErrorCode,
    /// Set for a verified transactional commit.
    pub producer: Option<Producer>,
}

impl Committer<'_> {
    /// Returns whether the request's version has the errors of the consumer protocol (KIP-848).
    pub(crate) fn knows_member_epochs(&self) -> bool {
        self.unknown_group_error == ErrorCode::GROUP_ID_NOT_FOUND
    }
}

/// Whether an operation must wait for a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteStatus {
    /// The operation is complete.
    NotNeeded,
    /// A [`super::Reply::Written`] will follow.
    Pending,
}

/// A group in a ListGroups response.
#[derive(Clone, Debug)]
pub struct GroupListing {
    /// The group id.
    pub group: Arc<str>,
    /// Empty if the group never had members.
    pub protocol_type: Arc<str>,
    /// The state as named by Kafka.
    pub state: &'static str,
    /// `classic`, `consumer`, `share` or `streams`.
    pub group_type: &'static str,
}

impl GroupCoordinator {
    /// Returns the group's partition if this shard owns it and has loaded it.
    pub fn locate(&mut self, cx: &mut Context<'_>, group: &str) -> Result<i32, LocateError> {
        self.refresh(cx);
        let index = match route(cx, OFFSETS_TOPIC, group) {
            Route::Local(index) => index,
            Route::OtherShard(shard) => return Err(LocateError::OtherShard(shard)),
            Route::Unavailable(error) => return Err(LocateError::Rejected(error)),
        };

        if self.store.is_stopping {
            return Err(LocateError::Rejected(ErrorCode::COORDINATOR_NOT_AVAILABLE));
        }
        match self.store.table.partitions.get(&index) {
            Some(partition) if partition.is_loaded => Ok(index),
            Some(_) => Err(LocateError::Rejected(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)),
            None => Err(LocateError::Rejected(ErrorCode::NOT_COORDINATOR)),
        }
    }

    /// Generates the random suffix of a member id.
    pub fn generate_member_id(&mut self) -> MemberSuffix {
        MemberSuffix(random_topic_id(&mut self.rng_state).0)
    }

    /// Handles JoinGroup. On `Ok`, the response follows as a [`super::Reply::Join`].
    pub fn join(
        &mut self,
        cx: &mut Context<'_>,
        index: i32,
        group: &str,
        params: JoinParams<'_>,
        sender: &Principal,
        waiter: RequestId,
    ) -> Result<(), ErrorCode> {
        let is_new = self.store.table.entry(index, group).is_none();
        if is_new && !params.member_id.is_empty() {
            return Err(ErrorCode::UNKNOWN_MEMBER_ID);
        }
        self.check_admission(cx, index, group, &params, sender)?;

        let name = self.store.table.get_or_create_group(cx, index, group, sender)?;
        let entry = self.store.table.entry(index, &name).expect("created above");
        if let Some(group) = entry.group.heartbeat_group() {
            if let Some(error) = entry.writer.failure() {
                return Err(error);
            }
            // An empty group of another type becomes a classic one. A consumer group with members admits classic ones.
            match group.size() {
                0 if group.is_deleted() => return Err(ErrorCode::COORDINATOR_NOT_AVAILABLE),
                0 if !params.member_id.is_empty() => return Err(ErrorCode::UNKNOWN_MEMBER_ID),
                0 => self.store.downgrade(cx, index, &name, None),
                _ => return self.join_consumer_group(cx, index, &name, &params, waiter),
            }
        }

        let classic = self.store.table.entry_mut(index, &name).and_then(|entry| entry.group.classic_mut());
        let classic = classic.ok_or(ErrorCode::UNKNOWN_SERVER_ERROR)?;
        let mut effects = Vec::new();
        classic.join(cx.now, &settings(cx.config), params, waiter, &mut effects);
        let is_stored = effects.iter().any(|effect| matches!(effect, Effect::Persist { .. }));
        self.store.apply_effects(cx, index, &name, effects);

        if is_new && !is_stored {
            // As in Kafka, a group becomes visible once it is in the log. If this write fails, the next rebalance
            // persists it.
            let mut set = ChangeSet::default();
            if set.created(&name, cx.now.wall_ms).is_ok() {
                let _ = self.store.write(cx, index, set, None);
            }
            self.store.remove_if_unused(index, &name);
        }
        Ok(())
    }

    /// Checks that a joining member fits in the log and in memory, and that the group's type can have it.
    fn check_admission(
        &mut self,
        cx: &mut Context<'_>,
        index: i32,
        group: &str,
        params: &JoinParams<'_>,
        sender: &Principal,
    ) -> Result<(), ErrorCode> {
        if params.protocols.iter().any(|(_, metadata)| metadata.len() > self.store.runtime.batch_bytes_max(cx, index)) {
            // The group could never be persisted. Fail now with the error that the rebalance would end in.
            return Err(ErrorCode::UNKNOWN_SERVER_ERROR);
        }

        let entry = self.store.table.entry(index, group);
        let before = match entry.map(|entry| &entry.group) {
            Some(AnyGroup::Classic(group)) => group.member_memory(params.member_id, params.instance_id),
            Some(AnyGroup::Consumer(group)) => usize::from(group.members().contains_key(params.member_id)),
            Some(AnyGroup::Streams(group)) if group.members().is_empty() => 0,
            Some(AnyGroup::Streams(_) | AnyGroup::Share(_)) => return Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL),
            None => 0,
        };

        let demand = if before > 0 { Demand::Ongoing } else { Demand::New };
        if params.growth(before) > self.store.table.usage.member_room(cx, entry, sender, demand) {
            self.store.table.usage.warn_memory_full(cx);
            return Err(ErrorCode::COORDINATOR_NOT_AVAILABLE);
        }
        Ok(())
    }

    fn join_consumer_group(
        &mut self,
        cx: &mut Context<'_>,
        index: i32,
        name: &Arc<str>,
        params: &JoinParams<'_>,
        waiter: RequestId,
    ) -> Result<(), ErrorCode> {
        match self.update_group::<Consumer, _>(cx, index, name, None, |group, gx| Ok(group.classic_join(gx, params)))? {
            Ok(response) => self.store.hold(cx, index, name, Held::Join(waiter, response)),
            Err(response) => self.store.replies.push(Reply::Join(waiter, response)),
        }
        Ok(())
    }

    /// Applies a request of the classic protocol to a group that is not classic.
    fn update_classic_member<R>(
        &mut self,
        cx: &mut Context<'_>,
        index: i32,
        name: &Arc<str>,
        change: impl FnOnce(&mut ConsumerGroup, &mut GroupContext<'_>) -> Result<R, ErrorCode>,
    ) -> Result<R, ErrorCode> {
        let result =
            self.store.with_group(cx, index, name, |group, gx| Consumer::of_mut(group).map(|it| change(it, gx)));
        self.store.handle_group_change(cx, index, name);
        result.flatten().unwrap_or(Err(ErrorCode::UNKNOWN_MEMBER_ID))
    }

    /// Handles SyncGroup. On `Ok`, the response follows as a [`super::Reply::Sync`].
    pub fn sync(
        &mut self,
        cx: &mut Context<'_>,
        index: i32,
        group: &str,
        params: SyncParams<'_>,
        waiter: RequestId,
    ) -> Result<(), ErrorCode> {
        if let Some(entry) = self.store.table.entry(index, group)
            && let Some(classic) = entry.group.classic()
            && classic.assignment_growth(&params) > self.store.table.usage.rebalance_room(cx, entry)
        {
            self.store.table.usage.warn_memory_full(cx);
            return Err(ErrorCode::COORDINATOR_NOT_AVAILABLE);
        }

        let (name, entry) = self.store.table.named_entry(index, group).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
        let Some(group) = entry.group.classic_mut() else {
            let response = self.update_classic_member(cx, index, &name, |group, gx| group.classic_sync(gx, &params))?;
            self.store.hold(cx, index, &name, Held::Sync(waiter, response));
            return Ok(());
        };

        let mut effects = Vec::new();
        group.sync(cx.now, params, waiter, &mut effects);
        self.store.apply_effects(cx, index, &name, effects);
        Ok(())
    }

    /// Handles Heartbeat, and returns the code for its response.
    pub fn heartbeat(
        &mut self,
        cx: &mut Context<'_>,
        index: i32,
        group: &str,
        member_id: &str,
        instance_id: Option<&str>,
        generation: i32,
    ) -> ErrorCode {
        let Some((name, entry)) = self.store.table.named_entry(index, group) else {
            return ErrorCode::UNKNOWN_MEMBER_ID;
        };
        let Some(group) = entry.group.classic_mut() else {
            let result = self.update_classic_member(cx, index, &name, |it, gx| {
                it.classic_heartbeat(gx, member_id, instance_id, generation)
            });
            return result.err().unwrap_or(ErrorCode::NONE);
        };

        let error = group.heartbeat(cx.now, member_id, instance_id, generation);
        self.store.set_timer(index, &name);
        error
    }

    /// Handles LeaveGroup. Returns an error code per member, or a top-level error.
    pub fn leave(
        &mut self,
        cx: &mut Context<'_>,
        index: i32,
        group: &str,
        members: &[LeavingMember<'_>],
    ) -> Result<Vec<ErrorCode>, ErrorCode> {
        let unknown = || Ok(alloc::vec![ErrorCode::UNKNOWN_MEMBER_ID; members.len()]);
        let Some((name, entry)) = self.store.table.named_entry(index, group) else { return unknown() };
        let Some(group) = entry.group.classic_mut() else {
            let result = self.update_classic_member(cx, index, &name, |group, _| Ok(group.classic_leave(members)));
            return result.or_else(|_| unknown());
        };

        let mut effects = Vec::new();
        let result = group.leave(cx.now, members, &mut effects);
        self.store.apply_effects(cx, index, &name, effects);
        result
    }

    /// Handles OffsetCommit. A commit without a generation creates the group. An error applies to all partitions.
    pub fn commit(
        &mut self,
        cx: &mut Context<'_>,
        index: i32,
        group: &str,
        committer: Committer<'_>,
        offsets: Vec<(&str, i32, OffsetAndMetadata)>,
        waiter: Waiter,
    ) -> Result<WriteStatus, ErrorCode> {
        if self.store.table.entry(index, group).is_none() && committer.generation >= 0 {
            return Err(committer.unknown_group_error);
        }

        let name = match self.store.table.get_or_create_group(cx, index, group, committer.principal) {
            // Offsets are kept for days, so a retry would not help.
            Err(ErrorCode::COORDINATOR_NOT_AVAILABLE) => return Err(ErrorCode::INVALID_COMMIT_OFFSET_SIZE),
            created => created?,
        };
        let result = self.commit_to(cx, index, &name, committer, offsets, waiter);
        self.store.set_timer(index, &name);
        self.store.remove_if_unused(index, &name);
        result
    }

    fn commit_to(
        &mut self,
        cx: &mut Context<'_>,
        index: i32,
        name: &Arc<str>,
        committer: Committer<'_>,
        offsets: Vec<(&str, i32, OffsetAndMetadata)>,
        waiter: Waiter,
    ) -> Result<WriteStatus, ErrorCode> {
        let table = &mut self.store.table;
        let entry = table.partitions.get_mut(&index).and_then(|it| it.entry_mut(name)).expect("created by the caller");
        check_committer(&mut entry.group, cx, &committer, &offsets)?;
        if offsets.is_empty() {
            return Ok(WriteStatus::NotNeeded);
        }

        // At a limit, a group can still overwrite the offsets that it has.
        let (growth, demand) = commit_growth(&entry.offsets, &offsets, committer.producer.is_some());
        if demand == Demand::New && entry.offsets.len() + entry.pending + offsets.len() > limits::OFFSETS_PER_GROUP_MAX
        {
            return Err(ErrorCode::INVALID_COMMIT_OFFSET_SIZE);
        }
        if growth > 0 && growth > table.usage.offset_room(cx, entry, demand) {
            table.usage.warn_memory_full(cx);
            return Err(ErrorCode::INVALID_COMMIT_OFFSET_SIZE);
        }

        let mut set = ChangeSet::new(committer.batch_kind());
        // A topic's partitions are adjacent, so its name is allocated once.
        let mut last: Option<Arc<str>> = None;
        for (topic, partition, committed) in offsets {
            let topic = match &last {
                Some(last) if **last == *topic => Arc::clone(last),
                _ => entry.offsets.topic_name(topic).cloned().unwrap_or_else(|| topic.into()),
            };
            last = Some(Arc::clone(&topic));

            let written = match committer.producer {
                Some(producer) => set.pending_offset(name, topic, partition, producer.id, committed),
                None => set.offset(name, topic, partition, Some(committed)),
            };
            written.map_err(|_| ErrorCode::UNKNOWN_SERVER_ERROR)?;
            // Every record repeats the group id.
            if set.bytes() > limits::CHANGE_SET_BYTES_MAX {
                return Err(ErrorCode::INVALID_COMMIT_OFFSET_SIZE);
            }
        }

        self.store.write(cx, index, set, Some(waiter))?;
        if growth > 0 {
            self.store.table.reserve_offsets(index, name, growth);
        }
        Ok(WriteStatus::Pending)
    }

    /// Validates the member fields of an OffsetFetch request, which classic groups ignore.
    pub fn check_fetch(&self, index: i32, group: &str, member_id: Option<&str>, epoch: i32) -> Result<(), ErrorCode> {
        match self.store.table.entry(index, group).map(|entry| &entry.group) {
            Some(AnyGroup::Consumer(group)) => group.check_fetch(member_id, epoch),
            Some(AnyGroup::Streams(group)) => group.check_fetch(member_id, epoch),
            Some(AnyGroup::Classic(_) | AnyGroup::Share(_)) | None => Ok(()),
        }
    }

    /// Returns a group's durable offsets, if it exists.
    pub fn offsets(&self, index: i32, group: &str) -> Option<&Offsets> {
        self.store.table.entry(index, group).map(|entry| &entry.offsets)
    }

    /// Registers `waiter` for the partition's pending writes. Returns false if there are none.
    pub fn wait_for_commits(&mut self, index: i32, waiter: Waiter) -> bool {
        self.store.runtime.wait_for_all(index, waiter)
    }

    /// Handles OffsetDelete, deleting all eligible offsets atomically. Returns an error code per partition, or a
    /// top-level error.
    pub fn delete_offsets(
        &mut self,
        cx: &mut Context<'_>,
        index: i32,
        group: &str,
        partitions: &[(&str, i32)],
        waiter: Waiter,
    ) -> Result<(Vec<ErrorCode>, WriteStatus), ErrorCode> {
        let (name, entry) = self.store.table.named_entry(index, group).ok_or(ErrorCode::GROUP_ID_NOT_FOUND)?;
        entry.group.check_offset_delete()?;

        let mut set = ChangeSet::default();
        let mut errors = Vec::with_capacity(partitions.len());
        for (topic, partition) in partitions {
            if entry.group.is_subscribed_to(topic) {
                errors.push(ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC);
                continue;
            }
            errors.push(ErrorCode::NONE);
            // A pending write may contain a commit for this partition.
            if entry.pending > 0
                || entry.offsets.get(topic, *partition).is_some()
                || entry.offsets.is_pending(topic, *partition)
            {
                let topic = entry.offsets.topic_name(topic).cloned().unwrap_or_else(|| (*topic).into());
                let written = set.offset(&name, topic, *partition, None);
                written.map_err(|_| ErrorCode::UNKNOWN_SERVER_ERROR)?;
            }
        }

        if set.is_empty() {
            return Ok((errors, WriteStatus::NotNeeded));
        }
        self.store.write(cx, index, set, Some(waiter))?;
        Ok((errors, WriteStatus::Pending))
    }

    /// Deletes an empty group. On `Ok`, a [`Reply::Written`] follows.
    pub fn delete_group(
        &mut self,
        cx: &mut Context<'_>,
        index: i32,
        group: &str,
        waiter: Waiter,
    ) -> Result<(), ErrorCode> {
        match self.store.delete_group(cx, index, group, waiter)? {
            Deletion::Queued => Ok(()),
            Deletion::HasShareState => {
                // The task deletes the group when the state is gone.
                self.delete_share_state(cx, index, group, None, waiter).map_err(|rejection| rejection.code)
            }
        }
    }

    /// Returns the partitions for which a share group has state.
    pub fn share_state(&self, index: i32, group: &str) -> Option<&StatePartitions> {
        Some(&Share::of(&self.store.table.entry(index, group)?.group)?.protocol.state)
    }

    /// Sets start offsets of an empty share group, creating it if needed. Each of `positions` is a topic id, a partition
    /// and its start offset. On `Ok`, a [`Reply::Written`] follows.
    pub fn reset_share_offsets(
        &mut self,
        cx: &mut Context<'_>,
        index: i32,
        group: &str,
        positions: Vec<(TopicId, i32, i64)>,
        sender: &Principal,
        waiter: Waiter,
    ) -> Result<(), Rejection> {
        self.share_tasks.reset_offsets(cx, &mut self.store, (index, group.into()), positions, sender, waiter)
    }

    /// Deletes an empty share group's state for `topics`, or else all of it and the group. On `Ok`, a [`Reply::Written`]
    /// follows.
    pub fn delete_share_state(
        &mut self,
        cx: &mut Context<'_>,
        index: i32,
        group: &str,
        topics: Option<&BTreeSet<TopicId>>,
        waiter: Waiter,
    ) -> Result<(), Rejection> {
        self.share_tasks.delete_state(cx, &mut self.store, (index, group.into()), topics, waiter)
    }

    /// Describes a classic group that durably exists, or says why there is none.
    pub fn describe(&self, index: i32, group: &str) -> Result<GroupSummary<'_>, &'static str> {
        let entry = self.store.table.entry(index, group).filter(|entry| entry.is_stored).ok_or("not found")?;
        let summary = entry.group.classic().ok_or("is not a classic group")?.describe();
        // A group is Empty until its deletion is committed.
        Ok(if entry.group.is_deleted() { GroupSummary { state: GroupState::Empty, ..summary } } else { summary })
    }

    /// Lists this shard's groups. Fails during loading and shutdown.
    pub fn list(&mut self, cx: &mut Context<'_>) -> Result<Vec<GroupListing>, ErrorCode> {
        self.refresh(cx);
        if self.store.is_stopping {
            return Err(ErrorCode::COORDINATOR_NOT_AVAILABLE);
        }
        if self.store.table.is_loading() {
            return Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
        }

        let groups = self.store.table.partitions.values().flat_map(|partition| partition.groups());
        let listed = |(name, entry): (&Arc<str>, &GroupEntry)| GroupListing {
            group: Arc::clone(name),
            protocol_type: entry.group.protocol_type().into(),
            state: entry.group.state(),
            group_type: entry.group.type_name(),
        };
        Ok(groups.filter(|(_, entry)| entry.is_stored).map(listed).collect())
    }
}

/// Returns the bytes that a commit adds to the `stored` offsets, and [`Demand::New`] if it has a new partition.
fn commit_growth(
    stored: &Offsets,
    offsets: &[(&str, i32, OffsetAndMetadata)],
    is_transactional: bool,
) -> (usize, Demand) {
    let mut growth = 0;
    let mut demand = Demand::Ongoing;
    let mut last_topic = None;
    for (topic, partition, offset) in offsets {
        match stored.get(topic, *partition) {
            Some(known) if !is_transactional => {
                growth += offset.memory().saturating_sub(known.memory());
                continue;
            }
            // A pending offset is kept beside the committed one.
            Some(_) => {}
            None => demand = Demand::New,
        }

        growth += offset.memory();
        if last_topic != Some(topic) && (is_transactional || stored.topic_name(topic).is_none()) {
            growth += TOPIC_BYTES;
        }
        last_topic = Some(topic);
    }
    (growth, demand)
}

/// Checks that the sender of a commit may write these offsets of the group.
fn check_committer(
    group: &mut AnyGroup,
    cx: &Context<'_>,
    committer: &Committer<'_>,
    offsets: &[(&str, i32, OffsetAndMetadata)],
) -> Result<(), ErrorCode> {
    match group {
        AnyGroup::Classic(group) => {
            let Committer { member_id, instance_id, generation, producer, .. } = *committer;
            group.check_commit(cx.now, member_id, instance_id, generation, producer.is_some())
        }
        AnyGroup::Share(_) => Err(ErrorCode::GROUP_ID_NOT_FOUND),
        group if group.is_deleted() => Err(ErrorCode::COORDINATOR_NOT_AVAILABLE),
        AnyGroup::Consumer(group) => {
            let partitions = offsets.iter().map(|(_, index, it)| TopicPartition { topic: it.topic_id, index: *index });
            group.check_commit(committer, partitions.map(Some))
        }
        AnyGroup::Streams(group) => {
            let tasks = offsets.iter().map(|(topic, index, _)| group.protocol.task_of(topic, *index));
            group.check_commit(committer, tasks)
        }
    }
}
