//! In-memory state of one partition's log. It performs no I/O.
//!
//! Invariants:
//! - log start <= durable end <= log end.
//! - The flushed offset covers only batches that are durable in the journal.
//! - Segment offset ranges are contiguous. The last segment is active; those before the written point are sealed.
//! - written point <= flush point. The bytes between them are the backlog, and those after them are in the tail.
//! - `flushed_producers` is the producer state at the flushed offset, less producers that expired or were evicted. Its open
//!   transactions are exact, because replay derives the aborted transactions from them.

use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use corelog_base::config::TopicConfig;
use corelog_base::metrics::PartitionCounts;
use corelog_base::types::{Durability, LeaderEpoch, Offset, ProducerEpoch};
use corelog_metadata::remote::RemoteLog;
use corelog_wire::ids::TopicId;
use corelog_wire::record_batch::RecordBatch;

use crate::journal::{Extent, JournalId};
use crate::log::aborted::{self, AbortedTransaction};
use crate::log::backlog::{Backlog, Span, WrittenPoint};
use crate::log::compaction_state::CompactionState;
use crate::log::directory_lock::{DirectoryLock, Holder};
use crate::log::leader_epochs::LeaderEpochs;
use crate::log::producer_state::{BatchKind, LastWrite, Producer, ProducerBatch, ProducerState};
use crate::log::segment::{AppendedToSegment, Hole, Segment};
use crate::log::tail::{Batch, ChunkPool, Tail};
use crate::log::unstable::UnstableMarkers;
use crate::{AckPoint, FlushPoint, JournalWatermarks, PartitionId, Slices, paths};

/// Maximum size of one write-back job, for fairness between partitions.
pub const WRITE_BACK_BYTES_MAX: u64 = 8 << 20;

/// The offsets, segments, cached tail and producer state of a partition.
#[derive(Debug)]
pub struct PartitionLog {
    /// Shard-local id.
    id: PartitionId,
    /// Topic id.
    topic_id: TopicId,
    /// Topic name.
    topic: String,
    /// Partition index within the topic.
    index: i32,
    /// The topic's configuration.
    pub(crate) config: TopicConfig,
    /// The epoch in which this node leads it.
    leader_epoch: LeaderEpoch,
    /// Log start offset. Earlier records are deleted or awaiting deletion.
    pub(crate) log_start: Offset,
    /// Offset of the next record.
    pub(crate) log_end: Offset,
    /// Wall-clock time of the last append, or of recovery if there was none.
    pub(crate) appended_ms: i64,
    /// Every batch below this offset has reached its durability level.
    pub(crate) durable_end: Offset,
    /// The journal position at which the durable end reaches the current log end.
    pub(crate) durable_at: AckPoint,
    /// All segments, oldest first; never empty.
    pub(crate) segments: VecDeque<Segment>,
    /// Progress of write-back.
    pub(crate) flushed: FlushPoint,
    /// The flushed bytes that are not yet in the segment files.
    pub(crate) backlog: Backlog,
    /// Recently appended batches.
    pub(crate) tail: Tail,
    /// Leader epochs with records.
    pub(crate) epochs: LeaderEpochs,
    /// Idempotent producers at the log end.
    pub(crate) producers: ProducerState,
    /// Idempotent producers at the flushed offset.
    pub(crate) flushed_producers: ProducerState,
    /// Recent markers, for the last stable offset.
    pub(crate) unstable_markers: UnstableMarkers,
    /// The number of the log directory that holds the partition directory.
    pub(crate) log_dir: u8,
    /// Whether the partition directory exists durably.
    pub(crate) has_dir: bool,
    /// Whether a failed job left the directory partly initialized.
    pub(crate) has_partial_dir: bool,
    /// Whether this is the empty placeholder of a log that is being taken over.
    pub(crate) is_arriving: bool,
    /// The background tasks that are working in the directory.
    pub(crate) lock: DirectoryLock,
    /// The replica's identity: the metadata offset that assigned it, or 0 if it was created with its partition.
    pub(crate) assigned_at: u64,
    /// Set by the replica layer: the offset below which the other in-sync replicas have every record.
    replicated_end: Offset,
    /// Set by the leader of a schedule: see [`Self::retention_floor`].
    pub(crate) retention_floor: Offset,
    /// Whether appends are reported in [`crate::LogEvents::appended`].
    pub(crate) is_replicated: bool,
    /// Whether the log came from another shard since this node started.
    pub(crate) is_taken_over: bool,
    /// A lower bound on the high watermark that survives a restart.
    pub(crate) high_watermark_hint: Offset,
    /// Whether the hint waits for its journal entry.
    pub(crate) is_high_watermark_queued: bool,
    /// The newest journal file ordinal under which write-back tracks this partition.
    pub(crate) tracked_ordinal: u64,
    /// Whether the tail cache counts it among the partitions with unflushed batches.
    pub(crate) is_counted_dirty: bool,
    /// See [`crate::LogStore::set_follower_producer_reserve`].
    pub(crate) follower_producer_reserve: Option<u32>,
    /// Whether `retention.ms` and `retention.bytes` advance the log start offset.
    pub(crate) applies_retention: bool,
    /// Records appended since the last fsync-level batch, for `flush.messages`.
    unflushed_records: u64,
    /// Compaction progress.
    pub(crate) compaction: CompactionState,
    /// The corrupt parts of sealed segments that a repair has found. Those of one segment are in order.
    pub(crate) holes: Vec<Hole>,
    /// The first offset of the batches that a repair has put into a gap, until the producer state includes them.
    pub(crate) rebuild_from: Option<Offset>,
    /// See [`Self::former_end`].
    pub(crate) former_end: Option<Offset>,
    /// The newest journaled log start offset that is not yet durable.
    pub(crate) log_start_pending: Option<(Offset, AckPoint)>,
    /// The segments in the object store, as recorded in the metadata.
    pub(super) remote: Option<Arc<RemoteLog>>,
    /// The size of its segments.
    pub(super) remote_bytes: u64,
    /// Traffic counters.
    pub(crate) counts: PartitionCounts,
}

