//! Records of streams groups (KIP-1071). Their keys and target epoch are those of all [`heartbeat_protocol`](super::heartbeat_protocol) groups.

use super::heartbeat_protocol::RecordTypes;
use crate::api::streams_group_heartbeat::{Endpoint, KeyValue, Subtopology, TaskIds};
use crate::array::Array;

/// The record types of streams groups.
pub const STREAMS_GROUP: RecordTypes = RecordTypes { group: 17, member: 19, target_epoch: 20, target: 21, current: 22 };
/// The record type of a [`StreamsGroupTopologyValue`].
pub const STREAMS_GROUP_TOPOLOGY: i16 = 23;

message! {
    versions 0, flexible 0+;

    /// A streams group.
    pub struct StreamsGroupMetadataValue<'a> {
        /// The group epoch.
        epoch: i32 [0+],
        /// A hash of the metadata of the topology's topics at that epoch.
        metadata_hash: i64 [0+],
        /// The topology epoch if all topics were present and correctly partitioned, or else -1.
        validated_topology_epoch: i32 [0+, tag 0, default -1],
        /// The assignor's settings at that epoch.
        last_assignment_configs: Option<Array<'a, KeyValue<'a>>> [0+, nullable 0+, tag 1],
    }
}

message! {
    versions 0, flexible 0+;

    /// The topology of a streams group.
    pub struct StreamsGroupTopologyValue<'a> {
        /// The version of the topology.
        epoch: i32 [0+],
        /// The subtopologies.
        subtopologies: Array<'a, Subtopology<'a>> [0+],
    }
}

message! {
    versions 0, flexible 0+;

    /// A member of a streams group.
    pub struct StreamsGroupMemberMetadataValue<'a> {
        /// The static member's instance id, or null.
        instance_id: Option<&'a str> [0+, nullable 0+],
        /// The rack, or null.
        rack_id: Option<&'a str> [0+, nullable 0+],
        /// The client id.
        client_id: &'a str [0+],
        /// The client's IP address, prefixed with `/`.
        client_host: &'a str [0+],
        /// The rebalance timeout in milliseconds.
        rebalance_timeout_ms: i32 [0+, default -1],
        /// The epoch of the member's topology.
        topology_epoch: i32 [0+],
        /// The member's process.
        process_id: &'a str [0+],
        /// The address for interactive queries, or null.
        user_endpoint: Option<Endpoint<'a>> [0+, nullable 0+],
        /// The tags for rack-aware assignment.
        client_tags: Array<'a, KeyValue<'a>> [0+],
    }
}

message! {
    versions 0, flexible 0+;

    /// The target assignment of a member of a streams group.
    pub struct StreamsGroupTargetAssignmentMemberValue<'a> {
        /// The active tasks.
        active_tasks: Array<'a, TaskIds<'a>> [0+],
        /// The standby tasks.
        standby_tasks: Array<'a, TaskIds<'a>> [0+],
        /// The warm-up tasks.
        warmup_tasks: Array<'a, TaskIds<'a>> [0+],
    }
}

message! {
    versions 0, flexible 0+;

    /// The current assignment of a member of a streams group.
    pub struct StreamsGroupCurrentMemberAssignmentValue<'a> {
        /// The member's epoch.
        member_epoch: i32 [0+],
        /// The epoch that the member still has if it missed the last response.
        previous_member_epoch: i32 [0+],
        /// 1 if stable, 2 if revoking tasks, 3 if waiting for tasks of other members.
        state: i8 [0+],
        /// The active tasks that the member may run.
        active_tasks: Array<'a, OwnedTasks<'a>> [0+],
        /// The standby tasks that the member may run.
        standby_tasks: Array<'a, OwnedTasks<'a>> [0+],
        /// The warm-up tasks that the member may run.
        warmup_tasks: Array<'a, OwnedTasks<'a>> [0+],
        /// The active tasks that the member has yet to release.
        active_tasks_pending_revocation: Array<'a, OwnedTasks<'a>> [0+],
        /// The standby tasks that the member has yet to release.
        standby_tasks_pending_revocation: Array<'a, OwnedTasks<'a>> [0+],
        /// The warm-up tasks that the member has yet to release.
        warmup_tasks_pending_revocation: Array<'a, OwnedTasks<'a>> [0+],
    }

    /// Tasks of a subtopology.
    pub struct OwnedTasks<'a> {
        /// The subtopology.
        subtopology_id: &'a str [0+],
        /// The partition indexes.
        partitions: Array<'a, i32> [0+],
        /// For active tasks, the member epoch in which each was assigned (KIP-1251).
        assignment_epochs: Option<Array<'a, i32>> [0+, nullable 0+, tag 0],
    }
}
