//! The few DER operations that the parsers lack.

use x509_parser::asn1_rs::{Any, FromDer, Oid};

pub(crate) const BOOLEAN: u8 = 0x01;
pub(crate) const INTEGER: u8 = 0x02;
pub(crate) const BIT_STRING: u8 = 0x03;
pub(crate) const OCTET_STRING: u8 = 0x04;
pub(crate) const OBJECT_IDENTIFIER: u8 = 0x06;
pub(crate) const SEQUENCE: u8 = 0x30;

/// Encodes a value whose contents are the concatenated `parts`.
pub(crate) fn tagged(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let contents = parts.concat();
    let mut out = vec![tag];
    if contents.len() < 0x80 {
        out.push(contents.len() as u8);
    } else {
        let length = &contents.len().to_be_bytes()[contents.len().leading_zeros() as usize / 8..];
        out.push(0x80 | length.len() as u8);
        out.extend_from_slice(length);
    }
    out.extend(contents);
    out
}

/// Returns the contents of an encoded value.
pub(crate) fn contents(der: &[u8]) -> Option<&[u8]> {
    Any::from_der(der).ok().map(|(_, value)| value.data)
}

/// Returns the dotted form of an identifier, for comparison. It is empty for a long identifier or a large arc, which no
/// known one has. [`Oid::to_id_string`] would take quadratic time on those.
pub(crate) fn dotted(oid: &Oid<'_>) -> String {
    pkcs8::ObjectIdentifier::from_bytes(oid.as_bytes()).map(|oid| oid.to_string()).unwrap_or_default()
}
