//! Verification of the signatures of certificates, handshakes and OAuth tokens.
//!
//! ring verifies the combinations of keys and hashes that are common on the public web. The RustCrypto crates, which are
//! slower, verify the others that Java accepts.

use std::ops::RangeInclusive;

use p521::ecdsa::signature::hazmat::PrehashVerifier;
use ring::signature::{self as fast, RsaPublicKeyComponents, UnparsedPublicKey};
use rsa::{BoxedUint, Pkcs1v15Sign, Pss};
use sha1::Sha1;
use sha2::digest::const_oid::AssociatedOid;
use sha2::digest::{Digest, FixedOutputReset};
use sha2::{Sha256, Sha384, Sha512};
use x509_parser::asn1_rs::{FromDer, Oid};
use x509_parser::public_key::RSAPublicKey;
use x509_parser::signature_algorithm::RsaSsaPssParams;
use x509_parser::x509::{AlgorithmIdentifier, SubjectPublicKeyInfo};

use crate::der::dotted;

/// The sizes of RSA keys that Java accepts by default.
const RSA_BITS: RangeInclusive<usize> = 1024..=16384;
const RSA_PSS: &str = "1.2.840.113549.1.1.10";
const MGF1: &str = "1.2.840.113549.1.1.8";

/// A hash function.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants are standard names")]
pub enum Hash {
    Sha1,
    Sha256,
    Sha384,
    Sha512,
}

impl Hash {
    /// Returns the length of a digest in bytes.
    pub const fn bytes(self) -> usize {
        match self {
            Self::Sha1 => 20,
            Self::Sha256 => 32,
            Self::Sha384 => 48,
            Self::Sha512 => 64,
        }
    }

    /// Hashes `message`.
    pub fn digest(self, message: &[u8]) -> Vec<u8> {
        let algorithm = match self {
            Self::Sha1 => &ring::digest::SHA1_FOR_LEGACY_USE_ONLY,
            Self::Sha256 => &ring::digest::SHA256,
            Self::Sha384 => &ring::digest::SHA384,
            Self::Sha512 => &ring::digest::SHA512,
        };
        ring::digest::digest(algorithm, message).as_ref().to_vec()
    }

    fn from_oid(oid: &Oid<'_>) -> Option<Self> {
        match dotted(oid).as_str() {
            "1.3.14.3.2.26" => Some(Self::Sha1),
            "2.16.840.1.101.3.4.2.1" => Some(Self::Sha256),
            "2.16.840.1.101.3.4.2.2" => Some(Self::Sha384),
            "2.16.840.1.101.3.4.2.3" => Some(Self::Sha512),
            _ => None,
        }
    }
}

/// A NIST curve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants are standard names")]
pub enum Curve {
    P256,
    P384,
    P521,
}

impl Curve {
    /// Returns the length of a coordinate in bytes.
    pub const fn bytes(self) -> usize {
        match self {
            Self::P256 => 32,
            Self::P384 => 48,
            Self::P521 => 66,
        }
    }
}

/// A signature algorithm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Algorithm {
    /// RSASSA-PKCS1-v1_5 (RFC 8017).
    RsaPkcs1(Hash),
    /// RSASSA-PSS with a salt of this many bytes. MGF1 uses the same hash.
    RsaPss(Hash, usize),
    /// ECDSA with a signature in DER, as in X.509 and TLS.
    EcdsaDer(Hash),
    /// ECDSA with a signature of two integers of fixed length, as in JWS.
    EcdsaFixed(Hash),
    /// Ed25519 (RFC 8032).
    Ed25519,
}

impl Algorithm {
    /// Returns RSASSA-PSS with a salt as long as the digest, as in TLS and JWS.
    pub const fn rsa_pss(hash: Hash) -> Self {
        Self::RsaPss(hash, hash.bytes())
    }

