//! One remote read: collects batches from the cache, and chooses the downloads.
//!
//! While few partitions are read, chunks are downloaded whole and ahead of their readers. With more partitions than chunks
//! fit into the cache, a read downloads only the part of a chunk that it returns, so it needs little memory between fetches.
//!
//! A chunk's CRC cannot verify a part. Each batch of a part is verified by its own CRC instead, and the fields outside that
//! against the metadata. If that fails, as it also does at a gap that compaction has left, the whole chunk decides.

use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::io::Action;
use corelog_base::types::{Instant, LeaderEpoch, Offset};
use corelog_metadata::remote::{RemoteLog, RemoteSegment};
use corelog_storage::log::partition_log::PartitionLog;
use corelog_storage::{AbortedTransaction, LogStore, PartitionId, ReadOwner, ReadRequest, Slices};
use corelog_wire::record_batch::{HEADER_LEN, MAGIC, RecordBatch, declared_size};

use crate::cache::{Cache, EntryKey, Miss, PIN_DURATION};
use crate::cursors::{Cursor, Cursors, Position};
use crate::format::{Aborted, Chunk, SegmentIndex};

/// Objects that are downloaded ahead of a reader, at most.
const READ_AHEAD: usize = 16;
/// The read-ahead is at most this multiple of the bytes read in sequence, so a reader that leaves early wastes little.
const READ_AHEAD_GROWTH: usize = 4;

/// The chunk that has a reader's next offset.
struct Source<'a> {
    remote: &'a RemoteLog,
    segment: &'a RemoteSegment,
    index: Arc<SegmentIndex>,
    chunk: Chunk,
    key: EntryKey,
    base_offset: Offset,
}

impl Source<'_> {
    /// Checks the fields that a batch's CRC omits, and that the batch fits the index.
    fn expects(&self, batch: &RecordBatch<'_>, offset: Offset) -> bool {
        batch.base_offset() == offset.0
            && batch.magic() == MAGIC
            && self.remote.epoch_at(offset.0) == Some(LeaderEpoch(batch.partition_leader_epoch()))
            && batch.next_offset() <= self.chunk.end_offset.0
            && batch.max_timestamp() <= self.chunk.max_timestamp_ms
    }
}

/// The reason that a reader takes no more batches from an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stop {
    /// The next batch exceeds a limit of the request.
    Full,
    /// The entry has no further whole batch.
    Exhausted,
    /// The next batch is intact, but its header is not as expected.
    Unexpected,
    Corrupt,
}

/// A read in progress.
#[derive(Debug)]
pub(crate) struct Reader {
    pub(crate) partition: PartitionId,
    pub(crate) request: ReadRequest,
    /// Set while its next download waits for the quota.
    pub(crate) throttled_until: Option<Instant>,
    is_read_committed: bool,
    next_offset: Offset,
    cursor: Cursor,
    /// The index of the segment with this attempt number. It is held so that it is not evicted before the chunk arrives.
    index: Option<(u64, Arc<SegmentIndex>)>,
    /// Whether a part was unusable.
    needs_whole_chunks: bool,
    is_full: bool,
    records: Slices,
    bytes: usize,
    aborted: Vec<Aborted>,
}

impl Reader {
    pub(crate) fn new(log: &PartitionLog, mut request: ReadRequest, is_read_committed: bool, cursor: Cursor) -> Self {
        if let Some(last) = log.remote_read_segments(request.from).last() {
            request.end = request.end.min(Offset(last.end_offset));
        }
        Self {
            partition: log.id(),
            next_offset: request.from,
            request,
            throttled_until: None,
            is_read_committed,
            cursor,
            index: None,
            needs_whole_chunks: false,
            is_full: false,
            records: Slices::new(),
            bytes: 0,
            aborted: Vec::new(),
        }
    }

