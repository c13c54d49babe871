//! The log store: all partition logs of a shard on one journal.

use alloc::boxed::Box;
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::config::{CleanerConfig, SegmentReads, TopicConfig};
use corelog_base::ids::Ids;
use corelog_base::io::{Action, CommitPhase, IoResult, OpId, OpOwner, StorageTask};
use corelog_base::limits;
use corelog_base::metrics::{CommitStats, ConditionalCounts, EpochBumpCounts, LogCounts, LogStats};
use corelog_base::types::{Instant, LeaderEpoch, Micros, Now, Offset, Principal, ProducerEpoch};
use corelog_metadata::remote::RemoteLog;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;
use corelog_wire::record_batch::{InvalidRecords, RecordBatch, Validated};

use crate::append::{AppendContext, Appender};
use crate::compaction::repair::{self, Patch, RepairEvent, RepairRequest};
use crate::compaction::{CleanerStats, CompactionContext, Compactor};
use crate::disk_space::DiskSpace;
use crate::handover::ReleasedLog;
use crate::index_repair::RepairContext;
use crate::job_slots::JobSlots;
use crate::journal::Journal;
use crate::log::aborted_search::AbortedSearch;
use crate::log::partition_log::PartitionLog;
use crate::log::producer_state::{ProducerBatch, ProducerState};
use crate::log::segment::OFFSET_MAX;
use crate::log_dirs::LogDirs;
use crate::log_table::LogTable;
use crate::moves::{FutureReplica, MoveContext, Moves};
use crate::producer_limit::ProducerLimit;
use crate::read::{ReadContext, Reads};
use crate::recompression::RecompressionBudget;
use crate::refusals::{Refusals, RefusedTopic};
use crate::removal::Removals;
use crate::repairs::Repairs;
use crate::retention::{Retention, RetentionContext, log_start_entry};
use crate::scheduler::Scheduler;
use crate::scrub::Integrity;
use crate::submit::Io;
use crate::tail_cache::{TailAccounts, TailCache};
use crate::truncation::{Change, TruncationContext, Truncations};
use crate::writeback::{StoreStatus, WriteBack, WriteBackContext};
use crate::{
    AbortedTransaction, AckPoint, AppendError, Appended, FollowerAppendError, JournalWatermarks, LogEvents, LogLimits,
    Lookup, MARKER_BYTES, Marker, PartitionId, Read, ReadId, ReadOwner, ReadRequest, Reserve, Slices, StorageError,
    TimestampTarget, TruncateError, Volume,
};

/// Journal commits that ending a transaction may take: a prepare record and a marker, each with a closing commit.
const COMMITS_PER_OPEN_TRANSACTION: usize = 4;

/// Returns the producer fields of a batch's first record, if it has a sequence. The batch need not be valid.
fn first_record(batch: &RecordBatch<'_>) -> Option<ProducerBatch> {
    ProducerBatch::new(batch.producer_id(), ProducerEpoch(batch.producer_epoch()), batch.base_sequence(), 0)
}

/// Owns the journal, the partition logs and their background tasks.
///
/// In each iteration the shard delivers requests and I/O completions, calls [`Self::advance_watermarks`], drains
/// [`Self::take_events`], and then calls [`Self::poll`].
pub struct LogStore {
    /// The block size of the disk in bytes.
    block: usize,
    ids: Ids,
    journal: Journal,
    /// The applied metadata offset, which journal commits and checkpoints record.
    metadata_offset: u64,
    partitions: LogTable,
    appender: Appender,
    tails: TailCache,
    disk: DiskSpace,
    slots: JobSlots,
    scheduler: Scheduler,
    producer_limit: ProducerLimit,
    refusals: Refusals,
    write_back: WriteBack,
    retention: Retention,
    removals: Removals,
    reads: Reads,
    repairs: Repairs,
    compactor: Compactor,
    truncations: Truncations,
    moves: Moves,
    /// See [`Self::take_awaited`].
    pub(crate) awaited: Vec<(TopicId, i32)>,
    pub(crate) was_journal_torn: bool,
    events: LogEvents,
    counts: LogCounts,
    commits: CommitStats,
    /// Placement of new partitions, and the space of each log directory.
    pub log_dirs: LogDirs,
    /// Limits the admission of produce requests, which charge it.
    pub recompression: RecompressionBudget,
}

/// Borrows the fields of the store that make up a task's context.
///
/// A method would borrow the whole store, including the task that receives the context.
macro_rules! context {
    (Io, $store:ident, $actions:ident) => {
        Io { ids: &mut $store.ids, actions: &mut *$actions, scheduler: &mut $store.scheduler, block: $store.block }
    };
    ($name:ident { $($field:ident),* }, $store:ident, $actions:ident) => {
        &mut $name { io: context!(Io, $store, $actions), $($field: &mut $store.$field),* }
    };
    (Append, $store:ident, $now:ident) => {
        &mut AppendContext {
            now: $now,
            journal: &mut $store.journal,
            tails: &mut $store.tails,
            disk: &mut $store.disk,
            producer_limit: &mut $store.producer_limit,
            refusals: &mut $store.refusals,
            write_back: &mut $store.write_back,
            events: &mut $store.events,
        }
    };
    (Read, $($args:tt)*) => { context!(ReadContext { events }, $($args)*) };
    (Repair, $($args:tt)*) => { context!(RepairContext { partitions, journal, slots, removals, reads, write_back, events }, $($args)*) };
    (Retention, $($args:tt)*) => { context!(RetentionContext { partitions, tails, removals, reads }, $($args)*) };
    (Move, $($args:tt)*) => {
        context!(MoveContext { partitions, slots, removals, reads, compactor, log_dirs }, $($args)*)
    };
    (WriteBack, $($args:tt)*) => {
        context!(WriteBackContext { partitions, journal, tails, disk, slots, removals, reads, events }, $($args)*)
    };
    (Truncation, $($args:tt)*) => {
        context!(
            TruncationContext {
                partitions, journal, tails, slots, removals, write_back, producer_limit, compactor, events
            },
            $($args)*
        )
    };
    (Compaction, $($args:tt)*) => {
        context!(
            CompactionContext { partitions, journal, tails, disk, slots, removals, reads, write_back, events },
            $($args)*
        )
    };
}

