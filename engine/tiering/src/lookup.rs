//! Timestamp lookups in both tiers.
//!
//! The local log start offset may advance at any time, so a local result counts only if it has not passed the offsets
//! that were searched in the store.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use corelog_base::job::POLL_INTERVAL;
use corelog_base::types::{Instant, LeaderEpoch, Offset};
use corelog_metadata::remote::RemoteSegment;
use corelog_storage::batch_search::{BatchSearcher, SearchError};
use corelog_storage::log::partition_log::PartitionLog;
use corelog_storage::{FoundOffset, LogEvents, Lookup, PartitionId, ReadId, ReadOwner, TimestampTarget};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::{RecordBatch, batches};

use crate::cache::{Cache, Miss};
use crate::context::Context;
use crate::format::SegmentIndex;

type LookupResult = Result<Option<FoundOffset>, ErrorCode>;

/// The state of the search in the local log.
#[derive(Debug)]
enum Local {
    NotStarted,
    Pending(ReadId),
    Done(LookupResult),
}

#[derive(Debug)]
struct RemoteLookup {
    id: ReadId,
    partition: PartitionId,
    target: TimestampTarget,
    /// No record below this offset has the wanted timestamp.
    searched_to: Offset,
    local: Local,
    /// The local log start offset when the local search began.
    local_start: Offset,
    /// The index of the segment with this base offset. It is held so that it is not evicted before the chunk arrives.
    index: Option<(i64, Arc<SegmentIndex>)>,
    /// The largest timestamp of the whole segments in these offsets, so that not every poll scans them.
    scanned: Option<(Range<Offset>, i64)>,
    /// Whether the last attempt reached a batch for the worker thread.
    awaits_worker: bool,
    /// Set by the first poll.
    deadline: Option<Instant>,
}

/// The lookups in progress.
#[derive(Debug, Default)]
pub(crate) struct Lookups {
    pending: Vec<RemoteLookup>,
    searcher: BatchSearcher,
}

impl Lookups {
    pub(crate) fn start(&mut self, id: ReadId, partition: PartitionId, target: TimestampTarget) {
        self.pending.push(RemoteLookup {
            id,
            partition,
            target,
            searched_to: Offset(0),
            local: Local::NotStarted,
            local_start: Offset(0),
            index: None,
            scanned: None,
            awaits_worker: false,
            deadline: None,
        });
    }

    /// Takes the results of local searches. Returns whether there are any.
    pub(crate) fn handle_log_events(&mut self, events: &LogEvents) -> bool {
        let mut has_results = false;
        for (read, result) in events.lookups_of(ReadOwner::Tiering) {
            if let Some(lookup) =
                self.pending.iter_mut().find(|it| matches!(it.local, Local::Pending(id) if id == *read))
            {
                lookup.local = Local::Done(*result);
                has_results = true;
            }
        }
        has_results
    }

    /// Advances all lookups. Returns the next deadline.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>, cache: &mut Cache) -> Option<Instant> {
        let now = cx.now.monotonic;
        let searcher = &mut self.searcher;
        searcher.reset_budget();
        searcher.poll(cx.actions);
        self.pending.retain_mut(|lookup| {
            let deadline = *lookup.deadline.get_or_insert(now + cx.config.remote.lookup_timeout);
            let result = if !cx.logs.exists(lookup.partition) || cx.logs.is_stopping() {
                Err(ErrorCode::NOT_LEADER_OR_FOLLOWER)
            } else {
                match lookup.attempt(cx, cache, searcher) {
                    Ok(result) => result,
                    Err(Miss::Pending) if now < deadline => return true,
                    Err(Miss::Pending) => Err(ErrorCode::REQUEST_TIMED_OUT),
                    Err(Miss::Failed) => Err(ErrorCode::KAFKA_STORAGE_ERROR),
                }
            };
            cx.logs.events_mut().lookups.push((lookup.id, result));
            false
        });

        let is_idle = searcher.poll(cx.actions);
        if !searcher.has_budget() {
            return Some(now);
        }
        if !is_idle || self.pending.iter().any(|lookup| lookup.awaits_worker) {
            return Some(now + POLL_INTERVAL);
        }
        self.pending.iter().filter_map(|lookup| lookup.deadline).min()
    }
}

/// Returns the segments that have offsets from `from` on which the local log lacks.
fn remote_only(log: &PartitionLog, from: Offset) -> &[RemoteSegment] {
    log.remote_only_segments(from.max(log.first_offset()))
}

impl RemoteLookup {
    fn attempt(
        &mut self,
        cx: &mut Context<'_>,
        cache: &mut Cache,
        searcher: &mut BatchSearcher,
    ) -> Result<LookupResult, Miss> {
        if !searcher.has_budget() || (self.awaits_worker && !searcher.is_idle()) {
            return Err(Miss::Pending);
        }
        self.awaits_worker = false;

        loop {
            if let TimestampTarget::At(at_ms) = self.target
                && matches!(self.local, Local::NotStarted)
                && let Some(found) = self.find_remotely(cx, cache, searcher, at_ms)?
            {
                return Ok(Ok(Some(found)));
            }

            let local = self.search_locally(cx)?;
            if self.local_start != cx.logs.log_start_offset(self.partition) {
                self.local = Local::NotStarted;
                continue;
            }
            let (TimestampTarget::Max, Ok(local_max)) = (self.target, local) else { return Ok(local) };

            // On a tie, the earlier record counts (KIP-734).
            let remote_max_ms = self.remote_max_timestamp(cx, cache, searcher)?;
            if remote_max_ms < local_max.map_or(0, |found| found.timestamp_ms) {
                return Ok(local);
            }
            self.target = TimestampTarget::At(remote_max_ms);
            self.local = Local::NotStarted;
        }
    }

