//! The stage of a fetch or lookup whose next batches are in the backlog.
//!
//! The jobs that wait at the same time share one [`Round`], so that a reader of many partitions gets large sequential reads.
//! A job then scans its bytes as if they came from the segment file.
//!
//! The consumers of a group have different partitions in the same part of the journal. If they took turns, each round would
//! read that part again. A round therefore waits briefly for the readers of the previous one to return.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use corelog_base::io::{Action, IoResult, Mark, OpId, StorageTask};
use corelog_base::types::{Instant, Micros};

use super::{Purpose, ReadContext, ReadJob, ReadStage, Reads, flushed_len, is_deleted, read_len};
use crate::PartitionId;
use crate::backlog::read::{Mode, RangeData, RangeRequest, Round, RunningRound};
use crate::journal::Journal;
use crate::log::partition_log::PartitionLog;
use crate::log_table::LogTable;

/// The most jobs in one round, and the most spans of one job.
const ROUND_JOBS_MAX: usize = 1024;
const JOB_SPANS_MAX: usize = 8;
/// The wait for returning readers is at most the previous round's duration divided by this, up to the maximum.
const GATHER_DIVISOR: u64 = 2;
const GATHER_MAX: Micros = Micros::from_millis(30);

/// The wait between two rounds.
#[derive(Clone, Copy, Debug, Default)]
struct Gather {
    /// The next round starts once this many jobs wait, or at the deadline.
    jobs: usize,
    deadline: Instant,
}

/// The jobs that read from the journal.
#[derive(Debug, Default)]
pub(super) struct BacklogReads {
    waiting: VecDeque<ReadJob>,
    /// The running round, with the job of each request unless that was cancelled.
    round: Option<(RunningRound, Vec<Option<ReadJob>>)>,
    round_started_at: Instant,
    gather: Gather,
    /// The jobs of the last round that have yet to scan their bytes.
    done: VecDeque<(ReadJob, RangeData)>,
    /// Total since startup.
    pub(super) read_bytes: u64,
}

impl BacklogReads {
    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        self.round.is_none() && self.waiting.is_empty() && self.done.is_empty()
    }

    /// Returns the time at which a poll would make progress without a completion.
    #[inline]
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        if self.round.is_some() || self.is_idle() {
            return None;
        }
        Some(if self.done.is_empty() { self.round_due_at() } else { Instant::ZERO })
    }

    fn round_due_at(&self) -> Instant {
        if self.waiting.len() < self.gather.jobs { self.gather.deadline } else { Instant::ZERO }
    }

    pub(super) fn memory(&self) -> usize {
        self.round.as_ref().map_or(0, |(round, _)| round.memory())
    }

    pub(super) fn push(&mut self, job: ReadJob) {
        self.waiting.push_back(job);
    }

    pub(super) fn owns(&self, op: OpId) -> bool {
        self.round.as_ref().is_some_and(|(round, _)| round.owns(op))
    }

    pub(super) fn handle_completion(&mut self, op: OpId, result: IoResult) {
        let (round, _) = self.round.as_mut().expect("a round is running");
        round.handle_completion(op, result);
    }

    /// Removes and returns the jobs of a partition.
    pub(super) fn take_jobs(&mut self, id: PartitionId) -> Vec<ReadJob> {
        let mut jobs = Vec::new();
        for job in core::mem::take(&mut self.waiting) {
            if job.partition == id { jobs.push(job) } else { self.waiting.push_back(job) }
        }
        for (job, data) in core::mem::take(&mut self.done) {
            if job.partition == id { jobs.push(job) } else { self.done.push_back((job, data)) }
        }
        for job in self.round.iter_mut().flat_map(|(_, jobs)| jobs) {
            jobs.extend(job.take_if(|job| job.partition == id));
        }
        jobs
    }

    /// Starts a round for the waiting jobs, as far as their extent lists fit into `budget` bytes.
    fn begin_round(&mut self, now: Instant, budget: u64, partitions: &LogTable, block: usize) {
        self.round_started_at = now;

        let mut jobs = Vec::new();
        let mut requests = Vec::new();
        let mut list_bytes = 0;
        while list_bytes < budget / 4
            && jobs.len() < ROUND_JOBS_MAX
            && let Some(job) = self.waiting.pop_front()
        {
            let (position, len) = job.data_range();
            let range = position..position + len;
            let spans = partitions[job.partition].backlog.spans_of(job.segment, range.clone(), JOB_SPANS_MAX);

            list_bytes += spans.iter().map(|span| u64::from(span.list.len)).sum::<u64>();
            requests.push(RangeRequest { spans, range });
            jobs.push(Some(job));
        }

        let round = Round::new(requests, Mode::Fetch { budget }, block);
        self.round = Some((RunningRound::new(round, StorageTask::Read), jobs));
    }

    /// Ends the round. The jobs that got no bytes are the first of the next one.
    fn end_round(&mut self, now: Instant) {
        let (round, jobs) = self.round.take().expect("a round is running");
        for (job, result) in jobs.into_iter().zip(round.finish()).rev() {
            match (job, result) {
                (Some(job), Some(data)) => self.done.push_front((job, data)),
                (Some(job), None) => self.waiting.push_front(job),
                (None, _) => {}
            }
        }

        let duration = now.saturating_duration_since(self.round_started_at);
        let jobs = (self.waiting.len() + self.done.len()).min(ROUND_JOBS_MAX);
        self.gather = Gather { jobs, deadline: now + Micros(duration.0 / GATHER_DIVISOR).min(GATHER_MAX) };
    }
}

