//! The ways in which keys and values are embedded in JSON.

use std::borrow::Cow;

use base64::prelude::{BASE64_STANDARD, Engine};
use corelog_schema::Format as Language;
use corelog_schema_client::Part;
use http::{HeaderMap, StatusCode, header};
use serde::de::IgnoredAny;

use crate::error::Error;

const JSON: &str = "application/vnd.kafka.json.v2+json";
const BINARY: &str = "application/vnd.kafka.binary.v2+json";
/// For messages.
const ANY: &str = "application/vnd.kafka.FORMAT.v2+json, where FORMAT is json, binary, avro, protobuf or jsonschema";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    /// A key or value is JSON text, and appears as that value.
    Json,
    /// A key or value appears as a base64 string.
    Binary,
    /// A key or value has a schema id and the encoding of this language, and appears as JSON.
    Schema(Language),
}

impl Format {
    pub(crate) fn media_type(self) -> &'static str {
        match self {
            Self::Json => JSON,
            Self::Binary => BINARY,
            Self::Schema(Language::Avro) => "application/vnd.kafka.avro.v2+json",
            Self::Schema(Language::Protobuf) => "application/vnd.kafka.protobuf.v2+json",
            Self::Schema(Language::Json) => "application/vnd.kafka.jsonschema.v2+json",
        }
    }

    /// Returns the format of a request's body. There is no default, because some strings are valid in several.
    pub(crate) fn of_body(headers: &HeaderMap) -> Result<Self, Error> {
        let format = media_types(headers, header::CONTENT_TYPE).next().and_then(Self::parse);
        let message = || format!("The Content-Type must be {ANY}.");
        format.ok_or_else(|| Error::plain(StatusCode::UNSUPPORTED_MEDIA_TYPE, message()))
    }

    /// Returns the first format that a request accepts. The default is binary, which can represent every record.
    pub(crate) fn accepted(headers: &HeaderMap) -> Result<Self, Error> {
        if let Some(format) = media_types(headers, header::ACCEPT).find_map(Self::parse) {
            return Ok(format);
        }
        let general = ["*/*", "application/*", "application/json", "application/vnd.kafka.v2+json"];
        let mut accepted = media_types(headers, header::ACCEPT).peekable();
        if accepted.peek().is_none() || accepted.any(|it| general.iter().any(|other| it.eq_ignore_ascii_case(other))) {
            return Ok(Self::Binary);
        }
        Err(Error::new(StatusCode::NOT_ACCEPTABLE, 40601, format!("The Accept header must allow {ANY}.")))
    }

    fn parse(media_type: &str) -> Option<Self> {
        let mut formats = [Self::Json, Self::Binary].into_iter().chain(Language::ALL.map(Self::Schema));
        formats.find(|format| media_type.eq_ignore_ascii_case(format.media_type()))
    }

    /// Returns the bytes that a valid JSON value other than `null` stands for, or `None` if it is not of this format. With a
    /// schema, they are still JSON.
    pub(crate) fn decode(self, json: &str, part: Part) -> Option<Cow<'_, [u8]>> {
        match self {
            Self::Json | Self::Schema(Language::Json) => Some(compact(json, part)),
            Self::Schema(Language::Avro | Language::Protobuf) => Some(json.as_bytes().into()),
            Self::Binary => {
                let text = json.strip_prefix('"')?.strip_suffix('"')?;
                // Some JSON libraries escape `/` or `=`.
                let unescaped = || BASE64_STANDARD.decode(serde_json::from_str::<String>(json).ok()?).ok();
                BASE64_STANDARD.decode(text).ok().or_else(unescaped).map(Cow::Owned)
            }
        }
    }
}

/// The reason why a record cannot be added to a response.
#[derive(Debug)]
pub(crate) enum Unreadable {
    /// It is not of the format. The text continues "The record ...".
    Mismatch(String),
    Failed(Error),
}

/// Appends a key or value that is JSON text.
pub(crate) fn write_json(bytes: Option<&[u8]>, output: &mut Vec<u8>) -> Result<(), Unreadable> {
    let bytes = bytes.unwrap_or(b"null");
    if !str::from_utf8(bytes).is_ok_and(|text| serde_json::from_str::<IgnoredAny>(text).is_ok()) {
        return Err(Unreadable::Mismatch("is not JSON".to_owned()));
    }
    output.extend(bytes);
    Ok(())
}

/// Appends a key or value as a base64 string.
pub(crate) fn write_binary(bytes: Option<&[u8]>, output: &mut Vec<u8>) {
    let Some(bytes) = bytes else { return output.extend(b"null") };
    output.push(b'"');
    output.extend(BASE64_STANDARD.encode(bytes).as_bytes());
    output.push(b'"');
}

/// Returns the media types in a header, without their parameters.
fn media_types(headers: &HeaderMap, name: header::HeaderName) -> impl Iterator<Item = &str> {
    let entries = headers.get_all(name).into_iter().filter_map(|it| it.to_str().ok()).flat_map(|it| it.split(','));
    entries.map(|entry| entry.split_once(';').map_or(entry, |(media_type, _)| media_type).trim())
}

