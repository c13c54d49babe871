//! A client's TCP connection with optional TLS, blocking or not.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::net::TcpStream;

use crate::{Session, SessionError, encrypted_bytes_max};

/// Plaintext encrypted per write.
const WRITE_BYTES_MAX: usize = 128 << 10;
/// Size of [`SCRATCH`], which exceeds a session's incomplete input.
const SCRATCH_BYTES: usize = 256 << 10;

thread_local! {
    /// Used within one read or write, so that idle connections stay small.
    static SCRATCH: RefCell<Vec<u8>> = RefCell::new(vec![0; SCRATCH_BYTES]);
}

/// A TCP connection with optional TLS. Reads and writes also advance the handshake.
///
/// With TLS, an error other than `WouldBlock` may wrap a [`SessionError`], and a non-blocking caller must:
/// - repeat a write that would block with the same leading bytes, because they may already be encrypted;
/// - read until a read is short or [`Self::has_buffered_input`] is false before it waits for readability.
#[derive(Debug)]
pub struct Stream {
    socket: TcpStream,
    tls: Option<Box<Tls>>,
}

#[derive(Debug)]
struct Tls {
    session: Session,
    /// Decrypted bytes that did not fit the reader's buffer.
    unread: VecDeque<u8>,
    /// Encrypted bytes that did not fit the socket.
    unsent: VecDeque<u8>,
    /// Plaintext bytes that are encrypted, but not yet reported as written.
    accepted: usize,
}

impl Stream {
    /// Wraps a socket, which may still be connecting.
    pub fn new(socket: TcpStream, session: Option<Session>) -> Self {
        let tls = |mut session: Session| {
            Box::new(Tls { unsent: session.take_output().into(), session, unread: VecDeque::new(), accepted: 0 })
        };
        Self { socket, tls: session.map(tls) }
    }

    /// Returns the socket, for polling and options.
    pub fn socket(&self) -> &TcpStream {
        &self.socket
    }

    /// Whether the connection uses TLS.
    pub fn is_encrypted(&self) -> bool {
        self.tls.is_some()
    }

    /// Whether a write cannot proceed before the socket is readable.
    pub fn awaits_handshake(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.session.is_handshaking() && tls.unsent.is_empty())
    }

    /// Whether a read returns data even if the socket is not readable.
    pub fn has_buffered_input(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| !tls.unread.is_empty())
    }

    /// Completes the handshake, if there is one.
    ///
    /// # Errors
    /// `WouldBlock` if it must be called again, or the reason for the failure.
    pub fn handshake(&mut self) -> io::Result<()> {
        self.tls.as_mut().map_or(Ok(()), |tls| tls.handshake(&self.socket).and_then(|()| tls.flush(&self.socket)))
    }
}

impl Tls {
    fn handshake(&mut self, socket: &TcpStream) -> io::Result<()> {
        while self.session.is_handshaking() {
            match self.flush(socket).and_then(|()| self.receive(socket, &mut [])) {
                Ok(Some(_)) => self.unsent.extend(self.session.take_output()),
                Err(error) if !matches!(error.kind(), ErrorKind::ConnectionReset | ErrorKind::BrokenPipe) => {
                    return Err(error);
                }
                Ok(None) | Err(_) => return Err(io::Error::other(SessionError::Closed)),
            }
            if !self.session.is_handshaking() {
                self.flush(socket)?;
            }
        }
        Ok(())
    }

    fn flush(&mut self, mut socket: &TcpStream) -> io::Result<()> {
        while !self.unsent.is_empty() {
            let count = socket.write(self.unsent.as_slices().0)?;
            self.unsent.drain(..count);
        }
        self.unsent = VecDeque::new();
        Ok(())
    }

    /// Reads the socket once. Returns the bytes decrypted into `buffer`, or `None` at the end of the stream.
    fn receive(&mut self, mut socket: &TcpStream, mut buffer: &mut [u8]) -> io::Result<Option<usize>> {
        SCRATCH.with_borrow_mut(|scratch| {
            let kept = self.session.incomplete_input().len();
            let capacity = buffer.len();
            let count = if self.session.is_closed_by_peer() { 0 } else { socket.read(&mut scratch[kept..])? };
            if count == 0 {
                return Ok(None);
            }
            scratch[..kept].copy_from_slice(self.session.incomplete_input());
            let decrypted = self.session.decrypt_in_place(&mut scratch[..kept + count], |plaintext| {
                let fitted = buffer.write(plaintext).unwrap_or_default();
                self.unread.extend(&plaintext[fitted..]);
            });
            if let Err(error) = decrypted {
                // The alert only improves the other side's log.
                let _ = socket.write(&self.session.take_output());
                return Err(io::Error::other(error));
            }
            Ok(Some(capacity - buffer.len()))
        })
    }

    fn read(&mut self, socket: &TcpStream, buffer: &mut [u8]) -> io::Result<usize> {
        self.handshake(socket)?;
        if !self.unread.is_empty() {
            let count = self.unread.len().min(buffer.len());
            return self.unread.read_exact(&mut buffer[..count]).map(|()| count);
        }
        loop {
            match self.receive(socket, buffer)? {
                Some(0) if !buffer.is_empty() => {}
                count => return Ok(count.unwrap_or(0)),
            }
        }
    }

    fn write(&mut self, mut socket: &TcpStream, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        self.handshake(socket)?;
        self.flush(socket)?;
        if self.accepted == 0 {
            let mut plaintext =
                Vec::with_capacity(pieces.iter().map(|it| it.len()).sum::<usize>().min(WRITE_BYTES_MAX));
            for piece in pieces {
                plaintext.extend_from_slice(&piece[..piece.len().min(WRITE_BYTES_MAX - plaintext.len())]);
            }
            SCRATCH.with_borrow_mut(|scratch| {
                let out = &mut scratch[..encrypted_bytes_max(plaintext.len())];
                let length = self.session.encrypt(&plaintext, out).map_err(io::Error::other)?;
                // The flush below reports any error.
                self.unsent.extend(&out[socket.write(&out[..length]).unwrap_or(0)..length]);
                self.accepted = plaintext.len();
                io::Result::Ok(())
            })?;
            self.flush(socket)?;
        }
        Ok(std::mem::take(&mut self.accepted))
    }
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match &mut self.tls {
            Some(tls) => tls.read(&self.socket, buffer),
            None => self.socket.read(buffer),
        }
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        let Some(tls) = &mut self.tls else { return self.socket.write_vectored(pieces) };
        tls.write(&self.socket, pieces).map_err(|error| match error.kind() {
            // In TLS 1.3, the alert that rejects a client's certificate arrives after the client's handshake.
            ErrorKind::ConnectionReset | ErrorKind::BrokenPipe => {
                tls.receive(&self.socket, &mut []).err().filter(|it| it.get_ref().is_some()).unwrap_or(error)
            }
            _ => error,
        })
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
