//! Durable storage of a shard's partitions.
//!
//! An append goes to the [`journal`] and to the partition's in-memory tail ([`log`]). [`writeback`] later flushes it to
//! a segment file and records that in a [`checkpoint`]. If the device has no time for that, the records stay in the journal as
//! a [backlog](log::backlog). [`LogStore`] is the entry point. [`recovery`] builds it at startup.
//! The crate's README has the formats and the durability ordering.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

pub mod ab_file;
mod aborted_repair;
mod append;
mod backlog;
pub mod batch_search;
pub mod checkpoint;
pub mod compaction;
mod disk_space;
mod drain;
mod error;
mod handover;
mod high_watermarks;
mod index_repair;
mod job_slots;
pub mod journal;
pub mod log;
pub mod log_dirs;
mod log_table;
mod moves;
pub mod offline;
mod partition_map;
pub mod paths;
mod producer_limit;
mod read;
mod recompression;
pub mod recovery;
mod refusals;
mod removal;
pub mod repair_marker;
mod repairs;
mod retention;
mod scheduler;
pub mod scrub;
mod store;
mod submit;
pub mod superblock;
mod tail_cache;
pub mod truncation;
pub mod writeback;

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;
pub use compaction::CleanerStats;
use corelog_base::config::{CleanerConfig, ScrubConfig, SegmentReads, WriteBackPolicy};
use corelog_base::io::FileRange;
pub use corelog_base::types::Durability;
use corelog_base::types::{LeaderEpoch, Offset, ProducerEpoch};
use corelog_wire::error_code::ErrorCode;
pub use error::{AppendError, FollowerAppendError, StorageError, TruncateError};
pub use handover::ReleasedLog;
pub use log::aborted::AbortedTransaction;
pub use moves::{FutureReplica, MoveThrottle};
pub use partition_map::PartitionMap;
pub use read::pool::{PoolMember, ReadPool};
pub use recompression::RecompressionBudget;
pub use refusals::RefusedTopic;
use smallvec::SmallVec;
pub use store::LogStore;
pub use tail_cache::TailAccounts;

/// Shard-local id of a partition. Ids are dense and not reused within a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PartitionId(pub u32);

/// Size of a transaction marker in the log.
pub const MARKER_BYTES: usize = 78;

/// The outcome of a transaction, to be written to one of its partitions (KIP-98).
#[derive(Clone, Copy, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct Marker {
    /// The producer.
    pub producer_id: i64,
    /// Becomes the producer's epoch in the partition.
    pub producer_epoch: ProducerEpoch,
    /// The epoch of the transaction coordinator.
    pub coordinator_epoch: i32,
    /// Whether the transaction commits or aborts.
    pub is_commit: bool,
    /// From 2 on, the producer epoch must be higher than that of an open transaction (KIP-1228).
    pub transaction_version: i8,
}

/// The journal sequences that must be reached before a write is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AckPoint {
    /// Commits up to this one are written.
    pub written: u64,
    /// Commits up to this one are on stable storage.
    pub durable: u64,
}

impl AckPoint {
    /// Always reached.
    pub const NOW: Self = Self { written: 0, durable: 0 };

    /// Returns the point at which commit `sequence` has the durability `level`.
    #[must_use]
    #[inline]
    pub const fn of(sequence: u64, level: Durability) -> Self {
        match level {
            Durability::Memory => Self::NOW,
            Durability::Write => Self { written: sequence, durable: 0 },
            Durability::Fsync => Self { written: 0, durable: sequence },
        }
    }

    /// Returns the point at which both are reached.
    #[must_use]
    #[inline]
    pub fn and(self, other: Self) -> Self {
        Self { written: self.written.max(other.written), durable: self.durable.max(other.durable) }
    }
}

/// The journal's progress, as inclusive commit sequences.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournalWatermarks {
    /// Written.
    pub written: u64,
    /// On stable storage.
    pub durable: u64,
}

impl JournalWatermarks {
    /// Returns whether `ack` is reached.
    #[inline]
    pub fn is_reached(self, ack: AckPoint) -> bool {
        ack.written <= self.written && ack.durable <= self.durable
    }

    /// Returns `ack` with the sequences already reached set to zero.
    #[must_use]
    #[inline]
    pub fn remaining(self, ack: AckPoint) -> AckPoint {
        let left = |wanted: u64, reached: u64| if wanted <= reached { 0 } else { wanted };
        AckPoint { written: left(ack.written, self.written), durable: left(ack.durable, self.durable) }
    }
}

