//! Reconciles partition directories with the recovered partitions.
//!
//! A directory recorded in a checkpoint is always kept. Any other is adopted only if its `partition.metadata` has the
//! right topic id. After metadata loss, deleted topics cannot be told from lost ones, so unknown directories are
//! quarantined instead of removed.

use super::{Finding, Run, StartError, refuse, run_chain};
use crate::ids::Ids;
use crate::io::{DirEntry, Disk, ENOENT, OpenMode, Step};
use crate::storage::Flushed;
use crate::storage::ab_file::read_file;
use crate::storage::log::partition_log::Partition;
use crate::storage::log::tail::ChunkPool;
use crate::storage::paths;
use crate::storage::paths::{DOOMED, TOPICS};
use crate::types::Offset;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use corelog_wire::ids::TopicId;

/// Partition directories not yet matched to a partition.
pub(super) struct Unclaimed {
    paths: BTreeSet<String>,
    /// Whether recovery changed or adopted something that may not be durable.
    pub(super) is_unsynced: bool,
    /// Number of quarantined directories.
    strays: usize,
    /// Number of missing directories in the shard being restored.
    missing: usize,
}

impl Unclaimed {
    /// Lists the partition directories, ignoring other entries such as `lost+found`.
    pub(super) fn list(disk: &mut dyn Disk) -> Result<Self, StartError> {
        let entries = list(disk, TOPICS)?;
        let paths = entries
            .into_iter()
            .filter(|e| e.is_dir && paths::is_folder(&e.name))
            .map(|e| format!("{TOPICS}/{}", e.name))
            .collect();
        Ok(Self { paths, is_unsynced: false, strays: 0, missing: 0 })
    }

    /// Counts missing directories, for the error message about the first one.
    pub(super) fn count_missing<'a>(&mut self, partitions: impl Iterator<Item = &'a Partition>) {
        let is_missing = |p: &&Partition| p.has_folder && !self.paths.contains(&paths::folder(&p.topic, p.index));
        self.missing = partitions.filter(is_missing).count();
    }

    /// Matches a recovered partition to its directory, discarding one left by a deleted topic of the same name.
    ///
    /// Call only after all journals and checkpoints have been validated. Returns whether the log start offset moved
    /// past lost segments; the caller must journal it before any append.
    pub(super) fn claim(&mut self, run: &mut Run<'_>, p: &mut Partition) -> Result<bool, StartError> {
        let path = paths::folder(&p.topic, p.index);
        let is_there = self.paths.remove(&path);
        if p.has_folder {
            // A symlink is not listed as a directory.
            let is_there = is_there || !list(run.disk, &path)?.is_empty();
            if is_there && has_segment_to_write(run, p, &path)? {
                return Ok(false);
            }
            p.has_part_of_folder = is_there;
            let begins_anew = begin_anew(run, p, &path, self.missing)?;
            if begins_anew && is_there {
                // Preserve the intact earlier segments for the operator.
                self.keep(run, path)?;
                p.has_part_of_folder = false;
            }
            return Ok(begins_anew);
        }
        if !is_there {
            return Ok(false);
        }
        if folder_topic(run.disk, &path, &mut run.ids)? != Some(p.topic_id) {
            self.put_away(run, path, p.deleted_dir())?;
        } else if p.log_end == Offset(0) && has_records(run.disk, &path)? {
            // An accepted loss took the record of how much of these segments is valid.
            self.keep(run, path)?;
        } else {
            // The previous process may have died before syncing it.
            self.is_unsynced = true;
            p.has_folder = true;
            run.report.findings.insert(Finding::UnknownFolder);
        }
        Ok(false)
    }

    /// Discards unclaimed directories and makes all changes durable. Call after claiming every partition of the node.
    pub(super) fn settle(mut self, run: &mut Run<'_>) -> Result<(), StartError> {
        for path in core::mem::take(&mut self.paths) {
            let doomed = path.clone();
            self.put_away(run, path, doomed)?;
        }
        if self.strays > 0 {
            run.report.warn(format!(
                "moved {} partition directories with untracked data to {}",
                self.strays,
                run.stray_folder()
            ));
        }
        if self.is_unsynced {
            run.disk.run(Step::SyncAll).map_err(refuse)?;
        }
        Ok(())
    }

    /// Renames a directory to its deletion path and removes it, or quarantines it if metadata was lost.
    fn put_away(&mut self, run: &mut Run<'_>, path: String, doomed: String) -> Result<(), StartError> {
        if run.is_metadata_lost && !path.ends_with(DOOMED) {
            return self.keep(run, path);
        }
        self.is_unsynced = true;
        run.report.findings.insert(Finding::DeletedFolder);
        let mut steps = Vec::new();
        if path != doomed {
            steps.push(Step::Rename { from: path, to: doomed.clone() });
        }
        steps.push(Step::RemoveDir { path: doomed });
        run_chain(run.disk, steps).map(|_| ()).map_err(refuse)
    }

    /// Moves a directory into the stray directory.
    fn keep(&mut self, run: &mut Run<'_>, path: String) -> Result<(), StartError> {
        self.is_unsynced = true;
        self.strays += 1;
        let to = path.replacen(TOPICS, &run.stray_folder(), 1);
        let steps = [Step::CreateDir { path: run.stray_folder(), is_new: false }, Step::Rename { from: path, to }];
        run_chain(run.disk, steps).map(|_| ()).map_err(refuse)
    }
}

