//! The parts of segments that were recently verified through the page cache, and may be sent without reading them.
//!
//! A verified range is recorded as *chunks* of whole batches. A chunk ends with a batch that reaches a multiple of the
//! stride, so readers that start at different offsets converge on the same chunks. Invariants:
//! - Only flushed bytes are recorded. They never change while their segment exists.
//! - Memory is bounded, and a record expires after [`LIFETIME`]. Forgetting only causes another verification.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use corelog_base::types::{Instant, Micros, Offset};
use corelog_wire::record_batch;

use crate::PartitionId;
use crate::log::partition_log::PartitionLog;
use crate::read::SegmentKey;

/// How long a verification is relied on.
const LIFETIME: Micros = Micros::from_secs(600);
/// The records get the read memory limit divided by this, up to the maximum below.
const MEMORY_DIVISOR: usize = 8;
const MEMORY_BYTES_MAX: usize = 16 << 20;
/// Approximate memory of a segment's record without its chunks.
const RECORD_BYTES: usize = 128;

/// Returns the distance between chunk boundaries in bytes: 64 KiB unless the segments are small.
pub(super) fn stride(p: &PartitionLog) -> u64 {
    (p.config.segment_bytes / 64).clamp(64, 64 << 10)
}

/// Consecutive whole batches in a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Extent {
    pub(super) position: u64,
    pub(super) len: usize,
    /// The offset after the last batch.
    pub(super) next: Offset,
}

/// Offsets are relative to the segment's base offset.
#[derive(Clone, Copy, Debug)]
struct Chunk {
    /// A fetch from this offset starts with the chunk's first batch.
    from: u32,
    next: u32,
    position: u32,
    len: u32,
    is_one_batch: bool,
}

#[derive(Debug)]
struct Record {
    expires_at: Instant,
    /// Ordered by `from`. They overlap where a reader started between two boundaries.
    chunks: Vec<Chunk>,
    /// The file or its cached pages failed, so the segment is read with direct I/O.
    is_suspect: bool,
}

impl Record {
    fn memory(&self) -> usize {
        RECORD_BYTES + self.chunks.capacity() * size_of::<Chunk>()
    }

    fn chunk(&self, from: u32) -> Option<Chunk> {
        self.chunks.binary_search_by_key(&from, |chunk| chunk.from).ok().map(|at| self.chunks[at])
    }
}

#[derive(Debug, Default)]
pub(super) struct VerifiedRanges {
    records: BTreeMap<SegmentKey, Record>,
    pub(super) memory: usize,
    memory_max: usize,
    /// The last evicted segment. Eviction cycles through the keys.
    evicted: Option<SegmentKey>,
}

impl VerifiedRanges {
    pub(super) fn new(read_bytes: usize) -> Self {
        Self { memory_max: (read_bytes / MEMORY_DIVISOR).min(MEMORY_BYTES_MAX), ..Self::default() }
    }

    fn record(&self, key: SegmentKey, now: Instant) -> Option<&Record> {
        self.records.get(&key).filter(|record| now < record.expires_at)
    }

    /// Whether the segment must bypass the page cache.
    pub(super) fn is_suspect(&self, key: SegmentKey, now: Instant) -> bool {
        self.record(key, now).is_some_and(|record| record.is_suspect)
    }

    /// Whether a chunk starts at offset `from`.
    pub(super) fn contains(&self, key: SegmentKey, from: Offset, now: Instant) -> bool {
        self.record(key, now).and_then(|record| record.chunk(relative(key, from)?)).is_some()
    }

    /// Returns the chunks that a fetch of `from..end` starts with. The extent is empty if the first batch is too large.
    pub(super) fn find(
        &self,
        key: SegmentKey,
        (from, end): (Offset, Offset),
        (max_bytes, min_one_batch): (usize, bool),
        now: Instant,
    ) -> Option<Extent> {
        let record = self.record(key, now)?;
        let first = record.chunk(relative(key, from)?)?;

        let mut extent = Extent { position: first.position.into(), len: 0, next: from };
        for chunk in core::iter::successors(Some(first), |chunk| record.chunk(chunk.next)) {
            let len = extent.len + chunk.len as usize;
            let next = key.1 + i64::from(chunk.next);
            let is_required = extent.len == 0 && min_one_batch && chunk.is_one_batch;
            if next > end || (len > max_bytes && !is_required) {
                break;
            }
            extent.len = len;
            extent.next = next;
        }
        (extent.len > 0 || first.is_one_batch).then_some(extent)
    }

    /// Records the verified `batches` at `position`, which a fetch from offset `from` returned. Returns their part up to
    /// the last chunk boundary.
    pub(super) fn insert(
        &mut self,
        p: &PartitionLog,
        segment: Offset,
        (from, position): (Offset, u64),
        batches: &[u8],
        now: Instant,
    ) -> Option<Extent> {
        let key = (p.id(), segment);
        let stride = stride(p);
        let sealed_len = p.sealed(segment).map(|segment| segment.len);

        let mut chunks = Vec::new();
        let mut from = relative(key, from)?;
        let mut start = position;
        let mut at = position;
        for batch in record_batch::batches(batches).flatten() {
            let end = at + batch.size() as u64;
            if end / stride > at / stride || Some(end) == sealed_len {
                let next = relative(key, Offset(batch.next_offset()))?;
                let len = u32::try_from(end - start).ok()?;
                chunks.push(Chunk { from, next, position: u32::try_from(start).ok()?, len, is_one_batch: start == at });
                from = next;
                start = end;
            }
            at = end;
        }

        let first = chunks.first()?.from;
        let last = chunks.last()?.from;
        self.update(key, now, |record| {
            let below = |from: u32| record.chunks.partition_point(|chunk| chunk.from < from);
            let replaced = below(first)..below(last + 1);
            if record.is_suspect {
                chunks.clear();
            }
            record.chunks.splice(replaced, chunks);
        });
        Some(Extent { position, len: (start - position) as usize, next: segment + i64::from(from) })
    }

