//! Parsing and validation of Avro schemas.

use std::collections::HashSet;

use indexmap::{IndexMap, IndexSet};

use super::{Body, Definition, Field, Primitive, Schema, Type, qualify, split_name};
use crate::json::{Json, Object};
use crate::{Budget, Dependency, Result, Validation, invalid};

/// Limit on a full name. It is repeated in messages and for every use of the type.
const NAME_BYTES_MAX: usize = 1024;
const TYPE_KEYS: [&str; 10] =
    ["doc", "fields", "items", "name", "namespace", "size", "symbols", "values", "type", "aliases"];
const FIELD_KEYS: [&str; 6] = ["default", "doc", "name", "order", "type", "aliases"];

impl Schema {
    pub(crate) fn parse(
        text: &str,
        dependencies: &[Dependency],
        validation: Validation,
        budget: &mut Budget,
    ) -> Result<Self> {
        let mut parser = Parser { named: IndexMap::new(), is_strict: false, is_imported: true, budget };
        for Dependency { name, text } in dependencies {
            parser.document(text).map_err(|error| error.at(format_args!("reference {name}")))?;
        }
        parser.is_strict = validation == Validation::Strict;
        parser.is_imported = false;
        let root = parser.document(text)?;

        let mut definitions = Vec::new();
        for (name, slot) in parser.named {
            match slot {
                Slot::Defined(definition) => definitions.push(*definition),
                Slot::Used | Slot::Open => return Err(invalid(format!("the type {name} is not defined"))),
            }
        }
        let schema = Self { root, definitions };
        if validation == Validation::Strict {
            schema.check_defaults(budget)?;
        }
        Ok(schema)
    }

    fn check_defaults(&self, budget: &mut Budget) -> Result<()> {
        for definition in self.definitions.iter().filter(|it| !it.is_imported) {
            let Body::Record { fields, .. } = &definition.body else { continue };
            for (name, field) in fields {
                if let Some(default) = &field.default
                    && !self.is_valid_default(&field.kind, default, budget)?
                {
                    let record = &definition.full_name;
                    return Err(invalid(format!("{record}.{name}: {} is not a valid default", default.summary())));
                }
            }
        }
        Ok(())
    }

    /// As in Java, any string passes for an enum or a fixed type, and the default of a union may match any branch.
    fn is_valid_default(&self, kind: &Type, value: &Json, budget: &mut Budget) -> Result<bool> {
        budget.enter()?;
        let mut all = |pairs: &mut dyn Iterator<Item = (&Type, Option<&Json>)>| -> Result<bool> {
            for (kind, value) in pairs {
                let Some(value) = value else { return Ok(false) };
                if !self.is_valid_default(kind, value, budget)? {
                    return Ok(false);
                }
            }
            Ok(true)
        };
        let is_valid = match (kind, value) {
            (Type::Primitive(Primitive::Null, _), Json::Null)
            | (Type::Primitive(Primitive::Boolean, _), Json::Bool(_))
            | (Type::Primitive(Primitive::Float | Primitive::Double, _), Json::Number(_))
            | (Type::Primitive(Primitive::Bytes | Primitive::String, _), Json::String(_)) => true,
            (Type::Primitive(Primitive::Float | Primitive::Double, _), Json::String(text)) => is_not_finite(text),
            (Type::Primitive(Primitive::Int, _), _) => value.as_i64().is_some_and(|it| i32::try_from(it).is_ok()),
            (Type::Primitive(Primitive::Long, _), _) => value.as_i64().is_some(),
            (Type::Array(item, _), Json::Array(items)) => all(&mut items.iter().map(|it| (&**item, Some(it))))?,
            (Type::Map(item, _), Json::Object(map)) => all(&mut map.values().map(|it| (&**item, Some(it))))?,
            (Type::Union(branches), _) => {
                let mut is_valid = false;
                for branch in branches {
                    is_valid = is_valid || self.is_valid_default(branch, value, budget)?;
                }
                is_valid
            }
            (Type::Named(index), _) => match (&self.definitions[*index].body, value) {
                (Body::Record { fields, .. }, Json::Object(members)) => {
                    all(&mut fields.iter().map(|(name, it)| (&it.kind, members.get(name).or(it.default.as_ref()))))?
                }
                (Body::Enum { .. } | Body::Fixed { .. }, Json::String(_)) => true,
                _ => false,
            },
            _ => false,
        };
        budget.leave();
        Ok(is_valid)
    }
}

/// The state of a name. A type may be used before its definition.
enum Slot {
    Used,
    Open,
    Defined(Box<Definition>),
}

struct Parser<'a> {
    /// By full name. The position is the index in [`Type::Named`].
    named: IndexMap<String, Slot>,
    is_strict: bool,
    is_imported: bool,
    budget: &'a mut Budget,
}

