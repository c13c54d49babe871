//! Background removal of segment files and partition directories.

mod dirs;
mod files;

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use alloc::{format, vec};

use corelog_base::config::LogDirSet;
use corelog_base::io::{ENOENT, IoResult, LogLevel, OpId, Step, StorageTask};
use dirs::{DirRemovals, Removal};
use files::FileRemovals;

use crate::PartitionId;
use crate::log::partition_log::PartitionLog;
use crate::log::segment::Segment;
use crate::submit::Io;
use crate::writeback::steps::removal_steps;

#[derive(Debug)]
enum RemovalJob {
    Files(PartitionId),
    Dir(Removal),
}

/// Queued and running removals. Failures are logged; recovery removes the remaining files.
#[derive(Debug)]
pub(crate) struct Removals {
    pub(crate) files: FileRemovals,
    pub(crate) dirs: DirRemovals,
    jobs: BTreeMap<OpId, RemovalJob>,
    /// `corelog.syncfs.partitions.min`.
    syncfs_partitions_min: usize,
    /// The log directories in which a removal has omitted its sync since the last [`Self::take_unsynced`].
    unsynced: LogDirSet,
}

impl Removals {
    pub(crate) fn new(syncfs_partitions_min: usize) -> Self {
        Self {
            files: FileRemovals::default(),
            dirs: DirRemovals::default(),
            jobs: BTreeMap::new(),
            syncfs_partitions_min,
            unsynced: LogDirSet::default(),
        }
    }

    pub(crate) fn in_flight(&self) -> usize {
        self.jobs.len()
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.files.is_empty() && self.dirs.is_empty()
    }

    /// Queues steps that remove files of a partition. The names must never be reused.
    pub(crate) fn remove_files(&mut self, id: PartitionId, steps: Vec<Step>, io: &mut Io<'_>) {
        self.files.add(id, steps);
        self.poll(io);
    }

    /// Queues the removal of the segments that retention has `deleted`. Until the next checkpoint, recovery repeats it.
    pub(crate) fn remove_expired(&mut self, log: &PartitionLog, deleted: &[Segment], io: &mut Io<'_>) {
        let mut steps = removal_steps(log, deleted);

        // On a saturated device, a sync for each of a thousand directories would delay that checkpoint for seconds.
        if self.files.partition_count() + 1 >= self.syncfs_partitions_min {
            self.unsynced.insert(log.log_dir());
        } else {
            steps.push(Step::SyncDir { path: log.dir() });
        }
        self.remove_files(log.id(), steps, io);
    }

    /// Returns the log directories whose removals since the last call need a `syncfs`. None may be pending.
    pub(crate) fn take_unsynced(&mut self) -> LogDirSet {
        assert!(self.files.is_empty(), "a sync covers only completed removals");
        core::mem::take(&mut self.unsynced)
    }

    /// Queues the directory of a deleted partition, to be removed after the jobs running in it.
    pub(crate) fn remove_dir(&mut self, log: &PartitionLog) {
        if log.lock.has_writer() || log.may_have_files() {
            let jobs = usize::from(log.lock.has_writer()) + self.files.pending_count(log.id());
            self.dirs.add(log.id(), log.dir(), log.deleted_dir(), jobs);
        }
    }

    /// Starts queued removals, up to the concurrency limits.
    pub(crate) fn poll(&mut self, io: &mut Io<'_>) {
        while let Some((id, steps)) = self.files.begin() {
            self.jobs.insert(io.submit(StorageTask::Removal, steps), RemovalJob::Files(id));
        }
        while let Some(removal) = self.dirs.begin() {
            self.jobs.insert(io.submit(StorageTask::Removal, vec![removal.step()]), RemovalJob::Dir(removal));
        }
    }

    pub(crate) fn handle_completion(&mut self, op: OpId, result: IoResult, io: &mut Io<'_>) {
        let job = self.jobs.remove(&op).expect("the operation is in flight");
        // A failed rename falls back to removal in place, and a failed write may never have created its files.
        if let Err(error) = &result
            && error.errno != ENOENT
            && !matches!(job, RemovalJob::Dir(Removal::Rename { .. }))
        {
            io.log(LogLevel::Warn, format!("{error}: files of deleted data remain"));
        }
        match job {
            RemovalJob::Files(id) => {
                self.files.ended(id);
                self.dirs.job_ended(id);
            }
            RemovalJob::Dir(removal) => self.dirs.ended(removal, result.err().map(|error| error.errno)),
        }
    }
}
