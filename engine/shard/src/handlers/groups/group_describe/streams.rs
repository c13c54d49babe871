//! The parts of StreamsGroupDescribe (KIP-1071) that differ from the other group types.

use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_coordinator::group::state::heartbeat_protocol::partitions::sorted;
use corelog_coordinator::group::state::heartbeat_protocol::{AnyHeartbeatGroup, Profile, Protocol, Rejection};
use corelog_coordinator::group::state::streams::tasks::ByRole;
use corelog_coordinator::group::state::streams::topology::Topology;
use corelog_coordinator::group::state::streams::{Streams, StreamsDetails, StreamsGroup};
use corelog_metadata::MetadataImage;
use corelog_wire::acl::AclOperation;
use corelog_wire::api::metadata::AUTHORIZED_OPERATIONS_OMITTED;
use corelog_wire::api::streams_group_describe::{
    self as wire, Assignment, DESCRIPTION_NOT_STORED, DescribedGroup, StreamsGroupDescribeResponse,
};
use corelog_wire::api::streams_group_heartbeat::{KeyValue, Subtopology, TaskIds, TaskOffset, TopicInfo};
use corelog_wire::error_code::ErrorCode;

use super::{Described, Description};
use crate::context::Context;
use crate::handlers::{HandlerResult, ReplyTo, RequestContext};
use crate::security::Resource;

#[derive(Debug, Default)]
pub(super) struct StreamsDescription {
    topology: Option<Arc<Topology>>,
    members: Vec<Member>,
}

#[derive(Debug)]
struct Member {
    id: Arc<str>,
    epoch: i32,
    profile: Profile<StreamsDetails>,
    /// The current assignment, including the tasks that are being revoked, and the target.
    assignments: [ByRole; 2],
}

/// Describes a group and charges its estimated size to `remaining`.
pub(super) fn describe(
    cx: &Context<'_>,
    request_cx: &RequestContext<'_>,
    group: &StreamsGroup,
    remaining: &mut usize,
) -> Result<Description, Rejection> {
    let topology = group.protocol.topology.clone();
    let members = group.members().iter().map(|(id, member)| Member {
        id: Arc::clone(id),
        epoch: member.current.epoch,
        profile: member.profile.clone(),
        assignments: [ByRole::new(sorted(member.current.claimed())), ByRole::new(&member.target)],
    });
    let members: Vec<_> = members.collect();
    let sizes = members.iter().map(|Member { profile: Profile { details, .. }, assignments, .. }| {
        let ids = details.offsets.iter().flat_map(|it| it.iter()).map(|(id, _)| id.subtopology.len());
        Streams::details_memory(details) + ids.chain(assignments.iter().map(ByRole::size)).sum::<usize>()
    });
    *remaining = remaining.saturating_sub(group.members_memory() + sizes.sum::<usize>());
    if *remaining == 0 {
        return Err(ErrorCode::UNKNOWN_SERVER_ERROR.into());
    }

    for topic in topology.iter().flat_map(|it| it.topics()) {
        let authorized = request_cx.authorize(cx, AclOperation::Describe, Resource::Topic(topic));
        authorized.map_err(|code| Rejection::new(code, "The group has topics that the client may not describe."))?;
    }

    Ok(Description {
        state: group.state(),
        epoch: group.epoch,
        assignment_epoch: group.assignment_epoch,
        assignor: "sticky",
        streams: StreamsDescription { topology, members },
        ..Description::default()
    })
}

