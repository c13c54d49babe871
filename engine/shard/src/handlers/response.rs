//! Encoded response frames, with late patching of `throttle_time_ms`.

use bytes::Bytes;
use corelog_base::config::BrokerConfig;
use corelog_base::io::{FileRange, Piece, Pieces};
use corelog_base::metrics::RequestStats;
use corelog_base::types::{Instant, ListenerId};
use corelog_wire::api_key::ApiKey;
use corelog_wire::encoder::{EncodeError, Segment};
use corelog_wire::error_code::ErrorCounts;
use corelog_wire::field::FieldType;
use corelog_wire::frame::{FrameBuffer, encode_response_in, encode_response_with_gaps};
use corelog_wire::message::Message;

use crate::clients::ClientInfo;
use crate::handlers::{HandlerResult, RequestError};
use crate::quota::Client;

/// Suffix of the field's qualified name in response schemas.
const THROTTLE_TIME: &str = ".throttle_time_ms";

/// Size of the frame prefix in bytes.
const LENGTH_AND_CORRELATION_ID: u8 = 8;

/// The request attributes needed to encode a response.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplyTo {
    pub(crate) api: ApiKey,
    pub(crate) version: i16,
    pub(crate) correlation_id: i32,
    /// The quota entity that the request is charged to.
    pub(crate) client: Client,
    pub(crate) listener: ListenerId,
}

impl ReplyTo {
    /// Returns the name of the listener that received the request. It selects the broker addresses in the response.
    pub(crate) fn listener_name<'c>(&self, config: &'c BrokerConfig) -> &'c str {
        &config.listeners.get(self.listener).name
    }

    /// Encodes a response.
    pub(crate) fn respond<'a>(&self, response: &impl Message<'a>) -> HandlerResult {
        self.respond_throttled(response, 0)
    }

    /// Encodes a response that reports `throttle_ms`, and throttles the connection.
    pub(crate) fn respond_throttled<'a>(&self, response: &impl Message<'a>, throttle_ms: u32) -> HandlerResult {
        self.respond_with_gaps(response, &[], throttle_ms)
    }

    /// Like [`Self::respond_throttled`], but reuses `memory` to avoid an allocation.
    pub(crate) fn respond_in<'a>(
        &self,
        memory: &mut FrameBuffer,
        response: &impl Message<'a>,
        throttle_ms: u32,
    ) -> HandlerResult {
        let mut errors = ErrorCounts::default();
        let pieces = encode_response_in(memory, self.correlation_id, self.api, self.version, response, &mut errors);
        self.respond_with(response, pieces, errors, throttle_ms)
    }

    fn respond_with<'a>(
        &self,
        response: &impl Message<'a>,
        pieces: Result<Pieces, EncodeError>,
        errors: ErrorCounts,
        throttle_ms: u32,
    ) -> HandlerResult {
        match pieces {
            Ok(pieces) => HandlerResult::Respond(Frame::new(self, response, pieces, errors, throttle_ms)),
            Err(error) => HandlerResult::Close(RequestError::Encode { api: self.api, version: self.version, error }),
        }
    }

    /// Encodes a zero-copy response whose gaps are filled with `ranges`, in order.
    pub(crate) fn respond_from_files<'a>(&self, response: &impl Message<'a>, ranges: &[&FileRange]) -> HandlerResult {
        self.respond_with_gaps(response, ranges, 0)
    }

    fn respond_with_gaps<'a>(
        &self,
        response: &impl Message<'a>,
        ranges: &[&FileRange],
        throttle_ms: u32,
    ) -> HandlerResult {
        let mut ranges = ranges.iter();
        let mut errors = ErrorCounts::default();
        let piece = |segment| match segment {
            Segment::Bytes(bytes) => Piece::Memory(bytes),
            Segment::Gap(len) => {
                let range = ranges.next().expect("a range for each gap");
                assert_eq!(range.len, len, "ranges fill their gaps");
                Piece::File((*range).clone())
            }
        };
        let segments = encode_response_with_gaps(self.correlation_id, self.api, self.version, response, &mut errors);
        let pieces = segments.map(|segments| segments.into_iter().map(piece).collect());
        assert!(pieces.is_err() || ranges.next().is_none(), "a gap for each range");
        self.respond_with(response, pieces, errors, throttle_ms)
    }
}

/// An encoded response.
#[derive(Debug)]
pub(crate) struct Frame {
    pub(crate) pieces: Pieces,
    /// Whether this is a Fetch response with records.
    pub(crate) has_records: bool,
    /// Position of `throttle_time_ms` in the first piece, if it is the first field of the response.
    position: Option<u8>,
    api: ApiKey,
    errors: ErrorCounts,
    throttle_ms: u32,
}

impl Frame {
    /// Wraps the encoding of a message that already contains `throttle_ms`.
    pub(crate) fn new<'a, M: Message<'a>>(
        to: &ReplyTo,
        _: &M,
        pieces: Pieces,
        errors: ErrorCounts,
        throttle_ms: u32,
    ) -> Self {
        let header = u8::try_from(to.api.response_header_version(to.version)).expect("0 or 1");
        let position = starts_with_throttle_time::<M>(to.version).then_some(LENGTH_AND_CORRELATION_ID + header);
        Self { pieces, has_records: false, position, api: to.api, errors, throttle_ms }
    }

    /// Adds the error codes and the throttle time to the metrics, and the response to its client's activity.
    #[inline]
    pub(crate) fn record(&self, now: Instant, requests: &mut RequestStats, client: &mut ClientInfo) {
        requests.record_response(self.api, &self.errors, self.throttle_ms);

        let error = self.errors.others.first().map(|(code, _)| *code);
        let len = |piece: &Piece| match piece {
            Piece::Memory(bytes) => bytes.len(),
            Piece::File(range) => range.len,
        };
        client.record_response(now, self.pieces.iter().map(len).sum(), error);
    }

    pub(crate) fn throttle_ms(&self) -> u32 {
        self.throttle_ms
    }

    /// Raises the throttle time to `throttle_ms`. The encoding is updated only if it starts with that field; the
    /// connection is throttled either way.
    pub(crate) fn throttle(&mut self, throttle_ms: u32) {
        if throttle_ms <= self.throttle_ms {
            return;
        }

        self.throttle_ms = throttle_ms;

        if let Some(position) = self.position.map(usize::from)
            && let Some(Piece::Memory(first)) = self.pieces.first_mut()
        {
            let mut bytes = first.to_vec();
            bytes[position..position + 4].copy_from_slice(&throttle_ms.to_be_bytes());
            *first = Bytes::from(bytes);
        }
    }
}

/// Whether `throttle_time_ms` is the first field of `M` in `version`.
fn starts_with_throttle_time<'a, M: Message<'a>>(version: i16) -> bool {
    let FieldType::Struct { fields, .. } = M::TYPE else { return false };
    let mut untagged = fields.iter().filter(|field| field.tag.is_none() && field.versions.contains(version));
    untagged.next().is_some_and(|first| first.name.ends_with(THROTTLE_TIME))
}
