//! State machine of one client or peer connection: framing, sending, timeouts and closing.
//!
//! There are three receive modes:
//! - Chunk: frames are copied out of a provided buffer. An idle connection waits in this mode and holds no memory.
//! - Large: a frame above 16 KiB is received directly into its own buffer, which grows as data arrives.
//! - Length: after a large frame, the next length prefix is read alone, so that another large frame needs no copy.
//!
//! At most one receive and one send are in flight. No receive for a new frame starts while frames await delivery or
//! input is paused. No frame is delivered after closing begins. A TLS connection uses only the first mode; see [`tls`].

pub(crate) mod tls;

use std::collections::VecDeque;
use std::net::{SocketAddr, TcpStream};

use bytes::Bytes;
use corelog_base::io::Pieces;
use corelog_base::types::{ConnectionId, ListenerId};
use corelog_wire::frame::FrameError;
use corelog_wire::limits::FRAME_PREFIX_BYTES;
use nix::errno::Errno;
use tls::{Tls, TlsBuffers};

use super::admission::{Admission, BufferRequest};
use super::frame_decoder::{FrameDecoder, FrameLimit, SMALL_BYTES, TLS_HANDSHAKE};
use super::handoff::{OpenedSocket, PEER_MAGIC};
use super::limiter::ConnectionPermit;
use crate::runtime::frame_memory::{FrameBuffer, ORDINARY_BYTES};
use crate::runtime::ring::{Completion, Quiesced, Ring};
use crate::runtime::socket::{Received, SendBatches, SendError, Socket};
use crate::runtime::splice::Pipes;

/// Minimum transfer per stall timeout.
const PROGRESS_BYTES: usize = 4096;
/// The same for frames above [`ORDINARY_BYTES`], which occupy scarcer memory.
const LARGE_PROGRESS_BYTES: usize = 64 * 1024;
/// Input discarded while closing. Unread input would reset the connection before the client gets the last response.
const LINGER_BYTES: usize = 1024 * 1024;
/// Capacity that an empty frame queue may retain.
const FRAME_QUEUE_CAPACITY_MAX: usize = 16;

/// Per-reactor resources borrowed by a connection.
pub(crate) struct Io<'a> {
    pub(crate) ring: &'a mut Ring,
    pub(crate) admission: &'a mut Admission,
    pub(crate) batches: &'a mut SendBatches,
    pub(crate) pipes: &'a mut Pipes,
    pub(crate) tls_buffers: &'a mut TlsBuffers,
    pub(crate) now_us: u64,
}

/// The reason a connection was closed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CloseReason {
    #[error("closed by the client")]
    ByClient,
    #[error("closed by the broker")]
    ByShard,
    #[error("{0}")]
    BadLength(FrameError),
    /// The connection has ended here without a shutdown, and continues on the peer thread.
    #[error("passed to the peer thread")]
    PeerHandshake(ListenerId, Box<OpenedSocket>),
    #[error("TLS error: {0}")]
    Tls(corelog_tls::SessionError),
    #[error("timed out in the middle of a request")]
    StalledInput,
    #[error("timed out waiting for the client to read a response")]
    StalledOutput,
    #[error("too many unread response bytes ({0})")]
    TooMuchUnsent(usize),
    #[error("evicted to free memory held by incomplete requests")]
    MemoryPressure,
    #[error("cannot create a pipe for splice: {}", .0.desc())]
    NoPipe(Errno),
    #[error("response aborted: {0}")]
    BadFile(String),
    #[error("{}", .0.desc())]
    Failed(Errno),
}

impl From<SendError> for CloseReason {
    fn from(error: SendError) -> Self {
        match error {
            SendError::Socket(errno) => Self::Failed(errno),
            SendError::File(message) => Self::BadFile(message),
            SendError::NoPipe(errno) => Self::NoPipe(errno),
        }
    }
}