/// The point up to which a log is durable in its segment files or its backlog. Recovery replays the journal from here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FlushPoint {
    /// Base offset of the segment that is being flushed; those before it are complete.
    pub segment: Offset,
    /// Flushed length of the segment, a multiple of the block size.
    pub position: u64,
    /// Base offset of the first batch that is not entirely below `position`.
    pub offset: Offset,
    /// Byte position of that batch.
    pub offset_position: u64,
    /// Largest timestamp of the segment's first batch, or -1 while none is below `offset`.
    pub first_timestamp_ms: i64,
    /// Largest timestamp of the segment's batches below `offset`, or -1.
    pub max_timestamp_ms: i64,
    /// See [`log::segment::Segment::offset_of_max_timestamp`].
    pub offset_of_max_timestamp: Offset,
}

impl FlushPoint {
    /// Returns the point at the start of a segment.
    pub fn begin(base_offset: Offset) -> Self {
        Self {
            segment: base_offset,
            position: 0,
            offset: base_offset,
            offset_position: 0,
            first_timestamp_ms: -1,
            max_timestamp_ms: -1,
            offset_of_max_timestamp: Offset::NONE,
        }
    }

    /// Advances the flushed offset past `batch`.
    fn advance_past(&mut self, batch: &log::tail::Batch) {
        if self.offset_position == 0 {
            self.first_timestamp_ms = batch.max_timestamp_ms;
        }

        if batch.record_timestamp_ms() > self.max_timestamp_ms {
            self.max_timestamp_ms = batch.max_timestamp_ms;
            self.offset_of_max_timestamp = batch.offset_of_max_timestamp;
        }

        self.offset = batch.last_offset + 1;
        self.offset_position = batch.end();
    }
}

/// The component that started a read or timestamp lookup, and receives its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadOwner {
    /// A Fetch or ListOffsets request.
    Request,
    /// A follower's session. Its traffic is not counted as consumed.
    Follower,
    /// The group coordinator, while it loads a partition.
    GroupCoordinator,
    /// The transaction coordinator, while it loads a partition.
    TransactionCoordinator,
    /// The share coordinator, while it loads a partition.
    ShareCoordinator,
    /// A share partition.
    SharePartition,
    /// An upload to the object store, or the local part of a lookup in both tiers.
    Tiering,
    /// The leader of a schedule's partition.
    Schedule,
    /// The repair of a corrupt replica, here or on another broker.
    Repair,
    /// The search for the next record of a consumer, whose age is its lag.
    TimeLag,
}

impl ReadOwner {
    /// Returns whether the records stay within the cluster, so that they do not count as consumed.
    #[inline]
    fn is_copy(self) -> bool {
        matches!(self, Self::Follower | Self::Tiering | Self::Schedule | Self::Repair | Self::TimeLag)
    }

    /// Indexed by discriminant.
    const ALL: [Self; 10] = [
        Self::Request,
        Self::Follower,
        Self::GroupCoordinator,
        Self::TransactionCoordinator,
        Self::ShareCoordinator,
        Self::SharePartition,
        Self::Tiering,
        Self::Schedule,
        Self::Repair,
        Self::TimeLag,
    ];
}

/// Identifies a pending read or timestamp lookup: a sequence number, followed by one byte for the owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReadId(pub u64);

impl ReadId {
    fn new(number: u64, owner: ReadOwner) -> Self {
        Self(number << 8 | owner as u64)
    }

    /// Returns the component that receives the result.
    #[inline]
    pub fn owner(self) -> ReadOwner {
        ReadOwner::ALL[usize::from(self.0 as u8)]
    }
}

/// Whole batches as slices of the buffers that hold them, usually just one.
pub type Slices = SmallVec<Bytes, 1>;

/// The result of a disk read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fetched {
    /// Whole batches.
    Memory(Slices),
    /// Whole batches in a file. Only if [`ReadRequest::zero_copy`] is set.
    FileRange(SegmentRange),
    /// Either of these, with the aborted transactions that overlap it. Only from [`LogStore::read_committed`].
    WithAborted(Box<Fetched>, Vec<AbortedTransaction>),
}

impl Fetched {
    /// No records.
    #[inline]
    pub fn empty() -> Self {
        Self::Memory(Slices::new())
    }

    /// Returns the size of the batches in bytes.
    #[expect(clippy::len_without_is_empty, reason = "callers compare the size with byte limits")]
    #[inline]
    pub fn len(&self) -> usize {
        match self {
            Self::Memory(segments) => segments.iter().map(|segment| segment.len()).sum(),
            Self::FileRange(found) => found.range.len,
            Self::WithAborted(records, _) => records.len(),
        }
    }

