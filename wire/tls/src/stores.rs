//! Key stores and trust stores: PEM, PKCS#12 and JKS.
//!
//! The format is recognized by content, as Java does for the last two. Only regular files of bounded size are read, and
//! errors never quote their contents, because an administrative client can name the path.

mod java;
mod p521_key;
mod pem;
mod pkcs12;

use std::fmt::Display;
use std::fs::File;
use std::io::{self, Read};
use std::sync::Arc;

use pkcs8::der::asn1::{AnyRef, OctetStringRef};
use pkcs8::der::{Decode, Encode, Tag, TagNumber};
use pkcs8::{ObjectIdentifier, PrivateKeyInfoRef};
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::{CertifiedKey, SigningKey};

use crate::settings::{KEYSTORE_LOCATION, TRUSTSTORE_LOCATION};
use crate::signature::{Curve, PublicKey};
use crate::{Certificate, Settings, SettingsError};

const KEY: &str = "ssl.keystore.key";
const CHAIN: &str = "ssl.keystore.certificate.chain";
const TRUSTED: &str = "ssl.truststore.certificates";
const FILE_BYTES_MAX: u64 = 4 << 20;
const EC_PUBLIC_KEY: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.2.1");

/// The reason why a store is unusable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The contents are truncated or in an unknown format.
    #[error("not a valid PEM, PKCS#12 or JKS store")]
    Malformed,
    /// The store's integrity check failed.
    #[error("wrong store password, or the store is corrupt")]
    StorePassword,
    /// The private key cannot be decrypted.
    #[error("cannot decrypt the private key; check ssl.key.password")]
    KeyPassword,
    /// The encryption scheme is obsolete.
    #[error("unsupported encryption; convert a PEM key with `openssl pkcs8 -topk8`, or a store with keytool")]
    Encryption,
    /// There is no private key.
    #[error("contains no private key")]
    NoKey,
    /// There is no certificate.
    #[error("contains no certificate")]
    NoCertificate,
    /// The private key is unusable.
    #[error(
        "the private key does not match the certificate, or is not RSA (2048 to 4096 bits), ECDSA (P-256, P-384, \
         P-521) or Ed25519"
    )]
    Key,
}

/// The entries of a store. Certificates are in DER.
#[derive(Debug, Default)]
pub struct Store {
    /// Private keys with their chains, leaf first.
    keys: Vec<(PrivateKeyDer<'static>, Vec<Vec<u8>>)>,
    trusted: Vec<Vec<u8>>,
}

/// A private key with its certificate chain.
#[derive(Debug)]
pub struct Identity {
    pub(crate) key: Arc<CertifiedKey>,
    pub(crate) certificate: Certificate,
}

impl Store {
    /// Parses a store in any format. Private keys are skipped where possible unless `key_password` is given, which may be
    /// empty.
    ///
    /// # Errors
    /// If the store is malformed or a password is wrong.
    pub fn parse(bytes: &[u8], password: Option<&str>, key_password: Option<&str>) -> Result<Self, StoreError> {
        match bytes {
            [0xfe, 0xed, 0xfe, 0xed, ..] => java::parse(bytes, password, key_password),
            [0x30, 0x80..=0x84, ..] => pkcs12::parse(bytes, password.or(key_password).unwrap_or_default()),
            _ => pem::parse(&String::from_utf8_lossy(bytes), key_password),
        }
    }

