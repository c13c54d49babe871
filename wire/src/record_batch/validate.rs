//! Validation of produced record batches, the equivalent of Kafka's `LogValidator`.
//!
//! It is stricter than Kafka in two ways: inconsistent offset deltas and lengths are rejected instead of stored or
//! repaired, and the decompressed size is limited. The CRC is checked before the fields it covers, to distinguish
//! corruption in transit from an invalid batch.
//!
//! A valid batch is scanned once and allocates only codec state. A rejected batch may be scanned again to list its
//! invalid records. Error messages keep Kafka's key terms.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::walk::{RecordSummary, TimestampSummary, Walk, walk};
use super::{
    CRC_AT, HeaderPatch, MAGIC, MalformedBatch, NO_LEADER_EPOCH, NO_PRODUCER_ID, NO_TIMESTAMP, RecordBatch,
    RecordFault, RecordsError, TimestampType, patched_header,
};
use crate::compression::{Compression, CompressionError};
use crate::error_code::ErrorCode;
use crate::limits::{BATCH_RECORDS_MAX_DEFAULT, DECOMPRESSED_BATCH_BYTES_MAX_DEFAULT, RECORD_ERRORS_MAX};

/// The first version of Produce whose batches are of format v2.
const PRODUCE_VERSION_OF_FORMAT_V2: i16 = 3;
/// The first version of Produce that may carry zstd (KIP-110).
const PRODUCE_VERSION_OF_ZSTD: i16 = 7;

/// How much of a batch [`validate`] inspects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Depth {
    /// The header and CRC only. The header's max timestamp is trusted.
    Header,
    /// Also the structure of every record that is not compressed.
    PlainRecords,
    /// Also the structure of every compressed record, as Kafka does it. This decompresses the batch.
    AllRecords,
}

/// Validation parameters from the topic config and the produce request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProduceRules {
    /// The version of the produce request, which limits the format and the codecs.
    pub produce_version: i16,
    /// The validation depth. Ignored if `keys_required` is set, which checks every record.
    pub depth: Depth,
    /// Whether every record must have a key, as in a compacted topic.
    pub keys_required: bool,
    /// `message.timestamp.type` of the topic.
    pub timestamp_type: TimestampType,
    /// The wall clock, in Unix milliseconds.
    pub now_ms: i64,
    /// `message.timestamp.before.max.ms`: the maximum age of a timestamp. Non-negative.
    pub timestamp_before_max_ms: i64,
    /// `message.timestamp.after.max.ms`: how far a timestamp may be in the future. Non-negative.
    pub timestamp_after_max_ms: i64,
    /// The maximum decompressed batch size. Larger batches get MESSAGE_TOO_LARGE, which makes the Java producer split
    /// and retry.
    pub decompressed_bytes_max: usize,
    /// `max.decompressed.message.bytes`: the maximum body size of a record in a compressed batch. Larger records get
    /// INVALID_RECORD.
    pub decompressed_record_bytes_max: usize,
    /// The maximum record count. Larger batches get MESSAGE_TOO_LARGE.
    pub records_max: usize,
}

impl Default for ProduceRules {
    /// Kafka's topic defaults with full validation and `now_ms` set to 0.
    fn default() -> Self {
        Self {
            produce_version: i16::MAX,
            depth: Depth::AllRecords,
            keys_required: false,
            timestamp_type: TimestampType::CreateTime,
            now_ms: 0,
            timestamp_before_max_ms: i64::MAX,
            timestamp_after_max_ms: 3_600_000,
            decompressed_bytes_max: DECOMPRESSED_BATCH_BYTES_MAX_DEFAULT,
            decompressed_record_bytes_max: usize::MAX,
            records_max: BATCH_RECORDS_MAX_DEFAULT,
        }
    }
}

