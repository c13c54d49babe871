//! A small blocking client for the URLs of an OAuth provider.

use std::fs::File;
use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

use ureq::tls::{Certificate, RootCerts, TlsConfig};

use crate::{Settings, stores};

const TIMEOUT: Duration = Duration::from_secs(10);
const BODY_BYTES_MAX: u64 = 1 << 20;

/// A client for one `https:`, `http:` or `file:` URL. It follows no redirects and uses no proxy.
pub struct Client {
    url: String,
    agent: ureq::Agent,
}

impl Client {
    /// Creates a client that trusts the trust store in `settings`, or else the system's authorities.
    ///
    /// # Errors
    /// If the trust store is unusable.
    pub fn new(url: &str, settings: &Settings) -> Result<Self, String> {
        let trusted = stores::trusted_certificates(settings).map_err(|error| error.to_string())?;
        let trusted = trusted.or_else(|| url.starts_with("https:").then(stores::system_certificates));
        let roots = trusted.iter().flatten().map(|certificate| Certificate::from_der(certificate.der()).to_owned());
        let (provider, _) = settings.provider(true).map_err(|error| error.to_string())?;
        let tls = TlsConfig::builder()
            .unversioned_rustls_crypto_provider(provider)
            .root_certs(RootCerts::Specific(Arc::new(roots.collect())));
        let config = ureq::Agent::config_builder().tls_config(tls.build()).timeout_global(Some(TIMEOUT));
        Ok(Self { url: url.to_owned(), agent: config.max_redirects(0).proxy(None).build().into() })
    }

    /// Returns the resource, of which at most 1 MiB is read.
    ///
    /// # Errors
    /// If it cannot be read within 10 s, or the status is not 2xx.
    pub fn get(&self) -> Result<Vec<u8>, String> {
        let Some(path) = self.url.strip_prefix("file:") else { return body(self.agent.get(&self.url).call()) };
        let path = path.strip_prefix("//").unwrap_or(path);
        File::open(path).and_then(read).map_err(|error| format!("cannot read {path}: {error}"))
    }

    /// Posts a form with an `Authorization` header and returns the response body.
    ///
    /// # Errors
    /// As for [`Self::get`].
    pub fn post(&self, authorization: &str, form: &[(&str, String)]) -> Result<Vec<u8>, String> {
        let request = self.agent.post(&self.url).header("Authorization", authorization);
        body(request.send_form(form.iter().map(|(key, value)| (key, value))))
    }
}

fn body(result: Result<ureq::http::Response<ureq::Body>, ureq::Error>) -> Result<Vec<u8>, String> {
    match result.map_err(|error| error.to_string())? {
        response if !response.status().is_success() => Err(format!("HTTP status {}", response.status())),
        response => read(response.into_body().into_reader()).map_err(|error| error.to_string()),
    }
}

fn read(source: impl Read) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.take(BODY_BYTES_MAX).read_to_end(&mut bytes).map(|_| bytes)
}
