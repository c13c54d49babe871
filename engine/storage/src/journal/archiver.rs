//! One shard's part in the [archive](super::archive): its claim, and the files that it has yet to archive or to remove.

use alloc::collections::VecDeque;
use alloc::format;
use alloc::vec::Vec;

use corelog_base::ids::Ids;
use corelog_base::io::{Action, FileId, IoError, LogLevel, Step, is_transient};
use corelog_base::types::{Instant, Micros};

use super::archive::{Archive, creation_steps, removal_steps};
use super::{FileSet, Geometry, JournalError, JournalId};
use crate::paths;

/// The most files of one operation. The preparation of the next journal file may wait for it.
const OPERATION_FILES_MAX: usize = 16;
/// The time from a failed operation to the next one of its kind.
const RETRY_DELAY: Micros = Micros::from_secs(1);

/// A released file that the backlog needs, and that still has its slot.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeptFile {
    pub(super) ordinal: u64,
    pub(super) slot: u32,
    pub(super) file: FileId,
    /// The position from which the file has bytes of an earlier use. They must not live as long as this one.
    pub(super) stale_from: Option<u64>,
}

/// The operation in flight.
#[derive(Debug)]
enum Operation {
    /// Archives the first `count` kept files. The step with index `first_rename` renames the first that has its old name.
    Archive {
        count: usize,
        first_rename: usize,
    },
    Remove(FileSet),
}

/// Runs one operation at a time, which the ring submits.
#[derive(Debug)]
pub(super) struct Archiver {
    pub(super) archive: Archive,
    journal: JournalId,
    /// The files that the spans of any durable state of the shard may need.
    needed: FileSet,
    /// The value of `needed` once the checkpoint in flight is durable.
    next_needed: FileSet,
    /// The number of archived files in `needed`.
    archived: usize,
    /// By ordinal.
    kept: VecDeque<KeptFile>,
    /// The number of kept files, from the first, that a failed operation has renamed.
    renamed: usize,
    /// Whether the archive's directory is known to be durable.
    has_dir: bool,
    /// The files that this shard must remove.
    dead: FileSet,
    operation: Option<Operation>,
    /// The earliest times of the next operations. They are in the future only after a failure.
    archive_at: Instant,
    remove_at: Instant,
}

impl Archiver {
    /// Creates the archiver of a shard whose recovered spans have `needed` files, which it has claimed.
    pub(super) fn new(archive: Archive, journal: JournalId, needed: FileSet) -> Self {
        Self {
            archived: archive.available(&needed).len() as usize,
            archive,
            journal,
            needed,
            next_needed: FileSet::default(),
            kept: VecDeque::new(),
            renamed: 0,
            has_dir: false,
            dead: FileSet::default(),
            operation: None,
            archive_at: Instant::ZERO,
            remove_at: Instant::ZERO,
        }
    }

    /// Returns the number of files that are kept only for the shard's backlog.
    #[inline]
    pub(super) fn files(&self) -> usize {
        self.archived + self.kept.len()
    }

    /// Like [`Self::files`], for those of the shard's own journal from `ordinal` on.
    pub(super) fn own_files_from(&self, ordinal: u64, released_below: u64) -> usize {
        let ranges = self.needed.within(self.journal, ordinal.min(released_below)..released_below);
        self.files().min(ranges.map(|range| range.end - range.start).sum::<u64>() as usize)
    }

    /// Returns whether a span may need the file of the shard's own journal with `ordinal`.
    pub(super) fn needs(&self, ordinal: u64) -> bool {
        self.needed.contains(self.journal, ordinal)
    }

    pub(super) fn kept(&self) -> &VecDeque<KeptFile> {
        &self.kept
    }

    pub(super) fn keep(&mut self, file: KeptFile) {
        assert!(self.kept.back().is_none_or(|last| last.ordinal < file.ordinal), "files are released in order");
        self.kept.push_back(file);
    }

    /// Adds `files` to the claim, also beyond the checkpoint in flight.
    pub(super) fn claim(&mut self, files: &FileSet) {
        self.needed.add(files);
        self.next_needed.add(files);
        self.archive.extend_claim(self.journal, files);
        self.archived = self.archive.available(&self.needed).len() as usize;
    }

    /// Claims the files of a checkpoint that is about to be written. Even a write that fails may reach the disk.
    pub(super) fn begin_checkpoint(&mut self, files: &FileSet) {
        self.next_needed = FileSet::default();
        self.claim(files);
    }

