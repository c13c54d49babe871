//! The connection table of a reactor, with its event queue, memory limits and timeouts.
//!
//! Events are delivered one at a time, because handling one may pause, resume or close any connection. A
//! [`ConnectionId`] consists of shard, serial number and slab key. It repeats only after 2^28 connections, so a late
//! action for a closed connection is ignored.

use std::collections::btree_map::OccupiedEntry;
use std::collections::{BTreeMap, VecDeque};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsRawFd;

use bytes::Bytes;
use corelog_shard::io::FileId;
use corelog_shard::types::{ConnectionId, ShardId};
use corelog_wire::encoder::Segments;
use slab::Slab;

use super::admission::Admission;
use super::connection::{Connection, End, Io};
use super::limiter::{Gate, Pass, Refusal};
use crate::runtime::frame_memory::FrameMemory;
use crate::runtime::ring::{Completion, Quiet, Ring};
use crate::runtime::socket::{Outgoing, SendBatches};
use crate::runtime::splice::Pipes;
use crate::stats::ConnectionCounts;

/// Low bits of a [`ConnectionId`]: the slab key.
const PLACE_BITS: u32 = 20;
/// Maximum number of concurrent connections.
pub(crate) const PLACES: usize = 1 << PLACE_BITS;
/// Middle bits of a [`ConnectionId`]: a wrapping serial number.
const SERIAL_BITS: u32 = 28;
/// Interval between timeout checks while any connection has a timeout.
const SWEEP_US: u64 = 500_000;
/// Limit on connection warnings. The excess is only counted.
const LOGGED_PER_SECOND: u32 = 20;

/// Connection memory limits and timeouts of one reactor.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionLimits {
    /// Unsent bytes above which a connection is closed.
    pub unsent_bytes_max: usize,
    /// Total unsent bytes above which the shorter stall timeout applies to responses.
    pub unsent_pressed_bytes: usize,
    /// Total bytes of incomplete small requests above which the slowest senders are closed.
    pub unfinished_bytes_max: usize,
    /// Stall timeout for an incomplete request.
    pub input_stall_us: u64,
    /// Stall timeout under memory pressure, for both directions.
    pub input_stall_pressed_us: u64,
    /// Stall timeout for a response.
    pub output_stall_us: u64,
    /// How long a graceful close waits for the client to close.
    pub linger_us: u64,
}

impl Default for ConnectionLimits {
    fn default() -> Self {
        Self {
            unsent_bytes_max: 256 * 1024 * 1024,
            unsent_pressed_bytes: 256 * 1024 * 1024,
            unfinished_bytes_max: 64 * 1024 * 1024,
            input_stall_us: 30_000_000,
            input_stall_pressed_us: 2_000_000,
            output_stall_us: 30_000_000,
            linger_us: 1_000_000,
        }
    }
}

/// An accepted connection with the limiter's decision.
pub(crate) struct Arrival {
    peer: SocketAddr,
    /// The socket, its permit and, if rate-limited, the time to start serving it.
    admitted: Result<(TcpStream, Pass, Option<u64>), Refusal>,
}

impl Arrival {
    /// Applies the connection limits.
    pub(crate) fn at(gate: &mut Gate, (stream, peer): (TcpStream, SocketAddr), now_us: u64) -> Self {
        // A dual-stack socket reports IPv4 clients as mapped addresses.
        let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
        let admitted = gate.admit(peer.ip(), now_us);
        let admitted = admitted.map(|(pass, at_us)| (stream, pass, (at_us > now_us).then_some(at_us)));
        Self { peer, admitted }
    }
}

/// A connection event awaiting delivery to the shard.
pub(crate) enum Happened {
    Opened(ConnectionId, SocketAddr),
    /// Frames are available from [`Connections::take_frame`].
    Frames(ConnectionId),
    /// All queued responses were sent.
    Drained(ConnectionId),
    /// A file range in a response could not be read. The connection is closed.
    ReplyFailed(ConnectionId, FileId),
    Closed(ConnectionId),
}

