//! DescribeShareGroupOffsets: describes the start offsets of share groups (KIP-932).
//!
//! - v1: `lag` (KIP-1226).

use crate::array::Array;
use crate::error_code::ErrorCode;
use crate::ids::TopicId;

request!(DescribeShareGroupOffsets: DescribeShareGroupOffsetsRequest<'a> => DescribeShareGroupOffsetsResponse<'r>);

message! {
    versions 0-1, flexible 0+;

    /// The DescribeShareGroupOffsets request body.
    pub struct DescribeShareGroupOffsetsRequest<'a> {
        /// The groups.
        groups: Array<'a, DescribeShareGroupOffsetsRequestGroup<'a>> [0+],
    }

    /// One group.
    pub struct DescribeShareGroupOffsetsRequestGroup<'a> {
        /// The group id.
        group_id: &'a str [0+],
        /// The topics, or null for all that have state.
        topics: Option<Array<'a, DescribeShareGroupOffsetsRequestTopic<'a>>> [0+, nullable 0+, default Some(Array::EMPTY)],
    }

    /// Partitions of one topic.
    pub struct DescribeShareGroupOffsetsRequestTopic<'a> {
        /// The topic name.
        topic_name: &'a str [0+],
        /// The partitions.
        partitions: Array<'a, i32> [0+],
    }
}

message! {
    versions 0-1, flexible 0+;

    /// The DescribeShareGroupOffsets response body.
    pub struct DescribeShareGroupOffsetsResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+],
        /// The groups.
        groups: Array<'a, DescribeShareGroupOffsetsResponseGroup<'a>> [0+],
    }

    /// One group.
    pub struct DescribeShareGroupOffsetsResponseGroup<'a> {
        /// The group id.
        group_id: &'a str [0+],
        /// The topics.
        topics: Array<'a, DescribeShareGroupOffsetsResponseTopic<'a>> [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The error message, or null.
        error_message: Option<&'a str> [0+, nullable 0+],
    }

    /// Partitions of one topic.
    pub struct DescribeShareGroupOffsetsResponseTopic<'a> {
        /// The topic name.
        topic_name: &'a str [0+],
        /// The topic id.
        topic_id: TopicId [0+],
        /// The partitions.
        partitions: Array<'a, DescribeShareGroupOffsetsResponsePartition<'a>> [0+],
    }

    /// One partition.
    pub struct DescribeShareGroupOffsetsResponsePartition<'a> {
        /// The partition.
        partition_index: i32 [0+],
        /// The share-partition start offset, or -1 if it is not set.
        start_offset: i64 [0+],
        /// The leader epoch of the partition, or -1.
        leader_epoch: i32 [0+],
        /// The number of records left to process, or -1 (KIP-1226).
        lag: i64 [1+, default -1, ignorable],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The error message, or null.
        error_message: Option<&'a str> [0+, nullable 0+],
    }
}