/// Metadata of a validated batch to append.
#[derive(Clone, Copy, Debug)]
pub struct NewBatch {
    /// Size in bytes.
    pub size: u32,
    /// Last offset minus base offset.
    pub last_offset_delta: i32,
    /// Largest timestamp in milliseconds, or -1.
    pub max_timestamp_ms: i64,
    /// A lower bound on the offset delta of the record with that timestamp, or -1 if the batch has no records.
    pub max_timestamp_delta: i32,
    /// Its CRC field.
    pub crc: u32,
    /// The producer, when idempotent or transactional.
    pub producer: Option<ProducerBatch>,
}

impl NewBatch {
    /// Describes a batch that already has its offsets, without decompressing it.
    pub fn of(batch: &RecordBatch<'_>) -> Self {
        let last_offset_delta = batch.last_offset_delta();
        Self {
            size: batch.size() as u32,
            last_offset_delta,
            max_timestamp_ms: batch.max_timestamp(),
            max_timestamp_delta: if batch.record_count() == 0 { -1 } else { 0 },
            crc: batch.crc(),
            producer: ProducerBatch::of(batch),
        }
    }
}

/// The byte range of a segment that one write-back job flushes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteBackPlan {
    /// Base offset of the segment.
    pub segment: Offset,
    /// First byte, a multiple of the block size.
    pub from: u64,
    /// End position, a multiple of the block size. Includes padding if the job seals the segment.
    pub to: u64,
    /// The segment's final length when this write-back seals it.
    pub seal: Option<u64>,
    /// The flush point once the write is durable.
    pub after: FlushPoint,
}

/// Read access for other crates, which change a running log only through [`crate::LogStore`].
impl PartitionLog {
    /// Returns the shard-local id.
    #[inline]
    pub fn id(&self) -> PartitionId {
        self.id
    }

    /// Returns the topic id.
    #[inline]
    pub fn topic_id(&self) -> TopicId {
        self.topic_id
    }

    /// Returns the topic name.
    #[inline]
    pub fn topic(&self) -> &str {
        &self.topic
    }

    /// Returns the partition index within the topic.
    #[inline]
    pub fn index(&self) -> i32 {
        self.index
    }

    /// Returns the topic's configuration.
    #[inline]
    pub fn config(&self) -> &TopicConfig {
        &self.config
    }

    /// Returns the offset from which no record may be deleted. Only the leader of a schedule knows which of its records are
    /// finished, so its followers delete none by themselves.
    pub fn retention_floor(&self) -> Offset {
        if self.config.is_schedule() { self.retention_floor } else { Offset::MAX }
    }

    /// Returns the replica's identity: the metadata offset that assigned it, or 0 if it was created with its partition.
    #[inline]
    pub fn assigned_at(&self) -> u64 {
        self.assigned_at
    }

    /// Returns the partition's current leader epoch, with which a leader stamps its appends.
    #[inline]
    pub fn leader_epoch(&self) -> LeaderEpoch {
        self.leader_epoch
    }

    /// Returns the log start offset of the local segments. See also [`Self::first_offset`].
    #[inline]
    pub fn log_start(&self) -> Offset {
        self.log_start
    }

    /// Returns whether a higher log start offset is journaled, but not yet durable.
    #[inline]
    pub fn is_log_start_pending(&self) -> bool {
        self.log_start_pending.is_some()
    }

    /// Returns the offset of the next record.
    #[inline]
    pub fn log_end(&self) -> Offset {
        self.log_end
    }

    /// Returns the offset below which every batch has reached its durability level.
    #[inline]
    pub fn durable_end(&self) -> Offset {
        self.durable_end
    }

    /// Returns the journal position at which the durable end reaches the current log end.
    #[inline]
    pub fn durable_at(&self) -> AckPoint {
        self.durable_at
    }

    /// Returns the offset below which the other in-sync replicas have every record, as set by the replica layer.
    #[inline]
    pub fn replicated_end(&self) -> Offset {
        self.replicated_end
    }

    /// Returns the lower bound on the high watermark that the journal and the checkpoints save.
    #[inline]
    pub fn high_watermark_hint(&self) -> Offset {
        self.high_watermark_hint
    }

    /// Returns whether a truncation, reset, assignment or drop is running.
    #[inline]
    pub fn is_truncating(&self) -> bool {
        self.lock.is_held_by(Holder::Truncation)
    }

    /// Returns all segments, oldest first. There is at least one.
    #[inline]
    pub fn segments(&self) -> &VecDeque<Segment> {
        &self.segments
    }

    /// Returns the progress of write-back.
    #[inline]
    pub fn flushed(&self) -> FlushPoint {
        self.flushed
    }

    /// Returns the flushed bytes that are still in the journal.
    #[inline]
    pub fn backlog(&self) -> &Backlog {
        &self.backlog
    }

    /// Returns the point up to which the log is in its segment files. Without a backlog, that is the flush point.
    #[inline]
    pub fn written_point(&self) -> WrittenPoint {
        let FlushPoint { segment, position, offset, offset_position, .. } = self.flushed;
        self.backlog
            .spans()
            .front()
            .map_or(WrittenPoint { segment, position, offset, offset_position }, WrittenPoint::before)
    }

    /// Returns the batches that are in memory.
    #[inline]
    pub fn tail(&self) -> &Tail {
        &self.tail
    }

    /// Returns the leader epochs that have records.
    #[inline]
    pub fn epochs(&self) -> &LeaderEpochs {
        &self.epochs
    }

    /// Returns the idempotent producers at the log end.
    #[inline]
    pub fn producers(&self) -> &ProducerState {
        &self.producers
    }

    /// Returns the progress of compaction.
    #[inline]
    pub fn compaction(&self) -> &CompactionState {
        &self.compaction
    }

    /// Returns the corrupt parts of segments that a repair has found.
    pub fn holes(&self) -> &[Hole] {
        &self.holes
    }

