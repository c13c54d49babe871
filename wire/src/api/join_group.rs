//! JoinGroup: joins a group. The response is delayed until the join phase of the rebalance completes.
//!
//! - v1: rebalance timeout, previously equal to the session timeout.
//! - v2: throttle time.
//! - v4: MEMBER_ID_REQUIRED assigns an id that a new member must rejoin with (KIP-394).
//! - v5: static membership (KIP-345).
//! - v6: flexible.
//! - v7: protocol type in the response; the protocol's name may be null (KIP-559).
//! - v8: join reason (KIP-800).
//! - v9: `skip_assignment` (KIP-814).

use crate::array::Array;
use crate::error_code::ErrorCode;

request!(JoinGroup: JoinGroupRequest<'a> => JoinGroupResponse<'r>);

message! {
    versions 0-9, flexible 6+;

    /// The JoinGroup request body.
    pub struct JoinGroupRequest<'a> {
        /// The group.
        group_id: &'a str [0+],
        /// The session timeout in milliseconds.
        session_timeout_ms: i32 [0+],
        /// The rebalance timeout in milliseconds, or -1 to use the session timeout.
        rebalance_timeout_ms: i32 [1+, default -1, ignorable],
        /// The member id; empty if it has none yet.
        member_id: &'a str [0+],
        /// The static member's instance id, or null (KIP-345).
        group_instance_id: Option<&'a str> [5+, nullable 5+],
        /// The protocol type, such as `consumer`.
        protocol_type: &'a str [0+],
        /// The supported protocols, most preferred first.
        protocols: Array<'a, JoinGroupRequestProtocol<'a>> [0+],
        /// A free-form reason, or null.
        reason: Option<&'a str> [8+, nullable 8+, ignorable],
    }

    /// A protocol of a member.
    pub struct JoinGroupRequestProtocol<'a> {
        /// The protocol name; for consumers, the assignor.
        name: &'a str [0+],
        /// Protocol metadata; for consumers, the subscription.
        metadata: &'a [u8] [0+],
    }
}

message! {
    versions 0-9, flexible 6+;

    /// The JoinGroup response body.
    pub struct JoinGroupResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [2+, ignorable],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The generation, or -1.
        generation_id: i32 [0+, default -1],
        /// The protocol type, or null.
        protocol_type: Option<&'a str> [7+, nullable 7+, ignorable],
        /// The selected protocol, or null; empty instead of null before version 7.
        protocol_name: Option<&'a str> [0+, nullable 7+],
        /// The leader's member id.
        leader: &'a str [0+],
        /// Whether the leader must skip computing an assignment (KIP-814).
        skip_assignment: bool [9+],
        /// The member id.
        member_id: &'a str [0+],
        /// All members for the leader, none for others.
        members: Array<'a, JoinGroupResponseMember<'a>> [0+],
    }

    /// A member of the group.
    pub struct JoinGroupResponseMember<'a> {
        /// The id.
        member_id: &'a str [0+],
        /// The static member's instance id, or null (KIP-345).
        group_instance_id: Option<&'a str> [5+, nullable 5+, ignorable],
        /// The member's metadata for the selected protocol.
        metadata: &'a [u8] [0+],
    }
}
