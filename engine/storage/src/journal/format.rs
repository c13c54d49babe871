//! On-disk journal format: file, commit and entry headers. Specified in the crate's README.
//!
//! Integers are little-endian. Decoding checks magic number, checksum and version in that order, so a torn header is
//! never reported as an unsupported version.

pub use corelog_base::types::Durability;
use corelog_base::types::{LeaderEpoch, Offset};
use corelog_wire::record_batch::crc_of;

use super::SLOTS_MAX;

/// Current format version.
pub const VERSION: u16 = 2;
/// The version in a [`RetiredHeader`]. It differs from [`VERSION`], so that releases that would take the short file for data
/// loss refuse to start instead.
pub const RETIRED_VERSION: u16 = 3;
/// The length of a file header in bytes. It is alone in block 0.
pub const FILE_HEADER_LEN: usize = 96;
/// The length of a commit header in bytes.
pub const COMMIT_HEADER_LEN: usize = 88;
/// The length of a full entry header in bytes. Most batches have a [shorter one](super::compact_entry).
pub const ENTRY_HEADER_LEN: usize = 88;
/// The magic number of a file header.
pub const FILE_MAGIC: [u8; 4] = *b"CLJF";
/// The magic number of a commit header.
pub const COMMIT_MAGIC: [u8; 4] = *b"CLJC";
/// Entry alignment in bytes, relative to the start of the commit.
pub const ENTRY_ALIGN: usize = 8;

/// Marks an empty commit written only to record that earlier commits are durable.
pub const FLAG_CLOSING: u16 = 1;

/// Upper bound on decoded counters, so that arithmetic on them cannot overflow.
pub const COUNT_MAX: u64 = 1 << 62;

/// The first bytes of a record batch, which its own checksum does not cover.
pub(super) const BATCH_PREFIX_LEN: usize = 21;

/// The type of a journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JournalKind {
    /// The journal of one shard.
    Shard,
    /// The metadata log.
    Metadata,
}

impl JournalKind {
    const fn code(self) -> u16 {
        match self {
            Self::Shard => 0,
            Self::Metadata => 1,
        }
    }

    const fn from_code(code: u16) -> Option<Self> {
        match code {
            0 => Some(Self::Shard),
            1 => Some(Self::Metadata),
            _ => None,
        }
    }
}

pub(super) const fn level_code(level: Durability) -> u8 {
    match level {
        Durability::Fsync => 0,
        Durability::Write => 1,
        Durability::Memory => 2,
    }
}

pub(super) const fn level_from_code(code: u8) -> Option<Durability> {
    match code {
        0 => Some(Durability::Fsync),
        1 => Some(Durability::Write),
        2 => Some(Durability::Memory),
        _ => None,
    }
}

/// The type of an entry's payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryKind {
    /// One record batch, as it is in the segment.
    Records,
    /// A record batch appended again so that an older file can be recycled.
    CarriedRecords,
    /// No payload. The base offset is the new log start offset.
    LogStart,
    /// A compacted segment replaces one or more segments. The base offset is the new segment's; the last offset field
    /// holds the compaction number.
    Replaced,
    /// A record batch, new or carried, that may follow an offset gap left by the leader's compaction.
    SparseRecords,
    /// The log lost a suffix. See [`Self::is_state`] for this kind and the next three.
    Truncate,
    /// The log was emptied and restarts at the base offset.
    Reset,
    /// A newly assigned replica starts with an empty log.
    Create,
    /// The replica was removed from this broker.
    Drop,
    /// The start of a record batch that is split over consecutive entries, which all have the batch's offsets.
    FirstFragment,
    /// Like [`Self::FirstFragment`], for a batch that would otherwise be [`Self::SparseRecords`].
    FirstSparseFragment,
    /// The next bytes of a split batch. The batch's length field tells which fragment is the last.
    NextFragment,
    /// Only from release 0.3.0: record batches that the commit wrote to their segment.
    Reference,
    /// Only from release 0.3.0: the partition's earlier entries are void from the base offset on. No payload.
    LogEnd,
    /// The [`super::Extent`]s of the batches of a deferred write. The base offset is that of its span.
    Extents,
    /// Entries of the metadata quorum's log, in the encoding of `replication`.
    RaftEntries,
    /// Term, vote and commit of the metadata quorum, in the encoding of `replication`.
    RaftHardState,
    /// The high watermarks of several replicated partitions.
    HighWatermarks,
}

