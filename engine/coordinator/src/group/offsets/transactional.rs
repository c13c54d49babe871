//! Transactional offset commits (KIP-447, KIP-890): verified with the transaction coordinator, written in the
//! producer's transaction, and pending until its marker.
//!
//! Invariant: offsets are written only while the transaction coordinator has the partition in the producer's
//! transaction. Markers share the write queue, and one that is queued during a verification restarts it.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::fair_limit::{Demand, Ledger};
use corelog_base::internal_topics::OFFSETS_TOPIC;
use corelog_base::limits;
use corelog_base::types::{Instant, Principal};
use corelog_partition::rpc::{AddPartitions, Call, CallId, CallOwner, CallTicket};
use corelog_partition::transaction_writes::is_coordinator_deposed;
use corelog_partition::transactions::transaction_partition;
use corelog_partition::{Marker, PartitionId};
use corelog_wire::error_code::ErrorCode;

use crate::context::Context;
use crate::group::GroupCoordinator;
use crate::group::changes::{Change, ChangeSet};
use crate::group::offsets::OffsetAndMetadata;
use crate::group::requests::{Committer, WriteStatus};
use crate::runtime::routing::LocateError;
use crate::runtime::{BatchKind, StateMachine, Waiter};
use crate::transaction::state::Producer;

/// The error for a failed verification that may succeed later. Clients retry it without a new coordinator lookup.
const RETRY: ErrorCode = ErrorCode::COORDINATOR_LOAD_IN_PROGRESS;

/// A TxnOffsetCommit request.
#[derive(Debug)]
pub struct TransactionalCommit {
    /// The client's identity.
    pub principal: Principal,
    /// Selects the transaction coordinator that verifies the commit.
    pub transactional_id: String,
    /// The producer in whose transaction the offsets are written.
    pub producer: Producer,
    /// False if the request also adds the partition to the transaction.
    pub verify_only: bool,
    /// The group id.
    pub group: String,
    /// Empty for a non-member.
    pub member_id: String,
    /// The `group.instance.id` of a static member.
    pub instance_id: Option<String>,
    /// The generation or member epoch; negative for a non-member.
    pub generation: i32,
    /// The error for an unknown group, which depends on the request version.
    pub unknown_group_error: ErrorCode,
    /// The offset of each topic and partition.
    pub offsets: Vec<(String, i32, OffsetAndMetadata)>,
    /// Receives the result.
    pub waiter: Waiter,
    /// The time at which the request fails.
    pub deadline: Instant,
}

impl TransactionalCommit {
    fn memory(&self) -> usize {
        let ids = self.transactional_id.len() + self.group.len() + self.member_id.len();
        let offsets: usize = self.offsets.iter().map(|(topic, _, it)| topic.len() + it.memory()).sum();
        size_of::<Self>() + ids + self.instance_id.as_ref().map_or(0, String::len) + offsets
    }
}

/// The commits that wait for the transaction coordinator.
#[derive(Debug, Default)]
pub(crate) struct Verifications {
    /// Each commit with its partition of `__consumer_offsets`.
    commits: BTreeMap<CallId, (i32, TransactionalCommit)>,
    /// The verifications that no marker or change of leadership has overtaken.
    guards: BTreeSet<Guard>,
    memory: Ledger<Principal>,
}

/// Shows that a verification is still valid. Ordered so that the guards of one producer are adjacent.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Guard {
    index: i32,
    producer_id: i64,
    call: CallId,
}

/// A commit whose verification has returned.
struct Verified {
    index: i32,
    commit: TransactionalCommit,
    /// False if the transaction may have ended since the transaction coordinator responded.
    is_intact: bool,
}

impl Verifications {
    /// Returns whether a commit may wait. A single one may have any size, or it could never be written.
    fn admits(&self, commit: &TransactionalCommit) -> bool {
        self.commits.is_empty()
            || commit.memory() <= self.memory.room(limits::UNWRITTEN_GROUP_BYTES_MAX, &commit.principal, 0, Demand::New)
    }

    fn begin(&mut self, call: CallId, index: i32, commit: TransactionalCommit) {
        self.memory.resize(&commit.principal, 0, commit.memory());
        self.guards.insert(Guard { index, producer_id: commit.producer.id, call });
        self.commits.insert(call, (index, commit));
    }

    fn finish(&mut self, call: CallId) -> Verified {
        let (index, commit) = self.commits.remove(&call).expect("every call has one result");
        self.memory.resize(&commit.principal, commit.memory(), 0);
        let is_intact = self.guards.remove(&Guard { index, producer_id: commit.producer.id, call });
        Verified { index, commit, is_intact }
    }

    /// Invalidates a producer's verifications in a partition.
    fn handle_marker(&mut self, index: i32, producer_id: i64) {
        let guard = |call| Guard { index, producer_id, call: CallId(call) };
        self.guards.extract_if(guard(0)..=guard(u64::MAX), |_| true).for_each(drop);
    }

    /// Invalidates all verifications in a partition.
    pub(crate) fn handle_unload(&mut self, index: i32) {
        self.guards.retain(|guard| guard.index != index);
    }
}

