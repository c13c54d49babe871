//! Takes the backlog from the tail cache or reads it from the journal, for the [writer](super::writer).
//!
//! A round reads the first spans of many logs together, because those are adjacent in the journal. Optional work pauses
//! whenever the device has no time for it.
//!
//! Invariant: bytes that fail verification are copied only after several attempts. The segment is then corrupt in the same
//! batches as the journal was, and is repaired like any other. The last attempt rebuilds unreadable extent lists.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;
use alloc::vec::Vec;

use corelog_base::io::{IoResult, LogLevel, OpId, StorageTask};
use corelog_base::types::{Instant, Micros, Offset};

use super::context::WriteBackContext;
use super::steps::SpanData;
use super::writer::{RETRY_DELAY, SegmentWriter, is_writable};
use crate::PartitionId;
use crate::backlog::BacklogStatus;
use crate::backlog::read::{Mode, RangeData, RangeRequest, Round, RunningRound};
use crate::log::backlog::Span;
use crate::log::span_tree::is_lost;

/// Limits on the logs of a round and on the size of their extent lists, which bound the work of one poll.
const ROUND_LOGS_MAX: usize = 4096;
const ROUND_LIST_BYTES_MAX: u32 = 1 << 20;
/// Limits on the writes in flight. A single write may be larger.
const WRITES_MAX: usize = 8;
const WRITING_BYTES_MAX: u64 = 2 << 20;
/// A write takes further spans of its segment up to this size.
const WRITE_BYTES_MAX: u64 = 4 << 20;
/// Rounds in which a log's spans must fail verification before they are copied as they are.
const ATTEMPTS_MAX: u8 = 5;
/// The interval at which a waiting copier looks for spare bandwidth.
const SPARE_CHECK_INTERVAL: Micros = Micros::from_millis(50);

/// The conditions that decide which spans are copied.
#[derive(Clone, Copy)]
pub(super) struct CopyConditions {
    pub(super) status: BacklogStatus,
    /// Whether spare bandwidth may start a round.
    pub(super) uses_spare: bool,
    /// The input of one pass. A smaller round would read the same part of the journal as the next one.
    pub(super) round_bytes: u64,
    pub(super) syncfs_partitions_min: usize,
}

/// The copier of one shard.
#[derive(Debug, Default)]
pub(super) struct Copier {
    /// The logs for whose files a task waits, each with the offset below which it needs the segments.
    awaited: BTreeMap<PartitionId, Offset>,
    /// Whether they preceded the oldest logs in the last round.
    is_awaited_first: bool,
    /// The round, and the log and first span of each of its requests.
    reading: Option<(RunningRound, Vec<(PartitionId, Span)>)>,
    ready: VecDeque<(PartitionId, SpanData)>,
    /// The number of consecutive rounds in which a log's spans have failed verification.
    failures: BTreeMap<PartitionId, u8>,
    /// The time of the next poll that no completion would cause.
    pub(super) check_at: Option<Instant>,
}

impl Copier {
    /// Returns whether no round is running.
    #[inline]
    pub(super) fn is_idle(&self, writer: &SegmentWriter) -> bool {
        self.reading.is_none() && self.ready.is_empty() && writer.backlog.pending == 0
    }

    #[inline]
    pub(super) fn is_awaited(&self) -> bool {
        !self.awaited.is_empty()
    }

    /// Has the spans of a log's segments below offset `end` copied, whether or not there is spare bandwidth.
    pub(super) fn request(&mut self, id: PartitionId, end: Offset) {
        let awaited_end = self.awaited.entry(id).or_insert(end);
        *awaited_end = end.max(*awaited_end);
        self.check_at = Some(Instant::ZERO);
    }

    /// Forgets all requests, so that shutdown does not wait for them.
    pub(super) fn cancel_requests(&mut self) {
        self.awaited.clear();
    }

