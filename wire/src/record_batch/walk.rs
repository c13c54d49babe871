//! Structural scan of a batch's records that skips keys, values and headers.
//!
//! Uncompressed batches use a fast path ([`parse_fast`]). Compressed batches stream through a fixed-size buffer, so
//! memory use is independent of the decompressed size.
//!
//! Each record must match its declared length, and the last must end the payload. Counts are checked against the
//! available bytes.

use super::varint::{Malformed, read_varint, read_varlong, unzigzag_32, unzigzag_64};
use super::{NO_TIMESTAMP, RecordBatch, TimestampType};
use crate::compression::{Compression, CompressionError, Reader};
use crate::limits::{
    DECOMPRESSED_BATCH_BYTES_MAX_DEFAULT, RECORD_HEADERS_MAX, RECORD_WINDOW_BYTES, VARINT64_BYTES_MAX,
};

/// The smallest record: a byte each for length, attributes, two deltas, two null lengths and no headers.
pub(super) const RECORD_LEN_MIN: usize = 7;

/// The cause of a [`RecordsError`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum RecordFault {
    #[error("Incorrect declared batch size, premature EOF")]
    Truncated,
    #[error("Found invalid record structure: varint overflow")]
    IntegerTooLong,
    #[error("Invalid record size: {0} is negative")]
    NegativeLength(i32),
    #[error("Found invalid number of record headers {0}")]
    HeaderCount(i32),
    #[error("Invalid record size: the contents do not match the declared {0} bytes")]
    BodyLength(i32),
    /// Outside of produce, only that offsets increase within the batch's range is checked.
    #[error("Offset delta {0} does not match the record's index")]
    OffsetDelta(i32),
    /// Checked only on produce.
    #[error("Invalid record size: {0} exceeds the configured maximum record size")]
    TooLong(usize),
    #[error("Found invalid record count {0}")]
    NegativeCount(i32),
    #[error("Incorrect declared batch size, records still remaining")]
    TrailingBytes,
    #[error(transparent)]
    Compression(CompressionError),
    #[error("Unknown compression type")]
    UnknownCompression,
}

/// An error parsing a batch's records.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}{fault}", .index.map(|index| alloc::format!("record {index}: ")).unwrap_or_default())]
pub struct RecordsError {
    /// The record's index, or `None` for a batch-level error.
    pub index: Option<i32>,
    /// The cause.
    pub fault: RecordFault,
}

impl RecordsError {
    pub(super) const UNKNOWN_COMPRESSION: Self = Self { index: None, fault: RecordFault::UnknownCompression };
}

impl From<Malformed> for RecordFault {
    #[inline(always)]
    fn from(malformed: Malformed) -> Self {
        match malformed {
            Malformed::Truncated => Self::Truncated,
            Malformed::TooLong => Self::IntegerTooLong,
        }
    }
}

/// The structure of one record.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct RecordSummary {
    /// The index in the batch.
    pub(super) index: i32,
    pub(super) offset_delta: i32,
    /// Unix milliseconds. With LogAppendTime, the batch's max timestamp.
    pub(super) timestamp: i64,
    pub(super) has_key: bool,
    /// The record size, excluding its length prefix.
    pub(super) body_len: usize,
}

/// Whether to continue after a record.
pub(super) enum Walk {
    Continue,
    Stop,
}

/// Calls `visit` for each record, decompressing at most `decompressed_bytes_max` bytes. Adds the bytes consumed to
/// `scanned_bytes`, even on error.
pub(super) fn walk(
    batch: &RecordBatch<'_>,
    decompressed_bytes_max: usize,
    scanned_bytes: &mut usize,
    visit: impl FnMut(RecordSummary) -> Result<Walk, RecordFault>,
) -> Result<(), RecordsError> {
    let compression = batch.attributes().compression().ok_or(RecordsError::UNKNOWN_COMPRESSION)?;
    if compression == Compression::None {
        return walk_source(batch, SliceSource { rest: batch.payload() }, batch.payload().len(), scanned_bytes, visit);
    }

    // A Snappy block is decompressed into memory, and may hold the whole batch.
    let decompressed_bytes_max = match compression {
        Compression::Snappy => decompressed_bytes_max.min(DECOMPRESSED_BATCH_BYTES_MAX_DEFAULT),
        _ => decompressed_bytes_max,
    };
    let reader = Reader::new(compression, batch.payload(), decompressed_bytes_max);
    let mut window = [0; RECORD_WINDOW_BYTES];
    let source = StreamSource { reader, window: &mut window, start: 0, end: 0, consumed: 0 };
    walk_source(batch, source, decompressed_bytes_max, scanned_bytes, visit)
}

