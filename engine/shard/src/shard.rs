//! The state machine of one shard: routes events to the server, coordinator, log store and replicas.
//!
//! Invariants:
//! - A metadata change is applied on every shard before its proposer gets a response.
//! - Journal commits start at the end of an iteration, so that one commit covers all of its appends.

pub(crate) mod apply_metadata;
mod balance;
mod calls;
mod health;
mod shard_sync;
mod shutdown;
mod stats;
mod tiering;

use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;

use apply_metadata::ip_rates;
use balance::Balance;
use bytes::Bytes;
use corelog_base::config::{BrokerConfig, ConnectionBounds, Loggers, TlsSettings};
use corelog_base::io::{Action, CommitPhase, IoError, LogLevel, OpId, OpOwner, TlsUpdate};
use corelog_base::types::{Instant, Micros, Now, Session, ShardId, ShardTopology};
use corelog_control::message::ControlMessage;
use corelog_control::metadata::Metadata;
pub use corelog_coordinator::group::stats::{CommittedOffset, GroupStats};
use corelog_coordinator::interface::{Coordinator, Stage};
use corelog_metadata::controller::Rejection;
use corelog_metadata::ids::BrokerId;
use corelog_metadata::quorum::{ProposalId, ProposeError};
use corelog_metadata::{ApplyError, ConfigResource, MetadataDelta, MetadataRecord};
use corelog_partition::Partitions;
use corelog_partition::context::ReplicaContext;
use corelog_partition::replica_manager::Replicas;
use corelog_partition::rpc::PartitionRpc;
use corelog_partition::transaction_writes::TransactionWrites;
pub use corelog_storage::recovery::{StartError, StartErrorKind};
use corelog_storage::superblock::Superblock;
use corelog_storage::{LogStore, ReadOwner, Volume};
use corelog_wire::frame::FrameBuffer;
use shard_sync::ShardSync;
use shutdown::Shutdown;

use crate::clients::Clients;
use crate::context::Context;
use crate::epoch_bumps::{RefusedProducer, RefusedProducers};
pub use crate::handlers::messages::Message;
use crate::handlers::messages::ShardMessage;
use crate::handlers::{Env, Services};
use crate::quota::Quotas;
use crate::security::{AuditLog, Authorizer};
use crate::server::KafkaServer;

/// The input of a [`Shard`].
pub type Event = corelog_base::io::Event<Message>;

/// Maximum passes over the components per iteration. Remaining work is left for the next iteration.
const ROUNDS_MAX: usize = 8;

/// One shard of a broker.
///
/// In each iteration, the reactor calls [`Self::handle`] for every event and then [`Self::poll`], executes the actions,
/// and waits for more events or for [`Self::next_deadline`].
pub struct Shard {
    topology: ShardTopology,
    config: BrokerConfig,
    node: BrokerId,
    /// Handlers and coordinators reach `logs` and `replicas` only through [`Partitions`].
    logs: LogStore,
    replicas: Replicas,
    calls: PartitionRpc,
    transaction_writes: TransactionWrites,
    refused_producers: RefusedProducers,
    metadata: Metadata,
    server: KafkaServer,
    services: Services,
    sync: ShardSync,
    balance: Balance,
    quotas: Quotas,
    clients: Clients,
    authorizer: Option<Authorizer>,
    audit: AuditLog,
    loggers: Arc<Loggers>,
    /// Reusable buffer for encoding responses.
    response_memory: FrameBuffer,
    shutdown: Shutdown,
    /// Whether the last [`Self::poll`] left work for the next iteration.
    has_more: bool,
    /// Whether the connection limits must be sent to the reactor.
    connection_limits_changed: bool,
    /// The time of the last [`Self::prepare_metrics`].
    scraped_at: Now,
}

