//! The journal entry of a span: the extents of its batches, and the small files that are deferred with them.
//!
//! Each file takes several device operations, whatever its size. Partitions with equal rates roll their segments at the same
//! time, and a thousand of them would use up a cloud volume's operations for seconds.

use alloc::vec::Vec;

use bytes::{Buf, BufMut};

use crate::journal::Extent;

/// The size of the three file lengths with which an entry ends, if its span has files.
pub(crate) const TRAILER_LEN: usize = 12;

/// The contents of the files that the copier writes together with a span.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SpanFiles {
    /// The producer snapshot at the segment's base offset, or nothing. Only the first span of a segment can have it.
    pub(crate) snapshot: Vec<u8>,
    /// The segment's whole offset index, if [`Span::has_indexes`](crate::log::backlog::Span::has_indexes).
    pub(crate) offset_index: Vec<u8>,
    /// Its time index, likewise.
    pub(crate) time_index: Vec<u8>,
}

impl SpanFiles {
    /// Completes an entry that has its extents.
    pub(crate) fn encode(&self, entry: &mut Vec<u8>) {
        let files = [&self.snapshot, &self.offset_index, &self.time_index];
        for file in files {
            entry.extend_from_slice(file);
        }
        for file in files {
            entry.put_u32_le(file.len() as u32);
        }
    }

    /// Adds the files of another span of the same segment. At most one of them has each file.
    pub(crate) fn merge(&mut self, other: Self) {
        self.snapshot.extend(other.snapshot);
        self.offset_index.extend(other.offset_index);
        self.time_index.extend(other.time_index);
    }
}

/// Decodes the payload of an entry with files. Returns `None` if it is malformed.
pub(crate) fn decode(entry: &[u8]) -> Option<(Vec<Extent>, SpanFiles)> {
    let (body, mut trailer) = entry.split_at(entry.len().checked_sub(TRAILER_LEN)?);
    let snapshot_len = trailer.get_u32_le() as usize;
    let offset_index_len = trailer.get_u32_le() as usize;
    let time_index_len = trailer.get_u32_le() as usize;

    let (list, rest) = body.split_at(body.len().checked_sub(snapshot_len + offset_index_len + time_index_len)?);
    let (snapshot, rest) = rest.split_at(snapshot_len);
    let (offset_index, time_index) = rest.split_at(offset_index_len);

    let files =
        SpanFiles { snapshot: snapshot.into(), offset_index: offset_index.into(), time_index: time_index.into() };
    Some((Extent::decode_list(list)?, files))
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;
    use crate::journal::extent::Content;

    #[test]
    fn files_follow_the_extents() {
        let extent = Extent { ordinal: 1, position: 2, len: 3, checksum: 4, content: Content::Batch };
        let files = SpanFiles { snapshot: vec![7], offset_index: Vec::new(), time_index: vec![8, 9] };
        let mut entry = Extent::encode_list(&[extent]);
        let list_len = entry.len();
        files.encode(&mut entry);

        assert_eq!(entry[list_len..], [7, 8, 9, 1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0]);
        assert_eq!(decode(&entry), Some((vec![extent], files)));
        for cut in (1..=entry.len()).filter(|cut| *cut != list_len) {
            assert_eq!(decode(&entry[cut..]), None, "without {cut} bytes");
        }
    }
}
