//! Field types and their wire encodings.
//!
//! | Kafka's type | here |
//! |---|---|
//! | bool, int8, int16, uint16, int32, int64, float64 | `bool`, `i8`, `i16`, `u16`, `i32`, `i64`, `f64` |
//! | string, nullable string | `&'a str`, `Option<&'a str>` |
//! | bytes, nullable bytes | `&'a [u8]`, `Option<&'a [u8]>` |
//! | records (read) | `Option<&'a [u8]>` |
//! | records (spliced on write) | `Option<Records<'a>>` |
//! | uuid | `TopicId`, `DirectoryId`, `ClientInstanceId` |
//! | error code (int16) | `ErrorCode` |
//! | `[]T`, nullable `[]T` | `Array<'a, T>`, `Option<Array<'a, T>>` |
//! | a struct, nullable struct | `T<'a>`, `Option<T<'a>>` |

use bytes::Bytes;

use crate::array::Array;
use crate::decoder::{DecodeError, DecodeErrorKind, Decoder};
use crate::encoder::{EncodeError, Encoder};
use crate::error_code::ErrorCode;
use crate::field::{Field, FieldType, MessageStruct};
use crate::ids::{ClientInstanceId, DirectoryId, TopicId};
use crate::version::MessageVersion;

macro_rules! fixed_size_fields {
    ($($ty:ty: $field_type:expr, $bytes:literal $get:ident $put:ident;)*) => {$(
        impl<'a> Field<'a> for $ty {
            const TYPE: FieldType = $field_type;
            const FIXED_BYTES: Option<usize> = Some($bytes);

            fn read(decoder: &mut Decoder<'a>, _: MessageVersion) -> Result<Self, DecodeError> {
                decoder.$get()
            }

            fn write(&self, encoder: &mut Encoder, _: MessageVersion) -> Result<(), EncodeError> {
                encoder.$put(*self);
                Ok(())
            }
        }
    )*};
}

fixed_size_fields! {
    i8: FieldType::Int(1), 1 int8 put_int8;
    i16: FieldType::Int(2), 2 int16 put_int16;
    u16: FieldType::Uint16, 2 uint16 put_uint16;
    i32: FieldType::Int(4), 4 int32 put_int32;
    i64: FieldType::Int(8), 8 int64 put_int64;
    f64: FieldType::Float64, 8 float64 put_float64;
}

/// False is 0; everything else is true.
impl<'a> Field<'a> for bool {
    const TYPE: FieldType = FieldType::Bool;
    const FIXED_BYTES: Option<usize> = Some(1);

    fn read(decoder: &mut Decoder<'a>, _: MessageVersion) -> Result<Self, DecodeError> {
        decoder.int8().map(|byte| byte != 0)
    }

    fn write(&self, encoder: &mut Encoder, _: MessageVersion) -> Result<(), EncodeError> {
        encoder.put_int8(i8::from(*self));
        Ok(())
    }
}

impl<'a> Field<'a> for ErrorCode {
    const TYPE: FieldType = FieldType::Int(2);
    const FIXED_BYTES: Option<usize> = Some(2);

    fn read(decoder: &mut Decoder<'a>, _: MessageVersion) -> Result<Self, DecodeError> {
        decoder.int16().map(ErrorCode)
    }

    fn write(&self, encoder: &mut Encoder, _: MessageVersion) -> Result<(), EncodeError> {
        encoder.put_int16(self.0);
        encoder.errors.record(*self);
        Ok(())
    }
}

macro_rules! uuid_fields {
    ($($ty:ident)*) => {$(
        impl<'a> Field<'a> for $ty {
            const TYPE: FieldType = FieldType::Uuid;
            const FIXED_BYTES: Option<usize> = Some(16);

            fn read(decoder: &mut Decoder<'a>, _: MessageVersion) -> Result<Self, DecodeError> {
                decoder.take_array().map($ty)
            }

            fn write(&self, encoder: &mut Encoder, _: MessageVersion) -> Result<(), EncodeError> {
                encoder.put_slice(&self.0);
                Ok(())
            }
        }
    )*};
}

uuid_fields! { TopicId DirectoryId ClientInstanceId }

/// Implements `Field` for a type that wraps its nullable form.
macro_rules! non_null_fields {
    ($([$($generics:tt)*] $ty:ty;)*) => {$(
        impl<'a, $($generics)*> Field<'a> for $ty {
            const TYPE: FieldType = Option::<$ty>::TYPE;

            fn read(decoder: &mut Decoder<'a>, version: MessageVersion) -> Result<Self, DecodeError> {
                Option::<$ty>::read(decoder, version)?.ok_or(DecodeErrorKind::UnexpectedNull.into())
            }

            fn write(&self, encoder: &mut Encoder, version: MessageVersion) -> Result<(), EncodeError> {
                Some(*self).write(encoder, version)
            }
        }
    )*};
}

