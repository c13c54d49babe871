//! Conversion between JSON and Avro's binary encoding.
//!
//! The JSON is that of the Avro specification, with bytes as characters up to U+00FF and a union as `{"TYPE": value}`. Input
//! may omit any wrapper or default. With [`JsonStyle::Plain`], a union of null and one type is not wrapped.
//!
//! If the whole schema is `bytes`, Confluent's serializers write them without their length.

use serde_json::Number;

use super::{Body, Primitive, Schema, Type};
use crate::framing::{read_zigzag, write_zigzag};
use crate::json::{Json, Object, exact_integer};
use crate::tree_memory::TreeMemory;
use crate::{Budget, Error, JsonStyle, Result, invalid};

pub(crate) fn encode(
    schema: &Schema,
    value: &Json,
    style: JsonStyle,
    budget: &mut Budget,
    out: &mut Vec<u8>,
) -> Result<()> {
    if let Type::Primitive(Primitive::Bytes, _) = schema.root
        && let Some(bytes) = latin1(value)
    {
        out.extend(bytes);
        return Ok(());
    }
    Encoder { schema, style, budget, out }.value(&schema.root, value)
}

pub(crate) fn decode(schema: &Schema, input: &[u8], style: JsonStyle, budget: &mut Budget) -> Result<String> {
    if let Type::Primitive(Primitive::Bytes, _) = schema.root {
        return Ok(Json::String(input.iter().copied().map(char::from).collect()).to_string());
    }

    let mut decoder = Decoder { schema, style, budget, memory: TreeMemory::default(), input };
    let value = decoder.value(&schema.root)?;
    match decoder.input.len() {
        0 => Ok(value.to_string()),
        extra => Err(invalid(format!("{extra} bytes follow the end of the value"))),
    }
}

/// Returns whether the branch of a union is evident from its value.
fn is_simple(branches: &[Type]) -> bool {
    matches!(branches, [_] | [Type::Primitive(Primitive::Null, _), _] | [_, Type::Primitive(Primitive::Null, _)])
}

/// What a branch of a union does to a number, in the order of preference.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Fit {
    Unchanged,
    /// 1.0 becomes 1.
    Respelled,
    RoundedToDouble,
    RoundedToFloat,
}

impl Fit {
    fn of(number: &Number, branch: &Type) -> Self {
        let Type::Primitive(primitive, _) = branch else { return Self::Unchanged };
        let Some(double) = number.as_f64() else { return Self::Unchanged };
        let is_double = number.as_i128().is_none_or(|integer| integer == double as i128);
        // No float equals 0.1, but one is printed that way.
        let is_float = || is_double && (double as f32).to_string().parse() == Ok(double);

        match primitive {
            Primitive::Int | Primitive::Long if number.is_f64() => Self::Respelled,
            Primitive::Double if !is_double => Self::RoundedToDouble,
            Primitive::Float if !is_float() => Self::RoundedToFloat,
            _ => Self::Unchanged,
        }
    }
}

struct Encoder<'a> {
    schema: &'a Schema,
    style: JsonStyle,
    budget: &'a mut Budget,
    out: &'a mut Vec<u8>,
}

