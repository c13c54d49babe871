//! Journals the high watermarks of replicated partitions.
//!
//! After a crash, a replica must know which of its records were committed, or it would truncate them for a leader that has lost
//! them. The last checkpoint can be minutes old. No acknowledgement waits for these entries.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::Buf;
use corelog_base::types::{Instant, LeaderEpoch, Micros, Offset};
use corelog_wire::ids::TopicId;
use corelog_wire::record_batch::crc_of;

use crate::journal::{EntryKind, Journal, NewEntry};
use crate::log::partition_log::PartitionLog;
use crate::log_table::LogTable;
use crate::{Durability, PartitionId};

/// The least time between two entries.
const INTERVAL: Micros = Micros::from_millis(100);
/// Keeps an entry within two blocks. More partitions take turns.
const PARTITIONS_PER_ENTRY_MAX: usize = 256;
/// A topic id, a partition index and an offset.
const PARTITION_BYTES: usize = 16 + 4 + 8;

/// The partitions whose high watermark has changed since it was journaled.
#[derive(Debug, Default)]
pub(crate) struct HighWatermarks {
    changed: VecDeque<PartitionId>,
    next_entry: Instant,
}

impl HighWatermarks {
    /// Sets [`PartitionLog::high_watermark_hint`].
    #[inline]
    pub(crate) fn set(&mut self, log: &mut PartitionLog, offset: Offset) {
        if !log.is_high_watermark_queued && offset != log.high_watermark_hint {
            log.is_high_watermark_queued = true;
            self.changed.push_back(log.id());
        }
        log.high_watermark_hint = offset;
    }

    #[inline]
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        if self.changed.is_empty() { None } else { Some(self.next_entry) }
    }

    /// Cancels further entries. The final checkpoint has the high watermarks.
    pub(crate) fn stop(&mut self) {
        self.next_entry = Instant::MAX;
    }

    #[inline]
    pub(crate) fn poll(&mut self, now: Instant, partitions: &mut LogTable, journal: &mut Journal) {
        if !self.changed.is_empty() && self.next_entry <= now {
            self.next_entry = now + INTERVAL;
            self.append_entry(partitions, journal);
        }
    }

    #[cold]
    fn append_entry(&mut self, partitions: &mut LogTable, journal: &mut Journal) {
        let count = self.changed.len().min(PARTITIONS_PER_ENTRY_MAX);
        if !journal.has_capacity(count * PARTITION_BYTES) {
            return;
        }

        let mut payload = Vec::with_capacity(count * PARTITION_BYTES);
        for id in self.changed.drain(..count) {
            let Some(log) = partitions.get_mut(id) else { continue };
            log.is_high_watermark_queued = false;

            // The entry of a truncation has the new high watermark, and may already be in the journal.
            if log.is_replicated && !log.is_truncating() {
                payload.extend_from_slice(&log.topic_id().0);
                payload.extend_from_slice(&log.index().to_le_bytes());
                payload.extend_from_slice(&log.high_watermark_hint.0.to_le_bytes());
            }
        }
        if payload.is_empty() {
            return;
        }

        // The entry belongs to no topic, so its corruption is no loss.
        let entry = NewEntry {
            kind: EntryKind::HighWatermarks,
            level: Durability::Memory,
            topic_id: [0; 16],
            partition: 0,
            leader_epoch: LeaderEpoch(0),
            base_offset: Offset(0),
            last_offset: Offset(0),
            segment_base_offset: Offset(0),
            payload_crc: crc_of(&payload),
        };
        journal.append(entry, &[&payload]);
    }
}

/// Returns each partition in the payload of an entry, with its high watermark.
pub(crate) fn decode(payload: &[u8]) -> impl Iterator<Item = ((TopicId, i32), Offset)> {
    payload.as_chunks::<PARTITION_BYTES>().0.iter().map(|entry| {
        let mut bytes = entry.as_slice();
        let topic_id = TopicId(bytes.get_u128().to_be_bytes());
        let index = bytes.get_i32_le();
        ((topic_id, index), Offset(bytes.get_i64_le()))
    })
}
