//! Concurrency limit for background writes (write-back, compaction, index repair).
//!
//! A job holds a slot and an exclusive lock on its partition's directory. The bytes queued at the device are limited
//! too, because journal syncs wait for them.

use crate::io::WRITE_PIECE_BYTES;
use crate::storage::PartitionId;
use crate::storage::log::partition_log::PartitionLog;
use crate::storage::partitions::Partitions;
use crate::storage::removal::Removals;

const JOBS_MAX: usize = 8;
/// The limit during shutdown, when journal latency no longer matters.
const SHUTDOWN_JOBS_MAX: usize = 32;

#[derive(Debug, Default)]
pub(super) struct JobSlots {
    in_use: usize,
    /// Upper bound on the bytes that running jobs have queued at the device.
    pub(super) bytes_at_device: u64,
    pub(super) is_stopping: bool,
}

impl JobSlots {
    pub(super) fn in_use(&self) -> usize {
        self.in_use
    }

    pub(super) fn is_full(&self) -> bool {
        self.in_use >= JOBS_MAX
    }

    /// Returns whether another bulk write may start.
    pub(super) fn has_capacity(&self) -> bool {
        match self.is_stopping {
            false => !self.is_full() && self.bytes_at_device < WRITE_PIECE_BYTES,
            true => self.in_use < SHUTDOWN_JOBS_MAX,
        }
    }

    /// Takes a slot and locks the partition's directory.
    pub(super) fn acquire(&mut self, log: &mut PartitionLog) {
        assert!(!log.busy, "a partition has one job at a time");
        log.busy = true;
        self.in_use += 1;
    }

    /// Returns the slot and unlocks the directory.
    pub(super) fn release(&mut self, id: PartitionId, partitions: &mut Partitions, removals: &mut Removals) {
        self.release_slot();
        Self::unlock(id, partitions, removals);
    }

    /// Returns only the slot. The directory stays locked until [`Self::unlock`].
    pub(super) fn release_slot(&mut self) {
        self.in_use -= 1;
    }

    /// Unlocks a directory, which allows its removal if the partition was deleted meanwhile.
    pub(super) fn unlock(id: PartitionId, partitions: &mut Partitions, removals: &mut Removals) {
        match partitions.get_mut(id) {
            Some(log) => log.busy = false,
            None => removals.dirs.job_ended(id),
        }
    }
}
