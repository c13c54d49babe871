//! Zero-copy sends with `splice`: file to pipe to socket.
//!
//! The file half runs on a worker thread, since it may wait for the disk. The socket half is a direct non-blocking
//! call, because on the ring each slow client would occupy a worker.
//!
//! Invariants:
//! - A pipe belongs to one socket at a time and is reused only when empty.
//! - A file or pipe stays open while an operation on it is in flight: workers resolve descriptors when they start.
//! - The socket is non-blocking only during the call. Otherwise io_uring receives could fail instead of waiting.

use std::io;
use std::net::TcpStream;
use std::os::fd::{AsRawFd, IntoRawFd, OwnedFd};

use corelog_shard::io::FileId;
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag};
use nix::libc;

use super::ring::{FileOp, Op, Ring, Token};

/// Requested pipe capacity: the default maximum for unprivileged processes.
const PIPE_BYTES: i32 = 1 << 20;
/// Idle pipes kept for reuse.
const IDLE_PIPES_MAX: usize = 8;

/// A file range queued on a socket. Owns its descriptor.
pub(crate) struct FileSegment {
    pub(crate) descriptor: OwnedFd,
    pub(crate) file: FileId,
    /// For error messages.
    pub(crate) path: String,
    pub(crate) position: u64,
    /// Bytes not yet spliced.
    pub(crate) remaining: usize,
}

impl FileSegment {
    /// Closes the file on a worker thread, because closing a deleted file frees its blocks.
    pub(crate) fn close(self, ring: &mut Ring) {
        let close = FileOp::Close { fd: self.descriptor.into_raw_fd(), slow: true };
        // SAFETY: The operation holds no pointer.
        unsafe { ring.push(Op::File(close), Token::Ignored) };
    }
}

pub(crate) struct Pipe {
    read: OwnedFd,
    write: OwnedFd,
    capacity: usize,
    buffered: usize,
}

impl Pipe {
    fn new() -> Result<Self, Errno> {
        let (read, write) = nix::unistd::pipe2(OFlag::O_CLOEXEC)?;
        // Keep the default size if the per-user pipe limit is reached.
        let capacity = nix::fcntl::fcntl(&write, FcntlArg::F_SETPIPE_SZ(PIPE_BYTES))
            .or_else(|_| nix::fcntl::fcntl(&write, FcntlArg::F_GETPIPE_SZ))?;
        Ok(Self { read, write, capacity: capacity as usize, buffered: 0 })
    }

    /// Bytes in the pipe.
    pub(crate) fn buffered(&self) -> usize {
        self.buffered
    }

    /// Starts splicing the next part of `segment` into the empty pipe. Pass the result to [`Pipe::filled`].
    pub(crate) fn fill(&self, ring: &mut Ring, segment: &FileSegment, token: Token) {
        assert!(self.buffered == 0 && segment.remaining > 0, "the pipe must be empty and the range non-empty");
        let len = segment.remaining.min(self.capacity) as u32;
        let offset = i64::try_from(segment.position).expect("file offsets fit in i64");
        let splice = FileOp::Splice { fd: segment.descriptor.as_raw_fd(), offset, pipe: self.write.as_raw_fd(), len };
        // SAFETY: The operation holds no pointer.
        unsafe { ring.push(Op::File(splice), token) };
    }

    /// Records that `count` bytes entered the pipe.
    pub(crate) fn filled(&mut self, segment: &mut FileSegment, count: usize) {
        assert!(self.buffered == 0 && count <= segment.remaining, "spliced more than requested");
        self.buffered = count;
        segment.remaining -= count;
        segment.position += count as u64;
    }

    /// Splices to the socket until it would block. `more` sets `SPLICE_F_MORE`.
    pub(crate) fn drain(&mut self, stream: &TcpStream, more: bool) -> Result<usize, Errno> {
        let failed = |error: io::Error| Errno::from_raw(error.raw_os_error().unwrap_or(libc::EIO));
        stream.set_nonblocking(true).map_err(failed)?;
        let moved = self.drain_now(stream, more);
        stream.set_nonblocking(false).map_err(failed)?;
        moved
    }

    fn drain_now(&mut self, stream: &TcpStream, more: bool) -> Result<usize, Errno> {
        let before = self.buffered;
        let flags = libc::SPLICE_F_MOVE | libc::SPLICE_F_NONBLOCK | if more { libc::SPLICE_F_MORE } else { 0 };
        while self.buffered > 0 {
            let (from, to) = (self.read.as_raw_fd(), stream.as_raw_fd());
            let none = std::ptr::null_mut();
            // SAFETY: Both descriptors are open, and the offsets may be null.
            match Errno::result(unsafe { libc::splice(from, none, to, none, self.buffered, flags) }) {
                Ok(0) => return Err(Errno::EPIPE),
                Ok(count) => self.buffered -= count as usize,
                Err(Errno::EAGAIN) => break,
                Err(Errno::EINTR) => {}
                Err(errno) => return Err(errno),
            }
        }
        Ok(before - self.buffered)
    }
}

/// Free list of pipes.
#[derive(Default)]
pub(crate) struct Pipes(Vec<Pipe>);

impl Pipes {
    pub(crate) fn take(&mut self) -> Result<Pipe, Errno> {
        self.0.pop().map_or_else(Pipe::new, Ok)
    }

    /// Keeps an empty pipe for reuse, or closes it.
    pub(crate) fn recycle(&mut self, pipe: Pipe) {
        if pipe.buffered == 0 && self.0.len() < IDLE_PIPES_MAX {
            self.0.push(pipe);
        }
    }
}
