//! OffsetCommit handler: responds once the offsets are durable.
//!
//! Partition existence and metadata size are checked per partition. The valid offsets are committed atomically.

use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use corelog_base::types::{LeaderEpoch, Offset};
use corelog_coordinator::group::GroupCoordinator;
use corelog_coordinator::group::offsets::OffsetAndMetadata;
use corelog_coordinator::group::requests::{Committer, WriteStatus};
use corelog_coordinator::runtime::Waiter;
use corelog_metadata::TopicImage;
use corelog_metadata::ids::PartitionIndex;
use corelog_wire::acl::AclOperation;
use corelog_wire::api::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitResponse, OffsetCommitResponsePartition,
    OffsetCommitResponseTopic,
};
use corelog_wire::api::txn_offset_commit::{
    TxnOffsetCommitResponse, TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use corelog_wire::api_key::ApiKey;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;

use super::routing::{forward_or_reject, locate};
use crate::context::Context;
use crate::handlers::delayed::{DelayedOperation, Expired, GroupWritten, Status, TryComplete, Wait};
use crate::handlers::{Env, HandlerResult, ReplyTo, RequestContext, RequestError, Services, deadline};
use crate::security::Resource;

/// The first version that returns `GROUP_ID_NOT_FOUND` (KIP-848).
const FIRST_WITH_GROUP_ID_NOT_FOUND: i16 = 9;
/// The first version that names topics by id.
const FIRST_WITH_TOPIC_IDS: i16 = 10;
/// Selects the broker's `offsets.retention.minutes`.
pub(super) const DEFAULT_RETENTION: i64 = -1;
/// The first TxnOffsetCommit version that returns `TRANSACTION_ABORTABLE` (KIP-890).
const FIRST_WITH_ABORTABLE: i16 = 4;

/// An OffsetCommit or TxnOffsetCommit request whose offsets are being written.
#[derive(Debug)]
pub(crate) struct DelayedOffsetCommit {
    to: ReplyTo,
    /// The result of the write; a retriable error until it finishes.
    written: Result<(), ErrorCode>,
    topics: Vec<Topic>,
    partitions: Vec<OffsetCommitResponsePartition>,
}

#[derive(Debug)]
struct Topic {
    name: TopicName,
    partitions: Range<usize>,
}

#[derive(Debug)]
enum TopicName {
    Known(Arc<TopicImage>),
    Unknown(String, TopicId),
}

pub(crate) fn handle(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: OffsetCommitRequest<'_> = request_cx.decode()?;
    let committer = Committer {
        principal: &request_cx.session().principal,
        member_id: request.member_id,
        instance_id: request.group_instance_id,
        generation: request.generation_id_or_member_epoch,
        unknown_group_error: if request_cx.to.version >= FIRST_WITH_GROUP_ID_NOT_FOUND {
            ErrorCode::GROUP_ID_NOT_FOUND
        } else {
            ErrorCode::ILLEGAL_GENERATION
        },
        producer: None,
    };
    let requested = RequestedOffsets {
        group: request.group_id,
        by_id: request_cx.to.version >= FIRST_WITH_TOPIC_IDS,
        retention_ms: request.retention_time_ms,
        transactional_id: None,
        topics: || request.topics.iter().map(|topic| (topic.name, topic.topic_id, topic.partitions.into_iter())),
    };
    commit(services, cx, request_cx, &requested, |coordinator, cx, index, offsets, waiter| {
        let status =
            coordinator.commit(&mut cx.for_coordinator(), index, request.group_id, committer, offsets, waiter)?;

        // A reset is a commit from outside the group.
        if request.generation_id_or_member_epoch < 0 {
            request_cx.audit_frequent_change(cx, "set_offsets", Resource::Group(request.group_id));
        }
        Ok(status)
    })
}

/// The fields that OffsetCommit and TxnOffsetCommit have in common.
pub(super) struct RequestedOffsets<'a, T> {
    pub(super) group: &'a str,
    pub(super) transactional_id: Option<&'a str>,
    pub(super) by_id: bool,
    pub(super) retention_ms: i64,
    /// Returns an iterator over the name, id and partitions of each topic.
    pub(super) topics: T,
}

