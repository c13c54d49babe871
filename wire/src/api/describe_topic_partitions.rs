//! DescribeTopicPartitions: describes topics and partitions, a page at a time (KIP-966).

use crate::api::metadata::AUTHORIZED_OPERATIONS_OMITTED;
use crate::array::Array;
use crate::error_code::ErrorCode;
use crate::ids::TopicId;

request!(DescribeTopicPartitions: DescribeTopicPartitionsRequest<'a> => DescribeTopicPartitionsResponse<'r>);

message! {
    versions 0, flexible 0+;

    /// The DescribeTopicPartitions request body.
    pub struct DescribeTopicPartitionsRequest<'a> {
        /// The topics, or empty for all.
        topics: Array<'a, TopicRequest<'a>> [0+],
        /// The maximum number of partitions to return.
        response_partition_limit: i32 [0+, default 2_000],
        /// The first partition to return, or null to start at the beginning.
        cursor: Option<Cursor<'a>> [0+, nullable 0+],
    }

    /// A topic to describe.
    pub struct TopicRequest<'a> {
        /// The topic name.
        name: &'a str [0+],
    }

    /// A pagination cursor. Partitions are ordered by topic name, then index.
    pub struct Cursor<'a> {
        /// The topic name.
        topic_name: &'a str [0+],
        /// The partition.
        partition_index: i32 [0+],
    }
}

message! {
    versions 0, flexible 0+;

    /// The DescribeTopicPartitions response body.
    pub struct DescribeTopicPartitionsResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+, ignorable],
        /// The topics.
        topics: Array<'a, DescribeTopicPartitionsResponseTopic<'a>> [0+],
        /// The cursor for the next page, or null on the last page.
        next_cursor: Option<Cursor<'a>> [0+, nullable 0+],
    }

    /// A topic.
    pub struct DescribeTopicPartitionsResponseTopic<'a> {
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The topic name, or null.
        name: Option<&'a str> [0+, nullable 0+],
        /// The topic id; zero for an unknown name.
        topic_id: TopicId [0+, ignorable],
        /// Whether the topic is internal.
        is_internal: bool [0+, ignorable],
        /// The partitions.
        partitions: Array<'a, DescribeTopicPartitionsResponsePartition<'a>> [0+],
        /// A bit set of authorized operations.
        topic_authorized_operations: i32 [0+, default AUTHORIZED_OPERATIONS_OMITTED],
    }

    /// A partition.
    pub struct DescribeTopicPartitionsResponsePartition<'a> {
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The partition.
        partition_index: i32 [0+],
        /// The leader's broker id, or -1.
        leader_id: i32 [0+],
        /// The leader epoch, or -1.
        leader_epoch: i32 [0+, default -1, ignorable],
        /// The brokers that have a replica.
        replica_nodes: Array<'a, i32> [0+],
        /// The in-sync replicas.
        isr_nodes: Array<'a, i32> [0+],
        /// The eligible leader replicas (ELR), or null.
        eligible_leader_replicas: Option<Array<'a, i32>> [0+, nullable 0+],
        /// Former ELR members that shut down uncleanly, or null.
        last_known_elr: Option<Array<'a, i32>> [0+, nullable 0+],
        /// The offline replicas.
        offline_replicas: Array<'a, i32> [0+, ignorable],
    }
}
