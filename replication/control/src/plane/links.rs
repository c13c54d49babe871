//! Control connections to other nodes: connecting with back-off, keep-alives, and bounded output.
//!
//! A connection serves both directions, whichever node opened it. Messages may be dropped, so senders retry.
//!
//! A connection through an inter-broker listener is never the route to a node. Brokers without the controller role have no
//! other listener, so they open their own connections to the controllers.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;
use alloc::vec::Vec;

use corelog_base::config::Endpoint;
use corelog_base::io::{
    Action, ConnectError, ConnectId, LogLevel, PeerAddress, PeerIdentity, PeerTarget, Piece, Pieces,
};
use corelog_base::types::{ConnectionId, Instant, Micros};
use corelog_metadata::ids::{BrokerId, DirectoryId};

use super::protocol::PeerMessage;

/// Unsent bytes per connection at which further messages are dropped.
const UNSENT_BYTES_MAX: usize = 16 << 20;
const BACKOFF_MIN: Micros = Micros::from_millis(10);
const BACKOFF_MAX: Micros = Micros::from_millis(640);
/// Interval at which a connected seed is dialled again while it is needed. Its name may lead to another node next time.
const SEED_REDIAL_INTERVAL: Micros = Micros::from_secs(1);
/// Time without output after which a ping is sent.
const PING_AFTER: Micros = Micros::from_millis(500);

/// The path to another control plane, or to this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    Local,
    Peer(ConnectionId),
}

/// A node to connect to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Target {
    Node(BrokerId),
    /// An index into the configured seeds.
    Seed(usize),
}

/// An open connection.
struct Link {
    peer: PeerIdentity,
    last_received: Instant,
    last_sent: Instant,
    /// Bytes sent since the connection was last drained.
    unsent_bytes: usize,
    is_outbound: bool,
    /// The seed through which this node opened the connection.
    seed: Option<usize>,
    /// Whether the seed has led to the same node again, so that this connection is to be closed.
    is_replaced: bool,
}

/// The state of connecting to one [`Target`].
#[derive(Default)]
struct Dial {
    /// The attempt in progress.
    attempt: Option<ConnectId>,
    /// The node that last responded at this target.
    node: Option<BrokerId>,
    retry_at: Instant,
    /// The time at which a seed is dialled although `node` is connected.
    redial_at: Instant,
    /// Attempts since a message last arrived from the node.
    attempts: u32,
    last_error: Option<ConnectError>,
}

#[derive(Default)]
pub(super) struct Links {
    links: BTreeMap<ConnectionId, Link>,
    /// The connections of each node, oldest first, except for those through an inter-broker listener.
    by_node: BTreeMap<BrokerId, Vec<ConnectionId>>,
    dials: BTreeMap<Target, Dial>,
    last_attempt: u64,
    /// Nodes without a connection whose peer port is closed.
    down: BTreeSet<BrokerId>,
    loopback: VecDeque<PeerMessage>,
}

impl Links {
    /// Adds a connection. `attempt` is `None` if the peer opened it.
    pub(super) fn handle_connected(
        &mut self,
        now: Instant,
        connection: ConnectionId,
        attempt: Option<ConnectId>,
        peer: PeerIdentity,
    ) {
        let mut seed = None;
        if attempt.is_some()
            && let Some((target, dial)) = self.dials.iter_mut().find(|(_, dial)| dial.attempt == attempt)
        {
            dial.attempt = None;
            dial.node = Some(peer.node);
            dial.last_error = None;
            if let Target::Seed(index) = *target {
                seed = Some(index);
                dial.redial_at = now + SEED_REDIAL_INTERVAL;
            }
        }

        if seed.is_some() {
            for link in self.links.values_mut() {
                link.is_replaced |= link.seed == seed && link.peer == peer;
            }
        }

        let is_outbound = attempt.is_some();
        let link =
            Link { peer, last_received: now, last_sent: now, unsent_bytes: 0, is_outbound, seed, is_replaced: false };
        self.links.insert(connection, link);
        if !peer.is_inter_broker {
            self.by_node.entry(peer.node).or_default().push(connection);
        }
        self.down.remove(&peer.node);
    }

    /// Returns the node if the failure shows that its process is gone.
    pub(super) fn handle_connect_failed(
        &mut self,
        attempt: ConnectId,
        error: ConnectError,
        actions: &mut Vec<Action>,
    ) -> Option<BrokerId> {
        let (&target, dial) = self.dials.iter_mut().find(|(_, dial)| dial.attempt == Some(attempt))?;
        dial.attempt = None;

        let is_repeated = dial.last_error.as_ref() == Some(&error);
        dial.last_error = Some(error.clone());
        if !is_repeated {
            let (level, name) = match target {
                Target::Node(node) => (LogLevel::Warn, format!("node {node}")),
                // A seed may be this node under another name.
                Target::Seed(index) => (LogLevel::Info, format!("seed {}", index + 1)),
            };
            let level = if matches!(error, ConnectError::Rejected(_)) { level } else { LogLevel::Debug };
            actions.push(Action::Log { level, message: format!("cannot connect to {name}: {error}") });
        }

        // Only a refusal proves that nothing listens. After a timeout, the node may be running but unreachable.
        let Target::Node(node) = target else { return None };
        if error != ConnectError::Refused || self.by_node.contains_key(&node) {
            self.down.remove(&node);
            return None;
        }
        self.down.insert(node);
        Some(node)
    }

    /// Records input and returns its sender, unless the connection was closed here.
    pub(super) fn handle_input(&mut self, now: Instant, connection: ConnectionId) -> Option<PeerIdentity> {
        let link = self.links.get_mut(&connection)?;
        link.last_received = now;
        if let Some(dial) = self.dials.get_mut(&Target::Node(link.peer.node)) {
            dial.attempts = 0;
        }
        Some(link.peer)
    }

