//! The Kafka server of a shard: dispatches requests to handlers, events to delayed operations, and responses to
//! connections.
//!
//! Sub-requests from other shards pass through the same handlers and purgatory. They have no local connection, so their
//! results go straight back to the origin shard.
//!
//! Invariants:
//! - The requests of a connection are dispatched in order. Each completes once or is cancelled when the connection closes.
//! - Records are read only when the response is the next to be sent on its connection and read memory is available.
//! - Each call does bounded work. If more remains, [`KafkaServer::next_deadline`] returns [`Instant::ZERO`].

mod affinity;
mod authentication;
mod connection;
mod connections;
mod delayed_memory;
mod drains;
mod isolation;
mod metadata_writes;
mod moves;
mod read_memory;
mod scatter_gather;
mod scheduler;

use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::fmt::Display;
use core::ops::Range;

use affinity::Affinity;
use authentication::{Authenticator, Progress};
use bytes::Bytes;
use connection::Connection;
use connections::Connections;
use corelog_base::config::BrokerConfig;
use corelog_base::io::{Action, LogLevel, Piece, Pieces, Verified};
use corelog_base::limits;
use corelog_base::metrics::ServerStats;
use corelog_base::types::{ConnectionId, Instant, METADATA_SHARD, Principal, RequestId, Session, ShardId};
use corelog_control::message::{DrainId, DrainStep};
use corelog_metadata::controller::Rejection;
use corelog_metadata::quorum::ProposalId;
use corelog_partition::transaction_writes::Verdict;
use corelog_partition::{Fetched, LogEvents, PartitionId, ReadOwner};
use corelog_wire::api_key::ApiKey;
use corelog_wire::error_code::{ErrorCode, ErrorCounts};
use delayed_memory::DelayedMemory;
use drains::Drains;
use isolation::Isolation;
use metadata_writes::MetadataWriteQueue;
use moves::Moves;
use read_memory::ReadMemory;
use scatter_gather::ForwardedRequests;
use scheduler::{Scheduler, Source, Task};

use crate::clients::ClientInfo;
use crate::context::Context;
use crate::fetch_watches::{Change, PartitionKey, Watched, Watcher};
use crate::handlers::cluster::controller_listener;
use crate::handlers::delayed::{
    Acknowledged, CallCompleted, DelayedOperation, Expired, Forwarded, Interrupted, LookupDone, NewRecords,
    OriginHasRecords, PartitionActivated, PartitionChanged, ProposalResult, ReadBudget, ReadDone, ReadStatus,
    Registrations, RemoteBlocked, RemoteReading, ShareReplied, Status, TlsChecked, Trigger, Wait,
};
use crate::handlers::messages::{MovedConnection, ShardMessage, ShardRequest, ShardResponse};
use crate::handlers::records::fetch::sub_fetch;
use crate::handlers::size_limit::SPARE_ENTRIES;
use crate::handlers::write_permit::WritePermit;
use crate::handlers::{ApiSpec, Attempt, Delayed, Env, HandlerResult, Request, RequestContext, Routing, SubResponse};
use crate::purgatory::{Purgatory, ReadWaiter};
use crate::quota::Kind;
use crate::security::AuditEvent;

/// Connections and in-flight requests of one shard.
///
/// Events arrive through the `handle_*` methods. Each iteration then calls [`Self::handle_timeouts`],
/// [`Self::poll_requests`] and [`Self::poll_delayed`].
#[derive(Debug, Default)]
pub(crate) struct KafkaServer {
    connections: Connections,
    authenticator: Authenticator,
    scheduler: Scheduler,
    purgatory: Purgatory<Delayed>,
    forwarded: ForwardedRequests,
    metadata_writes: MetadataWriteQueue,
    memory: ReadMemory,
    delayed_memory: DelayedMemory,
    /// Long polls whose partitions have changed and that wait for their turn to read, in order.
    woken: VecDeque<RequestId>,
    /// The number of those that have had their turn in this iteration.
    woken_served: usize,
    /// Scratch buffers, empty between calls.
    watchers: Vec<(RequestId, usize)>,
    fetch_watchers: Vec<Watcher>,
    moves: Moves,
    drains: Drains,
    /// Set while the node is cut off from its cluster.
    isolation: Option<Isolation>,
    is_stopping: bool,
    rejections: RejectionCount,
    /// The session passed to each handler invocation.
    #[cfg(test)]
    seen_sessions: Vec<Session>,
}

/// Counts the disconnects for bad requests, to limit the rate of their warnings.
#[derive(Debug, Default)]
struct RejectionCount {
    interval_end: Instant,
    count: u32,
}

impl KafkaServer {
    pub(crate) fn new(config: &BrokerConfig, shards: u32) -> Self {
        let limit = config.memory.shard_part(limits::DELAYED_MEMORY_DIVISOR, shards);
        let delayed_memory = DelayedMemory { limit, added_bytes: 0 };
        Self { authenticator: Authenticator::new(config), delayed_memory, ..Self::default() }
    }

    /// Registers a connection. Its session already has a principal if the client presented a certificate.
    pub(crate) fn handle_connection_opened(&mut self, env: &mut Env<'_>, id: ConnectionId, session: Session) {
        if session.principal != Principal::Anonymous {
            env.cx.audit(&session, AuditEvent::Login { mechanism: "SSL" });
        }

        let must_authenticate = self.authenticator.handle_opened(&env.cx, id, &session);
        let client = ClientInfo::new(env.cx.now.monotonic, &session);
        self.connections.insert(&mut env.cx, id, session, client);
        if let Some(isolation) = &self.isolation {
            isolation.handle_opened(env.cx.now.monotonic, &mut self.connections, id);
        }

        if must_authenticate {
            self.connections.get(id).expect("just inserted").authenticated_until = Instant::ZERO;
        }

        if let Some(excess) = self.authenticator.excess(&env.cx) {
            self.reject(env, excess, "too many unauthenticated connections (corelog.sasl.pending.connections.max)");
        }

        if self.is_stopping {
            self.close(env, id);
        }
    }

