//! Reconciles partition directories with the recovered partitions.
//!
//! A directory recorded in a checkpoint is always kept. Any other is adopted only if its `partition.metadata` has the
//! right topic id. Records are removed only if their topic was deleted: a shard has state for it, and the metadata, which
//! is at least as new, lacks it. A dropped replica has removed its segments before its directory. Other directories are
//! quarantined, as are all unknown ones after data loss, when deleted topics cannot be told from lost ones.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::config::LogDirSet;
use corelog_base::ids::Ids;
use corelog_base::io::{DirEntry, Disk, ENOENT, OpenMode, Step};
use corelog_base::types::Offset;
use corelog_metadata::MetadataImage;
use corelog_wire::ids::TopicId;

use super::repair::Scope;
use super::{Recovery, RecoveryEvent, StartError, run_chain, start_error};
use crate::ab_file::read_file;
use crate::log::backlog::Span;
use crate::log::partition_log::PartitionLog;
use crate::log::tail::ChunkPool;
use crate::paths;
use crate::paths::{DELETED_SUFFIX, TOPICS};
use crate::submit::sync_all;

/// Partition directories not yet matched to a partition.
pub(super) struct UnclaimedDirs {
    /// The log directories that were listed.
    log_dirs: LogDirSet,
    paths: BTreeSet<String>,
    /// Whether recovery changed or adopted something that may not be durable.
    pub(super) needs_sync: bool,
    /// Number of quarantined directories.
    strays: usize,
    /// Number of missing directories in the shard being restored.
    missing: usize,
}

impl UnclaimedDirs {
    /// Lists the partition directories, ignoring other entries such as `lost+found`.
    pub(super) fn list(
        recovery: &mut Recovery<'_>,
        log_dirs: impl IntoIterator<Item = u8>,
    ) -> Result<Self, StartError> {
        let log_dirs: LogDirSet = log_dirs.into_iter().collect();
        let mut paths = BTreeSet::new();
        for topics in log_dirs.iter().map(paths::topics) {
            let entries = list(recovery.disk, &topics)?.into_iter();
            let partitions = entries.filter(|e| e.is_dir && paths::is_partition_dir(&e.name));
            paths.extend(partitions.map(|e| format!("{topics}/{}", e.name)));
        }
        Ok(Self { log_dirs, paths, needs_sync: false, strays: 0, missing: 0 })
    }

    /// Discards the partition directories in a log directory that was offline. `held` has those of held replicas, each with
    /// whether it is still needed.
    pub(super) fn discard_stale(
        recovery: &mut Recovery<'_>,
        log_dir: u8,
        held: &BTreeMap<String, bool>,
        image: &MetadataImage,
    ) -> Result<(), StartError> {
        let mut stale = Self::list(recovery, [log_dir])?;
        for (path, is_needed) in held {
            // A replaced replica is removed, as it would have been in an online directory.
            if stale.paths.remove(path) && !is_needed {
                stale.discard(recovery, path.clone(), path.clone())?;
            }
        }
        stale.needs_sync = true;
        stale.finish(recovery, image)
    }

    /// Moves a directory that is no partition's into the stray directory.
    pub(super) fn quarantine_one(recovery: &mut Recovery<'_>, path: String) -> Result<(), StartError> {
        Self::list(recovery, [])?.quarantine(recovery, path)
    }

    /// Returns whether a partition that [`Self::locate`] has placed has any file of a segment there.
    pub(super) fn has_segments(recovery: &mut Recovery<'_>, p: &PartitionLog) -> Result<bool, StartError> {
        let is_own = read_topic_id(recovery.disk, &p.dir(), &mut recovery.ids)? == Some(p.topic_id());
        Ok(is_own && has_segment_files(recovery.disk, &p.dir())?)
    }

    /// Leaves the directories of an offline replica as they are.
    pub(super) fn keep(&mut self, recovery: &mut Recovery<'_>, p: &PartitionLog) -> Result<(), StartError> {
        for log_dir in self.log_dirs.iter() {
            let path = paths::in_log_dir(log_dir, paths::partition_dir(p.topic(), p.index()));
            if may_belong_to(recovery.disk, &path, p.topic_id(), &mut recovery.ids)? {
                self.paths.remove(&path);
            }
        }
        Ok(())
    }

