//! JSON Web Key Sets (RFC 7517), and the choice of a key for a token. Both follow jose4j, which Kafka uses.

use base64::Engine;
use base64::alphabet::URL_SAFE;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use corelog_tls::Certificate;
use corelog_tls::signature::{Curve, Hash, PublicKey, RsaKey};
use serde_json::Value;

/// The members that identify a key's certificate.
const THUMBPRINTS: [(&str, Hash); 2] = [("x5t", Hash::Sha1), ("x5t#S256", Hash::Sha256)];

/// Base64 for URLs, with or without padding.
pub(super) const BASE64: GeneralPurpose = GeneralPurpose::new(
    &URL_SAFE,
    GeneralPurposeConfig::new()
        .with_encode_padding(false)
        .with_decode_padding_mode(DecodePaddingMode::Indifferent)
        .with_decode_allow_trailing_bits(true),
);

/// The type of key that an algorithm needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyType {
    Rsa,
    Ecdsa(Curve),
    Ed25519,
}

#[derive(Debug)]
struct Key {
    id: Option<String>,
    algorithm: Option<String>,
    /// In the order of [`THUMBPRINTS`].
    thumbprints: Vec<Option<String>>,
    kind: KeyType,
    public: PublicKey,
}

/// The public signing keys of an OAuth provider.
#[derive(Debug, Default)]
pub struct KeySet(Vec<Key>);

impl KeySet {
    /// Parses a JWKS document. Skips encryption keys, symmetric keys, and keys that are malformed or of unknown types.
    ///
    /// # Errors
    /// Fails if the document is not a key set.
    pub fn parse(json: &[u8]) -> Result<Self, String> {
        let document: Value = serde_json::from_slice(json).map_err(|error| format!("invalid JSON: {error}"))?;
        let entries = document["keys"].as_array().ok_or("the document has no \"keys\" array")?;
        Ok(Self(entries.iter().filter_map(Key::parse).collect()))
    }

    /// Whether no key is usable.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the first key that fits a token's header. No other is tried, so a token costs one verification.
    pub(super) fn select(&self, header: &Value, kind: KeyType) -> Option<&PublicKey> {
        let is_named = |key: &Key| {
            let mut thumbprints = THUMBPRINTS.iter().map(|(name, _)| &header[name]).zip(&key.thumbprints);
            (header["kid"].is_null() || key.id.as_ref().is_some_and(|id| header["kid"] == *id))
                && thumbprints.all(|(wanted, own)| wanted.is_null() || own.as_ref().is_none_or(|own| wanted == own))
        };
        let mut keys: Vec<_> = self.0.iter().filter(|key| key.kind == kind && is_named(key)).collect();

        // A key's algorithm only decides between several keys.
        if keys.len() > 1 {
            keys.retain(|key| key.algorithm.as_ref().is_none_or(|algorithm| header["alg"] == *algorithm));
        }
        keys.first().map(|key| &key.public)
    }
}

impl Key {
    fn parse(entry: &Value) -> Option<Self> {
        // The outer `None` means that the member has another type.
        let text = |name: &str| match &entry[name] {
            Value::Null => Some(None),
            value => value.as_str().map(|text| Some(text.to_owned())),
        };
        let operations = &entry["key_ops"];
        let may_verify = operations.is_null() || operations.as_array()?.iter().any(|operation| operation == "verify");
        if !may_verify || text("use")?.is_some_and(|usage| usage != "sig") {
            return None;
        }

        let (kind, public) = public_key(entry)?;
        let certificate = match &entry["x5c"][0] {
            Value::Null => None,
            value => Some(Certificate::parse(&decode(value)?).ok()?),
        };
        if certificate.as_ref().is_some_and(|certificate| certificate.public_key().as_ref() != Some(&public)) {
            return None;
        }

        let mut thumbprints = Vec::new();
        for (name, hash) in THUMBPRINTS {
            let derived = || certificate.as_ref().map(|certificate| BASE64.encode(hash.digest(certificate.der())));
            thumbprints.push(text(name)?.or_else(derived));
        }
        Some(Self { id: text("kid")?, algorithm: text("alg")?, thumbprints, kind, public })
    }
}

fn public_key(entry: &Value) -> Option<(KeyType, PublicKey)> {
    let curve = match (entry["kty"].as_str()?, entry["crv"].as_str()) {
        ("RSA", _) => {
            let key = RsaKey::new(&decode(&entry["n"])?, &decode(&entry["e"])?);
            return Some((KeyType::Rsa, PublicKey::Rsa(key)));
        }
        ("OKP", Some("Ed25519")) => return Some((KeyType::Ed25519, PublicKey::Ed25519(decode(&entry["x"])?))),
        ("EC", Some("P-256")) => Curve::P256,
        ("EC", Some("P-384")) => Curve::P384,
        ("EC", Some("P-521")) => Curve::P521,
        _ => return None,
    };

    // Some providers drop the leading zeros of a coordinate, and some add a sign byte.
    let mut point = vec![4];
    for name in ["x", "y"] {
        let digits: Vec<_> = decode(&entry[name])?.into_iter().skip_while(|byte| *byte == 0).collect();
        point.extend(std::iter::repeat_n(0, curve.bytes().checked_sub(digits.len())?));
        point.extend(digits);
    }
    Some((KeyType::Ecdsa(curve), PublicKey::Ecdsa(curve, point)))
}

/// Decodes Base64 of either alphabet, with any line breaks.
fn decode(value: &Value) -> Option<Vec<u8>> {
    let text: String = value.as_str()?.split_whitespace().collect();
    BASE64.decode(text.replace('+', "-").replace('/', "_")).ok()
}
