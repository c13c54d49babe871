//! Request and response framing: a 4-byte length, a header and a body.
//!
//! To read, validate the prefix with [`frame_length`] before buffering the frame, then call [`RequestHeader::decode`]
//! and [`Message::decode`]. [`encode_response`] and [`encode_request`] return complete frames, including the prefix.

use alloc::vec::Vec;

use bytes::{Bytes, BytesMut};

use crate::api_key::ApiKey;
use crate::encoder::{EncodeError, EncodeErrorKind, Encoder, Segment, Segments};
use crate::error_code::ErrorCounts;
use crate::header::{RequestHeader, ResponseHeader};
use crate::limits::{FRAME_BUFFER_BYTES, FRAME_PREFIX_BYTES, REQUEST_HEADER_BYTES_MIN};
use crate::message::{Message, Request};

/// An invalid request length prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum FrameError {
    #[error("invalid request size {0}; the client may not be using the Kafka protocol")]
    NegativeLength(i32),
    #[error("request size {0} is below the minimum of {REQUEST_HEADER_BYTES_MIN} bytes")]
    TooShort(usize),
    #[error("request size {length} exceeds socket.request.max.bytes ({limit})")]
    TooLong { length: usize, limit: usize },
    #[error("received a TLS handshake on a listener without TLS; check the client's security.protocol")]
    Tls,
    #[error("request size {length} before authentication exceeds sasl.server.max.receive.size ({limit})")]
    TooLongUnauthenticated { length: usize, limit: usize },
}

/// Parses and validates a request's length prefix. The length excludes the prefix itself.
pub const fn frame_length(prefix: [u8; FRAME_PREFIX_BYTES], limit: usize) -> Result<usize, FrameError> {
    let length = i32::from_be_bytes(prefix);
    if length < 0 {
        return Err(FrameError::NegativeLength(length));
    }
    let length = length as usize;
    if length < REQUEST_HEADER_BYTES_MIN {
        return Err(FrameError::TooShort(length));
    }
    if length > limit {
        return Err(FrameError::TooLong { length, limit });
    }
    Ok(length)
}

/// Reusable memory for response frames, excluding spliced records. It reallocates only when it is full and still holds
/// an unsent frame.
#[derive(Debug, Default)]
pub struct FrameBuffer {
    /// The buffer that frames are encoded into.
    scratch: Vec<u8>,
    /// Holds encoded frames until they are sent.
    arena: BytesMut,
}

impl FrameBuffer {
    fn freeze(&mut self, scratch: Vec<u8>) -> Bytes {
        if scratch.len() > FRAME_BUFFER_BYTES {
            return scratch.into();
        }
        if self.arena.capacity() < scratch.len() {
            self.arena.reserve(FRAME_BUFFER_BYTES);
        }
        self.arena.extend_from_slice(&scratch);
        self.scratch = scratch;
        self.arena.split().freeze()
    }
}

/// Encodes a response frame. Large record data is returned as separate zero-copy segments.
pub fn encode_response<'a>(
    correlation_id: i32,
    api: ApiKey,
    version: i16,
    response: &impl Message<'a>,
) -> Result<Segments, EncodeError> {
    response_frame(Encoder::new(), correlation_id, api, version, response).map(Encoder::into_segments)
}

/// Like [`encode_response`], reusing `memory` to avoid allocation. Sets `errors` to the response's error codes.
pub fn encode_response_in<'a, S: From<Bytes>>(
    memory: &mut FrameBuffer,
    correlation_id: i32,
    api: ApiKey,
    version: i16,
    response: &impl Message<'a>,
    errors: &mut ErrorCounts,
) -> Result<Segments<S>, EncodeError> {
    let encoder = Encoder::with_buffer(core::mem::take(&mut memory.scratch));
    let mut encoder = response_frame(encoder, correlation_id, api, version, response)?;
    *errors = core::mem::take(&mut encoder.errors);
    Ok(encoder.into_segments_with(|scratch| memory.freeze(scratch)))
}

/// Like [`encode_response`], leaving a gap for each [`crate::primitives::Records::External`]. Sets `errors` to the
/// response's error codes.
pub fn encode_response_with_gaps<'a>(
    correlation_id: i32,
    api: ApiKey,
    version: i16,
    response: &impl Message<'a>,
    errors: &mut ErrorCounts,
) -> Result<Segments<Segment>, EncodeError> {
    let mut encoder = response_frame(Encoder::new(), correlation_id, api, version, response)?;
    *errors = core::mem::take(&mut encoder.errors);
    Ok(encoder.into_segments_and_gaps())
}

fn response_frame<'a>(
    mut encoder: Encoder,
    correlation_id: i32,
    api: ApiKey,
    version: i16,
    response: &impl Message<'a>,
) -> Result<Encoder, EncodeError> {
    encoder.put_int32(0);
    ResponseHeader { correlation_id }.encode(&mut encoder, api, version);
    response.encode(&mut encoder, version)?;
    finish(encoder)
}

/// Encodes a request frame in the version given by `header`.
pub fn encode_request<'a, R: Request<'a>>(header: &RequestHeader<'_>, request: &R) -> Result<Segments, EncodeError> {
    encode_request_with_capacity(header, request, 0)
}

/// Like [`encode_request`], but allocates `capacity` bytes at once, which saves copying a large request while it grows.
pub fn encode_request_with_capacity<'a, R: Request<'a>>(
    header: &RequestHeader<'_>,
    request: &R,
    capacity: usize,
) -> Result<Segments, EncodeError> {
    if header.api() != Some(R::KEY) {
        return Err(EncodeErrorKind::WrongApi.into());
    }
    let mut encoder = Encoder::with_buffer(Vec::with_capacity(capacity));
    encoder.put_int32(0);
    header.encode(&mut encoder)?;
    request.encode(&mut encoder, header.request_api_version)?;
    finish(encoder).map(Encoder::into_segments)
}

/// Fills in the length prefix.
fn finish(mut encoder: Encoder) -> Result<Encoder, EncodeError> {
    let length = encoder.len() - FRAME_PREFIX_BYTES;
    encoder.patch_int32(0, i32::try_from(length).map_err(|_| EncodeErrorKind::TooLong(length))?);
    Ok(encoder)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lengths_are_checked() {
        assert_eq!(frame_length(8_i32.to_be_bytes(), 100), Ok(8));
        assert_eq!(frame_length(100_i32.to_be_bytes(), 100), Ok(100));
        assert_eq!(frame_length(7_i32.to_be_bytes(), 100), Err(FrameError::TooShort(7)));
        assert_eq!(frame_length(101_i32.to_be_bytes(), 100), Err(FrameError::TooLong { length: 101, limit: 100 }));
        assert_eq!(frame_length([0xff; 4], 100), Err(FrameError::NegativeLength(-1)));
        assert_eq!(
            frame_length(*b"GET ", 104_857_600),
            Err(FrameError::TooLong { length: 0x4745_5420, limit: 104_857_600 })
        );
    }
}