impl Shard {
    /// Assembles a shard from its recovered components.
    pub(crate) fn new(
        topology: ShardTopology,
        config: BrokerConfig,
        mut logs: LogStore,
        metadata: Metadata,
        mut services: Services,
        superblock: Option<Superblock>,
        seed: u64,
    ) -> Self {
        assert_eq!(superblock.is_some(), topology.is_metadata_shard(), "only the metadata shard owns the superblock");

        let node = BrokerId(config.node_id);
        let server = KafkaServer::new(&config, topology.shard_count);
        let sync = ShardSync::new(topology);
        let quotas = Quotas::new(metadata.image(), &config, topology.shard_count);
        for (resource, configs) in metadata.image().resource_configs() {
            if let ConfigResource::ClientMetrics(name) = resource {
                services.telemetry.set(name, configs);
            }
        }

        // No replica has a follower or a read in flight yet, so this needs no time and causes no action.
        let now = Now { monotonic: Instant::ZERO, wall_ms: 0 };
        let actions = &mut Vec::new();
        let mut replicas =
            Replicas::new(&mut ReplicaContext::new(now, topology, &mut logs, &metadata, &config, actions));
        replicas.tiering().start(seed, metadata.image());
        for replica in Partitions::new(&mut logs, &mut replicas).iter() {
            services.schedules.handle_replica_change(replica);
        }

        Self {
            authorizer: Authorizer::new(&config.authorizer),
            audit: AuditLog::default(),
            loggers: Arc::default(),
            topology,
            config,
            node,
            logs,
            replicas,
            calls: PartitionRpc::default(),
            transaction_writes: TransactionWrites::default(),
            refused_producers: RefusedProducers::default(),
            metadata,
            server,
            services,
            sync,
            balance: Balance::default(),
            quotas,
            clients: Clients::default(),
            response_memory: FrameBuffer::default(),
            shutdown: Shutdown::new(superblock),
            has_more: false,
            connection_limits_changed: true,
            scraped_at: now,
        }
    }

    /// Returns the shard's position in its node.
    pub fn topology(&self) -> ShardTopology {
        self.topology
    }

    /// The logs, for tests and tools.
    pub fn logs(&self) -> &LogStore {
        &self.logs
    }

    /// The high watermark of one of the [`Self::logs`], for tests and tools.
    pub fn high_watermark(log: &corelog_storage::log::partition_log::PartitionLog) -> corelog_base::types::Offset {
        corelog_partition::high_watermark(log)
    }

    /// The metadata, for tests and tools.
    pub fn metadata(&self) -> &Metadata {
        &self.metadata
    }

