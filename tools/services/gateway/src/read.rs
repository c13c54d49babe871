//! `GET /topics/TOPIC/partitions/N/records`: reads committed records, without a group.

use std::io::Write;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use corelog_client::call::{Call, Target};
use corelog_client::consumer::{Fetched, Position};
use corelog_client::fetch::PartitionFetch;
use corelog_client::limits::RETRY_BACKOFF;
use corelog_http::{REQUESTS_MAX, Service, Session};
use corelog_schema_client::Part;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::Record;
use http::{HeaderValue, Request, Response, StatusCode, header};

use crate::error::Error;
use crate::format::{self, Format, Unreadable};
use crate::{INFO, metadata, schemas};

/// The response header with the offset at which to continue.
const NEXT_OFFSET: &str = "corelog-next-offset";
const RESPONSE_BYTES_DEFAULT: usize = 1 << 20;
const RESPONSE_BYTES_MAX: usize = 4 << 20;
const BATCH_BYTES_MAX: usize = 16 << 20;
const WAIT_MAX: Duration = Duration::from_secs(10);
/// Time for a leader to respond, after the wait.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
/// A waiting read occupies a thread. The other threads are left to requests that can make progress.
const WAITING_READS_MAX: usize = REQUESTS_MAX / 2;

#[derive(Debug, PartialEq, Eq)]
struct Parameters {
    offset: Option<i64>,
    wait: Duration,
    bytes_max: usize,
}

impl Parameters {
    fn parse(query: &str) -> Result<Self, Error> {
        let mut parameters = Self { offset: None, wait: Duration::ZERO, bytes_max: RESPONSE_BYTES_DEFAULT };
        for (name, value) in form_urlencoded::parse(query.as_bytes()) {
            let invalid = |problem| Error::plain(StatusCode::BAD_REQUEST, format!("The parameter {name} {problem}."));
            let number = value.parse().ok().filter(|it: &i64| *it >= 0).ok_or_else(|| invalid("must be 0 or more"));
            match &*name {
                "offset" => parameters.offset = Some(number?),
                "timeout" => parameters.wait = Duration::from_millis(number? as u64).min(WAIT_MAX),
                "max_bytes" => parameters.bytes_max = (number? as usize).min(RESPONSE_BYTES_MAX),
                _ => return Err(invalid("is not one of offset, timeout and max_bytes")),
            }
        }
        Ok(parameters)
    }
}

/// The records of a response.
struct Page<'a> {
    topic: &'a str,
    partition: i32,
    format: Format,
    /// Present for a format with schemas.
    schemas: Option<schemas::Reader<'a>>,
    bytes_max: usize,
    /// The elements of the JSON array, each after a separator.
    json: Vec<u8>,
    /// The offset after the records in `json`, and after any that are to be skipped.
    next: i64,
}

impl Page<'_> {
    /// Adds as many records as fit, but at least one. An unreadable record is an error only if it would be the first.
    fn add_all(&mut self, session: &mut Session, fetched: &Fetched) -> Result<(), Error> {
        let visited = fetched.records(|record| {
            let length = self.json.len();
            let added = self.add(session, record);
            let is_full = self.json.len() >= self.bytes_max || session.time_left().is_zero();
            if added.is_err() || (length > 0 && is_full) {
                self.json.truncate(length);
                return ControlFlow::Break((record.offset, added));
            }
            self.next = record.offset + 1;
            ControlFlow::Continue(())
        });

        match visited {
            Ok(ControlFlow::Continue(())) => self.next = fetched.next,
            _ if !self.json.is_empty() => {}
            Ok(ControlFlow::Break((_, Ok(())))) => unreachable!("the first record always fits"),
            Ok(ControlFlow::Break((_, Err(Unreadable::Failed(error))))) => return Err(error),
            Ok(ControlFlow::Break((offset, Err(Unreadable::Mismatch(reason))))) => {
                let binary = Format::Binary.media_type();
                let message = format!("The record at offset {offset} {reason}. Read it with Accept: {binary}.");
                return Err(Error::new(StatusCode::NOT_ACCEPTABLE, 40601, message));
            }
            Err(error) => return Err(Error::permanent(error)),
        }
        Ok(())
    }

    fn add(&mut self, session: &mut Session, record: &Record<'_>) -> Result<(), Unreadable> {
        let Self { topic, partition, format, schemas, json, .. } = self;
        let Record { offset, timestamp, .. } = record;
        // The name of an existing topic needs no escaping.
        write!(json, r#",{{"topic":"{topic}","partition":{partition},"offset":{offset},"timestamp":{timestamp}"#)
            .expect("writing to memory cannot fail");

        for part in [Part::Key, Part::Value] {
            write!(json, r#","{}":"#, part.name()).expect("writing to memory cannot fail");
            match schemas {
                Some(schemas) => schemas.write(session, record, part, json)?,
                None if *format == Format::Binary => format::write_binary(part.of(record), json),
                None => format::write_json(part.of(record), json)?,
            }
        }
        json.push(b'}');
        Ok(())
    }

    fn into_response(mut self) -> Response<Vec<u8>> {
        match self.json.first_mut() {
            Some(separator) => *separator = b'[',
            None => self.json.push(b'['),
        }
        self.json.push(b']');

        let mut response = INFO.respond(StatusCode::OK, self.json);
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(self.format.media_type()));
        response.headers_mut().insert(NEXT_OFFSET, self.next.into());
        response
    }
}

