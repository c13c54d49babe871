//! Private keys on P-521, which ring lacks.

use p521::ecdsa::signature::Signer as _;
use p521::ecdsa::{Signature, VerifyingKey};
use rustls::sign::{Signer, SigningKey};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};

const SCHEME: SignatureScheme = SignatureScheme::ECDSA_NISTP521_SHA512;

/// Signs handshakes with deterministic nonces (RFC 6979). `Debug` omits the secret.
#[derive(Clone, Debug)]
pub(super) struct P521Key(p521::ecdsa::SigningKey);

impl P521Key {
    /// Returns `None` unless `scalar` is the private key of `point`.
    pub(super) fn new(scalar: &[u8], point: &[u8]) -> Option<Self> {
        let key = p521::ecdsa::SigningKey::from_slice(scalar).ok()?;
        let is_match = *key.verifying_key() == VerifyingKey::from_sec1_bytes(point).ok()?;
        is_match.then_some(Self(key))
    }
}

impl SigningKey for P521Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        if offered.contains(&SCHEME) { Some(Box::new(self.clone())) } else { None }
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for P521Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature: Signature = self.0.try_sign(message).map_err(|_| Error::General("signing failed".into()))?;
        Ok(signature.to_der().as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SCHEME
    }
}
