//! OffsetFetch handler: returns durable committed offsets, gathered from the shards that coordinate the groups.
//!
//! With `require_stable` (KIP-447), the request first waits for in-flight commits, and a partition with an offset in an
//! open transaction gets `UNSTABLE_OFFSET_COMMIT`. Only consumer groups (KIP-848) check the member id and epoch.

use alloc::boxed::Box;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use corelog_coordinator::group::GroupCoordinator;
use corelog_coordinator::group::offsets::{OffsetAndMetadata, Offsets};
use corelog_coordinator::runtime::Waiter;
use corelog_coordinator::runtime::routing::LocateError;
use corelog_wire::acl::AclOperation;
use corelog_wire::api::offset_fetch::{
    OffsetFetchRequest, OffsetFetchResponse, OffsetFetchResponseGroup, OffsetFetchResponsePartition,
    OffsetFetchResponsePartitions, OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;

use super::routing::authorize;
use crate::context::Context;
use crate::handlers::delayed::{DelayedOperation, Expired, GroupWritten, Status, TryComplete, Wait};
use crate::handlers::described::{DescribedBytes, Room, has_duplicate_partitions, has_duplicates};
use crate::handlers::gather::Collector;
use crate::handlers::subrequest::ShardResults;
use crate::handlers::{
    Attempt, Env, HandlerResult, ReplyTo, Request, RequestContext, RequestError, Services, deadline,
};
use crate::security::Resource;

/// The first version with a top-level error code.
const FIRST_WITH_ERROR: i16 = 2;
/// The first version with batched groups (KIP-709).
const FIRST_WITH_GROUPS: i16 = 8;
/// The first version that names topics by id.
const FIRST_WITH_TOPIC_IDS: i16 = 10;
const NO_OFFSET: i64 = -1;

/// The groups of a request that have been looked up so far.
struct Lookup {
    version: i16,
    require_stable: bool,
    groups: ShardResults<GroupOffsets>,
}

/// A `require_stable` request, retried once in-flight commits are durable.
#[derive(Debug)]
pub(crate) struct DelayedStableOffsets {
    request: Request,
    /// Number of outstanding writes.
    remaining: usize,
}

#[derive(Debug)]
pub(crate) struct GroupOffsets {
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

/// A group in a request, with the member that asks (KIP-848).
struct RequestedGroup<'a> {
    group: &'a str,
    member_id: Option<&'a str>,
    epoch: i32,
}

#[derive(Clone, Copy)]
struct RequestedTopic<'a, P> {
    name: &'a str,
    id: TopicId,
    partitions: P,
}

pub(crate) fn handle(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let coordinator = &mut services.coordinator;
    // With `require_stable`, the first attempt only waits for the commits that are in flight.
    if !request_cx.attempt.has_waited
        && let Ok(request) = request_cx.decode::<OffsetFetchRequest<'_>>()
        && request.require_stable
        && request.groups.len() <= request_cx.entries_max
    {
        let mut remaining = 0;
        let single = (request_cx.to.version < FIRST_WITH_GROUPS).then_some(request.group_id);
        for group in single.into_iter().chain(request.groups.iter().map(|group| group.group_id)) {
            let waiter = Waiter { request: request_cx.request.id, entry: remaining };
            let found =
                authorize(cx, request_cx, group).and_then(|()| coordinator.locate(&mut cx.for_coordinator(), group));
            remaining += usize::from(found.is_ok_and(|index| coordinator.wait_for_commits(index, waiter)));
        }

        if remaining > 0 {
            let unstable = DelayedStableOffsets { request: request_cx.request.clone(), remaining };
            let wait = Wait::new(request_cx.request.frame.len())
                .deadline(Some(deadline(cx.now.monotonic, cx.config.groups.commit_timeout_ms)));
            return Ok(wait.delay(unstable));
        }
    }
    fetch_offsets(Some(coordinator), &mut services.described, cx, request_cx)
}

