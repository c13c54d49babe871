//! AlterUserScramCredentials: sets and deletes users' SCRAM credentials (KIP-554).

use crate::array::Array;
use crate::error_code::ErrorCode;

request!(AlterUserScramCredentials: AlterUserScramCredentialsRequest<'a> => AlterUserScramCredentialsResponse<'r>);

message! {
    versions 0, flexible 0+;

    /// The AlterUserScramCredentials request body.
    pub struct AlterUserScramCredentialsRequest<'a> {
        /// The credentials to delete.
        deletions: Array<'a, ScramCredentialDeletion<'a>> [0+],
        /// The credentials to create or replace.
        upsertions: Array<'a, ScramCredentialUpsertion<'a>> [0+],
    }

    /// A credential to delete.
    pub struct ScramCredentialDeletion<'a> {
        /// The user name.
        name: &'a str [0+],
        /// The mechanism: 1 for SCRAM-SHA-256, 2 for SCRAM-SHA-512.
        mechanism: i8 [0+],
    }

    /// A credential to create or replace.
    pub struct ScramCredentialUpsertion<'a> {
        /// The user name.
        name: &'a str [0+],
        /// The mechanism: 1 for SCRAM-SHA-256, 2 for SCRAM-SHA-512.
        mechanism: i8 [0+],
        /// The PBKDF2 iteration count.
        iterations: i32 [0+],
        /// A random salt.
        salt: &'a [u8] [0+],
        /// The result of PBKDF2.
        salted_password: &'a [u8] [0+],
    }
}

message! {
    versions 0, flexible 0+;

    /// The AlterUserScramCredentials response body.
    pub struct AlterUserScramCredentialsResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+],
        /// One result per user.
        results: Array<'a, AlterUserScramCredentialsResult<'a>> [0+],
    }

    /// The result for one user.
    pub struct AlterUserScramCredentialsResult<'a> {
        /// The user name.
        user: &'a str [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The error message, or null.
        error_message: Option<&'a str> [0+, nullable 0+],
    }
}
