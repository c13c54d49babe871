//! Fetch: reads record batches of partitions, for consumers and for followers.
//!
//! - v4: isolation level; record format v2.
//! - v5: log start offset.
//! - v7: incremental fetch sessions (KIP-227).
//! - v9: current leader epoch (KIP-320).
//! - v10: zstd allowed (KIP-110).
//! - v11: rack of the consumer, preferred replica (KIP-392).
//! - v12: flexible; divergence detection by last fetched epoch (KIP-595).
//! - v13: topic ids instead of names (KIP-516).
//! - v14: may return OFFSET_MOVED_TO_TIERED_STORAGE (KIP-405).
//! - v15: replica id and epoch moved to `ReplicaState` (KIP-903).
//! - v16: leader endpoints (KIP-951).
//! - v17: directory id of the follower (KIP-853).
//! - v18: follower high watermark (KIP-1166).

use crate::array::Array;
use crate::error_code::ErrorCode;
use crate::ids::{DirectoryId, TopicId};
use crate::primitives::Records;

request!(Fetch: FetchRequest<'a> => FetchResponse<'r>);

message! {
    versions 4-18, flexible 12+;

    /// The Fetch request body.
    pub struct FetchRequest<'a> {
        /// The cluster id that the client expects, or null.
        cluster_id: Option<&'a str> [12+, nullable 12+, tag 0, ignorable],
        /// The follower's broker id; -1 for a consumer.
        replica_id: i32 [0-14, default -1],
        /// The identity of the fetching follower.
        replica_state: ReplicaState [15+, tag 1],
        /// How long to wait for `min_bytes`, in milliseconds.
        max_wait_ms: i32 [0+],
        /// The minimum record bytes to wait for.
        min_bytes: i32 [0+],
        /// The maximum record bytes to return. The first batch may exceed it (KIP-74).
        max_bytes: i32 [3+, default i32::MAX, ignorable],
        /// 0 for `read_uncommitted`, 1 for `read_committed`.
        isolation_level: i8 [4+, ignorable],
        /// The fetch session, or 0.
        session_id: i32 [7+, ignorable],
        /// The fetch session epoch: 0 creates a session, -1 fetches without one.
        session_epoch: i32 [7+, default -1, ignorable],
        /// The partitions to read; in a session, those that changed.
        topics: Array<'a, FetchTopic<'a>> [0+],
        /// The partitions to remove from the session.
        forgotten_topics_data: Array<'a, ForgottenTopic<'a>> [7+],
        /// The consumer's rack, or empty.
        rack_id: &'a str [11+, ignorable],
    }

    /// The identity of the fetching follower.
    pub struct ReplicaState {
        /// The broker id; -1 for a consumer.
        replica_id: i32 [15+, default -1],
        /// The broker epoch, or -1.
        replica_epoch: i64 [15+, default -1],
    }

    /// Partitions of one topic to read.
    pub struct FetchTopic<'a> {
        /// The topic name.
        topic: &'a str [0-12, ignorable],
        /// The topic id.
        topic_id: TopicId [13+, ignorable],
        /// The partitions.
        partitions: Array<'a, FetchPartition> [0+],
    }

    /// One partition to read.
    pub struct FetchPartition {
        /// The partition.
        partition: i32 [0+],
        /// The current leader epoch known to the client, or -1.
        current_leader_epoch: i32 [9+, default -1, ignorable],
        /// The offset to read from.
        fetch_offset: i64 [0+],
        /// The leader epoch of the record before that offset, or -1.
        last_fetched_epoch: i32 [12+, default -1],
        /// The follower's log start offset; -1 for a consumer.
        log_start_offset: i64 [5+, default -1, ignorable],
        /// The maximum record bytes to return. The first batch may exceed it (KIP-74).
        partition_max_bytes: i32 [0+],
        /// The follower's log directory.
        replica_directory_id: DirectoryId [17+, tag 0, ignorable],
        /// The follower's high watermark: -1 if unknown, `i64::MAX` if not reported.
        high_watermark: i64 [18+, tag 1, default i64::MAX, ignorable],
    }

    /// One topic's partitions to remove from the session.
    pub struct ForgottenTopic<'a> {
        /// The topic name.
        topic: &'a str [7-12, ignorable],
        /// The topic id.
        topic_id: TopicId [13+, ignorable],
        /// The partitions.
        partitions: Array<'a, i32> [7+],
    }
}

