//! Commit buffers: entries are encoded directly into the aligned memory that is written to disk.
//!
//! Large batches are not copied. Padding gives them the same alignment within a block as they have in their segment, so
//! their whole blocks can be written straight from the tail cache.

use alloc::vec::Vec;

use bytes::{Bytes, BytesMut};
use corelog_base::io::Buffers;
use corelog_base::types::Instant;
use corelog_wire::buffer::ALIGN;
use smallvec::SmallVec;

use super::COMMIT_BYTES_MAX;
use super::compact_entry::{self, BATCH_FIELDS_LEN};
use super::format::{
    COMMIT_HEADER_LEN, CommitHeader, Durability, ENTRY_HEADER_LEN, EntryHeader, FileHeader, next_entry,
};

/// Pool of standard-size commit buffers. A buffer is reused only when it has no other references.
pub(super) struct CommitBufferPool {
    align: usize,
    /// Minimum buffer capacity. Larger buffers are not pooled.
    standard_capacity: usize,
    buffers_max: usize,
    spare: Vec<Bytes>,
}

impl CommitBufferPool {
    /// Creates a pool of up to `buffers_max` buffers for commits in files of `file_len` bytes.
    pub(super) fn new(block: usize, file_len: u64, buffers_max: usize) -> Self {
        let align = block.max(ALIGN);
        let standard_capacity = (COMMIT_BYTES_MAX.min(file_len as usize) + block).next_multiple_of(align);
        Self { align, standard_capacity, buffers_max, spare: Vec::with_capacity(buffers_max) }
    }

    /// Returns an empty buffer and its usable capacity, at least `bytes`. The real capacity depends on the allocation
    /// address and would make commit boundaries nondeterministic.
    fn take(&mut self, bytes: usize) -> (BytesMut, usize) {
        let capacity = bytes.next_multiple_of(self.align).max(self.standard_capacity);
        let spare = if capacity == self.standard_capacity { self.take_spare() } else { None };
        (spare.unwrap_or_else(|| aligned(capacity, self.align)), capacity)
    }

    fn take_spare(&mut self) -> Option<BytesMut> {
        let index = self.spare.iter().rposition(Bytes::is_unique)?;
        let mut buffer = self.spare.swap_remove(index).try_into_mut().ok()?;
        buffer.clear();
        Some(buffer)
    }

    /// Returns a written buffer to the pool. The reactor may briefly hold another reference.
    pub(super) fn recycle(&mut self, buffer: Bytes) {
        // An oversized buffer is filled by its entry, so its length identifies it.
        if self.spare.len() < self.buffers_max && buffer.len() <= self.standard_capacity {
            self.spare.push(buffer);
        }
    }

    /// Frees one spare buffer. Without regular calls, each would keep the pages of its largest commit.
    pub(super) fn trim(&mut self) {
        if !self.spare.is_empty() {
            // The last ones are reused first, and are likely still in the CPU's cache.
            self.spare.remove(0);
        }
    }
}

/// Allocates an aligned buffer. Splitting it also makes later freezing and unfreezing allocation-free.
fn aligned(capacity: usize, align: usize) -> BytesMut {
    let mut buffer = BytesMut::with_capacity(capacity + align);
    let start = buffer.as_ptr().addr();
    let before = start.next_multiple_of(align) - start;
    buffer.resize(before, 0);
    drop(buffer.split_to(before));
    buffer
}

/// A commit that is accumulating entries. Its sequence and location are already fixed.
pub(super) struct PendingCommit {
    buffer: BytesMut,
    /// Usable capacity. The buffer must never reallocate.
    capacity: usize,
    /// Zero-copy blocks, each with its insertion point in `buffer`.
    borrowed: SmallVec<(usize, Bytes), 1>,
    borrowed_len: usize,
    /// Offset of the commit header in `buffer`: one block if a file header precedes it, else 0.
    header_at: usize,
    /// Maximum length of the buffer plus the zero-copy blocks.
    len_max: usize,
    block: usize,
    entries: u32,
    entry_headers_crc: u32,
    /// The topic of the last entry.
    topic_id: Option<[u8; 16]>,
    /// The commit's number.
    pub(super) sequence: u64,
    /// The ordinal and the slot of its file.
    pub(super) ordinal: u64,
    pub(super) slot: u32,
    /// File offset of the write.
    pub(super) offset: u64,
    /// Whether the commit must be made durable.
    pub(super) durable: bool,
    /// Whether an acknowledgement waits for the write.
    pub(super) awaited: bool,
    /// The time until which the submission waits for more entries.
    pub(super) linger_deadline: Option<Instant>,
}

/// Location of a commit in the ring.
#[derive(Clone, Copy)]
pub(super) struct CommitLocation {
    pub(super) ordinal: u64,
    pub(super) slot: u32,
    /// File offset of the commit header. Never 0: block 0 holds the file header.
    pub(super) offset: u64,
    /// Maximum commit size in bytes.
    pub(super) available: u64,
}

