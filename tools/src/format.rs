//! Record formatting: kcat-style format strings and JSON.

use base64::prelude::{BASE64_STANDARD, Engine};
use corelog_wire::record_batch::Record;
use corelog_wire::schedule::ScheduleHeaders;
use serde_json::{Value, json};

/// A syntax error in a format string or escape sequence.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FormatError {
    #[error("unknown placeholder %{0}; expected one of %t %p %o %k %K %s %S %T %D %h %%")]
    UnknownPlaceholder(char),
    #[error("unknown escape \\{0}; expected one of \\n \\r \\t \\0 \\\\ \\xHH")]
    UnknownEscape(char),
    #[error("unexpected {0} at the end; use {0}{0} for a literal {0}")]
    Trailing(char),
    #[error("\\x must be followed by two hexadecimal digits, such as \\x1f")]
    InvalidHex,
}

/// A literal or placeholder in a format string.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Token {
    Text(Vec<u8>),
    Topic,
    Partition,
    Offset,
    Timestamp,
    DeliverAt,
    Key,
    KeyLength,
    Value,
    ValueLength,
    Headers,
}

/// A parsed format string.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Format(Vec<Token>);

pub(crate) const FORMAT_HELP: &str = "\
Format placeholders:
  %t topic        %k key            %s value             %h headers, as k=v,k=v
  %p partition    %K key length     %S value length      %T timestamp in ms since 1970
  %o offset       (lengths are -1 for null)              %% percent sign
  %D due time in the header corelog-deliver-at, in ms since 1970, or -1
Escapes: \\n \\r \\t \\0 \\\\ \\xHH";

impl Format {
    pub(crate) fn parse(text: &str) -> Result<Self, FormatError> {
        let mut tokens = Vec::new();
        let mut literal = Vec::new();
        let bytes = unescape(text)?;
        let mut bytes = bytes.iter();

        while let Some(byte) = bytes.next() {
            if *byte != b'%' {
                literal.push(*byte);
                continue;
            }

            let token = match bytes.next() {
                Some(b'%') => {
                    literal.push(b'%');
                    continue;
                }
                Some(b't') => Token::Topic,
                Some(b'p') => Token::Partition,
                Some(b'o') => Token::Offset,
                Some(b'T') => Token::Timestamp,
                Some(b'D') => Token::DeliverAt,
                Some(b'k') => Token::Key,
                Some(b'K') => Token::KeyLength,
                Some(b's') => Token::Value,
                Some(b'S') => Token::ValueLength,
                Some(b'h') => Token::Headers,
                Some(other) => return Err(FormatError::UnknownPlaceholder(char::from(*other))),
                None => return Err(FormatError::Trailing('%')),
            };
            if !literal.is_empty() {
                tokens.push(Token::Text(std::mem::take(&mut literal)));
            }
            tokens.push(token);
        }

        if !literal.is_empty() {
            tokens.push(Token::Text(literal));
        }
        Ok(Self(tokens))
    }

    /// Appends the formatted record to `out`.
    pub(crate) fn write(&self, topic: &str, partition: i32, record: &Record<'_>, out: &mut Vec<u8>) {
        let length = |bytes: Option<&[u8]>| bytes.map_or(-1, |bytes| bytes.len() as i64);
        for token in &self.0 {
            match token {
                Token::Text(text) => out.extend_from_slice(text),
                Token::Topic => out.extend_from_slice(topic.as_bytes()),
                Token::Partition => write_number(i64::from(partition), out),
                Token::Offset => write_number(record.offset, out),
                Token::Timestamp => write_number(record.timestamp, out),
                Token::DeliverAt => {
                    let headers = ScheduleHeaders::parse(record.headers).unwrap_or_default();
                    write_number(headers.deliver_at_ms.unwrap_or(-1), out);
                }
                Token::Key => out.extend_from_slice(record.key.unwrap_or(&[])),
                Token::KeyLength => write_number(length(record.key), out),
                Token::Value => out.extend_from_slice(record.value.unwrap_or(&[])),
                Token::ValueLength => write_number(length(record.value), out),
                Token::Headers => {
                    for (index, (key, value)) in record.headers.enumerate() {
                        if index > 0 {
                            out.push(b',');
                        }
                        out.extend_from_slice(key);
                        out.push(b'=');
                        out.extend_from_slice(value.unwrap_or(b"NULL"));
                    }
                }
            }
        }
    }
}

fn write_number(number: i64, out: &mut Vec<u8>) {
    out.extend_from_slice(number.to_string().as_bytes());
}

