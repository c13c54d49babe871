//! Shard-wide memory accounting and eviction for the partitions' in-memory tails. The oldest flushed chunks go first.
//!
//! Readers that keep up need little flushed data, so little is kept. The cache grows by the bytes that readers have
//! to get from disk, until they no longer miss it or it reaches its budget.

mod closed_chunks;

use alloc::vec::Vec;

use bytes::Bytes;
use closed_chunks::ClosedChunks;
use corelog_base::types::{Instant, Micros, Offset};

use crate::ReadRequest;
use crate::backlog::BacklogAccounts;
use crate::checkpoint::PartitionCheckpoint;
use crate::journal::JournalId;
use crate::log::partition_log::{JournalLocation, NewBatch, PartitionLog};
use crate::log::tail::ChunkPool;
use crate::log_table::LogTable;

/// A full cache still pools spare chunks, up to its limit divided by this.
const SPARE_DIVISOR: usize = 16;
/// The pool's size beyond the memory that the cache may use: the chunks that one pass frees, for the next.
const SPARE_BYTES_MAX: usize = 96 << 20;
/// One chunk doubles up to the limit divided by this. While the limit is exceeded, the dirty partitions share that size:
/// the flushed start and the unused end of their chunks do not count as dirty, and yet cannot be evicted.
const DOUBLING_DIVISOR: usize = 8;
/// Partly flushed batches may take the limit divided by this. Beyond that, write-back seals their segments.
const PINNED_DIVISOR: u64 = 2;
/// A backlog is short up to the limit divided by this.
const KEPT_BACKLOG_DIVISOR: usize = 3;
/// Partitions visited per call of [`TailCache::shrink_open_chunks`].
const SHRINK_BATCH: usize = 16;
/// The flushed data that is kept while no reader lags.
const CLEAN_BYTES_MIN: usize = 32 << 20;
/// How long the cache keeps its size after the last miss.
const LAG_HOLD: Micros = Micros::from_secs(600);

/// Sums over all logs of a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TailAccounts {
    /// Memory in use, clean and dirty, in bytes.
    pub memory: usize,
    /// The sum of [`PartitionLog::dirty_bytes`].
    pub dirty_bytes: u64,
    /// The sum of [`PartitionLog::pinned_bytes`].
    pub pinned_bytes: u64,
    /// Partitions with unflushed batches. Each holds at least a block of memory, however few bytes are dirty.
    pub dirty_partitions: usize,
    /// The sum of [`crate::log::backlog::Backlog::bytes`].
    pub backlog_bytes: u64,
    /// The number of spans in the backlogs.
    pub backlog_spans: usize,
}

/// The memory of all tails of a shard. Tasks change a log's tail, unflushed segments, flush point and backlog through its
/// methods, which keep the accounts equal to the sums over the logs.
pub(crate) struct TailCache {
    /// Memory limit, in bytes.
    limit: usize,
    /// A larger batch counts as this size on admission, so that one shard's budget does not limit the batch size.
    admitted_bytes_max: usize,
    /// Request frames whose batches exceeded the dirty limit. Holding them keeps the node from receiving more of them.
    held_frames: Vec<Bytes>,
    /// Without the backlog, which has its own.
    accounts: TailAccounts,
    backlog: BacklogAccounts,
    dirty_partitions_max: usize,
    /// The part of the limit that holds bytes on their way from the backlog to the segments.
    lent_bytes: usize,
    /// The size of the backlog if it stays in memory for the copier, or else 0.
    kept_backlog_bytes: usize,
    /// Bytes of all batches appended since startup.
    appended_bytes: u64,
    pool: ChunkPool,
    closed_chunks: ClosedChunks,
    shrink_cursor: usize,
    /// Bytes that readers got from disk since the last eviction.
    missed_bytes: usize,
    /// Further flushed bytes that are kept for lagging readers, until `lag_expires_at`.
    lag_bytes: usize,
    lag_expires_at: Instant,
}

