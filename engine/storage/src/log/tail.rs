//! The in-memory tail of a partition's log.
//!
//! Batches are copied once into *chunks*: aligned buffers that mirror block-aligned ranges of a segment file. Fetches,
//! write-back and the journal all use these buffers.
//!
//! Invariants: offsets increase, and the batches of a segment are contiguous. A chunk belongs to one segment; a batch
//! may span chunks. Data at or after the flushed offset is never evicted.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::types::{LeaderEpoch, Offset};
use corelog_wire::buffer::{ALIGN, AppendBuf};
use corelog_wire::record_batch::HEADER_LEN;

use crate::journal::EntryLocation;
use crate::journal::extent::{Content, Extent, batch_checksum};
use crate::log::aborted::AbortedTransaction;
use crate::log::backlog::Backlog;
use crate::log::producer_state::ProducerBatch;
use crate::{Durability, FlushPoint};

/// Maximum chunk size.
pub const CHUNK_BYTES_MAX: usize = 1 << 20;

/// A partition's chunk size follows its share of this many bytes of its shard's traffic.
const CHUNK_ROUND_BYTES: u64 = 32 << 20;

/// Descriptor lists up to this capacity are not shrunk.
const BATCHES_KEPT: usize = 256;

/// Descriptor of a cached batch.
#[derive(Clone, Copy, Debug)]
pub struct Batch {
    /// Offset of its first record.
    pub base_offset: Offset,
    /// Offset of its last record.
    pub last_offset: Offset,
    /// Base offset of its segment.
    pub segment: Offset,
    /// Byte position in the segment.
    pub position: u64,
    /// Size in bytes.
    pub size: u32,
    /// Its CRC field.
    pub crc: u32,
    /// The leader epoch it was written in.
    pub leader_epoch: LeaderEpoch,
    /// Ordinal of the journal file that holds it.
    pub ordinal: u64,
    /// Its byte position in that file, or 0 if it is in fragments.
    pub journal_position: u32,
    /// The journal commit that holds it.
    pub sequence: u64,
    /// Durability required for its acknowledgement.
    pub level: Durability,
    /// Its largest timestamp in milliseconds, or -1.
    pub max_timestamp_ms: i64,
    /// Offset of the first record that has it.
    pub offset_of_max_timestamp: Offset,
    /// Its producer, when idempotent.
    pub producer: Option<ProducerBatch>,
}

impl Batch {
    /// Returns the largest timestamp of its records, or -1. An emptied batch retains that of its removed records.
    pub fn record_timestamp_ms(&self) -> i64 {
        if self.offset_of_max_timestamp < self.base_offset { -1 } else { self.max_timestamp_ms }
    }

    /// Returns the end position in the segment.
    #[inline]
    pub fn end(&self) -> u64 {
        self.position + u64::from(self.size)
    }
}

/// Free lists of chunks. Reuse avoids page faults, which are especially costly in virtual machines.
#[derive(Debug)]
pub struct ChunkPool {
    /// Indexed by the logarithm of the capacity, which is a power of two.
    spare: [Vec<AppendBuf>; CHUNK_BYTES_MAX.ilog2() as usize + 1],
    spare_bytes: usize,
    /// The total capacity of all chunks that were taken.
    taken_bytes: u64,
    /// The size in bytes up to which chunks double. A larger chunk has only the capacity that its first batch needs.
    pub(crate) doubling_max: usize,
}

impl Default for ChunkPool {
    fn default() -> Self {
        Self { spare: Default::default(), spare_bytes: 0, taken_bytes: 0, doubling_max: CHUNK_BYTES_MAX }
    }
}

