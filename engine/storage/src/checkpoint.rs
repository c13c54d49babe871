//! The shard checkpoint: per-partition state at the flushed offset, from which recovery replays the journal.
//!
//! It is stored as an A/B file. If the newer slot is torn, recovery uses the older one, which is safe because journal
//! files are released only after the newer slot is durable. Journal commits record the checkpoint generation, so later
//! corruption of the newer slot is detected. The crate's README specifies the format.

mod v0_4;

use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::config::TopicConfig;
use corelog_base::types::{LeaderEpoch, Offset, ProducerEpoch};
use corelog_wire::record_batch::HEADER_LEN;
use rkyv::{Archive, Deserialize, Serialize, rancor};

use crate::FlushPoint;
use crate::ab_file::{Kind, Slot};
use crate::journal::format::COUNT_MAX;
use crate::journal::{FileSet, JournalId};
use crate::log::aborted::{self, AbortedSummary};
use crate::log::backlog::{Backlog, Span, WrittenPoint, files_of};
use crate::log::compaction_state::CompactionState;
use crate::log::index::SegmentIndex;
use crate::log::leader_epochs::{EpochStart, LeaderEpochs};
use crate::log::partition_log::PartitionLog;
use crate::log::producer_state::{AppendedBatch, BATCHES_KEPT, LastWrite, Producer, ProducerState};
use crate::log::segment::{OFFSET_MAX, SEGMENT_BYTES_MAX, Segment, can_span};

/// Magic number and format version of the checkpoint file.
pub const KIND: Kind = Kind { magic: *b"CLCP", version: 6, oldest: 4, name: "checkpoint" };

/// The contents of a checkpoint file.
#[derive(Clone, Debug, Default, PartialEq, Archive, Serialize, Deserialize)]
pub struct Checkpoint {
    /// The offset of the metadata log that the shard had applied.
    pub metadata_offset: u64,
    /// The incarnation and its durable journal sequence. Truncations up to that commit are complete and included.
    pub journal_end: (u64, u64),
    /// Every partition that has or had records.
    pub partitions: Vec<PartitionCheckpoint>,
    /// The ordinal and slot of each file of the ring that is kept only for the backlog. It may since have been archived.
    pub backlog_files: Vec<(u64, u32)>,
    /// The archived files that the backlog needs. Its spans may also cover ordinals that have no file.
    pub archived_files: FileSet,
}

/// The state of one partition at its flushed offset.
#[derive(Clone, Debug, PartialEq, Archive, Serialize, Deserialize)]
pub struct PartitionCheckpoint {
    /// Topic id.
    pub topic_id: [u8; 16],
    /// Topic name.
    pub topic: String,
    /// Index within the topic.
    pub index: i32,
    /// First offset of the log.
    pub log_start: Offset,
    /// Whether the partition directory exists.
    pub has_dir: bool,
    /// Base offset of the segment that was being written back.
    pub flushed_segment: Offset,
    /// Flushed length of that segment, in bytes.
    pub flushed_position: u64,
    /// First offset that recovery must replay from the journal.
    pub flushed_offset: Offset,
    /// Byte position of the batch at the flushed offset.
    pub flushed_offset_position: u64,
    /// Largest timestamp of the segment's first batch, or -1.
    pub first_timestamp_ms: i64,
    /// Largest timestamp below the flushed offset, or -1.
    pub max_timestamp_ms: i64,
    /// Offset of the record with that timestamp, or -1.
    pub offset_of_max_timestamp: Offset,
    /// Wall clock at the creation of the segment.
    pub created_ms: i64,
    /// The segments before it, oldest first. Those in the backlog have no complete file yet.
    pub sealed: Vec<SealedSegment>,
    /// Leader epochs that began before the flushed offset: epoch and start offset.
    pub epochs: Vec<(i32, Offset)>,
    /// Producers at the flushed offset.
    pub producers: Vec<ProducerCheckpoint>,
    /// Number of the last segment replacement, or 0.
    pub cleanings: u64,
    /// First offset that has not been compacted.
    pub first_dirty: Offset,
    /// Whether the flushed segment has offset gaps.
    pub has_gaps: bool,
    /// See [`PartitionLog::assigned_at`].
    pub assigned_at: u64,
    /// See [`PartitionLog::high_watermark_hint`].
    pub high_watermark_hint: Offset,
    /// The state of its transactions.
    pub transactions: TransactionsCheckpoint,
    /// The flushed bytes that are only in the journal.
    pub backlog: Vec<Span>,
    /// See [`PartitionLog::needs_rebuild`].
    pub rebuild_from: Option<Offset>,
}

