//! TxnOffsetCommit: commits a group's offsets as part of a transaction (KIP-98).
//!
//! - v2: leader epochs (KIP-320).
//! - v3: flexible; group membership (KIP-447).
//! - v4: may return TRANSACTION_ABORTABLE (KIP-890).
//! - v5: adds the offsets partition to the transaction, replacing AddOffsetsToTxn (KIP-890).
//! - v6: topic ids instead of names; may return GROUP_ID_NOT_FOUND and STALE_MEMBER_EPOCH (KIP-1319).

use crate::array::Array;
use crate::error_code::ErrorCode;
use crate::ids::TopicId;

request!(TxnOffsetCommit: TxnOffsetCommitRequest<'a> => TxnOffsetCommitResponse<'r>);

message! {
    versions 0-6, flexible 3+;

    /// The TxnOffsetCommit request body.
    pub struct TxnOffsetCommitRequest<'a> {
        /// The transactional id.
        transactional_id: &'a str [0+],
        /// The group.
        group_id: &'a str [0+],
        /// The producer id.
        producer_id: i64 [0+],
        /// The producer epoch.
        producer_epoch: i16 [0+],
        /// The generation id or member epoch; -1 for a non-member.
        generation_id_or_member_epoch: i32 [3+, default -1],
        /// The member, or empty.
        member_id: &'a str [3+],
        /// The static member's instance id, or null (KIP-345).
        group_instance_id: Option<&'a str> [3+, nullable 3+],
        /// The topics.
        topics: Array<'a, TxnOffsetCommitRequestTopic<'a>> [0+],
    }

    /// Offsets in one topic.
    pub struct TxnOffsetCommitRequestTopic<'a> {
        /// The topic name.
        name: &'a str [0-5, ignorable],
        /// The topic id.
        topic_id: TopicId [6+, ignorable],
        /// The partitions.
        partitions: Array<'a, TxnOffsetCommitRequestPartition<'a>> [0+],
    }

    /// The offset in one partition.
    pub struct TxnOffsetCommitRequestPartition<'a> {
        /// The partition.
        partition_index: i32 [0+],
        /// The offset of the next record to read.
        committed_offset: i64 [0+],
        /// The leader epoch of the last record read, or -1.
        committed_leader_epoch: i32 [2+, default -1, ignorable],
        /// Client-supplied metadata, or null.
        committed_metadata: Option<&'a str> [0+, nullable 0+],
    }
}

message! {
    versions 0-6, flexible 3+;

    /// The TxnOffsetCommit response body.
    pub struct TxnOffsetCommitResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+],
        /// The topics.
        topics: Array<'a, TxnOffsetCommitResponseTopic<'a>> [0+],
    }

    /// The results for one topic.
    pub struct TxnOffsetCommitResponseTopic<'a> {
        /// The topic name.
        name: &'a str [0-5, ignorable],
        /// The topic id.
        topic_id: TopicId [6+, ignorable],
        /// The partitions.
        partitions: Array<'a, TxnOffsetCommitResponsePartition> [0+],
    }

    /// The result for one partition.
    pub struct TxnOffsetCommitResponsePartition {
        /// The partition.
        partition_index: i32 [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
    }
}
