//! Files that partitions do not need any more: a few removals at a time, since journals and write-backs use the same disk, and
//! retention may end a segment of ten thousand partitions at once.
//!
//! Invariant: no checkpoint is made while something is in here.

use crate::io::Step;
use crate::storage::PartitionId;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

/// Removals in flight at once.
const IN_FLIGHT_MAX: usize = 32;

/// See the module's description.
#[derive(Debug, Default)]
pub(crate) struct FileRemovals {
    waiting: VecDeque<(PartitionId, Vec<Step>)>,
    in_flight: usize,
    /// How many a partition has, waiting or in flight.
    counts: BTreeMap<PartitionId, usize>,
}

impl FileRemovals {
    /// Whether all are done.
    pub(crate) fn is_empty(&self) -> bool {
        self.counts.is_empty()
    }

    /// How many are not done for a partition.
    pub(crate) fn of(&self, id: PartitionId) -> usize {
        self.counts.get(&id).copied().unwrap_or(0)
    }

    /// These steps remove files of a partition.
    pub(crate) fn add(&mut self, id: PartitionId, steps: Vec<Step>) {
        *self.counts.entry(id).or_default() += 1;
        self.waiting.push_back((id, steps));
    }

    /// What is to be done next, if more may begin.
    pub(crate) fn begin(&mut self) -> Option<(PartitionId, Vec<Step>)> {
        if self.in_flight == IN_FLIGHT_MAX {
            return None;
        }
        let next = self.waiting.pop_front()?;
        self.in_flight += 1;
        Some(next)
    }

    /// What was begun for a partition has ended.
    pub(crate) fn ended(&mut self, id: PartitionId) {
        self.in_flight -= 1;
        let count = self.counts.get_mut(&id).expect("it was begun");
        *count -= 1;
        if *count == 0 {
            self.counts.remove(&id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_are_removed_at_a_time() {
        let mut removals = FileRemovals::default();
        (0..100).for_each(|n| removals.add(PartitionId(n % 50), Vec::new()));
        let mut done = 0;
        while !removals.is_empty() {
            let begun: Vec<_> = core::iter::from_fn(|| removals.begin()).collect();
            assert!((1..=IN_FLIGHT_MAX).contains(&begun.len()));
            done += begun.len();
            begun.into_iter().for_each(|(id, _)| removals.ended(id));
            assert_eq!(removals.of(PartitionId(49)), 2 - usize::from(done >= 50) - usize::from(done == 100));
        }
        assert_eq!(done, 100);
    }
}
