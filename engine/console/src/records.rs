//! The record browser. It reads one partition with plain Fetch requests, and neither joins a group nor commits.

use std::ops::ControlFlow;
use std::time::Duration;

use askama::Template;
use askama::filters::HtmlSafe;
use corelog_client::call::Target;
use corelog_client::consumer::Fetched;
use corelog_client::fetch::PartitionFetch;
use corelog_wire::api::list_offsets::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::{Record, batches};
use corelog_wire::schedule::ScheduleHeaders;
use http::StatusCode;

use crate::format::{self, Excerpt};
use crate::page::{Markup, PageError, PageResult, Pager, Query};
use crate::schemas::{DecodedField, RecordDecoder, SchemaSource};
use crate::session::{BATCH_BYTES_MAX, Session, lookup};
use crate::topics;

/// Size of a fetch. The first batch may exceed it (KIP-74).
const FETCH_BYTES: i32 = 256 << 10;
const FETCHES_MAX: usize = 50;
/// Larger keys and values are shown as they are.
const DECODED_BYTES_MAX: usize = 256 << 10;

/// Limits on the contents of a page.
#[derive(Clone, Copy)]
struct View {
    records: usize,
    /// Bytes of a key or value.
    field_bytes: usize,
    headers: usize,
    /// Bytes of a header's key or value.
    header_bytes: usize,
}

const LIST: View = View { records: 25, field_bytes: 300, headers: 5, header_bytes: 60 };
const SINGLE: View = View { records: 1, field_bytes: 64 << 10, headers: 100, header_bytes: 1 << 10 };

#[derive(Template)]
#[template(path = "excerpt.html")]
struct Field(Excerpt);

impl HtmlSafe for Field {}

struct Row {
    offset: i64,
    timestamp: String,
    /// In a schedule, the due time.
    due: Option<String>,
    key: Field,
    value: Field,
    headers: Vec<(Field, Field)>,
    headers_omitted: usize,
}

/// Formats the keys and values of a page.
struct Formatter<'a> {
    view: View,
    /// Removed once the registry has failed.
    decoder: Option<Box<dyn RecordDecoder + 'a>>,
}

impl Formatter<'_> {
    fn field(&mut self, session: &mut Session, record: &Record<'_>, is_key: bool) -> Field {
        let bytes_max = self.view.field_bytes;
        let is_single = self.view.records == 1;
        let contents = if is_key { record.key } else { record.value };
        let raw = || Excerpt::new(contents, bytes_max, is_single);

        let decoded = match &mut self.decoder {
            Some(decoder) if contents.is_some_and(|it| it.len() <= DECODED_BYTES_MAX) => {
                decoder.decode(&mut session.kafka, record, is_key)
            }
            Some(_) | None => Ok(None),
        };
        Field(match decoded {
            Ok(None) => raw(),
            Ok(Some(DecodedField { json, schema })) => {
                let json = if is_single { format::indent_json(&json, bytes_max) } else { json };
                Excerpt::new(Some(json.as_bytes()), bytes_max, false).with_note(&schema)
            }
            // Many binary keys and values start like a schema id by chance.
            Err(error) if error.status == StatusCode::NOT_FOUND => raw(),
            Err(error) if error.status == StatusCode::UNPROCESSABLE_ENTITY => {
                raw().with_note(&format!("not decoded: {:.200}", error.message))
            }
            Err(error) => {
                session.warn(format!("Records are not decoded: {}.", error.message));
                self.decoder = None;
                raw()
            }
        })
    }
}

impl Row {
    fn new(session: &mut Session, record: &Record<'_>, formatter: &mut Formatter<'_>, delay_ms: Option<i64>) -> Self {
        let key = formatter.field(session, record, true);
        let value = formatter.field(session, record, false);
        let view = &formatter.view;
        let header = |contents| Field(Excerpt::new(contents, view.header_bytes, false));
        Self {
            offset: record.offset,
            timestamp: format::timestamp(record.timestamp),
            due: delay_ms.map(|delay_ms| match ScheduleHeaders::parse(record.headers) {
                Ok(headers) if headers.is_cancellation(record) => "cancellation".to_owned(),
                Ok(headers) => format::timestamp(headers.due_ms(record.timestamp, delay_ms)),
                Err(_) => format::NONE.to_owned(),
            }),
            key,
            value,
            headers: record.headers.take(view.headers).map(|(key, value)| (header(Some(key)), header(value))).collect(),
            headers_omitted: record.headers.len().saturating_sub(view.headers),
        }
    }
}

/// The partition that a page reads.
struct Source<'a> {
    topic: &'a str,
    partition: i32,
    leader: i32,
    is_read_committed: bool,
    /// `corelog.schedule.delay.ms`, if the topic is a schedule.
    delay_ms: Option<i64>,
    /// Whether the visitor has turned decoding off.
    is_raw: bool,
}

