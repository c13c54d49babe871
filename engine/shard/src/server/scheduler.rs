//! Admission control: decides which request is dispatched next, and queues the others under back-pressure.
//!
//! Invariants:
//! - A connection is in at most one queue.
//! - Only Produce requests wait for log capacity. They are served in arrival order, whichever shard they came from.
//!   One that uses up an iteration's CPU budget, or waits for the worker thread, lets those of other connections pass.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use corelog_base::io::Action;
use corelog_base::limits;
use corelog_base::types::{ConnectionId, Instant, Micros, Principal, RequestId, ShardId};
use corelog_metadata::ids::{PartitionIndex, TopicId};
use corelog_partition::transaction_writes::Verdict;

use super::connection::Connection;
use super::connections::Connections;
use super::read_memory::ReadMemory;
use super::scatter_gather::ForwardedRequests;
use crate::context::Context;
use crate::handlers::records::produce::{PendingBatch, SuspendedProduce, any_partition, is_led_by_node, remote_owners};
use crate::handlers::{ApiSpec, Request};

/// From this size on, a request other than Produce counts towards the budget for large responses. It may have thousands of
/// entries, and many connections may send one at once.
const LARGE_REQUEST_BYTES: usize = 16 << 10;

/// Once a request has waited this long for the worker thread, the largest holders are refused. Until then, the frames that they
/// hold are ordinary back-pressure.
const WORKER_WAIT_MAX: Micros = Micros::from_secs(1);
/// The interval between checks for that, which visit every waiting request.
const WORKER_CHECK_INTERVAL: Micros = Micros::from_millis(10);
/// The requests that still wait then may hold 1/N of the frame budget. Sub-requests thus leave room for forwarding others.
const WORKER_MEMORY_DIVISOR: u64 = 2 * limits::FORWARDED_MEMORY_DIVISOR;

/// A source of requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Source {
    Connection(ConnectionId),
    SubRequest(RequestId),
}

impl Source {
    fn connection(self) -> ConnectionId {
        match self {
            Self::Connection(id) => id,
            Self::SubRequest(id) => id.connection,
        }
    }
}

/// The next unit of work.
pub(super) enum Task {
    /// Dispatch from the connection's input queue.
    Dispatch(ConnectionId),
    /// Continue the request returned by [`Scheduler::take_suspended`].
    Resume(Source),
}

#[derive(Debug, Default)]
pub(super) struct Scheduler {
    /// Connections with a request that can be dispatched.
    ready: VecDeque<ConnectionId>,
    /// Sources whose next Produce request waits for log capacity.
    blocked_producers: VecDeque<Source>,
    /// Requests of blocked producers that are not in an input queue, with their progress if they have started.
    suspended: BTreeMap<Source, (Request, Option<SuspendedProduce>)>,
    /// Suspended requests that wait for the transaction coordinator, in order. Only the first has asked it.
    verifying: BTreeMap<ConnectionId, Vec<Source>>,
    /// Suspended requests that wait for a change of a key partitioner, in order.
    awaiting_partitioner: Vec<Source>,
    /// Suspended requests that wait for the worker thread, and since when. Principals take turns. Only the first may have
    /// started its job.
    awaiting_worker: VecDeque<(Source, Instant)>,
    next_worker_check: Instant,
    /// The later sub-requests of each of their connections, in order.
    behind_worker: BTreeMap<ConnectionId, Vec<Source>>,
    /// Connections whose next response may be large, while the read memory is exhausted.
    blocked_on_memory: VecDeque<ConnectionId>,
    /// Whether read memory was released after the last attempt to dispatch from `blocked_on_memory`.
    has_memory: bool,
    /// Connections whose next Produce request waits for the credit of an owner. No queue is empty.
    blocked_on_forwarding: BTreeMap<ShardId, VecDeque<ConnectionId>>,
    /// Connections whose next request or response may be large, while this iteration's budget for those is exhausted.
    blocked_on_budget: VecDeque<ConnectionId>,
    /// The part of that budget that is used.
    large_response_bytes: usize,
}

/// Returns whether `frame` is a Produce request only for partitions that this shard does not lead. It needs no log capacity here, and
/// after a transfer its error must reach the producer before that retries the preceding batches.
#[cold]
fn appends_elsewhere(cx: &Context<'_>, frame: &[u8]) -> bool {
    let is_led_here = |(topic_id, index): (TopicId, PartitionIndex), _| {
        is_led_by_node(cx, (topic_id, index))
            && cx.metadata.image().topic_by_id(topic_id).is_some_and(|topic| cx.owns(topic, index.0))
    };
    !any_partition(cx, frame, is_led_here) && any_partition(cx, frame, |_, _| true)
}

