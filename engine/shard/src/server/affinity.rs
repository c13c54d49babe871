//! Moves connections to the shard on which they are cheapest to serve.
//!
//! A connection moves to a shard that owns all partitions of three quarters of its Produce requests. Invariants:
//! - Only producers move. Any other request may create state on the connection's shard, such as a fetch or share session.
//! - A connection moves between requests, and neither while it is throttled nor while it authenticates.
//! - Each move doubles the number of requests that the next decision needs, so a connection moves only a few times.
//! - A shard accepts connections only up to about 1.5 times the sender's, so a hot partition does not attract them all.

use alloc::boxed::Box;

use corelog_base::types::{ConnectionId, Instant, ShardId};
use corelog_wire::api_key::ApiKey;

use super::authentication::Authenticator;
use super::connection::Connection;
use super::scatter_gather::ForwardedRequests;
use crate::handlers::Env;
use crate::handlers::messages::{MovedConnection, ShardMessage};

/// The distribution of a connection's recent Produce requests.
#[derive(Debug, Default)]
pub(super) struct Affinity {
    /// Produce requests in the current window.
    requests: u64,
    /// The candidate of a majority vote among the forwarded ones, and its lead.
    candidate: Option<(ShardId, u64)>,
    moves: u32,
    is_pinned: bool,
}

impl Affinity {
    /// Starts tracking a connection that has moved `moves` times.
    pub(super) fn after(moves: u32) -> Self {
        Self { moves, ..Self::default() }
    }

    #[inline]
    pub(super) fn record_request(&mut self, api: ApiKey) {
        use ApiKey::{
            AddOffsetsToTxn, AddPartitionsToTxn, ApiVersions, EndTxn, FindCoordinator, GetTelemetrySubscriptions,
            InitProducerId, Metadata, Produce, PushTelemetry, TxnOffsetCommit,
        };
        match api {
            Produce => self.requests += 1,
            ApiVersions | Metadata | FindCoordinator | GetTelemetrySubscriptions | PushTelemetry => {}
            InitProducerId | AddPartitionsToTxn | AddOffsetsToTxn | TxnOffsetCommit | EndTxn => {}
            _ => self.is_pinned = true,
        }
    }

    /// Records that all partitions of the last request belong to `owner`. Returns whether the connection should move there.
    /// `window` is the number of requests of the first decision; 0 disables moves.
    pub(super) fn record_forwarded(&mut self, owner: ShardId, window: u64) -> bool {
        self.candidate = match self.candidate {
            Some((shard, lead)) if shard == owner => Some((shard, lead + 1)),
            Some((shard, lead)) => (lead > 1).then(|| (shard, lead - 1)),
            None => Some((owner, 1)),
        };
        if window == 0 || self.requests < window.saturating_mul(2_u64.saturating_pow(self.moves)) {
            return false;
        }
        let (requests, candidate) = (core::mem::take(&mut self.requests), self.candidate.take());
        !self.is_pinned && candidate.is_some_and(|(shard, lead)| shard == owner && 4 * lead >= 3 * requests)
    }
}

/// The outgoing moves of a shard. They take turns, so that each is decided on current connection counts.
#[derive(Debug, Default)]
pub(super) struct Moves {
    current: Option<ConnectionId>,
}

impl Moves {
    /// Asks `owner` to accept one of this shard's `connections`, unless another move is in progress.
    pub(super) fn propose(&mut self, env: &mut Env<'_>, connection: ConnectionId, owner: ShardId, connections: usize) {
        if self.current.is_none() {
            self.current = Some(connection);
            env.services.outbox.send(owner, ShardMessage::MoveRequest { connection, connections }, env.cx.actions);
        }
    }

    /// Ends the connection's turn, if it has one.
    pub(super) fn end(&mut self, id: ConnectionId) {
        self.current.take_if(|current| *current == id);
    }

    /// Moves a connection that has a destination once it is idle, or gives up if that has become unsafe.
    #[cold]
    pub(super) fn poll(
        &mut self,
        env: &mut Env<'_>,
        id: ConnectionId,
        connection: &mut Connection,
        authenticator: &Authenticator,
        forwarded: &ForwardedRequests,
    ) {
        let is_movable = !connection.affinity.is_pinned
            && connection.authenticated_until > env.cx.now.monotonic
            && connection.throttled_until == Instant::ZERO;
        if is_movable && !connection.is_idle() {
            return;
        }
        self.end(id);
        let to = connection.destination.take().expect("a move was accepted");
        if !is_movable || forwarded.has_any_of(id) {
            return super::update_input(&mut env.cx, id, connection);
        }
        let state = MovedConnection {
            session: connection.session().clone(),
            authenticated_until: connection.authenticated_until,
            mechanism: authenticator.mechanism(id),
            client: env.services.remove_client(id),
            moves: connection.affinity.moves + 1,
        };
        connection.start_closing();
        env.services.outbox.move_connection(id, to, ShardMessage::Moved(Box::new(state)), env.cx.actions);
    }
}

/// Whether a connection may move between shards that have these numbers of connections.
pub(super) fn is_balanced(sender: usize, receiver: usize) -> bool {
    receiver <= sender + sender / 2 + 2
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of requests until a move, for a repeating pattern of owners in which 0 is the local shard.
    fn requests_until_move(mut affinity: Affinity, window: u64, owners: &[u16]) -> Option<usize> {
        let mut requests = owners.iter().cycle().take(1_000);
        let position = requests.position(|&owner| {
            affinity.record_request(ApiKey::Produce);
            owner != 0 && affinity.record_forwarded(ShardId(owner), window)
        });
        position.map(|position| position + 1)
    }

    #[test]
    fn only_a_dominant_shard_attracts_a_connection() {
        let until_move = |owners| requests_until_move(Affinity::default(), 16, owners);
        assert_eq!(until_move(&[1]), Some(16));
        assert_eq!(until_move(&[0, 1, 1, 1]), Some(16));
        assert_eq!(until_move(&[2, 1, 1, 1, 1, 1, 1, 1]), Some(16));
        assert_eq!([&[0, 1][..], &[1, 2], &[0, 1, 1], &[0]].map(until_move), [None; 4]);
    }

    #[test]
    fn moves_back_off_and_can_be_prevented() {
        assert_eq!(requests_until_move(Affinity::after(3), 16, &[1]), Some(128));
        assert_eq!(requests_until_move(Affinity::after(100), 16, &[1]), None);
        assert_eq!(requests_until_move(Affinity::default(), 0, &[1]), None);
        for api in [ApiKey::Fetch, ApiKey::ShareFetch, ApiKey::JoinGroup] {
            let mut affinity = Affinity::default();
            affinity.record_request(api);
            assert_eq!(requests_until_move(affinity, 16, &[1]), None);
        }
    }
}
