//! OffsetFetch handler: returns durable committed offsets, gathered from the shards that coordinate the groups.
//!
//! With `require_stable` (KIP-447), the request first waits for in-flight commits. Member ID and epoch do not apply to
//! classic groups and are ignored.

use alloc::boxed::Box;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use corelog_wire::api::offset_fetch::{
    OffsetFetchRequest, OffsetFetchResponse, OffsetFetchResponseGroup, OffsetFetchResponsePartition,
    OffsetFetchResponsePartitions, OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;

use super::routing::PerGroup;
use crate::context::Context;
use crate::coordinator::offsets::{Committed, Offsets};
use crate::coordinator::requests::NotHere;
use crate::coordinator::{Coordinator, Waiter};
use crate::handlers::delayed::{DelayedOperation, Expired, Gathered, GroupWritten, Status, TryComplete, Wait};
use crate::handlers::{
    Attempt, Env, HandlerResult, ReplyTo, Request, RequestContext, RequestError, Services, SubResponse, deadline,
};
use crate::limits;

/// The first version with a top-level error code.
const FIRST_WITH_ERROR: i16 = 2;
/// The first version with batched groups (KIP-709).
const FIRST_WITH_GROUPS: i16 = 8;
/// The first version that names topics by id.
const FIRST_WITH_IDS: i16 = 10;
const NONE: i64 = -1;

/// A request waiting for sub-responses.
#[derive(Debug)]
pub(crate) struct DelayedOffsetFetch {
    to: ReplyTo,
    groups: PerGroup<Found>,
}

/// A `require_stable` request, retried once in-flight commits are durable.
#[derive(Debug)]
pub(crate) struct DelayedStableOffsets {
    request: Request,
    /// Number of outstanding writes.
    left: usize,
}

#[derive(Debug)]
pub(crate) struct Found {
    group: String,
    error: ErrorCode,
    topics: Vec<Topic>,
}

#[derive(Debug)]
struct Topic {
    name: String,
    id: TopicId,
    partitions: Vec<Partition>,
}

#[derive(Debug)]
struct Partition {
    index: i32,
    offset: i64,
    leader_epoch: i32,
    metadata: Box<str>,
    error: ErrorCode,
}

#[derive(Clone, Copy)]
struct Wanted<'a, P> {
    name: &'a str,
    id: TopicId,
    partitions: P,
}

pub(crate) fn handle(
    services: &mut Services,
    cx: &mut Context<'_>,
    call: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let coordinator = &mut services.coordinator;
    if !call.attempt.has_waited
        && let Ok(request) = call.decode::<OffsetFetchRequest<'_>>()
        && request.require_stable
        && request.groups.len() <= limits::REQUEST_ENTRIES_MAX
    {
        let mut left = 0;
        let single = (call.to.version < FIRST_WITH_GROUPS).then_some(request.group_id);
        for group in single.into_iter().chain(request.groups.iter().map(|group| group.group_id)) {
            let waiter = Waiter { request: call.request.id, entry: left };
            let found = coordinator.locate(cx, group);
            left += usize::from(found.is_ok_and(|index| coordinator.wait_for_commits(index, waiter)));
        }
        if left > 0 {
            let unstable = DelayedStableOffsets { request: call.request.clone(), left };
            let wait = Wait::new(call.request.frame.len())
                .deadline(Some(deadline(cx.now.monotonic, cx.config.groups.commit_timeout_ms)));
            return Ok(wait.delay(unstable));
        }
    }
    look(Some(coordinator), cx, call)
}

/// Looks up the offsets. Without a `coordinator`, fails every group with `NOT_COORDINATOR`.
fn look(
    mut coordinator: Option<&mut Coordinator>,
    cx: &mut Context<'_>,
    call: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: OffsetFetchRequest<'_> = call.decode()?;
    let version = call.to.version;
    let of_one = request.topics.into_iter().flatten().map(|topic| 1 + topic.partition_indexes.len()).sum::<usize>();
    let of_groups = request.groups.iter().map(|group| {
        1 + group.topics.into_iter().flatten().map(|topic| 1 + topic.partition_indexes.len()).sum::<usize>()
    });
    call.check_entries(of_one + of_groups.sum::<usize>())?;
    let mut left = limits::FETCHED_OFFSETS_BYTES_MAX;
    let mut pending =
        DelayedOffsetFetch { to: call.to, groups: PerGroup::new(call.is_subrequest, request.groups.len().max(1)) };
    if version < FIRST_WITH_GROUPS {
        let topics = request.topics.map(|topics| {
            topics.iter().map(|it| Wanted { name: it.name, id: TopicId::ZERO, partitions: it.partition_indexes })
        });
        pending.find(&mut coordinator, cx, request.group_id, topics, &mut left);
    }
    for group in request.groups {
        let topics = group.topics.map(|topics| {
            topics.iter().map(|it| Wanted { name: it.name, id: it.topic_id, partitions: it.partition_indexes })
        });
        pending.find(&mut coordinator, cx, group.group_id, topics, &mut left);
    }
    let shards = pending.groups.awaits().to_vec();
    if shards.is_empty() {
        return Ok(pending.respond());
    }
    let wait = Wait::new(call.body.remaining() * 2).shards(shards);
    Ok(wait.delay(pending))
}