impl Parser<'_> {
    fn document(&mut self, text: &str) -> Result<Type> {
        self.parse_type(&Json::parse(&strip_comments(text))?, "")
    }

    fn parse_type(&mut self, json: &Json, namespace: &str) -> Result<Type> {
        let object = match json {
            Json::String(name) => return self.reference(name, namespace),
            Json::Array(branches) => return self.union(branches, namespace),
            Json::Object(object) => object,
            Json::Null | Json::Bool(_) | Json::Number(_) => {
                return Err(invalid(format!("{} is not a type", json.summary())));
            }
        };

        let name = required_text(object, "type")?;
        let mut inner = |key| match object.get(key) {
            Some(inner) => self.parse_type(inner, namespace).map(Box::new),
            None => Err(invalid(format!("the {name} has no \"{key}\""))),
        };
        match (name, Primitive::from_name(name)) {
            (_, Some(primitive)) => Ok(Type::Primitive(primitive, attributes(object, &TYPE_KEYS))),
            ("array", _) => Ok(Type::Array(inner("items")?, attributes(object, &TYPE_KEYS))),
            ("map", _) => Ok(Type::Map(inner("values")?, attributes(object, &TYPE_KEYS))),
            ("record" | "error" | "enum" | "fixed", _) => self.define(name, object, namespace),
            (_, None) => self.reference(name, namespace),
        }
    }

    fn reference(&mut self, name: &str, namespace: &str) -> Result<Type> {
        if let Some(primitive) = Primitive::from_name(name) {
            return Ok(Type::Primitive(primitive, Object::new()));
        }
        let full_name = self.qualify(name, namespace)?;
        let known = |name: &str| self.named.get_full(name).filter(|(.., slot)| !matches!(slot, Slot::Used));
        if let Some((index, ..)) = known(&full_name).or_else(|| known(name)) {
            return Ok(Type::Named(index));
        }
        Ok(Type::Named(self.named.insert_full(full_name, Slot::Used).0))
    }

    fn union(&mut self, branches: &[Json], namespace: &str) -> Result<Type> {
        let mut names = HashSet::new();
        let mut types = Vec::new();
        for branch in branches {
            let kind = self.parse_type(branch, namespace)?;
            let name = match &kind {
                Type::Union(_) => return Err(invalid("a union cannot contain a union")),
                Type::Primitive(primitive, _) => primitive.name(),
                Type::Array(..) => "array",
                Type::Map(..) => "map",
                Type::Named(index) => self.named.get_index(*index).expect("it was inserted").0,
            };
            if !names.insert(name.to_owned()) {
                return Err(invalid(format!("a union contains {name} twice")));
            }
            types.push(kind);
        }
        Ok(Type::Union(types))
    }

    fn define(&mut self, kind: &str, object: &Object, enclosing: &str) -> Result<Type> {
        let name = required_text(object, "name")?;
        let full_name = self.qualify(name, object.get("namespace").and_then(Json::as_str).unwrap_or(enclosing))?;
        let (namespace, _) = split_name(&full_name);
        full_name.split('.').try_for_each(|part| self.check_name(part))?;
        if Primitive::from_name(&full_name).is_some() {
            return Err(invalid(format!("a type cannot be named {full_name}")));
        }
        let (index, previous) = self.named.insert_full(full_name.clone(), Slot::Open);

        let body = match kind {
            "enum" => self.enum_body(object),
            "fixed" => match object.get("size").and_then(Json::as_i64) {
                Some(size @ 0..=0x7fff_fff7) => Ok(Body::Fixed { size: size as usize }),
                _ => Err(invalid("\"size\" must be a number of bytes")),
            },
            _ => self.fields(object, namespace).map(|fields| Body::Record { is_error: kind == "error", fields }),
        };
        let body = body.map_err(|error| error.at(&full_name))?;
        let mut attributes = attributes(object, &TYPE_KEYS);
        if matches!(body, Body::Enum { .. }) {
            attributes.shift_remove("default");
        }
        let aliases = strings(object, "aliases")?.into_iter().map(|alias| self.qualify(alias, namespace));
        let aliases = aliases.collect::<Result<_>>()?;
        let definition =
            Definition { full_name, doc: doc(object), aliases, attributes, body, is_imported: self.is_imported };

        match previous {
            None | Some(Slot::Used) => {}
            // Two references may both contain a type, and Java accepts an exact repetition of an enum or fixed type.
            Some(Slot::Defined(old))
                if old.body == definition.body && (old.is_imported || !matches!(old.body, Body::Record { .. })) => {}
            Some(_) => return Err(invalid(format!("the type {} is defined twice", definition.full_name))),
        }
        self.named[index] = Slot::Defined(Box::new(definition));
        Ok(Type::Named(index))
    }

    fn enum_body(&self, object: &Object) -> Result<Body> {
        if !object.contains_key("symbols") {
            return Err(invalid("the enum has no \"symbols\""));
        }
        let mut symbols = IndexSet::new();
        for symbol in strings(object, "symbols")? {
            self.check_name(symbol)?;
            if !symbols.insert(symbol.to_owned()) {
                return Err(invalid(format!("the symbol {symbol} is listed twice")));
            }
        }
        let default = object.get("default").and_then(Json::as_str);
        match default {
            Some(default) if !symbols.contains(default) => Err(invalid(format!("the default {default} is no symbol"))),
            _ => Ok(Body::Enum { symbols, default: default.map(str::to_owned) }),
        }
    }

    fn fields(&mut self, record: &Object, namespace: &str) -> Result<IndexMap<String, Field>> {
        let list = record.get("fields").and_then(Json::as_array);
        let mut fields = IndexMap::new();
        for field in list.ok_or_else(|| invalid("the record has no array \"fields\""))? {
            let object = field.as_object().ok_or_else(|| invalid("a field must be an object"))?;
            let name = required_text(object, "name")?;
            self.check_name(name)?;
            let field = self.field(object, namespace).map_err(|error| error.at(format_args!("field {name}")))?;
            if fields.insert(name.to_owned(), field).is_some() {
                return Err(invalid(format!("the field {name} is listed twice")));
            }
        }
        Ok(fields)
    }

    fn field(&mut self, object: &Object, namespace: &str) -> Result<Field> {
        let kind = self.parse_type(object.get("type").ok_or_else(|| invalid("it has no \"type\""))?, namespace)?;

        let mut default = object.get("default").cloned();
        if let (Type::Primitive(Primitive::Float | Primitive::Double, _), Some(Json::String(text))) = (&kind, &default)
            && let Some(number) = text.parse().ok().and_then(serde_json::Number::from_f64)
        {
            default = Some(Json::Number(number));
        }

        let order = match object.get("order").map(|order| order.as_str().map(str::to_ascii_lowercase)) {
            None => None,
            Some(Some(order)) if order == "ascending" => None,
            Some(Some(order)) if order == "descending" || order == "ignore" => Some(order),
            Some(_) => return Err(invalid("\"order\" must be ascending, descending or ignore")),
        };
        let aliases = strings(object, "aliases")?.into_iter().map(str::to_owned).collect();
        Ok(Field { kind, doc: doc(object), default, order, aliases, attributes: attributes(object, &FIELD_KEYS) })
    }

    fn qualify(&mut self, name: &str, namespace: &str) -> Result<String> {
        let full_name = qualify(name, namespace);
        self.budget.spend(full_name.len())?;
        check_length(&full_name)?;
        Ok(full_name)
    }

    /// Java accepts all Unicode letters and digits, although the specification does not.
    fn check_name(&self, name: &str) -> Result<()> {
        check_length(name)?;
        let starts_well = name.starts_with(|first: char| first.is_alphabetic() || first == '_');
        if self.is_strict && !(starts_well && name.chars().all(|it| it.is_alphanumeric() || it == '_')) {
            return Err(invalid(format!("{name:?} is not a valid name")));
        }
        Ok(())
    }
}

