//! StreamsGroupDescribe: describes streams groups (KIP-1071).
//!
//! - v1: topology descriptions (KIP-1331) and the assignor (KIP-1357).

use crate::api::metadata::AUTHORIZED_OPERATIONS_OMITTED;
use crate::api::streams_group_heartbeat::{Endpoint, KeyValue, TaskIds, TaskOffset, TopicInfo};
use crate::api::streams_group_topology_description_update::TopologyDescription;
use crate::array::Array;
use crate::error_code::ErrorCode;

/// The `DescribedGroup::topology_description_status` if a description was requested and the broker has none.
pub const DESCRIPTION_NOT_STORED: i8 = 1;

request!(StreamsGroupDescribe: StreamsGroupDescribeRequest<'a> => StreamsGroupDescribeResponse<'r>);

message! {
    versions 0-1, flexible 0+;

    /// The StreamsGroupDescribe request body.
    pub struct StreamsGroupDescribeRequest<'a> {
        /// The groups.
        group_ids: Array<'a, &'a str> [0+],
        /// Whether to return the authorized operations.
        include_authorized_operations: bool [0+],
        /// Whether to return the topology descriptions.
        include_topology_description: bool [1+],
    }
}

message! {
    versions 0-1, flexible 0+;

    /// The StreamsGroupDescribe response body.
    pub struct StreamsGroupDescribeResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+],
        /// The groups.
        groups: Array<'a, DescribedGroup<'a>> [0+],
    }

    /// A group.
    pub struct DescribedGroup<'a> {
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The error message, or null.
        error_message: Option<&'a str> [0+, nullable 0+],
        /// The group.
        group_id: &'a str [0+],
        /// The group state, such as `NotReady`; empty on error.
        group_state: &'a str [0+],
        /// The group epoch.
        group_epoch: i32 [0+],
        /// The group epoch of the target assignment.
        assignment_epoch: i32 [0+],
        /// The topology; null on error.
        topology: Option<Topology<'a>> [0+, nullable 0+],
        /// The members.
        members: Array<'a, Member<'a>> [0+],
        /// A bit set of authorized operations, or [`AUTHORIZED_OPERATIONS_OMITTED`].
        authorized_operations: i32 [0+, default AUTHORIZED_OPERATIONS_OMITTED],
        /// The processors of the topology, if the status is 3.
        topology_description: Option<TopologyDescription<'a>> [1+, nullable 1+],
        /// 0 if not requested, [`DESCRIPTION_NOT_STORED`], 2 on error, or 3 if available.
        topology_description_status: i8 [1+],
        /// The assignor; null on error.
        assignor_name: Option<&'a str> [1+, nullable 1+, ignorable],
    }

    /// The topics of an application.
    pub struct Topology<'a> {
        /// The version of the topology.
        epoch: i32 [0+],
        /// The subtopologies, or null if they are unknown.
        subtopologies: Option<Array<'a, Subtopology<'a>>> [0+, nullable 0+],
    }

    /// A part of a topology.
    pub struct Subtopology<'a> {
        /// Unique within the topology.
        subtopology_id: &'a str [0+],
        /// The external topics that it reads.
        source_topics: Array<'a, &'a str> [0+],
        /// The repartition topics that it writes.
        repartition_sink_topics: Array<'a, &'a str> [0+],
        /// The changelogs of its state stores.
        state_changelog_topics: Array<'a, TopicInfo<'a>> [0+],
        /// The repartition topics that it reads.
        repartition_source_topics: Array<'a, TopicInfo<'a>> [0+],
    }

    /// A member.
    pub struct Member<'a> {
        /// The member id.
        member_id: &'a str [0+],
        /// The member's epoch.
        member_epoch: i32 [0+],
        /// The static member's instance id, or null.
        instance_id: Option<&'a str> [0+, nullable 0+],
        /// The member's rack, or null.
        rack_id: Option<&'a str> [0+, nullable 0+],
        /// The client id.
        client_id: &'a str [0+],
        /// The client's IP address, prefixed with `/`.
        client_host: &'a str [0+],
        /// The epoch of the member's topology.
        topology_epoch: i32 [0+],
        /// The member's process.
        process_id: &'a str [0+],
        /// The address for interactive queries, or null.
        user_endpoint: Option<Endpoint<'a>> [0+, nullable 0+],
        /// The tags for rack-aware assignment.
        client_tags: Array<'a, KeyValue<'a>> [0+],
        /// The last reported changelog offsets.
        task_offsets: Array<'a, TaskOffset<'a>> [0+],
        /// The last reported changelog end offsets.
        task_end_offsets: Array<'a, TaskOffset<'a>> [0+],
        /// The current assignment.
        assignment: Assignment<'a> [0+],
        /// The assignment that the member converges to.
        target_assignment: Assignment<'a> [0+],
        /// Whether the member uses the classic protocol.
        is_classic: bool [0+],
    }

    /// Tasks by role.
    pub struct Assignment<'a> {
        /// The tasks that process input.
        active_tasks: Array<'a, TaskIds<'a>> [0+],
        /// The tasks that replicate state.
        standby_tasks: Array<'a, TaskIds<'a>> [0+],
        /// The tasks that restore state before they become active.
        warmup_tasks: Array<'a, TaskIds<'a>> [0+],
    }
}
