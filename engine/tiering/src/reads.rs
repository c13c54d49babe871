//! Reads of batches below the local log start offset.

use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::io::Action;
use corelog_base::types::{Instant, Micros, Offset};
use corelog_metadata::remote::RemoteSegment;
use corelog_storage::log::partition_log::PartitionLog;
use corelog_storage::{
    AbortedTransaction, Fetched, LogStore, PartitionId, Read, ReadId, ReadOwner, ReadRequest, Slices,
};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::batches;

use crate::cache::{Cache, Miss};
use crate::context::Context;
use crate::format::{Aborted, SegmentIndex};

/// Objects that are downloaded ahead of a reader, at most.
const READ_AHEAD: usize = 16;
/// How long a read waits for room in the cache. A fetch then returns the records of its other partitions, since only
/// reading those makes room.
const ROOM_WAIT: Micros = Micros::from_millis(20);

/// The batches that a read found, and the aborted transactions that overlap them.
type Found = (Bytes, Vec<AbortedTransaction>);

#[derive(Debug)]
struct RemoteRead {
    partition: PartitionId,
    request: ReadRequest,
    is_read_committed: bool,
    /// The index of the segment with this base offset. It is held so that it is not evicted before the chunk arrives.
    index: Option<(i64, Arc<SegmentIndex>)>,
    /// Set by the first poll.
    deadline: Option<Instant>,
    /// Whether the last attempt found no room for the chunk.
    lacks_room: bool,
}

/// The reads that wait for the store.
#[derive(Debug, Default)]
pub(crate) struct Reads {
    waiting: Vec<(ReadId, RemoteRead)>,
    /// The partitions whose last fetch waited in vain.
    late: BTreeSet<PartitionId>,
}

impl Reads {
    /// Serves a read from the cache, or makes it wait.
    pub(crate) fn start(
        &mut self,
        logs: &mut LogStore,
        cache: &mut Cache,
        partition: PartitionId,
        request: ReadRequest,
        is_read_committed: bool,
        actions: &mut Vec<Action>,
    ) -> (Read, Vec<AbortedTransaction>) {
        let mut read =
            RemoteRead { partition, request, is_read_committed, index: None, deadline: None, lacks_room: false };
        let was_late = request.owner == ReadOwner::Request && self.late.remove(&partition);
        match read.attempt(logs.partition(partition), cache, actions) {
            Ok((records, aborted)) => {
                logs.partition_mut(partition).count_remote_read(records.len());
                (Read::Records { bytes: records.len(), segments: slices(records) }, aborted)
            }
            Err(Miss::Failed) => (Read::Failed(ErrorCode::KAFKA_STORAGE_ERROR), Vec::new()),
            // A waiting read takes its share of the fetch's size limit. While the store hangs, every other fetch leaves
            // that to the local partitions.
            Err(Miss::Pending) if was_late => (Read::Records { segments: Slices::new(), bytes: 0 }, Vec::new()),
            Err(Miss::Pending) => {
                let id = logs.new_read_id(request.owner);
                self.waiting.push((id, read));
                (Read::Pending(id), Vec::new())
            }
        }
    }

    /// Completes the reads whose objects have arrived or whose time is up. Returns the next deadline.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>, cache: &mut Cache) -> Option<Instant> {
        let now = cx.now.monotonic;
        self.late.retain(|id| cx.logs.exists(*id));
        self.waiting.retain_mut(|(id, read)| {
            let is_fetch = id.owner() == ReadOwner::Request;
            let wait = if is_fetch { cx.config.remote.fetch_wait } else { cx.config.remote.lookup_timeout };
            let deadline = *read.deadline.get_or_insert(now + wait);

            let result = if !cx.logs.exists(read.partition) || cx.logs.is_stopping() {
                Err(ErrorCode::NOT_LEADER_OR_FOLLOWER)
            } else if read.request.from < cx.logs.partition(read.partition).first_offset() {
                Err(ErrorCode::OFFSET_OUT_OF_RANGE)
            } else {
                match read.attempt(cx.logs.partition(read.partition), cache, cx.actions) {
                    Ok((records, aborted)) => {
                        cx.logs.partition_mut(read.partition).count_remote_read(records.len());
                        Ok(Fetched::Memory(slices(records)).with_aborted(aborted))
                    }
                    Err(Miss::Pending) if now < deadline => {
                        if is_fetch && read.lacks_room {
                            read.deadline = Some(deadline.min(now + ROOM_WAIT));
                        }
                        return true;
                    }
                    // To any other reader, an empty result would mean that the offsets have no records.
                    Err(Miss::Pending) if is_fetch => {
                        self.late.insert(read.partition);
                        Ok(Fetched::empty())
                    }
                    Err(Miss::Pending | Miss::Failed) => Err(ErrorCode::KAFKA_STORAGE_ERROR),
                }
            };
            cx.logs.events_mut().reads.push((*id, result));
            false
        });

