//! The HTTP gateway: metadata, produce and reading from an offset, in version 2 of Confluent's REST Proxy API.
//!
//! Invariants:
//! - A record is reported with an offset only after all in-sync replicas have it.
//! - A request that is malformed or names an unknown partition writes nothing.
//! - The bytes, records and time of a request are bounded.

mod body;
mod error;
mod format;
mod metadata;
mod produce;
mod read;
mod schemas;

use std::sync::Arc;

use bytes::Bytes;
use corelog_http::{Metric, Service, ServiceInfo, Session};
use http::{Method, Request, Response, StatusCode};

use error::Error;
use produce::{Producer, RecordCounts};

const INFO: ServiceInfo = ServiceInfo {
    name: "HTTP gateway",
    client_id: "corelog-gateway",
    content_type: "application/vnd.kafka.v2+json",
    body_bytes_max: 8 << 20,
};

/// The HTTP gateway of one node.
#[derive(Debug)]
pub struct Gateway {
    registry: Option<Arc<dyn Service>>,
    produced: RecordCounts,
    /// Each read that may be waiting for records holds a clone.
    waiting_reads: Arc<()>,
}

impl Gateway {
    /// Creates a gateway. The formats with schemas need the node's schema `registry`.
    pub fn new(registry: Option<Arc<dyn Service>>) -> Self {
        Self { registry, produced: RecordCounts::default(), waiting_reads: Arc::default() }
    }

    fn route(&self, request: &Request<Bytes>, session: &mut Session) -> Result<Response<Vec<u8>>, Error> {
        // No character of a valid topic name needs to be escaped.
        let path: Vec<_> = request.uri().path().split('/').filter(|segment| !segment.is_empty()).collect();
        let index = |text: &str| text.parse().ok().filter(|it| *it >= 0).ok_or_else(|| Error::unknown_partition(text));

        let registry = self.registry.as_deref();
        let producer = Producer { registry, counts: &self.produced };
        let json = match (request.method(), &path[..]) {
            (&Method::POST, ["topics", topic]) => return producer.produce(session, request, topic, None),
            (&Method::POST, ["topics", topic, "partitions", partition]) => {
                return producer.produce(session, request, topic, Some(index(partition)?));
            }
            (&Method::GET, ["topics", topic, "partitions", partition, "records"]) => {
                return read::read(session, request, topic, index(partition)?, registry, &self.waiting_reads);
            }

            (&Method::GET, ["brokers"]) => metadata::brokers(session)?,
            (&Method::GET, ["topics"]) => metadata::topics(session)?,
            (&Method::GET, ["topics", topic]) => metadata::topic(session, topic)?,
            (&Method::GET, ["topics", topic, "partitions"]) => metadata::partitions(session, topic)?,
            (&Method::GET, ["topics", topic, "partitions", partition]) => {
                metadata::partition(session, topic, index(partition)?)?
            }
            (&Method::GET, ["topics", topic, "partitions", partition, "offsets"]) => {
                metadata::offsets(session, topic, index(partition)?)?
            }

            (_, ["consumers", ..]) => {
                let message = "Consumer instances are not supported. Use GET /topics/TOPIC/partitions/N/records.";
                return Err(Error::plain(StatusCode::NOT_FOUND, message));
            }
            (
                method,
                []
                | ["brokers" | "topics"]
                | ["topics", _]
                | ["topics", _, "partitions"]
                | ["topics", _, "partitions", _]
                | ["topics", _, "partitions", _, "offsets" | "records"],
            ) => return Err(Error::plain(StatusCode::METHOD_NOT_ALLOWED, format!("{method} is not allowed here."))),
            _ => return Err(Error::plain(StatusCode::NOT_FOUND, "There is no such path.")),
        };
        Ok(INFO.respond(StatusCode::OK, json.to_string().into_bytes()))
    }
}

impl Service for Gateway {
    fn info(&self) -> ServiceInfo {
        INFO
    }

    fn respond(&self, request: &Request<Bytes>, session: &mut Session) -> Response<Vec<u8>> {
        self.route(request, session).unwrap_or_else(|error| INFO.error(error.status, error.code, error.message))
    }

    fn metrics(&self) -> Vec<Metric> {
        self.produced.metrics()
    }
}
