//! Verification of signed JSON Web Tokens (RFC 7519) against a key set (RFC 7517).
//!
//! Only asymmetric algorithms are accepted, and only with a key of their type. The shard checks a token's times.

use corelog_base::config::OAuthConfig;
use corelog_base::io::Claims;
use jsonwebtoken::crypto::{CryptoProvider, JwtVerifier, KeyUtils};
use jsonwebtoken::errors::{Error, ErrorKind};
use jsonwebtoken::jwk::{Jwk, PublicKeyUse};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, DecodingKeyKind, Validation, signature};
use ring::signature::{self as ring_signature, RsaPublicKeyComponents, UnparsedPublicKey};
use serde_json::Value;

/// Keys of a set that are used. This bounds the work for a token without a key id.
const KEYS_MAX: usize = 256;
/// Limit on the encoded header, which is parsed before anything is authenticated.
const HEADER_BYTES_MAX: usize = 4096;

/// The reason given for a token that names no key of the set.
pub(super) const UNKNOWN_KEY: &str = "the token's signing key is not in the JWKS";

static PROVIDER: CryptoProvider = CryptoProvider {
    signer_factory: |_, _| Err(ErrorKind::UnsupportedAlgorithm.into()),
    verifier_factory: |algorithm, key| Ok(Box::new(RingVerifier(*algorithm, key.clone()))),
    key_utils: KeyUtils::new_unimplemented(),
};

struct RingVerifier(Algorithm, DecodingKey);

impl JwtVerifier for RingVerifier {
    fn algorithm(&self) -> Algorithm {
        self.0
    }
}

impl signature::Verifier<Vec<u8>> for RingVerifier {
    fn verify(&self, message: &[u8], signature: &Vec<u8>) -> Result<(), signature::Error> {
        let rsa = |parameters| match self.1.kind() {
            DecodingKeyKind::RsaModulusExponent { n, e } => {
                // Some providers encode the modulus with a sign byte.
                let n = n.strip_prefix(&[0]).unwrap_or(n);
                RsaPublicKeyComponents { n, e: &e[..] }.verify(parameters, message, signature).is_ok()
            }
            DecodingKeyKind::SecretOrDer(_) => false,
        };
        let curve = |algorithm: &'static dyn ring_signature::VerificationAlgorithm| {
            let key = self.1.try_get_as_bytes();
            key.is_ok_and(|key| UnparsedPublicKey::new(algorithm, key).verify(message, signature).is_ok())
        };
        let is_valid = match self.0 {
            Algorithm::RS256 => rsa(&ring_signature::RSA_PKCS1_2048_8192_SHA256),
            Algorithm::RS384 => rsa(&ring_signature::RSA_PKCS1_2048_8192_SHA384),
            Algorithm::RS512 => rsa(&ring_signature::RSA_PKCS1_2048_8192_SHA512),
            Algorithm::PS256 => rsa(&ring_signature::RSA_PSS_2048_8192_SHA256),
            Algorithm::PS384 => rsa(&ring_signature::RSA_PSS_2048_8192_SHA384),
            Algorithm::PS512 => rsa(&ring_signature::RSA_PSS_2048_8192_SHA512),
            Algorithm::ES256 => curve(&ring_signature::ECDSA_P256_SHA256_FIXED),
            Algorithm::ES384 => curve(&ring_signature::ECDSA_P384_SHA384_FIXED),
            Algorithm::EdDSA => curve(&ring_signature::ED25519),
            _ => false,
        };
        if is_valid { Ok(()) } else { Err(signature::Error::new()) }
    }
}

#[derive(Debug)]
struct Key {
    id: Option<String>,
    /// The only algorithm for which the key may be used, if it names one.
    algorithm: Option<Algorithm>,
    key: DecodingKey,
}

/// The public signing keys of an OAuth provider.
#[derive(Debug, Default)]
pub struct KeySet(Vec<Key>);

impl KeySet {
    /// Parses a JWKS document. Skips encryption keys, symmetric keys and keys of unknown types.
    ///
    /// # Errors
    /// Fails if the document is not a key set.
    pub fn parse(json: &[u8]) -> Result<Self, String> {
        let document: Value = serde_json::from_slice(json).map_err(|error| format!("invalid JSON: {error}"))?;
        let key = |entry: &Value| {
            let jwk: Jwk = serde_json::from_value(entry.clone()).ok()?;
            let key = DecodingKey::from_jwk(&jwk).ok().filter(|key| key.family() != AlgorithmFamily::Hmac)?;
            let algorithm = entry["alg"].as_str().map(str::parse).transpose().ok()?;
            let is_for_signing = jwk.common.public_key_use.is_none_or(|usage| usage == PublicKeyUse::Signature);
            is_for_signing.then_some(Key { id: jwk.common.key_id, algorithm, key })
        };
        let entries = document["keys"].as_array().ok_or("the document has no \"keys\" array")?;
        Ok(Self(entries.iter().filter_map(key).take(KEYS_MAX).collect()))
    }

