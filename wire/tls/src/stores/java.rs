//! JKS stores.
//!
//! Only the key decryption comes from the `jks` crate. Its reader requires the store password, which is optional for a
//! trust store, accepts only ASCII passwords, and allocates by declared lengths.

use pkcs8::der::asn1::{AnyRef, OctetStringRef};
use pkcs8::der::{Decode, Tag, Tagged};
use pkcs8::{AlgorithmIdentifierRef, ObjectIdentifier};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA1_OUTPUT_LEN, digest};
use rustls::pki_types::PrivateKeyDer;

use super::{Store, StoreError};
use jks::common::{PRIVATE_KEY_TAG, TRUSTED_CERT_TAG, VERSION_02, WHITENER_MESSAGE};

const KEY_PROTECTOR: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.4.1.42.2.17.1.1");
const MAGIC_BYTES: usize = 4;
const TIMESTAMP_BYTES: usize = 8;

pub(super) fn parse(bytes: &[u8], password: Option<&str>, key_password: Option<&str>) -> Result<Store, StoreError> {
    let (contents, checksum) = bytes.split_last_chunk::<SHA1_OUTPUT_LEN>().ok_or(StoreError::Malformed)?;
    if let Some(password) = password
        && digest(&SHA1_FOR_LEGACY_USE_ONLY, &[&utf16(password), WHITENER_MESSAGE, contents].concat()).as_ref()
            != checksum
    {
        return Err(StoreError::StorePassword);
    }
    let mut reader = Reader(contents);
    let mut store = Store::default();
    reader.take(MAGIC_BYTES)?;
    if reader.number(4)? != VERSION_02 {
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

fn decrypt_key(der: &[u8], password: &str) -> Result<PrivateKeyDer<'static>, StoreError> {
    // The crate expects a well-formed structure.
    let is_well_formed = Vec::<AnyRef<'_>>::from_der(der).is_ok_and(|fields| {
        let [algorithm, data] = fields[..] else { return false };
        algorithm.tag() == Tag::Sequence
            && algorithm.decode_as::<AlgorithmIdentifierRef<'_>>().is_ok_and(|it| it.oid == KEY_PROTECTOR)
            && data.decode_as::<&OctetStringRef>().is_ok()
    });
    if !is_well_formed {
        return Err(StoreError::Malformed);
    }
    let key = jks::keyprotector::decrypt(der, &utf16(password), <[u8]>::to_vec).map_err(|_| StoreError::KeyPassword)?;
    Ok(PrivateKeyDer::Pkcs8(key.into()))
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
