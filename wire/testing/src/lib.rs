//! Schema-driven random message generator for tests and fuzz targets. It does not use the production encoder, so it
//! serves as an independent implementation.
//!
//! The output is canonical: tagged fields never have their default value, so decoding and re-encoding must reproduce
//! it.

#![allow(elided_lifetimes_in_paths, missing_docs)]

use corelog_wire::api_key::ApiKey;
use corelog_wire::decoder::{DecodeError, Decoder};
use corelog_wire::encoder::{EncodeError, Encoder};
use corelog_wire::field::{Field, FieldSchema, FieldType};
use corelog_wire::message::Message;
use corelog_wire::version::VersionRange;

/// An API with message definitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Api {
    pub key: i16,
    pub name: &'static str,
    pub versions: VersionRange,
    pub flexible_from: i16,
    /// `None` for a message that belongs to no API.
    pub served: Option<ApiKey>,
}

impl Api {
    pub fn is_flexible(&self, version: i16) -> bool {
        version >= self.flexible_from
    }
}

impl From<ApiKey> for Api {
    fn from(api: ApiKey) -> Self {
        Self {
            key: api.key(),
            name: api.name(),
            versions: api.versions(),
            flexible_from: api.flexible_from(),
            served: Some(api),
        }
    }
}

/// A request, response or standalone message type.
pub struct Entry {
    pub name: &'static str,
    /// For a standalone message, the name is empty and the key is its record type or -1.
    pub api: Api,
    pub is_request: bool,
    pub ty: FieldType,
    /// Decodes a message and returns the number of trailing bytes.
    pub decode: fn(&[u8], i16) -> Result<usize, DecodeError>,
    /// Decodes in one version and encodes in another.
    pub convert: Convert,
}

/// See [`Entry::convert`].
pub type Convert = fn(&[u8], i16, i16) -> Result<Converted, DecodeError>;

/// The number of trailing bytes and the re-encoded message.
pub type Converted = (usize, Result<Vec<u8>, EncodeError>);

impl Entry {
    pub fn name(&self) -> String {
        self.name.into()
    }

    /// Whether this is a request or a response.
    pub fn is_api_message(&self) -> bool {
        !self.api.name.is_empty()
    }

    /// Decodes all of `bytes` and re-encodes the message.
    pub fn round_trip(&self, bytes: &[u8], version: i16) -> Result<Vec<u8>, DecodeError> {
        let (left, encoded) = (self.convert)(bytes, version, version)?;
        assert_eq!(left, 0, "{} version {version} has trailing bytes", self.name());
        Ok(encoded.expect("a decoded message should re-encode"))
    }
}

/// Encodes `message`.
pub fn encode<'a>(message: &impl Message<'a>, version: i16) -> Result<Vec<u8>, EncodeError> {
    let mut encoder = Encoder::new();
    message.encode(&mut encoder, version)?;
    Ok(encoder.into_segments().concat())
}

/// A function that decodes a message of one type in one version and encodes it in another.
#[macro_export]
macro_rules! convert {
    ($($message:tt)*) => {
        |bytes: &[u8], from: i16, to: i16| {
            let mut decoder = corelog_wire::decoder::Decoder::new(bytes);
            let message = <$($message)* as corelog_wire::message::Message>::decode(&mut decoder, from)?;
            // Comparing decodes every array element again. NaN is not equal to itself.
            let copy = message;
            let is_same = copy == message;
            if !is_same || bytes.len().is_multiple_of(8) {
                let shown = format!("{message:?}");
                assert!(is_same || shown.contains("NaN"), "message differs from its copy: {shown}");
            }
            Ok((decoder.remaining(), $crate::encode(&message, to)))
        }
    };
}

