//! Concurrency limit for background writes (write-back, compaction, index repair).
//!
//! A job holds a slot and an exclusive lock on its partition's directory.

use crate::PartitionId;
use crate::log::partition_log::PartitionLog;
use crate::log_table::LogTable;
use crate::removal::Removals;

const JOBS_MAX: usize = 8;
/// The limit during shutdown, when journal latency no longer matters.
const SHUTDOWN_JOBS_MAX: usize = 32;

#[derive(Debug, Default)]
pub(crate) struct JobSlots {
    in_use: usize,
    pub(crate) is_stopping: bool,
}

impl JobSlots {
    pub(crate) fn in_use(&self) -> usize {
        self.in_use
    }

    pub(crate) fn is_full(&self) -> bool {
        self.in_use >= JOBS_MAX
    }

    /// Returns whether another bulk write may start.
    pub(crate) fn has_capacity(&self) -> bool {
        if self.is_stopping { self.in_use < SHUTDOWN_JOBS_MAX } else { !self.is_full() }
    }

    /// Takes a slot and locks the partition's directory.
    pub(crate) fn acquire(&mut self, log: &mut PartitionLog) {
        assert!(!log.busy, "a partition has one job at a time");
        log.busy = true;
        self.in_use += 1;
    }

    /// Returns the slot and unlocks the directory.
    pub(crate) fn release(&mut self, id: PartitionId, partitions: &mut LogTable, removals: &mut Removals) {
        self.release_slot();
        Self::unlock(id, partitions, removals);
    }

    /// Returns only the slot. The directory stays locked until [`Self::unlock`].
    pub(crate) fn release_slot(&mut self) {
        self.in_use -= 1;
    }

    /// Unlocks a directory, which allows its removal if the partition was deleted meanwhile.
    pub(crate) fn unlock(id: PartitionId, partitions: &mut LogTable, removals: &mut Removals) {
        match partitions.get_mut(id) {
            Some(log) => log.busy = false,
            None => removals.dirs.job_ended(id),
        }
    }
}