impl Scheduler {
    /// Returns whether the connection's next request may be dispatched. Queues it if a shard-wide limit prevents that.
    pub(super) fn admit(
        &mut self,
        cx: &mut Context<'_>,
        id: ConnectionId,
        connection: &mut Connection,
        memory: &ReadMemory,
        forwarded: &ForwardedRequests,
    ) -> bool {
        let Some(frame) = connection.next_frame() else { return false };
        let api = ApiSpec::of_frame(frame);
        let frame_bytes = frame.len();

        // Leave the head of the queue first, so that waiting for another resource does not block other producers.
        let was_first = self.blocked_producers.front() == Some(&Source::Connection(id));
        if was_first {
            self.blocked_producers.pop_front();
            connection.dequeue();
        }

        if connection.is_sending() && memory.is_over_soft_limit(cx) {
            // Retried when the connection drains.
            return false;
        }

        // Unknown APIs are rejected when the header is decoded.
        let Some(api) = api else { return true };
        if api.has_large_response && memory.is_over_hard_limit(cx) {
            enqueue(&mut self.blocked_on_memory, id, connection);
            return false;
        }
        let is_large_request = !api.appends_records && frame_bytes >= LARGE_REQUEST_BYTES;
        if (api.has_large_response || is_large_request) && !self.has_budget() {
            enqueue(&mut self.blocked_on_budget, id, connection);
            return false;
        }
        if !api.appends_records {
            if is_large_request {
                self.large_response_bytes += frame_bytes;
            }
            return true;
        }
        if !forwarded.has_credit_for_all(cx) && !self.take_credit(cx, id, connection, forwarded) {
            return false;
        }
        let has_capacity = (was_first || self.blocked_producers.is_empty()) && cx.partitions.can_accept(0);
        let is_admitted = has_capacity || connection.next_frame().is_some_and(|frame| appends_elsewhere(cx, frame));
        if !is_admitted && connection.enqueue() {
            if was_first {
                self.blocked_producers.push_front(Source::Connection(id));
            } else {
                self.blocked_producers.push_back(Source::Connection(id));
            }
        }
        is_admitted
    }

    /// Returns whether all owners have credit for the connection's next request, and otherwise queues it for the first without.
    ///
    /// No owner is asked twice, or a request for many busy owners would wait until all have credit at the same moment.
    #[cold]
    fn take_credit(
        &mut self,
        cx: &Context<'_>,
        id: ConnectionId,
        connection: &mut Connection,
        forwarded: &ForwardedRequests,
    ) -> bool {
        for owner in remote_owners(cx, connection.next_frame().expect("a request is being admitted")) {
            if owner >= connection.credited_below && !forwarded.has_credit(cx, owner, Some(id)) {
                connection.credited_below = owner;
                if connection.enqueue() {
                    self.blocked_on_forwarding.entry(owner).or_default().push_back(id);
                }
                return false;
            }
        }
        true
    }

    /// Removes the first connection that has got the credit that it waited for.
    #[inline]
    fn poll_credit(&mut self, cx: &Context<'_>, forwarded: &ForwardedRequests) -> Option<ConnectionId> {
        if self.blocked_on_forwarding.is_empty() {
            return None;
        }

        for (&owner, queue) in &mut self.blocked_on_forwarding {
            if forwarded.has_credit(cx, owner, None)
                && let Some(position) = queue.iter().position(|id| forwarded.has_credit(cx, owner, Some(*id)))
            {
                let id = queue.remove(position);
                if queue.is_empty() {
                    self.blocked_on_forwarding.remove(&owner);
                }
                return id;
            }
        }
        None
    }

    /// Charges a response of an API with [`ApiSpec::has_large_response`].
    pub(super) fn charge_large_response(&mut self, bytes: usize) {
        self.large_response_bytes += bytes;
    }

    /// Renews the budget for large responses. Call this just before [`Self::poll`], so that new requests cannot take it
    /// from the queued ones.
    pub(super) fn renew_budget(&mut self) {
        self.large_response_bytes = 0;
    }

    fn has_budget(&self) -> bool {
        self.large_response_bytes < limits::LARGE_RESPONSE_BYTES_PER_ITERATION
    }

