//! OffsetCommit handler: responds once the offsets are durable.
//!
//! Partition existence and metadata size are checked per partition. The valid offsets are committed atomically.

use crate::types::{LeaderEpoch, Offset};
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use corelog_replication::ids::PartitionIndex;
use corelog_replication::metadata::TopicImage;
use corelog_wire::api::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestTopic, OffsetCommitResponse, OffsetCommitResponsePartition,
    OffsetCommitResponseTopic,
};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;

use super::routing::{forward_or_reject, locate};
use crate::context::Context;
use crate::coordinator::Waiter;
use crate::coordinator::offsets::OffsetAndMetadata;
use crate::coordinator::requests::{Committer, WriteStatus};
use crate::handlers::delayed::{DelayedOperation, Expired, GroupWritten, Status, TryComplete, Wait};
use crate::handlers::{Env, HandlerResult, ReplyTo, RequestContext, RequestError, Services, deadline};

/// The first version that returns `GROUP_ID_NOT_FOUND` (KIP-848).
const FIRST_WITH_GROUP_ID_NOT_FOUND: i16 = 9;
/// The first version that names topics by id.
const FIRST_WITH_TOPIC_IDS: i16 = 10;
/// Selects the broker's `offsets.retention.minutes`.
const DEFAULT_RETENTION: i64 = -1;

/// A request whose offsets are being written.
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
    let coordinator = &mut services.coordinator;
    let request: OffsetCommitRequest<'_> = request_cx.decode()?;
    let count = request.topics.iter().map(|topic| topic.partitions.len()).sum::<usize>();
    request_cx.check_entries(request.topics.len() + count)?;
    let by_id = request_cx.to.version >= FIRST_WITH_TOPIC_IDS;
    let mut pending = DelayedOffsetCommit {
        to: request_cx.to,
        written: Err(ErrorCode::COORDINATOR_NOT_AVAILABLE),
        topics: Vec::with_capacity(request.topics.len()),
        partitions: Vec::with_capacity(count),
    };
    let found: Vec<_> = request.topics.iter().map(|topic| find_topic(cx, by_id, &topic)).collect();
    let mut any_known = false;
    let mut offsets = Vec::with_capacity(count);
    for (topic, found) in request.topics.iter().zip(&found) {
        let first = pending.partitions.len();
        for partition in topic.partitions {
            let partition_index = partition.partition_index;
            let metadata = partition.committed_metadata.unwrap_or_default();
            let exists = |image: &&Arc<TopicImage>| image.partition(PartitionIndex(partition_index)).is_some();
            let error_code = match found {
                None if by_id => ErrorCode::UNKNOWN_TOPIC_ID,
                Some(image) if exists(&image) => {
                    any_known = true;
                    if is_too_long(metadata, cx.config.groups.offset_metadata_max) {
                        ErrorCode::OFFSET_METADATA_TOO_LARGE
                    } else {
                        let committed = OffsetAndMetadata {
                            offset: Offset(partition.committed_offset),
                            leader_epoch: LeaderEpoch(partition.committed_leader_epoch),
                            metadata: metadata.into(),
                            commit_ms: cx.now.wall_ms,
                            expire_ms: expire_ms(cx.now.wall_ms, request.retention_time_ms),
                            topic_id: image.id(),
                        };
                        offsets.push((image.name(), partition_index, committed));
                        ErrorCode::NONE
                    }
                }
                None | Some(_) => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
            };
            pending.partitions.push(OffsetCommitResponsePartition { partition_index, error_code });
        }
        let name = match found {
            Some(image) => TopicName::Known(Arc::clone(image)),
            None => TopicName::Unknown(topic.name.to_string(), topic.topic_id),
        };
        pending.topics.push(Topic { name, partitions: first..pending.partitions.len() });
    }
    if !any_known {
        // As in Kafka, skip group validation if no partition exists.
        return Ok(pending.respond(Ok(())));
    }
    let index = match locate(coordinator, cx, request_cx, request.group_id) {
        Ok(index) => index,
        Err(reason) => return Ok(forward_or_reject(reason, |error| pending.respond(Err(error)))),
    };
    let committer = Committer {
        member_id: request.member_id,
        instance_id: request.group_instance_id,
        generation: request.generation_id_or_member_epoch,
        unknown_group_error: match request_cx.to.version >= FIRST_WITH_GROUP_ID_NOT_FOUND {
            true => ErrorCode::GROUP_ID_NOT_FOUND,
            false => ErrorCode::ILLEGAL_GENERATION,
        },
    };
    let waiter = Waiter { request: request_cx.request.id, entry: 0 };
    match coordinator.commit(cx, index, request.group_id, committer, offsets, waiter) {
        Ok(WriteStatus::NotNeeded) => Ok(pending.respond(Ok(()))),
        Ok(WriteStatus::Pending) => {
            let wait = Wait::new(request_cx.body.remaining() * 2)
                .deadline(Some(deadline(cx.now.monotonic, cx.config.groups.commit_timeout_ms)));
            Ok(wait.delay(pending))
        }
        Err(error) => Ok(pending.respond(Err(error))),
    }
}

fn find_topic(cx: &Context<'_>, by_id: bool, topic: &OffsetCommitRequestTopic<'_>) -> Option<Arc<TopicImage>> {
    let image = cx.metadata.image();
    match by_id {
        true => image.topic_by_id(topic.topic_id).cloned(),
        false => image.topic_by_name(topic.name).cloned(),
    }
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
            let affected = self.partitions.iter_mut().filter(|partition| {
                partition.error_code.is_none() || partition.error_code == ErrorCode::OFFSET_METADATA_TOO_LARGE
            });
            affected.for_each(|partition| partition.error_code = error);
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
