//! Transaction coordinator for the `__transaction_state` partitions that this shard leads.
//!
//! [`state`] decides each operation. The module `entry` orders the writes, held operations and markers of one
//! transactional id. This file routes events to the entries.
//!
//! Invariants:
//! - Every operation gets exactly one result, and no result depends on an uncommitted record.
//! - Markers are sent only for a committed prepare record, and the next transaction starts only after all of them are
//!   committed.

mod entry;
pub mod state;

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_base::fair_limit::Demand;
use corelog_base::internal_topics::TRANSACTION_STATE_TOPIC;
use corelog_base::io::LogLevel;
use corelog_base::limits;
use corelog_base::types::{Instant, Micros, Now, Principal, RequestId};
use corelog_metadata::ids::PartitionIndex;
use corelog_partition::rpc::{AddPartitions, CallId, CallTicket};
use corelog_partition::{LogEvents, PartitionId, ReadOwner};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::transaction_state::TransactionLogKey;

pub use self::entry::COMPLETION_DELAY;
use self::entry::{ENTRY_OVERHEAD, Entry, Key, Scope, Shared};
use self::state::{Operation, Producer, Transaction};
use crate::context::Context;
use crate::interface::{Coordinator, Stage};
use crate::runtime::routing::{LocateError, Route, route};
use crate::runtime::{Records, Replayed, Runtime, StateMachine, Waiter, Write};

/// The time after which an uncommitted write fails its operations.
pub const WRITE_TIMEOUT: Micros = Micros::from_secs(5);

/// The result of an operation: the producer id and epoch to use from now on.
pub type TransactionOutcome = Result<Producer, ErrorCode>;

/// The receiver of a [`TransactionOutcome`].
#[derive(Clone, Copy, Debug)]
pub enum Requester {
    /// A delayed request, through [`TransactionCoordinator::poll_reply`].
    Request(RequestId),
    /// A partition leader's call to add or verify partitions.
    Call(CallTicket),
}

/// A transactional id with the number of its write.
type EntryWrite = (Arc<str>, u64);

/// The transactional ids that hash to one partition.
#[derive(Debug, Default)]
struct Partition {
    is_loaded: bool,
    entries: BTreeMap<Arc<str>, Entry>,
}

/// The transaction coordinator of one shard.
#[derive(Debug)]
pub struct TransactionCoordinator {
    runtime: Runtime<EntryWrite>,
    partitions: BTreeMap<i32, Partition>,
    shared: Shared,
    is_requesting_ids: bool,
    /// Rate limit for the memory warning.
    next_warning: Instant,
}

impl Default for TransactionCoordinator {
    fn default() -> Self {
        Self::new()
    }
}

impl TransactionCoordinator {
    /// Creates a coordinator without partitions.
    pub fn new() -> Self {
        Self {
            runtime: Runtime::new(TRANSACTION_STATE_TOPIC, ReadOwner::TransactionCoordinator, |config| {
                config.transactions.load_buffer_bytes
            }),
            partitions: BTreeMap::new(),
            shared: Shared::default(),
            is_requesting_ids: false,
            next_warning: Instant::ZERO,
        }
    }

    /// Returns the id's partition if this shard leads it and has loaded it.
    pub fn locate(&mut self, cx: &mut Context<'_>, id: &str) -> Result<i32, LocateError> {
        self.refresh(cx);
        if id.is_empty() {
            return Err(LocateError::Rejected(ErrorCode::INVALID_REQUEST));
        }
        let index = match route(cx, TRANSACTION_STATE_TOPIC, id) {
            Route::Local(index) => index,
            Route::OtherShard(shard) => return Err(LocateError::OtherShard(shard)),
            Route::Unavailable(error) => return Err(LocateError::Rejected(error)),
        };

        if self.shared.is_stopping {
            return Err(LocateError::Rejected(ErrorCode::NOT_COORDINATOR));
        }
        match self.partitions.get(&index) {
            None => Err(LocateError::Rejected(ErrorCode::NOT_COORDINATOR)),
            Some(Partition { is_loaded: false, .. }) => {
                Err(LocateError::Rejected(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS))
            }
            Some(_) => Ok(index),
        }
    }

