//! Queue of directory removals for deleted partitions.
//!
//! Directories are renamed and then removed. Renames take priority, so that a recreated topic gets the names quickly.
//! The renames are synced together before the next checkpoint, which forgets the partitions. Without either, recovery has no
//! evidence that a directory was deleted, and quarantines it.
//!
//! A directory is renamed only after its jobs have ended, and its name is not reused before that. Other shards detect
//! the conflict through `EEXIST` and retry.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::String;

use corelog_base::io::{ENOENT, Step};

use crate::PartitionId;

/// Operations in flight at once.
const OPERATIONS_MAX: usize = 32;

/// The next operation on a directory.
#[derive(Debug)]
pub(crate) enum Removal {
    Rename { dir: String, renamed: String },
    Sync { parent: String },
    Remove { dir: String },
}

impl Removal {
    pub(crate) fn step(&self) -> Step {
        match self {
            Self::Rename { dir, renamed } => Step::Rename { from: dir.clone(), to: renamed.clone() },
            Self::Sync { parent } => Step::SyncDir { path: parent.clone() },
            Self::Remove { dir } => Step::RemoveDir { path: dir.clone() },
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct DirRemovals {
    /// Directories with running jobs, and the number of those jobs.
    busy: BTreeMap<PartitionId, (usize, Removal)>,
    to_rename: VecDeque<Removal>,
    /// The parents of renamed directories.
    to_sync: BTreeSet<String>,
    to_remove: VecDeque<Removal>,
    /// Original names that are still occupied.
    names: BTreeSet<String>,
    in_flight: usize,
    /// The renames and syncs among those in flight.
    renames_in_flight: usize,
}

impl DirRemovals {
    pub(crate) fn is_empty(&self) -> bool {
        self.names.is_empty() && self.to_sync.is_empty() && self.to_remove.is_empty() && self.in_flight == 0
    }

    /// Returns whether all renames are durable, except for those that wait for a job, which can take long.
    pub(crate) fn are_renames_durable(&self) -> bool {
        self.to_rename.is_empty() && self.to_sync.is_empty() && self.renames_in_flight == 0
    }

    /// Returns whether a deleted partition still occupies this path.
    pub(crate) fn contains(&self, dir: &str) -> bool {
        self.names.contains(dir)
    }

    /// Queues a directory for removal after `jobs` calls of [`Self::job_ended`].
    pub(crate) fn add(&mut self, id: PartitionId, dir: String, renamed: String, jobs: usize) {
        self.names.insert(dir.clone());
        let removal = Removal::Rename { dir, renamed };
        if jobs == 0 {
            self.to_rename.push_back(removal);
        } else {
            self.busy.insert(id, (jobs, removal));
        }
    }

    /// Records the end of a job. Does nothing unless its partition was deleted.
    pub(crate) fn job_ended(&mut self, id: PartitionId) {
        let Some((jobs, _)) = self.busy.get_mut(&id) else { return };
        *jobs -= 1;
        if *jobs == 0 {
            self.to_rename.extend(self.busy.remove(&id).map(|(_, removal)| removal));
        }
    }

    /// Cancels a removal because the partition never created its directory: the existing one has another owner.
    pub(crate) fn cancel(&mut self, id: PartitionId) {
        if let Some((_, Removal::Rename { dir, .. })) = self.busy.remove(&id) {
            self.names.remove(&dir);
        }
    }

    /// Dequeues the next operation if the concurrency limit allows.
    pub(crate) fn begin(&mut self) -> Option<Removal> {
        if self.in_flight == OPERATIONS_MAX {
            return None;
        }

        let next = if let Some(rename) = self.to_rename.pop_front() {
            rename
        } else if self.renames_in_flight == 0
            && let Some(parent) = self.to_sync.pop_first()
        {
            Removal::Sync { parent }
        } else {
            self.to_remove.pop_front()?
        };
        self.renames_in_flight += usize::from(!matches!(next, Removal::Remove { .. }));
        self.in_flight += 1;
        Some(next)
    }

    /// Records the result of an operation.
    pub(crate) fn ended(&mut self, removal: Removal, errno: Option<i32>) {
        self.in_flight -= 1;
        self.renames_in_flight -= usize::from(!matches!(removal, Removal::Remove { .. }));

        match (removal, errno) {
            (Removal::Sync { .. }, _) => {}
            (Removal::Rename { dir, renamed }, None) => {
                self.to_sync.extend(dir.rsplit_once('/').map(|(parent, _)| parent.into()));
                self.names.remove(&dir);
                self.to_remove.push_back(Removal::Remove { dir: renamed });
            }
            // The rename failed: remove the directory under its original name.
            (Removal::Rename { dir, .. }, Some(errno)) if errno != ENOENT => {
                self.to_remove.push_back(Removal::Remove { dir });
            }
            (Removal::Rename { dir, .. } | Removal::Remove { dir }, _) => {
                self.names.remove(&dir);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::format;
    use alloc::vec::Vec;

    use corelog_base::io::EIO;

    use super::*;

    #[test]
    fn renames_share_one_sync() {
        let mut removals = DirRemovals::default();
        (0..2).for_each(|n| removals.add(PartitionId(n), format!("topics/t-{n}"), format!("topics/{n}-delete"), 0));
        for rename in [removals.begin(), removals.begin()] {
            removals.ended(rename.unwrap(), None);
        }

        let sync = removals.begin().unwrap();
        assert!(matches!(&sync, Removal::Sync { parent } if parent == "topics") && !removals.are_renames_durable());
        removals.ended(sync, None);
        assert!(removals.are_renames_durable());
    }

    #[test]
    fn renames_precede_removals() {
        let mut removals = DirRemovals::default();
        let dir = |n| format!("t-{n}");
        (0..100).for_each(|n| removals.add(PartitionId(n), dir(n), format!("t-{n}-delete"), 2 * usize::from(n == 0)));
        let mut done = Vec::new();
        loop {
            let begun: Vec<_> = core::iter::from_fn(|| removals.begin()).collect();
            if begun.is_empty() {
                break;
            }
            assert!(begun.len() <= OPERATIONS_MAX);
            for removal in begun {
                done.push(matches!(removal, Removal::Rename { .. }));
                removals.ended(removal, None);
            }
        }
        assert_eq!((done.len(), done.partition_point(|is_rename| *is_rename)), (198, 99));
        assert!((1..100).all(|n| !removals.contains(&dir(n))));
        assert!(removals.contains("t-0") && !removals.is_empty(), "jobs are running");
        removals.job_ended(PartitionId(0));
        assert!(removals.begin().is_none(), "one job remains");
        removals.job_ended(PartitionId(0));
        for _ in 0..2 {
            let next = removals.begin().expect("all jobs have ended");
            removals.ended(next, None);
        }
        assert!(removals.is_empty() && removals.begin().is_none());
    }

    #[test]
    fn failed_rename_falls_back_to_removal() {
        let mut removals = DirRemovals::default();
        let mut begin = || {
            removals.add(PartitionId(0), String::from("t-0"), String::from("t-0-delete"), 0);
            removals.begin().expect("nothing else is in flight")
        };
        let missing = begin();
        let rejected = begin();
        removals.ended(missing, Some(ENOENT));
        assert!(!removals.contains("t-0"));
        removals.ended(rejected, Some(EIO));
        let removal = removals.begin().expect("the removal is queued");
        assert!(matches!(&removal, Removal::Remove { dir } if dir == "t-0"));
        removals.ended(removal, None);
        assert!(removals.is_empty() && removals.begin().is_none());
    }
}
