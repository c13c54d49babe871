//! Text forms of numbers, times and record contents. The templates escape the results.

use std::fmt::{Display, Write};
use std::time::{Duration, UNIX_EPOCH};

/// Stands for a value that is unknown or does not apply.
pub(crate) const NONE: &str = "–";
/// The last Unix time in milliseconds with a four-digit year.
const TIMESTAMP_MAX: u64 = 253_402_300_799_999;

/// Formats an integer with thousands separators.
pub(crate) fn count(number: impl Display) -> String {
    let mut text = number.to_string();
    let sign = usize::from(text.starts_with('-'));
    for at in (sign + 1..text.len().saturating_sub(2)).rev().step_by(3) {
        text.insert(at, ',');
    }
    text
}

pub(crate) fn bytes(size: Option<i64>) -> String {
    size.map_or(NONE.to_owned(), |size| bytesize::ByteSize(size.max(0) as u64).display().iec().to_string())
}

/// Formats milliseconds in their two largest units, such as `7d` or `2m 30s`.
pub(crate) fn duration(ms: i64) -> String {
    let mut rest = ms.max(0);
    let mut parts = Vec::new();
    for (unit_ms, suffix) in [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1_000, "s"), (1, "ms")] {
        if rest >= unit_ms && parts.len() < 2 {
            parts.push(format!("{}{suffix}", rest / unit_ms));
            rest %= unit_ms;
        }
    }
    if parts.is_empty() { "0s".to_owned() } else { parts.join(" ") }
}

/// Like [`duration`], for a measured time. From a second on, it omits the milliseconds.
pub(crate) fn age(ms: i64) -> String {
    duration(if ms < 1_000 { ms } else { ms - ms % 1_000 })
}

/// Joins the first three names, and counts the rest.
pub(crate) fn first_names(mut names: impl Iterator<Item = impl Display>) -> String {
    let listed = names.by_ref().take(3).map(|name| name.to_string()).collect::<Vec<_>>().join(", ");
    match names.count() {
        0 => listed,
        more => format!("{listed} and {} more", count(more)),
    }
}

/// Returns the relative URL of `page` with one parameter.
pub(crate) fn url(page: &str, name: &str, value: impl Display) -> String {
    format!("{page}?{}", form_urlencoded::Serializer::new(String::new()).append_pair(name, &value.to_string()).finish())
}

/// Joins numbers with a separator that needs no escaping in a URL.
pub(crate) fn list(numbers: impl IntoIterator<Item = i64>) -> String {
    numbers.into_iter().map(|number| number.to_string()).collect::<Vec<_>>().join("_")
}

/// Formats Unix milliseconds in UTC, or as a number if they are out of range.
pub(crate) fn timestamp(ms: i64) -> String {
    match u64::try_from(ms) {
        Ok(ms @ ..=TIMESTAMP_MAX) => {
            let time = humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(ms));
            time.to_string().replace('T', " ").replace('Z', "")
        }
        Ok(_) | Err(_) => ms.to_string(),
    }
}

/// Parses a UTC time such as `2026-01-31T12:00`, with optional seconds, into Unix milliseconds.
pub(crate) fn parse_timestamp(text: &str) -> Option<i64> {
    if text.contains('+') {
        return None;
    }
    let seconds = if text.len() == "2026-01-31T12:00".len() { ":00" } else { "" };
    let time = humantime::parse_rfc3339_weak(&format!("{text}{seconds}")).ok()?;
    time.duration_since(UNIX_EPOCH).ok()?.as_millis().try_into().ok()
}

/// The start of a key, value or header, as text or in hexadecimal.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Excerpt {
    pub(crate) text: String,
    /// Describes contents that are absent, binary or truncated. Otherwise empty.
    pub(crate) note: String,
}

impl Excerpt {
    /// Formats at most `bytes_max` bytes. `is_dump` selects lines with positions and ASCII for binary contents.
    pub(crate) fn new(contents: Option<&[u8]>, bytes_max: usize, is_dump: bool) -> Self {
        let Some(all @ [_, ..]) = contents else {
            return Self { text: String::new(), note: if contents.is_some() { "empty" } else { "null" }.to_owned() };
        };
        let start = &all[..all.len().min(bytes_max)];
        let text = match str::from_utf8(start) {
            // The limit has split a character.
            Err(error) if error.error_len().is_none() && start.len() < all.len() => {
                str::from_utf8(&start[..error.valid_up_to()]).ok()
            }
            decoded => decoded.ok(),
        };
        let is_printable = |text: &&str| text.chars().all(|it| !it.is_control() || matches!(it, '\n' | '\r' | '\t'));
        let (text, shown, kind) = match text.filter(is_printable) {
            Some(text) if text.len() == all.len() => return Self { text: text.to_owned(), note: String::new() },
            Some(text) => (text.to_owned(), text.len(), ""),
            None if is_dump => (dump(start), start.len(), "binary, "),
            None => {
                let start = &start[..start.len().min(bytes_max / 3)];
                (hex(start), start.len(), "binary, ")
            }
        };
        let part = if shown < all.len() { format!("first {} of ", count(shown)) } else { String::new() };
        Self { text, note: format!("{kind}{part}{} B", count(all.len())) }
    }

    /// Adds to the note.
    pub(crate) fn with_note(self, note: &str) -> Self {
        let note = if self.note.is_empty() { note.to_owned() } else { format!("{note}; {}", self.note) };
        Self { note, ..self }
    }
}

