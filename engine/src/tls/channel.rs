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
    unread: Vec<u8>,
}

impl<'a> TlsChannel<'a> {
    /// Runs the handshake.
    pub(crate) async fn establish(socket: &'a mut TcpStream, session: Session) -> io::Result<Self> {
        let mut channel = Self { socket, session: Box::new(session), unread: Vec::new() };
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

    async fn read_record(&mut self) -> io::Result<()> {
        let mut header = [0; RECORD_HEADER_BYTES];
        self.socket.read_exact(&mut header).await?;
        // The session validates the header before its length is used.
        self.process(&header).await?;
        let mut body = vec![0; usize::from(u16::from_be_bytes([header[3], header[4]]))];
        self.socket.read_exact(&mut body).await?;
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

/// Waits briefly for the other side to close. Closing with unread input resets the connection, which can discard the alert.
pub(crate) async fn linger(socket: &mut TcpStream) {
    let _ = socket.shutdown().await;
    let _ = tokio::time::timeout(LINGER, tokio::io::copy(&mut socket.take(LINGER_BYTES), &mut tokio::io::sink())).await;
}
