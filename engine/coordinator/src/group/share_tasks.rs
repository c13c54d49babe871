//! The group coordinator's changes to the state of share partitions: initialization, reset and deletion (KIP-932).
//!
//! A task stores its intent in the group's `StatePartitions`, calls the share coordinator for each partition, makes the
//! partition's leader drop what it has loaded, and then stores the outcome.
//!
//! Invariants:
//! - A group has at most one task, and a task's waiter gets exactly one result.
//! - A task that fails can be repeated. The next heartbeat repeats an initialization.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use corelog_base::types::{Instant, Micros, Principal};
use corelog_metadata::{Feature, MetadataImage};
use corelog_partition::rpc::{Call, CallId, CallOwner, OwnedShareState};
use corelog_partition::share_state::{StateKey, StateOperation, UNSET};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;

use super::Reply;
use super::state::heartbeat_protocol::Rejection;
use super::state::heartbeat_protocol::records::RecordKey;
use super::state::share::{Share, ShareGroup, ShareKey};
use super::store::{Convert, Deletion, GroupKey, GroupStore, ShareEvents};
use super::writer::Held;
use crate::context::Context;
use crate::runtime::Waiter;

/// Calls in flight per task.
const CALLS_MAX: usize = 256;
/// Delay before failed calls are repeated.
const RETRY_DELAY: Micros = Micros::from_millis(100);
/// A task fails if none of its calls has succeeded for this long.
const PROGRESS_TIMEOUT: Micros = Micros::from_secs(10);

/// A partition with its new start offset, which is -1 if the group's reset policy decides.
#[derive(Clone, Copy, Debug)]
struct Position {
    topic_id: TopicId,
    partition: i32,
    start_offset: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TaskKind {
    /// Creates the state of newly subscribed partitions.
    Initialize,
    /// AlterShareGroupOffsets.
    Reset,
    /// DeleteShareGroupOffsets.
    DeleteTopics,
    /// DeleteGroups.
    DeleteGroup,
}

impl TaskKind {
    fn is_deletion(self) -> bool {
        matches!(self, Self::DeleteTopics | Self::DeleteGroup)
    }

    /// Returns the share coordinator's operation for one partition.
    fn operation(self, start_offset: i64) -> StateOperation {
        match self {
            Self::Initialize => StateOperation::Create { start_offset },
            Self::Reset => StateOperation::Initialize { state_epoch: UNSET, start_offset },
            Self::DeleteTopics | Self::DeleteGroup => StateOperation::Delete,
        }
    }
}

/// A call for one partition: to the share coordinator or, if `is_unloading`, to the leader.
#[derive(Clone, Copy, Debug)]
struct Step {
    position: Position,
    is_unloading: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TaskStage {
    StoringIntent,
    Calling,
    StoringOutcome,
}

#[derive(Debug)]
struct Task {
    kind: TaskKind,
    stage: TaskStage,
    waiter: Option<Waiter>,
    positions: Vec<Position>,
    unsent: Vec<Step>,
    in_flight: usize,
    /// Set after a failed call. Nothing is sent until then.
    retry_at: Option<Instant>,
    /// The time after which the task fails instead of retrying.
    deadline: Instant,
}

/// The result of [`ShareTasks::send_calls`].
enum TaskProgress {
    Waiting,
    TimedOut,
    /// All calls have succeeded, so the outcome for these partitions must be stored.
    Called(TaskKind, Vec<Position>),
}

/// The running tasks and their calls. Their intents and outcomes are stored in the groups.
#[derive(Debug, Default)]
pub(super) struct ShareTasks {
    tasks: BTreeMap<GroupKey, Task>,
    calls: BTreeMap<CallId, (GroupKey, Step)>,
    needs_state_topic: bool,
}

impl ShareTasks {
    pub(super) fn next_deadline(&self, events: &ShareEvents) -> Option<Instant> {
        if !events.uninitialized.is_empty() || !events.written.is_empty() || self.needs_state_topic {
            return Some(Instant::ZERO);
        }
        self.tasks.values().filter_map(|task| task.retry_at).min()
    }

    /// Adds a task whose intent is being stored.
    fn insert(
        &mut self,
        now: Instant,
        key: GroupKey,
        kind: TaskKind,
        waiter: Option<Waiter>,
        positions: Vec<Position>,
    ) {
        let task = Task {
            kind,
            stage: TaskStage::StoringIntent,
            waiter,
            unsent: positions.iter().map(|&position| Step { position, is_unloading: false }).collect(),
            positions,
            in_flight: 0,
            retry_at: None,
            deadline: now + PROGRESS_TIMEOUT,
        };
        let previous = self.tasks.insert(key, task);
        assert!(previous.is_none(), "a group has at most one task");
        self.needs_state_topic = true;
    }

