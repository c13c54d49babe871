//! Copies the backlog from the journal to the segment files.
//!
//! A round reads the first spans of many logs together, because those are adjacent in the journal. It then writes each log's
//! with one operation, and locks the directory only for that. Optional work pauses whenever the device has no time for it.
//!
//! Invariants:
//! - A span leaves its log only once its bytes are durable in the segment file. The journal keeps them until a checkpoint
//!   records that, so after a crash the same bytes are written to the same place again.
//! - Bytes that fail verification are copied only after several attempts. The segment is then corrupt in the same batches as
//!   the journal was, and is repaired like any other. The last attempt rebuilds unreadable extent lists.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;
use alloc::vec::Vec;

use corelog_base::config::WriteBackPolicy;
use corelog_base::ids::Ids;
use corelog_base::io::{Action, EEXIST, FileId, IoResult, LogLevel, Mark, OpId, Step, StorageTask, is_full};
use corelog_base::types::{Instant, Micros, Offset};
use smallvec::smallvec;

use super::BacklogStatus;
use super::read::{Mode, RangeData, RangeRequest, Round, RunningRound};
use crate::disk_space::DiskSpace;
use crate::job_slots::unlock;
use crate::journal::Journal;
use crate::log::backlog::Span;
use crate::log::directory_lock::{Holder, LockToken};
use crate::log::partition_log::PartitionLog;
use crate::log_table::LogTable;
use crate::removal::Removals;
use crate::submit::{Io, opened_files};
use crate::tail_cache::TailCache;
use crate::writeback::steps::{
    SegmentData, create_dir, is_retriable, preallocation, write_epochs, write_segment, write_small_file,
};
use crate::{LogEvents, PartitionId, StorageError, paths};

/// A round takes up to the tail cache's size divided by this, and this many bytes. Its first log may exceed that.
const ROUND_DIVISOR: u64 = 8;
const ROUND_BYTES_MAX: u64 = 64 << 20;
/// Limits on the logs of a round and on the size of their extent lists, which bound the work of one poll.
const ROUND_LOGS_MAX: usize = 2048;
const ROUND_LIST_BYTES_MAX: u64 = 1 << 20;
/// Limits on the writes in flight. A single write may be larger.
const WRITES_MAX: usize = 8;
const WRITING_BYTES_MAX: u64 = 2 << 20;
/// A write takes further spans of its segment until it has this size.
pub(crate) const WRITE_BYTES_MIN: u64 = 256 << 10;
/// Rounds in which a log's spans must fail verification before they are copied as they are.
const ATTEMPTS_MAX: u8 = 5;
/// The pause after such a round, and after a transient error such as a full disk.
const RETRY_DELAY: Micros = Micros::from_secs(1);
/// The interval at which a waiting copier looks for spare bandwidth.
const SPARE_CHECK_INTERVAL: Micros = Micros::from_millis(50);

/// The parts of the store that the copier borrows.
pub(crate) struct CopyContext<'a> {
    pub(crate) io: Io<'a>,
    pub(crate) partitions: &'a mut LogTable,
    pub(crate) journal: &'a Journal,
    pub(crate) tails: &'a mut TailCache,
    pub(crate) disk: &'a mut DiskSpace,
    pub(crate) removals: &'a mut Removals,
    pub(crate) events: &'a mut LogEvents,
}

/// The conditions that decide which spans are copied.
#[derive(Clone, Copy)]
pub(crate) struct CopyConditions {
    pub(crate) policy: WriteBackPolicy,
    pub(crate) status: BacklogStatus,
    /// A pass is writing from memory, which is the cheaper use of spare bandwidth.
    pub(crate) is_pass_flushing: bool,
    pub(crate) is_stopping: bool,
}

/// The first spans of one log, all in one segment.
#[derive(Debug)]
struct CopyJob {
    id: PartitionId,
    spans: Vec<Span>,
}

impl CopyJob {
    fn bytes(&self) -> u64 {
        self.spans.iter().map(Span::bytes).sum()
    }

    /// Returns whether the spans are still the first of `log`. Retention or a truncation may have removed or cut them.
    fn is_current(&self, log: &PartitionLog) -> bool {
        let key = |span: &Span| (span.list, span.end, span.seals);
        log.backlog.spans().iter().take(self.spans.len()).map(key).eq(self.spans.iter().map(key))
    }
}

/// A write in flight.
#[derive(Debug)]
struct CopyWrite {
    job: CopyJob,
    lock: LockToken,
    opened: Vec<FileId>,
}