/// Looks up the offsets. Without a `coordinator`, fails every group with `NOT_COORDINATOR`.
fn fetch_offsets(
    mut coordinator: Option<&mut GroupCoordinator>,
    described: &mut DescribedBytes,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: OffsetFetchRequest<'_> = request_cx.decode()?;
    let version = request_cx.to.version;
    let single = request.topics.into_iter().flatten().map(|topic| 1 + topic.partition_indexes.len()).sum::<usize>();
    let batched = request.groups.iter().map(|group| {
        1 + group.topics.into_iter().flatten().map(|topic| 1 + topic.partition_indexes.len()).sum::<usize>()
    });
    request_cx.check_entries(single + batched.sum::<usize>())?;

    let mut room = described.room(cx, repeats_entries(&request, version));
    let mut lookup = Lookup {
        version,
        require_stable: request.require_stable,
        groups: ShardResults::new(request_cx.is_subrequest, request.groups.len().max(1)),
    };
    if version < FIRST_WITH_GROUPS {
        let topics = request.topics.map(|topics| {
            topics.iter().map(|it| RequestedTopic {
                name: it.name,
                id: TopicId::ZERO,
                partitions: it.partition_indexes,
            })
        });
        let requested = RequestedGroup { group: request.group_id, member_id: None, epoch: -1 };
        lookup.add_group(&mut coordinator, cx, request_cx, requested, topics, &mut room);
    }

    for group in request.groups {
        let topics = group.topics.map(|topics| {
            topics.iter().map(|it| RequestedTopic { name: it.name, id: it.topic_id, partitions: it.partition_indexes })
        });
        let requested = RequestedGroup { group: group.group_id, member_id: group.member_id, epoch: group.member_epoch };
        lookup.add_group(&mut coordinator, cx, request_cx, requested, topics, &mut room);
    }

    let to = request_cx.to;
    let weight = request_cx.body.remaining() * 2 + described.charge(room);
    Ok(lookup.groups.respond_when_done(cx, weight, move |_, groups| respond(&to, &groups)))
}

/// Returns whether a request asks for a group, or for an offset, more than once.
fn repeats_entries(request: &OffsetFetchRequest<'_>, version: i16) -> bool {
    if version < FIRST_WITH_GROUPS {
        return has_duplicate_partitions(
            request.topics.into_iter().flatten().map(|it| (it.name, it.partition_indexes)),
        );
    }

    let mut topic_lists = request.groups.iter().filter_map(|group| group.topics);
    has_duplicates(request.groups.iter().map(|group| group.group_id))
        || topic_lists.any(|topics| {
            has_duplicate_partitions(topics.iter().map(|it| ((it.name, it.topic_id), it.partition_indexes)))
        })
}