        // No event reports that a pin has expired.
        let retry_at = self.waiting.iter().any(|(_, read)| read.lacks_room).then_some(now + ROOM_WAIT);
        self.waiting.iter().filter_map(|(_, read)| read.deadline).chain(retry_at).min()
    }
}

fn slices(records: Bytes) -> Slices {
    if records.is_empty() { Slices::new() } else { [records].into() }
}

impl RemoteRead {
    /// Reads from the one chunk that has the first offset.
    fn attempt(&mut self, log: &PartitionLog, cache: &mut Cache, actions: &mut Vec<Action>) -> Result<Found, Miss> {
        let ReadRequest { from, end, max_bytes, min_one_batch, .. } = self.request;

        // Without a segment, this follower has yet to apply the metadata that records it.
        let segments = log.remote().map_or(&[][..], |remote| remote.segments_from(from.0));
        let segment = segments.first().ok_or(Miss::Failed)?;
        let index = match &self.index {
            Some((base_offset, index)) if *base_offset == segment.base_offset => Arc::clone(index),
            Some(_) | None => cache.index(segment, log.index(), actions)?,
        };
        self.index = Some((segment.base_offset, Arc::clone(&index)));

        let number = index.chunks.partition_point(|chunk| chunk.end_offset <= from);
        if number == index.chunks.len() {
            return Err(Miss::Failed);
        }
        let chunk = cache.pin_chunk(segment, log.index(), &index, number, actions);
        self.lacks_room = chunk.is_none();

        // Without room, reading ahead would keep renewing the pins whose expiry this read waits for.
        let chunk = chunk.ok_or(Miss::Pending)?;
        read_ahead(log, cache, segments, &index, number, actions);
        let chunk = chunk?;

        let mut selected = 0..0;
        let mut next_offset = from;
        for batch in batches(&chunk) {
            let batch = batch.map_err(|_| Miss::Failed)?;
            if batch.last_offset() < from.0 {
                selected = selected.end + batch.size()..selected.end + batch.size();
                continue;
            }
            let fits = selected.len() + batch.size() <= max_bytes || (min_one_batch && selected.is_empty());
            if batch.last_offset() >= end.0 || !fits {
                break;
            }
            selected.end += batch.size();
            next_offset = Offset(batch.next_offset());
        }

        if selected.end == chunk.len() {
            cache.unpin_chunk(segment, log.index(), number);
        }

        let mut aborted = Vec::new();
        if self.is_read_committed && !selected.is_empty() {
            let overlaps = |it: &&Aborted| it.last_offset >= from && it.first_offset < next_offset;
            aborted.extend(index.aborted.iter().filter(overlaps).map(Aborted::transaction));
        }
        // A slice would keep the whole chunk in memory, uncounted, for as long as the response is unsent.
        Ok((Bytes::copy_from_slice(&chunk[selected]), aborted))
    }
}

/// Starts downloading the objects after chunk `current` of the first segment, up to the partition's share and to the local log.
fn read_ahead(
    log: &PartitionLog,
    cache: &mut Cache,
    segments: &[RemoteSegment],
    first_index: &Arc<SegmentIndex>,
    current: usize,
    actions: &mut Vec<Action>,
) {
    let bytes_max = cache.share_read_ahead(log.id());

    // The next index comes early, so that the downloads do not pause at the end of this segment.
    if let Some(next) = segments.get(1).filter(|next| next.base_offset < log.log_start().0)
        && cache.has_spare_room()
    {
        let _ = cache.index(next, log.index(), actions);
    }

    let mut objects = 0;
    let mut bytes = 0;
    for (position, segment) in segments.iter().enumerate() {
        if objects >= READ_AHEAD
            || bytes >= bytes_max
            || segment.base_offset >= log.log_start().0
            || !cache.has_spare_room()
        {
            return;
        }
        let index =
            if position == 0 { Ok(Arc::clone(first_index)) } else { cache.index(segment, log.index(), actions) };
        let Ok(index) = index else {
            objects += 1;
            bytes += segment.bytes as usize;
            continue;
        };

        let first = if position == 0 { current + 1 } else { 0 };
        for number in first..index.chunks.len() {
            objects += 1;
            bytes += index.chunks[number].bytes as usize;
            if objects > READ_AHEAD || bytes > bytes_max || !cache.has_spare_room() {
                return;
            }
            // A reader that gets there sees any failure.
            let _ = cache.pin_chunk(segment, log.index(), &index, number, actions);
        }
    }
}
