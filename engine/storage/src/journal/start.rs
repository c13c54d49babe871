//! Creates a journal writer from the result of a scan.
//!
//! All recovered commits are synced before anything is appended. The file with the last valid commit is retained, and
//! later files without valid commits are invalidated so that a future scan cannot chain to them.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use corelog_base::ids::Ids;
use corelog_base::io::{Disk, EWOULDBLOCK, FileId, IoError, Step, is_full};
use corelog_wire::buffer::{ALIGN, AlignedBuf};

use super::archive::creation_steps;
use super::archiver::Archiver;
use super::ring::{FileUse, Ring, Slot, retirement_steps};
use super::scan::{OpenError, OpenFile, RecoveredJournal};
use super::writer::{Journal, StartState};
use super::{FileSet, JournalKind};

impl Journal {
    /// Starts a new incarnation in a fresh file, preparing files until one is free and one is in reserve.
    ///
    /// `incarnation` must already be durable in the superblock. Corrupt ranges in `recovered` are abandoned.
    pub fn start(
        disk: &mut dyn Disk,
        mut recovered: RecoveredJournal,
        incarnation: u64,
        ids: &mut Ids,
    ) -> Result<Self, OpenError> {
        recovered.make_durable(disk, incarnation)?;

        let in_use = recovered.select_files_in_use(disk)?;
        let end_ordinal = in_use.back().map_or(0, |used| used.ordinal);
        recovered.tidy_vacant_slots(disk).map_err(OpenError::io("starting the journal"))?;
        recovered.extend_truncated_files(disk, &in_use)?;

        let archiver = Archiver::new(recovered.archive.clone(), recovered.geometry.id, recovered.needed.clone());
        let slots = recovered.slots(&in_use);
        let markers = recovered.vacant.clone();
        let mut ring = Ring::new(recovered.geometry.clone(), slots, markers, in_use, recovered.first_needed, archiver);
        ring.reclaim(end_ordinal, recovered.next_ordinal);
        let kind = recovered.geometry.kind;

        // Recreate missing files, or the next start would report them again.
        let wanted = if recovered.corruption.is_empty() { 0 } else { recovered.files_known() };
        while ring.free() == 0 || ring.spare() < 2 || ring.slots() < wanted {
            match prepare(disk, &recovered, &mut ring, ids) {
                Ok(()) => {}
                // A shard can serve reads while retention frees space. The metadata log cannot wait, because every
                // start appends to it.
                Err(OpenError::Io { error, .. })
                    if is_full(&error) && ring.free() > 0 && kind == JournalKind::Shard =>
                {
                    break;
                }
                Err(OpenError::Io { error, .. }) if is_full(&error) => return Err(OpenError::DiskFull(error)),
                Err(error) => return Err(error),
            }
        }

        let origin = StartState {
            incarnation,
            end: recovered.end,
            end_crc: recovered.end_crc,
            end_ordinal,
            marked_durable: recovered.marked_durable.min(recovered.end),
            next_ordinal: recovered.next_ordinal,
            files: recovered.complete_files(),
        };
        Ok(Self::new(recovered.geometry, ring, origin))
    }
}

/// Prepares one file synchronously.
fn prepare(disk: &mut dyn Disk, recovered: &RecoveredJournal, ring: &mut Ring, ids: &mut Ids) -> Result<(), OpenError> {
    let (slot, file, steps) = ring.start_preparation(ids);
    for step in steps {
        let is_opening = matches!(step, Step::Open { .. });
        let Err(error) = disk.run(step) else { continue };
        if is_opening && error.errno == EWOULDBLOCK {
            return Err(OpenError::Locked { path: recovered.geometry.path(slot) });
        }
        ring.abort_preparation(slot, if is_opening { None } else { Some(file) });
        return Err(OpenError::Io { context: "preparing a journal file", error });
    }
    ring.finish_preparation(slot);
    Ok(())
}

impl RecoveredJournal {
    /// Syncs the recovered files, after checking that they predate `incarnation`.
    pub fn make_durable(&self, disk: &mut dyn Disk, incarnation: u64) -> Result<(), OpenError> {
        self.geometry.check_incarnation(self.incarnation, incarnation)?;
        let context = OpenError::io("starting the journal");
        for open in self.files.iter().flatten() {
            disk.run(Step::Sync { file: open.file }).map_err(&context)?;
        }
        disk.run(Step::SyncDir { path: self.geometry.dir.clone() }).map_err(&context)?;
        Ok(())
    }

