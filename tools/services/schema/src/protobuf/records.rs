//! Conversion between Protobuf's JSON mapping and messages with their indexes.
//!
//! KafkaJS writes no indexes. Such a record is read as the first message.

use std::io;

use prost::Message;
use prost_reflect::{DynamicMessage, Kind, MessageDescriptor, ReflectMessage, SerializeOptions};
use serde_json::{Number, Value};

use super::Schema;
use super::indexes::{read_indexes, write_indexes};
use super::relaxation::{without_mark, without_marks};
use crate::framing::Framed;
use crate::json::{DEPTH_MAX, exact_integer};
use crate::{Budget, JsonStyle, Result, invalid};

const ANY: &str = "google.protobuf.Any";
/// The fields of a type that are visited in one step of the budget.
const FIELDS_PER_STEP: usize = 4;
/// The steps charged for the punctuation and the zero value of a member.
const MEMBER_STEPS: usize = 8;

impl Schema {
    pub(crate) fn encode(&self, json: &[u8], name: Option<&str>, budget: &mut Budget, out: &mut Vec<u8>) -> Result<()> {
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

        write_indexes(&kind, out);

        let message = self.deserialize(kind, json, budget)?;
        check_required(&message, budget)?;
        out.extend(message.encode_to_vec());
        Ok(())
    }

    fn deserialize(&self, kind: MessageDescriptor, json: &[u8], budget: &mut Budget) -> Result<DynamicMessage> {
        // Most documents need no adaptation.
        if !self.has_marks {
            let mut input = serde_json::Deserializer::from_slice(json);
            if let Ok(message) = DynamicMessage::deserialize(kind.clone(), &mut input) {
                return input.end().map(|()| message).map_err(invalid);
            }
        }

        let mut document = serde_json::from_slice(json).map_err(invalid)?;
        adapt(&Kind::Message(kind.clone()), &mut document, budget)?;
        DynamicMessage::deserialize(kind, document).map_err(invalid)
    }

    pub(crate) fn decode(&self, framed: &Framed<'_>, style: JsonStyle, budget: &mut Budget) -> Result<String> {
        let mut payload = framed.payload;
        let kind = match framed.header_indexes {
            Some(mut indexes) => read_indexes(self, &mut indexes),
            None => read_indexes(self, &mut payload),
        };
        let message = match kind {
            Some(kind) => DynamicMessage::decode(kind, payload),
            None => DynamicMessage::decode(self.first_message()?, framed.payload),
        };
        let message = message.map_err(invalid)?;

        // Zero values can multiply the size of a record. If they exceed the budget, it is printed without them.
        let options = SerializeOptions::new().use_proto_field_name(style == JsonStyle::Plain);
        if style == JsonStyle::Standard {
            let formatter = Bounded {
                depth: 0,
                has_marks: self.has_marks,
                object_steps: self.fields_max() / FIELDS_PER_STEP,
                member_steps: MEMBER_STEPS,
                budget: &mut Budget::for_record(framed.payload.len()),
            };
            if let Ok(json) = formatter.print(&message, &options.clone().skip_default_fields(false)) {
                return Ok(json);
            }
        }
        Bounded { depth: 0, has_marks: self.has_marks, object_steps: 0, member_steps: 0, budget }
            .print(&message, &options)
    }

    fn fields_max(&self) -> usize {
        *self.fields_max.get_or_init(|| {
            let messages = self.file.parent_pool().all_messages();
            messages.map(|message| message.fields().len() + message.extensions().len()).max().unwrap_or(0)
        })
    }

    fn first_message(&self) -> Result<MessageDescriptor> {
        self.file.messages().next().ok_or_else(|| invalid("the schema has no message"))
    }
}

/// Checks that a message and all messages in it have their required fields. Other runtimes cannot read it otherwise.
fn check_required(message: &DynamicMessage, budget: &mut Budget) -> Result<()> {
    let kind = message.descriptor();
    budget.enter()?;
    budget.spend(kind.fields().len() / FIELDS_PER_STEP)?;
    if let Some(field) = kind.fields().find(|field| field.is_required() && !message.has_field(field)) {
        return Err(invalid(format!("the required field {} is missing", without_marks(field.full_name()))));
    }

    let extensions = message.extensions().map(|(_, value)| value);
    for value in message.fields().map(|(_, value)| value).chain(extensions) {
        let items = value.as_list().unwrap_or(std::slice::from_ref(value));
        let map_values = value.as_map().into_iter().flat_map(|map| map.values());
        for child in items.iter().chain(map_values).filter_map(prost_reflect::Value::as_message) {
            check_required(child, budget)?;
        }
    }

    if kind.full_name() == ANY
        && let [Some(url), Some(value)] = ["type_url", "value"].map(|name| message.get_field_by_name(name))
        && let Some(packed) = url.as_str().and_then(|url| packed_type(&kind, url))
        && let Some(bytes) = value.as_bytes()
    {
        budget.spend(bytes.len())?;
        check_required(&DynamicMessage::decode(packed, bytes.clone()).map_err(invalid)?, budget)?;
    }
    budget.leave();
    Ok(())
}

