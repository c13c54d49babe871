//! OffsetForLeaderEpoch: returns the end offset of a leader epoch, so that followers and consumers can detect log
//! divergence.
//!
//! - v2: current leader epoch (KIP-320); throttle time.
//! - v3: replica id (KIP-392).
//! - v4: flexible.

use crate::array::Array;
use crate::error_code::ErrorCode;

/// Sentinel for an undefined leader epoch.
pub const LEADER_EPOCH_UNDEFINED: i32 = -1;
/// Sentinel for an undefined end offset.
pub const END_OFFSET_UNDEFINED: i64 = -1;

request!(OffsetForLeaderEpoch: OffsetForLeaderEpochRequest<'a> => OffsetForLeaderEpochResponse<'r>);

message! {
    versions 2-4, flexible 4+;

    /// The OffsetForLeaderEpoch request body.
    pub struct OffsetForLeaderEpochRequest<'a> {
        /// The follower's broker id; -1 for a consumer, -2 for a reader that may see beyond the high watermark.
        replica_id: i32 [3+, default -2, ignorable],
        /// The topics.
        topics: Array<'a, OffsetForLeaderTopic<'a>> [0+],
    }

    /// Leader epochs to look up in one topic.
    pub struct OffsetForLeaderTopic<'a> {
        /// The topic name.
        topic: &'a str [0+],
        /// The partitions.
        partitions: Array<'a, OffsetForLeaderPartition> [0+],
    }

    /// A leader epoch to look up.
    pub struct OffsetForLeaderPartition {
        /// The partition.
        partition: i32 [0+],
        /// The current leader epoch known to the client, or -1. Yields FENCED_LEADER_EPOCH if it is older than the
        /// leader's and UNKNOWN_LEADER_EPOCH if it is newer.
        current_leader_epoch: i32 [2+, default -1, ignorable],
        /// The leader epoch to look up.
        leader_epoch: i32 [0+],
    }
}

message! {
    versions 2-4, flexible 4+;

    /// The OffsetForLeaderEpoch response body.
    pub struct OffsetForLeaderEpochResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [2+, ignorable],
        /// The topics.
        topics: Array<'a, OffsetForLeaderTopicResult<'a>> [0+],
    }

    /// The ends of leader epochs in one topic.
    pub struct OffsetForLeaderTopicResult<'a> {
        /// The topic name.
        topic: &'a str [0+],
        /// The partitions.
        partitions: Array<'a, EpochEndOffset> [0+],
    }

    /// The end of a leader epoch.
    pub struct EpochEndOffset {
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The partition.
        partition: i32 [0+],
        /// The leader epoch asked for, or the highest one below it that has records; otherwise
        /// [`LEADER_EPOCH_UNDEFINED`].
        leader_epoch: i32 [1+, default -1, ignorable],
        /// The epoch's exclusive end offset, or [`END_OFFSET_UNDEFINED`].
        end_offset: i64 [0+, default -1],
    }
}