#[inline(always)]
fn walk_source<S: Source>(
    batch: &RecordBatch<'_>,
    mut source: S,
    bytes_max: usize,
    scanned_bytes: &mut usize,
    mut visit: impl FnMut(RecordSummary) -> Result<Walk, RecordFault>,
) -> Result<(), RecordsError> {
    let count = batch.record_count();
    if count < 0 {
        return Err(RecordsError { index: None, fault: RecordFault::NegativeCount(count) });
    }
    if count as usize > bytes_max / RECORD_LEN_MIN {
        return Err(RecordsError { index: None, fault: RecordFault::Truncated });
    }
    let base_timestamp = batch.base_timestamp();
    let append_time = match batch.attributes().timestamp_type() {
        TimestampType::CreateTime => None,
        TimestampType::LogAppendTime => Some(batch.max_timestamp()),
    };
    let start = source.mark();
    let mut visit_all = || {
        for index in 0..count {
            let step = source.summary(index, base_timestamp, append_time).and_then(&mut visit);
            match step {
                Ok(Walk::Continue) => {}
                Ok(Walk::Stop) => return Ok(()),
                Err(fault) => return Err(RecordsError { index: Some(index), fault }),
            }
        }
        match source.at_end() {
            Ok(true) => Ok(()),
            Ok(false) => Err(RecordsError { index: None, fault: RecordFault::TrailingBytes }),
            Err(fault) => Err(RecordsError { index: None, fault }),
        }
    };
    let outcome = visit_all();
    *scanned_bytes += source.since(start);
    outcome
}

#[inline(always)]
fn read_summary<S: Source>(
    source: &mut S,
    index: i32,
    base_timestamp: i64,
    append_time: Option<i64>,
) -> Result<RecordSummary, RecordFault> {
    let length = source.varint()?;
    let body_len = usize::try_from(length).map_err(|_| RecordFault::NegativeLength(length))?;
    let body_start = source.mark();
    source.skip(1)?;
    let timestamp_delta = source.varlong()?;
    let offset_delta = source.varint()?;
    let key_len = source.varint()?;
    skip_nullable(source, key_len)?;
    let value_len = source.varint()?;
    skip_nullable(source, value_len)?;
    let header_count = source.varint()?;
    if header_count != 0 {
        skip_headers(source, header_count, body_len)?;
    }
    if source.since(body_start) != body_len {
        return Err(RecordFault::BodyLength(length));
    }
    let timestamp = append_time.unwrap_or(base_timestamp.wrapping_add(timestamp_delta));
    Ok(RecordSummary { index, offset_delta, timestamp, has_key: key_len >= 0, body_len })
}