/// The transaction state of a partition at its flushed offset, apart from its producers.
#[derive(Clone, Debug, Default, PartialEq, Archive, Serialize, Deserialize)]
pub struct TransactionsCheckpoint {
    /// All transactional batches and markers are below this offset.
    pub end: Offset,
    /// See [`crate::log::unstable::UnstableMarkers`].
    pub unstable_markers: Vec<(Offset, Offset)>,
    /// Base offset and transaction index of each segment that has one.
    pub indexes: Vec<(Offset, AbortedSummary)>,
}

/// Copies an archive to the alignment that `rkyv` requires.
fn aligned(bytes: &[u8]) -> rkyv::util::AlignedVec<16> {
    let mut body = rkyv::util::AlignedVec::with_capacity(bytes.len());
    body.extend_from_slice(bytes);
    body
}

/// A segment that is complete on disk.
#[derive(Clone, Debug, PartialEq, Archive, Serialize, Deserialize)]
pub struct SealedSegment {
    /// Base offset.
    pub base_offset: Offset,
    /// End offset (exclusive).
    pub next_offset: Offset,
    /// Length in bytes.
    pub len: u64,
    /// Largest timestamp, or -1.
    pub max_timestamp_ms: i64,
    /// Offset of the record with that timestamp, or -1.
    pub offset_of_max_timestamp: Offset,
    /// Wall-clock creation time.
    pub created_ms: i64,
    /// Largest timestamp of its first batch, or -1.
    pub first_timestamp_ms: i64,
    /// Number of the compaction that wrote it, or 0 if it was never compacted.
    pub cleaned: u64,
    /// Whether it may have offset gaps, because it was replicated from a compacted log or adopted from Kafka.
    pub has_gaps: bool,
}

/// An idempotent or transactional producer.
#[derive(Clone, Debug, PartialEq, Archive, Serialize, Deserialize)]
pub struct ProducerCheckpoint {
    /// Producer id.
    pub id: i64,
    /// Producer epoch.
    pub epoch: ProducerEpoch,
    /// Largest timestamp of the last batch.
    pub last_timestamp_ms: i64,
    /// Coordinator epoch of the last transaction marker, or -1.
    pub coordinator_epoch: i32,
    /// First offset of the open transaction, or -1.
    pub transaction_first_offset: Offset,
    /// Base sequence, last sequence, base offset, last offset, timestamp of its last batches, oldest first.
    pub batches: Vec<(i32, i32, Offset, Offset, i64)>,
}

impl PartitionCheckpoint {
    /// Captures a partition's state. Returns `None` if it equals that of a new partition.
    pub fn of(partition: &PartitionLog) -> Option<Self> {
        let is_new = partition.flushed == FlushPoint::begin(Offset(0))
            && partition.log_start == Offset(0)
            && !partition.has_dir
            && partition.assigned_at == 0
            && partition.high_watermark_hint == Offset(0);
        if is_new { None } else { Some(Self::capture(partition)) }
    }

    /// Captures a partition's state, even if it is new.
    pub(crate) fn capture(partition: &PartitionLog) -> Self {
        let flushed = partition.flushed;
        let segments = &partition.segments;
        let current = partition.segment_of(flushed.segment);

        Self {
            topic_id: partition.topic_id().0,
            topic: partition.topic().into(),
            index: partition.index(),
            log_start: partition.log_start,
            has_dir: partition.has_dir,
            flushed_segment: flushed.segment,
            flushed_position: flushed.position,
            flushed_offset: flushed.offset,
            flushed_offset_position: flushed.offset_position,
            first_timestamp_ms: flushed.first_timestamp_ms,
            max_timestamp_ms: flushed.max_timestamp_ms,
            offset_of_max_timestamp: flushed.offset_of_max_timestamp,
            created_ms: segments[current].created_ms,
            sealed: segments.range(..current).map(SealedSegment::of).collect(),
            epochs: (partition.epochs.starts().iter())
                .filter(|s| s.start_offset < flushed.offset)
                .map(|s| (s.epoch.0, s.start_offset))
                .collect(),
            producers: partition.flushed_producers.iter().map(|(id, p)| ProducerCheckpoint::of(id, p)).collect(),
            cleanings: partition.compaction.cleanings,
            first_dirty: partition.compaction.first_dirty,
            has_gaps: segments[current].has_gaps,
            assigned_at: partition.assigned_at,
            high_watermark_hint: partition.high_watermark_hint,
            transactions: TransactionsCheckpoint {
                end: partition.flushed_producers.transactional_end,
                unstable_markers: (partition.unstable_markers)
                    .between(partition.high_watermark_hint, flushed.offset)
                    .collect(),
                indexes: segments.iter().filter(|s| s.aborted.count > 0).map(|s| (s.base_offset, s.aborted)).collect(),
            },
            backlog: partition.backlog.spans().iter().copied().collect(),
            rebuild_from: partition.rebuild_from,
        }
    }