/// A summary of a batch that passed validation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validated {
    /// The size of the batch in bytes.
    pub size: usize,
    /// The CRC after applying [`Validated::timestamp_patch`].
    pub crc: u32,
    /// The record count, at least 1.
    pub record_count: i32,
    /// One less than the record count.
    pub last_offset_delta: i32,
    /// The largest record timestamp, the append time with LogAppendTime, or [`NO_TIMESTAMP`].
    pub max_timestamp: i64,
    /// The offset delta of the first record with the max timestamp (KIP-734). If the records were not scanned, it is
    /// the lower bound 0.
    pub offset_delta_of_max_timestamp: i32,
    /// The value for [`super::HeaderPatch::timestamp`]. Set with LogAppendTime, or if the header's max timestamp is
    /// wrong.
    pub timestamp_patch: Option<(TimestampType, i64)>,
    /// The codec.
    pub compression: Compression,
    /// The decompressed size of the records, or the payload size if they were not scanned.
    pub uncompressed_bytes: usize,
    /// [`NO_PRODUCER_ID`] if the producer is not idempotent.
    pub producer_id: i64,
    /// The producer's epoch, not negative if there is a producer id.
    pub producer_epoch: i16,
    /// The first record's sequence number, not negative if there is a producer id.
    pub base_sequence: i32,
    /// The last record's sequence number.
    pub last_sequence: i32,
    /// Whether the batch is transactional, which implies a producer id.
    pub is_transactional: bool,
}

impl Validated {
    /// Returns the summary for `batch`, a recompressed copy of the validated batch.
    #[must_use]
    pub fn reencoded(&self, batch: &RecordBatch<'_>) -> Self {
        Self {
            size: batch.size(),
            crc: self.timestamp_patch.map_or(batch.crc(), |timestamp| crc_with(batch, timestamp)),
            compression: batch.attributes().compression().unwrap_or_default(),
            ..*self
        }
    }
}

/// A per-record error in a Produce v8+ response (KIP-467).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordError {
    /// The record's index in the batch.
    pub index: i32,
    /// The error message.
    pub message: String,
}

/// The validation failures that Kafka counts in `BrokerTopicMetrics`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InvalidRecords {
    /// Batches with an unsupported magic byte.
    pub magic: u64,
    /// Batches with a wrong CRC.
    pub crc: u64,
    /// Batches with inconsistent offsets or a negative sequence number.
    pub offset_or_sequence: u64,
    /// Records without a key for a compacted topic.
    pub no_key: u64,
}

impl InvalidRecords {
    /// Adds the counts of `other`.
    pub fn add(&mut self, other: &Self) {
        self.magic += other.magic;
        self.crc += other.crc;
        self.offset_or_sequence += other.offset_or_sequence;
        self.no_key += other.no_key;
    }
}

/// A batch validation failure.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct BatchRejection {
    /// The error for the partition.
    pub code: ErrorCode,
    /// The error message for the client.
    pub message: String,
    /// Up to [`RECORD_ERRORS_MAX`] per-record errors.
    pub record_errors: Vec<RecordError>,
    /// The uncompressed bytes scanned before the failure.
    pub scanned_bytes: usize,
    /// The failure's contribution to the metrics.
    pub counts: InvalidRecords,
}

impl BatchRejection {
    /// Creates a rejection without per-record errors.
    #[cold]
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self {
            code,
            message: message.into(),
            record_errors: Vec::new(),
            scanned_bytes: 0,
            counts: InvalidRecords::default(),
        }
    }

    #[cold]
    fn invalid(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::INVALID_RECORD, message)
    }

    #[cold]
    fn invalid_offset(message: String) -> Self {
        Self { counts: InvalidRecords { offset_or_sequence: 1, ..InvalidRecords::default() }, ..Self::invalid(message) }
    }
}

impl From<RecordsError> for BatchRejection {
    fn from(error: RecordsError) -> Self {
        reject_records(error)
    }
}