macro_rules! entries {
    ($(
        $(#[$meta:meta])* $api:ident = $key:literal, versions $min:literal - $max:literal, advertised from $from:literal,
        flexible $flexible:tt $(+)?; $module:ident $request:ident $response:ident;
    )*) => {
        vec![$(
            entries!(@entry (ApiKey::$api) true [corelog_wire::api::$module] $request),
            entries!(@entry (ApiKey::$api) false [corelog_wire::api::$module] $response),
        )*]
    };
    (without_api $($key:literal $($module:ident)::+ $message:ident;)*) => {
        vec![$(
            entries!(@entry (Api {
                key: $key,
                name: "",
                versions: corelog_wire::$($module)::+::$message::VERSIONS,
                flexible_from: corelog_wire::$($module)::+::$message::FLEXIBLE_FROM,
                served: None,
            }) false [corelog_wire::$($module)::+] $message),
        )*]
    };
    (@entry $api:tt $is_request:literal [$($module:tt)*] $message:ident) => {
        Entry {
            name: stringify!($message),
            api: $api.into(),
            is_request: $is_request,
            ty: <$($module)*::$message as Field>::TYPE,
            decode: |bytes, version| {
                let mut decoder = Decoder::new(bytes);
                $($module)*::$message::decode(&mut decoder, version)?;
                Ok(decoder.remaining())
            },
            convert: $crate::convert!($($module)*::$message),
        }
    };
}

/// Returns all message types.
pub fn entries() -> Vec<Entry> {
    let mut entries = corelog_wire::api_table!(entries);
    entries.extend(entries! {
        without_api
        1 consumer_offsets OffsetCommitKey;
        1 consumer_offsets OffsetCommitValue;
        2 consumer_offsets GroupMetadataKey;
        2 consumer_offsets GroupMetadataValue;
        0 transaction_state TransactionLogKey;
        0 transaction_state TransactionLogValue;
        0 share_group_state ShareSnapshotValue;
        1 share_group_state ShareUpdateValue;
        -1 consumer_protocol::subscription ConsumerProtocolSubscription;
        -1 consumer_protocol::assignment ConsumerProtocolAssignment;
    });
    entries
}

/// Every message and version.
pub fn every_version() -> impl Iterator<Item = (Entry, i16)> {
    entries().into_iter().flat_map(|entry| {
        let versions = entry.api.versions;
        (versions.min..=versions.max).map(move |version| (Entry { ..entry }, version))
    })
}

/// Test case bytes used as an entropy source. Yields zeros once exhausted.
pub struct Choices<'a>(pub &'a [u8]);

impl Choices<'_> {
    fn byte(&mut self) -> u8 {
        let Some((first, rest)) = self.0.split_first() else { return 0 };
        self.0 = rest;
        *first
    }

    fn int64(&mut self) -> i64 {
        let bytes: [u8; 8] = core::array::from_fn(|_| self.byte());
        match bytes[0] % 4 {
            0 => i64::from(bytes[1]) - 128,
            _ => i64::from_le_bytes(bytes),
        }
    }

    fn bytes(&mut self) -> Vec<u8> {
        // Around the point where compact lengths take a second byte.
        let length = match self.byte() {
            255 => 130,
            length => usize::from(length % 20),
        };
        (0..length).map(|_| self.byte()).collect()
    }

    fn string(&mut self) -> String {
        self.bytes().into_iter().map(|byte| char::from_u32(u32::from(byte) * 3).unwrap_or('?')).collect()
    }
}

/// Writes messages of one version.
pub struct Generator<'a> {
    pub choices: Choices<'a>,
    pub version: i16,
    pub flexible: bool,
    /// Whether to add unknown tags to every tagged field section.
    pub unknown_tags: bool,
    /// See [`generate_wide`].
    wide_depth: usize,
    /// The number of arrays around the current value.
    depth: usize,
    out: Vec<u8>,
}

/// Generates an encoded message from `choices`.
pub fn generate(entry: &Entry, version: i16, choices: &[u8], unknown_tags: bool) -> Vec<u8> {
    generate_wide(entry, version, choices, unknown_tags, 0)
}

/// Like [`generate`], but the arrays at nesting level `wide_depth`, counted from 1, repeat their elements 300 times.
pub fn generate_wide(entry: &Entry, version: i16, choices: &[u8], unknown_tags: bool, wide_depth: usize) -> Vec<u8> {
    let mut generator = Generator {
        choices: Choices(choices),
        version,
        flexible: entry.api.is_flexible(version),
        unknown_tags,
        wide_depth,
        depth: 0,
        out: Vec::new(),
    };
    generator.value(entry.ty, false, false);
    generator.out
}