    /// Forgets a segment's chunks, and makes its reads bypass the page cache for [`LIFETIME`].
    pub(super) fn set_suspect(&mut self, key: SegmentKey, now: Instant) {
        self.remove(key);
        self.update(key, now, |record| record.is_suspect = true);
    }

    /// Changes a segment's record, which is created if it is missing or expired, and evicts others to make room.
    fn update(&mut self, key: SegmentKey, now: Instant, change: impl FnOnce(&mut Record)) {
        let new = Record { expires_at: now.saturating_add(LIFETIME), chunks: Vec::new(), is_suspect: false };
        let mut record = self.remove(key).filter(|record| now < record.expires_at).unwrap_or(new);
        change(&mut record);
        if record.memory() > self.memory_max {
            record.chunks = Vec::new();
        }

        self.memory += record.memory();
        while self.memory > self.memory_max {
            let after = self.evicted.and_then(|key| self.records.range(key..).next());
            let Some((&victim, _)) = after.or_else(|| self.records.first_key_value()) else { break };
            self.evicted = Some(victim);
            self.remove(victim);
        }
        self.records.insert(key, record);
    }

    fn remove(&mut self, key: SegmentKey) -> Option<Record> {
        let record = self.records.remove(&key)?;
        self.memory -= record.memory();
        Some(record)
    }

    pub(super) fn remove_segment(&mut self, key: SegmentKey) {
        self.remove(key);
    }

    pub(super) fn remove_partition(&mut self, partition: PartitionId) {
        while let Some((&key, _)) = self.records.range((partition, Offset::MIN)..=(partition, Offset::MAX)).next() {
            self.remove(key);
        }
    }
}

/// A fetch offset may lie in a gap before the segment.
fn relative((_, base_offset): SegmentKey, offset: Offset) -> Option<u32> {
    u32::try_from(offset.max(base_offset) - base_offset).ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::read::search::tests::sealed;

    const KEY: SegmentKey = (PartitionId(0), Offset(0));

    proptest! {
        /// For any verified ranges in any order, an extent is a verified prefix of the result of a read.
        #[test]
        fn extents_are_verified_and_within_limits(
            lengths in prop::collection::vec(prop_oneof![0_usize..50, 0_usize..2_000], 1..40),
            reads in prop::collection::vec((0_usize..40, 1_usize..15), 1..12),
            (end, max_bytes, min_one_batch) in (1_i64..50, 1_usize..20_000, any::<bool>()),
        ) {
            let (mut p, bytes) = sealed(&lengths);
            p.config.segment_bytes = 64 * 500;
            let mut starts = alloc::vec![0];
            record_batch::batches(&bytes).for_each(|it| starts.push(starts[starts.len() - 1] + it.unwrap().size()));
            let mut ranges = VerifiedRanges::new(1 << 20);
            let mut is_verified = [false; 40];
            for (from, count) in reads.into_iter().filter(|(from, _)| *from < lengths.len()) {
                let to = lengths.len().min(from + count);
                is_verified[from..to].fill(true);
                let start = (Offset(from as i64), starts[from] as u64);
                let recorded = ranges.insert(&p, Offset(0), start, &bytes[starts[from]..starts[to]], Instant::ZERO);
                let found = ranges.find(KEY, (start.0, Offset::MAX), (usize::MAX, false), Instant::ZERO);
                prop_assert!(recorded.is_some() || to < lengths.len(), "the end of the segment is a boundary");
                prop_assert!(recorded.map(|it| it.len) <= found.map(|it| it.len));
            }
            for from in 0..lengths.len() {
                let offsets = (Offset(from as i64), Offset(end));
                prop_assert_eq!(ranges.find(KEY, offsets, (max_bytes, true), Instant::ZERO + LIFETIME), None);
                let Some(extent) = ranges.find(KEY, offsets, (max_bytes, min_one_batch), Instant::ZERO) else { continue };
                let next = extent.next.0 as usize;
                prop_assert_eq!((extent.position as usize, extent.len), (starts[from], starts[next] - starts[from]));
                prop_assert!(is_verified[from..next].iter().all(|it| *it) && (next == from || extent.next.0 <= end));
                prop_assert!(extent.len <= max_bytes || min_one_batch && next == from + 1);
                prop_assert!(extent.len > 0 || !min_one_batch || from as i64 >= end);
            }
        }
    }

    #[test]
    fn memory_is_bounded() {
        let (mut first, bytes) = sealed(&[100; 50]);
        first.config.segment_bytes = 1;
        let mut ranges = VerifiedRanges::new(MEMORY_DIVISOR * 10_000);
        for id in 0..100 {
            let mut p =
                PartitionLog::new(PartitionId(id), first.topic_id(), "t".into(), 0, 4_096, first.config.clone());
            p.segments = first.segments.clone();
            p.flushed = first.flushed;
            ranges.insert(&p, Offset(0), (Offset(0), 0), &bytes, Instant::ZERO);
            assert!(ranges.contains((p.id(), Offset(0)), Offset(49), Instant::ZERO) && ranges.memory <= 10_000);
        }
        (0..100).for_each(|id| ranges.remove_partition(PartitionId(id)));
        assert_eq!(ranges.memory, 0);
    }
}
