//! Runs one reactor thread per shard and supervises them.
//!
//! The calling thread accepts connections and handles shutdown. Invariants:
//! - Connections are accepted only after every reactor has started.
//! - Shutdown closes the listener first and completes when all reactors have stopped.
//! - The first fatal error or panic ends the node: the other reactors are halted and not awaited.
//! - A single shard runs directly on the calling thread.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::{self, JoinHandle};

use corelog_shard::types::{ShardId, ShardTopology};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::eventfd::{EfdFlags, EventFd};

use crate::metrics::{Panel, Phase};
use crate::net::distributor::{Door, Order, Reception};
use crate::net::listener::Listener;
use crate::reactor::{self, Company, Counts, Decide, Exit, HostConfig, HostError};
use crate::runtime::clock;
use crate::runtime::file::DiskFiles;
use crate::runtime::frame_memory::FrameMemory;
use crate::runtime::mesh::Post;
use crate::runtime::notifier::Bell;
use crate::runtime::stop::Stop;

/// A shard and the resources of its reactor.
pub struct Member<D> {
    /// The shard.
    pub decide: D,
    /// The data directory and the shard's open files.
    pub files: DiskFiles,
    /// Core to pin the thread to.
    pub cpu: Option<usize>,
}

/// Runs `members`, given in shard order, until all have stopped or one fails. Calls `ready` once clients are accepted.
/// `config.cpu` is ignored.
///
/// After [`Exit::Fatal`] or an error, other reactors may still be running and the caller must exit the process.
///
/// # Errors
/// A reactor could not start, or its I/O backend failed.
pub fn run<D: Decide + Send + 'static>(
    config: HostConfig,
    listener: Listener,
    mut members: Vec<Member<D>>,
    stop: Stop,
    ready: impl FnOnce(SocketAddr),
) -> Result<Exit, HostError> {
    if members.len() == 1
        && let Some(Member { decide, files, cpu }) = members.pop()
    {
        return reactor::run(HostConfig { cpu, ..config }, listener, files, decide, stop, ready);
    }
    Node::start(config, listener, members, stop)?.run(ready)
}

/// Status report of a reactor thread.
enum News {
    Runs,
    Ended(Result<Exit, HostError>),
    Panicked,
}

/// Reports a reactor thread's status to the supervisor, including a panic.
struct Voice {
    shard: ShardId,
    news: Sender<(ShardId, News)>,
    rung: Arc<EventFd>,
}

impl Voice {
    fn say(&self, news: News) {
        // The receiver is gone once the node has ended.
        let _ = self.news.send((self.shard, news));
        let _ = self.rung.write(1);
    }
}

impl Drop for Voice {
    fn drop(&mut self) {
        if thread::panicking() {
            self.say(News::Panicked);
        }
    }
}

struct Node {
    address: SocketAddr,
    door: Door,
    stop: Stop,
    receptions: Vec<Arc<Reception>>,
    threads: Vec<JoinHandle<()>>,
    news: Receiver<(ShardId, News)>,
    /// Readable when a status report is queued.
    rung: Arc<EventFd>,
    counts: Counts,
    /// Reactors that have not started yet.
    starting: usize,
    left: usize,
    is_stopping: bool,
    metrics: Option<Panel>,
}