impl GroupCoordinator {
    /// Handles TxnOffsetCommit. On `Ok`, a [`crate::group::Reply::Written`] follows.
    ///
    /// # Errors
    /// `COORDINATOR_LOAD_IN_PROGRESS`, which clients retry, if the commit cannot be verified now.
    pub fn commit_transactional(
        &mut self,
        cx: &mut Context<'_>,
        index: i32,
        commit: TransactionalCommit,
    ) -> Result<WriteStatus, ErrorCode> {
        let (topic_id, partition) =
            transaction_partition(cx.metadata.image(), &commit.transactional_id).ok_or(RETRY)?;
        let is_deposed = self.store.runtime.log(cx, index).is_some_and(|log| {
            is_coordinator_deposed(
                cx.metadata.image(),
                (topic_id, partition),
                cx.partitions.replica(log),
                commit.producer.id,
            )
        });
        // A queued marker is not in the log yet, and may be from such a later coordinator.
        let is_own_marker = |change: &Change| matches!(change, Change::Marker { marker, .. } if marker.producer_id == commit.producer.id);
        let is_ending = commit.verify_only && self.store.runtime.pending(index).any(is_own_marker);
        if is_deposed || is_ending || !self.verifications.admits(&commit) {
            return Err(RETRY);
        }

        let call = Call::AddPartitions(AddPartitions {
            transactional_id: commit.transactional_id.clone(),
            producer_id: commit.producer.id,
            producer_epoch: commit.producer.epoch,
            partitions: [(OFFSETS_TOPIC.into(), index)].into(),
            verify_only: commit.verify_only,
        });
        let call = cx.calls.send(CallOwner::Groups, topic_id, partition, call);
        self.verifications.begin(call, index, commit);
        Ok(WriteStatus::Pending)
    }

    /// Handles the result of a verification.
    pub fn handle_call_result(&mut self, cx: &mut Context<'_>, call: CallId, code: ErrorCode) {
        let Verified { index, commit, is_intact } = self.verifications.finish(call);
        let waiter = commit.waiter;

        // The group may have moved to another coordinator during the call.
        let located = self.locate(cx, &commit.group);
        let result = match (code, located) {
            (_, Err(LocateError::Rejected(error))) => Err(error),
            _ if located != Ok(index) => Err(ErrorCode::NOT_COORDINATOR),
            _ if commit.deadline <= cx.now.monotonic => Err(RETRY),
            (ErrorCode::NONE, _) if !is_intact => self.commit_transactional(cx, index, commit),
            (ErrorCode::NONE, _) => self.write_verified(cx, index, &commit),
            (ErrorCode::PRODUCER_FENCED, _) => Err(ErrorCode::INVALID_PRODUCER_EPOCH),
            (
                ErrorCode::TRANSACTION_ABORTABLE | ErrorCode::INVALID_PRODUCER_ID_MAPPING | ErrorCode::INVALID_REQUEST,
                _,
            ) => Err(code),
            _ => Err(RETRY),
        };

        if result != Ok(WriteStatus::Pending) {
            self.store.replies.push_written(&[waiter], result.map(drop));
        }
    }

    fn write_verified(
        &mut self,
        cx: &mut Context<'_>,
        index: i32,
        commit: &TransactionalCommit,
    ) -> Result<WriteStatus, ErrorCode> {
        let committer = Committer {
            principal: &commit.principal,
            member_id: &commit.member_id,
            instance_id: commit.instance_id.as_deref(),
            generation: commit.generation,
            unknown_group_error: commit.unknown_group_error,
            producer: Some(commit.producer),
        };
        let offsets = commit.offsets.iter().map(|(topic, partition, it)| (topic.as_str(), *partition, it.clone()));
        self.commit(cx, index, &commit.group, committer, offsets.collect(), commit.waiter)
    }

    /// Appends a marker to a partition of the offsets topic. Responds to `ticket` once it is committed and applied.
    pub fn write_marker(&mut self, cx: &mut Context<'_>, log: PartitionId, marker: Marker, ticket: CallTicket) {
        self.refresh(cx);
        let index = cx.partitions.replica(log).index();
        let Some(partition) = self
            .store
            .table
            .partitions
            .get_mut(&index)
            .filter(|partition| partition.is_loaded && !self.store.is_stopping)
        else {
            return cx.calls.respond(ticket, ErrorCode::NOT_LEADER_OR_FOLLOWER);
        };
        let set = ChangeSet::marker(marker, Change::Marker { marker, ticket });
        if let Err(error) = self.store.runtime.write(cx, index, set, None) {
            return cx.calls.respond(ticket, error);
        }
        partition.marker_tickets.push(ticket);
        self.verifications.handle_marker(index, marker.producer_id);
    }
}

impl Committer<'_> {
    /// Returns the kind of batch that the offsets are written in.
    pub(in crate::group) fn batch_kind(&self) -> BatchKind {
        self.producer.map_or(BatchKind::Plain, |producer| BatchKind::Transactional(producer.id, producer.epoch))
    }
}
