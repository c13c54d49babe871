//! DescribeQuorum: describes the metadata quorum (KIP-595).
//!
//! - v1: last fetch and caught-up timestamps (KIP-836).
//! - v2: directory ids, endpoints, and error messages (KIP-853).

use crate::array::Array;
use crate::error_code::ErrorCode;
use crate::ids::DirectoryId;

request!(DescribeQuorum: DescribeQuorumRequest<'a> => DescribeQuorumResponse<'r>);

message! {
    versions 0-2, flexible 0+;

    /// The DescribeQuorum request body.
    pub struct DescribeQuorumRequest<'a> {
        /// The topics.
        topics: Array<'a, TopicData<'a>> [0+],
    }

    /// Partitions of one topic.
    pub struct TopicData<'a> {
        /// The topic name.
        topic_name: &'a str [0+],
        /// The partitions.
        partitions: Array<'a, PartitionData> [0+],
    }

    /// A partition.
    pub struct PartitionData {
        /// The partition.
        partition_index: i32 [0+],
    }
}

message! {
    versions 0-2, flexible 0+;

    /// The DescribeQuorum response body.
    pub struct DescribeQuorumResponse<'a> {
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The error message, or null.
        error_message: Option<&'a str> [2+, nullable 2+, default Some(""), ignorable],
        /// The topics.
        topics: Array<'a, TopicResult<'a>> [0+],
        /// The nodes of the quorum.
        nodes: Array<'a, Node<'a>> [2+],
    }

    /// The quorums of one topic.
    pub struct TopicResult<'a> {
        /// The topic name.
        topic_name: &'a str [0+],
        /// The partitions.
        partitions: Array<'a, PartitionResult<'a>> [0+],
    }

    /// The quorum of a partition.
    pub struct PartitionResult<'a> {
        /// The partition.
        partition_index: i32 [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The error message, or null.
        error_message: Option<&'a str> [2+, nullable 2+, default Some(""), ignorable],
        /// The leader; -1 if there is none.
        leader_id: i32 [0+],
        /// The highest leader epoch that is known.
        leader_epoch: i32 [0+],
        /// The high watermark.
        high_watermark: i64 [0+],
        /// The voters.
        current_voters: Array<'a, ReplicaState> [0+],
        /// The non-voting replicas.
        observers: Array<'a, ReplicaState> [0+],
    }

    /// A replica of the log.
    pub struct ReplicaState {
        /// The node.
        replica_id: i32 [0+],
        /// The replica's log directory id.
        replica_directory_id: DirectoryId [2+],
        /// The log end offset, or -1 if unknown.
        log_end_offset: i64 [0+],
        /// The time of the last fetch in Unix milliseconds, or -1.
        last_fetch_timestamp: i64 [1+, default -1, ignorable],
        /// The time the replica was last caught up, in Unix milliseconds, or -1.
        last_caught_up_timestamp: i64 [1+, default -1, ignorable],
    }

    /// A node of the quorum.
    pub struct Node<'a> {
        /// The node.
        node_id: i32 [2+],
        /// The endpoints.
        listeners: Array<'a, Listener<'a>> [2+],
    }

    /// An endpoint of a node.
    pub struct Listener<'a> {
        /// The listener name.
        name: &'a str [2+],
        /// The host.
        host: &'a str [2+],
        /// The port.
        port: u16 [2+],
    }
}