impl Generator<'_> {
    fn value(&mut self, ty: FieldType, nullable: bool, tagged: bool) {
        let null = nullable && !tagged && self.choices.byte().is_multiple_of(4);
        match ty {
            FieldType::Bool => {
                let value = tagged || self.choices.byte() % 2 == 1;
                self.out.push(u8::from(value));
            }
            FieldType::Int(size) => {
                // Defaults are 0, -1 or the highest or lowest value.
                let value = if tagged { i64::from(self.choices.byte() % 100) + 1 } else { self.choices.int64() };
                self.out.extend_from_slice(&value.to_be_bytes()[8 - size..]);
            }
            FieldType::Uint16 => {
                let value = [self.choices.byte(), self.choices.byte() | u8::from(tagged)];
                self.out.extend(value);
            }
            FieldType::Float64 => {
                // No NaN: it is not equal to itself.
                let value = f64::from(self.choices.int64() as i32) + if tagged { 0.5 } else { 0.0 };
                self.out.extend(value.to_be_bytes());
            }
            FieldType::Uuid => {
                let mut value: [u8; 16] = core::array::from_fn(|_| self.choices.byte());
                value[15] |= u8::from(tagged);
                self.out.extend(value);
            }
            FieldType::String => {
                let mut text = self.choices.string();
                if tagged {
                    text.push('x');
                }
                match (self.flexible, null) {
                    (true, _) => self.length(text.len(), null),
                    (false, true) => self.out.extend([0xff; 2]),
                    (false, false) => self.out.extend((text.len() as u16).to_be_bytes()),
                }
                if !null {
                    self.out.extend(text.bytes());
                }
            }
            FieldType::Bytes => {
                let bytes = self.choices.bytes();
                self.length(bytes.len(), null);
                if !null {
                    self.out.extend(bytes);
                }
            }
            FieldType::Array(element) => {
                let count = usize::from(self.choices.byte() % 4).max(usize::from(tagged));
                self.depth += 1;
                let copies = if self.depth == self.wide_depth { 300 } else { 1 };
                self.length(count * copies, null);

                let start = self.out.len();
                for _ in 0..if null { 0 } else { count } {
                    self.value(*element, false, false);
                }
                let elements = self.out.split_off(start);
                self.out.extend(elements.repeat(copies));
                self.depth -= 1;
            }
            FieldType::Struct { fields, .. } => {
                if nullable {
                    self.out.push(if null { 0xff } else { 1 });
                }
                if !null {
                    self.fields(fields, tagged);
                }
            }
        }
    }

    fn fields(&mut self, fields: &[FieldSchema], in_tagged: bool) {
        let present = fields.iter().copied().filter(|field| field.versions.contains(self.version));
        let (tagged, plain): (Vec<FieldSchema>, Vec<FieldSchema>) = present.partition(|field| field.tag.is_some());
        for field in plain {
            self.value(field.ty, field.nullable.contains(self.version), in_tagged);
        }
        if !self.flexible {
            assert!(tagged.is_empty(), "tagged fields need a flexible version");
            return;
        }

        let mut sent = Vec::new();
        for field in tagged {
            if self.choices.byte() % 2 == 1 {
                sent.push(field);
            }
        }

        self.uvarint(sent.len() as u32 + 2 * u32::from(self.unknown_tags));
        for field in sent {
            self.uvarint(field.tag.expect("field is tagged"));
            let start = self.out.len();
            self.value(field.ty, field.nullable.contains(self.version), true);
            let body = self.out.split_off(start);
            self.uvarint(body.len() as u32);
            self.out.extend(body);
        }
        if self.unknown_tags {
            // Tags 16,000 and 20,000, which follow those of Corelog's extensions.
            self.out.extend([0x80, 0x7d, 0, 0xa0, 0x9c, 0x01, 3, 1, 2, 3]);
        }
    }

    fn length(&mut self, length: usize, null: bool) {
        match (self.flexible, null) {
            (true, true) => self.out.push(0),
            (true, false) => self.uvarint(length as u32 + 1),
            (false, true) => self.out.extend([0xff; 4]),
            (false, false) => self.out.extend((length as u32).to_be_bytes()),
        }
    }

    fn uvarint(&mut self, value: u32) {
        let mut rest = value;
        loop {
            let more = rest >= 0x80;
            self.out.push((rest % 0x80) as u8 + if more { 0x80 } else { 0 });
            rest /= 0x80;
            if !more {
                break;
            }
        }
    }
}
