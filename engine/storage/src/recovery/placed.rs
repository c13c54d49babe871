//! Reads the batches that commits wrote to their segments, so that they can be replayed like journaled ones.
//!
//! A commit writes its references and their segment ranges in parallel, so a crash can leave a reference without its data.
//! The log then ends before that reference, unless the range is known to have been durable, which makes it data loss.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;
use corelog_base::io::{ENOENT, EWOULDBLOCK, FileId, OpenMode, Step};
use corelog_base::types::Offset;

use super::entry::{PlacedBatch, ReplayEntry};
use super::repair::Scope;
use super::{Recovery, RecoveryEvent, StartError, StartErrorKind, run_chain, salvage, start_error};
use crate::journal::reference::{Reference, ReferencedBatch, SegmentReader, VerifiedRun};
use crate::journal::{EntryHeader, OpenError};
use crate::log::partition_log::PartitionLog;
use crate::log::placed::PlacementMode;
use crate::paths;

/// Evidence of which writes had been durable before the crash.
#[derive(Clone, Copy, Default)]
pub(super) struct DurabilityMarks {
    /// The highest commit sequence that a later commit records as durable.
    pub(super) sequence: u64,
    /// The last incarnation that shut down cleanly, which synced all buffered writes.
    pub(super) clean_incarnation: u64,
}

/// A reference entry that awaits replay.
pub(super) struct ReferenceEntry {
    pub(super) entry: ReplayEntry,
    /// The offset from which a log end entry has voided its batches, or [`Offset::MAX`].
    pub(super) void_from: Offset,
}

/// A decoded reference entry, without its void batches.
struct Run {
    header: EntryHeader,
    ordinal: u64,
    reference: Reference,
}

/// Resolves the references of one partition.
pub(super) struct Resolver<'a> {
    pub(super) partition: &'a mut PartitionLog,
    /// The partition's journaled batches by base offset, to which the referenced ones are added.
    pub(super) records: &'a mut BTreeMap<Offset, ReplayEntry>,
    pub(super) log_start: Offset,
    pub(super) marks: DurabilityMarks,
    pub(super) block: usize,
}