    /// Starts an operation. `index` is the result of [`Self::locate`].
    ///
    /// # Errors
    /// If the operation is rejected at once, in which case `requester` gets no outcome.
    pub fn submit(
        &mut self,
        cx: &mut Context<'_>,
        index: i32,
        id: &str,
        operation: Operation,
        sender: &Principal,
        requester: Requester,
    ) -> Result<(), ErrorCode> {
        let limit = cx.memory_part(limits::TRANSACTIONS_MEMORY_DIVISOR);
        let entries = &mut self.partitions.get_mut(&index).expect("located by the caller").entries;
        let known = entries.get_key_value(id);

        let fits = match (&operation, known) {
            (Operation::Init { .. }, None) => {
                ENTRY_OVERHEAD + id.len() <= self.shared.memory.room(limit, sender, 0, Demand::New)
            }
            (_, None) => return Err(ErrorCode::INVALID_PRODUCER_ID_MAPPING),
            (Operation::Add { partitions, .. }, Some((_, entry))) => {
                partitions.memory() <= entry.room(&self.shared, limit)
            }
            (Operation::Init { .. } | Operation::Verify { .. } | Operation::End { .. }, Some(_)) => true,
        };
        if !fits {
            self.warn_memory_full(cx);
            return Err(ErrorCode::COORDINATOR_NOT_AVAILABLE);
        }

        let id = known.map(|(id, _)| Arc::clone(id)).unwrap_or_else(|| {
            let id: Arc<str> = id.into();
            entries.insert(Arc::clone(&id), Entry::default());
            id
        });
        self.update(cx, &(index, id), |entry, scope| {
            entry.claim(scope.shared, sender);
            entry.submit(scope, operation, requester);
        });
        Ok(())
    }

    /// Handles a partition leader's call to add or verify partitions (KIP-890).
    pub fn handle_add_partitions(&mut self, cx: &mut Context<'_>, ticket: CallTicket, call: &AddPartitions) {
        let id = &*call.transactional_id;
        let producer = Producer { id: call.producer_id, epoch: call.producer_epoch };
        let requested = || call.partitions.iter().map(|(topic, index)| (topic.as_str(), *index));
        let partitions = requested().collect();
        let operation = if call.verify_only {
            Operation::Verify { producer, partitions }
        } else {
            Operation::Add { producer, partitions, is_v2: true }
        };

        // Markers skip unknown partitions, so no write may be allowed before this broker knows the partition.
        let exists = requested().all(|(topic, index)| {
            cx.metadata.image().topic_by_name(topic).and_then(|it| it.partition(PartitionIndex(index))).is_some()
        });

        let result = match self.locate(cx, id) {
            Ok(_) if !exists => Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
            Ok(index) => self.submit(cx, index, id, operation, &Principal::Anonymous, Requester::Call(ticket)),
            Err(LocateError::OtherShard(_)) => Err(ErrorCode::NOT_COORDINATOR),
            Err(LocateError::Rejected(error)) => Err(error),
        };
        if let Err(error) = result {
            cx.calls.respond(ticket, error);
        }
    }

    /// Returns the committed state of a transactional id.
    pub fn describe(&self, index: i32, id: &str) -> Option<&Transaction> {
        self.partitions.get(&index)?.entries.get(id)?.committed.as_ref()
    }

    /// Returns the total reserve weight of the ongoing transactions.
    pub fn reserve_weight(&self) -> usize {
        self.shared.reserve_weight
    }

    /// Iterates over the committed states. Fails while a partition is loading.
    pub fn list(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Result<impl Iterator<Item = (&Arc<str>, &Transaction)> + use<'_>, ErrorCode> {
        self.refresh(cx);
        if self.partitions.values().any(|partition| !partition.is_loaded) {
            return Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
        }
        let entries = self.partitions.values().flat_map(|partition| &partition.entries);
        Ok(entries.filter_map(|(id, entry)| Some((id, entry.committed.as_ref()?))))
    }

    /// Handles the result of writing a marker.
    pub fn handle_call_result(&mut self, cx: &mut Context<'_>, call: CallId, code: ErrorCode) {
        if let Some((key, destination)) = self.shared.calls.remove(&call) {
            self.update(cx, &key, |entry, scope| entry.handle_marker_result(scope, destination, code));
        }
    }

