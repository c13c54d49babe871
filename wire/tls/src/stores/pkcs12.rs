//! PKCS#12 stores (RFC 7292) and encrypted PKCS#8 keys.

use p12_keystore::error::Error;
use p12_keystore::{CertificateBag, Pkcs12Archive, PrivateKeyBag};
use pkcs8::ObjectIdentifier;
use pkcs8::der::{Encode, Tag};
use rustls::pki_types::PrivateKeyDer;

use super::{Store, StoreError, encode, explicit};

const DATA: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.7.1");
const SHROUDED_KEY_BAG: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.12.10.1.2");
const CHAIN_LENGTH_MAX: usize = 10;

pub(super) fn parse(bytes: &[u8], password: &str) -> Result<Store, StoreError> {
    let Pkcs12Archive { keys, certs, .. } =
        Pkcs12Archive::from_pkcs12(bytes, password).map_err(|error| match error {
            Error::DerError(_) | Error::InvalidVersion => StoreError::Malformed,
            Error::UnsupportedEncryptionScheme => StoreError::Encryption,
            _ => StoreError::StorePassword,
        })?;
    let der = |bag: &CertificateBag| bag.cert.as_der().to_vec();
    let issuer = |bag: &&CertificateBag| {
        certs.iter().find(|it| it.cert.subject() == bag.cert.issuer() && bag.cert.subject() != bag.cert.issuer())
    };
    let chain = |key: &PrivateKeyBag| {
        let leaf = certs.iter().find(|it| it.local_key_id.as_ref() == key.local_key_id.as_ref().map(|id| &id.0));
        std::iter::successors(leaf, issuer).take(CHAIN_LENGTH_MAX).map(der).collect()
    };
    // As in Java, the issuers of a key's certificate are not trusted. OpenSSL marks no certificate as trusted.
    let is_trusted = |bag: &&CertificateBag| bag.trusted || bag.local_key_id.is_some() || keys.is_empty();
    Ok(Store {
        keys: keys.iter().map(|key| (private_key(key), chain(key))).collect(),
        trusted: certs.iter().filter(is_trusted).map(der).collect(),
    })
}

/// Decrypts an `EncryptedPrivateKeyInfo` by reading it as the only entry of a store. Unlike the `pkcs8` crate alone, this
/// supports `PBE-SHA1-3DES`, which is common with Kafka, and limits the iteration count.
pub(super) fn decrypt_key(encrypted: &[u8], password: &str) -> Result<PrivateKeyDer<'static>, StoreError> {
    let typed = |oid: ObjectIdentifier, value: &[u8]| {
        encode(Tag::Sequence, &[&oid.to_der().ok()?, &encode(explicit(0), &[value])?])
    };
    let data = |item: Vec<u8>| typed(DATA, &encode(Tag::OctetString, &[&encode(Tag::Sequence, &[&item])?])?);
    let contents = typed(SHROUDED_KEY_BAG, encrypted).and_then(data).and_then(data);
    let store = contents.and_then(|it| encode(Tag::Sequence, &[&encode(Tag::Integer, &[&[3]])?, &it]));
    match Pkcs12Archive::from_pkcs12(&store.ok_or(StoreError::Malformed)?, password) {
        Ok(archive) => archive.keys.first().map(private_key).ok_or(StoreError::NoKey),
        Err(Error::UnsupportedEncryptionScheme) => Err(StoreError::Encryption),
        Err(_) => Err(StoreError::KeyPassword),
    }
}

fn private_key(bag: &PrivateKeyBag) -> PrivateKeyDer<'static> {
    PrivateKeyDer::Pkcs8(bag.key.as_der().to_vec().into())
}