impl CloseReason {
    /// Whether the close is abnormal and should be logged.
    pub(crate) fn is_fault(&self) -> bool {
        !matches!(
            self,
            Self::ByClient | Self::ByShard | Self::PeerHandshake(..) | Self::Failed(Errno::ECONNRESET | Errno::EPIPE)
        )
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Open,
    /// Sending the remaining responses. Input is ignored.
    Flushing,
    /// The write side is shut down. Input is discarded until the client closes.
    Lingering {
        discarded: usize,
    },
    /// The socket is shut down. Completions may still be outstanding.
    Ended,
}

/// The frame memory that a connection allocates from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pool {
    Clients,
    Peers,
    /// Clients that have yet to complete SASL authentication.
    Logins,
}

/// A partially received large frame.
struct LargeFrame {
    length: usize,
    /// Bytes received before the frame had its own buffer.
    head: Bytes,
    /// `None` while a receive owns the buffer.
    buffer: Option<FrameBuffer>,
    /// Queued for memory.
    waiting: bool,
    /// Allocation is deferred until the earlier frames are delivered and input is not paused.
    deferred: bool,
}

pub(crate) struct Connection {
    pub(crate) id: ConnectionId,
    pub(crate) client_addr: SocketAddr,
    /// `None` for a connection to or from another node.
    pub(crate) listener: Option<ListenerId>,
    /// The frame limit until SASL authentication has succeeded.
    pub(crate) unauthenticated_bytes_max: Option<usize>,
    /// The node's inter-broker listener, if it replicates through one.
    pub(crate) inter_broker: Option<ListenerId>,
    /// The result of the last [`Connection::select_pool`].
    pool: Pool,
    socket: Socket,
    pub(crate) tls: Option<Box<Tls>>,
    key: u32,
    phase: Phase,
    decoder: FrameDecoder,
    large: Option<LargeFrame>,
    /// Complete frames awaiting delivery.
    frames: VecDeque<Bytes>,
    paused: bool,
    /// The connection leaves this reactor once its I/O has ended.
    is_moving: bool,
    /// The last frame was a large one.
    last_frame_was_large: bool,
    /// The largest frame so far.
    largest_frame_bytes: usize,
    /// The last receive left data in the socket.
    more_expected: bool,
    /// Time of the last progress on the incomplete frame.
    input_us: u64,
    /// Time of the last send progress or phase change.
    output_us: u64,
    /// The operation was cancelled to measure its progress.
    probing_input: bool,
    probing_output: bool,
    /// The close event was emitted.
    pub(crate) reported_closed: bool,
    /// Already scheduled for the next flush.
    pub(crate) flush_scheduled: bool,
    /// Counts this connection against the connection limits.
    pub(crate) permit: Option<ConnectionPermit>,
}

/// Minimum transfer per stall timeout for a frame of `length` bytes.
fn progress_bytes(length: usize) -> usize {
    if length > ORDINARY_BYTES { LARGE_PROGRESS_BYTES } else { PROGRESS_BYTES }
}

impl Connection {
    pub(crate) fn new(
        id: ConnectionId,
        client_addr: SocketAddr,
        listener: Option<ListenerId>,
        stream: TcpStream,
        key: u32,
    ) -> Self {
        Self {
            id,
            client_addr,
            listener,
            unauthenticated_bytes_max: None,
            inter_broker: None,
            pool: Pool::Clients,
            socket: Socket::new(stream, key),
            tls: None,
            key,
            phase: Phase::Open,
            decoder: FrameDecoder::default(),
            large: None,
            frames: VecDeque::new(),
            paused: false,
            is_moving: false,
            last_frame_was_large: false,
            largest_frame_bytes: 0,
            more_expected: false,
            input_us: 0,
            output_us: 0,
            probing_input: false,
            probing_output: false,
            reported_closed: false,
            flush_scheduled: false,
            permit: None,
        }
    }

    /// Whether the connection has ended and has no I/O in flight.
    pub(crate) fn can_drop(&self) -> bool {
        self.phase == Phase::Ended && !self.socket.is_busy()
    }

    pub(crate) fn is_open(&self) -> bool {
        self.phase == Phase::Open
    }

    pub(crate) fn is_ended(&self) -> bool {
        self.phase == Phase::Ended
    }

    pub(crate) fn is_peer(&self) -> bool {
        self.listener.is_none()
    }

