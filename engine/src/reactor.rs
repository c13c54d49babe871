//! The reactor: the event loop of one shard or of the control plane. [`crate::node`] starts it and passes it connections.
//!
//! Each iteration drains I/O completions, passes them to the shard as events, executes the resulting actions, and
//! submits the new I/O. Invariants:
//! - The actions of one event are executed before the next event is delivered.
//! - No event is delivered after [`Action::Stopped`] or [`Action::Fatal`].
//! - The reactor sleeps only when no completion, event, message or expired deadline is pending.

mod batching;
mod config;
mod machine;
mod worker;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use corelog_base::io::{Action, Event};
use corelog_base::store::StoreRequestId;
use corelog_base::types::{ConnectionId, Now, ShardId, ShardTopology};

use self::batching::Batching;
pub(crate) use self::config::WatchMessage;
pub use self::config::{ReactorConfig, WatchSender};
pub use self::machine::StateMachine;
use self::worker::Worker;
use crate::log::LimitedLog;
use crate::metrics::{MetricsCollector, Phase, ReactorSnapshot, Scrape};
use crate::net::connection::Connection;
pub use crate::net::connections::ConnectionLimits;
use crate::net::connections::{CONNECTIONS_MAX, ConnectionEvent, Connections};
use crate::net::distributor::{ControlCommand, ReactorInbox};
use crate::net::handoff::PeerEvent;
use crate::net::limiter::ConnectionLimiter;
pub use crate::net::limiter::ConnectionQuota;
use crate::peer::Connector;
use crate::remote::StoreLink;
use crate::runtime::file::{DiskFiles, FileOps};
use crate::runtime::frame_memory::FrameMemory;
use crate::runtime::mesh::MeshEndpoint;
use crate::runtime::ring::{Completion, Ring, Token};
use crate::runtime::{clock, executor, limits};
use crate::sasl::Verifier;
pub use crate::stats::{ConnectionStats, ReactorStats};
use crate::tls::handshakes::Handshakes;

/// Process exit status after [`Exit::Fatal`].
pub const EXIT_FATAL: i32 = 70;
/// Iterations longer than this are counted as slow.
const SLOW_ITERATION_US: u64 = 1_000;
/// Time allowed for flushing responses after the shard has stopped.
const DRAIN_TIMEOUT_US: u64 = 5_000_000;
/// Interval between [`Event::FreeSpace`] events.
const FREE_SPACE_US: u64 = 1_000_000;
/// Cross-shard messages delivered per iteration, which bounds its work.
const MESSAGES_PER_ITERATION: usize = 256;

/// Outcome of running a reactor.
#[derive(Debug)]
pub enum Exit {
    /// Clean shutdown.
    Stopped(ReactorStats),
    /// Unrecoverable error. Exit with [`EXIT_FATAL`] at once: I/O may still be in flight, and its buffers were leaked.
    Fatal {
        /// Description of the error, for the operator.
        message: String,
    },
}

/// A system call needed by a reactor failed.
#[derive(Debug, thiserror::Error)]
#[error("{context}: {error}")]
pub struct ReactorError {
    context: &'static str,
    error: io::Error,
}

impl ReactorError {
    pub(crate) fn new(context: &'static str, error: io::Error) -> Self {
        Self { context, error }
    }

    fn backend(error: io::Error) -> Self {
        Self::new("the I/O backend failed", error)
    }
}