impl Node {
    fn start<D: Decide + Send + 'static>(
        config: HostConfig,
        listener: Listener,
        members: Vec<Member<D>>,
        stop: Stop,
    ) -> Result<Self, HostError> {
        let failed = |error: io::Error| HostError::new("cannot set up cross-shard communication", error);
        let bells = members.iter().map(|_| Bell::new().map(Arc::new)).collect::<Result<Vec<_>, _>>().map_err(failed)?;
        let for_bells = bells.iter().cloned().map(Some).collect();
        let memories = FrameMemory::shared(config.frame_memory_bytes, config.request_bytes_max, for_bells);
        reactor::warn_of_short_memory(&config, &memories[0]);
        let receptions: Vec<_> = bells.iter().map(|bell| Arc::new(Reception::new(Arc::clone(bell)))).collect();
        let rung = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK);
        let rung = Arc::new(rung.map_err(|errno| failed(errno.into()))?);
        let (sender, news) = mpsc::channel();
        let address = listener.address();
        let door = Door::new(listener.into_nonblocking().map_err(failed)?, &receptions, reactor::gate(&config));
        let count = members.len();
        let mut node = Self {
            address,
            door,
            stop,
            receptions,
            threads: Vec::with_capacity(count),
            news,
            rung,
            counts: Counts::default(),
            starting: count,
            left: count,
            is_stopping: false,
            metrics: config.metrics.clone(),
        };
        let posts = Post::<D::Message>::all(&bells);
        let shares = ShardTopology::all(count as u32).zip(posts).zip(memories);
        for (member, ((seat, post), memory)) in members.into_iter().zip(shares) {
            let config = HostConfig { cpu: member.cpu, ..config.clone() };
            let reception = Arc::clone(&node.receptions[usize::from(seat.me.0)]);
            let voice = Voice { shard: seat.me, news: sender.clone(), rung: Arc::clone(&node.rung) };
            let thread = thread::Builder::new().name(format!("shard-{}", seat.me.0)).spawn(move || {
                let company = Company::Node { reception, post };
                let ready = || voice.say(News::Runs);
                let ended = reactor::run_among(&config, seat, company, memory, member.files, member.decide, ready);
                voice.say(News::Ended(ended));
            });
            match thread {
                Ok(thread) => node.threads.push(thread),
                Err(error) => {
                    node.order(Order::Halt);
                    return Err(HostError::new("cannot start a thread", error));
                }
            }
        }
        Ok(node)
    }

    fn run(mut self, ready: impl FnOnce(SocketAddr)) -> Result<Exit, HostError> {
        let mut ready = Some(ready);
        while self.left > 0 {
            self.wait()?;
            // Only resets the eventfd. The reports are in the channel.
            let _ = self.rung.read();
            while let Ok((shard, news)) = self.news.try_recv() {
                if let Some(end) = self.heard(shard, news) {
                    self.order(Order::Halt);
                    return end;
                }
            }
            if self.starting == 0
                && let Some(ready) = ready.take()
            {
                ready(self.address);
            }
            if let Some(who) = self.stop.take()
                && !self.is_stopping
            {
                tracing::info!("stopping: {who}");
                self.begin_stop();
            }
            if self.starting == 0 {
                self.door.accept(clock::monotonic_us());
            }
        }
        for thread in self.threads {
            // Every thread has already reported its result.
            let _ = thread.join();
        }
        Ok(Exit::Stopped(self.counts))
    }

    /// Blocks until a connection, a status report or a shutdown request arrives.
    fn wait(&self) -> Result<(), HostError> {
        let failed = |errno: Errno| HostError::new("cannot wait for connections", errno.into());
        let mut descriptors = vec![self.rung.as_fd(), self.stop.descriptor()];
        descriptors.extend(self.door.socket().filter(|_| self.starting == 0));
        let mut polled: Vec<_> =
            descriptors.into_iter().map(|descriptor| PollFd::new(descriptor, PollFlags::POLLIN)).collect();
        let left_us = self.door.next_deadline_us().map(|at| at.saturating_sub(clock::monotonic_us()));
        let timeout = left_us
            .map_or(PollTimeout::NONE, |us| PollTimeout::try_from(us.div_ceil(1_000)).unwrap_or(PollTimeout::MAX));
        match poll(&mut polled, timeout) {
            Ok(_) | Err(Errno::EINTR) => Ok(()),
            Err(errno) => Err(failed(errno)),
        }
    }

    /// Handles a status report. Returns the node's result if it must end immediately.
    fn heard(&mut self, shard: ShardId, news: News) -> Option<Result<Exit, HostError>> {
        match news {
            News::Runs => self.starting -= 1,
            News::Ended(Ok(Exit::Stopped(counts))) => {
                self.counts.add(&counts);
                self.left -= 1;
                if !self.is_stopping {
                    self.begin_stop();
                }
            }
            News::Ended(end) => return Some(end),
            News::Panicked => {
                let message = format!("the thread of shard {} panicked; this is a bug: see above", shard.0);
                tracing::error!("{message}");
                return Some(Ok(Exit::Fatal { message }));
            }
        }
        None
    }

    fn begin_stop(&mut self) {
        self.is_stopping = true;
        if let Some(panel) = &self.metrics {
            panel.enter(Phase::Stopping);
        }
        self.door.close();
        self.order(Order::Stop);
    }

    fn order(&self, order: Order) {
        self.receptions.iter().for_each(|reception| reception.order(order));
    }
}
