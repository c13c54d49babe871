//! The TLS layer of a connection, between its socket and its framing.
//!
//! Input always arrives in chunks and is decrypted at once in a per-reactor buffer. After a full chunk, the data that is
//! already queued in the socket is read into that buffer too. The plaintext of a large frame is appended to it. Responses
//! stay unencrypted until the socket is idle, and are then encrypted one slice at a time. Invariants:
//! - Nothing is received while decrypted input waits for frame memory.
//! - A connection holds at most one encrypted slice, and an idle connection holds no buffer.

use std::collections::VecDeque;

use bytes::{Buf, Bytes, BytesMut};
use corelog_base::io::{Piece, Pieces};
use corelog_tls::{RECORD_BYTES_MAX, Session, SessionError, encrypted_bytes_max};
use corelog_wire::limits::FRAME_PREFIX_BYTES;

use super::{CloseReason, Connection, Io, LargeFrame, progress_bytes};
use crate::net::frame_decoder::SMALL_BYTES;
use crate::runtime::provided::CHUNK_BYTES;
use crate::runtime::socket::Socket;

/// Ciphertext decrypted per receive. It exceeds a session's incomplete input plus a chunk.
const SCRATCH_BYTES: usize = 256 << 10;
/// Ciphertext read beyond the room of a large frame. A full record exceeds a chunk, so without this, the start and the end of
/// a frame would each take another iteration, and be copied to the session and back.
const READ_AHEAD_BYTES: usize = encrypted_bytes_max(2 * RECORD_BYTES_MAX);
/// Plaintext encrypted per send.
const SLICE_BYTES: usize = 128 << 10;
/// Only the last record of a slice can be short.
const SLICE_CAPACITY: usize = encrypted_bytes_max(SLICE_BYTES);
/// Less output than this gets a buffer of its own size.
const POOLED_BYTES_MIN: usize = SLICE_BYTES / 4;
/// Free slice buffers per reactor.
const CACHED_MAX: usize = 16;

/// The buffers of one reactor, allocated on first use.
#[derive(Default)]
pub(crate) struct TlsBuffers {
    scratch: Vec<u8>,
    free: Vec<BytesMut>,
}

/// The TLS state of a connection.
pub(crate) struct Tls {
    session: Box<Session>,
    /// Decrypted input that is not framed yet: at most [`READ_AHEAD_BYTES`] between calls.
    input: Vec<u8>,
    /// Bytes received since the stall timer was last reset.
    progress: usize,
    /// Responses that are not encrypted yet.
    output: VecDeque<Bytes>,
    output_bytes: usize,
    /// The whole buffer of the slice that is being sent.
    slice: Option<Bytes>,
}

impl Tls {
    pub(crate) fn new(session: Box<Session>) -> Box<Self> {
        let (input, output) = Default::default();
        Box::new(Self { session, input, progress: 0, output, output_bytes: 0, slice: None })
    }

    pub(super) fn into_session(self) -> Box<Session> {
        self.session
    }

    /// Bytes received and not framed yet.
    pub(super) fn partial_bytes(&self) -> usize {
        self.session.incomplete_input().len() + self.input.len()
    }

    /// Bytes queued and not encrypted yet.
    pub(super) fn unsent(&self) -> usize {
        self.output_bytes
    }

    /// Memory held for output.
    pub(super) fn unsent_memory(&self) -> usize {
        self.output_bytes + self.slice.as_ref().map_or(0, Bytes::len)
    }

    pub(super) fn queue(&mut self, pieces: Pieces) {
        for piece in pieces {
            let Piece::Memory(bytes) = piece else { panic!("a file range was given to a TLS connection") };
            self.output_bytes += bytes.len();
            self.output.extend(Some(bytes).filter(|bytes| !bytes.is_empty()));
        }
    }

    pub(super) fn discard_unsent(&mut self) {
        self.output = VecDeque::new();
        self.output_bytes = 0;
    }

