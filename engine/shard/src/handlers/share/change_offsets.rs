//! AlterShareGroupOffsets and DeleteShareGroupOffsets handlers (KIP-932). Both require an empty group.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use corelog_coordinator::group::state::heartbeat_protocol::Rejection;
use corelog_coordinator::runtime::Waiter;
use corelog_metadata::ids::PartitionIndex;
use corelog_wire::acl::AclOperation;
use corelog_wire::api::alter_share_group_offsets::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse, AlterShareGroupOffsetsResponsePartition,
    AlterShareGroupOffsetsResponseTopic,
};
use corelog_wire::api::delete_share_group_offsets::{
    DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse, DeleteShareGroupOffsetsResponseTopic,
};
use corelog_wire::api_key::ApiKey;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;

use crate::context::Context;
use crate::handlers::delayed::{DelayedOperation, GroupWritten, Status, TryComplete, Wait};
use crate::handlers::groups::routing::{forward_or_reject, locate_non_empty};
use crate::handlers::{Env, HandlerResult, ReplyTo, RequestContext, RequestError, Services};
use crate::security::Resource;
use crate::security::audit::Quoted;

/// A request waiting for the group coordinator.
#[derive(Debug)]
pub(crate) struct DelayedShareOffsetChange {
    to: ReplyTo,
    topics: Vec<TopicResult>,
    result: Result<(), ErrorCode>,
}

#[derive(Debug)]
struct TopicResult {
    name: String,
    id: Result<TopicId, ErrorCode>,
    partitions: Vec<(i32, ErrorCode)>,
}

/// The AlterShareGroupOffsets handler.
pub(crate) mod alter {
    use super::*;

    pub(crate) fn handle(
        services: &mut Services,
        cx: &mut Context<'_>,
        request_cx: &RequestContext<'_>,
    ) -> Result<HandlerResult, RequestError> {
        let request: AlterShareGroupOffsetsRequest<'_> = request_cx.decode()?;
        request_cx.check_entries(request.topics.iter().map(|topic| 1 + topic.partitions.len()).sum())?;

        let index = match locate_non_empty(&mut services.coordinator, cx, request_cx, request.group_id) {
            Ok(index) => index,
            Err(error) => return Ok(forward_or_reject(error, |code| reject(&request_cx.to, &code.into()))),
        };

        let mut topics = Vec::new();
        let mut offsets = BTreeMap::new();
        for topic in request.topics {
            let id = find_topic(cx, request_cx, topic.topic_name);
            let mut partitions = Vec::new();
            for partition in topic.partitions {
                let index = partition.partition_index;
                let error = match id {
                    Err(error) => error,
                    Ok(id) if cx.metadata.image().partition(id, PartitionIndex(index)).is_none() => {
                        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
                    }
                    Ok(id) => {
                        offsets.insert((id, index), partition.start_offset.max(-1));
                        ErrorCode::NONE
                    }
                };
                partitions.push((index, error));
            }
            topics.push(TopicResult { name: topic.topic_name.into(), id, partitions });
        }

        let positions = offsets.into_iter().map(|((id, partition), offset)| (id, partition, offset)).collect();
        let waiter = Waiter { request: request_cx.request.id, entry: 0 };
        let begun = services.coordinator.reset_share_offsets(
            &mut cx.for_coordinator(),
            index,
            request.group_id,
            positions,
            &request_cx.session().principal,
            waiter,
        );
        Ok(wait(cx, request_cx, "alter_share_offsets", request.group_id, topics, begun))
    }
}

/// The DeleteShareGroupOffsets handler.
pub(crate) mod delete {
    use super::*;

