//! The rounds of one partition of a schedule.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::ids::random_topic_id;
use corelog_base::io::LogLevel;
use corelog_base::job::POLL_INTERVAL;
use corelog_base::types::{Instant, Micros, Offset};
use corelog_partition::rpc::{Call, CallId, CallOwner};
use corelog_partition::{Commit, CommitPoint, Fetched, PartitionId, ReadId, WriteKind};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::{HEADER_LEN, RecordBatch};
use corelog_wire::schedule::{DeliveredRange, Round};

use super::Shared;
use super::checkpoint::{Checkpoint, Delivered, Position};
use super::entry::Entry;
use super::index::{Index, Scan};
use super::scanner::Scanner;
use super::target::{PRODUCER_ID_BIT, Target, partition_in};
use crate::context::Context;
use crate::runtime::validated;

/// The memory of a round's records, unless it has only one.
const ROUND_BYTES_MAX: usize = 2 << 20;
/// The time between the starts of two rounds, unless the first was full. It keeps the target's batches from being tiny.
const ROUND_INTERVAL: Micros = Micros::from_millis(10);
/// The time after a round at which a checkpoint records its end, unless the next round does.
const CLOSING_DELAY: Micros = Micros::from_millis(100);
/// The longest sleep, and so the time within which a step of the wall clock is noticed.
const SLEEP_MAX: Micros = Micros::from_secs(1);
/// The wait after a failure. It doubles with each further one, up to [`SLEEP_MAX`].
const BACKOFF_MIN: Micros = Micros::from_millis(10);
/// The number of consecutive failures that is logged. Fewer occur in any fail-over.
const FAILURES_LOGGED: u32 = 10;
/// The number of delivered ranges from which the backlog is worked off before newer records are read.
const RANGES_MAX: usize = 16;

/// The state of the last checkpoint's round.
#[derive(Debug)]
enum Phase {
    /// There is none, or all its batches are committed.
    Idle,
    /// An earlier leader began it, and its records are being read again.
    Restoring(Round),
    Sending(Sending),
}

/// The batches of a round that are not committed yet, by partition of the target.
#[derive(Debug)]
struct Sending {
    round: Round,
    /// The end of the round's checkpoint, until that is committed.
    checkpoint: Option<CommitPoint>,
    unsent: BTreeMap<i32, Vec<Entry>>,
    sent: BTreeMap<CallId, (i32, Vec<Entry>)>,
}

/// Tracks the time up to which the index knows all committed records.
///
/// Only records that were due by then are delivered. A record therefore cannot overtake one with an earlier due time, or
/// escape its cancellation, just because the index has not read that yet.
#[derive(Debug, Default)]
struct ReadTime {
    reached_ms: Option<i64>,
    /// The high watermark at some later time.
    next: Option<(Offset, i64)>,
}

impl ReadTime {
    fn update(&mut self, scanned: Offset, high_watermark: Offset, now_ms: i64) {
        if scanned >= high_watermark {
            self.reached_ms = Some(now_ms);
            self.next = None;
            return;
        }
        if let Some((_, at_ms)) = self.next.take_if(|(offset, _)| scanned >= *offset) {
            self.reached_ms = Some(at_ms);
        }
        self.next.get_or_insert((high_watermark, now_ms));
    }

    fn is_new(&self) -> bool {
        self.reached_ms.is_none() && self.next.is_none()
    }

    /// Returns the last position that may be delivered. The clock may have been set back since the last update.
    fn last_due(&self, now_ms: i64) -> Option<Position> {
        self.reached_ms.map(|reached_ms| Position::end_of(reached_ms.min(now_ms)))
    }
}

/// A loaded partition.
#[derive(Debug)]
pub(super) struct SchedulePartition {
    log: PartitionId,
    scanner: Scanner,
    read_time: ReadTime,
    /// The last checkpoint in the log.
    checkpoint: Checkpoint,
    /// The records that the index must ignore. Includes those of a round that is being sent.
    delivered: Delivered,
    phase: Phase,
    /// The producer id and epoch of this leader's last round.
    producer: Option<(i64, i16)>,
    /// The earliest time for a new round, and for the checkpoint that ends the last one.
    next_round_at: Instant,
    closing_at: Instant,
    /// The failures since the last finished round, and the end of the wait after the last of them.
    failures: u32,
    retry_at: Instant,
}

