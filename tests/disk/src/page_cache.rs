//! The hazards of reading through the page cache while files are written directly, and of zero-copy sends.
//!
//! - Kernel read-ahead may race with a direct write, and leave the old contents of its blocks in the cache. Buffered
//!   reads and sends see them until they are evicted, at a random time. Direct reads never do.
//! - A sent range is read until its receiver has it. Changing it within [`SEND_US`] is counted as [`SEND_OVERWRITTEN`].
//! - A shared file stays open, and keeps its space, until its lease is dropped.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use corelog_base::io::{FileId, FileRange, Step};

use super::FaultDisk;

/// The fault count of ranges that were overwritten or truncated while they could still be in a socket buffer.
pub const SEND_OVERWRITTEN: &str = "range changed during its send";

/// How long a sent range may stay in socket buffers.
const SEND_US: u64 = 2_000_000;
/// The chance that a direct write to a file with a buffered reader leaves stale pages.
const STALE_PERCENT: u32 = 10;
/// The chance that a buffered read follows the eviction of all stale pages.
const EVICTION_PERCENT: u32 = 5;

#[derive(Clone, Debug, Default)]
pub(super) struct PageCache {
    /// Outdated contents, by inode and position.
    stale: BTreeMap<(usize, u64), Vec<u8>>,
    /// The inode, end position and time of recent sends.
    sent: VecDeque<(usize, u64, u64)>,
    leases: BTreeMap<FileId, Bytes>,
    /// Direct writes never leave stale pages.
    is_coherent: bool,
}

impl PageCache {
    /// Forgets the state of a process. The pages survive it, unless the power was cut.
    pub(super) fn reset(&mut self, is_power_cut: bool) {
        self.stale.retain(|_, _| !is_power_cut);
        self.sent.clear();
        self.leases.clear();
    }

    /// Forgets an inode that is reused.
    pub(super) fn remove(&mut self, inode: usize) {
        self.stale.retain(|(of, _), _| *of != inode);
        self.sent.retain(|(of, ..)| *of != inode);
    }
}

impl FaultDisk {
    /// Stops direct writes from leaving stale pages, the only fault that occurs without being requested.
    pub fn disable_stale_pages(&mut self) {
        self.cache.is_coherent = true;
    }

    /// Returns the paths at which the open files were opened. A shared file counts until its lease is dropped.
    pub fn open_paths(&self) -> impl Iterator<Item = &str> {
        let is_released = |file: &FileId| self.cache.leases.get(file).is_some_and(Bytes::is_unique);
        self.open.iter().filter(move |(file, _)| !is_released(file)).map(|(_, opened)| opened.path.as_str())
    }

    /// Reads a range for a zero-copy response. Returns `None`, and fails the file, if it is too short.
    pub fn send(&mut self, FileRange { file, position, len }: &FileRange) -> Option<Vec<u8>> {
        let opened = self.opened(file.id());
        assert!(!opened.mode.direct && !opened.mode.write, "{} is not open for buffered reading", opened.path);
        let inode = opened.inode;
        let bytes = self.read_cached(inode, *position, *len);
        while self.cache.sent.pop_front_if(|(.., at_us)| *at_us + SEND_US < self.now_us).is_some() {}
        self.cache.sent.push_back((inode, position + *len as u64, self.now_us));
        self.faults.count("zero-copy send", 1);
        if bytes.len() < *len {
            file.set_failed();
        }
        (bytes.len() == *len).then_some(bytes)
    }

    pub(super) fn share(&mut self, file: FileId) -> Bytes {
        assert!(!self.opened(file).mode.write, "only read-only files are shared");
        self.cache.leases.entry(file).insert_entry(vec![0].into()).get().clone()
    }

    /// Closes the files whose leases were dropped, unless they are being read.
    pub(super) fn close_released(&mut self) {
        let is_read = |id: &FileId| {
            self.chains
                .iter()
                .any(|it| matches!(it.steps.as_slice().first(), Some(Step::Read { file, .. }) if file == id))
        };
        for (file, _) in self.cache.leases.extract_if(.., |file, lease| lease.is_unique() && !is_read(file)) {
            self.open.remove(&file);
            self.space.invalidate();
        }
    }

    pub(super) fn read_cached(&mut self, inode: usize, offset: u64, len: usize) -> Vec<u8> {
        if !self.cache.stale.is_empty() && self.random.chance(EVICTION_PERCENT) {
            self.cache.stale.clear();
        }
        let mut bytes = self.files[inode].read(offset, len);
        let first = offset - offset % self.block as u64;
        let end = offset + bytes.len() as u64;
        for (&(_, start), page) in self.cache.stale.range((inode, first)..(inode, end.max(first))) {
            let from = start.max(offset);
            let to = (start + page.len() as u64).min(end).max(offset);
            let page = &page[(from - start) as usize..(to - start) as usize];
            bytes[(from - offset) as usize..][..page.len()].copy_from_slice(page);
            self.faults.count("stale page read", 1);
        }
        bytes
    }

    /// Updates the cache before a direct write of `len` bytes.
    pub(super) fn before_direct_write(&mut self, inode: usize, offset: u64, len: usize) {
        self.check_sends(inode, offset);
        let has_reader =
            self.cache.leases.keys().map(|file| self.opened(*file)).any(|it| it.inode == inode && !it.mode.direct);
        let is_stale = has_reader && !self.cache.is_coherent && self.random.chance(STALE_PERCENT);
        if !is_stale {
            return;
        }
        for start in (offset..offset + len as u64).step_by(self.block) {
            let mut page = self.files[inode].read(start, self.block);
            page.resize(self.block, 0);
            self.cache.stale.entry((inode, start)).or_insert(page);
        }
    }

    /// Updates the cache before a file is truncated to `len` bytes.
    pub(super) fn before_set_len(&mut self, inode: usize, len: u64) {
        self.check_sends(inode, len);
        self.cache.stale.retain(|(of, start), _| *of != inode || *start < len);
    }

    fn check_sends(&mut self, inode: usize, changed_from: u64) {
        let is_affected = |(of, end, at_us): &(usize, u64, u64)| {
            *of == inode && *end > changed_from && self.now_us <= at_us + SEND_US
        };
        if self.cache.sent.iter().any(is_affected) {
            self.faults.count(SEND_OVERWRITTEN, 1);
        }
    }
}
