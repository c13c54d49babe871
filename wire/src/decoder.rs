//! Zero-copy decoder for Kafka's primitive types.
//!
//! Every length and count is checked against the remaining input before use. Nothing is allocated.

use alloc::vec::Vec;
use core::cell::RefCell;

use crate::limits;

/// A cursor over the bytes of one message.
#[derive(Clone, Debug)]
pub struct Decoder<'a> {
    bytes: &'a [u8],
    /// If set, strings with invalid UTF-8 are listed here and read as empty, instead of being an error.
    invalid_strings: Option<&'a RefCell<Vec<InvalidString>>>,
    /// The array elements and tagged fields that may still be read.
    elements_left: usize,
}

/// The location of a string that is not UTF-8.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InvalidString {
    /// Bytes that follow it in the input.
    pub(crate) after: usize,
    pub(crate) length: usize,
    pub(crate) is_compact: bool,
}

/// A decoding error and the field in which it occurred.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field}{}{kind}", if .field.is_empty() { "" } else { ": " })]
pub struct DecodeError {
    /// The cause.
    pub kind: DecodeErrorKind,
    /// The innermost field, as `Struct.field`, or empty.
    pub field: &'static str,
}

/// The cause of a [`DecodeError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum DecodeErrorKind {
    #[error("truncated: {needed} bytes needed, {left} available")]
    Truncated { needed: usize, left: usize },
    #[error("invalid length {0}")]
    NegativeLength(i32),
    #[error("null is not allowed in this version")]
    UnexpectedNull,
    #[error("string length {0} exceeds {max}", max = limits::STRING_BYTES_MAX)]
    StringTooLong(usize),
    #[error("more than {max} array elements and tagged fields", max = limits::REQUEST_ELEMENTS_MAX)]
    TooManyElements,
    #[error("invalid UTF-8")]
    InvalidUtf8,
    #[error("varint overflow")]
    InvalidVarint,
    #[error("invalid nullable struct marker {0}")]
    InvalidPresence(i8),
    #[error("{0} trailing bytes")]
    TrailingBytes(usize),
    #[error("unsupported version {0}")]
    UnsupportedVersion(i16),
}

impl DecodeError {
    /// Sets the field name unless a nested field already did.
    pub(crate) fn in_field(mut self, field: &'static str) -> Self {
        if self.field.is_empty() {
            self.field = field;
        }
        self
    }
}

impl From<DecodeErrorKind> for DecodeError {
    fn from(kind: DecodeErrorKind) -> Self {
        Self { kind, field: "" }
    }
}

