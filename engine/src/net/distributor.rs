//! Accepts connections for a multi-shard node and distributes them to the reactors.
//!
//! Accepting runs on its own thread. If the reactors accepted on their rings, the kernel's exclusive wake-up would keep
//! handing connections to a stalled one.
//!
//! The distributor applies the node-wide limits, picks the responsive reactor with the fewest connections, and never
//! blocks on a reactor.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::net::TcpListener;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use corelog_base::types::ListenerId;
use nix::errno::Errno;

use super::connections::AcceptedConnection;
use super::handoff::PeerEvent;
use super::limiter::ConnectionLimiter;
use super::listener::{ACCEPT_BACKOFF_US, Listener};
use crate::runtime::mesh::Mailbox;
use crate::runtime::notifier::Notifier;
use crate::runtime::slot::Slot;

/// Accepts per listener and call, so that shutdown requests are not starved.
const ACCEPT_BATCH: usize = 64;
/// A reactor that leaves a connection in its inbox for this long is skipped until it catches up.
const STALLED_US: u64 = 50_000;

/// A command from the node to a reactor, in increasing severity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(crate) enum ControlCommand {
    None,
    /// Shut down gracefully.
    Stop,
    /// Stop immediately because another shard failed.
    Halt,
}

/// New connections and commands for one reactor.
pub(crate) struct ReactorInbox {
    notifier: Arc<Notifier>,
    connections: Mailbox<AcceptedConnection>,
    peer_events: Mailbox<PeerEvent>,
    log_dir_test: Slot<Option<u8>>,
    command: AtomicU8,
    /// Totals reported by the reactor: connections received, and the wrapping difference to those it has. Moves count too.
    taken: AtomicU64,
    closed: AtomicU64,
}

impl ReactorInbox {
    pub(crate) fn new(notifier: Arc<Notifier>) -> Self {
        Self {
            notifier,
            connections: Mailbox::new(),
            peer_events: Mailbox::new(),
            log_dir_test: Slot::default(),
            command: AtomicU8::new(ControlCommand::None as u8),
            taken: AtomicU64::new(0),
            closed: AtomicU64::new(0),
        }
    }

    pub(crate) fn notifier(&self) -> &Notifier {
        &self.notifier
    }

    /// Sends a command and wakes the reactor. The most severe command so far stays in effect.
    pub(crate) fn command(&self, command: ControlCommand) {
        self.command.fetch_max(command as u8, Ordering::Release);
        self.notifier.notify();
    }

    pub(crate) fn current_command(&self) -> ControlCommand {
        match self.command.load(Ordering::Acquire) {
            command if command == ControlCommand::Halt as u8 => ControlCommand::Halt,
            command if command == ControlCommand::Stop as u8 => ControlCommand::Stop,
            _ => ControlCommand::None,
        }
    }

    /// Drains the new connections. Called by the reactor.
    pub(crate) fn take(&self, each: impl FnMut(AcceptedConnection)) {
        if let Some(mut connections) = self.connections.take() {
            connections.0.drain(..).for_each(each);
            self.connections.recycle(connections);
        }
    }

    /// Queues an event and wakes the reactor. Called by the peer thread only.
    pub(crate) fn put_peer_event(&self, event: PeerEvent) {
        self.peer_events.put(&mut VecDeque::from([event]));
        self.notifier.notify();
    }

    /// Takes the peer thread's events. Called by the reactor.
    pub(crate) fn take_peer_events(&self) -> VecDeque<PeerEvent> {
        self.peer_events.take().map(|batch| batch.0).unwrap_or_default()
    }

    /// Reports the log directory that is being tested, in place of an unread report, and wakes the reactor.
    pub(crate) fn put_log_dir_test(&self, number: Option<u8>) {
        drop(self.log_dir_test.replace(Some(Box::new(number))));
        self.notifier.notify();
    }

    /// Takes that report. Called by the reactor.
    pub(crate) fn take_log_dir_test(&self) -> Option<Option<u8>> {
        self.log_dir_test.take().map(|number| *number)
    }

    /// Publishes the totals of received and closed connections. Called by the reactor.
    pub(crate) fn report(&self, taken: u64, closed: u64) {
        if self.closed.load(Ordering::Relaxed) != closed {
            self.closed.store(closed, Ordering::Relaxed);
        }
        if self.taken.load(Ordering::Relaxed) != taken {
            self.taken.store(taken, Ordering::Relaxed);
        }
    }
}