    /// Encodes the payload of a truncate, reset, create or drop entry: an archive and a version byte.
    pub fn encode(&self) -> Bytes {
        let mut body = rkyv::to_bytes::<rancor::Error>(self).expect("a checkpoint serialises into memory");
        body.push(KIND.version as u8);
        Bytes::from_owner(body)
    }

    /// Decodes and validates the payload of a truncate, reset, create or drop entry.
    ///
    /// # Errors
    /// The archive is malformed or inconsistent.
    pub fn decode(payload: &[u8]) -> Result<Self, CheckpointError> {
        let (&version, body) = payload.split_last().ok_or(CheckpointError::Malformed)?;
        let decoded = match u16::from(version) {
            v0_4::VERSION_WITHOUT_BACKLOG => v0_4::decode_state(&aligned(body)),
            version if version == KIND.version => rkyv::from_bytes::<Self, rancor::Error>(&aligned(body)).ok(),
            _ => None,
        };

        let state = decoded.ok_or(CheckpointError::Malformed)?;
        state.validate()?;
        Ok(state)
    }

    fn validate(&self) -> Result<(), CheckpointError> {
        self.check().map_err(|reason| CheckpointError::Inconsistent(self.topic.clone(), self.index, reason))
    }

    /// Validates the invariants that [`Self::restore`] relies on.
    fn check(&self) -> Result<(), &'static str> {
        let is_offset = |offset: Offset| (Offset(0)..=OFFSET_MAX).contains(&offset);
        if !is_offset(self.log_start) || !is_offset(self.first_dirty) || self.cleanings > COUNT_MAX {
            return Err("an offset or counter is out of range");
        }
        if !can_span(self.flushed_segment, self.flushed_offset)
            || self.flushed_offset_position > self.flushed_position
            || self.flushed_position > SEGMENT_BYTES_MAX
        {
            return Err("the flushed offset is outside its segment");
        }

        let mut end = Offset(0);
        for segment in &self.sealed {
            if segment.base_offset < end || !segment.is_valid() {
                return Err("segments overlap or are out of order");
            }
            end = segment.next_offset;
        }
        if end > self.flushed_segment {
            return Err("sealed segments overlap the flushed segment");
        }

        let mut previous_epoch = -1;
        let mut previous_start = Offset::NONE;
        for &(epoch, start_offset) in &self.epochs {
            if epoch <= previous_epoch || start_offset <= previous_start || start_offset > self.flushed_offset {
                return Err("leader epochs are out of order");
            }
            previous_epoch = epoch;
            previous_start = start_offset;
        }

        let mut batches = self.producers.iter().flat_map(|producer| &producer.batches);
        if batches.any(|&(_, _, base_offset, last_offset, _)| !can_span(base_offset, last_offset)) {
            return Err("a producer batch has an invalid offset range");
        }

