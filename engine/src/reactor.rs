//! The reactor: the event loop of one shard.
//!
//! Each iteration drains I/O completions, passes them to the shard as events, executes the resulting actions, and
//! submits the new I/O. Invariants:
//! - The actions of one event are executed before the next event is delivered.
//! - No event is delivered after [`Action::Stopped`] or [`Action::Fatal`].
//! - The reactor sleeps only when no completion, event, message or expired deadline is pending.
//! - A single-shard reactor accepts connections itself. With several shards, [`crate::node`] does.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::sync::Arc;

use corelog_shard::io::{Action, Event, LogLevel};
use corelog_shard::metrics::Figures;
use corelog_shard::types::{Now, ShardTopology};

use crate::metrics::{HostFigures, Panel, Phase, Scrape};
pub use crate::net::connections::ConnectionLimits;
use crate::net::connections::{Arrival, Connections, Happened, PLACES};
use crate::net::distributor::{Order, Reception};
pub use crate::net::limiter::ConnectionQuota;
use crate::net::limiter::Gate;
use crate::net::listener::{Accepted, Acceptor, Listener};
use crate::runtime::file::{DiskFiles, FileOps};
use crate::runtime::frame_memory::FrameMemory;
use crate::runtime::mesh::Post;
use crate::runtime::provided::CHUNK_BYTES;
use crate::runtime::ring::{Completion, Features, Ring, Token};
use crate::runtime::stop::Stop;
use crate::runtime::{clock, executor, limits};
pub use crate::stats::{ConnectionCounts, Counts};

/// Process exit status after [`Exit::Fatal`].
pub const EXIT_FATAL: i32 = 70;
/// Iterations longer than this are counted as slow.
const SLOW_TURN_US: u64 = 1_000;
/// Time allowed for flushing responses after the shard has stopped.
const LAST_ANSWERS_US: u64 = 5_000_000;
/// Interval between [`Event::FreeSpace`] events.
const FREE_SPACE_US: u64 = 1_000_000;
/// Cross-shard messages delivered per iteration, which bounds its work.
const MESSAGES_PER_TURN: usize = 256;
/// Descriptors reserved for files, capped at a quarter of the open file limit.
const DESCRIPTORS_FOR_FILES: u64 = 2048;

/// The sans-I/O logic that a reactor drives: a shard or a test double.
pub trait Decide {
    /// Message type exchanged between the shards of a node.
    type Message: Send + 'static;
    /// Removes the payload of the next [`Action::Send`]. Required only if that action is emitted.
    fn take_message(&mut self) -> Self::Message {
        panic!("Action::Send without an outbox")
    }
    /// Handles one event and appends the resulting actions.
    fn handle(&mut self, now: Now, event: Event<Self::Message>, actions: &mut Vec<Action>);
    /// Called once per iteration, after all pending events.
    fn end_of_turn(&mut self, now: Now, actions: &mut Vec<Action>);
    /// Monotonic time at which the next [`Event::Tick`] is due.
    fn next_deadline_us(&self) -> Option<u64>;
    /// Whether the reactor should time each call, for request quotas.
    fn measures_time(&self) -> bool {
        false
    }
    /// Reports the duration of the preceding call.
    fn time_passed(&mut self, _now: Now, _took_us: u64) {}
    /// Returns a metrics snapshot without per-partition metrics.
    fn figures(&self) -> Figures {
        Figures::default()
    }
    /// Adds the next slice of partition metrics and returns the position to resume from, if any. The limit applies to
    /// the individually listed partitions of the whole snapshot.
    fn figures_of_partitions(&self, _from: usize, _partitions_max: usize, _figures: &mut Figures) -> Option<usize> {
        None
    }
}