    /// Returns `None` for an unsupported algorithm.
    pub(crate) fn from_x509(identifier: &AlgorithmIdentifier<'_>) -> Option<Self> {
        match dotted(&identifier.algorithm).as_str() {
            "1.2.840.113549.1.1.5" => Some(Self::RsaPkcs1(Hash::Sha1)),
            "1.2.840.113549.1.1.11" => Some(Self::RsaPkcs1(Hash::Sha256)),
            "1.2.840.113549.1.1.12" => Some(Self::RsaPkcs1(Hash::Sha384)),
            "1.2.840.113549.1.1.13" => Some(Self::RsaPkcs1(Hash::Sha512)),
            "1.2.840.10045.4.1" => Some(Self::EcdsaDer(Hash::Sha1)),
            "1.2.840.10045.4.3.2" => Some(Self::EcdsaDer(Hash::Sha256)),
            "1.2.840.10045.4.3.3" => Some(Self::EcdsaDer(Hash::Sha384)),
            "1.2.840.10045.4.3.4" => Some(Self::EcdsaDer(Hash::Sha512)),
            "1.3.101.112" => Some(Self::Ed25519),
            RSA_PSS => {
                let parameters = RsaSsaPssParams::try_from(identifier.parameters.as_ref()?).ok()?;
                let hash = Hash::from_oid(parameters.hash_algorithm_oid())?;
                let mask = parameters.mask_gen_algorithm().ok()?;
                let salt_bytes = parameters.salt_length() as usize;
                let is_supported = dotted(&mask.mgf) == MGF1
                    && Hash::from_oid(&mask.hash) == Some(hash)
                    && parameters.trailer_field() == 1
                    && salt_bytes <= RSA_BITS.end() / 8;
                is_supported.then_some(Self::RsaPss(hash, salt_bytes))
            }
            _ => None,
        }
    }

    pub(crate) fn uses_sha1(self) -> bool {
        match self {
            Self::RsaPkcs1(hash) | Self::RsaPss(hash, _) | Self::EcdsaDer(hash) | Self::EcdsaFixed(hash) => {
                hash == Hash::Sha1
            }
            Self::Ed25519 => false,
        }
    }
}

/// An RSA public key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RsaKey {
    /// Big-endian, without leading zeros.
    modulus: Vec<u8>,
    exponent: Vec<u8>,
}

impl RsaKey {
    /// Creates a key from big-endian integers, which may have leading zeros.
    pub fn new(modulus: &[u8], exponent: &[u8]) -> Self {
        let trim = |integer: &[u8]| integer.iter().copied().skip_while(|byte| *byte == 0).collect();
        Self { modulus: trim(modulus), exponent: trim(exponent) }
    }

    /// Returns the size of the modulus in bits.
    pub fn bits(&self) -> usize {
        self.modulus.len() * 8 - self.modulus.first().map_or(0, |byte| byte.leading_zeros() as usize)
    }

    /// Verifies with PSS padding if `salt_bytes` is given.
    fn verify(&self, hash: Hash, salt_bytes: Option<usize>, message: &[u8], signature: &[u8]) -> bool {
        if !RSA_BITS.contains(&self.bits()) || signature.len() != self.modulus.len() {
            return false;
        }

        let parameters = match (hash, salt_bytes) {
            (Hash::Sha256, None) => Some(&fast::RSA_PKCS1_2048_8192_SHA256),
            (Hash::Sha384, None) => Some(&fast::RSA_PKCS1_2048_8192_SHA384),
            (Hash::Sha512, None) => Some(&fast::RSA_PKCS1_2048_8192_SHA512),
            (Hash::Sha256, Some(32)) => Some(&fast::RSA_PSS_2048_8192_SHA256),
            (Hash::Sha384, Some(48)) => Some(&fast::RSA_PSS_2048_8192_SHA384),
            (Hash::Sha512, Some(64)) => Some(&fast::RSA_PSS_2048_8192_SHA512),
            _ => None,
        };
        if let Some(parameters) = parameters
            && (2048..=8192).contains(&self.bits())
        {
            let key = RsaPublicKeyComponents { n: &self.modulus, e: &self.exponent };
            return key.verify(parameters, message, signature).is_ok();
        }

        let digest = hash.digest(message);
        match hash {
            Hash::Sha1 => self.verify_digest::<Sha1>(salt_bytes, &digest, signature),
            Hash::Sha256 => self.verify_digest::<Sha256>(salt_bytes, &digest, signature),
            Hash::Sha384 => self.verify_digest::<Sha384>(salt_bytes, &digest, signature),
            Hash::Sha512 => self.verify_digest::<Sha512>(salt_bytes, &digest, signature),
        }
    }

    fn verify_digest<D>(&self, salt_bytes: Option<usize>, digest: &[u8], signature: &[u8]) -> bool
    where
        D: Digest + FixedOutputReset + AssociatedOid,
    {
        if self.exponent.is_empty() {
            return false;
        }
        let [modulus, exponent] = [&self.modulus, &self.exponent].map(|it| BoxedUint::from_be_slice_vartime(it));
        let Ok(key) = rsa::PublicKey::new_with_size_limits(modulus, exponent, RSA_BITS) else { return false };
        match salt_bytes {
            Some(salt_bytes) => key.verify(Pss::<D>::new_with_salt(salt_bytes), digest, signature).is_ok(),
            None => key.verify(Pkcs1v15Sign::new::<D>(), digest, signature).is_ok(),
        }
    }
}

