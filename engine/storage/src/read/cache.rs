//! Bounded FIFO caches of the read path: decoded index files, and the file positions of sequential readers.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::ops::RangeInclusive;

use corelog_base::types::Offset;

use crate::PartitionId;
use crate::log::aborted::{AbortedSummary, AbortedTransaction};
use crate::log::aborted_search::AbortedFile;
use crate::log::index::SegmentIndex;
use crate::log::partition_log::PartitionLog;

/// One cursor is cached per this many bytes of the read memory limit, within the bounds below.
const READ_BYTES_PER_CURSOR: usize = 4_096;
const CURSORS_MIN: usize = 4_096;
const CURSORS_MAX: usize = 65_536;
/// The index cache gets the read memory limit divided by this, up to the maximum below.
const INDEX_CACHE_DIVISOR: usize = 2;
const INDEX_CACHE_BYTES_MAX: usize = 32 << 20;

/// Maximum number of cached transaction indexes. They may use half as much memory as the other indexes.
const ABORTED_FILES_MAX: usize = 256;

/// The key range of one partition.
fn key_range(partition: PartitionId) -> RangeInclusive<(PartitionId, Offset)> {
    (partition, Offset::MIN)..=(partition, Offset::MAX)
}

/// The batch with which a fetch starts.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cursor {
    pub(super) segment: Offset,
    pub(super) position: u64,
    /// Its base offset; only a lower bound in a compacted segment.
    pub(super) offset: Offset,
}

#[derive(Debug, Default)]
pub(super) struct ReadCache {
    /// Keyed by partition and the next fetch offset.
    cursors: BTreeMap<(PartitionId, Offset), Cursor>,
    cursor_order: VecDeque<(PartitionId, Offset)>,
    cursors_max: usize,
    /// Keyed by partition and segment base offset.
    pub(super) indexes: BTreeMap<(PartitionId, Offset), SegmentIndex>,
    index_order: VecDeque<(PartitionId, Offset)>,
    pub(super) index_bytes: usize,
    index_bytes_max: usize,
    /// Transaction indexes, oldest first. The summary identifies the contents, so they are never invalidated.
    aborted: VecDeque<(PartitionId, AbortedSummary, Vec<AbortedTransaction>)>,
}

impl ReadCache {
    pub(super) fn new(read_bytes: usize) -> Self {
        Self {
            cursors_max: (read_bytes / READ_BYTES_PER_CURSOR).clamp(CURSORS_MIN, CURSORS_MAX),
            index_bytes_max: (read_bytes / INDEX_CACHE_DIVISOR).min(INDEX_CACHE_BYTES_MAX),
            ..Self::default()
        }
    }

    pub(super) fn insert_index(&mut self, id: PartitionId, base_offset: Offset, index: SegmentIndex) {
        self.remove_index(id, base_offset);
        self.index_bytes += index.memory();
        self.indexes.insert((id, base_offset), index);
        self.index_order.push_back((id, base_offset));

        if self.index_order.len() > 2 * self.indexes.len() + 64 {
            // Drop queue entries of invalidated indexes.
            let mut seen = BTreeSet::new();
            self.index_order.retain(|key| self.indexes.contains_key(key) && seen.insert(*key));
        }

        while self.index_bytes > self.index_bytes_max && self.index_order.len() > 1 {
            let Some((partition, segment)) = self.index_order.pop_front() else { break };
            // The new index may also have a stale queue entry. Keep it: the current read needs it.
            if (partition, segment) != (id, base_offset) {
                self.remove_index(partition, segment);
            }
        }
    }

    pub(super) fn remove_index(&mut self, partition: PartitionId, segment: Offset) {
        if let Some(index) = self.indexes.remove(&(partition, segment)) {
            self.index_bytes -= index.memory();
        }
    }

    pub(super) fn aborted(&self, partition: PartitionId, file: AbortedFile) -> Option<&[AbortedTransaction]> {
        let found = self.aborted.iter().rfind(|(id, summary, _)| (*id, *summary) == (partition, file.summary));
        found.map(|(.., entries)| &entries[..])
    }

