//! Per-connection protocol state: framing, correlation ids and version negotiation.
//!
//! Invariants:
//! - ApiVersions and SASL complete before any other request is sent. Unsupported requests fail locally.
//! - Responses arrive in request order. Anything else is a fatal connection error.
//! - Response frames are split off the read buffer without copying.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use corelog_wire::api::api_versions::{ApiVersionsRequest, ApiVersionsResponse};
use corelog_wire::api::sasl_authenticate::{SaslAuthenticateRequest, SaslAuthenticateResponse};
use corelog_wire::api::sasl_handshake::{SaslHandshakeRequest, SaslHandshakeResponse};
use corelog_wire::api_key::ApiKey;
use corelog_wire::decoder::{DecodeError, Decoder};
use corelog_wire::encoder::{EncodeError, Segments};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::frame::encode_request;
use corelog_wire::header::{RequestHeader, ResponseHeader};
use corelog_wire::message::{Message, Request};
use corelog_wire::version::VersionRange;

use crate::limits::{READ_BYTES_MIN, RESPONSE_BYTES_MAX};
use crate::security::sasl::{Expected, Sasl};

/// Size of a frame's length prefix.
const LENGTH_PREFIX_BYTES: usize = 4;

/// A fatal connection error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConnectionError {
    /// Connecting, reading or writing failed.
    #[error("{0}")]
    Broken(String),
    /// The broker disconnected right after ApiVersions.
    #[error("{0} at the first request; the listener may require SASL (security.protocol)")]
    ClosedAfterHandshake(String),
    /// SASL authentication failed.
    #[error("authentication failed: {0}")]
    Authentication(String),
    /// The server sent a TLS alert.
    #[error("the listener requires TLS; set security.protocol to SSL or SASL_SSL")]
    TlsRequired,
    /// The TLS handshake or session failed.
    #[error("TLS failed: {0}")]
    Tls(String),
    /// The server violated the Kafka protocol.
    #[error("not a Kafka broker: {0}")]
    NotKafka(String),
    /// The broker rejected ApiVersions.
    #[error("ApiVersions failed with {0}")]
    Rejected(ErrorCode),
    /// A request timed out.
    #[error("{0} request timed out")]
    TimedOut(ApiKey),
    /// The client closed the connection.
    #[error("the connection was closed")]
    Closed,
}

impl From<std::io::Error> for ConnectionError {
    fn from(error: std::io::Error) -> Self {
        match error.downcast::<corelog_tls::SessionError>() {
            Ok(error) => Self::Tls(error.to_string()),
            Err(error) => Self::Broken(error.to_string()),
        }
    }
}

fn malformed(error: DecodeError) -> ConnectionError {
    ConnectionError::NotKafka(error.to_string())
}

/// The reason that a request cannot be sent to a broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// Client and broker have no acceptable version in common.
    #[error("the broker supports no compatible version of {0}")]
    Unsupported(ApiKey),
    /// The request cannot be encoded in the negotiated version.
    #[error("cannot encode {0} for this broker: {1}")]
    Encode(ApiKey, EncodeError),
}

/// An undecoded response frame.
#[derive(Clone, Debug)]
pub struct Response {
    /// The API.
    pub api: ApiKey,
    /// The API version.
    pub version: i16,
    /// Header and body.
    pub frame: Bytes,
}

impl Response {
    /// Decodes the body, borrowing from the frame.
    pub fn decode<'r, M: Message<'r>>(&'r self) -> Result<M, DecodeError> {
        let mut decoder = Decoder::new(&self.frame);
        ResponseHeader::decode(&mut decoder, self.api, self.version)?;
        M::decode(&mut decoder, self.version)
    }
}

/// An event produced by received bytes.
#[derive(Clone, Debug)]
pub enum ConnectionEvent<T> {
    /// Version negotiation and authentication, or a re-authentication, are complete.
    Ready,
    /// A response, with the tag of its request.
    Response(T, Response),
}

#[derive(Debug)]
struct InFlight<T> {
    correlation_id: i32,
    api: ApiKey,
    version: i16,
    deadline: Duration,
    /// `None` for the connection's own ApiVersions and SASL requests.
    tag: Option<T>,
}

/// A one-way request (acks=0) that is not yet fully written.
#[derive(Debug)]
struct Unwritten<T> {
    api: ApiKey,
    /// Position of the request's end in the output stream.
    end: u64,
    deadline: Duration,
    tag: T,
}