impl DelayedOffsetFetch {
    /// Adds a group's offsets for `topics`, or for all topics if `None`.
    fn find<'a, P>(
        &mut self,
        coordinator: &mut Option<&mut Coordinator>,
        cx: &mut Context<'_>,
        group: &str,
        topics: Option<impl Iterator<Item = Wanted<'a, P>>>,
        left: &mut usize,
    ) where
        P: IntoIterator<Item = i32>,
    {
        let by_id = self.to.version >= FIRST_WITH_IDS;
        let carries_errors = self.to.version < FIRST_WITH_ERROR;
        let found = match coordinator {
            // During shutdown, return NOT_COORDINATOR, on which Java consumers before 3.9 also rediscover the
            // coordinator.
            Some(coordinator) => coordinator.locate(cx, group).map_err(|reason| match reason {
                NotHere::Refused(ErrorCode::COORDINATOR_NOT_AVAILABLE) => NotHere::Refused(ErrorCode::NOT_COORDINATOR),
                reason => reason,
            }),
            None => Err(NotHere::Refused(ErrorCode::NOT_COORDINATOR)),
        };
        self.groups.push(found, |place| {
            let offsets = place.map(|index| coordinator.as_ref().and_then(|it| it.offsets(index, group)));
            let mut result = Found { group: group.to_string(), error: ErrorCode::NONE, topics: Vec::new() };
            match offsets {
                Err(error) if !carries_errors => result.error = error,
                Err(error) => result.topics = topics.into_iter().flatten().map(|it| it.refused(error)).collect(),
                Ok(offsets) => match topics {
                    Some(topics) => {
                        result.topics = topics.map(|wanted| wanted.find(cx, by_id, offsets, left)).collect();
                    }
                    None => match left.checked_sub(offsets.map_or(0, Offsets::memory)) {
                        Some(rest) => {
                            *left = rest;
                            result.topics = offsets.map(|offsets| all(cx, by_id, offsets)).unwrap_or_default();
                        }
                        None => result.error = ErrorCode::UNKNOWN_SERVER_ERROR,
                    },
                },
            }
            result
        });
    }

    /// Responds to the client, or to the origin shard of a sub-request.
    pub(crate) fn respond(self) -> HandlerResult {
        let groups = match self.groups.finish() {
            Ok(groups) => groups,
            Err(ours) => return HandlerResult::SubResponse(SubResponse::OffsetFetch(ours)),
        };
        if self.to.version < FIRST_WITH_GROUPS {
            let group = groups.first().expect("requests before v8 have one group");
            let rows: Vec<Vec<_>> =
                group.topics.iter().map(|it| it.partitions.iter().map(Partition::of_one_group).collect()).collect();
            let named = group.topics.iter().zip(&rows);
            let topics: Vec<_> = named
                .map(|(topic, partitions)| OffsetFetchResponseTopic {
                    name: &topic.name,
                    partitions: partitions.into(),
                })
                .collect();
            return self.to.respond(&OffsetFetchResponse {
                topics: (&topics).into(),
                error_code: group.error,
                ..OffsetFetchResponse::default()
            });
        }
        let rows: Vec<Vec<Vec<_>>> = groups
            .iter()
            .map(|group| {
                group
                    .topics
                    .iter()
                    .map(|it| it.partitions.iter().map(Partition::to_batched_response).collect())
                    .collect()
            })
            .collect();
        let topics: Vec<Vec<_>> = groups
            .iter()
            .zip(&rows)
            .map(|(group, rows)| {
                group.topics.iter().zip(rows).map(|(topic, partitions)| topic.response(partitions)).collect()
            })
            .collect();
        let groups: Vec<_> = groups
            .iter()
            .zip(&topics)
            .map(|(group, topics)| OffsetFetchResponseGroup {
                group_id: &group.group,
                topics: topics.into(),
                error_code: group.error,
            })
            .collect();
        self.to.respond(&OffsetFetchResponse { groups: (&groups).into(), ..OffsetFetchResponse::default() })
    }
}

impl DelayedOperation for DelayedOffsetFetch {
    fn on_complete(self, _: &mut Services, _: &mut Context<'_>) -> HandlerResult {
        self.respond()
    }
}

impl TryComplete<Gathered<Self>> for DelayedOffsetFetch {
    fn try_complete(&mut self, _: &mut Env<'_>, Gathered(from, groups): Gathered<Self>) -> Status {
        Status::complete_if(self.groups.merge(from, groups))
    }
}

