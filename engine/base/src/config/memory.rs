//! Division of the broker's memory budget.
//!
//! | fraction | use |
//! |---|---|
//! | 1/2 | tail cache: dirty data awaiting write-back, and recent clean data |
//! | 1/8 | request frames and unsent responses |
//! | 1/8 | segment reads |
//! | 1/4 | commit buffers, indexes, producer state, connections, metadata, compaction, schedules |
//!
//! With tiered storage, the tail cache gives up 1/8: half for the cache of remote objects, and half for uploads.
//!
//! One request at a time may exceed the frame budget, up to the size of the last quarter, which is rarely in use.
//!
//! The on-disk journal is sized to a quarter of the budget, because the records since the last checkpoint must fit in the
//! tail cache. The backlog need not: it is read from disk, and the journal grows for it.

/// Minimum memory budget per shard.
pub const MEMORY_BYTES_MIN: u64 = 64 << 20;

/// Bounds the replay after a crash.
const JOURNAL_BYTES_MAX: u64 = 1 << 30;
/// Beyond this many shards, that bound grows with them. Each then has four files of the default size: one that is written back,
/// one that is being filled, a free one and the reserve.
const JOURNAL_SHARDS_MAX: u64 = 4;

/// The division of a broker's memory, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryBudget {
    /// The node's whole budget.
    pub total: u64,
    /// On-disk journal size, before rounding to whole files.
    pub journal: u64,
    /// Tail cache, dirty and clean.
    pub tail: u64,
    /// Dirty part of the tail cache at which producers are blocked.
    pub dirty: u64,
    /// Request frames and unsent responses.
    pub frames: u64,
    /// Segment reads.
    pub reads: u64,
    /// The part of `tail` that tiered storage takes if it is enabled.
    pub remote: u64,
    /// Compaction offset map.
    pub cleaner: u64,
}

impl MemoryBudget {
    /// Divides `total` bytes.
    #[must_use]
    pub const fn from_total(total: u64) -> Self {
        let journal = if total / 4 < JOURNAL_BYTES_MAX { total / 4 } else { JOURNAL_BYTES_MAX };
        let tail = total / 2;
        let eighth = total / 8;
        Self {
            total,
            journal,
            tail,
            dirty: tail - tail / 4,
            frames: eighth,
            reads: eighth,
            remote: eighth,
            cleaner: total / 16,
        }
    }

    /// Returns 1/`divisor` of the memory of one of `shards` shards, which counts as at least [`MEMORY_BYTES_MIN`].
    #[inline]
    #[must_use]
    pub fn shard_part(&self, divisor: u64, shards: u32) -> usize {
        ((self.total / u64::from(shards)).max(MEMORY_BYTES_MIN) / divisor) as usize
    }

    /// Returns the budget of one of `shards` shards. `total` and `frames` stay node-wide.
    #[must_use]
    pub fn per_shard(self, shards: u64) -> Self {
        let journal = (self.total / 4 / shards).min(JOURNAL_BYTES_MAX / shards.min(JOURNAL_SHARDS_MAX));
        let tail = self.tail / shards;
        let reads = self.reads / shards;
        Self {
            journal,
            tail,
            dirty: tail - tail / 4,
            reads,
            remote: self.remote / shards,
            cleaner: self.cleaner / shards,
            ..self
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shard_of_a_large_server_has_the_budget_of_a_single_one() {
        let single = MemoryBudget::from_total(1 << 30);
        for shards in [2, 8, 32] {
            let part = MemoryBudget::from_total(shards << 30).per_shard(shards);
            assert_eq!(MemoryBudget { total: single.total, frames: single.frames, ..part }, single);
        }
    }

    #[test]
    fn a_quarter_stays_unassigned() {
        for total in [MEMORY_BYTES_MIN, 1 << 30, 3_333_333_333, 1 << 40] {
            let budget = MemoryBudget::from_total(total);
            assert!(budget.tail + budget.frames + budget.reads <= total - total / 4);
            assert!(budget.dirty < budget.tail);
            assert!(budget.journal <= JOURNAL_BYTES_MAX && budget.journal <= total / 4);
        }
    }
}
