//! Share coordinator for the `__share_group_state` partitions that this shard leads (KIP-932).
//!
//! Each share partition is stored as a snapshot followed by updates, in Kafka's format. The topic is not compacted. A
//! periodic sweep instead writes a new snapshot of every share partition and then deletes the records before them.
//!
//! Invariants:
//! - The operations of a share partition run in order, with at most one write in flight.
//! - Every operation gets exactly one result, and no result depends on an uncommitted record.
//! - A leader's read is a write, so it returns everything that earlier leaders will ever have confirmed.

mod records;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Bound;

use corelog_base::fair_limit::{Demand, Ledger};
use corelog_base::internal_topics::SHARE_STATE_TOPIC;
use corelog_base::limits;
use corelog_base::types::{Instant, Micros, Now, Offset, Principal};
use corelog_metadata::ids::PartitionIndex;
use corelog_partition::rpc::{CallOutput, CallTicket};
use corelog_partition::share_state::{
    DeferredKey, KeyedState, ShareState, StateBatch, StateKey, StateOperation, UNSET,
};
use corelog_partition::{LogEvents, PartitionId, ReadOwner};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;

use self::records::Stored;
use crate::context::Context;
use crate::interface::{Coordinator, Stage};
use crate::runtime::{ChangeSet, NewRecord, Records, Replayed, Runtime, StateMachine, Waiter, Write};

/// Operations that may wait for the write of one share partition.
const QUEUED_MAX: usize = 64;
/// Estimated memory of an entry, without its group id and batches.
const ENTRY_BYTES: usize = 400;

/// An operation on one share partition.
#[derive(Debug)]
enum Task {
    Call(CallTicket, StateOperation),
    /// Writes a snapshot, or a tombstone if the topic was deleted.
    Sweep,
}

/// A share partition and its state after a write, which is `None` after a deletion.
type StateChange = (Arc<StateKey>, Option<Stored>);

/// A share partition.
#[derive(Debug, Default)]
struct Entry {
    committed: Option<Stored>,
    /// The first task is being written if `is_writing`.
    tasks: VecDeque<Task>,
    is_writing: bool,
    /// The bytes accounted to the entry.
    memory: usize,
    /// The owner of its group when it was created. Not stored, so a loaded entry belongs to the anonymous principal.
    owner: Principal,
}

/// Estimated bytes used by all entries.
#[derive(Debug, Default)]
struct Usage {
    by_owner: Ledger<Principal>,
    by_group: Ledger<String>,
}

impl Usage {
    /// Sets the bytes that are accounted to an entry.
    fn charge(&mut self, key: &StateKey, entry: &mut Entry, bytes: usize) {
        self.by_owner.resize(&entry.owner, entry.memory, bytes);
        self.by_group.resize(&key.group, entry.memory, bytes);
        entry.memory = bytes;
    }
}

/// A pass over the entries of a partition.
#[derive(Debug)]
struct Sweep {
    /// The last key visited, or `None` once all are.
    cursor: Option<Bound<Arc<StateKey>>>,
    /// The tasks of the sweep that have not finished.
    unwritten: usize,
    /// The log end offset at the start, if the records before it are to be deleted.
    prune_to: Option<Offset>,
}

/// The share partitions that hash to one partition of the state topic.
#[derive(Debug, Default)]
struct Partition {
    is_loaded: bool,
    entries: BTreeMap<Arc<StateKey>, Entry>,
    sweep: Option<Sweep>,
    /// Whether entries may belong to deleted topics.
    needs_sweep: bool,
}

/// The share coordinator of one shard.
#[derive(Debug)]
pub struct ShareCoordinator {
    runtime: Runtime<StateChange>,
    partitions: BTreeMap<i32, Partition>,
    memory: Usage,
    next_pruning: Option<Instant>,
    /// Whether a sweep may be able to continue.
    is_sweeping: bool,
    is_stopping: bool,
}

impl Default for ShareCoordinator {
    fn default() -> Self {
        Self::new()
    }
}

