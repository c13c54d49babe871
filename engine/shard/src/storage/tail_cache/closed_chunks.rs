//! Whose chunks of the tail cache take no more, oldest first: the order in which memory comes free.
//!
//! Invariants: every such chunk has an entry, since what has none is never evicted; entries of chunks that went with their
//! segments are forgotten in time, so that there are never many more entries than chunks. What is not written back yet is
//! asked about once, and again when its partition was: there can be ten thousand of them.

use crate::storage::PartitionId;
use alloc::collections::{BTreeMap, VecDeque};

/// With fewer entries nobody asks whether their chunks are still there.
const ENTRIES_MIN: usize = 1_024;

/// See the module's description.
#[derive(Debug)]
pub(crate) struct ClosedChunks {
    entries: VecDeque<PartitionId>,
    /// How many of each partition wait until something of it was written back.
    dirty: BTreeMap<PartitionId, usize>,
    /// With so many entries it is time to look again.
    many: usize,
}

impl ClosedChunks {
    pub(crate) fn new() -> Self {
        Self { entries: VecDeque::new(), dirty: BTreeMap::new(), many: ENTRIES_MIN }
    }

    /// So many chunks of a partition take no more.
    pub(crate) fn push(&mut self, id: PartitionId, chunks: usize) {
        self.entries.extend(core::iter::repeat_n(id, chunks));
    }

    pub(crate) fn pop(&mut self) -> Option<PartitionId> {
        self.entries.pop_front()
    }

    /// The oldest chunk of a partition, which was popped, holds what is not written back.
    pub(crate) fn set_aside(&mut self, id: PartitionId) {
        *self.dirty.entry(id).or_default() += 1;
    }

    /// Something of a partition was written back, which has so many chunks.
    pub(crate) fn written_back(&mut self, id: PartitionId, chunks: usize) {
        if let Some(aside) = self.dirty.remove(&id) {
            self.push(id, aside.min(chunks));
        }
    }

    /// Forgets the entries of chunks that are gone, once there may be many. A partition has as many chunks as `chunks` says.
    pub(crate) fn forget_gone(&mut self, chunks: impl Fn(PartitionId) -> usize) {
        if self.entries.len() < self.many {
            return;
        }
        self.dirty.retain(|id, _| chunks(*id) > 0);
        let mut left = BTreeMap::new();
        self.entries.retain(|id| {
            let left = left.entry(*id).or_insert_with(|| chunks(*id));
            let is_there = *left > 0;
            *left -= usize::from(is_there);
            is_there
        });
        self.many = (self.entries.len() * 2).max(ENTRIES_MIN);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    #[test]
    fn what_went_with_its_segment_is_forgotten_and_nothing_else() {
        let mut closed = ClosedChunks::new();
        let chunks = |id: PartitionId| [3, 0, 2_000][id.0 as usize];
        for _ in 0..2_000 {
            (0..3).for_each(|id| closed.push(PartitionId(id), 1));
            closed.forget_gone(chunks);
            assert!(closed.entries.len() < 2 * 2_003 + 3, "{} entries", closed.entries.len());
        }
        (0..3).for_each(|id| closed.push(PartitionId(id), ENTRIES_MIN));
        closed.forget_gone(chunks);
        let mut counts = [0; 3];
        while let Some(id) = closed.pop() {
            counts[id.0 as usize] += 1;
        }
        assert_eq!(counts, [3, 0, 2_000]);
    }

    #[test]
    fn what_is_dirty_waits_until_its_partition_was_written_back() {
        let mut closed = ClosedChunks::new();
        (0..3).for_each(|id| closed.push(PartitionId(id), 2));
        while let Some(id) = closed.pop() {
            closed.set_aside(id);
        }
        closed.written_back(PartitionId(1), 2);
        closed.written_back(PartitionId(2), 1);
        closed.written_back(PartitionId(2), 1);
        let popped: Vec<_> = core::iter::from_fn(|| closed.pop()).map(|id| id.0).collect();
        assert_eq!(popped, [1, 1, 2], "as many as there still are, once");
    }
}
