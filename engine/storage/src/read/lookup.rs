//! The start of a timestamp lookup: it is served from memory, or scans a segment.

use corelog_base::types::Offset;
use corelog_wire::error_code::ErrorCode;

use super::timestamps::{find_in_tail, largest_timestamp, later, segment_to_scan};
use super::{Purpose, ReadContext, ReadJob, Reads};
use crate::batch_search::SearchError;
use crate::log::partition_log::PartitionLog;
use crate::log::segment::Segment;
use crate::{FoundOffset, Lookup, ReadId, ReadOwner, TimestampTarget};

impl Reads {
    /// Finds a record by timestamp below offset `end`, or defers the lookup if the scan budget is exhausted.
    pub(crate) fn lookup(
        &mut self,
        p: &PartitionLog,
        owner: ReadOwner,
        target: TimestampTarget,
        end: Offset,
        cx: &mut ReadContext<'_>,
    ) -> Lookup {
        let id = self.new_id(owner);
        if !self.lookups.is_empty() || !self.searcher.has_budget() {
            self.lookups.push_back((id, p.id(), target));
            return Lookup::Pending(id);
        }
        self.start_lookup(id, p, target, end, cx)
    }

    pub(super) fn start_lookup(
        &mut self,
        id: ReadId,
        partition: &PartitionLog,
        target: TimestampTarget,
        end: Offset,
        cx: &mut ReadContext<'_>,
    ) -> Lookup {
        let at_ms = match target {
            TimestampTarget::Max => return self.find_max(id, partition, None, Offset::NONE, end, cx),
            TimestampTarget::At(at_ms) => at_ms,
        };

        let begin = |s: &Segment| s.base_offset.max(partition.log_start);
        let is_candidate = |s: &&Segment| s.len > 0 && s.max_timestamp_ms >= at_ms && s.next_offset > begin(s);
        let candidate = partition.segments.iter().find(is_candidate).filter(|s| begin(s) < end);
        let Some(segment) = candidate else { return Lookup::Done(None) };

        if partition.is_cached(begin(segment)) {
            return self.search_tail(id, partition, at_ms, end, cx);
        }
        self.start_scan(id, partition, Purpose::Time { at_ms }, segment.base_offset, end, cx)
    }

    /// Continues a max-timestamp lookup that found `best` in the segments up to `scanned`.
    pub(super) fn find_max(
        &mut self,
        id: ReadId,
        p: &PartitionLog,
        best: Option<FoundOffset>,
        scanned: Offset,
        end: Offset,
        cx: &mut ReadContext<'_>,
    ) -> Lookup {
        let best = best.filter(|found| found.offset >= p.log_start);
        let known = match largest_timestamp(p, end, &mut self.searcher) {
            Ok(largest) => later(best, largest),
            Err(SearchError::Pending) => return self.await_worker(id, p, TimestampTarget::Max, cx),
            Err(SearchError::Corrupt(_)) => return Lookup::Failed(ErrorCode::CORRUPT_MESSAGE),
        };
        if let Some(segment) = segment_to_scan(p, known, scanned, end) {
            return self.start_scan(id, p, Purpose::MaxTimestamp { from: p.log_start, best }, segment, end, cx);
        }

        match known {
            // Only the batch is known so far.
            Some(found) => self.start_lookup(id, p, TimestampTarget::At(found.timestamp_ms), end, cx),
            None => Lookup::Done(None),
        }
    }

    /// Ends a lookup by timestamp in the tail cache.
    pub(super) fn search_tail(
        &mut self,
        id: ReadId,
        p: &PartitionLog,
        at_ms: i64,
        end: Offset,
        cx: &mut ReadContext<'_>,
    ) -> Lookup {
        match find_in_tail(p, at_ms, end, &mut self.searcher) {
            Ok(found) => Lookup::Done(found),
            Err(SearchError::Pending) => self.await_worker(id, p, TimestampTarget::At(at_ms), cx),
            Err(SearchError::Corrupt(_)) => Lookup::Failed(ErrorCode::CORRUPT_MESSAGE),
        }
    }

    /// Has a lookup start over when the searcher is idle.
    pub(super) fn await_worker(
        &mut self,
        id: ReadId,
        p: &PartitionLog,
        target: TimestampTarget,
        cx: &mut ReadContext<'_>,
    ) -> Lookup {
        // The lookup that the job is for goes first, before other results can displace its own.
        if self.searcher.has_new_job() {
            self.awaiting_worker.push_front((id, p.id(), target));
        } else {
            self.awaiting_worker.push_back((id, p.id(), target));
        }
        self.searcher.poll(cx.io.actions);
        Lookup::Pending(id)
    }

    fn start_scan(
        &mut self,
        id: ReadId,
        p: &PartitionLog,
        purpose: Purpose,
        segment: Offset,
        end: Offset,
        cx: &mut ReadContext<'_>,
    ) -> Lookup {
        let mut job = ReadJob::new(id, p, purpose, end, segment);
        self.set_first_stage(p, &mut job, cx.io.block);
        self.submit(p, job, cx);
        Lookup::Pending(id)
    }

    /// Resets the scan budget.
    #[inline]
    pub(crate) fn reset_lookup_budget(&mut self) {
        self.searcher.reset_budget();
    }
}
