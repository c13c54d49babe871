//! Non-blocking TCP connection that reads through a per-thread buffer, keeping idle connections small.
//!
//! Unparsed bytes are carried over to the next read. Skipped bytes are discarded in the kernel without a copy
//! (`MSG_TRUNC`, see tcp(7)), unless they must be decrypted or [`Socket::copy_skipped`] was called.

use std::io::{ErrorKind, IoSlice, Read, Write};
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::time::Duration;

use corelog_client::security::Stream;
use nix::sys::socket::{MsgFlags, recv};

use super::endpoint::{Endpoint, Session};
use crate::{Error, Result};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Initial size of the per-thread read buffer.
pub const SCRATCH_BYTES: usize = 256 << 10;

/// Reads before yielding to other connections.
const READS_MAX: usize = 32;

/// Result of a read callback.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadProgress {
    /// Bytes parsed.
    pub consumed: usize,
    /// Bytes to discard after those; they need not have arrived yet.
    pub skip: usize,
    /// Bytes required after that before the callback can make progress.
    pub needed: usize,
}

/// An open connection.
#[derive(Debug)]
pub struct Socket {
    stream: Stream,
    session: Session,
    /// Remote address.
    address: SocketAddr,
    /// Unparsed bytes from the previous read.
    unparsed: Vec<u8>,
    skip: usize,
    /// The flags with which skipped bytes are received.
    skip_flags: MsgFlags,
    needed: usize,
}

impl Socket {
    /// Opens a connection, blocking until it is established.
    pub fn connect(broker: &Endpoint) -> Result<Self> {
        let (stream, session) = broker.connect(CONNECT_TIMEOUT)?;
        Ok(Self { session, ..Self::new(stream, broker.address)? })
    }

    /// Wraps an established connection whose remote end is `address`.
    pub fn new(stream: Stream, address: SocketAddr) -> Result<Self> {
        let failed = |source| Error::Connection { address, source };
        stream.socket().set_nodelay(true).map_err(failed)?;
        stream.socket().set_nonblocking(true).map_err(failed)?;

        Ok(Self {
            stream,
            session: Session::default(),
            address,
            unparsed: Vec::new(),
            skip: 0,
            skip_flags: MsgFlags::MSG_TRUNC,
            needed: 1,
        })
    }

    /// Copies skipped bytes out of the kernel, as a real consumer does.
    pub fn copy_skipped(&mut self) {
        self.skip_flags = MsgFlags::empty();
    }

    /// Returns whether a new request may be sent. An expiring SASL session is renewed once the connection `is_idle`,
    /// which blocks for a few round trips.
    pub fn prepare(&mut self, is_idle: bool) -> Result<bool> {
        let is_expiring = self.session.is_expiring();
        if is_expiring && is_idle {
            let failed = |source| Error::Connection { address: self.address, source };
            self.stream.socket().set_nonblocking(false).map_err(failed)?;
            self.session.authenticate(&mut self.stream).map_err(failed)?;
            self.stream.socket().set_nonblocking(true).map_err(failed)?;
        }
        Ok(is_idle || !is_expiring)
    }