/// Fast path for records with no headers and varints of at most two bytes. Returns the summary and encoded length, or
/// `None` to fall back to [`read_summary`], which takes three times the instructions.
#[inline(always)]
fn parse_fast(
    bytes: &[u8],
    index: i32,
    base_timestamp: i64,
    append_time: Option<i64>,
) -> Option<(RecordSummary, usize)> {
    let (length, length_len) = short_varint(u16::from_le_bytes(*bytes.first_chunk()?).into())?;
    let body_len = unsigned(length)?;
    let end = length_len + body_len;
    let body = bytes.get(length_len..end)?;
    // Attributes, two deltas and the key's length.
    let front = u64::from_le_bytes(*body.first_chunk()?) >> 8;
    let (timestamp_delta, timestamp_len) = short_varint(front)?;
    let front = front >> (8 * timestamp_len);
    let (offset_delta, offset_len) = short_varint(front)?;
    let (key, key_len) = short_varint(front >> (8 * offset_len))?;
    let has_key = key != NULL;
    let value_at = 1 + timestamp_len + offset_len + key_len + if has_key { unsigned(key)? } else { 0 };
    let (value, value_len) = short_varint(u16::from_le_bytes(*body.get(value_at..)?.first_chunk()?).into())?;
    let headers_at = value_at + value_len + if value == NULL { 0 } else { unsigned(value)? };
    if headers_at + 1 != body_len || body[headers_at] != 0 {
        return None;
    }
    let timestamp = append_time.unwrap_or(base_timestamp.wrapping_add(unzigzag_64(timestamp_delta)));
    Some((RecordSummary { index, offset_delta: unzigzag_32(offset_delta as u32), timestamp, has_key, body_len }, end))
}

/// The zigzag encoding of the null length, -1.
const NULL: u64 = 1;

/// Reads a one- or two-byte varint from the low end of `word`. Returns its zigzag bits and length.
#[inline(always)]
fn short_varint(word: u64) -> Option<(u64, usize)> {
    match (word & 0x80, word & 0x8000) {
        (0, _) => Some((word & 0x7f, 1)),
        (_, 0) => Some((word & 0x7f | word >> 1 & 0x3f80, 2)),
        _ => None,
    }
}

/// Zigzag-decodes a length, or returns `None` if it is negative.
#[inline(always)]
fn unsigned(bits: u64) -> Option<usize> {
    (bits & 1 == 0).then_some((bits >> 1) as usize)
}

#[inline(always)]
fn skip_nullable<S: Source>(source: &mut S, length: i32) -> Result<(), RecordFault> {
    match usize::try_from(length) {
        Ok(length) => source.skip(length),
        Err(_) if length == -1 => Ok(()),
        Err(_) => Err(RecordFault::NegativeLength(length)),
    }
}

/// Not inlined because most records have no headers. Each header takes at least two bytes, which bounds the count.
#[inline(never)]
fn skip_headers<S: Source>(source: &mut S, count: i32, body_len: usize) -> Result<(), RecordFault> {
    if count < 0 || count as usize > RECORD_HEADERS_MAX.min(body_len / 2) {
        return Err(RecordFault::HeaderCount(count));
    }
    for _ in 0..count {
        let key_len = source.varint()?;
        source.skip(usize::try_from(key_len).map_err(|_| RecordFault::NegativeLength(key_len))?)?;
        let value_len = source.varint()?;
        skip_nullable(source, value_len)?;
    }
    Ok(())
}

/// The input of a scan: a slice or a decompression stream.
trait Source {
    /// The next record.
    fn summary(
        &mut self,
        index: i32,
        base_timestamp: i64,
        append_time: Option<i64>,
    ) -> Result<RecordSummary, RecordFault>;
    fn varint(&mut self) -> Result<i32, RecordFault>;
    fn varlong(&mut self) -> Result<i64, RecordFault>;
    fn skip(&mut self, count: usize) -> Result<(), RecordFault>;
    /// An opaque position for [`Source::since`].
    fn mark(&self) -> usize;
    /// The number of bytes read since `mark`.
    fn since(&self, mark: usize) -> usize;
    fn at_end(&mut self) -> Result<bool, RecordFault>;
}

struct SliceSource<'a> {
    rest: &'a [u8],
}

impl SliceSource<'_> {
    /// Not inlined, to reduce register pressure in the fast path.
    #[inline(never)]
    fn parse_slow(
        &mut self,
        index: i32,
        base_timestamp: i64,
        append_time: Option<i64>,
    ) -> Result<RecordSummary, RecordFault> {
        read_summary(self, index, base_timestamp, append_time)
    }
}