    pub(crate) fn is_unauthenticated(&self) -> bool {
        self.unauthenticated_bytes_max.is_some()
    }

    /// Whether the last receive had only small frames and emptied the socket.
    pub(crate) fn has_light_input(&self) -> bool {
        self.large.is_none() && !self.last_frame_was_large && !self.more_expected
    }

    pub(crate) fn has_large_frame(&self) -> bool {
        self.large.is_some()
    }

    /// The pool in whose queue the connection waits.
    pub(crate) fn awaited_pool(&self) -> Option<Pool> {
        self.large.as_ref().filter(|large| large.waiting).map(|_| self.pool)
    }

    /// Returns the pool for the next operation. It does not change while the connection is queued.
    pub(crate) fn select_pool(&mut self) -> Pool {
        self.pool = match self.awaited_pool() {
            Some(pool) => pool,
            None if self.is_peer() => Pool::Peers,
            None if self.is_unauthenticated() => Pool::Logins,
            None => Pool::Clients,
        };
        self.pool
    }

    fn frame_limit(&self, io: &Io<'_>) -> FrameLimit {
        FrameLimit {
            bytes_max: io.admission.frame_bytes_max(),
            is_peer: self.is_peer(),
            unauthenticated_bytes_max: self.unauthenticated_bytes_max,
        }
    }

    /// Bytes of a client's incomplete frame held outside the frame budget.
    pub(crate) fn partial_bytes(&self) -> usize {
        if self.is_peer() {
            return 0;
        }
        self.unframed_bytes() + self.large.as_ref().map_or(0, |large| large.head.len())
    }

    /// Bytes of an incomplete small frame or TLS record.
    fn unframed_bytes(&self) -> usize {
        let tls_bytes = match &self.tls {
            Some(tls) if self.phase == Phase::Open => tls.partial_bytes(),
            _ => 0,
        };
        self.decoder.partial_bytes() + tls_bytes
    }

    /// Whether a stall or linger timeout applies.
    pub(crate) fn has_timeout(&self) -> bool {
        self.phase != Phase::Ended
            && (self.phase != Phase::Open
                || self.is_mid_frame()
                || self.socket.is_sending()
                || self.socket.awaits_pipe())
    }

    /// Time of the last progress, if the broker is waiting for the rest of a frame.
    pub(crate) fn mid_frame_since(&self) -> Option<u64> {
        (self.phase == Phase::Open && self.is_mid_frame()).then_some(self.input_us)
    }

    fn is_mid_frame(&self) -> bool {
        match &self.large {
            Some(large) => !large.waiting && !large.deferred,
            None => self.unframed_bytes() > 0 && !self.paused,
        }
    }

    /// The next frame for the shard.
    pub(crate) fn take_frame(&mut self) -> Option<Bytes> {
        if !self.has_frames() {
            return None;
        }
        let frame = self.frames.pop_front();
        if self.frames.is_empty() && self.frames.capacity() > FRAME_QUEUE_CAPACITY_MAX {
            self.frames = VecDeque::new();
        }
        frame
    }

    /// Whether a frame can be delivered. A large one is despite a pause, because only the shard can free its share of the frame memory.
    pub(crate) fn has_frames(&self) -> bool {
        let Some(frame) = self.frames.front() else { return false };
        self.phase == Phase::Open && (!self.paused || (frame.len() > SMALL_BYTES && !self.is_moving))
    }

    /// Whether a large frame has waited only for the delivery of earlier frames. [`Self::resume`] continues it.
    pub(crate) fn has_deferred_frame(&self) -> bool {
        self.large.as_ref().is_some_and(|large| large.deferred) && !self.paused && self.is_open()
    }

    pub(crate) fn pause(&mut self) {
        self.paused = true;
    }

    pub(crate) fn resume(&mut self, io: &mut Io<'_>) -> Result<(), CloseReason> {
        self.paused = false;
        self.input_us = io.now_us;
        if self.large.as_mut().is_some_and(|large| std::mem::take(&mut large.deferred)) {
            self.continue_large_frame(io);
            self.frame_plaintext(io)?;
        }
        self.receive(io);
        Ok(())
    }