impl SchedulePartition {
    pub(super) fn new(cx: &Context<'_>, log: PartitionId, checkpoint: Checkpoint) -> Self {
        let configured_ms = cx.partitions.replica(log).config().schedule.delay_ms;
        let delay_ms = checkpoint.round.map_or(configured_ms, |round| round.range.delay_ms);
        Self {
            log,
            scanner: Scanner::new(log, checkpoint.start, delay_ms),
            read_time: ReadTime::default(),
            delivered: checkpoint.delivered.clone(),
            phase: checkpoint.round.map_or(Phase::Idle, Phase::Restoring),
            checkpoint,
            producer: None,
            next_round_at: Instant::ZERO,
            closing_at: Instant::ZERO,
            failures: 0,
            retry_at: Instant::ZERO,
        }
    }

    fn index(&self) -> &Index {
        &self.scanner.index
    }

    pub(super) fn has_open_batch(&self) -> bool {
        self.scanner.has_open_batch()
    }

    pub(super) fn handle_read(&mut self, read: ReadId, result: &Result<Fetched, ErrorCode>) {
        self.scanner.handle_read(read, result);
    }

    pub(super) fn handle_call_result(
        &mut self,
        cx: &mut Context<'_>,
        shared: &mut Shared,
        id: CallId,
        code: ErrorCode,
    ) {
        let Phase::Sending(sending) = &mut self.phase else { return };
        let Some((partition, entries)) = sending.sent.remove(&id) else { return };
        if code != ErrorCode::NONE {
            sending.unsent.insert(partition, entries);
            return self.back_off(cx, &format!("partition {partition} of its target failed with {code}"));
        }

        shared.stats.delivered += entries.len() as u64;
        for entry in &entries {
            let late_ms = cx.now.wall_ms.saturating_sub(entry.ready_ms).max(0);
            shared.stats.lateness.record(Micros::from_millis(late_ms.unsigned_abs()).0);
        }
    }

    /// Does a bounded amount of work. Returns the time at which to continue, unless an event comes first.
    pub(super) fn advance(&mut self, cx: &mut Context<'_>, shared: &mut Shared) -> Instant {
        let now = cx.now.monotonic;
        let has_scanned = self.scan(cx, shared).unwrap_or_else(|code| {
            self.back_off(cx, &format!("reading its log failed with {code}"));
            false
        });

        if self.scanner.has_open_batch() {
            return now;
        }

        let mut deadline = self.retry_at;
        if now >= self.retry_at {
            deadline = self.deliver(cx, shared).unwrap_or_else(|reason| {
                self.back_off(cx, &reason);
                self.retry_at
            });
        }
        if self.scanner.awaits_worker() {
            deadline = deadline.min(now + POLL_INTERVAL);
        }
        if has_scanned { now } else { deadline.min(now + SLEEP_MAX) }
    }

    fn back_off(&mut self, cx: &mut Context<'_>, reason: &str) {
        // The batches of a round tend to fail together.
        if cx.now.monotonic < self.retry_at {
            return;
        }
        self.retry_at = cx.now.monotonic + Micros(BACKOFF_MIN.0 << self.failures.min(16)).min(SLEEP_MAX);
        self.failures = self.failures.saturating_add(1);

        if self.failures == FAILURES_LOGGED && cx.partitions.exists(self.log) {
            let replica = cx.partitions.replica(self.log);
            let message = format!("schedule {}-{} is delayed: {reason}", replica.topic(), replica.index());
            cx.log(LogLevel::Warn, message);
        }
    }

