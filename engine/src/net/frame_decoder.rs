//! Splits a byte stream into length-prefixed frames.
//!
//! A length is validated before any allocation, and memory for an incomplete frame is proportional to the bytes
//! received.

use std::collections::VecDeque;

use bytes::Bytes;
use corelog_wire::frame::{FrameError, frame_length};
use corelog_wire::limits::FRAME_PREFIX_BYTES;

use crate::runtime::provided::CHUNK_BYTES;

/// A frame above this gets a buffer of its own.
pub(crate) const SMALL_BYTES: usize = CHUNK_BYTES;

/// An incomplete small frame is allocated in full once 1/N of it has arrived.
const PREALLOCATE_DIVISOR: usize = 8;

/// The content type and major version of a TLS client's first record.
pub(crate) const TLS_HANDSHAKE: [u8; 2] = [22, 3];

/// The valid lengths of a connection's frames.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FrameLimit {
    pub(crate) bytes_max: usize,
    /// A peer's frames may be shorter than a request header.
    pub(crate) is_peer: bool,
    /// The lower limit before SASL authentication. SASL messages may also be shorter than a request header, or empty.
    pub(crate) unauthenticated_bytes_max: Option<usize>,
}

impl FrameLimit {
    /// Decodes and validates a length prefix.
    pub(crate) fn check(self, prefix: [u8; FRAME_PREFIX_BYTES]) -> Result<usize, FrameError> {
        match (frame_length(prefix, self.bytes_max), self.unauthenticated_bytes_max) {
            (Ok(length), Some(limit)) if length > limit => Err(FrameError::TooLongUnauthenticated { length, limit }),
            (Err(FrameError::TooShort(length)), Some(_)) => Ok(length),
            (Err(FrameError::TooShort(length @ 1..)), None) if self.is_peer => Ok(length),
            (Err(FrameError::TooLong { .. }), _) if prefix.starts_with(&TLS_HANDSHAKE) => Err(FrameError::Tls),
            (result, _) => result,
        }
    }
}

/// Decoder state of one connection.
#[derive(Default)]
pub(crate) struct FrameDecoder {
    /// The incomplete frame, including its length prefix. Empty between frames.
    partial: Vec<u8>,
}

impl FrameDecoder {
    /// Bytes buffered for the incomplete frame.
    pub(crate) fn partial_bytes(&self) -> usize {
        self.partial.len()
    }

    /// Starts a frame with part of its length prefix, or a small frame with all of it.
    pub(crate) fn begin(&mut self, length: &[u8]) {
        assert!(self.partial.is_empty(), "a frame is unfinished");
        self.partial = length.to_vec();
    }

    /// Appends the frames that `bytes` completes. If a large frame begins, returns its length; its first bytes are then
    /// available from [`Self::take_large`].
    pub(crate) fn feed(
        &mut self,
        mut bytes: &[u8],
        limit: FrameLimit,
        frames: &mut VecDeque<Bytes>,
    ) -> Result<Option<usize>, FrameError> {
        if !self.partial.is_empty() {
            let missing = FRAME_PREFIX_BYTES.saturating_sub(self.partial.len()).min(bytes.len());
            self.buffer_partial(&mut bytes, missing);
            let Some((&length, body)) = self.partial.split_first_chunk() else { return Ok(None) };
            let length = limit.check(length)?;
            let missing = length - body.len();
            if length > SMALL_BYTES {
                self.buffer_partial(&mut bytes, missing);
                return Ok(Some(length));
            }
            self.buffer_partial(&mut bytes, missing);
            if self.partial.len() < FRAME_PREFIX_BYTES + length {
                return Ok(None);
            }
            frames.push_back(Bytes::from(std::mem::take(&mut self.partial)).slice(FRAME_PREFIX_BYTES..));
        }
        while let Some((&length, rest)) = bytes.split_first_chunk() {
            let length = limit.check(length)?;
            if rest.len() < length {
                // A declared length alone must not cause an allocation.
                let preallocate = length <= SMALL_BYTES && rest.len() >= length / PREALLOCATE_DIVISOR;
                self.partial = Vec::with_capacity(if preallocate { FRAME_PREFIX_BYTES + length } else { bytes.len() });
                self.partial.extend_from_slice(bytes);
                return Ok((length > SMALL_BYTES).then_some(length));
            }
            frames.push_back(Bytes::copy_from_slice(&rest[..length]));
            bytes = &rest[length..];
        }
        self.partial = bytes.to_vec();
        Ok(None)
    }

