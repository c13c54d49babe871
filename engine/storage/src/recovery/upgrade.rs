//! Refuses a data directory whose upgrade from release 0.3.0 may be incomplete.
//!
//! That release wrote large batches to their segments and journaled only a reference. Release 0.4.0 journals them again when it
//! starts, but only a clean shutdown shows that it has finished.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use corelog_wire::ids::TopicId;

use super::recovery_point::RecoveryPoint;
use super::{Recovery, StartError, start_error};
use crate::checkpoint::{self, Checkpoint};
use crate::journal::{EntryHeader, EntryKind, Files};
use crate::superblock::SuperblockError;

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

    if has_references { Err(start_error(SuperblockError::Outdated)) } else { Ok(()) }
}