/// The distributor's state for one reactor.
struct ReactorHandle {
    inbox: Arc<ReactorInbox>,
    outgoing: VecDeque<AcceptedConnection>,
    assigned: u64,
    /// The reactor's received count when it last made progress or had an empty inbox.
    taken: u64,
    taken_at_us: u64,
}

impl ReactorHandle {
    fn open(&self) -> u64 {
        self.assigned.wrapping_sub(self.inbox.closed.load(Ordering::Relaxed))
    }

    /// Whether the reactor has stopped draining its inbox.
    fn is_stalled(&mut self, now_us: u64) -> bool {
        let taken = self.inbox.taken.load(Ordering::Relaxed);
        if taken == self.assigned || taken != self.taken {
            self.taken = taken;
            self.taken_at_us = now_us;
        }
        now_us - self.taken_at_us > STALLED_US
    }

    fn assign(&mut self, accepted: AcceptedConnection) {
        self.assigned += 1;
        self.outgoing.push_back(accepted);
        self.inbox.connections.put(&mut self.outgoing);
        self.inbox.notifier.notify();
    }
}

/// The listening sockets of a multi-shard node.
pub(crate) struct ConnectionDistributor {
    /// Indexed by [`ListenerId`]. Empty before [`Self::listen`] and once closed.
    sockets: Vec<TcpListener>,
    reactors: Vec<ReactorHandle>,
    limiter: ConnectionLimiter,
    /// End of the back-off after an accept error.
    retry_at_us: Option<u64>,
    /// The listener served first. It rotates, so that none is starved while descriptors are scarce.
    first: usize,
}

impl ConnectionDistributor {
    pub(crate) fn new(inboxes: &[Arc<ReactorInbox>], limiter: ConnectionLimiter) -> Self {
        let reactor = |inbox: &Arc<ReactorInbox>| ReactorHandle {
            inbox: Arc::clone(inbox),
            outgoing: VecDeque::new(),
            assigned: 0,
            taken: 0,
            taken_at_us: 0,
        };
        let reactors = inboxes.iter().map(reactor).collect();
        Self { sockets: Vec::new(), reactors, limiter, retry_at_us: None, first: 0 }
    }

    /// Opens the listeners, given in [`ListenerId`] order, to clients.
    pub(crate) fn listen(&mut self, listeners: Vec<Listener>) -> io::Result<()> {
        for listener in listeners {
            listener.listen()?;
            self.sockets.push(listener.into_nonblocking()?);
        }
        Ok(())
    }

    /// Returns the sockets to poll, unless backing off or closed.
    pub(crate) fn sockets(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        let sockets = if self.retry_at_us.is_none() { self.sockets.as_slice() } else { &[] };
        sockets.iter().map(AsFd::as_fd)
    }

    /// End of the current back-off.
    pub(crate) fn next_deadline_us(&self) -> Option<u64> {
        self.retry_at_us
    }

    /// Accepts a batch of pending connections without blocking.
    pub(crate) fn accept(&mut self, now_us: u64) {
        if self.retry_at_us.is_some_and(|at| now_us < at) {
            return;
        }
        self.retry_at_us = None;
        let count = self.sockets.len();
        self.first = (self.first + 1) % count.max(1);
        for index in (self.first..count).chain(0..self.first) {
            if self.retry_at_us.is_none() {
                self.accept_from(ListenerId(index as u8), now_us);
            }
        }
    }

    fn accept_from(&mut self, listener: ListenerId, now_us: u64) {
        for _ in 0..ACCEPT_BATCH {
            match self.sockets[usize::from(listener.0)].accept() {
                Ok(connection) => {
                    let accepted = AcceptedConnection::admit(&mut self.limiter, connection, listener, now_us);
                    self.assign(accepted, now_us);
                }
                Err(error) => match error.kind() {
                    ErrorKind::WouldBlock => return,
                    ErrorKind::ConnectionAborted | ErrorKind::Interrupted => {}
                    _ => {
                        self.retry_at_us = Some(now_us + ACCEPT_BACKOFF_US);
                        let reason = Errno::from_raw(error.raw_os_error().unwrap_or_default()).desc();
                        tracing::warn!("cannot accept connections, retrying shortly ({} open): {reason}", self.open());
                        return;
                    }
                },
            }
        }
    }

    /// Closes the listening sockets.
    pub(crate) fn close(&mut self) {
        self.sockets.clear();
        self.retry_at_us = None;
    }