    /// Takes the first bytes of a large frame, without the length prefix.
    pub(crate) fn take_large(&mut self) -> Bytes {
        Bytes::from(std::mem::take(&mut self.partial)).slice(FRAME_PREFIX_BYTES..)
    }

    /// Moves up to `count` bytes from `bytes` to the unfinished frame.
    fn buffer_partial(&mut self, bytes: &mut &[u8], count: usize) {
        let (now, later) = bytes.split_at(count.min(bytes.len()));
        self.partial.extend_from_slice(now);
        *bytes = later;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: FrameLimit = FrameLimit { bytes_max: 1 << 20, is_peer: false, unauthenticated_bytes_max: None };

    fn frame(len: usize, byte: u8) -> Vec<u8> {
        let mut bytes = (len as u32).to_be_bytes().to_vec();
        bytes.resize(FRAME_PREFIX_BYTES + len, byte);
        bytes
    }

    /// Feeds a stream in chunks of the given sizes and reassembles large frames as a connection does.
    fn decode_in_chunks(stream: &[u8], mut size: impl FnMut() -> usize) -> Vec<Bytes> {
        let mut decoder = FrameDecoder::default();
        let mut frames = VecDeque::new();
        let mut rest = stream;
        while !rest.is_empty() {
            let (chunk, later) = rest.split_at(size().clamp(1, CHUNK_BYTES).min(rest.len()));
            rest = later;
            if let Some(length) = decoder.feed(chunk, LIMIT, &mut frames).unwrap() {
                let mut large = decoder.take_large().to_vec();
                let (end, later) = rest.split_at(length - large.len());
                large.extend_from_slice(end);
                frames.push_back(Bytes::from(large));
                rest = later;
            }
        }
        assert_eq!(decoder.partial_bytes(), 0);
        frames.into()
    }

    #[test]
    fn frames_survive_any_chunking() {
        let lengths = [8, 9, 100, SMALL_BYTES - 4, SMALL_BYTES, SMALL_BYTES + 1, 40_000, 8, 12, 300_000, 1000];
        let mut stream = Vec::new();
        for (index, &len) in lengths.iter().enumerate() {
            stream.extend(frame(len, index as u8));
        }
        let mut rng = fastrand::Rng::with_seed(1);
        for sizes in 0..200 {
            let frames = decode_in_chunks(&stream, || match sizes {
                0 => 1,
                1 => CHUNK_BYTES,
                2..100 => rng.usize(..30),
                _ => rng.usize(..CHUNK_BYTES),
            });
            assert_eq!(frames.iter().map(Bytes::len).collect::<Vec<_>>(), lengths);
            for (index, frame) in frames.iter().enumerate() {
                assert!(frame.iter().all(|&byte| byte == index as u8));
            }
        }
    }

    #[test]
    fn invalid_lengths_are_rejected_before_buffering() {
        for (length, word) in
            [(-1i32, "size -1"), (i32::MIN, "Kafka"), (7, "minimum"), (LIMIT.bytes_max as i32 + 1, "exceeds")]
        {
            let mut decoder = FrameDecoder::default();
            let error = decoder.feed(&length.to_be_bytes(), LIMIT, &mut VecDeque::new()).unwrap_err();
            assert!(error.to_string().contains(word), "{error}");
            assert_eq!(decoder.partial_bytes(), 0);
            let mut decoder = FrameDecoder::default();
            let bytes = length.to_be_bytes();
            assert_eq!(decoder.feed(&bytes[..3], LIMIT, &mut VecDeque::new()), Ok(None));
            assert_eq!(decoder.feed(&bytes[3..], LIMIT, &mut VecDeque::new()), Err(error));
        }
    }

    #[test]
    fn unauthenticated_frames_have_their_own_bounds() {
        let limit = FrameLimit { unauthenticated_bytes_max: Some(100), ..LIMIT };
        let is_accepted = |length: u32| limit.check(length.to_be_bytes()).is_ok();
        assert_eq!([0, 1, 100, 101].map(is_accepted), [true, true, true, false]);
    }

    #[test]
    fn frames_before_an_invalid_length_are_kept() {
        let mut stream = frame(8, 1);
        stream.extend([0xff; 4]);
        let mut frames = VecDeque::new();
        assert!(FrameDecoder::default().feed(&stream, LIMIT, &mut frames).is_err());
        assert_eq!(frames.len(), 1);
    }
}
