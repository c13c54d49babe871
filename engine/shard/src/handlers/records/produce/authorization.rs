//! Authorization of a Produce request. It is repeated on each shard and whenever the request resumes, so nothing is
//! appended after a revocation has been applied.

use corelog_base::config::ScheduleConfig;
use corelog_metadata::TopicImage;
use corelog_wire::acl::AclOperation;
use corelog_wire::api::produce::{ProduceRequest, TopicProduceData};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::RecordBatch;

use super::{FIRST_WITH_TOPIC_IDS, PartitionResult};
use crate::context::Context;
use crate::handlers::RequestContext;
use crate::handlers::topics::data_flows;
use crate::security::Resource;

/// The only client ID allowed to write to internal topics, as in Kafka.
const ADMIN_CLIENT_ID: &str = "__admin_client";

/// Authorizes the transactional id, if the request has a transactional batch. A denial fails every partition.
#[inline]
pub(super) fn authorize_transaction(
    cx: &Context<'_>,
    request_cx: &RequestContext<'_>,
    request: &ProduceRequest<'_>,
) -> Result<(), ErrorCode> {
    let Some(id) = request.transactional_id.map(Resource::TransactionalId) else { return Ok(()) };
    if request_cx.is_allowed(cx, AclOperation::Write, id) {
        return Ok(());
    }

    // Only a request that would be denied has its batches inspected.
    let records = request.topic_data.iter().flat_map(|topic| topic.partition_data).filter_map(|it| it.records);
    let is_transactional =
        records.flat_map(RecordBatch::split_from).any(|(batch, _)| batch.attributes().is_transactional());
    if is_transactional { request_cx.authorize(cx, AclOperation::Write, id) } else { Ok(()) }
}

/// An import bypasses validation and can forge transaction markers, so it needs the permission of a broker.
#[cold]
pub(super) fn authorize_import(cx: &Context<'_>, request_cx: &RequestContext<'_>) -> Result<(), ErrorCode> {
    request_cx.authorize(cx, AclOperation::ClusterAction, Resource::Cluster)
}

/// Authorizes a topic, and its targets if it is a schedule. An unknown id has no name to authorize, and fails as unknown.
#[inline]
pub(super) fn authorize_topic(
    cx: &Context<'_>,
    request_cx: &RequestContext<'_>,
    known: Option<&TopicImage>,
    requested: &TopicProduceData<'_>,
) -> Result<(), ErrorCode> {
    if known.is_none() && request_cx.to.version >= FIRST_WITH_TOPIC_IDS {
        return Ok(());
    }
    if cx.authorizer.is_some()
        && let Some(topic) = known
        && ScheduleConfig::target_of(topic.configs()).is_some()
    {
        return data_flows::authorize_write(cx, request_cx, topic.name());
    }
    request_cx.authorize(cx, AclOperation::Write, Resource::Topic(known.map_or(requested.name, TopicImage::name)))
}

/// Returns whether the client may write to an internal topic, and records that it does.
///
/// Any client can choose its id, so unlike in Kafka it also needs ClusterAction. Otherwise Write on all topics would
/// let it forge the offsets and transactions of other users.
#[cold]
pub(super) fn admit_internal_write(cx: &Context<'_>, request_cx: &RequestContext<'_>, topic: &TopicImage) -> bool {
    let is_allowed = request_cx.client_id == Some(ADMIN_CLIENT_ID)
        && request_cx.authorize(cx, AclOperation::ClusterAction, Resource::Cluster).is_ok();
    if is_allowed {
        request_cx.audit_frequent_change(cx, "write_internal_topic", Resource::Topic(topic.name()));
    }
    is_allowed
}

/// Returns the result of a denied partition. The owner reports it too, in case the origin had older ACLs.
#[cold]
pub(super) fn denied(
    cx: &mut Context<'_>,
    topic: Option<&TopicImage>,
    index: i32,
    error: ErrorCode,
) -> PartitionResult {
    let is_local = topic.is_some_and(|topic| cx.owns(topic, index));
    if let Some(topic) = topic {
        cx.partitions.record_rejected_produce(topic.id(), index, 0);
    }
    PartitionResult { is_local, ..PartitionResult::new(index).with_error(error) }
}
