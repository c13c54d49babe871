//! Simulated TCP connections between nodes.
//!
//! Invariants: each direction delivers in order. A cut delays packets but loses none. The end of a process closes its
//! connections; a power cut leaves them half-open until the other end sends to the restarted host.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use corelog_base::io::{ConnectError, ConnectId, PEER_VERSION_MAX, PeerAddress, PeerIdentity, PeerTarget};
use corelog_base::types::ConnectionId;
use corelog_metadata::ids::{BrokerId, DirectoryId};
use corelog_shard::shard::Event;

use super::super::network::split_frames;
use super::super::trace::{self, Level};
use super::{SimEvent, World, link_of, node_of};

/// Time after which a connection attempt fails.
const CONNECT_TIMEOUT_US: u64 = 2_000_000;

/// Interval between retransmissions of a connection attempt.
const CONNECT_RETRY_US: u64 = 250_000;

/// Undelivered bytes that the sockets accept. The sender is not drained while there are more.
const SOCKET_BYTES: usize = 8 << 10;

/// Undelivered bytes beyond which the sender counts as ignoring backpressure.
const QUEUED_BYTES_MAX: usize = 4 << 20;

/// One end of a connection.
struct End {
    node: usize,
    core: usize,
    /// The id of the other end.
    other: u64,
    /// The state machine still holds the connection.
    is_open: bool,
    /// Packets in flight from this end.
    queue: VecDeque<Packet>,
    queued_bytes: usize,
    awaits_drained: bool,
}

enum Packet {
    /// The last message of the handshake.
    Accepted(ConnectId, PeerIdentity),
    Frame(Bytes),
    Close,
}

/// A connection attempt.
struct Attempt {
    id: ConnectId,
    node: usize,
    incarnation: u32,
    core: usize,
    address: PeerAddress,
    deadline_us: u64,
}

/// The connections and partitions between nodes.
#[derive(Default)]
pub(super) struct PeerNetwork {
    /// Both ends of each connection, by link id.
    ends: BTreeMap<u64, End>,
    attempts: BTreeMap<u64, Attempt>,
    /// End time of each cut, by sender and receiver.
    cuts: BTreeMap<(usize, usize), u64>,
}

impl PeerNetwork {
    /// Holds back all packets from one node to another until `until_us`.
    pub(super) fn cut(&mut self, from: usize, to: usize, until_us: u64) {
        let end = self.cuts.entry((from, to)).or_default();
        *end = until_us.max(*end);
    }

    /// Ends all cuts. Packets that are held back keep their delay.
    pub(super) fn heal(&mut self) {
        self.cuts.clear();
    }

    pub(super) fn has_connection(&self, connection: ConnectionId) -> bool {
        self.ends.contains_key(&link_of(connection))
    }
}

impl End {
    fn connection(&self, link: u64) -> ConnectionId {
        ConnectionId((self.core as u64) << 48 | link)
    }
}

impl World {
    /// Returns the time before which `to` receives nothing from `from`.
    fn blocked_until(&self, from: usize, to: usize) -> u64 {
        self.peers.cuts.get(&(from, to)).map_or(0, |until| *until).max(self.nodes[to].powered_off_until)
    }

    /// Starts a connection attempt.
    pub(super) fn connect_peer(&mut self, node: usize, core: usize, id: ConnectId, address: PeerAddress) {
        let attempt = self.new_link();
        let incarnation = self.nodes[node].incarnations;
        let deadline_us = self.now_us + CONNECT_TIMEOUT_US;
        self.peers.attempts.insert(attempt, Attempt { id, node, incarnation, core, address, deadline_us });
        let us = self.latency() + self.latency();
        self.schedule_in(us, SimEvent::PeerConnect { attempt });
    }

