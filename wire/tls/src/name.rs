//! Distinguished names and host names, as Java formats and compares them.

use std::fmt::Write;

use x509_parser::asn1_rs::{Tag, ToDer};
use x509_parser::x509::{AttributeTypeAndValue, X509Name};

use crate::der::{OBJECT_IDENTIFIER, OCTET_STRING, SEQUENCE, dotted, tagged};

/// The attribute types that RFC 2253 names.
const KEYWORDS: [(&str, &str); 9] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
];

/// Formats a name as `X500Principal.getName()` does (RFC 2253).
pub(crate) fn format(name: &X509Name<'_>) -> String {
    let mut parts = Vec::new();
    for part in name.iter_rdn() {
        parts.push(part.iter().map(format_attribute).collect::<Vec<_>>().join("+"));
    }
    parts.reverse();
    parts.join(",")
}

/// Returns bytes that are equal for two names if Java regards the names as equal: the case and spacing of the usual
/// strings do not count (RFC 5280, section 7.1).
pub(crate) fn canonical(name: &X509Name<'_>) -> Vec<u8> {
    let mut out = Vec::new();
    for part in name.iter_rdn() {
        let mut attributes: Vec<_> = part.iter().map(canonical_attribute).collect();
        attributes.sort();
        out.extend(tagged(SEQUENCE, &[&attributes.concat()]));
    }
    out
}

fn canonical_attribute(attribute: &AttributeTypeAndValue<'_>) -> Vec<u8> {
    let value = attribute.attr_value();
    let is_folded = keyword(attribute).is_some() && matches!(value.tag(), Tag::Utf8String | Tag::PrintableString);
    let value = match str::from_utf8(value.data) {
        Ok(text) if is_folded => {
            let words: Vec<_> = text.split(' ').filter(|word| !word.is_empty()).collect();
            tagged(OCTET_STRING, &[words.join(" ").to_lowercase().as_bytes()])
        }
        _ => tagged(SEQUENCE, &[&value.to_der_vec().unwrap_or_default()]),
    };
    [tagged(OBJECT_IDENTIFIER, &[attribute.attr_type().as_bytes()]), value].concat()
}

/// Returns the most specific common name.
pub(crate) fn common_name(name: &X509Name<'_>) -> Option<String> {
    name.iter_common_name().last().and_then(text)
}

fn keyword(attribute: &AttributeTypeAndValue<'_>) -> Option<&'static str> {
    let oid = dotted(attribute.attr_type());
    KEYWORDS.iter().find(|(known, _)| *known == oid).map(|(_, keyword)| *keyword)
}

/// Decodes a string value. Nothing is replaced, so that different names stay different.
fn text(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let bytes = attribute.attr_value().data;
    let utf8 = || String::from_utf8(bytes.to_vec()).ok();
    match attribute.attr_value().tag() {
        Tag::Utf8String | Tag::PrintableString | Tag::Ia5String => utf8(),
        Tag::TeletexString => utf8().or_else(|| Some(bytes.iter().copied().map(char::from).collect())),
        Tag::BmpString => match bytes.as_chunks() {
            (units, []) => char::decode_utf16(units.iter().copied().map(u16::from_be_bytes)).map(Result::ok).collect(),
            _ => None,
        },
        _ => None,
    }
}

fn format_attribute(attribute: &AttributeTypeAndValue<'_>) -> String {
    let keyword = keyword(attribute);
    let mut out = keyword.map_or_else(|| attribute.attr_type().to_id_string(), str::to_owned) + "=";
    let Some(value) = keyword.and_then(|_| text(attribute)) else {
        out.push('#');
        for byte in attribute.attr_value().to_der_vec().unwrap_or_default() {
            let _ = write!(out, "{byte:02x}");
        }
        return out;
    };
    const PADDING: [char; 2] = [' ', '\r'];
    let unpadded = value.len() - value.trim_start_matches(PADDING).len()..value.trim_end_matches(PADDING).len();
    for (at, character) in value.char_indices() {
        match character {
            '\0' => out.push_str("\\00"),
            _ if ",=+<>#;\"\\".contains(character) || !unpadded.contains(&at) => out.extend(['\\', character]),
            _ => out.push(character),
        }
    }
    out
}

/// Whether a name in a certificate matches a host name. A `*` stands for any part of one label, except in the last.
pub(crate) fn matches_host(pattern: &str, host: &str) -> bool {
    let pattern = pattern.to_ascii_lowercase();
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    let patterns: Vec<_> = pattern.split('.').collect();
    let labels: Vec<_> = host.split('.').collect();
    patterns.len() == labels.len()
        && patterns.last() == labels.last()
        && patterns.iter().zip(labels).all(|(pattern, label)| matches_label(pattern, label))
}

fn matches_label(pattern: &str, label: &str) -> bool {
    match pattern.split_once('*') {
        Some((prefix, suffix)) => label.strip_prefix(prefix).is_some_and(|rest| rest.ends_with(suffix)),
        None => pattern == label,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The results are those of Java 17 for a private authority.
    #[test]
    fn wildcards_match_as_in_java() {
        for (pattern, host, expected) in [
            ("Kafka.test", "kafka.TEST", true),
            ("*.test", "a.test", true),
            ("*.test", "a.b.test", false),
            ("*.a.test", "a.test", false),
            ("kafka-*.a.test", "kafka-1.a.test", true),
            ("kafka-*.a.test", "other-1.a.test", false),
            ("a*a.test", "a.test", false),
            ("*.*.svc", "a.b.svc", true),
            ("a.*", "a.test", false),
            ("*", "localhost", false),
        ] {
            assert_eq!(matches_host(pattern, host), expected, "{pattern} {host}");
        }
    }
}
