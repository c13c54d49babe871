//! The ways in which a record names its schema, and Avro's variable-length integers, which Protobuf's message indexes use too.
//!
//! | place | contents |
//! |---|---|
//! | start of the key or value | byte 0 and a big-endian 32-bit id, or byte 1 and a GUID; then any message indexes |
//! | header `__key_schema_id` or `__value_schema_id` | the same. The key or value then has no prefix |

use crate::{Result, invalid};

/// The header with the schema of the key.
pub const KEY_HEADER: &[u8] = b"__key_schema_id";
/// The header with the schema of the value.
pub const VALUE_HEADER: &[u8] = b"__value_schema_id";

/// The identifier of a schema in a registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SchemaId {
    /// A number that is unique in a context.
    Id(i32),
    /// A hash of the schema.
    Guid(Guid),
}

/// A hash of a schema, printed as a UUID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Guid(pub [u8; 16]);

impl Guid {
    /// Parses the printed form.
    pub fn parse(text: &str) -> Option<Self> {
        let guid = Self(u128::from_str_radix(&text.replace('-', ""), 16).ok()?.to_be_bytes());
        guid.to_string().eq_ignore_ascii_case(text).then_some(guid)
    }
}

impl std::fmt::Display for Guid {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let hex = format!("{:032x}", u128::from_be_bytes(self.0));
        write!(f, "{}-{}-{}-{}-{}", &hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..])
    }
}

/// A key or value with its schema id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Framed<'a> {
    /// The schema.
    pub id: SchemaId,
    /// The message indexes, if the id is in a header. Otherwise they start the payload.
    pub header_indexes: Option<&'a [u8]>,
    /// The encoded data.
    pub payload: &'a [u8],
}

impl<'a> Framed<'a> {
    /// Finds the schema id in `header`, or without one at the start of `contents`.
    pub fn parse(contents: &'a [u8], header: Option<&'a [u8]>) -> Option<Self> {
        let (id, rest) = match header.unwrap_or(contents).split_first()? {
            (0, rest) => rest.split_first_chunk().map(|(id, rest)| (SchemaId::Id(i32::from_be_bytes(*id)), rest))?,
            (1, rest) => rest.split_first_chunk().map(|(guid, rest)| (SchemaId::Guid(Guid(*guid)), rest))?,
            _ => return None,
        };
        Some(match header {
            Some(_) => Self { id, header_indexes: Some(rest), payload: contents },
            None => Self { id, header_indexes: None, payload: rest },
        })
    }
}

/// Returns the start of a key or value with the schema `id`.
pub fn prefix(id: i32) -> Vec<u8> {
    [&[0], &id.to_be_bytes()[..]].concat()
}

pub(crate) fn write_zigzag(number: i64, out: &mut Vec<u8>) {
    prost::encoding::encode_varint(((number << 1) ^ (number >> 63)) as u64, out);
}

pub(crate) fn read_zigzag(input: &mut &[u8]) -> Result<i64> {
    let bits = prost::encoding::decode_varint(input).map_err(|_| invalid("an integer is truncated or too long"))?;
    Ok((bits >> 1) as i64 ^ -((bits & 1) as i64))
}
