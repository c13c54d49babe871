//! Requests as passed to handlers, and the errors that close a connection.

use alloc::sync::Arc;

use bytes::Bytes;
use corelog_base::limits::{REPAIRED_REQUEST_BYTES_MAX, REQUEST_ENTRIES_MAX};
use corelog_base::types::{Instant, RequestId, Session};
use corelog_metadata::limits::TOPIC_NAME_BYTES_MAX;
use corelog_wire::api_key::ApiKey;
use corelog_wire::decoder::{DecodeError, DecodeErrorKind, Decoder};
use corelog_wire::encoder::EncodeError;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::header::RequestHeader;
use corelog_wire::lossy::replace_invalid_utf8;
use corelog_wire::message::Message;

use super::ReplyTo;
use super::configs::config_changes::Altered;
use super::records::produce::ProducePart;
use super::size_limit::{Contents, SizeLimit};
use super::write_permit::WritePermit;
use crate::clients::ClientKey;
use crate::context::Context;
use crate::quota::Client;

/// A failure that cannot be reported in a response. The connection is closed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RequestError {
    #[error("invalid request header: {0}")]
    Header(DecodeError),
    #[error("unknown API {key} version {version}")]
    UnknownApi { key: i16, version: i16 },
    #[error("{api} version {version} is not supported")]
    UnsupportedVersion { api: ApiKey, version: i16 },
    #[error("cannot decode {api} version {version}: {error}")]
    Decode { api: ApiKey, version: i16, error: DecodeError },
    #[error("cannot encode the response to {api} version {version}: {error}")]
    Encode { api: ApiKey, version: i16, error: EncodeError },
    #[error("{api} request has {entries} topics, partitions or other entries, more than {max}")]
    TooManyEntries { api: ApiKey, entries: usize, max: usize },
    #[error("{api} request has {bytes} bytes, more than {max}")]
    TooLarge { api: ApiKey, bytes: usize, max: usize },
    #[error("topic name exceeds {TOPIC_NAME_BYTES_MAX} bytes")]
    TopicNameTooLong,
    #[error("{0} for a produce request with acks=0")]
    ProduceWithoutAcks(ErrorCode),
}

/// An undecoded request. Queued and forwarded as a unit, so that the frame never loses its session.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) id: RequestId,
    pub(crate) session: Session,
    /// Header and body, without the length prefix.
    pub(crate) frame: Bytes,
    /// The offset that the origin had applied when the request started.
    pub(crate) metadata_offset: u64,
    /// In a Produce sub-request, replaces the body of the frame.
    pub(crate) part: Option<Arc<ProducePart>>,
}

impl Request {
    /// Returns the request with U+FFFD in place of invalid UTF-8, as Kafka reads it, if that resolves `error`.
    #[cold]
    pub(crate) fn repaired(&self, error: &RequestError) -> Option<Self> {
        let is_invalid_text =
            matches!(error, RequestError::Decode { error, .. } if error.kind == DecodeErrorKind::InvalidUtf8);
        if !is_invalid_text || self.frame.len() > REPAIRED_REQUEST_BYTES_MAX {
            return None;
        }
        Some(Self { frame: replace_invalid_utf8(&self.frame)?.into(), ..self.clone() })
    }
}

/// State that differs between invocations of the handler for the same request.
#[derive(Clone, Debug, Default)]
pub(crate) struct Attempt {
    pub(crate) permit: WritePermit,
    /// Monotonic time of the first invocation.
    pub(crate) since: Instant,
    /// Whether the request has already waited for earlier writes to become durable, or for a check of its key stores or
    /// its regular expression.
    pub(crate) has_waited: bool,
    /// The results of the earlier turns of a request that alters many configs.
    pub(crate) altered: Option<Arc<Altered>>,
}