/// Runs a reactor on the calling thread until it stops.
pub(crate) fn run<D: StateMachine>(
    config: &ReactorConfig,
    topology: ShardTopology,
    node: NodeLink<D::Message>,
    memory: FrameMemory,
    files: DiskFiles,
    machine: D,
    ready: impl FnOnce(),
) -> Result<Exit, ReactorError> {
    let make_ring = || Ring::with_fallback(config.features, config.receive_buffers, config.backend_choice);
    let verifier = config.sasl.verifier().map_err(|error| ReactorError::new("cannot set up SASL", error))?;
    let is_control_plane = topology.shard_id == topology.control_id();
    let has_tls = !config.tls.is_empty() && !is_control_plane;
    let handshakes = has_tls.then(|| Handshakes::start(config.tls.clone())).transpose();
    let handshakes = handshakes.map_err(|error| ReactorError::new("cannot start the TLS handshake thread", error))?;
    let store = if is_control_plane { Ok(None) } else { StoreLink::start(&config.remote) };
    let store = store.map_err(|error| ReactorError::new("cannot start the thread of tiered storage", error))?;
    let worker = (!is_control_plane).then(|| Worker::start(Arc::clone(&node.inbox))).transpose();
    let worker = worker.map_err(|error| ReactorError::new("cannot start the worker thread", error))?;
    let task = |ring| {
        let mut reactor = Reactor::new(config, ring, topology, node, memory, files, machine);
        reactor.connections.handshakes = handshakes;
        reactor.connections.inter_broker = config.inter_broker_listener;
        reactor.verifier = verifier;
        reactor.store = store;
        reactor.worker = worker;
        if is_control_plane {
            // Its heartbeats must go on while the disk is busy, or a large write would get the node fenced.
            reactor.files.offload_all();
            reactor.free_space_at_us = None;
        }
        reactor.run(ready)
    };
    executor::run(config.cpu, make_ring, task)
        .map_err(|error| ReactorError::new("cannot set up the I/O backend", error))?
}

/// Raises the open file limit and builds a connection limiter that stays within it.
pub(crate) fn limiter(config: &ReactorConfig) -> ConnectionLimiter {
    let descriptors = limits::raise_open_files();
    let capacity = descriptors - limits::descriptors_for_files(descriptors);
    ConnectionLimiter::new(config.quota.clone(), config.connections_max.min(capacity as usize).min(CONNECTIONS_MAX))
}

enum State {
    Running,
    /// [`Event::Stop`] was delivered.
    Stopping,
    /// The shard has stopped. Queued responses are flushed until the deadline.
    Draining {
        until_us: u64,
    },
    Fatal(String),
    /// Another shard failed.
    Halted,
}

/// A reactor's links to the other threads of its node.
pub(crate) struct NodeLink<M> {
    /// Receives connections and commands.
    pub(crate) inbox: Arc<ReactorInbox>,
    pub(crate) mesh: MeshEndpoint<Envelope<M>>,
    /// `None` if the node has no peer thread.
    pub(crate) connector: Option<Connector>,
    pub(crate) log_dir_watch: Option<WatchSender>,
    /// Reports [`Action::Ready`] to the supervisor.
    pub(crate) on_ready: Box<dyn Fn() + Send>,
}

/// The unit of transfer between reactors.
pub(crate) enum Envelope<M> {
    Message(M),
    /// A detached connection and the payload of its [`Action::Move`].
    Connection(Box<(Box<Connection>, M)>),
}

struct Reactor<D: StateMachine> {
    machine: D,
    // `files` and `connections` leak the buffers of in-flight operations when dropped.
    files: FileOps,
    connections: Connections,
    node: NodeLink<D::Message>,
    ring: Ring,
    actions: Vec<Action>,
    completions: Vec<Completion>,
    now: Now,
    state: State,
    /// Time of the next [`Event::FreeSpace`]. The control plane gets none.
    free_space_at_us: Option<u64>,
    quota: ConnectionQuota,
    /// Connections received from the distributor.
    connections_received: u64,
    counts: ReactorStats,
    /// This reactor's index in the mesh and in the metrics collector.
    index: usize,
    metrics: Option<MetricsCollector>,
    /// A metrics snapshot being built over several iterations.
    scrape: Option<Scrape>,
    /// Whether a scrape waits for [`StateMachine::prepare_snapshot`].
    is_scrape_requested: bool,
    log: LimitedLog,
    verifier: Option<Verifier>,
    store: Option<StoreLink>,
    worker: Option<Worker>,
    /// Requests that fail because this node has no store.
    unserved: Vec<StoreRequestId>,
    /// The destination and payload of each connection that is about to move.
    moves: BTreeMap<ConnectionId, (ShardId, D::Message)>,
    batching: Batching,
}

