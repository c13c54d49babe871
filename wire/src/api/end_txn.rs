//! EndTxn: commits or aborts a transaction (KIP-98).
//!
//! - v2: may return PRODUCER_FENCED (KIP-588).
//! - v3: flexible.
//! - v4: may return TRANSACTION_ABORTABLE (KIP-890).
//! - v5: every transaction bumps the epoch (KIP-890).

use crate::error_code::ErrorCode;

request!(EndTxn: EndTxnRequest<'a> => EndTxnResponse);

message! {
    versions 0-5, flexible 3+;

    /// The EndTxn request body.
    pub struct EndTxnRequest<'a> {
        /// The transactional id.
        transactional_id: &'a str [0+],
        /// The producer id.
        producer_id: i64 [0+],
        /// The producer epoch.
        producer_epoch: i16 [0+],
        /// True to commit, false to abort.
        committed: bool [0+],
    }
}

message! {
    versions 0-5, flexible 3+;

    /// The EndTxn response body.
    pub struct EndTxnResponse {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The producer id for the next transaction, or -1.
        producer_id: i64 [5+, default -1, ignorable],
        /// The producer epoch for the next transaction, or -1.
        producer_epoch: i16 [5+, default -1, ignorable],
    }
}
