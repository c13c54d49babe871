//! `POST /topics/TOPIC` and `POST /topics/TOPIC/partitions/N`.

use std::io::Write;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use corelog_client::client::Client;
use corelog_client::limits::RETRY_BACKOFF;
use corelog_client::producer::{Delivery, DeliveryError, EnqueueError};
use corelog_http::{Metric, Service, Session};
use corelog_schema_client::Local;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::NewRecord;
use http::{Request, Response, StatusCode};
use serde_json::json;

use crate::INFO;
use crate::body::{self, Record};
use crate::error::Error;
use crate::format::Format;
use crate::metadata;
use crate::schemas::{self, SchemaIds};

/// Limit on the wait for the metadata of a topic, which may have to be created.
const METADATA_TIMEOUT: Duration = Duration::from_secs(8);
/// Time for an automatically created topic to appear. The response that starts this time waits for the creation.
const CREATION_WAIT: Duration = Duration::from_secs(1);
const IN_DOUBT: &str = "the record may have been written";

/// The result for one record.
#[derive(Clone)]
enum Outcome {
    Pending,
    Written {
        partition: i32,
        offset: i64,
    },
    /// Has an index into [`Outcomes::errors`].
    Failed(usize),
}

struct Outcomes {
    records: Vec<Outcome>,
    /// One per failed batch.
    errors: Vec<Error>,
}

impl Outcomes {
    fn fail(&mut self, indexes: impl IntoIterator<Item = usize>, error: Error) {
        for index in indexes {
            self.records[index] = Outcome::Failed(self.errors.len());
        }
        self.errors.push(error);
    }

    fn handle_delivery(&mut self, delivery: Delivery) {
        let indexes = delivery.tokens.iter().map(|token| *token as usize);
        let cause = match delivery.result {
            Ok(base_offset) => {
                for (index, position) in indexes.zip(0..) {
                    // A broker may acknowledge a repeated batch without its offset.
                    let offset = if base_offset < 0 { -1 } else { base_offset + position };
                    self.records[index] = Outcome::Written { partition: delivery.partition, offset };
                }
                return;
            }
            Err(cause) => cause,
        };

        let mut error = match &cause {
            DeliveryError::Rejected(code, _) => Error::of_topic(*code, &delivery.topic),
            DeliveryError::TimedOut(_) => Error::retriable(&cause),
            DeliveryError::TooLarge(..) | DeliveryError::Unsendable(_) => Error::permanent(&cause),
        };
        if error.status != StatusCode::FORBIDDEN {
            error = Error { message: cause.to_string(), ..error };
        }
        if delivery.may_be_written {
            error.message = format!("{}; {IN_DOUBT}", error.message);
        }
        self.fail(indexes, error);
    }

