//! The read-only view of a local replica.

use corelog_base::config::TopicConfig;
use corelog_base::types::{LeaderEpoch, Offset, ProducerEpoch};
use corelog_metadata::MetadataImage;
use corelog_metadata::ids::BrokerId;
use corelog_storage::log::partition_log::PartitionLog;
use corelog_storage::log::producer_state::{Producer, ProducerBatch, SequenceCheck};
use corelog_storage::{AckPoint, AppendError, PartitionId};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;
use corelog_wire::record_batch::RecordBatch;

use crate::offsets::{self, EpochEnd, Offsets};
use crate::replica_manager::Replicas;

/// A local replica of a partition, in any role.
#[derive(Clone, Copy)]
pub struct ReplicaHandle<'a> {
    log: &'a PartitionLog,
    replicas: &'a Replicas,
}

/// Identity and configuration.
impl<'a> ReplicaHandle<'a> {
    /// Describes `log`, which must be one of the logs that `replicas` manages.
    #[inline]
    pub fn new(log: &'a PartitionLog, replicas: &'a Replicas) -> Self {
        Self { log, replicas }
    }

    /// Returns the shard-local id.
    #[inline]
    pub fn id(self) -> PartitionId {
        self.log.id()
    }

    /// Returns the topic's name.
    #[inline]
    pub fn topic(self) -> &'a str {
        self.log.topic()
    }

    /// Returns the topic's id.
    #[inline]
    pub fn topic_id(self) -> TopicId {
        self.log.topic_id()
    }

    /// Returns the partition's index within its topic.
    #[inline]
    pub fn index(self) -> i32 {
        self.log.index()
    }

    /// Returns the topic's effective configuration.
    #[inline]
    pub fn config(self) -> &'a TopicConfig {
        self.log.config()
    }

    /// Returns an offset from which no record has been read by a compaction, including a running or interrupted one.
    pub fn first_uncompacted_offset(self) -> Offset {
        self.log.active().base_offset.max(self.log.compaction().compacted_end)
    }

    /// Returns the number of the log directory that holds the replica.
    pub fn log_dir(self) -> u8 {
        self.log.log_dir()
    }

    /// Returns whether the replica needs an offline log directory. Its log is then an empty placeholder.
    pub fn is_in_offline_dir(self) -> bool {
        self.replicas.is_in_offline_dir(self.log.id())
    }

    /// Returns the size of the log in bytes.
    pub fn size_bytes(self) -> u64 {
        self.log.size_bytes()
    }
}

/// Offsets.
impl ReplicaHandle<'_> {
    /// Returns the log start offset, the high watermark and the log end offset.
    #[inline]
    pub fn offsets(self) -> Offsets {
        let log = self.log;
        Offsets { log_start: log.first_offset(), high_watermark: offsets::high_watermark(log), log_end: log.log_end() }
    }

    /// Returns the offset from which no record may be deleted, because a schedule may have yet to deliver it.
    pub fn retention_floor(self) -> Offset {
        self.log.retention_floor()
    }

    /// Returns the first offset that this replica has on its own disk (KIP-405).
    pub fn local_log_start(self) -> Offset {
        self.log.log_start().max(self.log.first_offset())
    }

    /// Returns the last offset that was uploaded, or -1, and its leader epoch unless it was deleted. Returns `None` if the
    /// partition is not tiered (KIP-1005).
    pub fn last_tiered(self) -> Option<(Offset, Option<LeaderEpoch>)> {
        let last = self.log.remote().map_or(-1, |remote| remote.last_uploaded);
        let epoch = self.log.remote().and_then(|remote| remote.epoch_at(last));
        self.log.is_tiered().then_some((Offset(last), epoch))
    }

    /// Returns the offset below which every transaction has ended and its marker is committed (KIP-98).
    #[inline]
    pub fn last_stable_offset(self) -> Offset {
        offsets::last_stable_offset(self.log)
    }

    /// Returns the offset below which a consumer with the given isolation level may read.
    #[inline]
    pub fn readable_end(self, is_read_committed: bool) -> Offset {
        if is_read_committed { self.last_stable_offset() } else { offsets::high_watermark(self.log) }
    }

    /// Returns the offset below which this replica's records are durable. They need not be committed.
    pub fn durable_end(self) -> Offset {
        self.log.durable_end()
    }

    /// Returns the journal position at which everything now in the log is durable.
    pub fn durable_at(self) -> AckPoint {
        self.log.durable_at()
    }

    /// Returns whether the high watermark may be below one that an earlier leader reported (KIP-207). That is the case on
    /// a follower, and on a new leader until it has committed its predecessor's records.
    pub fn is_high_watermark_stale(self) -> bool {
        self.replicas.is_high_watermark_stale(self.log)
    }

    /// Returns the lowest log start offset of the replicas that may be elected, or `None` unless this replica leads.
    pub fn low_watermark(self) -> Option<Offset> {
        self.replicas.low_watermark(self.log)
    }

    /// Returns whether a read from `offset` goes to the journal.
    #[inline]
    pub fn is_read_from_journal(self, offset: Offset) -> bool {
        self.log.is_read_from_journal(offset)
    }

    /// Returns the size in bytes of the local segment file that a read from `offset` goes to, if it does go to one.
    #[inline]
    pub fn segment_file_bytes(self, offset: Offset) -> Option<u64> {
        self.log.segment_file_bytes(offset)
    }

    /// Estimates the bytes of the batches in `from..end`.
    #[inline]
    pub fn available_bytes(self, from: Offset, end: Offset) -> u64 {
        self.log.available_bytes(from, end)
    }

    /// Returns the end of the first batch that reaches `offset`, or the log end, if all batches from `from` on are in memory.
    #[inline]
    pub fn cached_batch_end(self, from: Offset, offset: Offset) -> Option<Offset> {
        self.log.cached_batch_end(from, offset)
    }

    /// Returns the most up-to-date in-sync follower in `rack` that has `offset`, unless this replica does not lead or its
    /// broker, `node`, is in that rack (KIP-392).
    pub fn preferred_read_replica(
        self,
        image: &MetadataImage,
        node: BrokerId,
        rack: &str,
        offset: Offset,
    ) -> Option<BrokerId> {
        self.replicas.preferred_read_replica(image, node, self.log.id(), rack, offset)
    }
}