    /// Returns the size of the batches so far.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the batches, and the aborted transactions that overlap them.
    pub(crate) fn finish(
        mut self,
        logs: &mut LogStore,
        cursors: &mut Cursors,
        now: Instant,
    ) -> (Slices, Vec<AbortedTransaction>) {
        if self.request.owner != ReadOwner::TimeLag {
            logs.record_remote_read(self.partition, self.bytes);
        }
        cursors.save(self.partition, self.next_offset, self.cursor, now);

        // A transaction that spans several entries was found with each.
        self.aborted.sort_by_key(|it| it.last_offset);
        self.aborted.dedup();
        (self.records, self.aborted.iter().map(Aborted::transaction).collect())
    }

    /// Takes the batches that are cached, and starts the downloads of the next ones.
    pub(crate) fn advance(
        &mut self,
        log: &PartitionLog,
        cache: &mut Cache,
        cursors: &Cursors,
        actions: &mut Vec<Action>,
    ) -> Result<(), Miss> {
        // The pins of a reader this slow would expire before its return.
        let is_slow = self.cursor.read_at.is_some_and(|at| at + PIN_DURATION <= cache.now);
        let share = if is_slow { 0 } else { cursors.share(cache.bytes_max) };

        self.throttled_until = None;
        let mut result = Ok(());

        // Only a repair reads records that the local log has too.
        let local_start = if self.request.owner == ReadOwner::Repair { Offset::MAX } else { log.log_start() };
        while result.is_ok() && !self.is_full && self.next_offset < self.request.end.min(local_start) {
            result = self.source(log, cache, actions).and_then(|source| self.read(&source, cache, share, actions));
        }

        let ahead = share.min(self.cursor.read_bytes.saturating_mul(READ_AHEAD_GROWTH).max(self.room()));
        read_ahead(log, cache, self.next_offset, ahead, actions);

        // Only a fetch waits for more, because its consumer may take long to return. The next read meets the failure.
        let waits_for_more = result == Err(Miss::Pending) && self.request.owner == ReadOwner::Request;
        if self.bytes > 0 && !waits_for_more { Ok(()) } else { result }
    }

    fn room(&self) -> usize {
        self.request.max_bytes.saturating_sub(self.bytes)
    }

    fn fits(&self, batch_bytes: usize) -> bool {
        batch_bytes <= self.room() || (self.request.min_one_batch && self.bytes == 0)
    }

