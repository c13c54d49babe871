//! Timestamp search within a batch, for ListOffsets. Compressed batches are streamed through a fixed-size buffer.

use super::walk::{TimestampSummary, Walk, walk};
use super::{NO_TIMESTAMP, RecordBatch, RecordsError};

/// Returns the offset and timestamp of the first record with an offset >= `from` and a timestamp >= `timestamp`.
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
    walk(batch, decompressed_bytes_max, &mut 0, |record| {
        let offset = batch.base_offset().wrapping_add(i64::from(record.offset_delta));
        if record.timestamp < timestamp || offset < from {
            return Ok(Walk::Continue);
        }
        found = Some((offset, record.timestamp));
        Ok(Walk::Stop)
    })?;
    Ok(found)
}

/// Returns the offset and timestamp of the first record with the largest timestamp among offsets >= `from` (KIP-734),
/// or `None` if none has a timestamp.
pub fn find_max_timestamp(
    batch: &RecordBatch<'_>,
    from: i64,
    decompressed_bytes_max: usize,
) -> Result<Option<(i64, i64)>, RecordsError> {
    let mut summary = TimestampSummary::EMPTY;
    walk(batch, decompressed_bytes_max, &mut 0, |record| {
        if batch.base_offset().wrapping_add(i64::from(record.offset_delta)) >= from {
            summary.add(record);
        }
        Ok(Walk::Continue)
    })?;
    let offset = batch.base_offset().wrapping_add(i64::from(summary.offset_delta_of_max));
    Ok((summary.max > NO_TIMESTAMP).then_some((offset, summary.max)))
}
