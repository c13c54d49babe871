//! JSON Schema, drafts 4 to 2020-12. A schema without `$schema` is draft 7, as in other registries.
//!
//! A `$ref` resolves only within the schema and its dependencies. `format` is an annotation, and is not checked.

mod compatibility;
mod counting;
mod pattern;
mod validation;

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};

pub(crate) use compatibility::compare;
use pattern::Pattern;
use percent_encoding::percent_decode_str;
use url::Url;
pub(crate) use validation::validate;

use crate::json::{Exact, Json, Object};
use crate::{Budget, Dependency, Result, invalid};

const TYPES: [&str; 7] = ["null", "boolean", "integer", "number", "string", "array", "object"];
/// Keywords whose value is a schema or an array of them.
const APPLICATORS: &str = "additionalItems additionalProperties allOf anyOf contains else if items not oneOf \
                           prefixItems propertyNames then unevaluatedItems unevaluatedProperties";
/// Keywords whose value is an object of schemas.
const SCHEMA_MAPS: &str = "$defs definitions dependencies dependentSchemas patternProperties properties";
const NUMERIC: &str = "maxContains maxItems maxLength maxProperties maximum minContains minItems minLength \
                       minProperties minimum multipleOf";
/// The arguments of [`Node::bound`] for each side.
const BOUNDS: [(&str, &str, i8); 2] = [("maximum", "exclusiveMaximum", 1), ("minimum", "exclusiveMinimum", -1)];
const REFERENCES: [&str; 3] = ["$ref", "$dynamicRef", "$recursiveRef"];
/// The base of relative names. Nothing is ever loaded from a URL.
const BASE_URL: &str = "https://registry.invalid/";
static ANY: Json = Json::Bool(true);

#[derive(Debug)]
pub(crate) struct Schema {
    /// The dependencies, and then the schema itself.
    documents: Vec<Json>,
    resources: Vec<Resource>,
    /// The resource of each absolute URL, and of each dependency's name.
    by_name: HashMap<String, usize>,
    /// The resource that an object starts, by the object's address.
    by_address: HashMap<usize, usize>,
    /// The resource of the schema itself.
    root: usize,
    patterns: Mutex<HashMap<String, Pattern>>,
}

/// A document, or a subschema with an `$id`.
#[derive(Debug)]
struct Resource {
    /// The base of the references in it.
    url: Url,
    document: usize,
    /// JSON pointers from the start of the document.
    pointer: String,
    anchors: HashMap<String, String>,
}

/// A subschema.
#[derive(Clone, Copy)]
struct Node<'a> {
    schema: &'a Schema,
    resource: usize,
    json: &'a Json,
}

/// The state of indexing the documents.
struct Indexer<'a> {
    /// The `$schema` of the current document.
    draft: String,
    /// Each with its resource.
    references: Vec<(usize, String)>,
    budget: &'a mut Budget,
}

/// Objects are boxed, so the address stays the same when a document moves.
fn address(object: &Object) -> usize {
    std::ptr::from_ref(object).addr()
}

/// Returns whether a `$schema` is 2019-09 or later, where the keywords beside a `$ref` apply.
fn is_recent(draft: &str) -> bool {
    draft.contains("/draft/20")
}

impl Schema {
    pub(crate) fn parse(text: &str, dependencies: &[Dependency], budget: &mut Budget) -> Result<Self> {
        let mut schema = Self {
            documents: Vec::new(),
            resources: Vec::new(),
            by_name: HashMap::new(),
            by_address: HashMap::new(),
            root: 0,
            patterns: Mutex::default(),
        };
        let mut indexer = Indexer { draft: String::new(), references: Vec::new(), budget };
        let base = Url::parse(BASE_URL).expect("it is a URL");

        for (name, text) in dependencies.iter().map(|it| (&*it.name, &*it.text)).chain([("", text)]) {
            let json = Json::parse(text.as_bytes())?;
            json.get("$schema").and_then(Json::as_str).unwrap_or_default().clone_into(&mut indexer.draft);

            schema.root = schema.add_resource(base.join(name).unwrap_or_else(|_| base.clone()), String::new());
            schema.by_name.insert(name.to_owned(), schema.root);
            schema.index(&json, String::new(), schema.root, &mut indexer)?;
            schema.documents.push(json);
        }
        for (resource, reference) in indexer.references {
            Node { resource, ..schema.root() }.resolve(&reference, indexer.budget)?;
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

    pub(crate) fn has_top_level_field(&self, name: &str) -> bool {
        self.root().or_any("properties").get(name).is_some()
    }

    fn root(&self) -> Node<'_> {
        Node { schema: self, resource: self.root, json: &ANY }.with(&self.documents[self.documents.len() - 1])
    }

    /// Adds a resource of the next document.
    fn add_resource(&mut self, mut url: Url, pointer: String) -> usize {
        url.set_fragment(None);
        self.by_name.insert(url.to_string(), self.resources.len());
        self.resources.push(Resource { url, document: self.documents.len(), pointer, anchors: HashMap::new() });
        self.resources.len() - 1
    }

    /// Returns the subschema at a JSON pointer from the start of the document that has `resource`.
    fn at(&self, resource: usize, pointer: &str, budget: &mut Budget) -> Result<Option<Node<'_>>> {
        budget.spend(pointer.len())?;
        let root = Node { schema: self, resource, json: &ANY }.with(&self.documents[self.resources[resource].document]);
        Ok(pointer.split('/').skip(1).try_fold(root, |node, step| {
            let item = || node.json.as_array()?.get(step.parse::<usize>().ok()?);
            node.json.get(&step.replace("~1", "/").replace("~0", "~")).or_else(item).map(|json| node.with(json))
        }))
    }

