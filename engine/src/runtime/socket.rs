//! Socket operations on the ring, and ownership of their buffers.
//!
//! File ranges are sent through a pipe; see `splice`. Invariants:
//! - At most one receive and one send are in flight per socket. Filling the pipe and polling for space count as sends.
//! - Memory is not freed or moved while its operation is in flight. A socket dropped earlier leaks it.

use std::collections::VecDeque;
use std::net::{Shutdown, TcpStream};
use std::os::fd::{AsRawFd, RawFd};

use bytes::Bytes;
use corelog_base::io::{FileRange, Piece, Pieces};
use nix::errno::Errno;
use nix::libc;
use nix::sys::socket::{MsgFlags, recv, send};

use super::frame_memory::FrameBuffer;
use super::ring::{Completion, Op, Quiesced, Ring, Token};
use super::splice::{FILL_BYTES_MIN, Pipe, Pipes};

/// Vectors per send (`UIO_MAXIOV`).
const IOVECS_MAX: usize = 1024;
/// Bytes per send, so that the progress of a slow reader is visible. The kernel copies them in the event loop.
const SEND_BYTES_MAX: usize = 1024 * 1024;
/// Bytes per receive. io_uring moves an operation to a worker thread after 128 wake-ups; with full-size packets, this
/// limit stays below that.
const RECEIVE_BYTES_MAX: usize = 128 * 1024;
/// Capacity that an empty outbox may retain.
const OUTBOX_CAPACITY_MAX: usize = 32;

/// One connection's socket.
pub(crate) struct Socket {
    stream: TcpStream,
    key: u32,
    receiving: Receiving,
    length: Box<[u8; 4]>,
    /// The unsent pieces. A file range includes its part in the pipe.
    outbox: VecDeque<Piece>,
    outbox_bytes: usize,
    /// The part of `outbox_bytes` that is in memory.
    outbox_memory: usize,
    sending: Sending,
    pipe: Option<Pipe>,
    /// Whether the socket is queued for a pipe.
    awaits_pipe: bool,
    /// The most to splice into the next pipe. It shrinks when a pipe's contents are discarded.
    fill_bytes: usize,
    /// Whether the last wait for socket space was a poll.
    has_polled: bool,
}

/// The send in flight.
enum Sending {
    Idle,
    /// Segments from memory.
    Message(Box<SendBatch>),
    /// A splice from a file into the pipe.
    Filling,
    /// A poll for socket space during a file range.
    Waiting,
}

/// A send failure, which ends the connection.
#[derive(Debug)]
pub(crate) enum SendError {
    /// The connection failed.
    Socket(Errno),
    /// A file failed in the middle of a frame, as described.
    File(String),
    /// A pipe could not be created.
    NoPipe(Errno),
}

/// The receive in flight.
enum Receiving {
    Idle,
    Chunk,
    /// A length prefix, with the number of bytes already received.
    Length(usize),
    Fill(FrameBuffer),
}

/// Result of a receive.
pub(crate) enum Received {
    /// Data in a provided buffer, which the caller must return.
    Chunk { buffer: u16, len: usize },
    /// A frame's length.
    Length([u8; 4]),
    /// Part of a length prefix. Continue with [`Socket::receive_rest_of_length`].
    PartialLength,
    /// The frame buffer and the number of bytes added, possibly fewer than requested.
    Filled { buffer: FrameBuffer, count: usize },
    /// No provided buffer was free. Retry.
    NoBuffer,
    /// Cancelled before any data arrived.
    Cancelled { buffer: Option<FrameBuffer> },
    /// End of stream.
    End,
}

/// The arguments of one `sendmsg`.
pub(crate) struct SendBatch {
    header: libc::msghdr,
    pieces: Vec<libc::iovec>,
}

// SAFETY: The pointers are used only by the send in flight, and refer to heap memory of the socket that owns the batch.
unsafe impl Send for SendBatch {}

/// Free list of send batches.
#[derive(Default)]
#[expect(clippy::vec_box, reason = "an in-flight header needs a stable address")]
pub(crate) struct SendBatches(Vec<Box<SendBatch>>);

impl SendBatches {
    const CACHED_MAX: usize = 32;

    fn take(&mut self) -> Box<SendBatch> {
        self.0.pop().unwrap_or_else(|| {
            // SAFETY: All zeros is a valid `msghdr`.
            let header = unsafe { std::mem::zeroed() };
            Box::new(SendBatch { header, pieces: Vec::new() })
        })
    }

