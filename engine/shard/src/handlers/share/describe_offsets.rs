//! DescribeShareGroupOffsets handler: start offsets from the share coordinator, and lag from the leaders (KIP-1226).
//!
//! Unlike in Kafka, the start offset includes the last acknowledgement and is never below the log start offset.

use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::limits;
use corelog_partition::rpc::{Call, CallOutput, CallOwner};
use corelog_partition::share_state::{ShareState, StateKey, StateOperation, UNSET};
use corelog_wire::acl::AclOperation;
use corelog_wire::api::describe_share_group_offsets::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequestGroup, DescribeShareGroupOffsetsResponse,
    DescribeShareGroupOffsetsResponseGroup, DescribeShareGroupOffsetsResponsePartition,
    DescribeShareGroupOffsetsResponseTopic,
};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;

use crate::context::Context;
use crate::handlers::delayed::{CallReturned, DelayedOperation, Gathered, Status, TryComplete, Wait};
use crate::handlers::gather::Collector;
use crate::handlers::groups::routing::authorize;
use crate::handlers::subrequest::ShardResults;
use crate::handlers::{Env, HandlerResult, ReplyTo, RequestContext, RequestError, Services, SubResponse};
use crate::security::Resource;

/// A request waiting for calls or for other shards.
#[derive(Debug)]
pub(crate) struct DelayedDescribeShareOffsets {
    to: ReplyTo,
    groups: ShardResults<GroupOffsets>,
    lookups: Vec<Lookup>,
    outstanding: usize,
}

/// The result for one group.
#[derive(Debug)]
pub(crate) struct GroupOffsets {
    group: String,
    error: ErrorCode,
    topics: Vec<TopicOffsets>,
}

#[derive(Debug)]
struct TopicOffsets {
    name: String,
    /// Zero if there is nothing to look up.
    id: TopicId,
    partitions: Vec<PartitionOffset>,
}

type PartitionOffset = DescribeShareGroupOffsetsResponsePartition<'static>;

/// The calls for one partition: first for its state, then for the bounds of its log.
#[derive(Debug)]
struct Lookup {
    /// The indexes of the group, topic and partition in the results.
    at: (usize, usize, usize),
    state: Option<ShareState>,
    owner: CallOwner,
}

pub(crate) fn handle(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: DescribeShareGroupOffsetsRequest<'_> = request_cx.decode()?;
    let entries = request.groups.iter().map(|group| {
        let topics = group.topics.unwrap_or_default();
        1 + topics.iter().map(|topic| 1 + topic.partitions.len()).sum::<usize>() * StateKey::weight(group.group_id)
    });
    request_cx.check_entries(entries.sum())?;

    let mut groups = ShardResults::new(request_cx.is_subrequest, request.groups.len());
    let mut lookups = Vec::new();
    let mut examined_topics = 0;
    for requested in request.groups {
        let entry = groups.len();
        let group = requested.group_id;
        let found = authorize(cx, request_cx, group)
            .and_then(|()| services.coordinator.locate(&mut cx.for_coordinator(), group));
        groups.push(found, |location| {
            // Every call copies the group id, so long ids count as several entries.
            let has_room = examined_topics.max(lookups.len() * StateKey::weight(group)) < limits::REQUEST_ENTRIES_MAX;
            let failed = |error| GroupOffsets { group: group.into(), error, topics: Vec::new() };
            let topics = match location {
                Err(error) => return failed(error),
                Ok(_) if group.is_empty() => return failed(ErrorCode::INVALID_GROUP_ID),
                Ok(_) if !has_room => return failed(ErrorCode::INVALID_REQUEST),
                Ok(index) => {
                    examined_topics += services.coordinator.share_state(index, group).map_or(0, |it| it.topics.len());
                    select(services, cx, request_cx, index, requested)
                }
            };

            for (topic, offsets) in topics.iter().enumerate().filter(|(_, offsets)| !offsets.id.is_zero()) {
                for (position, partition) in offsets.partitions.iter().enumerate() {
                    let key = StateKey::new(group, offsets.id, partition.partition_index);
                    let Some((state_topic, index)) = key.coordinator(cx.metadata.image()) else { continue };
                    let owner = CallOwner::RequestOutput(request_cx.request.id, lookups.len());
                    let operation = StateOperation::Read { leader_epoch: UNSET };
                    cx.calls.send(owner, state_topic, index, Call::ShareState { key, operation });
                    lookups.push(Lookup { at: (entry, topic, position), state: None, owner });
                }
            }
            GroupOffsets { group: group.into(), error: ErrorCode::NONE, topics }
        });
    }

    let shards = groups.pending_shards().to_vec();
    let weight = request_cx.body.remaining() * 2 + size_of_val(&*lookups);
    let pending = DelayedDescribeShareOffsets { to: request_cx.to, groups, outstanding: lookups.len(), lookups };
    Ok(match pending.status() {
        Status::Complete => pending.on_complete(services, cx),
        _ => Wait::new(weight).shards(shards).delay(pending),
    })
}

