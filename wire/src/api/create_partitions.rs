//! CreatePartitions: adds partitions to topics (KIP-195).
//!
//! - v2: flexible.
//! - v3: may return THROTTLING_QUOTA_EXCEEDED (KIP-599).

use crate::array::Array;
use crate::error_code::ErrorCode;

request!(CreatePartitions: CreatePartitionsRequest<'a> => CreatePartitionsResponse<'r>);

message! {
    versions 0-3, flexible 2+;

    /// The CreatePartitions request body.
    pub struct CreatePartitionsRequest<'a> {
        /// The topics.
        topics: Array<'a, CreatePartitionsTopic<'a>> [0+],
        /// The request timeout in milliseconds.
        timeout_ms: i32 [0+],
        /// Whether to validate the request without applying it.
        validate_only: bool [0+],
    }

    /// A topic to expand.
    pub struct CreatePartitionsTopic<'a> {
        /// The topic name.
        name: &'a str [0+],
        /// The new total partition count.
        count: i32 [0+],
        /// The replicas of each new partition, or null for automatic placement.
        assignments: Option<Array<'a, CreatePartitionsAssignment<'a>>> [0+, nullable 0+],
    }

    /// The manual replica assignment of one partition.
    pub struct CreatePartitionsAssignment<'a> {
        /// The brokers, the preferred leader first.
        broker_ids: Array<'a, i32> [0+],
    }
}

message! {
    versions 0-3, flexible 2+;

    /// The CreatePartitions response body.
    pub struct CreatePartitionsResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+],
        /// The topics.
        results: Array<'a, CreatePartitionsTopicResult<'a>> [0+],
    }

    /// The result for one topic.
    pub struct CreatePartitionsTopicResult<'a> {
        /// The topic name.
        name: &'a str [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The error message, or null.
        error_message: Option<&'a str> [0+, nullable 0+],
    }
}