/// Protocol state of one connection. `T` is the caller's request tag.
pub struct Connection<T> {
    client_id: String,
    /// The next correlation id.
    next_id: i32,
    in_flight: VecDeque<InFlight<T>>,
    unwritten: VecDeque<Unwritten<T>>,
    /// Total bytes queued for the socket.
    queued: u64,
    written: u64,
    /// The broker's version ranges by API key, once negotiated.
    versions: Option<BTreeMap<i16, VersionRange>>,
    sasl: Option<Sasl>,
    is_authenticating: bool,
    /// The SASL message that is awaited. `None` during the handshake and outside an authentication.
    expected: Option<Expected>,
    /// The lifetime of the SASL session, if it expires.
    session_lifetime: Option<Duration>,
    pub(crate) response_bytes_max: usize,
    input: BytesMut,
    /// Length of the filled prefix of `input`.
    filled: usize,
    output: Vec<Bytes>,
}

impl<T: fmt::Debug> fmt::Debug for Connection<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_ready = self.versions.is_some();
        let mut debug = f.debug_struct("Connection");
        debug.field("is_ready", &is_ready).field("in_flight", &self.in_flight).finish_non_exhaustive()
    }
}

impl<T> Connection<T> {
    /// Creates the state for a new socket and queues an ApiVersions request that times out at `deadline`.
    pub fn open(client_id: &str, sasl: Option<Sasl>, deadline: Duration) -> Self {
        let mut connection = Self::new(client_id, sasl);
        connection.request_versions(ApiKey::ApiVersions.max_version(), deadline);
        connection
    }

    /// Creates a state that only authenticates. It assumes the SASL versions of Kafka 2.2 and later.
    pub(crate) fn for_authentication(sasl: Sasl) -> Result<Self, ConnectionError> {
        let versions =
            [ApiKey::SaslHandshake, ApiKey::SaslAuthenticate].map(|api| (api.key(), VersionRange { min: 1, max: 1 }));
        let mut connection = Self { versions: Some(versions.into()), ..Self::new("corelog", Some(sasl)) };
        connection.authenticate(Duration::MAX)?;
        Ok(connection)
    }

    fn new(client_id: &str, sasl: Option<Sasl>) -> Self {
        Self {
            client_id: client_id.to_owned(),
            next_id: 0,
            response_bytes_max: RESPONSE_BYTES_MAX,
            in_flight: VecDeque::new(),
            unwritten: VecDeque::new(),
            queued: 0,
            written: 0,
            versions: None,
            sasl,
            is_authenticating: false,
            expected: None,
            session_lifetime: None,
            input: BytesMut::new(),
            filled: 0,
            output: Vec::new(),
        }
    }

    fn request_versions(&mut self, version: i16, deadline: Duration) {
        let request = ApiVersionsRequest {
            client_software_name: "corelog",
            client_software_version: env!("CARGO_PKG_VERSION"),
            ..Default::default()
        };
        self.enqueue(ApiKey::ApiVersions, version, Some(deadline), None, |header| encode_request(header, &request))
            .expect("ApiVersions can be written in every version");
    }

    /// Whether requests can be sent.
    pub fn is_ready(&self) -> bool {
        self.versions.is_some() && !self.is_authenticating
    }

    /// Returns the time after [`ConnectionEvent::Ready`] at which to call [`Self::authenticate`], if the session expires.
    pub fn reauthenticate_after(&self) -> Option<Duration> {
        self.session_lifetime.map(|lifetime| lifetime / 5 * 4)
    }

    /// Starts a SASL authentication, or a re-authentication (KIP-368) after the requests in flight. Does nothing without
    /// SASL settings.
    ///
    /// # Errors
    /// If the broker does not support it. The connection must then be closed.
    pub fn authenticate(&mut self, deadline: Duration) -> Result<(), ConnectionError> {
        let Some(mechanism) = self.sasl.as_ref().map(|sasl| sasl.mechanism().name()) else { return Ok(()) };
        self.is_authenticating = true;
        self.send_sasl(&SaslHandshakeRequest { mechanism }, deadline)
    }

    fn send_sasl<'a, R: Request<'a>>(&mut self, request: &R, deadline: Duration) -> Result<(), ConnectionError> {
        let version = self.version(R::KEY, i16::MAX).ok_or(SendError::Unsupported(R::KEY));
        let encode = |header: &RequestHeader<'_>| encode_request(header, request);
        let sent = version.and_then(|version| self.enqueue(R::KEY, version, Some(deadline), None, encode));
        sent.map_err(|error| ConnectionError::Authentication(error.to_string()))
    }

