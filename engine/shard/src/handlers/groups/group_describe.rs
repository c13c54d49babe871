//! ConsumerGroupDescribe (KIP-848), ShareGroupDescribe (KIP-932) and StreamsGroupDescribe (KIP-1071) handlers.

mod streams;

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_coordinator::group::GroupCoordinator;
use corelog_coordinator::group::state::consumer::{Consumer, ConsumerDetails};
use corelog_coordinator::group::state::heartbeat_protocol::partitions::{ByTopic, TopicPartition, sorted};
use corelog_coordinator::group::state::heartbeat_protocol::{
    AnyHeartbeatGroup, HeartbeatGroup, Profile, Protocol, Rejection,
};
use corelog_coordinator::group::state::share::Share;
use corelog_coordinator::group::state::streams::Streams;
use corelog_coordinator::runtime::routing::LocateError;
use corelog_metadata::MetadataImage;
use corelog_wire::acl::AclOperation;
use corelog_wire::api::consumer_group_describe::{
    self as consumer, Assignment, CLASSIC_MEMBER, CONSUMER_MEMBER, ConsumerGroupDescribeRequest,
    ConsumerGroupDescribeResponse, TopicPartitions,
};
use corelog_wire::api::metadata::AUTHORIZED_OPERATIONS_OMITTED;
use corelog_wire::api::share_group_describe::{self as share, ShareGroupDescribeRequest, ShareGroupDescribeResponse};
use corelog_wire::api::streams_group_describe::StreamsGroupDescribeRequest;
use corelog_wire::api_key::ApiKey;
use corelog_wire::array::Array;
use corelog_wire::error_code::ErrorCode;

use super::routing::authorize;
use crate::context::Context;
use crate::handlers::described::has_duplicates;
use crate::handlers::gather::Collector;
use crate::handlers::subrequest::ShardResults;
use crate::handlers::{HandlerResult, ReplyTo, RequestContext, RequestError, Services};
use crate::security::Resource;

/// A group id with its description.
pub(crate) type Described = (String, Result<Description, Rejection>);

#[derive(Debug, Default)]
pub(crate) struct Description {
    state: &'static str,
    epoch: i32,
    assignment_epoch: i32,
    assignor: &'static str,
    members: Vec<Member>,
    /// Replaces `members` for a streams group.
    streams: streams::StreamsDescription,
    authorized_operations: Option<i32>,
}

#[derive(Debug)]
struct Member {
    id: Arc<str>,
    epoch: i32,
    profile: Profile<ConsumerDetails>,
    /// Includes the partitions that are being revoked.
    assignment: ByTopic,
    target: ByTopic,
}

/// The fields of a request to any of the three APIs.
struct DescribeRequest<'a> {
    group_ids: Array<'a, &'a str>,
    with_operations: bool,
    wants_topology_description: bool,
}

fn decode<'a>(request_cx: &RequestContext<'a>) -> Result<DescribeRequest<'a>, RequestError> {
    let common =
        |group_ids, with_operations| DescribeRequest { group_ids, with_operations, wants_topology_description: false };
    Ok(match request_cx.to.api {
        ApiKey::StreamsGroupDescribe => {
            let request: StreamsGroupDescribeRequest<'a> = request_cx.decode()?;
            DescribeRequest {
                wants_topology_description: request.include_topology_description,
                ..common(request.group_ids, request.include_authorized_operations)
            }
        }
        ApiKey::ShareGroupDescribe => {
            let request: ShareGroupDescribeRequest<'a> = request_cx.decode()?;
            common(request.group_ids, request.include_authorized_operations)
        }
        _ => {
            let request: ConsumerGroupDescribeRequest<'a> = request_cx.decode()?;
            common(request.group_ids, request.include_authorized_operations)
        }
    })
}

