//! The requests of the REST API.

use corelog_schema::framing::SchemaId;
use corelog_schema::{Budget, Dependency, Format, Schema, Validation};
use http::Method;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use crate::{Error, Result};

/// Limits on the references of a schema, direct and indirect.
const REFERENCES_MAX: usize = 1_000;
const REFERENCE_DEPTH_MAX: usize = 100;
const REFERENCE_BYTES_MAX: usize = 8 << 20;
const SUBJECT_NOT_FOUND: u64 = 40401;

/// Carries requests to a registry.
pub trait Transport {
    /// Returns the status and body of the response. `path` starts with a slash, and `body` is JSON or empty.
    ///
    /// # Errors
    /// If there is no response.
    fn send(&mut self, method: Method, path: &str, body: &str) -> Result<(u16, Vec<u8>)>;
}

/// A schema's use of a version of another subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reference {
    /// The Avro type name, Protobuf import path or JSON Schema URL.
    pub name: String,
    /// The subject.
    pub subject: String,
    /// Its version.
    pub version: i32,
}

/// A schema as a registry stores it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Definition {
    /// The language.
    pub format: Format,
    /// The schema, without its references.
    pub text: String,
    /// Its direct references.
    pub references: Vec<Reference>,
}

impl Definition {
    fn parse(json: &Value) -> Result<Self> {
        let name = json["schemaType"].as_str().unwrap_or(Format::Avro.name());
        let format = Format::from_name(name).ok_or_else(|| Error::Protocol(format!("unknown schema type {name}")))?;

        let mut references = Vec::new();
        for entry in json["references"].as_array().into_iter().flatten() {
            let version = number(&entry["version"])?;
            references.push(Reference { name: text(&entry["name"])?, subject: text(&entry["subject"])?, version });
        }
        Ok(Self { format, text: text(&json["schema"])?, references })
    }

    /// Returns the fields `schemaType`, `schema` and `references`.
    pub fn to_json(&self) -> Value {
        let reference = |it: &Reference| json!({"name": it.name, "subject": it.subject, "version": it.version});
        let references: Vec<_> = self.references.iter().map(reference).collect();
        json!({"schemaType": self.format.name(), "schema": self.text, "references": references})
    }
}

/// A version of a subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version {
    /// The number within the subject, from 1.
    pub number: i32,
    /// The schema's id.
    pub id: i32,
    /// The schema.
    pub definition: Definition,
}

impl Version {
    fn parse(json: &Value) -> Result<Self> {
        Ok(Self { number: number(&json["version"])?, id: number(&json["id"])?, definition: Definition::parse(json)? })
    }
}

fn text(json: &Value) -> Result<String> {
    json.as_str().map(str::to_owned).ok_or_else(|| Error::Protocol("a string is missing".to_owned()))
}

fn number(json: &Value) -> Result<i32> {
    let number = json.as_i64().and_then(|number| number.try_into().ok());
    number.ok_or_else(|| Error::Protocol("a number is missing".to_owned()))
}

fn list<T>(json: &Value, item: fn(&Value) -> Result<T>) -> Result<Vec<T>> {
    json.as_array().ok_or_else(|| Error::Protocol("a list is missing".to_owned()))?.iter().map(item).collect()
}

fn subject_path(subject: &str) -> String {
    format!("/subjects/{}", utf8_percent_encode(subject, NON_ALPHANUMERIC))
}

/// Puts a reference's subject in the context of the subject that refers to it, unless it names one.
fn qualify(subject: &str, parent: &str) -> String {
    match parent.strip_prefix(":.").and_then(|rest| rest.split_once(':')) {
        Some((context, _)) if !subject.starts_with(":.") => format!(":.{context}:{subject}"),
        Some(_) | None => subject.to_owned(),
    }
}

/// The requests of the API. Each fails if the registry is unreachable or refuses it.
pub struct Client<'a>(pub &'a mut dyn Transport);