    fn anchor(&self, resource: usize, name: &str, budget: &mut Budget) -> Result<Option<Node<'_>>> {
        budget.spend(1 + name.len())?;
        self.resources[resource].anchors.get(name).map_or(Ok(None), |pointer| self.at(resource, pointer, budget))
    }

    /// Checks a subschema of the next document, and collects its resources, anchors and references.
    fn index(&mut self, json: &Json, pointer: String, mut resource: usize, indexer: &mut Indexer<'_>) -> Result<()> {
        indexer.budget.spend(pointer.len())?;
        let members = match json {
            Json::Bool(_) => return Ok(()),
            Json::Object(members) => members,
            _ => return Err(invalid(format!("#{pointer}: {} is not a schema", json.summary()))),
        };

        let is_ignored = members.contains_key("$ref") && !is_recent(&indexer.draft) && !pointer.is_empty();
        let keyword = if indexer.draft.contains("draft-04") { "id" } else { "$id" };
        let id = if is_ignored { "" } else { json.get(keyword).and_then(Json::as_str).unwrap_or_default() };
        let (url, fragment) = id.split_once('#').unwrap_or((id, ""));
        if !url.is_empty() {
            let base = &self.resources[resource].url;
            indexer.budget.spend(64 + base.as_str().len())?;
            if let Ok(url) = base.join(url) {
                resource = self.add_resource(url, pointer.clone());
            }
        }
        if self.resources[resource].pointer == pointer {
            self.by_address.insert(address(members), resource);
        }

        let anchors = ["$anchor", "$dynamicAnchor"].into_iter().filter_map(|keyword| json.get(keyword)?.as_str());
        for anchor in anchors.chain([fragment]).filter(|anchor| !anchor.is_empty()) {
            self.resources[resource].anchors.insert(anchor.to_owned(), pointer.clone());
        }

        for (keyword, value) in members.iter() {
            let is_in = |list: &str| list.split(' ').any(|it| it == keyword);
            if !has_valid_shape(keyword, value) || (is_in(NUMERIC) && value.as_f64().is_none()) {
                return Err(invalid(format!("#{pointer}: {} is not valid for \"{keyword}\"", value.summary())));
            }
            let mut children = Vec::new();
            match (keyword.as_str(), value) {
                (_, Json::String(target)) if REFERENCES.contains(&keyword.as_str()) => {
                    indexer.references.push((resource, target.clone()));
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
                self.index(child, format!("{pointer}/{keyword}{step}"), resource, indexer)?;
            }
        }
        Ok(())
    }

    fn is_match(&self, pattern: &str, text: &str, budget: &mut Budget) -> Result<bool> {
        budget.spend((1 + text.len()) * (1 + pattern.len() / 8))?;
        let mut patterns = self.patterns.lock().unwrap_or_else(PoisonError::into_inner);
        if !patterns.contains_key(pattern) {
            patterns.insert(pattern.to_owned(), Pattern::compile(pattern, budget)?);
        }
        patterns.get_mut(pattern).expect("it was inserted").is_match(text, budget)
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

impl<'a> Node<'a> {
    fn with(self, json: &'a Json) -> Self {
        let own = json.as_object().and_then(|object| self.schema.by_address.get(&address(object)));
        Self { json, resource: own.copied().unwrap_or(self.resource), ..self }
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
    fn bound(self, inclusive: &str, exclusive: &str, sign: i8) -> (Exact, bool) {
        let number = |keyword| Some(self.json.get(keyword)?.as_exact()?.times(sign));

        // In draft 4, the second keyword is a flag.
        let is_inclusive = self.json.get(exclusive) != Some(&Json::Bool(true));
        let first = (number(inclusive).unwrap_or(Exact::INFINITY), is_inclusive);
        number(exclusive).map(|it| (it, false)).filter(|second| *second < first).unwrap_or(first)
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
        let document = &self.schema.documents[self.schema.resources[self.resource].document];
        let draft = document.get("$schema").and_then(Json::as_str);
        Ok(Some((self.resolve(reference, budget)?, draft.is_some_and(is_recent))))
    }

    fn resolve(self, reference: &str, budget: &mut Budget) -> Result<Self> {
        budget.spend(reference.len())?;
        let Schema { resources, by_name, .. } = self.schema;
        let missing = || invalid(format!("the $ref {reference} is neither in the schema nor among its references"));
        let (url, fragment) = reference.split_once('#').unwrap_or((reference, ""));

        let mut resource = self.resource;
        if !url.is_empty() {
            let base = &resources[resource].url;
            budget.spend(64 + base.as_str().len())?;

            // Registries also match the name of a reference literally.
            let absolute = base.join(url).ok().and_then(|absolute| by_name.get(absolute.as_str()));
            resource = match absolute.or_else(|| by_name.get(url)) {
                Some(found) => *found,
                None if url.contains("://json-schema.org/") => return Ok(self.with(&ANY)),
                None => return Err(missing()),
            };
        }

        // An `$id` at the start of a document takes over from the document's name.
        let start = self.schema.at(resource, &resources[resource].pointer, budget)?.ok_or_else(missing)?;
        let fragment = percent_decode_str(fragment).decode_utf8_lossy();
        let target = if fragment.is_empty() || fragment.starts_with('/') {
            self.schema.at(resource, &format!("{}{fragment}", resources[resource].pointer), budget)?
        } else {
            self.schema.anchor(start.resource, &fragment, budget)?
        };
        target.ok_or_else(missing)
    }
}
