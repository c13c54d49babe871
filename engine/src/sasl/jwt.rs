//! Verification of signed JSON Web Tokens (RFC 7519), by the rules of Kafka's `BrokerJwtValidator`.
//!
//! Only asymmetric algorithms are accepted, and only with a key of their type. The shard compares a token's times with
//! its clock.

use std::collections::BTreeSet;
use std::time::UNIX_EPOCH;

use base64::Engine;
use corelog_base::config::OAuthConfig;
use corelog_base::io::Claims;
use corelog_tls::signature::{Algorithm, Curve, Hash, PublicKey};
use serde_json::Value;

use super::keys::{BASE64, KeySet, KeyType};

/// Limit on the encoded header, which is parsed before anything is authenticated.
const HEADER_BYTES_MAX: usize = 64 << 10;
/// RFC 7518, section 3.3.
const RSA_BITS_MIN: usize = 2048;
/// Kafka refuses a token whose remaining time overflows in nanoseconds, which is after 292 years.
const VALID_MS_MAX: i64 = i64::MAX / 1_000_000;

/// The reason given for a token that names no key of the set.
pub(super) const UNKNOWN_KEY: &str = "the token's signing key is not in the JWKS";
const MALFORMED: &str = "the token is malformed or unsigned";

/// Checks the signature, issuer and audience of `token`, and returns its claims.
///
/// # Errors
/// The reason for the refusal. It does not quote the token.
pub fn verify(token: &[u8], keys: &KeySet, config: &OAuthConfig) -> Result<Claims, String> {
    let [header, payload, signature] = token.splitn(4, |byte| *byte == b'.').collect::<Vec<_>>()[..] else {
        return Err(MALFORMED.to_owned());
    };
    if header.len() > HEADER_BYTES_MAX {
        return Err(format!("the token's header exceeds {HEADER_BYTES_MAX} bytes"));
    }
    if token.contains(&b'=') || signature.is_empty() {
        return Err(MALFORMED.to_owned());
    }
    let signed = &token[..header.len() + 1 + payload.len()];
    let signature = BASE64.decode(signature).map_err(|_| MALFORMED)?;
    let header = parse_object(header).ok_or(MALFORMED)?;

    let content_type = header["cty"].as_str().unwrap_or_default().to_ascii_lowercase();
    if !header["crit"].is_null() || matches!(content_type.as_str(), "jwt" | "application/jwt") {
        return Err("the token is nested or has critical header parameters".to_owned());
    }

    let (algorithm, kind) = algorithm(&header).ok_or("the token's algorithm is not supported")?;
    let key = keys.select(&header, kind).ok_or(UNKNOWN_KEY)?;
    if matches!(key, PublicKey::Rsa(key) if key.bits() < RSA_BITS_MIN) {
        return Err(format!("the token's signing key has fewer than {RSA_BITS_MIN} bits"));
    }
    if !key.verify(algorithm, signed, &signature) {
        return Err("the token's signature is invalid".to_owned());
    }

    let claims = parse_object(payload).ok_or(MALFORMED)?;
    check_recipient(&claims, config)?;
    read_claims(&claims, config)
}

fn algorithm(header: &Value) -> Option<(Algorithm, KeyType)> {
    Some(match header["alg"].as_str()? {
        "RS256" => (Algorithm::RsaPkcs1(Hash::Sha256), KeyType::Rsa),
        "RS384" => (Algorithm::RsaPkcs1(Hash::Sha384), KeyType::Rsa),
        "RS512" => (Algorithm::RsaPkcs1(Hash::Sha512), KeyType::Rsa),
        "PS256" => (Algorithm::rsa_pss(Hash::Sha256), KeyType::Rsa),
        "PS384" => (Algorithm::rsa_pss(Hash::Sha384), KeyType::Rsa),
        "PS512" => (Algorithm::rsa_pss(Hash::Sha512), KeyType::Rsa),
        "ES256" => (Algorithm::EcdsaFixed(Hash::Sha256), KeyType::Ecdsa(Curve::P256)),
        "ES384" => (Algorithm::EcdsaFixed(Hash::Sha384), KeyType::Ecdsa(Curve::P384)),
        "ES512" => (Algorithm::EcdsaFixed(Hash::Sha512), KeyType::Ecdsa(Curve::P521)),
        "EdDSA" => (Algorithm::Ed25519, KeyType::Ed25519),
        _ => return None,
    })
}

/// Decodes a part of a token. Returns `None` unless it is a JSON object in which no object repeats a name.
fn parse_object(encoded: &[u8]) -> Option<Value> {
    let json = BASE64.decode(encoded).ok()?;
    let value: Value = serde_json::from_slice(&json).ok()?;

    // The parser keeps one member of each name. In the text, each has one colon outside strings.
    let mut colons = 0;
    let mut is_in_string = false;
    let mut bytes = json.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'"' => is_in_string = !is_in_string,
            b':' if !is_in_string => colons += 1,
            _ => {}
        }
    }
    (value.is_object() && count_members(&value) == colons).then_some(value)
}