/// Reads one page. `waiting_reads` counts the calls that have a timeout.
pub(crate) fn read(
    session: &mut Session,
    request: &Request<Bytes>,
    topic: &str,
    partition: i32,
    registry: Option<&dyn Service>,
    waiting_reads: &Arc<()>,
) -> Result<Response<Vec<u8>>, Error> {
    let format = Format::accepted(request.headers())?;
    let schemas = match format {
        Format::Schema(language) => Some(schemas::Reader::new(schemas::require(registry)?, topic, language)),
        Format::Json | Format::Binary => None,
    };
    let Parameters { offset, wait, bytes_max } = Parameters::parse(request.uri().query().unwrap_or_default())?;
    let leader = metadata::describe_partition(session, topic, partition)?.leader;
    let next = match offset {
        Some(offset) => offset,
        None => metadata::offset(session, topic, partition, Position::Beginning)?,
    };
    let mut page = Page { topic, partition, format, schemas, bytes_max, json: Vec::new(), next };

    let _counted = (!wait.is_zero()).then(|| Arc::clone(waiting_reads));
    let waiting = Arc::strong_count(waiting_reads) - 1;
    fill(session, &mut page, leader, if waiting <= WAITING_READS_MAX { wait } else { Duration::ZERO })?;
    Ok(page.into_response())
}

/// Fetches until the page has a record, or until the end of the log is reached and `wait` is over.
fn fill(session: &mut Session, page: &mut Page<'_>, mut leader: Option<i32>, wait: Duration) -> Result<(), Error> {
    let wait_until = Instant::now() + wait;
    loop {
        let wait = wait_until.saturating_duration_since(Instant::now());
        let result = fetch(session, page, leader, wait);
        let is_late = session.time_left() < FETCH_TIMEOUT;
        match result {
            Ok(fetched) => {
                // A fetch may consist of transaction markers and aborted records.
                page.add_all(session, &fetched)?;
                if !page.json.is_empty() || is_late || (fetched.is_at_end() && Instant::now() >= wait_until) {
                    return Ok(());
                }
                if fetched.records.is_empty() {
                    thread::sleep(wait_until.saturating_duration_since(Instant::now()).min(RETRY_BACKOFF));
                }
            }
            Err(error) if error.status == StatusCode::SERVICE_UNAVAILABLE && !is_late => {
                thread::sleep(RETRY_BACKOFF);
                session.driver.client_mut().0.refresh_metadata();
                leader = metadata::describe_partition(session, page.topic, page.partition)?.leader;
            }
            Err(error) => return Err(error),
        }
    }
}

fn fetch(session: &mut Session, page: &Page<'_>, leader: Option<i32>, wait: Duration) -> Result<Fetched, Error> {
    let leader = leader.ok_or_else(|| Error::retriable(format!("Partition {} has no leader.", page.partition)))?;
    let fetch = PartitionFetch {
        topic: page.topic.into(),
        partition: page.partition,
        offset: page.next,
        // With a limit of 0, a broker may return nothing at all.
        bytes_max: page.bytes_max.max(1) as i32,
        wait,
        is_read_committed: true,
    };
    let call = Call { timeout: Some(wait + FETCH_TIMEOUT), ..fetch.call().to(Target::Broker(leader)) };

    match metadata::call(session, call, |response| fetch.decode(response))? {
        Ok(mut fetched) => {
            fetched.decompressed_bytes_max = BATCH_BYTES_MAX;
            Ok(fetched)
        }
        Err(ErrorCode::OFFSET_OUT_OF_RANGE) => {
            let message = format!("Offset {} is out of range. The path ending in /offsets gives the range.", page.next);
            Err(Error::new(StatusCode::BAD_REQUEST, 40002, message))
        }
        // The topic was described a moment ago, so this leader may not have learned of it yet.
        Err(error @ ErrorCode::UNKNOWN_TOPIC_OR_PARTITION) => Err(Error::retriable(error)),
        Err(error) => Err(Error::of_topic(error, page.topic)),
    }
}