    /// Advances both scans of the index. Returns whether either made progress.
    fn scan(&mut self, cx: &mut Context<'_>, shared: &mut Shared) -> Result<bool, ErrorCode> {
        self.scanner.continue_batch(cx, shared, &self.delivered);
        if self.scanner.has_open_batch() {
            return Ok(true);
        }

        let replica = cx.partitions.replica(self.log);
        let high_watermark = replica.offsets().high_watermark;
        let scanned = self.index().scanned();

        // A restored round must see exactly the log that its first leader saw, and must fit into the window.
        let (end, budget) = match &self.phase {
            Phase::Restoring(round) => {
                let end = Offset(round.range.end_offset).min(replica.last_stable_offset());
                (end, shared.budget.max(2 * ROUND_BYTES_MAX))
            }
            _ if self.is_tail_paused(cx.now.wall_ms) => (scanned, shared.budget),
            Phase::Idle | Phase::Sending(_) => (replica.last_stable_offset(), shared.budget),
        };
        self.scanner.index.set_budget(budget);
        let mut has_scanned = self.scanner.step(cx, shared, Scan::Tail, scanned..end, &self.delivered)?;
        if self.scanner.has_open_batch() {
            return Ok(true);
        }
        self.scanner.publish_placement(cx);

        let index = &mut self.scanner.index;
        self.read_time.update(index.scanned(), high_watermark, cx.now.wall_ms);
        let needs_refill = match &self.phase {
            Phase::Restoring(round) => index.scanned() >= end && index.complete() <= Position::last_of(&round.range),
            Phase::Idle | Phase::Sending(_) => self.read_time.reached_ms.is_some() && index.is_half_empty(),
        };
        if needs_refill {
            index.start_refill();
        }
        if let Some(range) = index.refill_range() {
            has_scanned |= self.scanner.step(cx, shared, Scan::Refill, range, &self.delivered)?;
        }
        Ok(has_scanned)
    }

    /// Returns whether overdue records must go first, because a steady flow of new ones could keep a refill from ending, or
    /// add a delivered range with every round.
    fn is_tail_paused(&self, now_ms: i64) -> bool {
        let Some(last_due) = self.read_time.last_due(now_ms) else { return false };
        match self.index().next_records().next() {
            Some((position, _)) => position <= last_due && self.delivered.range_count() >= RANGES_MAX,
            None => self.index().complete() <= last_due,
        }
    }

    /// Advances the current round, or starts the next. Returns the time at which to continue, or the reason for a failure.
    fn deliver(&mut self, cx: &mut Context<'_>, shared: &mut Shared) -> Result<Instant, String> {
        if let Phase::Restoring(round) = self.phase {
            let index = self.index();
            if index.scanned().0 < round.range.end_offset || index.complete() <= Position::last_of(&round.range) {
                return Ok(Instant::MAX);
            }
            self.take_round(round, None);
        }
        if !self.send(cx, shared) {
            return Ok(Instant::MAX);
        }

        // Nothing is in flight, so every record that is not in the index is finished for any later leader too.
        let start = self.scanner.index.trim();
        cx.partitions.set_retention_floor(self.log, start);

        let delay_ms = cx.partitions.replica(self.log).config().schedule.delay_ms;
        if delay_ms != self.index().delay_ms() {
            self.rebuild_index(start, delay_ms);
        }
        if self.read_time.is_new() {
            // No event would start the scan of a rebuilt index.
            return Ok(cx.now.monotonic);
        }
        self.start_round(cx, shared, start)
    }

