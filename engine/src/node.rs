//! Runs one reactor thread per shard and supervises them.
//!
//! The calling thread accepts connections and handles shutdown. Invariants:
//! - The listeners refuse connections until every reactor has started.
//! - Shutdown closes the listeners first and completes when all reactors have stopped.
//! - The first fatal error or panic ends the node: the other reactors are halted and not awaited.
//! - The control plane has a further reactor, and clients are accepted only after it reports
//!   [`Action::Ready`](corelog_base::io::Action::Ready).

use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::{self, JoinHandle};

use corelog_base::types::{ShardId, ShardTopology};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::eventfd::{EfdFlags, EventFd};

use crate::metrics::{MetricsCollector, Phase};
use crate::net::distributor::{ConnectionDistributor, ControlCommand, ReactorInbox};
use crate::net::listener::Listener;
use crate::peer::{Connector, PeerTransport, WAITING_LOG_INTERVAL};
use crate::reactor::{
    self, Envelope, Exit, NodeLink, ReactorConfig, ReactorError, ReactorStats, StateMachine, WatchMessage,
};
use crate::runtime::clock;
use crate::runtime::file::DiskFiles;
use crate::runtime::frame_memory::FrameMemory;
use crate::runtime::mesh::MeshEndpoint;
use crate::runtime::notifier::Notifier;
use crate::runtime::stop::Stop;

/// A shard and the resources of its reactor.
pub struct ShardSpec<D> {
    /// The shard.
    pub machine: D,
    /// The data directory and the shard's open files.
    pub files: DiskFiles,
    /// Core to pin the thread to.
    pub cpu: Option<usize>,
}

/// The control plane of a node, and the peer thread if it has one.
pub struct ControlSpec<'a, D> {
    /// The control plane and the resources of its reactor.
    pub reactor: ShardSpec<D>,
    /// Carries the connections to other nodes, and those of the controller listener.
    pub peers: Option<&'a PeerTransport>,
}

/// Runs `shards`, given in id order, until all have stopped or one fails. Calls `ready` once clients are accepted.
/// `config.cpu` is ignored. Only tests and benchmarks of the reactor omit `control`.
///
/// After [`Exit::Fatal`] or an error, other reactors may still be running and the caller must exit the process.
///
/// # Errors
/// A reactor could not start, or its I/O backend failed.
pub fn run<D: StateMachine + Send + 'static>(
    config: ReactorConfig,
    listeners: Vec<Listener>,
    shards: Vec<ShardSpec<D>>,
    control: Option<ControlSpec<'_, D>>,
    stop: Stop,
    ready: impl FnOnce(),
) -> Result<Exit, ReactorError> {
    assert!(!shards.is_empty(), "a node has a shard");
    assert!(listeners.len() <= config.listener_names.len(), "every listener has a name");
    Node::start(config, listeners, shards, control, stop)?.run(ready)
}

/// Status report of a reactor thread.
enum ThreadStatus {
    Started,
    /// The control plane has joined the cluster.
    Ready,
    Ended(Result<Exit, ReactorError>),
    Panicked,
}

/// Reports a reactor thread's status to the supervisor, including a panic.
#[derive(Clone)]
struct StatusSender {
    shard: ShardId,
    status: Sender<(ShardId, ThreadStatus)>,
    wakeup: Arc<EventFd>,
}

impl StatusSender {
    fn send(&self, status: ThreadStatus) {
        // The receiver is gone once the node has ended.
        let _ = self.status.send((self.shard, status));
        let _ = self.wakeup.write(1);
    }
}

impl Drop for StatusSender {
    fn drop(&mut self) {
        if thread::panicking() {
            self.send(ThreadStatus::Panicked);
        }
    }
}

/// A node that does not accept clients yet.
struct Joining {
    connector: Option<Connector>,
    log_at_us: u64,
}

struct Node {
    joining: Option<Joining>,
    /// The client listeners, until the node is ready and passes them to the distributor.
    listeners: Vec<Listener>,
    distributor: ConnectionDistributor,
    stop: Stop,
    inboxes: Vec<Arc<ReactorInbox>>,
    threads: Vec<JoinHandle<()>>,
    status: Receiver<(ShardId, ThreadStatus)>,
    /// Readable when a status report is queued.
    wakeup: Arc<EventFd>,
    counts: ReactorStats,
    /// Reactors that have not started yet.
    starting: usize,
    running: usize,
    is_stopping: bool,
    metrics: Option<MetricsCollector>,
}

