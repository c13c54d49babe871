//! The binary encoding of the values in metadata records, which [`encoded!`] derives from the declaration of a type.
//!
//! ```text
//! integer        little-endian
//! bool           u8 0 or 1
//! string, bytes  u16 length in bytes, contents
//! option         bool, and the value if that is true
//! list, map      u32 count, items
//! struct, tuple  the fields in the order of their declaration
//! enum           the tag of the variant, its fields
//! ```

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_wire::acl::AclBinding;
use corelog_wire::ids::{DirectoryId, TopicId};
use corelog_wire::sasl::SecretBytes;
use corelog_wire::sasl::scram::{ScramCredential, ScramHash};
use smallvec::SmallVec;

use crate::limits;

/// A batch exceeds the limits for one log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum EncodeError {
    #[error("a string exceeds the maximum value size of {} bytes", limits::STRING_BYTES_MAX)]
    StringTooLong,
    #[error("the change exceeds {} metadata records", limits::RECORDS_PER_ENTRY_MAX)]
    TooManyRecords,
    #[error("the change exceeds {} bytes of metadata", limits::ENTRY_BYTES_MAX)]
    TooLarge,
}

/// An error decoding a batch of metadata records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum DecodeError {
    #[error("unsupported metadata record format {0}")]
    UnknownFormat(u8),
    #[error("unknown kind and version {0:?} of a metadata record")]
    UnknownRecord((u8, u8)),
    #[error("truncated metadata record")]
    Truncated,
    #[error("trailing bytes after metadata record")]
    TrailingBytes,
    #[error("invalid UTF-8 in metadata record")]
    InvalidString,
    #[error("invalid flag {0} in metadata record")]
    InvalidFlag(u8),
    #[error("invalid code in an ACL record")]
    InvalidAcl,
    #[error("invalid quorum membership")]
    InvalidMembership,
    #[error("metadata entry is too large")]
    TooLarge,
}

/// A value in a record. Its encoding has at least one byte.
pub(crate) trait Field: Sized {
    /// Appends the value to `out`.
    fn write(&self, out: &mut Vec<u8>) -> Result<(), EncodeError>;

    /// Removes a value from the start of `input`.
    fn read(input: &mut &[u8]) -> Result<Self, DecodeError>;
}

