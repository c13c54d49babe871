//! Corelog's extension of Produce that appends the batches of another cluster at their original offsets.
//!
//! A request with `acks` = [`ACKS_IMPORT`] and no transactional id has, for each partition, an [`ImportHeader`] followed
//! by any number of batches that went through [`prepare`]. The response comes as for `acks=all`, and its base offset is
//! the committed log end offset. Brokers without the extension fail the request with `INVALID_REQUIRED_ACKS`.

use alloc::vec::Vec;

use super::checksum::{crc_of, crc_with_new_head};
use super::{
    ATTRIBUTES_AT, BASE_TIMESTAMP_AT, CRC_AT, HEADER_LEN, LENGTH_AT, LENGTH_MIN, MAGIC, MAGIC_AT, PRODUCER_EPOCH_AT,
    PRODUCER_ID_AT, RECORD_COUNT_AT, RecordBatch, field, set_base_offset, set_leader_epoch,
};

/// The `acks` value of an import.
pub const ACKS_IMPORT: i16 = -100;

/// The bit that is set in every imported producer id. Brokers allocate ids from 0 and never reach it.
pub const IMPORTED_PRODUCER_BIT: i64 = 1 << 62;

/// 2^62 divided by the golden ratio. Modulo 2^62, its first million multiples are more than 2^40 apart.
const PRODUCER_ID_STEP: i64 = 0x278d_de6e_5fd2_9f05;
/// The steps by which each mirror epoch shifts producer ids. Those in between are for chains of copies.
const STEPS_PER_EPOCH: i64 = 64;

/// The topic config that makes a topic accept imports and nothing else.
pub const ACTIVE_CONFIG: &str = "corelog.migration.active";

/// The topic config that identifies the source of an imported topic.
pub const SOURCE_CONFIG: &str = "corelog.migration.source";

/// The position of imported batches in the source log. Encoded as big-endian 64-bit integers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ImportHeader {
    /// The topic's [mirror epoch](crate::mirror). It is encoded negated, and omitted if it is 0.
    pub epoch: u32,
    /// The source has no other records between this offset and the first batch. A log that ends below it is not changed.
    pub from: i64,
    /// The source's log start offset. Without batches, a value above the log end means that the source log is empty.
    pub log_start: i64,
}

impl ImportHeader {
    /// Returns the header of an import that changes nothing. Its response has the offsets of the log.
    pub fn probe(epoch: u32) -> Self {
        Self { epoch, from: i64::MAX, log_start: 0 }
    }

    /// Returns the encoding.
    pub fn to_bytes(self) -> Vec<u8> {
        let epoch = (self.epoch > 0).then_some(-i64::from(self.epoch));
        epoch.into_iter().chain([self.from, self.log_start]).flat_map(i64::to_be_bytes).collect()
    }

    /// Splits a partition's records into the header and the batches. Returns `None` if they are too short.
    pub fn split_from(records: &[u8]) -> Option<(Self, &[u8])> {
        let (first, rest) = records.split_first_chunk::<8>()?;
        let epoch = u32::try_from(i64::from_be_bytes(*first).saturating_neg()).unwrap_or(0);
        let records = if epoch > 0 { rest } else { records };

        let (header, batches) = records.split_first_chunk::<16>()?;
        let from = i64::from_be_bytes(field(header, 0));
        let log_start = i64::from_be_bytes(field(header, 8));
        Some((Self { epoch, from, log_start }, batches))
    }
}

/// Returns the id that a producer of the source has in a copy with this mirror epoch.
///
/// The source's log may have both its own producers and imported ones, and the target's log those of earlier epochs. Each
/// of these sets is shifted to a range of its own.
pub fn imported_producer_id(id: i64, mirror_epoch: u32) -> i64 {
    let steps = i64::from(mirror_epoch) * STEPS_PER_EPOCH + i64::from(id >= IMPORTED_PRODUCER_BIT);
    let shifted = id.wrapping_add(steps.wrapping_mul(PRODUCER_ID_STEP));
    IMPORTED_PRODUCER_BIT | (shifted & (IMPORTED_PRODUCER_BIT - 1))
}

/// Returns the header of a source batch with the target's leader epoch and an imported producer id.
///
/// The CRC is derived from the old one, so a corrupt batch stays detectable.
pub fn prepare(batch: &RecordBatch<'_>, leader_epoch: i32, mirror_epoch: u32) -> [u8; HEADER_LEN] {
    let old = batch.header();
    let mut new = *batch.header();
    set_leader_epoch(&mut new, leader_epoch);
    if batch.producer_id() >= 0 {
        let producer_id = imported_producer_id(batch.producer_id(), mirror_epoch);
        new[PRODUCER_ID_AT..PRODUCER_EPOCH_AT].copy_from_slice(&producer_id.to_be_bytes());
        let crc = crc_with_new_head(batch.crc(), &old[ATTRIBUTES_AT..], &new[ATTRIBUTES_AT..], batch.payload().len());
        new[CRC_AT..ATTRIBUTES_AT].copy_from_slice(&crc.to_be_bytes());
    }
    new
}

/// Returns whether two batches are equal apart from the fields that [`prepare`] changes.
pub fn is_same_batch(a: &RecordBatch<'_>, b: &RecordBatch<'_>) -> bool {
    let kept = [0..LENGTH_AT, ATTRIBUTES_AT..PRODUCER_ID_AT, PRODUCER_EPOCH_AT..HEADER_LEN];
    kept.into_iter().all(|range| a.header()[range.clone()] == b.header()[range]) && a.payload() == b.payload()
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
            let prepared = [&prepare(&source, 2, 0), source.payload()].concat();
            let (batch, _) = RecordBatch::split_from(&prepared).unwrap();
            assert_eq!((batch.base_offset(), batch.partition_leader_epoch()), (9, 2));
            assert_eq!((batch.producer_id(), batch.has_valid_crc()), (IMPORTED_PRODUCER_BIT + 7, is_valid));
            bytes[HEADER_LEN + 8] ^= 1;
        }
    }

    #[test]
    fn copies_of_copies_keep_producers_apart() {
        // Each cluster adds its own producers. Version 0.4.0 imported the first two.
        const OWN: [i64; 3] = [0, 1, 1 << 32];
        let mut ids = alloc::vec![IMPORTED_PRODUCER_BIT, IMPORTED_PRODUCER_BIT + 1];
        for _ in 0..200 {
            ids = ids.into_iter().chain(OWN).map(|id| imported_producer_id(id, 0)).collect();
        }

        // Each fail-back appends to the same log.
        for epoch in 4..10_000 {
            ids.extend(OWN.map(|id| imported_producer_id(id, epoch)));
        }
        ids.sort_unstable();
        assert!(ids[0] >= IMPORTED_PRODUCER_BIT && ids.windows(2).all(|pair| pair[0] < pair[1]));
    }

    #[test]
    fn header_has_an_epoch_only_if_needed() {
        for (epoch, len) in [(0, 16), (1, 24), (u32::MAX, 24)] {
            let header = ImportHeader { epoch, from: 0, log_start: 5 };
            let bytes = header.to_bytes();
            assert_eq!((bytes.len(), ImportHeader::split_from(&bytes)), (len, Some((header, &[][..]))));
            assert_eq!(ImportHeader::split_from(&bytes[..len - 1]), None);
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
