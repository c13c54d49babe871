//! Zero-copy views of record batches in format v2 (KIP-98).
//!
//! Invariants:
//! - A [`RecordBatch`] spans exactly one batch, with a complete header and magic 2. Its CRC and records are not
//!   validated.
//! - Reading never panics, and allocates only for decompression.
//! - Offsets, timestamps and sequences wrap on overflow, as in Kafka's consumers. [`validate`] checks the wrapped
//!   values.
//!
//! The layout, in bytes: base offset 8, batch length 4 (of what follows it), partition leader epoch 4, magic 1, CRC 4
//! (CRC32C of all that follows it), attributes 2, last offset delta 4, base timestamp 8, max timestamp 8, producer id 8,
//! producer epoch 2, base sequence 4, record count 4, records (compressed as one piece if the attributes say so).
//!
//! # Examples
//!
//! Building a compressed batch and reading its records:
//!
//! ```
//! use corelog_wire::compression::Compression;
//! use corelog_wire::record_batch::{BatchBuilder, NewRecord, batches};
//!
//! let mut builder = BatchBuilder::new().base_offset(40).compression(Compression::Lz4, None);
//! for value in ["first", "second"] {
//!     let timestamp = 1_700_000_000_000;
//!     builder.append(&NewRecord { timestamp, key: None, value: Some(value.as_bytes()), headers: &[] });
//! }
//! let bytes = builder.build();
//!
//! // A Fetch response or a segment holds any number of batches.
//! let mut read = Vec::new();
//! for batch in batches(&bytes) {
//!     let batch = batch?;
//!     assert!(batch.has_valid_crc());
//!
//!     // The limit protects against a small batch that decompresses to a huge one.
//!     let payload = batch.decompressed_payload(1 << 20)?;
//!     for record in batch.records(&payload) {
//!         let record = record?;
//!         read.push((record.offset, record.value.unwrap_or_default().to_vec()));
//!     }
//! }
//! assert_eq!(read, [(40, b"first".to_vec()), (41, b"second".to_vec())]);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod attributes;
mod builder;
mod checksum;
mod compacted;
pub mod conditional;
mod control;
mod header;
pub mod import;
mod patch;
mod record;
mod reencode;
mod timestamp_lookup;
mod validate;
mod varint;
mod walk;

use alloc::borrow::Cow;
use core::fmt;

pub use attributes::{Attributes, TimestampType};
pub use builder::{BatchBuilder, NewRecord};
pub use checksum::crc_of;
pub use compacted::{CompactedBatchBuilder, without_records};
pub use control::{ControlRecord, ControlType, end_transaction_marker};
pub use header::BatchHeader;
pub use patch::{
    HeaderPatch, patch_in_place, patched_header, patched_prefix, set_base_offset, set_leader_epoch, set_max_timestamp,
};
pub use record::{Headers, Record, Records};
pub use reencode::Reencoding;
pub use timestamp_lookup::{find_max_timestamp, find_offset_by_timestamp};
pub use validate::{BatchRejection, Depth, InvalidRecords, ProduceRules, RecordError, Validated, validate};
pub use walk::{RecordFault, RecordsError};

use crate::compression::{Compression, CompressionError};
use crate::limits::{LIGHT_BATCH_BYTES_MAX, LIGHT_BATCH_ENTROPY_CODED_BYTES_MAX, LIGHT_BATCH_RECORDS_MAX};

/// The size of a batch's header: everything before its first record.
pub const HEADER_LEN: usize = 61;
/// The size of the base offset, batch length and partition leader epoch, which the CRC does not cover.
pub const PREFIX_LEN: usize = 16;
/// The size of base offset and batch length, which the batch length does not count.
pub const LENGTH_OVERHEAD: usize = 12;
/// The magic byte of this format, the only one that is served.
pub const MAGIC: i8 = 2;
/// The timestamp of a record that has none.
pub const NO_TIMESTAMP: i64 = -1;
/// The producer id of a batch that is not idempotent.
pub const NO_PRODUCER_ID: i64 = -1;
/// The producer epoch of a batch that is not idempotent.
pub const NO_PRODUCER_EPOCH: i16 = -1;
/// The base sequence of a batch that is not idempotent, and of control batches.
pub const NO_SEQUENCE: i32 = -1;
/// The leader epoch of a batch that no leader has stored yet.
pub const NO_LEADER_EPOCH: i32 = -1;

