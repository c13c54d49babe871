//! Security settings of a client, from Kafka's client properties.

use std::collections::BTreeMap;
use std::net::TcpStream;

use corelog_tls::ClientTls;
pub use corelog_tls::Stream;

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
pub struct Security {
    /// The TLS settings, if connections are encrypted.
    pub tls: Option<ClientTls>,
}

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
        if let Some(key) = properties.keys().find(|key| is_tls && is_librdkafka_key(key)) {
            return Err(SecurityError::new(key, "is a librdkafka property; use ssl.truststore.* and ssl.keystore.*"));
        }
        let tls = is_tls.then(|| ClientTls::new(&properties.iter().collect())).transpose();
        let tls = tls.map_err(|error| SecurityError::new(error.key, error.reason))?;
        if !properties.contains_key(KEY)
            && properties.keys().any(|it| it.starts_with("ssl.") || it.starts_with("sasl."))
        {
            return Err(SecurityError::new(
                KEY,
                "must be set, because the other security settings have no effect without it",
            ));
        }

        if is_sasl {
            return Err(SecurityError::new(KEY, "SASL is not supported"));
        }
        Ok(Self { tls })
    }

    /// Adds TLS, if it is configured, to a new connection to `host`. The handshake runs on first use.
    ///
    /// # Errors
    /// If `host` is neither a DNS name nor an IP address.
    pub fn wrap(&self, socket: TcpStream, host: &str) -> std::io::Result<Stream> {
        let session = self.tls.as_ref().map(|tls| tls.connect(host)).transpose();
        Ok(Stream::new(socket, session.map_err(std::io::Error::other)?))
    }
}

/// Whether `key` is one of librdkafka's, without which a connection would trust or present other certificates.
fn is_librdkafka_key(key: &str) -> bool {
    ["ssl.ca.", "ssl.certificate.", "ssl.crl.", "ssl.key.location", "ssl.key.pem"].iter().any(|it| key.starts_with(it))
}
