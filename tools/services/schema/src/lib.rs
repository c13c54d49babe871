//! Avro, Protobuf and JSON Schema: parsing, printing, compatibility, and conversion of records to and from JSON.
//!
//! Invariants:
//! - Nothing here performs I/O. A schema can refer only to the dependencies that its caller passes, and to `google/protobuf/*`.
//! - Work is bounded by a [`Budget`] and nesting by fixed limits, so that no input can cause a hang or a stack overflow.
//! - The printed form of a schema parses again, and prints the same.

#![forbid(unsafe_code)]

mod avro;
mod budget;
pub mod framing;
mod json;
mod json_schema;
mod protobuf;
mod tree_memory;

pub use budget::Budget;
use json::Json;
use tree_memory::TreeMemory;

/// Limit on the text of one schema.
pub const TEXT_BYTES_MAX: usize = 1 << 20;
/// Stack size that suffices for any input, in an unoptimized build.
pub const STACK_BYTES: usize = 8 << 20;
/// Limit on the reasons in the result of [`Schema::incompatibilities`].
const REASONS_MAX: usize = 10;

/// A schema language.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Format {
    /// Apache Avro 1.12.
    Avro,
    /// Protocol Buffers, proto2 and proto3.
    Protobuf,
    /// JSON Schema, drafts 4 to 2020-12.
    Json,
}

impl Format {
    /// All formats.
    pub const ALL: [Self; 3] = [Self::Avro, Self::Json, Self::Protobuf];

    /// Returns the `schemaType` of the registry's API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Avro => "AVRO",
            Self::Protobuf => "PROTOBUF",
            Self::Json => "JSON",
        }
    }

    /// The inverse of [`Self::name`], ignoring case.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|format| format.name().eq_ignore_ascii_case(name))
    }
}

/// A schema or a record is unusable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// It breaks a rule of its format, or does not match the schema.
    #[error("{0}")]
    Invalid(String),
    /// It exceeds the [`Budget`] or a limit on nesting.
    #[error("the input is too large or too deeply nested")]
    TooComplex,
}

impl Error {
    /// Prefixes the message with the place to which it applies.
    fn at(self, place: impl std::fmt::Display) -> Self {
        match self {
            Self::Invalid(message) => Self::Invalid(format!("{place}: {message}")),
            Self::TooComplex => Self::TooComplex,
        }
    }
}

fn invalid(message: impl ToString) -> Error {
    Error::Invalid(message.to_string())
}

/// The result of this crate's functions.
pub type Result<T> = std::result::Result<T, Error>;

/// A schema to which another refers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dependency {
    /// The import path in Protobuf, or the URL in JSON Schema. Avro uses the names inside the text.
    pub name: String,
    /// The schema.
    pub text: String,
}

/// How strictly a schema is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Validation {
    /// For a new schema.
    Strict,
    /// For a schema that a registry has already accepted, which may have invalid Avro names and defaults.
    Lenient,
}

/// The JSON of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JsonStyle {
    /// An Avro union of null and one type is not wrapped, and Protobuf's fields have the names of the `.proto` file.
    Plain,
    /// That of each format's specification, as in Confluent's REST Proxy. Protobuf's zero values are included.
    Standard,
}

/// The `compatibilityPolicy`, which affects only JSON Schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Policy {
    /// The reader must accept every document of the writer.
    Strict,
    /// Properties that only one of the schemas declares are disregarded, unless the reader requires them.
    Lenient,
}

/// A parsed schema with its dependencies.
#[derive(Debug)]
pub struct Schema(Parsed);

#[derive(Debug)]
enum Parsed {
    Avro(avro::Schema),
    Protobuf(Box<protobuf::Schema>),
    Json(json_schema::Schema),
}

impl Schema {
    /// Parses `text`. Each of the `dependencies` must come after those that it needs itself. A Protobuf schema may also be
    /// a FileDescriptorProto in base64.
    ///
    /// # Errors
    /// If the schema is invalid, or too complex.
    pub fn parse(
        format: Format,
        text: &str,
        dependencies: &[Dependency],
        validation: Validation,
        budget: &mut Budget,
    ) -> Result<Self> {
        for text in dependencies.iter().map(|it| it.text.as_str()).chain([text]) {
            if text.len() > TEXT_BYTES_MAX {
                return Err(invalid(format!("a schema may have at most {TEXT_BYTES_MAX} bytes")));
            }
            budget.spend(text.len())?;
        }

        Ok(Self(match format {
            Format::Avro => Parsed::Avro(avro::Schema::parse(text, dependencies, validation, budget)?),
            Format::Protobuf => Parsed::Protobuf(Box::new(protobuf::Schema::parse(text, dependencies, budget)?)),
            Format::Json => Parsed::Json(json_schema::Schema::parse(text, dependencies, budget)?),
        }))
    }

    /// Returns the schema's language.
    pub fn format(&self) -> Format {
        match self.0 {
            Parsed::Avro(_) => Format::Avro,
            Parsed::Protobuf(_) => Format::Protobuf,
            Parsed::Json(_) => Format::Json,
        }
    }

