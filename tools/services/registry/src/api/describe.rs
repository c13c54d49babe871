//! The form in which responses have a schema.

use corelog_schema::{Budget, Format, Validation};
use serde_json::{Value, json};

use super::parse::parse;
use crate::error::Result;
use crate::request::Query;
use crate::store::{Store, Stored};

/// Returns the text of a schema in the requested `format`.
pub(super) fn text(store: &Store, query: &Query, context: &str, schema: &Stored) -> Result<String> {
    let definition = &schema.definition;
    let is_converted = match (definition.format, query.get("format")) {
        (Format::Protobuf, Some("serialized")) => true,
        (Format::Avro, Some("resolved")) => !definition.references.is_empty(),
        _ => false,
    };
    if !is_converted {
        return Ok(definition.text.clone());
    }

    let parse = || parse(store, context, definition, Validation::Lenient, &mut Budget::default());
    if definition.format == Format::Avro {
        return Ok(parse()?.print_resolved()?);
    }
    schema.descriptor.get_or_init(|| Ok(parse()?.descriptor()?)).clone()
}

/// Adds a schema to the members of `object`.
pub(super) fn describe(store: &Store, query: &Query, context: &str, schema: &Stored, object: Value) -> Result<Value> {
    let mut object = schema.definition.describe(object);
    object["guid"] = json!(schema.guid.to_string());
    if query.get("format").is_some() {
        object["schema"] = json!(text(store, query, context, schema)?);
    }
    Ok(object)
}