impl TailCache {
    pub(crate) fn new(limit: usize, block: usize, journal: JournalId) -> Self {
        let mut pool = ChunkPool::default();
        pool.doubling_max = limit / DOUBLING_DIVISOR;
        Self {
            limit,
            admitted_bytes_max: limit / 2,
            held_frames: Vec::new(),
            accounts: TailAccounts::default(),
            backlog: BacklogAccounts::new(journal),
            dirty_partitions_max: limit / 4 * 3 / block,
            lent_bytes: 0,
            kept_backlog_bytes: 0,
            appended_bytes: 0,
            pool,
            closed_chunks: ClosedChunks::new(),
            shrink_cursor: 0,
            missed_bytes: 0,
            lag_bytes: 0,
            lag_expires_at: Instant::ZERO,
        }
    }

    #[inline]
    pub(crate) fn accounts(&self) -> TailAccounts {
        TailAccounts { backlog_bytes: self.backlog.bytes(), backlog_spans: self.backlog.spans(), ..self.accounts }
    }

    #[inline]
    pub(crate) fn backlog(&self) -> &BacklogAccounts {
        &self.backlog
    }

    #[inline]
    pub(crate) fn dirty_bytes(&self) -> u64 {
        self.accounts.dirty_bytes
    }

    #[inline]
    pub(crate) fn appended_bytes(&self) -> u64 {
        self.appended_bytes
    }

    #[inline]
    pub(crate) fn limit(&self) -> usize {
        self.limit
    }

    /// Returns the size as which a batch of `bytes` counts on admission.
    #[inline]
    pub(crate) fn admitted_bytes(&self, bytes: usize) -> usize {
        bytes.min(self.admitted_bytes_max)
    }

    /// Returns the dirty size at which producers are back-pressured.
    #[inline]
    pub(crate) fn dirty_bytes_max(&self) -> usize {
        self.limit / 4 * 3
    }

    /// Returns whether more data is dirty than [`Self::dirty_bytes_max`].
    #[inline]
    fn is_above_dirty_limit(&self) -> bool {
        self.accounts.dirty_bytes as usize > self.dirty_bytes_max()
    }

    /// Returns whether `bytes` more stay within the dirty limit, and one block per dirty partition does too.
    #[inline]
    pub(crate) fn has_room(&self, bytes: usize) -> bool {
        (self.accounts.dirty_bytes as usize).saturating_add(bytes) <= self.dirty_bytes_max()
            && self.accounts.dirty_partitions <= self.dirty_partitions_max
    }

    /// Returns whether partly flushed batches take too much memory, and that of `log` is large enough to be worth freeing.
    pub(crate) fn must_unpin(&self, log: &PartitionLog) -> bool {
        let TailAccounts { pinned_bytes, dirty_partitions, .. } = self.accounts;
        let mean = pinned_bytes / dirty_partitions.max(1) as u64;
        pinned_bytes > self.limit as u64 / PINNED_DIVISOR && log.pinned_bytes() > mean / 2
    }

    /// Holds `frame` if the dirty limit is exceeded.
    #[inline]
    pub(crate) fn hold_frame(&mut self, frame: &Bytes) {
        if self.is_above_dirty_limit() {
            self.held_frames.push(frame.clone());
        }
    }

    /// Releases the held frames unless the dirty limit is exceeded. Returns whether any remain.
    #[inline]
    pub(crate) fn poll_held_frames(&mut self) -> bool {
        if !self.held_frames.is_empty() && !self.is_above_dirty_limit() {
            self.held_frames.clear();
        }
        !self.held_frames.is_empty()
    }

    /// Sets the memory that the copier of the backlog takes from the limit. Flushed data is evicted for it.
    pub(crate) fn lend(&mut self, bytes: usize) {
        self.lent_bytes = bytes;
    }

    /// Keeps the backlog in memory if it is short and `is_copied_soon`, which saves reading it.
    pub(crate) fn keep_backlog(&mut self, is_copied_soon: bool) {
        let bytes = self.backlog.bytes() as usize;
        self.kept_backlog_bytes = if is_copied_soon && bytes <= self.limit / KEPT_BACKLOG_DIVISOR { bytes } else { 0 };
    }

    /// Returns whether there is a backlog that stays in memory.
    pub(crate) fn keeps_backlog(&self) -> bool {
        self.kept_backlog_bytes > 0
    }

