//! ShareGroupDescribe: describes share groups (KIP-932).

pub use crate::api::consumer_group_describe::{Assignment, TopicPartitions};
use crate::api::metadata::AUTHORIZED_OPERATIONS_OMITTED;
use crate::array::Array;
use crate::error_code::ErrorCode;

request!(ShareGroupDescribe: ShareGroupDescribeRequest<'a> => ShareGroupDescribeResponse<'r>);

message! {
    versions 1, flexible 0+;

    /// The ShareGroupDescribe request body.
    pub struct ShareGroupDescribeRequest<'a> {
        /// The groups.
        group_ids: Array<'a, &'a str> [0+],
        /// Whether to return the authorized operations.
        include_authorized_operations: bool [0+],
    }
}

message! {
    versions 1, flexible 0+;

    /// The ShareGroupDescribe response body.
    pub struct ShareGroupDescribeResponse<'a> {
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
        /// The current assignment.
        assignment: Assignment<'a> [0+],
    }
}
