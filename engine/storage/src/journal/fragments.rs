//! Record batches that are split over several journal entries, so that the file size does not limit the batch size.
//!
//! Invariants:
//! - The fragments of a batch are consecutive entries. They may span commits and files.
//! - The batch belongs to the file of its first fragment and to the commit of its last. It is never carried.
//! - Recovery ignores a batch that lacks a fragment: its first ones were released, or its last ones never acknowledged.

use alloc::vec::Vec;

use bytes::Bytes;

use super::extent::{Content, Extent};
use super::format::{COMMIT_HEADER_LEN, ENTRY_HEADER_LEN};
use super::{EntryHeader, EntryKind, Geometry, Journal, NewEntry, SLOTS_MAX};

/// Upper bound on the payload of a fragment.
const FRAGMENT_BYTES_MAX: u64 = 4 << 20;
/// A batch's length field ends here and counts the bytes after it.
const LENGTH_END: usize = 12;
/// Position of a batch's CRC field.
const CRC_AT: usize = 17;

impl Geometry {
    /// Returns the size of the largest batch that is written as one entry.
    #[inline]
    pub(crate) fn whole_batch_max(&self) -> usize {
        (self.file_len / 4) as usize
    }

    pub(super) fn fragment_bytes(&self) -> usize {
        (self.file_len / 8).min(FRAGMENT_BYTES_MAX) as usize
    }

    /// Returns the number of empty files that hold the fragments of a batch of `bytes`.
    pub(super) fn files_for(&self, bytes: usize) -> usize {
        let commit = COMMIT_HEADER_LEN + ENTRY_HEADER_LEN + self.block + self.fragment_bytes();
        let per_file = (self.file_len as usize - 2 * self.block) / commit.next_multiple_of(self.block);
        bytes.div_ceil(self.fragment_bytes()).div_ceil(per_file)
    }

    /// Returns whether the ring can have enough files for a batch of `bytes`.
    #[inline]
    pub(crate) fn can_hold(&self, bytes: usize) -> bool {
        bytes <= self.whole_batch_max() || self.files_for(bytes) + 2 <= SLOTS_MAX as usize
    }
}

impl Journal {
    /// Appends a batch of `len` bytes as fragments, without copying. `slices` returns the bytes between two positions in
    /// the segment, where the batch is at `position`. Returns the sequence of the last commit, and the fragments.
    ///
    /// The caller must first check [`Self::has_capacity_for_batch`].
    #[cold]
    pub(crate) fn append_fragments(
        &mut self,
        entry: &NewEntry,
        (position, len): (u64, usize),
        slices: impl Fn(u64, u64) -> Vec<Bytes>,
    ) -> (u64, Vec<Extent>) {
        let end = position + len as u64;
        let step = self.geometry().fragment_bytes();
        let is_sparse = entry.kind == EntryKind::SparseRecords;
        let mut kind = if is_sparse { EntryKind::FirstSparseFragment } else { EntryKind::FirstFragment };

        let mut sequence = 0;
        let mut fragments = Vec::new();
        for from in (position..end).step_by(step) {
            let to = end.min(from + step as u64);
            let pieces = slices(from, to);
            let checksum = pieces.iter().fold(0, |crc, piece| crc32c::crc32c_append(crc, piece));

            let reserved = self.reserve_fragment();
            let position = self.push_zero_copy(&NewEntry { kind, payload_crc: checksum, ..*entry }, from, &pieces);
            sequence = reserved.sequence;
            kind = EntryKind::NextFragment;

            let content = if to == end { Content::LastFragment } else { Content::Fragment };
            fragments.push(Extent { ordinal: reserved.ordinal, position, len: (to - from) as u32, checksum, content });
        }
        (sequence, fragments)
    }
}

/// A batch that was joined from its fragments.
#[derive(Debug)]
pub struct WholeBatch {
    /// The header of the equivalent whole entry.
    pub header: EntryHeader,
    /// The batch.
    pub payload: Bytes,
    /// The ordinal of the file with its first fragment.
    pub ordinal: u64,
    /// The places of its parts.
    pub fragments: Vec<Extent>,
}

/// Joins the fragments that a scan delivers.
#[derive(Debug, Default)]
pub struct Reassembly {
    /// The header and file ordinal of the incomplete batch's first fragment.
    first: Option<(EntryHeader, u64)>,
    pieces: Vec<Bytes>,
    fragments: Vec<Extent>,
    len: usize,
}

impl Reassembly {
    /// Adds a fragment from `position` of file `ordinal`. Returns the batch after its last one, if it is intact.
    pub fn add(&mut self, header: &EntryHeader, payload: Bytes, ordinal: u64, position: u32) -> Option<WholeBatch> {
        let EntryHeader { payload_len: len, payload_crc: checksum, .. } = *header;
        let fragment = Extent { ordinal, position, len, checksum, content: Content::Fragment };
        if header.kind != EntryKind::NextFragment {
            *self = Self { first: Some((*header, ordinal)), ..Self::default() };
        }

        // A fragment without a first one is the rest of a batch whose start was released.
        let batch_of =
            |header: &EntryHeader| (header.incarnation, header.topic_id, header.partition, header.base_offset);
        let (first, ordinal) = self.first?;
        if batch_of(&first) != batch_of(header) {
            return None;
        }

        self.len += payload.len();
        self.pieces.push(payload);
        self.fragments.push(fragment);
        let batch_len = LENGTH_END + be_u32_at(&self.pieces[0], LENGTH_END - 4)? as usize;
        if self.len < batch_len {
            return None;
        }

        let Self { pieces, mut fragments, .. } = core::mem::take(self);
        fragments.last_mut()?.content = Content::LastFragment;

        let batch = Bytes::from(pieces.concat());
        let kind = if first.kind == EntryKind::FirstFragment { EntryKind::Records } else { EntryKind::SparseRecords };
        let payload_len = u32::try_from(batch.len()).ok()?;
        let payload_crc = be_u32_at(&batch, CRC_AT)?;
        let whole = EntryHeader { kind, payload_len, payload_crc, ..*header };
        whole.matches_payload(&batch).then_some(WholeBatch { header: whole, payload: batch, ordinal, fragments })
    }
}

fn be_u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_be_bytes(*bytes.get(at..)?.first_chunk()?))
}