    /// Ends the I/O of a paused connection. A large frame is still received until its buffer is full.
    pub(crate) fn begin_move(&mut self, io: &mut Io<'_>) {
        assert!(self.paused, "only a paused connection moves");
        self.is_moving = true;
        if self.socket.is_receiving() && self.large.is_none() {
            self.socket.cancel_receive(io.ring);
        }
        // Undelivered frames may hold the memory that it waits for, and are delivered only after the move.
        if let Some(large) = self.large.as_mut().filter(|large| large.waiting) {
            large.waiting = false;
            large.deferred = true;
            io.admission.cancel(self.key);
        }
    }

    /// Whether the connection is ready for [`Connection::detach`].
    pub(crate) fn can_move(&self) -> bool {
        self.is_moving
            && self.is_open()
            && !self.socket.is_busy()
            && self.unsent() == 0
            && self.large.as_ref().is_none_or(|large| large.deferred)
    }

    pub(crate) fn detach(&self, ring: &mut Ring) {
        self.socket.detach(ring);
    }

    /// Continues on another reactor, still paused.
    pub(crate) fn attach(&mut self, ring: &mut Ring, id: ConnectionId, key: u32) {
        self.socket.attach(ring, key);
        self.id = id;
        self.key = key;
        self.is_moving = false;
        self.flush_scheduled = false;
    }

    /// Starts a receive if none is in flight and the state permits it.
    pub(crate) fn receive(&mut self, io: &mut Io<'_>) {
        if self.socket.is_receiving() {
            return;
        }
        match self.phase {
            Phase::Open if self.large.is_some() => {
                if self.tls.is_some() && self.is_mid_frame() {
                    self.socket.receive_chunk(io.ring, self.more_expected);
                }
            }
            Phase::Open if self.paused || !self.frames.is_empty() => {}
            Phase::Open if self.last_frame_was_large && self.decoder.partial_bytes() == 0 => {
                self.socket.receive_length(io.ring, 0, self.more_expected);
            }
            Phase::Open => self.socket.receive_chunk(io.ring, self.more_expected),
            Phase::Lingering { .. } => self.socket.receive_chunk(io.ring, false),
            Phase::Flushing | Phase::Ended => {}
        }
    }

    /// Handles a receive completion. Complete frames become available from [`Connection::take_frame`].
    pub(crate) fn received(&mut self, completion: &Completion, io: &mut Io<'_>) -> Result<(), CloseReason> {
        let probed = std::mem::take(&mut self.probing_input);
        self.more_expected = completion.socket_nonempty();
        let received = self.socket.received(completion).map_err(CloseReason::Failed)?;
        if self.phase != Phase::Open {
            return self.discard(received, io);
        }
        match received {
            Received::Chunk { buffer, len } if self.tls.is_some() => return self.decrypt_chunk(buffer, len, io),
            Received::Chunk { buffer, len } => {
                io.ring.provided().take(buffer);
                let limit = self.frame_limit(io);
                let large_length = self.decoder.feed(io.ring.provided().read(buffer, len), limit, &mut self.frames);
                let large_length = large_length.map_err(|error| (error, io.ring.provided().read(buffer, len).to_vec()));
                io.ring.provided().give_back(buffer);
                self.input_us = io.now_us;
                self.last_frame_was_large = false;
                if let Some(length) = large_length.map_err(|(error, input)| self.handle_bad_length(error, input, io))? {
                    let head = self.decoder.take_large();
                    self.begin_large(length, head, io);
                }
            }
            Received::PartialLength if self.is_moving => self.decoder.begin(self.socket.take_partial_length()),
            Received::PartialLength => self.socket.receive_rest_of_length(io.ring),
            Received::Length(bytes) => {
                let length = self.frame_limit(io).check(bytes).map_err(CloseReason::BadLength)?;
                self.input_us = io.now_us;
                if length > SMALL_BYTES {
                    self.begin_large(length, Bytes::new(), io);
                } else if length == 0 {
                    // An empty SASL message. No further bytes would complete it.
                    self.frames.push_back(Bytes::new());
                } else {
                    self.last_frame_was_large = false;
                    self.decoder.begin(&bytes);
                }
            }
            Received::Filled { buffer, count } => {
                let large = self.large.as_mut().expect("a large frame is in progress");
                if buffer.len() == large.length {
                    self.complete_large_frame(buffer);
                } else if probed && count < progress_bytes(large.length) {
                    return Err(CloseReason::StalledInput);
                } else {
                    self.input_us = io.now_us;
                    large.buffer = Some(buffer);
                    self.continue_large_frame(io);
                }
            }
            Received::Cancelled { buffer } => {
                if probed {
                    return Err(CloseReason::StalledInput);
                }
                if let Some(large) = &mut self.large
                    && self.tls.is_none()
                {
                    large.buffer = buffer;
                    self.continue_large_frame(io);
                }
            }
            // Data is queued. Retry without polling, which would put this connection after all others.
            Received::NoBuffer => self.more_expected = true,
            Received::End => return Err(CloseReason::ByClient),
        }
        Ok(())
    }