/// A public key, which is not necessarily valid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PublicKey {
    /// An RSA key for any padding.
    Rsa(RsaKey),
    /// An RSA key for PSS only (RFC 4055).
    RsaPss(RsaKey),
    /// An uncompressed point (SEC 1).
    Ecdsa(Curve, Vec<u8>),
    /// An Ed25519 key of 32 bytes.
    Ed25519(Vec<u8>),
}

impl PublicKey {
    /// Returns `None` for an unsupported type or size.
    pub(crate) fn from_x509(info: &SubjectPublicKeyInfo<'_>) -> Option<Self> {
        let bytes = &*info.subject_public_key.data;
        let rsa = || {
            let (_, key) = RSAPublicKey::from_der(bytes).ok()?;
            Some(RsaKey::new(key.modulus, key.exponent)).filter(|key| RSA_BITS.contains(&key.bits()))
        };
        match dotted(&info.algorithm.algorithm).as_str() {
            "1.2.840.113549.1.1.1" => rsa().map(Self::Rsa),
            RSA_PSS => rsa().map(Self::RsaPss),
            "1.3.101.112" => Some(Self::Ed25519(bytes.to_vec())),
            "1.2.840.10045.2.1" if bytes.starts_with(&[4]) => {
                let curve = match dotted(&info.algorithm.parameters.as_ref()?.as_oid().ok()?).as_str() {
                    "1.2.840.10045.3.1.7" => Curve::P256,
                    "1.3.132.0.34" => Curve::P384,
                    "1.3.132.0.35" => Curve::P521,
                    _ => return None,
                };
                Some(Self::Ecdsa(curve, bytes.to_vec()))
            }
            _ => None,
        }
    }

    /// Returns whether `signature` is valid. It is not if the algorithm is for another type of key.
    #[must_use]
    pub fn verify(&self, algorithm: Algorithm, message: &[u8], signature: &[u8]) -> bool {
        let with_ring = |algorithm: &'static dyn fast::VerificationAlgorithm, key: &[u8]| {
            UnparsedPublicKey::new(algorithm, key).verify(message, signature).is_ok()
        };
        match (self, algorithm) {
            (Self::Rsa(key), Algorithm::RsaPkcs1(hash)) => key.verify(hash, None, message, signature),
            (Self::Rsa(key) | Self::RsaPss(key), Algorithm::RsaPss(hash, salt_bytes)) => {
                key.verify(hash, Some(salt_bytes), message, signature)
            }
            (Self::Ed25519(key), Algorithm::Ed25519) => with_ring(&fast::ED25519, key),
            (Self::Ecdsa(curve, point), Algorithm::EcdsaDer(hash) | Algorithm::EcdsaFixed(hash)) => {
                let is_der = algorithm == Algorithm::EcdsaDer(hash);
                match (curve, hash, is_der) {
                    (Curve::P256, Hash::Sha256, true) => with_ring(&fast::ECDSA_P256_SHA256_ASN1, point),
                    (Curve::P256, Hash::Sha384, true) => with_ring(&fast::ECDSA_P256_SHA384_ASN1, point),
                    (Curve::P384, Hash::Sha256, true) => with_ring(&fast::ECDSA_P384_SHA256_ASN1, point),
                    (Curve::P384, Hash::Sha384, true) => with_ring(&fast::ECDSA_P384_SHA384_ASN1, point),
                    (Curve::P256, Hash::Sha256, false) => with_ring(&fast::ECDSA_P256_SHA256_FIXED, point),
                    (Curve::P384, Hash::Sha384, false) => with_ring(&fast::ECDSA_P384_SHA384_FIXED, point),
                    _ => verify_ecdsa(*curve, point, &hash.digest(message), signature, is_der).is_ok(),
                }
            }
            _ => false,
        }
    }
}

fn verify_ecdsa(
    curve: Curve,
    point: &[u8],
    digest: &[u8],
    signature: &[u8],
    is_der: bool,
) -> Result<(), p521::ecdsa::Error> {
    macro_rules! verify {
        ($curve:ident) => {{
            use $curve::ecdsa::{Signature, VerifyingKey};
            let signature = if is_der { Signature::from_der(signature) } else { Signature::from_slice(signature) };
            VerifyingKey::from_sec1_bytes(point)?.verify_prehash(digest, &signature?)
        }};
    }
    match curve {
        Curve::P256 => verify!(p256),
        Curve::P384 => verify!(p384),
        Curve::P521 => verify!(p521),
    }
}
