//! Epoll driver for thousands of full Kafka clients on one thread.
//!
//! The client crate's driver handles a single client with poll(2). Here a client is polled only after one of its own
//! socket events or when its deadline expires.

use std::collections::VecDeque;
use std::io::{ErrorKind, Read, Write};
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use corelog_client::address::Address;
use corelog_client::client::{Client, ClientConfig};
use corelog_client::cluster::{Action, ConnectionId};
use corelog_client::connection::ConnectionError;
use corelog_client::security::{Security, Stream};
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags};

use super::endpoint::Endpoint;
use super::epoll::wait_for_events;
use crate::{Error, Result};

const DEADLINE_CHECK_INTERVAL: Duration = Duration::from_millis(5);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// Index of a client in a [`ClientSet`].
pub type ClientIndex = usize;

#[derive(Debug)]
struct Socket {
    owner: ClientIndex,
    id: ConnectionId,
    stream: Stream,
    output: VecDeque<Bytes>,
}

/// Clients and their non-blocking sockets.
#[derive(Debug)]
pub struct ClientSet {
    epoll: Epoll,
    started: Instant,
    clients: Vec<Client>,
    /// The settings of each client.
    security: Vec<Security>,
    /// Indexed by epoll token; slots are reused.
    sockets: Vec<Option<Socket>>,
    free: Vec<usize>,
    /// Clients that need polling.
    scheduled: VecDeque<ClientIndex>,
    is_scheduled: Vec<bool>,
    deadlines_at: Duration,
}