/// Lays JSON out over several lines, until the result has `bytes_max` bytes. The rest stays as it is.
pub(crate) fn indent_json(json: &str, bytes_max: usize) -> String {
    let mut text = String::new();
    let mut depth = 0_usize;
    let mut is_in_string = false;
    let mut is_escaped = false;
    let line_break = |depth: usize| format!("\n{}", "  ".repeat(depth));

    let mut characters = json.chars();
    while text.len() < bytes_max
        && let Some(character) = characters.next()
    {
        match character {
            _ if is_in_string => text.push(character),
            '{' | '[' if characters.as_str().starts_with(['}', ']']) => {
                text.push(character);
                text.extend(characters.next());
            }
            '{' | '[' => {
                depth += 1;
                text += &format!("{character}{}", line_break(depth));
            }
            '}' | ']' => {
                depth = depth.saturating_sub(1);
                text += &format!("{}{character}", line_break(depth));
            }
            ',' => text += &format!(",{}", line_break(depth)),
            ':' => text += ": ",
            _ if character.is_whitespace() => {}
            _ => text.push(character),
        }

        if character == '"' && !is_escaped {
            is_in_string = !is_in_string;
        }
        is_escaped = character == '\\' && !is_escaped;
    }
    text + characters.as_str()
}

/// Returns whether `contents` are a JSON object or array.
pub(crate) fn is_json(contents: &[u8]) -> bool {
    matches!(contents.trim_ascii_start(), [b'{' | b'[', ..])
        && serde_json::from_slice::<serde_json::Value>(contents).is_ok()
}

/// Splits JSON, which may be cut off, into tokens with their CSS classes. Punctuation and whitespace have none.
pub(crate) fn json_tokens(json: &str) -> Vec<(&'static str, &str)> {
    let is_punctuation = |it: char| it.is_whitespace() || "{}[],:".contains(it);
    let mut tokens = Vec::new();
    let mut rest = json;
    while let Some(first) = rest.chars().next() {
        let (class, length) = if first == '"' {
            let length = string_length(rest);
            (if rest[length..].trim_start().starts_with(':') { "key" } else { "string" }, length)
        } else if is_punctuation(first) {
            ("", rest.find(|it| !is_punctuation(it)).unwrap_or(rest.len()))
        } else {
            ("literal", rest.find(is_punctuation).unwrap_or(rest.len()))
        };
        let (token, after) = rest.split_at(length);
        tokens.push((class, token));
        rest = after;
    }
    tokens
}

/// Returns the length of the JSON string with which `text` starts, including its quotes.
fn string_length(text: &str) -> usize {
    let mut is_escaped = false;
    for (at, byte) in text.bytes().enumerate().skip(1) {
        if byte == b'"' && !is_escaped {
            return at + 1;
        }
        is_escaped = byte == b'\\' && !is_escaped;
    }
    text.len()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().join(" ")
}

fn dump(bytes: &[u8]) -> String {
    let mut text = String::new();
    for (line, chunk) in bytes.chunks(16).enumerate() {
        let ascii: String =
            chunk.iter().map(|it| if matches!(it, b' '..=b'~') { char::from(*it) } else { '.' }).collect();
        let _ = writeln!(text, "{:05x}  {:47}  {ascii}", line * 16, hex(chunk));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_is_indented_up_to_the_limit() {
        let json = r#"{"a\",{": [1, {}],"b":1.50}"#;
        assert_eq!(indent_json(json, 100), "{\n  \"a\\\",{\": [\n    1,\n    {}\n  ],\n  \"b\": 1.50\n}");
        assert!(indent_json(&"[".repeat(10_000), 100).len() < 10_200);
    }

    #[test]
    fn json_tokens_cover_any_prefix() {
        let json = r#"{"é\\": [-1.5,"\":"]}"#;
        let expected = [("key", r#""é\\""#), ("", ": ["), ("literal", "-1.5"), ("", ","), ("string", r#""\":""#)];
        assert_eq!(json_tokens(json)[1..6], expected);
        for (end, _) in json.char_indices() {
            assert_eq!(String::from_iter(json_tokens(&json[..end]).into_iter().map(|(_, text)| text)), json[..end]);
        }
        assert_eq!([json, "[INFO] a b", "1"].map(|it| is_json(it.as_bytes())), [true, false, false]);
    }

    #[test]
    fn formats_numbers_and_times() {
        assert_eq!([-1, 500, 150_001, 604_800_000].map(duration), ["0s", "500ms", "2m 30s", "7d"]);
        assert_eq!(
            [0, 999, 1_000, -100, -123_456, 1_234_567].map(count),
            ["0", "999", "1,000", "-100", "-123,456", "1,234,567"]
        );
        assert_eq!([1_500, -1, i64::MAX].map(timestamp), ["1970-01-01 00:00:01.500", "-1", "9223372036854775807"]);
        let parsed =
            ["1970-01-01T00:01", "1970-01-01 00:00:01.5", "1970-01-01T05:00:00.0+01:00", "é"].map(parse_timestamp);
        assert_eq!(parsed, [Some(60_000), Some(1_500), None, None]);
    }

    #[test]
    fn excerpts_are_bounded_and_labelled() {
        for (contents, text, note) in [
            (None, "", "null"),
            (Some(&b""[..]), "", "empty"),
            (Some(b"null\n"), "null\n", ""),
            (Some("abcdeé".as_bytes()), "abcde", "first 5 of 7 B"),
            (Some(b"a\0"), "61 00", "binary, 2 B"),
            (Some(b"a\xc3"), "61 c3", "binary, 2 B"),
            (Some(&[0xff; 2_000]), "ff ff", "binary, first 2 of 2,000 B"),
        ] {
            assert_eq!(Excerpt::new(contents, 6, false), Excerpt { text: text.into(), note: note.into() });
        }
        assert_eq!(Excerpt::new(Some(b"a\0"), 6, true).text, format!("00000  61 00{:44}a.\n", ""));
    }
}
