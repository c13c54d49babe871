//! The connection table of a reactor, with its event queue, memory limits and timeouts.
//!
//! Events are delivered one at a time, because handling one may pause, resume or close any connection. A
//! [`ConnectionId`] consists of shard, serial number and slab key. It repeats only after 2^28 connections, so a late
//! action for a closed connection is ignored.
//!
//! Peer connections have their own frame memory, and are exempt from the limits that protect against clients. So that
//! clients that have not logged in cannot delay the others, they too have their own, and are evicted first.

use std::collections::btree_map::OccupiedEntry;
use std::collections::{BTreeMap, VecDeque};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsRawFd;

use bytes::Bytes;
use corelog_base::io::{ConnectId, PeerIdentity, Pieces, TlsCheckId};
use corelog_base::limits::OVERSIZED_BYTES;
use corelog_base::types::{ConnectionId, Instant, ListenerId, Principal, ShardId};
use slab::Slab;

use super::admission::Admission;
use super::connection::tls::{Tls, TlsBuffers};
use super::connection::{CloseReason, Connection, Io, Pool};
use super::handoff::{Client, OpenedSocket, PeerConnection};
use super::limiter::{ConnectionLimiter, ConnectionPermit, Rejection};
use crate::runtime::frame_memory::FrameMemory;
use crate::runtime::ring::{Completion, Quiesced, Ring};
use crate::runtime::socket::SendBatches;
use crate::runtime::splice::Pipes;
use crate::sasl::Sasl;
use crate::stats::{ConnectionStats, ListenerStats};
use crate::tls::handshakes::{Established, Handshakes, TlsEvent};

/// Low bits of a [`ConnectionId`]: the slab key.
const KEY_BITS: u32 = 20;
/// Maximum number of concurrent connections.
pub(crate) const CONNECTIONS_MAX: usize = 1 << KEY_BITS;
/// Middle bits of a [`ConnectionId`]: a wrapping serial number.
const SERIAL_BITS: u32 = 28;
/// Interval between timeout checks while any connection has a timeout.
const CHECK_INTERVAL_US: u64 = 500_000;
/// Stall timeout for a response in memory while such responses take twice [`ConnectionLimits::unsent_pressure_bytes`],
/// which is the shard's read memory. It ends a stall before other readers run out of their reserve.
const EXHAUSTED_STALL_US: u64 = 200_000;
/// A reactor's cap on peer frame memory, which one frame at a time may exceed. It is only a safeguard: followers request
/// no more than they can store.
const PEER_MEMORY_BYTES: usize = 256 << 20;
/// A reactor's frame memory for clients that have not logged in, which one frame at a time may exceed.
const LOGIN_MEMORY_BYTES: usize = 4 << 20;
/// Connections that may wait for that memory. Each further one evicts the slowest.
const LOGINS_WAITING_MAX: usize = 128;
/// Kafka clients of the controller listener, to which the node's connection limits do not apply.
const CONTROLLER_CLIENTS_MAX: u64 = 256;
/// Limit on connection warnings. The excess is only counted.
const LOGGED_PER_SECOND: u32 = 20;

/// Connection memory limits and timeouts of one reactor.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionLimits {
    /// Unsent bytes above which a connection is closed.
    pub unsent_bytes_max: usize,
    /// Total unsent bytes above which the shorter stall timeout applies to responses. As in the shard, the largest
    /// send queue does not count if it is above [`OVERSIZED_BYTES`].
    pub unsent_pressure_bytes: usize,
    /// Total bytes of incomplete small requests above which the slowest senders are closed.
    pub unfinished_bytes_max: usize,
    /// Stall timeout for an incomplete request.
    pub input_stall_us: u64,
    /// Stall timeout under memory pressure, for both directions.
    pub pressure_stall_us: u64,
    /// Stall timeout for a response.
    pub output_stall_us: u64,
    /// Extends that timeout for a client's open connection while there is no memory pressure.
    pub idle_us: u64,
    /// How long a graceful close waits for the client to close.
    pub linger_us: u64,
    /// Largest frame from another node.
    pub peer_frame_bytes_max: usize,
}

