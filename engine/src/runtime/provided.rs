//! Provided buffers: receive buffers common to all connections of a ring, so that an idle connection holds none.
//!
//! The backend picks a buffer when data arrives and names it in the completion. The reactor holds it from
//! [`ProvidedBuffers::take`] to [`ProvidedBuffers::give_back`], within one iteration, and reads it only then.

use std::io;
use std::sync::atomic::{AtomicU16, Ordering};

use corelog_wire::buffer::AlignedBuf;
use io_uring::IoUring;
use io_uring::types::BufRingEntry;
use nix::errno::Errno;

/// Buffer size in bytes. Larger frames need a reservation.
pub(crate) const CHUNK_BYTES: usize = 16 * 1024;
/// The io_uring buffer group id.
pub(crate) const GROUP: u16 = 0;

/// Largest page size of any Linux target. The entry ring must be page aligned.
const PAGE_MAX: usize = 64 << 10;

/// A queue of free buffers, consumed by the kernel (io_uring) or by [`ProvidedBuffers::fill_next`] (epoll).
pub(crate) struct ProvidedBuffers {
    /// The ring of [`BufRingEntry`].
    entries: AlignedBuf,
    memory: AlignedBuf,
    count: u16,
    /// Consumer position. Unused with io_uring, where the kernel tracks it.
    head: u16,
    tail: u16,
    /// Whether the reactor holds each buffer.
    held: Vec<bool>,
}

impl ProvidedBuffers {
    /// Allocates `count` buffers (a power of two) and registers them with `uring`. They must outlive its operations.
    pub(crate) fn new(uring: Option<&IoUring>, count: u16) -> io::Result<Self> {
        assert!(count.is_power_of_two() && count <= 1 << 15, "{count} buffers");
        let mut entries = AlignedBuf::with_capacity_and_align(usize::from(count) * size_of::<BufRingEntry>(), PAGE_MAX);
        entries.pad_with_zeros_to(entries.capacity());
        let memory = AlignedBuf::with_capacity(usize::from(count) * CHUNK_BYTES);
        if let Some(uring) = uring {
            // SAFETY: There are `count` zeroed, page-aligned entries. The ring keeps them while operations are in flight.
            unsafe { uring.submitter().register_buf_ring_with_flags(entries.as_mut_ptr() as u64, count, GROUP, 0) }?;
        }
        let mut buffers = Self { entries, memory, count, head: 0, tail: 0, held: vec![true; usize::from(count)] };
        for id in 0..count {
            buffers.give_back(id);
        }
        Ok(buffers)
    }

    /// Calls `fill` with the next free buffer and, on success, dequeues it. Returns its id and the byte count.
    pub(crate) fn fill_next(
        &mut self,
        fill: impl FnOnce(*mut u8) -> Result<usize, Errno>,
    ) -> Result<(u16, usize), Errno> {
        if self.head == self.tail {
            return Err(Errno::ENOBUFS);
        }
        let index = usize::from(self.head & (self.count - 1));
        // SAFETY: `index < count`, and `give_back` initialized the entry.
        let entry = unsafe { &*self.entries.as_ptr().cast::<BufRingEntry>().add(index) };
        let count = fill(entry.addr() as *mut u8)?;
        self.head = self.head.wrapping_add(1);
        Ok((entry.bid(), count))
    }

    /// Returns the first `len` bytes of a held buffer.
    pub(crate) fn read(&self, id: u16, len: usize) -> &[u8] {
        assert!(len <= CHUNK_BYTES && self.held[usize::from(id)], "invalid read of {len} bytes from buffer {id}");
        // SAFETY: The buffer is within `memory` and the kernel wrote `len` bytes to it. It is not reused before
        // `give_back`, which needs `&mut self`.
        unsafe { std::slice::from_raw_parts(self.memory.as_ptr().add(usize::from(id) * CHUNK_BYTES), len) }
    }

    /// Marks the buffer named by a completion as held.
    pub(crate) fn take(&mut self, id: u16) {
        let held = &mut self.held[usize::from(id)];
        assert!(!*held, "buffer {id} is already held");
        *held = true;
    }

    /// Returns a held buffer to the queue.
    pub(crate) fn give_back(&mut self, id: u16) {
        let held = &mut self.held[usize::from(id)];
        assert!(*held, "buffer {id} is not held");
        *held = false;
        let base = self.entries.as_mut_ptr().cast::<BufRingEntry>();
        let index = usize::from(self.tail & (self.count - 1));
        // SAFETY: `index < count`. The kernel reads only entries before the tail, and the release store publishes the
        // tail after the entry. The reserved field, which is the tail in entry 0, is not overwritten.
        unsafe {
            let entry = &mut *base.add(index);
            entry.set_addr(self.memory.as_mut_ptr().add(usize::from(id) * CHUNK_BYTES) as u64);
            entry.set_len(CHUNK_BYTES as u32);
            entry.set_bid(id);
            self.tail = self.tail.wrapping_add(1);
            let tail = BufRingEntry::tail(base).cast::<AtomicU16>();
            (*tail).store(self.tail, Ordering::Release);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reading_a_free_buffer_panics() {
        let mut buffers = ProvidedBuffers::new(None, 4).unwrap();
        buffers.take(2);
        assert_eq!(buffers.read(2, 0), b"");
        buffers.give_back(2);
        assert!(std::panic::catch_unwind(|| buffers.read(2, 0)).is_err());
    }
}