impl ShareCoordinator {
    /// Creates a coordinator without partitions.
    pub fn new() -> Self {
        Self {
            runtime: Runtime::new(SHARE_STATE_TOPIC, ReadOwner::ShareCoordinator, |config| {
                config.share.load_buffer_bytes
            }),
            partitions: BTreeMap::new(),
            memory: Usage::default(),
            next_pruning: None,
            is_sweeping: false,
            is_stopping: false,
        }
    }

    /// Starts an operation on partition `index` of the state topic. A new state is charged to `owner`.
    ///
    /// # Errors
    /// If the operation is rejected at once, in which case the caller responds to `ticket`.
    pub fn submit(
        &mut self,
        cx: &mut Context<'_>,
        index: i32,
        key: StateKey,
        operation: StateOperation,
        owner: Principal,
        ticket: CallTicket,
    ) -> Result<(), ErrorCode> {
        self.refresh(cx);
        if self.is_stopping {
            return Err(ErrorCode::NOT_COORDINATOR);
        }
        let partition = self.partitions.get_mut(&index).ok_or(ErrorCode::NOT_COORDINATOR)?;
        if !partition.is_loaded {
            return Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
        }
        if operation != StateOperation::Delete && !exists(cx, &key) {
            return Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
        }

        let key = match partition.entries.get_key_value(&key) {
            Some((_, entry)) if entry.tasks.len() >= QUEUED_MAX => return Err(ErrorCode::COORDINATOR_NOT_AVAILABLE),
            Some((key, _)) => Arc::clone(key),
            None => Arc::new(key),
        };

        let entry = partition.entries.entry(Arc::clone(&key)).or_insert_with(|| Entry { owner, ..Entry::default() });
        entry.tasks.push_back(Task::Call(ticket, operation));
        self.advance(cx, index, &key, None);
        Ok(())
    }

    /// Iterates over the share partitions that have a start offset, each with a range that begins there. Its length is the
    /// number of finished records after that offset.
    pub fn progress(&self) -> impl Iterator<Item = (&StateKey, core::ops::Range<Offset>)> {
        let loaded = self.partitions.values().filter(|partition| partition.is_loaded);
        loaded.flat_map(|partition| &partition.entries).filter_map(|(key, entry)| {
            let state = &entry.committed.as_ref()?.state;
            let finished = state.start_offset.saturating_add(state.delivery_complete_count().max(0).into());
            (state.start_offset >= 0).then_some((&**key, Offset(state.start_offset)..Offset(finished)))
        })
    }

    /// Schedules the removal of a deleted topic's state.
    pub fn handle_topic_deleted(&mut self) {
        for partition in self.partitions.values_mut() {
            partition.needs_sweep = true;
        }
        self.is_sweeping = !self.partitions.is_empty();
    }

    /// Rejects new operations, once the shard's requests have drained.
    pub fn stop(&mut self) {
        self.is_stopping = true;
    }

    /// Applies committed writes, runs loading and sweeps, and appends the new writes.
    #[inline]
    fn run(&mut self, cx: &mut Context<'_>) {
        self.refresh(cx);
        if !self.partitions.is_empty() && !self.is_stopping {
            self.poll_partitions(cx);
        }
    }

    fn poll_partitions(&mut self, cx: &mut Context<'_>) {
        self.runtime.load(cx);
        self.apply_committed(cx);

        let is_pruning = self.next_pruning.is_some_and(|at| at <= cx.now.monotonic);
        if is_pruning || self.next_pruning.is_none() {
            self.next_pruning = Some(cx.now.monotonic + Micros::from_millis(cx.config.share.prune_interval_ms));
        }

        let is_sweeping = core::mem::take(&mut self.is_sweeping);
        if is_sweeping || is_pruning {
            for index in self.partitions.keys().copied().collect::<Vec<_>>() {
                self.sweep(cx, index, is_pruning);
            }
        }

        // Callers have their own timeouts.
        self.runtime.flush(cx, Instant::MAX);
        self.apply_committed(cx);
    }

