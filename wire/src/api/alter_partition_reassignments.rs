//! AlterPartitionReassignments: starts or cancels partition reassignments (KIP-455).
//!
//! - v1: option to forbid replication factor changes (KIP-860).

use crate::array::Array;
use crate::error_code::ErrorCode;

request!(AlterPartitionReassignments: AlterPartitionReassignmentsRequest<'a> => AlterPartitionReassignmentsResponse<'r>);

message! {
    versions 0-1, flexible 0+;

    /// The AlterPartitionReassignments request body.
    pub struct AlterPartitionReassignmentsRequest<'a> {
        /// The request timeout in milliseconds.
        timeout_ms: i32 [0+],
        /// Whether a reassignment may change the replication factor.
        allow_replication_factor_change: bool [1+, default true],
        /// The topics.
        topics: Array<'a, ReassignableTopic<'a>> [0+],
    }

    /// Partitions of one topic to move.
    pub struct ReassignableTopic<'a> {
        /// The topic name.
        name: &'a str [0+],
        /// The partitions.
        partitions: Array<'a, ReassignablePartition<'a>> [0+],
    }

    /// A partition to move.
    pub struct ReassignablePartition<'a> {
        /// The partition.
        partition_index: i32 [0+],
        /// The target replicas, or null to cancel an ongoing reassignment.
        replicas: Option<Array<'a, i32>> [0+, nullable 0+],
    }
}

message! {
    versions 0-1, flexible 0+;

    /// The AlterPartitionReassignments response body.
    pub struct AlterPartitionReassignmentsResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+],
        /// Whether a reassignment may change the replication factor.
        allow_replication_factor_change: bool [1+, default true, ignorable],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The error message, or null.
        error_message: Option<&'a str> [0+, nullable 0+],
        /// The topics.
        responses: Array<'a, ReassignableTopicResponse<'a>> [0+],
    }

    /// The result for one topic.
    pub struct ReassignableTopicResponse<'a> {
        /// The topic name.
        name: &'a str [0+],
        /// The partitions.
        partitions: Array<'a, ReassignablePartitionResponse<'a>> [0+],
    }

    /// The result for one partition.
    pub struct ReassignablePartitionResponse<'a> {
        /// The partition.
        partition_index: i32 [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The error message, or null.
        error_message: Option<&'a str> [0+, nullable 0+],
    }
}
