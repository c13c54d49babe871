//! Superblock: the identity, layout and incarnation of a data directory, stored in two copies.
//!
//! The invalid or older copy is written and synced first, so a crash always leaves one valid copy. Reading modifies
//! nothing; the next write repairs an invalid copy. Losing both copies is fatal.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use alloc::{format, vec};

use corelog_base::config::LogDirSet;
use corelog_base::ids::Ids;
use corelog_base::io::{Disk, ENOENT, IoError, OpenMode, Step};
use corelog_wire::buffer::{ALIGN, AlignedBuf};

use crate::journal::SecretTag;
use crate::journal::format::COUNT_MAX;
use crate::offline::HeldLayout;
use crate::paths;
use crate::paths::TOPICS;

/// Format version of the data directory.
///
/// Raise it with every incompatible change to any file. The superblock is read first, so an incompatible directory is
/// rejected before anything in it is modified.
pub const VERSION: u16 = 6;
/// The version of the previous release, which is the oldest that is read. The first start upgrades it.
const VERSION_OLDEST: u16 = 5;
/// The paths of the two copies, relative to the data directory.
pub const PATHS: [&str; 2] = ["superblock-a", "superblock-b"];
/// Minimum block size in bytes.
pub const BLOCK_MIN: usize = 4096;

const MAGIC: [u8; 4] = *b"CLSB";
/// The checksum covers the bytes from 8 to here.
const LEN: usize = 256;
/// Identifies an Apache Kafka data directory.
pub const KAFKA_MARKER_FILE: &str = "meta.properties";

/// The fields of the superblock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Contents {
    /// The block size in bytes, for the life of the directory.
    pub block: u32,
    /// Incremented by each write.
    pub generation: u64,
    /// Incremented by each start.
    pub incarnation: u64,
    /// Incremented by each change of the shard count.
    pub layout_generation: u64,
    /// The number of shards.
    pub shards: u32,
    /// The number of log directories, including this one.
    pub log_dirs: u8,
    /// The node that the directory belongs to.
    pub node_id: i32,
    /// The length of each journal file in bytes.
    pub journal_file_len: u64,
    /// The length of each file of the metadata log in bytes.
    pub metadata_file_len: u64,
    /// The cluster that the directory belongs to.
    pub cluster_id: [u8; 16],
    /// Unique id of this directory.
    pub directory_id: [u8; 16],
    /// Whether the last shutdown was clean.
    pub clean: bool,
    /// Minimum number of journal files per shard. Detects the loss of the only file that has a header.
    pub journal_files: u32,
    /// Minimum number of metadata journal files.
    pub metadata_files: u32,
    /// Last incarnation that shut down cleanly, checkpointing every shard; 0 if unknown.
    pub clean_incarnation: u64,
    /// Whether the node joined a running cluster, so that its metadata quorum starts without members.
    pub has_joined: bool,
    /// Whether the layout has an [`crate::offline::OfflineState`].
    pub has_offline_state: bool,
    /// The log directories that were cordoned and empty when the layout was made, and so have no shard directory.
    pub drained_dirs: LogDirSet,
    /// The tag of the journals' commits. The first start chooses it.
    pub secret_tag: Option<SecretTag>,
}

/// Parameters of a new data directory.
#[derive(Clone, Copy, Debug)]
pub struct NewDirectory {
    /// The owning node.
    pub node_id: i32,
    /// The number of shards.
    pub shards: u32,
    /// The length of each journal file in bytes.
    pub journal_file_len: u64,
    /// The length of each file of the metadata log in bytes.
    pub metadata_file_len: u64,
    /// The owning cluster.
    pub cluster_id: [u8; 16],
    /// A random directory id.
    pub directory_id: [u8; 16],
    /// See [`Contents::has_joined`].
    pub has_joined: bool,
}

