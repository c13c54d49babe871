//! Cache of open segment files.
//!
//! A file stays open while the cache, a read or a response refers to it. Invariants:
//! - A cached file is the one that the segment's path names: entries are removed before a segment is deleted, replaced
//!   or truncated.
//! - Responses can keep only [`OPEN_MAX`] files open, however long their clients take.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;

use bytes::Bytes;
use corelog_base::io::{FileId, SharedFile};
use corelog_base::types::{Instant, Micros};

use crate::PartitionId;
use crate::read::SegmentKey;

/// Cached files per shard.
const CACHED_MAX: usize = 128;
/// Open files per shard above which reads return no further file ranges.
const OPEN_MAX: usize = 3 * CACHED_MAX;
/// An unused file is closed after this long.
const IDLE_TIME: Micros = Micros::from_secs(10);

#[derive(Debug)]
struct Entry {
    file: SharedFile,
    is_direct: bool,
    used_at: Instant,
}

#[derive(Debug, Default)]
pub(super) struct OpenSegments {
    entries: BTreeMap<SegmentKey, Entry>,
    /// Every open file holds one reference.
    count: Arc<()>,
}

impl OpenSegments {
    /// Returns the number of open files, cached or not.
    pub(super) fn open(&self) -> usize {
        Arc::strong_count(&self.count) - 1
    }

    /// Whether a response may keep a file open.
    pub(super) fn has_capacity(&self) -> bool {
        self.open() <= OPEN_MAX
    }

    pub(super) fn get(&mut self, key: SegmentKey, is_direct: bool, now: Instant) -> Option<SharedFile> {
        let entry = self.entries.get_mut(&key).filter(|entry| entry.is_direct == is_direct)?;
        entry.used_at = now;
        Some(entry.file.clone())
    }

    /// Caches a newly opened file, evicting the least recently used one if necessary.
    pub(super) fn insert(
        &mut self,
        key: SegmentKey,
        is_direct: bool,
        id: FileId,
        path: String,
        lease: Bytes,
        now: Instant,
    ) -> SharedFile {
        if self.entries.len() >= CACHED_MAX
            && let Some((&oldest, _)) = self.entries.iter().min_by_key(|(_, entry)| entry.used_at)
        {
            self.entries.remove(&oldest);
        }

        let file = SharedFile::new(id, path, lease, Arc::clone(&self.count));
        self.entries.insert(key, Entry { file: file.clone(), is_direct, used_at: now });
        file
    }

    /// Returns whether a send from the segment's file has failed, and if so removes the entry.
    pub(super) fn take_failed(&mut self, key: SegmentKey) -> bool {
        let has_failed = self.entries.get(&key).is_some_and(|entry| entry.file.has_failed());
        if has_failed {
            self.entries.remove(&key);
        }
        has_failed
    }

    pub(super) fn remove(&mut self, key: SegmentKey) {
        self.entries.remove(&key);
    }

    pub(super) fn remove_partition(&mut self, partition: PartitionId) {
        self.entries.retain(|key, _| key.0 != partition);
    }

    pub(super) fn expire(&mut self, now: Instant) {
        self.entries.retain(|_, entry| now < entry.used_at.saturating_add(IDLE_TIME));
    }

    pub(super) fn clear(&mut self) {
        self.entries.clear();
    }
}
