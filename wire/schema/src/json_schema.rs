//! JSON Schema, drafts 4 to 2020-12. A schema without `$schema` is draft 7, as in other registries.
//!
//! A `$ref` resolves only within the schema and its dependencies. `format` is an annotation, and is not checked.

mod compatibility;
mod validation;

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};

pub(crate) use compatibility::compare;
use percent_encoding::percent_decode_str;
use regex::{Regex, RegexBuilder};
pub(crate) use validation::validate;

use crate::json::Json;
use crate::{Budget, Dependency, Result, invalid};

const TYPES: [&str; 7] = ["null", "boolean", "integer", "number", "string", "array", "object"];
/// Keywords whose value is a schema or an array of them.
const APPLICATORS: &str = "additionalItems additionalProperties allOf anyOf contains else if items not oneOf \
                           prefixItems propertyNames then unevaluatedItems unevaluatedProperties";
/// Keywords whose value is an object of schemas.
const SCHEMA_MAPS: &str = "$defs definitions dependencies dependentSchemas patternProperties properties";
const NUMERIC: &str = "maxContains maxItems maxLength maxProperties maximum minContains minItems minLength \
                       minProperties minimum multipleOf";
const REFERENCES: [&str; 3] = ["$ref", "$dynamicRef", "$recursiveRef"];
static ANY: Json = Json::Bool(true);

#[derive(Debug)]
pub(crate) struct Schema {
    /// The dependencies with their names, and then the schema itself.
    documents: Vec<(String, Json)>,
    /// The document and JSON pointer of each `$id`, and of each anchor as `DOCUMENT#NAME`.
    identifiers: HashMap<String, (usize, String)>,
    patterns: Mutex<HashMap<String, Regex>>,
}

/// A subschema.
#[derive(Clone, Copy)]
struct Node<'a> {
    schema: &'a Schema,
    document: usize,
    json: &'a Json,
}

impl Schema {
    pub(crate) fn parse(text: &str, dependencies: &[Dependency], budget: &mut Budget) -> Result<Self> {
        let mut schema = Self { documents: Vec::new(), identifiers: HashMap::new(), patterns: Mutex::default() };
        let mut references = Vec::new();
        for (name, text) in dependencies.iter().map(|it| (&*it.name, &*it.text)).chain([("", text)]) {
            let json = Json::parse(text.as_bytes())?;
            schema.index(&json, String::new(), &mut references, budget)?;
            schema.identifiers.insert(name.to_owned(), (schema.documents.len(), String::new()));
            schema.documents.push((name.to_owned(), json));
        }
        for (document, reference) in references {
            Node { document, ..schema.root() }.resolve(&reference, budget)?;
        }
        Ok(schema)
    }

    pub(crate) fn print(&self, normalize: bool) -> String {
        let mut json = self.root().json.clone();
        if normalize {
            json.sort();
        }
        json.to_string()
    }

