//! The *archive*: the journal files that have left their ring because a backlog needs them.
//!
//! An archived file is closed and belongs to its log directory, so any shard of any later layout can read it. Each shard has a
//! *claim*: the files that its durable state may need. The shard that gives up the last claim on a file removes it.
//!
//! Invariants:
//! - An archived file is never written, and its name is not reused while it exists.
//! - A span in another shard's journal needs only files that are durably archived.
//! - A claim grows before the state that needs the files is the only durable one, and shrinks only after a checkpoint is durable.
//! - No file is removed before every shard has a claim, nor while a held layout may need it.
//! - A slot of a ring always has its file or a *vacancy marker*, so a missing file is detected.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use alloc::{format, vec};

use corelog_base::ids::Ids;
use corelog_base::io::{Disk, IoError, OpenMode, Step};
use spin::mutex::SpinMutex;

use super::format::COUNT_MAX;
use super::{FileSet, Geometry, JournalId, SLOTS_MAX};
use crate::paths;

/// The beginning of the name of a vacancy marker, which continues with the slot and the ordinal of the archived file.
const MARKER_PREFIX: &str = "vacant-";

#[derive(Debug, Default)]
struct State {
    /// The files that durably have their name in an online log directory.
    files: FileSet,
    /// Those of them that are too short.
    truncated: FileSet,
    /// Those of them that a shard is about to remove.
    dead: FileSet,
    /// By the journal of the shard that has the claim.
    claims: BTreeMap<JournalId, FileSet>,
    /// The generation of the newest held layout. Its claims are unknown, so it keeps all files up to that generation.
    held_generation: Option<u64>,
}

/// The archived files of a node. Clones share their state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Archive(Arc<SpinMutex<State>>);

impl Archive {
    /// Lists the archives of `log_dirs`, whose files should have `file_len` bytes. There are no claims yet.
    pub(crate) fn list(
        disk: &mut dyn Disk,
        log_dirs: impl Iterator<Item = u8>,
        file_len: u64,
        held_generation: Option<u64>,
    ) -> Result<Self, IoError> {
        let mut state = State { held_generation, ..State::default() };
        for log_dir in log_dirs {
            let entries = disk.list(&paths::archive(log_dir))?;
            if entries.is_empty() {
                continue;
            }

            // A killed process may not have synced its last rename.
            disk.run(Step::SyncDir { path: paths::archive(log_dir) })?;

            let parse = |name: &str| JournalId::parse_archive_name(log_dir, name);
            state.files.add(&entries.iter().filter_map(|entry| parse(&entry.name)).collect());
            let short = entries.iter().filter(|entry| entry.len < file_len);
            state.truncated.add(&short.filter_map(|entry| parse(&entry.name)).collect());
        }
        Ok(Self(Arc::new(SpinMutex::new(state))))
    }

    pub(crate) fn contains(&self, journal: JournalId, ordinal: u64) -> bool {
        self.0.lock().files.contains(journal, ordinal)
    }

    /// Returns the files that are on disk.
    pub(crate) fn files(&self) -> FileSet {
        self.0.lock().files.clone()
    }

    /// Returns those of `wanted` that are complete, and that stay for as long as they are claimed.
    pub(crate) fn available(&self, wanted: &FileSet) -> FileSet {
        let state = self.0.lock();
        wanted.intersection(&state.files).without(&state.truncated).without(&state.dead)
    }

    /// Returns an ordinal above those of all archived files of `journal`.
    pub(crate) fn next_ordinal(&self, journal: JournalId) -> u64 {
        self.0.lock().files.within(journal, 0..u64::MAX).last().map_or(1, |range| range.end)
    }

    /// Returns whether a held layout keeps the files of `journal`.
    pub(crate) fn is_held(&self, journal: JournalId) -> bool {
        Some(journal.generation) <= self.0.lock().held_generation
    }

    /// Adds files whose names are durable.
    pub(crate) fn insert(&self, files: &FileSet) {
        self.0.lock().files.add(files);
    }