    /// Returns the reason to end a connection whose `input` has an invalid length prefix. On a broker of a cluster, that
    /// may be the start of a peer handshake. Recognizing it here costs the clients nothing.
    #[cold]
    fn handle_bad_length(&mut self, error: FrameError, input: Vec<u8>, io: &mut Io<'_>) -> CloseReason {
        let (Some(listener), Some(inter_broker)) = (self.listener, self.inter_broker) else {
            return CloseReason::BadLength(error);
        };

        // A node with a peer listener may use TLS although the inter-broker listener does not.
        let is_peer_tls = listener == inter_broker && self.tls.is_none() && input.starts_with(&TLS_HANDSHAKE);
        let is_handshake = input.starts_with(&PEER_MAGIC) || is_peer_tls;
        if !is_handshake || self.socket.is_busy() || self.unsent() > 0 {
            return CloseReason::BadLength(error);
        }
        let stream = match self.socket.duplicate() {
            Ok(stream) => stream,
            Err(error) => return CloseReason::Failed(Errno::from_raw(error.raw_os_error().unwrap_or_default())),
        };

        self.socket.detach(io.ring);
        self.stop_input(io);
        self.phase = Phase::Ended;
        let session = self.tls.take().map(|tls| tls.into_session());
        let socket = OpenedSocket { stream, address: self.client_addr, session, unread: input };
        CloseReason::PeerHandshake(listener, Box::new(socket))
    }

    /// Discards input on a closing connection.
    fn discard(&mut self, received: Received, io: &mut Io<'_>) -> Result<(), CloseReason> {
        self.large = None;
        let count = match received {
            Received::Chunk { buffer, len } => {
                io.ring.provided().take(buffer);
                io.ring.provided().give_back(buffer);
                len
            }
            Received::Filled { count, .. } => count,
            Received::PartialLength => {
                self.socket.receive_rest_of_length(io.ring);
                0
            }
            Received::Length(_) => FRAME_PREFIX_BYTES,
            Received::NoBuffer | Received::Cancelled { .. } => 0,
            Received::End if self.phase == Phase::Flushing => 0,
            Received::End => return Err(CloseReason::ByShard),
        };
        if let Phase::Lingering { discarded } = &mut self.phase {
            *discarded += count;
            if *discarded > LINGER_BYTES {
                return Err(CloseReason::ByShard);
            }
        }
        Ok(())
    }

    fn begin_large(&mut self, length: usize, head: Bytes, io: &mut Io<'_>) {
        assert!(self.large.is_none() && head.len() < length, "overlapping large frames");
        self.large = Some(LargeFrame { length, head, buffer: None, waiting: false, deferred: false });
        self.continue_large_frame(io);
    }

    fn complete_large_frame(&mut self, buffer: FrameBuffer) {
        self.large = None;
        self.last_frame_was_large = self.tls.is_none();
        self.largest_frame_bytes = self.largest_frame_bytes.max(buffer.len());
        self.frames.push_back(buffer.freeze());
    }