    /// Completes, fails or retries a connection attempt.
    pub(super) fn handle_peer_connect(&mut self, number: u64) {
        let attempt = self.peers.attempts.remove(&number).expect("one event per attempt");
        if self.process(attempt.node, attempt.incarnation).is_none() {
            return;
        }
        let error = match self.accept(&attempt) {
            Ok((node, core)) => return self.open_peer_link(&attempt, node, core),
            Err(ConnectError::Unreachable) if self.now_us < attempt.deadline_us => {
                self.peers.attempts.insert(number, attempt);
                return self.schedule_in(CONNECT_RETRY_US, SimEvent::PeerConnect { attempt: number });
            }
            Err(error) => error,
        };
        let Attempt { id, node, core, address, .. } = attempt;
        trace::record_at(Level::Replicas, self.now_us, || format!("node {node}.{core}: {}: {error}", address.endpoint));
        self.deliver(node, core, Event::ConnectFailed { attempt: id, error });
    }

    /// Runs the handshake's checks and returns the accepting node and core.
    fn accept(&self, attempt: &Attempt) -> Result<(usize, usize), ConnectError> {
        let from = attempt.node;
        let to = node_of(&attempt.address.endpoint.host);
        if self.now_us < self.blocked_until(from, to).max(self.blocked_until(to, from)) {
            return Err(ConnectError::Unreachable);
        }
        let process = self.nodes[to].process.as_ref().ok_or(ConnectError::Refused)?;
        if process.cores.iter().all(|core| self.now_us < core.stalled_until) {
            return Err(ConnectError::Unreachable);
        }
        let control = process.cores.len() - 1;
        let reject = |reason: &str| Err(ConnectError::Rejected(reason.to_owned()));
        match attempt.address.target {
            _ if from == to => reject("the address is this node's"),
            _ if attempt.address.node.is_some_and(|id| id.0 != to as i32) => reject("another node responded"),
            PeerTarget::Control => Ok((to, control)),
            PeerTarget::Shard(shard) if usize::from(shard.0) < control => Ok((to, shard.0.into())),
            PeerTarget::Shard(_) => reject("no such shard"),
        }
    }

    fn open_peer_link(&mut self, attempt: &Attempt, node: usize, core: usize) {
        let outbound = self.new_link();
        let inbound = self.new_link();
        for (link, node, core, other) in
            [(outbound, attempt.node, attempt.core, inbound), (inbound, node, core, outbound)]
        {
            let queue = VecDeque::new();
            let end = End { node, core, other, is_open: true, queue, queued_bytes: 0, awaits_drained: false };
            self.peers.ends.insert(link, end);
        }
        trace::record_at(Level::Replicas, self.now_us, || {
            format!(
                "node {}.{}: link {outbound} connects to node {node}.{core}, link {inbound}",
                attempt.node, attempt.core
            )
        });
        self.send_packet(inbound, Packet::Accepted(attempt.id, self.identity(node)));
        let connection = self.peers.ends[&inbound].connection(inbound);
        let peer = self.identity(attempt.node);
        self.deliver(node, core, Event::PeerConnected { connection, attempt: None, peer });
    }

    pub(super) fn identity(&self, node: usize) -> PeerIdentity {
        let directory_id = DirectoryId(self.directory_id(node));
        PeerIdentity { node: BrokerId(node as i32), directory_id, version: PEER_VERSION_MAX, is_inter_broker: false }
    }

    fn send_packet(&mut self, link: u64, packet: Packet) {
        let queue = &mut self.peers.ends.get_mut(&link).expect("the connection exists").queue;
        queue.push_back(packet);
        if queue.len() == 1 {
            let us = self.latency();
            self.schedule_in(us, SimEvent::PeerPacket { link });
        }
    }

    /// Sends frames on a peer connection.
    pub(super) fn send_to_peer(&mut self, connection: ConnectionId, pieces: Vec<Bytes>) {
        let link = link_of(connection);
        let Some(end) = self.peers.ends.get_mut(&link).filter(|end| end.is_open) else { return };
        let frames = split_frames(pieces);
        end.queued_bytes += frames.iter().map(Bytes::len).sum::<usize>();
        end.awaits_drained = true;
        if end.queued_bytes > QUEUED_BYTES_MAX {
            let node = end.node;
            let bytes = end.queued_bytes;
            self.history.fail(format!("node {node} queued {bytes} bytes on a peer connection"));
        }
        for frame in frames {
            self.report.mix(frame.len() as u64);
            self.send_packet(link, Packet::Frame(frame));
        }
        self.report_drained(link);
    }

