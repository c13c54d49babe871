//! Writes to a partition that this shard leads, and the rules for admitting them.

use corelog_base::types::{Instant, Now, Offset, Principal};
use corelog_storage::{AppendError, Appended, FollowerAppendError, LogStore, Marker, PartitionId, Reserve};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::{RecordBatch, Validated};

use super::replica_handle::ReplicaHandle;
use crate::offsets::CommitPoint;
use crate::replica_manager::Replicas;

/// The origin and purpose of a write, which determine the rules for [admitting](LeaderHandle::admit) it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteKind {
    /// A client's batch.
    Produce {
        /// Whether the client waits for all in-sync replicas.
        acks_all: bool,
    },
    /// A coordinator's records, or a schedule's checkpoints and deliveries.
    Coordinator,
    /// A coordinator's records that end an open transaction. They may use the space reserved on a full disk.
    Reserved,
    /// Like [`Self::Reserved`] while the journal has room without its reserve file, and else like [`Self::Coordinator`].
    Preferred {
        /// The size of the batch.
        bytes: usize,
    },
    /// A transaction marker.
    Marker,
    /// A share group's records for a dead-letter topic.
    DeadLetters,
}

/// The reason that a leader does not accept a write now. All are retriable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AdmissionError {
    /// This broker is cut off from the cluster, which may have elected another leader. The records would be lost.
    MayBeDeposed,
    /// The ISR is below `min.insync.replicas`, so the high watermark cannot advance.
    NotEnoughReplicas,
    /// `min.insync.replicas` depends on a follower whose disk is nearly full.
    FollowersLackSpace,
    /// The object store has newer history, with other records at the next offsets.
    Outdated,
}

impl AdmissionError {
    /// Returns Kafka's error code.
    pub fn code(self) -> ErrorCode {
        match self {
            Self::MayBeDeposed => ErrorCode::NOT_LEADER_OR_FOLLOWER,
            Self::NotEnoughReplicas => ErrorCode::NOT_ENOUGH_REPLICAS,
            Self::FollowersLackSpace | Self::Outdated => ErrorCode::KAFKA_STORAGE_ERROR,
        }
    }
}

/// Proof that a write was [admitted](LeaderHandle::admit). It must not be kept beyond the current event.
#[derive(Clone, Copy, Debug)]
pub struct Admitted {
    reserve: Reserve,
}

/// A partition that this shard leads.
pub struct LeaderHandle<'a> {
    logs: &'a mut LogStore,
    replicas: &'a mut Replicas,
    id: PartitionId,
}

impl<'a> LeaderHandle<'a> {
    #[inline]
    pub(super) fn new(logs: &'a mut LogStore, replicas: &'a mut Replicas, id: PartitionId) -> Self {
        Self { logs, replicas, id }
    }