/// An unusable data directory.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum SuperblockError {
    #[error("superblock: {0}")]
    Io(#[from] IoError),
    #[error("{path}: {}; use the Corelog version that wrote it, or a new data directory", DecodeError::Version(*.found))]
    Version { path: &'static str, found: u16 },
    #[error(
        "the data directory has formats of a release before 0.4.0; nothing was changed: start Corelog 0.4.0 on it, stop that \
         with SIGTERM, and then upgrade"
    )]
    Outdated,
    #[error("neither {} nor {} is valid; restore one from a backup or use another data directory", PATHS[0], PATHS[1])]
    Corrupt,
    #[error("found '{beside}' but no superblock; restore {} or use another data directory", PATHS[0])]
    Missing { beside: String },
    #[error("this is an Apache Kafka data directory; choose another --data-dir, or take it over with --adopt")]
    Kafka,
    #[error("data directory belongs to node {found}, not {configured}; set node.id={found} or use another directory")]
    NodeId { found: i32, configured: i32 },
    #[error("data directory needs a file system that supports {found}-byte blocks; this one requires {required}")]
    Block { found: u32, required: usize },
}

/// The superblock of a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Superblock {
    contents: Contents,
    /// Index of the invalid or older copy, which is written first.
    first: usize,
    /// Whether release 0.4.0 wrote the copy that was read.
    may_have_references: bool,
    /// Warning to log if one copy was invalid.
    pub repaired: Option<String>,
}

impl Superblock {
    /// Reads the superblock. Returns `None` if the directory has no Corelog data.
    pub fn read(disk: &mut dyn Disk, ids: &mut Ids) -> Result<Option<Self>, SuperblockError> {
        let mut copies = Vec::new();
        let mut may_have_references = true;
        for path in PATHS {
            let bytes = read_copy(disk, ids, path)?;
            let copy = match bytes.as_deref().map(Contents::decode) {
                None => CopyState::Absent,
                // Left by an interrupted creation.
                Some(_) if bytes.as_deref().is_some_and(is_blank) => CopyState::Absent,
                Some(Ok(contents)) => CopyState::Good(contents),
                Some(Err(DecodeError::Version(..VERSION_OLDEST))) => return Err(SuperblockError::Outdated),
                Some(Err(DecodeError::Version(found))) => return Err(SuperblockError::Version { path, found }),
                Some(Err(DecodeError::Corrupt)) => CopyState::Bad,
            };
            if let (CopyState::Good(_), Some(bytes)) = (&copy, &bytes) {
                may_have_references &= u16::from_le_bytes(at(bytes, 8)) == VERSION_OLDEST;
            }
            copies.push(copy);
        }

        let good = |copy: &CopyState| match copy {
            CopyState::Good(contents) => Some(*contents),
            _ => None,
        };
        let (contents, first) = match (good(&copies[0]), good(&copies[1])) {
            (Some(a), Some(b)) if a.generation > b.generation => (a, 1),
            (Some(_), Some(b)) => (b, 0),
            (Some(a), None) => (a, 1),
            (None, Some(b)) => (b, 0),
            (None, None) if copies.contains(&CopyState::Bad) => return Err(SuperblockError::Corrupt),
            (None, None) => return check_unused(disk).map(|()| None),
        };

        let required = disk.block_size();
        if !(contents.block as usize).is_multiple_of(required) {
            return Err(SuperblockError::Block { found: contents.block, required });
        }

        let bad = good(&copies[first]).is_none();
        let repaired = bad.then(|| format!("{} is missing or corrupt; using the other copy", PATHS[first]));
        Ok(Some(Self { contents, first, may_have_references, repaired }))
    }

    /// Writes the superblock of a new data directory, before anything else is created in it.
    pub fn create(disk: &mut dyn Disk, new: NewDirectory, ids: &mut Ids) -> Result<Self, SuperblockError> {
        let contents = Contents {
            block: disk.block_size().max(BLOCK_MIN) as u32,
            generation: 0,
            incarnation: 0,
            layout_generation: 0,
            shards: new.shards,
            log_dirs: 1,
            node_id: new.node_id,
            journal_file_len: new.journal_file_len,
            metadata_file_len: new.metadata_file_len,
            cluster_id: new.cluster_id,
            directory_id: new.directory_id,
            clean: true,
            journal_files: 0,
            metadata_files: 0,
            clean_incarnation: 0,
            has_joined: new.has_joined,
            has_offline_state: false,
            drained_dirs: LogDirSet::default(),
            secret_tag: None,
        };
        let mut this = Self { contents, first: 0, may_have_references: false, repaired: None };
        this.write(disk, ids)?;
        Ok(this)
    }

    /// Returns the superblock's fields.
    pub fn contents(&self) -> &Contents {
        &self.contents
    }

    /// Returns whether release 0.4.0 was the last to run on the directory, and did not shut down cleanly.
    pub(crate) fn may_have_incomplete_references(&self) -> bool {
        self.may_have_references && !self.contents.clean
    }

