//! The interface of a REST service.

use std::fmt::{Debug, Display};
use std::time::Instant;

use bytes::Bytes;
use http::{HeaderValue, Request, Response, StatusCode, header};

use crate::access::Session;

/// A REST API that acts through a Kafka client.
pub trait Service: Debug + Send + Sync {
    /// Returns the properties of the service, which never change.
    fn info(&self) -> ServiceInfo;

    /// Handles a request of the session's user. May block until [`Session::deadline`], and runs on up to
    /// [`REQUESTS_MAX`](crate::REQUESTS_MAX) threads at once.
    ///
    /// The session's client serves later requests with the same credentials, so it must be left without pending calls,
    /// records and assignments, or be [discarded](Session::discard).
    fn respond(&self, request: &Request<Bytes>, session: &mut Session) -> Response<Vec<u8>>;

    /// Returns the response if it is at hand, for a user with this [`Session::authorized_at`]. Runs on the thread of the
    /// connections, and must not block.
    fn respond_from_cache(&self, _request: &Request<Bytes>, _authorized_at: Instant) -> Option<Response<Vec<u8>>> {
        None
    }

    /// Returns the metrics that only this service has.
    fn metrics(&self) -> Vec<Metric>;
}

/// A counter or gauge without labels.
#[derive(Clone, Copy, Debug)]
pub struct Metric {
    /// The name in Prometheus, without the `_total` of a counter.
    pub name: &'static str,
    /// One sentence.
    pub help: &'static str,
    /// Whether it only grows.
    pub is_counter: bool,
    /// The current value.
    pub value: u64,
}

/// The fixed properties of a [`Service`].
#[derive(Clone, Copy, Debug)]
pub struct ServiceInfo {
    /// The name in messages, such as `HTTP gateway`.
    pub name: &'static str,
    /// The `client.id`: `corelog-registry` or `corelog-gateway`. By these ids, the broker knows that the address of a SASL
    /// connection is not that of its user.
    pub client_id: &'static str,
    /// The media type of responses.
    pub content_type: &'static str,
    /// Larger requests get status 413.
    pub body_bytes_max: usize,
}

impl ServiceInfo {
    /// Builds a response of the service's media type.
    pub fn respond(&self, status: StatusCode, body: Vec<u8>) -> Response<Vec<u8>> {
        let mut response = Response::new(body);
        *response.status_mut() = status;
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(self.content_type));
        response
    }

    /// Builds a response with the body `{"error_code":…,"message":…}`, the format of Confluent's REST APIs.
    pub fn error(&self, status: StatusCode, error_code: u32, message: impl Display) -> Response<Vec<u8>> {
        let body = serde_json::json!({"error_code": error_code, "message": message.to_string()});
        self.respond(status, body.to_string().into_bytes())
    }

    /// Like [`Self::error`], with the status as the error code.
    pub fn refuse(&self, status: StatusCode, message: impl Display) -> Response<Vec<u8>> {
        self.error(status, status.as_u16().into(), message)
    }
}
