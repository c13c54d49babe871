//! Reads the batches that commits wrote to their segments, so that they can be replayed like journaled ones.
//!
//! A commit writes its references and their segment ranges in parallel, so a crash can leave a reference without its data.
//! The log then ends before that reference, unless the range is known to have been durable, which makes it data loss.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::io::{ENOENT, EWOULDBLOCK, FileId, OpenMode, Step};
use corelog_base::types::{Durability, Offset};
use corelog_storage::journal::reference::{Reference, ReferencedBatch, SegmentReader, VerifiedRun};
use corelog_storage::journal::{EntryHeader, OpenError};
use corelog_storage::log::partition_log::PartitionLog;
use corelog_storage::log::placed::PlacementMode;
use corelog_storage::paths;

use super::entry::{PlacedBatch, ReplayEntry};
use super::repair::Scope;
use super::{Recovery, RecoveryEvent, StartError, run_chain, start_error};

/// Evidence of which writes had been durable before the crash.
#[derive(Clone, Copy, Default)]
pub(super) struct DurabilityMarks {
    /// The highest commit sequence that a later commit records as durable.
    pub(super) sequence: u64,
    /// The last incarnation that shut down cleanly, which synced all buffered writes.
    pub(super) clean_incarnation: u64,
}

/// A decoded reference entry.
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
        references: Vec<ReplayEntry>,
        recovery: &mut Recovery<'_>,
    ) -> Result<bool, StartError> {
        let runs = self.decode(references)?;
        let synced_end = self.synced_end(&runs);

        let mut is_complete = true;
        for runs in runs.chunk_by(|a, b| a.header.segment_base_offset == b.header.segment_base_offset) {
            if self.is_deleted(runs) {
                self.add_deleted(runs);
                continue;
            }

            let segment = runs[0].header.segment_base_offset;
            let Some(verified) = self.read(runs, recovery)? else {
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
                    self.partition.mark_dir_found();
                    self.add(run, verified);
                    continue;
                }

                let Some(first_lost) = self.first_needed(run) else { continue };
                if first_lost >= synced_end {
                    recovery.report.events.insert(RecoveryEvent::TornPlacement);
                    self.records.split_off(&first_lost);
                    return Ok(false);
                }

                let path = self.partition.segment_path(segment);
                let written = &run.reference.written;
                let message = format!(
                    "segment is corrupt and acknowledged records are lost: {path}, bytes {} to {}",
                    written.start, written.end
                );
                recovery.accept_replica_loss(Scope::Log(self.partition), message)?;
                self.add(run, verified);
                is_complete = false;
            }
        }
        Ok(is_complete)
    }

    fn decode(&self, references: Vec<ReplayEntry>) -> Result<Vec<Run>, StartError> {
        let mut runs = Vec::with_capacity(references.len());
        for ReplayEntry { header, payload, ordinal, .. } in references {
            let Some(reference) = Reference::decode(&header, payload, self.block) else {
                let dir = self.partition.dir();
                return Err(start_error(format!(
                    "{dir} offset {}: invalid reference in the journal",
                    header.base_offset
                )));
            };
            runs.push(Run { header, ordinal, reference });
        }
        Ok(runs)
    }

    /// Returns the offset below which the partition's batches are known to have been durable.
    fn synced_end(&self, runs: &[Run]) -> Offset {
        let mut end = Offset(0);

        // A commit that syncs a batch also syncs the buffered batches before it.
        for ReplayEntry { header, .. } in self.records.values() {
            if header.level == Durability::Fsync && header.sequence <= self.marks.sequence {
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

    /// Returns the base offset of the first batch of `run` that is neither flushed nor carried.
    fn first_needed(&self, run: &Run) -> Option<Offset> {
        let mut offsets = run.reference.batches.iter().map(|batch| batch.entry.base_offset);
        offsets.find(|offset| *offset >= self.partition.flushed().offset && !self.records.contains_key(offset))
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
        self.records.entry(batch.entry.base_offset).or_insert(ReplayEntry::new(&batch.entry, payload, ordinal))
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
    if let Some(file) = lock_segment(log, log.active().base_offset, recovery)? {
        recovery.disk.run(Step::Close { file }).map_err(start_error)?;
    }
    Ok(())
}

/// Removes the files of unsealed segments that are no longer part of a log that has lost its end.
pub(super) fn remove_lost_segments(log: &PartitionLog, recovery: &mut Recovery<'_>) -> Result<(), StartError> {
    let dir = log.dir();
    let mut steps = Vec::new();
    for entry in recovery.disk.list(&dir).map_err(start_error)? {
        if let Some((base, _)) = paths::parse_name(&entry.name)
            && base > log.flushed().segment
            && log.segments()[log.segment_of(base)].base_offset != base
        {
            steps.push(Step::RemoveFile { path: format!("{dir}/{}", entry.name) });
        }
    }

    if !steps.is_empty() {
        steps.push(Step::SyncDir { path: dir });
    }
    run_chain(recovery.disk, steps).map(drop).map_err(start_error)
}