impl Default for ConnectionLimits {
    fn default() -> Self {
        Self {
            unsent_bytes_max: 256 * 1024 * 1024,
            unsent_pressure_bytes: 256 * 1024 * 1024,
            unfinished_bytes_max: 64 * 1024 * 1024,
            input_stall_us: 30_000_000,
            pressure_stall_us: 2_000_000,
            output_stall_us: 30_000_000,
            idle_us: 0,
            linger_us: 1_000_000,
            peer_frame_bytes_max: 64 * 1024 * 1024,
        }
    }
}

/// An accepted connection with the limiter's decision.
pub(crate) struct AcceptedConnection {
    client_addr: SocketAddr,
    listener: ListenerId,
    /// The socket, its permit and, if rate-limited, the time to start serving it.
    admitted: Result<(TcpStream, ConnectionPermit, Option<u64>), Rejection>,
}

impl AcceptedConnection {
    /// Applies the connection limits.
    pub(crate) fn admit(
        limiter: &mut ConnectionLimiter,
        (stream, client_addr): (TcpStream, SocketAddr),
        listener: ListenerId,
        now_us: u64,
    ) -> Self {
        // A dual-stack socket reports IPv4 clients as mapped addresses.
        let client_addr = SocketAddr::new(client_addr.ip().to_canonical(), client_addr.port());
        let admitted = limiter.admit(listener, client_addr.ip(), now_us);
        let admitted = admitted.map(|(permit, at_us)| (stream, permit, (at_us > now_us).then_some(at_us)));
        Self { client_addr, listener, admitted }
    }
}

/// A connection event awaiting delivery to the shard.
pub(crate) enum ConnectionEvent {
    Opened(ConnectionId, SocketAddr, ListenerId, Principal),
    /// Frames are available from [`Connections::take_frame`].
    Frames(ConnectionId),
    /// All queued responses were sent.
    Drained(ConnectionId),
    Closed(ConnectionId),
    /// The connection has left the table after [`Connections::begin_move`].
    Detached(Box<Connection>),
    /// A connection to the inter-broker listener has begun a peer handshake.
    PeerHandshake(ListenerId, Box<OpenedSocket>),
    PeerOpened(ConnectionId, Option<ConnectId>, PeerIdentity),
    PeerFrames(ConnectionId),
    PeerClosed(ConnectionId),
    TlsChecked(TlsCheckId, Result<(), String>),
}

/// Items ordered by due time.
struct DelayQueue<T> {
    /// Keyed by due time, then insertion order.
    waiting: BTreeMap<(u64, u64), T>,
    sequence: u64,
}

impl<T> DelayQueue<T> {
    fn new() -> Self {
        Self { waiting: BTreeMap::new(), sequence: 0 }
    }

    fn add(&mut self, at_us: u64, item: T) {
        self.sequence += 1;
        self.waiting.insert((at_us, self.sequence), item);
    }

    fn next_us(&self) -> Option<u64> {
        self.waiting.first_key_value().map(|((at_us, _), _)| *at_us)
    }

    /// Removes the earliest item if it is due.
    fn take(&mut self, now_us: u64) -> Option<T> {
        self.waiting.first_entry().filter(|first| first.key().0 <= now_us).map(OccupiedEntry::remove)
    }
}

pub(crate) struct Connections {
    limits: ConnectionLimits,
    slab: Slab<Box<Connection>>,
    /// Indexed by [`Pool`].
    admissions: [Admission; 3],
    /// Number of peer connections.
    peers: usize,
    batches: SendBatches,
    pipes: Pipes,
    /// Present if the node uses TLS, until the reactor drains.
    pub(crate) handshakes: Option<Handshakes>,
    /// Number of connections that the handshake thread holds.
    handshaking: usize,
    tls_buffers: TlsBuffers,
    events: VecDeque<ConnectionEvent>,
    /// Keys of the connections to flush in this iteration.
    to_send: Vec<u32>,
    /// Bytes of unfinished small frames.
    partial_bytes: usize,
    /// Bytes of unsent responses in the shard's accounting, which includes their parts in socket buffers.
    charged_bytes: usize,
    /// Connections delayed by a creation rate limit.
    delayed: DelayQueue<(TcpStream, Client)>,
    pub(crate) per_listener: Vec<ListenerStats>,
    /// By listener: the largest frame before SASL authentication.
    unauthenticated_bytes_max: Vec<Option<usize>>,
    /// The inter-broker listener. If there is one, a connection may be from another broker.
    pub(crate) inter_broker: Option<ListenerId>,
    shard: ShardId,
    serial: u64,
    check_at_us: Option<u64>,
    /// The last timeout check was postponed.
    check_postponed: bool,
    counts: ConnectionStats,
    log: LogLimit,
}