impl PendingCommit {
    /// Opens a commit that fits an entry of `first` bytes, `copied` of which go into the buffer.
    pub(super) fn open(
        pool: &mut CommitBufferPool,
        block: usize,
        sequence: u64,
        location: CommitLocation,
        first: usize,
        copied: usize,
    ) -> Self {
        let starts_file = location.offset == block as u64;
        let header_at = if starts_file { block } else { 0 };
        let needed = next_entry(COMMIT_HEADER_LEN + first);
        assert!(
            needed as u64 <= location.available,
            "a commit of {needed} bytes does not fit into {}",
            location.available
        );

        let available = usize::try_from(location.available).unwrap_or(usize::MAX).min(COMMIT_BYTES_MAX.max(needed));
        let (mut buffer, capacity) = pool.take(header_at + (COMMIT_HEADER_LEN + copied).next_multiple_of(block));
        buffer.resize(header_at + COMMIT_HEADER_LEN, 0);
        Self {
            len_max: header_at + available,
            buffer,
            capacity,
            borrowed: SmallVec::new(),
            borrowed_len: 0,
            header_at,
            block,
            entries: 0,
            entry_headers_crc: 0,
            topic_id: None,
            sequence,
            ordinal: location.ordinal,
            slot: location.slot,
            offset: location.offset - header_at as u64,
            durable: false,
            awaited: false,
            linger_deadline: None,
        }
    }

    /// Returns the length so far, including headers and zero-copy blocks.
    fn len(&self) -> usize {
        self.buffer.len() + self.borrowed_len
    }

    /// Returns the offset of the next entry.
    fn next(&self) -> usize {
        self.header_at + next_entry(self.len() - self.header_at)
    }

    /// Returns whether an entry of `len` bytes fits, `copied` of which go into the buffer.
    pub(super) fn fits(&self, len: usize, copied: usize) -> bool {
        let start = self.next();
        start + len <= self.len_max && start - self.borrowed_len + copied <= self.capacity
    }

    /// Records that an entry is acknowledged at `level`.
    #[inline]
    pub(super) fn require(&mut self, level: Durability) {
        self.durable |= level == Durability::Fsync;
        self.awaited |= level != Durability::Memory;
    }

    /// Copies an entry in, and returns the position of its payload in the file. It must fit.
    #[inline(always)]
    pub(super) fn push(&mut self, header: &EntryHeader, payload: &[&[u8]]) -> u32 {
        if header.kind.is_records() {
            return self.push_compact(header, payload);
        }

        self.push_header(header);
        let payload_at = self.len();
        for piece in payload {
            self.buffer.extend_from_slice(piece);
        }
        self.end_entry(payload_at, header)
    }

    #[inline(always)]
    fn push_compact(&mut self, header: &EntryHeader, batch: &[&[u8]]) -> u32 {
        self.align_entry();
        let header_start = self.buffer.len();
        let has_topic_id = self.topic_id != Some(header.topic_id);
        self.buffer.extend_from_slice(&compact_entry::encode(header, has_topic_id));
        if has_topic_id {
            self.buffer.extend_from_slice(&header.topic_id);
        }

        let header_end = self.buffer.len() + BATCH_FIELDS_LEN;
        let payload_at = self.len();
        for piece in batch {
            self.buffer.extend_from_slice(piece);
        }

        self.entry_headers_crc = crc32c::crc32c_append(self.entry_headers_crc, &self.buffer[header_start..header_end]);
        self.end_entry(payload_at, header)
    }

    /// Appends a batch located at `position` in its segment, copying only partial blocks. The pieces of `batch` must be
    /// block-aligned as in the segment. Returns the position of the payload in the file.
    pub(super) fn push_zero_copy(&mut self, header: EntryHeader, position: u64, batch: &[Bytes]) -> u32 {
        let start = self.next() + ENTRY_HEADER_LEN;
        // Pad so that the payload and `position` are congruent modulo the block size.
        let gap = (position as usize).wrapping_sub(start) % self.block;
        let header = EntryHeader { gap: gap as u32, ..header };
        self.push_header(&header);
        self.buffer.resize(self.buffer.len() + gap, 0);
        let payload_at = self.len();

        for piece in batch {
            let to_boundary = self.len().next_multiple_of(self.block) - self.len();
            let (head, rest) = piece.split_at(to_boundary.min(piece.len()));
            let whole = rest.len() - rest.len() % self.block;
            self.buffer.extend_from_slice(head);
            if whole > 0 {
                self.borrowed.push((self.buffer.len(), piece.slice(head.len()..head.len() + whole)));
                self.borrowed_len += whole;
            }
            self.buffer.extend_from_slice(&rest[whole..]);
        }
        self.end_entry(payload_at, &header)
    }

