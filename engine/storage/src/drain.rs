//! The condition for which truncations and moves wait before they take over a partition's directory.

use crate::compaction::Compactor;
use crate::log::partition_log::PartitionLog;
use crate::removal::Removals;

/// Returns whether the directory has no writer, and no task has queued work in it.
pub(crate) fn is_drained(log: &PartitionLog, removals: &Removals, compactor: &Compactor) -> bool {
    !log.lock.has_writer() && removals.files.pending_count(log.id()) == 0 && !compactor.is_compacting(log.id())
}