    /// Starts, continues or ends the sweep of a partition.
    fn sweep(&mut self, cx: &mut Context<'_>, index: i32, is_pruning: bool) {
        let partition = self.partitions.get_mut(&index).expect("listed by the caller");
        if !partition.is_loaded {
            return;
        }
        let Some(log) = self.runtime.log(cx, index) else { return };
        let offsets = cx.partitions.replica(log).offsets();
        let start = offsets.log_start;
        let end = offsets.log_end;

        // Pruning writes one record per entry, so it pays only if the log has many more.
        let prune_to = if is_pruning && end - start > 2 * partition.entries.len() as i64 { Some(end) } else { None };
        if partition.sweep.is_none() && (core::mem::take(&mut partition.needs_sweep) || prune_to.is_some()) {
            partition.sweep = Some(Sweep { cursor: Some(Bound::Unbounded), unwritten: 0, prune_to });
        }

        // The sweep proceeds in steps, each of which waits for the writes of the previous one.
        let Some(sweep) = partition.sweep.as_mut().filter(|sweep| sweep.unwritten == 0) else { return };
        let Some(cursor) = sweep.cursor.take() else {
            // If the journal is full, the next sweep deletes the records.
            let _ = sweep.prune_to.and_then(|offset| Some(cx.partitions.leader(log)?.delete_before(offset)));
            partition.sweep = None;
            self.is_sweeping |= partition.needs_sweep;
            return;
        };

        let mut due = Vec::new();
        for (key, entry) in partition.entries.range_mut((cursor, Bound::Unbounded)).take(limits::SHARE_SWEEP_ENTRIES) {
            sweep.cursor = Some(Bound::Excluded(Arc::clone(key)));
            if sweep.prune_to.is_some() || !exists(cx, key) {
                entry.tasks.push_back(Task::Sweep);
                due.push(Arc::clone(key));
            }
        }

        sweep.unwritten = due.len();
        self.is_sweeping |= due.is_empty();
        for key in &due {
            self.advance(cx, index, key, None);
        }
    }

    /// Finishes the task whose write has the result `written`, and runs the following ones until one needs a write.
    fn advance(
        &mut self,
        cx: &mut Context<'_>,
        index: i32,
        key: &Arc<StateKey>,
        written: Option<Result<Option<Stored>, ErrorCode>>,
    ) {
        let Some(partition) = self.partitions.get_mut(&index) else { return };
        let entry = partition.entries.get_mut(key).expect("an entry with tasks is not removed");
        let mut finished = written.map(|written| entry.handle_written(written));

        while !entry.is_writing && !entry.tasks.is_empty() {
            let result = match finished.take() {
                Some(result) => result,
                None => entry.start_task(cx, &mut self.runtime, &self.memory, index, key),
            };
            if entry.is_writing {
                break;
            }

            match (entry.tasks.pop_front().expect("checked above"), result, &entry.committed) {
                (Task::Call(ticket, StateOperation::Read { leader_epoch }), Ok(()), Some(stored)) => {
                    let keyed = KeyedState { state: stored.state.clone(), deferred_keys: stored.deferred_keys.clone() };
                    let output = if leader_epoch == UNSET || keyed.deferred_keys.is_empty() {
                        CallOutput::ShareState(keyed.without_keys())
                    } else {
                        CallOutput::KeyedState(Box::new(keyed))
                    };
                    cx.calls.respond_with(ticket, output);
                }
                (Task::Call(ticket, _), ..) => cx.calls.respond(ticket, result.err().unwrap_or(ErrorCode::NONE)),
                (Task::Sweep, ..) => {
                    let sweep = partition.sweep.as_mut().expect("a sweep waits for its tasks");
                    sweep.unwritten -= 1;
                    if result.is_err() {
                        // Without a new snapshot, the entry still needs its old records.
                        sweep.prune_to = None;
                    }
                    self.is_sweeping |= sweep.unwritten == 0;
                }
            }
        }

        entry.account(key, &mut self.memory);
        if entry.memory == 0 {
            partition.entries.remove(key);
        }
    }
}

