//! FIFO eviction queue of tail chunks that no longer receive appends.
//!
//! Every closed chunk has an entry. Entries of deleted chunks are pruned lazily. Entries of dirty chunks are set aside
//! until their partition is written back, so that eviction does not rescan them.

use alloc::collections::{BTreeMap, VecDeque};

use crate::PartitionId;

/// Minimum queue length for pruning.
const ENTRIES_MIN: usize = 1_024;

/// One entry per closed chunk, naming its partition.
#[derive(Debug)]
pub(crate) struct ClosedChunks {
    entries: VecDeque<PartitionId>,
    /// Number of entries set aside, per partition.
    dirty: BTreeMap<PartitionId, usize>,
    /// Queue length that triggers the next pruning.
    prune_threshold: usize,
}

impl ClosedChunks {
    pub(crate) fn new() -> Self {
        Self { entries: VecDeque::new(), dirty: BTreeMap::new(), prune_threshold: ENTRIES_MIN }
    }

    pub(crate) fn push(&mut self, id: PartitionId, chunks: usize) {
        self.entries.extend(core::iter::repeat_n(id, chunks));
    }

    pub(crate) fn pop(&mut self) -> Option<PartitionId> {
        self.entries.pop_front()
    }

    /// Sets aside a popped entry whose chunk is still dirty.
    pub(crate) fn set_aside(&mut self, id: PartitionId) {
        *self.dirty.entry(id).or_default() += 1;
    }

    /// Requeues the entries set aside for a partition, which now has `chunks` chunks.
    pub(crate) fn written_back(&mut self, id: PartitionId, chunks: usize) {
        if let Some(aside) = self.dirty.remove(&id) {
            self.push(id, aside.min(chunks));
        }
    }

    /// Prunes entries of deleted chunks if the queue has doubled. `chunks` returns a partition's chunk count.
    pub(crate) fn prune(&mut self, chunks: impl Fn(PartitionId) -> usize) {
        if self.entries.len() < self.prune_threshold {
            return;
        }

        self.dirty.retain(|id, _| chunks(*id) > 0);
        let mut left = BTreeMap::new();
        self.entries.retain(|id| {
            let left = left.entry(*id).or_insert_with(|| chunks(*id));
            let exists = *left > 0;
            *left -= usize::from(exists);
            exists
        });
        self.prune_threshold = (self.entries.len() * 2).max(ENTRIES_MIN);
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    #[test]
    fn prunes_only_deleted_chunks() {
        let mut closed = ClosedChunks::new();
        let chunks = |id: PartitionId| [3, 0, 2_000][id.0 as usize];
        for _ in 0..2_000 {
            (0..3).for_each(|id| closed.push(PartitionId(id), 1));
            closed.prune(chunks);
            assert!(closed.entries.len() < 2 * 2_003 + 3, "{} entries", closed.entries.len());
        }
        (0..3).for_each(|id| closed.push(PartitionId(id), ENTRIES_MIN));
        closed.prune(chunks);
        let mut counts = [0; 3];
        while let Some(id) = closed.pop() {
            counts[id.0 as usize] += 1;
        }
        assert_eq!(counts, [3, 0, 2_000]);
    }

    #[test]
    fn dirty_chunks_are_requeued_after_write_back() {
        let mut closed = ClosedChunks::new();
        (0..3).for_each(|id| closed.push(PartitionId(id), 2));
        while let Some(id) = closed.pop() {
            closed.set_aside(id);
        }
        closed.written_back(PartitionId(1), 2);
        closed.written_back(PartitionId(2), 1);
        closed.written_back(PartitionId(2), 1);
        let popped: Vec<_> = core::iter::from_fn(|| closed.pop()).map(|id| id.0).collect();
        assert_eq!(popped, [1, 1, 2], "requeued once, up to the current chunk count");
    }
}