impl Connections {
    pub(crate) fn new(
        limits: ConnectionLimits,
        memory: FrameMemory,
        shard: ShardId,
        listeners: &[String],
        sasl: &Sasl,
    ) -> Self {
        let peer_memory = FrameMemory::new(PEER_MEMORY_BYTES, limits.peer_frame_bytes_max);
        // Half of this budget is the reserve, of which a login uses no more than its frame limit.
        let login_memory = FrameMemory::new(2 * LOGIN_MEMORY_BYTES, memory.frame_bytes_max());
        Self {
            limits,
            slab: Slab::new(),
            admissions: [memory, peer_memory, login_memory].map(Admission::new),
            peers: 0,
            batches: SendBatches::default(),
            pipes: Pipes::default(),
            handshakes: None,
            handshaking: 0,
            tls_buffers: TlsBuffers::default(),
            events: VecDeque::new(),
            to_send: Vec::new(),
            partial_bytes: 0,
            charged_bytes: 0,
            delayed: DelayQueue::new(),
            per_listener: listeners
                .iter()
                .map(|name| ListenerStats { name: name.clone(), ..Default::default() })
                .collect(),
            unauthenticated_bytes_max: sasl.frame_bytes_max.clone(),
            inter_broker: None,
            shard,
            serial: 0,
            check_at_us: None,
            check_postponed: false,
            counts: ConnectionStats::default(),
            log: LogLimit::default(),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.slab.len() + self.delayed.waiting.len() + self.handshaking
    }

    /// Number of client connections.
    pub(crate) fn clients(&self) -> usize {
        self.len() - self.peers
    }

    pub(crate) fn counts(&self) -> ConnectionStats {
        self.counts
    }

    /// Number of connections waiting for frame memory.
    pub(crate) fn frames_waiting(&self) -> usize {
        self.admissions.iter().map(Admission::waiting).sum()
    }

    /// Bytes of unfinished small frames.
    pub(crate) fn unfinished_bytes(&self) -> usize {
        self.partial_bytes
    }

    /// Frame memory in use by all reactors.
    pub(crate) fn frame_bytes(&self) -> usize {
        self.admissions[0].used_bytes()
    }

    /// Registers, delays or counts as rejected a new connection.
    pub(crate) fn open(&mut self, ring: &mut Ring, accepted: AcceptedConnection, now_us: u64) {
        let AcceptedConnection { client_addr, listener, admitted } = accepted;
        let (stream, permit, delayed_until_us) = match admitted {
            Ok(admitted) => admitted,
            Err(rejection) => {
                self.counts.rejected += 1;
                self.log.warn(now_us, || format!("connection from {client_addr} rejected: {rejection}"));
                return;
            }
        };
        self.counts.accepted += 1;
        let client = Client { address: client_addr, listener, permit };
        match delayed_until_us {
            None => self.begin(ring, stream, client, now_us),
            Some(at_us) => self.delayed.add(at_us, (stream, client)),
        }
    }

    /// Registers an admitted client, or starts its TLS handshake.
    fn begin(&mut self, ring: &mut Ring, stream: TcpStream, client: Client, now_us: u64) {
        match self.handshakes.as_ref().and_then(|it| Some((it, it.listener(client.listener)?))) {
            Some((handshakes, listener)) => {
                self.handshaking += 1;
                handshakes.submit(stream, client, listener);
            }
            None => self.register(ring, stream, client, None, Principal::Anonymous, now_us),
        }
    }

    /// Collects the results of the handshake thread. New connections are dropped unless `is_accepting`.
    pub(crate) fn handle_tls_events(&mut self, ring: &mut Ring, is_accepting: bool, now_us: u64) {
        while let Some(event) = self.handshakes.as_ref().and_then(Handshakes::poll_event) {
            let (client, result) = match event {
                TlsEvent::Handshake(client, result) => (client, result),
                TlsEvent::Checked(check, result) => {
                    self.events.push_back(ConnectionEvent::TlsChecked(check, result));
                    continue;
                }
            };
            self.handshaking -= 1;
            match result {
                Ok(Some(Established { stream, session, principal })) if is_accepting => {
                    self.counts.tls_handshakes += 1;
                    self.register(ring, stream, client, Some(Tls::new(session)), principal, now_us);
                }
                Ok(_) => {}
                Err(error) => {
                    self.counts.tls_failures += 1;
                    let address = client.address;
                    let name = &self.per_listener[usize::from(client.listener.0)].name;
                    self.log
                        .warn(now_us, || format!("TLS handshake with {address} on listener {name} failed: {error}"));
                }
            }
        }
    }

    /// Registers a connection that the peer thread has authenticated.
    pub(crate) fn open_peer(&mut self, ring: &mut Ring, connection: PeerConnection, now_us: u64) {
        let PeerConnection { stream, address, attempt, peer, session } = connection;
        let connection = self.insert(ring, stream, address, None);
        connection.tls = session.map(Tls::new);
        let id = connection.id;
        self.peers += 1;
        self.events.push_back(ConnectionEvent::PeerOpened(id, attempt, peer));
        self.receive(ring, id, now_us);
    }

    /// Registers a Kafka client that the peer thread has accepted on the controller listener.
    pub(crate) fn open_controller_client(
        &mut self,
        ring: &mut Ring,
        OpenedSocket { stream, address, session, unread }: OpenedSocket,
        listener: ListenerId,
        principal: Principal,
        now_us: u64,
    ) {
        let stats = &mut self.per_listener[usize::from(listener.0)];
        if stats.open >= CONTROLLER_CLIENTS_MAX {
            self.counts.rejected += 1;
            self.log.warn(now_us, || format!("connection from {address} rejected: the controller listener is full"));
            return;
        }
        stats.open += 1;
        stats.created.record(Instant(now_us), 1);
        self.counts.accepted += 1;

        let connection = self.insert(ring, stream, address, Some(listener));
        connection.tls = session.map(Tls::new);
        let id = connection.id;
        self.events.push_back(ConnectionEvent::Opened(id, address, listener, principal));

        self.with_id(ring, id, now_us, |connection, io| connection.handle_decrypted(unread, io));
        // Receiving starts once these frames, if any, are delivered.
        self.events.push_back(ConnectionEvent::Frames(id));
        self.schedule_check(now_us);
    }

    /// Registers an admitted client and starts receiving.
    fn register(
        &mut self,
        ring: &mut Ring,
        stream: TcpStream,
        Client { address: client_addr, listener, permit }: Client,
        tls: Option<Box<Tls>>,
        principal: Principal,
        now_us: u64,
    ) {
        let connection = self.insert(ring, stream, client_addr, Some(listener));
        connection.permit = Some(permit);
        connection.tls = tls;
        let id = connection.id;

        let stats = &mut self.per_listener[usize::from(listener.0)];
        stats.open += 1;
        stats.created.record(Instant(now_us), 1);

        self.events.push_back(ConnectionEvent::Opened(id, client_addr, listener, principal));
        self.receive(ring, id, now_us);
    }

    /// Assigns an id.
    fn insert(
        &mut self,
        ring: &mut Ring,
        stream: TcpStream,
        address: SocketAddr,
        listener: Option<ListenerId>,
    ) -> &mut Connection {
        let id = self.next_id();
        ring.attach(stream.as_raw_fd());
        let connection =
            self.slab.vacant_entry().insert(Box::new(Connection::new(id, address, listener, stream, key_of(id))));
        connection.inter_broker = self.inter_broker;
        connection.unauthenticated_bytes_max =
            listener.and_then(|id| *self.unauthenticated_bytes_max.get(usize::from(id.0))?);
        connection
    }

    /// Returns the id of the slab's next entry.
    fn next_id(&mut self) -> ConnectionId {
        self.serial = (self.serial + 1) % (1 << SERIAL_BITS);
        let shard = u64::from(self.shard.0) << (KEY_BITS + SERIAL_BITS);
        ConnectionId(shard | self.serial << KEY_BITS | self.slab.vacant_key() as u64)
    }

    /// Prepares a paused client for another reactor. [`ConnectionEvent::Detached`] follows unless it ends first.
    pub(crate) fn begin_move(&mut self, ring: &mut Ring, id: ConnectionId, now_us: u64) {
        self.with_id(ring, id, now_us, |connection, io| {
            connection.begin_move(io);
            Ok(())
        });
    }

    /// Registers a client that another reactor has detached. It is paused.
    pub(crate) fn attach(&mut self, ring: &mut Ring, mut connection: Box<Connection>) -> ConnectionId {
        let id = self.next_id();
        connection.attach(ring, id, key_of(id));
        self.per_listener[usize::from(connection.listener.expect("only clients move").0)].open += 1;
        self.partial_bytes += connection.partial_bytes();
        self.counts.moved += 1;
        self.slab.insert(connection);
        id
    }

    /// See [`Connection::has_light_input`].
    pub(crate) fn has_light_input(&self, key: u32) -> bool {
        self.slab.get(key as usize).is_none_or(|connection| connection.has_light_input())
    }

    /// Handles a receive completion.
    pub(crate) fn received(&mut self, ring: &mut Ring, key: u32, completion: &Completion, now_us: u64) {
        self.with(ring, key, now_us, |connection, io| connection.received(completion, io));
        let Some(connection) = self.slab.get(key as usize) else { return };
        let id = connection.id;
        let has_frames = connection.has_frames();
        let has_timeout = connection.has_timeout();
        let awaits_login_memory = connection.awaited_pool() == Some(Pool::Logins);

        if has_frames && connection.is_peer() {
            self.events.push_back(ConnectionEvent::PeerFrames(id));
        } else if has_frames {
            self.events.push_back(ConnectionEvent::Frames(id));
        } else {
            self.with(ring, key, now_us, |connection, io| {
                connection.receive(io);
                Ok(())
            });
        }
        if has_timeout {
            self.schedule_check(now_us);
        }
        if awaits_login_memory && self.admissions[Pool::Logins as usize].waiting() > LOGINS_WAITING_MAX {
            self.close_slowest(ring, now_us, |it| it.is_unauthenticated() && it.has_large_frame());
        }
        while self.partial_bytes > self.limits.unfinished_bytes_max
            && self.close_slowest(ring, now_us, |it| it.partial_bytes() > 0)
        {}
    }

    /// Handles a send completion.
    pub(crate) fn sent(&mut self, ring: &mut Ring, key: u32, completion: &Completion, now_us: u64) {
        self.with(ring, key, now_us, |connection, io| connection.sent(completion, io));
        if let Some(connection) = self.slab.get(key as usize)
            && !connection.is_ended()
            && connection.unsent() == 0
        {
            self.events.push_back(ConnectionEvent::Drained(connection.id));
        }
    }

    pub(crate) fn poll_event(&mut self) -> Option<ConnectionEvent> {
        loop {
            match self.events.pop_front()? {
                // Stale: more was queued since, so another event will follow.
                ConnectionEvent::Drained(id) if self.find(id).is_some_and(|connection| connection.unsent() > 0) => {}
                events => return Some(events),
            }
        }
    }

    pub(crate) fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    /// Returns the next frame that may be delivered.
    pub(crate) fn take_frame(&mut self, id: ConnectionId) -> Option<Bytes> {
        let connection = self.find(id)?;
        let frame = connection.take_frame()?;
        let is_peer = connection.is_peer();
        self.counts.frames += u64::from(!is_peer);
        Some(frame)
    }

    /// Receives again after the frames were delivered.
    pub(crate) fn receive(&mut self, ring: &mut Ring, id: ConnectionId, now_us: u64) {
        let mut has_deferred_frame = false;
        self.with_id(ring, id, now_us, |connection, io| {
            has_deferred_frame = connection.has_deferred_frame();
            connection.receive(io);
            Ok(())
        });
        if has_deferred_frame {
            self.resume(ring, id, now_us);
        }
    }

    /// Lifts the frame limit of a SASL connection.
    pub(crate) fn set_authenticated(&mut self, id: ConnectionId) {
        if let Some(connection) = self.find(id) {
            connection.unauthenticated_bytes_max = None;
        }
    }

    pub(crate) fn pause(&mut self, id: ConnectionId) {
        if let Some(connection) = self.find(id) {
            assert!(!connection.is_peer(), "a peer connection cannot be paused");
            connection.pause();
        }
    }

    pub(crate) fn resume(&mut self, ring: &mut Ring, id: ConnectionId, now_us: u64) {
        self.with_id(ring, id, now_us, |connection, io| connection.resume(io));
        self.schedule_check(now_us);
        if self.find(id).is_some_and(|connection| connection.has_frames()) {
            self.events.push_back(ConnectionEvent::Frames(id));
        }
    }

    /// Queues a response, to be sent at the end of the iteration.
    pub(crate) fn reply(&mut self, ring: &mut Ring, id: ConnectionId, pieces: Pieces, now_us: u64) {
        let max = self.limits.unsent_bytes_max;
        self.with_id(ring, id, now_us, |connection, _| connection.queue(pieces, max));
        if let Some(connection) = self.find(id)
            && !std::mem::replace(&mut connection.flush_scheduled, true)
        {
            self.to_send.push(key_of(id));
        }
    }

    /// Closes a connection after flushing its responses.
    pub(crate) fn close(&mut self, ring: &mut Ring, id: ConnectionId, now_us: u64) {
        self.schedule_check(now_us);
        self.with_id(ring, id, now_us, |connection, io| {
            connection.close(io);
            Ok(())
        });
    }

    /// Closes all connections, flushing those with queued responses.
    pub(crate) fn close_all(&mut self, ring: &mut Ring, now_us: u64) {
        self.delayed.waiting.clear();
        self.handshakes = None;
        self.handshaking = 0;
        for key in 0..self.slab.capacity() as u32 {
            self.with(ring, key, now_us, |connection, io| {
                if connection.unsent() == 0 {
                    return Err(CloseReason::ByShard);
                }
                connection.close(io);
                Ok(())
            });
        }
        self.schedule_check(now_us);
    }

    /// Starts the queued sends and resumes frames that were waiting for memory.
    pub(crate) fn flush(&mut self, ring: &mut Ring, now_us: u64) {
        let mut to_send = std::mem::take(&mut self.to_send);
        for key in to_send.drain(..) {
            self.with(ring, key, now_us, |connection, io| {
                connection.flush_scheduled = false;
                connection.send(io);
                Ok(())
            });
            self.schedule_check(now_us);
        }
        self.to_send = to_send;
        while let Some(key) = self.pipes.poll_waiting() {
            self.with(ring, key, now_us, |connection, io| connection.handle_pipe_available(io));
        }
        for index in 0..self.admissions.len() {
            if self.admissions[index].may_serve() {
                self.serve_waiting(ring, index, now_us);
            }
        }
    }

    fn serve_waiting(&mut self, ring: &mut Ring, admission: usize, now_us: u64) {
        loop {
            let slab = &self.slab;
            let need = |key| slab.get(key as usize).expect("a waiting connection exists").buffer_request();
            let Some((key, buffer)) = self.admissions[admission].serve(need) else { break };
            self.with(ring, key, now_us, |connection, io| connection.handle_buffer_granted(buffer, io));
            // Input that was already decrypted may have completed frames.
            if let Some(connection) = self.slab.get(key as usize).filter(|it| it.tls.is_some() && it.has_frames()) {
                let frames = if connection.is_peer() { ConnectionEvent::PeerFrames } else { ConnectionEvent::Frames };
                self.events.push_back(frames(connection.id));
            }
        }
        self.schedule_check(now_us);
    }

    /// Time of the next timeout check or delayed connection.
    pub(crate) fn next_deadline_us(&self) -> Option<u64> {
        [self.check_at_us, self.delayed.next_us()].into_iter().flatten().min()
    }

    /// Records the shard's count of unsent bytes. While they exhaust its read memory, timeouts are checked more often.
    pub(crate) fn set_charged_bytes(&mut self, bytes: usize, now_us: u64) {
        self.charged_bytes = bytes;
        if self.is_read_memory_exhausted() {
            self.check_at_us = Some(self.check_at_us.unwrap_or(u64::MAX).min(now_us + EXHAUSTED_STALL_US / 4));
        }
    }

    fn is_read_memory_exhausted(&self) -> bool {
        self.charged_bytes / 2 >= self.limits.unsent_pressure_bytes
    }

    /// Registers the delayed connections that are due, trims the caches of frame buffers and enforces timeouts.
    pub(crate) fn handle_timers(&mut self, ring: &mut Ring, now_us: u64) {
        while let Some((stream, client)) = self.delayed.take(now_us) {
            self.begin(ring, stream, client, now_us);
        }
        let Some(at_us) = self.check_at_us.filter(|due| now_us >= *due) else { return };
        // If this process was paused, read what the clients sent in the meantime before timing them out.
        let was_paused = now_us > at_us + CHECK_INTERVAL_US;
        if was_paused && !std::mem::replace(&mut self.check_postponed, true) {
            self.check_at_us = Some(now_us + CHECK_INTERVAL_US);
            return;
        }
        self.check_postponed = false;

        self.admissions.iter().for_each(Admission::trim_cache);

        let limits = self.limits;
        let stall_us = |pool: Pool, partial_bytes: usize| {
            let is_short =
                self.admissions[pool as usize].waiting() > 0 || partial_bytes > limits.unfinished_bytes_max / 2;
            if is_short { limits.pressure_stall_us } else { limits.input_stall_us }
        };
        let authenticated = self.slab.iter().filter(|(_, connection)| !connection.is_unauthenticated());
        let input_us = stall_us(Pool::Clients, authenticated.map(|(_, connection)| connection.partial_bytes()).sum());
        let login_input_us = stall_us(Pool::Logins, self.partial_bytes);
        let clients = self.slab.iter().filter(|(_, connection)| !connection.is_peer());
        let unsent = clients.map(|(_, connection)| connection.unsent_memory());
        let (total, largest) = unsent.fold((0, 0), |(total, largest), bytes| (total + bytes, bytes.max(largest)));
        let counted = if largest > OVERSIZED_BYTES { total - largest } else { total };
        let (output_us, idle_us) = match counted.max(self.charged_bytes) >= limits.unsent_pressure_bytes {
            true => (limits.pressure_stall_us.min(limits.output_stall_us), 0),
            false => (limits.output_stall_us, limits.idle_us),
        };
        self.check_at_us = None;
        for key in 0..self.slab.capacity() as u32 {
            let Some(connection) = self.slab.get(key as usize) else { continue };
            if !connection.has_timeout() {
                continue;
            }
            self.check_at_us = Some(now_us + CHECK_INTERVAL_US.min(limits.pressure_stall_us).min(limits.linger_us));
            let input_us = if connection.is_unauthenticated() { login_input_us } else { input_us };
            let (input_us, output_us) = match connection.is_peer() {
                true => (limits.input_stall_us, limits.output_stall_us),
                false if self.is_read_memory_exhausted() && connection.unsent_memory() > 0 => {
                    (input_us, output_us.min(EXHAUSTED_STALL_US))
                }
                false if connection.is_open() => (input_us, output_us.max(idle_us)),
                false => (input_us, output_us),
            };
            self.with(ring, key, now_us, |connection, io| {
                connection.check_timeouts(input_us, output_us, limits.linger_us, io)
            });
        }
        if self.frames_waiting() > 0 {
            // A thread that freed memory may have been preempted before notifying.
            self.admissions.iter_mut().for_each(Admission::schedule_retry);
            self.schedule_check(now_us);
        }
    }

    /// Schedules a timeout check unless one is pending.
    fn schedule_check(&mut self, now_us: u64) {
        if self.check_at_us.is_none() {
            let soonest = self.limits.pressure_stall_us.min(self.limits.output_stall_us).min(self.limits.linger_us);
            self.check_at_us = Some(now_us + CHECK_INTERVAL_US.min(soonest));
        }
    }

    /// Closes the candidate with the oldest incomplete frame, preferring those that have not logged in. Returns `false`
    /// if there is no candidate.
    fn close_slowest(&mut self, ring: &mut Ring, now_us: u64, is_candidate: fn(&Connection) -> bool) -> bool {
        let candidates = self.slab.iter().filter(|(_, connection)| is_candidate(connection));
        // Connections that are waiting for the broker are closed last.
        let slowest =
            candidates.min_by_key(|(_, it)| (!it.is_unauthenticated(), it.mid_frame_since().unwrap_or(u64::MAX)));
        let Some((key, _)) = slowest else { return false };
        self.with(ring, key as u32, now_us, |_, _| Err(CloseReason::MemoryPressure));
        true
    }

    /// Frees the buffers of operations whose completions were discarded.
    pub(crate) fn release(&mut self, quiesced: &Quiesced) {
        for (_, connection) in self.slab.iter_mut() {
            connection.release(quiesced);
        }
    }

    fn find(&mut self, id: ConnectionId) -> Option<&mut Connection> {
        self.slab.get_mut(key_of(id) as usize).filter(|connection| connection.id == id).map(Box::as_mut)
    }

    fn with_id(
        &mut self,
        ring: &mut Ring,
        id: ConnectionId,
        now_us: u64,
        act: impl FnOnce(&mut Connection, &mut Io<'_>) -> Result<(), CloseReason>,
    ) {
        if self.find(id).is_some() {
            self.with(ring, key_of(id), now_us, act);
        }
    }

    /// Runs `act` on a connection, closes it on error, and removes it once its I/O has completed.
    fn with(
        &mut self,
        ring: &mut Ring,
        key: u32,
        now_us: u64,
        act: impl FnOnce(&mut Connection, &mut Io<'_>) -> Result<(), CloseReason>,
    ) {
        let Some(connection) = self.slab.get_mut(key as usize) else { return };
        let is_peer = connection.is_peer();
        let admission = &mut self.admissions[connection.select_pool() as usize];
        let batches = &mut self.batches;
        let pipes = &mut self.pipes;
        let mut io = Io { ring, admission, batches, pipes, tls_buffers: &mut self.tls_buffers, now_us };
        let partial_bytes = connection.partial_bytes();
        if let Err(end) = act(connection, &mut io)
            && (!connection.is_ended() || matches!(end, CloseReason::PeerHandshake(..)))
        {
            if end.is_fault() {
                self.counts.faulty += 1;
                let client_addr = connection.client_addr;
                let kind = if is_peer { "peer connection with" } else { "connection from" };
                self.log.warn(now_us, || format!("{kind} {client_addr} closed: {end}"));
            }
            if matches!(end, CloseReason::ByClient) && connection.unsent() > 0 && !is_peer {
                // A half-closed client may still read. Delay the close event, so that the shard keeps accounting for
                // the response memory.
                connection.close(&mut io);
            } else {
                connection.end(&mut io);
                if !std::mem::replace(&mut connection.reported_closed, true) {
                    let closed = if is_peer { ConnectionEvent::PeerClosed } else { ConnectionEvent::Closed };
                    self.events.push_back(closed(connection.id));
                }
            }
            if let CloseReason::PeerHandshake(listener, socket) = end {
                self.events.push_back(ConnectionEvent::PeerHandshake(listener, socket));
            }
        }
        self.partial_bytes = self.partial_bytes - partial_bytes + connection.partial_bytes();
        let can_move = connection.can_move();
        if can_move || connection.can_drop() {
            match connection.listener {
                Some(listener) => {
                    let stats = &mut self.per_listener[usize::from(listener.0)];
                    stats.open -= 1;
                    stats.closed.record(Instant(now_us), u64::from(!can_move));
                }
                None => self.peers -= 1,
            }
            let connection = self.slab.remove(key as usize);
            if can_move {
                connection.detach(ring);
                self.partial_bytes -= connection.partial_bytes();
                self.events.push_back(ConnectionEvent::Detached(connection));
            }
        }
    }
}

fn key_of(id: ConnectionId) -> u32 {
    (id.0 & ((1 << KEY_BITS) - 1)) as u32
}

/// Rate limiter for connection warnings.
#[derive(Default)]
pub(crate) struct LogLimit {
    second: u64,
    logged: u32,
    suppressed: u64,
}

impl LogLimit {
    pub(crate) fn warn(&mut self, now_us: u64, line: impl FnOnce() -> String) {
        if now_us / 1_000_000 != self.second {
            if self.suppressed > 0 {
                tracing::warn!("suppressed {} more warnings about closed or rejected connections", self.suppressed);
            }
            *self = Self { second: now_us / 1_000_000, logged: 0, suppressed: 0 };
        }
        if self.logged < LOGGED_PER_SECOND {
            self.logged += 1;
            tracing::warn!("{}", line());
        } else {
            self.suppressed += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_queue_orders_by_time_then_insertion() {
        let mut delayed = DelayQueue::new();
        for (at_us, item) in [(30, 'c'), (10, 'a'), (20, 'b'), (10, 'A')] {
            delayed.add(at_us, item);
        }
        assert_eq!((delayed.next_us(), delayed.take(9)), (Some(10), None));
        assert_eq!(
            [delayed.take(20), delayed.take(20), delayed.take(20), delayed.take(20)],
            [Some('a'), Some('A'), Some('b'), None]
        );
        assert_eq!((delayed.next_us(), delayed.take(30), delayed.next_us()), (Some(30), Some('c'), None));
    }
}