    /// Returns a request from another shard if it may be dispatched, and queues it otherwise.
    pub(super) fn admit_subrequest(&mut self, cx: &mut Context<'_>, request: Request) -> Option<Request> {
        let appends_records = ApiSpec::of_frame(&request.frame).is_some_and(|api| api.appends_records);
        let source = Source::SubRequest(request.id);
        if appends_records && let Some(held) = self.behind_worker.get_mut(&request.id.connection) {
            held.push(source);
            self.suspended.insert(source, (request, None));
            return None;
        }
        if !appends_records
            || self.blocked_producers.is_empty() && cx.partitions.can_accept(0)
            || appends_elsewhere(cx, &request.frame)
        {
            return Some(request);
        }
        self.blocked_producers.push_back(source);
        self.suspended.insert(source, (request, None));
        None
    }

    /// Queues the connection if it has a request that can be dispatched.
    pub(super) fn wake(&mut self, id: ConnectionId, connection: &mut Connection) {
        if connection.next_frame().is_some() && connection.enqueue() {
            self.ready.push_back(id);
        }
    }

    /// Puts a partly appended request at the head of the producer queue. `connection` is `None` for a sub-request.
    pub(super) fn suspend(&mut self, connection: Option<&mut Connection>, request: Request, produce: SuspendedProduce) {
        let source = self.store(connection, request, produce);
        self.blocked_producers.push_front(source);
    }

    /// Moves the requests of a connection to the end of the producer queue.
    pub(super) fn move_to_back(&mut self, id: ConnectionId) {
        let sources = self.take_blocked(id);
        self.blocked_producers.extend(sources);
    }

    /// Removes the requests of a connection from the producer queue, and returns them in order.
    fn take_blocked(&mut self, id: ConnectionId) -> Vec<Source> {
        let taken = self.blocked_producers.iter().copied().filter(|source| source.connection() == id).collect();
        self.blocked_producers.retain(|source| source.connection() != id);
        taken
    }

    /// Holds a request and the later ones of its connection until its job is finished. `connection` is `None` for a
    /// sub-request.
    pub(super) fn await_worker(
        &mut self,
        now: Instant,
        connection: Option<&mut Connection>,
        request: Request,
        produce: SuspendedProduce,
    ) {
        let source = self.store(connection, request, produce);
        let later = self.take_blocked(source.connection());
        self.awaiting_worker.push_back((source, now));
        self.behind_worker.entry(source.connection()).or_default().extend(later);
    }

    #[inline]
    pub(super) fn awaits_worker(&self) -> bool {
        !self.awaiting_worker.is_empty()
    }

    /// Starts the next job, unless an earlier result waits for log capacity. Recompressed batches thus cannot accumulate.
    #[cold]
    pub(super) fn start_job(&mut self, actions: &mut Vec<Action>) {
        if self.pending_batch(self.blocked_producers.front().copied()).is_none()
            && let Some(batch) = self.pending_batch(self.first_for_worker())
        {
            batch.start(actions);
        }
    }

    /// Puts the request whose job is finished, if any, at the head of the producer queue.
    #[cold]
    pub(super) fn finish_job(&mut self) {
        if self.pending_batch(self.first_for_worker()).is_some_and(PendingBatch::poll)
            && let Some((source, _)) = self.awaiting_worker.pop_front()
        {
            self.resume_after_worker(source);

            let principal_of =
                |source: &Source| self.suspended.get(source).map(|(request, _)| &request.session.principal);
            let served = principal_of(&source);
            self.awaiting_worker.make_contiguous().sort_by_cached_key(|(waiting, _)| principal_of(waiting) == served);
        }
    }

