//! RenewDelegationToken: extends the validity of a delegation token (KIP-48).
//!
//! - v2: flexible.

use crate::error_code::ErrorCode;

request!(RenewDelegationToken: RenewDelegationTokenRequest<'a> => RenewDelegationTokenResponse);

message! {
    versions 1-2, flexible 2+;

    /// The RenewDelegationToken request body.
    pub struct RenewDelegationTokenRequest<'a> {
        /// The token's secret.
        hmac: &'a [u8] [0+],
        /// The validity from now in milliseconds; -1 for the broker's.
        renew_period_ms: i64 [0+],
    }
}

message! {
    versions 1-2, flexible 2+;

    /// The RenewDelegationToken response body.
    pub struct RenewDelegationTokenResponse {
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The Unix time in milliseconds at which the token expires.
        expiry_timestamp_ms: i64 [0+],
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+],
    }
}
