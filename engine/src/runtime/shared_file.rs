//! Files whose lifetime is tied to a lease ([`Step::Share`](corelog_base::io::Step::Share)), and their read buffers.
//!
//! A lease owns its descriptor, and its bytes are the descriptor's number. Any reactor can therefore send from the file.

use std::os::fd::{AsRawFd, RawFd};
use std::sync::{Arc, Mutex, Weak};
use std::thread;

use bytes::Bytes;
use corelog_base::io::SharedFile;
use corelog_wire::buffer::AlignedBuf;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};

use super::open_file::OpenFile;

/// Capacity of a pooled buffer: a full segment read, with room for unaligned ends.
const POOLED_BYTES: usize = (1 << 20) + (16 << 10);
/// Idle buffers per reactor.
const IDLE_BUFFERS_MAX: usize = 8;
/// The leased files per reactor in which the kernel reads ahead, by up to several megabytes each. With hundreds of them, a small
/// page cache would evict those pages before their use. So many files keep the device busy without it.
const READ_AHEAD_FILES_MAX: usize = 8;

/// An open file that is closed with its last reference.
pub(crate) struct LeasedFile {
    /// `None` only while dropping.
    open: Option<OpenFile>,
    number: [u8; size_of::<RawFd>()],
}

struct Lease(Arc<LeasedFile>);

impl AsRef<[u8]> for Lease {
    fn as_ref(&self) -> &[u8] {
        &self.0.number
    }
}

impl LeasedFile {
    /// Returns the lease of `open`, and a reference that does not keep it open. The reactor has `others` already.
    pub(crate) fn lease(open: OpenFile, others: usize) -> (Bytes, Weak<Self>) {
        if !open.direct {
            let advice = if others < READ_AHEAD_FILES_MAX {
                PosixFadviseAdvice::POSIX_FADV_SEQUENTIAL
            } else {
                PosixFadviseAdvice::POSIX_FADV_RANDOM
            };
            let _ = posix_fadvise(&open.descriptor, 0, 0, advice);
        }
        let file = Arc::new(Self { number: open.descriptor.as_raw_fd().to_ne_bytes(), open: Some(open) });
        let weak = Arc::downgrade(&file);
        (Bytes::from_owner(Lease(file)), weak)
    }

    pub(crate) fn open(&self) -> &OpenFile {
        self.open.as_ref().expect("the file is not being dropped")
    }
}

impl Drop for LeasedFile {
    fn drop(&mut self) {
        let is_deleted = |open: &OpenFile| nix::sys::stat::fstat(&open.descriptor).is_ok_and(|it| it.st_nlink == 0);
        if let Some(open) = self.open.take().filter(is_deleted) {
            // Closing a deleted file frees its blocks, which can take seconds. Without a thread it is closed here.
            let _ = thread::Builder::new().name("close".to_owned()).spawn(move || drop(open));
        }
    }
}

/// Returns the descriptor of a file, which stays valid as long as `file`.
pub(crate) fn descriptor(file: &SharedFile) -> RawFd {
    RawFd::from_ne_bytes(file.lease().try_into().expect("a lease holds a descriptor"))
}

/// Free list of large read buffers, which would otherwise be faulted in again for each read.
///
/// Buffers return from any thread. Nobody waits for the lock: a contended buffer is allocated or freed instead.
#[derive(Clone, Default)]
pub(crate) struct ReadBuffers(Arc<Mutex<Vec<AlignedBuf>>>);

struct Pooled {
    buffer: AlignedBuf,
    pool: ReadBuffers,
}

impl ReadBuffers {
    /// Returns an empty buffer for at least `len` bytes.
    pub(crate) fn take(&self, len: usize, align: usize) -> AlignedBuf {
        if !(POOLED_BYTES / 4 * 3..=POOLED_BYTES).contains(&len) {
            return AlignedBuf::with_capacity_and_align(len, align);
        }
        let idle = self.0.try_lock().ok().and_then(|mut idle| idle.pop());
        idle.unwrap_or_else(|| AlignedBuf::with_capacity_and_align(POOLED_BYTES, align))
    }

    /// Converts a filled buffer to bytes whose last reference returns it to the pool.
    pub(crate) fn freeze(&self, buffer: AlignedBuf) -> Bytes {
        if buffer.capacity() == POOLED_BYTES {
            Bytes::from_owner(Pooled { buffer, pool: self.clone() })
        } else {
            buffer.freeze()
        }
    }

    /// Frees one idle buffer. Without regular calls, the list would keep the most that were ever in use at once.
    pub(crate) fn trim(&self) {
        drop(self.0.try_lock().ok().and_then(|mut idle| idle.pop()));
    }
}

impl AsRef<[u8]> for Pooled {
    fn as_ref(&self) -> &[u8] {
        &self.buffer
    }
}

impl Drop for Pooled {
    fn drop(&mut self) {
        if let Some(mut idle) = self.pool.0.try_lock().ok().filter(|idle| idle.len() < IDLE_BUFFERS_MAX) {
            self.buffer.clear();
            idle.push(std::mem::replace(&mut self.buffer, AlignedBuf::with_capacity(0)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffer_is_reused_only_after_its_last_reference() {
        let pool = ReadBuffers::default();
        let mut buffer = pool.take(1 << 20, 4096);
        buffer.extend_from_slice(b"abc");
        let address = buffer.as_ptr();
        let slice = pool.freeze(buffer).slice(1..);
        let other = pool.take(1 << 20, 4096);
        assert!(other.as_ptr() != address && slice == b"bc"[..]);
        drop(slice);
        assert_eq!(pool.0.lock().unwrap().len(), 1);
        let reused = pool.take(POOLED_BYTES, 4096);
        assert!(reused.as_ptr() == address && reused.is_empty());
    }

    #[test]
    fn trimming_gradually_frees_the_buffers_of_a_burst() {
        let pool = ReadBuffers::default();
        drop([(); 2].map(|()| pool.freeze(pool.take(POOLED_BYTES, 4096))));

        for idle in [1, 0, 0] {
            pool.trim();
            assert_eq!(pool.0.lock().unwrap().len(), idle);
        }
    }
}
