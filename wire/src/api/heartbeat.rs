//! Heartbeat: keeps a member's session alive and notifies it of rebalances.
//!
//! - v1: throttle time.
//! - v3: static membership (KIP-345).
//! - v4: flexible.

use crate::error_code::ErrorCode;

request!(Heartbeat: HeartbeatRequest<'a> => HeartbeatResponse);

message! {
    versions 0-4, flexible 4+;

    /// The Heartbeat request body.
    pub struct HeartbeatRequest<'a> {
        /// The group.
        group_id: &'a str [0+],
        /// The member's generation id.
        generation_id: i32 [0+],
        /// The member id.
        member_id: &'a str [0+],
        /// The static member's instance id, or null (KIP-345).
        group_instance_id: Option<&'a str> [3+, nullable 3+],
    }
}

message! {
    versions 0-4, flexible 4+;

    /// The Heartbeat response body.
    pub struct HeartbeatResponse {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [1+, ignorable],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
    }
}
