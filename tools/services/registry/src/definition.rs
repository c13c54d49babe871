//! The contents of a schema, apart from its id and subjects.

use corelog_schema::Format;
use corelog_schema::framing::Guid;
use md5::{Digest, Md5};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::error::{Code, Result};
use crate::subject::Subject;

pub(crate) type Object = Map<String, Value>;

/// A schema's use of another.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct Reference {
    pub(crate) name: String,
    pub(crate) subject: String,
    pub(crate) version: i32,
}

impl Reference {
    /// Returns the subject and version, for a referrer in `context`.
    pub(crate) fn target(&self, context: &str) -> (Subject, i32) {
        (Subject::parse(&self.subject, context), self.version)
    }
}

/// Two schemas of a context share an id if their definitions are equal.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Definition {
    pub(crate) format: Format,
    pub(crate) text: String,
    pub(crate) references: Vec<Reference>,
    /// Only clients interpret the metadata and the rules.
    pub(crate) metadata: Option<Object>,
    pub(crate) rule_set: Option<Object>,
}

impl Definition {
    /// Returns the MD5 of the definition. Without metadata and rules, Confluent computes the same.
    pub(crate) fn guid(&self) -> Guid {
        let mut hash = Md5::new_with_prefix(&self.text);
        for reference in &self.references {
            hash.update(&reference.name);
            hash.update(&reference.subject);
            hash.update(reference.version.to_be_bytes());
        }
        for object in [&self.metadata, &self.rule_set].into_iter().flatten() {
            hash.update(json!(object).to_string());
        }
        Guid(hash.finalize().into())
    }

    /// Returns one of the `properties` of the metadata.
    pub(crate) fn property(&self, key: &str) -> Option<&str> {
        self.metadata.as_ref()?.get("properties")?.get(key)?.as_str()
    }

    /// Adds the definition to the members of `object`, as both responses and records have it.
    pub(crate) fn describe(&self, mut object: Value) -> Value {
        object["schema"] = json!(self.text);
        if self.format != Format::Avro {
            object["schemaType"] = json!(self.format.name());
        }
        if !self.references.is_empty() {
            object["references"] = json!(self.references);
        }
        for (name, member) in [("metadata", &self.metadata), ("ruleSet", &self.rule_set)] {
            if let Some(member) = member {
                object[name] = json!(member);
            }
        }
        object
    }
}

/// A schema in the body of a request or the value of a record.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Document {
    pub(crate) id: Option<i32>,
    pub(crate) version: Option<i32>,
    pub(crate) guid: Option<String>,
    /// The GUID in base64, in records only.
    pub(crate) md5: Option<String>,
    pub(crate) deleted: Option<bool>,
    schema: Option<String>,
    schema_type: Option<String>,
    references: Option<Vec<Reference>>,
    metadata: Option<Object>,
    rule_set: Option<Object>,
    schema_tags_to_add: Option<Vec<IgnoredAny>>,
    schema_tags_to_remove: Option<Vec<IgnoredAny>>,
    propagate_schema_tags: Option<bool>,
}

impl Document {
    /// Returns whether the registry is asked to edit the tags in the schema.
    pub(crate) fn changes_tags(&self) -> bool {
        let mut edits = self.schema_tags_to_add.iter().chain(&self.schema_tags_to_remove).flatten();
        edits.next().is_some() || self.propagate_schema_tags == Some(true)
    }

    pub(crate) fn definition(&self) -> Result<Definition> {
        let format = match self.schema_type.as_deref() {
            None | Some("") => Format::Avro,
            Some(name) => Format::from_name(name)
                .ok_or_else(|| Code::InvalidSchema.with("The schemaType must be AVRO, JSON or PROTOBUF."))?,
        };
        Ok(Definition {
            format,
            text: self.schema.clone().unwrap_or_default(),
            references: self.references.clone().unwrap_or_default(),
            metadata: self.metadata.clone(),
            rule_set: self.rule_set.clone(),
        })
    }
}
