//! The cache of indexes, chunks and parts of chunks. Everything that reads a segment goes through it.
//!
//! An object is immutable, so an entry is never stale. A download continues when its reader has given up, and the next
//! reader finds the result. Whole objects are verified here, and parts by their readers.
//!
//! Bytes that a consumer has yet to read are *pinned*. Otherwise, with many consumers, each download would evict the entry
//! that is needed next.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;
use corelog_base::io::Action;
use corelog_base::store::{StoreRequest, StoreRequestId, StoreResponse};
use corelog_base::types::{Instant, Micros};
use corelog_metadata::remote::RemoteSegment;
use corelog_wire::record_batch::crc_of;

use crate::format::{Chunk, SegmentIndex};
use crate::keys;
use crate::lru::Lru;
use crate::quota::Quotas;
use crate::requests::{Owner, Requests};

/// How long readers are told of a failed download before it is tried again.
const FAILURE_MEMORY: Micros = Micros::from_millis(250);
/// An entry that is neither pinned nor used for this long is dropped.
const IDLE_MAX: Micros = Micros::from_secs(60);
/// An entry stays pinned for this long after its download or its last use.
pub(crate) const PIN_DURATION: Micros = Micros::from_secs(30);
/// The least memory that an entry is taken to use, which also bounds their number.
const ENTRY_BYTES_MIN: usize = 4_096;
/// Downloads in flight at once.
const DOWNLOADS_MAX: usize = 32;

/// The reason that an object is not available.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Miss {
    /// Try again after the next download has ended.
    Pending,
    /// The store failed, or returned wrong bytes.
    Failed,
}

/// Names an entry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EntryKey {
    pub(crate) object: String,
    /// The position at which a part begins, or `None` for the whole object.
    pub(crate) part: Option<usize>,
}

impl EntryKey {
    /// Returns the key of the whole chunk `number` of a segment of partition `partition`.
    pub(crate) fn chunk(segment: &RemoteSegment, partition: i32, number: usize) -> Self {
        Self { object: keys::chunk(&keys::segment(segment, partition), number), part: None }
    }

    /// Returns the key of the part of the same object that begins at `position`.
    pub(crate) fn at(&self, position: usize) -> Self {
        Self { object: self.object.clone(), part: Some(position) }
    }
}

#[derive(Clone, Debug)]
enum Object {
    Index(Arc<SegmentIndex>),
    Batches(Bytes),
}

/// The expected result of a download.
#[derive(Debug)]
enum Download {
    Index {
        crc: u32,
    },
    Chunk {
        crc: u32,
    },
    /// The `bytes` of a part that follow `prefix`.
    Part {
        prefix: Bytes,
        bytes: usize,
    },
}

/// The kinds of entries whose download has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Class {
    Unpinned,
    Index,
    Pinned,
    Failed,
}

impl Class {
    const ALL: [Self; 4] = [Self::Unpinned, Self::Index, Self::Pinned, Self::Failed];

    fn lifetime(self) -> Micros {
        match self {
            Self::Unpinned | Self::Index => IDLE_MAX,
            Self::Pinned => PIN_DURATION,
            Self::Failed => FAILURE_MEMORY,
        }
    }
}

#[derive(Debug)]
struct Entry {
    object: Result<Object, Miss>,
    bytes: usize,
    is_pinned: bool,
}

impl Entry {
    fn class(&self) -> Option<Class> {
        match self.object {
            Ok(Object::Index(_)) => Some(Class::Index),
            Ok(Object::Batches(_)) if self.is_pinned => Some(Class::Pinned),
            Ok(Object::Batches(_)) => Some(Class::Unpinned),
            Err(Miss::Failed) => Some(Class::Failed),
            Err(Miss::Pending) => None,
        }
    }
}

/// The entries of one class.
#[derive(Debug, Default)]
struct Queue {
    keys: Lru<EntryKey>,
    bytes: usize,
}