/// Validates one partition's produce data, which must be exactly one v2 batch. The caller checks `max.message.bytes`.
pub fn validate<'a>(records: &'a [u8], rules: &ProduceRules) -> Result<(RecordBatch<'a>, Validated), BatchRejection> {
    assert!(rules.timestamp_before_max_ms >= 0 && rules.timestamp_after_max_ms >= 0, "time bounds are not negative");
    let batch = single_batch(records, rules.produce_version)?;
    if !batch.has_valid_crc() {
        let message =
            format!("Record is corrupt (stored crc = {}, computed crc = {})", batch.crc(), batch.computed_crc());
        let counts = InvalidRecords { crc: 1, ..InvalidRecords::default() };
        return Err(BatchRejection { counts, ..BatchRejection::new(ErrorCode::CORRUPT_MESSAGE, message) });
    }
    let compression = check_attributes(&batch, rules.produce_version)?;
    check_offsets(&batch, rules.records_max)?;
    check_producer(&batch)?;
    let (timestamps, uncompressed_bytes) = check_records(&batch, compression, rules)?;

    let (max_timestamp, offset_delta_of_max_timestamp, timestamp_patch) = match rules.timestamp_type {
        TimestampType::LogAppendTime => (rules.now_ms, 0, Some((TimestampType::LogAppendTime, rules.now_ms))),
        TimestampType::CreateTime => {
            let patch =
                (timestamps.max != batch.max_timestamp()).then_some((TimestampType::CreateTime, timestamps.max));
            (timestamps.max, timestamps.offset_delta_of_max, patch)
        }
    };
    let validated = Validated {
        size: batch.size(),
        crc: timestamp_patch.map_or(batch.crc(), |timestamp| crc_with(&batch, timestamp)),
        record_count: batch.record_count(),
        last_offset_delta: batch.last_offset_delta(),
        max_timestamp,
        offset_delta_of_max_timestamp,
        timestamp_patch,
        compression,
        uncompressed_bytes,
        producer_id: batch.producer_id(),
        producer_epoch: batch.producer_epoch(),
        base_sequence: batch.base_sequence(),
        last_sequence: batch.last_sequence(),
        is_transactional: batch.attributes().is_transactional(),
    };
    Ok((batch, validated))
}

/// The CRC of the batch with another timestamp type and max timestamp.
fn crc_with(batch: &RecordBatch<'_>, timestamp: (TimestampType, i64)) -> u32 {
    let patch = HeaderPatch { base_offset: 0, leader_epoch: NO_LEADER_EPOCH, timestamp: Some(timestamp) };
    u32::from_be_bytes(super::field(&patched_header(batch, &patch), CRC_AT))
}

fn single_batch(records: &[u8], produce_version: i16) -> Result<RecordBatch<'_>, BatchRejection> {
    let reject = |malformed: MalformedBatch| match malformed {
        MalformedBatch::Magic(magic @ 0..=1) if produce_version < PRODUCE_VERSION_OF_FORMAT_V2 => BatchRejection::new(
            ErrorCode::UNSUPPORTED_FOR_MESSAGE_FORMAT,
            format!("The message format version {magic} is not supported (expected {MAGIC})"),
        ),
        MalformedBatch::Magic(0..=1) => BatchRejection::invalid(format!(
            "Produce requests with version {produce_version} require record batches with magic version \
             {MAGIC}"
        )),
        MalformedBatch::Incomplete(_) => BatchRejection::invalid("Expected at least one record batch per partition"),
        malformed @ (MalformedBatch::Magic(_) | MalformedBatch::Length(_)) => {
            BatchRejection::new(ErrorCode::CORRUPT_MESSAGE, malformed.to_string())
        }
    };
    let (batch, rest) = RecordBatch::split_from(records).map_err(|malformed| {
        let magic = matches!(malformed, MalformedBatch::Magic(_)).into();
        BatchRejection { counts: InvalidRecords { magic, ..InvalidRecords::default() }, ..reject(malformed) }
    })?;
    if rest.is_empty() {
        Ok(batch)
    } else {
        Err(BatchRejection::invalid("Expected exactly one record batch per partition"))
    }
}

fn check_attributes(batch: &RecordBatch<'_>, produce_version: i16) -> Result<Compression, BatchRejection> {
    let attributes = batch.attributes();
    let Some(compression) = attributes.compression() else {
        let message = format!("Unknown compression type in attributes {:#06x}", attributes.0);
        return Err(BatchRejection::new(ErrorCode::UNSUPPORTED_COMPRESSION_TYPE, message));
    };
    if compression == Compression::Zstd && produce_version < PRODUCE_VERSION_OF_ZSTD {
        let message = format!("ZStandard compression is not allowed in Produce version {produce_version}");
        return Err(BatchRejection::new(ErrorCode::UNSUPPORTED_COMPRESSION_TYPE, message));
    }
    if attributes.is_control() {
        return Err(BatchRejection::invalid("Clients are not allowed to write control records"));
    }
    if attributes.has_delete_horizon() {
        return Err(BatchRejection::invalid("Clients are not allowed to set a delete horizon"));
    }
    if attributes.timestamp_type() == TimestampType::LogAppendTime {
        let message = "Invalid timestamp type: producers must not set LogAppendTime";
        return Err(BatchRejection::new(ErrorCode::INVALID_TIMESTAMP, message));
    }
    Ok(compression)
}

