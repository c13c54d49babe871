//! Completes the moves between log directories that were committed, restarts the others, and refills replaced directories.

use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};

use corelog_base::config::{BrokerConfig, LogDirSet};
use corelog_base::io::{LogLevel, Step};
use corelog_base::types::ShardTopology;
use corelog_metadata::MetadataImage;
use corelog_wire::ids::TopicId;

use super::log_dirs::LogDirStates;
use super::partition_dirs::read_topic_id;
use super::{Recovery, StartError, run_chain, start_error};
use crate::LogStore;
use crate::paths::{self, DELETED_SUFFIX, FUTURE_SUFFIX, MOVED_SUFFIX};

/// A directory in `topics/` that is named after a topic id.
pub(super) struct SpecialDir {
    pub(super) log_dir: u8,
    pub(super) topic_id: TopicId,
    pub(super) index: i32,
    pub(super) suffix: String,
}

impl SpecialDir {
    pub(super) fn path(&self) -> String {
        paths::special_dir(self.log_dir, self.topic_id, self.index, &self.suffix)
    }
}

/// Lists the special directories in the online log directories. A node with one log directory has none.
pub(super) fn special_dirs(recovery: &mut Recovery<'_>, dirs: &LogDirStates) -> Result<Vec<SpecialDir>, StartError> {
    let mut found = Vec::new();
    if dirs.count == 1 {
        return Ok(found);
    }
    for log_dir in dirs.online() {
        for entry in recovery.disk.list(&paths::topics(log_dir)).map_err(start_error)? {
            if let Some((topic_id, index, suffix)) = paths::parse_special_dir(&entry.name) {
                found.push(SpecialDir { log_dir, topic_id, index, suffix: suffix.into() });
            }
        }
    }
    Ok(found)
}

/// Leaves one directory for each replica whose move was interrupted. Call before any of them is written.
pub(super) fn complete_moves(
    recovery: &mut Recovery<'_>,
    dirs: &LogDirStates,
    image: &MetadataImage,
) -> Result<(), StartError> {
    let found = special_dirs(recovery, dirs)?;
    for marker in found.iter().filter(|dir| dir.suffix == MOVED_SUFFIX) {
        // A killed process may have left the rename of the copy volatile.
        let sync = || Step::SyncDir { path: paths::topics(marker.log_dir) };
        recovery.disk.run(sync()).map_err(start_error)?;

        let future = paths::special_dir(marker.log_dir, marker.topic_id, marker.index, FUTURE_SUFFIX);
        if !found.iter().any(|dir| dir.path() == future) {
            remove_source(recovery, dirs, marker, image)?;
        }
        run_chain(recovery.disk, [Step::RemoveDir { path: marker.path() }, sync()]).map_err(start_error)?;
    }
    Ok(())
}

/// Schedules the removal of the source of a committed move, durably.
fn remove_source(
    recovery: &mut Recovery<'_>,
    dirs: &LogDirStates,
    marker: &SpecialDir,
    image: &MetadataImage,
) -> Result<(), StartError> {
    let Some(topic) = image.topic_by_id(marker.topic_id) else { return Ok(()) };
    let path = |log_dir| paths::in_log_dir(log_dir, paths::partition_dir(topic.name(), marker.index));
    if read_topic_id(recovery.disk, &path(marker.log_dir), &mut recovery.ids)? != Some(marker.topic_id) {
        return Ok(());
    }

    for log_dir in dirs.online().filter(|log_dir| *log_dir != marker.log_dir) {
        let mut steps = vec![];
        if read_topic_id(recovery.disk, &path(log_dir), &mut recovery.ids)? == Some(marker.topic_id) {
            let to = paths::special_dir(log_dir, marker.topic_id, marker.index, DELETED_SUFFIX);
            steps.extend([Step::RemoveDir { path: to.clone() }, Step::Rename { from: path(log_dir), to }]);
        }
        steps.push(Step::SyncDir { path: paths::topics(log_dir) });
        run_chain(recovery.disk, steps).map_err(start_error)?;
    }
    Ok(())
}

/// Requests again each move that has a future directory. It copies from the beginning.
pub(super) fn restart_moves(
    recovery: &mut Recovery<'_>,
    dirs: &LogDirStates,
    config: &BrokerConfig,
    shards: &mut [(ShardTopology, LogStore)],
) -> Result<(), StartError> {
    for future in special_dirs(recovery, dirs)?.into_iter().filter(|dir| dir.suffix == FUTURE_SUFFIX) {
        let is_offline = config.log_dirs.offline_replicas.contains_key(&(future.topic_id, future.index));
        let found = shards.iter_mut().find_map(|(_, logs)| Some((logs.find(future.topic_id, future.index)?, logs)));
        match found {
            Some((id, logs)) if !is_offline && logs.partition(id).log_dir() != future.log_dir => {
                let line = format!("restarting the move of {}", logs.partition(id).dir());
                recovery.report.lines.push((LogLevel::Info, line));
                logs.move_replica(id, future.log_dir);
            }
            _ => drop(recovery.disk.run(Step::RemoveDir { path: future.path() }).map_err(start_error)?),
        }
    }
    Ok(())
}

/// Moves the replicas to the directories in `replaced` that would get them as new partitions.
pub(super) fn refill(
    recovery: &mut Recovery<'_>,
    replaced: LogDirSet,
    config: &BrokerConfig,
    shards: &mut [(ShardTopology, LogStore)],
) {
    for (path, number) in config.log_dirs.paths().zip(0..=u8::MAX).filter(|(_, number)| replaced.contains(*number)) {
        let mut count = 0;
        for (_, logs) in shards.iter_mut() {
            let misplaced = logs
                .iter()
                .filter(|log| log.log_dir() != number && logs.log_dirs.place(log.topic_id(), log.index()) == number);
            for id in misplaced.map(|log| log.id()).collect::<Vec<_>>() {
                logs.move_replica(id, number);
                count += 1;
            }
        }
        let line = format!("log directory {path} replaces the one that was offline; moving {count} replicas to it");
        recovery.report.lines.push((LogLevel::Info, line));
    }
}