/// Lists the requested partitions, or else those that have state and that the client may describe.
fn select(
    services: &Services,
    cx: &Context<'_>,
    request_cx: &RequestContext<'_>,
    index: i32,
    requested: DescribeShareGroupOffsetsRequestGroup<'_>,
) -> Vec<TopicOffsets> {
    let image = cx.metadata.image();
    let unset = |partition_index, error_code| PartitionOffset {
        partition_index,
        start_offset: -1,
        error_code,
        ..Default::default()
    };

    let mut selected = Vec::new();
    let Some(topics) = requested.topics else {
        let Some(state) = services.coordinator.share_state(index, requested.group_id) else { return selected };
        for (id, topic) in &state.topics {
            let has_state = image.topic_by_id(*id).is_some() && !topic.initialized.is_empty();
            if has_state && request_cx.is_allowed(cx, AclOperation::Describe, Resource::Topic(&topic.name)) {
                let partitions = topic.initialized.iter().map(|index| unset(*index, ErrorCode::NONE)).collect();
                selected.push(TopicOffsets { name: (*topic.name).into(), id: *id, partitions });
            }
        }
        return selected;
    };

    for topic in topics {
        let name = topic.topic_name;
        let (id, error) = match request_cx.authorize(cx, AclOperation::Describe, Resource::Topic(name)) {
            Ok(()) => (image.topic_by_name(name).map_or(TopicId::ZERO, |topic| topic.id()), ErrorCode::NONE),
            Err(denial) => (TopicId::ZERO, denial),
        };
        let partitions = topic.partitions.iter().map(|index| unset(index, error)).collect();
        selected.push(TopicOffsets { name: name.into(), id, partitions });
    }
    selected
}

impl TopicOffsets {
    fn response(&self) -> DescribeShareGroupOffsetsResponseTopic<'_> {
        DescribeShareGroupOffsetsResponseTopic {
            topic_name: &self.name,
            topic_id: self.id,
            partitions: (&self.partitions).into(),
        }
    }
}

impl DelayedDescribeShareOffsets {
    fn status(&self) -> Status {
        Status::complete_if(self.outstanding == 0 && self.groups.pending_shards().is_empty())
    }
}

impl DelayedOperation for DelayedDescribeShareOffsets {
    fn on_complete(self, _: &mut Services, _: &mut Context<'_>) -> HandlerResult {
        let groups = match self.groups.finish() {
            Ok(groups) => groups,
            Err(local) => return HandlerResult::SubResponse(SubResponse::DescribeShareOffsets(local)),
        };

        let topics: Vec<Vec<_>> =
            groups.iter().map(|group| group.topics.iter().map(TopicOffsets::response).collect()).collect();
        let groups: Vec<_> = groups
            .iter()
            .zip(&topics)
            .map(|(it, topics)| DescribeShareGroupOffsetsResponseGroup {
                group_id: &it.group,
                topics: topics.into(),
                error_code: it.error,
                error_message: None,
            })
            .collect();
        self.to.respond(&DescribeShareGroupOffsetsResponse { throttle_time_ms: 0, groups: (&groups).into() })
    }
}

impl TryComplete<CallReturned> for DelayedDescribeShareOffsets {
    fn try_complete(&mut self, env: &mut Env<'_>, CallReturned(entry, code, output): CallReturned) -> Status {
        let Lookup { at: (group, topic, position), state, owner } = &mut self.lookups[entry];
        let TopicOffsets { id: topic_id, partitions, .. } = &mut self.groups.result_mut(*group).topics[*topic];
        let result = &mut partitions[*position];
        match (output, state.take()) {
            (Some(CallOutput::ShareState(stored)), _) if stored.start_offset >= 0 => {
                result.start_offset = stored.start_offset;
                result.leader_epoch = stored.leader_epoch.max(0);
                *state = Some(stored);
                env.cx.calls.send(*owner, *topic_id, result.partition_index, Call::LogBounds);
                return Status::Pending;
            }
            (Some(CallOutput::LogBounds { start, high_watermark }), Some(state)) => {
                result.start_offset = result.start_offset.max(start);
                result.lag = high_watermark - result.start_offset - state.finished(result.start_offset, high_watermark);
            }
            // The offset or the lag is unknown.
            (Some(_), _) | (None, Some(_)) => {}
            (None, None) if matches!(code, ErrorCode::INVALID_REQUEST | ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => {}
            // Clients retry only errors of the group.
            (None, None) => self.groups.result_mut(*group).error = ErrorCode::COORDINATOR_NOT_AVAILABLE,
        }

        self.outstanding -= 1;
        self.status()
    }
}

impl TryComplete<Gathered<Self>> for DelayedDescribeShareOffsets {
    fn try_complete(&mut self, _: &mut Env<'_>, Gathered(from, groups): Gathered<Self>) -> Status {
        self.groups.merge(from, groups);
        self.status()
    }
}
