//! The small files that are deferred with a span. They follow its extents in the journal, with a checksum of their own.
//!
//! Each file takes several device operations, whatever its size. Partitions with equal rates roll their segments at the same
//! time, and a thousand of them would use up a cloud volume's operations for seconds.

use alloc::vec::Vec;

use bytes::{Buf, BufMut};

/// The size of the three file lengths with which the encoding ends.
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
    pub(crate) fn encode(&self) -> Vec<u8> {
        let files = [&self.snapshot[..], &self.offset_index, &self.time_index];
        let mut bytes = files.concat();
        for file in files {
            bytes.put_u32_le(file.len() as u32);
        }
        bytes
    }

    /// Returns `None` if `bytes` are malformed.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (body, mut trailer) = bytes.split_at(bytes.len().checked_sub(TRAILER_LEN)?);
        let (snapshot, rest) = body.split_at_checked(trailer.get_u32_le() as usize)?;
        let (offset_index, time_index) = rest.split_at_checked(trailer.get_u32_le() as usize)?;
        if time_index.len() != trailer.get_u32_le() as usize {
            return None;
        }
        Some(Self { snapshot: snapshot.into(), offset_index: offset_index.into(), time_index: time_index.into() })
    }

    /// Adds the files of another span of the same segment. At most one of them has each file.
    pub(crate) fn merge(&mut self, other: Self) {
        self.snapshot.extend(other.snapshot);
        self.offset_index.extend(other.offset_index);
        self.time_index.extend(other.time_index);
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;

    #[test]
    fn files_have_a_fixed_encoding() {
        let files = SpanFiles { snapshot: vec![7], offset_index: Vec::new(), time_index: vec![8, 9] };
        let bytes = files.encode();

        assert_eq!(bytes, [7, 8, 9, 1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0]);
        assert_eq!(SpanFiles::decode(&bytes), Some(files));
        for cut in 1..=bytes.len() {
            assert_eq!(SpanFiles::decode(&bytes[cut..]), None, "without {cut} bytes");
        }
    }
}
