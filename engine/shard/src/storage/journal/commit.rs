//! Commit buffers: entries are gathered in the very memory that is written.
//!
//! Owns the pending commit and the memory that commits use again. Invariants: an entry is copied once, into a buffer
//! whose place in the journal is already fixed; a buffer is used again only when nobody else holds it.
//!
//! Large batches are not copied. Each gets a place in the file that lies in its block as the batch does in a block of its
//! segment; so the whole blocks between its ends can be written from the memory in which the tail keeps them.

use alloc::vec::Vec;

use bytes::{Bytes, BytesMut};
use corelog_wire::buffer::ALIGN;
use smallvec::SmallVec;

use super::COMMIT_BYTES_MAX;
use super::format::{COMMIT_HEADER_LEN, CommitHeader, ENTRY_HEADER_LEN, EntryHeader, FileHeader, next_entry};
use crate::io::Buffers;

/// Commit buffers of the usual size that wait to be used again.
pub(super) struct Pool {
    align: usize,
    /// The capacity of most buffers, and the least of any.
    usual: usize,
    keep: usize,
    spare: Vec<Bytes>,
}

impl Pool {
    /// A pool that keeps up to `keep` buffers for commits in files of `file_len` bytes.
    pub(super) fn new(block: usize, file_len: u64, keep: usize) -> Self {
        let align = block.max(ALIGN);
        let usual = (COMMIT_BYTES_MAX.min(file_len as usize) + block).next_multiple_of(align);
        Self { align, usual, keep, spare: Vec::with_capacity(keep) }
    }

    /// An empty buffer for `bytes` bytes at least, and how many may come into it. It may have room for more, but that depends
    /// on its address, and the same entries are to make the same commits.
    fn take(&mut self, bytes: usize) -> (BytesMut, usize) {
        let capacity = bytes.next_multiple_of(self.align).max(self.usual);
        let spare = if capacity == self.usual { self.take_spare() } else { None };
        (spare.unwrap_or_else(|| aligned(capacity, self.align)), capacity)
    }

    fn take_spare(&mut self) -> Option<BytesMut> {
        let index = self.spare.iter().rposition(Bytes::is_unique)?;
        let mut buffer = self.spare.swap_remove(index).try_into_mut().ok()?;
        buffer.clear();
        Some(buffer)
    }

    /// Keeps a buffer whose write has ended; the host may still hold it for a moment.
    pub(super) fn give_back(&mut self, buffer: Bytes) {
        // A larger one was taken for an entry that fills it.
        if self.spare.len() < self.keep && buffer.len() <= self.usual {
            self.spare.push(buffer);
        }
    }
}

/// An empty buffer whose first byte has this alignment. Once frozen it can be taken back, neither of which takes memory: that
/// is so for all buffers that were split.
fn aligned(capacity: usize, align: usize) -> BytesMut {
    let mut buffer = BytesMut::with_capacity(capacity + align);
    let start = buffer.as_ptr().addr();
    let before = start.next_multiple_of(align) - start;
    buffer.resize(before, 0);
    drop(buffer.split_to(before));
    buffer
}

/// A commit that gathers entries. Its sequence and its place are fixed, its length is not.
pub(super) struct PendingCommit {
    buffer: BytesMut,
    /// How many bytes may come into the buffer, which must not move.
    capacity: usize,
    /// Whole blocks that are kept elsewhere, and where in the buffer they belong.
    shared: SmallVec<[(usize, Bytes); 1]>,
    shared_len: usize,
    /// Where the commit header stands in the buffer: 0, or the block size when the file header is in front.
    header_at: usize,
    /// The length that buffer and shared blocks may grow to.
    len_max: usize,
    block: usize,
    entries: u32,
    entry_headers_crc: u32,
    pub(super) sequence: u64,
    pub(super) ordinal: u64,
    pub(super) slot: u32,
    /// Where in the file the buffer is written.
    pub(super) offset: u64,
    /// Whether somebody waits for it to be durable.
    pub(super) durable: bool,
    /// Whether somebody waits for it to be written.
    pub(super) awaited: bool,
    /// Until when it gathers, if nobody waits.
    pub(super) gathers_until_us: Option<u64>,
}

/// Where a commit goes.
#[derive(Clone, Copy)]
pub(super) struct Place {
    pub(super) ordinal: u64,
    pub(super) slot: u32,
    /// Where the commit header goes: never 0, because block 0 is the file header's.
    pub(super) offset: u64,
    /// How many bytes the commit may take.
    pub(super) room: u64,
}

impl PendingCommit {
    /// Opens a commit for `first` bytes of entries at least, of which `copied` come into its own memory.
    pub(super) fn open(
        pool: &mut Pool,
        block: usize,
        sequence: u64,
        place: Place,
        first: usize,
        copied: usize,
    ) -> Self {
        let starts_file = place.offset == block as u64;
        let header_at = if starts_file { block } else { 0 };
        let needed = COMMIT_HEADER_LEN + first;
        assert!(needed as u64 <= place.room, "a commit of {needed} bytes does not fit into {}", place.room);
        let room = usize::try_from(place.room).unwrap_or(usize::MAX).min(COMMIT_BYTES_MAX.max(needed));
        let (mut buffer, capacity) = pool.take(header_at + (COMMIT_HEADER_LEN + copied).next_multiple_of(block));
        buffer.resize(header_at + COMMIT_HEADER_LEN, 0);
        Self {
            len_max: header_at + room,
            buffer,
            capacity,
            shared: SmallVec::new(),
            shared_len: 0,
            header_at,
            block,
            entries: 0,
            entry_headers_crc: 0,
            sequence,
            ordinal: place.ordinal,
            slot: place.slot,
            offset: place.offset - header_at as u64,
            durable: false,
            awaited: false,
            gathers_until_us: None,
        }
    }