impl DelayedOperation for DelayedStableOffsets {
    fn on_complete(self, _: &mut Services, cx: &mut Context<'_>) -> HandlerResult {
        let attempt = Attempt { has_waited: true, ..Attempt::default() };
        if self.left == 0 {
            return HandlerResult::Retry(self.request, attempt);
        }
        // Timed out: fail every group.
        RequestContext::new(cx, &self.request, attempt)
            .and_then(|call| look(None, cx, &call))
            .unwrap_or_else(HandlerResult::Close)
    }
}

impl TryComplete<GroupWritten> for DelayedStableOffsets {
    fn try_complete(&mut self, _: &mut Env<'_>, _: GroupWritten) -> Status {
        self.left -= 1;
        Status::complete_if(self.left == 0)
    }
}

impl TryComplete<Expired> for DelayedStableOffsets {
    fn try_complete(&mut self, _: &mut Env<'_>, _: Expired) -> Status {
        Status::Complete
    }
}

impl<P: IntoIterator<Item = i32>> Wanted<'_, P> {
    /// Looks up the topic's committed offsets, charging them to the response size budget.
    fn find(self, cx: &Context<'_>, by_id: bool, offsets: Option<&Offsets>, left: &mut usize) -> Topic {
        let image = cx.metadata.image();
        let topic = match by_id {
            true => image.topic_by_id(self.id),
            false => image.topic_by_name(self.name),
        };
        if by_id && topic.is_none() {
            return self.refused(ErrorCode::UNKNOWN_TOPIC_ID);
        }
        let name = topic.map_or(self.name, |topic| topic.name());
        let id = topic.map_or(TopicId::ZERO, |topic| topic.id());
        let partition = |index| {
            let committed = offsets.and_then(|offsets| offsets.get(name, index)).filter(|it| it.is_of(id));
            let Some(committed) = committed else { return Partition::none(index, ErrorCode::NONE) };
            let Some(rest) = left.checked_sub(committed.memory()) else {
                return Partition::none(index, ErrorCode::UNKNOWN_SERVER_ERROR);
            };
            *left = rest;
            Partition::of(index, committed)
        };
        Topic { name: name.to_string(), id, partitions: self.partitions.into_iter().map(partition).collect() }
    }

    fn refused(self, error: ErrorCode) -> Topic {
        let partitions = self.partitions.into_iter().map(|index| Partition::none(index, error)).collect();
        Topic { name: self.name.to_string(), id: self.id, partitions }
    }
}

/// Returns all of a group's offsets. With `by_id`, omits topics that no longer exist.
fn all(cx: &Context<'_>, by_id: bool, offsets: &Offsets) -> Vec<Topic> {
    let image = cx.metadata.image();
    let topic = |(name, of): (&alloc::sync::Arc<str>, &alloc::collections::BTreeMap<i32, Committed>)| {
        let id = image.topic_by_name(name).map_or(TopicId::ZERO, |topic| topic.id());
        let current = of.iter().filter(|(_, it)| it.is_of(id));
        Topic { name: name.to_string(), id, partitions: current.map(|(index, it)| Partition::of(*index, it)).collect() }
    };
    let topics = offsets.topics().map(topic);
    topics.filter(|topic| !topic.partitions.is_empty() && (!by_id || !topic.id.is_zero())).collect()
}

impl Topic {
    fn response<'r>(&'r self, partitions: &'r Vec<OffsetFetchResponsePartitions<'r>>) -> OffsetFetchResponseTopics<'r> {
        OffsetFetchResponseTopics { name: &self.name, topic_id: self.id, partitions: partitions.into() }
    }
}

impl Partition {
    fn none(index: i32, error: ErrorCode) -> Self {
        Self { index, offset: NONE, leader_epoch: -1, metadata: "".into(), error }
    }

    fn of(index: i32, committed: &Committed) -> Self {
        Self {
            index,
            offset: committed.offset.0,
            leader_epoch: committed.leader_epoch.0,
            metadata: committed.metadata.clone(),
            error: ErrorCode::NONE,
        }
    }

    fn of_one_group(&self) -> OffsetFetchResponsePartition<'_> {
        OffsetFetchResponsePartition {
            partition_index: self.index,
            committed_offset: self.offset,
            committed_leader_epoch: self.leader_epoch,
            metadata: Some(&self.metadata),
            error_code: self.error,
        }
    }

    fn to_batched_response(&self) -> OffsetFetchResponsePartitions<'_> {
        OffsetFetchResponsePartitions {
            partition_index: self.index,
            committed_offset: self.offset,
            committed_leader_epoch: self.leader_epoch,
            metadata: Some(&self.metadata),
            error_code: self.error,
        }
    }
}
