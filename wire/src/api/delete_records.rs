//! DeleteRecords: advances log start offsets (KIP-107).
//!
//! - v2: flexible.

use crate::array::Array;
use crate::error_code::ErrorCode;

/// Offset sentinel that selects the high watermark.
pub const HIGH_WATERMARK: i64 = -1;

/// The low watermark returned with an error.
pub const LOW_WATERMARK_UNKNOWN: i64 = -1;

request!(DeleteRecords: DeleteRecordsRequest<'a> => DeleteRecordsResponse<'r>);

message! {
    versions 0-2, flexible 2+;

    /// The DeleteRecords request body.
    pub struct DeleteRecordsRequest<'a> {
        /// The topics.
        topics: Array<'a, DeleteRecordsTopic<'a>> [0+],
        /// The time to wait for replication, in milliseconds.
        timeout_ms: i32 [0+],
    }

    /// Partitions of one topic.
    pub struct DeleteRecordsTopic<'a> {
        /// The topic name.
        name: &'a str [0+],
        /// The partitions.
        partitions: Array<'a, DeleteRecordsPartition> [0+],
    }

    /// One partition.
    pub struct DeleteRecordsPartition {
        /// The partition.
        partition_index: i32 [0+],
        /// The new log start offset, or [`HIGH_WATERMARK`].
        offset: i64 [0+],
    }
}

message! {
    versions 0-2, flexible 2+;

    /// The DeleteRecords response body.
    pub struct DeleteRecordsResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+],
        /// The topics.
        topics: Array<'a, DeleteRecordsTopicResult<'a>> [0+],
    }

    /// Partitions of one topic.
    pub struct DeleteRecordsTopicResult<'a> {
        /// The topic name.
        name: &'a str [0+],
        /// The partitions.
        partitions: Array<'a, DeleteRecordsPartitionResult> [0+],
    }

    /// One partition.
    pub struct DeleteRecordsPartitionResult {
        /// The partition.
        partition_index: i32 [0+],
        /// The lowest log start offset among live replicas, or [`LOW_WATERMARK_UNKNOWN`].
        low_watermark: i64 [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
    }
}