    /// Points a partition that is not yet restored to the log directory that has it, if any.
    ///
    /// The name may also exist elsewhere, left by a deleted topic or, without records, by a dropped replica.
    pub(super) fn locate(&self, recovery: &mut Recovery<'_>, p: &mut PartitionLog) -> Result<(), StartError> {
        let path = |log_dir| paths::in_log_dir(log_dir, paths::partition_dir(p.topic(), p.index()));
        let candidates: Vec<u8> = self.log_dirs.iter().filter(|dir| self.paths.contains(&path(*dir))).collect();
        if candidates.iter().all(|log_dir| *log_dir == p.log_dir()) {
            return Ok(());
        }

        // Prefer a directory with the right topic id, and then one with segments.
        let mut best = None;
        for log_dir in candidates {
            let id = read_topic_id(recovery.disk, &path(log_dir), &mut recovery.ids)?;
            if id.is_none_or(|id| id == p.topic_id()) {
                let rank = (id.is_some(), has_segment_files(recovery.disk, &path(log_dir))?);
                best = best.max(Some((rank, log_dir)));
            }
        }

        if let Some((_, log_dir)) = best {
            p.log_dir = log_dir;
        }
        Ok(())
    }

    /// Counts missing directories, for the error message about the first one.
    pub(super) fn count_missing<'a>(&mut self, partitions: impl Iterator<Item = &'a PartitionLog>) {
        let is_missing = |p: &&PartitionLog| p.has_dir() && !self.paths.contains(&p.dir());
        self.missing = partitions.filter(is_missing).count();
    }

    /// Matches a recovered partition to its directory, discarding one left by a deleted topic of the same name.
    ///
    /// Call only after all journals and checkpoints have been validated. Returns whether the log start offset moved
    /// past lost segments; the caller must journal it before any append.
    pub(super) fn claim(&mut self, recovery: &mut Recovery<'_>, p: &mut PartitionLog) -> Result<bool, StartError> {
        let path = p.dir();
        let exists = self.paths.remove(&path);
        if p.has_dir() {
            // A symlink is not listed as a directory.
            let exists = exists || !list(recovery.disk, &path)?.is_empty();
            if exists && has_active_segment(recovery, p, &path)? {
                return Ok(false);
            }

            // Write-back must create the directory again.
            p.has_dir = false;
            p.has_partial_dir = exists;

            let log_start_moved = skip_lost_segments(recovery, p, &path, exists, self.missing)?;
            if log_start_moved && exists {
                // Preserve the intact earlier segments for the operator.
                self.quarantine(recovery, path)?;
                p.has_partial_dir = false;
            }
            return Ok(log_start_moved);
        }

        if !exists {
            return Ok(false);
        }

        if read_topic_id(recovery.disk, &path, &mut recovery.ids)? != Some(p.topic_id()) {
            self.discard(recovery, path, p.deleted_dir())?;
        } else if p.log_end() == Offset(0) && has_records(recovery.disk, &path)? {
            // An accepted loss took the record of how much of these segments is valid.
            self.quarantine(recovery, path)?;
        } else {
            // The previous process may have died before syncing it.
            self.needs_sync = true;
            p.has_dir = true;
            recovery.report.events.insert(RecoveryEvent::UnknownDir);
        }
        Ok(false)
    }

    /// Discards unclaimed directories and makes all changes durable. Call after claiming every partition of the node.
    pub(super) fn finish(mut self, recovery: &mut Recovery<'_>, image: &MetadataImage) -> Result<(), StartError> {
        for path in core::mem::take(&mut self.paths) {
            let topic_id = if path.ends_with(DELETED_SUFFIX) {
                None
            } else {
                read_topic_id(recovery.disk, &path, &mut recovery.ids)?
            };

            let is_live = topic_id.is_some_and(|id| image.topic_by_id(id).is_some());
            if is_live && has_records(recovery.disk, &path)? {
                self.quarantine(recovery, path)?;
            } else {
                self.discard(recovery, path.clone(), path)?;
            }
        }

        if self.strays > 0 {
            recovery.report.warn(format!(
                "moved {} partition directories with untracked data to {}; read them with `corelog dump --records`, and \
                 remove them if they are not needed",
                self.strays,
                recovery.stray_dir(TOPICS)
            ));
        }

        if self.needs_sync {
            run_chain(recovery.disk, sync_all(self.log_dirs)).map_err(start_error)?;
        }
        Ok(())
    }

    /// Renames a directory to its deletion path and removes it, or quarantines it unless it is known to be obsolete.
    fn discard(&mut self, recovery: &mut Recovery<'_>, path: String, deletion_path: String) -> Result<(), StartError> {
        if !is_known_obsolete(recovery, &path)? {
            return self.quarantine(recovery, path);
        }

        self.needs_sync = true;
        recovery.report.events.insert(RecoveryEvent::DeletedDir);
        let mut steps = Vec::new();
        if path != deletion_path {
            // An earlier replica of this partition may still occupy the name.
            if let Some(path) = self.paths.take(&deletion_path) {
                steps.push(Step::RemoveDir { path });
            }
            steps.push(Step::Rename { from: path, to: deletion_path.clone() });
        }

        steps.push(Step::RemoveDir { path: deletion_path });
        run_chain(recovery.disk, steps).map(|_| ()).map_err(start_error)
    }

    /// Moves a directory into the stray directory.
    fn quarantine(&mut self, recovery: &mut Recovery<'_>, path: String) -> Result<(), StartError> {
        self.needs_sync = true;
        self.strays += 1;
        let (topics, name) = path.rsplit_once('/').expect("a partition directory has a parent");
        let stray_dir = recovery.stray_dir(topics);
        let to = format!("{stray_dir}/{name}");
        let steps = [Step::CreateDir { path: stray_dir, is_new: false }, Step::Rename { from: path, to }];
        run_chain(recovery.disk, steps).map(|_| ()).map_err(start_error)
    }
}