    /// Continues the authentication after one of its responses.
    fn handle_sasl(&mut self, response: &Response, deadline: Duration) -> Result<(), ConnectionError> {
        let next = match self.expected.take() {
            None => Some(self.handle_sasl_handshake(response)?),
            Some(expected) => self.handle_sasl_authenticate(response, expected)?,
        };
        let Some((message, expected)) = next else {
            self.is_authenticating = false;
            return Ok(());
        };

        self.expected = Some(expected);
        self.send_sasl(&SaslAuthenticateRequest { auth_bytes: &message }, deadline)
    }

    /// Returns the mechanism's first message, if the broker has accepted the mechanism.
    fn handle_sasl_handshake(&self, response: &Response) -> Result<(Vec<u8>, Expected), ConnectionError> {
        let sasl = self.sasl.as_ref().expect("SASL requests need SASL settings");
        let response: SaslHandshakeResponse<'_> = response.decode().map_err(malformed)?;
        let first = match response.error_code {
            ErrorCode::NONE => sasl.begin(),
            ErrorCode::ILLEGAL_SASL_STATE => Err("the listener does not use SASL".to_owned()),
            _ => {
                let enabled = response.mechanisms.iter().collect::<Vec<_>>().join(", ");
                Err(format!("{} is not enabled; the listener has {enabled}", sasl.mechanism()))
            }
        };
        first.map_err(ConnectionError::Authentication)
    }

    /// Returns the mechanism's next message, or `None` once the client is authenticated.
    fn handle_sasl_authenticate(
        &mut self,
        response: &Response,
        expected: Expected,
    ) -> Result<Option<(Vec<u8>, Expected)>, ConnectionError> {
        let sasl = self.sasl.as_ref().expect("SASL requests need SASL settings");
        let response: SaslAuthenticateResponse<'_> = response.decode().map_err(malformed)?;
        let lifetime_ms = u32::try_from(response.session_lifetime_ms).ok().filter(|ms| *ms > 0);
        self.session_lifetime = lifetime_ms.map(|ms| Duration::from_millis(ms.into()));

        if !response.error_code.is_none() {
            let reason = match response.error_message {
                // The error's own text starts with these words.
                Some(message) => {
                    message.trim_start_matches("Authentication failed").trim_start_matches([':', ' ']).to_owned()
                }
                None => response.error_code.to_string(),
            };
            return Err(ConnectionError::Authentication(reason));
        }
        sasl.respond(expected, response.auth_bytes).map_err(ConnectionError::Authentication)
    }

    /// Returns the highest common version of `api`, up to `version_max`.
    pub fn version(&self, api: ApiKey, version_max: i16) -> Option<i16> {
        let remote = self.versions.as_ref()?.get(&api.key())?;
        let local = api.versions();
        let version = remote.max.min(local.max).min(version_max);
        (version >= remote.min && version >= local.min).then_some(version)
    }

    /// Queues a request in the highest common version, and returns that version.
    ///
    /// `deadline` is extended to that of the previous request in flight. `None` means that no response is expected
    /// (acks=0); the tag is then dropped.
    pub fn send<'a, R: Request<'a>>(
        &mut self,
        request: &R,
        version_max: i16,
        deadline: Option<Duration>,
        tag: T,
    ) -> Result<i16, SendError> {
        self.send_with(R::KEY, version_max, deadline, tag, |header| encode_request(header, request))
    }

    /// Queues a request that has no response and must be written by `deadline`. [`Self::written`] returns its tag.
    pub fn send_one_way<'a, R: Request<'a>>(
        &mut self,
        request: &R,
        version_max: i16,
        deadline: Duration,
        tag: T,
    ) -> Result<i16, SendError> {
        let version = self.version(R::KEY, version_max).ok_or(SendError::Unsupported(R::KEY))?;
        self.enqueue(R::KEY, version, None, None, |header| encode_request(header, request))?;
        self.unwritten.push_back(Unwritten { api: R::KEY, end: self.queued, deadline, tag });
        Ok(version)
    }

