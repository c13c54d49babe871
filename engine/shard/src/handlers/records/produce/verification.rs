//! Checks with the coordinator that the partitions of a transactional Produce request belong to its transaction (KIP-890).
//!
//! This happens once per partition and transaction, before anything of the request is appended. Later requests of the
//! connection wait, so their order is kept.

use alloc::vec::Vec;

use corelog_base::types::{ConnectionId, ProducerEpoch};
use corelog_metadata::ids::{BrokerId, PartitionIndex};
use corelog_partition::rpc::{AddPartitions, Call, CallOwner, PARTITIONS_PER_CALL_MAX, PartitionRpc};
use corelog_partition::transaction_writes::{TransactionWrites, Verdict, is_coordinator_deposed};
use corelog_partition::transactions::transaction_partition;
use corelog_partition::{PartitionId, ReplicaHandle};
use corelog_wire::acl::AclOperation;
use corelog_wire::api::produce::ProduceRequest;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;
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
    producer_id: i64,
    producer_epoch: ProducerEpoch,
    /// `None` if another shard owns the partition.
    replica: Option<ReplicaHandle<'a>>,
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
    let image = cx.metadata.image();
    let Some(coordinator) = transaction_partition(image, transactional_id) else { return false };
    let verify_only = request_cx.to.version < FIRST_WITH_IMPLICIT_ADD;
    let adds_remote = !verify_only && !request_cx.is_subrequest;

    let mut unverified = SmallVec::<Unverified<'_>, 8>::new();
    for data in request.topic_data {
        // A batch that is going to be rejected must not add its partition to the transaction.
        let Some(topic) = find_topic(image, request_cx.to.version, &data) else { continue };
        if metadata::is_internal(topic.name())
            || !request_cx.is_allowed(cx, AclOperation::Write, Resource::Topic(topic.name()))
        {
            continue;
        }

        for partition in data.partition_data {
            let Some(Ok((batch, _))) = partition.records.map(RecordBatch::split_from) else { continue };
            let index = partition.index;
            let producer_id = batch.producer_id();
            let producer_epoch = ProducerEpoch(batch.producer_epoch());
            let replica = cx.partitions.find_leader(topic.id(), index).map(|id| cx.partitions.replica(id));
            let is_needed = match replica {
                Some(replica) => {
                    needs_verification(replica, producer_id, producer_epoch)
                        && !is_coordinator_deposed(image, coordinator, replica, producer_id)
                }
                None if adds_remote => {
                    let leader = topic.partition(PartitionIndex(index)).and_then(|assignment| assignment.leader);
                    leader == Some(BrokerId(cx.config.node_id))
                }
                None => false,
            };
            if is_needed && batch.attributes().is_transactional() {
                unverified.push(Unverified { topic: topic.name(), index, producer_id, producer_epoch, replica });
            }
        }
    }

    let verification =
        Verification { connection: request_cx.request.id.connection, coordinator, transactional_id, verify_only };
    verification.send(&unverified, cx.transaction_writes, cx.calls)
}

/// Returns whether a batch would open a transaction in `replica`. The log itself rejects one with a stale epoch.
fn needs_verification(replica: ReplicaHandle<'_>, producer_id: i64, epoch: ProducerEpoch) -> bool {
    replica.open_transaction(producer_id) != Some(epoch)
        && replica.producer_epoch(producer_id).is_none_or(|current| current <= epoch)
}

/// The fields that all calls for one request have in common.
struct Verification<'a> {
    connection: ConnectionId,
    /// The partition of `__transaction_state` whose leader is the coordinator.
    coordinator: (TopicId, i32),
    transactional_id: &'a str,
    verify_only: bool,
}

impl Verification<'_> {
    /// Sends the calls that cover the local partitions among `unverified`. Returns whether there are any.
    fn send(&self, unverified: &[Unverified<'_>], writes: &mut TransactionWrites, calls: &mut PartitionRpc) -> bool {
        // A verification has a result of its own for each partition.
        let per_call = if self.verify_only { 1 } else { PARTITIONS_PER_CALL_MAX };
        let by_producer =
            unverified.chunk_by(|a, b| a.producer_id == b.producer_id && a.producer_epoch == b.producer_epoch);

        let mut verdicts = Vec::new();
        for partitions in by_producer.flat_map(|same| same.chunks(per_call)) {
            let Unverified { producer_id, producer_epoch, .. } = partitions[0];
            let first = verdicts.len();
            for replica in partitions.iter().filter_map(|partition| partition.replica) {
                let guard = if self.verify_only { Some(writes.new_guard(replica, producer_id)) } else { None };
                verdicts.push(Verdict { log: replica.id(), producer_id, producer_epoch, code: ErrorCode::NONE, guard });
            }
            if verdicts.len() == first {
                continue;
            }

            let call = AddPartitions {
                transactional_id: self.transactional_id.into(),
                producer_id,
                producer_epoch,
                partitions: partitions.iter().map(|partition| (partition.topic.into(), partition.index)).collect(),
                verify_only: self.verify_only,
            };
            let owner = CallOwner::Verification(self.connection, first, verdicts.len());
            let (topic_id, index) = self.coordinator;
            calls.send(owner, topic_id, index, Call::AddPartitions(call));
        }

        if verdicts.is_empty() {
            return false;
        }
        writes.begin_verification(self.connection, verdicts);
        true
    }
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

    let replica = cx.partitions.replica(id);
    let producer_id = batch.producer_id;
    let epoch = ProducerEpoch(batch.producer_epoch);
    if !needs_verification(replica, producer_id, epoch) {
        return Ok(());
    }

    let of_log = verdicts[verdicts.partition_point(|it| it.log < id)..].iter().take_while(|it| it.log == id);
    let mut of_producer = of_log.filter(|it| (it.producer_id, it.producer_epoch) == (producer_id, epoch));
    // Without a verdict, the coordinator is unknown or deposed, or the partition's state changed while the request waited.
    let verdict = of_producer.next().ok_or(RETRY)?;

    match verdict.code {
        ErrorCode::NONE => match &verdict.guard {
            Some(guard) if !cx.transaction_writes.is_intact(replica, producer_id, guard) => Err(RETRY),
            None if batch.base_sequence != 0 && replica.producer_epoch(producer_id).is_none() => {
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