    /// Returns the known hole in which a read from `offset` would fail.
    pub fn hole_at(&self, offset: Offset) -> Option<&Hole> {
        self.holes.iter().find(|hole| hole.offsets.contains(&offset) && !self.is_cached(offset))
    }

    /// Iterates over the offsets that belong to no segment, as recovery leaves them where the journal has lost batches.
    pub fn gaps(&self) -> impl Iterator<Item = Range<Offset>> {
        let ends = core::iter::once(self.log_start).chain(self.segments.iter().map(|segment| segment.next_offset));
        ends.zip(&self.segments)
            .map(|(end, next)| end.max(self.log_start)..next.base_offset)
            .filter(|gap| !gap.is_empty())
    }

    /// Returns whether the producer state and the transaction indexes were derived without some of the batches. The log must not
    /// be used until [`crate::LogStore::rebuild`] has corrected them.
    #[inline]
    pub fn needs_rebuild(&self) -> bool {
        self.rebuild_from.is_some()
    }

    /// Returns the highest end offset of which recovery found evidence, unless it has lost more than single commits of the journal.
    pub fn former_end(&self) -> Option<Offset> {
        self.former_end
    }

    /// Returns the traffic counters.
    #[inline]
    pub fn counts(&self) -> &PartitionCounts {
        &self.counts
    }

    /// Returns whether some flushed records are only in the journal.
    pub fn has_backlog(&self) -> bool {
        !self.backlog.spans().is_empty()
    }

    /// Returns the number of the log directory that holds the partition directory.
    #[inline]
    pub fn log_dir(&self) -> u8 {
        self.log_dir
    }

    /// Returns whether the partition directory exists durably.
    #[inline]
    pub fn has_dir(&self) -> bool {
        self.has_dir
    }
}

impl PartitionLog {
    /// A partition without records.
    pub fn new(
        id: PartitionId,
        topic_id: TopicId,
        topic: String,
        index: i32,
        block: usize,
        config: TopicConfig,
    ) -> Self {
        let mut segments = VecDeque::with_capacity(1);
        segments.push_back(Segment::new(Offset(0), 0));
        Self {
            id,
            topic_id,
            topic,
            index,
            config,
            leader_epoch: LeaderEpoch(0),
            log_start: Offset(0),
            log_end: Offset(0),
            appended_ms: 0,
            durable_end: Offset(0),
            durable_at: AckPoint::NOW,
            segments,
            flushed: FlushPoint::begin(Offset(0)),
            backlog: Backlog::default(),
            tail: Tail::new(block),
            epochs: LeaderEpochs::default(),
            producers: ProducerState::default(),
            flushed_producers: ProducerState::default(),
            unstable_markers: UnstableMarkers::default(),
            log_dir: 0,
            has_dir: false,
            has_partial_dir: false,
            is_arriving: false,
            lock: DirectoryLock::new(id),
            assigned_at: 0,
            replicated_end: Offset::MAX,
            retention_floor: Offset(0),
            is_replicated: false,
            is_taken_over: false,
            high_watermark_hint: Offset(0),
            is_high_watermark_queued: false,
            tracked_ordinal: 0,
            is_counted_dirty: false,
            follower_producer_reserve: None,
            applies_retention: true,
            unflushed_records: 0,
            compaction: CompactionState::default(),
            holes: Vec::new(),
            rebuild_from: None,
            former_end: None,
            log_start_pending: None,
            remote: None,
            remote_bytes: 0,
            counts: PartitionCounts::default(),
        }
    }

    /// Returns a new log of the same partition that starts at `offset`.
    pub(crate) fn empty_at(&self, offset: Offset, block: usize) -> Self {
        Self {
            log_start: offset,
            log_end: offset,
            durable_end: offset,
            segments: [Segment::new(offset, 0)].into(),
            flushed: FlushPoint::begin(offset),
            log_dir: self.log_dir,
            ..Self::new(self.id, self.topic_id, self.topic.clone(), self.index, block, self.config.clone())
        }
    }

    /// Enters a leader epoch, which must not be below the current one.
    pub fn set_leader_epoch(&mut self, leader_epoch: LeaderEpoch) {
        assert!(self.leader_epoch <= leader_epoch, "leader epochs must not decrease");
        self.leader_epoch = leader_epoch;
    }

    /// Sets [`Self::replicated_end`].
    #[inline]
    pub fn set_replicated_end(&mut self, offset: Offset) {
        self.replicated_end = offset;
    }

    /// Records that a compaction of the offsets below `end` is journaled, and whether it removes expired tombstones or markers.
    pub fn begin_replacement(&mut self, end: Offset, is_expiring: bool) {
        self.compaction.raise_compacted_end(end);
        self.compaction.is_expiring = is_expiring;
    }

    /// Records that the files of that compaction have taken the place of their sources.
    pub fn end_replacement(&mut self) {
        self.compaction.is_swapping = false;
        self.compaction.is_expiring = false;
        self.compaction.file_generation += 1;
    }

    /// Returns the offset below which records may be deleted, compacted and searched by timestamp: the
    /// [`Self::replicated_end`] that the replica layer has set, as far as the log is durable. That layer reports it
    /// as the high watermark.
    #[inline]
    pub fn committed_end(&self) -> Offset {
        self.replicated_end.min(self.durable_end)
    }

    /// Returns the producer's epoch if it has an open transaction at the log end.
    #[inline]
    pub fn open_transaction(&self, producer_id: i64) -> Option<ProducerEpoch> {
        let producer = self.producers.get(producer_id)?;
        producer.transaction_first_offset.is_some().then_some(producer.epoch)
    }

    /// Returns the producer's epoch at the log end, if it is known.
    #[inline]
    pub fn producer_epoch(&self, producer_id: i64) -> Option<ProducerEpoch> {
        self.producers.get(producer_id).map(|producer| producer.epoch)
    }