pub(crate) fn handle(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let DescribeRequest { group_ids, with_operations, wants_topology_description } = decode(request_cx)?;
    request_cx.check_entries(group_ids.len())?;

    let mut groups = ShardResults::new(request_cx.is_subrequest, group_ids.len());
    let mut room = services.described.room(cx, has_duplicates(group_ids));
    for group in group_ids {
        let found = authorize(cx, request_cx, group).and_then(|()| match group {
            "" => Err(LocateError::Rejected(ErrorCode::INVALID_GROUP_ID)),
            _ => services.coordinator.locate(&mut cx.for_coordinator(), group),
        });
        groups.push(room.admit(cx, request_cx.session(), found), |location| {
            let described = location
                .map_err(Rejection::from)
                .and_then(|index| describe(&services.coordinator, cx, request_cx, index, group, &mut room.remaining));
            let operations =
                with_operations.then(|| cx.authorized_operations(request_cx.session(), Resource::Group(group)));
            (group.into(), described.map(|it| Description { authorized_operations: operations, ..it }))
        });
    }

    let to = request_cx.to;
    let weight = request_cx.body.remaining() * 2 + services.described.charge(room);
    Ok(groups.respond_when_done(cx, weight, move |cx, groups| respond(cx, to, &groups, wants_topology_description)))
}

/// Describes a group and charges its estimated size to `remaining`.
fn describe(
    coordinator: &GroupCoordinator,
    cx: &Context<'_>,
    request_cx: &RequestContext<'_>,
    index: i32,
    group: &str,
    remaining: &mut usize,
) -> Result<Description, Rejection> {
    if *remaining == 0 {
        return Err(ErrorCode::UNKNOWN_SERVER_ERROR.into());
    }
    if request_cx.to.api == ApiKey::StreamsGroupDescribe {
        return streams::describe(cx, request_cx, coordinator.heartbeat_group::<Streams>(index, group)?, remaining);
    }

    let description = if request_cx.to.api == ApiKey::ShareGroupDescribe {
        let details =
            |subscription: &Arc<_>| ConsumerDetails { subscription: Arc::clone(subscription), ..Default::default() };
        Description::new(coordinator.heartbeat_group::<Share>(index, group)?, "simple", details)
    } else {
        let group = coordinator.heartbeat_group::<Consumer>(index, group)?;
        Description::new(group, group.protocol.preferred_assignor(cx.config).name(), ConsumerDetails::clone)
    };

    let size = description.members.iter().map(Member::size).sum();
    *remaining = remaining.saturating_sub(size);
    if *remaining == 0 {
        return Err(ErrorCode::UNKNOWN_SERVER_ERROR.into());
    }

    let assigned =
        description.members.iter().flat_map(|it| it.assignment.0.iter().chain(&it.target.0)).map(|(id, _)| *id);
    for topic in sorted(assigned).into_iter().filter_map(|id| cx.metadata.image().topic_by_id(id)) {
        let authorized = request_cx.authorize(cx, AclOperation::Describe, Resource::Topic(topic.name()));
        authorized.map_err(|code| Rejection::new(code, "The group has topics that the client may not describe."))?;
    }
    Ok(description)
}

impl Description {
    fn new<P: Protocol<Unit = TopicPartition>>(
        group: &HeartbeatGroup<P>,
        assignor: &'static str,
        details: impl Fn(&P::Details) -> ConsumerDetails,
    ) -> Self {
        // Kafka lists members in the order of a hash table. This one agrees with it where Kafka's tests depend on it.
        let members = group.members().iter().rev().map(|(id, member)| {
            let Profile { instance_id, rack_id, client_id, client_host, rebalance_timeout_ms, details: own } =
                member.profile.clone();
            Member {
                id: Arc::clone(id),
                epoch: member.current.epoch,
                profile: Profile {
                    instance_id,
                    rack_id,
                    client_id,
                    client_host,
                    rebalance_timeout_ms,
                    details: details(&own),
                },
                assignment: ByTopic::new(sorted(member.current.claimed())),
                target: ByTopic::new(&member.target),
            }
        });
        let state = group.state();
        let epoch = group.epoch;
        let assignment_epoch = group.assignment_epoch;
        Self { state, epoch, assignment_epoch, assignor, members: members.collect(), ..Self::default() }
    }
}

