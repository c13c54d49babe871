//! Batch rewriting for log compaction (KIP-98, KIP-534).
//!
//! The base offset, last offset, leader epoch, producer fields, flags and timestamp type are preserved, so the batch
//! covers the same offsets and sequence numbers.

use alloc::vec::Vec;

use super::{
    ATTRIBUTES_AT, Attributes, BASE_TIMESTAMP_AT, BatchBuilder, CRC_AT, HEADER_LEN, LENGTH_AT, LENGTH_MIN,
    MAX_TIMESTAMP_AT, NO_TIMESTAMP, RECORD_COUNT_AT, Record, RecordBatch, TimestampType,
};

/// Builds a batch from the records that compaction retains.
#[derive(Debug)]
pub struct CompactedBatchBuilder {
    builder: BatchBuilder,
}

impl CompactedBatchBuilder {
    /// Starts an empty copy of `batch`. `delete_horizon_ms`, if given, replaces the base timestamp or previous horizon.
    pub fn new(batch: &RecordBatch<'_>, delete_horizon_ms: Option<i64>) -> Self {
        let attributes = batch.attributes();
        let mut builder = BatchBuilder::new()
            .base_offset(batch.base_offset())
            .leader_epoch(batch.partition_leader_epoch())
            .producer(batch.producer_id(), batch.producer_epoch(), batch.base_sequence())
            .transactional(attributes.is_transactional())
            .control(attributes.is_control());
        if let Some(horizon_ms) = delete_horizon_ms {
            builder = builder.delete_horizon(horizon_ms);
        }
        if attributes.timestamp_type() == TimestampType::LogAppendTime {
            builder = builder.log_append_time(batch.max_timestamp());
        }
        Self { builder }
    }

    /// Retains a record. Records must be added in offset order.
    pub fn keep(&mut self, batch: &RecordBatch<'_>, record: &Record<'_>) {
        let delta =
            i32::try_from(record.offset - batch.base_offset()).expect("a record's offset is a delta of 32 bits");
        self.builder.append_fields(delta, record.timestamp, record.key, record.value, record.headers);
    }

    /// Returns the uncompressed batch. Panics if no record was retained.
    pub fn finish(self, batch: &RecordBatch<'_>) -> Vec<u8> {
        assert!(self.builder.record_count() > 0, "no records were retained");
        self.builder.last_offset_delta(batch.last_offset_delta()).build()
    }
}