    /// Returns the first offset of the oldest transaction without a marker below `high_watermark`, or else the high
    /// watermark. A transaction that began below the log start offset counts as beginning there.
    #[inline]
    pub fn last_stable_offset(&self, high_watermark: Offset) -> Offset {
        match self.unstable_markers.first_unstable(high_watermark).or_else(|| self.producers.first_open_offset()) {
            Some(first_unstable) => first_unstable.max(self.log_start).min(high_watermark),
            None => high_watermark,
        }
    }

    /// Iterates over the transactions aborted by the unflushed markers below `end`.
    pub(crate) fn unflushed_aborted(&self, end: Offset) -> impl Iterator<Item = &AbortedTransaction> {
        self.tail.aborted_from(self.flushed.offset).take_while(move |aborted| aborted.last_offset < end)
    }

    /// Returns the active segment.
    #[inline]
    pub fn active(&self) -> &Segment {
        self.segments.back().expect("a partition has a segment")
    }

    /// Returns the sealed segment that starts at `base_offset`.
    pub(crate) fn sealed(&self, base_offset: Offset) -> Option<&Segment> {
        let segment = &self.segments[self.segment_of(base_offset)];
        (segment.base_offset == base_offset && base_offset < self.written_point().segment).then_some(segment)
    }

    /// Returns the partition directory.
    pub fn dir(&self) -> String {
        paths::in_log_dir(self.log_dir, paths::partition_dir(&self.topic, self.index))
    }

    /// Returns the directory's name while it awaits removal. It uses the topic id, since the name may be too long to extend.
    pub fn deleted_dir(&self) -> String {
        paths::special_dir(self.log_dir, self.topic_id, self.index, paths::DELETED_SUFFIX)
    }

    /// Returns the path of a segment's `.log` file.
    pub fn segment_path(&self, base_offset: Offset) -> String {
        paths::file(&self.dir(), base_offset, "log")
    }

    /// Returns whether `batch` would exceed a size, offset or age limit of the active segment.
    #[inline(always)]
    pub(crate) fn is_roll_due(&self, batch: &NewBatch, now_ms: i64) -> bool {
        let active = self.active();
        if active.len == 0 {
            return false;
        }

        let config = &self.config;
        let is_too_large = active.len + u64::from(batch.size) > config.segment_bytes;
        let is_too_wide = self.log_end + i64::from(batch.last_offset_delta) - active.base_offset > i64::from(i32::MAX);
        let is_index_full = active.is_index_full(config.segment_index_bytes)
            || active.aborted.count + active.aborted_unflushed >= aborted::ENTRIES_MAX;

        // As in Kafka, the age is measured in record timestamps if there are any.
        let age_ms = if active.first_timestamp_ms >= 0 && batch.max_timestamp_ms >= 0 {
            batch.max_timestamp_ms.saturating_sub(active.first_timestamp_ms)
        } else {
            now_ms.saturating_sub(active.created_ms)
        };

        is_too_large || is_too_wide || is_index_full || age_ms > config.roll_ms(self.jitter_seed(active))
    }

    /// Returns the pseudo-random input of `segment.jitter.ms`, which is the same for every append to the segment.
    #[inline]
    fn jitter_seed(&self, segment: &Segment) -> u64 {
        let [.., a, b, c, d] = self.topic_id.0;
        let partition = u64::from(u32::from_le_bytes([a, b, c, d])) << 32 | u64::from(self.index.unsigned_abs());
        (partition ^ segment.base_offset.0.unsigned_abs()).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 16
    }

    /// Ends the active segment and begins a new one at the log end.
    pub(crate) fn roll(&mut self, now_ms: i64) {
        let old = self.segments.back_mut().expect("a partition has a segment");
        assert!(old.len > 0, "an empty segment is not rolled");
        old.complete();
        let base = old.base_offset;
        self.tail.pad(base);
        self.segments.push_back(Segment::new(self.log_end, now_ms));
    }

    /// Skips ahead to `offset`, over a gap left by retention or accepted data loss.
    pub(crate) fn restart_at(&mut self, offset: Offset, now_ms: i64) {
        assert!(offset > self.log_end, "the offset must be past the log end");
        self.log_end = offset;
        if self.active().len > 0 {
            self.roll(now_ms);
            return;
        }

        // An empty segment is replaced, because its base offset names its files.
        let empty = self.segments.pop_back().expect("a partition has a segment");
        if self.flushed.segment == empty.base_offset {
            self.flushed = FlushPoint::begin(offset);
            self.backlog.drop_segment(empty.base_offset);
        }
        self.segments.push_back(Segment::new(offset, now_ms));
    }

    /// Skips ahead to `offset` within the active segment, over a gap left by the leader's compaction. The gap is empty if
    /// only the batch at `offset` has lost records.
    pub(crate) fn skip_to(&mut self, offset: Offset) {
        self.log_end = offset;
        // Only the batch after the gap shows which leader epoch is current there.
        self.compaction.raise_compacted_end(offset + 1);
        let active = self.segments.back_mut().expect("a partition has a segment");
        active.next_offset = offset;
        active.has_gaps = true;
    }

    /// Begins a segment at `offset`, after a gap too wide for the active one. An empty active segment is kept, with a
    /// range of one offset, because a running write-back may refer to it.
    pub(crate) fn roll_at(&mut self, offset: Offset, now_ms: i64) {
        if self.active().len > 0 {
            return self.restart_at(offset, now_ms);
        }
        self.skip_to(self.log_end + 1);
        self.log_end = offset;
        self.segments.push_back(Segment::new(offset, now_ms));
    }

    /// Returns the end of the first batch that reaches `offset`, or the log end, if the tail has all batches from `from` on.
    #[inline]
    pub fn cached_batch_end(&self, from: Offset, offset: Offset) -> Option<Offset> {
        if !self.is_cached(from) {
            return None;
        }
        let batch = self.tail.batches().get(self.tail.find(offset));
        Some(batch.map_or(self.log_end, |batch| batch.last_offset + 1))
    }

