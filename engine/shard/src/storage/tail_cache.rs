//! The memory that the tails of a shard's partitions take together: what is over its bound goes, the oldest clean bytes first.

pub(super) mod closed_chunks;

use crate::storage::PartitionId;
use crate::storage::store::Logs;

/// A tail that is full has chunks to spare all the same, one part in so many.
const SPARE_SHARE: usize = 16;
/// Partitions that are looked at in a turn.
const SHRUNK_PER_TURN: usize = 16;

impl Logs {
    pub(super) fn evict(&mut self) {
        let partitions = &self.partitions;
        let chunks = |id: PartitionId| partitions[id.0 as usize].as_deref().map_or(0, |p| p.tail.chunk_count());
        self.closed_chunks.forget_gone(chunks);
        while self.tail_memory > self.limits.tail_bytes {
            let Some(id) = self.closed_chunks.pop() else { break };
            let Some(partition) = self.partitions[id.0 as usize].as_deref_mut() else { continue };
            let flushed = partition.flushed;
            match partition.tail.evict_oldest(&flushed, &mut self.chunk_pool) {
                Some(freed) => self.tail_memory -= freed,
                None => self.closed_chunks.set_aside(id),
            }
        }
        if self.tail_memory > self.limits.tail_bytes {
            self.shrink_some();
        }
        let room = self.limits.tail_bytes.saturating_sub(self.tail_memory);
        self.chunk_pool.shrink_to(room.max(self.limits.tail_bytes / SPARE_SHARE));
    }

    /// What is left is in chunks that still take records, one of each partition, and most of it may be on the disk. That goes,
    /// and so does the room of partitions that hardly need it. A few at a time, all in turn.
    fn shrink_some(&mut self) {
        for _ in 0..self.partitions.len().min(SHRUNK_PER_TURN) {
            self.next_shrunk = (self.next_shrunk + 1) % self.partitions.len();
            let Some(partition) = self.partitions[self.next_shrunk].as_deref_mut() else { continue };
            let before = partition.tail.memory();
            partition.tail.drop_before(partition.flushed.offset, &mut self.chunk_pool);
            partition.tail.shrink();
            self.tail_memory -= before - partition.tail.memory();
        }
    }

    /// Takes the memory that the tail may have from the system now, not when it is needed.
    pub(crate) fn touch_memory(&mut self) {
        let room = self.limits.tail_bytes.saturating_sub(self.tail_memory);
        self.chunk_pool.fill_to(room, self.block);
    }
}