    /// Registers a connection that another shard has passed to this one.
    pub(crate) fn handle_connection_moved(&mut self, env: &mut Env<'_>, id: ConnectionId, state: MovedConnection) {
        if let Some(mechanism) = state.mechanism {
            self.authenticator.handle_moved(id, state.session.clone(), mechanism);
        }

        self.connections.insert(&mut env.cx, id, state.session, state.client);
        let connection = self.connections.get(id).expect("just inserted");
        connection.authenticated_until = state.authenticated_until;
        connection.affinity = Affinity::after(state.moves);
        if self.is_stopping {
            self.close(env, id);
        }
    }

    /// Decides whether a shard that has `connections` may pass one of them to this shard.
    pub(crate) fn accepts_move(&self, connections: usize) -> bool {
        !self.is_stopping && moves::is_balanced(connections, self.connections.len())
    }

    /// Starts moving a connection if its `destination` has accepted it.
    pub(crate) fn handle_move_decision(&mut self, env: &mut Env<'_>, id: ConnectionId, destination: Option<ShardId>) {
        if destination.is_some()
            && let Some(connection) = self.connections.get_open(id)
        {
            connection.destination = destination;
            self.flush(env, id);
        } else {
            self.moves.end(id);
        }
    }

    /// Cancels the requests of a connection that the reactor has closed, and releases its memory.
    pub(crate) fn handle_connection_closed(&mut self, env: &mut Env<'_>, id: ConnectionId) {
        let in_flight = self.connections.get(id).map_or(0..0, |connection| connection.in_flight());
        self.cancel_requests(env, id, in_flight);
        let Some(mut connection) = self.connections.remove(id) else { return };
        self.memory.release_sent(id, &mut connection);
        if connection.is_queued() {
            self.scheduler.remove(id);
        }
        self.retry_reads(env);
    }

    /// Continues an authentication after [`Action::Verify`].
    pub(crate) fn handle_verified_login(
        &mut self,
        env: &mut Env<'_>,
        id: ConnectionId,
        result: Result<Verified, String>,
    ) {
        let progress = self.authenticator.handle_verified(env, id, result);
        self.apply_authentication(env, id, progress);
    }

    /// Releases the memory of a connection's responses, all of which have been sent.
    pub(crate) fn handle_drained(&mut self, env: &mut Env<'_>, id: ConnectionId) {
        let Some(connection) = self.connections.get(id) else { return };
        self.memory.release_sent(id, connection);
        self.flush(env, id);
        self.retry_reads(env);
    }

    pub(crate) fn handle_tls_checked(&mut self, env: &mut Env<'_>, id: RequestId, result: Result<(), String>) {
        self.trigger(env, id, Trigger::TlsChecked(TlsChecked(result)));
    }

    /// Adds a request frame to the connection's input queue, and dispatches it unless earlier frames are waiting.
    pub(crate) fn handle_frame(&mut self, env: &mut Env<'_>, id: ConnectionId, frame: Bytes) {
        if self.is_stopping {
            return;
        }

        let Some(connection) = self.connections.get_open(id) else { return };

        connection.touch(env.cx.now.monotonic);
        let had_queued_input = connection.has_queued_input();
        if !connection.push_frame(frame) {
            let reason = format_args!("more than {} requests received while paused", limits::INPUT_QUEUE_FRAMES_MAX);
            self.log_and_close(env, id, LogLevel::Warn, reason);
        } else if had_queued_input {
            update_input(&mut env.cx, id, connection);
            self.charge_input_queue(env, id, 1);
        } else {
            self.dispatch_next(env, id);
        }
    }

    /// Delivers acknowledgements, new records and finished reads to the operations that wait for them.
    pub(crate) fn handle_log_events(&mut self, env: &mut Env<'_>, events: &LogEvents) {
        // This comes first, so that a producer's shard is notified of the records before it acknowledges them.
        self.announce_changes(env, &events.advanced, Change::Offsets);
        for (partition, _) in &events.truncated {
            self.announce_changes(env, &[*partition], Change::Role);
        }

        if events.acks {
            while let Some(id) = self.purgatory.next_acknowledged(|ack| env.cx.partitions.is_durable(ack)) {
                self.trigger(env, id, Trigger::Acknowledged(Acknowledged));
            }
        }

        let mut watchers = core::mem::take(&mut self.watchers);
        for partition in &events.advanced {
            watchers.extend(self.purgatory.watchers(*partition));
            for (id, index) in watchers.drain(..) {
                self.trigger(env, id, Trigger::NewRecords(NewRecords(index)));
            }
        }

        self.watchers = watchers;
        for partition in &events.removed {
            self.interrupt_watchers(env, *partition);
        }
        for (read, result) in events.reads_of(ReadOwner::Request) {
            let Some(ReadWaiter { id, index, bytes }) = self.purgatory.take_read_waiter(*read) else { continue };
            // From here on the bytes are charged through the operation, unless it was cancelled.
            self.memory.used_bytes -= bytes;
            if self.purgatory.get_mut(id).is_some() {
                // A first batch may exceed the memory that was granted. Without room for it, the client fetches again.
                let is_oversized = result.as_ref().map_or(0, Fetched::memory) > bytes.max(limits::OVERSIZED_BYTES);
                let is_dropped = is_oversized && self.memory.is_over_hard_limit(&env.cx);
                let result = if is_dropped { Ok(Fetched::empty()) } else { result.clone() };
                self.trigger(env, id, Trigger::ReadDone(ReadDone { index, result }));
            }
        }
        for (read, result) in events.lookups_of(ReadOwner::Request) {
            let Some(ReadWaiter { id, index, .. }) = self.purgatory.take_read_waiter(*read) else { continue };
            self.trigger(env, id, Trigger::LookupDone(LookupDone(index, *result)));
        }
        self.poll_delayed(env);
    }