    /// Reduces the claim to that of the durable checkpoint. Returns the kept files that it does not need.
    pub(super) fn finish_checkpoint(&mut self, replay_ordinal: u64) -> Vec<KeptFile> {
        self.needed = self.next_needed.clone();
        self.archive.set_claim(self.journal, &self.needed, replay_ordinal);
        self.find_dead();

        let leaving = match self.operation {
            Some(Operation::Archive { count, .. }) => count,
            Some(Operation::Remove(_)) | None => self.renamed,
        };
        let mut unused = Vec::new();
        for file in self.kept.split_off(leaving) {
            if self.needs(file.ordinal) { self.kept.push_back(file) } else { unused.push(file) }
        }
        unused
    }

    fn find_dead(&mut self) {
        self.dead.add(&self.archive.take_dead());
        self.archived = self.archive.available(&self.needed).len() as usize;
    }

    #[inline]
    pub(super) fn has_work(&self) -> bool {
        !self.kept.is_empty() || !self.dead.is_empty()
    }

    /// Returns whether the last attempt to archive a file has failed.
    pub(super) fn has_failed(&self) -> bool {
        !self.kept.is_empty() && self.operation.is_none() && self.archive_at > Instant::ZERO
    }

    /// Returns the time from which [`Self::poll`] has an operation.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let archive_at = (!self.kept.is_empty()).then_some(self.archive_at);
        Instant::earliest([archive_at, (!self.dead.is_empty()).then_some(self.remove_at)])
    }

    /// Returns the steps of the next operation, if one is due.
    pub(super) fn poll(&mut self, now: Instant, geometry: &Geometry, ids: &mut Ids) -> Option<Vec<Step>> {
        assert!(self.operation.is_none(), "one operation runs at a time");
        if !self.kept.is_empty() && now >= self.archive_at {
            self.archive_at = now + RETRY_DELAY;
            return Some(self.begin_archiving(geometry, ids));
        }
        if self.dead.is_empty() || now < self.remove_at {
            return None;
        }

        self.remove_at = now + RETRY_DELAY;
        let files: FileSet = self.dead.files().take(OPERATION_FILES_MAX).collect();
        let steps = removal_steps(&files).collect();
        self.operation = Some(Operation::Remove(files));
        Some(steps)
    }

    fn begin_archiving(&mut self, geometry: &Geometry, ids: &mut Ids) -> Vec<Step> {
        let mut steps = if self.has_dir { Vec::new() } else { creation_steps(self.journal.log_dir) };
        let count = self.kept.len().min(OPERATION_FILES_MAX);

        let mut files = Vec::new();
        for &KeptFile { ordinal, slot, file, stale_from } in self.kept.range(self.renamed..count) {
            if let Some(start) = stale_from {
                geometry.write_zeros(file, start..geometry.file_len, &mut steps);
                steps.push(Step::Sync { file });
            }
            files.push((ordinal, slot));
        }

        let first_rename = geometry.archive_steps(&files, ids, &mut steps);
        steps.extend(self.kept.range(..count).map(|kept| Step::Close { file: kept.file }));
        self.operation = Some(Operation::Archive { count, first_rename });
        steps
    }

    /// Handles the end of the operation. Returns the files that have left their slots.
    pub(super) fn handle_completion(
        &mut self,
        error: Option<&IoError>,
        actions: &mut Vec<Action>,
    ) -> Result<Vec<KeptFile>, JournalError> {
        let mut warn = |message| actions.push(Action::Log { level: LogLevel::Warn, message });
        match (self.operation.take().expect("an operation is in flight"), error) {
            (Operation::Archive { count, .. }, None) => {
                self.has_dir = true;
                self.renamed = 0;
                self.archive_at = Instant::ZERO;
                let archived: Vec<_> = self.kept.drain(..count).collect();
                self.archive.insert(&archived.iter().map(|file| (self.journal, file.ordinal)).collect());

                // A checkpoint may have ended meanwhile.
                self.find_dead();
                return Ok(archived);
            }
            (Operation::Archive { count, first_rename }, Some(error)) if is_transient(error) => {
                self.renamed = count.min(self.renamed + error.step.saturating_sub(first_rename));
                warn(format!("cannot archive a journal file: {error}; retrying"));
            }
            (Operation::Archive { .. }, Some(error)) => {
                let path = paths::archive(self.journal.log_dir);
                return Err(JournalError { path, context: "moving a journal file to", error: error.clone() });
            }
            (Operation::Remove(files), None) => {
                self.remove_at = Instant::ZERO;
                self.dead = self.dead.without(&files);
                self.archive.handle_removed(&files);
            }
            (Operation::Remove(_), Some(error)) => warn(format!("cannot remove a journal file: {error}; retrying")),
        }
        Ok(Vec::new())
    }
}
