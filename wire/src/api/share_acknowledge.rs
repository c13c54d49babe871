//! ShareAcknowledge: acknowledges acquired records (KIP-932).
//!
//! - v2: renewals (KIP-1222).

pub use super::share_fetch::{AcknowledgementBatch, LeaderIdAndEpoch, NodeEndpoint};
use crate::array::Array;
use crate::error_code::ErrorCode;
use crate::ids::TopicId;

request!(ShareAcknowledge: ShareAcknowledgeRequest<'a> => ShareAcknowledgeResponse<'r>);

message! {
    versions 1-2, flexible 0+;

    /// The ShareAcknowledge request body.
    pub struct ShareAcknowledgeRequest<'a> {
        /// The group id.
        group_id: Option<&'a str> [0+, nullable 0+],
        /// The member id.
        member_id: Option<&'a str> [0+, nullable 0+, default Some("")],
        /// The session epoch: 0 opens a session and -1 closes it.
        share_session_epoch: i32 [0+],
        /// Whether the acknowledgements include renewals (KIP-1222).
        is_renew_ack: bool [2+],
        /// The topics.
        topics: Array<'a, AcknowledgeTopic<'a>> [0+],
    }

    /// Partitions of one topic.
    pub struct AcknowledgeTopic<'a> {
        /// The topic id.
        topic_id: TopicId [0+],
        /// The partitions.
        partitions: Array<'a, AcknowledgePartition<'a>> [0+],
    }

    /// One partition.
    pub struct AcknowledgePartition<'a> {
        /// The partition.
        partition_index: i32 [0+],
        /// The acknowledgements, ascending and disjoint.
        acknowledgement_batches: Array<'a, AcknowledgementBatch<'a>> [0+],
    }
}

message! {
    versions 1-2, flexible 0+;

    /// The ShareAcknowledge response body.
    pub struct ShareAcknowledgeResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The error message, or null.
        error_message: Option<&'a str> [0+, nullable 0+],
        /// The duration of acquisition locks in milliseconds.
        acquisition_lock_timeout_ms: i32 [2+, ignorable],
        /// The topics.
        responses: Array<'a, ShareAcknowledgeTopicResponse<'a>> [0+],
        /// The addresses of the leaders in `current_leader`.
        node_endpoints: Array<'a, NodeEndpoint<'a>> [0+],
    }

    /// Partitions of one topic.
    pub struct ShareAcknowledgeTopicResponse<'a> {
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
        /// The leader, if the request went to another broker.
        current_leader: LeaderIdAndEpoch [0+],
    }
}
