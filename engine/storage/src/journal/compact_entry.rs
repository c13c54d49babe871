//! The *compact* entry of a copied record batch. Specified in the crate's README.
//!
//! A full entry header is a third of a batch with one small record, and mostly repeats the batch's own header and that of the
//! commit. A compact one has only the rest. The first [`BATCH_FIELDS_LEN`] bytes of the batch count as part of it, so the
//! commit's checksum of its entry headers covers them.

use corelog_base::types::{LeaderEpoch, Offset};
use corelog_wire::record_batch::{HEADER_LEN, LENGTH_OVERHEAD};

use super::format::{CommitHeader, EntryHeader, EntryKind, FormatError, at, level_code, level_from_code, put};

/// The length of a compact header without a topic id, in bytes.
pub const COMPACT_HEADER_LEN: usize = 12;
/// The bytes of a batch up to the end of its last offset delta.
pub const BATCH_FIELDS_LEN: usize = 27;

/// Set in the byte that has the kind, which is at the same position in a full header.
const COMPACT: u8 = 0x80;
/// A topic id follows the header. Otherwise the topic is that of the commit's previous entry.
const FLAG_TOPIC_ID: u8 = 1;
const TOPIC_ID_LEN: usize = 16;

/// Returns the header of a batch's entry, without the topic id that follows it if `has_topic_id`.
#[inline(always)]
pub(super) fn encode(header: &EntryHeader, has_topic_id: bool) -> [u8; COMPACT_HEADER_LEN] {
    let relative_offset = header.base_offset - header.segment_base_offset;
    let relative_offset = u32::try_from(relative_offset).expect("offsets in a segment are relative in 32 bits");

    let mut bytes = [0; COMPACT_HEADER_LEN];
    put(&mut bytes, 0, header.partition.to_le_bytes());
    bytes[4] = COMPACT | header.kind.code();
    bytes[5] = if has_topic_id { FLAG_TOPIC_ID } else { 0 };
    bytes[6] = level_code(header.level);
    put(&mut bytes, 8, relative_offset.to_le_bytes());
    bytes
}

/// If `entry` starts with a compact header, returns the position of its batch.
pub fn batch_position(entry: &[u8]) -> Option<usize> {
    let &[_, _, _, _, kind, flags] = entry.first_chunk()?;
    if kind & COMPACT == 0 {
        return None;
    }
    Some(COMPACT_HEADER_LEN + if flags & FLAG_TOPIC_ID == 0 { 0 } else { TOPIC_ID_LEN })
}

/// Returns the full header that is equivalent to the compact one before `batch`, which need not end with the batch.
///
/// The result may be trusted only once the commit's checksum of its entry headers has been verified.
pub(super) fn decode(
    compact: &[u8],
    batch: &[u8],
    commit: &CommitHeader,
    previous: Option<&EntryHeader>,
) -> Result<EntryHeader, FormatError> {
    let kind = EntryKind::from_code(compact[4] & !COMPACT).filter(|kind| kind.is_records());
    let topic_id = match previous {
        _ if compact[5] & FLAG_TOPIC_ID != 0 => at(compact, COMPACT_HEADER_LEN),
        Some(previous) => previous.topic_id,
        None => return Err(FormatError::Field("topic id")),
    };

    if batch.len() < HEADER_LEN {
        return Err(FormatError::Field("batch length"));
    }
    let base_offset = i64::from_be_bytes(at(batch, 0));
    let payload_len = u32::from_be_bytes(at(batch, 8)).checked_add(LENGTH_OVERHEAD as u32);
    let last_offset = base_offset.checked_add(i32::from_be_bytes(at(batch, 23)).into());
    let segment_base_offset = base_offset.checked_sub(u32::from_le_bytes(at(compact, 8)).into());

    Ok(EntryHeader {
        kind: kind.ok_or(FormatError::Field("kind"))?,
        level: level_from_code(compact[6]).ok_or(FormatError::Field("durability level"))?,
        payload_len: payload_len.ok_or(FormatError::Field("batch length"))?,
        payload_crc: u32::from_be_bytes(at(batch, 17)),
        sequence: commit.sequence,
        incarnation: commit.incarnation,
        topic_id,
        partition: i32::from_le_bytes(at(compact, 0)),
        leader_epoch: LeaderEpoch(i32::from_be_bytes(at(batch, 12))),
        base_offset: Offset(base_offset),
        last_offset: Offset(last_offset.ok_or(FormatError::Field("last offset"))?),
        segment_base_offset: Offset(segment_base_offset.ok_or(FormatError::Field("segment"))?),
        gap: 0,
    })
}