fn check_offsets(batch: &RecordBatch<'_>, records_max: usize) -> Result<(), BatchRejection> {
    let base_offset = batch.base_offset();
    let last_offset_delta = batch.last_offset_delta();
    let count = batch.record_count();

    if base_offset != 0 {
        return Err(BatchRejection::invalid_offset(format!("The baseOffset should be 0, but it is {base_offset}")));
    }
    if count <= 0 {
        return Err(BatchRejection::invalid_offset(format!("Invalid reported count for record batch: {count}")));
    }
    if last_offset_delta != count - 1 {
        let message = format!("Inconsistent batch offset range [0, {last_offset_delta}] and count of records {count}");
        return Err(BatchRejection::invalid_offset(message));
    }
    if count as usize > records_max {
        let message = format!("The record count {count} exceeds the maximum of {records_max}");
        return Err(BatchRejection::new(ErrorCode::MESSAGE_TOO_LARGE, message));
    }
    Ok(())
}

fn check_producer(batch: &RecordBatch<'_>) -> Result<(), BatchRejection> {
    let producer_id = batch.producer_id();
    let producer_epoch = batch.producer_epoch();
    let base_sequence = batch.base_sequence();

    if producer_id < NO_PRODUCER_ID {
        return Err(BatchRejection::invalid(format!("Invalid producerId {producer_id}")));
    }
    if producer_id == NO_PRODUCER_ID {
        return if batch.attributes().is_transactional() {
            Err(BatchRejection::invalid("A transactional batch requires a producerId"))
        } else {
            Ok(())
        };
    }
    if producer_epoch < 0 {
        let message = format!("Invalid epoch {producer_epoch} for producerId {producer_id}");
        return Err(BatchRejection::invalid(message));
    }
    if base_sequence < 0 {
        let message = format!("Invalid sequence number {base_sequence} for producerId {producer_id}");
        return Err(BatchRejection::invalid_offset(message));
    }
    Ok(())
}

/// Validates the records to the configured depth. Returns their timestamp summary and uncompressed size.
fn check_records(
    batch: &RecordBatch<'_>,
    compression: Compression,
    rules: &ProduceRules,
) -> Result<(TimestampSummary, usize), BatchRejection> {
    let depth_needed = if compression == Compression::None { Depth::PlainRecords } else { Depth::AllRecords };
    let mut keys_missing = false;
    let mut uncompressed_bytes = batch.payload().len();
    let timestamps = if rules.depth >= depth_needed || rules.keys_required {
        let mut timestamps = TimestampSummary::EMPTY;
        let record_bytes_max = match compression {
            Compression::None => usize::MAX,
            _ => rules.decompressed_record_bytes_max,
        };
        uncompressed_bytes = 0;
        walk(batch, rules.decompressed_bytes_max, &mut uncompressed_bytes, |record| {
            if record.offset_delta != record.index {
                return Err(RecordFault::OffsetDelta(record.offset_delta));
            }
            if record.body_len > record_bytes_max {
                return Err(RecordFault::TooLong(record.body_len));
            }
            keys_missing |= !record.has_key;
            timestamps.add(record);
            Ok(Walk::Continue)
        })
        .map_err(|error| BatchRejection { scanned_bytes: uncompressed_bytes, ..reject_records(error) })?;
        timestamps
    } else {
        let max = batch.max_timestamp();
        let min = if max == NO_TIMESTAMP { i64::MAX } else { max };
        TimestampSummary { max, offset_delta_of_max: 0, min }
    };

    let bounds = TimestampBounds::new(rules);
    if (rules.keys_required && keys_missing) || !bounds.contains_all(&timestamps) {
        return Err(reject_with_record_errors(batch, rules, &bounds, uncompressed_bytes));
    }
    Ok((timestamps, uncompressed_bytes))
}