    /// Returns the read-only view of the leader's replica.
    #[inline]
    pub fn replica(&self) -> ReplicaHandle<'_> {
        ReplicaHandle::new(self.logs.partition(self.id), self.replicas)
    }

    /// Decides whether the state of the replicas allows a write. Every append needs the result.
    ///
    /// This is a separate step so that a refused batch is not validated or recompressed first.
    ///
    /// # Errors
    /// The first rule that the write violates.
    #[inline]
    pub fn admit(&mut self, now: Instant, kind: WriteKind) -> Result<Admitted, AdmissionError> {
        // Other writes wait for the high watermark, so a deposed leader never acknowledges them.
        let is_produce = matches!(kind, WriteKind::Produce { .. });
        if is_produce && self.replicas.may_be_deposed(now, self.id) {
            return Err(AdmissionError::MayBeDeposed);
        }

        let needs_min_isr = kind != WriteKind::Produce { acks_all: false };
        if needs_min_isr && !self.replicas.has_min_isr(self.id) {
            return Err(AdmissionError::NotEnoughReplicas);
        }

        let uses_reserve = match kind {
            WriteKind::Reserved | WriteKind::Marker => true,
            WriteKind::Preferred { bytes } => self.logs.has_buffer_space(bytes),
            WriteKind::Produce { .. } | WriteKind::Coordinator | WriteKind::DeadLetters => false,
        };
        let needs_follower_space = !uses_reserve && kind != WriteKind::DeadLetters;
        if needs_follower_space && self.replicas.lacks_follower_space(self.id) {
            return Err(AdmissionError::FollowersLackSpace);
        }
        if self.replicas.tiering().is_outdated(self.id) {
            return Err(AdmissionError::Outdated);
        }
        Ok(Admitted { reserve: if uses_reserve { Reserve::Allowed } else { Reserve::Denied } })
    }

    /// See [`Partitions::has_capacity`](super::Partitions::has_capacity).
    #[inline]
    pub fn has_capacity(&mut self, bytes: usize) -> bool {
        self.logs.has_capacity(bytes)
    }

    /// Assigns offsets to a validated batch and appends it. A duplicate returns the original's offset.
    ///
    /// The caller must have checked the capacity, and verified a transactional batch with its coordinator.
    ///
    /// # Errors
    /// The producer's epoch, sequence or transaction state is invalid, a limit is reached, or the disk is full. Nothing is
    /// stored.
    #[inline]
    pub fn append(
        &mut self,
        now: Now,
        admitted: Admitted,
        batch: &RecordBatch<'_>,
        validated: &Validated,
    ) -> Result<Appended, AppendError> {
        self.logs.append(now, self.id, batch, validated, admitted.reserve)
    }

    /// Appends a marker, which ends the producer's transaction if it has one. It may use the space reserved on a full disk.
    ///
    /// # Errors
    /// The producer's or the coordinator's epoch is stale, or even the reserved space is used up. Nothing is stored.
    pub fn append_marker(&mut self, now: Now, _: Admitted, marker: Marker) -> Result<Appended, AppendError> {
        self.logs.append_marker(now, self.id, marker)
    }

    /// Appends another cluster's batch unchanged, keeping its offsets.
    ///
    /// # Errors
    /// The batch is corrupt, out of order or too large, the producer limit is exceeded, or the disk is full. Nothing is
    /// stored.
    pub fn import(&mut self, now: Now, _: Admitted, batch: &RecordBatch<'_>) -> Result<(), FollowerAppendError> {
        self.logs.append_as_follower(now, self.id, batch, Reserve::Denied)?;
        self.logs.record_import(self.id, batch);
        Ok(())
    }

    /// See [`LogStore::charge_producer`].
    ///
    /// # Errors
    /// The batch must not be appended.
    pub fn charge_producer(&mut self, batch: &Validated, user: &Principal) -> Result<(), AppendError> {
        self.logs.charge_producer(self.id, batch, user)
    }

    /// Checks a batch that is about to be rejected for its sequence.
    ///
    /// # Errors
    /// It follows a [refused](super::Partitions::record_refusal) batch, so the producer must get a retriable error.
    pub fn check_refusals(&mut self, now: Now, batch: &RecordBatch<'_>) -> Result<(), AppendError> {
        self.logs.check_refusals(now, self.id, batch)
    }

    /// Returns the point at which everything now in the log is committed.
    #[inline]
    pub fn commit_point(&self) -> CommitPoint {
        let log = self.logs.partition(self.id);
        CommitPoint { partition: self.id, epoch: log.leader_epoch(), end: log.log_end() }
    }

    /// Like [`Self::commit_point`], but `None` if the partition has no other replica. A durable write is then committed,
    /// provided that this replica still leads.
    #[inline]
    pub fn replication_point(&self) -> Option<CommitPoint> {
        if self.replicas.is_sole_replica(self.id) { None } else { Some(self.commit_point()) }
    }

    /// Like [`Self::commit_point`], but `None` if the partition has another replica.
    #[inline]
    pub fn sole_commit_point(&self) -> Option<CommitPoint> {
        if self.replicas.is_sole_replica(self.id) { Some(self.commit_point()) } else { None }
    }

    /// Starts deleting the records below `offset`. The log start offset moves once that is durable.
    ///
    /// Returns false, and does nothing, if the journal is full.
    pub fn delete_before(&mut self, offset: Offset) -> bool {
        let log = self.logs.partition(self.id);
        if log.is_tiered() {
            self.replicas.tiering().delete_before(log, offset);
            return true;
        }
        self.logs.try_begin_log_start(self.id, offset).is_some()
    }
}