impl ChunkPool {
    /// Returns the capacity for the successor of a full chunk.
    ///
    /// Sizes start small, so that a partition with little traffic holds little memory. Partitions with equal traffic fill
    /// their chunks at the same moment, so their total size must be bounded too: faulting it in delays every commit.
    fn next_capacity(&self, previous: &Chunk) -> usize {
        let capacity = 1 << previous.buffer.capacity().ilog2();
        let taken_meanwhile = self.taken_bytes.saturating_sub(previous.taken_bytes_before);

        if taken_meanwhile <= CHUNK_ROUND_BYTES / 2 {
            capacity * 2
        } else if taken_meanwhile <= CHUNK_ROUND_BYTES {
            capacity
        } else {
            capacity / 2
        }
    }

    fn take(&mut self, capacity: usize, block: usize) -> AppendBuf {
        self.taken_bytes += capacity as u64;
        let spare = if capacity.is_power_of_two() { self.pop(capacity.ilog2() as usize) } else { None };
        spare.unwrap_or_else(|| AppendBuf::with_capacity_and_align(capacity, block.max(ALIGN)))
    }

    fn pop(&mut self, list: usize) -> Option<AppendBuf> {
        let chunk = self.spare[list].pop()?;
        self.spare_bytes -= chunk.capacity();
        Some(chunk)
    }

    fn recycle(&mut self, mut chunk: AppendBuf) {
        // A chunk still referenced by a response or a write is freed with its last reference instead.
        let capacity = chunk.capacity();
        if capacity.is_power_of_two() && chunk.reuse() {
            self.spare_bytes += capacity;
            self.spare[capacity.ilog2() as usize].push(chunk);
        }
    }

    /// Frees pooled chunks in excess of `bytes`.
    #[inline]
    pub fn shrink_to(&mut self, bytes: usize) {
        while self.spare_bytes > bytes {
            let largest = (0..self.spare.len()).max_by_key(|list| self.spare[*list].len() << list);
            self.pop(largest.expect("there are lists"));
        }
    }

    /// Allocates and faults in chunks until the pool holds `bytes`.
    pub fn fill_to(&mut self, bytes: usize, block: usize) {
        while self.spare_bytes + CHUNK_BYTES_MAX <= bytes {
            let mut chunk = AppendBuf::with_capacity_and_align(CHUNK_BYTES_MAX, block.max(ALIGN));
            chunk.append_zeros(CHUNK_BYTES_MAX);
            self.recycle(chunk);
        }
    }
}

/// A buffer that mirrors a segment file from position `start`, a multiple of the block size.
#[derive(Debug)]
struct Chunk {
    segment: Offset,
    start: u64,
    buffer: AppendBuf,
    /// The pool's `taken_bytes` when this chunk began.
    taken_bytes_before: u64,
}

impl Chunk {
    fn end(&self) -> u64 {
        self.start + self.buffer.len() as u64
    }
}

/// The cached batches of a partition and the chunks holding their bytes.
#[derive(Debug)]
pub struct Tail {
    block: u64,
    batches: VecDeque<Batch>,
    chunks: VecDeque<Chunk>,
    /// The transactions aborted by cached markers.
    aborted: VecDeque<AbortedTransaction>,
    /// The places in the journal of the cached batches that are in fragments, each with its base offset.
    fragments: Vec<(Offset, Vec<Extent>)>,
    memory: usize,
}

impl Tail {
    /// An empty tail for a disk with this block size.
    pub fn new(block: usize) -> Self {
        assert!(block.is_power_of_two(), "a block size is a power of two");
        Self {
            block: block as u64,
            batches: VecDeque::new(),
            chunks: VecDeque::new(),
            aborted: VecDeque::new(),
            fragments: Vec::new(),
            memory: 0,
        }
    }

