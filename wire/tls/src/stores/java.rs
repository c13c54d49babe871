//! JKS stores.
//!
//! As in Java, a trust store can be read without its password, and a password may have any characters.

use pkcs8::der::Decode;
use pkcs8::der::asn1::{AnyRef, OctetStringRef};
use pkcs8::{AlgorithmIdentifierRef, ObjectIdentifier};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA1_OUTPUT_LEN, digest};
use rustls::pki_types::PrivateKeyDer;

use super::{Store, StoreError};

const KEY_PROTECTOR: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.4.1.42.2.17.1.1");
const FORMAT_VERSION: u32 = 2;
const PRIVATE_KEY_TAG: u32 = 1;
const TRUSTED_CERT_TAG: u32 = 2;
/// The format puts this text between the password and the contents when it computes the checksum.
const CHECKSUM_SALT: &[u8] = b"Mighty Aphrodite";
const MAGIC_BYTES: usize = 4;
const TIMESTAMP_BYTES: usize = 8;

pub(super) fn parse(bytes: &[u8], password: Option<&str>, key_password: Option<&str>) -> Result<Store, StoreError> {
    let (contents, checksum) = bytes.split_last_chunk::<SHA1_OUTPUT_LEN>().ok_or(StoreError::Malformed)?;
    if let Some(password) = password
        && sha1(&[&utf16(password), CHECKSUM_SALT, contents]) != *checksum
    {
        return Err(StoreError::StorePassword);
    }
    let mut reader = Reader(contents);
    let mut store = Store::default();
    reader.take(MAGIC_BYTES)?;
    if reader.number(4)? != FORMAT_VERSION {
        return Err(StoreError::Malformed);
    }
    let mut key_error = None;
    for _ in 0..reader.number(4)? {
        let tag = reader.number(4)?;
        let _alias = reader.field(2)?;
        let _created = reader.take(TIMESTAMP_BYTES)?;
        match tag {
            TRUSTED_CERT_TAG => store.trusted.push(reader.certificate()?),
            PRIVATE_KEY_TAG => {
                let key = reader.field(4)?;
                let chain = (0..reader.number(4)?).map(|_| reader.certificate()).collect::<Result<Vec<_>, _>>()?;
                store.trusted.extend(chain.first().cloned());
                match key_password.map(|password| decrypt_key(key, password)) {
                    Some(Ok(key)) => store.keys.push((key, chain)),
                    Some(Err(error)) => key_error = Some(error),
                    None => {}
                }
            }
            _ => return Err(StoreError::Malformed),
        }
    }

    // A key that cannot be decrypted is an error only if no other key is usable.
    match key_error {
        Some(error) if store.keys.is_empty() => Err(error),
        _ => Ok(store),
    }
}

/// Decrypts a key entry, which holds a salt, the encrypted PKCS #8 key, and a hash of the password and the key.
fn decrypt_key(der: &[u8], password: &str) -> Result<PrivateKeyDer<'static>, StoreError> {
    let entry = protected_data(der).ok_or(StoreError::Malformed)?;
    let (salt, rest) = entry.split_first_chunk::<SHA1_OUTPUT_LEN>().ok_or(StoreError::Malformed)?;
    let (encrypted, checksum) = rest.split_last_chunk::<SHA1_OUTPUT_LEN>().ok_or(StoreError::Malformed)?;

    // Each block of the key stream is the hash of the password and the previous block.
    let password = utf16(password);
    let mut block = *salt;
    let mut key = encrypted.to_vec();
    for chunk in key.chunks_mut(SHA1_OUTPUT_LEN) {
        block = sha1(&[&password, &block]);
        for (byte, mask) in chunk.iter_mut().zip(block) {
            *byte ^= mask;
        }
    }

    if sha1(&[&password, &key]) != *checksum {
        return Err(StoreError::KeyPassword);
    }
    Ok(PrivateKeyDer::Pkcs8(key.into()))
}

/// Returns the data of an `EncryptedPrivateKeyInfo` (RFC 5208), if its algorithm is that of JKS.
fn protected_data(der: &[u8]) -> Option<&[u8]> {
    let fields = Vec::<AnyRef<'_>>::from_der(der).ok()?;
    let [algorithm, data] = fields[..] else { return None };
    if algorithm.decode_as::<AlgorithmIdentifierRef<'_>>().ok()?.oid != KEY_PROTECTOR {
        return None;
    }
    Some(data.decode_as::<&OctetStringRef>().ok()?.as_bytes())
}

fn sha1(parts: &[&[u8]]) -> [u8; SHA1_OUTPUT_LEN] {
    let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, &parts.concat());
    hash.as_ref().try_into().expect("SHA-1 has a fixed length")
}

fn utf16(password: &str) -> Vec<u8> {
    password.encode_utf16().flat_map(u16::to_be_bytes).collect()
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, count: usize) -> Result<&'a [u8], StoreError> {
        self.0.split_off(..count).ok_or(StoreError::Malformed)
    }

    /// Reads a big-endian number of `width` bytes.
    fn number(&mut self, width: usize) -> Result<u32, StoreError> {
        Ok(self.take(width)?.iter().fold(0, |number, byte| number << 8 | u32::from(*byte)))
    }

    /// Reads bytes that follow a length of `width` bytes.
    fn field(&mut self, width: usize) -> Result<&'a [u8], StoreError> {
        let length = self.number(width)?;
        self.take(length as usize)
    }

    fn certificate(&mut self) -> Result<Vec<u8>, StoreError> {
        let _type = self.field(2)?;
        Ok(self.field(4)?.to_vec())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Made by this command, with `RSA` and then `EC` as `$a`:
    ///
    /// ```text
    /// keytool -genkeypair -storetype JKS -keystore keytool.jks -storepass store-secret \
    ///     -keyalg $a -alias $a -dname CN=$a -keypass $a-sécret
    /// ```
    const STORE: &[u8] = include_bytes!("../../fixtures/keytool.jks");
    const PASSWORD: Option<&str> = Some("store-secret");

    #[test]
    fn each_password_decrypts_its_own_key() {
        for name in ["RSA", "EC"] {
            let store = Store::parse(STORE, PASSWORD, Some(&format!("{name}-sécret"))).unwrap();
            assert_eq!(store.keys.len(), 1);

            // An identity requires that the key matches the certificate.
            assert_eq!(store.identity().unwrap().certificate.subject(), format!("CN={name}"));
        }
    }

    #[test]
    fn wrong_passwords_are_told_apart() {
        for wrong in ["RSA-secret", "store-secret", ""] {
            assert_eq!(Store::parse(STORE, PASSWORD, Some(wrong)).err(), Some(StoreError::KeyPassword));
        }
        assert_eq!(Store::parse(STORE, Some("wrong"), Some("RSA-sécret")).err(), Some(StoreError::StorePassword));
    }

    #[test]
    fn certificates_need_no_password() {
        let store = Store::parse(STORE, None, None).unwrap();
        assert_eq!((store.trusted.len(), store.keys.len()), (2, 0));
    }
}
