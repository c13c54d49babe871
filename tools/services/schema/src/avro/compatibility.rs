//! Schema resolution, with the verdicts of Java's `SchemaCompatibility`. Logical types are ignored.

use std::collections::HashMap;

use indexmap::IndexMap;

use super::Primitive::{Bytes, Double, Float, Int, Long};
use super::{Body, Definition, Field, Primitive, Schema, Type, split_name};
use crate::{Budget, REASONS_MAX, Result};

pub(crate) fn compare(reader: &Schema, writer: &Schema, budget: &mut Budget) -> Result<Vec<String>> {
    Comparison { reader, writer, known: HashMap::new(), budget }.types(&reader.root, &writer.root, "the top level")
}

struct Comparison<'a> {
    reader: &'a Schema,
    writer: &'a Schema,
    /// The reasons for each pair of definitions. A pair that is being compared has none, which ends a recursion.
    known: HashMap<(usize, usize), Vec<String>>,
    budget: &'a mut Budget,
}

impl Comparison<'_> {
    fn types(&mut self, reader: &Type, writer: &Type, place: &str) -> Result<Vec<String>> {
        self.budget.enter()?;
        let mut reasons = Vec::new();
        let written = self.writer.name_of(writer);
        match (reader, writer) {
            (_, Type::Union(branches)) => {
                for branch in branches {
                    reasons.extend(self.types(reader, branch, place)?);
                    reasons.truncate(REASONS_MAX);
                }
            }
            (Type::Union(branches), _) => {
                reasons.push(format!("{place}: the reader's union has no branch for the writer's {written}"));
                for branch in branches {
                    let found = self.types(branch, writer, place)?;
                    // The branch of the same name explains the problem best.
                    if !reasons.is_empty() && (found.is_empty() || self.reader.name_of(branch) == written) {
                        reasons = found;
                    }
                }
            }
            (Type::Primitive(reader, _), Type::Primitive(writer, _)) if can_read(*reader, *writer) => {}
            (Type::Array(reader, _), Type::Array(writer, _)) | (Type::Map(reader, _), Type::Map(writer, _)) => {
                reasons = self.types(reader, writer, place)?;
            }
            (Type::Named(read), Type::Named(write)) if self.names_match(*read, *write) => {
                reasons = self.definitions(*read, *write)?;
            }
            _ => {
                let read = self.reader.name_of(reader);
                reasons.push(format!("{place}: the reader's {read} cannot read the writer's {written}"));
            }
        }
        self.budget.spend(reasons.iter().map(String::len).sum::<usize>() / 16)?;
        self.budget.leave();
        Ok(reasons)
    }

    /// Namespaces are ignored, except in aliases.
    fn names_match(&self, reader: usize, writer: usize) -> bool {
        let Definition { full_name, aliases, .. } = &self.reader.definitions[reader];
        let written = &self.writer.definitions[writer].full_name;
        split_name(full_name).1 == split_name(written).1 || aliases.contains(written)
    }

    fn definitions(&mut self, reader: usize, writer: usize) -> Result<Vec<String>> {
        if let Some(reasons) = self.known.get(&(reader, writer)) {
            return Ok(reasons.clone());
        }
        self.known.insert((reader, writer), Vec::new());

        let Definition { full_name: name, body, .. } = &self.reader.definitions[reader];
        let reasons = match (body, &self.writer.definitions[writer].body) {
            (Body::Record { fields: read, .. }, Body::Record { fields: written, .. }) => {
                self.fields(name, read, written)?
            }
            (Body::Enum { default: Some(_), .. }, Body::Enum { .. }) => Vec::new(),
            (Body::Enum { symbols: read, .. }, Body::Enum { symbols: written, .. }) => {
                self.budget.spend(written.len())?;
                let missing = written.difference(read).take(REASONS_MAX);
                missing
                    .map(|it| format!("{name}: the reader's enum lacks the symbol {it} and has no default"))
                    .collect()
            }
            (Body::Fixed { size: read }, Body::Fixed { size: written }) if read == written => Vec::new(),
            (Body::Fixed { size: read }, Body::Fixed { size: written }) => {
                vec![format!("{name}: the reader's size is {read} and the writer's is {written}")]
            }
            _ => vec![format!("{name}: the reader and the writer define different kinds of type")],
        };
        self.known.insert((reader, writer), reasons.clone());
        Ok(reasons)
    }

    fn fields(
        &mut self,
        record: &str,
        read: &IndexMap<String, Field>,
        written: &IndexMap<String, Field>,
    ) -> Result<Vec<String>> {
        let mut reasons = Vec::new();
        for (name, field) in read {
            let place = format!("{record}.{name}");
            self.budget.spend(8 + field.aliases.len() + place.len() / 16)?;

            let mut matches = [name].into_iter().chain(&field.aliases).filter_map(|name| written.get(name));
            match (matches.next(), matches.next()) {
                (Some(written), None) => reasons.extend(self.types(&field.kind, &written.kind, &place)?),
                (Some(_), Some(_)) => reasons.push(format!("{place}: its name and aliases match several fields")),
                (None, _) if field.default.is_some() => {}
                (None, _) => {
                    reasons.push(format!("{place}: the writer lacks this field, and the reader has no default"))
                }
            }
            reasons.truncate(REASONS_MAX);
        }
        Ok(reasons)
    }
}

fn can_read(reader: Primitive, writer: Primitive) -> bool {
    reader == writer
        || matches!(
            (reader, writer),
            (Long, Int)
                | (Float, Int | Long)
                | (Double, Int | Long | Float)
                | (Bytes, Primitive::String)
                | (Primitive::String, Bytes)
        )
}
