//! The stage of a fetch or lookup whose next batches are in the backlog.
//!
//! The jobs of one [pool](super::pool) share a [`Round`], and any other job has its own. A job then scans its bytes as if they
//! came from the segment file. Rounds do not wait for each other: they share the device's work through the page cache, and
//! [read ahead](super::journal_ahead) together.

use alloc::collections::VecDeque;
use alloc::vec;
use alloc::vec::Vec;

use corelog_base::io::{Action, IoResult, Mark, OpId, StorageTask};
use corelog_base::types::Instant;

use super::journal_ahead::JournalReadAhead;
use super::{Purpose, ReadContext, ReadJob, ReadStage, Reads, is_deleted};
use crate::backlog::read::{CpuBudget, Mode, RangeData, RangeRequest, Round, RunningRound, Stretch};
use crate::journal::Journal;
use crate::log::partition_log::PartitionLog;
use crate::log_table::LogTable;
use crate::submit::Io;
use crate::{Fetched, PartitionId, ReadId};

/// The most spans of one job. In a pool, later ones would be beyond the stretch.
const JOB_SPANS_MAX: usize = 8;
const POOLED_SPANS_MAX: usize = 2;
/// A round takes no further job once their extent lists have this many bytes.
const ROUND_LIST_BYTES_MAX: u64 = 2 << 20;
/// One round may run per this many bytes of the read memory limit, within the bounds below.
const READ_BYTES_PER_ROUND: usize = 512 << 10;
const ROUNDS_MIN: usize = 4;
const ROUNDS_MAX: usize = 64;
/// A round covers the read memory limit divided by this, within the bounds below. As much is read ahead.
const STRETCH_DIVISOR: u64 = 4;
const STRETCH_BYTES_MIN: u64 = 1 << 20;
const STRETCH_BYTES_MAX: u64 = 16 << 20;
/// The [cost](RunningRound::poll_step) of starting a job, and of ending it. Scanning a byte costs a half.
const JOB_COST: usize = 1 << 10;
/// The first read of a pool's job that has only an index entry: the default `index.interval.bytes`. Later ones double.
const SEEK_BYTES: u64 = 4 << 10;

/// The jobs that read from the journal.
#[derive(Debug, Default)]
pub(super) struct BacklogReads {
    /// The jobs of pools that have yet to find their position. A fetch may have thousands.
    pub(super) unstarted: VecDeque<ReadJob>,
    waiting: VecDeque<ReadJob>,
    /// Each round, with the job of each request unless that was cancelled.
    rounds: VecDeque<(RunningRound, Vec<Option<ReadJob>>)>,
    /// The jobs that have yet to scan their bytes.
    done: VecDeque<(ReadJob, RangeData)>,
    pub(super) ahead: JournalReadAhead,
    rounds_max: usize,
    stretch_bytes: u64,
    /// The number of rounds, from the front, that were not polled since the last completion.
    unpolled: usize,
    /// For the rounds, and for starting and scanning jobs.
    round_budget: CpuBudget,
    job_budget: CpuBudget,
    /// Total since startup.
    pub(super) read_bytes: u64,
}