    /// Iterates over the statistics of the groups that this shard coordinates.
    pub fn groups(&self) -> impl Iterator<Item = GroupStats<'_>> {
        self.services.coordinator.stats()
    }

    /// Proposes metadata records directly, for tests and tools. The next [`Self::poll`] sends them to the control plane.
    ///
    /// # Errors
    /// If the records cannot be encoded, or too many proposals are in flight.
    pub fn propose(&mut self, records: &[MetadataRecord]) -> Result<ProposalId, ProposeError> {
        self.metadata.propose(records)
    }

    #[cfg(test)]
    pub(crate) fn parts(&mut self) -> (&mut KafkaServer, &mut LogStore, &mut Metadata, &mut BrokerConfig) {
        (&mut self.server, &mut self.logs, &mut self.metadata, &mut self.config)
    }

    #[cfg(test)]
    pub(crate) fn services(&mut self) -> &mut Services {
        &mut self.services
    }

    /// Sets the log levels of the process, which clients describe and change through this shard (KIP-412).
    pub fn set_loggers(&mut self, loggers: Arc<Loggers>) {
        self.loggers = loggers;
    }

    /// Returns the effective settings of the node's TLS listeners.
    pub fn tls_listeners(&self) -> Vec<TlsSettings> {
        TlsSettings::all(&self.config)
    }

    /// Processes one event and appends the resulting actions. Does bounded work and never blocks.
    pub fn handle(&mut self, now: Now, event: Event, actions: &mut Vec<Action>) {
        let (server, _, mut env) = self.split(now, actions);
        match event {
            Event::Frame { connection, frame } => server.handle_frame(&mut env, connection, frame),
            Event::Drained { connection } => server.handle_drained(&mut env, connection),
            Event::TlsChecked { check, result } => server.handle_tls_checked(&mut env, check.0, result),
            Event::ConnectionOpened { connection, client_addr, listener, principal } => {
                let session = Session { principal, ..Session::anonymous(client_addr, listener) };
                server.handle_connection_opened(&mut env, connection, session);
            }
            Event::Verified { connection, result } => {
                server.handle_verified_login(&mut env, connection, result.map(|it| *it))
            }
            Event::ConnectionMoved { connection, state } => {
                let ShardMessage::Moved(state) = state.0 else { panic!("not the payload of a move: {state:?}") };
                server.handle_connection_moved(&mut env, connection, *state);
            }
            Event::ConnectionClosed { connection } => {
                server.handle_connection_closed(&mut env, connection);
                env.remove_client(connection);
                env.services.close_share_sessions(&mut env.cx, connection);
            }

            // The shard keeps serving until the control plane has moved its leaderships.
            Event::Stop => {}
            Event::Completed { op, result } => self.handle_completion(now, op, result, actions),
            Event::Stored { id, result } => self.replicas.tiering().handle_stored(id, *result),
            Event::Message { from, message } => self.handle_message(now, from, message, actions),
            Event::LogDirTest(_) => {}
            Event::LogDirSpace(space) => {
                let volume = |(free_bytes, total_bytes)| Volume { total_bytes, free_bytes };
                self.logs.log_dirs.volumes = space.into_iter().map(volume).collect();
            }
            Event::FreeSpace { bytes, total_bytes } => {
                self.handle_free_space(now, Volume { total_bytes, free_bytes: bytes }, actions);
                // This event is periodic, so an idle shard needs no further timer.
                self.report_load(now, actions);
            }

            // Calls and replication share the peer listener. Each has its own outbound connections and kind of frame.
            Event::PeerConnected { connection, attempt: Some(attempt), .. } if PartitionRpc::owns_attempt(attempt) => {
                env.cx.calls.handle_connect(attempt, Some(connection), env.cx.actions);
            }
            Event::ConnectFailed { attempt, .. } if PartitionRpc::owns_attempt(attempt) => {
                env.cx.calls.handle_connect(attempt, None, env.cx.actions);
            }
            Event::PeerFrame { connection, frame } if PartitionRpc::owns_frame(&frame) => {
                let (replicas, _) = env.cx.replication();
                replicas.keep_alive(now.monotonic, connection);
                env.cx.calls.handle_frame(connection, &frame, env.cx.actions);
            }
            Event::PeerConnected { connection, attempt, peer } => {
                // An inbound connection may turn out to carry either.
                if attempt.is_none() {
                    env.cx.calls.handle_accepted(connection, peer.node);
                }
                let (replicas, mut cx) = env.cx.replication();
                replicas.handle_connected(&mut cx, connection, attempt, peer.node);
            }
            Event::ConnectFailed { attempt, error } => {
                let (replicas, mut cx) = env.cx.replication();
                replicas.handle_connect_failed(&mut cx, attempt, &error);
            }
            Event::PeerFrame { connection, frame } => {
                let (replicas, mut cx) = env.cx.replication();
                replicas.handle_frame(&mut cx, connection, &frame);
            }
            Event::PeerClosed { connection } => {
                env.cx.calls.handle_closed(connection, env.cx.actions);
                let (replicas, mut cx) = env.cx.replication();
                replicas.handle_closed(&mut cx, connection);
            }
            Event::Tick => {}
        }
    }

    /// Takes this shard's part of the free space, and sizes the journal for it.
    fn handle_free_space(&mut self, now: Now, volume: Volume, actions: &mut Vec<Action>) {
        let per_shard = volume.free_bytes / u64::from(self.topology.shard_count);
        self.logs.set_free_bytes(volume, per_shard, actions);

        let coordinated = self.services.transactions.reserve_weight() + self.replicas.reserve_weight();
        self.logs.reserve_for_transactions(coordinated);
        self.logs.shrink_journal(now.monotonic, self.config.journal.shrink_delay, actions);
    }

    /// Removes the next outgoing message. Call this once for each [`Action::Send`] and [`Action::Move`], in order.
    ///
    /// # Panics
    /// If there is no such action.
    pub fn take_message(&mut self) -> Message {
        Message(self.services.outbox.pop().expect("one message per Action::Send"))
    }

    /// Ends an iteration. Call this after each batch of events and when the deadline has passed.
    pub fn poll(&mut self, now: Now, actions: &mut Vec<Action>) {
        // One component's output may be another's input, so repeat until none has any.
        self.has_more = true;
        for _ in 0..ROUNDS_MAX {
            self.logs.advance_watermarks(now, actions);
            if self.replicas.partitioner_changes.next_deadline().is_some_and(|at| at <= now.monotonic) {
                self.poll_partitioner_changes(now, actions);
            }
            self.poll_server(now, actions);
            if self.replicas.tiering_deadline().is_some_and(|at| at <= now.monotonic) {
                self.poll_tiering(now, actions);
            }
            self.logs.poll(now, actions);

            if !self.logs.has_events() && !self.calls.has_output() {
                self.has_more = false;
                break;
            }
        }

        if self.server.has_drains() {
            let (server, _, mut env) = self.split(now, actions);
            server.poll_drains(&mut env);
        }
        for (id, operation) in self.metadata.take_requests() {
            self.services.outbox.send(self.topology.control_id(), ControlMessage::Operation(id, operation), actions);
        }
        if let Some(used) = self.quotas.poll_report(now.monotonic) {
            for to in self.topology.others() {
                self.services.outbox.send(to, ShardMessage::QuotaUsage(used.clone()), actions);
            }
        }
        while let Some(producer) = self.refused_producers.poll() {
            self.report_mixed_use(producer, actions);
            for to in self.topology.others() {
                self.services.outbox.send(to, ShardMessage::ProducerRefused(producer), actions);
            }
        }
        self.audit.poll(now.monotonic, actions);
        while let Some(message) = self.quotas.poll_log_line() {
            actions.push(Action::Log { level: LogLevel::Info, message });
        }

        // Requests may be waiting for a budget that was used up.
        self.has_more |= self.logs.recompression.reset();
        self.logs.reset_lookup_budget();
        self.server.reset_fan_out_budget();

        if core::mem::take(&mut self.connection_limits_changed) && self.topology.is_metadata_shard() {
            self.send_listener_settings(actions);
        }
        if self.shutdown.has_begun() {
            let (server, shutdown, mut env) = self.split(now, actions);
            shutdown.poll(&mut env, server);
        }
    }

    /// Submits the changes of key partitioners, and has the Produce requests that wait for one checked again.
    #[cold]
    fn poll_partitioner_changes(&mut self, now: Now, actions: &mut Vec<Action>) {
        let records = self.replicas.partitioner_changes.poll(now.monotonic, self.metadata.image());
        self.send_submissions(&records, actions);
        self.server.resume_awaiting_partitioner();
    }

    #[cold]
    fn report_mixed_use(&mut self, producer: RefusedProducer, actions: &mut Vec<Action>) {
        producer.report_mixed_use(&mut Partitions::new(&mut self.logs, &mut self.replicas), actions);
    }

    /// Passes the connection limits and TLS settings, which are node-wide, to the reactor.
    fn send_listener_settings(&self, actions: &mut Vec<Action>) {
        let ip_rates = ip_rates(self.metadata.image());
        actions
            .push(Action::LimitConnections(ConnectionBounds { ip_rates, ..self.config.network.connections.clone() }));

        let listeners = TlsSettings::all(&self.config);
        if !listeners.is_empty() {
            actions.push(Action::LoadTls(TlsUpdate { listeners, check: None }.into()));
        }
    }

    /// Returns the progress of the group commit, by which the reactor schedules its iterations.
    #[inline]
    pub fn commit_phase(&self) -> CommitPhase {
        // A leader sends records to its followers while it syncs, so it must see them and their acknowledgements at once.
        if self.replicas.is_sending() { CommitPhase::Other } else { self.logs.commit_phase() }
    }

    /// Whether request quotas need the duration of each call to [`Self::handle`] and [`Self::poll`].
    pub fn measures_time(&self) -> bool {
        self.quotas.measures_time()
    }

    /// Charges the duration of the previous call to the clients whose requests it dispatched.
    pub fn record_elapsed(&mut self, now: Now, elapsed: Micros) {
        self.quotas.charge_request_time(elapsed, now.monotonic);
    }

    /// Returns the monotonic time by which [`Self::poll`] must be called.
    pub fn next_deadline(&self) -> Option<Instant> {
        if self.has_more {
            return Some(Instant::ZERO);
        }
        let parts = [
            self.server.next_deadline(),
            self.quotas.next_deadline(),
            self.audit.next_deadline(),
            self.logs.next_deadline(),
            self.calls.next_deadline(),
            self.replicas.next_deadline(&self.logs),
            self.replicas.tiering_deadline(),
            self.replicas.partitioner_changes.next_deadline(),
            self.metadata.next_deadline(),
            self.services.next_deadline(),
            self.services.lag_round.next_deadline(),
            self.services.time_lags.next_deadline(),
            self.shutdown.next_deadline(),
        ];
        Instant::earliest(parts)
    }

    /// Borrows the server and the shutdown state together with the rest of the shard.
    #[inline]
    fn split<'a>(
        &'a mut self,
        now: Now,
        actions: &'a mut Vec<Action>,
    ) -> (&'a mut KafkaServer, &'a mut Shutdown, Env<'a>) {
        let cx = Context {
            now,
            topology: self.topology,
            partitions: Partitions::new(&mut self.logs, &mut self.replicas),
            calls: &mut self.calls,
            transaction_writes: &mut self.transaction_writes,
            refused_producers: &mut self.refused_producers,
            metadata: &mut self.metadata,
            quotas: &mut self.quotas,
            clients: &mut self.clients,
            authorizer: self.authorizer.as_ref(),
            audit: &self.audit,
            loggers: &self.loggers,
            config: &self.config,
            response_memory: &mut self.response_memory,
            actions,
        };
        (&mut self.server, &mut self.shutdown, Env { services: &mut self.services, cx })
    }

    /// Opens a connection with an arbitrary session.
    #[cfg(test)]
    pub(crate) fn open_session(&mut self, now: Now, id: corelog_base::types::ConnectionId, session: Session) {
        let mut actions = Vec::new();
        let (server, _, mut env) = self.split(now, &mut actions);
        server.handle_connection_opened(&mut env, id, session);
    }

    /// Advances the server, the coordinators and replication.
    ///
    /// Writers get log capacity in this order: followers, markers, coordinators, producers.
    fn poll_server(&mut self, now: Now, actions: &mut Vec<Action>) {
        let (server, _, mut env) = self.split(now, actions);
        let is_replicating = env.cx.partitions.is_replicating();
        server.handle_timeouts(&mut env);
        if env.cx.partitions.has_events() {
            deliver_log_events(server, &mut env);
        }

        if is_replicating {
            let (replicas, mut cx) = env.cx.replication();
            replicas.poll_appends(&mut cx);
        }
        env.services.poll(&mut env.cx.for_coordinator(), Stage::BeforeCalls);
        calls::poll(server, &mut env);

        // Coordinator writes are small and whole groups wait for them, so they go ahead of blocked producers.
        env.services.poll(&mut env.cx.for_coordinator(), Stage::BeforeRequests);
        server.poll_requests(&mut env);

        // Run the work that those requests have caused, and complete the operations that waited for it.
        env.services.poll_producer_ids(&mut env.cx);
        env.services.poll(&mut env.cx.for_coordinator(), Stage::AfterRequests);
        env.services.poll_missing_topics(&mut env.cx);
        server.poll_delayed(&mut env);

        if is_replicating {
            poll_replication(server, &mut env);
        }
    }

    fn handle_message(&mut self, now: Now, from: ShardId, message: Message, actions: &mut Vec<Action>) {
        match message.0 {
            ShardMessage::Request { metadata_offset, request } => {
                self.sync.defer(from, metadata_offset, request);
                self.dispatch_deferred(now, from, actions);
            }
            ShardMessage::Response(id, response) => {
                let (server, _, mut env) = self.split(now, actions);
                server.handle_shard_response(&mut env, from, id, response);
            }
            ShardMessage::PartitionsChanged(partitions, change) => {
                let (server, _, mut env) = self.split(now, actions);
                server.handle_remote_changes(&mut env, &partitions, change);
            }
            ShardMessage::Control(message) => self.handle_control_message(now, message, actions),
            ShardMessage::Call(call) => self.calls.handle_shard_call(from, call),
            ShardMessage::Handover(message) => self.replicas.handle_handover(&mut self.logs, message),
            ShardMessage::Load(load) => self.handle_load(from, load, actions),
            ShardMessage::RequestProducerIds => self.services.producer_ids.requesters.push(from),
            ShardMessage::CreateTopics(topics) => {
                let (_, _, mut env) = self.split(now, actions);
                env.services.create_topics(&mut env.cx, topics);
            }
            ShardMessage::ProducerIds(ids) => {
                let (_, _, mut env) = self.split(now, actions);
                env.services.transactions.handle_producer_ids(&mut env.cx.for_coordinator(), ids);
            }
            ShardMessage::MoveRequest { connection, connections } => {
                let is_accepted = self.server.accepts_move(connections);
                self.services.outbox.send(from, ShardMessage::MoveDecision { connection, is_accepted }, actions);
            }
            ShardMessage::MoveDecision { connection, is_accepted } => {
                let (server, _, mut env) = self.split(now, actions);
                server.handle_move_decision(&mut env, connection, is_accepted.then_some(from));
            }
            ShardMessage::Moved(_) => unreachable!("delivered with its connection"),
            ShardMessage::ProducerRefused(producer) => self.report_mixed_use(producer, actions),
            ShardMessage::QuotaUsage(used) => self.quotas.handle_report(&used, now.monotonic),
            ShardMessage::RemoteUsage(used) => self.replicas.tiering().handle_usage(used),
            ShardMessage::Idle | ShardMessage::WriteBack => self.shutdown.handle_drained(),
        }
    }

    fn handle_control_message(&mut self, now: Now, message: ControlMessage, actions: &mut Vec<Action>) {
        match message {
            ControlMessage::Metadata(entry) => {
                let delta = self.metadata.apply_committed(&entry);
                self.services.producer_ids.handle_records(&entry.records);
                self.follow(now, delta, actions);
            }
            ControlMessage::MetadataImage(image) => {
                let delta = self.metadata.replace_image(&image);
                // The skipped entries may have restored a partition.
                self.services.producer_ids.discard_below(image.next_producer_id());
                self.follow(now, Ok(delta), actions);
            }
            ControlMessage::ProposalResult { id, result, status } => {
                self.metadata.handle_decided(id, status);
                self.handle_decision(now, id, &result, actions);
            }
            ControlMessage::Probe => {
                self.report_progress(now, actions);
                // Probes are periodic, so a failed prefetch needs no timer.
                self.prefetch_producer_ids(now, actions);
            }
            ControlMessage::MeasureUsage => self.report_usage(actions),
            ControlMessage::Isolated(is_isolated) => {
                self.replicas.set_isolated(is_isolated);
                self.server.set_isolated(now.monotonic, is_isolated);
            }
            ControlMessage::Drain(id, step) => {
                let (server, _, mut env) = self.split(now, actions);
                server.handle_drain_step(&mut env, id, step);
            }
            ControlMessage::Stop => {
                let (server, shutdown, mut env) = self.split(now, actions);
                shutdown.begin(&mut env, server);
            }
            ControlMessage::WrittenBack => self.shutdown.handle_written_back(),
            ControlMessage::MetadataClosed => self.shutdown.handle_metadata_closed(actions),
            ControlMessage::MetadataApplied(_)
            | ControlMessage::Submit(_)
            | ControlMessage::Operation(..)
            | ControlMessage::Progress(_)
            | ControlMessage::Usage(_) => {
                unreachable!("addressed to the control plane")
            }
        }
    }

    /// Applies a change from the control plane, which reports any error to the proposer.
    fn follow(&mut self, now: Now, delta: Result<MetadataDelta, ApplyError>, actions: &mut Vec<Action>) {
        self.apply_metadata(now, delta, actions);
        self.services.outbox.send(
            self.topology.control_id(),
            ControlMessage::MetadataApplied(self.metadata.image().offset().0),
            actions,
        );

        // Sub-requests may have been waiting for this change.
        for origin in self.topology.others() {
            self.dispatch_deferred(now, origin, actions);
        }
        self.prefetch_producer_ids(now, actions);
    }

    fn prefetch_producer_ids(&mut self, now: Now, actions: &mut Vec<Action>) {
        let (_, _, mut env) = self.split(now, actions);
        env.services.producer_ids.prefetch(&mut env.cx);
    }

    /// Dispatches the requests from `origin` whose metadata has been applied here.
    fn dispatch_deferred(&mut self, now: Now, origin: ShardId, actions: &mut Vec<Action>) {
        while let Some(request) = self.sync.poll_request(origin, self.metadata.image().offset().0) {
            let (server, shutdown, mut env) = self.split(now, actions);
            if shutdown.accepts_subrequests() {
                server.handle_shard_request(&mut env, request);
            }
        }
    }

    /// Delivers the result of a proposal to the components that wait for it.
    fn handle_decision(&mut self, now: Now, id: ProposalId, result: &Result<(), Rejection>, actions: &mut Vec<Action>) {
        self.services.producer_ids.handle_decision(id, result);
        let (server, _, mut env) = self.split(now, actions);
        server.handle_proposal(&mut env, id, result);
    }

    /// Routes an I/O completion to the component that started it.
    fn handle_completion(
        &mut self,
        now: Now,
        op: OpId,
        result: Result<Vec<Bytes>, IoError>,
        actions: &mut Vec<Action>,
    ) {
        match op.owner() {
            OpOwner::Storage(_) => {
                if let Err(error) = self.logs.handle_completion(now, op, result, actions) {
                    actions.push(Action::Fatal { message: format!("{error}") });
                }
            }
            OpOwner::Metadata => unreachable!("the control plane owns the metadata log"),
            OpOwner::Superblock => self.shutdown.handle_completion(op, result.err(), actions),
        }
    }
}

