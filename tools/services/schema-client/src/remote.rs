//! Requests to a registry over HTTP or HTTPS.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine};
use corelog_tls::Settings;
use http::{Method, Request, Uri, header};
use percent_encoding::percent_decode_str;

use crate::{Error, Result, Transport};

/// The property with the comma-separated URLs.
pub const URL_KEY: &str = "schema.registry.url";
const PREFIX: &str = "schema.registry.";
const MEDIA_TYPE: &str = "application/vnd.schemaregistry.v1+json";
const RESPONSE_BYTES_MAX: u64 = 16 << 20;
const RETRY_BACKOFF: Duration = Duration::from_millis(200);

struct Server {
    /// Without credentials or a final slash.
    url: String,
    authorization: Option<String>,
    user: Option<String>,
    client: corelog_tls::http::Client,
}

impl Server {
    fn new(url: &str, properties: &BTreeMap<String, String>) -> std::result::Result<Self, String> {
        // The URL may contain a password, so the message does not repeat it.
        let invalid = || "the URL of a schema registry must have the form http://HOST:PORT or https://HOST:PORT";
        let uri = Uri::try_from(url.trim()).map_err(|_| invalid())?;
        let (Some(scheme @ ("http" | "https")), Some(authority), None) =
            (uri.scheme_str(), uri.authority(), uri.query())
        else {
            return Err(invalid().to_owned());
        };
        let (user_info, host) = match authority.as_str().rsplit_once('@') {
            Some((user_info, host)) => (Some(percent_decode_str(user_info).decode_utf8_lossy()), host),
            None => (None, authority.as_str()),
        };
        let url = format!("{scheme}://{host}{}", uri.path().trim_end_matches('/'));

        let property = |key: &str| properties.get(&format!("{PREFIX}{key}")).or(properties.get(key));
        let user_info = user_info.as_deref().or(property("basic.auth.user.info").map(String::as_str));
        let authorization = match (user_info, property("bearer.auth.token")) {
            (Some(user_info), _) => Some(format!("Basic {}", BASE64_STANDARD.encode(user_info))),
            (None, token) => token.map(|token| format!("Bearer {token}")),
        };

        let user = user_info.and_then(|it| it.split(':').next()).map(str::to_owned);

        let tls = properties.iter().filter_map(|(key, value)| Some((key.strip_prefix(PREFIX)?, value)));
        let client = corelog_tls::http::Client::new(&url, &Settings::from_iter(tls));
        Ok(Self { client: client.map_err(|error| format!("{PREFIX}{error}"))?, url, authorization, user })
    }

    fn send(&self, method: &Method, path: &str, body: &str, timeout: Duration) -> Result<(u16, Vec<u8>)> {
        let mut request = Request::builder().method(method).uri(format!("{}{path}", self.url));
        request = request.header(header::ACCEPT, MEDIA_TYPE).header(header::CONTENT_TYPE, MEDIA_TYPE);
        if let Some(authorization) = &self.authorization {
            request = request.header(header::AUTHORIZATION, authorization);
        }

        let request = request.body(body.as_bytes()).map_err(|error| error.to_string());
        let response = request.and_then(|request| self.client.send(request, timeout, RESPONSE_BYTES_MAX));
        response.map_err(|reason| Error::Unreachable(format!("no schema registry at {}: {reason}", self.url)))
    }
}

/// A registry with one or more URLs. Clones share their connections.
#[derive(Clone)]
pub struct Remote {
    servers: Arc<[Server]>,
    /// The server that is tried first.
    current: usize,
    /// Limit on a request, including its retries. The default is 30 s.
    pub timeout: Duration,
}

impl Remote {
    /// Creates a client for comma-separated `urls`, which may have a path and `USER:PASSWORD@`. It reads these properties
    /// of Confluent's clients: `basic.auth.user.info`, `bearer.auth.token` and `schema.registry.ssl.*`.
    ///
    /// # Errors
    /// If a URL or a store is unusable.
    pub fn new(urls: &str, properties: &BTreeMap<String, String>) -> std::result::Result<Self, String> {
        let servers = urls.split(',').map(|url| Server::new(url, properties)).collect::<std::result::Result<_, _>>()?;
        Ok(Self { servers, current: 0, timeout: Duration::from_secs(30) })
    }

    /// Returns the user name for basic authentication at the first URL.
    pub fn user(&self) -> Option<&str> {
        self.servers[0].user.as_deref()
    }

    /// Returns the bearer token for the first URL.
    pub fn bearer_token(&self) -> Option<&str> {
        self.servers[0].authorization.as_ref()?.strip_prefix("Bearer ")
    }
}

impl fmt::Debug for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.servers.iter().map(|server| &server.url)).finish()
    }
}

impl Transport for Remote {
    /// Tries each server. Repeats this until the timeout if one of them asks for it with status 429 or 503.
    fn send(&mut self, method: Method, path: &str, body: &str) -> Result<(u16, Vec<u8>)> {
        let deadline = Instant::now() + self.timeout;
        let count = self.servers.len();
        loop {
            let mut busy = None;
            let mut failure = None;
            for tried in 0..count {
                // A server that never responds leaves time for the others.
                let timeout = deadline.saturating_duration_since(Instant::now()) / (count - tried) as u32;
                match self.servers[self.current].send(&method, path, body, timeout) {
                    Ok(response @ (429 | 503, _)) => busy = Some(response),
                    Ok(response) => return Ok(response),
                    Err(error) => failure = Some(error),
                }
                self.current = (self.current + 1) % count;
            }

            match busy {
                Some(_) if Instant::now() + 2 * RETRY_BACKOFF < deadline => thread::sleep(RETRY_BACKOFF),
                Some(response) => return Ok(response),
                None => return Err(failure.expect("there is a server")),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_taken_out_of_the_url() {
        let properties = BTreeMap::from([("basic.auth.user.info".to_owned(), "other:secret".to_owned())]);
        let remote = Remote::new("http://a:p%40ss@one:1/contexts/c/, http://two", &properties).unwrap();
        assert_eq!(format!("{remote:?}"), r#"["http://one:1/contexts/c", "http://two"]"#);

        let basic = |text: &str| Some(format!("Basic {}", BASE64_STANDARD.encode(text)));
        assert_eq!(remote.servers[0].authorization, basic("a:p@ss"));
        assert_eq!(remote.servers[1].authorization, basic("other:secret"));

        for url in ["", "host:8081", "file:///etc/passwd", "ftp://a:secret@host", "http://host?a"] {
            assert!(!Remote::new(url, &properties).unwrap_err().contains("secret"), "{url}");
        }
    }
}