const LENGTH_AT: usize = 8;
const LEADER_EPOCH_AT: usize = 12;
const MAGIC_AT: usize = 16;
const CRC_AT: usize = 17;
const ATTRIBUTES_AT: usize = 21;
const LAST_OFFSET_DELTA_AT: usize = 23;
const BASE_TIMESTAMP_AT: usize = 27;
const MAX_TIMESTAMP_AT: usize = 35;
const PRODUCER_ID_AT: usize = 43;
const PRODUCER_EPOCH_AT: usize = 51;
const BASE_SEQUENCE_AT: usize = 53;
const RECORD_COUNT_AT: usize = 57;

/// The smallest legal value of the batch length field: a header without records.
const LENGTH_MIN: i32 = (HEADER_LEN - LENGTH_OVERHEAD) as i32;

/// A borrowed record batch. Only its length and magic are validated.
#[derive(Clone, Copy)]
pub struct RecordBatch<'a> {
    header: &'a [u8; HEADER_LEN],
    bytes: &'a [u8],
}

/// A record batch framing error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum MalformedBatch {
    /// Holds a lower bound on the batch's total size.
    #[error("truncated record batch: at least {0} bytes needed")]
    Incomplete(usize),
    #[error("Record batch is corrupt (length {0} is smaller than the minimum {LENGTH_MIN})")]
    Length(i32),
    #[error("Invalid magic value {0} (expected {MAGIC})")]
    Magic(i8),
}

impl<'a> RecordBatch<'a> {
    /// Splits `bytes` into the first batch and the remainder.
    pub fn split_from(bytes: &'a [u8]) -> Result<(Self, &'a [u8]), MalformedBatch> {
        let Some(prefix) = bytes.first_chunk::<{ MAGIC_AT + 1 }>() else {
            return Err(MalformedBatch::Incomplete(declared_size(bytes).unwrap_or(MAGIC_AT + 1)));
        };
        let magic = i8::from_be_bytes(field(prefix, MAGIC_AT));
        if magic != MAGIC {
            return Err(MalformedBatch::Magic(magic));
        }
        let length = i32::from_be_bytes(field(prefix, LENGTH_AT));
        if length < LENGTH_MIN {
            return Err(MalformedBatch::Length(length));
        }
        let size = LENGTH_OVERHEAD + length as usize;
        let Some((batch, rest)) = bytes.split_at_checked(size) else {
            return Err(MalformedBatch::Incomplete(size));
        };
        let header = batch.first_chunk().expect("a batch is at least as long as its header");
        Ok((Self { header, bytes: batch }, rest))
    }