    /// If the worker thread is overloaded, refuses the heaviest requests of each principal that holds more than its share.
    #[cold]
    pub(super) fn shed_jobs(&mut self, cx: &Context<'_>, connections: &mut Connections) {
        let now = cx.now.monotonic;
        if now < self.next_worker_check {
            return;
        }
        self.next_worker_check = now + WORKER_CHECK_INTERVAL;
        if self.awaiting_worker.iter().all(|(_, since)| now < *since + WORKER_WAIT_MAX) {
            return;
        }

        // A running job cannot be interrupted.
        let mut by_principal = BTreeMap::<&Principal, Vec<(Source, usize)>>::new();
        for (source, _) in self.awaiting_worker.iter().skip(1) {
            let (request, _) = &self.suspended[source];
            let bytes = self.frame_bytes(*source, connections);
            by_principal.entry(&request.session.principal).or_default().push((*source, bytes));
        }

        let limit = cx.config.memory.frames / WORKER_MEMORY_DIVISOR / u64::from(cx.topology.shard_count);
        let share = limit as usize / by_principal.len().max(1);
        let mut refused = BTreeSet::new();
        for mut requests in by_principal.into_values() {
            requests.sort_by_key(|(_, bytes)| *bytes);
            let mut held = 0;
            for (source, bytes) in requests {
                // Every principal keeps one request, however large.
                if held > 0 && held + bytes > share {
                    refused.insert(source);
                }
                held += bytes;
            }
        }

        self.awaiting_worker.retain(|(source, _)| !refused.contains(source));
        for source in refused {
            self.pending_batch(Some(source)).expect("a request waits for the worker with its batch").refuse();
            self.resume_after_worker(source);
        }
    }

    /// Returns the bytes of a request that waits for the worker thread, and of those that wait for it in turn.
    fn frame_bytes(&self, source: Source, connections: &mut Connections) -> usize {
        let later = self.behind_worker.get(&source.connection()).into_iter().flatten();
        let requests = later.chain([&source]).filter_map(|source| self.suspended.get(source));
        let queued = connections.get(source.connection()).map_or(0, |connection| connection.input_queue_bytes());
        queued + requests.map(|(request, _)| request.frame.len()).sum::<usize>()
    }

    /// Puts a request that has left the worker's queue, and the later ones of its connection, at the head of the producer queue.
    fn resume_after_worker(&mut self, source: Source) {
        let later = self.behind_worker.remove(&source.connection()).unwrap_or_default();
        self.resume_first(later);
        self.blocked_producers.push_front(source);
    }

    fn first_for_worker(&self) -> Option<Source> {
        self.awaiting_worker.front().map(|(source, _)| *source)
    }

    fn pending_batch(&mut self, source: Option<Source>) -> Option<&mut PendingBatch> {
        let (_, produce) = self.suspended.get_mut(&source?)?;
        produce.as_mut()?.work.as_deref_mut()
    }

    /// Holds a request until [`Self::handle_verified`]. `connection` is `None` for a sub-request.
    pub(super) fn await_verification(
        &mut self,
        connection: Option<&mut Connection>,
        request: Request,
        produce: SuspendedProduce,
    ) {
        let id = request.id.connection;
        let source = self.store(connection, request, produce);
        self.verifying.entry(id).or_default().push(source);
    }

    /// Puts the requests that waited for a verification at the head of the producer queue.
    pub(super) fn handle_verified(&mut self, id: ConnectionId, verdicts: Vec<Verdict>) {
        let sources = self.verifying.remove(&id).unwrap_or_default();
        if let Some((_, Some(produce))) = sources.first().and_then(|first| self.suspended.get_mut(first)) {
            produce.set_verdicts(verdicts);
        }
        self.resume_first(sources);
    }

    /// Holds a request until [`Self::resume_awaiting_partitioner`]. `connection` is `None` for a sub-request.
    pub(super) fn await_partitioner(
        &mut self,
        connection: Option<&mut Connection>,
        request: Request,
        produce: SuspendedProduce,
    ) {
        let source = self.store(connection, request, produce);
        self.awaiting_partitioner.push(source);
    }

    pub(super) fn resume_awaiting_partitioner(&mut self) {
        let sources = core::mem::take(&mut self.awaiting_partitioner);
        self.resume_first(sources);
    }

    /// Puts suspended requests at the head of the producer queue, in their order.
    fn resume_first(&mut self, sources: Vec<Source>) {
        for source in sources.into_iter().rev().filter(|source| self.suspended.contains_key(source)) {
            self.blocked_producers.push_front(source);
        }
    }

    /// Keeps a request until it can resume, and blocks its connection meanwhile.
    fn store(&mut self, connection: Option<&mut Connection>, request: Request, produce: SuspendedProduce) -> Source {
        let source = match connection {
            Some(connection) => {
                connection.set_weight(request.id.number, request.frame.len());
                connection.block(true);
                assert!(connection.enqueue(), "connection is already queued");
                Source::Connection(request.id.connection)
            }
            None => Source::SubRequest(request.id),
        };

        self.suspended.insert(source, (request, Some(produce)));
        source
    }

