//! The folders of deleted partitions: which are being removed, and which still wait for it.
//!
//! Each gets another name first, all of them before the first is removed, so that the names are free soon: a topic can leave
//! ten thousand. Nothing of this is synced. Whoever makes a folder syncs the names around it, and a start removes what a
//! power cut brings back, under either name.
//!
//! Invariants: nobody begins a folder whose name is in here; a folder goes when the jobs on it have ended. Other shards, one of
//! which may have the next topic of that name, wait until the name is free on the disk.

use crate::io::{ENOENT, Step};
use crate::storage::PartitionId;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::String;

/// Operations in flight at once.
const OPERATIONS_MAX: usize = 32;

/// What is done to a folder next.
#[derive(Debug)]
pub(crate) enum Removal {
    /// It gets another name.
    Rename { folder: String, renamed: String },
    /// It goes, with the files in it.
    Remove { folder: String },
}

impl Removal {
    /// The step that does it.
    pub(crate) fn step(&self) -> Step {
        match self {
            Self::Rename { folder, renamed } => Step::Rename { from: folder.clone(), to: renamed.clone() },
            Self::Remove { folder } => Step::RemoveDir { path: folder.clone() },
        }
    }
}

/// See the module's description.
#[derive(Debug, Default)]
pub(crate) struct FolderRemovals {
    /// So many jobs work in them.
    busy: BTreeMap<PartitionId, (usize, Removal)>,
    to_rename: VecDeque<Removal>,
    to_remove: VecDeque<Removal>,
    /// Of those that have theirs still.
    names: BTreeSet<String>,
    in_flight: usize,
}

impl FolderRemovals {
    /// Whether all are gone.
    pub(crate) fn is_empty(&self) -> bool {
        self.names.is_empty() && self.to_remove.is_empty() && self.in_flight == 0
    }

    /// Whether a deleted partition's folder still has this name.
    pub(crate) fn contains(&self, folder: &str) -> bool {
        self.names.contains(folder)
    }

    /// A folder has to go, under another name; if jobs work in it, after [`Self::job_ended`] for each.
    pub(crate) fn add(&mut self, id: PartitionId, folder: String, renamed: String, jobs: usize) {
        self.names.insert(folder.clone());
        let removal = Removal::Rename { folder, renamed };
        match jobs {
            0 => self.to_rename.push_back(removal),
            jobs => drop(self.busy.insert(id, (jobs, removal))),
        }
    }

    /// A job on a partition has ended, which may have been deleted meanwhile.
    pub(crate) fn job_ended(&mut self, id: PartitionId) {
        let Some((jobs, _)) = self.busy.get_mut(&id) else { return };
        *jobs -= 1;
        if *jobs == 0 {
            self.to_rename.extend(self.busy.remove(&id).map(|(_, removal)| removal));
        }
    }

    /// The job on a partition did not get to make its folder: the one of that name is another's.
    pub(crate) fn not_made(&mut self, id: PartitionId) {
        if let Some((_, Removal::Rename { folder, .. })) = self.busy.remove(&id) {
            self.names.remove(&folder);
        }
    }

    /// What is to be done next, if more may begin.
    pub(crate) fn begin(&mut self) -> Option<Removal> {
        if self.in_flight == OPERATIONS_MAX {
            return None;
        }
        let next = self.to_rename.pop_front().or_else(|| self.to_remove.pop_front())?;
        self.in_flight += 1;
        Some(next)
    }

    /// What was begun has ended, well or with an error.
    pub(crate) fn ended(&mut self, removal: Removal, errno: Option<i32>) {
        self.in_flight -= 1;
        match (removal, errno) {
            (Removal::Rename { folder, renamed }, None) => {
                self.names.remove(&folder);
                self.to_remove.push_back(Removal::Remove { folder: renamed });
            }
            // Without another name it goes as it is, and its name is free later.
            (Removal::Rename { folder, .. }, Some(errno)) if errno != ENOENT => {
                self.to_remove.push_back(Removal::Remove { folder });
            }
            (Removal::Rename { folder, .. } | Removal::Remove { folder }, _) => {
                self.names.remove(&folder);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::EIO;
    use alloc::format;
    use alloc::vec::Vec;

    #[test]
    fn all_names_are_free_before_the_first_folder_goes() {
        let mut removals = FolderRemovals::default();
        let folder = |n| format!("t-{n}");
        (0..100)
            .for_each(|n| removals.add(PartitionId(n), folder(n), format!("t-{n}-delete"), 2 * usize::from(n == 0)));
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
        assert!((1..100).all(|n| !removals.contains(&folder(n))));
        assert!(removals.contains("t-0") && !removals.is_empty(), "a job is at work in it");
        removals.job_ended(PartitionId(0));
        assert!(removals.begin().is_none(), "another one is");
        removals.job_ended(PartitionId(0));
        for _ in 0..2 {
            let next = removals.begin().expect("it can go now");
            removals.ended(next, None);
        }
        assert!(removals.is_empty() && removals.begin().is_none());
    }

    #[test]
    fn what_cannot_be_renamed_is_removed_as_it_is() {
        let mut removals = FolderRemovals::default();
        let mut begin = || {
            removals.add(PartitionId(0), String::from("t-0"), String::from("t-0-delete"), 0);
            removals.begin().expect("nothing else is in flight")
        };
        let (gone, refused) = (begin(), begin());
        removals.ended(gone, Some(ENOENT));
        assert!(!removals.contains("t-0"));
        removals.ended(refused, Some(EIO));
        let removal = removals.begin().expect("it has to go all the same");
        assert!(matches!(&removal, Removal::Remove { folder } if folder == "t-0"));
        removals.ended(removal, None);
        assert!(removals.is_empty() && removals.begin().is_none());
    }
}