    /// Wakes the operations that wait for a partition that was removed or changed its role.
    pub(crate) fn interrupt_watchers(&mut self, env: &mut Env<'_>, partition: PartitionId) {
        self.announce_changes(env, &[partition], Change::Role);
        for (id, _) in self.purgatory.watchers(partition).collect::<Vec<_>>() {
            self.trigger(env, id, Trigger::Interrupted(Interrupted));
        }
    }

    /// Tells the fetches of all shards that local partitions have changed.
    #[inline]
    fn announce_changes(&mut self, env: &mut Env<'_>, partitions: &[PartitionId], change: Change) {
        if env.services.subscriptions.has_subscribers() {
            for partition in partitions {
                env.services.subscriptions.handle_change(&env.cx.partitions, *partition, change);
            }
            while let Some((origin, changed)) = env.services.subscriptions.poll_notification() {
                env.services.outbox.send(origin, ShardMessage::PartitionsChanged(changed, change), env.cx.actions);
            }
        }

        if !env.services.sessions.watches.is_empty() {
            for partition in partitions {
                self.wake_fetches(env, Watched::Local(*partition), change);
            }
        }
    }

    /// Processes the notification of another shard that subscribed partitions have changed.
    pub(crate) fn handle_remote_changes(&mut self, env: &mut Env<'_>, partitions: &[PartitionKey], change: Change) {
        for key in partitions {
            env.services.subscriptions.handle_notification(*key);
            self.wake_fetches(env, Watched::Remote(*key), change);
        }
    }

    /// Delivers a change to the fetches and sessions that watch a partition, oldest first. None of them completes here, so
    /// the collected watchers stay valid.
    fn wake_fetches(&mut self, env: &mut Env<'_>, partition: Watched, change: Change) {
        self.fetch_watchers.extend(env.services.sessions.watches.of(partition));
        while let Some(watcher) = self.fetch_watchers.pop() {
            match watcher {
                Watcher::Fetch { id, entry } => {
                    self.trigger(env, id, Trigger::PartitionChanged(PartitionChanged(entry as usize, change)));
                }
                Watcher::Session { id, entry } => {
                    if let Some((fetch, requested)) = env.services.sessions.handle_change(id, entry) {
                        self.trigger(env, fetch, Trigger::PartitionActivated(PartitionActivated(requested, change)));
                    }
                }
            }
        }
    }

    /// Resumes the Produce requests that waited for the transaction coordinator.
    pub(crate) fn handle_verified(&mut self, connection: ConnectionId, verdicts: Vec<Verdict>) {
        self.scheduler.handle_verified(connection, verdicts);
    }

    pub(crate) fn resume_awaiting_partitioner(&mut self) {
        self.scheduler.resume_awaiting_partitioner();
    }

    pub(crate) fn handle_call_result(&mut self, env: &mut Env<'_>, id: RequestId, entry: usize, code: ErrorCode) {
        self.trigger(env, id, Trigger::CallCompleted(CallCompleted(entry, code)));
    }

    /// Delivers the result of a metadata proposal that all shards have applied or rejected.
    pub(crate) fn handle_proposal(&mut self, env: &mut Env<'_>, proposal: ProposalId, result: &Result<(), Rejection>) {
        // If the proposal is a barrier, the writes behind it may start, or must fail as timed out.
        for id in self.metadata_writes.take_synced(proposal) {
            match result {
                Ok(()) => self.metadata_writes.push(id),
                Err(_) => self.trigger(env, id, Trigger::Expired(Expired)),
            }
        }
        for id in self.purgatory.take_proposal_waiters(proposal) {
            self.trigger(env, id, Trigger::ProposalResult(ProposalResult(proposal, result.clone())));
        }
    }

    /// Processes a message from the origin shard of a request.
    pub(crate) fn handle_shard_request(&mut self, env: &mut Env<'_>, request: ShardRequest) {
        match request {
            ShardRequest::Handle(request) => {
                if let Some(request) = self.scheduler.admit_subrequest(&mut env.cx, request) {
                    self.dispatch(env, &request);
                }
            }
            ShardRequest::Fetch(id, fetch) => {
                let result = sub_fetch::start(env.services, &env.cx, id, fetch);
                self.apply_result(env, id, None, result);
                self.try_read(env, id);
            }
            ShardRequest::Share(id, request) => {
                env.services.shares.handle_request(&mut env.cx.for_coordinator(), id, request)
            }
            ShardRequest::FetchHasRecords(id) => self.trigger(env, id, Trigger::OriginHasRecords(OriginHasRecords)),
            ShardRequest::Cancel(id) => {
                if let Some(operation) = self.purgatory.take(id) {
                    self.cancel(env, id, operation);
                    self.retry_reads(env);
                }
            }
        }
    }

    /// Processes the response of another shard to a sub-request.
    pub(crate) fn handle_shard_response(
        &mut self,
        env: &mut Env<'_>,
        from: ShardId,
        id: RequestId,
        response: ShardResponse,
    ) {
        match response {
            ShardResponse::Complete(results) => {
                self.forwarded.release(from, id);
                self.trigger(env, id, Trigger::Gathered(from, results));
            }
            ShardResponse::Failed(error) => {
                self.forwarded.release(from, id);
                // A request that has already completed or expired no longer affects its connection.
                if self.purgatory.get_mut(id).is_some() {
                    self.reject(env, id.connection, &error);
                }
            }
            ShardResponse::Appended => self.forwarded.release(from, id),
            ShardResponse::Share(reply) => {
                if let Some(id) = env.services.route_share_reply(&mut env.cx, from, id, &reply) {
                    self.trigger(env, id, Trigger::ShareReplied(ShareReplied(from, reply)));
                }
            }
            ShardResponse::Reading => self.trigger(env, id, Trigger::RemoteReading(RemoteReading(from))),
            ShardResponse::Blocked => self.trigger(env, id, Trigger::RemoteBlocked(RemoteBlocked(from))),
        }
    }