/// A shard's cache, together with its connection to the store.
#[derive(Debug, Default)]
pub(crate) struct Cache {
    pub(crate) requests: Requests,
    pub(crate) quotas: Quotas,
    /// The limit on cached and downloading bytes.
    pub(crate) bytes_max: usize,
    /// The time of the current or last poll.
    pub(crate) now: Instant,
    entries: BTreeMap<EntryKey, Entry>,
    queues: [Queue; Class::ALL.len()],
    downloads: BTreeMap<StoreRequestId, (EntryKey, Download)>,
    downloading_bytes: usize,
}

/// Whole objects, for the readers that are neither sequential nor throttled.
impl Cache {
    /// Returns the index of a segment of partition `partition`, or starts its download.
    pub(crate) fn index(
        &mut self,
        segment: &RemoteSegment,
        partition: i32,
        actions: &mut Vec<Action>,
    ) -> Result<Arc<SegmentIndex>, Miss> {
        let key = EntryKey { object: keys::index(&keys::segment(segment, partition)), part: None };
        let Some(object) = self.get(&key) else {
            self.download_object(&key, segment.index_bytes, Download::Index { crc: segment.index_crc }, actions);
            return Err(Miss::Pending);
        };
        match object? {
            Object::Index(index) => Ok(index),
            Object::Batches(_) => unreachable!("the key names an index"),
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
        let key = EntryKey::chunk(segment, partition, number);
        if let Some(result) = self.batches(&key) {
            return result;
        }
        let Chunk { bytes, crc, .. } = index.chunks[number];
        self.download_object(&key, bytes, Download::Chunk { crc }, actions);
        Err(Miss::Pending)
    }
}

/// Chunks and their parts, for consumers.
impl Cache {
    /// Returns the contents of a chunk or a part, if it has an entry.
    pub(crate) fn batches(&mut self, key: &EntryKey) -> Option<Result<Bytes, Miss>> {
        Some(self.get(key)?.map(|object| match object {
            Object::Batches(bytes) => bytes,
            Object::Index(_) => unreachable!("the key names a chunk"),
        }))
    }

    /// Returns the key of the part of `chunk` to read `position` from. It may have no entry.
    pub(crate) fn find_part(&self, chunk: &EntryKey, position: usize) -> EntryKey {
        if let Some((key, entry)) = self.entries.range(chunk.at(0)..=chunk.at(position)).next_back()
            && let Ok(Object::Batches(bytes)) = &entry.object
            && key.part.is_some_and(|start| position < start + bytes.len())
        {
            return key.clone();
        }
        chunk.at(position)
    }

    /// Returns whether `bytes` can be downloaded before they are needed, without delaying any reader.
    pub(crate) fn can_prefetch(&self, bytes: usize) -> bool {
        self.can_pin(self.downloading_bytes + bytes)
            && self.downloads.len() < DOWNLOADS_MAX / 2
            && self.quotas.fetch.covers(bytes)
    }

    fn can_pin(&self, bytes: usize) -> bool {
        // The rest is for indexes, and for the downloads that reads wait for.
        self.queue(Class::Pinned).bytes + bytes <= self.bytes_max / 8 * 5
    }

    /// Starts downloading and pins a chunk that has no entry, if there is room.
    pub(crate) fn download_chunk(&mut self, key: &EntryKey, chunk: &Chunk, actions: &mut Vec<Action>) {
        if self.download_object(key, chunk.bytes, Download::Chunk { crc: chunk.crc }, actions) {
            self.quotas.fetch.charge(chunk.bytes as usize);
            self.set_pinned(key, true);
        }
    }

    /// Starts downloading and pins `range` of a chunk, if there is room. It begins with `prefix`, the end of part `previous`.
    pub(crate) fn download_part(
        &mut self,
        previous: &EntryKey,
        chunk: &Chunk,
        range: Range<usize>,
        prefix: &[u8],
        actions: &mut Vec<Action>,
    ) {
        let missing = range.start + prefix.len()..range.end;
        assert!(!missing.is_empty() && missing.end <= chunk.bytes as usize, "the range has new bytes of the chunk");
        if !self.has_room(range.len()) {
            return;
        }

        let key = previous.at(range.start);
        let download = Download::Part { prefix: Bytes::copy_from_slice(prefix), bytes: missing.len() };
        self.quotas.fetch.charge(missing.len());
        self.set_pinned(previous, false);
        self.discard(&key);

        let request =
            StoreRequest::GetRange { key: key.object.clone(), range: missing, object_bytes: chunk.bytes as usize };
        self.start_download(&key, range.len(), request, download, actions);
        self.set_pinned(&key, true);
    }