/// Converts a record to a line of JSON. Keys and values that are not UTF-8 appear as `keyBase64` and `valueBase64`.
/// `decoded` may have JSON that replaces the key and the value.
pub(crate) fn json_line(topic: &str, partition: i32, record: &Record<'_>, decoded: [Option<String>; 2]) -> String {
    let mut headers = Vec::new();
    for (key, value) in record.headers {
        let mut header = json!({ "key": String::from_utf8_lossy(key) });
        put_bytes(&mut header, "value", value);
        headers.push(header);
    }
    let mut line = json!({
        "topic": topic,
        "partition": partition,
        "offset": record.offset,
        "timestamp": record.timestamp,
        "headers": headers,
    });

    // Decoded JSON is added as text, because a `Value` would sort its fields and round its numbers.
    let mut decoded_fields = String::new();
    for ((name, bytes), json) in [("key", record.key), ("value", record.value)].into_iter().zip(decoded) {
        match json {
            Some(json) => decoded_fields += &format!(",\"{name}\":{json}"),
            None => put_bytes(&mut line, name, bytes),
        }
    }
    let mut text = line.to_string();
    text.insert_str(text.len() - 1, &decoded_fields);
    text + "\n"
}

fn put_bytes(object: &mut Value, name: &str, bytes: Option<&[u8]>) {
    let Some(bytes) = bytes else {
        object[name] = Value::Null;
        return;
    };
    match std::str::from_utf8(bytes) {
        Ok(text) => object[name] = text.into(),
        Err(_) => object[format!("{name}Base64")] = BASE64_STANDARD.encode(bytes).into(),
    }
}

/// Expands the escapes `\n \r \t \0 \\ \xHH`.
pub(crate) fn unescape(text: &str) -> Result<Vec<u8>, FormatError> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((byte, tail)) = rest.split_first() {
        rest = tail;
        if *byte != b'\\' {
            bytes.push(*byte);
            continue;
        }

        let (letter, tail) = rest.split_first().ok_or(FormatError::Trailing('\\'))?;
        rest = tail;
        bytes.push(match letter {
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            b'0' => 0,
            b'\\' => b'\\',
            b'x' => {
                let [high, low, tail @ ..] = rest else { return Err(FormatError::InvalidHex) };
                rest = tail;
                hex_digit(*high)? * 16 + hex_digit(*low)?
            }
            other => return Err(FormatError::UnknownEscape(char::from(*other))),
        });
    }
    Ok(bytes)
}

fn hex_digit(byte: u8) -> Result<u8, FormatError> {
    let digit = char::from(byte).to_digit(16).ok_or(FormatError::InvalidHex)?;
    Ok(digit as u8)
}

#[cfg(test)]
mod tests {
    use corelog_wire::record_batch::{BatchBuilder, NewRecord, RecordBatch};

    use super::*;

    fn render(format: &str, record: &NewRecord<'_>) -> String {
        let mut builder = BatchBuilder::new().base_offset(41);
        builder.append(record);
        let batch = builder.build();
        let (batch, _) = RecordBatch::split_from(&batch).unwrap();
        let record = batch.records(batch.payload()).next().unwrap().unwrap();
        let mut out = Vec::new();
        match format {
            "json" => out = json_line("t", 3, &record, [None, None]).into_bytes(),
            format => Format::parse(format).unwrap().write("t", 3, &record, &mut out),
        }
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn expands_placeholders() {
        let headers: [(&[u8], Option<&[u8]>); 2] = [(b"a", Some(b"1")), (b"b", None)];
        let record =
            NewRecord { timestamp: 1_700_000_000_000, key: Some(b"k"), value: Some(b"val"), headers: &headers };
        assert_eq!(
            render("%t/%p/%o %T %k(%K) %s(%S) %h%%\\n", &record),
            "t/3/41 1700000000000 k(1) val(3) a=1,b=NULL%\n"
        );
        let bare = NewRecord { timestamp: -1, key: None, value: None, headers: &[] };
        assert_eq!(render("[%k|%s|%K|%S|%T|%h]", &bare), "[||-1|-1|-1|]");
        assert_eq!(render("no pieces", &bare), "no pieces");
    }

    #[test]
    fn json_encodes_binary_as_base64() {
        let headers: [(&[u8], Option<&[u8]>); 1] = [(b"h", None)];
        let record = NewRecord { timestamp: 5, key: None, value: Some(&[0xff, 0, 1, 2]), headers: &headers };
        let value: Value = serde_json::from_str(&render("json", &record)).unwrap();
        assert_eq!(
            value,
            json!({"topic": "t", "partition": 3, "offset": 41, "timestamp": 5, "key": null, "valueBase64": "/wABAg==",
                "headers": [{"key": "h", "value": null}]})
        );
    }

    #[test]
    fn expands_escapes() {
        assert_eq!(unescape("a\\tb\\\\\\x1F\\0é").unwrap(), b"a\tb\\\x1f\0\xc3\xa9");
        for (text, expected) in
            [("\\", "at the end"), ("\\q", "unknown escape \\q"), ("\\x1", "two hexadecimal"), ("\\x+1", "two")]
        {
            assert!(unescape(text).unwrap_err().to_string().contains(expected), "{text}");
        }
    }

    #[test]
    fn rejects_invalid_formats() {
        for (text, expected) in [("%z", "unknown placeholder %z"), ("%", "at the end"), ("\\q", "unknown escape")] {
            assert!(Format::parse(text).unwrap_err().to_string().contains(expected), "{text}");
        }
    }
}
