//! DescribeProducers: describes the active producers of partitions (KIP-664).

use crate::array::Array;
use crate::error_code::ErrorCode;

request!(DescribeProducers: DescribeProducersRequest<'a> => DescribeProducersResponse<'r>);

message! {
    versions 0, flexible 0+;

    /// The DescribeProducers request body.
    pub struct DescribeProducersRequest<'a> {
        /// The topics.
        topics: Array<'a, TopicRequest<'a>> [0+],
    }

    /// Partitions of one topic.
    pub struct TopicRequest<'a> {
        /// The topic name.
        name: &'a str [0+],
        /// The partitions.
        partition_indexes: Array<'a, i32> [0+],
    }
}

message! {
    versions 0, flexible 0+;

    /// The DescribeProducers response body.
    pub struct DescribeProducersResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+],
        /// The topics.
        topics: Array<'a, TopicResponse<'a>> [0+],
    }

    /// Partitions of one topic.
    pub struct TopicResponse<'a> {
        /// The topic name.
        name: &'a str [0+],
        /// The partitions.
        partitions: Array<'a, PartitionResponse<'a>> [0+],
    }

    /// The producers of a partition.
    pub struct PartitionResponse<'a> {
        /// The partition.
        partition_index: i32 [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The error message, or null.
        error_message: Option<&'a str> [0+, nullable 0+],
        /// The producers.
        active_producers: Array<'a, ProducerState> [0+],
    }

    /// A producer.
    pub struct ProducerState {
        /// The id.
        producer_id: i64 [0+],
        /// The epoch.
        producer_epoch: i32 [0+],
        /// The sequence number of its last record; -1 if there is none.
        last_sequence: i32 [0+],
        /// The timestamp of its last record, in Unix milliseconds; -1 if there is none.
        last_timestamp: i64 [0+],
        /// The epoch of the coordinator that wrote its last transaction marker; -1 if there is none.
        coordinator_epoch: i32 [0+],
        /// The first offset of the open transaction, or -1.
        current_txn_start_offset: i64 [0+],
    }
}
