//! Free disk space accounting, and rejection of appends when the disk is full or an earlier batch was refused.

use crate::io::{Action, LogLevel};
use crate::storage::journal::Journal;
use crate::storage::log::partition_log::PartitionLog;
use crate::storage::log::producer_state::ProducerBatch;
use crate::storage::{AppendError, Volume};
use crate::types::ProducerEpoch;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use corelog_wire::ids::TopicId;

const REJECTED_PRODUCERS_MAX: usize = 1_024;
/// Space that a follower keeps for the records that its leaders accept before they learn that it is nearly full.
const FOLLOWER_HEADROOM_BYTES_MAX: u64 = 32 << 20;

#[derive(Debug, Default)]
pub(super) struct DiskSpace {
    /// Bytes that may still be written before the next measurement.
    pub(super) available: u64,
    pub(super) volume: Option<Volume>,
    reserve_bytes: u64,
    /// Size of the largest batch rejected since the disk became full, or 0.
    rejected_bytes: u64,
    is_reported: bool,
    /// Epoch and sequence of a producer's rejected first batch, by topic, partition and producer id.
    ///
    /// An unknown producer may start at any sequence, so a pipelined successor would otherwise be accepted, and librdkafka
    /// would then consider the rejected batch written.
    rejected_first: BTreeMap<(TopicId, i32, i64), (ProducerEpoch, i32)>,
}

impl DiskSpace {
    pub(super) fn new(reserve_bytes: u64) -> Self {
        Self { available: u64::MAX, reserve_bytes, ..Self::default() }
    }

    /// Returns whether a batch was rejected and would still not fit.
    pub(super) fn is_full(&self) -> bool {
        self.rejected_bytes > 0
    }

    /// Returns whether leaders should stop accepting records that this disk must store.
    pub(super) fn is_low(&self) -> bool {
        self.is_full() || self.available < self.reserve_bytes.min(FOLLOWER_HEADROOM_BYTES_MAX)
    }

    /// Checks that a new batch fits and does not follow a rejected first batch.
    pub(super) fn check_append(
        &mut self,
        log: &PartitionLog,
        bytes: usize,
        producer: Option<ProducerBatch>,
    ) -> Result<(), AppendError> {
        let fits = self.available >= bytes as u64;
        if fits && self.rejected_first.is_empty() {
            return Ok(());
        }
        if let Some(batch) = producer.filter(|batch| !log.producers.contains(batch.producer_id)) {
            let key = (log.topic_id, log.index, batch.producer_id);
            if let Some(&(epoch, sequence)) = self.rejected_first.get(&key)
                && epoch == batch.producer_epoch
                && sequence < batch.base_sequence
            {
                // Once there is space, report the gap so that a producer that dropped the first batch resets.
                let has_space = fits && self.available >= self.rejected_bytes;
                return Err(if has_space {
                    AppendError::OutOfOrderSequence(batch, sequence)
                } else {
                    AppendError::DiskFull
                });
            }
            self.rejected_first.remove(&key);
            if !fits {
                self.record_refusal(log.topic_id, log.index, batch);
            }
        }
        if !fits {
            self.rejected_bytes = self.rejected_bytes.max(bytes as u64);
            return Err(AppendError::DiskFull);
        }
        Ok(())
    }

    /// Remembers the refused batch of an unknown producer, unless an earlier one of its epoch was refused too.
    pub(super) fn record_refusal(&mut self, topic: TopicId, index: i32, batch: ProducerBatch) {
        let (key, first) = ((topic, index, batch.producer_id), (batch.producer_epoch, batch.base_sequence));
        if self.rejected_first.len() >= REJECTED_PRODUCERS_MAX && !self.rejected_first.contains_key(&key) {
            self.rejected_first.pop_first();
        }
        let known = self.rejected_first.entry(key).or_insert(first);
        if known.0 < first.0 || known.0 == first.0 && known.1 > first.1 {
            *known = first;
        }
    }

    /// Forgets a producer's refused batch, because another leader has accepted its records.
    pub(super) fn forget_refusal(&mut self, log: &PartitionLog, producer_id: i64) {
        self.rejected_first.remove(&(log.topic_id, log.index, producer_id));
    }

    /// Divides `free_bytes` between the reserve, journal growth (at most half of the rest) and producers.
    pub(super) fn update(&mut self, volume: Volume, free_bytes: u64, journal: &mut Journal, actions: &mut Vec<Action>) {
        self.volume = Some(volume);
        let usable = free_bytes.saturating_sub(self.reserve_bytes);
        let growth = journal.growth_bytes();
        let may_grow = usable / 2 >= growth;
        journal.set_may_grow(may_grow);
        self.available = if may_grow { usable - growth } else { usable };
        if self.is_reported && self.available >= self.rejected_bytes {
            (self.rejected_bytes, self.is_reported) = (0, false);
            let message = String::from("the disk has free space again: accepting produce requests");
            actions.push(Action::Log { level: LogLevel::Warn, message });
        }
    }

    /// Logs an error once each time the disk becomes full.
    pub(super) fn report_if_full(&mut self, actions: &mut Vec<Action>) {
        if self.is_full() && !core::mem::replace(&mut self.is_reported, true) {
            let message = format!(
                "the data directory's file system is full ({} MiB reserved): rejecting produce requests until space \
                 is freed",
                self.reserve_bytes >> 20
            );
            actions.push(Action::Log { level: LogLevel::Error, message });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::TopicConfig;
    use crate::storage::PartitionId;

    #[test]
    fn refused_first_batch_blocks_its_successors() {
        let log = PartitionLog::new(PartitionId(0), TopicId([1; 16]), "t".into(), 0, 4_096, TopicConfig::default());
        let batch = |epoch, sequence| ProducerBatch::new(7, ProducerEpoch(epoch), sequence, 0).unwrap();
        let refused = || {
            let mut disk = DiskSpace::new(0);
            [3, 4].into_iter().for_each(|sequence| disk.record_refusal(log.topic_id, 0, batch(0, sequence)));
            disk
        };
        let check = |mut disk: DiskSpace, batch| disk.check_append(&log, 100, Some(batch));
        assert_eq!(check(refused(), batch(0, 4)), Err(AppendError::OutOfOrderSequence(batch(0, 4), 3)));
        assert_eq!(check(refused(), batch(0, 3)), Ok(()), "the retry");
        assert_eq!(check(refused(), batch(1, 5)), Ok(()), "a new epoch");
        let mut replicated = refused();
        replicated.forget_refusal(&log, 7);
        assert_eq!(check(replicated, batch(0, 9)), Ok(()), "another leader accepted the batch");
    }
}