/// Returns whether a directory that no partition claims may be removed.
fn is_known_obsolete(recovery: &mut Recovery<'_>, path: &str) -> Result<bool, StartError> {
    if path.ends_with(DELETED_SUFFIX) {
        return Ok(true);
    }
    if recovery.is_metadata_lost || recovery.report.needs_repair {
        return Ok(false);
    }

    match read_topic_id(recovery.disk, path, &mut recovery.ids)? {
        // The topic may be newer than the metadata.
        Some(id) if !recovery.stored_topics.contains(&id) => Ok(!has_records(recovery.disk, path)?),
        // A directory without an id was being created or removed.
        Some(_) | None => Ok(true),
    }
}

/// Checks that the segment that write-back will append to exists and reaches the written point. Its absence would be
/// fatal later, and appending to a shorter one, such as an older copy, would leave a hole.
fn has_active_segment(recovery: &mut Recovery<'_>, p: &PartitionLog, dir: &str) -> Result<bool, StartError> {
    if p.written_point().position == 0 || written_end(p) <= p.log_start() {
        return Ok(true);
    }

    // A segment that lost a partly flushed batch is sealed before that batch.
    let needed_len = p.written_point().position.min(p.segments()[p.segment_of(p.written_point().segment)].len);

    let file = recovery.ids.file();
    let path = paths::file(dir, p.written_point().segment, "log");
    let open = Step::Open { file, path: path.clone(), mode: OpenMode { create: false, ..OpenMode::WRITE } };
    match run_chain(recovery.disk, [open, Step::Close { file }]) {
        Ok(_) => Ok(recovery.disk.file_len(&path).map_err(start_error)? >= needed_len),
        Err(error) if error.errno == ENOENT => Ok(false),
        Err(error) => Err(start_error(error)),
    }
}

/// Returns the end offset of the last segment that has data on disk.
fn written_end(p: &PartitionLog) -> Offset {
    match p.written_point().position {
        0 => p.written_point().segment,
        _ => p.segments()[p.segment_of(p.written_point().segment)].next_offset,
    }
}

