//! Concurrency limit for background writes (write-back, compaction, index repair).
//!
//! A job holds a slot and is the writer of its partition's directory.

use crate::log::directory_lock::{Holder, LockToken};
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
    pub(crate) fn acquire(&mut self, log: &mut PartitionLog, holder: Holder) -> LockToken {
        self.in_use += 1;
        log.lock.acquire(holder)
    }

    /// Returns the slot and unlocks the directory.
    pub(crate) fn release(&mut self, token: LockToken, partitions: &mut LogTable, removals: &mut Removals) {
        self.release_slot();
        unlock(token, partitions, removals);
    }

    /// Returns only the slot. The directory stays locked until [`unlock`].
    pub(crate) fn release_slot(&mut self) {
        self.in_use -= 1;
    }
}

/// Releases a directory lock. If the partition was deleted meanwhile, the removal of its directory has waited for the writer.
pub(crate) fn unlock(token: LockToken, partitions: &mut LogTable, removals: &mut Removals) {
    match partitions.get_mut(token.partition()) {
        Some(log) => log.lock.release(token),
        None if token.is_writer() => removals.dirs.job_ended(token.partition()),
        None => {}
    }
}