    /// All bytes of the batch.
    pub fn as_bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// The header.
    pub fn header(&self) -> &'a [u8; HEADER_LEN] {
        self.header
    }

    /// The records section, possibly compressed.
    pub fn payload(&self) -> &'a [u8] {
        &self.bytes[HEADER_LEN..]
    }

    /// The size in bytes, including the header.
    pub fn size(&self) -> usize {
        self.bytes.len()
    }

    /// The offset of the first record at the time the batch was written. Compaction may have removed that record.
    pub fn base_offset(&self) -> i64 {
        i64::from_be_bytes(field(self.header, 0))
    }

    /// The number of bytes after the length field.
    pub fn batch_length(&self) -> i32 {
        i32::from_be_bytes(field(self.header, LENGTH_AT))
    }

    /// The leader epoch under which the batch was appended. -1 in a producer's batch.
    pub fn partition_leader_epoch(&self) -> i32 {
        i32::from_be_bytes(field(self.header, LEADER_EPOCH_AT))
    }

    /// The format version, always [`MAGIC`].
    pub fn magic(&self) -> i8 {
        i8::from_be_bytes(field(self.header, MAGIC_AT))
    }

    /// The stored CRC32C of everything from the attributes on.
    pub fn crc(&self) -> u32 {
        u32::from_be_bytes(field(self.header, CRC_AT))
    }

    /// Computes the CRC32C of the contents.
    pub fn computed_crc(&self) -> u32 {
        crc_of(&self.bytes[ATTRIBUTES_AT..])
    }

    /// Verifies the CRC. Reads the whole batch.
    pub fn has_valid_crc(&self) -> bool {
        self.crc() == self.computed_crc()
    }

    /// Compression, timestamp type and flags.
    pub fn attributes(&self) -> Attributes {
        Attributes(i16::from_be_bytes(field(self.header, ATTRIBUTES_AT)))
    }

    /// The last offset of the batch relative to its base offset. Compaction does not change it.
    pub fn last_offset_delta(&self) -> i32 {
        i32::from_be_bytes(field(self.header, LAST_OFFSET_DELTA_AT))
    }

    /// The offset of the last record at the time the batch was written.
    pub fn last_offset(&self) -> i64 {
        self.base_offset().wrapping_add(i64::from(self.last_offset_delta()))
    }

    /// The last offset plus one.
    pub fn next_offset(&self) -> i64 {
        self.last_offset().wrapping_add(1)
    }

    /// The base for timestamp deltas in Unix milliseconds: the first record's timestamp, or the delete horizon if that
    /// flag is set (KIP-534).
    pub fn base_timestamp(&self) -> i64 {
        i64::from_be_bytes(field(self.header, BASE_TIMESTAMP_AT))
    }

    /// The greatest timestamp of the records, or the broker's append time, in Unix milliseconds. -1 if there is none.
    pub fn max_timestamp(&self) -> i64 {
        i64::from_be_bytes(field(self.header, MAX_TIMESTAMP_AT))
    }

    /// The producer's id, [`NO_PRODUCER_ID`] if the producer is not idempotent.
    pub fn producer_id(&self) -> i64 {
        i64::from_be_bytes(field(self.header, PRODUCER_ID_AT))
    }

    /// The producer's epoch, [`NO_PRODUCER_EPOCH`] if the producer is not idempotent.
    pub fn producer_epoch(&self) -> i16 {
        i16::from_be_bytes(field(self.header, PRODUCER_EPOCH_AT))
    }

    /// The sequence number of the first record, [`NO_SEQUENCE`] if the producer is not idempotent.
    pub fn base_sequence(&self) -> i32 {
        i32::from_be_bytes(field(self.header, BASE_SEQUENCE_AT))
    }

    /// The last record's sequence number, or [`NO_SEQUENCE`]. Wraps to 0 after `i32::MAX`.
    pub fn last_sequence(&self) -> i32 {
        match self.base_sequence() {
            NO_SEQUENCE => NO_SEQUENCE,
            base => advance_sequence(base, self.last_offset_delta()),
        }
    }

    /// The declared record count. May be 0 after compaction, or negative in a malformed batch.
    pub fn record_count(&self) -> i32 {
        i32::from_be_bytes(field(self.header, RECORD_COUNT_AT))
    }

    /// Iterates over the records in `payload`, the result of [`RecordBatch::decompressed_payload`].
    pub fn records<'p>(&self, payload: &'p [u8]) -> Records<'p> {
        Records::new(self, payload)
    }

    /// Returns the uncompressed records section, borrowed if possible. Fails if decompression exceeds
    /// `decompressed_bytes_max`.
    pub fn decompressed_payload(&self, decompressed_bytes_max: usize) -> Result<Cow<'a, [u8]>, RecordsError> {
        let compression = self.attributes().compression().ok_or(RecordsError::UNKNOWN_COMPRESSION)?;
        if compression == Compression::None {
            return Ok(self.payload().into());
        }
        let bytes = crate::compression::decompress(compression, self.payload(), decompressed_bytes_max)
            .map_err(|error| RecordsError { index: None, fault: RecordFault::Compression(error) })?;
        Ok(bytes.into())
    }

    /// Returns whether the batch is light, provided that it decompresses to at most [`LIGHT_BATCH_BYTES_MAX`].
    #[inline]
    pub fn may_be_light(&self) -> bool {
        let len = self.payload().len();
        let is_entropy_coded =
            || matches!(self.attributes().compression(), Some(Compression::Gzip | Compression::Zstd));
        let is_short =
            len <= LIGHT_BATCH_ENTROPY_CODED_BYTES_MAX || (len <= LIGHT_BATCH_BYTES_MAX && !is_entropy_coded());
        is_short && self.record_count() <= LIGHT_BATCH_RECORDS_MAX as i32
    }

    /// Like [`Self::decompressed_payload`], but returns `None` unless the batch is light. The time for this call and for
    /// iterating over the records is then short enough for an event loop.
    pub fn light_payload(&self) -> Option<Result<Cow<'a, [u8]>, RecordsError>> {
        if !self.may_be_light() {
            return None;
        }
        match self.decompressed_payload(LIGHT_BATCH_BYTES_MAX) {
            Err(RecordsError { fault: RecordFault::Compression(CompressionError::TooLarge { .. }), .. }) => None,
            result => Some(result),
        }
    }
}