impl Node {
    fn start<D: StateMachine + Send + 'static>(
        config: ReactorConfig,
        listeners: Vec<Listener>,
        mut shards: Vec<ShardSpec<D>>,
        control: Option<ControlSpec<'_, D>>,
        stop: Stop,
    ) -> Result<Self, ReactorError> {
        let shard_count = shards.len();
        let has_control = control.is_some();
        let peers = control.as_ref().and_then(|control| control.peers);
        shards.extend(control.map(|control| control.reactor));

        let failed = |error: io::Error| ReactorError::new("cannot set up cross-shard communication", error);
        let notifiers =
            shards.iter().map(|_| Notifier::new().map(Arc::new)).collect::<Result<Vec<_>, _>>().map_err(failed)?;
        let pool_notifiers = notifiers.iter().cloned().map(Some).collect();
        let memories = FrameMemory::shared(config.frame_memory_bytes, config.request_bytes_max, pool_notifiers);
        let inboxes: Vec<_> =
            notifiers.iter().map(|notifier| Arc::new(ReactorInbox::new(Arc::clone(notifier)))).collect();
        let wakeup = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK);
        let wakeup = Arc::new(wakeup.map_err(|errno| failed(errno.into()))?);
        let (sender, status) = mpsc::channel();
        let count = shards.len();
        let connector = peers.map(|peers| peers.attach(&inboxes));
        if let (Some(watch), Some(control)) = (&config.log_dir_watch, inboxes.get(shard_count)) {
            watch.send(WatchMessage::Started(Arc::clone(control)));
        }
        let distributor = ConnectionDistributor::new(&inboxes[..shard_count], reactor::limiter(&config));
        let log_at_us = clock::monotonic_us() + WAITING_LOG_INTERVAL.as_micros() as u64;
        let mut node = Self {
            joining: has_control.then(|| Joining { connector: connector.clone(), log_at_us }),
            listeners,
            distributor,
            stop,
            inboxes,
            threads: Vec::with_capacity(count),
            status,
            wakeup,
            counts: ReactorStats::default(),
            starting: count,
            running: count,
            is_stopping: false,
            metrics: config.metrics.clone(),
        };
        let endpoints = MeshEndpoint::<Envelope<D::Message>>::all(&notifiers);
        let topology = |id| ShardTopology { shard_id: ShardId(id), shard_count: shard_count as u32 };
        let resources = (0..).map(topology).zip(endpoints).zip(memories);
        for (spec, ((topology, mesh), memory)) in shards.into_iter().zip(resources) {
            let config = ReactorConfig { cpu: spec.cpu, ..config.clone() };
            let inbox = Arc::clone(&node.inboxes[usize::from(topology.shard_id.0)]);
            let reporter =
                StatusSender { shard: topology.shard_id, status: sender.clone(), wakeup: Arc::clone(&node.wakeup) };
            let ready_reporter = reporter.clone();
            let on_ready = Box::new(move || ready_reporter.send(ThreadStatus::Ready));
            let link = NodeLink {
                inbox,
                mesh,
                connector: connector.clone(),
                log_dir_watch: config.log_dir_watch.clone(),
                on_ready,
            };
            let name = match topology.shard_id == topology.control_id() {
                true => "control".to_owned(),
                false => format!("shard-{}", topology.shard_id.0),
            };
            let thread = thread::Builder::new().name(name).spawn(move || {
                let ready = || reporter.send(ThreadStatus::Started);
                let ended = reactor::run(&config, topology, link, memory, spec.files, spec.machine, ready);
                reporter.send(ThreadStatus::Ended(ended));
            });
            match thread {
                Ok(thread) => node.threads.push(thread),
                Err(error) => {
                    node.command(ControlCommand::Halt);
                    return Err(ReactorError::new("cannot start a thread", error));
                }
            }
        }
        Ok(node)
    }

    fn run(mut self, ready: impl FnOnce()) -> Result<Exit, ReactorError> {
        let mut ready = Some(ready);
        while self.running > 0 {
            self.wait()?;
            // Only resets the eventfd. The reports are in the channel.
            let _ = self.wakeup.read();
            while let Ok((shard, status)) = self.status.try_recv() {
                if let Some(end) = self.handle_status(shard, status) {
                    self.command(ControlCommand::Halt);
                    return end;
                }
            }
            self.log_while_joining();
            if self.is_ready()
                && let Some(ready) = ready.take()
            {
                if let Err(error) = self.distributor.listen(std::mem::take(&mut self.listeners)) {
                    self.command(ControlCommand::Halt);
                    return Err(ReactorError::new("cannot listen", error));
                }
                ready();
            }
            if let Some(cause) = self.stop.take()
                && !self.is_stopping
            {
                tracing::info!("stopping: {cause}");
                self.begin_stop();
            }
            if self.is_ready() {
                self.distributor.accept(clock::monotonic_us());
            }
        }
        for thread in self.threads {
            // Every thread has already reported its result.
            let _ = thread.join();
        }
        Ok(Exit::Stopped(self.counts))
    }

    fn is_ready(&self) -> bool {
        self.starting == 0 && self.joining.is_none()
    }

    fn log_while_joining(&mut self) {
        let now_us = clock::monotonic_us();
        let Some(joining) = self.joining.as_mut().filter(|joining| now_us >= joining.log_at_us) else { return };
        joining.log_at_us = now_us + WAITING_LOG_INTERVAL.as_micros() as u64;
        let unreachable = joining.connector.as_ref().map(Connector::unreachable).unwrap_or_default();
        let detail = if unreachable.is_empty() { "" } else { "; cannot connect to " };
        tracing::warn!(
            "not ready: waiting to register with the active controller, which needs a majority of the voters{detail}{}",
            unreachable.join(", ")
        );
    }

    /// Blocks until a connection, a status report or a shutdown request arrives.
    fn wait(&self) -> Result<(), ReactorError> {
        let failed = |errno: Errno| ReactorError::new("cannot wait for connections", errno.into());
        let mut descriptors = vec![self.wakeup.as_fd(), self.stop.descriptor()];
        if self.is_ready() {
            descriptors.extend(self.distributor.sockets());
        }
        let mut polled: Vec<_> =
            descriptors.into_iter().map(|descriptor| PollFd::new(descriptor, PollFlags::POLLIN)).collect();

        let deadline_us =
            self.joining.as_ref().map(|joining| joining.log_at_us).or(self.distributor.next_deadline_us());
        let remaining_us = deadline_us.map(|at| at.saturating_sub(clock::monotonic_us()));
        let timeout = remaining_us
            .map_or(PollTimeout::NONE, |us| PollTimeout::try_from(us.div_ceil(1_000)).unwrap_or(PollTimeout::MAX));
        match poll(&mut polled, timeout) {
            Ok(_) | Err(Errno::EINTR) => Ok(()),
            Err(errno) => Err(failed(errno)),
        }
    }

    /// Handles a status report. Returns the node's result if it must end immediately.
    fn handle_status(&mut self, shard: ShardId, status: ThreadStatus) -> Option<Result<Exit, ReactorError>> {
        match status {
            ThreadStatus::Started => self.starting -= 1,
            ThreadStatus::Ready => self.joining = None,
            ThreadStatus::Ended(Ok(Exit::Stopped(counts))) => {
                self.counts.add(&counts);
                self.running -= 1;
                if !self.is_stopping {
                    self.begin_stop();
                }
            }
            ThreadStatus::Ended(end) => return Some(end),
            ThreadStatus::Panicked => {
                let message = format!("the thread of shard {} panicked; this is a bug: see above", shard.0);
                tracing::error!("{message}");
                return Some(Ok(Exit::Fatal { message }));
            }
        }
        None
    }

    fn begin_stop(&mut self) {
        self.is_stopping = true;
        if let Some(collector) = &self.metrics {
            collector.enter(Phase::Stopping);
        }
        self.listeners.clear();
        self.distributor.close();
        self.command(ControlCommand::Stop);
    }

    fn command(&self, command: ControlCommand) {
        self.inboxes.iter().for_each(|inbox| inbox.command(command));
    }
}