fn check_length(name: &str) -> Result<()> {
    if name.len() > NAME_BYTES_MAX {
        return Err(invalid(format!("a name may have at most {NAME_BYTES_MAX} bytes")));
    }
    Ok(())
}

fn is_not_finite(text: &str) -> bool {
    matches!(text, "NaN" | "Infinity" | "-Infinity")
}

fn required_text<'a>(object: &'a Object, key: &str) -> Result<&'a str> {
    object.get(key).and_then(Json::as_str).ok_or_else(|| invalid(format!("an object lacks the string \"{key}\"")))
}

/// Returns an optional array of strings.
fn strings<'a>(object: &'a Object, key: &str) -> Result<Vec<&'a str>> {
    let Some(value) = object.get(key) else { return Ok(Vec::new()) };
    let strings = value.as_array().and_then(|items| items.iter().map(Json::as_str).collect());
    strings.ok_or_else(|| invalid(format!("\"{key}\" must be an array of strings")))
}

fn doc(object: &Object) -> Option<String> {
    object.get("doc")?.as_str().map(str::to_owned)
}

fn attributes(object: &Object, reserved: &[&str]) -> Object {
    let others = object.iter().filter(|(key, _)| !reserved.contains(&key.as_str()));
    others.map(|(key, value)| (key.clone(), value.clone())).collect()
}

/// Replaces comments, which Java accepts, by spaces. Line breaks stay, so that errors have the right position.
fn strip_comments(text: &str) -> Vec<u8> {
    let mut bytes = text.as_bytes().to_vec();
    let mut is_in_string = false;
    let mut at = 0;
    while at < bytes.len() {
        let length = match &bytes[at..] {
            [b'\\', ..] if is_in_string => 2,
            [b'"', ..] => {
                is_in_string = !is_in_string;
                1
            }
            [b'/', kind @ (b'/' | b'*'), ..] if !is_in_string => {
                let length = match kind {
                    b'/' => Some(text[at..].find('\n').unwrap_or(text.len() - at)),
                    _ => text[at + 2..].find("*/").map(|end| end + 4),
                };
                // The JSON parser reports an unterminated comment.
                let Some(length) = length else { break };
                bytes[at..at + length].iter_mut().filter(|byte| **byte != b'\n').for_each(|byte| *byte = b' ');
                length
            }
            _ => 1,
        };
        at += length;
    }
    bytes
}
