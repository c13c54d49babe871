//! Write-backs that one sync of the file system makes durable, all together.
//!
//! With many partitions a pass of the write-back has little to write for each, and a sync for each costs more than the
//! bytes: a flush of the device, and where there is none yet also a folder, its parent and a small file to be synced. From
//! `corelog.syncfs.partitions.min` partitions on, a pass leaves all that out and syncs everything at once, now and then.
//!
//! Invariant: what is written here and not synced yet has not happened for anybody else: the partition stays busy, its
//! flushed position and the tail's memory are as before.

use crate::io::{Action, Step};
use crate::storage::PartitionId;
use crate::storage::log::partition_log::WriteBackPlan;
use crate::storage::store::Logs;
use crate::storage::writeback::Job;
use alloc::vec;
use alloc::vec::Vec;

/// So many write-backs are synced while others go on.
const WRITTEN_MAX: usize = 1024;
/// So are those of this part of the tail's memory, which comes free then.
const SHARE_OF_TAIL: u64 = 16;

/// What a write-back has done: the plan, and how many index entries went to the segment's files.
#[derive(Debug)]
pub(crate) struct Written {
    pub(crate) id: PartitionId,
    pub(crate) plan: WriteBackPlan,
    pub(crate) indexed: (usize, usize),
}

/// The write-backs of a pass that are not synced one by one.
#[derive(Debug, Default)]
pub(crate) struct SyncedTogether {
    is_on: bool,
    bytes_max: u64,
    /// How many are being written.
    writing: usize,
    written: Vec<Written>,
    /// Of all these.
    written_bytes: u64,
    is_syncing: bool,
}

impl SyncedTogether {
    /// A pass begins, and does it or not.
    pub(crate) fn begin_pass(&mut self, is_on: bool, tail_bytes: usize) {
        assert!(self.is_idle(), "a pass ends when all of it is durable");
        (self.is_on, self.bytes_max) = (is_on, tail_bytes as u64 / SHARE_OF_TAIL);
    }

    /// Whether nothing is under way.
    pub(crate) fn is_idle(&self) -> bool {
        self.writing == 0 && self.written.is_empty() && !self.is_syncing
    }

    /// A write-back begins; returns whether it is to sync nothing itself.
    pub(crate) fn begin(&mut self) -> bool {
        self.writing += usize::from(self.is_on);
        self.is_on
    }

    /// A write-back for which [`Self::begin`] was true has ended, and this is done unless it failed.
    pub(crate) fn ended(&mut self, written: Option<Written>) {
        self.writing -= 1;
        self.written_bytes += written.as_ref().map_or(0, |what| what.plan.to - what.plan.from);
        self.written.extend(written);
    }

    /// What has to be synced now: nobody adds to it, or it is much.
    fn take_due(&mut self) -> Option<Vec<Written>> {
        let is_due = self.writing == 0 || self.written.len() >= WRITTEN_MAX || self.written_bytes >= self.bytes_max;
        if self.written.is_empty() || self.is_syncing || !is_due {
            return None;
        }
        (self.is_syncing, self.written_bytes) = (true, 0);
        Some(core::mem::take(&mut self.written))
    }

    /// The sync has ended, well or not.
    pub(crate) fn synced(&mut self) {
        self.is_syncing = false;
    }
}

impl Logs {
    /// Begins the sync that is due. Comes after everything that could be begun was.
    pub(crate) fn sync_together(&mut self, actions: &mut Vec<Action>) {
        if let Some(written) = self.write_back.together.take_due() {
            let job = Job::SyncTogether { written };
            self.write_back.submit(job, vec![Step::SyncAll], &mut self.ids, actions);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::Flushed;

    fn written(id: u32) -> Written {
        let plan = WriteBackPlan { segment: 0, from: 0, to: 4096, seal: None, after: Flushed::begin(0) };
        Written { id: PartitionId(id), plan, indexed: (0, 0) }
    }

    #[test]
    fn it_waits_for_those_being_written_unless_there_are_many() {
        let mut together = SyncedTogether::default();
        together.begin_pass(true, 1 << 30);
        assert!(together.begin() && together.begin() && together.take_due().is_none());
        together.ended(Some(written(0)));
        assert!(together.take_due().is_none(), "another one is being written");
        together.ended(None);
        assert_eq!(together.take_due().map(|due| due.len()), Some(1), "the failed one is left out");
        for id in 0..WRITTEN_MAX as u32 {
            together.begin();
            together.ended(Some(written(id)));
        }
        assert!(together.begin() && together.take_due().is_none(), "one sync at a time");
        together.synced();
        assert_eq!(together.take_due().map(|due| due.len()), Some(WRITTEN_MAX));
        together.synced();
        assert!(!together.is_idle());
        together.ended(None);
        assert!(together.is_idle());

        together.begin_pass(true, 1 << 16);
        assert!(together.begin() && together.begin());
        together.ended(Some(written(0)));
        assert!(together.take_due().is_some(), "the memory is needed");
    }
}