impl EntryKind {
    pub(super) const fn code(self) -> u8 {
        match self {
            Self::Records => 1,
            Self::CarriedRecords => 2,
            Self::LogStart => 3,
            Self::Replaced => 4,
            Self::SparseRecords => 5,
            Self::Truncate => 6,
            Self::Reset => 7,
            Self::Create => 8,
            Self::Drop => 9,
            Self::FirstFragment => 10,
            Self::FirstSparseFragment => 11,
            Self::NextFragment => 12,
            Self::Reference => 13,
            Self::LogEnd => 14,
            Self::Extents => 15,
            Self::RaftEntries => 16,
            Self::RaftHardState => 17,
            Self::HighWatermarks => 18,
        }
    }

    pub(super) const fn from_code(code: u8) -> Option<Self> {
        match code {
            1 => Some(Self::Records),
            2 => Some(Self::CarriedRecords),
            3 => Some(Self::LogStart),
            4 => Some(Self::Replaced),
            5 => Some(Self::SparseRecords),
            6 => Some(Self::Truncate),
            7 => Some(Self::Reset),
            8 => Some(Self::Create),
            9 => Some(Self::Drop),
            10 => Some(Self::FirstFragment),
            11 => Some(Self::FirstSparseFragment),
            12 => Some(Self::NextFragment),
            13 => Some(Self::Reference),
            14 => Some(Self::LogEnd),
            15 => Some(Self::Extents),
            16 => Some(Self::RaftEntries),
            17 => Some(Self::RaftHardState),
            18 => Some(Self::HighWatermarks),
            _ => None,
        }
    }

    /// Whether the payload is a record batch, whose own checksum then covers it.
    pub const fn is_records(self) -> bool {
        matches!(self, Self::Records | Self::CarriedRecords | Self::SparseRecords)
    }

    /// Whether the payload is a partition's complete state, which supersedes its earlier entries. The base offset is the
    /// new log end offset; the last offset field holds the metadata offset that assigned the replica.
    pub const fn is_state(self) -> bool {
        matches!(self, Self::Truncate | Self::Reset | Self::Create | Self::Drop)
    }
}

/// An invalid header.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum FormatError {
    #[error("bad magic number")]
    BadMagic,
    #[error("checksum mismatch")]
    Checksum,
    #[error("unsupported format version {found} (expected version {VERSION})")]
    Version { found: u16 },
    #[error("invalid value in field '{0}'")]
    Field(&'static str),
}

/// Journal file header, rewritten each time the file is recycled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileHeader {
    /// The type of the journal.
    pub kind: JournalKind,
    /// The number in the file's name.
    pub slot: u32,
    /// Position in the journal's sequence of files. A recycled file gets a new ordinal.
    pub ordinal: u64,
    /// The incarnation that wrote the header.
    pub incarnation: u64,
    /// Sequence of the file's first commit.
    pub first_sequence: u64,
    /// Checksum of the preceding commit, or 0 if there is none.
    pub predecessor: u32,
    /// The block size in bytes.
    pub block: u32,
    /// Last sequence recovered when this incarnation started.
    pub previous_end: u64,
    /// The file's length in bytes.
    pub file_len: u64,
    /// Highest durable sequence when the header was written.
    pub durable_sequence: u64,
    /// Lowest unreleased ordinal when the header was written, at most `ordinal`.
    pub first_needed: u64,
    /// The owning shard.
    pub shard: u32,
    /// Number of files in the ring when the header was written.
    pub slots: u32,
    /// See [`super::Geometry::directory`].
    pub directory: u64,
}

impl FileHeader {
    /// Encodes the header.
    pub fn encode(&self) -> [u8; FILE_HEADER_LEN] {
        let mut bytes = [0; FILE_HEADER_LEN];
        bytes[..4].copy_from_slice(&FILE_MAGIC);
        put(&mut bytes, 8, VERSION.to_le_bytes());
        put(&mut bytes, 10, self.kind.code().to_le_bytes());
        put(&mut bytes, 12, self.slot.to_le_bytes());
        put(&mut bytes, 16, self.ordinal.to_le_bytes());
        put(&mut bytes, 24, self.incarnation.to_le_bytes());
        put(&mut bytes, 32, self.first_sequence.to_le_bytes());
        put(&mut bytes, 40, self.predecessor.to_le_bytes());
        put(&mut bytes, 44, self.block.to_le_bytes());
        put(&mut bytes, 48, self.previous_end.to_le_bytes());
        put(&mut bytes, 56, self.file_len.to_le_bytes());
        put(&mut bytes, 64, self.durable_sequence.to_le_bytes());
        put(&mut bytes, 72, self.first_needed.to_le_bytes());
        put(&mut bytes, 80, self.shard.to_le_bytes());
        put(&mut bytes, 84, self.slots.to_le_bytes());
        put(&mut bytes, 88, self.directory.to_le_bytes());
        seal(&mut bytes);
        bytes
    }

