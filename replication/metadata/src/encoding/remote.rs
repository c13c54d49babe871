//! The fields of a [`RemoteRecord`].
//!
//! ```text
//! record    16 bytes id, i32 partition, i32 leader epoch, u64 version, u8 change, then by change:
//!   1 begin             i64 start, u8 is restore
//!   2 append            contents
//!   3 trim              i64 start
//!   4 finish restore    i64 next producer id
//!   5 close, 6 forget   nothing
//!   7 load              u8 state (0 open, 1 restoring, 2 closed), u64 version, i64 start, i64 last uploaded, contents
//! contents  u32 count, segments; u32 count, each i32 leader epoch, i64 start offset
//! segment   i64 base offset, i64 end offset, u64 bytes, i64 max timestamp, i64 upload time, 16 bytes topic id,
//!           u64 version, u64 attempt, u32 index bytes, u32 index CRC
//! ```

use alloc::vec::Vec;

use super::{DecodeError, Reader, put_list, put_topic_partition};
use crate::ids::{LeaderEpoch, ProducerId};
use crate::remote::{RemoteChange, RemoteLog, RemoteRecord, RemoteSegment, RemoteState};

const SEGMENT_BYTES: usize = 80;
const EPOCH_BYTES: usize = 12;

pub(super) fn encode(record: &RemoteRecord, out: &mut Vec<u8>) {
    put_topic_partition(out, &(record.topic_id, record.partition));
    out.extend_from_slice(&record.leader_epoch.0.to_le_bytes());
    out.extend_from_slice(&record.version.to_le_bytes());
    match &record.change {
        RemoteChange::Begin { start, is_restore } => {
            out.push(1);
            out.extend_from_slice(&start.to_le_bytes());
            out.push(u8::from(*is_restore));
        }
        RemoteChange::Append { segments, epochs } => {
            out.push(2);
            put_contents(out, segments, epochs);
        }
        RemoteChange::Trim(start) => {
            out.push(3);
            out.extend_from_slice(&start.to_le_bytes());
        }
        RemoteChange::FinishRestore(next_producer_id) => {
            out.push(4);
            out.extend_from_slice(&next_producer_id.0.to_le_bytes());
        }
        RemoteChange::Close => out.push(5),
        RemoteChange::Forget => out.push(6),
        RemoteChange::Load(log) => {
            out.push(7);
            out.push(match log.state {
                RemoteState::Open => 0,
                RemoteState::Restoring => 1,
                RemoteState::Closed => 2,
            });
            out.extend_from_slice(&log.version.to_le_bytes());
            out.extend_from_slice(&log.start.to_le_bytes());
            out.extend_from_slice(&log.last_uploaded.to_le_bytes());
            put_contents(out, &log.segments, &log.epochs);
        }
    }
}

fn put_contents(out: &mut Vec<u8>, segments: &[RemoteSegment], epochs: &[(i32, i64)]) {
    put_list(out, segments, |out, segment| {
        out.extend_from_slice(&segment.base_offset.to_le_bytes());
        out.extend_from_slice(&segment.end_offset.to_le_bytes());
        out.extend_from_slice(&segment.bytes.to_le_bytes());
        out.extend_from_slice(&segment.max_timestamp_ms.to_le_bytes());
        out.extend_from_slice(&segment.uploaded_ms.to_le_bytes());
        out.extend_from_slice(&segment.topic_id);
        out.extend_from_slice(&segment.version.to_le_bytes());
        out.extend_from_slice(&segment.attempt.to_le_bytes());
        out.extend_from_slice(&segment.index_bytes.to_le_bytes());
        out.extend_from_slice(&segment.index_crc.to_le_bytes());
    });
    put_list(out, epochs, |out, (epoch, start)| {
        out.extend_from_slice(&epoch.to_le_bytes());
        out.extend_from_slice(&start.to_le_bytes());
    });
}

pub(super) fn decode(fields: &mut Reader<'_>) -> Result<RemoteRecord, DecodeError> {
    let (topic_id, partition) = fields.topic_partition()?;
    let leader_epoch = LeaderEpoch(fields.i32()?);
    let version = fields.u64()?;
    let change = match fields.u8()? {
        1 => RemoteChange::Begin { start: signed(fields)?, is_restore: fields.flag()? },
        2 => RemoteChange::Append { segments: segments(fields)?, epochs: epochs(fields)? },
        3 => RemoteChange::Trim(signed(fields)?),
        4 => RemoteChange::FinishRestore(ProducerId(signed(fields)?)),
        5 => RemoteChange::Close,
        6 => RemoteChange::Forget,
        7 => RemoteChange::Load(RemoteLog {
            state: match fields.u8()? {
                0 => RemoteState::Open,
                1 => RemoteState::Restoring,
                2 => RemoteState::Closed,
                other => return Err(DecodeError::InvalidFlag(other)),
            },
            version: fields.u64()?,
            start: signed(fields)?,
            last_uploaded: signed(fields)?,
            segments: segments(fields)?,
            epochs: epochs(fields)?,
        }),
        other => return Err(DecodeError::InvalidFlag(other)),
    };
    Ok(RemoteRecord { topic_id, partition, leader_epoch, version, change })
}

fn signed(fields: &mut Reader<'_>) -> Result<i64, DecodeError> {
    fields.u64().map(u64::cast_signed)
}

fn segments(fields: &mut Reader<'_>) -> Result<Vec<RemoteSegment>, DecodeError> {
    fields.list(SEGMENT_BYTES, |fields| {
        Ok(RemoteSegment {
            base_offset: signed(fields)?,
            end_offset: signed(fields)?,
            bytes: fields.u64()?,
            max_timestamp_ms: signed(fields)?,
            uploaded_ms: signed(fields)?,
            topic_id: fields.array()?,
            version: fields.u64()?,
            attempt: fields.u64()?,
            index_bytes: fields.u32()?,
            index_crc: fields.u32()?,
        })
    })
}

fn epochs(fields: &mut Reader<'_>) -> Result<Vec<(i32, i64)>, DecodeError> {
    fields.list(EPOCH_BYTES, |fields| Ok((fields.i32()?, signed(fields)?)))
}
