//! Connections on their way to a reactor, from the peer thread or through the TLS handshake thread.

use std::net::{SocketAddr, TcpStream};

use corelog_base::io::{ConnectError, ConnectId, PeerIdentity};
use corelog_base::types::ListenerId;
use corelog_tls::Session;

use super::limiter::ConnectionPermit;

/// An admitted client that is not registered yet.
pub(crate) struct Client {
    pub(super) address: SocketAddr,
    pub(super) listener: ListenerId,
    pub(super) permit: ConnectionPermit,
}

/// A result of the peer thread, for a reactor.
pub(crate) enum PeerEvent {
    Connected(PeerConnection),
    Failed(ConnectId, ConnectError),
}

/// A socket that has completed its handshake.
pub(crate) struct PeerConnection {
    pub(crate) stream: TcpStream,
    pub(crate) address: SocketAddr,
    pub(crate) attempt: Option<ConnectId>,
    pub(crate) peer: PeerIdentity,
    pub(crate) session: Option<Box<Session>>,
}