    /// Whether no key is usable.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Checks the signature, issuer and audience of `token`, and returns its claims.
///
/// # Errors
/// The reason for the refusal. It does not quote the token.
pub fn verify(token: &[u8], keys: &KeySet, config: &OAuthConfig) -> Result<Claims, String> {
    if token.split(|byte| *byte == b'.').next().is_some_and(|header| header.len() > HEADER_BYTES_MAX) {
        return Err(format!("the token's header exceeds {HEADER_BYTES_MAX} bytes"));
    }
    if token.split(|byte| *byte == b'.').count() != 3 {
        return Err(reason(&ErrorKind::InvalidToken.into()));
    }
    // Fails only if it is installed already.
    let _ = PROVIDER.install_default();
    let header = jsonwebtoken::decode_header(token).map_err(|error| reason(&error))?;

    let mut validation = Validation::new(header.alg);
    validation.validate_exp = false;
    validation.validate_aud = !config.audiences.is_empty();
    if let Some(issuer) = &config.issuer {
        validation.set_issuer(&[issuer]);
        validation.required_spec_claims.insert("iss".to_owned());
    }
    if validation.validate_aud {
        validation.set_audience(&config.audiences);
        validation.required_spec_claims.insert("aud".to_owned());
    }
    let fits = |key: &&Key| {
        (header.kid.is_none() || key.id == header.kid)
            && key.key.family() == header.alg.family()
            && key.algorithm.is_none_or(|algorithm| algorithm == header.alg)
    };
    let mut refusal = UNKNOWN_KEY.to_owned();
    for key in keys.0.iter().filter(fits) {
        match jsonwebtoken::decode::<Value>(token, &key.key, &validation) {
            Ok(decoded) => return claims(&decoded.claims, config),
            Err(error) if matches!(error.kind(), ErrorKind::InvalidSignature) => refusal = reason(&error),
            Err(error) => return Err(reason(&error)),
        }
    }
    Err(refusal)
}

fn claims(claims: &Value, config: &OAuthConfig) -> Result<Claims, String> {
    let invalid = |name: &str| format!("the token has no valid {name} claim");
    let time_ms = |name| claims[name].as_f64().map(|seconds| (seconds * 1000.0) as i64).ok_or_else(|| invalid(name));
    let subject = claims[&config.subject_claim].as_str().ok_or_else(|| invalid(&config.subject_claim))?;
    let not_before_ms = if claims["nbf"].is_null() { i64::MIN } else { time_ms("nbf")? };
    Ok(Claims { subject: subject.to_owned(), not_before_ms, expiry_ms: time_ms("exp")? })
}

fn reason(error: &Error) -> String {
    match error.kind() {
        ErrorKind::InvalidSignature => "the token's signature is invalid".to_owned(),
        ErrorKind::InvalidIssuer => "the token has another issuer".to_owned(),
        ErrorKind::InvalidAudience => "the token has another audience".to_owned(),
        ErrorKind::MissingRequiredClaim(name) => format!("the token has no valid {name} claim"),
        _ => "the token is malformed or unsigned".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use base64::Engine;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
    use ring::signature::{Ed25519KeyPair, KeyPair};
    use serde_json::json;

    use super::*;

    #[test]
    fn only_tokens_with_the_right_key_and_claims_pass() {
        let [pair, other] = [1, 2].map(|seed| Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).unwrap());
        let x = BASE64.encode(pair.public_key());
        let document = json!({"keys": [
            {"kty": "future"},
            {"kty": "oct", "kid": "shared", "k": x},
            {"kty": "OKP", "kid": "cipher", "crv": "Ed25519", "x": x, "use": "enc"},
            {"kty": "OKP", "kid": "k", "crv": "Ed25519", "x": x},
        ]});
        let keys = KeySet::parse(document.to_string().as_bytes()).unwrap();
        let config = OAuthConfig {
            jwks_url: String::new(),
            refresh_ms: 1,
            retry_backoff_ms: (1, 1),
            issuer: Some("idp".into()),
            audiences: vec!["kafka".into()],
            subject_claim: "sub".into(),
            clock_skew_ms: 0,
            module: None,
        };
        let good = json!({"sub": "alice", "iss": "idp", "aud": ["x", "kafka"], "exp": 5});
        let check = |alg: &str, kid: Option<&str>, claims: &Value, signer: &Ed25519KeyPair| {
            let parts =
                [&json!({"alg": alg, "kid": kid}), claims].map(|part| BASE64.encode(part.to_string())).join(".");
            let hmac = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, pair.public_key().as_ref());
            let signature = match alg {
                "none" => String::new(),
                "HS256" => BASE64.encode(ring::hmac::sign(&hmac, parts.as_bytes())),
                _ => BASE64.encode(signer.sign(parts.as_bytes())),
            };
            verify(format!("{parts}.{signature}").as_bytes(), &keys, &config)
        };
        for kid in [Some("k"), None] {
            let expected = Claims { subject: "alice".into(), not_before_ms: i64::MIN, expiry_ms: 5000 };
            assert_eq!(check("EdDSA", kid, &good, &pair), Ok(expected));
            assert!(check("EdDSA", kid, &good, &other).unwrap_err().contains("signature"));
        }
        for (alg, kid) in [("HS256", "k"), ("HS256", "shared"), ("ES256", "k"), ("EdDSA", "cipher"), ("EdDSA", "x")] {
            assert_eq!(check(alg, Some(kid), &good, &pair).unwrap_err(), UNKNOWN_KEY);
        }
        assert!(check("EdDSA", Some(&"k".repeat(HEADER_BYTES_MAX)), &good, &pair).unwrap_err().contains("header"));
        let mut large = good.clone();
        large["groups"] = json!("g".repeat(40_000));
        assert!(check("EdDSA", Some("k"), &large, &pair).is_ok());
        assert!(check("none", Some("k"), &good, &pair).unwrap_err().contains("unsigned"));
        for claim in ["sub", "iss", "aud", "exp", "nbf"] {
            let wrong = if claim == "sub" { json!(1) } else { json!("other") };
            for value in [wrong, Value::Null].into_iter().filter(|value| claim != "nbf" || !value.is_null()) {
                let mut claims = good.clone();
                claims[claim] = value;
                assert!(check("EdDSA", Some("k"), &claims, &pair).is_err(), "{claims}");
            }
        }
    }
}