    /// Returns the remote address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the number of bytes written, or 0 if the write would block.
    pub fn write(&mut self, pieces: &[IoSlice<'_>]) -> Result<usize> {
        loop {
            match self.stream.write_vectored(pieces) {
                Ok(count) => return Ok(count),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(0),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(source) => return Err(Error::Connection { address: self.address, source }),
            }
        }
    }

    /// Reads available bytes and passes them to `parse`, preceded by those it left unparsed. Fails if the connection
    /// closes or `parse` fails.
    pub fn read(&mut self, scratch: &mut Vec<u8>, mut parse: impl FnMut(&[u8]) -> Result<ReadProgress>) -> Result<()> {
        // Decrypted input does not make the socket readable, so it is never left behind.
        for reads in 0.. {
            if reads >= READS_MAX && !self.stream.has_buffered_input() {
                break;
            }

            if self.skip > 0 {
                let wanted = self.skip.min(scratch.len());
                let dropped = self.receive(&mut scratch[..wanted], self.skip_flags)?;
                self.skip -= dropped;
                if dropped < wanted {
                    return Ok(());
                }
                continue;
            }

            let kept = self.unparsed.len();
            if scratch.len() < self.needed.max(kept) + SCRATCH_BYTES / 2 {
                scratch.resize(self.needed.max(kept) + SCRATCH_BYTES, 0);
            }
            scratch[..kept].copy_from_slice(&self.unparsed);

            let capacity = scratch.len() - kept;
            let count = self.receive(&mut scratch[kept..], MsgFlags::empty())?;
            if count == 0 {
                return Ok(());
            }

            let bytes = &scratch[..kept + count];
            if bytes.len() < self.needed {
                self.unparsed.extend_from_slice(&bytes[kept..]);
            } else {
                let progress = parse(bytes)?;
                let skipped = (bytes.len() - progress.consumed).min(progress.skip);
                self.unparsed.clear();
                self.unparsed.extend_from_slice(&bytes[progress.consumed + skipped..]);
                self.skip = progress.skip - skipped;
                self.needed = progress.needed;
            }

            // A short read has emptied the socket, so another system call would be wasted.
            if count < capacity && self.skip == 0 {
                return Ok(());
            }
        }
        Ok(())
    }

    /// Returns 0 if the read would block.
    fn receive(&mut self, buffer: &mut [u8], flags: MsgFlags) -> Result<usize> {
        loop {
            let received = if self.stream.is_encrypted() {
                self.stream.read(buffer)
            } else {
                recv(self.stream.socket().as_raw_fd(), buffer, flags).map_err(Into::into)
            };
            match received {
                Ok(0) => return Err(Error::Closed(self.address)),
                Ok(count) => return Ok(count),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(0),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(source) => return Err(Error::Connection { address: self.address, source }),
            }
        }
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.socket().as_fd()
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn skipped_bytes_are_copied_only_on_request() {
        for is_copied in [false, true] {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let mut socket = Socket::connect(&Endpoint::plaintext(listener.local_addr().unwrap())).unwrap();
            listener.accept().unwrap().0.write_all(&[9; 100]).unwrap();
            if is_copied {
                socket.copy_skipped();
            }
            let mut scratch = vec![0; 100];
            socket.skip = 101;
            // Ends with the connection.
            while socket.read(&mut scratch, |_| unreachable!("everything is skipped")).is_ok() {}
            assert_eq!((socket.skip, scratch.contains(&9)), (1, is_copied));
        }
    }

    #[test]
    fn discards_skipped_bytes_and_keeps_unparsed_ones() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut socket = Socket::connect(&Endpoint::plaintext(listener.local_addr().unwrap())).unwrap();
        let (mut server, _) = listener.accept().unwrap();
        let writing = std::thread::spawn(move || {
            // Ten length-prefixed frames.
            for length in (0..10_u32).map(|i| i * 50_000 + 1) {
                let mut frame = length.to_be_bytes().to_vec();
                frame.resize(4 + length as usize, 9);
                for part in frame.chunks(7001) {
                    server.write_all(part).unwrap();
                }
            }
        });
        let mut scratch = vec![0; 1000];
        let mut lengths = Vec::new();
        let mut last = String::new();
        while last.is_empty() {
            let read = socket.read(&mut scratch, |bytes| {
                let Some(length) = bytes.first_chunk() else {
                    return Ok(ReadProgress { needed: 4, ..ReadProgress::default() });
                };
                let length = u32::from_be_bytes(*length);
                lengths.push(length);
                Ok(ReadProgress { consumed: 4, skip: length as usize, needed: 4 })
            });
            last = read.err().map(|error| error.to_string()).unwrap_or_default();
            std::thread::yield_now();
        }
        writing.join().unwrap();
        assert_eq!(lengths, (0..10).map(|i| i * 50_000 + 1).collect::<Vec<_>>());
        assert!(last.ends_with(": the broker closed the connection"), "{last}");
    }
}
