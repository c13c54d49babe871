//! Several log directories (`log.dirs`): their marker files, and the placement of new partitions.
//!
//! Directory 0 has the superblock, which records the number of directories. Every other one has a marker. A partition
//! stays in the directory where recovery finds it until it is moved, so neither the shard count nor a new directory moves any data.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::types::ShardTopology;
use corelog_wire::ids::TopicId;

use crate::{MoveThrottle, Volume};

/// The name of the marker file.
pub const MARKER: &str = "log-dir.metadata";

/// With a number appended, the name of an empty file that records the last incarnation to use a directory other than the
/// first. Renaming it is atomic and needs no free space.
pub const INCARNATION_PREFIX: &str = "incarnation-";

/// Prefix of the empty directory in the first `topics/` that is named after the last incarnation. No partition has such a name.
pub const TOPICS_INCARNATION_PREFIX: &str = ".incarnation.";

/// The identity of a log directory other than the first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogDirMarker {
    /// The directory id in the superblock.
    pub directory_id: [u8; 16],
    /// The number of the log directory, at least 1.
    pub number: u8,
}

impl LogDirMarker {
    /// Returns the contents of the marker file.
    pub fn encode(&self) -> String {
        format!("version: 0\ndirectory_id: {}\nnumber: {}\n", TopicId(self.directory_id), self.number)
    }

    /// Parses a marker file. Returns `None` if it is incomplete or corrupt.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let text = core::str::from_utf8(bytes).ok()?.strip_prefix("version: 0\ndirectory_id: ")?;
        let (id, number) = text.strip_suffix('\n')?.split_once("\nnumber: ")?;
        let number = number.parse().ok().filter(|number| *number > 0)?;
        Some(Self { directory_id: id.parse::<TopicId>().ok()?.0, number })
    }
}

/// A shard's view of the log directories.
#[derive(Debug, Default)]
pub struct LogDirs {
    /// The numbers of the directories that get new partitions. Empty stands for directory 0.
    pub usable: Vec<u8>,
    /// The last measurement of each directory. Empty if there is only one.
    pub volumes: Vec<Volume>,
    /// The node's limit on moves between them.
    pub move_throttle: MoveThrottle,
}

impl LogDirs {
    /// Returns the directory for a new partition. A topic's partitions are spread round-robin, as they are over shards.
    pub fn place(&self, topic: TopicId, partition: i32) -> u8 {
        let spread = ShardTopology { shard_count: self.usable.len().max(1) as u32, ..ShardTopology::SINGLE };
        self.usable.get(usize::from(spread.initial_owner(topic, partition).0)).copied().unwrap_or(0)
    }
}