    /// Prints the schema without its dependencies, in a form that does not depend on white space or comments. With
    /// `normalize`, it does not depend on orders without meaning either.
    ///
    /// # Errors
    /// If the printed form would be too complex to parse.
    pub fn print(&self, normalize: bool) -> Result<String> {
        let text = match &self.0 {
            Parsed::Avro(schema) => schema.print(normalize, false)?,
            Parsed::Protobuf(schema) => schema.print(normalize)?,
            Parsed::Json(schema) => schema.print(normalize),
        };
        if text.len() > TEXT_BYTES_MAX { Err(Error::TooComplex) } else { Ok(text) }
    }

    /// Returns a text that is the same for schemas that other registries store as one, provided that
    /// [`Self::has_indexes_of`] holds too. It is not a schema.
    ///
    /// # Errors
    /// If the printed form would be too complex to parse.
    pub fn identity(&self, normalize: bool) -> Result<String> {
        match &self.0 {
            Parsed::Protobuf(schema) => schema.identity(normalize),
            Parsed::Avro(_) | Parsed::Json(_) => self.print(normalize),
        }
    }

    /// Returns whether the printed form has the same Protobuf message indexes as a `stored` schema with the same identity.
    ///
    /// They differ if only one of the two spells out the entry type of a map before a nested message.
    pub fn has_indexes_of(&self, stored: &Self, normalize: bool) -> bool {
        match (&self.0, &stored.0) {
            (Parsed::Protobuf(schema), Parsed::Protobuf(stored)) => protobuf::has_indexes_of(schema, stored, normalize),
            _ => true,
        }
    }

    /// Prints an Avro schema with the types of its dependencies inlined. Other formats are printed as usual.
    ///
    /// # Errors
    /// If the printed form would be too complex to parse.
    pub fn print_resolved(&self) -> Result<String> {
        match &self.0 {
            Parsed::Avro(schema) => schema.print(false, true),
            Parsed::Protobuf(_) | Parsed::Json(_) => self.print(false),
        }
    }

    /// Returns the FileDescriptorProto of a Protobuf schema in base64.
    ///
    /// # Errors
    /// For another format, or if the descriptor is too deeply nested.
    pub fn descriptor(&self) -> Result<String> {
        match &self.0 {
            Parsed::Protobuf(schema) => schema.descriptor(),
            Parsed::Avro(_) | Parsed::Json(_) => Err(invalid("only a Protobuf schema has a descriptor")),
        }
    }

    /// Returns whether the outermost record or object, or an outermost Protobuf message, has this field.
    pub fn has_top_level_field(&self, name: &str) -> bool {
        match &self.0 {
            Parsed::Avro(schema) => schema.has_top_level_field(name),
            Parsed::Protobuf(schema) => schema.has_top_level_field(name),
            Parsed::Json(schema) => schema.has_top_level_field(name),
        }
    }

    /// Returns up to ten reasons why this schema cannot read all data of `writer`. Each names a field or type.
    ///
    /// # Errors
    /// If the comparison is too complex.
    pub fn incompatibilities(&self, writer: &Self, policy: Policy, budget: &mut Budget) -> Result<Vec<String>> {
        let mut reasons = match (&self.0, &writer.0) {
            (Parsed::Avro(reader), Parsed::Avro(writer)) => avro::compare(reader, writer, budget)?,
            (Parsed::Protobuf(reader), Parsed::Protobuf(writer)) => protobuf::compare(reader, writer, budget)?,
            (Parsed::Json(reader), Parsed::Json(writer)) => json_schema::compare(reader, writer, policy, budget)?,
            _ => vec![format!("the reader is {} and the writer is {}", self.format().name(), writer.format().name())],
        };
        reasons.truncate(REASONS_MAX);
        Ok(reasons)
    }

    /// Converts a JSON document and appends it to `out`, after the message indexes in the case of Protobuf. `message` is
    /// the name of a Protobuf message; the default is the first.
    ///
    /// # Errors
    /// If the document does not match the schema. The contents of `out` are then unspecified.
    pub fn encode(&self, json: &[u8], style: JsonStyle, message: Option<&str>, out: &mut Vec<u8>) -> Result<()> {
        let budget = &mut Budget::for_record(json.len());
        let _memory = TreeMemory::for_json(json)?;
        match (&self.0, message) {
            (Parsed::Protobuf(schema), _) => schema.encode(json, message, budget, out),
            (_, Some(_)) => Err(invalid("only a Protobuf schema has messages")),
            (Parsed::Avro(schema), None) => avro::encode(schema, &Json::parse(json)?, style, budget, out),
            (Parsed::Json(schema), None) => {
                json_schema::validate(schema, &Json::parse(json)?, budget)?;
                out.extend_from_slice(json.trim_ascii());
                Ok(())
            }
        }
    }

    /// Converts a key or value to JSON on one line.
    ///
    /// # Errors
    /// If it is not an encoding of this schema. JSON is only checked for its syntax.
    pub fn decode(&self, framed: &framing::Framed<'_>, style: JsonStyle) -> Result<String> {
        let budget = &mut Budget::for_record(framed.payload.len());
        match &self.0 {
            Parsed::Avro(schema) => avro::decode(schema, framed.payload, style, budget),
            Parsed::Protobuf(schema) => schema.decode(framed, style, budget),
            Parsed::Json(_) => {
                let _memory = TreeMemory::for_json(framed.payload)?;
                // Printing it anew could round its numbers. Line breaks can only be white space.
                Json::parse(framed.payload)?;
                Ok(String::from_utf8_lossy(framed.payload).replace(['\n', '\r'], " "))
            }
        }
    }
}