    /// Returns true when producer ids must be requested. [`Self::handle_producer_ids`] must follow.
    #[inline]
    pub fn poll_id_request(&mut self) -> bool {
        if self.shared.awaiting_ids.is_empty() || self.is_requesting_ids {
            return false;
        }
        self.is_requesting_ids = true;
        true
    }

    /// Accepts unused producer ids. There are none if the allocation failed.
    pub fn handle_producer_ids(&mut self, cx: &mut Context<'_>, ids: Vec<i64>) {
        self.is_requesting_ids = false;
        let has_failed = ids.is_empty();
        // Reversed, since they are taken from the end.
        self.shared.producer_ids.extend(ids.into_iter().rev());

        for key in core::mem::take(&mut self.shared.awaiting_ids) {
            self.update(cx, &key, |entry, scope| {
                if has_failed {
                    entry.back_off(scope, ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
                }
            });
        }
    }

    /// Begins shutdown: fails held operations and starts nothing new. The next leader finishes prepared transactions.
    pub fn stop(&mut self, cx: &mut Context<'_>) {
        self.shared.is_stopping = true;
        // Completions that were being delayed are written now, which saves the next leader from repeating their markers.
        for (_, key) in core::mem::take(&mut self.shared.timers) {
            self.update(cx, &key, Entry::record_completion);
        }

        for entry in self.partitions.values_mut().flat_map(|partition| partition.entries.values_mut()) {
            entry.fail_held(cx, &mut self.shared, ErrorCode::NOT_COORDINATOR);
        }
    }

    /// Applies committed writes, runs loading and timers, and appends the new writes.
    #[inline]
    fn run(&mut self, cx: &mut Context<'_>) {
        self.refresh(cx);
        if !self.partitions.is_empty() {
            self.poll_partitions(cx);
        }
    }

    fn poll_partitions(&mut self, cx: &mut Context<'_>) {
        let now = cx.now.monotonic;
        self.runtime.load(cx);
        self.apply_committed(cx);

        while let Some(write) = self.runtime.poll_overdue(now) {
            let index = write.partition;
            for (id, number) in write.changes.clone() {
                self.update(cx, &(index, id), |entry, scope| entry.handle_overdue(scope, number));
            }
        }

        for _ in 0..limits::GROUP_TIMERS_PER_ITERATION {
            if self.shared.timers.first().is_none_or(|(at, _)| *at > now) {
                break;
            }
            let (_, key) = self.shared.timers.pop_first().expect("checked above");
            self.update(cx, &key, |entry, _| entry.timer = None);
        }
        self.append(cx);
    }

    /// Appends the new writes while the log has capacity.
    #[inline]
    fn flush(&mut self, cx: &mut Context<'_>) {
        if !self.partitions.is_empty() {
            self.append(cx);
        }
    }

    fn append(&mut self, cx: &mut Context<'_>) {
        while let Some(key) = self.shared.staged.pop_front() {
            let Some(partition) = self.partitions.get_mut(&key.0) else { continue };
            let Some(entry) = partition.entries.get_mut(&key.1) else { continue };
            let Some((number, set)) = entry.take_staged(&key.1) else { continue };
            if let Err(error) = set.and_then(|set| self.runtime.write(cx, key.0, set, None)) {
                self.update(cx, &key, |entry, scope| entry.handle_written(scope, number, Err(error)));
            }
        }

        self.runtime.flush(cx, cx.now.monotonic + WRITE_TIMEOUT);
        self.apply_committed(cx);
    }

    /// Returns the next outcome for a delayed request.
    #[inline]
    pub fn poll_reply(&mut self) -> Option<(RequestId, TransactionOutcome)> {
        self.shared.replies.pop_front()
    }

    /// Applies `change` to an entry, if it still exists, and then does the work that has become due for it.
    fn update(&mut self, cx: &mut Context<'_>, key: &Key, change: impl FnOnce(&mut Entry, &mut Scope<'_, '_>)) {
        let Some(partition) = self.partitions.get_mut(&key.0).filter(|partition| partition.is_loaded) else { return };
        let Some(entry) = partition.entries.get_mut(&key.1) else { return };

        let coordinator_epoch = self.runtime.leader_epoch(key.0);
        let batch_bytes_max = self.runtime.batch_bytes_max(cx, key.0);
        let scope = &mut Scope { cx, shared: &mut self.shared, key, coordinator_epoch, batch_bytes_max };
        change(entry, scope);
        entry.advance(scope);

        if entry.is_unused() {
            partition.entries.remove(&key.1).expect("found above").discard(cx, &mut self.shared, key);
        }
    }

    /// Logs a rate-limited warning, since the error that clients see does not reveal the cause.
    fn warn_memory_full(&mut self, cx: &mut Context<'_>) {
        if cx.now.monotonic >= self.next_warning {
            self.next_warning = cx.now.monotonic + limits::GROUPS_FULL_WARNING_INTERVAL;
            let message = format!(
                "transaction coordinator memory is full, rejecting producers: transactional ids use {} KiB; lower \
                 transactional.id.expiration.ms or raise --memory",
                self.shared.memory.total() >> 10
            );
            cx.log(LogLevel::Warn, message);
        }
    }
}

impl Coordinator for TransactionCoordinator {
    fn handle_leadership_change(&mut self, cx: &mut Context<'_>, id: PartitionId) {
        self.refresh_partition(cx, id);
    }