    /// Returns the value for [`crate::journal::Geometry::directory`].
    pub fn directory_tag(&self) -> u64 {
        let [a, b, c, d, e, f, g, h, ..] = self.contents.directory_id;
        u64::from_le_bytes([a, b, c, d, e, f, g, h])
    }

    /// Makes `random` the secret tag, unless there is one. It becomes durable with the next incarnation, which is the first to use it.
    pub fn choose_secret_tag(&mut self, random: u64) {
        let since = self.contents.incarnation + 1;
        self.contents.secret_tag.get_or_insert(SecretTag { value: random, since });
    }

    /// Rejects a directory that belongs to another node.
    pub fn check_node_id(&self, configured: i32) -> Result<(), SuperblockError> {
        let found = self.contents.node_id;
        if found == configured { Ok(()) } else { Err(SuperblockError::NodeId { found, configured }) }
    }

    /// Durably starts the next incarnation. Returns whether the last shutdown was clean.
    pub fn begin_incarnation(&mut self, disk: &mut dyn Disk, ids: &mut Ids) -> Result<bool, SuperblockError> {
        let was_clean = self.contents.clean;
        self.contents.incarnation += 1;
        self.contents.clean = false;
        self.write(disk, ids)?;
        Ok(was_clean)
    }

    /// Durably records the journals' file counts if they changed. Call before acknowledging any write.
    pub fn record_file_counts(
        &mut self,
        disk: &mut dyn Disk,
        ids: &mut Ids,
        journal_files: u32,
        metadata_files: u32,
    ) -> Result<(), SuperblockError> {
        if (self.contents.journal_files, self.contents.metadata_files) == (journal_files, metadata_files) {
            return Ok(());
        }
        self.contents.journal_files = journal_files;
        self.contents.metadata_files = metadata_files;
        self.write(disk, ids)
    }

    /// Durably switches to the next layout generation, with `shards` shards in `log_dirs` log directories.
    pub fn change_layout(
        &mut self,
        disk: &mut dyn Disk,
        ids: &mut Ids,
        shards: u32,
        log_dirs: u8,
        drained_dirs: LogDirSet,
        has_offline_state: bool,
    ) -> Result<(), SuperblockError> {
        self.contents.layout_generation += 1;
        self.contents.shards = shards;
        self.contents.log_dirs = log_dirs;
        self.contents.drained_dirs = drained_dirs;
        self.contents.has_offline_state = has_offline_state;
        // The new shards have no journals yet.
        self.contents.journal_files = 0;
        self.write(disk, ids)
    }

    /// Returns a copy with which the shards of an earlier layout are validated. It must not be written.
    #[must_use]
    pub fn for_layout(&self, held: &HeldLayout) -> Self {
        let mut copy = self.clone();
        copy.contents.journal_files = held.journal_files;
        copy.contents.clean_incarnation = held.clean_incarnation;
        copy
    }

    /// Returns the steps that record a clean shutdown. Run them in order, after everything else is durable.
    pub fn mark_clean(&mut self, ids: &mut Ids) -> Vec<Step> {
        self.contents.clean = true;
        self.contents.clean_incarnation = self.contents.incarnation;
        self.next_write(ids)
    }

    /// Disables the stale shard check after the operator has accepted a stale shard.
    pub fn clear_clean_incarnation(&mut self, disk: &mut dyn Disk, ids: &mut Ids) -> Result<(), SuperblockError> {
        self.contents.clean_incarnation = 0;
        self.write(disk, ids)
    }

    fn write(&mut self, disk: &mut dyn Disk, ids: &mut Ids) -> Result<(), SuperblockError> {
        for step in self.next_write(ids) {
            disk.run(step)?;
        }
        Ok(())
    }

    /// The steps that write both copies with the next generation.
    fn next_write(&mut self, ids: &mut Ids) -> Vec<Step> {
        self.contents.generation += 1;
        let block = self.contents.block as usize;
        let mut buffer = AlignedBuf::with_capacity_and_align(block, block.max(ALIGN));
        buffer.extend_from_slice(&self.contents.encode());
        buffer.pad_with_zeros_to(block);
        let bytes = buffer.freeze();

        let mut steps = Vec::new();
        for path in [PATHS[self.first], PATHS[1 - self.first]] {
            let file = ids.file();
            steps.push(Step::Open { file, path: path.to_string(), mode: OpenMode::WRITE });
            steps.push(Step::Write { file, offset: 0, data: [bytes.clone()].into(), durable: false });
            steps.push(Step::Sync { file });
            steps.push(Step::Close { file });
            steps.push(Step::SyncDir { path: String::new() });
        }
        // Both copies are now identical.
        self.first = 0;
        self.may_have_references = false;
        steps
    }
}

