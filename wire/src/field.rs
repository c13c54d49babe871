//! The trait of message fields, and their schemas. [`crate::primitives`] lists the types that implement it.

use crate::decoder::{DecodeError, DecodeErrorKind, Decoder};
use crate::encoder::{EncodeError, EncodeErrorKind, Encoder};
use crate::version::{MessageVersion, VersionRange};

/// A type that can be a message field.
pub trait Field<'a>: Copy {
    /// The type, as schemas name it.
    const TYPE: FieldType;

    /// The encoded size, if it is constant and every bit pattern is valid.
    const FIXED_BYTES: Option<usize> = None;

    /// Whether the type is nullable.
    const HAS_NULL: bool = false;

    /// Decodes a value. Accepts null in any version; the caller checks nullability against the schema.
    fn read(decoder: &mut Decoder<'a>, version: MessageVersion) -> Result<Self, DecodeError>;

    /// Encodes the value.
    fn write(&self, encoder: &mut Encoder, version: MessageVersion) -> Result<(), EncodeError>;

    /// Whether this value is the type's null.
    fn is_null(&self) -> bool {
        false
    }
}

/// Marks the structs of message schemas, which share one nullable encoding.
pub trait MessageStruct {}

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

impl FieldSchema {
    /// Fails the build if the schema contradicts the field's type.
    pub(crate) const fn checked(self, type_has_null: bool) -> Self {
        let may_be_null = self.nullable.min <= self.nullable.max;
        assert!(type_has_null == may_be_null, "a field is nullable if and only if its type is an Option");
        self
    }

    /// Returns whether `version` encodes the field in declaration order.
    #[inline]
    pub(crate) const fn is_plain(&self, version: MessageVersion) -> bool {
        self.tag.is_none() && self.versions.contains(version.number)
    }

    /// Returns the tag, if `version` encodes the field among the tagged fields.
    #[inline]
    pub(crate) const fn tag_in(&self, version: MessageVersion) -> Option<u32> {
        if self.versions.contains(version.number) { self.tag } else { None }
    }

    /// Returns whether the encoding of any version depends on whether the field has its default value.
    pub(crate) const fn is_compared_with_default(&self) -> bool {
        let is_in_all_versions = self.versions.min == 0 && self.versions.max == i16::MAX;
        self.tag.is_some() || !(self.ignorable || is_in_all_versions)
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

    /// Returns whether a field that is not plain in `version` must be written as a tagged field.
    ///
    /// # Errors
    /// [`EncodeErrorKind::NotInVersion`] if the version lacks the field, and it may not be omitted.
    #[inline]
    pub(crate) fn needs_tag(&self, is_default: bool, version: MessageVersion) -> Result<bool, EncodeError> {
        if self.tag_in(version).is_some() {
            return Ok(!is_default);
        }
        if self.ignorable || is_default {
            return Ok(false);
        }
        Err(EncodeError { kind: EncodeErrorKind::NotInVersion(version.number), field: self.name })
    }
}

/// Returns whether any of the fields is tagged.
pub(crate) const fn has_tags(fields: &[FieldSchema]) -> bool {
    match fields {
        [] => false,
        [first, rest @ ..] => first.tag.is_some() || has_tags(rest),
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
