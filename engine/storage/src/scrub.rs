//! The scrubber: verifies all flushed batches in the background, so that corruption is found while another replica is intact.
//!
//! A pass visits every replica, from one chosen at random. It applies the checks of a fetch to each batch, using direct
//! I/O on the segment file or the backlog, and then verifies the segment's transaction index. Invariants:
//! - One range is read at a time.
//! - Corruption is reported only after two reads in a row have failed, neither of which overlapped a change of the files.
//! - A pass ends: it skips the data that is flushed to a partition after it got there.
//!
//! A *check* is an unthrottled pass over one replica, for another broker that is about to discard its own copy. It
//! interrupts the regular pass.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::config::ScrubConfig;
use corelog_base::io::{FileId, IoError, IoResult, LogLevel, OpId, StorageTask, is_data_error};
use corelog_base::metrics::ScrubStats;
use corelog_base::token_bucket::TokenBucket;
use corelog_base::types::{Instant, Micros, Offset};
use corelog_wire::record_batch::{MalformedBatch, RecordBatch};

use crate::PartitionId;
use crate::backlog::read::{Mode, RangeRequest, Round, RunningRound, Stretch};
use crate::index_repair::RepairContext;
use crate::log::aborted_search::AbortedFile;
use crate::log::partition_log::PartitionLog;
use crate::log::segment::Segment;
use crate::log_table::LogTable;
use crate::read::check_batch;
use crate::submit::{Io, opened_files};

/// Size of one read, unless a batch is larger.
const READ_BYTES: u64 = 256 << 10;
/// Limits on the cost and the spans of one read from the backlog, where the batches are scattered.
const BACKLOG_BUDGET_BYTES: u64 = 4 << 20;
const BACKLOG_SPANS_MAX: usize = 8;
/// The least that an operation is charged, which limits their rate.
const CHARGE_BYTES_MIN: u64 = 32 << 10;
/// The first pass starts after this long at most, so that it also runs on a broker that restarts often.
const FIRST_PASS_DELAY: Micros = Micros::from_secs(600);
/// Delay after a failure, or while a partition's files are being changed.
const RETRY_DELAY: Micros = Micros::from_millis(100);
/// Partitions and segments that one poll may skip.
const SKIPS_MAX: usize = 256;
/// The least time for which the result of a check is kept.
const VERDICT_LIFETIME: Micros = Micros::from_secs(10);
/// A failed check is not repeated for this many times its duration.
const FAILED_CHECK_PAUSE: u64 = 10;

/// The state of a replica's check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Integrity {
    /// The check is queued or running.
    Unknown,
    /// All flushed batches were verified.
    Intact,
    /// A segment is corrupt or unreadable.
    Corrupt,
}

#[derive(Debug)]
pub(crate) struct Scrubber {
    config: ScrubConfig,
    seed: u64,
    throttle: TokenBucket,
    /// `None` before the first poll, and while a read is in flight.
    wake_at: Option<Instant>,
    /// The start of the next pass. `None` before the first poll.
    pass_at: Option<Instant>,
    pass: Option<Pass>,
    /// The running check, the queued ones, and the state of each with its expiry.
    check: Option<(PartitionId, Pass)>,
    queued: VecDeque<PartitionId>,
    verdicts: BTreeMap<PartitionId, (Integrity, Instant)>,
    in_flight: Option<InFlight>,
    pub(crate) stats: ScrubStats,
}

#[derive(Debug)]
struct Pass {
    started_at: Instant,
    /// The number of partition ids at the start, and how many of them are done.
    ids: usize,
    visited: usize,
    cursor: Option<Cursor>,
    corrupt_files: u64,
    has_unreadable_segment: bool,
}

impl Pass {
    fn new(started_at: Instant, ids: usize, cursor: Option<Cursor>) -> Self {
        Self { started_at, ids, visited: 0, cursor, corrupt_files: 0, has_unreadable_segment: false }
    }
}

/// The progress within a partition.
#[derive(Debug)]
struct Cursor {
    id: PartitionId,
    /// Segments from this offset on are skipped.
    end: Offset,
    segment: SegmentIdentity,
    /// The position and offset of the next batch.
    position: u64,
    expected: Offset,
    read_bytes: u64,
    /// Whether the segment's batches are done, so that its transaction index is next.
    is_log_done: bool,
    /// Whether the previous read found corruption.
    is_confirming: bool,
}

#[derive(Debug)]
struct InFlight {
    source: Source,
    opened: Vec<FileId>,
    file_generation: u64,
    /// Set while it reads from the backlog.
    round: Option<RunningRound>,
}

/// The object of a read.
#[derive(Clone, Copy, Debug)]
enum Source {
    /// The segment file, up to byte `end`.
    File {
        end: u64,
    },
    /// The segment's backlog. The result ends with a whole batch.
    Backlog,
    TransactionIndex(AbortedFile),
}

