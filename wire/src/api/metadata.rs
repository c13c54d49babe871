//! Metadata: describes brokers, topics and partitions.
//!
//! - v1: null asks for all topics, an empty list for none (in version 0 an empty list asks for all).
//! - v2: cluster id.
//! - v4: whether missing topics may be created.
//! - v5: offline replicas.
//! - v7: leader epoch (KIP-320).
//! - v8: authorized operations (KIP-430).
//! - v9: flexible.
//! - v10: topic ids in the response (KIP-516).
//! - v11: authorized operations of the cluster moved to DescribeCluster (KIP-700).
//! - v12: topics can be requested by id.
//! - v13: top-level error code (KIP-1102).

use crate::array::Array;
use crate::error_code::ErrorCode;
use crate::ids::TopicId;

/// The value of an authorized operations field that was not requested.
pub const AUTHORIZED_OPERATIONS_OMITTED: i32 = i32::MIN;

request!(Metadata: MetadataRequest<'a> => MetadataResponse<'r>);

message! {
    versions 0-13, flexible 9+;

    /// The Metadata request body.
    pub struct MetadataRequest<'a> {
        /// The topics; null for all.
        topics: Option<Array<'a, MetadataRequestTopic<'a>>> [0+, nullable 1+],
        /// Whether the broker may create the topics that are missing, if it is configured to.
        allow_auto_topic_creation: bool [4+, default true],
        /// Whether to return the authorized operations (KIP-430).
        include_cluster_authorized_operations: bool [8-10],
        /// Whether to return the authorized operations (KIP-430).
        include_topic_authorized_operations: bool [8+],
    }

    /// A topic to describe.
    pub struct MetadataRequestTopic<'a> {
        /// The topic id, or zero to use the name.
        topic_id: TopicId [10+, ignorable],
        /// The topic name, or null to use the id.
        name: Option<&'a str> [0+, nullable 10+],
    }
}

message! {
    versions 0-13, flexible 9+;

    /// The Metadata response body.
    pub struct MetadataResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [3+, ignorable],
        /// The brokers that are alive.
        brokers: Array<'a, MetadataResponseBroker<'a>> [0+],
        /// The cluster id, or null.
        cluster_id: Option<&'a str> [2+, nullable 2+, ignorable],
        /// The controller's broker id, or -1.
        controller_id: i32 [1+, default -1, ignorable],
        /// The topics.
        topics: Array<'a, MetadataResponseTopic<'a>> [0+],
        /// A bit set of authorized operations, or [`AUTHORIZED_OPERATIONS_OMITTED`].
        cluster_authorized_operations: i32 [8-10, default AUTHORIZED_OPERATIONS_OMITTED],
        /// The error code, or `NONE`.
        error_code: ErrorCode [13+, ignorable],
    }

    /// A broker.
    pub struct MetadataResponseBroker<'a> {
        /// The broker id.
        node_id: i32 [0+],
        /// The host name.
        host: &'a str [0+],
        /// The port.
        port: i32 [0+],
        /// The rack, or null.
        rack: Option<&'a str> [1+, nullable 1+, ignorable],
    }

    /// A topic.
    pub struct MetadataResponseTopic<'a> {
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The topic name; null for an unknown id.
        name: Option<&'a str> [0+, nullable 12+],
        /// The topic id; zero for an unknown name.
        topic_id: TopicId [10+, ignorable],
        /// Whether the topic is internal.
        is_internal: bool [1+, ignorable],
        /// The partitions.
        partitions: Array<'a, MetadataResponsePartition<'a>> [0+],
        /// A bit set of authorized operations, or [`AUTHORIZED_OPERATIONS_OMITTED`].
        topic_authorized_operations: i32 [8+, default AUTHORIZED_OPERATIONS_OMITTED],
    }

    /// A partition.
    pub struct MetadataResponsePartition<'a> {
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The partition.
        partition_index: i32 [0+],
        /// The leader's broker id, or -1.
        leader_id: i32 [0+],
        /// The leader epoch, or -1.
        leader_epoch: i32 [7+, default -1, ignorable],
        /// The brokers that have a replica.
        replica_nodes: Array<'a, i32> [0+],
        /// The in-sync replicas.
        isr_nodes: Array<'a, i32> [0+],
        /// The offline replicas.
        offline_replicas: Array<'a, i32> [5+, ignorable],
    }
}