non_null_fields! {
    [] &'a str;
    [] &'a [u8];
    [] Records<'a>;
    [T: Field<'a>] Array<'a, T>;
}

impl<'a> Field<'a> for Option<&'a str> {
    const TYPE: FieldType = FieldType::String;
    const HAS_NULL: bool = true;

    fn read(decoder: &mut Decoder<'a>, version: MessageVersion) -> Result<Self, DecodeError> {
        decoder.string(version.flexible)
    }

    fn write(&self, encoder: &mut Encoder, version: MessageVersion) -> Result<(), EncodeError> {
        encoder.put_string(*self, version.flexible)
    }

    fn is_null(&self) -> bool {
        self.is_none()
    }
}

impl<'a> Field<'a> for Option<&'a [u8]> {
    const TYPE: FieldType = FieldType::Bytes;
    const HAS_NULL: bool = true;

    fn read(decoder: &mut Decoder<'a>, version: MessageVersion) -> Result<Self, DecodeError> {
        decoder.byte_string(version.flexible)
    }

    fn write(&self, encoder: &mut Encoder, version: MessageVersion) -> Result<(), EncodeError> {
        encoder.put_byte_string(*self, version.flexible)
    }

    fn is_null(&self) -> bool {
        self.is_none()
    }
}

impl<'a, T: Field<'a>> Field<'a> for Option<Array<'a, T>> {
    const TYPE: FieldType = FieldType::Array(&T::TYPE);
    const HAS_NULL: bool = true;

    fn read(decoder: &mut Decoder<'a>, version: MessageVersion) -> Result<Self, DecodeError> {
        Array::read(decoder, version)
    }

    fn write(&self, encoder: &mut Encoder, version: MessageVersion) -> Result<(), EncodeError> {
        match self {
            Some(array) => array.write(encoder, version),
            None => encoder.put_length(None, version.flexible),
        }
    }

    fn is_null(&self) -> bool {
        self.is_none()
    }
}

/// The record batches in a message.
#[derive(Clone, Copy, Debug)]
pub enum Records<'a> {
    /// Buffers that are spliced into the output without copying.
    Segments(&'a [Bytes]),
    /// Decoded bytes, or bytes to copy into the output.
    Slice(&'a [u8]),
    /// This many bytes supplied by the sender, for example from a file. Encoded as a gap.
    External(usize),
}

impl<'a> Records<'a> {
    /// The size in bytes.
    pub fn len(&self) -> usize {
        match self {
            Self::External(len) => *len,
            Self::Segments(segments) => segments.iter().map(Bytes::len).sum(),
            Self::Slice(bytes) => bytes.len(),
        }
    }

    /// Whether there are no bytes.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Iterates over the in-memory buffers.
    pub fn pieces(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let (segments, slice): (&'a [Bytes], &'a [u8]) = match *self {
            Self::Segments(segments) => (segments, &[]),
            Self::Slice(bytes) => (&[], bytes),
            Self::External(_) => (&[], &[]),
        };
        segments.iter().map(Bytes::as_ref).chain((!slice.is_empty()).then_some(slice))
    }

    /// Returns the bytes if they are contiguous in memory, which is always true after decoding.
    pub fn as_slice(&self) -> Option<&'a [u8]> {
        match *self {
            Self::Slice(bytes) => Some(bytes),
            Self::Segments([]) => Some(&[]),
            Self::Segments([one]) => Some(one),
            Self::Segments(_) | Self::External(_) => None,
        }
    }
}

/// Compares contents regardless of segmentation.
impl PartialEq for Records<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.pieces().flatten().eq(other.pieces().flatten())
    }
}

impl<'a> Field<'a> for Option<Records<'a>> {
    const TYPE: FieldType = FieldType::Bytes;
    const HAS_NULL: bool = true;

    fn read(decoder: &mut Decoder<'a>, version: MessageVersion) -> Result<Self, DecodeError> {
        Ok(decoder.byte_string(version.flexible)?.map(Records::Slice))
    }

    fn write(&self, encoder: &mut Encoder, version: MessageVersion) -> Result<(), EncodeError> {
        encoder.put_length(self.map(|records| records.len()), version.flexible)?;
        match self {
            Some(Records::Segments(segments)) => encoder.splice_all(segments),
            Some(Records::Slice(bytes)) => encoder.put_slice(bytes),
            Some(Records::External(len)) => encoder.leave_gap(*len),
            None => {}
        }
        Ok(())
    }

    fn is_null(&self) -> bool {
        self.is_none()
    }
}

/// Encoded as -1 for null, or 1 followed by the struct.
impl<'a, T: Field<'a> + MessageStruct> Field<'a> for Option<T> {
    const TYPE: FieldType = T::TYPE;
    const HAS_NULL: bool = true;

    fn read(decoder: &mut Decoder<'a>, version: MessageVersion) -> Result<Self, DecodeError> {
        match decoder.int8()? {
            -1 => Ok(None),
            1 => T::read(decoder, version).map(Some),
            marker => Err(DecodeErrorKind::InvalidPresence(marker).into()),
        }
    }

    fn write(&self, encoder: &mut Encoder, version: MessageVersion) -> Result<(), EncodeError> {
        let Some(inner) = self else {
            encoder.put_int8(-1);
            return Ok(());
        };
        encoder.put_int8(1);
        inner.write(encoder, version)
    }

    fn is_null(&self) -> bool {
        self.is_none()
    }
}
