//! Replicas that need an offline log directory.
//!
//! A directory goes offline, and comes back, by a layout change. The new layout has its shards in the online directories,
//! and the state of every replica that can be recovered from those. The other replicas are *held*: the old layout is kept
//! for them, and a later change recovers them from it.
//!
//! Invariants:
//! - An empty directory replaces an offline one only if no replica is held, or the operator accepts their loss.
//! - No file of a held replica is written or removed until the metadata shows that the replica was deleted or replaced, or
//!   the operator accepts its loss.
//! - A replica is held by at most one layout, and no later layout has state for it.
//! - A directory that was offline during a layout has nothing valid for the replicas of that layout.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::io::Step;
use corelog_metadata::MetadataImage;
use corelog_metadata::ids::BrokerId;
use corelog_wire::ids::TopicId;

use super::log_dirs::LogDirStates;
use super::moves::special_dirs;
use super::partition_dirs::{UnclaimedDirs, may_belong_to};
use super::{Recovery, StartError, StartErrorKind, run_chain, start_error};
use crate::ab_file::read_file;
use crate::offline::{OfflineState, PREFIX};
use crate::paths;
use crate::superblock::Contents;
use crate::writeback::steps::write_small_file;

/// With the generation of its layout appended, the suffix of the partition directory of a held replica. That frees the
/// name for a later replica or topic.
const HELD_SUFFIX: &str = "-offline.";

/// Returns the usual path of a partition directory, unless the topic is deleted.
fn partition_path(image: &MetadataImage, log_dir: u8, (topic_id, index): (TopicId, i32)) -> Option<String> {
    Some(paths::in_log_dir(log_dir, paths::partition_dir(image.topic_by_id(topic_id)?.name(), index)))
}

/// The replicas that earlier layouts hold.
#[derive(Default)]
pub(super) struct OfflineReplicas {
    /// The offline state of the current layout.
    pub(super) state: OfflineState,
    /// The held replicas that the metadata still has, each with its identity.
    pub(super) current: BTreeMap<(TopicId, i32), u64>,
}

impl OfflineReplicas {
    /// Reads the offline state of the current layout, if it has one.
    pub(super) fn read(recovery: &mut Recovery<'_>, contents: &Contents) -> Result<Self, StartError> {
        if !contents.has_offline_state {
            return Ok(Self::default());
        }
        let path = format!("{PREFIX}{}", contents.layout_generation);
        let bytes = read_file(recovery.disk, &path, &mut recovery.ids, false).map_err(start_error)?;
        let state = bytes.and_then(|bytes| OfflineState::decode(&bytes)).ok_or_else(|| StartError {
            message: format!("{path} is missing or corrupt; restore the data directory from a backup"),
            kind: StartErrorKind::Corrupt,
        })?;
        Ok(Self { state, current: BTreeMap::new() })
    }

    /// Determines the held replicas that the metadata still has.
    pub(super) fn find_current(&mut self, recovery: &mut Recovery<'_>, image: &MetadataImage, node: BrokerId) {
        let held = self.state.held.iter().flat_map(|held| &held.replicas);
        recovery.stored_topics.extend(held.clone().map(|((topic, _), _)| *topic));
        let current = held.filter(|(key, identity)| image.has_replica(node, **key, **identity));
        self.current = current.map(|(key, identity)| (*key, *identity)).collect();
    }

    /// Discards the partition directories that became obsolete while their log directory was offline.
    pub(super) fn discard_stale_dirs(
        &self,
        recovery: &mut Recovery<'_>,
        dirs: &LogDirStates,
        image: &MetadataImage,
        node: BrokerId,
    ) -> Result<(), StartError> {
        let returned: Vec<u8> = dirs.online().filter(|number| self.state.dirs.contains(*number)).collect();
        for log_dir in returned {
            // For each directory of a held replica, whether it is still needed.
            let mut held_paths = BTreeMap::new();
            for held in self.state.held.iter().filter(|held| !held.offline_dirs.contains(log_dir)) {
                for (&key, &identity) in &held.replicas {
                    let Some(path) = partition_path(image, log_dir, key) else { continue };
                    *held_paths.entry(path).or_default() |= image.has_replica(node, key, identity);
                }
            }
            UnclaimedDirs::discard_stale(recovery, log_dir, &held_paths, image)?;
        }
        Ok(())
    }