impl Resolver<'_> {
    /// Adds the batches of `references`, which are in offset order. Returns whether all of them were found.
    pub(super) fn resolve(
        mut self,
        references: Vec<ReferenceEntry>,
        recovery: &mut Recovery<'_>,
    ) -> Result<bool, StartError> {
        let runs = self.decode(references)?;
        let synced_end = self.synced_end(&runs);
        let salvage = salvage::read(recovery, self.partition)?;

        let mut is_complete = true;
        for runs in runs.chunk_by(|a, b| a.header.segment_base_offset == b.header.segment_base_offset) {
            if self.is_deleted(runs) {
                self.add_deleted(runs);
                continue;
            }

            let segment = runs[0].header.segment_base_offset;
            let has_salvaged = self.add_salvaged(runs, &salvage);
            let Some(verified) = self.read(runs, recovery)? else {
                // A recovery that ends the log at its start offset deletes the segment before the new end is durable.
                let durable_end = synced_end.max(self.partition.flushed().offset);
                if segment < self.log_start && durable_end <= self.log_start && !has_salvaged {
                    self.add_deleted(runs);
                    self.records.retain(|_, entry| entry.header.last_offset < self.log_start);
                    return Ok(false);
                }

                if has_salvaged && runs.iter().all(|run| self.first_missing(run, Offset(0)).is_none()) {
                    continue;
                }

                let message =
                    format!("{} is missing; it held acknowledged records", self.partition.segment_path(segment));
                recovery.accept_replica_loss(Scope::Log(self.partition), message)?;
                is_complete = false;
                continue;
            };

            for (run, verified) in runs.iter().zip(verified) {
                if verified.is_intact {
                    recovery.report.events.insert(RecoveryEvent::PlacedRecords);
                    // No checkpoint may know the directory yet, but it has the only copy of these records.
                    self.partition.has_dir = true;
                    self.add(run, verified);
                    continue;
                }

                // An invalid batch is not lost if it was carried or salvaged.
                let first_unsynced = self.first_missing(run, synced_end);
                self.add(run, verified);
                if self.first_missing(run, Offset(0)).is_some_and(|offset| offset < synced_end) {
                    self.accept_corruption(run, recovery)?;
                    is_complete = false;
                }
                if let Some(log_end) = first_unsynced {
                    recovery.report.events.insert(RecoveryEvent::TornPlacement);
                    self.records.split_off(&log_end);
                    return Ok(false);
                }
            }
        }
        Ok(is_complete)
    }

    fn accept_corruption(&self, run: &Run, recovery: &mut Recovery<'_>) -> Result<(), StartError> {
        let path = self.partition.segment_path(run.header.segment_base_offset);
        let Range { start, end } = run.reference.written;
        let message = format!("segment is corrupt and acknowledged records are lost: {path}, bytes {start} to {end}");
        recovery.accept_replica_loss(Scope::Log(self.partition), message)
    }

    fn decode(&self, references: Vec<ReferenceEntry>) -> Result<Vec<Run>, StartError> {
        let mut runs = Vec::with_capacity(references.len());
        for ReferenceEntry { entry, void_from } in references {
            let ReplayEntry { mut header, payload, ordinal, .. } = entry;
            let Some(mut reference) = Reference::decode(&header, payload, self.block) else {
                let dir = self.partition.dir();
                return Err(start_error(format!(
                    "{dir} offset {}: invalid reference in the journal",
                    header.base_offset
                )));
            };

            reference.batches.retain(|batch| batch.entry.last_offset < void_from);
            let Some(last) = reference.batches.last() else { continue };
            header.last_offset = last.entry.last_offset;
            runs.push(Run { header, ordinal, reference });
        }
        Ok(runs)
    }

    /// Returns the offset below which the partition's batches are known to have been durable.
    fn synced_end(&self, runs: &[Run]) -> Offset {
        let mut end = Offset(0);

        // A commit that syncs a batch also syncs the buffered batches before it.
        for ReplayEntry { header, sync_sequence, .. } in self.records.values() {
            if sync_sequence.is_some_and(|sequence| sequence <= self.marks.sequence) {
                end = end.max(Offset(header.last_offset.0.saturating_add(1)));
            }
        }
        for Run { header, reference, .. } in runs {
            let was_synced = match reference.mode {
                PlacementMode::Direct => header.sequence <= self.marks.sequence,
                PlacementMode::Buffered => header.incarnation <= self.marks.clean_incarnation,
            };
            if was_synced {
                end = end.max(header.last_offset + 1);
            }
        }
        end
    }

    /// Returns whether the segment of `runs` ends below the log start offset, so that its file may be gone.
    fn is_deleted(&self, runs: &[Run]) -> bool {
        let last = runs[runs.len() - 1].header;
        let later = self.records.range(last.last_offset..).map(|(_, entry)| &entry.header);
        let last_of_segment = later.take_while(|header| header.segment_base_offset == last.segment_base_offset).last();
        last_of_segment.unwrap_or(&last).last_offset < self.log_start
    }

    /// Adds the batches of a deleted segment. They are never read or written, but the producer state depends on them.
    fn add_deleted(&mut self, runs: &[Run]) {
        for run in runs {
            let batches = run.reference.batches.iter().map(|batch| Some(batch.without_records())).collect();
            self.add(run, VerifiedRun { is_intact: true, batches });
        }
    }

    /// Adds the batches of `runs` that an earlier recovery has saved in `salvage`. Returns whether there are any.
    fn add_salvaged(&mut self, runs: &[Run], salvage: &BTreeMap<Offset, Bytes>) -> bool {
        let mut has_any = false;
        for run in runs {
            for batch in &run.reference.batches {
                if let Some(payload) = salvage.get(&batch.entry.base_offset)
                    && batch.entry.matches_payload(payload)
                {
                    self.entry_for(batch, payload.clone(), run.ordinal);
                    has_any = true;
                }
            }
        }
        has_any
    }

    /// Reads and verifies the `runs` of one segment. Returns `None` if its file is missing.
    fn read(&self, runs: &[Run], recovery: &mut Recovery<'_>) -> Result<Option<Vec<VerifiedRun>>, StartError> {
        let Some(file) = lock_segment(self.partition, runs[0].header.segment_base_offset, recovery)? else {
            return Ok(None);
        };

        // A killed process may have left its writes volatile, and from now on they count as durable.
        recovery.disk.run(Step::Sync { file }).map_err(start_error)?;

        let end = runs.iter().map(|run| run.reference.written.end).max().unwrap_or(0);
        let mut reader = SegmentReader::new(file, self.block, end);
        let mut verified = Vec::with_capacity(runs.len());
        for run in runs {
            verified.push(reader.read(recovery.disk, &run.reference).map_err(start_error)?);
        }

        recovery.disk.run(Step::Close { file }).map_err(start_error)?;
        Ok(Some(verified))
    }

    /// Returns the first base offset of `run` at or above `from` whose batch is neither flushed nor among the records.
    fn first_missing(&self, run: &Run, from: Offset) -> Option<Offset> {
        let from = from.max(self.partition.flushed().offset);
        let mut offsets = run.reference.batches.iter().map(|batch| batch.entry.base_offset);
        offsets.find(|offset| *offset >= from && !self.records.contains_key(offset))
    }

    /// Adds the valid batches of a run. Unless it is intact, write-back must write them again.
    fn add(&mut self, run: &Run, verified: VerifiedRun) {
        for (batch, payload) in run.reference.batches.iter().zip(verified.batches) {
            let Some(payload) = payload else { continue };
            let entry = self.entry_for(batch, payload, run.ordinal);
            if verified.is_intact {
                entry.placed = Some(PlacedBatch { position: batch.position, mode: run.reference.mode });
            }
        }
    }

    /// Returns the entry of a batch. A carried copy takes precedence, since it is in a later journal file.
    fn entry_for(&mut self, batch: &ReferencedBatch, payload: Bytes, ordinal: u64) -> &mut ReplayEntry {
        let entry = ReplayEntry { is_referenced: true, ..ReplayEntry::new(&batch.entry, payload, ordinal) };
        self.records.entry(batch.entry.base_offset).or_insert(entry)
    }
}

