//! Zero-copy sends with `splice`: file to pipe to socket.
//!
//! The file half runs on a worker thread, since it may wait for the disk. The socket half is a direct non-blocking
//! call, because on the ring each slow client would occupy a worker.
//!
//! Invariants:
//! - A pipe belongs to one socket at a time and is reused only when empty.
//! - A reactor has at most [`PIPES_MAX`] pipes, for which sockets queue in FIFO order. At most half of them wait for a
//!   client; other sockets discard the pipe's contents and splice them again later. So stalled clients delay nobody.
//! - A file or pipe stays open while an operation on it is in flight: workers resolve descriptors when they start.
//! - The socket is non-blocking only during the call. Otherwise io_uring receives could fail instead of waiting.

use std::collections::VecDeque;
use std::io;
use std::net::TcpStream;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;

use corelog_base::io::FileRange;
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag};
use nix::libc;

use super::ring::{Dispatch, FileOp, Op, Ring, Token};
use super::shared_file;

/// Requested pipe capacity: the default maximum for unprivileged processes.
const PIPE_BYTES: i32 = 1 << 20;
/// Pipes per reactor. An unprivileged user gets only 64 of full capacity by default (`fs.pipe-user-pages-soft`).
const PIPES_MAX: usize = 8;
/// The least that is spliced into a pipe after its contents had to be discarded.
pub(crate) const FILL_BYTES_MIN: usize = 64 << 10;

pub(crate) struct Pipe {
    read: OwnedFd,
    write: OwnedFd,
    capacity: usize,
    buffered: usize,
    /// Counts the reactor's pipes.
    _counter: Arc<()>,
}

impl Pipe {
    fn new(counter: Arc<()>) -> Result<Self, Errno> {
        let (read, write) = nix::unistd::pipe2(OFlag::O_CLOEXEC)?;
        // Keep the default size if the per-user pipe limit is reached.
        let capacity = nix::fcntl::fcntl(&write, FcntlArg::F_SETPIPE_SZ(PIPE_BYTES))
            .or_else(|_| nix::fcntl::fcntl(&write, FcntlArg::F_GETPIPE_SZ))?;
        Ok(Self { read, write, capacity: capacity as usize, buffered: 0, _counter: counter })
    }

    /// Bytes in the pipe.
    pub(crate) fn buffered(&self) -> usize {
        self.buffered
    }

    /// Starts splicing at most `bytes_max` of `range` into the empty pipe. Pass the result to [`Pipe::filled`].
    pub(crate) fn fill(&self, ring: &mut Ring, range: &FileRange, bytes_max: usize, token: Token) {
        assert!(self.buffered == 0 && range.len > 0, "the pipe must be empty and the range non-empty");

        let len = range.len.min(self.capacity).min(bytes_max) as u32;
        let offset = i64::try_from(range.position).expect("file offsets fit in i64");
        let fd = shared_file::descriptor(&range.file);
        let pipe = self.write.as_raw_fd();
        let splice = FileOp::Splice { fd, offset, pipe, len };
        // SAFETY: The operation holds no pointer.
        unsafe { ring.push(Op::File(splice, Dispatch::READ), token) };
    }

    /// Records that `count` bytes entered the pipe.
    pub(crate) fn filled(&mut self, count: usize) {
        assert!(self.buffered == 0, "the pipe was empty");
        self.buffered = count;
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
            let from = self.read.as_raw_fd();
            let to = stream.as_raw_fd();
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

/// The pipes of a reactor.
#[derive(Default)]
pub(crate) struct Pipes {
    idle: Vec<Pipe>,
    counter: Arc<()>,
    /// Keys of the sockets that wait for a pipe.
    waiting: VecDeque<u32>,
}

impl Pipes {
    fn in_use(&self) -> usize {
        Arc::strong_count(&self.counter) - 1 - self.idle.len()
    }

    /// Queues the socket `key` for [`Self::poll_waiting`].
    pub(crate) fn enqueue(&mut self, key: u32) {
        self.waiting.push_back(key);
    }

    /// Returns the next queued socket, if a pipe is available for it. The socket may have closed since.
    pub(crate) fn poll_waiting(&mut self) -> Option<u32> {
        if self.waiting.is_empty() || self.in_use() >= PIPES_MAX { None } else { self.waiting.pop_front() }
    }

    pub(crate) fn take(&mut self) -> Result<Pipe, Errno> {
        self.idle.pop().map_or_else(|| Pipe::new(Arc::clone(&self.counter)), Ok)
    }

    /// Whether a socket may keep its pipe while it waits for the client.
    pub(crate) fn may_keep(&self) -> bool {
        self.in_use() <= PIPES_MAX / 2
    }

    /// Keeps an empty pipe of full capacity for reuse, or closes it.
    pub(crate) fn recycle(&mut self, pipe: Pipe) {
        if pipe.buffered == 0 && pipe.capacity >= PIPE_BYTES as usize {
            self.idle.push(pipe);
        }
    }
}
