//! Avro schemas. Where the specification leaves room, the behaviour is that of Java Avro 1.12.

mod binary;
mod compatibility;
mod parser;
mod printer;

pub(crate) use binary::{decode, encode};
pub(crate) use compatibility::compare;
use indexmap::{IndexMap, IndexSet};

use crate::json::{Json, Object};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Primitive {
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    Bytes,
    String,
}

impl Primitive {
    const NAMES: [(&str, Self); 8] = [
        ("null", Self::Null),
        ("boolean", Self::Boolean),
        ("int", Self::Int),
        ("long", Self::Long),
        ("float", Self::Float),
        ("double", Self::Double),
        ("bytes", Self::Bytes),
        ("string", Self::String),
    ];

    fn from_name(name: &str) -> Option<Self> {
        Self::NAMES.iter().find(|(known, _)| *known == name).map(|(_, primitive)| *primitive)
    }

    fn name(self) -> &'static str {
        Self::NAMES[self as usize].0
    }
}

/// A type, with the attributes that have no meaning for the encoding, such as `logicalType`.
#[derive(Clone, Debug, PartialEq)]
enum Type {
    Primitive(Primitive, Object),
    Array(Box<Type>, Object),
    Map(Box<Type>, Object),
    Union(Vec<Type>),
    /// An index into [`Schema::definitions`].
    Named(usize),
}

/// A record, enum or fixed type.
#[derive(Clone, Debug, PartialEq)]
struct Definition {
    full_name: String,
    doc: Option<String>,
    /// Full names.
    aliases: IndexSet<String>,
    attributes: Object,
    body: Body,
    /// Whether it comes from a dependency.
    is_imported: bool,
}

#[derive(Clone, Debug, PartialEq)]
enum Body {
    Record { is_error: bool, fields: IndexMap<String, Field> },
    Enum { symbols: IndexSet<String>, default: Option<String> },
    Fixed { size: usize },
}

#[derive(Clone, Debug, PartialEq)]
struct Field {
    kind: Type,
    doc: Option<String>,
    default: Option<Json>,
    /// `None` stands for ascending.
    order: Option<String>,
    aliases: IndexSet<String>,
    attributes: Object,
}

#[derive(Debug)]
pub(crate) struct Schema {
    root: Type,
    definitions: Vec<Definition>,
}

impl Schema {
    pub(crate) fn has_top_level_field(&self, name: &str) -> bool {
        let Type::Named(index) = self.root else { return false };
        matches!(&self.definitions[index].body, Body::Record { fields, .. } if fields.contains_key(name))
    }

    /// Returns the name that identifies a branch of a union.
    fn name_of(&self, kind: &Type) -> &str {
        match kind {
            Type::Primitive(primitive, _) => primitive.name(),
            Type::Array(..) => "array",
            Type::Map(..) => "map",
            Type::Union(_) => "union",
            Type::Named(index) => &self.definitions[*index].full_name,
        }
    }
}

/// Splits a full name into its namespace, which may be empty, and the rest.
fn split_name(full_name: &str) -> (&str, &str) {
    full_name.rsplit_once('.').unwrap_or(("", full_name))
}

/// Returns the full name of `name` inside `namespace`.
fn qualify(name: &str, namespace: &str) -> String {
    match name.rsplit_once('.') {
        Some(("", short)) => short.to_owned(),
        None if !namespace.is_empty() => format!("{namespace}.{name}"),
        Some(_) | None => name.to_owned(),
    }
}