    /// Starts or advances a round. Returns whether it needs further polls even if there is no backlog.
    pub(super) fn poll(
        &mut self,
        now: Instant,
        conditions: CopyConditions,
        writer: &mut SegmentWriter,
        cx: &mut WriteBackContext<'_>,
    ) -> bool {
        let has_backlog = !cx.tails.backlog().is_empty();
        self.check_at = None;
        writer.backlog.retry_at.take_if(|at| *at <= now || !has_backlog);
        writer.backlog.is_out_of_space &= has_backlog;
        self.awaited.retain(|id, end| cx.partitions.get(*id).is_some_and(|log| log.backlog.has_segment_below(*end)));

        // A round is of no use once the backlog is gone, and shutdown does not wait for it.
        if !has_backlog || (cx.slots.is_stopping && !self.is_awaited()) {
            let was_reading = self.reading.take_if(|(round, _)| round.is_idle()).is_some();
            if was_reading || !self.ready.is_empty() {
                self.ready.clear();
                self.check_at = Some(now);
            }
        } else if writer.backlog.retry_at.is_none() && self.may_work(now, conditions, writer, cx) {
            if self.is_idle(writer) {
                self.begin_round(conditions, writer, cx);
            }
            self.advance(now, writer, cx);
        }

        if self.is_idle(writer) {
            cx.tails.lend(0);
        }
        has_backlog || !self.is_idle(writer) || self.check_at.is_some()
    }

    /// Returns whether copying is required, or the device has time for it.
    fn may_work(
        &mut self,
        now: Instant,
        conditions: CopyConditions,
        writer: &SegmentWriter,
        cx: &mut WriteBackContext<'_>,
    ) -> bool {
        if conditions.status.must_shrink() || self.is_awaited() {
            return true;
        }
        if self.is_idle(writer) && !conditions.uses_spare {
            return false;
        }

        let has_spare = cx.io.scheduler.request_spare(now);
        if !has_spare {
            self.check_at = Some(now + SPARE_CHECK_INTERVAL);
        }
        has_spare
    }

    fn advance(&mut self, now: Instant, writer: &mut SegmentWriter, cx: &mut WriteBackContext<'_>) {
        if let Some((round, logs)) = self.reading.take_if(|(round, _)| round.poll(cx.journal, &mut cx.io)) {
            for ((id, first), data) in logs.into_iter().zip(round.finish()) {
                if !self.handle_data(id, first, data.expect("a copy reads every range"), cx) {
                    writer.backlog.retry_at = Some(now + RETRY_DELAY);
                }
            }
            self.check_at = Some(now);
        }

        // A locked log is tried again when the operation of its writer completes.
        for _ in 0..self.ready.len() {
            if writer.backlog.running >= WRITES_MAX || writer.backlog.running_bytes >= WRITING_BYTES_MAX {
                break;
            }

            // Retention or a truncation may have removed the spans.
            let (id, data) = self.ready.pop_front().expect("the logs were counted");
            match cx.partitions.get(id).filter(|log| log.backlog.position(&data.spans) == Some(0)) {
                Some(log) if is_writable(log, cx.removals) => writer.begin_copy(id, data, cx),
                Some(_) => self.ready.push_back((id, data)),
                None => self.check_at = Some(now),
            }
        }
    }

    /// Returns the logs of the next round, most urgent first.
    fn candidates(&mut self, status: BacklogStatus, cx: &WriteBackContext<'_>) -> Vec<PartitionId> {
        let backlog = cx.tails.backlog();
        let must_shrink = status.must_shrink() && !cx.slots.is_stopping;

        // Copying one log frees no journal file, so on a nearly full disk every log waits for its turn.
        let serves_awaited = self.is_awaited() && !(must_shrink && status.is_short_of_space);

        let mut candidates = Vec::new();
        if must_shrink || !serves_awaited {
            // Records in later files may still be deleted before they must be copied.
            candidates.extend(backlog.oldest_logs(must_shrink).take(ROUND_LOGS_MAX));
        }
        if serves_awaited {
            // The awaited logs and the oldest ones take turns in going first.
            self.is_awaited_first = !self.is_awaited_first;
            let at = if self.is_awaited_first { 0 } else { candidates.len() };
            candidates.splice(at..at, self.awaited.keys().copied().take(ROUND_LOGS_MAX));
        }

        let mut seen = BTreeSet::new();
        candidates.retain(|id| seen.insert(*id));
        candidates
    }