impl ClientSet {
    /// Creates an empty set.
    pub fn new() -> Result<Self> {
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC).map_err(|error| Error::context("epoll", error))?;
        Ok(Self {
            epoll,
            started: Instant::now(),
            clients: Vec::new(),
            security: Vec::new(),
            sockets: Vec::new(),
            free: Vec::new(),
            scheduled: VecDeque::new(),
            is_scheduled: Vec::new(),
            deadlines_at: Duration::ZERO,
        })
    }

    /// Adds a client.
    pub fn add(&mut self, config: ClientConfig) -> ClientIndex {
        self.security.push(config.security.clone());
        self.clients.push(Client::new(config));
        self.is_scheduled.push(false);
        self.schedule(self.clients.len() - 1);
        self.clients.len() - 1
    }

    /// Current time on the clients' clock.
    pub fn now(&self) -> Duration {
        self.started.elapsed()
    }

    /// Returns a client.
    pub fn client(&self, index: ClientIndex) -> &Client {
        &self.clients[index]
    }

    /// Returns a client and schedules it for polling.
    pub fn client_mut(&mut self, index: ClientIndex) -> &mut Client {
        self.schedule(index);
        &mut self.clients[index]
    }

    /// Runs one event loop iteration, waiting at most `wait_max`, and appends the polled clients to `polled`. Fails if
    /// a broker is unreachable.
    pub fn poll(&mut self, wait_max: Duration, polled: &mut Vec<ClientIndex>) -> Result<()> {
        self.poll_scheduled(polled)?;

        let mut events = [EpollEvent::empty(); 512];
        let millis = u16::try_from(wait_max.min(DEADLINE_CHECK_INTERVAL).as_millis()).unwrap_or(0);
        let count =
            wait_for_events(&self.epoll, &mut events, millis.into()).map_err(|error| Error::context("epoll", error))?;
        for event in &events[..count] {
            let token = event.data() as usize;
            if event.events().intersects(EpollFlags::EPOLLIN | EpollFlags::EPOLLHUP | EpollFlags::EPOLLERR) {
                self.read(token);
            }
            if event.events().contains(EpollFlags::EPOLLOUT) {
                self.write(token);
            }
        }

        let now = self.now();
        if now >= self.deadlines_at {
            self.deadlines_at = now + DEADLINE_CHECK_INTERVAL;
            for index in 0..self.clients.len() {
                if self.clients[index].deadline(now).is_some_and(|at| at <= now) {
                    self.schedule(index);
                }
            }
        }
        self.poll_scheduled(polled)
    }

    fn schedule(&mut self, index: ClientIndex) {
        if !std::mem::replace(&mut self.is_scheduled[index], true) {
            self.scheduled.push_back(index);
        }
    }

    /// Polls the scheduled clients and executes their actions.
    fn poll_scheduled(&mut self, polled: &mut Vec<ClientIndex>) -> Result<()> {
        let mut actions = Vec::new();
        while let Some(index) = self.scheduled.pop_front() {
            self.is_scheduled[index] = false;
            polled.push(index);
            let now = self.now();
            self.clients[index].poll(now, &mut actions);

            for action in actions.drain(..) {
                match action {
                    Action::Connect(id, address) => self.open(index, id, &address)?,
                    Action::Send(id, segments) => {
                        let Some(token) = self.find(index, id) else { continue };
                        let socket = self.sockets[token].as_mut().expect("slot is occupied");
                        socket.output.extend(segments.into_iter().filter(|segment| !segment.is_empty()));
                        self.write(token);
                    }
                    Action::Close(id) => {
                        if let Some(token) = self.find(index, id) {
                            self.remove_socket(token);
                        }
                    }
                }
            }
        }
        Ok(())
    }

    fn find(&self, index: ClientIndex, id: ConnectionId) -> Option<usize> {
        // Clients have one or two sockets, so start the search at the client's own index.
        let is_match =
            |socket: &Option<Socket>| socket.as_ref().is_some_and(|socket| socket.owner == index && socket.id == id);
        let near = index.min(self.sockets.len());
        let (before, after) = self.sockets.split_at(near);
        match after.iter().position(is_match) {
            Some(position) => Some(near + position),
            None => before.iter().rposition(is_match),
        }
    }

    /// Connects synchronously, which is fast for a local broker and paces new connections.
    fn open(&mut self, owner: ClientIndex, id: ConnectionId, address: &Address) -> Result<()> {
        let failed = |error: std::io::Error| Error::context(format!("cannot connect to {address}"), error);
        let mut stream =
            Endpoint::resolve(&address.host, address.port, &self.security[owner])?.open(CONNECT_TIMEOUT)?;
        stream.handshake().map_err(failed)?;
        stream.socket().set_nonblocking(true).map_err(failed)?;

        let token = self.free.pop().unwrap_or_else(|| {
            self.sockets.push(None);
            self.sockets.len() - 1
        });
        let flags = EpollFlags::EPOLLIN | EpollFlags::EPOLLOUT | EpollFlags::EPOLLET;
        self.epoll
            .add(stream.socket(), EpollEvent::new(flags, token as u64))
            .map_err(|error| Error::context("epoll", error))?;
        self.sockets[token] = Some(Socket { owner, id, stream, output: VecDeque::new() });

        let now = self.now();
        self.clients[owner].handle_connected(now, id);
        self.schedule(owner);
        Ok(())
    }

    fn read(&mut self, token: usize) {
        loop {
            let Some(socket) = self.sockets[token].as_mut() else { return };
            let owner = socket.owner;
            let id = socket.id;
            let now = self.started.elapsed();

            let client = &mut self.clients[owner];
            let Some(unfilled) = client.read_buffer(id) else { return };
            let result = socket.stream.read(unfilled);
            if !std::mem::replace(&mut self.is_scheduled[owner], true) {
                self.scheduled.push_back(owner);
            }

            match result {
                Ok(0) => return self.handle_disconnect(token, "the broker closed the connection".to_owned()),
                Ok(count) => client.handle_read(now, id, count),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return self.handle_disconnect(token, error.to_string()),
            }
        }
    }

    fn write(&mut self, token: usize) {
        let Some(socket) = self.sockets[token].as_mut() else { return };
        while let Some(first) = socket.output.front_mut() {
            match socket.stream.write(first) {
                Ok(count) => {
                    first.advance(count);
                    if first.is_empty() {
                        socket.output.pop_front();
                    }
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return self.handle_disconnect(token, error.to_string()),
            }
        }
    }

    fn handle_disconnect(&mut self, token: usize, reason: String) {
        let Some(Socket { owner, id, .. }) = self.remove_socket(token) else { return };
        let now = self.now();
        self.clients[owner].handle_closed(now, id, ConnectionError::Broken(reason));
        self.schedule(owner);
    }

    /// Removes a socket. Dropping it deregisters it from epoll.
    fn remove_socket(&mut self, token: usize) -> Option<Socket> {
        let socket = self.sockets[token].take()?;
        self.free.push(token);
        Some(socket)
    }
}
