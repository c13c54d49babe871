//! Synchronous flush of a whole partition, used when the layout changes.
//!
//! Nothing takes effect before the next checkpoint: after a crash, recovery writes the same bytes again. The caller
//! syncs the file system once for all partitions.

use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::ids::Ids;
use corelog_base::io::{Disk, IoError, OpenMode, Step};
use corelog_base::types::Offset;

use super::run_chain;
use crate::journal::archive::creation_steps;
use crate::journal::extent::Content;
use crate::journal::{Extent, RecoveredJournal};
use crate::log::backlog::Span;
use crate::log::index_files;
use crate::log::partition_log::{PartitionLog, WriteBackPlan};
use crate::log::tail::ChunkPool;
use crate::writeback::steps::{
    Destination, apply_index_files, apply_write_back, removal_steps, strip_syncs, write_back_steps,
};

/// The most batches in a span, as in a running store.
const SPAN_BATCHES_MAX: usize = 4096;

/// The extent lists of the last spans in a journal that gets no more commits. They go to archived files of their own, which have
/// the journal's next ordinals, and no headers.
#[derive(Default)]
pub(super) struct ListFiles(Vec<Vec<u8>>);

impl ListFiles {
    /// Adds the list of `plan`, and returns its span.
    fn defer(&mut self, log: &PartitionLog, plan: &WriteBackPlan, journal: &RecoveredJournal) -> Span {
        let (list, first_ordinal) = log.extent_list(plan);
        if self.0.last().is_none_or(|file| (file.len() + list.len()) as u64 > journal.geometry.file_len) {
            self.0.push(Vec::new());
        }

        let index = self.0.len() - 1;
        let extent = Extent {
            ordinal: journal.next_ordinal + index as u64,
            position: self.0[index].len() as u32,
            len: list.len() as u32,
            checksum: crc32c::crc32c(&list),
            content: Content::List,
        };
        self.0[index].extend(list);
        log.span_of(plan, journal.geometry.id, first_ordinal, extent)
    }

    /// Writes the files, without syncing them. They are sparse, and have the length of a journal file.
    pub(super) fn write(self, disk: &mut dyn Disk, journal: &RecoveredJournal, ids: &mut Ids) -> Result<(), IoError> {
        let geometry = &journal.geometry;
        for (ordinal, lists) in (journal.next_ordinal..).zip(self.0) {
            let file = ids.file();
            let len = geometry.file_len.max(lists.len() as u64);
            let mut steps = creation_steps(geometry.id.log_dir);
            steps.push(Step::Open { file, path: geometry.id.archive_path(ordinal), mode: OpenMode::BUFFERED });
            if !lists.is_empty() {
                steps.push(Step::Write { file, offset: 0, data: [lists.into()].into(), durable: false });
            }
            steps.extend([Step::SetLen { file, len }, Step::Close { file }]);
            run_chain(disk, steps)?;
        }
        Ok(())
    }
}

/// Flushes all batches, which must be durable in `journal`: to the segments, or to `lists` if the log has a backlog. Seals a segment
/// that ends in a partial block, and deletes segments below the log start offset.
///
/// # Errors
/// An I/O error, after which the partition must be discarded.
pub(super) fn flush(
    disk: &mut dyn Disk,
    p: &mut PartitionLog,
    journal: &RecoveredJournal,
    lists: &mut ListFiles,
    ids: &mut Ids,
) -> Result<(), IoError> {
    let deleted = p.advance_log_start(p.log_start(), 0, &mut ChunkPool::default());
    run_chain(disk, removal_steps(p, &deleted))?;

    let defers = !p.backlog.is_empty();
    let batches_max = if defers { SPAN_BATCHES_MAX } else { usize::MAX };
    let block = journal.geometry.block as u64;
    if !p.active().len.is_multiple_of(block) {
        p.roll(0);
    }
    while let Some(plan) = p.plan_write_back(u64::MAX, block, batches_max) {
        let at = p.segment_of(plan.segment);
        if !p.segments()[at].index_loaded {
            let files = read_index(disk, p, plan.segment, ids);
            apply_index_files(p, plan.segment, &files);
        }

        let span = defers.then(|| lists.defer(p, &plan, journal));
        let destination = if defers {
            Destination::Backlog { has_snapshot: false, has_indexes: false }
        } else {
            Destination::Segment { allocate: None }
        };

        let indexed = index_files::entries_below(&p.segments()[at], &plan);
        let mut steps = write_back_steps(p, &plan, Some(indexed), destination, ids);
        strip_syncs(&mut steps);
        run_chain(disk, steps)?;
        apply_write_back(p, &plan, indexed);
        if let Some(span) = span {
            p.backlog.push(span);
        }
    }

    assert!(p.unflushed().next().is_none() && p.flushed.offset == p.log_end(), "nothing is left to replay");
    p.tail.drop_before(Offset::MAX, &mut ChunkPool::default());
    Ok(())
}

/// Reads a segment's index files, treating unreadable ones as empty.
fn read_index(disk: &mut dyn Disk, p: &PartitionLog, base_offset: Offset, ids: &mut Ids) -> Vec<Bytes> {
    let current = &p.segments()[p.segment_of(base_offset)];
    let steps = index_files::read_steps(&p.dir(), current, ids);
    let mut opened = Vec::new();
    for step in &steps {
        if let Step::Open { file, .. } = step {
            opened.push(*file);
        }
    }

    run_chain(disk, steps).unwrap_or_else(|_| {
        for file in opened {
            // The files were only read, so errors from closing them are harmless.
            let _ = disk.run(Step::Close { file });
        }
        Vec::new()
    })
}
