//! SaslHandshake: selects the SASL mechanism of a connection (KIP-43).
//!
//! - v0: the SASL messages follow as frames without a header.
//! - v1: they follow in SaslAuthenticate requests (KIP-152).

use crate::array::Array;
use crate::error_code::ErrorCode;

request!(SaslHandshake: SaslHandshakeRequest<'a> => SaslHandshakeResponse<'r>);

message! {
    versions 0-1, flexible none;

    /// The SaslHandshake request body.
    pub struct SaslHandshakeRequest<'a> {
        /// The name of the mechanism.
        mechanism: &'a str [0+],
    }
}

message! {
    versions 0-1, flexible none;

    /// The SaslHandshake response body.
    pub struct SaslHandshakeResponse<'a> {
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The mechanisms that the listener has enabled.
        mechanisms: Array<'a, &'a str> [0+],
    }
}
