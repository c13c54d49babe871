//! Blocking, single-threaded socket driver for a [`Client`].
//!
//! Sockets are non-blocking and the driver waits only in poll(2). DNS lookup is the one operation that can exceed a
//! timeout.
//!
//! # Examples
//!
//! Creating a topic and producing a record:
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use corelog_client::admin::{self, NewTopic};
//! use corelog_client::client::{Client, ClientConfig};
//! use corelog_client::driver::Driver;
//! use corelog_client::wire::record_batch::NewRecord;
//!
//! let timeout = Duration::from_secs(30);
//! let mut driver = Driver::new(ClientConfig::new(vec!["127.0.0.1:9092".parse()?]));
//! driver.connect(timeout)?;
//!
//! let topic = NewTopic { name: "orders".to_owned(), ..Default::default() };
//! let response = driver.call(admin::create_topics(vec![topic], false))?;
//! for created in admin::decode_create_topics(&response)? {
//!     created.result?;
//! }
//!
//! // A record is refused until the partition count of its topic is known.
//! driver.client_mut().0.track_topic("orders");
//! driver.until(timeout, |client| client.metadata().partition_count("orders")).ok_or("no metadata")?;
//!
//! let record = NewRecord { timestamp: 1_700_000_000_000, value: Some(b"hello"), ..Default::default() };
//! let token = 1;
//! let (client, now) = driver.client_mut();
//! client.produce(now, "orders", None, &record, token).map_err(|error| format!("{error:?}"))?;
//!
//! let delivery = driver.until(timeout, Client::take_delivery).ok_or("not delivered yet")?;
//! assert_eq!(delivery.tokens, [token]);
//! println!("written at offset {}", delivery.result?);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! Consuming in a group until no fetch has completed for a minute:
//!
//! ```no_run
//! use std::ops::ControlFlow;
//! use std::time::Duration;
//!
//! use corelog_client::client::{Client, ClientConfig};
//! use corelog_client::consumer::ReadEvent;
//! use corelog_client::driver::Driver;
//! use corelog_client::group_member::GroupConfig;
//!
//! let timeout = Duration::from_secs(60);
//! let mut driver = Driver::new(ClientConfig::new(vec!["127.0.0.1:9092".parse()?]));
//! driver.client_mut().0.join_group(GroupConfig::new("billing", vec!["orders".to_owned()]));
//!
//! while let Some(event) = driver.until(timeout, Client::take_read) {
//!     let fetched = match event {
//!         ReadEvent::Fetched(fetched) => fetched,
//!         ReadEvent::Failed { error, .. } => return Err(error.into()),
//!     };
//!     let _ = fetched.records(|record| {
//!         println!("{}: {:?}", record.offset, record.value);
//!         ControlFlow::<()>::Continue(())
//!     })?;
//!
//!     // Only offsets that are marked as consumed are committed.
//!     let (client, _) = driver.client_mut();
//!     client.mark_consumed(&fetched.topic, fetched.partition, fetched.next, fetched.leader_epoch);
//!     while let Some(event) = client.take_group_event() {
//!         println!("{event:?}");
//!     }
//! }
//!
//! let (client, now) = driver.client_mut();
//! client.leave_group(now, timeout);
//! driver.until(timeout, |client| client.is_out_of_group().then_some(()));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod set;

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::io::{ErrorKind, IoSlice, Read, Write};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::eventfd::{EfdFlags, EventFd};
use nix::sys::socket::sockopt::SocketError;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, SockaddrStorage, connect, getsockopt, socket};
pub use set::DriverSet;

use crate::address::Address;
use crate::call::{Call, CallError};
use crate::client::{Client, ClientConfig};
use crate::cluster::{Action, ConnectionId};
use crate::connection::{ConnectionError, Response};
use crate::limits::NEXT_ADDRESS_AFTER;
use crate::security::{Security, Stream};

/// After this long without a poll, sockets are read before timeouts are checked, since responses may be waiting.
const POLL_GAP_MAX: Duration = Duration::from_secs(1);

/// Maximum buffers per vectored write.
const IOVECS_MAX: usize = 64;