/// Declares a struct or an enum, and implements [`Field`] for it. The order of the fields is part of the format.
///
/// An enum states the type of its tags and the error for an unknown one. The fields of its tuple variants have names.
macro_rules! encoded {
    (
        $(#[$meta:meta])*
        $vis:vis struct $name:ident { $($(#[$field_meta:meta])* $field_vis:vis $field:ident: $ty:ty,)* }
    ) => {
        $(#[$meta])*
        $vis struct $name { $($(#[$field_meta])* $field_vis $field: $ty,)* }

        $crate::codec::encoded_fields!($name: $($field),*);
    };
    (
        $(#[$meta:meta])*
        $vis:vis enum $name:ident: $tag_ty:ty, else $unknown:ident {$(
            $(#[$variant_meta:meta])*
            $variant:ident
            $(($($item:ident: $item_ty:ty),*))?
            $({ $($(#[$field_meta:meta])* $field:ident: $ty:ty,)* })?
            = $tag:tt,
        )*}
    ) => {
        $(#[$meta])*
        $vis enum $name {$(
            $(#[$variant_meta])*
            $variant $(($($item_ty),*))? $({ $($(#[$field_meta])* $field: $ty,)* })?,
        )*}

        impl $crate::codec::Field for $name {
            fn write(&self, out: &mut alloc::vec::Vec<u8>) -> Result<(), $crate::codec::EncodeError> {
                match self {$(
                    Self::$variant $(($($item),*))? $({ $($field),* })? => {
                        <$tag_ty>::write(&$tag, out)?;
                        $($($item.write(out)?;)*)?
                        $($($field.write(out)?;)*)?
                    }
                )*}
                Ok(())
            }

            #[deny(unreachable_patterns, reason = "tags must be unique")]
            fn read(input: &mut &[u8]) -> Result<Self, $crate::codec::DecodeError> {
                match <$tag_ty>::read(input)? {
                    $($tag => Ok(Self::$variant
                        $(($(<$item_ty>::read(input)?),*))?
                        $({ $($field: <$ty>::read(input)?),* })?
                    ),)*
                    tag => Err($crate::codec::DecodeError::$unknown(tag)),
                }
            }
        }
    };
}

/// Implements [`Field`] for a struct that is declared elsewhere, given all its fields.
macro_rules! encoded_fields {
    ($name:ident: $($field:tt),*) => {
        impl $crate::codec::Field for $name {
            fn write(&self, out: &mut alloc::vec::Vec<u8>) -> Result<(), $crate::codec::EncodeError> {
                $(self.$field.write(out)?;)*
                Ok(())
            }

            #[allow(clippy::init_numbered_fields, reason = "one form serves both kinds of struct")]
            fn read(input: &mut &[u8]) -> Result<Self, $crate::codec::DecodeError> {
                Ok(Self { $($field: $crate::codec::Field::read(input)?),* })
            }
        }
    };
}

pub(crate) use {encoded, encoded_fields};

macro_rules! integers {
    ($($ty:ty),*) => {$(
        impl Field for $ty {
            fn write(&self, out: &mut Vec<u8>) -> Result<(), EncodeError> {
                self.to_le_bytes().write(out)
            }

            fn read(input: &mut &[u8]) -> Result<Self, DecodeError> {
                Field::read(input).map(Self::from_le_bytes)
            }
        }
    )*};
}

integers!(u8, u16, u32, u64, i16, i32, i64);
encoded_fields!(TopicId: 0);
encoded_fields!(DirectoryId: 0);
encoded_fields!(ScramCredential: hash, iterations, salt, stored_key, server_key);

impl<const N: usize> Field for [u8; N] {
    fn write(&self, out: &mut Vec<u8>) -> Result<(), EncodeError> {
        out.extend_from_slice(self);
        Ok(())
    }

    fn read(input: &mut &[u8]) -> Result<Self, DecodeError> {
        let (array, rest) = input.split_first_chunk().ok_or(DecodeError::Truncated)?;
        *input = rest;
        Ok(*array)
    }
}

impl Field for bool {
    fn write(&self, out: &mut Vec<u8>) -> Result<(), EncodeError> {
        u8::from(*self).write(out)
    }

    fn read(input: &mut &[u8]) -> Result<Self, DecodeError> {
        match u8::read(input)? {
            flag @ 0..=1 => Ok(flag == 1),
            flag => Err(DecodeError::InvalidFlag(flag)),
        }
    }
}

impl Field for String {
    fn write(&self, out: &mut Vec<u8>) -> Result<(), EncodeError> {
        write_bytes(self.as_bytes(), limits::STRING_BYTES_MAX, out)
    }

    fn read(input: &mut &[u8]) -> Result<Self, DecodeError> {
        let bytes = read_bytes(input)?;
        if bytes.len() > limits::STRING_BYTES_MAX {
            return Err(DecodeError::TooLarge);
        }
        core::str::from_utf8(bytes).map(Self::from).map_err(|_| DecodeError::InvalidString)
    }
}

impl Field for SecretBytes {
    fn write(&self, out: &mut Vec<u8>) -> Result<(), EncodeError> {
        write_bytes(self.expose(), u16::MAX.into(), out)
    }

    fn read(input: &mut &[u8]) -> Result<Self, DecodeError> {
        read_bytes(input).map(Self::new)
    }
}

impl<T: Field> Field for Option<T> {
    fn write(&self, out: &mut Vec<u8>) -> Result<(), EncodeError> {
        self.is_some().write(out)?;
        self.as_ref().map_or(Ok(()), |value| value.write(out))
    }

    fn read(input: &mut &[u8]) -> Result<Self, DecodeError> {
        if bool::read(input)? { T::read(input).map(Some) } else { Ok(None) }
    }
}

impl<T: Field> Field for Arc<T> {
    fn write(&self, out: &mut Vec<u8>) -> Result<(), EncodeError> {
        T::write(self, out)
    }

    fn read(input: &mut &[u8]) -> Result<Self, DecodeError> {
        T::read(input).map(Self::new)
    }
}

impl<A: Field, B: Field> Field for (A, B) {
    fn write(&self, out: &mut Vec<u8>) -> Result<(), EncodeError> {
        self.0.write(out)?;
        self.1.write(out)
    }

    fn read(input: &mut &[u8]) -> Result<Self, DecodeError> {
        Ok((A::read(input)?, B::read(input)?))
    }
}

impl<T: Field> Field for Vec<T> {
    fn write(&self, out: &mut Vec<u8>) -> Result<(), EncodeError> {
        write_list(self, out)
    }

    fn read(input: &mut &[u8]) -> Result<Self, DecodeError> {
        read_list(input)
    }
}

impl<T: Field, const N: usize> Field for SmallVec<T, N> {
    fn write(&self, out: &mut Vec<u8>) -> Result<(), EncodeError> {
        write_list(self, out)
    }

    fn read(input: &mut &[u8]) -> Result<Self, DecodeError> {
        read_list(input)
    }
}

impl<K: Field + Ord + Clone, V: Field + Clone> Field for BTreeMap<K, V> {
    fn write(&self, out: &mut Vec<u8>) -> Result<(), EncodeError> {
        Vec::from_iter(self.clone()).write(out)
    }

    fn read(input: &mut &[u8]) -> Result<Self, DecodeError> {
        read_list(input)
    }
}

impl Field for ScramHash {
    fn write(&self, out: &mut Vec<u8>) -> Result<(), EncodeError> {
        (*self as u8).write(out)
    }

    fn read(input: &mut &[u8]) -> Result<Self, DecodeError> {
        let code = u8::read(input)?;
        Self::from_code(code.cast_signed()).ok_or(DecodeError::InvalidFlag(code))
    }
}

impl Field for AclBinding {
    fn write(&self, out: &mut Vec<u8>) -> Result<(), EncodeError> {
        self.codes().map(i8::cast_unsigned).write(out)?;
        self.name.write(out)?;
        self.principal.write(out)?;
        self.host.write(out)
    }

    fn read(input: &mut &[u8]) -> Result<Self, DecodeError> {
        let codes = <[u8; 4]>::read(input)?.map(u8::cast_signed);
        Self::from_codes(codes, [&String::read(input)?, &String::read(input)?, &String::read(input)?])
            .ok_or(DecodeError::InvalidAcl)
    }
}

/// Reads a value that fills `input`.
pub(crate) fn read_all<T: Field>(mut input: &[u8]) -> Result<T, DecodeError> {
    let value = T::read(&mut input)?;
    if input.is_empty() { Ok(value) } else { Err(DecodeError::TrailingBytes) }
}

fn write_bytes(bytes: &[u8], length_max: usize, out: &mut Vec<u8>) -> Result<(), EncodeError> {
    if bytes.len() > length_max {
        return Err(EncodeError::StringTooLong);
    }
    u16::try_from(bytes.len()).expect("the bound is below 2^16").write(out)?;
    out.extend_from_slice(bytes);
    Ok(())
}

fn read_bytes<'a>(input: &mut &'a [u8]) -> Result<&'a [u8], DecodeError> {
    let length = usize::from(u16::read(input)?);
    input.split_off(..length).ok_or(DecodeError::Truncated)
}

fn write_list<T: Field>(items: &[T], out: &mut Vec<u8>) -> Result<(), EncodeError> {
    u32::try_from(items.len()).map_err(|_| EncodeError::TooLarge)?.write(out)?;
    items.iter().try_for_each(|item| item.write(out))
}

/// Allocates only for the items that were read, whatever count the input states.
fn read_list<T: Field, L: FromIterator<T>>(input: &mut &[u8]) -> Result<L, DecodeError> {
    (0..u32::read(input)?).map(|_| T::read(input)).collect()
}
