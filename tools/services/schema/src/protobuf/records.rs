//! Conversion between Protobuf's JSON mapping and messages with their indexes.
//!
//! The indexes are the path to the message in its file. Python counts the entry types of maps and JavaScript does not, and
//! KafkaJS writes no indexes at all. All three are read.

use std::io;

use prost::Message;
use prost_reflect::{DynamicMessage, MessageDescriptor, SerializeOptions};

use super::Schema;
use crate::framing::{Framed, read_zigzag, write_zigzag};
use crate::json::DEPTH_MAX;
use crate::{Budget, Result, invalid};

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

        let mut input = serde_json::Deserializer::from_slice(json);
        let message = DynamicMessage::deserialize(kind, &mut input).map_err(invalid)?;
        input.end().map_err(invalid)?;
        out.extend(message.encode_to_vec());
        Ok(())
    }

    pub(crate) fn decode(&self, framed: &Framed<'_>, budget: &mut Budget) -> Result<String> {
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
        let mut serializer = serde_json::Serializer::with_formatter(&mut out, Bounded { depth: 0, budget });
        let options = SerializeOptions::new().use_proto_field_name(true);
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

/// Limits the output. An `Any` is decoded while it is printed, so the decoder's limit on nesting does not cover it.
struct Bounded<'a> {
    depth: usize,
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
        writer.write_all(fragment.as_bytes())
    }
}