    /// Returns the next allocation of the large frame.
    pub(crate) fn buffer_request(&self) -> BufferRequest {
        let large = self.large.as_ref().expect("a large frame is in progress");
        if self.is_peer() {
            // A peer is authenticated, so its declared length is allocated at once and the frame is never copied.
            return BufferRequest { buffer_bytes: large.length, frame_bytes: large.length };
        }
        BufferRequest::new(
            large.length,
            large.buffer.as_ref().map_or(large.head.len(), |buffer| buffer.len()),
            self.largest_frame_bytes,
        )
    }

    /// Receives more of the large frame, or queues for memory.
    fn continue_large_frame(&mut self, io: &mut Io<'_>) {
        let buffer_request = self.buffer_request();
        let follows_requests = !self.frames.is_empty() && !self.is_peer() && !self.is_unauthenticated();
        let large = self.large.as_mut().expect("a large frame is unfinished");
        if let Some(buffer) = large.buffer.take_if(|buffer| buffer.remaining() > 0) {
            let want = buffer.capacity().min(large.length);
            return self.socket.receive_into(io.ring, buffer, want);
        }
        // An earlier frame may pause the input for as long as the client likes, and the buffer would block other clients.
        // For the same reason, a frame that has a buffer is completed.
        if self.is_moving || follows_requests || (self.paused && large.buffer.is_none()) {
            large.deferred = true;
            return;
        }
        match io.admission.acquire(self.key, buffer_request) {
            Some(buffer) => self.fill(buffer, io),
            None => large.waiting = true,
        }
    }

    /// Resumes with the buffer that the connection was queued for.
    pub(crate) fn handle_buffer_granted(&mut self, buffer: FrameBuffer, io: &mut Io<'_>) -> Result<(), CloseReason> {
        let large = self.large.as_mut().expect("a large frame is in progress");
        assert!(std::mem::take(&mut large.waiting), "connection was not waiting for memory");
        self.input_us = io.now_us;
        self.fill(buffer, io);
        self.frame_plaintext(io)?;
        self.receive(io);
        Ok(())
    }

    /// Copies the received bytes into a larger buffer and continues there.
    fn fill(&mut self, mut buffer: FrameBuffer, io: &mut Io<'_>) {
        let large = self.large.as_mut().expect("a large frame is unfinished");
        buffer.extend_from_slice(&std::mem::take(&mut large.head));
        if let Some(smaller) = large.buffer.take() {
            buffer.extend_from_slice(&smaller);
        }
        if self.tls.is_some() {
            large.buffer = Some(buffer);
            return;
        }
        let want = buffer.capacity().min(large.length);
        self.socket.receive_into(io.ring, buffer, want);
    }

    /// Bytes queued and not yet sent.
    pub(crate) fn unsent(&self) -> usize {
        self.socket.unsent() + self.tls.as_ref().map_or(0, |tls| tls.unsent())
    }

    /// Unsent bytes held in memory, excluding file ranges.
    pub(crate) fn unsent_memory(&self) -> usize {
        self.tls.as_ref().map_or(self.socket.unsent_memory(), |tls| tls.unsent_memory())
    }

    /// Queues a response for the next [`Connection::send`].
    pub(crate) fn queue(&mut self, pieces: Pieces, unsent_max: usize) -> Result<(), CloseReason> {
        if self.phase != Phase::Open {
            return Ok(());
        }
        match &mut self.tls {
            Some(tls) => tls.queue(pieces),
            None => self.socket.queue(pieces),
        }
        let unsent = self.unsent_memory();
        if unsent > unsent_max { Err(CloseReason::TooMuchUnsent(unsent)) } else { Ok(()) }
    }

    /// Sends queued data, or advances a graceful close if there is none.
    pub(crate) fn send(&mut self, io: &mut Io<'_>) {
        if self.phase == Phase::Ended {
            return;
        }
        if let Some(tls) = &mut self.tls
            && tls.encrypt(&mut self.socket, io.tls_buffers).is_err()
        {
            // TLS 1.2 cannot replace exhausted keys, so the client must reconnect.
            tls.discard_unsent();
            self.stop_input(io);
            self.phase = Phase::Flushing;
        }
        if !self.socket.is_sending() && self.socket.unsent() > 0 {
            self.output_us = io.now_us;
            self.socket.send(io.ring, io.batches, io.pipes);
        }
        if self.phase == Phase::Flushing && self.socket.unsent() == 0 && !self.socket.is_sending() {
            self.tls.iter_mut().for_each(|tls| tls.notify_close(&self.socket));
            self.socket.shut_down_sending();
            self.phase = Phase::Lingering { discarded: 0 };
            self.output_us = io.now_us;
            self.receive(io);
        }
    }