/// Distinguishes a segment from one that replaces it at the same base offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SegmentIdentity {
    base_offset: Offset,
    cleaned: u64,
    created_ms: i64,
}

impl SegmentIdentity {
    fn of(segment: &Segment) -> Self {
        Self { base_offset: segment.base_offset, cleaned: segment.cleaned, created_ms: segment.created_ms }
    }
}

impl Cursor {
    /// Returns the start of the first segment after offset `after` that is to be verified.
    fn first(p: &PartitionLog, after: Offset, end: Offset) -> Option<Self> {
        let is_live = |s: &&Segment| s.base_offset > after && s.next_offset > p.log_start;
        let segment = p.segments.range(p.segment_of(after)..).find(is_live)?;
        if segment.base_offset >= end.min(p.flushed.offset) {
            return None;
        }

        Some(Self {
            id: p.id(),
            end,
            segment: SegmentIdentity::of(segment),
            position: 0,
            expected: segment.base_offset,
            read_bytes: READ_BYTES,
            is_log_done: false,
            is_confirming: false,
        })
    }

    /// Returns the start of a partition, unless it is removed or has no flushed data.
    fn start_of(id: PartitionId, partitions: &LogTable) -> Option<Self> {
        let log = partitions.get(id)?;
        Self::first(log, Offset::NONE, log.flushed.offset)
    }

    /// Returns false if the segment was deleted, compacted or truncated.
    fn is_current(&self, p: &PartitionLog) -> bool {
        let base_offset = self.segment.base_offset;
        SegmentIdentity::of(&p.segments[p.segment_of(base_offset)]) == self.segment && base_offset < p.flushed.offset
    }

    /// Starts reading the next batches, or after the last one the transaction index. Returns the read and its size.
    fn start_read(&self, p: &PartitionLog, aborted: AbortedFile, io: &mut Io<'_>) -> (InFlight, u64) {
        let file_generation = p.compaction.file_generation;
        let segment = self.segment.base_offset;

        if self.is_log_done {
            let steps = aborted.read_steps(p, io.ids);
            let opened = opened_files(&steps);
            io.submit(StorageTask::Scrub, steps);
            let read = InFlight { source: Source::TransactionIndex(aborted), opened, file_generation, round: None };
            return (read, aborted.summary.bytes() as u64);
        }

        if p.backlog.contains(segment, self.position) {
            let range = self.position..p.flushed_len(segment).min(self.position + READ_BYTES);
            let bytes = range.end - range.start;
            let request = RangeRequest::for_fetch(&p.backlog, segment, range, BACKLOG_SPANS_MAX);
            let mode = Mode::Fetch(Stretch { len_max: BACKLOG_BUDGET_BYTES, bytes_max: bytes, min_one_batch: true });
            let round = Round::new([request].into(), mode, io.block);
            let round = Some(RunningRound::new(round, StorageTask::Scrub));
            return (InFlight { source: Source::Backlog, opened: Vec::new(), file_generation, round }, bytes);
        }

        let end = p.file_len(segment).min(self.position + self.read_bytes);
        let file = io.read(StorageTask::Scrub, p.segment_path(segment), self.position, end);
        let read = InFlight { source: Source::File { end }, opened: [file].into(), file_generation, round: None };
        (read, end - self.position)
    }

    /// Verifies the result of a read, which starts with the block that has the position, and advances over its batches.
    fn verify(&mut self, p: &PartitionLog, source: Source, data: &[u8], block: u64) -> Result<(), String> {
        let batches = data.get((self.position % block) as usize..).unwrap_or_default();
        let result = match source {
            Source::TransactionIndex(file) => {
                return file.summary.verify(data).map(drop).ok_or_else(|| "invalid length or checksum".into());
            }
            Source::File { end } => self.verify_batches(p, batches, end, p.file_len(self.segment.base_offset)),
            Source::Backlog => {
                // An empty result must fail, or the cursor would never advance.
                let end = self.position + batches.len().max(1) as u64;
                self.verify_batches(p, batches, end, end)
            }
        };
        result.map_err(|reason| format!("batch at byte {}: {reason}", self.position))
    }

    /// Advances over the batches in `data`, which was requested from the position up to byte `end`. None may extend
    /// beyond byte `limit`.
    fn verify_batches(&mut self, p: &PartitionLog, mut data: &[u8], end: u64, limit: u64) -> Result<(), String> {
        self.read_bytes = READ_BYTES;
        while self.position < end {
            let (batch, rest) = match RecordBatch::split_from(data) {
                Ok(split) => split,
                Err(MalformedBatch::Incomplete(needed)) => {
                    let batch_end = self.position + needed as u64;
                    if batch_end > limit || needed > p.config.stored_batch_bytes_max() {
                        return Err("invalid length".into());
                    }
                    self.read_bytes = READ_BYTES.max(needed as u64);
                    return if batch_end > end { Ok(()) } else { Err("unexpected end of file".into()) };
                }
                Err(error) => return Err(error.to_string()),
            };
            check_batch(p, self.segment.base_offset, &batch, Some(self.expected), true)
                .map_err(|error| error.to_string())?;

            self.position += batch.size() as u64;
            self.expected = Offset(batch.next_offset());
            data = rest;
            self.is_confirming = false;
        }
        Ok(())
    }
}

