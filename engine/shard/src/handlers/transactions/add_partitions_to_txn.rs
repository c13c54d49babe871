//! AddPartitionsToTxn handler.
//!
//! Clients use versions 0 to 3, which add all partitions or none. Kafka's brokers use the later versions. Here, each of
//! their partitions becomes the call that a partition leader would make.

use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::internal_topics::TRANSACTION_STATE_TOPIC;
use corelog_base::limits;
use corelog_base::types::ProducerEpoch;
use corelog_coordinator::transaction::state::{Operation, Producer};
use corelog_metadata::ids::PartitionIndex;
use corelog_partition::rpc::{AddPartitions, Call, CallOwner};
use corelog_partition::transactions::transaction_partition;
use corelog_wire::acl::AclOperation;
use corelog_wire::api::add_partitions_to_txn::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, AddPartitionsToTxnResult, AddPartitionsToTxnTopic,
};
use corelog_wire::array::Array;
use corelog_wire::error_code::ErrorCode;

use super::operation::{Response, authorize, submit};
use super::partition_results::{Topics, partition_results, respond, topic_results};
use crate::context::Context;
use crate::handlers::delayed::{CallCompleted, DelayedOperation, Status, TryComplete, Wait};
use crate::handlers::topics::metadata::is_internal;
use crate::handlers::{Env, HandlerResult, ReplyTo, RequestContext, RequestError, Services};
use crate::security::Resource;

/// The first version with several transactions (KIP-890).
const FIRST_WITH_TRANSACTIONS: i16 = 4;

/// A request of version 4 or later, waiting for its calls.
#[derive(Debug)]
pub(crate) struct DelayedAddPartitions {
    to: ReplyTo,
    transactions: Vec<(String, Topics)>,
    /// The results of all partitions, in order.
    codes: Vec<ErrorCode>,
    pending: usize,
}

pub(crate) fn handle(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: AddPartitionsToTxnRequest<'_> = request_cx.decode()?;
    let all = request.transactions.iter().flat_map(|it| it.topics).chain(request.v3_and_below_topics);
    request_cx.check_entries(request.transactions.len() + all.map(|it| 1 + it.partitions.len()).sum::<usize>())?;

    if request_cx.to.version >= FIRST_WITH_TRANSACTIONS {
        return Ok(match request_cx.authorize(cx, AclOperation::ClusterAction, Resource::Cluster) {
            Ok(()) => call_coordinators(services, cx, request_cx, &request),
            Err(error_code) => request_cx.to.respond(&AddPartitionsToTxnResponse { error_code, ..Default::default() }),
        });
    }

    let topics = owned(request.v3_and_below_topics);
    let requested =
        || topics.iter().flat_map(|(name, indexes)| indexes.iter().map(move |index| (name.as_str(), *index)));
    let id = request.v3_and_below_transactional_id;

    // Names can be long, so each is examined once and not for every partition.
    let may_write = authorize(cx, request_cx, id);
    let check_topic = |name: &str| {
        may_write?;
        request_cx.authorize(cx, AclOperation::Write, Resource::Topic(name))?;
        // As in Kafka, no ACL covers internal topics here: groups are added with AddOffsetsToTxn.
        if cx.authorizer.is_some() && is_internal(name) {
            return Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED);
        }
        Ok(())
    };
    let mut checks = Vec::new();
    for (name, indexes) in &topics {
        let access = check_topic(name);
        checks.extend(indexes.iter().map(|index| access.and_then(|()| check_partition(cx, name, *index))));
    }
    if checks.iter().any(Result::is_err) {
        let mut checks = checks.into_iter();
        let code = |_: &str, _| checks.next().and_then(Result::err).unwrap_or(ErrorCode::OPERATION_NOT_ATTEMPTED);
        return Ok(respond(&request_cx.to, &topics, code));
    }

    let producer = Producer::new(request.v3_and_below_producer_id, request.v3_and_below_producer_epoch);
    let operation = Operation::Add { producer, partitions: requested().collect(), is_v2: false };
    Ok(submit(services, cx, request_cx, id, operation, Response::AddPartitionsToTxn(topics)))
}

fn owned(topics: Array<'_, AddPartitionsToTxnTopic<'_>>) -> Topics {
    topics.iter().map(|topic| (topic.name.into(), topic.partitions.iter().collect())).collect()
}

