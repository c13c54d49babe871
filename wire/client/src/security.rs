//! Security settings of a client, from Kafka's client properties.

pub mod sasl;

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use corelog_tls::ClientTls;
pub use corelog_tls::Stream;
use sasl::Sasl;

use crate::connection::Connection;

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
    /// The SASL credential, if any.
    pub sasl: Option<Sasl>,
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
        if !properties.contains_key(KEY)
            && properties.keys().any(|key| key.starts_with("ssl.") || key.starts_with("sasl."))
        {
            let reason = "must be set, because the other security settings have no effect without it";
            return Err(SecurityError::new(KEY, reason));
        }

        let tls = if is_tls { Some(tls_from_properties(properties)?) } else { None };
        let sasl = if is_sasl { Some(Sasl::from_properties(properties)?) } else { None };
        Ok(Self { tls, sasl })
    }

    /// Runs SASL, if it is configured, on a blocking stream without requests in flight. Returns the time after which this
    /// must be repeated, if the session expires (KIP-368).
    ///
    /// # Errors
    /// If I/O or the authentication fails.
    pub fn authenticate(&self, stream: &mut (impl Read + Write)) -> io::Result<Option<Duration>> {
        let Some(sasl) = self.sasl.clone() else { return Ok(None) };
        let mut connection = Connection::<()>::for_authentication(sasl).map_err(io::Error::other)?;
        while !connection.is_ready() {
            stream.write_all(&connection.take_output().concat())?;
            stream.flush()?;
            match stream.read(connection.read_buffer()) {
                Ok(0) => return Err(io::Error::other("the broker closed the connection during authentication")),
                Ok(count) => connection.handle_read(count, &mut Vec::new()).map_err(io::Error::other)?,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(connection.reauthenticate_after())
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

fn tls_from_properties(properties: &Properties) -> Result<ClientTls, SecurityError> {
    if let Some(key) = properties.keys().find(|key| is_librdkafka_key(key)) {
        return Err(SecurityError::new(key, "is a librdkafka property; use ssl.truststore.* and ssl.keystore.*"));
    }
    ClientTls::new(&properties.iter().collect()).map_err(|error| SecurityError::new(error.key, error.reason))
}

/// Whether `key` is one of librdkafka's, without which a connection would trust or present other certificates.
fn is_librdkafka_key(key: &str) -> bool {
    ["ssl.ca.", "ssl.certificate.", "ssl.key.location", "ssl.key.pem"].iter().any(|it| key.starts_with(it))
}
