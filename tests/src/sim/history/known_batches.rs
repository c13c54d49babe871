//! Cache of verified batches.
//!
//! Every reader fetches the same batches. One with known offsets and the same valid CRC needs no per-record check.

use std::collections::BTreeMap;

use corelog_wire::record_batch::RecordBatch;

/// The checksum and the last offset of each batch of a partition, by its first offset.
#[derive(Clone, Debug, Default)]
pub(super) struct KnownBatches(BTreeMap<i64, (u32, i64)>);

impl KnownBatches {
    /// Marks a batch as verified.
    pub(super) fn insert(&mut self, batch: &RecordBatch<'_>) {
        self.0.insert(batch.base_offset(), (batch.crc(), batch.last_offset()));
    }

    /// Returns true if the batch was verified and its CRC is valid.
    pub(super) fn contains(&self, batch: &RecordBatch<'_>) -> bool {
        self.0.get(&batch.base_offset()) == Some(&(batch.crc(), batch.last_offset())) && batch.has_valid_crc()
    }

    /// Evicts batches that end at or after `offset`.
    pub(super) fn forget_from(&mut self, offset: i64) {
        self.0.retain(|_, (_, last)| *last < offset);
    }
}
