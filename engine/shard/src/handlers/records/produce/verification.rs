//! Checks with the coordinator that the partitions of a transactional Produce request belong to its transaction (KIP-890).
//!
//! This happens once per partition and transaction, before anything of the request is appended. Later requests of the
//! connection wait, so their order is kept.

use alloc::vec::Vec;

use corelog_wire::acl::AclOperation;
use corelog_wire::api::produce::ProduceRequest;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::{RecordBatch, Validated};

use super::find_topic;
use crate::context::Context;
use crate::handlers::RequestContext;
use crate::handlers::topics::metadata;
use crate::partition::calls::{Call, CallOwner};
use crate::partition::transactions::{Verdict, transaction_partition};
use crate::security::Resource;
use crate::storage::PartitionId;
use crate::types::ProducerEpoch;

/// The first version whose clients understand `TRANSACTION_ABORTABLE`.
const FIRST_WITH_ABORTABLE: i16 = 11;
/// The first version of transaction version 2, in which a batch adds its partition to the transaction.
const FIRST_WITH_IMPLICIT_ADD: i16 = 12;

/// Starts the verifications that a request needs on this shard. Returns whether it must wait for them.
pub(super) fn begin(
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
    request: &ProduceRequest<'_>,
    transactional_id: &str,
) -> bool {
    let Some((state_topic, state_partition)) = transaction_partition(cx.metadata.image(), transactional_id) else {
        return false;
    };
    let (connection, version) = (request_cx.request.id.connection, request_cx.to.version);
    let (mut verdicts, verify_only) = (Vec::new(), version < FIRST_WITH_IMPLICIT_ADD);
    for data in request.topic_data {
        let Some(topic) = find_topic(cx.metadata.image(), version, &data).filter(|it| {
            !metadata::is_internal(it.name())
                && request_cx.is_allowed(cx, AclOperation::Write, Resource::Topic(it.name()))
        }) else {
            continue;
        };
        for partition in data.partition_data {
            let Some(id) = cx.logs.find(topic.id(), partition.index).filter(|id| cx.replicas.is_leader(*id)) else {
                continue;
            };
            let Some(Ok((batch, _))) = partition.records.map(RecordBatch::split_from) else { continue };
            let (log, producer_id, epoch) =
                (cx.logs.partition(id), batch.producer_id(), ProducerEpoch(batch.producer_epoch()));
            let is_stale = log.producer_epoch(producer_id).is_some_and(|current| current > epoch);
            if !batch.attributes().is_transactional() || is_stale || log.open_transaction(producer_id) == Some(epoch) {
                continue;
            }
            let call = Call::AddPartition {
                transactional_id: transactional_id.into(),
                producer_id,
                producer_epoch: epoch,
                topic: topic.name().into(),
                partition: partition.index,
                verify_only,
            };
            cx.calls.send(CallOwner::Verification(connection, verdicts.len()), state_topic, state_partition, call);
            let guard = verify_only.then(|| cx.transaction_writes.new_guard(log, producer_id));
            verdicts.push(Verdict { log: id, producer_id, producer_epoch: epoch, code: ErrorCode::NONE, guard });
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
    // Without a verdict, the coordinator is unknown, or the partition's state changed while the request waited.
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