impl Client<'_> {
    fn call(&mut self, method: Method, path: &str, body: &str) -> Result<Value> {
        let (status, body) = self.0.send(method, path, body)?;
        let json = serde_json::from_slice::<Value>(&body);
        if (200..300).contains(&status) {
            return json.map_err(|error| Error::Protocol(error.to_string()));
        }

        let json = json.unwrap_or_default();
        let message = json["message"].as_str().unwrap_or("the request was refused").trim_end_matches('.').to_owned();
        Err(Error::Rejected { status, code: json["error_code"].as_u64().unwrap_or(0), message })
    }

    fn get(&mut self, path: &str) -> Result<Value> {
        self.call(Method::GET, path, "")
    }

    /// Returns the sorted names of the subjects that are not deleted.
    pub fn subjects(&mut self) -> Result<Vec<String>> {
        let mut subjects = list(&self.get("/subjects")?, text)?;
        subjects.sort();
        Ok(subjects)
    }

    /// Returns the numbers of a subject's versions.
    pub fn versions(&mut self, subject: &str) -> Result<Vec<i32>> {
        list(&self.get(&format!("{}/versions", subject_path(subject)))?, number)
    }

    /// Returns a version of a subject, by default the latest.
    pub fn version(&mut self, subject: &str, number: Option<i32>) -> Result<Version> {
        let version = number.map_or("latest".to_owned(), |number| number.to_string());
        Version::parse(&self.get(&format!("{}/versions/{version}", subject_path(subject)))?)
    }

    /// Returns the schema with this number in the context of the registry's URL.
    pub fn schema(&mut self, id: i32) -> Result<Definition> {
        Definition::parse(&self.get(&format!("/schemas/ids/{id}"))?)
    }

    /// Returns the subjects that have the schema with this number in a version that is not deleted.
    pub fn subjects_of(&mut self, id: i32) -> Result<Vec<String>> {
        list(&self.get(&format!("/schemas/ids/{id}/subjects"))?, text)
    }

    /// Returns the schema of a record. Each context has its own ids, so the registry looks for the one that has `subject`.
    pub(crate) fn definition(&mut self, id: SchemaId, subject: &str) -> Result<Definition> {
        let subject = utf8_percent_encode(subject, NON_ALPHANUMERIC);
        Definition::parse(&match id {
            SchemaId::Id(id) => self.get(&format!("/schemas/ids/{id}?subject={subject}"))?,
            SchemaId::Guid(guid) => self.get(&format!("/schemas/guids/{guid}"))?,
        })
    }

    /// Registers a schema, unless the subject has it. Returns its version.
    pub fn register(&mut self, subject: &str, definition: &Definition, normalize: bool) -> Result<Version> {
        let path = subject_path(subject);
        let body = definition.to_json().to_string();
        let response = self.call(Method::POST, &format!("{path}/versions?normalize={normalize}"), &body)?;

        // Older registries respond with only the id.
        Version::parse(&response)
            .or_else(|_| Version::parse(&self.call(Method::POST, &format!("{path}?normalize={normalize}"), &body)?))
    }

    /// Returns the reasons why the subject's compatibility level refuses a schema. There are none if it would be accepted.
    pub fn check(&mut self, subject: &str, definition: &Definition) -> Result<Vec<String>> {
        let path = format!("/compatibility{}/versions?verbose=true", subject_path(subject));
        let response = match self.call(Method::POST, &path, &definition.to_json().to_string()) {
            Err(Error::Rejected { code: SUBJECT_NOT_FOUND, .. }) => return Ok(Vec::new()),
            response => response?,
        };

        match (response["is_compatible"].as_bool(), list(&response["messages"], text)) {
            (Some(true), _) => Ok(Vec::new()),
            (Some(false), Ok(reasons)) if !reasons.is_empty() => Ok(reasons),
            (Some(false), _) => Ok(vec!["the registry gives no reason".to_owned()]),
            (None, _) => Err(Error::Protocol("is_compatible is missing".to_owned())),
        }
    }

    /// Deletes one version or all. A permanent delete must follow a soft one. Returns the deleted versions.
    pub fn delete(&mut self, subject: &str, version: Option<i32>, is_permanent: bool) -> Result<Vec<i32>> {
        let version_path = version.map(|number| format!("/versions/{number}")).unwrap_or_default();
        let path = format!("{}{version_path}?permanent={is_permanent}", subject_path(subject));
        let response = self.call(Method::DELETE, &path, "")?;
        if version.is_some() { Ok(vec![number(&response)?]) } else { list(&response, number) }
    }

    /// Loads the references of a schema and parses it. `subject` gives their context, and may be empty.
    pub fn compile(&mut self, subject: &str, definition: &Definition) -> Result<Schema> {
        let mut loaded = Loaded::default();
        self.load_references(subject, definition, 0, &mut loaded)?;

        let budget = &mut Budget::default();
        Ok(Schema::parse(definition.format, &definition.text, &loaded.dependencies, Validation::Lenient, budget)?)
    }

    fn load_references(&mut self, subject: &str, from: &Definition, depth: usize, loaded: &mut Loaded) -> Result<()> {
        for reference in &from.references {
            let reference = Reference { subject: qualify(&reference.subject, subject), ..reference.clone() };
            if loaded.references.contains(&reference) {
                continue;
            }
            if depth == REFERENCE_DEPTH_MAX
                || loaded.references.len() == REFERENCES_MAX
                || loaded.bytes > REFERENCE_BYTES_MAX
            {
                return Err(corelog_schema::Error::TooComplex.into());
            }
            loaded.references.push(reference.clone());

            // Records can outlive the versions to which their schema refers.
            let path = format!("{}/versions/{}?deleted=true", subject_path(&reference.subject), reference.version);
            let definition = Definition::parse(&self.get(&path)?)?;
            loaded.bytes += definition.text.len();
            self.load_references(&reference.subject, &definition, depth + 1, loaded)?;
            loaded.dependencies.push(Dependency { name: reference.name, text: definition.text });
        }
        Ok(())
    }
}