        self.check_backlog()?;
        self.check_transactions()
    }

    fn check_backlog(&self) -> Result<(), &'static str> {
        let Some(last) = self.backlog.last() else { return Ok(()) };

        let is_valid = |span: &Span| {
            let sealed = self.sealed.binary_search_by_key(&span.segment, |segment| segment.base_offset);
            let len = match sealed {
                Ok(at) => self.sealed[at].len,
                Err(_) if span.segment == self.flushed_segment && !span.seals => self.flushed_offset_position,
                Err(_) => return false,
            };
            span.is_ordered() && u64::from(span.end) <= len
        };
        if !self.backlog.iter().all(is_valid) || !self.backlog.windows(2).all(|pair| pair[0].is_followed_by(&pair[1])) {
            return Err("the backlog has a gap or is outside the log");
        }

        let end = if last.seals { (0, 0) } else { (last.to.into(), last.end.into()) };
        let is_in_flushed_segment = last.seals || last.segment == self.flushed_segment;
        if end != (self.flushed_position, self.flushed_offset_position) || !is_in_flushed_segment {
            return Err("the backlog does not end at the flush point");
        }
        Ok(())
    }

    /// Returns the point up to which the log is in its segment files.
    pub fn written_point(&self) -> WrittenPoint {
        let FlushPoint { segment, position, offset, offset_position, .. } = self.flushed();
        self.backlog.first().map_or(WrittenPoint { segment, position, offset, offset_position }, WrittenPoint::before)
    }

    fn check_transactions(&self) -> Result<(), &'static str> {
        let TransactionsCheckpoint { unstable_markers, indexes, .. } = &self.transactions;
        let is_flushed = |offset: Offset| (Offset(0)..self.flushed_offset).contains(&offset);
        let mut open = self.producers.iter().map(|p| p.transaction_first_offset).filter(|first| *first != Offset::NONE);
        if !open.all(is_flushed)
            || !unstable_markers.is_sorted()
            || !unstable_markers.iter().all(|&(marker, first)| is_flushed(marker) && is_flushed(first))
        {
            return Err("a transaction is outside the log");
        }

        // Kafka does not limit the entries of a segment, but each has a marker in it.
        let entries_max = |base: Offset| match self.sealed.binary_search_by_key(&base, |segment| segment.base_offset) {
            Ok(at) => (self.sealed[at].len / HEADER_LEN as u64).max(aborted::ENTRIES_MAX.into()),
            Err(_) if base == self.flushed_segment => aborted::ENTRIES_MAX.into(),
            Err(_) => 0,
        };
        if !indexes.iter().all(|(base, index)| (1..=entries_max(*base)).contains(&index.count.into())) {
            return Err("a transaction index has no segment or an invalid size");
        }
        Ok(())
    }

    /// Returns the flush point.
    pub fn flushed(&self) -> FlushPoint {
        FlushPoint {
            segment: self.flushed_segment,
            position: self.flushed_position,
            offset: self.flushed_offset,
            offset_position: self.flushed_offset_position,
            first_timestamp_ms: self.first_timestamp_ms,
            max_timestamp_ms: self.max_timestamp_ms,
            offset_of_max_timestamp: self.offset_of_max_timestamp,
        }
    }

    /// Restores this state into a partition with an empty tail.
    pub fn restore(&self, partition: &mut PartitionLog) {
        let flushed = self.flushed();
        partition.log_start = self.log_start;
        partition.has_dir = self.has_dir;
        partition.assigned_at = self.assigned_at;
        partition.rebuild_from = self.rebuild_from;
        partition.high_watermark_hint = self.high_watermark_hint;
        partition.flushed = flushed;
        partition.log_end = flushed.offset;
        partition.durable_end = flushed.offset;

        partition.backlog = Backlog::default();
        for span in &self.backlog {
            partition.backlog.push(*span);
        }

        // The flushed segment becomes the active one, and ends at the flushed offset until replay extends it.
        partition.segments = self.sealed.iter().map(SealedSegment::restore).collect();
        let index_loaded = flushed.position == 0;
        let index = if flushed.offset_position == 0 { SegmentIndex::default() } else { SegmentIndex::resume() };
        partition.segments.push_back(Segment {
            next_offset: flushed.offset,
            len: flushed.offset_position,
            first_timestamp_ms: flushed.first_timestamp_ms,
            max_timestamp_ms: flushed.max_timestamp_ms,
            offset_of_max_timestamp: flushed.offset_of_max_timestamp,
            index,
            index_loaded,
            has_gaps: self.has_gaps,
            ..Segment::new(flushed.segment, self.created_ms)
        });
        for &(base_offset, summary) in &self.transactions.indexes {
            let at = partition.segment_of(base_offset);
            partition.segments[at].aborted = summary;
        }

        let starts =
            self.epochs.iter().map(|&(epoch, start_offset)| EpochStart { epoch: LeaderEpoch(epoch), start_offset });
        partition.epochs = LeaderEpochs::restore(starts.collect());
        partition.unstable_markers = self.transactions.unstable_markers.iter().copied().collect();
        partition.compaction = CompactionState::restore(
            self.cleanings,
            self.first_dirty,
            self.compacted_end(partition.config()),
            self.written_point().segment,
        );

        let mut producers = ProducerState::default();
        for saved in &self.producers {
            producers.restore(saved.id, saved.producer());
        }
        producers.transactional_end = self.transactions.end;
        partition.flushed_producers = producers.clone();
        partition.producers = producers;
    }

    /// Returns an upper bound on [`CompactionState::compacted_end`]. The checkpoint tells only which segments are
    /// affected, so it may be too high by part of a segment.
    fn compacted_end(&self, config: &TopicConfig) -> Offset {
        // A segment that was adopted from Kafka is flagged because nothing is known about its gaps.
        // A repair replaces segments too, but leaves them dirty.
        let is_uncompacted = self.cleanings == 0 || self.first_dirty == Offset(0);
        if is_uncompacted && !config.cleanup_policy.compact && !config.is_migrating {
            return self.first_dirty;
        }

        let compacted = self.sealed.iter().rfind(|segment| segment.cleaned > 0 || segment.has_gaps);
        let sealed_end = compacted.map_or(Offset(0), |segment| segment.next_offset);
        let segments_end = if self.has_gaps { self.flushed_offset } else { sealed_end };
        segments_end.max(self.first_dirty)
    }
}

