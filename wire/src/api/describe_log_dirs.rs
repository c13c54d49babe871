//! DescribeLogDirs: describes a broker's log directories and replica sizes (KIP-113).
//!
//! - v2: flexible.
//! - v3: top-level error code (KIP-784).
//! - v4: total and usable bytes (KIP-827).
//! - v5: cordoned directories (KIP-1066).

use crate::array::Array;
use crate::error_code::ErrorCode;

/// Sentinel for an unknown total or usable volume size.
pub const VOLUME_BYTES_UNKNOWN: i64 = -1;

request!(DescribeLogDirs: DescribeLogDirsRequest<'a> => DescribeLogDirsResponse<'r>);

message! {
    versions 1-5, flexible 2+;

    /// The DescribeLogDirs request body.
    pub struct DescribeLogDirsRequest<'a> {
        /// The topics; null for all.
        topics: Option<Array<'a, DescribableLogDirTopic<'a>>> [0+, nullable 0+],
    }

    /// Partitions of one topic to describe.
    pub struct DescribableLogDirTopic<'a> {
        /// The topic name.
        topic: &'a str [0+],
        /// The partitions.
        partitions: Array<'a, i32> [0+],
    }
}

message! {
    versions 1-5, flexible 2+;

    /// The DescribeLogDirs response body.
    pub struct DescribeLogDirsResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [3+, ignorable],
        /// The log directories.
        results: Array<'a, DescribeLogDirsResult<'a>> [0+],
    }

    /// A log directory.
    pub struct DescribeLogDirsResult<'a> {
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The absolute path.
        log_dir: &'a str [0+],
        /// The topics.
        topics: Array<'a, DescribeLogDirsTopic<'a>> [0+],
        /// The volume's total size in bytes, or [`VOLUME_BYTES_UNKNOWN`].
        total_bytes: i64 [4+, default -1, ignorable],
        /// The volume's usable space in bytes, or [`VOLUME_BYTES_UNKNOWN`].
        usable_bytes: i64 [4+, default -1, ignorable],
        /// Whether the directory is closed to new replicas.
        is_cordoned: bool [5+, ignorable],
    }

    /// Replicas of one topic.
    pub struct DescribeLogDirsTopic<'a> {
        /// The topic name.
        name: &'a str [0+],
        /// The partitions.
        partitions: Array<'a, DescribeLogDirsPartition> [0+],
    }

    /// A replica.
    pub struct DescribeLogDirsPartition {
        /// The partition.
        partition_index: i32 [0+],
        /// The log size in bytes.
        partition_size: i64 [0+],
        /// The log end offset's lag relative to the high watermark or, for a future replica, to the current replica; -1
        /// if unknown.
        offset_lag: i64 [0+],
        /// Whether it is a future replica: one that moves here from another directory of the same broker.
        is_future_key: bool [0+],
    }
}
