//! The steps of a [replacement](super::replacement) that compaction and repair share.

use corelog_base::types::Offset;

use super::CompactionContext;
use super::replacement::Replacement;
use crate::journal::{EntryKind, NewEntry};
use crate::log::directory_lock::Holder;
use crate::log::partition_log::PartitionLog;
use crate::read::{ReadContext, Reads};
use crate::{Durability, PartitionId};

/// Journals a replacement and returns the commit's sequence, unless it must wait. The caller then locks the directory.
pub(super) fn journal(id: PartitionId, replacement: &Replacement, cx: &mut CompactionContext<'_>) -> Option<u64> {
    let log = &cx.partitions[id];
    let payload = replacement.encode();
    let is_free = log.lock.admits(Holder::Compaction) && cx.slots.has_capacity();
    if !is_free || !cx.journal.has_reserve(payload.len()) || cx.write_back.is_before_checkpoint() {
        return None;
    }

    let entry = NewEntry {
        kind: EntryKind::Replaced,
        level: Durability::Fsync,
        topic_id: log.topic_id().0,
        partition: log.index(),
        leader_epoch: log.leader_epoch(),
        base_offset: replacement.segment.base_offset,
        last_offset: Offset(replacement.number as i64),
        segment_base_offset: replacement.segment.base_offset,
        payload_crc: crc32c::crc32c(&payload),
    };
    let placed = cx.journal.append(entry, &[&payload]);
    cx.write_back.track(placed.ordinal, id);
    Some(placed.sequence)
}

/// Suspends the reads of a log, before the files of the segments `sources` are replaced.
pub(super) fn begin(log: &mut PartitionLog, sources: &[Offset], reads: &mut Reads) {
    log.compaction.is_swapping = true;
    log.compaction.file_generation += 1;
    for base in sources {
        reads.segment_removed(log.id(), *base);
    }
}

/// Resumes the reads once the files are in place. Without a `replacement`, the log's metadata already describes them.
pub(super) fn finish(id: PartitionId, replacement: Option<&Replacement>, cx: &mut CompactionContext<'_>) {
    cx.partitions.has_deleted_records |= replacement.is_some();
    let Some(log) = cx.partitions.get_mut(id) else { return };
    if let Some(replacement) = replacement {
        log.replace_segments(replacement).expect("the job held the partition's slot");

        // Cached batches have the byte positions of the old segments.
        cx.tails.drop_before(log, replacement.segment.next_offset);
    }

    log.end_replacement();
    cx.reads.segments_replaced(log, &mut ReadContext { io: cx.io.reborrow(), events: cx.events });
}
