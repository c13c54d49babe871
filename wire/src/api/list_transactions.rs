//! ListTransactions: the transactional producers that a broker coordinates (KIP-664).
//!
//! - v1: duration filter (KIP-994).
//! - v2: transactional id pattern filter (KIP-1152).

use crate::array::Array;
use crate::error_code::ErrorCode;

request!(ListTransactions: ListTransactionsRequest<'a> => ListTransactionsResponse<'r>);

message! {
    versions 0-2, flexible 0+;

    /// The ListTransactions request body.
    pub struct ListTransactionsRequest<'a> {
        /// The states to list; all if it is empty.
        state_filters: Array<'a, &'a str> [0+],
        /// The producer ids to list; all if it is empty.
        producer_id_filters: Array<'a, i64> [0+],
        /// Only transactions that have been open for longer, in milliseconds; all if it is negative.
        duration_filter: i64 [1+, default -1],
        /// A regular expression for the transactional ids to list; null or empty for all.
        transactional_id_pattern: Option<&'a str> [2+, nullable 2+],
    }
}

message! {
    versions 0-2, flexible 0+;

    /// The ListTransactions response body.
    pub struct ListTransactionsResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The state filters that were not recognized.
        unknown_state_filters: Array<'a, &'a str> [0+],
        /// The transactional ids.
        transaction_states: Array<'a, TransactionState<'a>> [0+],
    }

    /// A transactional id.
    pub struct TransactionState<'a> {
        /// The transactional id.
        transactional_id: &'a str [0+],
        /// The producer id.
        producer_id: i64 [0+],
        /// The state's name.
        transaction_state: &'a str [0+],
    }
}
