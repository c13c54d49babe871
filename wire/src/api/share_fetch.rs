//! ShareFetch: acquires records for a member of a share group, and acknowledges earlier ones (KIP-932).
//!
//! - v2: acquire modes (KIP-1206) and renewals (KIP-1222).

pub use super::fetch::NodeEndpoint;
use crate::array::Array;
use crate::error_code::ErrorCode;
use crate::ids::TopicId;
use crate::primitives::Records;

/// The session epoch that opens a session.
pub const OPEN_EPOCH: i32 = 0;
/// The session epoch that closes a session and releases its records.
pub const CLOSE_EPOCH: i32 = -1;
/// The acquire mode that never exceeds `max_records`.
pub const RECORD_LIMIT: i8 = 1;

/// Acknowledge type: the offset has no record.
pub const GAP: i8 = 0;
/// Acknowledge type: the record was processed.
pub const ACCEPT: i8 = 1;
/// Acknowledge type: the record should be delivered again.
pub const RELEASE: i8 = 2;
/// Acknowledge type: the record cannot be processed.
pub const REJECT: i8 = 3;
/// Acknowledge type: the lock is extended.
pub const RENEW: i8 = 4;

request!(ShareFetch: ShareFetchRequest<'a> => ShareFetchResponse<'r>);

message! {
    versions 1-2, flexible 0+;

    /// The ShareFetch request body.
    pub struct ShareFetchRequest<'a> {
        /// The group id.
        group_id: Option<&'a str> [0+, nullable 0+],
        /// The member id.
        member_id: Option<&'a str> [0+, nullable 0+, default Some("")],
        /// The session epoch: 0 opens a session and -1 closes it.
        share_session_epoch: i32 [0+],
        /// The longest wait for records, in milliseconds.
        max_wait_ms: i32 [0+],
        /// The bytes to wait for.
        min_bytes: i32 [0+],
        /// The size limit of the records. The first batch may exceed it.
        max_bytes: i32 [0+, default i32::MAX],
        /// The number of records to acquire.
        max_records: i32 [1+],
        /// The preferred number of records per acquired range.
        batch_size: i32 [1+],
        /// 0 rounds `max_records` up to whole batches; 1 enforces it (KIP-1206).
        share_acquire_mode: i8 [2+, ignorable],
        /// Whether the acknowledgements include renewals (KIP-1222).
        is_renew_ack: bool [2+],
        /// The topics.
        topics: Array<'a, FetchTopic<'a>> [0+],
        /// The partitions to remove from the session.
        forgotten_topics_data: Array<'a, ForgottenTopic<'a>> [0+],
    }

    /// Partitions of one topic.
    pub struct FetchTopic<'a> {
        /// The topic id.
        topic_id: TopicId [0+],
        /// The partitions.
        partitions: Array<'a, FetchPartition<'a>> [0+],
    }

    /// One partition.
    pub struct FetchPartition<'a> {
        /// The partition.
        partition_index: i32 [0+],
        /// The acknowledgements, ascending and disjoint.
        acknowledgement_batches: Array<'a, AcknowledgementBatch<'a>> [0+],
    }

    /// Acknowledgements of consecutive offsets.
    pub struct AcknowledgementBatch<'a> {
        /// The first offset.
        first_offset: i64 [0+],
        /// The last offset, inclusive.
        last_offset: i64 [0+],
        /// One type for all offsets, or one per offset: 0 gap, 1 accept, 2 release, 3 reject, 4 renew.
        acknowledge_types: Array<'a, i8> [0+],
    }

    /// Partitions of one topic.
    pub struct ForgottenTopic<'a> {
        /// The topic id.
        topic_id: TopicId [0+],
        /// The partitions.
        partitions: Array<'a, i32> [0+],
    }
}

message! {
    versions 1-2, flexible 0+;

    /// The ShareFetch response body.
    pub struct ShareFetchResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The error message, or null.
        error_message: Option<&'a str> [0+, nullable 0+],
        /// The duration of acquisition locks in milliseconds.
        acquisition_lock_timeout_ms: i32 [1+],
        /// The topics.
        responses: Array<'a, ShareFetchableTopicResponse<'a>> [0+],
        /// The addresses of the leaders in `current_leader`.
        node_endpoints: Array<'a, NodeEndpoint<'a>> [0+],
    }

    /// Partitions of one topic.
    pub struct ShareFetchableTopicResponse<'a> {
        /// The topic id.
        topic_id: TopicId [0+],
        /// The partitions.
        partitions: Array<'a, PartitionData<'a>> [0+],
    }

    /// One partition.
    pub struct PartitionData<'a> {
        /// The partition.
        partition_index: i32 [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The error message, or null.
        error_message: Option<&'a str> [0+, nullable 0+],
        /// The error code of the acknowledgements, or `NONE`.
        acknowledge_error_code: ErrorCode [0+],
        /// The error message of the acknowledgements, or null.
        acknowledge_error_message: Option<&'a str> [0+, nullable 0+],
        /// The leader, if the request went to another broker.
        current_leader: LeaderIdAndEpoch [0+],
        /// Whole batches. They may contain records that were not acquired.
        records: Records<'a> [0+, default Records::Slice(&[])],
        /// The acquired offsets, ascending.
        acquired_records: Array<'a, AcquiredRecords> [0+],
    }

    /// A partition's leader.
    pub struct LeaderIdAndEpoch {
        /// The broker id, or -1.
        leader_id: i32 [0+],
        /// The leader epoch of the partition, or -1.
        leader_epoch: i32 [0+],
    }

    /// Consecutive offsets acquired with the same delivery count.
    pub struct AcquiredRecords {
        /// The first offset.
        first_offset: i64 [0+],
        /// The last offset, inclusive.
        last_offset: i64 [0+],
        /// The number of deliveries so far.
        delivery_count: i16 [0+],
    }
}