impl fmt::Debug for RecordBatch<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RecordBatch")
            .field("base_offset", &self.base_offset())
            .field("last_offset_delta", &self.last_offset_delta())
            .field("size", &self.size())
            .field("partition_leader_epoch", &self.partition_leader_epoch())
            .field("crc", &self.crc())
            .field("attributes", &self.attributes())
            .field("base_timestamp", &self.base_timestamp())
            .field("max_timestamp", &self.max_timestamp())
            .field("producer_id", &self.producer_id())
            .field("producer_epoch", &self.producer_epoch())
            .field("base_sequence", &self.base_sequence())
            .field("record_count", &self.record_count())
            .finish()
    }
}

/// A batch's offset range and size, read from its header alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchSpan {
    /// Offset of its first record.
    pub base_offset: i64,
    /// Offset of its last record at the time it was written.
    pub last_offset: i64,
    /// The epoch of the leader that appended it.
    pub leader_epoch: i32,
    /// The declared record count.
    pub record_count: i32,
    /// The size in bytes, including the header.
    pub size: usize,
    /// The attributes.
    pub attributes: Attributes,
    /// The producer id, or [`NO_PRODUCER_ID`].
    pub producer_id: i64,
}

impl BatchSpan {
    /// Parses the header at the start of `bytes`. The payload may be missing.
    pub fn read(bytes: &[u8]) -> Result<Self, MalformedBatch> {
        let Some(header) = bytes.first_chunk::<HEADER_LEN>() else {
            return Err(MalformedBatch::Incomplete(HEADER_LEN));
        };
        match RecordBatch::split_from(header) {
            Ok(_) | Err(MalformedBatch::Incomplete(_)) => {}
            Err(error) => return Err(error),
        }
        let view = RecordBatch { header, bytes: header };
        Ok(Self {
            base_offset: view.base_offset(),
            last_offset: view.last_offset(),
            leader_epoch: view.partition_leader_epoch(),
            record_count: view.record_count(),
            size: LENGTH_OVERHEAD + view.batch_length() as usize,
            attributes: view.attributes(),
            producer_id: view.producer_id(),
        })
    }
}

/// Returns the total batch size, if `bytes` includes a valid length field.
pub fn declared_size(bytes: &[u8]) -> Option<usize> {
    let start = bytes.first_chunk::<LENGTH_OVERHEAD>()?;
    let length = i32::from_be_bytes(field(start, LENGTH_AT));
    (length >= LENGTH_MIN).then(|| LENGTH_OVERHEAD + length as usize)
}

/// Adds `count` to a sequence number, wrapping to 0 after `i32::MAX`.
pub fn advance_sequence(sequence: i32, count: i32) -> i32 {
    sequence.wrapping_add(count) & i32::MAX
}

/// Iterates over the consecutive batches in `bytes`.
pub fn batches(bytes: &[u8]) -> Batches<'_> {
    Batches { rest: bytes, position: 0, failed: false }
}

/// The iterator returned by [`batches`]. Stops silently at a truncated batch, and after yielding an error at a
/// malformed one. [`Batches::position`] is then the start of that batch.
#[derive(Clone, Debug)]
pub struct Batches<'a> {
    rest: &'a [u8],
    position: usize,
    failed: bool,
}

impl<'a> Batches<'a> {
    /// The number of bytes consumed.
    pub fn position(&self) -> usize {
        self.position
    }

    /// The unconsumed bytes.
    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }
}

impl<'a> Iterator for Batches<'a> {
    type Item = Result<RecordBatch<'a>, MalformedBatch>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.failed {
            return None;
        }
        match RecordBatch::split_from(self.rest) {
            Ok((batch, rest)) => {
                self.rest = rest;
                self.position += batch.size();
                Some(Ok(batch))
            }
            Err(MalformedBatch::Incomplete(_)) => None,
            Err(malformed) => {
                self.failed = true;
                Some(Err(malformed))
            }
        }
    }
}

/// The `N` bytes of a header that begin at `at`.
fn field<const N: usize>(header: &[u8], at: usize) -> [u8; N] {
    *header[at..].first_chunk().expect("the field lies inside the header")
}

#[cfg(test)]
mod tests;