impl Scrubber {
    pub(crate) fn new(config: ScrubConfig, seed: u64) -> Self {
        Self {
            config,
            seed,
            throttle: TokenBucket::default(),
            wake_at: None,
            pass_at: None,
            pass: None,
            check: None,
            queued: VecDeque::new(),
            verdicts: BTreeMap::new(),
            in_flight: None,
            stats: ScrubStats::default(),
        }
    }

    /// Returns the result of a replica's check, and starts one if there is none. `Intact` is returned once per check.
    pub(crate) fn check(&mut self, now: Instant, id: PartitionId) -> Integrity {
        match self.verdicts.get(&id).filter(|(_, expires_at)| now < *expires_at) {
            Some((Integrity::Intact, _)) => {
                self.verdicts.remove(&id);
                Integrity::Intact
            }
            Some((integrity, _)) => *integrity,
            None => {
                self.verdicts.insert(id, (Integrity::Unknown, Instant::MAX));
                self.queued.push_back(id);
                self.wake_at = self.is_idle().then_some(now);
                Integrity::Unknown
            }
        }
    }

    fn finish_check(&mut self, now: Instant) {
        let (id, pass) = self.check.take().expect("a check is running");
        let pause = Micros(now.saturating_duration_since(pass.started_at).0.saturating_mul(FAILED_CHECK_PAUSE));
        let verdict = if pass.has_unreadable_segment {
            (Integrity::Corrupt, now.saturating_add(pause.max(VERDICT_LIFETIME)))
        } else {
            (Integrity::Intact, now + VERDICT_LIFETIME)
        };

        self.verdicts.retain(|_, (_, expires_at)| now < *expires_at);
        self.verdicts.insert(id, verdict);
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.in_flight.is_none()
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.wake_at.filter(|at| *at < Instant::MAX)
    }

    /// Whether [`Self::poll`] has anything to do.
    #[inline]
    pub(crate) fn is_due(&self, now: Instant) -> bool {
        self.wake_at.map_or(self.is_idle(), |at| at <= now)
    }

    /// Starts the next read, or a pass, or ends one. Call this only if [`Self::is_due`].
    pub(crate) fn poll(&mut self, now: Instant, cx: &mut RepairContext<'_>) {
        let interval = Micros(self.config.interval_ms.saturating_mul(1_000));
        if cx.slots.is_stopping {
            self.wake_at = Some(Instant::MAX);
            return;
        }

        let pass_at = *self.pass_at.get_or_insert(match self.config.bytes_per_second {
            0 => Instant::MAX,
            _ => now.saturating_add(interval.min(FIRST_PASS_DELAY)),
        });

        if self.check.is_none()
            && let Some(id) = self.queued.pop_front()
        {
            self.check = Some((id, Pass::new(now, 0, Cursor::start_of(id, cx.partitions))));
        }
        let is_check = self.check.is_some();
        self.wake_at = Some(if is_check { now } else { now.max(pass_at) });
        let pass = match &mut self.check {
            Some((_, check)) => check,
            None if now < pass_at => return,
            None => self.pass.get_or_insert(Pass::new(now, cx.partitions.id_count(), None)),
        };

        // Move the cursor to the next data that can be read.
        for _ in 0..SKIPS_MAX {
            if is_check && (pass.cursor.is_none() || pass.has_unreadable_segment) {
                return self.finish_check(now);
            }

            let Some(cursor) = &mut pass.cursor else {
                if pass.visited == pass.ids {
                    self.stats.passes += 1;
                    self.stats.corrupt_files = pass.corrupt_files;
                    self.pass_at = Some(pass.started_at.saturating_add(interval));
                    self.pass = None;
                    return;
                }
                let id = PartitionId((((self.seed >> 32) as usize + pass.visited) % pass.ids) as u32);
                pass.visited += 1;
                pass.cursor = Cursor::start_of(id, cx.partitions);
                continue;
            };

            let Some(p) = cx.partitions.get(cursor.id) else {
                pass.cursor = None;
                continue;
            };
            if p.is_truncating() || p.compaction.is_swapping {
                self.wake_at = Some(now + RETRY_DELAY);
                return;
            }

            let base_offset = cursor.segment.base_offset;
            let aborted = AbortedFile::of(p, p.segment_of(base_offset));
            cursor.is_log_done |= cursor.position >= p.flushed_len(base_offset) || cursor.expected >= cursor.end;
            if !cursor.is_current(p) || (cursor.is_log_done && aborted.summary.count == 0) {
                pass.cursor = Cursor::first(p, base_offset, cursor.end);
                continue;
            }

            let (in_flight, bytes) = cursor.start_read(p, aborted, &mut cx.io);
            self.stats.bytes += bytes;
            if !is_check {
                self.throttle.pace(bytes.max(CHARGE_BYTES_MIN), self.config.bytes_per_second, now);
            }
            self.in_flight = Some(in_flight);
            self.wake_at = None;
            return self.poll_round(now, cx);
        }
    }