impl SealedSegment {
    /// Returns whether the offset range and length are within a segment's limits.
    pub(crate) fn is_valid(&self) -> bool {
        can_span(self.base_offset, self.next_offset) && self.len <= SEGMENT_BYTES_MAX
    }

    /// Captures a segment's metadata, apart from its indexes.
    pub fn of(segment: &Segment) -> Self {
        Self {
            base_offset: segment.base_offset,
            next_offset: segment.next_offset,
            len: segment.len,
            max_timestamp_ms: segment.max_timestamp_ms,
            offset_of_max_timestamp: segment.offset_of_max_timestamp,
            created_ms: segment.created_ms,
            first_timestamp_ms: segment.first_timestamp_ms,
            cleaned: segment.cleaned,
            has_gaps: segment.has_gaps,
        }
    }

    /// Returns the segment's metadata. Its indexes are not loaded, and its transaction index is empty.
    pub fn restore(&self) -> Segment {
        Segment {
            next_offset: self.next_offset,
            len: self.len,
            max_timestamp_ms: self.max_timestamp_ms,
            offset_of_max_timestamp: self.offset_of_max_timestamp,
            first_timestamp_ms: self.first_timestamp_ms,
            cleaned: self.cleaned,
            has_gaps: self.has_gaps,
            index_loaded: false,
            ..Segment::new(self.base_offset, self.created_ms)
        }
    }
}

impl ProducerCheckpoint {
    /// Returns the state of `producers` at `offset`, or `None` if one of them is inconsistent with that.
    pub fn restore_all<'a>(producers: impl Iterator<Item = &'a Self>, offset: Offset) -> Option<ProducerState> {
        let mut state = ProducerState::default();
        for saved in producers {
            let has_valid_batches =
                saved.batches.iter().all(|&(_, _, base, last, _)| can_span(base, last) && last < offset);
            if !has_valid_batches || !(Offset::NONE..offset).contains(&saved.transaction_first_offset) {
                return None;
            }

            let producer = saved.producer();
            if producer.is_transactional() {
                state.transactional_end = offset;
            }
            state.restore(saved.id, producer);
        }
        Some(state)
    }

    /// Captures a producer.
    pub fn of(id: i64, producer: &Producer) -> Self {
        let fields =
            |b: &AppendedBatch| (b.base_sequence, b.last_sequence, b.base_offset, b.last_offset, b.timestamp_ms);
        Self {
            id,
            epoch: producer.epoch,
            last_timestamp_ms: producer.last_timestamp_ms,
            coordinator_epoch: producer.coordinator_epoch,
            transaction_first_offset: producer.transaction_first_offset.unwrap_or(Offset::NONE),
            batches: producer.batches.iter().map(fields).collect(),
        }
    }

    fn producer(&self) -> Producer {
        let mut batches = VecDeque::with_capacity(self.batches.len().min(BATCHES_KEPT));
        for &(base_sequence, last_sequence, base_offset, last_offset, timestamp_ms) in
            self.batches.iter().take(BATCHES_KEPT)
        {
            batches.push_back(AppendedBatch { base_sequence, last_sequence, base_offset, last_offset, timestamp_ms });
        }

        Producer {
            earlier_sequences: 0,
            epoch: self.epoch,
            batches,
            last_timestamp_ms: self.last_timestamp_ms,
            last_write: LastWrite::Unknown,
            coordinator_epoch: self.coordinator_epoch,
            transaction_first_offset: Some(self.transaction_first_offset).filter(|first| *first != Offset::NONE),
        }
    }
}