/// Passes the events of the logs to replication, the coordinators and the server, in that order.
#[inline]
fn deliver_log_events(server: &mut KafkaServer, env: &mut Env<'_>) {
    let events = env.cx.partitions.take_events();
    if env.cx.partitions.is_replicating() || !events.truncated.is_empty() || !events.corrupt.is_empty() {
        let (replicas, mut cx) = env.cx.replication();
        replicas.handle_log_events(&mut cx, &events);

        // An adopted log is new to this shard.
        for (id, _) in events.truncated.iter().filter(|(id, _)| env.cx.partitions.exists(*id)) {
            env.services.schedules.handle_replica_change(env.cx.partitions.replica(*id));
        }
        announce_role_changes(server, env);
    }
    if env.cx.partitions.has_tiering() {
        let (replicas, _) = env.cx.replication();
        replicas.tiering().handle_log_events(&events);
    }

    for (read, result) in events.reads_of(ReadOwner::TimeLag) {
        env.services.time_lags.handle_read(env.cx.calls, *read, result);
    }
    env.services.handle_log_events(&mut env.cx.for_coordinator(), &events);
    server.handle_log_events(env, &events);
    env.cx.partitions.recycle_events(events);
}

/// Sends to leaders and followers, and submits ISR changes to the control plane.
#[inline]
fn poll_replication(server: &mut KafkaServer, env: &mut Env<'_>) {
    let (replicas, mut cx) = env.cx.replication();
    if let Some(records) = replicas.poll(&mut cx) {
        env.services.outbox.send(env.cx.topology.control_id(), ControlMessage::Submit(records), env.cx.actions);
    }
    let (replicas, cx) = env.cx.replication();
    while let Some((to, message)) = replicas.poll_handover() {
        env.services.outbox.send(to, ShardMessage::Handover(message), cx.actions);
    }
    env.cx.partitions.send_replica_checks(env.cx.calls);
    announce_role_changes(server, env);
}

/// Tells the coordinators and the delayed operations about replicas whose role changed.
fn announce_role_changes(server: &mut KafkaServer, env: &mut Env<'_>) {
    for (id, is_leadership_change) in env.cx.partitions.take_role_changes() {
        if is_leadership_change {
            env.services.handle_leadership_change(&mut env.cx.for_coordinator(), id);
        }
        server.interrupt_watchers(env, id);
    }
}
