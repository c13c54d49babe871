//! The partitions' folders at a start: which are there, and which are of topics that are no more.
//!
//! Invariants: a folder of a partition that its checkpoint knows is kept, whatever stands in it; one that only has the
//! right name is kept when it names the right topic. Where metadata is lost, nobody knows which topics were deleted: then
//! nothing is removed.

use super::{Finding, Run, StartError, damaged, refuse, run_chain, words};
use crate::ids::Ids;
use crate::io::{DirEntry, Disk, ENOENT, OpenMode, Step};
use crate::storage::Flushed;
use crate::storage::ab_file::read_file;
use crate::storage::partition::Partition;
use crate::storage::segment;
use crate::storage::tail::ChunkPool;
use crate::storage::write_back::{DOOMED, TOPICS, doomed_folder};
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use corelog_wire::ids::TopicId;

/// The folders that no partition has claimed yet.
pub(super) struct Unclaimed {
    paths: BTreeSet<String>,
    /// Whether something was changed, or found, that a power cut may undo.
    pub(super) is_unsynced: bool,
    /// How many were moved to [`Run::stray_folder`].
    strays: usize,
    /// How many folders are missing of the partitions that are being restored.
    missing: usize,
}

impl Unclaimed {
    /// All folders of partitions. What else lies there is not ours, such as `lost+found`.
    pub(super) fn list(disk: &mut dyn Disk) -> Result<Self, StartError> {
        let entries = list(disk, TOPICS)?;
        let paths = entries
            .into_iter()
            .filter(|e| e.is_dir && segment::is_folder(&e.name))
            .map(|e| format!("{TOPICS}/{}", e.name))
            .collect();
        Ok(Self { paths, is_unsynced: false, strays: 0, missing: 0 })
    }

    /// Counts the folders that partitions lack, to say so when the first is missed.
    pub(super) fn count_missing<'a>(&mut self, partitions: impl Iterator<Item = &'a Partition>) {
        let is_missing = |p: &&Partition| p.has_folder && !self.paths.contains(&segment::folder(&p.topic, p.index));
        self.missing = partitions.filter(is_missing).count();
    }

    /// Notes whether a partition that was just recovered has a folder, and makes way for it where one of an older topic of
    /// that name stands. Everything that a start may refuse has been looked at before. Says whether the log begins anew, which
    /// has to be written down before anything is appended.
    pub(super) fn claim(&mut self, run: &mut Run<'_>, p: &mut Partition) -> Result<bool, StartError> {
        let path = segment::folder(&p.topic, p.index);
        let is_there = self.paths.remove(&path);
        if p.has_folder {
            // It may be a link to a folder.
            let is_there = is_there || !list(run.disk, &path)?.is_empty();
            if is_there && has_segment_to_write(run, p, &path)? {
                return Ok(false);
            }
            p.has_part_of_folder = is_there;
            let begins_anew = begin_anew(run, p, &path, self.missing)?;
            if begins_anew && is_there {
                // The segments before the one that is lost are good.
                self.keep(run, path)?;
                p.has_part_of_folder = false;
            }
            return Ok(begins_anew);
        }
        if !is_there {
            return Ok(false);
        }
        if folder_topic(run.disk, &path, &mut run.ids)? != Some(p.topic_id) {
            self.put_away(run, path, doomed_folder(p))?;
        } else if p.log_end == 0 && has_records(run.disk, &path)? {
            // A loss was accepted, and with it went what says how much of them is good.
            self.keep(run, path)?;
        } else {
            // Whoever made it may have been killed before it was on stable storage.
            self.is_unsynced = true;
            p.has_folder = true;
            run.report.findings.insert(Finding::UnknownFolder);
        }
        Ok(false)
    }

    /// Puts away what nobody has claimed, which deleted topics left behind, and makes sure that all that was found and changed
    /// survives: before that, nobody may rely on it. Every partition of the node must have been asked.
    pub(super) fn settle(mut self, run: &mut Run<'_>) -> Result<(), StartError> {
        for path in core::mem::take(&mut self.paths) {
            let doomed = path.clone();
            self.put_away(run, path, doomed)?;
        }
        if self.strays > 0 {
            run.report.warn(format!(
                "the folders of {} partitions hold what the log does not know any more; they are in {} now",
                self.strays,
                run.stray_folder()
            ));
        }
        if self.is_unsynced {
            run.disk.run(Step::SyncAll).map_err(|e| refuse(words(&e)))?;
        }
        Ok(())
    }

    /// Removes a folder, under its `doomed` name if that is another one; or keeps it elsewhere.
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
        run_chain(run.disk, steps).map(|_| ()).map_err(|e| refuse(words(&e)))
    }

    /// Moves a folder out of the way, with all that is in it.
    fn keep(&mut self, run: &mut Run<'_>, path: String) -> Result<(), StartError> {
        self.is_unsynced = true;
        self.strays += 1;
        let to = path.replacen(TOPICS, &run.stray_folder(), 1);
        let steps = [Step::CreateDir { path: run.stray_folder(), is_new: false }, Step::Rename { from: path, to }];
        run_chain(run.disk, steps).map(|_| ()).map_err(|e| refuse(words(&e)))
    }
}