impl Source<'_> {
    /// Returns the URL of the page with `parameter` set to `offset`.
    fn link(&self, parameter: &str, offset: &i64) -> String {
        let mut url = form_urlencoded::Serializer::new(String::new());
        url.append_pair("topic", self.topic).append_pair("partition", &self.partition.to_string());
        url.extend_pairs(self.is_read_committed.then_some(("committed", "on")));
        url.extend_pairs(self.is_raw.then_some(("raw", "on")));
        format!("?{}", url.append_pair(parameter, &offset.to_string()).finish())
    }

    fn offset_at(&self, session: &mut Session, timestamp: i64) -> Result<i64, PageError> {
        let offsets = session.offsets([(self.topic, self.partition, Some(self.leader))], timestamp);
        lookup(&offsets, self.topic, self.partition).ok_or_else(PageError::no_response)
    }

    fn fetch(&self, session: &mut Session, from: i64) -> Option<Result<Fetched, ErrorCode>> {
        let fetch = PartitionFetch {
            topic: self.topic.into(),
            partition: self.partition,
            offset: from,
            bytes_max: FETCH_BYTES,
            wait: Duration::ZERO,
            is_read_committed: self.is_read_committed,
        };
        session.call(fetch.call().to(Target::Broker(self.leader)), |response| fetch.decode(response))
    }

    /// Reads one page from offset `next` on. Returns its rows and the offset of the following page.
    fn read(
        &self,
        session: &mut Session,
        mut next: i64,
        formatter: &mut Formatter<'_>,
    ) -> Result<(Vec<Row>, i64), PageError> {
        let mut rows = Vec::new();
        for _ in 0..FETCHES_MAX {
            let mut fetched = match self.fetch(session, next) {
                Some(Ok(fetched)) => fetched,
                Some(Err(error)) if rows.is_empty() => {
                    return PageError::check(error, &format!("topic {}", self.topic)).map(|()| (rows, next));
                }
                // The batch may be too large, so the following page must start after this offset.
                None if rows.is_empty() => return Ok((rows, next.saturating_add(1))),
                Some(Err(_)) | None => break,
            };
            fetched.decompressed_bytes_max = BATCH_BYTES_MAX;
            let visited = fetched.records(|record| {
                rows.push(Row::new(session, record, formatter, self.delay_ms));
                match rows.len() == formatter.view.records || session.check_deadline() {
                    true => ControlFlow::Break(record.offset.saturating_add(1)),
                    false => ControlFlow::Continue(()),
                }
            });
            match visited {
                Ok(ControlFlow::Break(after)) => return Ok((rows, after)),
                Ok(ControlFlow::Continue(())) if fetched.is_at_end() => return Ok((rows, fetched.next)),
                Ok(ControlFlow::Continue(())) => next = fetched.next,
                Err(error) => {
                    session.warn(format!("Records are missing from this page because {error}."));
                    let batch =
                        batches(&fetched.records).map_while(Result::ok).find(|it| it.base_offset() == error.offset);
                    return Ok((rows, batch.map_or(next.saturating_add(1), |it| it.next_offset())));
                }
            }
        }
        Ok((rows, next))
    }
}

#[derive(Template)]
#[template(path = "records.html")]
struct RecordsPage<'a> {
    query: &'a Query,
    source: Source<'a>,
    partition_count: usize,
    is_single: bool,
    has_schemas: bool,
    rows: Vec<Row>,
    pager: Markup,
}

pub(crate) fn browse(session: &mut Session, query: &Query, schemas: Option<&dyn SchemaSource>) -> PageResult {
    if !session.may_show_records() {
        return Err(PageError::forbidden(
            "The broker has no authentication, so records are shown only on loopback. Open the console on the \
             broker's machine or through an SSH tunnel, or configure SASL.",
        ));
    }
    let name = query.text("topic");
    let partition = query.number("partition")?.unwrap_or(0);
    let offset = query.number::<i64>("offset")?;
    let single = query.number::<i64>("record")?;
    let invalid_time = || PageError::invalid("The time must be in UTC and have the form 2026-01-31T12:00:00.");
    let time = query.has("time").then(|| format::parse_timestamp(query.text("time")).ok_or_else(invalid_time));
    let topic = session.topic(name)?;
    let Some(described) = topic.partitions.iter().find(|it| it.index == partition) else {
        return Err(PageError::new(StatusCode::NOT_FOUND, format!("Topic {name} has no partition {partition}.")));
    };
    let leader =
        described.leader.ok_or_else(|| PageError::unavailable(format!("Partition {partition} is offline.")))?;
    let schedule = topics::overrides(session, name).as_deref().and_then(topics::schedule_of);
    let delay_ms = schedule.map(|schedule| schedule.delay_ms);
    let source = Source {
        topic: name,
        partition,
        leader,
        is_read_committed: query.has("committed"),
        delay_ms,
        is_raw: query.has("raw"),
    };
    let start = source.offset_at(session, EARLIEST_TIMESTAMP)?;
    let end = source.offset_at(session, LATEST_TIMESTAMP)?;
    let view = if single.is_some() { SINGLE } else { LIST };
    let newest = end - view.records as i64;
    let from = match (single.or(offset), time.transpose()?) {
        (Some(offset), _) => offset,
        (None, Some(time)) => Some(source.offset_at(session, time)?).filter(|found| *found >= 0).unwrap_or(end),
        (None, None) => newest,
    };
    let from = from.min(end).max(start);
    let decoder = if source.is_raw { None } else { schemas.map(SchemaSource::decoder) };
    let (rows, next) = source.read(session, from, &mut Formatter { view, decoder })?;
    let parameter = if single.is_some() { "record" } else { "offset" };
    let link = |label, is_enabled: bool, to: i64| (label, is_enabled.then(|| source.link(parameter, &to.max(start))));
    let links = [
        link("Oldest", from > start, start),
        link("Previous", from > start, from - view.records as i64),
        link("Next", from < next && next < end, next),
        link("Newest", next < end || from > newest.max(start), newest),
    ];
    let summary = format!("Start offset {}, end offset {}", format::count(start), format::count(end));
    let partition_count = topic.partitions.len();
    let pager = Markup::of(&Pager { summary, links });
    Ok(Markup::of(&RecordsPage {
        query,
        source,
        partition_count,
        is_single: single.is_some(),
        has_schemas: schemas.is_some(),
        rows,
        pager,
    }))
}
