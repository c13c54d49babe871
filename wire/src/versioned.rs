//! Messages with a 2-byte version prefix, as embedded in records and other messages.

use alloc::vec::Vec;

use crate::decoder::{DecodeError, DecodeErrorKind, Decoder};
use crate::encoder::{EncodeError, Encoder};
use crate::message::Message;

/// Decodes a message, rejecting unknown versions and trailing bytes.
pub(crate) fn read<'a, M: Message<'a>>(bytes: &'a [u8]) -> Result<M, DecodeError> {
    let mut decoder = Decoder::new(bytes);
    let version = decoder.int16()?;
    let message = M::decode(&mut decoder, version)?;
    decoder.finish()?;
    Ok(message)
}

/// Decodes a message, treating newer versions as the latest known one and ignoring trailing bytes.
pub(crate) fn read_known_part<'a, M: Message<'a>>(bytes: &'a [u8]) -> Result<M, DecodeError> {
    let mut decoder = Decoder::new(bytes);
    let version = decoder.int16()?;
    M::decode(&mut decoder, version.min(M::VERSIONS.max))
}

/// Decodes only the fields of the message's first version.
pub(crate) fn read_first_version<'a, M: Message<'a>>(bytes: &'a [u8]) -> Result<M, DecodeError> {
    let mut decoder = Decoder::new(bytes);
    let version = decoder.int16()?;
    if version < M::VERSIONS.min {
        return Err(DecodeErrorKind::UnsupportedVersion(version).into());
    }
    M::decode(&mut decoder, M::VERSIONS.min)
}

/// Encodes a message after `prefix`, which is its version or record type.
pub(crate) fn write<'a>(prefix: i16, version: i16, message: &impl Message<'a>) -> Result<Vec<u8>, EncodeError> {
    let mut encoder = Encoder::new();
    encoder.put_int16(prefix);
    message.encode(&mut encoder, version)?;
    Ok(encoder.into_contiguous())
}