    /// Claims the archived files that the recovered state needs.
    pub(crate) fn claim(&self) {
        let replay_ordinal = self.first_needed.min(self.anchor_ordinal().unwrap_or(u64::MAX));
        self.archive.set_claim(self.geometry.id, &self.needed, replay_ordinal);
    }

    /// Archives those of the `needed` files that are in the ring, after [`Self::make_durable`]. A later scan has the same result.
    pub(crate) fn archive(&self, disk: &mut dyn Disk, needed: &FileSet, ids: &mut Ids) -> Result<(), IoError> {
        let id = self.geometry.id;
        let mut files = self.backlog_files.clone();
        files.extend(self.valid_files.iter().map(|(ordinal, (slot, _))| (*ordinal, *slot)));
        files.retain(|ordinal, slot| needed.contains(id, *ordinal) && !self.vacant.contains_key(slot));
        if files.is_empty() {
            return Ok(());
        }

        let mut steps = creation_steps(id.log_dir);
        self.geometry.archive_steps(&Vec::from_iter(files), ids, &mut steps);
        steps.into_iter().try_for_each(|step| disk.run(step).map(drop))
    }

    /// Retires the files that a writer could reuse at once, after [`Self::make_durable`]. `checkpoint_generation` is that of the
    /// recovered checkpoint. A later scan has the same result.
    pub(crate) fn retire_free_files(&self, disk: &mut dyn Disk, checkpoint_generation: u64) -> Result<(), IoError> {
        // Any file may hold the evidence of a loss.
        if !self.corruption.is_empty() {
            return Ok(());
        }

        let first_kept = self.first_needed.min(self.anchor_ordinal().unwrap_or(u64::MAX));
        let mut kept: Vec<u32> = self.uses.range(first_kept..).map(|(_, used)| used.slot).collect();
        kept.extend(self.valid_files.values().map(|(slot, _)| slot));
        kept.extend(self.backlog_files.values().chain(self.vacant.keys()));

        let checkpoint_generation = u32::try_from(checkpoint_generation).unwrap_or(u32::MAX);
        for (slot, open) in (0u32..).zip(&self.files) {
            if let Some(open) = open
                && open.len > self.geometry.block as u64
                && !kept.contains(&slot)
            {
                for step in retirement_steps(&self.geometry, slot, open.file, checkpoint_generation) {
                    disk.run(step)?;
                }
            }
        }
        Ok(())
    }

    /// Closes the archived files that the scan has read, and removes the markers of the slots that have a file again.
    fn tidy_vacant_slots(&self, disk: &mut dyn Disk) -> Result<(), IoError> {
        for open in self.vacant.keys().filter_map(|slot| self.files[*slot as usize]) {
            disk.run(Step::Close { file: open.file })?;
        }
        for path in &self.stale_markers {
            disk.run(Step::RemoveFile { path: path.clone() })?;
        }
        Ok(())
    }

    /// Restores the length of the truncated files that have valid commits or stay in use. A preparation would discard their
    /// header, and make them free while they are in use.
    fn extend_truncated_files(&mut self, disk: &mut dyn Disk, in_use: &VecDeque<FileUse>) -> Result<(), OpenError> {
        let len = self.geometry.file_len;
        let with_commits = self.valid_files.values().map(|(slot, _)| *slot);

        for slot in with_commits.chain(in_use.iter().map(|used| used.slot)) {
            let Some(open) = self.files[slot as usize].as_mut().filter(|open| open.len < len) else { continue };
            for step in [Step::Allocate { file: open.file, len }, Step::Sync { file: open.file }] {
                match disk.run(step) {
                    Ok(_) => {}
                    Err(error) if is_full(&error) => return Err(OpenError::DiskFull(error)),
                    Err(error) => return Err(OpenError::Io { context: "extending a truncated journal file", error }),
                }
            }
            open.len = len;
        }
        Ok(())
    }

    /// Closes the files of a journal that will not be written any more.
    pub fn close(self, disk: &mut dyn Disk) {
        for open in self.files.into_iter().flatten() {
            // Nothing was written, so errors can be ignored.
            let _ = disk.run(Step::Close { file: open.file });
        }
    }