/// Items ordered by due time.
struct PutOff<T> {
    /// Keyed by due time, then insertion order.
    waiting: BTreeMap<(u64, u64), T>,
    number: u64,
}

impl<T> PutOff<T> {
    fn new() -> Self {
        Self { waiting: BTreeMap::new(), number: 0 }
    }

    fn add(&mut self, at_us: u64, what: T) {
        self.number += 1;
        self.waiting.insert((at_us, self.number), what);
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
    admission: Admission,
    batches: SendBatches,
    pipes: Pipes,
    happened: VecDeque<Happened>,
    /// Keys of the connections to flush in this iteration.
    to_send: Vec<u32>,
    /// Bytes of unfinished small frames.
    kept: usize,
    /// Connections delayed by a creation rate limit.
    put_off: PutOff<(TcpStream, SocketAddr, Pass)>,
    shard: ShardId,
    serial: u64,
    sweep_at_us: Option<u64>,
    /// The last timeout check was postponed.
    is_sweep_put_off: bool,
    counts: ConnectionCounts,
    log: LogLimit,
}

impl Connections {
    pub(crate) fn new(limits: ConnectionLimits, memory: FrameMemory, shard: ShardId) -> Self {
        Self {
            limits,
            slab: Slab::new(),
            admission: Admission::new(memory),
            batches: SendBatches::default(),
            pipes: Pipes::default(),
            happened: VecDeque::new(),
            to_send: Vec::new(),
            kept: 0,
            put_off: PutOff::new(),
            shard,
            serial: 0,
            sweep_at_us: None,
            is_sweep_put_off: false,
            counts: ConnectionCounts::default(),
            log: LogLimit::default(),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.slab.len() + self.put_off.waiting.len()
    }

    pub(crate) fn counts(&self) -> ConnectionCounts {
        self.counts
    }

    /// Number of connections waiting for frame memory.
    pub(crate) fn frames_waiting(&self) -> usize {
        self.admission.waiting()
    }

    /// Bytes of unfinished small frames.
    pub(crate) fn unfinished_bytes(&self) -> usize {
        self.kept
    }

    /// Frame memory in use by all reactors.
    pub(crate) fn frame_bytes(&self) -> usize {
        self.admission.lent()
    }

    /// Registers, delays or counts as rejected a new connection.
    pub(crate) fn open(&mut self, ring: &mut Ring, arrival: Arrival, now_us: u64) {
        let Arrival { peer, admitted } = arrival;
        let (stream, pass, put_off_until_us) = match admitted {
            Ok(admitted) => admitted,
            Err(refusal) => {
                self.counts.refused += 1;
                self.log.warn(now_us, || format!("connection from {peer} rejected: {refusal}"));
                return;
            }
        };
        self.counts.accepted += 1;
        match put_off_until_us {
            None => self.enter(ring, stream, peer, pass, now_us),
            Some(at_us) => self.put_off.add(at_us, (stream, peer, pass)),
        }
    }

    /// Assigns an id and starts receiving.
    fn enter(&mut self, ring: &mut Ring, stream: TcpStream, peer: SocketAddr, pass: Pass, now_us: u64) {
        self.serial = (self.serial + 1) % (1 << SERIAL_BITS);
        let place = self.slab.vacant_key() as u32;
        ring.attach(stream.as_raw_fd());
        let shard = u64::from(self.shard.0) << (PLACE_BITS + SERIAL_BITS);
        let id = ConnectionId(shard | self.serial << PLACE_BITS | u64::from(place));
        assert_eq!(id.shard(), self.shard);
        let mut connection = Box::new(Connection::new(id, peer, stream, place));
        connection.pass = Some(pass);
        self.slab.insert(connection);
        self.happened.push_back(Happened::Opened(id, peer));
        self.with(ring, place, now_us, |connection, io| {
            connection.receive(io);
            Ok(())
        });
    }

    /// Handles a receive completion.
    pub(crate) fn received(&mut self, ring: &mut Ring, place: u32, completion: &Completion, now_us: u64) {
        self.with(ring, place, now_us, |connection, io| connection.received(completion, io));
        let Some(connection) = self.slab.get(place as usize) else { return };
        let (id, has_frames, watched) = (connection.id, connection.has_frames(), connection.is_watched());
        if has_frames {
            self.happened.push_back(Happened::Frames(id));
        } else {
            self.with(ring, place, now_us, |connection, io| {
                connection.receive(io);
                Ok(())
            });
        }
        if watched {
            self.watch(now_us);
        }
        if self.kept > self.limits.unfinished_bytes_max {
            self.close_slowest_unfinished(ring, now_us);
        }
    }

    /// Handles a send completion.
    pub(crate) fn sent(&mut self, ring: &mut Ring, place: u32, completion: &Completion, now_us: u64) {
        self.with(ring, place, now_us, |connection, io| connection.sent(completion, io));
        if let Some(connection) = self.slab.get(place as usize)
            && !connection.is_ended()
            && connection.unsent() == 0
        {
            self.happened.push_back(Happened::Drained(connection.id));
        }
    }

    pub(crate) fn take_happened(&mut self) -> Option<Happened> {
        loop {
            match self.happened.pop_front()? {
                // Stale: more was queued since, so another event will follow.
                Happened::Drained(id) if self.find(id).is_some_and(|connection| connection.unsent() > 0) => {}
                happened => return Some(happened),
            }
        }
    }

    pub(crate) fn has_happened(&self) -> bool {
        !self.happened.is_empty()
    }

    /// Returns the next frame, unless input is paused.
    pub(crate) fn take_frame(&mut self, id: ConnectionId) -> Option<Bytes> {
        let frame = self.find(id)?.take_frame()?;
        self.counts.frames += 1;
        Some(frame)
    }

    /// Receives again after the frames were delivered.
    pub(crate) fn receive(&mut self, ring: &mut Ring, id: ConnectionId, now_us: u64) {
        self.with_id(ring, id, now_us, |connection, io| {
            connection.receive(io);
            Ok(())
        });
    }

    pub(crate) fn pause(&mut self, id: ConnectionId) {
        if let Some(connection) = self.find(id) {
            connection.pause();
        }
    }

    pub(crate) fn resume(&mut self, ring: &mut Ring, id: ConnectionId, now_us: u64) {
        self.with_id(ring, id, now_us, |connection, io| {
            connection.resume(io);
            Ok(())
        });
        self.watch(now_us);
        if self.find(id).is_some_and(|connection| connection.has_frames()) {
            self.happened.push_back(Happened::Frames(id));
        }
    }

    /// Queues a response, to be sent at the end of the iteration.
    pub(crate) fn reply(&mut self, ring: &mut Ring, id: ConnectionId, segments: Segments<Outgoing>, now_us: u64) {
        let max = self.limits.unsent_bytes_max;
        self.with_id(ring, id, now_us, |connection, io| connection.queue(segments, max, io));
        if let Some(connection) = self.find(id)
            && !std::mem::replace(&mut connection.listed, true)
        {
            self.to_send.push(place_of(id));
        }
    }

    /// Closes a connection after flushing its responses.
    pub(crate) fn close(&mut self, ring: &mut Ring, id: ConnectionId, now_us: u64) {
        self.watch(now_us);
        self.with_id(ring, id, now_us, |connection, io| {
            connection.close(io);
            Ok(())
        });
    }

    /// Closes all connections, flushing those with queued responses.
    pub(crate) fn close_all(&mut self, ring: &mut Ring, now_us: u64) {
        self.put_off.waiting.clear();
        for place in 0..self.slab.capacity() as u32 {
            self.with(ring, place, now_us, |connection, io| {
                if connection.unsent() == 0 {
                    return Err(End::ByShard);
                }
                connection.close(io);
                Ok(())
            });
        }
        self.watch(now_us);
    }

    /// Starts the queued sends and resumes frames that were waiting for memory.
    pub(crate) fn end_turn(&mut self, ring: &mut Ring, now_us: u64) {
        let mut to_send = std::mem::take(&mut self.to_send);
        for place in to_send.drain(..) {
            self.with(ring, place, now_us, |connection, io| {
                connection.listed = false;
                connection.send(io);
                Ok(())
            });
            self.watch(now_us);
        }
        self.to_send = to_send;
        if self.admission.may_serve() {
            self.serve_waiting(ring, now_us);
        }
    }

    fn serve_waiting(&mut self, ring: &mut Ring, now_us: u64) {
        loop {
            let slab = &self.slab;
            let need = |place| slab.get(place as usize).expect("a waiting connection exists").need();
            let Some((place, buffer)) = self.admission.serve(need) else { break };
            self.with(ring, place, now_us, |connection, io| {
                connection.served(buffer, io);
                Ok(())
            });
        }
        self.watch(now_us);
    }

    /// Time of the next timeout check or delayed connection.
    pub(crate) fn next_deadline_us(&self) -> Option<u64> {
        [self.sweep_at_us, self.put_off.next_us()].into_iter().flatten().min()
    }

    /// Registers the delayed connections that are due and enforces timeouts.
    pub(crate) fn sweep(&mut self, ring: &mut Ring, now_us: u64) {
        while let Some((stream, peer, pass)) = self.put_off.take(now_us) {
            self.enter(ring, stream, peer, pass, now_us);
        }
        let Some(at_us) = self.sweep_at_us.filter(|due| now_us >= *due) else { return };
        // If this process was paused, read what the clients sent in the meantime before timing them out.
        let stood_still = now_us > at_us + SWEEP_US;
        if stood_still && !std::mem::replace(&mut self.is_sweep_put_off, true) {
            self.sweep_at_us = Some(now_us + SWEEP_US);
            return;
        }
        self.is_sweep_put_off = false;
        let limits = self.limits;
        let pressed = self.admission.waiting() > 0 || self.kept > limits.unfinished_bytes_max / 2;
        let input_us = if pressed { limits.input_stall_pressed_us } else { limits.input_stall_us };
        let unsent: usize = self.slab.iter_mut().map(|(_, connection)| connection.unsent_memory()).sum();
        let output_us = match unsent >= limits.unsent_pressed_bytes {
            true => limits.input_stall_pressed_us.min(limits.output_stall_us),
            false => limits.output_stall_us,
        };
        self.sweep_at_us = None;
        for place in 0..self.slab.capacity() as u32 {
            let Some(connection) = self.slab.get(place as usize) else { continue };
            if !connection.is_watched() {
                continue;
            }
            self.sweep_at_us = Some(now_us + SWEEP_US.min(limits.input_stall_pressed_us).min(limits.linger_us));
            self.with(ring, place, now_us, |connection, io| {
                connection.check(input_us, output_us, limits.linger_us, io)
            });
        }
        if self.admission.waiting() > 0 {
            // A thread that freed memory may have been preempted before notifying.
            self.admission.look_again();
            self.watch(now_us);
        }
    }

    /// Schedules a timeout check unless one is pending.
    fn watch(&mut self, now_us: u64) {
        if self.sweep_at_us.is_none() {
            let soonest =
                self.limits.input_stall_pressed_us.min(self.limits.output_stall_us).min(self.limits.linger_us);
            self.sweep_at_us = Some(now_us + SWEEP_US.min(soonest));
        }
    }

    /// Closes the connections with the oldest incomplete frames until the rest fit the limit.
    fn close_slowest_unfinished(&mut self, ring: &mut Ring, now_us: u64) {
        while self.kept > self.limits.unfinished_bytes_max {
            let unfinished = self.slab.iter_mut().filter(|(_, connection)| connection.kept() > 0);
            // Connections that are waiting for the broker are closed last.
            let slowest = unfinished.min_by_key(|(_, connection)| connection.mid_frame_since().unwrap_or(u64::MAX));
            let (place, _) = slowest.expect("a connection holds the counted bytes");
            self.with(ring, place as u32, now_us, |_, _| Err(End::Pressed));
        }
    }

    /// Frees the buffers of operations whose completions were discarded.
    pub(crate) fn release(&mut self, quiet: &Quiet) {
        for (_, connection) in self.slab.iter_mut() {
            connection.release(quiet);
        }
    }

    fn find(&mut self, id: ConnectionId) -> Option<&mut Connection> {
        self.slab.get_mut(place_of(id) as usize).filter(|connection| connection.id == id).map(Box::as_mut)
    }

    fn with_id(
        &mut self,
        ring: &mut Ring,
        id: ConnectionId,
        now_us: u64,
        act: impl FnOnce(&mut Connection, &mut Io<'_>) -> Result<(), End>,
    ) {
        if self.find(id).is_some() {
            self.with(ring, place_of(id), now_us, act);
        }
    }

    /// Runs `act` on a connection, closes it on error, and removes it once its I/O has completed.
    fn with(
        &mut self,
        ring: &mut Ring,
        place: u32,
        now_us: u64,
        act: impl FnOnce(&mut Connection, &mut Io<'_>) -> Result<(), End>,
    ) {
        let Some(connection) = self.slab.get_mut(place as usize) else { return };
        let (admission, batches, pipes) = (&mut self.admission, &mut self.batches, &mut self.pipes);
        let mut io = Io { ring, admission, batches, pipes, now_us };
        let kept = connection.kept();
        if let Err(end) = act(connection, &mut io)
            && !connection.is_ended()
        {
            if end.is_fault() {
                self.counts.faulty += 1;
                let peer = connection.peer;
                self.log.warn(now_us, || format!("connection from {peer} closed: {end}"));
            }
            if let End::BadFile { file, .. } = end {
                self.happened.push_back(Happened::ReplyFailed(connection.id, file));
            }
            if matches!(end, End::ByClient) && connection.unsent() > 0 {
                // A half-closed client may still read. Delay the close event, so that the shard keeps accounting for
                // the response memory.
                connection.close(&mut io);
            } else {
                connection.end(&mut io);
                if !std::mem::replace(&mut connection.reported_closed, true) {
                    self.happened.push_back(Happened::Closed(connection.id));
                }
            }
        }
        self.kept = self.kept - kept + connection.kept();
        if connection.is_gone() {
            self.slab.remove(place as usize);
        }
    }
}

fn place_of(id: ConnectionId) -> u32 {
    (id.0 & ((1 << PLACE_BITS) - 1)) as u32
}

/// Rate limiter for connection warnings.
#[derive(Default)]
pub(crate) struct LogLimit {
    second: u64,
    logged: u32,
    silent: u64,
}

impl LogLimit {
    pub(crate) fn warn(&mut self, now_us: u64, line: impl FnOnce() -> String) {
        if now_us / 1_000_000 != self.second {
            if self.silent > 0 {
                tracing::warn!("suppressed {} more warnings about closed or rejected connections", self.silent);
            }
            *self = Self { second: now_us / 1_000_000, logged: 0, silent: 0 };
        }
        if self.logged < LOGGED_PER_SECOND {
            self.logged += 1;
            tracing::warn!("{}", line());
        } else {
            self.silent += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_queue_orders_by_time_then_insertion() {
        let mut put_off = PutOff::new();
        for (at_us, what) in [(30, 'c'), (10, 'a'), (20, 'b'), (10, 'A')] {
            put_off.add(at_us, what);
        }
        assert_eq!((put_off.next_us(), put_off.take(9)), (Some(10), None));
        assert_eq!(
            [put_off.take(20), put_off.take(20), put_off.take(20), put_off.take(20)],
            [Some('a'), Some('A'), Some('b'), None]
        );
        assert_eq!((put_off.next_us(), put_off.take(30), put_off.next_us()), (Some(30), Some('c'), None));
    }
}