/// Validates the offsets and passes the valid ones to `write`, with the group's partition.
pub(super) fn commit<'a, I, P>(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
    request: &RequestedOffsets<'_, impl Fn() -> I>,
    write: impl FnOnce(
        &mut GroupCoordinator,
        &mut Context<'_>,
        i32,
        Vec<(&str, i32, OffsetAndMetadata)>,
        Waiter,
    ) -> Result<WriteStatus, ErrorCode>,
) -> Result<HandlerResult, RequestError>
where
    I: ExactSizeIterator<Item = (&'a str, TopicId, P)>,
    P: ExactSizeIterator<Item = OffsetCommitRequestPartition<'a>>,
{
    let coordinator = &mut services.coordinator;
    let by_id = request.by_id;
    let topics = &request.topics;
    let count = topics().map(|(.., partitions)| partitions.len()).sum::<usize>();
    request_cx.check_entries(topics().len() + count)?;

    let mut pending = DelayedOffsetCommit {
        to: request_cx.to,
        written: Err(ErrorCode::COORDINATOR_NOT_AVAILABLE),
        topics: Vec::with_capacity(topics().len()),
        partitions: Vec::with_capacity(count),
    };
    let authorize_id = |id| request_cx.authorize(cx, AclOperation::Write, Resource::TransactionalId(id));
    let access = request
        .transactional_id
        .map_or(Ok(()), authorize_id)
        .and_then(|()| request_cx.authorize(cx, AclOperation::Read, Resource::Group(request.group)));

    let found: Vec<_> = topics().map(|(name, id, _)| find_topic(cx, by_id, name, id)).collect();
    let mut any_known = false;
    let mut offsets = Vec::with_capacity(count);
    for ((name, id, partitions), found) in topics().zip(&found) {
        let first = pending.partitions.len();
        let access = access.and_then(|()| match found {
            // An unknown id has no name to authorize. A name is authorized whether or not it exists.
            None if by_id => Err(ErrorCode::UNKNOWN_TOPIC_ID),
            None => request_cx.authorize(cx, AclOperation::Read, Resource::Topic(name)),
            Some(topic) => request_cx.authorize(cx, AclOperation::Read, Resource::Topic(topic.name())),
        });
        for partition in partitions {
            let partition_index = partition.partition_index;
            let exists = |image: &TopicImage| image.partition(PartitionIndex(partition_index)).is_some();
            let error_code = match (access, found) {
                (Err(error), _) => error,
                (Ok(()), Some(image)) if exists(image) => {
                    any_known = true;
                    match to_committed(cx, image, &partition, request.retention_ms) {
                        Ok(committed) => {
                            offsets.push((image.name(), partition_index, committed));
                            ErrorCode::NONE
                        }
                        Err(error) => error,
                    }
                }
                (Ok(()), None | Some(_)) => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
            };
            pending.partitions.push(OffsetCommitResponsePartition { partition_index, error_code });
        }

        let name = match found {
            Some(image) => TopicName::Known(Arc::clone(image)),
            None => TopicName::Unknown(name.to_string(), id),
        };
        pending.topics.push(Topic { name, partitions: first..pending.partitions.len() });
    }

    if !any_known {
        // As in Kafka, skip group validation if no partition exists.
        return Ok(pending.respond(Ok(())));
    }

    let index = match locate(coordinator, cx, request_cx, request.group) {
        Ok(index) => index,
        Err(reason) => return Ok(forward_or_reject(reason, |error| pending.respond(Err(error)))),
    };

    let waiter = Waiter { request: request_cx.request.id, entry: 0 };
    match write(coordinator, cx, index, offsets, waiter) {
        Ok(WriteStatus::NotNeeded) => Ok(pending.respond(Ok(()))),
        Ok(WriteStatus::Pending) => {
            let wait = Wait::new(request_cx.body.remaining() * 2 + size_of_val(&*pending.topics))
                .deadline(Some(deadline(cx.now.monotonic, cx.config.groups.commit_timeout_ms)));
            Ok(wait.delay(pending))
        }
        Err(error) => Ok(pending.respond(Err(error))),
    }
}

/// Returns the value to store for a partition of `topic`.
fn to_committed(
    cx: &Context<'_>,
    topic: &TopicImage,
    partition: &OffsetCommitRequestPartition<'_>,
    retention_ms: i64,
) -> Result<OffsetAndMetadata, ErrorCode> {
    let metadata = partition.committed_metadata.unwrap_or_default();
    if is_too_long(metadata, cx.config.groups.offset_metadata_max) {
        return Err(ErrorCode::OFFSET_METADATA_TOO_LARGE);
    }

    Ok(OffsetAndMetadata {
        offset: Offset(partition.committed_offset),
        leader_epoch: LeaderEpoch(partition.committed_leader_epoch),
        metadata: metadata.into(),
        commit_ms: cx.now.wall_ms,
        expire_ms: expire_ms(cx.now.wall_ms, retention_ms),
        topic_id: topic.id(),
    })
}

fn find_topic(cx: &Context<'_>, by_id: bool, name: &str, id: TopicId) -> Option<Arc<TopicImage>> {
    let image = cx.metadata.image();
    if by_id { image.topic_by_id(id).cloned() } else { image.topic_by_name(name).cloned() }
}

/// Whether `text` exceeds `max` UTF-16 code units, Kafka's measure of length.
fn is_too_long(text: &str, max: usize) -> bool {
    text.len() > max && text.encode_utf16().count() > max
}

/// Returns the explicit expiration timestamp, or -1 for the default retention.
fn expire_ms(now_ms: i64, retention_ms: i64) -> i64 {
    match retention_ms {
        DEFAULT_RETENTION => -1,
        // Clamp so that a negative retention cannot yield the -1 sentinel.
        ms => now_ms.saturating_add(ms).max(0),
    }
}

impl DelayedOffsetCommit {
    /// Builds the response. A group-level error applies to every existing partition.
    pub(crate) fn respond(mut self, result: Result<(), ErrorCode>) -> HandlerResult {
        if let Err(error) = result {
            let is_too_new = error == ErrorCode::TRANSACTION_ABORTABLE && self.to.version < FIRST_WITH_ABORTABLE;
            let error = if is_too_new { ErrorCode::INVALID_TXN_STATE } else { error };
            for partition in &mut self.partitions {
                if partition.error_code.is_none() || partition.error_code == ErrorCode::OFFSET_METADATA_TOO_LARGE {
                    partition.error_code = error;
                }
            }
        }

        let topics: Vec<_> = self
            .topics
            .iter()
            .map(|topic| {
                let (name, topic_id) = match &topic.name {
                    TopicName::Known(image) => (image.name(), image.id()),
                    TopicName::Unknown(name, id) => (name.as_str(), *id),
                };
                let partitions = self.partitions[topic.partitions.clone()].into();
                OffsetCommitResponseTopic { name, topic_id, partitions }
            })
            .collect();
        if self.to.api == ApiKey::TxnOffsetCommit {
            let convert = |it: &OffsetCommitResponsePartition| TxnOffsetCommitResponsePartition {
                partition_index: it.partition_index,
                error_code: it.error_code,
            };
            let partitions: Vec<_> = self.partitions.iter().map(convert).collect();
            let topics: Vec<_> = topics
                .iter()
                .zip(&self.topics)
                .map(|(it, topic)| TxnOffsetCommitResponseTopic {
                    name: it.name,
                    topic_id: it.topic_id,
                    partitions: partitions[topic.partitions.clone()].into(),
                })
                .collect();
            return self.to.respond(&TxnOffsetCommitResponse { topics: (&topics).into(), ..Default::default() });
        }
        self.to.respond(&OffsetCommitResponse { topics: (&topics).into(), ..OffsetCommitResponse::default() })
    }
}

impl DelayedOperation for DelayedOffsetCommit {
    fn on_complete(self, _: &mut Services, _: &mut Context<'_>) -> HandlerResult {
        let written = self.written;
        self.respond(written)
    }
}

impl TryComplete<GroupWritten> for DelayedOffsetCommit {
    fn try_complete(&mut self, _: &mut Env<'_>, GroupWritten(_, result): GroupWritten) -> Status {
        self.written = result;
        Status::Complete
    }
}

impl TryComplete<Expired> for DelayedOffsetCommit {
    fn try_complete(&mut self, _: &mut Env<'_>, _: Expired) -> Status {
        Status::Complete
    }
}