impl LogStore {
    /// Creates an empty store on a started journal.
    pub(crate) fn new(
        block: usize,
        ids: Ids,
        journal: Journal,
        limits: LogLimits,
        write_back: WriteBack,
        scheduler: Scheduler,
    ) -> Self {
        let reached = JournalWatermarks { written: journal.written_sequence(), durable: journal.durable_sequence() };
        let producer_limit = ProducerLimit::new(&limits);
        let tails = TailCache::new(limits.tail_bytes, block, journal.id());
        Self {
            block,
            ids,
            journal,
            metadata_offset: 0,
            partitions: LogTable::default(),
            appender: Appender::new(reached),
            tails,
            disk: DiskSpace::new(limits.reserve_bytes),
            slots: JobSlots::default(),
            scheduler,
            refusals: Refusals::new(producer_limit.limit.max(limits::PRODUCER_STATE_LIMIT_MIN)),
            retention: Retention::new(
                limits.retention_check_ms,
                limits.producer_expiration_ms,
                producer_limit.retry_window,
            ),
            producer_limit,
            removals: Removals::new(limits.syncfs_partitions_min),
            write_back,
            reads: Reads::new(limits.read_bytes, limits.segment_reads == SegmentReads::Splice),
            repairs: Repairs::new(limits.scrub, limits.seed),
            truncations: Truncations::default(),
            moves: Moves::default(),
            awaited: Vec::new(),
            was_journal_torn: false,
            compactor: Compactor::new(limits.cleaner, limits.cleaner_bytes, limits.seed),
            events: LogEvents::default(),
            counts: LogCounts::default(),
            commits: CommitStats::new(reached.written),
            log_dirs: LogDirs::default(),
            recompression: RecompressionBudget::default(),
        }
    }

    /// Looks up a partition stored on this shard.
    #[inline]
    pub fn find(&self, topic: TopicId, partition: i32) -> Option<PartitionId> {
        self.partitions.find(topic, partition)
    }

    /// Adds an empty partition.
    pub fn create(
        &mut self,
        topic_id: TopicId,
        topic: &str,
        index: i32,
        epoch: LeaderEpoch,
        config: TopicConfig,
    ) -> PartitionId {
        let id = PartitionId(u32::try_from(self.partitions.id_count()).expect("partition ids fit 32 bits"));
        let mut partition = PartitionLog::new(id, topic_id, topic.to_string(), index, self.block, config);
        partition.set_leader_epoch(epoch);
        partition.log_dir = self.log_dirs.place(topic_id, index);

        self.partitions.insert(partition);
        id
    }

    /// Returns a partition's log. Panics if it was removed.
    #[inline]
    pub fn partition(&self, id: PartitionId) -> &PartitionLog {
        &self.partitions[id]
    }

    /// Like [`Self::partition`], for modification.
    #[inline]
    pub(crate) fn partition_mut(&mut self, id: PartitionId) -> &mut PartitionLog {
        &mut self.partitions[id]
    }

    /// Whether the partition still exists.
    #[inline]
    pub fn exists(&self, id: PartitionId) -> bool {
        self.partitions.get(id).is_some()
    }

    /// Iterates over all partitions, except those that are being [taken over](Self::take_over).
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = &PartitionLog> {
        self.partitions.iter().filter(|log| !log.is_arriving)
    }

    /// Returns up to `count` partitions from the id `from` on, and the start of the next page if there is one.
    pub fn page(&self, from: usize, count: usize) -> (impl Iterator<Item = &PartitionLog>, Option<usize>) {
        let (logs, next) = self.partitions.page(from, count);
        (logs.filter(|log| !log.is_arriving), next)
    }

    /// Replaces a partition's topic configuration, effective from the next append.
    pub fn reconfigure(&mut self, id: PartitionId, config: TopicConfig) {
        self.partition_mut(id).config = config;
    }

    /// Sets a partition's segments in the object store, as recorded in the metadata. Returns whether they have changed.
    pub fn set_remote(&mut self, id: PartitionId, remote: Option<&Arc<RemoteLog>>) -> bool {
        self.partitions[id].set_remote(remote)
    }

    /// Counts `bytes` that a consumer has read from the object store.
    pub fn record_remote_read(&mut self, id: PartitionId, bytes: usize) {
        self.partitions[id].counts.record_fetch(Some(bytes));
    }

    /// Sets `producer.id.expiration.ms`.
    pub fn set_producer_expiration(&mut self, ms: u64) {
        self.retention.producer_expiration_ms = ms;
    }

    /// Replaces the compaction settings.
    pub fn set_cleaner(&mut self, config: CleanerConfig) {
        self.compactor.reconfigure(config);
    }

    /// Sets `corelog.journal.backlog.max.bytes`. A larger backlog is written back, whether or not the disk has spare bandwidth.
    pub fn set_backlog_limit(&mut self, bytes: u64) {
        self.write_back.set_backlog_limit(bytes);
    }

    /// Returns the compaction counters.
    pub fn cleaner_stats(&self) -> CleanerStats {
        self.compactor.stats()
    }

    /// Records a free space measurement, of which this shard may use `bytes`.
    pub fn set_free_bytes(&mut self, volume: Volume, bytes: u64, actions: &mut Vec<Action>) {
        // A failed write overrides the measurement, which does not reflect disk quotas.
        let bytes = if self.write_back.is_out_of_space() || self.journal.is_stuck() { 0 } else { bytes };

        // Write-back needs space for the dirty data, and for a part of the backlog before that frees journal files.
        let backlog = self.tails.backlog();
        let unwritten = self.tails.dirty_bytes() + backlog.bytes().min(backlog.copy_space(&self.journal));
        self.disk.update(volume, bytes.saturating_sub(unwritten), &mut self.journal, actions);
    }

    /// Extends the journal's reserve so that open transactions can end on a full disk: those with records on this shard, and
    /// those whose state it stores, which weigh as much as `coordinated` of the former.
    pub fn reserve_for_transactions(&mut self, coordinated: usize) {
        let open = coordinated + self.producer_limit.count_open(&self.partitions);
        self.journal.request_reserve(COMMITS_PER_OPEN_TRANSACTION * open);
    }

    /// See [`Journal::shrink`].
    pub fn shrink_journal(&mut self, now: Instant, delay: Micros, actions: &mut Vec<Action>) {
        if !self.slots.is_stopping {
            self.journal.shrink(now, delay, &mut self.ids, actions);
        }
    }

    /// Sets the leader epoch stamped on subsequent appends.
    pub fn set_leader_epoch(&mut self, id: PartitionId, leader_epoch: LeaderEpoch) {
        self.partitions[id].set_leader_epoch(leader_epoch);
    }

    /// Notes that this shard has become the leader of a partition, to whose previous leader batches may still be in flight.
    pub fn handle_leader_change(&mut self, now: Instant) {
        self.refusals.handle_leader_change(now);
    }

    /// Sets the applied metadata offset, which subsequent journal commits record.
    #[inline]
    pub fn set_metadata_offset(&mut self, offset: u64) {
        assert!(offset >= self.metadata_offset, "metadata is applied in order");
        self.metadata_offset = offset;
    }

    /// Returns the last measurement of the data directory's file system.
    pub fn volume(&self) -> Option<Volume> {
        self.disk.volume
    }

    /// Returns the last sequence that the journal has written, or `None` if it has nothing to write.
    #[inline]
    pub fn journal_progress(&self) -> Option<u64> {
        if self.journal.is_idle() { None } else { Some(self.journal.written_sequence()) }
    }

    /// Returns how long the fastest commit since the last call has taken, without the time that its size explains. An idle
    /// journal repeats its last value.
    pub fn take_commit_latency(&mut self, now: Instant) -> Micros {
        self.scheduler.commits.take_service_time(now)
    }