    /// Handles a send completion.
    pub(crate) fn sent(&mut self, completion: &Completion, io: &mut Io<'_>) -> Result<(), CloseReason> {
        let probed = std::mem::take(&mut self.probing_output);
        if self.phase == Phase::Ended {
            self.socket.sent_after_close(io.batches);
            return Ok(());
        }
        let is_without_pipe = self.socket.waits_without_pipe();
        let sent = self.socket.sent(completion, io.ring, io.batches, io.pipes)?;
        // Without a pipe, the end of a wait says nothing about progress. The next splice does.
        self.probing_output = probed && is_without_pipe;
        if probed && !is_without_pipe && sent < PROGRESS_BYTES && self.socket.unsent() > 0 {
            return Err(CloseReason::StalledOutput);
        }
        if sent > 0 {
            self.output_us = io.now_us;
        }
        if is_without_pipe {
            self.socket.send(io.ring, io.batches, io.pipes);
        } else {
            self.send(io);
        }
        Ok(())
    }

    /// Continues a send that has queued for a pipe.
    pub(crate) fn handle_pipe_available(&mut self, io: &mut Io<'_>) -> Result<(), CloseReason> {
        Ok(self.socket.handle_pipe_available(io.ring, io.pipes)?)
    }

    /// Closes gracefully: stops input and flushes the queued responses.
    pub(crate) fn close(&mut self, io: &mut Io<'_>) {
        if self.phase != Phase::Open {
            return;
        }
        self.stop_input(io);
        self.phase = Phase::Flushing;
        self.output_us = io.now_us;
        self.send(io);
    }

    /// Closes immediately. In-flight operations still complete afterwards.
    pub(crate) fn end(&mut self, io: &mut Io<'_>) {
        if self.phase == Phase::Ended {
            return;
        }
        self.stop_input(io);
        if let Some(tls) = &mut self.tls {
            tls.notify_close(&self.socket);
            tls.discard_unsent();
        }
        self.phase = Phase::Ended;
        self.socket.shut_down();
        if !self.socket.is_sending() {
            self.socket.discard_unsent();
        }
    }

    fn stop_input(&mut self, io: &mut Io<'_>) {
        self.frames = VecDeque::new();
        self.decoder = FrameDecoder::default();
        if let Some(large) = self.large.take()
            && large.waiting
        {
            io.admission.cancel(self.key);
        }
    }

    /// Enforces timeouts. An overdue operation is cancelled, and its completion shows whether it made enough progress.
    pub(crate) fn check_timeouts(
        &mut self,
        input_max_us: u64,
        output_max_us: u64,
        linger_us: u64,
        io: &mut Io<'_>,
    ) -> Result<(), CloseReason> {
        let now_us = io.now_us;
        let is_overdue = |since: u64, max: u64| now_us.saturating_sub(since) > max;
        match self.phase {
            Phase::Ended => return Ok(()),
            Phase::Lingering { .. } if is_overdue(self.output_us, linger_us) => return Err(CloseReason::ByShard),
            Phase::Open if self.is_mid_frame() && is_overdue(self.input_us, input_max_us) => {
                if self.large.is_none() || self.tls.is_some() {
                    return Err(CloseReason::StalledInput);
                }
                if !self.probing_input {
                    self.probing_input = true;
                    self.socket.cancel_receive(io.ring);
                }
            }
            _ => {}
        }
        if self.socket.waits_for_client() && !self.probing_output && is_overdue(self.output_us, output_max_us) {
            self.probing_output = true;
            self.socket.cancel_send(io.ring);
        }
        Ok(())
    }

    /// Frees the buffers of operations whose completions were discarded.
    pub(crate) fn release(&mut self, quiesced: &Quiesced) {
        self.socket.release(quiesced);
    }
}
