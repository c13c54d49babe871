//! The records of `_schemas`, in the JSON format that Confluent, Karapace and Redpanda share.

use base64::prelude::{BASE64_STANDARD, Engine};
use corelog_schema::framing::Guid;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::definition::{Definition, Document, Object};
use crate::subject::{DEFAULT_CONTEXT, Subject};

/// A record of `_schemas`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The key.
    pub key: Vec<u8>,
    /// The value, or `None` for a tombstone.
    pub value: Option<Vec<u8>>,
}

/// The meaning of a key. Registries spell the same key differently.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Key {
    Schema(Subject, i32),
    Config(Subject),
    Mode(Subject),
    /// Soft-deletes all versions up to the one in the value.
    DeleteSubject(Subject),
    /// Removes the soft-deleted versions of a subject or context. Only Confluent writes it.
    ClearSubject(Subject),
    /// Keeps the highest id of a context after its schema is permanently deleted. Other registries take it for a NOOP.
    HighestId(Subject),
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct KeyFields {
    keytype: String,
    subject: Option<Subject>,
    version: Option<i32>,
    highest_id_of: Option<String>,
    /// The offset at which Redpanda meant to write the record.
    seq: Option<i64>,
}

impl Key {
    /// Returns the key of the record at `offset`, and whether the record counts. `None` is a key without a meaning here.
    pub(crate) fn decode(bytes: &[u8], offset: i64) -> serde_json::Result<Option<(Self, bool)>> {
        let fields: KeyFields = serde_json::from_slice(bytes)?;
        let subject = fields.subject.unwrap_or_else(|| Subject::parse("", DEFAULT_CONTEXT));
        let key = match fields.keytype.as_str() {
            "SCHEMA" => fields.version.map(|version| Self::Schema(subject, version)),
            "CONFIG" => Some(Self::Config(subject)),
            "MODE" => Some(Self::Mode(subject)),
            "DELETE_SUBJECT" => Some(Self::DeleteSubject(subject)),
            "CLEAR_SUBJECT" => Some(Self::ClearSubject(subject)),
            "NOOP" => fields.highest_id_of.map(|context| Self::HighestId(Subject::parse("", &context))),
            _ => None,
        };
        Ok(key.map(|key| (key, fields.seq.is_none_or(|seq| seq == offset))))
    }

    /// Compaction compares bytes, so the members have Confluent's order.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let plain = |keytype: &str, subject: &Subject| {
            let subject = json!(Some(subject.to_string()).filter(|name| !name.is_empty()));
            format!(r#"{{"keytype":"{keytype}","subject":{subject},"magic":0}}"#)
        };
        let text = match self {
            Self::Schema(subject, version) => {
                format!(r#"{{"keytype":"SCHEMA","subject":{},"version":{version},"magic":1}}"#, json!(subject))
            }
            Self::Config(subject) => plain("CONFIG", subject),
            Self::Mode(subject) => plain("MODE", subject),
            Self::DeleteSubject(subject) => plain("DELETE_SUBJECT", subject),
            Self::ClearSubject(subject) => plain("CLEAR_SUBJECT", subject),
            Self::HighestId(subject) => {
                format!(r#"{{"keytype":"NOOP","highestIdOf":{},"magic":0}}"#, json!(*subject.context))
            }
        };
        text.into_bytes()
    }

    pub(crate) fn with(&self, value: &Value) -> Record {
        Record { key: self.encode(), value: Some(value.to_string().into_bytes()) }
    }
}

/// Returns a record without an effect.
pub(crate) fn noop() -> Record {
    Record { key: br#"{"keytype":"NOOP","magic":0}"#.to_vec(), value: None }
}

/// The value of a [`Key::Schema`].
#[derive(Debug)]
pub(crate) struct SchemaValue {
    pub(crate) id: i32,
    pub(crate) guid: Guid,
    pub(crate) definition: Definition,
    pub(crate) is_deleted: bool,
}

impl SchemaValue {
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, String> {
        let document: Document = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
        let definition = document.definition().map_err(|error| error.message)?;

        let md5 = document.md5.and_then(|text| BASE64_STANDARD.decode(text).ok()?.try_into().ok());
        let guid = document.guid.as_deref().and_then(Guid::parse).or(md5.map(Guid));
        Ok(Self {
            id: document.id.ok_or("the id is missing")?,
            guid: guid.unwrap_or_else(|| definition.guid()),
            definition,
            is_deleted: document.deleted == Some(true),
        })
    }

    pub(crate) fn encode(&self, subject: &Subject, version: i32) -> Record {
        let mut value = json!({"subject": subject, "version": version, "id": self.id, "deleted": self.is_deleted});
        if self.guid != self.definition.guid() {
            value["md5"] = json!(BASE64_STANDARD.encode(self.guid.0));
        }
        Key::Schema(subject.clone(), version).with(&self.definition.describe(value))
    }
}

/// Decodes the value of any other key, without null members and those that describe the record itself.
pub(crate) fn decode_object(bytes: &[u8]) -> Result<Object, String> {
    let mut object: Object = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
    object.retain(|name, value| !value.is_null() && !["subject", "offset", "ts"].contains(&name.as_str()));
    Ok(object)
}
