//! ListPartitionReassignments: lists ongoing partition reassignments (KIP-455).

use crate::array::Array;
use crate::error_code::ErrorCode;

request!(ListPartitionReassignments: ListPartitionReassignmentsRequest<'a> => ListPartitionReassignmentsResponse<'r>);

message! {
    versions 0, flexible 0+;

    /// The ListPartitionReassignments request body.
    pub struct ListPartitionReassignmentsRequest<'a> {
        /// The request timeout in milliseconds.
        timeout_ms: i32 [0+],
        /// The topics; null for all.
        topics: Option<Array<'a, ListPartitionReassignmentsTopics<'a>>> [0+, nullable 0+],
    }

    /// Partitions of one topic.
    pub struct ListPartitionReassignmentsTopics<'a> {
        /// The topic name.
        name: &'a str [0+],
        /// The partitions.
        partition_indexes: Array<'a, i32> [0+],
    }
}

message! {
    versions 0, flexible 0+;

    /// The ListPartitionReassignments response body.
    pub struct ListPartitionReassignmentsResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The error message, or null.
        error_message: Option<&'a str> [0+, nullable 0+],
        /// The topics.
        topics: Array<'a, OngoingTopicReassignment<'a>> [0+],
    }

    /// The ongoing reassignments of one topic.
    pub struct OngoingTopicReassignment<'a> {
        /// The topic name.
        name: &'a str [0+],
        /// The partitions.
        partitions: Array<'a, OngoingPartitionReassignment<'a>> [0+],
    }

    /// An ongoing reassignment.
    pub struct OngoingPartitionReassignment<'a> {
        /// The partition.
        partition_index: i32 [0+],
        /// The current replicas.
        replicas: Array<'a, i32> [0+],
        /// The replicas being added.
        adding_replicas: Array<'a, i32> [0+],
        /// The replicas being removed.
        removing_replicas: Array<'a, i32> [0+],
    }
}
