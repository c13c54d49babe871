//! Security settings of a client, from Kafka's client properties.

use std::collections::BTreeMap;

/// Kafka client properties, by key.
pub type Properties = BTreeMap<String, String>;

/// A security property that is invalid or cannot be honoured.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{key}: {reason}")]
pub struct SecurityError {
    /// The property.
    pub key: String,
    /// The reason, which never includes a secret.
    pub reason: String,
}

impl SecurityError {
    /// Creates an error about the property `key`.
    pub fn new(key: &str, reason: impl ToString) -> Self {
        Self { key: key.to_owned(), reason: reason.to_string() }
    }
}

/// How connections are encrypted and authenticated. The default is `PLAINTEXT`. Cloning is cheap.
#[derive(Clone, Debug, Default)]
pub struct Security {}

impl Security {
    /// Reads `security.protocol` and the keys that it requires. Other properties are ignored.
    ///
    /// # Errors
    /// If a setting is invalid or unsupported. Security is never silently weakened.
    pub fn from_properties(properties: &Properties) -> Result<Self, SecurityError> {
        const KEY: &str = "security.protocol";
        let protocol = properties.get(KEY).map_or("PLAINTEXT".into(), |text| text.trim().to_ascii_uppercase());
        let (is_tls, is_sasl) = match protocol.as_str() {
            "PLAINTEXT" => (false, false),
            "SSL" => (true, false),
            "SASL_PLAINTEXT" => (false, true),
            "SASL_SSL" => (true, true),
            _ => return Err(SecurityError::new(KEY, "must be PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL")),
        };
        if is_tls {
            return Err(SecurityError::new(KEY, "TLS is not supported"));
        }

        if is_sasl {
            return Err(SecurityError::new(KEY, "SASL is not supported"));
        }
        Ok(Self {})
    }
}