    /// Returns whether the tail is not empty and has all batches from `offset` on.
    #[inline]
    pub(crate) fn is_cached(&self, offset: Offset) -> bool {
        self.cached_from().is_some_and(|first| first <= offset)
    }

    /// Returns the offset from which all batches are in the tail, or `None` if it is empty.
    #[inline]
    pub(crate) fn cached_from(&self) -> Option<Offset> {
        // A gap may separate the flushed offset from the first unflushed batch.
        self.tail.first_offset().map(|first| first.min(self.flushed.offset))
    }

    /// After accepted data loss, discards the flushed prefix of a lost batch by rolling or restarting its segment.
    pub(crate) fn truncate_lost_batch(&mut self) {
        let active = self.active();
        if active.base_offset != self.flushed.segment || active.len >= self.flushed.position {
            return;
        }

        if active.len == 0 {
            self.flushed = FlushPoint::begin(self.flushed.segment);
            self.backlog.drop_segment(self.flushed.segment);
        } else {
            self.roll(0);
        }
    }

    /// Counts `records` and returns their durability level: the topic's, or fsync if `flush.messages` or `flush.ms`
    /// requires it.
    pub(crate) fn next_durability(&mut self, records: u64) -> Durability {
        let config = &self.config;
        self.unflushed_records = self.unflushed_records.saturating_add(records);
        if config.durability == Durability::Fsync
            || config.flush_ms == 0
            || self.unflushed_records >= config.flush_messages
        {
            self.unflushed_records = 0;
            return Durability::Fsync;
        }
        config.durability
    }

    /// Appends a batch that was journaled at `location`. Returns the number of tail chunks it filled.
    #[inline(always)]
    pub fn append(
        &mut self,
        batch: &NewBatch,
        location: JournalLocation,
        pieces: &[&[u8]],
        now_ms: i64,
        pool: &mut ChunkPool,
    ) -> usize {
        let base_offset = self.log_end;
        let last_offset = base_offset + i64::from(batch.last_offset_delta);
        let offset_of_max_timestamp = base_offset + i64::from(batch.max_timestamp_delta);
        let interval = self.config.index_interval_bytes;
        let segment = self.segments.back_mut().expect("a partition has a segment");
        if segment.len == 0 {
            segment.created_ms = now_ms;
        }

        let tail_batch = Batch {
            base_offset,
            last_offset,
            segment: segment.base_offset,
            position: segment.len,
            size: batch.size,
            crc: batch.crc,
            leader_epoch: location.leader_epoch,
            ordinal: location.ordinal,
            journal_position: location.position,
            sequence: location.sequence,
            level: location.level,
            max_timestamp_ms: batch.max_timestamp_ms,
            offset_of_max_timestamp,
            producer: batch.producer,
        };
        segment.append(
            AppendedToSegment {
                base_offset,
                last_offset,
                size: u64::from(batch.size),
                max_timestamp_ms: tail_batch.record_timestamp_ms(),
                offset_of_max_timestamp,
            },
            interval,
        );

        if let Some(producer) = batch.producer
            && let Some(ended) =
                self.producers.append(producer, base_offset, last_offset, batch.max_timestamp_ms, location.last_write)
        {
            self.unstable_markers.push(last_offset, ended.first_unstable);
            if let Some(aborted) = ended.aborted {
                segment.aborted_unflushed += 1;
                self.tail.push_aborted(aborted);
            }
        }

        self.epochs.append(location.leader_epoch, base_offset);
        self.durable_at = self.durable_at.and(AckPoint::of(location.sequence, location.level));
        self.log_end = last_offset + 1;
        self.appended_ms = now_ms;
        self.tail.append(tail_batch, pieces, pool)
    }

    /// Advances the durable end over the batches that reached their durability level. Returns whether it moved.
    pub fn advance_durable_end(&mut self, reached: JournalWatermarks) -> bool {
        let before = self.durable_end;
        let batches = self.tail.batches();
        let first = self.tail.find(before);
        for batch in batches.range(first..) {
            if !reached.is_reached(AckPoint::of(batch.sequence, batch.level)) {
                break;
            }
            self.durable_end = batch.last_offset + 1;
        }

        assert!(self.durable_end <= self.log_end, "the durable end does not exceed the log end");
        self.durable_end > before
    }

    /// Reads whole cached batches from offset `from` up to `bound`, within `max_bytes` (except the first batch if
    /// `min_one_batch`). Returns the data and its length, or `None` on a cache miss.
    pub(crate) fn read_tail(
        &self,
        from: Offset,
        bound: Offset,
        max_bytes: usize,
        min_one_batch: bool,
    ) -> Option<(Slices, usize)> {
        if !self.is_cached(from) {
            return None;
        }

        let batches = self.tail.batches();
        let mut out = Slices::new();
        let mut total = 0_usize;
        let mut at = self.tail.find(from);

        // Each iteration adds one run of consecutive bytes, from one segment.
        while let Some(first) = batches.get(at)
            && first.last_offset < bound
        {
            let limit = first.position.saturating_add(max_bytes.saturating_sub(total) as u64);
            let fits = |b: &Batch| b.segment == first.segment && b.last_offset < bound && b.end() <= limit;
            let required = usize::from(total == 0 && min_one_batch);
            let end = self.tail.end_of_run(at, fits).max(at + required);
            if end == at {
                break;
            }

            let end_position = batches[end - 1].end();
            self.tail.slices(first.segment, first.position, end_position, &mut out);
            total += (end_position - first.position) as usize;
            at = end;
        }
        Some((out, total))
    }

    /// Returns the first non-empty segment that ends after `from`, skipping gaps and segments emptied by compaction.
    pub(crate) fn segment_for(&self, from: Offset) -> &Segment {
        let at = self.segment_of(from);
        let found = self.segments.range(at..).find(|s| s.next_offset > from && s.len > 0);
        found.unwrap_or(&self.segments[at])
    }

