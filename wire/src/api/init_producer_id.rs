//! InitProducerId: gives a producer its id and epoch.
//!
//! - v2: flexible.
//! - v3: a producer can bump its epoch (KIP-360).
//! - v4: may return PRODUCER_FENCED (KIP-588).
//! - v5: may return TRANSACTION_ABORTABLE (KIP-890).

use crate::error_code::ErrorCode;

request!(InitProducerId: InitProducerIdRequest<'a> => InitProducerIdResponse);

message! {
    versions 0-5, flexible 2+;

    /// The InitProducerId request body.
    pub struct InitProducerIdRequest<'a> {
        /// The transactional id, or null for a producer that is idempotent only.
        transactional_id: Option<&'a str> [0+, nullable 0+],
        /// The transaction timeout in milliseconds.
        transaction_timeout_ms: i32 [0+],
        /// The current producer id, or -1.
        producer_id: i64 [3+, default -1],
        /// The current producer epoch, or -1.
        producer_epoch: i16 [3+, default -1],
    }
}

message! {
    versions 0-5, flexible 2+;

    /// The InitProducerId response body.
    pub struct InitProducerIdResponse {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+, ignorable],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The id, or -1.
        producer_id: i64 [0+, default -1],
        /// The epoch.
        producer_epoch: i16 [0+],
    }
}
