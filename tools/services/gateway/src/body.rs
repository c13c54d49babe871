//! The body of a produce request: `{"records":[{"key":…,"value":…,"partition":…},…]}`, and the schemas of its keys and values.
//!
//! This module reads the three outer levels, and serde_json finds the end of each value within them. Values thus keep
//! their text, and need neither memory nor recursion.

use std::borrow::Cow;

use corelog_schema_client::Part;
use http::StatusCode;
use serde::de::IgnoredAny;

use crate::error::Error;
use crate::format::Format;

/// Limit on the records of a request, which also bounds its response.
const RECORDS_MAX: usize = 10_000;

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Record<'a> {
    pub(crate) key: Option<Cow<'a, [u8]>>,
    pub(crate) value: Option<Cow<'a, [u8]>>,
    pub(crate) partition: Option<i32>,
}

/// The way in which a request names a schema.
#[derive(Debug)]
pub(crate) enum SchemaSource {
    Text(String),
    Id(i32),
}

#[derive(Debug, Default)]
pub(crate) struct Body<'a> {
    /// At least one.
    pub(crate) records: Vec<Record<'a>>,
    /// Of the keys and of the values. They are read only for a format with schemas.
    pub(crate) schemas: [Option<SchemaSource>; 2],
}

impl<'a> Body<'a> {
    /// Iterates over the keys or the values that are not null, each with the index of its record.
    pub(crate) fn contents(&mut self, part: Part) -> impl Iterator<Item = (usize, &mut Cow<'a, [u8]>)> {
        self.records.iter_mut().enumerate().filter_map(move |(index, record)| match part {
            Part::Key => Some((index, record.key.as_mut()?)),
            Part::Value => Some((index, record.value.as_mut()?)),
        })
    }

    /// Handles a member of the body other than the records.
    fn add_member(&mut self, name: &str, json: &str) -> Result<(), Error> {
        let (part, source) = match name.split_once('_') {
            _ if json == "null" => return Ok(()),
            Some((part @ ("key" | "value"), "schema")) => (part, serde_json::from_str(json).map(SchemaSource::Text)),
            Some((part @ ("key" | "value"), "schema_id")) => (part, serde_json::from_str(json).map(SchemaSource::Id)),
            _ => return Ok(()),
        };

        let source = source.map_err(|error| Error::plain(StatusCode::BAD_REQUEST, format!("{name}: {error}.")))?;
        if self.schemas[usize::from(part == "value")].replace(source).is_some() {
            return Err(Error::invalid(format!("A request has either {part}_schema or {part}_schema_id.")));
        }
        Ok(())
    }
}

pub(crate) fn parse(body: &[u8], format: Format) -> Result<Body<'_>, Error> {
    let malformed = |error: &dyn std::fmt::Display| {
        Error::plain(StatusCode::BAD_REQUEST, format!("The body is not valid JSON: {error}."))
    };
    let text = str::from_utf8(body).map_err(|error| malformed(&error))?;

    // A second pass is needed only to tell a syntax error, and its position, from a wrong structure.
    parse_request(text, format).map_err(|error| match serde_json::from_str::<IgnoredAny>(text) {
        Ok(_) => error,
        Err(error) => malformed(&error),
    })
}

fn parse_request(text: &str, format: Format) -> Result<Body<'_>, Error> {
    let mut body = Body::default();
    let mut reader = Reader { rest: text };
    reader.object(|reader, name| {
        if name != "records" {
            let json = reader.value()?;
            return if matches!(format, Format::Schema(_)) { body.add_member(name, json) } else { Ok(()) };
        }

        let records = &mut body.records;
        reader.sequence('[', ']', |reader| {
            if records.len() == RECORDS_MAX {
                let message = format!("A request may have at most {RECORDS_MAX} records.");
                return Err(Error::plain(StatusCode::PAYLOAD_TOO_LARGE, message));
            }
            records.push(parse_record(reader, format, records.len())?);
            Ok(())
        })
    })?;

    if body.records.is_empty() || !reader.skip_space().is_empty() {
        return Err(wrong_structure());
    }
    Ok(body)
}

fn parse_record<'a>(reader: &mut Reader<'a>, format: Format, index: usize) -> Result<Record<'a>, Error> {
    let mut record = Record::default();
    reader.object(|reader, name| {
        let invalid = |problem| Error::invalid(format!("records[{index}].{name} {problem}."));
        let decode = |json, part| format.decode(json, part).ok_or_else(|| invalid("is not a base64 string"));
        match (name, reader.value()?) {
            (_, "null") => {}
            ("key", json) => record.key = Some(decode(json, Part::Key)?),
            ("value", json) => record.value = Some(decode(json, Part::Value)?),
            ("partition", json) => record.partition = Some(json.parse().map_err(|_| invalid("is not an integer"))?),
            // Ignoring it would lose data.
            _ => return Err(invalid("is not supported; a record has a key, a value and a partition")),
        }
        Ok(())
    })?;
    Ok(record)
}