    /// Reads a header from the first bytes of a file.
    pub fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        let bytes = verify_header(bytes, FILE_HEADER_LEN, FILE_MAGIC)?;
        if u64_at(bytes, 16) == 0 || u64_at(bytes, 32) == 0 {
            return Err(FormatError::Field("ordinal or first sequence"));
        }
        Ok(Self {
            kind: JournalKind::from_code(u16_at(bytes, 10)).ok_or(FormatError::Field("journal"))?,
            slot: u32_at(bytes, 12),
            ordinal: count_at(bytes, 16)?,
            incarnation: count_at(bytes, 24)?,
            first_sequence: count_at(bytes, 32)?,
            predecessor: u32_at(bytes, 40),
            block: u32_at(bytes, 44),
            previous_end: count_at(bytes, 48)?,
            file_len: u64_at(bytes, 56),
            durable_sequence: count_at(bytes, 64)?,
            first_needed: count_at(bytes, 72)?,
            shard: u32_at(bytes, 80),
            slots: slots_at(bytes, 84)?,
            directory: u64_at(bytes, 88),
        })
    }
}

/// The header of a retired file: a free file that was shortened to one block to return its disk space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetiredHeader {
    /// The type of the journal.
    pub kind: JournalKind,
    /// The number in the file's name.
    pub slot: u32,
    /// Generation of the newest durable checkpoint. An older one may need the discarded commits.
    pub checkpoint_generation: u32,
    /// The owning shard.
    pub shard: u32,
    /// See [`super::Geometry::directory`].
    pub directory: u64,
}

impl RetiredHeader {
    /// Encodes the header.
    pub fn encode(&self) -> [u8; FILE_HEADER_LEN] {
        let mut bytes = [0; FILE_HEADER_LEN];
        bytes[..4].copy_from_slice(&FILE_MAGIC);
        put(&mut bytes, 8, RETIRED_VERSION.to_le_bytes());
        put(&mut bytes, 10, self.kind.code().to_le_bytes());
        put(&mut bytes, 12, self.slot.to_le_bytes());
        put(&mut bytes, 16, self.checkpoint_generation.to_le_bytes());
        put(&mut bytes, 80, self.shard.to_le_bytes());
        put(&mut bytes, 88, self.directory.to_le_bytes());
        seal(&mut bytes);
        bytes
    }

    /// Reads a header from the first bytes of a file. Returns `None` if they hold anything else.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let bytes = bytes.get(..FILE_HEADER_LEN)?;
        let header = Self {
            kind: JournalKind::from_code(u16_at(bytes, 10))?,
            slot: u32_at(bytes, 12),
            checkpoint_generation: u32_at(bytes, 16),
            shard: u32_at(bytes, 80),
            directory: u64_at(bytes, 88),
        };

        // This checks the magic number, checksum, version and unused bytes.
        (header.encode() == bytes).then_some(header)
    }
}

/// The header of a commit, at the start of a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommitHeader {
    /// [`FLAG_CLOSING`] or 0.
    pub flags: u16,
    /// Number of entries.
    pub entries: u32,
    /// Ordinal of the containing file.
    pub ordinal: u64,
    /// The incarnation that wrote it.
    pub incarnation: u64,
    /// Commit number, consecutive across files and incarnations.
    pub sequence: u64,
    /// Durability mark: the highest durable sequence when the commit was built. Less than `sequence`.
    pub durable_sequence: u64,
    /// The metadata offset that the shard had applied.
    pub metadata_offset: u64,
    /// Checksum of the preceding commit.
    pub predecessor: u32,
    /// Total size of the entries in bytes.
    pub body_len: u64,
    /// Checksum of the concatenated entry headers.
    pub entry_headers_crc: u32,
    /// The generation of the newest checkpoint or snapshot that was durable when the commit was built; 0 for none.
    pub checkpoint_generation: u32,
    /// Number of files in the ring when the commit was built.
    pub slots: u32,
    /// See [`super::SecretTag`].
    pub tag: u64,
}

