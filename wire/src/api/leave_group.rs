//! LeaveGroup: removes members from a group.
//!
//! - v1: throttle time.
//! - v3: batched members and group instance ids (KIP-345).
//! - v4: flexible.
//! - v5: leave reason (KIP-800).

use crate::array::Array;
use crate::error_code::ErrorCode;

request!(LeaveGroup: LeaveGroupRequest<'a> => LeaveGroupResponse<'r>);

message! {
    versions 0-5, flexible 4+;

    /// The LeaveGroup request body.
    pub struct LeaveGroupRequest<'a> {
        /// The group.
        group_id: &'a str [0+],
        /// The member.
        member_id: &'a str [0-2],
        /// The members.
        members: Array<'a, MemberIdentity<'a>> [3+],
    }

    /// A member that leaves.
    pub struct MemberIdentity<'a> {
        /// The member id; may be empty for a static member.
        member_id: &'a str [3+],
        /// The static member's instance id, or null (KIP-345).
        group_instance_id: Option<&'a str> [3+, nullable 3+],
        /// A free-form reason, or null.
        reason: Option<&'a str> [5+, nullable 5+, ignorable],
    }
}

message! {
    versions 0-5, flexible 4+;

    /// The LeaveGroup response body.
    pub struct LeaveGroupResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [1+, ignorable],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The members.
        members: Array<'a, MemberResponse<'a>> [3+],
    }

    /// The result for one member.
    pub struct MemberResponse<'a> {
        /// The id.
        member_id: &'a str [3+],
        /// The static member's instance id, or null (KIP-345).
        group_instance_id: Option<&'a str> [3+, nullable 3+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [3+],
    }
}
