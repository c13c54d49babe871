//! ConsumerGroupHeartbeat: joins, stays in or leaves a group of the consumer protocol (KIP-848).
//!
//! - v1: regex subscriptions; the client generates its member id (KIP-1082).

use crate::array::Array;
use crate::error_code::ErrorCode;
use crate::ids::TopicId;

/// The member epoch of a request that joins the group.
pub const JOIN_EPOCH: i32 = 0;
/// The member epoch of a request that leaves the group.
pub const LEAVE_EPOCH: i32 = -1;
/// The member epoch with which a static member leaves but keeps its partitions until its session expires.
pub const STATIC_LEAVE_EPOCH: i32 = -2;

request!(ConsumerGroupHeartbeat: ConsumerGroupHeartbeatRequest<'a> => ConsumerGroupHeartbeatResponse<'r>);

message! {
    versions 0-1, flexible 0+;

    /// The ConsumerGroupHeartbeat request body. A null field is unchanged since the previous heartbeat.
    pub struct ConsumerGroupHeartbeatRequest<'a> {
        /// The group.
        group_id: &'a str [0+],
        /// The member id. In version 0 it may be empty when joining.
        member_id: &'a str [0+],
        /// The member's epoch, [`JOIN_EPOCH`], [`LEAVE_EPOCH`] or [`STATIC_LEAVE_EPOCH`].
        member_epoch: i32 [0+],
        /// The instance id of a static member.
        instance_id: Option<&'a str> [0+, nullable 0+],
        /// The member's rack.
        rack_id: Option<&'a str> [0+, nullable 0+],
        /// The time in milliseconds that the member may take to revoke partitions, or -1 if unchanged.
        rebalance_timeout_ms: i32 [0+, default -1],
        /// The subscribed topics.
        subscribed_topic_names: Option<Array<'a, &'a str>> [0+, nullable 0+],
        /// A regular expression for further topics; empty for none.
        subscribed_topic_regex: Option<&'a str> [1+, nullable 1+],
        /// The preferred assignor.
        server_assignor: Option<&'a str> [0+, nullable 0+],
        /// The partitions that the member owns.
        topic_partitions: Option<Array<'a, TopicPartitions<'a>>> [0+, nullable 0+],
    }

    /// Partitions of a topic.
    pub struct TopicPartitions<'a> {
        /// The topic id.
        topic_id: TopicId [0+],
        /// The partitions.
        partitions: Array<'a, i32> [0+],
    }
}

message! {
    versions 0-1, flexible 0+;

    /// The ConsumerGroupHeartbeat response body.
    pub struct ConsumerGroupHeartbeatResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The error message, or null.
        error_message: Option<&'a str> [0+, nullable 0+],
        /// The member id; null on error.
        member_id: Option<&'a str> [0+, nullable 0+],
        /// The member's epoch.
        member_epoch: i32 [0+],
        /// The time until the next heartbeat in milliseconds.
        heartbeat_interval_ms: i32 [0+],
        /// The member's assignment, or null if unchanged.
        assignment: Option<Assignment<'a>> [0+, nullable 0+],
    }

    /// A member's assignment.
    pub struct Assignment<'a> {
        /// The partitions that the member may consume.
        topic_partitions: Array<'a, TopicPartitions<'a>> [0+],
    }
}
