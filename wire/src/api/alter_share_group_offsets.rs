//! AlterShareGroupOffsets: sets the start offsets of an empty share group (KIP-932).

use crate::array::Array;
use crate::error_code::ErrorCode;
use crate::ids::TopicId;

request!(AlterShareGroupOffsets: AlterShareGroupOffsetsRequest<'a> => AlterShareGroupOffsetsResponse<'r>);

message! {
    versions 0-0, flexible 0+;

    /// The AlterShareGroupOffsets request body.
    pub struct AlterShareGroupOffsetsRequest<'a> {
        /// The group id.
        group_id: &'a str [0+],
        /// The topics.
        topics: Array<'a, AlterShareGroupOffsetsRequestTopic<'a>> [0+],
    }

    /// Partitions of one topic.
    pub struct AlterShareGroupOffsetsRequestTopic<'a> {
        /// The topic name.
        topic_name: &'a str [0+],
        /// The partitions.
        partitions: Array<'a, AlterShareGroupOffsetsRequestPartition> [0+],
    }

    /// One partition.
    pub struct AlterShareGroupOffsetsRequestPartition {
        /// The partition.
        partition_index: i32 [0+],
        /// The share-partition start offset, or -1 if it is not set.
        start_offset: i64 [0+],
    }
}

message! {
    versions 0-0, flexible 0+;

    /// The AlterShareGroupOffsets response body.
    pub struct AlterShareGroupOffsetsResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The error message, or null.
        error_message: Option<&'a str> [0+, nullable 0+],
        /// The topics.
        responses: Array<'a, AlterShareGroupOffsetsResponseTopic<'a>> [0+],
    }

    /// Partitions of one topic.
    pub struct AlterShareGroupOffsetsResponseTopic<'a> {
        /// The topic name.
        topic_name: &'a str [0+],
        /// The topic id.
        topic_id: TopicId [0+],
        /// The partitions.
        partitions: Array<'a, AlterShareGroupOffsetsResponsePartition<'a>> [0+],
    }

    /// One partition.
    pub struct AlterShareGroupOffsetsResponsePartition<'a> {
        /// The partition.
        partition_index: i32 [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The error message, or null.
        error_message: Option<&'a str> [0+, nullable 0+],
    }
}
