//! The objects other than chunks, which are record batches as in a segment file.
//!
//! Each is an `rkyv` archive followed by a 4-byte magic number, a little-endian u32 version (1), and the CRC-32C of all
//! that. Changing one of these types, or one that they contain, requires a new version.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::types::Offset;
use corelog_metadata::remote::RemoteSegment;
use corelog_storage::AbortedTransaction;
use corelog_storage::checkpoint::ProducerCheckpoint;
use corelog_wire::record_batch::crc_of;
use rkyv::util::AlignedVec;
use rkyv::{Archive, Deserialize, Serialize, rancor};

use crate::keys::Entry;

const VERSION: u32 = 1;

/// The largest manifest or set of group offsets that is read.
pub const OBJECT_BYTES_MAX: usize = 256 << 20;

/// Describes the chunks of a segment, and has the state that depends on records outside it.
#[derive(Clone, Debug, Default, PartialEq, Archive, Serialize, Deserialize)]
pub struct SegmentIndex {
    /// The chunks in the order of their offsets.
    pub chunks: Vec<Chunk>,
    /// The aborted transactions that overlap the segment, ordered by marker offset. The marker may be in a later segment.
    pub aborted: Vec<Aborted>,
    /// The producers after the last batch.
    pub producers: Vec<ProducerCheckpoint>,
}

/// An object with one or more whole batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Chunk {
    /// The offset after its last batch.
    pub end_offset: Offset,
    /// Its largest record timestamp in Unix milliseconds, or -1.
    pub max_timestamp_ms: i64,
    /// Its size in bytes.
    pub bytes: u32,
    /// The CRC-32C of all its bytes, including the batch fields that a batch's own CRC omits.
    pub crc: u32,
}

/// The stored form of an [`AbortedTransaction`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Aborted {
    /// The producer.
    pub producer_id: i64,
    /// The offset of the first record.
    pub first_offset: Offset,
    /// The offset of the marker.
    pub last_offset: Offset,
}

impl Aborted {
    pub(crate) fn of(transaction: &AbortedTransaction) -> Self {
        let AbortedTransaction { producer_id, first_offset, last_offset, .. } = *transaction;
        Self { producer_id, first_offset, last_offset }
    }

    pub(crate) fn transaction(&self) -> AbortedTransaction {
        let Self { producer_id, first_offset, last_offset } = *self;
        // Only searches of local index files use the last stable offset, and 0 is always a valid lower bound.
        AbortedTransaction { producer_id, first_offset, last_offset, last_stable_offset: Offset(0) }
    }
}

/// The settings of a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct TopicSettings {
    /// Its name.
    pub name: String,
    /// Its number of partitions.
    pub partition_count: u32,
    /// The number of replicas of the manifest's partition.
    pub replication_factor: u32,
    /// Its config overrides.
    pub overrides: Vec<(String, String)>,
    /// The values that it inherited from its leader, where they differ from Kafka's defaults. `None` if 0.3.0 saved it.
    pub defaults: Option<Vec<(String, String)>>,
}

/// All that a restore needs to know about a partition.
#[derive(Clone, Debug, Default, PartialEq, Archive, Serialize, Deserialize)]
pub struct Manifest {
    /// The time at which it was written, in Unix milliseconds.
    pub written_ms: i64,
    /// The partition's topic.
    pub topic: TopicSettings,
    /// The cluster had allocated the producer ids below this one.
    pub next_producer_id: i64,
    /// The log start offset.
    pub start: i64,
    /// The pages with the older segments, oldest first. The first may also have segments below `start`.
    pub pages: Vec<PageReference>,
    /// The segments after those, oldest first.
    pub segments: Vec<RemoteSegment>,
    /// Their leader epochs, each with its start offset.
    pub epochs: Vec<(i32, i64)>,
}

impl Manifest {
    /// Returns the offset after the last record.
    pub fn end(&self) -> i64 {
        let paged_end = self.pages.last().map_or(self.start, |last| last.end_offset);
        self.segments.last().map_or(paged_end, |last| last.end_offset)
    }

    /// Verifies and decodes a manifest of release 0.3.0.
    ///
    /// # Errors
    /// See [`FormatError`].
    pub fn decode_legacy(bytes: &[u8]) -> Result<Self, FormatError> {
        let archive = unseal(bytes, b"CLRM")?;
        let old = rkyv::from_bytes::<LegacyManifest, rancor::Error>(&archive).map_err(|_| FormatError::Corrupt)?;
        let LegacyManifest { written_ms, partition_count, replication_factor, next_producer_id, start, .. } = old;

        let topic = TopicSettings {
            name: old.topic,
            partition_count,
            replication_factor,
            overrides: old.configs,
            defaults: None,
        };
        Ok(Self {
            written_ms,
            topic,
            next_producer_id,
            start,
            pages: Vec::new(),
            segments: old.segments,
            epochs: old.epochs,
        })
    }
}

