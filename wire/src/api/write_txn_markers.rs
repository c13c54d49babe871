//! WriteTxnMarkers: appends commit or abort markers to partitions (KIP-98). Tools use it to abort hanging
//! transactions (KIP-664).
//!
//! - v2: transaction version (KIP-1228).

use crate::array::Array;
use crate::error_code::ErrorCode;

request!(WriteTxnMarkers: WriteTxnMarkersRequest<'a> => WriteTxnMarkersResponse<'r>);

message! {
    versions 1-2, flexible 1+;

    /// The WriteTxnMarkers request body.
    pub struct WriteTxnMarkersRequest<'a> {
        /// The markers.
        markers: Array<'a, WritableTxnMarker<'a>> [0+],
    }

    /// The marker of one transaction.
    pub struct WritableTxnMarker<'a> {
        /// The producer id.
        producer_id: i64 [0+],
        /// The producer epoch.
        producer_epoch: i16 [0+],
        /// True to commit, false to abort.
        transaction_result: bool [0+],
        /// The partitions that get the marker.
        topics: Array<'a, WritableTxnMarkerTopic<'a>> [0+],
        /// The leader epoch of the coordinator's `__transaction_state` partition.
        coordinator_epoch: i32 [0+],
        /// The transaction protocol version. From 2, the marker's epoch must exceed the transaction's.
        transaction_version: i8 [2+, ignorable],
    }

    /// Partitions of one topic.
    pub struct WritableTxnMarkerTopic<'a> {
        /// The topic name.
        name: &'a str [0+],
        /// The partitions.
        partition_indexes: Array<'a, i32> [0+],
    }
}

message! {
    versions 1-2, flexible 1+;

    /// The WriteTxnMarkers response body.
    pub struct WriteTxnMarkersResponse<'a> {
        /// The results of each marker.
        markers: Array<'a, WritableTxnMarkerResult<'a>> [0+],
    }

    /// The results for one marker.
    pub struct WritableTxnMarkerResult<'a> {
        /// The producer id.
        producer_id: i64 [0+],
        /// The topics.
        topics: Array<'a, WritableTxnMarkerTopicResult<'a>> [0+],
    }

    /// The results for one topic.
    pub struct WritableTxnMarkerTopicResult<'a> {
        /// The topic name.
        name: &'a str [0+],
        /// The partitions.
        partitions: Array<'a, WritableTxnMarkerPartitionResult> [0+],
    }

    /// The result for one partition.
    pub struct WritableTxnMarkerPartitionResult {
        /// The partition.
        partition_index: i32 [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
    }
}
