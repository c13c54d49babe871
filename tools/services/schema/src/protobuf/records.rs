//! Conversion between Protobuf's JSON mapping and messages with their indexes.
//!
//! The indexes are the path to the message in its file. Python counts the entry types of maps and JavaScript does not, and
//! KafkaJS writes no indexes at all. All three are read.

use std::io;

use prost::Message;
use prost_reflect::{DynamicMessage, Kind, MessageDescriptor, SerializeOptions};
use serde_json::Value;

use super::Schema;
use super::relaxation::without_mark;
use crate::framing::{Framed, read_zigzag, write_zigzag};
use crate::json::DEPTH_MAX;
use crate::{Budget, JsonStyle, Result, invalid};

impl Schema {
    pub(crate) fn encode(&self, json: &[u8], name: Option<&str>, out: &mut Vec<u8>) -> Result<()> {
        let kind = match name {
            None => self.first_message()?,
            Some(name) => {
                let pool = self.file.parent_pool();
                let qualified = format!("{}.{name}", self.file.package_name());
                let found = pool.get_message_by_name(name).or_else(|| pool.get_message_by_name(&qualified));
                let found = found.filter(|message| message.parent_file() == self.file);
                found.ok_or_else(|| invalid(format!("the schema has no message {name}")))?
            }
        };

        // The path alternates between field numbers of descriptor.proto and indexes.
        match kind.path() {
            [_, 0] => out.push(0),
            path => {
                write_zigzag(path.len() as i64 / 2, out);
                path.iter().skip(1).step_by(2).for_each(|index| write_zigzag((*index).into(), out));
            }
        }

        let message = if self.has_marks {
            let mut document = serde_json::from_slice(json).map_err(invalid)?;
            mark_enum_values(&Kind::Message(kind.clone()), &mut document);
            DynamicMessage::deserialize(kind, document).map_err(invalid)?
        } else {
            let mut input = serde_json::Deserializer::from_slice(json);
            let message = DynamicMessage::deserialize(kind, &mut input).map_err(invalid)?;
            input.end().map_err(invalid)?;
            message
        };
        out.extend(message.encode_to_vec());
        Ok(())
    }

    pub(crate) fn decode(&self, framed: &Framed<'_>, style: JsonStyle, budget: &mut Budget) -> Result<String> {
        let mut payload = framed.payload;
        let kind = match framed.header_indexes {
            Some(mut indexes) => self.read_indexes(&mut indexes),
            None => self.read_indexes(&mut payload),
        };
        let message = match kind {
            Some(kind) => DynamicMessage::decode(kind, payload),
            None => DynamicMessage::decode(self.first_message()?, framed.payload),
        };

        let mut out = Vec::new();
        let formatter = Bounded { depth: 0, has_marks: self.has_marks, budget };
        let mut serializer = serde_json::Serializer::with_formatter(&mut out, formatter);
        let options = SerializeOptions::new().use_proto_field_name(style == JsonStyle::Plain);
        message.map_err(invalid)?.serialize_with_options(&mut serializer, &options).map_err(invalid)?;
        String::from_utf8(out).map_err(invalid)
    }

    fn first_message(&self) -> Result<MessageDescriptor> {
        self.file.messages().next().ok_or_else(|| invalid("the schema has no message"))
    }

    /// Returns `None` unless `input` starts with the indexes of a message.
    fn read_indexes(&self, input: &mut &[u8]) -> Option<MessageDescriptor> {
        let count = read_zigzag(input).ok()?;
        if count == 0 {
            return self.file.messages().next();
        }
        let mut next_index = || usize::try_from(read_zigzag(input).ok()?).ok();
        let mut message = self.file.messages().nth(next_index()?)?;
        for _ in 1..u64::try_from(count).ok()? {
            let index = next_index()?;
            let is_explicit = |child: &MessageDescriptor| !child.is_map_entry();
            let counted = message.child_messages().nth(index).filter(is_explicit);
            message = counted.or_else(|| message.child_messages().filter(is_explicit).nth(index))?;
        }
        Some(message)
    }
}

/// Replaces the names of enum values in a document with those in the pool.
fn mark_enum_values(kind: &Kind, document: &mut Value) {
    match (kind, document) {
        (_, Value::Array(items)) => items.iter_mut().for_each(|item| mark_enum_values(kind, item)),
        (Kind::Enum(enumeration), Value::String(name)) if enumeration.get_value_by_name(name).is_none() => {
            if let Some(value) = enumeration.values().find(|value| without_mark(value.name()) == name) {
                value.name().clone_into(name);
            }
        }
        (Kind::Message(entry), Value::Object(members)) if entry.is_map_entry() => {
            members.values_mut().for_each(|value| mark_enum_values(&entry.map_entry_value_field().kind(), value));
        }
        (Kind::Message(message), Value::Object(members)) => {
            for (name, value) in members {
                if let Some(field) = message.get_field_by_json_name(name).or_else(|| message.get_field_by_name(name)) {
                    mark_enum_values(&field.kind(), value);
                }
            }
        }
        _ => {}
    }
}

/// Limits the output, and removes the marks of names. An `Any` is decoded while it is printed, so the decoder's limit on nesting does not cover it.
struct Bounded<'a> {
    depth: usize,
    has_marks: bool,
    budget: &'a mut Budget,
}

impl serde_json::ser::Formatter for Bounded<'_> {
    fn begin_object<W: io::Write + ?Sized>(&mut self, writer: &mut W) -> io::Result<()> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(io::Error::other(crate::Error::TooComplex));
        }
        writer.write_all(b"{")
    }

    fn end_object<W: io::Write + ?Sized>(&mut self, writer: &mut W) -> io::Result<()> {
        self.depth -= 1;
        writer.write_all(b"}")
    }

    fn write_string_fragment<W: io::Write + ?Sized>(&mut self, writer: &mut W, fragment: &str) -> io::Result<()> {
        self.budget.spend(fragment.len()).map_err(io::Error::other)?;
        let fragment = if self.has_marks { without_mark(fragment) } else { fragment };
        writer.write_all(fragment.as_bytes())
    }
}
