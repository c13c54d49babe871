//! Moves connections to the shard that their [affinity](super::affinity) names.
//!
//! Invariants:
//! - A connection moves between requests, and neither while it is throttled nor while it authenticates.
//! - A shard accepts connections only up to about 1.5 times the sender's, so a hot partition does not attract them all.

use alloc::boxed::Box;

use corelog_base::types::{ConnectionId, Instant, ShardId};

use super::authentication::Authenticator;
use super::connection::Connection;
use super::scatter_gather::ForwardedRequests;
use crate::handlers::Env;
use crate::handlers::messages::{MovedConnection, ShardMessage};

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
            client: env.remove_client(id).expect("an open connection has a client"),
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