/// No broker was reachable. Lists each failed address with its error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unreachable(pub Vec<(Address, ConnectionError)>);

impl fmt::Display for Unreachable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (address, error)) in self.0.iter().enumerate() {
            write!(f, "{}no broker can be reached at {address}: {error}", if index > 0 { "; " } else { "" })?;
        }
        Ok(())
    }
}

impl std::error::Error for Unreachable {}

#[derive(Debug)]
struct Socket {
    stream: Stream,
    /// The name that the broker's certificate must have.
    host: String,
    is_open: bool,
    /// Whether a [`DriverSet`] has added it to its epoll instance.
    is_registered: bool,
    /// Start of the connection attempt.
    since: Duration,
    /// Remaining resolved addresses of the host.
    fallbacks: VecDeque<SocketAddr>,
    output: VecDeque<Bytes>,
}

impl Socket {
    /// Returns the events to wait for. The end of a connection attempt is reported as `POLLOUT`.
    fn interest(&self) -> PollFlags {
        if !self.is_open {
            return PollFlags::POLLOUT;
        }
        let can_write = !self.output.is_empty() && !self.stream.awaits_handshake();
        if can_write { PollFlags::POLLIN | PollFlags::POLLOUT } else { PollFlags::POLLIN }
    }

    /// Removes `written` bytes from the front of the output.
    fn advance_output(&mut self, mut written: usize) {
        while written > 0
            && let Some(first) = self.output.front_mut()
        {
            let part = written.min(first.len());
            first.advance(part);
            written -= part;
            if first.is_empty() {
                self.output.pop_front();
            }
        }
    }
}

/// Returns a random number for a member id. Not suitable for secrets.
pub fn random_id() -> u128 {
    let half = || u128::from(std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), std::process::id()));
    half() << 64 | half()
}

/// Interrupts [`Driver::poll`] from another thread.
#[derive(Clone, Debug)]
pub struct Waker(Arc<EventFd>);

impl Waker {
    /// Makes the current or next poll return.
    pub fn wake(&self) {
        // Fails only if the counter would overflow, in which case a wakeup is already pending.
        let _ = self.0.write(1);
    }
}

/// Runs a [`Client`] on real sockets and the system clock.
#[derive(Debug)]
pub struct Driver {
    waker: Option<Waker>,
    /// The descriptor passed to [`Self::watch_reader`], until its reader closes.
    output: Option<OwnedFd>,
    is_reader_closed: bool,
    client: Client,
    security: Security,
    /// Addresses that bypass DNS.
    resolved: BTreeMap<Address, SocketAddr>,
    sockets: BTreeMap<ConnectionId, Socket>,
    started: Instant,
    /// End of the previous poll.
    last_poll: Duration,
    actions: Vec<Action>,
}

impl Driver {
    /// Creates a driver. Connections are opened on demand.
    pub fn new(config: ClientConfig) -> Self {
        let security = config.security.clone();
        let mut client = Client::new(config);
        client.expect_writes();
        Self {
            waker: None,
            output: None,
            is_reader_closed: false,
            client,
            security,
            resolved: BTreeMap::new(),
            sockets: BTreeMap::new(),
            started: Instant::now(),
            last_poll: Duration::ZERO,
            actions: Vec::new(),
        }
    }

    /// Returns a waker for this driver. Fails if the eventfd cannot be created.
    pub fn waker(&mut self) -> std::io::Result<Waker> {
        if let Some(waker) = &self.waker {
            return Ok(waker.clone());
        }
        let waker = Waker(Arc::new(EventFd::from_flags(EfdFlags::EFD_NONBLOCK | EfdFlags::EFD_CLOEXEC)?));
        self.waker = Some(waker.clone());
        Ok(waker)
    }

    /// Makes [`Self::poll`] return when the reader of `output`, typically a pipe, closes. Fails if the descriptor
    /// cannot be duplicated.
    pub fn watch_reader(&mut self, output: BorrowedFd<'_>) -> std::io::Result<()> {
        self.output = Some(output.try_clone_to_owned()?);
        Ok(())
    }