    /// Removes the request of a [`Task::Resume`] and unblocks its connection.
    pub(super) fn take_suspended(
        &mut self,
        source: Source,
        connections: &mut Connections,
    ) -> (Request, Option<SuspendedProduce>) {
        assert_eq!(self.blocked_producers.pop_front(), Some(source), "producers resume in order");
        if let Source::Connection(id) = source {
            let connection = connections.get(id).expect("suspended requests are removed with their connection");
            connection.dequeue();
            connection.block(false);
        }
        self.suspended.remove(&source).expect("request is suspended")
    }

    /// Returns the next task, preferring those that were blocked.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        connections: &mut Connections,
        memory: &ReadMemory,
        forwarded: &ForwardedRequests,
    ) -> Option<Task> {
        if let Some(task) = self.poll_producer(cx, connections) {
            return Some(task);
        }

        let has_budget = self.has_budget();
        let id = self
            .blocked_on_memory
            .pop_front_if(|_| !memory.is_over_hard_limit(cx))
            .or_else(|| self.poll_credit(cx, forwarded))
            .or_else(|| self.blocked_on_budget.pop_front_if(|_| has_budget))
            .or_else(|| self.ready.pop_front())?;
        if let Some(connection) = connections.get(id) {
            connection.dequeue();
        }
        Some(Task::Dispatch(id))
    }

    /// Returns the first blocked producer if the log has capacity for it. It stays at the head of the queue.
    fn poll_producer(&mut self, cx: &mut Context<'_>, connections: &mut Connections) -> Option<Task> {
        loop {
            let source = *self.blocked_producers.front()?;
            if let Some((_, produce)) = self.suspended.get(&source) {
                let next_bytes = produce.as_ref().map_or(0, |produce| produce.next_bytes);
                return cx.partitions.can_accept(next_bytes).then_some(Task::Resume(source));
            }

            if let Source::Connection(id) = source
                && let Some(connection) = connections.get(id)
            {
                if connection.next_frame().is_some() {
                    return cx.partitions.can_accept(0).then_some(Task::Dispatch(id));
                }
                connection.dequeue();
            }
            self.blocked_producers.pop_front();
        }
    }

    /// Drops the connection's suspended request, if any.
    pub(super) fn cancel(&mut self, id: ConnectionId) {
        self.suspended.remove(&Source::Connection(id));
        if self.behind_worker.remove(&id).is_some() {
            self.awaiting_worker.retain(|(source, _)| *source != Source::Connection(id));
        }
    }

    /// Removes a connection from all queues.
    pub(super) fn remove(&mut self, id: ConnectionId) {
        self.blocked_producers.retain(|queued| *queued != Source::Connection(id));
        let Self { ready, blocked_on_memory, blocked_on_forwarding, blocked_on_budget, .. } = self;
        for queue in [ready, blocked_on_memory, blocked_on_budget].into_iter().chain(blocked_on_forwarding.values_mut())
        {
            queue.retain(|queued| *queued != id);
        }
        blocked_on_forwarding.retain(|_, queue| !queue.is_empty());
    }

    /// Asks for another iteration if blocked connections can use memory that was released since [`Self::poll`].
    pub(super) fn check_memory(&mut self, cx: &Context<'_>, memory: &ReadMemory) {
        self.has_memory = !self.blocked_on_memory.is_empty() && !memory.is_over_hard_limit(cx);
    }

    pub(super) fn has_ready(&self) -> bool {
        !self.ready.is_empty() || !self.blocked_on_budget.is_empty() || self.has_memory
    }

    pub(super) fn suspended(&self) -> impl Iterator<Item = &Request> {
        self.suspended.values().map(|(request, _)| request)
    }

    pub(super) fn has_suspended(&self) -> bool {
        !self.suspended.is_empty()
    }

    pub(super) fn blocked_producers(&self) -> usize {
        self.blocked_producers.len()
    }

    pub(super) fn blocked_on_memory(&self) -> usize {
        self.blocked_on_memory.len()
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        let blocked = self.blocked_on_memory()
            + self.blocked_on_forwarding.values().flatten().count()
            + self.blocked_on_budget.len();
        self.ready.len() + self.blocked_producers() + blocked
    }
}

/// Adds a connection to `queue`, unless it is already in a queue.
fn enqueue(queue: &mut VecDeque<ConnectionId>, id: ConnectionId, connection: &mut Connection) {
    if connection.enqueue() {
        queue.push_back(id);
    }
}
