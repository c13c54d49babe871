//! OffsetDelete handler (KIP-496): deletes committed offsets and responds once the tombstones are durable.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::ops::Range;

use corelog_coordinator::group::requests::WriteStatus;
use corelog_coordinator::runtime::Waiter;
use corelog_metadata::ids::PartitionIndex;
use corelog_wire::acl::AclOperation;
use corelog_wire::api::offset_delete::{
    OffsetDeleteRequest, OffsetDeleteResponse, OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use corelog_wire::error_code::ErrorCode;

use super::routing::{forward_or_reject, locate_non_empty};
use crate::context::Context;
use crate::handlers::delayed::{DelayedOperation, Expired, GroupWritten, Status, TryComplete, Wait};
use crate::handlers::{Env, HandlerResult, ReplyTo, RequestContext, RequestError, Services, deadline};
use crate::security::Resource;
use crate::security::audit::Quoted;

/// A request whose tombstones are being written.
#[derive(Debug)]
pub(crate) struct DelayedOffsetDelete {
    to: ReplyTo,
    /// The result of the write; a retriable error until it finishes.
    written: Result<(), ErrorCode>,
    topics: Vec<(String, Range<usize>)>,
    partitions: Vec<OffsetDeleteResponsePartition>,
}

pub(crate) fn handle(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let coordinator = &mut services.coordinator;
    let request: OffsetDeleteRequest<'_> = request_cx.decode()?;
    let count = request.topics.iter().map(|topic| topic.partitions.len()).sum::<usize>();
    request_cx.check_entries(request.topics.len() + count)?;

    let mut pending = DelayedOffsetDelete {
        to: request_cx.to,
        written: Err(ErrorCode::COORDINATOR_NOT_AVAILABLE),
        topics: Vec::with_capacity(request.topics.len()),
        partitions: Vec::with_capacity(count),
    };

    // The existing partitions and their indexes in the response.
    let mut requested = Vec::with_capacity(count);
    let mut entries = Vec::with_capacity(count);
    for topic in request.topics {
        let first = pending.partitions.len();
        let image = cx.metadata.image().topic_by_name(topic.name);
        let denied = request_cx.authorize(cx, AclOperation::Read, Resource::Topic(topic.name)).err();
        for partition in topic.partitions {
            let partition_index = partition.partition_index;
            let exists = image.is_some_and(|image| image.partition(PartitionIndex(partition_index)).is_some());
            let error_code =
                denied.unwrap_or(if exists { ErrorCode::NONE } else { ErrorCode::UNKNOWN_TOPIC_OR_PARTITION });
            if error_code.is_none() {
                requested.push((topic.name, partition_index));
                entries.push(pending.partitions.len());
            }
            pending.partitions.push(OffsetDeleteResponsePartition { partition_index, error_code });
        }
        pending.topics.push((topic.name.to_string(), first..pending.partitions.len()));
    }

    let index = match locate_non_empty(coordinator, cx, request_cx, request.group_id) {
        Ok(index) => index,
        Err(reason) => return Ok(forward_or_reject(reason, |error| pending.respond(Err(error)))),
    };

    let waiter = Waiter { request: request_cx.request.id, entry: 0 };
    match coordinator.delete_offsets(&mut cx.for_coordinator(), index, request.group_id, &requested, waiter) {
        Ok((errors, written)) => {
            for (entry, error) in entries.into_iter().zip(errors) {
                pending.partitions[entry].error_code = error;
            }

            if written == WriteStatus::NotNeeded {
                return Ok(pending.respond(Ok(())));
            }

            request_cx.audit_change(cx, format_args!("action=delete_offsets group={}", Quoted(request.group_id)));
            let wait = Wait::new(request_cx.body.remaining() * 2)
                .deadline(Some(deadline(cx.now.monotonic, cx.config.groups.commit_timeout_ms)));
            Ok(wait.delay(pending))
        }
        Err(error) => Ok(pending.respond(Err(error))),
    }
}

impl DelayedOffsetDelete {
    pub(crate) fn respond(self, result: Result<(), ErrorCode>) -> HandlerResult {
        if let Err(error_code) = result {
            return self.to.respond(&OffsetDeleteResponse { error_code, ..OffsetDeleteResponse::default() });
        }
        let topics: Vec<_> = self
            .topics
            .iter()
            .map(|(name, range)| OffsetDeleteResponseTopic { name, partitions: self.partitions[range.clone()].into() })
            .collect();
        self.to.respond(&OffsetDeleteResponse { topics: (&topics).into(), ..OffsetDeleteResponse::default() })
    }
}

impl DelayedOperation for DelayedOffsetDelete {
    fn on_complete(self, _: &mut Services, _: &mut Context<'_>) -> HandlerResult {
        let written = self.written;
        self.respond(written)
    }
}

impl TryComplete<GroupWritten> for DelayedOffsetDelete {
    fn try_complete(&mut self, _: &mut Env<'_>, GroupWritten(_, result): GroupWritten) -> Status {
        self.written = result;
        Status::Complete
    }
}

impl TryComplete<Expired> for DelayedOffsetDelete {
    fn try_complete(&mut self, _: &mut Env<'_>, _: Expired) -> Status {
        Status::Complete
    }
}
