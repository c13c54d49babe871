//! Keys and values with a schema from the registry, in the framing of Confluent's serializers.
//!
//! A topic's subjects are `TOPIC-key` and `TOPIC-value`. The gateway calls the node's own registry, as the user of the request.

use std::borrow::Cow;

use corelog_http::{Service, Session};
use corelog_schema::{Format, JsonStyle, Schema, framing};
use corelog_schema_client::{Client, Decoder, Definition, Local, Part};
use corelog_wire::record_batch::Record;
use http::StatusCode;

use crate::body::{Body, SchemaSource};
use crate::error::Error;
use crate::format::Unreadable;

/// Limit on the encoded keys of a request, and on its values. Defaults can make them larger than their JSON.
const ENCODED_BYTES_MAX: usize = 12 << 20;
/// The schemas that one read keeps in memory.
const CACHED_SCHEMAS_MAX: usize = 8;

/// The ids of the schemas of a request's keys and values.
pub(crate) type SchemaIds = [Option<i32>; 2];

/// Returns the registry, or the error for a node without one.
pub(crate) fn require(registry: Option<&dyn Service>) -> Result<&dyn Service, Error> {
    let message = "Formats with schemas need the schema registry of this node. Set corelog.schema.registry.listener.";
    registry.ok_or_else(|| Error::plain(StatusCode::NOT_IMPLEMENTED, message))
}

/// The keys or the values of a request, once they are encoded.
struct Encoded {
    part: Part,
    subject: String,
    definition: Definition,
    /// `None` until the schema is registered.
    id: Option<i32>,
}

/// Replaces the JSON of each key and value with its encoding. A schema is registered only if all records match.
pub(crate) fn encode(
    mut registry: Local<'_>,
    format: Format,
    topic: &str,
    body: &mut Body<'_>,
) -> Result<SchemaIds, Error> {
    let mut parts = Vec::new();
    for part in [Part::Key, Part::Value] {
        let Some(source) = body.schemas[part as usize].take() else {
            if body.contents(part).next().is_some() {
                let name = part.name();
                let message = format!("The request has a {name}, but neither {name}_schema nor {name}_schema_id.");
                return Err(Error::new(StatusCode::UNPROCESSABLE_ENTITY, 42201 + part as u32, message));
            }
            continue;
        };

        let (encoded, schema) = load(&mut Client(&mut registry), format, topic, part, source)?;
        convert(&schema, part, body, registry.session)?;
        parts.push(encoded);
    }

    let mut ids = SchemaIds::default();
    for Encoded { part, subject, definition, id } in parts {
        let id = match id {
            Some(id) => id,
            None => Client(&mut registry).register(&subject, &definition, false).map_err(registry_error)?.id,
        };

        let prefix = framing::prefix(id);
        for (_, contents) in body.contents(part) {
            contents.to_mut()[..prefix.len()].copy_from_slice(&prefix);
        }
        ids[part as usize] = Some(id);
    }
    Ok(ids)
}

fn load(
    client: &mut Client<'_>,
    format: Format,
    topic: &str,
    part: Part,
    source: SchemaSource,
) -> Result<(Encoded, Schema), Error> {
    let subject = format!("{topic}-{}", part.name());
    let (definition, id) = match source {
        SchemaSource::Text(text) => (Definition { format, text, references: Vec::new() }, None),
        SchemaSource::Id(id) => {
            if !client.subjects_of(id).map_err(registry_error)?.contains(&subject) {
                return Err(refused(format!("Schema {id} is not registered under the subject {subject}.")));
            }
            (client.schema(id).map_err(registry_error)?, Some(id))
        }
    };
    if definition.format != format {
        return Err(refused(format!(
            "The {} schema is {}, unlike the Content-Type.",
            part.name(),
            definition.format.name()
        )));
    }

    let schema = client.compile(&subject, &definition).map_err(registry_error)?;
    Ok((Encoded { part, subject, definition, id }, schema))
}

/// Encodes the keys or the values, each after room for the schema id.
fn convert(schema: &Schema, part: Part, body: &mut Body<'_>, session: &Session) -> Result<(), Error> {
    let mut total = 0;
    for (index, contents) in body.contents(part) {
        let mut encoded = framing::prefix(0);
        if let Err(error) = schema.encode(contents, JsonStyle::Standard, None, &mut encoded) {
            return Err(Error::plain(StatusCode::BAD_REQUEST, format!("records[{index}].{}: {error}.", part.name())));
        }

        total += encoded.len();
        if total > ENCODED_BYTES_MAX || session.time_left().is_zero() {
            return Err(Error::plain(
                StatusCode::PAYLOAD_TOO_LARGE,
                "The records are too large to encode in one request.",
            ));
        }
        *contents = Cow::Owned(encoded);
    }
    Ok(())
}

fn refused(message: impl std::fmt::Display) -> Error {
    Error::new(StatusCode::UNPROCESSABLE_ENTITY, 42207, message)
}

fn registry_error(error: corelog_schema_client::Error) -> Error {
    use corelog_schema_client::Error::{Protocol, Rejected, Schema, Unreachable};
    let message = format!("{error}.");
    match error {
        Schema(_) | Rejected { code: 42201, .. } => Error::new(StatusCode::UNPROCESSABLE_ENTITY, 42205, message),
        Rejected { status: 403, .. } => Error::new(StatusCode::FORBIDDEN, 40301, message),
        Rejected { status: 503, .. } | Unreachable(_) => Error::retriable(message),
        Rejected { status: 500, .. } | Protocol(_) => Error::permanent(message),
        Rejected { .. } => refused(message),
    }
}

/// Converts the keys and values of one read to JSON.
pub(crate) struct Reader<'a> {
    registry: &'a dyn Service,
    topic: &'a str,
    format: Format,
    decoder: Decoder,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(registry: &'a dyn Service, topic: &'a str, format: Format) -> Self {
        Self { registry, topic, format, decoder: Decoder::new(CACHED_SCHEMAS_MAX, JsonStyle::Standard) }
    }

    /// Appends the key or value of a record as JSON.
    pub(crate) fn write(
        &mut self,
        session: &mut Session,
        record: &Record<'_>,
        part: Part,
        out: &mut Vec<u8>,
    ) -> Result<(), Unreadable> {
        if part.of(record).is_none() {
            out.extend(b"null");
            return Ok(());
        }

        let mut registry = Local { registry: self.registry, session };
        let reason = match self.decoder.decode(&mut Client(&mut registry), self.topic, record, part) {
            Ok(Some(decoded)) if decoded.format == self.format => {
                out.extend(decoded.json.as_bytes());
                return Ok(());
            }
            Ok(Some(decoded)) => format!("its schema is {}", decoded.format.name()),
            Ok(None) => "it has no schema id".to_owned(),
            Err(error) => match registry_error(error) {
                error if error.status == StatusCode::UNPROCESSABLE_ENTITY => {
                    error.message.trim_end_matches('.').to_owned()
                }
                error => return Err(Unreadable::Failed(error)),
            },
        };
        Err(Unreadable::Mismatch(format!("has a {} that is not {}: {reason}", part.name(), self.format.name())))
    }
}
