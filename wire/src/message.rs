//! Message traits, version ranges and schema reflection.

use crate::api_key::ApiKey;
use crate::decoder::{DecodeError, DecodeErrorKind, Decoder};
use crate::encoder::{EncodeError, EncodeErrorKind, Encoder};
use crate::primitives::Field;

/// An inclusive version range. Empty if `min > max`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VersionRange {
    /// The lowest version.
    pub min: i16,
    /// The highest version, or `i16::MAX` for an open-ended range.
    pub max: i16,
}

impl VersionRange {
    /// No version.
    pub const NONE: Self = Self { min: 0, max: -1 };

    /// Whether `version` is in the range.
    pub const fn contains(self, version: i16) -> bool {
        self.min <= version && version <= self.max
    }
}

/// The version in which a message is encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessageVersion {
    /// The version of the API.
    pub number: i16,
    /// Whether lengths are compact and structs end in tagged fields (KIP-482).
    pub flexible: bool,
}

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

/// A field's type, for schema reflection in tests and tools.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FieldType {
    /// A boolean.
    Bool,
    /// A signed integer of this many bytes.
    Int(usize),
    /// An unsigned 16-bit integer.
    Uint16,
    /// Eight bytes, IEEE 754.
    Float64,
    /// 16 bytes.
    Uuid,
    /// UTF-8.
    String,
    /// Any bytes.
    Bytes,
    /// Elements of one type.
    Array(&'static FieldType),
    /// A struct.
    Struct {
        /// The struct name.
        name: &'static str,
        /// The fields in wire order.
        fields: &'static [FieldSchema],
    },
}

/// The schema of one field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FieldSchema {
    /// `Struct.field`.
    pub name: &'static str,
    /// The field type.
    pub ty: FieldType,
    /// The versions that have the field.
    pub versions: VersionRange,
    /// The versions in which it may be null.
    pub nullable: VersionRange,
    /// The source text of the default value, or empty for the type's default.
    pub default: &'static str,
    /// The tag, for a tagged field.
    pub tag: Option<u32>,
    /// Whether the field is silently omitted in versions that lack it.
    pub ignorable: bool,
}

/// How a field is encoded in a given version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    /// In declaration order.
    Plain,
    /// Among the tagged fields.
    Tagged(u32),
    /// Not encoded.
    Absent,
}

impl FieldSchema {
    #[inline]
    pub(crate) const fn place(&self, version: MessageVersion) -> Place {
        match self.tag {
            _ if !self.versions.contains(version.number) => Place::Absent,
            None => Place::Plain,
            Some(tag) => Place::Tagged(tag),
        }
    }

    #[inline]
    pub(crate) fn read<'a, T: Field<'a>>(
        &self,
        decoder: &mut Decoder<'a>,
        version: MessageVersion,
    ) -> Result<T, DecodeError> {
        let value = T::read(decoder, version).map_err(|error| error.in_field(self.name))?;
        if value.is_null() && !self.nullable.contains(version.number) {
            return Err(DecodeError { kind: DecodeErrorKind::UnexpectedNull, field: self.name });
        }
        Ok(value)
    }

    #[inline]
    pub(crate) fn write<'a, T: Field<'a>>(
        &self,
        value: &T,
        encoder: &mut Encoder,
        version: MessageVersion,
    ) -> Result<(), EncodeError> {
        if value.is_null() && !self.nullable.contains(version.number) {
            return Err(EncodeError { kind: EncodeErrorKind::UnexpectedNull, field: self.name });
        }
        value.write(encoder, version).map_err(|error| error.in_field(self.name))
    }

    /// Checks that a field may be omitted from a version that lacks it.
    #[inline]
    pub(crate) fn check_omitted(&self, is_default: bool, version: MessageVersion) -> Result<(), EncodeError> {
        if self.ignorable || is_default {
            return Ok(());
        }
        Err(EncodeError { kind: EncodeErrorKind::NotInVersion(version.number), field: self.name })
    }
}

/// Returns whether tags are ascending and appear only in flexible versions.
pub(crate) const fn tags_are_valid(fields: &[FieldSchema], flexible_from: i16) -> bool {
    let mut next = 0;
    let mut index = 0;
    while index < fields.len() {
        if let Some(tag) = fields[index].tag {
            if tag < next || fields[index].versions.min < flexible_from {
                return false;
            }
            next = tag + 1;
        }
        index += 1;
    }
    true
}