    /// Appends a batch, whose bytes come in pieces. Returns how many chunks became full.
    #[inline(always)]
    pub fn append(&mut self, batch: Batch, pieces: &[&[u8]], pool: &mut ChunkPool) -> usize {
        debug_assert_eq!(pieces.iter().map(|p| p.len()).sum::<usize>(), batch.size as usize);
        if let Some(last) = self.batches.back() {
            assert!(last.last_offset < batch.base_offset, "batch offsets must increase");
            let contiguous =
                if last.segment == batch.segment { last.end() == batch.position } else { batch.position == 0 };
            assert!(contiguous, "batches are contiguous in positions");
        }

        let mut filled = 0;
        let mut position = batch.position;
        let mut left = batch.size as usize;
        for piece in pieces {
            let mut rest = *piece;
            while !rest.is_empty() {
                let chunk = match self.chunks.back_mut() {
                    Some(c) if c.segment == batch.segment && c.end() == position && c.buffer.remaining() > 0 => c,
                    _ => self.begin_chunk(batch.segment, position, left, pool),
                };
                let taken = chunk.buffer.append(rest);
                filled += usize::from(chunk.buffer.remaining() == 0);
                rest = &rest[taken..];
                position += taken as u64;
                left -= taken;
            }
        }

        self.batches.push_back(batch);
        self.memory += size_of::<Batch>();
        filled
    }

    /// Adds a chunk for the `wanted` bytes at `position` of a segment, or for as many as the largest chunk holds.
    #[inline(never)]
    fn begin_chunk(&mut self, segment: Offset, position: u64, wanted: usize, pool: &mut ChunkPool) -> &mut Chunk {
        let block = self.block as usize;
        let skipped = (position % self.block) as usize;

        let previous = self.chunks.back().filter(|c| c.segment == segment);
        let preferred = previous.map_or(0, |chunk| pool.next_capacity(chunk).min(pool.doubling_max));
        let capacity = preferred.max(skipped + wanted).clamp(block, CHUNK_BYTES_MAX).next_multiple_of(block);

        let taken_bytes_before = pool.taken_bytes;
        let mut buffer = pool.take(capacity, block);
        buffer.skip(skipped);
        self.memory += buffer.capacity();
        self.chunks.push_back(Chunk { segment, start: position - skipped as u64, buffer, taken_bytes_before });
        self.chunks.back_mut().expect("one was pushed")
    }

    /// The batches, oldest first.
    #[inline]
    pub fn batches(&self) -> &VecDeque<Batch> {
        &self.batches
    }

    /// Records the transaction that the newest batch aborted.
    pub fn push_aborted(&mut self, aborted: AbortedTransaction) {
        self.aborted.push_back(aborted);
        self.memory += size_of::<AbortedTransaction>();
    }

    /// Iterates over the transactions aborted by cached markers at or above `offset`.
    pub fn aborted_from(&self, offset: Offset) -> impl Iterator<Item = &AbortedTransaction> {
        self.aborted.range(self.aborted.partition_point(|aborted| aborted.last_offset < offset)..)
    }

    /// Records that a batch was carried to `location`.
    pub fn relocate(&mut self, base_offset: Offset, location: EntryLocation) {
        let at = self.find(base_offset);
        let batch = &mut self.batches[at];
        assert!(batch.base_offset == base_offset && batch.ordinal < location.ordinal, "carrying moves a batch forward");

        // The journal has no earlier copy of a batch that release 0.3.0 wrote to its segment.
        if batch.journal_position == 0 {
            batch.sequence = location.sequence;
        }
        batch.ordinal = location.ordinal;
        batch.journal_position = location.position;
    }

    /// Records the position of the newest batch in its journal file.
    #[inline]
    pub(crate) fn set_last_position(&mut self, position: u32) {
        self.batches.back_mut().expect("a batch was appended").journal_position = position;
    }

    /// Records that the newest batch is in `fragments`, and is complete only with journal commit `sequence`.
    pub(crate) fn set_last_fragments(&mut self, sequence: u64, fragments: Vec<Extent>) {
        let batch = self.batches.back_mut().expect("a batch was appended");
        batch.sequence = sequence;
        self.fragments.push((batch.base_offset, fragments));
    }