    /// Returns whether the reader watched by [`Self::watch_reader`] has closed.
    pub fn is_reader_closed(&self) -> bool {
        self.is_reader_closed
    }

    /// Connects to `socket` in place of `address`. TLS still verifies the host name of `address`.
    pub fn resolve_as(&mut self, address: Address, socket: SocketAddr) {
        self.resolved.insert(address, socket);
    }

    /// Returns the security settings of its connections.
    pub fn security(&self) -> &Security {
        &self.security
    }

    /// Returns the client.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the client and the current time. Changes take effect at the next [`Self::poll`].
    pub fn client_mut(&mut self) -> (&mut Client, Duration) {
        (&mut self.client, self.started.elapsed())
    }

    /// Performs pending I/O. Blocks for up to `wait_max` unless the client has new events.
    pub fn poll(&mut self, wait_max: Duration) {
        let event_count = self.client.event_count();
        let is_late = self.started.elapsed() > self.last_poll + POLL_GAP_MAX;
        let is_woken = is_late && self.poll_sockets(Duration::ZERO);
        self.run_actions();

        // The caller must see new events before the driver blocks.
        let now = self.started.elapsed();
        let wait_max = if is_woken || self.client.event_count() > event_count { Duration::ZERO } else { wait_max };
        let deadlines = [self.client.deadline(now), self.next_address_at()].into_iter().flatten();
        let until = deadlines.map(|at| at.saturating_sub(now)).fold(wait_max, Duration::min);
        self.poll_sockets(until);

        self.try_fallback_addresses(self.started.elapsed());
        self.run_actions();
        self.last_poll = self.started.elapsed();
    }

    /// Waits for socket readiness, then reads and writes. Returns whether the waker fired.
    fn poll_sockets(&mut self, wait_max: Duration) -> bool {
        let (ready, is_woken) = self.wait(wait_max);
        for (id, flags) in ready {
            if flags.intersects(PollFlags::POLLOUT | PollFlags::POLLERR | PollFlags::POLLHUP) {
                self.writable(id);
            }
            if flags.intersects(PollFlags::POLLIN | PollFlags::POLLERR | PollFlags::POLLHUP) {
                self.readable(id);
            }
        }
        is_woken
    }

    /// Polls until `done` returns a value or `timeout` expires.
    pub fn until<T>(&mut self, timeout: Duration, mut done: impl FnMut(&mut Client) -> Option<T>) -> Option<T> {
        let deadline = self.started.elapsed().saturating_add(timeout);
        loop {
            if let Some(value) = done(&mut self.client) {
                return Some(value);
            }
            let now = self.started.elapsed();
            if now >= deadline {
                return None;
            }
            self.poll(deadline - now);
        }
    }

    /// Connects and fetches the cluster metadata.
    ///
    /// # Errors
    /// If all bootstrap addresses fail or none responds within `timeout`.
    pub fn connect(&mut self, timeout: Duration) -> Result<(), Unreachable> {
        let is_known = self.until(timeout, |client| {
            let is_known = client.metadata().is_known();
            if is_known || client.is_unreachable() { Some(is_known) } else { None }
        });
        if is_known == Some(true) { Ok(()) } else { Err(self.unreachable()) }
    }

    /// Returns the current connection failures.
    pub fn unreachable(&self) -> Unreachable {
        Unreachable(self.client.failures().map(|(address, error)| (address.clone(), error.clone())).collect())
    }

    /// Runs a call to completion.
    pub fn call(&mut self, call: Call) -> Result<Response, CallError> {
        let now = self.started.elapsed();
        let id = self.client.call(now, call);
        loop {
            if let Some(result) = self.client.take_response(id) {
                return result;
            }
            self.poll(Duration::from_secs(60));
        }
    }

