//! Takes the backlog from the tail cache or reads it from the journal, for the [writer](super::writer).
//!
//! A round reads the spans of one pass together, because their batches are adjacent. The next round is read
//! while it is written. Optional work pauses whenever the device has no time for it.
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
use crate::backlog::read::{CpuBudget, Mode, RangeData, RangeRequest, Round, RunningRound};
use crate::log::backlog::Span;
use crate::log::span_tree::is_lost;

/// Limits on the logs of a round and on the size of their extent lists, which bound the work of one poll.
const ROUND_LOGS_MAX: usize = 4096;
const ROUND_LIST_BYTES_MAX: u32 = 1 << 20;
/// Limits on the writes in flight. A single write may be larger.
const WRITES_MAX: usize = 8;
const WRITING_BYTES_MAX: u64 = 2 << 20;
/// Required copying has this much more in flight for each percent of its share, since it queues behind the commits.
const WRITING_BYTES_PER_PERCENT: u64 = 256 << 10;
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
    /// Whether the disk has space for more spans than those that free the oldest journal file.
    pub(super) has_space: bool,
    pub(super) syncfs_partitions_min: usize,
}

/// The first span of a log that no round has read, and its index in the backlog.
struct Unread<'a> {
    id: PartitionId,
    at: usize,
    span: &'a Span,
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
    budget: CpuBudget,
    /// The spans that wait for their write, in the order of each log, and their size.
    ready: VecDeque<(PartitionId, SpanData)>,
    ready_bytes: u64,
    /// The last round found nothing to read, so the next one waits until all writes have ended.
    has_caught_up: bool,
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
                self.ready_bytes = 0;
                self.check_at = Some(now);
            }
        } else if writer.backlog.retry_at.is_none() && self.may_work(now, conditions, writer, cx) {
            if self.is_idle(writer) || self.may_read_ahead(conditions, cx) {
                self.begin_round(conditions, writer, cx);
            }
            self.poll_round(now, writer, cx);
            self.begin_writes(now, conditions.status, writer, cx);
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

    /// Returns whether a round may begin while earlier ones are being written.
    fn may_read_ahead(&self, conditions: CopyConditions, cx: &WriteBackContext<'_>) -> bool {
        let is_wanted = (conditions.uses_spare || conditions.status.must_shrink()) && !self.has_caught_up;
        let ready_max =
            (cx.tails.limit() as u64 / 2).saturating_sub(conditions.round_bytes).min(conditions.round_bytes);
        let has_memory = self.reading.is_none() && self.ready_bytes <= ready_max;

        // A further round would delay the log that a task waits for.
        is_wanted && has_memory && conditions.has_space && !self.is_awaited()
    }

    fn poll_round(&mut self, now: Instant, writer: &mut SegmentWriter, cx: &mut WriteBackContext<'_>) {
        let Some((round, _)) = &mut self.reading else { return };
        self.budget.renew(now);
        loop {
            self.budget.charge(round.poll_step(cx.journal, &mut cx.io, |_, _| None));
            if !round.has_step() {
                break;
            }
            if self.budget.is_spent() {
                self.check_at = Some(now);
                return;
            }
        }

        if let Some((round, logs)) = self.reading.take_if(|(round, _)| round.is_complete()) {
            for ((id, first), data) in logs.into_iter().zip(round.finish()) {
                if !self.handle_data(id, first, data.expect("a copy reads every range"), cx) {
                    writer.backlog.retry_at = Some(now + RETRY_DELAY);
                }
            }
            self.check_at = Some(now);
        }
    }

    fn push_ready(&mut self, id: PartitionId, data: SpanData) {
        self.ready_bytes += data.bytes();
        self.ready.push_back((id, data));
    }

    fn begin_writes(
        &mut self,
        now: Instant,
        status: BacklogStatus,
        writer: &mut SegmentWriter,
        cx: &mut WriteBackContext<'_>,
    ) {
        let bytes_max = WRITING_BYTES_MAX + status.copy_percent * WRITING_BYTES_PER_PERCENT;
        let mut index = 0;
        while writer.backlog.running < WRITES_MAX
            && writer.backlog.running_bytes < bytes_max
            && index < self.ready.len()
        {
            // A locked log is tried again when the operation of its writer completes.
            let log = cx.partitions.get(self.ready[index].0).filter(|log| !log.backlog.is_empty());
            if log.is_some_and(|log| !is_writable(log, cx.removals)) {
                index += 1;
                continue;
            }

            // Retention or a truncation may have removed the spans, or the write of their predecessors may have failed.
            let (id, data) = self.ready.remove(index).expect("the index is in range");
            self.ready_bytes -= data.bytes();
            if log.is_some_and(|log| log.backlog.position(&data.spans) == Some(0)) {
                writer.begin_copy(id, data, cx);
            } else {
                self.check_at = Some(now);
            }
        }
    }

    /// Returns the first unread span of each log in the journal that is copied next.
    fn unread<'a>(&self, writer: &SegmentWriter, cx: &'a WriteBackContext<'_>) -> Vec<Unread<'a>> {
        let mut read_counts = BTreeMap::new();
        for (id, spans) in writer.copies().chain(self.ready.iter().map(|(id, data)| (*id, &data.spans))) {
            let count = read_counts.entry(id).or_insert(0);
            if cx.partitions.get(id).is_some_and(|log| log.backlog.position(spans) == Some(*count)) {
                *count += spans.len();
            }
        }

        let mut unread = Vec::new();
        let mut journal = None;
        for id in cx.tails.backlog().oldest_logs().take(read_counts.len() + ROUND_LOGS_MAX) {
            let spans = cx.partitions[id].backlog.spans();
            let journal = *journal.get_or_insert(spans[0].journal);
            let at = read_counts.get(&id).copied().unwrap_or(0);
            if let Some(span) = spans.get(at).filter(|span| span.journal == journal) {
                unread.push(Unread { id, at, span });
            }
        }
        unread
    }

    /// Returns the logs of the next round, most urgent first, each with the index of its first unread span.
    fn candidates(
        &mut self,
        conditions: CopyConditions,
        writer: &SegmentWriter,
        cx: &WriteBackContext<'_>,
    ) -> Vec<(PartitionId, usize)> {
        let status = conditions.status;
        let must_shrink = status.must_shrink() && !cx.slots.is_stopping;

        // Copying one log frees no journal file, so on a nearly full disk every log waits for its turn.
        let serves_awaited = self.is_awaited() && !(must_shrink && status.is_short_of_space);

        let mut candidates = Vec::new();
        if must_shrink || !serves_awaited {
            candidates = oldest_pass(self.unread(writer, cx), conditions, cx.journal.geometry().file_len);
        }
        if serves_awaited {
            // The awaited logs and the oldest ones take turns in going first.
            self.is_awaited_first = !self.is_awaited_first;
            let at = if self.is_awaited_first { 0 } else { candidates.len() };
            candidates.splice(at..at, self.awaited.keys().map(|id| (*id, 0)).take(ROUND_LOGS_MAX));
        }

        let mut seen = BTreeSet::new();
        candidates.retain(|(id, _)| seen.insert(*id));
        candidates
    }

    fn begin_round(&mut self, conditions: CopyConditions, writer: &mut SegmentWriter, cx: &mut WriteBackContext<'_>) {
        let mut candidates = self.candidates(conditions, writer, cx);
        self.has_caught_up = candidates.is_empty();
        if self.has_caught_up {
            return;
        }

        // Merged spans get a round of their own, so that their logs still read their batches together with the others.
        let is_merged = |&(id, at): &(PartitionId, usize)| cx.partitions[id].backlog.spans()[at].is_merged();
        if candidates.iter().any(is_merged) {
            candidates.retain(is_merged);
        }

        // Logs that are copied for their age share the round with all others, or they would get ahead of them.
        let sharers = if self.is_awaited() {
            candidates.len()
        } else {
            cx.tails.backlog().oldest_logs().take(ROUND_LOGS_MAX).count()
        };

        // Further spans would take space without freeing the oldest file any sooner.
        let share = if conditions.status.is_short_of_space { 0 } else { conditions.round_bytes / sharers as u64 };

        // A pass also takes the input that arrives while it runs.
        let bytes_max = conditions.round_bytes / 2 * 3;

        let mut bytes = 0;
        let mut read_bytes = self.ready_bytes;
        let mut list_bytes = 0;
        let mut logs = Vec::new();
        let mut requests = Vec::new();
        for (id, at) in candidates {
            let mut request = RangeRequest::for_copy(&cx.partitions[id].backlog, at, share.min(WRITE_BYTES_MAX));
            bytes += request.range.end - request.range.start;
            let mut cached = SpanData::from_tail(&cx.partitions[id], &request.spans);

            // The first span of a segment may have a producer snapshot, which only the journal has.
            if request.spans.iter().any(|span| span.files().is_some())
                && cached.take().is_some()
                && !self.failures.contains_key(&id)
            {
                request = RangeRequest::for_files(request.spans[0]);
            }

            if let Some(data) = cached {
                self.push_ready(id, data);
            } else {
                read_bytes += request.range.end - request.range.start;
                list_bytes += request.spans.iter().map(Span::entry_len).sum::<u32>();
                logs.push((id, request.spans[0]));
                requests.push(request);
            }
            if bytes >= bytes_max || list_bytes >= ROUND_LIST_BYTES_MAX {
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
        let Some(log) = cx.partitions.get_mut(id) else { return true };
        let Some(at) = log.backlog.position(&[first]) else { return true };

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
            cx.tails.update(log, |log, _| log.backlog.replace(at..at + 1, &data.spans));
            return true;
        }

        // Only the files were read. If the batches were evicted meanwhile, the next round reads both.
        if data.bytes.is_empty() && first.bytes() > 0 {
            if let Some(mut cached) = SpanData::from_tail(log, &[first]) {
                cached.files = data.files;
                self.push_ready(id, cached);
            }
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
        self.push_ready(id, data.into());
        true
    }

    /// Handles the completion of a read.
    pub(super) fn handle_completion(&mut self, op: OpId, result: IoResult) {
        let (round, _) = self.reading.as_mut().expect("a round is reading");
        round.handle_completion(op, result);
    }
}

/// Selects the spans that need the oldest journal file, and the others of their pass.
///
/// Logs that are ahead wait for the rest, so the journal is read once. Their records may also be deleted meanwhile.
fn oldest_pass(mut unread: Vec<Unread<'_>>, conditions: CopyConditions, file_len: u64) -> Vec<(PartitionId, usize)> {
    let list_position =
        |span: &Span| u128::from(span.list.ordinal) * u128::from(file_len) + u128::from(span.list.position);
    unread.sort_unstable_by_key(|it| (it.span.first_ordinal, list_position(it.span)));
    let Some(oldest) = unread.first().map(|it| it.span) else { return Vec::new() };

    // The lists of a pass are close together. Only its node shows the pass with which a merged span begins.
    let pass_end = list_position(oldest) + u128::from(conditions.round_bytes / 4 * 3);
    let is_in_pass = |span: &Span| span.is_merged() || list_position(span) < pass_end;
    unread.retain(|it| it.span.first_ordinal == oldest.first_ordinal || (conditions.has_space && is_in_pass(it.span)));
    unread.iter().take(ROUND_LOGS_MAX).map(|it| (it.id, it.at)).collect()
}