    /// Appends the places of a batch in the journal to a list.
    pub(crate) fn list_extents(&self, batch: &Batch, list: &mut Vec<Extent>) {
        if batch.journal_position == 0 {
            let found = self.fragments.iter().find(|(base_offset, _)| *base_offset == batch.base_offset);
            list.extend(&found.expect("a batch without a position is in fragments").1);
            return;
        }

        // The header may span two chunks.
        let mut header = [0; HEADER_LEN];
        let mut filled = 0;
        for piece in self.pieces(batch) {
            let len = piece.len().min(HEADER_LEN - filled);
            header[filled..filled + len].copy_from_slice(&piece[..len]);
            filled += len;
        }

        let Batch { ordinal, journal_position: position, size: len, .. } = *batch;
        let checksum = batch_checksum(&header, batch.crc);
        list.push(Extent { ordinal, position, len, checksum, content: Content::Batch });
    }

    /// The first offset that is in memory, or `None` when nothing is.
    #[inline]
    pub fn first_offset(&self) -> Option<Offset> {
        self.batches.front().map(|b| b.base_offset)
    }

    /// Returns whether the batch at `position` of a segment is in memory, and with it all later ones.
    pub(crate) fn has_batch_at(&self, segment: Offset, position: u64) -> bool {
        self.batches.front().is_some_and(|first| (first.segment, first.position) <= (segment, position))
    }

    /// Returns whether the oldest chunk has the start of a batch in `backlog`.
    pub(crate) fn starts_in(&self, backlog: &Backlog) -> bool {
        self.chunks.front().is_some_and(|chunk| backlog.contains(chunk.segment, chunk.end().saturating_sub(1)))
    }

    /// Returns the index of the first batch whose last offset is at least `offset`.
    ///
    /// Gallops backwards from the newest batch: most lookups are near the log end, where the CPU cache is warm.
    pub fn find(&self, offset: Offset) -> usize {
        let is_before = |batch: &Batch| batch.last_offset < offset;

        let mut end = self.batches.len();
        let mut step = 1;
        while step <= end && !is_before(&self.batches[end - step]) {
            end -= step;
            step *= 2;
        }

        // The result is less than a step before `end`.
        while step > 1 {
            step /= 2;
            if step <= end && !is_before(&self.batches[end - step]) {
                end -= step;
            }
        }
        end
    }

    /// Returns the end of the batches from index `start` on that satisfy `is_in_run`, which must hold for a prefix.
    pub fn end_of_run(&self, start: usize, is_in_run: impl Fn(&Batch) -> bool) -> usize {
        // The step doubles until it first overshoots, and then halves, which is a binary search.
        let mut end = start;
        let mut step = 1;
        let mut is_growing = true;
        while step > 0 {
            let is_inside = self.batches.get(end + step - 1).is_some_and(&is_in_run);
            end += if is_inside { step } else { 0 };
            is_growing &= is_inside;
            step = if is_growing { 2 * step } else { step / 2 };
        }
        end
    }

    /// Returns the offset after `bytes` of whole batches, starting with the one that contains `from`.
    pub fn end_of_read(&self, from: Offset, bytes: usize) -> Offset {
        let mut at = self.find(from);
        let mut left = bytes as u64;
        loop {
            let first = &self.batches[at];
            at = self.end_of_run(at, |b| b.segment == first.segment && b.position < first.position + left);
            let last = &self.batches[at - 1];
            left = left.saturating_sub(last.end() - first.position);
            if left == 0 {
                return last.last_offset + 1;
            }
        }
    }

    /// Appends bytes `from..to` of a segment to `out`, one slice per chunk. Panics if they are not cached.
    pub fn slices(&self, segment: Offset, from: u64, to: u64, out: &mut impl Extend<Bytes>) {
        let chunks = self.chunks.range(self.first_chunk(segment, from)..);
        // Count first, so that `out` allocates once.
        let before_last = chunks.clone().take_while(|c| c.end() < to).count();
        let mut at = from;
        out.extend(chunks.take(before_last + 1).map(|chunk| {
            let end = to.min(chunk.end());
            assert!(chunk.segment == segment && chunk.start <= at && at < end, "the range is in memory");
            let slice = chunk.buffer.slice((at - chunk.start) as usize..(end - chunk.start) as usize);
            at = end;
            slice
        }));
        assert!(at >= to, "the range is in memory");
    }