    fn report_drained(&mut self, link: u64) {
        let Some(end) = self.peers.ends.get_mut(&link) else { return };
        if end.is_open && end.queued_bytes <= SOCKET_BYTES && std::mem::take(&mut end.awaits_drained) {
            let node = end.node;
            let core = end.core;
            let connection = end.connection(link);
            self.deliver_lazily(node, core, Event::Drained { connection });
        }
    }

    /// Delivers the oldest packet that `link` has sent.
    pub(super) fn deliver_packet(&mut self, link: u64) {
        let Some(from) = self.peers.ends.get(&link) else { return };
        let other = from.other;
        let to = &self.peers.ends[&from.other];
        let node = to.node;
        let core = to.core;
        let connection = to.connection(other);
        let is_open = to.is_open;
        let process = if is_open { self.nodes[node].process.as_ref() } else { None };
        let until = self.blocked_until(from.node, node).max(process.map_or(0, |it| it.cores[core].stalled_until));
        if self.now_us < until {
            let us = self.latency();
            return self.schedule_at(until + us, SimEvent::PeerPacket { link });
        }
        let from = self.peers.ends.get_mut(&link).expect("found above");
        let packet = from.queue.pop_front().expect("an event is scheduled only for a packet");
        if let Packet::Frame(frame) = &packet {
            from.queued_bytes -= frame.len();
        }
        if !from.queue.is_empty() {
            let us = self.random.below(50) as u64;
            self.schedule_in(us, SimEvent::PeerPacket { link });
        }
        self.report_drained(link);
        match packet {
            Packet::Close => {
                self.close_end(other);
                self.peers.ends.remove(&link);
                self.peers.ends.remove(&other);
            }
            // The host resets the connection.
            _ if !is_open => self.send_packet(other, Packet::Close),
            Packet::Accepted(id, peer) => {
                self.deliver(node, core, Event::PeerConnected { connection, attempt: Some(id), peer })
            }
            Packet::Frame(frame) => self.deliver(node, core, Event::PeerFrame { connection, frame }),
        }
    }

    /// Tells the state machine that its end is closed.
    fn close_end(&mut self, link: u64) -> bool {
        let end = self.peers.ends.get_mut(&link).expect("the connection exists");
        let node = end.node;
        let core = end.core;
        let connection = end.connection(link);
        let was_open = std::mem::take(&mut end.is_open);
        if was_open {
            trace::record_at(Level::Replicas, self.now_us, || format!("node {node}.{core}: link {link} is closed"));
            self.deliver(node, core, Event::PeerClosed { connection });
        }
        was_open
    }

    /// Closes one end. The other end learns of it after the frames in flight.
    pub(super) fn close_peer(&mut self, link: u64) {
        if self.close_end(link) {
            self.send_packet(link, Packet::Close);
        }
    }

    /// Ends the connections of a process that is gone. After a power cut, the other ends are not notified.
    pub(super) fn drop_peers(&mut self, node: usize, is_power_cut: bool) {
        let links = self.peers.ends.iter().filter(|(_, end)| end.node == node).map(|(link, _)| *link);
        for link in links.collect::<Vec<_>>() {
            if self.close_end(link) && !is_power_cut {
                self.send_packet(link, Packet::Close);
            }
        }
    }

    /// Resets each established connection with probability `percent`. Frames in flight are lost.
    pub(super) fn reset_peers(&mut self, percent: u32) {
        let is_established = |end: &End| !matches!(end.queue.front(), Some(Packet::Accepted(..)));
        let ends = &self.peers.ends;
        let links = ends.iter().filter(|(link, end)| **link < end.other && is_established(&ends[&end.other]));
        for (link, other) in links.map(|(link, end)| (*link, end.other)).collect::<Vec<_>>() {
            if self.random.chance(percent) {
                for link in [link, other] {
                    self.close_end(link);
                    self.peers.ends.remove(&link);
                }
            }
        }
    }
}