    /// Has an idle journal write an empty commit, which renews [`Self::take_commit_latency`].
    pub fn probe_disk(&mut self, now: Instant, actions: &mut Vec<Action>) {
        if !self.slots.is_stopping {
            self.journal.probe(now, self.metadata_offset, &mut self.ids, actions);
        }
    }

    /// Returns the bytes of all batches that were appended since startup.
    #[inline]
    pub fn appended_bytes(&self) -> u64 {
        self.tails.appended_bytes()
    }

    /// See [`Journal::commit_phase`].
    #[inline]
    pub fn commit_phase(&self) -> CommitPhase {
        self.journal.commit_phase()
    }

    /// Returns the minimum number of journal files.
    pub(crate) fn journal_files(&self) -> u32 {
        self.journal.files()
    }

    /// Returns the tail cache's running totals.
    pub fn tail_accounts(&self) -> TailAccounts {
        self.tails.accounts()
    }

    /// Returns the counters that belong to no live partition.
    #[inline]
    pub fn counts(&self) -> &LogCounts {
        &self.counts
    }

    /// Returns the journal's commit statistics.
    pub fn commits(&self) -> &CommitStats {
        &self.commits
    }

    /// Counts a failed produce request, and its size if that was the reason.
    pub fn record_rejected_produce(&mut self, topic: TopicId, partition: i32, oversized_bytes: usize) {
        if let Some(id) = self.find(topic, partition) {
            let counts = &mut self.partition_mut(id).counts;
            counts.produce_requests += 1;
            counts.failed_produce_requests += 1;
            counts.bytes_rejected += oversized_bytes as u64;
        }
    }

    /// Returns the counters of conditional produce.
    pub fn conditional_counts(&mut self) -> &mut ConditionalCounts {
        &mut self.counts.conditional
    }

    /// Returns the counters of warnings about raised producer epochs.
    pub fn epoch_bump_counts(&mut self) -> &mut EpochBumpCounts {
        &mut self.counts.epoch_bumps
    }

    /// Counts the validation failures of a produced batch.
    pub fn record_invalid(&mut self, invalid: &InvalidRecords) {
        self.counts.invalid.add(invalid);
    }

    /// Returns a snapshot of the store's metrics.
    pub fn stats(&self) -> LogStats {
        let journal = &self.journal;
        let volume = self.disk.volume;
        let jobs = self.slots.in_use() + self.write_back.syncs_in_flight() + self.removals.in_flight();

        LogStats {
            counts: self.counts,
            tail_bytes: self.tails.accounts().memory as u64,
            tail_bytes_max: self.tails.limit() as u64,
            dirty_bytes: self.tails.dirty_bytes(),
            write_back_jobs: jobs as u64,
            device: self.scheduler.stats(),
            commit_stall_us: self.scheduler.commits.stalled.0,
            read_bytes: self.reads.reserved_bytes() as u64,
            index_bytes: self.reads.index_bytes() as u64,
            reads: self.reads.counts,
            scrub: self.repairs.scrubber.stats,
            open_segments: self.reads.open_files() as u64,
            journal_files_used: journal.files_in_use() as u64,
            journal_files_max: journal.geometry().files_max as u64,
            journal_used_bytes: journal.bytes_in_use(),
            journal_file_bytes: journal.geometry().file_len,
            journal_written_bytes: journal.submitted_bytes(),
            backlog_bytes: self.tails.backlog().bytes(),
            backlog_files: journal.backlog_files() as u64,
            backlog_written_bytes: self.write_back.copied_bytes(),
            unerased_seconds: self.write_back.unerased_age().as_millis() / 1_000,
            backlog_read_bytes: self.reads.backlog_bytes(),
            journal_unwritten_bytes: journal.unwritten_bytes() as u64,
            is_disk_full: self.disk.is_full(),
            volume_free_bytes: volume.map_or(0, |volume| volume.free_bytes),
            volume_bytes: volume.map_or(0, |volume| volume.total_bytes),
        }
    }

    /// Returns whether the last write-back failed for lack of disk space.
    #[inline]
    pub fn is_out_of_space(&self) -> bool {
        self.write_back.is_out_of_space()
    }

    /// Like [`Self::is_out_of_space`], but false while an operation is in flight after which write-back may succeed.
    pub fn awaits_space(&self) -> bool {
        let is_writing = self.write_back.is_writing() || self.journal.is_writing() || self.removals.in_flight() > 0;
        self.is_out_of_space() && !is_writing
    }

    /// Returns whether a produce request of `bytes` can be processed now; otherwise the caller applies back-pressure. A
    /// full disk does not block: the append fails instead.
    #[inline]
    pub fn can_accept(&mut self, bytes: usize) -> bool {
        self.recompression.remaining() > 0 && self.has_capacity(bytes)
    }

    /// Like [`Self::can_accept`], but ignores the recompression budget.
    #[inline]
    pub fn has_capacity(&mut self, bytes: usize) -> bool {
        // Waiting would not help an append that lacks disk space, so it is admitted and then fails.
        if self.disk.available < bytes.max(1) as u64 {
            return true;
        }
        let is_fragmented = bytes > self.journal.geometry().whole_batch_max();
        if is_fragmented && !self.journal.request_files(bytes, self.disk.available) {
            return true;
        }

        self.has_buffer_space(bytes)
    }

    /// Returns whether the journal can ever have capacity for a batch of `bytes`.
    #[inline]
    pub fn can_hold(&self, bytes: usize) -> bool {
        self.journal.geometry().can_hold(bytes)
    }

    /// Holds `frame`, and with it the node's frame memory, while this shard is above its dirty limit.
    #[inline]
    pub fn hold_until_flushed(&mut self, frame: &Bytes) {
        self.tails.hold_frame(frame);
    }

    /// Like [`Self::has_capacity`], but also waits on a full disk, so that [`Self::append_marker`] and
    /// appends with [`Reserve::Allowed`] do not fail for lack of space.
    pub fn has_reserved_capacity(&mut self, bytes: usize) -> bool {
        if self.has_buffer_space(bytes) {
            return true;
        }

        // Leave half of the journal's reserve file for the entries that free space.
        let with_headroom = bytes + self.journal.geometry().payload_max() / 2;
        self.disk.available < bytes as u64 && self.journal.has_reserve(with_headroom)
    }

    /// Returns whether the disk is nearly full.
    #[inline]
    pub fn is_disk_low(&self) -> bool {
        self.disk.is_low()
    }

    /// Returns whether the tail cache and the journal, without its reserve file, have space for `bytes`.
    #[inline]
    pub fn has_buffer_space(&mut self, bytes: usize) -> bool {
        let admitted = self.tails.admitted_bytes(bytes);
        if !self.tails.has_room(admitted) {
            // Nothing else may trigger a write-back pass.
            self.write_back.request_capacity(admitted);
            return false;
        }

        self.journal.has_capacity_for_batch(bytes)
    }

