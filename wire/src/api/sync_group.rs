//! SyncGroup: distributes the leader's assignment to the group's members.
//!
//! - v1: throttle time.
//! - v3: static membership (KIP-345).
//! - v4: flexible.
//! - v5: protocol type and name in request and response (KIP-559).

use crate::array::Array;
use crate::error_code::ErrorCode;

request!(SyncGroup: SyncGroupRequest<'a> => SyncGroupResponse<'r>);

message! {
    versions 0-5, flexible 4+;

    /// The SyncGroup request body.
    pub struct SyncGroupRequest<'a> {
        /// The group.
        group_id: &'a str [0+],
        /// The member's generation id.
        generation_id: i32 [0+],
        /// The member id.
        member_id: &'a str [0+],
        /// The static member's instance id, or null (KIP-345).
        group_instance_id: Option<&'a str> [3+, nullable 3+],
        /// The protocol type, or null.
        protocol_type: Option<&'a str> [5+, nullable 5+, ignorable],
        /// The selected protocol, or null.
        protocol_name: Option<&'a str> [5+, nullable 5+, ignorable],
        /// The leader's assignment; empty from others.
        assignments: Array<'a, SyncGroupRequestAssignment<'a>> [0+],
    }

    /// One member's assignment.
    pub struct SyncGroupRequestAssignment<'a> {
        /// The member id.
        member_id: &'a str [0+],
        /// The encoded assignment.
        assignment: &'a [u8] [0+],
    }
}

message! {
    versions 0-5, flexible 4+;

    /// The SyncGroup response body.
    pub struct SyncGroupResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [1+, ignorable],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The protocol type, or null.
        protocol_type: Option<&'a str> [5+, nullable 5+, ignorable],
        /// The selected protocol, or null.
        protocol_name: Option<&'a str> [5+, nullable 5+, ignorable],
        /// The member's encoded assignment; empty if the leader sent none.
        assignment: &'a [u8] [0+],
    }
}