/// Returns whether write-back may have stored producer snapshots or transaction indexes that the log still needs. Replay does
/// not restore these, even if their records are in the backlog.
fn has_producer_files(p: &PartitionLog) -> bool {
    let mut retained = p.segments().iter().filter(|segment| segment.next_offset > p.log_start());
    retained.any(|segment| segment.aborted.count > 0) || p.backlog.spans().iter().any(Span::has_written_files)
}

/// Handles a missing directory or a missing or short active segment by advancing the log start offset. Segments held
/// entirely by the journal survive. Returns whether the offset moved.
fn skip_lost_segments(
    recovery: &mut Recovery<'_>,
    p: &mut PartitionLog,
    path: &str,
    dir_exists: bool,
    missing: usize,
) -> Result<bool, StartError> {
    let hint = match missing {
        0 | 1 => String::new(),
        _ => format!(" ({missing} directories are missing; is a file system not mounted?)"),
    };

    let lost_end = written_end(p);
    let has_no_files = lost_end == p.segments()[0].base_offset;
    if has_no_files || lost_end <= p.log_start() {
        // The records are in the journal, or were already deleted.
        if !dir_exists && has_producer_files(p) {
            let line = format!("{path} is missing; it held producer snapshots or transaction indexes{hint}");
            recovery.accept_replica_loss(Scope::Log(p), line)?;
        }
        return Ok(false);
    }

    let missing_path =
        if dir_exists { paths::file(path, p.written_point().segment, "log") } else { String::from(path) };
    let state = if dir_exists && recovery.disk.file_len(&missing_path).map_err(start_error)? > 0 {
        "truncated or older than the checkpoint"
    } else {
        "missing"
    };

    let line = format!("{missing_path} is {state}; it held acknowledged records");
    recovery.accept_replica_loss(Scope::Log(p), format!("{line}{hint}"))?;
    recovery.report.warn(format!("{path} now starts at offset {lost_end}"));
    p.advance_log_start(lost_end, recovery.now_ms, &mut ChunkPool::default());
    p.high_watermark_hint = p.high_watermark_hint.max(p.log_start);
    Ok(true)
}

fn list(disk: &mut dyn Disk, dir: &str) -> Result<Vec<DirEntry>, StartError> {
    disk.list(dir).map_err(start_error)
}

/// Returns whether the directory has a non-empty segment.
fn has_records(disk: &mut dyn Disk, dir: &str) -> Result<bool, StartError> {
    Ok(list(disk, dir)?.iter().any(|entry| entry.len > 0 && entry.name.ends_with(".log")))
}

/// Like [`has_records`], but indexes and producer snapshots count too, since a segment in the backlog has no other files.
fn has_segment_files(disk: &mut dyn Disk, dir: &str) -> Result<bool, StartError> {
    let is_derived = |entry: &DirEntry| entry.name.ends_with("index") || entry.name.ends_with(".snapshot");
    Ok(list(disk, dir)?.iter().any(|entry| is_derived(entry) || (entry.len > 0 && entry.name.ends_with(".log"))))
}

/// Returns whether a directory has this topic id, or has records and no readable id.
pub(super) fn may_belong_to(
    disk: &mut dyn Disk,
    dir: &str,
    topic_id: TopicId,
    ids: &mut Ids,
) -> Result<bool, StartError> {
    match read_topic_id(disk, dir, ids)? {
        Some(found) => Ok(found == topic_id),
        None => has_records(disk, dir),
    }
}

/// Reads the topic id from `partition.metadata`. Syncing the file is left to `UnclaimedDirs::finish`.
pub(super) fn read_topic_id(disk: &mut dyn Disk, dir: &str, ids: &mut Ids) -> Result<Option<TopicId>, StartError> {
    let path = format!("{dir}/partition.metadata");
    let Some(bytes) = read_file(disk, &path, ids, false).map_err(start_error)? else { return Ok(None) };
    let text = core::str::from_utf8(&bytes).unwrap_or_default();
    let id = text.lines().find_map(|line| line.strip_prefix("topic_id: "));
    Ok(id.and_then(|id| id.trim().parse().ok()))
}
