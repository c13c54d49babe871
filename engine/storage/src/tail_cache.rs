//! Shard-wide memory accounting and eviction for the partitions' in-memory tails. The oldest flushed chunks go first.
//!
//! Readers that keep up need little flushed data, so little is kept. Once a reader misses the cache, it may fill its whole
//! budget for a while.

mod closed_chunks;

use alloc::vec::Vec;

use bytes::Bytes;
use closed_chunks::ClosedChunks;
use corelog_base::types::{Instant, Micros};

use crate::PartitionId;
use crate::log::partition_log::PartitionLog;
use crate::log::tail::ChunkPool;
use crate::log_table::LogTable;

/// A full cache still pools spare chunks, up to its limit divided by this.
const SPARE_DIVISOR: usize = 16;
/// One chunk doubles up to the limit divided by this. While the limit is exceeded, the dirty partitions share that size:
/// the flushed start and the unused end of their chunks do not count as dirty, and yet cannot be evicted.
const DOUBLING_DIVISOR: usize = 8;
/// Partitions visited per call of [`TailCache::shrink_open_chunks`].
const SHRINK_BATCH: usize = 16;
/// Flushed data is limited to the budget divided by this, but to no less than [`CLEAN_BYTES_MIN`], while no reader lags.
const CLEAN_DIVISOR: usize = 16;
const CLEAN_BYTES_MIN: usize = 32 << 20;
/// How long the whole budget is used after a miss.
const LAG_HOLD: Micros = Micros::from_secs(600);

/// The memory of all tails of a shard. Tasks that change a tail update the counters.
pub(crate) struct TailCache {
    /// Memory limit, in bytes.
    pub(crate) limit: usize,
    /// A larger batch counts as this size on admission, so that one shard's budget does not limit the batch size.
    pub(crate) admitted_bytes_max: usize,
    /// Request frames whose batches exceeded the dirty limit. Holding them keeps the node from receiving more of them.
    pub(crate) held_frames: Vec<Bytes>,
    /// Memory in use, clean and dirty.
    pub(crate) memory: usize,
    /// Bytes not yet written back to segments.
    pub(crate) dirty_bytes: u64,
    /// Partitions with unflushed batches. Each holds at least a block of memory, however few bytes are dirty.
    pub(crate) dirty_partitions: usize,
    dirty_partitions_max: usize,
    /// Bytes of all batches appended since startup.
    pub(crate) appended_bytes: u64,
    pub(crate) pool: ChunkPool,
    pub(crate) closed_chunks: ClosedChunks,
    shrink_cursor: usize,
    /// Whether a consumer or follower has missed the cache since the last eviction.
    pub(crate) has_missed: bool,
    /// The whole budget is used until this time.
    uses_budget_until: Instant,
}

impl TailCache {
    pub(crate) fn new(limit: usize, block: usize) -> Self {
        let mut pool = ChunkPool::default();
        pool.doubling_max = limit / DOUBLING_DIVISOR;
        Self {
            limit,
            admitted_bytes_max: limit / 2,
            held_frames: Vec::new(),
            memory: 0,
            dirty_bytes: 0,
            dirty_partitions: 0,
            dirty_partitions_max: limit / 4 * 3 / block,
            appended_bytes: 0,
            pool,
            closed_chunks: ClosedChunks::new(),
            shrink_cursor: 0,
            has_missed: false,
            uses_budget_until: Instant::ZERO,
        }
    }

    /// Returns the dirty size at which producers are back-pressured.
    #[inline]
    pub(crate) fn dirty_bytes_max(&self) -> usize {
        self.limit / 4 * 3
    }

    /// Returns whether more data is dirty than [`Self::dirty_bytes_max`].
    #[inline]
    pub(crate) fn is_above_dirty_limit(&self) -> bool {
        self.dirty_bytes as usize > self.dirty_bytes_max()
    }

    /// Accounts for the roll of a log's active segment, which closes its last chunk and adds an unflushed segment.
    #[inline]
    pub(crate) fn account_roll(&mut self, log: &PartitionLog) {
        self.closed_chunks.push(log.id, 1);
        self.dirty_bytes += log.tail.segment_memory();
    }

    /// Returns whether producers are back-pressured because one block per dirty partition exceeds the dirty limit.
    #[inline]
    pub(crate) fn has_too_many_dirty_partitions(&self) -> bool {
        self.dirty_partitions > self.dirty_partitions_max
    }

    /// Records whether a partition has unflushed batches.
    #[inline]
    pub(crate) fn set_dirty(&mut self, log: &mut PartitionLog, is_dirty: bool) {
        match (log.is_counted_dirty, is_dirty) {
            (false, true) => self.dirty_partitions += 1,
            (true, false) => self.dirty_partitions -= 1,
            (false, false) | (true, true) => return,
        }
        log.is_counted_dirty = is_dirty;
    }

    /// Counts a partition anew after its flush point has changed.
    pub(crate) fn update_dirty(&mut self, log: &mut PartitionLog) {
        let is_dirty = log.unflushed().next().is_some();
        self.set_dirty(log, is_dirty);

        // The next eviction shows whether the limit is still exceeded.
        self.pool.doubling_max = self.limit / DOUBLING_DIVISOR;
    }

    /// Returns the memory use above which flushed chunks are evicted.
    #[inline]
    fn target_memory(&mut self, now: Instant) -> usize {
        if core::mem::take(&mut self.has_missed) {
            self.uses_budget_until = self.uses_budget_until.max(now + LAG_HOLD);
        }
        if now < self.uses_budget_until {
            return self.limit;
        }
        self.limit.min(self.dirty_bytes as usize + (self.limit / CLEAN_DIVISOR).max(CLEAN_BYTES_MIN))
    }

    /// Evicts the flushed data that readers are unlikely to need, or that exceeds the limit.
    pub(crate) fn evict(&mut self, now: Instant, partitions: &mut LogTable) {
        self.closed_chunks.prune(|id| partitions.get(id).map_or(0, |log| log.tail.chunk_count()));

        let target = self.target_memory(now);
        while self.memory > target {
            let Some(id) = self.closed_chunks.pop() else { break };
            let Some(log) = partitions.get_mut(id) else { continue };
            match log.tail.evict_oldest(&log.flushed, &mut self.pool) {
                Some(freed) => self.memory -= freed,
                None => self.closed_chunks.set_aside(id),
            }
        }

        if self.memory > self.limit {
            self.pool.doubling_max = self.limit / DOUBLING_DIVISOR / self.dirty_partitions.max(1);
            self.shrink_open_chunks(partitions);
        }
        self.pool.shrink_to(self.limit.saturating_sub(self.memory).max(self.limit / SPARE_DIVISOR));
    }

    /// Frees flushed data and unused capacity in the last chunk of a few partitions, round-robin.
    fn shrink_open_chunks(&mut self, partitions: &mut LogTable) {
        for _ in 0..partitions.id_count().min(SHRINK_BATCH) {
            self.shrink_cursor = (self.shrink_cursor + 1) % partitions.id_count();
            let Some(log) = partitions.get_mut(PartitionId(self.shrink_cursor as u32)) else { continue };
            let before = log.tail.memory();
            log.tail.drop_before(log.flushed.offset, &mut self.pool);
            log.tail.shrink();
            self.memory -= before - log.tail.memory();
        }
    }

    /// Fills the pool up to the limit and faults in its pages.
    pub(crate) fn prefault(&mut self, block: usize) {
        self.uses_budget_until = Instant::MAX;
        self.pool.fill_to(self.limit.saturating_sub(self.memory), block);
    }
}