    /// Returns the groups whose tasks' back-offs are over.
    fn due_retries(&self, now: Instant) -> Vec<GroupKey> {
        let due = self.tasks.iter().filter(|(_, task)| task.retry_at.is_some_and(|at| at <= now));
        due.map(|(key, _)| key.clone()).collect()
    }

    /// Queues the step that follows a call. Returns the call's group, unless its task has ended.
    fn queue_next_step(&mut self, cx: &Context<'_>, call: CallId, code: ErrorCode) -> Option<GroupKey> {
        let (key, step) = self.calls.remove(&call)?;
        let task = self.tasks.get_mut(&key).expect("calls are removed with their task");
        task.in_flight -= 1;

        // A new leader has nothing loaded, or is fenced by the state epoch.
        let has_new_leader = step.is_unloading && code == ErrorCode::NOT_LEADER_OR_FOLLOWER;
        let is_obsolete = has_new_leader || cx.metadata.image().topic_by_id(step.position.topic_id).is_none();
        if code.is_none() || is_obsolete {
            task.deadline = cx.now.monotonic + PROGRESS_TIMEOUT;
            if !is_obsolete && !step.is_unloading && task.kind != TaskKind::Initialize {
                task.unsent.push(Step { is_unloading: true, ..step });
            }
        } else {
            task.unsent.push(step);
            task.retry_at.get_or_insert(cx.now.monotonic + RETRY_DELAY);
            // The call may have failed because the topic does not exist yet.
            self.needs_state_topic = true;
        }
        Some(key)
    }

    /// Sends a task's next calls, unless it is backing off.
    fn send_calls(&mut self, cx: &mut Context<'_>, key: &GroupKey, owner: &Principal) -> TaskProgress {
        let task = self.tasks.get_mut(key).expect("task exists");
        let is_retrying = task.retry_at.take_if(|at| *at <= cx.now.monotonic).is_some();
        if is_retrying && task.deadline <= cx.now.monotonic {
            return TaskProgress::TimedOut;
        }

        while task.retry_at.is_none() && task.in_flight < CALLS_MAX {
            let Some(step) = task.unsent.pop() else { break };
            let Position { topic_id, partition, start_offset } = step.position;
            let state_key = StateKey::new(&key.1, topic_id, partition);
            let ((topic_id, partition), call) = if step.is_unloading {
                ((topic_id, partition), Call::UnloadShare { group: state_key.group })
            } else {
                // Without a state topic, the call fails like one for any unknown partition.
                let coordinator = state_key.coordinator(cx.metadata.image()).unwrap_or_default();
                (coordinator, state_call(cx.metadata.image(), state_key, task.kind.operation(start_offset), owner))
            };
            let call = cx.calls.send(CallOwner::ShareGroups, topic_id, partition, call);
            self.calls.insert(call, (key.clone(), step));
            task.in_flight += 1;
        }

        if task.in_flight > 0 || !task.unsent.is_empty() {
            return TaskProgress::Waiting;
        }
        task.stage = TaskStage::StoringOutcome;
        TaskProgress::Called(task.kind, core::mem::take(&mut task.positions))
    }

    /// Removes a task. The results of its calls in flight will be ignored.
    fn remove(&mut self, key: &GroupKey) -> Task {
        let task = self.tasks.remove(key).expect("task exists");
        if task.in_flight > 0 {
            self.calls.retain(|_, (owner, _)| owner != key);
        }
        task
    }

    /// See [`super::GroupCoordinator::reset_share_offsets`].
    pub(super) fn reset_offsets(
        &mut self,
        cx: &mut Context<'_>,
        store: &mut GroupStore,
        key: GroupKey,
        positions: Vec<(TopicId, i32, i64)>,
        sender: &Principal,
        waiter: Waiter,
    ) -> Result<(), Rejection> {
        // A reset creates a missing group, but never replaces one of another type.
        let never_convert: Convert<Share> = |_, _, _| None;
        store.update_group(cx, key.0, &key.1, Some((never_convert, sender)), |_, gx| {
            if positions.len() > gx.room_in_units() { Err(ErrorCode::COORDINATOR_NOT_AVAILABLE.into()) } else { Ok(()) }
        })?;

        let positions = positions.into_iter().map(|(topic_id, partition, start_offset)| Position {
            topic_id,
            partition,
            start_offset,
        });
        self.begin(cx, store, key, TaskKind::Reset, Some(waiter), |_, _| positions.collect())
    }

