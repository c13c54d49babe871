//! The uncommitted writes, held operations and markers of one transactional id.
//!
//! Operations are decided against the latest state, committed or not, and their outcomes wait for its write. Every record
//! holds the whole state. The changes of one iteration therefore share a record, and a failed write needs no undoing.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_base::fair_limit::{Demand, Ledger};
use corelog_base::io::{Action, LogLevel, Mark};
use corelog_base::limits;
use corelog_base::types::{Instant, LeaderEpoch, Micros, Principal, ProducerEpoch, RequestId};
use corelog_metadata::ids::PartitionIndex;
use corelog_partition::Marker;
use corelog_partition::rpc::{Call, CallId, CallOwner};
use corelog_partition::transactions::reserve_weight;
use corelog_wire::encoder::EncodeError;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::transaction_state::TransactionLogKey;

use super::state::{Decision, Inputs, Operation, Status, Transaction, decide};
use super::{Requester, TransactionOutcome};
use crate::context::Context;
use crate::runtime::{BatchKind, ChangeSet, NewRecord};

/// The time for which an operation waits for the previous transaction, or for a producer id.
const HOLD_TIMEOUT: Micros = Micros::from_secs(2);
/// The time for which a completion is not written, since the first record of the next transaction replaces it.
pub const COMPLETION_DELAY: Micros = Micros::from_millis(100);
/// The first delay before a marker is sent again. It doubles up to [`BACKOFF_MAX`].
const BACKOFF_MIN: Micros = Micros::from_millis(10);
const BACKOFF_MAX: Micros = Micros::from_millis(500);
/// The number of failed rounds of markers after which a warning is logged.
const ROUNDS_BEFORE_WARNING: u32 = 60;
/// An upper bound on the size of a batch with one record, excluding the transactional id and the partitions.
const RECORD_OVERHEAD: usize = 256;
/// Estimated fixed memory per entry: map nodes, the timer and the queues' buffers.
pub(super) const ENTRY_OVERHEAD: usize = 1024;

/// A partition of `__transaction_state` and a transactional id.
pub(super) type Key = (i32, Arc<str>);
/// A topic and partition that gets a marker.
type Destination = (Arc<str>, i32);
/// The record of one write. Its change is the transactional id and the number of the write.
type Record = ChangeSet<(Arc<str>, u64)>;

/// The queues and indexes that all entries of a coordinator share.
#[derive(Debug, Default)]
pub(super) struct Shared {
    pub(super) replies: VecDeque<(RequestId, TransactionOutcome)>,
    /// At most one timer per entry. It may fire early.
    pub(super) timers: BTreeSet<(Instant, Key)>,
    /// Entries with a write that the runtime does not have yet.
    pub(super) staged: VecDeque<Key>,
    /// Markers in flight.
    pub(super) calls: BTreeMap<CallId, (Key, Destination)>,
    /// Unused producer ids.
    pub(super) producer_ids: Vec<i64>,
    /// Entries that need a producer id while there is none.
    pub(super) awaiting_ids: BTreeSet<Key>,
    /// Estimated bytes used by all entries.
    pub(super) memory: Ledger<Principal>,
    /// The sum of [`reserve_weight`] over the ongoing transactions.
    pub(super) reserve_weight: usize,
    pub(super) is_stopping: bool,
}

impl Shared {
    fn reply(&mut self, cx: &mut Context<'_>, requester: Requester, outcome: TransactionOutcome) {
        match requester {
            Requester::Request(request) => self.replies.push_back((request, outcome)),
            Requester::Call(ticket) => cx.calls.respond(ticket, outcome.err().unwrap_or(ErrorCode::NONE)),
        }
    }
}

/// The state that an entry borrows while it handles an event.
pub(super) struct Scope<'a, 'b> {
    pub(super) cx: &'a mut Context<'b>,
    pub(super) shared: &'a mut Shared,
    pub(super) key: &'a Key,
    pub(super) coordinator_epoch: LeaderEpoch,
    pub(super) batch_bytes_max: usize,
}