impl<'a> Decoder<'a> {
    /// Reads from the start of `bytes`.
    pub const fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, invalid_strings: None, elements_left: usize::MAX }
    }

    /// Reads a client's request, which may have at most [`limits::REQUEST_ELEMENTS_MAX`] elements. An element can be as
    /// short as a byte, so the frame size alone would allow for seconds of decoding.
    pub const fn for_request(frame: &'a [u8]) -> Self {
        Self { bytes: frame, invalid_strings: None, elements_left: limits::REQUEST_ELEMENTS_MAX }
    }

    #[inline]
    fn count_elements(&mut self, count: usize) -> Result<(), DecodeError> {
        self.elements_left = self.elements_left.checked_sub(count).ok_or(DecodeErrorKind::TooManyElements)?;
        Ok(())
    }

    /// Makes the decoder list up to [`limits::REPLACED_STRINGS_MAX`] invalid strings outside of tagged fields.
    pub(crate) fn listing_invalid_strings(self, list: &'a RefCell<Vec<InvalidString>>) -> Self {
        Self { invalid_strings: Some(list), ..self }
    }

    /// The number of unread bytes.
    pub const fn remaining(&self) -> usize {
        self.bytes.len()
    }

    /// The unread bytes.
    pub const fn rest(&self) -> &'a [u8] {
        self.bytes
    }

    /// Fails if any bytes are unread.
    pub fn finish(&self) -> Result<(), DecodeError> {
        match self.remaining() {
            0 => Ok(()),
            left => Err(DecodeErrorKind::TrailingBytes(left).into()),
        }
    }

    /// Reads `length` bytes.
    pub fn take(&mut self, length: usize) -> Result<&'a [u8], DecodeError> {
        match self.bytes.split_at_checked(length) {
            Some((taken, rest)) => {
                self.bytes = rest;
                Ok(taken)
            }
            None => Err(DecodeErrorKind::Truncated { needed: length, left: self.remaining() }.into()),
        }
    }

    /// Reads `N` bytes into an array.
    pub fn take_array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        match self.bytes.split_first_chunk::<N>() {
            Some((taken, rest)) => {
                self.bytes = rest;
                Ok(*taken)
            }
            None => Err(DecodeErrorKind::Truncated { needed: N, left: self.remaining() }.into()),
        }
    }

    /// Reads an INT8.
    pub fn int8(&mut self) -> Result<i8, DecodeError> {
        self.take_array().map(i8::from_be_bytes)
    }

    /// Reads a big-endian INT16.
    pub fn int16(&mut self) -> Result<i16, DecodeError> {
        self.take_array().map(i16::from_be_bytes)
    }

    /// Reads a big-endian UINT16.
    pub fn uint16(&mut self) -> Result<u16, DecodeError> {
        self.take_array().map(u16::from_be_bytes)
    }

    /// Reads a big-endian INT32.
    pub fn int32(&mut self) -> Result<i32, DecodeError> {
        self.take_array().map(i32::from_be_bytes)
    }

    /// Reads a big-endian INT64.
    pub fn int64(&mut self) -> Result<i64, DecodeError> {
        self.take_array().map(i64::from_be_bytes)
    }

    /// Reads a big-endian FLOAT64.
    pub fn float64(&mut self) -> Result<f64, DecodeError> {
        self.take_array().map(f64::from_be_bytes)
    }

    /// Reads an UNSIGNED_VARINT (LEB128).
    #[inline]
    pub fn uvarint(&mut self) -> Result<u32, DecodeError> {
        // Fast path: string lengths and tagged field counts usually fit in one byte.
        if let [byte @ ..0x80, rest @ ..] = self.bytes {
            self.bytes = rest;
            return Ok(u32::from(*byte));
        }
        self.long_uvarint()
    }

    fn long_uvarint(&mut self) -> Result<u32, DecodeError> {
        let mut value = 0_u32;
        for index in 0..limits::VARINT32_BYTES_MAX {
            let [byte] = self.take_array()?;
            let bits = u32::from(byte & 0x7f);
            let shift = 7 * index as u32;
            if index + 1 == limits::VARINT32_BYTES_MAX && byte > 0x0f {
                break;
            }
            value |= bits << shift;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(DecodeErrorKind::InvalidVarint.into())
    }

    /// Reads a zigzag-encoded VARINT.
    pub fn varint(&mut self) -> Result<i32, DecodeError> {
        let raw = self.uvarint()?;
        Ok((raw >> 1) as i32 ^ -((raw & 1) as i32))
    }

    /// Reads a zigzag-encoded VARLONG.
    pub fn varlong(&mut self) -> Result<i64, DecodeError> {
        let mut raw = 0_u64;
        for index in 0..limits::VARINT64_BYTES_MAX {
            let [byte] = self.take_array()?;
            let bits = u64::from(byte & 0x7f);
            let shift = 7 * index as u32;
            if index + 1 == limits::VARINT64_BYTES_MAX && byte > 0x01 {
                break;
            }
            raw |= bits << shift;
            if byte & 0x80 == 0 {
                return Ok((raw >> 1) as i64 ^ -((raw & 1) as i64));
            }
        }
        Err(DecodeErrorKind::InvalidVarint.into())
    }

    /// Reads a NULLABLE_STRING, or a COMPACT_NULLABLE_STRING if `flexible`.
    pub fn string(&mut self, flexible: bool) -> Result<Option<&'a str>, DecodeError> {
        let length = if flexible { self.compact_length()? } else { i32::from(self.int16()?) as i64 };
        let Some(length) = not_null(length)? else { return Ok(None) };
        if length > limits::STRING_BYTES_MAX {
            return Err(DecodeErrorKind::StringTooLong(length).into());
        }
        let bytes = self.take(length)?;
        core::str::from_utf8(bytes).map(Some).or_else(|_| self.invalid_string(length, flexible))
    }

    #[cold]
    fn invalid_string(&self, length: usize, is_compact: bool) -> Result<Option<&'a str>, DecodeError> {
        let list = self.invalid_strings.filter(|list| list.borrow().len() < limits::REPLACED_STRINGS_MAX);
        list.ok_or(DecodeErrorKind::InvalidUtf8)?.borrow_mut().push(InvalidString {
            after: self.remaining(),
            length,
            is_compact,
        });
        Ok(Some(""))
    }

    /// Reads NULLABLE_BYTES, or COMPACT_NULLABLE_BYTES if `flexible`.
    pub fn byte_string(&mut self, flexible: bool) -> Result<Option<&'a [u8]>, DecodeError> {
        match self.length(flexible)? {
            Some(length) => self.take(length).map(Some),
            None => Ok(None),
        }
    }

    /// Reads a nullable array's length and checks that `element_bytes_min` bytes remain per element.
    pub fn array_count(&mut self, flexible: bool, element_bytes_min: usize) -> Result<Option<usize>, DecodeError> {
        let Some(count) = self.length(flexible)? else { return Ok(None) };
        let needed = count.saturating_mul(element_bytes_min.max(1));
        if needed > self.remaining() {
            return Err(DecodeErrorKind::Truncated { needed, left: self.remaining() }.into());
        }
        self.count_elements(count)?;
        Ok(Some(count))
    }

    /// Reads a tagged field section (KIP-482), calling `each` with every tag and its data.
    #[inline]
    pub fn tagged_fields(
        &mut self,
        each: impl FnMut(u32, &mut Decoder<'a>) -> Result<(), DecodeError>,
    ) -> Result<(), DecodeError> {
        match self.uvarint()? as usize {
            0 => Ok(()),
            count => self.nonempty_tagged_fields(count, each),
        }
    }

    #[inline(never)]
    fn nonempty_tagged_fields(
        &mut self,
        count: usize,
        mut each: impl FnMut(u32, &mut Decoder<'a>) -> Result<(), DecodeError>,
    ) -> Result<(), DecodeError> {
        // Each tagged field takes at least two bytes, which bounds the loop.
        if count.saturating_mul(2) > self.remaining() {
            let needed = count.saturating_mul(2);
            return Err(DecodeErrorKind::Truncated { needed, left: self.remaining() }.into());
        }
        self.count_elements(count)?;
        for _ in 0..count {
            let tag = self.uvarint()?;
            let size = self.uvarint()? as usize;
            let mut field = Self { elements_left: self.elements_left, ..Self::new(self.take(size)?) };
            each(tag, &mut field)?;
            self.elements_left = field.elements_left;
        }
        Ok(())
    }

    /// Skips a tagged field section.
    #[inline]
    pub fn skip_tagged_fields(&mut self) -> Result<(), DecodeError> {
        self.tagged_fields(|_, _| Ok(()))
    }

    fn length(&mut self, flexible: bool) -> Result<Option<usize>, DecodeError> {
        let length = if flexible { self.compact_length()? } else { i64::from(self.int32()?) };
        not_null(length)
    }

    fn compact_length(&mut self) -> Result<i64, DecodeError> {
        Ok(i64::from(self.uvarint()?) - 1)
    }
}

fn not_null(length: i64) -> Result<Option<usize>, DecodeError> {
    match length {
        -1 => Ok(None),
        0.. => Ok(Some(length as usize)),
        _ => Err(DecodeErrorKind::NegativeLength(length as i32).into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arrays_and_tagged_fields_of_a_request_share_one_limit() {
        // The count of an array, then two sections with one empty tagged field each.
        let mut bytes = (limits::REQUEST_ELEMENTS_MAX as i32 - 1).to_be_bytes().to_vec();
        bytes.extend([1, 0, 0, 1, 0, 0]);
        bytes.resize(2 * limits::REQUEST_ELEMENTS_MAX, 0);

        let too_many = Err(DecodeErrorKind::TooManyElements.into());
        for (mut decoder, expected) in [(Decoder::new(&bytes), Ok(())), (Decoder::for_request(&bytes), too_many)] {
            decoder.array_count(false, 1).unwrap();
            decoder.skip_tagged_fields().unwrap();
            assert_eq!(decoder.skip_tagged_fields(), expected);
        }
    }
}