    fn recycle(&mut self, batch: Box<SendBatch>) {
        if self.0.len() < Self::CACHED_MAX {
            self.0.push(batch);
        }
    }
}

impl Socket {
    /// Wraps a stream. Its completions carry the given slab key.
    pub(crate) fn new(stream: TcpStream, key: u32) -> Self {
        Self {
            stream,
            key,
            receiving: Receiving::Idle,
            length: Box::new([0; 4]),
            outbox: VecDeque::new(),
            outbox_bytes: 0,
            outbox_memory: 0,
            sending: Sending::Idle,
            pipe: None,
            awaits_pipe: false,
            fill_bytes: usize::MAX,
            has_polled: false,
        }
    }

    /// Ends the use of `ring`. No operation may be in flight.
    pub(crate) fn detach(&self, ring: &mut Ring) {
        assert!(!self.is_busy(), "an operation is in flight");
        ring.detach(self.descriptor());
    }

    /// Returns a second descriptor of the socket.
    pub(crate) fn duplicate(&self) -> std::io::Result<TcpStream> {
        self.stream.try_clone()
    }

    /// Continues on `ring` with a new slab key, after [`Socket::detach`].
    pub(crate) fn attach(&mut self, ring: &mut Ring, key: u32) {
        ring.attach(self.descriptor());
        self.key = key;
    }

    pub(crate) fn is_receiving(&self) -> bool {
        !matches!(self.receiving, Receiving::Idle)
    }

    pub(crate) fn is_sending(&self) -> bool {
        !matches!(self.sending, Sending::Idle)
    }

    /// Whether the in-flight send is waiting for the client and not for the disk.
    pub(crate) fn waits_for_client(&self) -> bool {
        matches!(self.sending, Sending::Message(_) | Sending::Waiting)
    }

    /// Whether the next send waits for a pipe.
    pub(crate) fn awaits_pipe(&self) -> bool {
        self.awaits_pipe
    }

    /// Whether the send in flight waits for the client, after discarding its pipe.
    pub(crate) fn waits_without_pipe(&self) -> bool {
        matches!(self.sending, Sending::Waiting) && self.pipe.is_none()
    }

    /// Whether any operation is in flight.
    pub(crate) fn is_busy(&self) -> bool {
        self.is_receiving() || self.is_sending()
    }

    /// Bytes queued and not yet sent.
    pub(crate) fn unsent(&self) -> usize {
        self.outbox_bytes
    }

    /// Unsent bytes held in memory, excluding file ranges.
    pub(crate) fn unsent_memory(&self) -> usize {
        self.outbox_memory
    }

    /// Shuts down both directions, which completes the in-flight operations.
    pub(crate) fn shut_down(&self) {
        // Fails if the client has already disconnected.
        let _ = self.stream.shutdown(Shutdown::Both);
    }

    /// Shuts down the write side.
    pub(crate) fn shut_down_sending(&self) {
        let _ = self.stream.shutdown(Shutdown::Write);
    }

    /// Shuts down the read side, so that receives report the end of the stream.
    pub(crate) fn shut_down_receiving(&self) {
        let _ = self.stream.shutdown(Shutdown::Read);
    }

    /// Reads data that is already queued, without the ring. Returns 0 on any failure, and leaves the end of the stream
    /// for the next receive.
    pub(crate) fn receive_now(&self, buffer: &mut [u8]) -> usize {
        assert!(!self.is_receiving(), "a receive is already in flight");
        recv(self.descriptor(), buffer, MsgFlags::MSG_DONTWAIT).unwrap_or(0)
    }

    /// Sends the last bytes of a connection if they fit the socket, without the ring.
    pub(crate) fn send_now(&self, bytes: &[u8]) {
        let _ = send(self.descriptor(), bytes, MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL);
    }

    /// Receives into a provided buffer. `expected` hints that data is already queued.
    pub(crate) fn receive_chunk(&mut self, ring: &mut Ring, expected: bool) {
        self.start_receive(ring, Op::RecvProvided { fd: self.descriptor(), expected }, Receiving::Chunk);
    }