#[derive(PartialEq, Eq)]
enum CopyState {
    Absent,
    Bad,
    Good(Contents),
}

/// An invalid superblock copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum DecodeError {
    #[error("bad magic number or checksum")]
    Corrupt,
    #[error("unsupported format version {0} (expected version {VERSION})")]
    Version(u16),
}

/// Checks that a directory without a superblock has neither Corelog's nor Kafka's data.
fn check_unused(disk: &mut dyn Disk) -> Result<(), SuperblockError> {
    let names: Vec<String> = disk.list("")?.into_iter().map(|entry| entry.name).collect();
    if names.iter().any(|name| name == KAFKA_MARKER_FILE) {
        return Err(SuperblockError::Kafka);
    }

    // An empty topics directory may just be a mount point.
    let has_topics = disk.list(TOPICS)?.iter().any(|entry| paths::is_partition_dir(&entry.name));
    for name in names {
        let is_data = if name == TOPICS { has_topics } else { name.starts_with("shard-") || name == paths::METADATA };
        if is_data {
            return Err(SuperblockError::Missing { beside: name });
        }
    }
    Ok(())
}

fn is_blank(bytes: &[u8]) -> bool {
    bytes.iter().all(|&byte| byte == 0)
}

/// Reads the first block of a copy, or returns `None` if the file does not exist.
fn read_copy(disk: &mut dyn Disk, ids: &mut Ids, path: &str) -> Result<Option<Vec<u8>>, SuperblockError> {
    let file = ids.file();
    match disk.run(Step::Open { file, path: path.to_string(), mode: OpenMode::READ }) {
        Err(error) if error.errno == ENOENT => return Ok(None),
        other => other?,
    };
    let read = disk.run(Step::Read { file, offset: 0, len: disk.block_size().max(BLOCK_MIN) });
    disk.run(Step::Close { file })?;
    match read {
        Ok(bytes) => Ok(Some(bytes.to_vec())),
        // Treat it as corrupt; the other copy may be readable.
        Err(error) if error.errno == corelog_base::io::EIO => Ok(Some(vec![0xff; LEN])),
        Err(error) => Err(error.into()),
    }
}