    #[inline]
    fn handle_log_events(&mut self, cx: &mut Context<'_>, events: &LogEvents) {
        self.handle_reads(cx, events, ReadOwner::TransactionCoordinator);
    }

    #[inline]
    fn poll(&mut self, cx: &mut Context<'_>, stage: Stage) {
        match stage {
            Stage::BeforeCalls => {}
            Stage::BeforeRequests => self.flush(cx),
            Stage::AfterRequests => self.run(cx),
        }
    }

    #[inline]
    fn next_deadline(&self) -> Option<Instant> {
        if self.partitions.is_empty() && self.shared.replies.is_empty() {
            return None;
        }

        let needs_ids = !self.shared.awaiting_ids.is_empty() && !self.is_requesting_ids;
        if needs_ids || !self.shared.staged.is_empty() || !self.shared.replies.is_empty() {
            return Some(Instant::ZERO);
        }
        let timer = self.shared.timers.first().map(|(at, _)| *at);
        timer.into_iter().chain(self.runtime.next_deadline()).min()
    }
}

impl StateMachine for TransactionCoordinator {
    type Change = EntryWrite;

    #[inline]
    fn runtime(&mut self) -> &mut Runtime<EntryWrite> {
        &mut self.runtime
    }

    fn assign(&mut self, index: i32) {
        self.partitions.insert(index, Partition::default());
    }

    fn replay(&mut self, _now: Now, index: i32, records: &Records) -> usize {
        let entries = &mut self.partitions.get_mut(&index).expect("partition is loading").entries;
        records.replay(|replayed| {
            let Replayed::Record { key, value, .. } = replayed else { return false };
            let Ok(TransactionLogKey { transactional_id: id }) = TransactionLogKey::from_bytes(key) else {
                return false;
            };
            // `Some(None)` is a malformed value, and `None` a tombstone.
            match value.map(Transaction::from_bytes) {
                Some(None) => return false,
                Some(state) => entries.entry(id.into()).or_default().committed = state,
                None => drop(entries.remove(id)),
            }
            true
        })
    }

    /// Starts serving a loaded partition. The immediate timers resume its markers and timeouts.
    fn handle_replayed(&mut self, index: i32) {
        let partition = self.partitions.get_mut(&index).expect("partition is loading");
        partition.is_loaded = true;
        for (id, entry) in &mut partition.entries {
            entry.set_timer(&mut self.shared, &(index, Arc::clone(id)), Instant::ZERO);
        }
    }

    fn handle_written(&mut self, cx: &mut Context<'_>, write: Write<EntryWrite>, result: Result<(), ErrorCode>) {
        for (id, number) in write.changes {
            self.update(cx, &(write.partition, id), |entry, scope| entry.handle_written(scope, number, result));
        }
    }

    fn unload(&mut self, cx: &mut Context<'_>, index: i32, _: &[Waiter]) {
        for (id, entry) in self.partitions.remove(&index).unwrap_or_default().entries {
            entry.discard(cx, &mut self.shared, &(index, id));
        }
        self.shared.calls.retain(|_, (key, _)| key.0 != index);
        self.shared.staged.retain(|key| key.0 != index);
    }
}
