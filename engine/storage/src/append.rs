//! The append path of leaders and followers, and the advance of each log's durable end offset.
//!
//! Invariants: an append enters the tail cache and a journal commit in the same call, so recovery reproduces the
//! in-memory state. The durable end offset passes a batch only after its commit has reached the batch's durability
//! level.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;
use corelog_base::types::{Instant, LeaderEpoch, Micros, Now, Offset};
use corelog_wire::record_batch::{self, ControlType, HeaderPatch, RecordBatch, TimestampType, Validated};

use crate::disk_space::DiskSpace;
use crate::high_watermarks::HighWatermarks;
use crate::journal::{EntryKind, EntryLocation, Journal, NewEntry};
use crate::log::partition_log::{JournalLocation, NewBatch, PartitionLog};
use crate::log::producer_state::{BatchKind, LastWrite, ProducerBatch, SequenceCheck};
use crate::log::segment::can_span;
use crate::log_table::LogTable;
use crate::producer_limit::ProducerLimit;
use crate::refusals::Refusals;
use crate::tail_cache::TailCache;
use crate::writeback::WriteBack;
use crate::{
    AckPoint, AppendError, Appended, Durability, FollowerAppendError, JournalWatermarks, LogEvents, Marker, PartitionId,
};

/// Position of the CRC in a record batch header.
const CRC_FIELD: Range<usize> = 17..21;

/// `flush.ms` and `flush.messages` values from here on mean never. A deadline in microseconds could overflow.
const FLUSH_NEVER: u64 = u64::MAX / 2_000;

/// The way in which a batch's bytes get into its commit.
#[derive(Clone, Copy)]
enum PayloadRoute {
    /// The batch is copied into the commit buffer.
    Copied,
    /// The journal writes the batch's whole blocks from the tail cache, so the entry follows the append to the tail.
    ZeroCopy,
    /// Like [`Self::ZeroCopy`], but as several entries, which may span commits and files.
    Fragmented,
}

impl PayloadRoute {
    #[inline(always)]
    fn of(journal: &Journal, size: usize) -> Self {
        if size > journal.geometry().whole_batch_max() {
            Self::Fragmented
        } else if journal.is_zero_copy(size) {
            Self::ZeroCopy
        } else {
            Self::Copied
        }
    }
}

/// A batch whose header has its final offsets and leader epoch.
struct StampedBatch<'a> {
    new: NewBatch,
    /// The header and the records. A leader patches a copy of the header, so they need not be adjacent.
    pieces: [&'a [u8]; 2],
    leader_epoch: LeaderEpoch,
    /// The number of records, for `flush.messages`.
    records: u64,
    /// The base offset, if compaction has removed records from the batch or directly before it.
    after_gap: Option<Offset>,
    /// Whether its producer wrote it at an unknown earlier time.
    is_historic: bool,
}

/// The time of an append, and the parts of the store that it borrows besides the log.
pub(crate) struct AppendContext<'a> {
    pub(crate) now: Now,
    pub(crate) journal: &'a mut Journal,
    pub(crate) tails: &'a mut TailCache,
    pub(crate) disk: &'a mut DiskSpace,
    pub(crate) producer_limit: &'a mut ProducerLimit,
    pub(crate) refusals: &'a mut Refusals,
    pub(crate) write_back: &'a mut WriteBack,
    pub(crate) events: &'a mut LogEvents,
}

/// Appends batches and tracks them until they reach their durability level.
pub(crate) struct Appender {
    /// Partitions whose durable end may advance once a journal sequence is synced.
    awaiting_durable: VecDeque<(u64, PartitionId)>,
    /// Likewise, once a sequence is written.
    awaiting_written: VecDeque<(u64, PartitionId)>,
    /// Scratch buffer, empty between appends.
    slices: Vec<Bytes>,
    /// Deadline for the journal sync required by `flush.ms`.
    pub(crate) flush_due: Option<Instant>,
    pub(crate) high_watermarks: HighWatermarks,
    /// The journal's progress as last reported.
    pub(crate) reached: JournalWatermarks,
}

impl Appender {
    pub(crate) fn new(reached: JournalWatermarks) -> Self {
        Self {
            awaiting_durable: VecDeque::new(),
            awaiting_written: VecDeque::new(),
            slices: Vec::new(),
            flush_due: None,
            high_watermarks: HighWatermarks::default(),
            reached,
        }
    }