    /// Sends the batches of the current round that are not in flight. Returns whether the round is over.
    fn send(&mut self, cx: &mut Context<'_>, shared: &mut Shared) -> bool {
        let Phase::Sending(sending) = &mut self.phase else { return true };
        sending.checkpoint.take_if(|point| cx.partitions.commit_status(*point) == Commit::Committed);
        if sending.checkpoint.is_some() {
            return false;
        }

        if sending.unsent.is_empty() {
            if !sending.sent.is_empty() {
                return false;
            }
            self.phase = Phase::Idle;
            self.closing_at = cx.now.monotonic + CLOSING_DELAY;
            self.failures = 0;
            return true;
        }

        let Some(topic) = cx.metadata.image().topic_by_id(sending.round.target_id) else {
            // The target was deleted, so the round's records are pending again.
            self.phase = Phase::Idle;
            self.checkpoint.round = None;
            self.delivered = self.checkpoint.delivered.clone();
            self.rebuild_index(self.checkpoint.start, self.index().delay_ms());
            return true;
        };
        let target = Target::new(cx.config, topic);
        for (partition, entries) in core::mem::take(&mut sending.unsent) {
            let batch = target.build_batch(&sending.round, &entries, cx.now.wall_ms);
            let call = cx.calls.send(CallOwner::Schedules, target.id, partition, Call::DeliverScheduled { batch });
            shared.calls.insert(call, self.log);
            sending.sent.insert(call, (partition, entries));
        }
        false
    }

    fn rebuild_index(&mut self, start: Offset, delay_ms: i64) {
        self.scanner = Scanner::new(self.log, start, delay_ms);
        self.read_time = ReadTime::default();
    }

    /// Starts a round if records are due. All records below `start` are finished.
    fn start_round(&mut self, cx: &mut Context<'_>, shared: &Shared, start: Offset) -> Result<Instant, String> {
        let now = cx.now.monotonic;
        let next = self.index().next_records().next().map(|(position, _)| position);
        let last_due = self.read_time.last_due(cx.now.wall_ms);
        let Some(last_due) = last_due.filter(|last_due| next.is_some_and(|next| next <= *last_due)) else {
            return self.wait(cx, start, next);
        };
        if now < self.next_round_at {
            return Ok(self.next_round_at);
        }

        let target = match Target::of(cx.config, cx.metadata.image(), cx.partitions.replica(self.log)) {
            Ok(target) => target,
            Err(reason) => return self.wait(cx, start, None).and(Err(reason)),
        };
        let (producer_id, producer_epoch) = match self.producer {
            Some((id, epoch)) if epoch < i16::MAX => (id, epoch + 1),
            _ => (new_producer_id(cx, self.log), 0),
        };
        let range = DeliveredRange::default();
        let mut round =
            Round { range, target_id: target.id, target_partitions: target.partitions, producer_id, producer_epoch };
        let last = self.last_of_round(&round, &target, last_due, ROUND_BYTES_MAX.min(shared.budget));
        round.range = DeliveredRange {
            end_offset: self.index().scanned().0,
            delay_ms: self.index().delay_ms(),
            last_due_ms: last.due_ms,
            last_offset: last.offset.0,
        };

        let point = self.append_checkpoint(cx, start, Some(round))?;
        self.producer = Some((producer_id, producer_epoch));
        self.next_round_at = if last == last_due { now + ROUND_INTERVAL } else { now };
        self.take_round(round, Some(point));
        Ok(Instant::MAX)
    }

    /// Records the end of the last round if it is time to, and returns when there is more to do. `next` is the next record.
    fn wait(&mut self, cx: &mut Context<'_>, start: Offset, next: Option<Position>) -> Result<Instant, String> {
        // A later leader would repeat the round, by when the target may have forgotten its producer.
        let now = cx.now.monotonic;
        if self.checkpoint.round.is_some() && now >= self.closing_at {
            self.append_checkpoint(cx, start, None)?;
        }
        let closing_at = if self.checkpoint.round.is_some() { self.closing_at } else { Instant::MAX };

        // A record that is due already waits for a scan, and with that for an event.
        let remaining_ms = next.map_or(0, |next| next.due_ms.saturating_sub(cx.now.wall_ms));
        if remaining_ms <= 0 {
            return Ok(closing_at);
        }
        Ok(closing_at.min(now.saturating_add(Micros::from_millis(remaining_ms.unsigned_abs()))))
    }