    /// Encrypts the next slice into the socket's outbox, if that is empty.
    pub(super) fn encrypt(&mut self, socket: &mut Socket, buffers: &mut TlsBuffers) -> Result<(), SessionError> {
        if socket.unsent() > 0 {
            return Ok(());
        }
        let sent = self.slice.take().filter(|it| it.len() == SLICE_CAPACITY && buffers.free.len() < CACHED_MAX);
        buffers.free.extend(sent.and_then(|slice| slice.try_into_mut().ok()));
        if self.output.is_empty() {
            return Ok(());
        }

        let mut slice = match self.output_bytes {
            small @ ..POOLED_BYTES_MIN => BytesMut::zeroed(encrypted_bytes_max(small)),
            _ => buffers.free.pop().unwrap_or_else(|| BytesMut::zeroed(SLICE_CAPACITY)),
        };
        let mut length = 0;
        let mut budget = self.output_bytes.min(SLICE_BYTES);
        while budget > 0 {
            let first = &self.output[0];
            let count = if first.len() >= budget { budget } else { first.len() - first.len() % RECORD_BYTES_MAX };
            let plaintext = match count {
                0 => gather(&self.output, budget.min(RECORD_BYTES_MAX), buffers.scratch()),
                _ => &first[..count],
            };
            let count = plaintext.len();
            length += self.session.encrypt(plaintext, &mut slice[length..])?;
            self.advance(count);
            budget -= count;
        }
        socket.queue_memory(self.slice.insert(slice.freeze()).slice(..length));
        Ok(())
    }

    /// Removes `count` bytes from the unencrypted output.
    fn advance(&mut self, mut count: usize) {
        self.output_bytes -= count;
        while let Some(done) = self.output.pop_front_if(|first| first.len() <= count) {
            count -= done.len();
        }
        match self.output.front_mut() {
            Some(first) => first.advance(count),
            None => self.output.shrink_to(super::FRAME_QUEUE_CAPACITY_MAX),
        }
    }

    /// Tries to send `close_notify`, or the alert of a failed session.
    pub(super) fn notify_close(&mut self, socket: &Socket) {
        if socket.unsent() == 0 {
            self.session.close();
            socket.send_now(&self.session.take_output());
        }
    }
}

impl TlsBuffers {
    fn scratch(&mut self) -> &mut [u8] {
        self.scratch.resize(SCRATCH_BYTES, 0);
        &mut self.scratch
    }
}

/// Copies the first `count` bytes of `segments` together, so that they fill one record.
fn gather<'a>(segments: &VecDeque<Bytes>, count: usize, scratch: &'a mut [u8]) -> &'a [u8] {
    let mut unfilled = &mut scratch[..count];
    for segment in segments {
        let Some(part) = unfilled.split_off_mut(..segment.len().min(unfilled.len())).filter(|it| !it.is_empty()) else {
            break;
        };
        part.copy_from_slice(&segment[..part.len()]);
    }
    &scratch[..count]
}

impl LargeFrame {
    /// Bytes that fit the current buffer.
    fn room(&self) -> usize {
        self.buffer.as_ref().map_or(0, |buffer| buffer.capacity().min(self.length) - buffer.len())
    }

    /// Moves as many of `bytes` as fit to the buffer.
    fn append(&mut self, bytes: &mut &[u8]) {
        let (fitting, rest) = bytes.split_at(self.room().min(bytes.len()));
        self.buffer.iter_mut().for_each(|buffer| buffer.extend_from_slice(fitting));
        *bytes = rest;
    }
}

impl Connection {
    /// Frames input that another thread has decrypted.
    pub(crate) fn handle_decrypted(&mut self, input: Vec<u8>, io: &mut Io<'_>) -> Result<(), CloseReason> {
        match &mut self.tls {
            Some(tls) => tls.input = input,
            None => assert!(input.is_empty(), "plaintext stays in the socket"),
        }
        self.input_us = io.now_us;
        self.frame_plaintext(io)
    }