/// The copier of one shard.
#[derive(Debug, Default)]
pub(crate) struct Copier {
    /// The logs for whose files a task waits, each with the offset below which it needs the segments.
    awaited: BTreeMap<PartitionId, Offset>,
    /// Whether they preceded the oldest logs in the last round.
    is_awaited_first: bool,
    reading: Option<(RunningRound, Vec<CopyJob>)>,
    /// The jobs of the round that have their bytes.
    ready: VecDeque<(CopyJob, RangeData)>,
    writing: BTreeMap<OpId, CopyWrite>,
    /// The number of consecutive rounds in which a log's spans have failed verification.
    failures: BTreeMap<PartitionId, u8>,
    /// No operation starts before this time.
    retry_at: Option<Instant>,
    /// The time of the next look for spare bandwidth.
    check_at: Option<Instant>,
    /// The last write found no space.
    is_out_of_space: bool,
    /// Total since startup.
    written_bytes: u64,
}

impl Copier {
    /// Returns whether no round is running.
    #[inline]
    pub(crate) fn is_idle(&self) -> bool {
        self.reading.is_none() && self.ready.is_empty() && self.writing.is_empty()
    }

    /// Returns whether [`Self::poll`] has work even if there is no backlog.
    #[inline]
    pub(crate) fn has_work(&self) -> bool {
        !self.is_idle() || self.is_awaited() || self.is_out_of_space || self.next_deadline().is_some()
    }

    #[inline]
    pub(crate) fn is_awaited(&self) -> bool {
        !self.awaited.is_empty()
    }

    #[inline]
    pub(crate) fn is_out_of_space(&self) -> bool {
        self.is_out_of_space
    }

