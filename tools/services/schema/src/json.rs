//! JSON values whose objects keep their order, which is part of a schema's text and so of its GUID.

use std::fmt;

use indexmap::IndexMap;
use serde::de::{MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Number;

use crate::{Result, invalid};

/// The deepest nesting of arrays and objects that serde_json parses.
pub(crate) const DEPTH_MAX: usize = 127;

pub(crate) type Object = IndexMap<String, Json>;

/// Equality ignores the order of members and the notation of numbers.
#[derive(Clone, Debug)]
pub(crate) enum Json {
    Null,
    Bool(bool),
    Number(Number),
    String(String),
    Array(Vec<Json>),
    Object(Box<Object>),
}

/// A number that orders integers beyond 2^53 exactly.
#[derive(Clone, Copy, Debug, PartialEq, PartialOrd)]
pub(crate) struct Exact {
    rounded: f64,
    /// The difference from `rounded`.
    remainder: i128,
}

impl Exact {
    pub(crate) const INFINITY: Self = Self { rounded: f64::INFINITY, remainder: 0 };

    pub(crate) fn times(self, sign: i8) -> Self {
        Self { rounded: self.rounded * f64::from(sign), remainder: self.remainder * i128::from(sign) }
    }
}

/// Converts a number such as `1.0` or `1e2`. Returns `None` if it has a fraction, or is so large that it may have been rounded.
pub(crate) fn exact_integer(number: f64) -> Option<i64> {
    let is_exact = number.fract() == 0.0 && number.abs() < (1_u64 << f64::MANTISSA_DIGITS) as f64;
    is_exact.then_some(number as i64)
}

impl Json {
    pub(crate) fn parse(text: &[u8]) -> Result<Self> {
        serde_json::from_slice(text).map_err(|error| invalid(format!("invalid JSON: {error}")))
    }

    /// Returns a member of an object.
    pub(crate) fn get(&self, key: &str) -> Option<&Self> {
        self.as_object()?.get(key)
    }

    pub(crate) fn as_object(&self) -> Option<&Object> {
        if let Self::Object(members) = self { Some(members) } else { None }
    }

    pub(crate) fn as_array(&self) -> Option<&[Self]> {
        if let Self::Array(items) = self { Some(items) } else { None }
    }

    pub(crate) fn as_str(&self) -> Option<&str> {
        if let Self::String(text) = self { Some(text) } else { None }
    }

    pub(crate) fn as_i64(&self) -> Option<i64> {
        if let Self::Number(number) = self { number.as_i64() } else { None }
    }

    pub(crate) fn as_f64(&self) -> Option<f64> {
        if let Self::Number(number) = self { number.as_f64() } else { None }
    }

    pub(crate) fn as_i128(&self) -> Option<i128> {
        if let Self::Number(number) = self { number.as_i128() } else { None }
    }

    pub(crate) fn as_exact(&self) -> Option<Exact> {
        let rounded = self.as_f64()?;
        Some(Exact { rounded, remainder: self.as_i128().map_or(0, |integer| integer - rounded as i128) })
    }

    /// Returns the items of an array or the values of an object.
    fn children(&self) -> impl Iterator<Item = &Self> {
        self.as_array().into_iter().flatten().chain(self.as_object().into_iter().flat_map(Object::values))
    }

    pub(crate) fn depth(&self) -> usize {
        let is_nested = matches!(self, Self::Array(_) | Self::Object(_));
        usize::from(is_nested) + self.children().map(Self::depth).max().unwrap_or(0)
    }

    /// Returns the steps that comparing this value can take.
    pub(crate) fn size(&self) -> usize {
        let keys = self.as_object().map_or(0, |members| members.keys().map(String::len).sum());
        1 + (keys + self.as_str().map_or(0, str::len)) / 16 + self.children().map(Self::size).sum::<usize>()
    }

    /// Sorts the members of all objects.
    pub(crate) fn sort(&mut self) {
        match self {
            Self::Array(items) => items.iter_mut().for_each(Self::sort),
            Self::Object(members) => {
                members.sort_unstable_keys();
                members.values_mut().for_each(Self::sort);
            }
            Self::Null | Self::Bool(_) | Self::Number(_) | Self::String(_) => {}
        }
    }

    /// Describes the value for an error message, in constant time.
    pub(crate) fn summary(&self) -> String {
        match self {
            Self::Array(_) => "an array".to_owned(),
            Self::Object(_) => "an object".to_owned(),
            Self::String(text) if text.len() > 40 => "a long string".to_owned(),
            Self::Null | Self::Bool(_) | Self::Number(_) | Self::String(_) => self.to_string(),
        }
    }
}

impl PartialEq for Json {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Null, Self::Null) => true,
            (Self::Bool(a), Self::Bool(b)) => a == b,
            (Self::Number(a), Self::Number(b)) if a.is_f64() || b.is_f64() => a.as_f64() == b.as_f64(),
            (Self::Number(a), Self::Number(b)) => a == b,
            (Self::String(a), Self::String(b)) => a == b,
            (Self::Array(a), Self::Array(b)) => a == b,
            (Self::Object(a), Self::Object(b)) => a == b,
            _ => false,
        }
    }
}

impl From<&str> for Json {
    fn from(text: &str) -> Self {
        Self::String(text.to_owned())
    }
}

impl From<Object> for Json {
    fn from(members: Object) -> Self {
        Self::Object(Box::new(members))
    }
}

impl fmt::Display for Json {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&serde_json::to_string(self).map_err(|_| fmt::Error)?)
    }
}

impl Serialize for Json {
    fn serialize<S: Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        match self {
            Self::Null => serializer.serialize_unit(),
            Self::Bool(value) => serializer.serialize_bool(*value),
            Self::Number(number) => number.serialize(serializer),
            Self::String(text) => serializer.serialize_str(text),
            Self::Array(items) => serializer.collect_seq(items),
            Self::Object(members) => serializer.collect_map(members.iter()),
        }
    }
}

impl<'de> Deserialize<'de> for Json {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> std::result::Result<Self, D::Error> {
        deserializer.deserialize_any(JsonVisitor)
    }
}

struct JsonVisitor;

impl<'de> Visitor<'de> for JsonVisitor {
    type Value = Json;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> std::result::Result<Json, E> {
        Ok(Json::Null)
    }

    fn visit_bool<E>(self, value: bool) -> std::result::Result<Json, E> {
        Ok(Json::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> std::result::Result<Json, E> {
        Ok(Json::Number(value.into()))
    }

    fn visit_u64<E>(self, value: u64) -> std::result::Result<Json, E> {
        Ok(Json::Number(value.into()))
    }

    fn visit_f64<E>(self, value: f64) -> std::result::Result<Json, E> {
        Ok(Number::from_f64(value).map_or(Json::Null, Json::Number))
    }

    fn visit_str<E>(self, text: &str) -> std::result::Result<Json, E> {
        Ok(text.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> std::result::Result<Json, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = access.next_element()? {
            items.push(item);
        }
        Ok(Json::Array(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> std::result::Result<Json, A::Error> {
        let mut members = Object::new();
        while let Some((key, value)) = access.next_entry()? {
            members.insert(key, value);
        }
        Ok(members.into())
    }
}