    fn open(&self) -> u64 {
        self.reactors.iter().map(ReactorHandle::open).sum()
    }

    fn assign(&mut self, accepted: AcceptedConnection, now_us: u64) {
        let ranked = self.reactors.iter_mut().map(|reactor| ((reactor.is_stalled(now_us), reactor.open()), reactor));
        let (_, least_loaded) = ranked.min_by_key(|(rank, _)| *rank).expect("a node has at least one reactor");
        least_loaded.assign(accepted);
    }
}

#[cfg(test)]
mod tests {
    use std::net::{SocketAddr, TcpStream};

    use super::*;
    use crate::net::limiter::ConnectionQuota;

    struct Node {
        distributor: ConnectionDistributor,
        inboxes: Vec<Arc<ReactorInbox>>,
        address: SocketAddr,
        clients: Vec<TcpStream>,
        taken: Vec<u64>,
        closed: Vec<u64>,
    }

    impl Node {
        fn new(reactors: usize) -> Self {
            let listener = Listener::bind("127.0.0.1:0".parse().unwrap()).unwrap();
            let inbox = |_| Arc::new(ReactorInbox::new(Arc::new(Notifier::new().unwrap())));
            let inboxes: Vec<_> = (0..reactors).map(inbox).collect();
            let address = listener.address();
            let limiter = ConnectionLimiter::new(ConnectionQuota::default(), usize::MAX);
            let mut distributor = ConnectionDistributor::new(&inboxes, limiter);
            distributor.listen(vec![listener]).unwrap();
            Self {
                distributor,
                inboxes,
                address,
                clients: Vec::new(),
                taken: vec![0; reactors],
                closed: vec![0; reactors],
            }
        }

        /// Connects a client, then lets the reactors in `run` drain their inboxes.
        fn connect(&mut self, now_us: u64, run: &[usize]) {
            self.clients.push(TcpStream::connect(self.address).unwrap());
            let socket =
                nix::poll::PollFd::new(self.distributor.sockets().next().unwrap(), nix::poll::PollFlags::POLLIN);
            assert_eq!(nix::poll::poll(&mut [socket], 20_000u16), Ok(1));
            self.distributor.accept(now_us);
            for &reactor in run {
                if self.inboxes[reactor].notifier().take_pending() {
                    self.run(reactor);
                }
            }
        }

        /// Drains one inbox and reports its totals.
        fn run(&mut self, reactor: usize) {
            let inbox = &self.inboxes[reactor];
            inbox.take(|_| self.taken[reactor] += 1);
            inbox.report(self.taken[reactor], self.closed[reactor]);
        }
    }

    #[test]
    fn least_loaded_reactor_is_chosen() {
        let mut node = Node::new(3);
        (0..30).for_each(|_| node.connect(1, &[0, 1, 2]));
        assert_eq!(node.taken, [10, 10, 10]);
        node.closed[1] = 5;
        node.run(1);
        (0..5).for_each(|_| node.connect(2, &[0, 1, 2]));
        assert_eq!(node.taken, [10, 15, 10]);
    }

    #[test]
    fn stalled_reactor_is_skipped() {
        let mut node = Node::new(2);
        node.connect(1_000, &[1]);
        node.connect(2_000, &[1]);
        node.connect(3_000, &[1]);
        assert_eq!((node.distributor.reactors[0].assigned, node.taken[1]), (2, 1), "stall not detected yet");
        (0..10).for_each(|at| node.connect(1_001 + STALLED_US + at, &[1]));
        assert_eq!((node.distributor.reactors[0].assigned, node.taken[1]), (2, 11));
        // The reactor recovers and gets the next connections.
        node.run(0);
        (0..5).for_each(|at| node.connect(9_000_000 + at, &[0, 1]));
        assert_eq!(node.taken, [7, 11]);
    }

    #[test]
    fn most_severe_command_wins() {
        let inbox = ReactorInbox::new(Arc::new(Notifier::new().unwrap()));
        assert_eq!((inbox.current_command(), inbox.notifier().take_pending()), (ControlCommand::None, false));
        for (command, expected) in [
            (ControlCommand::Stop, ControlCommand::Stop),
            (ControlCommand::Halt, ControlCommand::Halt),
            (ControlCommand::Stop, ControlCommand::Halt),
        ] {
            inbox.command(command);
            assert_eq!((inbox.current_command(), inbox.notifier().take_pending()), (expected, true));
        }
    }
}
