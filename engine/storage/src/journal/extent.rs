//! The location and checksum of an entry's payload, by which it can be read without scanning the journal.

use alloc::vec::Vec;

use corelog_wire::decoder::Decoder;
use corelog_wire::encoder::Encoder;
use corelog_wire::record_batch::crc_of;
use rkyv::{Archive, Deserialize, Serialize};

use super::format::BATCH_PREFIX_LEN;

/// The most bytes that an extent takes in an [`super::EntryKind::Extents`] entry. Most take 10.
pub const EXTENT_LEN_MAX: usize = 24;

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
    /// The small files of a span, which follow its list.
    Files,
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
    /// CRC-32C of the payload. For a whole batch, see `batch_checksum`.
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
            Content::Fragment | Content::LastFragment | Content::List | Content::Files => {
                crc_of(payload) == self.checksum
            }
        }
    }

    /// Encodes a list of the extents of batches. Each location is relative to the previous one.
    pub(crate) fn encode_list(extents: &[Self]) -> Vec<u8> {
        let mut list = Encoder::new();
        let mut ordinal = 0_u64;
        let mut position = 0_u32;
        for extent in extents {
            let content = match extent.content {
                Content::Batch => 0,
                Content::Fragment => 1,
                Content::LastFragment => 2,
                Content::List | Content::Files => panic!("a list has only batches"),
            };

            list.put_varlong(i64::from(extent.len) << 2 | content);
            list.put_varlong(extent.ordinal.wrapping_sub(ordinal).cast_signed());
            list.put_varint(extent.position.wrapping_sub(position).cast_signed());
            list.put_slice(&extent.checksum.to_le_bytes());
            ordinal = extent.ordinal;
            position = extent.position;
        }
        list.into_segments().concat()
    }

    /// Decodes a list of the extents of batches. Returns `None` if it is malformed.
    pub fn decode_list(list: &[u8]) -> Option<Vec<Self>> {
        Self::listed_in(list).collect()
    }

    /// Iterates over a list. An item is `None` where it is malformed, and later ones are then meaningless.
    pub(crate) fn listed_in(list: &[u8]) -> impl Iterator<Item = Option<Self>> {
        let mut list = Decoder::new(list);
        let mut ordinal = 0;
        let mut position = 0;
        core::iter::from_fn(move || {
            (list.remaining() > 0).then(|| Self::decode(&mut list, &mut ordinal, &mut position))
        })
    }

    /// Decodes an extent, given the location of the previous one, which it updates.
    #[inline]
    fn decode(list: &mut Decoder<'_>, ordinal: &mut u64, position: &mut u32) -> Option<Self> {
        let len_and_content = list.varlong().ok()?;
        let len = u32::try_from(len_and_content >> 2).ok()?;
        let content = match len_and_content & 3 {
            0 => Content::Batch,
            1 => Content::Fragment,
            2 => Content::LastFragment,
            _ => return None,
        };

        *ordinal = ordinal.wrapping_add_signed(list.varlong().ok()?);
        *position = position.wrapping_add_signed(list.varint().ok()?);
        let checksum = u32::from_le_bytes(list.take_array().ok()?);
        Some(Self { ordinal: *ordinal, position: *position, len, checksum, content })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_has_a_fixed_encoding() {
        let first = Extent { ordinal: 65, position: 3, len: 4, checksum: 5, content: Content::LastFragment };
        // A carried batch is in a later file than its successor.
        let second = Extent { ordinal: 64, position: 1, len: 100, checksum: 6, content: Content::Batch };
        let list = Extent::encode_list(&[first, second]);

        assert_eq!(list, [36, 0x82, 1, 6, 5, 0, 0, 0, 0xa0, 6, 1, 3, 6, 0, 0, 0]);
        assert_eq!(Extent::decode_list(&list), Some([first, second].into()));
        assert_eq!(Extent::decode_list(&list[..15]), None);
    }

    #[test]
    fn largest_extent_has_the_maximum_length() {
        let extent =
            Extent { ordinal: 1 << 62, position: 1 << 31, len: u32::MAX, checksum: 0, content: Content::Batch };
        let list = Extent::encode_list(&[extent]);

        assert_eq!(list.len(), EXTENT_LEN_MAX);
        assert_eq!(Extent::decode_list(&list), Some([extent].into()));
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