/// Checks that the segment that write-back will append to exists. Its absence would be fatal later.
fn has_segment_to_write(run: &mut Run<'_>, p: &Partition, folder: &str) -> Result<bool, StartError> {
    if p.flushed.position == 0 || written_end(p) <= p.log_start {
        return Ok(true);
    }
    let (file, path) = (run.ids.file(), paths::file(folder, p.flushed.segment, "log"));
    let open = Step::Open { file, path, mode: OpenMode { create: false, ..OpenMode::WRITE } };
    match run_chain(run.disk, [open, Step::Close { file }]) {
        Ok(_) => Ok(true),
        Err(error) if error.errno == ENOENT => Ok(false),
        Err(error) => Err(refuse(error)),
    }
}

/// Returns the end offset of the last segment that has data on disk.
fn written_end(p: &Partition) -> Offset {
    match p.flushed.position {
        0 => p.flushed.segment,
        _ => p.segments[p.segment_of(p.flushed.segment)].next_offset,
    }
}

/// Handles a missing directory or active segment by advancing the log start offset. Segments held entirely by the
/// journal survive. Returns whether the offset moved.
fn begin_anew(run: &mut Run<'_>, p: &mut Partition, path: &str, missing: usize) -> Result<bool, StartError> {
    p.has_folder = false;
    let lost_end = written_end(p);
    if p.flushed == Flushed::begin(p.segments[0].base_offset) || lost_end <= p.log_start {
        // The contents can be rebuilt from the journal, or were already deleted.
        return Ok(false);
    }
    let gone = match p.has_part_of_folder {
        true => paths::file(path, p.flushed.segment, "log"),
        false => String::from(path),
    };
    let line = format!("{gone} is missing; it held acknowledged records");
    let hint = match missing {
        0 | 1 => String::new(),
        _ => format!(" ({missing} directories are missing; is a file system not mounted?)"),
    };
    run.accept_loss(format!("{line}{hint}"))?;
    run.report.warn(format!("{path} now starts at offset {lost_end}"));
    p.advance_log_start(lost_end, run.options.now.wall_ms, &mut ChunkPool::default());
    Ok(true)
}

fn list(disk: &mut dyn Disk, folder: &str) -> Result<Vec<DirEntry>, StartError> {
    disk.list(folder).map_err(refuse)
}

/// Returns whether the directory has a non-empty segment.
fn has_records(disk: &mut dyn Disk, folder: &str) -> Result<bool, StartError> {
    Ok(list(disk, folder)?.iter().any(|entry| entry.len > 0 && entry.name.ends_with(".log")))
}

/// Reads the topic id from `partition.metadata`. Syncing the file is left to `UnclaimedDirs::finish`.
fn folder_topic(disk: &mut dyn Disk, folder: &str, ids: &mut Ids) -> Result<Option<TopicId>, StartError> {
    let path = format!("{folder}/partition.metadata");
    let Some(bytes) = read_file(disk, &path, ids, false).map_err(refuse)? else { return Ok(None) };
    let text = core::str::from_utf8(&bytes).unwrap_or_default();
    let id = text.lines().find_map(|line| line.strip_prefix("topic_id: "));
    Ok(id.and_then(|id| id.trim().parse().ok()))
}

#[cfg(test)]
mod tests {
    use crate::server::testing::{Host, batch};

    /// Counts the partition files synced individually by the first restart after topic creation.
    fn synced_files(partitions: i32) -> usize {
        let mut host = Host::new();
        host.create_topic("new", partitions, &[]);
        host.produce("new", partitions, &batch(&["a"]));
        host.restart();
        assert!(host.logs().iter().all(|p| p.has_folder));
        host.synced_segment_files()
    }

    #[test]
    fn new_partition_dirs_are_synced_in_one_batch() {
        assert_eq!((synced_files(1), synced_files(40)), (0, 0));
    }
}
