//! Transactional offset commits (KIP-447, KIP-890): verified with the transaction coordinator, written in the
//! producer's transaction, and pending until its marker.
//!
//! Invariant: offsets are written only while the transaction coordinator has the partition in the producer's
//! transaction. Markers share the write queue, and one that is queued during a verification restarts it.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_base::internal_topics::OFFSETS_TOPIC;
use corelog_base::limits;
use corelog_base::types::Instant;
use corelog_partition::rpc::{AddPartitions, Call, CallId, CallOwner, CallTicket};
use corelog_partition::transaction_writes::is_coordinator_deposed;
use corelog_partition::transactions::transaction_partition;
use corelog_partition::{Marker, PartitionId};
use corelog_wire::error_code::ErrorCode;

use crate::context::Context;
use crate::group::GroupCoordinator;
use crate::group::changes::{Change, ChangeSet};
use crate::group::offsets::OffsetAndMetadata;
use crate::group::requests::{Committer, LocateError, WriteStatus};
use crate::runtime::{BatchKind, Waiter};
use crate::transaction::state::Producer;

/// The error for a failed verification that may succeed later. Clients retry it without a new coordinator lookup.
const RETRY: ErrorCode = ErrorCode::COORDINATOR_LOAD_IN_PROGRESS;

/// A TxnOffsetCommit request.
#[derive(Debug)]
pub struct TransactionalCommit {
    pub transactional_id: String,
    pub producer: Producer,
    /// False if the request also adds the partition to the transaction.
    pub verify_only: bool,
    pub group: String,
    pub member_id: String,
    pub instance_id: Option<String>,
    pub generation: i32,
    pub unknown_group_error: ErrorCode,
    pub offsets: Vec<(String, i32, OffsetAndMetadata)>,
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
    commits: BTreeMap<CallId, (i32, TransactionalCommit)>,
    /// The partition, producer id and call of the commits that no marker or change of leadership has overtaken.
    guards: BTreeSet<(i32, i64, CallId)>,
    memory: usize,
}

impl Verifications {
    pub(crate) fn handle_unload(&mut self, index: i32) {
        self.guards.retain(|(partition, ..)| *partition != index);
    }
}

impl GroupCoordinator {
    /// Handles TxnOffsetCommit. On `Ok`, a [`crate::group::Reply::Written`] follows.
    pub fn commit_transactional(
        &mut self,
        cx: &mut Context<'_>,
        index: i32,
        commit: TransactionalCommit,
    ) -> Result<WriteStatus, ErrorCode> {
        let (topic_id, partition) =
            transaction_partition(cx.metadata.image(), &commit.transactional_id).ok_or(RETRY)?;
        let is_deposed = self.runtime.log(cx, index).is_some_and(|log| {
            is_coordinator_deposed(
                cx.metadata.image(),
                (topic_id, partition),
                cx.partitions.replica(log),
                commit.producer.id,
            )
        });
        // A queued marker is not in the log yet, and may be from such a later coordinator.
        let is_ending = commit.verify_only
            && (self.runtime.pending(index))
                .any(|it| matches!(it, Change::Marker { marker, .. } if marker.producer_id == commit.producer.id));
        if is_deposed || is_ending || self.verifications.memory >= limits::UNWRITTEN_GROUP_BYTES_MAX {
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
        self.verifications.memory += commit.memory();
        self.verifications.guards.insert((index, commit.producer.id, call));
        self.verifications.commits.insert(call, (index, commit));
        Ok(WriteStatus::Pending)
    }

    /// Handles the result of a verification.
    pub fn handle_call_result(&mut self, cx: &mut Context<'_>, call: CallId, code: ErrorCode) {
        let (index, commit) = self.verifications.commits.remove(&call).expect("every call has one result");
        self.verifications.memory -= commit.memory();
        let (waiter, located) = (commit.waiter, self.locate(cx, &commit.group));
        let is_intact = self.verifications.guards.remove(&(index, commit.producer.id, call));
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
            self.reply_to(&[waiter], result.map(drop));
        }
    }

    fn write_verified(
        &mut self,
        cx: &mut Context<'_>,
        index: i32,
        commit: &TransactionalCommit,
    ) -> Result<WriteStatus, ErrorCode> {
        let committer = Committer {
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
        let Some(partition) =
            self.partitions.get_mut(&index).filter(|partition| partition.is_loaded && !self.is_stopping)
        else {
            return cx.calls.respond(ticket, ErrorCode::NOT_LEADER_OR_FOLLOWER);
        };
        let set = ChangeSet::marker(marker, Change::Marker { marker, ticket });
        if let Err(error) = self.runtime.write(cx, index, set, None) {
            return cx.calls.respond(ticket, error);
        }
        partition.marker_tickets.push(ticket);
        let overtaken = (index, marker.producer_id, CallId(0))..=(index, marker.producer_id, CallId(u64::MAX));
        self.verifications.guards.extract_if(overtaken, |_| true).for_each(drop);
    }

    /// Responds to the call of a marker that was committed or failed.
    pub(in crate::group) fn finish_marker(
        &mut self,
        cx: &mut Context<'_>,
        index: i32,
        ticket: CallTicket,
        code: ErrorCode,
    ) {
        if let Some(partition) = self.partitions.get_mut(&index) {
            partition.marker_tickets.retain(|pending| *pending != ticket);
            cx.calls.respond(ticket, code);
        }
    }

    /// Makes an offset pending until the producer's next marker.
    pub(in crate::group) fn apply_pending_offset(
        &mut self,
        index: i32,
        producer_id: i64,
        (group, topic, partition): (&str, &Arc<str>, i32),
        offset: OffsetAndMetadata,
    ) {
        let Some(state) = self.partitions.get_mut(&index) else { return };
        let name = state.name_of(group).expect("created by the caller");
        state.open_transactions.entry(producer_id).or_default().insert(name);
        self.update_offsets(index, group, |offsets| offsets.set_pending(producer_id, topic, partition, offset));
    }

    /// Commits or discards a producer's pending offsets.
    pub(in crate::group) fn apply_marker(&mut self, index: i32, producer_id: i64, is_commit: bool) {
        let groups = self.partitions.get_mut(&index).and_then(|it| it.open_transactions.remove(&producer_id));
        for group in groups.unwrap_or_default() {
            self.update_offsets(index, &group, |offsets| offsets.end_transaction(producer_id, is_commit));
        }
    }
}

impl Committer<'_> {
    /// Returns the kind of batch that the offsets are written in.
    pub(in crate::group) fn batch_kind(&self) -> BatchKind {
        self.producer.map_or(BatchKind::Plain, |producer| BatchKind::Transactional(producer.id, producer.epoch))
    }
}