impl Encoder<'_> {
    fn value(&mut self, kind: &Type, value: &Json) -> Result<()> {
        self.budget.enter()?;
        let result = self.try_value(kind, value);
        self.budget.leave();
        result?.ok_or_else(|| invalid(format!("expected {}, found {}", self.schema.name_of(kind), value.summary())))
    }

    /// Returns `None` if the value has another type.
    fn try_value(&mut self, kind: &Type, value: &Json) -> Result<Option<()>> {
        self.budget.spend(value.as_str().map_or(0, str::len))?;
        match (kind, value) {
            (Type::Primitive(primitive, _), _) => return Ok(self.primitive(*primitive, value)),
            (Type::Array(item, _), Json::Array(items)) => {
                self.start_block(items.len());
                for (index, value) in items.iter().enumerate() {
                    self.value(item, value).map_err(|error| error.at(format_args!("item {index}")))?;
                }
                self.out.push(0);
            }
            (Type::Map(item, _), Json::Object(members)) => {
                self.start_block(members.len());
                for (key, value) in members.iter() {
                    self.budget.spend(key.len())?;
                    self.bytes(key.as_bytes());
                    self.value(item, value).map_err(|error| error.at(key))?;
                }
                self.out.push(0);
            }
            (Type::Union(branches), _) => self.union(branches, value)?,
            (Type::Named(index), _) => return self.named(&self.schema.definitions[*index].body, value),
            (Type::Array(..) | Type::Map(..), _) => return Ok(None),
        }
        Ok(Some(()))
    }

    fn primitive(&mut self, primitive: Primitive, value: &Json) -> Option<()> {
        let float = || value.as_f64().or_else(|| value.as_str()?.parse().ok().filter(|it: &f64| !it.is_finite()));
        let integer = || value.as_i64().or_else(|| exact_integer(value.as_f64()?));
        match (primitive, value) {
            (Primitive::Null, Json::Null) => {}
            (Primitive::Boolean, Json::Bool(value)) => self.out.push(u8::from(*value)),
            (Primitive::Int, _) => write_zigzag(i32::try_from(integer()?).ok()?.into(), self.out),
            (Primitive::Long, _) => write_zigzag(integer()?, self.out),
            (Primitive::Float, _) => self.out.extend((float()? as f32).to_le_bytes()),
            (Primitive::Double, _) => self.out.extend(float()?.to_le_bytes()),
            (Primitive::Bytes, _) => self.bytes(&latin1(value)?),
            (Primitive::String, _) => self.bytes(value.as_str()?.as_bytes()),
            (Primitive::Null | Primitive::Boolean, _) => return None,
        }
        Some(())
    }

    fn named(&mut self, body: &Body, value: &Json) -> Result<Option<()>> {
        match (body, value) {
            (Body::Record { fields, .. }, Json::Object(members)) => {
                self.budget.spend(members.len())?;
                if let Some(unknown) = members.keys().find(|name| !fields.contains_key(*name)) {
                    return Err(invalid(format!("the schema has no field {unknown}")));
                }
                for (name, field) in fields {
                    let value = members.get(name).or(field.default.as_ref());
                    let value = value.ok_or_else(|| invalid(format!("the field {name} is missing")))?;
                    self.value(&field.kind, value).map_err(|error| error.at(name))?;
                }
                Ok(Some(()))
            }
            (Body::Enum { symbols, .. }, Json::String(symbol)) => {
                Ok(symbols.get_index_of(symbol).map(|index| write_zigzag(index as i64, self.out)))
            }
            (Body::Fixed { size }, _) => Ok(latin1(value).filter(|it| it.len() == *size).map(|it| self.out.extend(it))),
            (Body::Record { .. } | Body::Enum { .. }, _) => Ok(None),
        }
    }

    /// Tries the form that [`Decoder`] would have written first, so that its output converts back to the same bytes.
    fn union(&mut self, branches: &[Type], value: &Json) -> Result<()> {
        self.budget.spend(branches.len())?;
        let mut candidates: Vec<_> = (0..branches.len()).map(|index| (index, value)).collect();
        if let Json::Number(number) = value
            && !is_simple(branches)
        {
            candidates.sort_by_cached_key(|(index, _)| Fit::of(number, &branches[*index]));
        }
        if let Some((name, inner)) = value.as_object().filter(|it| it.len() == 1).and_then(Object::first)
            && let Some(index) = branches.iter().position(|branch| self.schema.name_of(branch) == name)
        {
            let is_unwrapped = self.style == JsonStyle::Plain && is_simple(branches);
            candidates.insert(if is_unwrapped { branches.len() } else { 0 }, (index, inner));
        }

        let start = self.out.len();
        let mut failure = invalid(format!("no branch of the union matches {}", value.summary()));
        for (index, value) in candidates {
            write_zigzag(index as i64, self.out);
            match self.value(&branches[index], value) {
                Err(error @ Error::Invalid(_)) => {
                    if is_simple(branches) && !matches!(branches[index], Type::Primitive(Primitive::Null, _)) {
                        failure = error;
                    }
                    self.out.truncate(start);
                }
                result => return result,
            }
        }
        Err(failure)
    }

    fn start_block(&mut self, count: usize) {
        if count > 0 {
            write_zigzag(count as i64, self.out);
        }
    }

    fn bytes(&mut self, bytes: &[u8]) {
        write_zigzag(bytes.len() as i64, self.out);
        self.out.extend_from_slice(bytes);
    }
}

fn latin1(value: &Json) -> Option<Vec<u8>> {
    value.as_str()?.chars().map(|it| u8::try_from(it).ok()).collect()
}

struct Decoder<'a> {
    schema: &'a Schema,
    style: JsonStyle,
    budget: &'a mut Budget,
    memory: TreeMemory,
    input: &'a [u8],
}

