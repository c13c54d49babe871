//! TxnOffsetCommit handler: responds once the offsets are durable. They take effect when the transaction commits.

use corelog_coordinator::group::offsets::transactional::TransactionalCommit;
use corelog_coordinator::transaction::state::Producer;
use corelog_wire::api::offset_commit::OffsetCommitRequestPartition;
use corelog_wire::api::txn_offset_commit::{TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition};
use corelog_wire::error_code::ErrorCode;

use super::offset_commit::{DEFAULT_RETENTION, RequestedOffsets, commit};
use crate::context::Context;
use crate::handlers::{HandlerResult, RequestContext, RequestError, Services, deadline};

/// The first version of transaction version 2, in which the request adds the partition to the transaction (KIP-890).
const FIRST_WITH_IMPLICIT_ADD: i16 = 5;
/// The first version that names topics by id and returns `GROUP_ID_NOT_FOUND` (KIP-1319).
const FIRST_WITH_TOPIC_IDS: i16 = 6;

pub(crate) fn handle(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: TxnOffsetCommitRequest<'_> = request_cx.decode()?;
    let by_id = request_cx.to.version >= FIRST_WITH_TOPIC_IDS;
    let requested = RequestedOffsets {
        group: request.group_id,
        transactional_id: Some(request.transactional_id),
        by_id,
        retention_ms: DEFAULT_RETENTION,
        topics: || request.topics.iter().map(|it| (it.name, it.topic_id, it.partitions.into_iter().map(convert))),
    };
    commit(services, cx, request_cx, &requested, |coordinator, cx, index, offsets, waiter| {
        let commit = TransactionalCommit {
            principal: request_cx.session().principal.clone(),
            transactional_id: request.transactional_id.into(),
            producer: Producer::new(request.producer_id, request.producer_epoch),
            verify_only: request_cx.to.version < FIRST_WITH_IMPLICIT_ADD,
            group: request.group_id.into(),
            member_id: request.member_id.into(),
            instance_id: request.group_instance_id.map(Into::into),
            generation: request.generation_id_or_member_epoch,
            unknown_group_error: if by_id { ErrorCode::GROUP_ID_NOT_FOUND } else { ErrorCode::ILLEGAL_GENERATION },
            offsets: offsets.into_iter().map(|(topic, partition, offset)| (topic.into(), partition, offset)).collect(),
            waiter,
            deadline: deadline(cx.now.monotonic, cx.config.groups.commit_timeout_ms),
        };
        coordinator.commit_transactional(&mut cx.for_coordinator(), index, commit)
    })
}

fn convert(partition: TxnOffsetCommitRequestPartition<'_>) -> OffsetCommitRequestPartition<'_> {
    OffsetCommitRequestPartition {
        partition_index: partition.partition_index,
        committed_offset: partition.committed_offset,
        committed_leader_epoch: partition.committed_leader_epoch,
        committed_metadata: partition.committed_metadata,
    }
}
