//! Accepts connections for a multi-shard node and distributes them to the reactors.
//!
//! Accepting runs on its own thread. If the reactors accepted on their rings, the kernel's exclusive wake-up would keep
//! handing connections to a stalled one.
//!
//! The distributor applies the node-wide limits, picks the responsive reactor with the fewest connections, and never
//! blocks on a reactor.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::net::TcpListener;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use nix::errno::Errno;

use super::connections::Arrival;
use super::limiter::Gate;
use super::listener::REST_US;
use crate::runtime::mesh::Mailbox;
use crate::runtime::notifier::Bell;

/// Accepts per call, so that shutdown requests are not starved.
const ACCEPTS_PER_LOOK: usize = 64;
/// A reactor that leaves a connection in its inbox for this long is skipped until it catches up.
const STALLED_US: u64 = 50_000;

/// A command from the node to a reactor, in increasing severity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(crate) enum Order {
    None,
    /// Shut down gracefully.
    Stop,
    /// Stop immediately because another shard failed.
    Halt,
}

/// New connections and commands for one reactor.
pub(crate) struct Reception {
    bell: Arc<Bell>,
    arrivals: Mailbox<Arrival>,
    order: AtomicU8,
    /// Totals reported by the reactor: connections received and connections closed.
    taken: AtomicU64,
    gone: AtomicU64,
}

impl Reception {
    pub(crate) fn new(bell: Arc<Bell>) -> Self {
        let (taken, gone) = (AtomicU64::new(0), AtomicU64::new(0));
        Self { bell, arrivals: Mailbox::new(), order: AtomicU8::new(Order::None as u8), taken, gone }
    }

    pub(crate) fn bell(&self) -> &Bell {
        &self.bell
    }

    /// Sends a command and wakes the reactor. The most severe command so far stays in effect.
    pub(crate) fn order(&self, order: Order) {
        self.order.fetch_max(order as u8, Ordering::Release);
        self.bell.notify();
    }

    pub(crate) fn ordered(&self) -> Order {
        match self.order.load(Ordering::Acquire) {
            order if order == Order::Halt as u8 => Order::Halt,
            order if order == Order::Stop as u8 => Order::Stop,
            _ => Order::None,
        }
    }

    /// Drains the new connections. Called by the reactor.
    pub(crate) fn take(&self, each: impl FnMut(Arrival)) {
        if let Some(mut arrivals) = self.arrivals.take() {
            arrivals.0.drain(..).for_each(each);
            self.arrivals.give_back(arrivals);
        }
    }

    /// Publishes the totals of received and closed connections. Called by the reactor.
    pub(crate) fn report(&self, taken: u64, gone: u64) {
        if self.gone.load(Ordering::Relaxed) != gone {
            self.gone.store(gone, Ordering::Relaxed);
        }
        if self.taken.load(Ordering::Relaxed) != taken {
            self.taken.store(taken, Ordering::Relaxed);
        }
    }
}

/// The distributor's state for one reactor.
struct Host {
    reception: Arc<Reception>,
    arriving: VecDeque<Arrival>,
    given: u64,
    /// The reactor's received count when it last made progress or had an empty inbox.
    taken: u64,
    taken_at_us: u64,
}

impl Host {
    fn open(&self) -> u64 {
        self.given - self.reception.gone.load(Ordering::Relaxed)
    }

    /// Whether the reactor has stopped draining its inbox.
    fn is_stalled(&mut self, now_us: u64) -> bool {
        let taken = self.reception.taken.load(Ordering::Relaxed);
        if taken == self.given || taken != self.taken {
            (self.taken, self.taken_at_us) = (taken, now_us);
        }
        now_us - self.taken_at_us > STALLED_US
    }

    fn give(&mut self, arrival: Arrival) {
        self.given += 1;
        self.arriving.push_back(arrival);
        self.reception.arrivals.put(&mut self.arriving);
        self.reception.bell.notify();
    }
}

/// The listening socket of a multi-shard node.
pub(crate) struct Door {
    socket: Option<TcpListener>,
    hosts: Vec<Host>,
    gate: Gate,
    /// End of the back-off after an accept error.
    again_at_us: Option<u64>,
}

impl Door {
    /// `socket` must be non-blocking.
    pub(crate) fn new(socket: TcpListener, receptions: &[Arc<Reception>], gate: Gate) -> Self {
        let host = |reception: &Arc<Reception>| Host {
            reception: Arc::clone(reception),
            arriving: VecDeque::new(),
            given: 0,
            taken: 0,
            taken_at_us: 0,
        };
        Self { socket: Some(socket), hosts: receptions.iter().map(host).collect(), gate, again_at_us: None }
    }

