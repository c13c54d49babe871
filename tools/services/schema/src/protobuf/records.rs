//! Conversion between Protobuf's JSON mapping and messages with their indexes.
//!
//! KafkaJS writes no indexes. Such a record is read as the first message.

use std::io;

use prost::Message;
use prost::encoding::{WireType, decode_key, decode_varint};
use prost_reflect::{DynamicMessage, Kind, MessageDescriptor, ReflectMessage, SerializeOptions};
use serde_json::{Number, Value};

use super::Schema;
use super::indexes::{read_indexes, write_indexes};
use super::relaxation::{without_mark, without_marks};
use crate::framing::Framed;
use crate::json::{DEPTH_MAX, exact_integer};
use crate::tree_memory::TreeMemory;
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

        let mut document = serde_json::from_slice(json).map_err(invalid)?;
        adapt(&Kind::Message(kind.clone()), &mut document, budget)?;
        let message = DynamicMessage::deserialize(kind, document).map_err(invalid)?;

        check_required(&message, budget)?;
        out.extend(message.encode_to_vec());
        Ok(())
    }

    pub(crate) fn decode(&self, framed: &Framed<'_>, style: JsonStyle, budget: &mut Budget) -> Result<String> {
        let mut payload = framed.payload;
        let kind = match framed.header_indexes {
            Some(mut indexes) => read_indexes(self, &mut indexes),
            None => read_indexes(self, &mut payload),
        };
        let (kind, payload) = match kind {
            Some(kind) => (kind, payload),
            None => (self.first_message()?, framed.payload),
        };

        let mut memory = TreeMemory::default();
        reserve_message(Some(&kind), &mut &payload[..], budget, &mut memory)?;
        let message = DynamicMessage::decode(kind, payload).map_err(invalid)?;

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

/// Reserves the memory for decoding a message, or a group up to its end. An unknown group has no `kind`.
fn reserve_message(
    kind: Option<&MessageDescriptor>,
    input: &mut &[u8],
    budget: &mut Budget,
    memory: &mut TreeMemory,
) -> Result<()> {
    budget.enter()?;
    memory.reserve_objects(1)?;
    let any = kind.filter(|kind| kind.full_name() == ANY);
    let mut packed = None;

    while !input.is_empty() {
        let (number, wire_type) = decode_key(input).map_err(invalid)?;
        let field = kind.and_then(|kind| field_kind(kind, number));
        memory.reserve_values(1)?;

        match wire_type {
            WireType::Varint => _ = decode_varint(input).map_err(invalid)?,
            WireType::ThirtyTwoBit => _ = take(input, 4)?,
            WireType::SixtyFourBit => _ = take(input, 8)?,
            WireType::StartGroup => reserve_message(field.as_ref().and_then(Kind::as_message), input, budget, memory)?,
            WireType::EndGroup => break,
            WireType::LengthDelimited => {
                let length = decode_varint(input).map_err(invalid)?;
                let mut contents = take(input, length)?;
                match (field, any) {
                    (Some(Kind::Message(child)), _) => reserve_message(Some(&child), &mut contents, budget, memory)?,
                    (Some(Kind::String), Some(any)) => packed = packed_type(any, &String::from_utf8_lossy(contents)),
                    (Some(Kind::Bytes), Some(_)) => match &packed {
                        Some(packed) => reserve_message(Some(packed), &mut contents, budget, memory)?,
                        // The type may follow. A nested message takes at least two bytes.
                        None => memory.reserve_objects(contents.len() / 2)?,
                    },
                    (None | Some(Kind::String | Kind::Bytes), _) => {}
                    (Some(scalar), _) => memory.reserve_values(count_scalars(&scalar, contents))?,
                }
            }
        }
    }
    budget.leave();
    Ok(())
}

fn field_kind(message: &MessageDescriptor, number: u32) -> Option<Kind> {
    match message.get_field(number) {
        Some(field) => Some(field.kind()),
        None => Some(message.get_extension(number)?.kind()),
    }
}

fn take<'a>(input: &mut &'a [u8], length: u64) -> Result<&'a [u8]> {
    input.split_off(..length as usize).ok_or_else(|| invalid("the message is truncated"))
}

/// Returns the number of values in a packed repeated field.
fn count_scalars(kind: &Kind, contents: &[u8]) -> usize {
    match kind.wire_type() {
        WireType::ThirtyTwoBit => contents.len() / 4,
        WireType::SixtyFourBit => contents.len() / 8,
        // Only the last byte of a varint has no continuation bit.
        _ => contents.iter().filter(|byte| **byte < 0x80).count(),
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
    if let Some(coerced) = coerce(kind, document)? {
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
///
/// # Errors
/// The library would store another number; see `findings/prost-reflect-clamped-numbers.sh`.
fn coerce(kind: &Kind, scalar: &Value) -> Result<Option<Value>> {
    let coerced = match (kind, scalar) {
        (Kind::Message(wrapper), _) if wrapper.parent_file().name() == "google/protobuf/wrappers.proto" => {
            match wrapper.get_field(1).map(|field| field.kind()) {
                None | Some(Kind::Message(_)) => None,
                Some(wrapped) => coerce(&wrapped, scalar)?,
            }
        }
        (Kind::Bool, Value::String(text)) => text.parse().ok().map(Value::Bool),
        (Kind::Message(_) | Kind::Bool | Kind::Bytes, _) => None,

        // The library refuses 3.4028235e38, the usual spelling of the largest float, which is slightly above it.
        (Kind::Float, Value::Number(number)) => {
            number.as_f64().and_then(|it| Number::from_f64(f64::from(it as f32))).map(Value::Number)
        }
        (Kind::Float | Kind::Double, Value::String(text)) if overflows(kind, text) => {
            return Err(invalid("a floating-point number is out of range"));
        }
        (Kind::Float | Kind::Double, _) => None,

        (_, Value::Number(number)) if may_be_rounded(number) => {
            return Err(invalid(format!("{number} may have lost digits; send them all in a string")));
        }
        (Kind::String, Value::Bool(_) | Value::Number(_)) => Some(Value::String(scalar.to_string())),
        (Kind::String, _) => None,

        // Integers and enums remain.
        (_, Value::Number(number)) => number.as_f64().and_then(exact_integer).map(Value::from),
        (_, Value::String(text)) if text.len() <= f64::DIGITS as usize => {
            text.parse().ok().and_then(exact_integer).map(Value::from)
        }
        _ => None,
    };
    Ok(coerced)
}

/// Returns whether `text` is a finite number that is too large for a float or double.
fn overflows(kind: &Kind, text: &str) -> bool {
    let is_infinite = match kind {
        Kind::Float => text.parse().is_ok_and(f32::is_infinite),
        _ => text.parse().is_ok_and(f64::is_infinite),
    };
    is_infinite && text.bytes().any(|byte| byte.is_ascii_digit())
}

/// Returns whether parsing may have changed the integer part of a number.
fn may_be_rounded(number: &Number) -> bool {
    number.is_f64() && number.as_f64().is_some_and(|it| exact_integer(it.trunc()).is_none())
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