/// Reactor settings. Limits apply per reactor unless they are described as node-wide.
#[derive(Clone, Debug)]
pub struct HostConfig {
    /// Core to pin the thread to.
    pub cpu: Option<usize>,
    /// `socket.request.max.bytes`, capped at half of `frame_memory_bytes`.
    pub request_bytes_max: usize,
    /// Node-wide budget for requests above 16 KiB, charged until the shard drops them.
    pub frame_memory_bytes: usize,
    /// Number of 16 KiB receive buffers. Must be a power of two.
    pub receive_buffers: u16,
    /// Connection memory limits and timeouts.
    pub connections: ConnectionLimits,
    /// Node-wide connection limit, applied in addition to `quota`.
    pub connections_max: usize,
    /// Node-wide connection quotas, which can change at run time.
    pub quota: ConnectionQuota,
    /// The backend and kernel features to use where available.
    pub features: Features,
    /// Collector to report metrics to.
    pub metrics: Option<Panel>,
}

impl Default for HostConfig {
    fn default() -> Self {
        Self {
            cpu: None,
            request_bytes_max: 100 * 1024 * 1024,
            frame_memory_bytes: 256 * 1024 * 1024,
            receive_buffers: 128,
            connections: ConnectionLimits::default(),
            connections_max: 10_000,
            quota: ConnectionQuota::default(),
            features: Features::NEWEST,
            metrics: None,
        }
    }
}

impl HostConfig {
    /// Upper bound on the receive memory of a single reactor.
    pub fn memory_bytes_max(&self) -> usize {
        usize::from(self.receive_buffers) * CHUNK_BYTES
            + self.frame_memory_bytes
            + self.connections.unfinished_bytes_max
    }
}

/// Outcome of running a reactor.
#[derive(Debug)]
pub enum Exit {
    /// Clean shutdown.
    Stopped(Counts),
    /// Unrecoverable error. Exit with [`EXIT_FATAL`] at once: I/O may still be in flight, and its buffers were leaked.
    Fatal {
        /// Description of the error, for the operator.
        message: String,
    },
}

/// A system call needed by a reactor failed.
#[derive(Debug, thiserror::Error)]
#[error("{what}: {error}")]
pub struct HostError {
    what: &'static str,
    error: io::Error,
}

impl HostError {
    pub(crate) fn new(what: &'static str, error: io::Error) -> Self {
        Self { what, error }
    }
}

/// Runs a single-shard reactor on the calling thread until it stops. Calls `ready` once it accepts clients.
///
/// Raises the soft open file limit.
pub fn run<D: Decide>(
    config: HostConfig,
    listener: Listener,
    files: DiskFiles,
    decide: D,
    stop: Stop,
    ready: impl FnOnce(SocketAddr),
) -> Result<Exit, HostError> {
    let memory = FrameMemory::new(config.frame_memory_bytes, config.request_bytes_max);
    warn_of_short_memory(&config, &memory);
    let address = listener.address();
    let company = Company::Alone { acceptor: Acceptor::new(listener), gate: gate(&config), stop };
    run_among(&config, ShardTopology::ALONE, company, memory, files, decide, || ready(address))
}

/// Runs a reactor in either mode on the calling thread until it stops.
pub(crate) fn run_among<D: Decide>(
    config: &HostConfig,
    seat: ShardTopology,
    company: Company<D::Message>,
    memory: FrameMemory,
    files: DiskFiles,
    decide: D,
    ready: impl FnOnce(),
) -> Result<Exit, HostError> {
    let task = || Host::new(config, seat, company, memory, files, decide)?.run(ready);
    match executor::run(config.features.usable_backend(), config.cpu, task) {
        Ok(ended) => ended,
        Err(error) => Err(HostError { what: "cannot start the executor", error }),
    }
}

/// Raises the open file limit and builds a connection limiter that stays within it.
pub(crate) fn gate(config: &HostConfig) -> Gate {
    let descriptors = limits::raise_open_files();
    let room = descriptors - DESCRIPTORS_FOR_FILES.min(descriptors / 4);
    Gate::new(config.quota.clone(), config.connections_max.min(room as usize).min(PLACES))
}

pub(crate) fn warn_of_short_memory(config: &HostConfig, memory: &FrameMemory) {
    if memory.frame_bytes_max() < config.request_bytes_max {
        tracing::warn!(
            "requests are limited to {} bytes (half of the request memory) instead of {}",
            memory.frame_bytes_max(),
            config.request_bytes_max
        );
    }
}

