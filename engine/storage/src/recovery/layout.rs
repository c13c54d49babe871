//! Shard directory layout.
//!
//! The superblock alone determines the current layout. Directories of other generations belong to the previous layout
//! or to an interrupted change, and can be removed, unless they are [held](super::offline) for offline replicas.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::config::LogDirSet;
use corelog_base::io::{ENOENT, OpenMode, Step};
use corelog_base::types::{SHARDS_MAX, ShardId, ShardTopology};

use super::log_dirs::LogDirStates;
use super::offline::{OfflineReplicas, remove_other_offline_states};
use super::{Recovery, StartError, run_chain, start_error};
use crate::journal::JournalId;
use crate::journal::archive::parse_marker;
use crate::journal::format::FileHeader;
use crate::offline::HeldLayout;
use crate::paths;
use crate::superblock::{Contents, Superblock};

/// The number of shards, the log directories, and a generation incremented whenever one changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Layout {
    pub(super) generation: u64,
    pub(super) shards: u32,
    pub(super) log_dirs: u8,
    /// The log directories that the layout does not use.
    pub(super) offline_dirs: LogDirSet,
    /// The online log directories that have no shard directory, so that no replica elsewhere depends on them.
    pub(super) drained_dirs: LogDirSet,
}

impl Layout {
    pub(super) fn of(contents: &Contents, offline_dirs: LogDirSet) -> Result<Self, StartError> {
        let shards = contents.shards;
        if !(1..=SHARDS_MAX).contains(&shards) {
            return Err(start_error(format!(
                "superblock has {shards} shards, but this version supports 1 to {SHARDS_MAX}; use the \
                 version that wrote it"
            )));
        }
        Ok(Self {
            generation: contents.layout_generation,
            shards,
            log_dirs: contents.log_dirs,
            offline_dirs,
            drained_dirs: contents.drained_dirs,
        })
    }

    /// Returns an earlier layout. No log directory is added or removed while one is held.
    pub(super) fn held(self, held: &HeldLayout) -> Self {
        Self {
            generation: held.generation,
            shards: held.shards,
            offline_dirs: held.offline_dirs,
            drained_dirs: held.drained_dirs,
            ..self
        }
    }

    /// Iterates over the numbers of the log directories that are neither offline nor drained.
    pub(super) fn used_dirs(self) -> impl Iterator<Item = u8> {
        self.offline_dirs.complement(self.log_dirs).filter(move |number| !self.drained_dirs.contains(*number))
    }

    /// Returns the number of the log directory that has a shard's directory. Shards take turns over those in use.
    pub(super) fn log_dir(self, shard: ShardId) -> u8 {
        let used: Vec<u8> = self.used_dirs().collect();
        used[usize::from(shard.0) % used.len()]
    }

    /// Returns the id of a shard's journal.
    pub(super) fn journal(self, shard: ShardId) -> JournalId {
        JournalId { generation: self.generation, shard: shard.0, log_dir: self.log_dir(shard) }
    }

    /// Returns the topology of each shard.
    pub(super) fn topologies(self) -> impl Iterator<Item = ShardTopology> {
        ShardTopology::all(self.shards)
    }

    /// Returns a shard's directory, relative to the data directory.
    pub(super) fn dir(self, shard: ShardId) -> String {
        let name = match self.generation {
            0 => format!("shard-{}", shard.0),
            generation => format!("shard-{}.{generation}", shard.0),
        };
        paths::in_log_dir(self.log_dir(shard), name)
    }

    /// Returns whether the path `name` is a shard directory of another layout.
    fn is_foreign(self, name: &str) -> bool {
        let digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        let Some(rest) = name.rsplit('/').next().and_then(|last| last.strip_prefix("shard-")) else { return false };
        let (shard, generation) = rest.split_once('.').unwrap_or((rest, "0"));
        digits(shard) && digits(generation) && !self.topologies().any(|topology| self.dir(topology.shard_id) == name)
    }