    /// Records `count` written bytes and returns the tags of the one-way requests that are now fully written.
    pub fn written(&mut self, count: usize) -> impl Iterator<Item = T> {
        self.written += count as u64;
        assert!(self.written <= self.queued, "more bytes written than queued");
        let is_written = |request: &&Unwritten<T>| request.end <= self.written;
        let count = self.unwritten.iter().take_while(is_written).count();
        self.unwritten.drain(..count).map(|request| request.tag)
    }

    /// Like [`Self::send`], for version-dependent requests: `encode` receives the request header.
    pub fn send_with(
        &mut self,
        api: ApiKey,
        version_max: i16,
        deadline: Option<Duration>,
        tag: T,
        encode: impl FnOnce(&RequestHeader<'_>) -> Result<Segments, EncodeError>,
    ) -> Result<i16, SendError> {
        let version = self.version(api, version_max).ok_or(SendError::Unsupported(api))?;
        self.enqueue(api, version, deadline, Some(tag), encode)?;
        Ok(version)
    }

    fn enqueue(
        &mut self,
        api: ApiKey,
        version: i16,
        deadline: Option<Duration>,
        tag: Option<T>,
        encode: impl FnOnce(&RequestHeader<'_>) -> Result<Segments, EncodeError>,
    ) -> Result<(), SendError> {
        let header = RequestHeader {
            request_api_key: api.key(),
            request_api_version: version,
            correlation_id: self.next_id,
            client_id: Some(&self.client_id),
        };
        let segments = encode(&header).map_err(|error| SendError::Encode(api, error))?;

        self.queued += segments.iter().map(|segment| segment.len() as u64).sum::<u64>();
        self.output.extend(segments);

        if let Some(deadline) = deadline {
            // Responses arrive in order, so this one is not overdue while an earlier request, such as a long poll, may still wait.
            let deadline = self.in_flight.back().map_or(deadline, |previous| deadline.max(previous.deadline));
            self.in_flight.push_back(InFlight { correlation_id: self.next_id, api, version, deadline, tag });
        }
        self.next_id = self.next_id.wrapping_add(1) & i32::MAX;
        Ok(())
    }

    /// Takes the buffers to write to the socket, in order.
    pub fn take_output(&mut self) -> Vec<Bytes> {
        std::mem::take(&mut self.output)
    }

    /// Whether there is something to write.
    pub fn has_output(&self) -> bool {
        !self.output.is_empty()
    }

    /// Returns the number of requests awaiting a response.
    pub fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// Returns the API of the first request whose deadline has passed.
    pub fn overdue(&self, now: Duration) -> Option<ApiKey> {
        let unwritten = self.unwritten.iter().map(|request| (request.deadline, request.api));
        let mut all = self.in_flight.iter().map(|request| (request.deadline, request.api)).chain(unwritten);
        all.find(|(deadline, _)| *deadline <= now).map(|(_, api)| api)
    }

    /// Extends all response deadlines to at least `deadline`, so that a large response on a slow link does not time
    /// out.
    pub fn extend_deadlines(&mut self, deadline: Duration) {
        for request in &mut self.in_flight {
            request.deadline = request.deadline.max(deadline);
        }
    }

    /// Returns the earliest request deadline.
    pub fn deadline(&self) -> Option<Duration> {
        let unwritten = self.unwritten.iter().map(|request| request.deadline);
        self.in_flight.iter().map(|request| request.deadline).chain(unwritten).min()
    }

    /// Consumes the connection and returns the tags of its incomplete requests.
    pub fn into_pending_tags(self) -> impl Iterator<Item = T> {
        let unwritten = self.unwritten.into_iter().map(|request| request.tag);
        self.in_flight.into_iter().filter_map(|request| request.tag).chain(unwritten)
    }

    /// Returns a non-empty buffer for the next socket read. Report the result with [`Self::handle_read`].
    pub fn read_buffer(&mut self) -> &mut [u8] {
        // There is room for the rest of the frame, so that it ends up in one piece without being moved again.
        let frame_end = LENGTH_PREFIX_BYTES + self.frame_length().unwrap_or(0);
        let rest = frame_end.saturating_sub(self.filled).max(1);
        if self.input.len() - self.filled < rest {
            self.input.truncate(self.filled);
            self.input.resize(self.filled + rest.max(READ_BYTES_MIN), 0);
        }
        &mut self.input[self.filled..]
    }

    /// Processes `count` bytes read into [`Self::read_buffer`] and appends the resulting events.
    ///
    /// # Errors
    /// On a protocol violation or failed handshake. The connection must then be closed.
    pub fn handle_read(&mut self, count: usize, events: &mut Vec<ConnectionEvent<T>>) -> Result<(), ConnectionError> {
        assert!(count <= self.input.len() - self.filled, "read exceeds the buffer");
        self.filled += count;

        while let Some(length) = self.frame_length() {
            if length > RESPONSE_BYTES_MAX {
                return Err(self.oversized_frame_error(length));
            }
            if length > self.response_bytes_max {
                let limit = self.response_bytes_max;
                return Err(ConnectionError::Broken(format!(
                    "a response of {length} bytes exceeds the limit of {limit}"
                )));
            }
            if self.filled < LENGTH_PREFIX_BYTES + length {
                break;
            }

            let mut frame = self.input.split_to(LENGTH_PREFIX_BYTES + length);
            self.filled -= LENGTH_PREFIX_BYTES + length;
            let frame = frame.split_off(LENGTH_PREFIX_BYTES).freeze();
            if let Some(event) = self.handle_frame(frame)? {
                events.push(event);
            }
        }
        Ok(())
    }

    /// Guesses from an implausible length prefix which protocol the server speaks.
    fn oversized_frame_error(&self, length: usize) -> ConnectionError {
        match self.input.first_chunk::<LENGTH_PREFIX_BYTES>() {
            // A TLS alert record.
            Some([0x15, 0x03, ..]) => ConnectionError::TlsRequired,
            Some(b"HTTP") => ConnectionError::NotKafka("received an HTTP response".to_owned()),
            _ => ConnectionError::NotKafka(format!("invalid response size {length}")),
        }
    }

    /// Returns the current frame's length. Read as unsigned, so that a negative length exceeds the limit.
    fn frame_length(&self) -> Option<usize> {
        let prefix = self.input[..self.filled].first_chunk::<LENGTH_PREFIX_BYTES>()?;
        Some(u32::from_be_bytes(*prefix) as usize)
    }

    fn handle_frame(&mut self, frame: Bytes) -> Result<Option<ConnectionEvent<T>>, ConnectionError> {
        let not_kafka = |reason: &str| ConnectionError::NotKafka(reason.to_owned());
        let request = self.in_flight.pop_front().ok_or_else(|| not_kafka("unsolicited response"))?;
        let id = frame.first_chunk().map(|id| i32::from_be_bytes(*id));
        if id != Some(request.correlation_id) {
            return Err(not_kafka("correlation id mismatch"));
        }

        let response = Response { api: request.api, version: request.version, frame };
        match (request.tag, request.api) {
            (Some(tag), _) => return Ok(Some(ConnectionEvent::Response(tag, response))),
            (None, ApiKey::ApiVersions) => self.handle_api_versions(response, request.deadline)?,
            (None, _) => self.handle_sasl(&response, request.deadline)?,
        }
        Ok(self.is_ready().then_some(ConnectionEvent::Ready))
    }

    /// Stores the broker's version ranges and starts to authenticate. On UNSUPPORTED_VERSION, which is encoded as version 0
    /// (KIP-511), retries with a lower version instead.
    fn handle_api_versions(&mut self, raw_response: Response, deadline: Duration) -> Result<(), ConnectionError> {
        let mut decoder = Decoder::new(&raw_response.frame);
        ResponseHeader::decode(&mut decoder, ApiKey::ApiVersions, raw_response.version).map_err(malformed)?;

        // The error code comes first in every version, and determines the version of the rest.
        let error = decoder.clone().int16().map(ErrorCode).map_err(malformed)?;
        let rejected = error == ErrorCode::UNSUPPORTED_VERSION && raw_response.version > 0;
        let version = if rejected { 0 } else { raw_response.version };
        let response = ApiVersionsResponse::decode(&mut decoder, version).map_err(malformed)?;

        if rejected {
            // Brokers before KIP-511 list no ranges but support version 0.
            let remote = response.api_keys.iter().find(|api| api.api_key == ApiKey::ApiVersions.key());
            let version = remote.map_or(0, |remote| remote.max_version).clamp(0, raw_response.version - 1);
            self.request_versions(version, deadline);
            return Ok(());
        }
        if !error.is_none() {
            return Err(ConnectionError::Rejected(error));
        }

        let mut versions = BTreeMap::new();
        for api in response.api_keys {
            versions.insert(api.api_key, VersionRange { min: api.min_version, max: api.max_version });
        }
        self.versions = Some(versions);
        self.authenticate(deadline)
    }
}