    /// Receives the four bytes of a frame's length and nothing else.
    pub(crate) fn receive_length(&mut self, ring: &mut Ring, have: usize, expected: bool) {
        let buf = self.length[have..].as_mut_ptr();
        let op = Op::RecvExact { fd: self.descriptor(), buf, len: (4 - have) as u32, expected };
        self.start_receive(ring, op, Receiving::Length(have));
    }

    /// Receives into `buffer`, up to a total length of `want`.
    pub(crate) fn receive_into(&mut self, ring: &mut Ring, mut buffer: FrameBuffer, want: usize) {
        assert!(buffer.len() < want && want <= buffer.capacity(), "cannot receive {want} bytes into {:?}", *buffer);
        let len = (want - buffer.len()).min(RECEIVE_BYTES_MAX) as u32;
        let buf = buffer.spare_mut().as_mut_ptr().cast();
        let op = Op::RecvExact { fd: self.descriptor(), buf, len, expected: true };
        self.start_receive(ring, op, Receiving::Fill(buffer));
    }

    #[inline(always)]
    fn start_receive(&mut self, ring: &mut Ring, op: Op, receiving: Receiving) {
        assert!(!self.is_receiving(), "a receive is already in flight");
        self.receiving = receiving;
        // SAFETY: The operation points into the boxed length or the frame buffer in `receiving`. Neither is accessed or
        // freed before the completion; `Drop` leaks them.
        unsafe { ring.push(op, Token::Receive(self.key)) };
    }

    /// Handles a receive completion.
    pub(crate) fn received(&mut self, completion: &Completion) -> Result<Received, Errno> {
        let receiving = std::mem::replace(&mut self.receiving, Receiving::Idle);
        let count = match completion.outcome() {
            Ok(0) => return Ok(Received::End),
            Ok(count) => count as usize,
            Err(Errno::ENOBUFS) => return Ok(Received::NoBuffer),
            Err(Errno::ECANCELED | Errno::EINTR) if matches!(receiving, Receiving::Length(1..)) => 0,
            Err(Errno::ECANCELED | Errno::EINTR) => {
                let buffer = if let Receiving::Fill(buffer) = receiving { Some(buffer) } else { None };
                return Ok(Received::Cancelled { buffer });
            }
            Err(errno) => return Err(errno),
        };
        Ok(match receiving {
            Receiving::Idle => unreachable!("a completion without a receive"),
            Receiving::Chunk => {
                let buffer = completion.buffer().expect("a successful receive selects a buffer");
                Received::Chunk { buffer, len: count }
            }
            Receiving::Length(have) if have + count < 4 => {
                // Cut short by cancellation or end of stream.
                self.receiving = Receiving::Length(have + count);
                Received::PartialLength
            }
            Receiving::Length(_) => Received::Length(*self.length),
            Receiving::Fill(mut buffer) => {
                let len = buffer.len() + count;
                // SAFETY: The kernel initialized `count` more bytes.
                unsafe { buffer.set_len(len) };
                Received::Filled { buffer, count }
            }
        })
    }

    /// Continues a partially received length prefix.
    pub(crate) fn receive_rest_of_length(&mut self, ring: &mut Ring) {
        let Receiving::Length(have) = self.receiving else { unreachable!("no partial length prefix") };
        self.receiving = Receiving::Idle;
        self.receive_length(ring, have, true);
    }

    /// Takes a partially received length prefix instead of continuing it.
    pub(crate) fn take_partial_length(&mut self) -> &[u8] {
        let Receiving::Length(have) = self.receiving else { unreachable!("no partial length prefix") };
        self.receiving = Receiving::Idle;
        &self.length[..have]
    }

    /// Cancels the receive, which completes with the bytes received so far.
    pub(crate) fn cancel_receive(&self, ring: &mut Ring) {
        ring.cancel(self.descriptor(), Token::Receive(self.key));
    }

    /// Cancels the send, which completes with the bytes sent so far.
    pub(crate) fn cancel_send(&self, ring: &mut Ring) {
        ring.cancel(self.descriptor(), Token::Send(self.key));
    }

    /// Appends a response to the outbox.
    pub(crate) fn queue(&mut self, pieces: Pieces) {
        for piece in pieces {
            match piece {
                Piece::Memory(bytes) if bytes.is_empty() => {}
                Piece::Memory(bytes) => self.queue_memory(bytes),
                Piece::File(range) => {
                    self.outbox_bytes += range.len;
                    self.outbox.push_back(Piece::File(range));
                }
            }
        }
    }