impl<D: StateMachine> Reactor<D> {
    fn new(
        config: &ReactorConfig,
        ring: Ring,
        topology: ShardTopology,
        node: NodeLink<D::Message>,
        memory: FrameMemory,
        files: DiskFiles,
        machine: D,
    ) -> Self {
        Self {
            machine,
            files: FileOps::new(files, &ring),
            connections: Connections::new(
                config.connections,
                memory,
                topology.shard_id,
                &config.listener_names,
                &config.sasl,
            ),
            node,
            ring,
            actions: Vec::new(),
            completions: Vec::new(),
            now: clock::now(),
            state: State::Running,
            free_space_at_us: Some(0),
            quota: config.quota.clone(),
            connections_received: 0,
            counts: ReactorStats::default(),
            index: usize::from(topology.shard_id.0),
            metrics: config.metrics.clone(),
            scrape: None,
            is_scrape_requested: false,
            log: LimitedLog::new(topology),
            verifier: None,
            store: None,
            worker: None,
            unserved: Vec::new(),
            moves: BTreeMap::new(),
            batching: Batching::default(),
        }
    }

    fn run(mut self, ready: impl FnOnce()) -> Result<Exit, ReactorError> {
        self.watch_inbox();
        self.watch_verifier();
        self.watch_store();
        self.watch_scrapes();
        self.watch_handshakes();
        self.submit()?;
        ready();
        loop {
            self.iterate()?;
            match &self.state {
                State::Fatal(message) => {
                    let message = message.clone();
                    self.set_phase(Phase::Stopping);
                    tracing::error!("{message}");
                    // In-flight I/O continues until the process exits, so its buffers must not be freed.
                    std::mem::forget(self);
                    return Ok(Exit::Fatal { message });
                }
                State::Draining { until_us } => {
                    if self.connections.len() == 0 || self.now.monotonic.0 >= *until_us {
                        return Ok(self.finish());
                    }
                }
                State::Halted => {
                    std::mem::forget(self);
                    return Ok(Exit::Fatal { message: "another shard failed".to_owned() });
                }
                State::Running | State::Stopping => {}
            }
            let elapsed_us = clock::monotonic_us().saturating_sub(self.now.monotonic.0);
            self.counts.slow_iterations += u64::from(elapsed_us > SLOW_ITERATION_US);
            self.submit_and_wait()?;
        }
    }

    /// Delivers completions and messages.
    fn deliver_events(&mut self) {
        self.now = clock::now();
        let mut completions = std::mem::take(&mut self.completions);
        self.ring.drain(&mut completions);
        self.counts.completions += completions.len() as u64;
        for completion in completions.drain(..) {
            self.handle_completion(&completion);
        }
        self.completions = completions;
        let now_us = self.now.monotonic.0;
        self.poll_inbox();
        self.connections.handle_timers(&mut self.ring, now_us);
        if self.free_space_at_us.is_some_and(|at| at <= now_us) {
            self.files.trim_buffers();
            self.deliver_free_space();
            self.fail_unserved();
        }
        self.deliver_messages();
        self.deliver_io_events();
        self.node.mesh.flush();
    }

    /// Handles completions, messages and expired deadlines.
    fn iterate(&mut self) -> Result<(), ReactorError> {
        self.counts.iterations += 1;
        self.deliver_events();
        let now_us = self.now.monotonic.0;
        self.ring.set_commit_weight(self.batching.before_poll(self.machine.commit_phase(), now_us));
        if self.is_active() && self.machine.next_deadline_us().is_some_and(|at| at <= now_us) {
            self.deliver(Event::Tick);
        }
        if self.is_active() {
            self.timed(|machine, now, actions| machine.poll(now, actions));
            self.execute_actions();
        }
        self.node.mesh.flush();
        self.connections.flush(&mut self.ring, now_us);
        self.connections.set_charged_bytes(self.machine.unsent_bytes(), now_us);
        self.batching.after_poll(self.machine.commit_phase(), now_us);
        self.advance_scrape();
        let closed = self.connections_received.wrapping_sub(self.connections.clients() as u64);
        self.node.inbox.report(self.connections_received, closed);
        Ok(())
    }

