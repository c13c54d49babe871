//! The group coordinator's changes to the state of share partitions: initialization, reset and deletion (KIP-932).
//!
//! A task stores its intent in the group's [`StatePartitions`], calls the share coordinator for each partition, makes the
//! partition's leader drop what it has loaded, and then stores the outcome.
//!
//! Invariants:
//! - A group has at most one task, and a task's waiter gets exactly one result.
//! - A task that fails can be repeated. The next heartbeat repeats an initialization.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_base::types::{Instant, Micros};
use corelog_metadata::MetadataImage;
use corelog_partition::rpc::{Call, CallId, CallOwner};
use corelog_partition::share_state::{StateKey, StateOperation, UNSET};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;

use super::membership::Convert;
use super::state::GroupType;
use super::state::heartbeat_protocol::Rejection;
use super::state::heartbeat_protocol::records::RecordKey;
use super::state::share::state_partitions::StatePartitions;
use super::state::share::{Share, ShareGroup, ShareKey};
use super::writer::Held;
use super::{GroupCoordinator, Reply};
use crate::context::Context;
use crate::runtime::Waiter;

/// Calls in flight per task.
const CALLS_MAX: usize = 256;
const RETRY_DELAY: Micros = Micros::from_millis(100);
/// A task fails if none of its calls has succeeded for this long.
const PROGRESS_TIMEOUT: Micros = Micros::from_secs(10);

/// A partition of `__consumer_offsets` and a group id.
type Key = (i32, Arc<str>);

/// A topic id, a partition and its new start offset.
pub(crate) type Position = (TopicId, i32, i64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Initialize,
    Reset,
    DeleteTopics,
    DeleteGroup,
}

/// A call for one partition: to the share coordinator or, if `is_unloading`, to the leader.
#[derive(Clone, Copy, Debug)]
struct Step {
    position: Position,
    is_unloading: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    StoringIntent,
    Calling,
    StoringOutcome,
}

#[derive(Debug)]
struct Task {
    kind: Kind,
    stage: Stage,
    waiter: Option<Waiter>,
    positions: Vec<Position>,
    unsent: Vec<Step>,
    in_flight: usize,
    retry_at: Option<Instant>,
    deadline: Instant,
}

#[derive(Debug, Default)]
pub(super) struct ShareTasks {
    tasks: BTreeMap<Key, Task>,
    calls: BTreeMap<CallId, (Key, Step)>,
    /// Groups with subscribed partitions that have no state.
    pub(super) uninitialized: BTreeSet<Key>,
    /// The results of the group writes that tasks wait for.
    pub(super) written: VecDeque<(Key, Result<(), ErrorCode>)>,
    needs_state_topic: bool,
}

impl ShareTasks {
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        match self.uninitialized.is_empty() && self.written.is_empty() && !self.needs_state_topic {
            true => self.tasks.values().filter_map(|task| task.retry_at).min(),
            false => Some(Instant::ZERO),
        }
    }
}

impl GroupCoordinator {
    /// Returns the partitions for which a share group has state.
    pub fn share_state(&self, index: i32, group: &str) -> Option<&StatePartitions> {
        Some(&Share::of(&self.entry(index, group)?.group)?.protocol.state)
    }

    /// Sets start offsets of an empty share group, creating it if needed. On `Ok`, a [`Reply::Written`] follows.
    pub fn reset_share_offsets(
        &mut self,
        cx: &mut Context<'_>,
        index: i32,
        group: &str,
        positions: Vec<Position>,
        waiter: Waiter,
    ) -> Result<(), Rejection> {
        self.begin_share_task(cx, (index, group.into()), Kind::Reset, Some(waiter), |_, _| positions)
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
        let kind = if topics.is_some() { Kind::DeleteTopics } else { Kind::DeleteGroup };
        self.begin_share_task(cx, (index, group.into()), kind, Some(waiter), |group, image| {
            let ids = group.protocol.state.topics.keys().filter(|id| topics.is_none_or(|topics| topics.contains(id)));
            let topics = ids.filter_map(|id| image.topic_by_id(*id));
            topics.flat_map(|topic| topic.partitions().iter().map(|it| (topic.id(), it.index.0, -1))).collect()
        })
    }