/// Whether the segment is there that is written on: the broker would end when it comes to that.
fn has_segment_to_write(run: &mut Run<'_>, p: &Partition, folder: &str) -> Result<bool, StartError> {
    if p.flushed.position == 0 || written_end(p) <= p.log_start {
        return Ok(true);
    }
    let (file, path) = (run.ids.file(), segment::file(folder, p.flushed.segment, "log"));
    let open = Step::Open { file, path, mode: OpenMode { create: false, ..OpenMode::WRITE } };
    match run_chain(run.disk, [open, Step::Close { file }]) {
        Ok(_) => Ok(true),
        Err(error) if error.errno == ENOENT => Ok(false),
        Err(error) => Err(refuse(words(&error))),
    }
}

/// Where the segments end of which something was written back.
fn written_end(p: &Partition) -> i64 {
    match p.flushed.position {
        0 => p.flushed.segment,
        _ => p.segments[p.segment_of(p.flushed.segment)].next_offset,
    }
}

/// The folder of a partition is gone, which its checkpoint knows, or the end of what was in it. What only the journal has in
/// segments of its own stays.
fn begin_anew(run: &mut Run<'_>, p: &mut Partition, path: &str, missing: usize) -> Result<bool, StartError> {
    p.has_folder = false;
    let lost_end = written_end(p);
    if p.flushed == Flushed::begin(p.segments[0].base_offset) || lost_end <= p.log_start {
        // Nothing was in it but what can be made again, or was given up before.
        return Ok(false);
    }
    let gone = match p.has_part_of_folder {
        true => segment::file(path, p.flushed.segment, "log"),
        false => String::from(path),
    };
    let line = format!("{gone} is gone, and with it records that were acknowledged");
    if !run.options.accept_loss {
        let more = match missing {
            0 | 1 => String::new(),
            _ => format!(" ({missing} folders are missing in all: is a file system not mounted?)"),
        };
        return Err(damaged(format!(
            "{line}{more}; restore the data directory from a copy, or go on without them: --accept-loss"
        )));
    }
    run.report.warn(format!("{line}: the partition begins anew at offset {lost_end}"));
    p.advance_log_start(lost_end, run.options.now.wall_ms, &mut ChunkPool::default());
    Ok(true)
}

fn list(disk: &mut dyn Disk, folder: &str) -> Result<Vec<DirEntry>, StartError> {
    disk.list(folder).map_err(|e| refuse(words(&e)))
}

/// Whether anything is in a folder's segments.
fn has_records(disk: &mut dyn Disk, folder: &str) -> Result<bool, StartError> {
    Ok(list(disk, folder)?.iter().any(|entry| entry.len > 0 && entry.name.ends_with(".log")))
}

/// The topic id that a folder's `partition.metadata` names. It may be in the page cache only: whatever is made of it,
/// [`Unclaimed::settle`] syncs it with everything else.
fn folder_topic(disk: &mut dyn Disk, folder: &str, ids: &mut Ids) -> Result<Option<TopicId>, StartError> {
    let path = format!("{folder}/partition.metadata");
    let Some(bytes) = read_file(disk, &path, ids, false).map_err(|e| refuse(words(&e)))? else { return Ok(None) };
    let text = core::str::from_utf8(&bytes).unwrap_or_default();
    let id = text.lines().find_map(|line| line.strip_prefix("topic_id: "));
    Ok(id.and_then(|id| id.trim().parse().ok()))
}

#[cfg(test)]
mod tests {
    use crate::server::testing::{Host, batch};

    /// How many files of partitions are synced by the first start after so many folders were made.
    fn synced_files(partitions: i32) -> usize {
        let mut host = Host::new();
        host.create_topic("new", partitions, &[]);
        host.produce("new", partitions, &batch(&["a"]));
        host.restart();
        assert!(host.logs().iter().all(|p| p.has_folder));
        host.synced_segment_files()
    }

    #[test]
    fn a_start_syncs_new_folders_together() {
        assert_eq!((synced_files(1), synced_files(40)), (0, 0));
    }
}
