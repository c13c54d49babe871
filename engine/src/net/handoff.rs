//! Connections on their way between a reactor and the peer thread, or through the TLS handshake thread.

use std::net::{SocketAddr, TcpStream};

use corelog_base::io::{ConnectError, ConnectId, PeerIdentity};
use corelog_base::types::{ListenerId, Principal};
use corelog_tls::Session;

use super::limiter::ConnectionPermit;

/// The first bytes of a peer handshake. They are a negative length prefix in Kafka's protocol, so no request starts with them.
pub(crate) const PEER_MAGIC: [u8; 4] = *b"\xc0LOG";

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
    /// A Kafka client has connected to the controller listener.
    Client(OpenedSocket, ListenerId, Principal),
}

/// An accepted socket whose first bytes show that it belongs to another thread.
pub(crate) struct OpenedSocket {
    pub(crate) stream: TcpStream,
    pub(crate) address: SocketAddr,
    pub(crate) session: Option<Box<Session>>,
    /// The bytes that were read, after decryption if there is a session.
    pub(crate) unread: Vec<u8>,
}

impl std::fmt::Debug for OpenedSocket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("OpenedSocket").field(&self.address).finish_non_exhaustive()
    }
}

/// A socket that has completed its handshake.
pub(crate) struct PeerConnection {
    pub(crate) stream: TcpStream,
    pub(crate) address: SocketAddr,
    pub(crate) attempt: Option<ConnectId>,
    pub(crate) peer: PeerIdentity,
    pub(crate) session: Option<Box<Session>>,
}