    /// Assigns offsets to a validated batch and appends it. A duplicate returns the original's offset.
    ///
    /// A transactional batch, which the caller must have verified with its coordinator, opens or continues its producer's
    /// transaction. It needs no sequence.
    ///
    /// # Errors
    /// The producer's epoch, sequence or transaction state is invalid, a limit is reached, or the disk is full. Nothing is stored.
    pub fn append(
        &mut self,
        now: Now,
        id: PartitionId,
        batch: &RecordBatch<'_>,
        validated: &Validated,
        reserve: Reserve,
    ) -> Result<Appended, AppendError> {
        let is_reserved = reserve == Reserve::Allowed && self.has_reserved_capacity(batch.size());
        self.appender.append(&mut self.partitions, id, batch, validated, is_reserved, context!(Append, self, now))
    }

    /// Appends a marker, which ends the producer's transaction if it has one. It may use the space reserved on a full disk.
    ///
    /// # Errors
    /// The producer's or the coordinator's epoch is stale. [`AppendError::DiskFull`] occurs only without
    /// [`Self::has_reserved_capacity`] for [`MARKER_BYTES`]. Nothing is stored.
    pub fn append_marker(&mut self, now: Now, id: PartitionId, marker: Marker) -> Result<Appended, AppendError> {
        self.partitions[id].producers.check_marker(marker)?;
        if !self.has_reserved_capacity(MARKER_BYTES) {
            return Err(AppendError::DiskFull);
        }
        Ok(self.appender.append_marker(&mut self.partitions[id], marker, context!(Append, self, now)))
    }

    /// Records that a produced batch was refused with `code`, and may be sent again. The batches pipelined after it then get
    /// [`AppendError::FollowsRefusal`] until it is sent again. The partition need not exist yet.
    pub fn record_refusal(
        &mut self,
        now: Now,
        topic: RefusedTopic,
        index: i32,
        batch: &RecordBatch<'_>,
        code: ErrorCode,
    ) {
        if let Some(producer) = first_record(batch) {
            self.refusals.record(now.monotonic, topic, index, producer, code);
        }
    }

    /// Checks a batch that is about to be rejected for its sequence.
    ///
    /// # Errors
    /// It follows a refused batch.
    pub fn check_refusals(&mut self, now: Now, id: PartitionId, batch: &RecordBatch<'_>) -> Result<(), AppendError> {
        let Some(producer) = first_record(batch) else { return Ok(()) };
        self.refusals.check(now.monotonic, &self.partitions[id], producer)
    }

    /// Appends a batch from the leader unchanged, keeping its offsets and leader epoch. It may start above the log end, as
    /// in a compacted log. Producer sequences are recorded but not checked. The caller must first check [`Self::has_capacity`].
    /// A marker may always use the reserve.
    ///
    /// # Errors
    /// The batch is corrupt, out of order or too large, the producer limit is exceeded, or the disk is full. Nothing is stored.
    pub fn append_as_follower(
        &mut self,
        now: Now,
        id: PartitionId,
        batch: &RecordBatch<'_>,
        reserve: Reserve,
    ) -> Result<Appended, FollowerAppendError> {
        let may_use_reserve = reserve == Reserve::Allowed || batch.attributes().is_control();
        let is_reserved = may_use_reserve && self.has_reserved_capacity(batch.size());
        self.appender.append_as_follower(&mut self.partitions[id], batch, is_reserved, context!(Append, self, now))
    }

    /// Counts another cluster's batch, which a leader has stored with [`Self::append_as_follower`], as produced, and reports
    /// it for replication.
    pub fn record_import(&mut self, id: PartitionId, batch: &RecordBatch<'_>) {
        let log = &mut self.partitions[id];
        log.counts.bytes_in += batch.size() as u64;
        log.counts.records_in += u64::from(batch.record_count().unsigned_abs());
        if log.is_replicated && self.events.appended.last() != Some(&id) {
            self.events.appended.push(id);
        }
    }

    /// Returns whether the journal has reached `ack`.
    #[inline]
    pub fn reached(&self, ack: AckPoint) -> bool {
        self.appender.reached.is_reached(ack)
    }

    /// Reads whole batches from the tail cache, or starts a disk read.
    #[inline]
    pub fn read(&mut self, id: PartitionId, request: ReadRequest, actions: &mut Vec<Action>) -> Read {
        self.read_batches(id, request, None, actions)
    }

    /// Like [`Self::read`], but also finds the aborted transactions that overlap the batches. They are returned here, or as
    /// part of a pending read's result. `request.end` must not exceed the last stable offset.
    #[inline]
    pub fn read_committed(
        &mut self,
        id: PartitionId,
        request: ReadRequest,
        actions: &mut Vec<Action>,
    ) -> (Read, Vec<AbortedTransaction>) {
        let mut aborted = Vec::new();
        let read = self.read_batches(id, request, Some(&mut aborted), actions);
        (read, aborted)
    }