/// The inclusive range of accepted timestamps. Unbounded with LogAppendTime.
struct TimestampBounds {
    first: i64,
    last: i64,
}

impl TimestampBounds {
    fn new(rules: &ProduceRules) -> Self {
        match rules.timestamp_type {
            TimestampType::LogAppendTime => Self { first: i64::MIN, last: i64::MAX },
            TimestampType::CreateTime => Self {
                first: rules.now_ms.saturating_sub(rules.timestamp_before_max_ms),
                last: rules.now_ms.saturating_add(rules.timestamp_after_max_ms),
            },
        }
    }

    fn contains_all(&self, timestamps: &TimestampSummary) -> bool {
        self.first <= timestamps.min && timestamps.max <= self.last
    }

    fn contains(&self, timestamp: i64) -> bool {
        timestamp == NO_TIMESTAMP || (self.first <= timestamp && timestamp <= self.last)
    }
}

#[cold]
fn reject_records(error: RecordsError) -> BatchRejection {
    let code = match error.fault {
        RecordFault::Compression(CompressionError::TooLarge { .. }) => ErrorCode::MESSAGE_TOO_LARGE,
        _ => ErrorCode::INVALID_RECORD,
    };
    let message = error.to_string();
    let record_errors = match error.index {
        Some(index) if code == ErrorCode::INVALID_RECORD => {
            alloc::vec![RecordError { index, message: error.fault.to_string() }]
        }
        _ => Vec::new(),
    };
    let offset_or_sequence = matches!(error.fault, RecordFault::OffsetDelta(_)).into();
    let counts = InvalidRecords { offset_or_sequence, ..InvalidRecords::default() };
    BatchRejection { record_errors, counts, ..BatchRejection::new(code, message) }
}

/// Rescans the batch to list records with a missing key or out-of-range timestamp. `scanned_bytes` is the cost of the
/// first scan.
#[cold]
fn reject_with_record_errors(
    batch: &RecordBatch<'_>,
    rules: &ProduceRules,
    bounds: &TimestampBounds,
    mut scanned_bytes: usize,
) -> BatchRejection {
    let mut record_errors = Vec::new();
    let mut wrong_timestamps = false;
    let mut count = 0;
    let mut counts = InvalidRecords::default();
    let check_record = |record: RecordSummary| {
        let lacks_key = rules.keys_required && !record.has_key;
        if !lacks_key && bounds.contains(record.timestamp) {
            return Ok(Walk::Continue);
        }
        wrong_timestamps |= !lacks_key;
        count += 1;
        counts.no_key += u64::from(lacks_key);
        if record_errors.len() < RECORD_ERRORS_MAX {
            let message = match lacks_key {
                true => "Compacted topic cannot accept message without key".to_string(),
                false => {
                    format!("Timestamp {} is out of range [{}, {}]", record.timestamp, bounds.first, bounds.last)
                }
            };
            record_errors.push(RecordError { index: record.index, message });
        }
        Ok(Walk::Continue)
    };
    let walked = walk(batch, rules.decompressed_bytes_max, &mut scanned_bytes, check_record);
    if walked.is_err() || count == 0 {
        // Only the header was checked before, and the records contradict it.
        let message = format!("Timestamp {} in the batch header is out of range", batch.max_timestamp());
        return BatchRejection { scanned_bytes, ..BatchRejection::new(ErrorCode::INVALID_TIMESTAMP, message) };
    }
    if wrong_timestamps {
        let message = "One or more records have been rejected due to invalid timestamp";
        BatchRejection {
            record_errors,
            scanned_bytes,
            counts,
            ..BatchRejection::new(ErrorCode::INVALID_TIMESTAMP, message)
        }
    } else {
        let message = format!(
            "One or more records have been rejected due to {count} record errors: Compacted topic cannot \
         accept message without key"
        );
        BatchRejection { record_errors, scanned_bytes, counts, ..BatchRejection::invalid(message) }
    }
}

#[cfg(test)]
mod tests;