    /// Appends one segment, which is not empty, to the outbox.
    pub(crate) fn queue_memory(&mut self, bytes: Bytes) {
        self.outbox_memory += bytes.len();
        self.outbox_bytes += bytes.len();
        self.outbox.push_back(Piece::Memory(bytes));
    }

    /// Starts sending the outbox, unless a send is in flight or waits for a pipe.
    pub(crate) fn send(&mut self, ring: &mut Ring, batches: &mut SendBatches, pipes: &mut Pipes) {
        if self.is_sending() || self.awaits_pipe {
            return;
        }
        match self.outbox.front() {
            Some(Piece::Memory(_)) => self.send_message(ring, batches),
            Some(Piece::File(_)) => {
                self.awaits_pipe = true;
                pipes.enqueue(self.key);
            }
            None => {}
        }
    }

    /// Starts filling a pipe, if this socket has queued for one.
    pub(crate) fn handle_pipe_available(&mut self, ring: &mut Ring, pipes: &mut Pipes) -> Result<(), SendError> {
        if std::mem::take(&mut self.awaits_pipe)
            && let Some(Piece::File(range)) = self.outbox.front()
        {
            let pipe = self.pipe.insert(pipes.take().map_err(SendError::NoPipe)?);
            pipe.fill(ring, range, self.fill_bytes, Token::Send(self.key));
            self.sending = Sending::Filling;
        }
        Ok(())
    }

    /// Sends the in-memory segments before the next file range.
    fn send_message(&mut self, ring: &mut Ring, batches: &mut SendBatches) {
        let mut batch = batches.take();
        batch.pieces.clear();
        let mut bytes = 0;
        let mut flags = libc::MSG_NOSIGNAL;
        for segment in self.outbox.iter().take(IOVECS_MAX) {
            let Piece::Memory(segment) = segment else {
                // Send the header in the same packet as the file data.
                flags |= libc::MSG_MORE;
                break;
            };
            batch.pieces.push(libc::iovec { iov_base: segment.as_ptr().cast_mut().cast(), iov_len: segment.len() });
            bytes += segment.len();
            if bytes >= SEND_BYTES_MAX {
                break;
            }
        }
        batch.header.msg_iov = batch.pieces.as_mut_ptr();
        batch.header.msg_iovlen = batch.pieces.len() as _;
        let header = &raw mut batch.header;
        self.sending = Sending::Message(batch);
        // SAFETY: `sending` owns the boxed header and vectors until the completion. The vectors point to reference-counted
        // segments that stay in the outbox until they are sent.
        unsafe { ring.push(Op::SendAll { fd: self.descriptor(), header, flags }, Token::Send(self.key)) };
    }

    /// Handles a send completion and returns the bytes sent. Submits a poll if the socket fills up while the pipe holds
    /// data.
    pub(crate) fn sent(
        &mut self,
        completion: &Completion,
        ring: &mut Ring,
        batches: &mut SendBatches,
        pipes: &mut Pipes,
    ) -> Result<usize, SendError> {
        let count = match completion.outcome() {
            Ok(count) => Ok(count as usize),
            Err(Errno::ECANCELED | Errno::EINTR) => Err(None),
            Err(errno) => Err(Some(errno)),
        };
        match (std::mem::replace(&mut self.sending, Sending::Idle), count) {
            (Sending::Idle, _) => unreachable!("a completion needs a send"),
            (Sending::Message(batch), count) => {
                batches.recycle(batch);
                match count {
                    Err(Some(errno)) => return Err(SendError::Socket(errno)),
                    Err(None) => return Ok(0),
                    Ok(count) => self.message_sent(count),
                }
                Ok(count.unwrap_or(0))
            }
            (Sending::Filling, Err(None)) => {
                self.pipe = None;
                Ok(0)
            }
            (Sending::Filling, Ok(count @ 1..)) => {
                self.pipe.as_mut().expect("a splice in flight has a pipe").filled(count);
                self.drain_pipe(ring, pipes)
            }
            (Sending::Filling, count) => {
                let Some(Piece::File(FileRange { file, position, len })) = self.outbox.front() else {
                    unreachable!("a file range is at the head of the outbox")
                };
                file.set_failed();
                let path = file.path();
                Err(SendError::File(match count.err().flatten() {
                    None => format!("{path} ends at byte {position}, {len} bytes too early"),
                    Some(errno) => format!("{path} cannot be read at byte {position}: {}", errno.desc()),
                }))
            }
            // Includes a poll that was cancelled to measure progress.
            (Sending::Waiting, _) if self.pipe.is_some() => self.drain_pipe(ring, pipes),
            (Sending::Waiting, _) => Ok(0),
        }
    }

