//! The traits of request and response bodies.

use crate::api_key::ApiKey;
use crate::decoder::{DecodeError, DecodeErrorKind, Decoder};
use crate::encoder::{EncodeError, EncodeErrorKind, Encoder};
use crate::field::Field;
use crate::version::{MessageVersion, VersionRange};

/// The body of a request or a response.
pub trait Message<'a>: Field<'a> {
    /// The versions that the schema describes.
    const VERSIONS: VersionRange;

    /// The first flexible version; `i16::MAX` if there is none.
    const FLEXIBLE_FROM: i16;

    /// Decodes and fully validates a message without allocating. Trailing bytes are left in the decoder.
    fn decode(decoder: &mut Decoder<'a>, version: i16) -> Result<Self, DecodeError> {
        let version = message_version::<Self>(version).ok_or(DecodeErrorKind::UnsupportedVersion(version))?;
        Self::read(decoder, version)
    }

    /// Writes the message in this version.
    ///
    /// Fields that the version lacks are omitted. As in Kafka, it is an error if such a field has a non-default value
    /// and is not ignorable.
    fn encode(&self, encoder: &mut Encoder, version: i16) -> Result<(), EncodeError> {
        let version = message_version::<Self>(version).ok_or(EncodeErrorKind::UnsupportedVersion(version))?;
        self.write(encoder, version)
    }
}

/// A message that a client sends.
pub trait Request<'a>: Message<'a> {
    /// The API it belongs to.
    const KEY: ApiKey;

    /// The response type.
    type Response<'r>: Message<'r>;
}

fn message_version<'a, M: Message<'a>>(number: i16) -> Option<MessageVersion> {
    M::VERSIONS.contains(number).then_some(MessageVersion { number, flexible: number >= M::FLEXIBLE_FROM })
}