    /// The bytes gathered so far, from the beginning of the buffer on.
    fn len(&self) -> usize {
        self.buffer.len() + self.shared_len
    }

    /// Where the next entry begins.
    fn next(&self) -> usize {
        self.header_at + next_entry(self.len() - self.header_at)
    }

    /// Whether an entry of `len` bytes fits, of which `copied` come into the commit's own memory.
    pub(super) fn fits(&self, len: usize, copied: usize) -> bool {
        let start = self.next();
        start + len <= self.len_max && start - self.shared_len + copied <= self.capacity
    }

    /// Copies an entry in. It must fit.
    pub(super) fn push(&mut self, header: &EntryHeader, payload: &[&[u8]]) {
        let start = self.push_header(header);
        for piece in payload {
            self.buffer.extend_from_slice(piece);
        }
        self.end_entry(start, header);
    }

    /// Takes a batch in that is kept at `position` of its segment, in pieces that lie in their blocks as in the segment.
    /// Copies what does not fill a block.
    pub(super) fn push_shared(&mut self, header: EntryHeader, position: u64, batch: &[Bytes]) {
        let start = self.next() + ENTRY_HEADER_LEN;
        // Both are counted from the beginning of a block.
        let gap = (position as usize).wrapping_sub(start) % self.block;
        let header = EntryHeader { gap: gap as u32, ..header };
        let start = self.push_header(&header);
        self.buffer.resize(self.buffer.len() + gap, 0);
        for piece in batch {
            let to_boundary = self.len().next_multiple_of(self.block) - self.len();
            let (head, rest) = piece.split_at(to_boundary.min(piece.len()));
            let whole = rest.len() - rest.len() % self.block;
            self.buffer.extend_from_slice(head);
            if whole > 0 {
                self.shared.push((self.buffer.len(), piece.slice(head.len()..head.len() + whole)));
                self.shared_len += whole;
            }
            self.buffer.extend_from_slice(&rest[whole..]);
        }
        self.end_entry(start, &header);
    }

    fn push_header(&mut self, header: &EntryHeader) -> usize {
        let start = self.next();
        self.buffer.resize(start - self.shared_len, 0);
        let bytes = header.encode();
        self.entry_headers_crc = crc32c::crc32c_append(self.entry_headers_crc, &bytes);
        self.buffer.extend_from_slice(&bytes);
        start
    }

    fn end_entry(&mut self, start: usize, header: &EntryHeader) {
        let payload = start + ENTRY_HEADER_LEN + header.gap as usize;
        self.entries += 1;
        assert_eq!(self.len(), payload + header.payload_len as usize, "the payload's length");
        let fits = self.len() <= self.len_max && self.buffer.len() <= self.capacity;
        assert!(fits, "an entry was pushed that does not fit");
    }

    /// How many bytes of the file the commit takes so far, without the file header.
    pub(super) fn blocks_len(&self) -> u64 {
        (self.len() - self.header_at).next_multiple_of(self.block) as u64
    }

    /// How many bytes are written, the file header included.
    pub(super) fn write_len(&self) -> usize {
        self.len().next_multiple_of(self.block)
    }

    /// Whether the commit carries nothing.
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
        self.buffer.resize(self.write_len() - self.shared_len, 0);
        let memory = self.buffer.freeze();
        let mut pieces = Buffers::with_capacity(2 * self.shared.len() + 1);
        let mut done = 0;
        for (at, blocks) in self.shared {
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
    fn memory_is_used_again_when_nobody_holds_it() {
        const BLOCK: usize = 512;
        let mut pool = Pool::new(BLOCK, 64 << 10, 2);
        let (mut buffer, capacity) = pool.take(1);
        let start = buffer.as_ptr();
        assert_eq!((start.addr() % ALIGN, capacity), (0, 68 << 10));
        buffer.resize(capacity, 1);
        assert_eq!(buffer.as_ptr(), start, "it has room for its capacity");
        let memory = buffer.freeze();
        let written = memory.slice(BLOCK..2 * BLOCK);
        pool.give_back(memory);

        let (other, _) = pool.take(1);
        assert_ne!(other.as_ptr(), start, "the host still writes it");
        drop(written);
        let (buffer, again) = pool.take(1);
        assert_eq!((buffer.as_ptr(), buffer.len(), again), (start, 0, capacity));
        assert!(buffer.capacity() >= capacity);
    }

    #[test]
    fn larger_memory_is_not_kept() {
        let mut pool = Pool::new(4096, 64 << 10, 2);
        let (mut buffer, capacity) = pool.take(100 << 10);
        assert_eq!(capacity, 100 << 10);
        buffer.resize(capacity, 1);
        pool.give_back(buffer.freeze());
        assert!(pool.spare.is_empty());
    }
}