    fn search_locally(&mut self, cx: &mut Context<'_>) -> Result<LookupResult, Miss> {
        if let Local::NotStarted = self.local {
            let log = cx.logs.partition(self.partition);
            let end = log.committed_end();
            self.local_start = log.log_start();
            self.local =
                match cx.logs.lookup_timestamp(self.partition, ReadOwner::Tiering, self.target, end, cx.actions) {
                    Lookup::Done(found) => Local::Done(Ok(found)),
                    Lookup::Failed(error) => Local::Done(Err(error)),
                    Lookup::Pending(read) => Local::Pending(read),
                };
        }
        if let Local::Done(result) = self.local { Ok(result) } else { Err(Miss::Pending) }
    }

    fn search(
        &mut self,
        searcher: &mut BatchSearcher,
        batch: &RecordBatch<'_>,
        target: TimestampTarget,
        from: Offset,
    ) -> Result<Option<(i64, i64)>, Miss> {
        match searcher.find(self.partition, batch, target, from) {
            Ok(found) => Ok(found),
            Err(SearchError::Pending) => {
                self.awaits_worker = true;
                Err(Miss::Pending)
            }
            Err(SearchError::Corrupt(_)) => Err(Miss::Failed),
        }
    }

    fn index(
        &mut self,
        cx: &mut Context<'_>,
        cache: &mut Cache,
        of: &RemoteSegment,
    ) -> Result<Arc<SegmentIndex>, Miss> {
        let index = match &self.index {
            Some((base_offset, index)) if *base_offset == of.base_offset => Arc::clone(index),
            Some(_) | None => cache.index(of, cx.logs.partition(self.partition).index(), cx.actions)?,
        };
        self.index = Some((of.base_offset, Arc::clone(&index)));
        Ok(index)
    }

    /// Finds the first record at or after `at_ms` in the segments that the local log lacks.
    fn find_remotely(
        &mut self,
        cx: &mut Context<'_>,
        cache: &mut Cache,
        searcher: &mut BatchSearcher,
        at_ms: i64,
    ) -> Result<Option<FoundOffset>, Miss> {
        let log = cx.logs.partition(self.partition);
        let partition = log.index();
        self.searched_to = self.searched_to.max(log.first_offset());

        // Timestamps are not ordered, so this is a scan. It resumes after each download.
        loop {
            let segments = remote_only(cx.logs.partition(self.partition), self.searched_to);
            let Some(segment) = &segments.iter().find(|it| it.max_timestamp_ms >= at_ms).copied() else {
                return Ok(None);
            };
            self.searched_to = self.searched_to.max(Offset(segment.base_offset));

            let index = self.index(cx, cache, segment)?;
            for (number, chunk) in index.chunks.iter().enumerate() {
                if chunk.end_offset <= self.searched_to || chunk.max_timestamp_ms < at_ms {
                    continue;
                }

                let from = self.searched_to.0;
                for batch in batches(&cache.chunk(segment, partition, &index, number, cx.actions)?) {
                    let batch = batch.map_err(|_| Miss::Failed)?;
                    if batch.last_offset() < from || batch.max_timestamp() < at_ms {
                        continue;
                    }
                    let found = self.search(searcher, &batch, TimestampTarget::At(at_ms), Offset(from))?;
                    if let Some((offset, timestamp_ms)) = found {
                        let leader_epoch = LeaderEpoch(batch.partition_leader_epoch());
                        return Ok(Some(FoundOffset { offset: Offset(offset), timestamp_ms, leader_epoch }));
                    }
                }
                self.searched_to = chunk.end_offset;
            }
            self.searched_to = Offset(segment.end_offset);
        }
    }

    /// Returns the largest timestamp in the segments that the local log lacks, or -1.
    fn remote_max_timestamp(
        &mut self,
        cx: &mut Context<'_>,
        cache: &mut Cache,
        searcher: &mut BatchSearcher,
    ) -> Result<i64, Miss> {
        let log = cx.logs.partition(self.partition);
        let partition = log.index();
        let start = log.first_offset();
        let segments = remote_only(log, start);
        let offsets = start..segments.last().map_or(start, |last| Offset(last.end_offset));
        let mut max_ms = match &self.scanned {
            Some((scanned, max_ms)) if *scanned == offsets => *max_ms,
            Some(_) | None => {
                let whole = segments.iter().filter(|segment| segment.base_offset >= start.0);
                whole.map(|segment| segment.max_timestamp_ms).max().unwrap_or(-1)
            }
        };
        self.scanned = Some((offsets, max_ms));

        // The maximum of the first segment may belong to a deleted record.
        let Some(first) = &segments.first().copied().filter(|first| first.max_timestamp_ms > max_ms) else {
            return Ok(max_ms);
        };
        let index = self.index(cx, cache, first)?;
        let number = index.chunks.partition_point(|chunk| chunk.end_offset <= start);
        let later = index.chunks.get(number + 1..).ok_or(Miss::Failed)?;
        max_ms = later.iter().fold(max_ms, |max_ms, chunk| max_ms.max(chunk.max_timestamp_ms));

        for batch in batches(&cache.chunk(first, partition, &index, number, cx.actions)?) {
            let batch = batch.map_err(|_| Miss::Failed)?;
            if batch.base_offset() >= start.0 && batch.record_count() > 0 {
                max_ms = max_ms.max(batch.max_timestamp());
            } else if batch.last_offset() >= start.0 {
                let found = self.search(searcher, &batch, TimestampTarget::Max, start)?;
                max_ms = max_ms.max(found.map_or(-1, |(_, timestamp_ms)| timestamp_ms));
            }
        }
        Ok(max_ms)
    }
}