    /// Polls the client and performs its actions until there are none left.
    fn run_actions(&mut self) {
        let mut actions = std::mem::take(&mut self.actions);
        loop {
            self.client.poll(self.started.elapsed(), &mut actions);
            if actions.is_empty() {
                break;
            }
            for action in actions.drain(..) {
                match action {
                    Action::Connect(id, address) => self.open(id, &address),
                    Action::Send(id, segments) => {
                        if let Some(socket) = self.sockets.get_mut(&id) {
                            socket.output.extend(segments.into_iter().filter(|segment| !segment.is_empty()));
                            self.write(id);
                        }
                    }
                    Action::Close(id) => {
                        self.sockets.remove(&id);
                    }
                }
            }
        }
        self.actions = actions;
    }

    /// Returns the ready sockets and whether the waker fired.
    fn wait(&mut self, until: Duration) -> (Vec<(ConnectionId, PollFlags)>, bool) {
        // Round up to avoid waking just before a deadline.
        let millis = until.as_micros().div_ceil(1000);
        let timeout = PollTimeout::try_from(millis).unwrap_or(PollTimeout::MAX);

        let mut ids = Vec::with_capacity(self.sockets.len());
        let mut fds = Vec::with_capacity(self.sockets.len());
        for (id, socket) in &self.sockets {
            ids.push(*id);
            fds.push(PollFd::new(socket.stream.socket().as_fd(), socket.interest()));
        }
        if let Some(waker) = &self.waker {
            fds.push(PollFd::new(waker.0.as_fd(), PollFlags::POLLIN));
        }
        if let Some(output) = &self.output {
            // POLLERR and POLLHUP are always reported.
            fds.push(PollFd::new(output.as_fd(), PollFlags::empty()));
        }

        if poll(&mut fds, timeout).is_err() {
            // Interrupted by a signal; the caller polls again.
            return (Vec::new(), false);
        }

        // The read fails with EAGAIN unless the waker fired.
        let is_woken = self.waker.as_ref().is_some_and(|waker| waker.0.read().is_ok());
        let flags: Vec<_> = fds.iter().map(|fd| fd.revents().unwrap_or(PollFlags::empty())).collect();
        if self.output.is_some() && flags.last().is_some_and(|flags| !flags.is_empty()) {
            self.output = None;
            self.is_reader_closed = true;
        }
        (ids.into_iter().zip(flags).filter(|(_, flags)| !flags.is_empty()).collect(), is_woken)
    }

    fn open(&mut self, id: ConnectionId, address: &Address) {
        if let Some(socket) = self.resolved.get(address) {
            return self.open_next(id, &address.host, [*socket].into(), String::new());
        }
        match (address.host.as_str(), address.port).to_socket_addrs() {
            Ok(found) => self.open_next(id, &address.host, found.collect(), "the host has no addresses".to_owned()),
            Err(error) => self.fail(id, format!("cannot resolve host ({error})")),
        }
    }

    /// Connects to the next resolved address, or fails with the last error if none is left.
    fn open_next(&mut self, id: ConnectionId, host: &str, mut addresses: VecDeque<SocketAddr>, mut reason: String) {
        while let Some(address) = addresses.pop_front() {
            match begin_connect(address) {
                Ok(socket) => {
                    let stream = match self.security.wrap(socket, host) {
                        Ok(stream) => stream,
                        Err(error) => return self.close(id, error.into()),
                    };

                    let socket = Socket {
                        stream,
                        host: host.to_owned(),
                        is_open: false,
                        is_registered: false,
                        since: self.started.elapsed(),
                        fallbacks: addresses,
                        output: VecDeque::new(),
                    };
                    self.sockets.insert(id, socket);
                    return;
                }
                Err(error) => reason = describe_errno(error),
            }
        }
        self.fail(id, reason);
    }

    /// Returns the time at which a pending connection attempt falls back to its next address.
    fn next_address_at(&self) -> Option<Duration> {
        let waiting = self.sockets.values().filter(|socket| !socket.is_open && !socket.fallbacks.is_empty());
        waiting.map(|socket| socket.since + NEXT_ADDRESS_AFTER).min()
    }

    /// Moves timed-out connection attempts on to their next address.
    fn try_fallback_addresses(&mut self, now: Duration) {
        let is_timed_out = |_: &ConnectionId, socket: &mut Socket| {
            !socket.is_open && !socket.fallbacks.is_empty() && socket.since + NEXT_ADDRESS_AFTER <= now
        };
        for (id, socket) in self.sockets.extract_if(.., is_timed_out).collect::<Vec<_>>() {
            self.open_next(id, &socket.host, socket.fallbacks, "connection attempt timed out".to_owned());
        }
    }