impl Member {
    /// Estimates the bytes that the member needs in a response.
    fn size(&self) -> usize {
        const ENTRY_BYTES: usize = 256;
        let Profile { instance_id, rack_id, client_id, details: ConsumerDetails { subscription, .. }, .. } =
            &self.profile;
        let strings = [&self.id, client_id].into_iter().chain(instance_id).chain(rack_id).chain(&subscription.regex);
        let strings = strings.chain(&subscription.names).map(|it| size_of::<&str>() + it.len());
        let topics = self.assignment.0.iter().chain(&self.target.0).map(|(_, it)| ENTRY_BYTES + 8 * it.len());
        ENTRY_BYTES + strings.chain(topics).sum::<usize>()
    }
}

/// The arrays that the response borrows for a member.
struct MemberLists<'a> {
    member: &'a Member,
    subscribed: Vec<&'a str>,
    assignment: Vec<TopicPartitions<'a>>,
    target: Vec<TopicPartitions<'a>>,
}

/// Names the topics of an assignment, omitting deleted ones.
fn with_names<'a>(image: &'a MetadataImage, assignment: &'a ByTopic) -> Vec<TopicPartitions<'a>> {
    let topics = assignment.0.iter().filter_map(|(id, indexes)| {
        Some(TopicPartitions { topic_id: *id, topic_name: image.topic_by_id(*id)?.name(), partitions: indexes.into() })
    });
    topics.collect()
}

fn respond(cx: &Context<'_>, to: ReplyTo, groups: &[Described], wants_topology_description: bool) -> HandlerResult {
    let image = cx.metadata.image();
    let none = Description::default();
    if to.api == ApiKey::StreamsGroupDescribe {
        return streams::respond(to, image, groups, wants_topology_description);
    }

    let all = groups.iter().flat_map(|(_, described)| described).flat_map(|it| &it.members);
    let lists = all.map(|member| MemberLists {
        member,
        subscribed: member.profile.details.subscription.name_refs(),
        assignment: with_names(image, &member.assignment),
        target: with_names(image, &member.target),
    });
    let lists: Vec<_> = lists.collect();

    // The two responses differ only in their members.
    macro_rules! respond {
        ($api:ident, $response:ident, |$it:ident, $target:ident| { $($fields:tt)* }) => {{
            let members = lists.iter().map(|MemberLists { member: $it, subscribed, assignment, target: $target }| $api::Member {
                member_id: &$it.id,
                rack_id: $it.profile.rack_id.as_deref(),
                member_epoch: $it.epoch,
                client_id: &$it.profile.client_id,
                client_host: &$it.profile.client_host,
                subscribed_topic_names: subscribed.into(),
                assignment: Assignment { topic_partitions: assignment.into() },
                $($fields)*
            });
            let members: Vec<_> = members.collect();
            let mut rest = &members[..];
            let rows = groups.iter().map(|(group_id, described)| {
                let it = described.as_ref().unwrap_or(&none);
                let rejection = described.as_ref().err();
                $api::DescribedGroup {
                    error_code: rejection.map_or(ErrorCode::NONE, |it| it.code),
                    error_message: rejection.and_then(|it| it.message.as_deref()),
                    group_id,
                    group_state: it.state,
                    group_epoch: it.epoch,
                    assignment_epoch: it.assignment_epoch,
                    assignor_name: it.assignor,
                    members: rest.split_off(..it.members.len()).unwrap_or_default().into(),
                    authorized_operations: it.authorized_operations.unwrap_or(AUTHORIZED_OPERATIONS_OMITTED),
                }
            });
            to.respond(&$response { throttle_time_ms: 0, groups: (&rows.collect::<Vec<_>>()).into() })
        }};
    }
    match to.api {
        ApiKey::ShareGroupDescribe => respond!(share, ShareGroupDescribeResponse, |it, _target| {}),
        _ => respond!(consumer, ConsumerGroupDescribeResponse, |it, target| {
            instance_id: it.profile.instance_id.as_deref(),
            subscribed_topic_regex: Some(it.profile.details.subscription.regex.as_deref().unwrap_or_default()),
            target_assignment: Assignment { topic_partitions: target.into() },
            member_type: if it.profile.details.classic.is_some() { CLASSIC_MEMBER } else { CONSUMER_MEMBER },
        }),
    }
}