    /// See [`super::GroupCoordinator::delete_share_state`].
    pub(super) fn delete_state(
        &mut self,
        cx: &mut Context<'_>,
        store: &mut GroupStore,
        key: GroupKey,
        topics: Option<&BTreeSet<TopicId>>,
        waiter: Waiter,
    ) -> Result<(), Rejection> {
        let kind = if topics.is_some() { TaskKind::DeleteTopics } else { TaskKind::DeleteGroup };
        self.begin(cx, store, key, kind, Some(waiter), |group, image| stored_partitions(group, image, topics))
    }

    /// Stores the intent of a task for the partitions that `select` returns.
    fn begin(
        &mut self,
        cx: &mut Context<'_>,
        store: &mut GroupStore,
        key: GroupKey,
        kind: TaskKind,
        waiter: Option<Waiter>,
        select: impl FnOnce(&ShareGroup, &MetadataImage) -> Vec<Position>,
    ) -> Result<(), Rejection> {
        let is_busy = self.tasks.contains_key(&key);
        let positions = store.update_group(cx, key.0, &key.1, None, |group: &mut ShareGroup, gx| {
            if kind != TaskKind::Initialize && !group.members().is_empty() {
                return Err(ErrorCode::NON_EMPTY_GROUP.into());
            }
            if is_busy {
                return Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS.into());
            }

            // The share coordinator removes the state of deleted topics by itself.
            let image = gx.cx.metadata.image();
            group.protocol.state.topics.retain(|id, _| image.topic_by_id(*id).is_some());

            let positions = select(group, image);
            record_intent(group, image, kind, &positions);
            Ok(positions)
        })?;

        store.hold(cx, key.0, &key.1, Held::ShareTask);
        self.insert(cx.now.monotonic, key, kind, waiter, positions);
        Ok(())
    }

    /// Starts initializations, and continues the tasks whose writes or back-offs are over.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>, store: &mut GroupStore) {
        while let Some(key) = store.share_events.uninitialized.pop_first() {
            // After a failure, the next heartbeat asks again.
            let _ = self.begin(cx, store, key, TaskKind::Initialize, None, uninitialized);
        }

        while let Some((key, result)) = store.share_events.written.pop_front() {
            let Some(task) = self.tasks.get_mut(&key) else { continue };
            if result.is_ok() && task.stage == TaskStage::StoringIntent {
                task.stage = TaskStage::Calling;
                self.advance(cx, store, &key);
            } else {
                self.finish(cx, store, &key, result);
            }
        }

        for key in self.due_retries(cx.now.monotonic) {
            self.advance(cx, store, &key);
        }
    }

    /// Returns true if `__share_group_state` must be created, unless it exists.
    #[inline]
    pub(super) fn poll_state_topic_request(&mut self) -> bool {
        core::mem::take(&mut self.needs_state_topic)
    }

    /// Handles the result of a call to the share coordinator or to the leader of a share partition.
    pub(super) fn handle_call_result(
        &mut self,
        cx: &mut Context<'_>,
        store: &mut GroupStore,
        call: CallId,
        code: ErrorCode,
    ) {
        if let Some(key) = self.queue_next_step(cx, call, code) {
            self.advance(cx, store, &key);
        }
    }

    /// Sends a task's next calls or, after the last one, stores its outcome.
    fn advance(&mut self, cx: &mut Context<'_>, store: &mut GroupStore, key: &GroupKey) {
        let owner = store.table.entry(key.0, &key.1).map(|entry| entry.owner.clone()).unwrap_or_default();
        match self.send_calls(cx, key, &owner) {
            TaskProgress::Waiting => {}
            TaskProgress::TimedOut => self.finish(cx, store, key, Err(ErrorCode::COORDINATOR_NOT_AVAILABLE)),
            TaskProgress::Called(kind, positions) => {
                let stored = store.update_group(cx, key.0, &key.1, None, |group: &mut ShareGroup, _| {
                    record_outcome(group, kind, &positions);
                    Ok(())
                });
                match stored {
                    Ok(()) => store.hold(cx, key.0, &key.1, Held::ShareTask),
                    Err(rejection) => self.finish(cx, store, key, Err(rejection.code)),
                }
            }
        }
    }

