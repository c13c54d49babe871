//! Produce: appends record batches to partitions.
//!
//! - v3: transactional id; record format v2. Versions 0 to 2 are advertised but not served.
//! - v5: log start offset in the response.
//! - v7: zstd allowed (KIP-110).
//! - v8: per-record errors (KIP-467).
//! - v9: flexible.
//! - v10: the current leader and its endpoint (KIP-951).
//! - v11: may return TRANSACTION_ABORTABLE (KIP-890).
//! - v12: adds partitions to the transaction implicitly (KIP-890).
//! - v13: topic ids instead of names (KIP-516).

pub use super::fetch::NodeEndpoint;
use crate::array::Array;
use crate::error_code::ErrorCode;
use crate::ids::TopicId;

request!(Produce: ProduceRequest<'a> => ProduceResponse<'r>);

message! {
    versions 3-13, flexible 9+;

    /// The Produce request body.
    pub struct ProduceRequest<'a> {
        /// The transaction the records belong to, or null.
        transactional_id: Option<&'a str> [3+, nullable 3+],
        /// The required acknowledgements: 0 for no response, 1 for the leader, -1 for the full ISR.
        acks: i16 [0+],
        /// The time to wait for replication, in milliseconds.
        timeout_ms: i32 [0+],
        /// The topics.
        topic_data: Array<'a, TopicProduceData<'a>> [0+],
    }

    /// Record batches for partitions of one topic.
    pub struct TopicProduceData<'a> {
        /// The topic name.
        name: &'a str [0-12, ignorable],
        /// The topic id.
        topic_id: TopicId [13+, ignorable],
        /// The partitions.
        partition_data: Array<'a, PartitionProduceData<'a>> [0+],
    }

    /// Record batches for one partition.
    pub struct PartitionProduceData<'a> {
        /// The partition.
        index: i32 [0+],
        /// The record batches, borrowed from the frame.
        records: Option<&'a [u8]> [0+, nullable 0+],
    }
}

message! {
    versions 3-13, flexible 9+;

    /// The Produce response body.
    pub struct ProduceResponse<'a> {
        /// The topics.
        responses: Array<'a, TopicProduceResponse<'a>> [0+],
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [1+, ignorable],
        /// The endpoints of the leaders in `current_leader` fields.
        node_endpoints: Array<'a, NodeEndpoint<'a>> [10+, tag 0],
    }

    /// The result for one topic.
    pub struct TopicProduceResponse<'a> {
        /// The topic name.
        name: &'a str [0-12, ignorable],
        /// The topic id.
        topic_id: TopicId [13+, ignorable],
        /// The partitions.
        partition_responses: Array<'a, PartitionProduceResponse<'a>> [0+],
    }

    /// The result for one partition.
    pub struct PartitionProduceResponse<'a> {
        /// The partition.
        index: i32 [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The offset of the first record; -1 on error.
        base_offset: i64 [0+],
        /// The append time if the topic uses LogAppendTime, otherwise -1.
        log_append_time_ms: i64 [2+, default -1, ignorable],
        /// The partition's log start offset.
        log_start_offset: i64 [5+, default -1, ignorable],
        /// The records that caused the batch to be rejected.
        record_errors: Array<'a, BatchIndexAndErrorMessage<'a>> [8+, ignorable],
        /// The error message, or null.
        error_message: Option<&'a str> [8+, nullable 8+, ignorable],
        /// The current leader, if it is another broker.
        current_leader: LeaderIdAndEpoch [10+, tag 0],
    }

    /// A record that caused its batch to be rejected.
    pub struct BatchIndexAndErrorMessage<'a> {
        /// The record's index in the batch.
        batch_index: i32 [8+],
        /// The error message, or null.
        batch_index_error_message: Option<&'a str> [8+, nullable 8+],
    }

    /// A partition's leader and leader epoch.
    pub struct LeaderIdAndEpoch {
        /// The leader's broker id, or -1.
        leader_id: i32 [10+, default -1],
        /// The leader epoch, or -1.
        leader_epoch: i32 [10+, default -1],
    }
}
