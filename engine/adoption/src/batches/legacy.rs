//! Converts messages of formats v0 and v1, from before Kafka 0.11, to record batches (KIP-31, KIP-32).
//!
//! ```text
//! message = i64 offset, i32 length, u32 CRC-32 of the rest, i8 magic, i8 attributes, i64 timestamp (v1), key, value
//! ```
//!
//! The value of a compressed message, a *wrapper*, is a sequence of further messages. Each message in a segment becomes one batch, so
//! that the batches of all replicas end at the same offsets.

use bytes::Buf;
use corelog_wire::compression::{Compression, decompress};
use corelog_wire::record_batch::{BatchBuilder, LENGTH_OVERHEAD, NO_TIMESTAMP, NewRecord};
use twox_hash::XxHash32;

const CODEC_MASK: u8 = 0b0111;
const LOG_APPEND_TIME: u8 = 0b1000;
/// The limit on the decompressed value of a wrapper. Every topic can hold a batch of this size.
const WRAPPED_BYTES_MAX: usize = 100 << 20;
/// The flag of an LZ4 frame whose header has the size of the content.
const LZ4_CONTENT_SIZE: u8 = 0b1000;

struct Message<'a> {
    offset: i64,
    magic: u8,
    attributes: u8,
    record: NewRecord<'a>,
}

impl<'a> Message<'a> {
    /// Takes a message from the front of `bytes`. Returns `None` if it is invalid.
    fn take(bytes: &mut &'a [u8]) -> Option<Self> {
        let offset = bytes.try_get_i64().ok()?;
        let mut body = take_nullable(bytes)??;
        let crc = body.try_get_u32().ok()?;
        if offset < 0 || crc != crc_fast::crc32_iso_hdlc(body) {
            return None;
        }

        let magic = body.try_get_u8().ok()?;
        let attributes = body.try_get_u8().ok()?;
        let timestamp = match magic {
            0 => NO_TIMESTAMP,
            1 => body.try_get_i64().ok()?,
            _ => return None,
        };
        let key = take_nullable(&mut body)?;
        let value = take_nullable(&mut body)?;
        Some(Self { offset, magic, attributes, record: NewRecord { timestamp, key, value, headers: &[] } })
    }

    fn decompress(&self, compression: Compression) -> Option<Vec<u8>> {
        let mut value = self.record.value?.to_vec();

        // In format v0, the checksum of an LZ4 frame's header wrongly includes its 4-byte magic number (KIP-57).
        if self.magic == 0 && compression == Compression::Lz4 {
            let checksum_at = if value.get(4)? & LZ4_CONTENT_SIZE == 0 { 6 } else { 14 };
            let checksum = XxHash32::oneshot(0, value.get(4..checksum_at)?);
            *value.get_mut(checksum_at)? = (checksum >> 8) as u8;
        }
        decompress(compression, &value, WRAPPED_BYTES_MAX).ok()
    }
}

/// Takes bytes that follow their length, which is negative for null.
fn take_nullable<'a>(bytes: &mut &'a [u8]) -> Option<Option<&'a [u8]>> {
    match usize::try_from(bytes.try_get_i32().ok()?) {
        Ok(len) => bytes.split_off(..len).map(Some),
        Err(_) => Some(None),
    }
}

/// Returns the size of the message that begins with these bytes.
pub(super) fn size(bytes: &[u8]) -> Option<u64> {
    let len = bytes.get(8..)?.try_get_i32().ok()?;
    Some(u64::try_from(len).ok()? + LENGTH_OVERHEAD as u64)
}

/// Returns a batch with the records and the codec of a message, and without a leader epoch. Returns `None` if the message is invalid.
pub(super) fn to_batch(mut bytes: &[u8]) -> Option<Vec<u8>> {
    let outer = Message::take(&mut bytes)?;
    let compression = Compression::from_id(outer.attributes & CODEC_MASK)?;
    let mut batch = BatchBuilder::new().compression(compression, None);
    if outer.magic == 1 && outer.attributes & LOG_APPEND_TIME != 0 {
        batch = batch.log_append_time(outer.record.timestamp);
    }
    if compression == Compression::None {
        batch.append(&outer.record);
        return Some(batch.base_offset(outer.offset).build());
    }

    let wrapped = outer.decompress(compression)?;
    let mut rest = &wrapped[..];
    let first = Message::take(&mut rest)?;
    batch.append(&first.record);

    let mut last_offset = first.offset;
    while !rest.is_empty() {
        let inner = Message::take(&mut rest).filter(|inner| inner.offset > last_offset)?;
        batch.append_at(i32::try_from(inner.offset - first.offset).ok()?, &inner.record);
        last_offset = inner.offset;
    }

    // A wrapper has the offset of its last message. The inner offsets are absolute in v0 and relative in v1.
    let base_offset = outer.offset - (last_offset - first.offset);
    (base_offset >= 0).then(|| batch.base_offset(base_offset).build())
}
