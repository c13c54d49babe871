//! AddPartitionsToTxn: adds partitions to a transaction (KIP-98).
//!
//! - v2: may return PRODUCER_FENCED (KIP-588).
//! - v3: flexible. The last version that clients use.
//! - v4: several transactions, and verification without adding (KIP-890).
//! - v5: may return TRANSACTION_ABORTABLE (KIP-890).

use crate::array::Array;
use crate::error_code::ErrorCode;

request!(AddPartitionsToTxn: AddPartitionsToTxnRequest<'a> => AddPartitionsToTxnResponse<'r>);

message! {
    versions 0-5, flexible 3+;

    /// The AddPartitionsToTxn request body.
    pub struct AddPartitionsToTxnRequest<'a> {
        /// The transactions.
        transactions: Array<'a, AddPartitionsToTxnTransaction<'a>> [4+],
        /// The transactional id.
        v3_and_below_transactional_id: &'a str [0-3],
        /// The producer id.
        v3_and_below_producer_id: i64 [0-3],
        /// The producer epoch.
        v3_and_below_producer_epoch: i16 [0-3],
        /// The partitions to add.
        v3_and_below_topics: Array<'a, AddPartitionsToTxnTopic<'a>> [0-3],
    }

    /// The partitions of one transaction.
    pub struct AddPartitionsToTxnTransaction<'a> {
        /// The transactional id.
        transactional_id: &'a str [4+],
        /// The producer id.
        producer_id: i64 [4+],
        /// The producer epoch.
        producer_epoch: i16 [4+],
        /// Whether to check that the partitions are in the transaction instead of adding them.
        verify_only: bool [4+],
        /// The partitions to add or verify.
        topics: Array<'a, AddPartitionsToTxnTopic<'a>> [4+],
    }

    /// Partitions of one topic.
    pub struct AddPartitionsToTxnTopic<'a> {
        /// The topic name.
        name: &'a str [0+],
        /// The partitions.
        partitions: Array<'a, i32> [0+],
    }
}

message! {
    versions 0-5, flexible 3+;

    /// The AddPartitionsToTxn response body.
    pub struct AddPartitionsToTxnResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+],
        /// The top-level error code, or `NONE`.
        error_code: ErrorCode [4+, ignorable],
        /// The results of each transaction.
        results_by_transaction: Array<'a, AddPartitionsToTxnResult<'a>> [4+],
        /// The results of each topic.
        results_by_topic_v3_and_below: Array<'a, AddPartitionsToTxnTopicResult<'a>> [0-3],
    }

    /// The results for one transaction.
    pub struct AddPartitionsToTxnResult<'a> {
        /// The transactional id.
        transactional_id: &'a str [4+],
        /// The topics.
        topic_results: Array<'a, AddPartitionsToTxnTopicResult<'a>> [4+],
    }

    /// The results for one topic.
    pub struct AddPartitionsToTxnTopicResult<'a> {
        /// The topic name.
        name: &'a str [0+],
        /// The partitions.
        results_by_partition: Array<'a, AddPartitionsToTxnPartitionResult> [0+],
    }

    /// The result for one partition.
    pub struct AddPartitionsToTxnPartitionResult {
        /// The partition.
        partition_index: i32 [0+],
        /// The error code, or `NONE`.
        partition_error_code: ErrorCode [0+],
    }
}