    fn handle_completion(&mut self, completion: &Completion) {
        let now_us = self.now.monotonic.0;
        match completion.token {
            Token::File(index) => self.files.completed(&mut self.ring, index, completion.outcome()),
            Token::Receive(index) => {
                self.connections.received(&mut self.ring, index, completion, now_us);
                match self.connections.has_light_input(index) {
                    true => self.batching.record_input(),
                    false => self.batching.record_urgent(),
                }
            }
            Token::Send(index) => self.connections.sent(&mut self.ring, index, completion, now_us),
            // Only a wake-up: the inbox is polled in every iteration.
            Token::Wakeup => {
                if !completion.more() {
                    self.watch_inbox();
                }
            }
            Token::Scrape => {
                if self.scrape.is_none() && !std::mem::replace(&mut self.is_scrape_requested, true) {
                    let includes_lag = self.metrics.as_ref().is_some_and(MetricsCollector::includes_lag);
                    self.machine.prepare_snapshot(self.now, includes_lag);
                }
                if !completion.more() {
                    self.watch_scrapes();
                }
            }
            Token::Tls => {
                self.connections.handle_tls_events(&mut self.ring, matches!(self.state, State::Running), now_us);
                if !completion.more() {
                    self.watch_handshakes();
                }
            }
            Token::Verified => {
                while let Some((connection, result)) = self.verifier.as_ref().and_then(Verifier::poll) {
                    self.deliver(Event::Verified { connection, result: result.map(Box::new) });
                }
                if !completion.more() {
                    self.watch_verifier();
                }
            }
            Token::Stored => {
                while let Some((id, result)) = self.store.as_ref().and_then(StoreLink::poll) {
                    self.deliver(Event::Stored { id, result: Box::new(result) });
                }
                if !completion.more() {
                    self.watch_store();
                }
            }
            Token::Ignored => {}
        }
    }

    /// Collects connections, messages and commands from other threads.
    fn poll_inbox(&mut self) {
        let now_us = self.now.monotonic.0;
        let NodeLink { inbox, mesh, .. } = &mut self.node;
        let notified = inbox.notifier().take_pending();
        mesh.receive(notified);
        if !notified {
            return;
        }
        let is_running = matches!(self.state, State::Running);
        inbox.take(|accepted| {
            self.connections_received += 1;
            if is_running {
                self.connections.open(&mut self.ring, accepted, now_us);
            }
        });
        let command = inbox.current_command();
        for event in inbox.take_peer_events() {
            match event {
                // Peers are served until the machine has stopped.
                PeerEvent::Connected(connection) if self.is_active() => {
                    self.connections.open_peer(&mut self.ring, connection, now_us);
                }
                PeerEvent::Client(socket, listener, principal) if is_running => {
                    self.connections.open_controller_client(&mut self.ring, socket, listener, principal, now_us);
                }
                PeerEvent::Connected(_) | PeerEvent::Client(..) => {}
                PeerEvent::Failed(attempt, error) => self.deliver(Event::ConnectFailed { attempt, error }),
            }
        }
        if let Some(number) = self.node.inbox.take_log_dir_test() {
            self.deliver(Event::LogDirTest(number));
        }
        match command {
            ControlCommand::Stop if matches!(self.state, State::Running) => {
                self.state = State::Stopping;
                self.deliver(Event::Stop);
            }
            ControlCommand::Halt => self.state = State::Halted,
            ControlCommand::Stop | ControlCommand::None => {}
        }
    }

    fn watch_inbox(&mut self) {
        self.ring.watch(self.node.inbox.notifier().descriptor(), Token::Wakeup);
    }

    fn watch_handshakes(&mut self) {
        if let Some(handshakes) = &self.connections.handshakes {
            self.ring.watch(handshakes.descriptor(), Token::Tls);
        }
    }