/// Returns the type that the URL in an `Any` names.
fn packed_type(any: &MessageDescriptor, url: &str) -> Option<MessageDescriptor> {
    any.parent_pool().get_message_by_name(url.rsplit_once('/')?.1)
}

/// Replaces the names of fields and enum values in a document with those in the pool, and [coerces](coerce) its scalars.
fn adapt(kind: &Kind, document: &mut Value, budget: &mut Budget) -> Result<()> {
    if let Some(coerced) = coerce(kind, document) {
        *document = coerced;
        return Ok(());
    }

    match (kind, document) {
        (_, Value::Array(items)) => items.iter_mut().try_for_each(|item| adapt(kind, item, budget))?,
        (Kind::Enum(enumeration), Value::String(name)) if enumeration.get_value_by_name(name).is_none() => {
            budget.spend(enumeration.values().len() / FIELDS_PER_STEP)?;
            if let Some(value) = enumeration.values().find(|value| without_mark(value.name()) == name) {
                value.name().clone_into(name);
            }
        }
        // These hold arbitrary JSON, whose keys may happen to be the names of their fields.
        (Kind::Message(message), _) if message.parent_file().name() == "google/protobuf/struct.proto" => {}
        (Kind::Message(entry), Value::Object(members)) if entry.is_map_entry() => {
            members.values_mut().try_for_each(|value| adapt(&entry.map_entry_value_field().kind(), value, budget))?;
        }
        (Kind::Message(message), Value::Object(members)) => {
            let packed = match members.get("@type") {
                Some(Value::String(url)) if message.full_name() == ANY => packed_type(message, url),
                _ => None,
            };
            let message = packed.as_ref().unwrap_or(message);

            for (mut name, mut value) in std::mem::take(members) {
                let mut field = message.get_field_by_json_name(&name).or_else(|| message.get_field_by_name(&name));
                if field.is_none() {
                    budget.spend(message.fields().len() / FIELDS_PER_STEP)?;
                    field = message.fields().find(|field| without_mark(field.name()) == name);
                    name = field.as_ref().map_or(name, |field| field.name().to_owned());
                }
                if let Some(field) = field {
                    adapt(&field.kind(), &mut value, budget)?;
                }
                members.insert(name, value);
            }
        }
        _ => {}
    }
    Ok(())
}

/// Converts a scalar that Java's `JsonFormat` (4.33) accepts to the form that the library requires.
fn coerce(kind: &Kind, scalar: &Value) -> Option<Value> {
    match (kind, scalar) {
        (Kind::Message(wrapper), _) if wrapper.parent_file().name() == "google/protobuf/wrappers.proto" => {
            let wrapped = wrapper.get_field(1)?.kind();
            if wrapped.as_message().is_some() { None } else { coerce(&wrapped, scalar) }
        }
        (Kind::Bool, Value::String(text)) => text.parse().ok().map(Value::Bool),
        (Kind::String, Value::Bool(_) | Value::Number(_)) => Some(Value::String(scalar.to_string())),
        // The library refuses 3.4028235e38, the usual spelling of the largest float, which is slightly above it.
        (Kind::Float, Value::Number(number)) => Number::from_f64(f64::from(number.as_f64()? as f32)).map(Value::Number),
        (Kind::Message(_) | Kind::Bool | Kind::String | Kind::Bytes | Kind::Float | Kind::Double, _) => None,

        // Integers and enums remain.
        (_, Value::Number(number)) => exact_integer(number.as_f64()?).map(Value::from),
        (_, Value::String(text)) => exact_integer(text.parse().ok()?).map(Value::from),
        _ => None,
    }
}

/// Limits the output, and removes the marks of names. An `Any` is decoded while it is printed, so the decoder's limit on nesting does not cover it.
struct Bounded<'a> {
    depth: usize,
    has_marks: bool,
    /// The steps charged for each object and for each member, besides their strings.
    object_steps: usize,
    member_steps: usize,
    budget: &'a mut Budget,
}

impl Bounded<'_> {
    fn print(self, message: &DynamicMessage, options: &SerializeOptions) -> Result<String> {
        let mut serializer = serde_json::Serializer::with_formatter(Vec::new(), self);
        message.serialize_with_options(&mut serializer, options).map_err(invalid)?;
        String::from_utf8(serializer.into_inner()).map_err(invalid)
    }
}

impl serde_json::ser::Formatter for Bounded<'_> {
    fn begin_object<W: io::Write + ?Sized>(&mut self, writer: &mut W) -> io::Result<()> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(io::Error::other(crate::Error::TooComplex));
        }
        self.budget.spend(self.object_steps).map_err(io::Error::other)?;
        writer.write_all(b"{")
    }

    fn end_object_key<W: io::Write + ?Sized>(&mut self, _: &mut W) -> io::Result<()> {
        self.budget.spend(self.member_steps).map_err(io::Error::other)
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