/// Returns `batch` with all records removed. The header preserves its offsets and sequence numbers.
pub fn without_records(batch: &RecordBatch<'_>) -> [u8; HEADER_LEN] {
    let mut header = *batch.header();
    let before = batch.attributes();
    let attributes = Attributes::default()
        .with_timestamp_type(before.timestamp_type())
        .with_transactional(before.is_transactional())
        .with_control(before.is_control());
    header[LENGTH_AT..LENGTH_AT + 4].copy_from_slice(&LENGTH_MIN.to_be_bytes());
    header[ATTRIBUTES_AT..ATTRIBUTES_AT + 2].copy_from_slice(&attributes.0.to_be_bytes());
    header[BASE_TIMESTAMP_AT..MAX_TIMESTAMP_AT].copy_from_slice(&NO_TIMESTAMP.to_be_bytes());
    header[RECORD_COUNT_AT..].fill(0);
    let crc = crc32c::crc32c(&header[ATTRIBUTES_AT..]);
    header[CRC_AT..ATTRIBUTES_AT].copy_from_slice(&crc.to_be_bytes());
    header
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compression::Compression;
    use crate::record_batch::NewRecord;

    const NOW: i64 = 1_700_000_000_000;

    fn batch(compression: Compression, append_time: Option<i64>) -> Vec<u8> {
        let mut builder = BatchBuilder::new()
            .base_offset(1_000)
            .leader_epoch(5)
            .producer(7, 3, i32::MAX - 2)
            .transactional(true)
            .compression(compression, None);
        if let Some(ms) = append_time {
            builder = builder.log_append_time(ms);
        }
        for number in 0..10_i64 {
            let key = [number as u8];
            let headers: &[(&[u8], Option<&[u8]>)] = &[(b"h", Some(b"1")), (b"none", None)];
            let value = (number % 4 != 0).then_some(&b"value"[..]);
            builder.append(&NewRecord { timestamp: NOW + number % 7, key: Some(&key), value, headers });
        }
        builder.build()
    }

    /// Offset, timestamp, sequence, key, value, number of headers.
    type Fields = (i64, i64, i32, Vec<u8>, Option<Vec<u8>>, usize);

    fn records(bytes: &[u8]) -> Vec<Fields> {
        let (batch, rest) = RecordBatch::split_from(bytes).unwrap();
        assert!(rest.is_empty() && batch.has_valid_crc());
        let payload = batch.decompressed_payload(1 << 20).unwrap();
        let fields = |r: Record<'_>| {
            (r.offset, r.timestamp, r.sequence, r.key.unwrap().to_vec(), r.value.map(<[u8]>::to_vec), r.headers.len())
        };
        batch.records(&payload).map(|record| fields(record.unwrap())).collect()
    }

    #[test]
    fn preserves_retained_records_and_header() {
        for compression in Compression::ALL {
            for append_time in [None, Some(NOW + 99)] {
                let source = batch(compression, append_time);
                let (before, _) = RecordBatch::split_from(&source).unwrap();
                let payload = before.decompressed_payload(1 << 20).unwrap();
                for horizon in [None, Some(NOW + 5_000)] {
                    let mut compacted = CompactedBatchBuilder::new(&before, horizon);
                    let is_retained = |record: &Record<'_>| record.offset % 3 == 0;
                    let expected = before.records(&payload).map(Result::unwrap).filter(is_retained);
                    expected.for_each(|record| compacted.keep(&before, &record));
                    let rewritten = compacted.finish(&before);
                    let expected: Vec<_> = records(&source).into_iter().filter(|r| r.0 % 3 == 0).collect();
                    assert_eq!(records(&rewritten), expected);
                    let (after, _) = RecordBatch::split_from(&rewritten).unwrap();
                    assert_eq!(after.header()[..8], before.header()[..8]);
                    assert_eq!(after.header()[12..16], before.header()[12..16]);
                    assert_eq!(after.header()[23..27], before.header()[23..27], "last offset");
                    assert_eq!(after.header()[43..57], before.header()[43..57], "producer");
                    assert_eq!(after.last_sequence(), before.last_sequence());
                    assert_eq!(after.attributes().has_delete_horizon(), horizon.is_some());
                    assert!(horizon.is_none_or(|ms| after.base_timestamp() == ms));
                    assert_eq!(after.attributes().timestamp_type(), before.attributes().timestamp_type());
                    let largest = append_time.unwrap_or_else(|| expected.iter().map(|r| r.1).max().unwrap());
                    assert_eq!(after.max_timestamp(), largest);
                }
            }
        }
    }

    #[test]
    fn empty_batch_preserves_offsets_and_sequences() {
        let source = batch(Compression::Zstd, None);
        let (before, _) = RecordBatch::split_from(&source).unwrap();
        let bytes = without_records(&before);
        assert_eq!(records(&bytes), []);
        let (after, _) = RecordBatch::split_from(&bytes).unwrap();
        let span = |b: &RecordBatch<'_>| {
            (
                b.base_offset(),
                b.last_offset(),
                b.producer_id(),
                b.producer_epoch(),
                b.base_sequence(),
                b.last_sequence(),
            )
        };
        assert_eq!(span(&after), span(&before));
        assert_eq!((after.base_timestamp(), after.max_timestamp()), (NO_TIMESTAMP, before.max_timestamp()));
        assert!(after.attributes().is_transactional() && after.attributes().compression() == Some(Compression::None));
    }
}
