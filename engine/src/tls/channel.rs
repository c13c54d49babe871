//! A TLS session on a Tokio socket, before the connection moves to a reactor.
//!
//! Input is read one record at a time, so the socket retains everything after the handshake.

use std::io::{self, ErrorKind};
use std::time::Duration;

use corelog_tls::{RECORD_HEADER_BYTES, Session, SessionError, encrypted_bytes_max};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

/// Limits on discarding input after a failed handshake.
const LINGER: Duration = Duration::from_secs(1);
const LINGER_BYTES: u64 = 64 << 10;

/// A byte stream with or without TLS.
pub(crate) trait Channel {
    async fn receive(&mut self, buffer: &mut [u8]) -> io::Result<()>;
    async fn send(&mut self, bytes: &[u8]) -> io::Result<()>;
}

impl<S: AsyncRead + AsyncWrite + Unpin> Channel for S {
    async fn receive(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        self.read_exact(buffer).await.map(drop)
    }

    async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.write_all(bytes).await
    }
}

/// An established session. Errors of the session are wrapped in [`io::Error`].
pub(crate) struct TlsChannel<'a> {
    socket: &'a mut TcpStream,
    session: Box<Session>,
    /// Bytes that were read from the socket before the channel existed.
    received: Vec<u8>,
    /// Decrypted input.
    unread: Vec<u8>,
}

impl<'a> TlsChannel<'a> {
    /// Runs the handshake.
    pub(crate) async fn establish(socket: &'a mut TcpStream, session: Session) -> io::Result<Self> {
        Self::establish_after(socket, session, Vec::new()).await
    }

    /// Continues an established session, whose input starts with the decrypted bytes `unread`.
    pub(crate) fn resume(socket: &'a mut TcpStream, session: Box<Session>, unread: Vec<u8>) -> Self {
        Self { socket, session, received: Vec::new(), unread }
    }

    /// Runs a handshake whose first bytes have been `received` already.
    pub(crate) async fn establish_after(
        socket: &'a mut TcpStream,
        session: Session,
        received: Vec<u8>,
    ) -> io::Result<Self> {
        let mut channel = Self { socket, session: Box::new(session), received, unread: Vec::new() };
        channel.flush().await?;
        while channel.session.is_handshaking() {
            channel.read_record().await.map_err(|error| match error.kind() {
                ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset => io::Error::other(SessionError::Closed),
                _ => error,
            })?;
        }
        Ok(channel)
    }

    pub(crate) fn session(&self) -> &Session {
        &self.session
    }

    /// Returns the session, which must have no unread data.
    pub(crate) fn into_session(self) -> io::Result<Box<Session>> {
        if self.unread.is_empty() { Ok(self.session) } else { Err(io::Error::other("data within the handshake")) }
    }

    /// Returns the session and its unread data.
    pub(crate) fn into_parts(self) -> (Box<Session>, Vec<u8>) {
        (self.session, self.unread)
    }

    /// Waits for data, and returns its first byte without consuming it.
    pub(crate) async fn peek(&mut self) -> io::Result<u8> {
        while self.unread.is_empty() {
            self.read_record().await?;
        }
        Ok(self.unread[0])
    }

    async fn read_record(&mut self) -> io::Result<()> {
        let mut header = [0; RECORD_HEADER_BYTES];
        read_after(self.socket, &mut self.received, &mut header).await?;
        // The session validates the header before its length is used.
        self.process(&header).await?;
        let mut body = vec![0; usize::from(u16::from_be_bytes([header[3], header[4]]))];
        read_after(self.socket, &mut self.received, &mut body).await?;
        self.process(&body).await
    }

    async fn process(&mut self, received: &[u8]) -> io::Result<()> {
        let result = self.session.decrypt(received, |plaintext| self.unread.extend_from_slice(plaintext));
        let flushed = self.flush().await;
        result.map_err(io::Error::other).and(flushed)
    }

    async fn flush(&mut self) -> io::Result<()> {
        self.socket.write_all(&self.session.take_output()).await
    }
}

impl Channel for TlsChannel<'_> {
    async fn receive(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        while self.unread.len() < buffer.len() {
            self.read_record().await?;
        }
        buffer.copy_from_slice(self.unread.drain(..buffer.len()).as_slice());
        Ok(())
    }

    async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        let mut out = vec![0; encrypted_bytes_max(bytes.len())];
        let length = self.session.encrypt(bytes, &mut out).map_err(io::Error::other)?;
        self.socket.write_all(&out[..length]).await
    }
}

/// Fills `buffer`, first with the bytes that were `received` from the socket earlier.
pub(crate) async fn read_after(socket: &mut TcpStream, received: &mut Vec<u8>, buffer: &mut [u8]) -> io::Result<()> {
    let (head, rest) = buffer.split_at_mut(received.len().min(buffer.len()));
    head.copy_from_slice(received.drain(..head.len()).as_slice());
    socket.read_exact(rest).await.map(drop)
}

/// Waits briefly for the other side to close. Closing with unread input resets the connection, which can discard the alert.
pub(crate) async fn linger(socket: &mut TcpStream) {
    let _ = socket.shutdown().await;
    let _ = tokio::time::timeout(LINGER, tokio::io::copy(&mut socket.take(LINGER_BYTES), &mut tokio::io::sink())).await;
}