    pub(super) fn handle_drained(&mut self, connection: ConnectionId) {
        if let Some(link) = self.links.get_mut(&connection) {
            link.unsent_bytes = 0;
        }
    }

    pub(super) fn handle_closed(&mut self, connection: ConnectionId) {
        let Some(Link { peer, .. }) = self.links.remove(&connection) else { return };
        if peer.is_inter_broker {
            return;
        }
        let connections = self.by_node.get_mut(&peer.node).expect("every link is indexed");
        connections.retain(|other| *other != connection);
        if connections.is_empty() {
            self.by_node.remove(&peer.node);
        }
    }

    pub(super) fn close(&mut self, connection: ConnectionId, actions: &mut Vec<Action>) {
        self.handle_closed(connection);
        actions.push(Action::Close(connection));
    }

    /// Returns the newest connection to `node`, with the given data directory if there is one.
    pub(super) fn find(&self, node: BrokerId, directory: Option<DirectoryId>) -> Option<Route> {
        let matches = |id: &&ConnectionId| directory.is_none_or(|wanted| self.links[*id].peer.directory_id == wanted);
        self.by_node.get(&node)?.iter().rev().find(matches).map(|id| Route::Peer(*id))
    }

    /// Returns whether this node has opened a connection to the inter-broker listener of `node`.
    pub(super) fn reaches_as_broker(&self, node: BrokerId) -> bool {
        self.links.values().any(|link| link.peer.node == node && link.peer.is_inter_broker && link.is_outbound)
    }

    /// Returns whether there is no connection.
    pub(super) fn is_empty(&self) -> bool {
        self.links.is_empty()
    }

    /// Returns all connections.
    pub(super) fn connections(&self) -> Vec<ConnectionId> {
        self.links.keys().copied().collect()
    }

    pub(super) fn is_open(&self, route: Route) -> bool {
        match route {
            Route::Local => true,
            Route::Peer(connection) => self.links.contains_key(&connection),
        }
    }

    /// Returns the time of the latest input from `node` on a connection that is still open.
    pub(super) fn last_received(&self, node: BrokerId) -> Option<Instant> {
        self.by_node.get(&node)?.iter().map(|connection| self.links[connection].last_received).max()
    }

    /// Returns whether the node's process is known to be gone.
    pub(super) fn is_down(&self, node: BrokerId) -> bool {
        self.down.contains(&node)
    }

    /// Sends a message. Returns false if it was dropped, because the connection is closed or has too much output.
    pub(super) fn send(&mut self, now: Instant, route: Route, message: PeerMessage, actions: &mut Vec<Action>) -> bool {
        let Route::Peer(connection) = route else {
            self.loopback.push_back(message);
            return true;
        };
        let Some(link) = self.links.get_mut(&connection).filter(|link| link.unsent_bytes < UNSENT_BYTES_MAX) else {
            return false;
        };

        let Some(message) = message.for_version(link.peer.version) else { return false };
        let frame = message.encode(link.peer.version);
        link.unsent_bytes += frame.len();
        link.last_sent = now;
        actions.push(Action::Reply { connection, pieces: Pieces::from_iter([Piece::Memory(frame)]) });
        true
    }

    /// Returns the next message that this node sent to itself.
    pub(super) fn poll_loopback(&mut self) -> Option<PeerMessage> {
        self.loopback.pop_front()
    }

    /// Connects to `target`, unless it is connected, being connected or in back-off. `address` returns the endpoint, and
    /// whether that is an inter-broker listener.
    pub(super) fn connect(
        &mut self,
        now: Instant,
        target: Target,
        address: impl FnOnce() -> (Endpoint, bool),
        actions: &mut Vec<Action>,
    ) {
        let dial = self.dials.entry(target).or_default();
        let node = if let Target::Node(node) = target { Some(node) } else { None };
        let is_connected = node.or(dial.node).is_some_and(|node| self.by_node.contains_key(&node));
        let is_redial_due = node.is_none() && now >= dial.redial_at;
        if (is_connected && !is_redial_due) || dial.attempt.is_some() || now < dial.retry_at {
            return;
        }
        if node.or(dial.node).is_some_and(|node| self.reaches_as_broker(node)) {
            return;
        }

        let dial = self.dials.get_mut(&target).expect("inserted above");
        self.last_attempt += 1;
        let attempt = ConnectId(self.last_attempt);
        dial.attempt = Some(attempt);
        dial.retry_at = now + Micros(BACKOFF_MIN.0 << dial.attempts.min(16)).min(BACKOFF_MAX);
        dial.attempts = dial.attempts.saturating_add(1);

        let (endpoint, is_inter_broker) = address();
        let address = PeerAddress { node, endpoint, is_inter_broker, target: PeerTarget::Control };
        actions.push(Action::Connect { attempt, address: Box::new(address) });
    }

    /// Pings idle connections and closes those that are replaced or have had no input for `silence_max`.
    pub(super) fn poll(&mut self, now: Instant, silence_max: Micros, actions: &mut Vec<Action>) {
        let mut due = Vec::new();
        for (connection, link) in &self.links {
            let must_close = link.is_replaced || now >= link.last_received + silence_max;
            if must_close || now >= link.last_sent + PING_AFTER {
                due.push((*connection, must_close));
            }
        }

        for (connection, must_close) in due {
            if must_close {
                self.close(connection, actions);
            } else {
                self.send(now, Route::Peer(connection), PeerMessage::Ping, actions);
            }
        }
    }
}