    pub(crate) fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    #[inline]
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.retry_at.or(self.check_at)
    }

    /// Has the spans of a log's segments below offset `end` copied, whether or not there is spare bandwidth.
    pub(crate) fn request(&mut self, id: PartitionId, end: Offset) {
        let awaited_end = self.awaited.entry(id).or_insert(end);
        *awaited_end = end.max(*awaited_end);
        self.check_at = Some(Instant::ZERO);
    }

    /// Forgets all requests, so that shutdown does not wait for them.
    pub(crate) fn cancel_requests(&mut self) {
        self.awaited.clear();
    }

    /// Starts or advances a round.
    pub(crate) fn poll(&mut self, now: Instant, conditions: CopyConditions, cx: &mut CopyContext<'_>) {
        self.check_at = None;
        self.retry_at.take_if(|at| *at <= now);
        self.is_out_of_space &= !cx.tails.backlog().is_empty();
        self.awaited.retain(|id, end| cx.partitions.get(*id).is_some_and(|log| log.backlog.has_segment_below(*end)));

        // A round is of no use once the backlog is gone, and shutdown does not wait for it.
        if cx.tails.backlog().is_empty() || (conditions.is_stopping && !self.is_awaited()) {
            let was_reading = self.reading.take_if(|(round, _)| round.is_idle()).is_some();
            if was_reading || !self.ready.is_empty() {
                self.ready.clear();
                self.check_at = Some(now);
            }
        } else if self.retry_at.is_none() && self.may_work(now, conditions, cx) {
            self.advance(now, conditions, cx);
        }

        if self.is_idle() {
            cx.tails.lend(0);
        }
    }

    /// Returns whether copying is required, or the device has time for it.
    fn may_work(&mut self, now: Instant, conditions: CopyConditions, cx: &mut CopyContext<'_>) -> bool {
        if conditions.status.must_shrink() || self.is_awaited() {
            return true;
        }
        if self.is_idle() && (conditions.policy == WriteBackPolicy::Required || conditions.is_pass_flushing) {
            return false;
        }

        let has_spare = cx.io.scheduler.request_spare(now);
        if !has_spare {
            self.check_at = Some(now + SPARE_CHECK_INTERVAL);
        }
        has_spare
    }

    fn advance(&mut self, now: Instant, conditions: CopyConditions, cx: &mut CopyContext<'_>) {
        if self.is_idle() {
            self.begin_round(conditions, cx);
        }
        if self.reading.as_mut().is_some_and(|(round, _)| round.poll(cx.journal, &mut cx.io)) {
            let (round, jobs) = self.reading.take().expect("a round is reading");
            for (job, data) in jobs.into_iter().zip(round.finish()) {
                self.handle_data(now, job, data.expect("a copy reads every range"), cx);
            }
            self.check_at = Some(now);
        }

        // A locked log is tried again when the operation of its writer completes.
        let mut writing_bytes: u64 = self.writing.values().map(|write| write.job.bytes()).sum();
        for _ in 0..self.ready.len() {
            if self.writing.len() >= WRITES_MAX || writing_bytes >= WRITING_BYTES_MAX {
                break;
            }

            let (job, data) = self.ready.pop_front().expect("the jobs were counted");
            match cx.partitions.get(job.id).filter(|log| job.is_current(log)) {
                Some(log) if is_writable(log, cx.removals) => {
                    writing_bytes += job.bytes();
                    self.begin_write(job, data, cx);
                }
                Some(_) => self.ready.push_back((job, data)),
                // No completion may follow that would start the next round.
                None => self.check_at = Some(now),
            }
        }
    }

    /// Returns the logs of the next round, most urgent first.
    fn candidates(&mut self, conditions: CopyConditions, cx: &CopyContext<'_>) -> Vec<PartitionId> {
        let backlog = cx.tails.backlog();
        let must_shrink = conditions.status.must_shrink() && !conditions.is_stopping;

        // Copying one log frees no journal file, so on a nearly full disk every log waits for its turn.
        let serves_awaited = self.is_awaited() && !(must_shrink && conditions.status.is_short_of_space);

        let mut candidates = Vec::new();
        if must_shrink || !serves_awaited {
            // Records in later files may still be deleted before they must be copied.
            let oldest = backlog.by_age.iter().take_while(|(age, _)| !must_shrink || Some(*age) == backlog.oldest());
            candidates.extend(oldest.map(|(_, id)| *id).take(ROUND_LOGS_MAX));
        }
        if serves_awaited {
            // The awaited logs and the oldest ones take turns in going first.
            self.is_awaited_first = !self.is_awaited_first;
            let at = if self.is_awaited_first { 0 } else { candidates.len() };
            candidates.splice(at..at, self.awaited.keys().copied().take(ROUND_LOGS_MAX));
        }
        candidates
    }

    fn begin_round(&mut self, conditions: CopyConditions, cx: &mut CopyContext<'_>) {
        // Further spans would take space without freeing the oldest file any sooner.
        let write_bytes_min = if conditions.status.is_short_of_space { 0 } else { WRITE_BYTES_MIN };
        let bytes_max = ROUND_BYTES_MAX.min(cx.tails.limit() as u64 / ROUND_DIVISOR);

        let mut bytes = 0;
        let mut list_bytes = 0;
        let mut chosen = BTreeSet::new();
        let mut jobs = Vec::new();
        let mut requests = Vec::new();
        for id in self.candidates(conditions, cx) {
            if !chosen.insert(id) {
                continue;
            }

            let request = first_spans(&cx.partitions[id], write_bytes_min);
            let job = CopyJob { id, spans: request.spans.clone() };
            bytes += job.bytes();
            list_bytes += job.spans.iter().map(|span| u64::from(span.list.len + span.files_len)).sum::<u64>();
            jobs.push(job);
            requests.push(request);
            if bytes >= bytes_max || list_bytes >= ROUND_LIST_BYTES_MAX {
                break;
            }
        }

        cx.tails.lend(bytes as usize);
        let mut round = Round::new(requests, Mode::Copy, cx.io.block);
        for (index, job) in jobs.iter().enumerate() {
            if self.failures.get(&job.id) == Some(&(ATTEMPTS_MAX - 1)) {
                let log = &cx.partitions[job.id];
                round.rebuild_lists(index, (log.topic_id().0, log.index()), cx.journal.geometry());
            }
        }
        self.reading = Some((RunningRound::new(round, StorageTask::Backlog), jobs));
    }

    /// Queues the bytes of a job for writing, unless they must be read again.
    fn handle_data(&mut self, now: Instant, job: CopyJob, data: RangeData, cx: &mut CopyContext<'_>) {
        let failures = self.failures.remove(&job.id).unwrap_or(0);

        // If the spans are gone, their journal file may have been reused.
        let Some(log) = cx.partitions.get(job.id).filter(|log| job.is_current(log)) else { return };

        if let Some(error) = data.error {
            cx.io.log(LogLevel::Error, format!("{error}; retrying"));
            self.retry_at = Some(now + RETRY_DELAY);
            return;
        }
        if !(data.is_intact && data.has_all_files) && failures + 1 < ATTEMPTS_MAX {
            self.failures.insert(job.id, failures + 1);
            self.retry_at = Some(now + RETRY_DELAY);
            return;
        }

        let Span { segment, from, .. } = job.spans[0];
        if !data.is_intact {
            let path = log.segment_path(segment);
            let message = format!("the journal's copy of {path} is corrupt after byte {from}; writing it as it is");
            cx.io.log(LogLevel::Error, message);
            cx.events.corrupt.push(job.id);
        } else if !data.has_all_files {
            let path = log.segment_path(segment);
            let message = format!("the journal's copy of the indexes or the producer snapshot of {path} is corrupt");
            cx.io.log(LogLevel::Warn, message + "; no records are affected");
        }
        self.ready.push_back((job, data));
    }

    fn begin_write(&mut self, job: CopyJob, data: RangeData, cx: &mut CopyContext<'_>) {
        let log = &mut cx.partitions[job.id];
        let lock = log.lock.acquire(Holder::WriteBack);
        let steps = write_steps(log, &job.spans, data, cx.disk.available, cx.io.block, cx.io.ids);
        cx.disk.available = cx.disk.available.saturating_sub(job.bytes());

        let opened = opened_files(&steps);
        self.writing.insert(cx.io.submit(StorageTask::Backlog, steps), CopyWrite { job, lock, opened });
    }

    /// Handles the completion of a read or write. Fails unless the error of a write is one that may pass.
    pub(crate) fn handle_completion(
        &mut self,
        now: Instant,
        op: OpId,
        result: IoResult,
        cx: &mut CopyContext<'_>,
    ) -> Result<(), StorageError> {
        if let Some((round, _)) = &mut self.reading {
            round.handle_completion(op, result);
            return Ok(());
        }

        let CopyWrite { job, lock, opened } = self.writing.remove(&op).expect("the write is in flight");
        let id = job.id;
        match result {
            Ok(_) => {
                self.is_out_of_space = false;
                self.written_bytes += job.bytes();
                cx.io.actions.push(Action::Mark(Mark::BacklogWritten));

                if let Some(log) = cx.partitions.get_mut(id) {
                    assert!(job.is_current(log), "the log was locked");
                    log.has_dir = true;
                    cx.tails.update(log, |log, _| log.backlog.drop_written(job.spans.len()));
                }
            }
            Err(error) if is_retriable(&error) => {
                cx.io.log(LogLevel::Error, format!("{error}; retrying"));
                cx.io.close(opened);
                self.is_out_of_space |= is_full(&error);
                self.retry_at = Some(now + RETRY_DELAY);

                if error.errno == EEXIST {
                    // If the partition was deleted meanwhile, the directory is not its to remove.
                    cx.removals.dirs.cancel(id);
                }
                if let Some(log) = cx.partitions.get_mut(id) {
                    log.has_partial_dir |= error.step > 0 && !log.has_dir;
                }
            }
            Err(error) => return Err(StorageError::Io(error)),
        }

        unlock(lock, cx.partitions, cx.removals);
        Ok(())
    }
}