impl CommitHeader {
    /// Returns the encoded header and its checksum, which is the next commit's `predecessor`.
    pub fn encode(&self) -> ([u8; COMMIT_HEADER_LEN], u32) {
        let mut bytes = [0; COMMIT_HEADER_LEN];
        bytes[..4].copy_from_slice(&COMMIT_MAGIC);
        put(&mut bytes, 8, VERSION.to_le_bytes());
        put(&mut bytes, 10, self.flags.to_le_bytes());
        put(&mut bytes, 12, self.entries.to_le_bytes());
        put(&mut bytes, 16, self.ordinal.to_le_bytes());
        put(&mut bytes, 24, self.incarnation.to_le_bytes());
        put(&mut bytes, 32, self.sequence.to_le_bytes());
        put(&mut bytes, 40, self.durable_sequence.to_le_bytes());
        put(&mut bytes, 48, self.metadata_offset.to_le_bytes());
        put(&mut bytes, 56, self.predecessor.to_le_bytes());
        put(&mut bytes, 60, self.checkpoint_generation.to_le_bytes());
        put(&mut bytes, 64, self.body_len.to_le_bytes());
        put(&mut bytes, 72, self.entry_headers_crc.to_le_bytes());
        put(&mut bytes, 76, self.slots.to_le_bytes());
        put(&mut bytes, 80, self.tag.to_le_bytes());
        let crc = seal(&mut bytes);
        (bytes, crc)
    }

    /// Reads a header and its checksum field from the first bytes of a block.
    pub fn decode(bytes: &[u8]) -> Result<(Self, u32), FormatError> {
        let bytes = verify_header(bytes, COMMIT_HEADER_LEN, COMMIT_MAGIC)?;
        let header = Self {
            flags: u16_at(bytes, 10),
            entries: u32_at(bytes, 12),
            ordinal: count_at(bytes, 16)?,
            incarnation: count_at(bytes, 24)?,
            sequence: count_at(bytes, 32)?,
            durable_sequence: count_at(bytes, 40)?,
            metadata_offset: count_at(bytes, 48)?,
            predecessor: u32_at(bytes, 56),
            checkpoint_generation: u32_at(bytes, 60),
            body_len: u64_at(bytes, 64),
            entry_headers_crc: u32_at(bytes, 72),
            slots: slots_at(bytes, 76)?,
            tag: u64_at(bytes, 80),
        };
        if header.flags & !FLAG_CLOSING != 0 {
            return Err(FormatError::Field("flags"));
        }
        if header.durable_sequence >= header.sequence {
            return Err(FormatError::Field("durable sequence"));
        }
        Ok((header, u32_at(bytes, 4)))
    }
}

/// The header of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryHeader {
    /// Payload type.
    pub kind: EntryKind,
    /// Durability level of the acknowledgement.
    pub level: Durability,
    /// The payload's length in bytes.
    pub payload_len: u32,
    /// Payload checksum. For a record batch, the batch's CRC field.
    pub payload_crc: u32,
    /// The sequence of its commit.
    pub sequence: u64,
    /// The incarnation that wrote it.
    pub incarnation: u64,
    /// The topic, all zero in the metadata log.
    pub topic_id: [u8; 16],
    /// The partition.
    pub partition: i32,
    /// The leader epoch of the batch.
    pub leader_epoch: LeaderEpoch,
    /// The offset of the batch's first record, or the new log start offset.
    pub base_offset: Offset,
    /// The offset of the batch's last record.
    pub last_offset: Offset,
    /// Base offset of the batch's segment.
    pub segment_base_offset: Offset,
    /// Padding before the payload in bytes, less than a block.
    pub gap: u32,
}

