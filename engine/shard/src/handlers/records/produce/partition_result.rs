//! The result of one partition, from its append until the response.

use alloc::boxed::Box;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use corelog_base::types::{Offset, ShardId};
use corelog_metadata::ids::PartitionIndex;
use corelog_partition::{AckPoint, AppendError, Commit, CommitPoint, PartitionId};
use corelog_wire::api::produce::{BatchIndexAndErrorMessage, LeaderIdAndEpoch, PartitionProduceResponse};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::{BatchRejection, RecordError};

use super::FIRST_WITH_ENDPOINTS;
use crate::context::Context;
use crate::handlers::subrequest::leader_hint;

/// Offset and timestamp of a failed append.
const NONE: i64 = -1;

/// The append result for one partition.
#[derive(Debug)]
pub(crate) struct PartitionResult {
    pub(super) index: i32,
    /// The owning shard, if the partition is remote.
    pub(super) remote_shard: Option<ShardId>,
    /// Whether this shard decided the result, so that a sub-response includes it.
    pub(super) is_local: bool,
    /// Whether the only reason for the error is that an earlier batch was refused.
    pub(super) follows_refusal: bool,
    pub(super) error: ErrorCode,
    pub(super) base_offset: Offset,
    pub(super) log_append_time_ms: i64,
    pub(super) log_start_offset: Offset,
    /// The journal position at which the append is durable on this broker.
    pub(super) ack: AckPoint,
    /// Set in a cluster until the outcome of the append is known.
    pub(super) commit: Option<CommitPoint>,
    /// Set instead of `commit` if the partition has no other replica, so that the append waits only for `ack`.
    pub(super) sole_commit: Option<CommitPoint>,
    /// Leader ID and epoch, if another broker leads the partition.
    pub(super) leader: Option<(i32, i32)>,
    pub(super) error_detail: Option<Box<PartitionError>>,
}

/// Error message and per-record errors of a rejected batch (KIP-467).
#[derive(Debug)]
pub(super) struct PartitionError {
    message: String,
    record_errors: Vec<RecordError>,
}

impl PartitionResult {
    pub(super) fn new(index: i32) -> Self {
        Self {
            index,
            remote_shard: None,
            is_local: false,
            follows_refusal: false,
            error: ErrorCode::NONE,
            base_offset: Offset::NONE,
            log_append_time_ms: NONE,
            log_start_offset: Offset::NONE,
            ack: AckPoint::NOW,
            commit: None,
            sole_commit: None,
            leader: None,
            error_detail: None,
        }
    }

    /// Clears `commit` once the append is committed, or fails the partition if leadership was lost.
    #[inline]
    pub(super) fn poll_commit(&mut self, cx: &Context<'_>) {
        let Some(point) = self.commit else { return };
        match cx.partitions.commit_status(point) {
            Commit::Pending => {}
            Commit::Committed => self.commit = None,
            Commit::Lost => self.fail_as_deposed(cx, point.partition),
        }
    }

    /// Fails the durable append of a sole replica if the high watermark does not cover it.
    ///
    /// The high watermark stands still once the leadership has ended, for example because the broker was fenced.
    #[inline]
    pub(super) fn check_sole_commit(&mut self, cx: &Context<'_>) {
        if let Some(point) = self.sole_commit.take()
            && cx.partitions.commit_status(point) == Commit::Lost
            && self.error.is_none()
            && cx.partitions.exists(point.partition)
            && cx.partitions.replica(point.partition).offsets().high_watermark < point.end
        {
            self.fail_as_deposed(cx, point.partition);
        }
    }

    /// Replaces the result with an error that names the new leader, if there is one.
    #[cold]
    fn fail_as_deposed(&mut self, cx: &Context<'_>, id: PartitionId) {
        *self = Self { is_local: true, ..Self::new(self.index).with_error(ErrorCode::NOT_LEADER_OR_FOLLOWER) };
        if cx.partitions.exists(id) {
            let replica = cx.partitions.replica(id);
            let assignment = cx.metadata.image().partition(replica.topic_id(), PartitionIndex(replica.index()));
            self.leader = assignment.map(leader_hint);
        }
    }

    /// Adds the log start offset to the result of a rejected batch.
    #[cold]
    pub(super) fn with_log_start(self, cx: &Context<'_>, id: PartitionId) -> Self {
        Self { log_start_offset: cx.partitions.replica(id).offsets().log_start, ..self }
    }

    pub(super) fn with_error(self, error: ErrorCode) -> Self {
        Self { error, ..self }
    }

    #[cold]
    pub(super) fn with_error_message(self, error: ErrorCode, message: impl Into<String>) -> Self {
        let error_detail = PartitionError { message: message.into(), record_errors: Vec::new() };
        Self { error, error_detail: Some(Box::new(error_detail)), ..self }
    }

    #[cold]
    pub(super) fn with_append_error(self, error: AppendError) -> Self {
        let follows_refusal = matches!(error, AppendError::FollowsRefusal { .. });
        Self { follows_refusal, ..self.with_error_message(error.code(), error.to_string()) }
    }

    #[cold]
    pub(super) fn with_rejection(self, rejection: BatchRejection) -> Self {
        let BatchRejection { code, message, record_errors, .. } = rejection;
        Self { error: code, error_detail: Some(Box::new(PartitionError { message, record_errors })), ..self }
    }

    /// Charges the per-record errors to the budget, or drops them if they exceed it.
    pub(super) fn limit_record_errors(&mut self, remaining: &mut usize) {
        let Some(error_detail) = &mut self.error_detail else { return };
        match remaining.checked_sub(error_detail.record_errors.len()) {
            Some(rest) => *remaining = rest,
            None => error_detail.record_errors = Vec::new(),
        }
    }

    pub(super) fn record_errors(&self) -> Vec<BatchIndexAndErrorMessage<'_>> {
        let errors = self.error_detail.as_ref().map_or(&[][..], |error_detail| &error_detail.record_errors);
        errors
            .iter()
            .map(|error| BatchIndexAndErrorMessage {
                batch_index: error.index,
                batch_index_error_message: Some(&error.message),
            })
            .collect()
    }

    pub(super) fn response<'r>(
        &'r self,
        version: i16,
        record_errors: &'r [BatchIndexAndErrorMessage<'r>],
    ) -> PartitionProduceResponse<'r> {
        let current_leader = match self.leader {
            Some((leader_id, leader_epoch)) if version >= FIRST_WITH_ENDPOINTS => {
                LeaderIdAndEpoch { leader_id, leader_epoch }
            }
            Some(_) | None => LeaderIdAndEpoch::default(),
        };
        PartitionProduceResponse {
            index: self.index,
            error_code: match (self.error, self.base_offset) {
                // A duplicate whose original offset is no longer known.
                (ErrorCode::NONE, Offset::NONE) => ErrorCode::DUPLICATE_SEQUENCE_NUMBER,
                (error, _) => error,
            },
            base_offset: self.base_offset.0,
            log_append_time_ms: self.log_append_time_ms,
            log_start_offset: self.log_start_offset.0,
            record_errors: record_errors.into(),
            error_message: self.error_detail.as_ref().map(|error_detail| error_detail.message.as_str()),
            current_leader,
        }
    }
}