    fn begin_round(&mut self, conditions: CopyConditions, writer: &mut SegmentWriter, cx: &mut WriteBackContext<'_>) {
        let mut candidates = self.candidates(conditions.status, cx);

        // Merged spans get a round of their own, so that their logs still read their batches together with the others.
        let is_merged = |id: &PartitionId| cx.partitions[*id].backlog.spans()[0].is_merged();
        if candidates.iter().any(is_merged) {
            candidates.retain(is_merged);
        }

        // Further spans would take space without freeing the oldest file any sooner.
        let share =
            if conditions.status.is_short_of_space { 0 } else { conditions.round_bytes / candidates.len() as u64 };

        let mut bytes = 0;
        let mut read_bytes = 0;
        let mut list_bytes = 0;
        let mut logs = Vec::new();
        let mut requests = Vec::new();
        for id in candidates {
            let request = RangeRequest::for_copy(&cx.partitions[id].backlog, share.min(WRITE_BYTES_MAX));
            bytes += request.range.end - request.range.start;
            if let Some(data) = SpanData::from_tail(&cx.partitions[id], &request.spans) {
                self.ready.push_back((id, data));
            } else {
                read_bytes += request.range.end - request.range.start;
                list_bytes += request.spans.iter().map(Span::entry_len).sum::<u32>();
                logs.push((id, request.spans[0]));
                requests.push(request);
            }
            if bytes >= conditions.round_bytes || list_bytes >= ROUND_LIST_BYTES_MAX {
                break;
            }
        }

        cx.tails.lend(read_bytes as usize);
        writer.backlog.uses_syncfs = logs.len() + self.ready.len() >= conditions.syncfs_partitions_min;
        let mut round = Round::new(requests, Mode::Copy, cx.io.block);
        for (index, (id, _)) in logs.iter().enumerate() {
            if self.failures.get(id) == Some(&(ATTEMPTS_MAX - 1)) {
                let log = &cx.partitions[*id];
                round.rebuild_lists(index, (log.topic_id().0, log.index()), cx.journal.geometry());
            }
        }
        self.reading = Some((RunningRound::new(round, StorageTask::Backlog), logs));
    }

    /// Takes the result of the request that began with span `first`. Returns false if it must be repeated.
    fn handle_data(&mut self, id: PartitionId, first: Span, data: RangeData, cx: &mut WriteBackContext<'_>) -> bool {
        let failures = self.failures.remove(&id).unwrap_or(0);

        // If the spans are gone, their journal file may have been reused.
        let Some(log) = cx.partitions.get_mut(id).filter(|log| log.backlog.position(&[first]) == Some(0)) else {
            return true;
        };

        if let Some(error) = data.error {
            cx.io.log(LogLevel::Error, format!("{error}; retrying"));
            return false;
        }
        let is_intact = if first.is_merged() { !is_lost(&data.spans[0]) } else { data.is_intact && data.has_all_files };
        if !is_intact && failures + 1 < ATTEMPTS_MAX {
            self.failures.insert(id, failures + 1);
            return false;
        }
        if first.is_merged() {
            cx.tails.update(log, |log, _| log.backlog.replace(0..1, &data.spans));
            return true;
        }

        let Span { segment, from, .. } = first;
        if !data.is_intact {
            let path = log.segment_path(segment);
            let message = format!("the journal's copy of {path} is corrupt after byte {from}; writing it as it is");
            cx.io.log(LogLevel::Error, message);
            cx.events.report_corrupt(id, segment);
        } else if !data.has_all_files {
            let path = log.segment_path(segment);
            let message = format!("the journal's copy of the indexes or the producer snapshot of {path} is corrupt");
            cx.io.log(LogLevel::Warn, message + "; no records are affected");
        }
        self.ready.push_back((id, data.into()));
        true
    }

    /// Handles the completion of a read.
    pub(super) fn handle_completion(&mut self, op: OpId, result: IoResult) {
        let (round, _) = self.reading.as_mut().expect("a round is reading");
        round.handle_completion(op, result);
    }
}