enum State {
    Running,
    /// [`Event::Stop`] was delivered.
    Stopping,
    /// The shard has stopped. Queued responses are flushed until the deadline.
    LastAnswers {
        until_us: u64,
    },
    Fatal(String),
    /// Another shard failed.
    Halted,
}

/// Source of connections, cross-shard messages and shutdown requests.
pub(crate) enum Company<M> {
    /// The reactor's own ring.
    Alone { acceptor: Acceptor, gate: Gate, stop: Stop },
    /// Other threads, which signal the inbox's notifier.
    Node { reception: Arc<Reception>, post: Post<M> },
}

struct Host<D: Decide> {
    decide: D,
    // `files` and `connections` leak the buffers of in-flight operations when dropped.
    files: FileOps,
    connections: Connections,
    company: Company<D::Message>,
    ring: Ring,
    actions: Vec<Action>,
    completions: Vec<Completion>,
    now: Now,
    state: State,
    /// Time of the next [`Event::FreeSpace`].
    free_space_at_us: u64,
    quota: ConnectionQuota,
    /// Connections received from the distributor.
    arrived: u64,
    counts: Counts,
    /// This reactor's index in the metrics collector.
    place: usize,
    metrics: Option<Panel>,
    /// A metrics snapshot being built over several iterations.
    scrape: Option<Scrape>,
}

impl<D: Decide> Host<D> {
    fn new(
        config: &HostConfig,
        seat: ShardTopology,
        company: Company<D::Message>,
        memory: FrameMemory,
        files: DiskFiles,
        decide: D,
    ) -> Result<Self, HostError> {
        let setting_up = |what| move |error| HostError { what, error };
        let ring =
            Ring::new(config.features, config.receive_buffers).map_err(setting_up("cannot set up the I/O backend"))?;
        Ok(Self {
            decide,
            files: FileOps::new(files, &ring),
            connections: Connections::new(config.connections, memory, seat.me),
            company,
            ring,
            actions: Vec::new(),
            completions: Vec::new(),
            now: clock::now(),
            state: State::Running,
            free_space_at_us: 0,
            quota: config.quota.clone(),
            arrived: 0,
            counts: Counts::default(),
            place: usize::from(seat.me.0),
            metrics: config.metrics.clone(),
            scrape: None,
        })
    }

