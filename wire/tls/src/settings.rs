//! The `ssl.*` properties of a listener or client.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::sync::Arc;

use rustls::crypto::{CryptoProvider, ring};
use rustls::version::{TLS12, TLS13};
use rustls::{SupportedCipherSuite, SupportedProtocolVersion};

pub(crate) const CIPHER_SUITES: &str = "ssl.cipher.suites";
pub(crate) const CRL_LOCATION: &str = "ssl.crl.location";
pub(crate) const ENABLED_PROTOCOLS: &str = "ssl.enabled.protocols";
pub(crate) const IDENTIFICATION: &str = "ssl.endpoint.identification.algorithm";
pub(crate) const KEYSTORE_LOCATION: &str = "ssl.keystore.location";
pub(crate) const TRUSTSTORE_LOCATION: &str = "ssl.truststore.location";

/// Keys that select Java implementations, with the values whose behaviour is provided.
const JAVA_CHOICES: [(&str, &[&str]); 5] = [
    ("ssl.engine.factory.class", &["org.apache.kafka.common.security.ssl.DefaultSslEngineFactory"]),
    ("ssl.keymanager.algorithm", &["SunX509", "NewSunX509", "PKIX"]),
    ("ssl.trustmanager.algorithm", &["PKIX", "SunPKIX", "SunX509", "X509"]),
    ("ssl.keystore.type", &["JKS", "PKCS12", "PEM"]),
    ("ssl.truststore.type", &["JKS", "PKCS12", "PEM"]),
];

/// A setting that is invalid or cannot be honoured.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{key}: {reason}")]
pub struct SettingsError {
    /// The key, without a listener prefix.
    pub key: &'static str,
    /// The reason. It includes neither secrets nor the contents of files.
    pub reason: String,
}

impl SettingsError {
    pub(crate) fn new(key: &'static str, reason: impl ToString) -> Self {
        Self { key, reason: reason.to_string() }
    }
}

/// Kafka's `ssl.*` properties by key. `Debug` shows only the keys.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Settings(BTreeMap<String, String>);

impl<K: ToString, V: ToString> FromIterator<(K, V)> for Settings {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(pairs: I) -> Self {
        Self(pairs.into_iter().map(|(key, value)| (key.to_string(), value.to_string())).collect())
    }
}

impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

impl Settings {
    /// Returns the paths of the key store, the trust store and the revocation lists, where set.
    pub fn files(&self) -> impl Iterator<Item = &Path> {
        [KEYSTORE_LOCATION, TRUSTSTORE_LOCATION, CRL_LOCATION]
            .into_iter()
            .filter_map(|key| self.get(key))
            .map(Path::new)
    }

    pub(crate) fn without(&self, key: &str) -> Self {
        self.0.iter().filter(|(other, _)| *other != key).collect()
    }

    /// Returns a trimmed value, which may be empty.
    pub(crate) fn raw(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(|value| value.trim())
    }

    /// Returns a value unless it is unset or empty.
    pub(crate) fn get(&self, key: &str) -> Option<&str> {
        self.raw(key).filter(|value| !value.is_empty())
    }

    pub(crate) fn is_true(&self, key: &str) -> bool {
        self.get(key).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    fn list(&self, key: &str) -> Option<impl Iterator<Item = &str>> {
        Some(self.get(key)?.split(',').map(str::trim))
    }

    /// Returns the allowed cipher suites and versions. Names that rustls does not implement, such as `TLSv1.1` and CBC
    /// suites, are skipped as long as others remain.
    pub(crate) fn provider(
        &self,
        allows_tls13: bool,
    ) -> Result<(Arc<CryptoProvider>, Vec<&'static SupportedProtocolVersion>), SettingsError> {
        for (key, choices) in JAVA_CHOICES {
            if let Some(value) = self.get(key).filter(|value| !choices.iter().any(|it| it.eq_ignore_ascii_case(value)))
            {
                return Err(SettingsError::new(key, format!("{value} is not supported; use {}", choices.join(" or "))));
            }
        }
        let is_enabled = |name| self.list(ENABLED_PROTOCOLS).is_none_or(|mut names| names.any(|it| it == name));
        let versions = [(&TLS13, allows_tls13 && is_enabled("TLSv1.3")), (&TLS12, is_enabled("TLSv1.2"))];
        let mut versions: Vec<_> = versions.into_iter().filter_map(|(it, is_on)| is_on.then_some(it)).collect();
        if versions.is_empty() {
            return Err(SettingsError::new(ENABLED_PROTOCOLS, "enables neither TLSv1.2 nor TLSv1.3"));
        }
        #[allow(deprecated, reason = "ring has no post-quantum key exchange, but needs no CMake")]
        let mut provider = ring::default_provider();
        provider.cipher_suites.retain(|suite| versions.contains(&suite.version()));
        if let Some(names) = self.list(CIPHER_SUITES) {
            let all = std::mem::take(&mut provider.cipher_suites);
            provider.cipher_suites.extend(names.filter_map(|name| all.iter().find(|it| iana_name(it) == name)));
            if provider.cipher_suites.is_empty() {
                let all = all.iter().map(iana_name).collect::<Vec<_>>().join(", ");
                return Err(SettingsError::new(CIPHER_SUITES, format!("must include one of {all}")));
            }
        }
        versions.retain(|version| provider.cipher_suites.iter().any(|suite| suite.version() == *version));
        Ok((Arc::new(provider), versions))
    }
}

fn iana_name(suite: &SupportedCipherSuite) -> String {
    suite.suite().as_str().unwrap_or_default().replace("TLS13_", "TLS_")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_names_are_skipped_unless_nothing_remains() {
        let select = |key: &str, value: &str| {
            let selected = Settings::from_iter([(key, value)]).provider(true).map_err(|error| error.key);
            selected.map(|(provider, versions)| (provider.cipher_suites.len(), versions))
        };
        assert_eq!(select(ENABLED_PROTOCOLS, "TLSv1.2, TLSv1.1,TLSv1"), Ok((6, vec![&TLS12])));
        assert_eq!(select(ENABLED_PROTOCOLS, "TLSv1.1"), Err(ENABLED_PROTOCOLS));
        assert_eq!(select(CIPHER_SUITES, "TLS_RSA_WITH_AES_128_CBC_SHA,TLS_AES_128_GCM_SHA256"), Ok((1, vec![&TLS13])));
        assert_eq!(select(CIPHER_SUITES, "TLS_RSA_WITH_AES_128_CBC_SHA"), Err(CIPHER_SUITES));
        assert_eq!(select("ssl.engine.factory.class", "com.example.Spiffe"), Err("ssl.engine.factory.class"));
        assert_eq!(select("ssl.keystore.type", "pkcs12"), Ok((9, vec![&TLS13, &TLS12])));
    }
}
