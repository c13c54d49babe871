//! ListOffsets: finds offsets by timestamp.
//!
//! - v1: one offset per partition, with its timestamp.
//! - v2: isolation level.
//! - v4: leader epochs (KIP-320).
//! - v5: may return OFFSET_NOT_AVAILABLE.
//! - v6: flexible.
//! - v7: [`MAX_TIMESTAMP`] (KIP-734).
//! - v8: [`EARLIEST_LOCAL_TIMESTAMP`] (KIP-405).
//! - v9: [`LATEST_TIERED_TIMESTAMP`] (KIP-1005).
//! - v10: a timeout for reads of remote storage (KIP-1075).
//! - v11: [`EARLIEST_PENDING_UPLOAD_TIMESTAMP`] (KIP-1023).
//!
//! The fields with tag 10,000 are Corelog's extension, through which tools read a consumer's lag as a time.

use crate::array::Array;
use crate::error_code::ErrorCode;

/// Selects the offset of the next record; with isolation level 1, for the last stable offset.
pub const LATEST_TIMESTAMP: i64 = -1;
/// Selects the log start offset.
pub const EARLIEST_TIMESTAMP: i64 = -2;
/// Selects the record with the highest timestamp.
pub const MAX_TIMESTAMP: i64 = -3;
/// Selects the first offset that is on the broker's own disk.
pub const EARLIEST_LOCAL_TIMESTAMP: i64 = -4;
/// Selects the last offset that is in remote storage.
pub const LATEST_TIERED_TIMESTAMP: i64 = -5;
/// Selects the first offset that is not in remote storage yet.
pub const EARLIEST_PENDING_UPLOAD_TIMESTAMP: i64 = -6;

request!(ListOffsets: ListOffsetsRequest<'a> => ListOffsetsResponse<'r>);

message! {
    versions 1-11, flexible 6+;

    /// The ListOffsets request body.
    pub struct ListOffsetsRequest<'a> {
        /// The follower's broker id; -1 for a consumer.
        replica_id: i32 [0+],
        /// 0 for `read_uncommitted`, 1 for `read_committed`.
        isolation_level: i8 [2+],
        /// The topics.
        topics: Array<'a, ListOffsetsTopic<'a>> [0+],
        /// The remote storage read timeout in milliseconds.
        timeout_ms: i32 [10+, ignorable],
    }

    /// Offsets to find in one topic.
    pub struct ListOffsetsTopic<'a> {
        /// The topic name.
        name: &'a str [0+],
        /// The partitions.
        partitions: Array<'a, ListOffsetsPartition> [0+],
    }

    /// An offset to find.
    pub struct ListOffsetsPartition {
        /// The partition.
        partition_index: i32 [0+],
        /// The current leader epoch known to the client, or -1.
        current_leader_epoch: i32 [4+, default -1, ignorable],
        /// The target timestamp in Unix milliseconds, or a `*_TIMESTAMP` sentinel.
        timestamp: i64 [0+],
        /// With [`LATEST_TIMESTAMP`], a consumer's position for which to return `lag_ms`, or -1.
        lag_from: i64 [6+, tag 10_000, default -1, ignorable],
    }
}

message! {
    versions 1-11, flexible 6+;

    /// The ListOffsets response body.
    pub struct ListOffsetsResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [2+, ignorable],
        /// The topics.
        topics: Array<'a, ListOffsetsTopicResponse<'a>> [0+],
    }

    /// Offsets in one topic.
    pub struct ListOffsetsTopicResponse<'a> {
        /// The topic name.
        name: &'a str [0+],
        /// The partitions.
        partitions: Array<'a, ListOffsetsPartitionResponse> [0+],
    }

    /// An offset.
    pub struct ListOffsetsPartitionResponse {
        /// The partition.
        partition_index: i32 [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The timestamp of the record found, or -1.
        timestamp: i64 [1+, default -1],
        /// The offset found, or -1.
        offset: i64 [1+, default -1],
        /// The leader epoch of the record found, or -1.
        leader_epoch: i32 [4+, default -1],
        /// The age in milliseconds of the next record from `lag_from` on, 0 if there is none, or -1 if it is unknown.
        lag_ms: i64 [6+, tag 10_000, default -1, ignorable],
    }
}