    fn root(&self) -> Node<'_> {
        let document = self.documents.len() - 1;
        Node { schema: self, document, json: &self.documents[document].1 }
    }

    /// Checks a subschema of the next document, and collects its identifiers and references.
    fn index(
        &mut self,
        json: &Json,
        pointer: String,
        references: &mut Vec<(usize, String)>,
        budget: &mut Budget,
    ) -> Result<()> {
        budget.spend(pointer.len())?;
        let document = self.documents.len();
        let members = match json {
            Json::Bool(_) => return Ok(()),
            Json::Object(members) => members,
            _ => return Err(invalid(format!("#{pointer}: {} is not a schema", json.summary()))),
        };
        for (keyword, value) in members.iter() {
            let is_in = |list: &str| list.split(' ').any(|it| it == keyword);
            if !has_valid_shape(keyword, value) || (is_in(NUMERIC) && value.as_f64().is_none()) {
                return Err(invalid(format!("#{pointer}: {} is not valid for \"{keyword}\"", value.summary())));
            }
            let mut children = Vec::new();
            match (keyword.as_str(), value) {
                ("$id" | "id", Json::String(id)) if !id.starts_with('#') => {
                    self.identifiers.insert(id.trim_end_matches('#').to_owned(), (document, pointer.clone()));
                }
                ("$id" | "id" | "$anchor" | "$dynamicAnchor", Json::String(anchor)) => {
                    let name = format!("{document}#{}", anchor.trim_start_matches('#'));
                    self.identifiers.insert(name, (document, pointer.clone()));
                }
                (_, Json::String(target)) if REFERENCES.contains(&keyword.as_str()) => {
                    references.push((document, target.clone()));
                }
                (_, Json::Array(items)) if is_in(APPLICATORS) => {
                    children.extend(items.iter().enumerate().map(|(index, item)| (format!("/{index}"), item)));
                }
                _ if is_in(APPLICATORS) => children.push((String::new(), value)),
                (_, Json::Object(map)) if is_in(SCHEMA_MAPS) => {
                    let schemas = map.iter().filter(|(_, it)| keyword != "dependencies" || it.as_array().is_none());
                    children.extend(
                        schemas.map(|(key, it)| (format!("/{}", key.replace('~', "~0").replace('/', "~1")), it)),
                    );
                }
                _ if is_in(SCHEMA_MAPS) => return Err(invalid(format!("#{pointer}: \"{keyword}\" must be an object"))),
                _ => {}
            }
            for (step, child) in children {
                self.index(child, format!("{pointer}/{keyword}{step}"), references, budget)?;
            }
        }
        Ok(())
    }

    /// Searches in linear time, and so fails for a pattern with look-around or back-references.
    fn is_match(&self, pattern: &str, text: &str, budget: &mut Budget) -> Result<bool> {
        budget.spend((1 + text.len()) * (1 + pattern.len() / 8))?;
        let mut patterns = self.patterns.lock().unwrap_or_else(PoisonError::into_inner);
        if !patterns.contains_key(pattern) {
            budget.spend(10_000)?;
            let regex = RegexBuilder::new(&with_ascii_classes(pattern)).size_limit(1 << 20).build();
            patterns.insert(
                pattern.to_owned(),
                regex.map_err(|_| invalid(format!("the pattern {pattern} is not supported")))?,
            );
        }
        Ok(patterns[pattern].is_match(text))
    }
}

fn has_valid_shape(keyword: &str, value: &Json) -> bool {
    let is_type = |name: &Json| name.as_str().is_some_and(|name| TYPES.contains(&name));
    match keyword {
        "type" => value.as_array().map_or(is_type(value), |names| names.iter().all(is_type)),
        "required" => value.as_array().is_some_and(|names| names.iter().all(|name| name.as_str().is_some())),
        "enum" | "allOf" | "anyOf" | "oneOf" | "prefixItems" => value.as_array().is_some(),
        "pattern" | "$ref" | "$schema" => value.as_str().is_some(),
        _ => true,
    }
}

/// In ECMA-262, these escapes match only ASCII.
fn with_ascii_classes(pattern: &str) -> String {
    let mut out = String::new();
    let mut chars = pattern.chars();
    while let Some(first) = chars.next() {
        match (first, if first == '\\' { chars.next() } else { None }) {
            (_, Some(class @ ('d' | 'D' | 'w' | 'W' | 's' | 'S'))) => {
                let name = match class.to_ascii_lowercase() {
                    'd' => "digit",
                    'w' => "word",
                    _ => "space",
                };
                out += &format!("[[:{}{name}:]]", if class.is_uppercase() { "^" } else { "" });
            }
            (_, Some('b')) => out += "(?-u:\\b)",
            (first, second) => out.extend([first].into_iter().chain(second)),
        }
    }
    out
}

impl<'a> Node<'a> {
    fn with(self, json: &'a Json) -> Self {
        Self { json, ..self }
    }

    fn get(self, keyword: &str) -> Option<Self> {
        self.json.get(keyword).map(|json| self.with(json))
    }

    /// Returns a subschema. An absent one accepts everything.
    fn or_any(self, keyword: &str) -> Self {
        self.get(keyword).unwrap_or(self.with(&ANY))
    }

