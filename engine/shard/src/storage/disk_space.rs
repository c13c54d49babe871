//! How much the disk still has for producers, and who is told when that is too little.
//!
//! Invariant: the operator hears of a full disk once, and again when the largest batch that was refused would fit.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;

use crate::io::{Action, LogLevel};
use crate::storage::PartitionId;
use crate::storage::log::producer_state::ProducerBatch;
use crate::storage::store::{AppendRefused, Logs, Volume};

/// What was refused since the disk is full.
#[derive(Debug, Default)]
pub(super) struct FullDisk {
    /// The largest batch; nothing was refused if that is 0.
    refused_bytes: u64,
    is_told: bool,
    refused_first: RefusedFirst,
}

/// So many producers are remembered whose first batch was refused.
const REFUSED_FIRST_MAX: usize = 1_024;

/// By partition and producer, of which nothing is stored there: epoch and sequence of the first batch that was refused. What was
/// sent behind it may be smaller, or come when there is space again, and a log takes any sequence as a producer's first: then
/// librdkafka would count the refused one as written.
type RefusedFirst = BTreeMap<(TopicId, i32, i64), (i16, i32)>;

impl FullDisk {
    /// Whether batches were refused, and would be again.
    pub(super) fn is_full(&self) -> bool {
        self.refused_bytes > 0
    }

    /// Refuses a batch of so many bytes.
    pub(super) fn refuse(&mut self, bytes: usize) -> AppendRefused {
        self.refused_bytes = self.refused_bytes.max(bytes as u64);
        let message = "the data directory's file system is full".to_string();
        AppendRefused { error: ErrorCode::KAFKA_STORAGE_ERROR, message }
    }
}

impl Logs {
    /// Whether a batch, which is new, may be stored.
    ///
    /// # Errors
    /// There is no room for it, or was none for what comes before it.
    pub(super) fn take_room(
        &mut self,
        id: PartitionId,
        bytes: usize,
        producer: Option<ProducerBatch>,
    ) -> Result<(), AppendRefused> {
        let has_room = self.disk_room >= bytes as u64;
        if has_room && self.full_disk.refused_first.is_empty() {
            return Ok(());
        }
        let partition = self.partition(id);
        let key = |batch: &ProducerBatch| (partition.topic_id, partition.index, batch.producer_id);
        let first = producer.filter(|batch| !partition.producers.knows(batch.producer_id));
        let first = first.map(|batch| (key(&batch), (batch.producer_epoch, batch.base_sequence)));
        let FullDisk { refused_first, refused_bytes, .. } = &mut self.full_disk;
        let before = first.and_then(|(key, (epoch, _))| refused_first.get(&key).filter(|refused| refused.0 == epoch));
        if before.is_some_and(|before| first.is_some_and(|(_, batch)| batch > *before)) {
            let message = "there was no space for what this producer sent before".to_string();
            // A producer that has given that up begins anew when it hears of the gap.
            let is_over = has_room && self.disk_room >= *refused_bytes;
            let error = if is_over { ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER } else { ErrorCode::KAFKA_STORAGE_ERROR };
            return Err(AppendRefused { error, message });
        }
        if let Some((key, batch)) = first {
            refused_first.remove(&key);
            if !has_room {
                if refused_first.len() >= REFUSED_FIRST_MAX {
                    refused_first.pop_first();
                }
                refused_first.insert(key, batch);
            }
        }
        if has_room { Ok(()) } else { Err(self.full_disk.refuse(bytes)) }
    }

    /// What the host measured of the file system, of which these logs may take `bytes`: those of other shards lie on it
    /// too. What is dirty has no place in it yet. The journal grows only where as much again as it may take is left to
    /// producers.
    pub fn set_free_bytes(&mut self, volume: Volume, bytes: u64, actions: &mut Vec<Action>) {
        self.volume = Some(volume);
        // Whatever the file system says of itself: there may be a quota.
        let bytes = if self.write_back.is_out_of_space() || self.journal.is_stuck() { 0 } else { bytes };
        let room = bytes.saturating_sub(self.dirty_bytes).saturating_sub(self.limits.reserve_bytes);
        let growth = self.journal.growth_bytes();
        let may_grow = room / 2 >= growth;
        self.journal.set_may_grow(may_grow);
        self.disk_room = if may_grow { room - growth } else { room };
        if self.full_disk.is_told && self.disk_room >= self.full_disk.refused_bytes {
            (self.full_disk.refused_bytes, self.full_disk.is_told) = (0, false);
            Self::log(actions, LogLevel::Warn, String::from("there is space again: produce requests are taken"));
        }
    }

    /// There is room for so many bytes on the disk, in a test.
    #[cfg(test)]
    pub(crate) fn set_disk_room(&mut self, bytes: u64) {
        self.disk_room = bytes;
    }

    /// Says that the disk is full, unless that was said.
    pub(super) fn tell_of_full_disk(&mut self, actions: &mut Vec<Action>) {
        if !self.full_disk.is_full() || core::mem::replace(&mut self.full_disk.is_told, true) {
            return;
        }
        let message = format!(
            "the data directory's file system is full but for a reserve of {} MiB: produce requests are refused until \
             retention or you make space",
            self.limits.reserve_bytes >> 20
        );
        Self::log(actions, LogLevel::Error, message);
    }
}