    fn watch_verifier(&mut self) {
        if let Some(verifier) = &self.verifier {
            self.ring.watch(verifier.descriptor(), Token::Verified);
        }
    }

    fn watch_store(&mut self) {
        if let Some(store) = &self.store {
            self.ring.watch(store.descriptor(), Token::Stored);
        }
    }

    /// Fails the requests of a node without a store. Other nodes may have created tiered topics.
    fn fail_unserved(&mut self) {
        for id in std::mem::take(&mut self.unserved) {
            let error = "this broker lacks remote.log.storage.system.enable=true".to_owned();
            self.deliver(Event::Stored { id, result: Box::new(Err(error)) });
        }
    }

    /// Watches for metrics requests.
    fn watch_scrapes(&mut self) {
        if let Some(collector) = &self.metrics {
            self.ring.watch(collector.request_fd(self.index), Token::Scrape);
        }
    }

    /// Publishes the node's lifecycle phase.
    fn set_phase(&self, phase: Phase) {
        if let Some(collector) = &self.metrics {
            collector.enter(phase);
        }
    }

    /// Returns the reactor's and the shard's metrics, without partitions.
    fn snapshot(&self) -> ReactorSnapshot {
        ReactorSnapshot {
            counts: ReactorStats { connections: self.connections.counts(), ..self.counts },
            cpu_us: clock::thread_cpu_us(),
            ring_enters: self.ring.enters(),
            io_backend: self.ring.features().backend,
            ring_in_flight: self.ring.in_flight() as u64,
            ring_overflow: self.ring.overflow() as u64,
            connections: self.connections.clients() as u64,
            listeners: self.connections.per_listener.clone(),
            frames_waiting: self.connections.frames_waiting() as u64,
            partial_request_bytes: self.connections.unfinished_bytes() as u64,
            frame_bytes: self.connections.frame_bytes() as u64,
            shard: self.machine.snapshot(),
        }
    }

    /// Advances the metrics snapshot in progress.
    fn advance_scrape(&mut self) {
        if self.is_scrape_requested && !(self.is_active() && self.machine.is_preparing_snapshot()) {
            self.scrape = Some(Scrape::new(self.snapshot()));
            self.is_scrape_requested = false;
        }

        if let Some(scrape) = self.scrape.take()
            && let Some(collector) = &self.metrics
        {
            self.scrape = scrape.resume(collector, self.index, |from, partitions_max, snapshot| {
                self.machine.snapshot_partitions(from, partitions_max, snapshot)
            });
        }
    }

    /// Delivers messages from other shards.
    fn deliver_messages(&mut self) {
        for _ in 0..MESSAGES_PER_ITERATION {
            match self.node.mesh.next() {
                Some((from, Envelope::Message(message))) => {
                    self.counts.messages += 1;
                    self.batching.record_input();
                    self.deliver(Event::Message { from, message });
                }
                Some((_, Envelope::Connection(moved))) if matches!(self.state, State::Running) => {
                    let connection = self.connections.attach(&mut self.ring, moved.0);
                    self.deliver(Event::ConnectionMoved { connection, state: moved.1 });
                    self.connections.resume(&mut self.ring, connection, self.now.monotonic.0);
                }
                Some((_, Envelope::Connection(_))) => {}
                None => return,
            }
        }
    }