/// Returns whether the copier may lock a log's directory, or create it.
fn is_writable(log: &PartitionLog, removals: &Removals) -> bool {
    log.lock.admits(Holder::WriteBack) && (log.has_dir || !removals.dirs.contains(&log.dir()))
}

/// Returns the request for the spans that the next write to a log's segment takes: one, and more until they have
/// `bytes_min`. The log must have a backlog.
pub(crate) fn first_spans(log: &PartitionLog, bytes_min: u64) -> RangeRequest {
    let mut spans = Vec::new();
    let mut range = log.backlog.spans()[0].unwritten();
    for span in log.backlog.spans() {
        spans.push(*span);
        range.end = span.unwritten().end;
        if span.seals || range.end - range.start >= bytes_min {
            break;
        }
    }
    RangeRequest { spans, range }
}

/// Returns the steps that make `data`, which was read for `spans`, durable in their segment's files.
pub(crate) fn write_steps(
    log: &PartitionLog,
    spans: &[Span],
    data: RangeData,
    free_bytes: u64,
    block: usize,
    ids: &mut Ids,
) -> Vec<Step> {
    let from = u64::from(spans[0].from);
    let last = spans[spans.len() - 1];
    let seal = last.seals.then_some(u64::from(last.end));

    // Recovery may have found the directory missing.
    let mut steps = Vec::new();
    if !log.has_dir {
        create_dir(log, ids, &mut steps);
    }

    // The first write to the segment syncs the directory for this file too.
    let RangeData { bytes, files, .. } = data;
    let path = |extension| paths::file(&log.dir(), last.segment, extension);
    if !files.snapshot.is_empty() {
        write_small_file(path("snapshot"), files.snapshot, ids, &mut steps);
    }

    let allocate = if last.seals { None } else { preallocation(log, from..last.to.into(), free_bytes, block) };
    let data = if bytes.is_empty() { smallvec![] } else { smallvec![bytes] };
    write_segment(log, SegmentData { segment: last.segment, from, data, seal, allocate }, ids, &mut steps);

    if last.has_indexes {
        write_small_file(path("index"), files.offset_index, ids, &mut steps);
        write_small_file(path("timeindex"), files.time_index, ids, &mut steps);
        steps.push(Step::SyncDir { path: log.dir() });
    }
    if last.seals {
        write_epochs(log, log.segments[log.segment_of(last.segment)].next_offset, ids, &mut steps);
    }
    steps
}