    fn run(mut self, ready: impl FnOnce()) -> Result<Exit, HostError> {
        match &mut self.company {
            Company::Alone { acceptor, stop, .. } => {
                self.ring.poll_readable(stop.descriptor().as_raw_fd(), Token::Stop);
                acceptor.start(&mut self.ring, self.now.monotonic.0);
            }
            Company::Node { reception, .. } => self.ring.watch(reception.bell().descriptor(), Token::Bell),
        }
        self.watch_panel();
        self.submit()?;
        ready();
        loop {
            self.turn();
            match &self.state {
                State::Fatal(message) => {
                    let message = message.clone();
                    self.enter(Phase::Stopping);
                    tracing::error!("{message}");
                    // In-flight I/O continues until the process exits, so its buffers must not be freed.
                    std::mem::forget(self);
                    return Ok(Exit::Fatal { message });
                }
                State::LastAnswers { until_us } => {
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
            let took_us = clock::monotonic_us().saturating_sub(self.now.monotonic.0);
            self.counts.slow_turns += u64::from(took_us > SLOW_TURN_US);
            self.end_turn()?;
        }
    }

    /// Handles completions, messages and expired deadlines.
    fn turn(&mut self) {
        self.counts.turns += 1;
        self.now = clock::now();
        let mut completions = std::mem::take(&mut self.completions);
        self.ring.drain(&mut completions);
        self.counts.completions += completions.len() as u64;
        for completion in completions.drain(..) {
            self.completed(&completion);
        }
        self.completions = completions;
        let now_us = self.now.monotonic.0;
        self.look_around();
        self.connections.sweep(&mut self.ring, now_us);
        if now_us >= self.free_space_at_us {
            self.tell_free_space();
        }
        self.tell_messages();
        self.tell_what_happened();
        self.hand_over();
        if self.is_deciding() && self.decide.next_deadline_us().is_some_and(|at| at <= now_us) {
            self.tell(Event::Tick);
        }
        if self.is_deciding() {
            self.timed(|decide, now, actions| decide.end_of_turn(now, actions));
            self.act();
        }
        self.hand_over();
        self.connections.end_turn(&mut self.ring, now_us);
        self.scrape_turn();
        if let Company::Node { reception, .. } = &self.company {
            reception.report(self.arrived, self.arrived - self.connections.len() as u64);
        }
    }

    fn completed(&mut self, completion: &Completion) {
        let now_us = self.now.monotonic.0;
        match completion.token {
            Token::File(place) => self.files.completed(&mut self.ring, place, completion.outcome()),
            Token::Receive(place) => self.connections.received(&mut self.ring, place, completion, now_us),
            Token::Send(place) => self.connections.sent(&mut self.ring, place, completion, now_us),
            Token::Accept => self.accepted(completion),
            Token::Stop => self.asked_to_stop(),
            // Only a wake-up: the inbox is polled in every iteration.
            Token::Bell => {
                if let Company::Node { reception, .. } = &self.company
                    && !completion.more()
                {
                    self.ring.watch(reception.bell().descriptor(), Token::Bell);
                }
            }
            Token::Scrape => {
                if self.scrape.is_none() {
                    self.scrape = Some(Scrape::new(self.figures()));
                }
                if !completion.more() {
                    self.watch_panel();
                }
            }
            Token::Ignored => {}
        }
    }

    fn accepted(&mut self, completion: &Completion) {
        let Company::Alone { acceptor, gate, .. } = &mut self.company else {
            unreachable!("only a single-shard reactor accepts")
        };
        let now_us = self.now.monotonic.0;
        match acceptor.accepted(completion, now_us) {
            Accepted::Connection(stream, peer) if matches!(self.state, State::Running) => {
                self.connections.open(&mut self.ring, Arrival::at(gate, (stream, peer), now_us), now_us);
            }
            Accepted::Connection(..) | Accepted::Nobody => {}
            Accepted::Rests(errno) => {
                let open = self.connections.len();
                tracing::warn!("cannot accept connections, retrying shortly ({open} open): {}", errno.desc());
            }
        }
    }

    fn asked_to_stop(&mut self) {
        let Company::Alone { acceptor, stop, .. } = &mut self.company else {
            unreachable!("only a single-shard reactor watches the shutdown signal")
        };
        if let Some(who) = stop.take()
            && matches!(self.state, State::Running)
        {
            tracing::info!("stopping: {who}");
            acceptor.close(&mut self.ring);
            self.state = State::Stopping;
            self.enter(Phase::Stopping);
            self.tell(Event::Stop);
        }
    }

    /// Rearms the acceptor, or collects connections, messages and commands from other threads.
    fn look_around(&mut self) {
        let now_us = self.now.monotonic.0;
        let (reception, post) = match &mut self.company {
            Company::Alone { acceptor, .. } => return acceptor.start(&mut self.ring, now_us),
            Company::Node { reception, post } => (reception, post),
        };
        let rung = reception.bell().answer();
        post.receive(rung);
        if !rung {
            return;
        }
        let is_running = matches!(self.state, State::Running);
        reception.take(|arrival| {
            self.arrived += 1;
            if is_running {
                self.connections.open(&mut self.ring, arrival, now_us);
            }
        });
        match reception.ordered() {
            Order::Stop if is_running => {
                self.state = State::Stopping;
                self.tell(Event::Stop);
            }
            Order::Halt => self.state = State::Halted,
            Order::Stop | Order::None => {}
        }
    }

    /// Watches for metrics requests.
    fn watch_panel(&mut self) {
        if let Some(panel) = &self.metrics {
            self.ring.watch(panel.wanted(self.place), Token::Scrape);
        }
    }

    /// Publishes the node's lifecycle phase.
    fn enter(&self, phase: Phase) {
        if let Some(panel) = &self.metrics {
            panel.enter(phase);
        }
    }

    /// Returns the reactor's and the shard's metrics, without partitions.
    fn figures(&self) -> HostFigures {
        HostFigures {
            counts: Counts { connections: self.connections.counts(), ..self.counts },
            cpu_us: clock::thread_cpu_us(),
            ring_enters: self.ring.enters(),
            io_backend: self.ring.features().backend,
            ring_in_flight: self.ring.in_flight() as u64,
            ring_backlog: self.ring.backlog() as u64,
            connections: self.connections.len() as u64,
            frames_waiting: self.connections.frames_waiting() as u64,
            unfinished_bytes: self.connections.unfinished_bytes() as u64,
            frame_bytes: self.connections.frame_bytes() as u64,
            shard: self.decide.figures(),
        }
    }

    /// Advances the metrics snapshot in progress.
    fn scrape_turn(&mut self) {
        if let (Some(scrape), Some(panel)) = (self.scrape.take(), &self.metrics) {
            self.scrape = scrape.go_on(panel, self.place, |from, partitions_max, figures| {
                self.decide.figures_of_partitions(from, partitions_max, figures)
            });
        }
    }

    /// Delivers messages from other shards.
    fn tell_messages(&mut self) {
        for _ in 0..MESSAGES_PER_TURN {
            let Company::Node { post, .. } = &mut self.company else { return };
            let Some((from, message)) = post.next() else { return };
            self.tell(Event::Message { from, message });
        }
    }

    /// Publishes the messages queued for other shards.
    fn hand_over(&mut self) {
        if let Company::Node { post, .. } = &mut self.company {
            post.hand_over();
        }
    }

    /// Delivers file completions and connection events.
    fn tell_what_happened(&mut self) {
        let now_us = self.now.monotonic.0;
        // Chains that finish synchronously during this loop wait for the next iteration, which bounds its length.
        for _ in 0..self.files.finished() {
            let Some(finished) = self.files.take_finished() else { break };
            self.tell(Event::Completed { op: finished.op, result: finished.result });
        }
        while let Some(happened) = self.connections.take_happened() {
            match happened {
                Happened::Opened(connection, peer) => self.tell(Event::ConnectionOpened { connection, peer }),
                Happened::Drained(connection) => self.tell(Event::Drained { connection }),
                Happened::ReplyFailed(connection, file) => self.tell(Event::ReplyFailed { connection, file }),
                Happened::Closed(connection) => self.tell(Event::ConnectionClosed { connection }),
                Happened::Frames(connection) => {
                    while let Some(frame) = self.connections.take_frame(connection) {
                        self.tell(Event::Frame { connection, frame });
                    }
                    self.connections.receive(&mut self.ring, connection, now_us);
                }
            }
        }
    }

    fn tell_free_space(&mut self) {
        self.free_space_at_us = self.now.monotonic.0 + FREE_SPACE_US;
        match self.files.free_bytes() {
            Ok((bytes, total_bytes)) => self.tell(Event::FreeSpace { bytes, total_bytes }),
            Err(errno) => tracing::warn!("cannot read the free space of the data directory: {}", errno.desc()),
        }
    }

    fn is_deciding(&self) -> bool {
        matches!(self.state, State::Running | State::Stopping)
    }

    fn tell(&mut self, event: Event<D::Message>) {
        if self.is_deciding() {
            self.timed(|decide, now, actions| decide.handle(now, event, actions));
            self.act();
        }
    }

    /// Calls the state machine and, if it asks for it, reports the elapsed time.
    fn timed(&mut self, call: impl FnOnce(&mut D, Now, &mut Vec<Action>)) {
        if !self.decide.measures_time() {
            return call(&mut self.decide, self.now, &mut self.actions);
        }
        let before_us = clock::monotonic_us();
        call(&mut self.decide, self.now, &mut self.actions);
        let took_us = clock::monotonic_us().saturating_sub(before_us);
        self.decide.time_passed(self.now, took_us);
    }

    /// Executes the pending actions.
    fn act(&mut self) {
        let now_us = self.now.monotonic.0;
        let mut actions = std::mem::take(&mut self.actions);
        for action in actions.drain(..) {
            match action {
                Action::Io { op, steps } => self.files.start(&mut self.ring, op, steps),
                Action::Reply { connection, pieces } => {
                    let segments = self.files.take(pieces);
                    self.connections.reply(&mut self.ring, connection, segments, now_us);
                }
                Action::Send { to } => match &mut self.company {
                    Company::Node { post, .. } => post.send(to, self.decide.take_message()),
                    Company::Alone { .. } => panic!("a single shard cannot send messages"),
                },
                Action::PauseInput(connection) => self.connections.pause(connection),
                Action::ResumeInput(connection) => self.connections.resume(&mut self.ring, connection, now_us),
                Action::Close(connection) => self.connections.close(&mut self.ring, connection, now_us),
                Action::LimitConnections(bounds) => self.quota.set(&bounds),
                Action::Log { level, message } => log(level, &message),
                Action::Fatal { message } => {
                    self.state = State::Fatal(message);
                    break;
                }
                Action::Stopped => {
                    self.state = State::LastAnswers { until_us: now_us + LAST_ANSWERS_US };
                    self.connections.close_all(&mut self.ring, now_us);
                    break;
                }
            }
        }
        actions.clear();
        self.actions = actions;
    }

    fn submit(&mut self) -> Result<(), HostError> {
        self.ring.submit().map_err(|error| HostError { what: "the I/O backend failed", error })
    }

    /// Submits the queued I/O and sleeps unless work is pending.
    fn end_turn(&mut self) -> Result<(), HostError> {
        if self.files.finished() > 0 || self.connections.has_happened() || self.scrape.is_some() {
            return self.submit();
        }
        let until_us = self.next_deadline_us();
        if until_us.is_some_and(|until| until <= clock::monotonic_us()) {
            return self.submit();
        }
        if let Company::Node { reception, post } = &self.company
            && (post.has_more() || !reception.bell().may_sleep())
        {
            return self.submit();
        }
        let slept = self.ring.submit_and_wait_until(until_us);
        if let Company::Node { reception, .. } = &self.company {
            reception.bell().awake();
        }
        self.counts.sleeps += u64::from(slept.map_err(|error| HostError { what: "the I/O backend failed", error })?);
        Ok(())
    }

    /// Returns the earliest timer deadline.
    fn next_deadline_us(&self) -> Option<u64> {
        let last = if let State::LastAnswers { until_us } = self.state { Some(until_us) } else { None };
        let (decided, space) = match self.is_deciding() {
            true => (self.decide.next_deadline_us(), Some(self.free_space_at_us)),
            false => (None, None),
        };
        let accepts = match &self.company {
            Company::Alone { acceptor, .. } => acceptor.next_deadline_us(),
            Company::Node { .. } => None,
        };
        let deadlines = [decided, space, last, self.connections.next_deadline_us(), accepts];
        deadlines.into_iter().flatten().min()
    }

    /// Waits for in-flight I/O, frees its buffers and returns the counters.
    fn finish(mut self) -> Exit {
        self.counts.connections = self.connections.counts();
        if self.files.in_flight() > 0 {
            tracing::warn!("{} file operations were in flight when the shard stopped", self.files.in_flight());
        }
        match self.ring.quiesce() {
            Some(quiet) => {
                self.connections.release(&quiet);
                self.files.release(&quiet);
            }
            None => tracing::warn!("timed out waiting for in-flight I/O"),
        }
        Exit::Stopped(self.counts)
    }
}

pub(crate) fn log(level: LogLevel, message: &str) {
    match level {
        LogLevel::Error => tracing::error!("{message}"),
        LogLevel::Warn => tracing::warn!("{message}"),
        LogLevel::Info => tracing::info!("{message}"),
        LogLevel::Debug => tracing::debug!("{message}"),
    }
}