    /// Delivers file completions and connection events.
    fn deliver_io_events(&mut self) {
        let now_us = self.now.monotonic.0;
        // Chains that finish synchronously during this loop wait for the next iteration, which bounds its length.
        for _ in 0..self.files.finished() {
            let Some(finished) = self.files.take_finished() else { break };
            self.deliver(Event::Completed { op: finished.op, result: finished.result });
        }
        while let Some(event) = self.connections.poll_event() {
            match event {
                ConnectionEvent::Opened(connection, client_addr, listener, principal) => {
                    self.deliver(Event::ConnectionOpened { connection, client_addr, listener, principal })
                }
                ConnectionEvent::TlsChecked(check, result) => self.deliver(Event::TlsChecked { check, result }),
                ConnectionEvent::Drained(connection) => self.deliver(Event::Drained { connection }),
                ConnectionEvent::Closed(connection) => {
                    self.deliver(Event::ConnectionClosed { connection });
                    self.moves.remove(&connection);
                }
                ConnectionEvent::Detached(moved) => {
                    let connection = moved.id;
                    let (to, state) = self.moves.remove(&connection).expect("the shard requested the move");
                    self.node.mesh.send(to, Envelope::Connection(Box::new((moved, state))));
                    self.deliver(Event::ConnectionClosed { connection });
                }
                ConnectionEvent::Frames(connection) => {
                    while let Some(frame) = self.connections.take_frame(connection) {
                        self.deliver(Event::Frame { connection, frame });
                    }
                    self.connections.receive(&mut self.ring, connection, now_us);
                }
                ConnectionEvent::PeerHandshake(listener, socket) => self.connector().accept(listener, *socket),
                ConnectionEvent::PeerOpened(connection, attempt, peer) => {
                    self.deliver(Event::PeerConnected { connection, attempt, peer });
                }
                ConnectionEvent::PeerClosed(connection) => self.deliver(Event::PeerClosed { connection }),
                ConnectionEvent::PeerFrames(connection) => {
                    while let Some(frame) = self.connections.take_frame(connection) {
                        self.deliver(Event::PeerFrame { connection, frame });
                    }
                    self.connections.receive(&mut self.ring, connection, now_us);
                }
            }
        }
    }

    fn deliver_free_space(&mut self) {
        self.free_space_at_us = Some(self.now.monotonic.0 + FREE_SPACE_US);
        match self.files.free_bytes().collect::<Result<Vec<_>, _>>() {
            Ok(space) => {
                let (bytes, total_bytes) = *space.iter().min().expect("there is a data directory");
                self.deliver(Event::FreeSpace { bytes, total_bytes });
                if space.len() > 1 {
                    self.deliver(Event::LogDirSpace(space));
                }
            }
            // The shard assumes unlimited space until it is told otherwise.
            Err(nix::errno::Errno::ENOTSUP) => {}
            Err(errno) => tracing::warn!("cannot read the free space of the data directory: {}", errno.desc()),
        }
    }

    fn is_active(&self) -> bool {
        matches!(self.state, State::Running | State::Stopping)
    }

    fn deliver(&mut self, event: Event<D::Message>) {
        if self.is_active() {
            self.timed(|machine, now, actions| machine.handle(now, event, actions));
            self.execute_actions();
        }
    }

    /// Calls the state machine and, if it asks for it, reports the elapsed time.
    fn timed(&mut self, call: impl FnOnce(&mut D, Now, &mut Vec<Action>)) {
        if !self.machine.measures_time() {
            return call(&mut self.machine, self.now, &mut self.actions);
        }
        let before_us = clock::monotonic_us();
        call(&mut self.machine, self.now, &mut self.actions);
        let elapsed_us = clock::monotonic_us().saturating_sub(before_us);
        self.machine.record_elapsed(self.now, elapsed_us);
    }