    fn list(self, keyword: &str) -> &'a [Json] {
        self.json.get(keyword).and_then(Json::as_array).unwrap_or_default()
    }

    fn members(self, keyword: &str) -> impl Iterator<Item = (&'a String, &'a Json)> + use<'a> {
        self.json.get(keyword).and_then(Json::as_object).into_iter().flatten()
    }

    fn number(self, keyword: &str) -> Option<f64> {
        self.json.get(keyword)?.as_f64()
    }

    fn allows_type(self, name: &str) -> bool {
        let Some(types) = self.json.get("type") else { return true };
        let mut types = types.as_array().unwrap_or(std::slice::from_ref(types)).iter().filter_map(Json::as_str);
        types.any(|it| it == name || (it == "number" && name == "integer"))
    }

    /// Returns the tighter bound on one side, negated for the lower side, and whether it is inclusive.
    fn bound(self, inclusive: &str, exclusive: &str, sign: f64) -> (f64, bool) {
        // In draft 4, the second keyword is a flag.
        let is_inclusive = self.json.get(exclusive) != Some(&Json::Bool(true));
        let first = (self.number(inclusive).map_or(f64::INFINITY, |it| it * sign), is_inclusive);
        self.number(exclusive).map(|it| (it * sign, false)).filter(|second| *second < first).unwrap_or(first)
    }

    /// Returns the schemas of the first items of an array, and that of the others.
    fn items(self) -> (&'a [Json], Self) {
        match self.json.get("items") {
            Some(Json::Array(first)) => (first, self.or_any("additionalItems")),
            _ => (self.list("prefixItems"), self.or_any("items")),
        }
    }

    /// Returns the schemas that apply to a property. There is at least one.
    fn property(self, name: &str, budget: &mut Budget) -> Result<Vec<Self>> {
        let mut found = Vec::from_iter(self.get("properties").and_then(|all| all.get(name)));
        for (pattern, json) in self.members("patternProperties") {
            if self.schema.is_match(pattern, name, budget)? {
                found.push(self.with(json));
            }
        }
        if found.is_empty() {
            found.push(self.or_any("additionalProperties"));
        }
        Ok(found)
    }

    /// Returns the target of a reference, and whether the keywords beside it apply, as they do from draft 2019-09 on.
    fn referenced(self, budget: &mut Budget) -> Result<Option<(Self, bool)>> {
        let Some(reference) = REFERENCES.iter().find_map(|it| self.json.get(it)?.as_str()) else { return Ok(None) };
        let draft = self.schema.documents[self.document].1.get("$schema").and_then(Json::as_str);
        Ok(Some((self.resolve(reference, budget)?, draft.is_some_and(|it| it.contains("/draft/20")))))
    }

    fn resolve(self, reference: &str, budget: &mut Budget) -> Result<Self> {
        budget.spend(reference.len())?;
        let Schema { documents, identifiers, .. } = self.schema;
        let missing = || invalid(format!("the $ref {reference} is neither in the schema nor among its references"));
        let (url, fragment) = reference.split_once('#').unwrap_or((reference, ""));

        let own_id = documents[self.document].1.get("$id").and_then(Json::as_str).unwrap_or_default();
        let absolute = format!("{}/{url}", own_id.rsplit_once('/').unwrap_or_default().0);
        let own = (self.document, String::new());
        let found = if url.is_empty() { Some(&own) } else { identifiers.get(url).or(identifiers.get(&absolute)) };
        let (document, mut pointer) = match found {
            Some(found) => found.clone(),
            None if url.contains("://json-schema.org/") => return Ok(self.with(&ANY)),
            None => return Err(missing()),
        };

        let fragment = percent_decode_str(fragment).decode_utf8_lossy();
        if fragment.is_empty() || fragment.starts_with('/') {
            pointer += &fragment;
        } else {
            pointer.clone_from(&identifiers.get(&format!("{document}#{fragment}")).ok_or_else(missing)?.1);
        }
        budget.spend(pointer.len() + absolute.len())?;
        let mut json = &documents[document].1;
        for step in pointer.split('/').skip(1) {
            let item = || json.as_array()?.get(step.parse::<usize>().ok()?);
            json = json.get(&step.replace("~1", "/").replace("~0", "~")).or_else(item).ok_or_else(missing)?;
        }
        Ok(Self { schema: self.schema, document, json })
    }
}
