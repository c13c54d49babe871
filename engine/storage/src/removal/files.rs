//! Queue of segment file removals.
//!
//! Concurrency is limited because retention can expire segments of thousands of partitions at once. No checkpoint
//! starts while a removal is pending.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use corelog_base::io::Step;

use crate::PartitionId;

/// Removals in flight at once.
const IN_FLIGHT_MAX: usize = 32;

#[derive(Debug, Default)]
pub(crate) struct FileRemovals {
    waiting: VecDeque<(PartitionId, Vec<Step>)>,
    in_flight: usize,
    /// Queued and running removals per partition.
    counts: BTreeMap<PartitionId, usize>,
}

impl FileRemovals {
    pub(crate) fn is_empty(&self) -> bool {
        self.counts.is_empty()
    }

    /// Returns the number of partitions with unfinished removals.
    pub(crate) fn partition_count(&self) -> usize {
        self.counts.len()
    }

    /// Returns the number of a partition's unfinished removals.
    pub(crate) fn pending_count(&self, id: PartitionId) -> usize {
        self.counts.get(&id).copied().unwrap_or(0)
    }

    pub(crate) fn add(&mut self, id: PartitionId, steps: Vec<Step>) {
        *self.counts.entry(id).or_default() += 1;
        self.waiting.push_back((id, steps));
    }

    /// Dequeues the next removal if the concurrency limit allows.
    pub(crate) fn begin(&mut self) -> Option<(PartitionId, Vec<Step>)> {
        if self.in_flight == IN_FLIGHT_MAX {
            return None;
        }
        let next = self.waiting.pop_front()?;
        self.in_flight += 1;
        Some(next)
    }

    /// Records the completion of a removal.
    pub(crate) fn ended(&mut self, id: PartitionId) {
        self.in_flight -= 1;
        let count = self.counts.get_mut(&id).expect("the removal was queued");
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
    fn limits_concurrency() {
        let mut removals = FileRemovals::default();
        (0..100).for_each(|n| removals.add(PartitionId(n % 50), Vec::new()));
        let mut done = 0;
        while !removals.is_empty() {
            let begun: Vec<_> = core::iter::from_fn(|| removals.begin()).collect();
            assert!((1..=IN_FLIGHT_MAX).contains(&begun.len()));
            done += begun.len();
            begun.into_iter().for_each(|(id, _)| removals.ended(id));
            assert_eq!(removals.pending_count(PartitionId(49)), 2 - usize::from(done >= 50) - usize::from(done == 100));
        }
        assert_eq!(done, 100);
    }
}
