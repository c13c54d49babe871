//! ConsumerGroupDescribe: describes groups of the consumer protocol (KIP-848).
//!
//! - v1: member type (KIP-1099).

use crate::api::metadata::AUTHORIZED_OPERATIONS_OMITTED;
use crate::array::Array;
use crate::error_code::ErrorCode;
use crate::ids::TopicId;

/// The `Member::member_type` of a member that uses the classic protocol.
pub const CLASSIC_MEMBER: i8 = 0;
/// The `Member::member_type` of a member that uses the consumer protocol.
pub const CONSUMER_MEMBER: i8 = 1;

request!(ConsumerGroupDescribe: ConsumerGroupDescribeRequest<'a> => ConsumerGroupDescribeResponse<'r>);

message! {
    versions 0-1, flexible 0+;

    /// The ConsumerGroupDescribe request body.
    pub struct ConsumerGroupDescribeRequest<'a> {
        /// The groups.
        group_ids: Array<'a, &'a str> [0+],
        /// Whether to return the authorized operations.
        include_authorized_operations: bool [0+],
    }
}

message! {
    versions 0-1, flexible 0+;

    /// The ConsumerGroupDescribe response body.
    pub struct ConsumerGroupDescribeResponse<'a> {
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
        /// The group state, such as `Stable`; empty on error.
        group_state: &'a str [0+],
        /// The group epoch.
        group_epoch: i32 [0+],
        /// The group epoch of the target assignment.
        assignment_epoch: i32 [0+],
        /// The selected assignor.
        assignor_name: &'a str [0+],
        /// The members.
        members: Array<'a, Member<'a>> [0+],
        /// A bit set of authorized operations, or [`AUTHORIZED_OPERATIONS_OMITTED`].
        authorized_operations: i32 [0+, default AUTHORIZED_OPERATIONS_OMITTED],
    }

    /// A member.
    pub struct Member<'a> {
        /// The member id.
        member_id: &'a str [0+],
        /// The static member's instance id, or null.
        instance_id: Option<&'a str> [0+, nullable 0+],
        /// The member's rack, or null.
        rack_id: Option<&'a str> [0+, nullable 0+],
        /// The member's epoch.
        member_epoch: i32 [0+],
        /// The client id.
        client_id: &'a str [0+],
        /// The client's IP address, prefixed with `/`.
        client_host: &'a str [0+],
        /// The subscribed topics.
        subscribed_topic_names: Array<'a, &'a str> [0+],
        /// The subscribed regular expression; empty or null for none.
        subscribed_topic_regex: Option<&'a str> [0+, nullable 0+],
        /// The current assignment.
        assignment: Assignment<'a> [0+],
        /// The assignment that the member converges to.
        target_assignment: Assignment<'a> [0+],
        /// [`CLASSIC_MEMBER`], [`CONSUMER_MEMBER`] or -1.
        member_type: i8 [1+, default -1, ignorable],
    }

    /// An assignment.
    pub struct Assignment<'a> {
        /// The partitions.
        topic_partitions: Array<'a, TopicPartitions<'a>> [0+],
    }

    /// Partitions of a topic.
    pub struct TopicPartitions<'a> {
        /// The topic id.
        topic_id: TopicId [0+],
        /// The topic name.
        topic_name: &'a str [0+],
        /// The partitions.
        partitions: Array<'a, i32> [0+],
    }
}