    /// Returns the first usable private key.
    ///
    /// # Errors
    /// If there is none.
    pub fn identity(&self) -> Result<Identity, StoreError> {
        let identities = self.keys.iter().map(|(key, chain)| Identity::new(key, chain));
        identities.reduce(|first, next| first.or_else(|error| next.or(Err(error)))).unwrap_or(Err(StoreError::NoKey))
    }
}

impl Identity {
    fn new(key: &PrivateKeyDer<'_>, chain: &[Vec<u8>]) -> Result<Self, StoreError> {
        let leaf = chain.first().ok_or(StoreError::NoCertificate)?;
        let certificate = Certificate::parse(leaf).map_err(|_| StoreError::Malformed)?;
        let key = signing_key(key, &certificate).ok_or(StoreError::Key)?;
        let chain = chain.iter().map(|der| der.clone().into()).collect();
        Ok(Self { key: Arc::new(CertifiedKey::new(chain, key)), certificate })
    }
}

/// Loads a private key, if it is supported and belongs to the certificate.
fn signing_key(key: &PrivateKeyDer<'_>, certificate: &Certificate) -> Option<Arc<dyn SigningKey>> {
    let fields = certificate.fields();
    let completed = with_public_key(key, &fields.public_key().subject_public_key.data);
    let key = completed.as_ref().unwrap_or(key);
    if let PublicKey::Ecdsa(Curve::P521, point) = certificate.public_key()? {
        return Some(Arc::new(p521_key::P521Key::new(scalar(key.secret_der())?, &point)?));
    }

    let key = any_supported_type(key).ok()?;
    // `CertifiedKey::keys_match` rejects version 1 certificates.
    let is_match = *key.public_key()? == *fields.public_key().raw;
    is_match.then_some(key)
}

/// Returns the secret of an elliptic curve key (RFC 5915).
fn scalar(der: &[u8]) -> Option<&[u8]> {
    let fields = Vec::<AnyRef<'_>>::from_der(der).ok()?;
    Some(fields.get(1)?.decode_as::<&OctetStringRef>().ok()?.as_bytes())
}

/// Adds the public key to an elliptic curve key (RFC 5915). Java omits it, but ring requires and verifies it.
fn with_public_key(key: &PrivateKeyDer<'_>, public_key: &[u8]) -> Option<PrivateKeyDer<'static>> {
    let info = PrivateKeyInfoRef::from_der(key.secret_der()).ok().filter(|it| it.algorithm.oid == EC_PUBLIC_KEY)?;
    let scalar = scalar(info.private_key.as_bytes())?;
    let padding = vec![0; (public_key.len() / 2).checked_sub(scalar.len())?];
    let fields = [
        encode(Tag::Integer, &[&[1]])?,
        encode(Tag::OctetString, &[&padding, scalar])?,
        encode(explicit(1), &[&encode(Tag::BitString, &[&[0], public_key])?])?,
    ];
    Some(PrivateKeyDer::Sec1(encode(Tag::Sequence, &[&fields.concat()])?.into()))
}

/// Encodes a DER value whose contents are the concatenated `parts`.
fn encode(tag: Tag, parts: &[&[u8]]) -> Option<Vec<u8>> {
    AnyRef::new(tag, &parts.concat()).and_then(|value| value.to_der()).ok()
}

fn explicit(number: u32) -> Tag {
    Tag::ContextSpecific { constructed: true, number: TagNumber(number) }
}

/// Loads the key of `ssl.keystore.*`, if one is configured.
///
/// # Errors
/// If the store is unreadable or has no usable key.
pub fn identity(settings: &Settings) -> Result<Option<Identity>, SettingsError> {
    let password = settings.get("ssl.keystore.password");
    let key_password = settings.get("ssl.key.password").or(password).unwrap_or_default();
    let parse = |bytes: &[u8]| Store::parse(bytes, password, Some(key_password))?.identity().map(Some);
    match (settings.get(KEY), settings.get(CHAIN), settings.get(KEYSTORE_LOCATION)) {
        (None, None, None) => Ok(None),
        (None, None, Some(path)) => load(KEYSTORE_LOCATION, path, parse),
        (Some(key), Some(chain), None) => {
            parse([key, chain].concat().as_bytes()).map_err(|it| SettingsError::new(KEY, it))
        }
        (_, _, Some(_)) => Err(SettingsError::new(KEYSTORE_LOCATION, format!("conflicts with {KEY} and {CHAIN}"))),
        (_, _, None) => Err(SettingsError::new(KEY, format!("must be set together with {CHAIN}"))),
    }
}

/// Loads the certificates of `ssl.truststore.*`, if any are configured.
///
/// # Errors
/// If the store is unreadable or empty.
pub fn trusted_certificates(settings: &Settings) -> Result<Option<Vec<Certificate>>, SettingsError> {
    let parse = |bytes: &[u8]| {
        let store = Store::parse(bytes, settings.get("ssl.truststore.password"), None)?;
        let certificates: Vec<_> = store.trusted.iter().filter_map(|der| Certificate::parse(der).ok()).collect();
        if certificates.is_empty() { Err(StoreError::NoCertificate) } else { Ok(Some(certificates)) }
    };
    match (settings.get(TRUSTED), settings.get(TRUSTSTORE_LOCATION)) {
        (None, None) => Ok(None),
        (None, Some(path)) => load(TRUSTSTORE_LOCATION, path, parse),
        (Some(text), None) => parse(text.as_bytes()).map_err(|error| SettingsError::new(TRUSTED, error)),
        (Some(_), Some(_)) => Err(SettingsError::new(TRUSTSTORE_LOCATION, format!("conflicts with {TRUSTED}"))),
    }
}

/// Returns the operating system's trusted certificates.
pub(crate) fn system_certificates() -> Vec<Certificate> {
    rustls_native_certs::load_native_certs().certs.iter().filter_map(|der| Certificate::parse(der).ok()).collect()
}

pub(crate) fn load<T, E: Display>(
    key: &'static str,
    path: &str,
    parse: impl Fn(&[u8]) -> Result<T, E>,
) -> Result<T, SettingsError> {
    let bytes = read(path).map_err(|error| SettingsError::new(key, format!("cannot read {path}: {error}")))?;
    parse(&bytes).map_err(|error| SettingsError::new(key, format!("{path}: {error}")))
}

fn read(path: &str) -> io::Result<Vec<u8>> {
    // Opening a named pipe would block.
    let metadata = std::fs::metadata(path)?;
    if !metadata.is_file() || metadata.len() > FILE_BYTES_MAX {
        return Err(io::Error::other(format!("not a regular file of at most {} MiB", FILE_BYTES_MAX >> 20)));
    }
    let mut bytes = Vec::new();
    File::open(path)?.take(metadata.len()).read_to_end(&mut bytes)?;
    Ok(bytes)
}
