//! SaslAuthenticate: carries one message of a SASL exchange (KIP-152).
//!
//! - v1: session lifetime (KIP-368).
//! - v2: flexible.

use crate::error_code::ErrorCode;

request!(SaslAuthenticate: SaslAuthenticateRequest<'a> => SaslAuthenticateResponse<'r>);

message! {
    versions 0-2, flexible 2+;

    /// The SaslAuthenticate request body.
    pub struct SaslAuthenticateRequest<'a> {
        /// The client's SASL message.
        auth_bytes: &'a [u8] [0+],
    }
}

message! {
    versions 0-2, flexible 2+;

    /// The SaslAuthenticate response body.
    pub struct SaslAuthenticateResponse<'a> {
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The error message, or null.
        error_message: Option<&'a str> [0+, nullable 0+],
        /// The server's SASL message.
        auth_bytes: &'a [u8] [0+],
        /// Milliseconds after which the client must have re-authenticated; 0 for never.
        session_lifetime_ms: i64 [1+, ignorable],
    }
}