    /// Gives the directories of held replicas their usual names, for a layout change.
    pub(super) fn reveal_held_dirs(
        &self,
        recovery: &mut Recovery<'_>,
        dirs: &LogDirStates,
        image: &MetadataImage,
        node: BrokerId,
    ) -> Result<(), StartError> {
        for dir in special_dirs(recovery, dirs)? {
            let key = (dir.topic_id, dir.index);
            if self.is_held(&dir.suffix, key, image, node) == Some(true) {
                let to = partition_path(image, dir.log_dir, key).expect("the replica is current");
                recovery.disk.run(Step::Rename { from: dir.path(), to }).map_err(start_error)?;
            }
        }
        Ok(())
    }

    /// Renames the directories that held replicas have in online log directories, and removes those of replaced ones.
    pub(super) fn hide_held_dirs(
        &self,
        recovery: &mut Recovery<'_>,
        dirs: &LogDirStates,
        image: &MetadataImage,
        node: BrokerId,
    ) -> Result<(), StartError> {
        let mut steps = Vec::new();
        for dir in special_dirs(recovery, dirs)? {
            if self.is_held(&dir.suffix, (dir.topic_id, dir.index), image, node) != Some(false) {
                continue;
            }
            if recovery.is_metadata_lost {
                UnclaimedDirs::quarantine_one(recovery, dir.path())?;
            } else {
                steps.push(Step::RemoveDir { path: dir.path() });
            }
        }

        for held in &self.state.held {
            let suffix = format!("{HELD_SUFFIX}{}", held.generation);
            for (&key, _) in held.replicas.iter().filter(|(key, id)| image.has_replica(node, **key, **id)) {
                for log_dir in dirs.online() {
                    let from = partition_path(image, log_dir, key).expect("the replica is current");
                    if may_belong_to(recovery.disk, &from, key.0, &mut recovery.ids)? {
                        steps.push(Step::Rename { from, to: paths::special_dir(log_dir, key.0, key.1, &suffix) });
                    }
                }
            }
        }

        // Also covers the renames of a killed process. A later replica of the partition must not find these files.
        if !steps.is_empty() || !self.state.held.is_empty() {
            steps.extend(dirs.online().map(|number| Step::SyncDir { path: paths::topics(number) }));
        }
        run_chain(recovery.disk, steps).map(drop).map_err(start_error)
    }

    /// Returns whether the directory with this suffix is needed, or `None` if it was never that of a held replica.
    fn is_held(&self, suffix: &str, key: (TopicId, i32), image: &MetadataImage, node: BrokerId) -> Option<bool> {
        let generation: u64 = suffix.strip_prefix(HELD_SUFFIX)?.parse().ok()?;
        let held = self.state.held.iter().find(|held| held.generation == generation);
        let identity = held.and_then(|held| held.replicas.get(&key));
        Some(identity.is_some_and(|identity| image.has_replica(node, key, *identity)))
    }
}

/// Stores the offline state of the next layout durably.
pub(super) fn write_offline_state(
    recovery: &mut Recovery<'_>,
    state: &OfflineState,
    generation: u64,
) -> Result<(), StartError> {
    let mut steps = Vec::new();
    write_small_file(format!("{PREFIX}{generation}"), state.encode().into(), &mut recovery.ids, &mut steps);
    steps.push(Step::SyncDir { path: String::new() });
    run_chain(recovery.disk, steps).map(drop).map_err(start_error)
}

/// Removes the offline state of all layouts but the current one.
pub(super) fn remove_other_offline_states(recovery: &mut Recovery<'_>, generation: u64) -> Result<(), StartError> {
    for entry in recovery.disk.list("").map_err(start_error)? {
        let other = entry.name.strip_prefix(PREFIX).and_then(|number| number.parse::<u64>().ok());
        if other.is_some_and(|other| other != generation) {
            recovery.disk.run(Step::RemoveFile { path: entry.name }).map_err(start_error)?;
        }
    }
    Ok(())
}