    /// Decrypts and frames a received chunk.
    pub(super) fn decrypt_chunk(&mut self, buffer: u16, len: usize, io: &mut Io<'_>) -> Result<(), CloseReason> {
        let begins_frame = self.large.is_none();
        self.decrypt(Some((buffer, len)), io)?;

        // The frame now has a buffer for the rest.
        if begins_frame && self.more_expected && self.large.as_ref().is_some_and(|large| large.room() > 0) {
            self.decrypt(None, io)?;
        }
        Ok(())
    }

    /// Decrypts and frames a chunk, given by its buffer and length, and the data that is queued in the socket.
    fn decrypt(&mut self, chunk: Option<(u16, usize)>, io: &mut Io<'_>) -> Result<(), CloseReason> {
        let tls = self.tls.as_deref_mut().expect("the connection uses TLS");

        // The incomplete record from the previous chunk goes first, because a record is decrypted in one piece.
        let scratch = io.tls_buffers.scratch();
        let kept = tls.session.incomplete_input().len();
        let mut end = kept;
        scratch[..kept].copy_from_slice(tls.session.incomplete_input());
        if let Some((buffer, len)) = chunk {
            end += len;
            io.ring.provided().take(buffer);
            scratch[kept..end].copy_from_slice(io.ring.provided().read(buffer, len));
            io.ring.provided().give_back(buffer);
        }

        let room = self.large.as_ref().map_or(0, LargeFrame::room);
        let wanted = (room + READ_AHEAD_BYTES).min(SCRATCH_BYTES);
        if chunk.is_none_or(|(_, len)| len == CHUNK_BYTES) && wanted > end {
            end += self.socket.receive_now(&mut scratch[end..wanted]);
            self.more_expected = end == wanted;
        }

        tls.progress += end - kept;
        if self.large.as_ref().is_none_or(|large| tls.progress >= progress_bytes(large.length)) {
            self.input_us = io.now_us;
            tls.progress = 0;
        }

        tls.input.reserve(end.saturating_sub(room));
        let decrypted = tls.session.decrypt_in_place(&mut scratch[..end], |mut plaintext| {
            if let Some(large) = &mut self.large {
                large.append(&mut plaintext);
            }
            tls.input.extend_from_slice(plaintext);
        });
        decrypted.map_err(CloseReason::Tls)?;
        if tls.session.is_closed_by_peer() {
            // The end of the stream then follows the frames that precede it.
            self.socket.shut_down_receiving();
        }
        self.frame_plaintext(io)
    }

    /// Frames the decrypted input, as far as there is memory for it.
    pub(super) fn frame_plaintext(&mut self, io: &mut Io<'_>) -> Result<(), CloseReason> {
        let Some(tls) = &mut self.tls else { return Ok(()) };
        if self.phase != super::Phase::Open {
            return Ok(());
        }

        let input = std::mem::take(&mut tls.input);
        let mut rest = &input[..];
        loop {
            match &mut self.large {
                Some(large) if large.waiting || large.deferred => break,
                Some(large) => {
                    large.append(&mut rest);
                    if large.room() > 0 {
                        break;
                    }
                    self.input_us = io.now_us;
                    match large.buffer.take_if(|buffer| buffer.len() == large.length) {
                        Some(buffer) => self.complete_large_frame(buffer),
                        None => self.continue_large_frame(io),
                    }
                }
                None if rest.is_empty() => break,
                None => {
                    // The decoder would copy the start of a large frame once more, so it gets only the length.
                    let is_large = self.decoder.partial_bytes() == 0
                        && rest.first_chunk().is_some_and(|prefix| u32::from_be_bytes(*prefix) as usize > SMALL_BYTES);
                    let (chunk, later) =
                        rest.split_at(if is_large { FRAME_PREFIX_BYTES } else { rest.len().min(SMALL_BYTES) });
                    let length = self.decoder.feed(chunk, self.frame_limit(io), &mut self.frames);
                    if let Some(length) = length.map_err(|error| self.handle_bad_length(error, input.clone(), io))? {
                        let head = self.decoder.take_large();
                        self.begin_large(length, head, io);
                    }
                    rest = later;
                }
            }
        }
        self.tls.iter_mut().for_each(|tls| tls.input = rest.to_vec());
        Ok(())
    }
}