    pub(crate) fn handle(
        services: &mut Services,
        cx: &mut Context<'_>,
        request_cx: &RequestContext<'_>,
    ) -> Result<HandlerResult, RequestError> {
        let request: DeleteShareGroupOffsetsRequest<'_> = request_cx.decode()?;
        request_cx.check_entries(request.topics.len())?;

        let index = match locate_non_empty(&mut services.coordinator, cx, request_cx, request.group_id) {
            Ok(index) => index,
            Err(error) => return Ok(forward_or_reject(error, |code| reject(&request_cx.to, &code.into()))),
        };

        let state = services.coordinator.share_state(index, request.group_id);
        let mut topics = Vec::new();
        for topic in request.topics {
            let id = match find_topic(cx, request_cx, topic.topic_name) {
                Ok(id) if state.is_none_or(|state| !state.topics.contains_key(&id)) => {
                    Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
                }
                found => found,
            };
            topics.push(TopicResult { name: topic.topic_name.into(), id, partitions: Vec::new() });
        }

        let ids: BTreeSet<_> = topics.iter().filter_map(|topic| topic.id.ok()).collect();
        let waiter = Waiter { request: request_cx.request.id, entry: 0 };
        let begun = services.coordinator.delete_share_state(
            &mut cx.for_coordinator(),
            index,
            request.group_id,
            Some(&ids),
            waiter,
        );
        Ok(wait(cx, request_cx, "delete_share_offsets", request.group_id, topics, begun))
    }
}

fn find_topic(cx: &Context<'_>, request_cx: &RequestContext<'_>, name: &str) -> Result<TopicId, ErrorCode> {
    request_cx.authorize(cx, AclOperation::Read, Resource::Topic(name))?;
    cx.metadata.image().topic_by_name(name).map(|topic| topic.id()).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)
}

/// Records the change in the audit log and waits for its write, unless the coordinator has rejected it.
fn wait(
    cx: &Context<'_>,
    request_cx: &RequestContext<'_>,
    action: &str,
    group: &str,
    topics: Vec<TopicResult>,
    begun: Result<(), Rejection>,
) -> HandlerResult {
    if let Err(rejection) = begun {
        return reject(&request_cx.to, &rejection);
    }
    request_cx.audit_change(cx, format_args!("action={action} group={}", Quoted(group)));
    let pending = DelayedShareOffsetChange { to: request_cx.to, topics, result: Ok(()) };
    Wait::new(request_cx.body.remaining() * 4).delay(pending)
}

fn reject(to: &ReplyTo, rejection: &Rejection) -> HandlerResult {
    let error_code = rejection.code;
    let error_message = rejection.message.as_deref();
    if to.api == ApiKey::AlterShareGroupOffsets {
        to.respond(&AlterShareGroupOffsetsResponse { error_code, error_message, ..Default::default() })
    } else {
        to.respond(&DeleteShareGroupOffsetsResponse { error_code, error_message, ..Default::default() })
    }
}

impl DelayedOperation for DelayedShareOffsetChange {
    fn on_complete(self, _: &mut Services, _: &mut Context<'_>) -> HandlerResult {
        if let Err(code) = self.result {
            return reject(&self.to, &code.into());
        }
        if self.to.api == ApiKey::DeleteShareGroupOffsets { self.respond_to_delete() } else { self.respond_to_alter() }
    }
}

impl DelayedShareOffsetChange {
    fn respond_to_delete(&self) -> HandlerResult {
        let topics: Vec<_> = self
            .topics
            .iter()
            .map(|topic| DeleteShareGroupOffsetsResponseTopic {
                topic_name: &topic.name,
                topic_id: topic.id.unwrap_or_default(),
                error_code: topic.id.err().unwrap_or(ErrorCode::NONE),
                error_message: None,
            })
            .collect();
        self.to.respond(&DeleteShareGroupOffsetsResponse { responses: (&topics).into(), ..Default::default() })
    }

    fn respond_to_alter(&self) -> HandlerResult {
        let partition = |&(partition_index, error_code): &_| AlterShareGroupOffsetsResponsePartition {
            partition_index,
            error_code,
            error_message: None,
        };
        let partitions: Vec<Vec<_>> =
            self.topics.iter().map(|topic| topic.partitions.iter().map(partition).collect()).collect();
        let topics: Vec<_> = self
            .topics
            .iter()
            .zip(&partitions)
            .map(|(topic, partitions)| AlterShareGroupOffsetsResponseTopic {
                topic_name: &topic.name,
                topic_id: topic.id.unwrap_or_default(),
                partitions: partitions.into(),
            })
            .collect();
        self.to.respond(&AlterShareGroupOffsetsResponse { responses: (&topics).into(), ..Default::default() })
    }
}

impl TryComplete<GroupWritten> for DelayedShareOffsetChange {
    fn try_complete(&mut self, _: &mut Env<'_>, GroupWritten(_, result): GroupWritten) -> Status {
        self.result = result;
        Status::Complete
    }
}
