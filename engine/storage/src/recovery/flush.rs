//! Synchronous write-back of a whole partition, used when the shard count changes.
//!
//! Nothing takes effect before the next checkpoint: after a crash, recovery writes the same bytes again. The caller
//! syncs the file system once for all partitions.

use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::ids::Ids;
use corelog_base::io::{Disk, IoError, OpenMode, Step};
use corelog_base::types::Offset;

use super::run_chain;
use crate::backlog::copy::{WRITE_BYTES_MIN, first_spans, write_steps};
use crate::backlog::read::{Mode, RangeData, Round};
use crate::journal::RecoveredJournal;
use crate::log::index_files;
use crate::log::partition_log::PartitionLog;
use crate::log::tail::ChunkPool;
use crate::writeback::steps::{
    Destination, apply_index_files, apply_write_back, removal_steps, strip_syncs, write_back_steps,
};

/// Attempts to read a part of the backlog before it is copied as it is.
const READ_ATTEMPTS: usize = 3;

/// Writes the backlog and all unflushed batches, which must be durable in `journal`. Seals a segment that ends in a partial
/// block, and deletes segments below the log start offset. Returns false if a part of the backlog was corrupt.
///
/// # Errors
/// An I/O error, after which the partition must be discarded.
pub(super) fn flush(
    disk: &mut dyn Disk,
    p: &mut PartitionLog,
    journal: &RecoveredJournal,
    block: usize,
    ids: &mut Ids,
) -> Result<bool, IoError> {
    let deleted = p.advance_log_start(p.log_start(), 0, &mut ChunkPool::default());
    run_chain(disk, removal_steps(p, &deleted))?;

    let mut is_intact = true;
    while !p.backlog.is_empty() {
        let spans = first_spans(p, WRITE_BYTES_MIN).spans;
        let data = read_first_spans(disk, p, journal, block);
        if let Some(error) = data.error {
            return Err(error);
        }
        is_intact &= data.is_intact;

        let mut steps = write_steps(p, &spans, data, 0, block, ids);
        strip_syncs(&mut steps);
        run_chain(disk, steps)?;
        p.has_dir = true;
        p.backlog.drop_written(spans.len());
    }

    let block = block as u64;
    if !p.active().len.is_multiple_of(block) {
        p.roll(0);
    }
    while let Some(plan) = p.plan_write_back(u64::MAX, block, usize::MAX) {
        let at = p.segment_of(plan.segment);
        if !p.segments()[at].index_loaded {
            let files = read_index(disk, p, plan.segment, ids);
            apply_index_files(p, plan.segment, &files);
        }

        let indexed = index_files::entries_below(&p.segments()[at], &plan);
        let mut steps = write_back_steps(p, &plan, Some(indexed), Destination::Segment { allocate: None }, ids);
        strip_syncs(&mut steps);
        run_chain(disk, steps)?;
        apply_write_back(p, &plan, indexed);
    }

    assert!(p.unflushed().next().is_none() && p.written_point().offset == p.log_end(), "everything is in the segments");
    Ok(is_intact)
}

/// Returns the operations that free the space which a later [`flush`] takes for the backlog of `p`. They are valid as long as
/// its checkpoint and journal are.
pub(super) fn rollback(p: &PartitionLog, ids: &mut Ids) -> Vec<Vec<Step>> {
    let mut operations = Vec::new();
    let mut previous_segment = None;
    for span in p.backlog.spans() {
        if previous_segment.replace(span.segment) == Some(span.segment) {
            continue;
        }

        let path = p.segment_path(span.segment);
        if span.from == 0 {
            operations.push(vec![Step::RemoveFile { path }]);
        } else {
            let file = ids.file();
            let open = Step::Open { file, path, mode: OpenMode { create: false, ..OpenMode::WRITE } };
            operations.push(vec![open, Step::SetLen { file, len: span.from.into() }, Step::Close { file }]);
        }
    }
    operations
}

/// Reads the bytes of [`first_spans`] from the journal.
fn read_first_spans(disk: &mut dyn Disk, p: &PartitionLog, journal: &RecoveredJournal, block: usize) -> RangeData {
    let mut attempts = 0;
    loop {
        attempts += 1;
        let mut round = Round::new([first_spans(p, WRITE_BYTES_MIN)].into(), Mode::Copy, block);
        if attempts == READ_ATTEMPTS {
            round.rebuild_lists(0, (p.topic_id().0, p.index()), &journal.geometry);
        }
        while let Some((read, step)) = round.poll_read(|ordinal| journal.file_of(ordinal)) {
            round.handle_read(read, disk.run(step));
        }

        let data = round.finish().pop().flatten().expect("a copy reads every range");
        if (data.is_intact && data.has_all_files) || attempts == READ_ATTEMPTS {
            return data;
        }
    }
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