    fn source<'a>(
        &mut self,
        log: &'a PartitionLog,
        cache: &mut Cache,
        actions: &mut Vec<Action>,
    ) -> Result<Source<'a>, Miss> {
        // Without a segment, this follower has yet to apply the metadata that records it.
        let from = self.next_offset;
        let remote = log.remote().ok_or(Miss::Failed)?;
        let segment = remote.segments_from(from.0).first().ok_or(Miss::Failed)?;
        let index = match &self.index {
            Some((attempt, index)) if *attempt == segment.attempt => Arc::clone(index),
            Some(_) | None => cache.index(segment, log.index(), actions)?,
        };
        self.index = Some((segment.attempt, Arc::clone(&index)));

        let number = index.chunks.partition_point(|chunk| chunk.end_offset <= from);
        let chunk = *index.chunks.get(number).ok_or(Miss::Failed)?;
        let base_offset = index.chunks[..number].last().map_or(Offset(segment.base_offset), |it| it.end_offset);
        Ok(Source { remote, segment, index, chunk, key: EntryKey::chunk(segment, log.index(), number), base_offset })
    }

    /// Returns the position of the next batch in its chunk, if it is known.
    fn position(&self, source: &Source<'_>) -> Option<usize> {
        if self.next_offset <= source.base_offset {
            return Some(0);
        }
        let position = self.cursor.position?;
        let is_valid = position.attempt == source.segment.attempt && position.bytes < source.chunk.bytes as usize;
        is_valid.then_some(position.bytes)
    }

    /// Reads from one entry of the cache, or starts its download.
    fn read(
        &mut self,
        source: &Source<'_>,
        cache: &mut Cache,
        share: usize,
        actions: &mut Vec<Action>,
    ) -> Result<(), Miss> {
        let position = self.position(source);
        if let Some(chunk) = cache.batches(&source.key) {
            return match self.take(source, cache, &source.key, &chunk?, position.unwrap_or(0)) {
                Stop::Full => Ok(()),
                Stop::Exhausted if self.next_offset >= source.chunk.end_offset => Ok(()),
                Stop::Exhausted | Stop::Unexpected | Stop::Corrupt => Err(Miss::Failed),
            };
        }
        if let Some(position) = position
            && !self.needs_whole_chunks
        {
            return self.read_part(source, cache, position, share, actions);
        }

        self.check_quota(cache)?;
        cache.download_chunk(&source.key, &source.chunk, actions);
        Err(Miss::Pending)
    }

    /// Like [`Self::read`], for a chunk that is not cached as a whole.
    fn read_part(
        &mut self,
        source: &Source<'_>,
        cache: &mut Cache,
        position: usize,
        share: usize,
        actions: &mut Vec<Action>,
    ) -> Result<(), Miss> {
        let key = cache.find_part(&source.key, position);
        let mut prefix = Bytes::new();
        match cache.batches(&key) {
            None => {}
            Some(Err(Miss::Pending)) => return Err(Miss::Pending),
            // Some servers do not support ranges.
            Some(Err(Miss::Failed)) => {
                self.needs_whole_chunks = true;
                return Ok(());
            }
            Some(Ok(part)) => {
                let from = self.next_offset;
                let stop = self.take(source, cache, &key, &part, position);
                if stop == Stop::Corrupt {
                    cache.report_corruption(&key, actions);
                }
                if stop != Stop::Exhausted || self.next_offset > from {
                    return Ok(());
                }
                prefix = part.slice(position - key.part.expect("the key names a part")..);
            }
        }

        // The next batch is unlikely to fit.
        if self.bytes > 0 && !self.fits(self.cursor.batch_bytes) {
            self.is_full = true;
            return Ok(());
        }

        self.check_quota(cache)?;
        let bytes = self.download_bytes(cache, source.chunk.bytes as usize - position, share);
        if bytes == source.chunk.bytes as usize && prefix.is_empty() {
            cache.download_chunk(&source.key, &source.chunk, actions);
        } else {
            cache.download_part(&key, &source.chunk, position..position + bytes, &prefix, actions);
        }
        Err(Miss::Pending)
    }

    fn check_quota(&mut self, cache: &Cache) -> Result<(), Miss> {
        let quota = &cache.quotas.fetch;
        self.throttled_until = quota.wait_until(quota.next_ticket());
        if self.throttled_until.is_some() { Err(Miss::Pending) } else { Ok(()) }
    }

    /// Returns how many of the `remaining` bytes of a chunk to download.
    fn download_bytes(&self, cache: &Cache, remaining: usize, share: usize) -> usize {
        let room = self.room();
        if remaining <= room || (remaining <= share && cache.can_prefetch(remaining)) {
            return remaining;
        }

        // The cache may have no room for the beginning of a large batch, so the part should end with a header.
        let batch_bytes = self.cursor.batch_bytes;
        let needed = if batch_bytes <= room / 16 {
            room
        } else if self.fits(batch_bytes) {
            (room / batch_bytes).max(1) * batch_bytes
        } else {
            0
        };

        // Small fetches would otherwise cost a request each.
        let least = if cache.can_prefetch(share / 2) { share / 2 } else { 0 };
        (needed + HEADER_LEN).max(least).min(remaining)
    }

    /// Takes batches from `entry`, which is cached under `key`, beginning at `position` of the chunk.
    fn take(&mut self, source: &Source<'_>, cache: &mut Cache, key: &EntryKey, entry: &[u8], position: usize) -> Stop {
        let start = key.part.unwrap_or(0);
        let from = self.next_offset;
        let mut taken = position - start..position - start;
        let stop = loop {
            let remaining = source.chunk.bytes as usize - start - taken.end;
            let batch = match self.next_batch(source, &entry[taken.end..], remaining, key.part.is_some()) {
                Ok(batch) => batch,
                Err(stop) => break stop,
            };
            if batch.last_offset() < from.0 {
                taken.start += batch.size();
            } else if batch.last_offset() < self.request.end.0 && self.fits(batch.size()) {
                self.bytes += batch.size();
                self.next_offset = Offset(batch.next_offset());
            } else {
                break Stop::Full;
            }
            taken.end += batch.size();
        };

        self.cursor.position = Some(Position { attempt: source.segment.attempt, bytes: start + taken.end });
        self.is_full = stop == Stop::Full;
        if matches!(stop, Stop::Unexpected | Stop::Corrupt) {
            self.needs_whole_chunks = true;
            cache.discard(key);
        } else if !taken.is_empty() || self.is_full {
            cache.keep_rest(key, start + taken.end, &entry[taken.end..]);
        }
        if taken.is_empty() {
            return stop;
        }

        self.cursor.read_bytes += taken.len();
        if self.is_read_committed {
            let overlaps = |it: &&Aborted| it.last_offset >= from && it.first_offset < self.next_offset;
            self.aborted.extend(source.index.aborted.iter().filter(overlaps));
        }
        // A slice would keep the whole entry in memory, uncounted, for as long as the response is unsent.
        self.records.push(Bytes::copy_from_slice(&entry[taken]));
        stop
    }

    /// Returns the verified first batch of `bytes`, which are the first of the `remaining` bytes of a chunk.
    fn next_batch<'a>(
        &mut self,
        source: &Source<'_>,
        bytes: &'a [u8],
        remaining: usize,
        is_part: bool,
    ) -> Result<RecordBatch<'a>, Stop> {
        if remaining == 0 || bytes.len() < HEADER_LEN.min(remaining) {
            return Err(Stop::Exhausted);
        }
        let size = declared_size(bytes).filter(|size| *size <= remaining).ok_or(Stop::Corrupt)?;
        self.cursor.batch_bytes = size;
        if is_part && !self.fits(size) {
            return Err(Stop::Full);
        }
        if size > bytes.len() {
            return Err(Stop::Exhausted);
        }

        let (batch, _) = RecordBatch::split_from(bytes).map_err(|_| Stop::Corrupt)?;
        if is_part && !batch.has_valid_crc() {
            return Err(Stop::Corrupt);
        }
        if is_part && !source.expects(&batch, self.next_offset) {
            return Err(Stop::Unexpected);
        }
        Ok(batch)
    }
}

