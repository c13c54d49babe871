//! DescribeGroups: describes the state and members of groups.
//!
//! - v1: throttle time.
//! - v3: authorized operations.
//! - v4: group instance ids (KIP-345).
//! - v5: flexible.
//! - v6: error messages; GROUP_ID_NOT_FOUND for an unknown group, instead of state `Dead` (KIP-1043).

use crate::api::metadata::AUTHORIZED_OPERATIONS_OMITTED;
use crate::array::Array;
use crate::error_code::ErrorCode;

request!(DescribeGroups: DescribeGroupsRequest<'a> => DescribeGroupsResponse<'r>);

message! {
    versions 0-6, flexible 5+;

    /// The DescribeGroups request body.
    pub struct DescribeGroupsRequest<'a> {
        /// The groups.
        groups: Array<'a, &'a str> [0+],
        /// Whether to return the authorized operations (KIP-430).
        include_authorized_operations: bool [3+],
    }
}

message! {
    versions 0-6, flexible 5+;

    /// The DescribeGroups response body.
    pub struct DescribeGroupsResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [1+, ignorable],
        /// The groups.
        groups: Array<'a, DescribedGroup<'a>> [0+],
    }

    /// A group.
    pub struct DescribedGroup<'a> {
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The error message, or null.
        error_message: Option<&'a str> [6+, nullable 6+],
        /// The group.
        group_id: &'a str [0+],
        /// The group state, such as `Stable`; empty on error.
        group_state: &'a str [0+],
        /// The protocol type; empty on error.
        protocol_type: &'a str [0+],
        /// The selected protocol, in a stable group; empty otherwise.
        protocol_data: &'a str [0+],
        /// The members.
        members: Array<'a, DescribedGroupMember<'a>> [0+],
        /// A bit set of authorized operations, or [`AUTHORIZED_OPERATIONS_OMITTED`].
        authorized_operations: i32 [3+, default AUTHORIZED_OPERATIONS_OMITTED],
    }

    /// A member.
    pub struct DescribedGroupMember<'a> {
        /// The id.
        member_id: &'a str [0+],
        /// The static member's instance id, or null (KIP-345).
        group_instance_id: Option<&'a str> [4+, nullable 4+, ignorable],
        /// The client id of its last JoinGroup.
        client_id: &'a str [0+],
        /// The client's IP address, prefixed with `/`.
        client_host: &'a str [0+],
        /// The member's protocol metadata; empty unless the group is stable.
        member_metadata: &'a [u8] [0+],
        /// The member's assignment; empty unless the group is stable.
        member_assignment: &'a [u8] [0+],
    }
}