fn check_partition(cx: &Context<'_>, name: &str, index: i32) -> Result<(), ErrorCode> {
    match cx.metadata.image().topic_by_name(name).and_then(|topic| topic.partition(PartitionIndex(index))) {
        None => Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
        // Markers do not belong in the coordinator's own log.
        Some(_) if name == TRANSACTION_STATE_TOPIC => Err(ErrorCode::INVALID_TOPIC_EXCEPTION),
        Some(_) => Ok(()),
    }
}

/// Handles version 4 and later: sends one call per partition and waits for all of them.
fn call_coordinators(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
    request: &AddPartitionsToTxnRequest<'_>,
) -> HandlerResult {
    let mut operation =
        DelayedAddPartitions { to: request_cx.to, transactions: Vec::new(), codes: Vec::new(), pending: 0 };

    // Every call copies the transactional id.
    let mut bytes = request_cx.body.remaining() * 2;
    for transaction in request.transactions {
        let id = transaction.transactional_id;
        let coordinator = transaction_partition(cx.metadata.image(), id).ok_or(ErrorCode::NOT_COORDINATOR);
        let partitions =
            transaction.topics.iter().flat_map(|it| it.partitions.into_iter().map(move |index| (it.name, index)));

        // As in Kafka, an unknown partition keeps the others of its transaction from being added.
        let has_unknown = partitions.clone().any(|(topic, partition)| check_partition(cx, topic, partition).is_err());
        let coordinator = if has_unknown { Err(ErrorCode::OPERATION_NOT_ATTEMPTED) } else { coordinator };

        for (topic, partition) in partitions {
            let code = match check_partition(cx, topic, partition).and(coordinator) {
                Err(error) => error,
                Ok(_) if bytes > limits::UNWRITTEN_GROUP_BYTES_MAX => ErrorCode::OPERATION_NOT_ATTEMPTED,
                Ok((topic_id, index)) => {
                    let call = Call::AddPartitions(AddPartitions {
                        transactional_id: id.into(),
                        producer_id: transaction.producer_id,
                        producer_epoch: ProducerEpoch(transaction.producer_epoch),
                        partitions: [(topic.into(), partition)].into(),
                        verify_only: transaction.verify_only,
                    });
                    bytes += size_of::<Call>() + id.len() + topic.len();
                    cx.calls.send(
                        CallOwner::Request(request_cx.request.id, operation.codes.len()),
                        topic_id,
                        index,
                        call,
                    );
                    operation.pending += 1;
                    ErrorCode::NONE
                }
            };
            operation.codes.push(code);
        }
        operation.transactions.push((id.into(), owned(transaction.topics)));
    }

    match operation.pending {
        0 => operation.on_complete(services, cx),
        _ => Wait::new(bytes).delay(operation),
    }
}

impl DelayedOperation for DelayedAddPartitions {
    fn on_complete(self, _: &mut Services, _: &mut Context<'_>) -> HandlerResult {
        let mut codes = self.codes.iter().copied();
        let partitions: Vec<_> = self
            .transactions
            .iter()
            .map(|(_, topics)| partition_results(topics, |_, _| codes.next().expect("one code per partition")))
            .collect();
        let topics: Vec<_> =
            self.transactions.iter().zip(&partitions).map(|((_, topics), it)| topic_results(topics, it)).collect();
        let results: Vec<_> = self
            .transactions
            .iter()
            .zip(&topics)
            .map(|((id, _), topics)| AddPartitionsToTxnResult { transactional_id: id, topic_results: topics.into() })
            .collect();
        self.to.respond(&AddPartitionsToTxnResponse { results_by_transaction: (&results).into(), ..Default::default() })
    }
}

impl TryComplete<CallCompleted> for DelayedAddPartitions {
    fn try_complete(&mut self, _: &mut Env<'_>, CallCompleted(entry, code): CallCompleted) -> Status {
        self.codes[entry] = match code {
            ErrorCode::NOT_LEADER_OR_FOLLOWER => ErrorCode::NOT_COORDINATOR,
            code => code,
        };
        self.pending -= 1;
        Status::complete_if(self.pending == 0)
    }
}
