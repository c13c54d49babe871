//! DescribeTransactions: the states of transactional producers (KIP-664).

use crate::array::Array;
use crate::error_code::ErrorCode;

request!(DescribeTransactions: DescribeTransactionsRequest<'a> => DescribeTransactionsResponse<'r>);

message! {
    versions 0, flexible 0+;

    /// The DescribeTransactions request body.
    pub struct DescribeTransactionsRequest<'a> {
        /// The transactional ids.
        transactional_ids: Array<'a, &'a str> [0+],
    }
}

message! {
    versions 0, flexible 0+;

    /// The DescribeTransactions response body.
    pub struct DescribeTransactionsResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+],
        /// The states, one for each id.
        transaction_states: Array<'a, TransactionState<'a>> [0+],
    }

    /// The state of a transactional id.
    pub struct TransactionState<'a> {
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The transactional id.
        transactional_id: &'a str [0+],
        /// The state's name.
        transaction_state: &'a str [0+],
        /// The transaction timeout in milliseconds.
        transaction_timeout_ms: i32 [0+],
        /// The open transaction's start time in Unix milliseconds, or -1.
        transaction_start_time_ms: i64 [0+],
        /// The producer id.
        producer_id: i64 [0+],
        /// The producer epoch.
        producer_epoch: i16 [0+],
        /// The partitions that the open transaction has written to.
        topics: Array<'a, TopicData<'a>> [0+],
    }

    /// Partitions of one topic.
    pub struct TopicData<'a> {
        /// The topic name.
        topic: &'a str [0+],
        /// The partitions.
        partitions: Array<'a, i32> [0+],
    }
}