/// Leader epochs.
impl ReplicaHandle<'_> {
    /// Returns the partition's current leader epoch.
    #[inline]
    pub fn leader_epoch(self) -> LeaderEpoch {
        self.log.leader_epoch()
    }

    /// Validates the leader epoch that a client knows; -1 skips the check (KIP-320).
    ///
    /// # Errors
    /// `FENCED_LEADER_EPOCH` if the client's metadata is stale, and `UNKNOWN_LEADER_EPOCH` if this broker's is.
    #[inline]
    pub fn check_leader_epoch(self, client_epoch: LeaderEpoch) -> Result<(), ErrorCode> {
        if client_epoch == LeaderEpoch(-1) || client_epoch == self.log.leader_epoch() {
            Ok(())
        } else if client_epoch < self.log.leader_epoch() {
            Err(ErrorCode::FENCED_LEADER_EPOCH)
        } else {
            Err(ErrorCode::UNKNOWN_LEADER_EPOCH)
        }
    }

    /// Returns the leader epoch of the record at `offset`, or the one that the next record gets.
    pub fn epoch_at(self, offset: Offset) -> Option<LeaderEpoch> {
        match self.log.all_epochs().epoch_at(offset) {
            None if offset == self.log.log_end() => Some(self.log.leader_epoch()),
            found => found,
        }
    }

    /// Returns the leader epoch of the last batch.
    pub fn last_batch_epoch(self) -> Option<LeaderEpoch> {
        self.log.epochs().latest()
    }

    /// Returns the end of the largest epoch at or below `epoch`, or `None` if `epoch` is undefined or in the future
    /// (KIP-101).
    pub fn end_of_epoch(self, epoch: LeaderEpoch) -> Option<EpochEnd> {
        offsets::end_of_epoch(self.log, epoch)
    }

    /// Returns the point at which a reader has diverged, if it has. It read up to `fetch_offset`, and its last record had
    /// `last_epoch` (KIP-595).
    #[inline]
    pub fn find_divergence(self, last_epoch: LeaderEpoch, fetch_offset: Offset) -> Option<EpochEnd> {
        offsets::find_divergence(self.log, last_epoch, fetch_offset)
    }
}

/// Idempotent and transactional producers, as of the log end.
impl<'a> ReplicaHandle<'a> {
    /// Iterates over the producers with their ids.
    pub fn producers(self) -> impl Iterator<Item = (i64, &'a Producer)> {
        self.log.producers().iter()
    }

    /// Returns the number of producers.
    pub fn producer_count(self) -> usize {
        self.log.producers().len()
    }

    /// Returns the state of a producer, if it is known.
    #[inline]
    pub fn producer(self, producer_id: i64) -> Option<&'a Producer> {
        self.log.producers().get(producer_id)
    }

    /// Classifies a batch as an append would. A batch without a producer id is always new.
    ///
    /// # Errors
    /// The producer's epoch, sequence or transaction state does not allow a new batch.
    pub fn check_sequence(self, batch: &RecordBatch<'_>) -> Result<SequenceCheck, AppendError> {
        match ProducerBatch::of(batch) {
            Some(producer) => self.log.producers().check(producer),
            None => Ok(SequenceCheck::New),
        }
    }

    /// Returns the producer's epoch, if it is known.
    #[inline]
    pub fn producer_epoch(self, producer_id: i64) -> Option<ProducerEpoch> {
        self.log.producer_epoch(producer_id)
    }

    /// Returns the producer's epoch if it has an open transaction.
    #[inline]
    pub fn open_transaction(self, producer_id: i64) -> Option<ProducerEpoch> {
        self.log.open_transaction(producer_id)
    }
}