    /// Returns the bytes of whole batches that the file of a segment holds.
    pub(crate) fn file_len(&self, base_offset: Offset) -> u64 {
        match self.backlog.spans().front() {
            Some(first) if first.segment == base_offset => first.start.into(),
            Some(first) if first.segment < base_offset => 0,
            Some(_) | None => self.flushed_len(base_offset),
        }
    }

    /// Returns the bytes of whole batches that the file of a segment and the backlog hold.
    pub(crate) fn flushed_len(&self, base_offset: Offset) -> u64 {
        if base_offset == self.flushed.segment {
            self.flushed.offset_position
        } else {
            self.segments[self.segment_of(base_offset)].len
        }
    }

    /// Returns whether a read from `offset` goes to the journal.
    #[inline]
    pub fn is_read_from_journal(&self, offset: Offset) -> bool {
        self.backlog.spans().front().is_some_and(|first| first.offset <= offset) && !self.is_cached(offset)
    }

    /// Returns the size in bytes of the local segment file that a read from `offset` goes to, if it does go to one.
    #[inline]
    pub fn segment_file_bytes(&self, offset: Offset) -> Option<u64> {
        if self.is_cached(offset) || offset < self.log_start {
            return None;
        }

        let segment = self.segment_for(offset).base_offset;
        let first = offset.max(segment);
        (!self.is_cached(first) && !self.is_read_from_journal(first)).then(|| self.file_len(segment))
    }

    /// Returns the bytes between `from` and `bound`: exact within one cached segment, otherwise an upper estimate.
    pub fn available_bytes(&self, from: Offset, bound: Offset) -> u64 {
        if from >= bound {
            return 0;
        }

        let batches = self.tail.batches();
        let first = if self.is_cached(from) { batches.get(self.tail.find(from)) } else { None };
        if let Some(first) = first
            && let Some(last) = self.tail.find(bound).checked_sub(1).and_then(|at| batches.get(at))
            && first.segment == last.segment
        {
            return last.end() - first.position;
        }

        if from < self.log_start
            && let segments @ [_, ..] = self.remote_read_segments(from)
        {
            return segments.iter().map(|segment| segment.bytes).sum::<u64>() + self.size_bytes();
        }

        // Count everything up to the log end, from the first batch or else from the start of its segment.
        let first_segment = self.segment_of(first.map_or(from, |batch| batch.segment));
        let total: u64 = self.segments.range(first_segment..).map(|s| s.len).sum();
        total - first.map_or(0, |batch| batch.position)
    }

    /// Returns the index of the last segment starting at or before `offset`, or 0.
    #[inline]
    pub fn segment_of(&self, offset: Offset) -> usize {
        self.segments.partition_point(|s| s.base_offset <= offset).saturating_sub(1)
    }

    /// Returns the unflushed bytes, plus [`Tail::segment_memory`] for each segment after the flushed one.
    pub fn dirty_bytes(&self) -> u64 {
        let first = self.segment_of(self.flushed.segment);
        let later: u64 = self.segments.range(first + 1..).map(|s| s.len + self.tail.segment_memory()).sum();
        // After accepted data loss, the flushed segment may be shorter than its flushed length.
        self.segments[first].len.saturating_sub(self.flushed.position) + later
    }

    /// Returns the flushed bytes of the first unflushed batch. They stay in memory until its last block is flushed too.
    pub fn pinned_bytes(&self) -> u64 {
        self.flushed.position.saturating_sub(self.flushed.offset_position)
    }

    /// Returns the ordinal of the oldest journal file holding an unflushed batch.
    pub(crate) fn oldest_needed_ordinal(&self) -> Option<u64> {
        self.unflushed().map(|b| b.ordinal).min()
    }

    /// Returns whether a pass that releases the journal files before `ordinal` must handle an unflushed batch. That
    /// includes any batch above `whole_batch_max` bytes, which stays in memory until its last block is written.
    pub(crate) fn is_needed_below(&self, ordinal: u64, whole_batch_max: usize) -> bool {
        self.unflushed().any(|b| b.ordinal < ordinal || b.size as usize > whole_batch_max)
    }

    /// Iterates over the batches that recovery would replay from the journal.
    pub fn unflushed(&self) -> impl Iterator<Item = &Batch> {
        self.tail.batches().range(self.tail.find(self.flushed.offset)..)
    }

    /// Returns the encoded extents of the batches that overlap `plan`, and the ordinal of their oldest journal file.
    pub(crate) fn extent_list(&self, plan: &WriteBackPlan) -> (Vec<u8>, u64) {
        let mut extents = Vec::new();
        let mut first_ordinal = u64::MAX;
        for batch in self.unflushed().take_while(|batch| batch.segment == plan.segment && batch.position < plan.to) {
            self.tail.list_extents(batch, &mut extents);
            first_ordinal = first_ordinal.min(batch.ordinal);
        }
        (Extent::encode_list(&extents), first_ordinal)
    }

    /// Returns the span, without files, that defers `plan`. Its [`Self::extent_list`] is at `list` in `journal`.
    pub(crate) fn span_of(&self, plan: &WriteBackPlan, journal: JournalId, first_ordinal: u64, list: Extent) -> Span {
        let narrow = |position: u64| u32::try_from(position).expect("a segment is shorter than 4 GiB");
        Span {
            segment: plan.segment,
            offset: self.flushed.offset,
            start: narrow(self.flushed.offset_position),
            end: narrow(plan.seal.unwrap_or(plan.after.offset_position)),
            from: narrow(plan.from),
            to: narrow(plan.to),
            seals: plan.seal.is_some(),
            has_snapshot: false,
            has_indexes: false,
            level: 0,
            mirror: (0, 0),
            journal,
            first_ordinal: first_ordinal.min(list.ordinal),
            list,
            files_len: 0,
            files_checksum: 0,
        }
    }