    /// Handles the completion of an operation.
    pub(crate) fn handle_completion(&mut self, now: Instant, op: OpId, result: IoResult, cx: &mut RepairContext<'_>) {
        match &mut self.in_flight.as_mut().expect("a read is in flight").round {
            Some(round) => {
                round.handle_completion(op, result);
                self.poll_round(now, cx);
            }
            None => self.handle_read(now, result.map(|mut read| read.pop().unwrap_or_default()), cx),
        }
    }

    /// Advances the read in flight if it is from the backlog.
    fn poll_round(&mut self, now: Instant, cx: &mut RepairContext<'_>) {
        let in_flight = self.in_flight.as_mut().expect("a read is in flight");
        let Some(round) = in_flight.round.take_if(|round| round.poll(cx.journal, &mut cx.io)) else { return };

        let data = round.finish().pop().flatten().unwrap_or_default();
        self.handle_read(now, data.error.map_or(Ok(data.bytes), Err), cx);
    }

    /// Verifies the result of a read and advances the cursor, unless the read must be repeated.
    fn handle_read(&mut self, now: Instant, result: Result<Bytes, IoError>, cx: &mut RepairContext<'_>) {
        let InFlight { source, opened, file_generation, .. } = self.in_flight.take().expect("a read is in flight");
        if result.is_err() {
            cx.io.close(opened);
        }

        let is_throttled = self.check.is_none() && self.queued.is_empty();
        let delayed_until = if is_throttled { self.throttle.wait_until(now) } else { None };
        self.wake_at = Some(delayed_until.unwrap_or(now));

        let check = self.check.as_mut().map(|(_, check)| check);
        let pass = check.or(self.pass.as_mut()).expect("a pass outlives its reads");
        let cursor = pass.cursor.as_mut().expect("a cursor outlives its reads");
        let base_offset = cursor.segment.base_offset;
        let is_unchanged = |p: &&PartitionLog| {
            // Once the batches are copied, their journal file may be reused.
            let was_copied = matches!(source, Source::Backlog) && !p.backlog.contains(base_offset, cursor.position);
            p.compaction.file_generation == file_generation && !p.is_truncating() && cursor.is_current(p) && !was_copied
        };
        let Some(p) = cx.partitions.get(cursor.id).filter(is_unchanged) else {
            cursor.is_confirming = false;
            return;
        };

        let is_index = matches!(source, Source::TransactionIndex(_));
        let path = match source {
            Source::File { .. } => p.segment_path(base_offset),
            Source::Backlog => format!("the journal's copy of {}", p.segment_path(base_offset)),
            Source::TransactionIndex(file) => file.path(p),
        };
        let outcome = match result {
            Err(error) if !is_data_error(&error) => {
                cx.io.log(LogLevel::Warn, format!("the scrubber skips {path}: {error}"));
                pass.has_unreadable_segment |= !is_index;
                pass.cursor = Cursor::first(p, base_offset, cursor.end);
                return;
            }
            Err(error) => Err(error.to_string()),
            Ok(data) => cursor.verify(p, source, &data, cx.io.block as u64),
        };

        match outcome {
            Ok(()) if !is_index => return,
            Ok(()) => {}
            Err(_) if !cursor.is_confirming => {
                cursor.is_confirming = true;
                self.wake_at = self.wake_at.max(Some(now + RETRY_DELAY));
                return;
            }
            Err(reason) => {
                cx.io.log(LogLevel::Error, format!("the scrubber found that {path} is corrupt: {reason}"));
                pass.corrupt_files += 1;
                self.stats.corrupt_files = self.stats.corrupt_files.max(pass.corrupt_files);
                self.stats.errors += 1;
                if is_index {
                    cx.reads.corrupt_aborted.push((p.id(), base_offset));
                } else {
                    pass.has_unreadable_segment = true;
                    cx.reads.set_suspect((p.id(), base_offset));
                    cx.events.report_corrupt(p.id(), base_offset);
                }
            }
        }
        pass.cursor = Cursor::first(p, base_offset, cursor.end);
    }
}
