//! The ways in which keys and values are embedded in JSON.

use std::borrow::Cow;

use base64::prelude::{BASE64_STANDARD, Engine};
use http::{HeaderMap, StatusCode, header};
use serde::de::IgnoredAny;

use crate::error::Error;

const JSON: &str = "application/vnd.kafka.json.v2+json";
const BINARY: &str = "application/vnd.kafka.binary.v2+json";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    /// A key or value is JSON text, and appears as that value.
    Json,
    /// A key or value appears as a base64 string.
    Binary,
}

impl Format {
    pub(crate) fn media_type(self) -> &'static str {
        match self {
            Self::Json => JSON,
            Self::Binary => BINARY,
        }
    }

    /// Returns the format of a request's body. There is no default, because some strings are valid in both.
    pub(crate) fn of_body(headers: &HeaderMap) -> Result<Self, Error> {
        let format = media_types(headers, header::CONTENT_TYPE).next().and_then(Self::parse);
        let message = || format!("The Content-Type must be {JSON} or {BINARY}.");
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
        Err(Error::new(StatusCode::NOT_ACCEPTABLE, 40601, format!("The Accept header must allow {JSON} or {BINARY}.")))
    }

    fn parse(media_type: &str) -> Option<Self> {
        [Self::Json, Self::Binary].into_iter().find(|format| media_type.eq_ignore_ascii_case(format.media_type()))
    }

    /// Returns the bytes that a valid JSON value other than `null` stands for, or `None` if it is not of this format.
    pub(crate) fn decode(self, json: &str) -> Option<Cow<'_, [u8]>> {
        match self {
            Self::Json => Some(compact(json)),
            Self::Binary => {
                let text = json.strip_prefix('"')?.strip_suffix('"')?;
                // Some JSON libraries escape `/` or `=`.
                let unescaped = || BASE64_STANDARD.decode(serde_json::from_str::<String>(json).ok()?).ok();
                BASE64_STANDARD.decode(text).ok().or_else(unescaped).map(Cow::Owned)
            }
        }
    }

    /// Appends a key or value as JSON. Fails, without appending, if the format is JSON and the bytes are not.
    pub(crate) fn encode(self, bytes: Option<&[u8]>, output: &mut Vec<u8>) -> Result<(), NotJson> {
        match (bytes, self) {
            (None, _) => output.extend(b"null"),
            (Some(bytes), Self::Json) => {
                let text = str::from_utf8(bytes).map_err(|_| NotJson)?;
                serde_json::from_str::<IgnoredAny>(text).map_err(|_| NotJson)?;
                output.extend(bytes);
            }
            (Some(bytes), Self::Binary) => {
                output.push(b'"');
                output.extend(BASE64_STANDARD.encode(bytes).as_bytes());
                output.push(b'"');
            }
        }
        Ok(())
    }
}

/// A key or value is not JSON text.
#[derive(Debug)]
pub(crate) struct NotJson;

/// Returns the media types in a header, without their parameters.
fn media_types(headers: &HeaderMap, name: header::HeaderName) -> impl Iterator<Item = &str> {
    let entries = headers.get_all(name).into_iter().filter_map(|it| it.to_str().ok()).flat_map(|it| it.split(','));
    entries.map(|entry| entry.split_once(';').map_or(entry, |(media_type, _)| media_type).trim())
}

/// Removes the white space between the tokens of valid JSON, and the needless escapes in its strings. Otherwise the library that has
/// written a key would affect its partition.
fn compact(json: &str) -> Cow<'_, [u8]> {
    let has_layout = json.starts_with(['{', '[']) && json.bytes().any(|byte| byte.is_ascii_whitespace());
    if !has_layout && !json.contains('\\') {
        return Cow::Borrowed(json.as_bytes());
    }

    let mut compact = Vec::with_capacity(json.len());
    let mut rest = json;
    loop {
        let (between, from_quote) = rest.split_at(rest.find('"').unwrap_or(rest.len()));
        compact.extend(between.bytes().filter(|byte| !byte.is_ascii_whitespace()));
        if from_quote.is_empty() {
            return Cow::Owned(compact);
        }

        let string = &from_quote[..string_len(from_quote)];
        rest = &from_quote[string.len()..];

        // A string with half of a surrogate pair has no other form.
        let printed = serde_json::from_str::<String>(string).and_then(|text| serde_json::to_string(&text));
        compact.extend(printed.as_deref().unwrap_or(string).as_bytes());
    }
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
        assert_eq!(Format::Json.decode(json).unwrap(), expected.as_bytes());
    }

    /// Python's `json` escapes all but ASCII, and JavaScript's does not. Confluent REST Proxy 8.3.1 stores both keys alike.
    #[test]
    fn json_strings_lose_needless_escapes() {
        for (json, expected) in [
            (r#""Z\u00fcrich""#, r#""Zürich""#),
            (r#"{"\u0061\/":["\u0022", "\u000a"]}"#, r#"{"a/":["\"","\n"]}"#),
            (r#""\ud800""#, r#""\ud800""#),
        ] {
            assert_eq!(Format::Json.decode(json).unwrap(), expected.as_bytes());
        }
    }

    #[test]
    fn binary_is_base64_in_a_string() {
        for json in [r#""//8=""#, r#""\/\/8\u003d""#] {
            assert_eq!(Format::Binary.decode(json).unwrap(), &[0xff, 0xff][..]);
        }
        for json in ["1", "{}", r#""a""#, r#""!!!!""#] {
            assert_eq!(Format::Binary.decode(json), None, "{json}");
        }
    }

    #[test]
    fn a_record_cannot_add_to_the_response() {
        for bytes in [&b""[..], b"1,\"offset\":0", b"\"\xff\"", b"{"] {
            assert!(Format::Json.encode(Some(bytes), &mut Vec::new()).is_err());
        }
    }
}