    /// Plans the next write-back of batches up to `durable_sequence`: whole blocks, or the rest of a rolled segment.
    /// It ends after about `batches_max` batches, but not before it has a block.
    pub(crate) fn plan_write_back(
        &self,
        durable_sequence: u64,
        block: u64,
        batches_max: usize,
    ) -> Option<WriteBackPlan> {
        let FlushPoint { segment, position: from, .. } = self.flushed;
        let is_rolled = self.active().base_offset != segment;

        // Find the end of the segment's data that is durable in the journal, within the size limit of a job.
        let limit = from + WRITE_BACK_BYTES_MAX;
        let mut data_end = from;
        let mut covers_segment = true;
        for (count, batch) in self.unflushed().take_while(|b| b.segment == segment).enumerate() {
            if batch.sequence > durable_sequence || (count >= batches_max && data_end >= from + block) {
                covers_segment = false;
                break;
            }
            data_end = data_end.max(batch.end().min(limit));
            if batch.end() > limit {
                covers_segment = false;
                break;
            }
        }

        if is_rolled && covers_segment {
            let at = self.segment_of(segment);
            let after = FlushPoint::begin(self.segments[at + 1].base_offset);
            let len = self.segments[at].len;
            // After accepted data loss, a segment may be shorter than its flushed length.
            assert!(data_end == len || len < from, "a sealed segment is written to its end");
            let to = data_end.next_multiple_of(block).max(from);
            return Some(WriteBackPlan { segment, from, to, seal: Some(len), after });
        }

        // A partial block would have to be rewritten later, and a torn write could then destroy flushed data.
        let to = data_end - data_end % block;
        if to <= from {
            return None;
        }

        let mut after = FlushPoint { position: to, ..self.flushed };
        for batch in self.unflushed().take_while(|b| b.segment == segment && b.end() <= to) {
            after.advance_past(batch);
        }
        Some(WriteBackPlan { segment, from, to, seal: None, after })
    }

    /// Advances the flush point, and the producer state kept for it.
    pub(crate) fn written_back(&mut self, after: FlushPoint) {
        assert!(
            after.segment > self.flushed.segment || after.position > self.flushed.position,
            "the flush point advances"
        );

        let first = self.tail.find(self.flushed.offset);
        for batch in self.tail.batches().range(first..) {
            if batch.base_offset >= after.offset {
                break;
            }
            // Do not resurrect expired or evicted producers, except to track their transactions.
            let is_needed =
                |p: &ProducerBatch| p.kind != BatchKind::Idempotent || self.producers.contains(p.producer_id);
            if let Some(producer) = batch.producer.filter(is_needed) {
                let Batch { base_offset, last_offset, max_timestamp_ms, .. } = *batch;
                self.flushed_producers.append(producer, base_offset, last_offset, max_timestamp_ms, LastWrite::Unknown);
            }
        }
        self.flushed = after;
    }

    /// Removes the producers that match `is_removed`, except those with an open transaction.
    pub(crate) fn remove_producers(&mut self, is_removed: impl Fn(&Producer) -> bool) {
        self.producers.remove(is_removed);
        self.flushed_producers.retain_known(&self.producers);
    }

    /// Returns whether the partition directory may exist.
    pub(crate) fn may_have_files(&self) -> bool {
        self.has_dir || self.has_partial_dir
    }

    /// Returns the total size of all segments, including unflushed data.
    pub fn size_bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.len).sum()
    }

    /// Returns a segment's largest timestamp. Without record timestamps, that is [`Self::written_ms`].
    pub fn newest_ms(&self, index: usize) -> i64 {
        let segment = &self.segments[index];
        if segment.max_timestamp_ms >= 0 {
            return segment.max_timestamp_ms;
        }
        self.written_ms(index)
    }

    /// Returns the creation time of the next segment or the time of the last append, which stands in for the file
    /// modification time that Kafka uses.
    pub fn written_ms(&self, index: usize) -> i64 {
        self.segments.range(index + 1..).find(|later| later.len > 0).map_or(self.appended_ms, |later| later.created_ms)
    }

    /// Returns the new log start offset required by `retention.bytes` and `retention.ms`, if any. It is at most `bound`
    /// and may equal the log end.
    pub(crate) fn retention_target(&self, now_ms: i64, bound: Offset) -> Option<Offset> {
        if !self.applies_retention || !self.config.cleanup_policy.delete || self.config.is_migrating || self.is_tiered()
        {
            return None;
        }

        let bound = bound.min(self.retention_floor());
        let mut target = self.log_start;
        let mut size = self.size_bytes();
        for (index, segment) in self.segments.iter().enumerate().filter(|(_, s)| s.len > 0) {
            let over_size = u64::try_from(self.config.retention_bytes).is_ok_and(|limit| size - segment.len >= limit);
            let age_ms = now_ms.saturating_sub(self.newest_ms(index));
            let over_age = self.config.retention_ms >= 0 && age_ms > self.config.retention_ms;
            if !(over_size || over_age) || segment.next_offset > bound {
                break;
            }
            size -= segment.len;
            target = target.max(segment.next_offset);
        }
        (target > self.log_start).then_some(target)
    }

    /// Advances the log start offset and returns the segments entirely below it, whose files the caller removes. The
    /// directory must have no writer.
    pub(crate) fn advance_log_start(&mut self, offset: Offset, now_ms: i64, pool: &mut ChunkPool) -> Vec<Segment> {
        assert!(!self.lock.has_writer(), "no task is changing the files");
        assert!(offset <= self.durable_end, "the log start does not exceed the durable end");
        self.log_start = self.log_start.max(offset);

        // The active segment can be deleted only after it has a successor.
        let active = self.active();
        if active.len > 0 && active.next_offset <= offset {
            self.roll(now_ms);
        }

        let mut deleted = Vec::new();
        while self.segments.len() > 1 && self.segments[0].next_offset <= offset {
            deleted.extend(self.segments.pop_front());
        }

        let first = self.segments[0].base_offset;
        if self.flushed.segment < first {
            self.written_back(FlushPoint::begin(first));
        }
        self.backlog.drop_before(first);
        self.holes.retain(|hole| hole.segment >= first);
        self.tail.drop_before(first, pool);
        self.epochs.drop_before(self.log_start);
        deleted
    }
}