    /// Expires delayed operations, ends throttling and closes idle connections.
    pub(crate) fn handle_timeouts(&mut self, env: &mut Env<'_>) {
        while let Some(id) = self.purgatory.next_expired(env.cx.now.monotonic) {
            self.trigger(env, id, Trigger::Expired(Expired));
        }

        while let Some(id) = self.connections.poll_unthrottled(env.cx.now.monotonic) {
            self.flush(env, id);
        }

        while let Some((id, progress)) = self.authenticator.poll_timeout(env) {
            self.apply_authentication(env, id, progress);
        }

        while let Some(id) = self.connections.poll_idle(&env.cx) {
            self.log_and_close(env, id, LogLevel::Debug, "idle for too long");
        }

        if let Some(isolation) = &mut self.isolation {
            for id in isolation.poll(env.cx.now.monotonic, &mut self.connections) {
                self.log_and_close(env, id, LogLevel::Debug, "this node is cut off from the cluster");
            }
        }
    }

    /// Starts or stops moving clients to other brokers.
    pub(crate) fn set_isolated(&mut self, now: Instant, is_isolated: bool) {
        self.isolation = if is_isolated { Some(Isolation::new(now)) } else { None };
    }

    /// Begins the next step of a drain.
    pub(crate) fn handle_drain_step(&mut self, env: &mut Env<'_>, id: DrainId, step: DrainStep) {
        self.drains.handle_step(&mut env.cx, &mut self.purgatory, &self.scheduler, id, step);
    }

    /// Whether [`Self::poll_drains`] must be called at the end of the iteration.
    #[inline]
    pub(crate) fn has_drains(&self) -> bool {
        self.drains.is_active()
    }

    /// Advances the drains, and queues the connections that they no longer hold.
    #[cold]
    pub(crate) fn poll_drains(&mut self, env: &mut Env<'_>) {
        for id in self.drains.poll(env, &mut self.purgatory, &self.scheduler) {
            if let Some(connection) = self.connections.get_open(id) {
                connection.block(false);
                self.flush(env, id);
            }
        }
    }

    /// Begins shutdown: ends long polls, drops input queues, and closes each connection after its last response.
    pub(crate) fn handle_stop(&mut self, env: &mut Env<'_>) {
        self.is_stopping = true;
        self.drains = Drains::default();
        self.deliver_service_triggers(env);
        for id in self.purgatory.ids() {
            self.trigger(env, id, Trigger::Interrupted(Interrupted));
        }
        for id in self.connections.ids() {
            self.connections.get(id).expect("connection was just listed").drop_input_queue();
            self.flush(env, id);
        }
    }

    /// Prevents queued metadata writes from starting, before the metadata log is closed.
    pub(crate) fn abandon_metadata_writes(&mut self) {
        self.metadata_writes = MetadataWriteQueue::default();
    }

    /// Dispatches queued requests, one per connection at a time.
    pub(crate) fn poll_requests(&mut self, env: &mut Env<'_>) {
        self.scheduler.renew_budget();
        env.services.described.reset();
        if self.scheduler.awaits_worker() {
            self.scheduler.shed_jobs(&env.cx, &mut self.connections);
            self.scheduler.finish_job();
        }
        for _ in 0..limits::REQUESTS_PER_ITERATION_MAX {
            // A metadata write is validated only while no proposal is in flight.
            let write = if self.purgatory.awaits_proposals() { None } else { self.metadata_writes.pop() };
            if let Some(id) = write {
                self.complete(env, id);
                self.flush(env, id.connection);
            }

            match self.scheduler.poll(&mut env.cx, &mut self.connections, &self.memory, &self.forwarded) {
                Some(Task::Dispatch(id)) => self.dispatch_next(env, id),
                Some(Task::Resume(source)) => self.resume(env, source),
                None if write.is_some() => {}
                None => break,
            }
        }
        if self.scheduler.awaits_worker() {
            self.scheduler.start_job(env.cx.actions);
        }
        self.metadata_writes.poll_barrier(env.cx.metadata);
    }

    /// Advances the operations that wait for a coordinator, for read memory or for their turn to read.
    pub(crate) fn poll_delayed(&mut self, env: &mut Env<'_>) {
        while let Some(id) = self.woken.pop_front_if(|_| self.woken_served < limits::WOKEN_FETCHES_PER_ITERATION) {
            self.woken_served += 1;
            self.try_read(env, id);
        }
        self.deliver_service_triggers(env);
        self.retry_reads(env);
        self.scheduler.check_memory(&env.cx, &self.memory);
    }

    /// Resets the per-iteration budget of woken long polls.
    pub(crate) fn reset_fan_out_budget(&mut self) {
        self.woken_served = 0;
    }

    /// Returns the monotonic time by which the next iteration must run.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let can_start_write = || !self.purgatory.awaits_proposals() && !self.metadata_writes.is_empty();
        if self.scheduler.has_ready() || !self.woken.is_empty() || can_start_write() {
            return Some(Instant::ZERO);
        }

