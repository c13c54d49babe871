//! Conversion of keys and values between JSON and their schemas' encodings.

use std::collections::HashMap;

use corelog_schema::framing::{self, Framed, KEY_HEADER, SchemaId, VALUE_HEADER};
use corelog_schema::{Format, JsonStyle, Schema};
use corelog_wire::record_batch::Record;

use crate::{Client, Error, Result};

/// The part of a record that is converted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// The key.
    Key,
    /// The value.
    Value,
}

impl Part {
    /// Returns `key` or `value`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Key => "key",
            Self::Value => "value",
        }
    }

    /// Returns this part of a record.
    pub fn of<'a>(self, record: &Record<'a>) -> Option<&'a [u8]> {
        match self {
            Self::Key => record.key,
            Self::Value => record.value,
        }
    }

    /// Returns the name of the header that may hold this part's schema id.
    fn header(self) -> &'static [u8] {
        match self {
            Self::Key => KEY_HEADER,
            Self::Value => VALUE_HEADER,
        }
    }
}

/// Encodes JSON with one schema.
#[derive(Debug)]
pub struct Encoder {
    id: i32,
    schema: Schema,
    message: Option<String>,
}

impl Encoder {
    /// Loads a version of a subject, by default the latest. `message` selects a Protobuf message other than the first.
    ///
    /// # Errors
    /// If the schema cannot be loaded.
    pub fn new(client: &mut Client<'_>, subject: &str, version: Option<i32>, message: Option<String>) -> Result<Self> {
        let version = client.version(subject, version)?;
        Ok(Self { id: version.id, schema: client.compile(subject, &version.definition)?, message })
    }

    /// Returns a key or value that starts with its schema id.
    ///
    /// # Errors
    /// If the JSON does not match the schema.
    pub fn encode(&self, json: &[u8]) -> Result<Vec<u8>> {
        let mut encoded = framing::prefix(self.id);
        self.schema.encode(json, JsonStyle::Plain, self.message.as_deref(), &mut encoded)?;
        Ok(encoded)
    }
}

/// A key or value as JSON.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decoded {
    /// On one line.
    pub json: String,
    /// The language of its schema.
    pub format: Format,
    /// The id or GUID of its schema.
    pub id: String,
}

/// Decodes keys and values, and remembers their schemas.
#[derive(Debug)]
pub struct Decoder {
    /// By subject and id. Includes the schemas that are unknown or unusable.
    schemas: HashMap<(String, SchemaId), Result<Schema>>,
    schemas_max: usize,
    style: JsonStyle,
}

impl Decoder {
    /// Creates a decoder that remembers up to `schemas_max` schemas.
    pub fn new(schemas_max: usize, style: JsonStyle) -> Self {
        Self { schemas: HashMap::new(), schemas_max, style }
    }

    /// Decodes a part of a record of `topic`. Returns `None` if it is null, or if neither it nor its header has a schema id.
    ///
    /// # Errors
    /// If the schema cannot be loaded, or the contents do not match it.
    pub fn decode(
        &mut self,
        client: &mut Client<'_>,
        topic: &str,
        record: &Record<'_>,
        part: Part,
    ) -> Result<Option<Decoded>> {
        let Some(contents) = part.of(record) else { return Ok(None) };
        let header = record.headers.filter(|(name, _)| *name == part.header()).last().and_then(|(_, value)| value);
        let Some(framed) = Framed::parse(contents, header) else { return Ok(None) };

        let key = (format!("{topic}-{}", part.name()), framed.id);
        if !self.schemas.contains_key(&key) {
            let definition = client.definition(framed.id, &key.0);
            let schema = match definition.and_then(|definition| client.compile("", &definition)) {
                schema @ (Ok(_) | Err(Error::Schema(_) | Error::Rejected { status: 404, .. })) => schema,
                Err(transient) => return Err(transient),
            };
            if self.schemas.len() >= self.schemas_max {
                self.schemas.clear();
            }
            self.schemas.insert(key.clone(), schema);
        }

        let schema = self.schemas[&key].as_ref().map_err(Error::clone)?;
        let id = match framed.id {
            SchemaId::Id(id) => id.to_string(),
            SchemaId::Guid(guid) => guid.to_string(),
        };
        Ok(Some(Decoded { json: schema.decode(&framed, self.style)?, format: schema.format(), id }))
    }
}