impl Lookup {
    /// Adds a group's offsets for `topics`, or for all topics if `None`.
    fn add_group<'a, P>(
        &mut self,
        coordinator: &mut Option<&mut GroupCoordinator>,
        cx: &mut Context<'_>,
        request_cx: &RequestContext<'_>,
        RequestedGroup { group, member_id, epoch }: RequestedGroup<'_>,
        topics: Option<impl Iterator<Item = RequestedTopic<'a, P>>>,
        room: &mut Room,
    ) where
        P: IntoIterator<Item = i32>,
    {
        let by_id = self.version >= FIRST_WITH_TOPIC_IDS;
        let partition_errors_only = self.version < FIRST_WITH_ERROR;
        let found = authorize(cx, request_cx, group).and_then(|()| match coordinator {
            // During shutdown, return NOT_COORDINATOR, on which Java consumers before 3.9 also rediscover the
            // coordinator.
            Some(coordinator) => coordinator.locate(&mut cx.for_coordinator(), group).map_err(|reason| match reason {
                LocateError::Rejected(ErrorCode::COORDINATOR_NOT_AVAILABLE) => {
                    LocateError::Rejected(ErrorCode::NOT_COORDINATOR)
                }
                reason => reason,
            }),
            None => Err(LocateError::Rejected(ErrorCode::NOT_COORDINATOR)),
        });
        let found = room.admit(cx, request_cx.session(), found);
        let remaining = &mut room.remaining;
        self.groups.push(found, |location| {
            let check =
                |index| coordinator.as_ref().map_or(Ok(()), |it| it.check_fetch(index, group, member_id, epoch));
            let location = location.and_then(|index| check(index).map(|()| index));
            let offsets = location.map(|index| coordinator.as_ref().and_then(|it| it.offsets(index, group)));
            let mut result = GroupOffsets { group: group.to_string(), error: ErrorCode::NONE, topics: Vec::new() };

            match (offsets, topics) {
                (Err(error), topics) if partition_errors_only => {
                    result.topics = topics.into_iter().flatten().map(|topic| topic.with_error(error)).collect();
                }
                (Err(error), _) => result.error = error,
                (Ok(offsets), Some(topics)) => {
                    result.topics =
                        topics.map(|topic| topic.look_up(cx, request_cx, by_id, offsets, remaining)).collect();

                    // As in Kafka, unknown and denied topics come last.
                    result.topics.sort_by_key(|topic| {
                        topic.partitions.first().is_some_and(|it| {
                            matches!(it.error, ErrorCode::UNKNOWN_TOPIC_ID | ErrorCode::TOPIC_AUTHORIZATION_FAILED)
                        })
                    });
                }
                (Ok(None), None) => {}
                (Ok(Some(offsets)), None) if offsets.memory() > *remaining => {
                    result.error = ErrorCode::UNKNOWN_SERVER_ERROR
                }
                (Ok(Some(offsets)), None) => {
                    *remaining -= offsets.memory();
                    result.topics = all_offsets(cx, by_id, offsets);
                    result
                        .topics
                        .retain(|it| request_cx.is_allowed(cx, AclOperation::Describe, Resource::Topic(&it.name)));
                }
            }

            if self.require_stable
                && let Ok(Some(offsets)) = offsets
            {
                for topic in &mut result.topics {
                    topic.hide_unstable(offsets);
                }
            }
            result
        });
    }
}

fn respond(to: &ReplyTo, groups: &[GroupOffsets]) -> HandlerResult {
    if to.version < FIRST_WITH_GROUPS {
        respond_single_group(to, groups.first().expect("requests before v8 have one group"))
    } else {
        respond_batched(to, groups)
    }
}

fn respond_single_group(to: &ReplyTo, group: &GroupOffsets) -> HandlerResult {
    let rows: Vec<Vec<_>> =
        group.topics.iter().map(|it| it.partitions.iter().map(Partition::to_single_group_response).collect()).collect();
    let named = group.topics.iter().zip(&rows);
    let topics: Vec<_> = named
        .map(|(topic, partitions)| OffsetFetchResponseTopic { name: &topic.name, partitions: partitions.into() })
        .collect();
    to.respond(&OffsetFetchResponse { topics: (&topics).into(), error_code: group.error, ..Default::default() })
}

fn respond_batched(to: &ReplyTo, groups: &[GroupOffsets]) -> HandlerResult {
    // Each level of the response borrows the arrays of the level below.
    let mut rows: Vec<Vec<Vec<_>>> = Vec::with_capacity(groups.len());
    for group in groups {
        let topics = group.topics.iter();
        rows.push(topics.map(|topic| topic.partitions.iter().map(Partition::to_batched_response).collect()).collect());
    }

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
    to.respond(&OffsetFetchResponse { groups: (&groups).into(), ..OffsetFetchResponse::default() })
}

impl DelayedOperation for DelayedStableOffsets {
    fn on_complete(self, services: &mut Services, cx: &mut Context<'_>) -> HandlerResult {
        let attempt = Attempt { has_waited: true, ..Attempt::default() };
        if self.remaining == 0 {
            return HandlerResult::Retry(self.request, attempt);
        }
        // Timed out: fail every group.
        RequestContext::new(cx, &self.request, attempt)
            .and_then(|request_cx| fetch_offsets(None, &mut services.described, cx, &request_cx))
            .unwrap_or_else(HandlerResult::Close)
    }
}

impl TryComplete<GroupWritten> for DelayedStableOffsets {
    fn try_complete(&mut self, _: &mut Env<'_>, _: GroupWritten) -> Status {
        self.remaining -= 1;
        Status::complete_if(self.remaining == 0)
    }
}