    /// Returns the last position of a new round: `last_due`, or that of the last record that fits.
    fn last_of_round(&self, round: &Round, target: &Target, last_due: Position, memory_max: usize) -> Position {
        let batch_bytes_max = target.batch_bytes_max();
        let mut batch_bytes = BTreeMap::new();
        let mut memory = 0;
        let mut last = None;
        for (position, entry) in self.index().next_records().take_while(|(position, _)| *position <= last_due) {
            let bytes = batch_bytes.entry(partition_in(round, entry)).or_insert(HEADER_LEN);
            *bytes += entry.encoded_bytes_max();
            memory += entry.memory();
            if *bytes > batch_bytes_max || memory > memory_max {
                return last.unwrap_or(position);
            }
            last = Some(position);
        }

        // A range that reaches the present includes the earlier ones, however overdue its own records are.
        if last_due < self.index().complete() { last_due } else { last.expect("a record is due") }
    }

    fn append_checkpoint(
        &mut self,
        cx: &mut Context<'_>,
        start: Offset,
        round: Option<Round>,
    ) -> Result<CommitPoint, String> {
        let failed = |code: ErrorCode| format!("appending a checkpoint failed with {code}");
        let checkpoint = Checkpoint { start, delivered: self.delivered.clone(), round };
        let bytes = checkpoint.to_batch(cx.now.wall_ms);
        let (batch, _) = RecordBatch::split_from(&bytes).expect("the builder produces a valid batch");

        let mut leader = cx.partitions.leader(self.log).expect("only a leader is advanced");
        let admitted = leader.admit(cx.now.monotonic, WriteKind::Coordinator).map_err(|error| failed(error.code()))?;
        if !leader.has_capacity(bytes.len()) {
            return Err(failed(ErrorCode::REQUEST_TIMED_OUT));
        }
        leader.append(cx.now, admitted, &batch, &validated(&batch)).map_err(|error| failed(error.code()))?;

        self.checkpoint = checkpoint;
        Ok(leader.commit_point())
    }

    /// Moves the records of the last checkpoint's round out of the index.
    fn take_round(&mut self, round: Round, checkpoint: Option<CommitPoint>) {
        let mut unsent: BTreeMap<i32, Vec<Entry>> = BTreeMap::new();
        while let Some(entry) = self.scanner.index.take_until(Position::last_of(&round.range)) {
            unsent.entry(partition_in(&round, &entry)).or_default().push(entry);
        }
        self.delivered.insert(round.range, self.checkpoint.start);
        self.phase = Phase::Sending(Sending { round, checkpoint, unsent, sent: BTreeMap::new() });
    }

    fn in_flight(&self) -> impl Iterator<Item = &Entry> {
        let sending = if let Phase::Sending(sending) = &self.phase { Some(sending) } else { None };
        let batches = sending.into_iter().flat_map(|it| it.unsent.values().chain(it.sent.values().map(|it| &it.1)));
        batches.flatten()
    }

    pub(super) fn memory(&self) -> usize {
        self.index().memory() + self.in_flight().map(Entry::memory).sum::<usize>()
    }

    pub(super) fn pending(&self) -> u64 {
        self.index().pending() + self.in_flight().count() as u64
    }

    /// Returns the Unix time since which the next record could have been delivered.
    pub(super) fn oldest_ready_ms(&self) -> Option<i64> {
        let next = self.index().next_records().next().map(|(_, entry)| entry);
        self.in_flight().chain(next).map(|entry| entry.ready_ms).min()
    }
}

/// Returns a producer id that no other leader of any schedule has used, with overwhelming probability.
fn new_producer_id(cx: &Context<'_>, log: PartitionId) -> i64 {
    let replica = cx.partitions.replica(log);
    let topic = u128::from_be_bytes(replica.topic_id().0);
    let leadership = i64::from(replica.index()) << 32 | i64::from(replica.leader_epoch().0);

    // The time tells apart the runs of a sole replica that has lost the end of its log.
    let mut hash = 0;
    for part in [(topic >> 64) as i64, topic as i64, leadership, replica.offsets().log_end.0, cx.now.wall_ms] {
        hash = u128::from_be_bytes(random_topic_id(&mut (hash ^ part as u64)).0) as u64;
    }
    PRODUCER_ID_BIT | (hash as i64 & (PRODUCER_ID_BIT - 1))
}