    /// See [`crate::LogStore::append`]. With `is_reserved`, the free disk space is not checked.
    #[inline]
    pub(crate) fn append(
        &mut self,
        partitions: &mut LogTable,
        id: PartitionId,
        batch: &RecordBatch<'_>,
        validated: &Validated,
        is_reserved: bool,
        cx: &mut AppendContext<'_>,
    ) -> Result<Appended, AppendError> {
        assert!(validated.size == batch.size(), "the validation result belongs to this batch");
        assert!(validated.last_offset_delta >= 0, "a batch spans at least one offset");

        let producer = ProducerBatch::of(batch);
        let partition = &partitions[id];
        assert!(partition.durable_end <= partition.log_end, "the durable end does not exceed the log end");

        if let Some(producer) = producer {
            match partition.producers.check(producer) {
                Ok(SequenceCheck::New) => {}
                // Offset commits have no sequence. Their number is limited by that of the open transactions.
                Ok(SequenceCheck::UnknownProducer) if producer.base_sequence < 0 => {}
                Ok(SequenceCheck::UnknownProducer) => {
                    cx.refusals.check_first_batch(cx.now.monotonic, partition, producer)?;
                    cx.refusals.check(cx.now.monotonic, partition, producer)?;
                    if !cx.producer_limit.admits(partition) {
                        return Err(AppendError::TooManyProducers);
                    }
                }
                // The original may not be durable yet, so the retry waits for everything appended so far.
                Ok(SequenceCheck::Duplicate(original)) => {
                    return Ok(Appended {
                        base_offset: original.base_offset,
                        log_append_time_ms: append_time(partition, original.timestamp_ms),
                        log_start_offset: partition.first_offset(),
                        ack: partition.durable_at,
                    });
                }
                // After a fail-over, a client may send any number of batches to the new leader while an earlier one awaits
                // its timeout at the old one. It would retry that batch until its delivery timeout.
                Err(_) if partition.is_replicated && partition.producers.is_earlier_duplicate(producer) => {
                    let ack = partition.durable_at;
                    let log_start_offset = partition.first_offset();
                    return Ok(Appended { base_offset: Offset::NONE, log_append_time_ms: -1, log_start_offset, ack });
                }
                Err(error @ (AppendError::OutOfOrderSequence(..) | AppendError::NewEpochSequence(_))) => {
                    // The gap is not the producer's fault if this or an earlier leader refused the preceding batch.
                    let expected = if let AppendError::OutOfOrderSequence(_, expected) = error { expected } else { 0 };
                    cx.refusals.handle_gap(cx.now.monotonic, partition, producer, expected);
                    cx.refusals.check(cx.now.monotonic, partition, producer)?;
                    return Err(error);
                }
                Err(error) => return Err(error),
            }
        }

        if validated.is_transactional
            && partition.open_transaction(validated.producer_id).is_none()
            && !cx.producer_limit.can_open(partitions, partition.topic_id())
        {
            return Err(AppendError::TooManyTransactions);
        }
        if !is_reserved {
            cx.disk.check_append(validated.size)?;
        }
        if lacks_journal_files(cx.journal, validated.size) {
            return Err(AppendError::DiskFull);
        }

        let partition = &mut partitions[id];
        let base_offset = partition.log_end;
        let leader_epoch = partition.leader_epoch();
        let patch = HeaderPatch {
            base_offset: base_offset.0,
            leader_epoch: leader_epoch.0,
            timestamp: validated.timestamp_patch,
        };
        let header = record_batch::patched_header(batch, &patch);
        let crc = u32::from_be_bytes(header[CRC_FIELD].try_into().expect("the field has four bytes"));
        let pieces: [&[u8]; 2] = [&header, batch.payload()];
        let new = NewBatch {
            size: u32::try_from(validated.size).expect("a frame is shorter than 2^31"),
            last_offset_delta: validated.last_offset_delta,
            max_timestamp_ms: validated.max_timestamp,
            max_timestamp_delta: validated.offset_delta_of_max_timestamp,
            crc,
            producer,
        };

        partition.counts.produce_requests += 1;
        if partition.is_replicated {
            cx.events.appended.push(id);
        }
        let records = validated.record_count.unsigned_abs().into();
        partition.counts.bytes_in += u64::from(new.size);
        partition.counts.records_in += records;

        let stamped = StampedBatch { new, pieces, leader_epoch, records, after_gap: None, is_historic: false };
        Ok(self.store(partition, stamped, cx))
    }

