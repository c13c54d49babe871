//! CreateDelegationToken: issues a delegation token (KIP-48).
//!
//! - v2: flexible.
//! - v3: tokens for other users (KIP-373).

use crate::array::Array;
use crate::error_code::ErrorCode;

request!(CreateDelegationToken: CreateDelegationTokenRequest<'a> => CreateDelegationTokenResponse<'r>);

message! {
    versions 1-3, flexible 2+;

    /// The CreateDelegationToken request body.
    pub struct CreateDelegationTokenRequest<'a> {
        /// The owner's principal type; null for the requester.
        owner_principal_type: Option<&'a str> [3+, nullable 3+, default Some("")],
        /// The owner's name; null for the requester.
        owner_principal_name: Option<&'a str> [3+, nullable 3+, default Some("")],
        /// The further principals that may renew the token.
        renewers: Array<'a, CreatableRenewers<'a>> [0+],
        /// The maximum lifetime in milliseconds; -1 for the broker's.
        max_lifetime_ms: i64 [0+],
    }

    /// A principal that may renew the token.
    pub struct CreatableRenewers<'a> {
        /// The principal type.
        principal_type: &'a str [0+],
        /// The principal name.
        principal_name: &'a str [0+],
    }
}

message! {
    versions 1-3, flexible 2+;

    /// The CreateDelegationToken response body.
    pub struct CreateDelegationTokenResponse<'a> {
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The owner's principal type.
        principal_type: &'a str [0+],
        /// The owner's name.
        principal_name: &'a str [0+],
        /// The requester's principal type.
        token_requester_principal_type: &'a str [3+],
        /// The requester's name.
        token_requester_principal_name: &'a str [3+],
        /// The Unix time of creation in milliseconds.
        issue_timestamp_ms: i64 [0+],
        /// The Unix time in milliseconds at which the token expires unless it is renewed.
        expiry_timestamp_ms: i64 [0+],
        /// The Unix time in milliseconds beyond which the token cannot be renewed.
        max_timestamp_ms: i64 [0+],
        /// The token id, which is the SCRAM user name.
        token_id: &'a str [0+],
        /// The token's secret. Its base64 form is the SCRAM password.
        hmac: &'a [u8] [0+],
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+],
    }
}
