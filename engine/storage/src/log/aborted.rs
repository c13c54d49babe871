//! The aborted transaction index: `<offset>.txnindex` files in Kafka's format (KIP-98).
//!
//! An entry belongs to the segment of its abort marker. The tail holds the entries of cached markers, and write-back
//! syncs them to the file together with the marker. The files have no checksum, so the checkpoint keeps an
//! [`AbortedSummary`] of each: losing an entry unnoticed would expose aborted records.
//!
//! ```text
//! i16 version (0), i64 producer id, i64 first offset, i64 marker offset, i64 last stable offset; all big-endian
//! ```

use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::ids::Ids;
use corelog_base::io::{OpenMode, Step};
use corelog_base::types::Offset;
use rkyv::{Archive, Deserialize, Serialize};

/// Extension of the files.
pub const EXTENSION: &str = "txnindex";
/// Size of one entry.
pub const ENTRY_BYTES: usize = 34;
/// A segment rolls at this many entries, so that its file is read and verified in one piece of at most 1 MiB. One that was
/// adopted from Kafka may have more.
pub const ENTRIES_MAX: u32 = (1 << 20) / ENTRY_BYTES as u32;

const VERSION: [u8; 2] = [0, 0];

/// An entry of the index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AbortedTransaction {
    /// The producer.
    pub producer_id: i64,
    /// Offset of the transaction's first record.
    pub first_offset: Offset,
    /// Offset of its abort marker.
    pub last_offset: Offset,
    /// No transaction that ends later starts below this offset.
    pub last_stable_offset: Offset,
}

impl AbortedTransaction {
    /// Encodes the entry.
    pub fn encode(&self) -> [u8; ENTRY_BYTES] {
        let mut out = [0; ENTRY_BYTES];
        let fields = [self.producer_id, self.first_offset.0, self.last_offset.0, self.last_stable_offset.0];
        out[VERSION.len()..].copy_from_slice(fields.map(i64::to_be_bytes).as_flattened());
        out
    }

    /// Decodes an entry. Returns `None` if its version is unknown.
    pub fn decode(bytes: &[u8; ENTRY_BYTES]) -> Option<Self> {
        let (fields, _) = bytes.strip_prefix(&VERSION)?.as_chunks();
        let field = |at: usize| i64::from_be_bytes(fields[at]);
        Some(Self {
            producer_id: field(0),
            first_offset: Offset(field(1)),
            last_offset: Offset(field(2)),
            last_stable_offset: Offset(field(3)),
        })
    }
}

/// Describes the durable entries of one file. The file may be longer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct AbortedSummary {
    /// Number of entries.
    pub count: u32,
    /// CRC-32C of these entries.
    pub crc: u32,
    /// Their lowest first offset.
    pub first_offset: Offset,
}

impl AbortedSummary {
    /// No entries.
    pub const EMPTY: Self = Self { count: 0, crc: 0, first_offset: Offset::MAX };

    /// Returns the summary after `entries` are appended.
    #[must_use]
    pub fn extended<'a>(self, entries: impl IntoIterator<Item = &'a AbortedTransaction>) -> Self {
        entries.into_iter().fold(self, |summary, entry| Self {
            count: summary.count + 1,
            crc: crc32c::crc32c_append(summary.crc, &entry.encode()),
            first_offset: summary.first_offset.min(entry.first_offset),
        })
    }

    /// Returns the size of the entries in bytes.
    pub fn bytes(&self) -> usize {
        self.count as usize * ENTRY_BYTES
    }

    /// Decodes the entries from the contents of the file. Returns `None` if they do not match.
    pub fn verify(&self, content: &[u8]) -> Option<Vec<AbortedTransaction>> {
        let content = content.get(..self.bytes())?;
        if crc32c::crc32c(content) != self.crc {
            return None;
        }
        content.as_chunks().0.iter().map(AbortedTransaction::decode).collect()
    }
}

/// Returns the steps that append `entries`, if any, to the `existing` ones at `path` and sync the file. The caller syncs
/// the directory.
pub(crate) fn write_steps<'a>(
    path: String,
    existing: AbortedSummary,
    entries: impl IntoIterator<Item = &'a AbortedTransaction>,
    ids: &mut Ids,
) -> Vec<Step> {
    let content: Vec<u8> = entries.into_iter().flat_map(AbortedTransaction::encode).collect();
    if content.is_empty() {
        return Vec::new();
    }

    let file = ids.file();
    let offset = existing.bytes() as u64;
    let len = offset + content.len() as u64;
    vec![
        Step::Open { file, path, mode: OpenMode::BUFFERED },
        Step::Write { file, offset, data: [Bytes::from(content)].into(), durable: false },
        Step::SetLen { file, len },
        Step::Sync { file },
        Step::Close { file },
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(producer_id: i64, first: i64, last: i64, stable: i64) -> AbortedTransaction {
        let [first_offset, last_offset, last_stable_offset] = [first, last, stable].map(Offset);
        AbortedTransaction { producer_id, first_offset, last_offset, last_stable_offset }
    }

    #[test]
    fn encoding_matches_kafka() {
        let fields: [&[u8]; 5] = [
            &[0, 0],
            &[0, 0, 0, 0, 0, 0, 1, 2],
            &[0, 0, 0, 0, 0, 0, 0, 3],
            &[0, 0, 0, 0, 0, 0, 0, 4],
            &[0, 0, 0, 0, 0, 0, 0, 5],
        ];
        assert_eq!(entry(0x0102, 3, 4, 5).encode()[..], fields.concat());
    }

    #[test]
    fn summary_detects_any_change_to_its_entries() {
        let entries = [entry(7, 5, 9, 2), entry(8, 2, 10, 11), entry(7, 11, 12, 13)];
        let content: Vec<u8> = entries.iter().flat_map(AbortedTransaction::encode).collect();
        let summary = AbortedSummary::EMPTY.extended(&entries[..1]).extended(&entries[1..2]);
        assert_eq!((summary.count, summary.first_offset), (2, Offset(2)));
        assert_eq!(summary.verify(&content).as_deref(), Some(&entries[..2]), "later entries are ignored");
        for at in 0..summary.bytes() {
            let mut changed = content.clone();
            changed[at] ^= 1;
            assert_eq!((summary.verify(&changed), summary.verify(&content[..at])), (None, None), "byte {at}");
        }
    }
}