    /// Replaces the claim of the shard that writes `journal`. It needs the files of its `backlog`, and its own from
    /// `replay_ordinal` on, which an interrupted layout change may have archived.
    pub(crate) fn set_claim(&self, journal: JournalId, backlog: &FileSet, replay_ordinal: u64) {
        let mut claim = FileSet::of(journal, replay_ordinal..u64::MAX);
        claim.add(backlog);
        self.0.lock().claims.insert(journal, claim);
    }

    /// Adds `files` to the claim of the shard that writes `journal`.
    pub(super) fn extend_claim(&self, journal: JournalId, files: &FileSet) {
        self.0.lock().claims.entry(journal).or_default().add(files);
    }

    /// Returns the files that have no claim. The caller must remove them.
    pub(crate) fn take_dead(&self) -> FileSet {
        let mut state = self.0.lock();
        let mut dead = state.files.without(&state.dead);
        for claim in state.claims.values() {
            dead = dead.without(claim);
        }

        let dead = dead.ranges().filter(|(journal, _)| Some(journal.generation) > state.held_generation).collect();
        state.dead.add(&dead);
        dead
    }

    /// Forgets dead files whose removal is durable.
    pub(crate) fn handle_removed(&self, files: &FileSet) {
        let mut state = self.0.lock();
        state.files = state.files.without(files);
        state.truncated = state.truncated.without(files);
        state.dead = state.dead.without(files);
    }
}

/// Returns the steps that remove archived files durably.
pub(crate) fn removal_steps(files: &FileSet) -> impl Iterator<Item = Step> {
    let log_dirs: BTreeSet<u8> = files.ranges().map(|(journal, _)| journal.log_dir).collect();
    let removals = files.files().map(|(journal, ordinal)| Step::RemoveFile { path: journal.archive_path(ordinal) });
    removals.chain(log_dirs.into_iter().map(|log_dir| Step::SyncDir { path: paths::archive(log_dir) }))
}

/// Returns the steps that create the archive of a log directory durably, unless it exists.
pub(crate) fn creation_steps(log_dir: u8) -> Vec<Step> {
    vec![
        Step::CreateDir { path: paths::archive(log_dir), is_new: false },
        Step::SyncDir { path: paths::log_dir(log_dir) },
    ]
}

/// Parses the name of a vacancy marker into the slot and the ordinal of the file that has left it.
pub(crate) fn parse_marker(name: &str) -> Option<(u32, u64)> {
    let (slot, ordinal) = name.strip_prefix(MARKER_PREFIX)?.split_once('-')?;
    let slot = slot.parse().ok().filter(|slot| *slot < SLOTS_MAX)?;
    Some((slot, ordinal.parse().ok().filter(|ordinal| *ordinal <= COUNT_MAX)?))
}

impl Geometry {
    /// Returns the path of the empty file which says that the file with `ordinal` has left `slot`.
    pub(super) fn marker_path(&self, slot: u32, ordinal: u64) -> String {
        format!("{}/{MARKER_PREFIX}{slot:04}-{ordinal}", self.dir)
    }

    /// Adds the steps that move synced files, given by ordinal and slot, to the archive. Returns the index of the first
    /// rename, which the others follow in order.
    pub(super) fn archive_steps(&self, files: &[(u64, u32)], ids: &mut Ids, steps: &mut Vec<Step>) -> usize {
        for &(ordinal, slot) in files {
            let file = ids.file();
            steps.push(Step::Open { file, path: self.marker_path(slot, ordinal), mode: OpenMode::BUFFERED });
            steps.push(Step::Close { file });
        }
        steps.push(Step::SyncDir { path: self.dir.clone() });

        let first_rename = steps.len();
        for &(ordinal, slot) in files {
            steps.push(Step::Rename { from: self.path(slot), to: self.id.archive_path(ordinal) });
        }
        steps.push(Step::SyncDir { path: paths::archive(self.id.log_dir) });
        steps.push(Step::SyncDir { path: self.dir.clone() });
        first_rename
    }
}
