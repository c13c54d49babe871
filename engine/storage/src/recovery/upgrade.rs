//! The upgrade of a data directory from release 0.3.0, whose commits wrote large batches to their segments and journaled
//! only a [`Reference`].
//!
//! After a clean shutdown, all such batches are durable, and only the last ones of a log are above its flushed offset. They
//! are read from their segments, and the caller journals them again. After a crash, they may be incomplete and far more than
//! the journal holds, so that release must recover them itself.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::io::{ENOENT, OpenMode, Step};
use corelog_base::types::Offset;
use corelog_wire::ids::TopicId;

use super::recovery_point::RecoveryPoint;
use super::repair::Scope;
use super::{Recovery, StartError, start_error};
use crate::checkpoint::{self, Checkpoint};
use crate::journal::reference::{Reference, SegmentReader};
use crate::journal::{EntryHeader, EntryKind, Files};
use crate::log::partition_log::PartitionLog;

/// A batch of a reference, by its index in that.
pub(super) type ReferencedBatch = (Arc<Reference>, usize);

/// Fails if one of the journals, each given with its shard directory, has a reference that recovery would need. Modifies
/// nothing, and closes the files.
pub(super) fn refuse_references(recovery: &mut Recovery<'_>, shards: Vec<(String, Files)>) -> Result<(), StartError> {
    let mut has_references = false;
    for (dir, files) in shards {
        // Recovery itself reports an unusable checkpoint.
        let point = RecoveryPoint::try_read(recovery, &checkpoint::KIND, &dir)?.ok();
        let first_ordinal = point.as_ref().map_or(1, |point| point.first_ordinal);
        let checkpoint = point.and_then(|point| Checkpoint::from_slot(&point.slot?).ok()).unwrap_or_default();

        let mut flushed = BTreeMap::new();
        for partition in checkpoint.partitions {
            flushed.insert((TopicId(partition.topic_id), partition.index), partition.flushed_offset);
        }

        let journal = files.scan(recovery.disk, first_ordinal, &mut |entry| {
            let EntryHeader { kind, topic_id, partition, last_offset, .. } = *entry.header;
            let is_flushed = flushed.get(&(TopicId(topic_id), partition)).is_some_and(|offset| last_offset < *offset);
            has_references |= kind == EntryKind::Reference && !is_flushed;
        })?;
        journal.close(recovery.disk);
    }

    if !has_references {
        return Ok(());
    }
    Err(start_error(String::from(
        "Corelog 0.3.0 did not shut down cleanly, and only that release can recover its last writes; nothing was changed: \
         start 0.3.0 on this data directory, stop it with SIGTERM, and then upgrade",
    )))
}

/// Returns the bytes of a batch that is in a segment of `log`, or `None` if its loss is accepted.
pub(super) fn read_batch(
    recovery: &mut Recovery<'_>,
    log: &mut PartitionLog,
    (reference, index): &ReferencedBatch,
    log_start: Offset,
    block: usize,
) -> Result<Option<Bytes>, StartError> {
    let batch = &reference.batches[*index];
    let file = recovery.ids.file();
    let path = log.segment_path(batch.entry.segment_base_offset);

    let bytes = match recovery.disk.run(Step::Open { file, path: path.clone(), mode: OpenMode::READ }) {
        Ok(_) => {
            let run = SegmentReader::new(file, block, reference.written.end).read(recovery.disk, reference);
            recovery.disk.run(Step::Close { file }).map_err(start_error)?;
            run.map_err(start_error)?.batches.swap_remove(*index)
        }
        Err(error) if error.errno == ENOENT => None,
        Err(error) => return Err(start_error(error)),
    };
    if bytes.is_some() {
        // No checkpoint may know the directory yet.
        log.has_dir = true;
        return Ok(bytes);
    }

    // Retention has deleted the segment. The batch is never read, but the producer state depends on it.
    if batch.entry.last_offset < log_start {
        return Ok(Some(batch.without_records()));
    }

    let message = format!("segment is corrupt and acknowledged records are lost: {path}, byte {}", batch.position);
    recovery.accept_replica_loss(Scope::Log(log), message)?;
    Ok(None)
}
