//! The record of a node's offline log directories, and of the replicas that are offline with them.
//!
//! Recovery writes it for a new layout, before the superblock commits that layout. The file is text, so that an operator
//! can read it.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::config::LogDirSet;
use corelog_wire::ids::TopicId;

/// With the layout generation appended, the name of the file in the data directory.
pub const PREFIX: &str = "offline.";

const HEADER: &str = "version 0\n";

/// An earlier layout whose shard directories are kept, because they have the state of offline replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldLayout {
    /// The layout generation.
    pub generation: u64,
    /// Its number of shards.
    pub shards: u32,
    /// The log directories that were already offline while it was in use.
    pub offline_dirs: LogDirSet,
    /// The log directories that were drained, and so had no shard directory.
    pub drained_dirs: LogDirSet,
    /// The superblock's journal file count when the layout was replaced.
    pub journal_files: u32,
    /// The superblock's last clean incarnation at that time.
    pub clean_incarnation: u64,
    /// The offline replicas by topic id and partition, each with its identity: the metadata offset that assigned it.
    pub replicas: BTreeMap<(TopicId, i32), u64>,
}

/// The state that belongs to a layout with offline log directories.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OfflineState {
    /// The log directories that the layout does not use.
    pub dirs: LogDirSet,
    /// The earlier layouts that have offline replicas, oldest first.
    pub held: Vec<HeldLayout>,
}

impl OfflineState {
    /// Returns the contents of the file.
    pub fn encode(&self) -> String {
        let list = |dirs: LogDirSet| dirs.iter().map(|number| format!(" {number}")).collect::<String>();

        let mut text = format!("{HEADER}directories{}\n", list(self.dirs));
        for held in &self.held {
            let HeldLayout {
                generation,
                shards,
                offline_dirs,
                drained_dirs,
                journal_files,
                clean_incarnation,
                replicas,
            } = held;
            text +=
                &format!("layout {generation} {shards} {journal_files} {clean_incarnation}{}\n", list(*offline_dirs));
            if !drained_dirs.is_empty() {
                text += &format!("drained{}\n", list(*drained_dirs));
            }
            for ((topic_id, partition), assigned_at) in replicas {
                text += &format!("replica {topic_id} {partition} {assigned_at}\n");
            }
        }
        format!("{text}crc {:08x}\n", crc32c::crc32c(text.as_bytes()))
    }

    /// Parses the file. Returns `None` if it is incomplete, corrupt or of another version.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (text, crc) = core::str::from_utf8(bytes).ok()?.strip_suffix('\n')?.rsplit_once("crc ")?;
        if crc != format!("{:08x}", crc32c::crc32c(text.as_bytes())) {
            return None;
        }

        // Directory 0 has the metadata log, so it is never offline.
        let list =
            |words: &[&str]| words.iter().map(|word| word.parse().ok().filter(|n| *n > 0)).collect::<Option<_>>();
        let mut state = Self::default();
        for line in text.strip_prefix(HEADER)?.lines() {
            match &line.split(' ').collect::<Vec<_>>()[..] {
                ["directories", dirs @ ..] => state.dirs = list(dirs)?,
                ["layout", generation, shards, journal_files, clean_incarnation, dirs @ ..] => {
                    state.held.push(HeldLayout {
                        generation: generation.parse().ok()?,
                        shards: shards.parse().ok()?,
                        offline_dirs: list(dirs)?,
                        drained_dirs: LogDirSet::default(),
                        journal_files: journal_files.parse().ok()?,
                        clean_incarnation: clean_incarnation.parse().ok()?,
                        replicas: BTreeMap::new(),
                    });
                }
                ["drained", dirs @ ..] => state.held.last_mut()?.drained_dirs = list(dirs)?,
                ["replica", topic_id, partition, assigned_at] => {
                    let key = (topic_id.parse().ok()?, partition.parse().ok()?);
                    state.held.last_mut()?.replicas.insert(key, assigned_at.parse().ok()?);
                }
                _ => return None,
            }
        }
        Some(state)
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;

    #[test]
    fn format_is_stable_and_detects_bit_flips() {
        let held = HeldLayout {
            generation: 4,
            shards: 3,
            offline_dirs: [200].into_iter().collect(),
            drained_dirs: [3].into_iter().collect(),
            journal_files: 2,
            clean_incarnation: 9,
            replicas: [((TopicId([0; 16]), 7), 31)].into(),
        };
        let state = OfflineState { dirs: [1, 200].into_iter().collect(), held: vec![held] };
        let text = state.encode();
        let expected =
            "version 0\ndirectories 1 200\nlayout 4 3 2 9 200\ndrained 3\nreplica AAAAAAAAAAAAAAAAAAAAAA 7 31\ncrc ";
        assert!(text.starts_with(expected), "{text}");
        assert_eq!(OfflineState::decode(text.as_bytes()), Some(state));

        for bit in 0..text.len() * 8 {
            let mut bytes = text.clone().into_bytes();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(OfflineState::decode(&bytes), None, "bit {bit}");
        }
    }
}
