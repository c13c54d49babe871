//! A small blocking client for the URLs of an OAuth provider or a schema registry.

use std::fs::File;
use std::io::{Read, Write};
use std::time::Duration;

use rustls::pki_types::ServerName;
use rustls::{ClientConnection, StreamOwned};
use ureq::http::Request;
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, Either, LazyBuffers, NextTimeout, TcpConnector, Transport, TransportAdapter,
};

use crate::settings::IDENTIFICATION;
use crate::{ClientTls, Settings};

const TIMEOUT: Duration = Duration::from_secs(10);
const BODY_BYTES_MAX: u64 = 1 << 20;
const REDIRECTS_MAX: u32 = 5;

/// A client for one `https:`, `http:` or `file:` URL. It uses no proxy.
pub struct Client {
    url: String,
    agent: ureq::Agent,
}

impl Client {
    /// Creates a client that trusts the trust store in `settings`, or else the system's authorities. As in Kafka, the
    /// host name is always verified.
    ///
    /// # Errors
    /// If a store is unusable.
    pub fn new(url: &str, settings: &Settings) -> Result<Self, String> {
        let is_https = url.starts_with("https:");
        let tls = is_https.then(|| ClientTls::new(&settings.without(IDENTIFICATION))).transpose();
        let connector = TcpConnector::default().chain(TlsConnector(tls.map_err(|error| error.to_string())?));
        let config = ureq::Agent::config_builder().timeout_global(Some(TIMEOUT)).https_only(is_https);
        let config = config.max_redirects(REDIRECTS_MAX).proxy(None).build();
        Ok(Self { url: url.to_owned(), agent: ureq::Agent::with_parts(config, connector, DefaultResolver::default()) })
    }

    /// Returns the resource, of which at most 1 MiB is read. Follows redirects that keep the scheme.
    ///
    /// # Errors
    /// If it cannot be read within 10 s, or the status is not 2xx.
    pub fn get(&self) -> Result<Vec<u8>, String> {
        let Some(path) = self.url.strip_prefix("file:") else { return body(self.agent.get(&self.url).call()) };
        let path = path.strip_prefix("//").unwrap_or(path);
        File::open(path).and_then(read).map_err(|error| format!("cannot read {path}: {error}"))
    }

    /// Posts a form with an `Authorization` header and returns the response body. Follows no redirects.
    ///
    /// # Errors
    /// As for [`Self::get`].
    pub fn post(&self, authorization: &str, form: &[(&str, String)]) -> Result<Vec<u8>, String> {
        let request = self.agent.post(&self.url).config().max_redirects(0).build();
        let request = request.header("Authorization", authorization);
        body(request.send_form(form.iter().map(|(key, value)| (key, value))))
    }

    /// Sends a request to a URL with the same scheme. Returns the status and the body, and follows no redirects.
    ///
    /// # Errors
    /// If the exchange fails or exceeds `timeout`, or the body exceeds `bytes_max`.
    pub fn send(&self, request: Request<&[u8]>, timeout: Duration, bytes_max: u64) -> Result<(u16, Vec<u8>), String> {
        let config = self.agent.configure_request(request).http_status_as_error(false).max_redirects(0);
        let mut response = self.agent.run(config.timeout_global(Some(timeout)).build()).map_err(|it| it.to_string())?;
        let body = response.body_mut().with_config().limit(bytes_max).read_to_vec().map_err(|it| it.to_string())?;
        Ok((response.status().as_u16(), body))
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

/// Adds TLS to connections. ureq's own connector cannot use another certificate verifier.
#[derive(Debug)]
struct TlsConnector(Option<ClientTls>);

impl<In: Transport> Connector<In> for TlsConnector {
    type Out = Either<In, TlsTransport>;

    fn connect(&self, details: &ConnectionDetails<'_>, socket: Option<In>) -> Result<Option<Self::Out>, ureq::Error> {
        let Some(socket) = socket else { return Ok(None) };
        let Some(tls) = &self.0 else { return Ok(Some(Either::A(socket))) };

        let host = details.uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let name = ServerName::try_from(host.to_owned()).map_err(std::io::Error::other)?;
        let session = ClientConnection::new(tls.config(), name).map_err(std::io::Error::other)?;
        let socket: Box<dyn Transport> = Box::new(socket);
        let stream = StreamOwned::new(session, TransportAdapter::new(socket, details.current_time.clone()));
        let buffers = LazyBuffers::new(details.config.input_buffer_size(), details.config.output_buffer_size());
        Ok(Some(Either::B(TlsTransport { stream, buffers })))
    }
}

/// An HTTPS connection. The handshake runs on first use.
struct TlsTransport {
    stream: StreamOwned<ClientConnection, TransportAdapter>,
    buffers: LazyBuffers,
}

impl std::fmt::Debug for TlsTransport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TlsTransport")
    }
}

impl Transport for TlsTransport {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, amount: usize, timeout: NextTimeout) -> Result<(), ureq::Error> {
        self.stream.sock.set_timeout(timeout);
        self.stream.write_all(&self.buffers.output()[..amount])?;
        Ok(self.stream.flush()?)
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, ureq::Error> {
        self.stream.sock.set_timeout(timeout);
        let count = self.stream.read(self.buffers.input_append_buf())?;
        self.buffers.input_appended(count);
        Ok(count > 0)
    }

    /// Requests are rare, so connections are not reused.
    fn is_open(&mut self) -> bool {
        false
    }

    fn is_tls(&self) -> bool {
        true
    }
}
