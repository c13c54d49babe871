//! AlterReplicaLogDirs: moves replicas between a broker's log directories (KIP-113).
//!
//! - v1: responses are sent before throttling (KIP-219).
//! - v2: flexible.

use crate::array::Array;
use crate::error_code::ErrorCode;

request!(AlterReplicaLogDirs: AlterReplicaLogDirsRequest<'a> => AlterReplicaLogDirsResponse<'r>);

message! {
    versions 1-2, flexible 2+;

    /// The AlterReplicaLogDirs request body.
    pub struct AlterReplicaLogDirsRequest<'a> {
        /// The directories.
        dirs: Array<'a, AlterReplicaLogDir<'a>> [0+],
    }

    /// A target log directory and the replicas to move to it.
    pub struct AlterReplicaLogDir<'a> {
        /// The absolute path.
        path: &'a str [0+],
        /// The topics.
        topics: Array<'a, AlterReplicaLogDirTopic<'a>> [0+],
    }

    /// Replicas of one topic.
    pub struct AlterReplicaLogDirTopic<'a> {
        /// The topic name.
        name: &'a str [0+],
        /// The partitions.
        partitions: Array<'a, i32> [0+],
    }
}

message! {
    versions 1-2, flexible 2+;

    /// The AlterReplicaLogDirs response body.
    pub struct AlterReplicaLogDirsResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+],
        /// The topics.
        results: Array<'a, AlterReplicaLogDirTopicResult<'a>> [0+],
    }

    /// The result for one topic.
    pub struct AlterReplicaLogDirTopicResult<'a> {
        /// The topic name.
        topic_name: &'a str [0+],
        /// The partitions.
        partitions: Array<'a, AlterReplicaLogDirPartitionResult> [0+],
    }

    /// The result for one replica.
    pub struct AlterReplicaLogDirPartitionResult {
        /// The partition.
        partition_index: i32 [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
    }
}