impl TryComplete<Expired> for DelayedStableOffsets {
    fn try_complete(&mut self, _: &mut Env<'_>, _: Expired) -> Status {
        Status::Complete
    }
}

impl<P: IntoIterator<Item = i32>> RequestedTopic<'_, P> {
    /// Looks up the topic's committed offsets, charging them to the response size budget.
    fn look_up(
        self,
        cx: &Context<'_>,
        request_cx: &RequestContext<'_>,
        by_id: bool,
        offsets: Option<&Offsets>,
        remaining: &mut usize,
    ) -> Topic {
        let image = cx.metadata.image();
        let topic = if by_id { image.topic_by_id(self.id) } else { image.topic_by_name(self.name) };
        if by_id && topic.is_none() {
            return self.with_error(ErrorCode::UNKNOWN_TOPIC_ID);
        }

        let name = topic.map_or(self.name, |topic| topic.name());
        if let Err(error) = request_cx.authorize(cx, AclOperation::Describe, Resource::Topic(name)) {
            return self.with_error(error);
        }

        let id = topic.map_or(TopicId::ZERO, |topic| topic.id());
        let partition = |index| {
            let committed = offsets.and_then(|offsets| offsets.get(name, index)).filter(|it| it.matches_topic(id));
            let Some(committed) = committed else { return Partition::none(index, ErrorCode::NONE) };
            let Some(rest) = remaining.checked_sub(committed.memory()) else {
                return Partition::none(index, ErrorCode::UNKNOWN_SERVER_ERROR);
            };
            *remaining = rest;
            Partition::of(index, committed)
        };
        Topic { name: name.to_string(), id, partitions: self.partitions.into_iter().map(partition).collect() }
    }

    fn with_error(self, error: ErrorCode) -> Topic {
        let partitions = self.partitions.into_iter().map(|index| Partition::none(index, error)).collect();
        Topic { name: self.name.to_string(), id: self.id, partitions }
    }
}

/// Returns all of a group's offsets. With `by_id`, omits topics that no longer exist.
fn all_offsets(cx: &Context<'_>, by_id: bool, offsets: &Offsets) -> Vec<Topic> {
    let image = cx.metadata.image();
    let topic = |(name, of): (&alloc::sync::Arc<str>, &alloc::collections::BTreeMap<i32, OffsetAndMetadata>)| {
        let id = image.topic_by_name(name).map_or(TopicId::ZERO, |topic| topic.id());
        let current = of.iter().filter(|(_, it)| it.matches_topic(id));
        Topic { name: name.to_string(), id, partitions: current.map(|(index, it)| Partition::of(*index, it)).collect() }
    };
    let topics = offsets.topics().map(topic);
    topics.filter(|topic| !topic.partitions.is_empty() && (!by_id || !topic.id.is_zero())).collect()
}

impl Topic {
    /// Replaces the offsets that an open transaction may still change.
    fn hide_unstable(&mut self, offsets: &Offsets) {
        let visible = self.partitions.iter_mut().filter(|it| it.error != ErrorCode::TOPIC_AUTHORIZATION_FAILED);
        for partition in visible.filter(|it| offsets.is_unstable(&self.name, self.id, it.index)) {
            *partition = Partition::none(partition.index, ErrorCode::UNSTABLE_OFFSET_COMMIT);
        }
    }

    fn response<'r>(&'r self, partitions: &'r Vec<OffsetFetchResponsePartitions<'r>>) -> OffsetFetchResponseTopics<'r> {
        OffsetFetchResponseTopics { name: &self.name, topic_id: self.id, partitions: partitions.into() }
    }
}

impl Partition {
    fn none(index: i32, error: ErrorCode) -> Self {
        Self { index, offset: NO_OFFSET, leader_epoch: -1, metadata: "".into(), error }
    }

    fn of(index: i32, committed: &OffsetAndMetadata) -> Self {
        Self {
            index,
            offset: committed.offset.0,
            leader_epoch: committed.leader_epoch.0,
            metadata: committed.metadata.clone(),
            error: ErrorCode::NONE,
        }
    }

    fn to_single_group_response(&self) -> OffsetFetchResponsePartition<'_> {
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
