//! Encoding of a [`CredentialRecord`]: a tag, then its fields. `bytes` are encoded like a string.
//!
//! ```text
//! 1 set SCRAM         string user, credential
//!   credential        u8 mechanism, u32 iterations, bytes salt, bytes stored key, bytes server key
//! 2 remove SCRAM      string user, u8 mechanism
//! 3 initial user      string user, u32 count, credentials
//! 4 decoy key         bytes key
//! 5 create token      string id, string owner, string requester, u32 count, string renewers, i64 issued, i64 expiry,
//!                     i64 max
//! 6 set token expiry  string id, i64 expiry
//! 7 remove token      string id
//! ```

use alloc::string::String;
use alloc::vec::Vec;

use corelog_wire::sasl::SecretBytes;
use corelog_wire::sasl::scram::{ScramCredential, ScramHash};

use super::{DecodeError, EncodeError, Reader, put_count, put_string};
use crate::{CredentialRecord, DelegationToken};

/// Minimum encoded credential size: mechanism, iterations and three lengths.
const CREDENTIAL_BYTES_MIN: usize = 11;

pub(super) fn encode(record: &CredentialRecord, out: &mut Vec<u8>) -> Result<(), EncodeError> {
    let mut begin = |tag, name: &String| {
        out.push(tag);
        put_string(out, name)
    };
    match record {
        CredentialRecord::SetScram(user, credential) => {
            begin(1, user)?;
            put_credential(out, credential)?;
        }
        CredentialRecord::RemoveScram(user, hash) => {
            begin(2, user)?;
            out.push(*hash as u8);
        }
        CredentialRecord::InitialUser(user, credentials) => {
            begin(3, user)?;
            put_count(out, credentials.len());
            for credential in credentials {
                put_credential(out, credential)?;
            }
        }
        CredentialRecord::DecoyKey(key) => {
            out.push(4);
            put_secret(out, key)?;
        }
        CredentialRecord::CreateToken(token) => {
            begin(5, &token.id)?;
            put_string(out, &token.owner)?;
            put_string(out, &token.requester)?;
            put_count(out, token.renewers.len());
            for renewer in &token.renewers {
                put_string(out, renewer)?;
            }
            out.extend([token.issued_ms, token.expiry_ms, token.max_ms].into_iter().flat_map(i64::to_le_bytes));
        }
        CredentialRecord::SetTokenExpiry(id, expiry_ms) => {
            begin(6, id)?;
            out.extend_from_slice(&expiry_ms.to_le_bytes());
        }
        CredentialRecord::RemoveToken(id) => begin(7, id)?,
    }
    Ok(())
}

fn put_credential(out: &mut Vec<u8>, credential: &ScramCredential) -> Result<(), EncodeError> {
    let ScramCredential { hash, iterations, salt, stored_key, server_key } = credential;
    out.push(*hash as u8);
    out.extend_from_slice(&iterations.to_le_bytes());
    put_secret(out, salt)?;
    put_secret(out, stored_key)?;
    put_secret(out, server_key)
}

fn put_secret(out: &mut Vec<u8>, secret: &SecretBytes) -> Result<(), EncodeError> {
    let length = u16::try_from(secret.expose().len()).map_err(|_| EncodeError::StringTooLong)?;
    out.extend_from_slice(&length.to_le_bytes());
    out.extend_from_slice(secret.expose());
    Ok(())
}

pub(super) fn decode(fields: &mut Reader<'_>) -> Result<CredentialRecord, DecodeError> {
    let time = |fields: &mut Reader<'_>| fields.array().map(i64::from_le_bytes);
    Ok(match fields.u8()? {
        1 => CredentialRecord::SetScram(fields.string()?, credential(fields)?),
        2 => CredentialRecord::RemoveScram(fields.string()?, hash(fields)?),
        3 => CredentialRecord::InitialUser(fields.string()?, fields.list(CREDENTIAL_BYTES_MIN, credential)?),
        4 => CredentialRecord::DecoyKey(secret(fields)?),
        5 => CredentialRecord::CreateToken(DelegationToken {
            id: fields.string()?,
            owner: fields.string()?,
            requester: fields.string()?,
            renewers: fields.list(size_of::<u16>(), Reader::string)?,
            issued_ms: time(fields)?,
            expiry_ms: time(fields)?,
            max_ms: time(fields)?,
        }),
        6 => CredentialRecord::SetTokenExpiry(fields.string()?, time(fields)?),
        7 => CredentialRecord::RemoveToken(fields.string()?),
        tag => return Err(DecodeError::InvalidFlag(tag)),
    })
}

fn credential(fields: &mut Reader<'_>) -> Result<ScramCredential, DecodeError> {
    Ok(ScramCredential {
        hash: hash(fields)?,
        iterations: fields.u32()?,
        salt: secret(fields)?,
        stored_key: secret(fields)?,
        server_key: secret(fields)?,
    })
}

fn hash(fields: &mut Reader<'_>) -> Result<ScramHash, DecodeError> {
    let code = fields.u8()?;
    ScramHash::from_code(code.cast_signed()).ok_or(DecodeError::InvalidFlag(code))
}

fn secret(fields: &mut Reader<'_>) -> Result<SecretBytes, DecodeError> {
    let length = usize::from(fields.u16()?);
    fields.take(length).map(SecretBytes::new)
}