    /// Returns whether `name` is a shard directory of a later generation.
    fn is_older_than(self, name: &str) -> bool {
        let generation = name.rsplit_once('.').and_then(|(_, generation)| generation.parse::<u64>().ok());
        self.is_foreign(name) && generation.is_some_and(|generation| generation > self.generation)
    }
}

/// Rejects a superblock older than the shard directories. An interrupted layout change is not mistaken for this,
/// because it has written no journal header.
pub(super) fn check_other_layouts(
    recovery: &mut Recovery<'_>,
    dirs: &LogDirStates,
    layout: Layout,
    superblock: &Superblock,
) -> Result<(), StartError> {
    for dir in dirs.list(recovery)?.into_iter().filter(|dir| layout.is_older_than(dir)) {
        let file = recovery.ids.file();
        let path = format!("{dir}/journal-0000");
        let read = Step::Read { file, offset: 0, len: superblock.contents().block as usize };
        let steps = [Step::Open { file, path, mode: OpenMode::READ }, read, Step::Close { file }];
        let header = match run_chain(recovery.disk, steps) {
            Ok(read) => FileHeader::decode(&read[0]).ok(),
            Err(error) if error.errno == ENOENT => None,
            Err(error) => return Err(start_error(error)),
        };
        let has_archived =
            recovery.disk.list(&dir).map_err(start_error)?.iter().any(|it| parse_marker(&it.name).is_some());
        if has_archived || header.is_some_and(|header| header.directory == superblock.directory_tag()) {
            return Err(start_error(format!(
                "superblock is older than shard directory {dir} (partial restore?); restore the entire \
                     data directory from one backup"
            )));
        }
    }
    Ok(())
}

/// Removes the directories of other layouts and returns whether there were any. The data directory must be locked
/// and `layout` durable in both superblock copies.
pub(super) fn remove_other_layouts(
    recovery: &mut Recovery<'_>,
    dirs: &LogDirStates,
    offline: &OfflineReplicas,
    layout: Layout,
) -> Result<bool, StartError> {
    let mut removed = false;
    let kept: Vec<_> = offline.state.held.iter().map(|held| layout.held(held)).chain([layout]).collect();
    for path in dirs.list(recovery)?.into_iter().filter(|dir| kept.iter().all(|layout| layout.is_foreign(dir))) {
        recovery.disk.run(Step::RemoveDir { path }).map_err(start_error)?;
        removed = true;
    }
    if removed {
        dirs.sync(recovery)?;
    }
    if dirs.count > 1 {
        remove_other_offline_states(recovery, layout.generation)?;
    }
    Ok(removed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognizes_dirs_of_other_layouts() {
        let first = Layout {
            generation: 0,
            shards: 2,
            log_dirs: 1,
            offline_dirs: LogDirSet::default(),
            drained_dirs: LogDirSet::default(),
        };
        let third = Layout { generation: 2, shards: 3, log_dirs: 2, ..first };
        assert_eq!((first.dir(ShardId(1)).as_str(), third.dir(ShardId(2)).as_str()), ("shard-1", "shard-2.2"));
        for (name, of_first, of_third) in [
            ("shard-0", false, true),
            ("shard-1", false, true),
            ("shard-2", true, true),
            ("shard-0.1", true, true),
            ("shard-2.2", true, false),
            ("shard-3.2", true, true),
            ("shard-1.2", true, true),
            ("log-dir-1/shard-1.2", true, false),
            ("shard-02.2", true, true),
            ("shard-", false, false),
            ("shard-x", false, false),
            ("shard-0.old", false, false),
            ("shard-0.2.1", false, false),
            ("metadata", false, false),
            ("topics", false, false),
        ] {
            assert_eq!((first.is_foreign(name), third.is_foreign(name)), (of_first, of_third), "{name}");
        }
    }
}