impl BacklogReads {
    pub(super) fn new(read_bytes: usize) -> Self {
        let stretch_bytes = (read_bytes as u64 / STRETCH_DIVISOR).clamp(STRETCH_BYTES_MIN, STRETCH_BYTES_MAX);
        Self {
            ahead: JournalReadAhead::new(stretch_bytes, read_bytes),
            rounds_max: (read_bytes / READ_BYTES_PER_ROUND).clamp(ROUNDS_MIN, ROUNDS_MAX),
            stretch_bytes,
            ..Self::default()
        }
    }

    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        self.rounds.is_empty() && self.waiting.is_empty() && !self.has_job_steps() && self.ahead.is_idle()
    }

    /// Returns the time at which a poll would make progress without a completion.
    #[inline]
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        (self.can_begin_round() || self.unpolled > 0 || self.has_job_steps()).then_some(Instant::ZERO)
    }

    #[inline]
    fn has_job_steps(&self) -> bool {
        !self.done.is_empty() || !self.unstarted.is_empty()
    }

    #[inline]
    fn can_begin_round(&self) -> bool {
        let Some(first) = self.waiting.front() else { return false };
        let is_pool_complete = self.unstarted.front().is_none_or(|next| next.pool_id() != first.pool_id());
        is_pool_complete && self.done.is_empty() && self.rounds.len() < self.rounds_max
    }

    pub(super) fn memory(&self) -> usize {
        self.ahead.memory() + self.rounds.iter().map(|(round, _)| round.memory()).sum::<usize>()
    }

    pub(super) fn push(&mut self, mut job: ReadJob) {
        // Bytes can be assigned to a job only from its first batch on. A short read finds that for the next fetch.
        if job.pool.is_some() && job.expected.is_none_or(|offset| !job.is_sequential && offset != job.request().0) {
            job.pool = None;
            job.seek_bytes = Some(SEEK_BYTES);
        }
        if let Some(seek_bytes) = &mut job.seek_bytes
            && let ReadStage::Data { len, .. } = &mut job.stage
        {
            *len = (*len).min(*seek_bytes);
            *seek_bytes = 2 * *len;
        }

        // The jobs of a pool must stay adjacent, although they arrive over several polls.
        if job.pool.is_some() { self.waiting.push_back(job) } else { self.waiting.insert(self.before_open_pool(), job) }
    }

    /// Returns the number of waiting jobs before those of the pool that is being started.
    fn before_open_pool(&self) -> usize {
        let open = self.unstarted.front().and_then(ReadJob::pool_id);
        self.waiting.partition_point(|job| open.is_none() || job.pool_id() != open)
    }

    /// Handles the completion of an operation on the journal. Returns the result of any other.
    pub(super) fn handle_completion(&mut self, op: OpId, result: IoResult, io: &mut Io<'_>) -> Option<IoResult> {
        if let Some((round, _)) = self.rounds.iter_mut().find(|(round, _)| round.owns(op)) {
            round.handle_completion(op, result);
            self.unpolled = self.rounds.len();
        } else if self.ahead.owns(op) {
            self.ahead.handle_completion(op, result, io);
        } else {
            return Some(result);
        }
        None
    }

    /// Removes and returns the jobs of a partition.
    pub(super) fn take_jobs(&mut self, id: PartitionId) -> Vec<ReadJob> {
        let mut jobs = Vec::new();
        for queue in [&mut self.unstarted, &mut self.waiting] {
            for job in core::mem::take(queue) {
                if job.partition == id { jobs.push(job) } else { queue.push_back(job) }
            }
        }
        for (job, data) in core::mem::take(&mut self.done) {
            if job.partition == id { jobs.push(job) } else { self.done.push_back((job, data)) }
        }
        for job in self.rounds.iter_mut().flat_map(|(_, jobs)| jobs) {
            jobs.extend(job.take_if(|job| job.partition == id));
        }
        jobs
    }

    /// Starts a round for the first waiting job and the rest of its pool.
    fn begin_round(&mut self, partitions: &LogTable, block: usize) {
        let first = self.waiting.pop_front().expect("a job is waiting");
        let pool = first.pool_id();
        let min_one_batch = first.needs_batch();
        let list_bytes_of = |request: &RangeRequest| request.spans.iter().map(|it| u64::from(it.list.len)).sum::<u64>();

        let mut bytes_max = first.data_range().1;
        let mut requests = vec![first.range_request(partitions)];
        let mut list_bytes = list_bytes_of(&requests[0]);
        let mut jobs = vec![Some(first)];
        let can_join = |job: &mut ReadJob| job.pool_id() == pool && !job.needs_batch();
        while list_bytes < ROUND_LIST_BYTES_MAX
            && let Some(job) = self.waiting.pop_front_if(can_join)
        {
            let request = job.range_request(partitions);
            bytes_max += job.data_range().1;
            list_bytes += list_bytes_of(&request);
            requests.push(request);
            jobs.push(Some(job));
        }

        let mode = Mode::Fetch(Stretch { len_max: self.stretch_bytes, bytes_max, min_one_batch });
        self.rounds.push_back((RunningRound::new(Round::new(requests, mode, block), StorageTask::Read), jobs));
        self.unpolled = self.rounds.len();
    }

    fn poll(&mut self, now: Instant, partitions: &LogTable, journal: &Journal, io: &mut Io<'_>) {
        self.round_budget.renew(now);
        self.job_budget.renew(now);
        while self.can_begin_round() {
            self.begin_round(partitions, io.block);
        }

        while self.unpolled > 0 && !self.round_budget.is_spent() {
            self.unpolled -= 1;
            let (mut round, jobs) = self.rounds.pop_front().expect("the rounds were counted");
            self.round_budget.charge(round.poll_step(journal, io, |read, io| {
                self.ahead.handle_read(now, read, journal, io);
                self.ahead.find(read, journal)
            }));
            if !round.is_complete() {
                if round.has_step() {
                    self.unpolled = self.rounds.len() + 1;
                }
                self.rounds.push_back((round, jobs));
                continue;
            }
            for (job, data) in jobs.into_iter().zip(round.finish()) {
                self.done.extend(job.map(|job| (job, data.unwrap_or_default())));
            }
        }
        self.ahead.poll(journal, io);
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
        self.stage = ReadStage::Data { position, len: self.read_len(self.purpose, block), trusted: true };
    }

    /// Returns the position and length of the bytes that the job wants next. In a pool, the length is its share.
    fn data_range(&self) -> (u64, u64) {
        let ReadStage::Data { position, len, .. } = self.stage else { unreachable!("only batches are in the backlog") };
        (position, if self.pool.is_some() { self.request().1 as u64 } else { len })
    }

    fn pool_id(&self) -> Option<ReadId> {
        self.pool.map(|member| member.pool)
    }

    /// Returns whether the job's round must return a batch for it.
    fn needs_batch(&self) -> bool {
        self.pool.is_none() || self.request().2
    }

    /// Finds the spans of the job's next read.
    fn range_request(&self, partitions: &LogTable) -> RangeRequest {
        let (position, len) = self.data_range();
        let backlog = &partitions[self.partition].backlog;
        let spans_max = if self.pool.is_some() { POOLED_SPANS_MAX } else { JOB_SPANS_MAX };
        let mut request = RangeRequest::for_fetch(backlog, self.segment, position..position + len.max(1), spans_max);
        let len_max = self.pool.map_or(len, |member| member.max_bytes as u64);
        request.range.end = position + len_max.max(1);
        request
    }
}