    /// Records that a read of `log` needs the disk, unless even a full cache would not have its records.
    pub(crate) fn record_miss(&mut self, log: &PartitionLog, request: &ReadRequest) {
        let cached_records = log.cached_from().map_or(1, |first| log.log_end - first);
        let growth = self.limit.div_ceil(self.accounts.memory.max(1)) as i64;
        if log.log_end - request.from <= cached_records.saturating_mul(growth) {
            self.missed_bytes += request.max_bytes.min(log.available_bytes(request.from, request.end) as usize);
        }
    }

    /// Starts counting a log that recovery has filled.
    pub(crate) fn add(&mut self, log: &mut PartitionLog) {
        self.accounts.memory += log.tail.memory();
        self.accounts.dirty_bytes += log.dirty_bytes();
        self.accounts.pinned_bytes += log.pinned_bytes();
        self.update_dirty(log);
        self.backlog.add(log);
        self.closed_chunks.push(log.id(), log.tail.chunk_count());
    }

    /// Frees the whole tail of a log. The caller removes the log, or calls [`Self::restore`].
    pub(crate) fn discard(&mut self, log: &mut PartitionLog) {
        self.accounts.dirty_bytes -= log.dirty_bytes();
        self.accounts.pinned_bytes -= log.pinned_bytes();
        self.set_dirty(log, false);
        self.backlog.remove(log);
        self.drop_before(log, Offset::MAX);
    }

    /// Gives a log the `state` of a journal entry, after [`Self::discard`].
    pub(crate) fn restore(&mut self, log: &mut PartitionLog, state: &PartitionCheckpoint) {
        state.restore(log);
        self.backlog.add(log);
    }

    /// See [`PartitionLog::append`].
    #[inline(always)]
    pub(crate) fn append(
        &mut self,
        log: &mut PartitionLog,
        batch: &NewBatch,
        location: JournalLocation,
        pieces: &[&[u8]],
        now_ms: i64,
    ) {
        let memory_before = log.tail.memory();
        let filled_chunks = log.append(batch, location, pieces, now_ms, &mut self.pool);

        self.closed_chunks.push(log.id(), filled_chunks);
        self.accounts.memory += log.tail.memory() - memory_before;
        self.accounts.dirty_bytes += u64::from(batch.size);
        self.appended_bytes += u64::from(batch.size);
        self.set_dirty(log, true);
    }

    /// See [`PartitionLog::roll`].
    pub(crate) fn roll(&mut self, log: &mut PartitionLog, now_ms: i64) {
        log.roll(now_ms);
        self.account_roll(log);
    }

    /// See [`PartitionLog::roll_at`].
    pub(crate) fn roll_at(&mut self, log: &mut PartitionLog, offset: Offset, now_ms: i64) {
        log.roll_at(offset, now_ms);
        self.account_roll(log);
    }

    /// Accounts for the roll of a log's active segment, which closes its last chunk and adds an unflushed segment.
    #[inline]
    fn account_roll(&mut self, log: &PartitionLog) {
        self.closed_chunks.push(log.id(), 1);
        self.accounts.dirty_bytes += log.tail.segment_memory();
    }

    /// Applies any `change` to a log, such as a new flush point or log start offset, and counts the log anew.
    pub(crate) fn update<T>(
        &mut self,
        log: &mut PartitionLog,
        change: impl FnOnce(&mut PartitionLog, &mut ChunkPool) -> T,
    ) -> T {
        self.accounts.memory -= log.tail.memory();
        self.accounts.dirty_bytes -= log.dirty_bytes();
        self.accounts.pinned_bytes -= log.pinned_bytes();
        self.backlog.remove(log);

        let result = change(log, &mut self.pool);

        self.accounts.memory += log.tail.memory();
        self.accounts.dirty_bytes += log.dirty_bytes();
        self.accounts.pinned_bytes += log.pinned_bytes();
        self.update_dirty(log);
        self.backlog.add(log);
        result
    }

    /// Lets eviction try again the chunks of `log` that it found dirty.
    pub(crate) fn handle_written_back(&mut self, log: &PartitionLog) {
        self.closed_chunks.written_back(log.id(), log.tail.chunk_count());
    }

