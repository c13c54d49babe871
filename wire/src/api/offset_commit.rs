//! OffsetCommit: commits a group's offsets.
//!
//! - v3: throttle time.
//! - v5: retention time removed.
//! - v6: leader epochs (KIP-320).
//! - v7: static membership (KIP-345).
//! - v8: flexible.
//! - v9: the consumer protocol (KIP-848); may return GROUP_ID_NOT_FOUND and STALE_MEMBER_EPOCH.
//! - v10: topic ids instead of names (KIP-848).

use crate::array::Array;
use crate::error_code::ErrorCode;
use crate::ids::TopicId;

request!(OffsetCommit: OffsetCommitRequest<'a> => OffsetCommitResponse<'r>);

message! {
    versions 2-10, flexible 8+;

    /// The OffsetCommit request body.
    pub struct OffsetCommitRequest<'a> {
        /// The group.
        group_id: &'a str [0+],
        /// The generation id or member epoch; -1 for a non-member.
        generation_id_or_member_epoch: i32 [1+, default -1, ignorable],
        /// The member, or empty.
        member_id: &'a str [1+, ignorable],
        /// The static member's instance id, or null (KIP-345).
        group_instance_id: Option<&'a str> [7+, nullable 7+],
        /// The offset retention time in milliseconds, or -1 for the broker's default.
        retention_time_ms: i64 [2-4, default -1, ignorable],
        /// The topics.
        topics: Array<'a, OffsetCommitRequestTopic<'a>> [0+],
    }

    /// Offsets in one topic.
    pub struct OffsetCommitRequestTopic<'a> {
        /// The topic name.
        name: &'a str [0-9, ignorable],
        /// The topic id.
        topic_id: TopicId [10+, ignorable],
        /// The partitions.
        partitions: Array<'a, OffsetCommitRequestPartition<'a>> [0+],
    }

    /// The offset in one partition.
    pub struct OffsetCommitRequestPartition<'a> {
        /// The partition.
        partition_index: i32 [0+],
        /// The offset of the next record to read.
        committed_offset: i64 [0+],
        /// The leader epoch of the last record read, or -1.
        committed_leader_epoch: i32 [6+, default -1, ignorable],
        /// Client-supplied metadata, or null.
        committed_metadata: Option<&'a str> [0+, nullable 0+],
    }
}

message! {
    versions 2-10, flexible 8+;

    /// The OffsetCommit response body.
    pub struct OffsetCommitResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [3+, ignorable],
        /// The topics.
        topics: Array<'a, OffsetCommitResponseTopic<'a>> [0+],
    }

    /// The result for one topic.
    pub struct OffsetCommitResponseTopic<'a> {
        /// The topic name.
        name: &'a str [0-9, ignorable],
        /// The topic id.
        topic_id: TopicId [10+, ignorable],
        /// The partitions.
        partitions: Array<'a, OffsetCommitResponsePartition> [0+],
    }

    /// The result for one partition.
    pub struct OffsetCommitResponsePartition {
        /// The partition.
        partition_index: i32 [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
    }
}