impl Reads {
    /// Returns whether [`Self::poll_backlog`] has work.
    #[inline]
    pub(crate) fn has_backlog_jobs(&self) -> bool {
        !self.backlog.is_idle()
    }

    /// Starts and advances the reads from the journal.
    pub(crate) fn poll_backlog(&mut self, partitions: &LogTable, journal: &Journal, cx: &mut ReadContext<'_>) {
        self.backlog.poll(self.now, partitions, journal, &mut cx.io);
    }

    /// Returns the partition of the next job that starts or scans its bytes in this poll, and whether it reads for a follower.
    pub(crate) fn next_backlog_job(&self) -> Option<(PartitionId, bool)> {
        let job = self.backlog.done.front().map(|(job, _)| job).or(self.backlog.unstarted.front())?;
        (!self.backlog.job_budget.is_spent()).then_some((job.partition, job.is_follower))
    }

    /// Continues the job of [`Self::next_backlog_job`].
    pub(crate) fn advance_backlog_job(&mut self, p: &PartitionLog, cx: &mut ReadContext<'_>) {
        if let Some((job, result)) = self.backlog.done.pop_front() {
            return self.handle_backlog_result(p, job, result, cx);
        }

        let job = self.backlog.unstarted.pop_front().expect("a job can advance");
        self.backlog.job_budget.charge(JOB_COST);
        if job.file_generation != p.compaction.file_generation {
            self.restart(p, job, cx);
        } else if is_deleted(p, job.segment) {
            self.handle_deleted_segment(p, job, cx);
        } else {
            self.read_segment(p, job, cx);
        }
    }

    fn handle_backlog_result(
        &mut self,
        p: &PartitionLog,
        mut job: ReadJob,
        result: RangeData,
        cx: &mut ReadContext<'_>,
    ) {
        let is_outdated = result.is_outdated(&p.backlog);
        let RangeData { bytes: data, error, is_verified, .. } = result;
        let (position, _) = job.data_range();
        self.backlog.job_budget.charge(JOB_COST + data.len() / 2);
        if data.is_empty() && !job.needs_batch() {
            return cx.events.reads.push((job.id, Ok(Fetched::empty())));
        }

        // If the bytes were copied meanwhile, their journal file may have been reused.
        let was_copied = is_outdated || !p.backlog.contains(job.segment, position);
        if job.pool.take().is_some()
            && let Purpose::Fetch { max_bytes, .. } = &mut job.purpose
        {
            // The rest of its share has gone to other jobs.
            *max_bytes = if was_copied { 0 } else { data.len().saturating_sub(position as usize % cx.io.block) };
        }

        job.refresh_bound(p);
        if job.file_generation != p.compaction.file_generation {
            return self.restart(p, job, cx);
        }
        if is_deleted(p, job.segment) {
            return self.handle_deleted_segment(p, job, cx);
        }

        // If there were no bytes, there may be now.
        if was_copied || (data.is_empty() && position < p.flushed_len(job.segment)) {
            return self.submit(p, job, cx);
        }

        if let Some(error) = error {
            return self.handle_read_error(p, job, &error, cx);
        }

        self.backlog.read_bytes += data.len() as u64;
        cx.io.actions.push(Action::Mark(Mark::BacklogRead));
        job.is_verified = is_verified;
        self.handle_data(p, job, &data, cx);
    }
}