    fn finish(&mut self, cx: &mut Context<'_>, store: &mut GroupStore, key: &GroupKey, result: Result<(), ErrorCode>) {
        let task = self.remove(key);
        let Some(waiter) = task.waiter else { return };

        if task.kind != TaskKind::DeleteGroup || result.is_err() {
            store.replies.push(Reply::Written(waiter, result));
            return;
        }

        // The state is gone. The waiter now waits for the group's tombstones.
        let deleted = match store.delete_group(cx, key.0, &key.1, waiter) {
            Ok(Deletion::Queued) => Ok(()),
            Ok(Deletion::HasShareState) => {
                self.delete_state(cx, store, key.clone(), None, waiter).map_err(|rejection| rejection.code)
            }
            Err(error) => Err(error),
        };
        if deleted.is_err() {
            store.replies.push(Reply::Written(waiter, deleted));
        }
    }

    /// Fails the tasks of a partition that was unloaded. Call this after releasing what its groups hold.
    pub(super) fn cancel_partition(&mut self, store: &mut GroupStore, index: i32) {
        store.share_events.written.retain(|(key, _)| key.0 != index);
        store.share_events.uninitialized.retain(|key| key.0 != index);

        let keys: Vec<_> = self.tasks.keys().filter(|key| key.0 == index).cloned().collect();
        for key in &keys {
            if let Some(waiter) = self.remove(key).waiter {
                store.replies.push(Reply::Written(waiter, Err(ErrorCode::NOT_COORDINATOR)));
            }
        }
    }
}

/// Returns the call that runs `operation`, and charges a new state to the group's `owner`.
fn state_call(image: &MetadataImage, key: StateKey, operation: StateOperation, owner: &Principal) -> Call {
    if *owner == Principal::Anonymous || !image.supports(Feature::ShareStateOwners) {
        return Call::ShareState { key, operation };
    }
    Call::OwnedShareState(Box::new(OwnedShareState { key, operation, user: owner.name().into() }))
}

/// Marks partitions as initializing or deleting, before the share coordinator is called.
fn record_intent(group: &mut ShareGroup, image: &MetadataImage, kind: TaskKind, positions: &[Position]) {
    for position in positions {
        let Some(topic) = image.topic_by_id(position.topic_id) else { continue };
        let state = group.protocol.state.entry(topic.id(), topic.name());
        state.is_deleting = kind.is_deletion();
        if state.is_deleting {
            state.initializing.clear();
            state.initialized.clear();
        } else if !state.initialized.contains(&position.partition) {
            state.initializing.insert(position.partition);
        }
    }
    mark_changed(group);
}

/// Marks partitions as initialized, or forgets their topics after a deletion.
fn record_outcome(group: &mut ShareGroup, kind: TaskKind, positions: &[Position]) {
    let topics = &mut group.protocol.state.topics;
    for position in positions {
        if kind.is_deletion() {
            topics.remove(&position.topic_id);
        } else if let Some(state) = topics.get_mut(&position.topic_id) {
            state.initializing.remove(&position.partition);
            state.initialized.insert(position.partition);
        }
    }
    mark_changed(group);
}

/// Returns all partitions of the existing topics for which the group has state, restricted to `only` if given.
fn stored_partitions(group: &ShareGroup, image: &MetadataImage, only: Option<&BTreeSet<TopicId>>) -> Vec<Position> {
    let mut positions = Vec::new();
    for &topic_id in group.protocol.state.topics.keys() {
        if only.is_some_and(|only| !only.contains(&topic_id)) {
            continue;
        }
        let Some(topic) = image.topic_by_id(topic_id) else { continue };
        for partition in topic.partitions() {
            positions.push(Position { topic_id, partition: partition.index.0, start_offset: -1 });
        }
    }
    positions
}

fn mark_changed(group: &mut ShareGroup) {
    group.mark_dirty(RecordKey::Other(ShareKey::StatePartitions));
    group.protocol.subscriptions.invalidate();
}

/// Returns the subscribed partitions without state. One that was added to a topic that the group already reads starts at
/// offset 0, so that no record is skipped. The others follow the reset policy.
fn uninitialized(group: &ShareGroup, image: &MetadataImage) -> Vec<Position> {
    let mut positions = Vec::new();
    for topic in group.protocol.subscriptions.topic_names().filter_map(|name| image.topic_by_name(name)) {
        let known = group.protocol.state.topics.get(&topic.id()).map(|it| &it.initialized).filter(|it| !it.is_empty());
        let start_offset = if known.is_some() { 0 } else { -1 };
        for partition in topic.partitions().iter().map(|it| it.index.0) {
            if known.is_none_or(|known| !known.contains(&partition)) {
                positions.push(Position { topic_id: topic.id(), partition, start_offset });
            }
        }
    }
    positions
}