    /// Serves a read. `aborted` is set for `read_committed`, and is filled only if the result is immediate.
    fn read_batches(
        &mut self,
        id: PartitionId,
        request: ReadRequest,
        aborted: Option<&mut Vec<AbortedTransaction>>,
        actions: &mut Vec<Action>,
    ) -> Read {
        let ReadRequest { from, end, max_bytes, min_one_batch, .. } = request;
        let partition = &mut self.partitions[id];
        partition.counts.fetch_requests += u64::from(request.owner != ReadOwner::TimeLag);
        assert!(end <= partition.log_end, "the read bound does not exceed the log end");
        if from < partition.log_start || from > end {
            partition.counts.failed_fetch_requests += u64::from(!partition.is_remote_only(from));
            return Read::OutOfRange;
        }

        // Skip segments that compaction emptied.
        let segment = partition.segment_for(from);
        let at = segment.base_offset.max(from);
        if at >= end || at >= segment.next_offset || segment.len == 0 {
            return Read::Records { segments: Slices::new(), bytes: 0 };
        }

        if let Some((segments, bytes)) = partition.read_tail(at, end, max_bytes, min_one_batch) {
            partition.counts.bytes_out += if request.owner.is_copy() { 0 } else { bytes as u64 };
            self.counts.tail_hits += 1;
            if let Some(aborted) = aborted
                && bytes > 0
                && at < partition.producers.transactional_end
            {
                let mut search = AbortedSearch::new(at, partition.tail.end_of_read(at, bytes));
                assert!(search.advance(partition).is_none(), "the tail has the entries of its markers");
                *aborted = search.found;
            }
            return Read::Records { segments, bytes };
        }

        // The files are about to change. The client retries after it has refreshed its metadata.
        if partition.is_truncating() {
            return Read::Failed(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }

        self.counts.tail_misses += 1;
        self.tails.record_miss(partition, &request);
        let before = self.events.reads.len();
        let read = self.reads.fetch(partition, request, aborted.is_some(), context!(Read, self, actions));
        self.count_reads(id, request.owner.is_copy(), before);
        read
    }

    /// Counts the results of a partition's reads, which are the events from index `from` on.
    fn count_reads(&mut self, id: PartitionId, is_follower: bool, from: usize) {
        for (_, result) in &self.events.reads[from..] {
            let counts = &mut self.partitions[id].counts;
            let Ok(fetched) = result else {
                counts.record_fetch(None);
                continue;
            };

            let len = fetched.len();
            self.counts.segment_bytes += len as u64;
            self.reads.counts.zero_copy_bytes += (len - fetched.memory()) as u64;
            counts.record_fetch(Some(if is_follower { 0 } else { len }));
        }
    }

    /// Verifies all segments of a partition in the background. Call this again until the result is known.
    pub fn check_integrity(&mut self, now: Instant, id: PartitionId) -> Integrity {
        self.repairs.scrubber.check(now, id)
    }

    /// Starts the [`repair`] of a segment, which must exist. No other may be running.
    ///
    /// Returns false if the segment cannot be replaced yet. It is then being sealed, and the caller tries again later.
    pub fn begin_repair(&mut self, now: Now, request: RepairRequest, actions: &mut Vec<Action>) -> bool {
        let is_ready = !self.compactor.is_compacting(request.id)
            && repair::prepare(now, request, context!(Compaction, self, actions));
        if is_ready {
            self.compactor.repairer.begin(&self.partitions[request.id], request);
        }
        is_ready
    }

    /// Returns the next need or the end of the running repair.
    pub fn poll_repair(&mut self) -> Option<RepairEvent> {
        self.compactor.repairer.event.take()
    }

    /// Responds to [`RepairEvent::Wants`]. Has no effect if the repair has ended meanwhile.
    pub fn patch(&mut self, patch: Patch) {
        self.compactor.repairer.handle_patch(patch);
    }

    /// Finds a record by timestamp below offset `end`.
    pub fn lookup_timestamp(
        &mut self,
        id: PartitionId,
        owner: ReadOwner,
        target: TimestampTarget,
        end: Offset,
        actions: &mut Vec<Action>,
    ) -> Lookup {
        if self.partitions[id].is_truncating() {
            return Lookup::Failed(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
        self.reads.lookup(&self.partitions[id], owner, target, end, context!(Read, self, actions))
    }

    /// Like [`Self::begin_log_start`], but returns `None` if the journal is full.
    pub fn try_begin_log_start(&mut self, id: PartitionId, offset: Offset) -> Option<AckPoint> {
        if !self.journal.has_reserve(0) {
            return None;
        }
        Some(self.begin_log_start(id, offset))
    }

    /// Journals a new log start offset, which takes effect when the returned point is reached.
    pub fn begin_log_start(&mut self, id: PartitionId, offset: Offset) -> AckPoint {
        self.retention.begin_log_start(&mut self.partitions[id], offset, &mut self.journal)
    }

    /// First offset of the log.
    #[inline]
    pub fn log_start_offset(&self, id: PartitionId) -> Offset {
        self.partition(id).log_start
    }

    /// Returns the offset below which every batch has reached its durability level.
    #[inline]
    pub fn durable_end_offset(&self, id: PartitionId) -> Offset {
        self.partition(id).durable_end
    }

    /// Offset of the next record.
    #[inline]
    pub fn log_end_offset(&self, id: PartitionId) -> Offset {
        self.partition(id).log_end
    }

    /// The epoch in which this node leads the partition.
    #[inline]
    pub fn leader_epoch(&self, id: PartitionId) -> LeaderEpoch {
        self.partition(id).leader_epoch()
    }

    /// Starts reporting a partition's appends, and limits its high watermark to the recovered hint.
    pub fn begin_replication(&mut self, id: PartitionId) {
        let log = &mut self.partitions[id];
        log.is_replicated = true;
        log.set_replicated_end(log.high_watermark_hint.max(log.log_start));
    }

    /// Sets [`PartitionLog::replicated_end`], and reports the partition if that advances its high watermark.
    #[inline]
    pub fn set_replicated_end(&mut self, id: PartitionId, offset: Offset) {
        let log = &mut self.partitions[id];
        let previous = log.replicated_end();
        log.set_replicated_end(offset);
        if previous < log.committed_end() {
            self.events.advanced.push(id);
        }
        if log.is_replicated {
            self.set_high_watermark_hint(id, offset);
        }
    }

    /// Returns whether recovery has discarded an invalid commit at the end of the journal.
    pub fn was_journal_torn(&self) -> bool {
        self.was_journal_torn
    }

    /// Sets whether `retention.ms` and `retention.bytes` advance a partition's log start offset. At first they do.
    pub fn set_applies_retention(&mut self, id: PartitionId, applies: bool) {
        self.partitions[id].applies_retention = applies;
    }

    /// Returns the Unix time in milliseconds by which records expire. It follows a forward step of the wall clock only once that
    /// has lasted.
    pub fn expiry_time_ms(&self, now: Now) -> i64 {
        self.retention.clock.read(now)
    }

    /// Allows the records of a schedule below `offset` to be deleted.
    pub fn set_retention_floor(&mut self, id: PartitionId, offset: Offset) {
        self.partitions[id].retention_floor = offset;
    }

    /// Keeps compaction from removing the expired tombstones and markers from `offset` on, or lifts that restriction.
    #[inline]
    pub fn set_retained_from(&mut self, id: PartitionId, offset: Option<Offset>) {
        self.partitions[id].compaction.retained_from = offset;
    }

    /// Sets the smallest [`Self::producer_reserve`] among a partition's followers. Appends refuse new idempotent producers
    /// while its topic has that many states on this shard.
    #[inline]
    pub fn set_follower_producer_reserve(&mut self, id: PartitionId, reserve: Option<u32>) {
        self.partitions[id].follower_producer_reserve = reserve;
    }

    /// Charges to `user` what the batch of an idempotent producer is about to take from the reserves for producer states and
    /// open transactions.
    ///
    /// # Errors
    /// The user or the topic holds too much of a reserve, so the batch must not be appended.
    pub fn charge_producer(&mut self, id: PartitionId, batch: &Validated, user: &Principal) -> Result<(), AppendError> {
        self.producer_limit.charge(&self.partitions, id, batch, user)
    }

    /// Returns the number of producer states that are left for small topics, or `None` if the shard is below its limit.
    #[inline]
    pub fn producer_reserve(&self) -> Option<usize> {
        self.producer_limit.reserve()
    }

    /// Reports a partition in [`LogEvents::advanced`].
    #[inline]
    pub fn notify_advanced(&mut self, id: PartitionId) {
        self.events.advanced.push(id);
    }

    /// Records the high watermark for the next start, limited to the durable end offset.
    #[inline]
    pub fn set_high_watermark_hint(&mut self, id: PartitionId, offset: Offset) {
        let log = &mut self.partitions[id];
        let hint = offset.min(log.durable_end);
        self.appender.high_watermarks.set(log, hint);
    }

    /// Starts truncating the log so that `offset` becomes the log end offset (KIP-101). An offset within a batch is rounded
    /// down to its start; one at or above the log end changes nothing.
    ///
    /// The change is durable once [`LogEvents::truncated`] reports it. Until then, disk reads and timestamp lookups fail with
    /// `NOT_LEADER_OR_FOLLOWER`, and the caller must neither append nor move the log start offset. The caller must also fail
    /// the requests that await the [`AckPoint`] of a removed batch.
    ///
    /// # Errors
    /// [`TruncateError::BelowLogStart`] or [`TruncateError::InProgress`]. Other errors arrive with the event.
    pub fn truncate(
        &mut self,
        id: PartitionId,
        offset: Offset,
        actions: &mut Vec<Action>,
    ) -> Result<(), TruncateError> {
        let log = &self.partitions[id];
        let log_start = log.log_start_pending.map_or(log.log_start, |(pending, _)| pending);
        if offset < log_start {
            return Err(TruncateError::BelowLogStart);
        }
        if offset >= log.log_end && !log.is_truncating() {
            self.events.truncated.push((id, Ok(log.log_end)));
            return Ok(());
        }
        self.begin_change(id, Change::Truncate(offset), actions)
    }

    /// Starts deriving the producer state again, for a log that [needs it](PartitionLog::needs_rebuild). Completes like
    /// [`Self::truncate`].
    ///
    /// # Errors
    /// [`TruncateError::InProgress`]. Other errors arrive with the event.
    pub fn rebuild(&mut self, id: PartitionId, actions: &mut Vec<Action>) -> Result<(), TruncateError> {
        self.begin_change(id, Change::Rebuild, actions)
    }

    /// Starts no compaction of a log while `is_paused`.
    pub fn set_compaction_paused(&mut self, id: PartitionId, is_paused: bool) {
        self.partitions[id].compaction.is_paused = is_paused;
    }

    /// Starts discarding all records, producers and leader epochs, so that the log starts and ends at `offset`. Completes
    /// like [`Self::truncate`].
    ///
    /// # Errors
    /// [`TruncateError::OutOfRange`] or [`TruncateError::InProgress`].
    pub fn reset(&mut self, id: PartitionId, offset: Offset, actions: &mut Vec<Action>) -> Result<(), TruncateError> {
        if !(Offset(0)..=OFFSET_MAX).contains(&offset) {
            return Err(TruncateError::OutOfRange);
        }

        self.refusals.clear(&self.partitions[id]);
        self.begin_change(id, Change::Reset(offset), actions)
    }

    /// Like [`Self::reset`], but the log keeps `producers`: the state after the records before `offset`.
    ///
    /// # Errors
    /// As for [`Self::reset`].
    pub fn reset_with_producers(
        &mut self,
        id: PartitionId,
        offset: Offset,
        producers: ProducerState,
        actions: &mut Vec<Action>,
    ) -> Result<(), TruncateError> {
        self.reset(id, offset, actions)?;
        self.truncations.set_producers(id, producers);
        Ok(())
    }

    /// Allocates the id of a read or lookup that another component serves. It reports the result in [`Self::events_mut`].
    pub fn new_read_id(&mut self, owner: ReadOwner) -> ReadId {
        self.reads.new_id(owner)
    }

    /// Returns the events that the next [`Self::take_events`] returns.
    pub fn events_mut(&mut self) -> &mut LogEvents {
        &mut self.events
    }

    /// Starts replacing the log with an empty replica identified by the metadata offset `assigned_at`. Completes like
    /// [`Self::truncate`]. A replica created with its partition needs only [`Self::create`].
    ///
    /// # Errors
    /// [`TruncateError::StaleAssignment`] or [`TruncateError::InProgress`].
    pub fn assign_replica(
        &mut self,
        id: PartitionId,
        assigned_at: u64,
        actions: &mut Vec<Action>,
    ) -> Result<(), TruncateError> {
        if assigned_at <= self.partitions[id].assigned_at {
            return Err(TruncateError::StaleAssignment);
        }
        self.begin_change(id, Change::Create { assigned_at }, actions)
    }

    /// Starts removing the replica of a partition that still exists, so that a later replica inherits nothing. Completes
    /// like [`Self::truncate`], followed by [`LogEvents::removed`]. A deleted topic needs only [`Self::remove`].
    ///
    /// # Errors
    /// [`TruncateError::InProgress`].
    pub fn drop_replica(&mut self, id: PartitionId, actions: &mut Vec<Action>) -> Result<(), TruncateError> {
        self.begin_change(id, Change::Drop, actions)
    }

    /// Starts flushing a log and sealing it, so that another shard can [take it over](Self::take_over) under `identity`, which
    /// must exceed its current one. Cancels a move to another log directory.
    ///
    /// On success, the log is in [`LogEvents::removed`] and [`Self::poll_released`]. A failure is reported as for
    /// [`Self::truncate`], whose rules apply meanwhile.
    ///
    /// # Errors
    /// [`TruncateError::InProgress`].
    pub fn release(&mut self, id: PartitionId, identity: u64, actions: &mut Vec<Action>) -> Result<(), TruncateError> {
        self.begin_change(id, Change::Release { identity }, actions)?;
        self.moves.cancel(id);
        Ok(())
    }

    /// Returns a log whose release is complete.
    #[inline]
    pub fn poll_released(&mut self) -> Option<ReleasedLog> {
        self.partitions.released.unsent.pop()
    }

    /// Drops the state of a released log from later checkpoints, because another shard has journaled `identity`.
    pub fn confirm_release(&mut self, key: (TopicId, i32), identity: u64) {
        // Only a checkpoint ends this shard's claim on the files of its backlog.
        if self.partitions.released.confirm(key, identity).is_some_and(|state| !state.backlog.is_empty()) {
            self.write_back.request_checkpoint();
        }
    }

    /// Starts taking over a log that another shard has released. Completes like [`Self::truncate`], and is empty until then.
    pub fn take_over(
        &mut self,
        now: Now,
        released: ReleasedLog,
        epoch: LeaderEpoch,
        config: TopicConfig,
    ) -> PartitionId {
        let (topic_id, index) = released.key();
        let id = self.create(topic_id, &released.state.topic, index, epoch, config);

        let log = &mut self.partitions[id];
        log.is_arriving = true;
        log.is_taken_over = true;
        log.log_dir = released.log_dir;
        log.appended_ms = now.wall_ms;
        // The files must be removed if the topic is deleted, but a checkpoint must not have this log yet.
        log.has_partial_dir = released.state.has_dir;
        self.truncations.take_over(log, released.state);
        id
    }

    /// Returns the partitions that this shard owns, and whose log recovery has found on another shard.
    pub fn take_awaited(&mut self) -> Vec<(TopicId, i32)> {
        core::mem::take(&mut self.awaited)
    }

    /// Queues a change of a log, and fails the disk reads whose files it may remove.
    fn begin_change(
        &mut self,
        id: PartitionId,
        change: Change,
        actions: &mut Vec<Action>,
    ) -> Result<(), TruncateError> {
        if self.partitions[id].is_truncating() {
            return Err(TruncateError::InProgress);
        }

        self.truncations.add(&mut self.partitions[id], change);
        self.reads.remove_partition(id, ErrorCode::NOT_LEADER_OR_FOLLOWER, context!(Read, self, actions));
        Ok(())
    }

    /// Starts moving a replica to the log directory with this number (KIP-113), and cancels any earlier move of it. The log
    /// stays fully usable. A move that fails is logged, and leaves the replica where it is.
    pub fn move_replica(&mut self, id: PartitionId, log_dir: u8) {
        if !self.slots.is_stopping {
            self.moves.add(&self.partitions[id], log_dir);
        }
    }

    /// Iterates over the moves in progress.
    pub fn future_replicas(&self) -> impl Iterator<Item = FutureReplica> {
        self.moves.futures(&self.partitions)
    }

    /// Sets `replica.alter.log.dirs.io.max.bytes.per.second`, which limits the moves of all shards together.
    pub fn set_move_rate(&mut self, bytes_per_second: Option<u64>) {
        self.moves.set_rate(bytes_per_second, &self.log_dirs.move_throttle);
    }

    /// Removes a partition. Its directory is deleted once no I/O is in flight on it.
    pub fn remove(&mut self, id: PartitionId, actions: &mut Vec<Action>) {
        if let Some(partition) = self.forget(id, actions) {
            self.removals.remove_dir(&partition);
        }
    }

    /// Removes a partition, and leaves its files.
    fn forget(&mut self, id: PartitionId, actions: &mut Vec<Action>) -> Option<Box<PartitionLog>> {
        let mut partition = self.partitions.remove(id)?;
        self.counts.removed.add(&partition.counts);
        self.refusals.clear(&partition);
        self.producer_limit.request_scan();

        // Waiters must not be woken to read a removed partition.
        self.events.advanced.retain(|advanced| *advanced != id);
        self.events.appended.retain(|appended| *appended != id);
        self.events.corrupt.retain(|corrupt| corrupt.id != id);
        self.events.removed.push(id);

        self.reads.remove_partition(id, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, context!(Read, self, actions));
        self.tails.discard(&mut partition);
        Some(partition)
    }

    /// Routes an I/O completion to the task that started it.
    ///
    /// # Errors
    /// The on-disk state is unknown and the process must exit.
    pub fn handle_completion(
        &mut self,
        now: Now,
        op: OpId,
        result: IoResult,
        actions: &mut Vec<Action>,
    ) -> Result<(), StorageError> {
        let OpOwner::Storage(task) = op.owner() else { panic!("{op:?} was not started by the log store") };
        let Some(result) = self.scheduler.handle_completion(task, op, result) else { return Ok(()) };
        match task {
            StorageTask::Journal | StorageTask::Preparation => {
                let is_known = self.journal.completed(op, &result, &mut self.ids, actions)?;
                assert!(is_known, "the journal tracks its operations");
            }
            StorageTask::WriteBack | StorageTask::Backlog => {
                self.write_back.handle_completion(now.monotonic, op, result, context!(WriteBack, self, actions))?
            }
            StorageTask::Compaction => {
                self.compactor.handle_completion(now, op, result, context!(Compaction, self, actions))?
            }
            StorageTask::IndexRepair => {
                self.repairs.handle_rebuild_completion(now.monotonic, op, result, context!(Repair, self, actions))
            }
            StorageTask::Removal => self.removals.handle_completion(op, result, &mut context!(Io, self, actions)),
            StorageTask::Read => self.read_completed(op, result, actions),
            StorageTask::Truncation => {
                self.truncations.handle_completion(now, op, result, context!(Truncation, self, actions))?
            }
            StorageTask::Scrub => {
                self.repairs.scrubber.handle_completion(now.monotonic, op, result, context!(Repair, self, actions))
            }
            StorageTask::Move => self.moves.handle_completion(now.monotonic, result, context!(Move, self, actions))?,
            StorageTask::Close => {}
        }
        Ok(())
    }

    fn read_completed(&mut self, op: OpId, result: IoResult, actions: &mut Vec<Action>) {
        let Some((id, is_follower)) = self.reads.reader_of(op) else {
            return self.reads.handle_unclaimed(op, result, context!(Read, self, actions));
        };
        let before = self.events.reads.len();
        self.reads.handle_completion(&self.partitions[id], op, result, context!(Read, self, actions));
        self.count_reads(id, is_follower, before);
    }

    /// Submits the journal commit of this iteration and advances the background tasks.
    ///
    /// Retention, compaction and pending timestamp lookups only touch offsets below [`PartitionLog::committed_end`].
    pub fn poll(&mut self, now: Now, actions: &mut Vec<Action>) {
        self.disk.report_if_full(actions);
        self.retention.poll(now, &mut self.partitions, &mut self.journal);
        self.producer_limit.poll(now, &mut self.partitions, actions);
        self.refusals.poll(now.monotonic);
        self.appender.high_watermarks.poll(now.monotonic, &mut self.partitions, &mut self.journal);
        // Compaction precedes write-back: shutdown waits for the job to end, which may not trigger another poll.
        let expiry_time = Now { wall_ms: self.expiry_time_ms(now), ..now };
        self.compactor.poll(expiry_time, context!(Compaction, self, actions));
        self.retention.trim_deferred(now, context!(Retention, self, actions));
        self.poll_truncations(now, actions);
        if !self.moves.is_idle() {
            self.moves.poll(now.monotonic, context!(Move, self, actions));
        }
        self.removals.poll(&mut context!(Io, self, actions));

        // Write-back precedes the journal, so that the entries that it carries are part of this iteration's commit.
        self.poll_write_back(now, actions);
        self.poll_journal(now.monotonic, actions);
        self.advance_watermarks(now, actions);

        self.tails.evict(now.monotonic, &mut self.partitions);
        self.repairs.poll(now.monotonic, context!(Repair, self, actions));

        let mut claimed_bytes = 0;
        while let Some((op, result)) = self.reads.poll_claimed(&mut claimed_bytes) {
            self.read_completed(op, result, actions);
        }
        self.reads.poll(now.monotonic, &self.partitions, context!(Read, self, actions));
        if self.reads.has_backlog_jobs() {
            self.poll_backlog_reads(actions);
        }

        if self.scheduler.is_due(now.monotonic) {
            self.poll_scheduler(now.monotonic, actions);
        }
    }

    /// Advances the reads from the journal, and continues the jobs that have their bytes.
    #[inline(never)]
    fn poll_backlog_reads(&mut self, actions: &mut Vec<Action>) {
        self.reads.poll_backlog(&self.partitions, &self.journal, context!(Read, self, actions));
        while let Some((id, is_follower)) = self.reads.next_backlog_job() {
            let before = self.events.reads.len();
            self.reads.advance_backlog_job(&self.partitions[id], context!(Read, self, actions));
            self.count_reads(id, is_follower, before);
        }
    }

    /// Starts the queued I/O that is due.
    #[inline(never)]
    fn poll_scheduler(&mut self, now: Instant, actions: &mut Vec<Action>) {
        let mut demand = self.write_back.demand(&self.journal, &self.tails);
        demand.is_urgent |= self.slots.is_stopping || !self.truncations.is_idle();
        self.scheduler.poll(now, demand, actions);
    }

    #[inline]
    fn poll_truncations(&mut self, now: Now, actions: &mut Vec<Action>) {
        if self.truncations.is_idle() {
            return;
        }
        self.truncations.poll(now, context!(Truncation, self, actions));
        while let Some(id) = self.truncations.dropped.pop() {
            self.remove(id, actions);
        }
        while let Some(id) = self.truncations.released.pop() {
            self.forget(id, actions);
        }
    }

    #[inline]
    fn poll_write_back(&mut self, now: Now, actions: &mut Vec<Action>) {
        let status = StoreStatus {
            metadata_offset: self.metadata_offset,
            is_replacing: self.compactor.is_replacing() || self.truncations.blocks_checkpoint(),
            may_close: self.slots.is_stopping && self.are_tasks_idle(),
        };

        // Held frames keep the node from receiving, so no blocked append would request the pass that releases them.
        if self.tails.poll_held_frames() {
            self.write_back.request_capacity(1);
        }

        self.write_back.poll(now.monotonic, status, context!(WriteBack, self, actions));
    }

    /// Returns whether the tasks other than write-back, removals and the journal can cause no further I/O.
    fn are_tasks_idle(&self) -> bool {
        self.compactor.is_idle()
            && self.repairs.is_idle()
            && self.reads.is_idle()
            && self.truncations.is_idle()
            && self.moves.is_idle()
    }

    /// Submits the entries of this iteration, with a sync if `flush.ms` requires one.
    #[inline]
    fn poll_journal(&mut self, now: Instant, actions: &mut Vec<Action>) {
        if self.appender.flush_due.is_some_and(|due_at| due_at <= now) {
            self.appender.flush_due = None;
            self.journal.request_sync(&mut self.ids, actions);
        }

        self.journal.submit_pending(now, self.metadata_offset, &mut self.ids, actions);
        self.commits.submitted(self.journal.submitted_sequence(), now);
        self.journal.close_if_idle(now, self.metadata_offset, &mut self.ids, actions);

        let journal = &mut self.journal;
        if journal.submitted_sequence() > self.scheduler.commits.submitted_sequence {
            let times = self.scheduler.handle_commits(
                now,
                journal.submitted_sequence(),
                journal.submitted_bytes(),
                journal.is_newest_recycled(),
            );
            journal.set_commit_times(times);
        }
    }

    /// Advances the durable end offsets and log start offsets that were waiting for the journal.
    pub fn advance_watermarks(&mut self, now: Now, actions: &mut Vec<Action>) {
        let reached =
            JournalWatermarks { written: self.journal.written_sequence(), durable: self.journal.durable_sequence() };
        if reached == self.appender.reached {
            return;
        }

        self.scheduler.handle_progress(now.monotonic, reached);
        self.commits.durable(reached.durable, now.monotonic);
        self.events.acks = true;

        self.appender.handle_progress(reached, &mut self.partitions, &mut self.events);
        self.retention.handle_durable(
            now,
            reached.durable,
            &mut self.events.advanced,
            context!(Retention, self, actions),
        );
    }

    /// Starts shutdown: write back, checkpoint, finalize the active segments and close the journal.
    pub fn begin_stop(&mut self) {
        self.slots.is_stopping = true;
        self.retention.stop();
        self.appender.high_watermarks.stop();
        self.moves.wake_at = None;
        self.write_back.begin_stop();
    }

    /// Returns whether [`Self::begin_stop`] was called. Logs must no longer be changed.
    #[inline]
    pub fn is_stopping(&self) -> bool {
        self.slots.is_stopping
    }

    /// Returns whether shutdown is complete.
    #[inline]
    pub fn is_stopped(&self) -> bool {
        self.write_back.is_stopped()
    }

    /// Returns whether [`Self::take_events`] would return any event.
    #[inline]
    pub fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    /// Resets the per-iteration budget of timestamp lookups.
    #[inline]
    pub fn reset_lookup_budget(&mut self) {
        self.reads.reset_lookup_budget();
    }

    /// Takes the events since the last call.
    #[inline]
    pub fn take_events(&mut self) -> LogEvents {
        core::mem::take(&mut self.events)
    }

    /// Recycles the allocation returned by [`Self::take_events`].
    #[inline]
    pub fn recycle_events(&mut self, events: LogEvents) {
        if self.events.is_empty() {
            self.events = events.cleared();
        }
    }

    /// Returns the monotonic time by which [`Self::poll`] must be called.
    pub fn next_deadline(&self) -> Option<Instant> {
        let deadlines = [
            self.repairs.next_deadline(),
            self.retention.next_deadline(),
            self.journal.next_deadline(),
            self.write_back.next_deadline(),
            self.compactor.next_deadline(),
            self.appender.flush_due,
            self.appender.high_watermarks.next_deadline(),
            self.reads.next_deadline(),
            self.truncations.retry_at,
            self.moves.wake_at,
            self.scheduler.next_deadline(),
        ];
        Instant::earliest(deadlines)
    }

    /// Journals a log start offset that recovery advanced.
    pub(crate) fn write_log_start(&mut self, id: PartitionId) {
        let partition = &self.partitions[id];
        self.journal.append(log_start_entry(partition, partition.log_start), &[]);
    }

    /// Starts a write-back pass, which ends in a checkpoint.
    pub fn request_checkpoint(&mut self) {
        self.write_back.request_checkpoint();
    }

    /// Resumes the deletions that the previous process may not have finished, of segments and in the journal.
    pub(crate) fn resume_deletions(&mut self) {
        self.partitions.has_deleted_records = true;
        self.retention.resume_trims(&mut self.partitions, &mut self.tails);
    }

    /// Allocates and faults in the tail cache's memory up front.
    pub(crate) fn prefault_memory(&mut self) {
        self.tails.prefault(self.block);
    }

    /// Adds a replayed partition to the memory accounting and the write-back schedule.
    pub(crate) fn account_recovered(&mut self, id: PartitionId) {
        self.tails.add(&mut self.partitions[id]);
        let partition = &self.partitions[id];
        self.producer_limit.add(partition, partition.producers.len());
        self.producer_limit.add_open(partition.producers.open_transactions());

        // No journal file may be recycled while it holds an unflushed batch of the partition.
        let mut ordinals: Vec<u64> = partition.unflushed().map(|batch| batch.ordinal).collect();
        ordinals.dedup();
        if ordinals.is_empty() && partition.flushed.segment != partition.active().base_offset {
            // After accepted data loss, a segment may need sealing although it has no unflushed batch.
            ordinals.push(self.journal.oldest_ordinal().unwrap_or(0));
        }
        for ordinal in ordinals {
            self.write_back.track(ordinal, id);
        }
    }
}
