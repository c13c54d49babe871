//! The options that the record pages share, and the conversion of records into rows.

use askama::Template;
use askama::filters::HtmlSafe;
use corelog_client::admin::{PartitionDescription, TopicDescription};
use corelog_wire::record_batch::Record;
use corelog_wire::schedule::ScheduleHeaders;
use http::StatusCode;

use super::reader::{Outcome, Reader};
use crate::format::{self, Excerpt};
use crate::page::{Badge, Markup, PageError, Query};
use crate::schemas::{DecodedField, RecordDecoder, SchemaError, SchemaSource};
use crate::session::Session;
use crate::topics;

/// Records per page.
pub(super) const RECORDS: usize = 25;
/// Larger keys and values are shown as they are.
const DECODED_BYTES_MAX: usize = 256 << 10;

/// Limits on the contents of a row.
#[derive(Clone, Copy)]
struct Limits {
    /// Bytes of a key or value.
    field_bytes: usize,
    headers: usize,
    /// Bytes of a header's key or value.
    header_bytes: usize,
}

const LIST: Limits = Limits { field_bytes: 300, headers: 5, header_bytes: 60 };
const INDENTED_LIST: Limits = Limits { field_bytes: 2 << 10, ..LIST };
const SINGLE: Limits = Limits { field_bytes: 64 << 10, headers: 100, header_bytes: 1 << 10 };

#[derive(Template)]
#[template(path = "excerpt.html")]
pub(super) struct Field {
    excerpt: Excerpt,
    is_json: bool,
}

impl HtmlSafe for Field {}

pub(super) struct Row {
    pub(super) partition: i32,
    pub(super) offset: i64,
    pub(super) timestamp: i64,
    /// Present unless the record is committed.
    pub(super) state: Option<Badge>,
    /// In a schedule, the due time.
    pub(super) due: Option<String>,
    pub(super) key: Field,
    pub(super) value: Field,
    pub(super) headers: Vec<(Field, Field)>,
    pub(super) headers_omitted: usize,
}

/// A topic, and the way in which the visitor wants to see its records.
pub(super) struct View<'a> {
    pub(super) query: &'a Query,
    pub(super) topic: &'a TopicDescription,
    pub(super) has_schemas: bool,
    /// Whether the page shows one record in full.
    pub(super) is_single: bool,
    /// `corelog.schedule.delay.ms`, if the topic is a schedule.
    delay_ms: Option<i64>,
    /// Removed once the registry has failed.
    decoder: Option<Box<dyn RecordDecoder + 'a>>,
}

/// Returns the topic of a record page, if the console's own rules allow the page.
pub(super) fn admit(session: &mut Session, query: &Query) -> Result<TopicDescription, PageError> {
    session.require_trust("records")?;
    session.topic(query.text("topic"))
}

#[derive(Template)]
#[template(path = "record_table.html")]
struct RecordTable<'a> {
    view: &'a View<'a>,
    rows: &'a [Row],
    shows_partitions: bool,
}

impl<'a> View<'a> {
    pub(super) fn new(
        session: &mut Session,
        query: &'a Query,
        topic: &'a TopicDescription,
        schemas: Option<&'a dyn SchemaSource>,
    ) -> Self {
        let schedule = topics::overrides(session, &topic.name).as_deref().and_then(topics::schedule_of);
        Self {
            query,
            topic,
            has_schemas: schemas.is_some(),
            is_single: false,
            delay_ms: schedule.map(|schedule| schedule.delay_ms),
            decoder: if query.has("raw") { None } else { schemas.map(SchemaSource::decoder) },
        }
    }