/// The state of a walk over references.
#[derive(Default)]
struct Loaded {
    /// All that were seen, which ends a cycle.
    references: Vec<Reference>,
    /// Each after those that it needs.
    dependencies: Vec<Dependency>,
    bytes: usize,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Responds to each path with the result of a function.
    struct Scripted<F>(F);

    impl<F: FnMut(&str) -> (u16, Value)> Transport for Scripted<F> {
        fn send(&mut self, _: Method, path: &str, _: &str) -> Result<(u16, Vec<u8>)> {
            let (status, body) = self.0(path);
            Ok((status, body.to_string().into_bytes()))
        }
    }

    fn referring_to(subject: &str, version: i32) -> Definition {
        let references = vec![Reference { name: "n".to_owned(), subject: subject.to_owned(), version }];
        Definition { format: Format::Json, text: "{}".to_owned(), references }
    }

    #[test]
    fn an_endless_chain_of_references_is_refused() {
        let mut requests = 0;
        let mut registry = Scripted(|_: &str| {
            requests += 1;
            (200, referring_to("s", requests).to_json())
        });
        let error = Client(&mut registry).compile("", &referring_to("s", 0)).unwrap_err();
        assert_eq!((error, requests as usize), (corelog_schema::Error::TooComplex.into(), REFERENCE_DEPTH_MAX));
    }

    #[test]
    fn a_cycle_is_loaded_once_and_in_the_context_of_its_subject() {
        let mut paths = Vec::new();
        let mut registry = Scripted(|path: &str| {
            paths.push(path.to_owned());
            (200, referring_to("a/b", 1).to_json())
        });
        Client(&mut registry).compile(":.c:s", &referring_to("a/b", 1)).unwrap();
        assert_eq!(paths, ["/subjects/%3A%2Ec%3Aa%2Fb/versions/1?deleted=true"]);
    }

    /// Karapace 6.2 responds to a registration with only the id.
    #[test]
    fn a_missing_version_is_looked_up() {
        let mut registry = Scripted(|path: &str| match path {
            "/subjects/s/versions?normalize=false" => (200, json!({"id": 7})),
            "/subjects/s?normalize=false" => (200, json!({"id": 7, "version": 2, "schema": "\"int\""})),
            _ => (404, Value::Null),
        });
        let version = Client(&mut registry).register("s", &referring_to("t", 1), false).unwrap();
        assert_eq!((version.id, version.number, version.definition.format), (7, 2, Format::Avro));
    }
}