    /// Returns the bytes of the batches that are in memory.
    #[inline]
    pub fn memory(&self) -> usize {
        self.slices().iter().map(Bytes::len).sum()
    }

    /// Attaches the aborted transactions, if there are any.
    #[inline]
    pub fn with_aborted(self, aborted: Vec<AbortedTransaction>) -> Self {
        if aborted.is_empty() { self } else { Self::WithAborted(Box::new(self), aborted) }
    }

    /// Returns the batches that are in memory.
    #[inline]
    pub fn slices(&self) -> &[Bytes] {
        match self {
            Self::Memory(segments) => segments,
            Self::FileRange(_) => &[],
            Self::WithAborted(records, _) => records.slices(),
        }
    }

    /// Returns the file range, if the batches are not in memory.
    #[inline]
    pub fn file_range(&self) -> Option<&SegmentRange> {
        match self {
            Self::Memory(_) => None,
            Self::FileRange(found) => Some(found),
            Self::WithAborted(records, _) => records.file_range(),
        }
    }

    /// Returns the aborted transactions, ordered by marker offset.
    #[inline]
    pub fn aborted(&self) -> &[AbortedTransaction] {
        if let Self::WithAborted(_, aborted) = self { aborted } else { &[] }
    }
}

/// Verified batches in a segment file, for a zero-copy send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentRange {
    /// The bytes.
    pub range: FileRange,
    /// The offset after the last batch.
    pub next_offset: Offset,
}

/// A record found by its timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoundOffset {
    /// The record's offset.
    pub offset: Offset,
    /// The record's timestamp in milliseconds.
    pub timestamp_ms: i64,
    /// The leader epoch of its batch.
    pub leader_epoch: LeaderEpoch,
}

/// Events that may complete delayed operations.
#[derive(Debug, Default)]
pub struct LogEvents {
    /// The journal advanced, so more [`AckPoint`]s may be reached.
    pub acks: bool,
    /// Replicated partitions that the leader appended to. May contain duplicates.
    pub appended: Vec<PartitionId>,
    /// Partitions whose durable end, high watermark or log start offset may have advanced. May contain duplicates.
    pub advanced: Vec<PartitionId>,
    /// Completed reads.
    pub reads: Vec<(ReadId, Result<Fetched, ErrorCode>)>,
    /// Completed timestamp lookups.
    pub lookups: Vec<(ReadId, Result<Option<FoundOffset>, ErrorCode>)>,
    /// Partitions that were removed.
    pub removed: Vec<PartitionId>,
    /// Finished truncations, resets, assignments and drops, with the new log end offset.
    pub truncated: Vec<(PartitionId, Result<Offset, TruncateError>)>,
    /// The corrupt, short or missing segments that a read or a background task has found. May contain duplicates.
    pub corrupt: Vec<CorruptSegment>,
    /// [`LogStore::poll_repair`] has a result.
    pub has_repair_event: bool,
}

/// A segment that has failed verification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CorruptSegment {
    /// Its partition.
    pub id: PartitionId,
    /// Its base offset.
    pub segment: Offset,
    /// Whether a truncation or the rebuild of a transaction index has failed. The cause may then be another of its files.
    pub has_failed_task: bool,
}

impl LogEvents {
    pub(crate) fn report_corrupt(&mut self, id: PartitionId, segment: Offset) {
        self.corrupt.push(CorruptSegment { id, segment, has_failed_task: false });
    }

    /// Iterates over the completed reads that `owner` started.
    #[inline]
    pub fn reads_of(&self, owner: ReadOwner) -> impl Iterator<Item = &(ReadId, Result<Fetched, ErrorCode>)> {
        self.reads.iter().filter(move |(read, _)| read.owner() == owner)
    }

    /// Iterates over the completed timestamp lookups that `owner` started.
    #[inline]
    pub fn lookups_of(
        &self,
        owner: ReadOwner,
    ) -> impl Iterator<Item = &(ReadId, Result<Option<FoundOffset>, ErrorCode>)> {
        self.lookups.iter().filter(move |(read, _)| read.owner() == owner)
    }

    /// Returns whether there are no events.
    #[inline]
    pub fn is_empty(&self) -> bool {
        let nothing_read = self.reads.is_empty() && self.lookups.is_empty() && !self.has_repair_event;
        let nothing_changed = self.removed.is_empty() && self.truncated.is_empty() && self.corrupt.is_empty();
        !self.acks && self.appended.is_empty() && self.advanced.is_empty() && nothing_read && nothing_changed
    }