    /// Returns a batch's bytes, one slice per chunk.
    pub fn pieces(&self, batch: &Batch) -> Vec<&[u8]> {
        let mut out = Vec::with_capacity(2);
        let mut at = batch.position;
        for chunk in self.chunks.range(self.first_chunk(batch.segment, at)..) {
            if at >= batch.end() {
                break;
            }
            let end = batch.end().min(chunk.end());
            out.push(chunk.buffer.read((at - chunk.start) as usize..(end - chunk.start) as usize));
            at = end;
        }
        assert!(at == batch.end(), "a batch of the tail is in memory");
        out
    }

    /// Returns the number of chunks.
    pub fn chunk_count(&self) -> usize {
        self.chunks.len()
    }

    /// Copies a batch into a contiguous buffer.
    pub fn copy(&self, batch: &Batch) -> Vec<u8> {
        self.pieces(batch).concat()
    }

    /// Returns the index of the chunk that has `position` of a segment, or else of the next chunk.
    fn first_chunk(&self, segment: Offset, position: u64) -> usize {
        // Followers and consumers that keep up read the newest chunk.
        if self.chunks.back().is_some_and(|c| c.segment == segment && (c.start..c.end()).contains(&position)) {
            return self.chunks.len() - 1;
        }
        self.chunks.partition_point(|c| (c.segment, c.end()) <= (segment, position))
    }

    /// Zero-pads the last block of a rolled segment for direct I/O.
    pub fn pad(&mut self, segment: Offset) {
        let last = self.chunks.iter_mut().rev().find(|c| c.segment == segment);
        if let Some(chunk) = last {
            let to = chunk.buffer.len().next_multiple_of(self.block as usize);
            chunk.buffer.append_zeros(to - chunk.buffer.len());
        }
    }

    /// Evicts the oldest chunk if it is closed and flushed. Returns the bytes freed.
    pub fn evict_oldest(&mut self, flushed: &FlushPoint, pool: &mut ChunkPool) -> Option<usize> {
        let front = self.chunks.front()?;
        let segment = front.segment;
        let end = front.end();

        let clean = segment < flushed.segment || (segment == flushed.segment && end <= flushed.offset_position);
        let closed = self.chunks.len() > 1 || front.buffer.remaining() == 0;
        if clean && closed { Some(self.drop_oldest(segment, end, pool)) } else { None }
    }

    /// Drops the oldest chunk, which ends at `end` of `segment`, and the batches that begin in it. Returns the bytes freed.
    fn drop_oldest(&mut self, segment: Offset, end: u64, pool: &mut ChunkPool) -> usize {
        let before = self.memory;
        let chunk = self.chunks.pop_front().expect("the tail has a chunk");
        self.memory -= chunk.buffer.capacity();
        pool.recycle(chunk.buffer);

        while self.batches.front().is_some_and(|b| (b.segment, b.position) < (segment, end)) {
            self.batches.pop_front();
            self.memory -= size_of::<Batch>();
        }
        self.trim_lists();
        before - self.memory
    }

    /// Drops every batch that ends before `offset`, and the chunks that hold nothing else.
    pub fn drop_before(&mut self, offset: Offset, pool: &mut ChunkPool) {
        while self.batches.front().is_some_and(|b| b.last_offset < offset) {
            self.batches.pop_front();
            self.memory -= size_of::<Batch>();
        }

        let (segment, position) = self.batches.front().map_or((Offset::MAX, 0), |b| (b.segment, b.position));
        while self.chunks.front().is_some_and(|c| (c.segment, c.end()) <= (segment, position)) {
            let chunk = self.chunks.pop_front().expect("the tail has a chunk");
            self.memory -= chunk.buffer.capacity();
            pool.recycle(chunk.buffer);
        }
        self.trim_lists();
    }