/// The arrays that the response borrows for a member.
struct MemberLists<'a> {
    member: &'a Member,
    tags: Vec<KeyValue<'a>>,
    offsets: [Vec<TaskOffset<'a>>; 2],
    assignments: [[Vec<TaskIds<'a>>; 3]; 2],
}

impl<'a> MemberLists<'a> {
    fn new(member: &'a Member) -> Self {
        let details = &member.profile.details;
        let offsets = details.offsets.each_ref().map(|offsets| {
            let rows = offsets.iter();
            rows.map(|(id, at)| TaskOffset { subtopology_id: &id.subtopology, partition: id.partition, offset: *at })
                .collect()
        });
        Self {
            member,
            tags: details.wire_tags(),
            offsets,
            assignments: member.assignments.each_ref().map(ByRole::to_wire),
        }
    }

    fn to_wire(&self) -> wire::Member<'_> {
        let Member { id, epoch, profile, .. } = self.member;
        let [assignment, target_assignment] = self.assignments.each_ref().map(|[active, standby, warmup]| Assignment {
            active_tasks: active.into(),
            standby_tasks: standby.into(),
            warmup_tasks: warmup.into(),
        });
        wire::Member {
            member_id: id,
            member_epoch: *epoch,
            instance_id: profile.instance_id.as_deref(),
            rack_id: profile.rack_id.as_deref(),
            client_id: &profile.client_id,
            client_host: &profile.client_host,
            topology_epoch: profile.details.topology_epoch.unwrap_or_default(),
            process_id: &profile.details.process_id,
            user_endpoint: profile.details.wire_endpoint(),
            client_tags: (&self.tags).into(),
            task_offsets: (&self.offsets[0]).into(),
            task_end_offsets: (&self.offsets[1]).into(),
            assignment,
            target_assignment,
            is_classic: false,
        }
    }
}

/// Pairs each subtopology with its changelog and repartition topics, which have their partition counts if known.
fn with_counts<'a>(topology: &'a Topology, image: &MetadataImage) -> Vec<(Subtopology<'a>, [Vec<TopicInfo<'a>>; 2])> {
    let counts = topology.partition_counts(image).unwrap_or_default();
    let counted =
        |it: TopicInfo<'a>| TopicInfo { partitions: counts.get(it.name).map_or(it.partitions, |n| *n as i32), ..it };
    let lists = |it: Subtopology<'a>| {
        (
            it,
            [it.state_changelog_topics, it.repartition_source_topics]
                .map(|topics| topics.iter().map(counted).collect()),
        )
    };
    topology.subtopologies().into_iter().map(lists).collect()
}

pub(super) fn respond(
    to: ReplyTo,
    image: &MetadataImage,
    groups: &[Described],
    wants_description: bool,
) -> HandlerResult {
    let none = Description::default();
    let descriptions = || groups.iter().map(|(_, described)| described.as_ref().unwrap_or(&none));
    let lists = descriptions().map(|Description { streams, .. }| {
        let members: Vec<_> = streams.members.iter().map(MemberLists::new).collect();
        (members, streams.topology.as_ref().map(|it| with_counts(it, image)).unwrap_or_default())
    });
    let lists: Vec<_> = lists.collect();
    let arrays = lists.iter().map(|(members, subtopologies)| {
        let subtopologies = subtopologies.iter().map(|(it, [changelogs, repartitioned])| wire::Subtopology {
            subtopology_id: it.subtopology_id,
            source_topics: it.source_topics,
            repartition_sink_topics: it.repartition_sink_topics,
            state_changelog_topics: changelogs.into(),
            repartition_source_topics: repartitioned.into(),
        });
        (members.iter().map(MemberLists::to_wire).collect::<Vec<_>>(), subtopologies.collect::<Vec<_>>())
    });
    let arrays: Vec<_> = arrays.collect();
    let rows = groups.iter().zip(descriptions()).zip(&arrays).map(
        |(((group_id, described), it), (members, subtopologies))| {
            let rejection = described.as_ref().err();
            let topology = it.streams.topology.as_ref();
            DescribedGroup {
                error_code: rejection.map_or(ErrorCode::NONE, |it| it.code),
                error_message: rejection.and_then(|it| it.message.as_deref()),
                group_id,
                group_state: it.state,
                group_epoch: it.epoch,
                assignment_epoch: it.assignment_epoch,
                topology: topology
                    .map(|it| wire::Topology { epoch: it.epoch, subtopologies: Some(subtopologies.into()) }),
                members: members.into(),
                authorized_operations: it.authorized_operations.unwrap_or(AUTHORIZED_OPERATIONS_OMITTED),
                topology_description: None,
                topology_description_status: if wants_description && described.is_ok() {
                    DESCRIPTION_NOT_STORED
                } else {
                    0
                },
                assignor_name: described.is_ok().then_some(it.assignor),
            }
        },
    );
    to.respond(&StreamsGroupDescribeResponse { throttle_time_ms: 0, groups: (&rows.collect::<Vec<_>>()).into() })
}
