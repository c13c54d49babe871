//! Fetch results and record iteration.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use corelog_wire::api::fetch::PartitionData;
use corelog_wire::record_batch::{ControlRecord, ControlType, Record, RecordBatch, batches};

use crate::limits::DECOMPRESSED_BATCH_BYTES_MAX;

/// The fetch result for one partition.
#[derive(Clone, Debug)]
pub struct Fetched {
    /// The topic.
    pub topic: Arc<str>,
    /// The partition.
    pub partition: i32,
    /// The requested fetch offset.
    pub from: i64,
    /// The offset of the next fetch.
    pub next: i64,
    /// The leader epoch of the last batch that was read, or -1.
    pub leader_epoch: i32,
    /// The readable end of the log: the last stable offset under read_committed, otherwise the high watermark.
    pub end: i64,
    /// The high watermark.
    pub high_watermark: i64,
    /// The log start offset, or -1.
    pub log_start: i64,
    /// Raw batches. The first may start before `from`, and the last may be truncated.
    pub records: Bytes,
    /// Limit on the decompressed size of a batch in [`Self::records`].
    pub decompressed_bytes_max: usize,
    /// Aborted transactions as `(first offset, producer id)`.
    pub(super) aborted: Vec<(i64, i64)>,
    pub(super) check_crcs: bool,
    pub(super) assignment_id: u64,
}

/// A corrupt or undecodable batch.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the batch at offset {offset} cannot be read: {reason}")]
pub struct RecordsError {
    /// The batch's base offset, or the last known offset if its header is unreadable.
    pub offset: i64,
    /// Description of the problem.
    pub reason: String,
}

impl Fetched {
    /// Builds the result of a fetch at offset `from`. `data` must borrow from `frame`.
    pub fn new(topic: Arc<str>, from: i64, frame: &Bytes, data: &PartitionData<'_>, read_committed: bool) -> Self {
        let records = data.records.and_then(|records| records.as_slice()).unwrap_or(&[]);

        // Parse only the batch headers here. Records are decoded on demand.
        let mut next = from;
        let mut leader_epoch = -1;
        for batch in batches(records).map_while(Result::ok) {
            next = next.max(batch.next_offset());
            leader_epoch = batch.partition_leader_epoch();
        }

        let has_stable_end = read_committed && data.last_stable_offset >= 0;
        let end = if has_stable_end { data.last_stable_offset } else { data.high_watermark };

        let mut aborted = Vec::new();
        if read_committed && let Some(transactions) = data.aborted_transactions {
            aborted.extend(transactions.iter().map(|aborted| (aborted.first_offset, aborted.producer_id)));
        }

        Self {
            topic,
            partition: data.partition_index,
            from,
            next,
            leader_epoch,
            end,
            high_watermark: data.high_watermark,
            log_start: data.log_start_offset,
            records: frame.slice_ref(records),
            decompressed_bytes_max: DECOMPRESSED_BATCH_BYTES_MAX,
            aborted,
            check_crcs: true,
            assignment_id: 0,
        }
    }

    /// Returns whether this fetch reached the readable end of the log.
    pub fn is_at_end(&self) -> bool {
        self.next >= self.end
    }

    /// Calls `visit` on each record until it breaks. Skips control records, aborted transactions and offsets below
    /// `from`.
    ///
    /// # Errors
    /// If a batch is corrupt. All earlier records have been visited.
    pub fn records<B>(
        &self,
        mut visit: impl FnMut(&Record<'_>) -> ControlFlow<B>,
    ) -> Result<ControlFlow<B>, RecordsError> {
        self.walk(false, |record, _, _| visit(record))
    }

    /// Like [`Self::records`], but also visits the records of aborted transactions if `includes_aborted` is set. `visit`
    /// also gets the record's batch, and whether it is aborted, which only a read_committed fetch can tell.
    ///
    /// # Errors
    /// If a batch is corrupt. All earlier records have been visited.
    pub fn walk<B>(
        &self,
        includes_aborted: bool,
        mut visit: impl FnMut(&Record<'_>, &RecordBatch<'_>, bool) -> ControlFlow<B>,
    ) -> Result<ControlFlow<B>, RecordsError> {
        // In descending order, so that the transaction that starts next is the last element.
        let mut aborted = self.aborted.clone();
        aborted.sort_unstable_by(|a, b| b.cmp(a));
        // Producers that are inside an aborted transaction at the current offset.
        let mut aborting = BTreeSet::new();

        let mut offset = self.from;
        for batch in batches(&self.records) {
            let batch = batch.map_err(|error| RecordsError { offset, reason: error.to_string() })?;
            offset = batch.base_offset();
            let fault = |reason: String| RecordsError { offset, reason };
            if self.check_crcs && !batch.has_valid_crc() {
                return Err(fault("CRC mismatch".to_owned()));
            }

            while let Some((_, producer_id)) = aborted.pop_if(|(first, _)| *first <= batch.last_offset()) {
                aborting.insert(producer_id);
            }

            // The marker of an aborted transaction is read, because it ends the transaction.
            let attributes = batch.attributes();
            let is_aborted = attributes.is_transactional() && aborting.contains(&batch.producer_id());
            if (is_aborted && !includes_aborted && !attributes.is_control()) || batch.last_offset() < self.from {
                continue;
            }

            let payload =
                batch.decompressed_payload(self.decompressed_bytes_max).map_err(|error| fault(error.to_string()))?;
            for record in batch.records(&payload).with_any_offsets() {
                let record = record.map_err(|error| fault(error.to_string()))?;
                if attributes.is_control() {
                    let control = ControlRecord::parse(&record);
                    if control.is_some_and(|control| control.control_type == ControlType::Abort) {
                        aborting.remove(&batch.producer_id());
                    }
                } else if record.offset >= self.from
                    && let ControlFlow::Break(value) = visit(&record, &batch, is_aborted)
                {
                    return Ok(ControlFlow::Break(value));
                }
            }
        }
        Ok(ControlFlow::Continue(()))
    }
}