    fn into_response(self, schema_ids: SchemaIds) -> Response<Vec<u8>> {
        let failure =
            |it: &Error| json!({"partition": null, "offset": null, "error_code": it.code, "error": it.message});
        let failures: Vec<_> = self.errors.iter().map(|error| failure(error).to_string()).collect();

        let mut body = Vec::with_capacity(64 * (1 + self.records.len()));
        body.extend(br#"{"offsets":["#);
        for outcome in &self.records {
            match outcome {
                Outcome::Pending => unreachable!("every record has a result by now"),
                Outcome::Written { partition, offset } => {
                    write!(body, r#"{{"partition":{partition},"offset":{offset},"error_code":null,"error":null}}"#)
                        .expect("writing to memory cannot fail");
                }
                Outcome::Failed(index) => body.extend(failures[*index].as_bytes()),
            }
            body.push(b',');
        }
        body.pop();
        let [key, value] = schema_ids.map(|id| json!(id));
        write!(body, r#"],"key_schema_id":{key},"value_schema_id":{value}}}"#).expect("writing to memory cannot fail");

        // As in REST Proxy, only a denial changes the status.
        let is_denied = self.errors.iter().any(|error| error.status == StatusCode::FORBIDDEN);
        INFO.respond(if is_denied { StatusCode::FORBIDDEN } else { StatusCode::OK }, body)
    }
}

/// The results of all records since the start. The status of a response does not show whether its records have failed.
#[derive(Debug, Default)]
pub(crate) struct RecordCounts {
    written: AtomicU64,
    failed: AtomicU64,
}

impl RecordCounts {
    fn add(&self, outcomes: &Outcomes) {
        let failed = outcomes.records.iter().filter(|it| matches!(it, Outcome::Failed(_))).count();
        self.written.fetch_add((outcomes.records.len() - failed) as u64, Ordering::Relaxed);
        self.failed.fetch_add(failed as u64, Ordering::Relaxed);
    }

    pub(crate) fn metrics(&self) -> Vec<Metric> {
        let counter = |name, help, count: &AtomicU64| Metric {
            name,
            help,
            is_counter: true,
            value: count.load(Ordering::Relaxed),
        };
        vec![
            counter(
                "corelog_gateway_written_records",
                "Records that the HTTP gateway has acknowledged.",
                &self.written,
            ),
            counter(
                "corelog_gateway_failed_records",
                "Records with an error in a response of the HTTP gateway.",
                &self.failed,
            ),
        ]
    }
}

/// Handles produce requests.
pub(crate) struct Producer<'a> {
    pub(crate) registry: Option<&'a dyn Service>,
    pub(crate) counts: &'a RecordCounts,
}

impl Producer<'_> {
    /// Writes the records of a request. `partition` takes precedence over those of the records.
    pub(crate) fn produce(
        &self,
        session: &mut Session,
        request: &Request<Bytes>,
        topic: &str,
        partition: Option<i32>,
    ) -> Result<Response<Vec<u8>>, Error> {
        let format = Format::of_body(request.headers())?;
        let mut body = body::parse(request.body(), format)?;
        for record in &mut body.records {
            record.partition = partition.or(record.partition);
        }

        let partitions = || body.records.iter().filter_map(|record| record.partition);
        if let Some(negative) = partitions().find(|partition| *partition < 0) {
            return Err(Error::unknown_partition(negative));
        }
        await_metadata(session, topic, partitions().max().unwrap_or(0))?;

        let mut schema_ids = SchemaIds::default();
        if let Format::Schema(format) = format {
            let registry = Local { registry: schemas::require(self.registry)?, session };
            schema_ids = schemas::encode(registry, format, topic, &mut body)?;
        }

        let records = body.records;
        let mut outcomes = Outcomes { records: vec![Outcome::Pending; records.len()], errors: Vec::new() };
        enqueue(session, topic, &records, &mut outcomes);
        if let Err(error) = await_deliveries(session, topic, &mut outcomes) {
            // The producer would go on trying.
            session.discard();
            let pending = (0..records.len()).filter(|index| matches!(outcomes.records[*index], Outcome::Pending));
            outcomes.fail(pending.collect::<Vec<_>>(), error);
        }

        self.counts.add(&outcomes);
        Ok(outcomes.into_response(schema_ids))
    }
}

fn topic_error(client: &Client, topic: &str) -> Option<ErrorCode> {
    client.metadata().topic(topic)?.error
}

/// Waits until the client knows the topic with at least the partitions up to `highest`.
fn await_metadata(session: &mut Session, topic: &str, highest: i32) -> Result<(), Error> {
    let is_known = |client: &Client| {
        topic_error(client, topic) == Some(ErrorCode::NONE)
            && client.metadata().partition_count(topic).is_some_and(|count| count > highest as usize)
    };
    if is_known(session.driver.client()) {
        return Ok(());
    }

    let give_up_at = session.time_left().saturating_sub(METADATA_TIMEOUT);
    let mut unknown_since = None;
    loop {
        let error = match metadata::describe(session, topic, true) {
            Ok(described) if described.partitions.len() > highest as usize => break,
            Ok(_) => return Err(Error::unknown_partition(highest)),
            Err(error) => error,
        };

        // The request that creates a topic reports it as unknown, and the next ones may find it without leaders.
        let may_appear = match error.status {
            StatusCode::NOT_FOUND => unknown_since.get_or_insert_with(Instant::now).elapsed() < CREATION_WAIT,
            status => status == StatusCode::SERVICE_UNAVAILABLE,
        };
        if !may_appear || session.time_left() <= give_up_at {
            return Err(error);
        }
        thread::sleep(RETRY_BACKOFF);
    }

    // A client never forgets a topic, so it is told only about those that exist.
    let timeout = session.time_left().saturating_sub(give_up_at);
    let (client, _) = session.driver.client_mut();
    client.track_topic(topic);
    let known = session.driver.until(timeout, |client| {
        if is_known(client) {
            return Some(());
        }
        client.refresh_metadata();
        None
    });
    known.ok_or_else(|| Error::retriable(format!("The metadata of topic {topic} is not available.")))
}

fn enqueue(session: &mut Session, topic: &str, records: &[Record<'_>], outcomes: &mut Outcomes) {
    let timestamp = SystemTime::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_millis() as i64);
    let (client, now) = session.driver.client_mut();
    for (index, record) in records.iter().enumerate() {
        let new = NewRecord { timestamp, key: record.key.as_deref(), value: record.value.as_deref(), headers: &[] };
        let error = match client.produce(now, topic, record.partition, &new, index as u64) {
            Ok(()) => continue,
            Err(EnqueueError::Full) => Error::retriable("the producer's buffer is full"),
            Err(EnqueueError::MetadataUnavailable | EnqueueError::UnknownPartition) => {
                Error::retriable("the partition is not known")
            }
        };
        outcomes.fail([index], error);
    }
}

/// Collects the results. An error applies to the records that have none.
fn await_deliveries(session: &mut Session, topic: &str, outcomes: &mut Outcomes) -> Result<(), Error> {
    loop {
        let (client, _) = session.driver.client_mut();
        while let Some(delivery) = client.take_delivery() {
            outcomes.handle_delivery(delivery);
        }
        if client.is_drained() {
            return Ok(());
        }

        // The topic was deleted after an earlier request. The producer would retry until its timeout.
        if topic_error(client, topic) == Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) {
            await_metadata(session, topic, 0)?;
            continue;
        }
        if session.time_left().is_zero() {
            return Err(Error::retriable(format!("delivery timed out; {IN_DOUBT}")));
        }
        session.driver.poll(session.time_left());
    }
}