impl Coordinator for ShareCoordinator {
    fn handle_leadership_change(&mut self, cx: &mut Context<'_>, id: PartitionId) {
        self.refresh_partition(cx, id);
    }

    #[inline]
    fn handle_log_events(&mut self, cx: &mut Context<'_>, events: &LogEvents) {
        self.handle_reads(cx, events, ReadOwner::ShareCoordinator);
    }

    #[inline]
    fn poll(&mut self, cx: &mut Context<'_>, stage: Stage) {
        if stage == Stage::BeforeRequests {
            self.run(cx);
        }
    }

    #[inline]
    fn next_deadline(&self) -> Option<Instant> {
        if self.partitions.is_empty() || self.is_stopping {
            return None;
        }
        let sweeping = self.is_sweeping.then_some(Instant::ZERO);
        Instant::earliest([sweeping, self.next_pruning, self.runtime.next_deadline()])
    }
}

impl StateMachine for ShareCoordinator {
    type Change = StateChange;

    #[inline]
    fn runtime(&mut self) -> &mut Runtime<StateChange> {
        &mut self.runtime
    }

    fn assign(&mut self, index: i32) {
        self.partitions.insert(index, Partition::default());
    }

    fn replay(&mut self, _now: Now, index: i32, records: &Records) -> usize {
        let entries = &mut self.partitions.get_mut(&index).expect("partition is loading").entries;
        records.replay(|replayed| {
            let Replayed::Record { key, value, .. } = replayed else { return false };
            let Some((record_type, key)) = records::decode_key(key) else { return false };
            let mut entry = entries.remove(&key).unwrap_or_default();
            let is_valid = records::replay(&mut entry.committed, record_type, value).is_some();
            if entry.committed.is_some() {
                entries.insert(Arc::new(key), entry);
            }
            is_valid
        })
    }

    fn handle_replayed(&mut self, index: i32) {
        let partition = self.partitions.get_mut(&index).expect("partition is loading");
        for (key, entry) in &mut partition.entries {
            entry.account(key, &mut self.memory);
        }
        partition.is_loaded = true;

        // Topics may have been deleted while the partition had no leader.
        partition.needs_sweep = true;
        self.is_sweeping = true;
    }

    fn handle_written(&mut self, cx: &mut Context<'_>, write: Write<StateChange>, result: Result<(), ErrorCode>) {
        for (key, stored) in write.changes {
            self.advance(cx, write.partition, &key, Some(result.map(|()| stored)));
        }
    }

    fn unload(&mut self, cx: &mut Context<'_>, index: i32, _: &[Waiter]) {
        for (key, mut entry) in self.partitions.remove(&index).unwrap_or_default().entries {
            self.memory.charge(&key, &mut entry, 0);
            for task in entry.tasks {
                if let Task::Call(ticket, _) = task {
                    cx.calls.respond(ticket, ErrorCode::NOT_COORDINATOR);
                }
            }
        }
    }
}

impl Entry {
    /// Starts the first task. It has finished, with the returned result, unless `is_writing` is set afterwards.
    fn start_task(
        &mut self,
        cx: &Context<'_>,
        runtime: &mut Runtime<StateChange>,
        usage: &Usage,
        index: i32,
        key: &Arc<StateKey>,
    ) -> Result<(), ErrorCode> {
        let task = self.tasks.front().expect("the entry has a task");
        let transition = Transition { cx, key, current: self.committed.as_ref() };
        let Some(StateWrite { record, state }) = transition.decide(task)? else { return Ok(()) };

        let size = |stored: &Option<Stored>| stored.as_ref().map_or(0, |stored| entry_bytes(key, Some(stored)));
        let demand = if self.committed.is_some() { Demand::Ongoing } else { Demand::New };
        let limit = cx.memory_part(limits::SHARE_MEMORY_DIVISOR);
        let room = usage.by_owner.room(limit, &self.owner, usage.by_group.held(&key.group), demand);
        if size(&state) > size(&self.committed) + room {
            return Err(ErrorCode::COORDINATOR_NOT_AVAILABLE);
        }

        let mut set = ChangeSet::default();
        set.push(record, (Arc::clone(key), state));
        runtime.write(cx, index, set, None)?;
        self.is_writing = true;
        Ok(())
    }

