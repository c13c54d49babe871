//! AddOffsetsToTxn handler: adds a group's partition of `__consumer_offsets` to the transaction.

use corelog_base::internal_topics::OFFSETS_TOPIC;
use corelog_coordinator::transaction::state::{Operation, Producer};
use corelog_partition::transactions::partition_of;
use corelog_wire::acl::AclOperation;
use corelog_wire::api::add_offsets_to_txn::AddOffsetsToTxnRequest;

use super::operation::{Response, authorize, submit};
use crate::context::Context;
use crate::handlers::{HandlerResult, RequestContext, RequestError, Services};
use crate::security::Resource;

pub(crate) fn handle(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: AddOffsetsToTxnRequest<'_> = request_cx.decode()?;
    let access = authorize(cx, request_cx, request.transactional_id)
        .and_then(|()| request_cx.authorize(cx, AclOperation::Read, Resource::Group(request.group_id)));
    if let Err(error) = access {
        return Ok(Response::AddOffsetsToTxn.build(&request_cx.to, Err(error)));
    }

    // Clients look up the group coordinator, which creates the topic, only afterwards.
    let topic = cx.metadata.image().topic_by_name(OFFSETS_TOPIC);
    let count = topic.map_or(cx.config.groups.topic_partitions, |topic| topic.partitions().len() as i32);
    let operation = Operation::Add {
        producer: Producer::new(request.producer_id, request.producer_epoch),
        partitions: [(OFFSETS_TOPIC, partition_of(request.group_id, count))].into_iter().collect(),
        is_v2: false,
    };
    Ok(submit(services, cx, request_cx, request.transactional_id, operation, Response::AddOffsetsToTxn))
}
