//! The state of sequential readers between their reads.
//!
//! An index has no positions within a chunk. A reader can download only a part of one because the previous read has
//! left the position of its next batch here.

use corelog_base::types::{Instant, Micros, Offset};
use corelog_storage::PartitionId;

use crate::cache::PIN_DURATION;
use crate::lru::Lru;

/// Twice the default of `max.poll.interval.ms`.
const IDLE_MAX: Micros = Micros::from_secs(600);
/// The memory that an entry of any of the maps is taken to use.
const ENTRY_BYTES: usize = 256;

/// The start of a batch in a segment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Position {
    /// The segment's random attempt number.
    pub(crate) attempt: u64,
    /// The bytes before it in its chunk.
    pub(crate) bytes: usize,
}

/// The state of a reader at an offset.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Cursor {
    pub(crate) position: Option<Position>,
    /// The size of the last batch whose header was seen, or 0. It is the estimate for the next ones.
    pub(crate) batch_bytes: usize,
    /// The bytes that were read in sequence up to here.
    pub(crate) read_bytes: usize,
    /// The end of the previous read.
    pub(crate) read_at: Option<Instant>,
}

/// The cursors of a shard.
#[derive(Debug, Default)]
pub(crate) struct Cursors {
    unused: Lru<(PartitionId, Offset), Cursor>,
    /// These serve repeated fetches. They are kept apart so that a fast reader does not evict the cursors of slow ones.
    used: Lru<(PartitionId, Offset), Cursor>,
    /// The partitions that were read recently.
    partitions: Lru<PartitionId>,
}

impl Cursors {
    /// Notes the start of a read, and returns its cursor.
    pub(crate) fn resume(&mut self, partition: PartitionId, offset: Offset, now: Instant) -> Cursor {
        self.partitions.insert(partition, (), now);
        let key = (partition, offset);
        let Some(cursor) = self.unused.remove(&key).or_else(|| self.used.remove(&key)) else {
            return Cursor::default();
        };
        self.used.insert(key, cursor, now);
        cursor
    }

    /// Notes the end of a read.
    pub(crate) fn save(&mut self, partition: PartitionId, offset: Offset, cursor: Cursor, now: Instant) {
        self.partitions.insert(partition, (), now);
        self.unused.insert((partition, offset), Cursor { read_at: Some(now), ..cursor }, now);
    }

    /// Returns the bytes that may be downloaded ahead of each partition's reader: together, half of the cache.
    pub(crate) fn share(&self, cache_bytes: usize) -> usize {
        cache_bytes / 2 / self.partitions.len().max(1)
    }

    pub(crate) fn memory(&self) -> usize {
        (self.unused.len() + self.used.len() + self.partitions.len()) * ENTRY_BYTES
    }

    /// Drops old entries, and those beyond 1/32 of the cache in each map.
    pub(crate) fn trim(&mut self, now: Instant, cache_bytes: usize) {
        let len_max = cache_bytes / 32 / ENTRY_BYTES;
        self.unused.trim(now, IDLE_MAX, len_max);
        self.used.trim(now, IDLE_MAX, len_max);
        self.partitions.trim(now, PIN_DURATION, len_max);
    }
}
