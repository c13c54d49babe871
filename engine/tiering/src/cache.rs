//! The cache of verified indexes and chunks. Everything that reads a segment goes through it.
//!
//! An object is immutable, so an entry is never stale. A download continues when its reader has given up, and the next
//! reader finds the result.
//!
//! A consumer needs several fetches for a chunk, so the chunk is *pinned* until it is read to its end. If more partitions
//! are read than chunks fit, they take turns. Otherwise each download would evict a chunk that is about to be read again.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::io::Action;
use corelog_base::store::{StoreRequest, StoreRequestId, StoreResponse};
use corelog_base::types::{Instant, Micros};
use corelog_metadata::remote::RemoteSegment;
use corelog_storage::PartitionId;
use corelog_wire::record_batch::crc_of;

use crate::format::SegmentIndex;
use crate::keys;
use crate::requests::{Owner, Requests};

/// How long readers are told of a failed download before it is tried again.
const FAILURE_MEMORY: Micros = Micros::from_millis(250);
/// An object that is unused for this long is dropped.
const IDLE_MAX: Micros = Micros::from_secs(60);
/// A partition that was not read for this long gives up its share of the read-ahead.
const READER_IDLE_MAX: Micros = Micros::from_secs(5);
/// A chunk stays pinned for this long after its download or its last read.
const PIN_DURATION: Micros = Micros::from_secs(2);
/// The least memory that an entry is taken to use, which also bounds their number.
const ENTRY_BYTES_MIN: usize = 4_096;
/// Downloads in flight at once.
const DOWNLOADS_MAX: usize = 32;
/// An index and a chunk stay whatever their size, so that a reader of an oversized batch makes progress.
const ENTRIES_MIN: usize = 2;

/// The reason that an object is not available.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Miss {
    /// Try again after the next download has ended.
    Pending,
    /// The store failed, or returned wrong bytes.
    Failed,
}

#[derive(Clone, Debug)]
enum Object {
    Index(Arc<SegmentIndex>),
    Chunk(Bytes),
}

#[derive(Debug)]
struct Entry {
    object: Result<Object, Miss>,
    bytes: usize,
    crc: u32,
    is_index: bool,
    /// The time of the last use, or of the failure.
    used_at: Instant,
    /// Orders the uses within one instant.
    use_number: u64,
    /// Whether a sequential reader has yet to reach the end of this chunk.
    is_unread: bool,
}

impl Entry {
    fn is_pinned(&self, now: Instant) -> bool {
        match self.object {
            Ok(_) => self.is_unread && now < self.used_at + PIN_DURATION,
            Err(Miss::Pending) => self.is_unread,
            Err(Miss::Failed) => false,
        }
    }
}

/// A shard's cache, together with its connection to the store.
#[derive(Debug, Default)]
pub(crate) struct Cache {
    pub(crate) requests: Requests,
    /// The limit on cached and downloading bytes.
    pub(crate) bytes_max: usize,
    /// The time of the current or last poll.
    pub(crate) now: Instant,
    entries: BTreeMap<String, Entry>,
    downloads: BTreeMap<StoreRequestId, String>,
    /// The partitions that are being read, each with the time of its last read.
    readers: BTreeMap<PartitionId, Instant>,
    cached_bytes: usize,
    downloading_bytes: usize,
    uses: u64,
}

impl Cache {
    pub(crate) fn memory(&self) -> usize {
        self.cached_bytes + self.downloading_bytes
    }

    /// Returns whether downloads use less than half of the memory, so that reading ahead delays no reader.
    pub(crate) fn has_spare_room(&self) -> bool {
        self.downloading_bytes < self.bytes_max / 2 && self.downloads.len() < DOWNLOADS_MAX / 2
    }

    /// Notes a read of `partition`, and returns the bytes that may be downloaded ahead of it.
    ///
    /// The partitions share half of the memory. Otherwise, each would evict the unread objects of the others.
    pub(crate) fn share_read_ahead(&mut self, partition: PartitionId) -> usize {
        self.readers.insert(partition, self.now);
        self.bytes_max / 2 / self.readers.len()
    }

    /// Returns the index of a segment of partition `partition`, or starts its download.
    pub(crate) fn index(
        &mut self,
        segment: &RemoteSegment,
        partition: i32,
        actions: &mut Vec<Action>,
    ) -> Result<Arc<SegmentIndex>, Miss> {
        let key = keys::index(&keys::segment(segment, partition));
        match self.get(key, segment.index_bytes, segment.index_crc, true, actions)? {
            Object::Index(index) => Ok(index),
            Object::Chunk(_) => unreachable!("the key names an index"),
        }
    }

    /// Returns chunk `number` of a segment, or starts its download.
    pub(crate) fn chunk(
        &mut self,
        segment: &RemoteSegment,
        partition: i32,
        index: &SegmentIndex,
        number: usize,
        actions: &mut Vec<Action>,
    ) -> Result<Bytes, Miss> {
        let key = keys::chunk(&keys::segment(segment, partition), number);
        match self.get(key, index.chunks[number].bytes, index.chunks[number].crc, false, actions)? {
            Object::Chunk(chunk) => Ok(chunk),
            Object::Index(_) => unreachable!("the key names a chunk"),
        }
    }