impl ReadJob {
    /// Positions the job in a segment that has no index files yet. It is small, so its spans are a sufficient index.
    pub(super) fn position_by_spans(&mut self, p: &PartitionLog, block: usize) {
        let span = match self.purpose {
            Purpose::Fetch { from, .. } | Purpose::MaxTimestamp { from, .. } => p.backlog.span_at(self.segment, from),
            Purpose::Time { .. } => None,
        };

        self.offset_hint = None;
        self.time_hint = None;
        self.expected = span.map(|span| span.offset);
        let position = span.map_or(0, |span| span.start.into());
        self.stage = ReadStage::Data { position, len: read_len(&self.purpose, block), trusted: true };
    }

    /// Returns the position and length of the bytes that the job wants next.
    fn data_range(&self) -> (u64, u64) {
        let ReadStage::Data { position, len, .. } = self.stage else { unreachable!("only batches are in the backlog") };
        (position, len)
    }
}

impl Reads {
    /// Returns whether [`Self::poll_backlog`] has work.
    #[inline]
    pub(crate) fn has_backlog_jobs(&self) -> bool {
        !self.backlog.is_idle()
    }

    /// Starts or advances a round of reads from the journal.
    pub(crate) fn poll_backlog(&mut self, partitions: &LogTable, journal: &Journal, cx: &mut ReadContext<'_>) {
        let reads = &mut self.backlog;
        let is_due = !reads.waiting.is_empty() && self.now >= reads.round_due_at();
        if reads.round.is_none() && reads.done.is_empty() && is_due {
            reads.begin_round(self.now, (self.limit_bytes as u64).max(4), partitions, cx.io.block);
        }
        if reads.round.as_mut().is_some_and(|(round, _)| round.poll(journal, &mut cx.io)) {
            reads.end_round(self.now);
        }
    }

    /// Returns the partition of the next job that has its bytes, and whether it reads for a follower.
    pub(crate) fn next_backlog_result(&self) -> Option<(PartitionId, bool)> {
        self.backlog.done.front().map(|(job, _)| (job.partition, job.is_follower))
    }

    /// Continues the job of [`Self::next_backlog_result`].
    pub(crate) fn handle_backlog_result(&mut self, p: &PartitionLog, cx: &mut ReadContext<'_>) {
        let (mut job, RangeData { bytes: data, error, .. }) =
            self.backlog.done.pop_front().expect("a job has its bytes");
        job.refresh_bound(p);
        if job.file_generation != p.compaction.file_generation {
            return self.restart(p, job, cx);
        }
        if is_deleted(p, job.segment) {
            return self.handle_deleted_segment(p, job, cx);
        }

        // If the bytes were copied meanwhile, their journal file may have been reused. If there were none, there may be now.
        let (position, _) = job.data_range();
        let is_outdated = data.is_empty() && position < flushed_len(p, job.segment);
        if is_outdated || !p.backlog.contains(job.segment, position) {
            return self.submit(p, job, cx);
        }

        if let Some(error) = error {
            return self.handle_read_error(p, job, &error, cx);
        }

        self.backlog.read_bytes += data.len() as u64;
        cx.io.actions.push(Action::Mark(Mark::BacklogRead));
        self.handle_data(p, job, &data, cx);
    }
}
