//! Batching of write-back syncs into one `syncfs`.
//!
//! With many partitions, per-file syncs cost more than the writes. A pass over at least `corelog.syncfs.partitions.min`
//! partitions omits them and periodically syncs the file system instead. Until then, a written partition stays locked
//! and its flush point does not move.

use alloc::vec::Vec;

use crate::writeback::segment_write::SegmentWrite;

/// Number of unsynced write-backs that triggers a sync.
const WRITTEN_MAX: usize = 1024;
/// Unsynced bytes also trigger one when they reach the tail cache size divided by this.
const TAIL_DIVISOR: u64 = 16;
/// So do this many write-backs with indexes. Those files are buffered, so the sync writes them all at once, and on a volume
/// that limits its operations, commits wait behind them.
const INDEXED_MAX: usize = 8;

/// The write-backs waiting for a `syncfs`.
#[derive(Debug, Default)]
pub(super) struct SyncfsBatch {
    is_enabled: bool,
    bytes_max: u64,
    /// Number of writes in flight.
    writing: usize,
    written: Vec<SegmentWrite>,
    /// Total size of `written`.
    written_bytes: u64,
    /// The number of `written` that have written indexes.
    indexed: usize,
    is_syncing: bool,
}

impl SyncfsBatch {
    /// Enables or disables batching for a new pass.
    pub(super) fn begin_pass(&mut self, is_enabled: bool, tail_bytes: usize) {
        assert!(self.is_idle(), "a pass ends when all of it is durable");
        self.is_enabled = is_enabled;
        self.bytes_max = tail_bytes as u64 / TAIL_DIVISOR;
    }

    pub(super) fn is_idle(&self) -> bool {
        self.writing == 0 && self.written.is_empty() && !self.is_syncing
    }

    /// Registers a write-back. Returns whether it is batched and should omit its own syncs.
    pub(super) fn begin(&mut self) -> bool {
        self.writing += usize::from(self.is_enabled);
        self.is_enabled
    }

    /// Records the completion of a batched write-back; `None` if it failed.
    pub(super) fn ended(&mut self, written: Option<SegmentWrite>) {
        self.writing -= 1;
        if let Some(write) = written {
            // The batches of a deferred write also stay dirty until the sync.
            self.written_bytes += write.plan.to - write.plan.from;
            self.indexed += usize::from(write.indexed != (0, 0));
            self.written.push(write);
        }
    }

    /// Takes the batch to sync, if no more writes are in flight or a threshold is reached.
    pub(super) fn take_due(&mut self) -> Option<Vec<SegmentWrite>> {
        let is_due = self.writing == 0
            || self.written.len() >= WRITTEN_MAX
            || self.written_bytes >= self.bytes_max
            || self.indexed >= INDEXED_MAX;
        if self.written.is_empty() || self.is_syncing || !is_due {
            return None;
        }
        self.is_syncing = true;
        self.written_bytes = 0;
        self.indexed = 0;
        Some(core::mem::take(&mut self.written))
    }

    /// Records the completion of the sync, successful or not.
    pub(super) fn synced(&mut self) {
        self.is_syncing = false;
    }
}

#[cfg(test)]
mod tests {
    use corelog_base::types::Offset;

    use super::*;
    use crate::log::directory_lock::{DirectoryLock, Holder};
    use crate::log::partition_log::WriteBackPlan;
    use crate::{FlushPoint, PartitionId};

    fn written(id: u32) -> SegmentWrite {
        let plan =
            WriteBackPlan { segment: Offset(0), from: 0, to: 4096, seal: None, after: FlushPoint::begin(Offset(0)) };
        let lock = DirectoryLock::new(PartitionId(id)).acquire(Holder::WriteBack);
        SegmentWrite { lock, log_dir: 0, plan, indexed: (0, 0), deferred: None }
    }

    #[test]
    fn indexes_are_synced_in_small_groups() {
        let mut batch = SyncfsBatch::default();
        batch.begin_pass(true, 1 << 30);
        batch.begin();
        for id in 0..INDEXED_MAX as u32 {
            assert!(batch.take_due().is_none());
            batch.begin();
            batch.ended(Some(SegmentWrite { indexed: (1, 1), ..written(id) }));
        }
        assert_eq!(batch.take_due().map(|due| due.len()), Some(INDEXED_MAX));
    }

    #[test]
    fn syncs_when_idle_or_at_threshold() {
        let mut batch = SyncfsBatch::default();
        batch.begin_pass(true, 1 << 30);
        assert!(batch.begin() && batch.begin() && batch.take_due().is_none());
        batch.ended(Some(written(0)));
        assert!(batch.take_due().is_none(), "another one is being written");
        batch.ended(None);
        assert_eq!(batch.take_due().map(|due| due.len()), Some(1), "the failed one is left out");
        for id in 0..WRITTEN_MAX as u32 {
            batch.begin();
            batch.ended(Some(written(id)));
        }
        assert!(batch.begin() && batch.take_due().is_none(), "one sync at a time");
        batch.synced();
        assert_eq!(batch.take_due().map(|due| due.len()), Some(WRITTEN_MAX));
        batch.synced();
        assert!(!batch.is_idle());
        batch.ended(None);
        assert!(batch.is_idle());

        batch.begin_pass(true, 1 << 16);
        assert!(batch.begin() && batch.begin());
        batch.ended(Some(written(0)));
        assert!(batch.take_due().is_some(), "the memory is needed");
    }
}