    fn begin_share_task(
        &mut self,
        cx: &mut Context<'_>,
        key: Key,
        kind: Kind,
        waiter: Option<Waiter>,
        select: impl FnOnce(&ShareGroup, &MetadataImage) -> Vec<Position>,
    ) -> Result<(), Rejection> {
        let is_busy = self.share_tasks.tasks.contains_key(&key);
        let create = (kind == Kind::Reset).then_some((|_, _, _| None) as Convert<Share>);
        let positions = self.update_group(cx, key.0, &key.1, create, |group: &mut ShareGroup, gx| {
            if kind != Kind::Initialize && !group.members().is_empty() {
                return Err(ErrorCode::NON_EMPTY_GROUP.into());
            } else if is_busy {
                return Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS.into());
            }
            let image = gx.cx.metadata.image();
            // The share coordinator removes the state of deleted topics by itself.
            group.protocol.state.topics.retain(|id, _| image.topic_by_id(*id).is_some());
            let positions = select(group, image);
            for (topic, partition) in positions.iter().filter_map(|it| Some((image.topic_by_id(it.0)?, it.1))) {
                let topic = group.protocol.state.entry(topic.id(), topic.name());
                topic.is_deleting = matches!(kind, Kind::DeleteTopics | Kind::DeleteGroup);
                if topic.is_deleting {
                    topic.initializing.clear();
                    topic.initialized.clear();
                } else if !topic.initialized.contains(&partition) {
                    topic.initializing.insert(partition);
                }
            }
            mark_changed(group);
            Ok(positions)
        })?;
        let unsent = positions.iter().map(|position| Step { position: *position, is_unloading: false }).collect();
        let (stage, deadline) = (Stage::StoringIntent, cx.now.monotonic + PROGRESS_TIMEOUT);
        self.share_tasks.needs_state_topic = true;
        self.hold(cx, key.0, &key.1, Held::ShareTask);
        self.share_tasks
            .tasks
            .insert(key, Task { kind, stage, waiter, positions, unsent, in_flight: 0, retry_at: None, deadline });
        Ok(())
    }

    /// Returns true if `__share_group_state` must be created, unless it exists.
    #[inline]
    pub fn poll_state_topic_request(&mut self) -> bool {
        core::mem::take(&mut self.share_tasks.needs_state_topic)
    }

    /// Starts initializations, and continues the tasks whose writes or back-offs are over.
    pub(super) fn poll_share_tasks(&mut self, cx: &mut Context<'_>) {
        while let Some(key) = self.share_tasks.uninitialized.pop_first() {
            // After a failure, the next heartbeat asks again.
            let _ = self.begin_share_task(cx, key, Kind::Initialize, None, uninitialized);
        }
        while let Some((key, result)) = self.share_tasks.written.pop_front() {
            let Some(task) = self.share_tasks.tasks.get_mut(&key) else { continue };
            if result.is_ok() && task.stage == Stage::StoringIntent {
                task.stage = Stage::Calling;
                self.advance_share_task(cx, &key);
            } else {
                self.finish_share_task(cx, &key, result);
            }
        }
        let due =
            self.share_tasks.tasks.iter().filter(|(_, task)| task.retry_at.is_some_and(|at| at <= cx.now.monotonic));
        for key in due.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            self.advance_share_task(cx, &key);
        }
    }

    pub fn handle_share_state_result(&mut self, cx: &mut Context<'_>, call: CallId, code: ErrorCode) {
        let Some((key, step)) = self.share_tasks.calls.remove(&call) else { return };
        let task = self.share_tasks.tasks.get_mut(&key).expect("calls are removed with their task");
        task.in_flight -= 1;
        // A new leader has nothing loaded, or is fenced by the state epoch.
        let is_moot = step.is_unloading && code == ErrorCode::NOT_LEADER_OR_FOLLOWER
            || cx.metadata.image().topic_by_id(step.position.0).is_none();
        if code.is_none() || is_moot {
            task.deadline = cx.now.monotonic + PROGRESS_TIMEOUT;
            let needs_unloading = !is_moot && !step.is_unloading && task.kind != Kind::Initialize;
            task.unsent.extend(needs_unloading.then_some(Step { is_unloading: true, ..step }));
        } else {
            task.unsent.push(step);
            task.retry_at.get_or_insert(cx.now.monotonic + RETRY_DELAY);
            self.share_tasks.needs_state_topic = true;
        }
        self.advance_share_task(cx, &key);
    }

    /// Sends a task's next calls or, after the last one, stores its outcome.
    fn advance_share_task(&mut self, cx: &mut Context<'_>, key: &Key) {
        let task = self.share_tasks.tasks.get_mut(key).expect("task exists");
        if task.retry_at.take_if(|at| *at <= cx.now.monotonic).is_some() && task.deadline <= cx.now.monotonic {
            return self.finish_share_task(cx, key, Err(ErrorCode::COORDINATOR_NOT_AVAILABLE));
        }
        while task.retry_at.is_none() && task.in_flight < CALLS_MAX {
            let Some(step @ Step { position: (topic_id, partition, start_offset), is_unloading }) = task.unsent.pop()
            else {
                break;
            };
            let operation = match task.kind {
                Kind::Initialize => StateOperation::Create { start_offset },
                Kind::Reset => StateOperation::Initialize { state_epoch: UNSET, start_offset },
                Kind::DeleteTopics | Kind::DeleteGroup => StateOperation::Delete,
            };
            let state_key = StateKey::new(&key.1, topic_id, partition);
            let ((topic_id, partition), call) = match is_unloading {
                true => ((topic_id, partition), Call::UnloadShare { group: state_key.group }),
                false => {
                    let coordinator = state_key.coordinator(cx.metadata.image()).unwrap_or_default();
                    (coordinator, Call::ShareState { key: state_key, operation })
                }
            };
            let call = cx.calls.send(CallOwner::ShareGroups, topic_id, partition, call);
            self.share_tasks.calls.insert(call, (key.clone(), step));
            task.in_flight += 1;
        }
        if task.in_flight > 0 || !task.unsent.is_empty() {
            return;
        }
        task.stage = Stage::StoringOutcome;
        let (kind, positions) = (task.kind, core::mem::take(&mut task.positions));
        let stored = self.update_group(cx, key.0, &key.1, None, |group: &mut ShareGroup, _| {
            let topics = &mut group.protocol.state.topics;
            for (topic_id, partition, _) in positions {
                match topics.get_mut(&topic_id).filter(|_| matches!(kind, Kind::Initialize | Kind::Reset)) {
                    Some(topic) => {
                        topic.initializing.remove(&partition);
                        topic.initialized.insert(partition);
                    }
                    None => drop(topics.remove(&topic_id)),
                }
            }
            mark_changed(group);
            Ok(())
        });
        match stored {
            Ok(()) => self.hold(cx, key.0, &key.1, Held::ShareTask),
            Err(rejection) => self.finish_share_task(cx, key, Err(rejection.code)),
        }
    }

    fn finish_share_task(&mut self, cx: &mut Context<'_>, key: &Key, mut result: Result<(), ErrorCode>) {
        let task = self.share_tasks.tasks.remove(key).expect("task exists");
        if task.in_flight > 0 {
            self.share_tasks.calls.retain(|_, (owner, _)| owner != key);
        }
        let Some(waiter) = task.waiter else { return };
        if task.kind == Kind::DeleteGroup && result.is_ok() {
            result = self.delete_group(cx, key.0, &key.1, waiter);
            if result.is_ok() {
                return;
            }
        }
        self.replies.push_back(Reply::Written(waiter, result));
    }

    /// Fails the tasks of a partition that was unloaded. Call this after releasing what its groups hold.
    pub(super) fn cancel_share_tasks(&mut self, cx: &mut Context<'_>, index: i32) {
        for key in self.share_tasks.tasks.keys().filter(|key| key.0 == index).cloned().collect::<Vec<_>>() {
            self.finish_share_task(cx, &key, Err(ErrorCode::NOT_COORDINATOR));
        }
        self.share_tasks.written.retain(|(key, _)| key.0 != index);
        self.share_tasks.uninitialized.retain(|key| key.0 != index);
    }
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
        let missing =
            topic.partitions().iter().map(|it| it.index.0).filter(|it| known.is_none_or(|all| !all.contains(it)));
        positions.extend(missing.map(|partition| (topic.id(), partition, if known.is_some() { 0 } else { -1 })));
    }
    positions
}