    /// Removes `count` sent bytes from the outbox.
    fn message_sent(&mut self, count: usize) {
        let mut left = count;
        while left > 0 {
            let Some(Piece::Memory(first)) = self.outbox.front_mut() else {
                unreachable!("no more is sent than was queued")
            };
            if first.len() > left {
                *first = first.slice(left..);
                break;
            }
            left -= first.len();
            self.outbox.pop_front();
        }
        self.outbox_bytes -= count;
        self.outbox_memory -= count;
        self.shrink_outbox();
    }

    /// Splices the pipe to the socket and polls if the socket is full.
    fn drain_pipe(&mut self, ring: &mut Ring, pipes: &mut Pipes) -> Result<usize, SendError> {
        let mut pipe = self.pipe.take().expect("the pipe was filled");
        let moved = pipe.drain(&self.stream, self.outbox_bytes > pipe.buffered()).map_err(SendError::Socket)?;
        let Some(Piece::File(range)) = self.outbox.front_mut() else { unreachable!("the pipe holds a file range") };
        range.position += moved as u64;
        range.len -= moved;
        self.outbox_bytes -= moved;

        if pipe.buffered() == 0 {
            self.fill_bytes = self.fill_bytes.saturating_mul(2);
            self.has_polled = false;
            pipes.recycle(pipe);
            if range.len == 0 {
                self.outbox.pop_front();
                self.shrink_outbox();
            }
            return Ok(moved);
        }
        if pipes.may_keep() {
            self.pipe = Some(pipe);
        } else {
            self.fill_bytes = moved.max(FILL_BYTES_MIN);
        }
        // An io_uring poll may complete immediately on a half-closed socket: back off instead of spinning.
        let is_spinning = self.has_polled && moved == 0;
        self.has_polled = !is_spinning;
        let op = if is_spinning { Op::Backoff } else { Op::PollWritable { fd: self.descriptor() } };
        // SAFETY: The operation holds no pointer.
        unsafe { ring.push(op, Token::Send(self.key)) };
        self.sending = Sending::Waiting;
        Ok(moved)
    }

    fn shrink_outbox(&mut self) {
        if self.outbox.is_empty() && self.outbox.capacity() > OUTBOX_CAPACITY_MAX {
            self.outbox = VecDeque::new();
        }
    }

    /// Handles a send completion on a closed connection and discards the outbox.
    pub(crate) fn sent_after_close(&mut self, batches: &mut SendBatches) {
        if let Sending::Message(batch) = std::mem::replace(&mut self.sending, Sending::Idle) {
            batches.recycle(batch);
        }
        self.discard_unsent();
    }

    /// Discards the outbox. No send may be in flight.
    pub(crate) fn discard_unsent(&mut self) {
        assert!(!self.is_sending(), "a send still references the outbox");

        self.outbox = VecDeque::new();
        self.pipe = None;
        self.outbox_bytes = 0;
        self.outbox_memory = 0;
    }

    /// Frees the buffers of operations whose completions were discarded.
    pub(crate) fn release(&mut self, _quiesced: &Quiesced) {
        self.receiving = Receiving::Idle;
        self.sending = Sending::Idle;
    }

    fn descriptor(&self) -> RawFd {
        self.stream.as_raw_fd()
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        // The kernel may still use all of this: never free it.
        match std::mem::replace(&mut self.receiving, Receiving::Idle) {
            Receiving::Fill(buffer) => buffer.leak(),
            Receiving::Length(_) => std::mem::forget(std::mem::take(&mut self.length)),
            Receiving::Chunk | Receiving::Idle => {}
        }
        let sending = std::mem::replace(&mut self.sending, Sending::Idle);
        if !matches!(sending, Sending::Idle) {
            std::mem::forget(sending);
            std::mem::forget(std::mem::take(&mut self.outbox));
            std::mem::forget(self.pipe.take());
        }
    }
}
