//! AddOffsetsToTxn: adds a group's `__consumer_offsets` partition to a transaction (KIP-98).
//!
//! - v2: may return PRODUCER_FENCED (KIP-588).
//! - v3: flexible.
//! - v4: may return TRANSACTION_ABORTABLE (KIP-890).

use crate::error_code::ErrorCode;

request!(AddOffsetsToTxn: AddOffsetsToTxnRequest<'a> => AddOffsetsToTxnResponse);

message! {
    versions 0-4, flexible 3+;

    /// The AddOffsetsToTxn request body.
    pub struct AddOffsetsToTxnRequest<'a> {
        /// The transactional id.
        transactional_id: &'a str [0+],
        /// The producer id.
        producer_id: i64 [0+],
        /// The producer epoch.
        producer_epoch: i16 [0+],
        /// The group.
        group_id: &'a str [0+],
    }
}

message! {
    versions 0-4, flexible 3+;

    /// The AddOffsetsToTxn response body.
    pub struct AddOffsetsToTxnResponse {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
    }
}