message! {
    versions 4-18, flexible 12+;

    /// The Fetch response body.
    pub struct FetchResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [1+, ignorable],
        /// The error code, or `NONE`.
        error_code: ErrorCode [7+, ignorable],
        /// The fetch session, or 0.
        session_id: i32 [7+],
        /// The topics.
        responses: Array<'a, FetchableTopicResponse<'a>> [0+],
        /// The endpoints of the leaders in `current_leader` fields.
        node_endpoints: Array<'a, NodeEndpoint<'a>> [16+, tag 0],
    }

    /// The fetched data of one topic.
    pub struct FetchableTopicResponse<'a> {
        /// The topic name.
        topic: &'a str [0-12, ignorable],
        /// The topic id.
        topic_id: TopicId [13+, ignorable],
        /// The partitions.
        partitions: Array<'a, PartitionData<'a>> [0+],
    }

    /// The fetched data of one partition.
    pub struct PartitionData<'a> {
        /// The partition.
        partition_index: i32 [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The high watermark.
        high_watermark: i64 [0+],
        /// The last stable offset, below which no transaction is open.
        last_stable_offset: i64 [4+, default -1, ignorable],
        /// The log start offset.
        log_start_offset: i64 [5+, default -1, ignorable],
        /// The last common epoch and its end offset, if the fetcher's log has diverged.
        diverging_epoch: EpochEndOffset [12+, tag 0],
        /// The current leader, if it is another broker.
        current_leader: LeaderIdAndEpoch [12+, tag 1],
        /// The snapshot to read instead, where the offset is below the log start (metadata log only).
        snapshot_id: SnapshotId [12+, tag 2],
        /// The aborted transactions in `records`, by first offset; null for `read_uncommitted`.
        aborted_transactions: Option<Array<'a, AbortedTransaction>> [4+, nullable 4+, ignorable],
        /// The replica the consumer should read from next, or -1.
        preferred_read_replica: i32 [11+, default -1],
        /// Complete record batches. The first may start before the fetch offset.
        records: Option<Records<'a>> [0+, nullable 0+],
    }

    /// The end of a leader epoch.
    pub struct EpochEndOffset {
        /// The leader epoch, or -1.
        epoch: i32 [12+, default -1],
        /// The exclusive end offset, or -1.
        end_offset: i64 [12+, default -1],
    }

    /// A partition's leader and leader epoch.
    pub struct LeaderIdAndEpoch {
        /// The leader's broker id, or -1.
        leader_id: i32 [12+, default -1],
        /// The leader epoch, or -1.
        leader_epoch: i32 [12+, default -1],
    }

    /// A snapshot of the metadata log.
    pub struct SnapshotId {
        /// The exclusive end offset, or -1.
        end_offset: i64 [0+, default -1],
        /// The epoch of its last record, or -1.
        epoch: i32 [0+, default -1],
    }

    /// A transaction that was aborted.
    pub struct AbortedTransaction {
        /// The producer id.
        producer_id: i64 [4+],
        /// The transaction's first offset in this partition.
        first_offset: i64 [4+],
    }

    /// A leader's endpoint (KIP-951). Other APIs share it, so its fields exist in every version that has the list.
    pub struct NodeEndpoint<'a> {
        /// The broker id.
        node_id: i32 [0+],
        /// The host name.
        host: &'a str [0+],
        /// The port.
        port: i32 [0+],
        /// The rack, or null.
        rack: Option<&'a str> [0+, nullable 0+],
    }
}