/// Starts downloading the objects after the chunk that has `offset`, up to `bytes_max` and to the local log.
fn read_ahead(log: &PartitionLog, cache: &mut Cache, offset: Offset, bytes_max: usize, actions: &mut Vec<Action>) {
    let segments = log.remote_read_segments(offset);
    let has_room = |cache: &Cache, bytes: u32| bytes as usize <= bytes_max && cache.can_prefetch(bytes as usize);

    // The next index comes early, so that the downloads do not pause at the end of this segment.
    if let Some(next) = segments.get(1)
        && has_room(cache, next.index_bytes)
    {
        let _ = cache.index(next, log.index(), actions);
    }

    let mut objects = 0;
    let mut bytes = 0;
    for segment in segments {
        if objects >= READ_AHEAD || bytes >= bytes_max || !has_room(cache, segment.index_bytes) {
            return;
        }
        let Ok(index) = cache.index(segment, log.index(), actions) else {
            objects += 1;
            bytes += segment.bytes as usize;
            continue;
        };

        let is_current = segment.base_offset <= offset.0;
        let first = if is_current { index.chunks.partition_point(|it| it.end_offset <= offset) + 1 } else { 0 };
        for (number, chunk) in index.chunks.iter().enumerate().skip(first) {
            objects += 1;
            bytes += chunk.bytes as usize;
            if objects > READ_AHEAD || bytes > bytes_max {
                return;
            }
            // A reader that gets there sees any failure.
            let key = EntryKey::chunk(segment, log.index(), number);
            if cache.batches(&key).is_none() && has_room(cache, chunk.bytes) {
                cache.download_chunk(&key, chunk, actions);
            }
        }
    }
}