    /// Appends a marker that passed the checks of [`crate::LogStore::append_marker`].
    pub(crate) fn append_marker(
        &mut self,
        log: &mut PartitionLog,
        marker: Marker,
        cx: &mut AppendContext<'_>,
    ) -> Appended {
        let Marker { producer_id, producer_epoch, coordinator_epoch, .. } = marker;
        let outcome = if marker.is_commit { ControlType::Commit } else { ControlType::Abort };
        let mut bytes = record_batch::end_transaction_marker(
            outcome,
            producer_id,
            producer_epoch.0,
            coordinator_epoch,
            cx.now.wall_ms,
        );

        let leader_epoch = log.leader_epoch();
        let timestamp = log.config.log_append_time.then_some((TimestampType::LogAppendTime, cx.now.wall_ms));
        let patch = HeaderPatch { base_offset: log.log_end.0, leader_epoch: leader_epoch.0, timestamp };
        let (unstamped, _) = RecordBatch::split_from(&bytes).expect("a marker is a valid batch");
        let header = record_batch::patched_header(&unstamped, &patch);
        bytes[..header.len()].copy_from_slice(&header);
        let (batch, _) = RecordBatch::split_from(&bytes).expect("a marker is a valid batch");

        if log.is_replicated {
            cx.events.appended.push(log.id());
        }

        let stamped = StampedBatch {
            new: NewBatch::of(&batch),
            pieces: [batch.header(), batch.payload()],
            leader_epoch,
            records: 1,
            after_gap: None,
            is_historic: false,
        };
        self.store(log, stamped, cx)
    }

    /// See [`crate::LogStore::append_as_follower`] and [`Self::append`].
    #[inline]
    pub(crate) fn append_as_follower(
        &mut self,
        log: &mut PartitionLog,
        batch: &RecordBatch<'_>,
        is_reserved: bool,
        cx: &mut AppendContext<'_>,
    ) -> Result<Appended, FollowerAppendError> {
        let base = Offset(batch.base_offset());
        let next = Offset(batch.next_offset());
        let leader_epoch = LeaderEpoch(batch.partition_leader_epoch());

        if !batch.has_valid_crc() {
            return Err(FollowerAppendError::Checksum);
        }
        if base < log.log_end || base == next || !can_span(base, next) {
            return Err(FollowerAppendError::Offset);
        }
        let oldest_epoch = log.epochs.latest().unwrap_or(LeaderEpoch(0));
        if !(oldest_epoch..=log.leader_epoch()).contains(&leader_epoch) {
            return Err(FollowerAppendError::LeaderEpoch);
        }
        if batch.size() > log.config.stored_batch_bytes_max() || !cx.journal.geometry().can_hold(batch.size()) {
            return Err(FollowerAppendError::TooLarge);
        }

        if lacks_journal_files(cx.journal, batch.size()) {
            return Err(FollowerAppendError::DiskFull);
        }
        if !is_reserved {
            cx.disk.check_append(batch.size()).map_err(|_| FollowerAppendError::DiskFull)?;
        }
        if cx.producer_limit.is_full_for_followers()
            && batch.producer_id() >= 0
            && batch.base_sequence() >= 0
            && !log.producers.contains(batch.producer_id())
        {
            return Err(FollowerAppendError::TooManyProducers);
        }

        // A batch that is committed without this replica, or imported, may be of any age.
        let is_historic = base < log.replicated_end() || log.config.is_migrating;
        let is_sparse = base > log.log_end || i64::from(batch.record_count()) < next - base;
        let after_gap = is_sparse.then_some(base);

        // Index entries have 32-bit relative offsets, so a wide gap needs a new segment.
        if base > log.log_end && !can_span(log.active().base_offset, next) {
            cx.tails.roll_at(log, base, cx.now.wall_ms);
        }

        let new = NewBatch::of(batch);
        let records = batch.record_count().unsigned_abs().into();
        let pieces = [batch.header(), batch.payload()];
        Ok(self.store(log, StampedBatch { new, pieces, leader_epoch, records, after_gap, is_historic }, cx))
    }