    /// Clears the events, keeping the allocations of `appended` and `advanced`.
    fn cleared(self) -> Self {
        let Self { mut appended, mut advanced, .. } = self;
        appended.clear();
        advanced.clear();
        Self { appended, advanced, ..Self::default() }
    }
}

/// Memory limits and settings of a [`LogStore`].
#[derive(Clone, Copy, Debug)]
pub struct LogLimits {
    /// Memory of the tail cache, clean and dirty, in bytes.
    pub tail_bytes: usize,
    /// Memory for reads from disk in flight, in bytes.
    pub read_bytes: usize,
    /// `corelog.segment.reads`.
    pub segment_reads: SegmentReads,
    /// `corelog.write.back`.
    pub write_back: WriteBackPolicy,
    /// `corelog.journal.backlog.max.bytes`.
    pub backlog_bytes_max: u64,
    /// `corelog.journal.erase.max.ms`.
    pub erase_deadline: Option<corelog_base::types::Micros>,
    /// Scrubber settings.
    pub scrub: ScrubConfig,
    /// `log.retention.check.interval.ms`.
    pub retention_check_ms: u64,
    /// `producer.id.expiration.ms`.
    pub producer_expiration_ms: u64,
    /// `corelog.producer.id.expiration.min.ms`.
    pub producer_expiration_min_ms: u64,
    /// `corelog.producer.states.max`, or `None` to derive it from the memory.
    pub producers_max: Option<usize>,
    /// Compaction settings.
    pub cleaner: CleanerConfig,
    /// Memory for the compaction offset map, in bytes.
    pub cleaner_bytes: u64,
    /// `corelog.syncfs.partitions.min`, or `usize::MAX` if a log directory has no reliable `syncfs`.
    pub syncfs_partitions_min: usize,
    /// Secret seed for the offset map's hash.
    pub seed: u64,
    /// Bytes of the file system that stay free for checkpoints and deletion.
    pub reserve_bytes: u64,
}

/// Size and free space of a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Volume {
    /// Total size.
    pub total_bytes: u64,
    /// Space available to this process.
    pub free_bytes: u64,
}

/// Whether an append may use the space that is reserved on a full disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reserve {
    /// The append fails if the disk is full.
    Denied,
    /// For records that end a transaction. The disk counts as full only without [`LogStore::has_reserved_capacity`].
    Allowed,
}

/// The result of a successful append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Appended {
    /// Offset of the first record; for a duplicate, that of the original, or [`Offset::NONE`] if it is unknown.
    pub base_offset: Offset,
    /// The broker's timestamp in milliseconds for `LogAppendTime` topics, otherwise -1.
    pub log_append_time_ms: i64,
    /// First offset of the log.
    pub log_start_offset: Offset,
    /// The journal position at which the append may be acknowledged.
    pub ack: AckPoint,
}

/// Parameters of [`LogStore::read`].
///
/// If `from` is in a gap left by compaction, the result starts with the next batch. With `min_one_batch`, an empty result
/// therefore means that there is no batch between `from` and `end`.
#[derive(Clone, Copy, Debug)]
pub struct ReadRequest {
    /// The read starts with the batch containing this offset.
    pub from: Offset,
    /// Exclusive upper bound: only batches entirely below it are returned.
    pub end: Offset,
    /// Size limit of the result.
    pub max_bytes: usize,
    /// Return the first batch even if it exceeds `max_bytes` (KIP-74).
    pub min_one_batch: bool,
    /// Allow a file range as the result, for zero-copy sends.
    pub zero_copy: bool,
    /// The reader, which receives the result of a disk read.
    pub owner: ReadOwner,
    /// Set by [`ReadPool::add`].
    pub pool: Option<PoolMember>,
}

/// The immediate result of a read.
#[derive(Debug)]
pub enum Read {
    /// Whole batches; empty at the upper bound.
    Records {
        /// The bytes.
        segments: Slices,
        /// Total length.
        bytes: usize,
    },
    /// The offset is below the log start or above the upper bound.
    OutOfRange,
    /// A disk read was started. The result arrives in [`LogEvents::reads`].
    Pending(ReadId),
    /// The read failed.
    Failed(ErrorCode),
}

/// The target of a timestamp lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimestampTarget {
    /// The first record at or after this time, in milliseconds.
    At(i64),
    /// The first record with the largest timestamp of the partition (KIP-734).
    Max,
}

/// The immediate result of a timestamp lookup.
#[derive(Debug)]
pub enum Lookup {
    /// The record, or none.
    Done(Option<FoundOffset>),
    /// The result arrives later in [`LogEvents::lookups`].
    Pending(ReadId),
    /// The lookup failed.
    Failed(ErrorCode),
}