impl EntryHeader {
    /// Encodes the header.
    #[inline(always)]
    pub fn encode(&self) -> [u8; ENTRY_HEADER_LEN] {
        let mut bytes = [0; ENTRY_HEADER_LEN];
        bytes[4] = self.kind.code();
        bytes[6] = level_code(self.level);
        put(&mut bytes, 8, self.payload_len.to_le_bytes());
        put(&mut bytes, 12, self.payload_crc.to_le_bytes());
        put(&mut bytes, 16, self.sequence.to_le_bytes());
        put(&mut bytes, 24, self.incarnation.to_le_bytes());
        put(&mut bytes, 32, self.topic_id);
        put(&mut bytes, 48, self.partition.to_le_bytes());
        put(&mut bytes, 52, self.leader_epoch.0.to_le_bytes());
        put(&mut bytes, 56, self.base_offset.0.to_le_bytes());
        put(&mut bytes, 64, self.last_offset.0.to_le_bytes());
        put(&mut bytes, 72, self.segment_base_offset.0.to_le_bytes());
        put(&mut bytes, 80, self.gap.to_le_bytes());
        let crc = crc32c::crc32c(&bytes[4..]);
        put(&mut bytes, 0, crc.to_le_bytes());
        bytes
    }

    /// Reads a header from the first bytes of an entry.
    pub fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        let Some(bytes) = bytes.get(..ENTRY_HEADER_LEN) else { return Err(FormatError::BadMagic) };
        if crc32c::crc32c(&bytes[4..]) != u32_at(bytes, 0) {
            return Err(FormatError::Checksum);
        }
        Ok(Self {
            kind: EntryKind::from_code(bytes[4]).ok_or(FormatError::Field("kind"))?,
            level: level_from_code(bytes[6]).ok_or(FormatError::Field("durability level"))?,
            payload_len: u32_at(bytes, 8),
            payload_crc: u32_at(bytes, 12),
            sequence: u64_at(bytes, 16),
            incarnation: u64_at(bytes, 24),
            topic_id: at(bytes, 32),
            partition: i32::from_le_bytes(at(bytes, 48)),
            leader_epoch: LeaderEpoch(i32::from_le_bytes(at(bytes, 52))),
            base_offset: Offset(i64::from_le_bytes(at(bytes, 56))),
            last_offset: Offset(i64::from_le_bytes(at(bytes, 64))),
            segment_base_offset: Offset(i64::from_le_bytes(at(bytes, 72))),
            gap: u32_at(bytes, 80),
        })
    }

    /// Verifies `payload`. Record batch fields outside the batch's CRC are compared with this header.
    pub fn matches_payload(&self, payload: &[u8]) -> bool {
        if payload.len() != self.payload_len as usize {
            return false;
        }
        if !self.kind.is_records() {
            return crc_of(payload) == self.payload_crc;
        }

        // A batch starts with its base offset, length, leader epoch, magic byte and CRC.
        payload.len() > BATCH_PREFIX_LEN
            && i64::from_be_bytes(at(payload, 0)) == self.base_offset.0
            && u32::from_be_bytes(at(payload, 8)) as usize == payload.len() - 12
            && i32::from_be_bytes(at(payload, 12)) == self.leader_epoch.0
            && payload[16] == 2
            && u32::from_be_bytes(at(payload, 17)) == self.payload_crc
            && crc_of(&payload[BATCH_PREFIX_LEN..]) == self.payload_crc
    }
}

/// Returns the offset of the entry after one ending at `end`, relative to the commit.
pub const fn next_entry(end: usize) -> usize {
    end.next_multiple_of(ENTRY_ALIGN)
}

pub(super) fn put<const N: usize>(bytes: &mut [u8], offset: usize, value: [u8; N]) {
    bytes[offset..offset + N].copy_from_slice(&value);
}

pub(super) fn at<const N: usize>(bytes: &[u8], offset: usize) -> [u8; N] {
    bytes[offset..offset + N].try_into().expect("a slice of N bytes is an array of N bytes")
}

fn u16_at(bytes: &[u8], offset: usize) -> u16 {
    u16::from_le_bytes(at(bytes, offset))
}

fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    u32::from_le_bytes(at(bytes, offset))
}

fn u64_at(bytes: &[u8], offset: usize) -> u64 {
    u64::from_le_bytes(at(bytes, offset))
}

/// Reads a counter such as an ordinal or sequence, rejecting implausibly large values.
fn count_at(bytes: &[u8], offset: usize) -> Result<u64, FormatError> {
    let count = u64_at(bytes, offset);
    if count <= COUNT_MAX { Ok(count) } else { Err(FormatError::Field("counter")) }
}