    /// Applies the result of the first task's write, which is also the result of the task.
    fn handle_written(&mut self, written: Result<Option<Stored>, ErrorCode>) -> Result<(), ErrorCode> {
        self.is_writing = false;
        self.committed = written?;
        Ok(())
    }

    /// Updates the entry's part of `usage`. An unused entry accounts for nothing.
    fn account(&mut self, key: &StateKey, usage: &mut Usage) {
        let is_unused = self.committed.is_none() && self.tasks.is_empty();
        let memory = if is_unused { 0 } else { entry_bytes(key, self.committed.as_ref()) + self.owner.name().len() };
        usage.charge(key, self, memory);
    }
}

/// Returns the estimated memory of an entry with this state.
fn entry_bytes(key: &StateKey, stored: Option<&Stored>) -> usize {
    let state = stored.map_or(0, |it| size_of_val(&*it.state.batches) + size_of_val(&*it.deferred_keys));
    ENTRY_BYTES + key.group.len() + state
}

/// Returns whether the share partition's topic and partition exist.
fn exists(cx: &Context<'_>, key: &StateKey) -> bool {
    cx.metadata.image().partition(TopicId(key.topic_id), PartitionIndex(key.partition)).is_some()
}

/// Checks that neither epoch of a write is below that of the `current` state.
fn check_epochs(current: &ShareState, state_epoch: i32, leader_epoch: i32) -> Result<(), ErrorCode> {
    if leader_epoch != UNSET && leader_epoch < current.leader_epoch {
        return Err(ErrorCode::FENCED_LEADER_EPOCH);
    }
    if state_epoch != UNSET && state_epoch < current.state_epoch {
        return Err(ErrorCode::FENCED_STATE_EPOCH);
    }
    Ok(())
}

/// A record to write, and the state once it is committed.
struct StateWrite {
    record: NewRecord,
    state: Option<Stored>,
}

/// The inputs that decide the effect of a task.
struct Transition<'a, 'b> {
    cx: &'a Context<'b>,
    key: &'a StateKey,
    current: Option<&'a Stored>,
}

impl Transition<'_, '_> {
    /// Returns the write that a task needs, if any.
    fn decide(&self, task: &Task) -> Result<Option<StateWrite>, ErrorCode> {
        let operation = match (task, self.current) {
            (Task::Call(_, operation), _) => operation,
            (Task::Sweep, Some(current)) if exists(self.cx, self.key) => {
                return self
                    .snapshot(current.state.clone(), current.deferred_keys.clone(), current.changed_ms)
                    .map(Some);
            }
            (Task::Sweep, _) => &StateOperation::Delete,
        };

        let write = match (operation, self.current) {
            (StateOperation::Create { .. } | StateOperation::Read { leader_epoch: UNSET }, Some(_))
            | (StateOperation::Delete, None) => return Ok(None),
            (StateOperation::Create { start_offset }, None) => self.initialize(0, *start_offset)?,
            (StateOperation::Initialize { state_epoch: UNSET, start_offset }, current) => {
                let next_epoch = current.map_or(0, |it| it.state.state_epoch.saturating_add(1));
                self.initialize(next_epoch, *start_offset)?
            }
            (StateOperation::Initialize { state_epoch, .. }, Some(current))
                if *state_epoch < current.state.state_epoch =>
            {
                return Err(ErrorCode::FENCED_STATE_EPOCH);
            }
            (StateOperation::Initialize { state_epoch, start_offset }, _) => {
                self.initialize(*state_epoch, *start_offset)?
            }
            (StateOperation::Read { .. } | StateOperation::Write(_) | StateOperation::Replace(_), None) => {
                return Err(ErrorCode::INVALID_REQUEST);
            }
            // Storing the leader epoch fences the writes of earlier leaders.
            (StateOperation::Read { leader_epoch }, Some(current)) => {
                self.update(current, UNSET, *leader_epoch, -1, &[])?
            }
            (StateOperation::Write(change), Some(current)) => {
                self.update(current, change.state_epoch, change.leader_epoch, change.start_offset, &change.batches)?
            }
            (StateOperation::Replace(keyed), Some(current)) => self.replace(current, keyed)?,
            (StateOperation::Delete, Some(_)) => StateWrite { record: records::tombstone(self.key)?, state: None },
        };
        Ok(Some(write))
    }

