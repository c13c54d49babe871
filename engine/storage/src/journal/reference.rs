//! Reads the [`EntryKind::Reference`] entries of release 0.3.0, whose commits wrote large batches to their segments.
//!
//! A reference has the header of each batch, so it determines every byte of the range: the headers directly, and the
//! records through the CRCs in them. The crate's README specifies the format.

use alloc::vec::Vec;
use core::ops::Range;

use bytes::{Buf, Bytes};
use corelog_base::io::{Disk, FileId, IoError};
use corelog_base::types::{LeaderEpoch, Offset};
use corelog_wire::record_batch::HEADER_LEN;

use super::reader::FileReader;
use super::{EntryHeader, EntryKind};
use crate::log::segment::{SEGMENT_BYTES_MAX, can_span};

/// A batch's length field counts the bytes after this position.
const LENGTH_END: u64 = 12;
/// Further reads of a range that fails verification.
const READ_RETRIES: usize = 2;
/// Maximum total size of the batches of one reference.
const RUN_BYTES_MAX: usize = 16 << 20;

/// A batch that a [`Reference`] describes.
#[derive(Clone, Debug)]
pub struct ReferencedBatch {
    /// The header of the entry that the batch would have had in the journal.
    pub entry: EntryHeader,
    /// Byte position in the segment.
    pub position: u64,
    header: Bytes,
}

impl ReferencedBatch {
    /// Describes the batch with `header`. Returns `None` if its length or offsets are out of range.
    fn decode(reference: &EntryHeader, header: Bytes, position: u64) -> Option<Self> {
        let mut fields = &header[..];
        let base_offset = Offset(fields.get_i64());
        let size = LENGTH_END + u64::from(fields.get_u32());
        let leader_epoch = LeaderEpoch(fields.get_i32());
        let _magic = fields.get_u8();
        let payload_crc = fields.get_u32();
        let _attributes = fields.get_u16();
        let last_offset = Offset(base_offset.0.checked_add(fields.get_i32().into())?);

        if !can_span(base_offset, last_offset) || !(HEADER_LEN as u64..=RUN_BYTES_MAX as u64).contains(&size) {
            return None;
        }
        let entry = EntryHeader {
            kind: EntryKind::Records,
            payload_len: size as u32,
            payload_crc,
            leader_epoch,
            base_offset,
            last_offset,
            ..*reference
        };
        Some(Self { entry, position, header })
    }

    /// Returns the end position in the segment.
    pub fn end(&self) -> u64 {
        self.position + u64::from(self.entry.payload_len)
    }

    /// Returns the batch with zeros in place of its records. It restores the producer state of a deleted segment.
    pub fn without_records(&self) -> Bytes {
        let mut batch = self.header.to_vec();
        batch.resize(self.entry.payload_len as usize, 0);
        batch.into()
    }
}

/// Consecutive batches that a commit wrote to their segment instead of the journal.
#[derive(Clone, Debug)]
pub struct Reference {
    /// At least one batch.
    pub batches: Vec<ReferencedBatch>,
    /// The bytes of the segment that the commit wrote.
    pub written: Range<u64>,
    head_crc: u32,
    remainder: Bytes,
}

impl Reference {
    /// Decodes the payload of `entry`, for a disk with this `block` size. Returns `None` if it is inconsistent.
    pub fn decode(entry: &EntryHeader, mut payload: Bytes, block: usize) -> Option<Self> {
        let start = u64::from(payload.try_get_u32_le().ok()?);
        let count = payload.try_get_u32_le().ok()? as usize;
        let head_crc = payload.try_get_u32_le().ok()?;
        let is_buffered = match payload.try_get_u32_le().ok()? {
            0 => false,
            1 => true,
            _ => return None,
        };
        if count == 0 || payload.len() / HEADER_LEN < count {
            return None;
        }

        let mut batches = Vec::with_capacity(count);
        let mut end = start;
        let mut next_offset = entry.base_offset;
        for _ in 0..count {
            let batch = ReferencedBatch::decode(entry, payload.split_to(HEADER_LEN), end)?;
            if batch.entry.base_offset != next_offset {
                return None;
            }
            end = batch.end();
            next_offset = batch.entry.last_offset + 1;
            batches.push(batch);
        }

        // A direct write left its last partial block to the journal.
        let block = block as u64;
        let written = start - start % block..if is_buffered { end } else { end - end % block };
        let is_consistent = next_offset - 1 == entry.last_offset
            && can_span(entry.segment_base_offset, entry.base_offset)
            && end <= SEGMENT_BYTES_MAX.min(start + RUN_BYTES_MAX as u64)
            && written.end > start
            && written.end + payload.len() as u64 == end;
        is_consistent.then_some(Self { batches, written, head_crc, remainder: payload })
    }

