//! Admin requests for SCRAM users (KIP-554).
//!
//! As in [`crate::admin`], each operation is a pure request builder and response decoder.

use corelog_wire::api::alter_user_scram_credentials::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, ScramCredentialDeletion,
    ScramCredentialUpsertion,
};
use corelog_wire::api::describe_user_scram_credentials::{
    DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
};
use corelog_wire::api_key::ApiKey;
use corelog_wire::decoder::DecodeError;
use corelog_wire::frame::encode_request;
use corelog_wire::sasl::scram::{ScramHash, printable};

use crate::admin::ApiError;
use crate::call::Call;
use crate::connection::Response;

/// One SCRAM credential of a user.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct UserCredential {
    /// The user name.
    pub user: String,
    /// The mechanism's hash function.
    pub hash: ScramHash,
    /// The PBKDF2 iteration count.
    pub iterations: u32,
}

/// Builds a request for the credentials of all users.
pub fn list_users() -> Call {
    let request = || DescribeUserScramCredentialsRequest { users: None };
    Call::new(ApiKey::DescribeUserScramCredentials, move |header| encode_request(header, &request()))
}

/// Decodes the response to [`list_users`], sorted.
pub fn decode_list_users(response: &Response) -> Result<Result<Vec<UserCredential>, ApiError>, DecodeError> {
    let response: DescribeUserScramCredentialsResponse<'_> = response.decode()?;
    let mut credentials = Vec::new();
    for result in response.results {
        for info in result.credential_infos {
            let Some(hash) = ScramHash::from_code(info.mechanism) else { continue };
            let iterations = info.iterations.unsigned_abs();
            credentials.push(UserCredential { user: result.user.to_owned(), hash, iterations });
        }
    }
    credentials.sort();
    Ok(ApiError::read(response.error_code, response.error_message).map(|()| credentials))
}

/// Builds a request that creates or replaces a credential. The salt comes from `random`; the password is not sent.
pub fn set_credential(credential: UserCredential, password: &[u8], random: [u8; 32]) -> Call {
    let UserCredential { user, hash, iterations } = credential;
    let salt = printable(random).into_bytes();
    let salted = hash.salt_password(password, &salt, iterations);
    let call = Call::new(ApiKey::AlterUserScramCredentials, move |header| {
        let upsertions = [ScramCredentialUpsertion {
            name: &user,
            mechanism: hash as i8,
            iterations: iterations.cast_signed(),
            salt: &salt,
            salted_password: salted.expose(),
        }];
        let request = AlterUserScramCredentialsRequest { upsertions: (&upsertions).into(), ..Default::default() };
        encode_request(header, &request)
    });
    call.mutating()
}

/// Builds a request that deletes a credential.
pub fn delete_credential(user: String, hash: ScramHash) -> Call {
    let call = Call::new(ApiKey::AlterUserScramCredentials, move |header| {
        let deletions = [ScramCredentialDeletion { name: &user, mechanism: hash as i8 }];
        let request = AlterUserScramCredentialsRequest { deletions: (&deletions).into(), ..Default::default() };
        encode_request(header, &request)
    });
    call.mutating()
}

/// Decodes the response to [`set_credential`] or [`delete_credential`].
pub fn decode_change(response: &Response) -> Result<Result<(), ApiError>, DecodeError> {
    let response: AlterUserScramCredentialsResponse<'_> = response.decode()?;
    Ok(response.results.iter().try_for_each(|result| ApiError::read(result.error_code, result.error_message)))
}
