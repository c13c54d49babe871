//! DescribeUserScramCredentials: describes users' SCRAM credentials (KIP-554).

use crate::array::Array;
use crate::error_code::ErrorCode;

request!(DescribeUserScramCredentials: DescribeUserScramCredentialsRequest<'a> => DescribeUserScramCredentialsResponse<'r>);

message! {
    versions 0, flexible 0+;

    /// The DescribeUserScramCredentials request body.
    pub struct DescribeUserScramCredentialsRequest<'a> {
        /// The users; null or empty for all.
        users: Option<Array<'a, UserName<'a>>> [0+, nullable 0+],
    }

    /// A user.
    pub struct UserName<'a> {
        /// The user name.
        name: &'a str [0+],
    }
}

message! {
    versions 0, flexible 0+;

    /// The DescribeUserScramCredentials response body.
    pub struct DescribeUserScramCredentialsResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The error message, or null.
        error_message: Option<&'a str> [0+, nullable 0+],
        /// The users.
        results: Array<'a, DescribeUserScramCredentialsResult<'a>> [0+],
    }

    /// A user.
    pub struct DescribeUserScramCredentialsResult<'a> {
        /// The user name.
        user: &'a str [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The error message, or null.
        error_message: Option<&'a str> [0+, nullable 0+],
        /// The user's credentials.
        credential_infos: Array<'a, CredentialInfo> [0+],
    }

    /// The non-secret parameters of a credential.
    pub struct CredentialInfo {
        /// The mechanism: 1 for SCRAM-SHA-256, 2 for SCRAM-SHA-512.
        mechanism: i8 [0+],
        /// The iteration count.
        iterations: i32 [0+],
    }
}
