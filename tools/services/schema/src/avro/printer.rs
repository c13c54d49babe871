//! Prints a schema as Java's `Schema.toString` does, so that other registries compute the same GUID.

use indexmap::IndexSet;

use super::{Body, Definition, Field, Primitive, Schema, Type, split_name};
use crate::json::{DEPTH_MAX, Json, Object};
use crate::{Budget, Error, Result};

impl Schema {
    pub(crate) fn print(&self, normalize: bool, with_imports: bool) -> Result<String> {
        let is_printed = self.definitions.iter().map(|it| it.is_imported && !with_imports).collect();
        let mut printer = Printer { schema: self, is_printed, normalize, budget: Budget::default() };
        let json = printer.print(&self.root, "")?;

        // A definition moves to the first use of its type, which can deepen the nesting.
        if json.depth() > DEPTH_MAX { Err(Error::TooComplex) } else { Ok(json.to_string()) }
    }
}

struct Printer<'a> {
    schema: &'a Schema,
    /// By definition.
    is_printed: Vec<bool>,
    normalize: bool,
    budget: Budget,
}

impl Printer<'_> {
    fn print(&mut self, kind: &Type, namespace: &str) -> Result<Json> {
        self.budget.enter()?;
        let name = self.schema.name_of(kind);
        let json = match kind {
            Type::Primitive(_, attributes) if attributes.is_empty() => name.into(),
            Type::Primitive(_, attributes) => self.finish(object([("type", name.into())]), attributes).into(),
            Type::Array(inner, attributes) | Type::Map(inner, attributes) => {
                let key = if matches!(kind, Type::Array(..)) { "items" } else { "values" };
                let object = object([("type", name.into()), (key, self.print(inner, namespace)?)]);
                self.finish(object, attributes).into()
            }
            Type::Union(branches) => {
                Json::Array(branches.iter().map(|branch| self.print(branch, namespace)).collect::<Result<_>>()?)
            }
            Type::Named(index) if self.is_printed[*index] => relative(name, namespace).into(),
            Type::Named(index) => {
                self.is_printed[*index] = true;
                self.definition(&self.schema.definitions[*index], namespace)?
            }
        };
        self.budget.leave();
        Ok(json)
    }

    fn definition(&mut self, definition: &Definition, enclosing: &str) -> Result<Json> {
        let (namespace, name) = split_name(&definition.full_name);
        let kind = match definition.body {
            Body::Record { is_error: false, .. } => "record",
            Body::Record { is_error: true, .. } => "error",
            Body::Enum { .. } => "enum",
            Body::Fixed { .. } => "fixed",
        };
        let mut members = object([("type", kind.into()), ("name", name.into())]);
        put(&mut members, "namespace", (namespace != enclosing).then(|| namespace.into()));
        put(&mut members, "doc", definition.doc.as_deref().map(Json::from));

        match &definition.body {
            Body::Record { fields, .. } => {
                let fields = fields.iter().map(|(name, field)| self.field(name, field, namespace));
                put(&mut members, "fields", Some(Json::Array(fields.collect::<Result<_>>()?)));
            }
            Body::Enum { symbols, default } => {
                put(&mut members, "symbols", Some(Json::Array(symbols.iter().map(|it| it.as_str().into()).collect())));
                put(&mut members, "default", default.as_deref().map(Json::from));
            }
            Body::Fixed { size } => put(&mut members, "size", Some(Json::Number((*size).into()))),
        }

        let mut members = self.finish(members, &definition.attributes);
        // Without the dot, an alias in the empty namespace would move into that of the type.
        let aliases = self.aliases(&definition.aliases, |alias| match split_name(alias) {
            ("", _) if !namespace.is_empty() => format!(".{alias}"),
            _ => relative(alias, namespace).to_owned(),
        });
        put(&mut members, "aliases", aliases);
        Ok(members.into())
    }

    fn field(&mut self, name: &str, field: &Field, namespace: &str) -> Result<Json> {
        let mut members = object([("name", name.into()), ("type", self.print(&field.kind, namespace)?)]);
        put(&mut members, "doc", field.doc.as_deref().map(Json::from));
        put(&mut members, "default", field.default.clone());
        put(&mut members, "order", field.order.as_deref().map(Json::from));
        put(&mut members, "aliases", self.aliases(&field.aliases, str::to_owned));
        Ok(self.finish(members, &field.attributes).into())
    }

    fn aliases(&self, aliases: &IndexSet<String>, print: impl Fn(&str) -> String) -> Option<Json> {
        let mut aliases: Vec<_> = aliases.iter().map(|alias| print(alias)).collect();
        if self.normalize {
            aliases.sort_unstable();
        }
        (!aliases.is_empty()).then(|| Json::Array(aliases.into_iter().map(Json::String).collect()))
    }

    /// Appends the custom attributes.
    fn finish(&self, mut members: Object, attributes: &Object) -> Object {
        let mut attributes = attributes.clone();
        if self.normalize {
            attributes.sort_unstable_keys();
            attributes.values_mut().for_each(Json::sort);
        }
        members.extend(attributes);
        members
    }
}

fn object<const N: usize>(members: [(&str, Json); N]) -> Object {
    members.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
}

fn put(members: &mut Object, key: &str, value: Option<Json>) {
    members.extend(value.map(|value| (key.to_owned(), value)));
}

/// Omits the namespace where that is unambiguous.
fn relative<'a>(full_name: &'a str, enclosing: &str) -> &'a str {
    let (namespace, name) = split_name(full_name);
    let is_keyword =
        Primitive::from_name(name).is_some() || matches!(name, "record" | "enum" | "array" | "map" | "union" | "fixed");
    if namespace == enclosing && !is_keyword { name } else { full_name }
}