fn count_members(value: &Value) -> usize {
    match value {
        Value::Object(members) => members.len() + members.values().map(count_members).sum::<usize>(),
        Value::Array(elements) => elements.iter().map(count_members).sum(),
        _ => 0,
    }
}

fn invalid(claim: &str) -> String {
    format!("the token has no valid {claim} claim")
}

/// Returns the values of a claim that is absent, a string or a list of strings.
fn strings(claim: &Value) -> Option<Vec<&str>> {
    match claim {
        Value::Null => Some(Vec::new()),
        Value::Array(elements) => elements.iter().map(Value::as_str).collect(),
        claim => Some(vec![claim.as_str()?]),
    }
}

/// Java's `String.trim`.
fn trim(text: &str) -> &str {
    text.trim_matches(|character| character <= ' ')
}

fn check_recipient(claims: &Value, config: &OAuthConfig) -> Result<(), String> {
    if config.issuer.as_ref().is_some_and(|issuer| claims["iss"] != *issuer) {
        return Err("the token has another issuer".to_owned());
    }
    let audiences = strings(&claims["aud"]).ok_or_else(|| invalid("aud"))?;
    if !config.audiences.is_empty() && !config.audiences.iter().any(|own| audiences.contains(&own.as_str())) {
        return Err("the token has another audience".to_owned());
    }
    Ok(())
}

fn read_claims(claims: &Value, config: &OAuthConfig) -> Result<Claims, String> {
    if let Some(name) = ["iss", "sub", "jti"].iter().find(|name| !claims[name].is_null() && !claims[name].is_string()) {
        return Err(invalid(name));
    }

    // Scopes grant nothing, but Kafka refuses blank and repeated ones.
    if let claim @ (Value::String(_) | Value::Array(_)) = &claims[&config.scope_claim] {
        let scopes = strings(claim).ok_or_else(|| invalid(&config.scope_claim))?;
        let distinct: BTreeSet<_> = scopes.iter().map(|scope| trim(scope)).collect();
        if distinct.len() < scopes.len() || distinct.contains("") {
            return Err(invalid(&config.scope_claim));
        }
    }

    let time_ms = |name| claims[name].as_f64().map(|seconds| (seconds * 1000.0) as i64).ok_or_else(|| invalid(name));
    let not_before_ms = if claims["nbf"].is_null() { i64::MIN } else { time_ms("nbf")? };
    let expiry_ms = time_ms("exp")?;
    let now_ms = UNIX_EPOCH.elapsed().map_or(0, |time| time.as_millis() as i64);
    if expiry_ms < not_before_ms || expiry_ms > now_ms + VALID_MS_MAX {
        return Err(invalid("exp"));
    }
    if !(0..=expiry_ms).contains(&time_ms("iat")?) {
        return Err(invalid("iat"));
    }

    let subject = claims[&config.subject_claim].as_str().map(trim).filter(|subject| !subject.is_empty());
    let subject = subject.ok_or_else(|| invalid(&config.subject_claim))?;
    Ok(Claims { subject: subject.to_owned(), not_before_ms, expiry_ms })
}

/// `tests/clients/suites/credentials.rs` compares many more forms with Kafka.
#[cfg(test)]
mod tests {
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
            scope_claim: "scope".into(),
            clock_skew_ms: 0,
            module: None,
        };
        let good = json!({"sub": "alice", "iss": "idp", "aud": ["x", "kafka"], "iat": 1, "exp": 5});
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
        for kid in ["k", "shared"] {
            assert!(check("HS256", Some(kid), &good, &pair).unwrap_err().contains("algorithm"));
        }
        for (alg, kid) in [("ES256", "k"), ("EdDSA", "cipher"), ("EdDSA", "x")] {
            assert_eq!(check(alg, Some(kid), &good, &pair).unwrap_err(), UNKNOWN_KEY);
        }
        assert!(check("EdDSA", Some(&"k".repeat(HEADER_BYTES_MAX)), &good, &pair).unwrap_err().contains("header"));
        let mut large = good.clone();
        large["groups"] = json!(r#"":\\"#.repeat(10_000));
        assert!(check("EdDSA", Some("k"), &large, &pair).is_ok());
        assert!(check("none", Some("k"), &good, &pair).unwrap_err().contains("unsigned"));
        for claim in ["sub", "iss", "aud", "iat", "exp", "nbf"] {
            let wrong = if claim == "sub" { json!(1) } else { json!("other") };
            for value in [wrong, Value::Null].into_iter().filter(|value| claim != "nbf" || !value.is_null()) {
                let mut claims = good.clone();
                claims[claim] = value;
                assert!(check("EdDSA", Some("k"), &claims, &pair).is_err(), "{claims}");
            }
        }
    }
}