    /// Like [`Self::chunk`], and pins the chunk. Returns `None` if pinned chunks leave no room for it.
    pub(crate) fn pin_chunk(
        &mut self,
        segment: &RemoteSegment,
        partition: i32,
        index: &SegmentIndex,
        number: usize,
        actions: &mut Vec<Action>,
    ) -> Option<Result<Bytes, Miss>> {
        let key = keys::chunk(&keys::segment(segment, partition), number);
        if !self.entries.contains_key(&key) && !self.can_pin(index.chunks[number].bytes as usize) {
            return None;
        }

        let chunk = self.chunk(segment, partition, index, number, actions);
        if let Some(entry) = self.entries.get_mut(&key) {
            entry.is_unread = true;
        }
        Some(chunk)
    }

    /// Notes that a chunk has been read to its end.
    pub(crate) fn unpin_chunk(&mut self, segment: &RemoteSegment, partition: i32, number: usize) {
        if let Some(entry) = self.entries.get_mut(&keys::chunk(&keys::segment(segment, partition), number)) {
            entry.is_unread = false;
        }
    }

    fn can_pin(&self, bytes: usize) -> bool {
        // The rest is for indexes and lookups.
        let pinned_max = self.bytes_max / 8 * 7;
        let pinned = self.entries.values().filter(|entry| entry.is_pinned(self.now));
        let pinned_bytes: usize = pinned.map(|entry| entry.bytes).sum();
        pinned_bytes == 0 || pinned_bytes + bytes <= pinned_max
    }

    fn get(
        &mut self,
        key: String,
        bytes: u32,
        crc: u32,
        is_index: bool,
        actions: &mut Vec<Action>,
    ) -> Result<Object, Miss> {
        self.uses += 1;
        if let Some(entry) = self.entries.get_mut(&key) {
            if entry.object.is_ok() {
                entry.used_at = self.now;
                entry.use_number = self.uses;
            }
            return entry.object.clone();
        }

        let charged = (bytes as usize).max(ENTRY_BYTES_MIN);
        let fits = self.downloading_bytes + charged <= self.bytes_max / 4 * 3 && self.downloads.len() < DOWNLOADS_MAX;
        if fits || self.downloads.is_empty() {
            let request = StoreRequest::Get { key: key.clone(), bytes_max: bytes as usize };
            self.downloads.insert(self.requests.send(Owner::Cache, request, actions), key.clone());
            self.downloading_bytes += charged;
            let object = Err(Miss::Pending);
            self.entries.insert(
                key,
                Entry { object, bytes: charged, crc, is_index, used_at: self.now, use_number: 0, is_unread: false },
            );
        }
        Err(Miss::Pending)
    }

    /// Verifies and stores the result of a download.
    pub(crate) fn handle_response(
        &mut self,
        id: StoreRequestId,
        response: Option<StoreResponse>,
        actions: &mut Vec<Action>,
    ) {
        let key = self.downloads.remove(&id).expect("the download is in flight");
        let entry = self.entries.get_mut(&key).expect("a pending entry is not evicted");
        self.downloading_bytes -= entry.bytes;
        self.uses += 1;
        entry.used_at = self.now;
        entry.use_number = self.uses;
        entry.object = Err(Miss::Failed);
        let Some(StoreResponse::Data(data)) = response else { return };

        self.requests.stats.downloaded_bytes += data.len() as u64;
        let object = if crc_of(&data) != entry.crc {
            None
        } else if entry.is_index {
            SegmentIndex::decode(&data).ok().map(|index| Object::Index(Arc::new(index)))
        } else {
            Some(Object::Chunk(data))
        };
        match object {
            Some(object) => {
                entry.object = Ok(object);
                self.cached_bytes += entry.bytes;
            }
            None => self.requests.report_error(self.now, &key, "the object is corrupt", actions),
        }
    }

    /// Drops old failures, and the least recently used objects beyond the limit, pinned ones last. Returns when to call this
    /// again.
    ///
    /// Call it after the readers have seen the new objects.
    pub(crate) fn evict(&mut self) -> Option<Instant> {
        self.readers.retain(|_, read_at| self.now < *read_at + READER_IDLE_MAX);

        let expiry = |entry: &Entry| match entry.object {
            Ok(_) => Some(entry.used_at + IDLE_MAX),
            Err(Miss::Failed) => Some(entry.used_at + FAILURE_MEMORY),
            Err(Miss::Pending) => None,
        };
        self.entries.retain(|_, entry| {
            let has_expired = expiry(entry).is_some_and(|at| at <= self.now);
            if has_expired && entry.object.is_ok() {
                self.cached_bytes -= entry.bytes;
            }
            !has_expired
        });

        if self.memory() > self.bytes_max {
            let cached = self.entries.iter().filter(|(_, entry)| entry.object.is_ok());
            let mut by_age: Vec<_> = cached.map(|(key, entry)| (entry.use_number, key.clone())).collect();
            by_age.sort_unstable();
            by_age.truncate(by_age.len().saturating_sub(ENTRIES_MIN));
            by_age.sort_by_key(|(_, key)| self.entries[key].is_pinned(self.now));
            for (_, key) in &by_age {
                if self.memory() > self.bytes_max {
                    self.cached_bytes -= self.entries.remove(key).expect("listed above").bytes;
                }
            }
        }
        self.entries.values().filter_map(expiry).min()
    }
}