/// A request with its header decoded.
#[derive(Debug)]
pub(crate) struct RequestContext<'a> {
    pub(crate) request: &'a Request,
    /// Encodes the response to this request.
    pub(crate) to: ReplyTo,
    pub(crate) client_id: Option<&'a str>,
    /// Set by the server on the origin shard.
    pub(crate) client_key: Option<ClientKey>,
    pub(crate) body: Decoder<'a>,
    pub(crate) attempt: Attempt,
    /// Whether the request came from another shard, which expects results for local partitions and groups only.
    pub(crate) is_subrequest: bool,
    pub(super) entries_max: usize,
}

impl<'a> RequestContext<'a> {
    /// Decodes the header and checks that the API version is supported.
    #[inline]
    pub(crate) fn new(cx: &Context<'_>, request: &'a Request, attempt: Attempt) -> Result<Self, RequestError> {
        let mut body = Decoder::for_request(&request.frame);
        let header = RequestHeader::decode(&mut body).map_err(RequestError::Header)?;
        let key = header.request_api_key;
        let version = header.request_api_version;
        let api = header.api().ok_or(RequestError::UnknownApi { key, version })?;

        // ApiVersions responds to unsupported versions with the supported range (KIP-511).
        if !api.serves(version) && api != ApiKey::ApiVersions {
            return Err(RequestError::UnsupportedVersion { api, version });
        }

        let to = ReplyTo {
            api,
            version,
            correlation_id: header.correlation_id,
            client: Client::UNTRACKED,
            listener: request.session.listener,
        };
        let is_subrequest = !cx.topology.owns_connection(request.id.connection);
        Ok(Self {
            request,
            to,
            client_id: header.client_id,
            client_key: None,
            body,
            attempt,
            is_subrequest,
            entries_max: REQUEST_ENTRIES_MAX,
        })
    }

    /// Checks the bytes of the request, and sets the limit for [`Self::check_entries`].
    #[cold]
    pub(crate) fn limit_size(&mut self, cx: &Context<'_>, contents: Contents) -> Result<(), RequestError> {
        let limit = SizeLimit::of(cx, self.session(), contents);
        let bytes = self.request.frame.len();
        if bytes > limit.bytes {
            return Err(RequestError::TooLarge { api: self.to.api, bytes, max: limit.bytes });
        }
        self.entries_max = limit.entries;
        Ok(())
    }

    /// Returns the client's address, listener and principal.
    pub(crate) fn session(&self) -> &'a Session {
        &self.request.session
    }

    /// Decodes the body.
    ///
    /// Trailing bytes are ignored, as in Kafka: librdkafka 2.12 and 2.16 append three to an all-topics Metadata request.
    pub(crate) fn decode<M: Message<'a>>(&self) -> Result<M, RequestError> {
        let ReplyTo { api, version, .. } = self.to;
        M::decode(&mut self.body.clone(), version).map_err(|error| RequestError::Decode { api, version, error })
    }

    /// Like [`Self::check_entries`], for a request that sets the configs of `resources`. Validating a resource or a long value
    /// costs as much as several entries. Kafka's controller too refuses over 10,000 changes at once.
    pub(crate) fn check_config_work(&self, resources: usize) -> Result<(), RequestError> {
        const ENTRIES_PER_RESOURCE: usize = 10;
        const BYTES_PER_ENTRY: usize = 64;
        let entries = (resources * ENTRIES_PER_RESOURCE).max(self.body.remaining() / BYTES_PER_ENTRY);
        self.check_at_most(entries, REQUEST_ENTRIES_MAX)
    }

    /// Rejects a request with more topics, partitions or other entries than its [limit](super::size_limit).
    pub(crate) fn check_entries(&self, entries: usize) -> Result<(), RequestError> {
        self.check_at_most(entries, self.entries_max)
    }

    fn check_at_most(&self, entries: usize, max: usize) -> Result<(), RequestError> {
        if entries > max {
            return Err(RequestError::TooManyEntries { api: self.to.api, entries, max });
        }
        Ok(())
    }
}