    /// Returns the files that stay in use, by ordinal. Invalidates the other files to which a later scan could chain.
    fn select_files_in_use(&self, disk: &mut dyn Disk) -> Result<VecDeque<FileUse>, OpenError> {
        let anchor = self.anchor_ordinal();
        let mut in_use: BTreeMap<u64, (u32, u64)> = self.valid_files.clone();
        in_use.retain(|&ordinal, _| ordinal >= self.first_needed || Some(ordinal) == anchor);
        for (&ordinal, &slot) in &self.backlog_files {
            in_use.entry(ordinal).or_insert((slot, 0));
        }

        for (&ordinal, used) in &self.uses {
            let is_reachable = ordinal >= self.first_needed || anchor.is_some_and(|anchor| ordinal > anchor);
            if Some(ordinal) == anchor {
                in_use.entry(ordinal).or_insert((used.slot, 0));
            } else if is_reachable && self.vacant.contains_key(&used.slot) && !in_use.contains_key(&ordinal) {
                // An archived file is immutable. No scan opens it once its marker names no file.
                let from = self.geometry.marker_path(used.slot, ordinal);
                let to = self.geometry.marker_path(used.slot, 0);
                for step in [Step::Rename { from, to }, Step::SyncDir { path: self.geometry.dir.clone() }] {
                    disk.run(step).map_err(OpenError::io("starting the journal"))?;
                }
            } else if is_reachable && !in_use.contains_key(&ordinal) {
                let open = self.files[used.slot as usize].expect("a header was read from an open file");
                self.wipe_header(disk, open.file)?;
            }
        }

        Ok(in_use.into_iter().map(|(ordinal, (slot, bytes))| FileUse { ordinal, slot, bytes }).collect())
    }

    /// Returns the ordinal of the file that the chain continues from: the one with the last valid commit, else the
    /// newest released file, else the oldest file.
    fn anchor_ordinal(&self) -> Option<u64> {
        if self.end_ordinal > 0 {
            return Some(self.end_ordinal);
        }
        let below = self.uses.range(..self.first_needed).next_back();
        below.or_else(|| self.uses.first_key_value()).map(|(&ordinal, _)| ordinal)
    }

    /// Returns the number of consecutive full-length, retired or archived files from slot 0.
    fn complete_files(&self) -> u32 {
        let is_complete = |(slot, open): &(u32, &Option<OpenFile>)| {
            open.is_some_and(|open| open.len >= self.geometry.file_len)
                || self.retired.contains_key(slot)
                || self.vacant.contains_key(slot)
        };
        (0u32..).zip(&self.files).take_while(is_complete).count() as u32
    }

    /// Zeroes a file header so that later scans ignore the file.
    fn wipe_header(&self, disk: &mut dyn Disk, file: FileId) -> Result<(), OpenError> {
        let context = OpenError::io("starting the journal");
        let block = self.geometry.block;
        let mut zeros = AlignedBuf::with_capacity_and_align(block, block.max(ALIGN));
        zeros.pad_with_zeros_to(block);
        let data = [zeros.freeze()].into();
        disk.run(Step::Write { file, offset: 0, data, durable: true }).map_err(context)?;
        Ok(())
    }

    /// Classifies the files. One that has been used must have been fully prepared.
    fn slots(&self, in_use: &VecDeque<FileUse>) -> Vec<Slot> {
        let prepared = |slot: u32| {
            let long = self.files[slot as usize].is_some_and(|open| open.len >= self.geometry.file_len);
            let counted = self.valid_files.values().any(|&(counted, _)| counted == slot);
            let has_backlog = self.backlog_files.values().any(|&retained| retained == slot);
            counted || has_backlog || (long && self.uses.values().any(|used| used.slot == slot))
        };
        // A longer file with a retired header still takes disk space, so it counts as unprepared.
        let is_retired = |slot: u32, len: u64| self.retired.contains_key(&slot) && len <= self.geometry.block as u64;

        let mut slots = Vec::with_capacity(self.files.len());
        for (slot, open) in (0u32..).zip(&self.files) {
            slots.push(match *open {
                _ if self.vacant.contains_key(&slot) => {
                    if in_use.iter().any(|used| used.slot == slot) {
                        Slot::Leaving
                    } else {
                        Slot::Vacant
                    }
                }
                None => Slot::Missing,
                Some(OpenFile { file, len }) if is_retired(slot, len) => Slot::Retired(file),
                Some(OpenFile { file, .. }) if prepared(slot) => Slot::Ready(file),
                Some(OpenFile { file, .. }) => Slot::Unprepared(file),
            });
        }
        slots
    }
}