    /// Checks `data`, which the segment has in the written range. It is shorter than that if the file is.
    fn verify(&self, data: &Bytes) -> VerifiedRun {
        let head_len = (self.batches[0].position - self.written.start) as usize;
        let has_head = data.get(..head_len).is_some_and(|head| crc32c::crc32c(head) == self.head_crc);

        let mut batches = Vec::with_capacity(self.batches.len());
        for batch in &self.batches {
            batches.push(self.bytes_of(batch, data).filter(|bytes| batch.entry.matches_payload(bytes)));
        }
        VerifiedRun { is_intact: has_head && batches.iter().all(Option::is_some), batches }
    }

    /// Takes a batch from `data` and the remainder. Returns `None` if `data` is too short.
    fn bytes_of(&self, batch: &ReferencedBatch, data: &Bytes) -> Option<Bytes> {
        let Range { start, end } = self.written;
        let in_segment = (batch.position.min(end) - start) as usize..(batch.end().min(end) - start) as usize;
        let in_remainder = (batch.position.max(end) - end) as usize..(batch.end().max(end) - end) as usize;

        let written = data.get(in_segment.clone())?;
        if in_remainder.is_empty() {
            return Some(data.slice(in_segment));
        }
        Some([written, &self.remainder[in_remainder]].concat().into())
    }
}

/// The result of reading the range of a [`Reference`].
#[derive(Debug, Default)]
pub struct VerifiedRun {
    /// Whether the segment has every byte that the commit wrote.
    pub is_intact: bool,
    /// The bytes of each batch, or `None` if they are incomplete or corrupt.
    pub batches: Vec<Option<Bytes>>,
}

/// Reads the referenced ranges of one segment file, with read-ahead.
pub struct SegmentReader {
    file: FileId,
    reader: FileReader,
    block: usize,
}

impl SegmentReader {
    /// Creates a reader for references that end at or before position `end` of the open `file`.
    pub fn new(file: FileId, block: usize, end: u64) -> Self {
        Self { file, reader: FileReader::new(file, block, end.next_multiple_of(block as u64)), block }
    }

