//! OffsetDelete: deletes committed offsets of topics that the group does not subscribe to (KIP-496).

use crate::array::Array;
use crate::error_code::ErrorCode;

request!(OffsetDelete: OffsetDeleteRequest<'a> => OffsetDeleteResponse<'r>);

message! {
    versions 0-0, flexible none;

    /// The OffsetDelete request body.
    pub struct OffsetDeleteRequest<'a> {
        /// The group.
        group_id: &'a str [0+],
        /// The topics.
        topics: Array<'a, OffsetDeleteRequestTopic<'a>> [0+],
    }

    /// Partitions of one topic.
    pub struct OffsetDeleteRequestTopic<'a> {
        /// The topic name.
        name: &'a str [0+],
        /// The partitions.
        partitions: Array<'a, OffsetDeleteRequestPartition> [0+],
    }

    /// One partition.
    pub struct OffsetDeleteRequestPartition {
        /// The partition.
        partition_index: i32 [0+],
    }
}

message! {
    versions 0-0, flexible none;

    /// The OffsetDelete response body.
    pub struct OffsetDeleteResponse<'a> {
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+, ignorable],
        /// The topics.
        topics: Array<'a, OffsetDeleteResponseTopic<'a>> [0+],
    }

    /// The result for one topic.
    pub struct OffsetDeleteResponseTopic<'a> {
        /// The topic name.
        name: &'a str [0+],
        /// The partitions.
        partitions: Array<'a, OffsetDeleteResponsePartition> [0+],
    }

    /// The result for one partition.
    pub struct OffsetDeleteResponsePartition {
        /// The partition.
        partition_index: i32 [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
    }
}