        let deadlines = [
            self.purgatory.next_deadline(),
            self.connections.next_deadline(),
            self.authenticator.next_deadline(),
            self.drains.metadata_at,
            self.isolation.as_ref().map(|isolation| isolation.check_at),
        ];
        Instant::earliest(deadlines)
    }

    /// Whether no request is in flight.
    pub(crate) fn is_idle(&self) -> bool {
        self.purgatory.is_empty() && !self.scheduler.has_suspended()
    }

    /// Returns the read memory that unsent responses hold, in bytes.
    pub(crate) fn unsent_bytes(&self) -> usize {
        self.memory.counted_unsent_bytes()
    }

    pub(crate) fn stats(&self) -> ServerStats {
        ServerStats {
            connections: self.connections.len() as u64,
            requests_waiting: self.purgatory.len() as u64,
            blocked_produce_requests: self.scheduler.blocked_producers() as u64,
            fetches_waiting_for_memory: self.memory.waiting.len() as u64,
            send_blocked_connections: self.scheduler.blocked_on_memory() as u64,
            read_bytes: self.memory.used_bytes as u64,
            forwarded_bytes: self.forwarded.bytes() as u64,
            splicing_connections: self.memory.splicing as u64,
        }
    }

    /// Dispatches the next request in a connection's input queue, if the scheduler admits it.
    fn dispatch_next(&mut self, env: &mut Env<'_>, id: ConnectionId) {
        let connections = self.connections.len();
        let Some(connection) = self.connections.get(id) else { return };
        if !self.scheduler.admit(&mut env.cx, id, connection, &self.memory, &self.forwarded) {
            update_input(&mut env.cx, id, connection);
            return self.charge_input_queue(env, id, 1);
        }
        let limit = self.delayed_memory.limit;
        if self.purgatory.bytes() > limit && connection.held_bytes() > limit / connections {
            // Retried when one of its requests completes.
            return update_input(&mut env.cx, id, connection);
        }
        if self.drains.is_active() && self.drains.hold(&env.cx, id, connection) {
            return update_input(&mut env.cx, id, connection);
        }

        let frame = connection.take_frame().expect("an admitted connection has a frame");
        env.cx.clients.get(connection.client_key).record_request(env.cx.now.monotonic, frame.len());
        let number = connection.begin();
        let session = connection.session().clone();
        let metadata_offset = env.cx.metadata.image().offset().0;
        let request = Request { id: RequestId { connection: id, number }, session, frame, part: None, metadata_offset };
        if connection.is_restricted() {
            if connection.must_authenticate(&request.frame, env.cx.now.monotonic) {
                // Until the authentication succeeds, all further frames go to the authenticator too.
                connection.authenticated_until = Instant::ZERO;
                let progress = self.authenticator.handle_request(env, &request);
                return self.apply_authentication(env, id, progress);
            }
            if connection.is_on_controller_listener()
                && let Err(reason) = controller_listener::check(env.cx.config, &request.session, &request.frame)
            {
                return self.reject(env, id, reason);
            }
        }

        let has_queued_input = connection.has_queued_input();
        self.dispatch(env, &request);
        self.flush(env, id);
        if has_queued_input {
            self.charge_input_queue(env, id, usize::MAX);
        }
        self.limit_delayed(env);
    }

    /// Charges the last `frames` of a connection's input queue to the request that they wait for.
    fn charge_input_queue(&mut self, env: &mut Env<'_>, id: ConnectionId, frames: usize) {
        let Some(connection) = self.connections.get_open(id) else { return };
        let Some(number) = connection.oldest() else { return };
        let request = RequestId { connection: id, number };
        if self.purgatory.get_mut(request).is_some() {
            let bytes = connection.unpool_input_queue(frames);
            self.purgatory.add_weight(request, bytes);
            self.delayed_memory.added_bytes += bytes;
            self.limit_delayed(env);
        }
    }

    /// Enforces the limit of [`delayed_memory`].
    #[inline]
    fn limit_delayed(&mut self, env: &mut Env<'_>) {
        if self.delayed_memory.poll_ranking(self.purgatory.bytes()) {
            self.shed_delayed(env);
        }
    }

    #[cold]
    fn shed_delayed(&mut self, env: &mut Env<'_>) {
        let limit = self.delayed_memory.limit;
        for connection in delayed_memory::excess(&self.purgatory, &mut self.connections, limit) {
            let Some(number) = self.connections.get_open(connection).and_then(|it| it.oldest()) else { continue };
            let id = RequestId { connection, number };
            if matches!(self.purgatory.get_mut(id), Some(Delayed::Fetch(_) | Delayed::ShareFetch(_))) {
                self.trigger(env, id, Trigger::Interrupted(Interrupted));
            }
        }

        for connection in delayed_memory::excess(&self.purgatory, &mut self.connections, 2 * limit) {
            self.reject(env, connection, "waiting requests use too much memory, and its own are among the largest");
        }
    }

    /// Applies a step of an authentication. Unless it closes the connection, its request is the only one in flight.
    fn apply_authentication(&mut self, env: &mut Env<'_>, id: ConnectionId, progress: Progress) {
        let Some(connection) = self.connections.get_open(id) else { return };
        let response = match progress {
            Progress::Wait => None,
            Progress::Respond(pieces) => Some(pieces),
            Progress::Authenticated(pieces, session, until) => {
                env.cx.clients.get(connection.client_key).set_principal(&session.principal);
                connection.log_in(session, until);
                Some(pieces)
            }
            Progress::Close(pieces, reason) => {
                if !pieces.is_empty() {
                    env.cx.actions.push(Action::Reply { connection: id, pieces });
                }
                return self.reject(env, id, reason);
            }
        };

        if let Some(pieces) = response {
            connection.complete(connection.oldest().expect("the request is in flight"), pieces);
        }
        self.flush(env, id);
    }

    /// Invokes the handler of a request for the first time.
    fn dispatch(&mut self, env: &mut Env<'_>, request: &Request) {
        // Every metadata write is queued first, because it must wait for a barrier.
        let permit = WritePermit::Deferred;
        self.invoke(env, request, Attempt { permit, since: env.cx.now.monotonic, has_waited: false, altered: None });
        self.deliver_service_triggers(env);
    }

    /// Decodes the header, applies the policy of the handler table, and runs the handler.
    fn invoke(&mut self, env: &mut Env<'_>, request: &Request, attempt: Attempt) {
        let result = RequestContext::new(&env.cx, request, attempt.clone()).and_then(|mut request_cx| {
            #[cfg(test)]
            self.seen_sessions.push(request_cx.session().clone());
            let api = ApiSpec::of(request_cx.to.api);
            self.record_usage(&mut env.cx, api, &mut request_cx);
            // Produce takes turns instead. A short frame cannot have too many entries.
            if !api.appends_records && request.frame.len() > SPARE_ENTRIES {
                request_cx.limit_size(&env.cx, api.contents)?;
            }
            if let Some(denied) = api.check_access(&env.cx, &request_cx) {
                return denied;
            }
            if api.routing == Routing::MetadataShard && !env.cx.topology.is_metadata_shard() {
                return Ok(HandlerResult::Forward(METADATA_SHARD));
            }

            let result = api.invoke(env.services, &mut env.cx, &request_cx);
            if api.has_large_response
                && let Ok(HandlerResult::Respond(response)) = &result
            {
                self.scheduler.charge_large_response(response.pieces.iter().map(Piece::memory).sum());
            }
            result
        });

        // Kafka accepts invalid UTF-8 in strings, so such a request is repaired and tried again.
        if let Err(error) = &result
            && let Some(repaired) = request.repaired(error)
        {
            return self.invoke(env, &repaired, attempt);
        }
        self.apply_result(env, request.id, Some(request), result.unwrap_or_else(HandlerResult::Close));
    }

    /// Resolves the request's quota entity and charges the request to it.
    fn record_usage(&mut self, cx: &mut Context<'_>, api: &ApiSpec, request_cx: &mut RequestContext<'_>) {
        let now = cx.now.monotonic;
        // The origin shard charges everything except the processing time spent here.
        let is_time_only = request_cx.is_subrequest && api.routing != Routing::MetadataShard;
        if is_time_only && !cx.quotas.measures_time() {
            return;
        }

        let client = cx.quotas.client(&request_cx.session().principal, request_cx.client_id, now.as_millis());
        cx.quotas.dispatched(client);
        if is_time_only {
            return;
        }

        request_cx.to.client = client;
        if let Some(connection) = self.connections.get(request_cx.request.id.connection) {
            request_cx.client_key = Some(connection.client_key);
            cx.clients.get(connection.client_key).set_client_id(request_cx.client_id);
            connection.client = client;
            connection.affinity.record_request(request_cx.to.api);
            if api.appends_records {
                // By the time of the response, all pipelined requests would have been admitted.
                let excess_ms = cx.quotas.record_produce(client, request_cx.request.frame.len(), now);
                if excess_ms > 0 {
                    self.connections.throttle(request_cx.request.id.connection, now, excess_ms);
                }
            }
        }
    }

    /// Continues a Produce request that waited for log capacity.
    fn resume(&mut self, env: &mut Env<'_>, source: Source) {
        let (request, produce) = self.scheduler.take_suspended(source, &mut self.connections);
        let Some(produce) = produce else { return self.dispatch(env, &request) };
        let result = RequestContext::new(&env.cx, &request, Attempt::default()).and_then(|mut request_cx| {
            request_cx.client_key = self.connections.get_open(request.id.connection).map(|it| it.client_key);
            #[cfg(test)]
            self.seen_sessions.push(request_cx.session().clone());
            produce.resume(&mut env.cx, &request_cx)
        });
        self.apply_result(env, request.id, Some(&request), result.unwrap_or_else(HandlerResult::Close));
        self.flush(env, request.id.connection);
    }

    /// Applies the result of a handler or, if `request` is `None`, of a delayed operation. Responses to local connections
    /// are queued until [`Self::flush`].
    fn apply_result(&mut self, env: &mut Env<'_>, id: RequestId, request: Option<&Request>, result: HandlerResult) {
        // Without a connection, this is either a sub-request or a request whose connection has closed.
        let connection = self.connections.get_open(id.connection);
        if connection.is_none() && env.cx.topology.owns_connection(id.connection) {
            return;
        }

        let original = || request.expect("only handlers forward or suspend a request");
        let now = env.cx.now.monotonic;
        match result {
            HandlerResult::Respond(mut response) => {
                let Some(connection) = connection else {
                    return env.send_response(id, ShardResponse::Complete(SubResponse::Forwarded(response)));
                };

                response.throttle(env.cx.quotas.throttle_ms(connection.client, Kind::Request, now));
                if response.has_records {
                    connection.last_progress = now;
                } else if self.memory.is_overrun(&env.cx)
                    && response.pieces.iter().map(Piece::memory).sum::<usize>() > limits::SMALL_RESPONSE_BYTES
                {
                    return self.reject(env, id.connection, "unread responses leave no memory for a large one");
                }

                let throttle_ms = response.throttle_ms();
                response.record(now, &mut env.services.requests, env.cx.clients.get(connection.client_key));
                connection.complete(id.number, response.pieces);
                self.enforce_quota(&mut env.cx, id.connection, throttle_ms);
            }
            HandlerResult::NoResponse => {
                let connection = connection.expect("sub-requests always respond");
                let throttle_ms = env.cx.quotas.throttle_ms(connection.client, Kind::Produce, now);
                env.services.requests.record_response(ApiKey::Produce, &ErrorCounts::default(), throttle_ms);
                connection.complete(id.number, Pieces::new());
                self.enforce_quota(&mut env.cx, id.connection, throttle_ms);
            }
            HandlerResult::SubResponse(results) => {
                assert!(connection.is_none(), "sub-response to a local request");
                env.send_response(id, ShardResponse::Complete(results));
            }
            HandlerResult::Close(error) => match connection {
                Some(_) => self.reject(env, id.connection, &error),
                None => env.send_response(id, ShardResponse::Failed(error)),
            },
            HandlerResult::Forward(shard) => {
                connection.expect("requests are forwarded only once").set_weight(id.number, original().frame.len());
                self.forwarded.forward(env, shard, original().clone());

                // During a rebalance the frame is gone, and the group is charged for its contents.
                let frame = &original().frame;
                let weight =
                    if ApiSpec::of_frame(frame).is_some_and(|api| api.awaits_rebalance) { 0 } else { frame.len() };
                self.delayed_memory.added_bytes += weight;
                self.purgatory.insert(id, Forwarded::default().into(), weight, None);
            }
            HandlerResult::Delay(mut operation, registrations) => {
                let mut weight = 0;
                if let Some(connection) = connection {
                    weight = size_of::<Delayed>() + registrations.weight;
                    connection.set_weight(id.number, weight);
                    self.delayed_memory.added_bytes += weight;

                    // A producer that keeps writing to one other shard is cheaper to serve there.
                    if let Delayed::Produce(produce) = &operation
                        && let Some(owner) = produce.remote_owner()
                        && connection.affinity.record_forwarded(owner, env.cx.config.network.move_requests)
                    {
                        self.moves.propose(env, id.connection, registrations.shards[0], self.connections.len());
                    }

                    for shard in &registrations.shards {
                        let part = if let Delayed::Produce(produce) = &mut operation {
                            produce.take_part(*shard)
                        } else {
                            None
                        };
                        self.forwarded.forward(env, *shard, Request { part, ..original().clone() });
                    }
                } else if matches!(operation, Delayed::Produce(_))
                    && (!registrations.partitions.is_empty()
                        || request.is_some_and(|it| scatter_gather::is_large(&env.cx, it)))
                {
                    // The wait for a follower, or of large requests for a sync, must not use up the origin's credit.
                    env.send_response(id, ShardResponse::Appended);
                }

                match (&operation, registrations.deadline) {
                    (Delayed::Produce(_), Some(deadline)) => {
                        self.purgatory.insert_short_lived(id, operation, weight, deadline)
                    }
                    (_, deadline) => self.purgatory.insert(id, operation, weight, deadline),
                }
                self.register(id, registrations);
            }
            HandlerResult::QueuedForMetadata(write, deadline) => {
                self.metadata_writes.push_unsynced(id);
                let delayed = Wait::new(write.request.frame.len()).deadline(deadline).delay(write);
                self.apply_result(env, id, request, delayed);
            }
            HandlerResult::Retry(request, attempt) => {
                self.metadata_writes.remove(id);
                self.invoke(env, &request, attempt);
            }
            HandlerResult::Verifying(produce) => {
                self.scheduler.await_verification(connection, original().clone(), produce)
            }
            HandlerResult::AwaitingPartitioner(produce) => {
                self.scheduler.await_partitioner(connection, original().clone(), produce)
            }
            HandlerResult::AwaitingWorker(produce) => {
                self.scheduler.await_worker(now, connection, original().clone(), produce)
            }
            HandlerResult::Backpressured(produce) => {
                let has_had_turn = env.cx.partitions.recompression_budget() == 0 && produce.work.is_none();
                self.scheduler.suspend(connection, original().clone(), produce);
                if has_had_turn {
                    self.scheduler.move_to_back(id.connection);
                }
            }
        }
    }

    /// Applies the throttle time of a response to its connection.
    #[inline]
    fn enforce_quota(&mut self, cx: &mut Context<'_>, id: ConnectionId, throttle_ms: u32) {
        if throttle_ms > 0 {
            cx.clients.of(id).record_throttle(cx.now.monotonic, throttle_ms);
            self.connections.throttle(id, cx.now.monotonic, throttle_ms);
        }
    }

    /// Subscribes a delayed operation to the events that it waits for, other than its deadline.
    fn register(&mut self, id: RequestId, registrations: Registrations) {
        if let Some(ack) = registrations.ack {
            self.purgatory.wait_for_ack(id, ack);
        }

        for (partition, index) in registrations.partitions {
            self.purgatory.watch(id, partition, index);
        }

        for (read, index) in registrations.lookups {
            self.purgatory.wait_for_read(read, ReadWaiter { id, index, bytes: 0 });
        }

        for proposal in registrations.proposals {
            self.purgatory.wait_for_proposal(id, proposal);
        }
    }

    /// Delivers an event to a delayed operation, unless that has already completed or been cancelled.
    pub(crate) fn trigger(&mut self, env: &mut Env<'_>, id: RequestId, trigger: Trigger) {
        let Some(operation) = self.purgatory.get_mut(id) else { return };
        let is_fan_out = matches!(trigger, Trigger::PartitionChanged(_) | Trigger::PartitionActivated(_));

        // The event may change the amount of records that the operation holds.
        self.memory.used_bytes -= operation.held_bytes();
        let status = operation.try_complete(env, trigger);
        self.memory.used_bytes += operation.held_bytes();

        match status {
            Status::Pending => return,
            Status::Poll(None) => {}
            Status::Poll(Some(deadline)) => self.purgatory.set_deadline(id, deadline),
            Status::ReadyToRead => self.purgatory.unwatch(id),
            Status::Complete => {
                self.complete(env, id);
                return self.flush(env, id.connection);
            }
        }

        if is_fan_out {
            // One append may wake any number of consumers. Producers get their responses first.
            self.woken.push_back(id);
        } else {
            self.try_read(env, id);
        }
    }

    /// Delivers the results that the coordinators and share partitions have queued.
    fn deliver_service_triggers(&mut self, env: &mut Env<'_>) {
        while let Some((id, trigger)) = env.services.poll_trigger(&mut env.cx) {
            self.trigger(env, id, trigger);
        }
    }

    /// Removes an operation from the purgatory and applies its result.
    fn complete(&mut self, env: &mut Env<'_>, id: RequestId) {
        let operation = self.purgatory.take(id).expect("operation is in the purgatory");
        self.memory.used_bytes -= operation.held_bytes();
        let result = operation.on_complete(env.services, &mut env.cx);
        self.apply_result(env, id, None, result);
    }

    /// Lets an operation read if it is a sub-request or the oldest request of its connection.
    fn try_read(&mut self, env: &mut Env<'_>, id: RequestId) {
        if env.cx.topology.owns_connection(id.connection) {
            self.flush(env, id.connection);
        } else {
            let budget = self.memory.budget(&env.cx, None, self.scheduler.blocked_on_memory());
            self.poll_read(env, id, budget);
        }
    }

    /// Calls [`DelayedOperation::poll_read`]. Returns whether the operation completed.
    fn poll_read(&mut self, env: &mut Env<'_>, id: RequestId, budget: ReadBudget) -> bool {
        let Some(operation) = self.purgatory.get_mut(id) else { return false };
        match operation.poll_read(env, budget) {
            ReadStatus::Idle => {}
            ReadStatus::NeedsMemory if self.memory.waiting.contains(&id) => {}
            ReadStatus::NeedsMemory => self.memory.waiting.push_back(id),
            ReadStatus::Started { reads, deadline } => {
                if let Some(deadline) = deadline {
                    self.purgatory.set_deadline(id, deadline);
                }
                for (read, index, bytes) in reads {
                    self.memory.used_bytes += bytes;
                    self.purgatory.wait_for_read(read, ReadWaiter { id, index, bytes });
                }
            }
            ReadStatus::Complete => {
                self.complete(env, id);
                return true;
            }
        }
        false
    }

    /// Retries operations that wait for read memory. Those denied again move to the back of the queue.
    fn retry_reads(&mut self, env: &mut Env<'_>) {
        let mut denied = 0;
        for _ in 0..self.memory.waiting.len() {
            let Some(id) = self.memory.waiting.pop_front() else { break };
            let others = self.memory.waiting.len();
            self.try_read(env, id);
            denied += usize::from(self.memory.waiting.len() > others);
            if denied >= limits::BLOCKED_READ_RETRIES_MAX {
                break;
            }
        }
    }

    /// Sends a connection's completed responses in order, lets its oldest request read, and updates flow control.
    fn flush(&mut self, env: &mut Env<'_>, id: ConnectionId) {
        loop {
            let Some(connection) = self.connections.get_open(id) else { return };
            while let Some(pieces) = connection.pop_response() {
                env.services.requests.record(connection.last_completed(), env.cx.now.monotonic);
                connection.touch(env.cx.now.monotonic);
                if !pieces.is_empty() {
                    self.memory.charge_unsent(id, connection, &pieces);
                    env.cx.actions.push(Action::Reply { connection: id, pieces });
                }
            }

            // If the oldest request completes by reading, more responses may be ready.
            let Some(number) = connection.oldest() else { break };
            let budget = self.memory.budget(&env.cx, Some(connection), self.scheduler.blocked_on_memory());
            if !self.poll_read(env, RequestId { connection: id, number }, budget) {
                break;
            }
        }

        let connection = self.connections.get(id).expect("checked in the loop");
        if self.is_stopping && connection.is_idle() {
            return self.close(env, id);
        }

        self.scheduler.wake(id, connection);
        update_input(&mut env.cx, id, connection);
        if connection.destination.is_some() {
            self.moves.poll(env, id, connection, &self.authenticator, &self.forwarded);
        }
    }

    /// Closes a connection after a bad request. Warnings are rate-limited, because clients reconnect and retry.
    fn reject(&mut self, env: &mut Env<'_>, id: ConnectionId, error: impl Display) {
        let now = env.cx.now.monotonic;
        if now >= self.rejections.interval_end {
            self.rejections = RejectionCount { interval_end: now + limits::CLOSE_WARNING_INTERVAL, count: 0 };
        }

        self.rejections.count += 1;

        match self.rejections.count.cmp(&limits::CLOSE_WARNINGS_MAX) {
            Ordering::Less => self.log_and_close(env, id, LogLevel::Warn, error),
            Ordering::Equal => {
                let reason = format_args!("{error}; further bad requests are logged at level debug for some seconds");
                self.log_and_close(env, id, LogLevel::Warn, reason);
            }
            Ordering::Greater => self.log_and_close(env, id, LogLevel::Debug, error),
        }
    }

    fn log_and_close(&mut self, env: &mut Env<'_>, id: ConnectionId, level: LogLevel, reason: impl Display) {
        let Some(connection) = self.connections.get_open(id) else { return };
        env.cx.log(level, format!("closing the connection from {}: {reason}", connection.session().address));
        self.close(env, id);
    }

    /// Closes a connection and cancels its requests. Responses already passed to the reactor are still sent.
    fn close(&mut self, env: &mut Env<'_>, id: ConnectionId) {
        let Some(connection) = self.connections.get_open(id) else { return };
        let in_flight = connection.in_flight();
        connection.start_closing();
        env.cx.actions.push(Action::Close(id));
        self.cancel_requests(env, id, in_flight);
    }

    fn cancel_requests(&mut self, env: &mut Env<'_>, connection: ConnectionId, numbers: Range<u64>) {
        self.moves.end(connection);
        self.authenticator.remove(connection);
        self.scheduler.cancel(connection);
        for id in numbers.map(|number| RequestId { connection, number }) {
            if let Some(operation) = self.purgatory.take(id) {
                self.cancel(env, id, operation);
            }
        }
    }

    fn cancel(&mut self, env: &mut Env<'_>, id: RequestId, operation: Delayed) {
        self.metadata_writes.remove(id);
        self.memory.waiting.retain(|waiting| *waiting != id);
        self.memory.used_bytes -= operation.held_bytes();
        operation.on_cancel(env);
    }

    /// Returns the numbers of connections, delayed operations and queue entries, and the read memory in use.
    #[cfg(test)]
    pub(crate) fn size(&self) -> (usize, usize, usize, usize) {
        let queued =
            self.scheduler.len() + self.memory.waiting.len() + self.forwarded.len() + self.metadata_writes.len();
        (self.connections.len(), self.purgatory.len(), queued, self.memory.used_bytes)
    }
}

/// Pauses or resumes reading from the socket if the connection's flow-control state has changed.
fn update_input(cx: &mut Context<'_>, id: ConnectionId, connection: &mut Connection) {
    if let Some(pause) = connection.poll_pause() {
        cx.actions.push(if pause { Action::PauseInput(id) } else { Action::ResumeInput(id) });
    }
}

#[cfg(test)]
pub(crate) mod testing;

#[cfg(test)]
mod tests;