fn slots_at(bytes: &[u8], offset: usize) -> Result<u32, FormatError> {
    let slots = u32_at(bytes, offset);
    if slots <= SLOTS_MAX { Ok(slots) } else { Err(FormatError::Field("number of files")) }
}

/// Stores the checksum of `bytes[8..]` at offset 4 and returns it.
fn seal(bytes: &mut [u8]) -> u32 {
    let crc = crc32c::crc32c(&bytes[8..]);
    put(bytes, 4, crc.to_le_bytes());
    crc
}

/// Checks magic number, checksum and version, and returns the first `len` bytes.
fn verify_header(bytes: &[u8], len: usize, magic: [u8; 4]) -> Result<&[u8], FormatError> {
    let Some(bytes) = bytes.get(..len) else { return Err(FormatError::BadMagic) };
    if bytes[..4] != magic {
        return Err(FormatError::BadMagic);
    }
    if crc32c::crc32c(&bytes[8..]) != u32_at(bytes, 4) {
        return Err(FormatError::Checksum);
    }
    match u16_at(bytes, 8) {
        VERSION => Ok(bytes),
        found => Err(FormatError::Version { found }),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn file_header() -> FileHeader {
        FileHeader {
            kind: JournalKind::Metadata,
            slot: 3,
            ordinal: 0x1111_2222_3333_4444,
            incarnation: 7,
            first_sequence: 99,
            predecessor: 0xdead_beef,
            block: 4096,
            previous_end: 98,
            file_len: 64 << 20,
            durable_sequence: 97,
            first_needed: 5,
            shard: 2,
            slots: 8,
            directory: 0x0102_0304_0506_0708,
        }
    }

    fn commit_header() -> CommitHeader {
        CommitHeader {
            flags: FLAG_CLOSING,
            entries: 4,
            ordinal: 12,
            incarnation: 3,
            sequence: 1000,
            durable_sequence: 998,
            metadata_offset: 55,
            predecessor: 0x1234_5678,
            body_len: 777,
            entry_headers_crc: 0x8765_4321,
            checkpoint_generation: 17,
            slots: 8,
            tag: 9,
        }
    }

    prop_compose! {
        fn entry_header()(
            kind in prop::sample::select(&[EntryKind::Records, EntryKind::CarriedRecords, EntryKind::LogStart,
                EntryKind::SparseRecords, EntryKind::Truncate, EntryKind::Reset, EntryKind::Create, EntryKind::Drop,
                EntryKind::Replaced, EntryKind::Reference, EntryKind::LogEnd, EntryKind::Extents, EntryKind::RaftEntries,
                EntryKind::RaftHardState][..]),
            level in prop::sample::select(&[Durability::Fsync, Durability::Write, Durability::Memory][..]),
            numbers in any::<[u32; 3]>(), longs in any::<[u64; 2]>(), topic_id in any::<[u8; 16]>(),
            ints in any::<[i32; 2]>(), offsets in any::<[i64; 3]>(),
        ) -> EntryHeader {
            EntryHeader {
                kind, level, payload_len: numbers[0], payload_crc: numbers[1], sequence: longs[0],
                incarnation: longs[1], topic_id, partition: ints[0], leader_epoch: LeaderEpoch(ints[1]), base_offset: Offset(offsets[0]),
                last_offset: Offset(offsets[1]), segment_base_offset: Offset(offsets[2]), gap: numbers[2],
            }
        }
    }

    #[test]
    fn headers_round_trip() {
        assert_eq!(FileHeader::decode(&file_header().encode()), Ok(file_header()));
        let (bytes, crc) = commit_header().encode();
        assert_eq!(CommitHeader::decode(&bytes), Ok((commit_header(), crc)));
    }

    #[test]
    fn layout_matches_specification() {
        let bytes = file_header().encode();
        assert_eq!(&bytes[..4], b"CLJF");
        assert_eq!(&bytes[8..16], [2, 0, 1, 0, 3, 0, 0, 0]);
        assert_eq!(&bytes[16..24], [0x44, 0x44, 0x33, 0x33, 0x22, 0x22, 0x11, 0x11]);
        assert_eq!(&bytes[88..96], [8, 7, 6, 5, 4, 3, 2, 1]);
        assert_eq!(crc32c::crc32c(&bytes[8..]).to_le_bytes(), bytes[4..8]);
        let (bytes, crc) = commit_header().encode();
        assert_eq!(&bytes[..4], b"CLJC");
        assert_eq!(bytes[4..8], crc.to_le_bytes());
        assert_eq!(&bytes[32..34], [0xe8, 3]);
        assert_eq!(bytes[64..66], 777u16.to_le_bytes());
    }

    #[test]
    fn detects_every_bit_flip() {
        let file = file_header().encode();
        let (commit, _) = commit_header().encode();
        for bit in 0..FILE_HEADER_LEN * 8 {
            let mut bytes = file;
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(FileHeader::decode(&bytes).is_err(), "bit {bit}");
        }
        for bit in 0..COMMIT_HEADER_LEN * 8 {
            let mut bytes = commit;
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(CommitHeader::decode(&bytes).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn retired_header_is_no_file_header() {
        let header =
            RetiredHeader { kind: JournalKind::Shard, slot: 7, checkpoint_generation: 9, shard: 2, directory: 0x1234 };
        let bytes = header.encode();
        assert_eq!(RetiredHeader::decode(&bytes), Some(header));
        assert_eq!(FileHeader::decode(&bytes), Err(FormatError::Version { found: 3 }), "0.2.0 refuses the file");
        assert_eq!(RetiredHeader::decode(&file_header().encode()), None);
        for at in 0..FILE_HEADER_LEN {
            let mut flipped = bytes;
            flipped[at] ^= 1;
            assert_eq!(RetiredHeader::decode(&flipped), None, "byte {at}");
        }
    }

    #[test]
    fn rejects_unsupported_versions() {
        let mut bytes = file_header().encode();
        for found in [0, 1, 3] {
            bytes[8] = found as u8;
            seal(&mut bytes);
            assert_eq!(FileHeader::decode(&bytes), Err(FormatError::Version { found }));
        }
        let (mut bytes, _) = commit_header().encode();
        bytes[8] = 9;
        assert_eq!(CommitHeader::decode(&bytes), Err(FormatError::Checksum));
        seal(&mut bytes);
        assert_eq!(CommitHeader::decode(&bytes), Err(FormatError::Version { found: 9 }));
    }

    #[test]
    fn rejects_durable_sequence_not_below_sequence() {
        let mut header = commit_header();
        header.durable_sequence = header.sequence;
        assert_eq!(CommitHeader::decode(&header.encode().0), Err(FormatError::Field("durable sequence")));
    }

    #[test]
    fn verifies_batch_crc_and_prefix() {
        let mut batch = [7u8; 80];
        put(&mut batch, 0, 42i64.to_be_bytes());
        put(&mut batch, 8, 68u32.to_be_bytes());
        put(&mut batch, 12, 5i32.to_be_bytes());
        batch[16] = 2;
        let crc = crc32c::crc32c(&batch[21..]);
        put(&mut batch, 17, crc.to_be_bytes());
        let header = EntryHeader {
            kind: EntryKind::Records,
            level: Durability::Fsync,
            payload_len: 80,
            payload_crc: crc,
            sequence: 1,
            incarnation: 1,
            topic_id: [1; 16],
            partition: 0,
            leader_epoch: LeaderEpoch(5),
            base_offset: Offset(42),
            last_offset: Offset(43),
            segment_base_offset: Offset(0),
            gap: 0,
        };
        assert!(header.matches_payload(&batch));
        assert!(!header.matches_payload(&batch[..79]));
        for byte in 0..batch.len() {
            batch[byte] ^= 0x40;
            assert!(!header.matches_payload(&batch), "byte {byte}");
            batch[byte] ^= 0x40;
        }
    }

    proptest! {
        #[test]
        fn entry_header_round_trips_and_detects_bit_flips(header in entry_header(), bit in 0..ENTRY_HEADER_LEN * 8) {
            let mut bytes = header.encode();
            prop_assert_eq!(EntryHeader::decode(&bytes), Ok(header));
            bytes[bit / 8] ^= 1 << (bit % 8);
            prop_assert_eq!(EntryHeader::decode(&bytes), Err(FormatError::Checksum));
        }

        #[test]
        fn rejects_arbitrary_bytes(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            prop_assert!(FileHeader::decode(&bytes).is_err());
            prop_assert!(CommitHeader::decode(&bytes).is_err());
            prop_assert!(EntryHeader::decode(&bytes).is_err());
        }
    }
}