    /// Pads the buffer to the offset of the next entry.
    #[inline(always)]
    fn align_entry(&mut self) {
        self.buffer.resize(self.next() - self.borrowed_len, 0);
    }

    /// Starts an entry with a full header.
    #[inline(always)]
    fn push_header(&mut self, header: &EntryHeader) {
        self.align_entry();
        let bytes = header.encode();
        self.entry_headers_crc = crc32c::crc32c_append(self.entry_headers_crc, &bytes);
        self.buffer.extend_from_slice(&bytes);
    }

    /// Completes an entry whose payload is at offset `payload_at`, and returns the position of that in the file.
    #[inline]
    fn end_entry(&mut self, payload_at: usize, header: &EntryHeader) -> u32 {
        self.entries += 1;
        self.topic_id = Some(header.topic_id);
        assert_eq!(self.len(), payload_at + header.payload_len as usize, "payload length mismatch");
        let fits = self.len() <= self.len_max && self.buffer.len() <= self.capacity;
        assert!(fits, "entry overflows the commit");
        (self.offset + payload_at as u64) as u32
    }

    /// Returns the size on disk, without the file header.
    pub(super) fn blocks_len(&self) -> u64 {
        (self.len() - self.header_at).next_multiple_of(self.block) as u64
    }

    /// Returns the size of the write, including any file header.
    pub(super) fn write_len(&self) -> usize {
        self.len().next_multiple_of(self.block)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries == 0
    }

    /// Whether the file header goes into the same write.
    pub(super) fn starts_file(&self) -> bool {
        self.header_at > 0
    }

    /// Completes the headers. Returns the memory, the pieces to write, and the commit's checksum field.
    pub(super) fn finish(mut self, mut header: CommitHeader, file_header: Option<FileHeader>) -> (Bytes, Buffers, u32) {
        assert_eq!(file_header.is_some(), self.starts_file(), "the first commit of a file carries its header");
        header.entries = self.entries;
        header.body_len = (self.len() - self.header_at - COMMIT_HEADER_LEN) as u64;
        header.entry_headers_crc = self.entry_headers_crc;

        let (bytes, crc) = header.encode();
        self.buffer[self.header_at..self.header_at + COMMIT_HEADER_LEN].copy_from_slice(&bytes);
        if let Some(file_header) = file_header {
            let bytes = file_header.encode();
            self.buffer[..bytes.len()].copy_from_slice(&bytes);
        }

        self.buffer.resize(self.write_len() - self.borrowed_len, 0);
        let memory = self.buffer.freeze();

        let mut pieces = Buffers::with_capacity(2 * self.borrowed.len() + 1);
        let mut done = 0;
        for (at, blocks) in self.borrowed {
            if at > done {
                pieces.push(memory.slice(done..at));
            }
            pieces.push(blocks);
            done = at;
        }
        if memory.len() > done {
            pieces.push(memory.slice(done..));
        }
        (memory, pieces, crc)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffer_is_reused_once_unreferenced() {
        const BLOCK: usize = 512;
        let mut pool = CommitBufferPool::new(BLOCK, 64 << 10, 2);
        let (mut buffer, capacity) = pool.take(1);
        let start = buffer.as_ptr();
        assert_eq!((start.addr() % ALIGN, capacity), (0, 68 << 10));
        buffer.resize(capacity, 1);
        assert_eq!(buffer.as_ptr(), start, "must not reallocate");
        let memory = buffer.freeze();
        let written = memory.slice(BLOCK..2 * BLOCK);
        pool.recycle(memory);

        let (other, _) = pool.take(1);
        assert_ne!(other.as_ptr(), start, "still referenced by the write");
        drop(written);
        let (buffer, again) = pool.take(1);
        assert_eq!((buffer.as_ptr(), buffer.len(), again), (start, 0, capacity));
        assert!(buffer.capacity() >= capacity);
    }

    #[test]
    fn trimming_frees_the_least_recently_used_buffer() {
        let mut pool = CommitBufferPool::new(4096, 64 << 10, 2);
        let [older, newer] = [pool.take(1), pool.take(1)].map(|(buffer, _)| buffer.freeze());
        pool.recycle(older.clone());
        pool.recycle(newer.clone());

        for is_freed in [[true, false], [true, true], [true, true]] {
            pool.trim();
            assert_eq!([older.is_unique(), newer.is_unique()], is_freed);
        }
    }

    #[test]
    fn oversized_buffer_is_not_pooled() {
        let mut pool = CommitBufferPool::new(4096, 64 << 10, 2);
        let (mut buffer, capacity) = pool.take(100 << 10);
        assert_eq!(capacity, 100 << 10);
        buffer.resize(capacity, 1);
        pool.recycle(buffer.freeze());
        assert!(pool.spare.is_empty());
    }
}