/// The manifest of release 0.3.0, which lists all segments.
#[derive(Archive, Deserialize)]
struct LegacyManifest {
    written_ms: i64,
    topic: String,
    partition_count: u32,
    replication_factor: u32,
    configs: Vec<(String, String)>,
    next_producer_id: i64,
    start: i64,
    segments: Vec<RemoteSegment>,
    epochs: Vec<(i32, i64)>,
}

/// Names a [`Page`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct PageReference {
    /// The version of the remote log at which it was written.
    pub version: u64,
    /// A random number.
    pub id: u64,
    /// The offset after its last segment.
    pub end_offset: i64,
    /// The number of its segments.
    pub segment_count: u64,
}

impl PageReference {
    /// Returns its entry in the partition's directory.
    pub fn entry(&self) -> Entry {
        Entry::Page { version: self.version, id: self.id }
    }
}

/// Consecutive segments of a [`Manifest`].
#[derive(Clone, Debug, Default, PartialEq, Archive, Serialize, Deserialize)]
pub struct Page {
    /// The segments, oldest first.
    pub segments: Vec<RemoteSegment>,
    /// Their leader epochs, each with its start offset.
    pub epochs: Vec<(i32, i64)>,
}

/// The committed offsets of some groups in one topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct GroupOffsets {
    /// The group, partition and next offset to consume.
    pub offsets: Vec<(String, i32, i64)>,
}

/// The reason that an object cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    /// It is truncated, changed, or of another kind.
    #[error("the object is corrupt")]
    Corrupt,
    /// A later release wrote it.
    #[error("the object has the unsupported format version {0}")]
    UnknownVersion(u32),
}

fn seal(archive: &[u8], magic: &[u8; 4]) -> Bytes {
    let mut bytes = [archive, magic, &VERSION.to_le_bytes()].concat();
    bytes.extend_from_slice(&crc_of(&bytes).to_le_bytes());
    bytes.into()
}

fn unseal(bytes: &[u8], magic: &[u8; 4]) -> Result<AlignedVec<16>, FormatError> {
    let (checked, crc) = bytes.split_last_chunk().ok_or(FormatError::Corrupt)?;
    let (rest, version) = checked.split_last_chunk().ok_or(FormatError::Corrupt)?;
    let archive = rest.strip_suffix(magic).ok_or(FormatError::Corrupt)?;
    if crc_of(checked) != u32::from_le_bytes(*crc) {
        return Err(FormatError::Corrupt);
    }
    if u32::from_le_bytes(*version) != VERSION {
        return Err(FormatError::UnknownVersion(u32::from_le_bytes(*version)));
    }

    let mut aligned = AlignedVec::with_capacity(archive.len());
    aligned.extend_from_slice(archive);
    Ok(aligned)
}

macro_rules! objects {
    ($($name:ident: $magic:literal),*) => {$(
        impl $name {
            /// Returns the contents of the object.
            pub fn encode(&self) -> Bytes {
                seal(&rkyv::to_bytes::<rancor::Error>(self).expect("the object is smaller than 2 GiB"), $magic)
            }

            /// Verifies and decodes the contents of an object.
            ///
            /// # Errors
            /// See [`FormatError`].
            pub fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
                rkyv::from_bytes::<Self, rancor::Error>(&unseal(bytes, $magic)?).map_err(|_| FormatError::Corrupt)
            }
        }
    )*};
}

objects!(SegmentIndex: b"CLRI", Manifest: b"CLRN", Page: b"CLRP", GroupOffsets: b"CLRO");

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_change_to_an_object_is_detected() {
        let offsets = GroupOffsets { offsets: [("group".into(), 3, 77)].into() };
        let bytes = offsets.encode();
        assert_eq!(GroupOffsets::decode(&bytes), Ok(offsets));
        assert_eq!(Manifest::decode(&bytes), Err(FormatError::Corrupt));
        for at in 0..bytes.len() {
            let mut changed = bytes.to_vec();
            changed[at] ^= 1;
            assert!(GroupOffsets::decode(&changed).is_err() && GroupOffsets::decode(&bytes[..at]).is_err(), "{at}");
        }
    }
}
