//! ReadShareGroupStateSummary: reads the start offsets of share partitions (KIP-932).
//!
//! - v1: `delivery_complete_count` (KIP-1226).

use crate::array::Array;
use crate::error_code::ErrorCode;
use crate::ids::TopicId;

request!(ReadShareGroupStateSummary: ReadShareGroupStateSummaryRequest<'a> => ReadShareGroupStateSummaryResponse<'r>);

message! {
    versions 0-1, flexible 0+;

    /// The ReadShareGroupStateSummary request body.
    pub struct ReadShareGroupStateSummaryRequest<'a> {
        /// The group id.
        group_id: &'a str [0+],
        /// The topics.
        topics: Array<'a, ReadStateSummaryData<'a>> [0+],
    }

    /// Partitions of one topic.
    pub struct ReadStateSummaryData<'a> {
        /// The topic id.
        topic_id: TopicId [0+],
        /// The partitions.
        partitions: Array<'a, PartitionData> [0+],
    }

    /// One partition.
    pub struct PartitionData {
        /// The partition.
        partition: i32 [0+],
        /// The leader epoch of the partition, or -1.
        leader_epoch: i32 [0+],
    }
}

message! {
    versions 0-1, flexible 0+;

    /// The ReadShareGroupStateSummary response body.
    pub struct ReadShareGroupStateSummaryResponse<'a> {
        /// The topics.
        results: Array<'a, ReadStateSummaryResult<'a>> [0+],
    }

    /// Partitions of one topic.
    pub struct ReadStateSummaryResult<'a> {
        /// The topic id.
        topic_id: TopicId [0+],
        /// The partitions.
        partitions: Array<'a, PartitionResult<'a>> [0+],
    }

    /// One partition.
    pub struct PartitionResult<'a> {
        /// The partition.
        partition: i32 [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The error message, or null.
        error_message: Option<&'a str> [0+, nullable 0+],
        /// The epoch of the state, raised whenever it is initialized.
        state_epoch: i32 [0+],
        /// The leader epoch of the partition, or -1.
        leader_epoch: i32 [0+],
        /// The share-partition start offset, or -1 if it is not set.
        start_offset: i64 [0+],
        /// The number of finished records at or above the start offset, or -1.
        delivery_complete_count: i32 [1+, default -1, ignorable],
    }
}