impl<'a> Decoder<'a> {
    fn value(&mut self, kind: &Type) -> Result<Json> {
        self.budget.enter()?;
        // Values may be empty in the input, so the budget must bound their memory.
        self.budget.spend(size_of::<Json>())?;
        let value = match kind {
            Type::Primitive(primitive, _) => self.primitive(*primitive)?,
            Type::Array(item, _) => {
                let mut items = Vec::new();
                self.blocks(|decoder| decoder.value(item).map(|value| items.push(value)))?;
                Json::Array(items)
            }
            Type::Map(item, _) => {
                let mut members = Object::new();
                self.blocks(|decoder| {
                    members.insert(decoder.string()?, decoder.value(item)?);
                    Ok(())
                })?;
                members.into()
            }
            Type::Union(branches) => {
                let branch = &branches[self.index(branches.len())?];
                let is_unwrapped = self.style == JsonStyle::Plain && is_simple(branches);
                match self.value(branch)? {
                    value if is_unwrapped || matches!(value, Json::Null) => value,
                    value => Object::from([(self.name(self.schema.name_of(branch))?, value)]).into(),
                }
            }
            Type::Named(index) => match &self.schema.definitions[*index].body {
                Body::Record { fields, .. } => {
                    let mut members = Object::new();
                    for (name, field) in fields {
                        members.insert(self.name(name)?, self.value(&field.kind).map_err(|error| error.at(name))?);
                    }
                    members.into()
                }
                Body::Enum { symbols, .. } => {
                    let index = self.index(symbols.len())?;
                    Json::String(self.name(&symbols[index])?)
                }
                Body::Fixed { size } => Json::String(self.take(*size)?.iter().copied().map(char::from).collect()),
            },
        };

        match value {
            Json::Object(_) => self.memory.reserve_objects(1)?,
            _ => self.memory.reserve_values(1)?,
        }
        self.budget.leave();
        Ok(value)
    }

    fn primitive(&mut self, primitive: Primitive) -> Result<Json> {
        Ok(match primitive {
            Primitive::Null => Json::Null,
            Primitive::Boolean => Json::Bool(self.take(1)? != [0]),
            Primitive::Int | Primitive::Long => Json::Number(read_zigzag(&mut self.input)?.into()),
            Primitive::Float => {
                let value = f32::from_le_bytes(self.take(4)?.try_into().expect("four bytes"));
                // Widening would print 0.1 as 0.10000000149011612.
                float(value.to_string().parse().expect("a printed float"))
            }
            Primitive::Double => float(f64::from_le_bytes(self.take(8)?.try_into().expect("eight bytes"))),
            Primitive::Bytes => Json::String(self.bytes()?.iter().copied().map(char::from).collect()),
            Primitive::String => Json::String(self.string()?),
        })
    }

    /// Calls `read_item` for each item of an array or map.
    fn blocks(&mut self, mut read_item: impl FnMut(&mut Self) -> Result<()>) -> Result<()> {
        loop {
            let count = read_zigzag(&mut self.input)?;
            if count == 0 {
                return Ok(());
            }
            if count < 0 {
                let _block_bytes = read_zigzag(&mut self.input)?;
            }
            (0..count.unsigned_abs()).try_for_each(|_| read_item(self))?;
        }
    }

    /// Copies a name from the schema.
    fn name(&mut self, name: &str) -> Result<String> {
        self.budget.spend(name.len())?;
        Ok(name.to_owned())
    }

    fn index(&mut self, count: usize) -> Result<usize> {
        let index = read_zigzag(&mut self.input)?;
        usize::try_from(index).ok().filter(|it| *it < count).ok_or_else(|| invalid(format!("{index} is out of range")))
    }

    fn string(&mut self) -> Result<String> {
        String::from_utf8(self.bytes()?.to_vec()).map_err(|_| invalid("a string is not UTF-8"))
    }

    fn bytes(&mut self) -> Result<&'a [u8]> {
        let length = read_zigzag(&mut self.input)?;
        self.take(usize::try_from(length).unwrap_or(usize::MAX))
    }

    fn take(&mut self, count: usize) -> Result<&'a [u8]> {
        self.input.split_off(..count).ok_or_else(|| invalid("the value is truncated"))
    }
}

fn float(value: f64) -> Json {
    match Number::from_f64(value) {
        Some(number) => Json::Number(number),
        None if value.is_nan() => "NaN".into(),
        None if value > 0.0 => "Infinity".into(),
        None => "-Infinity".into(),
    }
}