    fn snapshot(
        &self,
        state: ShareState,
        deferred_keys: Vec<DeferredKey>,
        changed_ms: i64,
    ) -> Result<StateWrite, ErrorCode> {
        let snapshot_epoch = self.current.map_or(0, |it| it.snapshot_epoch.wrapping_add(1));
        let stored = Stored { state, deferred_keys, snapshot_epoch, updates: 0, changed_ms };
        let record = records::snapshot(self.key, &stored, self.cx.now.wall_ms)?;
        Ok(StateWrite { record, state: Some(stored) })
    }

    /// Replaces the state with one in which no record has been delivered.
    fn initialize(&self, state_epoch: i32, start_offset: i64) -> Result<StateWrite, ErrorCode> {
        let state = ShareState { state_epoch, leader_epoch: UNSET, start_offset, batches: Vec::new() };
        self.snapshot(state, Vec::new(), self.cx.now.wall_ms)
    }

    /// Replaces the state with a leader's, unless one of its epochs is fenced.
    fn replace(&self, current: &Stored, keyed: &KeyedState) -> Result<StateWrite, ErrorCode> {
        let ShareState { state_epoch, leader_epoch, start_offset, ref batches } = keyed.state;
        check_epochs(&current.state, state_epoch, leader_epoch)?;
        if batches.len() > limits::SHARE_STATE_BATCHES_MAX
            || keyed.deferred_keys.len() > limits::SHARE_DEFERRED_KEYS_MAX
        {
            return Err(ErrorCode::INVALID_REQUEST);
        }

        let state_epoch = state_epoch.saturating_add(1);
        let mut state = ShareState { state_epoch, leader_epoch, start_offset, batches: Vec::new() };
        state.merge(leader_epoch, start_offset, batches);
        self.snapshot(state, keyed.deferred_keys.clone(), self.cx.now.wall_ms)
    }

    /// Merges a leader's changes into the state, unless one of its epochs is fenced.
    fn update(
        &self,
        current: &Stored,
        state_epoch: i32,
        leader_epoch: i32,
        start_offset: i64,
        changed: &[StateBatch],
    ) -> Result<StateWrite, ErrorCode> {
        check_epochs(&current.state, state_epoch, leader_epoch)?;

        let mut stored = Stored { updates: current.updates + 1, ..current.clone() };
        stored.state.merge(leader_epoch, start_offset, changed);
        if stored.state.batches.len().max(changed.len()) > limits::SHARE_STATE_BATCHES_MAX {
            return Err(ErrorCode::INVALID_REQUEST);
        }

        // An update record has no state epoch, so a new one needs a snapshot.
        if current.updates >= self.cx.config.share.updates_per_snapshot || state_epoch > current.state.state_epoch {
            stored.state.state_epoch = state_epoch.max(stored.state.state_epoch);
            return self.snapshot(stored.state, stored.deferred_keys, self.cx.now.wall_ms);
        }
        let record = records::update(self.key, &stored, changed)?;
        Ok(StateWrite { record, state: Some(stored) })
    }
}