    /// Returns the socket to poll, unless backing off or closed.
    pub(crate) fn socket(&self) -> Option<BorrowedFd<'_>> {
        self.socket.as_ref().filter(|_| self.again_at_us.is_none()).map(AsFd::as_fd)
    }

    /// End of the current back-off.
    pub(crate) fn next_deadline_us(&self) -> Option<u64> {
        self.again_at_us
    }

    /// Accepts a batch of pending connections without blocking.
    pub(crate) fn accept(&mut self, now_us: u64) {
        if self.again_at_us.is_some_and(|at| now_us < at) {
            return;
        }
        self.again_at_us = None;
        for _ in 0..ACCEPTS_PER_LOOK {
            let Some(socket) = &self.socket else { return };
            match socket.accept() {
                Ok(connection) => {
                    let arrival = Arrival::at(&mut self.gate, connection, now_us);
                    self.give(arrival, now_us);
                }
                Err(error) => match error.kind() {
                    ErrorKind::WouldBlock => return,
                    ErrorKind::ConnectionAborted | ErrorKind::Interrupted => {}
                    _ => {
                        self.again_at_us = Some(now_us + REST_US);
                        let reason = Errno::from_raw(error.raw_os_error().unwrap_or_default()).desc();
                        tracing::warn!("cannot accept connections, retrying shortly ({} open): {reason}", self.open());
                        return;
                    }
                },
            }
        }
    }

    /// Closes the listening socket.
    pub(crate) fn close(&mut self) {
        self.socket = None;
        self.again_at_us = None;
    }

    fn open(&self) -> u64 {
        self.hosts.iter().map(Host::open).sum()
    }

    fn give(&mut self, arrival: Arrival, now_us: u64) {
        let ranked = self.hosts.iter_mut().map(|host| ((host.is_stalled(now_us), host.open()), host));
        let (_, fewest) = ranked.min_by_key(|(rank, _)| *rank).expect("a node has at least one reactor");
        fewest.give(arrival);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::limiter::ConnectionQuota;
    use std::net::{SocketAddr, TcpStream};

    struct Node {
        door: Door,
        receptions: Vec<Arc<Reception>>,
        address: SocketAddr,
        clients: Vec<TcpStream>,
        taken: Vec<u64>,
        gone: Vec<u64>,
    }

    impl Node {
        fn new(hosts: usize) -> Self {
            let socket = TcpListener::bind("127.0.0.1:0").unwrap();
            socket.set_nonblocking(true).unwrap();
            let reception = |_| Arc::new(Reception::new(Arc::new(Bell::new().unwrap())));
            let receptions: Vec<_> = (0..hosts).map(reception).collect();
            let address = socket.local_addr().unwrap();
            let door = Door::new(socket, &receptions, Gate::new(ConnectionQuota::default(), usize::MAX));
            Self { door, receptions, address, clients: Vec::new(), taken: vec![0; hosts], gone: vec![0; hosts] }
        }

        /// Connects a client, then lets the reactors in `run` drain their inboxes.
        fn connect(&mut self, now_us: u64, run: &[usize]) {
            self.clients.push(TcpStream::connect(self.address).unwrap());
            let socket = nix::poll::PollFd::new(self.door.socket().unwrap(), nix::poll::PollFlags::POLLIN);
            assert_eq!(nix::poll::poll(&mut [socket], 20_000u16), Ok(1));
            self.door.accept(now_us);
            for &host in run {
                if self.receptions[host].bell().answer() {
                    self.run(host);
                }
            }
        }

        /// Drains one inbox and reports its totals.
        fn run(&mut self, host: usize) {
            let reception = &self.receptions[host];
            reception.take(|_| self.taken[host] += 1);
            reception.report(self.taken[host], self.gone[host]);
        }
    }

    #[test]
    fn least_loaded_reactor_is_chosen() {
        let mut node = Node::new(3);
        (0..30).for_each(|_| node.connect(1, &[0, 1, 2]));
        assert_eq!(node.taken, [10, 10, 10]);
        node.gone[1] = 5;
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
        assert_eq!((node.door.hosts[0].given, node.taken[1]), (2, 1), "stall not detected yet");
        (0..10).for_each(|at| node.connect(1_001 + STALLED_US + at, &[1]));
        assert_eq!((node.door.hosts[0].given, node.taken[1]), (2, 11));
        // The reactor recovers and gets the next connections.
        node.run(0);
        (0..5).for_each(|at| node.connect(9_000_000 + at, &[0, 1]));
        assert_eq!(node.taken, [7, 11]);
    }

    #[test]
    fn most_severe_command_wins() {
        let reception = Reception::new(Arc::new(Bell::new().unwrap()));
        assert_eq!((reception.ordered(), reception.bell().answer()), (Order::None, false));
        for (order, stands) in [(Order::Stop, Order::Stop), (Order::Halt, Order::Halt), (Order::Stop, Order::Halt)] {
            reception.order(order);
            assert_eq!((reception.ordered(), reception.bell().answer()), (stands, true));
        }
    }
}
