//! Checks with the coordinator that the partitions of a transactional Produce request belong to its transaction (KIP-890).
//!
//! This happens once per partition and transaction, before anything of the request is appended. Later requests of the
//! connection wait, so their order is kept.

use alloc::vec::Vec;

use corelog_base::types::ProducerEpoch;
use corelog_metadata::ids::{BrokerId, PartitionIndex};
use corelog_partition::rpc::{AddPartitions, Call, CallOwner, PARTITIONS_PER_CALL_MAX};
use corelog_partition::transactions::{Verdict, is_coordinator_deposed, transaction_partition};
use corelog_storage::PartitionId;
use corelog_storage::log::partition_log::PartitionLog;
use corelog_wire::acl::AclOperation;
use corelog_wire::api::produce::ProduceRequest;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::{RecordBatch, Validated};
use smallvec::SmallVec;

use super::find_topic;
use crate::context::Context;
use crate::handlers::RequestContext;
use crate::handlers::topics::metadata;
use crate::security::Resource;

/// The first version whose clients understand `TRANSACTION_ABORTABLE`.
const FIRST_WITH_ABORTABLE: i16 = 11;
/// The first version of transaction version 2, in which a batch adds its partition to the transaction.
const FIRST_WITH_IMPLICIT_ADD: i16 = 12;

/// A partition that may not belong to its batch's transaction yet.
struct Unverified<'a> {
    topic: &'a str,
    index: i32,
    producer: (i64, ProducerEpoch),
    /// `None` if another shard owns the partition.
    log: Option<&'a PartitionLog>,
}

/// Starts the verifications that a request needs on this shard. Returns whether it must wait for them.
///
/// With transaction version 2, one call also adds the partitions of the other shards. They get the request only after this
/// shard has appended, and would otherwise wait for a second write of the coordinator.
pub(super) fn begin(
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
    request: &ProduceRequest<'_>,
    transactional_id: &str,
) -> bool {
    let (image, version, connection) = (cx.metadata.image(), request_cx.to.version, request_cx.request.id.connection);
    let Some(coordinator) = transaction_partition(image, transactional_id) else { return false };
    let verify_only = version < FIRST_WITH_IMPLICIT_ADD;
    let mut unverified = SmallVec::<[Unverified<'_>; 8]>::new();
    for data in request.topic_data {
        let Some(topic) = find_topic(image, version, &data).filter(|it| {
            !metadata::is_internal(it.name())
                && request_cx.is_allowed(cx, AclOperation::Write, Resource::Topic(it.name()))
        }) else {
            continue;
        };
        for partition in data.partition_data {
            let Some(Ok((batch, _))) = partition.records.map(RecordBatch::split_from) else { continue };
            let (index, id, epoch) = (partition.index, batch.producer_id(), ProducerEpoch(batch.producer_epoch()));
            let log = cx.logs.find(topic.id(), index).filter(|log| cx.replicas.is_leader(*log));
            let log = log.map(|log| cx.logs.partition(log));
            let is_needed = match log {
                Some(log) => {
                    log.open_transaction(id) != Some(epoch)
                        && log.producer_epoch(id).is_none_or(|current| current <= epoch)
                        && !is_coordinator_deposed(image, coordinator, log, id)
                }
                None if verify_only || request_cx.is_subrequest => false,
                None => {
                    topic.partition(PartitionIndex(index)).and_then(|it| it.leader) == Some(BrokerId(cx.config.node_id))
                }
            };
            if is_needed && batch.attributes().is_transactional() {
                unverified.push(Unverified { topic: topic.name(), index, producer: (id, epoch), log });
            }
        }
    }
    let mut verdicts = Vec::new();
    // A verification has a result of its own for each partition.
    let per_call = if verify_only { 1 } else { PARTITIONS_PER_CALL_MAX };
    for some in unverified.chunk_by(|a, b| a.producer == b.producer).flat_map(|same| same.chunks(per_call)) {
        let (first, (producer_id, producer_epoch)) = (verdicts.len(), some[0].producer);
        for log in some.iter().filter_map(|it| it.log) {
            let guard = verify_only.then(|| cx.transaction_writes.new_guard(log, producer_id));
            verdicts.push(Verdict { log: log.id, producer_id, producer_epoch, code: ErrorCode::NONE, guard });
        }
        if verdicts.len() > first {
            let (transactional_id, partitions) =
                (transactional_id.into(), some.iter().map(|it| (it.topic.into(), it.index)).collect());
            let call = AddPartitions { transactional_id, producer_id, producer_epoch, partitions, verify_only };
            let owner = CallOwner::Verification(connection, first, verdicts.len());
            cx.calls.send(owner, coordinator.0, coordinator.1, Call::AddPartitions(call));
        }
    }
    let must_wait = !verdicts.is_empty();
    if must_wait {
        cx.transaction_writes.begin_verification(connection, verdicts);
    }
    must_wait
}

/// Checks that a transactional batch may be appended now. `verdicts` are sorted by log.
///
/// # Errors
/// Kafka's code and message. `NOT_ENOUGH_REPLICAS` stands for every retriable failure, because all clients retry it.
pub(super) fn check(
    cx: &Context<'_>,
    version: i16,
    verdicts: &[Verdict],
    id: PartitionId,
    batch: &Validated,
) -> Result<(), (ErrorCode, &'static str)> {
    const NOT_ADDED: &str = "Partition was not added to the transaction";
    const RETRY: (ErrorCode, &str) =
        (ErrorCode::NOT_ENOUGH_REPLICAS, "Unable to verify the partition has been added to the transaction");
    let (log, producer_id, epoch) = (cx.logs.partition(id), batch.producer_id, ProducerEpoch(batch.producer_epoch));
    let known_epoch = log.producer_epoch(producer_id);
    // The log itself rejects a stale epoch.
    if log.open_transaction(producer_id) == Some(epoch) || known_epoch.is_some_and(|current| current > epoch) {
        return Ok(());
    }
    let of_log = verdicts[verdicts.partition_point(|it| it.log < id)..].iter().take_while(|it| it.log == id);
    let mut of_producer = of_log.filter(|it| (it.producer_id, it.producer_epoch) == (producer_id, epoch));
    // Without a verdict, the coordinator is unknown or deposed, or the partition's state changed while the request waited.
    let verdict = of_producer.next().ok_or(RETRY)?;
    match verdict.code {
        ErrorCode::NONE => match &verdict.guard {
            Some(guard) if !cx.transaction_writes.is_intact(log, producer_id, guard) => Err(RETRY),
            None if known_epoch.is_none() && batch.base_sequence != 0 => {
                Err((ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER, "The first batch of a transaction must have sequence 0"))
            }
            Some(_) | None => Ok(()),
        },
        ErrorCode::PRODUCER_FENCED | ErrorCode::INVALID_PRODUCER_EPOCH => {
            Err((ErrorCode::INVALID_PRODUCER_EPOCH, "The producer was fenced by a newer epoch"))
        }
        ErrorCode::TRANSACTION_ABORTABLE if version < FIRST_WITH_ABORTABLE => {
            Err((ErrorCode::INVALID_TXN_STATE, NOT_ADDED))
        }
        code @ (ErrorCode::TRANSACTION_ABORTABLE
        | ErrorCode::INVALID_TXN_STATE
        | ErrorCode::INVALID_PRODUCER_ID_MAPPING
        | ErrorCode::INVALID_REQUEST) => Err((code, NOT_ADDED)),
        _ => Err(RETRY),
    }
}
