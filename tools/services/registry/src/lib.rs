//! The schema registry: Confluent's REST API on top of the topic `_schemas`.
//!
//! Invariants:
//! - The registry has no identity of its own. It reads and writes the topic as the user of each HTTP request.
//! - All decisions are in [`Operation`], which performs no I/O. [`Registry`] carries out its steps with a Kafka client.
//! - No input causes a panic, and the time and memory of a request are bounded.

#![forbid(unsafe_code)]

mod api;
mod definition;
mod error;
mod footprint;
mod operation;
mod record;
mod request;
mod store;
mod subject;
mod topic;

use std::sync::atomic::{AtomicI32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use corelog_http::{Metric, REQUESTS_MAX, Service, ServiceInfo, Session};
use corelog_wire::ids::TopicId;
use corelog_wire::record_batch::conditional::CONDITIONAL_CONFIG;
use http::{Method, StatusCode};
use serde_json::json;

pub use operation::{Operation, Page, Position, RELOAD_AFTER, Replica, Response, Step};
pub use record::Record;

use error::Code;
use topic::{Failure, Topic};

/// The topic that holds the registry's state.
pub const TOPIC: &str = "_schemas";

/// The time for which a user's look-ups by id need no Kafka request. It delays permanent deletes and revoked permissions.
const CACHED_FOR: Duration = Duration::from_secs(1);
/// The time that such a look-up waits for the topic's leader before it does without.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(500);
const RETRY_BACKOFF: Duration = Duration::from_millis(50);
/// Limit on the requests that wait for the topic, so that threads are left for look-ups by id.
const RETRYING_MAX: usize = REQUESTS_MAX / 2;

const INFO: ServiceInfo = ServiceInfo {
    name: "schema registry",
    client_id: "corelog-registry",
    content_type: "application/vnd.schemaregistry.v1+json",
    body_bytes_max: 4 * corelog_schema::TEXT_BYTES_MAX,
};

/// The schema registry of one node. It does nothing between requests.
#[derive(Debug, Default)]
pub struct Registry {
    replica: Replica,
    /// The leader epoch in which the replica was last known to be a prefix of the topic.
    leader_epoch: AtomicI32,
    /// Held from a request's first append to its end, so that only different nodes compete for an offset.
    writer: Mutex<Writer>,
    /// Each request that is retrying holds a clone.
    retrying: Arc<()>,
}

#[derive(Debug, Default)]
struct Writer {
    /// The topic that is known to enforce expected offsets.
    conditional: Option<TopicId>,
}

impl Service for Registry {
    fn info(&self) -> ServiceInfo {
        INFO
    }

    fn respond(&self, request: &http::Request<Bytes>, session: &mut Session) -> http::Response<Vec<u8>> {
        if request.method() == Method::GET && request.uri().path() == "/v1/metadata/id" {
            return to_http(identify(session));
        }
        let mut operation = match Operation::new(request) {
            Ok(operation) => operation,
            Err(response) => return to_http(response),
        };

        let response = to_http(self.complete(&mut operation, session));
        if operation.has_appended() || (operation.is_in_doubt() && response.status().is_server_error()) {
            let path = request.uri().path_and_query().map_or("", |path| path.as_str());
            session.registry_changes.push(format!("{} {path}", request.method()));
        }
        response
    }

    fn respond_from_cache(
        &self,
        request: &http::Request<Bytes>,
        authorized_at: Instant,
    ) -> Option<http::Response<Vec<u8>>> {
        if request.method() != Method::GET || authorized_at.elapsed() >= CACHED_FOR {
            return None;
        }
        Operation::new(request).ok()?.poll_at_hand(&self.replica).map(to_http)
    }

    fn metrics(&self) -> Vec<Metric> {
        let (schemas, bytes) = self.replica.size();
        let gauge = |name, help, value: usize| Metric { name, help, is_counter: false, value: value as u64 };
        vec![
            gauge("corelog_registry_schemas", "Schema ids that this node had loaded at its last request.", schemas),
            gauge("corelog_registry_memory_bytes", "Estimated memory of those schemas and their subjects.", bytes),
        ]
    }
}

fn to_http(Response { status, body }: Response) -> http::Response<Vec<u8>> {
    INFO.respond(StatusCode::from_u16(status).expect("every error code starts with a status"), body.into_bytes())
}

/// Responds with the id of the Kafka cluster, by which UIs tell registries apart.
fn identify(session: &mut Session) -> Response {
    let Some(cluster) = Topic::new(&mut session.driver, session.deadline).cluster_id() else {
        return Code::Unavailable.with("The cluster id is unavailable.").into();
    };
    let clusters = json!({"kafka-cluster": cluster, "schema-registry-cluster": "schema-registry"});
    Response { status: 200, body: json!({"scope": {"path": [], "clusters": clusters}}).to_string() }
}

impl Registry {
    fn complete(&self, operation: &mut Operation, session: &mut Session) -> Response {
        let started = Instant::now();
        let deadline = session.deadline;
        let mut topic = Topic::new(&mut session.driver, deadline);

        if let Some(cached) = operation.poll_cached(&self.replica) {
            if session.authorized_at.is_some_and(|at| started < at + CACHED_FOR) {
                return cached;
            }

            topic.deadline = deadline.min(started + REFRESH_TIMEOUT);
            let refreshed = self.run(operation, &mut topic);
            topic.deadline = deadline;

            // Consumers must be able to decode records while the topic has no leader.
            let response = refreshed.ok().or_else(|| matches!(topic.may_read(), Ok(true)).then_some(cached));
            if let Some(response) = response {
                session.authorized_at = (response.status == 200).then(Instant::now);
                return response;
            }
        }

        self.run(operation, &mut topic).unwrap_or_else(|reason| {
            let doubt = if operation.is_in_doubt() { " The change may still take effect." } else { "" };
            Code::Unavailable.with(format_args!("The topic {TOPIC} is unavailable: {reason}.{doubt}")).into()
        })
    }

    /// Carries out the steps of an operation. Fails with the last reason at the topic's deadline.
    fn run(&self, operation: &mut Operation, topic: &mut Topic<'_>) -> Result<Response, String> {
        let replica = &self.replica;
        let mut writer = None;
        let mut retrying = None;
        let mut reason = "the request timed out".to_owned();
        loop {
            let result = match operation.poll(unix_time(), replica) {
                Step::Respond(response) => return Ok(response),
                _ if Instant::now() >= topic.deadline => {
                    operation.handle_failure();
                    return Err(reason);
                }
                Step::FindEnd => self.find_end(topic).map(|end| operation.handle_end(unix_time(), replica, end)),
                Step::Fetch(from) => topic.fetch(from).map(|page| operation.handle_page(unix_time(), replica, &page)),
                Step::CreateTopic => topic.create().and(Err(Failure::Transient("it is being created".to_owned()))),
                Step::Append(at, records) => {
                    let writer = writer.get_or_insert_with(|| self.lock_writer());
                    self.append(writer, topic, at, &records).map(|()| operation.handle_appended(unix_time(), replica))
                }
            };

            match result {
                Ok(()) => {}
                Err(Failure::Fatal(error)) => return Ok(error.into()),
                Err(Failure::Conflict) => operation.handle_failure(),
                Err(Failure::OutOfRange) => operation.handle_out_of_range(replica),
                Err(Failure::Transient(latest)) => {
                    operation.handle_failure();
                    reason = latest;
                    if retrying.is_none() && Arc::strong_count(&self.retrying) > RETRYING_MAX {
                        return Err(reason);
                    }
                    retrying.get_or_insert_with(|| Arc::clone(&self.retrying));
                    std::thread::sleep(RETRY_BACKOFF);
                }
            }
        }
    }

    /// Returns the end of the topic. Empties the replica if a fail-back or an unclean election has removed records that
    /// it has applied, since their ids may belong to other schemas by now (KIP-320).
    fn find_end(&self, topic: &mut Topic<'_>) -> Result<Option<Position>, Failure> {
        let Some(end) = topic.find_end()? else { return Ok(None) };
        let known = self.leader_epoch.load(Ordering::Acquire);
        if topic.leader_epoch > known && self.replica.is_beyond(Position { offset: topic.end_of_epoch(known)?, ..end })
        {
            self.replica.clear();
        }
        self.leader_epoch.store(topic.leader_epoch, Ordering::Release);
        Ok(Some(end))
    }

    fn lock_writer(&self) -> MutexGuard<'_, Writer> {
        self.writer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn append(
        &self,
        writer: &mut Writer,
        topic: &mut Topic<'_>,
        at: Position,
        records: &[Record],
    ) -> Result<(), Failure> {
        // The previous holder of the lock has usually taken the offset.
        if self.replica.is_beyond(at) {
            return Err(Failure::Conflict);
        }
        if writer.conditional != Some(at.topic) {
            topic.require_conditional(at)?;
            writer.conditional = Some(at.topic);
        }

        if topic.produce(at, records)? != at.offset {
            writer.conditional = None;
            let message = format!("{CONDITIONAL_CONFIG} was removed from {TOPIC}, so concurrent changes may conflict");
            tracing::error!("{message}");
            return Err(Failure::Fatal(Code::Store.with(message)));
        }
        Ok(())
    }
}

fn unix_time() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}