    pub(super) fn partition(&self, index: i64) -> Option<&'a PartitionDescription> {
        let partitions = &self.topic.partitions;
        Some(&partitions[partitions.binary_search_by_key(&index, |it| it.index.into()).ok()?])
    }

    /// Returns a reader at offset `next`. If the partition is offline, it warns instead.
    pub(super) fn reader(
        &self,
        session: &mut Session,
        partition: &PartitionDescription,
        next: i64,
    ) -> Option<Reader<'a>> {
        let Some(leader) = partition.leader else {
            session.warn(format!("Partition {} is offline.", partition.index));
            return None;
        };
        let is_read_committed = self.query.has("committed");
        Some(Reader { topic: &self.topic.name, partition: partition.index, leader, is_read_committed, next })
    }

    /// Returns the URL of the record browser with these options, and `parameter` set to `offset`.
    pub(super) fn link(&self, partition: &i32, parameter: &str, offset: &i64) -> String {
        let mut url = form_urlencoded::Serializer::new(String::new());
        url.append_pair("topic", &self.topic.name).append_pair("partition", &partition.to_string());
        url.extend_pairs(
            ["committed", "raw", "indent"].into_iter().filter(|it| self.query.has(it)).map(|it| (it, "on")),
        );
        format!("records?{}", url.append_pair(parameter, &offset.to_string()).finish())
    }

    /// Converts the key or value to JSON. Returns `None` if it has no known schema, and a note if it does not fit that.
    pub(super) fn decode(
        &mut self,
        session: &mut Session,
        record: &Record<'_>,
        is_key: bool,
    ) -> Option<Result<DecodedField, String>> {
        let contents = if is_key { record.key } else { record.value };
        contents.filter(|it| it.len() <= DECODED_BYTES_MAX)?;
        match self.decoder.as_mut()?.decode(&mut session.kafka, &self.topic.name, record, is_key).transpose()? {
            Ok(decoded) => Some(Ok(decoded)),
            // Many binary keys and values start like a schema id by chance.
            Err(SchemaError { status: StatusCode::NOT_FOUND, .. }) => None,
            Err(SchemaError { status: StatusCode::UNPROCESSABLE_ENTITY, message }) => {
                Some(Err(format!("not decoded: {message:.200}")))
            }
            Err(SchemaError { message, .. }) => {
                session.warn(format!("Records are not decoded: {message}."));
                self.decoder = None;
                None
            }
        }
    }

    fn limits(&self) -> Limits {
        if self.is_single {
            SINGLE
        } else if self.query.has("indent") {
            INDENTED_LIST
        } else {
            LIST
        }
    }

    fn json_field(&self, json: &str) -> Field {
        let bytes_max = self.limits().field_bytes;
        let is_indented = self.is_single || self.query.has("indent");
        let text = if is_indented { &format::indent_json(json, bytes_max) } else { json };

        let shown = &text[..text.floor_char_boundary(bytes_max)];
        let note =
            if shown.len() < text.len() { format!("start of {} B", format::count(json.len())) } else { String::new() };
        Field { excerpt: Excerpt { text: shown.to_owned(), note }, is_json: true }
    }

    fn field(&mut self, session: &mut Session, record: &Record<'_>, is_key: bool) -> Field {
        let contents = if is_key { record.key } else { record.value };
        let decoded = self.decode(session, record, is_key);
        let raw =
            || Field { excerpt: Excerpt::new(contents, self.limits().field_bytes, self.is_single), is_json: false };

        let (field, note) = match decoded {
            Some(Ok(DecodedField { json, schema })) => (self.json_field(&json), schema),
            Some(Err(note)) => (raw(), note),
            None => {
                let json = contents
                    .filter(|it| it.len() <= DECODED_BYTES_MAX && !self.query.has("raw") && format::is_json(it));
                return json.and_then(|it| str::from_utf8(it).ok()).map_or_else(raw, |json| self.json_field(json));
            }
        };
        Field { excerpt: field.excerpt.with_note(&note), ..field }
    }

    pub(super) fn row(&mut self, session: &mut Session, partition: i32, record: &Record<'_>, outcome: Outcome) -> Row {
        let limits = self.limits();
        let header = |contents| Field { excerpt: Excerpt::new(contents, limits.header_bytes, false), is_json: false };
        Row {
            partition,
            offset: record.offset,
            timestamp: record.timestamp,
            state: match outcome {
                Outcome::Committed => None,
                Outcome::Aborted => Some(Badge::bad("Aborted")),
                Outcome::Pending => Some(Badge::warning("Pending")),
            },
            due: self.delay_ms.map(|delay_ms| match ScheduleHeaders::parse(record.headers) {
                Ok(headers) if headers.is_cancellation(record) => "cancellation".to_owned(),
                Ok(headers) => format::timestamp(headers.due_ms(record.timestamp, delay_ms)),
                Err(_) => format::NONE.to_owned(),
            }),
            key: self.field(session, record, true),
            value: self.field(session, record, false),
            headers: record
                .headers
                .take(limits.headers)
                .map(|(key, value)| (header(Some(key)), header(value)))
                .collect(),
            headers_omitted: record.headers.len().saturating_sub(limits.headers),
        }
    }

    pub(super) fn table(&self, rows: &[Row], shows_partitions: bool) -> Markup {
        Markup::of(&RecordTable { view: self, rows, shows_partitions })
    }
}