/// Removes the white space between the tokens of valid JSON, and the needless escapes in its strings. Otherwise the library that has
/// written a key would affect its partition. A key is also spelled as by REST Proxy, so that it keeps its partition after a migration.
fn compact(json: &str, part: Part) -> Cow<'_, [u8]> {
    let has_layout = json.starts_with(['{', '[']) && json.bytes().any(|byte| byte.is_ascii_whitespace());
    let is_plain_key = || json.starts_with('"') && json.is_ascii();
    if !has_layout && !json.contains('\\') && (part == Part::Value || is_plain_key()) {
        return Cow::Borrowed(json.as_bytes());
    }

    let mut compact = String::with_capacity(json.len());
    let mut rest = json;
    while let Some(first) = rest.chars().next() {
        let length = match first {
            '"' => string_len(rest),
            '-' | '0'..='9' => rest.find([',', ']', '}', ' ', '\t', '\r', '\n']).unwrap_or(rest.len()),
            _ => first.len_utf8(),
        };
        let (token, after) = rest.split_at(length);
        rest = after;

        match first {
            '"' => write_string(token, part, &mut compact),
            '-' | '0'..='9' if part == Part::Key => write_key_number(token, &mut compact),
            _ if first.is_ascii_whitespace() => {}
            _ => compact.push_str(token),
        }
    }
    Cow::Owned(compact.into_bytes())
}

fn write_string(token: &str, part: Part, out: &mut String) {
    // A string with half of a surrogate pair has no other form.
    let Ok(text) = serde_json::from_str::<String>(token) else { return out.push_str(token) };

    out.push('"');
    for char in text.chars() {
        if let Some(index) = "\"\\\u{8}\u{c}\n\r\t".find(char) {
            out.push('\\');
            out.push_str(&"\"\\bfnrt"[index..=index]);
        } else if char < ' ' || (part == Part::Key && char.len_utf16() == 2) {
            char.encode_utf16(&mut [0; 2]).iter().for_each(|unit| out.push_str(&format!("\\u{unit:04X}")));
        } else {
            out.push(char);
        }
    }
    out.push('"');
}

/// Spells a number with a fraction or an exponent as Java's `Double.toString` does.
fn write_key_number(token: &str, out: &mut String) {
    let number = match token.parse::<f64>() {
        Ok(number) if number.is_finite() && token.contains(['.', 'e', 'E']) => number,
        Ok(_) | Err(_) => return out.push_str(token),
    };

    if number == 0.0 || (1e-3..1e7).contains(&number.abs()) {
        return out.push_str(&format!("{number:?}"));
    }
    let text = format!("{number:E}");
    out.push_str(&if text.contains('.') { text } else { text.replace('E', ".0E") });
}

/// Returns the length of the string with which `json` begins, with both quotes.
fn string_len(json: &str) -> usize {
    let mut is_escaped = false;
    for (at, byte) in json.bytes().enumerate().skip(1) {
        if byte == b'"' && !is_escaped {
            return at + 1;
        }
        is_escaped = byte == b'\\' && !is_escaped;
    }
    json.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_keeps_its_strings_numbers_and_order() {
        let json = "{ \"b\\\\\" : [1.10, 123456789012345678901234567890],\n \"a\": \"x \\\" y\" }";
        let expected = r#"{"b\\":[1.10,123456789012345678901234567890],"a":"x \" y"}"#;
        assert_eq!(Format::Json.decode(json, Part::Value).unwrap(), expected.as_bytes());
    }

    /// Python's `json` escapes all but ASCII, and JavaScript's does not. Confluent REST Proxy 8.3.1 stores both keys alike.
    #[test]
    fn json_strings_lose_needless_escapes() {
        for (json, expected) in [
            (r#""Z\u00fcrich""#, r#""Zürich""#),
            (r#"{"\u0061\/":["\u0022", "\u000a"]}"#, r#"{"a/":["\"","\n"]}"#),
            (r#""\ud800""#, r#""\ud800""#),
        ] {
            assert_eq!(Format::Json.decode(json, Part::Value).unwrap(), expected.as_bytes());
        }
    }

    /// The stored bytes are those of Confluent REST Proxy 8.3.1.
    #[test]
    fn keys_are_spelled_as_by_rest_proxy() {
        for (json, expected) in [
            ("[1.50, 1e2, -0.0, 100000000000000000000.0, 1.5e-7]", "[1.5,100.0,-0.0,1.0E20,1.5E-7]"),
            ("123456789012345678901234567890", "123456789012345678901234567890"),
            ("\"\\u001f\u{1f600}\\u007fü\"", "\"\\u001F\\uD83D\\uDE00\u{7f}ü\""),
        ] {
            assert_eq!(Format::Json.decode(json, Part::Key).unwrap(), expected.as_bytes());
        }
    }

    #[test]
    fn binary_is_base64_in_a_string() {
        for json in [r#""//8=""#, r#""\/\/8\u003d""#] {
            assert_eq!(Format::Binary.decode(json, Part::Value).unwrap(), &[0xff, 0xff][..]);
        }
        for json in ["1", "{}", r#""a""#, r#""!!!!""#] {
            assert_eq!(Format::Binary.decode(json, Part::Value), None, "{json}");
        }
    }

    #[test]
    fn a_record_cannot_add_to_the_response() {
        for bytes in [&b""[..], b"1,\"offset\":0", b"\"\xff\"", b"{"] {
            assert!(write_json(Some(bytes), &mut Vec::new()).is_err());
        }
    }
}