/// The journal location and attributes of an appended batch.
#[derive(Clone, Copy, Debug)]
pub struct JournalLocation {
    /// Ordinal of the journal file.
    pub ordinal: u64,
    /// See [`Batch::journal_position`].
    pub position: u32,
    /// Commit sequence.
    pub sequence: u64,
    /// Durability required before the batch is acknowledged.
    pub level: Durability,
    /// The leader epoch stamped on it.
    pub leader_epoch: LeaderEpoch,
    /// The time at which its producer wrote it.
    pub last_write: LastWrite,
}

#[cfg(test)]
mod tests {
    use corelog_base::types::ProducerEpoch;

    use super::*;

    const DAY_MS: i64 = 86_400_000;

    fn partition() -> PartitionLog {
        let topic = String::from("t");
        PartitionLog::new(PartitionId(0), TopicId([1; 16]), topic, 0, 4_096, TopicConfig::default())
    }

    /// Appends a batch without timestamps.
    fn append(p: &mut PartitionLog, now_ms: i64, producer: Option<ProducerBatch>) {
        let new = NewBatch {
            size: 100,
            last_offset_delta: 0,
            max_timestamp_ms: -1,
            max_timestamp_delta: 0,
            crc: 0,
            producer,
        };
        let location = JournalLocation {
            ordinal: 1,
            position: 1,
            sequence: 0,
            level: Durability::Memory,
            leader_epoch: LeaderEpoch(0),
            last_write: LastWrite::Unknown,
        };
        p.append(&new, location, &[&[0; 100]], now_ms, &mut ChunkPool::default());
        p.durable_end = p.log_end;
    }

    #[test]
    fn retention_uses_append_time_without_timestamps() {
        let mut p = partition();
        p.config.retention_ms = 7 * DAY_MS;
        append(&mut p, 0, None);
        append(&mut p, 10 * DAY_MS, None);
        assert_eq!(p.retention_target(11 * DAY_MS, p.log_end), None, "the newest record is a day old");
        p.roll(12 * DAY_MS);
        assert_eq!(
            (p.newest_ms(0), p.retention_target(17 * DAY_MS, p.log_end)),
            (10 * DAY_MS, None),
            "nothing is in the new one"
        );
        append(&mut p, 13 * DAY_MS, None);
        append(&mut p, 19 * DAY_MS, None);
        assert_eq!(p.retention_target(20 * DAY_MS, p.log_end), None);
        assert_eq!(
            p.retention_target(20 * DAY_MS + 1, p.log_end),
            Some(Offset(2)),
            "the next segment began seven days ago"
        );
        assert_eq!(p.retention_target(26 * DAY_MS + 1, p.log_end), Some(Offset(4)));
    }

    #[test]
    fn write_back_does_not_resurrect_expired_producer() {
        let mut p = partition();
        append(&mut p, 0, ProducerBatch::new(7, ProducerEpoch(0), 0, 0));
        p.remove_producers(|_| true);
        append(&mut p, 0, ProducerBatch::new(8, ProducerEpoch(0), 0, 0));
        p.roll(0);
        let plan = p.plan_write_back(u64::MAX, 4_096, usize::MAX).expect("a segment is complete");
        p.written_back(plan.after);
        assert!(p.flushed_producers.iter().map(|(id, _)| id).eq([8]));
    }

    fn append_bytes(p: &mut PartitionLog, size: u32) {
        let new = NewBatch {
            size,
            last_offset_delta: 0,
            max_timestamp_ms: 5,
            max_timestamp_delta: 0,
            crc: 0,
            producer: None,
        };
        let location = JournalLocation {
            ordinal: 1,
            position: 1,
            sequence: 0,
            level: Durability::Memory,
            leader_epoch: LeaderEpoch(0),
            last_write: LastWrite::Unknown,
        };
        p.append(&new, location, &[&alloc::vec![7; size as usize]], 0, &mut ChunkPool::default());
    }

    /// Builds a partition flushed up to `position`, inside a batch that starts at `offset_position`.
    fn flushed_within_a_batch(offset: i64, offset_position: u64, position: u64) -> PartitionLog {
        let mut p = partition();
        p.flushed = FlushPoint { offset: Offset(offset), offset_position, position, ..FlushPoint::begin(Offset(0)) };
        p.log_end = Offset(offset);
        let segment = p.segments.back_mut().unwrap();
        segment.len = offset_position;
        segment.next_offset = Offset(offset);
        p
    }

    #[test]
    fn append_after_lost_batch_is_dirty() {
        let mut p = flushed_within_a_batch(3, 3_000, 8_192);
        p.truncate_lost_batch();
        let before = p.dirty_bytes();
        append_bytes(&mut p, 100);
        assert_eq!(p.dirty_bytes(), before + 100);
    }

    #[test]
    fn truncates_remainder_of_lost_batch() {
        let mut p = flushed_within_a_batch(3, 3_000, 8_192);
        p.truncate_lost_batch();
        append_bytes(&mut p, 100);
        let plan = p.plan_write_back(u64::MAX, 4_096, usize::MAX).expect("the segment is sealed");
        assert_eq!((plan.segment, plan.seal, plan.from, plan.to), (Offset(0), Some(3_000), 8_192, 8_192));
        p.written_back(plan.after);
        assert_eq!((p.active().base_offset, p.flushed), (Offset(3), FlushPoint::begin(Offset(3))));

        let mut first = flushed_within_a_batch(0, 0, 8_192);
        first.truncate_lost_batch();
        assert_eq!(first.flushed, FlushPoint::begin(Offset(0)), "its segment is written from the beginning");

        let mut whole = flushed_within_a_batch(3, 3_000, 8_192);
        append_bytes(&mut whole, 6_000);
        whole.truncate_lost_batch();
        assert_eq!((whole.segments.len(), whole.flushed.position), (1, 8_192), "nothing is lost");
    }
}