    /// Notes that an entry was read up to `position` of its chunk. Its `rest` stays pinned if there is room.
    pub(crate) fn keep_rest(&mut self, key: &EntryKey, position: usize, rest: &[u8]) {
        self.set_pinned(key, false);
        if rest.is_empty() {
            return;
        }

        // A part is copied only when that halves it, so all its copies together are smaller than it.
        let bytes = self.entries[key].bytes;
        let rest_bytes = rest.len().max(ENTRY_BYTES_MIN);
        if (key.part.is_none() || rest_bytes > bytes / 2) && self.can_pin(bytes) {
            self.set_pinned(key, true);
        } else if self.can_pin(rest_bytes) && !self.entries.contains_key(&key.at(position)) {
            let object = Ok(Object::Batches(Bytes::copy_from_slice(rest)));
            self.insert(key.at(position), Entry { object, bytes: rest_bytes, is_pinned: true });
        }
    }

    /// Drops an entry, which must not be downloading.
    pub(crate) fn discard(&mut self, key: &EntryKey) {
        let entry = self.remove(key);
        assert!(entry.is_none_or(|entry| entry.class().is_some()), "a pending entry is not dropped");
    }
}

/// Downloads and memory.
impl Cache {
    pub(crate) fn memory(&self) -> usize {
        self.downloading_bytes + self.queues.iter().map(|queue| queue.bytes).sum::<usize>()
    }

    fn queue(&self, class: Class) -> &Queue {
        &self.queues[class as usize]
    }

    fn insert(&mut self, key: EntryKey, entry: Entry) {
        if let Some(class) = entry.class() {
            let queue = &mut self.queues[class as usize];
            queue.keys.insert(key.clone(), (), self.now);
            queue.bytes += entry.bytes;
        } else {
            self.downloading_bytes += entry.bytes;
        }
        let replaced = self.entries.insert(key, entry);
        assert!(replaced.is_none(), "the key is new");
    }

    fn remove(&mut self, key: &EntryKey) -> Option<Entry> {
        let entry = self.entries.remove(key)?;
        if let Some(class) = entry.class() {
            let queue = &mut self.queues[class as usize];
            queue.keys.remove(key);
            queue.bytes -= entry.bytes;
        } else {
            self.downloading_bytes -= entry.bytes;
        }
        Some(entry)
    }

    fn set_pinned(&mut self, key: &EntryKey, is_pinned: bool) {
        if let Some(entry) = self.remove(key) {
            self.insert(key.clone(), Entry { is_pinned, ..entry });
        }
    }

    fn get(&mut self, key: &EntryKey) -> Option<Result<Object, Miss>> {
        let entry = self.entries.get(key)?;
        if let Some(class) = entry.class()
            && class != Class::Failed
        {
            self.queues[class as usize].keys.insert(key.clone(), (), self.now);
        }
        Some(entry.object.clone())
    }

    /// Returns whether a download may start. One always may, so that readers make progress.
    fn has_room(&self, bytes: usize) -> bool {
        let fits = self.queue(Class::Pinned).bytes + self.downloading_bytes + bytes <= self.bytes_max / 8 * 7;
        self.downloads.is_empty() || (fits && self.downloads.len() < DOWNLOADS_MAX)
    }

    /// Starts downloading a whole object. Returns whether there was room.
    fn download_object(&mut self, key: &EntryKey, bytes: u32, download: Download, actions: &mut Vec<Action>) -> bool {
        let bytes = bytes as usize;
        if !self.has_room(bytes) {
            return false;
        }
        let request = StoreRequest::Get { key: key.object.clone(), bytes_max: bytes };
        self.start_download(key, bytes, request, download, actions);
        true
    }

    fn start_download(
        &mut self,
        key: &EntryKey,
        bytes: usize,
        request: StoreRequest,
        download: Download,
        actions: &mut Vec<Action>,
    ) {
        self.downloads.insert(self.requests.send(Owner::Cache, request, actions), (key.clone(), download));
        let bytes = bytes.max(ENTRY_BYTES_MIN);
        self.insert(key.clone(), Entry { object: Err(Miss::Pending), bytes, is_pinned: false });
    }