    /// Frees the cached batches below `offset`.
    pub(crate) fn drop_before(&mut self, log: &mut PartitionLog, offset: Offset) {
        let memory_before = log.tail.memory();
        log.tail.drop_before(offset, &mut self.pool);
        self.accounts.memory -= memory_before - log.tail.memory();
    }

    /// Frees the unused capacity of a log's last chunk.
    pub(crate) fn shrink(&mut self, log: &mut PartitionLog) {
        self.accounts.memory -= log.tail.shrink();
    }

    /// Records whether a partition has unflushed batches.
    #[inline]
    fn set_dirty(&mut self, log: &mut PartitionLog, is_dirty: bool) {
        match (log.is_counted_dirty, is_dirty) {
            (false, true) => self.accounts.dirty_partitions += 1,
            (true, false) => self.accounts.dirty_partitions -= 1,
            (false, false) | (true, true) => return,
        }
        log.is_counted_dirty = is_dirty;
    }

    /// Counts a partition anew after its flush point has changed.
    fn update_dirty(&mut self, log: &mut PartitionLog) {
        let is_dirty = log.unflushed().next().is_some();
        self.set_dirty(log, is_dirty);

        // The next eviction shows whether the limit is still exceeded.
        self.pool.doubling_max = self.limit / DOUBLING_DIVISOR;
    }

    /// Returns the memory use above which flushed chunks are evicted.
    #[inline]
    fn target_memory(&mut self, now: Instant) -> usize {
        if self.missed_bytes > 0 {
            self.lag_bytes = self.limit.min(self.lag_bytes + self.missed_bytes);
            self.lag_expires_at = self.lag_expires_at.max(now + LAG_HOLD);
            self.missed_bytes = 0;
        } else if now >= self.lag_expires_at {
            self.lag_bytes = 0;
        }

        let clean_bytes = CLEAN_BYTES_MIN + self.lag_bytes + self.kept_backlog_bytes;
        self.limit.saturating_sub(self.lent_bytes).min(self.accounts.dirty_bytes as usize + clean_bytes)
    }

    /// Evicts the flushed data that readers are unlikely to need, or that exceeds the limit.
    pub(crate) fn evict(&mut self, now: Instant, partitions: &mut LogTable) {
        self.closed_chunks.prune(|id| partitions.get(id).map_or(0, |log| log.tail.chunk_count()));

        let target = self.target_memory(now);
        while self.accounts.memory > target {
            let Some(id) = self.closed_chunks.pop() else { break };
            let Some(log) = partitions.get_mut(id) else { continue };
            if self.keeps_backlog() && self.accounts.memory <= self.limit && log.tail.starts_in(&log.backlog) {
                self.closed_chunks.set_aside(id);
                continue;
            }
            match log.tail.evict_oldest(&log.flushed, &mut self.pool) {
                Some(freed) => self.accounts.memory -= freed,
                None => self.closed_chunks.set_aside(id),
            }
        }

        if self.accounts.memory > self.limit {
            self.pool.doubling_max = self.limit / DOUBLING_DIVISOR / self.accounts.dirty_partitions.max(1);
            self.shrink_open_chunks(partitions);
        }

        // The chunks of an earlier burst are of no use to partitions that now take smaller ones.
        let wanted = self.limit.min(target + SPARE_BYTES_MAX);
        let unused = wanted.saturating_sub(self.accounts.memory + self.lent_bytes);
        self.pool.shrink_to(unused.max(SPARE_BYTES_MAX.min(self.limit / SPARE_DIVISOR)));
    }

    /// Frees flushed data and unused capacity in the last chunk of a few partitions, round-robin.
    fn shrink_open_chunks(&mut self, partitions: &mut LogTable) {
        let (logs, next) = partitions.page_mut(self.shrink_cursor, SHRINK_BATCH);
        self.shrink_cursor = next.unwrap_or(0);
        for log in logs {
            self.drop_before(log, log.flushed.offset);
            self.shrink(log);
        }
    }

    /// Fills the pool up to the limit and faults in its pages.
    pub(crate) fn prefault(&mut self, block: usize) {
        self.lag_bytes = self.limit;
        self.lag_expires_at = Instant::MAX;
        self.pool.fill_to(self.limit.saturating_sub(self.accounts.memory), block);
    }
}
