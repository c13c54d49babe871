//! The partition leader's side of transactions: verifying a producer's first batch, and writing markers (KIP-890).
//!
//! Invariant: a transactional batch is appended only while the coordinator has the partition in the producer's current
//! transaction. Otherwise no marker would ever end it.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::{Arc, Weak};
use alloc::vec::Vec;
use core::ops::Range;

use corelog_base::types::{ConnectionId, LeaderEpoch, Now, ProducerEpoch};
use corelog_metadata::MetadataImage;
use corelog_metadata::ids::PartitionIndex;
use corelog_storage::{Marker, PartitionId};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;

use crate::interface::Partitions;
use crate::interface::leader_handle::{Admitted, LeaderHandle};
use crate::interface::replica_handle::ReplicaHandle;
use crate::offsets::{Commit, CommitPoint};
use crate::rpc::{CallTicket, PartitionRpc};

/// Returns whether `replica` has a marker of the producer from a later coordinator than the one that `image` names. That
/// deposed coordinator may still consider the transaction open, so it must not verify anything.
pub fn is_coordinator_deposed(
    image: &MetadataImage,
    (topic_id, index): (TopicId, i32),
    replica: ReplicaHandle<'_>,
    producer_id: i64,
) -> bool {
    let Some(producer) = replica.producer(producer_id) else { return false };
    let Some(coordinator) = image.partition(topic_id, PartitionIndex(index)) else { return false };
    coordinator.leader_epoch.0 < producer.coordinator_epoch
}

/// The coordinator's decision about one partition of a Produce request.
#[derive(Debug)]
pub struct Verdict {
    /// The partition.
    pub log: PartitionId,
    /// The producer of the partition's batch.
    pub producer_id: i64,
    /// The producer's epoch in that batch.
    pub producer_epoch: ProducerEpoch,
    /// `NONE` if the partition belongs to the producer's transaction.
    pub code: ErrorCode,
    /// Transaction version 1 only. With version 2, a marker's higher epoch fences late batches instead.
    pub guard: Option<Guard>,
}

/// Proves that no marker was written for a producer since its verification began.
#[derive(Debug)]
pub struct Guard {
    /// Another leader may have written a marker in a later epoch.
    leader_epoch: LeaderEpoch,
    /// Compared by address with the producer's current token, which a marker removes.
    token: Arc<()>,
}

/// The verdicts that one Produce request waits for.
#[derive(Debug)]
struct Verification {
    verdicts: Vec<Verdict>,
    /// The number of verdicts without the coordinator's code.
    missing: usize,
}

/// The verifications and markers in flight on a shard.
#[derive(Debug, Default)]
pub struct TransactionWrites {
    verifications: BTreeMap<ConnectionId, Verification>,
    /// The current token of each producer that is being verified, by partition and producer id.
    guards: BTreeMap<(PartitionId, i64), Weak<()>>,
    /// The number of guards at which unused ones are removed.
    prune_at: usize,
    /// Calls whose markers or batches wait for the high watermark, in log order.
    markers: BTreeMap<PartitionId, VecDeque<(CommitPoint, CallTicket)>>,
}

impl TransactionWrites {
    /// Starts watching for markers of a producer. Concurrent verifications share a token.
    pub fn new_guard(&mut self, replica: ReplicaHandle<'_>, producer_id: i64) -> Guard {
        // Doubling the threshold keeps the cost of pruning constant per guard.
        if self.guards.len() >= self.prune_at {
            self.guards.retain(|_, guard| guard.strong_count() > 0);
            self.prune_at = 2 * self.guards.len() + 64;
        }

        let current = self.guards.entry((replica.id(), producer_id)).or_default();
        let token = current.upgrade().unwrap_or_default();
        *current = Arc::downgrade(&token);
        Guard { leader_epoch: replica.leader_epoch(), token }
    }

    /// Returns whether no marker can have been written for the producer since `guard` was created.
    pub fn is_intact(&self, replica: ReplicaHandle<'_>, producer_id: i64, guard: &Guard) -> bool {
        let Some(current) = self.guards.get(&(replica.id(), producer_id)) else { return false };
        guard.leader_epoch == replica.leader_epoch() && current.as_ptr() == Arc::as_ptr(&guard.token)
    }

    /// Returns whether an earlier request of the connection waits for the coordinator.
    pub fn is_verifying(&self, connection: ConnectionId) -> bool {
        self.verifications.contains_key(&connection)
    }

    /// Starts waiting for the codes of `verdicts`.
    pub fn begin_verification(&mut self, connection: ConnectionId, verdicts: Vec<Verdict>) {
        let verification = Verification { missing: verdicts.len(), verdicts };
        let previous = self.verifications.insert(connection, verification);
        assert!(previous.is_none(), "one verification at a time");
    }

    /// Records the coordinator's code for some verdicts. Returns all of them once they are complete.
    pub fn handle_verdict(
        &mut self,
        connection: ConnectionId,
        entries: Range<usize>,
        code: ErrorCode,
    ) -> Option<Vec<Verdict>> {
        let verification = self.verifications.get_mut(&connection).expect("every call has one result");
        verification.missing -= entries.len();
        for verdict in &mut verification.verdicts[entries] {
            verdict.code = code;
        }

        if verification.missing > 0 {
            return None;
        }
        self.verifications.remove(&connection).map(|verification| verification.verdicts)
    }

    /// Appends a marker. [`Self::poll_markers`] responds once it is committed.
    ///
    /// # Errors
    /// The code of [`LeaderHandle::append_marker`]. The caller must then respond.
    pub fn write_marker(
        &mut self,
        now: Now,
        leader: &mut LeaderHandle<'_>,
        admitted: Admitted,
        marker: Marker,
        ticket: CallTicket,
    ) -> Result<(), ErrorCode> {
        leader.append_marker(now, admitted, marker).map_err(|error| error.code())?;

        // A batch that was verified before the marker would open a transaction that the coordinator does not know.
        let point = leader.commit_point();
        self.guards.remove(&(point.partition, marker.producer_id));
        self.respond_when_committed(point, ticket);
        Ok(())
    }

    /// Responds to a call once `point` is committed.
    pub fn respond_when_committed(&mut self, point: CommitPoint, ticket: CallTicket) {
        self.markers.entry(point.partition).or_default().push_back((point, ticket));
    }

    /// Returns whether any call waits for [`Self::poll_markers`].
    #[inline]
    pub fn has_markers(&self) -> bool {
        !self.markers.is_empty()
    }

    /// Responds to the calls whose markers are committed or lost.
    pub fn poll_markers(&mut self, partitions: &Partitions<'_>, calls: &mut PartitionRpc) {
        self.markers.retain(|_, markers| {
            while let Some(&(point, ticket)) = markers.front() {
                match partitions.commit_status(point) {
                    Commit::Pending => return true,
                    Commit::Committed => calls.respond(ticket, ErrorCode::NONE),
                    Commit::Lost => calls.respond(ticket, ErrorCode::NOT_LEADER_OR_FOLLOWER),
                }
                markers.pop_front();
            }
            false
        });
    }
}