    /// Verifies and stores the result of a download.
    pub(crate) fn handle_response(
        &mut self,
        id: StoreRequestId,
        response: Option<StoreResponse>,
        actions: &mut Vec<Action>,
    ) {
        let (key, download) = self.downloads.remove(&id).expect("the download is in flight");
        let pending = self.remove(&key).expect("a pending entry is not evicted");
        let mut entry = Entry { object: Err(Miss::Failed), bytes: 0, is_pinned: false };
        if let Some(StoreResponse::Data(data)) = response {
            self.requests.stats.downloaded_bytes += data.len() as u64;
            match download.finish(data) {
                Some(object) => entry = Entry { object: Ok(object), ..pending },
                None => self.report_corruption(&key, actions),
            }
        }
        self.insert(key, entry);
    }

    pub(crate) fn report_corruption(&mut self, key: &EntryKey, actions: &mut Vec<Action>) {
        self.requests.report_error(self.now, &key.object, "the object is corrupt", actions);
    }

    /// Drops old entries, and the least recently used ones until `reserved` bytes are free. Returns when to call this again.
    ///
    /// Call it after the readers have seen the new objects.
    pub(crate) fn evict(&mut self, reserved: usize) -> Option<Instant> {
        for class in Class::ALL {
            while let Some((key, used_at)) = self.queue(class).keys.oldest()
                && *used_at + class.lifetime() <= self.now
            {
                let key = key.clone();
                if class == Class::Pinned {
                    self.set_pinned(&key, false);
                } else {
                    self.discard(&key);
                }
            }
        }

        // An index and a pinned entry stay whatever their size, so that a reader of an oversized batch makes progress.
        for (class, kept) in [(Class::Unpinned, 0), (Class::Index, 1), (Class::Pinned, 1)] {
            while self.memory() + reserved > self.bytes_max && self.queue(class).keys.len() > kept {
                let (key, _) = self.queue(class).keys.oldest().cloned().expect("the queue is not empty");
                self.discard(&key);
            }
        }
        Instant::earliest(Class::ALL.map(|class| Some(self.queue(class).keys.oldest()?.1 + class.lifetime())))
    }
}

impl Download {
    /// Returns `None` if `data` is not as expected.
    fn finish(self, data: Bytes) -> Option<Object> {
        match self {
            Self::Index { crc } | Self::Chunk { crc } if crc_of(&data) != crc => None,
            Self::Index { .. } => Some(Object::Index(Arc::new(SegmentIndex::decode(&data).ok()?))),
            Self::Chunk { .. } => Some(Object::Batches(data)),
            Self::Part { bytes, .. } if data.len() != bytes => None,
            Self::Part { prefix, .. } => Some(Object::Batches([prefix, data].concat().into())),
        }
    }
}

#[cfg(test)]
mod tests {
    use corelog_base::types::Offset;

    use super::*;

    /// A read that waited for the pins to expire would wait for ever, because its retries renew them.
    #[test]
    fn needed_chunk_is_downloaded_although_later_ones_fill_the_cache() {
        let data = Bytes::from_static(&[0; ENTRY_BYTES_MIN]);
        let chunk = Chunk { end_offset: Offset(1), max_timestamp_ms: 0, bytes: data.len() as u32, crc: crc_of(&data) };
        let mut cache = Cache { bytes_max: 8 * data.len(), ..Cache::default() };

        let download = |cache: &mut Cache, number| {
            let key = EntryKey::chunk(&RemoteSegment::default(), 0, number);
            cache.download_chunk(&key, &chunk, &mut Vec::new());
            let id = *cache.downloads.keys().next().expect("the download has started");
            cache.handle_response(id, Some(StoreResponse::Data(data.clone())), &mut Vec::new());
            cache.evict(0);
            assert_eq!(cache.batches(&key), Some(Ok(data.clone())));
        };
        for number in 1..=8 {
            download(&mut cache, number);
        }
        assert_eq!(cache.queue(Class::Pinned).bytes, cache.bytes_max);

        download(&mut cache, 0);
    }
}
