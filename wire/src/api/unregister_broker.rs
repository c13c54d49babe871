//! UnregisterBroker: removes a broker's registration (KIP-631).

use crate::error_code::ErrorCode;

request!(UnregisterBroker: UnregisterBrokerRequest => UnregisterBrokerResponse<'r>);

message! {
    versions 0, flexible 0+;

    /// The UnregisterBroker request body.
    pub struct UnregisterBrokerRequest {
        /// The broker.
        broker_id: i32 [0+],
    }
}

message! {
    versions 0, flexible 0+;

    /// The UnregisterBroker response body.
    pub struct UnregisterBrokerResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The error message, or null.
        error_message: Option<&'a str> [0+, nullable 0+],
    }
}