    /// Adds a batch to the journal and the tail. Inlined with its steps, so that the leader's path has no gap handling.
    #[inline(always)]
    fn store(&mut self, log: &mut PartitionLog, batch: StampedBatch<'_>, cx: &mut AppendContext<'_>) -> Appended {
        assert!(!log.is_truncating(), "nothing is appended during a truncation");

        // The journal entry names the batch's segment and offsets, so these are settled first.
        if log.is_roll_due(&batch.new, cx.now.wall_ms) {
            cx.tails.roll(log, cx.now.wall_ms);
        }
        if let Some(offset) = batch.after_gap {
            log.skip_to(offset);
        }
        let base_offset = log.log_end;

        let level = settle_durability(log, &batch, cx.producer_limit);
        if level != Durability::Fsync {
            self.schedule_flush(cx.now.monotonic, log.config.flush_ms);
        }

        let location = self.journal(log, &batch, level, cx);
        account(log, &batch.new, location.ordinal, cx);

        // Clear sequences already reached, so that this acknowledgement does not queue after unrelated ones.
        log.durable_at = self.reached.remaining(log.durable_at);
        match level {
            Durability::Fsync => push_once(&mut self.awaiting_durable, (location.sequence, log.id())),
            Durability::Write => push_once(&mut self.awaiting_written, (location.sequence, log.id())),
            Durability::Memory => self.advance(log, cx.events),
        }

        Appended {
            base_offset,
            log_append_time_ms: append_time(log, batch.new.max_timestamp_ms),
            log_start_offset: log.first_offset(),
            ack: log.durable_at,
        }
    }

    /// Writes a batch to the open commit and to the tail. Returns its first journal file and its last commit.
    #[inline(always)]
    fn journal(
        &mut self,
        log: &mut PartitionLog,
        batch: &StampedBatch<'_>,
        level: Durability,
        cx: &mut AppendContext<'_>,
    ) -> EntryLocation {
        let StampedBatch { ref new, ref pieces, leader_epoch, after_gap, is_historic, .. } = *batch;
        let size = new.size as usize;
        let base_offset = log.log_end;

        // The tail records each batch's location in the journal, so that is reserved first.
        let entry = NewEntry {
            kind: if after_gap.is_some() { EntryKind::SparseRecords } else { EntryKind::Records },
            level,
            topic_id: log.topic_id().0,
            partition: log.index(),
            leader_epoch,
            base_offset,
            last_offset: base_offset + i64::from(new.last_offset_delta),
            segment_base_offset: log.active().base_offset,
            payload_crc: new.crc,
        };
        let route = PayloadRoute::of(cx.journal, size);
        let mut location = match route {
            PayloadRoute::Copied => cx.journal.append_inlined(entry, pieces),
            PayloadRoute::ZeroCopy => cx.journal.reserve_zero_copy(size),
            PayloadRoute::Fragmented => cx.journal.reserve_fragment(),
        };

        let last_write =
            if is_historic { LastWrite::Before(cx.now.monotonic) } else { LastWrite::At(cx.now.monotonic) };
        let journaled = JournalLocation {
            ordinal: location.ordinal,
            position: location.position,
            sequence: location.sequence,
            level,
            leader_epoch,
            last_write,
        };
        let position = log.active().len;
        let producers_before = log.producers.len();
        cx.tails.append(log, new, journaled, pieces, cx.now.wall_ms);
        cx.producer_limit.add(log, log.producers.len() - producers_before);

        match route {
            PayloadRoute::Copied => {}
            PayloadRoute::ZeroCopy => self.journal_zero_copy(log, &entry, position, size, cx.journal),
            PayloadRoute::Fragmented => {
                location.sequence = journal_fragments(log, &entry, position, size, cx.journal);
            }
        }
        location
    }

    /// Ensures a journal sync within `flush_ms` milliseconds.
    #[inline(always)]
    fn schedule_flush(&mut self, now: Instant, flush_ms: u64) {
        if flush_ms < FLUSH_NEVER {
            let due_at = now + Micros::from_millis(flush_ms);
            self.flush_due = Some(self.flush_due.map_or(due_at, |due| due.min(due_at)));
        }
    }

    /// Completes the reserved entry of the newest batch, which has `size` bytes at `position` of its segment.
    #[inline(always)]
    fn journal_zero_copy(
        &mut self,
        log: &mut PartitionLog,
        entry: &NewEntry,
        position: u64,
        size: usize,
        journal: &mut Journal,
    ) {
        log.tail.slices(entry.segment_base_offset, position, position + size as u64, &mut self.slices);
        log.tail.set_last_position(journal.push_zero_copy(entry, position, &self.slices));

        // A remaining reference would keep the chunk from being reused.
        self.slices.clear();
    }