    fn writable(&mut self, id: ConnectionId) {
        let Some(socket) = self.sockets.get_mut(&id) else { return };
        if socket.is_open {
            self.write(id);
            return;
        }

        match getsockopt(socket.stream.socket(), SocketError) {
            Ok(0) => {
                socket.is_open = true;
                let now = self.started.elapsed();
                self.client.handle_connected(now, id);
            }
            Ok(code) => {
                let socket = self.sockets.remove(&id).expect("checked above");
                self.open_next(id, &socket.host, socket.fallbacks, describe_errno(Errno::from_raw(code)));
            }
            Err(error) => self.fail(id, describe_errno(error)),
        }
    }

    fn write(&mut self, id: ConnectionId) {
        let Some(socket) = self.sockets.get_mut(&id) else { return };
        while !socket.output.is_empty() {
            let iovecs: Vec<_> = socket.output.iter().take(IOVECS_MAX).map(|bytes| IoSlice::new(bytes)).collect();
            match socket.stream.write_vectored(&iovecs) {
                Ok(written) => {
                    self.client.handle_written(self.started.elapsed(), id, written);
                    socket.advance_output(written);
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return self.close(id, error.into()),
            }
        }
    }

    fn readable(&mut self, id: ConnectionId) {
        loop {
            let Some(socket) = self.sockets.get_mut(&id).filter(|socket| socket.is_open) else { return };
            let Some(buffer) = self.client.read_buffer(id) else { return };
            let size = buffer.len();
            match socket.stream.read(buffer) {
                Ok(0) => return self.fail(id, "the broker closed the connection".to_owned()),
                Ok(count) => {
                    self.client.handle_read(self.started.elapsed(), id, count);
                    // A short read has emptied the socket.
                    if count < size && !socket.stream.has_buffered_input() {
                        return;
                    }
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return self.close(id, error.into()),
            }
        }
    }

    fn fail(&mut self, id: ConnectionId, reason: String) {
        self.close(id, ConnectionError::Broken(reason));
    }

    fn close(&mut self, id: ConnectionId, error: ConnectionError) {
        self.sockets.remove(&id);
        self.client.handle_closed(self.started.elapsed(), id, error);
    }
}

/// Starts a non-blocking connect.
fn begin_connect(address: SocketAddr) -> Result<TcpStream, Errno> {
    let family = if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
    let fd: OwnedFd = socket(family, SockType::Stream, flags, None)?;
    match connect(fd.as_raw_fd(), &SockaddrStorage::from(address)) {
        Ok(()) | Err(Errno::EINPROGRESS) => {}
        Err(error) => return Err(error),
    }
    let stream = TcpStream::from(fd);
    // Requests are written whole, so Nagle's algorithm only adds latency.
    let _ = stream.set_nodelay(true);
    Ok(stream)
}

fn describe_errno(error: Errno) -> String {
    error.desc().to_lowercase()
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn falls_back_to_next_resolved_address() {
        let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let [silent, next] = listeners.each_ref().map(|listener| listener.local_addr().unwrap());
        let mut driver = Driver::new(ClientConfig::new(vec!["127.0.0.1:1".parse().unwrap()]));
        let id = ConnectionId(0);
        driver.open_next(id, "localhost", [silent, next].into(), String::new());
        let tried = |driver: &Driver| driver.sockets[&id].stream.socket().peer_addr().unwrap();
        let began = driver.sockets[&id].since;
        assert_eq!(driver.next_address_at(), Some(began + NEXT_ADDRESS_AFTER));
        driver.try_fallback_addresses(began);
        assert_eq!(tried(&driver), silent);
        driver.try_fallback_addresses(began + NEXT_ADDRESS_AFTER);
        assert_eq!(tried(&driver), next);
        assert_eq!(driver.next_address_at(), None, "the last address gets the remaining time");
    }
}
