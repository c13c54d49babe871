//! The location and checksum of an entry's payload, by which it can be read without scanning the journal.

use alloc::vec::Vec;

use bytes::{Buf, BufMut};
use corelog_wire::record_batch::crc_of;
use rkyv::{Archive, Deserialize, Serialize};

use super::format::BATCH_PREFIX_LEN;

/// The size of an extent in an [`super::EntryKind::Extents`] entry, in bytes.
pub const EXTENT_LEN: usize = 21;

/// The kind of payload in an [`Extent`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Content {
    /// A whole record batch.
    Batch,
    /// A part of a batch, other than the last.
    Fragment,
    /// The last part of a batch.
    LastFragment,
    /// A list of extents.
    List,
}

/// A payload in a journal file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Extent {
    /// The ordinal of the file.
    pub ordinal: u64,
    /// The byte position in the file.
    pub position: u32,
    /// The length in bytes.
    pub len: u32,
    /// CRC-32C of the payload. For a whole batch, see [`batch_checksum`].
    pub checksum: u32,
    /// The kind of payload.
    pub content: Content,
}

/// Returns the checksum of a batch that starts with `prefix` and has the CRC field `crc`.
///
/// That field covers all bytes after the prefix, so they need not be read again.
pub(crate) fn batch_checksum(prefix: &[u8], crc: u32) -> u32 {
    crc_of(&prefix[..BATCH_PREFIX_LEN]) ^ crc
}

impl Extent {
    /// Returns the end position in the file.
    pub(crate) fn end(&self) -> u64 {
        u64::from(self.position) + u64::from(self.len)
    }

    /// Returns whether `payload` has the length and checksum of this extent.
    pub(crate) fn matches(&self, payload: &[u8]) -> bool {
        if payload.len() != self.len as usize {
            return false;
        }

        match self.content {
            Content::Batch => {
                let Some(rest) = payload.get(BATCH_PREFIX_LEN..) else { return false };
                batch_checksum(payload, crc_of(rest)) == self.checksum
            }
            Content::Fragment | Content::LastFragment | Content::List => crc_of(payload) == self.checksum,
        }
    }

    /// Appends the [`EXTENT_LEN`] bytes of this extent to a list.
    pub(crate) fn encode(&self, list: &mut Vec<u8>) {
        list.put_u64_le(self.ordinal);
        list.put_u32_le(self.position);
        list.put_u32_le(self.len);
        list.put_u32_le(self.checksum);
        list.put_u8(match self.content {
            Content::Batch => 0,
            Content::Fragment => 1,
            Content::LastFragment => 2,
            Content::List => 3,
        });
    }

    /// Decodes a list of the extents of batches. Returns `None` if it is malformed.
    pub fn decode_list(mut list: &[u8]) -> Option<Vec<Self>> {
        if !list.len().is_multiple_of(EXTENT_LEN) {
            return None;
        }

        let mut extents = Vec::with_capacity(list.len() / EXTENT_LEN);
        while !list.is_empty() {
            let ordinal = list.get_u64_le();
            let position = list.get_u32_le();
            let len = list.get_u32_le();
            let checksum = list.get_u32_le();
            let content = match list.get_u8() {
                0 => Content::Batch,
                1 => Content::Fragment,
                2 => Content::LastFragment,
                _ => return None,
            };
            extents.push(Self { ordinal, position, len, checksum, content });
        }
        Some(extents)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_has_a_fixed_encoding() {
        let extent = Extent { ordinal: 0x0102, position: 3, len: 4, checksum: 5, content: Content::LastFragment };
        let mut list = Vec::new();
        extent.encode(&mut list);

        assert_eq!(list, [2, 1, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 4, 0, 0, 0, 5, 0, 0, 0, 2]);
        assert_eq!(Extent::decode_list(&list), Some([extent].into()));
        assert_eq!(Extent::decode_list(&list[1..]), None);
    }

    #[test]
    fn checksum_covers_every_byte_of_a_batch() {
        let batch: Vec<u8> = (0..100).collect();
        let checksum = batch_checksum(&batch, crc_of(&batch[BATCH_PREFIX_LEN..]));
        let extent = Extent { ordinal: 1, position: 0, len: 100, checksum, content: Content::Batch };
        assert!(extent.matches(&batch));

        for at in 0..batch.len() {
            let mut corrupt = batch.clone();
            corrupt[at] ^= 1;
            assert!(!extent.matches(&corrupt), "byte {at}");
        }
    }
}
