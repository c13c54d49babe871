//! Encoder for Kafka's primitive types, with scatter-gather output.
//!
//! Small fields are copied into one buffer. Large record data is spliced in by reference count. Data that the sender
//! supplies separately, such as a file range, is left as a gap that counts toward all lengths.

use alloc::vec::Vec;

use bytes::Bytes;
use smallvec::SmallVec;

use crate::error_code::ErrorCounts;
use crate::limits;

/// Collects the bytes of one message.
#[derive(Debug, Default)]
pub struct Encoder {
    /// All bytes but the spliced ones.
    inline: Vec<u8>,
    /// Spliced segments and their insertion positions in `inline`, in order.
    splices: SmallVec<(usize, Segment), 2>,
    /// The sum of the lengths in `splices`.
    spliced_bytes: usize,
    /// The error codes written so far.
    pub(crate) errors: ErrorCounts,
}

/// The non-empty segments of a message: typically one, or three if it contains records.
pub type Segments<S = Bytes> = SmallVec<S, 3>;

/// A piece of an encoded message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Segment {
    /// In-memory data.
    Bytes(Bytes),
    /// A placeholder for this many (non-zero) bytes that the sender supplies.
    Gap(usize),
}

/// An encoding error and the field in which it occurred. Always indicates a bug in the caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field}{}{kind}", if .field.is_empty() { "" } else { ": " })]
pub struct EncodeError {
    /// The cause.
    pub kind: EncodeErrorKind,
    /// The innermost field, as `Struct.field`, or empty.
    pub field: &'static str,
}

/// The cause of an [`EncodeError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum EncodeErrorKind {
    #[error("unsupported version {0}")]
    UnsupportedVersion(i16),
    #[error("non-default value for a field that version {0} lacks")]
    NotInVersion(i16),
    #[error("null is not allowed in this version")]
    UnexpectedNull,
    #[error("string length {0} exceeds {max}", max = limits::STRING_BYTES_MAX)]
    StringTooLong(usize),
    #[error("length {0} exceeds {max}", max = i32::MAX)]
    TooLong(usize),
    #[error("the header's API key does not match the request")]
    WrongApi,
}

impl EncodeError {
    /// Sets the field name unless a nested field already did.
    pub(crate) fn in_field(mut self, field: &'static str) -> Self {
        if self.field.is_empty() {
            self.field = field;
        }
        self
    }
}

impl From<EncodeErrorKind> for EncodeError {
    fn from(kind: EncodeErrorKind) -> Self {
        Self { kind, field: "" }
    }
}

impl From<Bytes> for Segment {
    fn from(bytes: Bytes) -> Self {
        Self::Bytes(bytes)
    }
}

/// Data up to this size is copied. A separate segment would cost as much, and would pin its whole backing buffer until
/// a slow client reads it.
const COPIED_BYTES_MAX: usize = 1_024;

impl Encoder {
    /// Creates an empty encoder.
    pub fn new() -> Self {
        Self::with_buffer(Vec::new())
    }

    /// Creates an empty encoder that reuses the allocation of `memory`.
    pub(crate) fn with_buffer(mut memory: Vec<u8>) -> Self {
        memory.clear();
        memory.reserve(limits::ENCODER_CAPACITY);
        Self { inline: memory, splices: SmallVec::new(), spliced_bytes: 0, errors: ErrorCounts::default() }
    }

    /// The encoded length so far, including splices and gaps.
    pub fn len(&self) -> usize {
        self.inline.len() + self.spliced_bytes
    }

    /// Whether the message has no bytes yet.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The message as segments.
    ///
    /// # Panics
    /// When the message has gaps; see [`Self::into_segments_and_gaps`].
    pub fn into_segments(self) -> Segments {
        self.into_segments_with(Bytes::from)
    }

    /// Like [`Self::into_segments`], using `freeze` to convert the inline buffer.
    pub(crate) fn into_segments_with<S: From<Bytes>>(self, freeze: impl FnOnce(Vec<u8>) -> Bytes) -> Segments<S> {
        self.join(freeze, |splice| match splice {
            Segment::Bytes(bytes) => bytes.into(),
            Segment::Gap(len) => panic!("unexpected gap of {len} bytes"),
        })
    }

    /// Returns the message as one buffer. Panics if it has splices or gaps.
    pub(crate) fn into_contiguous(self) -> Vec<u8> {
        assert!(self.splices.is_empty(), "message has splices or gaps");
        self.inline
    }

    /// The message as segments and gaps.
    pub fn into_segments_and_gaps(self) -> Segments<Segment> {
        self.join(Bytes::from, |splice| splice)
    }

    fn join<S: From<Bytes>>(self, freeze: impl FnOnce(Vec<u8>) -> Bytes, splice: impl Fn(Segment) -> S) -> Segments<S> {
        let mut inline = freeze(self.inline);
        let mut segments = Segments::with_capacity(2 * self.splices.len() + 1);
        let mut taken = 0;
        for (position, piece) in self.splices {
            if position > taken {
                segments.push(inline.split_to(position - taken).into());
                taken = position;
            }
            segments.push(splice(piece));
        }
        if !inline.is_empty() {
            segments.push(inline.into());
        }
        segments
    }

    /// Writes `bytes` by copying them.
    pub fn put_slice(&mut self, bytes: &[u8]) {
        self.inline.extend_from_slice(bytes);
    }