    /// Executes the pending actions.
    fn execute_actions(&mut self) {
        let now_us = self.now.monotonic.0;
        let mut actions = std::mem::take(&mut self.actions);
        for action in actions.drain(..) {
            match action {
                Action::Io { op, steps } => self.files.start(&mut self.ring, op, steps),
                Action::Reply { connection, pieces } => {
                    self.batching.record_urgent();
                    self.connections.reply(&mut self.ring, connection, pieces, now_us);
                }
                Action::Send { to } => {
                    self.batching.record_urgent();
                    let message = self.machine.take_message();
                    self.node.mesh.send(to, Envelope::Message(message));
                }
                Action::Move { connection, to } => {
                    self.moves.insert(connection, (to, self.machine.take_message()));
                    self.connections.begin_move(&mut self.ring, connection, now_us);
                }
                Action::Verify { connection, verification } => {
                    self.verifier.as_ref().expect("a listener uses SASL").submit(connection, verification);
                }
                Action::Run(job) => self.worker.as_ref().expect("only shards have jobs").submit(job),
                Action::Store { id, request } => match &self.store {
                    Some(store) => store.submit(id, *request),
                    None => self.unserved.push(id),
                },
                Action::Authenticated(connection) => self.connections.set_authenticated(connection),
                Action::PauseInput(connection) => self.connections.pause(connection),
                Action::ResumeInput(connection) => self.connections.resume(&mut self.ring, connection, now_us),
                Action::Close(connection) => self.connections.close(&mut self.ring, connection, now_us),
                Action::Connect { attempt, address } => {
                    self.connector().connect(ShardId(self.index as u16), attempt, *address);
                }
                Action::Ready => (self.node.on_ready)(),
                Action::AdmitPeers(access) => {
                    if let Some(connector) = &self.node.connector {
                        connector.admit(*access);
                    }
                }
                Action::LimitConnections(bounds) => self.quota.set(&bounds),
                Action::LoadTls(update) => {
                    self.connections.handshakes.as_ref().expect("the node has TLS listeners").load(*update);
                }
                Action::Log { level, message } => self.log.write(self.now.monotonic.0, level, &message),
                Action::ReleaseOfflineDirs => {
                    if let Some(watch) = &self.node.log_dir_watch {
                        watch.send(WatchMessage::ReleaseOfflineDirs);
                    }
                }
                Action::Mark(_) => {}
                Action::Fatal { message } => {
                    self.state = State::Fatal(message);
                    break;
                }
                Action::Stopped => {
                    self.state = State::Draining { until_us: now_us + DRAIN_TIMEOUT_US };
                    self.connections.close_all(&mut self.ring, now_us);
                    break;
                }
            }
        }
        actions.clear();
        self.actions = actions;
    }

    fn connector(&self) -> &Connector {
        self.node.connector.as_ref().expect("a node with peers has a peer thread")
    }

    fn submit(&mut self) -> Result<(), ReactorError> {
        self.ring.submit().map_err(ReactorError::backend)
    }

    /// Submits the queued I/O and sleeps unless work is pending.
    fn submit_and_wait(&mut self) -> Result<(), ReactorError> {
        if self.files.finished() > 0 || self.connections.has_events() || self.scrape.is_some() {
            return self.submit();
        }
        let until_us = self.next_deadline_us();
        if until_us.is_some_and(|until| until <= clock::monotonic_us()) {
            return self.submit();
        }
        if self.node.mesh.has_more() || !self.node.inbox.notifier().may_sleep() {
            return self.submit();
        }

        let slept = match self.batching.wait(self.now.monotonic.0) {
            Some(wait) if self.ring.has_weighted_commit() => {
                self.ring.submit_and_wait_for(wait.completions, wait.until_us.min(until_us.unwrap_or(u64::MAX)))
            }
            _ => self.ring.submit_and_wait_until(until_us),
        };
        self.node.inbox.notifier().awake();
        self.counts.sleeps += u64::from(slept.map_err(ReactorError::backend)?);
        Ok(())
    }

    /// Returns the earliest timer deadline.
    fn next_deadline_us(&self) -> Option<u64> {
        let last = if let State::Draining { until_us } = self.state { Some(until_us) } else { None };
        let (shard, space) = match self.is_active() {
            true => (self.machine.next_deadline_us(), self.free_space_at_us),
            false => (None, None),
        };
        let deadlines = [shard, space, last, self.connections.next_deadline_us()];
        deadlines.into_iter().flatten().min()
    }

    /// Waits for in-flight I/O, frees its buffers and returns the counters.
    fn finish(mut self) -> Exit {
        self.counts.connections = self.connections.counts();
        if self.files.in_flight() > 0 {
            tracing::warn!("{} file operations were in flight when the shard stopped", self.files.in_flight());
        }
        match self.ring.quiesce() {
            Some(quiesced) => {
                self.connections.release(&quiesced);
                self.files.release(&quiesced);
            }
            None => tracing::warn!("timed out waiting for in-flight I/O"),
        }
        Exit::Stopped(self.counts)
    }
}
