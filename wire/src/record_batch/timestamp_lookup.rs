//! Timestamp search within a batch, for ListOffsets. Compressed batches are streamed through a fixed-size buffer.
//!
//! A search decompresses at most `decompressed_bytes_max` bytes. If the result may lie beyond them, it is the first offset
//! that was not examined, with the batch's largest timestamp. A consumer that starts there misses no record.
//!
//! The same holds from the first malformed record on, if the checksum is valid. Such a batch was stored without
//! validation of its records. It is not corrupt, and every replica has the same bytes.

use super::walk::{RecordFault, RecordSummary, TimestampSummary, Walk, walk};
use super::{NO_TIMESTAMP, RecordBatch, RecordsError};
use crate::compression::CompressionError;

/// Returns the offset and timestamp of the first record with an offset >= `from` and a timestamp >= `timestamp`.
///
/// # Errors
/// The records are malformed and the checksum is wrong.
pub fn find_offset_by_timestamp(
    batch: &RecordBatch<'_>,
    timestamp: i64,
    from: i64,
    decompressed_bytes_max: usize,
) -> Result<Option<(i64, i64)>, RecordsError> {
    if batch.max_timestamp() < timestamp {
        return Ok(None);
    }

    let mut found = None;
    let unexamined = walk_from(batch, from, decompressed_bytes_max, |offset, record| {
        if record.timestamp < timestamp {
            return Walk::Continue;
        }
        found = Some((offset, record.timestamp));
        Walk::Stop
    })?;
    Ok(found.or(unexamined.map(|offset| (offset, batch.max_timestamp()))))
}

/// Returns the offset and timestamp of the first record with the largest timestamp among offsets >= `from` (KIP-734),
/// or `None` if none has a timestamp.
///
/// # Errors
/// The records are malformed and the checksum is wrong.
pub fn find_max_timestamp(
    batch: &RecordBatch<'_>,
    from: i64,
    decompressed_bytes_max: usize,
) -> Result<Option<(i64, i64)>, RecordsError> {
    let mut summary = TimestampSummary::EMPTY;
    let unexamined = walk_from(batch, from, decompressed_bytes_max, |_, record| {
        summary.add(record);
        Walk::Continue
    })?;

    let (offset, max) = match unexamined {
        Some(offset) if summary.max < batch.max_timestamp() => (offset, batch.max_timestamp()),
        Some(_) | None => (batch.base_offset().wrapping_add(i64::from(summary.offset_delta_of_max)), summary.max),
    };
    Ok((max > NO_TIMESTAMP).then_some((offset, max)))
}

/// Visits the records with an offset >= `from`. Returns the first such offset that could not be examined, if any.
fn walk_from(
    batch: &RecordBatch<'_>,
    from: i64,
    decompressed_bytes_max: usize,
    mut visit: impl FnMut(i64, RecordSummary) -> Walk,
) -> Result<Option<i64>, RecordsError> {
    let mut next = batch.base_offset();
    let walked = walk(batch, decompressed_bytes_max, &mut 0, |record| {
        let offset = batch.base_offset().wrapping_add(i64::from(record.offset_delta));
        if !(next..=batch.last_offset()).contains(&offset) {
            return Err(RecordFault::OffsetDelta(record.offset_delta));
        }
        next = offset.wrapping_add(1);
        Ok(if offset < from { Walk::Continue } else { visit(offset, record) })
    });

    let Err(error) = walked else { return Ok(None) };
    let is_too_large = matches!(error.fault, RecordFault::Compression(CompressionError::TooLarge { .. }));
    if !is_too_large && !batch.has_valid_crc() {
        return Err(error);
    }
    Ok(Some(next.max(from)).filter(|offset| *offset <= batch.last_offset()))
}