    /// Appends `bytes` as a zero-copy segment, or copies them if they are small.
    pub fn splice(&mut self, bytes: &Bytes) {
        if bytes.len() <= COPIED_BYTES_MAX {
            return self.put_slice(bytes);
        }
        self.spliced_bytes += bytes.len();
        self.splices.push((self.inline.len(), Segment::Bytes(bytes.clone())));
    }

    /// Calls [`Self::splice`] on each element.
    pub fn splice_all(&mut self, pieces: &[Bytes]) {
        self.splices.reserve(pieces.iter().filter(|bytes| bytes.len() > COPIED_BYTES_MAX).count());
        pieces.iter().for_each(|bytes| self.splice(bytes));
    }

    /// Leaves a gap of `len` bytes for the sender to fill.
    pub fn leave_gap(&mut self, len: usize) {
        if len > 0 {
            self.spliced_bytes += len;
            self.splices.push((self.inline.len(), Segment::Gap(len)));
        }
    }

    /// Writes an INT8.
    pub fn put_int8(&mut self, value: i8) {
        self.put_slice(&value.to_be_bytes());
    }

    /// Writes a big-endian INT16.
    pub fn put_int16(&mut self, value: i16) {
        self.put_slice(&value.to_be_bytes());
    }

    /// Writes a big-endian UINT16.
    pub fn put_uint16(&mut self, value: u16) {
        self.put_slice(&value.to_be_bytes());
    }

    /// Writes a big-endian INT32.
    pub fn put_int32(&mut self, value: i32) {
        self.put_slice(&value.to_be_bytes());
    }

    /// Writes a big-endian INT64.
    pub fn put_int64(&mut self, value: i64) {
        self.put_slice(&value.to_be_bytes());
    }

    /// Writes a big-endian FLOAT64.
    pub fn put_float64(&mut self, value: f64) {
        self.put_slice(&value.to_be_bytes());
    }

    /// Writes an UNSIGNED_VARINT (LEB128).
    pub fn put_uvarint(&mut self, value: u32) {
        self.put_uvarlong(u64::from(value));
    }

    /// Writes a zigzag-encoded VARINT.
    pub fn put_varint(&mut self, value: i32) {
        self.put_uvarint((value << 1 ^ value >> 31) as u32);
    }

    /// Writes a zigzag-encoded VARLONG.
    pub fn put_varlong(&mut self, value: i64) {
        self.put_uvarlong((value << 1 ^ value >> 63) as u64);
    }

    fn put_uvarlong(&mut self, mut value: u64) {
        while value > 0x7f {
            self.inline.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.inline.push(value as u8);
    }

    /// Writes a NULLABLE_STRING, or a COMPACT_NULLABLE_STRING if `flexible`.
    pub fn put_string(&mut self, value: Option<&str>, flexible: bool) -> Result<(), EncodeError> {
        let length = value.map(str::len);
        if let Some(length) = length.filter(|length| *length > limits::STRING_BYTES_MAX) {
            return Err(EncodeErrorKind::StringTooLong(length).into());
        }
        match (flexible, length) {
            (true, _) => self.put_length(length, true)?,
            (false, Some(length)) => self.put_int16(length as i16),
            (false, None) => self.put_int16(-1),
        }
        self.put_slice(value.unwrap_or_default().as_bytes());
        Ok(())
    }

    /// Writes NULLABLE_BYTES, or COMPACT_NULLABLE_BYTES if `flexible`.
    pub fn put_byte_string(&mut self, value: Option<&[u8]>, flexible: bool) -> Result<(), EncodeError> {
        self.put_length(value.map(<[u8]>::len), flexible)?;
        self.put_slice(value.unwrap_or_default());
        Ok(())
    }

    /// Writes the length prefix of nullable bytes or a nullable array.
    pub fn put_length(&mut self, length: Option<usize>, flexible: bool) -> Result<(), EncodeError> {
        let length = match length {
            Some(length) => i32::try_from(length).map_err(|_| EncodeErrorKind::TooLong(length))?,
            None => -1,
        };
        if flexible {
            self.put_uvarlong((i64::from(length) + 1) as u64);
        } else {
            self.put_int32(length);
        }
        Ok(())
    }

    /// Writes a tagged field (KIP-482) whose data is produced by `body`.
    pub fn put_tagged(
        &mut self,
        tag: u32,
        body: impl FnOnce(&mut Self) -> Result<(), EncodeError>,
    ) -> Result<(), EncodeError> {
        self.put_uvarint(tag);
        let start = self.inline.len();
        let start_splices = self.splices.len();
        let start_length = self.len();
        body(self)?;

        let size = self.len() - start_length;
        let size = u32::try_from(size).map_err(|_| EncodeErrorKind::TooLong(size))?;
        // The length precedes the body but is known only now: append it, then rotate it into place.
        let end = self.inline.len();
        self.put_uvarint(size);
        let prefix = self.inline.len() - end;
        self.inline[start..].rotate_right(prefix);
        for (position, _) in &mut self.splices[start_splices..] {
            *position += prefix;
        }
        Ok(())
    }

    /// Overwrites four bytes that were written at `position` before anything was spliced.
    pub(crate) fn patch_int32(&mut self, position: usize, value: i32) {
        assert!(self.splices.first().is_none_or(|(first, _)| *first >= position + 4), "patch must precede all splices");
        self.inline[position..position + 4].copy_from_slice(&value.to_be_bytes());
    }
}
