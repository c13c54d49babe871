//! WriteTxnMarkers handler. Coordinators write markers through peer calls, so this serves administrators who abort a hanging
//! transaction (KIP-664).

use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::internal_topics::TRANSACTION_STATE_TOPIC;
use corelog_base::types::ProducerEpoch;
use corelog_coordinator::schedule::target::PRODUCER_ID_BIT;
use corelog_metadata::ids::{BrokerId, PartitionIndex};
use corelog_partition::Marker;
use corelog_partition::rpc::{Call, CallOwner};
use corelog_wire::acl::AclOperation;
use corelog_wire::api::write_txn_markers::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult, WriteTxnMarkersRequest,
    WriteTxnMarkersResponse,
};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::import::IMPORTED_PRODUCER_BIT;

use crate::context::Context;
use crate::handlers::delayed::{CallCompleted, DelayedOperation, Status, TryComplete, Wait};
use crate::handlers::{Env, HandlerResult, ReplyTo, RequestContext, RequestError, Services};
use crate::security::Resource;
use crate::security::audit::Quoted;

/// A request waiting for its markers to be committed.
#[derive(Debug)]
pub(crate) struct DelayedWriteTxnMarkers {
    to: ReplyTo,
    /// Each marker's producer id and topics, with their partition counts.
    markers: Vec<(i64, Vec<(String, usize)>)>,
    /// The partitions of all topics, in order.
    results: Vec<WritableTxnMarkerPartitionResult>,
    pending: usize,
}

pub(crate) fn handle(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: WriteTxnMarkersRequest<'_> = request_cx.decode()?;
    let topics = request.markers.iter().flat_map(|marker| marker.topics);
    request_cx.check_entries(request.markers.len() + topics.map(|it| 1 + it.partition_indexes.len()).sum::<usize>())?;

    let mut operation =
        DelayedWriteTxnMarkers { to: request_cx.to, markers: Vec::new(), results: Vec::new(), pending: 0 };
    let is_allowed = request_cx.is_allowed(cx, AclOperation::Alter, Resource::Cluster)
        || request_cx.authorize(cx, AclOperation::ClusterAction, Resource::Cluster).is_ok();
    for requested in request.markers {
        let marker = Marker {
            producer_id: requested.producer_id,
            producer_epoch: ProducerEpoch(requested.producer_epoch),
            coordinator_epoch: requested.coordinator_epoch,
            is_commit: requested.transaction_result,
            transaction_version: requested.transaction_version,
        };

        // A schedule has no transactions, and a marker would raise its epoch.
        let is_of_schedule = (PRODUCER_ID_BIT..IMPORTED_PRODUCER_BIT).contains(&marker.producer_id);
        let is_invalid = marker.producer_id < 0 || marker.producer_epoch.0 < 0 || is_of_schedule;

        for topic in requested.topics {
            let known = cx.metadata.image().topic_by_name(topic.name);
            for partition_index in topic.partition_indexes {
                let error_code = match known.and_then(|it| Some((it, it.partition(PartitionIndex(partition_index))?))) {
                    _ if !is_allowed => ErrorCode::CLUSTER_AUTHORIZATION_FAILED,
                    None => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
                    Some(_) if topic.name == TRANSACTION_STATE_TOPIC => ErrorCode::INVALID_TOPIC_EXCEPTION,
                    Some(_) if is_invalid => ErrorCode::INVALID_REQUEST,
                    Some((_, it)) if it.leader != Some(BrokerId(cx.config.node_id)) => {
                        ErrorCode::NOT_LEADER_OR_FOLLOWER
                    }
                    Some((topic, _)) => {
                        let name = Quoted(topic.name());
                        let producer = marker.producer_id;
                        let fields = format_args!(
                            "action=write_marker topic={name} partition={partition_index} producer_id={producer}"
                        );
                        request_cx.audit_change(cx, fields);
                        let owner = CallOwner::Request(request_cx.request.id, operation.results.len());
                        cx.calls.send(owner, topic.id(), partition_index, Call::WriteMarker { marker });
                        operation.pending += 1;
                        ErrorCode::NONE
                    }
                };
                operation.results.push(WritableTxnMarkerPartitionResult { partition_index, error_code });
            }
        }

        let topics = requested.topics.iter().map(|topic| (topic.name.into(), topic.partition_indexes.len()));
        operation.markers.push((marker.producer_id, topics.collect()));
    }

    Ok(match operation.pending {
        0 => operation.on_complete(services, cx),
        _ => Wait::new(request_cx.body.remaining() * 2).delay(operation),
    })
}

impl DelayedOperation for DelayedWriteTxnMarkers {
    fn on_complete(self, _: &mut Services, _: &mut Context<'_>) -> HandlerResult {
        let mut rest = &self.results[..];
        let mut topics = Vec::new();
        for (name, count) in self.markers.iter().flat_map(|(_, topics)| topics) {
            let partitions = rest.split_off(..*count).expect("one result per partition").into();
            topics.push(WritableTxnMarkerTopicResult { name, partitions });
        }

        let mut rest = &topics[..];
        let marker = |(producer_id, topics): &(i64, Vec<_>)| WritableTxnMarkerResult {
            producer_id: *producer_id,
            topics: rest.split_off(..topics.len()).expect("one result per topic").into(),
        };
        let markers: Vec<_> = self.markers.iter().map(marker).collect();
        self.to.respond(&WriteTxnMarkersResponse { markers: (&markers).into() })
    }
}

impl TryComplete<CallCompleted> for DelayedWriteTxnMarkers {
    fn try_complete(&mut self, _: &mut Env<'_>, CallCompleted(entry, code): CallCompleted) -> Status {
        self.results[entry].error_code = code;
        self.pending -= 1;
        Status::complete_if(self.pending == 0)
    }
}
