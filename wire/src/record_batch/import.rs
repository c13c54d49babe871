//! Corelog's extension of Produce that appends the batches of another cluster at their original offsets.
//!
//! A request with `acks` = [`ACKS_IMPORT`] and no transactional id has, for each partition, an [`ImportHeader`] followed
//! by any number of batches that went through [`prepare`]. The response comes as for `acks=all`, and its base offset is
//! the committed log end offset. Brokers without the extension fail the request with `INVALID_REQUIRED_ACKS`.

use super::checksum::{crc_of, crc_with_new_head};
use super::{
    ATTRIBUTES_AT, BASE_TIMESTAMP_AT, CRC_AT, HEADER_LEN, LENGTH_AT, LENGTH_MIN, MAGIC, MAGIC_AT, PRODUCER_EPOCH_AT,
    PRODUCER_ID_AT, RECORD_COUNT_AT, RecordBatch, field, set_base_offset, set_leader_epoch,
};

/// The `acks` value of an import.
pub const ACKS_IMPORT: i16 = -100;

/// The bit that is set in every imported producer id. Brokers allocate ids from 0 and never reach it.
pub const IMPORTED_PRODUCER_BIT: i64 = 1 << 62;

/// The topic config that makes a topic accept imports and nothing else.
pub const ACTIVE_CONFIG: &str = "corelog.migration.active";

/// The topic config that identifies the source of an imported topic.
pub const SOURCE_CONFIG: &str = "corelog.migration.source";

/// The position of imported batches in the source log. Encoded as two big-endian integers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ImportHeader {
    /// The source has no other records between this offset and the first batch. A log that ends below it is not changed.
    pub from: i64,
    /// The source's log start offset. Without batches, a value above the log end means that the source log is empty.
    pub log_start: i64,
}

impl ImportHeader {
    /// Returns the encoding.
    pub fn to_bytes(self) -> [u8; 16] {
        let mut bytes = [0; 16];
        bytes[..8].copy_from_slice(&self.from.to_be_bytes());
        bytes[8..].copy_from_slice(&self.log_start.to_be_bytes());
        bytes
    }

    /// Splits a partition's records into the header and the batches. Returns `None` if they are too short.
    pub fn split_from(records: &[u8]) -> Option<(Self, &[u8])> {
        let (header, batches) = records.split_first_chunk::<16>()?;
        let from = i64::from_be_bytes(field(header, 0));
        let log_start = i64::from_be_bytes(field(header, 8));
        Some((Self { from, log_start }, batches))
    }
}

/// Returns the header of a source batch with the target's leader epoch and an imported producer id.
///
/// The CRC is derived from the old one, so a corrupt batch stays detectable.
pub fn prepare(batch: &RecordBatch<'_>, leader_epoch: i32) -> [u8; HEADER_LEN] {
    let old = batch.header();
    let mut new = *batch.header();
    set_leader_epoch(&mut new, leader_epoch);
    if batch.producer_id() >= 0 {
        let producer_id = batch.producer_id() | IMPORTED_PRODUCER_BIT;
        new[PRODUCER_ID_AT..PRODUCER_EPOCH_AT].copy_from_slice(&producer_id.to_be_bytes());
        let crc = crc_with_new_head(batch.crc(), &old[ATTRIBUTES_AT..], &new[ATTRIBUTES_AT..], batch.payload().len());
        new[CRC_AT..ATTRIBUTES_AT].copy_from_slice(&crc.to_be_bytes());
    }
    new
}

/// Returns a batch without records, timestamps or producer that occupies `offset`.
pub fn empty_batch(offset: i64, leader_epoch: i32) -> [u8; HEADER_LEN] {
    let mut header = [0; HEADER_LEN];
    set_base_offset(&mut header, offset);
    set_leader_epoch(&mut header, leader_epoch);
    header[LENGTH_AT..LENGTH_AT + 4].copy_from_slice(&LENGTH_MIN.to_be_bytes());
    header[MAGIC_AT] = MAGIC.cast_unsigned();
    // Each of these fields is -1.
    header[BASE_TIMESTAMP_AT..RECORD_COUNT_AT].fill(0xff);
    let crc = crc_of(&header[ATTRIBUTES_AT..]);
    header[CRC_AT..ATTRIBUTES_AT].copy_from_slice(&crc.to_be_bytes());
    header
}

#[cfg(test)]
mod tests {
    use super::super::{BatchBuilder, NewRecord};
    use super::*;

    #[test]
    fn prepare_preserves_the_validity_of_the_crc() {
        let mut builder = BatchBuilder::new().base_offset(9).leader_epoch(40).producer(7, 1, 0);
        builder.append(&NewRecord { timestamp: 5, key: None, value: Some(b"value"), headers: &[] });
        let mut bytes = builder.build();
        for is_valid in [true, false] {
            let (source, _) = RecordBatch::split_from(&bytes).unwrap();
            let prepared = [&prepare(&source, 2), source.payload()].concat();
            let (batch, _) = RecordBatch::split_from(&prepared).unwrap();
            assert_eq!((batch.base_offset(), batch.partition_leader_epoch()), (9, 2));
            assert_eq!((batch.producer_id(), batch.has_valid_crc()), (IMPORTED_PRODUCER_BIT + 7, is_valid));
            bytes[HEADER_LEN + 8] ^= 1;
        }
    }

    #[test]
    fn empty_batch_is_valid() {
        let bytes = empty_batch(99, 3);
        let (batch, _) = RecordBatch::split_from(&bytes).unwrap();
        assert!(batch.has_valid_crc());
        assert_eq!((batch.next_offset(), batch.record_count(), batch.producer_id()), (100, 0, -1));
    }
}