impl Source for SliceSource<'_> {
    #[inline(always)]
    fn summary(
        &mut self,
        index: i32,
        base_timestamp: i64,
        append_time: Option<i64>,
    ) -> Result<RecordSummary, RecordFault> {
        match parse_fast(self.rest, index, base_timestamp, append_time) {
            Some((summary, len)) => {
                self.rest = &self.rest[len..];
                Ok(summary)
            }
            None => self.parse_slow(index, base_timestamp, append_time),
        }
    }

    #[inline(always)]
    fn varint(&mut self) -> Result<i32, RecordFault> {
        let (value, len) = read_varint(self.rest)?;
        self.rest = &self.rest[len..];
        Ok(value)
    }

    #[inline(always)]
    fn varlong(&mut self) -> Result<i64, RecordFault> {
        let (value, len) = read_varlong(self.rest)?;
        self.rest = &self.rest[len..];
        Ok(value)
    }

    #[inline(always)]
    fn skip(&mut self, count: usize) -> Result<(), RecordFault> {
        self.rest = self.rest.get(count..).ok_or(RecordFault::Truncated)?;
        Ok(())
    }

    #[inline(always)]
    fn mark(&self) -> usize {
        self.rest.len()
    }

    #[inline(always)]
    fn since(&self, mark: usize) -> usize {
        mark - self.rest.len()
    }

    fn at_end(&mut self) -> Result<bool, RecordFault> {
        Ok(self.rest.is_empty())
    }
}

struct StreamSource<'a, 'w> {
    reader: Reader<'a>,
    window: &'w mut [u8; RECORD_WINDOW_BYTES],
    /// The unread part of the window.
    start: usize,
    end: usize,
    /// The total bytes read.
    consumed: usize,
}

impl StreamSource<'_, '_> {
    /// Buffers enough input for the longest varint, unless the stream ends first.
    #[inline(always)]
    fn fill_for_integer(&mut self) -> Result<(), RecordFault> {
        if self.end - self.start < VARINT64_BYTES_MAX { self.refill() } else { Ok(()) }
    }

    #[inline(never)]
    fn refill(&mut self) -> Result<(), RecordFault> {
        self.window.copy_within(self.start..self.end, 0);
        self.end -= self.start;
        self.start = 0;
        while self.end < VARINT64_BYTES_MAX {
            match self.reader.read(&mut self.window[self.end..]).map_err(RecordFault::Compression)? {
                0 => break,
                count => self.end += count,
            }
        }
        Ok(())
    }

    #[inline(always)]
    fn advance(&mut self, count: usize) {
        self.start += count;
        self.consumed += count;
    }
}

impl Source for StreamSource<'_, '_> {
    #[inline(always)]
    fn summary(
        &mut self,
        index: i32,
        base_timestamp: i64,
        append_time: Option<i64>,
    ) -> Result<RecordSummary, RecordFault> {
        read_summary(self, index, base_timestamp, append_time)
    }

    #[inline(always)]
    fn varint(&mut self) -> Result<i32, RecordFault> {
        self.fill_for_integer()?;
        let (value, len) = read_varint(&self.window[self.start..self.end])?;
        self.advance(len);
        Ok(value)
    }

    #[inline(always)]
    fn varlong(&mut self) -> Result<i64, RecordFault> {
        self.fill_for_integer()?;
        let (value, len) = read_varlong(&self.window[self.start..self.end])?;
        self.advance(len);
        Ok(value)
    }

    #[inline(always)]
    fn skip(&mut self, mut count: usize) -> Result<(), RecordFault> {
        while count > self.end - self.start {
            let unread = self.end - self.start;
            count -= unread;
            self.consumed += unread;
            self.start = 0;
            self.end = self.reader.read(&mut self.window[..]).map_err(RecordFault::Compression)?;
            if self.end == 0 {
                return Err(RecordFault::Truncated);
            }
        }
        self.advance(count);
        Ok(())
    }

    #[inline(always)]
    fn mark(&self) -> usize {
        self.consumed
    }

    #[inline(always)]
    fn since(&self, mark: usize) -> usize {
        self.consumed - mark
    }

