//! Synchronous write-back of a whole partition, used when the shard count changes.
//!
//! Nothing takes effect before the next checkpoint: after a crash, recovery writes the same bytes again. The caller
//! syncs the file system once for all partitions.

use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::ids::Ids;
use corelog_base::io::{Disk, IoError, Step};
use corelog_base::types::Offset;

use super::run_chain;
use crate::log::index_files;
use crate::log::partition_log::PartitionLog;
use crate::log::tail::ChunkPool;
use crate::writeback::steps::{apply_index_files, apply_write_back, removal_steps, strip_syncs, write_back_steps};

/// Writes all unflushed batches, which must be durable in the journal. Seals a segment that ends in a partial block,
/// and deletes segments below the log start offset.
///
/// # Errors
/// An I/O error, after which the partition must be discarded.
pub(super) fn flush(disk: &mut dyn Disk, p: &mut PartitionLog, block: usize, ids: &mut Ids) -> Result<(), IoError> {
    let block = block as u64;
    let deleted = p.advance_log_start(p.log_start(), 0, &mut ChunkPool::default());
    run_chain(disk, removal_steps(p, &deleted))?;
    if !p.active().len.is_multiple_of(block) {
        p.roll(0);
    }

    while let Some(plan) = p.plan_write_back(u64::MAX, block) {
        let at = p.segment_of(plan.segment);
        if !p.segments()[at].index_loaded {
            let files = read_index(disk, p, plan.segment, ids);
            apply_index_files(p, plan.segment, &files);
        }

        let indexed = index_files::entries_below(&p.segments()[at], &plan);
        let mut steps = write_back_steps(p, &plan, Some(indexed), None, ids);
        strip_syncs(&mut steps);
        run_chain(disk, steps)?;
        apply_write_back(p, &plan, indexed);
    }

    assert!(p.unflushed().next().is_none() && p.flushed().offset == p.log_end(), "everything is in the segments");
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
