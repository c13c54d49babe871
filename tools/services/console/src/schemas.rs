//! The subjects of a schema registry, and the interface through which the console reads them.

use std::fmt::Debug;

use askama::Template;
use corelog_wire::record_batch::Record;
use http::StatusCode;

use crate::format::{self, Excerpt};
use crate::page::{Heading, Listing, Markup, PageError, PageResult, Query, ROWS};
use crate::session::Session;
use crate::table::{Cell, Table};

/// Limit on the part of a schema that is shown.
const TEXT_BYTES_MAX: usize = 256 << 10;

/// A schema registry. Its methods block until at most the session's deadline.
pub trait SchemaSource: Debug + Send + Sync {
    /// Returns whether it acts as the session's user. If not, its subjects are shown only with Describe on the cluster.
    fn applies_acls(&self) -> bool;

    /// Returns the sorted names of the subjects.
    fn subjects(&self, session: &mut corelog_http::Session) -> Result<Vec<String>, SchemaError>;

    /// Returns a version of a subject, by default the latest.
    fn version(
        &self,
        session: &mut corelog_http::Session,
        subject: &str,
        number: Option<i32>,
    ) -> Result<SchemaVersion, SchemaError>;

    /// Returns a decoder for one page.
    fn decoder(&self) -> Box<dyn RecordDecoder + '_>;
}

/// Converts keys and values to JSON.
pub trait RecordDecoder {
    /// Decodes the key or the value of a record of `topic`. Returns `None` if it has no schema id.
    fn decode(
        &mut self,
        session: &mut corelog_http::Session,
        topic: &str,
        record: &Record<'_>,
        is_key: bool,
    ) -> Result<Option<DecodedField>, SchemaError>;
}

/// A key or value as JSON.
#[derive(Debug)]
pub struct DecodedField {
    /// On one line.
    pub json: String,
    /// Names the schema, such as `AVRO schema 7`.
    pub schema: String,
}

/// A version of a subject.
#[derive(Debug)]
pub struct SchemaVersion {
    /// The numbers of all versions of the subject.
    pub all: Vec<i32>,
    /// The number of this one.
    pub number: i32,
    /// The schema's id.
    pub id: i32,
    /// The name of its language.
    pub format: &'static str,
    /// Whether that language is written in JSON.
    pub is_json: bool,
    /// The schema.
    pub text: String,
    /// The name, subject and version of each reference.
    pub references: Vec<(String, String, i32)>,
}

/// The failure of a [`SchemaSource`].
#[derive(Debug)]
pub struct SchemaError {
    /// 404 or 422 if it concerns only one schema or record, 403 if access is denied, and otherwise 503.
    pub status: StatusCode,
    /// The reason, without a final period.
    pub message: String,
}

impl From<SchemaError> for PageError {
    fn from(error: SchemaError) -> Self {
        Self::new(error.status, format!("Cannot read the schema registry: {}.", error.message))
    }
}

/// Returns the registry if the visitor may browse it.
fn admit<'a>(session: &mut Session, source: Option<&'a dyn SchemaSource>) -> Result<&'a dyn SchemaSource, PageError> {
    let Some(source) = source else {
        let message = "This node has no schema registry. See --schema-registry and --console-schema-registry.";
        return Err(PageError::new(StatusCode::NOT_FOUND, message));
    };
    session.require_trust("schemas")?;
    if !source.applies_acls() && !session.cluster()?.1 {
        return Err(PageError::forbidden("The subjects of an external registry need Describe on the cluster."));
    }
    Ok(source)
}

pub(crate) fn list(session: &mut Session, query: &Query, source: Option<&dyn SchemaSource>) -> PageResult {
    let mut subjects = admit(session, source)?.subjects(&mut session.kafka)?;
    subjects.retain(|name| query.matches(name));
    let table = Table::new("subjects", query, "No subjects found.")
        .name("Subject", |name: &String| Cell::text(name).linked("subject", "name", name))
        .render(&subjects)?;
    Ok(Markup::of(&Listing {
        query,
        heading: Heading::new("Schemas"),
        filtered_by: "subject",
        choice: None,
        remark: "",
        table,
    }))
}

#[derive(Template)]
#[template(path = "subject.html")]
struct SubjectPage<'a> {
    query: &'a Query,
    name: &'a str,
    version: &'a SchemaVersion,
    numbers: Vec<i32>,
    pager: Markup,
    text: Excerpt,
}

pub(crate) fn describe(session: &mut Session, query: &Query, source: Option<&dyn SchemaSource>) -> PageResult {
    let source = admit(session, source)?;
    if !query.has("name") {
        return Err(PageError::invalid("The parameter name is missing."));
    }
    let name = query.text("name");
    let version = source.version(&mut session.kafka, name, query.number("version")?)?;

    let text = if version.is_json { format::indent_json(&version.text, TEXT_BYTES_MAX) } else { version.text.clone() };
    let text = Excerpt::new(Some(text.as_bytes()), TEXT_BYTES_MAX, false);
    let (numbers, pager) = query.paginate("page", ROWS, version.all.iter().rev().copied())?;
    Ok(Markup::of(&SubjectPage { query, name, version: &version, numbers, pager, text }))
}
