//! ExpireDelegationToken: changes the expiry of a delegation token, or deletes it (KIP-48).
//!
//! - v2: flexible.

use crate::error_code::ErrorCode;

request!(ExpireDelegationToken: ExpireDelegationTokenRequest<'a> => ExpireDelegationTokenResponse);

message! {
    versions 1-2, flexible 2+;

    /// The ExpireDelegationToken request body.
    pub struct ExpireDelegationTokenRequest<'a> {
        /// The token's secret.
        hmac: &'a [u8] [0+],
        /// The validity from now in milliseconds; negative to delete the token.
        expiry_time_period_ms: i64 [0+],
    }
}

message! {
    versions 1-2, flexible 2+;

    /// The ExpireDelegationToken response body.
    pub struct ExpireDelegationTokenResponse {
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The Unix time in milliseconds at which the token expires.
        expiry_timestamp_ms: i64 [0+],
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+],
    }
}