impl Checkpoint {
    /// Serializes the checkpoint.
    pub fn to_bytes(&self) -> Bytes {
        Bytes::from_owner(rkyv::to_bytes::<rancor::Error>(self).expect("a checkpoint serialises into memory"))
    }

    /// Returns the journal files that the spans may need.
    pub(crate) fn needed_files(&self) -> FileSet {
        files_of(self.partitions.iter().flat_map(|partition| &partition.backlog))
    }

    /// Decodes and validates the contents of an A/B file slot. The spans of release 0.4.0 get the default journal id.
    ///
    /// # Errors
    /// The archive is malformed or inconsistent.
    pub fn from_slot(slot: &Slot) -> Result<Self, CheckpointError> {
        Self::of_journal(slot, JournalId::default())
    }

    /// Like [`Self::from_slot`], for the checkpoint of the shard that writes `journal`.
    pub(crate) fn of_journal(slot: &Slot, journal: JournalId) -> Result<Self, CheckpointError> {
        let body = aligned(&slot.content);
        let decoded = if slot.version == KIND.version {
            rkyv::from_bytes::<Self, rancor::Error>(&body).ok()
        } else {
            v0_4::decode(slot.version, &body, journal)
        };

        let checkpoint = decoded.ok_or(CheckpointError::Malformed)?;
        if checkpoint.archived_files != checkpoint.archived_files.ranges().collect() {
            return Err(CheckpointError::Malformed);
        }
        checkpoint.partitions.iter().try_for_each(PartitionCheckpoint::validate)?;
        Ok(checkpoint)
    }
}

