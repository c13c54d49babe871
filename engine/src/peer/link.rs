//! A socket during its peer handshake, with or without TLS.

use std::io;

use corelog_tls::{ClientTls, Session};
use tokio::net::TcpStream;

use super::handshake::HandshakeError;
use super::security::Tls;
use crate::tls::channel::{Channel, TlsChannel, read_after};

/// The stream of a handshake. It never reads beyond the TLS record, or the bytes, that the handshake needs.
pub(super) enum Link<'a> {
    /// The socket, and the bytes that a reactor has already read from it.
    Plain(&'a mut TcpStream, Vec<u8>),
    Tls(TlsChannel<'a>),
}

impl<'a> Link<'a> {
    /// Runs the initiator's TLS handshake with `host`, if there is one.
    pub(super) async fn connect(
        socket: &'a mut TcpStream,
        tls: Option<&Tls>,
        host: &str,
    ) -> Result<Self, HandshakeError> {
        let client = match tls {
            None => return Ok(Self::Plain(socket, Vec::new())),
            Some(Tls::Listener(listener)) => listener.current().client.clone().expect("peers have a client side"),
            Some(Tls::TrustOnly(settings)) => {
                let settings = settings.clone();
                let loaded = tokio::task::spawn_blocking(move || ClientTls::new(&settings)).await;
                loaded.map_err(io::Error::other)?.map_err(HandshakeError::TrustStore)?
            }
        };
        let session = client.connect(host);
        Ok(Self::Tls(TlsChannel::establish(socket, session.map_err(HandshakeError::Tls)?).await?))
    }

    pub(super) fn session(&self) -> Option<&Session> {
        match self {
            Self::Plain(..) => None,
            Self::Tls(channel) => Some(channel.session()),
        }
    }

    /// Waits for input, and returns its first byte without consuming it.
    pub(super) async fn peek(&mut self) -> io::Result<u8> {
        match self {
            Self::Plain(socket, unread) => first_byte(socket, unread).await,
            Self::Tls(channel) => channel.peek().await,
        }
    }

    /// Returns the TLS session, and the plaintext that was read from the socket but not consumed.
    pub(super) fn into_parts(self) -> (Option<Box<Session>>, Vec<u8>) {
        match self {
            Self::Plain(_, unread) => (None, unread),
            Self::Tls(channel) => {
                let (session, unread) = channel.into_parts();
                (Some(session), unread)
            }
        }
    }

    /// Returns the TLS session at the end of a handshake.
    pub(super) fn finish(self) -> io::Result<Option<Box<Session>>> {
        let (session, unread) = self.into_parts();
        if unread.is_empty() { Ok(session) } else { Err(io::Error::other("data within the handshake")) }
    }
}

impl Channel for Link<'_> {
    async fn receive(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        match self {
            Self::Plain(socket, unread) => read_after(socket, unread, buffer).await,
            Self::Tls(channel) => channel.receive(buffer).await,
        }
    }

    async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::Plain(socket, _) => Channel::send(*socket, bytes).await,
            Self::Tls(channel) => channel.send(bytes).await,
        }
    }
}

/// Returns the first byte of `unread`, or else waits for that of the socket and leaves it there.
pub(super) async fn first_byte(socket: &TcpStream, unread: &[u8]) -> io::Result<u8> {
    if let Some(byte) = unread.first() {
        return Ok(*byte);
    }
    let mut byte = [0];
    match socket.peek(&mut byte).await? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(byte[0]),
    }
}