    pub(super) fn insert_aborted(
        &mut self,
        partition: PartitionId,
        file: AbortedFile,
        entries: Vec<AbortedTransaction>,
    ) {
        self.aborted.push_back((partition, file.summary, entries));
        let mut bytes: usize = self.aborted.iter().map(|(_, summary, _)| summary.bytes()).sum();

        // The newest index stays whatever its size.
        while self.aborted.len() > ABORTED_FILES_MAX || (self.aborted.len() > 1 && bytes > self.index_bytes_max / 2) {
            let (_, summary, _) = self.aborted.pop_front().expect("the cache is not empty");
            bytes -= summary.bytes();
        }
    }

    /// The cursor stays, for a fetch that gets no batch and for other readers.
    pub(super) fn cursor(&self, partition: PartitionId, from: Offset) -> Option<Cursor> {
        self.cursors.get(&(partition, from)).copied()
    }

    pub(super) fn insert_cursor(&mut self, key: (PartitionId, Offset), location: Cursor) {
        if self.cursors.insert(key, location).is_none() {
            self.cursor_order.push_back(key);
        }
        while self.cursor_order.len() > self.cursors_max {
            if let Some(oldest) = self.cursor_order.pop_front() {
                self.cursors.remove(&oldest);
            }
        }
    }

    /// Drops the index and cursors of a segment.
    pub(super) fn remove_segment(&mut self, partition: PartitionId, segment: Offset) {
        self.remove_index(partition, segment);
        self.remove_cursors(partition, |base_offset| base_offset == segment);
    }

    /// Drops the indexes and cursors of a partition.
    pub(super) fn remove_partition(&mut self, partition: PartitionId) {
        self.remove_cursors(partition, |_| true);
        self.aborted.retain(|(id, ..)| *id != partition);
        let indexes: Vec<Offset> = self.indexes.range(key_range(partition)).map(|((_, segment), _)| *segment).collect();
        for segment in indexes {
            self.remove_index(partition, segment);
        }
    }

    fn remove_cursors(&mut self, partition: PartitionId, should_remove: impl Fn(Offset) -> bool) {
        let keys = self.cursors.range(key_range(partition)).filter(|(_, cursor)| should_remove(cursor.segment));
        let keys: Vec<_> = keys.map(|(key, _)| *key).collect();
        for key in keys {
            self.cursors.remove(&key);
        }
    }
}

/// Returns whether a sealed segment's index is incomplete: it lacks the largest timestamp or has a large gap.
pub(super) fn is_corrupt(p: &PartitionLog, base_offset: Offset, index: &SegmentIndex) -> bool {
    /// Gaps between index entries up to this size never count as corruption.
    const GAP_BYTES_MIN: u64 = 4 << 20;

    let Some(segment) = p.sealed(base_offset) else { return false };
    let newest = index.times_from(0).last().map(|t| t.timestamp_ms);
    // Timestamp 0 is never indexed: it is indistinguishable from preallocated space.
    let times_end_early = segment.max_timestamp_ms > 0 && newest != Some(segment.max_timestamp_ms);

    let widest = p.config.index_interval_bytes.saturating_add(p.config.message_bytes_max() as u64);
    times_end_early || index.largest_gap(segment.len) > widest.saturating_mul(2).max(GAP_BYTES_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::index::{OffsetEntry, encode_offsets};

    #[test]
    fn newest_index_is_kept_even_if_oversized() {
        let id = PartitionId(0);
        let mut cache = ReadCache::new(1_000);
        let entries: Vec<_> = (1..500).map(|n| OffsetEntry { relative_offset: n, position: n * 100 }).collect();
        let index = SegmentIndex::decode(&encode_offsets(&entries), &[], 1 << 20);
        for segment in [0, 1, 0, 0] {
            // Invalidate as write-back does, leaving a stale queue entry.
            cache.remove_index(id, Offset(segment));
            cache.insert_index(id, Offset(segment), index.clone());
            assert_eq!(cache.indexes.keys().collect::<Vec<_>>(), [&(id, Offset(segment))]);
        }
    }
}
