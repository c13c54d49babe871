//! Transaction tracking during compaction (Kafka's `CleanedTransactionMetadata`).
//!
//! A marker is retained while its transaction has data, and then until its delete horizon, so that a consumer that read
//! the data still sees the outcome.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use corelog_base::types::Offset;
use corelog_wire::record_batch::{ControlRecord, ControlType, RecordBatch};

use crate::AbortedTransaction;

/// The transactions open at the current position of a forward scan.
#[derive(Debug, Default)]
pub(super) struct Transactions {
    /// Aborted transactions not yet reached, ordered by first offset.
    ahead: VecDeque<AbortedTransaction>,
    /// Producers in a transaction that will be aborted, and whether data of it was seen.
    aborted: BTreeMap<i64, (AbortedTransaction, bool)>,
    /// Producers with data in a transaction that will be committed.
    committed: BTreeSet<i64>,
    /// The aborted transactions that have ended and had data. As in Kafka, their index entries outlive it by one pass.
    pub(super) retained: Vec<AbortedTransaction>,
}

impl Transactions {
    /// Prepares for the next segment. `aborted` must list every aborted transaction that overlaps it.
    pub(super) fn begin_segment(&mut self, mut aborted: Vec<AbortedTransaction>) {
        aborted.sort_by_key(|a| a.first_offset);
        self.ahead = aborted.into();
    }

    /// Advances past a batch. Returns whether it is discardable: aborted data, or a marker without data.
    pub(super) fn advance_past(&mut self, batch: &RecordBatch<'_>, payload: &[u8]) -> bool {
        while let Some(next) = self.ahead.pop_front_if(|next| next.first_offset <= Offset(batch.last_offset())) {
            self.aborted.entry(next.producer_id).or_insert((next, false));
        }

        let producer_id = batch.producer_id();
        if batch.attributes().is_control() {
            // A batch without a record was emptied earlier, and kept for its producer.
            let Some(Ok(record)) = batch.records(payload).next() else { return true };
            return match ControlRecord::parse(&record).map(|control| control.control_type) {
                Some(ControlType::Abort) => match self.aborted.remove(&producer_id) {
                    Some((aborted, true)) => {
                        self.retained.push(aborted);
                        false
                    }
                    Some((_, false)) | None => true,
                },
                Some(ControlType::Commit) => !self.committed.remove(&producer_id),
                _ => false,
            };
        }

        if !batch.attributes().is_transactional() {
            return false;
        }

        match self.aborted.get_mut(&producer_id) {
            Some((_, has_data)) => {
                *has_data = true;
                true
            }
            None => {
                self.committed.insert(producer_id);
                false
            }
        }
    }
}