/// An invalid checkpoint.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum CheckpointError {
    /// The bytes fail archive validation.
    #[error("malformed checkpoint archive")]
    Malformed,
    /// The state of a partition (topic, index) violates an invariant.
    #[error("inconsistent checkpoint for {0}-{1}: {2}")]
    Inconsistent(String, i32, &'static str),
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;
    use crate::journal::extent::{Content, Extent};

    fn sample() -> Checkpoint {
        let partition = PartitionCheckpoint {
            topic_id: [7; 16],
            topic: String::from("orders"),
            index: 3,
            log_start: Offset(5),
            has_dir: true,
            flushed_segment: Offset(100),
            flushed_position: 8_192,
            flushed_offset: Offset(120),
            flushed_offset_position: 8_000,
            first_timestamp_ms: 1,
            max_timestamp_ms: 2,
            offset_of_max_timestamp: Offset(110),
            created_ms: 9,
            sealed: vec![SealedSegment {
                base_offset: Offset(0),
                next_offset: Offset(100),
                len: 4_000,
                max_timestamp_ms: 1,
                offset_of_max_timestamp: Offset(4),
                created_ms: 3,
                first_timestamp_ms: 0,
                cleaned: 2,
                has_gaps: false,
            }],
            epochs: vec![(0, Offset(0)), (2, Offset(50))],
            producers: vec![ProducerCheckpoint {
                coordinator_epoch: 6,
                transaction_first_offset: Offset(115),
                id: 1,
                epoch: ProducerEpoch(2),
                last_timestamp_ms: 3,
                batches: vec![(0, 9, Offset(0), Offset(9), 4)],
            }],
            cleanings: 2,
            first_dirty: Offset(90),
            has_gaps: false,
            assigned_at: 0,
            high_watermark_hint: Offset(0),
            transactions: TransactionsCheckpoint {
                end: Offset(118),
                unstable_markers: vec![(Offset(114), Offset(95))],
                indexes: vec![(Offset(100), AbortedSummary { count: 1, crc: 5, first_offset: Offset(95) })],
            },
            backlog: Vec::new(),
            rebuild_from: None,
        };
        Checkpoint { metadata_offset: 12, journal_end: (1, 0), partitions: vec![partition], ..Checkpoint::default() }
    }

    #[test]
    fn backlog_round_trips_unless_it_has_a_gap() {
        let list = Extent { ordinal: 7, position: 200, len: 21, checksum: 1, content: Content::List };
        let sealing = Span {
            segment: Offset(0),
            offset: Offset(0),
            start: 0,
            end: 4_000,
            from: 0,
            to: 4_096,
            seals: true,
            has_snapshot: true,
            has_indexes: false,
            files_len: 12,
            files_checksum: 7,
            level: 0,
            mirror: (0, 0),
            journal: JournalId { generation: 1, shard: 2, log_dir: 3 },
            first_ordinal: 6,
            list,
        };
        let last = Span { segment: Offset(100), offset: Offset(100), end: 8_000, to: 8_192, seals: false, ..sealing };
        let decode = |spans: &[Span]| {
            let mut checkpoint = Checkpoint { backlog_files: vec![(6, 2)], ..sample() };
            checkpoint.partitions[0].backlog = spans.to_vec();
            Checkpoint::from_slot(&slot(KIND.version, &checkpoint.to_bytes())).map(|decoded| decoded == checkpoint)
        };

        assert_eq!(decode(&[sealing, last]), Ok(true));
        assert_eq!(decode(&[last]), Ok(true));
        for spans in
            [&[sealing][..], &[last, sealing], &[sealing, Span { from: 4_096, ..last }], &[Span { to: 12_288, ..last }]]
        {
            assert!(decode(spans).is_err(), "{spans:?}");
        }
    }

    fn slot(version: u16, content: &[u8]) -> Slot {
        let content = Bytes::copy_from_slice(content);
        Slot { version, generation: 1, first_ordinal: 1, incarnation: 1, content }
    }

    #[test]
    fn round_trips_and_rejects_garbage() {
        let checkpoint = sample();
        let bytes = checkpoint.to_bytes();
        assert_eq!(Checkpoint::from_slot(&slot(KIND.version, &bytes)), Ok(checkpoint));
        assert!(Checkpoint::from_slot(&slot(KIND.version, &bytes[..bytes.len() / 2])).is_err());
        assert!(Checkpoint::from_slot(&slot(KIND.version, &[0xff; 200])).is_err());
    }

    #[test]
    fn journal_payload_round_trips() {
        let state = sample().partitions.remove(0);
        assert_eq!(PartitionCheckpoint::decode(&state.encode()).as_ref(), Ok(&state));
    }

    #[test]
    fn rejects_inconsistent_state() {
        let changes: [fn(&mut PartitionCheckpoint); 13] = [
            |p| p.log_start = Offset::NONE,
            |p| p.flushed_offset = Offset(99),
            |p| p.flushed_offset = Offset::MAX,
            |p| p.flushed_offset_position = 8_193,
            |p| p.sealed[0].next_offset = Offset(101),
            |p| p.sealed[0].len = u64::MAX,
            |p| p.epochs = vec![(2, Offset(0)), (2, Offset(50))],
            |p| p.epochs = vec![(0, Offset(50)), (2, Offset(50))],
            |p| p.producers[0].batches = vec![(0, 9, Offset(9), Offset(0), 4)],
            |p| p.producers[0].transaction_first_offset = Offset(120),
            |p| p.transactions.unstable_markers[0].0 = Offset(120),
            |p| p.transactions.indexes[0].0 = Offset(50),
            |p| p.transactions.indexes[0].1.count = u32::MAX,
        ];
        for (number, change) in changes.into_iter().enumerate() {
            let mut checkpoint = sample();
            change(&mut checkpoint.partitions[0]);
            let read = Checkpoint::from_slot(&slot(KIND.version, &checkpoint.to_bytes()));
            assert!(
                matches!(read, Err(CheckpointError::Inconsistent(topic, 3, _)) if topic == "orders"),
                "change {number}"
            );
        }
    }

    #[test]
    fn restore_inverts_capture() {
        let checkpoint = sample();
        let saved = &checkpoint.partitions[0];
        let config = corelog_base::config::TopicConfig::default();
        let id = corelog_wire::ids::TopicId(saved.topic_id);
        let mut partition = PartitionLog::new(crate::PartitionId(0), id, saved.topic.clone(), 3, 4_096, config);
        saved.restore(&mut partition);
        assert_eq!(PartitionCheckpoint::of(&partition).as_ref(), Some(saved));
    }
}