    /// Drops the aborted transactions of dropped markers, and releases excess capacity after a burst.
    fn trim_lists(&mut self) {
        let first = self.first_offset().unwrap_or(Offset::MAX);
        while self.aborted.pop_front_if(|aborted| aborted.last_offset < first).is_some() {
            self.memory -= size_of::<AbortedTransaction>();
        }

        self.fragments.retain(|(base_offset, _)| *base_offset >= first);

        if self.aborted.len() < self.aborted.capacity() / 4 {
            self.aborted.shrink_to(self.aborted.len() * 2);
        }
        if self.batches.capacity() > BATCHES_KEPT && self.batches.len() < self.batches.capacity() / 4 {
            self.batches.shrink_to(self.batches.len() * 2);
        }
    }

    /// Moves the contents of a single, mostly unused chunk into a smaller one. Returns the bytes freed.
    pub fn shrink(&mut self) -> usize {
        if self.chunks.len() != 1 {
            return 0;
        }
        let Some(first) = self.batches.front().copied() else { return 0 };

        let before = self.memory;
        let chunk = &self.chunks[0];
        let from = first.position - first.position % self.block;
        let needed = ((chunk.end() - from) as usize).next_multiple_of(self.block as usize);
        if chunk.buffer.capacity() < needed * 4 {
            return 0;
        }

        let mut buffer = AppendBuf::with_capacity_and_align(needed, (self.block as usize).max(ALIGN));
        buffer.skip((first.position - from) as usize);
        buffer.append(chunk.buffer.read((first.position - chunk.start) as usize..chunk.buffer.len()));
        self.memory = self.memory - chunk.buffer.capacity() + buffer.capacity();
        self.chunks[0].start = from;
        self.chunks[0].buffer = buffer;
        before - self.memory
    }

    /// Returns the minimum memory that an unflushed segment occupies.
    pub fn segment_memory(&self) -> u64 {
        self.block.max(ALIGN as u64)
    }