/// Opens and locks a segment file. Returns `None` if it is missing.
fn lock_segment(
    log: &PartitionLog,
    segment: Offset,
    recovery: &mut Recovery<'_>,
) -> Result<Option<FileId>, StartError> {
    let file = recovery.ids.file();
    let path = log.segment_path(segment);
    let mode = OpenMode { create: false, lock: true, ..OpenMode::WRITE };
    match recovery.disk.run(Step::Open { file, path: path.clone(), mode }) {
        Ok(_) => Ok(Some(file)),
        Err(error) if error.errno == ENOENT => Ok(None),
        Err(error) if error.errno == EWOULDBLOCK => Err(OpenError::Locked { path }.into()),
        Err(error) => Err(start_error(error)),
    }
}

/// Fails while a killed process still has a write to the active segment in flight, which could overwrite new records.
pub(super) fn check_unlocked(log: &PartitionLog, recovery: &mut Recovery<'_>) -> Result<(), StartError> {
    if recovery.report.was_clean || log.active().len == 0 {
        return Ok(());
    }
    match lock_segment(log, log.active().base_offset, recovery) {
        Ok(Some(file)) => recovery.disk.run(Step::Close { file }).map(drop).map_err(start_error),
        Err(error) if error.kind == StartErrorKind::Locked => Err(error),
        // Recovery does not need the file. Write-back reports a path that cannot be opened.
        Ok(None) | Err(_) => Ok(()),
    }
}

/// Removes the files of unsealed segments that are no longer part of a log that has lost its end.
pub(super) fn remove_lost_segments(log: &PartitionLog, recovery: &mut Recovery<'_>) -> Result<(), StartError> {
    let dir = log.dir();
    let entries = recovery.disk.list(&dir).map_err(start_error)?;
    let mut steps = Vec::new();
    for entry in &entries {
        if let Some((base, _)) = paths::parse_name(&entry.name)
            && base > log.flushed().segment
            && log.segments()[log.segment_of(base)].base_offset != base
        {
            steps.push(Step::RemoveFile { path: format!("{dir}/{}", entry.name) });
        }
    }

    // A killed recovery may have removed the files without a sync.
    if !entries.is_empty() {
        steps.push(Step::SyncDir { path: dir });
    }
    run_chain(recovery.disk, steps).map(drop).map_err(start_error)
}
