//! Journals the high watermarks of replicated partitions.
//!
//! After a crash, a replica must know which of its records were committed, or it would truncate them for a leader that has lost
//! them. The last checkpoint can be minutes old. No acknowledgement waits for these entries.

use alloc::collections::VecDeque;

use corelog_base::types::{Instant, Micros, Offset};

use crate::journal::{EntryKind, Journal, NewEntry};
use crate::log::partition_log::PartitionLog;
use crate::log_table::LogTable;
use crate::retention::log_start_entry;
use crate::{Durability, PartitionId};

/// The time between two rounds of entries.
const INTERVAL: Micros = Micros::from_millis(100);
/// Limits the entries to 110 KiB per second. More partitions take turns.
const ENTRIES_PER_ROUND_MAX: usize = 128;

/// The partitions whose high watermark has changed since it was journaled.
#[derive(Debug, Default)]
pub(crate) struct HighWatermarks {
    changed: VecDeque<PartitionId>,
    next_round: Instant,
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
        if self.changed.is_empty() { None } else { Some(self.next_round) }
    }

    /// Cancels further rounds. The final checkpoint has the high watermarks.
    pub(crate) fn stop(&mut self) {
        self.next_round = Instant::MAX;
    }

    #[inline]
    pub(crate) fn poll(&mut self, now: Instant, partitions: &mut LogTable, journal: &mut Journal) {
        if !self.changed.is_empty() && self.next_round <= now {
            self.next_round = now + INTERVAL;
            self.append_round(partitions, journal);
        }
    }

    #[cold]
    fn append_round(&mut self, partitions: &mut LogTable, journal: &mut Journal) {
        for _ in 0..ENTRIES_PER_ROUND_MAX {
            let Some(id) = self.changed.pop_front_if(|_| journal.has_capacity(0)) else { return };
            let Some(log) = partitions.get_mut(id) else { continue };
            log.is_high_watermark_queued = false;

            // The entry of a truncation has the new high watermark, and may already be in the journal.
            if log.is_replicated && !log.is_truncating() {
                let entry = log_start_entry(log, log.high_watermark_hint);
                journal.append(NewEntry { kind: EntryKind::HighWatermark, level: Durability::Memory, ..entry }, &[]);
            }
        }
    }
}
