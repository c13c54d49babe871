//! What reads remember from one to the next: the indexes of sealed segments, and where sequential readers go on. All of it
//! is bounded, and can be found again.

use crate::storage::PartitionId;
use crate::storage::index_repair::is_damaged;
use crate::storage::log::index::SegmentIndex;
use crate::storage::log::partition_log::Partition;
use crate::storage::read::{Job, Reads, Stage, on_disk_len};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::RangeInclusive;

/// Places remembered where sequential readers go on.
const CURSORS_MAX: usize = 4_096;
/// Memory for the indexes of sealed segments: this part of what there is for reads, and at most so many bytes.
const INDEX_CACHE_SHARE: usize = 2;
const INDEX_CACHE_BYTES_MAX: usize = 32 << 20;

/// Everything that is remembered of a partition.
fn of(partition: PartitionId) -> RangeInclusive<(PartitionId, i64)> {
    (partition, i64::MIN)..=(partition, i64::MAX)
}

impl Reads {
    pub(in crate::storage) fn remember_index(&mut self, p: &Partition, base_offset: i64, files: &[Bytes]) {
        let valid_len = on_disk_len(p, base_offset);
        let empty = Bytes::new();
        let (offsets, times) = (files.first().unwrap_or(&empty), files.get(1).unwrap_or(&empty));
        let index = SegmentIndex::decode(offsets, times, valid_len);
        if is_damaged(p, base_offset, &index) {
            self.suspects.push((p.id, base_offset));
        }
        self.forget_index(p.id, base_offset);
        self.index_bytes += index.memory();
        self.indexes.insert((p.id, base_offset), index);
        self.index_order.push_back((p.id, base_offset));
        if self.index_order.len() > 2 * self.indexes.len() + 64 {
            // What was forgotten is still in line.
            let mut seen = BTreeSet::new();
            self.index_order.retain(|key| self.indexes.contains_key(key) && seen.insert(*key));
        }
        let bytes_max = (self.limit_bytes / INDEX_CACHE_SHARE).min(INDEX_CACHE_BYTES_MAX);
        while self.index_bytes > bytes_max && self.index_order.len() > 1 {
            let Some((partition, segment)) = self.index_order.pop_front() else { break };
            // It may be in line twice; the one that is read right now needs its index.
            if (partition, segment) != (p.id, base_offset) {
                self.forget_index(partition, segment);
            }
        }
    }

    pub(in crate::storage) fn forget_index(&mut self, partition: PartitionId, segment: i64) {
        if let Some(index) = self.indexes.remove(&(partition, segment)) {
            self.index_bytes -= index.memory();
        }
    }

    /// Takes the segments whose index files were found lost or damaged.
    pub(in crate::storage) fn take_suspects(&mut self) -> Vec<(PartitionId, i64)> {
        core::mem::take(&mut self.suspects)
    }

    /// The index files of a segment have other entries now.
    pub(in crate::storage) fn index_written(&mut self, partition: PartitionId, segment: i64) {
        self.forget_index(partition, segment);
        let reading = |j: &Job| j.partition == partition && j.segment == segment && j.stage == Stage::Index;
        self.outdated.extend(self.jobs.iter().filter(|(_, j)| reading(j)).map(|(op, _)| *op));
    }

    pub(in crate::storage) fn take_cursor(&mut self, partition: PartitionId, from: i64) -> Option<(i64, u64)> {
        self.cursors.remove(&(partition, from))
    }

    pub(in crate::storage) fn remember_cursor(&mut self, key: (PartitionId, i64), place: (i64, u64)) {
        if self.cursors.insert(key, place).is_none() {
            self.cursor_order.push_back(key);
        }
        while self.cursor_order.len() > CURSORS_MAX {
            if let Some(oldest) = self.cursor_order.pop_front() {
                self.cursors.remove(&oldest);
            }
        }
    }

    /// A segment is gone, or its index is not to be believed.
    pub(in crate::storage) fn forget_segment(&mut self, partition: PartitionId, segment: i64) {
        self.forget_index(partition, segment);
        self.forget_cursors(partition, |base_offset| base_offset == segment);
    }

    /// A partition is gone.
    pub(in crate::storage) fn forget_all_of(&mut self, partition: PartitionId) {
        self.forget_cursors(partition, |_| true);
        let indexes: Vec<i64> = self.indexes.range(of(partition)).map(|((_, segment), _)| *segment).collect();
        indexes.into_iter().for_each(|segment| self.forget_index(partition, segment));
    }

    /// Forgets the places in some segments of a partition.
    fn forget_cursors(&mut self, partition: PartitionId, is_gone: impl Fn(i64) -> bool) {
        let gone = self.cursors.range(of(partition)).filter(|(_, (segment, _))| is_gone(*segment));
        let gone: Vec<_> = gone.map(|(key, _)| *key).collect();
        for key in gone {
            self.cursors.remove(&key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::TopicConfig;
    use crate::storage::log::index::{OffsetEntry, encode_offsets};
    use alloc::string::String;
    use corelog_wire::ids::TopicId;

    #[test]
    fn the_index_that_is_read_stays_however_large_it_is() {
        let topic = String::from("t");
        let mut p = Partition::new(PartitionId(0), TopicId([1; 16]), topic, 0, 4_096, TopicConfig::default());
        (p.segments[0].len, p.flushed.offset_position) = (1 << 20, 1 << 20);
        let mut reads = Reads::new(1_000);
        let entries: Vec<_> = (1..500).map(|n| OffsetEntry { relative_offset: n, position: n * 100 }).collect();
        let files = [Bytes::from(encode_offsets(&entries)), Bytes::new()];
        for segment in [0, 1, 0, 0] {
            // As after a write-back; its place in line stays.
            reads.forget_index(p.id, segment);
            reads.remember_index(&p, segment, &files);
            assert_eq!(reads.indexes.keys().collect::<Vec<_>>(), [&(p.id, segment)]);
        }
    }
}