    /// Reads and verifies the batches of `reference`. Unreadable blocks count as corrupt.
    ///
    /// # Errors
    /// An I/O error other than `EIO`.
    pub fn read(&mut self, disk: &mut dyn Disk, reference: &Reference) -> Result<VerifiedRun, IoError> {
        let Range { start, end } = reference.written;
        let len = ((end - start) as usize).next_multiple_of(self.block);
        let mut run = reference.verify(&self.reader.read(disk, start, len, true)?);

        // A transient read fault would pass for a torn write, and discard acknowledged records.
        for _ in 0..READ_RETRIES {
            if !run.is_intact {
                let mut reader = FileReader::new(self.file, self.block, self.reader.len());
                run = reference.verify(&reader.read(disk, start, len, false)?);
            }
        }
        Ok(run)
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use corelog_wire::record_batch::{BatchBuilder, NewRecord};

    use super::*;
    use crate::Durability;

    const BLOCK: usize = 512;
    const POSITION: usize = 600;
    /// Whether a run is buffered.
    const MODES: [bool; 2] = [false, true];
    const ENTRY: EntryHeader = EntryHeader {
        kind: EntryKind::Reference,
        level: Durability::Fsync,
        payload_len: 0,
        payload_crc: 0,
        sequence: 1,
        incarnation: 1,
        topic_id: [1; 16],
        partition: 0,
        leader_epoch: LeaderEpoch(3),
        base_offset: Offset(10),
        last_offset: Offset(12),
        segment_base_offset: Offset(5),
        gap: 0,
    };

    /// Of a direct run, the first batch is in the segment, the last one in the remainder, and the second in both.
    fn batches() -> [Vec<u8>; 3] {
        [(10, 100), (11, 300), (12, 10)].map(|(offset, size)| {
            let mut builder = BatchBuilder::new().base_offset(offset).leader_epoch(3);
            builder.append(&NewRecord { value: Some(&vec![7; size]), ..NewRecord::default() });
            builder.build()
        })
    }

    /// Returns a reference's payload, and the bytes that its commit writes to the segment.
    fn encoded(is_buffered: bool) -> (Bytes, Bytes) {
        let batches = batches();
        let segment = [vec![9; POSITION], batches.concat()].concat();
        let end = if is_buffered { segment.len() } else { segment.len() / BLOCK * BLOCK };

        let head_crc = crc32c::crc32c(&segment[BLOCK..POSITION]);
        let mut payload = [POSITION as u32, 3, head_crc, u32::from(is_buffered)].map(u32::to_le_bytes).concat();
        for batch in &batches {
            payload.extend_from_slice(&batch[..HEADER_LEN]);
        }
        payload.extend_from_slice(&segment[end..]);
        (payload.into(), Bytes::copy_from_slice(&segment[BLOCK..end]))
    }

    fn flipped(bytes: &[u8], bit: usize) -> Bytes {
        let mut bytes = bytes.to_vec();
        bytes[bit / 8] ^= 1 << (bit % 8);
        bytes.into()
    }

    #[test]
    fn round_trips() {
        for mode in MODES {
            let (payload, written) = encoded(mode);
            let reference = Reference::decode(&ENTRY, payload, BLOCK).unwrap();
            let run = reference.verify(&written);
            assert!(run.is_intact);
            assert_eq!(run.batches, batches().map(|batch| Some(batch.into())));
        }
    }

    #[test]
    fn detects_any_change_of_the_written_range() {
        for (payload, written) in MODES.map(encoded) {
            let reference = Reference::decode(&ENTRY, payload, BLOCK).unwrap();
            for at in 0..written.len() {
                assert!(!reference.verify(&flipped(&written, 8 * at)).is_intact, "byte {at}");
                assert!(!reference.verify(&written.slice(..at)).is_intact, "{at} bytes");
            }
        }
    }

    #[test]
    fn rejects_wrong_lengths_and_offsets() {
        for (payload, _) in MODES.map(encoded) {
            for len in 0..payload.len() {
                assert!(Reference::decode(&ENTRY, payload.slice(..len), BLOCK).is_none(), "{len} bytes");
            }
            assert!(Reference::decode(&ENTRY, [&payload[..], &[0]].concat().into(), BLOCK).is_none());

            for entry in [
                EntryHeader { base_offset: Offset(9), ..ENTRY },
                EntryHeader { last_offset: Offset(13), ..ENTRY },
                EntryHeader { segment_base_offset: Offset(11), ..ENTRY },
            ] {
                assert!(Reference::decode(&entry, payload.clone(), BLOCK).is_none(), "{entry:?}");
            }
        }
    }

    #[test]
    fn corrupt_payload_yields_no_wrong_batch() {
        let batches = batches();
        for (payload, written) in MODES.map(encoded) {
            for bit in 0..8 * payload.len() {
                let Some(reference) = Reference::decode(&ENTRY, flipped(&payload, bit), BLOCK) else { continue };
                for (found, expected) in reference.verify(&written).batches.into_iter().zip(&batches) {
                    assert!(found.is_none_or(|found| found == *expected), "bit {bit}");
                }
            }
        }
    }
}
