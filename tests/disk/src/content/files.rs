//! Copy-on-write inode table.

use std::collections::BTreeSet;
use std::ops::{Index, IndexMut};
use std::sync::Arc;

use super::{File, PowerCutStats};
use crate::random::Random;

/// Files by inode number.
#[derive(Clone, Debug, Default)]
pub(crate) struct Files(Vec<Arc<File>>);

impl Files {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn push(&mut self, file: File) {
        self.0.push(Arc::new(file));
    }

    /// Applies a `syncfs` that started at `began`, to all inodes but `others`.
    pub(crate) fn sync(&mut self, began: u64, others: &BTreeSet<usize>) {
        for (inode, file) in self.0.iter_mut().enumerate() {
            if !file.is_clean() && !others.contains(&inode) {
                Arc::make_mut(file).sync(began);
            }
        }
    }

    /// Applies a failed `syncfs` that started at `began`.
    pub(crate) fn fail_sync(&mut self, began: u64, random: &mut Random) {
        self.changed().for_each(|file| file.fail_sync(began, random));
    }

    /// Returns the files with unsynced changes.
    fn changed(&mut self) -> impl Iterator<Item = &mut File> {
        self.0.iter_mut().filter(|file| !file.is_clean()).map(Arc::make_mut)
    }

    /// Applies a power cut to every file.
    pub(crate) fn power_cut(&mut self, random: &mut Random, cut: &mut PowerCutStats) {
        self.0.iter_mut().for_each(|file| cut.add(&File::power_cut(file, random)));
    }
}

impl Index<usize> for Files {
    type Output = File;

    fn index(&self, inode: usize) -> &File {
        &self.0[inode]
    }
}

impl IndexMut<usize> for Files {
    fn index_mut(&mut self, inode: usize) -> &mut File {
        Arc::make_mut(&mut self.0[inode])
    }
}
