//! DescribeDelegationToken: lists delegation tokens with their secrets (KIP-48).
//!
//! - v2: flexible.
//! - v3: requesters (KIP-373).

use crate::array::Array;
use crate::error_code::ErrorCode;

request!(DescribeDelegationToken: DescribeDelegationTokenRequest<'a> => DescribeDelegationTokenResponse<'r>);

message! {
    versions 1-3, flexible 2+;

    /// The DescribeDelegationToken request body.
    pub struct DescribeDelegationTokenRequest<'a> {
        /// The principals whose tokens to list; null for all.
        owners: Option<Array<'a, DescribeDelegationTokenOwner<'a>>> [0+, nullable 0+],
    }

    /// A principal.
    pub struct DescribeDelegationTokenOwner<'a> {
        /// The principal type.
        principal_type: &'a str [0+],
        /// The principal name.
        principal_name: &'a str [0+],
    }
}

message! {
    versions 1-3, flexible 2+;

    /// The DescribeDelegationToken response body.
    pub struct DescribeDelegationTokenResponse<'a> {
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The tokens.
        tokens: Array<'a, DescribedDelegationToken<'a>> [0+],
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+],
    }

    /// A token.
    pub struct DescribedDelegationToken<'a> {
        /// The owner's principal type.
        principal_type: &'a str [0+],
        /// The owner's name.
        principal_name: &'a str [0+],
        /// The requester's principal type.
        token_requester_principal_type: &'a str [3+],
        /// The requester's name.
        token_requester_principal_name: &'a str [3+],
        /// The Unix time of creation in milliseconds.
        issue_timestamp: i64 [0+],
        /// The Unix time in milliseconds at which the token expires unless it is renewed.
        expiry_timestamp: i64 [0+],
        /// The Unix time in milliseconds beyond which the token cannot be renewed.
        max_timestamp: i64 [0+],
        /// The token id.
        token_id: &'a str [0+],
        /// The token's secret.
        hmac: &'a [u8] [0+],
        /// The further principals that may renew the token.
        renewers: Array<'a, DescribedDelegationTokenRenewer<'a>> [0+],
    }

    /// A principal that may renew a token.
    pub struct DescribedDelegationTokenRenewer<'a> {
        /// The principal type.
        principal_type: &'a str [0+],
        /// The principal name.
        principal_name: &'a str [0+],
    }
}