    fn at_end(&mut self) -> Result<bool, RecordFault> {
        self.refill()?;
        Ok(self.end == 0)
    }
}

/// Timestamp aggregates of a batch, for validation and timestamp search.
#[derive(Clone, Copy, Debug)]
pub(super) struct TimestampSummary {
    /// The greatest timestamp, [`NO_TIMESTAMP`] if no record has one.
    pub(super) max: i64,
    /// The offset delta of the first record with the greatest timestamp; that of the first record if none has one.
    pub(super) offset_delta_of_max: i32,
    /// The smallest timestamp other than [`NO_TIMESTAMP`], or `i64::MAX`.
    pub(super) min: i64,
}

impl TimestampSummary {
    pub(super) const EMPTY: Self = Self { max: i64::MIN, offset_delta_of_max: 0, min: i64::MAX };

    #[inline(always)]
    pub(super) fn add(&mut self, record: RecordSummary) {
        let is_greater = record.timestamp > self.max;
        self.max = if is_greater { record.timestamp } else { self.max };
        self.offset_delta_of_max = if is_greater { record.offset_delta } else { self.offset_delta_of_max };
        let counted = if record.timestamp == NO_TIMESTAMP { i64::MAX } else { record.timestamp };
        self.min = if counted < self.min { counted } else { self.min };
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use proptest::prelude::*;

    use super::super::varint::{write_varint, write_varlong};
    use super::*;

    /// Generates values mostly near varint length boundaries.
    fn number() -> impl Strategy<Value = i32> {
        prop_oneof![8 => -1..300, 2 => 8_150..8_250, 1 => any::<i32>()]
    }

    prop_compose! {
        /// Generates records, some of them malformed.
        fn record()(
            deltas in (prop_oneof![-70_i64..70, -8_300_i64..8_300, any::<i64>()], number()),
            lengths in (number(), number()),
            wrong in prop::option::weighted(0.3, (0..3_usize, -3..3_i32)),
            headers in prop_oneof![9 => Just(0_i32), 1 => 0..3],
            rest in prop_oneof![Just(0_usize), 0..20_usize],
        ) -> Vec<u8> {
            let (timestamp, offset) = deltas;
            let (key, value) = lengths;
            let off = |place| wrong.filter(|(at, _)| *at == place).map_or(0, |(_, by)| by);
            let mut body = alloc::vec![0];
            write_varlong(timestamp, &mut body);
            write_varint(offset, &mut body);
            for (place, length) in [key, value].into_iter().enumerate() {
                write_varint(length.saturating_add(off(place)), &mut body);
                body.resize(body.len() + length.clamp(0, 20_000) as usize, 7);
            }
            write_varint(headers, &mut body);
            let mut record = Vec::new();
            write_varint(body.len() as i32 + off(2), &mut record);
            record.append(&mut body);
            record.resize(record.len() + rest, 1);
            record
        }
    }

    proptest! {
        #[test]
        fn fast_path_matches_slow_path(bytes in record(), append_time in prop::option::of(5_i64..6)) {
            let mut slow = SliceSource { rest: &bytes };
            let expected = read_summary(&mut slow, 3, 1_000, append_time);
            if let Some((summary, len)) = parse_fast(&bytes, 3, 1_000, append_time) {
                prop_assert_eq!(expected, Ok(summary));
                prop_assert_eq!(slow.rest.len(), bytes.len() - len);
            }
        }
    }

    #[test]
    fn typical_record_uses_fast_path() {
        // A key of three bytes, a value of 200.
        let mut record = alloc::vec![0xa6, 0x03, 0, 20, 0xc8, 0x01, 6, 1, 2, 3, 0x90, 0x03];
        record.resize(record.len() + 200, 9);
        record.push(0);
        let (summary, len) = parse_fast(&record, 100, 1_000, None).expect("the fast path should apply");
        assert_eq!(len, record.len());
        assert_eq!((summary.timestamp, summary.offset_delta, summary.body_len), (1_010, 100, len - 2));
        assert!(summary.has_key);
    }
}