    /// Bytes of memory held.
    #[inline]
    pub fn memory(&self) -> usize {
        self.memory
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use proptest::prelude::*;

    use super::*;

    fn batch(base_offset: i64, segment: i64, position: u64, size: u32) -> Batch {
        Batch {
            base_offset: Offset(base_offset),
            last_offset: Offset(base_offset),
            segment: Offset(segment),
            position,
            size,
            crc: 0,
            leader_epoch: LeaderEpoch(0),
            ordinal: 0,
            journal_position: 1,
            sequence: 0,
            level: Durability::Fsync,
            max_timestamp_ms: -1,
            offset_of_max_timestamp: Offset(base_offset),
            producer: None,
        }
    }

    proptest! {
        #[test]
        fn matches_model_under_append_roll_and_evict(
            sizes in prop::collection::vec((1_u32..30_000, prop::bool::weighted(0.1)), 1..60),
            evictions in 0_usize..6,
        ) {
            let mut tail = Tail::new(4096);
            let mut model: Vec<(Batch, Vec<u8>)> = vec![];
            let mut segment = 0_i64;
            let mut position = 0_u64;
            for (i, (size, roll)) in sizes.into_iter().enumerate() {
                if roll && position > 0 {
                    tail.pad(Offset(segment));
                    segment = i as i64;
                    position = 0;
                }
                let bytes: Vec<u8> = (0..size).map(|n| (n as usize * 7 + i) as u8).collect();
                let b = batch(i as i64, segment, position, size);
                let cut = bytes.len().min(16);
                tail.append(b, &[&bytes[..cut], &bytes[cut..]], &mut ChunkPool::default());
                position += u64::from(size);
                model.push((b, bytes));
            }
            let flushed = FlushPoint::begin(Offset(segment));
            for _ in 0..evictions {
                tail.evict_oldest(&flushed, &mut ChunkPool::default());
            }
            let first = tail.first_offset().expect("the active segment is never evicted here");
            prop_assert!(first <= Offset(segment));
            for (b, bytes) in &model[first.0 as usize..] {
                prop_assert_eq!(&tail.copy(b), bytes);
                let mut pieces = vec![];
                tail.slices(b.segment, b.position, b.end(), &mut pieces);
                prop_assert_eq!(&pieces.concat(), bytes);
                prop_assert_eq!(tail.batches()[tail.find(b.base_offset)].base_offset, b.base_offset);
            }
            tail.drop_before(Offset(model.len() as i64), &mut ChunkPool::default());
            prop_assert_eq!(tail.memory(), 0);
        }
    }

    #[test]
    fn find_handles_ring_wraparound() {
        let mut tail = Tail::new(4096);
        let pool = &mut ChunkPool::default();
        assert_eq!(tail.find(Offset(0)), 0);
        for number in 0..100 {
            // With gaps between them.
            tail.append(batch(2 * number, 0, number as u64, 1), &[&[0]], pool);
            tail.drop_before(Offset(2 * (number - 20)), pool);
            for offset in 0..2 * number + 2 {
                assert_eq!(
                    tail.find(Offset(offset)),
                    tail.batches().iter().filter(|b| b.last_offset < Offset(offset)).count()
                );
            }
        }
    }

    #[test]
    fn a_straddling_batch_keeps_its_first_chunk() {
        let mut tail = Tail::new(4096);
        tail.append(batch(0, 0, 0, 4_000), &[&[1; 4_000]], &mut ChunkPool::default());
        tail.append(batch(1, 0, 4_000, 4_000), &[&[2; 4_000]], &mut ChunkPool::default());
        let mut flushed =
            FlushPoint { position: 4_096, offset: Offset(1), offset_position: 4_000, ..FlushPoint::begin(Offset(0)) };
        assert_eq!(tail.evict_oldest(&flushed, &mut ChunkPool::default()), None);
        flushed.offset_position = 8_000;
        assert!(tail.evict_oldest(&flushed, &mut ChunkPool::default()).is_some());
        assert_eq!(tail.first_offset(), None);
    }

    #[test]
    fn chunk_size_follows_the_share_of_traffic() {
        const BATCH: [u8; 4096] = [0; 4096];
        let pool = &mut ChunkPool::default();
        let mut append = |tail: &mut Tail| {
            let number = tail.batches().back().map_or(0, |last| last.base_offset.0 + 1);
            tail.append(batch(number, 0, number as u64 * 4096, 4096), &[&BATCH], pool);
            tail.drop_before(Offset(number), pool);
        };

        // One partition has half of the traffic, and a thousand share the rest.
        let mut busy = Tail::new(4096);
        let mut others: Vec<Tail> = (0..1000).map(|_| Tail::new(4096)).collect();
        for _ in 0..100 {
            for tail in &mut others {
                append(tail);
                append(&mut busy);
            }
            assert!(others.iter().map(Tail::memory).sum::<usize>() as u64 <= 2 * CHUNK_ROUND_BYTES);
        }
        assert!(busy.memory() >= CHUNK_BYTES_MAX);
    }

    #[test]
    fn shrinks_idle_tail() {
        let mut tail = Tail::new(4096);
        tail.append(batch(0, 0, 0, 900_000), &[&[1; 900_000]], &mut ChunkPool::default());
        tail.append(batch(1, 0, 900_000, 100), &[&[2; 100]], &mut ChunkPool::default());
        tail.drop_before(Offset(1), &mut ChunkPool::default());
        let freed = tail.shrink();
        assert!(freed > 800_000, "{freed}");
        assert_eq!(tail.copy(&batch(1, 0, 900_000, 100)), vec![2; 100]);
    }
}