fn wrong_structure() -> Error {
    Error::invalid(r#"The body must have the form {"records":[{"value":...}]}, with at least one record."#)
}

struct Reader<'a> {
    rest: &'a str,
}

impl<'a> Reader<'a> {
    fn skip_space(&mut self) -> &'a str {
        self.rest = self.rest.trim_start_matches([' ', '\t', '\r', '\n']);
        self.rest
    }

    /// Consumes `token` if it is next.
    fn take(&mut self, token: char) -> bool {
        let Some(rest) = self.skip_space().strip_prefix(token) else { return false };
        self.rest = rest;
        true
    }

    fn expect(&mut self, token: char) -> Result<(), Error> {
        if self.take(token) { Ok(()) } else { Err(wrong_structure()) }
    }

    /// Consumes any value and returns its text.
    fn value(&mut self) -> Result<&'a str, Error> {
        let mut values = serde_json::Deserializer::from_str(self.skip_space()).into_iter::<IgnoredAny>();
        let Some(Ok(_)) = values.next() else { return Err(wrong_structure()) };
        let (value, rest) = self.rest.split_at(values.byte_offset());
        self.rest = rest;
        Ok(value)
    }

    /// Consumes a bracketed list. `item` must consume one item.
    fn sequence(
        &mut self,
        open: char,
        close: char,
        mut item: impl FnMut(&mut Self) -> Result<(), Error>,
    ) -> Result<(), Error> {
        self.expect(open)?;
        if self.take(close) {
            return Ok(());
        }
        loop {
            item(self)?;
            if !self.take(',') {
                return self.expect(close);
            }
        }
    }

    /// Consumes an object. `member` gets each name and must consume its value.
    fn object(&mut self, mut member: impl FnMut(&mut Self, &str) -> Result<(), Error>) -> Result<(), Error> {
        self.sequence('{', '}', |reader| {
            let json = reader.value()?;
            let name = match json.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
                Some(name) if !name.contains('\\') => Cow::Borrowed(name),
                Some(_) | None => Cow::Owned(serde_json::from_str(json).map_err(|_| wrong_structure())?),
            };
            reader.expect(':')?;
            member(reader, &name)
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    const BODY: &str = r#" {"value_schema":null, "records" : [ {"k\u0065y":"é", "value":{"a": [1,true]},"partition":3}, {"value":-0.5}, {} ]} "#;

    #[test]
    fn parses_records() {
        let record = |key: Option<&'static str>, value: &'static str, partition| Record {
            key: key.map(|key| key.as_bytes().into()),
            value: Some(value.as_bytes().into()),
            partition,
        };
        let expected =
            [record(Some("\"é\""), r#"{"a":[1,true]}"#, Some(3)), record(None, "-0.5", None), Record::default()];
        assert_eq!(parse(BODY.as_bytes(), Format::Json).unwrap().records, expected);
    }

    #[test]
    fn tells_syntax_errors_from_wrong_contents() {
        let status = |body: &str| parse(body.as_bytes(), Format::Json).unwrap_err().status.as_u16();
        for body in ["", "{", r#"{"records":[{},]}"#, r#"{"records":[{}]} 1"#, r#"{"records":[{"value":01}]}"#] {
            assert_eq!(status(body), 400, "{body}");
        }
        for records in ["[]", "null", "[1]", r#"[{"partition":"0"}]"#, r#"[{"headers":[]}]"#] {
            assert_eq!(status(&format!(r#"{{"records":{records}}}"#)), 422, "{records}");
        }
        assert_eq!(status(&format!(r#"{{"records":[{}{{}}]}}"#, "{},".repeat(RECORDS_MAX))), 413);
    }

    #[test]
    fn nesting_needs_no_stack() {
        let value = ["[", "]"].map(|bracket| bracket.repeat(1 << 20)).concat();
        let body = format!(r#"{{"records":[{{"value":{value}}}]}}"#);
        assert_eq!(parse(body.as_bytes(), Format::Json).unwrap().records[0].value.as_deref(), Some(value.as_bytes()));
    }

    #[test]
    fn agrees_with_serde_json_on_mutated_bodies() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut accepted = 0;
        for _ in 0..20_000 {
            let mut body = BODY.as_bytes().to_vec();
            for _ in 0..random.usize(1..3) {
                let at = random.usize(..body.len());
                let inserted = if random.bool() { random.choice(b"{}[],:\"\\ 1n\x0c") } else { None };
                body.splice(at..at + random.usize(..2), inserted.copied());
            }

            let Ok(Body { records, .. }) = parse(&body, Format::Json) else { continue };
            let expected: Value = serde_json::from_slice(&body).unwrap();
            let expected = expected["records"].as_array().unwrap();
            assert_eq!(records.len(), expected.len());
            for (record, expected) in records.iter().zip(expected) {
                let value: Value = serde_json::from_slice(record.value.as_deref().unwrap_or(b"null")).unwrap();
                assert_eq!(value, expected["value"]);
            }
            accepted += 1;
        }
        assert!(accepted > 1_000, "{accepted}");
    }
}
