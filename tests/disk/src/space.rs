//! Disk space accounting.
//!
//! Written and preallocated blocks use space until their file is unlinked and closed. Directories use none.

use corelog_base::io::{ENOSPC, FileId};

use super::FaultDisk;
use crate::namespace::Node;

/// The default capacity, treated as unlimited.
const CAPACITY: u64 = 2 << 40;

#[derive(Clone, Debug)]
pub(super) struct Space {
    /// In bytes.
    capacity: u64,
    /// Cached number of blocks in use.
    used: Option<u64>,
}

impl Default for Space {
    fn default() -> Self {
        Self { capacity: CAPACITY, used: None }
    }
}

impl Space {
    /// Invalidates the cached usage.
    pub(super) fn invalidate(&mut self) {
        self.used = None;
    }

    pub(super) fn is_bounded(&self) -> bool {
        self.capacity < CAPACITY
    }
}

impl FaultDisk {
    /// Sets the capacity, which may be below the current usage.
    pub fn set_capacity(&mut self, bytes: u64) {
        self.space = Space { capacity: bytes, used: None };
    }

    /// The bytes of the whole disk, for [`corelog_base::io::Event::FreeSpace`].
    pub fn total_bytes(&self) -> u64 {
        self.space.capacity
    }

    /// The bytes that are free, for [`corelog_base::io::Event::FreeSpace`].
    pub fn free_bytes(&self) -> u64 {
        let used = self.space.used.unwrap_or_else(|| self.count_used());
        self.space.capacity.saturating_sub(used * self.block as u64)
    }

    /// Returns the free block count and caches the usage.
    fn free_blocks(&mut self) -> u64 {
        let used = self.space.used.unwrap_or_else(|| self.count_used());
        self.space.used = Some(used);
        (self.space.capacity / self.block as u64).saturating_sub(used)
    }

    fn count_used(&self) -> u64 {
        let named = self.names.visible.values().filter_map(|node| match node {
            Node::File(inode) => Some(*inode),
            Node::Dir => None,
        });
        let mut counted = vec![false; self.files.len()];
        let open = self.open.values().map(|opened| opened.inode);
        let once = named.chain(open).filter(|inode| !std::mem::replace(&mut counted[*inode], true));
        once.map(|inode| self.files[inode].allocated()).sum()
    }

    /// Writes as much as fits. Returns `ENOSPC` if that is not everything.
    pub(super) fn write_bytes(&mut self, inode: usize, at: u64, bytes: &[u8], durable: bool) -> Result<(), i32> {
        if !self.space.is_bounded() {
            self.files[inode].write(self.clock, at, bytes, durable);
            return Ok(());
        }
        let free = self.free_blocks();
        let fits = self.files[inode].fits(at, bytes.len(), free);
        let before = self.files[inode].allocated();
        self.files[inode].write(self.clock, at, &bytes[..fits], durable);
        let taken = self.files[inode].allocated() - before;
        self.space.used = self.space.used.map(|used| used + taken);
        if fits < bytes.len() { Err(self.no_space()) } else { Ok(()) }
    }

    /// Preallocates the first `len` bytes of a file, all or nothing.
    pub(super) fn reserve(&mut self, file: FileId, len: u64) -> Result<(), i32> {
        let inode = self.opened_for_writing(file).inode;
        if self.space.is_bounded() && self.files[inode].blocks_needed(len) > self.free_blocks() {
            return Err(self.no_space());
        }
        self.files[inode].allocate(self.clock, len);
        self.space.invalidate();
        Ok(())
    }

    fn no_space(&mut self) -> i32 {
        self.faults.count("no space", 1);
        ENOSPC
    }
}