    /// Advances a log's durable end offset as far as the journal has reached.
    fn advance(&mut self, log: &mut PartitionLog, events: &mut LogEvents) {
        if log.advance_durable_end(self.reached) {
            if log.is_replicated {
                let committed = log.committed_end();
                self.high_watermarks.set(log, committed);
            }
            events.advanced.push(log.id());
        }
    }

    /// Advances the durable end offsets that were waiting for the journal to reach `reached`.
    #[inline]
    pub(crate) fn handle_progress(
        &mut self,
        reached: JournalWatermarks,
        partitions: &mut LogTable,
        events: &mut LogEvents,
    ) {
        self.reached = reached;
        while let Some((_, id)) = self.awaiting_durable.pop_front_if(|(sequence, _)| *sequence <= reached.durable) {
            if let Some(log) = partitions.get_mut(id) {
                self.advance(log, events);
            }
        }
        while let Some((_, id)) = self.awaiting_written.pop_front_if(|(sequence, _)| *sequence <= reached.written) {
            if let Some(log) = partitions.get_mut(id) {
                self.advance(log, events);
            }
        }
    }
}

/// Counts a batch towards `flush.messages` and the open transactions, and returns the durability level that it needs.
#[inline(always)]
fn settle_durability(
    log: &mut PartitionLog,
    batch: &StampedBatch<'_>,
    producer_limit: &mut ProducerLimit,
) -> Durability {
    let mut level = log.next_durability(batch.records);
    match batch.new.producer {
        None | Some(ProducerBatch { kind: BatchKind::Idempotent, .. }) => {}
        Some(ProducerBatch { kind: BatchKind::Transactional, producer_id, base_sequence, .. }) => {
            // An offset commit has no sequence. It must not be lost if the transaction's records survive.
            if base_sequence < 0 {
                level = Durability::Fsync;
            }
            producer_limit.add_open(log.open_transaction(producer_id).is_none().into());
        }
        Some(ProducerBatch { kind: BatchKind::Marker { .. }, .. }) => {
            log.unstable_markers.drop_before(log.committed_end());
            // The coordinator does not resend an acknowledged marker, so losing it would leave the transaction open.
            level = Durability::Fsync;
        }
    }
    level
}

/// Reports a stored batch, which begins in journal file `ordinal`, to the refusals, the disk space and write-back.
#[inline(always)]
fn account(log: &mut PartitionLog, new: &NewBatch, ordinal: u64, cx: &mut AppendContext<'_>) {
    if !cx.refusals.is_empty()
        && let Some(producer) = new.producer
    {
        cx.refusals.handle_append(log, producer);
    }

    cx.disk.available = cx.disk.available.saturating_sub(new.size.into());
    if log.tracked_ordinal != ordinal {
        log.tracked_ordinal = ordinal;
        cx.write_back.track(ordinal, log.id());
    }
}

/// Journals the newest batch, which has `size` bytes at `position` of its segment, as fragments. Returns the sequence of
/// the last commit.
#[cold]
fn journal_fragments(
    log: &mut PartitionLog,
    entry: &NewEntry,
    position: u64,
    size: usize,
    journal: &mut Journal,
) -> u64 {
    let (sequence, fragments) = journal.append_fragments(entry, (position, size), |from, to| {
        let mut slices = Vec::new();
        log.tail.slices(entry.segment_base_offset, from, to, &mut slices);
        slices
    });

    // The batch was appended with the sequence of its first fragment, but recovery needs all of them.
    log.tail.set_last_fragments(sequence, fragments);
    log.durable_at = log.durable_at.and(AckPoint::of(sequence, entry.level));
    sequence
}

/// Returns whether a batch was admitted only because the disk has no space for the journal files that it needs.
fn lacks_journal_files(journal: &Journal, bytes: usize) -> bool {
    bytes > journal.geometry().whole_batch_max() && !journal.has_capacity_for_batch(bytes)
}

/// Queues `item` unless it repeats the last one, as consecutive batches of a partition in one commit do.
fn push_once(queue: &mut VecDeque<(u64, PartitionId)>, item: (u64, PartitionId)) {
    if queue.back() != Some(&item) {
        queue.push_back(item);
    }
}

/// Returns the `log_append_time_ms` of a Produce response.
fn append_time(partition: &PartitionLog, now_ms: i64) -> i64 {
    if partition.config.log_append_time { now_ms } else { -1 }
}