impl Scope<'_, '_> {
    fn inputs(&mut self) -> Inputs<'_> {
        Inputs {
            now_ms: self.cx.now.wall_ms,
            producer_ids: &mut self.shared.producer_ids,
            partition_bytes_max: self.batch_bytes_max.saturating_sub(RECORD_OVERHEAD + self.key.1.len()),
        }
    }

    fn reply(&mut self, requester: Requester, outcome: TransactionOutcome) {
        self.shared.reply(self.cx, requester, outcome);
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WriteStage {
    /// Not passed to the runtime yet, so a later change replaces its state.
    Staged,
    /// Passed to the runtime.
    Queued,
    /// Not committed in time. Its waiters have failed, and it accepts no more.
    Overdue,
}

/// An uncommitted record, and the outcomes that depend on it.
#[derive(Debug)]
struct Write {
    number: u64,
    stage: WriteStage,
    /// `None` is a tombstone.
    state: Option<Transaction>,
    waiters: Vec<(Requester, TransactionOutcome)>,
}

/// An operation that waits for markers or for a producer id.
#[derive(Debug)]
struct Held {
    operation: Operation,
    requester: Requester,
    deadline: Instant,
    /// The response at the deadline.
    error: ErrorCode,
}

/// The markers of a prepared transaction that are not committed yet.
#[derive(Debug)]
struct Markers {
    marker: Marker,
    unsent: Vec<Destination>,
    in_flight: usize,
    /// The time at which `unsent` is sent.
    send_at: Instant,
    failed_rounds: u32,
}

/// One transactional id.
#[derive(Debug, Default)]
pub(super) struct Entry {
    /// Includes a completion whose record is uncommitted: without it, the next leader only repeats the markers.
    pub(super) committed: Option<Transaction>,
    /// The entry's key in the timer set.
    pub(super) timer: Option<Instant>,
    /// Oldest first.
    writes: VecDeque<Write>,
    /// The number of the last write.
    last_write: u64,
    held: VecDeque<Held>,
    markers: Option<Markers>,
    /// The time at which the completion in `committed` is written, unless another record precedes it.
    completion_due: Option<Instant>,
    /// The latest time at which the open transaction times out, even if its start is in the future by this clock.
    timeout_at: Option<Instant>,
    /// Delays a timeout or expiration after a failure.
    retry_at: Instant,
    /// The first authenticated principal that has used the id since it was loaded. It is charged for the memory.
    owner: Principal,
    /// The entry's parts of the totals in [`Shared`].
    memory: usize,
    reserve_weight: usize,
}

impl Entry {
    /// Returns the state once all writes are committed.
    fn latest(&self) -> Option<&Transaction> {
        self.writes.back().map_or(&self.committed, |write| &write.state).as_ref()
    }

    pub(super) fn is_unused(&self) -> bool {
        self.committed.is_none() && self.writes.is_empty() && self.held.is_empty()
    }

    /// Charges an entry without an authenticated owner to `sender`.
    pub(super) fn claim(&mut self, shared: &mut Shared, sender: &Principal) {
        if self.owner == Principal::Anonymous && *sender != Principal::Anonymous {
            shared.memory.resize(&self.owner, self.memory, 0);
            shared.memory.resize(sender, 0, self.memory);
            self.owner = sender.clone();
        }
    }

    /// Returns the bytes by which the entry may grow under the coordinator's `limit`.
    pub(super) fn room(&self, shared: &Shared, limit: usize) -> usize {
        shared.memory.room(limit, &self.owner, self.memory, Demand::Ongoing)
    }

    pub(super) fn submit(&mut self, scope: &mut Scope<'_, '_>, operation: Operation, requester: Requester) {
        let deadline = scope.cx.now.monotonic + HOLD_TIMEOUT;
        self.run(scope, Held { operation, requester, deadline, error: ErrorCode::CONCURRENT_TRANSACTIONS });
    }

    /// Decides an operation, and responds to it, attaches it to a write or holds it.
    fn run(&mut self, scope: &mut Scope<'_, '_>, held: Held) {
        if self.writes.front().is_some_and(|write| write.stage == WriteStage::Overdue) {
            return scope.reply(held.requester, Err(ErrorCode::COORDINATOR_NOT_AVAILABLE));
        }

        let outcome = match decide(self.latest(), &held.operation, &mut scope.inputs()) {
            Err(error) => Err(error),
            Ok(Decision::Unchanged(producer)) => Ok(producer),
            Ok(Decision::Write(state)) => {
                let producer = state.current_producer();
                self.stage(scope, Some(state)).waiters.push((held.requester, Ok(producer)));
                return;
            }
            Ok(Decision::AbortFirst(state)) => {
                self.stage(scope, Some(state));
                return self.hold(scope, held, ErrorCode::CONCURRENT_TRANSACTIONS);
            }
            Ok(Decision::AwaitMarkers) => return self.hold(scope, held, ErrorCode::CONCURRENT_TRANSACTIONS),
            Ok(Decision::AwaitProducerId) => {
                scope.shared.awaiting_ids.insert(scope.key.clone());
                return self.hold(scope, held, ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
            }
        };

        // The addition of other partitions does not delay a partition whose own addition is committed.
        let is_committed = outcome.is_ok() && self.committed.as_ref().is_some_and(|it| it.includes(&held.operation));
        // Otherwise even an error waits for the last write, since it was decided against that write's state.
        match self.writes.back_mut().filter(|write| !is_committed && write.state != self.committed) {
            Some(write) => write.waiters.push((held.requester, outcome)),
            None => scope.reply(held.requester, outcome),
        }
    }

    /// Makes an operation wait. It fails with `error` at its deadline, or at once if too many are waiting.
    fn hold(&mut self, scope: &mut Scope<'_, '_>, held: Held, error: ErrorCode) {
        if self.held.len() < limits::HELD_TRANSACTION_OPERATIONS_MAX {
            self.held.push_back(Held { error, ..held });
        } else {
            scope.reply(held.requester, Err(error));
        }
    }

    /// Makes `state` the latest state and returns its write.
    fn stage(&mut self, scope: &mut Scope<'_, '_>, state: Option<Transaction>) -> &mut Write {
        // Any record replaces the completion that is waiting to be written.
        self.completion_due = None;
        if self.writes.back().is_none_or(|write| write.stage != WriteStage::Staged) {
            self.last_write += 1;
            self.writes.push_back(Write {
                number: self.last_write,
                stage: WriteStage::Staged,
                state: None,
                waiters: Vec::new(),
            });
            scope.shared.staged.push_back(scope.key.clone());
        }

        let write = self.writes.back_mut().expect("pushed above");
        write.state = state;
        write
    }

    /// Returns the number and the record of the staged write.
    pub(super) fn take_staged(&mut self, id: &Arc<str>) -> Option<(u64, Result<Record, ErrorCode>)> {
        let write = self.writes.back_mut().filter(|write| write.stage == WriteStage::Staged)?;
        write.stage = WriteStage::Queued;
        Some((write.number, write.record(id).map_err(|_| ErrorCode::INVALID_REQUEST)))
    }

    /// Handles the result of write `number`.
    pub(super) fn handle_written(&mut self, scope: &mut Scope<'_, '_>, number: u64, result: Result<(), ErrorCode>) {
        let position = self.writes.iter().position(|write| write.number == number);
        let write = position.and_then(|position| self.writes.remove(position)).expect("each write is reported once");

        for (requester, outcome) in write.waiters {
            scope.reply(requester, result.and(outcome));
        }
        match result {
            Ok(()) => self.committed = write.state,
            Err(error) => self.back_off(scope, error),
        }
    }

    /// Fails the operations that wait for write `number`. The write may still be committed.
    pub(super) fn handle_overdue(&mut self, scope: &mut Scope<'_, '_>, number: u64) {
        let write = self.writes.iter_mut().find(|write| write.number == number).expect("an overdue write is pending");
        write.stage = WriteStage::Overdue;
        for (requester, _) in write.waiters.drain(..) {
            scope.reply(requester, Err(ErrorCode::COORDINATOR_NOT_AVAILABLE));
        }
    }

    /// Fails the held operations and delays the expiration, which would otherwise repeat a failed step at once.
    pub(super) fn back_off(&mut self, scope: &mut Scope<'_, '_>, error: ErrorCode) {
        self.retry_at = scope.cx.now.monotonic + BACKOFF_MAX;
        self.fail_held(scope.cx, scope.shared, error);
    }

    pub(super) fn fail_held(&mut self, cx: &mut Context<'_>, shared: &mut Shared, error: ErrorCode) {
        for held in self.held.drain(..) {
            shared.reply(cx, held.requester, Err(error));
        }
    }

    /// Fails all operations with `NOT_COORDINATOR` and releases the timer and the memory.
    pub(super) fn discard(mut self, cx: &mut Context<'_>, shared: &mut Shared, key: &Key) {
        self.fail_held(cx, shared, ErrorCode::NOT_COORDINATOR);
        for (requester, _) in self.writes.into_iter().flat_map(|write| write.waiters) {
            shared.reply(cx, requester, Err(ErrorCode::NOT_COORDINATOR));
        }

        if let Some(timer) = self.timer {
            shared.timers.remove(&(timer, key.clone()));
        }
        shared.memory.resize(&self.owner, self.memory, 0);
        shared.reserve_weight -= self.reserve_weight;
    }

    pub(super) fn handle_marker_result(
        &mut self,
        scope: &mut Scope<'_, '_>,
        destination: Destination,
        code: ErrorCode,
    ) {
        let markers = self.markers.as_mut().expect("a marker is in flight");
        markers.in_flight -= 1;

        // A higher epoch in the partition means that the transaction is not open there.
        if matches!(code, ErrorCode::NONE | ErrorCode::INVALID_PRODUCER_EPOCH) {
            return;
        }

        // The first failure of a round starts the back-off. Later ones are sent again together with it.
        if markers.unsent.is_empty() {
            let delay = Micros(BACKOFF_MIN.0 << markers.failed_rounds.min(16)).min(BACKOFF_MAX);
            markers.send_at = scope.cx.now.monotonic + delay;
            markers.failed_rounds = markers.failed_rounds.saturating_add(1);
            if markers.failed_rounds == ROUNDS_BEFORE_WARNING {
                let id = &scope.key.1;
                let (topic, partition) = &destination;
                let message = format!(
                    "cannot write the marker of transactional id {id:?} to {topic}-{partition}, retrying: {code}"
                );
                scope.cx.log(LogLevel::Warn, message);
            }
        }
        markers.unsent.push(destination);
    }

    /// Does all work that is due, then updates the timer and the memory usage.
    pub(super) fn advance(&mut self, scope: &mut Scope<'_, '_>) {
        if scope.shared.is_stopping {
            return;
        }

        self.send_markers(scope);
        self.run_held(scope);
        if self.completion_due.is_some_and(|at| at <= scope.cx.now.monotonic) {
            self.record_completion(scope);
        }

        self.update_timeout(scope.cx.now.monotonic);
        if self.expiration(scope.cx).is_some_and(|at| at <= scope.cx.now.monotonic) {
            self.expire(scope);
        }

        if let Some(at) = self.next_deadline(scope.cx) {
            self.set_timer(scope.shared, scope.key, at);
        }
        self.update_totals(scope);
    }

    /// Returns the latest state if it has an open transaction.
    fn ongoing(&self) -> Option<&Transaction> {
        self.latest().filter(|state| state.status == Status::Ongoing)
    }

    /// Decides the held operations again unless markers are still being written, and fails those past their deadline.
    fn run_held(&mut self, scope: &mut Scope<'_, '_>) {
        let is_ending = self.latest().is_some_and(|state| matches!(state.status, Status::Prepare { .. }));
        if !is_ending {
            for held in core::mem::take(&mut self.held) {
                self.run(scope, held);
            }
        }

        while let Some(held) = self.held.pop_front_if(|held| held.deadline <= scope.cx.now.monotonic) {
            scope.reply(held.requester, Err(held.error));
        }
    }

    /// Starts the monotonic timeout when a transaction is first seen open, and cancels it when that has ended.
    fn update_timeout(&mut self, now: Instant) {
        let Some(open) = self.ongoing() else {
            self.timeout_at = None;
            return;
        };
        let timeout = Micros::from_millis(open.timeout_ms.unsigned_abs().into());
        self.timeout_at.get_or_insert(now + timeout);
    }

    fn next_deadline(&self, cx: &Context<'_>) -> Option<Instant> {
        let resend = self.markers.as_ref().filter(|markers| !markers.unsent.is_empty()).map(|markers| markers.send_at);
        let held = self.held.front().map(|held| held.deadline);
        [resend, held, self.completion_due, self.expiration(cx)].into_iter().flatten().min()
    }

    /// Updates the entry's parts of the coordinator's memory usage and reserve weight.
    fn update_totals(&mut self, scope: &mut Scope<'_, '_>) {
        let states = self.committed.iter().chain(self.writes.iter().flat_map(|write| &write.state));
        let memory = ENTRY_OVERHEAD + scope.key.1.len() + states.map(|it| it.partitions.memory()).sum::<usize>();
        scope.shared.memory.resize(&self.owner, self.memory, memory);
        self.memory = memory;

        let weight = match self.ongoing() {
            Some(open) => reserve_weight(open.partitions.topics().map(|(_, indexes)| indexes.len()).sum()),
            None => 0,
        };
        scope.shared.reserve_weight = scope.shared.reserve_weight + weight - self.reserve_weight;
        self.reserve_weight = weight;
    }

    /// Sends the due markers of a committed prepare record, and completes the transaction after the last one.
    fn send_markers(&mut self, scope: &mut Scope<'_, '_>) {
        let Some(state @ &Transaction { status: Status::Prepare { is_commit }, .. }) = self.committed.as_ref() else {
            return;
        };
        let markers = self.markers.get_or_insert_with(|| Markers {
            marker: Marker {
                producer_id: state.producer.id,
                producer_epoch: state.producer.epoch,
                coordinator_epoch: scope.coordinator_epoch.0,
                is_commit,
                transaction_version: i8::try_from(state.version).unwrap_or(i8::MAX),
            },
            unsent: state.partitions.iter().map(|(topic, partition)| (Arc::clone(topic), partition)).collect(),
            in_flight: 0,
            send_at: Instant::ZERO,
            failed_rounds: 0,
        });

        if markers.send_at <= scope.cx.now.monotonic {
            for (name, partition) in markers.unsent.drain(..) {
                let topic = scope.cx.metadata.image().topic_by_name(&name);
                // A deleted partition needs no marker.
                let Some(topic) = topic.filter(|topic| topic.partition(PartitionIndex(partition)).is_some()) else {
                    continue;
                };
                let call = Call::WriteMarker { marker: markers.marker };
                let call = scope.cx.calls.send(CallOwner::Transactions, topic.id(), partition, call);
                scope.shared.calls.insert(call, (scope.key.clone(), (name, partition)));
                markers.in_flight += 1;
            }
        }

        if markers.unsent.is_empty() && markers.in_flight == 0 {
            assert!(self.writes.is_empty(), "nothing is written between a prepare record and its completion");
            self.committed = Some(state.completed(scope.cx.now.wall_ms));
            self.markers = None;
            self.completion_due = Some(scope.cx.now.monotonic + COMPLETION_DELAY);
        }
    }

    /// Writes the completion if that is still due.
    pub(super) fn record_completion(&mut self, scope: &mut Scope<'_, '_>) {
        if self.completion_due.is_some() {
            self.stage(scope, self.committed.clone());
        }
    }

    /// Returns the time at which the open transaction times out or the idle id expires.
    fn expiration(&self, cx: &Context<'_>) -> Option<Instant> {
        let expires_ms = self.latest()?.expires_ms(cx.config.transactions.id_expiration_ms)?;
        let remaining_ms = expires_ms.saturating_sub(cx.now.wall_ms).clamp(0, i32::MAX.into());
        let at = cx.now.monotonic + Micros::from_millis(remaining_ms.unsigned_abs());
        Some(self.timeout_at.map_or(at, |latest| latest.min(at)).max(self.retry_at))
    }

    /// Aborts the open transaction, or else deletes the idle transactional id.
    fn expire(&mut self, scope: &mut Scope<'_, '_>) {
        let Some(open) = self.ongoing() else {
            self.stage(scope, None);
            return;
        };
        let Some(aborted) = open.fence(&mut scope.inputs()) else {
            scope.shared.awaiting_ids.insert(scope.key.clone());
            self.retry_at = scope.cx.now.monotonic + BACKOFF_MIN;
            return;
        };

        let message =
            format!("aborting the transaction of {:?} after its timeout of {} ms", scope.key.1, aborted.timeout_ms);
        scope.cx.log(LogLevel::Info, message);
        scope.cx.actions.push(Action::Mark(Mark::TransactionTimedOut));
        self.stage(scope, Some(aborted));
        self.timeout_at = None;
    }

    /// Makes the timer fire at `at` or earlier.
    pub(super) fn set_timer(&mut self, shared: &mut Shared, key: &Key, at: Instant) {
        if self.timer.is_none_or(|timer| timer > at) {
            if let Some(timer) = self.timer.replace(at) {
                shared.timers.remove(&(timer, key.clone()));
            }
            shared.timers.insert((at, key.clone()));
        }
    }
}

impl Write {
    fn record(&self, id: &Arc<str>) -> Result<Record, EncodeError> {
        let is_bump = self.state.as_ref().is_some_and(|state| state.producer.epoch > ProducerEpoch(0));
        let status = self.state.as_ref().map(|state| (state.status, state.partitions.is_empty()));
        let kind = match status {
            // An open transaction must be able to end even if the disk is full.
            Some((Status::Prepare { .. }, false)) => BatchKind::Reserved,
            // Producers can repeat the abort of an empty transaction without limit, and a completion is optional.
            Some((Status::Prepare { .. } | Status::Complete { .. }, _)) => BatchKind::Preferred,
            // After a failed produce, librdkafka's abort completes only once the epoch is bumped.
            Some((Status::Empty, _)) if is_bump => BatchKind::Preferred,
            Some((Status::Empty | Status::Ongoing, _)) | None => BatchKind::Plain,
        };

        let key = TransactionLogKey { transactional_id: id }.to_bytes()?;
        let value = self.state.as_ref().map(Transaction::to_bytes).transpose()?;
        let mut set = Record::new(kind);
        set.push(NewRecord { key, value }, (Arc::clone(id), self.number));
        Ok(set)
    }
}