impl Contents {
    fn encode(&self) -> [u8; LEN] {
        let mut bytes = [0; LEN];
        bytes[..4].copy_from_slice(&MAGIC);
        put(&mut bytes, 8, VERSION.to_le_bytes());
        put(&mut bytes, 12, self.block.to_le_bytes());
        put(&mut bytes, 16, self.generation.to_le_bytes());
        put(&mut bytes, 24, self.incarnation.to_le_bytes());
        put(&mut bytes, 32, self.layout_generation.to_le_bytes());
        put(&mut bytes, 40, self.shards.to_le_bytes());
        put(&mut bytes, 44, self.node_id.to_le_bytes());
        put(&mut bytes, 48, self.journal_file_len.to_le_bytes());
        put(&mut bytes, 56, self.metadata_file_len.to_le_bytes());
        put(&mut bytes, 64, self.cluster_id);
        put(&mut bytes, 80, self.directory_id);
        bytes[96] = u8::from(self.clean);
        bytes[97] = u8::from(self.has_joined);
        bytes[98] = self.log_dirs - 1;
        bytes[99] = u8::from(self.has_offline_state);
        put(&mut bytes, 100, self.journal_files.to_le_bytes());
        put(&mut bytes, 104, self.metadata_files.to_le_bytes());
        put(&mut bytes, 112, self.clean_incarnation.to_le_bytes());
        put(&mut bytes, 120, self.drained_dirs.to_bytes());
        if let Some(tag) = self.secret_tag {
            put(&mut bytes, 152, tag.value.to_le_bytes());
            put(&mut bytes, 160, tag.since.to_le_bytes());
        }
        let crc = crc32c::crc32c(&bytes[8..]);
        put(&mut bytes, 4, crc.to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let Some(bytes) = bytes.get(..LEN) else { return Err(DecodeError::Corrupt) };
        if bytes[..4] != MAGIC || crc32c::crc32c(&bytes[8..]) != u32::from_le_bytes(at(bytes, 4)) {
            return Err(DecodeError::Corrupt);
        }

        let version = u16::from_le_bytes(at(bytes, 8));
        if !(VERSION_OLDEST..=VERSION).contains(&version) {
            return Err(DecodeError::Version(version));
        }
        let block = u32::from_le_bytes(at(bytes, 12));
        if !block.is_power_of_two() || (block as usize) < BLOCK_MIN {
            return Err(DecodeError::Corrupt);
        }
        if [16, 24, 32].into_iter().any(|offset| u64::from_le_bytes(at(bytes, offset)) > COUNT_MAX) {
            return Err(DecodeError::Corrupt);
        }

        // The first directory is always in use.
        let drained_dirs = LogDirSet::from_bytes(at(bytes, 120));
        if drained_dirs.contains(0) {
            return Err(DecodeError::Corrupt);
        }

        let tag = SecretTag { value: u64::from_le_bytes(at(bytes, 152)), since: u64::from_le_bytes(at(bytes, 160)) };
        Ok(Self {
            block,
            generation: u64::from_le_bytes(at(bytes, 16)),
            incarnation: u64::from_le_bytes(at(bytes, 24)),
            layout_generation: u64::from_le_bytes(at(bytes, 32)),
            shards: u32::from_le_bytes(at(bytes, 40)),
            log_dirs: bytes[98].checked_add(1).ok_or(DecodeError::Corrupt)?,
            node_id: i32::from_le_bytes(at(bytes, 44)),
            journal_file_len: u64::from_le_bytes(at(bytes, 48)),
            metadata_file_len: u64::from_le_bytes(at(bytes, 56)),
            cluster_id: at(bytes, 64),
            directory_id: at(bytes, 80),
            clean: bytes[96] == 1,
            journal_files: u32::from_le_bytes(at(bytes, 100)),
            metadata_files: u32::from_le_bytes(at(bytes, 104)),
            clean_incarnation: u64::from_le_bytes(at(bytes, 112)),
            has_joined: bytes[97] == 1,
            has_offline_state: bytes[99] == 1,
            drained_dirs,
            secret_tag: (tag.since > 0).then_some(tag),
        })
    }
}

/// Decodes one superblock copy, for `corelog dump`.
pub fn inspect(bytes: &[u8]) -> Result<Contents, DecodeError> {
    Contents::decode(bytes)
}

fn put<const N: usize>(bytes: &mut [u8], offset: usize, value: [u8; N]) {
    bytes[offset..offset + N].copy_from_slice(&value);
}

fn at<const N: usize>(bytes: &[u8], offset: usize) -> [u8; N] {
    bytes[offset..offset + N].try_into().expect("a slice of N bytes is an array of N bytes")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn contents() -> Contents {
        Contents {
            log_dirs: 3,
            block: 4096,
            generation: 5,
            incarnation: 3,
            layout_generation: 1,
            shards: 2,
            node_id: 7,
            journal_file_len: 64 << 20,
            metadata_file_len: 4 << 20,
            cluster_id: [1; 16],
            directory_id: [2; 16],
            clean: true,
            journal_files: 4,
            metadata_files: 3,
            clean_incarnation: 2,
            has_joined: true,
            has_offline_state: false,
            drained_dirs: [2, 200].into_iter().collect(),
            secret_tag: Some(SecretTag { value: 77, since: 2 }),
        }
    }

    #[test]
    fn round_trips_and_detects_bit_flips() {
        let bytes = contents().encode();
        assert_eq!(inspect(&bytes), Ok(contents()));
        for bit in 0..LEN * 8 {
            let mut bytes = bytes;
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(inspect(&bytes).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn rejects_older_and_newer_versions() {
        for version in [1, VERSION_OLDEST - 1, VERSION + 1] {
            let mut bytes = contents().encode();
            put(&mut bytes, 8, version.to_le_bytes());
            let crc = crc32c::crc32c(&bytes[8..]);
            put(&mut bytes, 4, crc.to_le_bytes());
            assert_eq!(inspect(&bytes), Err(DecodeError::Version(version)));
        }
    }
}
