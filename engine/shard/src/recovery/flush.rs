//! Synchronous write-back of a whole partition, used when the shard count changes.
//!
//! Nothing takes effect before the next checkpoint: after a crash, recovery writes the same bytes again. The caller
//! syncs the file system once for all partitions.

use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::ids::Ids;
use corelog_base::io::{Disk, IoError, Step};
use corelog_base::types::Offset;
use corelog_storage::log::index_files;
use corelog_storage::log::partition_log::PartitionLog;
use corelog_storage::log::tail::ChunkPool;
use corelog_storage::writeback::steps::{
    apply_index_files, apply_write_back, removal_steps, strip_syncs, write_back_steps,
};

use crate::recovery::run_chain;

/// Writes all unflushed batches, which must be durable in the journal. Seals a segment that ends in a partial block,
/// and deletes segments below the log start offset.
///
/// # Errors
/// An I/O error, after which the partition must be discarded.
pub(crate) fn flush(disk: &mut dyn Disk, p: &mut PartitionLog, block: usize, ids: &mut Ids) -> Result<(), IoError> {
    let block = block as u64;
    let deleted = p.advance_log_start(p.log_start, 0, &mut ChunkPool::default());
    run_chain(disk, removal_steps(p, &deleted))?;
    if !p.active().len.is_multiple_of(block) {
        p.roll(0);
    }

    while let Some(plan) = p.plan_write_back(u64::MAX, block) {
        let at = p.segment_of(plan.segment);
        if !p.segments[at].index_loaded {
            let files = read_index(disk, p, plan.segment, ids);
            apply_index_files(p, plan.segment, &files);
        }

        let indexed = index_files::entries_below(&p.segments[at], &plan);
        let mut steps = write_back_steps(p, &plan, Some(indexed), None, ids);
        strip_syncs(&mut steps);
        run_chain(disk, steps)?;
        apply_write_back(p, &plan, indexed);
    }

    assert!(p.unflushed().next().is_none() && p.flushed.offset == p.log_end, "everything is in the segments");
    Ok(())
}

/// Reads a segment's index files, treating unreadable ones as empty.
fn read_index(disk: &mut dyn Disk, p: &PartitionLog, base_offset: Offset, ids: &mut Ids) -> Vec<Bytes> {
    let current = &p.segments[p.segment_of(base_offset)];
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

#[cfg(test)]
mod tests {
    use alloc::string::String;
    use alloc::vec;

    use corelog_base::config::TopicConfig;
    use corelog_base::types::LeaderEpoch;
    use corelog_storage::log::partition_log::{JournalPlacement, NewBatch};
    use corelog_storage::log::producer_state::LastWrite;
    use corelog_storage::log::tail::ChunkPool;
    use corelog_storage::{Durability, FlushPoint, PartitionId};
    use corelog_wire::ids::TopicId;

    use super::*;

    fn append(p: &mut PartitionLog, size: u32) {
        let new = NewBatch {
            size,
            last_offset_delta: 0,
            max_timestamp_ms: 5,
            max_timestamp_delta: 0,
            crc: 0,
            producer: None,
        };
        let placement = JournalPlacement {
            ordinal: 1,
            sequence: 0,
            level: Durability::Memory,
            leader_epoch: LeaderEpoch(0),
            last_write: LastWrite::Unknown,
        };
        p.append(&new, placement, &[&vec![7; size as usize]], 0, &mut ChunkPool::default());
    }

    /// Builds a partition flushed up to `position`, inside a batch that starts at `offset_position`.
    fn flushed_within_a_batch(offset: i64, offset_position: u64, position: u64) -> PartitionLog {
        let topic = String::from("t");
        let mut p = PartitionLog::new(PartitionId(0), TopicId([1; 16]), topic, 0, 4_096, TopicConfig::default());
        p.flushed = FlushPoint { offset: Offset(offset), offset_position, position, ..FlushPoint::begin(Offset(0)) };
        p.log_end = Offset(offset);
        let segment = p.segments.back_mut().unwrap();
        segment.len = offset_position;
        segment.next_offset = Offset(offset);
        p
    }

    #[test]
    fn truncates_remainder_of_lost_batch() {
        let mut p = flushed_within_a_batch(3, 3_000, 8_192);
        p.truncate_lost_batch();
        append(&mut p, 100);
        let plan = p.plan_write_back(u64::MAX, 4_096).expect("the segment is sealed");
        assert_eq!((plan.segment, plan.seal, plan.from, plan.to), (Offset(0), Some(3_000), 8_192, 8_192));
        p.written_back(plan.after);
        assert_eq!((p.active().base_offset, p.flushed), (Offset(3), FlushPoint::begin(Offset(3))));

        let mut first = flushed_within_a_batch(0, 0, 8_192);
        first.truncate_lost_batch();
        assert_eq!(first.flushed, FlushPoint::begin(Offset(0)), "its segment is written from the beginning");

        let mut whole = flushed_within_a_batch(3, 3_000, 8_192);
        append(&mut whole, 6_000);
        whole.truncate_lost_batch();
        assert_eq!((whole.segments.len(), whole.flushed.position), (1, 8_192), "nothing is lost");
    }
}
